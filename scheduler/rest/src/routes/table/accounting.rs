//! The routes that show who uses the cluster.

use super::*;
use crate::handlers::accounting;

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    Route::new(Jobs, "/v1/runs", VISIBLE, &[
        read(Barrier, Measured, "Lists the active runs of all jobs, the oldest first.",
            |call| Box::pin(async move { accounting::runs(call.api, call.request) }))
            .returns::<Vec<api::RunSummary>>().query(&[
                Field("ended", Flag, "Also those that have ended and that their jobs keep."),
                Field("since", Text, "Also all that have ended since this time, such as `2030-01-31T08:00:00Z`. The history has about a month of them."),
                Field("job", Text, "Only those of the job with this id."),
                Field("description", Text, "Only those of jobs with this description."),
                Field("waits", Flag, "Add why each one waits."),
                Field("numbers", Text, "Only those that have one of these numbers, such as `7,12`, or an index with it."),
                Field("submitter", Text, "Only those of the token with this name."),
                STALE,
            ]),
    ]),
    Route::new(Jobs, "/v1/accounting", VISIBLE, &[
        read(Barrier, Measured, "Shows the reserved CPU and GPU hours, by group and submitter.",
            |call| Box::pin(async move { accounting::usage(call.api, call.request) }))
            .returns::<api::UsageReport>().query(&[
                Field("days", Integer, "The number of days in UTC, today included; 30 without it."),
                Field("group", Text, "Only this group and those in it."),
                STALE,
            ]),
    ]),
];
