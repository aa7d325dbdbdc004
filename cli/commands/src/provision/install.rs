//! `clusterctl init` and `clusterctl join` over SSH: check all machines, then run `clusterctl install` on each.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use api::NewJoinToken;

use super::binary::{Binary, OWN_VERSION};
use super::check::{self, AGENT_PORTS, Node, Obstacles};
use super::cluster::{Cluster, current_context, runtime};
use super::layout::address_choices;
use super::machine::{Machine, for_each, retry};
use super::upgrade_plan::{ClusterView, Service};
use super::{addresses_in, require_consent, visitors};
use crate::args::ClientArgs;
use crate::args::machine::{InitArgs, JoinArgs, MachineMasterArgs, SshInstallArgs};
use crate::contexts;
use crate::host::ssh::SshAddress;
use crate::output::terminal;

/// Beside the cluster's other ports, and not one that Compose projects publish.
const HTTP_PORT: u16 = 5051;
pub const MASTERS: usize = 3;
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const INCOMPLETE: &str = "the installation is incomplete, and the same command continues it";

/// Takes the service and its options, and further settings on standard input. Those of an earlier attempt may have an expired token.
const INSTALL: &str = r#"umask 022; settings=$(cat); file=/etc/gantry/$1.conf; [ ! -e "$file" ] || mv "$file" "$file.old"
trap '[ -e "$file" ] || [ ! -e "$file.old" ] || mv "$file.old" "$file"; rm -f "$file.old"' EXIT
echo "$settings" | clusterctl install "$@" --settings - --no-start >/dev/null
systemctl daemon-reload; systemctl --quiet enable "gantry-$1"; systemctl restart "gantry-$1""#;

/// Prints where the master's data has gone.
const SET_MASTER_ASIDE: &str = r#"systemctl stop gantry-master; kept=/var/backups/gantry/master-$(date -u +%Y%m%dT%H%M%SZ)
umask 077; mkdir -p "$kept"; [ ! -d /var/lib/gantry/ ] || find /var/lib/gantry/ -mindepth 1 -maxdepth 1 -exec mv {} "$kept" \;
echo "$kept""#;

/// What a person has asked of new machines.
pub struct Wishes<'a> {
    /// Machines get a master until the cluster has so many.
    pub masters: usize,
    /// An address that one of the machines must use.
    pub ip: Option<IpAddr>,
    pub ports: &'a MachineMasterArgs,
    pub options: &'a SshInstallArgs,
    pub host_dns: bool,
    /// A machine that the leader may not have missed yet.
    pub switched_off: Option<IpAddr>,
    /// Further options of their agents.
    pub agent: Vec<String>,
}

/// What `init` and `join` have in common.
struct Installation<'a> {
    /// The machine whose master the others join.
    first: &'a Machine,
    /// The cluster so far.
    view: ClusterView,
    machines: &'a [Machine],
    /// The members that SSH reaches, besides these.
    others: &'a [Machine],
    wishes: Wishes<'a>,
}

/// A machine with its place in the cluster.
struct Member<'a> {
    machine: &'a Machine,
    ip: IpAddr,
    has_master: bool,
}

pub fn init(client: &ClientArgs, args: &InitArgs) -> anyhow::Result<()> {
    let machines = Machine::inspect_all(&args.machines)?;
    let first = &machines[0];
    let name = client.context.clone().unwrap_or_else(|| first.facts.hostname.clone());
    contexts::check_name(&name).context("name the cluster with --context")?;
    ensure!(
        contexts::find(&name)?.is_none_or(|saved| addresses_in(&saved).contains(&first.ssh)),
        "the context {name} is another cluster: choose a new name with --context"
    );
    ensure!(
        first.facts.is_first || !first.facts.is_installed(),
        "{0} already belongs to a cluster. To use that one: `clusterctl contexts add NAME {0}`",
        first.ssh
    );
    // The agent is installed once the master works.
    let view = if first.facts.agent.is_some() { first.view()? } else { ClusterView::default() };
    let wishes = Wishes {
        switched_off: None,
        masters: MASTERS,
        ip: args.ip,
        ports: &args.master,
        options: &args.ssh,
        host_dns: args.host_dns,
        agent: Vec::new(),
    };
    let installation = Installation { first, view, machines: &machines, others: &[], wishes };
    installation.run(&name, || Ok(()))?;
    first.report("enabling the cluster network");
    // With JSON it leaves the test of the tunnels to what follows.
    first.clusterctl(&["-o", "json", "network", "enable"]).context(INCOMPLETE)?;
    let has_visitors = installation.verify()?;
    let view = first.view()?;
    advise_on_masters(&view, &machines);
    let closed = if has_visitors {
        ""
    } else {
        " Visitors don't reach it yet: see above, and try again with `clusterctl machines check`."
    };
    terminal::announce(&format!(
        "\nThe cluster is ready, and {name} is your current context.{closed}\n\n  \
         clusterctl compose up               deploys a project\n  \
         clusterctl ui                       opens the web UI\n  \
         clusterctl backups enable TARGET    saves all data and keys\n  \
         clusterctl alerts add URL           tells you when something fails"
    ));
    if reaches_api(&view) {
        terminal::announce(
            "  clusterctl env                      prints the address, the CA and a token for curl",
        );
    }
    if !args.host_dns && !machines.iter().any(|machine| machine.facts.lacks("systemd-resolved")) {
        terminal::announce(
            "\nTasks resolve names such as leader.mesos. For the machines to do so too, repeat this command with --host-dns.",
        );
    }
    Ok(())
}

/// Whether programs on this computer reach a master without SSH. They don't if its API is on a private network.
fn reaches_api(view: &ClusterView) -> bool {
    let address = view.masters.iter().find_map(|master| master.http.as_ref()?.parse().ok());
    address.is_some_and(|address| TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_ok())
}

pub fn join(client: &ClientArgs, args: &JoinArgs) -> anyhow::Result<()> {
    let addresses = args.machines();
    ensure!(
        addresses.len() == args.targets.len() && args.token.is_none() && args.master.name.is_none(),
        "with ssh://, the context names the cluster: leave out its address, --token and --name"
    );
    let context = current_context(client)?
        .context("there is no context to join: add one with `clusterctl contexts add NAME ssh://HOST`")?;
    let masters = if args.agent_only { 0 } else { MASTERS };
    let wishes = Wishes {
        switched_off: None,
        masters,
        ip: args.ip,
        ports: &args.master,
        options: &args.ssh,
        host_dns: args.host_dns,
        agent: Vec::new(),
    };
    let machines = Machine::inspect_all(&addresses)?;
    let view = add_to(&context.name, &addresses_in(&context), &machines, wishes, || Ok(()))?;
    if !Cluster::connect(client, true).is_ok_and(|cluster| cluster.announce_next_step()) {
        advise_on_masters(&view, if args.agent_only { &[] } else { &machines });
    }
    Ok(())
}

/// Installs machines for the cluster that has these `members`, and returns it as it is then. `on_checked` runs once they have passed
/// their checks, and all questions are answered.
pub fn add_to(
    context: &str,
    members: &[SshAddress],
    machines: &[Machine],
    wishes: Wishes<'_>,
    on_checked: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<ClusterView> {
    let (first, view) =
        Machine::find_master(members).with_context(|| format!("no master of {context} responds over SSH"))?;
    let is_other = |ssh: &&SshAddress| machines.iter().all(|machine| machine.ssh != **ssh);
    let inspect =
        |ssh: &SshAddress| if *ssh == first.ssh { Some(first.clone()) } else { Machine::inspect(ssh).ok() };
    let others = Vec::from_iter(members.iter().filter(is_other).filter_map(inspect));
    let installation = Installation { first: &first, view, machines, others: &others, wishes };
    installation.run(context, on_checked)?;
    installation.verify()?;
    first.view()
}

/// Says what it takes to have three masters that respond.
fn advise_on_masters(view: &ClusterView, new: &[Machine]) {
    let dead = view.masters.iter().find(|master| master.reachable == Some(false));
    let spare = new.iter().find(|machine| {
        view.masters.iter().all(|master| master.name.as_ref() != Some(&machine.facts.hostname))
    });
    if let Some((dead, spare)) = dead
        .and_then(|master| master.rpc.as_ref()?.parse::<SocketAddr>().ok().zip(master.name.as_ref()))
        .zip(spare)
    {
        terminal::announce(&terminal::printable(&format!(
            "The master {} does not respond. If it is gone for good, give its seat to {}: clusterctl machines replace {} {}",
            dead.1,
            spare.facts.hostname,
            dead.0.ip(),
            spare.ssh
        )));
    } else if view.masters.len() == 2 {
        terminal::announce(
            "With two masters, the cluster needs both. Add a third: clusterctl join ssh://HOST",
        );
    }
}

impl Installation<'_> {
    fn run(&self, context: &str, on_checked: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let (members, obstacles) = self.check().context("nothing was changed")?;
        let nodes = self.nodes(&members);
        check::clear(&nodes, obstacles, self.wishes.options.open_firewall, || check::probe(&nodes))
            .context("nothing was installed")?;
        for Member { machine, ip, has_master } in &members {
            machine.report(&format!("{} at {ip}", if *has_master { "master and agent" } else { "agent" }));
        }
        self.prepare(on_checked)?;
        members.iter().try_for_each(|member| self.add(member)).context(INCOMPLETE)?;
        let addresses: Vec<_> = self.machines.iter().map(|machine| machine.ssh.to_string()).collect();
        runtime()?.block_on(contexts::add_machines(context, &addresses, true)).context(INCOMPLETE)
    }

    /// Checks the machines again, now that their services listen. Returns whether visitors reach them.
    fn verify(&self) -> anyhow::Result<bool> {
        let checking = || {
            let inspect = |all: &[Machine]| {
                all.iter().map(|machine| Machine::inspect(&machine.ssh)).collect::<anyhow::Result<Vec<_>>>()
            };
            let (machines, others) = (inspect(self.machines)?, inspect(self.others)?);
            check::check_cluster(self.first, &machines, &others, self.wishes.options.open_firewall)?;
            // The cluster works without visitors, and people may want to deploy before they let them in.
            check::open_local_ports(&machines, self.wishes.options.open_firewall)?;
            let obstacles = visitors::obstacles(self.first, &machines, self.wishes.options.open_firewall)?;
            machines.iter().for_each(|machine| machine.report("ready"));
            obstacles.iter().for_each(|obstacle| terminal::announce(obstacle));
            anyhow::Ok(obstacles.is_empty())
        };
        checking().context("Gantry is installed, but not ready; the same command checks it again")
    }

    fn http_port(&self) -> u16 {
        self.wishes.ports.http_port.unwrap_or(HTTP_PORT)
    }

    fn check(&self) -> anyhow::Result<(Vec<Member<'_>>, Obstacles)> {
        ensure!(
            self.first.facts.switched.is_empty(),
            "an upgrade is in progress: finish it with `clusterctl upgrade`, or roll it back"
        );
        for_each(self.machines, |machine| self.check_machine(machine))?;
        let (members, obstacles) = self.choose_addresses()?;
        for_each(&members, |member| self.check_ports(member))?;
        Ok((members, obstacles))
    }

    fn check_machine(&self, Machine { ssh, facts }: &Machine) -> anyhow::Result<()> {
        let mut problems = facts.problems(&self.first.facts);
        let name = &facts.hostname;
        // A master with the name of another one would replace it.
        let is_name_taken = self.machines.iter().filter(|other| other.facts.hostname == *name).count() > 1
            || !facts.is_installed() && self.view.has_name(name);
        if is_name_taken {
            problems
                .push(format!("another machine is also called {name}: run `hostnamectl set-hostname NAME`"));
        }
        let mut masters = self.view.masters.iter().filter_map(|master| master.rpc.as_ref());
        let is_member = *ssh == self.first.ssh || self.view.check_ready(facts, Service::Agent).is_ok();
        if facts.is_installed() && !is_member && !masters.any(|rpc| facts.contacts.contains(rpc)) {
            problems.push(format!("it belongs to another cluster: run `clusterctl uninstall {ssh}`"));
        }
        if facts.is_packaged && facts.version.as_deref() != Some(self.version()) {
            problems.push(format!("its Gantry package must have the version {}", self.version()));
        }
        if self.wishes.host_dns && facts.lacks("systemd-resolved") {
            problems.push("--host-dns needs systemd-resolved, which does not run".to_owned());
        }
        ensure!(problems.is_empty(), "{ssh}: {}", problems.join("; "));
        Ok(())
    }

    fn check_ports(&self, Member { machine, ip, has_master }: &Member<'_>) -> anyhow::Result<()> {
        let Machine { ssh, facts } = machine;
        let MachineMasterArgs { rpc_port, dns_port, .. } = *self.wishes.ports;
        let ports = [("--http-port", self.http_port()), ("--rpc-port", rpc_port), ("--dns-port", dns_port)];
        for (option, port) in ports.into_iter().filter(|_| *has_master && facts.master.is_none()) {
            let is_free = !facts.is_port_taken(Some(*ip), port)
                && ports.iter().filter(|other| other.1 == port).count() == 1;
            ensure!(is_free, "{ssh}: port {port} is in use: choose another with {option}");
        }
        for port in [80, 443].into_iter().filter(|_| !self.wishes.options.no_ingress && facts.agent.is_none())
        {
            ensure!(
                !facts.is_port_taken(None, port),
                "{ssh}: port {port} is in use: free it, or add --no-ingress"
            );
        }
        Ok(())
    }

    /// Takes the first network on which all machines reach each other, or else the first of all.
    fn choose_addresses(&self) -> anyhow::Result<(Vec<Member<'_>>, Obstacles)> {
        let is_joining = self.first.ssh != self.machines[0].ssh;
        let all = is_joining.then_some(self.first).into_iter().chain(self.machines);
        let choices = address_choices(&all.map(|machine| &machine.facts).collect::<Vec<_>>());
        let mut blocked = None;
        for ips in choices.iter().filter(|ips| self.wishes.ip.is_none_or(|ip| ips.contains(&ip))) {
            let members = self.members(&ips[usize::from(is_joining)..]);
            match check::probe(&self.nodes(&members))? {
                obstacles if obstacles.is_empty() => return Ok((members, obstacles)),
                obstacles => blocked = blocked.or(Some((members, obstacles))),
            }
        }
        let with = self.wishes.ip.map(|ip| format!(" that includes {ip}")).unwrap_or_default();
        blocked.ok_or_else(|| anyhow!("the machines share no network{with}"))
    }

    fn members(&self, ips: &[IpAddr]) -> Vec<Member<'_>> {
        let mut masters = self.view.masters.len();
        let members = self.machines.iter().zip(ips).map(|(machine, ip)| {
            let has_master = machine.facts.master.is_some() || masters < self.wishes.masters;
            masters += usize::from(has_master && self.view.master_of(&machine.facts).is_none());
            Member { machine, ip: *ip, has_master }
        });
        members.collect()
    }

    /// Returns the cluster as it will be.
    fn nodes<'m>(&'m self, members: &[Member<'m>]) -> Vec<Node<'m>> {
        let mut nodes = check::nodes(&self.view, self.machines, self.others);
        nodes.retain(|node| node.machine.is_some() || Some(node.ip) != self.wishes.switched_off);
        // Until it has joined, a machine with a public address is an outsider. The check after the installation tries these ports.
        if members.iter().any(|member| spec::wire::is_public_ip(member.ip)) {
            nodes.iter_mut().for_each(|node| (node.inner_tcp, node.dns) = Default::default());
        }
        for Member { machine, ip, has_master } in members {
            let of_master = [self.wishes.ports.rpc_port, self.http_port(), self.wishes.ports.dns_port];
            let is_new = *has_master && machine.facts.master.is_none();
            let tcp = of_master.into_iter().filter(|_| is_new);
            match nodes.iter_mut().find(|node| node.ip == *ip) {
                Some(node) => node.tcp.extend(tcp),
                None => nodes.push(Node {
                    machine: Some(machine),
                    ip: *ip,
                    tcp: tcp.chain(AGENT_PORTS).collect(),
                    inner_tcp: Vec::new(),
                    dns: None,
                    has_ingress: !self.wishes.options.no_ingress,
                    is_examined: true,
                }),
            }
        }
        nodes
    }

    /// Returns the version of the cluster. Its leader would refuse a newer agent.
    fn version(&self) -> &str {
        self.first.facts.version.as_deref().filter(|_| self.first.facts.is_installed()).unwrap_or(OWN_VERSION)
    }

    /// Gives the machines the programs that they lack.
    fn prepare(&self, on_checked: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let needs_binary = |machine: &&Machine| !machine.facts.is_installed() && !machine.facts.is_packaged;
        let bare: Vec<_> = self.machines.iter().filter(needs_binary).collect();
        let binaries =
            Binary::for_machines(bare.clone(), self.wishes.options.binary.as_deref(), self.version())?;
        let needs_packages = |machine: &&Machine| machine.facts.lacks("docker") || machine.facts.lacks("nft");
        let lacking: Vec<_> = self.machines.iter().filter(needs_packages).collect();
        if !lacking.is_empty() && !self.wishes.options.install_docker {
            let names: Vec<_> = lacking.iter().map(|machine| machine.facts.hostname.as_str()).collect();
            let question = format!(
                "Docker or nftables is missing on {}. Install the distribution's packages?",
                names.join(", ")
            );
            require_consent(&question, "--install-docker")?;
        }
        on_checked()?;
        for_each(&bare, |machine| {
            let version = binaries[&machine.facts.arch].upload(machine, "/usr/local/bin/clusterctl")?;
            let fits = version == self.version() || !self.first.facts.is_installed();
            ensure!(fits, "the binary is Gantry {version}, but the cluster runs {}", self.version());
            Ok(())
        })
        .context(INCOMPLETE)?;
        for_each(&lacking, |machine| {
            machine.report("installing packages");
            machine.ssh.run(include_str!("packages.sh"), &[machine.facts.docker_rpm()]).map(drop)
        })
        .context(INCOMPLETE)
    }

    fn add(&self, member: &Member<'_>) -> anyhow::Result<()> {
        let Member { machine, ip, has_master } = *member;
        let name = &machine.facts.hostname;
        let mut master = vec![format!("--name={name}"), "--tls=require".to_owned()];
        for (option, port) in [
            ("http", self.http_port()),
            ("rpc", self.wishes.ports.rpc_port),
            ("dns", self.wishes.ports.dns_port),
        ] {
            master.push(format!("--{option}={}", SocketAddr::new(ip, port)));
        }
        if self.view.masters.is_empty() && machine.ssh == self.first.ssh {
            machine.ssh.run("umask 022; mkdir -p /etc/gantry; touch /etc/gantry/first-machine", &[])?;
            install(machine, Service::Master, &master, "bootstrap = true")?;
            self.wait_for(member, Service::Master)?;
            // Otherwise a master that lost its disk would start a second, empty cluster.
            machine.ssh.run("sed -i '/^bootstrap /d' /etc/gantry/master.conf", &[])?;
        } else if has_master {
            self.set_former_master_aside(machine)?;
            self.enroll(member, Service::Master, &master)?;
        }
        let mut agent = vec![format!("--ip={ip}"), format!("--hostname={name}")];
        agent.extend((!self.wishes.options.no_ingress).then(|| "--ingress".to_owned()));
        if machine.facts.agent.is_none() && self.needs_address_as_host(member)? {
            agent.push("--advertise-ip".to_owned());
        }
        if let Some(public) = machine.ssh.endpoint().and_then(|ssh| machine.facts.address_behind_nat(ssh)) {
            agent.push(format!("--public-ip={public}"));
        }
        agent.extend_from_slice(&self.wishes.agent);
        self.enroll(member, Service::Agent, &agent)?;
        if self.wishes.host_dns {
            machine.report(machine.ssh.run("clusterctl install host-dns", &[])?.trim());
        }
        Ok(())
    }

    /// Empties the directory of a master that the cluster has gone on without, as in a recovery. It could not join with its old log.
    fn set_former_master_aside(&self, machine: &Machine) -> anyhow::Result<()> {
        let facts = &machine.facts;
        if facts.master.is_some()
            && self.view.master_of(facts).is_none()
            && self.view.agent_of(facts).is_some()
        {
            let kept = machine.ssh.run(SET_MASTER_ASIDE, &[])?;
            machine.report(&format!("the data of its former master is now in {}", kept.trim()));
        }
        Ok(())
    }

    /// Whether Marathon's clients must get a machine's address as the host of its tasks, because its name may lead nowhere for them.
    /// The name is kept if every other machine resolves it to that address. A machine always knows its own, which shows nothing.
    fn needs_address_as_host(&self, Member { machine, ip, .. }: &Member<'_>) -> anyhow::Result<bool> {
        let others = self.machines.iter().chain(self.others).filter(|other| other.ssh != machine.ssh);
        let mut is_known = false;
        for other in others {
            let found =
                other.ssh.run(r#"timeout 5 getent ahosts "$1" || true"#, &[&machine.facts.hostname])?;
            is_known = found.split_whitespace().any(|word| word.parse() == Ok(*ip));
            if !is_known {
                break;
            }
        }
        Ok(!is_known)
    }

    /// Installs a service with a token of its own, unless the cluster knows it.
    fn enroll(&self, member: &Member<'_>, service: Service, options: &[String]) -> anyhow::Result<()> {
        if self.view.version_of(&member.machine.facts, service).is_none() {
            let created =
                self.first.clusterctl(&["-o", "json", "tokens", "create", service.name(), "--ttl", "1h"])?;
            let NewJoinToken { token, .. } = client::from_json(&created)?;
            let leader = self.first.view()?.masters.into_iter().find(|master| master.leader);
            let contact = leader.and_then(|leader| leader.rpc).context("the cluster has no leader")?;
            let key = if service == Service::Master { "join" } else { "masters" };
            install(member.machine, service, options, &format!("{key} = {contact}\ntoken = {token}"))?;
        }
        self.wait_for(member, service)
    }

    fn wait_for(&self, member: &Member<'_>, service: Service) -> anyhow::Result<()> {
        let mut facts = member.machine.facts.clone();
        facts.master.get_or_insert(facts.hostname.clone());
        facts.agent.get_or_insert(member.ip);
        retry(READY_TIMEOUT, || self.first.view()?.check_ready(&facts, service))
            .with_context(|| format!("see `journalctl -u gantry-{}` on {}", service.name(), facts.hostname))
    }
}

fn install(machine: &Machine, service: Service, options: &[String], settings: &str) -> anyhow::Result<()> {
    machine.report(&format!("starting the {}", service.name()));
    let args: Vec<_> = [service.name()].into_iter().chain(options.iter().map(String::as_str)).collect();
    machine.ssh.run_with_input(INSTALL, &args, settings.as_bytes()).map(drop)
}
