//! `clusterctl machines check`, which `init` and `join` also run: whether machines reach each other, and will work after a reboot.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, bail, ensure};
use api::{MachineInfo, MachineList, MachineState, NetworkStatus, RouteList};
use parking_lot::Mutex;
use system::shell::quote;

use super::cluster::current_context;
use super::layout::Firewall;
use super::machine::{Machine, for_each};
use super::upgrade_plan::{ClusterView, FIREWALL_LEVEL, is_connected};
use super::{NEEDS_ROOT, addresses_in, firewall, require_consent, visitors};
use crate::args::ClientArgs;
use crate::host::ssh::SshAddress;
use crate::output::terminal;

/// Those of an agent, unless its settings have others: for transfers, and the ends of the range for tasks.
pub(crate) const AGENT_PORTS: [u16; 3] = [5052, 31_000, 32_000];

/// A machine as the others have to reach it.
#[derive(Clone)]
pub struct Node<'a> {
    /// `None` if SSH does not reach it.
    pub machine: Option<&'a Machine>,
    pub ip: IpAddr,
    pub tcp: Vec<u16>,
    /// Further ports, which only the cluster's machines and private networks reach.
    pub inner_tcp: Vec<u16>,
    /// The port of a name server that runs, which is closed like these.
    pub dns: Option<u16>,
    pub has_ingress: bool,
    /// Pairs of which neither is examined are left out.
    pub is_examined: bool,
}

/// What cannot be reached, by its address.
pub type Obstacles = BTreeMap<IpAddr, BTreeSet<String>>;

pub fn run(client: &ClientArgs, open_firewall: bool) -> anyhow::Result<()> {
    let context = current_context(client)?.filter(|context| !context.machines.is_empty());
    let context = context.context(NEEDS_ROOT)?;
    let machines = addresses_in(&context).iter().map(Machine::inspect).collect::<anyhow::Result<Vec<_>>>()?;
    let mut masters = machines.iter().filter(|machine| machine.facts.master.is_some());
    let first = masters.find(|machine| machine.view().is_ok()).context("no master has a leader")?;
    let view = first.view()?;
    let has_machine = |ip: &str| machines.iter().any(|machine| machine.facts.agent == ip.parse().ok());
    for agent in view.agents.iter().filter(|agent| !has_machine(&agent.ip)) {
        terminal::announce(&terminal::printable(&format!(
            "{}: not in the context, so only its ports are checked",
            agent.hostname
        )));
    }
    check_cluster(first, &machines, &[], open_firewall)?;
    let is_reachable = open_local_ports(&machines, open_firewall)?;
    ensure!(is_reachable, "visitors cannot reach an ingress: run the commands above, or add --open-firewall");
    let obstacles = visitors::obstacles(first, &machines, open_firewall)?;
    ensure!(obstacles.is_empty(), "{}", obstacles.join("; "));
    let ClusterView { agents, masters, .. } = first.view()?;
    for machine in MachineList::of(agents, masters).machines {
        let is_up = machine.state() != MachineState::Down
            && machine.master.is_none_or(|it| it.reachable != Some(false));
        ensure!(
            is_up,
            "{} does not respond to the leader; `clusterctl status` says what to do",
            machine.name
        );
    }
    for machine in machines.iter().filter(|machine| machine.facts.agent.is_some()) {
        let system = &machine.facts.volumes_file_system;
        let note = if ["xfs", "btrfs"].contains(&&**system) {
            ""
        } else {
            ", where mirrors suit only small databases (/docs/databases)"
        };
        machine.report(&format!("volumes are on {system}{note}"));
    }
    note_published_ports(first, &machines)?;
    show_open_ports(first, &view)?;
    terminal::announce("All checks have passed.");
    Ok(())
}

/// Checks installed machines, and their connections with the `others`.
pub(crate) fn check_cluster(
    first: &Machine,
    examined: &[Machine],
    others: &[Machine],
    open_firewall: bool,
) -> anyhow::Result<()> {
    let view = first.view()?;
    for_each(examined, |Machine { ssh, facts }| {
        let mut problems = facts.problems(&first.facts);
        problems.extend(
            (facts.agent.is_some() && facts.misses_docker_at_boot)
                .then(|| "Docker does not start at boot: run `systemctl enable docker`".to_owned()),
        );
        ensure!(problems.is_empty(), "{ssh}: {}", problems.join("; "));
        Ok(())
    })?;
    let nodes = nodes(&view, examined, others);
    let probe = || {
        let mut obstacles = probe(&nodes)?;
        let network: Option<NetworkStatus> =
            client::from_json(&first.clusterctl(&["-o", "json", "network"])?).ok();
        if network.is_some_and(|network| network.enabled) {
            let found = first.ssh.run(NETWORK_CHECK, &[])?;
            let api::NetworkCheck { problems, .. } =
                client::from_json(&found).context("cannot test the cluster network")?;
            // A machine that is down has problems of its own.
            let is_down = |problem: &String| {
                view.agents.iter().any(|it| !is_connected(it) && names(problem, &it.hostname))
            };
            for problem in problems.into_iter().filter(|problem| !is_down(problem)) {
                for node in nodes
                    .iter()
                    .filter(|node| node.machine.is_some_and(|it| names(&problem, &it.facts.hostname)))
                {
                    obstacles.entry(node.ip).or_default().insert(problem.clone());
                }
            }
        }
        Ok(obstacles)
    };
    clear(&nodes, probe()?, open_firewall, probe)
}

/// Prints what everybody reaches. Fails if an agent can't close the rest.
fn show_open_ports(first: &Machine, view: &ClusterView) -> anyhow::Result<()> {
    for agent in &view.agents {
        if let Some(condition) = agent.conditions.iter().find(|condition| condition.r#type == "firewall") {
            bail!("{}: {}", agent.hostname, condition.message);
        }
    }
    // Masters of 0.7 have no firewall.
    if view.feature_level() >= Some(FIREWALL_LEVEL) {
        let status = client::from_json(&first.clusterctl(&["-o", "json", "firewall"])?)?;
        for line in crate::output::firewall::status_lines(status) {
            terminal::announce(&line);
        }
    }
    Ok(())
}

/// Adds the rules that no probe between the machines misses: for visitors of an ingress, and for the names that containers ask for.
/// Without a person's consent it only prints them. Returns whether visitors can reach every ingress.
pub(crate) fn open_local_ports(machines: &[Machine], is_agreed: bool) -> anyhow::Result<bool> {
    let (mut changes, mut is_reachable) = (Vec::new(), true);
    for machine in machines.iter().filter(|machine| machine.facts.firewall.is_some()) {
        // The rules for the other machines may have opened some just now.
        let facts = Machine::inspect(&machine.ssh)?.facts;
        let for_visitors = firewall::missing_ingress_rule(&facts);
        is_reachable &= for_visitors.is_none();
        let rules = Vec::from_iter(for_visitors.into_iter().chain(firewall::missing_resolver_rule(&facts)));
        if !rules.is_empty() {
            changes.push((machine, rules.join(" && ")));
        }
    }
    if changes.is_empty() {
        return Ok(true);
    }

    if !is_agreed {
        terminal::announce(
            "A firewall keeps visitors from the ingress, or containers from DNS. These commands let them through:\n",
        );
        for (machine, rules) in &changes {
            terminal::announce(&format!("  {}", remote_command(&machine.ssh, rules)));
        }
        terminal::announce("");
        if require_consent("Run the commands above?", "--open-firewall").is_err() {
            return Ok(is_reachable);
        }
    }
    for_each(&changes, |(machine, rules)| {
        machine.report("opening the firewall for visitors and containers");
        machine.ssh.run(rules, &[]).map(drop)
    })?;
    Ok(true)
}

/// It exits with 1 if it has found problems.
const NETWORK_CHECK: &str =
    "clusterctl --master unix:/run/gantry/rest.sock -o json network check 2>/dev/null || true";

fn names(text: &str, host: &str) -> bool {
    text.split(|c: char| c.is_whitespace() || ",;:()".contains(c))
        .any(|word| word.trim_end_matches('.') == host)
}

/// Returns the machines of a cluster that respond or are examined.
pub fn nodes<'a>(view: &ClusterView, examined: &'a [Machine], others: &'a [Machine]) -> Vec<Node<'a>> {
    let all = MachineList::of(view.agents.clone(), view.masters.clone()).machines;
    let node = |it: MachineInfo| {
        let ip = it.ip.parse().ok()?;
        let is_it = |machine: &&Machine| {
            machine.facts.agent.or(machine.facts.master_rpc.map(|rpc| rpc.ip())) == Some(ip)
        };
        let (own, other) = (examined.iter().find(is_it), others.iter().find(is_it));
        if it.state() == MachineState::Down
            && (own.is_none() || all.iter().any(|new| new.ip == it.ip && new.state() != MachineState::Down))
        {
            return None;
        }
        let (machine, master) = (own.or(other), it.master.filter(|master| master.reachable == Some(true)));
        let port = |address: &Option<String>| {
            address.as_ref()?.parse().ok().filter(|at: &SocketAddr| at.ip() == ip).map(|at| at.port())
        };
        let mut tcp = Vec::from_iter(master.iter().flat_map(|it| [&it.rpc, &it.http]).filter_map(port));
        let mut inner_tcp = Vec::from_iter(master.iter().filter_map(|it| port(&it.dns)));
        if let Some(agent) = &it.agent {
            tcp.extend(
                machine
                    .map(|machine| machine.facts.transfer_port.unwrap_or(AGENT_PORTS[0]))
                    .filter(|port| *port != 0),
            );
            inner_tcp.extend(agent.ports.iter().take(1).flat_map(|range| [range.begin, range.end]));
        }
        let has_ingress = machine.is_some_and(|machine| machine.facts.is_port_taken(None, 80));
        Some(Node {
            machine,
            ip,
            tcp,
            inner_tcp,
            dns: master.and_then(|it| port(&it.dns)),
            has_ingress,
            is_examined: own.is_some(),
        })
    };
    all.iter().cloned().filter_map(node).collect()
}

/// Tries the ports of each machine from each other one.
pub fn probe(nodes: &[Node<'_>]) -> anyhow::Result<Obstacles> {
    let obstacles = Mutex::new(Obstacles::new());
    for_each(nodes, |from| {
        let Some(Machine { ssh, .. }) = from.machine else { return Ok(()) };
        let mut words = Vec::new();
        for to in nodes.iter().filter(|to| to.ip != from.ip && (from.is_examined || to.is_examined)) {
            let ports = to
                .tcp
                .iter()
                .chain(&to.inner_tcp)
                .map(|port| ("tcp", port))
                .chain(to.dns.iter().map(|port| ("udp", port)));
            words.extend(
                ports.flat_map(|(protocol, port)| [protocol.to_owned(), to.ip.to_string(), port.to_string()]),
            );
        }
        let mut closed = BTreeMap::<IpAddr, BTreeSet<_>>::new();
        for line in
            ssh.run(include_str!("probe.sh"), &Vec::from_iter(words.iter().map(String::as_str)))?.lines()
        {
            let [protocol, ip, port] = Vec::from_iter(line.split(' '))[..] else { continue };
            closed
                .entry(ip.parse()?)
                .or_default()
                .insert((port.parse::<u16>()?, if protocol == "udp" { "/udp" } else { "" }));
        }
        for (ip, ports) in closed {
            let ports =
                Vec::from_iter(ports.iter().map(|(port, protocol)| format!("{port}{protocol}"))).join(", ");
            let mut obstacles = obstacles.lock();
            obstacles.entry(ip).or_default().insert(format!("{ssh} cannot reach {ip} port {ports}"));
        }
        Ok(())
    })?;
    Ok(obstacles.into_inner())
}

fn peers(nodes: &[Node<'_>], of: &Node<'_>) -> Vec<IpAddr> {
    nodes.iter().map(|node| node.ip).filter(|ip| *ip != of.ip).collect()
}

fn describe(obstacles: &Obstacles) -> String {
    Vec::from_iter(obstacles.values().flatten().map(String::as_str).collect::<BTreeSet<_>>()).join("; ")
}

/// Succeeds if nothing is in the way, or once the firewalls that were in the way have their rules.
pub fn clear(
    nodes: &[Node<'_>],
    mut obstacles: Obstacles,
    is_agreed: bool,
    probe: impl Fn() -> anyhow::Result<Obstacles>,
) -> anyhow::Result<()> {
    let mut changes: Vec<(&Machine, String)> = Vec::new();
    for (node, machine) in nodes.iter().filter_map(|node| Some((node, node.machine?))) {
        if nodes.len() > 1 && firewall::blocks_containers(&machine.facts) {
            let text =
                format!("firewalld on {} keeps other machines from its containers", machine.facts.hostname);
            obstacles.entry(node.ip).or_default().insert(text);
        }
        if let Some(kind) = machine.facts.firewall.filter(|_| obstacles.contains_key(&node.ip)) {
            changes
                .push((machine, firewall::rules(kind, &peers(nodes, node), node.has_ingress).join(" && ")));
        }
    }
    if !changes.is_empty() {
        if !is_agreed {
            terminal::announce("These commands let the machines reach each other:\n");
            changes.iter().for_each(|(machine, rules)| {
                terminal::announce(&format!("  {}", remote_command(&machine.ssh, rules)))
            });
            terminal::announce("");
            require_consent(
                &format!("{}. Run the commands above?", describe(&obstacles)),
                "--open-firewall",
            )?;
        }
        for_each(&changes, |(machine, rules)| {
            machine.report("opening the firewall for the other machines");
            machine.ssh.run(rules, &[]).map(drop)
        })?;
        obstacles = probe()?;
    }
    if !obstacles.is_empty() {
        bail!("{}: check the firewall, also that of your provider", describe(&obstacles));
    }
    Ok(())
}

/// Returns a line that a person can paste on their own computer.
pub(super) fn remote_command(ssh: &SshAddress, script: &str) -> String {
    match ssh.user() {
        Some("root") => format!("ssh {ssh} {}", quote(script)),
        _ => format!("ssh {ssh} {}", quote(&format!("sudo sh -c \"{script}\""))),
    }
}

/// Docker's rules pass the firewall on the machine of the task, and the other machines forward the port with an ordinary socket.
fn note_published_ports(first: &Machine, machines: &[Machine]) -> anyhow::Result<()> {
    let RouteList { routes, .. } = client::from_json(&first.clusterctl(&["-o", "json", "routes"])?)?;
    let port = |url: &str| {
        let (protocol, at) =
            url.split_once("://").filter(|(protocol, _)| ["tcp", "udp"].contains(protocol))?;
        at.parse()
            .ok()
            .filter(|at: &SocketAddr| !at.ip().is_loopback())
            .map(|at| format!("{}/{protocol}", at.port()))
    };
    for port in routes.iter().filter_map(|route| port(&route.url)).collect::<BTreeSet<_>>() {
        for machine in machines.iter().filter(|machine| !machine.facts.allowed_ports.contains(&port)) {
            let rule = match machine.facts.firewall {
                None => continue,
                Some(Firewall::Ufw) => format!("ufw allow {port}"),
                Some(_) => {
                    format!("firewall-cmd --add-port={port} && firewall-cmd --permanent --add-port={port}")
                }
            };
            let command = remote_command(&machine.ssh, &rule);
            machine.report(&format!("warning: the firewall has no rule for the port {port}, which may answer only while its task runs here: {command}"));
        }
    }
    Ok(())
}
