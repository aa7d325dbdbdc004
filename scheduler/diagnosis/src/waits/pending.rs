//! Says why tasks of an app are missing: a launch delay after a failure, agents without room, or other apps that
//! its deployment starts first.

use base::ids::AppId;
use base::time::Timestamp;
use planner::placement::placement_reason;
use spec::app::App;
use state::feasibility::CapacityShortfall;
use state::{AllowedPlacements, AppEntry, AppPhase, Deployment, DeploymentAction, Presence, State};

use super::advice::{self, is_infeasible};
use super::apps::step_waits;
use super::drains::closed_agent;
use super::per_agent::missing_on_agents;
use super::port_obstacles::{PortObstacle, failure_reason};
use super::room_holders::{blocked_by_old_tasks, is_room_kept};
use super::tasks::{data_reason, task_waits};
use super::wait::{QueueReports, Wait, WaitCause};
use crate::reasons::{Advice, WaitReason};

/// Maximum number of apps that are examined to find the one for which others wait. A step may have thousands, and as many
/// may wait for it.
const ACTIONS_EXAMINED_MAX: usize = 100;

/// Returns the waits for tasks that are wanted and not placed yet: one for lost agents that have their data, one for anything
/// else.
pub(super) fn missing(state: &State, entry: &AppEntry, reports: &QueueReports, now: Timestamp) -> Vec<Wait> {
    let id = &entry.app.id;
    let AllowedPlacements { definition, count: allowed } = state.allowed_placements(entry);
    let summary = entry.task_summary;
    // Without a deployment outdated tasks fill their instances.
    let count = match state.phase(id) {
        AppPhase::Maintained if !definition.per_agent => {
            allowed.min(entry.app.instances.saturating_sub(summary.total - summary.surplus))
        }
        _ => allowed,
    } as usize;
    if count == 0 {
        return Vec::new();
    }
    if let Some(wait) = for_shared_volume(state, &definition) {
        return vec![Wait { count, ..wait }];
    }
    let data = lost_data(state, id, count);
    let count = count - data.as_ref().map_or(0, |wait| wait.count);
    let held = held_data(state, id, count);
    let count = count - held.as_ref().map_or(0, |wait| wait.count);
    let others = (count > 0).then(|| {
        let (mut cause, mut reason, until) = pending_cause(state, entry, reports, now);
        let (report, mut advice) = (reports.get(id), None);
        if definition.per_agent && !matches!(cause, WaitCause::Dependency | WaitCause::LaunchDelay) {
            if let Some(wait) = missing_on_agents(state, &definition, report.map(AsRef::as_ref)) {
                return wait;
            }
        } else if cause == WaitCause::Placement
            && let Some(report) = report
            && report.obstacle.is_none()
            && let Some(deployment) = blocked_by_old_tasks(state, entry)
        {
            if is_room_kept(state, entry, report) {
                cause = WaitCause::Infeasible;
            }
            if cause == WaitCause::Infeasible || advice::has_lacked_room(report, now) {
                reason = WaitReason::OldTasksHaveRoom(reason.into());
                advice = Some(advice::for_old_tasks(entry, report, deployment));
            }
        }
        let since = report.map_or(entry.app.version, |report| report.since);
        Wait { until, count, advice, ..Wait::new(id, cause, reason, since) }
    });
    data.into_iter().chain(held).chain(others).collect()
}

/// Returns the wait for a shared volume that a transfer holds, or whose agent is lost.
fn for_shared_volume(state: &State, app: &App) -> Option<Wait> {
    state.shared_claims(app).find_map(|claim| {
        if let Some(held) = claim.copies.transfer.as_ref().filter(|transfer| transfer.is_held) {
            return Some(Wait::new(
                &app.id,
                WaitCause::Start,
                WaitReason::VolumesHeld(held.kind),
                held.began_at,
            ));
        }
        let lost = state.agents.get(&claim.agent).filter(|agent| agent.presence == Presence::Lost)?;
        let wait = Wait::new(&app.id, WaitCause::Data, data_reason(state, &lost.id), lost.presence_since);
        let unsaved = Advice::SharedData(claim.shared_id()?.to_owned());
        Some(Wait { advice: super::advice::for_saved_volume(state, claim).or(Some(unsaved)), ..wait })
    })
}

/// Returns the wait of instances that have failed for good, unless their stopped deployment says that.
pub(super) fn failed_instances(state: &State, entry: &AppEntry) -> Option<Wait> {
    let (id, count) = (&entry.app.id, entry.finished().failed.min(entry.app.instances) as usize);
    let is_told = state.deployment_of(id).is_some_and(|deployment| deployment.is_stopped());
    let last = entry.failures.last().filter(|_| count > 0 && !is_told)?;
    let reason = WaitReason::NotRestarted { app: id.clone(), failure: failure_reason(state, last) };
    Some(Wait { count, ..Wait::new(id, WaitCause::LaunchDelay, reason, last.at) })
}

/// Returns the wait of missing tasks whose volumes a backup, a restore or a move holds.
fn held_data(state: &State, app: &AppId, missing: usize) -> Option<Wait> {
    let claims = state.idle_claims(app);
    let held: Vec<_> = claims.iter().take(missing).filter(|claim| claim.is_held()).collect();
    let (kind, since) = (held.first()?.copies.transfer.as_ref()?.kind, held.first()?.used_at);
    Some(Wait { count: held.len(), ..Wait::new(app, WaitCause::Start, WaitReason::VolumesHeld(kind), since) })
}

/// Returns the wait of missing tasks for lost agents that have their data, given the number of all missing tasks.
fn lost_data(state: &State, app: &AppId, missing: usize) -> Option<Wait> {
    let claims = state.idle_claims(app);
    let agents = claims.iter().filter_map(|claim| Some((claim, state.agents.get(&claim.agent)?)));
    let lost: Vec<_> = agents.filter(|(_, agent)| agent.presence == Presence::Lost).collect();
    // Other tasks can start where their data is.
    let count = missing.saturating_sub(claims.len() - lost.len()).min(lost.len());
    let (claim, agent) = lost.into_iter().min_by_key(|(_, agent)| agent.presence_since)?;
    (count > 0).then(|| Wait {
        count,
        advice: Some(advice::for_lost_data(state, &claim.agent, &claim.task)),
        ..Wait::new(app, WaitCause::Data, data_reason(state, &agent.id), agent.presence_since)
    })
}

/// Returns why missing tasks of an app are not placed, and until when, if that is known.
fn pending_cause(
    state: &State,
    entry: &AppEntry,
    reports: &QueueReports,
    now: Timestamp,
) -> (WaitCause, WaitReason, Option<Timestamp>) {
    // An app that has never been fully deployed starts nothing before its turn.
    if entry.stable_version.is_none()
        && let AppPhase::Paused(deployment) = state.phase(&entry.app.id)
    {
        let unmet = state.unmet_dependency(entry).map(|dependency| dependency_reason(state, dependency));
        let reason = unmet.unwrap_or_else(|| paused_reason(state, deployment, reports, now));
        return (WaitCause::Dependency, reason, None);
    }
    if let Some(dependency) = state.awaited_dependency(entry) {
        return (WaitCause::Dependency, dependency_reason(state, dependency), None);
    }
    if let Some(peer) = state.stopping_peer(&entry.app) {
        return (WaitCause::End, WaitReason::PeerStops(peer.clone()), None);
    }
    if let Some(until) = entry.delay.map(|delay| delay.until()).filter(|until| *until > now) {
        let failure = entry.failures.last().map(|last| failure_reason(state, last));
        let reason = failure.map_or(WaitReason::Delayed, WaitReason::DelayedAfter);
        return (WaitCause::LaunchDelay, reason, Some(until));
    }
    if !state.agents.values().any(|agent| agent.presence == Presence::NotLost) {
        let reason = if state.agents.is_empty() { WaitReason::NoAgents } else { WaitReason::AllAgentsLost };
        return (WaitCause::Placement, reason, None);
    }
    let report = reports.get(&entry.app.id);
    // Over a maximum the agents don't matter, and what they lack now may be held by tasks that are being evicted.
    if let Some(reason) = report.and_then(|report| report.obstacle.clone()) {
        return (WaitCause::Placement, WaitReason::Unplaced { reason, shortfall: None }, None);
    }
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
        let (report, reason) = (report?, placement_reason(state, report?)?);
        // Lost agents count, since they may come back.
        let agents = state.agents.values().map(|agent| &*agent.info);
        let shortfall = CapacityShortfall::of(&[&*entry.app], agents);
        // The reason has these numbers already.
        let shortfall =
            shortfall.filter(|it| state.agents.len() > 1 || !matches!(it, CapacityShortfall::Task { .. }));
        let lacking = WaitReason::Unplaced { reason, shortfall };
        Some(match closed_agent(state, &entry.app.id, report) {
            Some(agent) => WaitReason::AgentClosed {
                host: agent.info.hostname.clone(),
                is_draining: agent.is_draining(),
                // The others may lack something else.
                others: (report.last_agents.processed != 1).then(|| lacking.into()),
            },
            None => lacking,
        })
    };
    match reason.or_else(no_room) {
        Some(reason) => (cause, reason, None),
        None => (WaitCause::Start, WaitReason::AboutToBePlaced, None),
    }
}

fn paused_reason(
    state: &State,
    deployment: &Deployment,
    reports: &QueueReports,
    now: Timestamp,
) -> WaitReason {
    if let Some(failure) = &deployment.failure
        && let Some(app) = failure.task.app()
    {
        return WaitReason::OtherAppFailed { app: app.clone(), failure: failure.reason().to_owned() };
    }
    let mut actions = deployment.current_actions().iter().take(ACTIONS_EXAMINED_MAX);
    let first_wait = |action: &DeploymentAction| {
        step_waits(state, deployment, &action.app, reports, now).min_by_key(|wait| wait.cause)
    };
    match actions.find_map(first_wait) {
        // This app may not depend on it.
        Some(wait) => WaitReason::AfterStep(wait.app, wait.reason.into()),
        None => WaitReason::AfterOthers,
    }
}

/// Returns what the update of an app waits for, if its `dependencyConditions` do not hold.
pub(super) fn condition_wait(state: &State, entry: &AppEntry) -> Option<Wait> {
    let dependency = state.unmet_dependency(entry).filter(|_| entry.stable_version.is_some())?;
    let since = state.deployment_of(&entry.app.id)?.version;
    Some(Wait::new(&entry.app.id, WaitCause::Dependency, dependency_reason(state, dependency), since))
}

/// Says which app has to run first, and why it does not. That it waits for a further one is left out: there may be many in a row.
fn dependency_reason(state: &State, dependency: &AppEntry) -> WaitReason {
    let id = &dependency.app.id;
    let first = task_waits(state, id, false).into_iter().min_by_key(|wait| wait.cause);
    let failure = dependency.delay.and(dependency.failures.last());
    let failed = || failure.map(|failure| WaitReason::Failed { failure: failure.reason().to_owned() });
    WaitReason::Dependency {
        app: id.clone(),
        reason: first.map(|wait| wait.reason).or_else(failed).map(Box::new),
    }
}
