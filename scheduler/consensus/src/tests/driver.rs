//! Members with a driver thread each: disks that hang, reads, membership changes and leadership transfers.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use super::RecordingMachine;
use crate::testing::{DiskGate, NetworkTransport, PATIENCE, leader, start_member, wait_status};
use crate::{
    MemberChange, Message, ProposeError, RaftHandle, RaftOptions, RaftStart, SnapshotPolicy, open_with,
};

type RecordingNetwork = crate::testing::TestNetwork<RecordingMachine>;

const TICK: Duration = Duration::from_millis(20);

struct DrivenMember {
    handle: RaftHandle<RecordingMachine>,
    machine: RecordingMachine,
    gate: DiskGate,
}

fn three(network: &RecordingNetwork) -> BTreeMap<u64, DrivenMember> {
    let member = |id| {
        let machine = RecordingMachine::default();
        let (handle, gate) = start_member(id, machine.clone(), TICK, network);
        (id, DrivenMember { handle, machine, gate })
    };
    (1..=3).map(member).collect()
}

fn handles(members: &BTreeMap<u64, DrivenMember>) -> impl Iterator<Item = &RaftHandle<RecordingMachine>> {
    members.values().map(|member| &member.handle)
}

async fn stop(network: RecordingNetwork, members: BTreeMap<u64, DrivenMember>) {
    network.close();
    for member in members.into_values() {
        member.handle.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_disk_hangs_does_not_slow_the_others() {
    let network = RecordingNetwork::default();
    let members = three(&network);
    let leads = leader(handles(&members)).await;
    let hangs = members.keys().copied().find(|id| *id != leads).unwrap();
    members[&hangs].gate.hang(true);
    let handle = &members[&leads].handle;
    for number in 0..500 {
        let done = tokio::time::timeout(PATIENCE, handle.propose(format!("{number}").into_bytes())).await;
        done.expect("two of three are enough").unwrap();
        if number % 50 == 0 {
            handle.read_index().await.unwrap();
        }
    }
    assert!(members[&hangs].machine.texts().len() < 500, "it hangs");
    members[&hangs].gate.hang(false);
    let applied = handle.status().borrow().applied;
    wait_status(&members[&hangs].handle, |status| status.applied >= applied).await;
    assert_eq!(members[&hangs].machine.texts().len(), 500);
    stop(network, members).await;
}

/// The leader's thread hangs: it sends no heartbeats and handles no messages. The others cannot tell that
/// from a dead member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_is_replaced_and_steps_down() {
    let network = RecordingNetwork::default();
    let members = three(&network);
    let old = leader(handles(&members)).await;
    let hangs = members[&old].handle.clone();
    hangs.propose(b"before".to_vec()).await.unwrap();
    members[&old].gate.hang(true);
    let under_way = tokio::spawn({
        let hangs = hangs.clone();
        async move { hangs.propose(b"under way".to_vec()).await }
    });
    let others = members.iter().filter(|(id, _)| **id != old).map(|(_, member)| &member.handle);
    let new = leader(others).await;
    for number in 0..100 {
        let done = tokio::time::timeout(PATIENCE, members[&new].handle.propose(format!("{number}").into()));
        done.await.expect("two of three are enough").unwrap();
    }
    assert!(hangs.status().borrow().leading, "it does not know the new leader");
    assert!(!under_way.is_finished(), "it acknowledges nothing that is not on its disk");
    let (late, read) = tokio::join!(
        async { tokio::time::timeout(PATIENCE, hangs.propose(b"late".to_vec())).await.expect("an answer") },
        async {
            let read = hangs.read_index();
            members[&old].gate.hang(false);
            tokio::time::timeout(PATIENCE, read).await.expect("an answer")
        },
    );
    assert!(matches!(late, Err(ProposeError::NotLeader { .. } | ProposeError::OutcomeUnknown)), "{late:?}");
    assert!(matches!(read, Err(ProposeError::NotLeader { .. } | ProposeError::OutcomeUnknown)), "{read:?}");
    // The other members may have the entry or not.
    assert_eq!(under_way.await.unwrap(), Err(ProposeError::OutcomeUnknown));
    let applied = members[&new].handle.status().borrow().applied;
    wait_status(&hangs, |status| !status.leading && status.applied >= applied).await;
    let texts = members[&new].machine.texts();
    assert_eq!(members[&old].machine.texts(), texts);
    assert_eq!(texts.iter().filter(|text| text.parse::<u32>().is_ok()).count(), 100);
    let own = members[&old].machine.calls().leadership.last().cloned();
    assert!(
        own.is_some_and(|(now, _)| now.leader != Some(old) && !now.leading),
        "it reports that it does not lead"
    );
    stop(network, members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_changes_and_transfers_are_answered() {
    let network = RecordingNetwork::default();
    let members = three(&network);
    let leads = leader(handles(&members)).await;
    let handle = &members[&leads].handle;
    assert!(!handle.status().borrow().by_transfer, "it was elected");
    let reads: Vec<_> = (0..200)
        .map(|_| {
            let handle = handle.clone();
            tokio::spawn(async move { handle.read_index().await })
        })
        .collect();
    for read in reads {
        assert_eq!(read.await.unwrap(), Ok(()));
    }
    let impossible = handle.change_members(MemberChange::Promote { id: 9, replacing: None }).await;
    assert!(matches!(impossible, Err(ProposeError::Impossible { .. })));
    let to = members.keys().copied().find(|id| *id != leads).unwrap();
    handle.transfer_leadership(to).await.unwrap();
    wait_status(&members[&to].handle, |status| status.leading).await;
    assert_eq!(handle.read_index().await, Err(ProposeError::NotLeader { leader: Some(to) }));
    let status = wait_status(&members[&to].handle, |status| status.progress.len() == 3).await;
    assert!(status.by_transfer, "leadership was transferred to it");
    let progress = status.progress;
    assert!(progress.iter().all(|member| (1..=3).contains(&member.id)), "{progress:?}");
    stop(network, members).await;
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_read_is_not_taken() {
    let (dir, network) = (tempfile::tempdir().unwrap(), RecordingNetwork::default());
    let (handle, machine) = on_disk(dir.path(), 1, RaftStart::Bootstrap, &network);
    wait_status(&handle, |status| status.leading).await;
    let received = |chunk: &[u8]| {
        let mut receiver = handle.receive_snapshot(Message::default());
        receiver.put(chunk).unwrap();
        receiver.finish()
    };
    assert!(received(b"nonsense").is_err());
    // The message is not a snapshot message, so the log ignores it.
    assert_eq!(received(&[0]), Ok(()));
    handle.propose(b"after".to_vec()).await.unwrap();
    assert_eq!(machine.texts(), ["after"]);
    network.close();
    handle.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_includes_an_entry_before_its_proposal_is_answered() {
    let (dir, network) = (tempfile::tempdir().unwrap(), RecordingNetwork::default());
    let (handle, _) = on_disk(dir.path(), 1, RaftStart::Bootstrap, &network);
    let mut applied = wait_status(&handle, |status| status.leading).await.applied;
    for number in 0..300 {
        handle.propose(format!("{number}").into_bytes()).await.unwrap();
        let now = handle.status().borrow().applied;
        assert!(now > applied, "{now} after {applied}");
        applied = now;
    }
    network.close();
    handle.shutdown().await.unwrap();
}

fn on_disk(
    dir: &Path,
    id: u64,
    start: RaftStart,
    network: &RecordingNetwork,
) -> (RaftHandle<RecordingMachine>, RecordingMachine) {
    let machine = RecordingMachine::default();
    let snapshots = SnapshotPolicy { entries: 50, keep_entries: 10, ..SnapshotPolicy::default() };
    let options = RaftOptions { tick: TICK, snapshots, ..RaftOptions::new(dir, format!("m{id}"), start, id) };
    let handle = open_with(options, machine.clone(), NetworkTransport(id, network.clone())).unwrap();
    network.add(id, &handle);
    (handle, machine)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_joins_is_promoted_and_goes_on_when_the_founder_leaves() {
    let (dir, network) = (tempfile::tempdir().unwrap(), RecordingNetwork::default());
    let (first, _) = on_disk(&dir.path().join("1"), 1, RaftStart::Bootstrap, &network);
    wait_status(&first, |status| status.leading).await;
    for number in 0..200 {
        first.propose(format!("{number}").into_bytes()).await.unwrap();
    }
    let join = RaftStart::Join { id: 2, raft_group: first.identity().raft_group };
    let (second, machine) = on_disk(&dir.path().join("2"), 2, join, &network);
    first.change_members(MemberChange::AddLearner(2)).await.unwrap();
    let applied = first.status().borrow().applied;
    wait_status(&second, |status| status.applied >= applied).await;
    assert_eq!(machine.texts().len(), 200);
    // An existing log is used whatever `start` says.
    network.remove(2);
    second.shutdown().await.unwrap();
    drop(second);
    let (second, machine) = on_disk(&dir.path().join("2"), 2, RaftStart::Bootstrap, &network);
    assert_eq!((second.identity().id, second.identity().raft_group), (2, first.identity().raft_group));
    first.change_members(MemberChange::Promote { id: 2, replacing: Some(1) }).await.unwrap();
    wait_status(&second, |status| status.leading).await;
    assert_eq!(wait_status(&first, |status| !status.leading).await.members.voters, [2]);
    second.propose(b"alone".to_vec()).await.unwrap();
    assert_eq!(machine.texts().len(), 201);
    network.close();
    first.shutdown().await.unwrap();
    second.shutdown().await.unwrap();
}
