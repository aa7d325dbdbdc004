//! Starts, finds, signals and removes containers.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt;

use async_trait::async_trait;
use base::ids::TaskId;
use bollard::models::{ContainerCreateBody, ContainerSummary, ContainerSummaryStateEnum};
use bollard::query_parameters::KillContainerOptionsBuilder;
use futures_util::{StreamExt, TryStreamExt, stream};
use spec::app::{DATA_DIR_LABEL, TASK_LABEL, TaskFiles};
use spec::task::runtime::RuntimeKind;
use spec::wire::MachineConditions;
use system::clock::now;

use super::create::{container_name, create_body};
use super::{
    DockerRuntime, INSPECTIONS_MAX, KnownContainer, client_config, container, create, default_bridge,
    devices, errors, hooks, mesos, network, new_volumes, parts, restart, unseen_exits, usage, volume_parts,
    volumes, workdir, written_volumes,
};
use crate::runtimes::cgroup::task_processes_max;
use crate::task::{Exit, LaunchSpec, ObservedTask, ProgressFn, RunStatus, Runtime, RuntimeError, Signal};

#[async_trait]
impl Runtime for DockerRuntime {
    fn kind(&self) -> RuntimeKind {
        RuntimeKind::Docker
    }

    async fn check(&self) -> Result<(), RuntimeError> {
        let answer = match self.api.ping().await {
            // The Engine was replaced by another release, which does not take the API version of the one before.
            Err(error) if errors::is_status(&error, 400) => self.exec_transport.version.negotiate().await,
            answer => answer.map(drop).map_err(errors::runtime_error),
        };
        match answer {
            Ok(()) => self.look_at_bridge(None).await,
            Err(_) => *self.bridge_findings() = default_bridge::BridgeFindings::default(),
        }
        answer
    }

    fn conditions(&self) -> MachineConditions {
        self.bridge_findings().add_to(self.engine.conditions())
    }

    async fn list(&self) -> Result<Vec<ObservedTask>, RuntimeError> {
        let ours = format!("{DATA_DIR_LABEL}={}", self.data_dir_id);
        let summaries = self.exec_transport.version.list(&ours).await.map_err(errors::runtime_error)?;
        let tasks: Vec<_> = summaries.into_iter().filter_map(|one| Some((task_of(&one)?, one))).collect();
        let observed: Vec<Option<ObservedTask>> = stream::iter(tasks)
            .map(|(task, summary)| self.observed_task(task, summary))
            .buffer_unordered(INSPECTIONS_MAX)
            .try_collect()
            .await?;
        let mut observed: Vec<ObservedTask> = observed.into_iter().flatten().collect();
        unseen_exits::mark(&self.api, self.engine, &mut observed).await;
        self.retain_known(&observed);
        Ok(observed)
    }

    async fn start(&self, launch: &LaunchSpec, progress: ProgressFn) -> Result<ObservedTask, RuntimeError> {
        self.with_space(self.with_bridge_fault(self.launch(launch, progress).await).await).await
    }

    async fn restart(
        &self,
        task: &TaskId,
        own: Vec<u16>,
        reserved: Vec<(u16, u16)>,
        gate: Option<std::sync::Arc<dyn crate::task::TaskGate>>,
    ) -> Result<ObservedTask, RuntimeError> {
        let by_systemd = self.has_systemd_cgroups;
        self.start_again(task, container::HostPorts { reserved, own, by_systemd, gate, is_on_host: false })
            .await
    }

    async fn after_start(&self, task: &TaskId) -> Result<(), RuntimeError> {
        self.run_post_start(task).await.map_err(errors::after_start)
    }

    async fn wait(&self, task: &TaskId) -> Result<Exit, RuntimeError> {
        let version = &self.exec_transport.version;
        let (mut exit, was_away) = container::wait_for_exit(version, &container_name(task)).await?;
        if was_away
            && !exit.engine_stopped
            && let Ok(found) = version.inspect(&container_name(task)).await
        {
            unseen_exits::mark_exits(
                &self.api,
                self.engine,
                vec![(&found.id.unwrap_or_default(), &mut exit)],
            )
            .await;
        }
        exit.engine_stopped &= !self.engine.keeps_containers;
        let known = self.known(task);
        let has_exceeded = known.as_ref().is_some_and(|known| self.kernel_log.lock().take_kills(&known.id));
        if !known.is_some_and(|known| known.is_killed) {
            exit.out_of_memory |= has_exceeded && exit.code == Some(container::KILLED);
            let inspect = || async {
                match self.inspect(task).await.ok()?.status {
                    RunStatus::Exited(exit) => Some(exit),
                    RunStatus::Created | RunStatus::Running => None,
                }
            };
            exit = container::with_late_cause(exit, inspect).await;
        }
        let seen = self.memory_kills.lock().get(task).copied();
        Ok(container::without_survived_kills(exit, seen))
    }

    /// Signals the container. `Term` is the image's stop signal if it has one (nginx uses SIGQUIT), as in
    /// `docker stop`.
    async fn signal(&self, task: &TaskId, signal: Signal) -> Result<(), RuntimeError> {
        let name = match signal {
            Signal::Kill => {
                let mut known = self.known.lock();
                if let Some(known) = known.get_mut(task) {
                    known.is_killed = true;
                }
                "SIGKILL".to_owned()
            }
            // The first process of a container ignores what it does not handle.
            Signal::Notice(signal) => signal.name().to_owned(),
            Signal::Term => {
                let inspected = self.inspect(task).await?;
                if inspected.status != RunStatus::Running {
                    return Ok(());
                }
                let name = inspected.stop_signal.clone().unwrap_or_else(|| "SIGTERM".to_owned());
                if !inspected.hooks.pre_stop.is_empty() {
                    self.stop_after_hooks(task, inspected, name);
                    return Ok(());
                }
                name
            }
        };
        self.send_signal(task, &name).await
    }

    async fn send_signal(&self, task: &TaskId, name: &str) -> Result<(), RuntimeError> {
        let options = KillContainerOptionsBuilder::default().signal(name).build();
        match self.api.kill_container(&container_name(task), Some(options)).await {
            // The container is not running.
            Err(error) if errors::is_status(&error, 409) => Ok(()),
            result => result.map_err(errors::container_error),
        }
    }

    async fn remove(&self, task: &TaskId) -> Result<(), RuntimeError> {
        let _blocks_launch = self.locks.hold(task).await;
        container::remove(&self.api, &container_name(task)).await?;
        self.memory_kills.lock().remove(task);
        if let Some(known) = self.known.lock().remove(task) {
            self.images.on_used(&known.image);
        }
        Ok(())
    }

    async fn paused_tasks(&self) -> Result<BTreeSet<TaskId>, RuntimeError> {
        let ours = format!("{DATA_DIR_LABEL}={}", self.data_dir_id);
        let filters = serde_json::json!({"label": [ours], "status": ["paused"]});
        let paused =
            self.exec_transport.version.list_matching(filters).await.map_err(errors::runtime_error)?;
        Ok(paused.iter().filter_map(task_of).collect())
    }
}

impl DockerRuntime {
    /// Creates and starts the container. Its creation reports a missing image.
    async fn launch(&self, launch: &LaunchSpec, progress: ProgressFn) -> Result<ObservedTask, RuntimeError> {
        let mut silence = container::engine_silence(&self.api, progress.clone());
        let launch = &*container::unless_silent(&mut silence, self.with_pinned_image(launch)).await?;
        volumes::check_links(launch)?;
        if launch.holds_network() {
            parts::write_pause_program(launch.sandbox.clone()).await?;
        }
        let mut body = create_body(launch, &self.data_dir_id, &self.publish_on)?;
        volume_parts::apply(launch, create::host(&mut body))?;
        written_volumes::mark_scratch(&launch.app, &mut body);
        create::limit_processes(&mut body, task_processes_max());
        container::unless_silent(&mut silence, self.check_login(launch)).await?;
        container::unless_silent(&mut silence, mesos::adapt(&self.images, &launch.app, &mut body)).await?;
        container::unless_silent(&mut silence, self.adapt_to_engine(launch, &mut body)).await?;
        container::unless_silent(&mut silence, self.join_cluster_network(launch, &mut body)).await?;
        // Podman ignores the options of an anonymous volume.
        let filler = if self.engine.is_podman { None } else { new_volumes::filler(launch, &body).await };
        self.images.on_used(&create::image_of(&launch.app)?.image);
        let holding = async { Ok(self.locks.hold(&launch.task).await) };
        let guard = container::unless_silent(&mut silence, holding).await?;
        let ports = self.host_ports(launch, &body);
        self.logs.choose_driver(&launch.app, &mut body);
        if launch.app.restart_in_place {
            restart::mark(&mut body);
        }
        hooks::mark(&launch.app, &mut body);
        let relay = self.first_reader(launch, &mut body);
        let cpu_shares = usage::cpu_shares(body.host_config.as_ref());
        let workdir = workdir::WorkdirSetup::of(&self.exec_transport.version, launch).await;
        let requests = container::CreateRequests { body, filler, workdir };
        let starting =
            container::start_container(&self.api, &launch.task, requests, ports, relay, guard, &mut silence);
        let id = container::report_if_slow(starting, &progress).await?;
        usage::correct_weight(&id, cpu_shares);
        let started = self.started_task(launch, id, cpu_shares);
        let started = container::unless_silent(&mut silence, started).await.map_err(errors::after_start)?;
        Ok(ObservedTask { image: self.image_of_task(&launch.task).await, ..started })
    }

    /// Adds to the request what depends on this engine and on the configuration of its client.
    async fn adapt_to_engine(
        &self,
        launch: &LaunchSpec,
        body: &mut ContainerCreateBody,
    ) -> Result<(), RuntimeError> {
        let version = &self.exec_transport.version;
        self.engine.adapt(launch, &self.publish_on, body);
        client_config::add_proxies(&version.socket, body).await;
        if devices::has_gpus(body) {
            let offered = version.cdi_devices().await.map_err(errors::runtime_error)?;
            // Podman lists no devices, and ignores any other kind of request.
            devices::prefer_cdi(body, |name| self.engine.is_podman || offered.iter().any(|it| it == name));
        }
        if self.engine.remaps_users || launch.app.files.iter().any(TaskFiles::is_workdir) {
            // The container's user may not own the sandbox. Other users of the machine cannot enter its parent.
            let opened = tokio::fs::set_permissions(&launch.sandbox, PermissionsExt::from_mode(0o777)).await;
            opened.map_err(|error| {
                RuntimeError::of_io(&error, format!("opening the sandbox failed: {error}"))
            })?;
        }
        Ok(())
    }

    /// The host ports of a container; `None` if it is not in the machine's network.
    fn host_ports(&self, launch: &LaunchSpec, body: &ContainerCreateBody) -> container::HostPorts {
        let mode = body.host_config.as_ref().and_then(|host| host.network_mode.as_deref());
        container::HostPorts {
            is_on_host: mode == Some(network::HOST),
            reserved: launch.reserved_ports.clone(),
            own: launch.host_ports.clone(),
            by_systemd: self.has_systemd_cgroups,
            gate: launch.gate.clone(),
        }
    }

    /// Describes a started task, including its addresses. A task in the host's network has no address of its
    /// own, so no request is necessary.
    async fn started_task(
        &self,
        launch: &LaunchSpec,
        id: String,
        cpu_shares: Option<u64>,
    ) -> Result<ObservedTask, RuntimeError> {
        if launch.app.is_host_mode() {
            let started_at = Some(now());
            let image = create::image_of(&launch.app)?.image.clone();
            let known = KnownContainer {
                id: id.clone(),
                image,
                started_at,
                addresses: Vec::new(),
                cpu_shares,
                is_killed: false,
                cgroup: usage::visible_cgroup(&id),
            };
            self.remember(&launch.task, known);
            let (task, status) = (launch.task.clone(), RunStatus::Running);
            return Ok(ObservedTask {
                task,
                status,
                started_at,
                addresses: Vec::new(),
                handle: id,
                image: None,
            });
        }
        Ok(self.remember_inspected(&launch.task, self.inspect(&launch.task).await?))
    }

    /// Describes one listed container. Only containers that are unknown or have ended are inspected.
    async fn observed_task(
        &self,
        task: TaskId,
        summary: ContainerSummary,
    ) -> Result<Option<ObservedTask>, RuntimeError> {
        let id = summary.id.clone().unwrap_or_default();
        let known = self.known(&task).filter(|known| known.id == id);
        if let (Some(ContainerSummaryStateEnum::RUNNING), Some(known)) = (summary.state, known) {
            let KnownContainer { id, started_at, addresses, .. } = known;
            return Ok(Some(ObservedTask {
                task,
                status: RunStatus::Running,
                started_at,
                addresses,
                handle: id,
                image: None,
            }));
        }
        match self.inspect(&task).await {
            Ok(inspected) => {
                let image = self.image_of_task(&task).await;
                Ok(Some(ObservedTask { image, ..self.remember_inspected(&task, inspected) }))
            }
            // The container was removed after it was listed.
            Err(RuntimeError::NotFound) => Ok(None),
            // The Engine has lost a part of its data, for example when its disk was full. That must not hide the other
            // containers.
            Err(RuntimeError::Failed(reason)) => {
                tracing::warn!(%task, reason, "Docker cannot inspect a container: its state is that of the list");
                let status = container::listed_status(&summary);
                let networks = summary.network_settings.and_then(|settings| settings.networks);
                let addresses = network::addresses(networks);
                Ok(Some(ObservedTask { task, status, started_at: None, addresses, handle: id, image: None }))
            }
            Err(error) => Err(error),
        }
    }

    fn retain_known(&self, tasks: &[ObservedTask]) {
        let keep: BTreeMap<&TaskId, ()> = tasks.iter().map(|observed| (&observed.task, ())).collect();
        let mut known = self.known.lock();
        known.retain(|task, _| keep.contains_key(task) || self.locks.is_held(task));
    }
}

/// The task id in a container's label.
pub(super) fn task_of(summary: &ContainerSummary) -> Option<TaskId> {
    let label = summary.labels.as_ref()?.get(TASK_LABEL)?;
    label
        .parse()
        .inspect_err(
            |error| tracing::warn!(label, %error, "ignoring a container whose label is not a task id"),
        )
        .ok()
}
