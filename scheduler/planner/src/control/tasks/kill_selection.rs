//! Selects the tasks to end when an app has too many (marathon.md section 5.2).
//!
//! Tasks that don't serve go before those that do. Marathon's order and the constraints only decide within each of the two sets.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashSet, VecDeque};
use std::sync::Arc;

use base::ids::TaskId;
use mutants::Mutant;
use spec::app::{App, KillSelection, Operator};
use state::feasibility::field_value;
use state::{Condition, Goal, KillReason, State, Task};

use crate::control::actions::AppActions;
use crate::control::apps::app_view::AppView;

/// Whether a task that another one replaces remains to be ended: it is neither ending nor inactive.
pub(in crate::control) fn remains(task: &Task) -> bool {
    let is_gone = matches!(task.condition, Condition::Killing | Condition::UnreachableInactive);
    task.goal == Goal::Running && !is_gone
}

/// Whether clients are sent to a task: it is healthy and ready, and its machine has not been silent for so long that it left DNS.
pub(in crate::control) fn serves(state: &State, task: &Task) -> bool {
    task.is_serving() && state.agents.get(&task.agent).is_some_and(|agent| !agent.names_withdrawn)
}

/// Ends `count` of the tasks for which `may_end` is true.
pub(in crate::control) fn end_surplus(
    view: &AppView<'_>,
    app: &App,
    may_end: impl Fn(&Task) -> bool,
    named: &[TaskId],
    count: usize,
    actions: &mut AppActions,
) {
    if count == 0 {
        return;
    }
    let tasks: Vec<_> = view.all_tasks().into_iter().filter(|task| may_end(task)).collect();
    let chosen = choose_victims(view.state, app, &tasks, named, count, |task| view.is_silent(task));
    actions.decommission.extend(chosen.into_iter().map(|task| (task, KillReason::Surplus)));
}

/// Chooses `count` of `tasks`: first the `named` ones, then tasks that are being killed to be restarted, then those that don't serve,
/// and then the rest. The last two are chosen so that the groups of GROUP_BY constraints stay even, then by condition, and then by
/// `killSelection`. Tasks that may have ended with their machines (`is_silent`) come before those that surely run.
///
/// Of an indexed app the tasks with the highest indexes are chosen, so that the others are numbered from 0. If the app is not
/// indexed any more, the indexes of its old tasks do not count: a task that serves could end instead of one that does not.
pub fn choose_victims(
    state: &State,
    app: &App,
    tasks: &[&Arc<Task>],
    named: &[TaskId],
    count: usize,
    is_silent: impl Fn(&Task) -> bool,
) -> Vec<TaskId> {
    if app.indexed && tasks.iter().any(|task| task.app.indexed) {
        let mut sorted = tasks.to_vec();
        sorted.sort_by_key(|task| Reverse(task.identity.as_ref().map(|identity| identity.index)));
        return sorted.into_iter().take(count).map(|task| task.id.clone()).collect();
    }
    let named: HashSet<&TaskId> = named.iter().filter(|task| task.app() == Some(&app.id)).collect();
    let is_first = |task: &Task| named.contains(&task.id) || task.goal == Goal::Restarting;
    let is_spared = |task: &Task| serves(state, task) || mutants::is_enabled(Mutant::StopServingFirst);
    let mut sorted = tasks.to_vec();
    sorted.sort_by_cached_key(|task| {
        (
            !named.contains(&task.id),
            !is_first(task),
            is_spared(task),
            state.is_primary(task) == Some(true),
            kill_order(app, task, is_silent(task)),
        )
    });

    let (first, others) = sorted.split_at(sorted.iter().take_while(|task| is_first(task)).count());
    let (idle, serving) = others.split_at(others.iter().take_while(|task| !is_spared(task)).count());
    let mut chosen: Vec<&Arc<Task>> = first.iter().copied().take(count).collect();
    chosen.extend(take_evenly(state, app, idle, count - chosen.len()));
    chosen.extend(take_evenly(state, app, serving, count - chosen.len()));
    chosen.into_iter().map(|task| task.id.clone()).collect()
}

/// Returns the sort key of a task: by whether its agent answers, then by condition, then by `killSelection`. After an election
/// no agent has answered yet, and the rest decides as at other times.
fn kill_order(app: &App, task: &Task, is_silent: bool) -> (bool, u8, u64, Reverse<u64>, TaskId) {
    let condition = match task.condition {
        Condition::Unreachable => 0,
        Condition::Staging => 1,
        Condition::Starting => 2,
        Condition::Running => 3,
        Condition::Provisioned | Condition::Killing | Condition::UnreachableInactive => 4,
    };
    let answers = !is_silent && task.condition != Condition::Unreachable;
    let staged = task.staged_at.millis();
    let (oldest, youngest) = match app.kill_selection {
        KillSelection::OldestFirst => (staged, 0),
        KillSelection::YoungestFirst => (0, staged),
    };
    (answers, condition, oldest, Reverse(youngest), task.id.clone())
}

/// Returns the sort key of a task that a new one replaces. Tasks that do not count for `minimumHealthCapacity` end first: unhealthy
/// ones, then new ones that are watched, also if they have to move. Then come those that are not ready, those whose agents do not
/// answer, which may still serve, and those that are not available. The primary is last. The `killSelection` is that of `app`.
pub(in crate::control) fn replacement_order(view: &AppView<'_>, app: &App, task: &Task) -> impl Ord + use<> {
    let is_old = view.app.is_none_or(|current| task.is_outdated(current));
    let is_silent = view.is_silent(task);
    let counts = task.is_healthy() && (is_old || task.watched_since.is_none());
    let is_primary = view.state.is_primary(task) == Some(true);
    (
        counts,
        serves(view.state, task),
        task.is_healthy() && !is_silent,
        is_primary,
        task.is_available(),
        is_old,
        kill_order(app, task, is_silent),
    )
}

/// Returns `count` of `tasks`, each the first one of the largest group at that time.
fn take_evenly<'a>(state: &State, app: &App, tasks: &[&'a Arc<Task>], count: usize) -> Vec<&'a Arc<Task>> {
    let is_group = |operator| operator == Operator::GroupBy;
    let fields = app.constraints.iter().filter(|constraint| is_group(constraint.operator));
    let fields: Vec<_> = fields.map(|constraint| constraint.field.as_str()).collect();
    if fields.is_empty() {
        return tasks.iter().copied().take(count).collect();
    }
    let mut groups = TaskGroups::of(state, &fields, tasks);
    (0..count).map_while(|_| groups.take_from_largest()).collect()
}

/// Tasks by group. The tasks of a group have the same value in each grouping field.
struct TaskGroups<'a> {
    /// Tasks of each group in the order of `kill_order`, with their positions in the list of all tasks. The key has the numbers
    /// of its values.
    queues: BTreeMap<Vec<usize>, VecDeque<(usize, &'a Arc<Task>)>>,
    /// Number of tasks with each value, by the number of the value.
    sizes: Vec<usize>,
    /// The groups that have tasks, by rank. The rank is the one that a group had when it was added; since then it can only have
    /// fallen.
    ranked: BinaryHeap<GroupRank>,
}

/// What decides between groups, of which the greatest is next: the size, the position of the next task, and the key.
type GroupRank = (usize, Reverse<usize>, Vec<usize>);

impl<'a> TaskGroups<'a> {
    fn of(state: &State, fields: &[&str], tasks: &[&'a Arc<Task>]) -> Self {
        let mut groups = Self { queues: BTreeMap::new(), sizes: Vec::new(), ranked: BinaryHeap::new() };
        let mut numbers = BTreeMap::new();
        for (position, task) in tasks.iter().enumerate() {
            let agent = state.agents.get(&task.agent);
            let value = |field: &str| Some(field_value(&agent?.info, field)?.into_owned());
            let mut key = Vec::with_capacity(fields.len());
            for (n, field) in fields.iter().enumerate() {
                let number = *numbers.entry((n, value(field))).or_insert(groups.sizes.len());
                groups.sizes.resize(groups.sizes.len().max(number + 1), 0);
                groups.sizes[number] += 1;
                key.push(number);
            }
            groups.queues.entry(key).or_default().push_back((position, *task));
        }
        groups.ranked = groups.queues.keys().filter_map(|key| groups.rank(key)).collect();
        groups
    }

    /// Returns the rank of a group; `None` if it has no task left. Its size is the number of tasks with each of its values.
    fn rank(&self, key: &[usize]) -> Option<GroupRank> {
        let (position, _) = self.queues.get(key)?.front()?;
        let size = key.iter().map(|number| self.sizes[*number]).sum();
        Some((size, Reverse(*position), key.to_vec()))
    }

    fn take_from_largest(&mut self) -> Option<&'a Arc<Task>> {
        loop {
            let first = self.ranked.pop()?;
            let key = &first.2;
            let now = self.rank(key)?;
            if now != first {
                self.ranked.push(now);
                continue;
            }
            key.iter().for_each(|number| self.sizes[*number] -= 1);
            let (_, task) = self.queues.get_mut(key)?.pop_front()?;
            let next = self.rank(key);
            self.ranked.extend(next);
            return Some(task);
        }
    }
}
