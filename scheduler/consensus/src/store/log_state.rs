//! What is kept in memory of a log: its first and last index, the term and size of each entry, the hard
//! state, and the metadata of the current snapshot. All stores answer from it. It does no I/O.

use std::collections::VecDeque;

use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState, SnapshotMetadata};

use super::{CompactedLog, InstallableSnapshot, WriteBatch};

/// Index and term of a log entry, which together identify it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryId {
    /// Index of the entry.
    pub index: u64,
    /// Term in which it was proposed.
    pub term: u64,
}

/// What is known of a log without reading it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogState {
    /// The entry before the first one.
    base: EntryId,
    /// Term and size of each entry after `base`.
    entries: VecDeque<EntryMeta>,
    bytes: u64,
    hard_state: HardState,
    snapshot: SnapshotMetadata,
    snapshot_file: u64,
    snapshot_chunks: u32,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct EntryMeta {
    term: u64,
    bytes: u32,
}

impl LogState {
    /// Creates the state of a log without entries that begins after `base`. The last arguments are the number
    /// of the snapshot's file, and how many chunks the file has.
    pub fn new(
        base: EntryId,
        hard_state: HardState,
        snapshot: SnapshotMetadata,
        snapshot_file: u64,
        snapshot_chunks: u32,
    ) -> Self {
        Self { base, hard_state, snapshot, snapshot_file, snapshot_chunks, ..Self::default() }
    }

    /// The entry before the first one.
    pub fn base(&self) -> EntryId {
        self.base
    }

    /// Index of the first entry, whether or not it exists.
    pub(crate) fn first_index(&self) -> u64 {
        self.base.index + 1
    }

    /// Index of the last entry, or of the base when there is none.
    pub fn last_index(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    /// Term of an entry, or of the base.
    pub fn term(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        let at = index.checked_sub(self.first_index())?;
        self.entries.get(usize::try_from(at).ok()?).map(|entry| entry.term)
    }

    /// Size of all entries together.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Term, vote and commit index.
    pub(crate) fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// Index, term and members of the current snapshot.
    pub fn snapshot(&self) -> &SnapshotMetadata {
        &self.snapshot
    }

    /// Number of the current snapshot's file, and how many chunks it has.
    pub(crate) fn snapshot_file(&self) -> (u64, u32) {
        (self.snapshot_file, self.snapshot_chunks)
    }

    /// Returns the index to compact to, so that at most `entries` and `bytes` remain before `upto`.
    pub(crate) fn compaction_index(&self, upto: u64, entries: u64, bytes: u64) -> u64 {
        let mut kept = 0;
        let mut index = upto.min(self.last_index());
        while index > self.base.index && upto - index < entries {
            let Some(entry) = self.entries.get((index - self.first_index()) as usize) else {
                break;
            };
            kept += u64::from(entry.bytes);
            if kept > bytes {
                break;
            }
            index -= 1;
        }
        index
    }

    /// Checks a write, because a store must never hold a log with a gap. The error says what is wrong.
    pub fn check(&self, write: &WriteBatch) -> Result<(), String> {
        let mut next = self.bounds_before(write);
        for (at, entry) in write.entries.iter().enumerate() {
            if at == 0 && (self.first_allowed(write)..=next.1 + 1).contains(&entry.index) {
                next.1 = entry.index;
            } else if entry.index == next.1 + 1 {
                next.1 += 1;
            } else {
                return Err(format!("entry {} does not follow entry {}", entry.index, next.1));
            }
        }
        match &write.install {
            Some(received) if received.meta.index < self.snapshot.index => Err(format!(
                "the snapshot at index {} is older than the current one at index {}",
                received.meta.index, self.snapshot.index
            )),
            _ => Ok(()),
        }
    }

    /// Checks a snapshot of this member's own state at `meta`, with which the log is to begin after
    /// `compact`.
    pub(crate) fn check_compaction(&self, meta: &SnapshotMetadata, compact: u64) -> Result<(), String> {
        let commit = self.hard_state.commit;
        if meta.index > commit.min(self.last_index()) || meta.index <= self.snapshot.index {
            return Err(format!(
                "a snapshot at index {} must be newer than the last one and covered by commit index {commit}",
                meta.index
            ));
        }
        if compact > meta.index {
            return Err(format!("compacting to {compact} beyond the snapshot at {}", meta.index));
        }
        Ok(())
    }

    /// Returns the base and the last index before the entries of `write` are appended.
    fn bounds_before(&self, write: &WriteBatch) -> (u64, u64) {
        match &write.install {
            Some(InstallableSnapshot { meta, .. }) => (meta.index, meta.index),
            None => (self.base.index, self.last_index()),
        }
    }

    /// Returns the base of the log once it is compacted to this index.
    pub(crate) fn base_after(&self, compact: u64) -> EntryId {
        match self.term(compact) {
            Some(term) if compact > self.base.index => EntryId { index: compact, term },
            _ => self.base,
        }
    }

    fn first_allowed(&self, write: &WriteBatch) -> u64 {
        self.bounds_before(write).0 + 1
    }

    /// Applies a write that has been made durable. `check` must have accepted it.
    pub fn apply(&mut self, write: &WriteBatch) {
        if let Some(InstallableSnapshot { meta, file_number, chunk_count }) = &write.install {
            self.base = EntryId { index: meta.index, term: meta.term };
            self.entries.clear();
            self.bytes = 0;
            self.snapshot = meta.clone();
            (self.snapshot_file, self.snapshot_chunks) = (*file_number, *chunk_count);
        }
        if let Some(first) = write.entries.first() {
            self.truncate(first.index);
        }
        write.entries.iter().for_each(|entry| self.push(entry));
        if let Some(hard_state) = &write.hard_state {
            self.hard_state = hard_state.clone();
        }
    }

    /// Applies a compaction: the member's own snapshot is the current one, and entries before the new base
    /// are dropped.
    pub(crate) fn apply_compaction(&mut self, compacted: &CompactedLog) {
        self.snapshot = compacted.meta.clone();
        (self.snapshot_file, self.snapshot_chunks) = (compacted.file_number, compacted.chunk_count);
        self.compact(compacted.base.index);
    }

    /// Sets the hard state that a log begins with when it is read from disk.
    pub(super) fn set_hard_state(&mut self, state: &HardState) {
        self.hard_state = state.clone();
    }

    /// Applies a frame that is read from disk again. The log may begin later than when the frame was written,
    /// so entries up to the base are skipped.
    pub(super) fn replay(&mut self, entries: &[Entry], hard_state: &HardState) -> Result<(), String> {
        if let Some(first) = entries.first() {
            self.truncate(first.index);
        }
        let base = self.base.index;
        for entry in entries.iter().filter(|entry| entry.index > base) {
            if entry.index != self.last_index() + 1 {
                return Err(format!("entry {} has no predecessor", entry.index));
            }
            self.push(entry);
        }
        self.hard_state = hard_state.clone();
        Ok(())
    }

    /// Adds the next entry.
    pub fn push(&mut self, entry: &Entry) {
        let bytes = entry.compute_size();
        self.entries.push_back(EntryMeta { term: entry.term, bytes });
        self.bytes += u64::from(bytes);
    }

    /// Removes the entries from this index on.
    pub(super) fn truncate(&mut self, from: u64) {
        while self.last_index() >= from {
            let Some(entry) = self.entries.pop_back() else {
                return;
            };
            self.bytes -= u64::from(entry.bytes);
        }
    }

    fn compact(&mut self, upto: u64) {
        while self.base.index < upto {
            let Some(entry) = self.entries.pop_front() else {
                return;
            };
            self.bytes -= u64::from(entry.bytes);
            self.base = EntryId { index: self.base.index + 1, term: entry.term };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, data: vec![0; 10].into(), ..Default::default() }
    }

    fn entries(range: std::ops::RangeInclusive<u64>, term: u64) -> WriteBatch {
        WriteBatch { entries: range.map(|index| entry(index, term)).collect(), ..Default::default() }
    }

    fn log() -> LogState {
        let snapshot = SnapshotMetadata { index: 1, term: 1, ..Default::default() };
        let mut log_state =
            LogState::new(EntryId { index: 1, term: 1 }, HardState::default(), snapshot, 1, 0);
        log_state.apply(&entries(2..=9, 2));
        log_state
    }

    #[test]
    fn appending_replaces_a_tail() {
        let mut log_state = log();
        assert_eq!((log_state.first_index(), log_state.last_index()), (2, 9));
        let write = entries(6..=7, 3);
        log_state.check(&write).unwrap();
        log_state.apply(&write);
        assert_eq!(log_state.last_index(), 7);
        assert_eq!((log_state.term(5), log_state.term(6), log_state.term(8)), (Some(2), Some(3), None));
    }

    #[test]
    fn replayed_entries_restore_the_log_state() {
        let state = HardState { term: 3, ..HardState::default() };
        let mut log_state = log();
        log_state.compact(5);
        // A tail that begins before the base, as in a frame that is older than the base.
        log_state.replay(&entries(3..=7, 3).entries, &state).unwrap();
        assert_eq!((log_state.base().index, log_state.last_index(), log_state.term(6)), (5, 7, Some(3)));
        assert_eq!((log_state.hard_state(), log_state.bytes()), (&state, log().bytes() / 4));
        log_state.replay(&entries(2..=4, 3).entries, &state).unwrap();
        assert_eq!(log_state.last_index(), 5, "what followed it was replaced");
        assert!(log_state.replay(&entries(7..=8, 3).entries, &state).is_err(), "a gap");
        log_state.replay(&entries(6..=6, 4).entries, &state).unwrap();
        assert_eq!(log_state.term(6), Some(4));
    }

    #[test]
    fn appending_with_a_gap_is_refused() {
        let log_state = log();
        assert!(log_state.check(&entries(11..=12, 2)).is_err());
        assert!(log_state.check(&entries(1..=3, 2)).is_err());
        assert!(log_state.check(&entries(10..=12, 2)).is_ok());
    }

    #[test]
    fn uncommitted_and_older_snapshots_are_refused() {
        let mut log_state = log();
        log_state.set_hard_state(&HardState { commit: 7, ..HardState::default() });
        let check = |index, compact| {
            log_state.check_compaction(&SnapshotMetadata { index, ..Default::default() }, compact)
        };
        for (index, compact, accepted) in
            [(7, 7, true), (2, 0, true), (7, 8, false), (8, 7, false), (1, 1, false), (10, 1, false)]
        {
            assert_eq!(check(index, compact).is_ok(), accepted, "{index} {compact}");
        }
    }

    #[test]
    fn compaction_keeps_what_is_asked_for_by_count_and_by_bytes() {
        let log_state = log();
        assert_eq!(log_state.compaction_index(8, 3, u64::MAX), 5);
        assert_eq!(log_state.compaction_index(8, 100, u64::MAX), 1);
        let each = log_state.bytes() / 8;
        assert_eq!(log_state.compaction_index(8, 100, each * 2), 6);
        assert_eq!(log_state.compaction_index(8, 0, u64::MAX), 8);
    }

    #[test]
    fn compacting_moves_the_base() {
        let mut log_state = log();
        let meta = SnapshotMetadata { index: 7, term: 2, ..Default::default() };
        let base = log_state.base_after(5);
        assert_eq!(base, EntryId { index: 5, term: 2 });
        log_state.apply_compaction(&CompactedLog {
            meta,
            file_number: 2,
            chunk_count: 3,
            base,
            first_segment: 1,
        });
        assert_eq!(log_state.base(), base);
        assert_eq!((log_state.term(4), log_state.term(5), log_state.last_index()), (None, Some(2), 9));
        assert_eq!(log_state.snapshot_file(), (2, 3));
    }
}
