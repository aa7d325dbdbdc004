//! How the agent starts and ends a task, whatever runs it: the trait [`Runtime`] and the types of its methods.
//!
//! A runtime knows nothing of masters or assignments. It launches, signals and removes tasks when it is
//! called, and lists the tasks that exist. Tasks outlive the agent: they are found again by files on disk or
//! by the labels of containers.

mod container_network;
mod gate;
mod runtime;
pub mod task_key;
pub mod timed_log;
mod workdir;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use base::ids::{AgentId, RunId, TaskId};
use base::time::Timestamp;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use spec::app::devices::DeviceId;
use spec::app::{App, SharedVolume, VolumeMount};
use spec::job::NoticeSignal;
use spec::task::fault::TaskFault;
use spec::task::image::{ImagePin, TaskImage};
use spec::task::image_pull::PullFailure;
use spec::task::port_conflict;
use spec::task::registry::RegistryLogin;
use spec::task::template::ContainerRole;
use spec::wire::exec::TerminalSize;
use spec::wire::{LogFile, OpenExec};
use transfer::{TransferBody, TransferError};

use crate::host::{machine, reserve_files};

pub use self::runtime::Runtime;
pub use self::runtime::RuntimeAccess;
pub use self::runtime::RuntimeImages;
pub use self::runtime::RuntimeNetworks;
pub use self::runtime::RuntimeUsage;
pub(crate) use container_network::CLUSTER_BRIDGE;
pub use container_network::ContainerNetwork;
pub use gate::TaskGate;
pub use workdir::{ContainerFiles, ContainerWorkdir};

/// Everything needed to start one task.
#[derive(Clone, Debug)]
pub struct LaunchSpec {
    /// The task.
    pub task: TaskId,
    /// Its definition.
    pub app: Arc<App>,
    /// Allocated host ports, in the order of the app's declared ports that get one.
    pub host_ports: Vec<u16>,
    /// Ranges of host ports for tasks. A task in the machine's network listens only on those of them that are in
    /// `host_ports`.
    pub reserved_ports: Vec<(u16, u16)>,
    /// `None` if the agent has no firewall.
    pub gate: Option<Arc<dyn TaskGate>>,
    /// The complete environment, computed by `environment`, `MESOS_SANDBOX` included.
    pub env: BTreeMap<String, String>,
    /// The id of this agent.
    pub agent: AgentId,
    /// Directory for the task's files on the host; it exists and contains the fetched artifacts. Process
    /// tasks run in it and write `stdout` and `stderr` there; containers see it as `/mnt/mesos/sandbox`.
    pub sandbox: PathBuf,
    /// Directory of the task's persistent volumes, each named by its path in the container. Empty if it has none.
    pub volumes: PathBuf,
    /// Whether these volumes have been used before, so that they must not be created again.
    pub has_data: bool,
    /// Where its shared volumes are.
    pub shared_volumes: Vec<SharedDirectory>,
    /// The directory of its writable `files`, if changes to them are kept.
    pub kept_files: Option<PathBuf>,
    /// The image to run, whatever its tag means now.
    pub image: Option<Box<ImagePin>>,
    /// The login that the cluster keeps for the registry of the image.
    pub login: Option<Box<ClusterLogin>>,
    /// DNS servers for the task.
    pub resolvers: Resolvers,
    /// The devices that the task has for itself.
    pub devices: Vec<DeviceId>,
    /// Whether a container may open raw sockets ([`Policy::allows_raw_sockets`](spec::policy::Policy::allows_raw_sockets)).
    pub has_raw_sockets: bool,
    /// Whether no program gives a command without an image rights that its user lacks, as `sudo` does. The policy forbids root
    /// then, so commands and containers are also kept apart.
    pub no_new_privs: bool,
    /// See [`TaskRights::closed_addresses`](spec::wire::TaskRights::closed_addresses).
    pub closed_addresses: Vec<std::net::IpAddr>,
    /// What else a container needs that is one of several in its task.
    pub part: Option<Box<TaskPart>>,
}

/// A login that the leader has sent with a launch.
#[derive(Clone, Debug)]
pub struct ClusterLogin {
    /// What the registry is told.
    pub login: RegistryLogin,
    /// The group that it is for; `None` for the whole cluster.
    pub group: Option<String>,
}

/// The place of a shared volume on this machine.
#[derive(Clone, Debug)]
pub struct SharedDirectory {
    /// Its id, such as `/shop/db_data`.
    pub id: String,
    /// Whether the policy forbids host paths, so that a mount of a part must never lead out of it.
    pub is_confined: bool,
    /// Its name in its group.
    pub name: String,
    /// The index of the task's instance, which decides what a `perInstance` mount shows.
    pub instance: u32,
    /// The directory that contains it under that name.
    pub parent: PathBuf,
    /// Whether it has been used before, so that it must not be created again.
    pub has_data: bool,
}

impl SharedDirectory {
    /// Returns the directory of the volume.
    pub(crate) fn path(&self) -> PathBuf {
        self.parent.join(&self.name)
    }

    /// Returns what a mount shows of the volume.
    pub(crate) fn source(&self, mount: &SharedVolume) -> PathBuf {
        if mount.per_instance && self.instance > 0 {
            let mut beside = self.path().into_os_string();
            beside.push(format!("+{}", self.instance));
            return beside.into();
        }
        mount.sub_path.iter().fold(self.path(), |path, part| path.join(part))
    }
}

/// What the definition of one container does not say of its place in a task with several.
#[derive(Clone, Debug)]
pub struct TaskPart {
    /// Its name in the definition.
    pub name: String,
    /// When it runs.
    pub role: ContainerRole,
    /// Whether its first argument replaces the entrypoint of its image.
    pub overrides_entrypoint: bool,
    /// The container that holds the network namespace, which may be this one; `None` in the machine's network.
    pub network_holder: Option<TaskId>,
    /// The host ports of its own endpoints.
    pub host_ports: Vec<u16>,
    /// The sandbox of the whole task, in which each ephemeral volume is a directory.
    pub volumes: PathBuf,
    /// Its mounts of these volumes.
    pub mounts: Vec<VolumeMount>,
}

impl LaunchSpec {
    /// Returns its mounts of shared volumes, each with the place of the volume.
    pub(crate) fn shared_mounts(&self) -> impl Iterator<Item = (&SharedVolume, &SharedDirectory)> {
        let place =
            |name: &str| self.shared_volumes.iter().find(|place| place.id == self.app.shared_volume_id(name));
        self.app.shared_volumes.iter().filter_map(move |mount| Some((mount, place(&mount.name)?)))
    }

    /// Returns the directory and the name of the copy of an entry of `files`, if changes to it are kept.
    pub(crate) fn kept_place(&self, position: usize) -> Option<(&Path, String)> {
        let files =
            self.app.files.get(position).filter(|files| !files.read_only && files.path().is_absolute())?;
        Some((self.kept_files.as_ref()?, format!("{position}-{}", files.path().file_name()?.display())))
    }

    /// Returns its mounts of ephemeral volumes, each with the directory on the machine.
    pub(crate) fn ephemeral_mounts(&self) -> impl Iterator<Item = (PathBuf, &VolumeMount)> {
        self.part
            .iter()
            .flat_map(|part| part.mounts.iter().map(|mount| (part.volumes.join(&mount.name), mount)))
    }

    /// Whether its output is spooled. Nobody reads the spool of other containers than the main one, so they would wait for room.
    pub(crate) fn has_spool(&self) -> bool {
        let is_main = self.part.as_ref().is_none_or(|part| part.role == ContainerRole::Main);
        is_main && self.task.run().is_some_and(RunId::is_attached)
    }

    /// Whether it only holds the network namespace of other containers.
    pub(crate) fn holds_network(&self) -> bool {
        self.part.as_ref().is_some_and(|part| part.network_holder.as_ref() == Some(&self.task))
    }
}

/// Maximum number of DNS servers that a `resolv.conf` can name.
const NAME_SERVERS_MAX: usize = 3;

/// The DNS servers of tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resolvers {
    /// The address of the agent's server for tasks in the host's network. `None`: they use the machine's
    /// resolv.conf.
    pub host: Option<IpAddr>,
    /// The address of the agent's server for containers in Docker's default bridge network.
    pub bridge: Option<IpAddr>,
    /// Masters that answer DNS on port 53. Tasks ask them while the agent does not run, for example during an
    /// upgrade.
    pub masters: Vec<IpAddr>,
    /// Domains in which tasks look up short names, before those of the machine.
    pub search: Vec<String>,
}

impl Resolvers {
    /// Returns the servers of a task that reaches the agent's at this address, in the order in which they are
    /// asked.
    pub fn name_servers(&self, agent: IpAddr) -> Vec<IpAddr> {
        std::iter::once(agent).chain(self.masters.iter().copied()).take(NAME_SERVERS_MAX).collect()
    }
}

/// An anonymous volume of a container, such as a `VOLUME` of its image, to which its task has written.
#[derive(Clone, Debug)]
pub struct WrittenVolume {
    /// Its path in the container.
    pub path: String,
    /// Where the Engine says that it is, if the agent may move it from there.
    pub directory: Option<PathBuf>,
    /// When the container was created.
    pub started_at: Timestamp,
    /// When it ended.
    pub ended_at: Timestamp,
}

/// A task as its runtime reports it.
#[derive(Clone, Debug, PartialEq)]
pub struct ObservedTask {
    /// The task.
    pub task: TaskId,
    /// Its current status.
    pub status: RunStatus,
    /// Start time; `None` if it was never started.
    pub started_at: Option<Timestamp>,
    /// The task's own addresses; if empty, the agent's address is used.
    pub addresses: Vec<IpAddr>,
    /// Stable identifier of the container or process: container id, or `pid@starttime`. Empty for simulated tasks.
    pub handle: String,
    /// The image of a container that was just started or found.
    pub image: Option<Box<TaskImage>>,
}

/// The status of a task's container or process.
#[derive(Clone, Debug, PartialEq)]
pub enum RunStatus {
    /// Created and never started.
    Created,
    /// Running.
    Running,
    /// Ended.
    Exited(Exit),
}

/// How a task ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exit {
    /// Exit code, or 128 + n for signal n; `None` if it is unknown.
    pub code: Option<i32>,
    /// Killed for using more memory than its limit.
    pub out_of_memory: bool,
    /// The Docker Engine was being stopped, which ends its containers, and the exit code is one that they have then.
    pub engine_stopped: bool,
    /// See [`TaskReport::passed`](spec::wire::TaskReport::passed).
    pub passed: Option<u16>,
    /// What the task has used, if it belongs to a run and was measured.
    pub used: Option<spec::wire::TotalUse>,
    /// What the other fields do not say, for users. Usually empty: `core::task::exit_outcome` describes those.
    pub message: String,
    /// Why it has failed, if its log says so.
    pub fault: Option<TaskFault>,
    /// The time of the exit, if known.
    pub at: Option<Timestamp>,
}

/// A signal that the agent sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// Announces the end of the task. Only processes that handle the signal get it.
    Notice(NoticeSignal),
    /// Asks the task to end (SIGTERM).
    Term,
    /// Ends the task (SIGKILL).
    Kill,
}

/// Why a runtime could not carry out a call.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RuntimeError {
    /// No agent can ever run this definition: the task ends as `TASK_ERROR`.
    #[error("{0}")]
    Unsupported(String),
    /// The launch failed: the task ends as `TASK_FAILED`, and the leader launches a new one after the launch
    /// delay.
    #[error("{0}")]
    Failed(String),
    /// The container has run, and was killed because a `postStart` hook failed.
    #[error("its postStart hook {0}")]
    HookFailed(String),
    /// The launch failed because the image was not pulled. `reason` begins with the words of Docker.
    #[error("cannot pull image {image}: {reason}")]
    #[allow(missing_docs)]
    Pull { image: String, reason: String, failure: PullFailure },
    /// The launch failed because another program has this host port.
    #[error("{}", port_conflict::taken_text(.0))]
    PortTaken(u16),
    /// The launch failed because a disk has no space left. Never concluded from a text alone, since apps write parts of it.
    #[error("{reason}")]
    NoSpace {
        /// The reason, for users.
        reason: String,
        /// The size of the file that does not fit, if it is known.
        bytes: Option<u64>,
    },
    /// The launch failed because the agent's disk is read-only.
    #[error("{0}")]
    ReadOnly(String),
    /// The runtime does not answer, for example because Docker is down, or the machine can start no process now: the agent tries
    /// again, and then another one.
    #[error("{0}")]
    Unavailable(String),
    /// The runtime was asked to start the task and has not answered, so that the task may have started.
    #[error("{0}")]
    Unconfirmed(String),
    /// The image is not on this machine: [`RuntimeImages::fetch`] pulls it, then the launch is repeated.
    #[error("its image is not on this machine")]
    NotFetched,
    /// The runtime has no such task.
    #[error("no such task")]
    NotFound,
}

impl RuntimeError {
    /// Returns the failure of a launch or of a command that `error` has caused; `reason` is for users.
    pub(crate) fn of_io(error: &io::Error, reason: String) -> Self {
        match error.kind() {
            _ if reserve_files::is_full(error) => Self::NoSpace { reason, bytes: None },
            io::ErrorKind::ReadOnlyFilesystem => Self::ReadOnly(reason),
            _ if machine::is_exhausted(error) => Self::Unavailable(reason),
            _ => Self::Failed(reason),
        }
    }

    /// Whether a launch has failed because of a disk, and not because of its task. Until all is fetched, the task may need too
    /// much space for what it fetches.
    pub(crate) fn is_fault_of_disk(&self, is_fetched: bool) -> bool {
        matches!(self, Self::ReadOnly(_)) || is_fetched && self.is_lack_of_space()
    }

    /// Returns the cause of a failed launch that masters have advice for.
    pub(crate) fn fault(&self) -> Option<TaskFault> {
        match self {
            Self::Pull { failure, .. } => Some(TaskFault::Pull(*failure)),
            Self::PortTaken(port) => Some(TaskFault::PortTaken(*port)),
            _ => None,
        }
    }

    /// Whether a launch has failed because a disk is full.
    pub fn is_lack_of_space(&self) -> bool {
        matches!(self, Self::NoSpace { .. })
    }
}

/// A part of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPart {
    /// Where the log continues after this part (`OpenLog::after`).
    pub position: u64,
    /// Bytes as the task has written them.
    pub data: Bytes,
    /// Whether rotation has dropped output just before this part.
    pub follows_gap: bool,
}

/// The parts of a log in order; an error ends it.
pub type LogStream = Pin<Box<dyn Stream<Item = Result<LogPart, RuntimeError>> + Send>>;

/// Maximum number of bytes that are read at once from the output of a command.
pub(crate) const EXEC_PART_BYTES: usize = 16 * 1024;
/// Number of bytes at the end of the output of a health check in which its last line is searched.
const LAST_LINE_BYTES_MAX: usize = 4 * 1024;

/// A command that runs in a task.
pub struct ExecSession {
    /// The output of the command, and its exit code as the last item. When this is dropped before that, the
    /// command is killed.
    pub output: Pin<Box<dyn Stream<Item = Result<ExecOutput, RuntimeError>> + Send>>,
    /// The input of the command.
    pub input: Box<dyn ExecInput>,
}

impl ExecSession {
    /// Waits for the end of the command. Returns its exit code, and the last line that it has written; empty if there is none.
    pub(crate) async fn last_line(mut self) -> Result<(i32, String), RuntimeError> {
        let mut end: Vec<u8> = Vec::new();
        while let Some(output) = self.output.next().await {
            match output? {
                ExecOutput::Data(_, data) => {
                    end.extend_from_slice(&data);
                    end.drain(..end.len().saturating_sub(LAST_LINE_BYTES_MAX));
                }
                ExecOutput::Exited(code) => {
                    let text = String::from_utf8_lossy(&end);
                    let last = text.lines().map(str::trim).rfind(|line| !line.is_empty());
                    return Ok((code, last.unwrap_or_default().to_owned()));
                }
            }
        }
        Err(RuntimeError::Failed("the exit status of the command is unknown".to_owned()))
    }
}

/// Returns the request to run the program of a check in a task.
pub(crate) fn check_request(task: &TaskId, command: &[String]) -> OpenExec {
    OpenExec {
        stream: 0,
        task: task.clone(),
        command: command.to_vec(),
        terminal: None,
        has_input: false,
        options: None,
    }
}

/// What a command writes, and how it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExecOutput {
    /// Bytes that the command has written. With a terminal, all of them are standard output.
    Data(LogFile, Bytes),
    /// The exit code, or 128 + n for signal n.
    Exited(i32),
}

/// The input of a command that runs in a task.
#[async_trait]
pub trait ExecInput: Send {
    /// Writes data, as fast as the command reads it. It is discarded if the command has no input.
    async fn write(&mut self, data: &[u8]) -> io::Result<()>;

    /// Ends the input. A terminal has no end of its input.
    async fn close(&mut self);

    /// Sets the size of the terminal, if the command has one.
    async fn resize(&mut self, size: TerminalSize);
}

/// Reports the progress of a launch in the task's status message ("pulling image nginx:1.25").
pub type ProgressFn = Arc<dyn Fn(&str) + Send + Sync>;

/// The user of a task, as far as its files are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilesUser {
    /// The agent's own user, or root.
    Agent,
    /// A user to whom the agent gives the files.
    Owner(blobs::FileOwner),
    /// A user of a container that the agent cannot give files to, so all get the rights of the owner. Other users of the machine
    /// cannot reach the sandbox of a container.
    Anyone,
}

/// Fetches a pushed image, and returns the archive that `docker load` takes.
pub type ImageArchive<'a> = Pin<Box<dyn Future<Output = Result<TransferBody, RuntimeError>> + Send + 'a>>;

const NO_FILES: &str = "a simulated task has no files";

/// Refuses a copy to a task that does not run.
pub(crate) fn not_running(task: &TaskId) -> TransferError {
    TransferError::Conflict(format!("task '{task}' is not running, so files can only be copied from it"))
}

/// Reports the exits of all tasks of a runtime in one place. Only one caller at a time may use `next`.
#[async_trait]
pub trait ExitWatcher: Send + Sync {
    /// Adds a task whose exit has to be reported, also if it has already ended.
    fn watch(&self, task: &TaskId);

    /// Waits for the next exit of a watched task; each is reported once.
    async fn next(&self) -> (TaskId, Exit);
}

/// Returns the name of the persistent volume in which a relative `hostPath` begins, and the path below that volume, which may be
/// empty. `None` if the path begins in no persistent volume of the app.
pub(crate) fn split_host_path<'a>(app: &'a App, host_path: &'a str) -> Option<(&'a str, &'a Path)> {
    let path = Path::new(host_path);
    let path = path.strip_prefix(".").unwrap_or(path);
    app.persistent_volumes().find_map(|(name, _)| Some((name, path.strip_prefix(name).ok()?)))
}
