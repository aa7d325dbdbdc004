//! The interfaces, routes and foreign firewall rules of the cluster network, by way of `ip` and `iptables`. All calls block.

use std::io::{self, ErrorKind, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;
use spec::network::{Ipv4Net, NetworkSettings, machine_address};

use super::{BRIDGE, TUNNEL};

/// What WireGuard adds to a packet at most, over IPv6.
const TUNNEL_OVERHEAD: u32 = 80;
/// The MTU of Ethernet. A link with larger frames may be the only one that has them.
const LINK_MTU_MAX: u32 = 1500;
/// Routes that an agent reports, so that a router's table fits a message.
const ROUTES_MAX: usize = 1000;

/// Finds a program, also where services and `cron` do not look.
pub(super) fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    dirs.map(|dir| dir.join(name)).find(|file| file.is_file())
}

/// Runs a program with this input, and returns its output. `nft` and `ip` write little before they have read all of it.
pub(super) fn run(program: &str, args: &[&str], input: &str) -> io::Result<String> {
    let missing = || io::Error::new(ErrorKind::NotFound, format!("the program {program} is missing"));
    let mut command = Command::new(find_program(program).ok_or_else(missing)?);
    let mut child =
        command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let written = child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!(
            "{program} failed: {}",
            errors.lines().next().unwrap_or_default()
        )));
    }
    written.map(|()| String::from_utf8_lossy(&output.stdout).into_owned())
}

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
    match Path::new("/proc/sys/net/bridge").exists() {
        true => Ok(()),
        false => run("modprobe", &["br_netfilter"], "").map(drop),
    }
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
        ["--ctorigsrc", "--ctorigdst"]
            .map(|end| (format!("{chain} -m conntrack {end} {}", settings.pool), chain == first))
    });
    // The machine itself has the agent's resolver, and may have the task behind a service address.
    let incoming = [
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
    Ok(())
}

/// Returns the networks that the machine has routes to, without those of the cluster network.
pub(super) fn routes() -> Vec<Ipv4Net> {
    parse_routes(&std::fs::read_to_string("/proc/net/route").unwrap_or_default())
}

/// Leaves out default routes, which VPNs write as two halves.
fn parse_routes(text: &str) -> Vec<Ipv4Net> {
    let routes = text.lines().skip(1).filter_map(|line| {
        let [interface, destination, _, _, _, _, _, mask, ..] =
            line.split_whitespace().collect::<Vec<_>>()[..]
        else {
            return None;
        };
        // The kernel prints the bytes of an address as a number of this machine.
        let address = |text| Some(Ipv4Addr::from(u32::from_str_radix(text, 16).ok()?.to_ne_bytes()));
        let route = Ipv4Net::with_netmask(address(destination)?, address(mask)?).ok()?;
        (route.prefix_len() > 1 && ![BRIDGE, TUNNEL].contains(&interface)).then_some(route)
    });
    routes.take(ROUTES_MAX).collect()
}
