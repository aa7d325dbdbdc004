//! Creates the first master of a lost cluster from the repository of its scheduled backups.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, ensure};
use backups::{Repository, Watch};
use base::cold::ColdCollect;
use base::time::Timestamp;
use commands::backup_target;
use commands::output::terminal;
use master::backup::BackupHeader;
use master::recovery::{self, NewCluster, RestoredKeys};
use master::volumes::backups::{RestoreMode, restored_cluster};
use spec::backups::{BackupSnapshot, BackupSubject, KEYS_FILE, STATE_FILE};
use state::correct_dates;

/// Returns the mode that the flags `--rehearse` and `--state-only` choose.
pub fn mode(rehearses: bool, is_state_only: bool) -> RestoreMode {
    match (rehearses, is_state_only) {
        (true, _) => RestoreMode::Rehearsal,
        (_, true) => RestoreMode::StateOnly,
        _ => RestoreMode::LostCluster,
    }
}

/// Says what follows a restore.
pub fn next(mode: RestoreMode) -> &'static str {
    match mode {
        RestoreMode::LostCluster => {
            "Volumes and uploads are restored as agents join, and apps wait for them: `clusterctl backups` shows the progress."
        }
        RestoreMode::Rehearsal => {
            "This is a rehearsal. Volumes and uploads are restored as agents join: `clusterctl backups` shows the progress. All \
             apps are suspended until you scale or deploy them."
        }
        RestoreMode::StateOnly => {
            "Apps wait for the agents that have their volumes. If this master has a new address, set it as `masters` in \
             /etc/gantry/agent.conf on their machines, and restart gantry-agent there."
        }
    }
}

/// Writes the data directory of the master `name`.
pub fn restore(
    location: &str,
    at: Option<Timestamp>,
    mode: RestoreMode,
    dir: &Path,
    name: &str,
    epoch_min: u32,
) -> anyhow::Result<(BackupHeader, NewCluster)> {
    let mut target = backup_target::with_credentials(location)?;
    let mut repository = Repository::new(&target, Watch::default())?;
    let password = backup_target::password(false)?;
    target.key = repository.unlock(&password, false)?;
    let mut snapshots = repository.snapshots()?;
    if let Some(latest) = correct_dates(&mut snapshots, system::clock::now(), None).pop() {
        terminal::print_error(&format!(
            "warning: some backups are dated in the future, up to {}, and count as older. If the clock of this machine is wrong, \
             correct it, and restore again",
            latest.misdated.unwrap_or(latest.at)
        ));
    }
    let snapshot = choose(snapshots, at)?;
    let opened = repository.snapshot(&snapshot.id)?;
    let mut files = [Vec::new(), Vec::new()];
    for (name, content) in [STATE_FILE, KEYS_FILE].into_iter().zip(&mut files) {
        opened.write_path(name, content).with_context(|| {
            format!("cannot read the backup of {}; --at takes an earlier one", snapshot.at)
        })?;
    }
    let (backup, keys) = restored_cluster(&snapshot, files, target, &password, at.is_some(), mode)?;
    let epoch_min = epoch_min.max(recovery::epoch_at(system::clock::now()));
    Ok(recovery::restore(backup.as_slice(), dir, name, epoch_min, RestoredKeys::Known(keys))?)
}

fn choose(mut snapshots: Vec<BackupSnapshot>, at: Option<Timestamp>) -> anyhow::Result<BackupSnapshot> {
    snapshots.retain(|snapshot| {
        snapshot.subject == BackupSubject::Cluster && at.is_none_or(|at| snapshot.at <= at)
    });
    // The latest may be that of an empty cluster, which somebody has pointed at the target after the loss.
    let clusters: BTreeMap<_, _> =
        snapshots.iter().map(|snapshot| (snapshot.origin.split('.').next(), snapshot.at)).cold_collect();
    let choices: String = clusters
        .iter()
        .map(|(id, at)| format!("\n  --at {at} for the cluster {}", id.unwrap_or_default()))
        .collect();
    ensure!(
        at.is_some() || clusters.len() < 2,
        "the repository has backups of several clusters. Choose one:{choices}"
    );
    snapshots.pop().context("the repository has no backup of a cluster, or none from that time")
}
