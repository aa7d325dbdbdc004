//! The options of verbs for jobs.

use clap::Args;

use super::ListArgs;
use super::daemon::mebibytes;

#[derive(Debug, Args)]
pub struct JobsArgs {
    /// Start a run of this job and return.
    #[arg(long, value_name = "JOB", conflicts_with_all = ["save", "remove"])]
    pub start: Option<String>,
    /// Create the job of this JSON or YAML file, or change it and its schedules, without a run; - reads standard input.
    #[arg(long, value_name = "FILE", conflicts_with = "remove")]
    pub save: Option<String>,
    /// With --save: ignore unknown fields with a warning, even those that resemble a known one.
    #[arg(long, requires = "save")]
    pub allow_unknown: bool,
    /// Remove this job and stop its runs.
    #[arg(long, value_name = "JOB")]
    pub remove: Option<String>,
    /// Delete the data in the persistent volumes of the removed job, too. Without this option a job with persistent volumes
    /// stays.
    #[arg(long, requires = "remove")]
    pub wipe: bool,
    #[command(flatten)]
    pub list: ListArgs,
}

#[derive(Debug, Args)]
pub struct RunArgs {
    /// JSON or YAML file with a job; - reads standard input. The job is created. A job that exists is changed, and keeps its
    /// schedule.
    #[arg(required_unless_present = "command", conflicts_with = "command")]
    pub file: Option<String>,
    /// Ignore unknown fields in the file with a warning, even those that resemble a known one.
    #[arg(long, requires = "file")]
    pub allow_unknown: bool,
    /// CPUs that the command needs.
    #[arg(long, default_value_t = RunArgs::CPUS_DEFAULT, conflicts_with = "file")]
    pub cpus: f64,
    /// Memory that the command needs, in MiB or with a unit such as 2G.
    #[arg(long, default_value_t = RunArgs::MEM_DEFAULT, conflicts_with = "file", value_parser = mebibytes::<u32>, value_name = "MIB")]
    pub mem: u32,
    /// Disk space for the files of the command, in MiB; 0 is no limit.
    #[arg(long, default_value_t = 0, conflicts_with = "file", value_parser = mebibytes::<u32>, value_name = "MIB")]
    pub disk: u32,
    /// Image to run the command in. Without an image the command runs as a process.
    #[arg(long, conflicts_with = "file")]
    pub image: Option<String>,
    /// Start in a copy of this local directory, without .git and what .gitignore excludes. Only changes are uploaded.
    #[arg(long, value_name = "DIR")]
    pub workdir: Option<std::path::PathBuf>,
    /// First send the images that the local Docker has to the cluster, so that agents need no registry for them.
    #[arg(long)]
    pub push: bool,
    /// Environment variable for the command; may be repeated.
    #[arg(long, short, conflicts_with = "file", value_name = "NAME=VALUE", value_parser = variable)]
    pub env: Vec<(String, String)>,
    /// Number of instances that run the command. They are scheduled together, and each finds its number in GANTRY_INDEX.
    #[arg(long, conflicts_with = "file", value_name = "N")]
    pub instances: Option<u32>,
    /// Priority in the queue, 0 by default. If the run does not fit, it evicts tasks of a lower priority.
    #[arg(long, conflicts_with = "file", allow_negative_numbers = true, value_name = "N")]
    pub priority: Option<i32>,
    /// Also use what services have reserved and are not using. The run is evicted and queued again when they need the memory.
    #[arg(long, conflicts_with = "file")]
    pub best_effort: bool,
    /// Id of the job, which is then kept. Without this option the job is removed after its run, with --detach a day later.
    #[arg(long, conflicts_with = "file", value_name = "JOB")]
    pub name: Option<String>,
    /// Return as soon as the run is created.
    #[arg(long)]
    pub detach: bool,
    #[command(flatten)]
    pub results: super::CollectArgs,
    /// Command and arguments. Without --image, a single argument is a command for the shell. The command has no standard input.
    #[arg(last = true)]
    pub command: Vec<String>,
}

impl RunArgs {
    /// CPUs of a job that does not say how many it needs, as for apps.
    pub const CPUS_DEFAULT: f64 = 1.0;
    /// Memory of a job that does not say how much it needs, in MiB.
    pub const MEM_DEFAULT: u32 = 128;
}

/// Parses a variable.
fn variable(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let pair = pair.map(|(name, value)| (name.to_owned(), value.to_owned()));
    pair.ok_or_else(|| "write NAME=VALUE, such as LANG=\"$LANG\" for a variable of your own".to_owned())
}
