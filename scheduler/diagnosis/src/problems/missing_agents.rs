//! The problem of a leader that lacks agents: it has just been elected, or is cut off from them. Pure.

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::measured::master_status::MasterStatus;
use crate::reasons::ProblemReason;

/// Returns the problem of a leader that assumes that it is cut off. Right after an election no agent is silent yet, and it waits
/// for those that have not connected to it.
pub(super) fn problem(view: ClusterView<'_>) -> Option<Problem> {
    let ClusterView { state, agents, masters, .. } = view;
    let awaited = state.agents.keys().filter(|agent| agents.is_awaited(agent)).count();
    let (severity, cause, reason) = match awaited {
        _ if agents.is_leader_cut_off(state) => {
            (Severity::Critical, ProblemCause::CutOff, ProblemReason::CutOff)
        }
        0 => return None,
        _ => {
            let reason = ProblemReason::AgentsAwaited { awaited, all: state.agents.len() };
            (Severity::Notice, ProblemCause::AgentsAwaited, reason)
        }
    };
    let leader = masters.iter().find(|master| master.leader);
    let name = leader.map_or_else(|| "leader".to_owned(), MasterStatus::name);
    Some(Problem::new(severity, ProblemKind::Master, name, cause, reason))
}
