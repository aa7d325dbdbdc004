//! What an agent says of itself and of its machine.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use base::ids::KeyId;
use base::tagged_fields;
use serde::{Deserialize, Serialize};

use crate::app::devices::Device;
use crate::limits::{AGENT_ATTRIBUTE_BYTES_MAX, AGENT_ATTRIBUTES_BYTES_MAX, AGENT_ATTRIBUTES_MAX};
use crate::primitives::resources::Resources;
use crate::task::runtime::Runtimes;

/// What an agent has found wrong with its machine: for each part the reason in words, `None` if it is in
/// order. Kept in the leader's memory only.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineConditions {
    /// Docker does not answer, or does not start containers.
    pub docker: Option<String>,
    /// A disk is nearly full or slow, does not answer or cannot be written.
    pub disk: Option<String>,
    /// Memory is nearly exhausted.
    pub memory: Option<String>,
    /// Tasks do not resolve names of the cluster. This keeps no new tasks away. Earlier masters ignore it.
    pub dns: Option<String>,
    /// Tasks may use more CPU and memory than their apps ask for. This keeps no new tasks away. Earlier masters ignore it.
    pub limits: Option<String>,
    /// Whether the disk with the agent's data has not answered for about 15 s, or cannot be written. Until it can, the agent can
    /// neither start nor end tasks. `disk` says so in words. Earlier agents do not tell this from a slow disk.
    #[serde(default)]
    pub is_disk_silent: bool,
    /// The machine can start no more processes. Earlier masters ignore it.
    pub processes: Option<String>,
    /// The cluster network is enabled, and does not work on this machine. This keeps no new tasks away.
    pub network: Option<String>,
    /// Logs cannot be archived or shipped. This keeps no new tasks away.
    pub logs: Option<String>,
    /// The agent's dynamic ports on which other programs listen, sorted. No task is given one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub busy_ports: Vec<u16>,
    /// Whether that silent disk has failed for so long that its volumes count as gone. A full one is not dead. The agent then ends
    /// tasks without recording it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_disk_dead: bool,
    /// The machine can't keep outsiders or other groups from its tasks. Since version 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub firewall: Option<String>,
}

tagged_fields!(MachineConditions {
    1 docker = None;
    2 disk = None;
    3 memory = None;
    4 dns = None;
    5 limits = None;
    6 is_disk_silent = false;
    7 processes = None;
    8 network = None;
    9 logs = None;
    10 busy_ports = Vec::new();
    11 is_disk_dead = false;
    12 firewall = None;
});

/// The resources and properties of an agent. It can get new [tagged fields](base::tagged), like
/// [`TaskReport`](super::TaskReport) and [`RunTask`](super::RunTask).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentInfo {
    /// Name of its machine; the value of `--ip` by default.
    pub hostname: String,
    /// The address at which its tasks are reached.
    pub ip: IpAddr,
    /// The resources that placement may use.
    pub capacity: Resources,
    /// Ports that tasks may get: inclusive ranges, sorted, not overlapping.
    pub ports: Vec<(u16, u16)>,
    /// Attributes for constraints; values in Mesos' text form.
    pub attributes: BTreeMap<String, String>,
    /// The runtimes of the agent.
    pub runtimes: Runtimes,
    /// Version of the agent program.
    pub version: String,
    /// Further ports that tasks get if their app asks for them by number. Ranges like those of `ports`.
    #[serde(skip)]
    pub fixed_ports: Vec<(u16, u16)>,
    /// The role that its resources are reserved for; empty if they are for all apps.
    #[serde(skip)]
    pub role: String,
    /// The key of the certificate with which the agent has connected. The leader sets it; what an agent sends is
    /// ignored. Several simulated agents of one process have the same.
    #[serde(skip)]
    pub key: Option<KeyId>,
    /// Its devices: GPUs, which `capacity` counts as well, and others. Earlier versions only count GPUs.
    #[serde(skip)]
    pub devices: Vec<Device>,
    /// The CPU architectures whose programs the machine runs, as Docker names them, its own first.
    #[serde(skip)]
    pub architectures: Vec<String>,
    /// How its machine is reached from outside the cluster.
    #[serde(skip)]
    pub outside: OutsideAccess,
    /// The leader sets it to that of the hello. Read it with [`Self::protocol`], since records of earlier releases have 0.
    #[serde(skip)]
    pub recorded_protocol: u16,
}

tagged_fields!(AgentInfo {
    1 hostname;
    2 ip;
    3 capacity;
    4 ports = Vec::new();
    5 attributes = Default::default();
    6 runtimes = Default::default();
    7 version;
    8 fixed_ports = Vec::new();
    9 role = String::new();
    20 key = None;
    21 devices = Vec::new();
    22 architectures = Vec::new();
    23 outside = OutsideAccess::default();
    24 recorded_protocol = 0;
});

/// How a machine is reached from outside the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutsideAccess {
    /// Those of `--public-ip`, or else its first public address of each family.
    pub public_ips: Vec<IpAddr>,
    /// The further addresses of its interfaces, without those for containers.
    pub other_ips: Vec<IpAddr>,
    /// Where its ingress listens, if it runs one for all routes.
    pub ingress: Option<SocketAddr>,
    /// Whether ufw or firewalld was active when the agent started.
    pub has_firewall: bool,
    /// Whether its name is in no DNS but the cluster's, so that clients are given its address.
    pub is_name_unknown: bool,
    /// The public address from which it has connected, if that is none of its own, as behind NAT. The leader sets it.
    pub source_ip: Option<IpAddr>,
}

tagged_fields!(OutsideAccess {
    1 public_ips = Vec::new();
    2 other_ips = Vec::new();
    3 ingress = None;
    4 has_firewall = false;
    5 is_name_unknown = false;
    6 source_ip = None;
});
base::serde_as_tagged_fields!(OutsideAccess);

/// Whether an address can be reached from the internet.
pub fn is_public_ip(ip: IpAddr) -> bool {
    match ip {
        // 100.64.0.0/10 is the range of VPNs such as Tailscale.
        IpAddr::V4(ip) => {
            !(ip.is_private()
                || ip.is_loopback()
                || ip.is_link_local()
                || matches!(ip.octets(), [100, 64..128, ..]))
        }
        IpAddr::V6(ip) => !(ip.is_unique_local() || ip.is_loopback() || ip.is_unicast_link_local()),
    }
}

impl AgentInfo {
    /// Returns all addresses from which its machine may connect to others.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let OutsideAccess { public_ips, other_ips, source_ip, .. } = &self.outside;
        [&self.ip].into_iter().chain(public_ips).chain(other_ips).chain(source_ip).copied()
    }

    /// Records the address from which the agent has connected, whatever it has said itself.
    pub fn set_source(&mut self, peer: IpAddr) {
        self.outside.source_ip = None;
        let peer = peer.to_canonical();
        if is_public_ip(peer) && !self.addresses().any(|own| own == peer) {
            self.outside.source_ip = Some(peer);
        }
    }

    /// Returns the `host` of its tasks, to which clients connect.
    pub fn task_host(&self) -> String {
        if self.outside.is_name_unknown { self.ip.to_string() } else { self.hostname.clone() }
    }

    /// Returns where other machines of the cluster reach its ingress, if it runs one for all routes.
    pub fn ingress_address(&self) -> Option<SocketAddr> {
        let at = self.outside.ingress?;
        Some(if at.ip().is_unspecified() { SocketAddr::new(self.ip, at.port()) } else { at })
    }

    /// Returns the public addresses at which its ingress listens.
    pub fn public_ingress_ips(&self) -> impl Iterator<Item = IpAddr> {
        let is_served = |ip: &IpAddr| self.outside.ingress.is_some_and(|at| at.is_ipv6() || ip.is_ipv4());
        self.outside.public_ips.iter().copied().filter(is_served)
    }

    /// Returns the address that people are given: a public one, if the machine has any.
    pub fn visitors_ip(&self) -> IpAddr {
        self.outside.public_ips.first().copied().unwrap_or(self.ip)
    }

    /// Returns the role as Mesos names it: `*` if the resources are for all apps.
    pub fn role_name(&self) -> &str {
        if self.role.is_empty() { "*" } else { &self.role }
    }

    /// Returns about how many bytes of memory it takes, without what every agent has. All masters must get the same number, so a
    /// text counts with a fixed size beside its own, on any machine and in any version.
    pub fn memory_bytes(&self) -> usize {
        let attributes = self.attributes.iter().flat_map(|(name, value)| [name.as_str(), value]);
        let devices =
            self.devices.iter().flat_map(|device| [device.kind.as_str(), &device.id, &device.model]);
        let reasons = [&self.runtimes.docker, &self.runtimes.process].into_iter().flatten();
        let texts = attributes.chain(devices).chain(reasons.chain(&self.architectures).map(String::as_str));
        let ranges = self.ports.len() + self.fixed_ports.len();
        4 * ranges + texts.map(|text| 24 + text.len()).sum::<usize>()
    }
}

/// Checks that attributes are within the limits; the error names the limit that they exceed. The agent calls
/// this when it reads its options, the master when an agent registers.
pub fn check_attributes(attributes: &BTreeMap<String, String>) -> Result<(), String> {
    if attributes.len() > AGENT_ATTRIBUTES_MAX {
        return Err(format!("{} attributes, more than {AGENT_ATTRIBUTES_MAX}", attributes.len()));
    }
    let is_long = |text: &String| text.len() > AGENT_ATTRIBUTE_BYTES_MAX;
    if let Some((name, _)) = attributes.iter().find(|(name, value)| is_long(name) || is_long(value)) {
        let name: String = name.chars().take(32).collect();
        return Err(format!("attribute '{name}' is longer than {AGENT_ATTRIBUTE_BYTES_MAX} bytes"));
    }
    let bytes: usize = attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > AGENT_ATTRIBUTES_BYTES_MAX {
        return Err(format!("its attributes take {bytes} bytes, more than {AGENT_ATTRIBUTES_BYTES_MAX}"));
    }
    Ok(())
}
