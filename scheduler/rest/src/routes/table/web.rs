//! The routes of the web UI and the manual.

use super::*;

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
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
    Route::new(WebUi, "/ui/request-list", VISIBLE, &[
        read(LeaderBarrier, Transfer, "Shows the requests that the load balancer has served, or one of them.",
            |call| Box::pin(pages::request_list(call.api, call.request))),
    ]),
    Route::new(WebUi, "/ui/backup-list", VISIBLE, &[
        read(LeaderBarrier, Transfer, "Shows the backups of a volume, an app or a group, to choose one.",
            |call| Box::pin(pages::backup_list(call.api, call.request, refusal))),
    ]),
    Route::new(WebUi, "/ui/changes", VISIBLE, &[
        read(Local, EventStream, "Says what changes in the cluster.",
            |call| Box::pin(async move { Ok(pages::changes::stream(call.api, call.request)) })),
    ]),
    Route::new(WebUi, "/ui/log-stream", VISIBLE, &[
        read(Leader, LogStream, "Sends the logs of all tasks of an app, or of one task.",
            |call| Box::pin(crate::handlers::log_stream::for_page(call.api, call.request))),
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
