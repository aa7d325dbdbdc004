//! `clusterctl uninstall`: takes machines out of their cluster, and removes Gantry from them.

use std::time::Duration;

use anyhow::{Context, ensure};
use api::MachineState;

use super::cluster::{Cluster, only};
use super::machine::{Machine, UPGRADE_DIR, retry};
use super::upgrade_plan::{ClusterView, Service, is_downgrade};
use super::{addresses_in, require_consent};
use crate::args::ClientArgs;
use crate::args::machine::{RemoveMachineArgs, UninstallArgs};
use crate::contexts;
use crate::host::ssh::SshAddress;

/// How long the leader may take to notice that an agent has stopped.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub fn run(client: &ClientArgs, args: &UninstallArgs) -> anyhow::Result<()> {
    let mut machines = Vec::new();
    for ssh in &args.machines {
        match Machine::inspect(ssh) {
            Ok(machine) => machines.push(machine),
            Err(error) => return remove_dead(client, args, ssh, error),
        }
    }
    for Machine { ssh, facts } in machines.iter().filter(|machine| machine.facts.agent.is_some()) {
        let is_old =
            facts.version.as_ref().is_some_and(|version| is_downgrade(base::releases::OLDEST, version));
        ensure!(!is_old, base::releases::too_old(&format!("the agent on {ssh}")));
    }
    let context = contexts::selected(client)?
        .filter(|context| args.machines.iter().all(|address| addresses_in(context).contains(address)));
    let mut others = context.as_ref().map(addresses_in).unwrap_or_default();
    others.retain(|address| !args.machines.contains(address));
    let rest = if args.force { None } else { Machine::find_master(&others).ok() };
    if rest.is_none() && !args.force {
        check_no_master_is_left(&machines, context.is_some() && others.is_empty())?;
    }
    if let Some((master, view)) = rest.as_ref().filter(|_| !args.wipe) {
        let volumes: Vec<api::VolumeInfo> =
            client::from_json(&master.clusterctl(&["-o", "json", "volumes"])?)?;
        for agent in machines.iter().filter_map(|machine| view.agent_of(&machine.facts)) {
            ensure!(
                volumes.iter().all(|volume| volume.agent_id != agent.id),
                "the cluster has volumes on {0}: move them with `clusterctl agents drain {0} --move-volumes`",
                agent.hostname
            );
        }
    }
    if !args.yes {
        let names: Vec<_> = machines.iter().map(|machine| machine.facts.hostname.as_str()).collect();
        let ends_cluster = rest.is_none() && machines.iter().any(|machine| machine.facts.master.is_some());
        let question = format!(
            "Remove Gantry and its tasks from {}{}{}, and {} the volumes?",
            names.join(", "),
            context.as_ref().map(|context| format!(" in the context {}", context.name)).unwrap_or_default(),
            if ends_cluster { ", with the cluster's apps, secrets and keys" } else { "" },
            if args.wipe { "DELETE" } else { "keep" },
        );
        require_consent(&question, "--yes")?;
    }
    for machine in &machines {
        if let Some((master, view)) = &rest {
            leave(machine, master, view, args)?;
        }
        let kept = machine.ssh.run(include_str!("uninstall.sh"), &[UPGRADE_DIR, &args.wipe.to_string()])?;
        machine.report("uninstalled");
        kept.lines().for_each(|dir| machine.report(&format!("kept {dir}")));
    }
    // Only now, so that a repeated command finds the same context.
    let Some(context) = context else { return Ok(()) };
    args.machines.iter().try_for_each(|address| contexts::forget_machine(&context.name, &address.to_string()))
}

/// Takes a machine that SSH does not reach out of its cluster, if that has lost it too.
fn remove_dead(
    client: &ClientArgs,
    args: &UninstallArgs,
    ssh: &SshAddress,
    error: anyhow::Error,
) -> anyhow::Result<()> {
    let cluster = contexts::selected(client)?.and_then(|_| Cluster::connect(client, true).ok());
    let dead = cluster.and_then(|cluster| only(&cluster.named(&ssh.to_string()), "").ok());
    let Some(dead) = dead.filter(|machine| machine.state() == MachineState::Down) else {
        return Err(error.context("nothing was changed"));
    };
    let advice = format!(
        "if it is gone for good, `clusterctl machines remove {}` takes it out of the cluster",
        dead.name
    );
    ensure!(args.force && args.machines.len() == 1, "nothing was changed: {error:#}; {advice}");
    let (deadline, timeout) = (Duration::ZERO, Duration::from_secs(3600));
    let UninstallArgs { wipe, yes, .. } = *args;
    super::removal::remove(
        client,
        &RemoveMachineArgs {
            machine: dead.id,
            machine_is_off: true,
            wipe,
            start_empty: args.start_empty.clone(),
            force: true,
            deadline,
            timeout,
            yes,
        },
    )
}

/// Masters that stay would count these as down, and could lose their majority.
fn check_no_master_is_left(machines: &[Machine], is_whole_context: bool) -> anyhow::Result<()> {
    let facts: Vec<_> = machines.iter().map(|machine| &machine.facts).collect();
    for machine in machines.iter().filter(|machine| machine.facts.master.is_some()) {
        let view = match machine.view() {
            // An interrupted run has taken the majority.
            Err(_) if is_whole_context => continue,
            view => {
                view.context("cannot tell whether other masters need this one; --force goes on regardless")?
            }
        };
        let left = view.other_masters(&facts).join(", ");
        ensure!(
            left.is_empty(),
            "the masters {left} would miss the one on {}: use a context that has them and this address, or add --force",
            machine.ssh
        );
    }
    Ok(())
}

/// Takes a machine out of a cluster that goes on.
fn leave(
    machine: &Machine,
    master: &Machine,
    view: &ClusterView,
    args: &UninstallArgs,
) -> anyhow::Result<()> {
    if let Some(name) = view.master_of(&machine.facts).and_then(|own| own.name.as_deref()) {
        machine.report("removing the master");
        master.clusterctl(&["masters", "remove", name])?;
    }
    let Some(agent) = view.agent_of(&machine.facts) else { return Ok(()) };
    if view.check_ready(&machine.facts, Service::Agent).is_ok() {
        machine.report("draining the agent, for at most 5 minutes");
        master.clusterctl(&["agents", "drain", &agent.id, "--deadline", "5m"])?;
    }
    machine.ssh.run("systemctl stop gantry-agent", &[])?;

    let mut remove = vec!["agents", "remove", &agent.id];
    remove.extend(args.wipe.then_some("--wipe"));
    remove.extend(args.start_empty.iter().flat_map(|name| ["--start-empty", name]));
    retry(DISCONNECT_TIMEOUT, || master.clusterctl(&remove)).map(drop)
}
