//! Reports the apps of which a task was killed while it may have been saving its data.

use spec::app::VOLUME_GRACE_MILLIS;
use state::AppEntry;

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::ProblemReason;

/// Time for which that is shown, unless the app gets another grace period.
const SHOWN_MILLIS: u64 = 86_400_000;

pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.state.apps.values().filter_map(move |entry| problem(view, entry))
}

fn problem(view: ClusterView<'_>, entry: &AppEntry) -> Option<Problem> {
    let stop = entry.forced_stop.as_deref()?;
    let is_remedied = entry.app.task_kill_grace_period_seconds != stop.grace_seconds;
    if entry.is_removed || is_remedied || view.now.millis_since(stop.at) >= SHOWN_MILLIS {
        return None;
    }
    let grace_seconds = stop.grace_seconds.map_or(VOLUME_GRACE_MILLIS / 1000, u64::from);
    let reason = ProblemReason::ForcedStop { host: stop.host.clone(), grace_seconds };
    let name = entry.app.id.to_string();
    Some(Problem {
        since: Some(stop.at),
        host: Some(stop.host.clone()),
        ..Problem::new(Severity::Notice, ProblemKind::App, name, ProblemCause::ForcedStop, reason)
    })
}
