//! Options of `masters`, `backup`, `restore` and `recover`.

use std::path::PathBuf;

use base::backup_file::EPOCH_MAX;
use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum MastersVerb {
    /// List the masters with their role, the leader and which of them are reachable (the default).
    #[command(after_help = "Example:\n  clusterctl masters list --output json")]
    List,
    /// Remove a master from the cluster. A majority of the others has to be up.
    #[command(
        after_help = "Example:\n  clusterctl masters remove m2\n\nA master that lost its disk needs no \
                            removal: start it with --join and an empty directory, it takes its old place."
    )]
    Remove {
        /// Name or id, as `clusterctl masters` shows it.
        #[arg(value_name = "NAME|ID")]
        name: String,
    },
    /// Transfer leadership to another master, for example before the leader's machine is restarted.
    #[command(after_help = "Example:\n  clusterctl masters transfer m3")]
    Transfer {
        /// Name of the next leader; the master with the most complete log by default.
        #[arg(value_name = "NAME")]
        to: Option<String>,
    },
    /// Set the cluster's time back to the masters' clocks, after a wrong clock has moved it ahead.
    #[command(
        after_help = "Example:\n  clusterctl masters repair-time\n\nCorrect the clocks first. Schedules and certificates \
                      follow the new time, and no task restarts. Versions that are dated in the future get new dates."
    )]
    RepairTime,
    /// Back up the state of the running cluster to a file.
    #[command(
        after_help = "Example:\n  clusterctl masters backup cluster.gantry\n  clusterctl masters backup - | ssh host 'cat > \
                      cluster.gantry'\n\nThe file holds everything that the masters agree on: apps with their versions, \
                      deployments, tasks, agents. It is verified while it is written. To start a cluster from it: \
                      clusterctl masters restore."
    )]
    Backup(BackupArgs),
    /// Restore a backup as the first master of a new cluster. Works offline, on files.
    #[command(
        after_help = "Example:\n  clusterctl masters restore cluster.gantry --name m1 --data-dir /var/lib/gantry\n\nUse it when \
                      every master is lost; if one survives, see clusterctl masters recover. Changes made after the backup are \
                      lost: tasks that were started later are stopped when their agents reconnect. The old masters must be \
                      stopped and never started again; agents that have seen the new cluster reject them."
    )]
    Restore(RestoreArgs),
    /// Go on with one surviving master, after a majority is lost for good.
    #[command(after_help = "\
Example:
  clusterctl masters recover
  clusterctl masters recover --name m1 --data-dir /var/lib/gantry --yes

It finds the survivor over SSH, asks, and prints the next step on the way back to three masters. Changes
that only the lost masters knew are gone, so if a majority can still be started, start it instead.")]
    Recover(RecoverArgs),
}

#[derive(Debug, Args)]
pub struct BackupArgs {
    /// File for the backup; - writes to standard output.
    pub file: String,
    /// Replace the file if it exists.
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// File that `clusterctl masters backup` wrote; or, if all machines are lost, the target of `clusterctl backups enable`.
    pub file: PathBuf,
    /// With a target: restore the cluster as of this time [default: the latest backups].
    #[arg(long, value_name = "TIME", value_parser = super::backups::past_time)]
    pub at: Option<base::time::Timestamp>,
    /// With a target: make a copy beside the running cluster, which starts no app, runs no schedule, sends no alert, orders no
    /// certificate and writes no backup.
    #[arg(long)]
    pub rehearse: bool,
    /// With a target: restore no volume, and wait for the agents. Use it if only the masters are lost.
    #[arg(long, conflicts_with = "rehearse")]
    pub state_only: bool,
    /// Name of the first master of the new cluster.
    #[arg(long)]
    pub name: String,
    /// Data directory of this master; must be empty or missing.
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Lowest epoch of the new cluster. Needed only if agents reject it because they have seen a later one, which their error
    /// shows. Otherwise the epoch follows from the time, so that agents follow the cluster that was created last.
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true, value_parser = clap::value_parser!(u32).range(..=i64::from(EPOCH_MAX)))]
    pub epoch: u32,
    /// File with the keys of the cluster, which `clusterctl ca export-key` wrote. Needed if the cluster had a CA.
    #[arg(long, value_name = "FILE")]
    pub ca_key: Option<PathBuf>,
    /// Create a new CA instead. Each agent then needs a new token.
    #[arg(long, conflicts_with = "ca_key")]
    pub new_ca: bool,
}

#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Work on the files of the stopped master with this name, on this machine, instead of over SSH.
    #[arg(long, default_value_t, hide_default_value = true)]
    pub name: String,
    /// Data directory of that master.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/gantry", requires = "name")]
    pub data_dir: PathBuf,
    /// Confirm that the other masters are permanently lost, along with changes that only they had.
    #[arg(long)]
    pub yes: bool,
    /// Lowest epoch of the new cluster. Needed only if agents reject it because they have seen a later one, which their error
    /// shows. Otherwise the epoch follows from the time, so that agents follow the cluster that was created last.
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true, value_parser = clap::value_parser!(u32).range(..=i64::from(EPOCH_MAX)))]
    pub epoch: u32,
}
