//! The routes of apps, tasks, pods, groups and jobs.

use super::*;

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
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
        change("PUT", Log, Measured, &[IfMatch, IfNoneMatch], "Creates or changes several apps with one deployment. `If-Match` takes the `ETag` of their plan.",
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
            .query(&[FORCE, Field("keepImage", Flag, "The new tasks run the same image, even if its tag has moved.")]).returns::<api::DeploymentResult>(),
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
                Field("spool", Flag, "Sends the spooled output of an attached run, and frees what is before `after`. Of a detached run with `results`, it sends all output."),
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
    Route::new(Tasks, "/v1/forward/{taskId}/{port}", OF_TASK, &[
        read(LeaderBarrier, Session,
            "Connects to a TCP port of a task. The answer is a WebSocket like that of a command. Empty output says that the \
             connection is open, and either side half-closes it with the bytes 255 and 0.",
            |call| Box::pin(exec::forward(call.api, call.request, call.id, call.item)))
            .with_status(101),
    ]),
    Route::new(Tasks, "/v1/control/{taskId}", always(Deploy, Task), &[
        change("POST", LeaderBarrier, Measured, &[],
            "Begins to restart, stop or start the container of a task with `restartInPlace`, or signals it.",
            |call| Box::pin(crate::handlers::task_control::control(call.api, call.request, call.id, call.body)))
            .takes::<spec::wire::TaskControl>().with_status(204),
    ]),
    // Files may hold secrets, so reading them needs the same role as a command in the task.
    Route::new(Tasks, "/v1/files/{taskId}", always(Deploy, Task), &[
        read(LeaderBarrier, Transfer, "Sends a file or a directory of a task as a tar archive. Of an ended task, only the sandbox and its results are left.",
            |call| Box::pin(task_files::download(call.api, call.request, call.id)))
            .sends("application/x-tar").query(&[
                Field("path", Text, "The file or directory. A relative path is in the sandbox."),
                Field("checkpoint", Flag, "Reads from the checkpoint that the task has saved."),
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
            |call| Box::pin(async move { pods::versions(call.api, call.id) })).query(&[STALE]).returns::<[base::time::Timestamp]>(),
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
    Route::new(Deployments, "/v1/outcome/{group}", OF_GROUP, &[
        read(LeaderBarrier, Outcome, "Says whether a change of an app, a group or a project has succeeded, and can wait for that.",
            |call| Box::pin(outcomes::get(call.api, call.request, call.id))).returns::<api::OutcomeInfo>().query(&[
                Field("version", Text, "The version with which the change was answered; by default the latest one."),
                Field("wait", Integer, "Seconds to wait for as long as the phase is `running`."),
                Field("follow", Flag, "With `wait`: sends each change of the outcome, one to a line."),
                Field("maxFailures", Integer, "Failures of one app after which the change has failed: 3 by default, 0 for no limit."),
                Field("visitors", Integer, "Seconds for which the new tasks must also serve visitors without errors."),
                Field("app[]", Text, "The apps to judge, instead of all at the path."),
                Field("removed[]", Text, "The apps that the change removes."),
            ]),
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
            |call| Box::pin(async move { groups::versions(call.api, call.id) })).query(&[STALE]).returns::<[base::time::Timestamp]>(),
    ]),
    Route::new(Groups, "/v2/groups/{group}/versions/{version}", VISIBLE, &[
        read(Barrier, Measured, "Shows a group as it was in a version.",
            |call| Box::pin(async move { groups::version(call.api, call.request, call.id, call.item) }))
            .query(&[EMBED_GROUP, EXTENSIONS, STALE]).returns::<api::GroupInfo>(),
    ]),
    Route::new(Groups, "/v1/projects", VISIBLE, &[
        read(Barrier, Measured, "Lists the Compose projects with their services.",
            |call| Box::pin(async move { projects::list(call.api, call.request) })).query(&[STALE]).returns::<api::ProjectList>(),
    ]),
    Route::new(Groups, "/v1/projects/{group}", OF_GROUP, &[
        read(Barrier, Measured, "Shows a Compose project: services, routes, volumes, schedules, names of variables, and releases.",
            |call| Box::pin(async move { projects::get(call.api, call.request, call.id) })).query(&[STALE]).returns::<api::ProjectInfo>(),
    ]),
    Route::new(Groups, "/v1/releases/{group}", OF_GROUP, &[
        read(Barrier, Measured, "Lists the releases of a group, and says when it expires.",
            |call| Box::pin(async move { releases::list(call.api, call.id) })).query(&[STALE]).returns::<api::ReleaseList>(),
        change("POST", Barrier, Measured, &[], "Rolls a group back to a release, with its jobs, secrets and images. No data is deleted.",
            |call| Box::pin(releases::roll_back(call.api, call.request, call.id))).returns::<api::GroupRollback>()
            .query(&[TO_RELEASE, FORCE, RELEASE, USER]),
    ]),
    Route::new(Groups, "/v1/plan/rollback/{group}", OF_APP, &[
        change("POST", Barrier, Plan, &[DryRun], "Says what a rollback of a group would do, and changes nothing.",
            |call| Box::pin(async move { releases::plan_rollback(call.api, call.request, call.id) }))
            .returns::<api::ReleasePlan>().query(&[TO_RELEASE, FORCE]),
    ]),
    Route::new(Groups, "/v1/release", VISIBLE, &[
        change("PUT", Barrier, Measured, &[DryRun],
            "Changes apps, jobs, secrets and the names of images together, or nothing. A dry run returns a `ReleasePlan`.",
            |call| Box::pin(release_change::put(call.api, call.request, call.body)))
            .takes::<api::ReleaseDocument>().returns::<api::DeploymentResult>().query(&[
                Field("name", Text, "As for `PUT /v1/apply`."),
                Field("prune", Flag, "As for `PUT /v1/apply`."),
                Field("repository", Text, "Marks by which the client recognizes its Git repository. The list of releases returns them."),
                Field("notices", Text, "Marks of the notes that the client has for its user. The list of releases returns them."),
                FORCE, STRICT, DRY_RUN, KEEP_INSTANCES, RELEASE, USER, COMMIT, DIRTY, EXPIRES,
            ]),
    ]),
    Route::new(Groups, "/v1/variables/{group}", always(Deploy, Path), &[
        read(Barrier, Measured, "Shows the variables of a Compose project. The audit log records that.",
            |call| Box::pin(variables::get(call.api, call.id))).returns::<api::VariableList>(),
        change("PATCH", Barrier, Measured, &[], "Sets and removes variables of a Compose project. Its next release takes them.",
            |call| Box::pin(variables::change(call.api, call.request, call.id, call.body)))
            .takes::<api::VariableChanges>().with_status(204),
    ]),
    Route::new(Groups, "/v1/protection/{group}", OF_APP, &[
        change("PUT", Barrier, Measured, &[],
            "Protects a group. Requests that touch its data, passwords or mirrors then need `X-Gantry-Override-Protection: true`.",
            |call| Box::pin(releases::set_protection(call.api, call.id, true))).with_status(204),
        change("DELETE", Barrier, Measured, &[], "Ends the protection of a group.",
            |call| Box::pin(releases::set_protection(call.api, call.id, false))).with_status(204),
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
            |call| Box::pin(async move { job_schedules::list_schedules(call.api, call.id) }))
            .query(&[STALE]).returns::<[api::ScheduleInfo]>(),
        change("POST", Barrier, Measured, &[IfMatch], "Adds a schedule to a job.",
            |call| Box::pin(job_schedules::add_schedule(call.api, call.request, call.body, call.id)))
            .takes::<job::Schedule>().returns::<api::ScheduleInfo>().with_status(201),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}/schedules"]),
    Route::new(Jobs, "/v1/jobs/{jobId}/schedules/{scheduleId}", OF_JOB, &[
        read(Barrier, Measured, "Shows a schedule.",
            |call| Box::pin(async move { job_schedules::get_schedule(call.api, call.id, call.item) }))
            .query(&[STALE]).returns::<api::ScheduleInfo>(),
        change("PUT", Barrier, Measured, &[IfMatch], "Changes a schedule.",
            |call| Box::pin(job_schedules::put_schedule(call.api, call.request, call.body, call.id, call.item)))
            .takes::<job::Schedule>().returns::<api::ScheduleInfo>(),
        change("DELETE", Barrier, Measured, &[IfMatch], "Removes a schedule.",
            |call| Box::pin(job_schedules::remove_schedule(call.api, call.request, call.id, call.item))),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}/schedules/{scheduleId}"]),
    Route::new(Jobs, "/v1/jobs/{jobId}/runs", OF_JOB, &[
        read(Barrier, Measured, "Lists the active runs of a job.",
            |call| Box::pin(async move { job_runs::list_runs(call.api, call.request, call.id) }))
            .query(&[EXTENSIONS, STALE]).returns::<[api::RunDetails]>(),
        change("POST", Barrier, Measured, &[], "Starts a run.", |call| Box::pin(job_runs::start(call.api, call.request, call.body, call.id)))
            .may_take::<api::RunParameters>().returns::<api::RunDetails>().with_status(201).query(&[
                Field("attach", Flag, "Its tasks spool their output for the client, and wait while the spool is full."),
                Field("failed", Flag, "An array runs only the indexes that have not succeeded in its last run."),
                Field("own", Flag, "Refuses if somebody else has changed the job since the caller's last run, and has run it."),
                EXTENSIONS,
            ]),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}/runs"]),
    Route::new(Jobs, "/v1/jobs/{jobId}/runs/{runId}", OF_JOB, &[
        read(Barrier, Measured, "Shows a run, also one that has ended.",
            |call| Box::pin(async move { job_runs::get_run(call.api, call.request, call.id, call.item) }))
            .returns::<api::RunDetails>().query(&[
                Field("dependents", Flag, "Adds the runs of dependent jobs that it has triggered, and the jobs that have none."),
                EXTENSIONS, STALE,
            ]),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}/runs/{runId}"]),
    Route::new(Jobs, "/v1/jobs/{jobId}/runs/{runId}/actions/stop", OF_JOB, &[
        change("POST", Barrier, Waiting, &[], "Stops a run.",
            |call| Box::pin(job_runs::stop(call.api, call.request, call.id, call.item)))
            .query(&[EXTENSIONS]).returns::<api::RunDetails>(),
    ]).of_metronome().also_at(&["/service/metronome/v1/jobs/{jobId}/runs/{runId}/actions/stop"]),
    Route::new(Jobs, "/v1/jobs/{jobId}/runs/{runId}/actions/interrupt", OF_JOB, &[
        change("POST", Barrier, Measured, &[], "Cancels a run without notice.",
            |call| Box::pin(job_runs::interrupt(call.api, call.request, call.id, call.item)))
            .returns::<api::RunDetails>().query(&[
                Field("indexes", Text, "Only these indexes of an array, such as `3,10-19`."),
                Field("requeue", Flag, "Gives the tasks their notice, and returns them to the queue."),
                EXTENSIONS,
            ]),
    ]).of_metronome(),
    Route::new(Jobs, "/v1/jobs/{jobId}/runs/{runId}/outcome", OF_JOB, &[
        read(LeaderBarrier, Outcome, "Shows a run and why it waits, and can wait for its end.",
            |call| Box::pin(async move { crate::handlers::run_outcomes::get(call.api, call.request, call.id, call.item) }))
            .returns::<api::RunOutcome>().query(&[
                Field("wait", Integer, "Seconds to wait for as long as the run has not ended."),
                Field("follow", Flag, "With `wait`: sends each change of the run, one to a line."),
                Field("dependents", Flag, "Adds the runs of dependent jobs, and waits for these too."),
            ]),
    ]),
    Route::new(Jobs, "/v1/jobs/{jobId}/runs/{runId}/results", OF_JOB, &[
        read(Barrier, Measured, "Lists the results and checkpoints that the store has of a run.",
            |call| Box::pin(async move { crate::handlers::results::list(call.api, call.id, call.item) }))
            .query(&[STALE]).returns::<api::RunResults>(),
        change("DELETE", Barrier, Measured, &[], "Deletes them, if the run has ended.",
            |call| Box::pin(crate::handlers::results::delete(call.api, call.request, call.id, call.item))).with_status(204),
    ]),
    Route::new(Jobs, "/v1/jobs/{jobId}/results", OF_JOB, &[
        read(Barrier, Measured, "Shows the space for the results and checkpoints of a job, which need not exist.",
            |call| Box::pin(async move { crate::handlers::results::budget(call.api, call.id) }))
            .query(&[STALE]).returns::<api::ResultsBudget>(),
    ]),
    Route::new(Jobs, "/v1/plan/job", VISIBLE, &[
        change("POST", Barrier, Plan, &[DryRun], "Says what a job document would change, and changes nothing.",
            |call| Box::pin(async move { jobs::plan(call.api, call.request, call.body) }))
            .query(&[STRICT]).takes::<spec::Job>().returns::<api::JobPlan>(),
    ]).of_metronome(),
    Route::new(Jobs, "/v1/queue", VISIBLE, &[
        read(Barrier, Measured, "Lists runs that wait for an agent.",
            |call| Box::pin(async move { Ok(job_runs::queue(call.api, call.request)) }))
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
];
