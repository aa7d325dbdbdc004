//! Options of `init`, `join`, `upgrade`, `uninstall` and `machines`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, value_parser};
use identity::JoinToken;

use crate::host::ssh::SshAddress;

/// The default port for cluster traffic.
pub const RPC_PORT: u16 = 5050;

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  clusterctl init ssh://root@a ssh://root@b ssh://root@c
  clusterctl init --ip 10.0.0.1

Needs systemd, and root or sudo without a password. Over SSH it turns on the cluster network and the
load balancer, and saves a context, which --context names. Repeat it after an interruption.
On this machine it prints the command with which others join. For more options, edit the files in
/etc/gantry afterwards, or use `clusterctl install`.")]
pub struct InitArgs {
    /// Machines to install, as `ssh://[USER@]HOST[:PORT]`. The first three get a master. [default: this machine]
    #[arg(value_name = "ssh://HOST", conflicts_with_all = ["restore", "name"])]
    pub machines: Vec<SshAddress>,
    /// Address at which the other machines reach this one. Over SSH, any machine's address selects the network.
    #[arg(long, value_name = "IP", required_unless_present = "machines")]
    pub ip: Option<IpAddr>,
    #[command(flatten)]
    pub ssh: SshInstallArgs,
    /// Bring back a lost cluster from the target of `clusterctl backups enable`, with the same password and variables.
    #[arg(long, value_name = "TARGET")]
    pub restore: Option<String>,
    /// Restore it as of this time [default: the latest backups].
    #[arg(long, value_name = "TIME", requires = "restore", value_parser = super::backups::past_time)]
    pub at: Option<base::time::Timestamp>,
    /// Restore a copy beside the running cluster, which starts no app, runs no schedule, sends no alert, orders no certificate and
    /// writes no backup.
    #[arg(long, requires = "restore")]
    pub rehearse: bool,
    /// Restore no volume, and wait for the agents. Use it if only the masters are lost.
    #[arg(long, requires = "restore", conflicts_with = "rehearse")]
    pub state_only: bool,
    /// Also run the load balancer, which serves the routes of all apps on ports 80 and 443 of this machine.
    #[arg(long, conflicts_with = "no_ingress")]
    pub ingress: bool,
    /// Let all programs on the machines resolve the cluster's names, through systemd-resolved. Tasks always can.
    #[arg(long)]
    pub host_dns: bool,
    #[command(flatten)]
    pub master: MachineMasterArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  clusterctl join ssh://root@d
  clusterctl join 10.0.0.1 --token TOKEN

Needs systemd, and root or sudo without a password. Three or five masters are enough: add further
machines as agents. Over SSH, a machine gets a master only while the cluster has fewer than three.")]
pub struct JoinArgs {
    /// Machines to add to the context's cluster. Or, to add this machine, the address of any master, with its --rpc-port if that is
    /// not 5050.
    #[arg(required = true, value_name = "ssh://HOST|IP[:PORT]", value_parser = join_target)]
    pub targets: Vec<JoinTarget>,
    #[command(flatten)]
    pub ssh: SshInstallArgs,
    /// Join token from `clusterctl init` or `clusterctl tokens create master --reusable`. With a token from
    /// `clusterctl tokens create agent`, only an agent is installed.
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<JoinToken>,
    /// Install an agent, but no master.
    #[arg(long, conflicts_with_all = ["name", "http_port", "rpc_port", "dns_port"])]
    pub agent_only: bool,
    /// Address at which the other machines reach this one. [default: the one from which it reaches the master]
    #[arg(long, value_name = "IP")]
    pub ip: Option<IpAddr>,
    /// Also run the load balancer, which serves the routes of all apps on ports 80 and 443 of this machine.
    #[arg(long, conflicts_with = "no_ingress")]
    pub ingress: bool,
    /// Let all programs on the machines resolve the cluster's names, through systemd-resolved. Tasks always can.
    #[arg(long)]
    pub host_dns: bool,
    #[command(flatten)]
    pub master: MachineMasterArgs,
}

#[derive(Debug, Clone)]
pub enum JoinTarget {
    Machine(SshAddress),
    Master(SocketAddr),
}

impl JoinArgs {
    pub fn machines(&self) -> Vec<SshAddress> {
        let machines = self.targets.iter().filter_map(|target| match target {
            JoinTarget::Machine(address) => Some(address.clone()),
            JoinTarget::Master(_) => None,
        });
        machines.collect()
    }
}

#[derive(Debug, Args, Default, PartialEq)]
pub struct SshInstallArgs {
    /// Over SSH: the Linux binary to upload. [default: this one, or else a download from GANTRY_RELEASES]
    #[arg(long, value_name = "FILE")]
    pub binary: Option<PathBuf>,
    /// Over SSH: install Docker and nftables from the distribution where they are missing, without asking.
    #[arg(long)]
    pub install_docker: bool,
    /// Over SSH: add the rules that ufw or firewalld needs, without asking.
    #[arg(long)]
    pub open_firewall: bool,
    /// Over SSH: don't run the load balancer, and leave ports 80 and 443 free.
    #[arg(long)]
    pub no_ingress: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  clusterctl upgrade
  clusterctl upgrade ssh://root@a ssh://root@b ssh://root@c --hold

Takes a backup, then restarts followers, the leader and agents in turn, while tasks keep running. It
stops at the first failure, and continues when you repeat it. The last step turns on the new storage
formats; until then, --rollback returns to the old binary without a restore.")]
pub struct UpgradeArgs {
    /// The cluster's machines. [default: those of the context]
    #[arg(value_name = "ssh://HOST")]
    pub machines: Vec<SshAddress>,
    /// The Linux binary to upload. [default: this one, or else a download from GANTRY_RELEASES]
    #[arg(long, value_name = "FILE")]
    pub binary: Option<PathBuf>,
    /// The release to download. [default: that of this program]
    #[arg(long, value_name = "VERSION", conflicts_with = "binary")]
    pub to: Option<String>,
    /// Only show what the upgrade would close or refuse in this cluster.
    #[arg(long, conflicts_with_all = ["hold", "rollback"])]
    pub plan: bool,
    /// Pass this to `firewall allow` in the last step, in which the firewall begins. Can be repeated.
    #[arg(long, value_name = "NETWORK|PORT", conflicts_with_all = ["hold", "rollback"])]
    pub allow: Vec<spec::wire::firewall::Opening>,
    /// Don't ask before an upgrade that closes something.
    #[arg(long, short)]
    pub yes: bool,
    /// Stop before the last step, to try the new release.
    #[arg(long)]
    pub hold: bool,
    /// Undo an upgrade that was held, was interrupted or has failed.
    #[arg(long, conflicts_with = "hold")]
    pub rollback: bool,
    /// How long each service may take to become healthy.
    #[arg(long, default_value = "2m", value_parser = super::duration, value_name = "TIME")]
    pub timeout: Duration,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  clusterctl uninstall ssh://root@d

If the context's cluster goes on, each machine is first drained and taken out of it. Docker stays.")]
pub struct UninstallArgs {
    /// The machines, as the context lists them.
    #[arg(required = true, value_name = "ssh://HOST")]
    pub machines: Vec<SshAddress>,
    /// Also delete their volumes, and the backups that upgrades have left.
    #[arg(long)]
    pub wipe: bool,
    /// Have this app, job or shared volume start empty, even if it has a mirror or a backup. Can be repeated.
    #[arg(long, value_name = "NAME", requires = "wipe")]
    pub start_empty: Vec<String>,
    /// Don't drain them or tell the cluster, which then counts them as down. A machine that is dead is removed from the cluster.
    #[arg(long)]
    pub force: bool,
    /// Don't ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

#[derive(Debug, Subcommand)]
pub enum MachinesVerb {
    /// List machines with their roles and addresses (the default).
    #[command(after_help = "Example:\n  clusterctl machines list --output json", alias = "ls")]
    List,
    /// Say what would keep serving, fail over or not fit if a machine were lost.
    #[command(after_help = "Example:\n  clusterctl machines forecast\n  clusterctl machines forecast node-2")]
    Forecast {
        /// Its name. [default: each machine in turn]
        machine: Option<String>,
    },
    /// Check over SSH that the machines reach each other, and will work after a reboot.
    #[command(after_help = "\
Example:
  clusterctl machines check

Tests the ports between all pairs, the cluster network, Docker, the clocks and the file system under
the volumes. If ufw or firewalld is in the way, it prints the rules to add. These only ever allow more.")]
    Check {
        /// Add those rules, without asking.
        #[arg(long)]
        open_firewall: bool,
    },
    /// Put a new machine in the place of a living or a dead one.
    #[command(after_help = "\
Example:
  clusterctl machines replace node-3 ssh://root@node-4
  clusterctl machines replace node-3 ssh://root@node-4 --machine-is-off

The new machine gets the old one's seat as a master, its role and its attributes. The rest is as for
`machines remove`. Repeat the command after an interruption.")]
    Replace {
        #[command(flatten)]
        old: RemoveMachineArgs,
        /// The new machine.
        #[arg(value_name = "ssh://HOST")]
        new: SshAddress,
        #[command(flatten)]
        ssh: SshInstallArgs,
    },
    /// Take a living or a dead machine out of the cluster, with its agent and its master.
    #[command(
        alias = "rm",
        after_help = "\
Example:
  clusterctl machines remove node-3

The volumes and tasks of a living machine move to others, and Gantry is uninstalled from it. Those of
a dead one fail over to their mirrors. The command returns when all volumes have a mirror again.
Repeat it after an interruption."
    )]
    Remove(RemoveMachineArgs),
}

#[derive(Debug, Args)]
pub struct RemoveMachineArgs {
    /// Name or address of the machine, as `clusterctl machines` shows it.
    pub machine: String,
    /// Confirm that a machine that does not respond is off, and stays off.
    #[arg(long)]
    pub machine_is_off: bool,
    /// Give up the volumes that cannot move, and have no other copy and no backup.
    #[arg(long)]
    pub wipe: bool,
    /// Have this app, job or shared volume start empty, even if it has a mirror or a backup. Can be repeated.
    #[arg(long, value_name = "NAME")]
    pub start_empty: Vec<String>,
    /// Go on although the other machines lack the memory for its tasks.
    #[arg(long)]
    pub force: bool,
    /// Time after the move of its volumes at which its remaining tasks, such as runs, are stopped.
    #[arg(long, default_value = "5m", value_parser = super::duration, value_name = "TIME")]
    pub deadline: Duration,
    /// Maximum time to wait for its volumes, tasks and mirrors.
    #[arg(long, default_value = "1h", value_parser = super::duration, value_name = "TIME")]
    pub timeout: Duration,
    /// Don't ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

/// Options of the master that `init` and `join` install.
#[derive(Debug, Args)]
pub struct MachineMasterArgs {
    /// Name of the master. [default: its IP address]
    #[arg(long)]
    pub name: Option<String>,
    /// Port of the REST API and the web UI. Over SSH, the default is 5051. [default: 8080]
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub http_port: Option<u16>,
    /// Port for connections from agents and other masters.
    #[arg(long, default_value_t = RPC_PORT, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub rpc_port: u16,
    /// Port of the DNS server.
    #[arg(long, default_value_t = 53, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub dns_port: u16,
}

fn join_target(text: &str) -> Result<JoinTarget, String> {
    match text.starts_with("ssh:") {
        true => text.parse().map(JoinTarget::Machine),
        false => master_address(text).map(JoinTarget::Master),
    }
}

fn master_address(text: &str) -> Result<SocketAddr, String> {
    let address = text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, RPC_PORT)));
    address.map_err(|_| "use an IP address, such as 10.0.0.1 or 10.0.0.1:5050, or ssh://HOST".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_of_a_master_is_optional() {
        for (text, expected) in
            [("10.0.0.1", "10.0.0.1:5050"), ("10.0.0.1:6000", "10.0.0.1:6000"), ("fd00::1", "[fd00::1]:5050")]
        {
            assert_eq!(master_address(text).unwrap().to_string(), expected);
        }
        for wrong in ["", "m1", "https://10.0.0.1:8080", "10.0.0.1:"] {
            assert!(master_address(wrong).is_err(), "{wrong}");
        }
    }
}
