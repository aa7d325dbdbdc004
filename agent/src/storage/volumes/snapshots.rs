//! Snapshots of volumes that tasks use: what a power cut would leave of them. Changed files are copied while the tasks run, and
//! once more while `freezer` pauses them. The result goes to an archive, a backup or a mirror.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use blobs::Capture;
use futures_util::future::BoxFuture;
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::SnapshotLimit;
use tokio::runtime::Handle;
use tokio::time::timeout;
use transfer::{TransferBody, TransferResult};

use super::freezer::{Freezer, TaskGroups};
use super::open_files::open_files;
pub(crate) use super::staging::ScratchDir;
use crate::host::free_space::SpaceNeed;
use crate::options::ShimCommand;
use crate::storage::data_dir::DataDir;
use crate::task::Runtime;

/// How long a snapshot waits for tasks that are starting, and for Docker. Other starts wait behind it.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// A pass with reflinks that takes less leaves too few dirty pages to be worth another one.
const SHORT_PASS: Duration = Duration::from_millis(20);
/// No task is frozen if a pass would take this many times the budget. It is faster while tasks don't compete with it.
const HOPELESS_FACTOR: f32 = 1.5;
/// How long the passes go on while tasks create files faster than a pause could copy them.
const BURST_MAX: Duration = Duration::from_secs(60);
/// Images that one snapshot may delete to make room.
const DELETED_IMAGES_MAX: usize = 50;
const SPACE_REMEDY: &str = "A snapshot copies the files that are changing: free some space, or put the agent's data directory on XFS \
                            or btrfs, where it needs none";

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
    /// It has the images that may make room.
    pub(crate) docker: Option<Arc<dyn Runtime>>,
}

/// The instant of a snapshot, and for how long tasks were frozen from then on.
pub(super) struct Pause {
    pub(super) began_at: Instant,
    pub(super) length: Duration,
    /// The limit that it has come close to.
    pub(super) strain: Option<SnapshotLimit>,
}

impl Snapshots {
    /// Answers with a tar archive of a snapshot. A stream cannot take a file back, so all files are staged.
    pub(crate) async fn pack(self, key: VolumeKey, pause_millis_max: u64) -> TransferResult {
        let stage = move || {
            let (capture, scratch) = self
                .disk
                .volumes()
                .begin_capture(&key, |source, staging| Capture::new(source, staging, None))?;
            let mut captures = vec![capture];
            self.capture(&[key], &mut captures, Duration::from_millis(pause_millis_max))?;
            captures.remove(0).into_directory(&scratch.path().join("snapshot")).map(|()| scratch)
        };
        let scratch = super::transfer_calls::blocking(stage).await?;
        Ok(TransferBody::written_by(move |out| blobs::pack_tar(&scratch.path().join("snapshot"), out)))
    }

    /// Takes a snapshot of a directory that only `writers` change. `begin` gets the staging directory. Blocks.
    pub(crate) fn of_tasks(
        &self,
        writers: TaskGroups,
        pause_max: Duration,
        begin: impl FnOnce(&Path) -> io::Result<Capture>,
    ) -> io::Result<(Capture, ScratchDir)> {
        system::files::make_dir(&self.disk.volumes().root, system::files::PRIVATE)?;
        let staging = self.disk.volumes().scratch()?;
        let mut capture = begin(staging.path())?;
        let own = Self {
            find_users: Arc::new(move |_| Box::pin(std::future::ready(Ok(writers.clone())))),
            ..self.clone()
        };
        own.capture(&[], std::slice::from_mut(&mut capture), pause_max)?;
        Ok((capture, staging))
    }

    /// Checks that the disk has room for the first pass of these captures.
    pub(super) fn check_room(&self, captures: &[Capture]) -> io::Result<()> {
        let needs = Vec::from_iter(captures.iter().map(Capture::needed_space));
        self.make_room(SpaceNeed {
            bytes: needs.iter().map(|need| need.0).sum(),
            files: needs.iter().map(|need| need.1).sum(),
        })
    }

    /// Refuses what would fill the disk, but only after deleting the unused images on it.
    fn make_room(&self, need: SpaceNeed) -> io::Result<()> {
        let volumes = self.disk.volumes();
        let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
        for _ in 0..DELETED_IMAGES_MAX {
            let is_beside = |docker: &&Arc<dyn Runtime>| {
                docker.storage_dirs().first().is_some_and(|images| device(images) == device(&volumes.root))
            };
            let Some(docker) =
                self.docker.as_ref().filter(|_| volumes.check_room(need).is_err()).filter(is_beside)
            else {
                break;
            };
            // With the whole disk as the headroom, one image goes however much is free.
            if wait("Docker does not answer", docker.free_disk(1.0)).is_err() {
                break;
            }
        }
        volumes.check_room(need).map_err(|error| match error.kind() {
            ErrorKind::StorageFull => io::Error::new(error.kind(), format!("{error}. {SPACE_REMEDY}")),
            _ => error,
        })
    }

    /// Runs all passes of the captures of these volumes. Blocks.
    pub(super) fn capture(
        &self,
        keys: &[VolumeKey],
        captures: &mut [Capture],
        pause_max: Duration,
    ) -> io::Result<Pause> {
        let volumes = self.disk.volumes();
        self.check_room(captures)?;
        let has_reflinks = captures.iter().all(Capture::has_reflinks);
        // Only the last pass needs to know for sure.
        let users = self.users(keys).ok();
        let (first_began_at, mut before) = (Instant::now(), Duration::MAX);
        let new_files_time =
            |captures: &[Capture]| captures.iter().map(Capture::new_files_time).sum::<Duration>();
        loop {
            let (began_at, open) = (Instant::now(), users.as_ref().and_then(open_files));
            for capture in &mut *captures {
                capture.set_open_files(open.clone());
                capture.live_pass(&|bytes| self.make_room(SpaceNeed { bytes, files: 1 }))?;
            }
            let took = began_at.elapsed();
            let is_short = took < if has_reflinks { SHORT_PASS } else { pause_max / 4 };
            // Each pass has to halve the time, so there are only a few. But none of the work is lost by keeping up with a burst of
            // new files, whereas a freeze in the middle of it would be futile.
            let is_in_burst =
                new_files_time(captures) > pause_max / 4 && first_began_at.elapsed() < BURST_MAX;
            if is_short || took > before / 2 && !is_in_burst {
                break;
            }
            before = took;
        }
        let repeated_time: Duration = captures.iter().map(Capture::repeated_time).sum();
        let is_hopeless = repeated_time.max(new_files_time(captures)) > pause_max.mul_f32(HOPELESS_FACTOR);
        let files = captures.iter().map(Capture::entry_count).sum();
        let last_pass = |users: &TaskGroups, deadline| {
            let open = open_files(users);
            captures.iter_mut().try_for_each(|capture| {
                capture.set_open_files(open.clone());
                capture.last_pass(deadline, &|bytes| volumes.check_room(SpaceNeed { bytes, files: 1 }))
            })
        };
        let pause =
            self.while_frozen(keys, pause_max, is_hopeless, last_pass).map_err(|error| {
                match error.kind() {
                    ErrorKind::TimedOut => over_budget(pause_max, has_reflinks, files),
                    _ => error,
                }
            })?;
        let bytes = captures.iter().map(Capture::staged_bytes).sum();
        let strain = if volumes.check_room(SpaceNeed { bytes, files: 0 }).is_err() && bytes > 0 {
            Some(SnapshotLimit::Space { bytes, free_bytes: bytes + volumes.space()?.free_bytes })
        } else {
            // A busy machine lengthens single pauses, so the live pass has to agree.
            (pause.length.min(repeated_time) > pause_max / 2).then_some(SnapshotLimit::Pause {
                millis: pause.length.as_millis() as u64,
                millis_max: pause_max.as_millis() as u64,
            })
        };
        Ok(Pause { strain, ..pause })
    }

    fn users(&self, keys: &[VolumeKey]) -> io::Result<TaskGroups> {
        wait("Docker does not answer", (self.find_users)(keys.to_vec()))?
    }

    /// Does `work` while no task can write to these volumes. It gets a deadline if any is frozen. `is_hopeless`: it would miss that.
    fn while_frozen(
        &self,
        keys: &[VolumeKey],
        budget: Duration,
        is_hopeless: bool,
        work: impl FnOnce(&TaskGroups, Option<Instant>) -> io::Result<()>,
    ) -> io::Result<Pause> {
        let _no_starts = wait("a task of the volume is still starting", self.freezer.block_starts(keys))?;
        let interrupted = || try_again("a task of the volume has started or stopped during the snapshot");
        let users = self.users(keys)?;
        let mut pause = Pause { began_at: Instant::now(), length: Duration::ZERO, strain: None };
        if users.is_empty() {
            work(&users, None)?;
        } else if is_hopeless {
            return Err(ErrorKind::TimedOut.into());
        } else {
            let freeze = self.freezer.freeze(&users, budget, self.disk.root(), &self.shim)?;
            let deadline = freeze.began_at + budget;
            let is_frozen = users.values().all(|cgroup| cgroup.wait_until_frozen(deadline));
            let done = if is_frozen { work(&users, Some(deadline)) } else { Err(interrupted()) };
            let has_held = users.values().all(|cgroup| cgroup.is_set_frozen());
            pause = Pause { began_at: freeze.began_at, length: freeze.began_at.elapsed(), strain: None };
            if pause.length >= budget {
                return Err(ErrorKind::TimedOut.into());
            }
            if !has_held {
                return Err(interrupted());
            }
            done?;
        }
        // Docker may carry out a start that the agent has given up.
        if self.users(keys)?.keys().all(|task| users.contains_key(task)) {
            Ok(pause)
        } else {
            Err(interrupted())
        }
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
