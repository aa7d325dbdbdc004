//! What a simulated master does while it leads: it runs the control loop and the failure detector.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::{AgentId, AppId, TaskId};
use consensus::RaftLeadership;
use master::agent_sessions::failure_detector::{FailureDetector, ObservedSessions};
use master::agent_sessions::session::SessionEnd;
use master::agent_sessions::{assignments, master_addresses};
use planner::control::{ControlLoop, ControlSettings, IngressBackends, NextAction, PrePullRequest};
use spec::job::Schedule;
use spec::wire::{ResourceUsage, StreamError, Usage};
use state::agent_condition::{AgentCondition, AgentConditions, ObservedConditions};
use state::{
    Agent, Command, Event as News, Goal, JobCommand, KillReason, Presence, Scheduling, SchedulingChange, Task,
};
use system::clock::JumpDetector;

use super::membership::MembershipWork;
use super::{CommandSource, MasterEvent, MasterProcess, ObservedEntry};
use crate::checks::KnownAgents;
use crate::event_bus::{EventBus, SimEvent};
use crate::queue::Millis;

/// Time within which a task must start. Shorter than in production, so that it expires during a run.
pub const LAUNCH_TIMEOUT_MILLIS: u64 = 15_000;
/// Time without a session after which an agent is declared lost.
pub const AGENT_TIMEOUT: Duration = Duration::from_secs(8);

/// Probability, in thousandths, that time passes between a decision and its proposal.
const DELAYED_PER_1000: u32 = 150;

/// The state that a master keeps for one leadership term.
pub(super) struct LeaderState {
    pub(super) term: u64,
    control_loop: ControlLoop,
    clock_jumps: JumpDetector,
    control_at: Option<Millis>,
    failure_detector: FailureDetector,
    pub(super) membership: MembershipWork,
    /// Connection number of each agent's session.
    pub(super) sessions: BTreeMap<AgentId, u64>,
    /// When agents were last heard in the sessions that have ended since the last check.
    pub(super) ended_sessions: BTreeMap<AgentId, Instant>,
    pub(super) known_agents: KnownAgents,
    conditions: Arc<AgentConditions>,
}

impl MasterProcess {
    /// Handles a change of leader or term.
    pub(super) fn on_leadership(&mut self, leadership: RaftLeadership, bus: &mut EventBus) {
        let RaftLeadership { term, leader, leading } = leadership;
        bus.record(self.name(), format_args!("term {term}, leader {leader:?}, leads {leading}"));
        self.leadership = leadership;
        if self.leader_state.take().is_some() {
            bus.checks.leader_deposed(self.id);
        }
        let leadership = self.leadership_seen();
        self.update_sessions(|session| session.on_leadership(&leadership), bus);
        if !leading {
            return;
        }
        let state = self.state();
        bus.stats.leaderships += 1;
        bus.checks.leader_elected(bus.now, self.id, term, state.index);
        let now = self.clock.read(bus.instant(), bus.wall(self.offset).max(state.now));
        let settings = ControlSettings {
            launch_timeout_millis: LAUNCH_TIMEOUT_MILLIS,
            agent_timeout_millis: AGENT_TIMEOUT.as_millis() as u64,
            ..ControlSettings::default()
        };
        self.leader_state = Some(LeaderState {
            term,
            control_loop: ControlLoop::new(&state, settings),
            clock_jumps: JumpDetector::new(bus.instant(), now),
            control_at: None,
            failure_detector: FailureDetector::default(),
            membership: MembershipWork::default(),
            sessions: BTreeMap::new(),
            ended_sessions: BTreeMap::new(),
            known_agents: KnownAgents::new(bus.now),
            conditions: Arc::default(),
        });
        if state.cluster_id.is_nil() {
            let cluster_id = bus.uuid();
            self.propose(CommandSource::NoReply, Command::Bootstrap { cluster_id }, bus);
        }
        // The control loop has to know which agents have a session with this leader.
        self.observe_agents(bus);
        self.run_control_loop(bus);
    }

    /// Passes an applied entry to the control loop and the agent sessions.
    pub(super) fn on_applied(&mut self, entry: &ObservedEntry, bus: &mut EventBus) {
        let Some(leader) = &mut self.leader_state else { return };
        leader.control_loop.on_applied(&entry.applied);
        for event in &entry.applied.events {
            if let News::AgentJoined { agent } = event {
                leader.known_agents.record_contact(&agent.id, bus.now);
            }
        }
        for (agent, change) in assignments::changes(&entry.applied, leader.term) {
            let conn = self.leader_state.as_ref().and_then(|leader| leader.sessions.get(&agent)).copied();
            if let Some((conn, session)) = conn.and_then(|conn| Some((conn, self.session(conn)?))) {
                session.on_change(change);
                self.run_session(conn, bus);
            }
        }
        if entry.applied.events.contains(&News::MastersChanged)
            && let Some(masters) = master_addresses::masters_message(&entry.after)
        {
            let level = entry.after.feature_level();
            self.update_sessions(|session| session.on_masters(&masters, level), bus);
        }
    }

    /// Runs the control loop after an entry was applied, unless it waits for something else.
    pub(super) fn run_control_loop(&mut self, bus: &mut EventBus) {
        if self.leader_state.as_ref().is_some_and(|leader| leader.control_loop.is_ready()) {
            self.decide(bus);
        }
    }

    fn decide(&mut self, bus: &mut EventBus) {
        let (now, state) = (self.time(bus), self.state());
        let Some(leader) = &mut self.leader_state else { return };
        let term = leader.term;
        leader.control_loop.on_clock_jump(now, leader.clock_jumps.observe(bus.instant(), now));
        let next = leader.control_loop.decide(&state, now, bus.rng.u64(..));
        let requests = leader.control_loop.take_pre_pulls();
        requests.into_iter().for_each(|request| self.pre_pull(term, request, bus));
        let Some(leader) = &mut self.leader_state else { return };
        let commands = match next {
            NextAction::Propose(commands) => {
                leader.control_at = None;
                commands
            }
            NextAction::Wait(pause) => return self.decide_after(pause, bus),
        };
        bus.checks.check_decision(bus.now, &state, &commands);
        bus.checks.check_placements(bus.now, &state, &commands, &leader.known_agents);
        if !bus.chance(DELAYED_PER_1000) {
            return self.propose_decision(term, commands, bus);
        }
        // While the decision is delayed, the cluster may change so that it no longer fits.
        if let Some((app, agent)) = commands.iter().find_map(some_target) {
            match bus.rng.u8(0..3) {
                0 => bus.after(1, SimEvent::ShrinkAgent(agent)),
                1 => bus.after(1, SimEvent::ScaleToZero { master: self.id, app }),
                _ => {}
            }
        }
        let millis = bus.between(20, 500);
        bus.after(millis, self.event(MasterEvent::ProposeDecision { term, commands }));
    }

    /// Has an agent pull an image, which takes a while. Sometimes the session ends before the answer.
    fn pre_pull(&self, term: u64, request: PrePullRequest, bus: &mut EventBus) {
        bus.record(
            self.name(),
            format_args!("requests the image of {} from {}", request.app.id, request.agent),
        );
        let answer = match bus.chance(100) {
            true => Err(StreamError::Unavailable("the session has ended".to_owned())),
            false => Ok(()),
        };
        let millis = bus.between(5, 3_000);
        bus.after(millis, self.event(MasterEvent::PrePullAnswer { term, request, answer }));
    }

    /// Passes the answer of an agent to the control loop, unless the term has changed.
    pub fn on_pre_pull_answer(
        &mut self,
        term: u64,
        request: &PrePullRequest,
        answer: Result<(), StreamError>,
        bus: &mut EventBus,
    ) {
        if let Some(leader) = self.leader_state.as_mut().filter(|leader| leader.term == term) {
            leader.control_loop.on_pre_pull_answer(request, answer);
            self.run_control_loop(bus);
        }
    }

    /// Proposes commands of the control loop, unless the term has changed.
    pub fn propose_decision(&mut self, term: u64, commands: Vec<Command>, bus: &mut EventBus) {
        if self.leader_state.as_ref().is_some_and(|leader| leader.term == term) {
            commands.into_iter().for_each(|command| self.propose(CommandSource::Control(term), command, bus));
        }
    }

    fn decide_after(&mut self, pause: Duration, bus: &mut EventBus) {
        let Some(leader) = &mut self.leader_state else { return };
        let at = bus.now + u64::try_from(pause.as_millis()).unwrap_or(u64::MAX).max(1);
        if leader.control_at.is_none_or(|planned| planned > at || planned <= bus.now) {
            leader.control_at = Some(at);
            bus.queue.push(at, self.event(MasterEvent::RunControlLoop));
        }
    }

    /// Runs the control loop when the time that it waited for has come.
    pub fn control_due(&mut self, bus: &mut EventBus) {
        if let Some(leader) = self.leader_state.as_mut().filter(|leader| leader.control_at == Some(bus.now)) {
            leader.control_at = None;
            self.decide(bus);
        }
    }

    pub(super) fn on_control_outcome(&mut self, term: u64, taken: bool, bus: &mut EventBus) {
        let Some(leader) = self.leader_state.as_mut().filter(|leader| leader.term == term) else { return };
        match leader.control_loop.on_outcome(taken) {
            Some(Duration::ZERO) => self.decide(bus),
            Some(pause) => {
                leader.control_at = None;
                self.decide_after(pause, bus);
            }
            None => {}
        }
    }

    /// Tells the control loop which backends the ingresses still use.
    pub(crate) fn on_ingress_backends(&mut self, backends: IngressBackends) {
        if let Some(leader) = &mut self.leader_state {
            leader.control_loop.on_ingress_backends(Arc::new(backends));
        }
    }

    /// Whether this master believes that it leads.
    pub fn is_leading(&self) -> bool {
        self.leader_state.is_some()
    }

    /// Whether this master leads, and has a session with an agent.
    pub(crate) fn has_session(&self, agent: &AgentId) -> bool {
        self.leader_state.as_ref().is_some_and(|leader| leader.sessions.contains_key(agent))
    }

    /// Returns what this leader knows of its agents. Its times count from the start of the process, as in the product.
    pub(crate) fn observed_conditions(&self, bus: &EventBus) -> ObservedConditions {
        let known = self.leader_state.iter().flat_map(|leader| leader.conditions.iter());
        let conditions = known.map(|(agent, found)| {
            let silent_since = found.silent_since.map(|since| since.saturating_sub(self.started_at));
            (agent.clone(), Arc::new(AgentCondition { silent_since, ..AgentCondition::clone(found) }))
        });
        ObservedConditions::new(Arc::new(conditions.collect()), bus.elapsed() - self.started_at)
    }

    /// Proposes a command whose outcome nobody waits for.
    pub fn propose_own(&mut self, command: Command, bus: &mut EventBus) {
        self.propose(CommandSource::NoReply, command, bus);
    }

    /// Resumes all agents that were cordoned or drained, as an operator does in the end.
    pub fn resume_agents(&mut self, bus: &mut EventBus) {
        if self.leader_state.is_none() {
            return;
        }
        let state = self.state();
        let cordoned = state.agents.values().filter(|agent| agent.scheduling != Scheduling::Eligible);
        for agent in cordoned.map(|agent| agent.id.clone()) {
            let command = Command::SetScheduling { agent, change: SchedulingChange::Resume };
            self.propose(CommandSource::NoReply, command, bus);
        }
    }

    /// Gives up the volumes and the per-agent tasks of lost agents that do not come back, as an operator does in the end.
    /// `existing` are the agents of all machines.
    pub fn release_lost_volumes(&mut self, existing: &BTreeSet<AgentId>, bus: &mut EventBus) {
        if self.leader_state.is_none() {
            return;
        }
        let state = self.state();
        let is_gone = |agent: &&Arc<Agent>| agent.presence == Presence::Lost && !existing.contains(&agent.id);
        for agent in state.agents.values().filter(is_gone) {
            let waiting = state
                .tasks_on(&agent.id)
                .filter(|task| task.goal != Goal::Decommissioned && task.app.has_persistent_volumes());
            let tasks: Vec<TaskId> = waiting.map(|task| task.id.clone()).collect();
            let has_volumes = state.released_volumes.contains_key(&agent.id)
                || state.volumes.values().any(|claim| claim.agent == agent.id);
            let kept = state
                .tasks_on(&agent.id)
                .filter(|task| task.app.per_agent || !task.app.shared_volumes.is_empty());
            let kept: Vec<TaskId> = kept.map(|task| task.id.clone()).collect();
            let command = if !kept.is_empty() {
                Command::Expunge { tasks: kept }
            } else if !tasks.is_empty() {
                Command::KillTasks { tasks, wipe: true, reason: KillReason::Requested }
            } else if has_volumes && agent.tasks.is_empty() {
                let own = state.volumes.iter().filter(|(_, claim)| claim.agent == agent.id);
                let start_empty = own.map(|(key, _)| key.clone()).collect();
                Command::Machine(state::MachineCommand::Forget { agent: agent.id.clone(), start_empty })
            } else if has_volumes && agent.tasks.is_empty() {
                Command::ForgetAgent { id: agent.id.clone() }
            } else {
                continue;
            };
            self.propose(CommandSource::NoReply, command, bus);
        }
    }

    /// Disables all schedules of jobs, as an operator does in the end, so that no further run begins.
    pub fn disable_schedules(&mut self, bus: &mut EventBus) {
        if self.leader_state.is_none() {
            return;
        }
        for entry in self.state().jobs.values() {
            let Some(schedule) = entry.job.active_schedule() else { continue };
            let schedule = Schedule { enabled: false, ..schedule.clone() };
            let command = JobCommand::SetSchedule { job: entry.job.id.clone(), schedule };
            self.propose(CommandSource::NoReply, Command::Job(command), bus);
        }
    }

    /// Checks the agents now, and again in half a second.
    pub fn check_agents(&mut self, bus: &mut EventBus) {
        bus.after(500, self.event(MasterEvent::CheckAgents));
        self.observe_agents(bus);
        self.measure_usage(bus);
    }

    /// Tells the control loop what the tasks of the connected agents use, if a best-effort run waits for that.
    fn measure_usage(&mut self, bus: &mut EventBus) {
        if !self.leader_state.as_ref().is_some_and(|leader| leader.control_loop.wants_usage()) {
            return;
        }
        let (at, state) = (self.time(bus), self.state());
        let Some(leader) = &mut self.leader_state else { return };
        let mut has_more_room = false;
        for agent in leader.sessions.keys() {
            let tasks = state.tasks_on(agent).map(|task| (task.id.clone(), usage_of(task))).collect();
            let usage = Usage { at, machine: ResourceUsage::default(), tasks };
            has_more_room |= leader.control_loop.on_usage(&state, agent, &usage, at);
        }
        if has_more_room {
            self.run_control_loop(bus);
        }
    }

    /// Passes the time to sessions, and declares agents lost that have had none for too long.
    fn observe_agents(&mut self, bus: &mut EventBus) {
        let (now, state) = (bus.instant(), self.state());
        self.update_sessions(|session| session.on_tick(now), bus);
        let Some(by_agent) = self.leader_state.as_ref().map(|leader| leader.sessions.clone()) else { return };
        let connected = Arc::new(by_agent.keys().cloned().collect());
        let mut sessions = ObservedSessions { connected, ..ObservedSessions::default() };
        let mut unread = Vec::new();
        for (agent, conn) in by_agent {
            if let Some(session) = self.session(conn) {
                sessions.add(&agent, session, now);
                if !session.is_reading() {
                    unread.push(agent);
                }
            }
        }
        let Some(leader) = &mut self.leader_state else { return };
        // An agent does not count as silent while its messages are not read.
        unread.iter().for_each(|agent| leader.known_agents.record_contact(agent, bus.now));
        leader.known_agents.machines.clone_from(&sessions.machines);
        let ended = std::mem::take(&mut leader.ended_sessions).into_iter();
        sessions.ended = ended.map(|(agent, at)| (agent, now.duration_since(at))).collect();
        let verdict = leader.failure_detector.check(&state, &sessions, bus.elapsed(), AGENT_TIMEOUT);
        bus.checks.check_losses(bus.now, &state, &verdict.lost, &leader.known_agents);
        let names = verdict.name_commands();
        leader.conditions = Arc::new(verdict.conditions);
        let has_changed = leader.control_loop.on_conditions(&leader.conditions);
        let to_close: Vec<u64> =
            verdict.must_reregister.iter().filter_map(|agent| leader.sessions.get(agent)).copied().collect();
        for conn in to_close {
            self.end_session(conn, SessionEnd::AgentLost, bus);
        }
        names.into_iter().for_each(|command| self.propose(CommandSource::NoReply, command, bus));
        for (agent, command) in verdict.expired {
            bus.record(self.name(), format_args!("finds leases of agent {agent} over"));
            self.propose(CommandSource::NoReply, command, bus);
        }
        for id in verdict.lost {
            bus.record(self.name(), format_args!("declares agent {id} lost"));
            self.propose(CommandSource::NoReply, Command::MarkAgentLost { id }, bus);
        }
        if has_changed {
            self.run_control_loop(bus);
        }
        self.check_bounds(bus);
    }
}

/// Returns what a task uses: two fifths of what it has reserved.
fn usage_of(task: &Task) -> ResourceUsage {
    let reserved = task.app.resources();
    ResourceUsage { cpus_milli: reserved.cpus_milli * 2 / 5, mem_bytes: (reserved.mem_mib << 20) * 2 / 5 }
}

/// Returns the app and the agent of the first placement.
fn some_target(command: &Command) -> Option<(AppId, AgentId)> {
    let Command::Place(placements) = command else { return None };
    placements.first().map(|placement| (placement.app.clone(), placement.agent.clone()))
}
