//! Reports the apps whose visitors get errors, and names the release if the leader has found it to blame.

use base::ids::GroupId;
use planner::bad_releases::suspect_change;
use state::{AppEntry, Symptom};

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::ProblemReason;

/// From this share of errors on, the app counts as down.
const DOWN_PERCENT: u8 = 90;

pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.failing_routes.iter().filter_map(move |(id, errors)| {
        let entry = view.state.app(id)?;
        if entry.unfinished_instances() == 0 || view.state.maintenance_of(id).is_some() {
            return None;
        }
        let percent = errors.percent;
        let reason = match change_to_undo(view, entry) {
            Some((change, target)) => ProblemReason::ErrorsSinceChange { percent, change, target },
            None => ProblemReason::VisitorErrors { percent },
        };
        let severity = if percent >= DOWN_PERCENT { Severity::Critical } else { Severity::Warning };
        let problem =
            Problem::new(severity, ProblemKind::Route, id.to_string(), ProblemCause::VisitorErrors, reason);
        Some(Problem { since: Some(errors.since), ..problem })
    })
}

/// Returns what to call the change that has brought the errors, and the path whose rollback undoes it.
fn change_to_undo(view: ClusterView<'_>, entry: &AppEntry) -> Option<(String, String)> {
    let (state, app) = (view.state, &entry.app.id);
    let changes = [entry.app.config_version(), suspect_change(state, entry)];
    let mut failures = changes.into_iter().filter_map(|version| state.recorded_failure(entry, version));
    let failure = failures.find(|failure| failure.symptom == Symptom::VisitorErrors)?;

    let group = GroupId::of_app(app);
    match state.releases_around(app).iter().find(|release| release.version == failure.version) {
        Some(release) if state.previous_release(&group, view.now).is_some() => {
            Some((format!("release {}", release.number), group.to_string()))
        }
        _ => state.rollback_target(entry, view.now).map(|_| ("its last change".to_owned(), app.to_string())),
    }
}
