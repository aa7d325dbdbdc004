//! The sets and chains of the firewall's table, as a script for `nft`. Pure.
//!
//! They change only with the cluster's machines, its pool and an administrator's list. Tasks and containers are `elements`.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::net::IpAddr;
use std::ops::RangeInclusive;

use spec::wire::firewall::{FirewallTable, IpNet, Opening};
use spec::wire::network::Ipv4Net;

use crate::network::BRIDGE;
use crate::network::rules::ENGINE_BRIDGES;

/// The addresses that `is_public_ip` does not count as public.
const PRIVATE_NETWORKS: [&str; 9] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "::1/128",
    "fc00::/7",
    "fe80::/10",
];
/// The depths at which a task's control group may be: 2, and more if the agent runs in a container.
const CGROUP_LEVELS: RangeInclusive<u8> = 2..=6;
/// Marks a connection to a container that some agent of this machine has allowed.
const PASSED: u32 = 0x67;

/// Each chain with its hook. Docker translates addresses at priority -100, and the cluster network at -110.
const CHAINS: [(&str, &str); 11] = [
    ("prerouting", "type filter hook prerouting priority -150;"),
    ("input", "type filter hook input priority -20;"),
    ("output", "type filter hook output priority -6;"),
    ("forward", "type filter hook forward priority -6;"),
    ("forward_unknown", "type filter hook forward priority -5;"),
    ("unless_outsider", ""),
    ("to_machine", ""),
    ("to_socket", ""),
    ("from_socket", ""),
    ("judge", ""),
    ("pass", ""),
];

/// What the chains follow from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ChainInputs {
    /// `None` if nothing is closed to outsiders.
    pub(super) outsiders: Option<std::sync::Arc<FirewallTable>>,
    /// That of the cluster network.
    pub(super) pool: Option<Ipv4Net>,
}

impl ChainInputs {
    /// Returns one transaction that replaces all rules and keeps the elements. `knows_sockets`: the kernel tells the control group
    /// of a socket, as Linux does from 5.13 on.
    pub(super) fn script(&self, name: &str, knows_sockets: bool) -> String {
        let mut lines = vec![format!("table inet {name} {{")];
        lines.push("set closed { type inet_service; }".to_owned());
        lines.push("set published { type inet_service; }".to_owned());
        lines.push("map bridged { type ipv4_addr : mark; }".to_owned());
        lines.push("set allowed { type ipv4_addr . mark; }".to_owned());
        lines.push("set open_to_all { type ipv4_addr; }".to_owned());
        if knows_sockets {
            lines.push("map groups { type cgroupsv2 : mark; }".to_owned());
        }
        lines.extend(CHAINS.map(|(chain, hook)| format!("chain {chain} {{ {hook} }}")));
        lines.push("}".to_owned());
        lines.extend(CHAINS.map(|(chain, _)| format!("flush chain inet {name} {chain}")));

        let levels = if knows_sockets { Vec::from_iter(CGROUP_LEVELS) } else { Vec::new() };
        let mut rules = Rules::default();
        if let Some(table) = &self.outsiders {
            rules.close_to_outsiders(table, &levels);
        }
        if let Some(pool) = self.pool {
            rules.judge_callers(pool, &levels);
        }
        lines.extend(rules.0.iter().map(|(chain, rule)| format!("add rule inet {name} {chain} {rule}")));
        lines.join("\n") + "\n"
    }
}

/// Rules in their order, each with its chain.
#[derive(Default)]
struct Rules(Vec<(&'static str, String)>);

impl Rules {
    fn add(&mut self, chain: &'static str, rule: impl Into<String>) {
        self.0.push((chain, rule.into()));
    }

    fn close_to_outsiders(&mut self, table: &FirewallTable, levels: &[u8]) {
        let begins = "ct state != { established, related } meta l4proto { tcp, udp }";
        self.add("prerouting", format!("{begins} fib daddr type local goto to_machine"));
        self.add("input", format!("{begins} goto to_socket"));

        let private = PRIVATE_NETWORKS.iter().map(|network| network.parse().expect("a constant"));
        let insiders = private.chain(table.networks()).chain(table.machines.iter().copied().map(IpNet::from));
        let (v4, v6): (Vec<IpNet>, Vec<IpNet>) =
            IpNet::aggregate(&insiders.collect()).into_iter().partition(|network| network.addr().is_ipv4());
        self.add("unless_outsider", format!(r#"iifname {{ "lo", "{BRIDGE}", {ENGINE_BRIDGES} }} accept"#));
        self.add("unless_outsider", format!("ip saddr {} accept", set_of(v4)));
        self.add("unless_outsider", format!("ip6 saddr {} accept", set_of(v6)));

        self.add("to_machine", "jump unless_outsider");
        for server in table.name_servers.iter().filter(|server| !server.ip().is_unspecified()) {
            let family = if matches!(server.ip(), IpAddr::V4(_)) { "ip" } else { "ip6" };
            self.add("to_machine", format!("{family} daddr {} th dport {} drop", server.ip(), server.port()));
        }
        self.add("to_socket", "jump unless_outsider");
        for opening in &table.openings {
            if matches!(opening, Opening::Ports(..)) {
                self.add("to_machine", format!("th dport {opening} accept"));
                self.add("to_socket", format!("th dport {opening} accept"));
            }
        }
        self.add("to_machine", "th dport @closed drop");
        self.add("to_socket", "th dport @published accept");
        for level in levels {
            self.add("to_socket", format!("socket cgroupv2 level {level} @groups drop"));
        }
    }

    /// The caller's group becomes the mark of the connection, since a lookup can't take the result of another one. A container of
    /// the Engine's own networks is known only just after its start, so one that no agent of the machine knows has no rights.
    fn judge_callers(&mut self, pool: Ipv4Net, levels: &[u8]) {
        let calls_pool = format!("ip daddr {pool} ct state new ct original ip daddr {pool}");
        self.add("output", format!("{calls_pool} goto from_socket"));
        for level in levels {
            self.add(
                "from_socket",
                format!("ct mark set socket cgroupv2 level {level} map @groups goto judge"),
            );
        }
        let from_engine = format!("iifname {{ {ENGINE_BRIDGES} }} {calls_pool}");
        self.add("forward", format!("{from_engine} ct mark set ip saddr map @bridged goto judge"));
        self.add("forward_unknown", format!("{from_engine} ct mark != {PASSED} drop"));

        self.add("judge", r#"ip daddr & 0.0.1.255 == 0.0.0.1 goto pass comment "machines""#);
        self.add("judge", "ip daddr @open_to_all goto pass");
        self.add("judge", "ip daddr . ct mark @allowed goto pass");
        self.add("judge", "drop");
        self.add("pass", format!("ct mark set {PASSED}"));
    }
}

fn set_of(networks: Vec<IpNet>) -> String {
    format!("{{ {} }}", Vec::from_iter(networks.iter().map(IpNet::to_string)).join(", "))
}

#[cfg(test)]
mod tests {
    use spec::wire::is_public_ip;

    use super::*;

    #[test]
    fn the_kernel_and_the_masters_agree_on_which_addresses_are_public() {
        let networks = PRIVATE_NETWORKS.map(|network| network.parse::<IpNet>().unwrap());
        let v4 = (0..=u16::MAX).map(|high| IpAddr::from((u32::from(high) << 16 | 1).to_be_bytes()));
        let v6 = (0..=u16::MAX).map(|high| IpAddr::from([high, 0, 0, 0, 0, 0, 0, 1]));
        for ip in v4.chain(v6) {
            assert_eq!(is_public_ip(ip), !networks.iter().any(|network| network.contains(&ip)), "{ip}");
        }
    }
}
