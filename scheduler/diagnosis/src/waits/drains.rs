//! Explains drains of agents: why a task has not moved to another agent, that its end at the deadline leaves the app without a
//! replacement, and which cordoned or drained agent could take a task that waits.

use std::collections::BTreeMap;
use std::sync::Arc;

use planner::placement::{AgentIndex, PlanOptions, QueueReport, TaskDemand, place, placement_reason};
use spec::ids::{AgentId, AppId, TaskId};
use spec::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::feasibility::Reason;
use state::{
    Agent, AppPhase, Command, CommandEntry, Condition, Goal, Presence, Scheduling, SchedulingChange, State,
    Task, max_capacity, task_id_range,
};

use super::advice::{for_held_task, name_in_commands};
use super::{QueueReports, TASKS_NAMED_MAX, Wait, WaitCause, is_silent, machine_problem};

/// Returns why a task of a drained agent has not moved yet at `now`, if it is not about to.
pub fn stays_because(
    state: &State,
    task: &Task,
    reports: &QueueReports,
    agents: &ObservedConditions,
    now: Timestamp,
) -> Option<String> {
    obstacle(state, task, reports)
        .or_else(|| awaits_silent_agent(state, task, reports, agents, now))
        .or_else(|| cannot_end_first(state, task, agents))
}

/// Returns why a task of a drained agent goes on that has to end before the next one starts, if its agent cannot end it now.
fn cannot_end_first(state: &State, task: &Task, agents: &ObservedConditions) -> Option<String> {
    if !task.must_migrate() || task.goal != Goal::Running || !agents.cannot_end(task) {
        return None;
    }
    let definition = state.effective_definition(state.app_of(&task.id)?);
    let problem = machine_problem(state, task, WaitCause::End, agents)?;
    (max_capacity(&definition) <= definition.instances)
        .then(|| format!("it has to end before the next one starts, and cannot end now: {problem}"))
}

/// Returns for which silent agent a task of a drained one waits. The app has a task there that may be gone with its machine, so
/// that the control loop does not count on it (`control::migrate`).
pub fn awaits_silent_agent(
    state: &State,
    task: &Task,
    reports: &QueueReports,
    agents: &ObservedConditions,
    now: Timestamp,
) -> Option<String> {
    let is_waiting = |task: &Task| task.must_migrate() && task.goal == Goal::Running;
    let app = task.id.app().filter(|_| is_waiting(task))?;
    // Mostly all agents answer, and the rest takes longer.
    agents.silent_agents().next()?;
    let definition = state.effective_definition(state.app(app)?);
    let ends_first = max_capacity(&definition) <= definition.instances;
    let mut others = state.unsettled_tasks(app);
    others.retain(|other| !is_waiting(other));
    // While other tasks start or end, or an image is pulled for them, the drain goes on.
    let goes_on = reports.get(app).is_some_and(|report| report.pre_pull.is_some())
        || others.iter().any(|other| agents.silent_seconds(&other.agent).is_none());
    // If replacements start first, only a new task holds up the drain, which replaces no other one before it is available.
    if goes_on || !ends_first && others.is_empty() {
        return None;
    }
    let is_awaited = |id: &TaskId| {
        let staying = state.tasks.get(id).filter(|other| other.fills_instance() && !other.must_migrate());
        staying.is_some_and(|other| ends_first || !other.is_available())
    };
    let mut silent = agents.silent_agents().filter_map(|agent| state.agents.get(agent));
    let agent = silent.find(|agent| {
        agent.presence == Presence::NotLost && agent.tasks.range(task_id_range(app.clone())).any(is_awaited)
    })?;
    if obstacle(state, task, reports).is_some() {
        return None;
    }
    let (host, since) = (&agent.info.hostname, agents.silent_since(&agent.id, now)?);
    Some(format!(
        "it waits for agent {host}, which has another task of the app and has not answered since {since}, at most until \
         that agent is declared lost (`--agent-timeout`)"
    ))
}

/// Returns why a task of a drained agent cannot move now, apart from agents that do not answer.
fn obstacle(state: &State, task: &Task, reports: &QueueReports) -> Option<String> {
    if !task.is_migrating || task.goal != Goal::Running {
        return None;
    }
    if !task.must_migrate() {
        return Some("persistent volumes are on this agent".to_owned());
    }
    if task.is_unreachable() {
        let name = name_in_commands(state, state.agents.get(&task.agent)?);
        return Some(format!(
            "the agent is lost; if its machine is off, `clusterctl agents off {name}` starts the task elsewhere"
        ));
    }
    let Some(app) = task.id.app() else {
        return Some("it belongs to a run, which may end here".to_owned());
    };
    match state.phase(app) {
        AppPhase::Changing(_, deployment)
            if deployment.has_canaries(app) && !moves_beside_canaries(state, app) =>
        {
            return Some(format!("its canaries have to be promoted first: `clusterctl promote {app}`"));
        }
        AppPhase::Paused(deployment) if !state.feature_level().migrates_during_stops() => {
            return Some(format!("deployment {} has to end first", deployment.id));
        }
        _ => {}
    }
    let report = reports.get(app);
    if let Some(obstacle) = report.and_then(|report| report.pre_pull.as_ref()?.obstacle.clone()) {
        return Some(obstacle);
    }
    let mut others = state.agents.values().filter(|agent| agent.id != task.agent);
    let has_other = others.any(|agent| agent.presence == Presence::NotLost);
    let reason = report.and_then(|report| match has_other {
        // The drained agent is one of them, and what the others lack is the cause.
        true => placement_reason(state, report),
        false => Some("no other agent is connected".to_owned()),
    });
    if let Some(reason) = reason {
        return Some(format!("no agent takes its replacement: {reason}"));
    }
    // The next new task starts after a delay.
    let drained_at = state.agents.get(&task.agent)?.scheduling_since;
    let failure = state.app(app)?.failures.last()?;
    let is_of_replacement = failure.agent != task.agent && failure.at > drained_at;
    is_of_replacement.then(|| format!("a new task has failed on {}: {}", failure.host, failure.reason()))
}

/// Returns why a task that leaves a drained agent has not ended yet, if the agent cannot end it now: it does not answer, or its
/// disk or Docker does not.
pub fn ends_late_because(state: &State, task: &Task, agents: &ObservedConditions) -> Option<String> {
    if !task.is_migrating || task.condition != Condition::Killing {
        return None;
    }
    let agent = state.agents.get(&task.agent)?;
    if is_silent(agent, agents) {
        return Some(format!("the task is being ended; agent {} does not answer", agent.info.hostname));
    }
    // A disk that is only nearly full or slow keeps no task from ending.
    let problem = machine_problem(state, task, WaitCause::End, agents).filter(|_| agents.cannot_end(task))?;
    let advice = if agents.is_disk_silent(&agent.id) { for_held_task(state, task, agents) } else { None };
    let advice = advice.map_or_else(String::new, |advice| format!("; to do: {advice}"));
    Some(format!("the task is being ended; {problem}{advice}"))
}

/// Returns why new tasks of an app wait that are to replace those of drained agents, and since when; `None` if none do.
pub(super) fn replacement_wait(
    state: &State,
    app: &AppId,
    reports: &QueueReports,
) -> Option<(String, Timestamp)> {
    let since = reports.get(app)?.since;
    let mut unsettled = state.unsettled_tasks(app).into_iter();
    let reason = unsettled.find_map(|task| obstacle(state, task, reports))?;
    Some((format!("the task stays on a drained agent: {reason}"), since))
}

/// Returns why tasks would stay on an agent if it was drained now: for each of them its app or its run, with the reason. The drain
/// is applied to a copy of the state and the replacements are placed there, so [`obstacle`] decides it as during a real one.
pub fn stays_if_drained(state: &State, agent: &AgentId, options: PlanOptions<'_>) -> Vec<String> {
    let change = SchedulingChange::Drain { timeout_millis: None };
    let commands = vec![Command::SetScheduling { agent: agent.clone(), change }];
    let mut drained = state.clone();
    drained.apply(state.index + 1, CommandEntry { at: options.now, seed: options.seed, commands });
    let mut moving: BTreeMap<&AppId, u32> = BTreeMap::new();
    for task in drained.tasks_on(agent).filter(|task| task.must_migrate() && task.goal == Goal::Running) {
        if let Some(app) = task.id.app() {
            *moving.entry(app).or_default() += 1;
        }
    }
    let demand = |(id, count): (&AppId, u32)| Some(TaskDemand { app: drained.app(id)?.app.clone(), count });
    let demands: Vec<TaskDemand> = moving.into_iter().filter_map(demand).collect();
    let failures = place(&mut AgentIndex::default(), &drained, &demands, options).failures;
    // Some tasks of an app may find room where others do not.
    let mut placed: BTreeMap<AppId, u32> =
        failures.iter().map(|(app, failure)| (app.clone(), failure.placed)).collect();
    let reports = failures.into_iter().map(|(app, failure)| {
        let mut report = QueueReport::new(failure.at);
        report.add_failure(&failure);
        (app, Arc::new(report))
    });
    let reports: QueueReports = reports.collect();
    let stays = |task: &Arc<Task>| {
        let reason = obstacle(&drained, task, &reports)?;
        match task.id.app().and_then(|app| placed.get_mut(app)) {
            Some(left) if *left > 0 => {
                *left -= 1;
                None
            }
            _ => Some(format!("{}, since {reason}", task.id.instance.owner)),
        }
    };
    drained.tasks_on(agent).filter_map(stays).collect()
}

/// Whether tasks of an app move to other agents while its canaries wait for their promotion: their replacements run
/// already, or `upgradeStrategy` leaves room for some.
fn moves_beside_canaries(state: &State, app: &AppId) -> bool {
    state.app(app).is_some_and(|entry| {
        let staying = entry.task_summary.outdated - entry.task_summary.migrating_outdated;
        let is_replaced = staying >= state.effective_definition(entry).instances;
        state.feature_level().migrates_during_stops()
            && (is_replaced || state.allowed_placements(entry).count > 0)
    })
}

/// Returns when the drain of its agent ends a task that has not moved by then; `None` without a deadline.
pub fn drain_ends_at(state: &State, task: &Task) -> Option<Timestamp> {
    let Scheduling::Draining { deadline } = state.agents.get(&task.agent)?.scheduling else { return None };
    deadline.filter(|_| task.goal == Goal::Running && !task.is_unreachable())
}

/// Says what becomes of a task of an app whose agent is drained.
pub(super) fn drained_reason(state: &State, task: &Task) -> String {
    match (task.can_move(), drain_ends_at(state, task)) {
        (true, None) => "its agent is drained, and the task moves once another one can take it".to_owned(),
        (true, Some(at)) => {
            format!("its agent is drained: the task moves once another one can take it, or is ended at {at}")
        }
        (false, None) => "its agent is drained, and the task stays with its data".to_owned(),
        (false, Some(at)) => {
            format!("its agent is drained: the task is ended at {at}, since it cannot leave its data")
        }
    }
}

/// Returns the wait for the tasks of an app that drains end at their deadlines, if no others can take their places now.
pub fn drain_wait(state: &State, app: &AppId, reports: &QueueReports) -> Option<Wait> {
    let unsettled = state.unsettled_tasks(app).into_iter();
    let mut ended: Vec<(Timestamp, &Arc<Task>)> =
        unsettled.filter_map(|task| Some((drain_ends_at(state, task)?, task))).collect();
    ended.sort_by_key(|(at, _)| *at);
    let (at, first, reason) =
        ended.iter().find_map(|(at, task)| Some((*at, *task, obstacle(state, task, reports)?)))?;
    // The advice names their agent.
    ended.retain(|(_, task)| task.agent == first.agent);
    let agent = state.agents.get(&first.agent)?;
    Some(Wait {
        app: app.clone(),
        cause: WaitCause::Drain,
        reason: format!(
            "the drain of agent {} ends the task at {at}, without a replacement: {reason}",
            agent.info.hostname
        ),
        since: agent.scheduling_since,
        until: Some(at),
        count: ended.len(),
        tasks: ended.iter().take(TASKS_NAMED_MAX).map(|(_, task)| task.id.clone()).collect(),
        progress: None,
        advice: None,
    })
}

/// Returns an agent that takes no new task of the app only because it is cordoned or drained. While it still has one, the task that
/// waits takes the place of that one, and has to start elsewhere.
pub fn closed_agent<'s>(state: &'s State, app: &AppId, report: &QueueReport) -> Option<&'s Agent> {
    let lacks_nothing = report.sample.iter().filter(|unfit| unfit.reasons == [Reason::AgentMaintenance]);
    let mut agents = lacks_nothing.filter_map(|unfit| state.agents.get(&unfit.agent));
    let is_closed = |agent: &&Arc<Agent>| {
        agent.presence == Presence::NotLost
            && agent.scheduling != Scheduling::Eligible
            && agent.tasks.range(task_id_range(app.clone())).next().is_none()
    };
    agents.find(is_closed).map(AsRef::as_ref)
}
