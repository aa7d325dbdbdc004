//! Marathon's `Task` (marathon.md section 1.2), and the names of conditions and task states.

use std::net::IpAddr;
use std::sync::Arc;

use diagnosis::waits::{task_reason, with_machine_problem};
use serde::Serialize;
use spec::devices::DeviceId;
use spec::ids::{AgentId, AppId, InstanceId, TaskId};
use spec::protocol::{HealthReport, TaskState};
use spec::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::{Agent, Condition, State, Task};
use uuid::Uuid;
use views::lookup::{self, agent_hostname};

use crate::responses::json_stream::{self, JsonParts};
use crate::responses::query::FieldSet;

/// One task. When it is inactive, `startedAt`, `stagedAt` and `version` are left out and the ports are empty.
/// Fields that Marathon does not have are `None` unless they are asked for.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TaskJson<'s> {
    /// Time without a message from the agent; absent while it sends its heartbeats.
    #[serde(skip_serializing_if = "Option::is_none")]
    agent_silent_seconds: Option<u64>,
    app_id: &'s AppId,
    /// The devices of its agent that the task has for itself; absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    devices: Option<&'s [DeviceId]>,
    health_check_results: Vec<HealthResult<'s>>,
    host: &'s str,
    id: &'s TaskId,
    ip_addresses: Vec<IpAddressJson>,
    local_volumes: Vec<LocalVolume<'s>>,
    /// The number of the instance, if the app gives them numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u32>,
    /// Whether the task was started from an older definition than the current one.
    #[serde(skip_serializing_if = "Option::is_none")]
    outdated: Option<bool>,
    ports: &'s [u16],
    /// Why the task does not run as wanted, or was started again lately.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<&'s str>,
    role: &'s str,
    service_ports: Vec<u16>,
    slave_id: &'s AgentId,
    #[serde(skip_serializing_if = "Option::is_none")]
    staged_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    started_at: Option<Timestamp>,
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<&'s str>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct HealthResult<'s> {
    alive: bool,
    consecutive_failures: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_success: Option<Timestamp>,
    instance_id: &'s InstanceId,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failure: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failure_cause: Option<&'s str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_success: Option<Timestamp>,
}

/// A persistent volume of a task.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct LocalVolume<'s> {
    container_path: &'s str,
    persistence_id: String,
    run_spec_id: &'s AppId,
    uuid: Uuid,
}

/// An IP address with its family.
#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct IpAddressJson {
    ip_address: IpAddr,
    protocol: &'static str,
}

impl<'s> TaskJson<'s> {
    /// Builds the JSON of a task without service ports, which only `/v2/tasks` has.
    pub fn of(state: &'s State, task: &'s Task, fields: FieldSet) -> Self {
        let agent = state.agents.get(&task.agent).map(AsRef::as_ref);
        let is_outdated = || state.apps.get(&task.app.id).is_some_and(|entry| task.is_outdated(&entry.app));
        let active = task.condition != Condition::UnreachableInactive;
        Self {
            agent_silent_seconds: None,
            app_id: &task.app.id,
            devices: fields.extension(|| &*task.devices).filter(|devices| !devices.is_empty()),
            health_check_results: task.health.iter().map(|report| health(task, report)).collect(),
            host: agent_hostname(agent, &task.agent),
            id: &task.id,
            ip_addresses: ip_addresses(task, agent),
            local_volumes: local_volumes(task),
            index: fields.extension(|| Some(task.identity.as_ref()?.index)).flatten(),
            outdated: fields.extension(is_outdated),
            ports: if active { &task.host_ports } else { &[] },
            reason: fields.extension(|| task_reason(state, task)).flatten(),
            region: attribute(agent, "region"),
            role: &task.app.role,
            service_ports: Vec::new(),
            slave_id: &task.agent,
            staged_at: active.then_some(task.staged_at),
            started_at: task.started_at.filter(|_| active),
            state: mesos_state(task.condition),
            version: active.then_some(task.app.version),
            zone: attribute(agent, "zone"),
        }
    }

    /// Adds the silence of the task's agent, and to the reason what that reports. Both are fields that Marathon does not have.
    pub fn with_agent(
        self,
        state: &State,
        task: &Task,
        conditions: &ObservedConditions,
        fields: FieldSet,
    ) -> Self {
        let seconds = fields.extension(|| conditions.silent_seconds(&task.agent));
        let reason = self.reason.map(|reason| with_machine_problem(reason, state, task, conditions));
        Self { agent_silent_seconds: seconds.flatten(), reason, ..self }
    }

    /// Serializes the tasks of an app as a JSON array.
    pub fn list(state: &Arc<State>, app: &AppId, fields: FieldSet) -> JsonParts {
        let (state, tasks) = (state.clone(), lookup::tasks_of(state.clone(), app));
        json_stream::array(tasks.map(move |task| json_stream::value(&TaskJson::of(&state, &task, fields))))
    }

    /// Builds the JSON of a task with its service ports.
    pub fn with_service_ports(state: &'s State, task: &'s Task, fields: FieldSet) -> Self {
        let service_ports = task.app.ports().iter().map(|port| port.service_port).collect();
        Self { service_ports, ..Self::of(state, task, fields) }
    }
}

/// Returns the persistent volumes of a task. Those of an instance share its id.
fn local_volumes(task: &Task) -> Vec<LocalVolume<'_>> {
    let (app, uuid) = (&task.app.id, task.id.instance.uuid);
    let volume = |container_path| LocalVolume {
        container_path,
        persistence_id: format!("{}#{container_path}#{uuid}", app.safe_path()),
        run_spec_id: app,
        uuid,
    };
    task.app.persistent_volumes().map(|(path, _)| volume(path)).collect()
}

fn health<'s>(task: &'s Task, report: &'s HealthReport) -> HealthResult<'s> {
    HealthResult {
        alive: report.alive,
        consecutive_failures: report.consecutive_failures,
        first_success: report.first_success,
        instance_id: &task.id.instance,
        last_failure: report.last_failure,
        last_failure_cause: report.last_failure_cause.as_deref(),
        last_success: report.last_success,
    }
}

/// Returns an attribute of an agent; `region` and `zone` are the fault domain.
fn attribute<'s>(agent: Option<&'s Agent>, name: &str) -> Option<&'s str> {
    agent?.info.attributes.get(name).map(String::as_str)
}

/// Returns the addresses of a task, or that of its agent if it has none of its own.
pub(crate) fn ip_addresses(task: &Task, agent: Option<&Agent>) -> Vec<IpAddressJson> {
    let own = task.addresses.iter().copied();
    let agents = agent.map(|agent| agent.info.ip).filter(|_| task.addresses.is_empty());
    let protocol = |ip: &IpAddr| if ip.is_ipv4() { "IPv4" } else { "IPv6" };
    own.chain(agents).map(|ip| IpAddressJson { ip_address: ip, protocol: protocol(&ip) }).collect()
}

/// Returns the Mesos state of a condition. A task that no agent has confirmed is staging; `TASK_LOST` is
/// never used.
pub(crate) fn mesos_state(condition: Condition) -> &'static str {
    match condition {
        Condition::Provisioned | Condition::Staging => "TASK_STAGING",
        Condition::Starting => "TASK_STARTING",
        Condition::Running => "TASK_RUNNING",
        Condition::Killing => "TASK_KILLING",
        Condition::Unreachable | Condition::UnreachableInactive => "TASK_UNREACHABLE",
    }
}

/// Returns Marathon's name of a condition (marathon.md section 1.9).
pub(crate) fn condition_name(condition: Condition) -> &'static str {
    match condition {
        Condition::Provisioned => "Provisioned",
        Condition::Staging => "Staging",
        Condition::Starting => "Starting",
        Condition::Running => "Running",
        Condition::Killing => "Killing",
        Condition::Unreachable => "Unreachable",
        Condition::UnreachableInactive => "UnreachableInactive",
    }
}

/// Returns the Mesos state and Marathon's condition of a reported task state.
pub(crate) fn state_names(state: TaskState) -> (&'static str, &'static str) {
    match state {
        TaskState::Staging => ("TASK_STAGING", "Staging"),
        TaskState::Starting => ("TASK_STARTING", "Starting"),
        TaskState::Running => ("TASK_RUNNING", "Running"),
        TaskState::Killing => ("TASK_KILLING", "Killing"),
        TaskState::Finished => ("TASK_FINISHED", "Finished"),
        TaskState::Failed => ("TASK_FAILED", "Failed"),
        TaskState::Killed => ("TASK_KILLED", "Killed"),
        TaskState::Error => ("TASK_ERROR", "Error"),
        TaskState::Gone => ("TASK_GONE", "Gone"),
        TaskState::Dropped => ("TASK_DROPPED", "Dropped"),
    }
}
