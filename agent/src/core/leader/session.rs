//! The agent's side of the protocol: finds the leader, registers, applies assignments and sends reports.
//! Pure: the caller connects, sends and saves, and passes in events and the time. Heartbeats are in
//! [`crate::core::leader::heartbeat`].
//!
//! Assignments are applied when their fence is on disk. Until then these assignments wait, and the acknowledgements after
//! them. Everything else is reported meanwhile, for as long as the disk hangs. Once the disk is dead, kills no longer wait: a failover
//! needs the end of the tasks, and no leader that a restarted agent may obey instead can undo one.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use base::ids::TaskId;
use base::time::Timestamp;
use spec::task::runtime::Runtimes;
use spec::task::volumes::VolumeKey;
use spec::wire::{
    AgentInfo, AgentMessage, Assignments, FRAME_BYTES_MAX, FenceCheck, Hello, MASTERS_MAX, MachineConditions,
    MasterMessage, VERSION, Welcome,
};
use uuid::Uuid;

use crate::core::leader::discovery::LeaderDiscovery;
use crate::core::{AgentIdentity, Core, Effect};
use crate::monitoring::usage::SentUsage;
use crate::mutants::{self, Mutant};

/// Upper bound of what tags, length and the field `exit` add to the size of a report as serde writes it.
const TAGS_BYTES_MAX: usize = 24;
/// Maximum number of reports in one message.
const REPORTS_MAX: usize = 1000;
/// Approximate limit of the bytes of reports in one message.
const REPORT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of assignments that wait for the disk. With more, the agent registers again and gets the complete set. Masters
/// keep as many messages for an agent.
const WAITING_MAX: usize = 1_024;
/// Delay of a report that only says that a task was accepted or is being killed. A launch or a kill that takes no time then
/// costs one message and one change of the state instead of two.
const ACCEPTED_DELAY_MILLIS: u64 = 50;

/// The agent's side of a session with the leader, or of the search for one. The core is passed in where it is
/// needed.
#[derive(Debug)]
pub struct LeaderSession {
    info: AgentInfo,
    /// The identity as it has to be on disk. Its fence is the highest one of all assignments, also of those that wait.
    identity: AgentIdentity,
    /// The identity that is on disk.
    saved: AgentIdentity,
    /// What waits for the disk, in order.
    waiting: VecDeque<WaitingAssignments>,
    discovery: LeaderDiscovery,
    random: fastrand::Rng,
    /// The master that the agent is connected to or is connecting to.
    master: SocketAddr,
    stage: SessionStage,
    /// Whether a leader has accepted this agent since it started. If masters refuse it later, they have changed and not its
    /// settings, so it goes on when they are put right.
    was_accepted: bool,
    /// The number of the last report that was sent in this session.
    last_reported: u64,
    /// The time since which there are later reports that have not been sent.
    unreported_since: Option<Timestamp>,
    /// Tasks whose definitions the agent has to request from the leader.
    missing_definitions: Vec<TaskId>,
    /// Persistent volumes that the leader wanted to have deleted, and that are gone.
    removed_volumes: Vec<VolumeKey>,
    /// What keeps new tasks away from this machine.
    conditions: MachineConditions,
    /// The conditions that the leader knows from this session.
    sent_conditions: MachineConditions,
}

/// Assignments whose fence is not on disk, with the acknowledgement that came after them.
#[derive(Debug)]
struct WaitingAssignments {
    assignments: Assignments,
    /// The leader has applied all reports up to this number; `None` if it has not said so before its next assignments.
    acknowledged: Option<u64>,
}

#[derive(Debug)]
enum SessionStage {
    /// The connection is not established yet.
    Connecting,
    /// The agent has sent its registration and waits for the welcome.
    Opening,
    /// The leader of `term`, in this group of masters, has accepted the registration.
    Open { term: u64, raft_group: Option<Uuid>, since: Timestamp, usage: SentUsage },
}

/// Why the agent disconnects from a master or gets no session.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DisconnectReason {
    /// The connection to the leader failed.
    #[error("{0}")]
    Lost(String),
    /// The master could not be reached or did not answer.
    #[error("{0}")]
    NoAnswer(String),
    /// The master is not the leader.
    #[error("it is not the leader")]
    NotLeader,
    /// The agent has already obeyed a leader of a later term.
    #[error("a leader of a later term has replaced it")]
    Deposed,
    /// The master refuses the agent, or the agent refuses the master.
    #[error("{0}")]
    Refused(String),
    /// The leader does not answer, and another master leads in a later term.
    #[error("it does not answer, and {0} leads in a later term")]
    LaterLeader(SocketAddr),
    /// Too many assignments wait for the disk.
    #[error("{} of its messages wait for the disk of this agent, so it registers again", WAITING_MAX)]
    DiskHangs,
    /// A runtime has become available, so the agent has to register again.
    #[error("a runtime of the agent has become available, so it registers again")]
    RuntimeAvailable,
}

impl LeaderSession {
    /// Creates the session of an agent described by `info`; `masters` are the configured addresses, at
    /// least one. `identity` has the [`Core::checkpoint`] of this run.
    pub fn new(
        info: AgentInfo,
        identity: AgentIdentity,
        masters: Vec<SocketAddr>,
        random: fastrand::Rng,
    ) -> Self {
        Self {
            info,
            master: masters[0],
            discovery: LeaderDiscovery::new(masters, identity.masters.clone()),
            identity,
            // The caller may have changed the identity since it was read.
            saved: AgentIdentity::default(),
            waiting: VecDeque::new(),
            random,
            stage: SessionStage::Connecting,
            was_accepted: false,
            last_reported: 0,
            unreported_since: None,
            missing_definitions: Vec::new(),
            removed_volumes: Vec::new(),
            conditions: MachineConditions::default(),
            sent_conditions: MachineConditions::default(),
        }
    }

    /// What the agent reports about itself: addresses, capacity, attributes and runtimes.
    pub fn info(&self) -> &AgentInfo {
        &self.info
    }

    /// The identity of the agent, as it has to be on disk.
    pub fn identity(&self) -> &AgentIdentity {
        &self.identity
    }

    /// All known masters, configured and learned.
    pub fn masters(&self) -> Vec<SocketAddr> {
        self.discovery.masters()
    }

    /// Whether a leader has accepted the registration.
    pub fn is_open(&self) -> bool {
        matches!(self.stage, SessionStage::Open { .. }) && !self.awaits_id()
    }

    /// Whether the id of a new agent is not on disk yet. Until then the agent sends nothing more, because masters take a
    /// further message as a sign that the agent will come back with this id. So it should take no further messages either.
    pub(crate) fn awaits_id(&self) -> bool {
        self.identity.agent_id.is_some() && self.saved.agent_id.is_none()
    }

    /// The usage that the leader already knows; `None` without a session.
    pub(crate) fn sent_usage(&mut self) -> Option<&mut SentUsage> {
        match &mut self.stage {
            SessionStage::Open { usage, .. } => Some(usage),
            _ => None,
        }
    }

    /// The identity, if it differs from what is on disk. [`Self::on_saved`] follows when it is durable, for the first time before
    /// the agent connects to a master.
    pub fn unsaved_identity(&self) -> Option<&AgentIdentity> {
        (self.identity != self.saved).then_some(&self.identity)
    }

    /// Handles an identity that is on disk now: applies the assignments that have waited for it.
    pub fn on_saved(&mut self, identity: AgentIdentity, core: &mut Core, now: Timestamp) -> Vec<Effect> {
        self.saved = identity;
        self.apply_waiting(core, now)
    }

    /// Connects to the next master, or stops the agent if every master refuses it and none has accepted it before. A copy stops
    /// at once, since its original may be away at the next attempt.
    pub fn connect(&mut self) -> Effect {
        if self.identity.has_met_original {
            return Effect::Stop("another agent with this id is connected".to_owned());
        }
        if !self.was_accepted
            && let Some(reason) = self.discovery.refused_by_all()
        {
            return Effect::Stop(reason.clone());
        }
        let attempt = self.discovery.next(self.random.f64());
        self.master = attempt.master;
        Effect::Connect(attempt)
    }

    fn reconnect(&mut self, reason: DisconnectReason) -> Vec<Effect> {
        self.stage = SessionStage::Connecting;
        // The next session begins with the complete set.
        self.waiting = VecDeque::new();
        let disconnect = Effect::Disconnect { master: self.master, reason };
        vec![disconnect, self.connect()]
    }

    /// Handles a closed connection or a failed attempt to connect.
    pub fn on_disconnected(&mut self, reason: String, now: Timestamp) -> Vec<Effect> {
        let SessionStage::Open { term, since, .. } = self.stage else {
            self.discovery.on_failure(self.master);
            return self.reconnect(DisconnectReason::NoAnswer(reason));
        };
        self.discovery.on_session_lost(self.master, term, Duration::from_millis(now.millis_since(since)));
        self.reconnect(DisconnectReason::Lost(reason))
    }

    /// Handles an established connection; returns the registration message.
    pub fn on_connected(&mut self, core: &Core) -> AgentMessage {
        let (tasks, reported) = core.all_reports();
        (self.stage, self.last_reported) = (SessionStage::Opening, reported);
        self.missing_definitions.clear();
        self.removed_volumes.clear();
        self.sent_conditions.clone_from(&self.conditions);
        let mut hello = Hello {
            protocol: VERSION,
            agent_id: self.identity.agent_id.clone(),
            cluster_id: self.identity.cluster_id,
            fence: self.identity.checkpoint.fence,
            info: self.info.clone(),
            tasks,
            raft_group: self.identity.raft_group,
            conditions: self.conditions.clone(),
            copied_dir: None,
        };
        // A registration that is too large for a frame omits the bodies of readiness responses.
        let size = postcard::experimental::serialized_size(&hello).unwrap_or(usize::MAX);
        if size.saturating_add(hello.tasks.len() * TAGS_BYTES_MAX) > FRAME_BYTES_MAX - 1024 {
            let readiness = hello.tasks.iter_mut().flat_map(|report| &mut report.readiness);
            readiness.for_each(|report| report.last_response = None);
        }
        AgentMessage::Hello(Box::new(hello))
    }

    /// Returns the master that the agent is connected to or is connecting to.
    pub fn master(&self) -> SocketAddr {
        self.master
    }

    /// Handles a message of the master. Before the welcome, only answers to the registration are accepted.
    pub fn on_message(&mut self, message: MasterMessage, core: &mut Core, now: Timestamp) -> Vec<Effect> {
        match (&self.stage, message) {
            (SessionStage::Opening, MasterMessage::Welcome(welcome)) => self.on_welcome(welcome, now),
            (SessionStage::Opening, MasterMessage::Refused { reason }) => {
                self.refuse(format!("the leader refused this agent: {reason}"))
            }
            (SessionStage::Opening, MasterMessage::IdInUse { reason }) => {
                if !self.was_accepted && !mutants::is_enabled(Mutant::ForgetOriginal) {
                    self.identity.has_met_original = true;
                }
                self.refuse(format!("the leader refused this agent: {reason}"))
            }
            (SessionStage::Opening, MasterMessage::NotLeader { leader, term }) => {
                self.discovery.on_redirect(self.master, leader, term, self.identity.checkpoint.fence.term);
                self.reconnect(DisconnectReason::NotLeader)
            }
            (SessionStage::Open { .. }, MasterMessage::Assignments(assignments)) => {
                self.on_assignments(assignments, core, now)
            }
            (SessionStage::Open { .. }, MasterMessage::Acknowledged { seq }) => {
                self.on_acknowledged(seq, core, now)
            }
            (SessionStage::Open { .. }, MasterMessage::RemoveVolumes(mut volumes)) => {
                // A task that is still being ended keeps its volumes, and assignments that wait may need them; the leader asks
                // again.
                let in_use = core.volumes_in_use();
                volumes.retain(|key| self.waiting.is_empty() && !in_use.contains(key));
                if volumes.is_empty() { Vec::new() } else { vec![Effect::RemoveVolumes(volumes)] }
            }
            (SessionStage::Open { .. }, MasterMessage::Masters { rpc, dns }) => {
                self.on_masters(&rpc, dns);
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// Tries the next master after a refusal. Another one may accept the agent: after a restore from a
    /// backup, old and new masters belong to different clusters.
    fn refuse(&mut self, reason: String) -> Vec<Effect> {
        self.discovery.on_refusal(self.master, reason.clone());
        self.reconnect(DisconnectReason::Refused(reason))
    }

    fn on_welcome(&mut self, welcome: Welcome, now: Timestamp) -> Vec<Effect> {
        if let Some(reason) = self.mismatch(&welcome) {
            return self.refuse(reason);
        }
        if welcome.fence.check(self.identity.checkpoint.fence) == FenceCheck::StaleTerm {
            self.discovery.on_failure(self.master);
            return self.reconnect(DisconnectReason::Deposed);
        }
        self.identity.agent_id = Some(welcome.agent_id);
        self.identity.cluster_id = Some(welcome.cluster_id);
        self.identity.home.clone_from(&self.identity.location);
        self.identity.dns = Some((welcome.dns, welcome.dns_domain));
        let (term, raft_group) = (welcome.fence.term, welcome.raft_group);
        self.stage = SessionStage::Open { term, raft_group, since: now, usage: SentUsage::default() };
        self.was_accepted = true;
        Vec::new()
    }

    /// Returns why the agent must not obey this leader, as a message for the operator; `None` if it may.
    fn mismatch(&self, welcome: &Welcome) -> Option<String> {
        let (offered, obeyed) = (welcome.fence, self.identity.checkpoint.fence);
        if welcome.protocol != VERSION {
            return Some(format!(
                "the master uses protocol {}, this agent {VERSION}: upgrade the masters first",
                welcome.protocol
            ));
        }
        if let Some(own) = self.identity.cluster_id.filter(|own| *own != welcome.cluster_id) {
            return Some(format!(
                "this agent belongs to cluster {own}, the masters to cluster {}: point --masters at its own \
                 cluster, or remove its --data-dir to join as a new agent",
                welcome.cluster_id
            ));
        }
        match offered.check(obeyed) {
            FenceCheck::Current | FenceCheck::StaleTerm => None,
            FenceCheck::LogRolledBack | FenceCheck::StaleEpoch => Some(format!(
                "the masters' log was rolled back: this agent has obeyed epoch {}, term {}, log index {}, \
                 the leader is at epoch {}, term {}, log index {}: start the masters with their latest \
                 log, restore a backup with `clusterctl masters restore FILE --name NAME --data-dir DIR`, or \
                 remove the agent's --data-dir to join as a new agent",
                obeyed.epoch(),
                obeyed.term,
                obeyed.index,
                offered.epoch(),
                offered.term,
                offered.index
            )),
        }
    }

    fn on_masters(&mut self, rpc: &[SocketAddr], mut dns: Vec<SocketAddr>) {
        dns.truncate(MASTERS_MAX);
        self.discovery.learn(rpc);
        self.identity.masters = self.discovery.learned().to_vec();
        if let Some((known, _)) = &mut self.identity.dns {
            *known = dns;
        }
    }

    fn on_assignments(&mut self, assignments: Assignments, core: &mut Core, now: Timestamp) -> Vec<Effect> {
        if self.waiting.len() >= WAITING_MAX {
            self.discovery.retry_master(self.master);
            return self.reconnect(DisconnectReason::DiskHangs);
        }
        // The core ignores the assignments of a former leader.
        if let SessionStage::Open { raft_group, .. } = self.stage
            && assignments.fence >= self.identity.checkpoint.fence
            && !mutants::is_enabled(Mutant::ForgetFence)
        {
            // From now on the agent obeys this group, and its fence belongs to this group.
            (self.identity.checkpoint.fence, self.identity.raft_group) = (assignments.fence, raft_group);
        }
        self.waiting.push_back(WaitingAssignments { assignments, acknowledged: None });
        self.apply_waiting(core, now)
    }

    fn on_acknowledged(&mut self, seq: u64, core: &mut Core, now: Timestamp) -> Vec<Effect> {
        let Some(last) = self.waiting.back_mut() else { return core.acknowledged(seq, now) };
        last.acknowledged = Some(seq);
        Vec::new()
    }

    /// Applies the assignments whose fence is on disk, and the acknowledgements that came after them.
    fn apply_waiting(&mut self, core: &mut Core, now: Timestamp) -> Vec<Effect> {
        let saved = self.saved.checkpoint.fence;
        let is_saved = |next: &mut WaitingAssignments| {
            next.assignments.fence <= saved || mutants::is_enabled(Mutant::ForgetFence)
        };
        let mut effects = Vec::new();
        while let Some(next) = self.waiting.pop_front_if(is_saved) {
            let complete = next.assignments.complete;
            if let Some(applied) = core.apply_assignments(next.assignments, now) {
                effects.extend(applied);
                if complete {
                    self.missing_definitions = core.missing_definitions();
                }
            }
            if let Some(seq) = next.acknowledged {
                effects.extend(core.acknowledged(seq, now));
            }
        }
        effects.extend(self.kill_without_disk(core, now));
        effects
    }

    /// Carries out the kills among the waiting assignments if the disk is dead.
    pub(crate) fn kill_without_disk(&self, core: &mut Core, now: Timestamp) -> Vec<Effect> {
        let waiting = self.waiting.iter().filter(|_| self.conditions.is_disk_dead);
        waiting.flat_map(|next| core.apply_kills(&next.assignments, now)).collect()
    }

    /// Handles a leader that does not answer: asks the other masters whether there is a later leader.
    pub fn on_silence(&self) -> Effect {
        let others = self.masters().into_iter().filter(|master| *master != self.master);
        Effect::FindLeader(others.collect())
    }

    /// Handles another master's answer about the current leader and its term.
    pub fn on_leader(&mut self, leader: SocketAddr, term: u64) -> Vec<Effect> {
        match self.stage {
            SessionStage::Open { term: current, .. } if term > current => {
                self.discovery.on_leader_changed(self.master, current, leader);
                self.reconnect(DisconnectReason::LaterLeader(leader))
            }
            _ => Vec::new(),
        }
    }

    /// Replaces the available runtimes after one has become available; the agent registers again with the same master.
    pub(crate) fn on_runtime_available(&mut self, runtimes: Runtimes) -> Vec<Effect> {
        self.identity.has_docker |= runtimes.docker.is_none();
        self.info.runtimes = runtimes;
        if matches!(self.stage, SessionStage::Connecting) {
            return Vec::new();
        }
        self.discovery.retry_master(self.master);
        self.reconnect(DisconnectReason::RuntimeAvailable)
    }

    /// Records that persistent volumes are gone; the leader is told.
    pub fn on_volumes_removed(&mut self, volumes: Vec<VolumeKey>) {
        self.removed_volumes = volumes;
    }

    /// Sets what keeps new tasks away from this machine; the leader is told if it has changed.
    pub fn set_conditions(&mut self, conditions: MachineConditions) {
        self.conditions = conditions;
    }

    /// The time at which [`Self::next_message`] will have a message, if nothing changes before.
    pub fn message_due(&mut self, core: &Core, now: Timestamp) -> Option<Timestamp> {
        let has_request = !self.missing_definitions.is_empty()
            || !self.removed_volumes.is_empty()
            || self.conditions != self.sent_conditions;
        if !self.is_open() || !(has_request || core.has_reports_after(self.last_reported)) {
            self.unreported_since = None;
            return None;
        }
        let since = *self.unreported_since.get_or_insert(now);
        let is_urgent = has_request || core.has_urgent_reports_after(self.last_reported);
        Some(if is_urgent { since } else { since.plus_millis(ACCEPTED_DELAY_MILLIS) })
    }

    /// The next message to the leader: changed conditions, a request for definitions, or reports that have not
    /// been sent. Conditions come first: the leader must know that Docker is away before it learns that a
    /// launch has failed, or it would place the task here again.
    pub fn next_message(&mut self, core: &Core) -> Option<AgentMessage> {
        self.unreported_since = None;
        if !self.is_open() {
            return None;
        }
        if self.conditions != self.sent_conditions {
            self.sent_conditions.clone_from(&self.conditions);
            return Some(AgentMessage::Conditions(self.conditions.clone()));
        }
        if !self.missing_definitions.is_empty() {
            return Some(AgentMessage::MissingDefinitions(std::mem::take(&mut self.missing_definitions)));
        }
        if !self.removed_volumes.is_empty() {
            return Some(AgentMessage::VolumesRemoved(std::mem::take(&mut self.removed_volumes)));
        }
        let (mut reports, mut bytes) = (Vec::new(), 0);
        for report in core.reports_after(self.last_reported, REPORTS_MAX) {
            bytes += postcard::experimental::serialized_size(report).unwrap_or(0);
            if bytes > REPORT_BYTES_MAX && !reports.is_empty() {
                break;
            }
            self.last_reported = report.seq;
            reports.push(core.without_passwords(report.clone()));
        }
        (!reports.is_empty()).then_some(AgentMessage::Reports(reports))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base::ids::AgentId;
    use serde_json::json;
    use spec::app::JsonApp;
    use spec::primitives::resources::Resources;
    use spec::wire::{Fence, RunTask};

    use super::*;
    use crate::core::AgentCheckpoint;
    use crate::core::tests::task;
    use crate::launch::environment::tests::app;
    use crate::task::{ObservedTask, RunStatus, RuntimeError};

    const NOW: Timestamp = Timestamp::from_millis(1_000_000);
    const EPOCH: u64 = 1 << 32;

    fn master(port: u16) -> SocketAddr {
        ([192, 0, 2, 1], port).into()
    }

    fn fence(term: u64, index: u64) -> Fence {
        Fence { term, index }
    }

    /// An agent that knows two masters and is connected to the first.
    fn connected(obeyed: Fence) -> (LeaderSession, Core) {
        let capacity = Resources { cpus_milli: 8_000, mem_mib: 8_000, disk_mib: 8_000, gpus: 0 };
        let info = AgentInfo {
            key: None,
            architectures: Vec::new(),
            recorded_protocol: 0,
            outside: Default::default(),
            hostname: "a".to_owned(),
            ip: [192, 0, 2, 9].into(),
            capacity,
            ports: Vec::new(),
            attributes: [].into(),
            runtimes: Runtimes::default(),
            version: String::new(),
            fixed_ports: Vec::new(),
            role: String::new(),
            devices: Vec::new(),
        };
        let core =
            Core::new(AgentCheckpoint { fence: obeyed, seq_ceiling: 0 }, Runtimes::default(), capacity);
        let identity = AgentIdentity { checkpoint: core.checkpoint(), ..AgentIdentity::default() };
        let masters = vec![master(1), master(2)];
        let mut leader = LeaderSession::new(info, identity, masters, fastrand::Rng::with_seed(1));
        assert_eq!(next(&[leader.connect()]), Some(master(1)));
        leader.on_connected(&core);
        (leader, core)
    }

    /// Writes the identity and the checkpoints of tasks, as the agent loop does. Returns the other effects.
    fn save(leader: &mut LeaderSession, core: &mut Core) -> Vec<Effect> {
        let Some(identity) = leader.unsaved_identity().cloned() else { return Vec::new() };
        let mut others = Vec::new();
        for effect in leader.on_saved(identity, core, NOW) {
            match effect {
                Effect::SaveCheckpoint(checkpoint) => others.extend(core.saved(&checkpoint.task, NOW)),
                effect => others.push(effect),
            }
        }
        others
    }

    fn next(effects: &[Effect]) -> Option<SocketAddr> {
        effects.iter().find_map(|effect| match effect {
            Effect::Connect(attempt) => Some(attempt.master),
            _ => None,
        })
    }

    fn welcome(term: u64, index: u64) -> MasterMessage {
        MasterMessage::Welcome(Welcome {
            protocol: VERSION,
            agent_id: AgentId::new("c-S1"),
            cluster_id: Uuid::from_u128(1),
            fence: fence(term, index),
            dns: Vec::new(),
            dns_domain: "mesos".to_owned(),
            raft_group: Some(Uuid::from_u128(2)),
        })
    }

    fn order(fence: Fence) -> MasterMessage {
        let to_run = vec![RunTask::new(task(1), 0, Vec::new())];
        let apps = vec![JsonApp(Arc::new(app(json!({}))))];
        MasterMessage::Assignments(Assignments { fence, complete: true, apps, to_run, to_kill: Vec::new() })
    }

    #[test]
    fn a_silent_leader_is_left_for_a_later_one_and_for_no_other() {
        let (mut leader, mut core) = connected(Fence::default());
        assert_eq!(leader.on_message(welcome(4, 1), &mut core, NOW), []);
        assert_eq!(leader.on_silence(), Effect::FindLeader(vec![master(2)]));
        for (port, term) in [(1, 4), (2, 3), (2, 4)] {
            assert_eq!(leader.on_leader(master(port), term), []);
        }
        assert_eq!(next(&leader.on_leader(master(2), 5)), Some(master(2)));
        assert!(!leader.is_open());
    }

    #[test]
    fn a_leader_with_a_rolled_back_log_is_refused_and_a_deposed_one_is_left() {
        for (term, index) in [(EPOCH + 1, 8), (EPOCH + 9, 8), (9, 900)] {
            let (mut leader, mut core) = connected(fence(EPOCH + 1, 9));
            let effects = leader.on_message(welcome(term, index), &mut core, NOW);
            assert_eq!(next(&effects), Some(master(2)), "another master may know better");
            leader.on_connected(&core);
            let effects = leader.on_message(welcome(term, index), &mut core, NOW);
            let Some(Effect::Stop(reason)) = effects.last() else { panic!("{effects:?}") };
            assert!(reason.contains("log was rolled back") && reason.contains("clusterctl masters restore"));
            assert!(!reason.contains('\n'), "one line");
        }
        let (mut leader, mut core) = connected(fence(EPOCH + 1, 9));
        assert_eq!(next(&leader.on_message(welcome(EPOCH, 99), &mut core, NOW)), Some(master(2)));
    }

    #[test]
    fn an_agent_that_was_accepted_goes_on_trying_when_all_masters_refuse_it() {
        let (mut leader, mut core) = connected(Fence::default());
        leader.on_message(welcome(1, 1), &mut core, NOW);
        leader.on_disconnected("closed".to_owned(), NOW);
        for _ in 0..4 {
            leader.on_connected(&core);
            let refused = MasterMessage::Refused { reason: "restored twice".to_owned() };
            assert!(next(&leader.on_message(refused, &mut core, NOW)).is_some());
        }
    }

    #[test]
    fn changes_of_identity_and_tasks_are_saved_and_reported_once() {
        let (mut leader, mut core) = connected(Fence::default());
        assert_eq!(
            leader.on_message(order(fence(1, 2)), &mut core, NOW),
            [],
            "assignments are ignored before the welcome"
        );
        leader.on_message(welcome(1, 1), &mut core, NOW);
        assert!(!leader.is_open(), "a restarted agent would register as a new one");
        let saved =
            leader.unsaved_identity().map(|identity| (identity.agent_id.clone(), identity.raft_group));
        assert_eq!(saved, Some((Some(AgentId::new("c-S1")), None)), "it has not obeyed the group yet");
        save(&mut leader, &mut core);
        assert!(leader.is_open());
        assert_eq!(leader.unsaved_identity(), None, "saved already");
        assert_eq!(leader.message_due(&core, NOW), None);
        leader.on_message(order(fence(1, 2)), &mut core, NOW);
        assert_eq!(leader.unsaved_identity().map(|identity| identity.checkpoint.fence), Some(fence(1, 2)));
        save(&mut leader, &mut core);
        let later = NOW.plus_millis(ACCEPTED_DELAY_MILLIS);
        assert_eq!(
            leader.message_due(&core, NOW),
            Some(later),
            "the report that a task was accepted is not urgent"
        );
        let (task, status) = (task(1), RunStatus::Running);
        let observed = ObservedTask {
            task,
            status,
            started_at: None,
            addresses: Vec::new(),
            handle: String::new(),
            image: None,
        };
        core.started(observed, NOW);
        assert_eq!(leader.message_due(&core, NOW), Some(NOW));
        let Some(AgentMessage::Reports(reports)) = leader.next_message(&core) else { panic!("no report") };
        assert_eq!((reports.len(), leader.message_due(&core, NOW)), (1, None));
        // The next session reports the task in its first message.
        leader.on_disconnected("closed".to_owned(), NOW);
        let AgentMessage::Hello(hello) = leader.on_connected(&core) else { panic!("no registration") };
        assert_eq!((hello.tasks, hello.fence), (reports, fence(1, 2)));
        assert_eq!(hello.raft_group, Some(Uuid::from_u128(2)), "the group whose assignments it has obeyed");
    }

    #[test]
    fn each_leader_learns_the_conditions_before_the_reports() {
        let (mut leader, mut core) = connected(Fence::default());
        let docker = |text: &str| MachineConditions { docker: Some(text.to_owned()), ..Default::default() };
        leader.set_conditions(docker("refused"));
        assert_eq!(leader.message_due(&core, NOW), None, "not before the welcome");
        leader.on_message(welcome(1, 1), &mut core, NOW);
        leader.on_message(order(fence(1, 2)), &mut core, NOW);
        save(&mut leader, &mut core);
        assert_eq!(leader.message_due(&core, NOW), Some(NOW));
        assert_eq!(leader.next_message(&core), Some(AgentMessage::Conditions(docker("refused"))));
        assert!(matches!(leader.next_message(&core), Some(AgentMessage::Reports(_))));
        assert_eq!(leader.next_message(&core), None, "both were said");
        leader.on_disconnected("closed".to_owned(), NOW);
        let hello = leader.on_connected(&core);
        assert!(matches!(hello, AgentMessage::Hello(hello) if hello.conditions == docker("refused")));
        leader.on_message(welcome(1, 3), &mut core, NOW);
        leader.set_conditions(MachineConditions::default());
        assert_eq!(leader.next_message(&core), Some(AgentMessage::Conditions(MachineConditions::default())));
    }

    #[test]
    fn assignments_and_their_acknowledgement_wait_for_the_disk_and_conditions_do_not() {
        let (mut leader, mut core) = connected(Fence::default());
        leader.on_message(welcome(1, 1), &mut core, NOW);
        leader.on_message(order(fence(1, 2)), &mut core, NOW);
        assert_eq!(core.all_reports().0, []);
        assert!(matches!(save(&mut leader, &mut core)[..], [Effect::Start(_)]));
        let failed = RuntimeError::Failed("no such image".to_owned());
        core.launch_failed(&task(1), &failed, NOW);
        core.saved(&task(1), NOW);

        // The leader has sent this before it knew that the task has ended.
        assert_eq!(leader.on_message(order(fence(1, 3)), &mut core, NOW), []);
        let seq = core.all_reports().1;
        assert_eq!(leader.on_message(MasterMessage::Acknowledged { seq }, &mut core, NOW), []);
        let conditions = MachineConditions { disk: Some("slow".to_owned()), ..MachineConditions::default() };
        leader.set_conditions(conditions.clone());
        assert_eq!(leader.message_due(&core, NOW), Some(NOW));
        assert_eq!(leader.next_message(&core), Some(AgentMessage::Conditions(conditions)));
        assert_eq!((core.fence(), core.all_reports().0.len()), (fence(1, 2), 1));
        // While the disk is written, further assignments come. With many changes some always wait.
        let written = leader.unsaved_identity().cloned().unwrap();
        assert_eq!(leader.on_message(order(fence(1, 4)), &mut core, NOW), []);
        assert!(
            matches!(leader.on_saved(written, &mut core, NOW)[..], [Effect::Remove { .. }]),
            "it is acknowledged, and not launched again"
        );
        assert_eq!(core.fence(), fence(1, 3));
    }

    #[test]
    fn only_with_a_dead_disk_a_task_is_killed_before_the_fence_is_saved() {
        let (mut leader, mut core) = connected(Fence::default());
        leader.on_message(welcome(1, 1), &mut core, NOW);
        leader.on_message(order(fence(1, 2)), &mut core, NOW);
        save(&mut leader, &mut core);
        let (fence, to_kill) = (fence(1, 3), vec![spec::wire::KillTask::new(task(1), 0)]);
        let kill = Assignments { fence, complete: false, apps: Vec::new(), to_run: Vec::new(), to_kill };
        assert_eq!(leader.on_message(MasterMessage::Assignments(kill), &mut core, NOW), []);
        leader.set_conditions(MachineConditions { is_disk_dead: true, ..MachineConditions::default() });
        assert!(leader.kill_without_disk(&mut core, NOW).contains(&Effect::CancelLaunch(task(1))));
        assert_eq!(leader.kill_without_disk(&mut core, NOW), []);
    }

    #[test]
    fn an_agent_with_too_many_assignments_that_wait_for_the_disk_registers_again() {
        let (mut leader, mut core) = connected(Fence::default());
        leader.on_message(welcome(1, 1), &mut core, NOW);
        let message = order(fence(1, 2));
        for _ in 0..WAITING_MAX {
            assert_eq!(leader.on_message(message.clone(), &mut core, NOW), []);
        }
        assert_eq!(next(&leader.on_message(message, &mut core, NOW)), Some(master(1)));
        assert_eq!(save(&mut leader, &mut core), [], "the next session begins with the complete set");
    }
}
