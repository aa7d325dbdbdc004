//! Says why tasks of an app are missing: a launch delay after a failure, agents without room, or other apps that
//! its deployment starts first.

use planner::placement::placement_reason;
use spec::time::Timestamp;
use state::feasibility::CapacityShortfall;
use state::{AppEntry, AppPhase, Deployment, DeploymentAction, Presence, State};

use super::advice::is_infeasible;
use super::drains::closed_agent;
use super::port_obstacles::{PortObstacle, failure_reason};
use super::{QueueReports, WaitCause, step_waits, task_waits};

/// Maximum number of apps that are examined to find the one for which others wait. A step may have thousands, and as many
/// may wait for it.
const ACTIONS_EXAMINED_MAX: usize = 100;

/// Returns why missing tasks of an app are not placed, and until when, if that is known.
pub(super) fn pending_cause(
    state: &State,
    entry: &AppEntry,
    reports: &QueueReports,
    now: Timestamp,
) -> (WaitCause, String, Option<Timestamp>) {
    // An app that has never been fully deployed starts nothing before its turn.
    if entry.stable_version.is_none()
        && let AppPhase::Paused(deployment) = state.phase(&entry.app.id)
    {
        return (WaitCause::Dependency, paused_reason(state, deployment, reports, now), None);
    }
    if let Some(dependency) = state.awaited_dependency(entry) {
        return (WaitCause::Dependency, dependency_reason(state, dependency), None);
    }
    if let Some(until) = entry.delay.map(|delay| delay.until()).filter(|until| *until > now) {
        let failure = entry.failures.last();
        let failure =
            failure.map_or_else(|| "a task has ended".to_owned(), |last| failure_reason(state, last));
        let reason = format!("the next launch is delayed after a failure: {failure}");
        return (WaitCause::LaunchDelay, reason, Some(until));
    }
    if !state.agents.values().any(|agent| agent.presence == Presence::NotLost) {
        let advice = match state.agents.is_empty() {
            true => "`clusterctl agent --help` says how to run one",
            false => "`clusterctl agents` shows why",
        };
        return (WaitCause::Placement, format!("no agent is connected; {advice}"), None);
    }
    let report = reports.get(&entry.app.id);
    let obstacle = report.and_then(|report| PortObstacle::find(state, entry, report));
    let cause = match obstacle {
        Some(_) => WaitCause::Ports,
        None if report.is_some_and(|report| is_infeasible(state, entry, report, now)) => {
            WaitCause::Infeasible
        }
        None => WaitCause::Placement,
    };
    let reason = obstacle.and_then(PortObstacle::reason);
    let no_room = || {
        let (report, mut lacking) = (report?, placement_reason(state, report?)?);
        // Lost agents count, since they may come back.
        let agents = state.agents.values().map(|agent| &*agent.info);
        match CapacityShortfall::of(&[&*entry.app], agents) {
            // The reason has these numbers already.
            Some(CapacityShortfall::Task { .. }) if state.agents.len() == 1 => {}
            Some(shortfall) => lacking = format!("{lacking}; the app {shortfall}"),
            None => {}
        }
        Some(match closed_agent(state, &entry.app.id, report) {
            Some(agent) => {
                let closed = if agent.is_draining() { "drained" } else { "cordoned" };
                let reason = format!("agent {} could take the task, but is {closed}", agent.info.hostname);
                // The others may lack something else.
                match report.last_agents.processed {
                    1 => reason,
                    _ => format!("{reason}; {lacking}"),
                }
            }
            None => lacking,
        })
    };
    match reason.or_else(no_room) {
        Some(reason) => (cause, reason, None),
        None => (WaitCause::Start, "the task is about to be placed".to_owned(), None),
    }
}

fn paused_reason(state: &State, deployment: &Deployment, reports: &QueueReports, now: Timestamp) -> String {
    if let Some(failure) = &deployment.failure
        && let Some(app) = failure.task.app()
    {
        return format!("its deployment is stopped, since {app} has failed: {}", failure.reason());
    }
    let mut actions = deployment.current_actions().iter().take(ACTIONS_EXAMINED_MAX);
    let first_wait = |action: &DeploymentAction| {
        step_waits(state, deployment, &action.app, reports, now).min_by_key(|wait| wait.cause)
    };
    match actions.find_map(first_wait) {
        // This app may not depend on it.
        Some(wait) => format!(
            "{} has to run first, since each step of a deployment waits for all apps of the one before: {}",
            wait.app, wait.reason
        ),
        None => "other apps of its deployment start first".to_owned(),
    }
}

/// Says which app has to run first, and why it does not. That it waits for a further one is left out: there may be many in a row.
fn dependency_reason(state: &State, dependency: &AppEntry) -> String {
    let id = &dependency.app.id;
    let first = task_waits(state, id, false).into_iter().min_by_key(|wait| wait.cause);
    let failure = dependency.delay.and(dependency.failures.last());
    match first.map(|wait| wait.reason).or_else(|| failure.map(|failure| failure.reason().to_owned())) {
        Some(reason) => format!("{id} has to run first: {reason}"),
        None => format!("{id} has to run first"),
    }
}
