//! Reads the records of a name that very many tasks share, in parts. Each part begins behind the last task of the one before,
//! so that no task is passed over again.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use base::ids::AppId;
use hickory_proto::rr::{Name, Record, RecordType};
use imbl::OrdSet;

use super::listing::ALL_RECORDS;
use super::name_parser::{self, ParsedName};
use super::{TaskEntry, TaskKey, Zone, index_key};
use crate::wire::answer::{CANDIDATES_MIN, NameRecords, TASKS_READ_MIN};

/// Number of records after which a part ends, with all records of its last task. A datagram has space for about as many.
const RECORDS_MIN: usize = 16;

/// The position of a task among all that share a name.
#[derive(Clone, Copy, Debug)]
struct TaskPosition {
    /// The number of its app, which counts once for each readiness that the name contains.
    group: usize,
    key: TaskKey,
}

/// Reads the records of one name and type. The zone must stay the same.
#[derive(Debug)]
pub(crate) struct TaskReader {
    /// Decides with which task each app begins.
    seed: u64,
    /// The last task that was read.
    last: Option<TaskPosition>,
    /// The addresses that were read: tasks may share them.
    addresses: HashSet<IpAddr>,
}

impl TaskReader {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, last: None, addresses: HashSet::new() }
    }

    /// Returns the size of the addresses in bytes.
    pub(crate) fn size(&self) -> usize {
        self.addresses.capacity() * size_of::<IpAddr>()
    }

    /// Returns the next records: none after the last ones, or if the next [`TASKS_READ_MIN`] tasks have no other ones. `None` if
    /// no tasks of apps share the name.
    pub(crate) fn read(&mut self, zone: &Zone, name: &Name, kind: RecordType) -> Option<Vec<Record>> {
        let text = name_parser::labels_below_apex(name, &zone.apex)?;
        let parsed = name_parser::parse_name(&text);
        let (scope, label) = match parsed {
            ParsedName::Host(scope, host) => (scope, host),
            ParsedName::Service { scope, label, .. } => (scope, label),
            _ => return None,
        };
        let apps = zone.apps.get(index_key(scope, label).as_str())?;
        if self.last.is_none() {
            // The distances between keys differ, so some tasks follow a random position more often than others. The first one is
            // therefore any of those that follow it.
            let next = zone.tasks_after(apps, self.seed, None).take(CANDIDATES_MIN);
            let next: Vec<TaskKey> = next.map(|(position, _)| position.key).collect();
            self.seed = next.get(self.seed as usize % next.len().max(1))?.position();
        }
        let (mut addresses, mut ports) = (Vec::new(), Vec::new());
        for (position, task) in zone.tasks_after(apps, self.seed, self.last).take(TASKS_READ_MIN) {
            self.last = Some(position);
            if let ParsedName::Service { protocol, port, .. } = parsed {
                let found = task.service_ports(scope, protocol, port);
                ports.extend(found.into_iter().map(|port| (task, port)));
            } else {
                let found = task.addresses_in(scope).iter().copied();
                let found = found.filter(|ip| ip.is_ipv4() == (kind == RecordType::A));
                addresses.extend(found.filter(|ip| self.addresses.insert(*ip)));
            }
            if addresses.len() + ports.len() >= RECORDS_MIN {
                break;
            }
        }
        let found = match ports.is_empty() {
            true => NameRecords::addresses(addresses),
            false => NameRecords::services(zone.srv_targets(ports, label), 0),
        };
        Some(found.answer(name, kind, zone.settings.ttl, ALL_RECORDS).answers)
    }
}

impl Zone {
    /// Returns the tasks that a name of these apps contains, in an order that depends on the seed. Begins behind `last`.
    fn tasks_after<'z>(
        &'z self,
        apps: &'z OrdSet<AppId>,
        seed: u64,
        last: Option<TaskPosition>,
    ) -> impl Iterator<Item = (TaskPosition, &'z Arc<TaskEntry>)> {
        let readiness = self.named_readiness(apps).iter();
        let groups = readiness.flat_map(move |readiness| apps.iter().map(move |app| (*readiness, app)));
        let groups = groups.enumerate().skip(last.map_or(0, |last| last.group));
        groups.flat_map(move |(group, (readiness, app))| {
            let last = last.filter(|last| last.group == group).map(|last| last.key);
            let tasks = self.tasks_of(app, readiness, seed, last);
            tasks.map(move |(key, task)| (TaskPosition { group, key: *key }, task))
        })
    }
}
