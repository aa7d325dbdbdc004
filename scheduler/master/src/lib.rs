//! The running parts of a master: the sockets, timers and tasks around the pure crates.
//!
//! [`context`] is what all parts share. [`replication`] turns commands into log entries and applies the committed ones,
//! [`leader`] runs the control loop, [`agent_sessions`] sends tasks to agents and proposes what they report, and [`dns_zone`]
//! follows the state with the DNS names. [`quorum`] connects, adds and removes masters, and [`rpc`] accepts the connections of
//! agents and masters. [`certificates`] are those of masters and agents, and [`route_certificates`] those that ingresses serve.
//! [`table_feed`] keeps the routing and network tables of agents up to date.
//! [`tree_store`] passes uploaded files to agents, and keeps their copies. [`notifications`] tells people of problems.
//! [`volumes`] moves, mirrors, backs up and restores persistent volumes.

pub mod agent_sessions;
pub mod backup;
pub mod certificates;
pub mod context;
pub mod dns_zone;
pub mod leader;
pub mod limits;
pub mod notifications;
pub mod quorum;
pub mod recovery;
pub mod replication;
pub mod route_certificates;
pub mod rpc;
pub mod table_feed;
pub mod transport;
pub mod tree_store;
pub mod volumes;
