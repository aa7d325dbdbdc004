//! What the agent asks of a runtime. [`Runtime`] is the life of a task, and each further subject has a trait of its own.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use base::ids::{TaskId, TreeId};
use spec::task::image::ImageHealth;
use spec::task::registry::RegistryLogin;
use spec::task::runtime::RuntimeKind;
use spec::wire::{MachineConditions, OpenExec, OpenLog, ResourceUsage};
use transfer::{TaskPath, TransferBody, TransferError, TransferResult};

use super::container_network::ContainerNetwork;
use super::gate::TaskGate;
use super::workdir::ContainerFiles;
use super::{
    ExecSession, Exit, ExitWatcher, FilesUser, ImageArchive, LaunchSpec, LogStream, NO_FILES, ObservedTask,
    ProgressFn, RuntimeError, Signal, WrittenVolume, check_request,
};

/// One way to run tasks. Calls for one task never overlap, except `wait`, `log`, `usage` and those that run
/// commands or copy files.
#[async_trait]
pub trait Runtime: RuntimeImages + RuntimeNetworks + RuntimeUsage + RuntimeAccess + std::fmt::Debug {
    /// The kind of this runtime; an agent has at most one of each.
    fn kind(&self) -> RuntimeKind;

    /// Checks whether the runtime answers. The caller limits the time.
    async fn check(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// What the tasks of this runtime have to do without on this machine.
    fn conditions(&self) -> MachineConditions {
        MachineConditions::default()
    }

    /// Lists every task of this agent that exists, running or ended, and is not removed yet.
    async fn list(&self) -> Result<Vec<ObservedTask>, RuntimeError>;

    /// Starts a task and returns when it is running. Never waits for a server, and cleans up if it fails. If
    /// the future is dropped, `remove` has to be able to clean up everything that is left.
    async fn start(&self, launch: &LaunchSpec, progress: ProgressFn) -> Result<ObservedTask, RuntimeError>;

    /// Starts the container of a task again. The ports and the gate are those of [`LaunchSpec`].
    async fn restart(
        &self,
        _task: &TaskId,
        _host_ports: Vec<u16>,
        _reserved_ports: Vec<(u16, u16)>,
        _gate: Option<Arc<dyn TaskGate>>,
    ) -> Result<ObservedTask, RuntimeError> {
        Err(RuntimeError::Unsupported("only containers restart in place".to_owned()))
    }

    /// Runs the `postStart` hooks of a container that has just started. After an error it has ended.
    async fn after_start(&self, _task: &TaskId) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Sends a container the signal that a person has named.
    async fn send_signal(&self, _task: &TaskId, _name: &str) -> Result<(), RuntimeError> {
        Err(RuntimeError::Unsupported("only containers take signals by name".to_owned()))
    }

    /// Waits until the task has ended; returns at once if it already has.
    async fn wait(&self, task: &TaskId) -> Result<Exit, RuntimeError>;

    /// Reports the exits of all tasks in one place, if the runtime can; then the agent need not wait for each
    /// task.
    fn exit_watcher(&self) -> Option<&dyn ExitWatcher> {
        None
    }

    /// Signals a task; `Ok` if it has already ended.
    async fn signal(&self, task: &TaskId, signal: Signal) -> Result<(), RuntimeError>;

    /// Removes everything of a task except its sandbox, and kills it if it is running. `Ok` if nothing
    /// exists.
    async fn remove(&self, task: &TaskId) -> Result<(), RuntimeError>;

    /// Returns the tasks that somebody has paused.
    async fn paused_tasks(&self) -> Result<BTreeSet<TaskId>, RuntimeError> {
        Ok(BTreeSet::new())
    }
}

/// The images of a runtime, and their registries.
#[async_trait]
pub trait RuntimeImages: Send + Sync {
    /// The directories that the runtime fills with images and containers, the one with the images first.
    fn storage_dirs(&self) -> &[PathBuf] {
        &[]
    }

    /// Fetches what a launch needs from servers (an image). There is no timeout, because servers may be slow.
    async fn fetch(&self, _launch: &LaunchSpec, _progress: &ProgressFn) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Pulls the image of a launch for a person who waits: unlike [`Self::fetch`], it doesn't fall back on the one that it has.
    async fn pull_for_lookup(&self, _launch: &LaunchSpec) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Like [`Self::pull_for_lookup`], with the machine's own login.
    async fn pull_image(&self, _name: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Finds out whether a registry accepts a login.
    async fn try_login(&self, _registry: &str, _login: RegistryLogin) -> transfer::LoginVerdict {
        transfer::LoginVerdict::Unknown("only Docker pulls images".to_owned())
    }

    /// Describes the images of a call that are on this machine.
    async fn find_images(&self, _call: &transfer::ImageCall) -> Result<transfer::FoundImages, RuntimeError> {
        Ok(transfer::FoundImages::default())
    }

    /// Loads an image that was pushed to the cluster. `archive` is only awaited if the image is not on this machine.
    async fn load_image(&self, _tree: TreeId, _archive: ImageArchive<'_>) -> Result<(), RuntimeError> {
        Err(RuntimeError::Unsupported("only Docker runs images".to_owned()))
    }

    /// Returns the user for whom the `files` of a task are written, if its image decides that; otherwise they belong to the owner
    /// of its sandbox.
    async fn files_user(&self, _launch: &LaunchSpec) -> Result<Option<FilesUser>, RuntimeError> {
        Ok(None)
    }

    /// Deletes something that the runtime has fetched and no task uses, if less than the share `headroom` of
    /// the disk is free on which the runtime keeps such things.
    async fn free_disk(&self, _headroom: f64) {}

    /// Returns the state of the `HEALTHCHECK` of a task's image; `None` if there is no such check.
    async fn image_health(&self, _task: &TaskId) -> Result<Option<ImageHealth>, RuntimeError> {
        Ok(None)
    }
}

/// The networks of tasks that have their own.
#[async_trait]
pub trait RuntimeNetworks: Send + Sync {
    /// The file of the network namespace of any task that runs behind the default bridge.
    async fn bridge_namespace(&self) -> Option<PathBuf> {
        None
    }

    /// The files of the network namespaces of all tasks that have their own.
    async fn network_namespaces(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Sets how containers join the cluster network, and creates or repairs what they need for it.
    async fn set_container_network(&self, _network: ContainerNetwork) -> Result<(), String> {
        Ok(())
    }

    /// Removes what was created for the network of this cluster.
    async fn remove_container_networks(&self, _cluster: uuid::Uuid) -> Result<(), String> {
        Ok(())
    }

    /// Returns a process in the network namespace of a running task, and the task's addresses; `None` if it uses the machine's
    /// network.
    async fn own_network(&self, _task: &TaskId) -> Result<Option<(i64, Vec<IpAddr>)>, RuntimeError> {
        Err(RuntimeError::Unsupported("a simulated task has no ports".to_owned()))
    }
}

/// What running tasks use, and their control groups.
#[async_trait]
pub trait RuntimeUsage: Send + Sync {
    /// Whether the runtime keeps tasks within the CPU and memory of their apps on this machine.
    fn has_limits(&self) -> bool {
        true
    }

    /// Measures the usage of those `tasks` that are running.
    async fn usage(&self, tasks: &[TaskId]) -> Vec<(TaskId, ResourceUsage)>;

    /// Measures only their memory. Unlike [`Self::usage`], it does not begin a new interval for CPU time.
    async fn memory_bytes(&self, _tasks: &[TaskId]) -> Vec<(TaskId, u64)> {
        Vec::new()
    }

    /// Reads the memory that a running task has now, and the processor time that it has used so far.
    async fn use_so_far(&self, _task: &TaskId) -> Option<spec::wire::TotalUse> {
        None
    }

    /// Returns those of the running `tasks` of which the kernel has killed processes because the task used up its
    /// memory, and how many since the task was started.
    async fn memory_kills(&self, _tasks: &[TaskId]) -> Vec<(TaskId, u32)> {
        Vec::new()
    }

    /// Returns the name of the control group with all processes of a task; `None` if it has no process.
    async fn cgroup(&self, _task: &TaskId) -> Result<Option<String>, RuntimeError> {
        Ok(None)
    }

    /// Returns the name of the control group in which the agent has seen the processes of a task. It asks nobody.
    fn known_cgroup(&self, _task: &TaskId) -> Option<String> {
        None
    }

    /// Returns how many processes and threads a running task has; 0 if that is not known.
    fn process_count(&self, _task: &TaskId) -> u64 {
        0
    }

    /// Returns the usage of a simulated task, which stays the same while it runs.
    fn constant_usage(&self, _task: &TaskId) -> Option<ResourceUsage> {
        None
    }
}

/// The ways into a task: its commands, files and logs.
#[async_trait]
pub trait RuntimeAccess: Send + Sync {
    /// Returns a tar archive of the anonymous volume at a path, also of an ended task; `None` if there is none.
    async fn read_anonymous_volume(&self, _at: &TaskPath) -> TransferResult<Option<TransferBody>> {
        Ok(None)
    }

    /// Returns the anonymous volumes to which an ended task has written. [`Runtime::remove`] deletes them.
    async fn written_volumes(&self, _task: &TaskId) -> Result<Vec<WrittenVolume>, RuntimeError> {
        Ok(Vec::new())
    }

    /// Runs a shell command inside the task's container or environment. Returns its exit code, and the last line that it has
    /// written; empty if there is none. When the future is dropped, the command is killed.
    async fn exec(&self, task: &TaskId, command: &str) -> Result<(i32, String), RuntimeError> {
        self.start_check(task, &["/bin/sh", "-c", command].map(str::to_owned)).await?.last_line().await
    }

    /// Starts a program as [`Self::exec`] starts the shell, for a caller that has to know whether it has started.
    async fn start_check(&self, task: &TaskId, command: &[String]) -> Result<ExecSession, RuntimeError> {
        self.open_exec(&check_request(task, command)).await
    }

    /// Starts a command of a client inside the task's container or environment, with the rights of the task.
    async fn open_exec(&self, request: &OpenExec) -> Result<ExecSession, RuntimeError>;

    /// Returns a tar archive of a file or a directory, read with the rights of the task; `None` if the task does not run.
    async fn read_files(&self, _at: &TaskPath) -> TransferResult<Option<TransferBody>> {
        Err(TransferError::Refused(NO_FILES.to_owned()))
    }

    /// Unpacks a tar archive into a directory of a running task, with the rights of the task.
    async fn write_files(&self, _at: &TaskPath, _archive: TransferBody) -> TransferResult<()> {
        Err(TransferError::Refused(NO_FILES.to_owned()))
    }

    /// Gives access to the files that tasks have outside their sandboxes, if they have file systems of their own.
    fn container_files(&self) -> Option<&dyn ContainerFiles> {
        None
    }

    /// Returns the file to which the runtime writes a task's log, if the agent may see it. A rotation replaces it.
    async fn log_file(&self, _task: &TaskId) -> Option<PathBuf> {
        None
    }

    /// Reads a task's log.
    async fn log(&self, request: &OpenLog) -> Result<LogStream, RuntimeError>;
}
