//! Derives from the state who reaches the ports that nobody has published.

use spec::wire::firewall::{FirewallTable, Opening};
use spec::wire::is_public_ip;

use crate::State;

impl State {
    /// Returns the table that name servers and agents follow. There is none while a master of 0.7 may come back, so an upgrade
    /// closes ports only when exceptions can be stored.
    pub fn firewall_table(&self) -> Option<FirewallTable> {
        if !self.feature_level().reads_newest() {
            return None;
        }

        let agents = self.agents.values().filter(|agent| !self.is_revoked(&agent.info));
        let of_masters =
            self.masters.values().flat_map(|master| [master.info.rpc.ip(), master.info.dns.ip()]);
        let addresses = agents.flat_map(|agent| agent.info.addresses()).chain(of_masters);
        let mut table = FirewallTable {
            machines: addresses.filter(|ip| is_public_ip(*ip) && !ip.is_unspecified()).collect(),
            openings: self.access.openings.iter().copied().collect(),
            name_servers: self.masters.values().map(|master| master.info.dns).collect(),
        };
        // Some pools are no private range.
        table
            .openings
            .extend(self.network.iter().map(|network| Opening::Network(network.settings.pool.into())));
        Some(table)
    }
}
