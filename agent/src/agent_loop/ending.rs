//! Waits for the exit of a task, signals it, and removes what is left of it.

use std::sync::Arc;
use std::time::Duration;

use base::ids::TaskId;
use futures_util::FutureExt;
use spec::task::runtime::RuntimeKind;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::operations::{AgentEvent, Operations};
use super::stop_cause::StopCause;
use super::{AgentLoop, logs};
use crate::launch::batch;
use crate::log_archiver::LogArchiver;
use crate::saving::TaskSaver;
use crate::storage::data_dir::DataDir;
use crate::task::{Runtime, RuntimeError, Signal};

/// Timeout of a signal. SIGKILL is repeated anyway.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a removal; the core tries it again later.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(120);
/// Delay before a runtime is asked again for a task's exit.
const EXIT_RETRY_PAUSE: Duration = Duration::from_secs(1);

impl AgentLoop {
    pub(super) fn remove(&mut self, task: TaskId, kind: RuntimeKind) {
        match self.registry.get(kind) {
            Some(runtime) => {
                self.archive_output(&task, &runtime, false);
                self.operations.remove(runtime, task, self.disk.clone(), self.archiver.clone());
            }
            None => {
                let events = self.operations.events();
                self.operations.spawn(async move { drop(events.send(AgentEvent::RemoveFailed(task)).await) });
            }
        }
    }
}

impl Operations {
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
}
