//! Finds agents that are silent or have had no session for too long, and limits how many are declared lost at
//! once. `FailureDetector` is pure: it gets the sessions, the state and the time, and returns a verdict.
//! `run` proposes the losses and publishes what keeps new tasks away from agents: their silence, and what they
//! report about their machines.
//!
//! If very many agents disappear together, the cause is usually a switch or this master's own network.
//! Declaring all of them lost would start their tasks elsewhere, all at once. So at most 3 agents with tasks
//! are declared lost within a minute, or a tenth of those that are not lost if that is more: of 3 agents all,
//! of 100 agents 10 in the first minute and 9 in the next, of 5,000 agents 500. Those disconnected for longest come first; the
//! others are held back and count as present as soon as they return.
//!
//! Agents without tasks are declared lost after the timeout, however many they are, because no tasks have to
//! be replaced. They do not count towards the limit, so agents that registered and never returned do not
//! delay the loss of others.
//!
//! While no agent answers, or fewer than a tenth of them, this master assumes that it is cut off
//! ([`is_leader_cut_off`]): no agent is declared lost, and all names stay. When agents answer again, the silent ones get as much
//! time as after an election.
//!
//! Long before an agent is lost, its tasks leave the DNS names that they share with others: after `NAMES_TIMEOUT`, or later while
//! the new leader of a large cluster still waits for its agents. Within a minute that happens to as many agents as may be declared lost. The tasks are
//! back in these names as soon as the agent is heard again.
//!
//! From then on tasks that the agent has not confirmed start on other agents: they were placed just before the silence of this
//! agent was noticed. Its session has ended by then, so when the agent returns, it learns that these tasks are not its own any
//! more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use base::ids::AgentId;
use base::time::Timestamp;
use futures_util::future::join_all;
use mutants::Mutant;
use spec::wire::{AGENT_HEARTBEAT_MILLIS, MachineConditions, SESSION_TIMEOUT_MILLIS};
use state::agent_condition::{AgentCondition, AgentConditions, is_leader_cut_off};
use state::{Agent, Command, Presence, State};
use tokio::time::sleep_until;
use tracing::{info, warn};

use super::AgentServer;
use super::leases::LeaseExpiry;
use super::session::{AgentSession, SessionEnd};
use crate::context::MasterContext;

/// An agent that was silent for this long has missed two heartbeats, and gets no new tasks. An agent without a session gets no
/// new tasks from the first moment on. It counts as silent at once if it had a session with this leader, and otherwise after this
/// time.
pub const SILENT_AFTER: Duration = Duration::from_millis(2 * AGENT_HEARTBEAT_MILLIS + 500);
/// Silence after which the tasks of an agent leave the names that they share with others.
const NAMES_TIMEOUT: Duration = Duration::from_millis(SESSION_TIMEOUT_MILLIS);
/// The longest time that takes the place of [`NAMES_TIMEOUT`] for agents that have had no session with this leader. All get it
/// after the leader was cut off, since the pauses between their attempts have grown meanwhile.
const RETURN_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// After an election all agents come at once. They get one more second for each this many of them.
const RETURNS_PER_SECOND: usize = 200;
/// Number of agents with tasks that may always be declared lost within [`LOSS_WINDOW`].
const LOSSES_MIN: usize = 3;
/// One of this many agents with tasks may be declared lost within [`LOSS_WINDOW`].
const AGENTS_PER_LOSS: usize = 10;
/// Time for which a loss counts towards the limit.
const LOSS_WINDOW: Duration = Duration::from_secs(60);

/// Records since when agents have had no session, and which were declared lost recently. It starts empty in
/// each term, so a new leader gives every agent the full time to reconnect. Times are measured by a monotonic
/// clock from any fixed moment.
#[derive(Debug, Default)]
pub struct FailureDetector {
    disconnected_since: BTreeMap<AgentId, Duration>,
    /// The agents that had a session at the last check.
    connected: Arc<BTreeSet<AgentId>>,
    /// Silent agents, each with the time since which nothing was received from it.
    silent_since: BTreeMap<AgentId, Duration>,
    /// What agents have last found wrong with their machines, also those that have no session any more.
    reported: BTreeMap<AgentId, Arc<MachineConditions>>,
    /// Time of the first check, or of the first one after the leader was cut off.
    began: Option<Duration>,
    /// Whether the leader was cut off before `began`.
    was_cut_off: bool,
    /// Time from `began` within which agents that are alive have found this leader.
    return_timeout: Duration,
    /// Time since which the leader assumes that it is cut off, if it does.
    cut_off_since: Option<Duration>,
    /// Agents with tasks that were declared lost.
    declared_lost: RecentAgents,
    /// Agents whose tasks have left the names that they share.
    withdrawn: RecentAgents,
    leases: LeaseExpiry,
}

/// Agents that something was done to within the last [`LOSS_WINDOW`], with the time. The limit on losses bounds
/// its size.
#[derive(Debug, Default)]
struct RecentAgents(BTreeMap<AgentId, Duration>);

impl RecentAgents {
    fn expire(&mut self, now: Duration) {
        self.0.retain(|_, at| now.saturating_sub(*at) < LOSS_WINDOW);
    }

    /// Adds the agent unless there are `limit` others already. Returns whether it is one of these agents now.
    fn admit(&mut self, agent: &AgentId, now: Duration, limit: usize) -> bool {
        let is_admitted = self.0.contains_key(agent) || self.0.len() < limit;
        if is_admitted {
            self.0.entry(agent.clone()).or_insert(now);
        }
        is_admitted
    }
}

/// What has to be done about disconnected and silent agents.
#[derive(Debug, Default, PartialEq)]
pub struct LivenessVerdict {
    /// Agents to declare lost, because they were disconnected for too long. They are repeated until the state has marked them
    /// as lost.
    pub lost: Vec<AgentId>,
    /// Number of further agents that were disconnected for too long: those that the limit on losses holds back, or all while
    /// the leader assumes that it is cut off.
    pub held_back: usize,
    /// Agents with a session that the state has marked as lost or forgotten, because they reconnected at that
    /// moment. Their reports would be rejected and they would get no tasks, so they have to register again.
    pub must_reregister: Vec<AgentId>,
    /// What keeps new tasks away from agents, whether or not they are declared lost later.
    pub conditions: AgentConditions,
    /// Agents whose tasks leave the names that they share. Repeated until the state says so.
    pub withdraw_names: Vec<AgentId>,
    /// Agents that were heard again, so that their tasks are back in these names.
    pub restore_names: Vec<AgentId>,
    /// Commands for tasks whose leases are over, each with its agent. Repeated until these tasks are gone.
    pub expired: Vec<(AgentId, Command)>,
}

impl LivenessVerdict {
    /// Returns the commands that change the names of tasks.
    pub fn name_commands(&self) -> Vec<Command> {
        let commands = [(&self.withdraw_names, true), (&self.restore_names, false)].into_iter();
        let commands = commands.filter(|(agents, _)| !agents.is_empty());
        commands
            .map(|(agents, withdrawn)| Command::WithdrawNames { agents: agents.clone(), withdrawn })
            .collect()
    }
}

/// What the leader knows of its sessions.
#[derive(Clone, Debug, Default)]
pub struct ObservedSessions {
    /// All agents with a session.
    pub connected: Arc<BTreeSet<AgentId>>,
    /// Those that were silent for at least [`SILENT_AFTER`], and for how long.
    pub silent: BTreeMap<AgentId, Duration>,
    /// What agents have found wrong with their machines.
    pub machines: BTreeMap<AgentId, Arc<MachineConditions>>,
    /// Why this leader has refused agents that have no session. They may be declared lost already.
    pub refusals: BTreeMap<AgentId, String>,
    /// The machines that have lately connected with a copy of an agent's data directory.
    pub copies: BTreeMap<AgentId, Vec<state::agent_condition::AgentCopy>>,
    /// The sessions that have ended since the last check, with the time since [`AgentSession::renewed_until`].
    pub ended: BTreeMap<AgentId, Duration>,
}

impl ObservedSessions {
    /// Adds what one session knows of its agent, which must be in `connected`.
    pub fn add(&mut self, agent: &AgentId, session: &AgentSession, now: Instant) {
        if let Some(silence) = session.silence(now) {
            self.silent.insert(agent.clone(), silence);
        }
        if let Some(conditions) = session.conditions() {
            self.machines.insert(agent.clone(), conditions.clone());
        }
    }
}

fn return_timeout_after_election(agents: usize) -> Duration {
    let queueing = Duration::from_secs((agents / RETURNS_PER_SECOND) as u64);
    (NAMES_TIMEOUT + queueing).min(RETURN_TIMEOUT_MAX)
}

fn is_not_lost(agent: &Agent) -> bool {
    agent.presence == Presence::NotLost
}

/// Returns for how long an agent has been silent by what an earlier leader has recorded, if it has.
fn silence_before(state: &State, agent: &AgentId) -> Option<Duration> {
    let agent = state.agents.get(agent).filter(|agent| agent.names_withdrawn)?;
    let at = Some(agent.names_withdrawn_at).filter(|at| *at != Timestamp::default())?;
    Some(NAMES_TIMEOUT + Duration::from_millis(state.now.millis_since(at)))
}

impl FailureDetector {
    /// Returns the verdict at the time `now`. `sessions` must be read before `state`; `timeout` is the time without a session
    /// after which an agent is lost.
    pub fn check(
        &mut self,
        state: &State,
        sessions: &ObservedSessions,
        now: Duration,
        timeout: Duration,
    ) -> LivenessVerdict {
        let connected = &sessions.connected;
        let is_present = |agent: &AgentId| state.agents.get(agent).is_some_and(|agent| is_not_lost(agent));
        self.disconnected_since.retain(|agent, _| is_present(agent) && !connected.contains(agent));
        let (mut with_tasks, mut must_reregister) = (0, Vec::new());
        // Both are ordered by id, so they are compared in one pass: this runs twice a second over thousands
        // of agents.
        let mut connected = connected.iter().peekable();
        for agent in state.agents.values() {
            while let Some(unknown) = connected.next_if(|session| **session < agent.id) {
                must_reregister.push(unknown.clone());
            }
            let session = connected.next_if(|session| **session == agent.id);
            with_tasks += usize::from(is_not_lost(agent) && !agent.tasks.is_empty());
            match (is_not_lost(agent), session) {
                (true, Some(_)) => {}
                (true, None) => drop(self.disconnected_since.entry(agent.id.clone()).or_insert(now)),
                (false, Some(session)) => must_reregister.push(session.clone()),
                (false, None) => {}
            }
        }
        must_reregister.extend(connected.cloned());
        self.note_silent(state, sessions, now);
        self.note_reports(state, sessions);
        let is_cut_off = is_leader_cut_off(state, |agent| self.silent_since.contains_key(agent));
        self.note_cut_off(is_cut_off, now);
        self.return_timeout = if self.was_cut_off {
            RETURN_TIMEOUT_MAX
        } else {
            return_timeout_after_election(state.agents.len())
        };
        self.declared_lost.expire(now);
        // Agents that were declared lost recently still count for the limit.
        let recently_lost = self.declared_lost.0.keys().filter(|agent| !is_present(agent)).count();
        let allowance = LOSSES_MIN.max((with_tasks + recently_lost) / AGENTS_PER_LOSS);
        let is_idle = |agent: &AgentId| state.agents.get(agent).is_none_or(|agent| agent.tasks.is_empty());
        let (lost, held_back) = self.choose_lost(is_idle, now, timeout, allowance);
        // While the leader is cut off, and just after that, agents that return report the ends of their tasks themselves.
        let began = *self.began.get_or_insert(now);
        let began = if is_cut_off { now } else { began };
        self.leases.observe(state, &sessions.ended, &sessions.connected, now);
        let expired = self.leases.commands(state, self.disconnected_since.keys(), began, now);
        let (withdraw_names, restore_names) = self.choose_names(state, now, allowance);
        let conditions = self.conditions(sessions, now);
        LivenessVerdict {
            lost,
            held_back,
            must_reregister,
            conditions,
            withdraw_names,
            restore_names,
            expired,
        }
    }

    /// Updates the silent agents. An agent stays silent after the end of its session, until it sends
    /// something in the next one. For an agent that an earlier leader has found silent, the time goes on.
    fn note_silent(&mut self, state: &State, sessions: &ObservedSessions, now: Duration) {
        let ObservedSessions { connected, silent, .. } = sessions;
        let is_present = |agent: &AgentId| state.agents.get(agent).is_some_and(|agent| is_not_lost(agent));
        let is_heard = |agent: &AgentId| connected.contains(agent) && !silent.contains_key(agent);
        self.silent_since.retain(|agent, _| is_present(agent) && !is_heard(agent));
        let had_session = std::mem::replace(&mut self.connected, connected.clone());
        let silent_since = |agent: &AgentId, since: &Duration| {
            if had_session.contains(agent) {
                return Some(*since);
            }
            let before = silence_before(state, agent).map(|silence| now.saturating_sub(silence));
            before.or_else(|| (now.saturating_sub(*since) >= SILENT_AFTER).then_some(*since))
        };
        let disconnected = self.disconnected_since.iter();
        let disconnected =
            disconnected.filter_map(|(agent, since)| Some((agent, silent_since(agent, since)?)));
        let silent = silent.iter().filter(|(agent, _)| is_present(agent));
        let silent = silent.map(|(agent, silence)| (agent, now.saturating_sub(*silence)));
        for (agent, since) in disconnected.chain(silent) {
            self.silent_since.entry(agent.clone()).or_insert(since);
        }
    }

    /// Updates what agents have reported about their machines. An agent that has a session and reports nothing is well.
    fn note_reports(&mut self, state: &State, sessions: &ObservedSessions) {
        let ObservedSessions { connected, machines, .. } = sessions;
        self.reported.retain(|agent, _| state.agents.contains_key(agent) && !connected.contains(agent));
        self.reported.extend(machines.iter().map(|(agent, machine)| (agent.clone(), machine.clone())));
    }

    /// Records whether the leader assumes that it is cut off. When agents answer again, they come back one after the other, so
    /// times without a session count from then, as after an election. After an interruption as short as the restart of an agent
    /// these times go on: otherwise the last agent could keep the others from being declared lost again and again.
    fn note_cut_off(&mut self, is_cut_off: bool, now: Duration) {
        if is_cut_off {
            self.cut_off_since.get_or_insert(now);
        } else if self.cut_off_since.take().is_some_and(|since| now.saturating_sub(since) >= SILENT_AFTER) {
            self.disconnected_since.values_mut().for_each(|since| *since = now);
            (self.began, self.was_cut_off) = (Some(now), true);
        }
    }

    /// Whether the agent has been silent for so long that its tasks leave the names that they share. The last message of
    /// an agent may be older than the first check, so only its disconnection since then shows that it has had no session.
    fn is_past_names_timeout(&self, agent: &AgentId, now: Duration) -> bool {
        if self.cut_off_since.is_some() {
            return false;
        }
        let is_unheard = self.disconnected_since.get(agent).is_some_and(|since| Some(*since) == self.began);
        if is_unheard {
            return self.began.is_some_and(|began| now.saturating_sub(began) >= self.return_timeout);
        }
        self.silent_since.get(agent).is_some_and(|since| now.saturating_sub(*since) >= NAMES_TIMEOUT)
    }

    /// Returns the conditions of all agents that have any.
    fn conditions(&self, sessions: &ObservedSessions, now: Duration) -> AgentConditions {
        let is_disconnected = |agent: &AgentId| {
            self.disconnected_since.contains_key(agent) && !mutants::is_enabled(Mutant::PlaceUnheard)
        };
        let disconnected = self.disconnected_since.keys().filter(|agent| is_disconnected(agent));
        let others = self.silent_since.keys().chain(self.reported.keys()).chain(sessions.refusals.keys());
        let agents: BTreeSet<&AgentId> = disconnected.chain(others).chain(sessions.copies.keys()).collect();
        let condition = |agent: &AgentId| AgentCondition {
            silent_since: self.silent_since.get(agent).copied(),
            is_disconnected: is_disconnected(agent),
            is_unresponsive: self.disconnected_since.contains_key(agent)
                && self.is_past_names_timeout(agent, now),
            machine: sessions.machines.get(agent).map(|machine| (**machine).clone()).unwrap_or_default(),
            last_machine: self.reported.get(agent).filter(|_| !sessions.connected.contains(agent)).cloned(),
            refusal: sessions.refusals.get(agent).cloned(),
            copies: sessions.copies.get(agent).cloned().unwrap_or_default(),
        };
        agents.into_iter().map(|agent| (agent.clone(), Arc::new(condition(agent)))).collect()
    }

    /// Returns the agents whose tasks have to leave the names that they share, and those whose tasks are back.
    fn choose_names(
        &mut self,
        state: &State,
        now: Duration,
        allowance: usize,
    ) -> (Vec<AgentId>, Vec<AgentId>) {
        self.withdrawn.expire(now);
        let has_names = |agent: &AgentId| {
            state.agents.get(agent).is_some_and(|agent| !agent.names_withdrawn && !agent.tasks.is_empty())
        };
        let timed_out = self
            .silent_since
            .keys()
            .filter(|agent| self.is_past_names_timeout(agent, now) && has_names(agent));
        let mut withdraw: Vec<AgentId> = timed_out.cloned().collect();
        withdraw.retain(|agent| self.withdrawn.admit(agent, now, allowance));
        let is_back = |agent: &&Arc<Agent>| {
            agent.names_withdrawn
                && !self.silent_since.contains_key(&agent.id)
                && self.connected.contains(&agent.id)
        };
        let restore = state.agents.values().filter(is_back).map(|agent| agent.id.clone()).collect();
        (withdraw, restore)
    }

    /// Returns the agents to declare lost now, and the number of agents that are held back. Agents with tasks
    /// come first, and among them those disconnected for longest. None is lost while the leader assumes that it is cut off.
    fn choose_lost(
        &mut self,
        is_idle: impl Fn(&AgentId) -> bool,
        now: Duration,
        timeout: Duration,
        allowance: usize,
    ) -> (Vec<AgentId>, usize) {
        let mut overdue: Vec<(bool, Duration, &AgentId)> = self
            .disconnected_since
            .iter()
            .filter(|(_, since)| now.saturating_sub(**since) >= timeout)
            .map(|(agent, since)| (is_idle(agent), *since, agent))
            .collect();
        overdue.sort_unstable();
        let (mut lost, is_cut_off) = (Vec::new(), self.cut_off_since.is_some());
        for (is_idle, _, agent) in &overdue {
            if !is_cut_off && (*is_idle || self.declared_lost.admit(agent, now, allowance)) {
                lost.push((*agent).clone());
            }
        }
        let held_back = overdue.len() - lost.len();
        (lost, held_back)
    }
}

/// Longest time between two checks, and the shortest one after a session has changed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_PAUSE: Duration = Duration::from_millis(50);

/// Runs until the server's shutdown.
pub(super) async fn run(server: &AgentServer) {
    let AgentServer { cluster, registry, shutdown, .. } = server;
    let timeout = Duration::from_millis(cluster.options.control.agent_timeout_millis);
    let (mut detector, mut term) = (FailureDetector::default(), 0);
    let mut leadership = cluster.watch_leadership();
    // The only master of a cluster may lead already.
    leadership.mark_changed();
    let mut checked_at = tokio::time::Instant::now();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = sleep_until(checked_at + CHECK_INTERVAL) => {}
            () = registry.changed.notified() => sleep_until(checked_at + CHECK_PAUSE).await,
            // The control loop of a new leader waits for the first check.
            Ok(()) = leadership.changed() => {}
        }
        checked_at = tokio::time::Instant::now();
        let now = cluster.current_leadership();
        if !now.leading || now.term != term {
            (detector, term) = (FailureDetector::default(), now.term);
            cluster.agents_held_back.store(0, Relaxed);
        }
        if !now.leading {
            cluster.set_agent_conditions(AgentConditions::new());
            // A master whose disk has hung may lead again in the same term.
            cluster.set_conditions_term(0);
            continue;
        }
        // The sessions are read first: an agent that has a session now is registered in a later state.
        let sessions = registry.observe(Instant::now(), term);
        let mut verdict = detector.check(&cluster.state(), &sessions, cluster.elapsed(), timeout);
        cluster.set_agent_conditions(std::mem::take(&mut verdict.conditions));
        cluster.set_conditions_term(term);
        registry.release_holds(&sessions.connected);
        let mut leads = cluster.watch_leadership();
        tokio::select! {
            () = carry_out(server, verdict) => {}
            // While the disk of this master hangs, no command ends.
            _ = leads.wait_for(|now| !now.leading) => {}
        }
    }
}

/// Does what a verdict asks for, and waits until the state has changed.
async fn carry_out(server: &AgentServer, verdict: LivenessVerdict) {
    let AgentServer { cluster, registry, .. } = server;
    let names = verdict.name_commands();
    join_all(names.into_iter().map(|command| propose_names(cluster, command))).await;
    for agent in verdict.must_reregister {
        info!(%agent, "agent reconnected while it was declared lost; it has to register again");
        registry.with_session(&agent, |session| session.update(|session| session.end(SessionEnd::AgentLost)));
    }
    log_held_back(cluster.agents_held_back.swap(verdict.held_back, Relaxed), verdict.held_back);
    let expired = verdict.expired.into_iter().filter(|(agent, _)| !registry.is_connected(agent));
    // One that fails is part of the next verdict.
    join_all(expired.map(|(_, command)| cluster.propose(command))).await;
    let lost = verdict.lost.iter().filter(|agent| !registry.is_connected(agent));
    join_all(lost.map(|agent| propose_lost(cluster, agent))).await;
}

fn log_held_back(before: usize, now: usize) {
    match (before, now) {
        (0, 1..) => warn!(
            agents = now,
            "many agents have no session; at most 3 with tasks, or a tenth of them, are declared lost within a \
             minute, and none while fewer than a tenth answer; check the network of this master"
        ),
        (1.., 0) => info!("no agents held back any more"),
        _ => {}
    }
}

async fn propose_names(cluster: &MasterContext, command: Command) {
    let Command::WithdrawNames { agents, withdrawn } = &command else { return };
    info!(agents = agents.len(), withdrawn, "names of unresponsive agents change in DNS");
    if let Err(error) = cluster.propose(command).await {
        warn!(%error, "names of unresponsive agents could not be changed; trying again");
    }
}

async fn propose_lost(cluster: &MasterContext, agent: &AgentId) {
    match cluster.propose(Command::MarkAgentLost { id: agent.clone() }).await {
        Ok(_) => info!(%agent, "agent declared lost: no session for too long"),
        Err(error) => warn!(%agent, %error, "agent could not be declared lost; trying again"),
    }
}

#[cfg(test)]
mod tests;
