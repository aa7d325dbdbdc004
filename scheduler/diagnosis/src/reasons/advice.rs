//! What a person has to do to end a wait. `waits::advice` decides which of these applies.

use base::ids::{AppId, DeploymentId, GroupId, TaskId};
use base::time::Timestamp;
use spec::task::image_pull::PullFailure;
use spec::task::port_conflict::strategy_to_end_first;
use state::feasibility::ResourceKind;

use super::{SuggestedCommand, only_if};

/// What a person has to do.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Advice {
    #[error("{0}; {1}")]
    Both(Box<Self>, Box<Self>),
    #[error("{0}, or {1}")]
    Either(Box<Self>, Box<Self>),

    #[error("deploy a corrected definition")]
    CorrectDefinition,
    #[error("deploy the app again to try the current definition")]
    DeployAgain,
    #[error("{0}")]
    Cancel(CancelAdvice),
    #[error("{cancel}, `clusterctl deployments retry {}` tries again", .cancel.id)]
    CancelOrRetry { cancel: CancelAdvice },
    #[error("`clusterctl promote {0}` replaces the old tasks, {1}")]
    Promote(AppId, CancelAdvice),
    #[error(
        "remove what blocks the rollback, and the app rolls back automatically; `clusterctl deployments retry {0}` tries \
         the new definition again"
    )]
    AllowRevert(DeploymentId),
    #[error("`clusterctl rollback {0} {1}` rolls back to the last version that worked")]
    RollBack(AppId, Timestamp),
    #[error("`clusterctl remove {0}` removes the app")]
    RemoveApp(AppId),
    #[error("`clusterctl deployments cancel {0} --force` cancels the deployment and keeps its apps")]
    EndDeployment(DeploymentId),
    #[error("`clusterctl deployments cancel {0}` rolls the change back")]
    TakeBack(DeploymentId),

    #[error("request fewer resources, or add a larger agent")]
    LargerAgent,
    #[error("request fewer resources")]
    AskForLess,
    #[error("start an agent")]
    StartAgent,
    #[error("make an agent available again: `clusterctl agents` shows why each is unavailable")]
    RestoreAgent,
    #[error(
        "install and start Docker on an agent's machine, which the agent notices by itself, or run the command without an image"
    )]
    StartDocker,
    #[error("change the app's placement requirements, or add an agent that meets them")]
    ChangeRequirements,
    #[error(
        "make the agent that has the data available again. If its machine is gone, `clusterctl volumes` lists any mirror or other \
         copy to continue with, and `clusterctl backups` the last backup. `kill --wipe` goes on without the data"
    )]
    RestoreData,
    #[error("let agents take tasks again: `clusterctl agents` shows why they take none")]
    OpenAgents,
    #[error("request fewer resources, add an agent, or scale another app down")]
    MakeRoom,
    #[error("request fewer resources, free up capacity on these agents, or leave them out with a constraint")]
    MakeRoomThere,
    #[error("give it a higher `priority` than the work in its way")]
    RaisePriority,
    /// `fits_alone`: it would be within the maximum if the group ran nothing else.
    #[error(
        "{}, or have an administrator raise the quota: `clusterctl quotas set {group}{}`",
        if *.fits_alone { "let other tasks of the group finish, stop some" } else { "ask for less" },
        maximum_flags(.kinds)
    )]
    RaiseMaximum { group: GroupId, kinds: Vec<ResourceKind>, fits_alone: bool },
    #[error("{advice}, such as {app}: `clusterctl scale {app} {kept}`")]
    ScaleDown { advice: Box<Self>, app: AppId, kept: u32 },
    #[error("`{command}` lets {host} take the task; otherwise {otherwise}")]
    Resume { command: SuggestedCommand, host: String, otherwise: Box<Self> },
    #[error("`{0}` keeps the task where it is")]
    KeepTask(SuggestedCommand),
    /// With the share of the instances that stays.
    #[error("deploy the app with {}, which stops an old task first", strategy_to_end_first(.0))]
    EndOldFirst(&'static str),

    #[error("free the port, or request another one")]
    FreePort,
    #[error("add an agent, ask for fewer instances, or for any port (`hostPort` 0, or no `requirePorts`)")]
    AnyPort,
    #[error(
        "allow it on an agent: add `fixed-ports = {0}` to /etc/gantry/agent.conf, and run `systemctl restart gantry-agent`; without \
         a service, pass `--fixed-ports {0}`. Or request another port"
    )]
    AllowPort(u16),
    #[error("request another host port")]
    OtherHostPort,
    #[error("stop the process that holds the host port (`ss -ltunp` shows it), or request another one")]
    EndPortHolder,
    /// With Docker alone each container has all ports for itself, so people look for the fault in the image.
    #[error(
        "if its log says \"Address already in use\" or \"Operation not permitted\", give it `networks` and `portMappings`, \
         without which its containers share the ports of their machine"
    )]
    SharedPorts,

    #[error(
        "fix the machines that did not start its tasks: `clusterctl agents` shows what is wrong with them"
    )]
    MendMachines,
    #[error("{}", pull_advice(*.failure, .host))]
    MendPull { failure: PullFailure, host: String },
    #[error("{}", login_advice(*.failure, .registry))]
    LogIn { failure: PullFailure, registry: String },
    #[error(
        "build its image or program for the architecture of {host} (`docker build --platform`), or add a constraint for other \
         machines; a script needs `#!` in its first line"
    )]
    OtherArchitecture { host: String },
    #[error("raise `mem`, which is {0} MiB now, or reduce the app's memory use")]
    RaiseMemory(f64),
    #[error(
        "keep the command running; if it is meant to exit, run it as a job instead: `clusterctl run -- COMMAND`, or `{}` \
         with a job document",
        SuggestedCommand::RunJob
    )]
    KeepRunning,
    #[error("if the service is meant to exit, give it `restart: on-failure`")]
    LetServiceExit,
    #[error(
        "set `\"restartTogether\": true` in the scheduler, the servers and the workers, since ps-lite takes no replacement for one of \
         them"
    )]
    RestartTogether,
    #[error("fix the app (see its recent failures)")]
    MendShownApp,
    #[error("fix the app: `clusterctl status {0}` shows its failures and their logs")]
    MendApp(AppId),
    #[error("fix the container {name}: `clusterctl logs {app} --container {name}` shows its output")]
    MendContainer { app: AppId, name: String },
    #[error("unless the app is still starting, correct the port shown in the reason")]
    CorrectCheckedPort,
    #[error("{}correct the health check, or fix the app", only_if(*.may_start, "unless the app is still starting, "))]
    CorrectHealthCheck { may_start: bool },
    #[error("correct the readiness check, or fix the app")]
    CorrectReadinessCheck,
    #[error("check the tasks and their agents")]
    LookAtShownTasks,
    #[error("check the tasks and their agents: `clusterctl status {0}`")]
    LookAtTasks(AppId),

    #[error(
        "start the agent again with its data directory. If its machine is gone, `clusterctl volumes` lists any mirror or other copy, and \
         `clusterctl volumes restore {0} FILE --to HOST` continues with a backup. `clusterctl kill --wipe {0}` starts the task \
         elsewhere without the data"
    )]
    RestartAgent(TaskId),
    #[error(
        "the agent was revoked and cannot come back: copy the data from its disk if you need it. Then `clusterctl kill --wipe \
         {0}` starts the task elsewhere without it"
    )]
    CopyData(TaskId),
    #[error(
        "start the agent again with its data directory. If its machine is gone, `clusterctl volumes` lists any mirror or other copy, \
         `clusterctl volumes restore {0} FILE --to HOST` continues with a backup, and `clusterctl agents remove HOST --wipe` with \
         empty volumes"
    )]
    SharedData(String),
    #[error(
        "start the agent again with its data directory. If its machine is gone, `clusterctl volumes` lists any mirror or other copy, \
         and `clusterctl backups restore {0} --to HOST` restores the last backup"
    )]
    RestoreBackup(String),
    #[error("start the agent again with its data directory. If its machine is gone, switch it off. Then {0}")]
    Recover(Box<super::Recovery>),
    #[error("follow the restore of its data with `clusterctl backups`")]
    AwaitRestore,
    #[error(
        "the other members have its data. Start the machine again, or have the member rebuilt: `clusterctl machines replace {0} ssh://HOST`"
    )]
    RebuildMember(String),
    #[error(
        "start the machine again, since the other members are no majority. If it is gone, `clusterctl machines replace {0} \
         ssh://HOST` says what it costs to go on from them"
    )]
    RebuildFromMinority(String),
    #[error("check {part} on {host}: the data of the task is on this machine")]
    LookAtMachine { part: &'static str, host: String },
    #[error(
        "`{command}` starts the tasks of this agent elsewhere that can move; the old ones may keep running until {part} \
         responds"
    )]
    Drain { command: SuggestedCommand, part: &'static str },
    #[error("check {part}, or switch the machine off: then `{command}` starts its tasks elsewhere")]
    SwitchOff { command: SuggestedCommand, part: &'static str },
    #[error("fix Docker there: `systemctl status docker` shows what is wrong")]
    MendDocker,
    #[error("free some space there or, if the disk is slow, stop what keeps it busy")]
    FreeDisk,
    #[error("fix the disk: `dmesg` on the machine shows what is wrong")]
    MendDisk,
    #[error("scale down what uses the most there: `clusterctl top` shows it")]
    FreeMemory,
    #[error("stop what runs the most processes, or raise `kernel.pid_max` and `kernel.threads-max` there")]
    FreeProcesses,
}

impl Advice {
    pub(crate) fn and(self, next: impl Into<Option<Self>>) -> Self {
        next.into().into_iter().fold(self, |first, next| Self::Both(first.into(), next.into()))
    }

    pub(crate) fn or(self, other: Self) -> Self {
        Self::Either(self.into(), other.into())
    }

    /// Returns the commands in it for which the web UI has a page.
    pub fn commands(&self) -> Vec<&SuggestedCommand> {
        match self {
            Self::Both(first, second) | Self::Either(first, second) => {
                [first.commands(), second.commands()].concat()
            }
            Self::Resume { command, .. }
            | Self::KeepTask(command)
            | Self::Drain { command, .. }
            | Self::SwitchOff { command, .. } => vec![command],
            Self::KeepRunning => vec![&SuggestedCommand::RunJob],
            _ => Vec::new(),
        }
    }
}

/// How a deployment is cancelled, and what happens then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`clusterctl deployments cancel {id}` rolls back{}", only_if(*.removes_apps, " and removes the apps that were new"))]
pub struct CancelAdvice {
    pub id: DeploymentId,
    pub removes_apps: bool,
}

fn maximum_flags(kinds: &[ResourceKind]) -> String {
    kinds.iter().map(|kind| [" --max-", kind.field(), " N"].concat()).collect()
}

fn login_advice(failure: PullFailure, registry: &str) -> String {
    let login = format!(
        "give the cluster a login, or renew the one that it has: `clusterctl images login {registry}`"
    );
    match failure {
        PullFailure::RateLimit => format!("wait until the registry takes pulls again, or {login}"),
        PullFailure::Refused => {
            format!("wait if the registry's message means a rate limit or an outage; otherwise {login}")
        }
        _ => format!("correct the name of the image, or {login}"),
    }
}

fn pull_advice(failure: PullFailure, host: &str) -> String {
    match failure {
        PullFailure::Login | PullFailure::RateLimit | PullFailure::Refused => login_advice(failure, "REGISTRY"),
        PullFailure::RegistryError => "fix the registry, or wait until it works again".to_owned(),
        PullFailure::Connection => format!(
            "let the machines reach the registry, which needs DNS and a network: `docker pull` on {host} shows whether they \
             do; or correct the name of the image"
        ),
        PullFailure::Other => {
            "correct the name of the image, or push it to a registry from which the agents can pull it; for a local build: \
             `clusterctl images push IMAGE`, and deploy again"
                .to_owned()
        }
    }
}
