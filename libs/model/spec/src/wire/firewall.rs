//! Who may connect to the ports that nobody has published.
//!
//! An *outsider* is a client with a public address that belongs to no machine of the cluster and to no network that an
//! administrator has listed. Outsiders reach only what is published. The masters derive one [`FirewallTable`] that says who is
//! none: their name servers follow it, and so do the packet filters of all agents.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use base::ids::TaskId;
pub use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::is_public_ip;
use crate::app::{App, HostPort};
use crate::task::task_ports::task_ports;

/// Marks the apps of a Compose project. They have a host port only if their `ports` ask for one.
const COMPOSE_LABEL: &str = "com.docker.compose.project";

/// An exception that an administrator has made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Opening {
    /// Clients in this network reach all ports, and DNS.
    Network(IpNet),
    /// Everybody reaches the tasks that listen on this inclusive range of ports.
    Ports(u16, u16),
}

impl FromStr for Opening {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Ok(Self::Network(ip.to_canonical().into()));
        }
        if let Ok(network) = text.parse::<IpNet>() {
            if network != network.trunc() {
                let (whole, single) = (network.trunc(), network.addr());
                return Err(format!("{text} does not begin at its first address: write {whole} or {single}"));
            }
            return Ok(Self::Network(network));
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.parse(), last.parse()) {
            (Ok(first @ 1..), Ok(last)) if first <= last => Ok(Self::Ports(first, last)),
            _ => Err(format!(
                "'{text}' is neither a network such as 203.0.113.0/24, nor a port such as 8080 or 10000-10100"
            )),
        }
    }
}

impl fmt::Display for Opening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Network(network) if network.prefix_len() == network.max_prefix_len() => {
                network.addr().fmt(f)
            }
            Self::Network(network) => network.fmt(f),
            Self::Ports(first, last) if first == last => first.fmt(f),
            Self::Ports(first, last) => write!(f, "{first}-{last}"),
        }
    }
}

/// What all machines need to tell outsiders from other clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirewallTable {
    /// The public addresses of the cluster's machines.
    pub machines: BTreeSet<IpAddr>,
    /// The exceptions.
    pub openings: BTreeSet<Opening>,
    /// Where the masters answer DNS.
    pub name_servers: BTreeSet<SocketAddr>,
}

impl FirewallTable {
    /// Returns the networks that an administrator has listed.
    pub fn networks(&self) -> impl Iterator<Item = IpNet> {
        self.openings.iter().filter_map(|opening| match opening {
            Opening::Network(network) => Some(*network),
            Opening::Ports(..) => None,
        })
    }

    /// Whether a client reaches only what is published.
    pub fn is_outsider(&self, client: IpAddr) -> bool {
        let ip = client.to_canonical();
        is_public_ip(ip)
            && !self.machines.contains(&ip)
            && !self.networks().any(|network| network.contains(&ip))
    }
}

/// The host ports of a task, by who reaches them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPortAccess {
    /// Those that its definition publishes: fixed ones, and those of Compose's `ports`.
    pub published: Vec<u16>,
    /// Those that outsiders don't reach.
    pub closed: Vec<u16>,
}

impl HostPortAccess {
    /// Sorts the allocated host ports of a task.
    pub fn of(task: &TaskId, app: &App, host_ports: &[u16]) -> Self {
        let mut access = Self::default();
        for port in task_ports(task, app, host_ports) {
            if matches!(port.declared.host, HostPort::Fixed(_)) || app.labels.contains_key(COMPOSE_LABEL) {
                access.published.extend(port.host);
            } else {
                access.closed.extend(port.host);
            }
        }
        access
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_opening_is_read_as_it_is_shown() {
        for text in
            ["203.0.113.7", "203.0.113.0/24", "0.0.0.0/0", "2001:db8::/32", "::1", "80", "10000-10100"]
        {
            assert_eq!(text.parse::<Opening>().unwrap().to_string(), text);
        }
        for text in ["", "0", "65536", "90-80", "80-", "203.0.113.7/24", "203.0.113.0/33", "example.com"] {
            assert!(text.parse::<Opening>().is_err(), "{text}");
        }
    }

    #[test]
    fn only_unlisted_public_addresses_are_outsiders() {
        let table = FirewallTable {
            machines: ["203.0.113.1".parse().unwrap()].into(),
            openings: ["198.51.100.0/24".parse().unwrap(), "53".parse().unwrap()].into(),
            ..FirewallTable::default()
        };
        for ip in ["127.0.0.1", "10.1.2.3", "100.64.0.9", "fd00::1", "::ffff:203.0.113.1", "198.51.100.9"] {
            assert!(!table.is_outsider(ip.parse().unwrap()), "{ip}");
        }
        for ip in ["203.0.113.2", "::ffff:203.0.113.2", "2001:db8::1"] {
            assert!(table.is_outsider(ip.parse().unwrap()), "{ip}");
        }
    }
}
