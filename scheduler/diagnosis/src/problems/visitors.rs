//! Reports the apps whose visitors get errors, and the release with which that began.

use base::ids::GroupId;
use base::time::Timestamp;
use state::AppEntry;

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::ProblemReason;

/// Errors that begin this soon after a release are put down to it. Its tasks have to start, and a visitor has to come.
const SUSPECT_MILLIS: u64 = 600_000;
/// From this share of errors on, the app counts as down.
const DOWN_PERCENT: u8 = 90;

pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.failing_routes.iter().filter_map(move |(id, errors)| {
        let is_open =
            |entry: &&_| AppEntry::unfinished_instances(entry) > 0 && view.state.maintenance_of(id).is_none();
        let entry = view.state.app(id).map(|entry| &**entry).filter(is_open)?;
        let (percent, since) = (errors.percent, errors.since);
        let reason = match suspect(view, entry, since) {
            Some((change, target)) => ProblemReason::ErrorsSinceChange { percent, change, target },
            None => ProblemReason::VisitorErrors { percent },
        };
        let severity = if percent >= DOWN_PERCENT { Severity::Critical } else { Severity::Warning };
        let problem =
            Problem::new(severity, ProblemKind::Route, id.to_string(), ProblemCause::VisitorErrors, reason);
        Some(Problem { since: Some(since), ..problem })
    })
}

/// Returns the change that came just before the errors, and what `rollback` takes to undo it. There is none if a machine of the
/// group's tasks is away, which explains them better.
fn suspect(view: ClusterView<'_>, entry: &AppEntry, since: Timestamp) -> Option<(String, String)> {
    let (state, group) = (view.state, GroupId::of_app(&entry.app.id));
    let mut tasks = state.apps_in(group.as_str()).flat_map(|other| state.tasks_of(&other.app.id));
    if tasks.any(|task| task.is_unreachable() || view.agents.silent_seconds(&task.agent).is_some()) {
        return None;
    }
    let is_suspect = |version: Timestamp| version <= since && since.millis_since(version) <= SUSPECT_MILLIS;
    let own = entry.app.config_version();
    match state.releases_of_group(&group).last().filter(|release| !group.is_root() && release.version >= own)
    {
        Some(release) => (is_suspect(release.version) && state.previous_release(&group, view.now).is_some())
            .then(|| (format!("release {}", release.number), group.to_string())),
        None => (is_suspect(own) && entry.versions.iter().any(|app| app.config_version() < own))
            .then(|| ("its last change".to_owned(), entry.app.id.to_string())),
    }
}
