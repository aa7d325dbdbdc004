//! I1: what was acknowledged is never lost or reverted. I2: one leader per term, one log, equal states.

use base::ids::DeploymentId;
use base::time::Timestamp;
use state::{Event, State};

use super::{Checks, ReferenceEntry};
use crate::master::ObservedEntry;
use crate::queue::Millis;
use crate::stats::SimStats;

/// Number of states that are kept for comparison, far more than any replica is behind.
const HISTORY_MAX: usize = 4_000;
/// Whole states of two replicas are compared at every multiple of this index; between, the outcomes and events of each
/// entry. That takes a fraction of the time, and a difference in the state stays until the next comparison.
const STATES_EVERY: u64 = 8;
/// Snapshots of two replicas are compared byte by byte at every multiple of this index.
const BYTES_EVERY: u64 = 64;

impl Checks {
    /// Checks an entry that a master has applied: the first time against the state before it, later against
    /// the first time.
    pub fn applied(&mut self, now: Millis, master: u64, entry: ObservedEntry, stats: &mut SimStats) {
        let index = entry.applied.index;
        if index <= self.last_index() {
            return self.compare(now, master, &entry, stats);
        }
        stats.commits += 1;
        stats.commands += entry.batch.commands.len() as u64;
        let ended = entry.applied.events.iter().filter(|event| matches!(event, Event::RunEnded { .. }));
        stats.runs_ended += ended.count() as u64;
        let evicted = entry.applied.events.iter().filter(|event| matches!(event, Event::Evicted { .. }));
        stats.evictions += evicted.count() as u64;
        let before = self.history.last_key_value().map(|(_, entry)| entry.after.clone()).unwrap_or_default();
        self.record_changes(now, &entry);
        self.check_entry(now, &before, &entry);
        let ObservedEntry { bytes, outcomes, applied, after, .. } = entry;
        let snapshot =
            if index.is_multiple_of(BYTES_EVERY) { after.snapshot().collect() } else { Vec::new() };
        self.history.insert(index, ReferenceEntry { bytes, outcomes, applied, after, snapshot });
        if self.history.len() > HISTORY_MAX {
            self.history.pop_first();
        }
    }

    /// Compares an entry with what the first master that applied it had.
    fn compare(&mut self, now: Millis, master: u64, entry: &ObservedEntry, stats: &mut SimStats) {
        let index = entry.applied.index;
        let oldest = self.history.first_key_value().map_or(0, |(oldest, _)| *oldest);
        let Some(reference) = self.history.get(&index) else {
            let known = index < oldest;
            return self.require(known, now, "I2", || {
                format!("m{master} applies entry {index}, which no other master has")
            });
        };
        stats.compared += 1;
        if reference.bytes != entry.bytes {
            let text = format!("entry {index} of m{master} differs from the one that was applied before");
            return self.fail(now, "I2", text);
        }
        let equal = reference.outcomes == entry.outcomes
            && reference.applied == entry.applied
            && (!index.is_multiple_of(STATES_EVERY) || reference.after == entry.after)
            && (!index.is_multiple_of(BYTES_EVERY)
                || reference.snapshot == entry.after.snapshot().collect::<Vec<_>>());
        self.require(equal, now, "I2", || {
            format!("the state of m{master} at index {index} differs from that of other masters")
        });
    }

    /// Checks a state that a master has restored from a snapshot.
    pub fn restored(&mut self, now: Millis, master: u64, state: &State, stats: &mut SimStats) {
        if state.index > 0 {
            stats.snapshots_received += 1;
        }
        if let Some(reference) = self.history.get(&state.index) {
            stats.compared += 1;
            let equal = reference.after == *state;
            self.require(equal, now, "I2", || {
                format!(
                    "the state that m{master} restores at index {} differs from that of other masters",
                    state.index
                )
            });
        }
    }

    /// Checks a master that begins to lead, after it has applied everything of earlier terms.
    pub fn leader_elected(&mut self, now: Millis, master: u64, term: u64, applied: u64) {
        let first = *self.leaders.entry(term).or_insert(master);
        self.require(first == master, now, "I2", || {
            format!("m{first} and m{master} both lead in term {term}")
        });
        self.current_leaders.insert(master, term);
        let acknowledged = self.acknowledged.range(..term).map(|(_, index)| *index).max().unwrap_or(0);
        self.require(applied >= acknowledged, now, "I1", || {
            format!(
                "m{master} leads in term {term} from index {applied}; {acknowledged} was acknowledged before"
            )
        });
    }

    /// Records that a master no longer leads.
    pub fn leader_deposed(&mut self, master: u64) {
        self.current_leaders.remove(&master);
    }

    /// Checks a change that a master acknowledges to a client.
    pub fn acknowledged(
        &mut self,
        now: Millis,
        master: u64,
        term: u64,
        id: DeploymentId,
        version: Timestamp,
    ) {
        let known = self.accepted.get(&id).copied();
        match known {
            Some((index, accepted)) if accepted == version => {
                let latest = self.acknowledged.entry(term).or_default();
                *latest = (*latest).max(index);
            }
            _ => self.fail(
                now,
                "I1",
                format!("m{master} acknowledges {id:?}, which is not in the log: {known:?}"),
            ),
        }
    }

    /// Returns the lowest index that a read which begins now must see: the latest that was acknowledged or
    /// read before.
    pub fn min_read_index(&self) -> u64 {
        self.acknowledged.values().copied().fold(self.last_read_index, u64::max)
    }

    /// Checks the index of the state that a client has read.
    pub fn check_read(&mut self, now: Millis, client: usize, floor: u64, index: u64) {
        self.require(index >= floor, now, "I1", || {
            format!(
                "c{client} reads the state at index {index}, although {floor} was visible before its request"
            )
        });
        self.last_read_index = self.last_read_index.max(index);
    }

    /// Returns the index of the last entry that any master has applied.
    pub fn last_index(&self) -> u64 {
        self.history.last_key_value().map_or(0, |(last, _)| *last)
    }

    /// Checks a change of which a client is told that it was surely not made.
    pub fn record_not_applied(&mut self, now: Millis, id: DeploymentId) {
        let made = self.accepted.contains_key(&id);
        self.require(!made, now, "I1", || format!("{id:?} is applied, and a client is told that it is not"));
        self.refused.insert(id);
    }

    /// Records that a change was accepted at this index.
    pub(super) fn accept(&mut self, now: Millis, id: DeploymentId, index: u64, version: Timestamp) {
        let refused = self.refused.contains(&id);
        self.require(!refused, now, "I1", || {
            format!("{id:?} is applied after a client was told that it is not")
        });
        self.accepted.entry(id).or_insert((index, version));
    }

    /// Checks after convergence that a master has applied everything that was acknowledged.
    pub fn check_acknowledged(&mut self, now: Millis, master: u64, applied: u64) {
        let acknowledged = self.acknowledged.values().copied().max().unwrap_or(0);
        self.require(applied >= acknowledged, now, "I1", || {
            format!("m{master} has applied only {applied}, and {acknowledged} was acknowledged")
        });
    }
}
