//! Deletes sandboxes of ended tasks: too old ones, surplus ones, and more of them while the disk is short of
//! space. [`SandboxRetention`] decides which. One sandbox at a time is deleted, on a thread of its own, since a disk may
//! hang. A disk may also wait for each directory that is removed, so a sandbox with very many directories takes turns with
//! others. The secrets in a sandbox are deleted as soon as its task has ended. A restarted agent goes on where the last one
//! has stopped.

use std::collections::{BTreeSet, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use system::clock;
use system::disk_space::{DiskPressure, DiskSpace};
use tokio::sync::oneshot;
use tracing::{debug, error, info, warn};

use crate::host::reserve_files::ReserveFiles;
use crate::launch::rights;
use crate::runtimes::docker::remove_if_denied;
use crate::sandbox::Sandboxes;
use crate::sandbox::retention::SandboxRetention;
use crate::storage::data_dir::DataDir;
use crate::task::RuntimeError;

/// Longest time between two measurements of the free space. It is also measured after each ended task.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which a sandbox that could not be deleted is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// Longest time for which one sandbox is deleted before other work has its turn. A sandbox with 60,000 nested directories took
/// 35 s.
const TURN: Duration = Duration::from_secs(1);
/// How often a part of a launch is repeated for lack of space, each time after sandboxes were deleted for it.
const REPEATS_MAX: usize = 16;
/// Shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// The file with the [`DeletionCheckpoint`], in the agent's data directory.
const CHECKPOINT_FILE: &str = "sandbox-deletions.json";

/// What the agent loop tells the collector. Sandboxes are named after their tasks
/// ([`task_key`](crate::task::task_key::task_key)).
#[derive(Debug)]
pub(super) enum SandboxChange {
    /// The task has ended.
    Ended { sandbox: String, ended_at: Timestamp, app_has_left: bool },
    /// The task of a job that has just ended has failed.
    Failed { sandbox: String },
    /// The task is running, although no checkpoint said so.
    Found { sandbox: String },
    /// A launch has found no space in this directory, for a file of so many bytes if that is known. The answer says whether a
    /// sandbox was deleted for it.
    NoSpace { dir: PathBuf, bytes: Option<u64>, deleted: oneshot::Sender<bool> },
}

/// Repeats a part of a launch that finds no space in `dir`, each time after sandboxes of ended tasks were deleted.
pub(super) async fn with_room<T, F>(
    collector: Option<&Sender<SandboxChange>>,
    dir: Option<&Path>,
    mut part: impl FnMut() -> F,
) -> Result<T, RuntimeError>
where
    F: Future<Output = Result<T, RuntimeError>>,
{
    for _ in 0..REPEATS_MAX {
        let ended = part().await;
        let (Err(RuntimeError::NoSpace { bytes, .. }), Some(collector), Some(dir)) = (&ended, collector, dir)
        else {
            return ended;
        };
        let (deleted, answer) = oneshot::channel();
        let change = SandboxChange::NoSpace { dir: dir.to_owned(), bytes: *bytes, deleted };
        if collector.send(change).is_err() || !answer.await.unwrap_or(false) {
            return ended;
        }
    }
    part().await
}

/// What a restarted agent cannot see from the names and times of sandboxes.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct DeletionCheckpoint {
    /// Apps whose last task on this agent was ended by the leader, by their names in those of their sandboxes.
    left_apps: BTreeSet<String>,
    /// Sandboxes whose deletion has begun.
    begun: BTreeSet<String>,
}

/// The collector of one agent.
#[derive(Debug)]
pub(super) struct SandboxCollector {
    sandboxes: Sandboxes,
    retention: SandboxRetention,
    reserve: Option<Arc<ReserveFiles>>,
    /// A directory on the disk.
    dir: PathBuf,
    /// The socket of the Engine that deletes what the agent may not, if it is not the usual one.
    pub(super) docker_socket: Option<PathBuf>,
    /// Share of the disk that has to stay free.
    headroom: f64,
    /// Whether the last measurement was [`DiskPressure::Critical`].
    is_critical: bool,
    /// Launches that wait for space. Space that is freed for one launch is for all of them.
    launches: Vec<oneshot::Sender<bool>>,
    /// Free space at which these launches are repeated, in bytes.
    bytes_for_launches: u64,
    /// Whether a sandbox was deleted for these launches.
    has_deleted: bool,
    /// Longest time for which one sandbox is deleted at once: [`TURN`], except in tests.
    turn: Duration,
    /// Sandboxes that are deleted in part.
    unfinished: VecDeque<String>,
    /// Whether the last turn was that of an unfinished deletion.
    has_continued: bool,
    /// Sandboxes that could not be deleted, with the time of the attempt.
    undeleted: VecDeque<(Instant, String)>,
    /// What [`CHECKPOINT_FILE`] contains.
    saved: DeletionCheckpoint,
    warned_at: Option<Instant>,
}

impl SandboxCollector {
    /// Creates the collector; `ended` are the names of sandboxes whose tasks have ended in an earlier run.
    pub(super) fn new(disk: &DataDir, headroom: f64, ended: impl Iterator<Item = String>) -> Self {
        // Without the file, all sandboxes are kept like those of apps that are still there.
        let saved = std::fs::read(disk.root().join(CHECKPOINT_FILE)).unwrap_or_default();
        let saved: DeletionCheckpoint = serde_json::from_slice(&saved).unwrap_or_default();
        let (mut retention, mut unfinished) = (SandboxRetention::default(), VecDeque::new());
        for sandbox in ended {
            if saved.begun.contains(&sandbox) {
                unfinished.push_back(sandbox);
            } else if let Some(ended_at) = disk.sandboxes().ended_at(&sandbox) {
                retention.keep(sandbox, ended_at, false);
            }
        }
        retention.restore_left_apps(&saved.left_apps);
        Self {
            sandboxes: disk.sandboxes().clone(),
            retention,
            reserve: disk.reserve().cloned(),
            dir: disk.root().to_owned(),
            docker_socket: None,
            headroom,
            is_critical: false,
            launches: Vec::new(),
            bytes_for_launches: 0,
            has_deleted: false,
            turn: TURN,
            unfinished,
            has_continued: false,
            undeleted: VecDeque::new(),
            saved,
            warned_at: None,
        }
    }

    /// Deletes sandboxes until the disk can be written again.
    pub(super) fn make_room(&mut self) {
        while self.measure().1 == DiskPressure::Critical && self.delete_next() {}
    }

    /// Starts the thread. It ends when the sender is dropped.
    pub(super) fn start(mut self) -> std::io::Result<Sender<SandboxChange>> {
        let (sender, changes) = channel();
        std::thread::Builder::new().name("sandboxes".to_owned()).spawn(move || self.run(&changes))?;
        Ok(sender)
    }

    fn run(&mut self, changes: &Receiver<SandboxChange>) {
        // The agent may have stopped before it could delete them.
        let ended = self.retention.sandboxes().chain(&self.unfinished);
        ended.for_each(|sandbox| self.delete_secrets(sandbox));
        loop {
            // Changes come first, so that no sandbox of a running task is deleted.
            while let Ok(change) = changes.try_recv() {
                self.apply(change);
            }
            self.retry_undeleted(RETRY_INTERVAL);
            self.save();
            if self.delete_for_launches() || self.delete_next() {
                continue;
            }
            if let Some(Err(error)) = self.reserve.as_ref().map(|reserve| reserve.refill()) {
                debug!(%error, "the agent's reserve for a full disk is not complete");
            }
            match changes.recv_timeout(CHECK_INTERVAL) {
                Ok(change) => self.apply(change),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn apply(&mut self, change: SandboxChange) {
        match change {
            SandboxChange::Ended { sandbox, ended_at, app_has_left } => {
                // A task that was killed before its launch has no sandbox.
                if self.sandboxes.mark_ended(&sandbox, ended_at) {
                    self.delete_secrets(&sandbox);
                    self.retention.keep(sandbox, ended_at, app_has_left);
                }
            }
            SandboxChange::Failed { sandbox } => self.retention.prefer(sandbox),
            SandboxChange::Found { sandbox } => {
                self.undeleted.retain(|(_, kept)| *kept != sandbox);
                self.unfinished.retain(|kept| *kept != sandbox);
                self.retention.forget(&sandbox);
            }
            SandboxChange::NoSpace { dir, bytes, deleted } => self.add_launch(&dir, bytes, deleted),
        }
    }

    /// Writes [`CHECKPOINT_FILE`] if something has changed.
    fn save(&mut self) {
        let undeleted = self.undeleted.iter().map(|(_, sandbox)| sandbox);
        let next = DeletionCheckpoint {
            left_apps: self.retention.left_apps().cloned().collect(),
            begun: self.unfinished.iter().chain(undeleted).cloned().collect(),
        };
        let Some(reserve) = self.reserve.as_ref().filter(|_| next != self.saved) else { return };
        let json = serde_json::to_vec(&next).map_err(std::io::Error::from);
        match json.and_then(|json| reserve.write(&self.dir.join(CHECKPOINT_FILE), &json, false)) {
            Ok(()) => self.saved = next,
            Err(error) => {
                debug!(%error, "writing which sandboxes are deleted failed; it will be tried again")
            }
        }
    }

    fn delete_secrets(&self, sandbox: &str) {
        if let Err(error) = rights::delete_secrets(&self.sandboxes, sandbox) {
            error!(sandbox, %error, "deleting the secrets of an ended task failed");
        }
    }

    /// Deletes the next sandbox that has to go; returns whether there was one.
    fn delete_next(&mut self) -> bool {
        let (before, pressure) = self.measure();
        self.delete(before, pressure)
    }

    /// Lets a launch wait until its file of `bytes` fits. If the size is not known, the launch waits until twice as much space
    /// as now is free: a launch that needs much more would otherwise be repeated after each deleted sandbox. Nothing is
    /// deleted if that would not help: if `dir` is on another disk than the sandboxes, or if the file would not fit even then.
    fn add_launch(&mut self, dir: &Path, bytes: Option<u64>, deleted: oneshot::Sender<bool>) {
        let disk_of = |dir: &Path| std::fs::metadata(dir).map(|metadata| metadata.dev()).ok();
        let free_bytes = self.space().free_bytes;
        let missing = bytes.map_or(0, |bytes| bytes.saturating_sub(free_bytes));
        if disk_of(dir) != disk_of(&self.dir) || !self.can_free(missing) {
            // The launch may have been cancelled.
            let _ = deleted.send(false);
            return;
        }
        if self.launches.is_empty() {
            self.bytes_for_launches = bytes.unwrap_or(free_bytes.saturating_mul(2));
            self.has_deleted = false;
        }
        self.bytes_for_launches = self.bytes_for_launches.max(bytes.unwrap_or(0));
        self.launches.push(deleted);
    }

    /// Whether the sandboxes that go before the newest few of each app take so many bytes.
    fn can_free(&self, bytes: u64) -> bool {
        let mut missing = bytes;
        for sandbox in self.unfinished.iter().chain(self.retention.surplus()) {
            if missing == 0 {
                break;
            }
            missing = missing.saturating_sub(self.sandboxes.disk_usage(sandbox, missing));
        }
        missing == 0
    }

    /// Deletes the next sandbox for the launches that wait for space, and returns true; or answers the launches if there is
    /// enough space, or no sandbox left that may be deleted. As without launches, the newest few sandboxes of each app are
    /// deleted only while the disk is nearly full: the artifacts of one app may be too large for any disk.
    fn delete_for_launches(&mut self) -> bool {
        if self.launches.is_empty() {
            return false;
        }
        let (space, pressure) = self.measure();
        let has_room = space.free_bytes >= self.bytes_for_launches
            && space.pressure(self.headroom, true) != DiskPressure::Critical;
        if !(self.has_deleted && has_room) && self.delete(space, pressure.max(DiskPressure::Low)) {
            self.has_deleted = true;
            return true;
        }
        for launch in self.launches.drain(..) {
            let _ = launch.send(self.has_deleted);
        }
        false
    }

    /// Deletes the next sandbox that has to go under this pressure, or a part of it; returns whether there was one.
    fn delete(&mut self, before: DiskSpace, pressure: DiskPressure) -> bool {
        let Some(sandbox) = self.next_deletion(pressure) else { return false };
        let removed = self.sandboxes.remove_within(&sandbox, self.turn).or_else(|error| {
            let dir = self.sandboxes.of_container(&sandbox);
            remove_if_denied(self.docker_socket.as_deref(), &dir, error).map(|()| true)
        });
        match removed {
            Ok(true) => debug!(sandbox, ?pressure, "deleted a sandbox"),
            Ok(false) => self.unfinished.push_back(sandbox),
            Err(error) => {
                info!(sandbox, %error, "deleting a sandbox failed; it will be tried again");
                self.undeleted.push_back((Instant::now(), sandbox));
            }
        }
        if pressure != DiskPressure::None {
            self.warn(before);
            if self.space().free_bytes <= before.free_bytes {
                self.sync();
            }
        }
        true
    }

    /// Returns the sandbox whose turn it is: unfinished ones take turns with those that have to go next.
    fn next_deletion(&mut self, pressure: DiskPressure) -> Option<String> {
        self.has_continued = !self.has_continued && !self.unfinished.is_empty();
        if !self.has_continued
            && let Some(sandbox) = self.retention.next_deletion(clock::now(), pressure)
        {
            return Some(sandbox);
        }
        self.unfinished.pop_front()
    }

    /// Goes on with sandboxes whose deletion has failed this long ago.
    fn retry_undeleted(&mut self, pause: Duration) {
        while self.undeleted.front().is_some_and(|(at, _)| at.elapsed() >= pause)
            && let Some((_, sandbox)) = self.undeleted.pop_front()
        {
            self.unfinished.push_back(sandbox);
        }
    }

    /// Some file systems (btrfs, XFS) count the space of deleted files as free only when they have written
    /// the deletion. Without this, the next measurement would cost further sandboxes.
    fn sync(&self) {
        let _measured_again_anyway = std::fs::File::open(&self.dir).map(rustix::fs::syncfs);
    }

    /// The space of the disk. If it cannot be measured, nothing is deleted for it.
    fn space(&self) -> DiskSpace {
        DiskSpace::of(&self.dir).unwrap_or_default()
    }

    fn measure(&mut self) -> (DiskSpace, DiskPressure) {
        let space = self.space();
        let pressure = space.pressure(self.headroom, self.is_critical);
        self.is_critical = pressure == DiskPressure::Critical;
        (space, pressure)
    }

    fn warn(&mut self, space: DiskSpace) {
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            let (free_mib, total_mib) = (space.free_bytes >> 20, space.total_bytes >> 20);
            warn!(
                dir = %self.dir.display(), free_mib, total_mib,
                "the disk is short of space: sandboxes of ended tasks are deleted before their time"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

    use super::*;
    use crate::core::tests::task;
    use crate::host::machine::tests::SmallDisk;
    use crate::task::task_key::task_key;

    /// Creates the sandbox of an ended task with 64 KiB of data.
    fn ended(disk: &DataDir, n: u32) -> String {
        let sandbox = disk.sandboxes().new_path(&task(n), false);
        disk.sandboxes().create(&sandbox, None).unwrap();
        fs::write(sandbox.join("data"), [1; 64 * 1024]).unwrap();
        let (name, at) = (task_key(&task(n)), clock::now().plus_millis(u64::from(n)));
        assert!(disk.sandboxes().mark_ended(&name, at));
        name
    }

    fn until(what: &str, reached: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !reached() {
            assert!(Instant::now() < deadline, "timed out: {what}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn the_secrets_of_ended_tasks_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, _) = DataDir::open(dir.path(), true).unwrap();
        let (earlier, now) = (ended(&disk, 1), ended(&disk, 2));
        let secrets = [1, 2].map(|n| disk.sandboxes().path(&task(n)).join(".secrets"));
        for directory in &secrets {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join("0"), "hunter2").unwrap();
        }
        let changes = SandboxCollector::new(&disk, 0.0, [earlier].into_iter()).start().unwrap();
        until("the agent deletes what an earlier run has left", || !secrets[0].exists());
        assert!(secrets[1].exists(), "its task runs");
        changes
            .send(SandboxChange::Ended { sandbox: now, ended_at: clock::now(), app_has_left: false })
            .unwrap();
        until("its task has ended", || !secrets[1].exists());
        assert_eq!(disk.sandboxes().names().unwrap().len(), 2);
    }

    #[test]
    fn the_oldest_sandboxes_go_until_there_is_room() {
        let small = SmallDisk::mount(c"size=1m");
        let (disk, _) = DataDir::open(small.path(), true).unwrap();
        let names: Vec<String> = (0..8).map(|n| ended(&disk, n)).collect();
        let left = || names.iter().filter(|name| disk.sandboxes().names().unwrap().contains(name)).count();
        let mut collector = SandboxCollector::new(&disk, 0.6, names.iter().cloned());
        assert_eq!(collector.measure().1, DiskPressure::Low);
        collector.make_room();
        assert_eq!(left(), 8, "only for writing");
        while collector.delete_next() {}
        // 0.6 MiB of 1 MiB are free with 6 sandboxes, apart from a few other files.
        assert!((5..=6).contains(&left()), "{}", left());
        assert!(!disk.sandboxes().names().unwrap().contains(&names[0]), "the oldest one went first");
        small.fill();
        collector.make_room();
        assert_eq!(left(), 0, "on a full disk also the newest");
    }

    #[tokio::test]
    async fn a_launch_without_space_is_repeated_after_older_sandboxes_are_deleted() {
        let small = SmallDisk::mount(c"size=2m");
        let (disk, _) = DataDir::open(small.path(), true).unwrap();
        let names: Vec<String> = (0..16).map(|n| ended(&disk, n)).collect();
        let collector = SandboxCollector::new(&disk, 0.0, names.iter().cloned()).start().unwrap();
        until("the reserve is complete", || {
            fs::read_dir(small.path().join("reserve")).is_ok_and(|files| files.count() >= 32)
        });
        let fetched = small.path().join("fetched");
        let fetch = |kib: usize| {
            let written = fs::write(&fetched, vec![1; kib * 1024]);
            if written.is_err() {
                fs::remove_file(&fetched).unwrap();
            }
            std::future::ready(
                written.map_err(|error| RuntimeError::of_io(&error, format!("fetching failed: {error}"))),
            )
        };
        let elsewhere = with_room(Some(&collector), Some(Path::new("/proc")), || fetch(700)).await;
        assert!(elsewhere.unwrap_err().is_lack_of_space());
        assert_eq!(disk.sandboxes().names().unwrap().len(), 16, "they are on another disk");
        with_room(Some(&collector), Some(small.path()), || fetch(700)).await.unwrap();
        let left = disk.sandboxes().names().unwrap();
        assert!(!left.contains(&names[0]) && left.contains(&names[15]), "{left:?}");
        let too_large = with_room(Some(&collector), Some(small.path()), || fetch(4096)).await;
        assert!(too_large.unwrap_err().is_lack_of_space(), "it ends when there is nothing left to delete");
        let left = disk.sandboxes().names().unwrap();
        assert_eq!(left.len(), 3, "the newest of the app stay: {left:?}");
    }

    #[test]
    fn nothing_is_deleted_for_a_file_that_does_not_fit_even_then() {
        let small = SmallDisk::mount(c"size=2m");
        let (disk, _) = DataDir::open(small.path(), true).unwrap();
        let names: Vec<String> = (0..16).map(|n| ended(&disk, n)).collect();
        let mut collector = SandboxCollector::new(&disk, 0.0, names.into_iter());
        let free = collector.space().free_bytes;
        // Each of the 13 sandboxes that may go has 64 KiB.
        for (kib, is_deleted) in [(14 * 64, false), (2 * 64, true)] {
            let (deleted, answer) = oneshot::channel();
            let bytes = Some(free + kib * 1024);
            collector.apply(SandboxChange::NoSpace { dir: small.path().to_owned(), bytes, deleted });
            while collector.delete_for_launches() {}
            assert_eq!(answer.blocking_recv(), Ok(is_deleted));
            assert_eq!(disk.sandboxes().names().unwrap().len(), if is_deleted { 14 } else { 16 });
        }
    }

    #[test]
    fn a_sandbox_that_could_not_be_deleted_is_tried_again() {
        let small = SmallDisk::mount(c"size=2m");
        let (disk, _) = DataDir::open(small.path(), true).unwrap();
        let name = ended(&disk, 1);
        let busy = disk.sandboxes().path(&task(1)).join("busy");
        fs::create_dir(&busy).unwrap();
        mount("gantry-test", &busy, "tmpfs", MountFlags::empty(), c"size=64k").unwrap();
        let mut collector = SandboxCollector::new(&disk, 0.0, [name].into_iter());
        let mut delete = |pause| {
            collector.retry_undeleted(pause);
            collector.delete(DiskSpace::default(), DiskPressure::Critical)
        };
        assert!(delete(RETRY_INTERVAL) && !delete(RETRY_INTERVAL), "not at once");
        assert_eq!(disk.sandboxes().names().unwrap().len(), 1);
        unmount(&busy, UnmountFlags::DETACH).unwrap();
        assert!(delete(Duration::ZERO));
        assert_eq!(disk.sandboxes().names().unwrap().len(), 0);
    }

    #[test]
    fn a_sandbox_that_takes_long_to_delete_takes_turns_with_others() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, _) = DataDir::open(dir.path(), true).unwrap();
        let (deep, other) = (ended(&disk, 1), ended(&disk, 2));
        let directories: PathBuf = ["d"; 50].iter().collect();
        fs::create_dir_all(disk.sandboxes().path(&task(1)).join(directories)).unwrap();
        disk.sandboxes().mark_ended(&deep, Timestamp::default());
        let mut collector = SandboxCollector::new(&disk, 0.0, [deep.clone(), other].into_iter());
        collector.turn = Duration::ZERO;
        let mut delete = || collector.delete(DiskSpace::default(), DiskPressure::Critical);
        let left = || disk.sandboxes().names().unwrap();
        assert!((0..10).all(|_| delete()));
        assert_eq!(left(), [deep], "it is older");
        while delete() {}
        assert_eq!(left(), [""; 0]);
    }

    #[test]
    fn a_restarted_agent_goes_on_with_deletions_and_knows_which_apps_have_left() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, _) = DataDir::open(dir.path(), true).unwrap();
        let names = [1, 2].map(|n| ended(&disk, n));
        let directories: PathBuf = ["d"; 50].iter().collect();
        fs::create_dir_all(disk.sandboxes().path(&task(1)).join(directories)).unwrap();
        let left = || disk.sandboxes().names().unwrap();
        let mut collector = SandboxCollector::new(&disk, 0.0, std::iter::empty());
        collector.turn = Duration::ZERO;
        for (sandbox, seconds) in names.iter().cloned().zip([2, 1]) {
            let ended_at = Timestamp::from_millis(clock::now().millis() - 1000 * seconds);
            collector.apply(SandboxChange::Ended { sandbox, ended_at, app_has_left: true });
        }
        assert!(collector.delete(DiskSpace::default(), DiskPressure::Low));
        collector.save();
        drop(collector);
        assert_eq!(left().len(), 2, "the first one is deleted in part");
        let mut next = SandboxCollector::new(&disk, 0.0, names.iter().cloned());
        while next.delete(DiskSpace::default(), DiskPressure::None) {}
        assert_eq!(left(), names[1..]);
        while next.delete(DiskSpace::default(), DiskPressure::Low) {}
        assert_eq!(left(), [""; 0], "the app has left, so its newest sandbox is not spared");
    }

    #[test]
    fn launches_that_wait_together_share_the_deleted_sandboxes() {
        let small = SmallDisk::mount(c"size=2m");
        let (disk, _) = DataDir::open(small.path(), true).unwrap();
        let names: Vec<String> = (0..16).map(|n| ended(&disk, n)).collect();
        fs::write(small.path().join("other"), vec![1; 700 * 1024]).unwrap();
        let mut collector = SandboxCollector::new(&disk, 0.0, names.into_iter());
        let answers = [(); 3].map(|()| {
            let (deleted, answer) = oneshot::channel();
            collector.apply(SandboxChange::NoSpace { dir: small.path().to_owned(), bytes: None, deleted });
            answer
        });
        while collector.delete_for_launches() {}
        assert_eq!(answers.map(|answer| answer.blocking_recv()), [Ok(true), Ok(true), Ok(true)]);
        // About a quarter of a MiB was free, and each sandbox has 64 KiB.
        let left = disk.sandboxes().names().unwrap().len();
        assert!((9..16).contains(&left), "{left}");
    }

    #[test]
    fn the_thread_keeps_what_runs_and_completes_the_reserve() {
        let small = SmallDisk::mount(c"size=1m");
        let (disk, _) = DataDir::open(small.path(), true).unwrap();
        let (running, ended) = (ended(&disk, 1), ended(&disk, 2));
        let collector = SandboxCollector::new(&disk, 0.1, [running.clone(), ended].into_iter());
        let changes = collector.start().unwrap();
        changes.send(SandboxChange::Found { sandbox: running.clone() }).unwrap();
        until("the reserve is complete", || {
            fs::read_dir(small.path().join("reserve")).is_ok_and(|files| files.count() >= 32)
        });
        small.fill();
        changes.send(SandboxChange::Found { sandbox: String::new() }).unwrap();
        until("the other sandbox is deleted", || disk.sandboxes().names().unwrap() == [running.clone()]);
    }
}
