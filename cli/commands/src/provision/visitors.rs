//! Tries each ingress from this computer, as a visitor would. That finds any firewall on the way, also a provider's.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use api::IngressSettingsInfo;
use parking_lot::Mutex;
use spec::wire::is_public_ip;

use super::check::remote_command;
use super::machine::{Machine, for_each, retry};
use super::{firewall, require_consent};
use crate::output::terminal;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// An ingress listens a moment after its agent has joined.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// The ports of a machine that visitors don't reach.
struct Closed<'a> {
    machine: &'a Machine,
    ip: IpAddr,
    ports: Vec<u16>,
}

/// Returns what keeps visitors out, as a sentence for each machine. Opens plain iptables, with a person's consent.
pub(super) fn obstacles(
    first: &Machine,
    machines: &[Machine],
    is_agreed: bool,
) -> anyhow::Result<Vec<String>> {
    if has_proxy_in_front(first)? {
        return Ok(Vec::new());
    }
    let mut closed = closed_ports(machines)?;
    let openable = Vec::from_iter(closed.iter().filter(|closed| closed.machine.facts.has_iptables));
    if !openable.is_empty() && open_iptables(&openable, is_agreed)? {
        closed = closed_ports(machines)?;
        return Ok(closed.iter().map(|closed| describe(closed, false)).collect());
    }
    Ok(closed.iter().map(|closed| describe(closed, closed.machine.facts.has_iptables)).collect())
}

/// The machines may then admit only that proxy.
fn has_proxy_in_front(first: &Machine) -> anyhow::Result<bool> {
    let settings: IngressSettingsInfo =
        client::from_json(&first.clusterctl(&["-o", "json", "ingress", "show"])?)?;
    Ok([settings.trusted_proxies, settings.proxy_protocol]
        .iter()
        .flatten()
        .any(|proxies| !proxies.is_empty()))
}

fn closed_ports(machines: &[Machine]) -> anyhow::Result<Vec<Closed<'_>>> {
    let found = Mutex::new(Vec::new());
    let with_ingress =
        Vec::from_iter(machines.iter().filter(|machine| !machine.facts.ingress_ports.is_empty()));
    for_each(&with_ingress, |&machine| {
        let Some(ip) = visitors_address(machine) else {
            machine.report("SSH goes through another machine, so its ingress was not tried from here");
            return Ok(());
        };
        let connect = |port| Ok(TcpStream::connect_timeout(&SocketAddr::new(ip, port), CONNECT_TIMEOUT)?);
        let ports = machine
            .facts
            .ingress_ports
            .iter()
            .copied()
            .filter(|port| !machine.facts.is_limited_to_some(*port));
        let ports = Vec::from_iter(ports.filter(|port| retry(START_TIMEOUT, || connect(*port)).is_err()));
        if !ports.is_empty() {
            found.lock().push(Closed { machine, ip, ports });
        }
        Ok(())
    })?;
    let mut found = found.into_inner();
    found.sort_by_key(|closed| closed.ip);
    Ok(found)
}

/// Returns the address that visitors would use: a public one of IPv4, which an ingress serves by default, or else that of SSH.
fn visitors_address(Machine { ssh, facts }: &Machine) -> Option<IpAddr> {
    let of_ssh = ssh.endpoint().map(|endpoint| endpoint.ip());
    let mut all = facts.addresses.iter().copied().chain(of_ssh);
    all.find(|ip| ip.is_ipv4() && is_public_ip(*ip)).or(of_ssh)
}

/// Returns whether it has done so. Without consent it only prints the commands.
fn open_iptables(closed: &[&Closed<'_>], is_agreed: bool) -> anyhow::Result<bool> {
    if !is_agreed {
        terminal::announce(
            "Rules of iptables keep visitors from the ingress. These commands let them through:\n",
        );
        for Closed { machine, ports, .. } in closed {
            terminal::announce(&format!(
                "  {}",
                remote_command(&machine.ssh, &firewall::iptables_rules(ports))
            ));
        }
        terminal::announce("");
        if require_consent("Run the commands above?", "--open-firewall").is_err() {
            return Ok(false);
        }
    }
    for_each(closed, |Closed { machine, ports, .. }| {
        machine.report("opening iptables for visitors and containers");
        machine.ssh.run(&firewall::iptables_rules(ports), &[]).map(drop)
    })?;
    Ok(true)
}

fn describe(Closed { machine, ip, ports }: &Closed<'_>, has_commands: bool) -> String {
    let ports = Vec::from_iter(ports.iter().map(|port| format!("port {port}"))).join(" and ");
    let advice = if has_commands || firewall::missing_ingress_rule(&machine.facts).is_some() {
        "run the commands above, or add --open-firewall"
    } else {
        "open that in your provider's firewall, or in the machine's own (`nft list ruleset` shows it)"
    };
    terminal::printable(&format!(
        "{}: visitors cannot reach {ports} of {ip}: {advice}",
        machine.facts.hostname
    ))
}
