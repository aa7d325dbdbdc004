//! Decides which [former backends](state::FormerBackend) no table lists any more, so that other apps may have their addresses.
//!
//! A machine that follows the feed has dropped a backend once it reports a table from after the task's end. One that does not follow
//! may have any task that was placed before it fell behind. The state says when that was at the latest, once the leader has given up
//! on its agent. Until then, nothing is released that it could have.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::AgentId;
use base::time::Timestamp;
use mutants::Mutant;
use routes::{IngressProblem, IngressReport};
use state::{Agent, BackendRelease, FormerBackend, Presence, State, TableReach};

/// The addresses in one command. The next round has the rest.
const ADDRESSES_MAX: usize = 10_000;

/// What one round of the feed knows of the machines.
pub(super) struct Followers<'a> {
    /// Each session, with its last report on an ingress.
    pub sessions: BTreeMap<&'a AgentId, Option<&'a IngressReport>>,
    /// The last log index whose table all connected ingresses have: those for all routes, and those for published ports.
    pub indexes: [Option<u64>; 2],
}

/// Which tasks a set of tables may have.
#[derive(Clone, Copy)]
struct Listed {
    /// Those that have ended later than this log index.
    ended_after: u64,
    /// And those that were placed by this time.
    staged_by: Option<Timestamp>,
}

impl Listed {
    fn may_have(&self, former: &FormerBackend) -> bool {
        former.ended_in > self.ended_after || Some(former.staged_at) <= self.staged_by
    }

    /// Adds a table that is not kept up to date. `since` is `None` if it may have any task.
    fn add_stale(&mut self, since: Option<Timestamp>) {
        match since {
            Some(_) if mutants::is_enabled(Mutant::ReuseListedPort) => {}
            Some(_) => self.staged_by = self.staged_by.max(since),
            None => self.ended_after = 0,
        }
    }
}

/// What the state doesn't say about the machines that are behind.
#[derive(Default)]
pub(super) struct BackendReleases {
    /// The agents that have had a session with this feed. Others may have no tables at all, as simulated ones.
    known: BTreeSet<AgentId>,
    /// Since when agents have been unable to reach their ingress process.
    stuck_since: BTreeMap<AgentId, Timestamp>,
}

impl BackendReleases {
    /// Returns what can be released now.
    pub(super) fn next(&mut self, state: &State, followers: &Followers<'_>) -> Option<BackendRelease> {
        self.observe(state, followers);
        if !state.machines.keeps_former_backends {
            let has_tables = state.has_routes() || state.network.is_some();
            let is_due = has_tables && state.feature_level().reads_newest();
            return is_due.then(BackendRelease::default);
        }
        let holders = Vec::from_iter(state.agents.values().filter(|agent| !agent.former_backends.is_empty()));
        if holders.is_empty() {
            return None;
        }

        let [by_ingresses, by_machines] = self.listed(state, followers);
        let is_free = |former: &FormerBackend| {
            let is_on_machines = former.reach == TableReach::Machines && by_machines.may_have(former);
            !by_ingresses.may_have(former) && !is_on_machines
        };
        let free = holders.into_iter().flat_map(|agent| {
            let free = agent.former_backends.iter().filter(|(_, former)| is_free(former));
            free.map(|(address, _)| (agent.id.clone(), *address))
        });
        let addresses = Vec::from_iter(free.take(ADDRESSES_MAX));
        (!addresses.is_empty()).then_some(BackendRelease { seen: state.index, addresses })
    }

    fn observe(&mut self, state: &State, followers: &Followers<'_>) {
        for (&agent, report) in &followers.sessions {
            if !self.known.contains(agent) {
                self.known.insert(agent.clone());
            }
            let problems = report.iter().flat_map(|report| &report.problems);
            if problems.into_iter().any(|problem| matches!(problem, IngressProblem::Process { .. })) {
                self.stuck_since.entry(agent.clone()).or_insert(state.now);
            } else {
                self.stuck_since.remove(agent);
            }
        }
        if self.known.len() > 2 * state.agents.len() {
            self.known.retain(|agent| state.agents.contains_key(agent));
        }
    }

    /// Returns what the ingresses for all routes may list, and what the other tables may.
    fn listed(&self, state: &State, followers: &Followers<'_>) -> [Listed; 2] {
        let mut listed =
            followers.indexes.map(|index| Listed { ended_after: index.unwrap_or(u64::MAX), staged_by: None });
        for agent in state.agents.values().filter(|agent| !state.is_known_off(&agent.id)) {
            let has_ingress = agent.info.outside.ingress.is_some();
            let listed = &mut listed[usize::from(!has_ingress)];
            let session = followers.sessions.get(&agent.id);
            if session.is_some_and(|report| report.is_some() || !has_ingress) {
                if let Some(since) = self.stuck_since.get(&agent.id) {
                    listed.add_stale(Some(*since));
                }
            } else if has_ingress || self.known.contains(&agent.id) || behind_since(agent).is_some() {
                listed.add_stale(behind_since(agent));
            }
        }
        listed
    }
}

/// Returns a time from which an agent has got no table, if the leader has given up on it.
fn behind_since(agent: &Agent) -> Option<Timestamp> {
    if agent.presence == Presence::Lost {
        Some(agent.presence_since)
    } else {
        agent.names_withdrawn.then_some(agent.names_withdrawn_at)
    }
}
