//! Messages that no member would send: real ones with fields changed, and terms that no member can have
//! reached by elections. No message may make a node panic, and none may end a group.

use raft::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, HardState, MessageType,
};

use super::group::{Envelope, TestGroup};
use crate::store::{LogStore, WriteBatch};
use crate::{MAX_ENTRY_BYTES, MemberChange, Message};

/// Changes one or two fields of a message.
fn mutate(envelope: &mut Envelope, source: &mut fastrand::Rng) {
    let numbers = [0, 1, 2, 3, 9, 50, 1 << 40, 1 << 62, u64::MAX - 1, u64::MAX];
    let message = &mut envelope.0;
    for _ in 0..source.usize(1..3) {
        let number = *source.choice(&numbers).unwrap();
        let near = |field: u64, source: &mut fastrand::Rng| match source.u8(..3) {
            0 => number,
            1 => field.wrapping_add(1),
            _ => field.wrapping_sub(1),
        };
        match source.u8(..16) {
            0 => message.from = near(message.from, source),
            1 => message.term = near(message.term, source),
            2 => message.index = near(message.index, source),
            3 => message.log_term = near(message.log_term, source),
            4 => message.commit = near(message.commit, source),
            5 => message.commit_term = near(message.commit_term, source),
            6 => message.reject_hint = near(message.reject_hint, source),
            7 => message.request_snapshot = number,
            8 => message.reject = !message.reject,
            9 => message.context = vec![1; source.usize(..100)].into(),
            10 => message.set_msg_type(*source.choice(&KINDS).unwrap()),
            11 => message.entries.push(Entry { index: number, term: number, ..Entry::default() }),
            12 => drop(message.entries.pop()),
            13 if message.has_snapshot() => message.mut_snapshot().mut_metadata().index = u64::MAX,
            14 if message.has_snapshot() => {
                let ids = source.choice(&[vec![], vec![1, 1], vec![0], vec![1, 2, 3]]).unwrap().clone();
                let members = message.mut_snapshot().mut_metadata().mut_conf_state();
                *(if source.bool() { &mut members.voters } else { &mut members.learners }) = ids;
            }
            _ => message.priority = number as i64,
        }
    }
}

const KINDS: [MessageType; 19] = [
    MessageType::MsgHup,
    MessageType::MsgBeat,
    MessageType::MsgPropose,
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgUnreachable,
    MessageType::MsgSnapStatus,
    MessageType::MsgCheckQuorum,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

#[test]
fn mutated_messages_cause_no_panic() {
    let mut mutated = 0;
    for seed in 0..60 {
        let mut source = fastrand::Rng::with_seed(seed);
        let mut group = TestGroup::new(3, seed);
        for step in 0..1500 {
            let waiting = group.messages.0.lock().len();
            let id = source.u64(1..=3);
            match source.u8(..100) {
                0..55 if waiting > 0 => group.deliver(source.usize(..waiting)),
                55..70 if waiting > 0 => {
                    let at = source.usize(..waiting);
                    mutate(&mut group.messages.0.lock()[at], &mut source);
                    mutated += 1;
                }
                70..80 => drop(group.propose(group.leader().unwrap_or(id), &[&step.to_string()])),
                80..82 => group.crash(id),
                82..88 if group.members[&id].node.is_none() => group.start(id),
                _ => group.tick(),
            }
        }
    }
    assert!(mutated > 5000, "{mutated}");
}

/// The highest term that members accepted before terms were compared with their own.
const HIGHEST: u64 = (1 << 62) - 1;

/// Starts three members with this term on their disks.
fn with_term(term: u64) -> TestGroup {
    let mut group = TestGroup::new(3, 40);
    for id in 1..=3 {
        group.crash(id);
        let mut store = group.members[&id].disk.open();
        let hard_state = Some(HardState { term, commit: 1, ..HardState::default() });
        store.commit(WriteBatch { hard_state, ..WriteBatch::default() }).unwrap();
        group.start(id);
    }
    group
}

/// Sends messages of every kind that could raise a term, in the name of `from`.
fn speak(group: &mut TestGroup, from: u64, term: u64) {
    use MessageType::*;
    for (to, kind) in (1..=3).flat_map(|to| {
        [MsgHeartbeat, MsgAppend, MsgAppendResponse, MsgRequestVote, MsgRequestPreVoteResponse]
            .map(|kind| (to, kind))
    }) {
        if to != from {
            let mut message = Message { from, to, term, reject: true, ..Message::default() };
            message.set_msg_type(kind);
            group.node(to).unwrap().step(message);
            group.settle(to);
        }
    }
}

#[test]
fn a_message_of_an_impossible_term_changes_nothing() {
    let mut group = with_term(5 << 32);
    let leader = group.elected();
    let term = group.node(leader).unwrap().status().term;
    speak(&mut group, 1, HIGHEST);
    speak(&mut group, 2, HIGHEST);
    group.run(60);
    assert_eq!((group.leader(), group.node(leader).unwrap().status().term), (Some(leader), term));
}

#[test]
fn members_that_took_the_highest_term_go_on_and_let_others_join() {
    let mut group = with_term(HIGHEST);
    let leader = group.elected();
    assert_eq!(group.node(leader).unwrap().status().term, HIGHEST + 1);
    group.propose(leader, &["after"]);
    group.join(4, &[]);
    group.change(leader, MemberChange::AddLearner(4));
    group.run(30);
    assert_eq!(group.texts(4), ["after"]);
    group.assert_equal();
}

#[test]
fn messages_of_non_members_are_dropped() {
    let mut group = with_term(5 << 32);
    let leader = group.elected();
    group.run(10);
    let term = group.node(leader).unwrap().status().term;
    for _ in 0..300 {
        speak(&mut group, 999, term + 1);
        group.run(1);
    }
    assert_eq!((group.leader(), group.node(leader).unwrap().status().term), (Some(leader), term));
    // Between two leaders such messages are not accepted, either.
    group.crash(leader);
    while group.leader().is_none() {
        group.run(1);
        let terms: Vec<u64> = (1..=3).filter_map(|id| Some(group.node(id)?.status().term)).collect();
        assert!(terms.iter().all(|now| *now < term + 10), "{terms:?}");
        (1..=3).filter(|id| *id != leader).for_each(|to| {
            let mut message = Message { from: 999, to, term: term + 1000, ..Message::default() };
            message.set_msg_type(MessageType::MsgHeartbeat);
            group.node(to).unwrap().step(message);
        });
    }
}

#[test]
fn an_entry_that_cannot_be_applied_does_not_enter_the_log() {
    let (mut group, leader) = TestGroup::with_leader(3, 42);
    group.propose(leader, &["before"]);
    group.run(10);
    let (to, status) = (leader % 3 + 1, group.node(leader).unwrap().status());
    let (term, index) = (status.term, status.last_index);
    for (kind, data) in [
        (EntryType::EntryNormal, b"unreadable".to_vec()),
        (EntryType::EntryNormal, vec![b'x'; MAX_ENTRY_BYTES + 1]),
        (EntryType::EntryConfChange, vec![0xff; 9]),
        (EntryType::EntryConfChangeV2, vec![0xff; 9]),
    ] {
        let mut entry = Entry { index: index + 1, term, data: data.into(), ..Entry::default() };
        entry.set_entry_type(kind);
        let mut message = Message { from: leader, to, term, index, log_term: term, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.commit = index + 1;
        message.entries = vec![entry].into();
        group.node(to).unwrap().step(message);
        group.settle(to);
        assert_eq!(group.node(to).unwrap().status().last_index, index, "{kind:?}");
    }
    group.propose(leader, &["after"]);
    group.run(10);
    assert_eq!(group.texts(to), ["before", "after"]);
    group.assert_equal();
}

#[test]
fn a_membership_change_that_is_not_possible_changes_nothing() {
    let (mut group, leader) = TestGroup::with_leader(3, 43);
    let mut change = ConfChangeV2::default();
    for node_id in 1..=3 {
        let mut step = ConfChangeSingle { node_id, ..ConfChangeSingle::default() };
        step.set_change_type(ConfChangeType::RemoveNode);
        change.mut_changes().push(step);
    }
    group.node(leader).unwrap().propose_unchecked_change(change);
    group.settle(leader);
    group.propose(leader, &["after"]);
    group.run(30);
    for id in 1..=3 {
        assert_eq!(group.node(id).unwrap().status().members.voters.len(), 3);
        assert_eq!(group.texts(id), ["after"]);
    }
}

#[test]
fn messages_never_use_up_an_epoch() {
    let mut group = with_term(5 << 32);
    group.elected();
    for _ in 0..2_000 {
        let term = (1..=3).map(|id| group.node(id).unwrap().status().term).max().unwrap();
        // In the name of a member, with steps small enough to be accepted.
        for step in [1 << 24, 1 << 23, 1 << 10, 1] {
            speak(&mut group, 2, term + step);
        }
        group.run(1);
    }
    let leader = group.elected();
    let term = group.node(leader).unwrap().status().term;
    assert!(term < (5 << 32) + (1 << 25), "{term:x}");
    group.run(60);
    assert_eq!(group.leader(), Some(leader), "the members still agree");
}

#[test]
fn a_member_hears_those_who_were_added_while_it_was_away() {
    let (mut group, mut leader) = TestGroup::with_leader(3, 41);
    let away = leader % 3 + 1;
    group.crash(away);
    // All other members are replaced.
    for (old, new) in (1..=3).filter(|id| *id != away).zip(4..) {
        group.join(new, &[]);
        group.change(leader, MemberChange::AddLearner(new));
        group.run(20);
        group.change(leader, MemberChange::Promote { id: new, replacing: Some(old) });
        group.run(60);
        group.crash(old);
        leader = group.elected();
    }
    group.propose(leader, &["after"]);
    group.start(away);
    group.run(300);
    assert_eq!(group.texts(away), ["after"]);
}
