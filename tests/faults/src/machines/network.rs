//! The network of a fault test: each node has a network namespace with one address on a bridge, and every
//! pair of nodes can be disconnected in either direction.
//!
//! Each node knows the MAC addresses of the others through permanent neighbour entries. A cut replaces such
//! an entry by an unused address. Packets are then lost without an error for the sender, as with a pulled
//! cable. This needs only iproute2.

use std::io::Write;
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, bail};

/// A MAC address that no node has.
const UNUSED_MAC: &str = "02:67:61:6e:ff:ff";
/// Delay of a slow link and its variation.
const LINK_DELAY: [&str; 3] = ["delay", "80ms", "40ms"];
/// Bandwidth of a slow link if the kernel cannot delay packets; some packets always wait.
const BANDWIDTH_LIMIT: [&str; 6] = ["rate", "400kbit", "burst", "4kb", "latency", "2s"];

/// The first bytes of all addresses. They are fixed when the first one is used.
static PREFIX: OnceLock<[u8; 3]> = OnceLock::new();

/// Gives the networks of this process public addresses, as rented servers have. Call it before anything else of this module.
pub fn use_public_addresses() {
    let public = [198, 51, 100];
    assert_eq!(*PREFIX.get_or_init(|| public), public, "private addresses are in use");
}

fn address(last: u8) -> IpAddr {
    let [a, b, c] = *PREFIX.get_or_init(|| [10, 99, 0]);
    Ipv4Addr::new(a, b, c, last).into()
}

/// Returns the address from which the test itself reaches the nodes.
pub fn client_ip() -> IpAddr {
    address(1)
}

/// A node, identified by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NetworkNode(pub u8);

impl NetworkNode {
    /// Returns the IP address of the node.
    pub fn ip(self) -> IpAddr {
        address(10 + self.0)
    }

    fn mac(self) -> String {
        format!("02:67:61:6e:00:{:02x}", self.0)
    }
}

/// The bridge and its nodes.
pub struct BridgeNetwork {
    names: Vec<String>,
    can_delay: bool,
}

impl BridgeNetwork {
    /// Creates a network of nodes with these names, all connected.
    pub fn new(names: Vec<String>) -> anyhow::Result<Self> {
        ip(
            None,
            &[
                "link set lo up",
                "link add hub type bridge",
                &format!("addr add {}/24 dev hub", client_ip()),
                "link set hub up",
            ],
        )?;
        let mut network = Self { names, can_delay: false };
        for node in network.nodes() {
            network.add(node)?;
        }
        for node in network.nodes() {
            network.heal(node, &network.nodes())?;
        }
        network.can_delay = network.probe_delay();
        Ok(network)
    }

    /// Returns all nodes.
    pub fn nodes(&self) -> Vec<NetworkNode> {
        (0..self.names.len()).filter_map(|index| u8::try_from(index).ok().map(NetworkNode)).collect()
    }

    /// Returns the name of a node's namespace.
    pub fn name(&self, node: NetworkNode) -> &str {
        &self.names[usize::from(node.0)]
    }

    fn add(&self, node: NetworkNode) -> anyhow::Result<()> {
        let (name, mac) = (self.name(node), node.mac());
        ip(
            None,
            &[
                &format!("netns add {name}"),
                &format!("link add to-{name} type veth peer name eth0 netns {name} address {mac}"),
                &format!("link set to-{name} master hub up"),
            ],
        )?;
        let address = format!("addr add {}/24 dev eth0", node.ip());
        ip(Some(name), &["link set lo up", &address, "link set eth0 up"])
    }

    /// Drops everything that `from` sends to any of `to`.
    pub fn cut(&self, from: NetworkNode, to: &[NetworkNode]) -> anyhow::Result<()> {
        self.set_neighbours(from, to, |_| UNUSED_MAC.to_owned())
    }

    /// Lets packets of `from` reach `to` again.
    pub fn heal(&self, from: NetworkNode, to: &[NetworkNode]) -> anyhow::Result<()> {
        self.set_neighbours(from, to, NetworkNode::mac)
    }

    /// Disconnects a node from everything for good, also from clients.
    pub fn disconnect(&self, node: NetworkNode) -> anyhow::Result<()> {
        ip(None, &[&format!("link set to-{} down", self.name(node))])
    }

    fn set_neighbours(
        &self,
        from: NetworkNode,
        to: &[NetworkNode],
        mac: impl Fn(NetworkNode) -> String,
    ) -> anyhow::Result<()> {
        let set = |other: &NetworkNode| {
            format!("neigh replace {} lladdr {} nud permanent dev eth0", other.ip(), mac(*other))
        };
        let lines: Vec<String> = to.iter().filter(|other| **other != from).map(set).collect();
        ip(Some(self.name(from)), &lines.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Returns whether the kernel can delay packets. If not, slow links have a low bandwidth instead.
    fn probe_delay(&self) -> bool {
        let Some(first) = self.nodes().first().copied() else { return false };
        let can = self.qdisc(first, "netem", &LINK_DELAY).is_ok();
        can && self.remove_delay(first).is_ok()
    }

    /// Slows the outgoing packets of a node.
    pub fn add_delay(&self, node: NetworkNode) -> anyhow::Result<()> {
        if self.can_delay {
            self.qdisc(node, "netem", &LINK_DELAY)
        } else {
            self.qdisc(node, "tbf", &BANDWIDTH_LIMIT)
        }
    }

    /// Describes how links are slowed.
    pub fn delay_description(&self) -> String {
        if self.can_delay { LINK_DELAY.join(" ") } else { BANDWIDTH_LIMIT.join(" ") }
    }

    /// Ends the effect of [`BridgeNetwork::add_delay`].
    pub fn remove_delay(&self, node: NetworkNode) -> anyhow::Result<()> {
        run(Command::new("tc").args(["-n", self.name(node), "qdisc", "del", "dev", "eth0", "root"]))
    }

    fn qdisc(&self, node: NetworkNode, kind: &str, options: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new("tc");
        command.args(["-n", self.name(node), "qdisc", "replace", "dev", "eth0", "root", kind]).args(options);
        run(&mut command)
    }

    /// Returns a command that runs a program on a node.
    pub fn command(&self, node: NetworkNode, program: &std::path::Path) -> Command {
        crate::machines::LightMachine::new(self, node).command(program)
    }
}

/// Runs a batch of `ip` commands, optionally in a namespace.
fn ip(namespace: Option<&str>, lines: &[&str]) -> anyhow::Result<()> {
    if lines.is_empty() {
        return Ok(());
    }
    let mut command = Command::new("ip");
    if let Some(name) = namespace {
        command.args(["-n", name]);
    }
    command.args(["-batch", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context("cannot run ip")?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all((lines.join("\n") + "\n").as_bytes())?;
    }
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("ip: {}: {}", lines.join("; "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
