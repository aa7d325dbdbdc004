//! Sets the network mode, published ports and DNS servers of a container. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::path::PathBuf;

use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, EndpointSettings, HostConfig, IpamConfig, PortBinding,
    PortMap,
};
use spec::app::{HostPort, NetworkMode, Protocol};
use spec::task::task_ports::{TaskPort, task_ports};

use super::create::host;
use crate::task::LaunchSpec;

/// Docker's name for the host's own network.
pub(super) const HOST: &str = "host";
/// Docker's name for its default network.
pub(super) const BRIDGE: &str = "bridge";
/// The port on which the agent answers DNS for containers, at the machine's address on the bridge.
const DNS_PORT: &str = "53";

/// Sets the network mode and publishes the declared ports that have a host port.
pub(super) fn apply(launch: &LaunchSpec, body: &mut ContainerCreateBody) -> Result<(), String> {
    let mode = mode(launch)?;
    host(body).network_mode = Some(mode);
    if launch.app.is_host_mode() {
        return Ok(());
    }
    let (exposed, bindings) = published(launch)?;
    body.exposed_ports = Some(exposed.into_iter().collect());
    host(body).port_bindings = Some(bindings);
    Ok(())
}

/// Puts a container behind the bridge instead of the host's network, and publishes each of its host ports under the same number on
/// `addresses`.
pub(super) fn replace_host_network(
    launch: &LaunchSpec,
    addresses: &[IpAddr],
    body: &mut ContainerCreateBody,
) {
    for port in launch.part.as_ref().map_or(&launch.host_ports, |part| &part.host_ports) {
        for protocol in protocols(Protocol::UdpTcp) {
            let key = format!("{port}/{protocol}");
            body.exposed_ports.get_or_insert_default().push(key.clone());
            bind(host(body).port_bindings.get_or_insert_default(), key, None, port.to_string());
        }
    }
    let host = host(body);
    host.network_mode = Some(BRIDGE.to_owned());
    bind_to(addresses, launch.resolvers.bridge, host);
    let agent = launch.resolvers.host.map(|ip| ip.to_string());
    host.dns.take_if(|servers| servers.first() == agent.as_ref());
    default_dns(launch, host);
}

/// Leaves one network in a request, and returns the others. Engines before 25 connect those only to a container that exists.
pub(super) fn take_further_networks(body: &mut ContainerCreateBody) -> Vec<(String, EndpointSettings)> {
    let first = host(body).network_mode.clone();
    match body.networking_config.as_mut().and_then(|config| config.endpoints_config.as_mut()) {
        Some(all) if all.len() > 1 => all.extract_if(|name, _| Some(name) != first.as_ref()).collect(),
        _ => Vec::new(),
    }
}

/// The file of the network namespace of a container that runs behind the default bridge.
pub(super) fn bridge_namespace(container: ContainerInspectResponse) -> Option<PathBuf> {
    container.host_config?.network_mode.filter(|mode| mode == BRIDGE)?;
    container.network_settings?.sandbox_key.filter(|path| !path.is_empty()).map(PathBuf::from)
}

fn mode(launch: &LaunchSpec) -> Result<String, String> {
    let app = &launch.app;
    let mut attached = app.networks.iter().filter(|network| network.mode != NetworkMode::Host);
    let Some(network) = attached.next() else {
        return Ok(HOST.to_owned());
    };
    if attached.next().is_some() {
        return Err(
            "may only specify a single container network when using the Docker container engine".into()
        );
    }
    match (network.mode, &network.name) {
        (NetworkMode::Container, Some(name)) => Ok(name.clone()),
        (NetworkMode::Container, None) => {
            Err("Network name must be specified when container network is selected.".into())
        }
        _ => Ok(BRIDGE.to_owned()),
    }
}

/// The ports to expose and to bind. A container port of 0 means the number of the host port (marathon.md section 2.4).
fn published(launch: &LaunchSpec) -> Result<(BTreeSet<String>, PortMap), String> {
    let ports = task_ports(&launch.task, &launch.app, &launch.host_ports);
    if ports.iter().any(TaskPort::lacks_host_port) {
        let required = ports.iter().filter(|port| port.declared.host != HostPort::None).count();
        let allocated = launch.host_ports.len();
        return Err(format!("{required} host ports are declared, {allocated} were allocated"));
    }
    let mut exposed = BTreeSet::new();
    let mut bindings = PortMap::new();
    for port in &ports {
        for protocol in protocols(port.declared.protocol) {
            let key = format!("{}/{protocol}", port.declared_port());
            exposed.insert(key.clone());
            if let Some(host_port) = port.host {
                bind(&mut bindings, key, None, host_port.to_string());
            }
        }
    }
    Ok((exposed, bindings))
}

fn protocols(protocol: Protocol) -> &'static [&'static str] {
    match protocol {
        Protocol::Tcp => &["tcp"],
        Protocol::Udp => &["udp"],
        Protocol::UdpTcp => &["udp", "tcp"],
    }
}

/// Adds one binding of a port like `80/tcp`.
pub(super) fn bind(bindings: &mut PortMap, port: String, host_ip: Option<String>, host_port: String) {
    let list = bindings.entry(port).or_insert_with(|| Some(Vec::new()));
    list.get_or_insert_default().push(PortBinding { host_ip, host_port: Some(host_port) });
}

/// Returns the address of this machine that stands behind `ip`, at which the agent's tasks are reached. Behind NAT the
/// machine does not have `ip` itself: then it is the address from which `ip` would be reached, as a rule that of the
/// default route.
pub(crate) fn own_address(
    ip: IpAddr,
    has_address: impl Fn(IpAddr) -> bool,
    address_towards: impl Fn(IpAddr) -> Option<IpAddr>,
) -> IpAddr {
    if ip.is_unspecified() || has_address(ip) { ip } else { address_towards(ip).unwrap_or(ip) }
}

/// Returns the addresses on which containers publish their ports: the `chosen` ones or else the agent's, and the
/// host's address on Docker's bridge, by which containers reach the host.
pub(crate) fn publish_addresses(agent: IpAddr, chosen: &[IpAddr], bridge: Option<IpAddr>) -> Vec<IpAddr> {
    let mut addresses = if chosen.is_empty() { vec![agent] } else { chosen.to_vec() };
    addresses.extend(bridge);
    // An address that stands for all of its family (0.0.0.0) cannot be bound beside others.
    let covers = |all: &IpAddr, ip: &IpAddr| all.is_unspecified() && all.is_ipv4() == ip.is_ipv4();
    let distinct = addresses.iter().enumerate().filter(|(position, ip)| {
        let mut others = addresses.iter().filter(|other| other != ip);
        !addresses[..*position].contains(ip) && !others.any(|other| covers(other, ip))
    });
    distinct.map(|(_, ip)| *ip).collect()
}

/// Publishes ports on these addresses of the host, unless a parameter of the app names an address. Docker alone
/// would use all addresses of the machine. Port 53 is not published at `resolver`, where the agent answers DNS itself.
pub(super) fn bind_to(addresses: &[IpAddr], resolver: Option<IpAddr>, host: &mut HostConfig) {
    let on_each = |binding: PortBinding| -> Vec<PortBinding> {
        if binding.host_ip.is_some() {
            return vec![binding];
        }
        let port = binding.host_port.as_deref().unwrap_or_default();
        // If Docker is to choose the port, it would choose another one for each address.
        let count = if port.is_empty() { 1 } else { addresses.len() };
        let is_of_resolver = |ip: &IpAddr| port == DNS_PORT && resolver == Some(*ip);
        let on = |ip: &IpAddr| PortBinding { host_ip: Some(ip.to_string()), ..binding.clone() };
        // Clients use the first address. If the agent answers there, Docker has to say that the port is taken.
        let used = addresses.iter().take(count).enumerate();
        let used = used.filter(|(position, ip)| *position == 0 || !is_of_resolver(ip));
        used.map(|(_, ip)| on(ip)).collect()
    };
    for bindings in host.port_bindings.iter_mut().flat_map(HashMap::values_mut).flatten() {
        *bindings = std::mem::take(bindings).into_iter().flat_map(on_each).collect();
    }
}

/// Sets the DNS servers and search domains, unless a parameter of the app has set a server. Called after the
/// parameters are applied, because they may also have changed the network.
pub(super) fn default_dns(launch: &LaunchSpec, host: &mut HostConfig) {
    if host.dns.is_some() {
        return;
    }
    // User-defined bridge networks are on this machine too and can reach the gateway of the default bridge.
    let agent = match host.network_mode.as_deref() {
        Some(HOST) => launch.resolvers.host,
        _ => launch.resolvers.bridge,
    };
    let Some(agent) = agent else { return };
    host.dns = Some(launch.resolvers.name_servers(agent).iter().map(ToString::to_string).collect());
    let search = &launch.resolvers.search;
    if host.dns_search.is_none() && !search.is_empty() {
        host.dns_search = Some(search.clone());
    }
}

/// The addresses of an inspected container in all its networks; empty if it uses the host's network.
pub(super) fn addresses(networks: Option<HashMap<String, EndpointSettings>>) -> Vec<IpAddr> {
    let mut networks: Vec<_> = networks.unwrap_or_default().into_iter().collect();
    networks.sort_by(|(left, _), (right, _)| left.cmp(right));
    networks
        .into_iter()
        .flat_map(|(_, endpoint)| [endpoint.ip_address, endpoint.global_ipv6_address])
        .filter_map(|address| address?.parse().ok())
        .collect()
}

/// The host's address in a bridge network. The Engine only reports it if it was configured. Otherwise it is
/// the first address of the subnet, because the bridge is the first to get one.
pub(super) fn gateway(config: IpamConfig) -> Option<IpAddr> {
    let configured = config.gateway.as_deref().and_then(|text| text.parse().ok());
    configured.or_else(|| {
        let (network, _) = config.subnet.as_deref()?.split_once('/')?;
        match network.parse().ok()? {
            IpAddr::V4(network) => Some(IpAddr::V4(u32::from(network).checked_add(1)?.into())),
            IpAddr::V6(network) => Some(IpAddr::V6(u128::from(network).checked_add(1)?.into())),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_published_where_tasks_are_reached() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let (agent, bridge) = (ip("127.0.0.2"), ip("172.17.0.1"));
        for (chosen, bridge, expected) in [
            (&[][..], Some(bridge), &["127.0.0.2", "172.17.0.1"][..]),
            (&[], None, &["127.0.0.2"]),
            (&[ip("10.0.0.1"), ip("10.0.0.1")], Some(bridge), &["10.0.0.1", "172.17.0.1"]),
            (&[bridge], Some(bridge), &["172.17.0.1"]),
            (&[ip("0.0.0.0")], Some(bridge), &["0.0.0.0"]),
            (&[ip("127.0.0.1"), ip("0.0.0.0"), ip("::")], Some(bridge), &["0.0.0.0", "::"]),
            (&[ip("::")], Some(bridge), &["::", "172.17.0.1"]),
        ] {
            let found: Vec<_> =
                publish_addresses(agent, chosen, bridge).iter().map(ToString::to_string).collect();
            assert_eq!(found, expected, "{chosen:?}");
        }
    }

    #[test]
    fn behind_nat_ports_are_published_on_the_address_that_the_machine_has() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let own = ip("10.0.0.5");
        for (advertised, route, expected) in [
            ("10.0.0.5", Some(ip("10.0.0.6")), "10.0.0.5"),
            ("203.0.113.7", Some(own), "10.0.0.5"),
            ("203.0.113.7", None, "203.0.113.7"),
            ("0.0.0.0", Some(own), "0.0.0.0"),
        ] {
            let found = own_address(ip(advertised), |ip| ip == own, |_| route);
            assert_eq!(found, ip(expected), "{advertised} {route:?}");
        }
    }

    #[test]
    fn the_gateway_defaults_to_the_first_address_of_the_subnet() {
        let config = |subnet: &str, gateway: Option<&str>| IpamConfig {
            subnet: Some(subnet.to_owned()),
            gateway: gateway.map(str::to_owned),
            ..IpamConfig::default()
        };
        let text = |config| gateway(config).map(|address| address.to_string());
        assert_eq!(text(config("172.17.0.0/16", None)).as_deref(), Some("172.17.0.1"));
        assert_eq!(text(config("172.17.0.0/16", Some("172.17.9.9"))).as_deref(), Some("172.17.9.9"));
        assert_eq!(text(config("fd00::/64", None)).as_deref(), Some("fd00::1"));
        assert_eq!(text(config("nonsense", None)), None);
    }
}
