//! Finds out how the machine is reached from outside the cluster.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use spec::limits::AGENT_ADDRESSES_MAX;
use spec::wire::{OutsideAccess, is_public_ip};

use super::interface;
use crate::options::{AgentOptions, IngressChoice, RuntimeChoice};

/// The beginnings of the names of interfaces that lead only to containers and virtual machines.
const INNER_INTERFACES: [&str; 7] = ["docker", "br-", "gantry", "virbr", "cni", "podman", "veth"];

pub(crate) fn access(options: &AgentOptions) -> OutsideAccess {
    OutsideAccess { is_name_unknown: options.advertises_ip, ..addresses(options) }
}

fn addresses(options: &AgentOptions) -> OutsideAccess {
    let ingress = match &options.ingress {
        IngressChoice::Process(ingress) | IngressChoice::Embedded(ingress) => ingress.http.or(ingress.https),
        IngressChoice::Off | IngressChoice::OnDemand(_) => None,
    };
    if options.ip.is_loopback() || options.runtime == RuntimeChoice::Hollow {
        return OutsideAccess { public_ips: options.public_ips.clone(), ingress, ..OutsideAccess::default() };
    }
    let is_outer = |name: &str| !INNER_INTERFACES.iter().any(|inner| name.starts_with(inner));
    let found = interface::addresses().into_iter().filter(|(name, _)| is_outer(name)).map(|(_, ip)| ip);
    let ufw = std::fs::read_to_string("/etc/ufw/ufw.conf").unwrap_or_default();
    OutsideAccess {
        has_firewall: ufw.lines().any(|line| line.trim() == "ENABLED=yes")
            || Path::new("/run/firewalld").exists(),
        ..classify(options.ip, &options.public_ips, ingress, found.collect())
    }
}

/// Only the first public address of a family is the machine's own: a floating one is added later, and may move.
fn classify(
    own: IpAddr,
    given: &[IpAddr],
    ingress: Option<SocketAddr>,
    mut found: Vec<IpAddr>,
) -> OutsideAccess {
    found.retain(|ip| !ip.is_loopback() && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()));
    let bound = ingress.map(|at| at.ip()).filter(|ip| !ip.is_unspecified());
    let candidates = bound.map_or_else(|| [&[own], &found[..]].concat(), |ip| vec![ip]);
    let first =
        |is_v4: bool| candidates.iter().copied().find(|ip| ip.is_ipv4() == is_v4 && is_public_ip(*ip));
    let mut public_ips =
        if given.is_empty() { [true, false].into_iter().filter_map(first).collect() } else { given.to_vec() };
    public_ips.truncate(AGENT_ADDRESSES_MAX);
    found.retain(|ip| *ip != own && !public_ips.contains(ip));
    found.truncate(AGENT_ADDRESSES_MAX - public_ips.len());
    OutsideAccess { public_ips, other_ips: found, ingress, ..OutsideAccess::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_public_address_of_each_family_is_the_machines_own() {
        let ips =
            |text: &str| Vec::from_iter(text.split_whitespace().map(|ip| ip.parse::<IpAddr>().unwrap()));
        let all = "127.0.0.1 10.0.0.2 203.0.113.5 203.0.113.99 100.64.0.1 fe80::1 2001:db8::5";
        for (given, listener, public, others) in [
            ("", "0.0.0.0:80", "203.0.113.5 2001:db8::5", "203.0.113.99 100.64.0.1"),
            ("", "203.0.113.99:80", "203.0.113.99", "203.0.113.5 100.64.0.1 2001:db8::5"),
            ("198.51.100.7", "0.0.0.0:80", "198.51.100.7", "203.0.113.5 203.0.113.99 100.64.0.1 2001:db8::5"),
        ] {
            let found = classify([10, 0, 0, 2].into(), &ips(given), listener.parse().ok(), ips(all));
            assert_eq!((found.public_ips, found.other_ips), (ips(public), ips(others)), "{listener}");
        }
    }
}
