//! Tasks of apps (marathon.md section 1.2).

use base::time::Timestamp;

use crate::Keyword;

described_objects! {
    /// A task of an app. When it is inactive, it has no times, no version and no ports.
    #[schemars(rename = "Task")]
    pub struct TaskInfo {
        /// Extension: time since the last message of its agent, if that is silent.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub agent_silent_seconds: Option<u64>,
        pub app_id: String,
        /// Extension: its containers in the order in which they start, if it is an instance of a pod.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub containers: Vec<ContainerState>,
        /// Extension: the ids of the devices that it has for itself.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub devices: Vec<String>,
        pub health_check_results: Vec<HealthResult>,
        /// Where clients reach it: the host name of its agent, or the address if the agent has `--advertise-ip`.
        pub host: String,
        pub id: String,
        pub ip_addresses: Vec<TaskAddress>,
        pub local_volumes: Vec<LocalVolume>,
        /// Extension: the name of its machine, if `host` is not that.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub machine: Option<String>,
        /// Extension: the number of its instance, if the app is `indexed`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub index: Option<u32>,
        /// Extension: whether the app has changed since it was started.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub outdated: Option<bool>,
        /// Its ports on the machine.
        pub ports: Vec<u16>,
        /// Extension: whether it gets the traffic, if the app has a `primaryCheck`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub primary: Option<bool>,
        /// Extension: why its `primaryCheck` fails, while the app has no primary.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub primary_failure: Option<String>,
        /// Extension: its name, such as `db-1`, if the app has `members`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub member: Option<String>,
        /// Extension: why the task does not run as wanted, or was started again lately.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
        /// The attribute `region` of its agent.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub region: Option<String>,
        /// Extension: its restarts in place, once its container has exited or was asked to.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub restarts: Option<RestartInfo>,
        /// The role of its app.
        pub role: String,
        /// Only filled in by `/v2/tasks`.
        pub service_ports: Vec<u16>,
        /// The id of its agent.
        pub slave_id: String,
        /// When it was placed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub staged_at: Option<Timestamp>,
        /// When it began to run.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub started_at: Option<Timestamp>,
        /// Such as `TASK_RUNNING`.
        pub state: Keyword,
        /// The version of the app that it runs.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub version: Option<Timestamp>,
        /// The attribute `zone` of its agent.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub zone: Option<String>,
    }

    /// The restarts of a task with `restartInPlace`.
    pub struct RestartInfo {
        pub stage: spec::wire::RestartStage,
        /// Exits that nobody asked for.
        pub crashes: u32,
        /// Starts after the first one.
        pub starts: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_exit_code: Option<i32>,
        /// How the container last exited, or why it does not start.
        pub last_exit: String,
    }

    /// One container of a task that has several.
    pub struct ContainerState {
        pub name: String,
        /// Such as `TASK_RUNNING`; `TASK_STAGING` until its turn has come.
        pub state: Keyword,
        /// Its exit code, once it has one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub exit_code: Option<i32>,
    }

    /// The result of one health check of a task.
    pub struct HealthResult {
        /// Whether the last check has succeeded.
        pub alive: bool,
        /// Failures since the last success.
        pub consecutive_failures: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub first_success: Option<Timestamp>,
        pub instance_id: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_failure: Option<Timestamp>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_failure_cause: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_success: Option<Timestamp>,
    }

    /// The latest result of one readiness check of a task.
    pub struct ReadinessResult {
        /// The name of the check.
        pub name: String,
        pub task_id: String,
        pub ready: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_response: Option<ReadinessResponse>,
    }

    /// What the task has answered.
    #[schemars(inline)]
    pub struct ReadinessResponse {
        pub status: u16,
        pub content_type: String,
        pub body: String,
    }

    /// An IP address of a task.
    pub struct TaskAddress {
        pub ip_address: String,
        #[schemars(extend("enum" = ["IPv4", "IPv6"]))]
        pub protocol: Keyword,
    }

    /// A persistent volume of a task.
    pub struct LocalVolume {
        pub container_path: String,
        /// The id of the volume.
        pub persistence_id: String,
        /// Its app.
        pub run_spec_id: String,
        /// Its instance.
        pub uuid: String,
    }

    /// A list of tasks.
    pub struct TaskList {
        pub tasks: Vec<TaskInfo>,
    }

    /// The tasks that a request is about.
    pub struct TaskIds {
        pub ids: Vec<String>,
    }

    /// The ids of the tasks that a short id stands for.
    pub struct FoundTasks {
        pub tasks: Vec<String>,
    }

    /// The tasks that are being killed, or the deployment that does so.
    pub struct KilledTasks {
        /// The task, if one was named in the path.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub task: Option<TaskInfo>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks: Option<Vec<TaskInfo>>,
        /// With `scale`: the new version of the apps.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub version: Option<Timestamp>,
        /// With `scale`: the deployment that carries out the change.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub deployment_id: Option<String>,
    }
}

impl TaskInfo {
    /// Returns the name by which people know its machine.
    pub fn machine_name(&self) -> &str {
        self.machine.as_ref().unwrap_or(&self.host)
    }
}
