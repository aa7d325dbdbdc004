//! Looks for changes in the `files` of tasks, and saves anonymous volumes before their containers are removed.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Instant;

use base::ids::TaskId;
use parking_lot::Mutex;
use spec::task::runtime::RuntimeKind;
use tracing::{debug, warn};
use transfer::{TaskPath, TransferBody, TransferError, TransferResult};

use super::AgentLoop;
use crate::storage::data_dir::DataDir;
use crate::storage::volumes::copy_calls::on_disk;
use crate::task::{Runtime, WrittenVolume};

/// Shortest pause between two reviews, in durations of one: they take at most 2 % of the time.
const PAUSE_FACTOR: u32 = 50;

/// What one review leaves for the next. It is locked during a review.
#[derive(Debug, Default)]
pub(super) struct FilesReview {
    next_at: Option<Instant>,
    /// The core knew these tasks before they were found, so one that it does not know later is gone.
    found: Vec<TaskId>,
}

impl AgentLoop {
    /// Compares the files of tasks with what they were, and deletes expired copies, if the last review was long enough ago.
    pub(super) fn review_task_files(&self) {
        let shared: Arc<Mutex<FilesReview>> = self.files_review.clone();
        let Some(last) = self.files_review.try_lock() else { return };
        if self.registry.get(RuntimeKind::Docker).is_none() || last.next_at > Some(Instant::now()) {
            return;
        }
        let gone: Vec<TaskId> =
            last.found.iter().filter(|task| self.core.runtime_of(task).is_none()).cloned().collect();
        let disk = self.disk.clone();
        let socket = self.options.docker_socket.clone();
        let headroom = self.options.gc_disk_headroom;
        // A review that a hung disk holds up must not be waited for when the agent ends.
        let reviewing = std::thread::Builder::new().name("task-files".to_owned()).spawn(move || {
            let mut review = shared.lock();
            let began = Instant::now();
            review.found = disk.volumes().watched_tasks();
            for task in &review.found {
                if let Err(error) = disk.volumes().review_files(task, gone.contains(task), socket.as_deref())
                {
                    warn!(%task, %error, "looking for changed files failed; it will be tried again");
                }
            }
            if let Err(error) =
                disk.volumes().delete_expired(system::clock::now(), headroom, socket.as_deref())
            {
                warn!(%error, "deleting an expired copy failed; it will be tried again");
            }
            review.next_at = Some(Instant::now() + (began.elapsed() * PAUSE_FACTOR));
        });
        if let Err(error) = reviewing {
            debug!(%error, "files not reviewed: starting a thread failed");
        }
    }
}

/// Answers [`AgentCall::KeepVolume`](transfer::AgentCall::KeepVolume).
pub(super) async fn keep_volume(
    runtime: Option<Arc<dyn Runtime>>,
    disk: &Arc<DataDir>,
    at: TaskPath,
    name: String,
) -> TransferResult {
    let none = || TransferError::NotFound(format!("the task has no anonymous volume at {}", at.path));
    runtime.ok_or_else(none)?.read_anonymous_volume(&at).await?.ok_or_else(none)?;
    on_disk(disk, move |disk| disk.volumes().keep_anonymous(&at.task, at.path, name)).await?;
    Ok(TransferBody::default())
}

/// Sets aside the anonymous volumes of an ended task: those that were asked for, and all to which it has written. Every removal of
/// a container whose data may be wanted comes after this.
pub(super) async fn save_volumes(
    runtime: &dyn Runtime,
    disk: &Arc<DataDir>,
    task: &TaskId,
) -> io::Result<()> {
    if runtime.kind() != RuntimeKind::Docker {
        return Ok(());
    }
    let asked = task.clone();
    let requested = on_disk(disk, move |disk| {
        // Without the time the copy only stays a little longer. A full disk must not keep containers from being removed.
        let _if_there_is_room = disk.volumes().note_end(&asked);
        disk.volumes().anonymous_to_keep(&asked)
    })
    .await?;
    for volume in runtime.written_volumes(task).await.map_err(io::Error::other)? {
        if !requested.contains_key(&volume.path) {
            save_written(runtime, disk, task, volume).await?;
        }
    }
    for (path, name) in requested {
        let at = TaskPath { task: task.clone(), path };
        let Some(archive) = runtime.read_anonymous_volume(&at).await? else { continue };
        let disk = disk.clone();
        archive
            .read_by(move |mut input| {
                disk.volumes().set_anonymous_aside(&at.task, &at.path, &name, &mut input)
            })
            .await?;
    }
    Ok(())
}

/// Tries the ways to make a copy of a volume, from the cheapest on.
async fn save_written(
    runtime: &dyn Runtime,
    disk: &Arc<DataDir>,
    task: &TaskId,
    volume: WrittenVolume,
) -> io::Result<()> {
    let at = TaskPath { task: task.clone(), path: volume.path.clone() };
    let (owner, moved) = (task.clone(), volume.clone());
    if on_disk(disk, move |disk| disk.volumes().take_image_volume(&owner, &moved)).await? {
        return Ok(());
    }

    let Some(archive) = runtime.read_anonymous_volume(&at).await? else { return Ok(()) };
    let (target, owner, unpacked) = (disk.clone(), task.clone(), volume.clone());
    let unpacking =
        archive.read_by(move |mut input| target.volumes().unpack_image_volume(&owner, &unpacked, &mut input));
    match unpacking.await {
        Err(error) if !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            warn!(%task, path = at.path, %error, "unpacking a volume failed, so it is set aside as an archive");
        }
        result => return result,
    }

    let Some(archive) = runtime.read_anonymous_volume(&at).await? else { return Ok(()) };
    let disk = disk.clone();
    archive.read_by(move |mut input| disk.volumes().store_image_volume(&at.task, &volume, &mut input)).await
}
