//! Why an app, a deployment, a task or a run waits.

use std::sync::Arc;

use base::ids::{AppId, DeploymentId, GroupId, Owner, RunId, TaskId};
use base::time::Timestamp;
use planner::placement::PlacementReason;
use spec::task::fault::CheckFault;
use state::feasibility::{CapacityShortfall, Reason, ResourceKind};
use state::{KillReason, RefusalReason, short_task};

use super::{Advice, SuggestedCommand, after, only_if};

/// Why an app or one of its tasks is not as it should be. `failure`, `progress` and `cause` are the words of an agent.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum WaitReason {
    #[error("{0}; {1}")]
    WithAgent(Box<Self>, AgentProblem),
    #[error("{0}; to do: {1}")]
    WithAdvice(Box<Self>, Advice),
    #[error("an outdated task: {0}")]
    OfOldTask(Box<Self>),
    #[error("{0}")]
    Outdated(OutdatedReason),

    #[error("a new task failed on {}: {failure}", .failure.host)]
    NewTaskFailed { failure: FailureReason },
    #[error("{failed}; the app is not rolled back automatically: {}", refusal_text(.refusal))]
    NoRevert { failed: Box<Self>, refusal: Box<RefusalReason> },
    #[error("its deployment is stopped, since {app} has failed: {failure}")]
    OtherAppFailed { app: AppId, failure: String },
    #[error("1 canary is ready for promotion")]
    CanaryProven,
    #[error("{0} canaries are ready for promotion")]
    CanariesProven(u32),
    #[error("{0} has to run first (an earlier deployment step): {1}")]
    AfterStep(AppId, Box<Self>),
    #[error("the old tasks of {0} must stop first (`restartTogether`)")]
    PeerStops(AppId),
    #[error("other apps of its deployment start first")]
    AfterOthers,
    #[error("{app} has to run first{}", after(": ", .reason))]
    Dependency { app: AppId, reason: Option<Box<Self>> },
    #[error("the old task keeps running: {0}")]
    NoSuccessor(PlacementReason),
    #[error("the old task stays until {host} has pulled image {image}")]
    PrePull { host: String, image: String },
    #[error("the old task stays until {agents} agents have pulled image {image}")]
    PrePulls { agents: usize, image: String },

    #[error("{failure}")]
    Failed { failure: String },
    #[error("the last task failed on {}: {failure}", .failure.host)]
    LastTaskFailed { failure: FailureReason },
    #[error(
        "a task failed on {}, and its `restart` policy does not replace it: {failure}. To run it again: `clusterctl restart {app}`",
        .failure.host
    )]
    NotRestarted { app: AppId, failure: FailureReason },
    #[error("the task has to exit with 0 before the deployment continues")]
    RunsToCompletion,
    #[error("{0}; the next task counts as ready once it has stayed up for {1} s")]
    NextIsWatched(Box<Self>, u64),
    #[error("restart back-off after a failure: {0}")]
    DelayedAfter(FailureReason),
    #[error("restart back-off after a failure: a task has ended")]
    Delayed,
    #[error("started again{}: {failure}", only_if(*.is_own_fault, " after a failure"))]
    Restarted { is_own_fault: bool, failure: String },
    #[error("its container is restarting (crashes: {crashes}): {last_exit}")]
    RestartsInPlace { crashes: u32, last_exit: String },
    #[error("its container was restarted (crashes: {crashes}): {last_exit}")]
    RestartedInPlace { crashes: u32, last_exit: String },
    #[error("its container is stopped")]
    StoppedInPlace,
    #[error("it ran out of memory ({mem} MiB): {kills} of its processes were killed")]
    MemoryKills { mem: f64, kills: u32 },

    #[error("the task is about to be placed")]
    AboutToBePlaced,
    #[error("no agent is connected; `clusterctl agent --help` shows how to run one")]
    NoAgents,
    #[error("no agent is connected; `clusterctl agents` shows why")]
    AllAgentsLost,
    #[error("{reason}{}", after("; the app ", .shortfall))]
    Unplaced { reason: PlacementReason, shortfall: Option<CapacityShortfall> },
    #[error(
        "agent {host} could take the task, but is {}{}",
        if *.is_draining { "drained" } else { "cordoned" },
        after("; ", .others)
    )]
    AgentClosed { host: String, is_draining: bool, others: Option<Box<Self>> },
    #[error("{0}; the app's own old tasks hold the capacity, and stay until new ones are healthy")]
    OldTasksHaveRoom(Box<Self>),
    #[error("port {0} is taken by the app's own old task, which stays until a new one is healthy")]
    OldTaskHasPort(u16),
    #[error("port {0} is taken by another task of the same app on each agent that fits")]
    SameAppHasPort(u16),
    #[error(
        "it does not fit on {}{}",
        .named.iter().map(AgentMisfit::to_string).collect::<Vec<_>>().join(", "),
        others_text(*.others)
    )]
    DoesNotFit { named: Vec<AgentMisfit>, others: usize },
    #[error("old tasks stay where the new definition cannot start: {0}")]
    OldTaskStays(Box<Self>),

    #[error("the task waits until other instances of its run are up")]
    AwaitsInstances,
    #[error("the task has not started yet: its init container {0} runs")]
    InitContainerRuns(String),
    #[error("the task has not started yet{}", after(": ", .progress))]
    NotStarted { progress: Option<String> },
    #[error("{reason}; the last task failed on {}: {failure}", .failure.host)]
    AfterFailedPull { reason: Box<Self>, failure: FailureReason },
    #[error("the task has not passed the HEALTHCHECK of its image yet{}", after(": ", .cause))]
    ImageCheck { cause: Option<String>, fault: Option<CheckFault> },
    #[error("the HEALTHCHECK of its image no longer passes{}", after(": ", .cause))]
    ImageCheckLapsed { cause: Option<String> },
    #[error("its container is paused: `docker unpause` on its machine lets it continue")]
    ContainerPaused,
    #[error("no health check result yet (the first check is due within {0} s of the start)")]
    NoHealthResult(u32),
    #[error("the task is not healthy: {cause}{}{}", refused_text(*.fault, *.names_port), grace_text(*.grace))]
    Unhealthy {
        cause: String,
        fault: Option<CheckFault>,
        names_port: bool,
        grace: Option<(u64, u32)>,
        is_kept: bool,
    },
    #[error("the task is not ready{}", after(": its readiness check got status ", .status))]
    NotReady { status: Option<u16> },
    #[error("the new task gets no visitors yet: {0}")]
    PortClosed(String),
    #[error("the new task has to stay healthy and ready for {0} s before the deployment continues")]
    Watched(u64),
    #[error("the canary runs alongside the old tasks until it is promoted")]
    Canary,
    #[error("the task is being stopped{}", after(" ", &.0.map(KillReason::text)))]
    Ending(Option<KillReason>),
    #[error("the task is being stopped; an open connection, such as a WebSocket, delays that by up to {0} s")]
    Draining(u32),

    #[error("the task is on agent {host}, which is not responding{}", only_if(*.has_others, " (nor are others)"))]
    OnSilentAgent { host: String, has_others: bool },
    #[error("agent {host} is lost, and the task waits for its data there")]
    DataLost { host: String },
    #[error("the task is stopped for the {} of its volumes; `clusterctl volumes` shows the progress", .0.name())]
    VolumesHeld(state::VolumeTransferKind),
    #[error("the agent of the task is lost{}", after("; the task is replaced at ", .replaced_at))]
    Lost { replaced_at: Option<Timestamp> },
    #[error(
        "the agent of the task is lost; the task is replaced when the agent is certain to have stopped it \
         (`stopAfterSeconds`)"
    )]
    LostUntilStopped,
    #[error(
        "the agent of the task is lost; the task is not replaced until its machine is back, or `{0}` confirms that it \
         is off"
    )]
    LostUntilOff(SuggestedCommand),
    #[error("the agent of the task is lost; no other task gets its index before it is expunged")]
    IndexUntilExpunged,
    #[error(
        "the agent of the task is lost; no other task gets its index before its machine is back, or `{0}` confirms that it \
         is off"
    )]
    IndexUntilOff(SuggestedCommand),

    #[error("its agent is drained, and the task moves once another one can take it")]
    Moves,
    #[error("its agent is drained: the task moves once another one can take it, or is stopped at {0}")]
    MovesOrEnds(Timestamp),
    #[error("its agent is drained, and the task stops after the others there")]
    EndsLast,
    #[error("its agent is drained, and the task stays with its data")]
    StaysWithData,
    #[error("its agent is drained: the task is stopped at {0}, since it cannot leave its data")]
    EndsWithData(Timestamp),
    #[error("the task stays on a drained agent: {0}")]
    Stays(StayReason),
    #[error("the drain of agent {host} stops the task at {at}, without a replacement: {reason}")]
    DrainEnds { host: String, at: Timestamp, reason: StayReason },
}

impl WaitReason {
    pub(crate) fn with_agent(self, problem: Option<AgentProblem>) -> Self {
        problem.into_iter().fold(self, |reason, problem| Self::WithAgent(reason.into(), problem))
    }

    pub(crate) fn with_advice(self, advice: Option<Advice>) -> Self {
        advice.into_iter().fold(self, |reason, advice| Self::WithAdvice(reason.into(), advice))
    }

    /// Whether a health check has failed, and not only has no result yet.
    pub fn is_failed_check(&self) -> bool {
        match self {
            Self::WithAgent(reason, _) => reason.is_failed_check(),
            reason => matches!(reason, Self::Unhealthy { .. }),
        }
    }

    /// Whether a task has failed its check often enough to be replaced, and stays only because of `keepUnhealthy`.
    pub fn is_kept_unhealthy(&self) -> bool {
        match self {
            Self::WithAgent(reason, _) => reason.is_kept_unhealthy(),
            reason => matches!(reason, Self::Unhealthy { is_kept: true, .. }),
        }
    }

    /// Returns how the health check has failed, if that may be a fault of the check.
    pub(crate) fn check_fault(&self) -> Option<CheckFault> {
        if let Self::Unhealthy { fault, .. } | Self::ImageCheck { fault, .. } = self { *fault } else { None }
    }

    /// Returns what keeps the agent from doing what the task waits for.
    pub fn agent_problem(&self) -> Option<&AgentProblem> {
        if let Self::WithAgent(_, problem) = self { Some(problem) } else { None }
    }

    /// Returns the commands in it for which the web UI has a page.
    pub fn commands(&self) -> Vec<&SuggestedCommand> {
        match self {
            Self::LostUntilOff(command) | Self::IndexUntilOff(command) => vec![command],
            Self::WithAdvice(reason, advice) => [reason.commands(), advice.commands()].concat(),
            Self::WithAgent(reason, _)
            | Self::OfOldTask(reason)
            | Self::AfterStep(_, reason)
            | Self::Dependency { reason: Some(reason), .. } => reason.commands(),
            Self::Stays(StayReason::AgentLost(command))
            | Self::DrainEnds { reason: StayReason::AgentLost(command), .. } => vec![command],
            _ => Vec::new(),
        }
    }
}

fn others_text(count: usize) -> String {
    if count == 0 { String::new() } else { format!(" and {count} more") }
}

fn refusal_text(refusal: &RefusalReason) -> String {
    match refusal {
        RefusalReason::Invalid(violations) => {
            violations.list.iter().map(|violation| violation.message.clone()).collect::<Vec<_>>().join("; ")
        }
        other => other.to_string(),
    }
}

/// A check of a wrong port fails in the same way as one of an app that takes long to start.
fn refused_text(fault: Option<CheckFault>, names_port: bool) -> &'static str {
    match fault {
        Some(CheckFault::Refused) if names_port => {
            ": the app may still be starting. If it listens on $PORT0, remove `port` from the health check"
        }
        Some(CheckFault::Refused) => ": the app may still be starting, or listens elsewhere",
        _ => "",
    }
}

/// Says when the failures of a health check end the task, while they do not count yet.
fn grace_text(grace: Option<(u64, u32)>) -> String {
    grace.map_or_else(String::new, |(seconds, grace)| {
        format!("; if this lasts, the task is stopped about {seconds} s after its start (`gracePeriodSeconds` is {grace})")
    })
}

/// An agent that should have a task of an app, and why it has no place for it.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{host} ({})", .detail.as_ref().map_or(Reason::text(*.reason).to_owned(), PlacementReason::to_string))]
pub struct AgentMisfit {
    pub host: String,
    pub reason: Reason,
    /// What exactly it lacks, if that is known.
    pub detail: Option<PlacementReason>,
}

/// What keeps an agent from starting or ending a task.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AgentProblem {
    #[error("agent {host} is not responding")]
    Silent { host: String },
    #[error("agent {host} reports: {report}")]
    Machine { host: String, report: String },
}

/// Why a task runs an older definition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutdatedReason {
    #[error("outdated: waiting for deployment {0}")]
    AfterDeployment(DeploymentId),
    #[error(
        "outdated: waiting for deployment {id}, which changes {first}{} first{}",
        only_if(*.has_others, " and others"),
        only_if(*.is_stopped, "; a failure has stopped it")
    )]
    AfterChange { id: DeploymentId, first: AppId, has_others: bool, is_stopped: bool },
    #[error("outdated until the canaries are promoted")]
    Canaries,
    #[error("the task is being replaced by a new one")]
    BeingReplaced,
    #[error("outdated: the deployment is stopped")]
    Stopped,
    #[error("outdated: waiting for an earlier deployment step")]
    LaterStep,
    #[error("outdated: the current definition has failed, and the next task would start with it")]
    CurrentFailed,
    #[error(
        "outdated: no deployment replaces the task, and the next task would start with the current definition"
    )]
    NoDeployment,
    #[error("outdated: deploy the app again to replace the task")]
    OtherChange,
    #[error("outdated until its agent can take a new task")]
    UntilAgentTakes,
}

/// Why a task has failed, in the words of its agent, and what the masters know about its port.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}{}", after("", .hint))]
pub struct FailureReason {
    pub host: String,
    pub message: String,
    pub hint: Option<PortHint>,
}

/// Who has the port or probably has the address on which a task could not listen, and what a person has to do.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PortHint {
    #[error(
        ", which is Gantry itself: {0} is the port of its REST API. Let the app ask for another one, or start `clusterctl dev` \
         (or that master) with another `--http`"
    )]
    Master(u16),
    #[error(
        ", probably by the app's own old task {}, which stays until a new one is healthy. {LISTEN}, or {end_first}",
        short_task(.task)
    )]
    OldTask { task: TaskId, end_first: Box<Advice> },
    #[error(", probably by task {} of the same app. {LISTEN}, or add an agent, or ask for fewer instances", short_task(.0))]
    SameApp(TaskId),
    #[error(". {LISTEN}, or stop the process that holds the address: `ss -ltunp` on {host} shows it")]
    Program { host: String },
    #[error(
        ". Gantry's load balancer may have it, which listens on 80 and 443: leave out `network_mode: host`, and use `ports` or \
         `x-routes`. `ss -ltunp` on {host} shows who holds the address"
    )]
    OfService { host: String },
    #[error(
        ": its agent keeps the port for the app's own task {}. {LISTEN}, or ask for the port with {}, and {end_first}",
        short_task(.task),
        port_definition(Some(*.port))
    )]
    KeptForApp { task: TaskId, port: u16, end_first: Box<Advice> },
    #[error(
        ": its agent keeps the port for a task of {owner}. {LISTEN}, or ask for the port on another machine with {}",
        port_definition(Some(*.port))
    )]
    KeptForOther { owner: Owner, port: u16 },
    #[error(
        ": its agent keeps the port for tasks to which it is assigned. {LISTEN}, or ask for the port with {}",
        port_definition(*.0)
    )]
    Kept(Option<u16>),
}

const LISTEN: &str = "Let its program listen on $PORT0";

fn port_definition(port: Option<u16>) -> String {
    let port = port.map_or_else(|| "...".to_owned(), |port| port.to_string());
    format!("`\"portDefinitions\": [{{\"port\": {port}}}], \"requirePorts\": true`")
}

/// Why a task of a drained agent has not moved.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum StayReason {
    #[error(
        "persistent volumes are on this agent (`clusterctl volumes` lists them, and `volumes move` moves them)"
    )]
    Volumes,
    #[error(
        "only {0} serve, and their majority needs this one. It stops when the others are healthy, or with --force"
    )]
    NeededMember(state::Majority),
    #[error("its data is on this agent. The other members can spare it, and `--deadline 0s` stops it now")]
    SpareMember,
    #[error("the agent is lost; if its machine is off, `{0}` starts the task elsewhere")]
    AgentLost(SuggestedCommand),
    #[error("it belongs to a run, which may finish here")]
    Run,
    #[error("its canaries have to be promoted first: `clusterctl promote {0}`")]
    Canaries(AppId),
    #[error("{0}")]
    NoSuccessor(PlacementReason),
    #[error("no agent takes its replacement: {0}")]
    Unplaced(PlacementReason),
    #[error("no agent takes its replacement: no other agent is connected")]
    NoOtherAgent,
    #[error("a new task has failed on {host}: {failure}")]
    NewTaskFailed { host: String, failure: String },
    #[error("it has to stop before the next one starts, and cannot be stopped now: {0}")]
    CannotEnd(AgentProblem),
    #[error(
        "it waits for agent {host}, which has another task of the app and has not responded since {since}, at most until \
         that agent is declared lost (`--agent-timeout`)"
    )]
    SilentAgent { host: String, since: Timestamp },
}

/// Why a run of a job does not go on.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RunWait {
    #[error("{reason}{}", after("; to do: ", .advice))]
    Unplaced { reason: Arc<PlacementReason>, advice: Option<Advice> },
    #[error("{}: it {shortfall}", lack_text(*.kind))]
    TaskTooLarge { kind: ResourceKind, shortfall: CapacityShortfall },
    #[error("it {0}. Ask for less, or add agents")]
    TooLarge(CapacityShortfall),
    #[error(
        "{reason}; agent {host} is lost, with data of the job: start it again. If it never comes back, `{wipe}` forgets it and \
         the data"
    )]
    DataLost { reason: Arc<PlacementReason>, host: String, wipe: SuggestedCommand },
    #[error(
        "the limits of the group {0} do not allow another run. An administrator raises them with `clusterctl policies set \
         {0}`"
    )]
    OverLimit(GroupId),
    #[error("the next attempt begins at {at}, after a failure: {failure}")]
    Retry { at: Timestamp, failure: String },
    #[error("role {role} starts when {instance} passes its health checks{}", after(": ", .failure))]
    NotHealthy { role: Arc<str>, instance: String, failure: Option<String> },
    #[error("{instance} does not pass its health checks{}", after(": ", .failure))]
    Unhealthy { instance: String, failure: Option<String> },
    #[error(
        "its constraints need agent {host}, which is {}",
        if *.is_lost { "lost" } else { "cordoned or drained" }
    )]
    NeedsAgent { host: String, is_lost: bool },
    #[error("agent {host} has not responded for {seconds} s, with {} of the run", tasks_text(*.tasks))]
    AgentSilent { host: String, seconds: u64, tasks: usize },
    #[error("agent {host} is lost, with {} of the run", tasks_text(*.tasks))]
    AgentLost { host: String, tasks: usize },
    #[error(
        "{lost}; {} when the agent is certain to have stopped what ran there (`stopAfterSeconds`), or immediately after \
         `{off}`, if that machine is off",
        if *.is_ending { "the next run of the job can begin" } else { "the run continues" }
    )]
    UntilStopped { lost: Box<Self>, is_ending: bool, off: SuggestedCommand },
    #[error(
        "{lost}; the run fails if the agent is not back by {at}, and `clusterctl stop {run}` stops it now"
    )]
    UntilExpunged { lost: Box<Self>, at: Timestamp, run: RunId },
    #[error("it runs with {size} of up to {most} instances, and has no room for more: {reason}")]
    CannotGrow { size: u32, most: u32, reason: Arc<PlacementReason> },
    #[error(
        "it runs with {size} of up to {most} instances, and grows once the free room has lasted {seconds} s"
    )]
    WillGrow { size: u32, most: u32, seconds: u32 },
    #[error("it changes its size once all instances have saved and ended")]
    Resizing,
    #[error("slow indexes wait for backup tasks: {0}")]
    NoBackupTask(Arc<PlacementReason>),
}

impl RunWait {
    /// Returns its kind, for programs.
    pub fn cause(&self) -> &'static str {
        match self {
            Self::Unplaced { reason, .. } => match **reason {
                PlacementReason::OverMaximum(_) => "QUOTA",
                PlacementReason::Awaits(_) | PlacementReason::AfterRun(_) => "DEPENDENCY",
                PlacementReason::NoAgent => "AGENT",
                _ => "RESOURCES",
            },
            Self::TaskTooLarge { .. } | Self::TooLarge(_) => "RESOURCES",
            Self::OverLimit(_) => "QUOTA",
            Self::Retry { .. } => "RETRY",
            Self::CannotGrow { .. } | Self::WillGrow { .. } | Self::Resizing | Self::NoBackupTask(_) => {
                "SPARE"
            }
            Self::NotHealthy { .. } | Self::Unhealthy { .. } => "HEALTH",
            Self::DataLost { .. }
            | Self::NeedsAgent { .. }
            | Self::AgentSilent { .. }
            | Self::AgentLost { .. }
            | Self::UntilStopped { .. }
            | Self::UntilExpunged { .. } => "AGENT",
        }
    }

    /// Whether agents were declined for too few CPUs or too little memory.
    pub fn lacks_cpus_or_memory(&self) -> bool {
        match self {
            Self::Unplaced { reason, .. } | Self::DataLost { reason, .. } => reason.lacks_cpus_or_memory(),
            Self::TaskTooLarge { kind, .. } => matches!(kind, ResourceKind::Cpus | ResourceKind::Memory),
            _ => false,
        }
    }
}

fn lack_text(kind: ResourceKind) -> &'static str {
    Reason::text(match kind {
        ResourceKind::Cpus => Reason::InsufficientCpus,
        ResourceKind::Memory => Reason::InsufficientMemory,
        ResourceKind::Disk => Reason::InsufficientDisk,
        ResourceKind::Gpus => Reason::InsufficientGpus,
    })
}

fn tasks_text(count: usize) -> String {
    if count == 1 { "a task".to_owned() } else { format!("{count} tasks") }
}
