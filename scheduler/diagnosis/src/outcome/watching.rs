//! Judges a change whose deployment is over, and whose apps are not all proven.
//!
//! The masters start a task that has failed again, also on another machine. So one failure decides nothing: the change has failed
//! if an app runs nowhere after the limit of failures, or is still in trouble ten seconds later.

use base::ids::AppId;
use base::time::Timestamp;
use mutants::Mutant;
use spec::wire::RestartStage;
use state::{AppEntry, Condition, Task};

use super::{AppStage, Case, FailureKind, Verdict, failed, failed_by, failures};
use crate::waits::app_waits_without_advice;

/// Time for the tasks of an app to run elsewhere. Masters try another machine after the first failures on one, with pauses of a
/// second or two.
const RECOVERY_MILLIS: u64 = 10_000;

/// Returns `None` if every app is proven.
pub(super) fn verdict(case: &Case<'_>, apps: &[(AppId, AppStage)]) -> Option<Verdict> {
    let is_open =
        |stage: AppStage| matches!(stage, AppStage::Waiting | AppStage::Starting | AppStage::Restarting);
    let open = apps.iter().filter(|(_, stage)| is_open(*stage));
    let open = Vec::from_iter(open.filter_map(|(app, stage)| Some((case.state.app(app)?, *stage))));
    if open.is_empty() || mutants::is_enabled(Mutant::TrustDeploymentEnd) {
        return None;
    }

    if open.iter().any(|(entry, _)| keeps_old_tasks(case, entry)) {
        return Some(Verdict::Cancelled);
    }
    for (entry, _) in open.iter().filter(|(entry, _)| entry.finished().failed > 0) {
        if let Some(failure) = entry.failures_of_tasks().next() {
            return Some(failed_by(FailureKind::Exited, &entry.app.id, failure));
        }
    }

    let is_any_crashing = open.iter().any(|(_, stage)| *stage == AppStage::Restarting);
    let verdict = if case.is_project() && is_any_crashing {
        failures::crashing_service(case, apps)
    } else {
        let mut judged = open.iter().filter(|(entry, _)| !case.observed.starting.contains(&entry.app.id));
        judged.find_map(|(entry, _)| lasting_trouble(case, entry))
    };
    Some(verdict.unwrap_or(Verdict::Watching))
}

/// Only a cancelled deployment leaves tasks of an earlier definition, except on agents that have no room for the new one.
fn keeps_old_tasks(case: &Case<'_>, entry: &AppEntry) -> bool {
    entry.task_summary.outdated > 0 && case.state.agents_without_room(entry).is_none()
}

/// Returns how many tasks of an app neither run nor have completed.
pub(super) fn missing_tasks(case: &Case<'_>, entry: &AppEntry) -> u32 {
    let (state, app) = (case.state, &entry.app);
    // An agent may join at any time, so the tasks of an app on every agent may also be starting.
    let is_present = |task: &Task| match task.condition {
        Condition::Running => task.restart_stage() != RestartStage::Restarting,
        Condition::Provisioned | Condition::Staging => app.per_agent,
        _ => false,
    };
    let present = state.tasks_of(&app.id).filter(|task| is_present(task)).count() as u32;
    let present = present + entry.finished().succeeded;

    // Such an app needs no task on agents without room, unless that is all of them.
    let left_out = if present > 0 { state.agents_without_room(entry).unwrap_or(0) } else { 0 };
    app.instances.saturating_sub(present + left_out)
}

fn lasting_trouble(case: &Case<'_>, entry: &AppEntry) -> Option<Verdict> {
    let app = &entry.app;
    let missing = missing_tasks(case, entry);
    if missing == app.instances
        && let Some((last, _)) = failures::at_limit(case, entry)
    {
        return Some(failed_by(FailureKind::Unstable, &app.id, last));
    }

    let ended_at = case.observed.ending.map_or(case.change.version, |ending| ending.at);
    let is_late =
        |since: Timestamp, until: Timestamp| until.millis_since(since.max(ended_at)) >= RECOVERY_MILLIS;

    let late = Vec::from_iter(failures::since(entry, ended_at).filter(|failure| failure.at >= ended_at));
    if let (Some(last), Some(first)) = (late.first(), late.last()) {
        let until = if missing > 0 { case.now } else { last.at };
        return is_late(first.at, until).then(|| failed_by(FailureKind::Unstable, &app.id, last));
    }
    if missing == 0 {
        return None;
    }

    let waits = app_waits_without_advice(case.state, entry, case.observed.reports, case.now);
    let wait = waits.first()?;
    is_late(wait.since, case.now).then(|| failed(FailureKind::Incomplete, &app.id, &wait.reason))
}
