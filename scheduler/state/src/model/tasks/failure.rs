//! The last failures of an app: which of its tasks have ended although they were wanted, where and why.

use std::sync::Arc;

use base::ids::AgentId;
use base::ids::TaskId;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::task::agent_text;
use spec::task::fault::TaskFault;
use spec::task::image_pull::PullFailure;
use spec::wire::TaskState;

use crate::model::{AppEntry, Condition, Goal, State, Task};

/// The tasks of an app *fail again and again* if at least this many have failed within a certain time. Each caller has its own
/// time.
pub const REPEATED_FAILURES_MIN: usize = 3;
/// Tasks that fail within this time of each other have failed together.
const TOGETHER_MILLIS: u64 = 200;

/// A task that has ended, or was killed because it did not do well, although it was wanted.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskFailure {
    /// Id of the task that failed.
    pub task: TaskId,
    /// Host name of its agent.
    pub host: String,
    /// Id of its agent.
    pub agent: AgentId,
    /// The agent's message, or the cause of the failed health check.
    pub message: String,
    /// The state in which the task ended.
    pub state: TaskState,
    /// Time of the failure.
    pub at: Timestamp,
    /// Version of the definition that the task ran.
    pub version: Timestamp,
    /// What ended the task.
    pub cause: FailureCause,
    /// The exit status, if the task was started and its agent knows it.
    pub exit_code: Option<i32>,
    /// The cause that its agent has reported, since level 16. [`Self::fault`] also knows that of older failures.
    pub reported_fault: Option<TaskFault>,
    /// The name of the container that has failed, if the task has several.
    pub container: Option<String>,
}

/// What ended a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureCause {
    /// It ended by itself, could not be started, or was lost with its machine.
    Ended,
    /// The kernel killed one of its processes because the task used up its memory.
    Memory,
    /// It was killed because a health check failed.
    Unhealthy,
    /// It was killed because it did not start in time.
    Overdue,
}

impl FailureCause {
    /// Returns the cause of a failure that masters of 0.2 have stored without it.
    pub(crate) fn of_state(state: TaskState) -> Self {
        if state == TaskState::Killed { Self::Unhealthy } else { Self::Ended }
    }
}

/// What kind of failure it was. The counts of an app and the metrics tell these apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum FailureKind {
    /// The task ended by itself, with an error.
    Exited,
    /// The command ended with status 0, but an app has to keep running.
    Finished,
    /// The task was never started: its image, an artifact or its runtime was missing.
    NotStarted,
    /// The task was lost with its machine, or its container was removed.
    Lost,
    /// The kernel killed it because it used up its memory.
    Memory,
    /// It was killed because a health check failed.
    Unhealthy,
    /// It was killed because it did not start in time.
    Overdue,
}

impl FailureKind {
    /// All kinds, in order. Snapshots contain the counts in this order, so new kinds are appended.
    pub const ALL: [Self; 7] = [
        Self::Exited,
        Self::Finished,
        Self::NotStarted,
        Self::Lost,
        Self::Memory,
        Self::Unhealthy,
        Self::Overdue,
    ];

    /// Returns the kind of a failure. `has_started`: the task was reported running.
    pub fn of(failure: &TaskFailure, has_started: bool) -> Self {
        match (failure.cause, failure.state) {
            (FailureCause::Memory, _) => Self::Memory,
            (FailureCause::Unhealthy, _) => Self::Unhealthy,
            (FailureCause::Overdue, _) => Self::Overdue,
            (FailureCause::Ended, TaskState::Finished) => Self::Finished,
            (FailureCause::Ended, TaskState::Gone) => Self::Lost,
            (FailureCause::Ended, _) if has_started || failure.exit_code.is_some() => Self::Exited,
            (FailureCause::Ended, _) => Self::NotStarted,
        }
    }

    /// Returns the name of the kind in metrics.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// The number of failures of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailureCounts([u32; FailureKind::ALL.len()]);

impl FailureCounts {
    /// Returns the number of failures of this kind.
    pub fn count(&self, kind: FailureKind) -> u32 {
        self.0[kind as usize]
    }

    /// Returns the number of all failures.
    pub fn total(&self) -> u32 {
        self.0.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Counts one more failure.
    pub fn add(&mut self, kind: FailureKind) {
        let count = &mut self.0[kind as usize];
        *count = count.saturating_add(1);
    }

    /// Returns the counts in the order of [`FailureKind::ALL`]; nothing if there was no failure.
    pub(crate) fn to_vec(self) -> Vec<u32> {
        if self.total() == 0 { Vec::new() } else { self.0.to_vec() }
    }
}

impl From<Vec<u32>> for FailureCounts {
    fn from(counts: Vec<u32>) -> Self {
        let mut all = Self::default();
        all.0.iter_mut().zip(counts).for_each(|(count, stored)| *count = stored);
        all
    }
}

impl TaskFailure {
    /// Whether Marathon shows the failure as `lastTaskFailure`. It does not for commands that end with status 0
    /// and for tasks that did not start in time.
    pub(crate) fn is_shown_by_marathon(&self) -> bool {
        self.state != TaskState::Finished && self.cause != FailureCause::Overdue
    }
}

impl TaskFailure {
    /// Returns what its agent knew about the cause.
    pub fn fault(&self) -> Option<TaskFault> {
        self.reported_fault.or_else(|| agent_text::task_fault(&self.message))
    }

    /// Returns why the image of the task was not pulled, if that has made it fail.
    pub fn failed_pull(&self) -> Option<PullFailure> {
        if let Some(TaskFault::Pull(failure)) = self.fault() { Some(failure) } else { None }
    }

    /// Returns what ended the task, in words.
    pub fn reason(&self) -> &str {
        match self.message.as_str() {
            _ if self.state == TaskState::Finished => {
                "the command ended with status 0, but an app has to keep running"
            }
            "" => "the task has ended",
            message => message,
        }
    }

    /// Whether the task that failed could not listen, because `task`, another one of its app, probably has the address: it runs
    /// in the network of the same machine. The masters do not know on which port a program listens if the definition does not
    /// say it.
    pub fn is_address_held_by(&self, task: &Task) -> bool {
        self.fault() == Some(TaskFault::AddressInUse)
            && task.agent == self.agent
            && task.id.instance != self.task.instance
            && (task.goal, task.condition) == (Goal::Running, Condition::Running)
            && task.app.is_host_mode()
    }

    /// Whether the task itself has failed: it was neither lost with its machine nor never started.
    pub fn is_own_fault(&self) -> bool {
        !matches!(self.state, TaskState::Gone | TaskState::Dropped)
    }

    /// Whether this stands for the stop of a release after `failed`, a task that ended after its watch. Such a stop is recorded as
    /// the failure of one more task, which was never placed.
    fn is_stop_after(&self, failed: &Self) -> bool {
        let has_run = |failure: &Self| failure.cause != FailureCause::Ended || failure.exit_code.is_some();
        !has_run(self) && has_run(failed) && self.agent == failed.agent && self.message == failed.message
    }
}

impl State {
    /// Returns the time since which an app is down because its tasks fail, if it is: from the first failure on until a task has
    /// served for as long as new ones are watched ([`Task::has_served`](crate::model::Task::has_served)). Tasks that run for a moment do
    /// not interrupt that.
    ///
    /// `now` is the time of the clock. That of the state stands still while nothing is written to the log.
    pub fn down_since(&self, entry: &AppEntry, now: Timestamp) -> Option<Timestamp> {
        let begin = self.outage_since(entry, now).filter(|_| entry.app.instances > 0)?;
        let has_served = self.tasks_of(&entry.app.id).any(|task| task.has_served(now));
        (!has_served).then_some(begin)
    }

    /// Returns the time since which an app has its present outage, if a task has failed in that. An outage is over when a task
    /// has served for as long as new ones are watched, and the next one begins when that task no longer serves.
    pub fn outage_since(&self, entry: &AppEntry, now: Timestamp) -> Option<Timestamp> {
        let first = self.failing_since(entry, now)?;
        let begin = first.max(entry.served_until);
        let unsettled = self.unsettled_tasks(&entry.app.id).into_iter();
        let not_serving = unsettled.filter(|task| !task.is_serving());
        let begin = not_serving.filter_map(|task| task.served_until(begin, now)).min().unwrap_or(begin);
        let has_failed = || entry.failures.last().is_some_and(|failure| failure.at >= begin);
        (begin == first || has_failed()).then_some(begin)
    }

    /// Returns the time of the first of the failures in a row that an app has had until now, also if tasks have served meanwhile.
    ///
    /// The launch delay remembers this time, but ends before tasks that fail only after minutes, such as those with a wrong
    /// health check. So while the first deployment of an app goes on, the time is at latest the begin of that deployment.
    pub fn failing_since(&self, entry: &AppEntry, now: Timestamp) -> Option<Timestamp> {
        let delay = entry.delay.filter(|delay| delay.is_unexpired(&entry.app, now));
        let first = delay.map(|delay| delay.begun_at).filter(|begun_at| *begun_at != Timestamp::default());
        let is_new = entry.stable_version.is_none() && entry.has_failed();
        let deployment = self.deployment_of(&entry.app.id).filter(|_| is_new);
        first.into_iter().chain(deployment.map(|deployment| deployment.version)).min()
    }
}

impl AppEntry {
    /// Returns the failures that people are shown, the newest first: those of tasks, without the stops of releases that they
    /// have caused.
    pub fn failures_of_tasks(&self) -> impl Iterator<Item = &Arc<TaskFailure>> {
        let failures = &self.failures;
        failures
            .iter()
            .rev()
            .filter(move |failure| !failures.iter().any(|failed| failure.is_stop_after(failed)))
    }

    /// Returns the failures within the last `millis`, the oldest first, if these are [`REPEATED_FAILURES_MIN`] or more; else
    /// nothing. Those of other configurations do not count, such as those of a release from which the app has gone back, and no
    /// tasks that were lost with their machine, or that the masters know only from a backup.
    pub fn repeated_failures(&self, millis: u64, now: Timestamp) -> Vec<&Arc<TaskFailure>> {
        let is_counted = |failure: &&Arc<TaskFailure>| {
            now.millis_since(failure.at) < millis
                && failure.state != TaskState::Gone
                && self.is_of_current_config(failure)
        };
        let recent: Vec<_> = self.failures.iter().filter(is_counted).collect();
        if recent.len() >= REPEATED_FAILURES_MIN { recent } else { Vec::new() }
    }

    /// Returns how many times the app has failed, given some of its failures, the newest first. Tasks that fail together count once.
    pub fn failure_rounds(failures: &[&Arc<TaskFailure>]) -> u32 {
        let gaps = failures.windows(2).filter(|pair| pair[0].at.millis_since(pair[1].at) >= TOGETHER_MILLIS);
        u32::from(!failures.is_empty()) + gaps.count() as u32
    }

    /// Returns Marathon's `lastTaskFailure`.
    pub fn last_failure(&self) -> Option<&Arc<TaskFailure>> {
        self.failures.iter().rev().find(|failure| failure.is_shown_by_marathon())
    }

    /// Adds a failure, and drops the oldest ones beyond `count_max`, but never [`Self::last_failure`].
    pub(crate) fn add_failure(&mut self, failure: Arc<TaskFailure>, count_max: usize) {
        let mut failures = self.failures.to_vec();
        failures.push(failure);
        while failures.len() > count_max.max(1) {
            let last = failures.iter().rposition(|failure| failure.is_shown_by_marathon());
            failures.remove(usize::from(last == Some(0)));
        }
        self.failures = failures.into();
    }
}
