//! What masters, agents and an ingress exchange: the routing table, the rules by which a request finds its route, and the
//! reports and records of an ingress. Pure.
//!
//! An ingress outlives an upgrade of its agent, so a missing key reads as its default and an unknown one is ignored.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod front;
pub mod htpasswd;
mod matching;
pub mod paths;
mod reports;
pub mod requests;
mod rules;
mod table;

pub use front::FrontProxies;
pub use matching::{HostMap, RouteIndex};
pub use reports::{
    Answers, AppTraffic, IngressProblem, IngressReport, LATENCY_BOUNDS_MICROS, ListenAddress, ListenerKind,
};
pub use rules::{AuthUrl, BasicAuth, ForwardAuth, PageKind, RateLimit, RouteRules, parse_network};
pub use table::{
    BackendProtocol, BackendTask, HttpRoute, LEADERLESS_HEADER, PathMatch, PemCertificate, PortRoute,
    PortTransport, READINESS_PATH, RoutingTable, WeightedBackend,
};
