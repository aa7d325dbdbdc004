//! The protocol between agents and masters: one long-lived TCP stream of length-delimited frames, each with
//! one message (`encoding`). Enums only grow at the end. Records are tagged fields: a new field needs no new
//! version, since either side ignores fields that it does not know.
//!
//! The agent begins with [`AgentMessage::Hello`]; the leader answers [`MasterMessage::Welcome`] or
//! [`MasterMessage::Refused`], then sends the complete set of assignments once ([`Assignments::complete`])
//! and changes to it from then on. Every task report has a sequence number and is repeated after a reconnect
//! until it is acknowledged, which happens when it is in the replicated state.
//!
//! A master that does not lead answers a hello with [`MasterMessage::NotLeader`]. While a leader works on a
//! hello it sends [`MasterMessage::Heartbeat`], so that the agent can distinguish a busy leader from a dead
//! one.
//!
//! In an established session the agent sends a heartbeat, or its usage in place of it, every
//! [`AGENT_HEARTBEAT_MILLIS`] (up to version 3 every [`LEADER_HEARTBEAT_MILLIS`]), and the leader answers
//! each at once. A leader that cannot read, because earlier messages wait for its log, still sends heartbeats
//! in time.
//!
//! Versions: masters accept agents of [`VERSION_MIN`] to [`VERSION`] and send to each only what its version
//! knows; an agent always speaks its own version. So masters are upgraded first, then agents.
//! * Version 2 added [`AgentMessage::FindLeader`], [`MasterMessage::Masters`] and
//!   [`MasterMessage::NotLeader`]; for an agent of version 1 a master that does not lead just closes the
//!   connection.
//! * Version 3 added [`AgentMessage::MissingDefinitions`]: the complete set contains no definitions of tasks
//!   that the agent has listed in its hello.
//! * Version 4 added [`AgentMessage::UsageChanges`], and agents send half as often.
//! * Version 5 encodes [`AgentInfo`], [`TaskReport`] and [`RunTask`] as tagged fields.
//! * Version 6 added [`AgentMessage::Conditions`], [`MasterMessage::OpenExec`], [`MasterMessage::Input`],
//!   [`AgentMessage::MoreInput`] and [`AgentMessage::StreamFailed`], and encodes [`OpenLog`] as tagged fields.
//!   Its task reports contain the [`TaskExit`].
//! * Version 7 added [`MasterMessage::RemoveVolumes`], [`AgentMessage::VolumesRemoved`] and
//!   [`MasterMessage::OpenUsage`], encodes [`KillTask`] as tagged fields, and added [`KillTask::notice`],
//!   [`RunTask::identity`], [`RunTask::rights`], [`RunTask::devices`], [`AgentInfo::role`], [`AgentInfo::devices`]
//!   and [`TaskReport::memory_kills`].
//! * Version 8 added [`RunTask::volumes`], [`MasterMessage::PrePull`], [`Hello::raft_group`] and [`Welcome::raft_group`].
//! * Version 9 added [`RunTask::image`] and [`TaskReport::image`].
//!
//! Logs, exec sessions, histories of usage and pre-pulls share the numbers of their streams and the messages that carry
//! data from the agent.

mod encoding;
mod fence;
mod rights;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::app::{App, JsonApp};
use crate::devices::{Device, DeviceId};
use crate::exec::TerminalSize;
use crate::ids::{AgentId, KeyId, TaskId};
use crate::image::{ImagePin, TaskImage};
use crate::job::Notice;
use crate::limits::{AGENT_ATTRIBUTE_BYTES_MAX, AGENT_ATTRIBUTES_BYTES_MAX, AGENT_ATTRIBUTES_MAX};
use crate::resources::Resources;
use crate::tagged_fields;
use crate::time::Timestamp;
use crate::volumes::VolumeKey;

pub use crate::limits::{FRAME_BYTES_MAX, MASTERS_MAX};
pub use fence::{Fence, FenceCheck, epoch_first_term, next_epoch_term};
pub use rights::{TaskRights, TaskSecret};

/// Version of this protocol.
pub const VERSION: u16 = 9;
/// Oldest version of an agent that masters accept.
pub const VERSION_MIN: u16 = 1;
/// First bytes of a connection, so that other protocols are detected before anything is decoded.
pub const MAGIC: [u8; 4] = *b"GNTY";
/// Longest time between two messages of a leader that works on an agent's message, and of an agent up to
/// version 3.
pub const LEADER_HEARTBEAT_MILLIS: u64 = 1_000;
/// Longest time between two messages of an agent since version 4.
pub const AGENT_HEARTBEAT_MILLIS: u64 = 2_000;
/// Time without a message after which either side closes the connection.
pub const SESSION_TIMEOUT_MILLIS: u64 = 10_000;

/// A message from an agent to the leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AgentMessage {
    /// Opens the session.
    Hello(Box<Hello>),
    /// Changes of tasks, in order of `seq`.
    Reports(Vec<TaskReport>),
    /// Measured usage of the machine and of all tasks, every few seconds; also serves as a heartbeat.
    Usage(Usage),
    /// Shows that the agent is alive. Answered at once.
    Heartbeat,
    /// Part of what a task stream carries: of a log, of an exec session, or of what tasks have used.
    StreamData {
        /// Number of the task stream.
        stream: u64,
        /// Bytes as the task wrote them, or an encoded [`ExecMessage`](crate::exec::ExecMessage) or
        /// [`TaskUsageHistory`](crate::usage_history::TaskUsageHistory).
        data: Vec<u8>,
    },
    /// The end of a task stream.
    StreamEnd {
        /// Number of the task stream.
        stream: u64,
        /// The reason why a log could not be read. Since version 6 agents send
        /// [`AgentMessage::StreamFailed`] instead.
        error: Option<String>,
    },
    /// Sent in place of [`AgentMessage::Hello`] to find the leader. Any master answers
    /// [`MasterMessage::NotLeader`], the leader with its own address, and closes the connection. Since
    /// version 2.
    FindLeader,
    /// Tasks that the agent runs without knowing their definitions, because its checkpoints were lost and the
    /// complete set did not contain them. Since version 3.
    MissingDefinitions(Vec<TaskId>),
    /// Like [`AgentMessage::Usage`], without the tasks whose usage is the same as last sent on this
    /// connection. Since version 4.
    UsageChanges(Usage),
    /// What keeps new tasks away from the agent. Sent after the welcome if there is anything, and when it
    /// changes. Since version 6.
    Conditions(MachineConditions),
    /// Allows the leader to send this many more messages of a client to its exec session, because the agent
    /// has handled as many. Since version 6.
    MoreInput {
        /// Number of the task stream.
        stream: u64,
        /// Number of additional messages.
        parts: u32,
    },
    /// The end of a task stream that could not be opened, or is incomplete. Since version 6.
    StreamFailed {
        /// Number of the task stream.
        stream: u64,
        /// The reason.
        error: StreamError,
    },
    /// These persistent volumes are not on the agent any more. Answers [`MasterMessage::RemoveVolumes`]. Since version
    /// 7.
    VolumesRemoved(Vec<VolumeKey>),
}

/// Why a log or an exec session was not opened, or ended early.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum StreamError {
    /// The agent does not have it.
    #[error("{0}")]
    NotFound(String),
    /// The same request may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The task cannot serve the request: a simulated one runs no commands, for example.
    #[error("{0}")]
    Unsupported(String),
    /// The agent is too old to know the request.
    #[error("{0}")]
    Outdated(String),
}

/// What an agent has found wrong with its machine: for each part the reason in words, `None` if it is in
/// order. Kept in the leader's memory only.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineConditions {
    /// Docker does not answer, or does not start containers.
    pub docker: Option<String>,
    /// A disk is nearly full or slow, does not answer or cannot be written.
    pub disk: Option<String>,
    /// Memory is nearly exhausted.
    pub memory: Option<String>,
    /// Tasks do not resolve names of the cluster. This keeps no new tasks away. Earlier masters ignore it.
    pub dns: Option<String>,
    /// Tasks may use more CPU and memory than their apps ask for. This keeps no new tasks away. Earlier masters ignore it.
    pub limits: Option<String>,
    /// Whether the disk with the agent's data has not answered for about 15 s, or cannot be written. Until it can, the agent can
    /// neither start nor end tasks. `disk` says so in words. Earlier agents do not tell this from a slow disk.
    #[serde(default)]
    pub is_disk_silent: bool,
    /// The machine can start no more processes. Earlier masters ignore it.
    pub processes: Option<String>,
}

tagged_fields!(MachineConditions {
    1 docker = None;
    2 disk = None;
    3 memory = None;
    4 dns = None;
    5 limits = None;
    6 is_disk_silent = false;
    7 processes = None;
});

/// The identity of an agent, its capacity and its tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hello {
    /// [`VERSION`] of the agent, which the session uses.
    pub protocol: u16,
    /// The id from an earlier registration, if any.
    pub agent_id: Option<AgentId>,
    /// The cluster that the agent belongs to, if it ever joined one.
    pub cluster_id: Option<Uuid>,
    /// The highest fence that the agent has obeyed.
    pub fence: Fence,
    /// Capacity and attributes.
    pub info: AgentInfo,
    /// Every task that the agent knows: running, or ended and not yet acknowledged.
    pub tasks: Vec<TaskReport>,
    /// The group of masters whose leader had `fence`, if it has said so. Since version 8.
    #[serde(skip)]
    pub raft_group: Option<Uuid>,
}

/// The resources and properties of an agent. It can get new [tagged fields](crate::tagged), like
/// [`TaskReport`] and [`RunTask`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentInfo {
    /// Name shown as `host` of its tasks; the value of `--ip` by default.
    pub hostname: String,
    /// The address at which its tasks are reached.
    pub ip: IpAddr,
    /// The resources that placement may use.
    pub capacity: Resources,
    /// Ports that tasks may get: inclusive ranges, sorted, not overlapping.
    pub ports: Vec<(u16, u16)>,
    /// Attributes for constraints; values in Mesos' text form.
    pub attributes: BTreeMap<String, String>,
    /// The runtimes of the agent.
    pub runtimes: Runtimes,
    /// Version of the agent program.
    pub version: String,
    /// Further ports that tasks get if their app asks for them by number. Ranges like those of `ports`.
    #[serde(skip)]
    pub fixed_ports: Vec<(u16, u16)>,
    /// The role that its resources are reserved for; empty if they are for all apps. Since version 7.
    #[serde(skip)]
    pub role: String,
    /// The key of the certificate with which the agent has connected. The leader sets it; what an agent sends is
    /// ignored. Several simulated agents of one process have the same.
    #[serde(skip)]
    pub key: Option<KeyId>,
    /// Its devices: GPUs, which `capacity` counts as well, and others. Earlier versions only count GPUs. Since version 7.
    #[serde(skip)]
    pub devices: Vec<Device>,
}

tagged_fields!(AgentInfo {
    1 hostname;
    2 ip;
    3 capacity;
    4 ports = Vec::new();
    5 attributes = Default::default();
    6 runtimes = Default::default();
    7 version;
    8 fixed_ports = Vec::new();
    9 role = String::new();
    20 key = None;
    21 devices = Vec::new();
});

impl AgentInfo {
    /// Returns the role as Mesos names it: `*` if the resources are for all apps.
    pub fn role_name(&self) -> &str {
        if self.role.is_empty() { "*" } else { &self.role }
    }

    /// Returns about how many bytes of memory it takes, without what every agent has. All masters must get the same number, so a
    /// text counts with a fixed size beside its own, on any machine and in any version.
    pub fn memory_bytes(&self) -> usize {
        let attributes = self.attributes.iter().flat_map(|(name, value)| [name.as_str(), value]);
        let devices =
            self.devices.iter().flat_map(|device| [device.kind.as_str(), &device.id, &device.model]);
        let reasons = [&self.runtimes.docker, &self.runtimes.process].into_iter().flatten();
        let texts = attributes.chain(devices).chain(reasons.map(String::as_str));
        let ranges = self.ports.len() + self.fixed_ports.len();
        4 * ranges + texts.map(|text| 24 + text.len()).sum::<usize>()
    }
}

/// Checks that attributes are within the limits; the error names the limit that they exceed. The agent calls
/// this when it reads its options, the master when an agent registers.
pub fn check_attributes(attributes: &BTreeMap<String, String>) -> Result<(), String> {
    if attributes.len() > AGENT_ATTRIBUTES_MAX {
        return Err(format!("{} attributes, more than {AGENT_ATTRIBUTES_MAX}", attributes.len()));
    }
    let is_long = |text: &String| text.len() > AGENT_ATTRIBUTE_BYTES_MAX;
    if let Some((name, _)) = attributes.iter().find(|(name, value)| is_long(name) || is_long(value)) {
        let name: String = name.chars().take(32).collect();
        return Err(format!("attribute '{name}' is longer than {AGENT_ATTRIBUTE_BYTES_MAX} bytes"));
    }
    let bytes: usize = attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > AGENT_ATTRIBUTES_BYTES_MAX {
        return Err(format!("its attributes take {bytes} bytes, more than {AGENT_ATTRIBUTES_BYTES_MAX}"));
    }
    Ok(())
}

/// The kinds of tasks that an agent can run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runtimes {
    /// DOCKER containers: `None` when a Docker Engine answers, else the reason why not.
    pub docker: Option<String>,
    /// Commands without an image: `None` when they can run, else the reason why not.
    pub process: Option<String>,
    /// Whether the agent only simulates its tasks.
    pub hollow: bool,
}

/// The state of one task as its agent sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TaskReport {
    /// The task.
    pub task: TaskId,
    /// Sequence number of the report: it grows with every report of the agent and never repeats.
    pub seq: u64,
    /// The current state of the task.
    pub state: TaskState,
    /// The time of the change, by the agent's clock.
    pub at: Timestamp,
    /// A sentence for people: why the task failed, or what it waits for.
    pub message: String,
    /// Addresses of the task; empty means the agent's.
    pub addresses: Vec<IpAddr>,
    /// The results of the app's health checks, for each check that has had one.
    pub health: Vec<HealthReport>,
    /// The results of readiness checks, by name.
    pub readiness: Vec<ReadinessReport>,
    /// Not set by agents of this release: the leader decides to kill unhealthy tasks and knows the reason.
    /// Kept for the format.
    pub unhealthy_kill: bool,
    /// How the task exited, if it was started and its runtime knows. Since version 6.
    #[serde(skip)]
    pub exit: Option<TaskExit>,
    /// How often the kernel has killed a process of the task until now because the task used up its memory. Since
    /// version 7.
    #[serde(skip)]
    pub memory_kills: u32,
    /// The image of the container, once it has started. Since version 9.
    #[serde(skip)]
    pub image: Option<Box<TaskImage>>,
}

impl TaskReport {
    /// Creates a report that says nothing but the state of a task.
    pub fn new(task: TaskId, seq: u64, state: TaskState, at: Timestamp) -> Self {
        Self {
            task,
            seq,
            state,
            at,
            message: String::new(),
            addresses: Vec::new(),
            health: Vec::new(),
            readiness: Vec::new(),
            unhealthy_kill: false,
            exit: None,
            memory_kills: 0,
            image: None,
        }
    }
}

tagged_fields!(TaskReport {
    1 task;
    2 seq;
    3 state;
    4 at;
    5 message = String::new();
    6 addresses = Vec::new();
    7 health = Vec::new();
    8 readiness = Vec::new();
    9 unhealthy_kill = false;
    10 exit = None;
    11 memory_kills = 0;
    12 image = None;
});

/// How the main process of a task exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskExit {
    /// The exit status; 128 plus the number of the signal that ended the process.
    pub code: Option<i32>,
    /// Whether the kernel has killed a process of the task because the task used up its memory.
    pub out_of_memory: bool,
}

/// Mesos' task states that an agent can report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    /// Accepted; image or artifacts are being fetched.
    Staging,
    /// Being started.
    Starting,
    /// Running.
    Running,
    /// Being killed.
    Killing,
    /// Ended by itself with exit code 0.
    Finished,
    /// Ended by itself with another exit code, exceeded its disk limit, or its launch failed.
    Failed,
    /// Ended because of a kill.
    Killed,
    /// The definition cannot be run at all.
    Error,
    /// Disappeared without an exit status (the machine restarted, or the container was removed by hand), ended with the Docker
    /// Engine, or the task of a run that may have been started and is not known to run.
    Gone,
    /// Never started, and not through its own fault: the agent did not get the assignment, or its runtime was
    /// unavailable. Stops no release. Only of an app's task Docker may have taken the start without an answer.
    Dropped,
}

impl TaskState {
    /// Whether the state is final.
    pub fn is_terminal(self) -> bool {
        !matches!(self, Self::Staging | Self::Starting | Self::Running | Self::Killing)
    }
}

/// The results of one health check of one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// Index in the app's `healthChecks`.
    pub check: u32,
    /// Whether the last probe succeeded.
    pub alive: bool,
    /// Failures since the last success.
    pub consecutive_failures: u32,
    /// Time of the first success.
    pub first_success: Option<Timestamp>,
    /// Time of the last success.
    pub last_success: Option<Timestamp>,
    /// Time of the last failure.
    pub last_failure: Option<Timestamp>,
    /// The reason of the last failure.
    pub last_failure_cause: Option<String>,
}

/// The results of one readiness check of one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadinessReport {
    /// Name of the check.
    pub name: String,
    /// Whether the check has passed; this never changes back.
    pub ready: bool,
    /// Status, content type and body of the last response, if the check preserves it.
    pub last_response: Option<(u16, String, String)>,
}

/// Measured usage of the machine and of each task. Kept in the leader's memory only.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// Time of the measurement.
    pub at: Timestamp,
    /// Usage of the whole machine.
    pub machine: ResourceUsage,
    /// Usage of each running task.
    pub tasks: Vec<(TaskId, ResourceUsage)>,
}

/// CPU and memory in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceUsage {
    /// CPU over the last interval, in thousandths of a core.
    pub cpus_milli: u64,
    /// Resident memory in bytes.
    pub mem_bytes: u64,
}

/// A message from the leader to an agent. `D` is the form of definitions: an agent borrows their bytes as
/// `&[u8]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MasterMessage<D = JsonApp> {
    /// The session is established.
    Welcome(Welcome),
    /// The agent is refused until a person does something.
    Refused {
        /// What a person has to do.
        reason: String,
    },
    /// The tasks to run and to kill.
    Assignments(Assignments<D>),
    /// All reports up to this sequence number are in the replicated state. Assignments that follow with a
    /// higher fence than before take them into account: they contain no task to run that has ended according
    /// to these reports.
    Acknowledged {
        /// The last acknowledged sequence number.
        seq: u64,
    },
    /// Shows that the leader is alive.
    Heartbeat,
    /// Requests a task's log.
    OpenLog(OpenLog),
    /// Ends a stream whose client has left: the agent stops to send a log, or kills a command.
    CloseStream {
        /// Number of the task stream.
        stream: u64,
    },
    /// Allows the agent to send this many more parts of the stream, because the client has received as many.
    MoreParts {
        /// Number of the task stream.
        stream: u64,
        /// Number of additional parts.
        parts: u32,
    },
    /// The addresses of all masters: sent after the welcome, and when they change. Since version 2.
    Masters {
        /// The addresses for agents. At most [`MASTERS_MAX`], like `dns`.
        rpc: Vec<SocketAddr>,
        /// The addresses for DNS.
        dns: Vec<SocketAddr>,
    },
    /// This master does not lead; the last message of the connection. Since version 2.
    NotLeader {
        /// The leader's address for agents, if this master knows it.
        leader: Option<SocketAddr>,
        /// The term that the answer refers to: answers with a lower term are outdated.
        term: u64,
    },
    /// Starts an exec session. Since version 6.
    OpenExec(OpenExec),
    /// A message of the client of an exec session. Since version 6.
    Input {
        /// Number of the task stream.
        stream: u64,
        /// An encoded [`ExecMessage`](crate::exec::ExecMessage).
        data: Vec<u8>,
    },
    /// Persistent volumes to delete. Repeated until the agent answers. Since version 7.
    RemoveVolumes(Vec<VolumeKey>),
    /// Requests what tasks have used within the last hour. The agent sends one
    /// [part](crate::usage_history::TaskUsageHistory) for each task that it has measured. Since version 7.
    OpenUsage {
        /// Number of the task stream.
        stream: u64,
        /// The tasks, which may have ended.
        tasks: Vec<TaskId>,
    },
    /// Requests that the agent pulls an image. The end of the stream is the answer. Since version 8.
    PrePull(PrePull<D>),
}

impl<D> MasterMessage<D> {
    /// Converts the definitions of the message to another form; fails if one conversion fails.
    pub fn try_map_apps<E, X>(self, mut form: impl FnMut(D) -> Result<E, X>) -> Result<MasterMessage<E>, X> {
        Ok(match self {
            Self::Assignments(Assignments { fence, complete, apps, to_run, to_kill }) => {
                let apps = apps.into_iter().map(form).collect::<Result<_, X>>()?;
                MasterMessage::Assignments(Assignments { fence, complete, apps, to_run, to_kill })
            }
            Self::Welcome(welcome) => MasterMessage::Welcome(welcome),
            Self::Refused { reason } => MasterMessage::Refused { reason },
            Self::Acknowledged { seq } => MasterMessage::Acknowledged { seq },
            Self::Heartbeat => MasterMessage::Heartbeat,
            Self::OpenLog(request) => MasterMessage::OpenLog(request),
            Self::CloseStream { stream } => MasterMessage::CloseStream { stream },
            Self::MoreParts { stream, parts } => MasterMessage::MoreParts { stream, parts },
            Self::Masters { rpc, dns } => MasterMessage::Masters { rpc, dns },
            Self::NotLeader { leader, term } => MasterMessage::NotLeader { leader, term },
            Self::OpenExec(request) => MasterMessage::OpenExec(request),
            Self::Input { stream, data } => MasterMessage::Input { stream, data },
            Self::RemoveVolumes(volumes) => MasterMessage::RemoveVolumes(volumes),
            Self::OpenUsage { stream, tasks } => MasterMessage::OpenUsage { stream, tasks },
            Self::PrePull(PrePull { stream, app, rights }) => {
                MasterMessage::PrePull(PrePull { stream, app: form(app)?, rights })
            }
        })
    }
}

/// The leader's answer to a [`Hello`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Welcome {
    /// The version that the session uses: that of the agent.
    pub protocol: u16,
    /// The agent's id, new or old.
    pub agent_id: AgentId,
    /// The id of the cluster.
    pub cluster_id: Uuid,
    /// The fence of the leader.
    pub fence: Fence,
    /// DNS servers of the masters.
    pub dns: Vec<SocketAddr>,
    /// The DNS domain of the cluster, `mesos`.
    pub dns_domain: String,
    /// The group of masters that the leader belongs to. It tells clusters apart that were restored from one backup, and
    /// have the same cluster id and epoch. Since version 8.
    #[serde(skip)]
    pub raft_group: Option<Uuid>,
}

/// The tasks that the agent has to run and to kill. `D` is the form of definitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Assignments<D = JsonApp> {
    /// The fence of the leader; the agent ignores assignments with a lower fence than it has obeyed.
    pub fence: Fence,
    /// True: `to_run` and `to_kill` together contain every task of the agent; any other task of this cluster is an
    /// orphan and is removed. False: they contain only changes.
    pub complete: bool,
    /// Definitions that `to_run` refers to by index. The complete set lacks those of tasks that an agent since
    /// version 3 has listed in its hello.
    pub apps: Vec<D>,
    /// Tasks to run; those that already run continue.
    pub to_run: Vec<RunTask>,
    /// Tasks to kill.
    pub to_kill: Vec<KillTask>,
}

/// One task to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTask {
    /// The task.
    pub task: TaskId,
    /// Index into [`Assignments::apps`], or [`Self::DEFINITION_KNOWN`].
    pub app_index: u32,
    /// Allocated host ports, in the order of the app's declared ports that get one.
    pub host_ports: Vec<u16>,
    /// What the task may do, if anything is forbidden or secret. Only sent of tasks that are about to be launched. Since
    /// version 7.
    #[serde(skip)]
    pub rights: Option<Box<TaskRights>>,
    /// Which instance of a job with roles, or of an indexed app, the task is. Since version 7.
    #[serde(skip)]
    pub identity: Option<Arc<InstanceIdentity>>,
    /// The devices of the agent that the task has for itself. Since version 7.
    #[serde(skip)]
    pub devices: Vec<DeviceId>,
    /// The persistent volumes of a job's instance. Those of an app's follow from the id of the task. Since version 8.
    #[serde(skip)]
    pub volumes: Option<VolumeKey>,
    /// When the masters have placed the task. Those that were restored from a backup do not know the tasks that were placed
    /// after it, and may give one of their ids again: this time tells the two apart. Earlier agents ignore it.
    #[serde(skip)]
    pub staged_at: Option<Timestamp>,
    /// Whether an earlier task has run with its persistent volumes. If they are missing then, the launch fails instead of
    /// creating empty ones. Earlier agents ignore it.
    #[serde(skip)]
    pub has_data: bool,
    /// The image to run, whatever its tag means now. Since version 9.
    #[serde(skip)]
    pub image: Option<Box<ImagePin>>,
}

tagged_fields!(RunTask {
    1 task;
    2 app_index = 0;
    3 host_ports = Vec::new();
    4 identity = None;
    5 rights = None;
    21 devices = Vec::new();
    22 volumes = None;
    23 staged_at = None;
    24 has_data = false;
    25 image = None;
});

/// Which instance of a job with roles, or of an app whose instances have numbers, a task is. The environment of the task
/// contains it. It is a fixed structure: a further field would be one of [`RunTask`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceIdentity {
    /// The name of the role; that of the app, without its group.
    pub role: Arc<str>,
    /// The number of the instance within its role, from 0. In the replicated state no two tasks have it at the same time.
    pub index: u32,
    /// The number of instances of the role.
    pub count: u32,
    /// The number of the instance among those of all roles, from 0.
    pub rank: u32,
    /// The number of instances of all roles.
    pub size: u32,
    /// How often the instance has been started, from 1. If a failure restarts the whole job, it is the same for all.
    pub attempt: u32,
}

impl InstanceIdentity {
    /// Returns the identity of an instance of an app; `None` if its instances have no numbers.
    pub fn of_app(app: &App, index: u32, attempt: u32) -> Option<Self> {
        let (role, count) = (app.id.segments().next_back()?.into(), app.instances);
        app.indexed.then_some(Self { role, index, count, rank: index, size: count, attempt })
    }

    /// Returns the name of the instance within its job, which is the first label of its DNS name: `worker-2`.
    pub fn name(&self) -> String {
        format!("{}-{}", self.role, self.index)
    }
}

impl RunTask {
    /// Creates the assignment of a task without devices that is no instance of a job with roles.
    pub fn new(task: TaskId, app_index: u32, host_ports: Vec<u16>) -> Self {
        Self {
            task,
            app_index,
            host_ports,
            identity: None,
            rights: None,
            devices: Vec::new(),
            volumes: None,
            staged_at: None,
            has_data: false,
            image: None,
        }
    }

    /// Value of [`Self::app_index`] if the agent knows the definition: it was sent before (if one message could not
    /// contain all of them), or the agent has listed the task in its hello.
    pub const DEFINITION_KNOWN: u32 = u32::MAX;
}

/// One task to kill: SIGTERM, then SIGKILL after the grace period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KillTask {
    /// The task.
    pub task: TaskId,
    /// Time between SIGTERM and SIGKILL.
    pub grace_millis: u64,
    /// What the task gets before SIGTERM, because its end is planned. Since version 7.
    #[serde(skip)]
    pub notice: Option<Notice>,
    /// Why the task is killed, as it follows the word "killed" in the message about its end; empty if the leader does not know it.
    /// Earlier agents ignore it.
    #[serde(skip)]
    pub reason: Cow<'static, str>,
}

tagged_fields!(KillTask {
    1 task;
    2 grace_millis;
    3 notice = None;
    4 reason = Cow::Borrowed("");
});

impl KillTask {
    /// Creates the order to kill a task without notice.
    pub fn new(task: TaskId, grace_millis: u64) -> Self {
        Self { task, grace_millis, notice: None, reason: Cow::Borrowed("") }
    }
}

/// A request for a task's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenLog {
    /// Number of the task stream that carries the log.
    pub stream: u64,
    /// The task.
    pub task: TaskId,
    /// The output to read.
    pub file: LogFile,
    /// Start this many lines before the end; `None` starts at the beginning.
    pub tail_lines: Option<u32>,
    /// Continue until the request is closed or the task has ended.
    pub follow: bool,
    /// Leave out lines that were written before this time.
    #[serde(skip)]
    pub since: Option<Timestamp>,
    /// Write its time before each line.
    #[serde(skip)]
    pub has_times: bool,
    /// Send the log in [frames](crate::log_frame) with positions.
    #[serde(skip)]
    pub has_positions: bool,
    /// Start after this position of an earlier frame, whatever `tail_lines` is.
    #[serde(skip)]
    pub after: Option<u64>,
    /// Leave out lines without this text, in upper or lower case. With `has_times` it may be in the time. Agents that do not
    /// know this field send all lines.
    #[serde(skip)]
    pub contains: Option<String>,
    /// Read the spool of a task of an attached run instead of a log ([`crate::run_output`]). `after` confirms all output before
    /// it, and without `follow` nothing else happens. Since version 9.
    #[serde(skip)]
    pub is_spool: bool,
    /// Send [a frame](crate::log_frame::LogFrame::Gap) where rotation has dropped output. Earlier agents ignore it.
    #[serde(skip)]
    pub marks_gaps: bool,
}

tagged_fields!(OpenLog {
    1 stream;
    2 task;
    3 file;
    4 tail_lines = None;
    5 follow = false;
    6 since = None;
    7 has_times = false;
    8 has_positions = false;
    9 after = None;
    10 contains = None;
    11 is_spool = false;
    12 marks_gaps = false;
});

impl OpenLog {
    /// A request for all that a task has written until now.
    pub fn new(task: TaskId, file: LogFile) -> Self {
        Self {
            stream: 0,
            task,
            file,
            tail_lines: None,
            follow: false,
            since: None,
            has_times: false,
            has_positions: false,
            after: None,
            contains: None,
            is_spool: false,
            marks_gaps: false,
        }
    }

    /// Returns the oldest version of an agent that knows every part of the request.
    pub fn version(&self) -> u16 {
        if self.is_spool {
            return 9;
        }
        let is_plain = self.since.is_none() && !self.has_times && !self.has_positions && self.after.is_none();
        if is_plain { VERSION_MIN } else { 6 }
    }
}

/// A request to run a command in a task, with the rights and the environment of the task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenExec {
    /// Number of the task stream that carries the output.
    pub stream: u64,
    /// The task.
    pub task: TaskId,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The size of the client's terminal; `None` if the command gets no terminal.
    pub terminal: Option<TerminalSize>,
    /// Whether the client sends input; otherwise the command reads an empty one.
    pub has_input: bool,
}

tagged_fields!(OpenExec {
    1 stream;
    2 task;
    3 command;
    4 terminal = None;
    5 has_input = false;
});

/// A pre-pull: a request to pull the image of tasks that start on the agent as soon as older ones have ended. `D` is the
/// form of definitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrePull<D = JsonApp> {
    /// Number of the task stream. It ends when the image is on the agent, or with the reason why it is not.
    pub stream: u64,
    /// The definition of the tasks. A login for the registry may be among its artifacts.
    pub app: D,
    /// The policy for the tasks, if anything is forbidden; no secrets.
    pub rights: Option<Box<TaskRights>>,
}

/// Standard output or standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LogFile {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl LogFile {
    /// Both outputs of a task.
    pub const ALL: [Self; 2] = [Self::Stdout, Self::Stderr];

    /// Returns the name in the REST API, on the command line and in sandboxes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }

    /// Returns the output with exactly this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|file| file.name() == name)
    }
}

/// Parts of one stream that an agent may send before it has to wait for [`MasterMessage::MoreParts`], so that a
/// slow reader delays only its own stream.
pub const STREAM_WINDOW: u32 = 32;
/// Messages of one client that the leader may send to an exec session before it has to wait for
/// [`AgentMessage::MoreInput`]. Few, because they wait in one queue with all other messages to the agent.
pub const INPUT_WINDOW: u32 = 4;
/// Default time between SIGTERM and SIGKILL when the app names none (Mesos' agent default).
pub const KILL_GRACE_MILLIS: u64 = 3_000;
