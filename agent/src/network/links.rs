//! The interfaces, routes and foreign firewall rules of the cluster network, by way of `ip` and `iptables`. All calls block.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use serde::Deserialize;
use spec::wire::network::{Ipv4Net, NetworkSettings, machine_address};

use super::{BRIDGE, TUNNEL};
use crate::host::programs::{find_program, run};

/// What WireGuard adds to a packet at most, over IPv6.
const TUNNEL_OVERHEAD: u32 = 80;
/// The MTU of Ethernet. A link with larger frames may be the only one that has them.
const LINK_MTU_MAX: u32 = 1500;

/// An interface, as `ip -json -details address` describes it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NetworkInterface {
    ifname: String,
    mtu: u32,
    flags: Vec<String>,
    addr_info: Vec<InterfaceAddress>,
    linkinfo: serde_json::Value,
}

#[derive(Debug, Deserialize)]
struct InterfaceAddress {
    local: Option<IpAddr>,
    prefixlen: Option<u8>,
}

fn interfaces(filter: &[&str]) -> io::Result<Vec<NetworkInterface>> {
    let listed = run("ip", &[&["-json", "-details", "address", "show"], filter].concat(), "")?;
    Ok(serde_json::from_str(&listed)?)
}

impl NetworkInterface {
    /// Returns the commands that bring it up with this MTU, and with this IPv4 address alone.
    fn repairs(&self, name: &str, address: Ipv4Addr, prefix: u8, mtu: u32) -> String {
        let mut commands = String::new();
        let addresses =
            self.addr_info.iter().filter_map(|it| it.local.filter(IpAddr::is_ipv4).zip(it.prefixlen));
        if !addresses.eq([(address.into(), prefix)]) {
            commands += &format!(
                "address flush dev {name} scope global\naddress add {address}/{prefix} dev {name}\n"
            );
        }
        if self.mtu != mtu || !self.flags.iter().any(|flag| flag == "UP") {
            commands += &format!("link set {name} mtu {mtu} up\n");
        }
        commands
    }
}

/// Returns the MTU of the network on this machine.
pub(super) fn bridge_mtu() -> io::Result<usize> {
    Ok(interfaces(&["dev", BRIDGE])?.first().ok_or(ErrorKind::NotFound)?.mtu as usize)
}

/// Creates or repairs the bridge and the routes, and brings up the tunnel if there is one. Returns the MTU, which follows from that
/// of the interface with the address `own`. Docker uses a bridge that exists, and leaves it alone when it stops.
pub(super) fn set_up(settings: NetworkSettings, subnet: Ipv4Net, own: IpAddr) -> io::Result<u32> {
    let (all, absent) = (interfaces(&[])?, NetworkInterface::default());
    let named = |name: &str| all.iter().find(|it| it.ifname == name);
    let link = all.iter().find(|it| it.addr_info.iter().any(|address| address.local == Some(own)));
    let mtu = link.map_or(LINK_MTU_MAX, |it| it.mtu.min(LINK_MTU_MAX)).saturating_sub(TUNNEL_OVERHEAD);
    let (address, pool) = (machine_address(subnet), settings.pool);
    let mut commands = String::new();
    if named(BRIDGE).is_none() {
        // Otherwise the hardware address would change with the containers.
        let [a, b, c, d] = address.octets();
        commands += &format!("link add {BRIDGE} address 02:67:{a:02x}:{b:02x}:{c:02x}:{d:02x} type bridge\n");
    }
    let bridge = named(BRIDGE).unwrap_or(&absent);
    if bridge.linkinfo["info_data"]["nf_call_iptables"] != 1 {
        commands += &format!("link set {BRIDGE} type bridge nf_call_iptables 1\n");
    }
    commands += &bridge.repairs(BRIDGE, address, subnet.prefix_len(), mtu);
    // Service addresses need some route before they are translated. Without a tunnel nothing may leave by the default route.
    commands += &format!("route replace {} dev {BRIDGE} src {address}\n", settings.services());
    commands += &format!("route replace {pool} dev {BRIDGE} src {address} metric 20\n");
    if let Some(tunnel) = named(TUNNEL) {
        commands += &tunnel.repairs(TUNNEL, address, 32, mtu);
        commands += &format!("route replace {pool} dev {TUNNEL} src {address} metric 10\n");
    }
    run("ip", &["-batch", "-"], &commands).map(|_| mtu)
}

/// Has the rules apply between the containers on the bridge, too. Without that neither groups are kept apart, nor do the answers of
/// a neighbour come from its service address.
pub(super) fn load_bridge_filter() -> io::Result<()> {
    load_for_own_bridge(Path::new("/proc/sys/net/bridge"), || run("modprobe", &["br_netfilter"], ""))
}

/// The module begins by filtering all bridges, so that Docker's `DROP` policy cuts off bridged virtual machines. Ours asks for it
/// with `nf_call_iptables`. If the module was loaded before, its `settings` are somebody's choice.
fn load_for_own_bridge(settings: &Path, load: impl FnOnce() -> io::Result<String>) -> io::Result<()> {
    if settings.exists() {
        return Ok(());
    }
    load()?;
    let switch_off = |tables| std::fs::write(settings.join(format!("bridge-nf-call-{tables}")), "0");
    ["iptables", "ip6tables", "arptables"].into_iter().try_for_each(switch_off)
}

/// Lets the bridge send a container's packets back to it, as when it calls its own service address.
pub(super) fn allow_hairpins() -> io::Result<()> {
    let mut ports = interfaces(&["master", BRIDGE])?;
    ports.retain(|port| port.linkinfo["info_slave_data"]["hairpin"] == false);
    let commands =
        ports.iter().map(|port| format!("link set {} type bridge_slave hairpin on\n", port.ifname));
    if !ports.is_empty() {
        // A container may have ended meanwhile. The next check makes up for anything else.
        let _failed_for_some = run("ip", &["-force", "-batch", "-"], &commands.collect::<String>());
    }
    Ok(())
}

/// Deletes the bridge with its routes, if it exists.
pub(super) fn remove_bridge() -> io::Result<()> {
    match interfaces(&[])?.iter().any(|it| it.ifname == BRIDGE) {
        true => run("ip", &["link", "delete", BRIDGE], "").map(drop),
        false => Ok(()),
    }
}

/// Has iptables accept the connections from and to the pool, or with `is_wanted` false no longer. What one table accepts another
/// may still drop, as Docker's policy for `FORWARD` and ufw's for `INPUT` do. Our own table has judged these connections already.
pub(super) fn pass_iptables(settings: NetworkSettings, is_wanted: bool) -> io::Result<()> {
    if find_program("iptables").is_none() {
        return Ok(());
    }
    let listed = run("iptables", &["-w", "5", "-S"], "")?;
    let has = |line: &str| listed.lines().any(|it| it == line);
    // Docker puts its own rules first in `FORWARD` whenever it starts.
    let first = if has("-A FORWARD -j DOCKER-USER") { "DOCKER-USER" } else { "FORWARD" };
    let forwarded = ["DOCKER-USER", "FORWARD"].into_iter().flat_map(|chain| {
        ["--ctorigsrc", "--ctorigdst", "--ctreplsrc"]
            .map(|end| (format!("{chain} -m conntrack {end} {}", settings.pool), chain == first))
    });
    // The machine itself answers the tests of others, has the agent's resolver, and may have the task behind a service address.
    let incoming = [
        format!("INPUT -i {TUNNEL} -p icmp -m icmp --icmp-type 8"),
        format!("INPUT -i {BRIDGE} -p udp -m udp --dport 53"),
        format!("INPUT -i {BRIDGE} -p tcp -m tcp --dport 53"),
        format!("INPUT -m conntrack --ctorigdst {}", settings.services()),
    ];
    for (rule, is_needed) in forwarded.chain(incoming.map(|rule| (rule, true))) {
        let rule = rule + " -j ACCEPT";
        let verb = match (has(&format!("-A {rule}")), is_wanted && is_needed) {
            (false, true) => "-I",
            (true, false) => "-D",
            _ => continue,
        };
        run("iptables", &["-w", "5", verb].into_iter().chain(rule.split(' ')).collect::<Vec<_>>(), "")?;
    }
    pass_raw_table(is_wanted)
}

/// Docker 28 drops what is routed to the containers of a network that an earlier version has created. Such a network is replaced
/// only when it is empty, so until then the tunnel's packets pass those rules.
fn pass_raw_table(is_wanted: bool) -> io::Result<()> {
    let raw = |arguments: String| {
        run("iptables", &format!("-w 5 -t raw {arguments}").split(' ').collect::<Vec<_>>(), "")
    };
    // A kernel may lack the table.
    let Ok(listed) = raw("-S PREROUTING".to_owned()) else { return Ok(()) };
    let rule = format!("PREROUTING -i {TUNNEL} -j ACCEPT");
    let is_dropped =
        listed.lines().any(|line| line.contains(&format!("! -i {BRIDGE} ")) && line.ends_with("-j DROP"));
    match (listed.contains(&rule), is_wanted && is_dropped) {
        (false, true) => raw(format!("-I {rule}")).map(drop),
        (true, false) => raw(format!("-D {rule}")).map(drop),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn other_bridges_stay_unfiltered_unless_the_module_was_loaded_before() {
        let dir = tempfile::tempdir().unwrap();
        let settings = dir.path().join("bridge");
        let files = ["iptables", "ip6tables", "arptables"]
            .map(|name| settings.join(format!("bridge-nf-call-{name}")));
        let load = || {
            fs::create_dir_all(&settings)?;
            files.iter().try_for_each(|file| fs::write(file, "1")).map(|()| String::new())
        };
        let values = || files.each_ref().map(|file| fs::read_to_string(file).unwrap());
        load_for_own_bridge(&settings, load).unwrap();
        assert_eq!(values(), ["0"; 3]);
        load().unwrap();
        load_for_own_bridge(&settings, load).unwrap();
        assert_eq!(values(), ["1"; 3]);
    }
}
