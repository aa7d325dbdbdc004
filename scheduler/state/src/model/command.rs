//! The commands that change the state. A log entry is one [`CommandEntry`]: commands with a time and a seed
//! from the leader, since `apply` reads no clock and draws no random numbers. Enums only grow at the end.

#![allow(missing_docs, reason = "the fields of commands say what they are")]

use std::sync::Arc;

use base::ids::{AgentId, AppId, DeploymentId, MasterId, Owner, RunId, TaskId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::{App, StoredApp};
use spec::job::Job;
use spec::task::volumes::VolumeKey;
use spec::wire::{AgentInfo, TaskReport};
use uuid::Uuid;

use super::{
    AccessCommand, AccessRefusal, CertificateCommand, ClientCommand, EvictionCause, FeatureLevel,
    GroupCommand, GroupRefusal, JobCommand, JobRefusal, MasterInfo, NetworkCommand, NetworkRefusal,
    ScaleDecision, ShareRefusal, State, StoreCommand, StoreRefusal, TrustCommand, TrustRefusal,
    VolumeCommand, VolumeRefusal,
};

/// The decoded content of a log entry: commands, and the time and seed that `apply` uses for them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CommandEntry {
    /// Time of the leader's clock. `apply` uses the later of this and the time of the state.
    pub at: Timestamp,
    /// Seed of the ids of new instances, drawn by the leader.
    pub seed: u64,
    /// The commands, in the order in which they are applied.
    pub commands: Vec<Command>,
}

/// One change of the state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Sets the cluster id: the first command of a new cluster. Ignored if the cluster has an id already.
    Bootstrap { cluster_id: Uuid },
    /// Changes apps. The change is accepted as a whole or refused as a whole. Clients' changes come as [`GroupCommand::Deploy`].
    Deploy(Deploy),
    /// Cancels a deployment; nothing is rolled back.
    CancelDeployment { id: DeploymentId },
    /// Reverts a deployment: cancels it and deploys the original definitions as `deployment`, forced.
    RevertDeployment { id: DeploymentId, deployment: DeploymentId },
    /// Kills tasks; each is replaced at once, since its instance stays wanted. With `wipe` the instance is
    /// removed too, and its persistent volumes are deleted.
    KillTasks { tasks: Vec<TaskId>, wipe: bool, reason: KillReason },
    /// Removes the launch delay of an app.
    ResetDelay { app: AppId },

    /// Creates tasks on the agents that the control loop chose. Each placement is checked again, and dropped
    /// if it no longer fits or the task is no longer wanted.
    Place(Vec<Placement>),
    /// Ends tasks for good, as a deployment or a scale-down has decided.
    Decommission { tasks: Vec<TaskId>, reason: KillReason },
    /// Records that step `step` of the deployment, the running one, is complete.
    CompleteStep { id: DeploymentId, step: usize },
    /// Marks tasks inactive that have been unreachable for long enough to be replaced.
    MarkInactive { tasks: Vec<TaskId> },
    /// Removes tasks that have been unreachable for long enough to be forgotten.
    Expunge { tasks: Vec<TaskId> },

    /// Registers an agent that has opened a session. Without an id the agent gets a new one, which the
    /// outcome contains.
    RegisterAgent { id: Option<AgentId>, info: AgentInfo },
    /// Declares an agent lost that has had no session for too long.
    MarkAgentLost { id: AgentId },
    /// Removes an agent that is not coming back. Refused while the agent has tasks or a session.
    ForgetAgent { id: AgentId },
    /// Applies an agent's reports on its tasks. With `complete` (after a reconnect), tasks that the agent had
    /// been sent and does not report are gone.
    Report { agent: AgentId, complete: bool, reports: Vec<TaskReport> },

    /// Adds a master that asks to join, and gives it an id: always the same one for the same `ticket`. The
    /// master becomes a member of the replicated group through a conf change (`consensus`).
    AddMaster { info: MasterInfo, ticket: Uuid },
    /// Updates the name, addresses and version of a master.
    SetMaster { id: MasterId, info: MasterInfo },
    /// Removes a master that is no longer a member of the replicated group.
    RemoveMaster { id: MasterId },

    /// Ends the watch of tasks that have served for long enough: they are available from now on.
    EndWatch { tasks: Vec<TaskId> },
    /// Continues a deployment that a failure has stopped.
    RetryDeployment { id: DeploymentId },
    /// Promotes the canaries of an app: its release replaces the old tasks.
    PromoteCanaries { app: AppId },
    /// Begins to end tasks for good: they leave the DNS names that they share with others. Their agents are
    /// told by a later `Decommission`.
    DelayKill { tasks: Vec<TaskId> },
    /// Takes the tasks of unresponsive agents out of the DNS names that they share with others, or puts them back.
    /// It is replicated because every master answers DNS.
    WithdrawNames { agents: Vec<AgentId>, withdrawn: bool },
    /// Cordons or drains an agent, or resumes it.
    SetScheduling { agent: AgentId, change: SchedulingChange },
    /// Changes jobs or runs.
    Job(JobCommand),
    /// Changes groups, with the apps in them.
    Group(GroupCommand),
    /// Forgets released persistent volumes that their agent has deleted.
    ForgetVolumes { agent: AgentId, volumes: Vec<VolumeKey> },
    /// Changes the CA, join tokens or keys.
    Trust(TrustCommand),
    /// Changes access tokens, policies or secrets.
    Access(AccessCommand),
    /// A change that a client of the REST API has asked for.
    FromClient(Box<ClientCommand>),
    /// Changes a job if it still has the definition `expected`.
    ChangeJob { expected: Arc<Job>, change: JobCommand },
    /// Stops the deployment that replaces the tasks of an app, because the first new one cannot start on its agent.
    FailRelease { app: AppId, version: Timestamp, agent: AgentId, message: String },
    /// Evicts tasks to make room for `by`, and with them all instances of their runs. Dropped as a whole if `by` does not wait
    /// any more, or may not evict one of them.
    Evict { tasks: Vec<TaskId>, by: Owner, cause: EvictionCause },
    /// Changes the certificates of routes, or how they are ordered.
    Certificates(CertificateCommand),
    /// Takes one step in a backup, a restore or a move of persistent volumes.
    Volume(VolumeCommand),
    /// Changes the records of uploaded trees and pushed images.
    Store(StoreCommand),
    /// Removes tasks whose agents have surely ended them (`stopAfterSeconds`), whether or not these agents are declared lost.
    ExpireLeases { tasks: Vec<TaskId> },
    /// Changes the cluster network.
    Network(NetworkCommand),
    /// Scales an app as the autoscaler has decided, by the deployment `id`. Refused if the app has changed since.
    Autoscale { id: DeploymentId, app: AppId, decision: ScaleDecision },
    /// Sets the time of the state back, with all times in it that are later. Ignored unless `to` is earlier.
    SetTimeBack { to: Timestamp },
    /// Changes the scheduled backups.
    Backup(super::BackupCommand),
    /// Changes notification channels or silences, or records what was sent.
    Alert(super::AlertCommand),
    /// Sets or removes the error page or the maintenance of an app or a group.
    SetIngressPage {
        id: base::ids::GroupId,
        kind: routes::PageKind,
        page: Option<std::sync::Arc<super::IngressPage>>,
    },
    /// Has an app with a `schedule` run, unless its schedule was followed up to this time already.
    StartScheduled { app: AppId, planned_until: Timestamp },
    /// Changes what is known of machines.
    Machine(super::MachineCommand),
    /// Records for good that a change is bad.
    RecordFailure(Box<super::ReleaseFailure>),
    /// Reverts a deployment as a rollback: no later rollback picks what it had deployed, and it is a release even if it leads to none
    /// that has worked.
    TakeBackDeployment { id: DeploymentId, deployment: DeploymentId },
}

impl Command {
    /// Returns about how many bytes it adds to a log entry.
    pub fn size(&self) -> Option<usize> {
        let mut bytes = Vec::new();
        base::tagged::put(self, &mut bytes).ok().map(|()| bytes.len())
    }

    /// Returns about how many tasks the command changes; the time to apply it grows with them.
    pub fn tasks(&self) -> usize {
        match self {
            Command::KillTasks { tasks, .. }
            | Command::Decommission { tasks, .. }
            | Command::MarkInactive { tasks }
            | Command::Expunge { tasks }
            | Command::EndWatch { tasks }
            | Command::Evict { tasks, .. }
            | Command::DelayKill { tasks } => tasks.len(),
            Command::Place(placements) => placements.len(),
            Command::Job(JobCommand::Place(placements)) => placements.len(),
            Command::Job(JobCommand::PlaceGang(placement)) => placement.places.len(),
            Command::Report { reports, .. } => reports.len(),
            Command::Deploy(deploy) => deploy.kill.len(),
            Command::Group(GroupCommand::Deploy(change)) => change.deploy.kill.len(),
            Command::FromClient(request) => request.command.tasks(),
            _ => 0,
        }
    }
}

/// A change of any number of apps, carried out by one deployment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Deploy {
    /// Id of the deployment that carries out the change.
    pub id: DeploymentId,
    /// Cancels conflicting deployments; without it the change is refused if there are any.
    pub force: bool,
    /// New definitions, normalised and valid; version and service ports are assigned by `apply`.
    pub put: Vec<PutApp>,
    /// Apps to remove.
    pub remove: Vec<AppId>,
    /// Apps to restart with their definition unchanged.
    pub restart: Vec<AppId>,
    /// Tasks to end for good ("kill and scale"); `instances` goes down with them.
    pub kill: Vec<TaskId>,
    /// Range from which service ports that are 0 are assigned: first, last.
    pub service_ports: (u16, u16),
}

impl Deploy {
    /// Returns an empty change, for struct update syntax: `Deploy { put, ..Deploy::new(id) }`.
    pub fn new(id: DeploymentId) -> Self {
        Self {
            id,
            force: false,
            put: Vec::new(),
            remove: Vec::new(),
            restart: Vec::new(),
            kill: Vec::new(),
            service_ports: SERVICE_PORTS,
        }
    }
}

/// The range from which service ports are assigned, as by default in Marathon (`--local_port_min`, `--local_port_max`). `apply`
/// uses it for reverts, so another one needs a new feature level.
pub const SERVICE_PORTS: (u16, u16) = (10_000, 20_000);

/// A new definition, and the version that it replaces.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PutApp {
    /// The definition.
    pub app: StoredApp,
    /// The version that the definition was computed from. If the app has another one, the command is refused
    /// with [`RefusalReason::Changed`], and the caller computes the definition again.
    pub expect: Expect,
}

impl PutApp {
    /// Returns the change that sets this definition, whatever the app has now.
    pub fn replacing_current(state: &State, app: impl Into<Arc<App>>) -> Self {
        let app: Arc<App> = app.into();
        let current = state.app(&app.id).map(|entry| entry.app.version);
        Self { app: StoredApp(app), expect: current.map_or(Expect::Absent, Expect::Version) }
    }
}

/// What a new definition replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// The app must not exist.
    Absent,
    /// The app must exist in this version.
    Version(Timestamp),
}

/// A task that the control loop wants created on an agent. New fields are added as tagged fields
/// ([`base::tagged`]).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The app of the task.
    pub app: AppId,
    /// Version of the definition that the decision was made for; refused if tasks are started from another one.
    pub version: Timestamp,
    /// The agent that is to run the task.
    pub agent: AgentId,
    /// Host ports of the task, one for each declared port that gets one, in order.
    pub host_ports: Vec<u16>,
    /// Devices of the task, by their positions among those of the agent.
    #[serde(skip)]
    pub devices: Vec<u16>,
}

base::tagged_fields!(Placement {
    1 app;
    2 version;
    3 agent;
    4 host_ports = Vec::new();
    5 devices = Vec::new();
});

/// What a person wants of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchedulingChange {
    /// New tasks are placed on the agent.
    Resume,
    /// No new tasks are placed on the agent.
    Cordon,
    /// As `Cordon`, and the tasks of the agent move to other agents. Those that are left after the timeout are
    /// ended.
    Drain { timeout_millis: Option<u64> },
}

/// The reason why a task is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KillReason {
    /// A user requested it.
    Requested,
    /// The app has more tasks than it wants.
    Surplus,
    /// The task is replaced by one of a newer definition.
    Outdated,
    /// The app is removed.
    Removed,
    /// The health check of the task failed too often.
    Unhealthy,
    /// The task did not start in time.
    Overdue,
    /// The agent came back after the task had been replaced.
    Returned,
    /// The agent of the task is drained.
    Drained,
    /// Another instance of the run has failed, or a task of an app with `restartTogether`, and all start again.
    PeerFailed,
    /// The run lacks a place for another instance, and gives up its places.
    Evicted,
    /// The run has succeeded or failed.
    RunEnded,
    /// Before the agent had confirmed the task, it stopped answering, or registered with properties that do not suit the task.
    /// The task is over for the masters at once.
    Unconfirmed,
    /// The task is evicted to make room for others ([`super::Task::evicted`]).
    Preempted,
    /// A backup, a restore or a move needs the volumes of the task for itself.
    VolumesHeld,
    /// The task has failed its release: it has crashed and would restart in place, or its visitors get errors.
    Crashed,
    /// A user has cancelled its work, so there is nothing to save.
    Cancelled,
    /// Its elastic run starts again with another number of instances.
    Resized,
    /// Another task of its index has succeeded.
    Overtaken,
}

impl KillReason {
    /// Returns the reason as it follows "the task is to end" or "killed".
    pub fn text(self) -> &'static str {
        match self {
            Self::Requested | Self::Cancelled => "on request",
            Self::Surplus => "since its app needs fewer tasks",
            Self::Outdated => "since its app was changed or restarted",
            Self::Removed => "since its app was removed",
            Self::Unhealthy => "since it was not healthy",
            Self::Crashed => "since it has failed its release",
            Self::Overdue => "since it did not start in time",
            Self::Returned => "since another task has replaced it while its agent was away",
            Self::Drained => "since its agent is drained",
            Self::PeerFailed => "since another instance of its run has failed",
            Self::Evicted => "since its run lacks a place for another instance",
            Self::RunEnded => "since its run has ended",
            Self::Preempted => "since it was evicted",
            Self::Resized => "since its run changes its size",
            Self::Overtaken => "since another task of its index has succeeded",
            Self::VolumesHeld => "for a backup, a restore or a move of its volumes",
            Self::Unconfirmed => "since its agent has not confirmed it",
        }
    }

    /// Whether the end is planned, so that the task gets the notice that its job asks for.
    pub(crate) fn is_announced(self) -> bool {
        matches!(self, Self::Requested | Self::Drained | Self::Evicted | Self::Preempted | Self::Resized)
    }
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The command was applied; there may have been nothing to change.
    Done,
    /// A deployment was accepted.
    Deployed { id: DeploymentId, version: Timestamp },
    /// An agent was registered under this id.
    Registered { id: AgentId },
    /// A master was added under this id.
    MasterAdded { id: MasterId },
    /// A run was started.
    RunStarted { id: RunId },
    /// The command was refused and has changed nothing.
    Refused(RefusalReason),
}

/// Maximum number of times that a change is computed before the client has to send it again.
pub const CHANGE_ATTEMPTS_MAX: usize = 5;

/// The reason why a command was refused. The API answers each with Marathon's text and status
/// (marathon.md section 3).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum RefusalReason {
    #[error("An app with id [{0}] already exists.")]
    AppExists(AppId),
    #[error("App '{0}' does not exist")]
    NoApp(AppId),
    #[error("App '{0}' has changed meanwhile")]
    Changed(AppId),
    #[error("App is locked by one or more deployments.")]
    Locked(Vec<DeploymentId>),
    #[error("Max number ({0}) of running deployments is achieved.")]
    TooManyDeployments(usize),
    #[error("DeploymentPlan {0} does not exist")]
    NoDeployment(DeploymentId),
    #[error("Deployment {0} is not stopped")]
    NotStopped(DeploymentId),
    #[error("App '{0}' has no canaries that wait for their promotion")]
    NoCanaries(AppId),
    #[error(
        "{proven} of {wanted} canaries of app '{app}' have run well for long enough; wait for the others"
    )]
    UnprovenCanaries { app: AppId, proven: u32, wanted: u32 },
    #[error("Deployment {0} was stopped by a failure: retry it or cancel it")]
    Stopped(DeploymentId),
    #[error("Task '{0}' does not exist")]
    NoTask(TaskId),
    #[error("Agent '{0}' does not exist")]
    NoAgent(AgentId),
    #[error(
        "Agent '{0}' still has tasks or a session: drain it, then stop its process. If its machine is dead, try again \
         as soon as `clusterctl agents` shows it as silent, within 5 s"
    )]
    AgentBusy(AgentId),
    #[error("{0}")]
    Invalid(spec::Violations),
    #[error("All ports in the range [{0}-{1}) are already in use")]
    NoServicePort(u16, u32),
    #[error("Master {0} does not exist")]
    NoMaster(MasterId),
    #[error("There are {0} masters already; remove those that are gone")]
    TooManyMasters(usize),
    #[error(
        "the masters write their log at feature level {cluster}, and version {version} reads up to {reads}: start the \
         version that they run"
    )]
    OldMaster { cluster: FeatureLevel, version: String, reads: FeatureLevel },
    #[error(transparent)]
    Job(#[from] JobRefusal),
    #[error(transparent)]
    Group(#[from] GroupRefusal),
    #[error(transparent)]
    Trust(#[from] TrustRefusal),
    #[error(transparent)]
    Access(#[from] AccessRefusal),
    #[error(transparent)]
    Share(#[from] ShareRefusal),
    #[error(transparent)]
    Volume(#[from] VolumeRefusal),
    #[error(transparent)]
    Store(#[from] StoreRefusal),
    #[error(transparent)]
    Network(#[from] NetworkRefusal),
    #[error(transparent)]
    Alert(#[from] super::AlertRefusal),
}

impl RefusalReason {
    /// Returns what the audit log stores of it, such as `other-group`. Unlike the text, it is a part of the format.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Job(refusal) => refusal.into(),
            Self::Group(refusal) => refusal.into(),
            Self::Trust(refusal) => refusal.into(),
            Self::Access(refusal) => refusal.into(),
            Self::Volume(refusal) => refusal.into(),
            Self::Store(refusal) => refusal.into(),
            Self::Network(refusal) => refusal.into(),
            Self::Alert(refusal) => refusal.into(),
            other => other.into(),
        }
    }

    /// Whether the state has changed since the change was computed. It is computed again then, up to
    /// [`CHANGE_ATTEMPTS_MAX`] times.
    pub fn needs_new_attempt(&self) -> bool {
        matches!(self, Self::Changed(_) | Self::AppExists(_))
    }
}
