//! Marathon's `Task` (marathon.md section 1.2), and the names of conditions and task states.

use std::net::IpAddr;

use api::{ContainerState, HealthResult, LocalVolume, TaskAddress, TaskInfo};
use diagnosis::waits::{task_reason, with_machine_problem};
use spec::task::template::TemplateContainer;
use spec::wire::{ContainerReport, HealthReport, TaskState};
use state::agent_condition::ObservedConditions;
use state::{Agent, Condition, State, Task};

use super::texts;
use crate::lookup::task_host;
use crate::request::embed::FieldSet;

/// Describes a task without service ports. With `conditions` it has the silence of its agent, and its reason has what the agent
/// reports.
pub fn task_info(
    state: &State,
    task: &Task,
    conditions: Option<&ObservedConditions>,
    fields: FieldSet,
) -> TaskInfo {
    let agent = state.agents.get(&task.agent).map(AsRef::as_ref);
    let attribute = |name: &str| agent?.info.attributes.get(name).cloned();
    let is_outdated = || state.apps.get(&task.app.id).is_some_and(|entry| task.is_outdated(&entry.app));
    let reason = || {
        let reason = task_reason(state, task)?;
        Some(match conditions {
            Some(conditions) => with_machine_problem(reason, state, task, conditions).to_string(),
            None => reason.to_string(),
        })
    };
    let machine = || Some(agent.filter(|agent| agent.info.outside.is_name_unknown)?.info.hostname.clone());
    let active = task.condition != Condition::UnreachableInactive;
    TaskInfo {
        agent_silent_seconds: fields.extension(|| conditions?.silent_seconds(&task.agent)).flatten(),
        app_id: task.app.id.as_str().to_owned(),
        containers: fields.extension(|| container_states(task)).unwrap_or_default(),
        devices: fields.extension(|| texts(task.devices.iter())).unwrap_or_default(),
        health_check_results: task.health.iter().map(|report| health(task, report)).collect(),
        host: task_host(agent, &task.agent),
        id: task.id.to_string(),
        ip_addresses: ip_addresses(task, agent),
        local_volumes: local_volumes(task),
        machine: fields.extension(machine).flatten(),
        index: fields.extension(|| Some(task.identity.as_ref()?.index)).flatten(),
        outdated: fields.extension(is_outdated),
        ports: if active { task.host_ports.to_vec() } else { Vec::new() },
        primary: fields.extension(|| state.is_primary(task)).flatten(),
        primary_failure: fields.extension(|| state.why_not_primary(task).map(str::to_owned)).flatten(),
        member: fields.extension(|| task.member_name()).flatten(),
        reason: fields.extension(reason).flatten(),
        region: attribute("region"),
        restarts: fields.extension(|| task.restarts()).flatten().map(|restarts| api::RestartInfo {
            stage: restarts.stage,
            crashes: restarts.crashes,
            starts: restarts.starts,
            last_exit_code: restarts.exit.and_then(|exit| exit.code),
            last_exit: restarts.message.clone(),
        }),
        role: task.app.role.clone(),
        service_ports: Vec::new(),
        slave_id: task.agent.as_str().to_owned(),
        staged_at: active.then_some(task.staged_at),
        started_at: task.started_at.filter(|_| active),
        state: mesos_state(task.condition).into(),
        version: active.then_some(task.app.version),
        zone: attribute("zone"),
    }
}

/// Returns the containers of a task in the order in which they start; none if it is a single container.
pub fn container_states(task: &Task) -> Vec<ContainerState> {
    let template = task.app.template();
    let state = |container: TemplateContainer<'_>| {
        let report = container_report(task, &container);
        let (name, exit_code) = (container.name.to_owned(), report.and_then(|report| report.exit_code));
        ContainerState { name, state: container_state(task, report).into(), exit_code }
    };
    template.containers().filter(|_| template.is_composite()).map(state).collect()
}

/// Returns what the agent has last said about a container, if it has begun it.
pub fn container_report<'t>(
    task: &'t Task,
    container: &TemplateContainer<'_>,
) -> Option<&'t ContainerReport> {
    task.containers().iter().find(|report| report.number == container.number)
}

/// Returns the Mesos state of a container with this report.
pub fn container_state(task: &Task, report: Option<&ContainerReport>) -> &'static str {
    match report {
        // The agent may not know yet that the task is to end, or be lost.
        Some(report) if report.state.is_terminal() || task.condition <= Condition::Running => {
            state_names(report.state).0
        }
        _ => mesos_state(task.condition),
    }
}

/// Returns the persistent volumes of a task. Those of an instance share its id.
pub(super) fn local_volumes(task: &Task) -> Vec<LocalVolume> {
    let (app, uuid) = (&task.app.id, task.id.instance.uuid);
    let volume = |path: &str| LocalVolume {
        container_path: path.to_owned(),
        persistence_id: format!("{}#{path}#{uuid}", app.safe_path()),
        run_spec_id: app.to_string(),
        uuid: uuid.to_string(),
    };
    task.app.persistent_volumes().map(|(path, _)| volume(path)).collect()
}

fn health(task: &Task, report: &HealthReport) -> HealthResult {
    HealthResult {
        alive: report.alive,
        consecutive_failures: report.consecutive_failures,
        first_success: report.first_success,
        instance_id: task.id.instance.to_string(),
        last_failure: report.last_failure,
        last_failure_cause: report.last_failure_cause.as_deref().map(str::to_owned),
        last_success: report.last_success,
    }
}

/// Returns the addresses of a task, or that of its agent if it has none of its own.
pub fn ip_addresses(task: &Task, agent: Option<&Agent>) -> Vec<TaskAddress> {
    let own = task.addresses.iter().copied();
    let agents = agent.map(|agent| agent.info.ip).filter(|_| task.addresses.is_empty());
    let protocol = |ip: IpAddr| if ip.is_ipv4() { "IPv4" } else { "IPv6" };
    own.chain(agents)
        .map(|ip| TaskAddress { ip_address: ip.to_string(), protocol: protocol(ip).into() })
        .collect()
}

/// Returns the Mesos state of a condition. A task that no agent has confirmed is staging; `TASK_LOST` is
/// never used.
pub fn mesos_state(condition: Condition) -> &'static str {
    match condition {
        Condition::Provisioned | Condition::Staging => "TASK_STAGING",
        Condition::Starting => "TASK_STARTING",
        Condition::Running => "TASK_RUNNING",
        Condition::Killing => "TASK_KILLING",
        Condition::Unreachable | Condition::UnreachableInactive => "TASK_UNREACHABLE",
    }
}

/// Returns the Mesos state and Marathon's condition of a reported task state.
pub fn state_names(state: TaskState) -> (&'static str, &'static str) {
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
