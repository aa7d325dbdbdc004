//! The leader's side of one agent session, without I/O. Inputs are the agent's messages, the results of the
//! session's [`SessionRequest`]s, changes of the state, and the time. Outputs are messages for the agent,
//! requests, and the reason why the session ended. `connection` drives it over TCP, the simulator on a
//! virtual clock.
//!
//! First the agent is admitted: its earlier session ends, a majority confirms that this master leads, and the
//! agent is registered in the state. Then the reports in its hello are applied, and it gets the complete set
//! of its assignments. From then on it gets changes, and its reports are acknowledged when they have been
//! applied.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::{AgentId, TaskId};
use mutants::Mutant;
use spec::task::volumes::VolumeKey;
use spec::wire::{
    AGENT_HEARTBEAT_MILLIS, AgentMessage, Assignments, Fence, Hello, LEADER_HEARTBEAT_MILLIS,
    MachineConditions, MasterMessage, SESSION_TIMEOUT_MILLIS, TaskReport, VERSION_MIN, Welcome,
};
use state::{Command, FeatureLevel, MasterInfo, Outcome, Presence, RefusalReason, State};
use uuid::Uuid;

use super::admission::{self, AdmissionError};
use super::failure_detector::SILENT_AFTER;
use super::leases::LeaseRenewal;
use super::{assignments, gang_peers, master_addresses, reports, rights};
use crate::context::{CommandError, Leadership};
use crate::table_feed::Subscriber;
use crate::transport::frames::SMALL_FRAME_BYTES;

/// Maximum number of volumes in one message.
const VOLUMES_MAX: usize = 1_000;
/// Interval between two calls of [`AgentSession::on_tick`].
pub const TICK: Duration = Duration::from_millis(500);
/// Time without messages to the agent after which a session sends a heartbeat unasked. This is needed because
/// the agent's heartbeats are not read while its reports wait for the log. With [`TICK`] added, it is shorter
/// than the silence after which an agent looks for another leader.
pub const IDLE_HEARTBEAT_AFTER: Duration = Duration::from_millis(AGENT_HEARTBEAT_MILLIS + 200);
/// Like [`IDLE_HEARTBEAT_AFTER`], until the agent has its complete set. With [`TICK`] added, it is
/// [`LEADER_HEARTBEAT_MILLIS`].
const OPENING_HEARTBEAT_AFTER: Duration = Duration::from_millis(LEADER_HEARTBEAT_MILLIS - 500);
/// Time without messages from the agent after which its session ends.
const SILENCE_MAX: Duration = Duration::from_millis(SESSION_TIMEOUT_MILLIS);
/// An agent is alive if it has sent something within this time: its heartbeat interval, and half a second for
/// delays.
const ALIVE_WITHIN: Duration = Duration::from_millis(AGENT_HEARTBEAT_MILLIS + 500);
/// Time that a new connection waits for the agent's earlier session to end, or to prove that its agent is
/// alive.
const EARLIER_SESSION_WAIT: Duration =
    Duration::from_millis(AGENT_HEARTBEAT_MILLIS + 500 + LEADER_HEARTBEAT_MILLIS);
/// Number of new connections that a session rejects before it reports them as duplicates. A session with much
/// to read may seem alive after its agent has disconnected, but not repeatedly.
const REJECTED_CONNECTIONS_MAX: u32 = 3;
/// Maximum number of messages that wait for one agent. With more the session is closed, and the agent
/// reconnects.
const OUTGOING_MAX: usize = 1_024;
/// Maximum number of report messages that wait to be proposed. With more, the session stops reading.
const REPORTS_AHEAD_MAX: usize = 8;
/// Pause before a command that was not committed is proposed again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum time that an acknowledgement waits to be sent together with another message.
const ACKNOWLEDGE_AFTER: Duration = Duration::from_millis(LEADER_HEARTBEAT_MILLIS);
/// Like [`ACKNOWLEDGE_AFTER`], for tasks that have ended, whose data the agent keeps until the
/// acknowledgement.
const ACKNOWLEDGE_ENDINGS_AFTER: Duration = Duration::from_millis(50);

/// The data of its master that a session reads.
#[derive(Clone, Copy, Debug)]
pub struct MasterView<'a> {
    /// The latest applied state.
    pub state: &'a State,
    /// The current leader and its term.
    pub leadership: &'a Leadership,
    /// The id of the group of masters, which `restore` and `recover` replace.
    pub raft_group: Option<Uuid>,
    /// Name and addresses of this master.
    pub own: &'a MasterInfo,
    /// Domain of the DNS zone.
    pub dns_domain: &'a str,
}

/// An action that a session needs. There is one request at a time, and each one gets a result.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "each variant says what its fields are")]
pub enum SessionRequest {
    /// Wait until this agent has no session, or until that time. The result goes to
    /// [`AgentSession::on_earlier_session`].
    AwaitEarlierSession { agent: AgentId, until: Instant },
    /// Confirm with a majority that this master leads. The result, [`Outcome::Done`], goes to
    /// [`AgentSession::on_outcome`].
    ConfirmLeadership,
    /// Propose a command after a pause. The result goes to [`AgentSession::on_outcome`].
    Propose { command: Box<Command>, after: Duration },
    /// Make this the agent's current session, so that [`AgentSession::on_change`] gets all later changes.
    /// Then call [`AgentSession::on_connected`]. `former` is the id that the agent had before it was
    /// forgotten.
    Connect { agent: AgentId, former: Option<AgentId> },
}

/// Why a session ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each text says what its fields are")]
pub enum SessionEnd {
    #[error("the agent sent an unexpected message")]
    UnexpectedMessage,
    #[error("this master does not lead; the agent was redirected")]
    Redirected,
    #[error("{0}")]
    Refused(String),
    #[error("the agent is also connected from {0}; it can reconnect when that session has ended")]
    DuplicateAgent(SocketAddr),
    #[error("{0}")]
    IdInUse(String),
    #[error("the agent's data directory is a copy")]
    KnownCopy,
    #[error("the state rejected the agent's reports: {0}")]
    ReportRejected(RefusalReason),
    #[error("the agent was declared lost while it reconnected")]
    AgentLost,
    #[error(
        "the agent has obeyed a leader of term {obeyed}, and this master leads in the earlier term {term}"
    )]
    Deposed { obeyed: u64, term: u64 },
    #[error("this master cannot serve agents now: {0}")]
    Unavailable(#[from] CommandError),
    #[error("the agent sent nothing for {} s", SILENCE_MAX.as_secs())]
    HeartbeatTimeout,
    #[error("too many messages wait for the agent")]
    Overloaded,
    #[error("a new session of the same agent replaced this one")]
    Replaced,
    #[error("this master missed changes of the state")]
    ChangesMissed,
    #[error("the last master was upgraded, so the agent registers again with everything that it offers")]
    LevelRaised,
    #[error("the cluster has a new CA, so the agent renews its certificate")]
    AuthorityReplaced,
    #[error("the certificate of the agent was revoked")]
    Revoked,
}

/// The stage of a session.
#[derive(Debug)]
enum SessionStage {
    /// The agent is being admitted.
    Admitting(Box<Hello>),
    /// The agent is admitted, and the reports in its hello are being applied. `reported` are the tasks in them.
    Reporting { reported: BTreeSet<TaskId> },
    /// The agent got its complete set, which was computed from the state at this log index.
    Established { from: u64 },
    /// The session has ended.
    Ended(SessionEnd),
}

/// The highest sequence number that was applied and is not acknowledged yet.
#[derive(Debug, Default)]
struct Acknowledgement {
    seq: Option<u64>,
    due: Option<Instant>,
}

impl Acknowledgement {
    fn schedule(&mut self, seq: u64, has_endings: bool, now: Instant) {
        let due = now + if has_endings { ACKNOWLEDGE_ENDINGS_AFTER } else { ACKNOWLEDGE_AFTER };
        self.due = Some(self.due.map_or(due, |before| before.min(due)));
        self.seq = self.seq.max(Some(seq));
    }

    /// Makes the acknowledgement due at once, because another message was just sent.
    fn make_due(&mut self, now: Instant) {
        self.due = self.seq.map(|_| now);
    }

    fn take(&mut self) -> Option<MasterMessage> {
        self.due = None;
        self.seq.take().map(|seq| MasterMessage::Acknowledged { seq })
    }
}

/// One agent session.
#[derive(Debug)]
pub struct AgentSession {
    peer: SocketAddr,
    /// Protocol version that the agent speaks.
    protocol: u16,
    /// Term of the leader that admitted the agent.
    term: u64,
    agent: Option<AgentId>,
    /// Whether anything was received after the first message.
    has_received: bool,
    stage: SessionStage,
    request: Option<SessionRequest>,
    /// Commands to propose, one after the other.
    commands: VecDeque<Command>,
    /// The last sequence number in `commands`, and whether tasks have ended by them.
    proposed_reports: Option<(u64, bool)>,
    /// Reports that wait until `commands` are applied.
    reports: VecDeque<Vec<TaskReport>>,
    /// See [`Self::count_message`].
    message_bytes: usize,
    /// Changes of assignments that wait until the agent gets its complete set.
    early_changes: Vec<Assignments>,
    outgoing: VecDeque<MasterMessage>,
    /// Parts of assignments with too many secrets for one message, which come before `outgoing`.
    parts: VecDeque<Assignments>,
    /// The list of masters to send, once the agent has its complete set.
    masters: Option<Box<MasterMessage>>,
    /// Tasks whose definitions the agent has requested.
    definitions_requested: Vec<TaskId>,
    /// Whether a heartbeat has to be sent if there is no other message.
    owes_reply: bool,
    acknowledgement: Acknowledgement,
    renewal: LeaseRenewal,
    /// Fence of the last assignments that were sent.
    fence: Fence,
    last_received: Instant,
    last_sent: Instant,
    /// Number of new connections of the same agent that were rejected.
    rejected_connections: u32,
    /// What the agent has found wrong with its machine, if anything.
    conditions: Option<Arc<MachineConditions>>,
    /// The feature level at which the agent registers again, if a part of its description was left out.
    awaited_level: Option<FeatureLevel>,
    /// Its part in the feed of tables, once it has reported on one.
    subscriber: Option<Box<Subscriber>>,
}

impl AgentSession {
    /// Opens a session with the first message of a connection from `peer`.
    pub fn open(first: AgentMessage, peer: SocketAddr, master: &MasterView<'_>, now: Instant) -> Self {
        let mut session = Self {
            peer,
            protocol: spec::wire::VERSION,
            term: master.leadership.term,
            agent: None,
            has_received: false,
            stage: SessionStage::Ended(SessionEnd::UnexpectedMessage),
            request: None,
            commands: VecDeque::new(),
            proposed_reports: None,
            reports: VecDeque::new(),
            message_bytes: 0,
            early_changes: Vec::new(),
            outgoing: VecDeque::new(),
            parts: VecDeque::new(),
            masters: None,
            definitions_requested: Vec::new(),
            owes_reply: false,
            acknowledgement: Acknowledgement::default(),
            renewal: LeaseRenewal::new(now),
            fence: Fence::default(),
            last_received: now,
            last_sent: now,
            rejected_connections: 0,
            conditions: None,
            awaited_level: None,
            subscriber: None,
        };
        match first {
            AgentMessage::Hello(hello) => session.admit(hello, master, now),
            AgentMessage::FindLeader => session.redirect(SessionEnd::Redirected, master),
            _ => {}
        }
        session
    }

    fn admit(&mut self, mut hello: Box<Hello>, master: &MasterView<'_>, now: Instant) {
        self.protocol = hello.protocol;
        self.set_conditions(std::mem::take(&mut hello.conditions));
        hello.tasks = reports::bounded(std::mem::take(&mut hello.tasks));
        let MasterView { state, leadership, raft_group, .. } = *master;
        if !leadership.leading || state.cluster_id.is_nil() {
            return self.redirect(SessionEnd::Redirected, master);
        }
        if let Some(reason) = admission::key_error(&hello, state) {
            return self.refuse(reason);
        }
        let (term, obeyed) = (leadership.term, hello.fence.term);
        let fence = Fence { term, index: state.index };
        match admission::admission_error(&hello, state.cluster_id, raft_group, fence) {
            None => {}
            Some(AdmissionError::Refused(reason)) => return self.refuse(reason),
            Some(AdmissionError::Deposed) => {
                return self.redirect(SessionEnd::Deposed { obeyed, term }, master);
            }
        }
        if hello.copied_dir.is_some() {
            let reason = SessionEnd::KnownCopy.to_string();
            return self.close(SessionEnd::KnownCopy, Some(MasterMessage::Refused { reason }));
        }
        let until = now + EARLIER_SESSION_WAIT;
        let await_earlier =
            hello.agent_id.clone().map(|agent| SessionRequest::AwaitEarlierSession { agent, until });
        self.request = Some(await_earlier.unwrap_or(SessionRequest::ConfirmLeadership));
        self.stage = SessionStage::Admitting(hello);
        // A heartbeat shows the agent at once that it has reached a master.
        self.owes_reply = true;
    }

    /// Ends the session and redirects the agent to the leader.
    fn redirect(&mut self, reason: SessionEnd, master: &MasterView<'_>) {
        let redirect = master_addresses::redirect_message(master.state, master.leadership, master.own);
        self.close(reason, Some(redirect));
    }

    /// Ends the session and sends the agent the reason.
    fn refuse(&mut self, reason: String) {
        self.close(SessionEnd::Refused(reason.clone()), Some(MasterMessage::Refused { reason }));
    }

    /// Ends the session without a last message.
    pub fn end(&mut self, reason: SessionEnd) {
        if self.ended().is_none() {
            self.close(reason, None);
        }
    }

    fn close(&mut self, reason: SessionEnd, last: Option<MasterMessage>) {
        self.stage = SessionStage::Ended(reason);
        self.outgoing = last.into_iter().collect();
        self.request = None;
    }

    /// Returns why the session has ended. Its last message may still have to be sent.
    pub fn ended(&self) -> Option<&SessionEnd> {
        if let SessionStage::Ended(reason) = &self.stage { Some(reason) } else { None }
    }

    /// Returns the address from which the agent has connected.
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Returns the agent's id, once it has one.
    pub fn agent(&self) -> Option<&AgentId> {
        self.agent.as_ref()
    }

    /// Whether the agent has sent anything after its first message. Before that it saves its id.
    pub fn has_received(&self) -> bool {
        self.has_received
    }

    /// Returns the term of the leader that admitted the agent.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Handles the result of [`SessionRequest::AwaitEarlierSession`]. An error is the reason why the earlier
    /// session continues.
    pub fn on_earlier_session(&mut self, result: Result<(), SessionEnd>) {
        match result {
            _ if self.ended().is_some() => {}
            Ok(()) => self.request = Some(SessionRequest::ConfirmLeadership),
            Err(SessionEnd::IdInUse(reason)) => {
                let last = if self.protocol > VERSION_MIN {
                    MasterMessage::IdInUse { reason: reason.clone() }
                } else {
                    MasterMessage::Refused { reason: reason.clone() }
                };
                self.close(SessionEnd::IdInUse(reason), Some(last));
            }
            Err(reason) => self.end(reason),
        }
    }

    /// Handles the result of [`SessionRequest::ConfirmLeadership`] and [`SessionRequest::Propose`].
    pub fn on_outcome(
        &mut self,
        outcome: Result<Outcome, CommandError>,
        master: &MasterView<'_>,
        now: Instant,
    ) {
        match outcome {
            _ if self.ended().is_some() => {}
            outcome if matches!(self.stage, SessionStage::Admitting(_)) => self.on_admission(outcome, master),
            Ok(Outcome::Refused(refusal)) => self.end(SessionEnd::ReportRejected(refusal)),
            Ok(_) => {
                self.commands.pop_front();
                self.propose_next(master.state, now);
            }
            // Reports may be proposed twice, because the state keeps the last sequence number of each task.
            Err(CommandError::Busy | CommandError::OutcomeUnknown) => self.propose(RETRY_PAUSE),
            Err(error) => self.end(error.into()),
        }
    }

    fn on_admission(&mut self, outcome: Result<Outcome, CommandError>, master: &MasterView<'_>) {
        match outcome {
            Ok(Outcome::Done) => self.register(master),
            Ok(Outcome::Registered { id }) => self.welcome(id, master),
            Ok(Outcome::Refused(refusal)) => self.refuse(refusal.to_string()),
            Ok(outcome) => self.refuse(format!("the registration was not accepted: {outcome:?}")),
            Err(error @ CommandError::TooLarge { .. }) => self.refuse(error.to_string()),
            Err(CommandError::NotLeader) => self.redirect(CommandError::NotLeader.into(), master),
            Err(error) => self.end(error.into()),
        }
    }

    /// Proposes the registration, unless the state has it already. After a change of leader all agents
    /// reconnect at once, and hardly any registration has changed. The state contains everything acknowledged
    /// before.
    fn register(&mut self, master: &MasterView<'_>) {
        let SessionStage::Admitting(hello) = &mut self.stage else { return };
        let level = master.state.feature_level();

        self.awaited_level = admission::describe_for(hello, level);
        let known = hello.agent_id.as_ref().and_then(|id| master.state.agents.get(id));
        // While a cluster is changed over to TLS, an agent may reach a master that has no keys yet.
        hello.info.key = hello.info.key.or(known.and_then(|agent| agent.info.key));
        if let Some(agent) =
            known.filter(|agent| agent.presence == Presence::NotLost && *agent.info == hello.info)
        {
            return self.welcome(agent.id.clone(), master);
        }
        let command = Command::RegisterAgent { id: hello.agent_id.clone(), info: hello.info.clone() };
        self.request = Some(SessionRequest::Propose { command: command.into(), after: Duration::ZERO });
    }

    fn welcome(&mut self, id: AgentId, master: &MasterView<'_>) {
        let SessionStage::Admitting(hello) = &self.stage else { return };
        let former = hello.agent_id.clone().filter(|former| *former != id);
        self.agent = Some(id.clone());
        self.send(MasterMessage::Welcome(Welcome {
            protocol: self.protocol,
            agent_id: id.clone(),
            cluster_id: master.state.cluster_id,
            fence: Fence { term: self.term, index: master.state.index },
            dns: master_addresses::dns_addresses(master.state, master.own.dns),
            dns_domain: master.dns_domain.to_owned(),
            raft_group: master.raft_group,
        }));
        self.request = Some(SessionRequest::Connect { agent: id, former });
    }

    /// Handles the result of [`SessionRequest::Connect`]. `state` was read when this was the agent's current session already.
    /// Changes that it lacks come by [`Self::on_change`], some of them even before this call.
    pub fn on_connected(&mut self, state: &State, now: Instant) {
        let (SessionStage::Admitting(hello), Some(agent)) = (&mut self.stage, &self.agent) else { return };
        let (reported, tasks) = (assignments::reported_tasks(hello), std::mem::take(&mut hello.tasks));
        (self.stage, self.last_received) = (SessionStage::Reporting { reported }, now);
        self.proposed_reports = summary(&tasks);
        self.commands = reports::opening_commands(state, agent, tasks).into();
        // The masters may have changed after the registration had read the state, and before it was noted that the
        // agent waits for a level.
        if self.has_awaited_level(state.feature_level()) {
            return self.end(SessionEnd::LevelRaised);
        }
        // A list that came meanwhile is kept: if it is older than this state, a newer one will follow.
        if let Some(masters) = master_addresses::masters_message(state).filter(|_| self.masters.is_none()) {
            self.on_masters(&masters, state.feature_level());
        }
        self.propose_next(state, now);
    }

    /// Proposes the next command. When all are applied, they are acknowledged, and the reports that came
    /// meanwhile are proposed.
    fn propose_next(&mut self, state: &State, now: Instant) {
        if !self.commands.is_empty() {
            return self.propose(Duration::ZERO);
        }
        self.send_complete_set(state);
        if let Some((seq, has_endings)) = self.proposed_reports.take() {
            self.acknowledgement.schedule(seq, has_endings, now);
        }
        if self.message_bytes > SMALL_FRAME_BYTES || !self.is_reading() {
            // What the agent has sent meanwhile is read from now on.
            self.last_received = now;
        }
        self.propose_reports();
    }

    fn propose(&mut self, after: Duration) {
        let next = self.commands.front().cloned();
        self.request = next.map(|command| SessionRequest::Propose { command: command.into(), after });
    }

    /// Sends the agent its complete set of assignments from `state`, and the changes after it.
    fn send_complete_set(&mut self, state: &State) {
        let (SessionStage::Reporting { reported }, Some(agent)) = (&self.stage, &self.agent) else { return };
        if state.agents.get(agent).is_none_or(|agent| agent.presence == Presence::Lost) {
            return self.end(SessionEnd::AgentLost);
        }
        let complete = assignments::complete_set(state, agent, self.term, reported);
        self.stage = SessionStage::Established { from: state.index };
        self.send_assignments(complete);
        std::mem::take(&mut self.early_changes).into_iter().for_each(|change| self.on_change(change));
    }

    fn send_assignments(&mut self, assignments: Assignments) {
        self.fence = assignments.fence;
        self.send(MasterMessage::Assignments(assignments));
    }

    /// Proposes all waiting reports together.
    fn propose_reports(&mut self) {
        let (SessionStage::Established { .. }, Some(agent)) = (&self.stage, &self.agent) else { return };
        if self.commands.is_empty() && !self.reports.is_empty() {
            let new_reports: Vec<_> = std::mem::take(&mut self.reports).into_iter().flatten().collect();
            self.proposed_reports = summary(&new_reports);
            self.commands = reports::to_commands(agent, new_reports).into();
            self.propose(Duration::ZERO);
        }
    }

    /// Records that the agent has sent something.
    pub(crate) fn on_received(&mut self, now: Instant) {
        (self.last_received, self.has_received) = (now, true);
    }

    /// Handles a message from the agent. Those of streams are handled by `task_streams`.
    pub fn on_message(&mut self, message: AgentMessage, now: Instant) {
        self.on_received(now);
        match message {
            AgentMessage::Hello(_) | AgentMessage::FindLeader => self.end(SessionEnd::UnexpectedMessage),
            AgentMessage::Reports(list) => {
                self.reports.push_back(reports::bounded(list));
                self.propose_reports();
            }
            AgentMessage::Heartbeat | AgentMessage::Usage(_) | AgentMessage::UsageChanges(_) => {
                self.owes_reply = true;
            }
            AgentMessage::Renew { sent_millis } => {
                self.owes_reply = true;
                self.renewal.on_request(sent_millis);
            }
            AgentMessage::Conditions(conditions) => {
                self.owes_reply = true;
                self.set_conditions(conditions);
            }
            AgentMessage::MissingDefinitions(tasks) if self.is_established() => {
                let room = assignments::DEFINITIONS_MAX - self.definitions_requested.len();
                self.definitions_requested.extend(tasks.into_iter().take(room));
            }
            AgentMessage::Ingress(json) => {
                self.owes_reply = true;
                match serde_json::from_slice(&json) {
                    Ok(report) => self.subscriber().ingress = Some(Arc::new(report)),
                    Err(_) => self.end(SessionEnd::UnexpectedMessage),
                }
            }
            AgentMessage::Network(json) => {
                self.owes_reply = true;
                match serde_json::from_slice(&json) {
                    Ok(report) => self.subscriber().network = Some(Arc::new(report)),
                    Err(_) => self.end(SessionEnd::UnexpectedMessage),
                }
            }
            AgentMessage::VolumesRemoved(volumes) => self.forget_volumes(volumes),
            AgentMessage::MissingDefinitions(_)
            | AgentMessage::Volumes(_)
            | AgentMessage::StreamData { .. }
            | AgentMessage::StreamEnd { .. }
            | AgentMessage::MoreInput { .. }
            | AgentMessage::StreamFailed { .. } => {}
        }
    }

    /// Records that persistent volumes are gone. While other commands are being proposed, nothing is done, and the
    /// agent is asked again.
    fn forget_volumes(&mut self, mut volumes: Vec<VolumeKey>) {
        let (SessionStage::Established { .. }, Some(agent)) = (&self.stage, &self.agent) else { return };
        if self.commands.is_empty() && !volumes.is_empty() {
            volumes.truncate(VOLUMES_MAX);
            self.commands.push_back(Command::ForgetVolumes { agent: agent.clone(), volumes });
            self.propose(Duration::ZERO);
        }
    }

    /// Counts the size of a message, before it is handled, together with those that were read while reports waited for the log.
    /// If they have more than 4 KiB, no other message is read until all reports are applied. As long as none is read, a large
    /// message counts for the limit on the memory of messages of all agents.
    pub(crate) fn count_message(&mut self, bytes: usize) {
        let earlier = if self.commands.is_empty() { 0 } else { self.message_bytes };
        self.message_bytes = earlier + bytes;
    }

    /// Returns whether the agent's next message should be read. Reading stops while the agent is admitted,
    /// and while too many or too large reports wait to be applied.
    pub fn is_reading(&self) -> bool {
        let awaits_log = self.message_bytes > SMALL_FRAME_BYTES && !self.commands.is_empty();
        self.is_connected() && self.reports.len() < REPORTS_AHEAD_MAX && !awaits_log
    }

    /// Returns for how long the agent has been silent, if that is at least [`SILENT_AFTER`]. While its messages
    /// are not read, it does not count as silent.
    pub fn silence(&self, now: Instant) -> Option<Duration> {
        let silence = now.duration_since(self.last_received);
        (self.is_reading() && silence >= SILENT_AFTER).then_some(silence)
    }

    /// Returns the latest time from which the agent may count its leases.
    pub fn renewed_until(&self) -> Instant {
        self.last_received
    }

    /// Returns what the agent has found wrong with its machine, if anything.
    pub fn conditions(&self) -> Option<&Arc<MachineConditions>> {
        self.conditions.as_ref()
    }

    fn set_conditions(&mut self, conditions: MachineConditions) {
        let conditions = reports::truncated_conditions(conditions);
        self.conditions = (conditions != MachineConditions::default()).then(|| Arc::new(conditions));
    }

    /// Returns the agent's part in the feed of tables.
    pub(super) fn subscriber(&mut self) -> &mut Subscriber {
        let subscriber = self.subscriber.get_or_insert_default();

        subscriber.has_firewall = self.protocol > VERSION_MIN;
        subscriber
    }

    /// Handles a change of the agent's assignments.
    pub fn on_change(&mut self, change: Assignments) {
        match &self.stage {
            SessionStage::Admitting(_) | SessionStage::Reporting { .. } => {
                self.early_changes.push(change);
                if self.early_changes.len() > OUTGOING_MAX {
                    self.end(SessionEnd::Overloaded);
                }
            }
            // The complete set contains this change.
            SessionStage::Established { from } if change.fence.index <= *from => {}
            SessionStage::Established { .. } => self.send_assignments(change),
            SessionStage::Ended(_) => {}
        }
    }

    /// Handles a change of the masters, which now have this feature level. `masters` is
    /// [`master_addresses::masters_message`].
    pub fn on_masters(&mut self, masters: &MasterMessage, level: FeatureLevel) {
        if self.has_awaited_level(level) {
            return self.end(SessionEnd::LevelRaised);
        }
        self.masters = Some(Box::new(masters.clone()));
    }

    /// Whether the agent has to register again at this feature level.
    fn has_awaited_level(&self, level: FeatureLevel) -> bool {
        self.awaited_level.is_some_and(|awaited| level >= awaited)
    }

    fn is_connected(&self) -> bool {
        matches!(self.stage, SessionStage::Reporting { .. } | SessionStage::Established { .. })
    }

    /// Handles a change of the leadership. In another term, even of this master, the agent needs a new fence
    /// and opens a new session.
    pub fn on_leadership(&mut self, leadership: &Leadership) {
        let is_deposed = !leadership.leading || leadership.term != self.term;
        if is_deposed && !mutants::is_enabled(Mutant::KeepDeposed) {
            self.end(CommandError::NotLeader.into());
        }
    }

    /// Ends a session whose agent is silent, and schedules heartbeats. Called every [`TICK`]. While its messages are not
    /// read, because the log takes long, an agent is not silent.
    pub fn on_tick(&mut self, now: Instant) {
        self.renewal.on_tick(now);
        let idle_limit = match self.stage {
            SessionStage::Established { .. } => IDLE_HEARTBEAT_AFTER,
            _ => OPENING_HEARTBEAT_AFTER,
        };
        if self.is_reading() && now.duration_since(self.last_received) >= SILENCE_MAX {
            self.end(SessionEnd::HeartbeatTimeout);
        } else if now.duration_since(self.last_sent) >= idle_limit {
            self.owes_reply = true;
        }
    }

    /// Decides whether this session ends in favour of a new connection of its agent, which has waited as long
    /// as [`SessionRequest::AwaitEarlierSession`] says. An error is the reason to end the new connection. If a data directory was
    /// copied, two agents would otherwise replace each other forever: the first one stays, and the second one gets the reason.
    pub fn on_new_connection(&mut self, now: Instant) -> Result<(), SessionEnd> {
        if now.duration_since(self.last_received) > ALIVE_WITHIN {
            return Ok(());
        }
        self.rejected_connections = self.rejected_connections.saturating_add(1);
        if self.rejected_connections <= REJECTED_CONNECTIONS_MAX {
            return Err(SessionEnd::DuplicateAgent(self.peer));
        }
        let agent = self.agent.as_ref().map_or("", AgentId::as_str);
        Err(SessionEnd::IdInUse(format!(
            "agent {agent} is connected from {} already, so its data directory was copied. Stop the agent of the copy, \
             and leave the directory of the original as it is",
            self.peer
        )))
    }

    /// Queues a message for the agent.
    pub fn send(&mut self, message: MasterMessage) {
        if self.outgoing.len() >= OUTGOING_MAX {
            self.end(SessionEnd::Overloaded);
        } else if self.ended().is_none() {
            self.outgoing.push_back(message);
        }
    }

    /// Takes the next request of the session.
    pub fn next_request(&mut self) -> Option<SessionRequest> {
        self.request.take()
    }

    /// Takes the next message for the agent. Definitions that it has requested and the rights of its tasks are read from
    /// `state`; secrets are encrypted.
    pub fn next_message(&mut self, state: &State, now: Instant) -> Option<MasterMessage> {
        if self.ended().is_some() {
            return self.outgoing.pop_front();
        }
        if !self.has_message() && self.acknowledgement.due.is_none_or(|due| due > now) {
            // Nearly all of thousands of sessions are idle, so they keep no memory for messages.
            (self.outgoing, self.parts) = (VecDeque::new(), VecDeque::new());
            return None;
        }
        self.last_sent = now;
        if let Some(renewed) = self.renewal.take_answer(now) {
            self.owes_reply = self.next_removal(state).is_some();
            return Some(renewed);
        }
        // Any message answers the agent's heartbeat.
        let is_asked = std::mem::take(&mut self.owes_reply);
        if let Some(message) = self.next_waiting(state) {
            self.acknowledgement.make_due(now);
            return Some(message);
        }
        if let Some(acknowledgement) = self.acknowledgement.take() {
            return Some(acknowledgement);
        }
        is_asked.then(|| self.next_removal(state).unwrap_or(MasterMessage::Heartbeat))
    }

    /// Takes the next message that waits. Assignments get the rights of their tasks; if the secrets take too much room
    /// for one message, the rest follows in others.
    fn next_waiting(&mut self, state: &State) -> Option<MasterMessage> {
        let message = match self.parts.pop_front() {
            // The last part only has the ids of all tasks, whose rights were in the other parts.
            Some(ids_only) if ids_only.complete => return Some(MasterMessage::Assignments(ids_only)),
            Some(part) => MasterMessage::Assignments(part),
            None => {
                let message = self.outgoing.pop_front().or_else(|| self.next_masters());
                let message = message.or_else(|| self.next_definitions(state));
                message.or_else(|| self.subscriber.as_mut()?.next_message())?
            }
        };
        let MasterMessage::Assignments(mut assignments) = message else { return Some(message) };
        // A task that the state lacks would start without its policy, its secrets and the copies of its volumes.
        assignments.to_run.retain(|assignment| state.tasks.contains_key(&assignment.task));
        assignments::mark_tasks_with_data(state, &mut assignments);
        assignments::add_pinned_images(state, &mut assignments);
        gang_peers::add(state, &mut assignments);
        while !rights::add(state, &mut assignments) {
            let mut parts = assignments::split(assignments).into_iter();
            assignments = parts.next()?;
            parts.rev().for_each(|part| self.parts.push_front(part));
        }
        Some(MasterMessage::Assignments(assignments))
    }

    /// Returns the persistent volumes that the agent has to delete. They take the place of heartbeats, so that the
    /// agent is asked until it answers.
    fn next_removal(&self, state: &State) -> Option<MasterMessage> {
        let agent = self.agent.as_ref().filter(|_| self.is_established())?;
        let volumes = state.released_volumes.get(agent)?.iter().take(VOLUMES_MAX);
        Some(MasterMessage::RemoveVolumes(volumes.cloned().collect()))
    }

    /// Returns whether there is a message to send at once.
    pub fn has_message(&self) -> bool {
        let is_waiting =
            !self.outgoing.is_empty() || !self.parts.is_empty() || !self.definitions_requested.is_empty();
        let has_table = self.subscriber.as_deref().is_some_and(Subscriber::has_message);
        self.owes_reply || is_waiting || has_table || self.masters.is_some() && self.is_established()
    }

    fn is_established(&self) -> bool {
        matches!(self.stage, SessionStage::Established { .. })
    }

    fn next_masters(&mut self) -> Option<MasterMessage> {
        let masters = if self.is_established() { self.masters.take() } else { None };
        masters.map(|masters| *masters)
    }

    /// Definitions have the fence of the last assignments, because an agent rejects assignments with a lower
    /// fence than an earlier one.
    fn next_definitions(&mut self, state: &State) -> Option<MasterMessage> {
        let tasks = std::mem::take(&mut self.definitions_requested);
        let agent = self.agent.as_ref().filter(|_| !tasks.is_empty())?;
        Some(MasterMessage::Assignments(assignments::definitions(state, agent, self.fence, &tasks)))
    }

    /// Returns when an acknowledgement has to be sent if there is no other message before.
    pub fn acknowledgement_due(&self) -> Option<Instant> {
        self.acknowledgement.due
    }
}

/// Returns the last sequence number of reports, and whether tasks have ended by them.
fn summary(reports: &[TaskReport]) -> Option<(u64, bool)> {
    let last = reports.iter().map(|report| report.seq).max()?;
    Some((last, reports.iter().any(|report| report.state.is_terminal())))
}

#[cfg(test)]
mod tests;
