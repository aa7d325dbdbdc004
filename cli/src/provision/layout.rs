//! Decides whether machines can form a cluster, and with which addresses. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// The masters ignore a clock that differs by more.
const MAX_CLOCK_SKEW_SECONDS: u64 = 60;

/// What `facts.sh` has found on a machine.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub hostname: String,
    pub arch: String,
    /// Seconds that its clock is ahead of the client's.
    pub clock_offset: i64,
    pub missing_tools: Vec<String>,
    pub is_docker_stopped: bool,
    pub addresses: Vec<IpAddr>,
    /// Ports in use, with their address unless that is a wildcard.
    pub listeners: Vec<(Option<IpAddr>, u16)>,
    /// The name of the installed master.
    pub master: Option<String>,
    pub master_rpc: Option<SocketAddr>,
    /// The address of the installed agent.
    pub agent: Option<IpAddr>,
    /// The masters that its services were told to join.
    pub contacts: Vec<String>,
    /// A data directory whose service is no longer installed.
    pub old_data: Option<String>,
    /// Whether `init` over SSH has started a cluster here.
    pub is_first: bool,
    pub is_packaged: bool,
    /// The version and the path of the installed binary.
    pub version: Option<String>,
    pub program: String,
    /// Whether an upgrade has uploaded a binary.
    pub is_staged: bool,
    /// The services that may be running that binary.
    pub switched: Vec<String>,
    /// Whether the last step of the upgrade has begun.
    pub is_final: bool,
}

impl Facts {
    /// `now` is the client's time in Unix seconds.
    pub fn parse(report: &str, now: i64) -> Self {
        let mut facts = Self::default();
        for line in report.lines() {
            let (key, value) = line.split_once(' ').unwrap_or((line, ""));
            let text = value.to_owned();
            match key {
                "hostname" => facts.hostname = text.to_lowercase(),
                "arch" => facts.arch = text,
                "time" => facts.clock_offset = value.parse().unwrap_or(now).saturating_sub(now),
                "lacks" => facts.missing_tools.push(text),
                "docker-stopped" => facts.is_docker_stopped = true,
                "address" => facts.addresses.extend(value.parse::<IpAddr>()),
                "listener" => facts.listeners.extend(listener(value)),
                "master" => facts.master = Some(text),
                "rpc" => facts.master_rpc = value.parse().ok(),
                "agent" => facts.agent = value.parse().ok(),
                "contact" => facts.contacts.push(text),
                "old-data" => facts.old_data = Some(text),
                "first" => facts.is_first = true,
                "packaged" => facts.is_packaged = true,
                "version" => facts.version = Some(text),
                "program" => facts.program = text,
                "staged" => facts.is_staged = true,
                "switched" => facts.switched.push(text),
                "final" => facts.is_final = true,
                _ => {}
            }
        }
        facts
    }

    pub fn is_installed(&self) -> bool {
        self.master.is_some() || self.agent.is_some()
    }

    pub fn lacks(&self, tool: &str) -> bool {
        self.missing_tools.iter().any(|missing| missing == tool)
    }

    /// Returns what keeps this machine out of a cluster with `first`, whichever address it gets.
    pub fn problems(&self, first: &Self) -> Vec<String> {
        let needed = ["systemd", "ip", "ss", "sha256sum"].into_iter().filter(|tool| self.lacks(tool));
        let mut problems: Vec<_> = needed.map(|tool| format!("it needs {tool}")).collect();
        if self.is_docker_stopped && !self.lacks("docker") {
            problems.push("Docker does not respond: run `systemctl enable --now docker`".to_owned());
        }
        let skew = self.clock_offset.abs_diff(first.clock_offset);
        if skew > MAX_CLOCK_SKEW_SECONDS {
            problems
                .push(format!("its clock differs from that of {} by {skew} s: enable NTP", first.hostname));
        }
        if self.hostname.split('.').next() == Some("localhost") {
            problems.push("it has no host name: run `hostnamectl set-hostname NAME`".to_owned());
        }
        problems.extend(
            self.old_data.iter().map(|dir| format!("{dir} has an earlier cluster's data: move it away")),
        );
        problems
    }

    /// Whether a port is in use at `ip`, or without one at any address.
    pub fn is_port_taken(&self, ip: Option<IpAddr>, port: u16) -> bool {
        self.listeners.iter().any(|(at, taken)| *taken == port && (at.is_none() || ip.is_none() || *at == ip))
    }

    fn usable_addresses(&self) -> Vec<IpAddr> {
        let fixed = self.master_rpc.map(|rpc| rpc.ip()).filter(|ip| !ip.is_unspecified()).or(self.agent);
        fixed.map_or_else(|| self.addresses.clone(), |ip| vec![ip])
    }
}

/// Reads an address of `ss`, such as `*:80`, `[::]:80` or `127.0.0.53%lo:53`.
fn listener(text: &str) -> Option<(Option<IpAddr>, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let ip = host.split('%').next()?.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    Some((ip.map(|ip| ip.to_canonical()).filter(|ip| !ip.is_unspecified()), port.parse().ok()?))
}

/// Returns the ways to give each machine an address, private networks first. Each starts from an address of the first machine, and
/// takes the nearest of each other one: netmasks don't tell, because some clouds assign /32.
pub fn address_choices(machines: &[&Facts]) -> Vec<Vec<IpAddr>> {
    let bits = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let is_public = |ip: &IpAddr| match ip {
        // 100.64.0.0/10 is the range of VPNs such as Tailscale.
        IpAddr::V4(ip) => !ip.is_private() && !matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => !ip.is_unique_local(),
    };
    let choice = |start: IpAddr| {
        let nearest = machines.iter().map(|machine| {
            let family = machine.usable_addresses().into_iter().filter(|ip| ip.is_ipv4() == start.is_ipv4());
            family.min_by_key(|ip| (is_public(ip) != is_public(&start), bits(ip) ^ bits(&start)))
        });
        nearest.collect::<Option<Vec<_>>>().filter(|ips| BTreeSet::from_iter(ips).len() == ips.len())
    };
    let starts = machines.first().map(|first| first.usable_addresses()).unwrap_or_default();
    let mut choices: Vec<_> = starts.into_iter().filter_map(choice).collect();
    choices.sort_by_key(|ips| (ips[0].is_ipv6(), ips.iter().any(is_public), !is_public(&ips[0])));
    choices
}
