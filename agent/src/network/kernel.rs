//! Brings the kernel of this machine in line with a network table, and repairs it. All calls block.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use feed::NetworkRow;
use spec::wire::network::{Ipv4Net, NetworkSettings, NetworkTable, TunnelKey};
use wireguard::{PrivateKey, Tunnel, TunnelBackend, TunnelConfig, TunnelPeer};

use super::rules::{self, RuleInputs, Ruleset};
use super::{TUNNEL, links, netfilter};
use crate::host::programs::{find_program, run};

/// The socket of the tunnel's process, in the agent's data directory.
const SOCKET_FILE: &str = "tunnel.sock";

/// The part of the cluster network that is in the kernel of this machine.
pub(super) struct KernelNetwork {
    key: PrivateKey,
    tunnel: Tunnel,
    /// The address of the machine from which it reaches others.
    own: IpAddr,
    installed: Option<InstalledNetwork>,
}

/// What was set up last.
struct InstalledNetwork {
    table: Arc<NetworkTable>,
    inputs: RuleInputs,
    /// Those of the last transaction.
    rules: Ruleset,
    /// How many rules the kernel had then. It has fewer after a firewall has flushed them.
    rule_count: usize,
    state: KernelState,
}

/// How the network is doing on this machine, once its containers can join it.
#[derive(Clone, Debug)]
pub(super) struct KernelState {
    pub(super) subnet: Ipv4Net,
    pub(super) mtu: u32,
    /// `None` while there is no other machine.
    pub(super) tunnel: Option<Result<TunnelBackend, String>>,
}

impl KernelNetwork {
    pub(super) fn new(key: PrivateKey, data_dir: &Path, own: IpAddr) -> Self {
        let command = ["/proc/self/exe", "wireguard-tunnel"].map(Into::into).to_vec();
        let tunnel =
            Tunnel { interface: TUNNEL.to_owned(), control_socket: data_dir.join(SOCKET_FILE), command };
        Self { key, tunnel, own, installed: None }
    }

    pub(super) fn public_key(&self) -> TunnelKey {
        self.key.public()
    }

    /// Applies what differs from the last table. With `checks_all` it also repairs what others have changed.
    pub(super) fn update(
        &mut self,
        table: &Arc<NetworkTable>,
        inputs: RuleInputs,
        checks_all: bool,
    ) -> io::Result<KernelState> {
        let subnet = inputs.subnet;
        // After a failure everything is set up anew.
        let before = self.installed.take();
        let is_same = |it: &InstalledNetwork| !checks_all && it.table.machines == table.machines;
        let state = match &before {
            Some(before) if is_same(before) => before.state.clone(),
            _ => self.set_up_links(table, subnet)?,
        };
        let has_local_change = |before: &InstalledNetwork| {
            let mut changed = before.inputs.rows.changes(&inputs.rows).filter_map(NetworkRow::address);
            changed.any(|address| subnet.contains(&address))
        };
        if checks_all || before.as_ref().is_none_or(has_local_change) {
            links::allow_hairpins()?;
        }
        let rule_count = netfilter::count_rules(rules::TABLE)?;
        let before = before.filter(|before| before.rule_count == rule_count);
        let rules = match before.and_then(|before| inputs.changed_rules(&before.inputs, before.rules)) {
            Some([before, after]) => change_rules(&before, after)?,
            None => replace_rules(inputs.all_rules(), table.settings)?,
        };
        let rule_count = netfilter::count_rules(rules::TABLE)?;
        self.installed =
            Some(InstalledNetwork { table: table.clone(), inputs, rules, rule_count, state: state.clone() });
        if checks_all {
            // Only now that our rules keep strangers out.
            links::pass_iptables(table.settings, true)?;
        }
        Ok(state)
    }

    fn set_up_links(&self, table: &NetworkTable, subnet: Ipv4Net) -> io::Result<KernelState> {
        links::load_bridge_filter()?;
        let others = table.machines.iter().filter(|machine| machine.subnet != subnet);
        let peers: Vec<_> = others
            .map(|it| TunnelPeer { public_key: it.key, endpoint: it.endpoint, subnet: it.subnet })
            .collect();
        let config = TunnelConfig { private_key: self.key.clone(), port: table.settings.port, peers };
        let tunnel = match config.peers.is_empty() {
            true => self.tunnel.remove().map(|()| None)?,
            false => Some(self.tunnel.ensure(&config).map_err(|error| error.to_string())),
        };
        Ok(KernelState { subnet, mtu: links::set_up(table.settings, subnet, self.own)?, tunnel })
    }

    /// Removes all that a network with these settings has left.
    pub(super) fn remove(&mut self, settings: NetworkSettings) -> io::Result<()> {
        self.installed = None;
        self.tunnel.remove()?;
        if find_program("nft").is_none() || find_program("ip").is_none() {
            return Ok(());
        }
        links::pass_iptables(settings, false)?;
        links::remove_bridge()?;
        run("nft", &["-f", "-"], rules::DELETION).map(drop)
    }
}

fn replace_rules(mut rules: Ruleset, settings: NetworkSettings) -> io::Result<Ruleset> {
    run("nft", &["-f", "-"], &rules.transaction(None))?;
    netfilter::forget_udp_flows(None, |called, backend| {
        settings.services().contains(called.ip()) && !rules.has_udp_target(called, backend)
    })?;
    Ok(rules)
}

fn change_rules(before: &Ruleset, mut rules: Ruleset) -> io::Result<Ruleset> {
    let transaction = rules.transaction(Some(before));
    if !transaction.is_empty() {
        run("nft", &["-f", "-"], &transaction)?;
    }
    let addresses = rules.lost_udp_backends(before);
    if let Some(first) = addresses.first() {
        // The kernel walks its table for each request, so several addresses share one. A direct port has any address.
        let only = (addresses.len() == 1 && !first.is_unspecified()).then_some(*first);
        netfilter::forget_udp_flows(only, |called, backend| {
            called != backend
                && before.has_udp_target(called, backend)
                && !rules.has_udp_target(called, backend)
        })?;
    }
    Ok(rules)
}
