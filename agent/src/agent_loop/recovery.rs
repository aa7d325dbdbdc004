//! Finds the tasks of an earlier agent process, at the start or when a runtime comes back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use spec::task::runtime::RuntimeKind;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::{error, info};

use super::operations::AgentEvent;
use super::sandbox_collector::{SandboxChange, SandboxCollector};
use super::{AgentError, AgentLoop, runtime_registry};
use crate::core::Effect;
use crate::host::conditions::ConditionMonitor;
use crate::task::task_key::task_key;
use crate::task::{ObservedTask, Runtime};

/// Time after which a listing of tasks begins anew: Docker may begin an answer and never finish it. It takes long for
/// hundreds of containers.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval at which an unavailable runtime is tried again.
const RUNTIME_PAUSE: Duration = Duration::from_secs(5);

impl AgentLoop {
    /// Recovers the tasks of an earlier run from checkpoints, then from what each runtime reports. Nothing is
    /// written before sandboxes of ended tasks have made room for it. Returns when what was found is on disk, because leaders may
    /// know nothing else.
    pub(super) async fn recover_tasks(
        &mut self,
        events: &mut mpsc::Receiver<AgentEvent>,
    ) -> Result<(), AgentError> {
        let (mut checkpoints, now) = (self.disk.checkpoints()?, self.now());
        for checkpoint in &mut checkpoints {
            checkpoint.app = checkpoint.app.take().map(|app| self.shared.definitions.intern(app));
        }
        let mut effects = self.core.restore(checkpoints, now);
        let runtimes: Vec<_> = self.registry.all().cloned().collect();
        for runtime in runtimes {
            let kind = runtime.kind();
            let listed = match kind {
                RuntimeKind::Docker => super::machine_checks::ask_docker(runtime.list()).await,
                RuntimeKind::Process | RuntimeKind::Hollow => {
                    runtime.list().await.map_err(|error| error.to_string())
                }
            };
            match listed {
                Ok(observed) => {
                    let now = self.now();
                    effects.extend(self.core.reconcile_tasks(kind, observed, now));
                }
                Err(error) => {
                    info!(runtime = %kind, error, "listing tasks failed; it will be tried again");
                    if kind == RuntimeKind::Docker {
                        self.update_conditions(|conditions| conditions.on_docker_unavailable(&error));
                    }
                    self.retry_list(kind);
                }
            }
        }
        // Replacements may already run elsewhere for tasks that had no leader for long, so these tasks end before anything
        // else is done.
        let now = self.now();
        effects.extend(self.core.tick(now));
        if self.registry.awaits_docker(self.options.runtime) {
            self.retry_list(RuntimeKind::Docker);
        }
        if let Some(reason) = self.registry.absent_docker().map(str::to_owned) {
            self.update_conditions(|conditions| conditions.on_docker_unavailable(&reason));
        }
        // With simulated tasks nothing checks the machine later, so a condition would never end.
        if self.registry.get(RuntimeKind::Hollow).is_none() {
            self.start_collector().await;
            self.measure_before_registration().await;
            self.start_archiver();
        }
        self.review_firewall();
        self.perform(effects)?;
        while (self.is_saving || self.is_writing)
            && let Some(event) = events.recv().await
        {
            // Leaders would give tasks to an agent that can take none.
            if let AgentEvent::IdentitySaved(Err(error)) = event {
                return Err(error.into());
            }
            self.on_event(event).await?;
        }
        Ok(())
    }

    /// Repeats the listing of a runtime that was unavailable until it succeeds.
    fn retry_list(&mut self, kind: RuntimeKind) {
        let (options, data_dir_id) = (self.options.clone(), self.leader.identity().data_dir_id.to_string());
        let (present, events) = (self.registry.get(kind), self.operations.events());
        self.operations.spawn(async move {
            loop {
                tokio::time::sleep(RUNTIME_PAUSE).await;
                let listing = async {
                    let (runtime, bridge) = match &present {
                        Some(runtime) => (runtime.clone(), None),
                        None => runtime_registry::connect_docker(&options, &data_dir_id).await.ok()?,
                    };
                    let found = runtime.list().await.ok()?;
                    Some(AgentEvent::RuntimeAvailable { runtime, found, bridge })
                };
                if let Ok(Some(available)) = timeout(LIST_TIMEOUT, listing).await {
                    return drop(events.send(available).await);
                }
            }
        });
    }

    /// Adds a runtime that has become available, recovers its tasks and registers again with the leader, which then says
    /// what it wants of tasks that were unknown until now.
    pub(super) async fn on_listed(
        &mut self,
        runtime: Arc<dyn Runtime>,
        found: Vec<ObservedTask>,
    ) -> Vec<Effect> {
        let kind = runtime.kind();
        info!(runtime = %kind, "runtime available");
        for observed in &found {
            self.tell_collector(SandboxChange::Found { sandbox: task_key(&observed.task) });
        }
        self.registry.add(runtime);
        self.core.set_runtimes(self.registry.offered());
        if kind == RuntimeKind::Docker {
            self.update_conditions(ConditionMonitor::on_docker_available);
        }
        let now = self.now();
        let mut effects = self.core.reconcile_tasks(kind, found, now);
        self.review_firewall();
        effects.extend(self.leader.on_runtime_available(self.registry.offered()));
        effects
    }

    /// Starts the thread that deletes sandboxes of ended tasks, which are those that the core does not know.
    /// Directories whose names are not task ids are left alone.
    async fn start_collector(&mut self) {
        let live = self.core.disk_users().map(|(task, _)| (task_key(task), self.core.runtime_of(task)));
        let live: BTreeMap<String, Option<RuntimeKind>> = live.collect();
        let is_container = |name: &str| live.get(name) == Some(&Some(RuntimeKind::Docker));
        if let Err(error) = self.disk.sandboxes().close_old(is_container) {
            error!(%error, "restricting access to old sandboxes failed; other users may read them");
        }
        let mut names = self.disk.sandboxes().names().unwrap_or_default();
        names.retain(|name| !live.contains_key(name) && name.contains(".instance-"));
        let (disk, headroom) = (self.disk.clone(), self.options.gc_disk_headroom);
        let docker_socket = self.options.docker_socket.clone();
        let starting = system::tasks::spawn_blocking(move || {
            let mut collector = SandboxCollector::new(&disk, headroom, names.into_iter());
            collector.docker_socket = docker_socket;
            collector.make_room();
            collector.start()
        });
        match starting.await {
            Ok(Ok(collector)) => self.collector = Some(collector),
            Ok(Err(error)) => error!(%error, "no sandbox will be deleted: starting a thread failed"),
            // The closure does not panic, and the task is never aborted.
            Err(_) => {}
        }
    }

    /// Tells the thread that deletes sandboxes what has happened to a sandbox.
    pub(super) fn tell_collector(&self, change: SandboxChange) {
        // The thread ends after the agent loop.
        let _ = self.collector.as_ref().map(|collector| collector.send(change));
    }
}
