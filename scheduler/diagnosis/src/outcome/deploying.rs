//! Judges a change whose deployment runs.

use base::ids::AppId;
use state::Deployment;

use super::{AppStage, Case, FailureKind, Verdict, failed, failed_by, failures};
use crate::waits::{Wait, WaitCause};

pub(super) fn verdict(
    case: &Case<'_>,
    deployment: &Deployment,
    waits: &[Wait],
    apps: &[(AppId, AppStage)],
) -> Verdict {
    if let Some(verdict) = needed_decision(case, deployment, waits) {
        return verdict;
    }
    // The leader is about to revert it.
    if let Some(app) = deployment.failure.as_ref().and_then(|failure| failure.task.app()) {
        return Verdict::Concluding(app.clone());
    }

    for entry in
        case.current_apps().filter(|entry| !case.state.is_proven(entry, case.now) || !case.is_project())
    {
        if let Some((last, count)) = failures::at_limit(case, entry) {
            return failed_by(FailureKind::Failing(count), &entry.app.id, last);
        }
    }
    failures::crashing_service(case, apps).unwrap_or(Verdict::Deploying)
}

/// Returns the verdict if the deployment goes on only when a person decides.
fn needed_decision(case: &Case<'_>, deployment: &Deployment, waits: &[Wait]) -> Option<Verdict> {
    // Who sets no limit also waits for a check to pass after all, or for a machine that something starts on demand.
    let has_limit = case.patience.failures_max > 0;

    let is_given_up = |wait: &&Wait| {
        let is_of_new_task = wait.reason.is_kept_unhealthy() && wait.cause != WaitCause::OldTask;
        is_of_new_task && !awaits_quorum(case, deployment, &wait.app)
    };
    if has_limit && let Some(wait) = waits.iter().find(is_given_up) {
        return Some(failed(FailureKind::Unhealthy, &wait.app, &wait.reason));
    }

    waits.iter().filter(|wait| wait.advice.is_some()).find_map(|wait| match wait.cause {
        WaitCause::Promotion => Some(Verdict::Canaries(wait.app.clone())),
        WaitCause::Failure => Some(failed(FailureKind::Stopped, &wait.app, &wait.reason)),
        WaitCause::Ports => Some(failed(FailureKind::Blocked, &wait.app, &wait.reason)),
        WaitCause::Infeasible if has_limit => Some(failed(FailureKind::Blocked, &wait.app, &wait.reason)),
        _ => None,
    })
}

/// Whether the change repairs members that were all down, and has not reached each yet. One alone cannot be healthy.
fn awaits_quorum(case: &Case<'_>, deployment: &Deployment, app: &AppId) -> bool {
    let Some(entry) = case.state.app(app) else { return false };
    let has_started =
        |task: &&std::sync::Arc<state::Task>| task.is_current(&entry.app) && task.started_at.is_some();

    deployment.down_members.contains(app)
        && (case.state.tasks_of(app).filter(has_started).count() as u32) < entry.app.instances
}
