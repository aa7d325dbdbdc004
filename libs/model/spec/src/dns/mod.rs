//! What is known of the cluster's DNS without a name server: the [`names`] of apps and tasks, their ports, and the domain.

pub mod names;

/// Default of [`ZoneSettings::ttl`].
pub const TTL_SECONDS: u32 = 5;

/// The domain of a zone, and how long its answers may be cached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneSettings {
    /// The domain, `mesos`: lower case, no dot at either end.
    pub domain: String,
    /// Seconds that an answer may be cached. The default of Mesos-DNS is 60; here a name must stop resolving
    /// when its task stops, and clients should lose at most five seconds on a task that is gone. Some stub
    /// resolvers do not handle zero.
    pub ttl: u32,
    /// Seconds that the absence of a name may be cached: short, since clients often ask for a name just
    /// before it exists.
    pub negative_ttl: u32,
    /// Whether the names that tasks share also have running tasks that are unhealthy or not ready, as with
    /// Mesos-DNS.
    pub publish_not_ready: bool,
}

impl Default for ZoneSettings {
    fn default() -> Self {
        Self { domain: "mesos".to_owned(), ttl: TTL_SECONDS, negative_ttl: 1, publish_not_ready: false }
    }
}

/// The protocol label of an SRV record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SrvProtocol {
    /// `_tcp`.
    Tcp,
    /// `_udp`.
    Udp,
}

/// A port that a task publishes (Marathon's discovery port).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ZonePort {
    /// The host port if there is one, else the container port.
    pub number: u16,
    /// The protocol; `tcp,udp` in an app definition gives two ports here.
    pub protocol: SrvProtocol,
    /// The name from the port definition or mapping.
    pub name: Option<String>,
}
