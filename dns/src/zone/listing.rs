//! Lists the names of a zone, for the HTTP API of Mesos-DNS. Their records are those that a question gets.

use std::collections::HashMap;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use spec::dns::names::{self, MARATHON, MASTER_NAMES, METRONOME};

use super::name_parser::{self, APP, INSTANCE};
use super::{EndpointReadiness, NameScope, SrvProtocol, TaskEntry, TaskKey, Zone, canonical_names, fqdn};
use crate::wire::answer::{NameRecords, Selection};

/// Number of apps or tasks whose names are listed at once, since each lookup searches from the root of a map.
const ENTRIES_PER_LOOKUP: usize = 64;

/// Leaves out no record.
pub(super) const ALL_RECORDS: Selection = Selection { seed: 0, chosen: 0, bytes: usize::MAX };

/// A host that SRV records lead to, with all of its ports: a task may have a thousand.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedService {
    /// The name of the host, with its final dot.
    pub host: String,
    /// The ports, in order.
    pub ports: Vec<u16>,
    /// The addresses of the host.
    pub addresses: Vec<IpAddr>,
}

impl Zone {
    /// Returns all addresses of a name, IPv4 before IPv6. The name may end with a dot.
    pub fn addresses_of(&self, name: &str) -> Vec<IpAddr> {
        let mut addresses = self.all_records(name).map(|found| found.addresses).unwrap_or_default();
        addresses.sort_unstable();
        addresses
    }

    /// Returns all services of a name, such as `_web._tcp.marathon.mesos`, in order.
    pub fn services_of(&self, name: &str) -> Vec<ListedService> {
        let services = self.all_records(name).map(|found| found.services).unwrap_or_default();
        let mut hosts = HashMap::new();
        for service in &services {
            let new = || (&service.host, Vec::new());
            hosts.entry(Arc::as_ptr(&service.host)).or_insert_with(new).1.push(service.port);
        }
        let listed = hosts.into_values().map(|(host, mut ports)| {
            ports.sort_unstable();
            ListedService { host: host.name.to_string(), ports, addresses: host.addresses.clone() }
        });
        let mut listed: Vec<ListedService> = listed.collect();
        listed.sort_unstable();
        listed
    }

    /// Whether a name has no records only because no leader is known. It may end with a dot.
    pub fn lacks_leader(&self, name: &str) -> bool {
        fqdn(name.strip_suffix('.').unwrap_or(name)).is_some_and(|name| self.awaits_leader(&name))
    }

    /// Returns all records of a name. An answer for DNS would take several times as long, and lists have millions of names.
    fn all_records(&self, name: &str) -> Option<NameRecords> {
        let name = fqdn(name.strip_suffix('.').unwrap_or(name))?;
        let text = name_parser::labels_below_apex(&name, &self.apex)?;
        let parsed = name_parser::parse_name(&text);
        self.records_of(&parsed, ALL_RECORDS)
    }

    /// Returns the names of masters, agents, frameworks, the runs of jobs and numbered instances, of which there are few.
    fn names_beside_apps(&self) -> Vec<String> {
        let others = ["slave", "_leader._tcp", "_leader._udp", "_slave._tcp"];
        let masters = (0..self.all_masters().len()).map(|number| format!("master{number}"));
        let frameworks = [MARATHON, METRONOME].map(|framework| format!("_framework._tcp.{framework}"));
        let runs = self.runs.names().into_iter().map(|name| format!("{name}.{METRONOME}"));
        let instances = self.instances.names().map(|name| format!("{name}.{MARATHON}.{INSTANCE}"));
        let names = MASTER_NAMES.into_iter().chain(others).map(str::to_owned);
        names.chain(masters).chain(frameworks).chain(runs).chain(instances).collect()
    }

    /// Returns the names that an entry of the index stands for: those of hosts or those of services.
    fn names_of_key(&self, key: &str) -> Vec<String> {
        let (scope, path, parents) = match key.strip_prefix('/') {
            Some(path) => (NameScope::App, path, vec![APP.to_owned()]),
            None => (NameScope::Task, key, vec![MARATHON.to_owned(), format!("{MARATHON}.slave")]),
        };
        let host = names::reversed_labels(path);
        let (mut found, is_service) = (Vec::new(), host.starts_with('_'));
        if !is_service {
            found.extend(parents.iter().map(|parent| format!("{host}.{parent}")));
        }
        // Unique names have one entry for both.
        if is_service || scope == NameScope::App {
            let label = if is_service { host } else { names::service_label(&host) };
            for (protocol, text) in [(SrvProtocol::Tcp, "_tcp"), (SrvProtocol::Udp, "_udp")] {
                found.extend(parents.iter().map(|parent| format!("{label}.{text}.{parent}")));
                let ports = self.port_names(scope, &label, protocol).into_iter();
                found.extend(ports.map(|port| format!("_{port}.{label}.{text}.{}", parents[0])));
            }
        }
        found
    }

    /// Returns the names of the ports of the tasks behind a service label, each once.
    fn port_names(&self, scope: NameScope, label: &str, protocol: SrvProtocol) -> Vec<String> {
        let tasks = self.tasks_by_name(scope, label, ALL_RECORDS, |_| true);
        let mut ports: Vec<String> = tasks.iter().flat_map(|task| task.port_names(protocol)).collect();
        ports.sort_unstable();
        ports.dedup();
        ports
    }
}

fn names_of_task(task: &TaskEntry) -> Vec<String> {
    let both = |name: String| [format!("{name}.{MARATHON}"), format!("{name}.{MARATHON}.slave")];
    canonical_names(task).flat_map(both).collect()
}

/// Returns every name of the zone that can have addresses or services, with its final dot. The iterator owns
/// the zone, so that a list can be sent while it is made.
pub fn list_names(zone: Arc<Zone>) -> impl Iterator<Item = String> + Send {
    let (others, ending) = (zone.names_beside_apps(), format!(".{}.", zone.settings.domain));
    let (by_key, mut last_key) = (zone.clone(), None::<Arc<str>>);
    let of_apps = std::iter::from_fn(move || {
        let after = last_key.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let entries = by_key.apps.range::<_, str>((after, Bound::Unbounded)).take(ENTRIES_PER_LOOKUP);
        let keys: Vec<Arc<str>> = entries.map(|(key, _)| key.clone()).collect();
        last_key = Some(keys.last()?.clone());
        Some(keys.iter().flat_map(|key| by_key.names_of_key(key)).collect::<Vec<_>>())
    });
    let of_tasks = EndpointReadiness::ALL.into_iter().flat_map(move |readiness| {
        let (zone, mut last_task_key) = (zone.clone(), None::<TaskKey>);
        std::iter::from_fn(move || {
            let after = last_task_key.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let entries = zone.tasks[readiness as usize].range::<_, TaskKey>((after, Bound::Unbounded));
            let tasks: Vec<_> =
                entries.take(ENTRIES_PER_LOOKUP).map(|(key, task)| (*key, task.clone())).collect();
            last_task_key = Some(tasks.last()?.0);
            Some(tasks.iter().flat_map(|(_, task)| names_of_task(task)).collect::<Vec<_>>())
        })
    });
    let names = others.into_iter().chain(of_apps.flatten()).chain(of_tasks.flatten());
    names.map(move |name| name + &ending)
}
