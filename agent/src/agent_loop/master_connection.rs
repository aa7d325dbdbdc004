//! The connection to one master: connects, sends and receives frames, and sends heartbeats when
//! [`Heartbeat`] says so. It passes messages between the master and
//! [`LeaderSession`](crate::core::leader::session::LeaderSession) and decides nothing.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base::time::Timestamp;
use bytes::{Bytes, BytesMut};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{Sink, SinkExt, StreamExt};
use identity::NodeStream;
use parking_lot::{Mutex, MutexGuard};
use spec::app::JsonApp;
use spec::wire::{
    AgentMessage, FRAME_BYTES_MAX, Hello, LEADER_HEARTBEAT_MILLIS, MAGIC, MasterMessage,
    SESSION_TIMEOUT_MILLIS,
};
use system::clock;
use tokio::sync::mpsc::{self, OwnedPermit};
use tokio::time::{Instant, timeout};
use tokio_util::codec::{Decoder, Encoder, Framed, LengthDelimitedCodec};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::hollow_agents::{ProcessContext, SessionSlot};
use super::operations::AgentEvent;
use super::{AgentError, AgentLoop};
use crate::agent_loop::timer::WakeupTimer;
use crate::connection::definition_cache::DefinitionCache;
use crate::core::Effect;
use crate::core::leader::discovery::ConnectAttempt;
use crate::core::leader::heartbeat::{Heartbeat, HeartbeatAction, on_grid};
use crate::core::leader::last_contact::LeaderContact;
use crate::core::leader::session::DisconnectReason;

/// Maximum number of messages that wait to be sent; then senders wait.
const OUTGOING_MAX: usize = 64;
/// Maximum number of received messages that wait to be handled.
const INCOMING_MAX: usize = 64;
/// Longest time that a write may be blocked by a master that does not read.
const WRITE_TIMEOUT: Duration = Duration::from_millis(SESSION_TIMEOUT_MILLIS);
/// Longest time to wait for the end of a connection task.
const END_TIMEOUT: Duration = Duration::from_millis(100);

type Frames = Framed<NodeStream, FrameCodec>;

/// Frames of the agent protocol. An HTTP server, such as the REST API of a master, is recognised by its
/// answer.
#[derive(Debug)]
struct FrameCodec(LengthDelimitedCodec);

impl Decoder for FrameCodec {
    type Item = BytesMut;
    type Error = MasterConnectionError;

    fn decode(&mut self, received: &mut BytesMut) -> Result<Option<BytesMut>, MasterConnectionError> {
        // As the length of a frame, these bytes are above the limit.
        let is_http = received.starts_with(b"HTTP");
        self.0
            .decode(received)
            .map_err(|error| if is_http { MasterConnectionError::Http } else { error.into() })
    }
}

impl Encoder<Bytes> for FrameCodec {
    type Error = io::Error;

    fn encode(&mut self, message: Bytes, frames: &mut BytesMut) -> io::Result<()> {
        self.0.encode(message, frames)
    }
}

/// The start of the process; the heartbeat grid of all connections counts from it.
static PROCESS_START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The latest point of the heartbeat grid that is not after `at`.
pub(super) fn on_shared_grid(at: Instant) -> Instant {
    *PROCESS_START + on_grid(at - *PROCESS_START)
}

/// Events of a connection.
#[derive(Debug)]
pub(super) enum ConnectionEvent {
    /// The master has accepted the TCP connection; the first message can be sent.
    Connected,
    /// The master has sent a message other than a heartbeat.
    Message(MasterMessage),
    /// The master has not answered for so long that another one may lead.
    Silence,
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum MasterConnectionError {
    /// An I/O error on the connection.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Nothing listens on the port.
    #[error("connection refused: no master listens there")]
    Refused,
    /// The machine did not answer in time.
    #[error(
        "no connection within {} s: check the address, the port (that of the master's --rpc) and firewalls",
        .0.as_secs()
    )]
    Unreachable(Duration),
    /// The port belongs to an HTTP server.
    #[error("HTTP is spoken there: give the port of the master's --rpc, not that of its REST API")]
    Http,
    /// The master closed the connection before it sent anything. All masters answer at once.
    #[error(
        "the master closed the connection at once: if its cluster uses TLS, start the agent with --token"
    )]
    ClosedAtOnce,
    /// The master closed the connection, because it does not lead or is stopping.
    #[error("the master closed the connection")]
    Closed,
    /// The master did not answer in time.
    #[error("no message from the master for {} s", .0.as_secs())]
    Silent(Duration),
    /// A message could not be encoded or decoded.
    #[error("invalid message: {0}")]
    Message(#[from] postcard::Error),
    /// An app definition in a message could not be parsed.
    #[error("invalid app definition: {0}")]
    Definition(#[from] serde_json::Error),
}

/// A connection to a master, or an attempt at one. Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct MasterConnection {
    /// Closed when the connection has ended.
    pub(super) incoming: mpsc::Receiver<ConnectionEvent>,
    pub(super) outgoing: mpsc::Sender<AgentMessage>,
    /// Takes the messages of task streams. Boxed, since a channel has memory for 32 messages from the start, and thousands of
    /// simulated agents may share this process.
    stream_outgoing: mpsc::Sender<Box<AgentMessage>>,
    task: AbortOnDropHandle<MasterConnectionError>,
}

impl MasterConnection {
    /// Starts to connect to a master in a task of its own.
    pub(super) fn open(
        attempt: ConnectAttempt,
        shared: Arc<ProcessContext>,
        contact: Arc<LeaderContact>,
    ) -> Self {
        let (into_agent, incoming) = mpsc::channel(INCOMING_MAX);
        let (outgoing, messages) = mpsc::channel(OUTGOING_MAX);
        let (stream_outgoing, of_streams) = mpsc::channel(OUTGOING_MAX);
        let queue = OutgoingQueue { messages, of_streams };
        let connection = async move {
            let ended = run_connection(attempt, &shared, &contact, into_agent, queue).await;
            ended.unwrap_or_else(|error| error)
        };
        let task = AbortOnDropHandle::new(system::tasks::spawn(connection));
        Self { incoming, outgoing, stream_outgoing, task }
    }

    /// Why the connection ended; to be called once `incoming` is closed.
    pub(super) async fn end_reason(self) -> MasterConnectionError {
        drop((self.incoming, self.outgoing));
        // The task ends at once, unless it is writing to a master that does not read.
        let ended = timeout(END_TIMEOUT, self.task).await;
        ended.unwrap_or(Ok(MasterConnectionError::Closed)).unwrap_or(MasterConnectionError::Closed)
    }
}

/// The messages that wait to be sent to a master.
struct OutgoingQueue {
    messages: mpsc::Receiver<AgentMessage>,
    /// Messages of task streams.
    of_streams: mpsc::Receiver<Box<AgentMessage>>,
}

impl OutgoingQueue {
    /// Returns the next message; `None` when the agent has closed the connection. Those of task streams come last: while large
    /// logs are read over a slow network, the leader still has to learn how the tasks are. Cancel safe.
    async fn next(&mut self) -> Option<AgentMessage> {
        tokio::select! {
            biased;
            message = self.messages.recv() => message,
            Some(message) = self.of_streams.recv() => Some(*message),
        }
    }
}

/// Asks one master for the leader and the term in which it leads; the address is `None` if the master does
/// not know it.
pub(super) async fn find_leader_at(
    shared: &ProcessContext,
    master: SocketAddr,
    limit: Duration,
) -> Result<(Option<SocketAddr>, u64), MasterConnectionError> {
    let mut frames = connect(shared, master, limit).await?;
    send(&mut frames, [Some(AgentMessage::FindLeader), None]).await?;
    loop {
        let frame = timeout(limit, frames.next()).await.map_err(|_| MasterConnectionError::Silent(limit))?;
        let frame = frame.transpose()?.ok_or(MasterConnectionError::Closed)?;
        match MasterMessage::<&[u8]>::decode(&frame)? {
            MasterMessage::NotLeader { leader, term } => return Ok((leader, term)),
            MasterMessage::Heartbeat => {}
            _ => return Err(MasterConnectionError::Closed),
        }
    }
}

/// Sends one master a hello, and waits for its first answer.
pub(super) async fn greet(
    shared: &ProcessContext,
    master: SocketAddr,
    hello: Hello,
    limit: Duration,
) -> Result<(), MasterConnectionError> {
    let mut frames = connect(shared, master, limit).await?;
    send(&mut frames, [Some(AgentMessage::Hello(Box::new(hello))), None]).await?;
    let answer = timeout(limit, frames.next()).await.map_err(|_| MasterConnectionError::Silent(limit))?;
    answer.transpose().map(drop)
}

/// Connects to one master within `limit`. The protocol's magic bytes are sent together with the first message: an HTTP server
/// that gets only the magic bytes waits for the end of a request, and answers at once if it gets both.
async fn connect(
    shared: &ProcessContext,
    master: SocketAddr,
    limit: Duration,
) -> Result<Frames, MasterConnectionError> {
    // Boxed, since the task of the connection would keep the memory of a TLS handshake.
    let connecting = timeout(limit, Box::pin(shared.dialer.connect(master))).await;
    let stream = match connecting.map_err(|_| MasterConnectionError::Unreachable(limit))? {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            return Err(MasterConnectionError::Refused);
        }
        connected => connected?,
    };
    stream.tcp().set_nodelay(true)?;
    let codec = LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_codec();
    let mut frames = Framed::new(stream, FrameCodec(codec));
    frames.write_buffer_mut().extend_from_slice(&MAGIC);
    Ok(frames)
}

type EndReason = Result<MasterConnectionError, MasterConnectionError>;

/// The parts of the agent that get each message of a connection, or note its time: the agent loop, the heartbeat, and the record
/// of the last contact with a leader.
#[derive(Clone, Copy)]
struct Observers<'a> {
    into_agent: &'a mpsc::Sender<ConnectionEvent>,
    heartbeat: &'a Mutex<Heartbeat>,
    contact: &'a LeaderContact,
}

async fn run_connection(
    attempt: ConnectAttempt,
    shared: &Arc<ProcessContext>,
    contact: &LeaderContact,
    into_agent: mpsc::Sender<ConnectionEvent>,
    mut queue: OutgoingQueue,
) -> EndReason {
    tokio::time::sleep(attempt.pause).await;
    let slot = shared.session_slot().await;
    // Boxed, since the task of the connection would keep the memory of a TLS handshake.
    Box::pin(shared.dialer.renew_after_closed_session()).await;
    let (sink, source) = connect(shared, attempt.master, attempt.timeout).await?.split();
    let _ = into_agent.send(ConnectionEvent::Connected).await;
    let Some(hello) = queue.next().await else { return Ok(MasterConnectionError::Closed) };
    let heartbeat = Mutex::new(Heartbeat::new(PROCESS_START.elapsed(), attempt.timeout));
    contact.on_connected(clock::since_boot());
    let observers = Observers { into_agent: &into_agent, heartbeat: &heartbeat, contact };
    let mut is_open = false;
    let ended = tokio::select! {
        // Receiving comes first, so that a message that has arrived is counted before a timeout is checked.
        biased;
        ended = receive_loop(source, slot, &mut is_open, observers) => ended,
        ended = send_loop(sink, hello, queue, observers) => ended,
        never = shared.dialer.keep_renewed(attempt.master) => match never {},
    };
    if is_open && !matches!(ended, Err(MasterConnectionError::Silent(_))) {
        shared.dialer.on_session_closed(attempt.master);
    }
    ended
}

fn lock(heartbeat: &Mutex<Heartbeat>) -> MutexGuard<'_, Heartbeat> {
    heartbeat.lock()
}

/// Passes the messages of the master on. Sets `is_open` when the master accepts the agent.
async fn receive_loop(
    mut source: SplitStream<Frames>,
    mut slot: SessionSlot,
    is_open: &mut bool,
    Observers { into_agent, heartbeat, contact }: Observers<'_>,
) -> EndReason {
    let mut has_received = false;
    while let Some(frame) = source.next().await {
        has_received = true;
        let message = decode(&frame?, slot.definitions())?;
        lock(heartbeat).on_receive(&message, PROCESS_START.elapsed());
        if let MasterMessage::Welcome(welcome) = &message {
            info!(agent = %welcome.agent_id, cluster = %welcome.cluster_id, "registered with the leader");
            slot.on_session_open();
            *is_open = true;
        }
        contact.on_receive(&message);
        let is_heartbeat = matches!(message, MasterMessage::Heartbeat | MasterMessage::Renewed { .. });
        if !is_heartbeat && into_agent.send(ConnectionEvent::Message(message)).await.is_err() {
            return Ok(MasterConnectionError::Closed);
        }
    }
    Ok(if has_received { MasterConnectionError::Closed } else { MasterConnectionError::ClosedAtOnce })
}

/// Decodes a message; app definitions in it come from the cache if they are known.
pub(crate) fn decode(
    frame: &[u8],
    definitions: &DefinitionCache,
) -> Result<MasterMessage, MasterConnectionError> {
    let message = MasterMessage::<&[u8]>::decode(frame)?;
    Ok(message.try_map_apps(|json| definitions.get_or_parse(json).map(JsonApp))?)
}

/// Sends the agent's messages, and heartbeats when they are due.
async fn send_loop(
    mut sink: SplitSink<Frames, Bytes>,
    hello: AgentMessage,
    mut queue: OutgoingQueue,
    Observers { into_agent, heartbeat, contact }: Observers<'_>,
) -> EndReason {
    let mut timer = WakeupTimer::new();
    send(&mut sink, [Some(hello), None]).await?;
    loop {
        let next = *PROCESS_START + lock(heartbeat).next_due();
        let messages = tokio::select! {
            biased;
            message = queue.next() => match message {
                Some(message) => lock(heartbeat).on_send(message, PROCESS_START.elapsed()),
                None => return Ok(MasterConnectionError::Closed),
            },
            now = timer.wait_until(Some(next)) => match lock(heartbeat).on_tick(now - *PROCESS_START) {
                Some(HeartbeatAction::Send(message)) => [Some(message), None],
                Some(HeartbeatAction::AskOthers) => {
                    // If the channel is full, the agent has unread messages, so the master is not silent.
                    let _ = into_agent.try_send(ConnectionEvent::Silence);
                    continue;
                }
                Some(HeartbeatAction::Close(silence)) => return Err(MasterConnectionError::Silent(silence)),
                None => continue,
            },
        };
        send(&mut sink, contact.on_send(messages, clock::since_boot())).await?;
    }
}

async fn send<const COUNT: usize>(
    sink: &mut (impl Sink<Bytes, Error = io::Error> + Unpin),
    messages: [Option<AgentMessage>; COUNT],
) -> Result<(), MasterConnectionError> {
    let sending = async {
        for message in messages.into_iter().flatten() {
            sink.feed(Bytes::from(message.encode()?)).await?;
        }
        Ok(sink.flush().await?)
    };
    timeout(WRITE_TIMEOUT, sending).await.map_err(|_| MasterConnectionError::Silent(WRITE_TIMEOUT))?
}

/// Maximum number of messages that are handled together, so that one write to disk serves all of them.
const MESSAGES_MAX: usize = 64;
/// Time for each other master to answer which master leads, while the leader does not answer.
const ASK_TIMEOUT: Duration = Duration::from_millis(LEADER_HEARTBEAT_MILLIS);

/// The next event of the connection; `None` when it has ended. Pending forever without a connection.
pub(super) async fn next_connection_event(
    connection: &mut Option<MasterConnection>,
) -> Option<ConnectionEvent> {
    match connection {
        Some(connection) => connection.incoming.recv().await,
        None => std::future::pending().await,
    }
}

impl AgentLoop {
    /// Handles an event of the connection together with the messages that have arrived after it.
    pub(super) async fn on_connection_event(
        &mut self,
        event: Option<ConnectionEvent>,
    ) -> Result<(), AgentError> {
        let Some(event) = event else { return self.on_connection_end().await };
        // The messages have arrived already, so one reading of the clocks serves all of them.
        let now = self.now();
        let mut effects = self.handle_connection_event(event, now);
        for _ in 1..MESSAGES_MAX {
            let next = self.connection.as_mut().filter(|_| self.leader.is_open());
            let Some(next) = next.and_then(|connection| connection.incoming.try_recv().ok()) else { break };
            effects.extend(self.handle_connection_event(next, now));
        }
        self.perform(effects)
    }

    fn handle_connection_event(&mut self, event: ConnectionEvent, now: Timestamp) -> Vec<Effect> {
        match event {
            ConnectionEvent::Connected => {
                let hello = self.leader.on_connected(&self.core);
                if let Some(connection) = &self.connection {
                    // The first message: the channel has room.
                    let _ = connection.outgoing.try_send(hello);
                }
            }
            ConnectionEvent::Silence => return vec![self.leader.on_silence()],
            ConnectionEvent::Message(MasterMessage::OpenLog(request)) => self.open_log(request),
            ConnectionEvent::Message(MasterMessage::OpenExec(request)) => self.open_exec(request),
            ConnectionEvent::Message(MasterMessage::OpenUsage { stream, tasks }) => {
                self.open_usage(stream, tasks);
            }
            ConnectionEvent::Message(MasterMessage::OpenTunnel { stream }) => self.open_tunnel(stream),
            ConnectionEvent::Message(MasterMessage::PrePull(request)) => self.pre_pull(request),
            ConnectionEvent::Message(MasterMessage::Routes(part)) => {
                if part.is_last {
                    self.hollow_tables.received = part.version;
                }
                if let Some(ingress) = self.ingress.as_mut().filter(|ingress| ingress.has_leader())
                    && let Err(error) = ingress.on_part(&part)
                {
                    return self.leader.on_disconnected(format!("unreadable routing table: {error}"), now);
                }
            }
            ConnectionEvent::Message(MasterMessage::Network(part)) => {
                if let Some(network) = self.network.as_mut().filter(|network| network.has_leader())
                    && let Err(error) = network.on_part(&part)
                {
                    return self.leader.on_disconnected(format!("unreadable network table: {error}"), now);
                }
            }
            ConnectionEvent::Message(MasterMessage::Firewall(part)) => {
                if let Some(network) = self.network.as_mut().filter(|network| network.has_leader())
                    && let Err(error) = network.on_firewall_part(&part)
                {
                    return self.leader.on_disconnected(format!("unreadable firewall table: {error}"), now);
                }
                self.update_firewall();
                self.review_firewall();
            }
            ConnectionEvent::Message(MasterMessage::CloseStream { stream }) => {
                drop(self.task_streams.remove(&stream));
            }
            ConnectionEvent::Message(MasterMessage::MoreParts { stream, parts }) => {
                if let Some(task_stream) = self.task_streams.get(&stream) {
                    task_stream.extend_window(parts);
                }
            }
            ConnectionEvent::Message(MasterMessage::Input { stream, data }) => {
                if self.task_streams.get(&stream).is_some_and(|task_stream| !task_stream.push_input(data)) {
                    drop(self.task_streams.remove(&stream));
                }
            }
            ConnectionEvent::Message(message) => {
                return self.leader.on_message(message, &mut self.core, now);
            }
        }
        Vec::new()
    }

    async fn on_connection_end(&mut self) -> Result<(), AgentError> {
        let Some(connection) = self.connection.take() else { return Ok(()) };
        let reason = connection.end_reason().await.to_string();
        let now = self.now();
        let effects = self.leader.on_disconnected(reason, now);
        self.perform(effects)
    }

    /// Closes the connection to a master.
    pub(super) fn disconnect(&mut self, master: SocketAddr, reason: &DisconnectReason) {
        self.search_report.on_failure(master, reason.to_string());
        match reason {
            // These are reported if the search for a leader takes long.
            DisconnectReason::NoAnswer(_)
            | DisconnectReason::NotLeader
            | DisconnectReason::Refused(_)
            | DisconnectReason::RuntimeAvailable => {
                debug!(%master, %reason, "disconnected from master");
            }
            _ => warn!(%master, %reason, "disconnected from master; tasks keep running"),
        }
        self.task_streams.clear();
        self.leader_client.set_session(None);
        self.connection = None;
        self.hollow_tables = Default::default();
        if let Some(ingress) = self.ingress.as_mut().filter(|ingress| ingress.has_leader()) {
            ingress.set_leader(None);
        }
        if let Some(network) = self.network.as_mut().filter(|network| network.has_leader()) {
            network.set_leader(None);
        }
    }

    /// Lets the supervisors of the ingress and the network report to the leader, once a session is open.
    pub(super) fn connect_supervisors(&mut self) {
        if self.options.hollow.ingresses.is_some()
            && let Some(leader) = self.outgoing()
        {
            self.hollow_tables.report(&self.options.hollow, &leader);
        }
        if self.network.as_ref().is_some_and(|network| !network.has_leader())
            && let Some(leader) = self.outgoing()
            && let Some(network) = &mut self.network
        {
            network.set_leader(Some(leader));
        }
        if self.ingress.as_ref().is_some_and(|ingress| !ingress.has_leader())
            && let Some(leader) = self.outgoing()
            && let Some(ingress) = &mut self.ingress
        {
            ingress.set_leader(Some((leader, self.contact.clone())));
        }
    }

    /// Logs why no master is the agent's leader, if the search takes long. Of several hollow agents in a process, only one
    /// logs it.
    pub(super) fn report_search(&mut self, now: Timestamp) {
        let hostname = &self.leader.info().hostname;
        let is_reporter = self.shared.search_reporter.get_or_init(|| hostname.clone()) == hostname;
        for (master, reason) in self.search_report.take(now) {
            if is_reporter {
                warn!(%master, reason, "no leader found yet; trying again");
            }
        }
    }

    /// The connection to the leader; `None` until the leader has accepted the registration.
    fn leader_connection(&self) -> Option<&MasterConnection> {
        self.connection.as_ref().filter(|_| self.leader.is_open())
    }

    /// The channel to the leader, if there is one.
    pub(super) fn outgoing(&self) -> Option<mpsc::Sender<AgentMessage>> {
        self.leader_connection().map(|connection| connection.outgoing.clone())
    }

    /// The channel to the leader for messages of task streams, if there is one.
    pub(super) fn stream_outgoing(&self) -> Option<mpsc::Sender<Box<AgentMessage>>> {
        self.leader_connection().map(|connection| connection.stream_outgoing.clone())
    }

    pub(super) fn try_reserve(&self) -> Option<OwnedPermit<AgentMessage>> {
        self.outgoing()?.try_reserve_owned().ok()
    }

    /// Asks each of these masters for the current leader; answers arrive as events.
    pub(super) fn find_leader(&mut self, masters: Vec<SocketAddr>) {
        for master in masters {
            let (events, shared) = (self.operations.events(), self.shared.clone());
            self.operations.spawn(async move {
                if let Ok((Some(leader), term)) = find_leader_at(&shared, master, ASK_TIMEOUT).await {
                    let _ = events.send(AgentEvent::LeaderFound { leader, term }).await;
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reports_do_not_wait_for_logs() {
        let (outgoing, messages) = mpsc::channel(1);
        let (stream_outgoing, of_streams) = mpsc::channel(2);
        let mut queue = OutgoingQueue { messages, of_streams };
        let part = AgentMessage::StreamData { stream: 1, data: b"a line".to_vec() };
        let report = AgentMessage::Reports(Vec::new());
        for _ in 0..2 {
            stream_outgoing.try_send(Box::new(part.clone())).unwrap();
        }
        assert_eq!(queue.next().await, Some(part.clone()));
        outgoing.try_send(report.clone()).unwrap();
        assert_eq!(queue.next().await, Some(report));
        assert_eq!(queue.next().await, Some(part));
        drop(outgoing);
        assert_eq!(queue.next().await, None, "streams may still be open");
    }
}
