//! Marathon's deployment in `/v2/deployments`, and the deployment plan in events (marathon.md sections 1.6 and
//! 1.9).

use std::sync::Arc;

use diagnosis::waits::{QueueReports, Wait, WaitCause, deployment_waits};
use serde::Serialize;
use serde_json::{Value, json};
use spec::app::App;
use spec::ids::{AppId, TaskId};
use spec::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::{ActionKind, Deployment, DeploymentAction, DeploymentStep, State};

use super::app::{ReadinessResult, readiness_of};
use super::event::EventFormat;
use crate::responses::query::FieldSet;

/// One running deployment. Fields that Marathon does not have are `None` unless they are asked for.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeploymentJson<'s> {
    id: String,
    version: Timestamp,
    affected_apps: Vec<&'s AppId>,
    affected_pods: [(); 0],
    steps: Vec<StepJson<'s>>,
    current_actions: Vec<CurrentAction<'s>>,
    current_step: usize,
    /// Ids of the deployments that have to end before this one goes on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    after: Vec<String>,
    /// Id of the deployment that this one reverts.
    #[serde(skip_serializing_if = "Option::is_none")]
    reverts: Option<String>,
    total_steps: usize,
    /// What the deployment waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits: Option<Vec<WaitJson>>,
}

/// One cause for which a deployment waits, or for which an app is not as it should be.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WaitJson {
    /// What a person has to do, if the wait does not end by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    advice: Option<String>,
    app: AppId,
    cause: &'static str,
    /// Number of tasks that are missing or not as they must be.
    count: usize,
    /// Whether the wait ends only if a person does something.
    needs_person: bool,
    /// What an agent says about the launch of a task, such as the progress of an image.
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<Box<str>>,
    reason: String,
    since: Timestamp,
    /// Some of the tasks.
    tasks: Vec<TaskId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    until: Option<Timestamp>,
}

impl From<Wait> for WaitJson {
    fn from(wait: Wait) -> Self {
        let Wait { app, cause, reason, since, until, count, tasks, progress, advice } = wait;
        let (cause, needs_person) = (cause_name(cause), advice.is_some());
        Self { advice, app, cause, count, needs_person, progress, reason, since, tasks, until }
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

#[derive(Debug, Serialize)]
struct StepJson<'s> {
    actions: Vec<ActionJson<'s>>,
}

#[derive(Debug, Serialize)]
struct ActionJson<'s> {
    action: &'static str,
    app: &'s AppId,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct CurrentAction<'s> {
    action: &'static str,
    app: &'s AppId,
    readiness_check_results: Vec<ReadinessResult<'s>>,
}

impl<'s> DeploymentJson<'s> {
    /// Builds the JSON of a deployment as of `state`. The current step counts from 1; 0 means that no step
    /// has begun.
    pub fn of(
        state: &'s State,
        deployment: &'s Deployment,
        reports: &QueueReports,
        agents: &ObservedConditions,
        fields: FieldSet,
        now: Timestamp,
    ) -> Self {
        let current = deployment.current_actions();
        let waits = || {
            let waits = deployment_waits(state, deployment, reports, now).into_iter();
            waits.map(|wait| WaitJson::from(wait.with_agent(state, agents, now))).collect()
        };
        let after = fields.extension(|| deployment.after.iter().map(ToString::to_string).collect());
        let reverts = fields.extension(|| deployment.reverts.as_ref().map(|other| other.id.to_string()));
        Self {
            id: deployment.id.to_string(),
            version: deployment.version,
            affected_apps: affected(deployment),
            affected_pods: [],
            steps: deployment.steps.iter().map(to_step_json).collect(),
            current_actions: current.iter().map(|action| current_action(state, action)).collect(),
            current_step: if current.is_empty() { 0 } else { deployment.current_step + 1 },
            after: after.unwrap_or_default(),
            reverts: reverts.flatten(),
            total_steps: deployment.steps.len(),
            waits: fields.extension(waits),
        }
    }
}

fn affected(deployment: &Deployment) -> Vec<&AppId> {
    let mut apps: Vec<&AppId> = deployment.actions().map(|action| &action.app).collect();
    apps.sort_unstable();
    apps.dedup();
    apps
}

fn to_step_json(step: &DeploymentStep) -> StepJson<'_> {
    let to_json = |action| ActionJson { action: action_name(action), app: &action.app };
    StepJson { actions: step.actions.iter().map(to_json).collect() }
}

fn current_action<'s>(state: &'s State, action: &'s DeploymentAction) -> CurrentAction<'s> {
    CurrentAction {
        action: action_name(action),
        app: &action.app,
        readiness_check_results: readiness_of(state, &action.app),
    }
}

fn action_name(action: &DeploymentAction) -> &'static str {
    match action.kind {
        ActionKind::StartApplication => "StartApplication",
        ActionKind::StopApplication => "StopApplication",
        ActionKind::ScaleApplication => "ScaleApplication",
        ActionKind::RestartApplication => "RestartApplication",
    }
}

/// Builds `{"actions": [...]}`, the `currentStep` of deployment events.
pub(crate) fn step_json(actions: &[DeploymentAction]) -> Value {
    let actions: Vec<Value> =
        actions.iter().map(|action| json!({"action": action_name(action), "app": action.app})).collect();
    json!({ "actions": actions })
}

/// Builds the plan of an event, Marathon's `{id, version, steps}`. Unless a light one is asked for, it also
/// has the affected apps before (`original`) and after the deployment (`target`), as in Marathon:
/// marathon-python fails on a plan without them. [`plan_apps`] returns the definitions, which are left out here.
pub(crate) fn plan_json(deployment: &Deployment, format: EventFormat) -> Value {
    let steps: Vec<Value> = deployment.steps.iter().map(|step| step_json(&step.actions)).collect();
    let mut plan = json!({
        "id": deployment.id.to_string(),
        "version": deployment.version,
        "steps": steps,
    });
    if !format.light {
        let group = json!({
            "id": "/", "apps": [], "groups": [], "pods": [], "dependencies": [], "version": deployment.version,
        });
        plan["original"] = group.clone();
        plan["target"] = group;
    }
    plan
}

/// Returns the definitions for each list of apps in [`plan_json`], in order.
pub(crate) fn plan_apps(state: &State, deployment: &Deployment, format: EventFormat) -> Vec<Vec<Arc<App>>> {
    if format.light {
        return Vec::new();
    }
    let before = deployment.originals.iter().filter_map(|(_, before)| Some(before.as_ref()?.app().clone()));
    let after = affected(deployment).into_iter().filter_map(|id| state.apps.get(id));
    let after = after.filter(|entry| !entry.is_removed).map(|entry| entry.app.clone());
    vec![before.collect(), after.collect()]
}
