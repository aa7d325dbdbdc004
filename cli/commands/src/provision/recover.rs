//! `clusterctl masters recover` over SSH: the first step after the loss of a majority of the masters.
//!
//! It makes one survivor the only master, and tells it which machines are off. From then on the masters know what is left to do, and
//! every command prints the next step.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};

use super::cluster::Cluster;
use super::machine::{Machine, retry};
use super::upgrade_plan::{ClusterView, is_connected};
use super::{NEEDS_ROOT, require_consent};
use crate::args::{ClientArgs, RecoverArgs};
use crate::contexts::{self, Context};
use crate::output::terminal;

const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
const UNFINISHED: &str = "the recovery is incomplete, and the same command continues it";

/// Takes the master's name and the lowest epoch. The service starts again also after a failure, which changes nothing.
const RECOVER: &str = r#"dir=$(sed -n 's/^data-dir *= *//p' /etc/gantry/master.conf); systemctl stop gantry-master
trap 'systemctl --quiet enable --now gantry-master' EXIT
clusterctl masters recover --name "$1" --data-dir "${dir:-/var/lib/gantry}" --epoch "$2" --yes >/dev/null"#;
/// Prints when the master has last written, in Unix seconds.
const LAST_WRITE: &str = r"find /var/lib/gantry/ -type f -size +0 -printf '%Ts\n' | sort -n | tail -n 1";

pub fn run(client: &ClientArgs, args: &RecoverArgs) -> anyhow::Result<()> {
    let context = contexts::selected(client)?.filter(|context| !context.machines.is_empty());
    let context = context.with_context(|| format!("{NEEDS_ROOT}. On the survivor's machine, add --name"))?;

    let (mut survivors, mut silent) = (Vec::new(), Vec::new());
    for known in &context.machines {
        match Machine::inspect(&known.ssh.parse().map_err(anyhow::Error::msg)?) {
            Ok(machine) if machine.facts.master.is_some() => survivors.push(machine),
            Ok(_) => {}
            Err(error) => {
                terminal::print_error(&format!("{error:#}"));
                silent.push(known);
            }
        }
    }

    if survivors.iter().any(|machine| view_with_leader(machine).is_ok()) {
        let has_steps = Cluster::connect(client, false)?.announce_next_step();
        ensure!(
            has_steps,
            "the cluster has a leader, so it needs no recovery. `clusterctl status` shows its problems"
        );
        return Ok(());
    }
    check_majority_is_lost(&context, &survivors)?;
    let chosen = last_to_write(&survivors)?;
    if !args.yes {
        require_consent(&question(chosen, &silent), "--yes")?;
    }

    for other in survivors.iter().filter(|other| other.ssh != chosen.ssh) {
        other.ssh.run("systemctl --quiet disable --now gantry-master", &[]).context(UNFINISHED)?;
        other.report("its master is stopped");
    }
    let name = chosen.facts.master.as_deref().unwrap_or_default();
    chosen.ssh.run(RECOVER, &[name, &args.epoch.to_string()]).context(UNFINISHED)?;
    let view = retry(LEADER_TIMEOUT, || view_with_leader(chosen)).context(UNFINISHED)?;
    chosen.report("is the only master now");

    let is_silent = |ip: &str| silent.iter().any(|machine| machine.ip.to_string() == ip);
    for agent in view.agents.iter().filter(|agent| is_silent(&agent.ip)) {
        let progress = match chosen.clusterctl(&["agents", "off", &agent.id]) {
            Ok(_) => "is off: its tasks start elsewhere, and its volumes wait".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        terminal::announce(&terminal::printable(&format!("{}: {progress}", agent.hostname)));
    }

    // The next step depends on which agents are left. If one stays away, that step says so.
    let _all_are_back = retry(LEADER_TIMEOUT, || {
        let view = chosen.view()?;
        let mut agents = survivors.iter().filter_map(|machine| view.agent_of(&machine.facts));
        ensure!(agents.all(is_connected), "an agent has not connected");
        Ok(())
    });
    if !Cluster::connect(client, false).context(UNFINISHED)?.announce_next_step() {
        terminal::announce(
            "Next: `clusterctl status` shows what is still down, and `clusterctl join ssh://HOST` adds a master.",
        );
    }
    Ok(())
}

fn view_with_leader(machine: &Machine) -> anyhow::Result<ClusterView> {
    let view = machine.view()?;
    ensure!(
        view.masters.iter().any(|master| master.leader && master.reachable.is_some()),
        "there is no leader"
    );
    Ok(view)
}

/// Fails if the masters only have to be started, which loses nothing.
fn check_majority_is_lost(context: &Context, survivors: &[Machine]) -> anyhow::Result<()> {
    if survivors.len() > context.masters.len() / 2 {
        let names = Vec::from_iter(survivors.iter().map(|machine| machine.facts.hostname.as_str()));
        bail!(
            "the machines of a majority respond: {}. Run `systemctl start gantry-master` on each, which loses nothing. If their \
             masters cannot run, log in to the best one, and add --name. Nothing was changed",
            names.join(", ")
        );
    }
    Ok(())
}

/// Returns the survivor that is likely to know most.
fn last_to_write(survivors: &[Machine]) -> anyhow::Result<&Machine> {
    let written_at = |machine: &&Machine| {
        let seconds: i64 = machine.ssh.run(LAST_WRITE, &[]).ok()?.trim().parse().ok()?;
        Some(seconds - machine.facts.clock_offset)
    };
    survivors.iter().max_by_key(written_at).context(
        "no machine with a master responds over SSH. If all are lost, `clusterctl init --ip IP --restore TARGET` on a new one starts from \
         the backups",
    )
}

fn question(chosen: &Machine, silent: &[&contexts::Machine]) -> String {
    let mut question = String::new();
    if !silent.is_empty() {
        let addresses = Vec::from_iter(silent.iter().map(|machine| machine.ssh.as_str()));
        question += &format!("These machines must be off, and stay off: {}. ", addresses.join(", "));
    }
    question += &format!(
        "Make {} the only master? Changes that only the other masters knew are lost. No volume is changed.",
        chosen.facts.hostname
    );
    question
}
