//! What a problem is: how bad, what it is about, and its cause.

use base::time::Timestamp;

use base::ids::JobId;
use state::State;

use crate::reasons::{ProblemReason, with_override};

/// How bad a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Severity {
    /// An app does not serve at all, or a machine is lost or can neither start nor end tasks.
    Critical,
    /// Something runs with less than it should, or needs a decision.
    Warning,
    /// Nothing has to be done.
    Notice,
}

impl Severity {
    /// Returns the word that the API, the pages and the metrics show.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// What a problem is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum ProblemKind {
    /// A master.
    Master,
    /// An agent or its machine.
    Agent,
    /// The deployment of an app.
    Deployment,
    /// An app.
    App,
    /// A job.
    Job,
    /// What people and programs may do.
    Access,
    /// The routes of an app, the certificate of a host, or the load balancer as a whole.
    Route,
    /// The uploaded files and images of a group.
    Store,
    /// The volumes of an app or a job, or a shared volume.
    Volume,
    /// The backups of a volume, an app or the cluster.
    Backup,
    /// A notification channel.
    Channel,
}

impl ProblemKind {
    /// Returns the word that the API, the pages and the metrics show.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// What is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemCause {
    /// This master knows no leader.
    NoLeader,
    /// The leader does not reach a master.
    MasterUnreachable,
    /// A master does not reach the REST API of the leader.
    CannotProxy,
    /// A master has no keys although the cluster has a CA.
    MasterWithoutKeys,
    /// A master reads an older feature level than others.
    OlderMaster,
    /// Exactly two masters vote.
    TwoMasters,
    /// The cluster's time is ahead of the clocks of the masters.
    TimeAhead,
    /// The clock of a master differs from those of the others.
    Clock,
    /// So few agents answer that the leader assumes that it is cut off.
    CutOff,
    /// Agents have not connected to a new leader yet.
    AgentsAwaited,
    /// An agent sends nothing.
    AgentSilent,
    /// An agent was declared lost.
    AgentLost,
    /// Another machine has a copy of an agent's data directory.
    AgentCopied,
    /// Docker does not work on a machine.
    Docker,
    /// A disk of a machine is nearly full or slow, or that of a master nearly full.
    Disk,
    /// The disk of a machine does not answer or cannot be written, so that its agent can neither start nor end tasks.
    SilentDisk,
    /// The disk of a master takes long for each commit.
    SlowDisk,
    /// The memory of a machine is nearly exhausted.
    Memory,
    /// A machine can start no more processes.
    Processes,
    /// Tasks on a machine do not resolve names of the cluster.
    Dns,
    /// A machine cannot archive or ship logs.
    Logs,
    /// The cluster network does not work on a machine.
    Network,
    /// A machine can't keep outsiders or other groups from its tasks.
    Firewall,
    /// Tasks on a machine run without CPU and memory limits.
    Limits,
    /// An agent is cordoned or drained.
    Scheduling,
    /// A deployment goes on only if a person decides.
    Decision,
    /// An app does not run as it is defined, or fails again and again.
    App,
    /// The last run of a job has failed.
    Job,
    /// Scheduled starts of a job did not happen.
    SkippedStarts,
    /// Clients need no access token.
    NoTokens,
    /// The cluster has a CA, and accepts connections without TLS.
    OptionalTls,
    /// Apps may do everything on the machines.
    NoPolicy,
    /// A registry rejects a login of the cluster.
    RejectedLogin,
    /// Apps have routes, and no connected agent runs an ingress.
    NoIngress,
    /// An ingress cannot do a part of its work.
    Ingress,
    /// Another app has the host or port of a route, or the policy forbids its port.
    RouteNotServed,
    /// The host of a route does not resolve to a connected ingress.
    HostMisdirected,
    /// The certificate of a host cannot be obtained, or expires.
    Certificate,
    /// Other agents cannot connect to an agent.
    TransfersRelayed,
    /// Uploads have too few copies.
    UploadsDegraded,
    /// No agent that is present has an intact copy of some uploads.
    UploadsUnavailable,
    /// Results or a checkpoint of a run have not reached the store.
    FilesNotSaved,
    /// A backup, a restore or a move keeps a task stopped, or has failed.
    VolumeTransfer,
    /// A copy of a volume that no task uses may have writes that exist nowhere else.
    CopySetAside,
    /// A mirror is missing or old, or is needed.
    Mirror,
    /// The machine of a volume without a mirror is away, and a backup or a copy has its data.
    DataAway,
    /// A volume has recently gone on with its mirror.
    Failover,
    /// A scheduled backup has failed, or is overdue.
    Backup,
    /// Data of a lost cluster is not restored yet.
    Restore,
    /// The last delivery to a notification channel has failed.
    Channel,
    /// The snapshots of a volume are close to a limit of its file system.
    SnapshotLimit,
    /// The requests to an app get errors.
    VisitorErrors,
    /// The last run of an app with a schedule has failed, or takes too long.
    ScheduledRun,
    /// A task with a writable volume has got SIGKILL.
    ForcedStop,
    /// The tasks of a machine are expected to use more memory than it has.
    MemoryShort,
    /// The loss of a machine would take down an app that is meant to survive it.
    Forecast,
    /// The job that is to be told the ready ingresses does not exist.
    HookJob,
    /// Tasks of an app serve, but it has no primary, or no majority of its members.
    Replication,
    /// The masters have taken a release back.
    RolledBack,
}

impl ProblemCause {
    /// Describes the cause for the log of the master. Masters of different versions exchange these texts as the keys of
    /// `ProblemTimes`, so they must not be reworded.
    pub fn text(self) -> &'static str {
        match self {
            Self::NoLeader => "no leader is known, so changes are refused",
            Self::MasterUnreachable => "master is unreachable",
            Self::CannotProxy => "master does not reach the REST API of the leader",
            Self::MasterWithoutKeys => "master has no keys of the cluster",
            Self::OlderMaster => "master is of an older feature level",
            Self::TwoMasters => "two masters tolerate no failure",
            Self::TimeAhead => "the cluster's time is ahead of the clocks",
            Self::Clock => "clock differs from those of the other masters",
            Self::CutOff => "hardly any agent answers",
            Self::AgentsAwaited => "the leader waits for agents",
            Self::AgentSilent => "agent does not answer",
            Self::AgentLost => "agent is lost",
            Self::AgentCopied => "another machine has a copy of the agent",
            Self::Docker => "Docker does not work",
            Self::Disk => "disk is nearly full or slow",
            Self::SilentDisk => "disk cannot be written",
            Self::SlowDisk => "disk is slow",
            Self::Memory => "memory is nearly exhausted",
            Self::Processes => "no more processes can be started",
            Self::Logs => "archiving or shipping of logs fails",
            Self::Dns => "tasks do not see names of the cluster",
            Self::Network => "the cluster network does not work",
            Self::Firewall => "the firewall does not work",
            Self::Limits => "tasks run without CPU and memory limits",
            Self::Scheduling => "agent gets no new tasks",
            Self::Decision => "release is stopped",
            Self::App => "app does not run as it should",
            Self::Job => "job has failed",
            Self::SkippedStarts => "job has skipped scheduled starts",
            Self::NoTokens => "clients need no access token",
            Self::OptionalTls => "connections without TLS are accepted",
            Self::RejectedLogin => "a registry rejects a login",
            Self::NoPolicy => "apps may do everything on the machines",
            Self::Channel => "notifications are not delivered",
            Self::NoIngress => "no agent serves routes",
            Self::Ingress => "ingress has a problem",
            Self::HostMisdirected => "host does not resolve to an ingress",
            Self::RouteNotServed => "route is not served",
            Self::Certificate => "certificate of a route has a problem",
            Self::TransfersRelayed => "transfers pass through the leader",
            Self::FilesNotSaved => "results or checkpoint not saved",
            Self::UploadsDegraded => "uploads have too few copies",
            Self::UploadsUnavailable => "uploads are unavailable",
            Self::VolumeTransfer => "transfer of a volume has stopped its task or has failed",
            Self::Backup => "backup has failed or is overdue",
            Self::Restore => "data waits to be restored",
            Self::SnapshotLimit => "snapshots of a volume are close to a limit",
            Self::VisitorErrors => "visitors get errors",
            Self::ScheduledRun => "a scheduled run has failed or takes too long",
            Self::ForcedStop => "a task with a volume did not stop in time",
            Self::MemoryShort => "tasks need more memory than the machine has",
            Self::Forecast => "app would not survive the loss of its machine",
            Self::HookJob => "the hook job does not exist",
            Self::Replication => "app has no primary or no majority",
            Self::RolledBack => "a release was rolled back",
            Self::Failover => "volume has failed over",
            Self::Mirror => "mirror of a volume is behind or is needed",
            Self::DataAway => "the machine of a volume is away",
            Self::CopySetAside => "copy of a volume waits for a decision",
        }
    }
}

/// Something that is not well.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    /// How bad it is.
    pub severity: Severity,
    /// Whether it is not known if there is a problem (`SilentTasks::may_serve`). The severity is that of an app which does not
    /// serve, so that programs see it.
    pub is_unknown: bool,
    /// What it is about.
    pub kind: ProblemKind,
    /// The name of the master or the host, or the id of the app or the job.
    pub name: String,
    /// Why it is so.
    pub reason: ProblemReason,
    /// Time since which it is so, if that is known.
    pub since: Option<Timestamp>,
    /// The command that says more. It changes nothing: what does is named in the reason, with what it does.
    pub command: String,
    /// What is wrong.
    pub cause: ProblemCause,
    /// The machine where it was seen.
    pub host: Option<String>,
    /// The id of the agent; several agents may have one host name. Empty for everything else.
    pub agent: String,
}

impl Problem {
    /// Returns a problem without a known beginning.
    pub(super) fn new(
        severity: Severity,
        kind: ProblemKind,
        name: String,
        cause: ProblemCause,
        reason: ProblemReason,
    ) -> Self {
        let command = match (cause, kind) {
            (ProblemCause::Forecast, _) => "clusterctl machines forecast".to_owned(),
            (ProblemCause::MemoryShort, _) => "clusterctl machines".to_owned(),
            (ProblemCause::HookJob, _) => "clusterctl ingress show".to_owned(),
            (ProblemCause::RolledBack, _) => format!("clusterctl releases list {name}"),
            (ProblemCause::RouteNotServed, _) => format!("clusterctl routes {name}"),
            (ProblemCause::VisitorErrors, _) => format!("clusterctl requests {name} --errors"),
            (ProblemCause::ScheduledRun, _) => format!("clusterctl logs {name} --tail 50"),
            (ProblemCause::Ingress, _) | (_, ProblemKind::Route) => "clusterctl routes".to_owned(),
            (ProblemCause::CutOff | ProblemCause::AgentsAwaited | ProblemCause::OptionalTls, _)
            | (_, ProblemKind::Agent | ProblemKind::Store) => "clusterctl agents".to_owned(),
            (_, ProblemKind::Master) => "clusterctl masters".to_owned(),
            (_, ProblemKind::App | ProblemKind::Deployment) => format!("clusterctl status {name}"),
            (_, ProblemKind::Volume) => "clusterctl volumes".to_owned(),
            (_, ProblemKind::Channel) => "clusterctl alerts list".to_owned(),
            (_, ProblemKind::Backup) => "clusterctl backups".to_owned(),
            (_, ProblemKind::Job) => format!("clusterctl runs {name}"),
            (ProblemCause::RejectedLogin, _) => "clusterctl images logins".to_owned(),
            (ProblemCause::NoTokens, _) => "clusterctl tokens list".to_owned(),
            (_, ProblemKind::Access) => "clusterctl policies show /".to_owned(),
        };
        Self {
            severity,
            is_unknown: false,
            kind,
            name,
            reason,
            since: None,
            command,
            cause,
            host: None,
            agent: String::new(),
        }
    }

    /// Returns the reason for people. Its commands work also if the project is protected.
    pub fn text(&self, state: &State) -> String {
        let path = match (self.kind, JobId::parse(&self.name)) {
            (ProblemKind::Job | ProblemKind::Volume | ProblemKind::Backup, Ok(job)) => job.path(),
            _ => self.name.clone(),
        };
        with_override(state, &path, self.reason.to_string())
    }

    /// Returns the app that the problem is about.
    pub fn app(&self) -> Option<&str> {
        let is_of_app = matches!(self.kind, ProblemKind::App | ProblemKind::Deployment);
        (is_of_app || matches!(self.cause, ProblemCause::RouteNotServed | ProblemCause::VisitorErrors))
            .then_some(self.name.as_str())
    }
}
