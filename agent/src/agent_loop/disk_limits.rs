//! Measures the sandboxes of running tasks and reports those that exceed the `disk` of their app. A measurement reads a
//! directory tree for each task, so one thread measures the sandboxes in turn, and then pauses for much longer than that took.
//! When the disk has become nearly full, the agent finds the app or job that takes the most space.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Instant;

use base::ids::TaskId;
use system::disk_space::{DISK_HEADROOM, DiskPressure, DiskSpace};
use tokio::sync::mpsc::Sender;
use tracing::{debug, warn};

use super::AgentLoop;
use super::operations::AgentEvent;
use crate::sandbox::{ConfinedDir, log};
use fs_tree::confined_dir::{DiskUsage, MEASURED_LEVELS_MAX};

/// Shortest pause, in intervals of maintenance: 15 s by default, as with Mesos'
/// `--container_disk_watch_interval`.
const PAUSE_INTERVALS: u32 = 3;
/// Shortest pause, in durations of the measurement: it takes at most 2 % of the time.
const PAUSE_FACTOR: u32 = 50;

/// An app or a job is named when the disk is nearly full if it takes at least this part of the disk.
const NAMED_DIVISOR: u64 = 10;

const MIB: u64 = 1 << 20;

impl AgentLoop {
    /// Measures all sandboxes with a limit, if the last measurement was long enough ago.
    pub(super) fn check_disk_limits(&self) {
        let next = self.next_disk_check.clone();
        let is_due = next.try_lock().is_some_and(|next| next.is_none_or(|next| next <= Instant::now()));
        if !is_due || !self.options.disk_limits {
            return;
        }
        let limited = self.core.disk_limits_mib().map(|(task, mib)| (task.clone(), mib));
        let (disk, limited) = (self.disk.clone(), limited.collect::<Vec<_>>());
        if limited.is_empty() {
            return;
        }
        let (events, pause) = (self.operations.events(), self.maintenance_timer.period() * PAUSE_INTERVALS);
        // A measurement that a hung disk holds up must not be waited for when the agent ends.
        let measuring = std::thread::Builder::new().name("disk-limits".to_owned()).spawn(move || {
            let Some(mut next) = next.try_lock() else { return };
            let began = Instant::now();
            for (task, limit_mib) in limited {
                let sandbox = disk.sandboxes().path(&task);
                let files_bytes = disk.volumes().bytes_of_files(&task, limit_mib.saturating_mul(MIB));
                report_excess(&events, task, &sandbox, files_bytes, limit_mib);
            }
            *next = Some(Instant::now() + pause.max(began.elapsed() * PAUSE_FACTOR));
        });
        if let Err(error) = measuring {
            debug!(%error, "sandboxes not measured: starting a thread failed");
        }
    }

    /// Finds out whose tasks take the most of the agent's disk, if it is nearly full.
    pub(super) fn find_largest_disk_user(&self) {
        let (disk, events) = (self.disk.clone(), self.operations.events());
        let tasks = self.core.disk_users();
        let tasks: Vec<_> = tasks.map(|(task, volumes)| (task.clone(), volumes)).collect();
        // As above.
        let measuring = std::thread::Builder::new().name("disk-user".to_owned()).spawn(move || {
            let Ok(space) = DiskSpace::of(disk.root()) else { return };
            // It may be the disk with Docker's images that is nearly full.
            if space.pressure(DISK_HEADROOM, true) != DiskPressure::Critical {
                return;
            }
            let directories = tasks.iter().flat_map(|(task, volumes)| {
                let owner = task.instance.owner.path();
                [(owner.clone(), disk.sandboxes().path(task)), (owner, disk.volumes().path(volumes))]
            });
            if let Some(user) = largest_user(directories, space.total_bytes) {
                warn!(dir = %disk.root().display(), "the disk is nearly full: {user}");
                let _ = events.blocking_send(AgentEvent::DiskUserFound(user));
            }
        });
        if let Err(error) = measuring {
            debug!(%error, "the largest user of the disk is not known: starting a thread failed");
        }
    }
}

/// Describes the app or job whose directories take the most, if that is a large part of the disk with `disk_bytes`.
fn largest_user(directories: impl Iterator<Item = (String, PathBuf)>, disk_bytes: u64) -> Option<String> {
    let mut used: BTreeMap<String, u64> = BTreeMap::new();
    for (owner, directory) in directories {
        // Most tasks have no volumes.
        let usage = ConfinedDir::open(&directory).and_then(|directory| directory.disk_usage(disk_bytes));
        *used.entry(owner).or_default() += usage.unwrap_or_default().bytes;
    }
    let (owner, bytes) = used.into_iter().max_by_key(|(_, bytes)| *bytes)?;
    (bytes >= disk_bytes / NAMED_DIVISOR).then(|| format!("{owner} takes {} MiB of it", bytes / MIB))
}

/// Returns why a sandbox breaks its limit; `None` if it does not. What lies too deep to be measured could take any space, so
/// that counts as too much.
fn excess(usage: DiskUsage, limit_bytes: u64, limit_mib: u64) -> Option<String> {
    if usage.bytes > limit_bytes {
        return Some(format!("its sandbox takes more than {limit_mib} MiB (`disk` of the app)"));
    }
    let too_deep = format!(
        "its sandbox has more than {MEASURED_LEVELS_MAX} nested directories, so `disk` of the app cannot be checked"
    );
    usage.is_too_deep.then_some(too_deep)
}

/// Reports the sandbox if it breaks its limit. Logs do not count as far as the agent rotates them. The task's writable
/// `files` outside the sandbox, which take `files_bytes`, count.
fn report_excess(
    events: &Sender<AgentEvent>,
    task: TaskId,
    sandbox: &Path,
    files_bytes: u64,
    limit_mib: u64,
) {
    let limit = limit_mib.saturating_mul(MIB).saturating_add(log::allowed_bytes(sandbox));
    match ConfinedDir::open(sandbox).and_then(|sandbox| sandbox.disk_usage(limit)) {
        Ok(mut usage) => {
            usage.bytes = usage.bytes.saturating_add(files_bytes);
            if let Some(reason) = excess(usage, limit, limit_mib) {
                // If the agent loop has ended, the next agent measures again.
                let _ = events.blocking_send(AgentEvent::DiskLimitExceeded(task, reason));
            }
        }
        Err(error) => debug!(%task, %error, "measuring a sandbox failed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_app_that_takes_the_most_of_a_disk_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let directories = [("/web", "a", 1), ("/filler", "b", 2), ("/web", "c", 0), ("/filler", "d", 2)];
        let directories = directories.map(|(owner, name, mib)| {
            let directory = dir.path().join(name);
            std::fs::create_dir(&directory).unwrap();
            std::fs::write(directory.join("file"), vec![1; mib << 20]).unwrap();
            (owner.to_owned(), directory)
        });
        let absent = ("/db".to_owned(), dir.path().join("absent"));
        let largest =
            |disk_bytes| largest_user(directories.iter().cloned().chain([absent.clone()]), disk_bytes);
        assert_eq!(largest(40 * MIB).as_deref(), Some("/filler takes 4 MiB of it"));
        assert_eq!(largest(50 * MIB), None, "something else fills the disk");
    }

    #[test]
    fn a_sandbox_breaks_its_limit_by_its_size_or_its_depth() {
        for (bytes, is_too_deep, expected) in [
            (5 * MIB, false, None),
            (5 * MIB + 1, false, Some("takes more than 5 MiB")),
            (0, true, Some("has more than 128 nested directories")),
        ] {
            let reason = excess(DiskUsage { bytes, is_too_deep, ..DiskUsage::default() }, 5 * MIB, 5);
            assert_eq!(reason.is_some(), expected.is_some(), "{reason:?}");
            assert!(reason.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
