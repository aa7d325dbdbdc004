//! Installs, checks, upgrades, replaces, recovers and removes Gantry on other machines, over SSH.
//!
//! The client keeps no record of its progress. Each run reads the machines (`machine`) and decides what is left (`layout`,
//! `upgrade_plan`), and every step can be repeated, so the same command continues after an interruption.
//!
//! During an upgrade, services run with `--hold-level`, so masters announce the old level.

mod binary;
mod check;
mod cluster;
mod firewall;
mod install;
mod layout;
mod machine;
mod recover;
mod removal;
#[cfg(test)]
mod tests;
mod uninstall;
mod upgrade;
mod upgrade_notice;
mod upgrade_plan;
mod visitors;

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use anyhow::{bail, ensure};

use crate::args::MastersVerb;
use crate::args::machine::MachinesVerb;
use crate::args::remote::RemoteVerb;
use crate::args::{ClientArgs, Verb};
use crate::contexts::Context;
use crate::host::ssh::SshAddress;
use crate::output::terminal;

/// Whether a verb is one for [`run`].
pub fn handles(verb: &Verb) -> bool {
    match verb {
        Verb::Init(args) => !args.machines.is_empty(),
        Verb::Join(args) => !args.machines().is_empty(),
        Verb::Masters { verb: Some(MastersVerb::Recover(args)), .. } => args.name.is_empty(),
        Verb::Remote(RemoteVerb::Machines { verb }) => {
            !matches!(verb, None | Some(MachinesVerb::List | MachinesVerb::Forecast { .. }))
        }
        _ => matches!(verb, Verb::Upgrade(_) | Verb::Uninstall(_)),
    }
}

pub fn run(client: &ClientArgs, verb: Verb) -> anyhow::Result<ExitCode> {
    match verb {
        Verb::Init(args) => install::init(client, &args)?,
        Verb::Join(args) => install::join(client, &args)?,
        Verb::Masters { verb: Some(MastersVerb::Recover(args)), .. } => recover::run(client, &args)?,
        Verb::Upgrade(args) => upgrade::run(client, &args)?,
        Verb::Uninstall(args) => uninstall::run(client, &args)?,
        Verb::Remote(RemoteVerb::Machines { verb: Some(MachinesVerb::Check { open_firewall }) }) => {
            check::run(client, open_firewall)?
        }
        Verb::Remote(RemoteVerb::Machines { verb: Some(MachinesVerb::Remove(args)) }) => {
            removal::remove(client, &args)?
        }
        Verb::Remote(RemoteVerb::Machines { verb: Some(MachinesVerb::Replace { old, new, ssh }) }) => {
            removal::replace(client, &old, &new, &ssh)?;
        }
        _ => bail!("this verb changes no machine"),
    }
    Ok(ExitCode::SUCCESS)
}

fn addresses_in(context: &Context) -> Vec<SshAddress> {
    context.machines.iter().filter_map(|machine| machine.ssh.parse().ok()).collect()
}

const NEEDS_ROOT: &str = "this needs an administrator's context, with root on the machines: clusterctl contexts add NAME ssh://root@HOST";

/// Fails unless a person agrees. Scripts agree with `flag`.
fn require_consent(question: &str, flag: &str) -> anyhow::Result<()> {
    ensure!(io::stdin().is_terminal(), "{question} Add {flag} to agree. Nothing was changed");
    terminal::print_error(&format!("{question} [y/N]"));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    ensure!(matches!(answer.trim(), "y" | "Y" | "yes"), "nothing was changed");
    Ok(())
}
