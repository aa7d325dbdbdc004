//! Settings of names outside of the cluster: which resolvers answer them, and for which clients they are
//! asked. The rules for what is valid are those of Mesos-DNS. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::zone::is_valid_domain;

/// The port of a resolver that is given without one.
const PORT: u16 = 53;

/// Which resolvers answer names outside of the cluster, and for which clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardSettings {
    /// The resolvers of names without a zone of their own. `None`: those of the machine's `resolv.conf`.
    pub resolvers: Option<ResolverList>,
    /// Domains whose names have other resolvers.
    pub zones: Vec<ForwardZone>,
    /// Networks whose clients get answers, beside the machine itself, its containers and the machines of the
    /// cluster.
    pub clients: Vec<IpNetwork>,
}

impl ForwardSettings {
    /// Checks that no zone contains another one or the cluster's domain, and that none is in it.
    pub fn check(&self, cluster_domain: Option<&str>) -> Result<(), String> {
        let domains = self.zones.iter().map(|zone| zone.domain.as_str()).chain(cluster_domain);
        let domains: Vec<&str> = domains.collect();
        for (position, one) in domains.iter().enumerate() {
            if let Some(other) = domains[position + 1..].iter().find(|other| are_related(one, other)) {
                return Err(format!("names below {one} and {other} would have two kinds of resolvers"));
            }
        }
        Ok(())
    }
}

/// Whether two domains are equal or one is below the other.
fn are_related(one: &str, other: &str) -> bool {
    let is_below = |name: &str, domain: &str| {
        name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    is_below(one, other) || is_below(other, one)
}

/// Resolvers in the order in which they are asked. Without any, names are refused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolverList(pub Vec<SocketAddr>);

impl FromStr for ResolverList {
    type Err = String;

    /// Parses `10.0.0.2,10.0.0.3:5353`, or `off` for none.
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "off" {
            return Ok(Self::default());
        }
        let mut resolvers = Vec::new();
        for part in text.split(',') {
            let address = part.parse().ok().or_else(|| Some(SocketAddr::new(part.parse().ok()?, PORT)));
            let Some(address) = address.filter(|address| address.port() != 0) else {
                return Err(format!("`{part}` is not the address of a resolver: write IP or IP:PORT"));
            };
            if resolvers.contains(&address) {
                return Err(format!("{address} is given twice"));
            }
            resolvers.push(address);
        }
        Ok(Self(resolvers))
    }
}

/// A domain whose names have resolvers of their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardZone {
    /// The domain in lower case.
    pub domain: String,
    /// Its resolvers.
    pub resolvers: ResolverList,
}

impl FromStr for ForwardZone {
    type Err = String;

    /// Parses `consul=10.0.0.2:8600,10.0.0.3:8600`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (domain, resolvers) = text.split_once('=').ok_or("write DOMAIN=IP[:PORT],...")?;
        if !is_valid_domain(domain) {
            return Err(format!("`{domain}` is not a domain"));
        }
        Ok(Self { domain: domain.to_ascii_lowercase(), resolvers: resolvers.parse()? })
    }
}

/// A range of IP addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpNetwork {
    address: IpAddr,
    /// The number of leading bits that all addresses have in common.
    prefix: u8,
}

impl IpNetwork {
    /// Creates the range of all addresses that begin with the same `prefix` bits as `address`.
    pub(crate) fn new(address: IpAddr, prefix: u8) -> Self {
        Self { address, prefix }
    }

    /// Whether the address is in the range.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let common = (left_aligned(self.address) ^ left_aligned(ip)).leading_zeros();
        self.address.is_ipv4() == ip.is_ipv4() && common >= u32::from(self.prefix)
    }
}

fn left_aligned(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u128::from(u32::from(ip)) << 96,
        IpAddr::V6(ip) => ip.into(),
    }
}

impl FromStr for IpNetwork {
    type Err = String;

    /// Parses `10.0.0.0/8`, or a single address.
    fn from_str(text: &str) -> Result<Self, String> {
        let (address, prefix) = text.split_once('/').map_or((text, None), |(ip, prefix)| (ip, Some(prefix)));
        let address: Option<IpAddr> = address.parse().ok();
        let network = address.and_then(|address| {
            let most = if address.is_ipv4() { 32 } else { 128 };
            let prefix = prefix.map_or(Some(most), |prefix| prefix.parse().ok())?;
            (prefix <= most).then_some(Self { address, prefix })
        });
        network.ok_or_else(|| format!("`{text}` is not a network: write it like 10.0.0.0/8"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn cases() -> Value {
        serde_json::from_str(include_str!("../../tests/data/mesos-dns.json")).unwrap()
    }

    fn joined(resolvers: &Value) -> String {
        let texts = resolvers.as_array().unwrap().iter().map(|text| text.as_str().unwrap());
        texts.collect::<Vec<_>>().join(",")
    }

    #[test]
    fn resolvers_are_valid_as_in_mesos_dns() {
        for case in cases()["resolvers"].as_array().unwrap() {
            let is_valid = case[0].is_null() || joined(&case[0]).parse::<ResolverList>().is_ok();
            assert_eq!(is_valid, case[1].as_bool().unwrap(), "{case}");
        }
        assert_eq!("off".parse(), Ok(ResolverList(vec![])));
        let expected = ["10.0.0.2:53", "[fd00::1]:5353"].map(|at| at.parse::<SocketAddr>().unwrap());
        assert_eq!("10.0.0.2,[fd00::1]:5353".parse(), Ok(ResolverList(expected.into())));
    }

    #[test]
    fn zones_are_valid_as_in_mesos_dns() {
        let file = cases();
        let domain = file["zoneResolvers"]["domain"].as_str().unwrap();
        for case in file["zoneResolvers"]["cases"].as_array().unwrap() {
            let zones = case[0].as_object().into_iter().flatten();
            let zones = zones.map(|(domain, resolvers)| format!("{domain}={}", joined(resolvers)).parse());
            let checked = zones.collect::<Result<Vec<ForwardZone>, String>>().and_then(|zones| {
                ForwardSettings { zones, ..ForwardSettings::default() }.check(Some(domain))
            });
            assert_eq!(checked.is_ok(), case[1].as_bool().unwrap(), "{case}: {checked:?}");
        }
    }

    #[test]
    fn a_network_contains_the_addresses_that_begin_like_it() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for (network, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
            ("10.0.0.7", "10.0.0.7", "10.0.0.6"),
            ("192.168.4.0/22", "192.168.7.255", "192.168.8.0"),
            ("0.0.0.0/0", "8.8.8.8", "::1"),
            ("fd00::/8", "fd12::1", "fe80::1"),
        ] {
            let network: IpNetwork = network.parse().unwrap();
            assert!(network.contains(ip(inside)) && !network.contains(ip(outside)), "{network:?}");
        }
        for wrong in ["", "10.0.0.0/33", "10.0.0/8", "10.0.0.0/", "fd00::/129", "x"] {
            assert!(wrong.parse::<IpNetwork>().is_err(), "{wrong}");
        }
    }
}
