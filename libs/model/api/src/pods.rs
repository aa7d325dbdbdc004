//! The status of pods and their instances.

use base::time::Timestamp;
use serde_json::Value;
use spec::validation::field::reference;

use crate::{Keyword, LocalVolume};

described_objects! {
    /// A pod with its instances.
    pub struct PodStatus {
        pub id: String,
        /// The newest definition.
        #[schemars(extend("allOf" = [reference("Pod")]))]
        pub spec: Value,
        /// `STABLE` with as many stable instances as wanted, `TERMINAL` while it is being removed, and otherwise `DEGRADED`.
        pub status: Keyword,
        /// The last change of an instance; the present time if there is none.
        pub status_since: Timestamp,
        /// The latest failures, the newest first.
        pub termination_history: Vec<PodFailure>,
        pub last_updated: Timestamp,
        pub last_changed: Timestamp,
        /// Those that have an agent.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub instances: Option<Vec<PodInstanceStatus>>,
    }

    /// An instance of a pod.
    pub struct PodInstanceStatus {
        pub id: String,
        #[schemars(extend("enum" = ["PENDING", "STAGING", "STABLE", "DEGRADED", "TERMINAL"]))]
        pub status: Keyword,
        pub status_since: Timestamp,
        /// Why it is degraded.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub message: Option<String>,
        /// Always empty.
        pub conditions: Vec<ContainerCondition>,
        pub agent_hostname: String,
        pub agent_id: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub agent_region: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub agent_zone: Option<String>,
        /// `executorResources` plus the resources of the containers that have not ended.
        pub resources: PodResources,
        pub networks: Vec<PodNetworkStatus>,
        pub containers: Vec<PodContainerStatus>,
        /// The path of the version that it runs.
        pub spec_reference: String,
        pub local_volumes: Vec<LocalVolume>,
        pub last_updated: Timestamp,
        pub last_changed: Timestamp,
        pub role: String,
    }

    /// What a container or an instance reserves.
    pub struct PodResources {
        #[serde(serialize_with = "spec::app::whole_as_integer")]
        pub cpus: f64,
        /// In MiB.
        #[serde(serialize_with = "spec::app::whole_as_integer")]
        pub mem: f64,
        /// In MiB.
        #[serde(serialize_with = "spec::app::whole_as_integer")]
        pub disk: f64,
        pub gpus: u32,
    }

    /// The addresses of an instance.
    #[schemars(inline)]
    pub struct PodNetworkStatus {
        #[serde(skip_serializing_if = "Option::is_none")]
        pub name: Option<String>,
        pub addresses: Vec<String>,
    }

    /// A container of an instance.
    pub struct PodContainerStatus {
        pub name: String,
        /// Such as `TASK_RUNNING`.
        pub status: Keyword,
        pub status_since: Timestamp,
        /// Its health, if it has a check and has run.
        pub conditions: Vec<ContainerCondition>,
        /// The task id under which its logs are read.
        pub container_id: String,
        /// Empty once it has ended.
        pub endpoints: Vec<EndpointStatus>,
        /// Absent once it has ended.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub resources: Option<PodResources>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub termination: Option<ContainerTermination>,
        pub last_updated: Timestamp,
        pub last_changed: Timestamp,
    }

    /// The health of a container.
    pub struct ContainerCondition {
        /// Always `healthy`.
        pub name: Keyword,
        /// `true` or `false`, as text.
        pub value: String,
        /// `health-unreported-by-mesos` until the first result, then `health-reported-by-mesos`.
        pub reason: Keyword,
        pub last_changed: Timestamp,
        pub last_updated: Timestamp,
    }

    /// An endpoint of a container.
    #[schemars(inline)]
    pub struct EndpointStatus {
        pub name: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub allocated_host_port: Option<u16>,
        /// The result of the health check that uses it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub healthy: Option<bool>,
    }

    /// How a container has ended.
    #[schemars(inline)]
    pub struct ContainerTermination {
        pub exit_code: i32,
    }

    /// The failure of an instance.
    pub struct PodFailure {
        #[serde(rename = "instanceID")]
        pub instance_id: String,
        /// The same as `terminatedAt`: the masters do not keep the time of the start.
        pub started_at: Timestamp,
        pub terminated_at: Timestamp,
        /// The reason.
        pub message: String,
        /// The container that has failed; all of them if the cause was not one container.
        pub containers: Vec<EndedContainer>,
    }

    /// A container of an instance that has failed.
    #[schemars(inline)]
    pub struct EndedContainer {
        /// The task id under which its logs are read.
        pub container_id: String,
        /// The state in which the instance has ended.
        pub last_known_state: Keyword,
    }

    /// An instance that is being killed.
    pub struct KilledInstance {
        pub instance_id: String,
        pub state: KilledInstanceState,
        pub agent_info: InstanceAgent,
        /// The version of the pod that it runs.
        pub run_spec_version: Timestamp,
        /// As in the `scheduling` of the pod.
        #[schemars(extend("type" = ["object", "string"]))]
        pub unreachable_strategy: Value,
    }

    /// What an instance was doing when the request arrived.
    #[schemars(inline)]
    pub struct KilledInstanceState {
        /// Such as `Running`.
        pub condition: Keyword,
        pub since: Timestamp,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub active_since: Option<Timestamp>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub healthy: Option<bool>,
        #[schemars(extend("enum" = ["Running", "Stopped", "Decommissioned"]))]
        pub goal: Keyword,
    }

    /// The agent of an instance.
    #[schemars(inline)]
    pub struct InstanceAgent {
        pub host: String,
        pub agent_id: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub region: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub zone: Option<String>,
        /// Always empty.
        pub attributes: [(); 0],
    }
}
