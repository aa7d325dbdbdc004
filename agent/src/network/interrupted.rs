//! Follows the connections that were open to a machine when it fell silent. If it has rebooted, it is back before the masters give it
//! up, and nothing tells a client that waits that its task is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

use feed::NetworkRows;
use spec::wire::network::{Ipv4Net, NetworkTable, machine_address};

use super::netfilter;
use super::resets::Ends;

/// Rounds of pings for which a machine is followed once it is back. Its agent has reported its tasks long before.
const ROUNDS_MAX: u32 = 60;

/// The connections to service addresses, by the subnet of their backend's machine.
#[derive(Default)]
pub(super) struct Interrupted(BTreeMap<Ipv4Net, MachineFlows>);

#[derive(Default)]
struct MachineFlows {
    backends: BTreeMap<Ends, SocketAddrV4>,
    rounds_back: u32,
}

impl Interrupted {
    /// Asks the kernel for the connections to the machines with these addresses, which blocks.
    pub(super) fn read(table: &NetworkTable, silent: &BTreeSet<Ipv4Addr>) -> io::Result<Self> {
        let machines =
            Vec::from_iter(table.machines.iter().filter(|it| silent.contains(&machine_address(it.subnet))));
        let mut found = Self::default();
        netfilter::each_flow(libc::IPPROTO_TCP, None, |_, [caller, called, backend]| {
            let machine = machines
                .iter()
                .find(|it| it.subnet.contains(backend.ip()) || it.endpoint.ip() == *backend.ip());
            if let Some(machine) = machine.filter(|_| table.settings.services().contains(called.ip())) {
                found.0.entry(machine.subnet).or_default().backends.insert([caller, called], backend);
            }
        })?;
        Ok(found)
    }

    pub(super) fn add(&mut self, newer: Self) {
        self.0.extend(newer.0);
    }

    /// Returns the connections whose backends have left the table, although the masters hear their machine. Called once a round.
    pub(super) fn take_stale(
        &mut self,
        rows: &NetworkRows,
        silent: &BTreeSet<Ipv4Addr>,
    ) -> Option<BTreeSet<Ends>> {
        self.0.first_key_value()?;
        let away = rows.excerpt([])?.away;
        self.0.keys().find(|subnet| !away.contains(subnet))?;
        let table = rows.whole()?;
        let containers = table.apps.iter().flat_map(|app| &app.backends).collect::<BTreeSet<_>>();
        let ports =
            table.services.iter().flat_map(|service| service.tcp.values().flatten()).collect::<BTreeSet<_>>();
        let mut stale = BTreeSet::new();
        for (subnet, flows) in self.0.iter_mut().filter(|(subnet, _)| !away.contains(subnet)) {
            let gone = flows.backends.extract_if(.., |_, backend| {
                !containers.contains(backend.ip()) && !ports.contains(&*backend)
            });
            stale.extend(gone.map(|(ends, _)| ends));
            flows.rounds_back += u32::from(!silent.contains(&machine_address(*subnet)));
        }
        self.0.retain(|_, flows| !flows.backends.is_empty() && flows.rounds_back < ROUNDS_MAX);
        (!stale.is_empty()).then_some(stale)
    }
}
