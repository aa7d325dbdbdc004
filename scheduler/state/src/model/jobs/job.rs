//! Jobs and their runs in the replicated state. An attempt of a run is a task, which the run owns; a run that fails
//! may have several, one after the other.
//!
//! These types are written into snapshots as tagged fields ([`base::tagged`]): a new field gets the next tag.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, GroupId, InstanceId, RunId, TaskId};
use base::time::Timestamp;
use imbl::Vector;
use mutants::Mutant;
use serde::{Deserialize, Serialize};
use spec::app::App;
use spec::job::{Job, RestartSpec};
use spec::limits::{ARRAY_ATTEMPTS_KEPT_MAX, GANG_ATTEMPTS_KEPT_MAX};
use spec::task::image::ImagePin;
use spec::wire::{TaskState, TotalUse};
use uuid::Uuid;

use crate::limits::{ATTEMPTS_KEPT_MAX, OLDER_RUNS_MAX, RUNS_KEPT_MAX};
use crate::model::stored_map::stored_map;
use crate::model::tasks::instance_ids::{instances_between, nth_instance};
use crate::model::{ArrayProgress, Eviction, Gang, MissedStarts, Submitter};

/// Maximum number of tasks that may be dropped before they are started, for each instance of a run. Agents try for some time
/// before they drop a task, and the next task starts on another agent if it can.
pub(crate) const DROPPED_MAX: u32 = 10;

/// A job, and what is kept of its ended runs.
#[derive(Clone, Debug, PartialEq)]
pub struct JobEntry {
    /// The current definition. A run keeps the one that it began with.
    pub job: Arc<Job>,
    /// The schedule has been followed up to this time.
    pub planned_until: Timestamp,
    /// Time at which the latest run began, or at which the job was created. Successes of the jobs that this one
    /// depends on count if they are later.
    pub last_start: Timestamp,
    /// The runs that have succeeded.
    pub successes: EndedRuns,
    /// The runs that have failed or were stopped.
    pub failures: EndedRuns,
    /// The scheduled starts that did not happen.
    pub skipped: SkippedStarts,
    /// Who has last saved it, and so submits the runs of its schedule and its dependencies.
    pub saved_by: Submitter,
    /// When it was last saved with another definition. The default if that has not happened since all masters are of 0.7.
    pub changed_at: Timestamp,
}

base::tagged_fields!(JobEntry {
    1 job;
    2 planned_until;
    3 last_start;
    4 successes = EndedRuns::default();
    5 failures = EndedRuns::default();
    6 skipped = SkippedStarts::default();
    7 saved_by = Submitter::default();
    8 changed_at = Timestamp::default();
});

/// The scheduled starts of a job that did not happen. Empty while a master is of 0.3.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SkippedStarts {
    /// Their number since the job was created.
    pub count: u64,
    /// The number of the latest ones that have the same cause.
    pub in_a_row: u64,
    /// Planned time of the first one with that cause.
    pub since: Timestamp,
    /// Planned time of the last one.
    pub last: Timestamp,
    /// The run that was in the way; `None` if no leader started them within `startingDeadlineSeconds`.
    pub blocked_by: Option<RunId>,
}

base::tagged_fields!(SkippedStarts {
    1 count;
    2 in_a_row;
    3 since;
    4 last;
    5 blocked_by = None;
});

/// Returns the definitions of the tasks of a run, one for each role, with its number of instances.
pub fn definitions_of(job: &Job) -> Vec<App> {
    let run = RunId::lowest(job.id.clone());
    if job.roles.is_empty() {
        return vec![job.definition(&run)];
    }
    let roles = job.roles.iter().enumerate();
    roles.map(|(n, role)| App { instances: role.instances, ..job.role_definition(&run, n) }).collect()
}

/// How many jobs a job depends on, and how many of them have succeeded since it was last started. It is counted as
/// they succeed, because thousands of jobs may depend on the same thousand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DependencyProgress {
    /// Number of jobs that the job depends on.
    pub total: usize,
    /// Number of those that have succeeded.
    pub succeeded: usize,
}

/// The ended runs of a job, either the successful ones or the others.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EndedRuns {
    /// Number of such runs since the job was created.
    pub count: u64,
    /// The latest of them, the newest first: `RUNS_KEPT_MAX`, and older ones that somebody may go on with.
    pub latest: Vector<Arc<EndedRun>>,
}

base::tagged_fields!(EndedRuns {
    1 count;
    2 latest = Vector::new();
});

/// What is known of a run, also after its end.
#[derive(Clone, Debug, PartialEq)]
pub struct RunInfo {
    /// Id of the run.
    pub id: RunId,
    /// Time at which the run was created.
    pub created_at: Timestamp,
    /// The planned time, if the schedule has started the run.
    pub planned_for: Option<Timestamp>,
    /// The run whose success was the last that the job waited for, if its dependencies have started the run.
    pub triggered_by: Option<RunId>,
    /// The latest failure to save results, or a checkpoint that has not been saved since.
    pub save_failure: Option<Arc<crate::model::SaveFailure>>,
    /// The instance that all tasks of the run belong to. With roles it is the first one, and the ids of the others
    /// follow it.
    pub instance: Uuid,
    /// Number of attempts that have begun. With roles these are the starts of all instances together.
    pub attempts_count: u32,
    /// The attempts that have ended, the oldest first: at most `ATTEMPTS_KEPT_MAX`. With roles each instance has its
    /// own, there are at most [`GANG_ATTEMPTS_KEPT_MAX`], and those are left out that were only ended to be repeated.
    pub attempts: Vector<Arc<Attempt>>,
    /// Time at which the first task was reported running, or the first since the latest eviction.
    pub started_at: Option<Timestamp>,
    /// The latest failure of an instance of a run with roles.
    pub failure: Option<Arc<Attempt>>,
    /// Number of attempts that were dropped before they were started. They are no failures, and are repeated whatever the
    /// policy says, unless there are too many of them. In a run without roles, attempts that an agent without a leader has
    /// ended count as well.
    pub dropped: u32,
    /// The earlier run of the job for which this one has waited in vain until `startingDeadlineSeconds` were over.
    pub waited_for: Option<RunId>,
    /// The group whose limit has left no room for the run when it was created. It waits until it fits.
    pub over_limit: Option<GroupId>,
    /// Its number, if its job asks for one. The indexes of an array have the next ones.
    pub number: Option<u64>,
    /// The positions whose tasks a client has had ended, and whether each returns to the queue.
    pub interrupted: imbl::OrdMap<u32, bool>,
    /// Those of the failed positions of an array that a client has cancelled.
    pub cancelled: crate::model::PositionSet,
    /// Number of attempts of a run without roles that were evicted or requeued. They are no failures, and are always repeated.
    pub evicted: u32,
    /// The latest evictions, the oldest first.
    pub evictions: Vector<Arc<Eviction>>,
    /// The indexes, if the job is an array. They take the place of ranks, by their positions.
    pub array: Option<Arc<ArrayProgress>>,
    /// Who has submitted it.
    pub submitter: Submitter,
    /// The runs that it waits for.
    pub awaits: crate::model::AwaitedRuns,
    /// The variables of this run alone, if it has a checkpoint. A run that resumes it inherits them.
    pub env: std::collections::BTreeMap<String, String>,
    /// What its tasks that have ended have used together.
    pub used: Option<TotalUse>,
    /// Its priority, if that no longer follows its job: somebody else has changed the job, or the run resumes an earlier one.
    pub own_priority: Option<i32>,
    /// The latest sizes of an elastic run, the oldest first.
    pub sizes: Vector<crate::model::SizeChange>,
    /// The most instances that an elastic run has had, of all roles together.
    pub most_ranks: u32,
    /// The run whose checkpoint it has taken over.
    pub resumed: Option<RunId>,
    /// Whether it has roles and runs beside a colleague's run of its job, so that its instances have no DNS names.
    pub is_beside: bool,
}

base::tagged_fields!(RunInfo {
    1 id;
    2 created_at;
    3 planned_for = None;
    4 instance;
    5 attempts_count = 0;
    6 attempts = Vector::new();
    7 started_at = None;
    8 failure = None;
    9 dropped = 0;
    10 waited_for = None;
    11 over_limit = None;
    12 evicted = 0;
    13 evictions = Vector::new();
    14 array = None;

    15 number = None;
    16 interrupted via stored_map = imbl::OrdMap::new();
    17 cancelled = crate::model::PositionSet::default();
    20 triggered_by = None;
    21 submitter = Submitter::default();
    25 save_failure = None;
    26 awaits = crate::model::AwaitedRuns::default();
    27 env = std::collections::BTreeMap::new();
    28 used = None;
    29 own_priority = None;
    30 sizes = Vector::new();
    31 most_ranks = 0;
    32 resumed = None;
    33 is_beside = false;
});

/// A run that has not ended yet.
#[derive(Clone, Debug, PartialEq)]
pub struct Run {
    /// What is kept after its end.
    pub info: RunInfo,
    /// The definition of the job when the run began.
    pub job: Arc<Job>,
    /// After a failure: the time at which the next attempt may begin.
    pub retry_at: Option<Timestamp>,
    /// Why the run is being stopped.
    pub stop: Option<StopReason>,
    /// The instances, if the job has roles.
    pub gang: Option<Gang>,
    /// The images that its first tasks ran, by name. Later attempts and instances get the same ones.
    pub images: BTreeMap<String, ImagePin>,
}

base::tagged_fields!(Run {
    1 info;
    2 job;
    3 retry_at = None;
    4 stop = None;
    5 gang = None;
    6 images = BTreeMap::new();
});

/// A run that has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct EndedRun {
    /// The run.
    pub info: RunInfo,
    /// Time at which the end was applied.
    pub ended_at: Timestamp,
    /// How it ended.
    pub outcome: RunOutcome,
    /// Its definition, if it has left a checkpoint. A run that resumes it starts from this.
    pub job: Option<Arc<Job>>,
}

base::tagged_fields!(EndedRun {
    1 info;
    2 ended_at;
    3 outcome = RunOutcome::Succeeded;
    4 job = None;
});

impl EndedRun {
    /// Returns the attempt that has decided how the run ended; of a stopped run the last one.
    pub fn decisive_attempt(&self) -> Option<&Arc<Attempt>> {
        match self.outcome {
            // With roles, instances that complete nothing are ended after it.
            RunOutcome::Succeeded => {
                self.info.attempts.iter().rev().find(|attempt| attempt.state == TaskState::Finished)
            }
            RunOutcome::Failed => self.info.last_failure(),
            RunOutcome::Stopped(_) => self.info.attempts.last(),
        }
    }

    /// Says in words why the run has ended.
    pub fn reason(&self) -> Cow<'_, str> {
        match self.outcome {
            RunOutcome::Stopped(StopReason::Requested | StopReason::JobRemoved) => {
                return "Stopped on request".into();
            }
            RunOutcome::Stopped(StopReason::TooLong) => return "It took longer than maxRunSeconds".into(),
            RunOutcome::Stopped(StopReason::NotStarted) if !self.info.awaits.runs.is_empty() => {
                return "A run that it waited for has not ended as required".into();
            }
            RunOutcome::Stopped(StopReason::NotStarted) if self.info.attempts_count > 0 => {
                return "Some instances found no agent, and an earlier run needed those of the others".into();
            }
            RunOutcome::Stopped(StopReason::NotStarted) => {
                return match (&self.info.waited_for, &self.info.over_limit) {
                    (Some(run), _) => {
                        format!("Run {run} had not ended within startingDeadlineSeconds").into()
                    }
                    (None, Some(group)) => format!(
                        "The limits of the group {group} left no room for it within startingDeadlineSeconds"
                    )
                    .into(),
                    (None, None) => "No agent could take it within startingDeadlineSeconds".into(),
                };
            }
            RunOutcome::Succeeded | RunOutcome::Failed => {}
        }
        if let Some(array) = &self.info.array {
            let (failed, all) = (array.failed.count(), array.indexes.count());
            return match self.info.failure.as_ref().filter(|_| failed > 0) {
                Some(last) => {
                    format!("{failed} of {all} indexes failed; {}: {}", last.instance, last.message).into()
                }
                None => "All indexes succeeded".into(),
            };
        }
        match self.decisive_attempt() {
            Some(last) if !last.instance.is_empty() => format!("{}: {}", last.instance, last.message).into(),
            last => last.map_or("", |attempt| attempt.message.as_str()).into(),
        }
    }
}

/// How a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunOutcome {
    /// A task has finished with exit code 0.
    Succeeded,
    /// The last attempt has failed.
    Failed,
    /// It was stopped before it had succeeded.
    Stopped(StopReason),
}

/// Why a run is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopReason {
    /// A user requested it.
    Requested,
    /// The job was removed with its runs. Nothing is kept of them.
    JobRemoved,
    /// The run took longer than `maxRunSeconds`.
    TooLong,
    /// The scheduled run could not begin within `startingDeadlineSeconds`: no agent could take it, a limit of its group left no
    /// room, or an earlier run went on. Or some instances of a run with roles have started, others found no agent, and an earlier
    /// run needed the places of those that had started. Or what it awaited of other runs can no longer come true.
    NotStarted,
}

/// What has ended an attempt from outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptCause {
    /// It took longer than `maxRunSeconds`.
    TooLong,
    /// It exceeded its memory.
    OutOfMemory,
    /// Its machine was lost or drained.
    MachineLost,
}

/// An attempt that has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Attempt {
    /// Its number within the instance, from 1: the incarnation of its task.
    pub number: u32,
    /// The agent of the task.
    pub agent: AgentId,
    /// Host name of the agent.
    pub host: String,
    /// Time at which the task was placed.
    pub staged_at: Timestamp,
    /// Time at which the task was first reported running.
    pub started_at: Option<Timestamp>,
    /// Time at which the task ended.
    pub ended_at: Timestamp,
    /// The state in which the task ended.
    pub state: TaskState,
    /// The exit code, if the agent knows it.
    pub exit_code: Option<i32>,
    /// What has ended it, if its run has a number.
    pub cause: Option<AttemptCause>,
    /// The agent's message.
    pub message: String,
    /// The rank of the instance; 0 without roles.
    pub rank: u32,
    /// The name of the instance, such as `worker-2`; empty without roles.
    pub instance: String,
    /// The container that has failed, if the job has several.
    pub container: Option<String>,
    /// Of a batch: the number of indexes from `rank` on that succeeded before the one that `instance` names.
    pub passed: u32,
    /// What its task has used, if that was measured.
    pub used: Option<TotalUse>,
}

base::tagged_fields!(Attempt {
    1 number;
    2 agent;
    3 host = String::new();
    4 staged_at;
    5 started_at = None;
    6 ended_at;
    7 state;
    8 exit_code = None;
    9 message = String::new();
    10 rank = 0;
    11 instance = String::new();
    12 container = None;
    13 passed = 0;
    20 cause = None;
    21 used = None;
});

base::serde_as_tagged_fields!(JobEntry, SkippedStarts, EndedRuns, RunInfo, Run, EndedRun, Attempt);

impl Attempt {
    /// Returns the time for which its task has run.
    pub(crate) fn run_millis(&self) -> u64 {
        self.started_at.map_or(0, |at| self.ended_at.millis_since(at))
    }
}

impl EndedRuns {
    /// Adds a run.
    pub fn add(&mut self, run: Arc<EndedRun>) {
        self.add_and_keep(run, &BTreeSet::new());
    }

    /// Adds a run. The oldest ones go, except those that are still `needed`.
    pub(crate) fn add_and_keep(&mut self, run: Arc<EndedRun>, needed: &BTreeSet<RunId>) {
        self.count += 1;
        self.latest.push_front(run);
        if self.latest.len() > RUNS_KEPT_MAX {
            let older = self.latest.split_off(RUNS_KEPT_MAX).into_iter();
            self.latest.extend(older.filter(|run| needed.contains(&run.info.id)).take(OLDER_RUNS_MAX));
        }
    }

    /// Whether a run that was created after this time may be missing. Only the first `RUNS_KEPT_MAX` have no gaps between them.
    pub fn may_lack_runs_after(&self, time: Timestamp) -> bool {
        let oldest_in_a_row = self.latest.iter().take(RUNS_KEPT_MAX).next_back();
        self.count > self.latest.len() as u64 && oldest_in_a_row.is_some_and(|run| run.info.created_at > time)
    }
}

impl JobEntry {
    /// Adds starts that did not happen. They continue the row of those before if they have the same cause.
    pub(crate) fn skip(&mut self, starts: MissedStarts, blocked_by: Option<RunId>) {
        let before = &self.skipped;
        let is_same_cause = before.count > 0
            && before.blocked_by == blocked_by
            && (blocked_by.is_some() || self.last_start < before.last);
        let (earlier, since) =
            if is_same_cause { (before.in_a_row, before.since) } else { (0, starts.first) };
        let added = u64::from(starts.count);
        let (count, in_a_row) = (before.count + added, earlier + added);
        self.skipped = SkippedStarts { count, in_a_row, since, last: starts.last, blocked_by };
    }

    /// Returns the ended runs that are kept, the newest first.
    pub fn ended_runs(&self) -> Vec<&Arc<EndedRun>> {
        let mut runs: Vec<_> = self.successes.latest.iter().chain(&self.failures.latest).collect();
        runs.sort_by_key(|run| std::cmp::Reverse(run.ended_at));
        runs
    }

    /// Returns an ended run, if it is kept.
    pub fn ended_run(&self, id: &RunId) -> Option<&Arc<EndedRun>> {
        self.successes.latest.iter().chain(&self.failures.latest).find(|run| run.info.id == *id)
    }

    /// Returns the time of the latest end, if that run has succeeded.
    pub(crate) fn last_success(&self) -> Option<Timestamp> {
        let last = |runs: &EndedRuns| runs.latest.front().map(|run| run.ended_at);
        last(&self.successes).filter(|success| last(&self.failures).is_none_or(|failure| failure <= *success))
    }
}

impl RunInfo {
    /// Returns its number and those of its indexes.
    pub fn numbers(&self) -> std::ops::Range<u64> {
        let indexes = self.array.as_ref().map_or(0, |array| array.indexes.count());
        self.number.map_or(0..0, |first| first..first + 1 + u64::from(indexes))
    }

    /// Returns the id of the task of an attempt of the instance with this rank.
    pub fn task_id(&self, rank: u32, attempt: u32) -> TaskId {
        let instance = InstanceId { owner: self.id.clone().into(), uuid: nth_instance(self.instance, rank) };
        TaskId { instance, incarnation: attempt }
    }

    /// Returns the rank of one of its tasks; in an array, the position of its index.
    pub fn position_of(&self, task: &TaskId) -> u32 {
        instances_between(self.instance, task.instance.uuid)
    }

    /// Returns the index of one of its tasks, if it is an array.
    pub fn index_of(&self, task: &TaskId) -> Option<u32> {
        Some(self.array.as_ref()?.indexes.at(self.position_of(task)))
    }

    /// Returns the positions of the indexes that a current task has after its first one.
    pub fn followers_of(&self, task: &TaskId) -> std::ops::Range<u32> {
        self.array.as_ref().map_or(0..0, |array| array.followers_of(self.position_of(task)))
    }

    /// Returns the id of the task of an attempt that has ended.
    pub fn task_of(&self, attempt: &Attempt) -> TaskId {
        self.task_id(attempt.rank, attempt.number)
    }

    /// Returns the failure that says why the run has failed or starts again: with roles other ends may follow it.
    pub fn last_failure(&self) -> Option<&Arc<Attempt>> {
        self.failure.as_ref().or_else(|| self.attempts.last())
    }

    /// Adds an attempt that has ended.
    pub(crate) fn add_attempt(&mut self, attempt: Arc<Attempt>) {
        let kept_max = if attempt.instance.is_empty() { ATTEMPTS_KEPT_MAX } else { GANG_ATTEMPTS_KEPT_MAX };
        if self.array.is_none() && self.attempts.len() >= kept_max {
            self.attempts.pop_front();
        } else if self.attempts.len() >= ARRAY_ATTEMPTS_KEPT_MAX {
            let mut older = self.attempts.iter().take(ARRAY_ATTEMPTS_KEPT_MAX / 2);
            let success = older.position(|attempt| attempt.state == TaskState::Finished);
            self.attempts.remove(success.unwrap_or(0));
        }
        self.attempts.push_back(attempt);
    }
}

impl Run {
    /// Whether the limits of its group count the run: it does not wait for one of them, and its job was not removed.
    pub(crate) fn is_limited(&self) -> bool {
        self.info.over_limit.is_none() && self.stop != Some(StopReason::JobRemoved)
    }

    /// Returns the id of the latest task of the instance with this rank. The task may have ended. Without roles there is
    /// only the rank 0.
    pub fn task_id(&self, rank: u32) -> TaskId {
        let attempt = self.gang.as_ref().map(|gang| gang.instance(rank).tasks);
        self.info.task_id(rank, attempt.unwrap_or(self.info.attempts_count))
    }

    /// Returns the definition of one of its tasks, if it has no roles.
    pub(crate) fn definition_of(&self, task: &TaskId) -> App {
        match self.info.index_of(task) {
            Some(index) => {
                let mut app = self.job.index_definition(&self.info.id, index);
                self.job
                    .array
                    .iter()
                    .for_each(|array| array.add_followers(&mut app, self.info.followers_of(task)));
                app
            }
            None => self.job.definition(&self.info.id),
        }
    }

    /// Counts the next attempt of a run without roles, and returns the id of its task.
    pub(crate) fn begin_attempt(&mut self, now: Timestamp) -> TaskId {
        self.info.attempts_count = self.info.attempts_count.saturating_add(1);
        let (position, number) = match &mut self.info.array {
            Some(array) => Arc::make_mut(array).start_next(now),
            None => (0, self.info.attempts_count),
        };
        self.info.task_id(position, number)
    }

    /// Records an attempt that counts as [`RunInfo::dropped`]. Returns false if there were too many, so that it is a failure.
    pub(crate) fn record_drop(&mut self) -> bool {
        let is_repeated = self.info.dropped < DROPPED_MAX.saturating_mul(self.job.instances().max(1));
        self.info.dropped += u32::from(is_repeated);
        is_repeated
    }

    /// Returns how the run has ended, once nothing is left to decide.
    pub(crate) fn outcome(&self) -> RunOutcome {
        let has_finished = || match &self.info.array {
            Some(array) => array.is_complete(),
            None => self.info.attempts.last().is_some_and(|last| last.state == TaskState::Finished),
        };
        // The run may have been stopped when it had ended by itself, or when its end was decided and only some instances were
        // left.
        match &self.gang {
            Some(gang) if gang.is_complete(&self.job) => RunOutcome::Succeeded,
            Some(gang) if gang.has_failed => RunOutcome::Failed,
            None if has_finished() => RunOutcome::Succeeded,
            _ => self.stop.map_or(RunOutcome::Failed, RunOutcome::Stopped),
        }
    }

    /// Returns the time at which the next attempt begins after so many failures; `None` if there is none any more. The
    /// delay is doubled with each failure in a row, up to `maxLaunchDelay`.
    pub(crate) fn restart_at(&self, failures: u32, in_a_row: u32, now: Timestamp) -> Option<Timestamp> {
        self.restart_time(self.job.run.restart, failures, in_a_row, now)
    }

    /// Like [`Self::restart_at`], by the rules of a role.
    pub(in crate::model) fn restart_time(
        &self,
        restart: RestartSpec,
        failures: u32,
        in_a_row: u32,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let spec = &self.job.run;
        let delay =
            in_a_row.checked_sub(1).map_or(0, |doubled| 1_u32.checked_shl(doubled).unwrap_or(u32::MAX));
        let at = now.plus_seconds(delay.min(spec.max_launch_delay).into());
        let deadline = restart.active_deadline_seconds;
        let deadline = deadline.map(|seconds| self.info.created_at.plus_seconds(seconds.into()));
        let restarts_max =
            if mutants::is_enabled(Mutant::EndlessRestarts) { u32::MAX } else { restart.restarts_max() };
        let may_restart = failures <= restarts_max && deadline.is_none_or(|last| at <= last);
        may_restart.then_some(at)
    }
}
