//! The options of `sbatch` and `srun`. What is listed neither here nor in `other_options` is rejected.

use anyhow::Context;
use clap::Parser;
use clap::error::{ContextKind, ErrorKind};
use spec::job::JobArray;

use crate::Variables;
pub use crate::other_options::GivenOptions;
use crate::values::{self, WarningSignal};

/// More unknown options are not looked for.
const UNKNOWN_MAX: usize = 32;

/// The options that `SBATCH_` variables stand for.
const OF_VARIABLES: &str = "partition time job-name mem mem-per-cpu gres gpus gpus-per-node output error open-mode export signal array \
                            requeue no-requeue wait constraint exclusive reservation qos account";

/// Runs a job on a Gantry cluster. Other options of Slurm are rejected.
#[derive(Clone, Debug, Default, PartialEq, Parser)]
#[command(args_override_self = true, infer_long_args = true, about = "Runs a job on a Gantry cluster", long_about = None)]
pub struct SubmitOptions {
    /// It comes first, since the other fields take their values away.
    #[command(flatten)]
    pub given: GivenOptions,
    /// Name in lists.
    #[arg(short = 'J', long, alias = "job")]
    pub job_name: Option<String>,
    /// Partitions that sinfo lists, separated by commas.
    #[arg(short, long)]
    pub partition: Option<String>,
    /// CPUs of each task; 1 by default.
    #[arg(short, long)]
    pub cpus_per_task: Option<std::num::NonZeroU32>,
    /// Memory on each machine; 0 is all of it.
    #[arg(long, value_parser = values::mebibytes, overrides_with = "mem_per_cpu")]
    pub mem: Option<u32>,
    /// Memory for each CPU; 1G by default.
    #[arg(long, value_parser = values::mebibytes)]
    pub mem_per_cpu: Option<u32>,
    /// Memory for each GPU.
    #[arg(long, value_parser = values::mebibytes, overrides_with_all = ["mem", "mem_per_cpu"])]
    pub mem_per_gpu: Option<u32>,
    /// CPUs for each GPU.
    #[arg(long, value_parser = values::count)]
    pub cpus_per_gpu: Option<u32>,
    /// Least CPUs on each machine.
    #[arg(long, value_parser = values::count)]
    pub mincpus: Option<u32>,
    /// GPUs of the whole job, as COUNT or TYPE:COUNT.
    #[arg(short = 'G', long, value_parser = values::gpus)]
    pub gpus: Option<u32>,
    /// GPUs on each machine, likewise.
    #[arg(long, value_parser = values::gpus)]
    pub gpus_per_node: Option<u32>,
    /// GPUs of each task, likewise.
    #[arg(long, value_parser = values::gpus)]
    pub gpus_per_task: Option<u32>,
    /// GPUs on each machine, as gpu:COUNT or gpu:TYPE:COUNT.
    #[arg(long, value_parser = values::gres)]
    pub gres: Option<u32>,
    /// Number of tasks that srun starts; by default one on each machine.
    #[arg(short, long, alias = "tasks", value_parser = values::count)]
    pub ntasks: Option<u32>,
    /// Number of machines; by default as few as the tasks need.
    #[arg(short = 'N', long, value_parser = values::node_range)]
    pub nodes: Option<(u32, u32)>,
    /// Tasks on each machine.
    #[arg(long, alias = "tasks-per-node", value_parser = values::count)]
    pub ntasks_per_node: Option<u32>,
    /// Tasks for each GPU.
    #[arg(long, value_parser = values::count)]
    pub ntasks_per_gpu: Option<u32>,
    /// Let the tasks on a machine share the CPUs of one.
    #[arg(short = 'O', long)]
    pub overcommit: bool,
    /// Take all CPUs of each machine.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "", value_name = "SCOPE")]
    pub exclusive: Option<String>,
    /// Values of agents' attributes, such as a100|h100.
    #[arg(short = 'C', long)]
    pub constraint: Option<String>,
    /// A name that the administrator has given a priority.
    #[arg(short, long)]
    pub qos: Option<String>,
    /// Wait for other jobs: after, afterany, afterok or afternotok with :ID, or singleton.
    #[arg(short, long)]
    pub dependency: Option<String>,
    /// File for standard input. For srun also all, none or the number of a task.
    #[arg(short, long)]
    pub input: Option<String>,
    /// Print no notes, and no id.
    #[arg(short = 'Q', long)]
    pub quiet: bool,
    /// srun: begin each line with the number of its task.
    #[arg(short, long)]
    pub label: bool,
    /// srun: end all tasks when one fails.
    #[arg(short = 'K', long, num_args = 0..=1, require_equals = true, default_missing_value = "1", value_name = "0|1")]
    pub kill_on_bad_exit: Option<u8>,
    /// srun: end all tasks this many seconds after the first. It is spelled --wait there.
    #[arg(long, hide = true)]
    pub linger: Option<u32>,
    /// srun: don't wait for the CPUs of other steps.
    #[arg(long)]
    pub overlap: bool,
    /// srun: begin with this machine of the job, counted from 0.
    #[arg(short, long)]
    pub relative: Option<usize>,
    /// srun: the command is a file with a command for each task.
    #[arg(long)]
    pub multi_prog: bool,
    /// srun: run the command once, in a terminal.
    #[arg(long)]
    pub pty: bool,
    /// srun: run in this job of yours.
    #[arg(long)]
    pub jobid: Option<String>,
    /// Time limit; none by default.
    #[arg(short, long, value_parser = values::time_limit)]
    pub time: Option<u32>,
    /// Warning before the time limit, an eviction or a drain, such as USR1@60. After B: it goes to the script.
    #[arg(long)]
    pub signal: Option<WarningSignal>,
    /// Indexes, such as 0-99%8.
    #[arg(short, long, value_parser = values::array)]
    pub array: Option<JobArray>,
    /// The machines to run on.
    #[arg(short = 'w', long)]
    pub nodelist: Option<String>,
    /// Machines to avoid, separated by commas.
    #[arg(short = 'x', long)]
    pub exclude: Option<String>,
    /// Working directory.
    #[arg(short = 'D', long)]
    pub chdir: Option<String>,
    /// File for standard output, with %j, %A, %a, %x, %u, %N, %n, %s and %t.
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
    /// Set in place of `array` if the job is one index of an array.
    #[arg(skip)]
    pub element: Option<ArrayElement>,
}

/// One index of an array whose indexes have several machines. The masters run no arrays of gangs, so each index is a job, and all
/// but the first are parts of the first one's run.
#[derive(Clone, Debug, PartialEq)]
pub struct ArrayElement {
    /// The whole array.
    pub array: JobArray,
    /// The position of this index.
    pub position: u32,
    /// The number of the first one's run, unless this is the first.
    pub first_number: Option<u64>,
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
            words
                .extend(shlex::split(line).with_context(|| format!("#SBATCH{line}: a quote is not closed"))?);
        }
        // Such a word would turn all later options into arguments of the script.
        let mut unknown = Vec::new();
        let stray = Self::without_unknown(&mut words, &mut unknown)?.command;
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
                "requeue" | "no-requeue" | "wait" | "exclusive" => format!("--{option}"),
                _ => format!("--{option}={value}"),
            }));
        }
        words.extend_from_slice(arguments);
        let options = Self::without_unknown(&mut words, &mut unknown)?.unless_unsupported(unknown)?;
        anyhow::ensure!(!options.pty, "--pty needs srun");
        Ok(options)
    }

    /// Reads a command line of `sbatch` only to find its script, so that all that is wrong can be told at once.
    pub fn of_sbatch(line: &[String]) -> anyhow::Result<Self> {
        let mut unknown = Vec::new();
        let options = Self::without_unknown(&mut line.to_vec(), &mut unknown)?;
        if unknown.is_empty() { Ok(options) } else { options.unless_unsupported(unknown) }
    }

    /// Reads a command line of `srun`.
    pub fn of_srun(line: &[String]) -> anyhow::Result<Self> {
        let respelled = |word: &String| match word.strip_prefix("--wait").or(word.strip_prefix("-W")) {
            Some("") => "--linger".to_owned(),
            Some(seconds) if !seconds.starts_with('-') => {
                format!("--linger={}", seconds.trim_start_matches('='))
            }
            _ if word == "-K0" || word == "-K1" => word.replace('K', "K="),
            _ => word.clone(),
        };
        let mut unknown = Vec::new();
        let mut options = Self::without_unknown(&mut line.iter().map(respelled).collect(), &mut unknown)?;
        options.command = line[line.len() - options.command.len()..].to_vec();
        options.unless_unsupported(unknown)
    }

    /// Moves each unknown option from `words` to `unknown`, and drops what may be its value.
    fn without_unknown(words: &mut Vec<String>, unknown: &mut Vec<String>) -> Result<Self, clap::Error> {
        loop {
            let error = match Self::try_parse_from(&*words) {
                Err(error) if error.kind() == ErrorKind::UnknownArgument && unknown.len() < UNKNOWN_MAX => {
                    error
                }
                parsed => return parsed,
            };
            let name = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
            let at = words.iter().position(|word| word.split('=').next() == Some(&name)).ok_or(error)?;
            if words.remove(at) == name && words.get(at).is_some_and(|next| !next.starts_with('-')) {
                words.remove(at);
            }
            unknown.push(name);
        }
    }

    fn unless_unsupported(self, mut names: Vec<String>) -> anyhow::Result<Self> {
        names.extend(self.given.rejected());
        let tip = "Ignoring that could change the result; --help lists the options that work";
        let message = format!("Gantry does not support {}. {tip}\n", names.join(", "));
        if names.is_empty() {
            Ok(self)
        } else {
            Err(clap::Error::raw(ErrorKind::UnknownArgument, message).into())
        }
    }

    /// Returns the GPUs on each of so many machines with so many tasks.
    pub(crate) fn gpus_on_each(&self, nodes: u32, tasks: u32) -> Option<u32> {
        let of_tasks = self.gpus_per_task.map(|each| each.saturating_mul(tasks));
        self.gres.max(self.gpus_per_node).max(self.gpus.map(|all| all.div_ceil(nodes))).max(of_tasks)
    }

    pub(crate) fn gpu_type(&self) -> Option<&str> {
        let of_gres = self.given.get("gres").and_then(|list| list.split(',').find_map(values::gpu_item));
        let others =
            ["gpus", "gpus_per_node", "gpus_per_task"].into_iter().filter_map(|name| self.given.get(name));
        others.chain(of_gres).find_map(|text| values::typed_count(text).0)
    }

    /// Checks the options of `srun`, given the variables of the job that it runs in.
    pub fn check_srun(&self, job: Option<&Variables>) -> anyhow::Result<()> {
        anyhow::ensure!(!self.command.is_empty(), "srun needs a command");
        anyhow::ensure!(
            self.array.is_none() && self.dependency.is_none() && !self.wait && !self.requeue,
            "--array, --dependency and --requeue need sbatch"
        );
        let own = job.and_then(|job| job.get("SLURM_JOB_ID"));
        anyhow::ensure!(
            own.is_none() || self.jobid.is_none() || self.jobid.as_ref() == own,
            "within a job, srun cannot enter another one"
        );
        anyhow::ensure!(
            job.is_none() || self.signal.is_none(),
            "within a job, srun takes no --signal: give it to sbatch"
        );
        Ok(())
    }

    /// Whether a script starts from the environment of a login, as it does when not all variables are passed on.
    pub(crate) fn needs_login(&self) -> bool {
        let passes_all = |list: &String| list.split(',').any(|item| item.eq_ignore_ascii_case("ALL"));
        self.given.get("get-user-env").is_some() || !self.export.as_ref().is_none_or(passes_all)
    }

    /// Returns the variables that `--export` passes on.
    pub fn exported(&self, own: &Variables) -> Variables {
        let items: Vec<&str> = self.export.as_deref().unwrap_or("ALL").split(',').collect();
        let has_all = items.iter().any(|item| item.eq_ignore_ascii_case("ALL"));
        let mut passed = own.clone();
        passed.retain(|name, _| {
            has_all || ["HOME", "USER", "LOGNAME", "SHELL"].contains(&&**name) || items.contains(&&**name)
        });
        let set = items.iter().filter_map(|item| item.split_once('='));
        passed.extend(set.map(|(name, value)| (name.to_owned(), value.to_owned())));
        passed
    }
}
