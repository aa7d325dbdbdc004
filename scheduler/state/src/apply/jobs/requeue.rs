//! Cancels runs and single indexes, and decides which tasks return to the queue without counting as failures.

use std::sync::Arc;

use base::ids::{RunId, TaskId};
use base::time::Timestamp;
use spec::job::ArrayIndexes;
use spec::wire::TaskState;

use crate::apply::ApplyContext;
use crate::apply::tasks::task_endings::Ending;
use crate::model::jobs::array::IndexEnd;
use crate::model::{AttemptCause, Goal, IndexAttempts, JobRefusal, KillReason, Run, StopReason, Task};
use crate::past::OldRule;

/// A task that asks for it at once, again and again, must not keep the masters busy.
const REQUEUE_DELAY_MILLIS: u64 = 1_000;

impl ApplyContext<'_> {
    pub(in crate::apply) fn interrupt_run(
        &mut self,
        id: &RunId,
        indexes: Option<&ArrayIndexes>,
        requeues: bool,
    ) -> Result<(), JobRefusal> {
        let run = self.state.runs.get(id).cloned().ok_or_else(|| JobRefusal::NoRun(id.clone()))?;
        if run.gang.is_some() && indexes.is_none() && !self.state.follows(OldRule::GangsAreNotInterrupted) {
            if !requeues {
                let tasks = Vec::from_iter(self.state.tasks_of_run(id).map(|task| task.id.clone()));
                tasks
                    .iter()
                    .for_each(|task| self.set_goal(task, Goal::Decommissioned, KillReason::Cancelled));
                // This overrides a time limit, after which a task could ask to be requeued.
                self.change_run(id, |run| _ = run.stop.take_if(|reason| *reason == StopReason::TooLong));
                return self.stop_run(id, StopReason::Requested);
            }
            if !run.is_ending() {
                self.requeue_gang(
                    id,
                    self.state.now.plus_millis(REQUEUE_DELAY_MILLIS),
                    KillReason::Requested,
                );
            }
            return Ok(());
        }
        if run.gang.is_some() || run.job.array.as_ref().is_some_and(|array| array.batch.is_some()) {
            return Err(JobRefusal::Indivisible);
        }
        let position = |index| {
            let found = run.info.array.as_ref().and_then(|array| array.indexes.position_of(index));
            found.ok_or(JobRefusal::NoIndex(index))
        };
        let positions =
            indexes.map(|indexes| (0..indexes.count()).map(|n| position(indexes.at(n))).collect());
        let positions: Option<Vec<u32>> = positions.transpose()?;
        let is_named = |task: &TaskId| {
            positions.as_ref().is_none_or(|named| named.binary_search(&run.info.position_of(task)).is_ok())
        };
        let tasks = self.state.tasks_of_run(id).map(|task| task.id.clone());
        let tasks: Vec<TaskId> = tasks.filter(|task| is_named(task) && !run.is_overtaken(task)).collect();
        self.change_run(id, |run| {
            for task in &tasks {
                let position = run.info.position_of(task);
                *run.info.interrupted.entry(position).or_insert(requeues) &= requeues;
            }
            positions.iter().filter(|_| !requeues).for_each(|positions| run.cancel_pending(positions));
        });
        let reason = if requeues { KillReason::Requested } else { KillReason::Cancelled };
        tasks.iter().for_each(|task| self.set_goal(task, Goal::Decommissioned, reason));
        if positions.is_none() && !requeues {
            return self.stop_run(id, StopReason::Requested);
        }
        self.end_array_if_over(id);
        Ok(())
    }

    pub(in crate::apply) fn recorded_cause(&self, task: &Task, ending: &Ending) -> Option<AttemptCause> {
        self.state.runs.get(task.id.run()?).filter(|run| run.info.number.is_some())?.cause_of(task, ending)
    }
}

impl Run {
    /// Fails those of the ascending positions that wait for a task.
    fn cancel_pending(&mut self, positions: &[u32]) {
        let Some(array) = self.info.array.as_mut().map(Arc::make_mut) else { return };
        let is_named = |position: u32| positions.binary_search(&position).is_ok();
        let passed = array.next..positions.last().map_or(0, |last| last + 1).max(array.next);
        array.next = passed.end;
        let delayed: Vec<_> =
            array.delayed.keys().copied().filter(|(_, position)| is_named(*position)).collect();
        delayed.iter().for_each(|key| _ = array.delayed.remove(key));
        let queued = std::mem::take(&mut array.queued);
        for position in queued.iter().chain(passed).chain(delayed.iter().map(|(_, position)| *position)) {
            if is_named(position) {
                array.failed.insert(position);
                self.info.cancelled.insert(position);
            } else {
                array.queued.insert(position);
            }
        }
    }

    fn cause_of(&self, task: &Task, ending: &Ending) -> Option<AttemptCause> {
        let index =
            self.info.array.as_ref().and_then(|array| array.running.get(&self.info.position_of(&task.id)));
        let is_too_long =
            self.stop == Some(StopReason::TooLong) || index.is_some_and(|index| index.is_too_long);
        match ending.state {
            TaskState::Finished => None,
            _ if is_too_long => Some(AttemptCause::TooLong),
            _ if ending.exit.is_some_and(|exit| exit.out_of_memory) => Some(AttemptCause::OutOfMemory),
            TaskState::Gone => Some(AttemptCause::MachineLost),
            TaskState::Killed if task.is_migrating => Some(AttemptCause::MachineLost),
            _ => None,
        }
    }

    /// Returns when a task that has ended is back in the queue, unless its end counts. Uses up a client's request for it.
    pub(in crate::apply) fn take_requeue(
        &mut self,
        task: &Task,
        ending: &Ending,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let requested = self.info.interrupted.remove(&self.info.position_of(&task.id));
        let is_stopped = self.stop.is_some_and(|reason| reason != StopReason::TooLong);
        if is_stopped || ending.state == TaskState::Finished || requested == Some(false) {
            return None;
        }
        let rules = self.job.run.restart;
        let code = ending.exit.and_then(|exit| u32::try_from(exit.code?).ok());
        if requested.is_some() || (code.is_some() && code == rules.requeue_exit_code) {
            return Some(now.plus_millis(REQUEUE_DELAY_MILLIS));
        }
        let is_requeued = match self.cause_of(task, ending) {
            Some(AttemptCause::TooLong) => false,
            _ if task.evicted.is_some() => rules.requeue_interrupted != Some(false),
            cause => cause == Some(AttemptCause::MachineLost) && rules.requeue_interrupted == Some(true),
        };
        is_requeued.then_some(now)
    }

    /// Returns what becomes of an index that is cancelled or requeued.
    pub(in crate::apply) fn take_interruption(
        &mut self,
        task: &Task,
        ending: &Ending,
        attempts: IndexAttempts,
        now: Timestamp,
    ) -> Option<IndexEnd> {
        let position = self.info.position_of(&task.id);
        let is_cancelled = self.info.interrupted.get(&position) == Some(&false);

        match self.take_requeue(task, ending, now) {
            Some(at) => Some(IndexEnd::Retried(at, IndexAttempts { is_too_long: false, ..attempts })),
            None => (is_cancelled && ending.state != TaskState::Finished).then(|| {
                self.info.cancelled.insert(position);
                IndexEnd::Failed
            }),
        }
    }
}
