//! The cluster network between the leader and the agents: its addresses, the table that agents follow, and their reports. Tables
//! and reports travel as JSON, so a new field needs a default.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

pub use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The pools that are tried unless the operator names one. The second is reserved for tests of networks (RFC 2544).
pub const DEFAULT_POOLS: [Ipv4Net; 2] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 208, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
];
/// The UDP port of the tunnels by default. It is not WireGuard's usual one, which a VPN of the machine may have.
pub const DEFAULT_TUNNEL_PORT: u16 = 51_830;
/// The prefix length of a machine's subnet, which has room for the 500 tasks of an agent.
pub const SUBNET_PREFIX: u8 = 23;

/// A WireGuard public key.
pub type TunnelKey = [u8; 32];

/// What the operator has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NetworkSettings {
    /// All addresses: the subnets of machines, and in the last sixteenth those of apps and services.
    pub pool: Ipv4Net,
    /// The UDP port of the tunnels.
    pub port: u16,
}

impl NetworkSettings {
    /// Checks that the pool is a usable range of addresses, and that there is a port.
    pub fn check(&self) -> Result<(), String> {
        let Self { pool, port } = *self;
        let first_byte = pool.network().octets()[0];
        if !(8..=20).contains(&pool.prefix_len()) {
            Err(format!("the pool {pool} must have a prefix length from 8 to 20"))
        } else if pool != pool.trunc() {
            Err(format!("the pool {pool} does not begin at its first address: write {}", pool.trunc()))
        } else if matches!(first_byte, 0 | 127 | 224..) {
            Err(format!("the pool {pool} has addresses that are not routed"))
        } else if port == 0 {
            Err("the port of the tunnels cannot be 0".to_owned())
        } else {
            Ok(())
        }
    }

    /// Returns the range of the addresses of apps and services.
    pub fn services(&self) -> Ipv4Net {
        Ipv4Net::new_assert(self.pool.broadcast(), self.pool.prefix_len().min(28) + 4).trunc()
    }

    /// Returns the subnets that machines can get.
    pub fn subnets(&self) -> impl Iterator<Item = Ipv4Net> + use<> {
        let services = self.services();
        let all = self.pool.subnets(SUBNET_PREFIX).into_iter().flatten();
        all.take_while(move |subnet| subnet.broadcast() < services.network())
    }

    /// Returns the first of these routes that has addresses of the pool.
    pub fn overlap(&self, routes: &[Ipv4Net]) -> Option<Ipv4Net> {
        routes.iter().copied().find(|route| self.pool.contains(route) || route.contains(&self.pool))
    }
}

/// Returns the address that a machine has in its subnet.
pub fn machine_address(subnet: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(subnet.network()) + 1)
}

/// Everything that an agent needs for the network. The leader sends `null` while the network is not enabled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkTable {
    /// The id of the cluster.
    pub cluster: Uuid,
    /// The pool and the port.
    pub settings: NetworkSettings,
    /// The machines that have a subnet.
    pub machines: Vec<NetworkMachine>,
    /// The containers on the network, by their addresses.
    pub containers: BTreeMap<Ipv4Addr, NetworkContainer>,
    /// The apps on the network. If two of a group have the same name, it means the first.
    pub apps: Vec<AppAddress>,
    /// The addresses of `VIP_n` labels.
    pub services: Vec<ServiceAddress>,
    /// The subnets of the machines that others do not test, because they are known to be silent or not set up.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub away: BTreeSet<Ipv4Net>,
    /// The subnets and the addresses of machines that are lost or don't respond.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost: BTreeSet<Ipv4Net>,
    /// The tasks in `lost` that are not given up yet. Port 0 stands for all.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub awaited: BTreeSet<SocketAddrV4>,
    /// The tasks from which another one has taken over as the primary. Port 0 stands for all.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub deposed: BTreeSet<SocketAddrV4>,
    /// The published ports that a machine passes straight to its own containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub direct_ports: Vec<DirectPort>,
    /// Whether a route has a host name, so that ingresses must see the connections to their own ports.
    #[serde(default)]
    pub has_domains: bool,
}

/// A published port whose tasks see the address of the client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectPort {
    /// The port of the machines.
    pub port: u16,
    /// Otherwise it is for TCP.
    pub is_udp: bool,
    /// The tasks that get its connections.
    pub backends: Vec<SocketAddrV4>,
}

impl NetworkTable {
    /// Returns a table with nothing on the network.
    pub fn new(cluster: Uuid, settings: NetworkSettings) -> Self {
        Self {
            cluster,
            settings,
            machines: Vec::new(),
            containers: BTreeMap::new(),
            apps: Vec::new(),
            services: Vec::new(),
            away: BTreeSet::new(),
            lost: BTreeSet::new(),
            awaited: BTreeSet::new(),
            deposed: BTreeSet::new(),
            direct_ports: Vec::new(),
            has_domains: false,
        }
    }

    /// Whether an address is on a machine that is lost or removed, and belongs to no task that may come back.
    pub fn has_given_up(&self, address: SocketAddrV4) -> bool {
        let ip = address.ip();
        let is_removed = || {
            self.settings.pool.contains(ip)
                && !self.settings.services().contains(ip)
                && !self.machines.iter().any(|machine| machine.subnet.contains(ip))
        };
        let is_awaited = [address, SocketAddrV4::new(*ip, 0)].iter().any(|task| self.awaited.contains(task));
        !is_awaited && (self.lost.iter().any(|range| range.contains(ip)) || is_removed())
    }

    /// Whether an address is that of a former primary.
    pub fn has_deposed(&self, address: SocketAddrV4) -> bool {
        [address, SocketAddrV4::new(*address.ip(), 0)].iter().any(|task| self.deposed.contains(task))
    }

    /// Whether [`Self::has_given_up`] or [`Self::has_deposed`] may hold for an address for which it did not in an earlier table.
    pub fn gives_up_more_than(&self, earlier: &Self) -> bool {
        !self.lost.is_subset(&earlier.lost)
            || !earlier.awaited.is_subset(&self.awaited)
            || !self.deposed.is_subset(&earlier.deposed)
            || self.machines.len() < earlier.machines.len()
    }
}

/// One end of the tunnels.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NetworkMachine {
    /// Its key, by which it also finds itself in the table.
    pub key: TunnelKey,
    /// Where others reach it.
    pub endpoint: SocketAddr,
    /// The addresses of its containers.
    pub subnet: Ipv4Net,
    /// Its host name. A table that an agent before 0.5 has saved has none.
    #[serde(default)]
    pub host: String,
}

/// Whom a container belongs to, and who may connect to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NetworkContainer {
    /// When its task was placed, in milliseconds. Docker gives an address to the next container before the end of the last one is
    /// reported, so the greater of two has it.
    #[serde(default)]
    pub since: u64,
    /// Its top-level group.
    pub group: String,
    /// The other top-level groups that its policy lets in; `*` stands for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reachable_from: Vec<String>,
    /// Its segments; none stands for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub segments: Vec<String>,
    /// Whether it reaches nothing outside the network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_internal: bool,
    /// The lasting address of its app, and its number there from 1, unless it is ending or belongs to a run. The number is 0 in an
    /// app without [`Replicas`], where the end of one task would otherwise change all later ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<(Ipv4Addr, u32)>,
}

/// The lasting address of an app, for all ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AppAddress {
    /// The address.
    pub address: Ipv4Addr,
    /// The top-level group in which the names are known.
    pub group: String,
    /// The short names.
    pub names: Vec<String>,
    /// The containers that get the connections.
    pub backends: Vec<Ipv4Addr>,
    /// Its segments, each with the names that hold only there; none stands for all.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub segments: BTreeMap<String, Vec<String>>,
    /// The other top-level groups that know its names in a common segment; `*` stands for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reachable_from: Vec<String>,
    /// How its tasks are told apart, if the app asks for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Replicas>,
}

/// The names and addresses of an app's single tasks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replicas {
    /// The name of the tasks before their numbers.
    pub name: String,
    /// The number of tasks that the app wants.
    pub count: usize,
    /// Lasting addresses that lead to one backend each, for clients that resolve a name once. Those beyond `count` are left from
    /// a larger scale: they work, and are in no answer.
    pub addresses: Vec<Ipv4Addr>,
}

/// The address of a name in `VIP_n` labels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceAddress {
    /// The address.
    pub address: Ipv4Addr,
    /// The name, without the domain.
    pub name: String,
    /// The tasks that get the connections to each TCP port.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tcp: BTreeMap<u16, Vec<SocketAddrV4>>,
    /// The same for UDP.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub udp: BTreeMap<u16, Vec<SocketAddrV4>>,
}

impl ServiceAddress {
    /// Returns a service without backends.
    pub fn new(address: Ipv4Addr, name: String) -> Self {
        Self { address, name, tcp: BTreeMap::new(), udp: BTreeMap::new() }
    }
}

/// What an agent says of its machine. Its problems are in [`MachineConditions::network`](super::MachineConditions::network).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkReport {
    /// Its key, if it asks for a subnet. Of several agents on a machine only one does.
    pub key: Option<TunnelKey>,
    /// The networks that the machine has routes to, which the pool must avoid.
    pub routes: Vec<Ipv4Net>,
    /// Whether it has set up the network.
    pub is_ready: bool,
    /// Whether its tunnel is the kernel's; `None` while it has none.
    pub has_kernel_tunnel: Option<bool>,
}

/// How well one machine reaches another through the tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reachability {
    /// Packets of the full size pass.
    Reached,
    /// Only small packets pass.
    OnlySmallPackets,
    /// Nothing passes.
    Unreached,
    /// The machine answers, and its containers do not.
    NoContainer,
}

impl Reachability {
    /// Says what is wrong if `from` has this result for `to`, and what to do about it.
    pub fn problem(self, from: &NetworkMachine, to: &NetworkMachine) -> Option<String> {
        let [one, other] = [from, to].map(|machine| match machine.host.as_str() {
            "" => machine.endpoint.ip().to_string(),
            host => host.to_owned(),
        });
        Some(match self {
            Self::Reached => return None,
            Self::OnlySmallPackets | Self::Unreached if from == to => return None,
            Self::OnlySmallPackets => format!(
                "{one} and {other} exchange only small packets: the path between them has a lower MTU than their interfaces. Lower \
                 that of the interfaces"
            ),
            Self::Unreached => format!(
                "{one} and {other} do not reach each other. If both are up, allow UDP port {} between {} and {}, in both \
                 directions. If both are behind NAT, forward that port to one of them",
                to.endpoint.port(),
                from.endpoint.ip(),
                to.endpoint.ip()
            ),
            Self::NoContainer => format!(
                "{one} reaches {other}, but not its containers. Let the firewall of {other} forward the traffic of {}, and check \
                 that net.ipv4.ip_forward is 1 there",
                to.subnet
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pool: &str) -> NetworkSettings {
        NetworkSettings { pool: pool.parse().unwrap(), port: DEFAULT_TUNNEL_PORT }
    }

    #[test]
    fn subnets_and_service_addresses_divide_the_pool() {
        for (pool, services, subnets) in
            [("10.208.0.0/12", "10.223.0.0/16", 1920), ("192.168.16.0/20", "192.168.31.0/24", 7)]
        {
            let settings = settings(pool);
            assert_eq!((settings.check(), settings.services().to_string()), (Ok(()), services.to_owned()));
            assert_eq!(settings.subnets().count(), subnets);
        }
    }

    #[test]
    fn a_pool_is_refused_if_it_is_unusable_or_overlaps_a_route() {
        for pool in ["10.0.0.0/24", "10.0.0.0/7", "10.208.0.1/12", "127.0.0.0/8", "224.0.0.0/8"] {
            assert!(settings(pool).check().is_err(), "{pool}");
        }
        let overlaps = |route: &str| settings("10.208.0.0/12").overlap(&[route.parse().unwrap()]).is_some();
        assert!(overlaps("10.0.0.0/8") && overlaps("10.210.1.0/24") && !overlaps("10.0.0.0/16"));
    }
}
