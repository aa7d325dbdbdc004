//! Fuzz target for raft messages from other masters. A node must keep running whatever messages it gets.

use std::sync::LazyLock;

use consensus::store::MemoryDisk;
use consensus::{
    ChunkReader, NoPeers, RaftLeadership, RaftNode, RaftNodeConfig, RaftStateMachine, SnapshotPolicy,
    SnapshotSource, initial_snapshot,
};
use protobuf::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};

/// Id of the node that receives the messages; the other members are 2 and 3.
const OWN: u64 = 1;
/// Number of ticks, longer than an election timeout.
const TICKS: usize = 25;
/// Number of messages and timeouts of one input. The others are ignored.
const STEPS_MAX: usize = 256;
/// Messages raise the term by at most 2^24, and by one more with each tick. The node raises it by one in an election.
const TERM_MAX: u64 = (1 << 24) + (STEPS_MAX * (TICKS + 1)) as u64 + 1;
const SNAPSHOTS: SnapshotPolicy =
    SnapshotPolicy { entries: 8, bytes: 1 << 20, growth_max: 8, keep_entries: 2, keep_bytes: 1 << 20 };

/// A state machine that ignores all entries.
struct NullStateMachine;

impl RaftStateMachine for NullStateMachine {
    type Output = ();

    fn apply(&mut self, _: u64, _: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn after_apply(&mut self) {}

    fn freeze(&self) -> Box<dyn SnapshotSource> {
        Box::new(Self)
    }

    fn restore(&mut self, _: u64, _: ChunkReader<'_>) -> Result<(), String> {
        Ok(())
    }

    fn leadership_changed(&mut self, _: RaftLeadership) {}
}

impl SnapshotSource for NullStateMachine {
    fn chunks(self: Box<Self>) -> Box<dyn Iterator<Item = Vec<u8>>> {
        Box::new(std::iter::once(vec![0]))
    }
}

/// Reads messages, each preceded by its length in two bytes. A length of zero lets an election timeout pass.
pub(crate) fn messages(mut input: &[u8]) {
    static DISK: LazyLock<MemoryDisk> = LazyLock::new(|| {
        MemoryDisk::create(initial_snapshot(&NullStateMachine, &[OWN, 2, 3])).expect("a disk in memory")
    });
    let config = RaftNodeConfig { id: OWN, seed: 7, snapshots: SNAPSHOTS };
    let mut node = RaftNode::open(config, DISK.image().open(), NullStateMachine).expect("a new log is whole");
    let mut commit = 0;
    for _ in 0..STEPS_MAX {
        let Some((length, rest)) = input.split_first_chunk() else { break };
        let (frame, rest) = rest.split_at(rest.len().min(u16::from_le_bytes(*length).into()));
        input = rest;
        if frame.is_empty() {
            (0..TICKS).for_each(|_| node.tick());
        } else if let Ok(mut message) = Message::parse_from_bytes(frame) {
            // `peers` drops messages with a wrong sender or receiver before they get here.
            (message.from, message.to) = (2 + message.from % 2, OWN);
            node.step(message);
        }
        node.ready(&NoPeers, &mut || false).expect("the node keeps running");
        let status = node.status();
        assert!(commit <= status.commit && status.applied <= status.commit, "the log goes back: {status:?}");
        assert!(status.term <= TERM_MAX, "messages use up the terms: {status:?}");
        commit = status.commit;
    }
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    use MessageType::*;
    let message = |kind, term, change: &dyn Fn(&mut Message)| {
        let mut message = Message { from: 2, to: OWN, term, ..Message::default() };
        message.set_msg_type(kind);
        change(&mut message);
        let bytes = message.write_to_bytes().expect("a message is written");
        [&(bytes.len() as u16).to_le_bytes()[..], &bytes].concat()
    };
    let append = |index: u64, term: u64, commit: u64| {
        message(MsgAppend, term, &|message| {
            (message.index, message.log_term, message.commit) = (index, 1, commit);
            let entry = Entry { index: index + 1, term, data: b"entry".to_vec().into(), ..Entry::default() };
            message.entries = vec![entry].into();
        })
    };
    let plain = |kind, term| message(kind, term, &|_| {});
    let timeout = vec![0, 0];
    let follower =
        [append(1, 1, 1), append(2, 1, 3), plain(MsgHeartbeat, 1), append(3, 2, 4), plain(MsgTimeoutNow, 2)];
    let leader = [
        timeout.clone(),
        plain(MsgRequestPreVoteResponse, 2),
        plain(MsgRequestVoteResponse, 2),
        plain(MsgAppendResponse, 2),
        plain(MsgHeartbeatResponse, 2),
        timeout.clone(),
        plain(MsgUnreachable, 2),
    ];
    let voter = [plain(MsgRequestPreVote, 3), plain(MsgRequestVote, 3), timeout];
    vec![follower.concat(), leader.concat(), voter.concat(), [follower.concat(), leader.concat()].concat()]
}
