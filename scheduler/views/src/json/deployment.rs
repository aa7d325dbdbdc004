//! Marathon's deployment in `/v2/deployments`, and the deployment plan in events (marathon.md sections 1.6 and
//! 1.9).

use std::sync::Arc;

use api::{DeploymentInfo, EventPlan, PlanGroup, StepAction, StepInfo, WaitInfo};
use diagnosis::waits::{QueueReports, Wait, WaitCause, deployment_waits};
use spec::app::App;
use spec::ids::AppId;
use spec::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::{ActionKind, Deployment, DeploymentAction, State};

use super::app::readiness_of;
use super::texts;
use crate::request::embed::FieldSet;

/// Describes a deployment as of `state`.
pub fn deployment_info(
    state: &State,
    deployment: &Deployment,
    reports: &QueueReports,
    agents: &ObservedConditions,
    fields: FieldSet,
    now: Timestamp,
) -> DeploymentInfo {
    let current = deployment.current_actions();
    let with_readiness = |action: &DeploymentAction| StepAction {
        readiness_check_results: Some(readiness_of(state, &action.app)),
        ..step_action(action)
    };
    let waits = || {
        let waits = deployment_waits(state, deployment, reports, now).into_iter();
        waits.map(|wait| wait_info(wait.with_agent(state, agents, now))).collect()
    };
    DeploymentInfo {
        id: deployment.id.to_string(),
        version: deployment.version,
        affected_apps: texts(affected(deployment)),
        affected_pods: [],
        steps: steps(deployment),
        current_actions: current.iter().map(with_readiness).collect(),
        current_step: if current.is_empty() { 0 } else { deployment.current_step + 1 },
        after: fields.extension(|| texts(deployment.after.iter())).unwrap_or_default(),
        reverts: fields.extension(|| deployment.reverts.as_ref().map(|other| other.id.to_string())).flatten(),
        total_steps: deployment.steps.len(),
        waits: fields.extension(waits),
    }
}

pub(super) fn wait_info(wait: Wait) -> WaitInfo {
    let Wait { app, cause, reason, since, until, count, tasks, progress, advice, .. } = wait;
    WaitInfo {
        needs_person: advice.is_some(),
        advice: advice.map(|advice| advice.to_string()),
        agent_problem: reason.agent_problem().map(ToString::to_string),
        check_failed: (cause == WaitCause::Health).then(|| reason.is_failed_check()),
        app: app.to_string(),
        cause: cause_name(cause).into(),
        count,
        progress: progress.map(String::from),
        reason: reason.to_string(),
        since,
        tasks: texts(tasks),
        until,
    }
}

fn cause_name(cause: WaitCause) -> &'static str {
    match cause {
        WaitCause::Failure => "failure",
        WaitCause::Promotion => "promotion",
        WaitCause::OldDefinition => "oldDefinition",
        WaitCause::Data => "data",
        WaitCause::Drain => "drain",
        WaitCause::Placement => "placement",
        WaitCause::Infeasible => "infeasible",
        WaitCause::Ports => "ports",
        WaitCause::LaunchDelay => "launchDelay",
        WaitCause::Dependency => "dependency",
        WaitCause::Start => "start",
        WaitCause::Health => "health",
        WaitCause::Readiness => "readiness",
        WaitCause::Watch => "watch",
        WaitCause::End => "end",
        WaitCause::OldTask => "oldTask",
        WaitCause::Outdated => "outdated",
    }
}

fn affected(deployment: &Deployment) -> Vec<&AppId> {
    let mut apps: Vec<&AppId> = deployment.actions().map(|action| &action.app).collect();
    apps.sort_unstable();
    apps.dedup();
    apps
}

pub(super) fn steps(deployment: &Deployment) -> Vec<StepInfo> {
    deployment.steps.iter().map(|step| step_info(&step.actions)).collect()
}

/// Describes the step with these actions.
pub fn step_info(actions: &[DeploymentAction]) -> StepInfo {
    StepInfo { actions: actions.iter().map(step_action).collect() }
}

fn step_action(action: &DeploymentAction) -> StepAction {
    let name = match action.kind {
        ActionKind::StartApplication => "StartApplication",
        ActionKind::StopApplication => "StopApplication",
        ActionKind::ScaleApplication => "ScaleApplication",
        ActionKind::RestartApplication => "RestartApplication",
    };
    StepAction { action: name.into(), app: action.app.to_string(), readiness_check_results: None }
}

/// Builds the plan of an event. Its lists of apps are empty; [`plan_apps`] returns their definitions.
pub fn event_plan(deployment: &Deployment, is_light: bool) -> EventPlan {
    let (id, version) = (deployment.id.to_string(), deployment.version);
    let group = || (!is_light).then(|| PlanGroup { id: "/".to_owned(), version, ..PlanGroup::default() });
    EventPlan { id, version, steps: steps(deployment), original: group(), target: group() }
}

/// Returns the definitions for each list of apps in [`event_plan`], in order.
pub fn plan_apps(state: &State, deployment: &Deployment) -> Vec<Vec<Arc<App>>> {
    let before = deployment.originals.iter().filter_map(|(_, before)| Some(before.as_ref()?.app().clone()));
    let after = affected(deployment).into_iter().filter_map(|id| state.apps.get(id));
    let after = after.filter(|entry| !entry.is_removed).map(|entry| entry.app.clone());
    vec![before.collect(), after.collect()]
}
