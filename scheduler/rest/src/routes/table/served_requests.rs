//! The routes that find the requests which the load balancer has served.

use super::*;
use crate::handlers::served_requests;

const PATH: Field =
    Field("path[]", Text, "An app or a group, which may be gone. By default all that the token sees.");
const SINCE: Field =
    Field("since", Text, "A time, a time of day in UTC such as `14:05`, or an age such as `2h`.");
const UNTIL: Field = Field("until", Text, "A time, or an age such as `2h`.");
const AT: Field = Field("at", Text, "From five minutes before this time until five minutes after it.");
const STATUS: Field = Field("status", Text, "Only this status, or a class such as `4xx`.");
const ERRORS: Field =
    Field("errors", Flag, "Only those with a status of 500 or above, or whose response has broken off.");
const SLOWER_THAN: Field =
    Field("slowerThan", Integer, "Only those that have taken at least so many milliseconds.");

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    Route::new(Routes, "/v1/requests", VISIBLE, &[
        read(LeaderBarrier, Transfer, "Finds requests on all ingresses, the oldest first. Each line that is not empty is a `RequestEntry`.",
            |call| Box::pin(served_requests::list(call.api, call.request)))
            .sends("application/x-ndjson").query(&[
                PATH, SINCE, UNTIL, AT, STATUS, ERRORS, SLOWER_THAN,
                Field("id", Text, "Only those with this `X-Request-Id`."),
                Field("tail", Integer, "Only so many of the last ones."),
                Field("follow", Flag, "Also send new ones, until another master leads."),
            ]),
    ]),
    Route::new(Routes, "/v1/requests/{requestId}", VISIBLE, &[
        read(LeaderBarrier, Transfer, "Shows a request with what its task has written meanwhile.",
            |call| Box::pin(served_requests::show(call.api, call.request, call.id)))
            .query(&[PATH, SINCE, UNTIL, AT]).returns::<api::RequestDetails>(),
    ]),
    Route::new(Routes, "/v1/request-summary", VISIBLE, &[
        read(LeaderBarrier, Transfer, "Shows the rate, the errors and the latency of each route, by default of the last five minutes.",
            |call| Box::pin(served_requests::show_summary(call.api, call.request)))
            .query(&[PATH, SINCE, UNTIL, AT, STATUS, ERRORS, SLOWER_THAN]).returns::<api::RequestSummary>(),
    ]),
];
