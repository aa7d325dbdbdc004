//! The objects in requests and responses. A test compares them with the responses of a master.

use serde_json::{Map, Value, json};
use spec::field::FieldKind::{AnyOf, Choice, Flag, Integer, Number, Object, Schema, Text, Time};
use spec::field::{self, Field};

use super::operations::ROLES;

/// Schemas by name: the schema whose fields an object also has, if any, and its own fields.
const OBJECTS: &[(&str, Option<&str>, &[Field])] = &[
    ("Error", None, ERROR),
    ("Message", None, &[Field("message", Text, "What was done."), Field("details[]", Text, "")]),
    ("DeploymentResult", None, DEPLOYMENT_RESULT),
    ("AppList", None, &[Field("apps[]", Schema("AppInfo"), "")]),
    ("OneApp", None, &[Field("app", Schema("AppInfo"), "")]),
    ("AppsBelow", None, &[Field("*[]", Schema("AppInfo"), "")]),
    ("AppInfo", Some("App"), APP_INFO),
    ("Versions", None, &[Field("versions[]", Time, "")]),
    ("ChangePlan", None, CHANGE_PLAN),
    ("TaskList", None, &[Field("tasks[]", Schema("Task"), "")]),
    ("Task", None, TASK),
    ("TaskIds", None, &[Field("ids[]", Text, "The ids of the tasks.")]),
    ("FoundTasks", None, &[Field("tasks[]", Text, "The ids of the tasks.")]),
    ("KilledTasks", None, KILLED_TASKS),
    ("TaskFailure", None, TASK_FAILURE),
    ("Failure", None, FAILURE),
    ("ReadinessResult", None, READINESS_RESULT),
    ("TaskStats", None, TASK_STATS),
    ("Deployment", None, DEPLOYMENT),
    ("Wait", None, WAIT),
    ("Queue", None, &[Field("queue[]", Schema("QueueItem"), "")]),
    ("QueueItem", None, QUEUE_ITEM),
    ("Rejects", None, REJECTS),
    ("Group", None, GROUP),
    ("GroupDocument", None, GROUP_DOCUMENT),
    ("GroupRole", None, &[Field("enforceRole", Flag, "Whether they must; `false` without it.")]),
    ("AppOrGroup", Some("App"), GROUP_DOCUMENT),
    ("JobInfo", Some("Job"), JOB_INFO),
    ("ScheduleInfo", Some("Schedule"), &[Field("nextRunAt", Text, "The time of the next run.")]),
    ("JobHistory", None, JOB_HISTORY),
    ("EndedRun", None, ENDED_RUN),
    ("Run", None, RUN),
    ("WaitingRuns", None, WAITING_RUNS),
    ("JobPlan", None, JOB_PLAN),
    (
        "JobsInfo",
        None,
        &[Field("version", Text, ""), Field("libVersion", Text, ""), Field("config", Object, "")],
    ),
    ("ClusterStatus", None, STATUS),
    ("AppStatus", None, APP_STATUS),
    ("AgentList", None, &[Field("agents[]", Schema("Agent"), "")]),
    ("OneAgent", None, &[Field("agent", Schema("Agent"), "")]),
    ("Agent", None, AGENT),
    ("Resources", None, RESOURCES),
    ("Usage", None, USAGE),
    ("PortRange", None, &[Field("begin", Integer, ""), Field("end", Integer, "")]),
    ("MasterList", None, MASTERS),
    ("Authority", None, AUTHORITY),
    ("JoinTokenList", None, JOIN_TOKENS),
    ("NewJoinToken", None, NEW_JOIN_TOKEN),
    ("Caller", None, CALLER),
    ("AccessTokenList", None, ACCESS_TOKENS),
    ("NewAccessToken", Some("Caller"), NEW_ACCESS_TOKEN),
    ("Policy", None, POLICY),
    ("Policies", None, POLICIES),
    ("SecretList", None, SECRETS),
    ("AuditLog", None, AUDIT_LOG),
    ("Leader", None, &[Field("leader", Text, "The address of its REST API.")]),
    ("Info", None, INFO),
    ("Config", None, &[]),
    ("LogLevels", None, &[Field("ROOT", Text, "The level, such as `INFO`.")]),
    ("Plugins", None, &[Field("plugins[]", Object, "Always empty.")]),
    ("OpenApi", None, &[]),
];

/// Returns all schemas by name.
pub(super) fn all() -> Map<String, Value> {
    let documents = [
        ("App", spec::app::fields::json_schema()),
        ("Job", spec::job::fields::json_schema()),
        ("Schedule", spec::job::fields::schedule_json_schema()),
    ];
    let objects = OBJECTS.iter().map(|(name, base, fields)| {
        let own = field::json_schema(fields);
        let schema = match base {
            Some(base) => json!({"allOf": [field::reference(base), own]}),
            None => own,
        };
        (*name, schema)
    });
    documents.into_iter().chain(objects).map(|(name, schema)| (name.to_owned(), schema)).collect()
}

const ERROR: &[Field] = &[
    Field("message", Text, "What is wrong."),
    Field(
        "details",
        AnyOf(&["array", "string"]),
        "The fields of the document that are wrong, with the reasons.",
    ),
    Field(
        "hints[]",
        Text,
        "The details in words, and what to write instead, from `/v1/plan`, `/v1/plan/job` and dry runs of groups.",
    ),
    Field("deployments[].id", Text, "Deployments that change the same apps. `force=true` cancels them."),
    Field(
        "deployments[].replaceable",
        Flag,
        "Whether nothing is lost with the deployment, so that `force=true` can be sent without a question.",
    ),
    Field("deployments[].otherApps[]", Text, "The apps of the deployment that the request does not name."),
];

const DEPLOYMENT_RESULT: &[Field] = &[
    Field("version", Time, "The new version of the apps."),
    Field("deploymentId", Text, "The deployment that carries out the change."),
];

const APP_INFO: &[Field] = &[
    Field("tasksStaged", Integer, "Tasks that are being started."),
    Field("tasksRunning", Integer, "Tasks that run."),
    Field("tasksHealthy", Integer, "Tasks whose health checks succeed."),
    Field("tasksUnhealthy", Integer, "Tasks with a health check that fails."),
    Field(
        "tasksServing",
        Integer,
        "Tasks that are wanted, run and pass their checks; 0 while the app is down because its tasks fail.",
    ),
    Field("tasksSilent", Integer, "Running tasks on agents that do not answer, if there are any."),
    Field("tasksOutdated", Integer, "Tasks that run an earlier definition."),
    Field(
        "serves",
        Object,
        "What serves, if not the current definition; beside canaries, what the other tasks run.",
    ),
    Field("serves.runs", Text, "Its image, or its command."),
    Field("serves.cpus", Number, "CPUs that each of its tasks reserves."),
    Field("serves.mem", Number, "Memory that each of its tasks reserves, in MiB."),
    Field(
        "proven",
        Flag,
        "Whether as many tasks as wanted have run the current definition well for `minHealthySeconds`.",
    ),
    Field("restarts", Integer, "How often tasks were started again after a failure."),
    Field("lastFailure", Schema("Failure"), "The last failure of any kind."),
    Field("deployments[].id", Text, "The deployment that changes the app."),
    Field("tasks[]", Schema("Task"), "Its tasks."),
    Field("lastTaskFailure", Schema("TaskFailure"), "The last task that has failed."),
    Field("readinessCheckResults[]", Schema("ReadinessResult"), "The latest results of readiness checks."),
    Field("taskStats", Schema("TaskStats"), "Numbers of tasks by version."),
    Field("tasksStats", Schema("TaskStats"), "The same as `taskStats`."),
];

/// A value of any field of an app.
const ANY: field::FieldKind = AnyOf(&["string", "number", "boolean", "object", "array"]);

const CHANGE_PLAN: &[Field] = &[
    Field("apps[].app", Text, "The id of the app."),
    Field("apps[].created", Flag, "Whether the app does not exist yet."),
    Field("apps[].changes[].field", Text, "A field that changes."),
    Field("apps[].changes[].before", ANY, "Its value now."),
    Field("apps[].changes[].after", ANY, "Its value afterwards."),
    Field("apps[].instances", Integer, "The number of instances afterwards."),
    Field("apps[].started", Integer, "Tasks that would be started."),
    Field("apps[].replaced", Integer, "Tasks that new ones would replace."),
    Field("apps[].replacedTasks[]", Text, "Some of these."),
    Field("apps[].withoutRoom", Integer, "How many of the new tasks would find no room."),
    Field("apps[].noRoom", Text, "Why they would not."),
    Field("removed[].app", Text, "The id of an app that would be removed."),
    Field("removed[].tasks", Integer, "Its tasks, which would end."),
    Field("removed[].deletesData", Flag, "Whether persistent volumes would be deleted."),
    Field("steps", Integer, "Steps of the deployment; 0 if there would be none."),
];

const TASK: &[Field] = &[
    Field("id", Text, "The id of the task."),
    Field("appId", Text, "Its app."),
    Field("state", Text, "Its state, such as `TASK_RUNNING`."),
    Field("host", Text, "The host name of its agent."),
    Field("slaveId", Text, "The id of its agent."),
    Field("ports[]", Integer, "Its ports on the machine."),
    Field("servicePorts[]", Integer, "Its service ports."),
    Field("ipAddresses[].ipAddress", Text, "Its address."),
    Field("ipAddresses[].protocol", Choice(&["IPv4", "IPv6"]), ""),
    Field("healthCheckResults[].alive", Flag, "Whether the last check has succeeded."),
    Field("healthCheckResults[].consecutiveFailures", Integer, "Failures since the last success."),
    Field("healthCheckResults[].firstSuccess", Time, ""),
    Field("healthCheckResults[].lastSuccess", Time, ""),
    Field("healthCheckResults[].lastFailure", Time, ""),
    Field("healthCheckResults[].lastFailureCause", Text, ""),
    Field("healthCheckResults[].instanceId", Text, ""),
    Field("localVolumes[].containerPath", Text, "The path of a persistent volume in the container."),
    Field("localVolumes[].persistenceId", Text, "The id of the volume."),
    Field("localVolumes[].runSpecId", Text, "The app of the volume."),
    Field("localVolumes[].uuid", Text, "The instance of the volume."),
    Field("role", Text, "The role of its app."),
    Field("region", Text, "The attribute `region` of its agent."),
    Field("zone", Text, "The attribute `zone` of its agent."),
    Field("stagedAt", Time, "When it was placed."),
    Field("startedAt", Time, "When it began to run."),
    Field("version", Time, "The version of the app that it runs."),
    Field("outdated", Flag, "Whether the app has changed since."),
    Field("reason", Text, "Why the task does not run as wanted, or was started again."),
    Field("agentSilentSeconds", Integer, "Time since the last message of its agent, if that is silent."),
    Field("devices[]", Text, "The ids of the devices that it has for itself."),
    Field("index", Integer, "The number of its instance, if the app is `indexed`."),
];

const KILLED_TASKS: &[Field] = &[
    Field("task", Schema("Task"), "The task, if one was named in the path."),
    Field("tasks[]", Schema("Task"), "The tasks."),
    Field("version", Time, "With `scale`: the new version of the apps."),
    Field("deploymentId", Text, "With `scale`: the deployment that carries out the change."),
];

const TASK_FAILURE: &[Field] = &[
    Field("appId", Text, ""),
    Field("taskId", Text, ""),
    Field("host", Text, "The host name of the agent."),
    Field("slaveId", Text, "The id of the agent."),
    Field("state", Text, ""),
    Field("message", Text, "The reason."),
    Field("timestamp", Time, ""),
    Field("version", Time, "The version of the app that the task ran."),
];

const FAILURE: &[Field] = &[
    Field("taskId", Text, ""),
    Field("host", Text, "The host name of the agent."),
    Field("agentId", Text, "The id of the agent."),
    Field("state", Text, ""),
    Field("cause", Choice(&["ended", "memory", "unhealthy", "overdue"]), "The kind of failure."),
    Field("exitCode", Integer, "The exit code, if the task had one."),
    Field("reason", Text, "The reason in words."),
    Field("timestamp", Time, ""),
    Field("version", Time, "The version of the app that the task ran."),
];

const READINESS_RESULT: &[Field] = &[
    Field("name", Text, "The name of the check."),
    Field("taskId", Text, ""),
    Field("ready", Flag, ""),
    Field("lastResponse.status", Integer, ""),
    Field("lastResponse.contentType", Text, ""),
    Field("lastResponse.body", Text, ""),
];

const TASK_STATS: &[Field] = &[
    Field("startedAfterLastScaling", Object, "Tasks that were started after the last change."),
    Field("withLatestConfig", Object, "Tasks that run the current configuration."),
    Field("withOutdatedConfig", Object, "Tasks that run an earlier one."),
    Field("totalSummary", Object, "All tasks."),
];

const DEPLOYMENT: &[Field] = &[
    Field("id", Text, ""),
    Field("version", Time, "When it began."),
    Field("affectedApps[]", Text, "The apps that it changes."),
    Field("affectedPods[]", Text, "Always empty."),
    Field("steps[].actions[].action", Text, "Such as `RestartApplication`."),
    Field("steps[].actions[].app", Text, ""),
    Field("currentActions[].action", Text, ""),
    Field("currentActions[].app", Text, ""),
    Field("currentActions[].readinessCheckResults[]", Schema("ReadinessResult"), ""),
    Field("currentStep", Integer, "The step in progress, from 1."),
    Field("totalSteps", Integer, ""),
    Field("after[]", Text, "The deployments that have to end before this one goes on."),
    Field("reverts", Text, "The deployment that this one takes back."),
    Field("waits[]", Schema("Wait"), "What it waits for, the most important first."),
];

const WAIT: &[Field] = &[
    Field("app", Text, "The app."),
    Field("cause", Text, "The kind of wait, such as `placement`."),
    Field("reason", Text, "The reason in words."),
    Field("since", Time, ""),
    Field("until", Time, "When it ends by itself, if that is known."),
    Field("count", Integer, "Tasks that are missing or not as they must be."),
    Field("tasks[]", Text, "Some of them."),
    Field("progress", Text, "What an agent says about the launch of the first of them."),
    Field("needsPerson", Flag, "Whether a person has to do something."),
    Field("advice", Text, "What the person has to do."),
];

const QUEUE_ITEM: &[Field] = &[
    Field("app", Schema("App"), ""),
    Field("count", Integer, "Tasks that wait."),
    Field("role", Text, ""),
    Field("since", Time, ""),
    Field("delay.timeLeftSeconds", Integer, "Rest of the pause after a failure."),
    Field("delay.overdue", Flag, "Whether there is no pause."),
    Field("reason", Text, "Why the tasks wait."),
    Field(
        "unreachable",
        Integer,
        "Tasks that wait for a lost or silent agent, or for the disk or Docker of one. `count` leaves them out.",
    ),
    Field("unconfirmed", Integer, "Tasks of `count` that an agent has and has not confirmed yet."),
    Field("processedOffersSummary.processedOffersCount", Integer, "Agents that were considered."),
    Field("processedOffersSummary.unusedOffersCount", Integer, "Agents that did not fit."),
    Field("processedOffersSummary.lastUnusedOfferAt", Time, ""),
    Field("processedOffersSummary.lastUsedOfferAt", Time, ""),
    Field("processedOffersSummary.rejectSummaryLastOffers[]", Schema("Rejects"), "Of the last attempt."),
    Field("processedOffersSummary.rejectSummaryLaunchAttempt[]", Schema("Rejects"), "Of all attempts."),
    Field("lastUnusedOffers[]", Object, "Agents that do not fit, with the reasons."),
];

const REJECTS: &[Field] = &[
    Field("reason", Text, "What agents lacked, such as `InsufficientCpus`."),
    Field("declined", Integer, "Agents that lacked it."),
    Field("processed", Integer, "Agents that had everything before it."),
];

const GROUP: &[Field] = &[
    Field("id", Text, "The path of the group."),
    Field("apps[]", Schema("AppInfo"), "Apps directly in the group."),
    Field("groups[]", Schema("Group"), "Groups directly in the group."),
    Field("pods[]", Object, "Always empty."),
    Field("dependencies[]", Text, "What has to run before this group."),
    Field("version", Time, "The time of the last change."),
    Field("enforceRole", Flag, "Whether all apps in it must have its name as their role."),
];

const GROUP_DOCUMENT: &[Field] = &[
    Field(
        "id",
        Text,
        "The path of the group; relative to the group around it, or to the one in the address.",
    ),
    Field(
        "apps[]",
        Schema("App"),
        "The apps directly in the group. Others are removed, unless the field is missing.",
    ),
    Field("groups[]", Schema("GroupDocument"), "The groups directly in the group, in the same way."),
    Field("dependencies[]", Text, "Groups whose apps start first."),
    Field("enforceRole", Flag, "Only at the top: all apps in the group must have its name as their `role`."),
    Field("scaleBy", Number, "On its own: multiplies the instances of all apps in the group."),
    Field("version", Time, "On its own: the version to go back to."),
];

const JOB_INFO: &[Field] = &[
    Field("schedules[]", Schema("ScheduleInfo"), "When the job runs by itself."),
    Field("activeRuns[]", Schema("Run"), "Runs in progress."),
    Field("history", Schema("JobHistory"), "Runs that have ended."),
    Field("historySummary", Schema("JobHistory"), "Their numbers."),
];

const JOB_HISTORY: &[Field] = &[
    Field("successCount", Integer, ""),
    Field("failureCount", Integer, ""),
    Field("lastSuccessAt", AnyOf(&["string", "null"]), ""),
    Field("lastFailureAt", AnyOf(&["string", "null"]), ""),
    Field("skippedCount", Integer, "With `extensions=true`: scheduled starts that did not happen."),
    Field("lastSkippedAt", Text, "Planned time of the last one."),
    Field("skipReason", Text, "Why the latest ones were skipped."),
    Field("successfulFinishedRuns[]", Schema("EndedRun"), "The latest ones."),
    Field("failedFinishedRuns[]", Schema("EndedRun"), "The latest ones."),
];

const ENDED_RUN: &[Field] = &[
    Field("id", Text, ""),
    Field("createdAt", Text, ""),
    Field("finishedAt", Text, ""),
    Field("tasks[]", Text, "The ids of its tasks."),
    Field("status", Text, ""),
    Field("reason", AnyOf(&["string", "null"]), "Why the run has failed."),
];

const RUN: &[Field] = &[
    Field("id", Text, ""),
    Field("jobId", Text, ""),
    Field("status", Text, "`INITIAL`, `STARTING`, `ACTIVE`, `SUCCESS`, `FAILED` or `STOPPED`."),
    Field("createdAt", Text, ""),
    Field("completedAt", AnyOf(&["string", "null"]), ""),
    Field("tasks[].id", Text, ""),
    Field(
        "tasks[].status",
        Text,
        "Its state, such as `TASK_RUNNING`, or `TASK_UNREACHABLE` while its agent is lost.",
    ),
    Field("tasks[].startedAt", Text, ""),
    Field("tasks[].completedAt", Text, ""),
    Field("tasks[].exitCode", AnyOf(&["integer", "null"]), ""),
    Field("tasks[].message", Text, "How the task has ended, or how far its start has come."),
    Field("tasks[].host", Text, "The host name of the agent."),
    Field("tasks[].agentId", Text, "The id of the agent."),
    Field("tasks[].log", Text, "The path of its output."),
    Field("tasks[].instance", Text, "The name of the instance, if the job has roles."),
    Field("instances.total", Integer, "Instances of all roles, if the job has any."),
    Field("instances.running", Integer, "Those that run."),
    Field("instances.succeeded", Integer, "Those that have ended with 0."),
    Field("attempts", Integer, "How often its tasks were started."),
    Field("exitCode", AnyOf(&["integer", "null"]), "The exit code of the task with which the run has ended."),
    Field("plannedFor", AnyOf(&["string", "null"]), "The time of the schedule."),
    Field("skippedStarts", Integer, "Scheduled starts that were skipped because this run is active."),
    Field("reason", AnyOf(&["string", "null"]), "Why the run has failed."),
];

const WAITING_RUNS: &[Field] = &[
    Field("jobId", Text, ""),
    Field("runs[].runId", Text, ""),
    Field("runs[].reason", Text, "Why the run waits."),
];

const JOB_PLAN: &[Field] = &[
    Field("job", Text, "The id of the job."),
    Field("created", Flag, "Whether the job does not exist yet."),
    Field("changes[].field", Text, "A field that changes."),
    Field("changes[].before", ANY, "Its value now."),
    Field("changes[].after", ANY, "Its value afterwards."),
];

const STATUS: &[Field] = &[
    Field("masters.up", Integer, "Masters that can be reached."),
    Field("masters.total", Integer, ""),
    Field("agents.up", Integer, "Agents that are connected."),
    Field("agents.total", Integer, ""),
    Field("tasks.up", Integer, "Tasks that run."),
    Field("tasks.total", Integer, "Tasks that are wanted."),
    Field("tasksSilent", Integer, "Tasks that ran on agents which do not answer now, if there are any."),
    Field("apps", Integer, "Number of apps."),
    Field("deployments", Integer, "Number of running deployments."),
    Field("cpus.reserved", Number, ""),
    Field("cpus.capacity", Number, ""),
    Field("mem.reserved", Integer, "In MiB."),
    Field("mem.capacity", Integer, "In MiB."),
    Field("gpus.reserved", Integer, "Absent if no agent has GPUs."),
    Field("gpus.capacity", Integer, ""),
    Field("problems[].severity", Choice(&["critical", "warning", "notice"]), ""),
    Field(
        "problems[].unknown",
        Flag,
        "Whether the app may serve all the same: hardly any agent answers, and those with its tasks do not.",
    ),
    Field(
        "problems[].kind",
        Choice(&["master", "agent", "deployment", "app", "job", "access"]),
        "What it is about.",
    ),
    Field("problems[].name", Text, ""),
    Field("problems[].reason", Text, "The reason in words."),
    Field("problems[].since", Time, ""),
    Field("problems[].command", Text, "The command that says more."),
    Field("problemsLeftOut", Integer, "Number of further problems."),
];

const APP_STATUS: &[Field] = &[
    Field("app", Text, ""),
    Field("version", Time, ""),
    Field("instances", Integer, "Tasks that are wanted."),
    Field("tasksRunning", Integer, ""),
    Field("tasksSilent", Integer, "Tasks that ran on agents which do not answer now, if there are any."),
    Field("tasksHealthy", Integer, "Absent without health checks."),
    Field(
        "downSince",
        Time,
        "Since when it serves nothing because its tasks fail, also while some run for a moment.",
    ),
    Field(
        "address",
        Text,
        "Where other tasks reach it: its name, or the one below `app.mesos` while another app has the same, and the port if all \
         its tasks have the same. Absent if its document mentions no port.",
    ),
    Field(
        "assumedPort",
        Text,
        "Where its program has to listen for that, such as `$PORT0` or `port 8080`. Absent if a health check has shown that it does.",
    ),
    Field(
        "addressNotes[]",
        Text,
        "How other tasks reach it, in one or two sentences. Parts between backticks are code or pages of the documentation.",
    ),
    Field("srvRecord", Text, "The DNS name that has the ports of its tasks, if new ones get others."),
    Field(
        "taskWarnings[]",
        Text,
        "What a rollback has not brought back, a missing secret, and the image's failing `HEALTHCHECK` or anonymous `VOLUME`.",
    ),
    Field(
        "warnings[]",
        Text,
        "Parts of its definition that probably do not do what they seem to, with what to write instead, and other apps with the \
         same DNS name.",
    ),
    Field("waits[]", Schema("Wait"), "What keeps the app from running as it is defined."),
    Field("tasks[].id", Text, ""),
    Field("tasks[].state", Text, ""),
    Field("tasks[].since", Time, ""),
    Field("tasks[].version", Time, ""),
    Field("tasks[].outdated", Flag, "Whether the app has changed since."),
    Field("tasks[].host", Text, ""),
    Field("tasks[].ports[]", Integer, "Its ports on the machine."),
    Field("tasks[].agentId", Text, ""),
    Field("tasks[].agentSilentSeconds", Integer, ""),
    Field("tasks[].healthy", Flag, ""),
    Field(
        "tasks[].restarts",
        Integer,
        "How often its instance was started again, also by earlier versions of the app.",
    ),
    Field("tasks[].used", Schema("Usage"), ""),
    Field("tasks[].devices[]", Text, "The ids of the devices that it has for itself."),
    Field("tasks[].reason", Text, ""),
    Field("tasksLeftOut", Integer, "Number of further tasks."),
    Field("failures[]", Schema("Failure"), "The latest failures, the newest first."),
    Field(
        "ended[]",
        Schema("Failure"),
        "The latest tasks that have run and have ended, also without a failure, the newest first.",
    ),
    Field("volumes[].taskId", Text, "The latest task that has used the persistent volumes of an instance."),
    Field("volumes[].host", Text, "The host name of the agent that has them."),
    Field("volumes[].agentId", Text, "The id of the agent."),
    Field("volumes[].containerPaths[]", Text, "Their paths in the container."),
    Field("volumes[].size", Integer, "The size of all of them, in MiB."),
    Field(
        "volumes[].state",
        Choice(&["used", "idle", "released"]),
        "`released` ones are deleted with the end of the task.",
    ),
    Field("volumes[].since", Time, "When they were last used."),
    Field("memoryKills", Integer, "Processes that were killed because their task had used up its memory."),
    Field(
        "restarts",
        Integer,
        "How often tasks were started again after failures, since the configuration last changed.",
    ),
    Field("deployment.id", Text, ""),
    Field("deployment.since", Time, ""),
    Field("deployment.currentStep", Integer, ""),
    Field("deployment.totalSteps", Integer, ""),
    Field("deployment.stopped", Flag, "Whether a failure has stopped it."),
    Field("versions[].version", Time, ""),
    Field("versions[].current", Flag, ""),
    Field("versions[].stable", Flag, "Whether it was fully deployed, and has worked."),
    Field(
        "versions[].failed",
        Flag,
        "Whether a failure has stopped its release, or its tasks failed again and again.",
    ),
    Field("versions[].instances", Integer, "Number of tasks that it asks for."),
    Field("versions[].tasks", Integer, "Tasks that run it."),
    Field("versions[].imageDigest", Text, "The digest or the id of the image that its tasks run."),
    Field("versions[].runs", Text, "Its image, or else its command."),
    Field("versions[].changes[]", Text, "Fields that differ from the version before."),
    Field("rollback", Time, "The version that a rollback goes back to."),
];

const AGENT: &[Field] = &[
    Field("id", Text, ""),
    Field("hostname", Text, ""),
    Field("ip", Text, ""),
    Field("presence", Choice(&["connected", "lost"]), ""),
    Field("since", Time, ""),
    Field("scheduling.state", Choice(&["eligible", "cordoned", "draining", "drained"]), ""),
    Field("scheduling.since", Time, ""),
    Field("scheduling.deadline", Time, ""),
    Field("silentSeconds", Integer, "Time since its last message, if it is silent."),
    Field(
        "conditions[].type",
        Choice(&["refused", "docker", "disk", "memory", "processes", "dns", "limits"]),
        "`refused` if the leader refuses the agent, else what is not well on the machine.",
    ),
    Field("conditions[].message", Text, ""),
    Field("capacity", Schema("Resources"), ""),
    Field("reserved", Schema("Resources"), ""),
    Field("free", Schema("Resources"), ""),
    Field("used", Schema("Usage"), "What the machine uses."),
    Field("ports[]", Schema("PortRange"), "Ports for tasks."),
    Field("fixedPorts[]", Schema("PortRange"), "Further ports, for apps that ask for them by number."),
    Field("devices[].kind", Text, "`gpu`, or the name by which apps ask for the device."),
    Field("devices[].id", Text, "The UUID of a GPU, or the path of a device node."),
    Field("devices[].model", Text, ""),
    Field("devices[].task", Text, "The task that has it."),
    Field("role", Text, "Only apps that accept this role get onto the agent; `*` takes all."),
    Field("attributes.*", Text, ""),
    Field("runtimes.docker", Flag, "Whether it can run containers."),
    Field("runtimes.dockerReason", Text, ""),
    Field("runtimes.process", Flag, "Whether it can run processes."),
    Field("runtimes.processReason", Text, ""),
    Field("runtimes.hollow", Flag, "Whether its tasks are simulated."),
    Field("certificateDaysLeft", Integer, "Days until its certificate ends; absent without TLS."),
    Field("taskCount", Integer, ""),
    Field("tasks[].id", Text, ""),
    Field("tasks[].appId", Text, ""),
    Field("tasks[].state", Text, ""),
    Field("tasks[].staysBecause", Text, "Why a task is still there although the agent is drained."),
    Field("tasks[].reserved", Schema("Resources"), ""),
    Field("tasks[].ports[]", Integer, ""),
    Field("tasks[].devices[]", Text, ""),
    Field("tasks[].used", Schema("Usage"), ""),
    Field("version", Text, ""),
];

const RESOURCES: &[Field] = &[
    Field("cpus", Number, ""),
    Field("mem", Integer, "In MiB."),
    Field("disk", Integer, "In MiB."),
    Field("gpus", Integer, ""),
];

const USAGE: &[Field] =
    &[Field("cpus", Number, ""), Field("memBytes", Integer, ""), Field("at", Time, "When it was measured.")];

const MASTERS: &[Field] = &[
    Field("clusterId", Text, ""),
    Field("epoch", Integer, ""),
    Field("term", Integer, ""),
    Field("masters[].id", Integer, ""),
    Field("masters[].name", AnyOf(&["string", "null"]), ""),
    Field("masters[].http", AnyOf(&["string", "null"]), ""),
    Field("masters[].rpc", AnyOf(&["string", "null"]), ""),
    Field("masters[].dns", AnyOf(&["string", "null"]), ""),
    Field("masters[].version", AnyOf(&["string", "null"]), ""),
    Field("masters[].role", Choice(&["voter", "learner", "outside"]), ""),
    Field("masters[].leader", Flag, ""),
    Field(
        "masters[].reachable",
        AnyOf(&["boolean", "null"]),
        "`null` if the master that is asked does not lead.",
    ),
    Field(
        "masters[].noAnswer",
        AnyOf(&["string", "null"]),
        "Why the leader does not reach it, if that is known, and what to do.",
    ),
    Field("masters[].behind", AnyOf(&["integer", "null"]), "Log entries that it lacks."),
    Field(
        "masters[].diskBytes",
        AnyOf(&["integer", "null"]),
        "Size of the disk with its data, when the master last answered.",
    ),
    Field("masters[].diskFreeBytes", AnyOf(&["integer", "null"]), "What is free of it."),
    Field(
        "masters[].diskProblem",
        AnyOf(&["string", "null"]),
        "That the disk is nearly full, or how slow it is.",
    ),
    Field(
        "masters[].certificateDaysLeft",
        AnyOf(&["integer", "null"]),
        "Days until its certificate ends; `null` without TLS.",
    ),
];

const AUTHORITY: &[Field] = &[
    Field("fingerprint", Text, "The id of its key, by which people and tokens know it."),
    Field("certificate", Text, "Its certificate in the format PEM."),
    Field(
        "previousCertificate",
        AnyOf(&["string", "null"]),
        "That of the CA before it, while some masters still have certificates of that one.",
    ),
];

const JOIN_TOKENS: &[Field] = &[
    Field("tokens[].id", Text, ""),
    Field("tokens[].role", Choice(&["master", "agent"]), "Who may join with it."),
    Field("tokens[].expiresAt", Time, "When it ends."),
    Field("tokens[].singleUse", Flag, "Whether one machine alone may join with it."),
    Field("tokens[].used", Flag, "Whether that machine has joined."),
];

const NEW_JOIN_TOKEN: &[Field] = &[
    Field("id", Text, ""),
    Field("role", Choice(&["master", "agent"]), "Who may join with it."),
    Field("seconds", Integer, "The time for which it is valid."),
    Field("token", Text, "The token, which is not shown again."),
];

const CALLER: &[Field] = &[
    Field("name", Text, "The name of the access token, or `no token`."),
    Field("role", Choice(ROLES), "What its holder may do."),
    Field("group", Text, "The group that its holder sees and changes."),
];

const ACCESS_TOKENS: &[Field] = &[
    Field("required", Flag, "Whether requests without a token are refused."),
    Field("tokens[].name", Text, ""),
    Field("tokens[].role", Choice(ROLES), "What its holder may do."),
    Field("tokens[].group", Text, "The group that its holder sees and changes."),
    Field("tokens[].createdAt", Time, ""),
    Field("tokens[].expiresAt", Time, "When it ends, if it does."),
];

const NEW_ACCESS_TOKEN: &[Field] = &[
    Field("expiresAt", Time, "When it ends, if it does."),
    Field("token", Text, "The token, which is not shown again."),
];

const POLICY: &[Field] = &[
    Field(
        "allowRoot",
        Flag,
        "Whether commands without an image may run as root, and containers may fetch files of the machine as root.",
    ),
    Field("allowPrivileged", Flag, "Whether containers may be privileged."),
    Field(
        "allowHostNamespaces",
        Flag,
        "Whether they may use the PID, IPC and UTS namespaces of the machine.",
    ),
    Field("hostPaths[]", Text, "Directories of the machine that may be volumes, with what is in them."),
    Field("dockerParameters[]", Text, "Parameters of Docker that are allowed besides the harmless ones."),
    Field("images[]", Text, "Images that are allowed: names, or beginnings that end in `*`."),
    Field("fetch[]", Text, "Addresses that may be fetched, written like images."),
    Field("networks[]", Text, "Docker networks that containers may join, written like images."),
    Field("maxTasks", Integer, "Most tasks of all apps and jobs of the group."),
    Field("maxCpus", Number, "Most CPUs of these tasks."),
    Field("maxMem", Number, "Most memory of these tasks, in MiB."),
    Field("maxDisk", Number, "Most disk space of these tasks, in MiB."),
    Field("maxGpus", Integer, "Most GPUs of these tasks."),
];

const POLICIES: &[Field] = &[
    Field("group", Text, ""),
    Field("effective", Schema("Policy"), "What applies in the group. Limits hold for each group by itself."),
    Field("policies.*", Schema("Policy"), "The policies of the groups around it and in it."),
];

const SECRETS: &[Field] =
    &[Field("secrets[].name", Text, ""), Field("secrets[].changedAt", Time, "When its value has changed.")];

const AUDIT_LOG: &[Field] = &[
    Field("entries[].number", Integer, "Grows by one with each entry."),
    Field("entries[].at", Time, ""),
    Field("entries[].by", Text, "The name of the access token, or what else the client has proved."),
    Field("entries[].address", Text, "The address of the client."),
    Field("entries[].request", Text, "Method and path."),
    Field("entries[].subjects[]", Text, "What it was about, as far as the path does not say so."),
    Field("entries[].refusal", Text, "Why it was refused; absent if it was not."),
    Field("entries[].leftOut", Integer, "Number of further refusals at that time that are not recorded."),
    Field("lastNumber", Integer, "The number of the latest entry."),
];

const INFO: &[Field] = &[
    Field("name", Text, ""),
    Field("version", Text, "The release of Marathon that the API is compatible with."),
    Field("buildref", Text, "The release of Gantry."),
    Field("elected", Flag, "Whether this master leads."),
    Field("leader", AnyOf(&["string", "null"]), ""),
    Field("frameworkId", Text, ""),
    Field("marathon_config", Object, ""),
    Field("zookeeper_config", Object, ""),
    Field("http_config", Object, ""),
];
