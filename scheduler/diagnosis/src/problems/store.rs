//! Finds uploads that lack copies, and agents that others cannot get data from.

use state::{SaveFailure, TreeHealth};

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

/// Returns the problems of each group's uploads, and of each job's results and checkpoints.
pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let state = view.state;
    let unsaved = state.jobs.values().filter(|entry| entry.job.saves_files()).filter_map(move |entry| {
        let last = entry.ended_runs().first().copied().map(|run| &run.info);
        // The checkpoint of a run that has ended is of no more use.
        let last = last.filter(|run| run.save_failure.as_ref().is_some_and(|failure| !failure.is_checkpoint));
        let mut runs = state.runs_of(&entry.job.id).map(|run| &run.info).chain(last);
        let reason = runs
            .find_map(|run| Some(ProblemReason::FilesNotSaved(run.id.clone(), run.save_failure.clone()?)))?;
        Some(Problem::new(
            Severity::Warning,
            ProblemKind::Job,
            entry.job.id.to_string(),
            ProblemCause::FilesNotSaved,
            reason,
        ))
    });
    unprotected(view).chain(unsaved).chain(empty_checkpoints(view))
}

/// Returns a problem for each job with an active run that has nothing in its checkpoint directory. It is only a notice, since the
/// program may be on the way to its first save.
fn empty_checkpoints(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    let state = view.state;
    state.jobs.values().filter_map(move |entry| {
        let mut runs = state.runs_of(&entry.job.id).filter(|run| run.info.save_failure.is_none());
        let (run, path) =
            runs.find_map(|run| Some((&run.info, state.empty_checkpoint(&run.info.id, view.now)?)))?;
        let failure = SaveFailure {
            task: run.task_id(0, 1),
            is_checkpoint: true,
            reason: format!("{path} has no files so far, so a retry would start from the beginning"),
        };
        let reason = ProblemReason::FilesNotSaved(run.id.clone(), failure.into());
        let job = entry.job.id.to_string();
        Some(Problem::new(Severity::Notice, ProblemKind::Job, job, ProblemCause::FilesNotSaved, reason))
    })
}

fn unprotected(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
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
