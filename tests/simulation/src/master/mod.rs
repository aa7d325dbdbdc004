//! A simulated master: the real raft node on an in-memory disk, the real state, and single-threaded
//! replacements for the async code around them (proposer, control loop, sessions, DNS zone). All decisions
//! are the product's own; this module only determines the order of events.

mod agent_sessions;
mod format;
mod leader;
mod membership;
mod process;
mod requests;
mod state_machine;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use base::ids::MasterId;
use consensus::store::{DiskFault, InitialSnapshot, MemoryDisk, MemoryStore};
use consensus::{
    CommitLatency, DeliveryReport, RaftLeadership, RaftNode, RaftNodeConfig, RaftNodeError, SnapshotJob,
    SnapshotPolicy, WrittenSnapshot, initial_snapshot,
};
use dns::Zone;
use master::agent_sessions::session::SessionRequest;
use master::context::CommandError;
use master::quorum::membership::plan::MembershipTracker;
use planner::control::PrePullRequest;
use spec::wire::StreamError;
use state::{Command, MasterEntry, MasterInfo, Outcome, State};
use system::clock::Clock;
use uuid::Uuid;

use crate::client::SimRequest;
use crate::event_bus::{Envelope, EventBus, SimEvent, StartNumber};
use crate::queue::Millis;
use agent_sessions::AgentConnection;
pub use leader::AGENT_TIMEOUT;
use leader::LeaderState;
use membership::info;
pub use membership::{JoinRequest, first_version};
pub use requests::PendingRequest;
use state_machine::MessageQueue;
pub use state_machine::{ObservedEntry, SimStateMachine, StateObserver};

/// Interval of raft's clock.
const TICK_MILLIS: Millis = 40;
/// Maximum length of any queue of a master.
const QUEUE_MAX: usize = 4_096;
/// Snapshots are taken often, so that they occur in a short run.
const SNAPSHOTS: SnapshotPolicy =
    SnapshotPolicy { entries: 150, bytes: 1 << 20, growth_max: 8, keep_entries: 20, keep_bytes: 1 << 20 };

/// Where a command came from, and so who gets the outcome.
#[derive(Clone, Debug)]
pub enum CommandSource {
    /// The control loop, in this term.
    Control(u64),
    /// The session of an agent connection.
    Session(u64),
    /// A client's change.
    Client(Box<PendingRequest>),
    /// A client's read.
    Read(Box<SimRequest>),
    /// The membership check, in this term.
    Membership(u64),
    /// A step for a new master that asks to join.
    Join(JoinRequest),
    /// A step to remove this master.
    Leave(u64),
    /// The removal of the leader itself, which first transfers the leadership.
    StepDown,
    /// A source that needs no outcome, since it repeats the command anyway.
    NoReply,
}

/// An event in the process of a master.
#[derive(Debug)]
#[allow(missing_docs, reason = "each text says what its fields are")]
pub enum MasterEvent {
    /// Raft's clock ticks.
    Tick,
    /// The inputs that have arrived are handled.
    HandleInputs,
    /// The outcomes of proposed commands arrive.
    CommandOutcomes(Vec<(CommandSource, Result<Outcome, CommandError>)>),
    /// Proposals that have timed out are abandoned.
    ExpireProposals,
    /// The control loop of a leader runs.
    RunControlLoop,
    /// A leader checks for agents without a session.
    CheckAgents,
    /// A leader proposes commands that its control loop decided on in this term.
    ProposeDecision { term: u64, commands: Vec<Command> },
    /// An agent answers a request of this term's leader for a pre-pull.
    PrePullAnswer { term: u64, request: PrePullRequest, answer: Result<(), StreamError> },
    /// A leader checks whether masters have to be promoted, removed or relieved of the leadership.
    CheckMembership,
    /// A snapshot is on disk.
    SnapshotWritten,
    /// The session on this connection has an acknowledgement to send.
    SessionDue { conn: u64 },
    /// The session on this connection carries out a delayed request.
    SessionRequest { conn: u64, request: SessionRequest },
}

/// A command that waits for its log entry.
#[derive(Debug)]
struct PendingCommand {
    asker: CommandSource,
    command: Command,
}

/// A snapshot that was begun and not yet reported to the raft node.
enum SnapshotInProgress {
    Waiting(SnapshotJob),
    Written(Option<WrittenSnapshot>),
}

/// A log entry in flight.
struct ProposedEntry {
    /// Whether it sets the time back, which an entry with the time from before would undo.
    is_barrier: bool,
    askers: Vec<CommandSource>,
    until: Millis,
}

/// A simulated master, which may be running or not.
pub struct SimMaster {
    /// Member id.
    pub id: u64,
    /// Number in the master's name. A master that lost its disk gets a new member id and keeps its name.
    pub name_number: u64,
    /// The disk, which survives a crash.
    pub disk: MemoryDisk,
    /// Error of the wall clock in milliseconds.
    pub offset: i64,
    /// Maximum duration of a disk write.
    pub write_millis_max: Millis,
    /// The process, while it runs.
    pub process: Option<MasterProcess>,
    /// How often the process was started.
    pub starts: StartNumber,
    /// The version of the program.
    pub version: String,
    seed: u64,
}

/// The process of a running master.
pub struct MasterProcess {
    id: u64,
    info: MasterInfo,
    other_masters: BTreeMap<u64, MasterInfo>,
    membership_tracker: MembershipTracker,
    raft_requests: BTreeMap<u64, CommandSource>,
    start_number: StartNumber,
    started_at: Duration,
    node: RaftNode<SimStateMachine, MemoryStore>,
    observer: StateObserver,
    outbox: MessageQueue,
    clock: Clock,
    offset: i64,
    inbox: Vec<Envelope>,
    reports: Vec<(u64, DeliveryReport)>,
    ticked: bool,
    commands: VecDeque<PendingCommand>,
    held_command: Option<PendingCommand>,
    in_flight: BTreeMap<u64, ProposedEntry>,
    next_ticket: u64,
    inputs_due_at: Option<Millis>,
    busy_until: Millis,
    snapshot: Option<SnapshotInProgress>,
    leadership: RaftLeadership,
    leader_state: Option<LeaderState>,
    connections: BTreeMap<u64, AgentConnection>,
    empty_zone: Zone,
    /// The DNS zone that the master serves.
    pub zone: Zone,
    commit_latency: CommitLatency,
    /// How long the disks of the masters take for a commit, as this master has last heard.
    commit_times: BTreeMap<MasterId, Duration>,
}

/// Returns a disk on which a group begins with these voters and their versions. Without voters it is the
/// empty disk of a master that joins. Masters of older versions are in the state from the first entry on.
pub fn new_disk(voters: &BTreeMap<u64, String>) -> MemoryDisk {
    let older = voters.iter().filter(|(_, version)| **version != MasterInfo::own_version());
    let entry = |(id, version): (&u64, &String)| {
        let entry = MasterEntry { id: MasterId(*id), ticket: Uuid::nil(), info: info(*id, *id, version) };
        (entry.id, Arc::new(entry))
    };
    let masters: Vec<_> = older.map(entry).collect();
    let last_master = masters.last().map_or(0, |(id, _)| id.0);
    let state = State { last_master, masters: masters.into_iter().collect(), ..State::default() };
    let ids: Vec<u64> = voters.keys().copied().collect();
    let first = if voters.is_empty() {
        InitialSnapshot::empty()
    } else {
        initial_snapshot(&SimStateMachine::new(state), &ids)
    };
    MemoryDisk::create(first).expect("a fresh disk in memory")
}

impl SimMaster {
    /// Returns a master that was never started.
    pub fn new(id: u64, name_number: u64, disk: MemoryDisk, seed: u64) -> Self {
        let version = MasterInfo::own_version();
        Self {
            id,
            name_number,
            disk,
            offset: 0,
            write_millis_max: 2,
            process: None,
            starts: 0,
            version,
            seed,
        }
    }

    /// Starts the process.
    pub fn start(&mut self, bus: &mut EventBus) {
        if self.process.is_some() {
            return;
        }
        self.starts += 1;
        let info = info(self.id, self.name_number, &self.version);
        let observer = StateObserver::default();
        observer.lock().feature_level = Some(info.feature_level());
        let config =
            RaftNodeConfig { id: self.id, seed: self.seed ^ (self.starts << 8), snapshots: SNAPSHOTS };
        let node = match RaftNode::open(config, self.disk.open(), SimStateMachine(observer.clone())) {
            Ok(node) => node,
            Err(error) => {
                return bus.checks.fail(bus.now, "start", format!("m{} does not start: {error}", self.id));
            }
        };
        let empty = Zone::new(dns::ZoneSettings::default());
        let clock = Clock::new(bus.instant(), bus.wall(self.offset));
        let process = MasterProcess {
            id: self.id,
            info: info.clone(),
            other_masters: BTreeMap::new(),
            membership_tracker: MembershipTracker::default(),
            raft_requests: BTreeMap::new(),
            start_number: self.starts,
            started_at: bus.elapsed(),
            node,
            observer,
            outbox: MessageQueue::default(),
            clock,
            offset: self.offset,
            inbox: Vec::new(),
            reports: Vec::new(),
            ticked: false,
            commands: VecDeque::new(),
            held_command: None,
            in_flight: BTreeMap::new(),
            next_ticket: 0,
            inputs_due_at: None,
            busy_until: 0,
            snapshot: None,
            leadership: RaftLeadership::default(),
            leader_state: None,
            connections: BTreeMap::new(),
            zone: empty.clone(),
            empty_zone: empty,
            commit_latency: CommitLatency::default(),
            commit_times: BTreeMap::new(),
        };
        bus.record(format_args!("m{}", self.id), format_args!("process started, start {}", self.starts));
        let phase = bus.between(1, TICK_MILLIS);
        bus.after(phase, process.event(MasterEvent::Tick));
        bus.after(500, process.event(MasterEvent::CheckAgents));
        bus.after(1_000, process.event(MasterEvent::ExpireProposals));
        bus.after(membership::CHECK_MILLIS, process.event(MasterEvent::CheckMembership));
        bus.infos.insert(self.id, info);
        self.process = Some(process);
        self.wake(bus);
    }

    /// Kills the process; writes that were not synced are lost. The next process is of the current version.
    pub fn crash(&mut self, bus: &mut EventBus, reason: &str) {
        let Some(process) = self.process.take() else { return };
        self.version = MasterInfo::own_version();
        self.disk.crash();
        bus.record(format_args!("m{}", self.id), format_args!("process killed: {reason}"));
        bus.checks.leader_deposed(self.id);
        for conn in process.connections.keys() {
            bus.send_to_agent(*conn, crate::network::Frame::Closed);
        }
    }

    /// Returns the process if it is still the one of this start.
    pub fn current_process(&mut self, start: StartNumber) -> Option<&mut MasterProcess> {
        self.process.as_mut().filter(|process| process.start_number == start)
    }

    /// Schedules the handling of inputs for as soon as the process is free.
    pub fn wake(&mut self, bus: &mut EventBus) {
        if let Some(process) = &mut self.process {
            process.wake(bus);
        }
    }

    /// Passes a tick to raft.
    pub fn tick(&mut self, bus: &mut EventBus) {
        let Some(process) = &mut self.process else { return };
        process.ticked = true;
        bus.after(TICK_MILLIS, process.event(MasterEvent::Tick));
        process.wake(bus);
    }

    /// Queues a raft message from another master.
    pub fn receive(&mut self, envelope: Envelope, bus: &mut EventBus) {
        let Some(process) = &mut self.process else { return };
        process.on_master_info(envelope.message.from, bus);
        process.inbox.push(envelope);
        bus.checks.check_bound(bus.now, "messages waiting for a master", process.inbox.len(), QUEUE_MAX);
        process.wake(bus);
    }

    /// Queues a report on the delivery of a message or snapshot to another master.
    pub fn report(&mut self, to: u64, report: DeliveryReport, bus: &mut EventBus) {
        let Some(process) = &mut self.process else { return };
        process.reports.push((to, report));
        process.wake(bus);
    }

    /// Sets the error of the wall clock.
    pub fn set_clock(&mut self, offset: i64) {
        self.offset = offset;
        if let Some(process) = &mut self.process {
            process.offset = offset;
        }
    }

    /// Handles all queued inputs with one write to disk.
    pub fn handle_inputs(&mut self, bus: &mut EventBus) {
        let Some(process) = self.process.as_mut().filter(|process| process.inputs_due_at == Some(bus.now))
        else {
            return;
        };
        process.inputs_due_at = None;
        let commits = self.disk.commits();
        let done = process.run_raft(bus);
        let written = self.disk.commits() - commits;
        let write_millis = if written > 0 { bus.between(0, self.write_millis_max) } else { 0 };
        if written > 0 {
            process.record_commit(Duration::from_millis(write_millis), bus);
        }
        match done {
            Ok(answers) => {
                // While the network is bad, machines are busy, too: inputs pile up and are handled together.
                let busy = if bus.network.link_quality.loss > 0 { bus.between(0, 40) } else { 0 };
                process.busy_until = bus.now + write_millis.max(busy);
                process.after_inputs(answers, write_millis, bus);
            }
            Err(RaftNodeError::Store(error)) => {
                let reason = error.to_string();
                // Messages that were sent before the write are still delivered.
                process.outbox.take().into_iter().for_each(|envelope| bus.send_raft(envelope, 0));
                self.crash(bus, &reason);
                let pause = bus.between(200, 5_000);
                bus.after(pause, SimEvent::StartMaster(self.id));
            }
            Err(error) => bus.checks.fail(bus.now, "log", format!("m{}: {error}", self.id)),
        }
    }

    /// Makes the next write to the disk fail in this way.
    pub fn inject_disk_fault(&mut self, fault: DiskFault) {
        self.disk.inject(fault);
    }
}
