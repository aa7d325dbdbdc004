//! Streams of tasks: logs, exec sessions, in which a client runs a command in a task, histories of usage, and pre-pulls and
//! tunnels, which only have an end. Passes requests to the session of the task's agent, the data of the agent to the client,
//! and the messages of an exec client to the agent. A slow reader only delays its own stream, because the other side sends
//! at most one window ahead. These windows are large for so many streams, so what waits in them for a client is counted.
//! `api::client_limits` has the limits for that, and for the number of streams.
//!
//! Each log chunk carries a position that only the agent interprets, so a client can resume through another master. A forwarded
//! connection is an exec session whose socket the agent opens in the task's network namespace (`agent_loop/forward.rs`). Over
//! SSH, the client runs ordinary TLS through `ssh -W` (`transport/ssh.rs`), so masters know nothing of SSH.

use std::collections::HashMap;
use std::sync::Arc;

use identity::NodeStream;
use parking_lot::{Mutex, MutexGuard};
use spec::wire::{INPUT_WINDOW, MasterMessage, OpenExec, OpenLog, PrePull, STREAM_WINDOW, StreamError};
use system::connection_limits::{ConnectionSlot, UnreadBytes};
use tokio::sync::{Semaphore, mpsc, oneshot};
use transfer::limits::SMALL_BODY_BYTES_MAX;

use super::AgentServer;
use super::connection::Connection;
use crate::context::{StreamPart, StreamSource, TaskStreamRequest};

/// Number of parts requested at once. Few, larger requests leave room for the other messages to the agent.
const WINDOW_UPDATE_PARTS: u32 = STREAM_WINDOW / 4;

const SESSION_ENDED: &str = "the session of the task's agent has ended; try again";

/// Passes requests to sessions until the server's shutdown.
pub(super) async fn run(server: &AgentServer, mut requests: mpsc::Receiver<TaskStreamRequest>) {
    while let Some(Some(request)) = server.shutdown.run_until_cancelled(requests.recv()).await {
        server.registry.open_task_stream(request);
    }
}

/// The open streams of one session.
#[derive(Debug, Default)]
pub(super) struct TaskStreams(Mutex<OpenStreams>);

#[derive(Debug, Default)]
struct OpenStreams {
    last: u64,
    streams: HashMap<u64, TaskStream>,
    /// Who waits for the tunnel of a stream, until the agent has opened it.
    tunnels: HashMap<u64, oneshot::Sender<NodeStream>>,
    /// Whether the session has ended.
    is_closed: bool,
}

#[derive(Debug)]
struct TaskStream {
    parts: mpsc::Sender<WaitingPart>,
    /// Counts the parts that wait, if a client reads them.
    unread: Option<UnreadBytes>,
    /// Messages of the client that the agent allows.
    input_window: Arc<Semaphore>,
}

impl TaskStream {
    /// Counts a part that has arrived. Fails if the agent has sent more than its window, or if too much waits for clients. A
    /// small part that waits alone does not count: a log that breaks off at the limit is opened again, and has to make progress
    /// then.
    fn admit(&self, data: Vec<u8>) -> Result<WaitingPart, &'static str> {
        let free = self.parts.capacity();
        // What is not counted is small, such as a history of usage.
        let is_too_large = self.unread.is_none() && data.len() > SMALL_BODY_BYTES_MAX;
        // The last slot is reserved for an error.
        if free <= 1 || is_too_large {
            return Err("the agent sent more data than was requested");
        }
        let too_much = "too much data waits for clients at this address; read it, and try again";
        let counts = free < self.parts.max_capacity() || data.len() > SMALL_BODY_BYTES_MAX;
        let counted = match self.unread.as_ref().filter(|_| counts) {
            Some(unread) => Some(unread.admit(data.len()).ok_or(too_much)?),
            None => None,
        };
        Ok(WaitingPart { part: Ok(data), counted })
    }
}

/// A part that waits until the reader has taken the ones before it.
#[derive(Debug)]
struct WaitingPart {
    part: StreamPart,
    /// Counts its bytes; `None` if they do not count.
    counted: Option<ConnectionSlot>,
}

impl WaitingPart {
    /// Returns the last part of a stream that is incomplete.
    fn error(error: StreamError) -> Self {
        Self { part: Err(error), counted: None }
    }
}

/// Requests a stream from the agent of a session, and starts to send the parts to the client.
pub(super) fn open(connection: Arc<Connection>, request: TaskStreamRequest) {
    let TaskStreamRequest { source, parts: reader, unread, answer, .. } = request;

    // One more than the window, for an error as the last part.
    let (sender, parts) = mpsc::channel(STREAM_WINDOW as usize + 1);
    let input_window = Arc::new(Semaphore::new(INPUT_WINDOW as usize));
    let added = TaskStream { parts: sender, unread, input_window: input_window.clone() };
    let Some(stream) = connection.streams.add(added) else {
        return drop(answer.send(Err(StreamError::Unavailable(SESSION_ENDED.to_owned()))));
    };
    let (message, input) = match source {
        StreamSource::Log(request) => (MasterMessage::OpenLog(OpenLog { stream, ..request }), None),
        StreamSource::Exec(request, input) => {
            (MasterMessage::OpenExec(OpenExec { stream, ..request }), Some(input))
        }
        StreamSource::Usage(tasks) => (MasterMessage::OpenUsage { stream, tasks }, None),
        StreamSource::PrePull(request) => (MasterMessage::PrePull(PrePull { stream, ..request }), None),
        StreamSource::Tunnel(caller) => {
            connection.streams.lock().tunnels.insert(stream, caller);
            (MasterMessage::OpenTunnel { stream }, None)
        }
    };
    connection.update(|session| session.send(message));
    let _ = answer.send(Ok(()));
    system::tasks::spawn(async move {
        tokio::select! {
            () = forward_parts(stream, parts, reader, &connection) => {}
            () = forward_input(stream, input, &input_window, &connection) => {}
        }
        connection.streams.lock().streams.remove(&stream);
        connection.streams.lock().tunnels.remove(&stream);
        connection.update(|session| session.send(MasterMessage::CloseStream { stream }));
    });
}

impl TaskStreams {
    fn lock(&self) -> MutexGuard<'_, OpenStreams> {
        self.0.lock()
    }

    /// Adds a stream and returns its number; `None` if the session has ended.
    fn add(&self, added: TaskStream) -> Option<u64> {
        let mut open = self.lock();
        if open.is_closed {
            return None;
        }
        open.last += 1;
        let stream = open.last;
        open.streams.insert(stream, added);
        Some(stream)
    }

    /// Passes on a part. A stream that [`TaskStream::admit`] refuses a part ends with the reason, after the parts before it.
    pub(super) fn on_data(&self, stream: u64, data: Vec<u8>) {
        let mut open = self.lock();
        let Some(task_stream) = open.streams.get(&stream) else { return };
        let (part, is_refused) = match task_stream.admit(data) {
            Ok(part) => (part, false),
            Err(reason) => (WaitingPart::error(StreamError::Unavailable(reason.to_owned())), true),
        };
        if task_stream.parts.try_send(part).is_err() || is_refused {
            open.streams.remove(&stream);
        }
    }

    /// Hands over the tunnel of a stream, or closes it if nobody waits for it any more.
    pub(super) fn on_tunnel(&self, stream: u64, tunnel: NodeStream) {
        if let Some(caller) = self.lock().tunnels.remove(&stream) {
            let _caller_gone = caller.send(tunnel);
        }
    }

    /// Lets the client of an exec session send more messages. The window never exceeds [`INPUT_WINDOW`].
    pub(super) fn on_more_input(&self, stream: u64, parts: u32) {
        if let Some(TaskStream { input_window, .. }) = self.lock().streams.get(&stream) {
            let missing = (INPUT_WINDOW as usize).saturating_sub(input_window.available_permits());
            input_window.add_permits(missing.min(parts as usize));
        }
    }

    /// Ends a stream. `error` is the reason if it is incomplete.
    pub(super) fn on_end(&self, stream: u64, error: Option<StreamError>) {
        let ended = self.lock().streams.remove(&stream);
        if let (Some(TaskStream { parts, .. }), Some(error)) = (ended, error) {
            let _ = parts.try_send(WaitingPart::error(error));
        }
    }

    /// Ends all streams because the session has ended; otherwise their readers would wait forever.
    pub(super) fn close(&self) {
        let mut open = self.lock();
        open.is_closed = true;
        for (_, TaskStream { parts, .. }) in open.streams.drain() {
            let _ = parts.try_send(WaitingPart::error(StreamError::Unavailable(SESSION_ENDED.to_owned())));
        }
    }
}

/// Sends the parts of one stream to its reader, as fast as it reads. Ends with the stream, the reader, or the
/// session.
async fn forward_parts(
    stream: u64,
    mut parts: mpsc::Receiver<WaitingPart>,
    reader: mpsc::Sender<StreamPart>,
    connection: &Connection,
) {
    let mut forwarded = 0;
    loop {
        let part = tokio::select! {
            part = parts.recv() => part,
            () = reader.closed() => None,
        };
        let Some(WaitingPart { part, counted }) = part else { return };
        if reader.send(part).await.is_err() {
            return;
        }
        drop(counted);
        forwarded += 1;
        if forwarded == WINDOW_UPDATE_PARTS {
            forwarded = 0;
            connection.update(|session| {
                session.send(MasterMessage::MoreParts { stream, parts: WINDOW_UPDATE_PARTS })
            });
        }
    }
}

/// Sends the messages of an exec client to the agent, as fast as the agent allows. Never returns, because the
/// output may go on when the input has ended.
async fn forward_input(
    stream: u64,
    input: Option<mpsc::Receiver<Vec<u8>>>,
    window: &Semaphore,
    connection: &Connection,
) {
    if let Some(mut input) = input {
        while let Some(data) = input.recv().await {
            if let Ok(permit) = window.acquire().await {
                permit.forget();
            }
            connection.update(|session| session.send(MasterMessage::Input { stream, data }));
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use system::connection_limits::{ConnectionLimits, Limiter};

    use super::*;

    #[tokio::test]
    async fn a_stream_whose_parts_are_not_counted_ends_with_a_large_one() {
        let streams = TaskStreams::default();
        let (parts, mut queue) = mpsc::channel(STREAM_WINDOW as usize + 1);
        let input_window = Arc::new(Semaphore::new(0));
        let stream = streams.add(TaskStream { parts, unread: None, input_window }).unwrap();
        streams.on_data(stream, vec![0; SMALL_BODY_BYTES_MAX]);
        streams.on_data(stream, vec![0; SMALL_BODY_BYTES_MAX + 1]);
        assert!(queue.recv().await.unwrap().part.is_ok());
        assert!(queue.recv().await.unwrap().part.is_err() && queue.recv().await.is_none());
    }

    #[tokio::test]
    async fn a_stream_ends_when_too_much_waits_for_its_clients() {
        let patience = std::time::Duration::from_secs(60);
        let limiter = Limiter::new(ConnectionLimits { total: 10, per_address: 10, patience });
        let streams = TaskStreams::default();
        let open = || {
            let (parts, queue) = mpsc::channel(STREAM_WINDOW as usize + 1);
            let unread = UnreadBytes::new(limiter.clone(), [10, 0, 0, 1].into(), Arc::default());
            let input_window = Arc::new(Semaphore::new(0));
            (streams.add(TaskStream { parts, unread: Some(unread), input_window }).unwrap(), queue)
        };
        let ((first, mut first_queue), (second, mut second_queue)) = (open(), open());
        (1..=3).for_each(|n| streams.on_data(first, vec![n; 4]));
        (4..=5).for_each(|n| streams.on_data(second, vec![n; 4]));
        assert_eq!(second_queue.recv().await.unwrap().part, Ok(vec![4; 4]), "each stream makes progress");
        assert!(second_queue.recv().await.unwrap().part.is_err() && second_queue.recv().await.is_none());
        // The client of the other one reads.
        for n in 1..=2 {
            assert_eq!(first_queue.recv().await.unwrap().part, Ok(vec![n; 4]));
        }
        let (third, mut third_queue) = open();
        (6..=7).for_each(|n| streams.on_data(third, vec![n; 4]));
        for n in 6..=7 {
            assert_eq!(third_queue.recv().await.unwrap().part, Ok(vec![n; 4]));
        }
    }
}
