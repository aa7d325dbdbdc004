//! Says what visitors and tasks suffer from a machine whose tables are [behind](base::freshness), because its agent is away.

use state::agent_condition::ObservedConditions;
use state::{Agent, Presence, State};

use super::{Problem, ProblemCause};
use crate::reasons::ProblemReason;

/// What follows from the outdated tables of a machine, if that is still running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StaleTraffic {
    /// It runs an ingress, and another one is current.
    #[error(
        "its ingress gets no new routes, and tells balancers that it is not ready. Visitors who still go there get errors once \
         tasks are replaced"
    )]
    IngressYields,
    /// It runs an ingress, and no other one is current.
    #[error(
        "its ingress gets no new routes, and no other one is current, so visitors get errors once tasks are replaced"
    )]
    LastIngress,
    /// It has containers on the cluster network.
    #[error("its containers don't reach the new tasks of other services")]
    Containers,
}

/// Returns what follows from the tables of an agent's machine; `None` if they are current, or it is off.
pub fn stale_traffic(state: &State, agents: &ObservedConditions, agent: &Agent) -> Option<StaleTraffic> {
    let is_away =
        |agent: &Agent| agent.presence == Presence::Lost || agents.silent_seconds(&agent.id).is_some();
    if !is_away(agent) || state.is_known_off(&agent.id) {
        return None;
    }
    if agent.info.outside.ingress.is_some() && state.has_routes() {
        let has_other = state.ingress_agents().any(|other| !is_away(other));
        return Some(if has_other { StaleTraffic::IngressYields } else { StaleTraffic::LastIngress });
    }
    let has_containers = state.tasks_on(&agent.id).any(|task| task.app.cluster_network().is_some());
    (state.network.is_some() && has_containers).then_some(StaleTraffic::Containers)
}

/// Adds that to the problem of an agent that is away.
pub(super) fn with_stale_traffic(
    problem: Problem,
    state: &State,
    agents: &ObservedConditions,
    agent: &Agent,
) -> Problem {
    if !matches!(problem.cause, ProblemCause::AgentSilent | ProblemCause::AgentLost) {
        return problem;
    }
    match stale_traffic(state, agents, agent) {
        Some(traffic) => {
            let reason =
                ProblemReason::Behind { reason: problem.reason.into(), traffic: traffic.to_string() };
            Problem { reason, ..problem }
        }
        None => problem,
    }
}
