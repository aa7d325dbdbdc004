//! `clusterctl init` and `clusterctl join` over SSH: check all machines, then run `clusterctl install` on each.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use api::NewJoinToken;

use super::binary::{Binary, OWN_VERSION};
use super::layout::address_choices;
use super::machine::{Machine, for_each, retry};
use super::upgrade_plan::{ClusterView, Service};
use super::{addresses_in, require_consent};
use crate::args::ClientArgs;
use crate::args::machine::{InitArgs, JoinArgs, MachineMasterArgs, SshInstallArgs};
use crate::contexts;
use crate::host::ssh::SshAddress;
use crate::output::terminal;

/// Beside the cluster's other ports, and not one that Compose projects publish.
const HTTP_PORT: u16 = 5051;
/// Machines get a master until the cluster has so many.
const MASTERS: usize = 3;
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const INCOMPLETE: &str = "the installation is incomplete, and the same command continues it";

/// Takes the service and its options, and further settings on standard input. Those of an earlier attempt may have an expired token.
const INSTALL: &str = r#"umask 022; settings=$(cat); file=/etc/gantry/$1.conf; [ ! -e "$file" ] || mv "$file" "$file.old"
trap '[ -e "$file" ] || [ ! -e "$file.old" ] || mv "$file.old" "$file"; rm -f "$file.old"' EXIT
echo "$settings" | clusterctl install "$@" --settings - --no-start >/dev/null
systemctl daemon-reload; systemctl --quiet enable "gantry-$1"; systemctl restart "gantry-$1""#;
/// Prints those pairs of address and port that can't be reached. A refusal shows that packets get there and back.
const UNREACHABLE: &str = r#"command -v bash >/dev/null || exit 0
while [ $# -gt 0 ]; do
(error=$(LC_ALL=C timeout 10 bash -c ': </dev/tcp/$0/$1' "$1" "$2" 2>&1) || echo "$error" | grep -q refused || echo "$1 port $2") &
shift 2; done; wait"#;

/// What `init` and `join` have in common.
struct Installation<'a> {
    /// The machine whose master the others join.
    first: &'a Machine,
    /// The cluster so far.
    view: ClusterView,
    machines: &'a [Machine],
    wanted_masters: usize,
    /// An address that one of the machines must use.
    ip: Option<IpAddr>,
    ports: &'a MachineMasterArgs,
    options: &'a SshInstallArgs,
    host_dns: bool,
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
        "{0} already belongs to a cluster. To use that one: `clusterctl context add NAME {0}`",
        first.ssh
    );
    // The agent is installed once the master works.
    let view = if first.facts.agent.is_some() { first.view()? } else { ClusterView::default() };
    let installation = Installation {
        first,
        view,
        machines: &machines,
        wanted_masters: MASTERS,
        ip: args.ip,
        ports: &args.master,
        options: &args.ssh,
        host_dns: args.host_dns,
    };
    installation.run(&name, &args.machines)?;
    first.report("enabling the cluster network");
    first.clusterctl(&["network", "enable"]).context(INCOMPLETE)?;
    terminal::announce(&format!(
        "\nThe cluster is ready, and {name} is your current context. Open ports 80 and 443 to your users.\n\n  \
         clusterctl compose up               deploys a project\n  \
         clusterctl env                      prints the address, the CA and a token for curl\n  \
         clusterctl ui                       opens the web UI\n  \
         clusterctl backups enable TARGET    saves all data and keys"
    ));
    if !args.host_dns && !machines.iter().any(|machine| machine.facts.lacks("systemd-resolved")) {
        terminal::announce(
            "\nTasks resolve names such as leader.mesos. For the machines to do so too, repeat this command with --host-dns.",
        );
    }
    Ok(())
}

pub fn join(client: &ClientArgs, args: &JoinArgs) -> anyhow::Result<()> {
    let addresses = args.machines();
    ensure!(
        addresses.len() == args.targets.len() && args.token.is_none() && args.master.name.is_none(),
        "with ssh://, the context names the cluster: leave out its address, --token and --name"
    );
    let context = contexts::selected(client)?
        .context("there is no context to join: add one with `clusterctl context add NAME ssh://HOST`")?;
    let (first, view) = Machine::find_master(&addresses_in(&context))
        .with_context(|| format!("no master of {} responds over SSH", context.name))?;
    let installation = Installation {
        first: &first,
        view,
        machines: &Machine::inspect_all(&addresses)?,
        wanted_masters: if args.agent_only { 0 } else { MASTERS },
        ip: args.ip,
        ports: &args.master,
        options: &args.ssh,
        host_dns: args.host_dns,
    };
    installation.run(&context.name, &addresses)
}

impl Installation<'_> {
    fn run(&self, context: &str, addresses: &[SshAddress]) -> anyhow::Result<()> {
        let members = self.check().context("nothing was changed")?;
        for Member { machine, ip, has_master } in &members {
            machine.report(&format!("{} at {ip}", if *has_master { "master and agent" } else { "agent" }));
        }
        self.prepare()?;
        members.iter().try_for_each(|member| self.add(member)).context(INCOMPLETE)?;
        if self.first.view().context(INCOMPLETE)?.masters.len() == 2 {
            terminal::announce(
                "With two masters, the cluster needs both. Add a third: clusterctl join ssh://HOST",
            );
        }
        let addresses: Vec<_> = addresses.iter().map(SshAddress::to_string).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(contexts::add_machines(context, &addresses)).context(INCOMPLETE)
    }

    fn http_port(&self) -> u16 {
        self.ports.http_port.unwrap_or(HTTP_PORT)
    }

    fn check(&self) -> anyhow::Result<Vec<Member<'_>>> {
        ensure!(
            self.first.facts.switched.is_empty(),
            "an upgrade is in progress: finish it with `clusterctl upgrade`, or roll it back"
        );
        for_each(self.machines, |machine| self.check_machine(machine))?;
        let members = self.choose_addresses()?;
        for_each(&members, |member| self.check_ports(member))?;
        Ok(members)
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
        if self.host_dns && facts.lacks("systemd-resolved") {
            problems.push("--host-dns needs systemd-resolved, which does not run".to_owned());
        }
        ensure!(problems.is_empty(), "{ssh}: {}", problems.join("; "));
        Ok(())
    }

    fn check_ports(&self, Member { machine, ip, has_master }: &Member<'_>) -> anyhow::Result<()> {
        let Machine { ssh, facts } = machine;
        let MachineMasterArgs { rpc_port, dns_port, .. } = *self.ports;
        let ports = [("--http-port", self.http_port()), ("--rpc-port", rpc_port), ("--dns-port", dns_port)];
        for (option, port) in ports.into_iter().filter(|_| *has_master && facts.master.is_none()) {
            let is_free = !facts.is_port_taken(Some(*ip), port)
                && ports.iter().filter(|other| other.1 == port).count() == 1;
            ensure!(is_free, "{ssh}: port {port} is in use: choose another with {option}");
        }
        for port in [80, 443].into_iter().filter(|_| !self.options.no_ingress && facts.agent.is_none()) {
            ensure!(
                !facts.is_port_taken(None, port),
                "{ssh}: port {port} is in use: free it, or add --no-ingress"
            );
        }
        Ok(())
    }

    /// Takes the first network on which every machine reaches every master.
    fn choose_addresses(&self) -> anyhow::Result<Vec<Member<'_>>> {
        let is_joining = self.first.ssh != self.machines[0].ssh;
        let all = is_joining.then_some(self.first).into_iter().chain(self.machines);
        let choices = address_choices(&all.map(|machine| &machine.facts).collect::<Vec<_>>());
        let mut failure = None;
        for ips in choices.iter().filter(|ips| self.ip.is_none_or(|ip| ips.contains(&ip))) {
            let members = self.members(&ips[usize::from(is_joining)..]);
            match self.check_network(&members) {
                Ok(()) => return Ok(members),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let with = self.ip.map(|ip| format!(" that includes {ip}")).unwrap_or_default();
        Err(failure.unwrap_or_else(|| anyhow!("the machines share no network{with}")))
    }

    fn members(&self, ips: &[IpAddr]) -> Vec<Member<'_>> {
        let mut masters = self.view.masters.len();
        let members = self.machines.iter().zip(ips).map(|(machine, ip)| {
            let facts = &machine.facts;
            let has_master = facts.master.is_some() || facts.agent.is_none() && masters < self.wanted_masters;
            masters += usize::from(has_master && self.view.master_of(facts).is_none());
            Member { machine, ip: *ip, has_master }
        });
        members.collect()
    }

    fn check_network(&self, members: &[Member<'_>]) -> anyhow::Result<()> {
        let running = self.view.masters.iter().filter(|master| master.reachable == Some(true));
        let mut targets: Vec<SocketAddr> =
            running.filter_map(|master| master.rpc.as_ref()?.parse().ok()).collect();
        for member in members.iter().filter(|member| member.has_master) {
            targets
                .extend([self.ports.rpc_port, self.http_port()].map(|port| SocketAddr::new(member.ip, port)));
        }
        let words: Vec<_> =
            targets.iter().flat_map(|at| [at.ip().to_string(), at.port().to_string()]).collect();
        let others = self.machines.iter().filter(|machine| machine.ssh != self.first.ssh);
        for_each(&others.chain([self.first]).collect::<Vec<_>>(), |Machine { ssh, .. }| {
            let closed = ssh.run(UNREACHABLE, &words.iter().map(String::as_str).collect::<Vec<_>>())?;
            ensure!(
                closed.is_empty(),
                "{ssh} cannot reach {}: check the firewall",
                closed.trim().replace('\n', ", ")
            );
            Ok(())
        })
    }

    /// Returns the version of the cluster. Its leader would refuse a newer agent.
    fn version(&self) -> &str {
        self.first.facts.version.as_deref().filter(|_| self.first.facts.is_installed()).unwrap_or(OWN_VERSION)
    }

    /// Gives the machines the programs that they lack.
    fn prepare(&self) -> anyhow::Result<()> {
        let needs_binary = |machine: &&Machine| !machine.facts.is_installed() && !machine.facts.is_packaged;
        let bare: Vec<_> = self.machines.iter().filter(needs_binary).collect();
        let binaries = Binary::for_machines(bare.clone(), self.options.binary.as_deref(), self.version())?;
        let needs_packages = |machine: &&Machine| machine.facts.lacks("docker") || machine.facts.lacks("nft");
        let lacking: Vec<_> = self.machines.iter().filter(needs_packages).collect();
        if !lacking.is_empty() && !self.options.install_docker {
            let names: Vec<_> = lacking.iter().map(|machine| machine.facts.hostname.as_str()).collect();
            let question = format!(
                "Docker or nftables is missing on {}. Install the distribution's packages?",
                names.join(", ")
            );
            require_consent(&question, "--install-docker")?;
        }
        for_each(&bare, |machine| {
            let version = binaries[&machine.facts.arch].upload(machine, "/usr/local/bin/clusterctl")?;
            let fits = version == self.version() || !self.first.facts.is_installed();
            ensure!(fits, "the binary is Gantry {version}, but the cluster runs {}", self.version());
            Ok(())
        })
        .context(INCOMPLETE)?;
        for_each(&lacking, |machine| {
            machine.report("installing packages");
            machine.ssh.run(include_str!("packages.sh"), &[]).map(drop)
        })
        .context(INCOMPLETE)
    }

    fn add(&self, member: &Member<'_>) -> anyhow::Result<()> {
        let Member { machine, ip, has_master } = *member;
        let name = &machine.facts.hostname;
        let mut master = vec![format!("--name={name}"), "--tls=require".to_owned()];
        for (option, port) in
            [("http", self.http_port()), ("rpc", self.ports.rpc_port), ("dns", self.ports.dns_port)]
        {
            master.push(format!("--{option}={}", SocketAddr::new(ip, port)));
        }
        if self.view.masters.is_empty() && machine.ssh == self.first.ssh {
            machine.ssh.run("umask 022; mkdir -p /etc/gantry; touch /etc/gantry/first-machine", &[])?;
            install(machine, Service::Master, &master, "bootstrap = true")?;
            self.wait_for(member, Service::Master)?;
            // Otherwise a master that lost its disk would start a second, empty cluster.
            machine.ssh.run("sed -i '/^bootstrap /d' /etc/gantry/master.conf", &[])?;
        } else if has_master {
            self.enroll(member, Service::Master, &master)?;
        }
        let mut agent = vec![format!("--ip={ip}"), format!("--hostname={name}")];
        agent.extend((!self.options.no_ingress).then(|| "--ingress".to_owned()));
        self.enroll(member, Service::Agent, &agent)?;
        if self.host_dns {
            machine.report(machine.ssh.run("clusterctl install host-dns", &[])?.trim());
        }
        machine.report("ready");
        Ok(())
    }

    /// Installs a service with a token of its own, unless the cluster knows it.
    fn enroll(&self, member: &Member<'_>, service: Service, options: &[String]) -> anyhow::Result<()> {
        if self.view.version_of(&member.machine.facts, service).is_none() {
            let created =
                self.first.clusterctl(&["-o", "json", "token", "create", service.name(), "--ttl", "1h"])?;
            let NewJoinToken { token, .. } = serde_json::from_str(&created)?;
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
