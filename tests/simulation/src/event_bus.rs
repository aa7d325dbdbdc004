//! [`EventBus`] holds what all parts of a run share: virtual time, event queue, random numbers, network,
//! trace and checks.

use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::time::{Duration, Instant};

use agent::core::leader::discovery::ConnectAttempt;
use base::ids::{AgentId, AppId, TaskId};
use base::time::Timestamp;
use raft::eraftpb::{Message, MessageType};
use spec::wire::{AgentMessage, MasterMessage};
use state::MasterInfo;

use crate::agent::{AgentProcessEvent, ContainerEvent};
use crate::checks::Checks;
use crate::client::{SimReply, SimRequest};
use crate::master::{JoinRequest, MasterEvent};
use crate::network::{Direction, Endpoint, Frame, SimNetwork};
use crate::queue::{EventQueue, Millis};
use crate::stats::SimStats;
use crate::trace::Trace;

/// The wall clock at the start of a run: 2026-01-01 00:00:35, in milliseconds since 1970. Schedules of jobs are due
/// at whole minutes, the first time in the middle of the faults.
const EPOCH: u64 = 1_767_225_635_000;
/// Interval at which a stalled stream retries delivery.
const STALL_MILLIS: Millis = 200;

/// How often a process has been started. Events of an earlier start are ignored.
pub type StartNumber = u64;

/// A raft message, with the chunks if it is a snapshot.
#[derive(Clone, Debug)]
pub struct Envelope {
    /// The message.
    pub message: Message,
    /// Chunks of the snapshot.
    pub chunks: Vec<Vec<u8>>,
}

/// An event of the simulation. Masters are identified by their member id, agents and clients by their number.
#[derive(Debug)]
#[allow(missing_docs, reason = "each text says what its fields are")]
pub enum SimEvent {
    /// Something happens in the process of a master, unless it has ended since.
    Master { master: u64, start: StartNumber, event: MasterEvent },
    /// A raft message arrives.
    Raft(Box<Envelope>),
    /// A raft message could not be delivered.
    Undelivered(Box<Message>),
    /// An agent restarts and offers fewer resources, just as a task is placed on it.
    ShrinkAgent(AgentId),
    /// An onlooker scales an app to zero, just as this leader places its tasks.
    ScaleToZero { master: u64, app: AppId },
    /// An onlooker reads from this master, whether it leads or not.
    OnlookerRead(u64),
    /// A new master asks to join.
    RequestJoin(JoinRequest),
    /// A joining master gets its member id.
    Joined { request: JoinRequest, master: u64 },
    /// A master that has stepped down asks its successor to remove it, and retries until this time.
    RequestRemoval { master: u64, start: StartNumber, until: Millis },
    /// A master that was set back to an old disk may start.
    StartOldDisk(u64),
    /// A master's process starts.
    StartMaster(u64),
    /// Something happens in the process of an agent, unless it has ended since.
    AgentProcess { agent: usize, start: StartNumber, event: AgentProcessEvent },
    /// Something happens to a container, unless its machine was booted since.
    Container { agent: usize, boot: StartNumber, task: TaskId, event: ContainerEvent },
    /// An agent's connection request arrives at a master.
    ConnectArrived { agent: usize, start: StartNumber, attempt: ConnectAttempt },
    /// An agent's connection attempt has succeeded.
    Connected { agent: usize, start: StartNumber, conn: u64, attempt: ConnectAttempt },
    /// An agent's question for the leader arrives at a master.
    FindLeader { agent: usize, start: StartNumber, master: u64 },
    /// Frames in transit on a connection arrive.
    FramesArrive { conn: u64, direction: Direction },
    /// An agent checks the heartbeat of its session on this connection.
    Heartbeat { agent: usize, conn: u64 },
    /// An agent's process starts, unless its machine was booted since.
    StartAgent { agent: usize, boot: StartNumber },
    /// An agent's machine starts.
    BootAgent(usize),
    /// A client sends its next request.
    ClientAct(usize),
    /// A client's request arrives at a master.
    Request { master: u64, request: Box<SimRequest> },
    /// The response to the request of this number arrives at the client.
    Reply { client: usize, number: u64, reply: SimReply },
    /// One try of a client's request times out; `mark` identifies it.
    ClientTimeout { client: usize, mark: u64 },
    /// A fault begins or ends.
    Fault(crate::nemesis::NemesisAction),
    /// The nemesis chooses its next fault.
    Nemesis,
    /// The once-a-second check of the whole cluster.
    CheckAll,
}

/// The state that all parts of a run share.
#[derive(Debug)]
pub struct EventBus {
    /// Virtual time.
    pub now: Millis,
    /// Scheduled events.
    pub queue: EventQueue<SimEvent>,
    /// The only source of random numbers.
    pub rng: fastrand::Rng,
    /// The simulated network.
    pub network: SimNetwork,
    /// The trace of all events.
    pub trace: Trace,
    /// The invariants, and what they need to know of the past.
    pub checks: Checks,
    /// Counts and times of the run.
    pub stats: SimStats,
    /// The description that each master gave of itself at its last start.
    pub infos: BTreeMap<u64, MasterInfo>,
    /// How long the disk of each master takes for a commit, as far as the master knows it.
    pub commit_times: BTreeMap<u64, Duration>,
    origin: Instant,
}

impl EventBus {
    /// Returns the bus of a new run.
    pub fn new(seed: u64, keep_trace: bool) -> Self {
        Self {
            now: 0,
            queue: EventQueue::default(),
            rng: fastrand::Rng::with_seed(seed),
            network: SimNetwork::default(),
            trace: Trace::new(keep_trace),
            checks: Checks::default(),
            stats: SimStats::default(),
            infos: BTreeMap::new(),
            commit_times: BTreeMap::new(),
            origin: Instant::now(),
        }
    }

    /// Adds a line to the trace.
    pub fn record(&mut self, source: impl std::fmt::Display, what: Arguments<'_>) {
        self.trace.record(self.now, source, what);
    }

    /// Schedules an event in `millis` milliseconds.
    pub fn after(&mut self, millis: Millis, event: SimEvent) {
        self.queue.push(self.now + millis, event);
    }

    /// Returns the virtual time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        Duration::from_millis(self.now)
    }

    /// Returns the time of a monotonic clock. Only differences of such times have a meaning.
    pub fn instant(&self) -> Instant {
        self.origin + self.elapsed()
    }

    /// Returns the time of a wall clock that is wrong by `offset` milliseconds.
    pub fn wall(&self, offset: i64) -> Timestamp {
        Timestamp::from_millis((EPOCH + self.now).saturating_add_signed(offset))
    }

    /// Returns `true` with a probability of `of_thousand` in 1000.
    pub fn chance(&mut self, of_thousand: u32) -> bool {
        self.rng.u32(0..1000) < of_thousand
    }

    /// Returns a random number from `least` to `most`, both included.
    pub fn between(&mut self, least: Millis, most: Millis) -> Millis {
        self.rng.u64(least..=most.max(least))
    }

    /// Returns an id that is unique within the run.
    pub fn uuid(&mut self) -> uuid::Uuid {
        uuid::Builder::from_random_bytes(self.rng.u128(..).to_le_bytes()).into_uuid()
    }

    /// Returns a random latency for one message.
    pub fn latency(&mut self) -> Millis {
        let most = self.network.link_quality.delay_max;
        // 90 % of the messages take at most 4 ms.
        let most = if self.chance(900) { most.min(4) } else { most };
        self.between(1, most)
    }

    /// Sends a raft message `delay` milliseconds from now. It may be lost or duplicated.
    pub fn send_raft(&mut self, envelope: Envelope, delay: Millis) {
        let (from, to) = (Endpoint::Master(envelope.message.from), Endpoint::Master(envelope.message.to));
        let quality = self.network.link_quality;
        let lost = self.chance(quality.loss) && envelope.message.get_msg_type() != MessageType::MsgSnapshot;
        if lost || !self.network.passes(from, to) {
            self.stats.messages_lost += 1;
            // The sender notices after a while that the link is down.
            if !lost {
                let millis = delay + self.between(10, 1_000);
                self.after(millis, SimEvent::Undelivered(Box::new(envelope.message)));
            }
            return;
        }
        if envelope.chunks.is_empty() && self.chance(quality.duplicated) {
            self.stats.messages_doubled += 1;
            let millis = delay + self.latency();
            self.after(millis, SimEvent::Raft(Box::new(envelope.clone())));
        }
        self.stats.messages += 1;
        let millis = delay + self.latency();
        self.after(millis, SimEvent::Raft(Box::new(envelope)));
    }

    /// Sends a frame to the agent at the other end of a connection.
    pub fn send_to_agent(&mut self, conn: u64, frame: Frame<MasterMessage>) {
        let millis = self.latency();
        let Some(connection) = self.network.conns.get_mut(&conn) else { return };
        connection.down.frames.push_back(frame);
        if !std::mem::replace(&mut connection.down.scheduled, true) {
            self.after(millis, SimEvent::FramesArrive { conn, direction: Direction::ToAgent });
        }
    }

    /// Sends a frame to the master at the other end of a connection.
    pub fn send_to_master(&mut self, conn: u64, frame: Frame<AgentMessage>) {
        let millis = self.latency();
        let Some(connection) = self.network.conns.get_mut(&conn) else { return };
        connection.up.frames.push_back(frame);
        if !std::mem::replace(&mut connection.up.scheduled, true) {
            self.after(millis, SimEvent::FramesArrive { conn, direction: Direction::ToMaster });
        }
    }

    /// Returns the frames that arrive at the master now; none while the link is cut.
    pub fn receive_at_master(&mut self, conn: u64) -> Vec<Frame<AgentMessage>> {
        let Some(connection) = self.network.conns.get_mut(&conn) else { return Vec::new() };
        let (from, to) = (Endpoint::Agent(connection.agent.0), Endpoint::Master(connection.master.0));
        if self.network.cut_links.contains(&(from, to)) {
            self.after(STALL_MILLIS, SimEvent::FramesArrive { conn, direction: Direction::ToMaster });
            return Vec::new();
        }
        connection.up.scheduled = false;
        connection.up.frames.drain(..).collect()
    }

    /// Returns the frames that arrive at the agent now; none while the link is cut.
    pub fn receive_at_agent(&mut self, conn: u64) -> Vec<Frame<MasterMessage>> {
        let Some(connection) = self.network.conns.get_mut(&conn) else { return Vec::new() };
        let (from, to) = (Endpoint::Master(connection.master.0), Endpoint::Agent(connection.agent.0));
        if self.network.cut_links.contains(&(from, to)) {
            self.after(STALL_MILLIS, SimEvent::FramesArrive { conn, direction: Direction::ToAgent });
            return Vec::new();
        }
        connection.down.scheduled = false;
        connection.down.frames.drain(..).collect()
    }
}
