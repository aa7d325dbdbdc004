//! Agents: their capacity, what is reserved of it, and what is used.

use std::collections::BTreeMap;

use base::time::Timestamp;

use crate::Keyword;

described_objects! {
    /// A list of agents.
    pub struct AgentList {
        pub agents: Vec<AgentDetails>,
    }

    /// The next step in spreading tasks over the agents.
    pub struct RebalanceStep {
        /// The first app that a restart would spread better, without downtime; `null` if there is none.
        pub restart: Option<String>,
        /// The apps before it that a restart would spread better, each with the reason why requests might fail.
        pub skipped: BTreeMap<String, String>,
    }

    /// One agent.
    pub struct OneAgent {
        pub agent: AgentDetails,
    }

    /// An agent.
    #[schemars(rename = "Agent")]
    pub struct AgentDetails {
        pub id: String,
        pub hostname: String,
        pub ip: String,
        #[schemars(extend("enum" = ["connected", "lost"]))]
        pub presence: Keyword,
        pub since: Timestamp,
        pub scheduling: SchedulingInfo,
        /// Time since its last message, if it is silent.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub silent_seconds: Option<u64>,
        /// What keeps new tasks away.
        pub conditions: Vec<ConditionInfo>,
        pub capacity: ResourceAmounts,
        pub reserved: ResourceAmounts,
        pub free: ResourceAmounts,
        /// What the machine uses; absent until the agent has reported it to this leader.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub used: Option<UsageInfo>,
        /// Ports for tasks.
        pub ports: Vec<PortRange>,
        /// Further ports, for apps that ask for them by number.
        pub fixed_ports: Vec<PortRange>,
        pub devices: Vec<DeviceInfo>,
        pub attributes: BTreeMap<String, String>,
        /// Only apps that accept this role get onto the agent; `*` takes all.
        pub role: String,
        pub runtimes: RuntimesInfo,
        /// Days until its certificate ends; absent without TLS.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub certificate_days_left: Option<u64>,
        pub task_count: usize,
        /// While it is drained: how many of the uploads that it holds have yet to be copied to other agents. Absent if none.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub uploads_to_copy: Option<usize>,
        /// With `embed=tasks`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tasks: Option<Vec<AgentTask>>,
        pub version: String,
    }

    /// Whether the agent gets new tasks and keeps those that it has.
    #[schemars(inline)]
    pub struct SchedulingInfo {
        #[schemars(extend("enum" = ["eligible", "cordoned", "draining", "drained"]))]
        pub state: Keyword,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub since: Option<Timestamp>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub deadline: Option<Timestamp>,
    }

    /// Something that keeps new tasks away from an agent.
    #[schemars(inline)]
    pub struct ConditionInfo {
        /// `refused` if the leader refuses the agent, else the kind of problem that its machine has.
        #[schemars(extend("enum" = ["refused", "docker", "disk", "memory", "processes", "dns", "network", "firewall", "limits", "logs"]))]
        pub r#type: Keyword,
        pub message: String,
    }

    /// Amounts of resources.
    #[derive(Copy)]
    #[schemars(rename = "Resources")]
    pub struct ResourceAmounts {
        pub cpus: f64,
        /// In MiB.
        pub mem: u64,
        /// In MiB.
        pub disk: u64,
        pub gpus: u64,
    }

    /// What a machine or a task uses.
    #[derive(Copy)]
    #[schemars(rename = "Usage")]
    pub struct UsageInfo {
        pub cpus: f64,
        pub mem_bytes: u64,
        /// When it was measured.
        pub at: Timestamp,
    }

    /// Ports from `begin` to `end`, both included.
    pub struct PortRange {
        pub begin: u16,
        pub end: u16,
    }

    /// A device, such as a GPU.
    #[schemars(inline)]
    pub struct DeviceInfo {
        /// `gpu`, or the name by which apps ask for the device.
        pub kind: String,
        /// The UUID of a GPU, or the path of a device node.
        pub id: String,
        #[serde(skip_serializing_if = "String::is_empty")]
        pub model: String,
        /// The task that has it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub task: Option<String>,
    }

    /// Which kinds of tasks the agent can run, with the reason for each kind that it cannot run.
    #[schemars(inline)]
    pub struct RuntimesInfo {
        /// Whether it can run containers.
        pub docker: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub docker_reason: Option<String>,
        /// Whether it can run processes.
        pub process: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub process_reason: Option<String>,
        /// Whether its tasks are simulated.
        pub hollow: bool,
    }

    /// A task on an agent.
    pub struct AgentTask {
        pub id: String,
        /// For the task of a run, the id of its definition.
        pub app_id: String,
        pub state: Keyword,
        /// Why a task of a drained agent is still there; absent while its replacement starts.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub stays_because: Option<String>,
        /// Whether it stays beyond the deadline, since the members of its app need it for their majority.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub keeps_majority: bool,
        pub reserved: ResourceAmounts,
        pub ports: Vec<u16>,
        pub devices: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub used: Option<UsageInfo>,
    }
}
