//! Groups that elect a leader, replicate, crash, catch up and change their members, and how members learn the
//! commit index.

use raft::eraftpb::MessageType;

use super::group::TestGroup;
use crate::store::{DiskFault, LogStore};
use crate::{DeliveryReport, MemberChange, Message, ProposeError};

#[test]
fn three_elect_replicate_and_agree() {
    let (mut group, leader) = TestGroup::with_leader(3, 1);
    let ticket = group.propose(leader, &["a", "b"]);
    group.propose(leader, &["c"]);
    group.run(5);
    assert_eq!(group.answers[&ticket].as_ref().unwrap().len(), 2);
    assert_eq!(group.texts(leader), ["a", "b", "c"]);
    group.assert_equal();
    let follower = group.members.keys().copied().find(|id| *id != leader).unwrap();
    let refused = group.propose(follower, &["d"]);
    assert_eq!(group.answers[&refused], Err(ProposeError::NotLeader { leader: Some(leader) }));
}

#[test]
fn nothing_is_acknowledged_before_a_majority_has_it_on_disk() {
    let (mut group, leader) = TestGroup::with_leader(3, 2);
    group.isolate(leader);
    let ticket = group.propose(leader, &["alone"]);
    group.run(3);
    assert!(!group.answers.contains_key(&ticket));
    // Without a majority it steps down, and answers that the outcome is unknown.
    group.run(30);
    assert_eq!(group.answers[&ticket], Err(ProposeError::OutcomeUnknown));
    group.cut_links.clear();
    group.elected();
    group.run(20);
    assert!(group.texts(leader).is_empty(), "another leader's log has replaced it");
    group.assert_equal();
}

/// Sets the disk of a former leader back to an earlier image. While cut off, that leader writes `uncommitted`
/// entries, and the image is taken. Later it acknowledges its successor's entries, learns that they are
/// committed if `knows_commit` is set, and is then set back.
fn set_back(seed: u64, uncommitted: usize, knows_commit: bool) -> (TestGroup, u64) {
    let (mut group, old) = TestGroup::with_leader(3, seed);
    group.propose(old, &["before"]);
    group.run(5);
    group.isolate(old);
    group.propose(old, &vec!["never"; uncommitted]);
    let image = group.members[&old].disk.image();
    group.run(60);
    group.cut_links.clear();
    let leader = group.elected();
    assert_ne!(leader, old);
    group.run(5);
    group.propose(leader, &["a", "b", "c", "d"]);
    group.deliver_all();
    group.run(if knows_commit { 5 } else { 0 });
    group.crash(old);
    group.members.get_mut(&old).unwrap().disk = image;
    group.start(old);
    (group, old)
}

#[test]
fn uncommitted_entries_on_an_old_disk_are_not_applied() {
    for seed in 0..10 {
        // More such entries than the leader remembers as acknowledged, as many, and fewer.
        for (uncommitted, knows_commit) in
            [9, 5, 2].into_iter().flat_map(|many| [(many, true), (many, false)])
        {
            let (mut group, old) = set_back(seed, uncommitted, knows_commit);
            // No new entry is written.
            group.run(10);
            let case = format!("seed {seed}, {uncommitted} entries, commit known: {knows_commit}");
            assert_eq!(group.texts(old), ["before", "a", "b", "c", "d"], "{case}");
            group.assert_equal();
        }
    }
}

#[test]
fn a_follower_that_loses_what_was_not_synced_catches_up() {
    for fault in [DiskFault::Fail, DiskFault::FailAfterSync] {
        let (mut group, leader) = TestGroup::with_leader(3, 3);
        let victim = group.members.keys().copied().find(|id| *id != leader).unwrap();
        group.propose(leader, &["before"]);
        group.run(2);
        group.members[&victim].disk.inject(fault);
        let during = group.propose(leader, &["during"]);
        group.run(2);
        assert!(group.members[&victim].node.is_none(), "its disk failed");
        assert!(group.answers[&during].is_ok(), "two of three are enough");
        group.propose(leader, &["meanwhile"]);
        group.run(2);
        group.start(victim);
        group.run(30);
        assert_eq!(group.texts(victim), ["before", "during", "meanwhile"]);
        group.assert_equal();
    }
}

#[test]
fn a_leader_that_dies_in_its_commit_loses_nothing_acknowledged() {
    for fault in [DiskFault::Fail, DiskFault::FailAfterSync] {
        let (mut group, first) = TestGroup::with_leader(3, 4);
        let kept = group.propose(first, &["kept"]);
        group.run(2);
        group.members[&first].disk.inject(fault);
        let unsure = group.propose(first, &["unsure"]);
        assert!(group.members[&first].node.is_none());
        let second = group.elected();
        assert_ne!(first, second);
        group.propose(second, &["later"]);
        group.run(2);
        group.start(first);
        group.run(30);
        assert!(group.answers[&kept].is_ok());
        assert!(!group.answers.contains_key(&unsure), "it was not acknowledged");
        let texts = group.texts(second);
        assert_eq!((texts.first().unwrap().as_str(), texts.last().unwrap().as_str()), ("kept", "later"));
        group.assert_equal();
    }
}

/// Returns a group whose log got 150 entries after a member had crashed, with the ids of the leader and of that member.
fn with_member_away() -> (TestGroup, u64, u64) {
    let (mut group, leader) = TestGroup::with_leader(3, 5);
    let away = group.members.keys().copied().find(|id| *id != leader).unwrap();
    group.crash(away);
    group.propose_numbers(leader, 150);
    (group, leader, away)
}

#[test]
fn a_member_that_was_away_for_long_gets_a_snapshot() {
    let (mut group, leader, away) = with_member_away();
    let store = group.node(leader).unwrap().store();
    assert!(store.log_state().first_index() > 50, "the log was compacted");
    group.start(away);
    // The first snapshot is lost, and the transport reports that.
    for _ in 0..40 {
        group.tick();
        while !group.messages.is_empty() {
            if group.messages.lose_snapshots() {
                group.node(leader).unwrap().report(away, DeliveryReport::SnapshotLost);
            } else {
                group.deliver(0);
            }
        }
    }
    assert_eq!(group.members[&away].machine.calls().restored.len(), 1);
    group.run(40);
    assert!(group.members[&away].machine.calls().restored.len() > 1, "restored from the leader's snapshot");
    assert_eq!(group.texts(away).len(), 150);
    group.crash(away);
    group.start(away);
    group.run(40);
    group.assert_equal();
}

#[test]
fn a_leader_replaces_a_snapshot_that_it_cannot_read() {
    for from_chunk in [1, 0] {
        let (mut group, leader, away) = with_member_away();
        group.members[&leader].disk.damage_snapshot(from_chunk);
        group.start(away);
        for _ in 0..40 {
            group.run(1);
            group.report(leader, away, DeliveryReport::SnapshotLost);
        }
        assert!(group.node(leader).is_some(), "the leader goes on");
        assert_eq!(group.texts(away).len(), 150, "the next snapshot was not due yet");
    }
}

#[test]
fn the_tests_notice_a_disk_that_loses_syncs() {
    let mut group = TestGroup::new(1, 6);
    group.members[&1].disk.lose_syncs(true);
    let leader = group.elected();
    let ticket = group.propose(leader, &["gone"]);
    assert!(group.answers[&ticket].is_ok());
    group.crash(1);
    group.start(1);
    group.elected();
    assert!(group.texts(1).is_empty(), "an acknowledged entry is lost, and these tests would see it");
}

#[test]
fn members_change_and_are_found_again_after_a_crash() {
    let (mut group, leader) = TestGroup::with_leader(1, 7);
    group.propose(leader, &["a"]);
    group.join(2, &[1]);
    group.join(3, &[1]);
    for id in [2, 3] {
        let added = group.change(leader, MemberChange::AddLearner(id));
        group.run(20);
        assert_eq!(group.answers[&added], Ok(vec![]));
        let promoted = group.change(leader, MemberChange::Promote { id, replacing: None });
        group.run(10);
        assert_eq!(group.answers[&promoted], Ok(vec![]));
        let node = group.node(leader).unwrap();
        let on_disk = node.store().log_state().hard_state().commit;
        assert_eq!(on_disk, node.status().applied, "or a crash would go back to the old members");
    }
    let ticket = group.propose(leader, &["b"]);
    group.run(5);
    assert!(group.answers[&ticket].is_ok());
    for id in 1..=3 {
        group.crash(id);
    }
    group.messages.0.lock().clear();
    group.start(1);
    group.run(60);
    assert_eq!(group.leader(), None, "one of three is no majority, also after a crash");
    group.start(2);
    group.start(3);
    group.elected();
    group.run(20);
    assert_eq!(group.texts(3), ["a", "b"]);
    group.assert_equal();
}

#[test]
fn foreign_and_malformed_messages_are_dropped() {
    let mut group = TestGroup::new(1, 8);
    group.elected();
    let mut snapshot = Message { to: 1, from: 9, term: 99, ..Message::default() };
    snapshot.set_msg_type(MessageType::MsgSnapshot);
    snapshot.mut_snapshot().data = vec![255; 9].into();
    let mut proposal = Message { to: 1, from: 9, ..Message::default() };
    proposal.set_msg_type(MessageType::MsgPropose);
    let misdirected = Message { to: 2, from: 9, term: 99, ..Message::default() };
    for message in [snapshot, proposal, misdirected] {
        group.node(1).unwrap().step(message);
        group.settle(1);
    }
    assert_eq!(group.leader(), Some(1));
}

#[test]
fn the_commit_index_is_sent_with_the_next_entry_or_announced() {
    let (mut group, leader) = TestGroup::with_leader(3, 1);
    group.run(3);
    let applied = |group: &TestGroup| -> Vec<usize> {
        let others = group.members.keys().filter(|id| **id != leader);
        others.map(|id| group.texts(*id).len()).collect()
    };
    group.propose(leader, &["a"]);
    group.deliver_all();
    assert_eq!(group.texts(leader), ["a"]);
    assert_eq!(applied(&group), [0, 0], "the commit index has no message of its own");
    group.propose(leader, &["b"]);
    group.deliver_all();
    assert_eq!(applied(&group), [1, 1], "the next entry carries the commit index");
    assert!(group.node(leader).unwrap().has_unannounced_commit());
    group.ask(leader, |node, _| node.announce_commit());
    group.deliver_all();
    assert_eq!(applied(&group), [2, 2]);
    assert!(!group.node(leader).unwrap().has_unannounced_commit());
    group.ask(leader, |node, _| node.announce_commit());
    assert!(group.messages.is_empty(), "there is nothing to announce");
    group.propose(leader, &["c"]);
    group.deliver_all();
    group.run(1);
    assert_eq!(applied(&group), [3, 3], "a tick announces it, too");
}

#[test]
fn a_member_that_is_back_alone_has_everything_that_was_committed() {
    let (mut group, leader) = TestGroup::with_leader(3, 1);
    group.propose(leader, &["a", "b"]);
    group.deliver_all();
    // No entry follows that would carry the commit index to the disks.
    group.run(40);
    (1..=3).for_each(|id| group.crash(id));
    for id in 1..=3 {
        group.start(id);
        assert_eq!(group.texts(id), ["a", "b"], "member {id}");
        group.crash(id);
    }
}

#[test]
fn a_single_member_announces_no_commit() {
    let (mut group, leader) = TestGroup::with_leader(1, 1);
    group.propose(leader, &["a"]);
    assert_eq!(group.texts(leader), ["a"]);
    assert!(!group.node(leader).unwrap().has_unannounced_commit());
}
