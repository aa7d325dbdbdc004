//! A group of nodes in one thread, with disks in memory and a message queue instead of a network. Tests
//! choose which messages are delivered, lost or reordered, and which nodes crash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use raft::eraftpb::MessageType;

use super::RecordingMachine;
use crate::driver::bootstrap::initial_snapshot;
use crate::store::{InitialSnapshot, MemoryDisk, MemoryStore};
use crate::{
    DeliveryReport, MemberChange, Message, Proposal, ProposeError, RaftAnswer, RaftNode, RaftNodeConfig,
    RaftNodeError, SnapshotChunks, SnapshotPolicy, Transport,
};

/// A message, and its chunks if it is a snapshot.
#[derive(Clone)]
pub(super) struct Envelope(pub(super) Message, pub(super) Vec<Vec<u8>>);

/// Messages that were sent and not yet delivered.
#[derive(Clone, Default)]
pub(super) struct MessageQueue(pub(super) Arc<Mutex<Vec<Envelope>>>);

impl MessageQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Drops all snapshots in the queue. Returns whether there were any.
    pub(super) fn lose_snapshots(&self) -> bool {
        let mut queue = self.0.lock();
        let before = queue.len();
        queue.retain(|envelope| envelope.0.get_msg_type() != MessageType::MsgSnapshot);
        queue.len() < before
    }
}

impl Transport for MessageQueue {
    fn send(&self, to: u64, message: Message) {
        assert_eq!(to, message.to);
        self.0.lock().push(Envelope(message, Vec::new()));
    }

    fn send_snapshot(&self, to: u64, message: Message, chunks: SnapshotChunks) {
        assert_eq!(to, message.to);
        assert!(message.get_snapshot().data.is_empty(), "the contents are streamed");
        // One that cannot be read is not sent. The test reports that.
        if let Ok(chunks) = chunks.collect::<Result<_, _>>() {
            self.0.lock().push(Envelope(message, chunks));
        }
    }
}

pub(super) struct GroupMember {
    pub(super) disk: MemoryDisk,
    pub(super) machine: RecordingMachine,
    /// `None` while the member has crashed.
    pub(super) node: Option<RaftNode<RecordingMachine, MemoryStore>>,
}

type Outputs = Vec<(u64, usize)>;

pub(super) struct TestGroup {
    pub(super) members: BTreeMap<u64, GroupMember>,
    pub(super) messages: MessageQueue,
    /// Links that lose all messages, as sender and receiver.
    pub(super) cut_links: BTreeSet<(u64, u64)>,
    pub(super) answers: BTreeMap<u64, Result<Outputs, ProposeError>>,
    next_ticket: u64,
    /// The last index that was acknowledged.
    pub(super) acknowledged: u64,
    /// For each read, the last index that was acknowledged before it.
    reads: BTreeMap<u64, u64>,
    policy: SnapshotPolicy,
    seed: u64,
    /// Checksum of all delivered messages, to compare two runs.
    pub(super) trace: crc32fast::Hasher,
}

impl TestGroup {
    pub(super) fn new(voters: u64, seed: u64) -> Self {
        let voters: Vec<u64> = (1..=voters).collect();
        let mut group = Self {
            members: BTreeMap::new(),
            messages: MessageQueue::default(),
            cut_links: BTreeSet::new(),
            answers: BTreeMap::new(),
            next_ticket: 0,
            acknowledged: 0,
            reads: BTreeMap::new(),
            policy: SnapshotPolicy { entries: 40, keep_entries: 5, ..SnapshotPolicy::default() },
            seed,
            trace: crc32fast::Hasher::new(),
        };
        voters.iter().for_each(|id| group.join(*id, &voters));
        group
    }

    /// Returns a group that has elected a leader, and the id of the leader.
    pub(super) fn with_leader(voters: u64, seed: u64) -> (Self, u64) {
        let mut group = Self::new(voters, seed);
        let leader = group.elected();
        (group, leader)
    }

    pub(super) fn join(&mut self, id: u64, voters: &[u64]) {
        let first = initial_snapshot(&RecordingMachine::default(), voters);
        let first = if voters.contains(&id) { first } else { InitialSnapshot::empty() };
        let disk = MemoryDisk::create(first).unwrap();
        self.members.insert(id, GroupMember { disk, machine: RecordingMachine::default(), node: None });
        self.start(id);
    }

    pub(super) fn start(&mut self, id: u64) {
        let config = RaftNodeConfig { id, seed: self.seed, snapshots: self.policy };
        let member = self.members.get_mut(&id).unwrap();
        member.machine = RecordingMachine::default();
        member.node = Some(RaftNode::open(config, member.disk.open(), member.machine.clone()).unwrap());
        self.settle(id);
    }

    pub(super) fn crash(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        member.disk.crash();
        member.node = None;
    }

    pub(super) fn node(&mut self, id: u64) -> Option<&mut RaftNode<RecordingMachine, MemoryStore>> {
        self.members.get_mut(&id)?.node.as_mut()
    }

    /// Lets a node handle everything that is ready. A node whose disk fails crashes.
    pub(super) fn settle(&mut self, id: u64) {
        let messages = self.messages.clone();
        let Some(node) = self.node(id) else { return };
        let settled = node.ready(&messages, &mut || false).and_then(|answers| {
            if let Some(job) = node.snapshot_due()? {
                node.snapshot_written(job.run(&Default::default())?);
            }
            Ok(answers)
        });
        match settled {
            Ok(answers) => self.record(id, answers),
            Err(RaftNodeError::Store(_)) => self.crash(id),
            Err(error) => panic!("node {id}: {error}"),
        }
    }

    fn record(&mut self, id: u64, answers: Vec<RaftAnswer<(u64, usize)>>) {
        let applied = self.node(id).map_or(0, |node| node.status().applied);
        for RaftAnswer { ticket, outcome } in answers {
            if let Some((index, _)) = outcome.as_ref().ok().and_then(|outputs| outputs.last()) {
                self.acknowledged = self.acknowledged.max(*index);
            }
            if let (Ok(_), Some(before)) = (&outcome, self.reads.get(&ticket)) {
                assert!(applied >= *before, "a read missed an acknowledged entry");
            }
            assert!(self.answers.insert(ticket, outcome).is_none(), "answered twice");
        }
    }

    /// Requests a linearizable read. Returns its ticket.
    pub(super) fn read(&mut self, id: u64) -> u64 {
        self.reads.insert(self.next_ticket, self.acknowledged);
        self.ask(id, RaftNode::read_index)
    }

    pub(super) fn tick(&mut self) {
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            if let Some(node) = self.node(id) {
                node.tick();
                self.settle(id);
            }
        }
    }

    pub(super) fn deliver(&mut self, at: usize) {
        let Envelope(message, chunks) = self.messages.0.lock().remove(at);
        let (from, to) = (message.from, message.to);
        let snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        self.trace.update(&protobuf::Message::write_to_bytes(&message).unwrap());
        chunks.iter().for_each(|chunk| self.trace.update(chunk));
        let lost = self.cut_links.contains(&(from, to)) || self.node(to).is_none();
        if lost {
            if snapshot {
                self.report(from, to, DeliveryReport::SnapshotLost);
            }
            return;
        }
        let node = self.node(to).unwrap();
        if !snapshot {
            node.step(message);
            return self.settle(to);
        }
        let mut sink = node.sink_factory()();
        if chunks.iter().try_for_each(|chunk| sink.put(chunk)).is_ok() {
            node.step_snapshot(message, sink.finish());
            self.settle(to);
        }
        self.report(from, to, DeliveryReport::SnapshotArrived);
    }

    pub(super) fn report(&mut self, from: u64, to: u64, report: DeliveryReport) {
        if let Some(node) = self.node(from) {
            node.report(to, report);
            self.settle(from);
        }
    }

    /// Requests a membership change. Returns its ticket.
    pub(super) fn change(&mut self, id: u64, change: MemberChange) -> u64 {
        self.ask(id, |node, ticket| node.change_members(ticket, change))
    }

    pub(super) fn ask(
        &mut self,
        id: u64,
        request: impl FnOnce(&mut RaftNode<RecordingMachine, MemoryStore>, u64),
    ) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        if let Some(node) = self.node(id) {
            request(node, ticket);
            self.settle(id);
        }
        ticket
    }

    /// Delivers all messages, and those that they cause.
    pub(super) fn deliver_all(&mut self) {
        while !self.messages.is_empty() {
            self.deliver(0);
        }
    }

    pub(super) fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.tick();
            self.deliver_all();
        }
    }

    pub(super) fn leader(&self) -> Option<u64> {
        let leads = |node: &RaftNode<RecordingMachine, MemoryStore>| node.status().leading;
        let mut leaders = self.members.iter().filter(|(_, member)| member.node.as_ref().is_some_and(leads));
        leaders.next().map(|(id, _)| *id)
    }

    pub(super) fn elected(&mut self) -> u64 {
        for _ in 0..200 {
            self.run(1);
            if let Some(leader) = self.leader() {
                return leader;
            }
        }
        panic!("no leader was elected");
    }

    pub(super) fn propose(&mut self, id: u64, texts: &[&str]) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        let entries = texts.iter().map(|text| text.as_bytes().to_vec()).collect();
        if let Some(node) = self.node(id) {
            let refused = node.propose(vec![Proposal { ticket, entries }]);
            self.record(id, refused);
            self.settle(id);
        }
        ticket
    }

    /// Proposes the numbers below `count`, one in each tick.
    pub(super) fn propose_numbers(&mut self, id: u64, count: usize) {
        for number in 0..count {
            self.propose(id, &[&number.to_string()]);
            self.run(1);
        }
    }

    pub(super) fn texts(&self, id: u64) -> Vec<String> {
        self.members[&id].machine.texts()
    }

    pub(super) fn assert_equal(&self) {
        let mut applied = self.members.values().map(|member| member.machine.calls().entries.clone());
        let first = applied.next().unwrap();
        applied.for_each(|other| assert_eq!(other, first));
    }

    pub(super) fn isolate(&mut self, id: u64) {
        let others: Vec<_> = self.members.keys().copied().filter(|other| *other != id).collect();
        self.cut_links.extend(others.into_iter().flat_map(|other| [(id, other), (other, id)]));
    }
}
