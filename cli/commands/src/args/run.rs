//! The options of `clusterctl run`.

use base::ids::JobId;
use clap::Args;

use super::instances::{InstanceRange, instance_range};

/// The arguments that name a whole definition. The options that describe a command conflict with them.
pub(super) const DEFINED: [&str; 2] = ["file", "job"];

const EXAMPLES: &str = "Example:
  clusterctl run report.json
  clusterctl run --cpus 2 --mem 512 -- python3 train.py
  clusterctl run --gpus 1 --retries 3 --time 2h -- python3 train.py
  clusterctl run --array 0-299%8 -- 'python3 trial.py --seed $GANTRY_INDEX'
  clusterctl run --framework pytorch --instances 4 --mem 2G --workdir . -- python3 train.py
  clusterctl run --framework pytorch --instances 2:8 --priority -1 --checkpoint ckpt --workdir . -- python3 train.py
  clusterctl run --priority 10 -- ./hotfix.sh
  clusterctl run --job report -e DAY=2020-01-31
  clusterctl run --job extract --with-dependents
  clusterctl run --job train --resume

A small job: {\"id\": \"report\", \"run\": {\"cpus\": 1, \"mem\": 128, \"disk\": 0, \"cmd\": \"date\"}}

Exits with the exit code of the last task, and with 1 if there is none. Ctrl-C stops the run (130), and so does closing the \
terminal.

A file or a pipe gets every byte of the output unchanged, and a slow reader slows the command down. If any output cannot be \
delivered, the reason is printed and the exit code is not 0, unless a later attempt has replaced that task.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RunArgs {
    /// JSON or YAML file with a job; - reads standard input. The job is created. A job that exists is changed, and keeps its
    /// schedule.
    #[arg(required_unless_present_any = ["command", "job"], conflicts_with_all = ["command", "job"])]
    pub file: Option<String>,
    /// Start this saved job, and leave its definition as it is.
    #[arg(long, value_name = "JOB", conflicts_with_all = ["command", "workdir", "mount", "push"], value_parser = JobId::parse)]
    pub job: Option<JobId>,
    /// Ignore unknown fields in the file with a warning, even those that resemble a known one.
    #[arg(long, requires = "file")]
    pub allow_unknown: bool,
    /// CPUs that the command needs.
    #[arg(long, default_value_t = RunArgs::CPUS_DEFAULT, conflicts_with_all = DEFINED)]
    pub cpus: f64,
    /// Memory that the command needs, in MiB or with a unit such as 2G. With --login the default is 1G.
    #[arg(long, default_value_t = RunArgs::MEM_DEFAULT, default_value_if("login", "true", "1024"), conflicts_with_all = DEFINED, value_parser = mebibytes::<u32>, value_name = "MIB")]
    pub mem: u32,
    /// Disk space for the files of the command, in MiB; 0 is no limit.
    #[arg(long, default_value_t = 0, conflicts_with_all = DEFINED, value_parser = mebibytes::<u32>, value_name = "MIB")]
    pub disk: u32,
    /// GPUs that the command needs.
    #[arg(long, default_value_t = 0, conflicts_with_all = DEFINED, value_name = "N")]
    pub gpus: u32,
    /// Start the command again after a failure, up to this many times.
    #[arg(long, conflicts_with_all = DEFINED, value_name = "N")]
    pub retries: Option<u32>,
    /// Stop the run, which then fails, this long after its start: 90s, 30m, 12h or 1-12:00:00. Time in the queue does not count.
    #[arg(long, conflicts_with_all = DEFINED, value_parser = time_limit, value_name = "DURATION")]
    pub time: Option<u32>,
    /// Image to run the command in. Without an image the command runs as a process.
    #[arg(long, conflicts_with_all = DEFINED)]
    pub image: Option<String>,
    /// Start in a copy of this local directory, without .git and the files that git ignores. Only changes are uploaded.
    #[arg(long, value_name = "DIR")]
    pub workdir: Option<std::path::PathBuf>,
    /// Upload a local file or directory and mount it read-only, by default under its name in the sandbox; may be repeated. The tasks on a
    /// machine share one copy.
    #[arg(long, value_name = "PATH[:TARGET]")]
    pub mount: Vec<String>,
    /// First send the images that the local Docker has to the cluster, so that agents need no registry for them.
    #[arg(long)]
    pub push: bool,
    /// Environment variable; may be repeated. With a file or --job it applies to this run only.
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = variable)]
    pub env: Vec<(String, String)>,
    /// Number of instances that run the command. They are scheduled together, and each finds its number in GANTRY_INDEX.
    /// With a range such as 2:8 the run is elastic: it starts with what fits, shrinks when the room is needed, and grows again. Each
    /// change restarts the instances, so give it a --checkpoint.
    #[arg(long, conflicts_with_all = DEFINED, value_name = "N", value_parser = instance_range)]
    pub instances: Option<InstanceRange>,
    /// Time for which room has to stay free before a run with a range of --instances grows into it; 60s by default.
    #[arg(long, requires = "instances", value_name = "DURATION", value_parser = time_limit)]
    pub grow_after: Option<u32>,
    /// Priority in the queue, 0 by default. If the run does not fit, it evicts tasks of a lower priority.
    #[arg(long, conflicts_with_all = DEFINED, allow_negative_numbers = true, value_name = "N")]
    pub priority: Option<i32>,
    /// Go ahead of waiting runs that have a lower value, without evicting anything; 0 by default.
    #[arg(long, conflicts_with_all = DEFINED, allow_negative_numbers = true, value_name = "N")]
    pub queue_priority: Option<i32>,
    /// Also use what services have reserved and are not using. The run is evicted and queued again when they need the memory.
    #[arg(long, conflicts_with_all = DEFINED)]
    pub best_effort: bool,
    /// Id of the job, which is then kept. Without this option the job is removed after its run, with --no-wait when its results expire.
    #[arg(long, conflicts_with_all = DEFINED, value_name = "JOB")]
    pub name: Option<String>,
    /// Return as soon as the run is created.
    #[arg(long = "no-wait", alias = "detach")]
    pub detach: bool,
    /// Also wait for the runs of dependent jobs that this run triggers, and fail unless all of them succeed.
    #[arg(long, conflicts_with = "detach")]
    pub with_dependents: bool,
    #[command(flatten)]
    pub array: super::ArrayArgs,
    #[command(flatten)]
    pub gang: super::framework::FrameworkArgs,
    #[command(flatten)]
    pub task: super::run_task::TaskArgs,
    #[command(flatten)]
    pub results: super::CollectArgs,
    /// Command and arguments. Without --image, a single argument is a command for the shell. It has standard input only with --tty.
    #[arg(last = true)]
    pub command: Vec<String>,
}

impl RunArgs {
    /// CPUs of a job that does not say how many it needs, as for apps.
    pub const CPUS_DEFAULT: f64 = 1.0;
    /// Memory of a job that does not say how much it needs, in MiB.
    pub(crate) const MEM_DEFAULT: u32 = 128;
}

/// Parses a variable.
fn variable(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let pair = pair.map(|(name, value)| (name.to_owned(), value.to_owned()));
    pair.ok_or_else(|| "write NAME=VALUE, such as LANG=\"$LANG\" for a variable of your own".to_owned())
}

/// Parses a time limit into seconds. It needs a unit, since a bare number means minutes to users of Slurm and seconds elsewhere.
pub(super) fn time_limit(text: &str) -> Result<u32, String> {
    if let Some(seconds) =
        slurm::values::seconds(text).filter(|seconds| *seconds > 0 && text.contains([':', '-']))
    {
        return Ok(seconds);
    }
    let has_unit = text.ends_with(|last: char| last.is_ascii_alphabetic());
    let limit = super::duration(text).ok().filter(|limit| has_unit && limit.subsec_nanos() == 0);
    let seconds = limit.and_then(|limit| u32::try_from(limit.as_secs()).ok()).filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| {
        "write at least a second, with its unit (90s, 30m or 12h) or as [DAYS-]HH:MM:SS".to_owned()
    })
}

/// Parses a size in MiB, or with a unit.
pub fn mebibytes<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let size =
        spec::reader::parse_mebibytes(text).filter(|size| (0.0..1e15).contains(size) && size.fract() == 0.0);
    let size = size.and_then(|size| T::try_from(size as u64).ok());
    size.ok_or_else(|| "write a whole number of MiB, or a size with a unit such as 2G".to_owned())
}
