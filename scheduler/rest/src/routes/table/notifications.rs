//! The routes of notification channels, silences and the timeline.

use super::*;
use crate::handlers::alerts;

const KINDS: &[&str] = &[
    "slack",
    "mattermost",
    "discord",
    "ntfy",
    "email",
    "alertmanager",
    "webhook",
    "heartbeat",
    "job",
    "backups",
];
const SILENCED: Field = Field("subject", Text, "An app, a job, a group or a machine; `/` for everything.");

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    Route::new(Status, "/v1/channels", OF_SETTINGS, &[
        read(Barrier, Measured, "Lists notification channels and silences.",
            |call| Box::pin(async move { Ok(alerts::list(call.api)) })).query(&[STALE]).returns::<api::ChannelList>(),
        change("POST", Barrier, Measured, &[], "Adds a notification channel. The body is its URL.",
            |call| Box::pin(alerts::add(call.api, &call.request.query, call.body)))
            .takes_bytes().returns::<api::ChannelInfo>().with_status(201).query(&[
                Field("kind", Choice(KINDS), "By default it follows from the URL."),
                Field("name", Text, "By default its kind."),
                Field("subject", Text, "Its group, or the job or the app that it pings for."),
                Field("seconds", Integer, "How long a problem has to last, or the interval of a heartbeat; by default 60."),
                Field("releases", Flag, "Also sends finished releases."),
                Field("runs", Flag, "Also sends finished runs of jobs."),
            ]),
    ]),
    Route::new(Status, "/v1/channels/{channelName}", ADMINISTRATORS, &[
        change("DELETE", Barrier, Measured, &[], "Removes a notification channel.",
            |call| Box::pin(alerts::remove(call.api, call.id))).with_status(204),
    ]),
    Route::new(Status, "/v1/channels/{channelName}/test", ADMINISTRATORS, &[
        change("POST", Barrier, Waiting, &[], "Sends a test message; 409 if it is not delivered.",
            |call| Box::pin(alerts::test(call.api, call.id))).with_status(204),
    ]),
    Route::new(Status, "/v1/silences", VISIBLE, &[
        change("POST", Barrier, Measured, &[], "Holds back notifications for a while.",
            |call| Box::pin(alerts::silence(call.api, &call.request.query)))
            .with_status(204).query(&[SILENCED, Field("seconds", Integer, "For how long; by default an hour.")]),
        change("DELETE", Barrier, Measured, &[], "Ends a silence.",
            |call| Box::pin(alerts::unsilence(call.api, &call.request.query))).with_status(204).query(&[SILENCED]),
    ]),
    Route::new(Status, "/v1/timeline/{group}", VISIBLE, &[
        read(Barrier, Measured, "Lists the releases, crashes, scaling and problems of an app or a group.",
            |call| Box::pin(async move { alerts::timeline(call.api, call.id) })).query(&[STALE]).returns::<api::Timeline>(),
    ]),
];
