//! The rows of the routing table.

use std::collections::BTreeMap;
use std::mem::take;
use std::net::{IpAddr, SocketAddr};

use routes::{
    BackendTask, FrontProxies, HttpRoute, PemCertificate, PortRoute, RoutingTable, WeightedBackend,
};
use serde::{Deserialize, Serialize};

use crate::table::Row;

/// A source, the position of one of its routes, and a fact about that route.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteRow(Box<str>, usize, Fact);

/// `join` relies on the order: a route follows its tasks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Fact {
    Backend(Box<ListedBackend>),
    Alive(SocketAddr),
    Http(Box<HttpRoute>),
    Port(Box<PortRoute>),
    Certificate(String, Box<PemCertificate>),
    Challenge(String, String),
    Front(FrontProxies),
    Page(String, String),
    Withdrawn(IpAddr),
    Door(SocketAddr),
}

/// A [`WeightedBackend`] with its task, which agents of 0.7 ignore.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct ListedBackend {
    address: SocketAddr,
    weight: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    task: Option<BackendTask>,
}

fn listed(backends: Vec<WeightedBackend>, tasks: &BTreeMap<SocketAddr, BackendTask>) -> Vec<ListedBackend> {
    let with_task = |WeightedBackend { address, weight }| ListedBackend {
        address,
        weight,
        task: tasks.get(&address).cloned(),
    };
    backends.into_iter().map(with_task).collect()
}

impl RouteRow {
    /// Returns the address of the task, if the row lists one as a backend.
    pub fn backend(&self) -> Option<SocketAddr> {
        if let Fact::Backend(backend) = &self.2 { Some(backend.address) } else { None }
    }
}

impl Row for RouteRow {
    type Whole = RoutingTable;

    fn split(source: &str, part: RoutingTable) -> Vec<Self> {
        let http = |mut route: HttpRoute| {
            let backends = listed(take(&mut route.backends), &take(&mut route.tasks));
            (backends, route.alive.take(), Fact::Http(route.into()))
        };
        let port = |mut route: PortRoute| {
            let backends = listed(take(&mut route.backends), &BTreeMap::new());
            (backends, route.alive.take(), Fact::Port(route.into()))
        };
        let routes = part.routes.into_iter().map(http).chain(part.ports.into_iter().map(port));
        let mut rows = Vec::new();
        for (position, (backends, alive, route)) in routes.enumerate() {
            let alive = alive.unwrap_or_else(|| backends.iter().map(|backend| backend.address).collect());
            let tasks = backends
                .into_iter()
                .map(Box::new)
                .map(Fact::Backend)
                .chain(alive.into_iter().map(Fact::Alive));
            rows.extend(tasks.chain([route]).map(|fact| Self(source.into(), position, fact)));
        }
        rows.extend(part.pages.into_iter().map(|(key, html)| Self(source.into(), 0, Fact::Page(key, html))));
        let certificates =
            part.certificates.into_iter().map(|(name, pem)| Fact::Certificate(name, pem.into()));
        let challenges = part.challenges.into_iter().map(|(token, answer)| Fact::Challenge(token, answer));
        let front = (!part.front.is_empty()).then_some(Fact::Front(part.front));
        let own = front.into_iter().chain(part.withdrawn.into_iter().map(Fact::Withdrawn));
        let own = own.chain(part.doors.into_iter().map(Fact::Door));
        rows.extend(certificates.chain(challenges).chain(own).map(|fact| Self(source.into(), 0, fact)));
        rows
    }

    fn join<'a>(rows: impl Iterator<Item = &'a Self>) -> RoutingTable {
        let mut table = RoutingTable::default();
        let mut backends = Vec::new();
        let mut tasks = BTreeMap::new();
        let mut alive = Vec::new();
        for Self(_, _, fact) in rows {
            match fact.clone() {
                Fact::Backend(backend) => {
                    let ListedBackend { address, weight, task } = *backend;
                    backends.push(WeightedBackend { address, weight });
                    tasks.extend(task.map(|task| (address, task)));
                }
                Fact::Alive(address) => alive.push(address),
                Fact::Page(key, html) => _ = table.pages.insert(key, html),
                Fact::Http(route) => {
                    let alive = unless_backends(take(&mut alive), &backends);
                    let (backends, tasks) = (take(&mut backends), take(&mut tasks));
                    table.routes.push(HttpRoute { backends, tasks, alive, ..*route });
                }
                Fact::Port(route) => {
                    let alive = unless_backends(take(&mut alive), &backends);
                    table.ports.push(PortRoute { backends: take(&mut backends), alive, ..*route });
                }
                Fact::Withdrawn(ip) => table.withdrawn.push(ip),
                Fact::Door(address) => table.doors.push(address),
                Fact::Front(front) => table.front = front,
                Fact::Certificate(name, pem) => _ = table.certificates.entry(name).or_insert(*pem),
                Fact::Challenge(token, answer) => _ = table.challenges.insert(token, answer),
            }
        }
        table
    }
}

fn unless_backends(alive: Vec<SocketAddr>, backends: &[WeightedBackend]) -> Option<Vec<SocketAddr>> {
    alive.iter().ne(backends.iter().map(|backend| &backend.address)).then_some(alive)
}
