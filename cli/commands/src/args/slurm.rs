//! `clusterctl slurm`, and the names of Slurm's commands under which this program can be called.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand};
use slurm::reports::{Sacct, Squeue};
use slurm::rows::RowFilter;
use slurm::sinfo::Sinfo;
use slurm::values::SlurmId;

pub(crate) const SLURM_COMMANDS: [&str; 10] =
    ["sbatch", "srun", "salloc", "squeue", "sacct", "scancel", "scontrol", "sinfo", "sacctmgr", "sshare"];

#[derive(Debug, Subcommand)]
pub enum SlurmVerb {
    /// Create sbatch, srun, salloc, squeue, sacct and Slurm's other commands as links to this program.
    #[command(after_help = "Example:\n  clusterctl slurm link ~/bin")]
    Link {
        /// Directory for the links, which belongs in your PATH.
        directory: PathBuf,
    },
    /// Run the command of a link.
    #[command(hide = true)]
    Call {
        /// Its name and arguments.
        #[arg(last = true, required = true)]
        line: Vec<String>,
    },
    /// Run the script of a job, as its task.
    #[command(hide = true)]
    Supervise {
        /// Makes the program of 0.5 fail, which knows one task only.
        #[arg(long)]
        steps: bool,
        /// Makes the program of 0.7 fail, which passes no input on.
        #[arg(long)]
        input: bool,
    },
    /// Become a process of a job, with SLURM_TASK_PID.
    #[command(hide = true)]
    Become {
        /// First take the variables and the directory of the job in whose task this runs.
        #[arg(long)]
        enter: bool,
        /// The program and its arguments.
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
}

/// These have a parser of their own, since their options clash with the global ones. `cli/slurm` reads those of `sbatch` and `srun`.
#[derive(Debug, Parser)]
#[command(multicall = true)]
pub(crate) enum SlurmCommand {
    Sinfo(Sinfo),
    Squeue(Squeue),
    Sacct(Sacct),
    /// Cancels jobs, or indexes of arrays.
    #[command(arg_required_else_help = true)]
    Scancel {
        #[arg(value_delimiter = ',')]
        ids: Vec<SlurmId>,
        #[command(flatten)]
        filter: RowFilter,
        /// Send this signal to the commands of srun instead: HUP, INT, QUIT, USR1, USR2 or TERM. KILL cancels.
        #[arg(short, long)]
        signal: Option<String>,
        /// Send it only to the script.
        #[arg(short, long)]
        batch: bool,
        /// Send it to the script and all that it has started.
        #[arg(short, long)]
        full: bool,
        /// Don't warn of unknown ids.
        #[arg(short = 'Q', long)]
        quiet: bool,
    },
    /// Shows and requeues jobs.
    Scontrol {
        #[command(subcommand)]
        action: ControlAction,
        /// Print each job on one line.
        #[arg(short, long, global = true)]
        oneliner: bool,
        /// Has no effect.
        #[arg(short, long, global = true, action = clap::ArgAction::Count)]
        details: u8,
    },
}

#[derive(Debug, Subcommand)]
pub enum ControlAction {
    /// Return running jobs to the queue.
    Requeue {
        #[arg(required = true, value_delimiter = ',')]
        ids: Vec<SlurmId>,
    },
    /// Describe jobs, machines, partitions or the configuration, or expand or shorten a list of machines.
    Show {
        /// job, node, partition, config, hostnames or hostlist.
        what: String,
        /// The id, the name or the list.
        which: Option<String>,
    },
}

/// Turns the command line of a link into one of `clusterctl`.
pub fn of_link(mut args: Vec<OsString>) -> Vec<OsString> {
    let name = args.first().and_then(|program| Path::new(program).file_name()?.to_str());
    if name.is_some_and(|name| SLURM_COMMANDS.contains(&name)) {
        args.splice(..0, ["clusterctl", "slurm", "call", "--"].map(OsString::from));
    }
    args
}
