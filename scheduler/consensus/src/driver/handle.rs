//! The handle through which the rest of the master uses the replicated log: it proposes entries, reads the
//! status, passes on messages of peers and stops the log. All work is done by the driver, which receives it
//! as [`DriverInput`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use raft::eraftpb::Message;
use tokio::sync::{oneshot, watch};

use crate::node::conf_change::MemberChange;
use crate::node::requests::Proposal;
use crate::node::snapshots::read_chunks;
use crate::node::status::{ProposeError, RaftStatus};
use crate::node::transport::DeliveryReport;
use crate::store::{DiskOperations, MemberIdentity, SinkFactory, SnapshotSink, StagedSnapshot, StoreError};

/// Maximum number of inputs that wait for the driver, and of bytes in their proposals.
pub(crate) const QUEUE_INPUTS_MAX: usize = 8192;
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// The log has stopped by itself; the text is the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RaftStopped(pub Arc<str>);

/// Channel on which the outcome of a proposal is sent back.
pub(crate) type ProposalReply<O> = oneshot::Sender<Result<Vec<O>, ProposeError>>;

/// An input of the driver's thread.
pub(crate) enum DriverInput<O> {
    Propose {
        entries: Vec<Vec<u8>>,
        reply: ProposalReply<O>,
        permit: QueuePermit,
    },
    Step(Box<Message>),
    /// A snapshot whose chunks have been staged.
    Snapshot(Box<Message>, StagedSnapshot),
    Report(u64, DeliveryReport),
    ReadIndex(oneshot::Sender<Result<(), ProposeError>>),
    ChangeMembers(MemberChange, oneshot::Sender<Result<(), ProposeError>>),
    TransferLeadership(u64, oneshot::Sender<Result<(), ProposeError>>),
    /// Wakes the driver, so that it sees that it has to stop.
    Wake,
}

/// Counts the bytes of a proposal as queued until it is dropped.
pub(crate) struct QueuePermit {
    bytes: usize,
    used: Arc<AtomicUsize>,
}

impl QueuePermit {
    fn acquire(used: &Arc<AtomicUsize>, bytes: usize) -> Option<Self> {
        let before = used.fetch_add(bytes, Ordering::Relaxed);
        let permit = Self { bytes, used: Arc::clone(used) };
        (before + bytes <= QUEUE_BYTES_MAX).then_some(permit)
    }
}

impl Drop for QueuePermit {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Receives a snapshot from the leader: writes it to disk chunk by chunk, and passes it to raft when it is
/// complete. If it is dropped before that, the chunks are removed; that blocks, too.
pub struct SnapshotReceiver<M: crate::RaftStateMachine> {
    handle: RaftHandle<M>,
    sink: Box<dyn SnapshotSink>,
    message: Message,
}

impl<M: crate::RaftStateMachine> SnapshotReceiver<M> {
    /// Makes the next chunk durable. Blocks: do not call it on a runtime thread.
    pub fn put(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        self.sink.put(chunk)
    }

    /// Checks the complete snapshot chunk by chunk, and passes it to raft. Blocks. If it cannot be read, or if the
    /// queue is full, the snapshot is dropped.
    pub fn finish(self) -> Result<(), String> {
        let staged = self.sink.finish();
        let checked = staged.chunks().and_then(|chunks| read_chunks(chunks, M::check_snapshot));
        checked.map_err(|error| error.to_string())?.0?;
        let input = DriverInput::Snapshot(Box::new(self.message), staged);
        self.handle.shared.inputs.try_send(input).map_err(|_| "the log's queue is full".to_owned())
    }
}

/// A handle of a running log. The log stops when the last clone is dropped.
pub struct RaftHandle<M: crate::RaftStateMachine> {
    shared: Arc<HandleInner<M::Output>>,
}

pub(crate) struct HandleInner<O> {
    pub(crate) inputs: SyncSender<DriverInput<O>>,
    pub(crate) queued_bytes: Arc<AtomicUsize>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    /// Closed when the driver has ended.
    pub(crate) ended: watch::Receiver<()>,
    pub(crate) stopping: Arc<AtomicBool>,
    pub(crate) thread: Mutex<Option<JoinHandle<()>>>,
    pub identity: MemberIdentity,
    pub(crate) disk_operations: DiskOperations,
    /// Opens sinks for the chunks of snapshots.
    pub(crate) sink_factory: SinkFactory,
}

impl<M: crate::RaftStateMachine> Clone for RaftHandle<M> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<M: crate::RaftStateMachine> RaftHandle<M> {
    pub(super) fn new(shared: HandleInner<M::Output>) -> Self {
        Self { shared: Arc::new(shared) }
    }

    /// Appends one entry. Returns when it is on disk, committed and applied.
    pub async fn propose(&self, entry: Vec<u8>) -> Result<M::Output, ProposeError> {
        let outputs = self.propose_many(vec![entry]).await?;
        outputs.into_iter().next().ok_or(ProposeError::OutcomeUnknown)
    }

    /// Appends entries in order, with no others between them.
    pub(crate) async fn propose_many(&self, entries: Vec<Vec<u8>>) -> Result<Vec<M::Output>, ProposeError> {
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        Proposal::check_entries(&entries)?;
        let bytes = entries.iter().map(Vec::len).sum();
        let permit = QueuePermit::acquire(&self.shared.queued_bytes, bytes).ok_or(ProposeError::Busy)?;
        let (reply, outcome) = oneshot::channel();
        self.shared.inputs.try_send(DriverInput::Propose { entries, reply, permit }).map_err(|error| {
            match error {
                TrySendError::Full(_) => ProposeError::Busy,
                TrySendError::Disconnected(_) => ProposeError::Stopped,
            }
        })?;
        outcome.await.unwrap_or(Err(ProposeError::OutcomeUnknown))
    }

    /// Waits until this member has applied everything that was acknowledged before the call, so that a read
    /// after it is linearizable. Only the leader can do this. A majority confirms its leadership; nothing is
    /// written to disk.
    pub async fn read_index(&self) -> Result<(), ProposeError> {
        self.call(DriverInput::ReadIndex).await
    }

    /// Changes the members of the group; returns when the change is in force. Only the leader can do this.
    /// [`ProposeError::Busy`] means that another change is in progress, [`ProposeError::OutcomeUnknown`] that
    /// leadership was lost meanwhile.
    pub async fn change_members(&self, change: MemberChange) -> Result<(), ProposeError> {
        self.call(|reply| DriverInput::ChangeMembers(change, reply)).await
    }

    /// Transfers leadership to the voter `to`; returns when another member leads, or with
    /// [`ProposeError::Busy`] if none has taken over within an election timeout.
    pub async fn transfer_leadership(&self, to: u64) -> Result<(), ProposeError> {
        self.call(|reply| DriverInput::TransferLeadership(to, reply)).await
    }

    async fn call(
        &self,
        input: impl FnOnce(oneshot::Sender<Result<(), ProposeError>>) -> DriverInput<M::Output>,
    ) -> Result<(), ProposeError> {
        let (reply, outcome) = oneshot::channel();
        self.shared.inputs.try_send(input(reply)).map_err(|error| match error {
            TrySendError::Full(_) => ProposeError::Busy,
            TrySendError::Disconnected(_) => ProposeError::Stopped,
        })?;
        outcome.await.unwrap_or(Err(ProposeError::OutcomeUnknown))
    }

    /// Begins to receive a snapshot that the leader streams; `message` is its `MsgSnapshot` without contents.
    /// Several may be received at once: the first complete one takes effect, if raft has a use for it.
    pub fn receive_snapshot(&self, message: Message) -> SnapshotReceiver<M> {
        SnapshotReceiver { handle: self.clone(), sink: (self.shared.sink_factory)(), message }
    }

    /// Passes a message from another member to raft. The message is dropped if the queue is full, because raft sends it again.
    pub fn step(&self, message: Message) {
        if self.shared.inputs.try_send(DriverInput::Step(Box::new(message))).is_err() {
            tracing::debug!("message from a peer dropped: queue full");
        }
    }

    /// Reports what became of messages to the member `to`. Returns `false` if the queue is full: report again
    /// later.
    pub fn report(&self, to: u64, report: DeliveryReport) -> bool {
        self.shared.inputs.try_send(DriverInput::Report(to, report)).is_ok()
    }

    /// Watches the status of the log. The channel is closed when the log has stopped.
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.shared.status.clone()
    }

    /// Returns the number of the disk operation for which the log's thread waits; `None` if it waits for none. Until the
    /// operation ends, the thread handles no input, and the status does not change.
    pub fn pending_disk_operation(&self) -> Option<u64> {
        self.shared.disk_operations.pending()
    }

    /// Returns the name and the ids of the member that this log belongs to.
    pub fn identity(&self) -> &MemberIdentity {
        &self.shared.identity
    }

    /// Stops the log, and returns when its files are closed. Queued proposals get [`ProposeError::Stopped`],
    /// those already appended [`ProposeError::OutcomeUnknown`].
    pub async fn shutdown(&self) -> Result<(), RaftStopped> {
        self.shared.stopping.store(true, Ordering::Release);
        // If the queue is full, its inputs wake the driver as well.
        let _ = self.shared.inputs.try_send(DriverInput::Wake);
        self.wait_stopped().await
    }

    /// Waits until the log has stopped, for whatever reason.
    pub async fn wait_stopped(&self) -> Result<(), RaftStopped> {
        let mut ended = self.shared.ended.clone();
        while ended.changed().await.is_ok() {}
        let thread = self.shared.thread.lock().take();
        if let Some(thread) = thread {
            // The driver has dropped its channels, so the thread is about to end.
            let _ = thread.join();
        }
        let failure = self.shared.status.borrow().failure.clone();
        failure.map_or(Ok(()), |reason| Err(RaftStopped(reason)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queued_bytes_are_bounded_and_given_back() {
        let used = Arc::default();
        let most = QueuePermit::acquire(&used, QUEUE_BYTES_MAX - 1).unwrap();
        assert!(QueuePermit::acquire(&used, 2).is_none());
        let rest = QueuePermit::acquire(&used, 1).unwrap();
        drop((most, rest));
        assert_eq!(used.load(Ordering::Relaxed), 0);
    }
}
