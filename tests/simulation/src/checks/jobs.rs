//! Invariants of jobs, by the events of each entry. I18: a run begins once and ends once, and has no more attempts than
//! its job allows; an array starts no index again that has succeeded, and succeeds only when all have. I19: a schedule starts at most one run for each planned time, in the order of these times, and none
//! beside another run if its policy forbids that. I65: a task that a loss of power has ended does not fail, and its run goes on if it asks
//! to be requeued. I84: each run that ends has a record in the history.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::{InstanceId, JobId, RunId, TaskId};
use base::time::Timestamp;
use spec::job::ConcurrencyPolicy;
use spec::wire::TaskState;
use state::{Event, Goal, Run, RunOutcome, State, StopReason, Task};

use super::Checks;
use crate::master::ObservedEntry;
use crate::queue::Millis;

/// What the invariants need to know of the past of runs.
#[derive(Debug, Default)]
pub(super) struct ObservedRuns {
    active: BTreeSet<RunId>,
    ended: BTreeSet<RunId>,
    /// The instances of active arrays that have succeeded.
    succeeded: BTreeMap<RunId, BTreeSet<InstanceId>>,
    /// The tasks that ran when their machines lost power.
    powered_off: BTreeSet<TaskId>,
    /// The latest planned time of each job for which a run has begun.
    pub(super) planned: BTreeMap<JobId, Timestamp>,
}

impl Checks {
    /// Notes that a task ran when its machine lost power.
    pub(crate) fn note_power_loss(&mut self, task: &TaskId) {
        self.runs.powered_off.extend(task.run().map(|_| task.clone()));
    }

    fn check_power_loss(
        &mut self,
        now: Millis,
        task: &Task,
        state: TaskState,
        before: &State,
        after: &State,
    ) {
        let Some(id) = task.id.run().filter(|_| self.runs.powered_off.remove(&task.id)) else { return };
        self.require(state != TaskState::Failed, now, "I65", || {
            format!("{} has failed because of a reboot", task.id)
        });

        let asks = |run: &&std::sync::Arc<Run>| {
            run.job.run.restart.requeue_interrupted == Some(true) && !run.is_ending()
        };
        if task.goal == Goal::Running && before.runs.get(id).as_ref().is_some_and(asks) {
            let has_failed = after
                .past_run(id)
                .is_some_and(|run| run.outcome == RunOutcome::Failed && run.info.array.is_none());
            self.require(!has_failed, now, "I65", || format!("{id} is not requeued after a reboot"));
        }
    }

    pub(super) fn check_runs(&mut self, now: Millis, before: &State, entry: &ObservedEntry) {
        for event in &entry.applied.events {
            if let Event::TaskEnded { task, state, .. } = event {
                self.check_power_loss(now, task, *state, before, &entry.after);
            }
            match event {
                Event::RunChanged { run } => self.check_run_change(now, run, &entry.after),
                Event::RunEnded { run } => {
                    let id = &run.info.id;
                    let was_active = self.runs.active.remove(id);
                    self.runs.ended.insert(id.clone());
                    self.require(was_active, now, "I18", || format!("run {id} ends and was not active"));
                    let is_recorded =
                        entry.after.history.find(id).is_some_and(|record| record.run.outcome == run.outcome);
                    self.require(is_recorded, now, "I84", || format!("the history lacks the end of {id}"));
                    let seen = self.runs.succeeded.remove(id).map_or(0, |instances| instances.len() as u32);
                    let is_right = run.info.array.as_ref().is_none_or(|array| {
                        array.skipped + seen == array.succeeded()
                            && (run.outcome == RunOutcome::Succeeded)
                                == (array.skipped + seen == array.indexes.count())
                    });
                    self.require(is_right, now, "I18", || {
                        format!("{seen} indexes have succeeded of {run:?}")
                    });
                }
                Event::TaskEnded { task, state: TaskState::Finished, .. } => {
                    if let Some(run) = task.id.run().filter(|_| task.app.env.contains_key("GANTRY_INDEX")) {
                        let is_first = self
                            .runs
                            .succeeded
                            .entry(run.clone())
                            .or_default()
                            .insert(task.id.instance.clone());
                        let has_rival = before.runs.get(run).is_some_and(|run| run.job.has_backup_tasks());
                        self.require(is_first || has_rival, now, "I18", || {
                            format!("the index of {} succeeds again", task.id)
                        });
                    }
                }
                Event::TaskStartable { task } => self.check_size(now, task, &entry.after),
                Event::TaskPlaced { task } => self.check_attempt(now, task, &entry.after),
                _ => {}
            }
        }
        let are_equal = self.runs.active.iter().eq(entry.after.runs.keys());
        self.require(are_equal, now, "I18", || {
            format!("at index {} other runs are active than have begun and not ended", entry.applied.index)
        });
    }

    /// The instances of an elastic run start with a size within its range (I85).
    fn check_size(&mut self, now: Millis, task: &Task, after: &State) {
        let role = task.id.run().and_then(|run| after.runs.get(run)?.elastic_role());
        if let Some((role, identity)) = role.filter(|role| role.has(task)).zip(task.identity.as_ref()) {
            self.require(role.range.contains(&identity.count), now, "I85", || {
                format!("{} starts as one of {}, and its range is {:?}", task.id, identity.count, role.range)
            });
        }
    }

    fn check_run_change(&mut self, now: Millis, run: &Run, after: &State) {
        let id = &run.info.id;
        if self.runs.active.contains(id) {
            return;
        }
        let has_ended = self.runs.ended.contains(id);
        self.require(!has_ended, now, "I18", || format!("run {id} is back after its end"));
        if let Some(trigger) = &run.info.triggered_by {
            let is_dependency = run.job.dependencies.iter().any(|parent| parent.id == trigger.job);
            self.require(is_dependency && self.runs.ended.contains(trigger), now, "I18", || {
                format!("run {id} was triggered by {trigger}, which is no ended run of a dependency")
            });
        }
        if let Some(planned_for) = run.info.planned_for {
            let before = self.runs.planned.insert(id.job.clone(), planned_for);
            self.require(before < Some(planned_for), now, "I19", || {
                format!("run {id} is planned for {planned_for}, and an earlier one for {before:?}")
            });
            // Those of a removed job with the same id may still end.
            let is_own = |other: &&RunId| {
                let other = after.runs.get(*other);
                other.is_some_and(|other| other.stop != Some(StopReason::JobRemoved))
            };
            let others = self.runs.active.iter().filter(|other| other.job == id.job).filter(is_own).count();
            let policy = run.job.active_schedule().map(|schedule| schedule.concurrency_policy);
            let is_allowed = others == 0 || policy == Some(ConcurrencyPolicy::Allow);
            self.require(is_allowed, now, "I19", || {
                format!("run {id} begins beside {others} others, with policy {policy:?}")
            });
        }
        self.runs.active.insert(id.clone());
    }

    /// An instance of a run with roles may have more tasks than it has failed, since it may lose its place before it
    /// starts.
    fn check_attempt(&mut self, now: Millis, task: &Task, after: &State) {
        let run = task.id.run().and_then(|run| after.runs.get(run));
        let Some(run) = run.filter(|run| !run.is_ending()) else { return };
        let restart = run.job.restart_of(task.identity.as_ref().map_or(0, |identity| identity.rank));
        // The failures that restart all instances are counted together, whichever role has had them.
        let of_all = run.job.restarts().filter(|other| !other.is_alone() && !restart.is_alone());
        let restarts_max = of_all.map(|other| other.restarts_max()).fold(restart.restarts_max(), u32::max);
        let restarts = match (&run.gang, &task.identity) {
            (Some(gang), Some(identity)) if restart.is_alone() => {
                gang.instance(identity.rank).restarts.failures
            }
            (Some(gang), Some(_)) => gang.restarts.failures,
            _ if run.info.array.is_some() => {
                let attempts =
                    run.info.array.as_ref().and_then(|it| it.running.get(&run.info.position_of(&task.id)));
                attempts.map_or(0, |attempts| attempts.failures)
            }
            _ => task.id.incarnation.saturating_sub(1 + run.info.dropped + run.info.evicted),
        };
        self.require(restarts <= restarts_max, now, "I18", || {
            format!("{} begins, and its job allows {restarts_max} restarts", task.id)
        });
    }
}
