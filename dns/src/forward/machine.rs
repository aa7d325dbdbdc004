//! The addresses and networks of this machine, to recognise its own servers, processes and containers.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;

use crate::forward::settings::IpNetwork;

/// Whether an interface of this machine has the address: the system then uses it as the source of a
/// connection to itself. Nothing is sent. (Binding to the address is no test: with `ip_nonlocal_bind` every
/// address can be bound.)
pub fn has_address(ip: IpAddr) -> bool {
    ip.is_loopback() || address_towards(ip) == Some(ip)
}

/// Returns the address from which this machine would connect to `other`; `None` without a route. Nothing is sent.
pub fn address_towards(other: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // Any port will do.
    socket.connect((other, 53)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the number of an interface, which a connection to a link-local address needs.
pub(crate) fn interface_number(name: &str) -> Option<u32> {
    let number = fs::read_to_string(Path::new("/sys/class/net").join(name).join("ifindex")).ok()?;
    number.trim().parse().ok()
}

/// Returns the networks of the bridges that connect this machine with its containers.
pub(crate) fn container_networks() -> Vec<IpNetwork> {
    // A machine may have no IPv6.
    let [routes, ipv6_routes] = ["route", "ipv6_route"]
        .map(|file| fs::read_to_string(format!("/proc/net/{file}")).unwrap_or_default());
    let networks = connected_networks(&routes).chain(connected_ipv6_networks(&ipv6_routes));
    networks.filter(|(interface, _)| is_container_bridge(interface)).map(|(_, network)| network).collect()
}

/// Reads the networks that are reached without a gateway, with their interfaces, from the text of
/// `/proc/net/route`.
fn connected_networks(routes: &str) -> impl Iterator<Item = (&str, IpNetwork)> {
    routes.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [interface, destination, gateway, _, _, _, _, mask, ..] = fields[..] else { return None };
        let number = |text| u32::from_str_radix(text, 16).ok();
        // The kernel prints the bytes of an address as a number of this machine.
        let address = Ipv4Addr::from(number(destination)?.to_ne_bytes());
        let prefix = number(mask)?.count_ones() as u8;
        let is_connected = number(gateway)? == 0 && prefix > 0;
        is_connected.then(|| (interface, IpNetwork::new(address.into(), prefix)))
    })
}

/// Reads the same from the text of `/proc/net/ipv6_route`. Link-local addresses are left out: machines in any network
/// of this one can have them.
fn connected_ipv6_networks(routes: &str) -> impl Iterator<Item = (&str, IpNetwork)> {
    routes.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [destination, prefix, _, _, gateway, _, _, _, _, interface] = fields[..] else { return None };
        let address = |text: &str| u128::from_str_radix(text, 16).ok().map(Ipv6Addr::from);
        let (destination, prefix) = (address(destination)?, u8::from_str_radix(prefix, 16).ok()?);
        let is_connected = address(gateway)?.is_unspecified() && prefix > 0;
        (is_connected && !destination.is_unicast_link_local())
            .then(|| (interface, IpNetwork::new(destination.into(), prefix)))
    })
}

/// Whether the interface is a bridge that connects this machine with nothing but its containers.
fn is_container_bridge(interface: &str) -> bool {
    let interfaces = Path::new("/sys/class/net");
    let Ok(ports) = fs::read_dir(interfaces.join(interface).join("brif")) else {
        return false;
    };
    !ports.flatten().any(|port| leads_out(&interfaces.join(port.file_name())))
}

/// Whether the interface with this directory in `/sys/class/net` is a network card, or uses another interface as a VLAN
/// and a bond do.
fn leads_out(interface: &Path) -> bool {
    let mut names = fs::read_dir(interface).into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.any(|name| name == "device" || name.as_encoded_bytes().starts_with(b"lower_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_without_a_gateway_are_read_from_the_routes() {
        let number = |ip: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(ip));
        let route = |interface: &str, destination, gateway, mask| {
            let [destination, gateway, mask] = [destination, gateway, mask].map(number);
            format!("{interface}\t{destination}\t{gateway}\t0001\t0\t0\t0\t{mask}\t0\t0\t0\n")
        };
        let routes = [
            "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n".to_owned(),
            route("eth0", [0; 4], [10, 0, 0, 1], [0; 4]),
            route("docker0", [172, 17, 0, 0], [0; 4], [255, 255, 0, 0]),
            route("eth0", [10, 1, 0, 0], [10, 0, 0, 1], [255, 255, 0, 0]),
            "short\n".to_owned(),
        ];
        let routes = routes.concat();
        let expected = IpNetwork::new([172, 17, 0, 0].into(), 16);
        assert_eq!(connected_networks(&routes).collect::<Vec<_>>(), [("docker0", expected)]);
    }

    #[test]
    fn ipv6_networks_without_a_gateway_are_read_from_the_routes() {
        let number = |ip: &str| format!("{:032x}", u128::from(ip.parse::<Ipv6Addr>().unwrap()));
        let route = |destination: &str, prefix: &str, gateway: &str| {
            let [destination, any, gateway] = [destination, "::", gateway].map(number);
            format!("{destination} {prefix} {any} 00 {gateway} 00000100 00000001 00000000 00000001 docker0\n")
        };
        let routes = [
            route("fd00:1::", "50", "::"),
            route("fe80::", "40", "::"),
            route("fd00:2::", "40", "fd00:1::9"),
            route("::", "00", "::"),
            "short\n".to_owned(),
        ];
        let expected = IpNetwork::new("fd00:1::".parse().unwrap(), 80);
        assert_eq!(connected_ipv6_networks(&routes.concat()).collect::<Vec<_>>(), [("docker0", expected)]);
    }

    #[test]
    fn network_cards_and_what_uses_them_lead_out() {
        for (entries, expected) in
            [(&["flags", "upper_br0"][..], false), (&["device", "flags"], true), (&["lower_eth0"], true)]
        {
            let interface = tempfile::tempdir().unwrap();
            entries.iter().for_each(|name| fs::write(interface.path().join(name), "").unwrap());
            assert_eq!(leads_out(interface.path()), expected, "{entries:?}");
        }
    }

    #[test]
    fn addresses_of_interfaces_are_recognised() {
        // An address for documentation: no interface has it.
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        assert!(has_address(ip("127.0.0.1")) && !has_address(ip("192.0.2.1")));
    }
}
