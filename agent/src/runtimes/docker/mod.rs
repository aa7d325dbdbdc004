//! Runs tasks as containers of a Docker Engine on this machine.
//!
//! The containers themselves hold all persistent state: their names follow from the task ids, and their
//! labels identify task and agent. What this module keeps in memory only saves requests.

mod answers;
mod attach;
mod bind_helper;
mod client_config;
mod cluster_network;
mod container;
mod copy;
mod create;
mod credentials;
mod damaged_log;
mod default_bridge;
mod devices;
mod empty_image;
mod engine;
mod errors;
mod exec;
#[cfg(test)]
mod fake_engine;
mod files_user;
mod foreign_files;
mod image_store;
mod images;
mod kernel_log;
mod log;
mod mesos;
mod network;
mod new_volumes;
mod parameters;
mod parts;
mod pull_progress;
mod pulled_images;
mod pushed_images;
mod restart;
mod task_image;
mod transport;
mod unseen_exits;
mod usage;
mod volume_parts;
mod volumes;
mod workdir;
mod written_volumes;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use async_trait::async_trait;
use base::cold::ColdCollect;
use base::ids::{TaskId, TreeId};
use base::time::Timestamp;
use bollard::models::{ContainerCreateBody, ContainerSummary, ContainerSummaryStateEnum};
use bollard::query_parameters::KillContainerOptionsBuilder;
use futures_util::{StreamExt, TryStreamExt, stream};
use spec::app::{DATA_DIR_LABEL, TASK_LABEL, TaskFiles};
use spec::task::image::ImageHealth;
use spec::task::registry::RegistryLogin;
use spec::task::runtime::RuntimeKind;
use spec::wire::{MachineConditions, OpenExec, OpenLog, ResourceUsage};
use system::clock::now;
use transfer::{TaskPath, TransferBody, TransferResult};

pub(crate) use bind_helper::BindHelper;
pub use bind_helper::run_bind_helper;
pub use create::{SANDBOX, container_name, create_body};
pub use foreign_files::{remove_by_engine, remove_if_denied};
pub(crate) use network::{own_address, publish_addresses};

use self::container::InspectedContainer;
use self::engine::EngineTraits;
use super::cgroup::{join_containers, task_processes_max};
use super::memory_kills::SeenKills;
use super::task_locks::TaskLocks;
use super::task_meter::TaskMeter;
use crate::runtimes::cgroup::{Cgroup, UsageReading};
use crate::task::{
    ContainerNetwork, ExecSession, Exit, FilesUser, ImageArchive, LaunchSpec, LogStream, ObservedTask,
    ProgressFn, RunStatus, Runtime, RuntimeError, Signal, WrittenVolume,
};

/// Maximum number of containers that are inspected at the same time when the agent recovers its tasks.
const INSPECTIONS_MAX: usize = 16;

/// The Docker runtime of one agent.
#[derive(Debug)]
pub struct DockerRuntime {
    api: bollard::Docker,
    exec_transport: transport::ExecTransport,
    data_dir_id: String,
    /// Addresses of the host on which containers publish their ports.
    publish_on: Vec<IpAddr>,
    /// Whether systemd makes the control groups of containers.
    has_systemd_cgroups: bool,
    engine: EngineTraits,
    images: images::Images,
    loads: pushed_images::ImageLoads,
    locks: TaskLocks,
    attaching: attach::AttachingClients,
    known: Mutex<HashMap<TaskId, KnownContainer>>,
    meter: TaskMeter,
    /// Processes that were killed for memory in containers that run on.
    memory_kills: Mutex<HashMap<TaskId, SeenKills>>,
    kernel_log: Mutex<kernel_log::KernelLog>,
    /// Where the Engine keeps images and containers; the first one has the images.
    storage_dirs: Vec<PathBuf>,
    logs: log::ContainerLogs,
    container_network: tokio::sync::watch::Sender<ContainerNetwork>,
    bridge_findings: Mutex<default_bridge::BridgeFindings>,
}

/// The properties of a container that do not change while it runs.
#[derive(Clone, Debug)]
struct KnownContainer {
    id: String,
    image: String,
    started_at: Option<Timestamp>,
    addresses: Vec<IpAddr>,
    cpu_shares: Option<u64>,
    /// Whether the agent has sent SIGKILL.
    is_killed: bool,
    /// Its control group, if the agent has seen its processes there.
    cgroup: Option<Cgroup>,
}

impl DockerRuntime {
    /// Connects to the Engine at `socket` (`None`: the one that the `docker` command uses).
    /// `data_dir_id` is the permanent id of the agent's data directory; containers of other data directories are ignored.
    pub async fn connect(socket: Option<PathBuf>, data_dir_id: &str) -> Result<Self, RuntimeError> {
        let (api, exec_transport) = transport::connect(&transport::find_socket(socket).await?).await?;
        let version = api.version().await.map_err(errors::runtime_error)?;
        let info: answers::EngineInfo =
            exec_transport.version.get("/info").await.map_err(errors::runtime_error)?;
        let engine = EngineTraits::of(&info, &version);
        let has_systemd_cgroups = info.cgroup_driver.as_deref() == Some("systemd");
        if info.cgroup_driver.is_some()
            && !engine.is_podman
            && !engine.is_rootless
            && !engine.is_desktop
            && crate::held_level::since_0_5()
        {
            join_containers(has_systemd_cgroups);
        }
        Ok(Self {
            logs: log::ContainerLogs::new(&info),
            has_systemd_cgroups,
            engine,
            storage_dirs: image_store::storage_dirs(&exec_transport.version, &info).await,
            images: images::Images::new(
                api.clone(),
                exec_transport.version.clone(),
                credentials::config_dir(),
            ),
            loads: pushed_images::ImageLoads::default(),
            locks: TaskLocks::default(),
            attaching: attach::AttachingClients::default(),
            known: Mutex::default(),
            meter: TaskMeter::default(),
            memory_kills: Mutex::default(),
            kernel_log: Mutex::new(kernel_log::KernelLog::from_now()),
            bridge_findings: Mutex::default(),
            data_dir_id: data_dir_id.to_owned(),
            container_network: tokio::sync::watch::Sender::new(ContainerNetwork::Unavailable(
                "this agent has not set up the cluster network".to_owned(),
            )),
            exec_transport,
            publish_on: vec![Ipv4Addr::LOCALHOST.into()],
            api,
        })
    }

    /// Remembers in `file` which images it pulls, so that they can be deleted after a restart, too.
    pub fn with_image_record(mut self, file: &Path) -> Self {
        self.images.record_in(file);
        self
    }

    /// Sets the command that starts the shims of containers whose output is spooled.
    pub fn with_shim(mut self, shim: crate::options::ShimCommand) -> Self {
        self.logs.shim = shim;
        self
    }

    /// Sets the addresses on which containers publish their ports; until then it is 127.0.0.1.
    pub fn publish_on(&mut self, addresses: Vec<IpAddr>) {
        self.publish_on = addresses;
    }

    /// The host ports of a container; `None` if it is not in the machine's network.
    fn host_ports(&self, launch: &LaunchSpec, body: &ContainerCreateBody) -> Option<container::HostPorts> {
        let mode = body.host_config.as_ref()?.network_mode.as_deref();
        (mode == Some(network::HOST)).then(|| container::HostPorts {
            reserved: launch.reserved_ports.clone(),
            own: launch.host_ports.clone(),
            by_systemd: self.has_systemd_cgroups,
        })
    }

    /// The host's address on Docker's default bridge, where containers can reach the agent. The bridge of a rootless engine is
    /// in another network namespace, and that of Docker Desktop in a virtual machine.
    pub async fn bridge_gateway(&self) -> Option<IpAddr> {
        if self.engine.is_rootless || self.engine.is_desktop {
            return None;
        }
        let bridge = self.api.inspect_network("bridge", None).await.ok()?;
        bridge.ipam?.config?.into_iter().find_map(network::gateway)
    }

    /// Fails unless the Engine lists containers. Unlike [`Runtime::list`] it remembers none, so that the recovery of tasks still gets
    /// each one described in full, with the state of its image's check.
    pub(crate) async fn check_listing(&self) -> Result<(), RuntimeError> {
        let ours = format!("{DATA_DIR_LABEL}={}", self.data_dir_id);
        self.exec_transport.version.list(&ours).await.map(drop).map_err(errors::runtime_error)
    }

    /// Whether the Engine is Ubuntu's snap, which has a `/tmp` and a `/var/lib` of its own, and can't mount those of the machine.
    pub(crate) fn is_snap(&self) -> bool {
        self.engine.is_snap
    }

    /// Whether an Engine answers at `socket` (`None`: the usual one) that is Ubuntu's snap.
    pub async fn is_snap_at(socket: Option<PathBuf>) -> bool {
        let asking = async {
            let (_, transport) =
                transport::connect(&transport::find_socket(socket).await.ok()?).await.ok()?;
            transport.version.get::<answers::EngineInfo>("/info").await.ok()
        };
        asking.await.is_some_and(|info| EngineTraits::of(&info, &Default::default()).is_snap)
    }

    /// Whether the default bridge exists only while containers use it.
    pub fn has_transient_bridge(&self) -> bool {
        self.engine.is_podman
    }

    async fn inspect(&self, task: &TaskId) -> Result<InspectedContainer, RuntimeError> {
        let answer = self.exec_transport.version.inspect(&container_name(task)).await;
        Ok(container::parse_inspected(answer.map_err(errors::container_error)?))
    }

    fn known(&self, task: &TaskId) -> Option<KnownContainer> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).get(task).cloned()
    }

    fn remember(&self, task: &TaskId, known: KnownContainer) {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).insert(task.clone(), known);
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

    fn remember_inspected(&self, task: &TaskId, inspected: InspectedContainer) -> ObservedTask {
        let InspectedContainer { id, image, status, started_at, addresses, cpu_shares, .. } = inspected;
        let known = KnownContainer {
            id: id.clone(),
            image,
            started_at,
            addresses: addresses.clone(),
            cpu_shares,
            is_killed: false,
            cgroup: usage::visible_cgroup(&id),
        };
        self.remember(task, known);
        ObservedTask { task: task.clone(), status, started_at, addresses, handle: id, image: None }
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

    async fn fetch_image(&self, launch: &LaunchSpec, progress: &ProgressFn) -> Result<(), RuntimeError> {
        let launch = &*self.with_pinned_image(launch).await?;
        let image = create::image_of(&launch.app)?;
        let login = credentials::of_launch(launch, &image.image);
        if image.force_pull_image {
            return self.images.refresh(&image.image, login, progress).await;
        }
        let is_missing = match self.images.inspect(&image.image).await {
            Ok(found) => self.images.is_withheld(found.id.as_deref(), &image.image, login.as_ref()),
            // Any other error will occur again when the container is created.
            Err(error) => errors::is_status(&error, 404),
        };
        if is_missing {
            return self.images.pull(&image.image, login, progress).await;
        }
        // It has to stay until the task uses it, which may be some time later.
        self.images.on_used(&image.image);
        Ok(())
    }

    /// Returns an error if the image is on this machine only because another app has a login for it. The image is then pulled
    /// with the login of this app.
    async fn check_login(&self, launch: &LaunchSpec) -> Result<(), RuntimeError> {
        if !self.images.has_private() {
            return Ok(());
        }
        let image = &create::image_of(&launch.app)?.image;
        let login = credentials::of_launch(launch, image);
        match self.images.inspect(image).await {
            Ok(found) if self.images.is_withheld(found.id.as_deref(), image, login.as_ref()) => {
                Err(RuntimeError::NotFetched)
            }
            Err(error) if !errors::is_status(&error, 404) => Err(errors::runtime_error(error)),
            // The creation of the container reports a missing image.
            _ => Ok(()),
        }
    }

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

    /// Finds out whether a call has failed because the Engine's disk is full.
    async fn with_space<T>(&self, result: Result<T, RuntimeError>) -> Result<T, RuntimeError> {
        match result {
            Err(error) if errors::says_full(&error) => {
                let dirs = self.storage_dirs.clone();
                // A disk that hangs blocks a thread, and no event loop.
                let measured = system::tasks::spawn_blocking(move || errors::with_space(error, &dirs)).await;
                Err(measured.unwrap_or_else(|error| RuntimeError::Failed(error.to_string())))
            }
            result => result,
        }
    }

    fn retain_known(&self, tasks: &[ObservedTask]) {
        let keep: BTreeMap<&TaskId, ()> = tasks.iter().map(|observed| (&observed.task, ())).cold_collect();
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|task, _| keep.contains_key(task) || self.locks.is_held(task));
    }

    /// Reads the counters of those `tasks` that are running.
    async fn readings(&self, tasks: &[TaskId]) -> Vec<(TaskId, UsageReading)> {
        let mut readings = Vec::with_capacity(tasks.len());
        for task in tasks {
            let Some(known) = self.known(task) else {
                continue;
            };
            if let Some(reading) = usage::read(&self.exec_transport.version, &known.id).await {
                readings.push((task.clone(), reading));
            }
        }
        readings
    }
}

/// The task id in a container's label.
fn task_of(summary: &ContainerSummary) -> Option<TaskId> {
    let label = summary.labels.as_ref()?.get(TASK_LABEL)?;
    label
        .parse()
        .inspect_err(
            |error| tracing::warn!(label, %error, "ignoring a container whose label is not a task id"),
        )
        .ok()
}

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

    fn storage_dirs(&self) -> &[PathBuf] {
        &self.storage_dirs
    }

    fn conditions(&self) -> MachineConditions {
        self.bridge_findings().add_to(self.engine.conditions())
    }

    async fn bridge_namespace(&self) -> Option<PathBuf> {
        let ids: Vec<String> = {
            let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
            let bridged = known.values().filter(|known| !known.addresses.is_empty());
            bridged.take(INSPECTIONS_MAX).map(|known| known.id.clone()).collect()
        };
        for id in ids {
            let inspected = self.exec_transport.version.inspect(&id).await.ok();
            if let Some(namespace) = inspected.and_then(network::bridge_namespace) {
                return Some(namespace);
            }
        }
        None
    }

    async fn network_namespaces(&self) -> Vec<PathBuf> {
        let ids: Vec<String> = {
            let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
            known.values().filter(|known| !known.addresses.is_empty()).map(|known| known.id.clone()).collect()
        };
        let mut namespaces = Vec::new();
        for id in ids {
            let inspected = self.exec_transport.version.inspect(&id).await.ok();
            namespaces.extend(inspected.and_then(|container| container.network_settings?.sandbox_key));
        }
        namespaces.into_iter().map(PathBuf::from).collect()
    }

    async fn set_container_network(&self, network: ContainerNetwork) -> Result<(), String> {
        self.container_network.send_replace(network.clone());
        let ContainerNetwork::Bridge { cluster, subnet, mtu } = network else { return Ok(()) };
        match self.keep_bridge_network(cluster, subnet, mtu).await {
            // An Engine that is away is a condition of its own.
            Ok(()) | Err(RuntimeError::Unavailable(_)) => Ok(()),
            Err(error) => Err(format!("Docker has not created the cluster network: {error}")),
        }
    }

    async fn remove_container_networks(&self, cluster: uuid::Uuid) -> Result<(), String> {
        self.remove_networks(cluster).await.map_err(|error| error.to_string())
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

    /// Pulls the image if it is missing, or if the app requires a pull for each launch. A login for the registry may
    /// be among the fetched artifacts.
    async fn fetch(&self, launch: &LaunchSpec, progress: &ProgressFn) -> Result<(), RuntimeError> {
        let mut silence = container::engine_silence(&self.api, progress.clone());
        let fetched = container::unless_silent(&mut silence, self.fetch_image(launch, progress)).await;
        self.with_space(fetched.map_err(|error| task_image::with_pin(error, launch))).await
    }

    async fn load_image(&self, tree: TreeId, archive: ImageArchive<'_>) -> Result<(), RuntimeError> {
        let mut silence = container::engine_silence(&self.api, std::sync::Arc::new(|_: &str| {}));
        self.with_space(container::unless_silent(&mut silence, self.load_pushed(tree, archive)).await).await
    }

    async fn pull_for_lookup(&self, launch: &LaunchSpec) -> Result<(), RuntimeError> {
        let image = &create::image_of(&launch.app)?.image;
        self.images.pull_for_person(image, credentials::of_launch(launch, image)).await
    }

    async fn pull_image(&self, name: &str) -> Result<(), RuntimeError> {
        self.images.pull_for_person(name, None).await
    }

    async fn try_login(&self, registry: &str, login: RegistryLogin) -> transfer::LoginVerdict {
        credentials::try_login(&self.exec_transport.version, registry, login).await
    }

    async fn find_images(&self, call: &transfer::ImageCall) -> Result<transfer::FoundImages, RuntimeError> {
        self.describe_images(call).await
    }

    async fn read_anonymous_volume(&self, at: &TaskPath) -> TransferResult<Option<TransferBody>> {
        copy::read_anonymous_volume(&self.exec_transport.version, at).await
    }

    async fn written_volumes(&self, task: &TaskId) -> Result<Vec<WrittenVolume>, RuntimeError> {
        self.find_written_volumes(task).await
    }

    async fn files_user(&self, launch: &LaunchSpec) -> Result<Option<FilesUser>, RuntimeError> {
        self.user_of_files(launch).await
    }

    async fn start(&self, launch: &LaunchSpec, progress: ProgressFn) -> Result<ObservedTask, RuntimeError> {
        self.with_space(self.with_bridge_fault(self.launch(launch, progress).await).await).await
    }

    async fn restart(
        &self,
        task: &TaskId,
        own: Vec<u16>,
        reserved: Vec<(u16, u16)>,
    ) -> Result<ObservedTask, RuntimeError> {
        self.start_again(task, container::HostPorts { reserved, own, by_systemd: self.has_systemd_cgroups })
            .await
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
        let has_exceeded = known.as_ref().is_some_and(|known| {
            self.kernel_log.lock().unwrap_or_else(PoisonError::into_inner).take_kills(&known.id)
        });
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
        let seen = self.memory_kills.lock().unwrap_or_else(PoisonError::into_inner).get(task).copied();
        Ok(container::without_survived_kills(exit, seen))
    }

    /// Signals the container. `Term` is the image's stop signal if it has one (nginx uses SIGQUIT), as in
    /// `docker stop`.
    async fn signal(&self, task: &TaskId, signal: Signal) -> Result<(), RuntimeError> {
        let name = match signal {
            Signal::Kill => {
                let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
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
                inspected.stop_signal.unwrap_or_else(|| "SIGTERM".to_owned())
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
        self.memory_kills.lock().unwrap_or_else(PoisonError::into_inner).remove(task);
        if let Some(known) = self.known.lock().unwrap_or_else(PoisonError::into_inner).remove(task) {
            self.images.on_used(&known.image);
        }
        Ok(())
    }

    async fn free_disk(&self, headroom: f64) {
        let Some(dir) = self.storage_dirs.first().cloned() else { return };
        if let Err(error) = self.images.delete_unused(dir, headroom).await {
            tracing::debug!(%error, "deleting an unused image failed");
        }
    }

    async fn usage(&self, tasks: &[TaskId]) -> Vec<(TaskId, ResourceUsage)> {
        for known in tasks.iter().filter_map(|task| self.known(task)) {
            usage::correct_weight(&known.id, known.cpu_shares);
        }
        self.meter.measure(self.readings(tasks).await)
    }

    async fn use_so_far(&self, task: &TaskId) -> Option<spec::wire::TotalUse> {
        self.readings(std::slice::from_ref(task)).await.pop().map(|(_, reading)| reading.as_total())
    }

    async fn memory_bytes(&self, tasks: &[TaskId]) -> Vec<(TaskId, u64)> {
        self.readings(tasks).await.into_iter().map(|(task, reading)| (task, reading.mem_bytes)).collect()
    }

    async fn memory_kills(&self, tasks: &[TaskId]) -> Vec<(TaskId, u32)> {
        let count = |task: &TaskId| self.known(task).map_or(0, |known| usage::memory_kills(&known.id));
        let counts = tasks.iter().map(|task| (task.clone(), count(task)));
        let killed: Vec<_> = counts.filter(|(_, count)| *count > 0).collect();
        let mut seen = self.memory_kills.lock().unwrap_or_else(PoisonError::into_inner);
        for (task, count) in &killed {
            if seen.get(task).is_none_or(|before| before.count < *count) {
                seen.insert(task.clone(), SeenKills { count: *count, at: now() });
            }
        }
        killed
    }

    async fn image_health(&self, task: &TaskId) -> Result<Option<ImageHealth>, RuntimeError> {
        self.health_of_task(task).await
    }

    async fn paused_tasks(&self) -> Result<BTreeSet<TaskId>, RuntimeError> {
        let ours = format!("{DATA_DIR_LABEL}={}", self.data_dir_id);
        let filters = serde_json::json!({"label": [ours], "status": ["paused"]});
        let paused =
            self.exec_transport.version.list_matching(filters).await.map_err(errors::runtime_error)?;
        Ok(paused.iter().filter_map(task_of).cold_collect())
    }

    async fn cgroup(&self, task: &TaskId) -> Result<Option<String>, RuntimeError> {
        let answer = self.exec_transport.version.inspect(&container_name(task)).await;
        let found = answer.map_err(errors::container_error)?;
        let pid = found.state.and_then(|state| state.pid).filter(|pid| *pid > 0);
        Ok(found.id.zip(pid).map(|(id, pid)| usage::actual_cgroup(&id, pid, self.has_systemd_cgroups)))
    }

    fn known_cgroup(&self, task: &TaskId) -> Option<String> {
        Some(self.known(task)?.cgroup?.name().to_owned())
    }

    fn process_count(&self, task: &TaskId) -> u64 {
        self.known(task).map_or(0, |known| usage::process_count(&known.id))
    }

    async fn open_exec(&self, request: &OpenExec) -> Result<ExecSession, RuntimeError> {
        if request.attaches() {
            return self.attach(request).await;
        }
        exec::open(&self.api, &self.exec_transport, &container_name(&request.task), request).await
    }

    async fn own_network(&self, task: &TaskId) -> Result<Option<(i64, Vec<std::net::IpAddr>)>, RuntimeError> {
        let found = self
            .exec_transport
            .version
            .inspect(&container_name(task))
            .await
            .map_err(errors::container_error)?;
        let pid =
            found.state.and_then(|state| state.pid).filter(|pid| *pid > 0).ok_or(RuntimeError::NotFound)?;
        let mode = found.host_config.and_then(|config| config.network_mode);
        let addresses = network::addresses(found.network_settings.and_then(|settings| settings.networks));
        Ok((mode.as_deref() != Some("host")).then_some((pid, addresses)))
    }

    async fn read_files(&self, at: &TaskPath) -> TransferResult<Option<TransferBody>> {
        copy::read(&self.exec_transport.version, at).await
    }

    async fn write_files(&self, at: &TaskPath, archive: TransferBody) -> TransferResult<()> {
        copy::write(&self.exec_transport.version, at, archive).await
    }

    fn container_files(&self) -> Option<&dyn crate::task::ContainerFiles> {
        Some(self)
    }

    async fn log_file(&self, task: &TaskId) -> Option<PathBuf> {
        let container = self.inspect(task).await.ok()?;
        self.logs.file(&container.id).await
    }

    async fn log(&self, request: &OpenLog) -> Result<LogStream, RuntimeError> {
        // The log stream reports a missing container too late, so that is checked first.
        let container = self.inspect(&request.task).await?;
        self.logs.read(&self.api, &self.exec_transport.version, container, request).await
    }
}

#[cfg(test)]
mod tests;
