//! Successors: the new tasks that take the places of old ones. Keeps an old task until its successor can start.
//!
//! - In a release, agents pull the image of the successors before the old tasks end (pre-pull). `upgradeStrategy` may allow
//!   no task more than `instances`, since there is one machine, or a port that the app asks for by number. Otherwise no task
//!   would serve while the image is pulled, and none at all if that fails. If an image cannot be pulled, or not within the
//!   time in which a task must start, the deployment stops.
//! - Tasks of drained agents, with or without an image, stay until their successors fit on other agents: their own end
//!   frees nothing there. `plan` looks for free resources just before they end, and only as many end as have a successor with a
//!   place. Others do not get these resources until the successors start, for a minute at most, like those of apps that are
//!   restarted (`lost_places`).
//!
//! `hold_kills` keeps the old tasks. `plan` finds the agents that would get the successors if the old tasks had ended, and
//! requests the image from them. When they have it, the old tasks end, and the successors are placed there. If no agent can
//! take a successor, agents are looked for again when one may take it, as for apps whose missing tasks wait. All of this is
//! in the leader's memory only: a new leader asks again, and an agent that has the image answers at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, AppId, TaskId};
use base::time::Timestamp;
use imbl::OrdMap;
use spec::app::App;
use spec::task::runtime::RuntimeKind;
use spec::wire::StreamError;
use state::agent_condition::AgentConditions;
use state::feasibility::Requirements;
use state::{ActionKind, AppEntry, AppPhase, Command, CommandEntry, KillReason, State, Task, task_id_range};

use super::app_view::AppView;
use crate::control::actions::{AppActions, DEMANDS_MAX};
use crate::control::leader_memory::LeaderMemory;
use crate::control::tasks::lost_places::{RESOURCES_KEPT_MAX, RESOURCES_KEPT_MILLIS, reserved_for};
use crate::control::{RECHECK_MILLIS, tasks::kill_selection};
use crate::placement::{
    self, Demand, DemandKind, PlacementReason, PlanOptions, PrePullWait, Priority, Reservation, ReservedPart,
    TaskDemand, placement_failure_reason,
};

/// Time after which an image is requested again that could not be pulled, if that stops no deployment. After the same time
/// agents are looked for again if none could take a new task and nothing has changed since that may help.
const PULL_RETRY_MILLIS: u64 = 60_000;
/// Time after a plan in which tasks may leave drained agents. Later, other tasks may have taken the resources that the plan has
/// found. The tasks end in the pass after the plan, so this time only has to be longer than a slow pass.
const PLAN_VALID_MILLIS: u64 = 10_000;
/// Longer reasons of agents are truncated, since they become a part of the log.
const REASON_BYTES_MAX: usize = 4096;
/// Maximum number of apps whose next tasks get their places before agents are chosen for successors ([`awaited_tasks`]). The
/// tasks of thousands of apps may be moving, and each plan would place them again.
const AWAITED_MAX: usize = 500;
/// Maximum number of old tasks that are named as waiting.
const TASKS_NAMED_MAX: usize = 10;

/// A request to an agent to pull the image of tasks that will start there.
#[derive(Clone, Debug, PartialEq)]
pub struct PrePullRequest {
    /// The agent.
    pub agent: AgentId,
    /// The definition of the tasks.
    pub app: Arc<App>,
}

/// An agent that was chosen for successors.
#[derive(Clone, Debug, Default)]
struct ChosenAgent {
    /// Number of tasks of their definition that the agent will have, those included that it has already.
    tasks: usize,
    /// Whether the agent can start the successors, or why not; `None` while it pulls the image.
    answer: Option<Result<(), SuccessorObstacle>>,
}

/// Why an agent cannot start successors.
#[derive(Clone, Debug, PartialEq)]
struct SuccessorObstacle {
    reason: PlacementReason,
    /// Whether the next attempt may succeed, perhaps on another agent.
    may_pass: bool,
}

/// The successors of tasks of one app, from the moment at which old tasks wait for them until they run.
#[derive(Clone, Debug)]
pub struct AppSuccessors {
    /// Their definition.
    app: Arc<App>,
    /// The old tasks that end when the successors can start.
    old: BTreeSet<TaskId>,
    /// Whether some of the old tasks leave drained agents.
    is_drain: bool,
    /// The old tasks that stay on drained agents, since their successors fit on no other agent.
    without_place: BTreeSet<TaskId>,
    /// Time since which the old tasks wait.
    since: Timestamp,
    /// Time at which the agents were chosen.
    planned_at: Timestamp,
    /// The agents of the successors. If no agent can take any, this is the agent of an old task, with the reason as its answer.
    agents: BTreeMap<AgentId, ChosenAgent>,
    /// Whether these agents could start them at once when they were chosen.
    could_start: bool,
    /// Whether no agent can take any, and nothing has changed since that may help.
    is_blocked: bool,
}

impl AppSuccessors {
    /// Whether all agents can start the successors: they have the image, or there is none to pull.
    fn can_start(&self) -> bool {
        self.agents.values().all(|chosen| chosen.answer == Some(Ok(())))
    }

    /// Whether the agents can start the successors, and had free resources for these a moment ago.
    fn has_places(&self, now: Timestamp) -> bool {
        self.could_start && now.millis_since(self.planned_at) < PLAN_VALID_MILLIS
    }

    /// Returns an agent that cannot start the successors, and why. `is_overdue`: the old tasks have waited for too long, so
    /// that what may still succeed has failed too.
    fn failure(&self, is_overdue: bool) -> Option<(&AgentId, String)> {
        self.agents.iter().find_map(|(agent, chosen)| {
            let reason = match &chosen.answer {
                Some(Ok(())) => return None,
                Some(Err(SuccessorObstacle { may_pass: true, .. })) | None if !is_overdue => return None,
                Some(Err(obstacle)) => truncated(&obstacle.reason),
                None => format!("pulling image {} takes too long", self.image()),
            };
            Some((agent, reason))
        })
    }

    /// Returns when agents have to be chosen again; `None` if the present ones may still answer.
    fn next_plan(&self) -> Option<Timestamp> {
        let pause = |chosen: &ChosenAgent| match chosen.answer.as_ref()?.as_ref().err()? {
            SuccessorObstacle { may_pass: true, .. } if !self.is_blocked => Some(RECHECK_MILLIS),
            _ => Some(PULL_RETRY_MILLIS),
        };
        self.agents.values().filter_map(pause).min().map(|pause| self.planned_at.plus_millis(pause))
    }

    fn image(&self) -> String {
        let images: BTreeSet<&str> = self.app.template().containers().filter_map(|it| it.image()).collect();
        Vec::from_iter(images).join(", ")
    }

    /// Returns the agents that have the image or pull it: one for each successor that was not placed there yet.
    fn free_places(&self, state: &State) -> Vec<AgentId> {
        let range = task_id_range(self.app.id.clone());
        let is_new = |id: &&TaskId| state.tasks.get(*id).is_some_and(|task| !task.is_outdated(&self.app));
        let mut free = Vec::new();
        for (agent, chosen) in self.agents.iter().filter(|(_, chosen)| !matches!(chosen.answer, Some(Err(_))))
        {
            let tasks = state.agents.get(agent).map(|agent| agent.tasks.range(range.clone()));
            let placed = tasks.into_iter().flatten().filter(is_new).count();
            free.extend(std::iter::repeat_n(agent.clone(), chosen.tasks.saturating_sub(placed)));
        }
        free
    }

    /// Returns what the old tasks wait for.
    fn wait(&self) -> PrePullWait {
        let missing = self.agents.iter().filter(|(_, chosen)| chosen.answer != Some(Ok(())));
        let error = self.agents.values().find_map(|chosen| chosen.answer.as_ref()?.as_ref().err());
        PrePullWait {
            since: self.since,
            count: self.old.len(),
            tasks: self.old.iter().take(TASKS_NAMED_MAX).cloned().collect(),
            image: self.image(),
            agents: missing.map(|(agent, _)| agent.clone()).collect(),
            obstacle: error.map(|obstacle| obstacle.reason.clone()),
        }
    }
}

fn truncated(reason: &impl ToString) -> String {
    let mut reason = reason.to_string();
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}

/// Keeps old tasks that serve and would end before their successors have started, until the agents of the successors have the
/// image. Tasks of drained agents also stay until their successors fit on other agents.
pub(in crate::control) fn hold_kills(view: &AppView<'_>, actions: &mut AppActions) {
    let Some(entry) = view.entry.filter(|_| !actions.decommission.is_empty()) else { return };
    let app = view.state.allowed_placements(entry).definition;
    let has_image = app.runtime() == RuntimeKind::Docker;
    let waits = |task: &Task| {
        let is_drained = task.must_migrate() && kill_selection::remains(task) && !task.is_unreachable();
        is_drained || has_image && task.is_serving()
    };
    let is_replaced = |reason| matches!(reason, KillReason::Outdated | KillReason::Drained);
    let replaced = actions.decommission.iter().filter(|(_, reason)| is_replaced(*reason));
    let replaced = replaced.filter_map(|(id, _)| view.state.tasks.get(id));
    let mut old: Vec<&Arc<Task>> = replaced.filter(|task| waits(task)).collect();
    let serving = old.iter().filter(|task| task.is_serving()).count();
    let missing = missing_tasks(view.state, entry, &app, serving).min(old.len());
    // A drain keeps no task that needs no successor. A release keeps such tasks in case that it fails.
    if missing == 0 || actions.decommission.iter().any(|(_, reason)| *reason == KillReason::Drained) {
        old.drain(..old.len() - missing);
    }
    if old.is_empty() {
        return;
    }
    let is_for_these = |successors: &&AppSuccessors| {
        successors.app.version == app.version && old.iter().all(|task| successors.old.contains(&task.id))
    };
    let successors = view.successors.filter(is_for_these);
    let is_drain = old.iter().any(|task| task.must_migrate());
    let ready = successors
        .filter(|successors| if is_drain { successors.has_places(view.now) } else { successors.can_start() });
    let may_end = |task: &Task| ready.is_some_and(|successors| !successors.without_place.contains(&task.id));
    actions.held = old.iter().filter(|task| !may_end(task)).map(|task| task.id.clone()).collect();
    actions.decommission.retain(|(id, _)| !actions.held.contains(id));
    if actions.held.is_empty() {
        return;
    }
    let timeout = view.settings.launch_timeout_millis;
    let overdue_at =
        successors.map(|successors| view.on_current_clock(successors.since).plus_millis(timeout));
    let is_overdue = overdue_at.is_some_and(|at| at <= view.now);
    let failure = successors.and_then(|successors| successors.failure(is_overdue));
    if let Some((agent, message)) = failure.filter(|_| has_image && stops_release(view, &app)) {
        let (app, version, agent) = (app.id.clone(), app.version, agent.clone());
        actions.command = Some(Command::FailRelease { app, version, agent, message });
        return;
    }
    let unfinished = successors.filter(|successors| !successors.can_start());
    let mut plan_at = unfinished.map_or(Some(view.now), AppSuccessors::next_plan);
    if plan_at.is_some_and(|at| at <= view.now) {
        let count = u32::try_from(missing.min(actions.held.len())).unwrap_or(u32::MAX);
        actions.successors = Some(TaskDemand { app, count });
        // The plan may find no agent, or not be made in this pass.
        plan_at = Some(view.now.plus_millis(RECHECK_MILLIS));
    }
    let due = [overdue_at.filter(|_| !is_overdue), plan_at];
    due.into_iter().flatten().for_each(|at| actions.set_due(at));
}

/// Whether the task is ending on a drained agent.
fn is_leaving(task: &Task) -> bool {
    task.must_migrate() && task.is_active() && !kill_selection::remains(task)
}

/// Returns how many new tasks an app needs when `ending` of those that serve have ended. The others have successors: tasks
/// that serve and are not ended, watched or not, and new ones that are being started.
fn missing_tasks(state: &State, entry: &AppEntry, definition: &App, ending: usize) -> usize {
    let counts = |task: &&Arc<Task>| task.is_serving() || task.is_current(definition);
    let unsettled = state.unsettled_tasks(&definition.id).into_iter().filter(counts).count();
    let all = entry.task_summary.settled as usize + unsettled;
    (entry.app.instances as usize).saturating_sub(all.saturating_sub(ending))
}

/// Returns the new tasks that apps need because others are ending on drained agents. The new tasks start only when the old ones
/// have ended, and need resources that are free now. Agents that cannot end tasks, because the disk or Docker does not answer,
/// are left out: their tasks may stay for days, and must not hold up those of other drained agents.
fn awaited_tasks(state: &State, conditions: &AgentConditions) -> Vec<TaskDemand> {
    let can_end_tasks = |agent: &AgentId| {
        let machine = conditions.get(agent).map(|condition| &condition.machine);
        machine.is_none_or(|machine| machine.docker.is_none() && !machine.is_disk_silent)
    };
    let drained = state.agents.values().filter(|agent| agent.is_draining() && can_end_tasks(&agent.id));
    let leaving = drained.flat_map(|agent| state.tasks_on(&agent.id)).filter(|task| is_leaving(task));
    let apps: BTreeSet<&AppId> = leaving.filter_map(|task| task.id.app()).collect();
    let demand = |id: &AppId| {
        let entry = state.app(id)?;
        let app = state.allowed_placements(entry).definition;
        let count = u32::try_from(missing_tasks(state, entry, &app, 0)).unwrap_or(u32::MAX);
        (count > 0).then_some(TaskDemand { app, count })
    };
    apps.into_iter().filter_map(demand).take(AWAITED_MAX).collect()
}

/// Whether a failure of tasks of this definition stops the deployment of their app.
fn stops_release(view: &AppView<'_>, app: &App) -> bool {
    let AppPhase::Changing(ActionKind::RestartApplication, deployment) = view.phase else { return false };
    let is_new = view.app.is_some_and(|current| current.version == app.version);
    is_new && deployment.release(view.id).is_some_and(|release| !release.has_canaries)
}

/// The successors for which old tasks wait, of all apps.
#[derive(Clone, Debug, Default)]
pub struct Successors {
    by_app: OrdMap<AppId, Arc<AppSuccessors>>,
    /// Successors for which agents have to be chosen, each with the old tasks.
    to_plan: Vec<(TaskDemand, BTreeSet<TaskId>)>,
    requests: Vec<PrePullRequest>,
}

impl Successors {
    /// Returns the successors by app.
    pub(in crate::control) fn by_app(&self) -> OrdMap<AppId, Arc<AppSuccessors>> {
        self.by_app.clone()
    }

    /// Whether agents have to be chosen for as many apps as in one call of placement.
    pub(in crate::control) fn is_full(&self) -> bool {
        self.to_plan.len() >= DEMANDS_MAX
    }

    /// Records which old tasks of an app stay for now. While new ones are placed beside them, no agents are chosen.
    /// Successors are forgotten when no old task waits for them and none has to be placed.
    pub(in crate::control) fn record(
        &mut self,
        view: &AppView<'_>,
        actions: &AppActions,
        are_placed_now: bool,
    ) {
        if let Some(demand) = actions.successors.clone().filter(|_| !are_placed_now) {
            self.to_plan.push((demand, actions.held.clone()));
        }
        let Some(successors) = view.successors.filter(|_| actions.held.is_empty()) else { return };
        let is_needed = view.entry.is_some_and(|entry| {
            let is_moving = actions.to_place > 0 || entry.task_summary.migrating > 0;
            let is_replacing = matches!(view.phase, AppPhase::Changing(ActionKind::RestartApplication, _));
            let definition = view.state.allowed_placements(entry).definition;
            (is_moving || is_replacing) && definition.version == successors.app.version
        });
        if !(is_needed && successors.can_start()) {
            self.by_app.remove(view.id);
        }
    }

    /// Returns the successors that have this definition.
    fn of(&self, app: &App) -> Option<&Arc<AppSuccessors>> {
        self.by_app.get(&app.id).filter(|successors| successors.app.version == app.version)
    }

    /// Whether successors wait for an agent that can take them.
    pub(in crate::control) fn has_blocked(&self) -> bool {
        self.by_app.values().any(|successors| successors.is_blocked)
    }

    /// Has agents looked for again for successors that no agent could take, because one may do so now. Returns their
    /// apps, which have to be examined for that.
    pub(in crate::control) fn unblock(&mut self) -> Vec<AppId> {
        let blocked = self.by_app.iter().filter(|(_, successors)| successors.is_blocked);
        let apps: Vec<AppId> = blocked.map(|(app, _)| app.clone()).collect();
        for app in &apps {
            if let Some(successors) = self.by_app.get_mut(app) {
                Arc::make_mut(successors).is_blocked = false;
            }
        }
        apps
    }

    /// Takes the requests to agents.
    pub fn take_requests(&mut self) -> Vec<PrePullRequest> {
        std::mem::take(&mut self.requests)
    }

    /// Returns the agents that have the image of these tasks or pull it, by app.
    pub(in crate::control) fn pre_pulled(
        &self,
        state: &State,
        demands: &[TaskDemand],
    ) -> Vec<(AppId, Vec<AgentId>)> {
        let places =
            |demand: &TaskDemand| Some((demand.app.id.clone(), self.of(&demand.app)?.free_places(state)));
        demands.iter().filter_map(places).collect()
    }

    /// Returns the resources that were found for successors of tasks on drained agents, and that these have not taken yet. An
    /// old task may take long to end, so the resources are not kept for ever.
    pub(in crate::control) fn kept_resources(&self, state: &State, now: Timestamp) -> Vec<Reservation> {
        let is_kept = |successors: &&Arc<AppSuccessors>| {
            let is_recent = now.millis_since(successors.planned_at) < RESOURCES_KEPT_MILLIS;
            successors.is_drain && successors.could_start && is_recent
        };
        let mut kept = Vec::new();
        for successors in self.by_app.values().filter(is_kept) {
            if kept.len() >= RESOURCES_KEPT_MAX {
                break;
            }
            let (app, amounts) = (&successors.app.id, Requirements::of(&successors.app).amounts);
            let agents = successors.free_places(state).into_iter();
            kept.extend(agents.map(|agent| reserved_for(app, agent, ReservedPart::Amounts(amounts))));
        }
        kept
    }

    /// Returns what old tasks wait for, by app.
    pub(in crate::control) fn waits(&self) -> impl Iterator<Item = (&AppId, PrePullWait)> {
        let unfinished = self.by_app.iter().filter(|(_, successors)| !successors.can_start());
        unfinished.map(|(app, successors)| (app, successors.wait()))
    }
}

/// Chooses agents for successors as if the old tasks had ended, and requests the image from them. Agents that pull the image
/// already are chosen again if the tasks fit there. `commands` are those of this pass: the tasks that they place have their
/// resources already.
pub(in crate::control) fn plan(
    state: &State,
    memory: &mut LeaderMemory,
    commands: &[Command],
    options: PlanOptions<'_>,
) {
    let to_plan = std::mem::take(&mut memory.successors.to_plan);
    if to_plan.is_empty() {
        return;
    }
    let mut next = state.clone();
    let entry = CommandEntry { at: options.now, seed: options.seed, commands: commands.to_vec() };
    next.apply(state.index + 1, entry);
    let is_drained = |id: &TaskId| next.tasks.get(id).is_some_and(|task| task.must_migrate());
    let (mut drained, replaced): (Vec<_>, Vec<_>) =
        to_plan.into_iter().partition(|(_, old)| old.iter().any(is_drained));
    // Tasks of drained agents cannot count on the resources of old tasks of other apps, which may stay. The next tasks of an
    // app have their turn when the successors of the ones before have their places.
    let awaited = awaited_tasks(&next, options.conditions);
    drained.retain(|(demand, _)| awaited.iter().all(|other| other.app.id != demand.app.id));
    if !drained.is_empty() {
        choose_agents(&next, memory, awaited, drained, options);
    }
    if !replaced.is_empty() {
        choose_agents(&next, memory, Vec::new(), replaced, options);
    }
}

/// Chooses agents for successors, each with the old tasks, after the `awaited` tasks have got theirs.
fn choose_agents(
    state: &State,
    memory: &mut LeaderMemory,
    awaited: Vec<TaskDemand>,
    to_plan: Vec<(TaskDemand, BTreeSet<TaskId>)>,
    options: PlanOptions<'_>,
) {
    let mut without_old = state.clone();
    for task in to_plan.iter().flat_map(|(_, old)| old) {
        without_old.remove_task(task);
    }
    let mut apps = awaited;
    apps.extend(to_plan.iter().map(|(demand, _)| demand.clone()));
    let pre_pulled = memory.successors.pre_pulled(state, &apps);
    let options = PlanOptions { pre_pulled: &pre_pulled, ..options };
    let kept_resources = memory.kept_resources(state, options.now);
    let demands = [Demand::new(DemandKind::Service, Priority::SERVICE, &apps)];
    let plan =
        placement::place_all(&mut memory.index, &without_old, &demands, &kept_resources, options).remove(0);
    memory.queue.leaves_resources |= plan.failures.iter().any(|(_, failure)| failure.leaves_resources);
    for (TaskDemand { app, count }, old) in to_plan {
        let all = &mut memory.successors;
        let is_for_these = |before: &&Arc<AppSuccessors>| !before.can_start() || old.is_subset(&before.old);
        let before = all.of(&app).filter(is_for_these).cloned();
        let mut agents: BTreeMap<AgentId, ChosenAgent> = BTreeMap::new();
        for placement in plan.placements.iter().filter(|placement| placement.app == app.id) {
            agents.entry(placement.agent.clone()).or_default().tasks += 1;
        }
        let unplaced = (count as usize).saturating_sub(agents.values().map(|chosen| chosen.tasks).sum());
        let is_drained = |id: &&TaskId| state.tasks.get(*id).is_some_and(|task| task.must_migrate());
        let is_drain = old.iter().any(|id| is_drained(&id));
        let without_place = old.iter().filter(is_drained).take(unplaced).cloned().collect();
        for task in state.tasks_of(&app.id).filter(|task| !task.is_outdated(&app)) {
            if let Some(chosen) = agents.get_mut(&task.agent) {
                chosen.tasks += 1;
            }
        }
        for (agent, chosen) in &mut agents {
            let known = before.as_ref().and_then(|before| before.agents.get(agent));
            match known.filter(|known| !matches!(known.answer, Some(Err(_)))) {
                Some(known) => chosen.answer = known.answer.clone(),
                None if app.runtime() != RuntimeKind::Docker => chosen.answer = Some(Ok(())),
                None => {
                    all.requests.push(PrePullRequest { agent: agent.clone(), app: app.clone() });
                }
            }
        }
        let failure = plan.failures.iter().find(|(id, _)| *id == app.id).filter(|_| agents.is_empty());
        let agent = old.first().and_then(|task| state.tasks.get(task)).map(|task| task.agent.clone());
        let is_blocked = failure.is_some();
        if let (Some((_, failure)), Some(agent)) = (failure, agent) {
            let reason = placement_failure_reason(&without_old, failure);
            let reason = PlacementReason::WithoutOldTask(Box::new(reason));
            let answer = Some(Err(SuccessorObstacle { reason, may_pass: true }));
            agents.insert(agent, ChosenAgent { tasks: 0, answer });
        }
        let since = before.map_or(options.now, |before| before.since);
        let (id, planned_at) = (app.id.clone(), options.now);
        let could_start = agents.values().all(|chosen| chosen.answer == Some(Ok(())));
        let successors = AppSuccessors {
            app,
            old,
            is_drain,
            without_place,
            since,
            planned_at,
            agents,
            could_start,
            is_blocked,
        };
        all.by_app.insert(id.clone(), Arc::new(successors));
        if could_start {
            memory.queue.mark_dirty(&id);
        }
    }
}

/// Records the answer of an agent, unless the app needs it no more.
pub fn on_answer(memory: &mut LeaderMemory, request: &PrePullRequest, answer: Result<(), StreamError>) {
    let PrePullRequest { agent, app } = request;
    let successors = memory.successors.by_app.get_mut(&app.id);
    let successors = successors.filter(|successors| successors.app.version == app.version);
    if let Some(chosen) = successors.and_then(|successors| Arc::make_mut(successors).agents.get_mut(agent)) {
        chosen.answer = Some(answer.map_err(|error| {
            let may_pass = matches!(error, StreamError::Unavailable(_));
            SuccessorObstacle { reason: PlacementReason::Told(truncated(&error)), may_pass }
        }));
        memory.queue.mark_dirty(&app.id);
    }
}
