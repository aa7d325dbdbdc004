//! Relays the archives of backups and restores between a client and an agent.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use state::VolumeStep;
use tokio::sync::mpsc;
use tokio::time::timeout;
use transfer::{AgentCall, TransferBody, TransferResult, VolumeAction};

use super::host_paths::link_for_archive;
use super::served::{CopyOrigin, HELD_STALL_MAX, STALL_MAX, ServedTransfer, refused, target_of};

/// A client that neither reads nor sends for this long counts as gone. Its machine may be, which closes no connection.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Returns the archive of a backup that has begun. With `stops_task` the task is stopped until the archive is sent.
pub async fn backup(transfer: ServedTransfer, stops_task: bool) -> TransferResult {
    let archive = open_archive(&transfer, stops_task).await;
    relay(transfer, archive).await
}

/// Returns the archive of a snapshot, for which the tasks are frozen for at most these milliseconds.
pub async fn backup_snapshot(transfer: ServedTransfer, pause_millis_max: u64) -> TransferResult {
    let (cluster, served) = (&transfer.cluster, &transfer);
    let packed = transfer.patiently(|claim| async move {
        link_for_archive(served).await?;
        let call = AgentCall::PackSnapshot(claim.directory(claim.copies.number), pause_millis_max);
        cluster.call_naming(&claim.agent, &call, TransferBody::default()).await
    });
    let archive = transfer.unless_stalled(STALL_MAX, packed).await;
    relay(transfer, archive).await
}

async fn relay(transfer: ServedTransfer, archive: TransferResult) -> TransferResult {
    let archive = match archive {
        Ok(archive) => transfer.counting(archive),
        failed => return transfer.conclude(failed).await,
    };
    let (parts, mut sent) = mpsc::channel(1);
    let sending = system::tasks::spawn(async move {
        let last = send_all_but_last(&transfer, archive, &parts).await;
        transfer.conclude(last).await.map_err(io::Error::from)
    });
    let last =
        stream::once(async move { sending.await.unwrap_or_else(|panic| Err(io::Error::other(panic))) });
    Ok(TransferBody::from_stream(stream::poll_fn(move |context| sent.poll_recv(context)).map(Ok).chain(last)))
}

async fn open_archive(transfer: &ServedTransfer, stops_task: bool) -> TransferResult {
    transfer.unless_stalled(STALL_MAX, transfer.patiently(|_| link_for_archive(transfer))).await?;
    if stops_task {
        transfer.hold().await?;
    }
    let packed = transfer.patiently(|claim| async move {
        let source = claim.current_copy();
        transfer.call(&claim, &source, VolumeAction::Pack, TransferBody::default()).await
    });
    transfer.unless_stalled(HELD_STALL_MAX, packed).await
}

/// Sends the archive, ends the transfer, and returns the last part. Only that end proves that no task has started meanwhile, so
/// the archive must not be complete before it.
async fn send_all_but_last(
    transfer: &ServedTransfer,
    mut archive: TransferBody,
    parts: &mpsc::Sender<Bytes>,
) -> TransferResult<Bytes> {
    let (gone, mut last) = (|| refused("its client has disconnected, or does not read"), None);
    loop {
        let next = tokio::select! {
            next = transfer.unless_stalled(HELD_STALL_MAX, async { Ok(archive.next_part().await.transpose()?) }) => next?,
            () = parts.closed() => return Err(gone()),
        };
        let Some(next) = next else { break };
        transfer.claim_with_transfer()?;
        if let Some(part) = last.replace(next) {
            parts.send_timeout(part, SILENCE_MAX).await.map_err(|_| gone())?;
        }
    }
    transfer.step(VolumeStep::End { failure: None }).await?;
    Ok(last.unwrap_or_default())
}

/// Carries out a restore that has begun. The task keeps running until the whole archive is on the disk of its agent.
pub async fn restore(transfer: ServedTransfer, archive: TransferBody) -> TransferResult<()> {
    let restored = unpack_and_switch(&transfer, archive).await;
    transfer.conclude(restored).await
}

async fn unpack_and_switch(transfer: &ServedTransfer, archive: TransferBody) -> TransferResult<()> {
    let claim = transfer.claim()?;
    let names = transfer.volume_names(&claim)?;
    let archive = transfer.counting(unless_silent(archive));
    let unpacking = transfer.call(&claim, target_of(&claim)?, VolumeAction::Unpack { names }, archive);
    transfer.unless_stalled(STALL_MAX, unpacking).await?;
    transfer.switch(CopyOrigin::Unknown).await
}

fn unless_silent(body: TransferBody) -> TransferBody {
    TransferBody::from_stream(stream::unfold(body, |mut body| async move {
        let silent = |_| Some(Err(io::Error::new(ErrorKind::TimedOut, "the client has stopped sending")));
        let part = timeout(SILENCE_MAX, body.next_part()).await.unwrap_or_else(silent)?;
        Some((part, body))
    }))
}
