//! How the cluster or an app is doing, and why.

use base::time::Timestamp;

use crate::{
    AutoscaleStatus, ContainerState, EvictionInfo, FinishedInstances, Keyword, RouteInfo, SizeSuggestion,
    UsageInfo, WaitInfo,
};

described_objects! {
    /// The size of the cluster, and its problems.
    pub struct ClusterStatus {
        /// Masters that can be reached; absent while they cannot be asked.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub masters: Option<Share>,
        /// Agents that are connected and answer.
        pub agents: Share,
        /// Wanted tasks that run on such agents.
        pub tasks: Share,
        /// Tasks that ran on agents which do not answer now, if there are any.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_silent: Option<usize>,
        /// The first 20 apps whose tasks stop when they have had no leader for some time, with that time in seconds.
        #[serde(skip_serializing_if = "std::collections::BTreeMap::is_empty")]
        pub lease_seconds: std::collections::BTreeMap<String, u64>,
        /// Only if there are volumes, or backups are on.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub backups: Option<crate::BackupSummary>,
        /// What the loss of one machine would do; absent with a single machine or without apps.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub forecast: Option<String>,
        /// Number of apps.
        pub apps: usize,
        /// Number of running deployments, stopped ones included.
        pub deployments: usize,
        pub cpus: Reserved<f64>,
        /// In MiB.
        pub mem: Reserved<u64>,
        /// Absent if no agent has GPUs.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub gpus: Option<Reserved<u64>>,
        /// The problems, worst first.
        pub problems: Vec<ProblemInfo>,
        /// Number of further problems.
        pub problems_left_out: usize,
        /// The same problems grouped by their causes, worst first.
        pub causes: Vec<CauseInfo>,
        /// Number of further causes.
        pub causes_left_out: usize,
        /// After `masters recover`: what is left to do, in order. Each sentence has its command between backticks, and its cost.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub recovery: Vec<String>,
    }

    /// A problem with those that follow from it, such as a lost machine with the apps that had tasks there.
    #[schemars(rename = "Cause")]
    pub struct CauseInfo {
        /// The worst severity of all of them.
        #[schemars(extend("enum" = ["critical", "warning", "notice"]))]
        pub severity: Keyword,
        pub problem: ProblemInfo,
        /// The problems that follow from it, worst first. One that has several causes is listed with each.
        pub affects: Vec<ProblemInfo>,
        /// Number of further ones.
        pub affects_left_out: usize,
    }

    /// How many of all work.
    #[derive(Copy, PartialEq, Eq)]
    #[schemars(inline)]
    pub struct Share {
        pub up: usize,
        pub total: usize,
    }

    /// What tasks have reserved of the capacity of the agents that are not lost.
    #[derive(Copy)]
    #[schemars(inline)]
    pub struct Reserved<T> {
        pub reserved: T,
        pub capacity: T,
    }

    /// A problem in the cluster.
    #[schemars(rename = "Problem")]
    pub struct ProblemInfo {
        #[schemars(extend("enum" = ["critical", "warning", "notice"]))]
        pub severity: Keyword,
        /// Whether the app may serve all the same: hardly any agent answers, and those with its tasks do not.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub unknown: bool,
        /// What it is about.
        #[schemars(extend("enum" = ["master", "agent", "deployment", "app", "job", "access", "channel", "route", "store", "volume"]))]
        pub kind: Keyword,
        /// The name of the master or the host, the id of the app or the job, or the host name of the route.
        pub name: String,
        /// The reason in words.
        pub reason: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub since: Option<Timestamp>,
        /// The command that says more.
        pub command: String,
    }

    /// How an app is doing.
    pub struct AppStatus {
        pub app: String,
        pub version: Timestamp,
        /// Tasks that are wanted.
        pub instances: u32,
        pub tasks_running: usize,
        /// Tasks that ran on agents which do not answer now, if there are any.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_silent: Option<usize>,
        /// The instances that have exited and stay without a task because of `restart`, if there are any.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub finished: Option<FinishedInstances>,
        /// Only for an app with a `schedule`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub scheduled_runs: Option<crate::ScheduledRunsInfo>,
        /// Absent without health checks.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_healthy: Option<usize>,
        /// Since when it serves nothing because its tasks fail, also while some run for a moment.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub down_since: Option<Timestamp>,
        /// How other tasks reach it, in a few sentences. Parts between backticks are code or pages of the documentation.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub address_notes: Vec<String>,
        /// Where other tasks reach it: its name, or the one below `app.mesos` while another app has the same, and the port if
        /// all its tasks have the same. Absent if its document mentions no port.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub address: Option<String>,
        /// Where its program has to listen for that, such as `$PORT0` or `port 8080`. Absent if a health check has shown that
        /// it does.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub assumed_port: Option<String>,
        /// The DNS name that has the ports of its tasks, if new ones get others.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub srv_record: Option<String>,
        /// Where the load balancer serves it.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub routes: Vec<RouteInfo>,
        /// Parts of its definition that probably do not do what they seem to, with what to write instead, and other apps with
        /// the same DNS name.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub warnings: Vec<String>,
        /// What a rollback has not brought back, a missing secret, the image's failing `HEALTHCHECK`, and writes that are set aside.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub task_warnings: Vec<String>,
        /// What keeps the app from running as it is defined, the most important cause first.
        pub waits: Vec<WaitInfo>,
        /// Its tasks, those with problems first.
        pub tasks: Vec<TaskStatus>,
        /// Number of further tasks.
        pub tasks_left_out: usize,
        /// Where the data of each instance is, if the app has persistent volumes.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub volumes: Vec<VolumesStatus>,
        /// The latest failures, the newest first.
        pub failures: Vec<FailureInfo>,
        /// The latest tasks that have run and have ended, also without a failure, the newest first.
        pub ended: Vec<FailureInfo>,
        /// Processes that were killed because their task had used up its memory, since the configuration last changed.
        pub memory_kills: u32,
        /// How often tasks were started again after failures, since the configuration last changed.
        pub restarts: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub deployment: Option<RunningDeployment>,
        /// The versions that are kept, the newest first.
        pub versions: Vec<VersionStatus>,
        /// The version that a rollback rolls back to.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub rollback: Option<Timestamp>,
        /// How its instances follow its load, if it has `autoscale`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub autoscale: Option<AutoscaleStatus>,
        /// A better size for its tasks, if what they use is far from what they reserve.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub suggestion: Option<SizeSuggestion>,
        /// The MiB with which placement counts each task, if the app states none and has used more than the default.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub estimated_mem: Option<u64>,
    }

    /// How a task is doing.
    pub struct TaskStatus {
        pub id: String,
        pub state: Keyword,
        pub since: Timestamp,
        pub version: Timestamp,
        /// Whether the app has changed since it was started.
        pub outdated: bool,
        pub host: String,
        /// Its ports on the machine.
        pub ports: Vec<u16>,
        pub agent_id: String,
        /// Time since the last message of its agent, if that is silent.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub agent_silent_seconds: Option<u64>,
        /// The combined result of the health checks; absent without one, and while the agent does not answer.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub healthy: Option<bool>,
        /// Whether it gets the traffic, if the app has a `primaryCheck`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub primary: Option<bool>,
        /// Why its `primaryCheck` fails, while the app has no primary.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub primary_failure: Option<String>,
        /// Its name, such as `db-1`, if the app has `members`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub member: Option<String>,
        /// How often its instance was started again, also by earlier versions of the app.
        pub restarts: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub used: Option<UsageInfo>,
        /// The ids of the devices that it has for itself.
        pub devices: Vec<String>,
        /// Its containers in the order in which they start, if it is an instance of a pod.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub containers: Vec<ContainerState>,
        /// Why the task does not run as wanted, or was started again lately.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
    }

    /// The persistent volumes of one instance.
    pub struct VolumesStatus {
        /// The latest task that has used them.
        pub task_id: String,
        /// The host name of the agent that has them.
        pub host: String,
        pub agent_id: String,
        pub container_paths: Vec<String>,
        /// The size of all of them, in MiB.
        pub size: u64,
        /// `idle` ones have no task; `released` ones are deleted with the end of the task.
        #[schemars(extend("enum" = ["used", "idle", "released"]))]
        pub state: Keyword,
        /// When they were last used.
        pub since: Timestamp,
    }

    /// A failure or another end of a task.
    #[schemars(rename = "Failure")]
    pub struct FailureInfo {
        pub task_id: String,
        /// The host name of the agent.
        pub host: String,
        pub agent_id: String,
        pub state: Keyword,
        /// The kind of failure.
        #[schemars(extend("enum" = ["ended", "memory", "unhealthy", "overdue"]))]
        pub cause: Keyword,
        /// The container that has failed, if the task has several.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub container: Option<String>,
        /// What has displaced the task, if it was evicted.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub eviction: Option<EvictionInfo>,
        /// The exit code, if the task had one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub exit_code: Option<i32>,
        /// The reason in words.
        pub reason: String,
        pub timestamp: Timestamp,
        /// The version of the app that the task ran.
        pub version: Timestamp,
    }

    /// The deployment that changes the app.
    #[schemars(inline)]
    pub struct RunningDeployment {
        pub id: String,
        pub since: Timestamp,
        pub current_step: usize,
        pub total_steps: usize,
        /// Whether a failure has stopped it.
        pub stopped: bool,
    }

    /// A version of an app.
    pub struct VersionStatus {
        pub version: Timestamp,
        pub current: bool,
        /// Whether it was fully deployed, and has worked.
        pub stable: bool,
        /// Whether it or its release has failed. A rollback passes over it.
        pub failed: bool,
        /// Whether somebody has gone back to a version before it. A rollback passes over it.
        pub rolled_back: bool,
        /// Number of tasks that it asks for.
        pub instances: u32,
        /// Tasks that run it.
        pub tasks: usize,
        /// Its image, or else its command.
        pub runs: String,
        /// The digest or the id of the image that its tasks run.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub image_digest: Option<String>,
        /// The release of its group that has made it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub release: Option<crate::ReleaseOrigin>,
        /// Fields that differ from the version before.
        pub changes: Vec<String>,
    }
}
