//! How the containers of this machine join the cluster network.

use spec::wire::network::Ipv4Net;
use uuid::Uuid;

/// The name of the machine's bridge for the cluster network.
pub(crate) const CLUSTER_BRIDGE: &str = "gantry0";

/// What stands behind the name of the cluster network on this machine. `cluster` is the id of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ContainerNetwork {
    /// Nothing, for this reason.
    Unavailable(String),
    /// A Docker network on `CLUSTER_BRIDGE`, which this agent keeps.
    Bridge { cluster: Uuid, subnet: Ipv4Net, mtu: u32 },
    /// The same, kept by another agent of the machine.
    Shared { cluster: Uuid },
    /// An ordinary Docker network for each top-level group, in which Docker answers the short names.
    PerGroup { cluster: Uuid },
}

impl ContainerNetwork {
    /// The time to live that marks the packets of internal containers, which send before a table lists them. No system uses it.
    pub(crate) const INTERNAL_TTL: u8 = 201;
}
