//! What every log store must do, and how the one on disk handles a recorded log, unusable paths and
//! interrupted creation.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use raft::eraftpb::{ConfState, Entry, HardState, SnapshotMetadata};
use uuid::Uuid;

use super::snapshot_files::{snapshot_file_name, snapshot_file_number};
use super::*;

pub(super) fn identity() -> MemberIdentity {
    MemberIdentity { name: "m1".into(), id: 1, raft_group: Uuid::from_u128(7) }
}

pub(super) fn meta(index: u64, term: u64) -> SnapshotMetadata {
    let mut meta = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
    meta.set_conf_state(ConfState { voters: vec![1], ..ConfState::default() });
    meta
}

pub(super) fn first_snapshot() -> InitialSnapshot<'static> {
    InitialSnapshot::new(meta(1, 1), [b"begin".to_vec()])
}

pub(super) fn staged(store: &dyn LogStore, chunks: &[&[u8]]) -> StagedSnapshot {
    let mut sink = store.sink_factory()();
    chunks.iter().for_each(|chunk| sink.put(chunk).unwrap());
    sink.finish()
}

/// Makes a snapshot of the member's own state the current one, and compacts the log.
pub(super) fn compact_with_snapshot(
    store: &mut dyn LogStore,
    meta: SnapshotMetadata,
    compact: u64,
    chunks: &[&[u8]],
) {
    let compaction = store.prepare_compaction(meta, compact).unwrap();
    let compacted = compaction(staged(store, chunks)).unwrap();
    store.finish_compaction(compacted.expect("nothing newer came"));
}

/// Turns a staged snapshot into one from the leader.
pub(super) fn received(meta: SnapshotMetadata, staged: StagedSnapshot) -> Option<InstallableSnapshot> {
    let (file_number, chunk_count) = staged.keep();
    Some(InstallableSnapshot { meta, file_number, chunk_count })
}

pub(super) fn read_chunks(store: &dyn LogStore) -> Vec<Vec<u8>> {
    store.snapshot_chunks().unwrap().collect::<Result<_, _>>().unwrap()
}

pub(super) fn entry(index: u64, term: u64) -> Entry {
    Entry { index, term, data: format!("{term}:{index}").into(), ..Entry::default() }
}

pub(super) fn append(range: std::ops::RangeInclusive<u64>, term: u64) -> WriteBatch {
    let hard_state = Some(HardState { term, vote: 1, commit: range.start() - 1, ..HardState::default() });
    WriteBatch {
        entries: range.map(|index| entry(index, term)).collect(),
        hard_state,
        ..WriteBatch::default()
    }
}

pub(super) fn founded(dir: &Path) -> DiskStore {
    DiskStore::create(dir, &identity(), first_snapshot()).unwrap()
}

/// Creates a log on disk, and the same one in memory.
pub(super) fn disk_and_memory() -> (tempfile::TempDir, DiskStore, MemoryDisk) {
    let dir = tempfile::tempdir().unwrap();
    let disk = founded(dir.path());
    (dir, disk, MemoryDisk::create(first_snapshot()).unwrap())
}

pub(super) fn reopened(dir: &Path) -> DiskStore {
    DiskStore::open(dir, "m1").unwrap()
}

/// Returns the numbers of all snapshot files.
pub(super) fn snapshot_file_numbers(dir: &Path) -> BTreeSet<u64> {
    let names = fs::read_dir(dir).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter_map(|name| snapshot_file_number(&name)).collect()
}

/// Returns everything that a store holds, for comparison.
pub(super) fn contents(store: &dyn LogStore) -> (Vec<Entry>, HardState, SnapshotMetadata, Vec<Vec<u8>>) {
    let log_state = store.log_state();
    let entries = store.entries(log_state.first_index(), log_state.last_index() + 1, u64::MAX).unwrap();
    let terms: Vec<_> = entries.iter().map(|entry| log_state.term(entry.index)).collect();
    assert_eq!(terms, entries.iter().map(|entry| Some(entry.term)).collect::<Vec<_>>());
    (entries, log_state.hard_state().clone(), log_state.snapshot().clone(), read_chunks(store))
}

/// Writes some history into a log: appends, a replaced tail, and a compaction.
pub(super) fn write_history(store: &mut dyn LogStore) {
    store.commit(append(2..=20, 2)).unwrap();
    store.commit(append(15..=25, 3)).unwrap();
    compact_with_snapshot(store, meta(12, 2), 9, &[b"one", b"two"]);
}

#[test]
fn disk_and_memory_store_are_equal_after_the_same_writes() {
    let (dir, mut disk, memory_disk) = disk_and_memory();
    let mut memory = memory_disk.open();
    for store in [&mut disk as &mut dyn LogStore, &mut memory] {
        write_history(store);
        let log_state = store.log_state();
        assert_eq!((log_state.first_index(), log_state.last_index()), (10, 25));
        assert_eq!((log_state.term(9), log_state.term(14), log_state.term(15)), (Some(2), Some(2), Some(3)));
        assert_eq!(read_chunks(store), [b"one", b"two"]);
        assert_eq!(store.entries(10, 26, 1).unwrap().len(), 1, "at least one, however small the bound");
        assert!(store.commit(append(27..=28, 3)).is_err(), "a gap");
    }
    assert_eq!(contents(&disk), contents(&memory));
    drop(disk);
    assert_eq!(contents(&reopened(dir.path())), contents(&memory_disk.open()));
}

#[test]
fn a_received_snapshot_replaces_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = founded(dir.path());
    write_history(&mut disk);
    let received = received(meta(40, 5), staged(&disk, &[b"theirs"]));
    let hard_state = Some(HardState { term: 5, commit: 40, ..HardState::default() });
    disk.commit(WriteBatch { install: received, hard_state, ..WriteBatch::default() }).unwrap();
    disk.commit(append(41..=42, 5)).unwrap();
    drop(disk);
    let disk = reopened(dir.path());
    let (entries, _, snapshot, chunks) = contents(&disk);
    assert_eq!(entries, [entry(41, 5), entry(42, 5)]);
    assert_eq!((snapshot, chunks), (meta(40, 5), vec![b"theirs".to_vec()]));
    assert_eq!(disk.log_state().base(), EntryId { index: 40, term: 5 });
}

#[test]
fn a_closed_store_can_be_reopened_while_a_reader_or_sink_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let disk = founded(dir.path());
    let (mut reader, mut sink) = (disk.snapshot_chunks().unwrap(), disk.sink_factory()());
    drop(disk);
    let again = reopened(dir.path());
    assert!(sink.put(b"late").is_err());
    // What has been read into memory may still be returned.
    assert!(reader.next().unwrap().is_ok_and(|chunk| chunk == b"begin") || reader.next().is_none());
    drop(sink);
    assert_eq!(read_chunks(&again), [b"begin"]);
}

#[test]
fn a_new_member_begins_with_nothing() {
    let dir = tempfile::tempdir().unwrap();
    drop(DiskStore::create(dir.path(), &identity(), InitialSnapshot::empty()).unwrap());
    let mut disk = reopened(dir.path());
    let log_state = disk.log_state();
    assert_eq!((log_state.first_index(), log_state.last_index(), log_state.snapshot().index), (1, 0, 0));
    assert!(read_chunks(&disk).is_empty());
    let received = received(meta(40, 5), staged(&disk, &[b"theirs"]));
    let hard_state = Some(HardState { term: 5, commit: 40, ..HardState::default() });
    disk.commit(WriteBatch { install: received, hard_state, ..WriteBatch::default() }).unwrap();
    drop(disk);
    assert_eq!(reopened(dir.path()).log_state().last_index(), 40);
}

#[test]
fn an_unreadable_first_snapshot_creates_no_log() {
    let dir = tempfile::tempdir().unwrap();
    let torn = [Ok(b"begin".to_vec()), Err(std::io::Error::other("cut short"))];
    let first = InitialSnapshot { meta: meta(1, 1), chunks: Box::new(torn.into_iter()) };
    let error = DiskStore::create(dir.path(), &identity(), first).unwrap_err();
    assert!(error.to_string().contains("cut short"), "{error}");
    assert!(!DiskStore::exists(dir.path()));
    drop(founded(dir.path()));
}

/// Copies a log from the fixtures into a directory.
pub(super) fn fixture(name: &str, dir: &Path) {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures").join(name);
    for file in fs::read_dir(fixture).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), dir.join(file.file_name())).unwrap();
    }
}

#[test]
fn a_recorded_log_is_read_and_goes_on() {
    let (raft_group, file_number) = ("28adfada-3361-44f6-a900-7c9d0e243c61", 2);
    let dir = tempfile::tempdir().unwrap();
    fixture("log-v4", dir.path());
    // Files that an interrupted snapshot, or the beginning of a segment, leaves do no harm.
    let leftovers = ["raft-00000001.log", "raft-00000003.log", "raft-spare.log"].map(str::to_owned);
    for leftover in
        leftovers.into_iter().chain([snapshot_file_name(file_number), snapshot_file_name(file_number + 1)])
    {
        let path = dir.path().join(leftover);
        if !path.exists() {
            fs::write(path, "half").unwrap();
        }
    }
    for _ in 0..2 {
        let disk = reopened(dir.path());
        let log_state = disk.log_state();
        assert_eq!(disk.identity().name, "m1");
        assert_eq!(disk.identity().raft_group.to_string(), raft_group);
        assert_eq!(
            (log_state.base().index, log_state.snapshot().index, log_state.last_index()),
            (16, 21, 32)
        );
        assert_eq!(log_state.snapshot().get_conf_state().voters, [1]);
        let state = log_state.hard_state();
        assert_eq!((state.term, state.vote, state.commit), (2, 1, 32));
        let texts = disk.entries(17, 33, u64::MAX).unwrap().into_iter();
        let texts: Vec<_> = texts.map(|entry| String::from_utf8(entry.data.to_vec()).unwrap()).collect();
        assert_eq!(texts, (14..30).map(|number| format!("entry {number}")).collect::<Vec<_>>());
        let held: Vec<(u64, Vec<u8>)> = read_chunks(&disk)
            .iter()
            .flat_map(|chunk| postcard::from_bytes::<Vec<_>>(chunk).unwrap())
            .collect();
        assert_eq!(held.last().unwrap(), &(21, b"entry 18".to_vec()));
        assert_eq!(held.len(), 19);
    }
    let mut disk = reopened(dir.path());
    assert_eq!(
        (disk.log_state().snapshot_file().0, snapshot_file_numbers(dir.path())),
        (file_number, [file_number].into())
    );
    compact_with_snapshot(&mut disk, meta(32, 2), 31, &[b"new"]);
    assert_eq!(disk.log_state().snapshot_file().0, file_number + 1);
    drop(disk);
    assert_eq!(read_chunks(&reopened(dir.path())), [b"new"]);
}

#[test]
fn an_unwritable_directory_is_refused_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    for place in [file.as_path(), Path::new("/proc/no-such-place")] {
        let error = DiskStore::create(place, &identity(), first_snapshot()).unwrap_err();
        assert!(matches!(error, StoreError::Io { .. }));
        assert!(error.to_string().contains(&*place.to_string_lossy()), "{error}");
    }
}

#[test]
fn a_disk_that_cannot_be_written_says_what_to_do() {
    for (kind, advice) in [
        (std::io::ErrorKind::StorageFull, "make room and start again"),
        (std::io::ErrorKind::ReadOnlyFilesystem, "the file system is read-only"),
    ] {
        let text = StoreError::io("write to", Path::new("/data/raft.redb"), kind.into()).to_string();
        assert!(text.contains("/data/raft.redb") && text.contains(advice), "{text}");
    }
}

#[test]
fn a_log_can_be_created_after_a_crash_during_its_creation() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("raft.redb.new"), "half").unwrap();
    assert!(!DiskStore::exists(dir.path()));
    write_history(&mut founded(dir.path()));
    assert!(DiskStore::exists(dir.path()));
}

#[test]
fn the_memory_store_injects_disk_faults() {
    let disk = MemoryDisk::create(first_snapshot()).unwrap();
    for (fault, last) in [(DiskFault::Fail, 1), (DiskFault::FailAfterSync, 5)] {
        let mut store = disk.open();
        disk.inject(fault);
        assert!(store.commit(append(2..=5, 2)).is_err());
        assert!(store.commit(append(2..=5, 2)).is_err(), "dead until it is opened again");
        assert_eq!(disk.open().log_state().last_index(), last);
    }
    // A compaction is one commit.
    for (fault, index) in [(DiskFault::Fail, 1), (DiskFault::FailAfterSync, 5)] {
        let mut store = disk.open();
        store
            .commit(WriteBatch { hard_state: append(6..=6, 2).hard_state, ..WriteBatch::default() })
            .unwrap();
        let compaction = store.prepare_compaction(meta(5, 2), 3).unwrap();
        let staged = staged(&store, &[b"state"]);
        disk.inject(fault);
        assert!(compaction(staged).is_err());
        assert!(store.commit(append(6..=6, 2)).is_err(), "dead until it is opened again");
        assert_eq!(disk.open().log_state().snapshot().index, index);
    }
    // A snapshot from the leader takes two commits: the snapshot, and then the entries after it.
    let (mut store, state) =
        (disk.open(), HardState { term: 3, vote: 2, commit: 41, ..HardState::default() });
    disk.inject(DiskFault::FailHalfway);
    store.commit(append(6..=6, 2)).unwrap();
    let received = received(meta(40, 3), staged(&store, &[b"theirs"]));
    assert!(
        store
            .commit(WriteBatch { install: received, hard_state: Some(state.clone()), ..append(41..=41, 3) })
            .is_err()
    );
    let found = disk.open();
    assert_eq!((found.log_state().base().index, found.log_state().last_index()), (40, 40));
    assert_eq!(found.log_state().hard_state(), &HardState { commit: 40, ..state });
    disk.lose_syncs(true);
    disk.open().commit(append(41..=49, 3)).unwrap();
    disk.crash();
    assert_eq!(disk.open().log_state().last_index(), 40);
}
