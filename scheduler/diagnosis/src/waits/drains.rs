//! Explains drains of agents: why a task has not moved to another agent, that its end at the deadline leaves the app without a
//! replacement, and which cordoned or drained agent could take a task that waits.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AgentId, AppId, Owner, TaskId};
use base::time::Timestamp;
use planner::placement::{AgentIndex, PlanOptions, QueueReport, TaskDemand, place, placement_reason};
use state::agent_condition::ObservedConditions;
use state::feasibility::Reason;
use state::{
    Agent, AppPhase, Command, CommandEntry, Condition, Goal, Presence, Scheduling, SchedulingChange, State,
    Task, max_capacity, task_id_range,
};

use super::advice::for_held_task;
use super::wait::{QueueReports, Wait, WaitCause, is_silent, machine_problem};
use crate::reasons::{AgentProblem, NamedAgent, StayReason, SuggestedCommand, WaitReason};

/// Returns why a task of a drained agent has not moved yet at `now`, if it is not about to.
pub fn stays_because(
    state: &State,
    task: &Task,
    reports: &QueueReports,
    agents: &ObservedConditions,
    now: Timestamp,
) -> Option<StayReason> {
    let needed = state.majority_needing(task, |other| agents.silent_seconds(&other.agent).is_some());
    needed
        .filter(|_| task.is_migrating)
        .map(StayReason::NeededMember)
        .or_else(|| obstacle(state, task, reports))
        .or_else(|| awaits_silent_agent(state, task, reports, agents, now))
        .or_else(|| cannot_end_first(state, task, agents))
}

/// Returns why a task of a drained agent goes on that has to end before the next one starts, if its agent cannot end it now.
fn cannot_end_first(state: &State, task: &Task, agents: &ObservedConditions) -> Option<StayReason> {
    if !task.must_migrate() || task.goal != Goal::Running || !agents.cannot_end(task) {
        return None;
    }
    let definition = state.effective_definition(state.app_of(&task.id)?);
    let problem = machine_problem(state, task, WaitCause::End, agents)?;
    (max_capacity(&definition) <= definition.instances).then_some(StayReason::CannotEnd(problem))
}

/// Returns for which silent agent a task of a drained one waits. The app has a task there that may be gone with its machine, so
/// that the control loop does not count on it (`control::migrate`).
pub fn awaits_silent_agent(
    state: &State,
    task: &Task,
    reports: &QueueReports,
    agents: &ObservedConditions,
    now: Timestamp,
) -> Option<StayReason> {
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
    Some(StayReason::SilentAgent {
        host: agent.info.hostname.clone(),
        since: agents.silent_since(&agent.id, now)?,
    })
}

/// Returns why a task of a drained agent cannot move now, apart from agents that do not answer.
fn obstacle(state: &State, task: &Task, reports: &QueueReports) -> Option<StayReason> {
    if !task.is_migrating || task.goal != Goal::Running || task.app.per_agent {
        return None;
    }
    if !task.must_migrate() {
        let others = state.majority_of(&task.app.id, |other| other.id == task.id);
        let reason = if others.is_some_and(state::Majority::holds) {
            StayReason::SpareMember
        } else {
            StayReason::Volumes
        };
        return (!moves_with_volumes(state, task)).then_some(reason);
    }
    if task.is_unreachable() {
        let agent = NamedAgent::of(state, state.agents.get(&task.agent)?);
        return Some(StayReason::AgentLost(SuggestedCommand::Off(agent)));
    }
    let Some(app) = task.id.app() else {
        return Some(StayReason::Run);
    };
    if let AppPhase::Changing(_, deployment) = state.phase(app)
        && deployment.has_canaries(app)
        && !moves_beside_canaries(state, app)
    {
        return Some(StayReason::Canaries(app.clone()));
    }
    let report = reports.get(app);
    if let Some(obstacle) = report.and_then(|report| report.pre_pull.as_ref()?.obstacle.clone()) {
        return Some(StayReason::NoSuccessor(obstacle));
    }
    let mut others = state.agents.values().filter(|agent| agent.id != task.agent);
    let has_other = others.any(|agent| agent.presence == Presence::NotLost);
    let reason = report.and_then(|report| match has_other {
        // The drained agent is one of them, and what the others lack is the cause.
        true => placement_reason(state, report).map(StayReason::Unplaced),
        false => Some(StayReason::NoOtherAgent),
    });
    if reason.is_some() {
        return reason;
    }
    // The next new task starts after a delay.
    let drained_at = state.agents.get(&task.agent)?.scheduling_since;
    let failure = state.app(app)?.failures.last()?;
    let is_of_replacement = failure.agent != task.agent && failure.at > drained_at;
    is_of_replacement.then(|| StayReason::NewTaskFailed {
        host: failure.host.clone(),
        failure: failure.reason().to_owned(),
    })
}

/// Whether the volumes of a task are on their way to another agent.
fn moves_with_volumes(state: &State, task: &Task) -> bool {
    state
        .claim_of(task)
        .and_then(|claim| claim.transfer_target())
        .is_some_and(|target| target.agent != task.agent)
}

/// Returns why a task that leaves a drained agent has not ended yet, if the agent cannot end it now: it does not answer, or its
/// disk or Docker does not.
pub fn ends_late_because(state: &State, task: &Task, agents: &ObservedConditions) -> Option<WaitReason> {
    if !task.is_migrating || task.condition != Condition::Killing {
        return None;
    }
    let agent = state.agents.get(&task.agent)?;
    if is_silent(agent, agents) {
        let silent = AgentProblem::Silent { host: agent.info.hostname.clone() };
        return Some(WaitReason::Ending(None).with_agent(Some(silent)));
    }
    // A disk that is only nearly full or slow keeps no task from ending.
    let problem = machine_problem(state, task, WaitCause::End, agents).filter(|_| agents.cannot_end(task))?;
    let advice = if agents.is_disk_silent(&agent.id) { for_held_task(state, task, agents) } else { None };
    Some(WaitReason::Ending(None).with_agent(Some(problem)).with_advice(advice))
}

/// Returns why new tasks of an app wait that are to replace those of drained agents, and since when; `None` if none do.
pub(super) fn replacement_wait(
    state: &State,
    app: &AppId,
    reports: &QueueReports,
) -> Option<(WaitReason, Timestamp)> {
    let since = reports.get(app)?.since;
    let mut unsettled = state.unsettled_tasks(app).into_iter();
    let reason = unsettled.find_map(|task| obstacle(state, task, reports))?;
    Some((WaitReason::Stays(reason), since))
}

/// Returns why tasks would stay on an agent if it was drained now: for each of them its app or its run, with the reason. The drain
/// is applied to a copy of the state and the replacements are placed there, so `obstacle` decides it as during a real one.
pub fn stays_if_drained(
    state: &State,
    agent: &AgentId,
    options: PlanOptions<'_>,
) -> Vec<(Owner, StayReason)> {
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
            _ => Some((task.id.instance.owner.clone(), reason)),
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
        is_replaced || state.allowed_placements(entry).count > 0
    })
}

/// Returns when the drain of its agent ends a task that has not moved by then; `None` without a deadline.
pub fn drain_ends_at(state: &State, task: &Task) -> Option<Timestamp> {
    let Scheduling::Draining { deadline } = state.agents.get(&task.agent)?.scheduling else { return None };
    deadline.filter(|_| {
        task.goal == Goal::Running
            && !task.is_unreachable()
            && state.majority_needing(task, |_| false).is_none()
    })
}

/// Returns what becomes of a task of an app whose agent is drained.
pub(super) fn drained_reason(state: &State, task: &Task) -> WaitReason {
    match task.can_move() || moves_with_volumes(state, task) {
        _ if task.app.per_agent => WaitReason::EndsLast,
        true => drain_ends_at(state, task).map_or(WaitReason::Moves, WaitReason::MovesOrEnds),
        false => drain_ends_at(state, task).map_or(WaitReason::StaysWithData, WaitReason::EndsWithData),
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
    let reason = WaitReason::DrainEnds { host: agent.info.hostname.clone(), at, reason };
    let wait = Wait { until: Some(at), ..Wait::new(app, WaitCause::Drain, reason, agent.scheduling_since) };
    Some(wait.for_tasks(ended.into_iter().map(|(_, task)| task)))
}

/// Returns an agent that takes no new task of the app only because it is cordoned or drained. While it still has one, the task that
/// waits takes the place of that one, and has to start elsewhere.
pub(crate) fn closed_agent<'s>(state: &'s State, app: &AppId, report: &QueueReport) -> Option<&'s Agent> {
    let lacks_nothing = report.sample.iter().filter(|unfit| unfit.reasons == [Reason::AgentMaintenance]);
    let mut agents = lacks_nothing.filter_map(|unfit| state.agents.get(&unfit.agent));
    let is_closed = |agent: &&Arc<Agent>| {
        agent.presence == Presence::NotLost
            && agent.scheduling != Scheduling::Eligible
            && agent.tasks.range(task_id_range(app.clone())).next().is_none()
    };
    agents.find(is_closed).map(AsRef::as_ref)
}
