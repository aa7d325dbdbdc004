//! Tells the leader which copies of volumes the agent has, and answers its calls about them.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use spec::task::volumes::VolumeKey;
use spec::wire::AgentMessage;
use spec::wire::volume_copies::ReleaseGround;
use system::tasks::spawn_blocking;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::warn;
use transfer::{CopyAction, CopyCall, TransferBody, TransferError, TransferResult, VolumeAction, VolumeCall};

use super::check_not_superseded;
use super::transfer_calls;
use crate::core::LaunchRequest;
use crate::storage::data_dir::DataDir;

/// Longest time between two inventories, which finds what people have changed by hand, and a disk that fills up.
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Shortest time between two, so that many launches cause few.
const INTERVAL_MIN: Duration = Duration::from_millis(200);

/// Sends the inventory, and again whenever it changes, until the session ends.
pub(crate) async fn report(disk: Arc<DataDir>, headroom: f64, leader: mpsc::Sender<AgentMessage>) {
    let mut sent = None;
    loop {
        match on_disk(&disk, move |disk| Ok(serde_json::to_vec(&disk.volumes().inventory(headroom)?)?)).await
        {
            Ok(json) if sent.as_ref() == Some(&json) => {}
            Ok(json) => {
                sent = Some(json.clone());
                if leader.send(AgentMessage::Volumes(json)).await.is_err() {
                    return;
                }
            }
            Err(error) => warn!(%error, "listing volumes failed"),
        }
        sleep(INTERVAL_MIN).await;
        let _either = timeout(INTERVAL_MAX, disk.volumes().changed.notified()).await;
    }
}

/// Answers a call about a copy that is set aside. `is_in_use`: a task may still have it.
pub(crate) async fn answer(
    disk: Arc<DataDir>,
    call: CopyCall,
    is_in_use: bool,
    docker_socket: Option<PathBuf>,
) -> TransferResult {
    let directory = on_disk(&disk, move |disk| disk.volumes().listed(&call.directory)).await?;
    match call.action {
        // The tasks that a superseded copy refuses must not keep it from being listed.
        _ if is_in_use && call.action != CopyAction::Release(ReleaseGround::Superseded) => {
            return Err(TransferError::Unavailable("a task still uses the copy; try again".to_owned()));
        }
        CopyAction::Release(ground) => {
            on_disk(&disk, move |disk| disk.volumes().release(&directory, ground, docker_socket.as_deref()))
                .await?
        }
        CopyAction::Rename { to, names } => {
            let rename = move |disk: &DataDir| {
                disk.volumes().rename_copy(&directory, &to, &names)?;
                disk.volumes().pass_link_on(&directory, &to)
            };
            on_disk(&disk, rename).await?
        }
        CopyAction::Pack => {
            let archive = TransferBody::written_by(move |out| disk.volumes().pack_copy(&directory, out));
            return Ok(archive.started().await?);
        }
    }
    Ok(TransferBody::default())
}

/// Answers a call of a transfer. Its target is labelled as incomplete until the last call has succeeded.
pub(crate) async fn answer_transfer(
    disk: Arc<DataDir>,
    call: VolumeCall,
    is_in_use: bool,
    body: TransferBody,
) -> TransferResult {
    let key = call.directory.clone();
    let completes = matches!(
        call.action,
        VolumeAction::Unpack { .. } | VolumeAction::WriteCompressed { is_last: true, .. }
    );
    if matches!(call.action, VolumeAction::Compare { .. } | VolumeAction::Unpack { .. }) {
        let key = key.clone();
        on_disk(&disk, move |disk| disk.volumes().begin_copy(&key)).await?;
    }
    let mut source = blobs::Source::from(&disk.volumes().path(&key));
    if matches!(call.action, VolumeAction::Scan | VolumeAction::Pack) {
        let key = key.clone();
        let open = move |disk: &DataDir| {
            // The result would pass for the current data.
            check_not_superseded(&disk.volumes().path(&key))?;
            disk.volumes().source(&key)
        };
        source = on_disk(&disk, open).await?;
    }
    let answer = transfer_calls::answer(disk.volumes(), source, call, is_in_use, body).await?;
    if completes {
        on_disk(&disk, move |disk| disk.volumes().finish_copy(&key)).await?;
    }
    Ok(answer)
}

pub(crate) async fn on_disk<T: Send + 'static>(
    disk: &Arc<DataDir>,
    work: impl FnOnce(&DataDir) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let disk = disk.clone();
    spawn_blocking(move || work(&disk)).await?
}

/// The copies with which a task starts. They count as used once this is dropped, unless the start has certainly failed.
pub(crate) struct StartingVolumes {
    disk: Arc<DataDir>,
    keys: Vec<VolumeKey>,
}

impl StartingVolumes {
    pub(crate) fn keys_of(request: &LaunchRequest) -> Vec<VolumeKey> {
        let own = request.app.has_persistent_volumes().then(|| request.volume_key());
        request.shared_volumes.iter().map(|copy| copy.key.clone()).chain(own).collect()
    }

    pub(crate) async fn label(disk: Arc<DataDir>, keys: Vec<VolumeKey>) -> Self {
        if !keys.is_empty() {
            let (disk, keys) = (disk.clone(), keys.clone());
            let _only_a_label = spawn_blocking(move || disk.volumes().label_for_task(&keys)).await;
        }
        Self { disk, keys }
    }

    pub(crate) fn never_started(mut self) {
        self.keys.clear();
    }
}

impl Drop for StartingVolumes {
    fn drop(&mut self) {
        self.disk.volumes().note_use(&self.keys);
    }
}
