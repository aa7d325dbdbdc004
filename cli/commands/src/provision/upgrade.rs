//! `clusterctl upgrade`: a rolling upgrade that can be undone until its last step.
//!
//! A systemd drop-in *switches* a service to the new binary, with `--hold-level`, so that it writes only what the old one reads. A
//! rollback removes the drop-ins. The last step replaces the installed binary, and then does the same.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use base::releases;
use spec::wire::firewall::Opening;

use super::binary::{Binary, OWN_VERSION};
use super::cluster::{current_context, runtime};
use super::layout::Facts;
use super::machine::{Machine, UPGRADE_DIR, for_each, retry};
use super::upgrade_notice::Inventory;
use super::upgrade_plan::{ClusterView, FIREWALL_LEVEL, Service, is_downgrade};
use super::{addresses_in, require_consent};
use crate::args::ClientArgs;
use crate::args::machine::UpgradeArgs;
use crate::contexts;
use crate::output::terminal;

/// How long a service must stay healthy: longer than the leader takes to miss it, and than systemd takes to restart it.
const SETTLE_TIME: Duration = Duration::from_secs(3);

struct Upgrade<'a> {
    machines: &'a [Machine],
    facts: Vec<&'a Facts>,
    timeout: Duration,
}

pub fn run(client: &ClientArgs, args: &UpgradeArgs) -> anyhow::Result<()> {
    let mut addresses = args.machines.clone();
    if addresses.is_empty()
        && let Some(context) = current_context(client)?
    {
        terminal::announce(&format!("context {}", context.name));
        addresses = addresses_in(&context);
    }
    ensure!(
        !addresses.is_empty(),
        "name the machines, as in `clusterctl upgrade ssh://a ssh://b`, or use a context that has them"
    );
    let machines = Machine::inspect_all(&addresses)?;
    let upgrade = Upgrade::new(&machines, args.timeout)?;
    let is_final = upgrade.facts.iter().any(|facts| facts.is_final);
    if args.rollback {
        ensure!(
            !is_final,
            "the last step has begun, so only a restore leads back: finish with `clusterctl upgrade`"
        );
        return upgrade.roll_back();
    }
    ensure!(!is_final || !args.plan, "the last step has begun: finish with `clusterctl upgrade`");
    let has_notice = !is_final && upgrade.show_what_closes()?;
    if args.plan {
        terminal::announce(if has_notice {
            "Nothing was changed."
        } else {
            "The upgrade closes nothing that is in use."
        });
        return Ok(());
    }
    let has_begun = upgrade.facts.iter().any(|facts| facts.is_staged);
    if has_notice && !has_begun && !args.yes && io::stdin().is_terminal() {
        require_consent("Go on?", "--yes")?;
    }
    if !is_final {
        let before = upgrade.ask(Machine::wellbeing)?;
        if !upgrade.switch_all(args)? {
            terminal::announce("All machines already run this binary.");
            return Ok(());
        }
        let switched = retry(args.timeout, || upgrade.ask(Machine::wellbeing))?;
        retry(args.timeout, || upgrade.ask(Machine::wellbeing)?.check_against(&before, &switched, args.timeout)).context(
            "the upgrade has stopped before its last step; undo it with --rollback, or repeat the command to go on regardless",
        )?;
        if args.hold {
            terminal::announce(
                "Held before the last step. Repeat the command without --hold to finish, or with --rollback.",
            );
            return Ok(());
        }
    }
    let machines = addresses.iter().map(Machine::inspect).collect::<anyhow::Result<Vec<_>>>();
    let finished = machines.and_then(|machines| Upgrade::new(&machines, args.timeout)?.finalize(&args.allow));
    finished.context("the last step is incomplete, and the same command continues it")?;
    // A cluster that began before 0.6 lacks them.
    if let Some(context) = contexts::selected(client)?.filter(|context| !context.machines.is_empty()) {
        runtime()?.block_on(contexts::record_addresses(&context, &[]));
    }
    Ok(())
}

fn step(machine: &Machine, args: &[&str]) -> anyhow::Result<String> {
    machine.ssh.run(include_str!("upgrade.sh"), &[&[UPGRADE_DIR], args].concat())
}

impl<'a> Upgrade<'a> {
    fn new(machines: &'a [Machine], timeout: Duration) -> anyhow::Result<Self> {
        if let Some(machine) = machines.iter().find(|machine| !machine.facts.is_installed()) {
            bail!("Gantry is not installed on {}", machine.ssh);
        }
        Ok(Self { machines, facts: machines.iter().map(|machine| &machine.facts).collect(), timeout })
    }

    /// Returns the answer of the first master that has one.
    fn ask<T>(&self, question: impl Fn(&Machine) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let masters = self.machines.iter().filter(|machine| machine.facts.master.is_some());
        let mut answer = Err(anyhow!("none of the machines has a master"));
        for master in masters {
            answer = answer.or_else(|_| question(master));
        }
        answer
    }

    fn view(&self) -> anyhow::Result<ClusterView> {
        self.ask(Machine::view)
    }

    /// Prints what the upgrade closes or refuses in this cluster. Returns whether there is anything.
    fn show_what_closes(&self) -> anyhow::Result<bool> {
        let view = self.view()?;
        if view.feature_level() >= Some(FIREWALL_LEVEL) {
            return Ok(false);
        }
        let lines = self.ask(Inventory::ask)?.notice(&view.agents, &self.facts);
        lines.iter().for_each(|line| terminal::print(&terminal::printable(line)));
        Ok(!lines.is_empty())
    }

    fn check_all_masters_named(&self, view: &ClusterView) -> anyhow::Result<()> {
        let others = view.other_masters(&self.facts).join(", ");
        ensure!(
            others.is_empty(),
            "also name the machines of these masters, or add them to the context: {others}"
        );
        Ok(())
    }

    /// Returns the agents on none of the machines, with their versions.
    fn other_agents<'v>(&self, view: &'v ClusterView) -> Vec<(&'v str, &'v str)> {
        let is_named = |ip: &str| self.facts.iter().any(|facts| facts.agent == ip.parse().ok());
        let others = view.agents.iter().filter(|agent| !is_named(&agent.ip));
        others.map(|agent| (agent.hostname.as_str(), agent.version.as_str())).collect()
    }

    /// Has every service run the new binary. Returns false if there is nothing to upgrade.
    fn switch_all(&self, args: &UpgradeArgs) -> anyhow::Result<bool> {
        let view = self.view()?;
        self.check_all_masters_named(&view)?;
        let level = view.feature_level().filter(|level| *level >= releases::OLDEST_LEVEL);
        let level = level.with_context(|| releases::too_old("the cluster"))?.to_string();
        if let Some(agent) = view.agent_before(releases::OLDEST) {
            anyhow::bail!(
                "the agent on {agent} is older than {0}: upgrade it with `--to {0}` first",
                releases::OLDEST
            );
        }
        let binaries = Binary::for_machines(
            self.machines,
            args.binary.as_deref(),
            args.to.as_deref().unwrap_or(OWN_VERSION),
        )?;
        let order = view.upgrade_order(&self.facts);
        let mut is_current = true;
        for &(index, service) in &order {
            let facts = self.facts[index];
            if !service.is_switched(facts)
                && let Err(error) = view.check_ready(facts, service)
            {
                self.machines[index].report(&format!("waiting, because {error}"));
                retry(self.timeout, || self.view()?.check_ready(facts, service))
                    .context("an upgrade needs a healthy cluster")?;
            }
            is_current &=
                !service.is_switched(facts) && view.version_of(facts, service) == facts.version.as_deref();
        }
        for machine in self.machines {
            let binary = &binaries[&machine.facts.arch];
            ensure!(
                machine.facts.switched.is_empty()
                    || binary.is_at(machine, &format!("{UPGRADE_DIR}/clusterctl"))?,
                "an upgrade to another binary is in progress: pass that one, or run `clusterctl upgrade --rollback`"
            );
            is_current = is_current && binary.is_at(machine, &machine.facts.program)?;
        }
        if is_current {
            for_each(self.machines, |machine| step(machine, &["clean"]).map(drop))?;
            return Ok(false);
        }
        let mut version = String::new();
        for machine in self.machines {
            version =
                stage(machine, &binaries[&machine.facts.arch], &view).context("nothing was restarted")?;
        }
        if self.facts.iter().all(|facts| facts.switched.is_empty()) {
            let machine = &self.machines[order[0].0];
            let file = format!("/var/backups/gantry/before-{version}.gantry");
            step(machine, &["backup", &file]).context("nothing was restarted")?;
            machine.report(&format!("saved the state in {file}, which {version} can read"));
        }
        for (index, service) in order {
            self.switch(&self.machines[index], service, &version, &level)
                .context("the upgrade has stopped; repeat the command to continue, or add --rollback")?;
        }
        Ok(true)
    }

    fn switch(&self, machine: &Machine, service: Service, version: &str, level: &str) -> anyhow::Result<()> {
        self.wait_until_spare(machine, service)?;
        machine.report(&format!("restarting the {} with {version}", service.name()));
        let switched = step(machine, &["switch", service.name(), level]);
        let Err(error) = switched.and_then(|_| self.wait_until_healthy(machine, service, version)) else {
            return Ok(());
        };
        // One that an earlier run has switched stays, since agents may already depend on a new leader.
        if !service.is_switched(&machine.facts)
            && let Err(error) = self.unswitch(machine, service, true)
        {
            machine.report(&format!("{error:#}"));
        }
        Err(error)
    }

    /// Restarts a service with the installed binary.
    fn unswitch(&self, machine: &Machine, service: Service, has_leader: bool) -> anyhow::Result<()> {
        let version = machine.ssh.run("clusterctl --version", &[])?;
        let version = version.trim().trim_start_matches("clusterctl ");
        machine.report(&format!("restarting the {} with the installed {version}", service.name()));
        step(machine, &["unswitch", service.name()])?;
        if has_leader { self.wait_until_healthy(machine, service, version) } else { Ok(()) }
    }

    fn wait_until_spare(&self, machine: &Machine, service: Service) -> anyhow::Result<()> {
        retry(self.timeout, || {
            let is_spare = service == Service::Agent || self.view()?.can_spare(&machine.facts);
            ensure!(
                is_spare,
                "the master on {} cannot restart while another is down",
                machine.facts.hostname
            );
            Ok(())
        })
    }

    fn wait_until_healthy(&self, machine: &Machine, service: Service, version: &str) -> anyhow::Result<()> {
        let name = service.name();
        let crashes = || step(machine, &["crashes", name]);
        let crashes_before = crashes()?;
        let mut healthy_since = None;
        let health = retry(self.timeout.saturating_add(SETTLE_TIME), || {
            let since = healthy_since.take();
            if crashes()? != crashes_before {
                return Ok(Err(anyhow!("the {name} exits")));
            }
            let view = self.view()?;
            view.check_ready(&machine.facts, service)?;
            ensure!(
                view.version_of(&machine.facts, service) == Some(version),
                "the {name} reports another version"
            );
            let since = healthy_since.insert(since.unwrap_or_else(Instant::now));
            ensure!(since.elapsed() >= SETTLE_TIME, "the {name} does not stay healthy");
            Ok(Ok(()))
        });
        health
            .flatten()
            .with_context(|| format!("see `journalctl -u gantry-{name}` on {}", machine.facts.hostname))
    }

    fn roll_back(&self) -> anyhow::Result<()> {
        ensure!(
            self.facts.iter().any(|facts| facts.is_staged),
            "no upgrade is in progress. To undo a finished one, see /docs/upgrades#downgrade"
        );
        // The new binary may be why there is no leader. Then there is no majority to protect, either.
        let view = match self.facts.iter().any(|facts| facts.master.is_some()) {
            true => retry(self.timeout, || self.view()).unwrap_or_default(),
            false => self.view()?,
        };
        let has_leader = !view.masters.is_empty();
        self.check_all_masters_named(&view)?;
        for (name, version) in self.other_agents(&view) {
            let is_newer =
                self.facts.iter().flat_map(|facts| &facts.version).any(|old| is_downgrade(version, old));
            ensure!(!is_newer, "the old masters would refuse the agent on {name}: also name its machine");
        }
        for (index, service) in view.rollback_order(&self.facts) {
            let machine = &self.machines[index];
            if has_leader && view.check_ready(&machine.facts, service).is_ok() {
                self.wait_until_spare(machine, service)?;
            }
            self.unswitch(machine, service, has_leader)?;
        }
        retry(self.timeout, || self.view())?;
        for_each(self.machines, |machine| step(machine, &["clean"]).map(drop))?;
        terminal::announce("The upgrade is rolled back.");
        Ok(())
    }

    /// Restarts the switched masters or agents with the installed binary.
    fn release(&self, view: &ClusterView, kind: Service) -> anyhow::Result<()> {
        for (index, service) in view.upgrade_order(&self.facts) {
            if service == kind && service.is_switched(self.facts[index]) {
                self.wait_until_spare(&self.machines[index], service)?;
                self.unswitch(&self.machines[index], service, true)?;
            }
        }
        Ok(())
    }

    fn finalize(&self, allowed: &[Opening]) -> anyhow::Result<()> {
        let view = retry(self.timeout, || self.view())?;
        self.check_all_masters_named(&view)?;
        terminal::announce("Last step: installing the binary, and releasing the feature level.");
        let staged: Vec<_> =
            self.machines.iter().filter(|machine| !machine.facts.switched.is_empty()).collect();
        for_each(&staged, |machine| step(machine, &["finalize"]).map(drop))?;
        self.release(&view, Service::Master)?;
        for entry in allowed.iter().map(Opening::to_string) {
            retry(self.timeout, || self.ask(|master| master.clusterctl(&["firewall", "allow", &entry])))?;
        }
        self.release(&view, Service::Agent)?;
        for_each(self.machines, |machine| step(machine, &["clean"]).map(drop))?;
        for (name, version) in self.other_agents(&view) {
            terminal::announce(&terminal::printable(&format!(
                "{name}: not among the machines; its agent stays at {version}"
            )));
        }
        terminal::announce("The upgrade is complete.");
        Ok(())
    }
}

/// Uploads the binary, has it read the machine's settings, and returns its version.
fn stage(machine: &Machine, binary: &Binary, view: &ClusterView) -> anyhow::Result<String> {
    let version = binary.upload(machine, &format!("{UPGRADE_DIR}/clusterctl"))?;
    for service in [Service::Master, Service::Agent] {
        let Some(old) = view.version_of(&machine.facts, service) else { continue };
        ensure!(!is_downgrade(old, &version), "{} runs {old}, which is newer than {version}", machine.ssh);
        step(machine, &["check", service.name()])?;
    }
    Ok(version)
}
