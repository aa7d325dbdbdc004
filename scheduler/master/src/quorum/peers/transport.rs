//! The log's path to the other masters: a bounded [`SendQueue`] for each, which never blocks the log. The
//! log's own thread writes to the socket what fits at once, which is nearly always everything; the rest waits
//! for the connection's task. What does not fit is dropped, and raft is told so and sends it again.
//!
//! [`DeliveryReports`] carry the results back to the log. They use a channel, because the transport is
//! created before the log is opened.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use consensus::{DeliveryReport, Message, RaftHandle, SnapshotChunks, Transport};
use identity::stream::WriteHalf;
use parking_lot::{Mutex, MutexGuard};
use protobuf::Message as _;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tracing::warn;

use super::connection::{WRITE_TIMEOUT, timeout_error};
use super::wire;
use crate::replication::state_machine::StateMachine;

/// The send queues of all other masters.
#[derive(Clone)]
pub struct PeerTransport {
    queues: Arc<ArcSwap<BTreeMap<u64, Arc<SendQueue>>>>,
    pub(super) reports: DeliveryReports,
}

impl PeerTransport {
    /// Creates a transport without queues. The forwarder passes delivery reports to the log, and must run once that is open.
    pub fn new() -> (Self, ReportForwarder) {
        let (reports, reporter) = DeliveryReports::new();
        (Self { queues: Arc::default(), reports }, reporter)
    }

    /// Replaces the set of queues.
    pub(super) fn set_queues(&self, queues: BTreeMap<u64, Arc<SendQueue>>) {
        self.queues.store(Arc::new(queues));
    }
}

impl Transport for PeerTransport {
    fn send(&self, to: u64, message: Message) {
        match self.queues.load().get(&to) {
            Some(queue) => queue.send(&message),
            None => tracing::trace!(to, "message dropped: no queue for this master"),
        }
    }

    fn send_snapshot(&self, to: u64, message: Message, chunks: SnapshotChunks) {
        match self.queues.load().get(&to) {
            Some(queue) => queue.send_snapshot(OutgoingSnapshot { message, chunks }),
            None => self.reports.send(to, DeliveryReport::SnapshotLost),
        }
    }
}

/// Maximum number of waiting bytes: as much as raft has in flight to one member, plus the answers to it.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Maximum number of bytes of one write, and of the buffer that stays allocated. It bounds how long the lock
/// is held.
const WRITE_BYTES: usize = 256 * 1024;
/// Shortest time between two reports to raft that messages were dropped.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// The end of the queue that the log writes to.
pub(super) struct SendQueue {
    to: u64,
    buffer: Mutex<SocketBuffer>,
    /// Wakes the drain when bytes wait or the connection broke.
    wakeup: Notify,
    snapshots: mpsc::Sender<OutgoingSnapshot>,
    reports: DeliveryReports,
    began: Instant,
    /// Time of the last report of dropped messages, in milliseconds after `began`, plus one; 0 if there was
    /// none.
    reported_at: AtomicU64,
}

/// The end of the queue that has the connection. Dropping it closes the connection.
pub(super) struct QueueDrain(Arc<SendQueue>);

/// A snapshot that is to be sent.
pub(super) struct OutgoingSnapshot {
    pub(super) message: Message,
    pub(super) chunks: SnapshotChunks,
}

/// A socket, and the frames that it has not accepted yet.
#[derive(Default)]
struct SocketBuffer {
    socket: Option<Arc<WriteHalf>>,
    frames: Vec<u8>,
    /// Number of bytes of `frames` that have been written.
    written: usize,
    broken: Option<io::Error>,
}

/// The result of sending a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendOutcome {
    Written,
    Queued,
    Dropped,
}

impl SendQueue {
    /// Creates a queue for the master `to`, without a connection.
    pub(super) fn new(
        to: u64,
        reports: DeliveryReports,
    ) -> (Arc<Self>, QueueDrain, mpsc::Receiver<OutgoingSnapshot>) {
        // raft has one snapshot in flight to a member.
        let (snapshots, snapshot_queue) = mpsc::channel(1);
        let (buffer, wakeup) = (Mutex::default(), Notify::new());
        let (began, reported_at) = (Instant::now(), AtomicU64::new(0));
        let queue = Arc::new(Self { to, buffer, wakeup, snapshots, reports, began, reported_at });
        (queue.clone(), QueueDrain(queue), snapshot_queue)
    }

    /// Writes a message as far as the socket accepts it at once, and queues the rest; drops the message if
    /// the queue is full.
    pub(super) fn send(&self, message: &Message) {
        let outcome = self.buffer().push(message);
        match outcome {
            SendOutcome::Written => {}
            SendOutcome::Queued => self.wakeup.notify_one(),
            SendOutcome::Dropped => self.report_dropped(),
        }
    }

    /// Passes on a snapshot, which gets a connection of its own.
    pub(super) fn send_snapshot(&self, snapshot: OutgoingSnapshot) {
        if self.snapshots.try_send(snapshot).is_err() {
            self.reports.send(self.to, DeliveryReport::SnapshotLost);
        }
    }

    fn buffer(&self) -> MutexGuard<'_, SocketBuffer> {
        self.buffer.lock()
    }

    fn report_dropped(&self) {
        let now = self.began.elapsed().as_millis() as u64 + 1;
        let reported = self.reported_at.load(Ordering::Relaxed);
        if (reported == 0 || now - reported >= REPORT_INTERVAL.as_millis() as u64)
            && self.reported_at.compare_exchange(reported, now, Ordering::Relaxed, Ordering::Relaxed).is_ok()
        {
            self.reports.send(self.to, DeliveryReport::Unreachable);
        }
    }
}

impl QueueDrain {
    /// Sets or removes the connection. Bytes that waited for an earlier one are dropped.
    pub(super) fn set_connection(&self, socket: Option<WriteHalf>) {
        *self.0.buffer() = SocketBuffer { socket: socket.map(Arc::new), ..SocketBuffer::default() };
    }

    /// Writes queued bytes until the connection breaks or accepts nothing for [`WRITE_TIMEOUT`].
    pub(super) async fn drain(&self) -> io::Result<()> {
        loop {
            self.0.wakeup.notified().await;
            while let Some(socket) = self.backlog()? {
                let writable = timeout(WRITE_TIMEOUT, socket.writable()).await;
                writable.map_err(|_| timeout_error("the other master does not read"))??;
                self.0.buffer().flush();
            }
        }
    }

    /// Returns the socket if bytes wait for it.
    fn backlog(&self) -> io::Result<Option<Arc<WriteHalf>>> {
        let mut buffer = self.0.buffer();
        match buffer.broken.take() {
            Some(error) => Err(error),
            None => Ok(buffer.socket.clone().filter(|_| buffer.waiting() > 0)),
        }
    }
}

impl Drop for QueueDrain {
    fn drop(&mut self) {
        self.set_connection(None);
    }
}

impl SocketBuffer {
    fn waiting(&self) -> usize {
        self.frames.len() - self.written
    }

    fn push(&mut self, message: &Message) -> SendOutcome {
        let before = self.waiting();
        // A message is always accepted by an empty queue, however large it is.
        let full = before > 0 && before + message.compute_size() as usize > QUEUE_BYTES_MAX;
        if self.socket.is_none() || full {
            return SendOutcome::Dropped;
        }
        if self.written > self.frames.len() / 2 {
            self.frames.drain(..self.written);
            self.written = 0;
        }
        if !wire::encode_message(&mut self.frames, message).unwrap_or(false) {
            warn!(to = message.to, "message dropped: too large for a frame");
        }
        if before == 0 {
            self.flush();
        }
        let fine = self.waiting() == 0 && self.broken.is_none();
        if fine { SendOutcome::Written } else { SendOutcome::Queued }
    }

    /// Writes as much as the socket accepts now.
    fn flush(&mut self) {
        let Some(socket) = self.socket.clone() else { return };
        while self.waiting() > 0 {
            let end = self.frames.len().min(self.written + WRITE_BYTES);
            match socket.try_write(&self.frames[self.written..end]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => {
                    *self = Self { broken: Some(error), ..Self::default() };
                    return;
                }
            }
        }
        self.written = 0;
        self.frames.clear();
        self.frames.shrink_to(WRITE_BYTES);
    }
}

/// Maximum number of waiting reports: each queue has one snapshot in flight, and reports dropped messages a
/// few times a second.
const REPORTS_MAX: usize = 1024;
/// Pause when the log's queue has no space for a report.
const FORWARD_PAUSE: Duration = Duration::from_millis(20);

/// The end to which send queues report.
#[derive(Clone)]
pub(super) struct DeliveryReports(mpsc::Sender<(u64, DeliveryReport)>);

/// The end that passes reports to the log.
pub struct ReportForwarder(mpsc::Receiver<(u64, DeliveryReport)>);

impl DeliveryReports {
    pub(super) fn new() -> (Self, ReportForwarder) {
        let (sender, receiver) = mpsc::channel(REPORTS_MAX);
        (Self(sender), ReportForwarder(receiver))
    }

    /// Queues a report without waiting.
    pub(super) fn send(&self, to: u64, sent: DeliveryReport) {
        if self.0.try_send((to, sent)).is_err() {
            tracing::warn!(to, ?sent, "delivery report dropped: queue full");
        }
    }
}

impl ReportForwarder {
    /// Passes reports on until all senders are dropped.
    pub(super) async fn run(mut self, log: RaftHandle<StateMachine>) {
        while let Some((to, sent)) = self.0.recv().await {
            while !log.report(to, sent) {
                tokio::time::sleep(FORWARD_PAUSE).await;
            }
        }
    }

    #[cfg(test)]
    pub(super) fn try_next(&mut self) -> Option<(u64, DeliveryReport)> {
        self.0.try_recv().ok()
    }
}

#[cfg(test)]
mod tests {
    use identity::NodeStream;
    use raft::eraftpb::Entry;
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const MIB: usize = 1 << 20;

    fn message(bytes: usize) -> Message {
        let mut message = Message { to: 2, ..Message::default() };
        message.mut_entries().push(Entry { data: vec![1; bytes].into(), ..Entry::default() });
        message
    }

    /// Returns the two ends of a connection.
    async fn connection() -> (WriteHalf, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ours = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (NodeStream::plain(ours).into_split().1, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn queued_messages_are_bounded_and_arrive_in_order() {
        let (reports, mut forwarder) = DeliveryReports::new();
        let (queue, drain, _snapshots) = SendQueue::new(2, reports);
        let (ours, mut theirs) = connection().await;
        drain.set_connection(Some(ours));
        // The other end does not read: the kernel buffers some, 64 MiB wait, the rest is dropped.
        (0..100).for_each(|_| queue.send(&message(MIB)));
        assert_eq!(forwarder.try_next(), Some((2, DeliveryReport::Unreachable)));
        let waiting = queue.buffer().waiting();
        assert!((QUEUE_BYTES_MAX - 2 * MIB..=QUEUE_BYTES_MAX + MIB).contains(&waiting), "{waiting}");
        let mut bytes = 0;
        let reading = async {
            let mut frame = vec![0; 2 * MIB];
            while queue.buffer().waiting() > 0 || bytes == 0 {
                let length = theirs.read_u32().await.unwrap() as usize;
                theirs.read_exact(&mut frame[..length]).await.unwrap();
                assert_eq!(wire::decode_message(&frame[..length], 0, 2).unwrap().entries[0].data.len(), MIB);
                bytes += length;
            }
        };
        tokio::select! {
            ended = drain.drain() => panic!("{ended:?}"),
            () = reading => {}
        }
        assert!(bytes > QUEUE_BYTES_MAX / 2, "{bytes}");
    }

    #[tokio::test]
    async fn one_message_is_let_through_however_large() {
        let (reports, mut forwarder) = DeliveryReports::new();
        let (queue, drain, _snapshots) = SendQueue::new(2, reports);
        let (ours, _theirs) = connection().await;
        drain.set_connection(Some(ours));
        queue.send(&message(7 * MIB));
        assert_eq!(forwarder.try_next(), None);
    }

    #[tokio::test]
    async fn messages_without_a_connection_are_dropped() {
        let (reports, mut forwarder) = DeliveryReports::new();
        let (queue, drain, _snapshots) = SendQueue::new(2, reports);
        queue.send(&message(1));
        assert_eq!(forwarder.try_next(), Some((2, DeliveryReport::Unreachable)));
        let (ours, _theirs) = connection().await;
        drain.set_connection(Some(ours));
        (0..20).for_each(|_| queue.send(&message(MIB)));
        assert!(queue.buffer().waiting() > 0);
        drain.set_connection(None);
        queue.send(&message(1));
        assert_eq!(queue.buffer().waiting(), 0);
    }

    #[tokio::test]
    async fn a_broken_connection_ends_with_an_error() {
        let (reports, _told) = DeliveryReports::new();
        let (queue, drain, _snapshots) = SendQueue::new(2, reports);
        let (ours, theirs) = connection().await;
        drain.set_connection(Some(ours));
        drop(theirs);
        let sending = async {
            loop {
                queue.send(&message(1));
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            ended = drain.drain() => assert!(ended.is_err()),
            () = sending => {}
        }
    }
}
