//! Finds uploads that lack copies.

use state::TreeHealth;

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::ProblemReason;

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
