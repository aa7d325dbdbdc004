//! The commands that make a machine's firewall let the cluster through. They only ever allow more, so none cuts off SSH. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::net::IpAddr;

use super::layout::{Facts, Firewall};

/// The interface of the cluster network's tunnel.
const TUNNEL: &str = "gantry-wg";
/// From this version on, Docker has firewalld forward to its bridges.
const FORWARDING_DOCKER: u32 = 27;

/// Whether containers there cannot be reached from other machines, whichever ports are open.
pub(crate) fn blocks_containers(facts: &Facts) -> bool {
    facts.firewall == Some(Firewall::Firewalld { trusts_tunnel: false })
        && facts.docker_major.is_none_or(|major| major < FORWARDING_DOCKER)
}

/// Returns the rules for a machine. Its peers get all ports, since tasks on the host network may have any.
pub fn rules(firewall: Firewall, peers: &[IpAddr], has_ingress: bool) -> Vec<String> {
    if firewall == Firewall::Ufw {
        let of_peers = peers.iter().map(|ip| format!("ufw allow from {ip} comment gantry"));
        return of_peers
            .chain(has_ingress.then(|| "ufw allow 80,443/tcp comment gantry".to_owned()))
            .collect();
    }
    let sources = peers.iter().map(|ip| format!(" --add-source={ip}")).collect::<String>();
    let changes = [format!("--zone=trusted{sources}"), format!("--zone=trusted --add-interface={TUNNEL}")];
    let changes = changes.into_iter().skip(usize::from(peers.is_empty()));
    let changes = changes.chain(has_ingress.then(|| "--add-service=http --add-service=https".to_owned()));
    // A reload would drop the rules of Docker and of the agent for a moment.
    changes.map(|change| format!("firewall-cmd {change} && firewall-cmd --permanent {change}")).collect()
}

/// Returns the command that lets visitors reach a machine's ingress, if its firewall has no rule for one of the ports.
pub(crate) fn missing_ingress_rule(facts: &Facts) -> Option<String> {
    let firewall = facts.firewall?;
    let is_closed = |port: &&u16| !facts.ports_with_rules.iter().any(|ports| ports.contains(port));
    let closed: Vec<String> = facts.ingress_ports.iter().filter(is_closed).map(u16::to_string).collect();
    if closed.is_empty() {
        return None;
    }

    if firewall == Firewall::Ufw {
        return Some(format!("ufw allow {}/tcp comment gantry", closed.join(",")));
    }
    let change: String = closed.iter().map(|port| format!(" --add-port={port}/tcp")).collect();
    Some(format!("firewall-cmd{change} && firewall-cmd --permanent{change}"))
}

/// Returns the command that lets containers behind Docker's bridge resolve names, if they can't.
pub(crate) fn missing_resolver_rule(facts: &Facts) -> Option<String> {
    let (Some(bridge), Some(_)) = (facts.closed_bridge, facts.agent) else { return None };
    Some(format!("ufw allow in on docker0 to {bridge} port 53 comment gantry"))
}

/// Returns the command that lets visitors through plain iptables, and containers reach DNS. It also adds the rules to the file that
/// Debian's or Red Hat's relatives load at boot. To save all rules there would include Docker's.
pub(crate) fn iptables_rules(ports: &[u16]) -> String {
    let of_visitors = ports.iter().map(|port| format!("-p tcp --dport {port} -j ACCEPT"));
    let of_containers =
        ["udp", "tcp"].map(|protocol| format!("-i docker0 -p {protocol} --dport 53 -j ACCEPT"));
    let rules = Vec::from_iter(of_visitors.chain(of_containers));
    let now: String = rules.iter().map(|rule| format!("iptables -I INPUT {rule} && ")).collect();
    let edits: String = rules
        .iter()
        .map(|rule| format!(" -e '/^[*]filter/,/^COMMIT/{{/^COMMIT/i-I INPUT {rule}' -e '}}'"))
        .collect();
    let saved = ["/etc/iptables/rules.v4", "/etc/sysconfig/iptables"];
    format!(
        "{now}{}",
        saved.map(|file| format!("if [ -e {file} ]; then sed -i{edits} {file}; fi")).join(" && ")
    )
}
