//! The table of all operations of the API, in the order of `docs/api.md`.

use spec::field::Field;
use spec::field::FieldKind::{Choice, Flag, Integer, Text};

use super::ApiOperation;

/// What all operations have in common.
pub(super) const DESCRIPTION: &str = "\
The REST API has the paths, documents and errors of Marathon, and for jobs those of Metronome. Every master answers: one that \
does not lead sends the request on to the leader. What is read contains every change that was acknowledged before.

Bodies are JSON and have at most 1 MiB. A change of apps answers with the id of its deployment, which goes on after the answer. \
Apps, groups and jobs have an `ETag`. A change with `If-Match` is refused if it has changed.";

const FORCE: Field = Field("force", Flag, "Cancels other deployments of the same apps.");
const PARTIAL: Field =
    Field("partialUpdate", Flag, "With `false` the document replaces the whole definition.");
const OF_STABLE: Field = Field(
    "stable",
    Flag,
    "While a failure has stopped a release of the app, changes the definition that serves, and goes back to it.",
);
const KEEP_INSTANCES: Field =
    Field("keepInstances", Flag, "Apps keep their number of instances if their documents name none.");
const KEEP_INSTANCES_OF_APP: Field = Field(
    "keepInstances",
    Flag,
    "The app keeps its number of instances if the document names none, and the smaller capacities of its \
     `upgradeStrategy` if it goes back to a `version`, unless nothing else differs.",
);
const STRICT: Field = Field("strict", Flag, "Refuses documents with unknown fields.");
const EXTENSIONS: Field = Field("extensions", Flag, "Shows fields that Marathon and Metronome do not have.");
const JOB_EXTENSIONS: Field = Field(
    "extensions",
    Flag,
    "Shows fields that Metronome does not have. Without it the job keeps those that the document does not name.",
);
const STALE: Field = Field("stale", Flag, "Reads the copy of the master that is asked, which may be behind.");
const SCALE: Field = Field("scale", Flag, "Lowers the number of instances instead of starting replacements.");
const WIPE: Field = Field("wipe", Flag, "Removes the instances with their data.");
const HOST: Field = Field("host", Text, "Only tasks on this host.");
const LIMIT: Field =
    Field("limit", Integer, "Ends the list after so many items. The header `Link` leads to the next ones.");
const CURSOR: Field = Field("cursor", Text, "Continues a list: the header `Link` of the page before has it.");
const DRY_RUN: Field = Field("dryRun", Flag, "Says what would happen, and changes nothing.");
const EMBED_APP: Field = Field(
    "embed[]",
    Choice(&["tasks", "counts", "deployments", "readiness", "lastTaskFailure", "taskStats", "failures"]),
    "Further parts of each app.",
);
const EMBED_GROUP: Field = Field(
    "embed[]",
    Choice(&["group.groups", "group.apps", "apps.tasks", "apps.counts"]),
    "Only these parts.",
);
const EMBED_JOB: Field = Field(
    "embed[]",
    Choice(&["activeRuns", "history", "historySummary", "schedules"]),
    "Further parts of each job.",
);
const EMBED_TASKS: Field =
    Field("embed[]", Choice(&["tasks"]), "Adds the tasks of each agent with their use.");

/// The roles of access tokens.
pub(super) const ROLES: &[&str] = &["view", "deploy", "operate", "admin"];

const fn get(path: &'static str, summary: &'static str) -> ApiOperation {
    ApiOperation::new("GET", path, summary)
}

const fn post(path: &'static str, summary: &'static str) -> ApiOperation {
    ApiOperation::new("POST", path, summary)
}

const fn put(path: &'static str, summary: &'static str) -> ApiOperation {
    ApiOperation::new("PUT", path, summary)
}

const fn patch(path: &'static str, summary: &'static str) -> ApiOperation {
    ApiOperation::new("PATCH", path, summary)
}

const fn delete(path: &'static str, summary: &'static str) -> ApiOperation {
    ApiOperation::new("DELETE", path, summary)
}

/// Groups of operations: the name, what they are about, and the operations.
pub(super) const GROUPS: &[(&str, &str, &[ApiOperation])] = &[
    ("Apps", "Programs that keep running.", APPS),
    ("Tasks", "What runs on the agents.", TASKS),
    ("Deployments", "Changes of apps that are in progress.", DEPLOYMENTS),
    ("Groups", "Apps below a common path.", GROUP),
    ("Jobs", "Work that ends, once or by a schedule.", JOBS),
    ("Status", "How the cluster is doing, and why.", STATUS),
    ("Agents", "The machines that run tasks.", AGENTS),
    ("Masters", "The machines that decide.", MASTERS),
    ("Certificates", "Which machines may join the cluster, and how they prove who they are.", CERTIFICATES),
    ("Rights", "What people and programs may do, and what apps may use.", RIGHTS),
];

const APPS: &[ApiOperation] = &[
    get("/v2/apps", "Lists apps.").returns("AppList").query(&[
        Field("id", Text, "Only apps whose id contains this text."),
        Field("ids", Text, "Only apps with these ids, such as `/shop/web,/shop/db`."),
        Field("cmd", Text, "Only apps whose command contains this text."),
        Field("label", Text, "Only apps whose labels match, such as `tier==web,env in (prod, test)`."),
        EMBED_APP,
        EXTENSIONS,
        LIMIT,
        CURSOR,
        STALE,
    ]),
    post("/v2/apps", "Creates an app.")
        .query(&[FORCE, STRICT, EXTENSIONS])
        .takes("App")
        .returns("AppInfo")
        .with_status(201),
    put("/v2/apps", "Creates or changes several apps with one deployment.")
        .query(&[FORCE, PARTIAL, STRICT, KEEP_INSTANCES])
        .takes("NamedAppUpdate[]")
        .returns("DeploymentResult"),
    patch("/v2/apps", "Changes several apps, which must exist, with one deployment.")
        .query(&[FORCE, STRICT])
        .takes("NamedAppUpdate[]")
        .returns("DeploymentResult"),
    get("/v2/apps/{appId}", "Shows an app.").query(&[EMBED_APP, EXTENSIONS, STALE]).returns("OneApp"),
    put("/v2/apps/{appId}", "Changes an app or creates it. With only a `version` it goes back to that one.")
        .query(&[FORCE, PARTIAL, STRICT, KEEP_INSTANCES_OF_APP])
        .takes("AppUpdate")
        .may_create()
        .returns("DeploymentResult"),
    patch("/v2/apps/{appId}", "Changes an app, which must exist.")
        .query(&[FORCE, STRICT, OF_STABLE])
        .takes("AppUpdate")
        .returns("DeploymentResult"),
    delete("/v2/apps/{appId}", "Removes an app and ends its tasks.")
        .query(&[Field("force", Flag, "With `false` the app is kept while a deployment changes it.")])
        .returns("DeploymentResult"),
    get("/v2/apps/{group}/*", "Lists the apps of a group with their tasks.")
        .query(&[EMBED_APP, EXTENSIONS, LIMIT, CURSOR, STALE])
        .returns("AppsBelow"),
    post("/v2/apps/{appId}/restart", "Replaces all tasks of an app.")
        .query(&[FORCE])
        .returns("DeploymentResult"),
    post("/v2/apps/{appId}/promote", "Lets the canaries of an app replace its old tasks.")
        .returns("DeploymentResult"),
    get("/v2/apps/{appId}/versions", "Lists the versions of an app, the newest first.")
        .query(&[STALE])
        .returns("Versions"),
    get("/v2/apps/{appId}/versions/{version}", "Shows a version of an app.")
        .query(&[EXTENSIONS, STALE])
        .returns("App"),
    post("/v1/plan", "Says what `PUT /v2/apps` would do with the same body, and changes nothing.")
        .query(&[FORCE, PARTIAL, STRICT, KEEP_INSTANCES])
        .takes("AppUpdates")
        .returns("ChangePlan"),
];

const TASKS: &[ApiOperation] = &[
    get("/v2/tasks", "Lists the tasks of all apps.").returns("TaskList").query(&[
        Field("status", Choice(&["running", "staging"]), "Only tasks that run, or that are being started."),
        EXTENSIONS,
        LIMIT,
        CURSOR,
        STALE,
    ]),
    post("/v2/tasks/delete", "Ends these tasks.")
        .query(&[SCALE, WIPE, FORCE, EXTENSIONS])
        .takes("TaskIds")
        .returns("KilledTasks"),
    get("/v2/apps/{appId}/tasks", "Lists the tasks of an app.")
        .query(&[EXTENSIONS, LIMIT, CURSOR, STALE])
        .returns("TaskList"),
    delete("/v2/apps/{appId}/tasks", "Ends the tasks of an app.")
        .query(&[HOST, SCALE, WIPE, FORCE, EXTENSIONS])
        .returns("KilledTasks"),
    delete("/v2/apps/{appId}/tasks/{taskId}", "Ends a task.")
        .query(&[SCALE, WIPE, FORCE, EXTENSIONS])
        .returns("KilledTasks"),
    get("/v2/apps/{group}/*/tasks", "Lists the tasks of the apps of a group.")
        .query(&[EXTENSIONS, LIMIT, CURSOR, STALE])
        .returns("TaskList"),
    get("/v1/tasks/{shortId}", "Finds the tasks whose instance ids begin with this text.")
        .query(&[STALE])
        .returns("FoundTasks"),
    get("/v1/logs/{taskId}", "Sends what a task has written.").sends("text/plain").query(&[
        Field("file", Choice(&["stdout", "stderr"]), "Which output."),
        Field("tail", Integer, "Only so many lines from the end."),
        Field("follow", Flag, "Goes on with new lines."),
        Field("since", Text, "Only lines after this time, or of so many last seconds."),
        Field("timestamps", Flag, "Begins each line with its time."),
        Field("positions", Flag, "Sends frames with positions in the log, as `clusterctl` reads them."),
        Field("after", Text, "Continues after the frame with this position."),
        Field("gaps", Flag, "With `positions`: sends a frame where rotation has dropped output."),
        Field(
            "spool",
            Flag,
            "Sends the spooled output of an attached run, and frees what is before `after`.",
        ),
        Field("agent", Text, "The id of the agent, for a task that the masters have forgotten."),
    ]),
    get("/v1/exec/{taskId}", "Runs a command in a task. The answer is a WebSocket.").with_status(101).query(
        &[
            Field("command[]", Text, "The program, and each of its arguments."),
            Field("stdin", Flag, "Whether there will be input."),
            Field("tty", Flag, "Gives the command a terminal."),
            Field("width", Integer, "The width of the terminal in characters."),
            Field("height", Integer, "Its height in lines."),
        ],
    ),
];

const DEPLOYMENTS: &[ApiOperation] = &[
    get("/v2/deployments", "Lists running deployments.")
        .query(&[EXTENSIONS, LIMIT, CURSOR, STALE])
        .returns("Deployment[]"),
    delete("/v2/deployments/{deploymentId}", "Cancels a deployment and restores earlier definitions.")
        .query(&[Field("force", Flag, "Leaves the apps as they are, and answers with 202.")])
        .returns("DeploymentResult"),
    post("/v2/deployments/{deploymentId}/retry", "Continues a deployment that a failure has stopped.")
        .returns("DeploymentResult"),
    get("/v2/queue", "Lists apps whose tasks wait to be started, with the reasons.").returns("Queue").query(
        &[
            Field(
                "embed[]",
                Choice(&["lastUnusedOffers", "lastUnusedOffers.detail"]),
                "Adds agents that do not fit.",
            ),
            EXTENSIONS,
            LIMIT,
            CURSOR,
            STALE,
        ],
    ),
    delete("/v2/queue/{appId}/delay", "Ends the pause after failures of an app.").with_status(204),
];

const GROUP: &[ApiOperation] = &[
    get("/v2/groups", "Shows all groups with their apps.")
        .query(&[EMBED_GROUP, EXTENSIONS, STALE])
        .returns("Group"),
    post("/v2/groups", "Creates a group with the apps and groups in it.")
        .query(&[FORCE, STRICT])
        .takes("GroupDocument")
        .returns("DeploymentResult")
        .with_status(201),
    put("/v2/groups", "Changes groups from the root on. What the document does not list is removed.")
        .query(&[FORCE, STRICT, DRY_RUN, KEEP_INSTANCES, EXTENSIONS])
        .takes("GroupDocument")
        .returns("DeploymentResult"),
    delete("/v2/groups", "Removes all apps and groups.").query(&[FORCE]).returns("DeploymentResult"),
    get("/v2/groups/{group}", "Shows a group with its apps.")
        .query(&[EMBED_GROUP, EXTENSIONS, STALE])
        .returns("Group"),
    post("/v2/groups/{group}", "Creates a group in this one, or this one.")
        .query(&[FORCE, STRICT])
        .takes("GroupDocument")
        .returns("DeploymentResult")
        .with_status(201),
    put("/v2/groups/{group}", "Changes a group or creates it, scales it, or goes back to a version.")
        .query(&[FORCE, STRICT, DRY_RUN, KEEP_INSTANCES, EXTENSIONS])
        .takes("GroupDocument")
        .returns("DeploymentResult"),
    patch(
        "/v2/groups/{group}",
        "Says whether the apps in a group at the top must have its name as their role.",
    )
    .takes("GroupRole"),
    delete("/v2/groups/{group}", "Removes a group with everything in it.")
        .query(&[FORCE])
        .returns("DeploymentResult"),
    get("/v2/groups/{group}/apps", "Lists the apps of a group.")
        .query(&[EMBED_APP, EXTENSIONS, LIMIT, CURSOR, STALE])
        .returns("AppInfo[]"),
    get("/v2/groups/{group}/versions", "Lists the versions of a group, the newest first.")
        .query(&[STALE])
        .returns("Time[]"),
    get("/v2/groups/{group}/versions/{version}", "Shows a group as it was in a version.")
        .query(&[EMBED_GROUP, EXTENSIONS, STALE])
        .returns("Group"),
    put(
        "/v1/apply",
        "Makes the apps and groups of an array what their documents say, and leaves others as they are.",
    )
    .query(&[
        Field("name", Text, "Must be given. Requests with the same name belong together."),
        Field("prune", Flag, "Removes what earlier requests of this name have made and this one lacks."),
        FORCE,
        STRICT,
        DRY_RUN,
        KEEP_INSTANCES,
    ])
    .takes("AppOrGroup[]")
    .returns("DeploymentResult"),
    post(
        "/v1/plan/apply",
        "Lists up to 20 definitions that would be rejected, and changes nothing. The apps and groups for `PUT /v1/apply` \
         come first, then jobs in the order in which they would be saved.",
    )
    .query(&[
        Field("name", Text, "As for `PUT /v1/apply`."),
        Field("prune", Flag, "As for `PUT /v1/apply`."),
        STRICT,
        KEEP_INSTANCES,
    ])
    .takes("Definition[]")
    .returns("Rejections"),
];

const JOBS: &[ApiOperation] = &[
    get("/v1/jobs", "Lists jobs.").query(&[EMBED_JOB, EXTENSIONS, LIMIT, CURSOR, STALE]).returns("JobInfo[]"),
    post("/v1/jobs", "Creates a job.")
        .query(&[STRICT, EXTENSIONS])
        .takes("Job")
        .returns("JobInfo")
        .with_status(201),
    get("/v1/jobs/{jobId}", "Shows a job.").query(&[EMBED_JOB, EXTENSIONS, STALE]).returns("JobInfo"),
    put("/v1/jobs/{jobId}", "Changes a job. Its schedules stay.")
        .query(&[
            Field("replaceSchedules", Flag, "Takes the schedules of the document, too."),
            STRICT,
            JOB_EXTENSIONS,
        ])
        .takes("Job")
        .returns("JobInfo"),
    delete("/v1/jobs/{jobId}", "Removes a job.").returns("JobInfo").query(&[
        Field("stopCurrentJobRuns", Flag, "Stops its runs; without it a job with active runs is kept."),
        EXTENSIONS,
    ]),
    get("/v1/jobs/{jobId}/schedules", "Lists the schedules of a job.")
        .query(&[STALE])
        .returns("ScheduleInfo[]"),
    post("/v1/jobs/{jobId}/schedules", "Adds a schedule to a job.")
        .takes("Schedule")
        .returns("ScheduleInfo")
        .with_status(201),
    get("/v1/jobs/{jobId}/schedules/{scheduleId}", "Shows a schedule.")
        .query(&[STALE])
        .returns("ScheduleInfo"),
    put("/v1/jobs/{jobId}/schedules/{scheduleId}", "Changes a schedule.")
        .takes("Schedule")
        .returns("ScheduleInfo"),
    delete("/v1/jobs/{jobId}/schedules/{scheduleId}", "Removes a schedule."),
    get("/v1/jobs/{jobId}/runs", "Lists the active runs of a job.")
        .query(&[EXTENSIONS, STALE])
        .returns("Run[]"),
    post("/v1/jobs/{jobId}/runs", "Starts a run.")
        .query(&[
            Field(
                "attach",
                Flag,
                "Its tasks spool their output for the client, and wait while the spool is full.",
            ),
            EXTENSIONS,
        ])
        .returns("Run")
        .with_status(201),
    get("/v1/jobs/{jobId}/runs/{runId}", "Shows a run, also one that has ended.")
        .query(&[EXTENSIONS, STALE])
        .returns("Run"),
    post("/v1/jobs/{jobId}/runs/{runId}/actions/stop", "Stops a run.").query(&[EXTENSIONS]).returns("Run"),
    post("/v1/plan/job", "Says what a job document would change, and changes nothing.")
        .query(&[STRICT])
        .takes("Job")
        .returns("JobPlan"),
    get("/v1/queue", "Lists runs that wait for an agent.")
        .query(&[EXTENSIONS, STALE])
        .returns("WaitingRuns[]"),
    post("/v0/scheduled-jobs", "Creates a job with its schedules.")
        .query(&[STRICT, EXTENSIONS])
        .takes("Job")
        .returns("JobInfo")
        .with_status(201),
    put("/v0/scheduled-jobs/{jobId}", "Changes a job with its schedules.")
        .query(&[STRICT, JOB_EXTENSIONS])
        .takes("Job")
        .returns("JobInfo"),
    get("/service/metronome/info", "Shows the release of Metronome that the API of jobs is compatible with.")
        .returns("JobsInfo"),
    get("/service/metronome/leader", "Shows the address of the leader.").returns("Leader"),
];

const STATUS: &[ApiOperation] = &[
    get("/v1/status", "Says what is not well in the cluster, the worst first.")
        .query(&[STALE])
        .returns("ClusterStatus"),
    get("/v1/status/{appId}", "Says how an app is doing, and why.").query(&[STALE]).returns("AppStatus"),
    get("/v2/events", "Sends events as they happen. The request needs `Accept: text/event-stream`.")
        .sends("text/event-stream")
        .query(&[
            Field("event_type[]", Text, "Only events of these types."),
            Field("plan-format", Choice(&["light"]), "Leaves the apps out of deployments."),
            Field(
                "ids",
                Flag,
                "Adds ids. A client that sends the last one as `Last-Event-ID` misses nothing.",
            ),
            EXTENSIONS,
        ]),
    get("/metrics", "Shows the metrics of the master that is asked.").sends("text/plain"),
    get("/ping", "Answers `pong`.").sends("text/plain"),
    get("/help", "Lists the addresses of the API.").sends("text/plain"),
];

const AGENTS: &[ApiOperation] = &[
    get("/v2/agents", "Lists agents.").query(&[EMBED_TASKS, LIMIT, CURSOR, STALE]).returns("AgentList"),
    get("/v2/agents/{agentId}", "Shows an agent.").query(&[EMBED_TASKS, STALE]).returns("OneAgent"),
    delete("/v2/agents/{agentId}", "Forgets an agent that does not come back. Its tasks are replaced.")
        .query(&[Field(
            "wipe",
            Flag,
            "Forgets it also if apps or jobs have data in persistent volumes there.",
        )])
        .with_status(204),
    post("/v2/agents/{agentId}/cordon", "Places no new tasks on an agent.").returns("OneAgent"),
    post("/v2/agents/{agentId}/drain", "Moves the tasks of an agent to others.")
        .query(&[Field("deadline", Integer, "Seconds after which tasks that are still there are ended.")])
        .returns("OneAgent"),
    post("/v2/agents/{agentId}/resume", "Places tasks on an agent again.").returns("OneAgent"),
    post("/v2/agents/{agentId}/off", "Replaces the tasks of an agent at once, because its machine is off.")
        .returns("OneAgent"),
    post("/v2/agents/{agentId}/revoke", "Refuses the certificate of an agent, and replaces its tasks.")
        .with_status(204),
];

const MASTERS: &[ApiOperation] = &[
    get("/v2/masters", "Lists masters.").query(&[STALE]).returns("MasterList"),
    delete("/v2/masters/{masterId}", "Removes a master from the cluster.").returns("Message"),
    get("/v2/leader", "Shows the address of the leader.").returns("Leader"),
    delete("/v2/leader", "Lets another master lead.")
        .query(&[Field("to", Text, "The id or the name of the next leader.")])
        .returns("Message"),
    get("/v2/info", "Shows the version and the settings of the master that is asked.").returns("Info"),
    get("/config", "Shows the options of the master that is asked, under Marathon's names.")
        .returns("Config"),
    get("/logging", "Shows how much the master that is asked writes to its log.").returns("LogLevels"),
    get("/v2/plugins", "Lists plugins, of which there are none.").returns("Plugins"),
    get("/capabilities", "Tells the command line of DC/OS that there are jobs.")
        .sends("application/vnd.dcos.capabilities+json"),
    get("/v2/backup", "Sends the state of the cluster as a backup file.")
        .query(&[STALE])
        .sends("application/octet-stream"),
    get("/v2/openapi.json", "Describes this API in the format of OpenAPI.").returns("OpenApi"),
];

const CERTIFICATES: &[ApiOperation] = &[
    get("/v1/ca", "Shows the CA of the cluster, which certifies masters and agents.")
        .query(&[STALE])
        .returns("Authority"),
    post("/v1/ca", "Creates the CA of a cluster that has none.").returns("Authority"),
    post("/v1/ca/rotate", "Replaces the CA. Masters and agents get new certificates by themselves.")
        .returns("Authority"),
    get("/v1/join-tokens", "Lists the tokens with which machines join, without their secrets.")
        .query(&[STALE])
        .returns("JoinTokenList"),
    post("/v1/join-tokens", "Creates a token, and shows it this once.")
        .query(&[
            Field("role", Choice(&["master", "agent"]), "Who may join with it. Must be given."),
            Field("seconds", Integer, "The time for which it is valid; a day without it."),
        ])
        .returns("NewJoinToken")
        .with_status(201),
    delete("/v1/join-tokens/{tokenId}", "Ends a token. Machines that have joined with it stay.")
        .with_status(204),
];

const RIGHTS: &[ApiOperation] = &[
    get("/v1/whoami", "Shows what the access token of this request is for.").returns("Caller"),
    get("/v1/tokens", "Lists the access tokens of people and programs, without their secrets.")
        .query(&[STALE])
        .returns("AccessTokenList"),
    post("/v1/tokens", "Creates an access token, and shows it this once.")
        .query(&[
            Field("role", Choice(ROLES), "What its holder may do. Must be given."),
            Field("name", Text, "The name of its holder; the role and some digits without it."),
            Field("group", Text, "The group that its holder sees and changes; `/` without it."),
            Field("seconds", Integer, "The time for which it is valid; for ever without it."),
        ])
        .returns("NewAccessToken")
        .with_status(201),
    delete("/v1/tokens/{tokenName}", "Ends an access token.").with_status(204),
    put("/v1/tokens-required", "Refuses requests without an access token.").with_status(204),
    delete("/v1/tokens-required", "Accepts them again, where the masters do not require TLS.")
        .with_status(204),
    get("/v1/policies/{group}", "Shows what the apps and jobs of a group may use.")
        .query(&[STALE])
        .returns("Policies"),
    patch(
        "/v1/policies/{group}",
        "Changes the policy of a group. A field that is `null` is removed. `{\"add\": [...]}` in place of a \
         list adds to the one that applies in the group.",
    )
    .query(&[Field("strict", Flag, "Begins with the policy of a new cluster.")])
    .takes("PolicyUpdate")
    .with_status(204),
    delete(
        "/v1/policies/{group}",
        "Removes the policy of a group. Those of the groups around it apply then.",
    )
    .with_status(204),
    get("/v1/secrets", "Lists the names of secrets. Their values are never shown.")
        .query(&[STALE])
        .returns("SecretList"),
    put("/v1/secrets/{secretName}", "Saves a secret. The body is its value, as it is.")
        .takes("Bytes")
        .with_status(204),
    delete("/v1/secrets/{secretName}", "Removes a secret.").with_status(204),
    get("/v1/audit", "Shows who has changed what, and which requests were refused.")
        .query(&[
            Field("after", Integer, "Only entries after the one with this number."),
            Field("tail", Integer, "So many of the last entries; 100 without it."),
            STALE,
        ])
        .returns("AuditLog"),
];

/// Returns the meaning of a parameter in a path, and an example.
pub(super) fn path_parameter(name: &str) -> (&'static str, &'static str) {
    match name {
        "appId" => ("The id of an app. Slashes may stand as they are.", "shop/web"),
        "group" => ("The path of a group. Slashes may stand as they are.", "shop"),
        "taskId" => ("The id of a task.", "shop_web.instance-0f4a3c5e-8d5c-11f0-a3d4-0242ac110002._app.1"),
        "shortId" => ("The beginning of an instance's UUID.", "0f4a3c5e"),
        "version" => ("The version of an app or a group.", "2020-01-01T00:00:00.000Z"),
        "deploymentId" => ("The id of a deployment.", "0f4a3c5e-8d5c-11f0-a3d4-0242ac110002"),
        "agentId" => ("The id of an agent.", "0f4a3c5e-8d5c-11f0-a3d4-0242ac110002-S1"),
        "masterId" => ("The id or the name of a master.", "m2"),
        "tokenId" => ("The id of a join token.", "1a2b3c4d"),
        "tokenName" => ("The name of an access token.", "ann"),
        "secretName" => ("The name of a secret. Slashes may stand as they are.", "shop/DB_PASSWORD"),
        "jobId" => ("The id of a job.", "prod.report"),
        "scheduleId" => ("The id of a schedule.", "nightly"),
        "runId" => ("The id of a run.", "20200101120000ab1c2"),
        _ => ("", ""),
    }
}
