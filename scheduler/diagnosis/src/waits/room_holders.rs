//! Finds out which tasks have the room that others wait for: old ones of the same app, or those of another app. The masters may end
//! neither, so a person has to decide.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AppId, TaskId};
use planner::placement::{QueueReport, RejectCounts};
use spec::primitives::resources::Resources;
use state::feasibility::Reason;
use state::{ActionKind, Agent, AppEntry, AppPhase, Deployment, State};

use super::port_obstacles::{agents_lacking, end_first_advice, old_tasks_stay};
use crate::reasons::Advice;

/// Reasons against an agent that has too little room.
const LACKS_ROOM: [Reason; 4] = [
    Reason::InsufficientCpus,
    Reason::InsufficientMemory,
    Reason::InsufficientDisk,
    Reason::InsufficientGpus,
];
/// Maximum number of tasks that are examined to find out whether one of them may make room. Thousands of apps may wait for that.
const TASKS_EXAMINED_MAX: usize = 500;

/// Returns the deployment of an app if its new tasks would have room in place of old ones, and all of these have to stay until a new
/// one is healthy.
pub(super) fn blocked_by_old_tasks<'s>(state: &'s State, entry: &AppEntry) -> Option<&'s Deployment> {
    let app = &entry.app;
    let AppPhase::Changing(ActionKind::RestartApplication, deployment) = state.phase(&app.id) else {
        return None;
    };
    let old = state.tasks_of(&app.id).filter(|task| task.is_outdated(app));
    let is_blocked = !deployment.has_canaries(&app.id)
        && old_tasks_stay(state, entry)
        && state.hold_room_for(old.map(|task| &**task), app);
    is_blocked.then_some(&**deployment)
}

/// Whether a task of an app gets room only if a person makes some: each agent that fits has too little, and all tasks there stay.
/// Of more than [`TASKS_EXAMINED_MAX`] tasks one may always end.
pub(super) fn is_room_kept(state: &State, entry: &AppEntry, report: &QueueReport) -> bool {
    let unfit = agents_lacking(report, &LACKS_ROOM).unwrap_or_default();
    let agents: Vec<&Arc<Agent>> = unfit.iter().filter_map(|unfit| state.agents.get(&unfit.agent)).collect();
    let task_count: usize = agents.iter().map(|agent| agent.tasks.len()).sum();
    if agents.is_empty() || task_count > TASKS_EXAMINED_MAX || !old_tasks_stay(state, entry) {
        return false;
    }
    let needed = state.requirements_of(&entry.app).amounts.resources;
    let apps: BTreeSet<Option<&AppId>> =
        agents.iter().flat_map(|agent| agent.tasks.iter().map(TaskId::app)).collect();
    let keeps_tasks = |id: &AppId| {
        let is_settled = |other: &Arc<AppEntry>| other.task_summary.settled == other.task_summary.total;
        matches!(state.phase(id), AppPhase::Maintained) && state.app(id).is_some_and(is_settled)
    };
    // A task may have ended since the report. Those of runs end by themselves.
    agents.iter().all(|agent| !needed.fits(&agent.free()))
        && apps.into_iter().all(|id| id.is_some_and(|id| *id == entry.app.id || keeps_tasks(id)))
}

/// Returns what a person has to do for an app whose old tasks have what its new ones lack. `last_agents` has the reasons for
/// which agents take none.
pub fn old_tasks_advice(entry: &AppEntry, last_agents: &RejectCounts) -> Advice {
    let end_first = end_first_advice(entry);
    match LACKS_ROOM.iter().any(|reason| last_agents.declined[*reason as usize] > 0) {
        true => Advice::AskForLess.or(end_first),
        false => end_first,
    }
}

/// Returns the app that can be scaled down to make room for a task of `app`, and the number of instances that it keeps. Of several it is
/// the one that has most of the resource that is `lacking` on an agent. `None` if the agent lacks no resource, or if no other app frees
/// enough. Apps that would keep no task do not count, nor do those with persistent volumes or with tasks of an older definition, which may
/// have other resources.
pub(super) fn app_to_scale_down<'s>(
    state: &'s State,
    app: &AppId,
    report: &QueueReport,
    lacking: Reason,
) -> Option<(&'s AppId, u32)> {
    let amount = |resources: Resources| match lacking {
        Reason::InsufficientCpus => resources.cpus_milli,
        Reason::InsufficientMemory => resources.mem_mib,
        Reason::InsufficientDisk => resources.disk_mib,
        Reason::InsufficientGpus => resources.gpus,
        _ => 0,
    };
    let unfit = report.sample.iter().find(|unfit| unfit.reasons.first() == Some(&lacking))?;
    let agent = state.agents.get(&unfit.agent)?;
    let needed = state.requirements_of(&state.app(app)?.app).amounts.resources;
    // Thousands of apps may wait, and tasks are not looked up for each of them.
    let mut counts = BTreeMap::<&AppId, u32>::new();
    for id in agent.tasks.iter().filter_map(TaskId::app).filter(|id| *id != app) {
        *counts.entry(id).or_default() += 1;
    }
    let others = counts.into_iter().filter_map(|(id, count)| {
        let entry = state.app(id)?;
        let (each, tasks) = (entry.app.resources(), entry.task_summary);
        let mut free = agent.free();
        let ended = (1..=count).find(|_| {
            free = free.plus(&each);
            needed.fits(&free)
        })?;
        // Tasks on other agents may end first. Then each has to leave enough room by itself.
        let is_enough = tasks.total == count || needed.fits(&each);
        // Instances that wait for room as well have none to leave.
        let kept = entry.app.instances.min(tasks.total).saturating_sub(ended);
        let can_shrink = kept > 0 && tasks.outdated == 0 && !entry.app.has_persistent_volumes();
        (is_enough && can_shrink).then(|| (u64::from(count) * amount(each), id, kept))
    });
    let largest = others.filter(|(used, ..)| *used > 0).max_by_key(|(used, ..)| *used);
    largest.map(|(_, id, kept)| (id, kept))
}
