//! The table of all routes and their operations.

use spec::field::Field;
use spec::field::FieldKind::{Choice, Flag, Integer, Text};
use spec::job;
use state::AccessRole::{Admin, Deploy, Operate, View};
use state::{AccessCommand, AccessRole, SchedulingChange, TrustCommand};
use ui::PageRoute;

use super::Consistency::{Barrier, Leader, LeaderBarrier, Local, Log, OwnCopy, Redirected};
use super::Precondition::{DryRun, IfMatch, IfNoneMatch};
use super::description::Topic::{
    Agents, Apps, Certificates, Deployments, Groups, Jobs, Masters, Network, Other, Pods, Rights, Routes,
    Status, Tasks, Uploads, Volumes, WebUi,
};
use super::parameters::{
    COMMIT, CONTAINER, CURSOR, DIRTY, DRY_RUN, EMBED_APP, EMBED_GROUP, EMBED_JOB, EMBED_TASKS, EXPIRES,
    EXTENSIONS, FORCE, HOLDER, HOST, JOB_EXTENSIONS, KEEP_INSTANCES, KEEP_INSTANCES_OF_APP, LIMIT, OF_STABLE,
    PARTIAL, RELEASE, SCALE, STALE, STRICT, TREE_GROUP, USER, WIPE, WIPE_REMOVED,
};
use super::{ANY_METHOD, HostCheck, Route, change, description, read, refusal};
use crate::access::RoutePermission::{Anyone, Needs};
use crate::access::Subject::{Cluster, Job, Path, Task, Visible};
use crate::access::{Right, RoutePermission, Subject};
use crate::handlers::{
    agents, apply_set, apps, deployments, docs, events, exec, groups, images, ingress, jobs, logs, masters,
    metrics, network, pods, queue, quotas, rejections, releases, rights, secret_values, shared_volumes,
    status, task_files, tasks, trees, trust, volume_copies, volumes,
};
use crate::requests::cost::Cost::{
    Constant, EventStream, LogStream, Long, Measured, Plan, Search, Session, Transfer, Waiting,
};
use crate::responses::error::ApiError;
use crate::responses::response;
use crate::{openapi, pages};

const VISIBLE: RoutePermission = Needs { read: Right(View, Visible), change: Right(Deploy, Visible) };
const OF_APP: RoutePermission = Needs { read: Right(View, Path), change: Right(Deploy, Path) };
const OF_TASK: RoutePermission = Needs { read: Right(View, Task), change: Right(Deploy, Task) };
const OF_JOB: RoutePermission = Needs { read: Right(View, Job), change: Right(Deploy, Job) };
/// In the groups around its own group, a token sees only what is in its own.
const OF_GROUP: RoutePermission = Needs { read: Right(View, Visible), change: Right(Deploy, Path) };
const OF_MACHINES: RoutePermission = Needs { read: Right(View, Visible), change: Right(Operate, Cluster) };
const OF_SCHEDULING: RoutePermission = Needs { read: Right(View, Cluster), change: Right(Operate, Cluster) };
const OF_SETTINGS: RoutePermission = Needs { read: Right(View, Visible), change: Right(Admin, Cluster) };
const ADMINISTRATORS: RoutePermission = always(Admin, Cluster);

const fn always(role: AccessRole, subject: Subject) -> RoutePermission {
    Needs { read: Right(role, subject), change: Right(role, subject) }
}

/// The route of paths that no other one has.
#[rustfmt::skip]
pub(crate) static UNKNOWN: Route = Route::new(Other, "/{rest}", VISIBLE, &[
    change(ANY_METHOD, Local, Constant, &[IfMatch, IfNoneMatch, DryRun], "Says that there is no such route.",
        |_| Box::pin(async { Err(ApiError::unknown_route()) })),
]);

/// All routes. The first one whose path matches is taken, but paths that end with any number of segments come last.
#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = &[
    Route::new(Apps, "/v2/apps", VISIBLE, &[
        read(Barrier, Measured, "Lists apps.", |call| Box::pin(async move { apps::list(call.api, call.request) }))
            .returns::<api::AppList>().query(&[
                Field("id", Text, "Only apps whose id contains this text."),
                Field("ids", Text, "Only apps with these ids, such as `/shop/web,/shop/db`."),
                Field("cmd", Text, "Only apps whose command contains this text."),
                Field("label", Text, "Only apps whose labels match, such as `tier==web,env in (prod, test)`."),
                EMBED_APP, EXTENSIONS, LIMIT, CURSOR, STALE,
            ]),
        change("POST", Log, Measured, &[], "Creates an app.", |call| Box::pin(apps::create(call.api, call.request, call.body)))
            .query(&[FORCE, STRICT, EXTENSIONS]).takes::<spec::App>().returns::<api::AppInfo>().with_status(201),
        change("PUT", Log, Measured, &[IfNoneMatch], "Creates or changes several apps with one deployment.",
            |call| Box::pin(apps::put_many(call.api, call.request, call.body)))
            .query(&[FORCE, PARTIAL, STRICT, KEEP_INSTANCES, RELEASE, USER, COMMIT, DIRTY, EXPIRES])
            .takes::<[openapi::NamedAppPatch]>().returns::<api::DeploymentResult>(),
        change("PATCH", Log, Measured, &[], "Changes several apps, which must exist, with one deployment.",
            |call| Box::pin(apps::patch_many(call.api, call.request, call.body)))
            .query(&[FORCE, STRICT]).takes::<[openapi::NamedAppPatch]>().returns::<api::DeploymentResult>(),
    ]),
    Route::new(Apps, "/v2/apps/{appId}", OF_APP, &[
        read(Barrier, Measured, "Shows an app.",
            |call| Box::pin(async move { apps::get(call.api, call.request, call.id) }))
            .query(&[EMBED_APP, EXTENSIONS, STALE]).returns::<api::OneApp>(),
        change("PUT", Log, Measured, &[IfMatch, IfNoneMatch],
            "Changes an app or creates it. With only a `version` it rolls back to that one.",
            |call| Box::pin(apps::put(call.api, call.request, call.body, call.id)))
            .query(&[FORCE, PARTIAL, STRICT, KEEP_INSTANCES_OF_APP, RELEASE, USER, COMMIT, DIRTY]).takes::<openapi::AppPatch>().may_create()
            .returns::<api::DeploymentResult>(),
        change("PATCH", Log, Measured, &[IfMatch], "Changes an app, which must exist.",
            |call| Box::pin(apps::patch(call.api, call.request, call.body, call.id)))
            .query(&[FORCE, STRICT, OF_STABLE]).takes::<openapi::AppPatch>().returns::<api::DeploymentResult>(),
        change("DELETE", Log, Measured, &[IfMatch], "Removes an app and ends its tasks.",
            |call| Box::pin(apps::remove(call.api, call.request, call.id))).returns::<api::DeploymentResult>()
            .query(&[Field("force", Flag, "With `false` the app is kept while a deployment changes it."), WIPE_REMOVED]),
        change("POST", Log, Measured, &[], "Lets the canaries of an app replace its old tasks.",
            |call| Box::pin(apps::promote(call.api, call.id))).with_suffix("/promote").returns::<api::DeploymentResult>(),
    ]),
    Route::new(Apps, "/v2/apps/{group}/*", VISIBLE, &[
        read(Barrier, Measured, "Lists the apps of a group with their tasks.",
            |call| Box::pin(async move { apps::list_below(call.api, call.request, call.id) }))
            .query(&[EMBED_APP, EXTENSIONS, LIMIT, CURSOR, STALE]).returns::<api::AppsBelow>(),
    ]),
    Route::new(Apps, "/v2/apps/{appId}/restart", OF_APP, &[
        change("POST", Log, Measured, &[IfMatch], "Replaces all tasks of an app.",
            |call| Box::pin(apps::restart(call.api, call.request, call.id)))
            .query(&[FORCE]).returns::<api::DeploymentResult>(),
        change("DELETE", Log, Measured, &[IfMatch], "Removes an app whose id ends in `/restart`, as in Marathon.",
            |call| Box::pin(async move { apps::remove(call.api, call.request, &format!("{}/restart", call.id)).await }))
            .unlisted(),
    ]),
    // Scripts that ask for the plain text which Marathon had until 1.9 would take JSON for a list of addresses.
    Route::new(Tasks, "/v2/tasks", VISIBLE, &[
        read(Barrier, Measured, "Lists the tasks of all apps.",
            |call| Box::pin(async move { tasks::list(call.api, call.request) }))
            .returns::<api::TaskList>().query(&[
                Field("status", Choice(&["running", "staging"]), "Only tasks that run, or that are being started."),
                EXTENSIONS, LIMIT, CURSOR, STALE,
            ]),
    ]).json_only(),
    Route::new(Tasks, "/v2/tasks/delete", VISIBLE, &[
        change("POST", Barrier, Measured, &[], "Ends these tasks.",
            |call| Box::pin(tasks::kill_many(call.api, call.request, call.body)))
            .query(&[SCALE, WIPE, FORCE, EXTENSIONS]).takes::<api::TaskIds>().returns::<api::KilledTasks>(),
    ]).json_only(),
    Route::new(Tasks, "/v2/apps/{group}/*/tasks", VISIBLE, &[
        read(Barrier, Measured, "Lists the tasks of the apps of a group.",
            |call| Box::pin(async move { tasks::list_below(call.api, call.request, call.id) }))
            .query(&[EXTENSIONS, LIMIT, CURSOR, STALE]).returns::<api::TaskList>(),
    ]).json_only(),
    Route::new(Tasks, "/v2/apps/{appId}/tasks", OF_APP, &[
        read(Barrier, Measured, "Lists the tasks of an app.",
            |call| Box::pin(async move { tasks::list_of_app(call.api, call.request, call.id) }))
            .query(&[EXTENSIONS, LIMIT, CURSOR, STALE]).returns::<api::TaskList>(),
        change("DELETE", Barrier, Measured, &[], "Ends the tasks of an app.",
            |call| Box::pin(tasks::kill_of_app(call.api, call.request, call.id)))
            .query(&[HOST, SCALE, WIPE, FORCE, EXTENSIONS]).returns::<api::KilledTasks>(),
    ]).json_only(),
    Route::new(Tasks, "/v2/apps/{appId}/tasks/{taskId}", OF_APP, &[
        change("DELETE", Barrier, Measured, &[], "Ends a task.",
            |call| Box::pin(tasks::kill_one(call.api, call.request, call.id, call.item)))
            .query(&[SCALE, WIPE, FORCE, EXTENSIONS]).returns::<api::KilledTasks>(),
    ]).json_only(),
    Route::new(Tasks, "/v1/tasks/{shortId}", VISIBLE, &[
        read(Barrier, Measured, "Finds the tasks whose instance ids begin with this text.",
            |call| Box::pin(async move { Ok(tasks::find(call.api, call.id)) })).query(&[STALE]).returns::<api::FoundTasks>(),
    ]).json_only(),
    Route::new(Tasks, "/v1/logs/{taskId}", OF_TASK, &[
        read(LeaderBarrier, LogStream, "Sends what a task has written.",
            |call| Box::pin(logs::stream(call.api, call.request, call.id)))
            .sends("text/plain").query(&[
                CONTAINER,
                Field("file", Choice(&["stdout", "stderr"]), "Which output."),
                Field("tail", Integer, "Only so many lines from the end."),
                Field("follow", Flag, "Goes on with new lines."),
                Field("since", Text, "Only lines after this time, or of so many last seconds."),
                Field("timestamps", Flag, "Begins each line with its time."),
                Field("positions", Flag, "Sends frames with positions in the log, as `clusterctl` reads them."),
                Field("after", Text, "Continues after the frame with this position."),
                Field("gaps", Flag, "With `positions`: sends a frame where rotation has dropped output."),
                Field("spool", Flag, "Sends the spooled output of an attached run, and frees what is before `after`."),
                Field("agent", Text, "The id of the agent, for a task that the masters have forgotten."),
            ]),
    ]),
    Route::new(Tasks, "/v1/exec/{taskId}", OF_TASK, &[
        read(LeaderBarrier, Session, "Runs a command in a task. The answer is a WebSocket.",
            |call| Box::pin(exec::open(call.api, call.request, call.id)))
            .with_status(101).query(&[
                Field("command[]", Text, "The program, and each of its arguments."),
                CONTAINER,
                Field("stdin", Flag, "Whether there will be input."),
                Field("tty", Flag, "Gives the command a terminal."),
                Field("width", Integer, "The width of the terminal in characters."),
                Field("height", Integer, "Its height in lines."),
                Field("user", Text, "In a container: the user of the command."),
                Field("workdir", Text, "In a container: its working directory."),
                Field("env[]", Text, "In a container: a further variable, as `NAME=VALUE`."),
                Field("detach", Flag, "In a container: ends the session at once, and lets the command run on."),
                Field("processes", Flag, "In place of a command: lists the processes of a container."),
                Field("attach", Flag, "In place of a command: starts a task with `startOnAttach`, and connects to its program. The first message is empty output. The result is 0 at the end of the output; the app's status has the exit code."),
            ]),
    ]),
    Route::new(Tasks, "/v1/control/{taskId}", always(Deploy, Task), &[
        change("POST", LeaderBarrier, Measured, &[],
            "Begins to restart, stop or start the container of a task with `restartInPlace`, or signals it.",
            |call| Box::pin(crate::handlers::task_control::control(call.api, call.request, call.id, call.body)))
            .takes::<spec::protocol::TaskControl>().with_status(204),
    ]),
    // Files may hold secrets, so reading them needs the same role as a command in the task.
    Route::new(Tasks, "/v1/files/{taskId}", always(Deploy, Task), &[
        read(LeaderBarrier, Transfer, "Sends a file or a directory of a task as a tar archive. Of an ended task, only the sandbox is left.",
            |call| Box::pin(task_files::download(call.api, call.request, call.id)))
            .sends("application/x-tar").query(&[
                Field("path", Text, "The file or directory. A relative path is in the sandbox."),
                CONTAINER,
                Field("agent", Text, "The id of the agent, for a task that the masters have forgotten."),
            ]),
        change("POST", LeaderBarrier, Transfer, &[], "Has an anonymous Docker volume of a task set aside when the task ends.",
            |call| Box::pin(task_files::keep(call.api, call.request, call.id))).with_status(204).query(&[
                Field("path", Text, "Where the container has the volume."),
                Field("name", Text, "The name of the volume in the copy."),
                CONTAINER,
            ]),
        change("PUT", LeaderBarrier, Transfer, &[], "Unpacks a tar archive in a running task.",
            |call| Box::pin(task_files::upload(call.api, call.request, call.id)))
            .takes_bytes().with_status(204).query(&[
                Field("path", Text, "An existing directory. A relative path is in the sandbox."),
                CONTAINER,
            ]),
    ]),
    // These come after the tasks: `/v2/apps/a/versions/tasks` are those of the app `/a/versions`.
    Route::new(Apps, "/v2/apps/{appId}/versions", OF_APP, &[
        read(Barrier, Measured, "Lists the versions of an app, the newest first.",
            |call| Box::pin(async move { apps::versions(call.api, call.request, call.id) }))
            .query(&[EXTENSIONS, STALE]).returns::<api::VersionList>(),
    ]),
    Route::new(Apps, "/v2/apps/{appId}/versions/{version}", OF_APP, &[
        read(Barrier, Measured, "Shows a version of an app.",
            |call| Box::pin(async move { apps::version(call.api, call.request, call.id, call.item) }))
            .query(&[EXTENSIONS, STALE]).returns::<spec::App>(),
    ]),
    Route::new(Apps, "/v1/plan", VISIBLE, &[
        change("POST", Barrier, Plan, &[DryRun], "Says what `PUT /v2/apps` would do with the same body, and changes nothing.",
            |call| Box::pin(async move { apps::plan(call.api, call.request, call.body) }))
            .query(&[FORCE, PARTIAL, STRICT, KEEP_INSTANCES]).takes::<openapi::AppPatches>().returns::<api::ChangePlan>(),
    ]),
    Route::new(Pods, "/v2/pods", VISIBLE, &[
        read(Barrier, Measured, "Lists pods.", |call| Box::pin(async move { pods::list(call.api, call.request) }))
            .query(&[EXTENSIONS, LIMIT, CURSOR, STALE]).returns::<[openapi::PodDocument]>(),
        change("POST", Log, Measured, &[], "Creates a pod.", |call| Box::pin(pods::create(call.api, call.request, call.body)))
            .query(&[FORCE, STRICT, EXTENSIONS]).takes::<openapi::PodDocument>().returns::<openapi::PodDocument>().with_status(201),
    ]),
    Route::new(Pods, "/v2/pods/{podId}", OF_APP, &[
        read(Barrier, Measured, "Shows a pod.", |call| Box::pin(async move { pods::get(call.api, call.request, call.id) }))
            .query(&[EXTENSIONS, STALE]).returns::<openapi::PodDocument>(),
        change("PUT", Log, Measured, &[IfMatch, IfNoneMatch], "Replaces a pod or creates it.",
            |call| Box::pin(pods::put(call.api, call.request, call.body, call.id)))
            .query(&[FORCE, STRICT, KEEP_INSTANCES, EXTENSIONS]).takes::<openapi::PodDocument>().returns::<openapi::PodDocument>(),
        change("DELETE", Log, Measured, &[IfMatch], "Removes a pod and ends its instances.",
            |call| Box::pin(pods::remove(call.api, call.request, call.id))).query(&[FORCE, WIPE_REMOVED]).with_status(202),
    ]),
    Route::new(Pods, "/v2/pods/::status", VISIBLE, &[
        read(Barrier, Measured, "Lists pods with their instances.",
            |call| Box::pin(async move { pods::statuses(call.api, call.request) }))
            .query(&[EXTENSIONS, LIMIT, CURSOR, STALE]).returns::<[api::PodStatus]>(),
    ]),
    Route::new(Pods, "/v2/pods/{podId}::status", OF_APP, &[
        read(Barrier, Measured, "Shows a pod with its instances.",
            |call| Box::pin(async move { pods::status(call.api, call.request, call.id) }))
            .query(&[EXTENSIONS, STALE]).returns::<api::PodStatus>(),
    ]),
    Route::new(Pods, "/v2/pods/{podId}::versions", OF_APP, &[
        read(Barrier, Measured, "Lists the versions of a pod, the newest first.",
            |call| Box::pin(async move { pods::versions(call.api, call.id) })).query(&[STALE]).returns::<[spec::Timestamp]>(),
    ]),
    Route::new(Pods, "/v2/pods/{podId}::versions/{version}", OF_APP, &[
        read(Barrier, Measured, "Shows a version of a pod.",
            |call| Box::pin(async move { pods::version(call.api, call.request, call.id, call.item) }))
            .query(&[EXTENSIONS, STALE]).returns::<openapi::PodDocument>(),
    ]),
    Route::new(Pods, "/v2/pods/{podId}::instances", OF_APP, &[
        change("DELETE", Barrier, Measured, &[], "Ends the instances with these ids.",
            |call| Box::pin(pods::kill_many(call.api, call.request, call.body, call.id)))
            .query(&[WIPE]).takes::<[String]>().returns::<[api::KilledInstance]>(),
    ]),
    Route::new(Pods, "/v2/pods/{podId}::instances/{instanceId}", OF_APP, &[
        change("DELETE", Barrier, Waiting, &[], "Ends an instance.",
            |call| Box::pin(pods::kill_one(call.api, call.request, call.id, call.item)))
            .query(&[WIPE]).returns::<api::KilledInstance>(),
    ]),
    Route::new(Deployments, "/v2/deployments", VISIBLE, &[
        read(Barrier, Measured, "Lists running deployments.",
            |call| Box::pin(async move { deployments::list(call.api, call.request) }))
            .query(&[EXTENSIONS, LIMIT, CURSOR, STALE]).returns::<[api::DeploymentInfo]>(),
    ]),
    Route::new(Deployments, "/v2/deployments/{deploymentId}", VISIBLE, &[
        change("DELETE", Log, Measured, &[], "Cancels a deployment and restores earlier definitions.",
            |call| Box::pin(deployments::cancel(call.api, call.request, call.id))).returns::<api::DeploymentResult>()
            .query(&[Field("force", Flag, "Leaves the apps as they are, and answers with 202.")]),
    ]),
    Route::new(Deployments, "/v2/deployments/{deploymentId}/retry", VISIBLE, &[
        change("POST", Log, Measured, &[], "Continues a deployment that a failure has stopped.",
            |call| Box::pin(deployments::retry(call.api, call.id))).returns::<api::DeploymentResult>(),
    ]),
    Route::new(Deployments, "/v2/queue", VISIBLE, &[
        read(Barrier, Measured, "Lists apps whose tasks wait to be started, with the reasons.",
            |call| Box::pin(async move { queue::list(call.api, call.request) }))
            .returns::<api::QueueList>().query(&[
                Field("embed[]", Choice(&["lastUnusedOffers", "lastUnusedOffers.detail"]), "Adds agents that do not fit."),
                EXTENSIONS, LIMIT, CURSOR, STALE,
            ]),
    ]),
    Route::new(Deployments, "/v2/queue/{appId}/delay", OF_APP, &[
        change("DELETE", Barrier, Measured, &[], "Ends the pause after failures of an app.",
            |call| Box::pin(queue::reset_delay(call.api, call.id))).with_status(204),
    ]),
    Route::new(Groups, "/v2/groups", OF_GROUP, &[
        read(Barrier, Measured, "Shows all groups with their apps.",
            |call| Box::pin(async move { groups::get(call.api, call.request, call.id) }))
            .query(&[EMBED_GROUP, EXTENSIONS, STALE]).returns::<api::GroupInfo>(),
        change("POST", Log, Long, &[IfMatch], "Creates a group with the apps and groups in it.",
            |call| Box::pin(groups::create(call.api, call.request, call.body, call.id)))
            .query(&[FORCE, STRICT]).takes::<api::GroupChange>().returns::<api::DeploymentResult>().with_status(201),
        change("PUT", Log, Long, &[IfMatch, IfNoneMatch, DryRun],
            "Changes groups from the root on. What the document does not list is removed.",
            |call| Box::pin(groups::put(call.api, call.request, call.body, call.id)))
            .query(&[FORCE, STRICT, DRY_RUN, KEEP_INSTANCES, WIPE_REMOVED, EXTENSIONS]).takes::<api::GroupChange>()
            .returns::<api::DeploymentResult>(),
        change("PATCH", Log, Long, &[IfMatch], "Does for the root what it does for other groups.",
            |call| Box::pin(groups::patch(call.api, call.request, call.body, call.id))).unlisted(),
        change("DELETE", Log, Long, &[IfMatch], "Removes all apps and groups.",
            |call| Box::pin(groups::remove(call.api, call.request, call.id)))
            .query(&[FORCE, WIPE_REMOVED]).returns::<api::DeploymentResult>(),
    ]),
    Route::new(Groups, "/v2/groups/{group}", OF_GROUP, &[
        read(Barrier, Measured, "Shows a group with its apps.",
            |call| Box::pin(async move { groups::get(call.api, call.request, call.id) }))
            .query(&[EMBED_GROUP, EXTENSIONS, STALE]).returns::<api::GroupInfo>(),
        change("POST", Log, Long, &[IfMatch], "Creates a group in this one, or this one.",
            |call| Box::pin(groups::create(call.api, call.request, call.body, call.id)))
            .query(&[FORCE, STRICT]).takes::<api::GroupChange>().returns::<api::DeploymentResult>().with_status(201),
        change("PUT", Log, Long, &[IfMatch, IfNoneMatch, DryRun],
            "Changes a group or creates it, scales it, or rolls back to a version.",
            |call| Box::pin(groups::put(call.api, call.request, call.body, call.id)))
            .query(&[FORCE, STRICT, DRY_RUN, KEEP_INSTANCES, WIPE_REMOVED, EXTENSIONS]).takes::<api::GroupChange>()
            .returns::<api::DeploymentResult>(),
        change("PATCH", Log, Long, &[IfMatch], "Says whether the apps in a group at the top must have its name as their role.",
            |call| Box::pin(groups::patch(call.api, call.request, call.body, call.id))).takes::<api::GroupRole>(),
        change("DELETE", Log, Long, &[IfMatch], "Removes a group with everything in it.",
            |call| Box::pin(groups::remove(call.api, call.request, call.id)))
            .query(&[FORCE, WIPE_REMOVED]).returns::<api::DeploymentResult>(),
        read(Barrier, Measured, "Lists the apps of a group.",
            |call| Box::pin(async move { groups::apps(call.api, call.request, call.id) }))
            .with_suffix("/apps").query(&[EMBED_APP, EXTENSIONS, LIMIT, CURSOR, STALE]).returns::<[api::AppInfo]>(),
    ]),
    Route::new(Groups, "/v2/groups/{group}/versions", VISIBLE, &[
        read(Barrier, Measured, "Lists the versions of a group, the newest first.",
            |call| Box::pin(async move { groups::versions(call.api, call.id) })).query(&[STALE]).returns::<[spec::Timestamp]>(),
    ]),
    Route::new(Groups, "/v2/groups/{group}/versions/{version}", VISIBLE, &[
        read(Barrier, Measured, "Shows a group as it was in a version.",
            |call| Box::pin(async move { groups::version(call.api, call.request, call.id, call.item) }))
            .query(&[EMBED_GROUP, EXTENSIONS, STALE]).returns::<api::GroupInfo>(),
    ]),
    Route::new(Groups, "/v1/releases/{group}", OF_GROUP, &[
        read(Barrier, Measured, "Lists the releases of a group, and says when it expires.",
            |call| Box::pin(async move { releases::list(call.api, call.id) })).query(&[STALE]).returns::<api::ReleaseList>(),
        change("POST", Barrier, Measured, &[], "Rolls all apps of a group back to a release. No data is deleted.",
            |call| Box::pin(releases::roll_back(call.api, call.request, call.id))).returns::<api::GroupRollback>()
            .query(&[Field("to", Text, "Its number; without it, the last other one that has not failed."), FORCE, RELEASE, USER]),
    ]),
    Route::new(Groups, "/v1/expiries/{group}", OF_APP, &[
        change("PUT", Barrier, Measured, &[], "Renews or lifts the expiry of a top-level group, or gives an unused one an expiry.",
            |call| Box::pin(releases::set_lifetime(call.api, call.request, call.id))).query(&[EXPIRES]).with_status(204),
    ]),
    Route::new(Groups, "/v1/apply", VISIBLE, &[
        change("PUT", Barrier, Measured, &[DryRun],
            "Makes the apps and groups of an array what their documents say, and leaves others as they are.",
            |call| Box::pin(apply_set::put(call.api, call.request, call.body)))
            .takes::<[openapi::AppOrGroup]>().returns::<api::DeploymentResult>().query(&[
                Field("name", Text, "Must be given. Requests with the same name belong together."),
                Field("prune", Flag, "Removes what earlier requests of this name have made and this one lacks."),
                FORCE, STRICT, DRY_RUN, KEEP_INSTANCES, RELEASE, USER, COMMIT, DIRTY,
            ]),
    ]),
    Route::new(Groups, "/v1/plan/apply", VISIBLE, &[
        change("POST", Barrier, Plan, &[DryRun],
            "Lists up to 20 definitions that would be rejected, and changes nothing. The apps and \
             groups for `PUT /v1/apply` come first, then jobs in the order in which they would be \
             saved.",
            |call| Box::pin(async move { rejections::list(call.api, call.request, call.body) }))
            .takes::<[openapi::AnyDefinition]>().returns::<api::Rejections>().query(&[
                Field("name", Text, "As for `PUT /v1/apply`."),
                Field("prune", Flag, "As for `PUT /v1/apply`."),
                STRICT, KEEP_INSTANCES,
            ]),
    ]),
    Route::new(Jobs, "/v1/jobs", VISIBLE, &[
        read(Barrier, Measured, "Lists jobs.", |call| Box::pin(async move { jobs::list(call.api, call.request) }))
            .query(&[EMBED_JOB, EXTENSIONS, LIMIT, CURSOR, STALE]).returns::<[api::JobInfo]>(),
        change("POST", Barrier, Measured, &[], "Creates a job.",
            |call| Box::pin(jobs::create(call.api, call.request, call.body, job::create)))
            .query(&[STRICT, EXTENSIONS]).takes::<spec::Job>().returns::<api::JobInfo>().with_status(201),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs"]),
    Route::new(Jobs, "/v1/jobs/{jobId}", OF_JOB, &[
        read(Barrier, Measured, "Shows a job.",
            |call| Box::pin(async move { jobs::get(call.api, call.request, call.id) }))
            .query(&[EMBED_JOB, EXTENSIONS, STALE]).returns::<api::JobInfo>(),
        change("PUT", Barrier, Measured, &[IfMatch], "Changes a job. Its schedules stay.",
            |call| Box::pin(jobs::put(call.api, call.request, call.body, call.id)))
            .takes::<spec::Job>().returns::<api::JobInfo>().query(&[
                Field("replaceSchedules", Flag, "Takes the schedules of the document, too."),
                STRICT, JOB_EXTENSIONS,
            ]),
        change("DELETE", Barrier, Measured, &[IfMatch], "Removes a job.",
            |call| Box::pin(jobs::remove(call.api, call.request, call.id)))
            .returns::<api::JobInfo>().query(&[
                Field("stopCurrentJobRuns", Flag, "Stops its runs; without it a job with active runs is kept."),
                WIPE_REMOVED,
                EXTENSIONS,
            ]),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}"]),
    Route::new(Jobs, "/v1/jobs/{jobId}/schedules", OF_JOB, &[
        read(Barrier, Measured, "Lists the schedules of a job.",
            |call| Box::pin(async move { jobs::list_schedules(call.api, call.id) }))
            .query(&[STALE]).returns::<[api::ScheduleInfo]>(),
        change("POST", Barrier, Measured, &[IfMatch], "Adds a schedule to a job.",
            |call| Box::pin(jobs::add_schedule(call.api, call.request, call.body, call.id)))
            .takes::<job::Schedule>().returns::<api::ScheduleInfo>().with_status(201),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}/schedules"]),
    Route::new(Jobs, "/v1/jobs/{jobId}/schedules/{scheduleId}", OF_JOB, &[
        read(Barrier, Measured, "Shows a schedule.",
            |call| Box::pin(async move { jobs::get_schedule(call.api, call.id, call.item) }))
            .query(&[STALE]).returns::<api::ScheduleInfo>(),
        change("PUT", Barrier, Measured, &[IfMatch], "Changes a schedule.",
            |call| Box::pin(jobs::put_schedule(call.api, call.request, call.body, call.id, call.item)))
            .takes::<job::Schedule>().returns::<api::ScheduleInfo>(),
        change("DELETE", Barrier, Measured, &[IfMatch], "Removes a schedule.",
            |call| Box::pin(jobs::remove_schedule(call.api, call.request, call.id, call.item))),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}/schedules/{scheduleId}"]),
    Route::new(Jobs, "/v1/jobs/{jobId}/runs", OF_JOB, &[
        read(Barrier, Measured, "Lists the active runs of a job.",
            |call| Box::pin(async move { jobs::list_runs(call.api, call.request, call.id) }))
            .query(&[EXTENSIONS, STALE]).returns::<[api::RunDetails]>(),
        change("POST", Barrier, Measured, &[], "Starts a run.", |call| Box::pin(jobs::start(call.api, call.request, call.body, call.id)))
            .may_take::<api::RunParameters>().returns::<api::RunDetails>().with_status(201).query(&[
                Field("attach", Flag, "Its tasks spool their output for the client, and wait while the spool is full."),
                Field("failed", Flag, "An array runs only the indexes that have not succeeded in its last run."),
                EXTENSIONS,
            ]),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}/runs"]),
    Route::new(Jobs, "/v1/jobs/{jobId}/runs/{runId}", OF_JOB, &[
        read(Barrier, Measured, "Shows a run, also one that has ended.",
            |call| Box::pin(async move { jobs::get_run(call.api, call.request, call.id, call.item) }))
            .returns::<api::RunDetails>().query(&[
                Field("dependents", Flag, "Adds the runs of dependent jobs that it has triggered, and the jobs that have none."),
                EXTENSIONS, STALE,
            ]),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}/runs/{runId}"]),
    Route::new(Jobs, "/v1/jobs/{jobId}/runs/{runId}/actions/stop", OF_JOB, &[
        change("POST", Barrier, Waiting, &[], "Stops a run.",
            |call| Box::pin(jobs::stop(call.api, call.request, call.id, call.item)))
            .query(&[EXTENSIONS]).returns::<api::RunDetails>(),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}/runs/{runId}/actions/stop"]),
    Route::new(Jobs, "/v1/plan/job", VISIBLE, &[
        change("POST", Barrier, Plan, &[DryRun], "Says what a job document would change, and changes nothing.",
            |call| Box::pin(async move { jobs::plan(call.api, call.request, call.body) }))
            .query(&[STRICT]).takes::<spec::Job>().returns::<api::JobPlan>(),
    ]).of_metronome(),
    Route::new(Jobs, "/v1/queue", VISIBLE, &[
        read(Barrier, Measured, "Lists runs that wait for an agent.",
            |call| Box::pin(async move { Ok(jobs::queue(call.api, call.request)) }))
            .query(&[EXTENSIONS, STALE]).returns::<[api::JobQueue]>(),
    ]).of_metronome().also_at(&["/service/metronome/v1/queue"]),
    Route::new(Jobs, "/v0/scheduled-jobs", VISIBLE, &[
        change("POST", Barrier, Measured, &[], "Creates a job with its schedules.",
            |call| Box::pin(jobs::create(call.api, call.request, call.body, job::create_v0)))
            .query(&[STRICT, EXTENSIONS]).takes::<spec::Job>().returns::<api::JobInfo>().with_status(201),
    ]).of_metronome().also_at(&["/service/metronome/v0/scheduled-jobs"]),
    Route::new(Jobs, "/v0/scheduled-jobs/{jobId}", OF_JOB, &[
        change("PUT", Barrier, Measured, &[IfMatch], "Changes a job with its schedules.",
            |call| Box::pin(jobs::put_scheduled(call.api, call.request, call.body, call.id)))
            .query(&[STRICT, JOB_EXTENSIONS]).takes::<spec::Job>().returns::<api::JobInfo>(),
    ]).of_metronome().also_at(&["/service/metronome/v0/scheduled-jobs/{jobId}"]),
    Route::new(Jobs, "/service/metronome/info", VISIBLE, &[
        read(Local, Constant, "Shows the release of Metronome that the API of jobs is compatible with.",
            |_| Box::pin(async move { Ok(response::ok(&jobs::info())) })).returns::<api::JobsInfo>(),
    ]).of_metronome().also_at(&["/info"]),
    Route::new(Jobs, "/service/metronome/leader", VISIBLE, &[
        read(Barrier, Measured, "Shows the address of the leader.",
            |call| Box::pin(async move { masters::leader(call.api) })).returns::<api::LeaderInfo>(),
    ]).of_metronome().also_at(&["/leader"]),
    Route::new(Routes, "/v1/routes", VISIBLE, &[
        read(Barrier, Measured, "Lists routes with their backends and certificates, and the ingress agents.",
            |call| Box::pin(async move { ingress::list(call.api, call.request) }))
            .query(&[Field("id", Text, "Only the routes of this app or group."), STALE]).returns::<api::RouteList>(),
    ]),
    Route::new(Routes, "/v1/routes/ca", VISIBLE, &[
        read(Barrier, Measured, "Shows the local CA, which certifies hosts that have no other certificate.",
            |call| Box::pin(async move { ingress::local_authority(call.api) }))
            .query(&[STALE]).returns::<api::LocalAuthorityInfo>(),
    ]),
    Route::new(Network, "/v1/network", OF_SETTINGS, &[
        read(Barrier, Long, "Shows the cluster network: its settings, machines and addresses.",
            |call| Box::pin(async move { Ok(network::show(call.api)) })).returns::<api::NetworkStatus>(),
    ]),
    Route::new(Network, "/v1/network/enable", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Turns on the cluster network and service addresses.",
            |call| Box::pin(network::enable(call.api, call.request, call.body)))
            .takes::<api::NetworkChange>().returns::<api::NetworkStatus>(),
    ]),
    Route::new(Network, "/v1/network/disable", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Turns them off, unless a container is on the network.",
            |call| Box::pin(network::disable(call.api))).returns::<api::NetworkStatus>(),
    ]),
    Route::new(Network, "/v1/network/check", always(Operate, Cluster), &[
        change("POST", Barrier, Waiting, &[], "Tests the tunnel between every pair of machines.",
            |call| Box::pin(network::check(call.api))).returns::<api::NetworkCheck>(),
    ]),
    Route::new(Routes, "/v1/acme", OF_SETTINGS, &[
        read(Barrier, Measured, "Shows whether certificates are ordered, and from which authority.",
            |call| Box::pin(async move { Ok(ingress::acme(call.api)) })).query(&[STALE]).returns::<api::AcmeInfo>(),
        change("PUT", Barrier, Measured, &[], "Turns ACME on, and retries failed orders.",
            |call| Box::pin(ingress::enable_acme(call.api, call.request, call.body)))
            .takes::<api::AcmeChange>().returns::<api::AcmeInfo>(),
        change("DELETE", Barrier, Measured, &[], "Turns ACME off. Certificates stay in use until they expire.",
            |call| Box::pin(ingress::set_acme(call.api, None))).returns::<api::AcmeInfo>(),
    ]),
    Route::new(Status, "/v1/status", VISIBLE, &[
        read(Barrier, Measured, "Lists the problems of the cluster, the worst first.",
            |call| Box::pin(async move { Ok(status::cluster(call.api).await) }))
            .query(&[STALE]).returns::<api::ClusterStatus>(),
    ]),
    Route::new(Status, "/v1/status/{appId}", OF_APP, &[
        read(Barrier, Measured, "Says how an app is doing, and why.",
            |call| Box::pin(async move { status::app(call.api, call.id) })).query(&[STALE]).returns::<api::AppStatus>(),
    ]),
    Route::new(Status, "/v1/load/{appId}", OF_APP, &[
        read(LeaderBarrier, Measured, "Shows the CPU, memory and traffic of an app within the last hour.",
            |call| Box::pin(async move { status::load(call.api, call.id) })).returns::<api::AppLoad>(),
    ]),
    Route::new(Status, "/v2/events", VISIBLE, &[
        read(Redirected, EventStream, "Sends events as they happen. The request needs `Accept: text/event-stream`.",
            |call| Box::pin(async move { events::stream(call.api, call.request) }))
            .sends("text/event-stream").query(&[
                Field("event_type[]", Text, "Only events of these types."),
                Field("plan-format", Choice(&["light"]), "Leaves the apps out of deployments."),
                Field("ids", Flag, "Adds ids. A client that sends the last one as `Last-Event-ID` misses nothing."),
                EXTENSIONS,
            ]),
    ]),
    // Metrics have the names of all apps. Programs that collect them may use any host name.
    Route::new(Status, "/metrics", always(View, Cluster), &[
        read(Local, Constant, "Shows the metrics of the master that is asked.",
            |call| Box::pin(async move { Ok(metrics::show(call.api, call.request).await) })).sends("text/plain"),
    ]).checks_hosts_of(HostCheck::Browsers)
        .also_at(&["/metrics/prometheus", "/v1/metrics", "/service/metronome/v1/metrics"]),
    Route::new(Status, "/ping", Anyone, &[
        read(Local, Constant, "Answers `pong`.",
            |call| Box::pin(async move { Ok(masters::ping(call.request)) })).sends("text/plain"),
    ]).checks_hosts_of(HostCheck::Nobody).also_at(&["/service/metronome/ping"]),
    Route::new(Status, "/help", VISIBLE, &[
        read(Local, Constant, "Lists the addresses of the API.",
            |_| Box::pin(async move { Ok(masters::help()) })).sends("text/plain"),
    ]),
    Route::new(Agents, "/v2/agents", OF_MACHINES, &[
        read(Barrier, Measured, "Lists agents.", |call| Box::pin(async move { agents::list(call.api, call.request) }))
            .query(&[EMBED_TASKS, LIMIT, CURSOR, STALE]).returns::<api::AgentList>(),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}", OF_MACHINES, &[
        read(Barrier, Measured, "Shows an agent.",
            |call| Box::pin(async move { agents::get(call.api, call.request, call.id) }))
            .query(&[EMBED_TASKS, STALE]).returns::<api::OneAgent>(),
        change("DELETE", Barrier, Measured, &[], "Forgets an agent that does not come back. Its tasks are replaced.",
            |call| Box::pin(agents::forget(call.api, call.request, call.id))).with_status(204)
            .query(&[Field("wipe", Flag, "Forgets it also if apps or jobs have data in persistent volumes there.")]),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}/cordon", OF_SCHEDULING, &[
        change("POST", Log, Measured, &[], "Places no new tasks on an agent.",
            |call| Box::pin(agents::schedule(call.api, call.request, call.id, SchedulingChange::Cordon)))
            .returns::<api::OneAgent>(),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}/drain", OF_SCHEDULING, &[
        change("POST", Log, Measured, &[], "Moves the tasks of an agent to others.",
            |call| Box::pin(agents::drain(call.api, call.request, call.id))).returns::<api::OneAgent>()
            .query(&[Field("deadline", Integer, "Seconds after which tasks that are still there are ended."),
                Field("moveVolumes", Flag, "Also moves its persistent volumes to other agents.")]),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}/resume", OF_SCHEDULING, &[
        change("POST", Log, Measured, &[], "Places tasks on an agent again.",
            |call| Box::pin(agents::schedule(call.api, call.request, call.id, SchedulingChange::Resume)))
            .returns::<api::OneAgent>(),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}/off", OF_SCHEDULING, &[
        change("POST", Barrier, Measured, &[], "Replaces the tasks of an agent at once, because its machine is off.",
            |call| Box::pin(agents::give_up_tasks(call.api, call.request, call.id))).returns::<api::OneAgent>(),
    ]),
    Route::new(Agents, "/v2/agents/{agentId}/revoke", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Refuses the certificate of an agent, and replaces its tasks.",
            |call| Box::pin(trust::revoke(call.api, call.id))).with_status(204),
    ]),
    Route::new(Uploads, "/v1/trees/{treeId}/manifest", always(Deploy, Visible), &[
        change("PUT", LeaderBarrier, Transfer, &[], "Begins or resumes an upload, and lists the blocks to send.",
            |call| Box::pin(trees::offer(call.api, call.request, call.id)))
            .takes_bytes().query(&[TREE_GROUP]).returns::<api::TreeOffer>(),
    ]),
    Route::new(Uploads, "/v1/trees/{treeId}/blocks", always(Deploy, Visible), &[
        change("POST", LeaderBarrier, Transfer, &[], "Takes blocks of a tree. After a 409, send the manifest again.",
            |call| Box::pin(trees::add_blocks(call.api, call.request, call.id)))
            .takes_bytes().query(&[TREE_GROUP, HOLDER]).with_status(204),
    ]),
    Route::new(Uploads, "/v1/trees/{treeId}/commit", always(Deploy, Visible), &[
        change("POST", LeaderBarrier, Transfer, &[], "Answers when the tree is on its holders' disks. After a 409, send the manifest again.",
            |call| Box::pin(trees::commit(call.api, call.request, call.id)))
            .query(&[TREE_GROUP, HOLDER]).returns::<api::StoredTree>(),
    ]),
    Route::new(Uploads, "/v1/image-lookups/{appId}", OF_APP, &[
        change("POST", LeaderBarrier, Transfer, &[], "Has agents pull and describe an image for an app, which need not exist.",
            |call| Box::pin(crate::handlers::image_lookups::resolve(call.api, call.request, call.id)))
            .returns::<api::ResolvedImage>().query(&[
                Field("image", Text, "The name of the image. Must be given."),
                Field("pull", Text, "`always`, `never`, or by default `missing`."),
                Field("constraints", Text, "The constraints of the app as JSON, which choose the agents."),
            ]),
    ]),
    Route::new(Uploads, "/v1/images", VISIBLE, &[
        read(Barrier, Measured, "Lists the images that were pushed to the cluster.",
            |call| Box::pin(async move { Ok(images::list(call.api)) })).query(&[STALE]).returns::<api::ImageList>(),
    ]),
    Route::new(Uploads, "/v1/images/{imageName}", VISIBLE, &[
        change("PUT", Barrier, Measured, &[], "Names an uploaded image. Definitions that are sent from now on use it.",
            |call| Box::pin(images::put(call.api, call.request, call.id))).with_status(204).query(&[
                TREE_GROUP,
                Field("tree", Text, "The upload of what `docker save` writes for the id of the image. Must be given."),
                Field("imageId", Text, "That id. Must be given."),
                Field("contentId", Text, "A hash of its configuration and layers. A name that has this content keeps its upload."),
            ]),
        change("DELETE", Barrier, Measured, &[], "Removes the name of a pushed image. Versions that use it keep it.",
            |call| Box::pin(images::remove(call.api, call.request, call.id))).with_status(204).query(&[TREE_GROUP]),
    ]),
    Route::new(Volumes, "/v1/volumes", VISIBLE, &[
        read(LeaderBarrier, Waiting, "Lists persistent volumes.", |call| Box::pin(volumes::list(call.api, call.request)))
            .returns::<api::VolumeList>().query(&[Field("measure", Flag, "Has the agents measure how much is used.")]),
        change("POST", Barrier, Measured, &[], "Creates a shared volume on an agent that can run this app, so that a restore can fill it first.",
            |call| Box::pin(shared_volumes::create(call.api, call.request, call.body))).takes::<spec::App>()
            .returns::<api::VolumeInfo>().query(&[Field("name", Text, "Which of the app's `sharedVolumes`.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/sync", OF_TASK, &[
        change("POST", LeaderBarrier, Transfer, &[], "Brings local edits into a shared volume, in the binary format of `clusterctl`.",
            |call| Box::pin(shared_volumes::sync(call.api, call.request, call.id))).takes_bytes().sends("application/octet-stream")
            .query(&[Field("step", Text, "`record` returns what the last edit has noted, `compare` hashes files, and `edit` changes them.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}", OF_TASK, &[
        read(LeaderBarrier, Measured, "Shows the volumes of an instance.",
            |call| Box::pin(async move { volumes::get(call.api, call.id) })).returns::<api::VolumeInfo>(),
        change("DELETE", Barrier, Measured, &[], "Deletes a shared volume that no app mounts, with its data.",
            |call| Box::pin(volumes::remove(call.api, call.id))).returns::<api::VolumeInfo>(),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/backup", OF_TASK, &[
        change("POST", LeaderBarrier, Transfer, &[], "Sends a tar archive of the volumes, and stops the task meanwhile.",
            |call| Box::pin(volumes::backup(call.api, call.request, call.id))).sends("application/x-tar")
            .query(&[Field("live", Flag, "Lets the task keep running. The archive may then be inconsistent.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/restore", OF_TASK, &[
        change("POST", LeaderBarrier, Transfer, &[], "Replaces the data with a tar archive, and restarts the task.",
            |call| Box::pin(volumes::restore(call.api, call.request, call.id))).takes_bytes().returns::<api::VolumeInfo>()
            .query(&[Field("to", Text, "The id of the agent that gets the data. It is required if the current one is lost.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/move", OF_TASK, &[
        change("POST", Barrier, Measured, &[], "Begins to move the volumes, with their task, to another agent.",
            |call| Box::pin(volumes::move_to(call.api, call.request, call.id))).with_status(202).returns::<api::VolumeInfo>()
            .query(&[Field("to", Text, "The id of the agent; without it, one that has room.")]),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/revert", OF_TASK, &[
        change("POST", Barrier, Measured, &[], "Goes back to the copy from before a move or a restore.",
            |call| Box::pin(volumes::revert(call.api, call.id))).with_status(202).returns::<api::VolumeInfo>(),
    ]),
    Route::new(Volumes, "/v1/volumes/{taskId}/cancel", OF_TASK, &[
        change("POST", Barrier, Measured, &[], "Stops a backup, a restore or a move, or dismisses the failure of the last one.",
            |call| Box::pin(volumes::cancel(call.api, call.id))).returns::<api::VolumeInfo>(),
    ]),
    Route::new(Volumes, "/v1/path-lookups/{appId}", OF_APP, &[
        change("POST", LeaderBarrier, Transfer, &[], "Asks up to 64 agents whether they have data at a host path that an app may mount.",
            |call| Box::pin(crate::handlers::path_lookups::find(call.api, call.request, call.id)))
            .returns::<api::PathLookup>().query(&[Field("path", Text, "The absolute path. Must be given.")]),
    ]),
    Route::new(Volumes, "/v1/volume-copies", VISIBLE, &[
        read(LeaderBarrier, Measured, "Lists the copies of volumes that are set aside.",
            |call| Box::pin(async move { volume_copies::list(call.api) })).returns::<api::VolumeCopyList>(),
    ]),
    Route::new(Volumes, "/v1/volume-copies/{copyId}", VISIBLE, &[
        change("DELETE", LeaderBarrier, Transfer, &[], "Deletes a copy with its data.",
            |call| Box::pin(volume_copies::remove(call.api, call.id))).returns::<api::VolumeCopyInfo>(),
    ]),
    Route::new(Volumes, "/v1/volume-copies/{copyId}/backup", VISIBLE, &[
        change("POST", LeaderBarrier, Transfer, &[], "Sends a tar archive of a copy.",
            |call| Box::pin(volume_copies::backup(call.api, call.id))).sends("application/x-tar"),
    ]),
    Route::new(Volumes, "/v1/volume-copies/{copyId}/use", VISIBLE, &[
        change("POST", LeaderBarrier, Transfer, &[], "Restarts a task with a copy, on the agent that has it. Its current data is set aside.",
            |call| Box::pin(volume_copies::use_copy(call.api, call.request, call.id))).returns::<api::VolumeInfo>()
            .query(&[Field("for", Text, "The `taskId` of the volumes that it replaces; without it, those that it is a copy of.")]),
    ]),
    Route::new(Masters, "/v2/masters", OF_MACHINES, &[
        read(Barrier, Measured, "Lists masters.",
            |call| Box::pin(masters::list(call.api))).query(&[STALE]).returns::<api::MasterList>(),
    ]),
    Route::new(Masters, "/v2/masters/{masterId}", OF_MACHINES, &[
        change("DELETE", Barrier, Measured, &[], "Removes a master from the cluster.",
            |call| Box::pin(masters::remove(call.api, call.id))).returns::<api::Confirmation>(),
    ]),
    Route::new(Masters, "/v2/leader", OF_MACHINES, &[
        read(Local, Constant, "Shows the address of the leader.",
            |call| Box::pin(async move { masters::leader(call.api) })).returns::<api::LeaderInfo>(),
        change("DELETE", Leader, Measured, &[], "Lets another master lead.",
            |call| Box::pin(masters::abdicate(call.api, call.request)))
            .returns::<api::Confirmation>().query(&[Field("to", Text, "The id or the name of the next leader.")]),
    ]),
    Route::new(Masters, "/v1/time/repair", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Sets the cluster's time back to the clocks of the masters, if it is ahead.",
            |call| Box::pin(masters::repair_time(call.api))).returns::<api::Confirmation>(),
    ]),
    Route::new(Masters, "/v2/info", VISIBLE, &[
        read(Local, Constant, "Shows the version and the settings of the master that is asked.",
            |call| Box::pin(async move { Ok(masters::info(call.api)) })).returns::<api::ServerInfo>(),
    ]),
    Route::new(Masters, "/config", VISIBLE, &[
        read(Local, Constant, "Shows the options of the master that is asked, under Marathon's names.",
            |call| Box::pin(async move { Ok(masters::config(call.api)) })).returns::<api::ServerConfig>(),
    ]),
    Route::new(Masters, "/logging", VISIBLE, &[
        read(Local, Constant, "Shows how much the master that is asked writes to its log.",
            |_| Box::pin(async move { Ok(masters::log_levels()) })).returns::<api::LogLevels>(),
    ]),
    Route::new(Masters, "/v2/plugins", VISIBLE, &[
        read(Local, Constant, "Lists plugins, of which there are none.",
            |_| Box::pin(async move { Ok(masters::plugins()) })).returns::<api::Plugins>(),
    ]),
    Route::new(Masters, "/capabilities", VISIBLE, &[
        read(Local, Constant, "Tells the command line of DC/OS that there are jobs.",
            |_| Box::pin(async move { Ok(masters::capabilities()) })).sends("application/vnd.dcos.capabilities+json"),
    ]),
    Route::new(Masters, "/v2/backup", always(Operate, Cluster), &[
        read(Barrier, Measured, "Sends the state of the cluster as a backup file.",
            |call| Box::pin(async move { Ok(masters::stream_backup(call.api)) }))
            .query(&[STALE]).sends("application/octet-stream"),
    ]),
    Route::new(Masters, "/v2/openapi.json", VISIBLE, &[
        read(Local, Constant, "Describes this API in the format of OpenAPI.",
            |_| Box::pin(async move { Ok(description::show()) })).returns::<openapi::OpenApiDocument>(),
    ]),
    Route::new(Certificates, "/v1/ca", OF_SETTINGS, &[
        read(Barrier, Measured, "Shows the CA of the cluster, which certifies masters and agents.",
            |call| Box::pin(async move { trust::authority(call.api) })).query(&[STALE]).returns::<api::AuthorityInfo>(),
        change("POST", Barrier, Measured, &[], "Creates the CA of a cluster that has none.",
            |call| Box::pin(trust::create_authority(call.api))).returns::<api::AuthorityInfo>(),
    ]),
    Route::new(Certificates, "/v1/ca/rotate", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Replaces the CA. Masters and agents get new certificates by themselves.",
            |call| Box::pin(trust::rotate_authority(call.api))).returns::<api::AuthorityInfo>(),
    ]),
    Route::new(Certificates, "/v1/join-tokens", ADMINISTRATORS, &[
        read(Barrier, Measured, "Lists the tokens with which machines join, without their secrets.",
            |call| Box::pin(async move { Ok(trust::tokens(call.api)) })).query(&[STALE]).returns::<api::JoinTokenList>(),
        change("POST", Barrier, Measured, &[], "Creates a token, and shows it this once.",
            |call| Box::pin(trust::create_token(call.api, call.request)))
            .returns::<api::NewJoinToken>().with_status(201).query(&[
                Field("role", Choice(&["master", "agent"]), "Who may join with it. Must be given."),
                Field("seconds", Integer, "Its lifetime. By default a day, or an hour for a reusable master token."),
                Field("reusable", Flag, "Makes a master token admit any number of masters and agents."),
            ]),
    ]),
    Route::new(Certificates, "/v1/join-tokens/{tokenId}", ADMINISTRATORS, &[
        change("DELETE", Barrier, Measured, &[], "Ends a token. Machines that have joined with it stay.",
            |call| Box::pin(trust::execute(call.api, TrustCommand::RemoveToken { id: call.id.into() })))
            .with_status(204),
    ]),
    Route::new(Rights, "/v1/whoami", always(View, Visible), &[
        read(Barrier, Measured, "Shows what the access token of this request is for.",
            |call| Box::pin(async move { Ok(rights::principal(call.request)) })).returns::<api::CallerInfo>(),
    ]),
    Route::new(Rights, "/v1/tokens", ADMINISTRATORS, &[
        read(Barrier, Measured, "Lists the access tokens of people and programs, without their secrets.",
            |call| Box::pin(async move { Ok(rights::tokens(call.api)) })).query(&[STALE]).returns::<api::AccessTokenList>(),
        change("POST", Barrier, Measured, &[], "Creates an access token, and shows it this once.",
            |call| Box::pin(rights::create_token(call.api, call.request)))
            .returns::<api::NewAccessToken>().with_status(201).query(&[
                Field("role", Choice(api::ACCESS_ROLES), "What its holder may do. Must be given."),
                Field("name", Text, "The name of its holder; the role and some digits without it."),
                Field("group", Text, "The group that its holder sees and changes; `/` without it."),
                Field("seconds", Integer, "The time for which it is valid; for ever without it."),
            ]),
    ]),
    Route::new(Rights, "/v1/tokens/{tokenName}", ADMINISTRATORS, &[
        change("DELETE", Barrier, Measured, &[], "Ends an access token.",
            |call| Box::pin(rights::execute(call.api, AccessCommand::RemoveToken { name: call.id.into() })))
            .with_status(204),
    ]),
    Route::new(Rights, "/v1/tokens-required", ADMINISTRATORS, &[
        change("PUT", Barrier, Measured, &[], "Refuses requests without an access token.",
            |call| Box::pin(rights::execute(call.api, AccessCommand::RequireTokens { required: true })))
            .with_status(204),
        change("DELETE", Barrier, Measured, &[], "Accepts them again, where the masters do not require TLS.",
            |call| Box::pin(rights::execute(call.api, AccessCommand::RequireTokens { required: false })))
            .with_status(204),
    ]),
    Route::new(Rights, "/v1/policies/{group}", OF_SETTINGS, &[
        read(Barrier, Measured, "Shows what the apps and jobs of a group may use.",
            |call| Box::pin(async move { rights::policies(call.api, call.id) })).query(&[STALE]).returns::<api::Policies>(),
        change("PATCH", Barrier, Measured, &[],
            "Changes the policy of a group. A field that is `null` is removed. `{\"add\": [...]}` in \
             place of a list adds to the one that applies in the group.",
            |call| Box::pin(rights::change_policy(call.api, call.request, call.body, call.id)))
            .takes::<openapi::PolicyPatch>().with_status(204)
            .query(&[Field("strict", Flag, "Begins with the policy of a new cluster.")]),
        change("DELETE", Barrier, Measured, &[], "Removes the policy of a group. Those of the groups around it apply then.",
            |call| Box::pin(rights::remove_policy(call.api, call.id))).with_status(204),
    ]),
    Route::new(Rights, "/v1/quotas/{group}", OF_SETTINGS, &[
        read(Barrier, Measured, "Lists the quotas of the groups around a group and in it, with what their tasks hold.",
            |call| Box::pin(async move { quotas::list(call.api, call.id) })).query(&[STALE]).returns::<api::QuotaList>(),
        change("PATCH", Barrier, Measured, &[],
            "Changes the quota of a group. An amount that is `null` is removed. Lowering a maximum stops no task.",
            |call| Box::pin(quotas::change(call.api, call.request, call.body, call.id)))
            .takes::<api::QuotaChange>().with_status(204),
        change("DELETE", Barrier, Measured, &[], "Removes the quota of a group.",
            |call| Box::pin(quotas::remove(call.api, call.id))).with_status(204),
    ]),
    Route::new(Rights, "/v1/secrets", always(Deploy, Visible), &[
        read(Barrier, Measured, "Lists the names of secrets. Their values are never shown.",
            |call| Box::pin(async move { Ok(rights::secrets(call.api)) })).query(&[STALE]).returns::<api::SecretList>(),
    ]),
    Route::new(Rights, "/v1/secrets/{secretName}", always(Deploy, Visible), &[
        change("PUT", Barrier, Measured, &[], "Saves a secret. The body is its value, as it is.",
            |call| Box::pin(secret_values::put(call.api, call.id, call.body))).takes_bytes().with_status(204),
        change("POST", Barrier, Measured, &[DryRun], "Saves a secret, unless it has had this value before or has a newer one.",
            |call| Box::pin(secret_values::offer(call.api, call.request, call.id, call.body)))
            .takes_bytes().returns::<api::SecretOutcome>().query(&[
                Field("ageMillis", Integer, "The age of the value. One that was saved with `PUT` since then stays."),
                Field("seen", Text, "A value that masters before 0.5 have saved stays if its `changedAt` is later."),
                DRY_RUN,
            ]),
        change("DELETE", Barrier, Measured, &[], "Removes a secret.",
            |call| Box::pin(rights::execute(call.api, AccessCommand::RemoveSecret { name: call.id.into() })))
            .with_status(204),
    ]),
    Route::new(Rights, "/v1/audit", always(Operate, Cluster), &[
        read(Barrier, Measured, "Shows who has changed what, and which requests were refused.",
            |call| Box::pin(async move { rights::audit(call.api, call.request) }))
            .returns::<api::AuditPage>().query(&[
                Field("after", Integer, "Only entries after the one with this number."),
                Field("tail", Integer, "So many of the last entries; 100 without it."),
                STALE,
            ]),
    ]),
    Route::new(WebUi, "/ui/measured/{rest}", VISIBLE, &[
        read(Leader, Measured, "Sends what only the leader knows of a page, for the master that makes it.",
            |call| Box::pin(async move { Ok(pages::leader_data::send(call.api, call.request, &PageRoute::parse(call.id)).await) })),
    ]),
    Route::new(WebUi, "/ui/{rest}", VISIBLE, &[
        read(OwnCopy, Long, "Shows a page.",
            |call| Box::pin(async move { Ok(pages::page(call.api, call.request, &PageRoute::parse(call.id), refusal).await) })),
    ]),
    Route::new(WebUi, "/ui/usage", VISIBLE, &[
        read(Leader, Measured, "Shows the charts of an app or a task.",
            |call| Box::pin(pages::usage::charts(call.api, call.request))),
    ]),
    Route::new(WebUi, "/ui/changes", VISIBLE, &[
        read(Local, EventStream, "Says what changes in the cluster.",
            |call| Box::pin(async move { Ok(pages::changes::stream(call.api, call.request)) })),
    ]),
    Route::new(WebUi, "/ui/log-stream", VISIBLE, &[
        read(Leader, LogStream, "Sends the logs of all tasks of an app, or of one task.",
            |call| Box::pin(pages::log_stream::stream(call.api, call.request))),
    ]),
    Route::new(WebUi, "/ui/definition", VISIBLE, &[
        change("POST", Leader, Plan, &[], "Converts what was typed into an editor to strict JSON.",
            |call| Box::pin(async move { pages::definition::read(call.request, call.body) })),
    ]),
    Route::new(WebUi, "/ui/sign-in", Anyone, &[
        read(Local, Constant, "Asks for an access token.", |call| Box::pin(async move { Ok(pages::sign_in::show(call.api, call.request)) })),
        change("POST", Local, Measured, &[], "Has the browser keep an access token in a cookie.",
            |call| Box::pin(async move { pages::sign_in::accept(call.api, call.request, call.body) })),
    ]),
    Route::new(WebUi, "/ui/sign-out", Anyone, &[
        change("POST", Local, Constant, &[], "Has the browser forget it.", |call| Box::pin(async move { Ok(pages::sign_in::sign_out(call.request)) })),
    ]),
    Route::new(WebUi, "/ui/assets/{version}/{file}", Anyone, &[
        read(Local, Constant, "Sends the style sheet, a script or the icon.",
            |call| Box::pin(async move { pages::asset(call.item) })),
    ]),
    Route::new(Other, "/", VISIBLE, &[
        read(Local, Constant, "Leads to the first page, as in Marathon.",
            |_| Box::pin(async move { Ok(pages::redirect()) })),
    ]),
    Route::new(Other, "/docs/{rest}", VISIBLE, &[
        read(Local, Search, "Shows or searches the documentation.",
            |call| Box::pin(async move { docs::show(call.api, call.request, call.id) })),
    ]),
    Route::new(Other, "/service/metronome/{rest}", VISIBLE, &[
        change(ANY_METHOD, Local, Constant, &[IfMatch, DryRun], "Says that Metronome has no such route.",
            |call| Box::pin(async move { Err(ApiError::unknown_job_route(&call.request.path)) })),
    ]).also_at(&["/v1/jobs/{rest}", "/v1/queue/{rest}", "/v0/scheduled-jobs/{rest}"]),
];
