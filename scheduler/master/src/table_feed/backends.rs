//! A routing table, and which of its present and former backends ingresses still use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use feed::{RouteRow, Table};
use imbl::ordset::DiffItem;
use mutants::Mutant;
use routes::IngressReport;

use super::publisher::Publisher;

#[derive(Default)]
pub(super) struct RouteVersions {
    pub(super) publisher: Publisher<RouteRow>,
    pub(super) listed: Arc<BTreeSet<SocketAddr>>,
    /// The last version, and how many of its rows have each backend.
    counted: Table<RouteRow>,
    rows: BTreeMap<SocketAddr, i32>,
    /// The backends of earlier versions that some ingress may still have, each with the first version without it.
    removed: BTreeMap<SocketAddr, u64>,
    /// For each version that some ingress may have, the last log index at which it was current.
    indexes: BTreeMap<u64, u64>,
}

impl RouteVersions {
    /// Publishes the rows as the table of a log index.
    pub(super) fn publish(&mut self, index: u64) {
        if self.publisher.publish() {
            let Publisher { table, version, .. } = &self.publisher;
            let mut touched = Vec::new();
            for change in self.counted.0.diff(&table.0) {
                let (row, more) = match change {
                    DiffItem::Add(row) => (row, 1),
                    DiffItem::Remove(row) => (row, -1),
                };
                let Some(backend) = row.backend() else { continue };
                *self.rows.entry(backend).or_default() += more;
                touched.push(backend);
            }
            for backend in touched {
                let listed = Arc::make_mut(&mut self.listed);
                if self.rows.get(&backend) > Some(&0) {
                    listed.insert(backend);
                } else if listed.remove(&backend) {
                    self.rows.remove(&backend);
                    self.removed.insert(backend, *version);
                }
            }
            self.counted = table.clone();
        }
        self.indexes.insert(self.publisher.version, index);
    }

    /// Forgets the versions that none of the ingresses with these reports has any more, and adds the former backends that they
    /// use to `draining`. Returns the last log index whose table all of them have, if there are any. An ingress whose report is
    /// awaited may use every former backend.
    pub(super) fn confirm(
        &mut self,
        reports: &[&IngressReport],
        is_any_awaited: bool,
        draining: &mut BTreeSet<SocketAddr>,
    ) -> Option<u64> {
        let oldest = reports.iter().map(|report| report.version).min().unwrap_or(self.publisher.version);
        self.removed.retain(|_, version| {
            (is_any_awaited || *version > oldest) && !mutants::is_enabled(Mutant::KillListed)
        });
        self.indexes.retain(|version, _| *version >= oldest);
        draining.extend(reports.iter().flat_map(|report| &report.draining).chain(self.removed.keys()));
        (!reports.is_empty()).then(|| self.indexes.get(&oldest).copied().unwrap_or(0))
    }
}
