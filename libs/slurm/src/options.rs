//! The options of `sbatch` and `srun`. What is not listed here is rejected, since ignoring it could give wrong results.

use anyhow::Context;
use clap::{Arg, Parser};
use spec::job::JobArray;

use crate::Variables;
use crate::values::{self, WarningSignal};

/// Options that change nothing about how a job runs.
const BOOKKEEPING: [&str; 5] = ["account", "comment", "wckey", "mail-type", "mail-user"];

/// The options that `SBATCH_` variables stand for. The last ones are here to be rejected.
const OF_VARIABLES: &str = "partition time job-name mem mem-per-cpu gres gpus gpus-per-node output error open-mode export signal array \
                            requeue no-requeue wait constraint exclusive reservation qos";

/// Runs a job of one task on a Gantry cluster. Other options of Slurm are rejected.
#[derive(Clone, Debug, Default, PartialEq, Parser)]
#[command(args_override_self = true, args = BOOKKEEPING.map(|name| {
    Arg::new(name).long(name).short((name == "account").then_some('A')).help("Ignored")
}))]
pub struct SubmitOptions {
    /// Name in lists.
    #[arg(short = 'J', long)]
    pub job_name: Option<String>,
    /// The job's group; by default that of your token.
    #[arg(short, long)]
    pub partition: Option<String>,
    /// CPUs; 1 by default.
    #[arg(short, long)]
    pub cpus_per_task: Option<std::num::NonZeroU32>,
    /// Memory.
    #[arg(long, value_parser = values::mebibytes, overrides_with = "mem_per_cpu")]
    pub mem: Option<u32>,
    /// Memory for each CPU; 1G by default.
    #[arg(long, value_parser = values::mebibytes)]
    pub mem_per_cpu: Option<u32>,
    /// Number of GPUs.
    #[arg(short = 'G', long, visible_aliases = ["gpus-per-node", "gpus-per-task"], overrides_with = "gres")]
    pub gpus: Option<u32>,
    /// The same, as gpu:COUNT.
    #[arg(long, value_parser = values::gres)]
    pub gres: Option<u32>,
    /// Must be 1.
    #[arg(short, long, visible_short_alias = 'N', visible_aliases = ["nodes", "ntasks-per-node"], value_parser = values::one)]
    pub ntasks: Option<u32>,
    /// Time limit; none by default.
    #[arg(short, long, value_parser = values::time_limit)]
    pub time: Option<u32>,
    /// Warning before the time limit, an eviction or a drain, such as USR1@60. After B: it goes to the script.
    #[arg(long)]
    pub signal: Option<WarningSignal>,
    /// Indexes, such as 0-99%8.
    #[arg(short, long, value_parser = values::array)]
    pub array: Option<JobArray>,
    /// The one machine to run on.
    #[arg(short = 'w', long)]
    pub nodelist: Option<String>,
    /// Machines to avoid, separated by commas.
    #[arg(short = 'x', long)]
    pub exclude: Option<String>,
    /// Working directory.
    #[arg(short = 'D', long)]
    pub chdir: Option<String>,
    /// File for standard output, with %j, %A, %a, %x, %u, %N, %n and %t.
    #[arg(short, long)]
    pub output: Option<String>,
    /// File for standard error; by default the same.
    #[arg(short, long)]
    pub error: Option<String>,
    /// By default only a job that starts again appends.
    #[arg(long, value_parser = ["append", "truncate"])]
    pub open_mode: Option<String>,
    /// Variables to pass on: ALL, NONE, NAME or NAME=VALUE, separated by commas.
    #[arg(long)]
    pub export: Option<String>,
    /// Start again after an eviction or the loss of the machine; the default of sbatch.
    #[arg(long, overrides_with = "no_requeue")]
    pub requeue: bool,
    /// Never start again.
    #[arg(long)]
    pub no_requeue: bool,
    /// Print only the id.
    #[arg(long)]
    pub parsable: bool,
    /// Wait for the job, and exit with its exit code.
    #[arg(short = 'W', long)]
    pub wait: bool,
    /// Output is never buffered.
    #[arg(short, long)]
    pub unbuffered: bool,
    /// A shell command in place of a script.
    #[arg(long, conflicts_with = "command")]
    pub wrap: Option<String>,
    /// The script or program, and its arguments.
    #[arg(trailing_var_arg = true)]
    pub command: Vec<String>,
}

/// Returns what follows `#SBATCH` in the lines before the first command.
pub fn directives(script: &str) -> impl Iterator<Item = &str> {
    let header =
        script.lines().take_while(|line| line.trim().is_empty() || line.trim_start().starts_with('#'));
    header.filter_map(|line| line.strip_prefix("#SBATCH"))
}

impl SubmitOptions {
    /// Reads the options of a script. Variables override them, and `arguments` override both.
    pub fn of_script(script: &str, variables: &Variables, arguments: &[String]) -> anyhow::Result<Self> {
        anyhow::ensure!(
            script.starts_with("#!"),
            "the script must start with #! and an interpreter, such as #!/bin/sh"
        );
        anyhow::ensure!(!script.contains("\r\n"), "the script has DOS line breaks");
        let mut words = vec!["sbatch".to_owned()];
        for line in directives(script) {
            words.extend(shell_words::split(line).with_context(|| format!("#SBATCH{line}"))?);
        }
        // Such a word would turn all later options into arguments of the script.
        let stray = Self::try_parse_from(&words)?.command;
        if let Some(word) = stray.first().or(words.iter().find(|word| *word == "--")) {
            anyhow::bail!("'{word}' in an #SBATCH line is not an option");
        }
        for option in OF_VARIABLES.split_whitespace() {
            let name = match option {
                "time" => "timelimit",
                "mem" => "mem-per-node",
                "array" => "array-inx",
                same => same,
            };
            let value = variables.get(&format!("SBATCH_{}", name.to_uppercase().replace('-', "_")));
            words.extend(value.map(|value| match option {
                "requeue" | "no-requeue" | "wait" => format!("--{option}"),
                _ => format!("--{option}={value}"),
            }));
        }
        Ok(Self::try_parse_from(words.iter().chain(arguments))?)
    }

    /// Checks the options of `srun`. Within a job, its command has all resources of that job.
    pub fn check_srun(&self, job: Option<&Variables>) -> anyhow::Result<()> {
        anyhow::ensure!(!self.command.is_empty(), "srun needs a command");
        anyhow::ensure!(
            self.array.is_none() && !self.wait && !self.requeue,
            "--array, --wait and --requeue need sbatch"
        );
        let Some(job) = job else { return Ok(()) };
        let is_placed = self.nodelist.is_some() || self.exclude.is_some() || self.partition.is_some();
        anyhow::ensure!(
            !is_placed && self.time.is_none() && self.signal.is_none() && self.mem_per_cpu.is_none(),
            "within a job, srun takes no --nodelist, --exclude, --partition, --time, --signal or --mem-per-cpu"
        );
        for (asked, name) in [
            (self.cpus_per_task.map(u32::from), "SLURM_CPUS_ON_NODE"),
            (self.mem, "SLURM_MEM_PER_NODE"),
            (self.gpus.or(self.gres), "SLURM_GPUS_ON_NODE"),
        ] {
            let held = job.get(name).map_or("0", String::as_str);
            anyhow::ensure!(
                asked.is_none_or(|asked| asked.to_string() == held),
                "srun gets all that its job has: {name} is {held}"
            );
        }
        Ok(())
    }

    /// Returns the variables that `--export` passes on.
    pub fn exported(&self, own: &Variables) -> Variables {
        let items: Vec<&str> = self.export.as_deref().unwrap_or("ALL").split(',').collect();
        let has_all = items.iter().any(|item| item.eq_ignore_ascii_case("ALL"));
        let mut passed = own.clone();
        passed.retain(|name, _| has_all || ["HOME", "USER"].contains(&&**name) || items.contains(&&**name));
        let set = items.iter().filter_map(|item| item.split_once('='));
        passed.extend(set.map(|(name, value)| (name.to_owned(), value.to_owned())));
        passed
    }
}
