//! `clusterctl slurm`, and the names of Slurm's commands under which this program can be called.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand};
use slurm::options::SubmitOptions;
use slurm::reports::{Sacct, Squeue};
use slurm::rows::RowFilter;
use slurm::values::SlurmId;

pub const SLURM_COMMANDS: [&str; 6] = ["sbatch", "srun", "squeue", "sacct", "scancel", "scontrol"];

#[derive(Debug, Subcommand)]
pub enum SlurmVerb {
    /// Create sbatch, srun, squeue, sacct, scancel and scontrol as links to this program.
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
    Supervise,
}

/// These have a parser of their own, since their options clash with the global ones.
#[derive(Debug, Parser)]
#[command(multicall = true)]
pub enum SlurmCommand {
    Sbatch(SubmitOptions),
    Srun(SubmitOptions),
    Squeue(Squeue),
    Sacct(Sacct),
    /// Cancels jobs, or indexes of arrays.
    #[command(arg_required_else_help = true)]
    Scancel {
        #[arg(value_delimiter = ',')]
        ids: Vec<SlurmId>,
        #[command(flatten)]
        filter: RowFilter,
    },
    /// Returns running jobs to the queue.
    Scontrol {
        #[arg(value_parser = ["requeue"])]
        action: String,
        #[arg(required = true, value_delimiter = ',')]
        ids: Vec<SlurmId>,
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
