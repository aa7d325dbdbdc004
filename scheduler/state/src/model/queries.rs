//! Queries on the state that its readers share. The cost of each grows with its result, not with the size of
//! the cluster. Decisions that follow from a result are made by the callers.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use base::ids::{AgentId, AppId, GroupId, InstanceId, JobId, MasterId, Owner, RunId, TaskId};
use base::time::Timestamp;
use spec::app::App;
use spec::primitives::resources::Resources;
use uuid::Uuid;

use super::{
    ActionKind, Agent, AppEntry, Condition, Goal, JobEntry, KillReason, Presence, Run, RunInfo, State, Task,
    canary_count,
};
use crate::feasibility::{AppTaskCounts, DeviceRequirements, Requirements};
use crate::past::OldRule;

/// How many active tasks an app has, by kind. Inactive tasks and those that are unreachable and no longer
/// wanted are not counted, since they can neither be ended nor relied on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskSummary {
    /// All active tasks, those being ended included.
    pub total: u32,
    /// Outdated tasks.
    pub outdated: u32,
    /// Tasks that have to move to another agent, outdated ones included.
    pub migrating: u32,
    /// Outdated tasks that have to move to another agent.
    pub migrating_outdated: u32,
    /// Outdated tasks that are being ended for good. Those that have to move are only counted as such.
    pub ending: u32,
    /// Up-to-date tasks that are being ended for good, for example after a scale-down, and beside which others may start. Of an
    /// indexed app these are tasks whose indexes it no longer has. Of others they are all without persistent volumes, if
    /// `upgradeStrategy` allows more than `instances` tasks.
    pub surplus: u32,
    /// Current tasks ([`Task::is_current`]).
    pub current: u32,
    /// Tasks that are placed and not confirmed by the agent.
    pub provisioned: u32,
    /// Settled tasks. `AppEntry::unsettled` lists all others, those that are not counted here included.
    pub settled: u32,
    /// Settled tasks that are outdated.
    pub settled_outdated: u32,
    /// Tasks that have an index, inactive ones included.
    pub indexed: u32,
    /// Tasks that fill an instance and have an index which the app no longer has, since it was scaled down.
    pub excess_indexes: u32,
}

impl TaskSummary {
    /// Returns the summary of a single task of `app`.
    pub fn of(task: &Task, app: &App) -> Self {
        let indexed = u32::from(task.app.indexed);
        if !task.is_active() {
            return Self { indexed, ..Self::default() };
        }
        let (outdated, settled) = (task.is_outdated(app), task.is_settled());
        let index = task.identity.as_ref().map(|identity| identity.index).filter(|_| app.indexed);
        let is_ending =
            task.goal == Goal::Decommissioned && task.condition == Condition::Killing && !task.must_migrate();
        let has_excess_index = index.is_some_and(|index| index >= app.instances);
        let can_exceed = || !app.indexed && task.can_move() && max_capacity(app) > app.instances;
        Self {
            total: 1,
            outdated: u32::from(outdated),
            migrating: u32::from(task.must_migrate()),
            migrating_outdated: u32::from(outdated && task.must_migrate()),
            ending: u32::from(outdated && is_ending),
            surplus: u32::from(!outdated && is_ending && (has_excess_index || can_exceed())),
            current: u32::from(task.is_current(app)),
            provisioned: u32::from(task.condition == Condition::Provisioned),
            settled: u32::from(settled),
            settled_outdated: u32::from(settled && outdated),
            indexed,
            excess_indexes: u32::from(task.fills_instance() && has_excess_index),
        }
    }

    /// Counts one more task of `app`.
    pub fn count(&mut self, task: &Task, app: &App) {
        self.add(&Self::of(task, app));
    }

    /// Adds the counts of `more`.
    pub fn add(&mut self, more: &Self) {
        self.total += more.total;
        self.outdated += more.outdated;
        self.migrating += more.migrating;
        self.migrating_outdated += more.migrating_outdated;
        self.ending += more.ending;
        self.surplus += more.surplus;
        self.current += more.current;
        self.provisioned += more.provisioned;
        self.settled += more.settled;
        self.settled_outdated += more.settled_outdated;
        self.indexed += more.indexed;
        self.excess_indexes += more.excess_indexes;
    }

    /// Subtracts the counts of `less`, which must have been added before.
    pub(crate) fn subtract(&mut self, less: &Self) {
        self.total -= less.total;
        self.outdated -= less.outdated;
        self.migrating -= less.migrating;
        self.migrating_outdated -= less.migrating_outdated;
        self.ending -= less.ending;
        self.surplus -= less.surplus;
        self.current -= less.current;
        self.provisioned -= less.provisioned;
        self.settled -= less.settled;
        self.settled_outdated -= less.settled_outdated;
        self.indexed -= less.indexed;
        self.excess_indexes -= less.excess_indexes;
    }

    /// Returns how many more tasks may be placed: up to `instances` up-to-date ones and, while others are
    /// replaced, no more in all than `upgradeStrategy` allows. Surplus tasks do not count, since their end may take long.
    pub fn max_placements(&self, app: &App) -> u32 {
        let is_replacing = self.outdated + self.migrating > 0;
        let total_max = if is_replacing { max_capacity(app) } else { app.instances };
        app.instances.saturating_sub(self.current).min(total_max.saturating_sub(self.total - self.surplus))
    }
}

/// Returns the fewest healthy tasks that an app must have during an upgrade (marathon.md section 5.2).
pub fn healthy_tasks_min(app: &App) -> u32 {
    (f64::from(app.instances) * app.upgrade_strategy.minimum_health_capacity).ceil() as u32
}

/// Returns the fewest healthy tasks that the replacement of tasks leaves by the strategy of this definition: as many as
/// [`healthy_tasks_min`] says. Of tasks with persistent volumes, an index or an agent of their own it is at least one fewer than
/// all, since a new task cannot start beside the one that has these.
pub fn healthy_tasks_left_by_strategy(app: &App) -> u32 {
    let ends_first = app.has_persistent_volumes() || app.indexed || app.per_agent;
    healthy_tasks_min(app).min(app.instances.saturating_sub(u32::from(ends_first)))
}

/// Returns the most tasks that an app may have during an upgrade: one more than `upgradeStrategy` allows if
/// the upgrade could otherwise never begin (marathon.md section 5.2), and room for all canaries.
pub fn max_capacity(app: &App) -> u32 {
    if app.indexed || app.per_agent {
        return app.instances;
    }
    let over = 1.0 + app.upgrade_strategy.maximum_over_capacity;
    let most = (f64::from(app.instances) * over).floor() as u32;
    let most = if most == healthy_tasks_min(app) { most.saturating_add(1) } else { most };
    most.max(app.instances.saturating_add(canary_count(app)))
}

impl AppEntry {
    /// Returns the definition of that version, if it is kept.
    pub fn definition_at(&self, version: Timestamp) -> Option<&Arc<App>> {
        self.versions.get(version)
    }
}

impl State {
    /// Returns what one task of `app` requires of an agent.
    pub fn requirements_of(&self, app: &App) -> Requirements {
        let mut requirements = self.requirements_on_any_machine(app);
        if !app.shared_volumes.is_empty() {
            self.require_shared_volumes(app, &mut requirements);
        }
        requirements
    }

    /// Like [`Self::requirements_of`], wherever shared volumes are.
    pub(super) fn requirements_on_any_machine(&self, app: &App) -> Requirements {
        let mut requirements = Requirements::of(app);
        if !app.shared_volumes.is_empty() {
            self.untie_from_machine(app, &mut requirements);
        }
        if self.follows(OldRule::CountedPortsAndDevices) {
            requirements.ports.forbid_shared_ports();
            requirements.devices = DeviceRequirements::default();
        }
        if self.claims_volumes(app) {
            requirements.amounts.resources = app.resources_with_volumes();
        }
        requirements
    }

    /// Returns the name of a master for people, who do not know its id: `number 3` while there is no record of it.
    pub fn master_name(&self, id: u64) -> String {
        let entry = self.masters.get(&MasterId(id));
        entry.map_or_else(|| format!("number {id}"), |entry| entry.info.name.clone())
    }

    /// Returns the app, unless it does not exist or was removed.
    pub fn app(&self, id: &AppId) -> Option<&Arc<AppEntry>> {
        self.app_by_path(id.as_str())
    }

    /// Returns the app of a task, unless it was removed; `None` for the task of a run.
    pub fn app_of(&self, task: &TaskId) -> Option<&Arc<AppEntry>> {
        self.app(task.app()?)
    }

    /// Returns why a task of an app has to end, as far as its app and its agent show it. `None` if they do not: the app may
    /// need fewer tasks, or a person has named this task.
    pub fn ending_cause(&self, task: &Task) -> Option<KillReason> {
        let app = task.id.app()?;
        match self.app(app) {
            None => Some(KillReason::Removed),
            Some(entry) if task.is_outdated(&entry.app) => Some(KillReason::Outdated),
            Some(_) => (task.is_migrating && task.can_move()).then_some(KillReason::Drained),
        }
    }

    /// Returns the apps that restart together with this one, itself included; none without `restartTogether`.
    pub(crate) fn restart_peers(&self, app: &App) -> Vec<&Arc<AppEntry>> {
        if !app.restart_together {
            return Vec::new();
        }
        let group = GroupId::of_app(&app.id);
        self.apps_in(group.as_str()).filter(|entry| entry.app.restart_together).collect()
    }

    /// Returns an app that restarts together with this one and still has an old task. New tasks wait for its end, or they could
    /// connect to it.
    pub fn stopping_peer(&self, app: &App) -> Option<&AppId> {
        let is_stopping =
            |peer: &&AppId| self.unsettled_tasks(peer).iter().any(|task| task.goal == Goal::Restarting);
        self.restart_peers(app).into_iter().map(|entry| &entry.app.id).find(is_stopping)
    }

    /// Returns the app with this id (canonical), unless it does not exist or was removed.
    pub fn app_by_path(&self, id: &str) -> Option<&Arc<AppEntry>> {
        self.apps.get(id).filter(|entry| !entry.is_removed)
    }

    /// Returns what one attempt of a run requires of an agent.
    pub fn requirements_of_run(&self, definition: &App) -> Requirements {
        self.requirements_of(definition).for_run()
    }

    /// Returns what one instance of a run with roles requires of an agent.
    pub fn requirements_of_instance(&self, definition: &App) -> Requirements {
        self.requirements_of(definition).for_instance()
    }

    /// Returns the job, unless it does not exist.
    pub fn job(&self, id: &JobId) -> Option<&Arc<JobEntry>> {
        self.jobs.get(id)
    }

    /// Returns the active runs of a job in order of their ids, also those of a removed job with this id.
    pub fn runs_of<'a>(&'a self, job: &'a JobId) -> impl Iterator<Item = &'a Arc<Run>> {
        let runs = self.runs.range(RunId::lowest(job.clone())..).map(|(_, run)| run);
        runs.take_while(move |run| run.info.id.job == *job)
    }

    /// Returns what is known of a run, active or ended.
    pub fn run_info(&self, id: &RunId) -> Option<&RunInfo> {
        let active = self.runs.get(id).map(|run| &run.info);
        active.or_else(|| self.job(&id.job)?.ended_run(id).map(|run| &run.info))
    }

    /// Returns the existing apps at any depth below the group `path` (canonical, `/` for the root).
    pub fn apps_below<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a Arc<AppEntry>> {
        let first = format!("{}/", path.trim_end_matches('/'));
        self.apps
            .range::<_, str>((Bound::Included(first.as_str()), Bound::Unbounded))
            .take_while(move |(id, _)| id.is_below(path))
            .map(|(_, entry)| entry)
            .filter(|entry| !entry.is_removed)
    }

    /// Returns the tasks of an app in order of their ids, also if the app was removed.
    pub fn tasks_of(&self, app: &AppId) -> impl Iterator<Item = &Arc<Task>> + use<'_> {
        self.tasks.range(task_id_range(app.clone())).map(|(_, task)| task)
    }

    /// Returns the tasks of a run in order of their ids.
    pub fn tasks_of_run(&self, run: &RunId) -> impl Iterator<Item = &Arc<Task>> + use<'_> {
        self.tasks.range(task_id_range(run.clone())).map(|(_, task)| task)
    }

    /// Returns the tasks on an agent.
    pub fn tasks_on<'a>(&'a self, agent: &AgentId) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let ids = self.agents.get(agent).map(|agent| &agent.tasks);
        ids.into_iter().flatten().filter_map(|id| self.tasks.get(id))
    }

    /// Whether these tasks have the room that one more task of `app` lacks.
    pub fn hold_room_for<'t>(&self, tasks: impl Iterator<Item = &'t Task>, app: &App) -> bool {
        self.agent_without_room(&resources_by_agent(tasks), app).is_some()
    }

    /// Returns an agent that could run one more task of `app`, has too few free resources for it, and would have enough if those that
    /// are `held` there were free.
    pub fn agent_without_room<'t>(
        &self,
        held: &BTreeMap<&'t AgentId, Resources>,
        app: &App,
    ) -> Option<&'t AgentId> {
        let required = self.requirements_of(app);
        let needed = required.amounts.resources;
        // Constraints that count tasks are checked when the task is placed.
        let counts = AppTaskCounts::of(app);
        let lacks_room = |(id, held): &(&&AgentId, &Resources)| {
            self.agents.get(**id).is_some_and(|agent| {
                !needed.fits(&agent.free())
                    && needed.fits(&agent.free().plus(held))
                    && agent.presence == Presence::NotLost
                    && !agent.is_cordoned()
                    && required.unmet(agent.view(), &counts).next().is_none()
            })
        };
        held.iter().find(lacks_room).map(|(id, _)| *id)
    }

    /// Returns the agent of a task.
    pub fn agent_of(&self, task: &TaskId) -> Option<&Arc<Agent>> {
        self.agents.get(&self.tasks.get(task)?.agent)
    }

    /// Whether a `RestartApplication` of the app is running.
    pub fn is_restarting(&self, app: &AppId) -> bool {
        self.locks.get(app).is_some_and(|lock| lock.action == Some(ActionKind::RestartApplication))
    }

    /// Returns the number of tasks of an app that serve at this moment, also while its tasks fail again and again. Whether the app
    /// serves, `problems::serving_count` says.
    pub fn serving_now(&self, entry: &AppEntry) -> usize {
        let unsettled = self.unsettled_tasks(&entry.app.id).into_iter().filter(|task| task.is_serving());
        entry.task_summary.settled as usize + unsettled.count()
    }

    /// Returns the definition whose tasks serve, if that is not the current definition of the app, as after a change that has
    /// failed. Beside canaries it is the definition of the old tasks.
    pub fn other_serving_definition(&self, entry: &AppEntry) -> Option<&App> {
        if entry.task_summary.outdated == 0 {
            return None;
        }
        let id = &entry.app.id;
        let has_canaries = self.deployment_of(id).is_some_and(|deployment| deployment.has_canaries(id));
        let serving = || self.tasks_of(id).filter(|task| task.is_serving());
        let other = serving().find(|task| task.is_outdated(&entry.app))?;
        (has_canaries || serving().all(|task| task.is_outdated(&entry.app))).then_some(&*other.app)
    }

    /// Returns Marathon's `count` of `/v2/queue`: instances that wait for an agent, or for the confirmation
    /// of their agent.
    pub fn queue_count(&self, app: &AppId) -> usize {
        let Some(entry) = self.app(app) else { return 0 };
        let summary = entry.task_summary;
        let waiting = if summary.outdated == 0 || entry.app.per_agent || self.is_restarting(app) {
            self.allowed_placements(entry).count
        } else {
            entry.app.instances.saturating_sub(summary.total)
        };
        waiting as usize + summary.provisioned as usize
    }

    /// Returns the number of tasks of an app that wait for a lost agent: no others take their places yet.
    /// [`Self::queue_count`] leaves them out, as Marathon does.
    pub fn unreachable_count(&self, app: &AppId) -> usize {
        let is_lost =
            |task: &&Arc<Task>| task.condition == Condition::Unreachable && task.goal == Goal::Running;
        self.unsettled_tasks(app).into_iter().filter(is_lost).count()
    }

    /// Returns the version of the next accepted change: later than all before it, also if the clock has gone
    /// back.
    pub fn next_version(&self) -> Timestamp {
        self.now.max(self.root_version.plus_millis(1))
    }
}

/// Returns the resources that these tasks have on each agent.
pub fn resources_by_agent<'t>(tasks: impl Iterator<Item = &'t Task>) -> BTreeMap<&'t AgentId, Resources> {
    let mut held = BTreeMap::<&AgentId, Resources>::new();
    for task in tasks {
        let on_agent = held.entry(&task.agent).or_default();
        *on_agent = on_agent.plus(&task.app.resources());
    }
    held
}

/// Returns the range of all ids that a task of the app or run can have.
pub fn task_id_range(owner: impl Into<Owner>) -> RangeInclusive<TaskId> {
    let owner = owner.into();
    let bound =
        |uuid, incarnation| TaskId { instance: InstanceId { owner: owner.clone(), uuid }, incarnation };
    bound(Uuid::nil(), 0)..=bound(Uuid::max(), u32::MAX)
}
