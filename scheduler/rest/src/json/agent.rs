//! The JSON of Gantry's own `/v2/agents`: capacity, reserved resources and measured use of an agent.

use std::collections::BTreeMap;
use std::net::IpAddr;

use diagnosis::waits::{ends_late_because, stays_because};
use master::context::MasterContext;
use serde::Serialize;
use spec::devices::{Device, DeviceId};
use spec::ids::{AgentId, AppId, TaskId};
use spec::protocol::{MachineConditions, Runtimes};
use spec::resources::Resources;
use spec::time::Timestamp;
use state::{Agent, Presence, State};
use system::clock::now;
use views::json::measured_agents::{MeasuredAgents, SchedulingJson, UsageJson, scheduling};

use super::task::mesos_state;

/// One agent.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AgentJson<'s> {
    id: &'s AgentId,
    hostname: &'s str,
    ip: IpAddr,
    presence: &'static str,
    since: Timestamp,
    scheduling: SchedulingJson,
    /// Time without a message from the agent; absent while it sends its heartbeats.
    #[serde(skip_serializing_if = "Option::is_none")]
    silent_seconds: Option<u64>,
    /// What keeps new tasks away: why the leader refuses the agent, and what the agent has found wrong with its machine.
    conditions: Vec<ConditionJson<'s>>,
    capacity: ResourcesJson,
    reserved: ResourcesJson,
    free: ResourcesJson,
    /// Measured use; absent until the agent has reported it to this leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    used: Option<UsageJson>,
    ports: Vec<PortRangeJson>,
    /// Further ports that apps may ask for by number.
    fixed_ports: Vec<PortRangeJson>,
    devices: Vec<DeviceJson<'s>>,
    attributes: &'s BTreeMap<String, String>,
    /// Only apps that accept this role get onto the agent; `*` for all apps.
    role: &'s str,
    runtimes: RuntimesJson<'s>,
    /// Days until the agent's certificate ends; absent without TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate_days_left: Option<u64>,
    task_count: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    tasks: Option<Vec<AgentTaskJson<'s>>>,
    version: &'s str,
}

#[derive(Debug, Serialize)]
struct ResourcesJson {
    cpus: f64,
    mem: u64,
    disk: u64,
    gpus: u64,
}

#[derive(Debug, Serialize)]
struct ConditionJson<'s> {
    r#type: &'static str,
    message: &'s str,
}

#[derive(Debug, Serialize)]
struct PortRangeJson {
    begin: u16,
    end: u16,
}

/// A device, such as a GPU, and the task that has it.
#[derive(Debug, Serialize)]
struct DeviceJson<'s> {
    kind: &'s str,
    id: &'s str,
    #[serde(skip_serializing_if = "str::is_empty")]
    model: &'s str,
    #[serde(skip_serializing_if = "Option::is_none")]
    task: Option<&'s TaskId>,
}

/// Which kinds of tasks the agent can run, with the reason for each kind that it cannot run.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct RuntimesJson<'s> {
    docker: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    docker_reason: Option<&'s str>,
    process: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    process_reason: Option<&'s str>,
    hollow: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct AgentTaskJson<'s> {
    id: &'s TaskId,
    /// For the task of a run, the id of its definition.
    app_id: &'s AppId,
    state: &'static str,
    /// Why a task of a drained agent is still there; absent while its replacement starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    stays_because: Option<String>,
    reserved: ResourcesJson,
    ports: &'s [u16],
    devices: &'s [DeviceId],
    #[serde(skip_serializing_if = "Option::is_none")]
    used: Option<UsageJson>,
}

impl<'s> AgentJson<'s> {
    /// Builds the JSON of an agent. `with_tasks` adds its tasks and their measured use.
    pub fn of(state: &'s State, agent: &'s Agent, measured: &'s MeasuredAgents, with_tasks: bool) -> Self {
        let refusal = measured.conditions.refusal(&agent.id);
        let refusal = refusal.map(|message| ConditionJson { r#type: "refused", message });
        let machine = measured.conditions.machine(&agent.id).map_or_else(Vec::new, machine_conditions);
        Self {
            id: &agent.id,
            hostname: &agent.info.hostname,
            ip: agent.info.ip,
            presence: match agent.presence {
                Presence::NotLost => "connected",
                Presence::Lost => "lost",
            },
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
            attributes: &agent.info.attributes,
            role: agent.info.role_name(),
            runtimes: runtimes(&agent.info.runtimes),
            certificate_days_left: agent.info.key.and_then(|key| measured.certificates.get(&key).copied()),
            task_count: agent.tasks.len(),
            tasks: with_tasks.then(|| tasks(state, agent, measured)),
            version: &agent.info.version,
        }
    }
}

fn machine_conditions(machine: &MachineConditions) -> Vec<ConditionJson<'_>> {
    let MachineConditions { docker, disk, memory, dns, limits, is_disk_silent: _, processes } = machine;
    let conditions = [
        ("docker", docker),
        ("disk", disk),
        ("memory", memory),
        ("processes", processes),
        ("dns", dns),
        ("limits", limits),
    ];
    let present = conditions
        .into_iter()
        .filter_map(|(r#type, reason)| Some(ConditionJson { r#type, message: reason.as_deref()? }));
    present.collect()
}

fn port_ranges(ranges: &[(u16, u16)]) -> Vec<PortRangeJson> {
    ranges.iter().map(|&(begin, end)| PortRangeJson { begin, end }).collect()
}

fn devices<'s>(state: &State, agent: &'s Agent) -> Vec<DeviceJson<'s>> {
    // The holder of an access token may not see all tasks.
    let task = |id: &DeviceId| agent.devices.get(id).filter(|task| state.tasks.contains_key(*task));
    let devices = agent.info.devices.iter();
    let shown = devices.map(|Device { kind, id, model }| DeviceJson { kind, id, model, task: task(id) });
    shown.collect()
}

fn amounts(resources: &Resources) -> ResourcesJson {
    ResourcesJson {
        cpus: resources.cpus_milli as f64 / 1000.0,
        mem: resources.mem_mib,
        disk: resources.disk_mib,
        gpus: resources.gpus,
    }
}

fn runtimes(runtimes: &Runtimes) -> RuntimesJson<'_> {
    RuntimesJson {
        docker: runtimes.docker.is_none(),
        docker_reason: runtimes.docker.as_deref(),
        process: runtimes.process.is_none(),
        process_reason: runtimes.process.as_deref(),
        hollow: runtimes.hollow,
    }
}

fn tasks<'s>(state: &'s State, agent: &'s Agent, measured: &MeasuredAgents) -> Vec<AgentTaskJson<'s>> {
    let used_by = measured.task_usage(&agent.id);
    let known = agent.tasks.iter().filter_map(|id| state.tasks.get(id));
    let (reports, conditions, now) = (&measured.queue_reports, &measured.conditions, now());
    known
        .map(|task| AgentTaskJson {
            id: &task.id,
            app_id: &task.app.id,
            state: mesos_state(task.condition),
            stays_because: stays_because(state, task, reports, conditions, now)
                .or_else(|| ends_late_because(state, task, conditions)),
            reserved: amounts(&task.app.resources()),
            ports: &task.host_ports,
            devices: &task.devices,
            used: used_by.get(&task.id).copied(),
        })
        .collect()
}

/// Reads the current measurements.
pub(crate) fn measured_agents(cluster: &MasterContext) -> MeasuredAgents {
    MeasuredAgents {
        usage: cluster.usage(),
        queue_reports: cluster.queue_reports.load_full(),
        waiting_runs: cluster.waiting_runs.load_full(),
        conditions: cluster.observed_conditions(),
        problem_times: cluster.problem_times.load_full(),
        certificates: cluster.tls.days_left(now()),
    }
}
