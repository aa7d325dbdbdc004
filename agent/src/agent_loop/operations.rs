//! The operations in progress, and the events in which they end. `launching`, `ending` and `task_checks` start them. Dropping
//! [`Operations`] cancels all of them and leaves the tasks themselves alone.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base::ids::TaskId;
use spec::task::image::ImageHealth;
use spec::task::runtime::RuntimeKind;
use spec::task::volumes::VolumeKey;
use spec::wire::Usage;
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::agent_calls::ArrivedCall;
use crate::core::AgentIdentity;
use crate::core::MeasuredMemory;
use crate::core::checks::{CheckKey, ProbeResult};
use crate::host::conditions::MachineCheck;
use crate::saving::TaskSavers;
use crate::storage::data_dir::DiskError;
use crate::storage::volumes::freezer::Freezer;
use crate::task::{Exit, ObservedTask, Runtime, RuntimeError};

/// Maximum number of signals and removals at the same time, for each runtime.
const CALLS_MAX: usize = 32;
/// Maximum number of events that wait for the agent loop.
const EVENTS_MAX: usize = 1024;
/// Time after which a write to the disk that goes on is noted.
pub(super) const DISK_WAIT: Duration = Duration::from_secs(5);

/// Events for the agent loop.
pub(super) enum AgentEvent {
    Fetched(TaskId),
    Started(ObservedTask),
    LaunchFailed(TaskId, RuntimeError),
    LaunchCancelled(TaskId),
    /// Docker has not started a container within [`LAUNCH_SLOW`].
    LaunchSlow,
    /// The result of a check of the machine.
    MachineChecked(MachineCheck),
    Progress(TaskId, String),
    Exited(TaskId, Exit),
    Vanished(TaskId),
    Removed(TaskId),
    RemoveFailed(TaskId),
    Probed(TaskId, CheckKey, ProbeResult),
    ImageChecked(TaskId, ImageHealth),
    /// All tasks whose containers are paused.
    Paused(std::collections::BTreeSet<TaskId>),
    /// The sandbox of the task breaks the `disk` of its app, for this reason.
    DiskLimitExceeded(TaskId, String),
    /// What takes the most of the agent's disk, which is nearly full.
    DiskUserFound(String),
    /// A write has waited for the disk for this long since its last such event. It may go on.
    DiskWaited(Duration),
    /// This identity is on disk, or could not be written.
    IdentitySaved(Result<Box<AgentIdentity>, DiskError>),
    /// The checkpoints of these tasks are on disk, or removed.
    CheckpointsSaved(Vec<TaskId>),
    /// Processes of running tasks that were killed for memory since the task was started.
    MemoryKills(Vec<(TaskId, u32)>),
    /// Another master has named the leader and its term, while the agent's own leader did not answer.
    LeaderFound {
        leader: SocketAddr,
        term: u64,
    },
    /// A runtime that was unavailable can be used now.
    RuntimeAvailable {
        runtime: Arc<dyn Runtime>,
        found: Vec<ObservedTask>,
        /// The host's address on Docker's bridge, if Docker was unavailable until now and has a bridge.
        bridge: Option<IpAddr>,
    },
    Measured(Usage),
    MemoryMeasured(MeasuredMemory),
    /// A log or an exec session has been sent completely.
    TaskStreamEnded(u64),
    /// The leader has sent a call through a tunnel.
    Called(Box<ArrivedCall>),
    /// A snapshot is about to freeze tasks, or has thawed them.
    UsersAsked(super::volume_users::UsersQuery),
    /// These persistent volumes are gone.
    VolumesRemoved(Vec<VolumeKey>),
}

impl AgentEvent {
    /// Whether the event means that a task has started, ended or been removed.
    pub(super) fn changes_tasks(&self) -> bool {
        matches!(
            self,
            Self::Started(_)
                | Self::Exited(..)
                | Self::Vanished(_)
                | Self::Removed(_)
                | Self::RuntimeAvailable { .. }
        )
    }
}

/// All operations in progress.
pub(super) struct Operations {
    pub(super) events: mpsc::Sender<AgentEvent>,
    pub(super) freezer: Arc<Freezer>,
    pub(super) savers: TaskSavers,
    pub(super) launches: HashMap<TaskId, CancellationToken>,
    pub(super) exit_waits: HashMap<TaskId, AbortOnDropHandle<()>>,
    /// Forwards the exits of each runtime that reports those of all its tasks in one place.
    pub(super) exit_watchers: HashMap<RuntimeKind, AbortOnDropHandle<()>>,
    pub(super) checks: HashMap<TaskId, Vec<AbortOnDropHandle<()>>>,
    /// Locks that run the calls for one task one after the other, such as a signal after the start. A call that is dropped
    /// frees its lock: what its runtime still does then has a lock of its own (`runtimes::task_locks`).
    pub(super) task_locks: HashMap<TaskId, Arc<Mutex<()>>>,
    pub(super) calls: JoinSet<()>,
    /// The last SIGKILL of each task.
    pub(super) kills: HashMap<TaskId, AbortHandle>,
    /// Limits signals and removals. Each runtime has its own, so that no process waits for a Docker Engine that hangs.
    pub(super) call_limits: HashMap<RuntimeKind, Arc<Semaphore>>,
    /// Limits probes, also for each runtime: a command in a container may wait for Docker until its timeout.
    pub(super) probe_limits: HashMap<RuntimeKind, Arc<Semaphore>>,
}

impl Operations {
    pub(super) fn new() -> (Self, mpsc::Receiver<AgentEvent>) {
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let operations = Self {
            events,
            freezer: Arc::default(),
            savers: TaskSavers::default(),
            launches: HashMap::new(),
            exit_waits: HashMap::new(),
            exit_watchers: HashMap::new(),
            checks: HashMap::new(),
            task_locks: HashMap::new(),
            calls: JoinSet::new(),
            kills: HashMap::new(),
            call_limits: HashMap::new(),
            probe_limits: HashMap::new(),
        };
        (operations, receiver)
    }

    /// The channel that passes events to the agent loop.
    pub(super) fn events(&self) -> mpsc::Sender<AgentEvent> {
        self.events.clone()
    }

    /// Runs a future beside the agent loop; it is cancelled when the loop ends.
    pub(super) fn spawn(&mut self, operation: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        while self.calls.try_join_next().is_some() {}
        self.calls.spawn(system::tasks::boxed(operation))
    }

    /// Runs a write to the agent's disk beside the agent loop, which learns of waits from `wait_min` on. It is finished even if
    /// the loop has ended.
    pub(super) fn write(&mut self, wait_min: Duration, function: impl FnOnce() + Send + 'static) {
        let (note, writing) = (note_waits(self.events(), wait_min), system::tasks::spawn_blocking(function));
        self.spawn(async move { drop(measured(writing, note).await) });
    }

    pub(super) fn task_lock(&mut self, task: &TaskId) -> Arc<Mutex<()>> {
        self.task_locks.entry(task.clone()).or_default().clone()
    }

    pub(super) fn call_limit(&mut self, kind: RuntimeKind) -> Arc<Semaphore> {
        self.call_limits.entry(kind).or_insert_with(|| Arc::new(Semaphore::new(CALLS_MAX))).clone()
    }

    /// Drops everything that belongs to a task that has been removed.
    pub(super) fn forget(&mut self, task: &TaskId) {
        self.freezer.forget(task);
        self.savers.end(task);
        self.exit_waits.remove(task);
        self.checks.remove(task);
        self.kills.remove(task);
        self.task_locks.remove(task);
    }
}

/// Returns what tells the agent loop of waits for the disk from `wait_min` on, and of the rest of such a wait: otherwise two slow
/// writes, one after the other, would look like one that hangs.
pub(super) fn note_waits(events: mpsc::Sender<AgentEvent>, wait_min: Duration) -> impl FnMut(Duration) {
    let mut is_long = false;
    move |wait| {
        is_long |= wait >= wait_min;
        if is_long {
            let _ = events.try_send(AgentEvent::DiskWaited(wait));
        }
    }
}

/// Waits for a write to the disk. `note` gets the time that has passed since its last call, also while the write goes on.
pub(super) async fn measured<T>(
    mut writing: impl Future<Output = T> + Unpin,
    mut note: impl FnMut(Duration),
) -> T {
    loop {
        let begun = Instant::now();
        let written = timeout(DISK_WAIT, &mut writing).await;
        note(begun.elapsed());
        if let Ok(written) = written {
            return written;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_that_hangs_is_noted_while_it_goes_on() {
        let (mut waits, begun) = (Vec::new(), Instant::now());
        let writing = Box::pin(tokio::time::sleep(Duration::from_millis(12_500)));
        measured(writing, |wait| waits.push((begun.elapsed().as_secs(), wait.as_secs()))).await;
        assert_eq!(waits, [(5, 5), (10, 5), (12, 2)]);
    }

    #[test]
    fn the_end_of_a_long_wait_is_told_and_no_short_wait() {
        for (waits, expected) in [(&[1][..], 0), (&[5, 1], 2)] {
            let (events, mut told) = mpsc::channel(2);
            waits.iter().copied().map(Duration::from_secs).for_each(note_waits(events, DISK_WAIT));
            assert_eq!(std::iter::from_fn(|| told.try_recv().ok()).count(), expected);
        }
    }
}
