//! Says why a release does not go on: a failure has stopped it, canaries wait for their promotion, or old tasks stay.

use base::ids::{AgentId, AppId, DeploymentId};
use base::time::Timestamp;
use planner::placement::PrePullWait;
use state::{ActionKind, AppEntry, AppPhase, Deployment, State, TaskFailure, canary_count};

use super::advice;
use super::port_obstacles::failure_reason;
use super::wait::{QueueReports, Wait, WaitCause};
use crate::reasons::{Advice, OutdatedReason, WaitReason};

/// Time after a failure in which the leader reverts the deployment by itself, if the app asks for that. After it a person has
/// to decide: the holder of an access token for a group may not see what prevents the revert.
const REVERT_MILLIS: u64 = 10_000;

/// Returns what a deployment waits for that a failure has stopped: a person or, if the app asks for that (`autoRevert`), its
/// revert. If that is refused, the reason says why.
pub(super) fn stopped_wait(state: &State, deployment: &Deployment, now: Timestamp) -> Option<Wait> {
    let failure = deployment.failure.as_deref()?;
    let reason = WaitReason::NewTaskFailed { failure: failure_reason(state, failure) };
    let wait = failure_wait(failure, failure.task.app()?, reason);
    let wants_revert = state.app(&wait.app).is_some_and(|entry| deployment.wants_revert(&entry.app));
    if !wants_revert {
        return Some(wait);
    }
    let Some(refusal) = state.revert_refusal(deployment, now) else {
        let until = failure.at.plus_millis(REVERT_MILLIS);
        return Some(Wait { until: Some(until).filter(|until| *until > now), ..wait });
    };
    let reason = WaitReason::NoRevert { failed: wait.reason.into(), refusal: refusal.into() };
    Some(Wait { reason, advice: Some(Advice::AllowRevert(deployment.id)), ..wait })
}

/// Returns the wait of an app whose deployment a failure has stopped.
pub(super) fn failure_wait(failure: &TaskFailure, app: &AppId, reason: WaitReason) -> Wait {
    Wait { tasks: vec![failure.task.clone()], ..Wait::new(app, WaitCause::Failure, reason, failure.at) }
}

/// Returns the wait of old tasks for the pre-pull of the new ones that take their place.
pub(super) fn pre_pull_wait(state: &State, app: &AppId, reports: &QueueReports) -> Option<Wait> {
    let PrePullWait { since, count, tasks, image, agents, obstacle } = reports.get(app)?.pre_pull.clone()?;
    let host = |agent: &AgentId| {
        state.agents.get(agent).map_or_else(|| agent.to_string(), |agent| agent.info.hostname.clone())
    };
    let reason = match (obstacle, &agents[..]) {
        (Some(obstacle), _) => WaitReason::NoSuccessor(obstacle),
        (None, [agent]) => WaitReason::PrePull { host: host(agent), image },
        (None, agents) => WaitReason::PrePulls { agents: agents.len(), image },
    };
    Some(Wait { count, tasks, ..Wait::new(app, WaitCause::Start, reason, since) })
}

/// Returns the wait for the promotion of canaries that have all served for long enough.
pub(super) fn promotion(
    state: &State,
    entry: &AppEntry,
    deployment: &Deployment,
    now: Timestamp,
) -> Option<Wait> {
    let (app, count) = (&entry.app, canary_count(&entry.app));
    if !deployment.has_canaries(&app.id) || state.proven_canaries(entry, now) < count {
        return None;
    }
    let unsettled = state.unsettled_tasks(&app.id).into_iter();
    let canaries: Vec<_> = unsettled.filter(|task| !task.is_outdated(app)).collect();
    let begin = canaries.iter().filter_map(|task| task.watched_since).max();
    let begin = begin.unwrap_or(deployment.version);
    let until = app.upgrade_strategy.release.canary_seconds.map(|seconds| begin.plus_seconds(seconds.into()));
    let reason = if count == 1 { WaitReason::CanaryProven } else { WaitReason::CanariesProven(count) };
    let since = canaries.iter().filter_map(|task| task.watched_until()).max().unwrap_or(begin);
    let wait = Wait::new(&app.id, WaitCause::Promotion, reason, since).for_tasks(canaries.into_iter());
    Some(Wait { until, count: count as usize, ..wait })
}

/// Returns the wait for tasks that run an older definition, unless the running step replaces them.
pub(super) fn outdated(state: &State, entry: &AppEntry, now: Timestamp) -> Option<Wait> {
    let (id, count) = (&entry.app.id, entry.task_summary.outdated as usize);
    if count == 0 || state.is_restarting(id) && awaited_deployment(state, id).is_none() {
        return None;
    }
    if entry.app.per_agent && entry.has_stable_config() && state.deployment_of(id).is_none() {
        return super::per_agent::outdated_on_agents(state, entry);
    }
    let is_kept = state.keeps_old_definition(entry);
    let cause = if is_kept { WaitCause::OldDefinition } else { WaitCause::Outdated };
    let advice = is_kept.then(|| advice::for_old_definition(state, entry, now));
    let reason = WaitReason::Outdated(outdated_reason(state, entry));
    Some(Wait { count, advice, ..Wait::new(id, cause, reason, entry.app.version) })
}

/// Returns the deployment that has to end before that of the app goes on, unless a person has to decide first.
fn awaited_deployment(state: &State, app: &AppId) -> Option<DeploymentId> {
    state.deployment_of(app).filter(|deployment| !deployment.is_stopped())?.awaited()
}

pub(super) fn outdated_reason(state: &State, entry: &AppEntry) -> OutdatedReason {
    let app = &entry.app.id;
    if let Some(id) = awaited_deployment(state, app) {
        let change = state.deployments.get(&id).and_then(|awaited| {
            // It may have thousands of apps.
            let mut apps = awaited.actions().map(|action| &action.app);
            let first = apps.next()?.clone();
            let has_others = apps.any(|app| *app != first);
            Some(OutdatedReason::AfterChange { id, first, has_others, is_stopped: awaited.is_stopped() })
        });
        return change.unwrap_or(OutdatedReason::AfterDeployment(id));
    }
    match state.phase(app) {
        AppPhase::Changing(_, deployment) if deployment.has_canaries(app) => OutdatedReason::Canaries,
        AppPhase::Changing(ActionKind::RestartApplication, _) => OutdatedReason::BeingReplaced,
        AppPhase::Paused(deployment) if deployment.is_stopped() => OutdatedReason::Stopped,
        AppPhase::Paused(_) => OutdatedReason::LaterStep,
        AppPhase::Maintained if entry.app.per_agent && entry.has_stable_config() => {
            OutdatedReason::UntilAgentTakes
        }
        AppPhase::Maintained if entry.has_failed() => OutdatedReason::CurrentFailed,
        AppPhase::Maintained => OutdatedReason::NoDeployment,
        AppPhase::Changing(..) => OutdatedReason::OtherChange,
    }
}
