//! What runs would like of spare capacity: an elastic run more instances, and an array second tasks for its slow indexes.
//! `tasks::spare_turns` hands it out.

use std::sync::Arc;

use base::time::Timestamp;
use spec::wire::TaskState;
use state::{Run, State, Task};

use super::runs::RunActions;

/// Time between two looks for spare capacity. No event tells a run that is not in the queue of freed resources.
const SPARE_RECHECK_MILLIS: u64 = 1_000;
/// An index is slow once it has taken this many percent of the time that a typical one takes.
const SLOW_PERCENT: u64 = 150;
/// It also has to be this much slower, since a second task takes time to start.
const SLOW_MILLIS_MIN: u64 = 500;
/// Maximum number of backup tasks that an array gets in one pass.
const BACKUP_TASKS_MAX: usize = 100;

/// What a run asks of spare capacity.
#[derive(Clone, Debug)]
pub(in crate::control) enum SpareWish {
    /// An elastic run has what it needs to start, and takes what else is there.
    Start,
    /// An elastic run works below its maximum.
    Growth,
    /// These tasks of an array are slow, the slowest first.
    BackupTasks(Vec<Arc<Task>>),
}

impl RunActions {
    pub(super) fn wish(&mut self, wish: SpareWish, now: Timestamp) {
        self.wish = Some(wish);
        self.recheck_spare(now, 0);
    }

    /// A look at a run takes time for each of its `tasks`.
    fn recheck_spare(&mut self, now: Timestamp, tasks: u32) {
        let at = now.plus_millis(SPARE_RECHECK_MILLIS + u64::from(tasks));
        self.due = self.due.into_iter().chain([at]).min();
    }
}

/// Adds the wish of an elastic run that is below its maximum.
pub(super) fn examine_growth(state: &State, run: &Run, now: Timestamp, actions: &mut RunActions) {
    let Some(role) = run.elastic_role().filter(|role| role.size < *role.range.end()) else { return };
    if run.is_choosing_size() {
        return;
    }
    // The control loop does not look at instances that begin to run.
    actions.recheck_spare(now, role.size);
    if state.may_grow(run) {
        actions.wish = Some(SpareWish::Growth);
    }
}

/// Adds the wish of an array whose last indexes are slow, or the time at which the first of them will be.
pub(super) fn examine_slow_indexes(state: &State, run: &Run, now: Timestamp, actions: &mut RunActions) {
    let Some(array) = run.info.array.as_ref() else { return };
    if !run.job.has_backup_tasks() || array.pending() > 0 {
        return;
    }
    let Some(typical) = typical_millis(run) else { return };
    let slow_after = (typical * SLOW_PERCENT / 100).max(typical + SLOW_MILLIS_MIN);
    let slow_at = |task: &Task| task.staged_at.plus_millis(slow_after);

    let tasks: Vec<&Arc<Task>> = state.tasks_of_run(&run.info.id).collect();
    let room = (array.parallel as usize).saturating_sub(tasks.len()).min(BACKUP_TASKS_MAX);
    let candidates = tasks.into_iter().filter(|task| state.may_back_up(run, task)).cloned();
    let (mut slow, others): (Vec<_>, Vec<_>) = candidates.partition(|task| slow_at(task) <= now);
    actions.due = others.iter().map(|task| slow_at(task)).chain(actions.due).min();

    slow.sort_by_key(|task| task.staged_at);
    slow.truncate(room);
    if !slow.is_empty() {
        actions.wish(SpareWish::BackupTasks(slow), now);
    }
}

/// Returns the median time from the placement to the end of the latest successful tasks.
fn typical_millis(run: &Run) -> Option<u64> {
    let successes = run.info.attempts.iter().filter(|attempt| attempt.state == TaskState::Finished);
    let mut times: Vec<u64> =
        successes.map(|attempt| attempt.ended_at.millis_since(attempt.staged_at)).collect();
    times.sort();
    times.get(times.len() / 2).copied()
}
