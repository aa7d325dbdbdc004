//! The routing tables that the leader gives to ingresses: their versions, and which backends are still in use. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use base::ids::AgentId;
use planner::control::IngressBackends;
use routes::{IngressReport, RoutingTable};

use super::table_parts::EncodedTable;

/// The latest table.
#[derive(Default)]
pub(super) struct LatestTable {
    pub(super) encoded: EncodedTable,
    table: RoutingTable,
    listed: Arc<BTreeSet<SocketAddr>>,
    /// The backends of earlier tables that some ingress may still have, each with the first version without it.
    removed: BTreeMap<SocketAddr, u64>,
    /// For each version that some ingress may have, the last log index at which it was current.
    indexes: BTreeMap<u64, u64>,
}

impl LatestTable {
    /// Takes the table of a log index. It is the next version unless nothing has changed.
    pub(super) fn replace(&mut self, table: RoutingTable, index: u64) {
        if self.encoded.version == 0 || table != self.table {
            self.add_version(table);
        }
        self.indexes.insert(self.encoded.version, index);
    }

    fn add_version(&mut self, table: RoutingTable) {
        self.encoded.replace(&table);
        let listed: BTreeSet<_> = table.backends().collect();
        self.removed.extend(self.listed.difference(&listed).map(|backend| (*backend, self.encoded.version)));
        (self.table, self.listed) = (table, Arc::new(listed));
    }

    /// Forgets the versions that none of the ingresses with these reports has any more. Returns the last log index whose table
    /// all of them have.
    pub(super) fn confirm(&mut self, reports: &BTreeMap<AgentId, Arc<IngressReport>>) -> u64 {
        let oldest = reports.values().map(|report| report.version).min().unwrap_or(self.encoded.version);
        self.removed.retain(|_, version| *version > oldest);
        self.indexes.retain(|version, _| *version >= oldest);
        self.indexes.get(&oldest).copied().unwrap_or(0)
    }

    /// Returns the backends that the ingresses with these reports use.
    pub(super) fn backends(&self, reports: &BTreeMap<AgentId, Arc<IngressReport>>) -> IngressBackends {
        let draining = reports.values().flat_map(|report| &report.draining).chain(self.removed.keys());
        IngressBackends { listed: self.listed.clone(), draining: draining.copied().collect() }
    }
}

#[cfg(test)]
mod tests {
    use routes::{HttpRoute, WeightedBackend};

    use super::*;
    use crate::agent_sessions::table_parts::TableSubscription;

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    fn table(ports: impl IntoIterator<Item = u16>) -> RoutingTable {
        let backends = ports.into_iter().map(|port| WeightedBackend { address: address(port), weight: 1 });
        let route = HttpRoute { backends: backends.collect(), ..HttpRoute::default() };
        RoutingTable { routes: vec![route], ..RoutingTable::default() }
    }

    #[test]
    fn a_large_table_arrives_whole_before_the_next_and_an_equal_one_is_not_sent() {
        let (mut latest, mut subscription) =
            (LatestTable::default(), TableSubscription::<IngressReport>::default());
        latest.replace(table(1..20_000), 10);
        subscription.offer(&latest.encoded);
        let mut parts = vec![subscription.next_part().unwrap()];
        latest.replace(table([1]), 20);
        subscription.offer(&latest.encoded);
        parts.extend(std::iter::from_fn(|| subscription.next_part()));
        assert!(parts.len() > 1 && parts.iter().position(|part| part.is_last) == Some(parts.len() - 1));
        let json: Vec<u8> = parts.into_iter().flat_map(|part| part.json).collect();
        assert!(serde_json::from_slice::<RoutingTable>(&json).unwrap() == table(1..20_000));

        subscription.offer(&latest.encoded);
        assert!(subscription.next_part().is_some_and(|part| part.version == 2 && part.is_last));
        latest.replace(table([1]), 30);
        subscription.offer(&latest.encoded);
        assert!(!subscription.has_part());
    }

    #[test]
    fn a_removed_backend_is_in_use_until_every_ingress_has_the_table_and_no_traffic_for_it() {
        let mut latest = LatestTable::default();
        latest.replace(table([1, 2]), 10);
        latest.replace(table([1]), 20);
        latest.replace(table([1]), 30);
        let mut draining = |version, ports: &[u16]| {
            let draining = ports.iter().copied().map(address).collect();
            let slow = IngressReport { version, draining, ..IngressReport::default() };
            let fast = IngressReport { version: 2, ..IngressReport::default() };
            let reports = [(AgentId::new("a"), Arc::new(slow)), (AgentId::new("b"), Arc::new(fast))];
            let reports = BTreeMap::from(reports);
            (latest.confirm(&reports), Vec::from_iter(latest.backends(&reports).draining))
        };
        assert_eq!(draining(1, &[]), (10, vec![address(2)]));
        assert_eq!(draining(2, &[2]), (30, vec![address(2)]));
        assert_eq!(draining(2, &[]), (30, Vec::new()));
    }
}
