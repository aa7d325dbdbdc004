//! Finds uploads that lack copies, and agents that others cannot get data from.

use state::TreeHealth;

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::ProblemReason;

/// Returns the agents whose data the leader has to relay.
pub(super) fn blocked_transfers(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.blocked_transfers.iter().filter_map(move |blocked| {
        let host = |id: &base::ids::AgentId| Some(view.state.agents.get(id)?.info.hostname.clone());
        let reason =
            ProblemReason::TransfersRelayed { target: host(&blocked.target)?, address: blocked.address };
        let source = host(&blocked.source)?;
        Some(Problem::new(
            Severity::Notice,
            ProblemKind::Agent,
            source,
            ProblemCause::TransfersRelayed,
            reason,
        ))
    })
}

/// Returns the problems of each group's uploads.
pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.state.unprotected_trees().into_iter().map(|((group, health), count)| {
        let (severity, cause, reason) = match health {
            TreeHealth::Unavailable => (
                Severity::Critical,
                ProblemCause::UploadsUnavailable,
                ProblemReason::UploadsUnavailable(count),
            ),
            _ => (Severity::Warning, ProblemCause::UploadsDegraded, ProblemReason::UploadsDegraded(count)),
        };
        Problem::new(severity, ProblemKind::Store, group.to_string(), cause, reason)
    })
}
