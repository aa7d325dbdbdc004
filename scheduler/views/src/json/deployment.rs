//! Marathon's deployment in `/v2/deployments`, and the deployment plan in events (marathon.md sections 1.6 and
//! 1.9).

use std::sync::Arc;

use api::{DeploymentInfo, EventPlan, PlanGroup, StepAction, StepInfo, WaitInfo};
use base::ids::AppId;
use base::time::Timestamp;
use diagnosis::reasons::with_override;
use diagnosis::waits::{QueueReports, Wait, WaitCause, deployment_waits};
use spec::app::App;
use state::agent_condition::ObservedConditions;
use state::{ActionKind, Deployment, DeploymentAction, State};

use super::app::readiness_of;
use super::shares::Standings;
use super::texts;
use crate::request::embed::FieldSet;

/// Describes a deployment as of `state`.
pub fn deployment_info(
    state: &State,
    deployment: &Deployment,
    reports: &QueueReports,
    standings: &Standings,
    agents: &ObservedConditions,
    fields: FieldSet,
    now: Timestamp,
) -> DeploymentInfo {
    let (current, pods) = (deployment.current_actions(), pods_of(deployment, fields));
    let (affected_pods, affected_apps): (Vec<_>, Vec<_>) =
        affected(deployment).into_iter().partition(|id| pods.binary_search(id).is_ok());
    let with_readiness = |action: &DeploymentAction| StepAction {
        readiness_check_results: Some(readiness_of(state, &action.app)),
        ..step_action(action, pods)
    };
    let waits = || {
        let waits = deployment_waits(state, deployment, reports, now).into_iter();
        waits.map(|wait| wait_info(state, wait.with_agent(state, agents, now), standings)).collect()
    };
    DeploymentInfo {
        id: deployment.id.to_string(),
        version: deployment.version,
        affected_apps: texts(affected_apps),
        affected_pods: texts(affected_pods),
        steps: steps(deployment, fields),
        current_actions: current.iter().map(with_readiness).collect(),
        current_step: if current.is_empty() { 0 } else { deployment.current_step + 1 },
        after: fields.extension(|| texts(deployment.after.iter())).unwrap_or_default(),
        reverts: fields.extension(|| deployment.reverts.as_ref().map(|other| other.id.to_string())).flatten(),
        total_steps: deployment.steps.len(),
        waits: fields.extension(waits),
    }
}

pub(super) fn wait_info(state: &State, wait: Wait, standings: &Standings) -> WaitInfo {
    let Wait { app, cause, reason, since, until, count, tasks, progress, advice, .. } = wait;
    WaitInfo {
        needs_person: advice.is_some(),
        advice: advice.map(|advice| with_override(state, app.as_str(), advice.to_string())),
        agent_problem: reason.agent_problem().map(ToString::to_string),
        check_failed: (cause == WaitCause::Health).then(|| reason.is_failed_check()),
        kept_unhealthy: reason.is_kept_unhealthy().then_some(true),
        app: app.to_string(),
        cause: cause.name().into(),
        count,
        progress: progress.map(String::from),
        reason: reason.to_string(),
        since,
        standing: standings.of_app(&app).filter(|_| cause == WaitCause::Placement).cloned(),
        tasks: texts(tasks),
        until,
    }
}

fn affected(deployment: &Deployment) -> Vec<&AppId> {
    let mut apps: Vec<&AppId> = deployment.actions().map(|action| &action.app).collect();
    apps.sort_unstable();
    apps.dedup();
    apps
}

/// Returns the pods of a deployment, unless they count as apps.
fn pods_of(deployment: &Deployment, fields: FieldSet) -> &[AppId] {
    if fields.is_extended() { &[] } else { &deployment.pods }
}

pub(super) fn steps(deployment: &Deployment, fields: FieldSet) -> Vec<StepInfo> {
    let pods = pods_of(deployment, fields);
    let actions = deployment.steps.iter().map(|step| step.actions.iter().map(|it| step_action(it, pods)));
    actions.map(|actions| StepInfo { actions: actions.collect() }).collect()
}

/// Describes the step that is in progress.
pub fn current_step(deployment: &Deployment, fields: FieldSet) -> StepInfo {
    let pods = pods_of(deployment, fields);
    StepInfo { actions: deployment.current_actions().iter().map(|it| step_action(it, pods)).collect() }
}

fn step_action(action: &DeploymentAction, pods: &[AppId]) -> StepAction {
    let (of_app, of_pod) = match action.kind {
        ActionKind::StartApplication => ("StartApplication", "StartPod"),
        ActionKind::StopApplication => ("StopApplication", "StopPod"),
        ActionKind::ScaleApplication => ("ScaleApplication", "ScalePod"),
        ActionKind::RestartApplication => ("RestartApplication", "RestartPod"),
    };
    let id = action.app.to_string();
    match pods.binary_search(&action.app).is_ok() {
        true => StepAction { action: of_pod.into(), pod: Some(id), ..StepAction::default() },
        false => StepAction { action: of_app.into(), app: id, ..StepAction::default() },
    }
}

/// Builds the plan of an event. Its lists of apps are empty; [`plan_apps`] returns their definitions.
pub fn event_plan(deployment: &Deployment, is_light: bool, fields: FieldSet) -> EventPlan {
    let (id, version) = (deployment.id.to_string(), deployment.version);
    let group = || (!is_light).then(|| PlanGroup { id: "/".to_owned(), version, ..PlanGroup::default() });
    EventPlan { id, version, steps: steps(deployment, fields), original: group(), target: group() }
}

/// Returns the definitions for each list of apps in [`event_plan`], in order.
pub fn plan_apps(state: &State, deployment: &Deployment, fields: FieldSet) -> Vec<Vec<Arc<App>>> {
    let before = deployment.originals.iter().filter_map(|(_, before)| Some(before.as_ref()?.app().clone()));
    let after = affected(deployment).into_iter().filter_map(|id| state.apps.get(id));
    let after = after.filter(|entry| !entry.is_removed).map(|entry| entry.app.clone());
    let is_app = |app: &Arc<App>| fields.counts_as_app(app);
    vec![before.filter(is_app).collect(), after.filter(is_app).collect()]
}
