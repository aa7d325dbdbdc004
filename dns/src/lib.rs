//! DNS: the names of running tasks, the name server of every master, and the forwarder of every agent.
//!
//! [`zone`] is pure: it keeps the running tasks and answers questions about them. `wire` reads and encodes messages, and
//! `net` sends them. [`server`] serves the zone over UDP and TCP while a master updates it, and passes every other name to
//! [`forward`]. [`resolver`] is the small forwarder that an agent runs for its tasks. `metrics` counts what they do.
//!
//! Most queries need no new answer: the server has the one that an earlier client got (`encoded_answers`), and the
//! records of names that have too many for one answer (`large_record_set`). It limits the large answers to strangers
//! (`response_rates`), and the time for which one client can delay others (`time_shares`).
//!
//! Forwarded queries cannot multiply in a loop: `resolv_conf` leaves out the cluster's own servers, `in_flight` sends equal
//! questions once, and `loop_detection` detects resolvers that lead back here.

pub mod forward;
pub mod limits;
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
pub use forward::network_names::{NETWORK_TTL_SECONDS, NetworkName, NetworkNames};
pub use forward::resolv_conf::ClusterServers;
pub use forward::settings::{ForwardSettings, ForwardZone, IpNetwork, ResolverList};
pub use metrics::DnsMetrics;
pub use net::shared_port;
pub use resolver::last_answers::LastAnswers;
pub use server::asked_names::{AskedNames, RecentAnswers};
pub use server::shared_zone::SharedZone;
pub use spec::dns::names;
pub use wire::{answer, packet};
pub use zone::{
    EndpointReadiness, ListedService, SrvProtocol, TTL_SECONDS, Zone, ZonePort, ZoneSettings, ZoneTask,
    is_valid_domain, list_names,
};
