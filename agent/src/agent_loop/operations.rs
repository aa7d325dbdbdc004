//! Runs the operations that take time: launches, signals, removals, waits for exits, and checks. Limits how many run at once
//! and turns their results into events. Dropping [`Operations`] cancels all of them and leaves the tasks themselves alone.

use std::collections::HashMap;
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::ids::TaskId;
use futures_util::FutureExt;
use spec::task::image::ImageHealth;
use spec::task::runtime::RuntimeKind;
use spec::task::volumes::VolumeKey;
use spec::wire::Usage;
use system::memory::MachineMemory;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::agent_calls::ArrivedCall;
use super::logs;
use super::sandbox_collector::{SandboxChange, with_room};
use super::stop_cause::StopCause;
use super::task_trees::{fetch_files, fetch_image, prepare_saved_files, seed_volumes, time_to_restore};
use crate::core::AgentIdentity;
use crate::core::MeasuredMemory;
use crate::core::checks::probe_spec::ProbeSpec;
use crate::core::checks::{CheckKey, ProbeResult};
use crate::host::conditions::MachineCheck;
use crate::host::machine;
use crate::launch::batch;
use crate::launch::rights::{self, LaunchSecrets};
use crate::log_archiver::LogArchiver;
use crate::probes::{image_health, prober};
use crate::sandbox::{self, FetchRules, FetchUsers};
use crate::saving::{TaskSaver, TaskSavers};
use crate::storage::data_dir::{DataDir, DiskError};
use crate::storage::volumes::copy_calls::StartingVolumes;
use crate::storage::volumes::freezer::Freezer;
use crate::task::{Exit, LaunchSpec, ObservedTask, ProgressFn, Runtime, RuntimeError, Signal};
use crate::trees::TreeCache;

/// Maximum number of signals and removals at the same time, for each runtime.
const CALLS_MAX: usize = 32;
/// Maximum number of events that wait for the agent loop.
const EVENTS_MAX: usize = 1024;
/// Timeout of a signal. SIGKILL is repeated anyway.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a removal; the core tries it again later.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time after which a container that does not start shows that Docker does not start containers now.
const LAUNCH_SLOW: Duration = Duration::from_secs(20);
/// Timeout of the start of a container whose image is on this machine. Creating and starting hundreds at once
/// takes long.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which Docker has to answer a check, and the first questions of an agent that starts.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which a write to the disk that goes on is noted.
pub(super) const DISK_WAIT: Duration = Duration::from_secs(5);
/// Delay before a runtime is asked again for a task's exit.
const EXIT_RETRY_PAUSE: Duration = Duration::from_secs(1);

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

/// Where a launch gets its artifacts, and what it needs from the cluster's store.
pub(super) struct FetchSources {
    pub(super) rules: FetchRules,
    pub(super) trees: TreeCache,
    /// Whether the task has results or a checkpoint.
    pub(super) saves_files: bool,
}

/// All operations in progress.
pub(super) struct Operations {
    events: mpsc::Sender<AgentEvent>,
    pub(super) freezer: Arc<Freezer>,
    pub(super) savers: TaskSavers,
    launches: HashMap<TaskId, CancellationToken>,
    exit_waits: HashMap<TaskId, AbortOnDropHandle<()>>,
    /// Forwards the exits of each runtime that reports those of all its tasks in one place.
    exit_watchers: HashMap<RuntimeKind, AbortOnDropHandle<()>>,
    checks: HashMap<TaskId, Vec<AbortOnDropHandle<()>>>,
    /// Locks that run the calls for one task one after the other, such as a signal after the start. A call that is dropped
    /// frees its lock: what its runtime still does then has a lock of its own (`runtimes::task_locks`).
    task_locks: HashMap<TaskId, Arc<Mutex<()>>>,
    calls: JoinSet<()>,
    /// The last SIGKILL of each task.
    kills: HashMap<TaskId, AbortHandle>,
    /// Limits signals and removals. Each runtime has its own, so that no process waits for a Docker Engine that hangs.
    call_limits: HashMap<RuntimeKind, Arc<Semaphore>>,
    /// Limits probes, also for each runtime: a command in a container may wait for Docker until its timeout.
    probe_limits: HashMap<RuntimeKind, Arc<Semaphore>>,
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

    fn task_lock(&mut self, task: &TaskId) -> Arc<Mutex<()>> {
        self.task_locks.entry(task.clone()).or_default().clone()
    }

    fn call_limit(&mut self, kind: RuntimeKind) -> Arc<Semaphore> {
        self.call_limits.entry(kind).or_insert_with(|| Arc::new(Semaphore::new(CALLS_MAX))).clone()
    }

    /// Creates a task's sandbox, fetches the app's artifacts, its image and its files. Those in the sandbox may take `bytes_max`.
    /// Where there is no space, `collector` deletes sandboxes of ended tasks.
    pub(super) fn fetch(
        &mut self,
        runtime: Arc<dyn Runtime>,
        launch: LaunchSpec,
        disk: Arc<DataDir>,
        sources: FetchSources,
        bytes_max: u64,
        collector: Option<std::sync::mpsc::Sender<SandboxChange>>,
    ) {
        let (events, task) = (self.events.clone(), launch.task.clone());
        let progress = progress_sender(self.events.clone(), task.clone());
        let fetching = self.run_launch_step(task, async move {
            let FetchSources { rules, trees, saves_files } = sources;
            if !launch.app.fetch.is_empty() {
                progress("fetching artifacts");
            }
            let fetch = || fetch_artifacts(&*runtime, &launch, &disk, &rules, bytes_max);
            with_room(collector.as_ref(), Some(disk.root()), fetch).await?;
            let pull = || fetch_image(&*runtime, &launch, &trees, &progress);
            with_room(collector.as_ref(), runtime.storage_dirs().first().map(PathBuf::as_path), pull).await?;
            let copy = || fetch_files(&*runtime, &launch, &disk, &trees, bytes_max, &progress);
            with_room(collector.as_ref(), Some(disk.root()), copy).await?;
            let seed = || seed_volumes(&*runtime, &launch, &trees);
            with_room(collector.as_ref(), Some(disk.root()), seed).await?;
            if saves_files {
                let prepare = || prepare_saved_files(&*runtime, &launch, &trees);
                with_room(collector.as_ref(), Some(disk.root()), prepare).await?;
            }
            Ok(AgentEvent::Fetched(launch.task))
        });
        self.spawn(async move { drop(events.send(fetching.await).await) });
    }

    /// Starts a task whose artifacts and image are on this machine.
    pub(super) fn start(
        &mut self,
        runtime: Arc<dyn Runtime>,
        launch: LaunchSpec,
        secrets: LaunchSecrets,
        volumes: Vec<VolumeKey>,
        disk: Arc<DataDir>,
    ) {
        let kind = runtime.kind();
        if kind == RuntimeKind::Hollow {
            return self.start_simulated(runtime, launch);
        }
        let (events, task) = (self.events.clone(), launch.task.clone());
        let progress = progress_sender(self.events.clone(), task.clone());
        let slow_launches = self.events.clone();
        let freezer = self.freezer.clone();
        let starting = self.run_launch_step(task, async move {
            let _no_snapshot = freezer.admit_start(&volumes).await;
            make_sandbox(kind, &launch, &disk, secrets).await?;
            let volumes = StartingVolumes::label(disk, volumes).await;
            let started = match kind {
                RuntimeKind::Docker => {
                    let copying = time_to_restore(&launch).await;
                    start_container(runtime.start(&launch, progress), copying, &slow_launches).await
                }
                RuntimeKind::Process | RuntimeKind::Hollow => runtime.start(&launch, progress).await,
            };
            if let Err(RuntimeError::Failed(_) | RuntimeError::PortTaken(_) | RuntimeError::Unsupported(_)) =
                started
            {
                volumes.never_started();
            }
            started.map(AgentEvent::Started)
        });
        self.spawn(async move { drop(events.send(starting.await).await) });
    }

    /// Starts the container of a task again.
    pub(super) fn restart(
        &mut self,
        runtime: Arc<dyn Runtime>,
        task: TaskId,
        volumes: Vec<VolumeKey>,
        host_ports: Vec<u16>,
        reserved_ports: Vec<(u16, u16)>,
    ) {
        let slow_launches = self.events();
        let freezer = self.freezer.clone();
        let starting = self.run_launch_step(task.clone(), async move {
            let _no_snapshot = freezer.admit_start(&volumes).await;
            let restarting = runtime.restart(&task, host_ports, reserved_ports);
            start_container(restarting, Duration::ZERO, &slow_launches).await.map(AgentEvent::Started)
        });
        let events = self.events();
        self.spawn(async move { drop(events.send(starting.await).await) });
    }

    /// Starts a simulated task, which has no files. There can be many at once. One that has no start delay is ready
    /// immediately, and needs nothing with which it could wait or be cancelled.
    fn start_simulated(&mut self, runtime: Arc<dyn Runtime>, launch: LaunchSpec) {
        let (events, task) = (self.events.clone(), launch.task.clone());
        let mut starting = Box::pin(async move {
            let started = runtime.start(&launch, Arc::new(|_: &str| {})).await;
            started.map(AgentEvent::Started)
        });
        match starting.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(started) => {
                let event = started.unwrap_or_else(|error| AgentEvent::LaunchFailed(task, error));
                if let Err(TrySendError::Full(event) | TrySendError::Closed(event)) = events.try_send(event) {
                    self.spawn(async move { drop(events.send(event).await) });
                }
            }
            Poll::Pending => {
                let starting = self.run_launch_step(task, starting);
                self.spawn(async move { drop(events.send(starting.await).await) });
            }
        }
    }

    /// Runs one step of a launch after earlier calls for the same task, until [`Self::cancel_launch`] cancels
    /// it.
    fn run_launch_step(
        &mut self,
        task: TaskId,
        step: impl Future<Output = Result<AgentEvent, RuntimeError>> + Send + 'static,
    ) -> Pin<Box<dyn Future<Output = AgentEvent> + Send>> {
        let (task_lock, cancelled) = (self.task_lock(&task), CancellationToken::new());
        self.launches.insert(task.clone(), cancelled.clone());
        Box::pin(async move {
            let locked_step = async {
                let _guard = task_lock.lock().await;
                if cancelled.is_cancelled() {
                    // The step must not begin; the other branch below reports the cancellation.
                    std::future::pending::<()>().await;
                }
                step.await
            };
            tokio::select! {
                biased;
                done = locked_step => done.unwrap_or_else(|error| AgentEvent::LaunchFailed(task, error)),
                () = cancelled.cancelled() => AgentEvent::LaunchCancelled(task),
            }
        })
    }

    pub(super) fn cancel_launch(&mut self, task: &TaskId) {
        if let Some(launch) = self.launches.get(task) {
            launch.cancel();
        }
    }

    /// Releases what belonged to a launch that has ended in any way.
    pub(super) fn launch_step_ended(&mut self, task: &TaskId) {
        self.launches.remove(task);
        // Most tasks run for a long time without another call, so an unused lock is dropped.
        if self.task_locks.get(task).is_some_and(|task_lock| Arc::strong_count(task_lock) == 1) {
            self.task_locks.remove(task);
        }
    }

    /// `batch_disk` has the sandbox, if the task is a batch.
    pub(super) fn await_exit(
        &mut self,
        runtime: Arc<dyn Runtime>,
        task: TaskId,
        batch_disk: Option<Arc<DataDir>>,
        saver: Option<Box<TaskSaver>>,
    ) {
        if let Some(watcher) = runtime.exit_watcher() {
            watcher.watch(&task);
            return self.forward_exits(runtime);
        }
        let events = self.events.clone();
        let watched = task.clone();
        let waiting = async move {
            let mut sampler = super::total_use::UseSampler::new();
            let event = loop {
                let exits =
                    saver.as_ref().map_or_else(|| runtime.wait(&watched), |saver| saver.wait().boxed());
                match sampler.until_exit(&*runtime, &watched, exits).await {
                    Ok(mut exit) => {
                        if let Some(disk) = batch_disk {
                            let task = watched.clone();
                            let read = move || batch::passed(&disk.sandboxes().path(&task));
                            exit.passed = system::tasks::spawn_blocking(read).await.ok().flatten();
                        }
                        let exit = logs::with_logged_cause(&*runtime, &watched, exit).await;
                        break AgentEvent::Exited(watched, exit);
                    }
                    Err(RuntimeError::NotFound) => break AgentEvent::Vanished(watched),
                    Err(error) => {
                        debug!(task = %watched, %error, "watching a task failed; it will be tried again")
                    }
                }
                tokio::time::sleep(EXIT_RETRY_PAUSE).await;
            };
            let _ = events.send(event).await;
        };
        self.exit_waits.insert(task, AbortOnDropHandle::new(system::tasks::spawn(waiting)));
    }

    fn forward_exits(&mut self, runtime: Arc<dyn Runtime>) {
        let events = self.events.clone();
        self.exit_watchers.entry(runtime.kind()).or_insert_with(|| {
            let forwarding = async move {
                while let Some(watcher) = runtime.exit_watcher() {
                    let (task, exit) = watcher.next().await;
                    let _ = events.send(AgentEvent::Exited(task, exit)).await;
                }
            };
            AbortOnDropHandle::new(system::tasks::spawn(forwarding))
        });
    }

    /// Signals a task. SIGKILL is repeated until the task has ended, but not while the last one still waits for Docker.
    pub(super) fn signal(
        &mut self,
        runtime: Arc<dyn Runtime>,
        task: TaskId,
        signal: Signal,
        cause: Option<StopCause>,
    ) {
        if self.is_simulated_and_idle(&*runtime, &task)
            && runtime.signal(&task, signal).now_or_never().is_some()
        {
            return;
        }
        self.freezer.interrupt(&task);
        self.savers.end(&task);
        if signal == Signal::Kill && self.kills.get(&task).is_some_and(|kill| !kill.is_finished()) {
            return;
        }
        let (task_lock, limit) = (self.task_lock(&task), self.call_limit(runtime.kind()));
        let signalled = task.clone();
        let call = self.spawn(async move {
            let _guard = task_lock.lock().await;
            if let Some(cause) = cause {
                cause.write(&task).await;
            }
            let _permit = limit.acquire().await;
            match timeout(SIGNAL_TIMEOUT, runtime.signal(&task, signal)).await {
                Ok(Ok(()) | Err(RuntimeError::NotFound)) => {}
                Ok(Err(error)) => warn!(%task, ?signal, %error, "signalling a task failed"),
                Err(_) => warn!(%task, ?signal, "signalling a task timed out"),
            }
        });
        if signal == Signal::Kill {
            self.kills.insert(signalled, call);
        }
    }

    /// Kills a task through its control group, and takes it for gone once that is empty. Docker reports no exit while its own disk
    /// is dead.
    pub(super) fn kill_directly(&mut self, runtime: &dyn Runtime, task: TaskId) {
        let Some(cgroup) = runtime.known_cgroup(&task).map(crate::runtimes::cgroup::Cgroup::new) else {
            return;
        };
        let events = self.events();
        self.spawn(async move {
            if system::tasks::spawn_blocking(move || cgroup.kill_all()).await.is_ok_and(|is_empty| is_empty) {
                let _ = events.send(AgentEvent::Vanished(task)).await;
            }
        });
    }

    /// Removes a task from its runtime. Removing a container deletes its log, so the last lines are saved in
    /// its sandbox first, and the archive gets what it lacks.
    pub(super) fn remove(
        &mut self,
        runtime: Arc<dyn Runtime>,
        task: TaskId,
        disk: Arc<DataDir>,
        archiver: Option<Arc<LogArchiver>>,
    ) {
        if self.is_simulated_and_idle(&*runtime, &task)
            && let Ok(permit) = self.events.try_reserve()
            && let Some(Ok(())) = runtime.remove(&task).now_or_never()
        {
            return permit.send(AgentEvent::Removed(task));
        }
        let (events, task_lock, limit) =
            (self.events.clone(), self.task_lock(&task), self.call_limit(runtime.kind()));
        self.spawn(async move {
            let _guard = task_lock.lock().await;
            let _permit = limit.acquire().await;
            // This has no timeout, since a volume may have any size.
            if let Err(error) = super::task_writes::save_volumes(&*runtime, &disk, &task).await {
                warn!(%task, %error, "saving a volume failed, so its container stays; it will be tried again");
                return drop(events.send(AgentEvent::RemoveFailed(task)).await);
            }
            // Sandboxes of containers have no user of their own.
            let sandbox = disk.sandboxes().new_path(&task, false);
            let removing = async {
                let is_saved = runtime.kind() == RuntimeKind::Docker && logs::save_container_log(&*runtime, &task, &sandbox).await?;
                if let Some(archiver) = archiver {
                    archiver.finish(&task, is_saved).await;
                }
                runtime.remove(&task).await
            };
            let event = match timeout(REMOVE_TIMEOUT, removing).await {
                Ok(Ok(())) => AgentEvent::Removed(task),
                Ok(Err(error)) => {
                    info!(%task, %error, "removing a task failed; it will be tried again");
                    AgentEvent::RemoveFailed(task)
                }
                Err(_) => AgentEvent::RemoveFailed(task),
            };
            let _ = events.send(event).await;
        });
    }

    /// Whether a call for this task can be made at once. A tokio task with a lock and a timeout costs much more than the call.
    fn is_simulated_and_idle(&self, runtime: &dyn Runtime, task: &TaskId) -> bool {
        runtime.kind() == RuntimeKind::Hollow && !self.task_locks.contains_key(task)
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

    pub(super) fn start_checks(&mut self, runtime: &Arc<dyn Runtime>, task: &TaskId, specs: Vec<ProbeSpec>) {
        let limit = self.probe_limits.entry(runtime.kind());
        let limit = limit.or_insert_with(|| Arc::new(Semaphore::new(prober::PROBES_MAX))).clone();
        let checks = specs.into_iter().map(|spec| {
            let checking = run_check(
                spec,
                task.clone(),
                runtime.clone(),
                limit.clone(),
                self.freezer.clone(),
                self.events(),
            );
            AbortOnDropHandle::new(system::tasks::spawn(
                self.freezer.clone().suspending(task.clone(), Box::pin(checking)),
            ))
        });
        let checks = checks.collect();
        self.checks.insert(task.clone(), checks);
    }

    /// Follows the `HEALTHCHECK` of a task's image until the other checks of the task are stopped.
    pub(super) fn follow_image_check(&mut self, runtime: Arc<dyn Runtime>, task: TaskId) {
        let (events, checks) = (self.events.clone(), self.checks.entry(task.clone()).or_default());
        checks.push(AbortOnDropHandle::new(system::tasks::spawn(async move {
            let report =
                |health| async { drop(events.send(AgentEvent::ImageChecked(task.clone(), health)).await) };
            image_health::follow(&*runtime, &task, report).await;
        })));
    }

    pub(super) fn stop_checks(&mut self, task: &TaskId) {
        self.checks.remove(task);
    }
}

/// Probes a task, and reports the results. A failure that a freeze may have caused counts only if it happens again.
async fn run_check(
    spec: ProbeSpec,
    task: TaskId,
    runtime: Arc<dyn Runtime>,
    limit: Arc<Semaphore>,
    freezer: Arc<Freezer>,
    events: mpsc::Sender<AgentEvent>,
) {
    let report = |key, result| async {
        let result = match result {
            ProbeResult::Failed(..) if freezer.was_frozen(&task, spec.timeout) => {
                Box::pin(prober::probe(&spec, &task, &*runtime)).await
            }
            result => result,
        };
        events.send(AgentEvent::Probed(task.clone(), key, result)).await.is_ok()
    };
    prober::run(spec.clone(), task.clone(), runtime.clone(), limit, report).await;
}

/// Returns what tells the agent loop of waits for the disk from `wait_min` on, and of the rest of such a wait: otherwise two slow
/// writes, one after the other, would look like one that hangs.
fn note_waits(events: mpsc::Sender<AgentEvent>, wait_min: Duration) -> impl FnMut(Duration) {
    let mut is_long = false;
    move |wait| {
        is_long |= wait >= wait_min;
        if is_long {
            let _ = events.try_send(AgentEvent::DiskWaited(wait));
        }
    }
}

/// Waits for a write to the disk. `note` gets the time that has passed since its last call, also while the write goes on.
async fn measured<T>(mut writing: impl Future<Output = T> + Unpin, mut note: impl FnMut(Duration)) -> T {
    loop {
        let begun = Instant::now();
        let written = timeout(DISK_WAIT, &mut writing).await;
        note(begun.elapsed());
        if let Ok(written) = written {
            return written;
        }
    }
}

/// Limits the time of a launch by Docker, which may answer every other request while it hangs. `copying` is added to the limit.
async fn start_container(
    mut launching: impl Future<Output = Result<ObservedTask, RuntimeError>> + Unpin,
    copying: Duration,
    events: &mpsc::Sender<AgentEvent>,
) -> Result<ObservedTask, RuntimeError> {
    if let Ok(launched) = timeout(LAUNCH_SLOW + copying, &mut launching).await {
        return launched;
    }
    let _ = events.send(AgentEvent::LaunchSlow).await;
    timeout(LAUNCH_TIMEOUT - LAUNCH_SLOW, launching).await.unwrap_or_else(|_| {
        let seconds = (LAUNCH_TIMEOUT + copying).as_secs();
        Err(RuntimeError::Unconfirmed(format!("Docker has not started the container within {seconds} s")))
    })
}

/// Limits the time of a question to Docker, which may take connections and never answer; returns the reason if it has not
/// answered.
pub(super) async fn ask_docker<T, E: Display>(
    question: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    match timeout(CHECK_TIMEOUT, question).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!("Docker does not answer within {} s", CHECK_TIMEOUT.as_secs())),
    }
}

/// Checks whether Docker answers, and what [`measure_machine`] does. Meanwhile the agent loop learns of a disk that hangs.
pub(super) async fn check_machine(
    docker: Option<Arc<dyn Runtime>>,
    disk: Arc<DataDir>,
    is_disk_slow: bool,
    events: mpsc::Sender<AgentEvent>,
) -> MachineCheck {
    let silence = match &docker {
        None => None,
        Some(docker) => ask_docker(docker.check()).await.err(),
    };
    let note = note_waits(events, DISK_WAIT);
    MachineCheck { docker: silence, ..measure_machine(docker.as_ref(), disk, is_disk_slow, note).await }
}

/// Measures how much of the disks and of the memory is available, whether the agent's disk can be written, whether one that was
/// slow still is, and whether the machine can start processes. `note` is that of [`measured`].
pub(super) async fn measure_machine(
    docker: Option<&Arc<dyn Runtime>>,
    disk: Arc<DataDir>,
    is_disk_slow: bool,
    note: impl FnMut(Duration),
) -> MachineCheck {
    let mut dirs = vec![disk.root().to_owned()];
    dirs.extend(docker.into_iter().flat_map(|docker| docker.storage_dirs()).cloned());
    // A disk that hangs blocks a thread, and no event loop.
    let measuring = system::tasks::spawn_blocking(move || {
        let write_error = disk.check_writable().err();
        MachineCheck {
            docker: None,
            disks: machine::disks(&dirs),
            is_write_error_of_space: write_error.as_ref().is_some_and(|error| {
                matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
            }),
            write_error: write_error.map(|error| error.to_string()),
            write_millis: is_disk_slow.then(|| disk.measure_write().unwrap_or(u64::MAX)),
            memory: MachineMemory::read(),
            lacks_processes: machine::lacks_processes(),
            listening_ports: crate::host::listeners::listening_ports(),
        }
    });
    measured(measuring, note).await.unwrap_or_default()
}

/// Progress messages are dropped while the event channel is full.
fn progress_sender(events: mpsc::Sender<AgentEvent>, task: TaskId) -> ProgressFn {
    Arc::new(move |message: &str| {
        let _ = events.try_send(AgentEvent::Progress(task.clone(), message.to_owned()));
    })
}

/// Creates the sandbox of a task and fetches the app's artifacts into it. They may take `bytes_max`.
pub(super) async fn fetch_artifacts(
    runtime: &dyn Runtime,
    launch: &LaunchSpec,
    disk: &Arc<DataDir>,
    rules: &FetchRules,
    bytes_max: u64,
) -> Result<(), RuntimeError> {
    let users = make_sandbox(runtime.kind(), launch, disk, LaunchSecrets::default()).await?;
    let fetched = sandbox::fetch(&launch.sandbox, &launch.app.fetch, &users, rules, bytes_max).await;
    fetched.map_err(|error| {
        let reason = format!("{NO_SANDBOX}: {error}");
        match error.is_disk_full {
            true => RuntimeError::NoSpace { reason, bytes: error.bytes },
            false => RuntimeError::Failed(reason),
        }
    })
}

/// Creates the sandbox with the secrets of the task, and missing persistent volumes; returns the users with whose rights
/// artifacts are fetched and stored. A thread of the async runtime must not wait for a disk that hangs: it has few, and the agent
/// would fall silent.
async fn make_sandbox(
    kind: RuntimeKind,
    launch: &LaunchSpec,
    disk: &Arc<DataDir>,
    secrets: LaunchSecrets,
) -> Result<FetchUsers, RuntimeError> {
    // A database that starts with an empty volume looks healthy and takes new data, which hides the loss.
    if launch.has_data && matches!(tokio::fs::try_exists(&launch.volumes).await, Ok(false)) {
        disk.volumes().changed.notify_one();
        return Err(RuntimeError::Failed(format!(
            "its persistent volumes are missing: mount their disk or put back {}. Or go on with a mirror or another copy, which \
             `clusterctl status` offers, or with a backup. If there is none, /docs/volumes says how to start empty",
            launch.volumes.display()
        )));
    }
    rights::check_name_services(launch).await?;
    let (disk, app) = (disk.clone(), launch.app.clone());
    let (sandbox, volumes) = (launch.sandbox.clone(), launch.volumes.clone());
    let (task, may_change_runtime) = (launch.task.of_container(0), !launch.no_new_privs);
    let (part, shared) = (launch.part.clone(), launch.shared_volumes.clone());
    let cancelled = CancellationToken::new();
    let _cancels = cancelled.clone().drop_guard();
    let making = move || -> io::Result<FetchUsers> {
        let user = app.user.as_deref();
        let users = match kind {
            RuntimeKind::Process => FetchUsers::of_process(user)?,
            RuntimeKind::Docker | RuntimeKind::Hollow => FetchUsers::of_container(user)?,
        };
        let owner = users.owner.as_ref();
        disk.sandboxes().create(&sandbox, owner)?;
        if batch::is_batch(&task, &app) {
            batch::prepare(&sandbox)?;
        }
        if let Some(part) = part {
            part.mounts
                .iter()
                .try_for_each(|mount| disk.sandboxes().create_volume(&part.volumes, &mount.name))?;
        }
        disk.volumes().create(&volumes, &app, owner)?;
        disk.volumes().create_shared(&app, &shared, owner)?;
        if app.has_persistent_volumes()
            && let Some(last) = disk.volumes().record_runtime(&volumes, kind, may_change_runtime)?
        {
            return Err(io::Error::other(format!(
                "the runtime {last} has had its persistent volumes, and commands and containers may not share any. Deploy the \
                 earlier kind again, or go on without the data (clusterctl kill --wipe {task}); or an administrator allows it with \
                 `clusterctl policies set {} --root yes` until the task runs",
                spec::policy::group_to_grant(&app.id)
            )));
        }
        if kind == RuntimeKind::Process && rustix::process::geteuid().is_root() {
            disk.volumes().hand_over(&volumes, &app, owner, &cancelled)?;
        }
        secrets.write(&sandbox, kind, owner)?;
        Ok(users)
    };
    let made =
        system::tasks::spawn_blocking(making).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    made.map_err(|error| RuntimeError::of_io(&error, format!("{NO_SANDBOX}: {error}")))
}

const NO_SANDBOX: &str = "preparing the sandbox failed";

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

    #[tokio::test(start_paused = true)]
    async fn a_container_that_does_not_start_fails_after_a_warning() {
        let (events, mut received) = mpsc::channel(1);
        let hanging = Box::pin(std::future::pending());
        let begun = tokio::time::Instant::now();
        let launching = tokio::spawn(async move { start_container(hanging, Duration::ZERO, &events).await });
        assert!(matches!(received.recv().await, Some(AgentEvent::LaunchSlow)));
        assert_eq!(begun.elapsed().as_secs(), LAUNCH_SLOW.as_secs());
        let Err(RuntimeError::Unconfirmed(reason)) = launching.await.unwrap() else { panic!("it started") };
        assert_eq!(reason, "Docker has not started the container within 60 s");
    }
}
