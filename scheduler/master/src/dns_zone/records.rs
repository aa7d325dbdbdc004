//! Derives the records of the zone from the state, and keeps them up to date with its events. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::net::{IpAddr, SocketAddr};

use base::ids::Owner;
use diagnosis::app_address::zone_ports;
use dns::{EndpointReadiness, Zone, ZoneTask};
use mutants::Mutant;
use state::{AppliedEntry, Condition, Event, MasterInfo, Presence, State, Task};

use crate::context::Leadership;

/// Sets the records of the leader, of all masters and of the name servers. Unspecified addresses (0.0.0.0) are left out: no
/// client can reach them. Sets the id of the cluster as well: agents know it once they have registered, and that is a change.
pub(super) fn set_masters(zone: &mut Zone, leadership: &Leadership, own: &MasterInfo, state: &State) {
    let mut masters: Vec<&MasterInfo> = state.masters.values().map(|entry| &entry.info).collect();
    if masters.is_empty() {
        masters.push(own);
    }
    let name_servers = masters.iter().map(|master| master.dns.ip());
    zone.set_cluster(state.cluster_id);
    zone.set_name_servers(name_servers.filter(|ip| !ip.is_unspecified()));
    let leader = leadership.leader_info(state, own).map(http_address);
    let masters = masters.into_iter().map(http_address).filter(|address| !address.ip().is_unspecified());
    zone.set_masters(leader, masters.collect());
}

/// Returns the REST address of a master. A host name is replaced by the IP at which agents reach the master.
fn http_address(master: &MasterInfo) -> SocketAddr {
    master.http.parse().unwrap_or_else(|_| {
        let port = master.http.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        SocketAddr::new(master.rpc.ip(), port.unwrap_or(0))
    })
}

/// Returns the addresses on which masters answer DNS: `own`, on which this master listens, and those that all advertise. A master
/// must forward queries to none of these addresses, or the queries would loop.
pub fn master_dns_addresses(state: &State, own: SocketAddr) -> Vec<SocketAddr> {
    let addresses = state.masters.values().map(|master| master.info.dns);
    // An unspecified address of another master would mean all addresses of this machine.
    std::iter::once(own).chain(addresses.filter(|address| !address.ip().is_unspecified())).collect()
}

/// Builds the zone of a whole state: `empty` plus the records of everything that runs.
pub fn build_zone(empty: &Zone, state: &State) -> Zone {
    let mut zone = empty.clone();
    state.tasks.values().for_each(|task| update_task(&mut zone, state, task));
    set_agents(&mut zone, state);
    zone.set_serial(serial(state.index));
    zone
}

/// Returns a zone with the names that a task causes, and no others; `None` if it causes none. `empty` has
/// the settings.
pub fn zone_of_task(empty: &Zone, state: &State, task: &Task) -> Option<Zone> {
    let mut zone = empty.clone();
    update_task(&mut zone, state, task);
    (!zone.is_empty()).then_some(zone)
}

/// Whether an event can change the names of the cluster.
pub(super) fn changes_names(event: &Event) -> bool {
    match event {
        Event::TaskHealth { task, before } => endpoint_readiness(task) != endpoint_readiness(before),
        // Other tasks have no name before they run.
        Event::TaskPlaced { task } => task.identity.is_some(),
        Event::TaskChanged { .. }
        | Event::TaskKill { .. }
        | Event::TaskEnded { .. }
        | Event::TaskExpunged { .. }
        | Event::AgentJoined { .. }
        | Event::NamesChanged { .. }
        | Event::AgentLost { .. }
        | Event::AgentForgotten { .. }
        | Event::OpeningsChanged
        | Event::MastersChanged => true,
        _ => false,
    }
}

/// Whether events may change so many names that no query should wait for it.
pub(super) fn changes_many_names(events: &[Event]) -> bool {
    // These concern all tasks of an agent, and one entry can have a tenth of the agents.
    let is_of_agent = |event: &Event| matches!(event, Event::AgentJoined { .. } | Event::NamesChanged { .. });
    events.len() > EVENTS_IN_PLACE_MAX || events.iter().any(is_of_agent)
}

/// Maximum number of events that change the zone while queries may have to wait, for a few milliseconds. Few entries have more.
pub(super) const EVENTS_IN_PLACE_MAX: usize = 1_000;

/// Applies one entry to the zone and returns true when the zone changed. The state may be newer than the
/// entry: what it says of an agent is at least as new.
pub fn update_zone(zone: &mut Zone, state: &State, applied: &AppliedEntry) -> bool {
    let (mut changed, mut agents_changed) = (false, false);
    for event in applied.events.iter().filter(|event| changes_names(event)) {
        match event {
            Event::TaskChanged { task, .. }
            | Event::TaskKill { task, .. }
            | Event::TaskHealth { task, .. }
            | Event::TaskPlaced { task } => {
                update_task(zone, state, task);
                follow_primary(zone, state, task);
            }
            Event::TaskEnded { .. } if mutants::is_enabled(Mutant::KeepNames) => {}
            Event::TaskEnded { task, .. } | Event::TaskExpunged { task } => {
                zone.remove(&task.id);
                set_instance(zone, task, None);
                follow_primary(zone, state, task);
            }
            Event::AgentJoined { agent } | Event::NamesChanged { agent } => {
                // An agent may also have registered with another address.
                let tasks = agent.tasks.iter().filter_map(|task| state.tasks.get(task));
                for task in tasks {
                    update_task(zone, state, task);
                    follow_primary(zone, state, task);
                }
                agents_changed = true;
            }
            Event::AgentLost { .. }
            | Event::AgentForgotten { .. }
            | Event::MastersChanged
            | Event::OpeningsChanged => agents_changed = true,
            _ => {}
        }
        changed = true;
    }
    if agents_changed {
        set_agents(zone, state);
    }
    if changed {
        zone.set_serial(serial(applied.index));
    }
    changed
}

/// A change of one task with a `primaryCheck` may make another one the primary, or end that.
fn follow_primary(zone: &mut Zone, state: &State, changed: &Task) {
    if changed.app.primary_check.is_some() {
        state.tasks_of(&changed.app.id).for_each(|task| update_task(zone, state, task));
    }
}

/// Sets the records of a task that runs or may run, and removes those of any other task.
fn update_task(zone: &mut Zone, state: &State, task: &Task) {
    match endpoint_readiness(task).and_then(|readiness| zone_task(state, task, readiness)) {
        Some(records) => zone.put(records),
        None => zone.remove(&task.id),
    }
    if task.identity.is_some() {
        // A run that has ended since may have been beside another one, whose names it must not take.
        let has_name =
            task.id.run().is_none_or(|run| state.runs.get(run).is_some_and(|run| !run.info.is_beside));
        set_instance(zone, task, instance_addresses(state, task).filter(|_| has_name));
    }
}

/// Sets the addresses of the name that an instance of a run or an app has, if the task is one.
fn set_instance(zone: &mut Zone, task: &Task, addresses: Option<Vec<IpAddr>>) {
    let Some(identity) = task.identity.as_deref() else { return };
    match &task.id.instance.owner {
        Owner::Run(run) => zone.set_instance(&run.job, &identity.name(), &task.id, addresses),
        Owner::App(app) => zone.set_app_instance(app, identity.index, &task.id, addresses),
    }
}

/// Returns the addresses of an instance while it runs or may run. The address of a task in the network of its agent is known
/// before: other instances find the task while it starts.
fn instance_addresses(state: &State, task: &Task) -> Option<Vec<IpAddr>> {
    let is_known = task.condition != Condition::Killing && task.app.is_host_mode();
    let agent = state.agents.get(&task.agent).filter(|_| is_known || endpoint_readiness(task).is_some())?;
    Some(if task.addresses.is_empty() { vec![agent.info.ip] } else { task.addresses.to_vec() })
}

/// Returns whether the names that the tasks of an app share contain this task: they do while it serves. `None` if the task does
/// not run, and has no names. A task that ran when its agent was lost may run on, also if it is to end: the agent may only be cut
/// off from the masters. So the names of the task stay until it is removed from the state.
fn endpoint_readiness(task: &Task) -> Option<EndpointReadiness> {
    match task.condition {
        Condition::Running if task.is_serving() => Some(EndpointReadiness::Ready),
        Condition::Running => Some(EndpointReadiness::NotReady),
        Condition::Provisioned | Condition::Staging | Condition::Starting => None,
        _ if task.started_at.is_none() => None,
        Condition::Killing if mutants::is_enabled(Mutant::KeepEnding) => Some(EndpointReadiness::Ready),
        Condition::Killing => Some(EndpointReadiness::Terminating),
        Condition::Unreachable | Condition::UnreachableInactive => Some(EndpointReadiness::Unreachable),
    }
}

/// Sets the addresses of the agents. Lost agents have no record, as in Mesos; unresponsive ones
/// have one only if all are unresponsive.
fn set_agents(zone: &mut Zone, state: &State) {
    let not_lost = || state.agents.values().filter(|agent| agent.presence == Presence::NotLost);
    let are_all_unresponsive = not_lost().all(|agent| agent.names_withdrawn);
    let named = not_lost().filter(|agent| are_all_unresponsive || !agent.names_withdrawn);
    zone.set_agents(named.map(|agent| agent.info.ip));
    zone.set_machines(state.agents.values().map(|agent| agent.info.ip));
    zone.set_firewall(state.firewall_table());
    // A machine that was installed anew has a lost agent of the same name.
    let lost = state.agents.values().filter(|agent| agent.presence == Presence::Lost);
    zone.set_machine_names(lost.chain(not_lost()).map(|agent| (agent.info.hostname.as_str(), agent.info.ip)));
}

/// Returns the zone serial of a log index. Serials have 32 bits and wrap around (RFC 1982).
fn serial(index: u64) -> u32 {
    (index & u64::from(u32::MAX)) as u32
}

/// Returns what the zone needs to know of a task; `None` when its agent no longer exists. While the agent is
/// unresponsive, shared names have the task only if they would be empty without it.
fn zone_task(state: &State, task: &Task, readiness: EndpointReadiness) -> Option<ZoneTask> {
    let agent = state.agents.get(&task.agent)?;
    let readiness = match state.is_primary(task) {
        // Like a task that ends, a standby has only its own names.
        Some(false) => EndpointReadiness::Terminating,
        _ if agent.names_withdrawn => readiness.max(EndpointReadiness::NotReady),
        _ => readiness,
    };
    Some(ZoneTask {
        id: task.id.clone(),
        readiness,
        agent: task.agent.clone(),
        agent_ip: agent.info.ip,
        addresses: task.addresses.to_vec(),
        ports: zone_ports(task),
        host_ports: task.host_ports.to_vec(),
    })
}
