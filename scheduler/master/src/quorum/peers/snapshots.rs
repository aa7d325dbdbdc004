//! Sends and receives snapshots between masters, each over a connection of its own, so that it delays no
//! other message. Chunks are read and written on blocking threads, not on those of the runtime.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use consensus::{DeliveryReport, SnapshotChunks, SnapshotReceiver};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Peers;
use super::connection::{FrameReader, PeerConnection};
use super::outbound::{self, PeerError};
use super::transport::OutgoingSnapshot;
use super::wire::{self, PeerReply, PeerRequest};
use crate::replication::state_machine::StateMachine;

/// Chunks that are read ahead of the network.
const CHUNKS_AHEAD: usize = 2;
/// Longest time between two chunks.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest time for the other master to check the whole snapshot: it reads all of the state.
const CHECK_TIMEOUT: Duration = Duration::from_secs(90);
/// Delay before a failure is reported to the sender, which would otherwise send the next snapshot at once.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Largest snapshot that is accepted, so that a faulty sender cannot fill the disk.
const SNAPSHOT_BYTES_MAX: usize = 64 << 30;

/// Sends the snapshots for one master until `close`.
pub(super) async fn send_snapshots(
    peers: Arc<Peers>,
    to: u64,
    mut queue: mpsc::Receiver<OutgoingSnapshot>,
    close: CancellationToken,
) {
    loop {
        let snapshot = tokio::select! {
            () = close.cancelled() => return,
            next = queue.recv() => match next { Some(snapshot) => snapshot, None => return },
        };
        let index = snapshot.message.get_snapshot().get_metadata().index;
        let sent = tokio::select! {
            () = close.cancelled() => Err(io::Error::other("this master is stopping").into()),
            sent = send(&peers, to, snapshot) => sent,
        };
        let outcome = match sent {
            Ok(bytes) => {
                info!(to = peers.name(to), index, bytes, "snapshot sent");
                DeliveryReport::SnapshotArrived
            }
            Err(error) => {
                warn!(to = peers.name(to), index, %error, "snapshot not sent");
                DeliveryReport::SnapshotLost
            }
        };
        peers.transport.reports.send(to, outcome);
    }
}

async fn send(peers: &Arc<Peers>, to: u64, snapshot: OutgoingSnapshot) -> Result<usize, PeerError> {
    let address = peers.address(to, 0).ok_or(PeerError::AddressUnknown)?;
    let mut connection = outbound::open_connection(peers, to, address, PeerRequest::Snapshot).await?;
    let mut bytes = Vec::new();
    if !wire::encode_message(&mut bytes, &snapshot.message)? {
        return Err(wire::invalid("the snapshot message contains the snapshot itself").into());
    }
    connection.writer.write(&bytes).await?;
    let (mut chunks, mut sum) = (read_ahead(snapshot.chunks), 0);
    while let Some(chunk) = chunks.recv().await {
        let chunk = chunk?;
        sum += chunk.len();
        connection.writer.write(&wire::encode_chunk(Some(&chunk))).await?;
    }
    connection.writer.write(&wire::encode_chunk(None)).await?;
    match connection.reader.reply(CHECK_TIMEOUT).await? {
        PeerReply::SnapshotStored => Ok(sum),
        PeerReply::SnapshotFailed => Err(io::Error::other("the other master could not store it").into()),
        _ => Err(PeerError::UnexpectedReply),
    }
}

/// Reads chunks on a blocking thread, a few ahead of the receiver.
fn read_ahead(chunks: SnapshotChunks) -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
    system::tasks::spawn_blocking(move || {
        for chunk in chunks {
            let chunk = chunk.map_err(io::Error::other);
            let bad = chunk.is_err();
            if sender.blocking_send(chunk).is_err() || bad {
                return;
            }
        }
    });
    receiver
}

/// Receives a snapshot from the master `from`, whose hello was accepted.
pub(super) async fn receive(
    peers: &Peers,
    from: u64,
    connection: &mut PeerConnection,
    version: u16,
) -> io::Result<()> {
    connection.reader.allow_large();
    let frame = connection.reader.next_within(CHUNK_TIMEOUT).await?;
    let message = wire::decode_message(&frame, from, peers.local.id)?;
    let index = message.get_snapshot().get_metadata().index;
    let stored =
        receive_chunks(&mut connection.reader, BlockingResource(Some(peers.log.receive_snapshot(message))))
            .await;
    match &stored {
        Ok(bytes) => info!(from = peers.name(from), index, bytes, "snapshot received"),
        Err(error) => {
            warn!(from = peers.name(from), index, %error, "snapshot not received");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    connection
        .writer
        .reply(&if stored.is_ok() { PeerReply::SnapshotStored } else { PeerReply::SnapshotFailed }, version)
        .await
}

async fn receive_chunks(
    reader: &mut FrameReader,
    mut receiver: BlockingResource<SnapshotReceiver<StateMachine>>,
) -> io::Result<usize> {
    let mut sum = 0;
    loop {
        let frame = reader.next_within(CHUNK_TIMEOUT).await?;
        let Some(chunk) = wire::decode_chunk(&frame)? else { break };
        sum += chunk.len();
        if sum > SNAPSHOT_BYTES_MAX {
            return Err(wire::invalid("the snapshot is larger than any can be"));
        }
        let put = move |mut receiver: SnapshotReceiver<StateMachine>| match wire::decode_chunk(&frame) {
            Ok(Some(chunk)) => receiver.put(chunk).map(|()| receiver).map_err(io::Error::other),
            _ => Ok(receiver),
        };
        receiver = BlockingResource(Some(receiver.blocking(put).await??));
    }
    receiver.blocking(SnapshotReceiver::finish).await?.map_err(io::Error::other)?;
    Ok(sum)
}

/// A value whose use may block, also when it is dropped after a cancelled transfer. Both happen on blocking
/// threads.
struct BlockingResource<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> BlockingResource<T> {
    async fn blocking<R: Send + 'static>(
        mut self,
        work: impl FnOnce(T) -> R + Send + 'static,
    ) -> io::Result<R> {
        let inner = self.0.take().ok_or_else(|| io::Error::other("an earlier operation was cancelled"))?;
        Ok(system::tasks::spawn_blocking(move || work(inner)).await?)
    }
}

impl<T: Send + 'static> Drop for BlockingResource<T> {
    fn drop(&mut self) {
        if let Some(inner) = self.0.take() {
            system::tasks::spawn_blocking(move || drop(inner));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread::{self, ThreadId};

    use super::*;

    struct DropProbe(mpsc::Sender<ThreadId>);

    impl Drop for DropProbe {
        fn drop(&mut self) {
            let _ = self.0.send(thread::current().id());
        }
    }

    #[tokio::test]
    async fn an_abandoned_snapshot_is_dropped_on_a_blocking_thread() {
        let (sender, dropped) = mpsc::channel();
        let staged = BlockingResource(Some(DropProbe(sender)));
        let kept = staged.blocking(|tells| tells).await.unwrap();
        drop(BlockingResource(Some(kept)));
        let on = tokio::task::spawn_blocking(move || dropped.recv()).await.unwrap().unwrap();
        assert_ne!(on, thread::current().id());
    }
}
