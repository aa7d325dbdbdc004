//! Decides whether machines can form a cluster, and with which addresses. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use spec::wire::is_public_ip;

/// The masters ignore a clock that differs by more.
const MAX_CLOCK_SKEW_SECONDS: u64 = 60;

/// How Red Hat's relatives get Docker, which their own repositories lack.
const DOCKER_REPOSITORY: &str = "curl -fsSLo /etc/yum.repos.d/docker-ce.repo https://download.docker.com/linux/rhel/docker-ce.repo && \
                                 dnf install -y docker-ce && systemctl enable --now docker";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Firewall {
    Ufw,
    Firewalld { trusts_tunnel: bool },
}

/// What `facts.sh` has found on a machine.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub hostname: String,
    pub arch: String,
    /// Seconds that its clock is ahead of the client's.
    pub clock_offset: i64,
    pub missing_tools: Vec<String>,
    /// The distribution, and those that it is like.
    pub systems: Vec<String>,
    pub is_docker_stopped: bool,
    pub is_docker_a_snap: bool,
    pub docker_major: Option<u32>,
    pub misses_docker_at_boot: bool,
    pub firewall: Option<Firewall>,
    /// Whether plain iptables, without ufw or firewalld, turn some connections away.
    pub has_iptables: bool,
    /// Those that the firewall opens to all, such as `8080/tcp`.
    pub allowed_ports: Vec<String>,
    /// The TCP ports that the firewall opens to anyone at all, if only to a balancer.
    pub ports_with_rules: Vec<RangeInclusive<u16>>,
    /// Those of them whose rule names a source.
    pub limited_ports: Vec<RangeInclusive<u16>>,
    /// Where visitors reach the installed ingress.
    pub ingress_ports: Vec<u16>,
    /// The machine's address on Docker's bridge, if ufw keeps containers from asking the agent's resolver there.
    pub closed_bridge: Option<IpAddr>,
    /// The minor version of glibc 2, if that is its C library.
    pub glibc: Option<u32>,
    pub volumes_file_system: String,
    pub transfer_port: Option<u16>,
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
                "system" => facts.systems.extend(value.split(' ').map(str::to_owned)),
                "docker" => facts.docker_major = value.split('.').next().and_then(|major| major.parse().ok()),
                "docker-snap" => facts.is_docker_a_snap = true,
                "docker-not-at-boot" => facts.misses_docker_at_boot = true,
                "firewall" if value == "ufw" => facts.firewall = Some(Firewall::Ufw),
                "firewall" => {
                    facts.firewall = Some(Firewall::Firewalld { trusts_tunnel: value.ends_with("yes") })
                }
                "iptables" => facts.has_iptables = true,
                "allowed" => facts.allowed_ports.extend(allowed_ports(value)),
                "rule" => facts.ports_with_rules.extend(tcp_ranges(value)),
                "limited" => facts.limited_ports.extend(tcp_ranges(value)),
                "ingress" => {
                    let address = value.parse::<SocketAddr>().ok().filter(|at| !at.ip().is_loopback());
                    facts.ingress_ports.extend(address.map(|at| at.port()));
                }
                "closed-bridge" => facts.closed_bridge = value.parse().ok(),
                "glibc" => facts.glibc = value.split('.').nth(1).and_then(|minor| minor.parse().ok()),
                "volumes-on" => facts.volumes_file_system = text,
                "transfer-port" => facts.transfer_port = value.parse().ok(),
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

    /// Returns the public address of a machine behind one-to-one NAT, given where SSH has reached it. An address that forwards another
    /// port is probably that of a gateway for several machines.
    pub fn address_behind_nat(&self, ssh: SocketAddr) -> Option<IpAddr> {
        let has_public =
            self.addresses.iter().any(|own| is_public_ip(*own) && own.is_ipv4() == ssh.is_ipv4());
        (is_public_ip(ssh.ip()) && !has_public && self.is_port_taken(None, ssh.port())).then_some(ssh.ip())
    }

    /// Whether ufw or firewalld has a rule for a port that admits only some addresses, such as those of a balancer.
    pub fn is_limited_to_some(&self, port: u16) -> bool {
        self.limited_ports.iter().any(|ports| ports.contains(&port))
    }

    pub fn lacks(&self, tool: &str) -> bool {
        self.missing_tools.iter().any(|missing| missing == tool)
    }

    /// Returns the package with Docker, for `dnf`. On Fedora, `docker` may be Podman.
    pub(crate) fn docker_rpm(&self) -> &'static str {
        if self.systems.iter().any(|system| system == "amzn") { "docker" } else { "moby-engine" }
    }

    /// Returns what keeps this machine out of a cluster with `first`, whichever address it gets.
    pub fn problems(&self, first: &Self) -> Vec<String> {
        let needed = ["systemd", "ip", "ss", "sha256sum"].into_iter().filter(|tool| self.lacks(tool));
        let mut problems: Vec<_> = needed.map(|tool| format!("it needs {tool}")).collect();
        if self.is_docker_stopped && !self.lacks("docker") {
            problems.push("Docker does not respond: run `systemctl enable --now docker`".to_owned());
        }
        if self.is_docker_a_snap {
            problems.push(
                "Docker's snap cannot mount the agent's directories: run `snap remove docker`, and use the package docker.io".to_owned(),
            );
        }
        let is_like = |name: &str| self.systems.iter().any(|system| system == name);
        if self.lacks("docker") && ["rhel", "centos", "ol"].into_iter().any(is_like) && !is_like("amzn") {
            problems.push(format!("its distribution has no Docker: run `{DOCKER_REPOSITORY}` there"));
        } else if self.lacks("packages") && (self.lacks("docker") || self.lacks("nft")) {
            problems.push("it has neither apt-get nor dnf: install Docker and nftables yourself".to_owned());
        }
        if ["tmpfs", "ramfs"].contains(&&*self.volumes_file_system) {
            problems.push("its volumes would be kept in memory: mount a disk at /var/lib".to_owned());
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

/// Reads a rule such as `80,443/tcp`, or `53` for both protocols.
fn allowed_ports(rule: &str) -> Vec<String> {
    let (ports, protocols) =
        rule.split_once('/').map_or((rule, vec!["tcp", "udp"]), |(ports, protocol)| (ports, vec![protocol]));
    ports
        .split(',')
        .flat_map(|port| protocols.iter().map(move |protocol| format!("{port}/{protocol}")))
        .collect()
}

/// Reads the TCP ports of a rule such as `80,443/tcp`, `8000:8100` or `8000-8100/tcp`.
fn tcp_ranges(rule: &str) -> Vec<RangeInclusive<u16>> {
    let range = |ports: &str| {
        let (first, last) = ports.split_once([':', '-']).unwrap_or((ports, ports));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    match rule.split_once('/').unwrap_or((rule, "tcp")) {
        (ports, "tcp") => ports.split(',').filter_map(range).collect(),
        _ => Vec::new(),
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
pub(crate) fn address_choices(machines: &[&Facts]) -> Vec<Vec<IpAddr>> {
    let bits = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let is_public = |ip: &IpAddr| is_public_ip(*ip);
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
