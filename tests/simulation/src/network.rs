//! The simulated network: cut links, latency and loss, and the connections between agents and masters.
//!
//! Raft messages travel like datagrams: they may be lost, duplicated, late and out of order. An agent's
//! connection is like TCP: frames arrive in order and without gaps, but the connection stalls while its link
//! is cut and may break at any moment, which loses the frames in transit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use spec::wire::{AgentMessage, MasterMessage};

use crate::queue::Millis;

/// A master, agent or client as the end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Endpoint {
    /// A master, by its member id.
    Master(u64),
    /// An agent, by its number.
    Agent(usize),
    /// A client, by its number.
    Client(usize),
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = match self {
            Self::Master(id) => format!("m{id}"),
            Self::Agent(number) => format!("a{number}"),
            Self::Client(number) => format!("c{number}"),
        };
        f.pad(&text)
    }
}

/// What a connection transmits.
#[derive(Clone, Debug)]
pub enum Frame<T> {
    /// A message.
    Message(T),
    /// The other end has closed the connection.
    Closed,
}

/// Which end of a connection receives.
#[derive(Clone, Copy, Debug)]
pub enum Direction {
    /// From the agent to the master.
    ToMaster,
    /// From the master to the agent.
    ToAgent,
}

/// One direction of a connection.
#[derive(Debug)]
pub struct StreamDirection<T> {
    /// Frames in transit.
    pub frames: VecDeque<Frame<T>>,
    /// Whether a delivery is scheduled.
    pub scheduled: bool,
}

/// An agent's connection to a master.
#[derive(Debug)]
pub struct Conn {
    /// Number of the agent and start number of its process.
    pub agent: (usize, u64),
    /// Id of the master and start number of its process.
    pub master: (u64, u64),
    /// Frames to the master.
    pub up: StreamDirection<AgentMessage>,
    /// Frames to the agent.
    pub down: StreamDirection<MasterMessage>,
}

impl<T> Default for StreamDirection<T> {
    fn default() -> Self {
        Self { frames: VecDeque::new(), scheduled: false }
    }
}

/// Loss, duplication and latency of messages.
#[derive(Clone, Copy, Debug)]
pub struct LinkQuality {
    /// Probability that a raft message is lost, in thousandths.
    pub loss: u32,
    /// Probability that a raft message arrives twice, in thousandths.
    pub duplicated: u32,
    /// Maximum latency.
    pub delay_max: Millis,
}

impl LinkQuality {
    /// A good local network.
    pub const GOOD: Self = Self { loss: 0, duplicated: 0, delay_max: 4 };
}

/// The simulated network.
#[derive(Debug)]
pub struct SimNetwork {
    /// Links that transmit nothing in this direction.
    pub cut_links: BTreeSet<(Endpoint, Endpoint)>,
    /// The cut links that stay cut for a while when all other faults have ended.
    pub lasting_cuts: BTreeSet<(Endpoint, Endpoint)>,
    /// Quality of all links that are not cut.
    pub link_quality: LinkQuality,
    /// Open connections.
    pub conns: BTreeMap<u64, Conn>,
    next_conn: u64,
}

impl Default for SimNetwork {
    fn default() -> Self {
        Self {
            cut_links: BTreeSet::new(),
            lasting_cuts: BTreeSet::new(),
            link_quality: LinkQuality::GOOD,
            conns: BTreeMap::new(),
            next_conn: 1,
        }
    }
}

impl SimNetwork {
    /// Returns whether the link is open in this direction.
    pub fn passes(&self, from: Endpoint, to: Endpoint) -> bool {
        !self.cut_links.contains(&(from, to))
    }

    /// Opens these links again.
    pub fn heal(&mut self, links: &[(Endpoint, Endpoint)]) {
        self.cut_links.retain(|link| !links.contains(link));
        self.lasting_cuts.retain(|link| !links.contains(link));
    }

    /// Opens a connection and returns its number.
    pub fn open(&mut self, agent: (usize, u64), master: (u64, u64)) -> u64 {
        let conn = self.next_conn;
        self.next_conn += 1;
        self.conns.insert(
            conn,
            Conn { agent, master, up: StreamDirection::default(), down: StreamDirection::default() },
        );
        conn
    }
}
