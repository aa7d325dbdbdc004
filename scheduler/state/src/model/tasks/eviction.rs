//! Priorities and evictions: tasks that are ended to make room, and wait for another place without having failed.

use std::sync::Arc;

use base::ids::{Owner, TaskId};
use base::time::Timestamp;
use imbl::Vector;
use serde::{Deserialize, Serialize};

use crate::limits::EVICTIONS_KEPT_MAX;
use crate::model::{Run, State, Task};
use crate::past::OldRule;

/// Why a task is evicted. It is stored by position.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum EvictionCause {
    /// Work of higher priority needs the room.
    Priority,
    /// Another group takes back the guarantee that it has lent.
    Guarantee,
    /// The task is best-effort, and its agent is short of memory. Only agents decide this.
    MemoryPressure,
}

impl EvictionCause {
    /// All causes, in order.
    pub const ALL: [Self; 3] = [Self::Priority, Self::Guarantee, Self::MemoryPressure];

    /// Returns the name in metrics and responses.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the cause as it follows "evicted". It names nobody, since clients of other groups read it.
    pub fn text(self) -> &'static str {
        match self {
            Self::Priority => "for work of higher priority",
            Self::Guarantee => "since another group took back its guarantee",
            Self::MemoryPressure => "since its agent was short of memory",
        }
    }
}

/// The eviction of a task, or of all instances of a run with roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// The task; of a run with roles the one whose room was asked for first.
    pub task: TaskId,
    /// Time at which the eviction began.
    pub at: Timestamp,
    /// Why it was evicted.
    pub cause: EvictionCause,
    /// What has displaced it, which may be in any group; `None` under memory pressure.
    pub by: Option<Owner>,
}

base::tagged_fields!(Eviction {
    1 task;
    2 at;
    3 cause;
    4 by = None;
});

impl Eviction {
    /// Appends it to a history, which keeps the latest [`EVICTIONS_KEPT_MAX`].
    pub(crate) fn add_to(self: &Arc<Self>, history: &mut Vector<Arc<Self>>) {
        if history.len() >= EVICTIONS_KEPT_MAX {
            history.pop_front();
        }
        history.push_back(self.clone());
    }
}

/// Upper bounds of the buckets of [`QueueCounters::run_waits`], in seconds. Snapshots depend on them.
pub const RUN_WAIT_SECONDS: [u64; 9] = [1, 5, 15, 60, 300, 900, 3600, 14_400, 86_400];

/// What has happened in the queue since all masters are of 0.4, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounters {
    /// Evicted tasks, in the order of [`EvictionCause::ALL`].
    pub evictions: [u64; EvictionCause::ALL.len()],
    /// Runs by the time from their creation to their first place. Each is in one bucket; the last has no bound.
    pub run_waits: [u64; RUN_WAIT_SECONDS.len() + 1],
    /// The sum of these times.
    pub run_wait_millis: u64,
    /// Times that an elastic run has started with more instances than before.
    pub growths: u64,
    /// Times that one has started with fewer.
    pub shrinkings: u64,
    /// Backup tasks of arrays.
    pub backup_tasks: u64,
    /// Those of them that have succeeded first.
    pub backup_wins: u64,
}

base::tagged_fields!(QueueCounters {
    1 evictions;
    2 run_waits;
    3 run_wait_millis;
    4 growths = 0;
    5 shrinkings = 0;
    6 backup_tasks = 0;
    7 backup_wins = 0;
});
base::serde_as_tagged_fields!(Eviction, QueueCounters);

impl State {
    /// Returns the priority of a task: that of the current definition of its app or job.
    pub fn priority_of(&self, task: &Task) -> i32 {
        self.priority_of_owner(&task.id.instance.owner)
    }

    /// Returns the priority of an app or a run; 0 if there is none.
    pub fn priority_of_owner(&self, owner: &Owner) -> i32 {
        match owner {
            Owner::App(app) => self.apps.get(app).map_or(0, |entry| entry.app.priority),
            Owner::Run(run) => self.runs.get(&**run).map_or(0, |run| self.priority_of_run(run)),
        }
    }

    /// Returns the priority of a run. Unlike the rest of its definition it follows changes of the job, unless it has its own.
    pub fn priority_of_run(&self, run: &Run) -> i32 {
        let of_job = || self.job(&run.info.id.job).map_or(run.job.priority, |entry| entry.job.priority);
        run.info.own_priority.unwrap_or_else(of_job)
    }

    /// Counts the wait of a run that gets its first place now.
    pub(crate) fn count_run_wait(&mut self, created_at: Timestamp) {
        if !self.follows(OldRule::UncountedStarts) {
            let (millis, counters) = (self.now.millis_since(created_at), &mut self.queue_counters);
            counters.run_waits[RUN_WAIT_SECONDS.partition_point(|seconds| seconds * 1000 < millis)] += 1;
            counters.run_wait_millis = counters.run_wait_millis.saturating_add(millis);
        }
    }
}
