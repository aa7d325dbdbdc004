//! The zone: running tasks, masters and agents, and the records that their names have. Pure; the caller
//! reports every task that starts or stops running.
//!
//! Records are not stored. A task is kept once, under its id; a question is parsed into the app, task or port
//! that it names, and answered from those. So a million tasks need a million small entries and not ten
//! million records, adding a task costs the same however large its app is, and a record cannot outlive its
//! task. Cloning is O(1): readers keep their zone while the next one is made.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;
use std::sync::Arc;

use base::ids::{AppId, JobId, TaskId};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RecordType};
use imbl::{OrdMap, OrdSet};
use spec::dns::names::{self, MARATHON};
use spec::wire::firewall::FirewallTable;
use uuid::Uuid;

use crate::wire::answer::{self, NameRecords, Selection, SrvHost, SrvTarget, ZoneAnswer};

mod address_index;
mod hash_index;
mod instances;
mod listing;
mod name_parser;
pub(crate) mod name_slots;
mod runs;
mod task;
mod task_key;
mod task_reader;
#[cfg(test)]
mod tests;

use address_index::AddressIndex;
use hash_index::TaskHashIndex;
use instances::InstanceNames;
pub use listing::{ListedService, list_names};
use name_parser::{NameScope, ParsedName};
use runs::RunAddresses;
pub use spec::dns::{SrvProtocol, TTL_SECONDS, ZonePort, ZoneSettings};
pub use task::{EndpointReadiness, ZoneTask};
use task::{ScopedPort, TaskEntry};
use task_key::TaskKey;
pub(crate) use task_reader::TaskReader;

/// Maximum number of tasks that are examined for one canonical name. These tasks have the same hash, so there is usually only
/// one.
const EQUAL_HASHES_MAX: usize = 1024;

/// The port in `_slave._tcp`: that of Mesos' agents. Gantry's agents listen on none, and clients of Mesos use
/// this record to find the machines.
const AGENT_PORT: u16 = 5051;

/// All names of a cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Zone {
    settings: Arc<ZoneSettings>,
    apex: Name,
    /// The id of the cluster; nil while it is not known.
    cluster: Uuid,
    serial: u32,
    /// The REST address of the leader; `None` while none is known.
    leader: Option<SocketAddr>,
    masters: Arc<[SocketAddr]>,
    /// The addresses at which masters answer DNS, in order, each once.
    name_servers: Arc<[IpAddr]>,
    /// The addresses of the agents that have a name, in order, each once.
    agents: Arc<[IpAddr]>,
    /// The addresses of all agents, also of those that are silent or lost, in order, each once.
    machines: Arc<[IpAddr]>,
    /// Says which clients get no answer. Without it all do.
    firewall: Option<Arc<FirewallTable>>,
    /// The addresses of the agents by their host names, which lie outside of the zone.
    machine_names: Arc<HashMap<String, IpAddr>>,
    /// The tasks by [`EndpointReadiness`], each in one of the maps, so that a shared name finds those that it contains
    /// without reading others.
    tasks: [OrdMap<TaskKey, Arc<TaskEntry>>; EndpointReadiness::ALL.len()],
    /// Derived: tasks by the hash in their canonical name.
    hashes: TaskHashIndex,
    /// Derived: apps by the addresses of their tasks.
    addresses: AddressIndex,
    /// Derived: apps with a task, by the keys of their names ([`index_key`]).
    apps: OrdMap<Arc<str>, OrdSet<AppId>>,
    /// The tasks of runs, which are in none of the other maps.
    runs: RunAddresses,
    /// The instances of apps that have numbers.
    instances: InstanceNames,
}

impl Zone {
    /// Returns an empty zone. If DNS cannot represent its domain (see [`is_valid_domain`]), it answers no
    /// query of a client: its apex is then `invalid`, which RFC 2606 reserves.
    pub fn new(settings: ZoneSettings) -> Self {
        let apex = fqdn(&settings.domain).filter(|_| is_valid_domain(&settings.domain));
        let apex = apex.unwrap_or_else(|| fqdn("invalid").expect("a constant"));
        Self {
            settings: Arc::new(settings),
            apex,
            cluster: Uuid::nil(),
            serial: 0,
            leader: None,
            masters: Arc::new([]),
            name_servers: Arc::new([]),
            agents: Arc::new([]),
            machines: Arc::new([]),
            firewall: None,
            machine_names: Arc::default(),
            tasks: Default::default(),
            hashes: TaskHashIndex::default(),
            addresses: AddressIndex::default(),
            apps: OrdMap::new(),
            runs: RunAddresses::default(),
            instances: InstanceNames::default(),
        }
    }

    /// Returns the settings of the zone.
    pub fn settings(&self) -> &ZoneSettings {
        &self.settings
    }

    /// Returns the number of tasks that have names.
    pub fn len(&self) -> usize {
        self.tasks.iter().map(OrdMap::len).sum::<usize>() + self.runs.len()
    }

    /// Whether no task has a name.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a running task, or replaces its earlier entry.
    pub fn put(&mut self, task: ZoneTask) {
        let Some(app) = task.id.app().cloned() else { return self.runs.put(task) };
        let (key, readiness) = (TaskKey::new(&app, &task.id), task.readiness);
        // A task that is being ended nearly always has an entry, which saves hashing its id and searching the index.
        let ending = (readiness == EndpointReadiness::Terminating).then(|| self.take(&key)).flatten();
        let hash = ending.as_ref().map_or_else(|| names::task_hash(&task.id), |entry| entry.hash);
        // A task that the index did not have is in none of the maps.
        let earlier = ending.or_else(|| if self.hashes.put(hash, &task.id) { None } else { self.take(&key) });
        if earlier.is_none() && !self.hashes.has_app(&app) {
            for name in index_keys(&app) {
                self.apps.entry(name).or_default().insert(app.clone());
            }
            self.hashes.put_app(&app);
        }
        let (digest, entry) = (hash_index::digest(&app), TaskEntry::new(app, task, hash));
        let before = earlier.as_ref().map_or(&[][..], |earlier| earlier.addresses_in(NameScope::Task));
        if before != entry.addresses_in(NameScope::Task) {
            self.addresses.remove(digest, before);
            self.addresses.put(digest, entry.addresses_in(NameScope::Task));
        }
        self.tasks[readiness as usize].insert(key, Arc::new(entry));
    }

    /// Removes a task from its map; its names stay in the derived ones.
    fn take(&mut self, key: &TaskKey) -> Option<Arc<TaskEntry>> {
        // The map of ready tasks is the first, and by far the largest.
        self.tasks.iter_mut().rfind(|tasks| tasks.contains_key(key))?.remove(key)
    }

    fn task(&self, id: &TaskId) -> Option<&Arc<TaskEntry>> {
        let key = TaskKey::new(id.app()?, id);
        self.tasks.iter().find_map(|tasks| tasks.get(&key))
    }

    /// Removes a task that no longer runs.
    pub fn remove(&mut self, id: &TaskId) {
        let Some(app) = id.app() else { return self.runs.remove(id) };
        let Some(entry) = self.take(&TaskKey::new(app, id)) else { return };
        self.hashes.remove(entry.hash, id);
        self.addresses.remove(hash_index::digest(app), entry.addresses_in(NameScope::Task));
        if self.has_no_task_of(app) {
            self.hashes.remove_app(app);
            for key in index_keys(app) {
                let Some(apps) = self.apps.get_mut(&key) else {
                    continue;
                };
                apps.remove(app);
                if apps.is_empty() {
                    self.apps.remove(&key);
                }
            }
        }
    }

    /// Sets the addresses of an instance of a job, which its name has: `worker-2` of `prod.report` is
    /// `worker-2.report.prod.metronome.mesos`. They may be known before `task` runs. `None` removes them, unless the
    /// instance has another task by now.
    pub fn set_instance(
        &mut self,
        job: &JobId,
        instance: &str,
        task: &TaskId,
        addresses: Option<Vec<IpAddr>>,
    ) {
        self.runs.instances.set(&format!("{job}.{instance}"), task, addresses);
    }

    /// Sets the addresses of an instance of an indexed app, as [`Self::set_instance`] does for jobs. The name of instance 2 of
    /// `/shop/web` is `2.web.shop.marathon.instance.mesos`.
    pub fn set_app_instance(
        &mut self,
        app: &AppId,
        index: u32,
        task: &TaskId,
        addresses: Option<Vec<IpAddr>>,
    ) {
        let name = format!("{index}.{}", names::unique_name(app));
        self.instances.set(&names::reversed_labels(&name), task, addresses);
    }

    /// Sets the REST addresses of the leader, if one is known, and of all masters (`leader`, `master`, `master0`, ...). A leader
    /// at an unspecified address (0.0.0.0) has no record: no client can reach it.
    pub fn set_masters(&mut self, leader: Option<SocketAddr>, masters: Vec<SocketAddr>) {
        self.leader = leader;
        self.masters = masters.into();
    }

    /// Sets the addresses at which masters answer DNS (`ns1`), which may differ from those of REST.
    pub fn set_name_servers(&mut self, masters: impl IntoIterator<Item = IpAddr>) {
        self.name_servers = in_order(masters);
    }

    /// Sets the addresses of the agents that have a name (`slave`).
    pub fn set_agents(&mut self, agents: impl IntoIterator<Item = IpAddr>) {
        self.agents = in_order(agents);
    }

    /// Sets the addresses of all agents, also of those that are silent or lost.
    pub fn set_machines(&mut self, agents: impl IntoIterator<Item = IpAddr>) {
        self.machines = in_order(agents);
    }

    /// Sets who is an outsider.
    pub fn set_firewall(&mut self, table: Option<FirewallTable>) {
        self.firewall = table.map(Arc::new);
    }

    /// Whether a client gets no answer at all, since the names would tell it where tasks listen.
    pub(crate) fn is_closed_to(&self, client: IpAddr) -> bool {
        self.firewall.as_ref().is_some_and(|table| table.is_outsider(client))
    }

    /// Sets the host names of agents. Of several agents with one name, the last counts.
    pub fn set_machine_names<'a>(&mut self, agents: impl IntoIterator<Item = (&'a str, IpAddr)>) {
        let named = agents.into_iter().filter(|(name, _)| name.parse::<IpAddr>().is_err());
        self.machine_names = Arc::new(named.map(|(name, ip)| (machine_key(name), ip)).collect());
    }

    /// Whether masters may know the answer to a question of this kind, although its name is outside of the zone.
    pub(crate) fn may_answer_outside(kind: RecordType) -> bool {
        kind == RecordType::PTR || kind.is_ip_addr()
    }

    /// Answers such a question: for the name of a task's address, or for the address of an agent's host name, which the API gives to
    /// clients as the `host` of a task. `None` if the cluster doesn't know the name.
    pub(crate) fn lookup_outside(&self, name: &Name, kind: RecordType) -> Option<ZoneAnswer> {
        if kind == RecordType::PTR {
            return self.lookup_address(name);
        }
        let ip = *self.machine_names.get(&machine_key(&name.to_ascii()))?;
        let selection = Selection { seed: 0, chosen: 0, bytes: usize::from(u16::MAX) };
        Some(NameRecords::addresses([ip]).answer(name, kind, self.settings.ttl, selection))
    }

    /// Whether an agent or a master has this address.
    pub fn has_machine(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.machines.binary_search(&ip).is_ok() || self.masters.iter().any(|master| master.ip() == ip)
    }

    /// Sets the id of the cluster. Agents of other clusters get no answers.
    pub fn set_cluster(&mut self, cluster: Uuid) {
        self.cluster = cluster;
    }

    /// Whether this is a name of the leader, and none is known. Any address could be wrong, and the answer that there is none
    /// would be final for programs. So they get SERVFAIL, and ask again.
    pub(crate) fn awaits_leader(&self, name: &Name) -> bool {
        use ParsedName::{Framework, FrameworkService, Leader, LeaderService};
        let is_of_leader = |text: String| {
            let parsed = name_parser::parse_name(&text);
            matches!(parsed, Leader | LeaderService | Framework | FrameworkService(_))
        };
        self.leader.is_none() && name_parser::labels_below_apex(name, &self.apex).is_some_and(is_of_leader)
    }

    /// Returns the id of the cluster; nil while it is not known.
    pub(crate) fn cluster(&self) -> Uuid {
        self.cluster
    }

    /// Sets the serial of the SOA record: the log index of the zone, so that it is the same on every master.
    pub fn set_serial(&mut self, serial: u32) {
        self.serial = serial;
    }

    /// Returns the serial of the SOA record.
    pub fn serial(&self) -> u32 {
        self.serial
    }

    /// Whether the name is in this zone, even if it does not exist.
    pub fn contains(&self, name: &Name) -> bool {
        self.apex.zone_of(name)
    }

    /// Answers a question about a name in the zone, with as many records as the largest message has space
    /// for. `seed` orders the records, and selects among those of a very large app.
    pub fn lookup(&self, name: &Name, kind: RecordType, seed: u64) -> ZoneAnswer {
        self.lookup_within(name, kind, seed, usize::from(u16::MAX))
    }

    /// Answers a question with a message of at most `bytes`: other records than could fit into it are not
    /// made.
    pub fn lookup_within(&self, name: &Name, kind: RecordType, seed: u64, bytes: usize) -> ZoneAnswer {
        self.select(name, kind, Selection { seed, chosen: 0, bytes })
    }

    /// Answers a question with the records of a selection.
    pub(crate) fn select(&self, name: &Name, kind: RecordType, selection: Selection) -> ZoneAnswer {
        let Some(text) = name_parser::labels_below_apex(name, &self.apex) else {
            return ZoneAnswer::code(ResponseCode::Refused);
        };
        if self.awaits_leader(name) {
            return ZoneAnswer::code(ResponseCode::ServFail);
        }
        let parsed = name_parser::parse_name(&text);
        let mut answer = match (&parsed, kind) {
            (ParsedName::Apex, RecordType::SOA) => ZoneAnswer::of(vec![self.soa(self.settings.ttl)]),
            (ParsedName::Apex, RecordType::NS) => {
                answer::name_servers(&self.apex, self.name_servers.to_vec(), self.settings.ttl)
            }
            _ => match self.records_of(&parsed, selection) {
                Some(data) => data.answer(name, kind, self.settings.ttl, selection),
                None => ZoneAnswer::code(ResponseCode::NXDomain),
            },
        };
        if answer.answers.is_empty() {
            answer.authority.push(self.soa(self.settings.negative_ttl));
        }
        answer
    }

    /// Answers a question for the name of an address (PTR), such as `7.1.0.9.in-addr.arpa`. The name is that
    /// of the app whose tasks are there. `None` if that is no app or several: the resolvers of the network
    /// may know the machine. Loopback addresses are different machines to different clients.
    pub fn lookup_address(&self, name: &Name) -> Option<ZoneAnswer> {
        let address = name.parse_arpa_name().ok()?;
        let is_whole = address.prefix_len() == address.max_prefix_len();
        let ip = Some(address.addr()).filter(|ip| is_whole && !ip.is_loopback())?;
        let app = self.hashes.app_of(self.addresses.only_app_at(ip)?)?;
        let ZoneSettings { domain, ttl, .. } = &*self.settings;
        let host = names::host_names(app).next()?;
        Some(answer::pointer(name, fqdn(&format!("{host}.{MARATHON}.{domain}"))?, *ttl))
    }

    /// Returns the records of a name; `None` when the name does not exist. A name with others below it exists
    /// and has no records (RFC 8020), and so does the service name of an app without ports.
    fn records_of(&self, parsed: &ParsedName<'_>, selection: Selection) -> Option<NameRecords> {
        let leader_service = |host| {
            let target = |leader: SocketAddr| self.service_target(host, leader.port(), vec![leader.ip()]);
            NameRecords::services(self.leader_address().map(target), 0)
        };
        let found = match *parsed {
            ParsedName::Apex | ParsedName::EmptyNonTerminal => NameRecords::default(),
            ParsedName::Leader | ParsedName::Framework => {
                NameRecords::addresses(self.leader_address().map(|leader| leader.ip()))
            }
            ParsedName::Masters => NameRecords::addresses(self.all_masters()),
            ParsedName::NameServer => NameRecords::addresses(self.name_servers.iter().copied()),
            ParsedName::Master(number) => NameRecords::addresses([*self.all_masters().get(number)?]),
            ParsedName::Agents => NameRecords::addresses(self.some_agents(selection)),
            ParsedName::AgentService => {
                let agents: Vec<IpAddr> = self.some_agents(selection).collect();
                let target = || self.service_target("slave", AGENT_PORT, agents);
                NameRecords::services((!self.agents.is_empty()).then(target), 0)
            }
            ParsedName::LeaderService => leader_service("leader"),
            ParsedName::FrameworkService(framework) => leader_service(framework),
            ParsedName::Host(scope, host) => return self.host_records(scope, host, selection),
            ParsedName::Run(name) => NameRecords::addresses(self.runs.lookup(name)?),
            ParsedName::Instance(name) => return self.instance_records(name),
            ParsedName::Service { scope, protocol, port, label } => {
                return self.service_records(scope, protocol, port, label, selection);
            }
            ParsedName::AboveServices(scope, name) => {
                return self.has_names_below(scope, name).then(NameRecords::default);
            }
            ParsedName::Unknown => return None,
        };
        Some(found)
    }

    /// Returns the records of an instance of an app. While the instance runs, they are those of the other names of its task.
    fn instance_records(&self, name: &str) -> Option<NameRecords> {
        let path = names::reversed_labels(name);
        let Some((task, addresses)) = self.instances.get(&path) else {
            return self.instances.has_names_below(&path).then(NameRecords::default);
        };
        let entry = self.task(task);
        let addresses = entry.map_or(&addresses[..], |entry| entry.addresses_in(NameScope::Task));
        Some(NameRecords::addresses(addresses.iter().copied()))
    }

    fn host_records(&self, scope: NameScope, host: &str, selection: Selection) -> Option<NameRecords> {
        let has_canonical = scope != NameScope::App;
        let mut tasks = Vec::new();
        if has_canonical {
            tasks.extend(self.tasks_by_canonical_name(host));
        }
        // The name of a task leads to that task alone. An id can be chosen so that an app has it as well: `/s1/ubjua/web` is
        // `web-ubjua-s1`.
        if tasks.is_empty() {
            // Tasks with the same addresses have the same records, so one of them is enough.
            let mut seen = HashSet::new();
            tasks = self.tasks_by_name(scope, host, selection, |task| seen.insert(task.addresses_in(scope)));
        }
        if tasks.is_empty() {
            let is_above =
                self.has_names_below(scope, host) || has_canonical && self.has_canonical_below(host);
            return is_above.then(NameRecords::default);
        }
        Some(NameRecords::addresses(tasks.iter().flat_map(|entry| entry.addresses_in(scope)).copied()))
    }

    fn service_records(
        &self,
        scope: NameScope,
        protocol: SrvProtocol,
        port: Option<&str>,
        label: &str,
        selection: Selection,
    ) -> Option<NameRecords> {
        let tasks = self.tasks_by_name(scope, label, selection, |_| true);
        if tasks.is_empty() {
            return None;
        }
        let ports = |task: &TaskEntry| task.service_ports(scope, protocol, port);
        let found = tasks.iter().flat_map(|task| ports(task).into_iter().map(move |port| (*task, port)));
        let mut found: Vec<(&Arc<TaskEntry>, ScopedPort)> = found.take(selection.candidates_max()).collect();
        if port.is_some() && found.is_empty() {
            // A port name that no task has does not exist; the service name of an app without ports does.
            return None;
        }
        let left_out = selection.choose_services(&mut found);
        Some(NameRecords::services(self.srv_targets(found, label), left_out))
    }

    /// Returns the targets of SRV records for these ports of tasks.
    fn srv_targets(
        &self,
        ports: Vec<(&Arc<TaskEntry>, ScopedPort)>,
        label: &str,
    ) -> impl Iterator<Item = SrvTarget> {
        // A task may have a thousand ports and has at most two hosts, whose names take longer to make than a record.
        let mut hosts = HashMap::new();
        ports.into_iter().filter_map(move |(task, port)| {
            let host = hosts.entry((Arc::as_ptr(task), port.scope));
            let host = host.or_insert_with(|| self.task_host(task, port.scope, label).map(Arc::new));
            Some(SrvTarget { port: port.number, host: host.clone()? })
        })
    }

    /// Returns the host that SRV records of a task lead to. It has the canonical name of the task, which begins like the
    /// requested label.
    fn task_host(&self, task: &TaskEntry, scope: NameScope, label: &str) -> Option<SrvHost> {
        let agent_label = if scope == NameScope::Agent { ".slave" } else { "" };
        let name_of = |host: String| {
            let canonical = names::canonical_name(&host, &task.hash, &names::agent_suffix(&task.agent));
            fqdn(&format!("{canonical}.{MARATHON}{agent_label}.{}", self.settings.domain))
        };
        let requested = names::host_names(&task.app).find(|host| names::service_label(host) == label);
        // A unique name may differ from both host names, and DNS cannot represent the canonical name if the dotted name is
        // long. Then the target begins with the dashed name.
        let name = requested.and_then(name_of);
        let name = name.or_else(|| names::host_names(&task.app).next().and_then(name_of))?;
        Some(SrvHost { name, addresses: task.addresses_in(scope).to_vec() })
    }

    /// Returns the target of an SRV record: a name directly below the domain.
    fn service_target(&self, host: &str, port: u16, addresses: Vec<IpAddr>) -> SrvTarget {
        let host = SrvHost { name: answer::subdomain(&self.apex, &[host]), addresses };
        SrvTarget { port, host: Arc::new(host) }
    }

    /// Returns the tasks that the names of the apps with this host name or service label contain. Tasks that `is_wanted` rejects
    /// are left out.
    fn tasks_by_name<'z>(
        &'z self,
        scope: NameScope,
        name: &str,
        selection: Selection,
        mut is_wanted: impl FnMut(&'z TaskEntry) -> bool,
    ) -> Vec<&'z Arc<TaskEntry>> {
        let Some(apps) = self.apps.get(index_key(scope, name).as_str()) else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for readiness in self.named_readiness(apps) {
            let tasks = apps.iter().flat_map(move |app| self.tasks_of(app, *readiness, selection.seed, None));
            let tasks = tasks.map(|(_, task)| task).take(selection.tasks_read_max());
            found.extend(tasks.filter(|task| is_wanted(task)).take(selection.candidates_max()));
        }
        found
    }

    /// Returns which tasks a name of these apps contains: the ready ones; if there are none, or if the settings say so, also
    /// those that are not ready. Unreachable ones, which may be gone, are in it only if none is ready.
    fn named_readiness(&self, apps: &OrdSet<AppId>) -> &'static [EndpointReadiness] {
        use EndpointReadiness::{NotReady, Ready, Unreachable};
        match apps.iter().any(|app| self.tasks_of(app, Ready, 0, None).next().is_some()) {
            true if self.settings.publish_not_ready => &[Ready, NotReady],
            true => &[Ready],
            false => &[NotReady, Unreachable],
        }
    }

    /// Returns tasks of an app from a position that depends on the seed, and wraps around once. If `last` is given, only those
    /// are returned that follow it in this order.
    fn tasks_of(
        &self,
        app: &AppId,
        readiness: EndpointReadiness,
        seed: u64,
        last: Option<TaskKey>,
    ) -> impl Iterator<Item = (&TaskKey, &Arc<TaskEntry>)> {
        let tasks = &self.tasks[readiness as usize];
        let [lowest, start, highest] = TaskKey::bounds(app, seed);
        let (from_start, from_lowest) = match last {
            None => (Bound::Included(start), Bound::Included(lowest)),
            Some(last) if last >= start => (Bound::Excluded(last), Bound::Included(lowest)),
            Some(last) => (Bound::Excluded(highest), Bound::Excluded(last)),
        };
        let after = tasks.range((from_start, Bound::Included(highest)));
        let before = tasks.range((from_lowest, Bound::Excluded(start)));
        after.chain(before).filter(move |(_, entry)| entry.app == *app)
    }

    /// Returns the tasks with this canonical name.
    fn tasks_by_canonical_name<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a Arc<TaskEntry>> {
        self.tasks_by_hash(host).filter(move |entry| canonical_names(entry).any(|name| name == host))
    }

    fn tasks_by_hash(&self, host: &str) -> impl Iterator<Item = &Arc<TaskEntry>> {
        let hash = names::hash_in_name(host);
        let found = hash.into_iter().flat_map(|hash| self.hashes.of(hash).take(EQUAL_HASHES_MAX));
        found.filter_map(|id| self.task(&id))
    }

    /// Whether a dotted name ends with this one.
    fn has_names_below(&self, scope: NameScope, name: &str) -> bool {
        let prefix = format!("{}.", index_key(scope, name));
        let next = self.apps.range::<_, str>((Bound::Excluded(prefix.as_str()), Bound::Unbounded)).next();
        next.is_some_and(|(key, _)| key.starts_with(&prefix))
    }

    fn has_canonical_below(&self, host: &str) -> bool {
        let end = format!(".{host}");
        self.tasks_by_hash(host).any(|entry| canonical_names(entry).any(|name| name.ends_with(&end)))
    }

    /// Returns the REST address of the leader if clients can reach it.
    fn leader_address(&self) -> Option<SocketAddr> {
        self.leader.filter(|leader| !leader.ip().is_unspecified())
    }

    /// Returns the addresses of the masters in order, each once; a leader that is not among them comes last.
    fn all_masters(&self) -> Vec<IpAddr> {
        let mut found = Vec::new();
        for ip in self.masters.iter().chain(&self.leader_address()).map(SocketAddr::ip) {
            if !found.contains(&ip) {
                found.push(ip);
            }
        }
        found
    }

    /// Returns IPv4 addresses of agents, then IPv6 addresses: each from a position that depends on the seed, and wraps around
    /// once. A question is about one of them.
    fn some_agents(&self, selection: Selection) -> impl Iterator<Item = IpAddr> {
        let (ipv4, ipv6) = self.agents.split_at(self.agents.partition_point(IpAddr::is_ipv4));
        [ipv4, ipv6].into_iter().flat_map(move |agents| {
            let start = selection.seed % agents.len().max(1) as u64;
            let (before, after) = agents.split_at(start as usize);
            after.iter().chain(before).copied().take(selection.candidates_max())
        })
    }

    fn has_no_task_of(&self, app: &AppId) -> bool {
        let [lowest, _, highest] = TaskKey::bounds(app, 0);
        // While an app is removed, its tasks are in the last map.
        self.tasks.iter().rev().all(|tasks| {
            let mut near = tasks.range(lowest..).take_while(|(key, _)| **key <= highest);
            near.all(|(_, entry)| entry.app != *app)
        })
    }

    fn soa(&self, ttl: u32) -> hickory_proto::rr::Record {
        answer::soa_record(&self.apex, self.serial, ttl, self.settings.negative_ttl)
    }
}

/// Whether a zone can have this domain: letters, digits and inner hyphens in labels of at most 63 characters,
/// with enough space in front for the names of tasks.
pub fn is_valid_domain(text: &str) -> bool {
    let label = |label: &str| {
        let inner = !label.starts_with('-') && !label.ends_with('-');
        let plain = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        (1..=63).contains(&label.len()) && inner && plain
    };
    text.len() <= 100 && text.split('.').all(label)
}

fn machine_key(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// Returns the addresses in their order, each once.
fn in_order(addresses: impl IntoIterator<Item = IpAddr>) -> Arc<[IpAddr]> {
    let distinct: BTreeSet<IpAddr> = addresses.into_iter().collect();
    distinct.into_iter().collect()
}

fn canonical_names(entry: &TaskEntry) -> impl Iterator<Item = String> {
    let agent = names::agent_suffix(&entry.agent);
    names::host_names(&entry.app).map(move |host| names::canonical_name(&host, &entry.hash, &agent))
}

/// Returns the keys under which an app is indexed: its host names, its service labels and its unique name.
fn index_keys(app: &AppId) -> impl Iterator<Item = Arc<str>> {
    let shared = names::host_names(app).flat_map(|host| {
        let label = names::service_label(&host);
        [index_key(NameScope::Task, &host), index_key(NameScope::Task, &label)]
    });
    let unique = index_key(NameScope::App, &names::unique_name(app));
    shared.chain([unique]).map(Arc::from)
}

/// Returns the key of a host name or a service label: its labels in reverse, so that all names below a name
/// follow it. Unique names have keys of their own, which begin with a slash, and no service labels.
fn index_key(scope: NameScope, name: &str) -> String {
    match scope {
        NameScope::Task | NameScope::Agent => names::reversed_labels(name),
        NameScope::App => format!("/{}", names::reversed_labels(name.strip_prefix('_').unwrap_or(name))),
    }
}

/// Returns an absolute name; `None` if DNS cannot represent it.
pub(crate) fn fqdn(text: &str) -> Option<Name> {
    let mut name = Name::from_labels(text.split('.').map(str::as_bytes)).ok()?;
    name.set_fqdn(true);
    Some(name)
}
