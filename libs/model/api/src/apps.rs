//! Apps and groups (marathon.md sections 1.1 and 1.4).

use base::time::Timestamp;
use serde_json::Value;
use spec::App;
use spec::validation::field::reference;

use crate::{FailureInfo, Keyword, PodStatus, ReadinessResult, TaskInfo};

described_objects! {
    /// An app with the parts that `embed` asks for.
    #[schemars(extend("allOf" = [reference("App")]))]
    pub struct AppInfo<A = Value> {
        #[serde(flatten)]
        #[schemars(skip)]
        pub definition: A,
        /// Tasks that are being started.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_staged: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_running: Option<u64>,
        /// Tasks whose health checks succeed, also those that are being ended or are on silent agents.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_healthy: Option<u64>,
        /// Tasks with a health check that fails.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_unhealthy: Option<u64>,
        /// Extension: tasks that are wanted, run and pass their checks; 0 while the app is down because its tasks fail.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_serving: Option<usize>,
        /// Extension: running tasks on agents that do not answer, if there are any.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_silent: Option<usize>,
        /// Extension: tasks that run an earlier definition.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_outdated: Option<u32>,
        /// Extension: agents that cannot take a task of the current definition, once a `perAgent` app is deployed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub agents_without_room: Option<u32>,
        /// Extension: what serves, if not the current definition; beside canaries, what the other tasks run.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub serves: Option<ServingDefinition>,
        /// Extension: whether as many tasks as wanted have run the current definition well for `minHealthySeconds`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub proven: Option<bool>,
        /// Extension: how often tasks were started again after a failure.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub restarts: Option<u32>,
        /// Extension: the instances that have exited and stay without a task because of `restart`, if there are any.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub finished: Option<FinishedInstances>,
        /// Extension: how the runs of an app with a `schedule` stand.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub scheduled_runs: Option<ScheduledRunsInfo>,
        /// Extension: the last failure of any kind.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_failure: Option<FailureInfo>,
        /// The deployment that changes the app.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub deployments: Option<Vec<DeploymentRef>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_task_failure: Option<LastTaskFailure>,
        /// The latest results of readiness checks, while a deployment waits for them.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub readiness_check_results: Option<Vec<ReadinessResult>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub task_stats: Option<TaskStatsByVersion>,
        /// The same as `taskStats`, under the key that Marathon writes since 1.5.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks_stats: Option<TaskStatsByVersion>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks: Option<Vec<TaskInfo>>,
    }

    /// The instances of an app that are not started again.
    pub struct FinishedInstances {
        /// Those whose task has exited with 0.
        pub succeeded: u32,
        pub failed: u32,
    }

    /// The runs of an app with a `schedule`.
    pub struct ScheduledRunsInfo {
        /// The next planned start; `null` while the app has no instances.
        pub next_at: Option<Timestamp>,
        /// Since when a run is under way.
        pub due_since: Option<Timestamp>,
        /// When the last run ended.
        pub ended_at: Option<Timestamp>,
        /// Whether that run has failed.
        pub failed: bool,
    }

    /// A list of apps.
    pub struct AppList<A: Default = Value> {
        #[schemars(with = "Vec<AppInfo>")]
        pub apps: Vec<AppInfo<A>>,
    }

    /// One app.
    pub struct OneApp<A: Default = Value> {
        #[schemars(with = "AppInfo")]
        pub app: AppInfo<A>,
    }

    /// All apps below a group.
    pub struct AppsBelow<A: Default = Value> {
        #[serde(rename = "*")]
        #[schemars(with = "Vec<AppInfo>")]
        pub apps: Vec<AppInfo<A>>,
    }

    /// The versions of an app that are kept.
    #[schemars(rename = "Versions")]
    pub struct VersionList {
        pub versions: Vec<Timestamp>,
    }

    /// What the tasks of a definition run, and what each of them reserves.
    pub struct ServingDefinition {
        /// Its image, or else its command.
        pub runs: String,
        #[serde(serialize_with = "spec::app::whole_as_integer")]
        pub cpus: f64,
        /// In MiB.
        #[serde(serialize_with = "spec::app::whole_as_integer")]
        pub mem: f64,
    }

    /// Names a deployment.
    pub struct DeploymentRef {
        pub id: String,
    }

    /// The last task of an app that has failed.
    #[schemars(rename = "TaskFailure")]
    pub struct LastTaskFailure {
        pub app_id: String,
        /// The host name of the agent.
        pub host: String,
        /// The reason.
        pub message: String,
        pub state: Keyword,
        pub task_id: String,
        pub timestamp: Timestamp,
        /// The version of the app that the task ran.
        pub version: Timestamp,
        /// The id of the agent.
        pub slave_id: String,
    }

    /// Statistics of tasks by the version that they were started from. A group without tasks is left out.
    #[schemars(rename = "TaskStats")]
    pub struct TaskStatsByVersion {
        #[serde(skip_serializing_if = "Option::is_none")]
        pub started_after_last_scaling: Option<TaskGroupStats>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub with_latest_config: Option<TaskGroupStats>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub with_outdated_config: Option<TaskGroupStats>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub total_summary: Option<TaskGroupStats>,
    }

    /// The statistics of one group of tasks.
    pub struct TaskGroupStats {
        pub stats: TaskStatsBody,
    }

    /// How many tasks there are, and for how long they have run.
    #[schemars(inline)]
    pub struct TaskStatsBody {
        pub counts: TaskStatsCounts,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub life_time: Option<LifeTime>,
    }

    /// Numbers of tasks by condition and health. Instances that wait for an agent are not counted.
    #[derive(Copy)]
    #[schemars(inline)]
    pub struct TaskStatsCounts {
        pub staged: u64,
        pub running: u64,
        pub healthy: u64,
        pub unhealthy: u64,
    }

    /// For how long tasks have run.
    #[derive(PartialEq)]
    #[schemars(inline)]
    pub struct LifeTime {
        pub average_seconds: f64,
        pub median_seconds: f64,
    }

    /// A group of apps.
    #[schemars(rename = "Group")]
    pub struct GroupInfo {
        /// The path of the group.
        pub id: String,
        /// The apps directly in the group.
        pub apps: Vec<AppInfo>,
        /// The pods directly in the group.
        pub pods: Vec<PodStatus>,
        /// The groups directly in the group.
        pub groups: Vec<GroupInfo>,
        /// What has to run before this group.
        pub dependencies: Vec<String>,
        /// The time of the last change.
        pub version: Timestamp,
        /// Whether all apps in it must have its name as their role.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub enforce_role: Option<bool>,
    }

    /// A group as it is sent to the masters.
    #[schemars(rename = "GroupDocument")]
    pub struct GroupChange {
        /// The path of the group; relative to the group around it, or to the one in the address.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub id: Option<String>,
        /// The apps directly in the group. Others are removed, unless the field is missing.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(with = "Option<Vec<App>>")]
        pub apps: Option<Vec<Value>>,
        /// The groups directly in the group, in the same way.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub groups: Option<Vec<GroupChange>>,
        /// Groups whose apps start first.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub dependencies: Option<Vec<String>>,
        /// Only at the top: all apps in the group must have its name as their `role`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub enforce_role: Option<bool>,
        /// On its own: multiplies the instances of all apps in the group.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub scale_by: Option<f64>,
        /// On its own: the version to roll back to.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub version: Option<Timestamp>,
    }

    /// Says whether all apps in a group must have its name as their role.
    pub struct GroupRole {
        /// Whether they must; `false` without it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub enforce_role: Option<bool>,
    }
}

/// An app as clients read it.
pub type ListedApp = AppInfo<AppOutline>;

objects! {
    /// The fields of an app's definition that clients show or wait for.
    pub struct AppOutline {
        pub id: String,
        pub version: Option<Timestamp>,
        pub version_info: OutlineVersions,
        pub instances: u64,
        pub cpus: Option<serde_json::Number>,
        pub mem: Option<serde_json::Number>,
        pub cmd: Option<String>,
        pub args: Option<Vec<String>>,
        pub container: Value,
        pub health_checks: Vec<Value>,
        pub upgrade_strategy: OutlineStrategy,
        pub per_agent: bool,
        pub priority: i32,
        /// The containers and volumes, if it is a pod.
        pub pod: Value,
    }

    pub struct OutlineVersions {
        pub last_config_change_at: Option<Timestamp>,
    }

    pub struct OutlineStrategy {
        pub min_healthy_seconds: Option<u64>,
    }
}
