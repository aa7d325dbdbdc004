//! Why a master, an agent, an app, a job or the access to the cluster has a problem.

use base::ids::{JobId, MasterId, Owner, RunId};
use base::time::Timestamp;
use state::feasibility::CapacityShortfall;
use state::{CertificateWarning, FeatureLevel, HostCertificateStatus, RouteStatus, VolumeTransferKind};

use super::{Advice, RunWait, StayReason, SuggestedCommand, WaitReason, after, only_if};

/// The reason of a problem. `report`, `disk` and `failure` are the words of an agent or of a master about its machine.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ProblemReason {
    #[error("a majority of the masters must be running and able to reach each other")]
    NoLeader,
    #[error("the leader cannot reach this master{}", after("; ", .disk))]
    MasterUnreachable { disk: Option<String> },
    #[error("{0}")]
    MasterRefuses(&'static str),
    #[error(
        "it cannot reach the REST API of the leader at {0}, so its clients get errors; to do: open that port to all masters"
    )]
    CannotProxy(String),
    #[error("{disk}. The master exits when the disk is full")]
    MasterDiskFull { disk: String },
    #[error("{disk}. Every change waits for it while this master leads")]
    LeaderDiskSlow { disk: String },
    #[error("{disk}. Changes wait for it while other masters are down, or have slow disks too")]
    FollowerDiskSlow { disk: String },
    #[error(
        "it has no keys of the cluster yet: while it leads, new tasks get no secrets, and no machine can join. Restart it with \
         --tls prefer and a token of `clusterctl tokens create master`"
    )]
    MasterWithoutKeys,
    #[error(
        "it reads feature level {reads}: the cluster stays at level {cluster} until all masters read {newest}. Upgrade it; \
         `clusterctl masters remove {id}` forgets it if it is gone for good"
    )]
    OlderMaster { id: MasterId, reads: FeatureLevel, cluster: FeatureLevel, newest: FeatureLevel },
    #[error(
        "the upgrade is held at feature level {0}, so new features are off and it can still be rolled back; to do: repeat \
         `clusterctl upgrade` without --hold to finish it, or with --rollback"
    )]
    UpgradeHeld(FeatureLevel),
    #[error(
        "two masters tolerate no failure: if either one stops, changes are rejected and no task is replaced; to do: join a third \
         master"
    )]
    TwoMasters,
    #[error("the last delivery has failed: {failure}; `clusterctl alerts test {name}` tries it now")]
    ChannelFails { name: String, failure: String },
    #[error(
        "the cluster's time is {0} ahead of the masters' clocks, so schedules run at the wrong time, backups are dated in the \
         future and certificates may not be valid yet; to do: if the clocks are right, `clusterctl masters repair-time` sets it back"
    )]
    TimeAhead(ClockGap),
    #[error(
        "its clock is {0} ahead of those of the other masters, and is ignored; to do: synchronize the clocks"
    )]
    ClockAhead(ClockGap),
    #[error("its clock is {0} behind those of the other masters; to do: synchronize the clocks")]
    ClockBehind(ClockGap),
    #[error(
        "hardly any agent responds to it, so its network may have failed: no agent is declared lost, and their tasks stay \
         in DNS and are not replaced. That ends when agents respond again. If a machine is really off, `clusterctl agents \
         off AGENT` has its tasks started elsewhere"
    )]
    CutOff,
    #[error("it was just elected, and is waiting for {awaited} of {all} agents")]
    AgentsAwaited { awaited: usize, all: usize },

    #[error("the leader rejects a connection with its id: {0}")]
    AgentRefused(String),
    #[error("{0}")]
    AgentCopied(Box<super::CopyOfAgent>),
    #[error("it has not responded for {0} s; to do: check the machine and its network")]
    AgentSilent(u64),
    #[error("it is gone; `{0}` forgets it")]
    AgentGone(SuggestedCommand),
    #[error(
        "it is lost: unless its machine is off, check it, since its tasks may still run there. They are replaced \
         where agents have capacity. If it never comes back, `{0}` forgets it"
    )]
    AgentLost(SuggestedCommand),
    #[error(
        "it is lost: unless its machine is off, check it, since its tasks may still run there. If it never comes back, \
         `clusterctl machines replace {0} ssh://HOST` puts a new one in its place, and `machines remove` only takes it out"
    )]
    MachineLost(String),
    #[error("it is lost, with 1 task; if its machine is off, `{0}` starts it elsewhere if it can move")]
    LostWithTask(SuggestedCommand),
    #[error("it is lost, with {1} tasks; if its machine is off, `{0}` starts those elsewhere that can move")]
    LostWithTasks(SuggestedCommand, usize),
    #[error(
        "it is lost, with data of persistent volumes: start it again with its data directory. If it never comes back, continue with \
         a backup or with a copy that `clusterctl volumes` lists. Without either, `{0}` forgets it and the data"
    )]
    LostWithData(SuggestedCommand),
    #[error(
        "the cluster is being restored without it: keep its machine off. It is forgotten once its volumes are back"
    )]
    LostWithCluster,
    #[error(
        "it was revoked, with data of persistent volumes: copy what you need from its disk. Then `{0}` forgets it and the data"
    )]
    RevokedWithData(SuggestedCommand),
    #[error("{reason}. If it is gone for good, `{command}` puts a new one in its place")]
    Replaceable { reason: Box<Self>, command: String },
    #[error("{reason}. Before it stopped responding it reported: {report}")]
    AfterShortage { reason: Box<Self>, report: String },
    #[error("{reason}. If the machine still runs, {traffic}")]
    Behind { reason: Box<Self>, traffic: String },
    #[error("{report}{}", after("; to do: ", .advice))]
    Machine { report: String, advice: Option<Advice> },
    #[error(
        "{report}. Tasks can neither start nor stop there; `{command}` starts those elsewhere that can move, and the \
         others keep running"
    )]
    SilentDisk { report: String, command: SuggestedCommand },
    /// `tasks_left` is known while the agent is drained.
    #[error("{}; `{command}` resumes it", closed_text(*.tasks_left))]
    Closed { tasks_left: Option<usize>, command: SuggestedCommand },
    #[error("{} and is not responding; once it is back, `{command}` gives it tasks again", closed_text(*.tasks_left))]
    ClosedAndSilent { tasks_left: Option<usize>, command: SuggestedCommand },
    #[error("it is drained for {work}; if that was interrupted, `{command}` continues it")]
    Unfinished { work: &'static str, command: String },
    #[error(
        "going by what they have used, its tasks need {expected_mib} MiB, and it has {mib}; to do: `clusterctl rebalance` moves \
         those that fit elsewhere. If none does, add a machine"
    )]
    MemoryShort { expected_mib: u64, mib: u64 },
    #[error(
        "if {host} is lost, it has no room at its mirror: it {shortage}; to do: free memory there, or choose another machine for \
         the mirror"
    )]
    FailoverWithoutRoom { host: String, shortage: String },
    #[error(
        "all its {tasks} tasks are on {host}, so it is down if that is lost; `clusterctl rebalance` spreads them"
    )]
    ReplicasTogether { host: String, tasks: usize },
    #[error("{reason}; {owner} stays: {stays}")]
    TaskStays { reason: Box<Self>, owner: Owner, stays: StayReason },

    #[error("{0}")]
    Wait(Box<WaitReason>),
    #[error("{serving}/{wanted} ready: {reason}")]
    Serving { serving: usize, wanted: u32, reason: Box<Self> },
    #[error("{release} has failed: {reason}")]
    OfFailedRelease { release: String, reason: Box<Self> },
    #[error(
        "{agents} ({tasks} task{} affected{})",
        only_if(*.tasks != 1, "s"),
        only_if(*.may_serve, ", possibly still serving")
    )]
    OnAbsentAgents { agents: AbsentAgents, tasks: usize, may_serve: bool },
    #[error("the last task failed on {host}: {failure}")]
    LastFailed { host: String, failure: String },
    #[error("{serving}/{wanted} ready now; its tasks keep failing, most recently on {host}: {failure}")]
    Unstable { serving: usize, wanted: u32, host: String, failure: String },
    #[error("a task keeps running out of memory, and {0} of its processes were killed; to do: {1}")]
    MemoryKills(u32, Advice),
    #[error(
        "a task on {host} did not stop in time and got SIGKILL, so its volumes lack what it had not saved; to do: have it exit on \
         SIGTERM, or set `taskKillGracePeriodSeconds` (`stop_grace_period`) to more than {grace_seconds} s"
    )]
    ForcedStop { host: String, grace_seconds: u64 },
    #[error("its secret {0} does not exist, so no new task can start; to do: `clusterctl secrets put {0}`")]
    MissingSecret(String),

    #[error("{0}")]
    Skipped(SkipReason),
    #[error("its last run has failed: {failure}")]
    RunFailed { failure: String },
    #[error("a run is started again after a failure: {failure}")]
    RunRetried { failure: String },
    #[error("a run was evicted {}; it is queued again", .0.text())]
    RunEvicted(state::EvictionCause),
    /// `missing` is the number of instances that wait, if others have started.
    #[error("{} to be started: {wait}", waiting_text(*.missing))]
    RunUnplaced { missing: Option<u32>, wait: RunWait },
    #[error("run {run} waits: {wait}")]
    RunStuck { run: RunId, wait: RunWait },
    #[error("run {0} cannot start: it {1}")]
    RunTooLarge(RunId, CapacityShortfall),

    #[error(
        "any client that reaches it may change everything, since requests need no access token; `clusterctl tokens require` \
         changes that"
    )]
    NoTokens,
    #[error(
        "the leader accepts connections without TLS, so any machine that reaches it can join as an agent and get secrets; \
         restart all masters with `--tls require` when `clusterctl agents` shows a certificate for each agent"
    )]
    OptionalTls,
    #[error(
        "apps in groups without a policy may use root, privileged containers and all files of the machines; `clusterctl policies \
         set / --strict` changes that"
    )]
    NoPolicy,
    /// The arguments that name the login.
    #[error(
        "the registry rejects the cluster's login, so the next pull may fail; `clusterctl images login {0}` replaces it"
    )]
    RejectedLogin(String),

    #[error("apps have routes, but no connected agent serves them; to do: start an agent with `--ingress`")]
    NoIngress,
    #[error("its ingress {}", .0.join("; it "))]
    Ingress(Vec<String>),
    #[error("{}", .0.warning().unwrap_or_default())]
    RouteNotServed(Box<RouteStatus>),
    #[error("its last run has failed: {failure}; `clusterctl restart {app}` runs it again now")]
    RunOfAppFailed { app: base::ids::AppId, failure: String },
    #[error("a start was left out, because the run before it has not ended")]
    RunOverdue,
    #[error("it has no primary: no task on a machine that responds passes its primary check, which {0}")]
    NoPrimary(String),
    #[error("{reason}. On {task} it fails: {failure}")]
    PrimaryCheckFails { reason: Box<Self>, task: String, failure: String },
    #[error("only {0} serve, which is no majority")]
    NoMajority(state::Majority),
    #[error("{percent}% of its requests get an error")]
    VisitorErrors { percent: u8 },
    #[error(
        "{percent}% of its requests get an error since {change}; `clusterctl rollback {target}` undoes that"
    )]
    ErrorsSinceChange { percent: u8, change: String, target: String },
    #[error("{what} was rolled back: {why}. Correct that before you deploy it again")]
    RolledBack { what: String, why: String },
    #[error("the leader cannot resolve this name; to do: add a DNS record for an ingress, such as {ingress}")]
    HostUnresolved { ingress: std::net::IpAddr },
    #[error(
        "it resolves to {found}, where no ingress is connected; to do: point it at one, such as {ingress}. If the address does \
         lead there, declare it with `clusterctl ingress set --public-addresses {found}`"
    )]
    HostMisdirected { found: std::net::IpAddr, ingress: std::net::IpAddr },
    #[error(
        "it resolves to {found}, the address of {host}, where no ingress is connected; to do: {}. A hook job can do that by itself",
        .instead.map_or_else(|| "remove this DNS record".to_owned(), |ip| format!("point it at {ip}"))
    )]
    HostAtDeadMachine { found: std::net::IpAddr, host: String, instead: Option<std::net::IpAddr> },
    #[error(
        "it resolves to {found}, which no machine has; to do: if the address leads to an ingress, as through NAT or a balancer, \
         declare it with `clusterctl ingress set --public-addresses {declared}`. Otherwise remove this DNS record"
    )]
    HostElsewhere { found: std::net::IpAddr, declared: String },
    #[error(
        "its hook job {0} does not exist, so nothing is told which machines are ready; to do: save the job again"
    )]
    HookJobMissing(JobId),
    #[error("{}", certificate_text(.0))]
    Certificate(Box<HostCertificateStatus>),

    #[error(
        "too few agents hold {0} of its uploads, and the leader is making copies: keep drained agents running until it is done. If \
         this lasts, free disk space on the other agents"
    )]
    UploadsDegraded(usize),
    #[error(
        "no agent that is present has an intact copy of {0} of its uploads, so tasks that need them may not start; to do: start the \
         lost agents, or deploy the same files and push the same images again"
    )]
    UploadsUnavailable(usize),
    #[error("in run {0}, {1}")]
    FilesNotSaved(base::ids::RunId, std::sync::Arc<state::SaveFailure>),
    #[error(
        "{target} could not connect to it within the last hour, so the leader relayed its files, images or volumes, which is \
         slower; to do: open TCP port {} of {} to the other agents", .address.port(), .address.ip()
    )]
    TransfersRelayed { target: String, address: std::net::SocketAddr },

    #[error("its task is stopped for a {}; `clusterctl volumes cancel {volume}` starts it again", .kind.name())]
    VolumeHeld { kind: VolumeTransferKind, volume: String },
    #[error(
        "its data is unchanged. {failure}. Try again, or dismiss this with `clusterctl volumes cancel {volume}`"
    )]
    TransferFailed { failure: String, volume: String },
    #[error(transparent)]
    Mirror(super::MirrorProblem),
    #[error(
        "it is lost, with mirrored volumes: start it again with its data directory, or run the command that `clusterctl status` \
         shows for each of its volumes, such as {0}"
    )]
    LostWithMirrors(String),
    #[error(
        "the {step} step of its backup has failed: {failure}. `clusterctl backups run {name}` tries again"
    )]
    BackupFailed { step: &'static str, failure: String, name: String },
    #[error(
        "the check of the backups has failed: {0}. None is deleted until `clusterctl backups check` passes"
    )]
    BackupCheckFailed(String),
    #[error("its last backup is from {0}, and the next one is overdue")]
    BackupOverdue(Timestamp),
    #[error(
        "its backup has shrunk from {} KiB to {} KiB. If data was lost, `clusterctl backups restore {name} --at {before}{}` brings back \
         the earlier one", .bytes[0] / 1024, .bytes[1] / 1024, if *.is_dump { " --dump --file dump" } else { "" }
    )]
    BackupShrunk { name: String, is_dump: bool, before: Timestamp, bytes: [u64; 2] },
    #[error(
        "a clock was ahead, and has dated backups up to {0} in the future. Restores take them for the older ones that they are, and \
         retention leaves them out. `clusterctl backups list` marks them"
    )]
    BackupsMisdated(ClockGap),
    #[error("its tasks wait until its data is restored: {}", .0.as_deref().unwrap_or("that is in progress"))]
    AwaitsBackup(Option<String>),
    #[error(
        "this cluster is a rehearsal: it runs no schedule, sends no alert, orders no certificate and writes no backup. Apps start when you \
         scale or deploy them"
    )]
    Rehearsal,
    #[error(
        "its data is unavailable or outdated. The newest copy is on {host}, last written at {written_at}; to do: `clusterctl volumes \
         use {copy}` switches to it"
    )]
    CopyOffered { copy: String, host: String, written_at: Timestamp },
    #[error(
        "its tasks now use other data, and the earlier copy on {host}, last written at {written_at}, may have writes that \
         exist nowhere else{}; to do: save it with `clusterctl volumes backup {copy} {copy}.tar` if you need them, and delete \
         it with `clusterctl volumes remove {copy}`",
        more_copies(*.others)
    )]
    FormerCopy { copy: String, host: String, written_at: Timestamp, others: usize },
    #[error(
        "no task has its data on {host}, last written at {written_at}, as after a removal or a restore of the cluster{}; to do: \
         if neither the current data nor a backup is newer, `clusterctl volumes use {copy}` puts it in the place of that data, and `clusterctl volumes remove {copy}` deletes it",
        more_copies(*.others)
    )]
    UnknownCopy { copy: String, host: String, written_at: Timestamp, others: usize },
    #[error(
        "a task has changed its own copy of {}, which no other task gets{}; to do: fetch it with `clusterctl volumes backup {copy} \
         {copy}.tar`, and once the task has ended, delete it with `clusterctl volumes remove {copy}`",
        .paths.join(", "),
        more_copies(*.others)
    )]
    ChangedFiles { copy: String, paths: Vec<String>, others: usize },
    #[error(
        "`compose up` has replaced {}, and what tasks had written there is set aside{}; to do: fetch it with `clusterctl volumes \
         backup {copy} {copy}.tar`, or delete it with `clusterctl volumes remove {copy}`",
        .paths.join(", "),
        more_copies(*.others)
    )]
    ReplacedFiles { copy: String, paths: Vec<String>, others: usize },
    #[error(
        "what a task wrote to the VOLUME {path} of its image is set aside, at most until {until}{}; to do: if you need it, \
         `clusterctl volumes use {copy}` restarts the app with it, in a volume that lasts",
        more_copies(*.others)
    )]
    LeftImageVolume { copy: String, path: String, until: Timestamp, others: usize },
    #[error(
        "its volume {} has become empty, and the files that the mirror had are kept on {host}{}; to do: if you need them, run \
         `{command}`. Otherwise, `clusterctl volumes remove {copy}` deletes them",
        .names.join(" and "),
        more_copies(*.others)
    )]
    Emptied { copy: String, host: String, names: Vec<String>, command: String, others: usize },
}

impl ProblemReason {
    /// Returns the commands in it for which the web UI has a page.
    pub fn commands(&self) -> Vec<&SuggestedCommand> {
        match self {
            Self::AgentGone(command)
            | Self::AgentLost(command)
            | Self::LostWithTask(command)
            | Self::LostWithTasks(command, _)
            | Self::LostWithData(command)
            | Self::RevokedWithData(command)
            | Self::SilentDisk { command, .. }
            | Self::Closed { command, .. }
            | Self::ClosedAndSilent { command, .. }
            | Self::RunUnplaced { wait: RunWait::DataLost { wipe: command, .. }, .. }
            | Self::RunStuck { wait: RunWait::UntilStopped { off: command, .. }, .. } => vec![command],
            Self::AfterShortage { reason, .. }
            | Self::Behind { reason, .. }
            | Self::Replaceable { reason, .. }
            | Self::TaskStays { reason, .. }
            | Self::OfFailedRelease { reason, .. }
            | Self::Serving { reason, .. } => reason.commands(),
            Self::Machine { advice: Some(advice), .. } => advice.commands(),
            Self::Wait(reason) => reason.commands(),
            _ => Vec::new(),
        }
    }
}

fn certificate_text(status: &HostCertificateStatus) -> String {
    let warning = status.warning.map(|warning| {
        let is_timed = matches!(warning, CertificateWarning::Expired | CertificateWarning::ExpiresSoon);
        format!("{warning}{}", after(", at ", &status.expires_at.filter(|_| is_timed)))
    });
    let failure = status
        .failure
        .as_ref()
        .map(|it| format!("{}{}", it.fault, after("; next attempt at ", &it.retry_at)));
    warning.into_iter().chain(failure).collect::<Vec<_>>().join("; ")
}

fn more_copies(count: usize) -> String {
    if count == 0 { String::new() } else { format!(" ({count} more set aside)") }
}

fn closed_text(tasks_left: Option<usize>) -> String {
    match tasks_left {
        None => "it is cordoned".to_owned(),
        Some(0) => "it is drained".to_owned(),
        Some(count) => format!("it is being drained, with {count} task{} left", only_if(count > 1, "s")),
    }
}

fn waiting_text(missing: Option<u32>) -> String {
    match missing {
        None => "a run waits".to_owned(),
        Some(1) => "an instance of a run waits".to_owned(),
        Some(count) => format!("{count} instances of a run wait"),
    }
}

/// The difference between two clocks, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockGap(pub u64);

impl std::fmt::Display for ClockGap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
        let (millis, unit) =
            units.into_iter().find(|(millis, _)| self.0 >= 2 * millis).unwrap_or((1_000, "s"));
        write!(f, "{} {unit}", (self.0 + millis / 2) / millis)
    }
}

/// The agents with tasks of an app that the leader does not reach.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AbsentAgents {
    #[error("agent {0} is not responding")]
    Silent(String),
    #[error("{0} and other agents are not responding")]
    SeveralSilent(String),
    #[error("agent {0} is lost")]
    Lost(String),
    #[error("agents are lost or not responding")]
    Several,
}

/// Why the latest starts of a job were skipped and, while they matter, what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SkipReason {
    #[error(
        "{} skipped because run {run} is still active{}; to do: if it hangs, `clusterctl stop {run}` stops it, and \
         `maxRunSeconds` limits later runs",
        starts_text(*.starts),
        only_if(*.is_forbidden, " (FORBID)")
    )]
    RunIsActive { starts: u64, run: RunId, is_forbidden: bool },
    #[error("{} skipped while run {run} was active", starts_text(*.starts))]
    RunWasActive { starts: u64, run: RunId },
    /// With the job if no run has made up for them.
    #[error(
        "{} missed because the cluster had no leader within `startingDeadlineSeconds`{}",
        starts_text(*.starts),
        .job.as_ref().map_or_else(String::new, |job| format!("; to do: `clusterctl jobs start {job}` runs it now"))
    )]
    NoLeader { starts: u64, job: Option<JobId> },
}

fn starts_text(count: u64) -> String {
    if count == 1 { "1 scheduled start was".to_owned() } else { format!("{count} scheduled starts were") }
}
