//! Waits for queued backups, and sums up their state.

use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use api::{BackupState, BackupStatus, BackupSubjectInfo, BackupSummary};
use base::time::Timestamp;
use client::MasterClient;

use crate::output::table::age;
use crate::output::terminal;

pub const POLL: Duration = Duration::from_millis(200);

/// Waits for the queued backups of a volume or a group that is about to be deleted, and fails if one of them does.
pub(crate) async fn await_queued(master: &MasterClient, path: &str) -> anyhow::Result<()> {
    // The caller's token may not allow the list.
    let Ok(mut status) = master.get::<BackupStatus>("/v1/backups").await else { return Ok(()) };
    let mut queued = status.subjects.clone();
    queued.retain(|subject| {
        subject.state() == BackupState::Pending && Path::new(&subject.name).starts_with(path)
    });
    for BackupSubjectInfo { kind, name, task_id, .. } in queued {
        terminal::print_error(&format!("waiting for the {kind} backup of {name}"));
        let is_same =
            |now: &&BackupSubjectInfo| now.name == name && now.kind == kind && now.task_id == task_id;
        while status.subjects.iter().filter(is_same).any(|now| now.state() == BackupState::Pending) {
            tokio::time::sleep(POLL).await;
            status = master.get("/v1/backups").await?;
        }
        if let Some(failure) = status.subjects.iter().find(is_same).and_then(|now| now.failure.as_ref()) {
            bail!(
                "nothing was deleted, since the backup of {name} has failed: {failure}. Repeat the command to delete without it"
            );
        }
    }
    Ok(())
}

/// Returns the line about backups in `clusterctl status`.
pub(crate) fn summary_line(summary: &BackupSummary, now: Timestamp) -> String {
    let last = match summary.succeeded_at {
        _ if !summary.enabled => "off".to_owned(),
        None => "none yet".to_owned(),
        at => format!("at most {} old", age(at, now)),
    };
    match summary.unprotected {
        0 => format!("backups: {last}"),
        count => format!(
            "backups: {last}; volumes without one: {count} ({})",
            summary.unprotected_names.join(", ")
        ),
    }
}
