//! Decides when an app has failed often enough, or for long enough, to give a change up.
//!
//! An app's failures are counted. The crashes of a Compose service are not, because without a health check on its database it
//! crashes until that is up. It gets a minute from the time when the last other service has started.

use std::sync::Arc;

use base::ids::AppId;
use base::time::Timestamp;
use planner::bad_releases::STARTING_MILLIS;
use state::{AppEntry, TaskFailure};

use super::{AppStage, Case, FailureKind, Verdict, failed_by};

/// Returns the failures of an app's current configuration from a time on, the newest first.
pub(super) fn since(entry: &AppEntry, time: Timestamp) -> impl Iterator<Item = &Arc<TaskFailure>> {
    // Versions run ahead of the clock while many changes arrive at once.
    let is_since = move |failure: &TaskFailure| failure.at >= time || failure.version >= time;
    entry.failures_of_tasks().filter(move |failure| is_since(failure) && entry.is_of_current_config(failure))
}

/// Returns the last failure since the change, if the task had been started.
pub(super) fn last_crash<'s>(case: &Case<'_>, entry: &'s AppEntry) -> Option<&'s Arc<TaskFailure>> {
    since(entry, case.change.version).next().filter(|failure| failure.exit_code.is_some())
}

/// Returns the last failure of an app with the number of all, once that has reached the limit.
pub(super) fn at_limit<'s>(case: &Case<'_>, entry: &'s AppEntry) -> Option<(&'s Arc<TaskFailure>, u32)> {
    let limit = case.patience.failures_max;
    if limit == 0 || case.is_project() && last_crash(case, entry).is_some() {
        return None;
    }

    let failures = Vec::from_iter(since(entry, case.change.version));
    let last = failures.first()?;
    let mut count = AppEntry::failure_rounds(&failures);

    // An app keeps only its last failures, but counts all of its configuration.
    let has_lost_some = failures.len() == entry.failures.len();
    if has_lost_some && entry.app.config_version() >= case.change.version {
        count = count.max(entry.failure_counts.total() / entry.app.instances.max(1));
    }
    (count >= limit).then_some((last, count))
}

/// Blames a service of a project that has gone on crashing although no other one is starting any more.
pub(super) fn crashing_service(case: &Case<'_>, apps: &[(AppId, AppStage)]) -> Option<Verdict> {
    let is_busy = apps.iter().any(|(_, stage)| *stage == AppStage::Starting);
    if !case.is_project() || case.patience.failures_max == 0 || is_busy {
        return None;
    }
    let in_stage = |wanted: fn(AppStage) -> bool| {
        apps.iter().filter(move |(_, stage)| wanted(*stage)).filter_map(|(app, _)| case.state.app(app))
    };

    let others = in_stage(AppStage::is_done).flat_map(|entry| case.state.tasks_of(&entry.app.id));
    let last_start = others.filter_map(|task| task.checks_passed_at.or(task.started_at)).max();
    let began = last_start.unwrap_or_default().max(case.change.version);

    in_stage(|stage| stage == AppStage::Restarting).find_map(|entry| {
        let first_placed = case.state.tasks_of(&entry.app.id).filter(|task| !task.is_outdated(&entry.app));
        let first_start =
            first_placed.filter(|task| task.id.incarnation == 1).map(|task| task.staged_at).min();
        let deadline = began.max(first_start.unwrap_or_default()).plus_millis(STARTING_MILLIS);

        let crash = last_crash(case, entry)?;
        let is_down = super::watching::missing_tasks(case, entry) > 0;
        let is_over = crash.at >= deadline || is_down && case.now >= deadline;
        is_over.then(|| failed_by(FailureKind::Unstable, &entry.app.id, crash))
    })
}

/// Whether a cause says that a project's service has exited with 0, as one does that only sets something up.
pub(super) fn is_exit_of_service(entry: &AppEntry, cause: &str) -> bool {
    let mut exits =
        entry.failures_of_tasks().filter(|failure| failure.state == spec::wire::TaskState::Finished);
    entry.project_name().is_some() && exits.any(|failure| cause.ends_with(failure.reason()))
}
