//! Marathon's `PodStatus` and `Instance`.

use std::sync::Arc;

use api::{
    ContainerCondition, ContainerTermination, EndedContainer, EndpointStatus, InstanceAgent, KilledInstance,
    KilledInstanceState, PodContainerStatus, PodFailure, PodInstanceStatus, PodNetworkStatus, PodResources,
    PodStatus,
};
use base::time::Timestamp;
use serde_json::json;
use spec::app::{App, ContainerResources, HostPort, PodEndpoint};
use spec::task::template::{ContainerRole, TemplateContainer};
use state::{AppEntry, Condition, Goal, State, Task, TaskFailure};

use super::task::{container_report, container_state, ip_addresses, local_volumes, state_names};
use crate::lookup::task_host;
use crate::request::embed::FieldSet;

const STABLE: &str = "STABLE";
const DEGRADED: &str = "DEGRADED";
const TERMINAL: &str = "TERMINAL";

/// Describes a pod as of `now`, without its instances, of which there may be very many.
pub fn pod_status(state: &State, entry: &AppEntry, fields: FieldSet, now: Timestamp) -> PodStatus {
    let tasks = || state.tasks_of(&entry.app.id);
    let stable = tasks().filter(|task| status_of(task).0 == STABLE).count();
    let since = tasks().map(|task| last_change(task)).max().unwrap_or(now);
    let status = match entry.is_removed {
        true => TERMINAL,
        false if stable >= entry.app.instances as usize => STABLE,
        false => DEGRADED,
    };
    PodStatus {
        id: entry.app.id.to_string(),
        spec: fields.pod(&entry.app),
        status: status.into(),
        status_since: since,
        termination_history: entry.failures_of_tasks().map(|failure| pod_failure(entry, failure)).collect(),
        last_updated: now,
        last_changed: since,
        instances: None,
    }
}

/// Returns the last tasks of the instances that have stopped and keep their persistent volumes, as far as the state knows them.
pub fn stopped_instances(state: &State, pod: &Arc<App>) -> Vec<Arc<Task>> {
    let claims = state.volume_claims(&pod.id).filter(|claim| !state.tasks.contains_key(&claim.task));
    claims
        .map(|claim| {
            Task::new(claim.task.clone(), pod.clone(), claim.agent.clone(), &[], claim.used_at).into()
        })
        .collect()
}

/// Returns the status of an instance that has a task, and why it is degraded.
fn status_of(task: &Task) -> (&'static str, Option<&'static str>) {
    let is_unwell = |container: TemplateContainer<'_>| {
        container.health_check().is_some()
            && !has_ended(task, &container)
            && health(task, &container) != Some(true)
    };
    match task.condition {
        Condition::Provisioned => ("PENDING", None),
        Condition::Staging | Condition::Starting => ("STAGING", None),
        Condition::Running if task.app.template().containers().any(is_unwell) => {
            (DEGRADED, Some("at least one container is not healthy"))
        }
        Condition::Running => (STABLE, None),
        Condition::Unreachable | Condition::UnreachableInactive => {
            (DEGRADED, Some("pod instance has become unreachable"))
        }
        Condition::Killing => (TERMINAL, None),
    }
}

fn last_change(task: &Task) -> Timestamp {
    task.checks_passed_at.unwrap_or_default().max(task.condition_since)
}

fn has_ended(task: &Task, container: &TemplateContainer<'_>) -> bool {
    container_report(task, container).is_some_and(|report| report.state.is_terminal())
}

/// Returns the result of a container's health check. Failures within the grace period are none.
fn health(task: &Task, container: &TemplateContainer<'_>) -> Option<bool> {
    let check = container.health_check()?;
    let result = task.health.iter().find(|result| result.check as usize == check)?;
    (result.alive || result.consecutive_failures > 0).then_some(result.alive)
}

/// Returns the containers that a client knows of: Marathon has no init containers or sidecars.
pub fn shown_containers(pod: &App, fields: FieldSet) -> impl Iterator<Item = TemplateContainer<'_>> {
    pod.template().containers().filter(move |it| fields.is_extended() || it.role == ContainerRole::Main)
}

/// Describes the instance of a task, or one of [`stopped_instances`].
pub fn instance_status(state: &State, task: &Task, fields: FieldSet) -> PodInstanceStatus {
    let (agent, is_stopped) =
        (state.agents.get(&task.agent).map(AsRef::as_ref), !state.tasks.contains_key(&task.id));
    let (status, message) = if is_stopped { (TERMINAL, None) } else { status_of(task) };
    let InstanceAgent { host, agent_id, region, zone, .. } = instance_agent(state, task);
    let network = task.started_at.map(|_| PodNetworkStatus {
        name: task.app.networks.first().and_then(|network| network.name.clone()),
        addresses: ip_addresses(task, agent).into_iter().map(|address| address.ip_address).collect(),
    });
    let containers = shown_containers(&task.app, fields).filter(|_| !is_stopped);
    let since = last_change(task);
    PodInstanceStatus {
        id: task.id.instance.to_string(),
        status: status.into(),
        status_since: since,
        message: message.map(str::to_owned),
        conditions: Vec::new(),
        agent_hostname: host,
        agent_id,
        agent_region: region,
        agent_zone: zone,
        resources: instance_resources(task),
        networks: Vec::from_iter(network),
        containers: containers.map(|container| container_status(task, &container)).collect(),
        spec_reference: format!("/v2/pods{}::versions/{}", task.app.id, task.app.version),
        local_volumes: local_volumes(task),
        last_updated: since,
        last_changed: since,
        role: task.app.role.clone(),
    }
}

fn instance_resources(task: &Task) -> PodResources {
    let App { mut cpus, mut mem, mut disk, mut gpus, .. } = *task.app;
    let ended = shown_containers(&task.app, FieldSet::Marathon).filter(|it| has_ended(task, it));
    for own in ended.filter_map(|it| Some(it.declared?.resources)) {
        (cpus, mem, disk, gpus) =
            (cpus - own.cpus, mem - own.mem, disk - own.disk, gpus.saturating_sub(own.gpus));
    }
    // Mesos counts in thousandths, so 0.3 - 0.1 is 0.2.
    let rounded = |amount: f64| (amount * 1000.0).round() / 1000.0;
    PodResources { cpus: rounded(cpus), mem: rounded(mem), disk: rounded(disk), gpus }
}

fn container_status(task: &Task, container: &TemplateContainer<'_>) -> PodContainerStatus {
    let report = container_report(task, container);
    let since = report.map_or(task.condition_since, |report| report.at);
    let healthy = health(task, container);
    let condition = container.health_check().and(task.started_at).map(|_| ContainerCondition {
        name: "healthy".into(),
        value: (healthy == Some(true)).to_string(),
        reason: if healthy.is_some() { "health-reported-by-mesos" } else { "health-unreported-by-mesos" }
            .into(),
        last_changed: last_change(task),
        last_updated: last_change(task),
    });
    let active = container.declared.filter(|_| !has_ended(task, container));
    let resources = |ContainerResources { cpus, mem, disk, gpus }| PodResources { cpus, mem, disk, gpus };
    PodContainerStatus {
        name: container.name.to_owned(),
        status: container_state(task, report).into(),
        status_since: since,
        conditions: Vec::from_iter(condition),
        container_id: task.id.with_container_name(container.name),
        endpoints: if active.is_some() { endpoint_statuses(task, container) } else { Vec::new() },
        resources: active.map(|declared| resources(declared.resources)),
        termination: report
            .and_then(|report| report.exit_code)
            .map(|exit_code| ContainerTermination { exit_code }),
        last_updated: since,
        last_changed: since,
    }
}

/// Returns the endpoints of a container: those with a host port, then the others, and last the one that its health check uses.
pub fn endpoint_statuses(task: &Task, container: &TemplateContainer<'_>) -> Vec<EndpointStatus> {
    let Some(declared) = container.declared else { return Vec::new() };
    let checked = declared.health_check.as_ref().and_then(|check| {
        check.http.as_ref().map(|http| &http.endpoint).or(check.tcp.as_ref().map(|tcp| &tcp.endpoint))
    });
    let ports = task.app.ports();
    let status = |PodEndpoint { name, .. }: &PodEndpoint| {
        let mut allocated = ports.iter().filter(|port| port.host != HostPort::None).zip(&task.host_ports);
        EndpointStatus {
            name: name.clone(),
            allocated_host_port: allocated
                .find(|(port, _)| port.name == Some(name))
                .map(|(_, number)| *number),
            healthy: health(task, container).filter(|_| checked == Some(name)),
        }
    };
    let mut endpoints: Vec<_> = declared.endpoints.iter().map(status).collect();
    endpoints.sort_by_key(|it| (checked == Some(&it.name), it.allocated_host_port.is_none()));
    endpoints
}

fn pod_failure(entry: &AppEntry, failure: &TaskFailure) -> PodFailure {
    let ended = |container: TemplateContainer<'_>| EndedContainer {
        container_id: failure.task.with_container_name(container.name),
        last_known_state: state_names(failure.state).0.into(),
    };
    let pod = entry.versions.get(failure.version).unwrap_or(&entry.app);
    let has_failed = |it: &TemplateContainer<'_>| match &failure.container {
        Some(name) => it.name == name,
        None => it.role == ContainerRole::Main,
    };
    PodFailure {
        instance_id: failure.task.instance.to_string(),
        started_at: failure.at,
        terminated_at: failure.at,
        message: failure.message.clone(),
        containers: pod.template().containers().filter(has_failed).map(ended).collect(),
    }
}

fn instance_agent(state: &State, task: &Task) -> InstanceAgent {
    let agent = state.agents.get(&task.agent).map(AsRef::as_ref);
    let host = task_host(agent, &task.agent);
    let attribute = |name: &str| agent?.info.attributes.get(name).cloned();
    InstanceAgent {
        host,
        agent_id: task.agent.to_string(),
        region: attribute("region"),
        zone: attribute("zone"),
        attributes: [],
    }
}

/// Describes the instance of a task, or one of [`stopped_instances`], for a request that kills it.
pub fn killed_instance(state: &State, task: &Task) -> KilledInstance {
    let (condition, goal) = match task.goal {
        _ if !state.tasks.contains_key(&task.id) => ("Finished", "Stopped"),
        Goal::Running | Goal::Restarting => (task.condition.name(), "Running"),
        Goal::Decommissioned => (task.condition.name(), "Decommissioned"),
    };
    KilledInstance {
        instance_id: task.id.instance.to_string(),
        state: KilledInstanceState {
            condition: condition.into(),
            since: task.condition_since,
            active_since: task.started_at,
            healthy: task.health_verdict(),
            goal: goal.into(),
        },
        agent_info: instance_agent(state, task),
        run_spec_version: task.app.version,
        unreachable_strategy: json!(task.app.without_extensions().unreachable_strategy),
    }
}
