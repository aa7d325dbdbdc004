//! `clusterctl machines remove` and `clusterctl machines replace`. The masters guard and take the steps of a removal. The client
//! repeats its request, and does what needs SSH.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::{
    AgentPresence, ForecastList, IngressSettingsInfo, LossOutcome, MachineChange, MachineInfo,
    MachineRemoval, MachineState, SchedulingState,
};
use client::{Method, StatusCode};

use super::cluster::{Cluster, only};
use super::install::{self, MASTERS, Wishes};
use super::machine::{Machine, UPGRADE_DIR};
use super::{NEEDS_ROOT, addresses_in, require_consent};
use crate::args::machine::{MachineMasterArgs, RemoveMachineArgs, SshInstallArgs};
use crate::args::{ClientArgs, RPC_PORT};
use crate::connection::refusal;
use crate::host::ssh::SshAddress;
use crate::lookups::cluster::start_empty_query;
use crate::lookups::ids::url_segment;
use crate::output::terminal;

const PAUSE: Duration = Duration::from_secs(1);
/// Failed requests in a row that are repeated. The master that answers may be the one that leaves.
const FAILURES_MAX: u32 = 3;
/// How long the leader may take to miss a machine that was switched off.
const MISSING_TIME: Duration = Duration::from_secs(7);
const UNFINISHED: &str = "the same command continues";

struct Removal<'a> {
    machine: MachineInfo,
    args: &'a RemoveMachineArgs,
    is_off: bool,
    successor: Option<&'a SshAddress>,
    /// The losses that the person has been told of.
    given_up: Vec<String>,
}

/// Connects, and gives the leader time to miss a machine of which the person says that it is off.
fn connect_once_missed(client: &ClientArgs, args: &RemoveMachineArgs) -> anyhow::Result<Cluster> {
    let began = Instant::now();
    loop {
        let cluster = Cluster::connect(client, false)?;
        let named = cluster.named(&args.machine);
        let is_missed = named.is_empty() || named.iter().any(|machine| machine.state() == MachineState::Down);
        if !args.machine_is_off || is_missed || began.elapsed() > MISSING_TIME {
            return Ok(cluster);
        }
        std::thread::sleep(PAUSE);
    }
}

pub fn remove(client: &ClientArgs, args: &RemoveMachineArgs) -> anyhow::Result<()> {
    let cluster = connect_once_missed(client, args)?;
    let machine = only(&cluster.named(&args.machine), &args.machine)?;
    Removal::agreed(&cluster, machine, args, None)?.finish(client, None)
}

pub fn replace(
    client: &ClientArgs,
    args: &RemoveMachineArgs,
    ssh: &SshAddress,
    options: &SshInstallArgs,
) -> anyhow::Result<()> {
    let cluster = connect_once_missed(client, args)?;
    let context = cluster.context.as_ref().filter(|context| !context.machines.is_empty());
    let context = context.context(NEEDS_ROOT)?;
    let new = Machine::inspect(ssh).context("nothing was changed")?;
    // A machine that was installed again has the name and the address of the old one.
    let is_new = |machine: &&MachineInfo| {
        machine.state() != MachineState::Down && new.facts.agent == machine.ip.parse().ok()
    };
    let (same, named): (Vec<_>, Vec<_>) = cluster.named(&args.machine).into_iter().partition(is_new);
    let has_replaced = |machine: &MachineInfo| machine.replaces.as_ref() == Some(&args.machine);
    if named.is_empty() && cluster.machines.machines.iter().find(is_new).is_some_and(has_replaced) {
        new.report(&format!("has replaced {} already", args.machine));
        return Ok(());
    }
    ensure!(same.is_empty() || !named.is_empty(), "{ssh} is {} itself", args.machine);
    let old = only(&named, &args.machine)?;
    let seats = cluster.machines.machines.iter().filter(|it| it.master.is_some()).count();
    if let Some(member) = cluster.machines.machines.iter().find(is_new).filter(|it| it.master.is_some()) {
        // An interrupted run has left a master too many, or has taken the old one out.
        let is_continued = match old.master {
            Some(_) => seats.is_multiple_of(2),
            None => old.lost_master || old.unfinished.as_deref() == Some("replacement"),
        };
        ensure!(
            is_continued || has_replaced(member),
            "{ssh} is in the cluster already, as {}. Name a new machine, or use `clusterctl machines remove {}`",
            member.name,
            args.machine
        );
    }
    let removal = Removal::agreed(&cluster, old, args, Some(ssh))?;
    let old = &removal.machine;
    // The apps of a dead machine are down until then, and the installation takes a while.
    let evacuate = || {
        if old.state() == MachineState::Down || removal.is_off {
            removal.run(&cluster, true)?;
            removal.report("its volumes and tasks are on other machines");
        }
        Ok(())
    };
    let port = |address: Option<&Option<String>>| Some(address?.as_ref()?.parse::<SocketAddr>().ok()?.port());
    let (master, agent) = (old.master.as_ref(), old.agent.as_ref());
    let ports = MachineMasterArgs {
        name: None,
        http_port: port(master.map(|it| &it.http)),
        rpc_port: port(master.map(|it| &it.rpc)).unwrap_or(RPC_PORT),
        dns_port: port(master.map(|it| &it.dns)).unwrap_or(53),
    };
    let attributes = Vec::from_iter(
        agent.iter().flat_map(|it| &it.attributes).map(|(name, value)| format!("{name}:{value}")),
    );
    let attributes = (!attributes.is_empty()).then(|| format!("--attributes={}", attributes.join(";")));
    let role = agent.filter(|it| it.role != "*").map(|it| format!("--role={}", it.role));
    // An interrupted run may have removed the old master.
    let has_gap = seats == MASTERS - 1;
    let masters = if master.is_some() || old.lost_master || has_gap { usize::MAX } else { 0 };
    let mut members = addresses_in(context);
    members.retain(|member| {
        old.state() != MachineState::Down && !removal.is_off || Some(member) != cluster.ssh_of(old).as_ref()
    });
    // The old machine may be dead, so another one tells.
    let (other, _) = Machine::find_master(&members)
        .with_context(|| format!("no master of {} responds over SSH", context.name))?;
    let host_dns = !new.facts.lacks("systemd-resolved")
        && other.ssh.run("systemctl is-enabled gantry-dns || true", &[])?.trim() == "enabled";
    let wishes = Wishes {
        masters,
        ip: None,
        ports: &ports,
        options,
        host_dns,
        switched_off: old.ip.parse().ok().filter(|_| removal.is_off),
        agent: attributes.into_iter().chain(role).collect(),
    };
    install::add_to(&context.name, &members, std::slice::from_ref(&new), wishes, evacuate)?;

    let (cluster, ip) =
        (Cluster::connect(client, false).context(UNFINISHED)?, Machine::inspect(ssh)?.facts.agent);
    let mut successors =
        cluster.machines.machines.iter().filter(|it| it.id != old.id && it.ip.parse().ok() == ip);
    let successor =
        successors.find(|it| it.state() != MachineState::Down).context("the new machine does not respond")?;
    let change = serde_json::json!(MachineChange { ssh: None, replaces: Some(args.machine.clone()) });
    cluster
        .call::<MachineInfo>(Method::PATCH, &format!("/v1/machines/{}", successor.id), Some(&change))
        .context(UNFINISHED)?;
    removal.finish(client, Some(successor))
}

impl<'a> Removal<'a> {
    /// Shows what a dead machine costs, and asks.
    fn agreed(
        cluster: &Cluster,
        machine: MachineInfo,
        args: &'a RemoveMachineArgs,
        successor: Option<&'a SshAddress>,
    ) -> anyhow::Result<Self> {
        let forecast = cluster.call(Method::GET, &format!("/v1/forecast?machine={}", machine.id), None);
        let ForecastList { forecasts } = forecast?;
        let mut removal = Self {
            given_up: Vec::new(),
            is_off: args.machine_is_off || machine.state() == MachineState::Down && !args.yes,
            machine,
            args,
            successor,
        };
        removal.given_up = removal.preview(cluster)?;

        let (name, is_dead) = (&removal.machine.name, removal.machine.state() == MachineState::Down);
        let effects = forecasts
            .iter()
            .flat_map(|forecast| &forecast.effects)
            .filter(|effect| effect.name.starts_with('/'));
        for effect in effects.filter(|effect| {
            is_dead
                && matches!(
                    effect.outcome(),
                    LossOutcome::FailsOver | LossOutcome::DoesNotFit | LossOutcome::Down
                )
        }) {
            removal.report(&format!("{} {}", effect.name, effect.text));
        }
        removal.given_up.iter().for_each(|loss| removal.report(loss));
        if !args.yes {
            let place = cluster
                .context
                .as_ref()
                .map(|context| format!(" in the context {}", context.name))
                .unwrap_or_default();
            let action = successor
                .map_or(format!("Remove {name}{place}"), |ssh| format!("Replace {name}{place} by {ssh}"));
            let masters = cluster.machines.machines.iter().filter(|it| it.master.is_some()).count();
            let leaves_two = successor.is_none() && removal.machine.master.is_some() && masters == MASTERS;
            let action = action + if leaves_two { ", leaving two masters" } else { "" };
            let data = if !removal.given_up.is_empty() {
                ", and GIVE UP that data"
            } else if args.wipe {
                ", and GIVE UP the volumes that only it has"
            } else {
                ""
            };
            match is_dead {
                true => require_consent(
                    &format!("{name} does not respond, and must be off and stay off. {action}{data}?"),
                    "--machine-is-off --yes",
                ),
                false => require_consent(
                    &format!("{action}{data}? Tasks with volumes stop for a moment while these move."),
                    "--yes",
                ),
            }?;
        }
        Ok(removal)
    }

    fn report(&self, progress: &str) {
        terminal::announce(&terminal::printable(&format!("{}: {progress}", self.machine.name)));
    }

    /// Fails if the masters would refuse, and otherwise returns what would be given up.
    fn preview(&self, cluster: &Cluster) -> anyhow::Result<Vec<String>> {
        // What a living machine needs depends on its successor, which is not there yet.
        if self.successor.is_some() && self.machine.state() != MachineState::Down {
            return Ok(Vec::new());
        }
        let path =
            format!("/v1/machines/{}/removal?{}", self.machine.id, self.query(self.successor.is_some()));
        Ok(cluster.call::<MachineRemoval>(Method::GET, &path, None)?.given_up)
    }

    fn query(&self, keep: bool) -> String {
        let RemoveMachineArgs { wipe, force, start_empty, .. } = self.args;
        let mut query = format!("machineIsOff={}&wipe={wipe}&force={force}&keep={keep}", self.is_off);
        query += &start_empty_query(start_empty);
        query.extend(self.successor.map(|ssh| format!("&by={}", url_segment(&ssh.to_string()))));
        query
    }

    /// Repeats the request until the machine is gone, or with `keep` until its work is elsewhere.
    fn run(&self, cluster: &Cluster, keep: bool) -> anyhow::Result<()> {
        let RemoveMachineArgs { deadline, timeout, .. } = self.args;
        let path =
            format!("/v1/machines/{}?{}&deadline={}", self.machine.id, self.query(keep), deadline.as_secs());
        let (began, mut said, mut failures, mut has_tried_stop) = (Instant::now(), None, 0, false);
        loop {
            let progress: MachineRemoval = match cluster.call(Method::DELETE, &path, None) {
                // It was listed a moment ago, so the answer to the last step was lost.
                Err(error)
                    if refusal(&error).is_some_and(|it| {
                        it.status == StatusCode::NOT_FOUND && it.message.starts_with("Machine")
                    }) =>
                {
                    return Ok(());
                }
                Err(error)
                    if failures < FAILURES_MAX
                        && refusal(&error).is_none_or(|it| it.status.is_server_error()) =>
                {
                    failures += 1;
                    std::thread::sleep(PAUSE);
                    continue;
                }
                progress => progress?,
            };
            failures = 0;
            if progress.is_over {
                let untold = progress.given_up.iter().filter(|loss| !self.given_up.contains(loss));
                untold.for_each(|loss| self.report(loss));
                return Ok(());
            }
            if progress.needs_stop && !std::mem::replace(&mut has_tried_stop, true) {
                if let Err(error) = self.uninstall(cluster) {
                    self.report(&format!(
                        "{error:#}. Run `systemctl disable --now gantry-agent gantry-master` there"
                    ));
                }
            } else if let Some(reason) =
                progress.waits_for.as_ref().filter(|_| progress.waits_for != said && !has_tried_stop)
            {
                self.report(&format!("waiting, because {reason}"));
            }
            said = progress.waits_for;
            ensure!(
                began.elapsed() < *timeout,
                "after {} s, {}; {UNFINISHED}",
                timeout.as_secs(),
                said.as_deref().unwrap_or("it is not done")
            );
            std::thread::sleep(PAUSE);
        }
    }

    fn uninstall(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let old = &self.machine;
        let is_alone = cluster.machines.machines.iter().all(|other| other.ip != old.ip || other.id == old.id);
        let Machine { ssh, facts } =
            Machine::inspect(&cluster.ssh_of(old).filter(|_| is_alone).context("no SSH address is known")?)?;
        let ip = facts.agent.or(facts.master_rpc.map(|rpc| rpc.ip()));
        ensure!(ip.is_some() && ip == old.ip.parse().ok(), "{ssh} is another machine");
        let kept = ssh.run(include_str!("uninstall.sh"), &[UPGRADE_DIR, "false"])?;
        self.report("uninstalled");
        kept.lines().for_each(|dir| self.report(&format!("kept {dir}")));
        Ok(())
    }

    fn finish(&self, client: &ClientArgs, successor: Option<&MachineInfo>) -> anyhow::Result<()> {
        let (cluster, old) = (Cluster::connect(client, false)?, &self.machine);
        let was_cut_short = old.state() == MachineState::Down
            && old.unfinished.is_some()
            && old.master.is_none()
            && !self.args.machine_is_off;
        if was_cut_short
            && old.agent.as_ref().is_some_and(|agent| {
                agent.scheduling.state() == SchedulingState::Drained
                    && agent.presence() != AgentPresence::Lost
            })
        {
            let _may_be_off = self.uninstall(&cluster);
        }
        self.run(&cluster, false)?;
        if old.agent.is_none()
            && old.state() != MachineState::Down
            && let Err(error) = self.uninstall(&cluster)
        {
            self.report(&format!("{error:#}. Run `systemctl disable --now gantry-master` there"));
        }
        let cluster = Cluster::connect(client, false)?;
        self.report(if self.successor.is_some() { "replaced" } else { "removed" });
        let settings: IngressSettingsInfo = cluster.call(Method::GET, "/v1/ingress?embed=hookJob", None)?;
        let outside = |it: &MachineInfo| {
            if it.public_ips.is_empty() { it.ip.clone() } else { it.public_ips.join(" and ") }
        };
        let addresses = outside(old);
        if old.roles.contains(&"ingress".into())
            && settings.hook_job.is_none_or(|job| job.is_empty())
            && cluster.machines.machines.iter().all(|other| outside(other) != addresses)
        {
            let to = successor.map(|new| format!(" to {}", outside(new))).unwrap_or_default();
            terminal::announce(&format!(
                "If DNS records or a balancer lead to {addresses}, change them{to}."
            ));
        }
        if (old.master.is_some() || old.lost_master) && self.is_off {
            terminal::announce(
                "Its disk has the cluster's keys. If someone else may get it, run `clusterctl ca rotate`.",
            );
        }
        if cluster.announce_next_step() {
            return Ok(());
        }

        if successor.is_some() {
            terminal::announce("`clusterctl rebalance` moves tasks to the new machine.");
        }
        if cluster.machines.machines.iter().filter(|machine| machine.master.is_some()).count() == 2 {
            terminal::announce(
                "With two masters, the cluster needs both. Add a third: clusterctl join ssh://HOST",
            );
        }
        Ok(())
    }
}
