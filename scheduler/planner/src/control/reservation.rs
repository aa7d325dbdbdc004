//! Keeps agents for a run with roles that has waited for long. Otherwise smaller runs could fill each gap, and the run
//! would never find resources for all its instances. Apps and runs that have lost places are not kept away.
//!
//! One run at a time has a reservation: the oldest one that would fit if no other run had places. The reservation ends when the
//! run has its places, and is made anew when one of its agents is lost or drained. Other runs on these agents may never end, so
//! a reservation also ends after an hour, and the next run gets its turn.

use std::sync::Arc;

use spec::ids::{RunId, TaskId};
use spec::time::Timestamp;
use state::agent_condition::{AgentCondition, AgentConditions};
use state::{Agent, Presence, State};

use crate::placement::{AgentIndex, Demands, GangDemand, PlacementPolicy, PlanOptions, place_all};

/// Age at which a run without places gets a reservation.
pub(super) const RESERVED_AFTER_MILLIS: u64 = 5 * 60 * 1000;
/// Longest time for which a run has a reservation. After that it waits like a new run.
const RESERVED_MILLIS_MAX: u64 = 60 * 60 * 1000;
/// Time before agents are chosen again after none of the runs would fit. To choose agents takes long if there are many tasks.
pub(super) const PAUSE_MILLIS: u64 = 60_000;

/// The agents that are kept for a run.
#[derive(Clone, Debug)]
pub struct Reservation {
    pub(super) run: RunId,
    /// The agents, each with the condition that keeps other runs away.
    pub agents: AgentConditions,
}

/// Whether a run that was created at that time may have a reservation now.
pub(super) fn is_due(created_at: Timestamp, now: Timestamp) -> bool {
    now.millis_since(created_at) % (RESERVED_AFTER_MILLIS + RESERVED_MILLIS_MAX) >= RESERVED_AFTER_MILLIS
}

/// Returns the state as it would be if these runs had no places.
pub(super) fn without_runs<'a>(state: &State, runs: impl Iterator<Item = &'a RunId>) -> State {
    let mut without_runs = state.clone();
    let tasks = runs.flat_map(|run| state.tasks_of_run(run)).map(|task| task.id.clone());
    for task in tasks.collect::<Vec<TaskId>>() {
        without_runs.remove_task(&task);
    }
    without_runs
}

impl Reservation {
    /// Chooses the agents on which the run would have its places if no other run had any: as few as possible. `None` if
    /// the run would not fit even then.
    pub(super) fn of(
        without_runs: &State,
        run: &RunId,
        demand: &GangDemand,
        options: PlanOptions<'_>,
    ) -> Option<Self> {
        let demands = Demands { gangs: std::slice::from_ref(demand), ..Demands::default() };
        let options = PlanOptions { policy: PlacementPolicy::Pack, ..options };
        let plan = place_all(&mut AgentIndex::default(), without_runs, demands, options).gangs.pop()?;
        if !plan.failures.is_empty() {
            return None;
        }
        let condition = Arc::new(AgentCondition { kept_for: Some(run.clone()), ..AgentCondition::default() });
        let agents = plan.placements.into_iter().map(|placement| (placement.agent, condition.clone()));
        Some(Self { run: run.clone(), agents: agents.collect() })
    }

    /// Whether all agents still take new tasks: none was lost, cordoned or drained.
    pub(super) fn has_all_agents(&self, state: &State) -> bool {
        let takes_tasks = |agent: &Arc<Agent>| agent.presence == Presence::NotLost && !agent.is_cordoned();
        self.agents.keys().all(|agent| state.agents.get(agent).is_some_and(takes_tasks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_has_a_reservation_after_five_minutes_and_for_an_hour() {
        let minutes = |count: u64| Timestamp::from_millis(count * 60_000);
        let due: Vec<u64> = (0..200).filter(|minute| is_due(minutes(1), minutes(1 + minute))).collect();
        let expected = (5..65).chain(70..130).chain(135..195);
        assert_eq!(due, expected.collect::<Vec<_>>());
    }
}
