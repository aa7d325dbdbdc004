//! What every log store does with snapshots, its own and the leader's, while entries are committed.

use std::path::Path;
use std::time::{Duration, Instant};

use raft::eraftpb::HardState;

use super::tests::{
    append, compact_with_snapshot, contents, disk_and_memory, entry, founded, meta, read_chunks, received,
    reopened, snapshot_file_numbers, staged, write_history,
};
use super::*;

#[test]
fn a_snapshot_that_was_never_finished_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = founded(dir.path());
    write_history(&mut disk);
    wait_for_snapshot_files(dir.path(), &[2]);
    // As after a crash: the snapshot is neither finished nor removed.
    staged(&disk, &[b"half"]).keep();
    drop(disk);
    assert_eq!(snapshot_file_numbers(dir.path()), [2, 3].into());
    drop(reopened(dir.path()));
    assert_eq!(snapshot_file_numbers(dir.path()), [2].into());
}

/// Waits until only these snapshot files are left. Old ones are removed in the background.
fn wait_for_snapshot_files(dir: &Path, expected: &[u64]) {
    let begin = Instant::now();
    while snapshot_file_numbers(dir) != expected.iter().copied().collect() {
        assert!(begin.elapsed() < Duration::from_secs(30), "{:?} are left", snapshot_file_numbers(dir));
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_removed_snapshot_can_still_be_read_by_open_readers() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = founded(dir.path());
    write_history(&mut disk);
    wait_for_snapshot_files(dir.path(), &[2]);
    let many: Vec<Vec<u8>> = (0..30).map(|n| vec![n; 9]).collect();
    for (index, chunks) in [(13, many.iter().map(Vec::as_slice).collect()), (14, vec![&b"new"[..]])] {
        let (reader, held) = (disk.snapshot_chunks().unwrap(), disk.log_state().snapshot_file().1);
        compact_with_snapshot(&mut disk, meta(index, 2), 0, &chunks);
        wait_for_snapshot_files(dir.path(), &[disk.log_state().snapshot_file().0]);
        assert_eq!(reader.map(Result::unwrap).count(), held as usize);
        assert_eq!(read_chunks(&disk), chunks);
    }
}

#[test]
fn entries_can_be_committed_during_a_compaction() {
    let (dir, mut disk, memory_disk) = disk_and_memory();
    let mut memory = memory_disk.open();
    for store in [&mut disk as &mut dyn LogStore, &mut memory] {
        write_history(store);
        let compaction = store.prepare_compaction(meta(14, 2), 11).unwrap();
        let staged = staged(store, &[b"next"]);
        store.commit(append(26..=27, 3)).unwrap();
        let compacted = compaction(staged).unwrap().unwrap();
        // Until it takes note of the compaction, the store answers and writes as before.
        assert_eq!(
            (read_chunks(store), store.log_state().first_index()),
            (vec![b"one".to_vec(), b"two".to_vec()], 10)
        );
        assert_eq!(store.entries(10, 12, u64::MAX).unwrap(), [entry(10, 2), entry(11, 2)]);
        store.commit(append(28..=28, 3)).unwrap();
        store.finish_compaction(compacted);
        assert_eq!((read_chunks(store), store.log_state().first_index()), (vec![b"next".to_vec()], 12));
    }
    assert_eq!(contents(&disk), contents(&memory));
    drop(disk);
    assert_eq!(contents(&reopened(dir.path())), contents(&memory_disk.open()));
}

#[test]
fn an_unfinished_compaction_is_completed_at_the_next_start() {
    let (dir, mut disk, memory_disk) = disk_and_memory();
    let mut memory = memory_disk.open();
    for store in [&mut disk as &mut dyn LogStore, &mut memory] {
        write_history(store);
        let compaction = store.prepare_compaction(meta(14, 2), 11).unwrap();
        compaction(staged(store, &[b"next"])).unwrap().unwrap();
        store.commit(append(26..=27, 3)).unwrap();
    }
    drop((disk, memory));
    let (disk, memory) = (reopened(dir.path()), memory_disk.open());
    assert_eq!(contents(&disk), contents(&memory));
    assert_eq!((read_chunks(&disk), disk.log_state().first_index()), (vec![b"next".to_vec()], 12));
}

#[test]
fn a_snapshot_from_the_leader_replaces_the_members_own() {
    for noted_late in [false, true] {
        let (dir, mut disk, memory_disk) = disk_and_memory();
        let mut memory = memory_disk.open();
        for store in [&mut disk as &mut dyn LogStore, &mut memory] {
            write_history(store);
            let compaction = store.prepare_compaction(meta(14, 2), 11).unwrap();
            let own = staged(store, &[b"own"]);
            let received = received(meta(40, 5), staged(store, &[b"theirs"]));
            let hard_state = Some(HardState { term: 5, commit: 40, ..HardState::default() });
            let write = WriteBatch { install: received, hard_state, ..WriteBatch::default() };
            if noted_late {
                let compacted = compaction(own).unwrap().unwrap();
                store.commit(write).unwrap();
                store.finish_compaction(compacted);
            } else {
                store.commit(write).unwrap();
                assert!(compaction(own).unwrap().is_none());
            }
            store.commit(append(41..=41, 5)).unwrap();
            assert_eq!((read_chunks(store), store.log_state().first_index()), (vec![b"theirs".to_vec()], 41));
        }
        wait_for_snapshot_files(dir.path(), &[disk.log_state().snapshot_file().0]);
        assert_eq!(contents(&disk), contents(&memory));
        drop(disk);
        assert_eq!(contents(&reopened(dir.path())), contents(&memory_disk.open()));
    }
}

#[test]
fn a_snapshot_beyond_the_commit_index_is_refused() {
    let (_dir, mut disk, memory_disk) = disk_and_memory();
    let mut memory = memory_disk.open();
    for store in [&mut disk as &mut dyn LogStore, &mut memory] {
        write_history(store);
        for (index, compact) in [(15, 9), (12, 9), (14, 15)] {
            let refused = store.prepare_compaction(meta(index, 2), compact).err();
            assert!(matches!(refused, Some(StoreError::Misuse { .. })), "{index} {compact}: {refused:?}");
        }
    }
}

#[test]
fn snapshots_can_be_staged_concurrently() {
    let (dir, mut disk, memory_disk) = disk_and_memory();
    let mut memory = memory_disk.open();
    for store in [&mut disk as &mut dyn LogStore, &mut memory] {
        write_history(store);
        let (mut arriving, mut abandoned) = (store.sink_factory()(), store.sink_factory()());
        arriving.put(b"arr").unwrap();
        abandoned.put(b"x").unwrap();
        // A snapshot of the member's own state, at the index of one that is also arriving.
        let view = store.snapshot_chunks().unwrap();
        compact_with_snapshot(store, meta(13, 2), 0, &[b"own"]);
        assert_eq!(view.map(Result::unwrap).collect::<Vec<_>>(), [b"one", b"two"], "the view stays");
        assert_eq!(read_chunks(store), [b"own"]);
        drop(abandoned);
        arriving.put(b"iving").unwrap();
        let received = received(meta(13, 2), arriving.finish());
        let hard_state = Some(HardState { term: 3, commit: 13, ..HardState::default() });
        store.commit(WriteBatch { install: received, hard_state, ..WriteBatch::default() }).unwrap();
        assert_eq!(read_chunks(store), [&b"arr"[..], b"iving"]);
    }
    wait_for_snapshot_files(dir.path(), &[disk.log_state().snapshot_file().0]);
    drop(disk);
    assert_eq!(read_chunks(&reopened(dir.path())), [&b"arr"[..], b"iving"]);
}
