//! The routes of scheduled backups.

use super::*;
use crate::handlers::backups;

const NAME: Field = Field("name", Text, "The id of an app, a job, a volume or a backup.");
const AT: Field = Field(
    "at",
    Text,
    "Takes the last backup up to this time, day (`2026-01-31`) or age (`2d`); without it, the latest.",
);

#[rustfmt::skip]
pub(super) static ROUTES: &[Route] = &[
    Route::new(Volumes, "/v1/backups", VISIBLE, &[
        read(LeaderBarrier, Long, "Shows the settings of scheduled backups, and the last result of each.",
            |call| Box::pin(async move { backups::show(call.api) })).returns::<api::BackupStatus>(),
    ]),
    Route::new(Volumes, "/v1/backups/enable", ADMINISTRATORS, &[
        change("POST", LeaderBarrier, Transfer, &[], "Turns on backups, or changes their settings.",
            |call| Box::pin(backups::enable(call.api, call.request))).takes::<api::BackupChange>().returns::<api::BackupStatus>(),
    ]),
    Route::new(Volumes, "/v1/backups/disable", ADMINISTRATORS, &[
        change("POST", Barrier, Measured, &[], "Turns them off, and keeps the repository.",
            |call| Box::pin(backups::disable(call.api))).returns::<api::BackupStatus>(),
    ]),
    Route::new(Volumes, "/v1/backups/run", VISIBLE, &[
        change("POST", Barrier, Measured, &[], "Queues backups, and lists their subjects.",
            |call| Box::pin(backups::run(call.api, call.request))).with_status(202).returns::<api::BackupStatus>()
            .query(&[Field("name", Text, "An app, a job, a shared volume or a group; without it, all.")]),
    ]),
    Route::new(Volumes, "/v1/backups/check", always(Operate, Cluster), &[
        change("POST", Barrier, Measured, &[], "Queues a check of the repository.",
            |call| Box::pin(backups::check(call.api, call.request))).with_status(202).returns::<api::BackupStatus>()
            .query(&[Field("readData", Flag, "Reads all data instead of a sample.")]),
    ]),
    Route::new(Volumes, "/v1/backups/snapshots", VISIBLE, &[
        read(LeaderBarrier, Transfer, "Lists the backups in the repository.",
            |call| Box::pin(backups::list(call.api, call.request))).returns::<api::BackupList>().query(&[NAME]),
    ]),
    Route::new(Volumes, "/v1/backups/restore", VISIBLE, &[
        change("POST", LeaderBarrier, Transfer, &[], "Replaces the data of volumes with backups of one instant, and restarts their tasks. Returns the first volume.",
            |call| Box::pin(backups::restore(call.api, call.request))).returns::<api::VolumeInfo>().query(&[
                Field("name", Text, "The id of a group, an app, a job, a volume or a backup. Separate several shared volumes with commas."),
                AT,
                Field("into", Text, "Another app or volume that gets the data."),
                Field("to", Text, "The id of the agent that gets it. It is required if the current one is lost."),
            ]),
    ]),
    Route::new(Volumes, "/v1/backups/download", VISIBLE, &[
        change("POST", LeaderBarrier, Transfer, &[], "Sends a file of a backup, or a tar archive of a directory.",
            |call| Box::pin(backups::download(call.api, call.request))).sends("application/octet-stream").query(&[
                NAME,
                AT,
                Field("path", Text, "Begins with the name of the volume; without it, everything."),
                Field("dump", Flag, "Sends the app's dump instead."),
            ]),
    ]),
];
