//! The routes of maintenance and error pages.

use ::routes::PageKind;

use super::*;
use crate::handlers::ingress_pages::{put, remove};

const OWNER: Field = Field("id", Text, "An app or a group; `/` for all.");

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    Route::new(Routes, "/v1/maintenance", VISIBLE, &[
        change("PUT", Barrier, Measured, &[], "Answers HTTP routes with 503. The body is the page; an empty one keeps the current page.",
            |call| Box::pin(put(call.api, call.request, PageKind::Maintenance, call.body))).takes_bytes().with_status(204)
            .query(&[OWNER, Field("allow", Text, "The addresses and networks that are still served, separated by commas.")]),
        change("DELETE", Barrier, Measured, &[], "Ends maintenance.",
            |call| Box::pin(remove(call.api, call.request, PageKind::Maintenance))).with_status(204).query(&[OWNER]),
    ]),
    Route::new(Routes, "/v1/error-pages", VISIBLE, &[
        change("PUT", Barrier, Measured, &[], "Replaces the error page of the load balancer with the body.",
            |call| Box::pin(put(call.api, call.request, PageKind::Error, call.body))).takes_bytes().with_status(204).query(&[OWNER]),
        change("DELETE", Barrier, Measured, &[], "Removes an error page.",
            |call| Box::pin(remove(call.api, call.request, PageKind::Error))).with_status(204).query(&[OWNER]),
    ]),
];
