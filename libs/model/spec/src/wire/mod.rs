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
//! [`AGENT_HEARTBEAT_MILLIS`], and the leader answers
//! each at once. A leader that cannot read, because earlier messages wait for its log, still sends heartbeats
//! in time.
//!
//! Versions: masters accept agents of [`VERSION_MIN`] to [`VERSION`] and send to each only what its version
//! knows; an agent always speaks its own version. So masters are upgraded first, then agents.
//! Version 13 added [`Hello::copied_dir`], [`MasterMessage::IdInUse`] and [`MasterMessage::Firewall`].
//!
//! Logs, exec sessions, histories of usage and pre-pulls share the numbers of their streams and the messages that carry
//! data from the agent.

mod agent_info;
mod assignments;
mod byte_string;
mod copied_directory;
mod encoding;
pub mod exec;
pub mod firewall;
pub mod network;
mod past;
mod reports;
mod requests;
mod restarts;
mod rights;
pub mod volume_copies;

use std::net::SocketAddr;

use base::ids::{AgentId, TaskId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::app::JsonApp;
use crate::task::volumes::VolumeKey;

pub use crate::limits::FRAME_BYTES_MAX;
pub use agent_info::*;
pub use assignments::*;
pub use base::fence::{Fence, FenceCheck, epoch_first_term, next_epoch_term};
pub use base::limits::MASTERS_MAX;
pub use copied_directory::CopyPurpose;
pub use reports::*;
pub use requests::*;
pub use restarts::*;
pub use rights::{TaskRights, TaskSecret};

/// The default of an agent's `--transfer-port`. A Mesos agent on the same machine has 5051.
pub const TRANSFER_PORT: u16 = 5052;

/// Version of this protocol.
pub const VERSION: u16 = 13;
/// Oldest version of an agent that masters accept: that of the last release.
pub const VERSION_MIN: u16 = 12;
/// First bytes of a connection, so that other protocols are detected before anything is decoded.
pub const MAGIC: [u8; 4] = *b"GNTY";
/// Longest time between two messages of a leader that works on an agent's message.
pub const LEADER_HEARTBEAT_MILLIS: u64 = 1_000;
/// Longest time between two messages of an agent.
pub const AGENT_HEARTBEAT_MILLIS: u64 = 2_000;
/// Time without a message after which either side closes the connection.
pub const SESSION_TIMEOUT_MILLIS: u64 = 10_000;
/// Longest time for which a leader still renews leases after another one was elected.
pub const LEADER_OVERLAP_MILLIS: u64 = 3_000;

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
        /// Bytes as the task wrote them, or an encoded [`ExecMessage`](crate::wire::exec::ExecMessage) or
        /// [`TaskUsageHistory`](crate::streams::usage_history::TaskUsageHistory).
        #[serde(with = "byte_string")]
        data: Vec<u8>,
    },
    /// The end of a task stream.
    StreamEnd {
        /// Number of the task stream.
        stream: u64,
        /// The reason why a log could not be read. Since version 8 agents send
        /// [`AgentMessage::StreamFailed`] instead.
        error: Option<String>,
    },
    /// Sent in place of [`AgentMessage::Hello`] to find the leader. Any master answers
    /// [`MasterMessage::NotLeader`], the leader with its own address, and closes the connection. Since
    /// version 2.
    FindLeader,
    /// Tasks that the agent runs without knowing their definitions, because its checkpoints were lost and the
    /// complete set did not contain them.
    MissingDefinitions(Vec<TaskId>),
    /// Like [`AgentMessage::Usage`], without the tasks whose usage is the same as last sent on this
    /// connection.
    UsageChanges(Usage),
    /// What keeps new tasks away from the agent. Sent after the welcome if there is anything, and when it
    /// changes.
    Conditions(MachineConditions),
    /// Allows the leader to send this many more messages of a client to its exec session, because the agent
    /// has handled as many.
    MoreInput {
        /// Number of the task stream.
        stream: u64,
        /// Number of additional messages.
        parts: u32,
    },
    /// The end of a task stream that could not be opened, or is incomplete.
    StreamFailed {
        /// Number of the task stream.
        stream: u64,
        /// The reason.
        error: StreamError,
    },
    /// These persistent volumes are not on the agent any more. Answers [`MasterMessage::RemoveVolumes`]. Since version
    /// 8.
    VolumesRemoved(Vec<VolumeKey>),
    /// The state of the agent's ingress: an `IngressReport` of `libs/model/routes`, as JSON. The first one of a session asks for
    /// [`MasterMessage::Routes`].
    Ingress(Vec<u8>),
    /// A heartbeat that asks the leader to renew the leases of the agent's tasks (`stopAfterSeconds`).
    Renew {
        /// When it was sent, by a clock of the agent.
        sent_millis: u64,
    },
    /// A [`NetworkReport`](network::NetworkReport), as JSON. The first one of a session asks for [`MasterMessage::Network`].
    Network(Vec<u8>),
    /// A [`VolumeInventory`](volume_copies::VolumeInventory), as JSON. Sent after the welcome, and when it changes.
    Volumes(Vec<u8>),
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
}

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
    /// The group of masters whose leader had `fence`, if it has said so.
    #[serde(skip)]
    pub raft_group: Option<Uuid>,
    /// What the leader must know before it places the first task.
    #[serde(skip)]
    pub conditions: MachineConditions,
    /// The path of the agent's data directory, if that is a copy. Such an agent asks for no session: it only makes itself known.
    /// Since version 13.
    #[serde(skip)]
    pub copied_dir: Option<String>,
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
    /// The addresses of all masters: sent after the welcome, and when they change.
    Masters {
        /// The addresses for agents. At most [`MASTERS_MAX`], like `dns`.
        rpc: Vec<SocketAddr>,
        /// The addresses for DNS.
        dns: Vec<SocketAddr>,
    },
    /// This master does not lead; the last message of the connection.
    NotLeader {
        /// The leader's address for agents, if this master knows it.
        leader: Option<SocketAddr>,
        /// The term that the answer refers to: answers with a lower term are outdated.
        term: u64,
    },
    /// Starts an exec session.
    OpenExec(OpenExec),
    /// A message of the client of an exec session.
    Input {
        /// Number of the task stream.
        stream: u64,
        /// An encoded [`ExecMessage`](crate::wire::exec::ExecMessage).
        #[serde(with = "byte_string")]
        data: Vec<u8>,
    },
    /// Persistent volumes to delete. Repeated until the agent answers.
    RemoveVolumes(Vec<VolumeKey>),
    /// Requests what tasks have used within the last hour. The agent sends one
    /// [part](crate::streams::usage_history::TaskUsageHistory) for each task that it has measured.
    OpenUsage {
        /// Number of the task stream.
        stream: u64,
        /// The tasks, which may have ended.
        tasks: Vec<TaskId>,
    },
    /// Requests that the agent pulls an image. The end of the stream is the answer.
    PrePull(PrePull<D>),
    /// A part of the routing table, for an agent that has sent [`AgentMessage::Ingress`].
    Routes(RoutesPart),
    /// Requests a tunnel: a further connection for bulk data, on which the leader calls the agent. The agent ends the stream only
    /// if it cannot connect.
    OpenTunnel {
        /// Number of the task stream, which the agent names on the new connection.
        stream: u64,
    },
    /// Answers [`AgentMessage::Renew`].
    Renewed {
        /// The time in the request, from which the leases count now.
        sent_millis: u64,
    },
    /// A part of the [`NetworkTable`](network::NetworkTable), for an agent that has sent [`AgentMessage::Network`].
    Network(RoutesPart),
    /// Like [`Self::Refused`], because another agent with this id is connected. Since version 13.
    IdInUse {
        /// What a person has to do.
        reason: String,
    },
    /// A part of the [`FirewallTable`](firewall::FirewallTable), for an agent that has sent [`AgentMessage::Network`]. Since version 13.
    Firewall(RoutesPart),
}

/// A part of a `RoutingTable` of `libs/model/routes` or of a network table, which may be larger than a frame. In version 9 the parts make
/// up the whole table as JSON, and since version 10 an update in the encoding of `libs/model/feed`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutesPart {
    /// The version of the table, which grows within a session.
    pub version: u64,
    /// The next bytes of the table.
    pub json: Vec<u8>,
    /// Whether the table is complete with them.
    pub is_last: bool,
}

/// Leaves out the table, which has private keys.
impl std::fmt::Debug for RoutesPart {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("RoutesPart").field("version", &self.version).finish_non_exhaustive()
    }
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
            Self::IdInUse { reason } => MasterMessage::IdInUse { reason },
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
            Self::OpenTunnel { stream } => MasterMessage::OpenTunnel { stream },
            Self::Renewed { sent_millis } => MasterMessage::Renewed { sent_millis },
            Self::Routes(part) => MasterMessage::Routes(part),
            Self::Network(part) => MasterMessage::Network(part),
            Self::Firewall(part) => MasterMessage::Firewall(part),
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
    /// have the same cluster id and epoch.
    #[serde(skip)]
    pub raft_group: Option<Uuid>,
}

/// Parts of one stream that an agent may send before it has to wait for [`MasterMessage::MoreParts`], so that a
/// slow reader delays only its own stream.
pub const STREAM_WINDOW: u32 = 32;
/// Messages of one client that the leader may send to an exec session before it has to wait for
/// [`AgentMessage::MoreInput`]. Few, because they wait in one queue with all other messages to the agent.
pub const INPUT_WINDOW: u32 = 4;
