//! Collects the waits of an app or of a deployment, the most important first.

use std::collections::BTreeSet;

use base::ids::AppId;
use base::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::{AppEntry, Deployment, State, TaskFailure};

use super::advice;
use super::drains::{drain_wait, replacement_wait};
use super::pending::{failed_instances, missing};
use super::port_obstacles::failure_reason;
use super::releases::{failure_wait, outdated, pre_pull_wait, promotion, stopped_wait};
use super::tasks::task_waits;
use super::wait::{QueueReports, Wait, WaitCause};
use crate::reasons::{Advice, WaitReason};

/// Returns what a deployment waits for at `now`, most important first; nothing if its step is about to end.
pub fn deployment_waits(
    state: &State,
    deployment: &Deployment,
    reports: &QueueReports,
    now: Timestamp,
) -> Vec<Wait> {
    let actions = deployment.current_actions().iter();
    let waits: Vec<Wait> = if deployment.is_stopped() {
        stopped_wait(state, deployment, now).into_iter().collect()
    } else if deployment.awaited().is_some() {
        actions.filter_map(|action| outdated(state, state.app(&action.app)?, now)).collect()
    } else {
        actions.flat_map(|action| step_waits(state, deployment, &action.app, reports, now)).collect()
    };
    // There may be thousands, and each may wait.
    let created: BTreeSet<&AppId> = deployment.created_apps().collect();
    let is_created = |app: &AppId| created.contains(app);
    complete(waits, |wait| advice::for_wait(state, Some(deployment), reports, wait, now, false, is_created))
}

/// Returns why an app is not as its users want it at `now`, most important first; nothing if all its tasks serve.
pub fn app_waits(state: &State, entry: &AppEntry, reports: &QueueReports, now: Timestamp) -> Vec<Wait> {
    with_advice(state, entry, reports, app_waits_without_advice(state, entry, reports, now), now)
}

/// Adds what a person has to do to waits that are shown with the tasks and the failures of their app.
fn with_advice(
    state: &State,
    entry: &AppEntry,
    reports: &QueueReports,
    waits: Vec<Wait>,
    now: Timestamp,
) -> Vec<Wait> {
    let deployment: Option<&Deployment> = state.deployment_of(&entry.app.id).map(AsRef::as_ref);
    let is_created =
        |app: &AppId| deployment.is_some_and(|one| one.created_apps().any(|created| created == app));
    complete(waits, |wait| advice::for_wait(state, deployment, reports, wait, now, true, is_created))
}

/// Returns what [`app_waits`] say between two starts of a task that fails again and again, for the time in which the next one
/// starts or runs: that the app fails, and what a person has to do. `last` is its last failure.
pub fn failing_wait(
    state: &State,
    entry: &AppEntry,
    last: &TaskFailure,
    reports: &QueueReports,
    now: Timestamp,
) -> Option<Wait> {
    let failures = entry.failures.iter().filter(|failure| entry.is_of_current_config(failure));
    let instances: BTreeSet<_> = failures.map(|failure| &failure.task.instance).collect();
    let release = &entry.app.upgrade_strategy.release;
    let mut reason = WaitReason::LastTaskFailed { failure: failure_reason(state, last) };
    if state.down_since(entry, now).is_some() && release.watches_tasks() {
        reason = WaitReason::NextIsWatched(reason.into(), release.min_healthy_millis() / 1000);
    }
    let since = state.failing_since(entry, now).map_or(last.at, |begin| begin.min(last.at));
    let wait = Wait {
        count: instances.len().max(1),
        ..Wait::new(&entry.app.id, WaitCause::LaunchDelay, reason, since)
    };
    with_advice(state, entry, reports, vec![wait], now).pop()
}

/// Like [`app_waits`], without most of what a person has to do: to find that for each app of a large deployment would take
/// long.
pub(crate) fn app_waits_without_advice(
    state: &State,
    entry: &AppEntry,
    reports: &QueueReports,
    now: Timestamp,
) -> Vec<Wait> {
    let id = &entry.app.id;
    let deployment = state.deployment_of(id);
    let failure = deployment.and_then(|deployment| match deployment.failure.as_deref()? {
        failure if failure.task.app() == Some(id) => stopped_wait(state, deployment, now),
        // To plan the revert for each app of a large deployment would take long.
        failure => {
            let reason = WaitReason::OtherAppFailed {
                app: failure.task.app()?.clone(),
                failure: failure.reason().to_owned(),
            };
            Some(failure_wait(failure, id, reason))
        }
    });
    let running = deployment.filter(|deployment| !deployment.is_stopped());
    let promotion = running.and_then(|deployment| promotion(state, entry, deployment, now));
    let tasks = task_waits(state, id, promotion.is_some());
    let missing = missing(state, entry, reports, now);
    let drained = drain_wait(state, id, reports);
    // The wait for a drain says what keeps new tasks away, and the old ones do not go on then.
    let held = pre_pull_wait(state, id, reports).filter(|_| drained.is_none());
    let others = drained
        .into_iter()
        .chain(held)
        .chain(super::pending::condition_wait(state, entry))
        .chain(failed_instances(state, entry))
        .chain(outdated(state, entry, now));
    let waits = failure.into_iter().chain(promotion).chain(missing).chain(tasks).chain(others).collect();
    complete(waits, |_| None)
}

/// Sorts the waits, and adds what a person has to do where that is not known yet.
fn complete(mut waits: Vec<Wait>, advice: impl Fn(&Wait) -> Option<Advice>) -> Vec<Wait> {
    waits.sort_by_key(|wait| wait.cause);
    waits.iter_mut().filter(|wait| wait.advice.is_none()).for_each(|wait| wait.advice = advice(wait));
    waits
}

/// Returns what a deployment waits for at one app of its running step.
pub(super) fn step_waits(
    state: &State,
    deployment: &Deployment,
    app: &AppId,
    reports: &QueueReports,
    now: Timestamp,
) -> impl Iterator<Item = Wait> + use<> {
    let entry = state.app(app);
    let promotion = entry.and_then(|entry| promotion(state, entry, deployment, now));
    // Without a report the control loop has not examined the app yet.
    let examined = entry.filter(|_| reports.contains_key(app));
    let missing = examined.map(|entry| missing(state, entry, reports, now)).unwrap_or_default();
    let tasks = task_waits(state, app, promotion.is_some());
    let failed = entry.and_then(|entry| failed_instances(state, entry));
    let unmet = entry.and_then(|entry| super::pending::condition_wait(state, entry));
    promotion
        .into_iter()
        .chain(missing)
        .chain(unmet)
        .chain(failed)
        .chain(tasks)
        .chain(pre_pull_wait(state, app, reports))
}

/// Returns why tasks of an app are in the launch queue, and since when: they are not placed, or their agent has not confirmed
/// them or is lost. The reason names the agent that the tasks wait for ([`Wait::with_agent`]), and what a person has to do if only that
/// can help.
pub fn queue_reason(
    state: &State,
    entry: &AppEntry,
    reports: &QueueReports,
    agents: &ObservedConditions,
    now: Timestamp,
) -> (WaitReason, Timestamp) {
    let missing = missing(state, entry, reports, now);
    if missing.is_empty()
        && let Some(waiting) = replacement_wait(state, &entry.app.id, reports)
    {
        return waiting;
    }
    let waits = missing.into_iter().chain(task_waits(state, &entry.app.id, false));
    let about_to_be_placed = || (WaitReason::AboutToBePlaced, entry.app.version);
    let first = waits.min_by_key(|wait| wait.cause).map(|wait| wait.with_agent(state, agents, now));
    first.map_or_else(about_to_be_placed, |wait| (wait.reason_with_advice(), wait.since))
}
