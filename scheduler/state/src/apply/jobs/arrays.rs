//! The tasks of job arrays. A placement names only the run: `apply` gives it the next index, so that no index gets two tasks,
//! whichever leader has proposed it.

use std::sync::Arc;

use base::ids::{RunId, TaskId};
use base::time::Timestamp;
use spec::job::{Job, index_name};
use spec::wire::TaskState;

use crate::apply::ApplyContext;
use crate::apply::tasks::task_endings::Ending;
use crate::model::jobs::array::IndexEnd;
use crate::model::jobs::job::DROPPED_MAX;
use crate::model::{
    ArrayProgress, Attempt, EndedRun, Event, Goal, IndexAttempts, JobRefusal, KillReason, Run, RunRequest,
    Submitter, Task,
};

impl ApplyContext<'_> {
    /// Returns the indexes for a run of a job that repeats what the last run of `client` has not completed. For somebody who has
    /// no run of the job, that is its last run.
    pub(in crate::apply) fn unfinished_indexes(
        &self,
        request: &RunRequest,
        client: &Submitter,
    ) -> Result<ArrayProgress, JobRefusal> {
        let id = &request.job;
        let entry = self.state.job(id).ok_or_else(|| JobRefusal::NoJob(id.clone()))?;
        if self.state.runs_of(id).next().is_some() {
            return Err(JobRefusal::ArrayActive);
        }

        // The results of the two runs would count as one. An operator may fix a job for its user.
        if request.definition.is_none()
            && let Some(colleague) = self.state.job_replaced_by(id, client)
            && !self.state.may_change_run(client, colleague)
        {
            return Err(JobRefusal::Replaced { by: colleague.name.clone() });
        }

        let ended = entry.ended_runs();
        let own = ended.iter().find(|run| match request.belongs_to_client {
            true => run.info.submitter.is(client),
            false => !self.state.is_colleagues(&run.info.submitter, client),
        });
        indexes_left_by(own.or(ended.first()).copied(), request.definition.as_ref().unwrap_or(&entry.job))
    }

    /// Ends tasks that have run for longer than `maxRunSeconds`. Their indexes fail.
    pub(in crate::apply) fn time_out_indexes(&mut self, tasks: &[TaskId]) {
        for id in tasks {
            let is_wanted = self.state.tasks.get(id).is_some_and(|task| task.goal == Goal::Running);
            let Some(run) = id.run().filter(|_| is_wanted) else { continue };
            self.change_run(run, |run| {
                let position = run.info.position_of(id);
                let array = run.info.array.as_mut().map(Arc::make_mut);
                if let Some(attempts) = array.and_then(|array| array.running.get_mut(&position)) {
                    attempts.is_too_long = true;
                }
            });
            self.set_goal(id, Goal::Decommissioned, KillReason::Requested);
        }
    }

    /// Records the end of an array's task, which was removed from the state. `is_dropped`: the task is not to blame for it.
    pub(in crate::apply) fn end_index(&mut self, id: &RunId, task: &Task, ending: &Ending, is_dropped: bool) {
        let with_backups = self.state.runs.get(id).filter(|run| run.job.has_backup_tasks()).cloned();
        if with_backups.is_some_and(|run| !self.settle_race(&run, task, ending)) {
            return self.end_array_if_over(id);
        }

        let (now, mut attempt) = (self.state.now, Attempt::clone(&self.attempt_of(task, ending)));
        self.change_run(id, |run| {
            attempt.rank = run.info.position_of(&task.id);
            // Any index of the batch may be the cause, so none fails for it. The first one is repeated by itself.
            let is_cause_unknown = ending.passed.is_none() && !run.info.followers_of(&task.id).is_empty();
            let Some(array) = run.info.array.as_mut().map(Arc::make_mut) else { return };
            let position = array.end_batch(attempt.rank, ending.passed.unwrap_or(0).into());
            let attempts = array.running.get(&position).copied().unwrap_or_default();
            attempt.passed = position - attempt.rank;
            attempt.instance = index_name(array.indexes.at(position));
            let interruption = run.take_interruption(task, ending, attempts, now);
            let end = match ending.state {
                _ if let Some(end) = interruption => end,
                TaskState::Finished => IndexEnd::Succeeded,
                _ if is_cause_unknown && run.stop.is_none() => {
                    IndexEnd::Retried(now, IndexAttempts { is_too_long: false, ..attempts })
                }
                _ if attempts.is_too_long => {
                    attempt.message = "It took longer than maxRunSeconds".to_owned();
                    IndexEnd::Failed
                }
                _ if run.stop.is_some() => IndexEnd::Stopped,

                _ => after_failure(run, attempts, is_dropped, now),
            };
            let attempt = Arc::new(attempt);
            if end == IndexEnd::Failed {
                run.info.failure = Some(attempt.clone());
            }
            run.info.add_attempt(attempt);
            if let Some(array) = &mut run.info.array {
                Arc::make_mut(array).end(position, end);
            }
        });
        self.end_array_if_over(id);
    }

    /// Ends an array that has nothing left to do, or else reports its change.
    pub(super) fn end_array_if_over(&mut self, id: &RunId) {
        let Some(run) = self.state.runs.get(id).cloned() else { return };
        let has_work = run.stop.is_none() && run.info.array.as_ref().is_none_or(|array| array.pending() > 0);
        if has_work || self.state.tasks_of_run(id).next().is_some() {
            self.emit(Event::RunChanged { run });
        } else {
            self.end_run(&run);
        }
    }
}

/// Returns the indexes of a job that an ended run has not completed.
pub(super) fn indexes_left_by(ended: Option<&Arc<EndedRun>>, job: &Job) -> Result<ArrayProgress, JobRefusal> {
    let last = ended.and_then(|run| run.info.array.as_ref()).filter(|last| !last.is_complete());
    let (Some(array), Some(last)) = (&job.array, last) else {
        return Err(JobRefusal::NoFailedIndexes);
    };
    let mut progress = ArrayProgress::of(array);
    if progress.indexes != last.indexes {
        return Err(JobRefusal::OtherIndexes);
    }
    progress.skip_successes_of(last);
    Ok(progress)
}

/// Applies the restart policy to one index.
fn after_failure(run: &Run, mut attempts: IndexAttempts, is_dropped: bool, now: Timestamp) -> IndexEnd {
    match is_dropped && attempts.dropped < DROPPED_MAX {
        true => attempts.dropped += 1,
        false => attempts.failures += 1,
    }
    let at = run.restart_at(attempts.failures, attempts.failures.max(1), now);
    at.map_or(IndexEnd::Failed, |at| IndexEnd::Retried(at, attempts))
}
