//! The routes that read the logs of several tasks, and search and ship the agents' archives.

use super::*;
use crate::handlers::{log_search, log_shipping, log_stream};

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    Route::new(Tasks, "/v1/log-stream", VISIBLE, &[
        read(LeaderBarrier, LogStream, "Sends the logs of several tasks in the order of their times, in the frames that the page on logs describes.",
            |call| Box::pin(log_stream::stream(call.api, call.request)))
            .sends("application/octet-stream").query(&[
                Field("app[]", Text, "An app. With `group`, only these of its apps."),
                Field("group", Text, "A group."),
                Field("task", Text, "A task, which may have ended."),
                Field("agent", Text, "The agent of `task`, which saves asking all."),
                Field("run", Text, "A run as `JOB/RUN`."),
                CONTAINER,
                Field("file", Choice(&["stdout", "stderr"]), "Only this output."),
                Field("previous", Flag, "The tasks before the last restart."),
                Field("tail", Integer, "Only so many of the last lines of each output."),
                Field("since", Text, "A time, or seconds before now."),
                Field("find", Text, "Only lines with this text."),
                Field("follow", Flag, "Also send new lines and new tasks."),
                Field("endedSince", Text, "Also the tasks of apps that have ended since this time."),
                Field("from[]", Text, "Continue an output: `CHECKSUM/POSITION/BYTES`."),
            ]),
    ]),
    Route::new(Tasks, "/v1/log-search", VISIBLE, &[
        read(LeaderBarrier, Transfer, "Searches the log archives. Each line is JSON with `time`, `host`, `task`, `file` and `text`. One with `gap` says what is missing.",
            |call| Box::pin(log_search::search(call.api, call.request)))
            .sends("application/x-ndjson").query(&[
                Field("path[]", Text, "An app or a group, which may be gone. The job `a.b` is `/a/b`."),
                Field("task", Text, "A task, instead of `path`."),
                Field("run", Text, "A run as `JOB/RUN`, instead of `path`."),
                CONTAINER,
                Field("file", Choice(&["stdout", "stderr"]), "Only this output."),
                Field("since", Text, "A time, or seconds before now."),
                Field("until", Text, "A time, or seconds before now."),
                Field("grep", Text, "A regular expression."),
                Field("tail", Integer, "Only so many of the last lines, the newest first."),
            ]),
    ]),
    Route::new(Tasks, "/v1/log-shipping", Needs { read: Right(View, Cluster), change: Right(Admin, Cluster) }, &[
        read(LeaderBarrier, Measured, "Shows where logs are shipped.",
            |call| Box::pin(async move { log_shipping::show(call.api) })).returns::<api::LogShippingInfo>(),
        change("PUT", Barrier, Measured, &[], "Ships the output of all tasks by OTLP.",
            |call| Box::pin(log_shipping::enable(call.api, call.request, call.body)))
            .takes::<api::LogShippingChange>().returns::<api::LogShippingInfo>(),
        change("DELETE", Barrier, Measured, &[], "Stops shipping logs.",
            |call| Box::pin(log_shipping::disable(call.api))).returns::<api::LogShippingInfo>(),
    ]),
];
