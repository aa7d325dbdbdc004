//! Reports the apps with a `schedule` whose last run has failed, or whose run is in the way of the next one.

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::ProblemReason;

pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.state.apps.values().filter(|entry| entry.app.schedule.is_some() && !entry.is_removed).filter_map(
        |entry| {
            let (app, runs) = (entry.app.id.clone(), entry.runs());
            let (reason, since) = if runs.has_skipped {
                (ProblemReason::RunOverdue, runs.due_since)
            } else if runs.has_failed {
                // A task that was killed, or lost with its machine, leaves no failure.
                let is_its = |at| runs.ended_at.is_some_and(|end| end.millis_since(at) < 60_000);
                let failure = entry.failures.last().filter(|failure| is_its(failure.at));
                let failure =
                    failure.map_or("it was interrupted".to_owned(), |failure| failure.reason().to_owned());
                (ProblemReason::RunOfAppFailed { app, failure }, runs.ended_at)
            } else {
                return None;
            };
            let name = entry.app.id.to_string();
            Some(Problem {
                since,
                ..Problem::new(Severity::Warning, ProblemKind::App, name, ProblemCause::ScheduledRun, reason)
            })
        },
    )
}
