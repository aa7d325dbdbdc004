//! The versions of one table on the leader, and their way through a session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use feed::{Row, Table};
use mutants::Mutant;
use spec::wire::RoutesPart;

/// The size of a part. Assignments and heartbeats are sent between two parts.
const PART_BYTES: usize = 256 * 1024;
/// An agent that is more versions behind gets a snapshot.
const VERSIONS_KEPT: u64 = 64;

pub(super) struct Publisher<R> {
    pub(super) table: Table<R>,
    /// 0 until the first is published.
    pub(super) version: u64,
    by_source: BTreeMap<String, BTreeSet<Arc<R>>>,
    history: BTreeMap<u64, Table<R>>,
    /// Sessions at the same version share one update.
    encoded: BTreeMap<Option<u64>, Arc<[u8]>>,
}

impl<R> Default for Publisher<R> {
    fn default() -> Self {
        let (table, by_source, history, encoded) = Default::default();
        Self { table, version: 0, by_source, history, encoded }
    }
}

impl<R: Row + Clone> Publisher<R> {
    /// Replaces the rows of one source.
    pub(super) fn set(&mut self, source: &str, part: R::Whole) {
        let mut before = self.by_source.remove(source).unwrap_or_default();
        let mut rows = BTreeSet::new();
        for row in R::split(source, part).into_iter().map(Arc::new) {
            rows.insert(before.take(&row).unwrap_or_else(|| {
                self.table.0.insert(row.clone());
                row
            }));
        }
        before.iter().for_each(|row| drop(self.table.0.remove(row)));
        if !rows.is_empty() {
            self.by_source.insert(source.to_owned(), rows);
        }
    }

    /// Makes the rows the next version, unless nothing has changed. Returns whether it did.
    pub(super) fn publish(&mut self) -> bool {
        let is_new =
            self.history.get(&self.version).is_none_or(|last| last.changes(&self.table).next().is_some());
        if is_new {
            self.history.remove(&self.version.saturating_sub(VERSIONS_KEPT));
            self.version += 1;
            self.history.insert(self.version, self.table.clone());
            self.encoded.clear();
        }
        is_new
    }

    /// Returns the update that a session is to send next. One that is under way is finished first, or a slow agent would never
    /// get any while the table keeps changing.
    pub(super) fn update(&mut self, last: &Delivery) -> Option<Delivery> {
        if last.version == self.version || last.has_part() {
            return None;
        }
        let from = if mutants::is_enabled(Mutant::SkipDifference) { self.version - 1 } else { last.version };
        let base = self.history.contains_key(&last.version).then_some(last.version);
        let encode = || self.table.encode(base.zip(self.history.get(&from))).into();
        let bytes = self.encoded.entry(base).or_insert_with(encode);
        Some(Delivery { version: self.version, sending: Some((bytes.clone(), 0)) })
    }
}

/// The last update that a session was given.
#[derive(Clone, Default)]
pub(super) struct Delivery {
    pub(super) version: u64,
    /// The update and how much of it was sent, until all of it is.
    sending: Option<(Arc<[u8]>, usize)>,
}

/// Leaves out the update, which may have private keys.
impl std::fmt::Debug for Delivery {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Delivery").field("version", &self.version).finish_non_exhaustive()
    }
}

impl Delivery {
    pub(super) fn has_part(&self) -> bool {
        self.sending.is_some()
    }

    pub(super) fn next_part(&mut self) -> Option<RoutesPart> {
        let (bytes, from) = self.sending.take()?;
        let to = bytes.len().min(from + PART_BYTES);
        let part =
            RoutesPart { version: self.version, json: bytes[from..to].to_vec(), is_last: to == bytes.len() };
        self.sending = (!part.is_last).then_some((bytes, to));
        Some(part)
    }
}
