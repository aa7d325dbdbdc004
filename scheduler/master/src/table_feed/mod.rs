//! The leader's feed of tables: an agent gets a snapshot when it connects or has fallen behind, and then differences. Pure.
//!
//! Each round derives the rows of the apps and runs that have changed. `publisher` keeps the versions of one table, and `backends`
//! knows which tasks ingresses still use. `releases` frees the addresses of those that have ended.
//! `agent_sessions::feed_driver` runs the rounds, and so does the simulator.
//!
//! A table is a set of rows, such as one backend or one container. The feed compares the state with that of its last round,
//! skipping what both share (`derived/table_changes.rs`), and derives the rows of only the apps and runs that differ. An agent
//! gets a snapshot when it connects or is more than 64 versions behind, and otherwise the removed and added rows. If it can't
//! read an update, it keeps its table and reconnects. Ingresses get a change first, and the other agents 200 at a time. An
//! ingress process gets whole tables from its agent.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod backends;
mod publisher;
mod releases;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, AppId, Owner};
use feed::{CLUSTER_SOURCE, FirewallRow, NetworkRow};
use planner::control::IngressBackends;
use routes::{IngressReport, RoutingTable};
use spec::wire::MasterMessage;
use spec::wire::network::{DEFAULT_POOLS, DEFAULT_TUNNEL_PORT, NetworkReport, NetworkSettings, NetworkTable};
use state::{Command, KillReason, MachineCommand, NetworkCommand, RoutingScope, State, TableChanges};

use backends::RouteVersions;
use publisher::{Delivery, Publisher};
use releases::{BackendReleases, Followers};

type NetworkReports = BTreeMap<AgentId, Arc<NetworkReport>>;

/// A session's part in the feed. An agent subscribes to a table with its first report on it.
#[derive(Clone, Debug, Default)]
pub struct Subscriber {
    /// Whether the agent knows the firewall's table, which then comes with that of the network.
    pub has_firewall: bool,
    /// The last report on its ingress.
    pub ingress: Option<Arc<IngressReport>>,
    /// The last report on its part in the cluster network.
    pub network: Option<Arc<NetworkReport>>,
    routes_sent: Delivery,
    network_sent: Delivery,
    firewall_sent: Delivery,
}

/// The updates of one round for one session.
#[derive(Debug)]
pub struct TableUpdates {
    routes: Option<Delivery>,
    network: Option<Delivery>,
    firewall: Option<Delivery>,
}

impl TableUpdates {
    pub(crate) fn is_empty(&self) -> bool {
        self.routes.is_none() && self.network.is_none() && self.firewall.is_none()
    }
}

impl Subscriber {
    /// Begins to send updates.
    pub fn send(&mut self, updates: TableUpdates) {
        if let Some(update) = updates.routes {
            self.routes_sent = update;
        }
        if let Some(update) = updates.network {
            self.network_sent = update;
        }
        if let Some(update) = updates.firewall {
            self.firewall_sent = update;
        }
    }

    pub(crate) fn has_message(&self) -> bool {
        self.routes_sent.has_part() || self.network_sent.has_part() || self.firewall_sent.has_part()
    }

    /// Takes the next part of an update.
    pub fn next_message(&mut self) -> Option<MasterMessage> {
        let of_firewall = self.firewall_sent.next_part().map(MasterMessage::Firewall);
        of_firewall
            .or_else(|| self.network_sent.next_part().map(MasterMessage::Network))
            .or_else(|| self.routes_sent.next_part().map(MasterMessage::Routes))
    }
}

/// What a round reads.
pub struct FeedInput<'a> {
    /// The latest state.
    pub state: Arc<State>,
    /// The sessions.
    pub subscribers: &'a [(AgentId, Subscriber)],
    /// Which routes exist.
    pub scope: RoutingScope,
    /// Whether the network is enabled as soon as an app needs it.
    pub is_network_on_demand: bool,
    /// Adds certificates and challenges to the routes of an app.
    pub certify: &'a dyn Fn(&mut RoutingTable),
    /// Whether `certify` has the cluster's key, which may come later than the state.
    pub has_key: bool,
}

/// The result of a round.
#[derive(Debug, Default)]
pub struct FeedRound {
    /// For each session, in their order.
    pub updates: Vec<TableUpdates>,
    /// The backends that ingresses use.
    pub backends: IngressBackends,
    /// A change of the network to propose.
    pub command: Option<Command>,
    /// A release of former backends to propose. No table waits for it.
    pub release: Option<Command>,
    /// The reports of the agents that run an ingress, or should.
    pub(crate) ingresses: BTreeMap<AgentId, Arc<IngressReport>>,
    /// The last log index whose routes all whole ingresses have.
    pub(crate) ingress_index: Option<u64>,
    pub(crate) network_reports: Arc<NetworkReports>,
}

/// The tables, and what they were derived from.
#[derive(Default)]
pub struct TableFeed {
    state: Arc<State>,
    had_key: bool,
    network_reports: Arc<NetworkReports>,
    /// Whether the last round had a command, which may have failed.
    had_command: bool,
    /// Whether a machine is absent, whose rows then depend on its tasks.
    has_lost_machine: bool,
    /// The apps that use the network namespace of another.
    guests: BTreeSet<AppId>,
    network: Publisher<NetworkRow>,
    firewall: Publisher<FirewallRow>,
    routes: RouteVersions,
    /// For agents without an ingress of their own: only the published ports, and so no keys.
    ports: RouteVersions,
    releases: BackendReleases,
}

impl TableFeed {
    /// Brings the tables up to date.
    pub fn round(&mut self, input: &FeedInput<'_>) -> FeedRound {
        let mut round = FeedRound::default();
        let publishes = input.state.publishes_ports();
        for (agent, subscriber) in input.subscribers {
            let ingress = subscriber.ingress.as_ref().filter(|report| publishes || !report.is_idle());
            round.ingresses.extend(ingress.map(|report| (agent.clone(), report.clone())));
        }
        let reports = input.subscribers.iter().filter_map(|(agent, it)| Some((agent, it.network.as_ref()?)));
        let mut is_due = self.had_command || self.had_key != input.has_key;
        if reports.clone().ne(self.network_reports.iter()) {
            let reports =
                Arc::new(NetworkReports::from_iter(reports.map(|(agent, it)| (agent.clone(), it.clone()))));
            is_due |= reports != self.network_reports;
            self.network_reports = reports;
        }
        if is_due || self.state.index != input.state.index {
            let changes = self.derive(input, is_due);
            round.command = self.next_command(input, &changes);
            self.had_command = round.command.is_some();
        }
        round.network_reports = self.network_reports.clone();
        round.updates = input.subscribers.iter().map(|(_, subscriber)| self.updates(subscriber)).collect();
        let (on_demand, own): (Vec<_>, Vec<_>) =
            round.ingresses.values().map(Arc::as_ref).partition(|report| report.is_on_demand);
        // An ingress serves on with its last table while its agent restarts, or looks for a new leader.
        let mut expected = input.state.ingress_agents().filter(|agent| !agent.names_withdrawn);
        let is_any_awaited = expected.any(|agent| !round.ingresses.contains_key(&agent.id));
        round.ingress_index = self.routes.confirm(&own, is_any_awaited, &mut round.backends.draining);
        let ports_index = self.ports.confirm(&on_demand, false, &mut round.backends.draining);
        let mut followers =
            Followers { sessions: BTreeMap::new(), indexes: [round.ingress_index, ports_index] };
        for (agent, subscriber) in input.subscribers {
            let report = followers.sessions.entry(agent).or_default();
            *report = report.or(subscriber.ingress.as_deref());
        }
        let release = self.releases.next(&input.state, &followers);
        round.release = release.map(MachineCommand::ReleaseBackends).map(Command::Machine);
        if is_any_awaited || !round.ingresses.is_empty() {
            round.backends.listed = self.routes.listed.clone();
        }
        round
    }

    /// `is_due`: something outside of the state has changed.
    fn derive(&mut self, input: &FeedInput<'_>, is_due: bool) -> TableChanges {
        let state = &input.state;
        let mut changes = state.table_changes(&self.state, input.scope);
        changes.concerns_addresses |= is_due;
        changes.concerns_machines |= is_due;
        changes.concerns_firewall |= self.firewall.version == 0;
        if self.had_key != input.has_key || self.state.trust.authority != state.trust.authority {
            changes.owners.extend(state.routes(input.scope).map(|route| Owner::App(route.app)));
        }
        for owner in &changes.owners {
            let source = owner.to_string();
            self.network.set(&source, state.network_table_of(owner));
            let Owner::App(app) = owner else { continue };
            match state.app(app).and_then(|entry| entry.app.namespace_owner()) {
                Some(_) => self.guests.insert(app.clone()),
                None => self.guests.remove(app),
            };
            let is_trusted = |host: &str| state.certificates.is_trusted(host);
            let mut table = state.routing_table_of(state.routes_of(app, input.scope), &is_trusted);
            (input.certify)(&mut table);
            let ports = table.ports.iter().filter(|port| port.is_published).cloned().collect();
            self.ports.publisher.set(&source, RoutingTable { ports, ..RoutingTable::default() });
            self.routes.publisher.set(&source, table);
        }
        let mut own = state.cluster_routes();
        if let (Some(api), Some(authority)) = (own.routes.first_mut(), &state.trust.authority) {
            api.backend_ca = Some(identity::key_file::to_pem("CERTIFICATE", &authority.certificate));
        }
        (input.certify)(&mut own);
        self.routes.publisher.set(CLUSTER_SOURCE, own);
        if changes.concerns_machines || self.has_lost_machine && !changes.owners.is_empty() {
            let machines = state.network_machines().map(|table| with_unready(table, &self.network_reports));
            self.has_lost_machine = machines.as_ref().is_some_and(|table| !table.lost.is_empty());
            self.network.set(CLUSTER_SOURCE, machines);
        }
        if self.state.ingress_pages != state.ingress_pages {
            self.routes.publisher.set("pages", state.page_table());
        }
        if changes.concerns_firewall {
            self.firewall.set(CLUSTER_SOURCE, state.firewall_table());
        }
        self.firewall.publish();
        self.network.publish();
        self.routes.publish(state.index);
        self.ports.publish(state.index);
        self.state = state.clone();
        self.had_key = input.has_key;
        changes
    }

    fn next_command(&self, input: &FeedInput<'_>, changes: &TableChanges) -> Option<Command> {
        let (state, reports) = (&input.state, &self.network_reports);
        if reports.is_empty() {
            return None;
        }
        if state.network.is_none() {
            let mut all =
                DEFAULT_POOLS.into_iter().map(|pool| NetworkSettings { pool, port: DEFAULT_TUNNEL_PORT });
            let is_free = |pool: &NetworkSettings| {
                reports.values().all(|report| pool.overlap(&report.routes).is_none())
            };
            let is_needed = input.is_network_on_demand
                && (changes.owners.iter().any(|owner| state.is_network_needed_by(owner))
                    || changes.concerns_machines && state.needs_network());
            // If none is free, the agent says why.
            let settings = is_needed.then(|| all.clone().find(is_free).or_else(|| all.next()))?;
            return settings.map(NetworkCommand::Enable).map(Command::Network);
        }
        let keys = reports.iter().filter_map(|(agent, report)| Some((agent.clone(), report.key?)));
        if changes.concerns_addresses
            && let Some(update) = state.network_update(&keys.collect())
        {
            return Some(Command::Network(NetworkCommand::Update(update)));
        }
        let tasks = state.stranded_tasks_of(self.guests.iter());
        (!tasks.is_empty()).then_some(Command::KillTasks { tasks, wipe: false, reason: KillReason::Outdated })
    }

    fn updates(&mut self, subscriber: &Subscriber) -> TableUpdates {
        let Subscriber { ingress, network, routes_sent, network_sent, .. } = subscriber;
        let has_firewall = subscriber.has_firewall && network.is_some();
        let firewall = has_firewall.then(|| self.firewall.update(&subscriber.firewall_sent)).flatten();
        let routes = ingress.as_ref().and_then(|report| {
            let table = if report.is_on_demand { &mut self.ports } else { &mut self.routes };
            table.publisher.update(routes_sent)
        });
        let network = network.as_ref().and_then(|_| self.network.update(network_sent));
        TableUpdates { routes, network, firewall }
    }
}

/// A machine that is not set up says why itself, and the others would only guess.
fn with_unready(mut table: NetworkTable, reports: &NetworkReports) -> NetworkTable {
    let unready: BTreeSet<_> =
        reports.values().filter(|report| !report.is_ready).filter_map(|report| report.key).collect();
    table.away.extend(
        table.machines.iter().filter(|machine| unready.contains(&machine.key)).map(|machine| machine.subnet),
    );
    table
}
