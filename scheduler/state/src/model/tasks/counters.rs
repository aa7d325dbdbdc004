//! Counts of tasks that the state keeps, so that no query for an app has to read all of its tasks: tasks per
//! condition, a summary of each app ([`TaskSummary`]), its unsettled tasks ([`UnsettledTasks`]), and the
//! tasks per attribute value that constraints depend on.
//!
//! All of them are derived on every master and updated with each task that is added, changed or removed. They
//! are computed anew only when the definition of the app changes. What to do with unsettled tasks is decided
//! in `control`.

use std::sync::Arc;

use base::ids::{AgentId, AppId, InstanceId, TaskId};
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use spec::app::App;
use spec::task::template::Template;
use spec::wire::AgentInfo;
use uuid::Uuid;

use crate::feasibility::AppTaskCounts;
use crate::model::{AppEntry, Condition, State, Task, TaskSummary, task_id_range};

/// The number of tasks in each condition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConditionCounts([u64; Condition::ALL.len()]);

impl ConditionCounts {
    /// Returns the number of tasks in that condition.
    pub fn count(&self, condition: Condition) -> u64 {
        self.0[condition as usize]
    }

    fn increment(&mut self, condition: Condition) {
        self.0[condition as usize] += 1;
    }

    fn decrement(&mut self, condition: Condition) {
        self.0[condition as usize] -= 1;
    }

    /// Returns the counts of these tasks, given that `self` has those of the tasks `before`.
    pub(crate) fn after(
        mut self,
        before: &OrdMap<TaskId, Arc<Task>>,
        tasks: &OrdMap<TaskId, Arc<Task>>,
    ) -> Self {
        for difference in before.diff(tasks) {
            let (was, is) = match difference {
                DiffItem::Add(_, task) => (None, Some(task)),
                DiffItem::Update { old: (_, was), new: (_, is) } => (Some(was), Some(is)),
                DiffItem::Remove(_, task) => (Some(task), None),
            };
            was.into_iter().for_each(|task| self.decrement(task.condition));
            is.into_iter().for_each(|task| self.increment(task.condition));
        }
        self
    }
}

impl FromIterator<Condition> for ConditionCounts {
    fn from_iter<I: IntoIterator<Item = Condition>>(conditions: I) -> Self {
        let mut counts = Self::default();
        conditions.into_iter().for_each(|condition| counts.increment(condition));
        counts
    }
}

impl State {
    /// Adds a new task, reserves its resources and ports on its agent, and counts it. Returns it as the state has it.
    pub(crate) fn insert_task(&mut self, mut task: Task) -> Arc<Task> {
        // A drained agent takes back a task that a transfer of its volumes has stopped.
        task.is_migrating = self.agents.get(&task.agent).is_some_and(|agent| agent.is_draining());
        let task = Arc::new(task);
        let resources = self.own_resources(&task);
        let unreserved_mib = self.unreserved_mib_of(&task);
        if let Some(agent) = self.agents.get_mut(&task.agent).map(Arc::make_mut) {
            agent.reserve(&task, &resources);
            agent.unreserved_mib += unreserved_mib;
        }
        self.count_task(&task, true);
        self.count_holding(&task, true);
        self.condition_counts.increment(task.condition);
        self.tasks.insert(task.id.clone(), task.clone());
        task
    }

    /// Removes a task, releases its resources and ports on its agent, and stops counting it.
    pub fn remove_task(&mut self, id: &TaskId) -> Option<Arc<Task>> {
        let task = self.tasks.remove(id)?;
        let resources = self.own_resources(&task);
        let unreserved_mib = self.unreserved_mib_of(&task);
        if let Some(agent) = self.agents.get_mut(&task.agent).map(Arc::make_mut) {
            agent.release(&task, &resources);
            agent.unreserved_mib = agent.unreserved_mib.saturating_sub(unreserved_mib);
        }
        self.count_task(&task, false);
        self.count_holding(&task, false);
        self.condition_counts.decrement(task.condition);
        Some(task)
    }

    /// Changes a task (never its app, agent or ports) and updates the counts. Returns the task before and
    /// after the change; the latter is shared with the state, so that events hold no copy.
    pub fn update_task(
        &mut self,
        id: &TaskId,
        change: impl FnOnce(&mut Task),
    ) -> Option<(Arc<Task>, Arc<Task>)> {
        let task = self.tasks.get_mut(id)?;
        let before = task.clone();
        change(Arc::make_mut(task));
        let after = task.clone();
        self.count_change(&before, &after);
        Some((before, after))
    }

    /// Updates the counts after a change of a task.
    pub(crate) fn count_change(&mut self, before: &Task, after: &Task) {
        self.condition_counts.decrement(before.condition);
        self.condition_counts.increment(after.condition);
        let counted = |task: &Task| (task.condition, task.waits_to_start, task.holds_back_next_role());
        if counted(before) != counted(after) {
            self.count_instance(before, false);
            self.count_instance(after, true);
        }
        let Some(entry) = after.id.app().and_then(|app| self.apps.get_mut(app)) else { return };
        let [was, is] = [before, after].map(|task| TaskSummary::of(task, &entry.app));
        // The summary contains whether the task is settled: if it is the same, `unsettled` does not change either.
        if was == is {
            return;
        }
        let entry = Arc::make_mut(entry);
        entry.task_summary.subtract(&was);
        entry.task_summary.add(&is);
        if was.settled != is.settled {
            entry.unsettled.update(after);
        }
    }

    /// Counts all tasks of an app again, after its definition has changed.
    pub fn recount_app(&mut self, app: &AppId) {
        let Some(entry) = self.apps.get(app) else {
            return;
        };
        let counts = self.count_app_tasks(&entry.app);
        if let Some(entry) = self.apps.get_mut(app).map(Arc::make_mut) {
            (entry.task_summary, entry.unsettled, entry.task_counts) = counts;
        }
    }

    /// Counts all tasks of an app again if its constraints count any.
    pub(crate) fn recount_constrained_app(&mut self, app: &AppId) {
        if self.apps.get(app).is_some_and(|entry| entry.task_counts.is_counting()) {
            self.recount_app(app);
        }
    }

    /// Computes all counts of an app from its tasks.
    pub(crate) fn count_app_tasks(&self, app: &App) -> (TaskSummary, UnsettledTasks, AppTaskCounts) {
        let (mut summary, mut unsettled) = (TaskSummary::default(), UnsettledTasks::default());
        for task in self.tasks_of(&app.id) {
            summary.count(task, app);
            unsettled.update(task);
        }
        (summary, unsettled, self.task_counts_of(app))
    }

    /// Counts the tasks of an app for its constraints. Tasks that are replaced do not count.
    pub fn task_counts_of<'a>(&self, template: impl Into<Template<'a>>) -> AppTaskCounts {
        let template = template.into();
        let mut counts = AppTaskCounts::of(template);
        if counts.is_counting() {
            let constraining = self.tasks_of(template.id()).filter(|task| !task.needs_replacement(template));
            for agent in constraining.filter_map(|task| self.agents.get(&task.agent)) {
                counts.add(template, &agent.info);
            }
        }
        counts
    }

    /// Moves the tasks of an agent whose host name or attributes have changed to the new values in the counts
    /// of their apps.
    pub(crate) fn update_task_counts(&mut self, agent: &AgentId, from: &AgentInfo, to: &AgentInfo) {
        if from.hostname == to.hostname && from.attributes == to.attributes {
            return;
        }
        let tasks: Vec<_> = self.tasks_on(agent).cloned().collect();
        for task in tasks {
            let Some(app) = task.id.app() else { continue };
            let Some(entry) = constrained_by(&task, self.apps.get_mut(app)) else { continue };
            entry.task_counts.remove(&entry.app, from);
            entry.task_counts.add(&entry.app, to);
        }
    }

    /// Counts the task of a run with roles, or stops counting it.
    fn count_instance(&mut self, task: &Task, is_there: bool) {
        let Some(run) = task.id.run().filter(|_| task.identity.is_some()) else { return };
        let counts = self.gang_counts.entry(run.clone()).or_default();
        Arc::make_mut(counts).count(task, is_there);
        if counts.is_empty() {
            self.gang_counts.remove(run);
        }
    }

    fn count_task(&mut self, task: &Task, is_there: bool) {
        let Some(app) = task.id.app() else { return self.count_instance(task, is_there) };
        let Some(entry) = self.apps.get_mut(app).map(Arc::make_mut) else { return };
        let part = TaskSummary::of(task, &entry.app);
        if is_there {
            entry.task_summary.add(&part);
            entry.unsettled.update(task);
        } else {
            entry.task_summary.subtract(&part);
            entry.unsettled.remove(task);
        }
        if !entry.task_counts.is_counting() || task.needs_replacement(&entry.app) {
            return;
        }
        let Some(agent) = self.agents.get(&task.agent) else {
            return;
        };
        if is_there {
            entry.task_counts.add(&entry.app, &agent.info);
        } else {
            entry.task_counts.remove(&entry.app, &agent.info);
        }
    }
}

/// Returns the entry of an app, if one of its constraints counts this task.
fn constrained_by<'a>(task: &Task, entry: Option<&'a mut Arc<AppEntry>>) -> Option<&'a mut AppEntry> {
    let entry =
        entry.filter(|entry| entry.task_counts.is_counting() && !task.needs_replacement(&entry.app))?;
    Some(Arc::make_mut(entry))
}

/// If more than 1/16 of the tasks are unsettled, scan the ids of all of them instead of looking each up.
const SCAN_DIVISOR: usize = 16;

/// The tasks of an app that are not settled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnsettledTasks(
    /// Instance UUID and incarnation, which identify a task within its app. Every task that starts is
    /// inserted here on every master, and comparing the app id each time would cost more than the rest.
    OrdSet<(Uuid, u32)>,
);

impl UnsettledTasks {
    /// Returns the number of unsettled tasks.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether all tasks are settled.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a task of the app is not settled.
    pub fn contains(&self, task: &TaskId) -> bool {
        self.0.contains(&task_key(task))
    }

    /// Adds or removes a task, depending on whether it is settled now.
    pub(crate) fn update(&mut self, task: &Task) {
        if task.is_settled() {
            self.remove(task);
        } else {
            self.0.insert(task_key(&task.id));
        }
    }

    /// Removes a task that no longer exists.
    pub fn remove(&mut self, task: &Task) {
        self.0.remove(&task_key(&task.id));
    }
}

fn task_key(task: &TaskId) -> (Uuid, u32) {
    (task.instance.uuid, task.incarnation)
}

impl State {
    /// Returns the unsettled tasks of an app in order of their ids. The cost grows with their number, not
    /// with the size of the app.
    pub fn unsettled_tasks(&self, app: &AppId) -> Vec<&Arc<Task>> {
        let Some(entry) = self.apps.get(app).filter(|entry| !entry.unsettled.is_empty()) else {
            return Vec::new();
        };
        let (unsettled, settled_count) = (&entry.unsettled, entry.task_summary.settled as usize);
        if unsettled.len() > settled_count / SCAN_DIVISOR {
            // Both have the same order, so the settled tasks need not be read.
            let mut keys = unsettled.0.iter().peekable();
            let tasks = self.tasks.range(task_id_range(app.clone()));
            let unsettled = tasks.filter(|(id, _)| keys.next_if(|key| **key == task_key(id)).is_some());
            return unsettled.map(|(_, task)| task).collect();
        }
        let id = |(uuid, incarnation): &(Uuid, u32)| TaskId {
            instance: InstanceId { owner: entry.app.id.clone().into(), uuid: *uuid },
            incarnation: *incarnation,
        };
        unsettled.0.iter().filter_map(|key| self.tasks.get(&id(key))).collect()
    }
}
