//! The events of `/v2/events` (marathon.md section 1.9).

use base::time::Timestamp;
use serde_json::Value;

use crate::{GroupInfo, Keyword, StepInfo, TaskAddress};

objects! {
    /// An event. Its type says which of the structs of this file its other fields are.
    pub struct StreamEvent<F = Value> {
        #[serde(flatten)]
        pub fields: F,
        pub event_type: Keyword,
        pub timestamp: Timestamp,
    }

    /// The fields of the events whose types begin with `deployment_`.
    pub struct DeploymentEvent {
        /// The deployment, when it has ended.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub id: Option<String>,
        pub plan: EventPlan,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub current_step: Option<StepInfo>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
        /// Extension: the task whose failure has stopped the deployment.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub task_id: Option<String>,
        /// Extension: the host of that task.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub host: Option<String>,
    }

    /// A deployment in an event. With `plan-format=light` it lacks the apps before and after it.
    pub struct EventPlan {
        pub id: String,
        pub version: Timestamp,
        pub steps: Vec<StepInfo>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub original: Option<PlanGroup>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub target: Option<PlanGroup>,
    }

    /// The apps that a deployment changes, as a root group. marathon-python fails on a plan without it.
    pub struct PlanGroup {
        pub id: String,
        pub apps: Vec<Value>,
        pub groups: Vec<GroupInfo>,
        pub pods: [(); 0],
        pub dependencies: Vec<String>,
        pub version: Timestamp,
    }

    /// The fields of `app_terminated_event`, `unhealthy_instance_kill_event`, and the events about health checks.
    pub struct AppEvent {
        pub app_id: String,
        /// In `failed_health_check_event` the id of the instance, as in Marathon.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub task_id: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub instance_id: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub version: Option<Timestamp>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub health_check: Option<Value>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub alive: Option<bool>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub host: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub slave_id: Option<String>,
    }

    /// The fields of `status_update_event`.
    pub struct StatusUpdateEvent {
        pub slave_id: String,
        pub task_id: String,
        pub task_status: Keyword,
        pub message: String,
        pub app_id: String,
        pub host: String,
        pub ip_addresses: Vec<TaskAddress>,
        pub ports: Vec<u16>,
        pub version: Timestamp,
    }

    /// The fields of `instance_changed_event`.
    pub struct InstanceChangedEvent {
        pub instance_id: String,
        pub condition: Keyword,
        pub run_spec_id: String,
        pub agent_id: String,
        pub host: String,
        pub run_spec_version: Timestamp,
    }

    /// The fields of `instance_health_changed_event`.
    pub struct InstanceHealthEvent {
        pub instance_id: String,
        pub run_spec_id: String,
        pub healthy: Option<bool>,
        pub run_spec_version: Timestamp,
    }

    /// The fields of `unknown_instance_terminated_event`.
    pub struct UnknownInstanceEvent {
        pub instance_id: String,
        pub run_spec_id: String,
        pub condition: Keyword,
    }

    /// The fields of the events whose types begin with `pod_`.
    pub struct PodEvent {
        pub client_ip: String,
        /// The path of the request.
        pub uri: String,
    }

    /// The fields of `group_change_success`.
    pub struct GroupChangeEvent {
        pub group_id: String,
        pub version: Timestamp,
    }

    /// The fields of `event_stream_attached` and `event_stream_detached`.
    pub struct SubscriberEvent {
        pub remote_address: String,
    }

    /// The fields of `gantry_events_missed`: the entries of the log whose events a client that resumes does not get.
    pub struct MissedEvents {
        pub after: u64,
        pub up_to: u64,
    }
}

/// The types of all events but `gantry_events_missed`, which only clients get that resume.
pub const EVENT_TYPES: [&str; 24] = [
    "add_health_check_event",
    "api_post_event",
    "app_terminated_event",
    "deployment_failed",
    "deployment_info",
    "deployment_step_failure",
    "deployment_step_success",
    "deployment_success",
    "event_stream_attached",
    "event_stream_detached",
    "failed_health_check_event",
    "gantry_app_autoscaled",
    "gantry_task_evicted",
    "group_change_success",
    "health_status_changed_event",
    "instance_changed_event",
    "instance_health_changed_event",
    "pod_created_event",
    "pod_deleted_event",
    "pod_updated_event",
    "remove_health_check_event",
    "status_update_event",
    "unhealthy_instance_kill_event",
    "unknown_instance_terminated_event",
];
