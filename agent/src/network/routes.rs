//! The routes of the machine that are not the cluster network's, and whether they take its traffic. All calls block.

use std::net::{Ipv4Addr, UdpSocket};

use rustix::net::netdevice::name_to_index;
use spec::wire::network::{Ipv4Net, NetworkTable, machine_address};
use system::netlink::{self, find};

use super::{BRIDGE, TUNNEL};
use crate::host::programs::run;

/// Routes that an agent reports from the main table, and from the others, so that those of a router fit a message.
const ROUTES_MAX: usize = 1000;
/// Routes of other tables that are tried in one check.
const TRIED_MAX: usize = 8;
/// The size of `rtmsg` in `linux/rtnetlink.h`.
const HEADER_BYTES: usize = 12;

/// The destinations of routes.
#[derive(Clone, Debug, Default)]
pub(super) struct ForeignRoutes {
    /// Those of the main table, without default routes.
    pub(super) main: Vec<Ipv4Net>,
    /// Those of other tables, as VPNs have them. A rule may put such a table first, and then even its default route beats ours.
    other: Vec<Ipv4Net>,
}

impl ForeignRoutes {
    pub(super) fn read() -> Self {
        let index = |name| name_to_index(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?, name).ok();
        let own: Vec<_> = [BRIDGE, TUNNEL].into_iter().filter_map(index).map(u32::to_ne_bytes).collect();
        let mut routes = Self::default();
        let mut header = [0; HEADER_BYTES];
        header[0] = libc::AF_INET as u8;
        let _counts_as_none =
            netlink::request(None, libc::RTM_GETROUTE, libc::NLM_F_DUMP, &header, |route| {
                let Some((&[_, prefix, _, _, table, _, _, kind, ..], attributes)) =
                    route.split_first_chunk::<HEADER_BYTES>()
                else {
                    return;
                };
                let address: [u8; 4] = find(attributes, libc::RTA_DST)
                    .and_then(|bytes| bytes.try_into().ok())
                    .unwrap_or_default();
                let is_own =
                    find(attributes, libc::RTA_OIF).is_some_and(|found| own.iter().any(|own| own == found));
                let Ok(destination) = Ipv4Net::new(address.into(), prefix) else { return };
                let list = match table {
                    _ if is_own || kind == libc::RTN_THROW => return,
                    libc::RT_TABLE_LOCAL => return,
                    libc::RT_TABLE_MAIN if is_default(&destination) => return,
                    libc::RT_TABLE_MAIN => &mut routes.main,
                    _ => &mut routes.other,
                };
                list.extend((list.len() < ROUTES_MAX).then_some(destination));
            });
        routes
    }

    /// Returns the networks that a new pool must avoid.
    pub(super) fn networks(&self) -> Vec<Ipv4Net> {
        self.main.iter().chain(&self.other).filter(|route| !is_default(route)).copied().collect()
    }

    /// Says which route of another table takes traffic of the cluster network. The kernel is asked, since rules decide that.
    pub(super) fn diversion(&self, table: &NetworkTable) -> Option<String> {
        let pool = table.settings.pool;
        let subnets = table.machines.iter().map(|machine| machine.subnet).chain([table.settings.services()]);
        // A machine's own address is in the local table, which comes first.
        let used = subnets.map(|subnet| Ipv4Addr::from_bits(machine_address(subnet).to_bits() + 1));
        let used = used.chain(table.containers.keys().copied());
        let overlapping = self.other.iter().filter(|route| table.settings.overlap(&[**route]).is_some());
        let (route, _) = overlapping
            .filter_map(|route| Some((route, used.clone().find(|address| route.contains(address))?)))
            .take(TRIED_MAX)
            .find(|(_, address)| {
                let chosen = run("ip", &["route", "get", &address.to_string()], "").unwrap_or_default();
                !chosen.split_whitespace().any(|word| [BRIDGE, TUNNEL].contains(&word))
            })?;
        Some(format!(
            "a route to {route} in another routing table, as VPNs have them, takes the traffic for the pool {pool}: enable the \
             network with another pool, or put the main table first with `ip rule add to {pool} lookup main priority 1`"
        ))
    }
}

/// VPNs write their default route as two halves.
fn is_default(route: &Ipv4Net) -> bool {
    route.prefix_len() <= 1
}
