//! The cluster network as a client sees it.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{NetworkAddressInfo, NetworkMachineInfo, NetworkStatus};
use base::ids::AgentId;
use spec::app::cluster_network::SERVICE_DOMAIN;
use spec::wire::network::{NetworkReport, NetworkTable};
use state::agent_condition::ObservedConditions;
use state::{AddressName, ClusterNetwork, State};

/// Describes the network. The addresses are those of the apps in `state`, and `reports` are those of connected agents.
pub fn network_status(
    state: &State,
    reports: &BTreeMap<AgentId, Arc<NetworkReport>>,
    conditions: &ObservedConditions,
) -> NetworkStatus {
    let Some((network, table)) = state.network.as_deref().zip(state.network_table()) else {
        return NetworkStatus::default();
    };
    let machines = state.agents.values().filter_map(|agent| {
        let (member, report) = (network.members.get(&agent.id), reports.get(&agent.id));
        let problem = conditions.machine(&agent.id).and_then(|machine| machine.network.clone());
        let takes_part = member.is_some() || problem.is_some() || report.is_some_and(|it| it.key.is_some());
        let has_kernel_tunnel = report.and_then(|report| report.has_kernel_tunnel);
        takes_part.then(|| NetworkMachineInfo {
            agent: agent.id.to_string(),
            host: agent.info.hostname.clone(),
            subnet: member.map(|member| member.subnet.to_string()),
            ready: report.is_some_and(|report| report.is_ready),
            tunnel: has_kernel_tunnel.map(|it| if it { "kernel" } else { "userspace" }.into()),
            problem: problem.or_else(|| report.is_none().then(|| "its agent is not connected".to_owned())),
        })
    });
    NetworkStatus {
        enabled: true,
        on_demand: false,
        pool: Some(network.settings.pool.to_string()),
        port: Some(network.settings.port),
        machines: machines.collect(),
        addresses: addresses(network, table),
    }
}

fn addresses(network: &ClusterNetwork, table: NetworkTable) -> Vec<NetworkAddressInfo> {
    let mut of_apps: BTreeMap<_, _> = table.apps.into_iter().map(|app| (app.address, app)).collect();
    let apps = network.addresses.iter().filter_map(|(name, assigned)| {
        let (AddressName::App(id), Some(app)) = (name, of_apps.remove(&assigned.address)) else {
            return None;
        };
        Some(NetworkAddressInfo {
            name: id.to_string(),
            address: app.address.to_string(),
            short_names: app.names,
            segments: app.segments.into_keys().collect(),
            reachable_from: app.reachable_from,
            ports: Vec::new(),
            backend_count: app.backends.len(),
        })
    });
    let services = table.services.iter().map(|service| {
        let ports = || [("tcp", &service.tcp), ("udp", &service.udp)].into_iter();
        let most_backends = ports().flat_map(|(_, ports)| ports.values()).map(Vec::len);
        NetworkAddressInfo {
            name: format!("{}.{SERVICE_DOMAIN}", service.name),
            address: service.address.to_string(),
            short_names: Vec::new(),
            segments: Vec::new(),
            reachable_from: Vec::new(),
            ports: ports()
                .flat_map(|(name, ports)| ports.keys().map(move |port| format!("{port}/{name}")))
                .collect(),
            backend_count: most_backends.max().unwrap_or(0),
        }
    });
    apps.chain(services).collect()
}
