//! I50: no address or subnet is given twice. I51: a backend that is replaced is not killed while a connected ingress lists it.
//! I61: an ingress that is up to date closes exactly the routes of the apps that are under maintenance.
//! I62: no ingress gives the host of the API to an app, or serves an app that was deployed behind a Traefik.
//! I52: the sum of the updates that an agent has got is the table that is derived from the whole state.
//!
//! The state, the control loop, the leader's feed and the agents' replicas are the product's. They run on one state, with slow
//! and broken sessions, agents of 0.4, silent and lost machines, and changes of the leader.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use base::ids::{AgentId, GroupId};
use base::time::Timestamp;
use feed::{NetworkRow, Replica, RouteRow};
use master::table_feed::{FeedInput, Subscriber, TableFeed};
use planner::control::{ControlLoop, ControlSettings, NextAction};
use routes::{IngressReport, ListenAddress, ListenerKind, PemCertificate, RoutingTable, WeightedBackend};
use serde_json::json;
use spec::policy::Policy;
use spec::validation::features::Features;
use spec::wire::network::{NetworkReport, NetworkSettings, NetworkTable};
use spec::wire::{AgentInfo, MasterMessage, TaskState};
use state::testing::cluster::{TestState, id, info};
use state::{
    AccessCommand, CertificateCommand, CertificateSource, Command, CommandEntry, Condition, Deploy, Goal,
    GroupPolicy, NetworkCommand, Presence, RoutingScope, ServerCertificate, State, Task,
};

/// Together they take less than the 30 s after which a backend is killed whatever ingresses say.
const STEPS: usize = 64;
const STEP_MILLIS: u64 = 250;
const MACHINES: usize = 3;
const APPS: [&str; 4] = ["/a/web", "/a/old/web", "/a/db", "/b/web"];
const HOSTS: [&str; 2] = ["one.test", "two.test"];

/// The invariant that is broken, and how.
type Checked = Result<(), (&'static str, String)>;

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Checked {
    let cluster = TestState::new(0);
    let mut history = TableHistory {
        rng: fastrand::Rng::with_seed(seed),
        scope: if seed.is_multiple_of(3) { RoutingScope::WithLocalhost } else { RoutingScope::Declared },
        control: ControlLoop::new(&cluster.state, ControlSettings::default()),
        cluster,
        feed: TableFeed::default(),
        sessions: Vec::new(),
    };
    (0..MACHINES).for_each(|machine| history.register(machine, None));
    history.change_leader();
    history.enable_network();
    (0..STEPS).try_for_each(|_| history.step())
}

struct TableHistory {
    rng: fastrand::Rng,
    scope: RoutingScope,
    cluster: TestState,
    control: ControlLoop,
    feed: TableFeed,
    /// One for each table of each machine.
    sessions: Vec<TableSession>,
}

#[derive(Default)]
pub(crate) struct TableSession {
    subscriber: Subscriber,
    /// The state of the last round in which the session could take an update.
    expected: Option<Arc<State>>,
    checked_index: u64,
    replicas: (Replica<NetworkRow>, Replica<RouteRow>),
    network: Option<NetworkTable>,
    routes: RoutingTable,
}

impl TableHistory {
    fn step(&mut self) -> Checked {
        self.cluster.advance(STEP_MILLIS);
        self.disturb();
        self.run_tasks();
        if self.rng.u8(..4) > 0 {
            self.run_feed()?;
        }
        for session in self.sessions.iter_mut().filter(|_| self.rng.u8(..4) == 0) {
            let expected = session.expected.clone();
            let received = session.receive(self.scope);
            expected.map_or(Ok(()), |state| check_maintenance(&session.routes, &state))?;
            received.map_err(|text| ("I52", text))?;
            if session.routes.routes.iter().any(|route| route.hosts == ["admin.test"]) {
                return Err(("I62", "an ingress serves admin.test".to_owned()));
            }
            if let [api, others @ ..] = &session.routes.routes[..]
                && api.app == state::API_ROUTE
                && let Some(other) = others.iter().find(|other| other.hosts == api.hosts)
            {
                return Err(("I62", format!("{} has the host of the API", other.app)));
            }
        }
        self.run_control_loop()
    }

    fn apply(&mut self, command: Command) {
        let at = Timestamp::from_millis(self.cluster.at);
        let entry = CommandEntry { at, seed: self.rng.u64(..), commands: vec![command] };
        let (_, applied) = self.cluster.state.apply(self.cluster.state.index + 1, entry);
        self.control.on_applied(&applied);
    }

    fn disturb(&mut self) {
        let machine = self.rng.usize(..MACHINES);
        let agent = self.cluster.agent(machine);
        let app = APPS[self.rng.usize(..APPS.len())];
        match self.rng.u32(..100) {
            0..16 => self.deploy(app),
            16..18 => {
                let change = Deploy { remove: vec![id(app)], force: true, ..self.cluster.change(Vec::new()) };
                self.apply(Command::Deploy(change));
            }
            18..24 => {
                let withdrawn = !self.cluster.state.agents[&agent].names_withdrawn;
                self.apply(Command::WithdrawNames { agents: vec![agent], withdrawn });
            }
            24 => self.apply(Command::MarkAgentLost { id: agent }),
            25..32 => self.register(machine, Some(agent)),
            32..34 => {
                let policy = Policy { reachable_from: Some(vec!["/b".to_owned()]), ..Policy::default() };
                let policy = self.rng.bool().then(|| GroupPolicy { policy, ..GroupPolicy::default() });
                let group = GroupId::parse("/a").expect("a path");
                self.apply(Command::Access(AccessCommand::SetPolicy { group, policy }));
            }
            34..37 => self.store_certificate(),
            37..40 => {
                let number = self.rng.usize(..self.sessions.len());
                self.sessions[number] = self.connect(number);
            }
            56..59 => {
                let mut settings = state::IngressSettings::default();
                settings.front.trusted.extend(routes::parse_network(&format!("10.1.0.{machine}")));
                settings.api_host = self.rng.bool().then(|| HOSTS[0].to_owned());
                self.apply(Command::Certificates(CertificateCommand::SetIngress(settings)));
            }
            70..76 => {
                let id = GroupId::parse([app, "/a"][self.rng.usize(..2)]).expect("a path");
                let page = state::IngressPage { html: Some(app.to_owned()), allow: Vec::new() };
                let page = self.rng.bool().then(|| page.into());
                self.apply(Command::SetIngressPage { id, kind: routes::PageKind::Maintenance, page });
            }
            90..93 => self.toggle_traefik(),
            40 => self.change_leader(),
            41 => self.apply(Command::Network(NetworkCommand::Disable)),
            42..46 => self.enable_network(),
            46..56 => {
                // As if hundreds of addresses had come and gone, so that the next one is searched from the start again.
                if let Some(network) = self.cluster.state.network.as_mut().map(Arc::make_mut) {
                    network.last_address = network.settings.services().broadcast();
                }
            }
            _ => {}
        }
    }

    fn register(&mut self, machine: usize, id: Option<AgentId>) {
        let ip = IpAddr::from([10, 0, 0, 1 + machine as u8]);
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let info = AgentInfo { ip, hostname: ip.to_string(), version, ..info(10_000) };
        self.apply(Command::RegisterAgent { id, info });
    }

    fn enable_network(&mut self) {
        let settings =
            NetworkSettings { pool: "10.208.0.0/20".parse().expect("a range"), port: self.rng.u16(1..3) };
        self.apply(Command::Network(NetworkCommand::Enable(settings)));
    }

    /// The apps compete for a few hosts, ports and names.
    fn deploy(&mut self, app: &str) {
        let rng = &mut self.rng;
        let labels = json!({"VIP_0": format!("/s{}:80", rng.u8(..3))});
        let mut document = json!({"id": app, "cmd": format!("serve {}", rng.u8(..3)), "instances": rng.u32(1..5), "cpus": 0.1,
            "mem": 32, "taskKillDelaySeconds": 0, "upgradeStrategy": {"minHealthySeconds": 0}});
        if rng.u8(..3) > 0 {
            let label = ["GANTRY_REPLICAS", "GANTRY_SEGMENTS", "GANTRY_DIRECT_PORTS", "GANTRY_ALIASES"]
                [rng.usize(..4)];
            document["networks"] =
                json!([{"mode": "container", "name": "gantry", "labels": {label: "true"}}]);
            let mapping = json!({"containerPort": 80, "protocol": "udp,tcp", "labels": labels});
            document["container"] =
                json!({"type": "DOCKER", "docker": {"image": "web"}, "portMappings": [mapping]});
        } else {
            document["portDefinitions"] = json!([{"port": 0, "labels": labels}]);
        }
        let host = HOSTS[rng.usize(..HOSTS.len())];
        match rng.u8(..4) {
            0 => {
                document["routes"] = json!([{"host": host, "path": app, "forwardAuth": {"url": "http://db/"}}, {"tcpPort": rng.u16(7000..7009)}])
            }
            1 => document["routes"] = json!([{"tcpPort": rng.u16(7000..7009), "publish": "all"}]),
            _ => document["labels"] = json!({"HAPROXY_GROUP": "external", "HAPROXY_0_VHOST": host}),
        }
        let app = spec::app::create(&document, &Features::default()).expect("a valid definition");
        let change = Deploy { force: true, ..self.cluster.change(vec![app]) };
        self.apply(Command::Deploy(change));
    }

    /// Deploys a Traefik with an app behind it, or removes the Traefik alone.
    fn toggle_traefik(&mut self) {
        let app = |path| {
            let document = json!({"id": path, "cmd": "serve", "instances": 0, "portDefinitions": [{"port": 0}],
                "labels": {"traefik.http.routers.a.rule": "Host(`admin.test`)"}});
            spec::app::create(&document, &Features::default()).expect("a valid definition")
        };
        let (put, remove) = match self.cluster.state.app(&id("/c/traefik")) {
            None => (vec![app("/c/admin"), app("/c/traefik")], Vec::new()),
            Some(_) => (Vec::new(), vec![id("/c/traefik")]),
        };
        let change = Deploy { remove, force: true, ..self.cluster.change(put) };
        self.apply(Command::Deploy(change));
    }

    fn store_certificate(&mut self) {
        let now = Timestamp::from_millis(self.cluster.at);
        let certificate = ServerCertificate {
            source: CertificateSource::Local,
            chain: self.cluster.at.to_string(),
            sealed_key: Vec::new(),
            obtained_at: now,
            expires_at: now.plus_seconds(3600),
        };
        let host = HOSTS[self.rng.usize(..HOSTS.len())].into();
        self.apply(Command::Certificates(CertificateCommand::Store { host, certificate }));
    }

    fn change_leader(&mut self) {
        self.feed = TableFeed::default();
        self.control = ControlLoop::new(&self.cluster.state, ControlSettings::default());
        self.sessions = (0..2 * MACHINES).map(|number| self.connect(number)).collect();
    }

    fn connect(&mut self, number: usize) -> TableSession {
        let mut subscriber = Subscriber::default();
        subscriber.takes_differences = self.rng.u8(..4) > 0;
        if number < MACHINES {
            let key = Some([number as u8; 32]);
            subscriber.network =
                Some(Arc::new(NetworkReport { key, is_ready: true, ..NetworkReport::default() }));
        } else {
            let listeners = vec![ListenAddress { kind: ListenerKind::Tcp, address: ([0; 4], 7000).into() }];
            let is_on_demand = number == MACHINES;
            subscriber.ingress =
                Some(Arc::new(IngressReport { is_on_demand, listeners, ..IngressReport::default() }));
        }
        TableSession { subscriber, ..TableSession::default() }
    }

    /// Has agents report that tasks have started or ended.
    fn run_tasks(&mut self) {
        for task in self.cluster.state.tasks.clone().values() {
            if self.cluster.state.agents[&task.agent].presence == Presence::Lost || self.rng.u8(..3) == 0 {
                continue;
            }
            let mut report = self.cluster.task_report(&task.id, task.seq + 1, TaskState::Running);
            if is_killed(task) {
                report.state = TaskState::Killed;
            } else if task.goal != Goal::Running || task.condition == Condition::Running {
                continue;
            } else if task.app.cluster_network().is_some() {
                report
                    .addresses
                    .extend(task.addresses.first().copied().or_else(|| self.free_address(&task.agent)));
            }
            self.apply(Command::Report { agent: task.agent.clone(), complete: false, reports: vec![report] });
        }
    }

    /// Like Docker, it gives out the address of a container whose end is not reported yet.
    fn free_address(&self, agent: &AgentId) -> Option<IpAddr> {
        let state = &self.cluster.state;
        let mut all = state.network.as_ref()?.members.get(agent)?.subnet.hosts().skip(1).map(IpAddr::V4);
        all.find(|address| {
            state.tasks_on(agent).all(|task| is_killed(task) || !task.addresses.contains(address))
        })
    }

    fn run_feed(&mut self) -> Checked {
        let state = Arc::new(self.cluster.state.clone());
        let sessions = self.sessions.iter().map(|session| session.subscriber.clone());
        let mut subscribers: Vec<_> =
            (0..).map(|number| self.cluster.agent(number % MACHINES)).zip(sessions).collect();
        let round = self.feed.round(&FeedInput {
            state: state.clone(),
            subscribers: &subscribers,
            scope: self.scope,
            is_network_on_demand: false,
            certify: &|table| certify(table, &state),
            has_key: true,
        });
        for ((session, updates), (_, before)) in
            self.sessions.iter_mut().zip(round.updates).zip(&mut subscribers)
        {
            session.subscriber.send(updates);
            if before.next_message().is_none() {
                session.expected = Some(state.clone());
            }
        }
        self.control.on_ingress_backends(Arc::new(round.backends));
        let Some(command) = round.command else {
            let keys = state.agents.keys().cloned().zip((0..).map(|number| [number; 32]));
            let missed = state.network_update(&keys.collect());
            return missed
                .map_or(Ok(()), |update| Err(("I50", format!("the leader does not propose {update:?}"))));
        };
        // A proposal may be lost, or be applied twice.
        (0..self.rng.u8(..3)).for_each(|_| self.apply(command.clone()));
        let Some(network) = &self.cluster.state.network else { return Ok(()) };
        let subnets = network.members.values().map(|member| member.subnet.network());
        let mut given = BTreeSet::<Ipv4Addr>::new();
        match network
            .addresses
            .values()
            .map(|assigned| assigned.address)
            .chain(subnets)
            .find(|address| !given.insert(*address))
        {
            Some(address) => Err(("I50", format!("{address} is given twice"))),
            None => Ok(()),
        }
    }

    fn run_control_loop(&mut self) -> Checked {
        let before = self.cluster.state.clone();
        let next = self.control.decide(&before, Timestamp::from_millis(self.cluster.at), self.rng.u64(..));
        for request in self.control.take_pre_pulls() {
            self.control.on_pre_pull_answer(&request, Ok(()));
        }
        let NextAction::Propose(commands) = next else { return Ok(()) };
        for command in commands {
            self.apply(command);
            self.control.on_outcome(true);
        }
        let state = &self.cluster.state;
        let replaced =
            before.tasks.values().filter(|task| task.kill_delayed && state.app_of(&task.id).is_some());
        for task in replaced.filter(|task| state.tasks.get(&task.id).is_some_and(|now| is_killed(now))) {
            let machine = state.agents[&task.agent].info.ip;
            let is_task = |backend: &SocketAddr| {
                task.addresses.contains(&backend.ip())
                    || backend.ip() == machine && task.host_ports.contains(&backend.port())
            };
            if let Some(backend) =
                self.sessions.iter().flat_map(|session| session.routes.backends()).find(is_task)
            {
                return Err(("I51", format!("{} is killed while an ingress lists {backend}", task.id)));
            }
        }
        Ok(())
    }
}

fn check_maintenance(table: &RoutingTable, state: &State) -> Checked {
    let is_closed = |app: &str| state.ingress_pages.keys().any(|(id, _)| id.contains(app));
    let wrong = table.routes.iter().find(|route| route.maintenance.is_some() != is_closed(&route.app));
    wrong.map_or(Ok(()), |route| {
        Err(("I61", format!("an ingress is wrong about the maintenance of {}", route.app)))
    })
}

impl TableSession {
    /// Returns the session of an ingress that takes differences.
    pub(crate) fn of_ingress() -> Self {
        let mut subscriber = Subscriber::default();
        subscriber.takes_differences = true;
        subscriber.ingress = Some(Arc::default());
        Self { subscriber, ..Self::default() }
    }

    /// Has the feed bring the session up to date, and compares its table with that of the whole state.
    pub(crate) fn follow(
        &mut self,
        feed: &mut TableFeed,
        state: &Arc<State>,
        agent: AgentId,
    ) -> Result<(), String> {
        let round = feed.round(&FeedInput {
            state: state.clone(),
            subscribers: &[(agent, self.subscriber.clone())],
            scope: RoutingScope::Declared,
            is_network_on_demand: false,
            certify: &|table| certify(table, state),
            has_key: true,
        });
        round.updates.into_iter().for_each(|updates| self.subscriber.send(updates));
        self.expected = Some(state.clone());
        self.receive(RoutingScope::Declared)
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
        table.front = own.front;
        if report.is_on_demand {
            table.front = Default::default();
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
        match (message, self.subscriber.takes_differences) {
            (MasterMessage::Network(part), true) => {
                self.network = self.replicas.0.receive(part)?.unwrap_or_default().whole()
            }
            (MasterMessage::Routes(part), true) => {
                self.routes = self.replicas.1.receive(part)?.unwrap_or_default().whole()
            }
            (MasterMessage::Network(part), false) => self.network = serde_json::from_slice(&part.json)?,
            (MasterMessage::Routes(part), false) => self.routes = serde_json::from_slice(&part.json)?,
            _ => {}
        }
        if let (MasterMessage::Routes(part), Some(report)) = (message, &mut self.subscriber.ingress) {
            Arc::make_mut(report).version = part.version;
        }
        Ok(())
    }
}

fn is_killed(task: &Task) -> bool {
    task.goal != Goal::Running && !task.kill_delayed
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

fn sort_tasks(backends: &mut [WeightedBackend], alive: &mut Option<Vec<SocketAddr>>) {
    backends.sort();
    if let Some(alive) = alive {
        alive.sort();
        alive.dedup();
    }
    alive.take_if(|alive| alive.iter().eq(backends.iter().map(|backend| &backend.address)));
}

/// Sorts the lists whose order has no meaning.
fn sorted_network(mut table: NetworkTable) -> NetworkTable {
    table.machines.sort();
    table.apps.iter_mut().for_each(|app| app.backends.sort());
    table.services.sort_by_key(|service| service.address);
    for service in &mut table.services {
        service.tcp.values_mut().chain(service.udp.values_mut()).for_each(|backends| backends.sort());
    }
    table.direct_ports.retain(|direct| !direct.backends.is_empty());
    table.direct_ports.sort_by_key(|direct| direct.port);
    table.direct_ports.iter_mut().for_each(|direct| direct.backends.sort());
    table
}
