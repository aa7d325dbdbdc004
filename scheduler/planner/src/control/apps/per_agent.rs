//! Keeps one task of an app on every agent that should have one (`perAgent`).
//!
//! - A task is replaced by ending it: the next one starts on the same agent when it is gone. `minimumHealthCapacity` says on how
//!   many agents that happens at a time, and it is at least one.
//! - An agent that cannot take the new task keeps its old one, and no deployment waits for it. Once the new definition is the
//!   stable one, that task is replaced as soon as the agent can take the next one. A release that fits on no agent fails.
//! - The task of a drained agent ends after all tasks of other kinds. That of a lost agent is kept (`failing_tasks`).

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::AgentId;
use spec::app::App;
use state::feasibility::Reason;
use state::{
    ActionKind, Agent, AppEntry, AppPhase, Command, Goal, KillReason, Presence, Task,
    healthy_tasks_left_by_strategy,
};

use super::app_view::AppView;
use crate::control::actions::AppActions;
use crate::control::{RECHECK_MILLIS, apps::releases};

/// Time after which an agent is checked again that has no room for a new task in place of its old one.
const MISFIT_RETRY_MILLIS: u64 = 10_000;

/// The tasks of the app on one agent. There are several only while the app becomes one that runs on every agent.
struct AgentTasks<'a> {
    agent: &'a Agent,
    tasks: Vec<&'a Arc<Task>>,
}

/// How far the agents are that should have a task.
#[derive(Default)]
struct AgentProgress<'a> {
    /// Number of those whose task is missing, starts, is watched or ends.
    unavailable: usize,
    /// Whether old tasks wait for their turn.
    has_waiting: bool,
    /// Whether an agent has a task of the new definition.
    has_new: bool,
    /// An agent that keeps its old task because it lacks something for the new one.
    misfit: Option<(&'a Agent, Reason)>,
}

/// Decides what an app needs whose tasks are started from the definition `app`.
pub(in crate::control) fn decide(view: &AppView<'_>, entry: &AppEntry, app: &App, actions: &mut AppActions) {
    let (replaces, restart) = match view.phase {
        AppPhase::Paused(deployment) if releases::revert(view, &entry.app, deployment, actions) => return,
        AppPhase::Paused(_) => (false, None),
        AppPhase::Changing(ActionKind::RestartApplication, deployment) => (true, Some(deployment)),
        _ => (entry.has_stable_config(), None),
    };
    if let Some(deployment) = restart {
        if releases::has_earlier_delay(view, deployment) {
            actions.reset_delay = Some(app.id.clone());
            return;
        }
        actions.command = releases::late_failure(view, app, deployment)
            .or_else(|| releases::closed_port(view, app, actions));
        if actions.command.is_some() {
            return;
        }
    }
    let mut by_agent: BTreeMap<&AgentId, Vec<&Arc<Task>>> = BTreeMap::new();
    view.state.tasks_of(view.id).for_each(|task| by_agent.entry(&task.agent).or_default().push(task));
    let wanted = view.state.agents_for(app).into_iter().filter_map(|id| view.state.agents.get(&id));
    let wanted =
        wanted.map(|agent| AgentTasks { agent, tasks: by_agent.remove(&agent.id).unwrap_or_default() });
    let progress = advance(view, entry, app, wanted.collect(), replaces, actions);
    let is_paused = matches!(view.phase, AppPhase::Paused(_));
    if is_paused && entry.stable_version.is_none() {
        // A new app starts nothing before its turn.
        actions.to_place = 0;
    }
    actions.is_done = progress.unavailable == 0 && !progress.has_waiting;
    let is_release = restart.is_some_and(|it| it.release(view.id).is_some() && it.reverts.is_none());
    if let Some((agent, reason)) =
        progress.misfit.filter(|_| is_release && actions.is_done && !progress.has_new)
    {
        let message = format!("the new definition fits on no agent: {}", reason.text());
        let (app, version, agent) = (app.id.clone(), app.version, agent.id.clone());
        actions.command = Some(Command::FailRelease { app, version, agent, message });
        actions.is_done = false;
    }
    // While a release may still fail, agents that only the old definition wants keep their tasks.
    let keeps_others = is_paused || restart.is_some() && !actions.is_done;
    for task in by_agent.into_values().flatten() {
        let Some(agent) = view.state.agents.get(&task.agent) else { continue };
        let reason = if agent.presence == Presence::Lost {
            (replaces && task.is_outdated(app)).then_some(KillReason::Outdated)
        } else if agent.is_draining() {
            let is_last = || view.state.tasks_on(&agent.id).all(|other| other.app.per_agent);
            (!task.app.per_agent || is_last()).then_some(KillReason::Drained)
        } else {
            actions.is_done = false;
            (!keeps_others).then_some(KillReason::Surplus)
        };
        let reason = reason.filter(|_| task.goal != Goal::Decommissioned);
        actions.decommission.extend(reason.map(|reason| (task.id.clone(), reason)));
    }
}

/// Has the missing tasks of these agents placed and, if it `replaces` them, ends as many old ones as may end now.
fn advance<'a>(
    view: &AppView<'_>,
    entry: &AppEntry,
    app: &App,
    agents: Vec<AgentTasks<'a>>,
    replaces: bool,
    actions: &mut AppActions,
) -> AgentProgress<'a> {
    let (misfit_on, mut progress) = (view.state.misfits(app), AgentProgress::default());
    let condition = |agent: &Agent| view.conditions.get(&agent.id);
    let is_silent = |agent: &Agent| condition(agent).is_some_and(|it| it.is_silent_or_disconnected());
    let is_closed =
        |agent: &Agent| condition(agent).is_some_and(|it| it.reason_against(app.runtime()).is_some());
    let is_old = |task: &&&Arc<Task>| replaces && task.is_wanted_but_outdated(app);
    let mut old = Vec::new();
    for one in agents {
        let AgentTasks { agent, tasks } = &one;
        progress.has_new |= tasks.iter().any(|task| !task.is_outdated(app));
        if tasks.is_empty() {
            actions.to_place += 1;
            let finds_no_place = || view.found_no_resources || is_closed(agent) || misfit_on(agent).is_some();
            progress.unavailable += usize::from(is_silent(agent) || !finds_no_place());
        } else if tasks.iter().any(|task| is_old(&task)) {
            old.push(one);
        } else {
            progress.unavailable += usize::from(!tasks.iter().all(|task| task.is_available()));
        }
    }
    let unavailable_max = (entry.app.instances - healthy_tasks_left_by_strategy(&entry.app)).max(1) as usize;
    let delayed_until = entry.delay.map(|delay| view.delayed_until(delay)).filter(|until| *until > view.now);
    // The end of tasks that do not serve costs nothing, so they come first and need not wait for others.
    let serves = |one: &AgentTasks<'_>| one.tasks.iter().filter(is_old).any(|task| task.is_serving());
    old.sort_by_key(serves);
    for one in &old {
        if delayed_until.is_some() || serves(one) && progress.unavailable >= unavailable_max {
            delayed_until.into_iter().for_each(|until| actions.set_due(until));
            progress.has_waiting = true;
            break;
        }
        if is_silent(one.agent) || one.tasks.iter().any(|task| task.is_unreachable()) {
            actions.set_due(view.now.plus_millis(RECHECK_MILLIS));
            progress.unavailable += 1;
        } else if let Some(reason) =
            is_closed(one.agent).then_some(Reason::AgentMaintenance).or_else(|| misfit_on(one.agent))
        {
            actions.set_due(view.now.plus_millis(MISFIT_RETRY_MILLIS));
            if reason != Reason::AgentMaintenance {
                progress.misfit = Some((one.agent, reason));
            }
        } else {
            let ended = one.tasks.iter().filter(is_old);
            actions.decommission.extend(ended.map(|task| (task.id.clone(), KillReason::Outdated)));
            progress.unavailable += 1;
        }
    }
    progress
}
