//! Runs tasks as containers of a Docker Engine on this machine.
//!
//! The containers themselves hold all persistent state: their names follow from the task ids, and their
//! labels identify task and agent. What this module keeps in memory only saves requests.

mod access_calls;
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
mod hooks;
mod image_calls;
mod image_store;
mod images;
mod kernel_log;
mod lifecycle;
mod log;
mod mesos;
mod network;
mod network_calls;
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
mod usage_calls;
mod volume_parts;
mod volumes;
mod workdir;
mod written_volumes;

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use base::ids::TaskId;
use base::time::Timestamp;
use parking_lot::Mutex;
use spec::app::DATA_DIR_LABEL;

pub(crate) use bind_helper::BindHelper;
pub use bind_helper::run_bind_helper;
pub(crate) use create::SANDBOX;
pub use create::{container_name, create_body};
pub use foreign_files::{remove_by_engine, remove_if_denied};
pub(crate) use network::{own_address, publish_addresses};

use self::container::InspectedContainer;
use self::engine::EngineTraits;
use super::cgroup::join_containers;
use super::memory_kills::SeenKills;
use super::task_locks::TaskLocks;
use super::task_meter::TaskMeter;
use crate::runtimes::cgroup::Cgroup;
use crate::task::{ContainerNetwork, ObservedTask, RuntimeError};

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
        if info.cgroup_driver.is_some() && !engine.is_podman && !engine.is_rootless && !engine.is_desktop {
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
    pub(crate) fn with_shim(mut self, shim: crate::options::ShimCommand) -> Self {
        self.logs.shim = shim;
        self
    }

    /// Sets the addresses on which containers publish their ports; until then it is 127.0.0.1.
    pub(crate) fn publish_on(&mut self, addresses: Vec<IpAddr>) {
        self.publish_on = addresses;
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
    pub(crate) fn has_transient_bridge(&self) -> bool {
        self.engine.is_podman
    }

    async fn inspect(&self, task: &TaskId) -> Result<InspectedContainer, RuntimeError> {
        let answer = self.exec_transport.version.inspect(&container_name(task)).await;
        Ok(container::parse_inspected(answer.map_err(errors::container_error)?))
    }

    fn known(&self, task: &TaskId) -> Option<KnownContainer> {
        self.known.lock().get(task).cloned()
    }

    fn remember(&self, task: &TaskId, known: KnownContainer) {
        self.known.lock().insert(task.clone(), known);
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
}

#[cfg(test)]
mod tests;
