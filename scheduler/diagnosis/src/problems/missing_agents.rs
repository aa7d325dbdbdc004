//! The problem of a leader that lacks agents: it has just been elected, or is cut off from them. Pure.

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::measured::master_status::MasterStatus;

/// Returns the problem of a leader that assumes that it is cut off. Right after an election no agent is silent yet, and it waits
/// for those that have not connected to it.
pub(super) fn problem(view: ClusterView<'_>) -> Option<Problem> {
    let ClusterView { state, agents, masters, .. } = view;
    let awaited = state.agents.keys().filter(|agent| agents.is_awaited(agent)).count();
    let (severity, cause, reason) = match awaited {
        _ if agents.is_leader_cut_off(state) => {
            let reason = "hardly any agent answers it, so its network may have failed: no agent is declared lost, and \
                          their tasks stay in DNS and are not replaced. That ends when agents answer again. If a \
                          machine is really off, `clusterctl agents off AGENT` has its tasks started elsewhere";
            (Severity::Critical, ProblemCause::CutOff, reason.to_owned())
        }
        0 => return None,
        _ => {
            let reason = format!(
                "it has just begun to lead, and waits for {awaited} of {} agents",
                state.agents.len()
            );
            (Severity::Notice, ProblemCause::AgentsAwaited, reason)
        }
    };
    let leader = masters.iter().find(|master| master.leader);
    Some(Problem {
        severity,
        kind: ProblemKind::Master,
        name: leader.map_or_else(|| "leader".to_owned(), MasterStatus::name),
        reason,
        since: None,
        command: "clusterctl agents".to_owned(),
        cause,
        host: None,
        agent: String::new(),
        is_unknown: false,
    })
}
