//! The rows of the network table. They are ordered by address, so that an agent can read only what a change concerns.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use spec::wire::network::{
    AppAddress, DirectPort, Ipv4Net, NetworkContainer, NetworkMachine, NetworkSettings, NetworkTable,
    ServiceAddress,
};
use uuid::Uuid;

use crate::table::{CLUSTER_SOURCE, Row, Table};

/// The address of the rows about the cluster and its machines.
const MACHINES: Ipv4Addr = Ipv4Addr::UNSPECIFIED;
/// Former primaries travel as the backends of this direct port. Agents of 0.5 ignore it, but could not read a new kind of fact.
const DEPOSED: u16 = 0;

/// The network table. It is empty while the network is not enabled.
pub type NetworkRows = Table<NetworkRow>;

/// An address, a fact about it, and the source of that fact.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NetworkRow(Ipv4Addr, Fact, Box<str>);

/// `join` relies on the order: the settings come first, and backends follow their app or service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Fact {
    /// The lower bound of a range; in no table.
    First,
    Settings {
        cluster: Uuid,
        settings: NetworkSettings,
        has_domains: bool,
    },
    Machine(Box<NetworkMachine>),
    Away(Ipv4Net),
    Lost(Ipv4Net),
    Awaited(SocketAddrV4),
    Container(Box<NetworkContainer>),
    /// With its position among the apps of its source.
    App(usize, Box<AppAddress>),
    Backend(Ipv4Addr),
    Service(String),
    Tcp(u16, SocketAddrV4),
    Udp(u16, SocketAddrV4),
    Direct {
        port: u16,
        is_udp: bool,
        backend: SocketAddrV4,
    },
}

impl NetworkRow {
    /// Returns the address of the container, the app or the service that the row is about.
    pub fn address(&self) -> Option<Ipv4Addr> {
        (self.0 != MACHINES).then_some(self.0)
    }

    /// Whether the row says which names exist.
    pub fn defines_names(&self) -> bool {
        matches!(self.1, Fact::Settings { .. } | Fact::App(..) | Fact::Service(_))
    }
}

impl NetworkRows {
    /// Returns the table with only those containers, apps and services that are in these ranges. Those of containers may overlap.
    pub fn excerpt(&self, ranges: impl IntoIterator<Item = Ipv4Net>) -> Option<NetworkTable> {
        let rows = [MACHINES.into()].into_iter().chain(ranges).flat_map(|range: Ipv4Net| {
            let first = Arc::new(NetworkRow(range.network(), Fact::First, Box::default()));
            self.0.range(first..).take_while(move |row| row.0 <= range.broadcast())
        });
        NetworkRow::join(rows.map(Arc::as_ref))
    }
}

impl Row for NetworkRow {
    type Whole = Option<NetworkTable>;

    fn split(source: &str, part: Self::Whole) -> Vec<Self> {
        let Some(table) = part else { return Vec::new() };
        let mut rows = Vec::new();
        let mut add = |address, fact| rows.push(Self(address, fact, source.into()));
        if source == CLUSTER_SOURCE {
            let NetworkTable { cluster, settings, has_domains, .. } = table;
            add(MACHINES, Fact::Settings { cluster, settings, has_domains });
        }
        table.machines.into_iter().for_each(|machine| add(MACHINES, Fact::Machine(machine.into())));
        table.away.into_iter().for_each(|subnet| add(MACHINES, Fact::Away(subnet)));
        table.lost.into_iter().for_each(|range| add(MACHINES, Fact::Lost(range)));
        table.awaited.into_iter().for_each(|task| add(MACHINES, Fact::Awaited(task)));
        for backend in table.deposed {
            add(MACHINES, Fact::Direct { port: DEPOSED, is_udp: false, backend });
        }
        for DirectPort { port, is_udp, backends } in table.direct_ports {
            backends.into_iter().for_each(|backend| add(MACHINES, Fact::Direct { port, is_udp, backend }));
        }
        for (address, container) in table.containers {
            add(address, Fact::Container(container.into()));
        }
        for (position, mut app) in table.apps.into_iter().enumerate() {
            app.backends.drain(..).for_each(|backend| add(app.address, Fact::Backend(backend)));
            add(app.address, Fact::App(position, app.into()));
        }
        for ServiceAddress { address, name, tcp, udp } in table.services {
            add(address, Fact::Service(name));
            for (port, backends) in tcp {
                backends.into_iter().for_each(|backend| add(address, Fact::Tcp(port, backend)));
            }
            for (port, backends) in udp {
                backends.into_iter().for_each(|backend| add(address, Fact::Udp(port, backend)));
            }
        }
        rows
    }

    fn join<'a>(mut rows: impl Iterator<Item = &'a Self>) -> Self::Whole {
        let Fact::Settings { cluster, settings, has_domains } = rows.next()?.1 else { return None };
        let mut table = NetworkTable { has_domains, ..NetworkTable::new(cluster, settings) };
        let mut apps = Vec::new();
        let mut direct = BTreeMap::<_, Vec<_>>::new();
        for Self(address, fact, source) in rows {
            match fact.clone() {
                Fact::First | Fact::Settings { .. } => {}
                Fact::Machine(machine) => table.machines.push(*machine),
                Fact::Away(subnet) => _ = table.away.insert(subnet),
                Fact::Lost(range) => _ = table.lost.insert(range),
                Fact::Awaited(task) => _ = table.awaited.insert(task),
                Fact::Container(container) => _ = table.containers.insert(*address, *container),
                // Of two apps with the same name, the one that is nearer to the top-level group has it.
                Fact::App(position, app) => apps.push(((source.matches('/').count(), source, position), app)),
                Fact::Backend(backend) => apps.last_mut()?.1.backends.push(backend),
                // Several apps may share a service.
                Fact::Service(_) if table.services.last().is_some_and(|last| last.address == *address) => {}
                Fact::Service(name) => table.services.push(ServiceAddress::new(*address, name)),
                Fact::Tcp(port, to) => table.services.last_mut()?.tcp.entry(port).or_default().push(to),
                Fact::Udp(port, to) => table.services.last_mut()?.udp.entry(port).or_default().push(to),
                Fact::Direct { port: DEPOSED, backend, .. } => _ = table.deposed.insert(backend),
                Fact::Direct { port, is_udp, backend } => {
                    direct.entry((port, is_udp)).or_default().push(backend)
                }
            }
        }
        apps.sort();
        table.apps.extend(apps.into_iter().map(|(_, app)| *app));
        let direct =
            direct.into_iter().map(|((port, is_udp), backends)| DirectPort { port, is_udp, backends });
        table.direct_ports.extend(direct);
        Some(table)
    }
}
