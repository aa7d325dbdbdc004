//! The JSON of Gantry's own `/v2/agents`: capacity, reserved resources and measured use of an agent.

use api::{AgentDetails, AgentTask, ConditionInfo, DeviceInfo, PortRange, ResourceAmounts, RuntimesInfo};
use base::time::Timestamp;
use diagnosis::reasons::StayReason;
use diagnosis::waits::{ends_late_because, stays_because};
use spec::app::devices::Device;
use spec::primitives::resources::Resources;
use spec::task::runtime::Runtimes;
use spec::wire::MachineConditions;
use state::{Agent, Presence, State};

use super::measured_agents::{MeasuredAgents, scheduling};
use super::task::mesos_state;
use super::texts;

/// Describes an agent without its tasks.
pub fn agent_details(state: &State, agent: &Agent, measured: &MeasuredAgents) -> AgentDetails {
    let refusal = measured.conditions.refusal(&agent.id).map(|message| condition("refused", message));
    let machine = measured.conditions.machine(&agent.id).map_or_else(Vec::new, machine_conditions);
    let presence = match agent.presence {
        Presence::NotLost => "connected",
        Presence::Lost => "lost",
    };
    AgentDetails {
        id: agent.id.to_string(),
        hostname: agent.info.hostname.clone(),
        ip: agent.info.ip.to_string(),
        presence: presence.into(),
        since: agent.presence_since,
        scheduling: scheduling(agent),
        silent_seconds: measured.conditions.silent_seconds(&agent.id),
        conditions: refusal.into_iter().chain(machine).collect(),
        capacity: amounts(&agent.info.capacity),
        reserved: amounts(&agent.reserved),
        free: amounts(&agent.free()),
        used: measured.machine_usage(&agent.id),
        ports: port_ranges(&agent.info.ports),
        fixed_ports: port_ranges(&agent.info.fixed_ports),
        devices: devices(state, agent),
        attributes: agent.info.attributes.clone(),
        role: agent.info.role_name().to_owned(),
        runtimes: runtimes(&agent.info.runtimes),
        certificate_days_left: agent.info.key.and_then(|key| measured.certificates.get(&key).copied()),
        task_count: agent.tasks.len(),
        uploads_to_copy: Some(state.trees_leaving(agent)).filter(|count| *count > 0),
        tasks: None,
        version: agent.info.version.clone(),
    }
}

fn condition(kind: &'static str, message: &str) -> ConditionInfo {
    ConditionInfo { r#type: kind.into(), message: message.to_owned() }
}

fn machine_conditions(machine: &MachineConditions) -> Vec<ConditionInfo> {
    let MachineConditions { docker, disk, memory, dns, limits, processes, network, logs, firewall, .. } =
        machine;
    let conditions = [
        ("docker", docker),
        ("disk", disk),
        ("memory", memory),
        ("processes", processes),
        ("dns", dns),
        ("network", network),
        ("firewall", firewall),
        ("logs", logs),
        ("limits", limits),
    ];
    conditions.into_iter().filter_map(|(kind, reason)| Some(condition(kind, reason.as_deref()?))).collect()
}

fn port_ranges(ranges: &[(u16, u16)]) -> Vec<PortRange> {
    ranges.iter().map(|&(begin, end)| PortRange { begin, end }).collect()
}

fn devices(state: &State, agent: &Agent) -> Vec<DeviceInfo> {
    let shown = |Device { kind, id, model }: &Device| DeviceInfo {
        kind: kind.to_string(),
        id: id.to_string(),
        model: model.to_string(),
        // The holder of an access token may not see all tasks.
        task: agent.devices.get(id).filter(|task| state.tasks.contains_key(*task)).map(ToString::to_string),
    };
    agent.info.devices.iter().map(shown).collect()
}

fn amounts(resources: &Resources) -> ResourceAmounts {
    ResourceAmounts {
        cpus: resources.cpus_milli as f64 / 1000.0,
        mem: resources.mem_mib,
        disk: resources.disk_mib,
        gpus: resources.gpus,
    }
}

fn runtimes(runtimes: &Runtimes) -> RuntimesInfo {
    RuntimesInfo {
        docker: runtimes.docker.is_none(),
        docker_reason: runtimes.docker.clone(),
        process: runtimes.process.is_none(),
        process_reason: runtimes.process.clone(),
        hollow: runtimes.hollow,
    }
}

/// Returns the tasks of an agent with their measured use.
pub fn agent_tasks(
    state: &State,
    agent: &Agent,
    measured: &MeasuredAgents,
    now: Timestamp,
) -> Vec<AgentTask> {
    let used_by = measured.task_usage(&agent.id);
    let known = agent.tasks.iter().filter_map(|id| state.tasks.get(id));
    let (reports, conditions) = (&measured.queue_reports, &measured.conditions);
    known
        .map(|task| (task, stays_because(state, task, reports, conditions, now)))
        .map(|(task, stay)| AgentTask {
            id: task.id.to_string(),
            app_id: task.app.id.to_string(),
            state: mesos_state(task.condition).into(),
            keeps_majority: matches!(stay, Some(StayReason::NeededMember(_))),
            stays_because: stay
                .map(|reason| reason.to_string())
                .or_else(|| ends_late_because(state, task, conditions).map(|reason| reason.to_string())),
            reserved: amounts(&task.app.resources()),
            ports: task.host_ports.to_vec(),
            devices: texts(task.devices.iter()),
            used: used_by.get(&task.id).copied(),
        })
        .collect()
}
