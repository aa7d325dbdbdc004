//! What an ingress reports about its traffic and its listeners.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The inclusive upper bounds of the latency histogram's buckets.
pub const LATENCY_BOUNDS_MICROS: [u64; 13] = [
    1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000,
];

/// What an agent tells the leader about its ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressReport {
    /// The version of the last table of this session that the agent has passed on; 0 before the first.
    pub version: u64,
    /// Whether the agent only serves published ports, and runs an ingress only while there are any.
    pub is_on_demand: bool,
    /// The sockets on which the ingress listens.
    pub listeners: Vec<ListenAddress>,
    /// What it cannot do.
    pub problems: Vec<IngressProblem>,
    /// Backends that have left the table and still carry traffic.
    pub draining: BTreeSet<SocketAddr>,
    /// Backends that get no traffic because they cannot be reached.
    pub ejected: BTreeSet<SocketAddr>,
    /// The errors of all backends. The agent reports at once when this changes, since a release may be waiting for the news.
    pub backend_errors: u64,
    /// The counters of the apps that have had traffic, by id. Requests without a route are under the empty id.
    pub traffic: BTreeMap<String, AppTraffic>,
    /// When they were read, in milliseconds by the agent's clock; `None` if the report lacks them.
    pub traffic_at_millis: Option<u64>,
}

impl IngressReport {
    /// Whether the agent runs an ingress only on demand, and has nothing to do for it.
    pub fn is_idle(&self) -> bool {
        self.is_on_demand && self.listeners.is_empty() && self.problems.is_empty()
    }

    /// Whether the ingress listens for plain HTTP, where ACME challenges are answered.
    pub fn serves_http(&self) -> bool {
        self.listeners.iter().any(|listener| listener.kind == ListenerKind::Http)
    }
}

/// The counters of one app, since the ingress process started or the app entered its table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AppTraffic {
    /// Requests that were answered, by class of status from 1xx to 5xx. One that its client gave up counts as 4xx.
    pub responses: [u64; 5],
    /// Responses with 5xx, responses that the backend broke off, and connections that no backend took.
    pub errors: u64,
    /// Attempts on a backend after the first of a request or connection.
    pub retries: u64,
    /// Forwarded TCP connections and UDP flows.
    pub connections: u64,
    /// Requests by the time to the head of their response: one count for each of [`LATENCY_BOUNDS_MICROS`] and one for the
    /// rest, not cumulative.
    pub latency_buckets: Vec<u64>,
    /// The sum of these times.
    pub latency_sum_micros: u64,
    /// What the backends of its HTTP routes have answered, each since it entered the table.
    pub backends: BTreeMap<SocketAddr, Answers>,
}

/// How many requests were answered, and how many of them with a status of 500 or above.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answers {
    /// All requests.
    pub requests: u64,
    /// Those that have failed.
    pub errors: u64,
}

impl std::ops::AddAssign for Answers {
    fn add_assign(&mut self, more: Self) {
        self.requests = self.requests.saturating_add(more.requests);
        self.errors = self.errors.saturating_add(more.errors);
    }
}

impl AppTraffic {
    /// Returns the number of requests.
    pub fn requests(&self) -> u64 {
        self.responses.iter().sum()
    }
}

/// What a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ListenerKind {
    /// All routes, in plain HTTP.
    Http,
    /// All routes, over TLS.
    Https,
    /// A forwarded TCP port, or the port of one HTTP route.
    Tcp,
    /// A forwarded UDP port.
    Udp,
}

/// A socket on which an ingress listens, or should.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListenAddress {
    /// What it is for.
    pub kind: ListenerKind,
    /// Its local address.
    pub address: SocketAddr,
}

/// A part of its work that an ingress cannot do. It goes on with the rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IngressProblem {
    /// A socket cannot be bound. The ingress keeps trying.
    Listen {
        /// The socket.
        listener: ListenAddress,
        /// The system's message.
        error: String,
    },
    /// A certificate or its key is unusable.
    Certificate {
        /// Its name in the table.
        name: String,
        /// What is wrong.
        error: String,
    },
    /// A rule cannot be applied, so it refuses the requests that depend on it.
    Rule {
        /// The app with the route.
        app: String,
        /// What is wrong.
        error: String,
    },
    /// The copy of the table on disk cannot be read or written.
    Storage {
        /// The system's message.
        error: String,
    },
    /// The agent cannot start the process, or gets no answer from it. It keeps trying.
    Process {
        /// The reason.
        error: String,
    },
}

impl fmt::Display for IngressProblem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listen { listener, error } => {
                let transport = if listener.kind == ListenerKind::Udp { "UDP" } else { "TCP" };
                write!(formatter, "cannot listen on {} ({transport}): {error}", listener.address)
            }
            Self::Certificate { name, error } => {
                write!(formatter, "cannot use the certificate for {name}: {error}")
            }
            Self::Rule { app, error } => write!(formatter, "refuses requests for {app}: {error}"),
            Self::Storage { error } => write!(formatter, "cannot keep the routing table on disk: {error}"),
            Self::Process { error } => {
                write!(formatter, "cannot start or reach the ingress process: {error}")
            }
        }
    }
}
