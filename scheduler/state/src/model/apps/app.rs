//! An app in the replicated state: its definition, earlier versions, launch delay and counts of its tasks.

use std::sync::Arc;

use base::ids::TaskId;
use base::time::Timestamp;
use imbl::Vector;
use spec::app::App;
use uuid::Uuid;

use crate::feasibility::AppTaskCounts;
use crate::model::{
    Eviction, FailureCounts, ScaleDecision, TaskFailure, TaskInputs, TaskSummary, UnsettledTasks, Versions,
    stored_bytes,
};

/// An app that exists, or that was removed and still has tasks.
#[derive(Clone, Debug, PartialEq)]
pub struct AppEntry {
    /// The current definition. Tasks may still run older ones: see `versions`.
    pub app: Arc<App>,
    /// Derived: the size of `app` in log entries and snapshots, in bytes.
    pub(crate) definition_bytes: usize,
    /// Whether the app was removed. Readers do not see a removed app; the entry is dropped when its last task
    /// has ended.
    pub is_removed: bool,
    /// Definitions by version, the current one included: the newest [`crate::limits::VERSIONS_MAX`] (fewer if
    /// they are large), the stable one, and any other that a task still runs.
    pub versions: Versions,
    /// Version of the stable definition: the latest one that was fully deployed and whose tasks did not end at once. If the app
    /// changes before its first deployment is complete, no definition was fully deployed yet. Then the stable definition is the
    /// latest one of which a task has served for long enough, if there is any.
    pub stable_version: Option<Timestamp>,
    /// The versions that were the stable one before, as far as they are kept, the oldest first.
    pub earlier_stable: Vec<Timestamp>,
    /// The versions whose tasks had failed again and again, but served again when another version replaced theirs: these
    /// versions are not bad.
    pub recovered: Vec<Timestamp>,
    /// The configurations that have failed or were rolled back.
    pub rejected: Vec<crate::model::RejectedConfig>,
    /// A version that became the stable one although it never had all its tasks: a change replaced the first deployment of the
    /// app before that was complete. This version counts as stable only until another one is, and its definition may no longer
    /// be kept.
    pub partial: Option<Timestamp>,
    /// What the tasks of the kept configurations have taken from outside their definitions.
    pub inputs: Vec<TaskInputs>,
    /// Delay before the next launch, after failures.
    pub delay: Option<LaunchDelay>,
    /// Time at which a task ended that had served after the failures which have led to `delay`: what is wrong since then is
    /// another outage ([`State::outage_since`](crate::model::State::outage_since)). 0 while a master is of 0.2.
    pub served_until: Timestamp,
    /// Instances whose task has ended while they were still wanted; their next task keeps the instance id.
    pub pending_restarts: Vector<PendingRestart>,
    /// The latest failures of tasks, the oldest first: at most [`spec::limits::FAILURES_MAX`].
    pub failures: Arc<[Arc<TaskFailure>]>,
    /// How often the kernel has killed a process of a task because the task used up its memory, since the
    /// configuration last changed.
    pub memory_kills: u32,
    /// Number of failures since the configuration last changed.
    pub failure_counts: FailureCounts,
    /// How often instances were started again since the configuration last changed.
    pub restarts: u32,
    /// The latest evictions of tasks, the oldest first.
    pub evictions: Vector<Arc<Eviction>>,
    /// The latest decisions of the autoscaler, the oldest first.
    pub scale_decisions: Arc<[ScaleDecision]>,
    /// A Traefik that has since been changed or removed covered its labels, and may have been all that protected them.
    pub(crate) was_behind_traefik: bool,
    /// Set if the app has a `schedule`.
    pub(crate) scheduled_runs: Option<Box<crate::model::ScheduledRuns>>,
    /// The last time that a task had to be killed although it could write to a volume.
    pub forced_stop: Option<Arc<crate::model::ForcedStop>>,
    /// Derived: how many tasks the app has, by kind.
    pub task_summary: TaskSummary,
    /// Derived: the tasks per attribute value, for constraints that depend on them.
    pub task_counts: AppTaskCounts,
    /// Derived: the tasks that are not settled; settled ones are only counted, in `task_summary`.
    pub unsettled: UnsettledTasks,
}

impl AppEntry {
    /// Creates the entry of an app without tasks and failures. `versions` is still empty.
    pub fn new(app: Arc<App>) -> Self {
        Self {
            task_counts: AppTaskCounts::of(&app),
            definition_bytes: stored_bytes(&app),
            versions: Versions::default(),
            app,
            is_removed: false,
            stable_version: None,
            earlier_stable: Vec::new(),
            recovered: Vec::new(),
            rejected: Vec::new(),
            partial: None,
            inputs: Vec::new(),
            delay: None,
            served_until: Timestamp::default(),
            pending_restarts: Vector::new(),
            failures: Arc::default(),
            memory_kills: 0,
            failure_counts: FailureCounts::default(),
            restarts: 0,
            evictions: Vector::new(),
            scale_decisions: Arc::default(),
            was_behind_traefik: false,
            scheduled_runs: None,
            forced_stop: None,
            task_summary: TaskSummary::default(),
            unsettled: UnsettledTasks::default(),
        }
    }

    /// Returns the definition that the app had when the change with this version was accepted, if it is still kept.
    pub fn definition_in_force(&self, version: Timestamp) -> Option<&Arc<App>> {
        if self.app.version <= version {
            return Some(&self.app);
        }
        self.versions.get(self.versions.timestamps().rfind(|kept| *kept <= version)?)
    }

    /// Whether the app has any task, active or not.
    pub(crate) fn has_tasks(&self) -> bool {
        self.task_summary.settled > 0 || !self.unsettled.is_empty()
    }

    /// Whether the app has never had a task, as far as the state tells.
    pub(crate) fn has_never_started(&self) -> bool {
        self.stable_version.is_none()
            && !self.has_tasks()
            && self.failures.is_empty()
            && self.pending_restarts.is_empty()
    }

    /// Returns the failures of tasks whose instances still wait for their next ones.
    pub fn unreplaced_failures(&self) -> impl Iterator<Item = &Arc<TaskFailure>> {
        self.failures.iter().filter(|failure| {
            let TaskId { instance, incarnation } = &failure.task;
            let next = incarnation.checked_add(1);
            self.pending_restarts.iter().any(|it| it.uuid == instance.uuid && Some(it.incarnation) == next)
        })
    }

    /// Returns how often tasks were started again after a failure since the configuration last changed. `restarts` also counts
    /// instances that go on with another task because the app was restarted, changed or scaled.
    pub fn restarts_after_failures(&self) -> u32 {
        self.restarts.min(self.failure_counts.total())
    }
}

/// An instance whose task has ended and whose next task will keep the instance id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRestart {
    /// Id of the instance.
    pub uuid: Uuid,
    /// Incarnation of the instance's next task.
    pub incarnation: u32,
}

/// Exponential back-off of an app (marathon.md section 5.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaunchDelay {
    /// Length of the current delay.
    pub millis: u64,
    /// Start of the delay: the failure, or the latest start of a task after it.
    pub since: Timestamp,
    /// Time of the failure that has last made the delay longer; 0 while a master is of 0.2.
    pub grown_at: Timestamp,
    /// Time of the first of the failures in a row that have led to the delay; 0 while a master is of 0.2.
    pub begun_at: Timestamp,
}

impl LaunchDelay {
    /// Returns the time before which no task of the app is launched.
    pub fn until(&self) -> Timestamp {
        self.since.plus_millis(self.millis)
    }

    /// Whether a failure at `now` would continue the row of failures that has led to the delay. It would not if the delay ended
    /// longer ago than the longest possible delay takes.
    pub(crate) fn is_unexpired(&self, app: &App, now: Timestamp) -> bool {
        now.millis_since(self.until()) <= u64::from(app.max_launch_delay_seconds) * 1000
    }
}
