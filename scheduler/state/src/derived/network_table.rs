//! Derives from the state the table of the cluster network: its machines, its containers, and the tasks behind each address.
//!
//! The state has each machine's public key and subnet, and the lasting addresses of apps and services
//! (`model/traffic/network.rs`). With the tasks they make one `NetworkTable`, which all agents follow. Each derives the nftables
//! elements of the addresses that have changed (`network/rules.rs`), applies them in one transaction, and saves the table for its
//! next start. The caller's machine translates addresses, and the destination's machine decides which groups may connect. The
//! caller also leaves out the backends on machines that don't answer its pings (`network/silence.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use base::ids::{AppId, Owner};
use spec::app::cluster_network::{DIRECT_PORTS_LABEL, ServiceLabel, top_level_group};
use spec::app::routing::RouteAddress;
use spec::app::{App, Protocol, Publication};
use spec::task::task_ports::task_ports;
use spec::wire::network::{
    AppAddress, DirectPort, NetworkContainer, NetworkMachine, NetworkTable, Replicas, ServiceAddress,
    machine_address,
};

use crate::{
    AddressName, Agent, ClusterNetwork, Condition, Goal, NetworkMember, Presence, RoutingScope, State, Task,
};

impl ClusterNetwork {
    /// Returns the address of a task on the network. A Docker network with one of its names has other addresses.
    pub fn address_of(&self, task: &Task) -> Option<Ipv4Addr> {
        let address = task.addresses.iter().copied().find_map(ipv4)?;
        (task.app.cluster_network().is_some() && self.settings.pool.contains(&address)).then_some(address)
    }
}

impl NetworkMember {
    /// Returns the end of the tunnels that this member is, given its agent and their port.
    pub fn machine(&self, agent: &Agent, port: u16) -> NetworkMachine {
        let endpoint = SocketAddr::new(agent.info.ip, port);
        NetworkMachine { key: self.key, endpoint, subnet: self.subnet, host: agent.info.hostname.clone() }
    }
}

fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    if let IpAddr::V4(address) = address { Some(address) } else { None }
}

impl State {
    /// Returns the table that agents follow; `None` while the network is not enabled.
    pub fn network_table(&self) -> Option<NetworkTable> {
        let tasks = self.tasks.values().map(|task| &**task).collect();
        self.with_workloads(self.network_machines()?, self.definitions().collect(), tasks)
    }

    /// Returns the part of the table that one app or run contributes.
    pub fn network_table_of(&self, owner: &Owner) -> Option<NetworkTable> {
        let empty = NetworkTable::new(self.cluster_id, self.network.as_ref()?.settings);
        let (entry, tasks) = match owner {
            Owner::App(app) => (self.app(app), self.tasks_of(app).map(|task| &**task).collect()),
            Owner::Run(run) => (None, self.tasks_of_run(run).map(|task| &**task).collect()),
        };
        self.with_workloads(empty, entry.iter().map(|entry| &*entry.app).collect(), tasks)
    }

    /// Returns the rest of the table.
    pub fn network_machines(&self) -> Option<NetworkTable> {
        let network = self.network.as_deref()?;
        let machines = network.members.iter().filter_map(|(id, member)| {
            let agent = self.agents.get(id).filter(|agent| !self.is_revoked(&agent.info))?;
            Some(member.machine(agent, network.settings.port))
        });
        let mut table = NetworkTable::new(self.cluster_id, network.settings);
        table.machines = machines.collect();
        let mut routes = self.routing.apps().flat_map(|app| self.routing.routes_of(app));
        table.has_domains = routes.any(|route| route.address.host().is_some());
        self.add_absent_machines(network, &mut table);
        Some(table)
    }

    fn with_workloads(
        &self,
        mut table: NetworkTable,
        mut apps: Vec<&App>,
        tasks: Vec<&Task>,
    ) -> Option<NetworkTable> {
        let network = self.network.as_deref()?;
        let mut services = BTreeMap::new();
        // Of two apps with the same name, the one that is nearer to the top-level group has it.
        apps.sort_by_key(|app| app.id.as_str().matches('/').count());
        for app in &apps {
            if let Some(common) = self.app_address(network, app) {
                let members = self.member_addresses(network, app, &common);
                table.apps.extend([common].into_iter().chain(members));
            }
            table.direct_ports.extend(self.direct_ports(app));
            self.add_service_backends(network, app, &mut services);
        }
        table.services = services.into_values().collect();
        let deposed = tasks.iter().filter(|task| self.is_deposed(task));
        table.deposed = deposed.flat_map(|task| self.endpoints_of(network, task)).collect();
        table.containers = self.network_containers(network, &apps, tasks);
        Some(table)
    }

    fn direct_ports(&self, app: &App) -> Vec<DirectPort> {
        if app.network_label(DIRECT_PORTS_LABEL) != Some("true") {
            return Vec::new();
        }
        let mut routes = self.routes_of(&app.id, RoutingScope::Declared);
        routes.retain(|status| {
            status.obstacle.is_none()
                && !status.route.options.proxy_protocol
                && status.route.options.publish == Some(Publication::All)
        });
        let ports = routes.iter().map(|status| &status.route).filter_map(|route| {
            let backends = self.backends(&app.id, route).into_iter().map(|backend| backend.address);
            Some(DirectPort {
                port: route.address.port()?,
                is_udp: matches!(route.address, RouteAddress::Udp(_)),
                backends: backends
                    .filter_map(|at| Some(SocketAddrV4::new(ipv4(at.ip())?, at.port())))
                    .collect(),
            })
        });
        ports.collect()
    }

    fn add_absent_machines(&self, network: &ClusterNetwork, table: &mut NetworkTable) {
        let is_absent = |agent: &Agent| agent.names_withdrawn || agent.presence == Presence::Lost;
        let present = self.agents.values().filter(|agent| !is_absent(agent));
        let present: BTreeSet<_> = present.map(|agent| agent.info.ip).collect();
        for agent in self.agents.values().filter(|agent| is_absent(agent)) {
            let subnet = network.members.get(&agent.id).map(|member| member.subnet);
            table.away.extend(subnet);
            // A machine may have several agents, or a new one.
            if present.contains(&agent.info.ip) {
                continue;
            }
            let host = ipv4(agent.info.ip);
            table.lost.extend(subnet.into_iter().chain(host.map(Into::into)));
            let kept = Vec::from_iter(self.tasks_on(&agent.id).filter(|task| self.keeps_connections(task)));
            table.awaited.extend(kept.iter().flat_map(|task| self.endpoints_of(network, task)));
            // The ingress, and tasks on the host network, call from the machine's address.
            let caller = subnet.filter(|_| agent.names_withdrawn || !kept.is_empty());
            table.awaited.extend(caller.map(|subnet| SocketAddrV4::new(machine_address(subnet), 0)));
        }
    }

    /// Returns where others reach a task. Port 0 stands for all.
    fn endpoints_of(&self, network: &ClusterNetwork, task: &Task) -> Vec<SocketAddrV4> {
        let host = self.agents.get(&task.agent).and_then(|agent| ipv4(agent.info.ip));
        let on_host = task.host_ports.iter().filter_map(|port| Some(SocketAddrV4::new(host?, *port)));
        on_host.chain(network.address_of(task).map(|ip| SocketAddrV4::new(ip, 0))).collect()
    }

    /// Whether a task of an absent agent keeps its connections. It may run on without its agent, so it does until another one serves.
    fn keeps_connections(&self, task: &Task) -> bool {
        let is_backend = || self.serving_tasks(&task.app.id).iter().any(|serving| serving.id == task.id);
        task.goal == Goal::Running && (task.condition != Condition::UnreachableInactive || is_backend())
    }

    fn network_containers(
        &self,
        network: &ClusterNetwork,
        apps: &[&App],
        tasks: Vec<&Task>,
    ) -> BTreeMap<Ipv4Addr, NetworkContainer> {
        let mut replicas = BTreeMap::new();
        for app in apps {
            let name = AddressName::App(app.id.clone());
            let Some(assigned) = app.cluster_network().and(network.addresses.get(&name)) else { continue };
            let is_numbered = app.replica_name().is_some();
            let numbers = (1..).map(|number| if is_numbered { number } else { 0 });
            // A task that is restarted holds the number for its successor.
            let wanted = self.tasks_of(&app.id).filter(|task| {
                task.goal != Goal::Decommissioned && task.condition != Condition::UnreachableInactive
            });
            replicas.extend(wanted.zip(numbers).map(|(task, number)| (&task.id, (assigned.address, number))));
        }
        let mut callers: BTreeMap<&AppId, Vec<String>> = BTreeMap::new();
        let containers = tasks.into_iter().filter_map(|task| {
            let address = network.address_of(task)?;
            let app = &task.app;
            let container = NetworkContainer {
                since: task.staged_at.millis(),
                group: top_level_group(&app.id).to_owned(),
                reachable_from: callers.entry(&app.id).or_insert_with(|| self.reachable_from(app)).clone(),
                segments: app.segments().into_keys().collect(),
                is_internal: app.is_internal(),
                replica: replicas.get(&task.id).copied(),
            };
            Some((address, container))
        });
        // Sorted, so that the later of two containers with one address stays.
        containers.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn reachable_from(&self, app: &App) -> Vec<String> {
        self.whole_policy_of(&app.id).reachable_from.unwrap_or_default()
    }

    /// While no task is ready, those that run get the connections: programs call themselves and each other as they start.
    fn app_address(&self, network: &ClusterNetwork, app: &App) -> Option<AppAddress> {
        app.cluster_network()?;
        let address = network.address_for(&app.id, &AddressName::App(app.id.clone()))?;
        let mut tasks = self.serving_tasks(&app.id);
        if tasks.is_empty() {
            let runs = |task: &&Task| {
                task.goal == Goal::Running
                    && task.condition == Condition::Running
                    && task.app.primary_check.is_none()
            };
            tasks = self.tasks_of(&app.id).map(|task| &**task).filter(runs).collect();
        }
        let backends = tasks.into_iter().filter_map(|task| network.address_of(task)).collect();
        Some(AppAddress {
            address,
            group: top_level_group(&app.id).to_owned(),
            names: app.short_names(),
            segments: app.segments(),
            reachable_from: self.reachable_from(app),
            replicas: app.replica_name().filter(|_| !app.members).map(|name| Replicas {
                name,
                count: app.instances as usize,
                addresses: AddressName::of_replicas(app)
                    .map_while(|name| network.address_for(&app.id, &name))
                    .collect(),
            }),
            backends,
        })
    }

    /// Gives each member an address that leads to it whatever its health, under the `common` names with its number.
    fn member_addresses(&self, network: &ClusterNetwork, app: &App, common: &AppAddress) -> Vec<AppAddress> {
        let addresses = AddressName::of_replicas(app).take_while(|_| app.members);
        let member = |(address, index): (Ipv4Addr, u32)| {
            let own = self.tasks_of(&app.id).filter(|task| {
                // The address of a container that has exited may be another's by now.
                task.condition >= Condition::Running
                    && task.identity.as_ref().is_some_and(|it| it.index == index)
            });
            let names = common.names.iter().cloned().chain(app.replica_name());
            AppAddress {
                address,
                names: names.map(|name| format!("{name}-{}", index + 1)).collect(),
                segments: common.segments.keys().map(|segment| (segment.clone(), Vec::new())).collect(),
                backends: own.filter_map(|task| network.address_of(task)).collect(),
                ..common.clone()
            }
        };
        addresses.map_while(|name| network.address_for(&app.id, &name)).zip(0..).map(member).collect()
    }

    fn add_service_backends(
        &self,
        network: &ClusterNetwork,
        app: &App,
        services: &mut BTreeMap<String, ServiceAddress>,
    ) {
        let mut names = Vec::new();
        for ServiceLabel { name, .. } in app.service_labels() {
            if let Some(address) = network.address_for(&app.id, &AddressName::Service(name.clone())) {
                services.entry(name.clone()).or_insert(ServiceAddress::new(address, name.clone()));
                names.push(name);
            }
        }
        if names.is_empty() {
            return;
        }
        for task in self.serving_tasks(&app.id) {
            let machine = self.agents.get(&task.agent).and_then(|agent| ipv4(agent.info.ip));
            // The task may run an earlier definition, with other ports.
            for port in task_ports(&task.id, &task.app, &task.host_ports) {
                let backend = match (network.address_of(task), port.host) {
                    (Some(own), _) => Some(SocketAddrV4::new(own, port.declared_port())),
                    (None, Some(host_port)) => machine.map(|ip| SocketAddrV4::new(ip, host_port)),
                    (None, None) => None,
                };
                for label in ServiceLabel::of(&port.declared).filter(|label| names.contains(&label.name)) {
                    let Some((service, backend)) = services.get_mut(&label.name).zip(backend) else {
                        continue;
                    };
                    if port.declared.protocol != Protocol::Udp {
                        service.tcp.entry(label.port).or_default().push(backend);
                    }
                    if port.declared.protocol != Protocol::Tcp {
                        service.udp.entry(label.port).or_default().push(backend);
                    }
                }
            }
        }
    }
}
