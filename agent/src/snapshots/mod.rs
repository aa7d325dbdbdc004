//! Snapshots of volumes that tasks use: what a power cut would leave of them. Changed files are copied while the tasks run, and
//! once more while `freezer` pauses them. The result is a directory, or what `mirror_calls` sends to a mirror.

pub(crate) mod freezer;
pub(crate) mod mirror_calls;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use blobs::Capture;
use futures_util::future::BoxFuture;
use spec::task::volumes::VolumeKey;
use tokio::runtime::Handle;
use tokio::time::timeout;
use transfer::{TransferBody, TransferResult};

use self::freezer::{Freezer, TaskGroups};
use crate::host::free_space::SpaceNeed;
use crate::options::ShimCommand;
use crate::storage::data_dir::DataDir;
use crate::storage::volumes::ScratchDir;

/// How long a snapshot waits for tasks that are starting, and for Docker. Other starts wait behind it.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// A pass with reflinks that takes less leaves too few dirty pages to be worth another one.
const SHORT_PASS: Duration = Duration::from_millis(20);
/// No task is frozen if a pass would take this many times the budget. It is faster while tasks don't compete with it.
const HOPELESS_FACTOR: f32 = 1.5;

/// Finds the tasks that have processes and one of these volumes.
pub(crate) type FindUsers =
    dyn Fn(Vec<VolumeKey>) -> BoxFuture<'static, io::Result<TaskGroups>> + Send + Sync;

/// Takes the snapshots of one agent.
#[derive(Clone)]
pub(crate) struct Snapshots {
    pub(crate) disk: Arc<DataDir>,
    pub(crate) freezer: Arc<Freezer>,
    pub(crate) shim: ShimCommand,
    pub(crate) find_users: Arc<FindUsers>,
}

/// A snapshot with a directory for each volume. It is deleted when this is dropped.
#[derive(Debug)]
pub(crate) struct SnapshotDirectory {
    path: PathBuf,
    _scratch: ScratchDir,
}

impl SnapshotDirectory {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// The instant of a snapshot, and for how long tasks were frozen from then on.
struct Pause {
    began_at: Instant,
    length: Duration,
}

impl Snapshots {
    /// Takes snapshots of several copies at one instant.
    pub(crate) async fn directories(
        &self,
        keys: &[VolumeKey],
        pause_max: Duration,
    ) -> io::Result<Vec<SnapshotDirectory>> {
        let snapshots = self.clone();
        let keys = keys.to_vec();
        tokio::task::spawn_blocking(move || snapshots.write_directories(&keys, pause_max)).await?
    }

    /// Answers with a tar archive of a snapshot.
    pub(crate) async fn pack(&self, key: &VolumeKey, pause_millis_max: u64) -> TransferResult {
        let pause_max = Duration::from_millis(pause_millis_max);
        let snapshot = self.directories(std::slice::from_ref(key), pause_max).await?.remove(0);
        Ok(TransferBody::written_by(move |out| blobs::pack_tar(snapshot.path(), out)))
    }

    fn write_directories(
        &self,
        keys: &[VolumeKey],
        pause_max: Duration,
    ) -> io::Result<Vec<SnapshotDirectory>> {
        let begun = keys.iter().map(|key| self.disk.volumes().begin_capture(key, None));
        let (mut captures, staging): (Vec<_>, Vec<_>) = begun.collect::<io::Result<_>>()?;
        self.capture(keys, &mut captures, pause_max)?;
        let written = captures.into_iter().zip(staging).map(|(capture, scratch)| {
            let path = scratch.path().join("snapshot");
            capture.into_directory(&path)?;
            Ok(SnapshotDirectory { path, _scratch: scratch })
        });
        written.collect()
    }

    /// Runs all passes of the captures of these volumes. Blocks.
    fn capture(
        &self,
        keys: &[VolumeKey],
        captures: &mut [Capture],
        pause_max: Duration,
    ) -> io::Result<Pause> {
        let volumes = self.disk.volumes();
        for (bytes, files) in captures.iter().map(Capture::needed_space) {
            volumes.check_room(SpaceNeed { bytes, files })?;
        }
        let admit = |bytes| volumes.check_room(SpaceNeed { bytes, files: 1 });
        let has_reflinks = captures.iter().all(Capture::has_reflinks);
        let mut before = Duration::MAX;
        loop {
            let began_at = Instant::now();
            captures.iter_mut().try_for_each(|capture| capture.live_pass(&admit))?;
            let took = began_at.elapsed();
            // Each pass has to halve the time, so there are only a few.
            if took < if has_reflinks { SHORT_PASS } else { pause_max } || took > before / 2 {
                break;
            }
            before = took;
        }
        let repeated_time: Duration = captures.iter().map(Capture::repeated_time).sum();
        let is_hopeless = repeated_time > pause_max.mul_f32(HOPELESS_FACTOR);
        let files = captures.iter().map(Capture::entry_count).sum();
        let last_pass =
            |deadline| captures.iter_mut().try_for_each(|capture| capture.last_pass(deadline, &admit));
        self.while_frozen(keys, pause_max, is_hopeless, last_pass).map_err(|error| match error.kind() {
            ErrorKind::TimedOut => over_budget(pause_max, has_reflinks, files),
            _ => error,
        })
    }

    /// Does `work` while no task can write to these volumes. It gets a deadline if any is frozen. `is_hopeless`: it would miss that.
    fn while_frozen(
        &self,
        keys: &[VolumeKey],
        budget: Duration,
        is_hopeless: bool,
        work: impl FnOnce(Option<Instant>) -> io::Result<()>,
    ) -> io::Result<Pause> {
        let _no_starts = wait("a task of the volume is still starting", self.freezer.block_starts(keys))?;
        let find_users = || wait("Docker does not answer", (self.find_users)(keys.to_vec()))?;
        let interrupted = || try_again("a task of the volume has started or stopped during the snapshot");
        let users = find_users()?;
        let mut pause = Pause { began_at: Instant::now(), length: Duration::ZERO };
        if users.is_empty() {
            work(None)?;
        } else if is_hopeless {
            return Err(ErrorKind::TimedOut.into());
        } else {
            let freeze = self.freezer.freeze(&users, budget, self.disk.root(), &self.shim)?;
            let deadline = freeze.began_at + budget;
            let is_frozen = users.values().all(|cgroup| cgroup.wait_until_frozen(deadline));
            let done = if is_frozen { work(Some(deadline)) } else { Err(interrupted()) };
            let has_held = users.values().all(|cgroup| cgroup.is_set_frozen());
            pause = Pause { began_at: freeze.began_at, length: freeze.began_at.elapsed() };
            if pause.length >= budget {
                return Err(ErrorKind::TimedOut.into());
            }
            if !has_held {
                return Err(interrupted());
            }
            done?;
        }
        // Docker may carry out a start that the agent has given up.
        if find_users()?.keys().all(|task| users.contains_key(task)) { Ok(pause) } else { Err(interrupted()) }
    }
}

fn wait<T>(otherwise: &str, future: impl Future<Output = T>) -> io::Result<T> {
    Handle::current().block_on(timeout(WAIT_MAX, future)).map_err(|_| try_again(otherwise))
}

/// Returns an error after which the same snapshot may succeed.
pub(crate) fn try_again(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, reason)
}

fn over_budget(budget: Duration, has_reflinks: bool, files: usize) -> io::Error {
    let remedy = match has_reflinks {
        true => "use a faster disk or fewer files",
        false => {
            "put the agent's data directory on XFS or btrfs, where changed files need not be read meanwhile"
        }
    };
    io::Error::other(format!(
        "the snapshot of {files} files would pause its tasks for more than {} ms: allow more with `--max-pause`, or {remedy}",
        budget.as_millis()
    ))
}
