//! Power cuts and dying processes: whatever a crash leaves of the log on disk, no acknowledged commit is lost
//! and none is torn. `recording_disk` produces the crashes.

use std::path::PathBuf;
use std::sync::Arc;

use raft::eraftpb::{Entry, HardState, SnapshotMetadata};
use redb::Database;

use super::metadata::{self, MetadataDb};
use super::recording_disk::RecordingDisk;
use super::tests::{
    append, compact_with_snapshot, contents, first_snapshot, identity, meta, received, staged,
};
use super::wal::{SegmentSizes, StoreDirectory, Wal};
use super::*;

/// Segments so small that most frames begin a new one, and some frames are larger than one.
const SIZES: SegmentSizes = SegmentSizes { first: 12 << 10, usual: 14 << 10 };

fn database(disk: &RecordingDisk) -> Database {
    Database::builder().create_with_backend(disk.database()).unwrap()
}

fn folder(disk: &RecordingDisk) -> StoreDirectory {
    StoreDirectory::new(Arc::new(disk.clone()), PathBuf::from("(recorded)"))
}

fn opened(disk: &RecordingDisk) -> Result<DiskStore, StoreError> {
    let file = MetadataDb::new(database(disk), PathBuf::from("(recorded)"));
    DiskStore::with_files(file, folder(disk), SIZES, None)
}

fn founded(disk: &RecordingDisk) -> DiskStore {
    let (identity, first) = (identity(), first_snapshot());
    let state = metadata::initial_hard_state(&first.meta);
    let first = data_dir::write_initial_snapshot(folder(disk), &identity, first, 1).unwrap();
    let wal = Wal::create(folder(disk), identity.raft_group, 1, state, SIZES).unwrap();
    metadata::write_initial(&database(disk), &identity, &first, wal.range()).unwrap();
    opened(disk).unwrap()
}

/// A snapshot that is part of a step, and its size in bytes.
#[derive(Clone)]
enum SnapshotStep {
    Received(SnapshotMetadata, usize),
    /// A compaction to an index. The step's entries are written before the snapshot becomes the current one
    /// (`write_first`), or after that and before the store takes note.
    Own {
        meta: SnapshotMetadata,
        compact: u64,
        bytes: usize,
        write_first: bool,
    },
}

/// The next step in the history of a log.
struct StoreStep {
    taking: Option<SnapshotStep>,
    write: WriteBatch,
}

impl StoreStep {
    /// Draws a step: mostly appends, sometimes a replaced tail or a snapshot.
    fn draw(log_state: &LogState, source: &mut fastrand::Rng) -> Self {
        let (last, state) = (log_state.last_index(), log_state.hard_state());
        let term = state.term + u64::from(source.u8(..5) == 0);
        let hard_state = |commit| Some(HardState { term, vote: 1, commit, ..HardState::default() });
        let entry = |index, bytes| Entry { index, term, data: vec![1; bytes].into(), ..Entry::default() };
        let meta = |index| SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        let kind = source.u8(..10);
        let bytes = source.usize(1..9000);
        if kind == 0 {
            let at = last + source.u64(1..5);
            let entries: Vec<_> = (at + 1..=at + source.u64(..3)).map(|index| entry(index, 900)).collect();
            let hard_state = hard_state(at + entries.len() as u64);
            let write = WriteBatch { entries, hard_state, ..WriteBatch::default() };
            return Self { taking: Some(SnapshotStep::Received(meta(at), bytes)), write };
        }
        let from = if kind < 5 { state.commit + 1 } else { last + 1 };
        let most = if kind == 9 { 9000 } else { 2000 };
        let entries: Vec<_> = (from..=from + 2).map(|index| entry(index, source.usize(1..most))).collect();
        let write = WriteBatch { entries, hard_state: hard_state(from), ..WriteBatch::default() };
        let compaction = || SnapshotStep::Own {
            meta: meta(state.commit),
            compact: (state.commit - 1).max(log_state.base().index),
            bytes,
            write_first: source.bool(),
        };
        let due = kind < 3 && state.commit > log_state.snapshot().index;
        Self { taking: due.then(compaction), write }
    }

    /// Carries out the step. `between` is called after the first of two commits; if it yields true, the step
    /// ends there, as if the process had died.
    fn take(&self, store: &mut dyn LogStore, between: &mut dyn FnMut() -> bool) -> Result<(), StoreError> {
        let mut write = self.write.clone();
        let (meta, compact, bytes, write_first) = match self.taking.clone() {
            Some(SnapshotStep::Own { meta, compact, bytes, write_first }) => {
                (meta, compact, bytes, write_first)
            }
            Some(SnapshotStep::Received(meta, bytes)) => {
                write.install = received(meta, staged(store, &[&vec![7; bytes]]));
                return store.commit(write);
            }
            None => return store.commit(write),
        };
        let compaction = store.prepare_compaction(meta, compact)?;
        let staged = staged(store, &[&vec![7; bytes]]);
        if write_first {
            store.commit(write.clone())?;
            if between() {
                return Ok(());
            }
        }
        let compacted = compaction(staged)?.expect("nothing newer came");
        if !write_first {
            if between() {
                return Ok(());
            }
            store.commit(write)?;
        }
        store.finish_compaction(compacted);
        Ok(())
    }

    /// Returns what a crash in the middle of the step may leave, apart from the states before and after it.
    fn halfway(&self, memory: &MemoryDisk) -> Option<MemoryDisk> {
        let crashed = memory.image();
        match &self.taking {
            None => None,
            Some(SnapshotStep::Received(..)) => {
                crashed.inject(DiskFault::FailHalfway);
                self.take(&mut crashed.open(), &mut || false).is_err().then_some(crashed)
            }
            Some(SnapshotStep::Own { .. }) => {
                self.take(&mut crashed.open(), &mut || true).unwrap();
                Some(crashed)
            }
        }
    }
}

/// A log on disk and one in memory with the same history. Simulated clusters run on the latter, which also
/// defines what a crash may leave.
struct StoreHistory {
    store: DiskStore,
    disk: RecordingDisk,
    memory: MemoryDisk,
    /// For each state: the number of operations after which it was acknowledged, the state itself, and those
    /// that may be found before the next one is acknowledged.
    states: Vec<(usize, MemoryDisk, Vec<MemoryDisk>)>,
}

impl StoreHistory {
    fn new() -> Self {
        let disk = RecordingDisk::default();
        let (store, memory) = (founded(&disk), MemoryDisk::create(first_snapshot()).unwrap());
        Self { states: vec![(disk.count(), memory.image(), Vec::new())], store, disk, memory }
    }

    fn write_steps(&mut self, steps: usize, source: &mut fastrand::Rng) {
        for _ in 0..steps {
            let step = StoreStep::draw(self.store.log_state(), source);
            let between = step.halfway(&self.memory);
            step.take(&mut self.memory.open(), &mut || false).unwrap();
            let mut middle = None;
            let count = || {
                middle = Some(self.disk.count());
                false
            };
            step.take(&mut self.store, &mut { count }).unwrap();
            assert_eq!(contents(&self.memory.open()), contents(&self.store));
            if let Some(between) = between {
                self.states.last_mut().unwrap().2.push(between.image());
                self.states.extend(middle.map(|at| (at, between, Vec::new())));
            }
            self.states.last_mut().unwrap().2.push(self.memory.image());
            self.states.push((self.disk.count(), self.memory.image(), Vec::new()));
        }
    }

    /// Returns the states that may be found after a crash at this number of operations.
    fn allowed(&self, after: usize) -> Vec<MemoryDisk> {
        let (_, held, next) = self.states.iter().rfind(|(at, ..)| *at <= after).unwrap();
        [std::slice::from_ref(held), next].concat()
    }

    /// Opens what a crash after this number of operations has left, to continue from there.
    fn after_crash(&self, crashed: RecordingDisk, after: usize, case: &str) -> Self {
        let before = crashed.count();
        let store = opened(&crashed).unwrap_or_else(|error| panic!("{case}: {error}"));
        let (found, allowed) = (contents(&store), self.allowed(after));
        let memory = allowed.iter().find(|allowed| contents(&allowed.open()) == found);
        let memory = memory.unwrap_or_else(|| panic!("{case}: a torn commit")).image();
        let states = vec![(before, memory.image(), allowed), (crashed.count(), memory.image(), Vec::new())];
        Self { store, disk: crashed, memory, states }
    }
}

#[test]
fn a_snapshot_that_fills_the_disk_leaves_the_log_usable() {
    let disk = RecordingDisk::default();
    let mut store = founded(&disk);
    store.commit(append(2..=20, 2)).unwrap();
    store.commit(append(21..=21, 2)).unwrap();
    let compaction = store.prepare_compaction(meta(12, 2), 9).unwrap();
    let snapshot = staged(&store, &[b"state"]);
    disk.set_full(true);
    assert!(compaction(snapshot).unwrap().is_none());
    disk.set_full(false);
    compact_with_snapshot(&mut store, meta(12, 2), 9, &[b"state"]);
    assert_eq!(store.log_state().snapshot().index, 12);
}

#[test]
fn crashes_lose_nothing_acknowledged_and_tear_no_commit() {
    for seed in 0..6 {
        let mut source = fastrand::Rng::with_seed(seed);
        let mut history = StoreHistory::new();
        history.write_steps(30, &mut source);
        for round in 0..30 {
            let after = source.usize(history.states[0].0..=history.disk.count());
            // The process dies or the power fails; after a few more steps the power fails again.
            let kill = source.bool();
            let crashed = if kill {
                history.disk.after_kill(after)
            } else {
                history.disk.after_power_cut(after, &mut source)
            };
            let case =
                format!("seed {seed}, round {round}, {} after {after}", if kill { "kill" } else { "cut" });
            let before = crashed.count();
            let mut second = history.after_crash(crashed, after, &case);
            second.write_steps(3, &mut source);
            if source.bool() {
                second.store.close();
            }
            let after = source.usize(before..=second.disk.count());
            let third = second.disk.after_power_cut(after, &mut source);
            second.after_crash(third, after, &format!("{case}, then {after}"));
        }
    }
}

#[test]
fn the_disk_store_can_crash_in_each_state_of_the_memory_store() {
    let mut source = fastrand::Rng::with_seed(1);
    let mut history = StoreHistory::new();
    history.write_steps(80, &mut source);
    let mut halfway = 0;
    let ends = history.states[1..].iter().map(|(end, ..)| end);
    for ((begin, held, during), end) in
        history.states.iter().zip(ends).filter(|((.., during), _)| during.len() > 1)
    {
        let found: Vec<_> = (*begin..=*end)
            .map(|after| contents(&opened(&history.disk.after_kill(after)).unwrap()))
            .collect();
        for state in std::iter::once(held).chain(during) {
            assert!(found.contains(&contents(&state.open())), "never found between {begin} and {end}");
        }
        halfway += 1;
    }
    assert!(halfway >= 5, "{halfway} writes in two parts");
}
