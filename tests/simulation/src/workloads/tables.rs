//! I50: no address or subnet is given twice. I51: a backend that is replaced is not killed while a connected ingress lists it.
//! I61: an ingress that is up to date closes exactly the routes of the apps that are under maintenance.
//! I62: no ingress gives the host of the API to an app, or serves an app that was deployed behind a Traefik.
//! I52: the sum of the updates that an agent has got is the table that is derived from the whole state.
//! I92: an agent that is up to date lets in exactly the networks and ports that an administrator has listed.
//! I74: no route, address or name of an app with `primaryCheck` leads to more than one task. `checks` has the names.
//!
//! The leader's feed and the agents' replicas are the product's. Sessions are slow, break, or are those of agents of 0.4.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use base::ids::AgentId;
use feed::{FirewallRow, NetworkRow, Replica, RouteRow};
use master::table_feed::{FeedInput, Subscriber, TableFeed};
use routes::{IngressReport, ListenAddress, ListenerKind, PemCertificate, RoutingTable, WeightedBackend};
use spec::wire::MasterMessage;
use spec::wire::firewall::FirewallTable;
use spec::wire::network::{NetworkReport, NetworkTable};
use state::{Agent, Goal, Presence, RoutingScope, State, Task};

use super::{Checked, World, require, sites};
use crate::queue::Millis;

/// After 30 s a backend is killed whatever ingresses say, and a jump of the leader's clock may shorten that.
const PROMISED_DELAY_MILLIS: Millis = 10_000;

/// The tables that one master sends in one term.
#[derive(Default)]
pub(super) struct TableLeader {
    feed: TableFeed,
    /// By the agent, and whether it is for the table of routes.
    sessions: BTreeMap<(AgentId, bool), TableSession>,
    /// The state of the last turn.
    state: Arc<State>,
}

#[derive(Default)]
struct TableSession {
    subscriber: Subscriber,
    /// The state of the last round in which the session could take an update.
    expected: Option<Arc<State>>,
    checked_index: u64,
    replicas: (Replica<NetworkRow>, Replica<RouteRow>),
    network: Option<NetworkTable>,
    routes: RoutingTable,
    firewall_replica: Replica<FirewallRow>,
    firewall: Option<FirewallTable>,
    expected_firewall: Option<FirewallTable>,
}

impl TableLeader {
    /// Takes one tick of this master.
    pub(super) fn take_turn(&mut self, world: &mut World<'_>, master: u64, state: &Arc<State>) -> Checked {
        self.check_kills(state)?;
        self.state = state.clone();
        let scope = match world.cluster.seed.is_multiple_of(3) {
            true => RoutingScope::WithLocalhost,
            false => RoutingScope::Declared,
        };
        self.connect(world);
        if world.rng.u8(..4) > 0 {
            self.run_feed(world, master, scope)?;
        }
        for session in self.sessions.values_mut().filter(|_| world.rng.u8(..4) == 0) {
            let expected = session.expected.clone();
            let received = session.receive(scope);
            if let Some(state) = expected {
                check_maintenance(&session.routes, &state)?;
                session.check_primary(&state)?;
                session.check_firewall()?;
            }
            received.map_err(|text| ("I52", text))?;
            check_hosts(&session.routes)?;
        }
        Ok(())
    }

    /// Breaks a session now and then, and begins the missing ones. Without sites, one ingress follows the other workloads.
    fn connect(&mut self, world: &mut World<'_>) {
        let all = self.state.agents.keys().rev().flat_map(|id| [(id.clone(), true), (id.clone(), false)]);
        let wanted = Vec::from_iter(all.take(if world.has_sites { usize::MAX } else { 1 }));
        self.sessions.retain(|key, _| wanted.contains(key) && world.rng.u8(..200) > 0);
        for (number, (agent, is_ingress)) in wanted.into_iter().enumerate() {
            let mut subscriber = Subscriber::default();
            let is_upgraded = world.rng.u8(..4) > 0;
            if is_ingress {
                let listeners =
                    vec![ListenAddress { kind: ListenerKind::Tcp, address: ([0; 4], 7000).into() }];
                let report =
                    IngressReport { is_on_demand: number == 2, listeners, ..IngressReport::default() };
                subscriber.ingress = Some(Arc::new(report));
            } else {
                let report =
                    NetworkReport { key: Some(key_of(&agent)), is_ready: true, ..NetworkReport::default() };
                subscriber.network = Some(Arc::new(report));
                subscriber.has_firewall = is_upgraded;
            }
            self.sessions
                .entry((agent, is_ingress))
                .or_insert(TableSession { subscriber, ..TableSession::default() });
        }
    }

    fn run_feed(&mut self, world: &mut World<'_>, master: u64, scope: RoutingScope) -> Checked {
        let state = &self.state;
        let mut subscribers = Vec::from_iter(
            self.sessions.iter().map(|((agent, _), session)| (agent.clone(), session.subscriber.clone())),
        );
        // The ingresses that this run leaves out are never behind.
        let mut prompt = Subscriber::default();
        prompt.ingress = Some(Arc::new(IngressReport { version: u64::MAX, ..IngressReport::default() }));
        let left_out = state.agents.keys().filter(|&id| !self.sessions.contains_key(&(id.clone(), true)));
        subscribers.extend(left_out.map(|id| (id.clone(), prompt.clone())));
        let round = self.feed.round(&FeedInput {
            state: state.clone(),
            subscribers: &subscribers,
            scope,
            is_network_on_demand: false,
            certify: &|table| certify(table, state),
            has_key: true,
        });
        for ((session, updates), (_, before)) in
            self.sessions.values_mut().zip(round.updates).zip(&mut subscribers)
        {
            session.subscriber.send(updates);
            // A table gets no update while an earlier one is on its way.
            let waiting = Vec::from_iter(std::iter::from_fn(|| before.next_message()));
            let is_of_firewall = |message: &MasterMessage| matches!(message, MasterMessage::Firewall(_));
            if !waiting.iter().any(is_of_firewall) {
                session.expected_firewall = state.firewall_table();
            }
            if waiting.iter().all(is_of_firewall) {
                session.expected = Some(state.clone());
            }
        }
        let (cluster, copies) = (&mut *world.cluster, world.rng.u8(..3));
        let process = cluster.masters.get_mut(&master).and_then(|master| master.process.as_mut());
        let process = process.expect("it leads");
        process.on_ingress_backends(round.backends);
        if let Some(release) = round.release {
            process.propose_own(release, &mut cluster.bus);
        }
        let Some(command) = round.command else {
            let members = self.sessions.keys().filter(|(_, is_ingress)| !is_ingress);
            let keys = BTreeMap::from_iter(members.map(|(agent, _)| (agent.clone(), key_of(agent))));
            let missed = state.network_update(&keys).filter(|_| !keys.is_empty());
            return require(missed.is_none(), "I50", || format!("the leader does not propose {missed:?}"));
        };
        // A proposal may be lost, or be applied twice.
        (0..copies).for_each(|_| process.propose_own(command.clone(), &mut cluster.bus));
        let Some(network) = &state.network else { return Ok(()) };
        let subnets = network.members.values().map(|member| member.subnet.network());
        let mut all = network.addresses.values().map(|assigned| assigned.address).chain(subnets);
        let mut given = BTreeSet::<Ipv4Addr>::new();
        let twice = all.find(|address| !given.insert(*address));
        require(twice.is_none(), "I50", || format!("{twice:?} is given twice"))
    }

    /// Checks the backends that were replaced in the last turn, and have been killed since. A drain has a deadline of its own, and
    /// a lost agent serves nobody: its loss ends the delay, even if it has returned before this turn.
    fn check_kills(&self, state: &State) -> Checked {
        let is_site = |task: &Task| {
            state.app_of(&task.id).is_some_and(|entry| sites::APPS.contains(&entry.app.id.as_str()))
        };
        let is_killed = |task: &Task| task.goal != Goal::Running && !task.kill_delayed;
        let has_stayed = |agent: &Agent| {
            let before = self.state.agents.get(&agent.id);
            let has_returned = before.is_some_and(|before| before.presence_since < agent.presence_since);
            agent.presence == Presence::NotLost && !has_returned
        };
        for task in self.state.tasks.values().filter(|task| task.kill_delayed && is_site(task)) {
            let is_early = |now: &&Arc<Task>| {
                // If the cluster's time was set back meanwhile, so was the start of the delay.
                let since = task.condition_since.min(now.condition_since);
                is_killed(now) && state.now.millis_since(since) < PROMISED_DELAY_MILLIS
            };
            let (Some(_), Some(agent)) = (
                state.tasks.get(&task.id).filter(is_early),
                state.agents.get(&task.agent).filter(|agent| has_stayed(agent) && !agent.is_draining()),
            ) else {
                continue;
            };
            let is_task = |backend: &SocketAddr| {
                task.addresses.contains(&backend.ip())
                    || backend.ip() == agent.info.ip && task.host_ports.contains(&backend.port())
            };
            let listed = self.sessions.values().flat_map(|session| session.routes.backends()).find(is_task);
            require(listed.is_none(), "I51", || {
                format!("{} is killed while an ingress lists {listed:?}", task.id)
            })?;
        }
        Ok(())
    }
}

fn key_of(agent: &AgentId) -> [u8; 32] {
    let mut key = [0; 32];
    key.iter_mut().zip(agent.as_str().bytes().rev()).for_each(|(byte, own)| *byte = own);
    key
}

fn check_hosts(table: &RoutingTable) -> Checked {
    let is_exposed = table.routes.iter().any(|route| route.hosts == ["admin.test"]);
    require(!is_exposed, "I62", || "an ingress serves admin.test".to_owned())?;
    let Some((api, others)) = table.routes.split_first().filter(|(api, _)| api.app == state::API_ROUTE)
    else {
        return Ok(());
    };
    let other = others.iter().find(|other| other.hosts == api.hosts).map(|other| &other.app);
    require(other.is_none(), "I62", || format!("{other:?} has the host of the API"))
}

fn check_maintenance(table: &RoutingTable, state: &State) -> Checked {
    let is_closed = |app: &str| state.ingress_pages.keys().any(|(id, _)| id.contains(app));
    let wrong = table.routes.iter().find(|route| route.maintenance.is_some() != is_closed(&route.app));
    wrong.map_or(Ok(()), |route| {
        Err(("I61", format!("an ingress is wrong about the maintenance of {}", route.app)))
    })
}

impl TableSession {
    fn check_firewall(&self) -> Checked {
        let expected = self.expected_firewall.clone().filter(|_| self.subscriber.has_firewall);
        compare(&self.firewall, &expected).map_err(|text| ("I92", text))
    }

    fn check_primary(&self, state: &State) -> Checked {
        let app = sites::WITH_PRIMARY;
        let routes = self.routes.routes.iter().filter(|it| it.app == app).map(|it| it.backends.len());
        let ports = self.routes.ports.iter().filter(|it| it.app == app).map(|it| it.backends.len());
        // Several apps may share a service address. I52 shows that agents have the sum of their parts.
        let part = state.network_table_of(&state::testing::cluster::id(app).into());
        let addresses = part.iter().flat_map(|part| {
            let of_services = part.services.iter().flat_map(|it| it.tcp.values().chain(it.udp.values()));
            part.apps.iter().map(|it| it.backends.len()).chain(of_services.map(Vec::len))
        });
        require(routes.chain(ports).chain(addresses).all(|count| count <= 1), "I74", || {
            format!("a table has several primaries of {app}")
        })
    }

    fn receive(&mut self, scope: RoutingScope) -> Result<(), String> {
        while let Some(message) = self.subscriber.next_message() {
            self.read(&message).map_err(|error| format!("an update is unreadable: {error}"))?;
        }
        let Some(state) = self.expected.take().filter(|state| state.index != self.checked_index) else {
            return Ok(());
        };
        self.checked_index = state.index;
        let Some(report) = &self.subscriber.ingress else {
            return compare(
                &self.network.clone().map(sorted_network),
                &state.network_table().map(sorted_network),
            );
        };
        let mut table = state.routing_table(scope, &|_| false);
        let own = state.cluster_routes();
        table.routes.splice(..0, own.routes);
        (table.front, table.withdrawn, table.doors) = (own.front, own.withdrawn, own.doors);
        table.withdrawn.sort();
        table.withdrawn.dedup();
        if report.is_on_demand {
            (table.front, table.withdrawn, table.doors) = Default::default();
            table.routes.clear();
            table.pages.clear();
            table.ports.retain(|port| port.is_published);
        }
        certify(&mut table, &state);
        table.routes.iter_mut().for_each(|route| sort_tasks(&mut route.backends, &mut route.alive));
        table.ports.iter_mut().for_each(|port| sort_tasks(&mut port.backends, &mut port.alive));
        compare(&self.routes, &table)
    }

    /// These tables fit into one part.
    fn read(&mut self, message: &MasterMessage) -> std::io::Result<()> {
        match message {
            MasterMessage::Network(part) => {
                self.network = self.replicas.0.receive(part)?.unwrap_or_default().whole()
            }
            MasterMessage::Routes(part) => {
                self.routes = self.replicas.1.receive(part)?.unwrap_or_default().whole()
            }
            MasterMessage::Firewall(part) => {
                self.firewall = self.firewall_replica.receive(part)?.unwrap_or_default().whole()
            }
            _ => {}
        }
        if let (MasterMessage::Routes(part), Some(report)) = (message, &mut self.subscriber.ingress) {
            Arc::make_mut(report).version = part.version;
        }
        Ok(())
    }
}

/// Adds certificates without their keys.
fn certify(table: &mut RoutingTable, state: &State) {
    for host in table.routes.iter().flat_map(|route| &route.hosts) {
        if let Some(stored) =
            state.certificates.hosts.get(host.as_str()).and_then(|record| record.certificate.as_ref())
        {
            table
                .certificates
                .insert(host.clone(), PemCertificate { chain: stored.chain.clone(), key: String::new() });
        }
    }
}

fn compare<T: PartialEq + std::fmt::Debug>(found: &T, expected: &T) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("an agent has {found:?} and not {expected:?}")) }
}

/// An ingress gets each address once. Simulated masters share theirs, and so may the tasks of a machine and of its replacement.
fn sort_tasks(backends: &mut Vec<WeightedBackend>, alive: &mut Option<Vec<SocketAddr>>) {
    backends.sort();
    backends.dedup();
    if let Some(alive) = alive {
        alive.sort();
        alive.dedup();
    }
    alive.take_if(|alive| alive.iter().eq(backends.iter().map(|backend| &backend.address)));
}

/// Sorts the lists whose order has no meaning. As in [`sort_tasks`], two tasks with one address are one backend.
fn sorted_network(mut table: NetworkTable) -> NetworkTable {
    table.machines.sort();
    table.apps.iter_mut().for_each(|app| app.backends.sort());
    table.services.sort_by_key(|service| service.address);
    table.direct_ports.retain(|direct| !direct.backends.is_empty());
    table.direct_ports.sort_by_key(|direct| direct.port);
    let of_services = table.services.iter_mut().flat_map(|it| it.tcp.values_mut().chain(it.udp.values_mut()));
    for backends in of_services.chain(table.direct_ports.iter_mut().map(|direct| &mut direct.backends)) {
        backends.sort();
        backends.dedup();
    }
    table
}
