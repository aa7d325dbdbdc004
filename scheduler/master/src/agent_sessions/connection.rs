//! Drives one agent's session (`session`) over its TCP connection: reads and writes messages, proposes
//! commands, and waits.

use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use base::ids::KeyId;
use futures_util::future::BoxFuture;
use identity::NodeStream;
use parking_lot::{Mutex, MutexGuard};
use spec::wire::{AgentMessage, StreamError};
use state::Outcome;
use tokio::sync::Notify;
use tokio::time::{sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::registry::Registration;
use super::session::{AgentSession, MasterView, SessionEnd, SessionRequest};
use super::task_streams::TaskStreams;
use super::wire::{self, AgentFrame, AgentReader, AgentWriter, HANDSHAKE_TIMEOUT};
use super::{AgentServer, copies, rights};
use crate::context::caller::CertifiedKey;
use crate::context::{CommandError, MasterContext};
use crate::transport::handshake::HandshakePermit;

/// Why this master ended a connection.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the agent sent no first message within {} s", HANDSHAKE_TIMEOUT.as_secs())]
    HandshakeTimeout,
    #[error(transparent)]
    Ended(#[from] SessionEnd),
}

/// An open connection with its session.
#[derive(Debug)]
pub(super) struct Connection {
    session: Mutex<AgentSession>,
    /// Wakes the task of the connection when the session has a message to send or has ended.
    wake: Notify,
    /// Cancelled when the connection is closed.
    pub(super) closed: CancellationToken,
    /// The key that the agent has proved to have.
    key: Option<KeyId>,
    /// The CA that has certified that key.
    pub(super) authority: Option<KeyId>,
    pub(super) streams: TaskStreams,
}

/// Serves one connection until it ends. `permit` is held until the agent has identified itself.
pub(super) async fn run(
    server: &AgentServer,
    stream: NodeStream,
    peer: SocketAddr,
    certified: Option<CertifiedKey>,
    permit: HandshakePermit,
) {
    let ended = tokio::select! {
        biased;
        () = server.shutdown.cancelled() => Ok(()),
        ended = serve(server, stream, peer, certified, permit) => ended,
    };
    match ended {
        Ok(()) => debug!(%peer, "agent session closed"),
        Err(ConnectionError::Ended(SessionEnd::Refused(reason) | SessionEnd::IdInUse(reason))) => {
            warn!(%peer, reason, "agent refused")
        }
        Err(ConnectionError::Ended(reason @ (SessionEnd::DuplicateAgent(_) | SessionEnd::Overloaded))) => {
            warn!(%peer, %reason, "agent session ended");
        }
        // Its service starts it every second, and `status` reports it.
        Err(ConnectionError::Ended(SessionEnd::KnownCopy)) => {
            debug!(%peer, "a copy of an agent has made itself known")
        }
        // These are expected: any program can connect and send nothing or invalid data, and all sessions end
        // when another master leads.
        Err(
            reason @ (ConnectionError::HandshakeTimeout
            | ConnectionError::Ended(
                SessionEnd::UnexpectedMessage
                | SessionEnd::Redirected
                | SessionEnd::Unavailable(CommandError::NotLeader),
            )),
        ) => debug!(%peer, %reason, "agent connection closed"),
        Err(reason) => info!(%peer, %reason, "agent session ended"),
    }
}

async fn serve(
    server: &AgentServer,
    stream: NodeStream,
    peer: SocketAddr,
    certified: Option<CertifiedKey>,
    permit: HandshakePermit,
) -> Result<(), ConnectionError> {
    let key = certified.map(|certified| certified.key);
    // With one key thousands of agents could send large messages, from many addresses. The budget counts a key as if it were an
    // address.
    let client = key.map_or(peer.ip(), |key| IpAddr::from(key.0));
    let (mut reader, writer) = wire::open(stream, client, server.frame_budget.clone())?;
    let first = timeout(HANDSHAKE_TIMEOUT, permit.read(reader.read())).await;
    let mut first = match first.map_err(|_| ConnectionError::HandshakeTimeout)?? {
        Some(AgentFrame::Message(first)) => first,
        _ => return Err(SessionEnd::UnexpectedMessage.into()),
    };
    // An agent that registers may renew its certificate, whichever CA has issued it.
    if server.cluster.has_new_ca_since(certified) {
        return Err(SessionEnd::AuthorityReplaced.into());
    }
    let (mut is_new, mut known_id, mut as_copy) = (false, None, None);
    if let AgentMessage::Hello(hello) = &mut first {
        // Only its certificate says which key an agent has.
        hello.info.key = key;
        hello.info.set_source(peer.ip());
        is_new = hello.agent_id.is_none();
        if is_new {
            hello.agent_id = server.registry.take_unconfirmed(hello);
        }
        known_id = hello.agent_id.clone();
        as_copy = Some(Box::new(copies::describe(hello, peer.ip())));
    }
    // Nothing more is read before the agent is admitted.
    if key.is_none() {
        reader.exempt_from_address_limit();
    }
    let mut session =
        with_view(&server.cluster, |master| AgentSession::open(first, peer, master, Instant::now()));
    session.count_message(reader.last_bytes());
    let connection = Arc::new(Connection {
        session: Mutex::new(session),
        wake: Notify::new(),
        closed: CancellationToken::new(),
        key,
        authority: certified.map(|certified| certified.authority),
        streams: TaskStreams::default(),
    });
    let registration = server.registry.add(connection.clone());
    // The leadership may have changed before the registry had the connection.
    connection.session().on_leadership(&server.cluster.current_leadership());
    let served = connection.serve(server, &registration, reader, writer).await;
    connection.streams.close();
    let unconfirmed = connection.update(|session| {
        let agent = session.agent().cloned().filter(|_| is_new && !session.has_received());
        agent.map(|agent| (session.term(), agent))
    });
    if let Some((term, agent)) = unconfirmed {
        server.registry.keep_unconfirmed(term, agent);
    }
    if let Err(ConnectionError::Ended(SessionEnd::KnownCopy | SessionEnd::IdInUse(_))) = &served
        && let (Some(original), Some(copy)) = (&known_id, as_copy)
    {
        server.registry.keep_copy(original.clone(), *copy);
    }
    if let Err(ConnectionError::Ended(SessionEnd::Refused(reason))) = &served
        && let Some(agent) = known_id
    {
        // The registry locks sessions, so no session may be locked while this waits for the registry.
        let term = connection.session().term();
        server.registry.keep_refusal(term, agent, reason);
    }
    served
}

fn with_view<T>(cluster: &MasterContext, read: impl FnOnce(&MasterView<'_>) -> T) -> T {
    let (state, leadership, options) = (cluster.state(), cluster.current_leadership(), &cluster.options);
    let (own, dns_domain) = (&options.master_info(), options.zone.domain.as_str());
    let raft_group = cluster.raft_group.get().copied();
    read(&MasterView { state: &state, leadership: &leadership, raft_group, own, dns_domain })
}

impl Connection {
    fn session(&self) -> MutexGuard<'_, AgentSession> {
        self.session.lock()
    }

    /// Whether a further connection with this key is of the same agent. While a cluster turns on TLS, a session may have none.
    pub(super) fn admits(&self, key: Option<KeyId>) -> bool {
        self.key.is_none() || self.key == key
    }

    /// Changes the session from outside of its task, and wakes the task if necessary.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut AgentSession) -> T) -> T {
        let mut session = self.session();
        let changed = change(&mut session);
        if session.has_message() || session.ended().is_some() {
            self.wake.notify_one();
        }
        changed
    }

    async fn serve(
        &self,
        server: &AgentServer,
        registration: &Registration<'_>,
        mut reader: AgentReader,
        mut writer: AgentWriter,
    ) -> Result<(), ConnectionError> {
        // Boxed to save memory: nearly all sessions are idle and have no request.
        let mut request: Option<BoxFuture<'_, ()>> = None;
        loop {
            let ended = self.session().ended().cloned();
            let has_written = self.write(&server.cluster, &mut writer)?;
            if let Some(reason) = ended {
                // Sends the last message of the session, if it has one.
                while has_written && !writer.is_empty() {
                    writer.writable().await?;
                    writer.send()?;
                }
                return Err(reason.into());
            }
            let (next, due, is_listening) = {
                let mut session = self.session();
                (session.next_request(), session.acknowledgement_due(), session.is_reading())
            };
            if let Some(next) = next {
                request = Some(Box::pin(self.run_request(server, registration, next)));
                continue;
            }
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = done(&mut request) => request = None,
                frame = reader.read(), if is_listening => match frame? {
                    Some(frame) => self.on_received(server, frame, reader.last_bytes()),
                    None => return Ok(()),
                },
                writable = writer.writable(), if !writer.is_empty() => writable?,
                () = until(due) => {}
            }
        }
    }

    /// Sends the session's messages, as far as the connection takes them without waiting. Returns whether
    /// there were any.
    fn write(&self, cluster: &MasterContext, writer: &mut AgentWriter) -> io::Result<bool> {
        let (mut has_written, mut has_more) = (false, true);
        writer.send()?;
        while writer.is_empty() && has_more {
            let now = Instant::now();
            while writer.has_room() && has_more {
                let mut message = {
                    // A change is queued after its state is published, so a state read under the lock has all queued tasks. With
                    // an older one, a task would go out without its policy, its secrets and the copies of its volumes.
                    let mut session = self.session();
                    session.next_message(&cluster.state(), now)
                };
                message.iter_mut().for_each(|message| rights::open_secrets(cluster, message));
                (has_more, has_written) = (message.is_some(), has_written || message.is_some());
                message.map_or(Ok(()), |message| writer.put(message))?;
            }
            writer.send()?;
        }
        Ok(has_written)
    }

    fn on_received(&self, server: &AgentServer, frame: AgentFrame, bytes: usize) {
        let (mut session, now) = (self.session(), Instant::now());
        match frame {
            AgentFrame::Message(AgentMessage::StreamData { stream, data }) => {
                session.on_received(now);
                self.streams.on_data(stream, data);
            }
            AgentFrame::Message(AgentMessage::StreamEnd { stream, error }) => {
                session.on_received(now);
                self.streams.on_end(stream, error.map(StreamError::NotFound));
            }
            AgentFrame::Message(AgentMessage::StreamFailed { stream, error }) => {
                session.on_received(now);
                self.streams.on_end(stream, Some(error));
            }
            AgentFrame::Message(AgentMessage::MoreInput { stream, parts }) => {
                session.on_received(now);
                self.streams.on_more_input(stream, parts);
            }
            AgentFrame::Message(message @ (AgentMessage::Ingress(_) | AgentMessage::Network(_))) => {
                session.on_message(message, now);
                if let Some(agent) = session.agent() {
                    server.feed_reports.on_report(agent);
                }
            }
            AgentFrame::Message(AgentMessage::Volumes(json)) => {
                session.on_received(now);
                if let (Some(agent), Ok(inventory)) = (session.agent(), serde_json::from_slice(&json)) {
                    server.cluster.volumes.record_inventory(agent, inventory);
                }
            }
            AgentFrame::Message(message) => {
                if matches!(message, AgentMessage::Conditions(_)) {
                    server.registry.changed.notify_one();
                }
                session.count_message(bytes);
                session.on_message(message, now);
            }
            AgentFrame::Usage(usage) => {
                session.on_message(AgentMessage::Heartbeat, now);
                if let Some(agent) = session.agent() {
                    server.cluster.record_usage(agent, usage);
                }
            }
        }
    }

    /// Carries out a request of the session and passes the result to it.
    async fn run_request(
        &self,
        server: &AgentServer,
        registration: &Registration<'_>,
        request: SessionRequest,
    ) {
        let cluster = &server.cluster;
        let outcome = match request {
            SessionRequest::AwaitEarlierSession { agent, until } => {
                let result = server.registry.wait_for_earlier_session(&agent, until).await;
                return self.session().on_earlier_session(result);
            }
            SessionRequest::Connect { agent, former } => {
                registration.connect(&agent);
                // What the agent had in an earlier session proves nothing.
                cluster.volumes.change_inventories(|all| drop(all.remove(&agent)));
                let state = cluster.state();
                let host = state.agents.get(&agent).map_or("", |agent| &agent.info.hostname);
                info!(%agent, host, "agent connected");
                let peer = self.session().peer();
                server.registry.forget_copies(&agent, host, peer.ip());
                if let Some(former) = former {
                    info!(%agent, %former, "forgotten agent registered again with a new id");
                }
                return self.session().on_connected(&state, Instant::now());
            }
            SessionRequest::ConfirmLeadership => cluster.read_barrier().await.map(|()| Outcome::Done),
            SessionRequest::Propose { command, after } => {
                if !after.is_zero() {
                    sleep(after).await;
                }
                if matches!(*command, state::Command::RegisterAgent { .. })
                    && self.session().conditions().is_some()
                {
                    registration.hold_placement();
                }
                server.log_shares.propose(cluster, self.key, *command).await
            }
        };
        with_view(cluster, |master| self.session().on_outcome(outcome, master, Instant::now()));
    }
}

async fn done(request: &mut Option<BoxFuture<'_, ()>>) {
    match request {
        Some(request) => request.await,
        None => pending().await,
    }
}

async fn until(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due.into()).await,
        None => pending().await,
    }
}
