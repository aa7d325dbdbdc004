//! I11: the DNS zone of every master has the running tasks, and those that may run on lost agents, at every index. I12: the name
//! that the tasks of an app share has those that are ready, and none that is being ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use dns::{Zone, names};
use hickory_proto::rr::{Name, RData, RecordType};
use master::dns_zone;
use state::{AppEntry, Condition, State, Task};

use super::Checks;
use crate::queue::Millis;

/// The zone is compared record by record at every multiple of this index, which is itself a multiple of [`SHARED_EVERY`].
const WHOLE_EVERY: u64 = 32;
/// The shared names are looked up at every multiple of this index.
const SHARED_EVERY: u64 = 8;

impl Checks {
    /// Checks the zone of a master after it has applied an entry.
    pub fn check_zone(&mut self, now: Millis, master: u64, zone: &Zone, after: &State) {
        let running = after.tasks.values().filter(|task| is_up(task)).count();
        self.require(zone.len() == running, now, "I11", || {
            format!(
                "the DNS zone of m{master} has {} tasks at index {}, {running} run",
                zone.len(),
                after.index
            )
        });
        if !after.index.is_multiple_of(SHARED_EVERY) {
            return;
        }
        // What is right for one master is right for all with the same names: at this index their states are compared, too.
        let mut names = zone.clone();
        names.set_serial(0);
        let names = Some((after.index, names));
        if self.checked_zone == names {
            return;
        }
        self.checked_zone = names;
        let equal = !after.index.is_multiple_of(WHOLE_EVERY) || zone_matches(zone, after);
        self.require(equal, now, "I11", || {
            format!("the DNS zone of m{master} differs from the running tasks at index {}", after.index)
        });
        // The names of containers on the cluster network lead to their own addresses.
        let is_on_host =
            |entry: &AppEntry| after.tasks_of(&entry.app.id).all(|task| task.app.cluster_network().is_none());
        for entry in after.apps.values().filter(|entry| is_on_host(entry)) {
            let (found, expected) = (shared_targets(zone, entry), ready_targets(after, entry));
            self.require(entry.app.primary_check.is_none() || found.len() <= 1, now, "I74", || {
                format!("{} has the primaries {found:?} on m{master}", entry.app.id)
            });
            self.require(found == expected, now, "I12", || {
                format!("{} has {found:?} on m{master} and not {expected:?}", entry.app.id)
            });
        }
    }
}

/// Whether the task runs, also if it is being ended, or may run on a lost agent.
fn is_up(task: &Task) -> bool {
    task.condition == Condition::Running || task.condition > Condition::Running && task.started_at.is_some()
}

/// Returns the ports to which the name of an app leads, with the names of their tasks.
fn shared_targets(zone: &Zone, entry: &AppEntry) -> BTreeSet<String> {
    let host = names::host_names(&entry.app.id).next().unwrap_or_default();
    let name = format!("{}._tcp.marathon.mesos.", names::service_label(&host));
    let name = Name::from_ascii(name).expect("a name of the cluster");
    let answer = zone.lookup(&name, RecordType::SRV, 1);
    let target = |data: &RData| match data {
        RData::SRV(srv) => Some(format!("{}:{}", srv.target, srv.port)),
        _ => None,
    };
    answer.answers.iter().filter_map(|record| target(&record.data)).collect()
}

/// Returns the ports of the ready tasks of an app whose agents are not silent; if no task is ready, the ports of all that run or
/// may run on lost agents.
fn ready_targets(state: &State, entry: &AppEntry) -> BTreeSet<String> {
    let tasks = state.tasks_of(&entry.app.id).filter(|task| state.is_primary(task) != Some(false));
    let running = tasks.filter(|task| is_up(task) && task.condition != Condition::Killing);
    let is_silent = |task: &Task| state.agents.get(&task.agent).is_some_and(|agent| agent.names_withdrawn);
    let is_ready =
        |task: &&Arc<Task>| task.is_healthy() && task.passes_readiness_checks() && !is_silent(task);
    let (ready, others): (Vec<_>, Vec<_>) = running.partition(is_ready);
    let target = |task: &Task, port: &u16| {
        let host = names::host_names(&entry.app.id).next().unwrap_or_default();
        let agent = names::agent_suffix(&task.agent);
        let own = names::canonical_name(&host, &names::task_hash(&task.id), &agent);
        format!("{own}.marathon.mesos.:{port}")
    };
    let named = if ready.is_empty() { others } else { ready };
    named.iter().flat_map(|task| task.host_ports.iter().map(|port| target(task, port))).collect()
}

/// Returns whether the zone equals one that is built anew from the state.
pub(super) fn zone_matches(zone: &Zone, state: &State) -> bool {
    let (mut zone, mut rebuilt) =
        (zone.clone(), dns_zone::records::build_zone(&Zone::new(dns::ZoneSettings::default()), state));
    zone.set_serial(0);
    rebuilt.set_serial(0);
    zone == rebuilt
}
