//! Lists what clients with public addresses reach.

use std::collections::{BTreeMap, BTreeSet};

use api::{FirewallStatus, OpenPortInfo};
use spec::app::Publication;
use spec::wire::TRANSFER_PORT;
use spec::wire::firewall::{HostPortAccess, Opening};
use state::{RoutingScope, State};

/// The machines on which each port is open, by its first number, its text, its target and the reason.
#[derive(Default)]
struct OpenPorts(BTreeMap<(u16, String, String, &'static str), BTreeSet<String>>);

impl OpenPorts {
    fn add(&mut self, port: u16, target: &str, reason: &'static str, machine: Option<&str>) {
        let machines = self.0.entry((port, port.to_string(), target.to_owned(), reason)).or_default();
        machines.extend(machine.map(str::to_owned));
    }

    fn add_routes(&mut self, state: &State) {
        let ingresses = BTreeSet::from_iter(state.ingress_agents().map(|agent| agent.info.hostname.clone()));
        if !ingresses.is_empty() {
            self.0.insert(
                (0, "HTTP".to_owned(), "the load balancer, by default on 80 and 443".to_owned(), "route"),
                ingresses.clone(),
            );
        }
        for status in state.routes(RoutingScope::Declared).filter(|status| status.obstacle.is_none()) {
            let Some(port) = status.route.address.port() else { continue };
            match status.route.options.publish {
                Some(Publication::Loopback) => {}
                Some(Publication::All) => self.add(port, status.app.as_str(), "published", None),
                None => {
                    ingresses.iter().for_each(|host| self.add(port, status.app.as_str(), "route", Some(host)))
                }
            }
        }
    }

    fn add_tasks(&mut self, state: &State) {
        for task in state.tasks.values().filter(|task| !task.host_ports.is_empty()) {
            let host = state.agents.get(&task.agent).map(|agent| agent.info.hostname.as_str());
            for port in HostPortAccess::of(&task.id, &task.app, &task.host_ports).published {
                self.add(port, &task.id.instance.owner.path(), "fixed", host);
            }
        }
    }

    fn add_own_ports(&mut self, state: &State) {
        for master in state.masters.values().map(|master| &master.info) {
            if let Some(port) = master.http.rsplit_once(':').and_then(|(_, port)| port.parse().ok()) {
                self.add(port, "the API", "gantry", Some(&master.name));
            }
            self.add(master.rpc.port(), "the masters' port for agents", "gantry", Some(&master.name));
        }
        if !state.agents.is_empty() {
            self.add(TRANSFER_PORT, "transfers between agents, by default", "gantry", None);
        }
        if let Some(network) = &state.network {
            self.add(network.settings.port, "the tunnels of the cluster network", "gantry", None);
        }
    }
}

/// Returns what is open, as far as the client sees the apps and jobs behind it.
pub fn firewall_status(state: &State) -> FirewallStatus {
    let (mut open, mut networks) = (OpenPorts::default(), Vec::new());
    open.add_routes(state);
    open.add_tasks(state);
    open.add_own_ports(state);
    for opening in &state.access.openings {
        match opening {
            Opening::Network(_) => networks.push(opening.to_string()),
            Opening::Ports(first, _) => {
                open.0
                    .insert((*first, opening.to_string(), "any task".to_owned(), "allowed"), BTreeSet::new());
            }
        }
    }

    let ports = open.0.into_iter().map(|((_, port, target, reason), machines)| OpenPortInfo {
        port,
        target,
        reason: reason.into(),
        machines: machines.into_iter().collect(),
    });
    FirewallStatus { enabled: state.feature_level().reads_newest(), networks, ports: ports.collect() }
}
