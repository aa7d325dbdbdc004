//! One launch, from top to bottom. The core orders each step, and hears how it has ended.
//!
//! 1. *Fetch* makes the sandbox, and gets artifacts, trees and the image. It may take any time, and can be cancelled.
//! 2. *Start* prepares volumes and secrets, and has the runtime start the task. It waits for no server, and has a timeout.
//! 3. `ending` then waits for the task's exit, and `task_checks` probes it.
//!
//! `launch_spec` collects what both steps need.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::ids::TaskId;
use base::time::Timestamp;
use spec::task::runtime::RuntimeKind;
use spec::task::volumes::VolumeKey;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::AgentLoop;
use super::operations::{AgentEvent, Operations};
use super::sandbox_collector::{SandboxChange, with_room};
use super::task_trees::{
    fetch_files, fetch_image, prepare_saved_files, seed_volumes, time_to_restore, user_of_machine,
};
use crate::core::{Effect, LaunchRequest};
use crate::host::conditions::ConditionMonitor;
use crate::launch::rights::LaunchSecrets;
use crate::launch::{batch, rights};
use crate::sandbox;
use crate::sandbox::{FetchRules, FetchUsers};
use crate::storage::data_dir::DataDir;
use crate::storage::volumes::copy_calls::StartingVolumes;
use crate::task::{LaunchSpec, ObservedTask, ProgressFn, Runtime, RuntimeError};
use crate::trees::TreeCache;

/// Time after which a container that does not start shows that Docker does not start containers now.
const LAUNCH_SLOW: Duration = Duration::from_secs(20);
/// Timeout of the start of a container whose image is on this machine. Creating and starting hundreds at once
/// takes long.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(60);
const NO_SANDBOX: &str = "preparing the sandbox failed";

/// Where a launch gets its artifacts, and what it needs from the cluster's store.
pub(super) struct FetchSources {
    pub(super) rules: FetchRules,
    pub(super) trees: TreeCache,
    /// Whether the task has results or a checkpoint.
    pub(super) saves_files: bool,
}

impl AgentLoop {
    /// Begins the first step of a launch.
    pub(super) fn fetch_task(&mut self, request: LaunchRequest) {
        let rules = self.fetch_rules(&request);
        if let Some((runtime, launch, _)) = self.prepare(request) {
            let bytes_max = self.artifact_bytes_max(&launch.app);
            let (disk, collector) = (self.disk.clone(), self.collector.clone());
            let saves_files = self
                .core
                .whole_definition(&launch.task)
                .is_some_and(|app| crate::saving::saves_files(&launch.task, app));
            let sources = FetchSources { rules, trees: self.trees.clone(), saves_files };
            self.operations.fetch(runtime, launch, disk, sources, bytes_max, collector);
        }
    }

    /// Begins the second step.
    pub(super) fn start_task(&mut self, request: LaunchRequest) {
        if request.app.stop_after_millis().is_some() {
            // Without a contact on the disk, the next agent and the standby process take the lease for over.
            self.save_contact();
        }
        let volumes = crate::storage::volumes::copy_calls::StartingVolumes::keys_of(&request);
        if let Some((runtime, launch, secrets)) = self.prepare(request) {
            self.guard_task(&launch.task);
            self.operations.start(runtime, launch, secrets, volumes, self.disk.clone());
        }
    }

    /// Starts the container of a task again.
    pub(super) fn restart_task(&mut self, task: TaskId, host_ports: Vec<u16>) {
        if let Some(runtime) = self.registry.get(RuntimeKind::Docker) {
            let volumes = self.core.volumes_of(&task);
            self.guard_task(&task);
            let gate = self.gate_of(&task);
            self.operations.restart(runtime, task, volumes, host_ports, self.reserved_ports(), gate);
        }
    }

    /// Collects everything that a launch needs. `None` if that fails; the core then gets a failed launch.
    fn prepare(&mut self, request: LaunchRequest) -> Option<(Arc<dyn Runtime>, LaunchSpec, LaunchSecrets)> {
        let task = request.task.clone();
        self.launch_spec(request)
            .map_err(|error| {
                let events = self.operations.events();
                self.operations
                    .spawn(async move { drop(events.send(AgentEvent::LaunchFailed(task, error)).await) });
            })
            .ok()
    }

    pub(super) fn on_started(&mut self, observed: ObservedTask, now: Timestamp) -> Vec<Effect> {
        self.operations.launch_step_ended(&observed.task);
        if self.registry.get(RuntimeKind::Docker).is_some()
            && self.core.runtime_of(&observed.task) == Some(RuntimeKind::Docker)
        {
            self.update_conditions(ConditionMonitor::on_container_started);
        }
        let task = observed.task.clone();
        let effects = self.core.started(observed, now);
        self.guard_started_task(&task);
        effects
    }

    pub(super) fn on_launch_failed(
        &mut self,
        task: TaskId,
        error: RuntimeError,
        now: Timestamp,
    ) -> Vec<Effect> {
        self.operations.launch_step_ended(&task);
        // Such an image is pulled next. If that does not help, the task ends with this reason.
        if !matches!(error, RuntimeError::NotFetched) {
            info!(%task, %error, "launch failed");
        }
        // The condition is about the machine: it does not repeat the reason, which names what one app runs.
        if matches!(error, RuntimeError::Unavailable(_) | RuntimeError::Unconfirmed(_))
            && self.core.runtime_of(&task) == Some(RuntimeKind::Docker)
        {
            self.update_conditions(|conditions| conditions.on_docker_unavailable("Docker does not answer"));
        }
        // Until all is fetched, the artifacts of this app may be too large, while other tasks have enough space.
        if error.is_lack_of_space() && self.core.is_fetched(&task) {
            self.update_conditions(ConditionMonitor::on_no_space);
        }
        if let RuntimeError::ReadOnly(reason) = &error {
            self.update_conditions(|conditions| conditions.on_read_only(reason));
        }
        self.core.launch_failed(&task, &error, now)
    }
}

impl Operations {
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
        let fetching = self.run_launch_step(task, |_| async move {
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
        let starting = self.run_launch_step(task, |cancelled| async move {
            let no_snapshot = freezer.admit_start(&volumes).await;
            make_sandbox(&*runtime, &launch, &disk, secrets).await?;
            let volumes = StartingVolumes::label(disk, volumes).await;
            let started = match kind {
                RuntimeKind::Docker => {
                    let copying = time_to_restore(&launch).await;
                    start_container(runtime.start(&launch, progress.clone()), copying, &slow_launches).await
                }
                RuntimeKind::Process | RuntimeKind::Hollow => runtime.start(&launch, progress.clone()).await,
            };
            if let Err(RuntimeError::Failed(_) | RuntimeError::PortTaken(_) | RuntimeError::Unsupported(_)) =
                started
            {
                volumes.never_started();
            }
            let started = started?;
            drop(no_snapshot);
            if launch.app.has_start_hooks() {
                progress("its postStart hook is running");
                run_start_hooks(&*runtime, &launch.task, &cancelled).await?;
            }
            Ok(AgentEvent::Started(started))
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
        gate: Option<Arc<dyn crate::task::TaskGate>>,
    ) {
        let slow_launches = self.events();
        let freezer = self.freezer.clone();
        let (events, (task_lock, cancelled)) = (self.events(), self.begin_launch_step(&task));
        self.spawn(async move {
            // Only its hooks can be cancelled: the container is there in any case.
            let starting = async {
                let _guard = task_lock.lock().await;
                let no_snapshot = freezer.admit_start(&volumes).await;
                let restarting = runtime.restart(&task, host_ports, reserved_ports, gate);
                let started = start_container(restarting, Duration::ZERO, &slow_launches).await?;
                drop(no_snapshot);
                run_start_hooks(&*runtime, &task, &cancelled).await?;
                Ok(AgentEvent::Started(started))
            };
            let event = starting.await.unwrap_or_else(|error| AgentEvent::LaunchFailed(task, error));
            drop(events.send(event).await);
        });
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
                let starting = self.run_launch_step(task, |_| starting);
                self.spawn(async move { drop(events.send(starting.await).await) });
            }
        }
    }

    /// Returns what a step waits for before it begins, and what [`Self::cancel_launch`] tells it by.
    fn begin_launch_step(&mut self, task: &TaskId) -> (Arc<tokio::sync::Mutex<()>>, CancellationToken) {
        let cancelled = CancellationToken::new();
        self.launches.insert(task.clone(), cancelled.clone());
        (self.task_lock(task), cancelled)
    }

    /// Runs one step of a launch after earlier calls for the same task, until [`Self::cancel_launch`] cancels it. A step that sees
    /// the cancellation itself may still give a result.
    fn run_launch_step<Step: Future<Output = Result<AgentEvent, RuntimeError>> + Send + 'static>(
        &mut self,
        task: TaskId,
        step: impl FnOnce(CancellationToken) -> Step,
    ) -> Pin<Box<dyn Future<Output = AgentEvent> + Send>> {
        let (task_lock, cancelled) = self.begin_launch_step(&task);
        let step = step(cancelled.clone());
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
}

/// Runs the `postStart` hooks, unless the task is killed meanwhile. It then counts as started: its container may have written
/// data, and gets its time to stop.
async fn run_start_hooks(
    runtime: &dyn Runtime,
    task: &TaskId,
    cancelled: &CancellationToken,
) -> Result<(), RuntimeError> {
    cancelled.run_until_cancelled(runtime.after_start(task)).await.unwrap_or(Ok(()))
}

/// Creates the sandbox of a task and fetches the app's artifacts into it. They may take `bytes_max`.
pub(super) async fn fetch_artifacts(
    runtime: &dyn Runtime,
    launch: &LaunchSpec,
    disk: &Arc<DataDir>,
    rules: &FetchRules,
    bytes_max: u64,
) -> Result<(), RuntimeError> {
    let users = make_sandbox(runtime, launch, disk, LaunchSecrets::default()).await?;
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
    runtime: &dyn Runtime,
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
    let of_image = if secrets.needs_user() { runtime.files_user(launch).await? } else { None };
    let (kind, disk, app) = (runtime.kind(), disk.clone(), launch.app.clone());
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
        let container_user = of_image.map_or_else(|| user_of_machine(kind, user), Ok)?;
        secrets.write(&sandbox, kind, owner, container_user)?;
        Ok(users)
    };
    let made =
        system::tasks::spawn_blocking(making).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    made.map_err(|error| RuntimeError::of_io(&error, format!("{NO_SANDBOX}: {error}")))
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

/// Progress messages are dropped while the event channel is full.
fn progress_sender(events: mpsc::Sender<AgentEvent>, task: TaskId) -> ProgressFn {
    Arc::new(move |message: &str| {
        let _ = events.try_send(AgentEvent::Progress(task.clone(), message.to_owned()));
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
