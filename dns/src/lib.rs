//! DNS: the names of running tasks, the name server of every master, and the forwarder of every agent.
//!
//! `zone` is pure: it keeps the running tasks and answers questions about them (`names` has the rules for
//! names, `answer` encodes records, `packet` reads messages). `server` serves it over UDP and TCP while a
//! master updates it (`shared_zone`), and passes every other name to `forward`; `resolver` is the small forwarder
//! that an agent runs for its tasks, and `masters` asks the masters for it and keeps their `last_answers`.
//! `sockets` has the sockets of both, `client` asks one server one question, and `metrics` counts what they do.
//!
//! Most queries need no new answer: `encoded_answers` has the one that an earlier client got, and `large_record_set` the
//! records of names that have too many for one answer. `datagrams` reads and writes many messages in one call, and
//! `shared_port` lets several threads serve one port. `response_rates` limits the large answers to strangers, and
//! `time_shares` the time for which one client can delay others.
//!
//! `settings` says which resolvers answer names outside of the cluster, and `forward_clients` for whom they
//! are asked. Forwarded queries cannot multiply in a loop: `resolv_conf` leaves out the cluster's own
//! servers, `in_flight` sends equal questions once, and `loop_detection` detects resolvers that lead back
//! here.

pub mod forward;
mod metrics;
mod net;
pub mod resolver;
pub mod server;
#[cfg(test)]
mod testing;
mod wire;
pub mod zone;

pub use forward::Upstream;
pub use forward::machine::{address_towards, has_address};
pub use forward::resolv_conf::ClusterServers;
pub use forward::settings::{ForwardSettings, ForwardZone, IpNetwork, ResolverList};
pub use metrics::DnsMetrics;
pub use net::shared_port;
pub use resolver::last_answers::LastAnswers;
pub use server::shared_zone::SharedZone;
pub use spec::dns::names;
pub use wire::{answer, packet};
pub use zone::{
    EndpointReadiness, ListedService, SrvProtocol, TTL_SECONDS, Zone, ZonePort, ZoneSettings, ZoneTask,
    is_valid_domain, list_names,
};

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex, also after a panic elsewhere: the guarded values are consistent between any two statements.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
