//! Job arrays in the control loop. An array waits in the queue while it may start an index, and its time limit applies to each task.

use std::sync::Arc;

use base::time::Timestamp;
use spec::limits::ARRAY_BATCH_SECONDS_MAX;
use state::{Goal, JobCommand, Run, State, Task};

use super::runs::RunActions;
use crate::control::apps::app_view::ClockJumps;

/// Maximum number of tasks that one command ends. The others follow in the next pass.
const TIMED_OUT_MAX: usize = 1_000;

/// Adds what an array needs, besides what any task needs. Does nothing for other runs.
pub(in crate::control) fn examine(
    state: &State,
    run: &Run,
    clock_jumps: ClockJumps,
    now: Timestamp,
    actions: &mut RunActions,
) {
    let Some(array) = run.info.array.as_ref().filter(|_| !run.is_ending()) else { return };
    actions.is_waiting = array.startable(now) > 0;
    actions.due = actions.due.into_iter().chain(array.next_retry(now)).min();
    super::spare::examine_slow_indexes(state, run, now, actions);
    let Some(seconds) = run.job.run.max_run_seconds else { return };
    let deadline = |task: &Arc<Task>| {
        let started_at = task.started_at.filter(|_| task.goal == Goal::Running)?;
        let last_start = if run.info.followers_of(&task.id).is_empty() { 0 } else { ARRAY_BATCH_SECONDS_MAX };
        Some(
            clock_jumps.on_current_clock(started_at).plus_seconds(u64::from(seconds) + u64::from(last_start)),
        )
    };
    let tasks = || state.tasks_of_run(&run.info.id);
    let overdue = tasks().filter(|task| deadline(task).is_some_and(|at| at <= now));
    let overdue: Vec<_> = overdue.take(TIMED_OUT_MAX).map(|task| task.id.clone()).collect();
    actions.command = (!overdue.is_empty()).then_some(JobCommand::TimeOut { tasks: overdue });
    actions.due = tasks().filter_map(deadline).filter(|at| *at > now).chain(actions.due).min();
}
