//! Groups that begin with a backup, or with the log of one surviving member.

use std::fs;
use std::path::Path;

use raft::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType, HardState, SnapshotMetadata,
};

use super::{RecordingMachine, single_voter};
use crate::driver::bootstrap::BEFORE_RECOVER;
use crate::store::{DiskStore, InitialSnapshot, LogStore, MemberIdentity, StoreError, WriteBatch};
use crate::{
    OpenError, RaftOptions, RaftStart, RaftStateMachine, SnapshotSource, bootstrap_from_snapshot, open,
    recover,
};

fn options(dir: &Path) -> RaftOptions {
    RaftOptions::new(dir, "m1", RaftStart::Existing, 3)
}

fn chunks() -> Vec<std::io::Result<Vec<u8>>> {
    let machine = RecordingMachine::default();
    machine.calls().entries.push((7, b"kept".to_vec()));
    let frozen: Box<dyn SnapshotSource> = machine.freeze();
    frozen.chunks().map(Ok).collect()
}

#[tokio::test]
async fn a_backup_begins_a_group_that_goes_on_above_it() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("data");
    let raft_group = bootstrap_from_snapshot(&dir, "m1", 5, 90, 1 << 32, chunks()).unwrap();
    let machine = RecordingMachine::default();
    let handle = open(options(&dir), machine.clone()).unwrap();
    let status = handle.status().wait_for(|status| status.leading).await.unwrap().clone();
    assert_eq!((handle.identity().id, handle.identity().raft_group), (5, raft_group));
    assert_eq!((status.term, status.members.voters), ((1 << 32) + 1, vec![5]));
    assert_eq!(machine.texts(), ["kept"]);
    let (index, _) = handle.propose(b"new".to_vec()).await.unwrap();
    assert!(index > 90);
    handle.shutdown().await.unwrap();
}

#[test]
fn a_backup_is_restored_into_nothing_but_an_empty_place() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("data");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("notes"), "mine").unwrap();
    assert!(matches!(bootstrap_from_snapshot(&dir, "m1", 1, 9, 9, chunks()), Err(OpenError::NotEmpty(_))));
    fs::remove_file(dir.join("notes")).unwrap();
    // Files that a crash leaves while a log is created do no harm, and neither does an interrupted backup.
    fs::write(dir.join("raft.redb.new"), "half").unwrap();
    fs::write(dir.join("raft-00000001.log"), "half").unwrap();
    // It is the root of a new file system.
    fs::create_dir(dir.join("lost+found")).unwrap();
    let torn = vec![Ok(b"half".to_vec()), Err(std::io::Error::other("cut short"))];
    let error = bootstrap_from_snapshot(&dir, "m1", 1, 9, 9, torn).unwrap_err();
    assert!(error.to_string().contains("cut short"), "{error}");
    bootstrap_from_snapshot(&dir, "m1", 1, 9, 9, chunks()).unwrap();
    assert!(matches!(bootstrap_from_snapshot(&dir, "m1", 1, 9, 9, chunks()), Err(OpenError::NotEmpty(_))));
    assert!(matches!(bootstrap_from_snapshot(&dir, "m1", 0, 9, 9, chunks()), Err(OpenError::InvalidId)));
}

/// Writes the log of member 2 of five: two committed entries, one that is not known to be committed, and a
/// conf change that adds a sixth member.
fn survivor(dir: &Path) {
    let identity = MemberIdentity { name: "m2".into(), id: 2, raft_group: uuid::Uuid::from_u128(1) };
    let mut meta = SnapshotMetadata { index: 10, term: 4, ..SnapshotMetadata::default() };
    let (voters, learners) = (vec![1, 2, 3, 4, 5], vec![7]);
    meta.set_conf_state(ConfState { voters, learners, ..ConfState::default() });
    let mut store = DiskStore::create(
        dir,
        &identity,
        InitialSnapshot::new(meta, RecordingMachine::default().freeze().chunks()),
    )
    .unwrap();
    let entry = |index, data: &[u8]| Entry { index, term: 5, data: data.to_vec().into(), ..Entry::default() };
    let mut change = ConfChangeV2::default();
    for (kind, node_id) in [(ConfChangeType::AddLearnerNode, 6), (ConfChangeType::RemoveNode, 5)] {
        let mut step = ConfChangeSingle { node_id, ..ConfChangeSingle::default() };
        step.set_change_type(kind);
        change.mut_changes().push(step);
    }
    let mut members = entry(13, &protobuf::Message::write_to_bytes(&change).unwrap());
    members.set_entry_type(EntryType::EntryConfChangeV2);
    let entries = vec![entry(11, b"a"), entry(12, b""), members, entry(14, b"not known to be committed")];
    let hard_state = Some(HardState { term: 6, vote: 3, commit: 12, ..HardState::default() });
    store.commit(WriteBatch { entries, hard_state, ..WriteBatch::default() }).unwrap();
}

#[tokio::test]
async fn a_recovered_survivor_keeps_its_whole_log() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    survivor(dir);
    let recovered = recover(dir, "m2", |term| (term >> 32 | 1) << 32, RecordingMachine::default()).unwrap();
    assert_eq!((recovered.id, recovered.index, recovered.term), (2, 14, 1 << 32));
    assert_eq!(recovered.lost, [1, 3, 4, 6, 7]);
    let old = DiskStore::open(&dir.join(BEFORE_RECOVER), "m2").unwrap();
    assert_eq!((old.identity().raft_group, old.log_state().last_index()), (uuid::Uuid::from_u128(1), 14));
    assert_eq!(&*old.entries(14, 15, u64::MAX).unwrap()[0].data, b"not known to be committed");
    drop(old);
    let machine = RecordingMachine::default();
    let handle = open(RaftOptions { name: "m2".into(), ..options(dir) }, machine.clone()).unwrap();
    handle.status().wait_for(|status| status.leading).await.unwrap();
    assert_eq!(handle.identity().raft_group, recovered.raft_group);
    assert_ne!(recovered.raft_group, uuid::Uuid::from_u128(1));
    assert_eq!(machine.texts(), ["a", "not known to be committed"]);
    assert!(handle.propose(b"new".to_vec()).await.unwrap().0 > 14);
    handle.shutdown().await.unwrap();
    let old = DiskStore::open(&dir.join(BEFORE_RECOVER), "m2").unwrap();
    assert_eq!(old.log_state().last_index(), 14, "what was kept is not written to");
    drop(old);
    // A second recovery replaces the log that the first one kept.
    assert_eq!(recover(dir, "m2", |term| term, RecordingMachine::default()).unwrap().lost, [0; 0]);
    assert!(DiskStore::open(&dir.join(BEFORE_RECOVER), "m2").unwrap().log_state().last_index() > 14);
}

#[tokio::test]
async fn a_log_that_cannot_be_recovered_is_left_unchanged() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let refusal = |name: &str| recover(dir, name, |term| term + 1, RecordingMachine::default()).unwrap_err();
    assert!(matches!(refusal("m1"), OpenError::NoLog(_)));
    let (handle, _) = single_voter::start(RaftOptions { start: RaftStart::Bootstrap, ..options(dir) }).await;
    assert!(matches!(refusal("m1"), OpenError::Store(StoreError::InUse { .. })));
    handle.propose(b"unreadable".to_vec()).await.unwrap_err();
    handle.wait_stopped().await.unwrap_err();
    assert!(matches!(refusal("m3"), OpenError::Store(StoreError::WrongMaster { .. })));
    let before = DiskStore::open(dir, "m1").unwrap().log_state().clone();
    assert!(matches!(refusal("m1"), OpenError::Node(_)), "an entry is never skipped");
    assert_eq!(DiskStore::open(dir, "m1").unwrap().log_state(), &before);
    assert!(!dir.join(BEFORE_RECOVER).exists());

    let joined = tempfile::tempdir().unwrap();
    let identity = MemberIdentity { name: "m1".into(), id: 4, raft_group: uuid::Uuid::nil() };
    drop(DiskStore::create(joined.path(), &identity, InitialSnapshot::empty()).unwrap());
    let refused = recover(joined.path(), "m1", |term| term, RecordingMachine::default()).unwrap_err();
    assert!(matches!(refused, OpenError::NoState(_)), "{refused}");
}
