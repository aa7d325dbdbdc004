//! What the task of a job starts: its script, variables and output files.

use anyhow::Context;
use serde::{Deserialize, Serialize};
use spec::job::{ArrayIndexes, NUMBER_VARIABLE};

use crate::Variables;
use crate::values::WarningSignal;

/// The variable with the JSON of a [`ScriptLaunch`]. Like any variable, it is hidden from those who may only view the job.
pub const LAUNCH_VARIABLE: &str = "GANTRY_SLURM_LAUNCH";
/// The variable with the GPUs of a task.
pub const GPUS_VARIABLE: &str = "CUDA_VISIBLE_DEVICES";
/// The variable that OpenMP, NumPy's libraries and `nproc` read.
pub(crate) const THREADS_VARIABLE: &str = "OMP_NUM_THREADS";
/// Has the same value while the job has its default number of threads, which steps and other jobs don't inherit.
const DEFAULT_THREADS_VARIABLE: &str = "GANTRY_DEFAULT_THREADS";
/// The directory of the sandbox that the supervisor shares with `srun`.
pub const JOB_DIRECTORY: &str = "slurm";
/// Is in that directory once the machines of a job have met.
pub const ALLOCATION_FILE: &str = "nodes";
/// The exit code with which a task asks to be requeued.
pub const REQUEUE_CODE: u8 = 213;
/// Time from SIGTERM to SIGKILL.
pub const GRACE_SECONDS: u32 = 10;

/// A submission, as its task gets it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the fields are options of sbatch")]
pub struct ScriptLaunch {
    /// Without a script, the first argument is a program.
    pub script: Option<String>,
    pub arguments: Vec<String>,
    pub directory: String,
    pub variables: Variables,
    pub files: OutputFiles,
    pub indexes: Option<ArrayIndexes>,
    pub limit_seconds: Option<u32>,
    pub warning: Option<WarningSignal>,
    pub input: Option<String>,
    /// What the machines of the job show each other.
    pub secret: String,
    /// Whether `variables` are added to those of a login shell.
    pub needs_login: bool,
}

/// The patterns of `--output` and `--error`, and `--open-mode`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are options of sbatch")]
pub struct OutputFiles {
    pub output: Option<String>,
    pub error: Option<String>,
    pub appends: Option<bool>,
}

impl From<&crate::options::SubmitOptions> for OutputFiles {
    fn from(options: &crate::options::SubmitOptions) -> Self {
        let appends = options.open_mode.as_ref().map(|mode| mode == "append");
        Self { output: options.output.clone(), error: options.error.clone(), appends }
    }
}

/// Whether a variable describes the job in which it is set, and so must not pass to another one.
pub fn is_of_job(name: &str) -> bool {
    ["SLURM_", "SLURMD_", "GANTRY_", "MESOS_", "MARATHON_"].iter().any(|prefix| name.starts_with(prefix))
        || ["HOST", "HOSTNAME", "CUDA_VISIBLE_DEVICES", "NVIDIA_VISIBLE_DEVICES"].contains(&name)
}

/// Whether the number of threads is the one that Gantry has chosen, and not the user.
pub(crate) fn has_default_threads(variables: &Variables) -> bool {
    variables
        .get(THREADS_VARIABLE)
        .is_some_and(|threads| variables.get(DEFAULT_THREADS_VARIABLE) == Some(threads))
}

/// Lets each of so many processes have a thread for each of its CPUs.
pub(crate) fn set_default_threads(variables: &mut Variables, cpus: u32, processes: u32) {
    let threads = (cpus / processes.max(1)).max(1).to_string();
    variables
        .extend([THREADS_VARIABLE, DEFAULT_THREADS_VARIABLE].map(|name| (name.to_owned(), threads.clone())));
}

/// Adds to the variables of a process those of its `job` that say what the job is and has. Slurm's `srun` asks the controller for
/// these, so callers feel free to remove them. Those that only set defaults for steps stay away.
pub fn recall_job(variables: &mut Variables, job: &Variables) {
    const ALLOCATED: [&str; 8] = [
        "SLURM_JOBID",
        "SLURM_CPUS_ON_NODE",
        "SLURM_GPUS_ON_NODE",
        "SLURM_MEM_PER_NODE",
        "SLURM_NODELIST",
        "SLURM_NO_REQUEUE",
        "SLURMD_NODENAME",
        GPUS_VARIABLE,
    ];
    for (name, value) in job {
        if name.starts_with("SLURM_JOB_") || ALLOCATED.contains(&&**name) {
            variables.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
}

impl ScriptLaunch {
    /// Returns the variables with the times of a job that starts at this second since 1970.
    pub fn times(&self, start: u64) -> [(String, String); 2] {
        let end = start + u64::from(self.limit_seconds.unwrap_or(crate::site::UNLIMITED_SECONDS));
        [("START", start), ("END", end)]
            .map(|(name, time)| (format!("SLURM_JOB_{name}_TIME"), time.to_string()))
    }

    /// Returns the variables of the script, given those of its task.
    pub fn variables_in(&self, task: &Variables) -> anyhow::Result<Variables> {
        let number = |name: &str| {
            task.get(name)
                .and_then(|text| text.parse::<u64>().ok())
                .with_context(|| format!("{name} is not set"))
        };
        let mut all = task.clone();
        all.retain(|name, _| name != LAUNCH_VARIABLE && !name.starts_with("PORT"));
        all.extend(self.variables.clone());
        let mut set = |name: &str, value: u64| all.insert(format!("SLURM_{name}"), value.to_string());
        let mut id = number(NUMBER_VARIABLE)?;
        if let Some(indexes) = &self.indexes {
            let index = number("GANTRY_INDEX")?;
            set("ARRAY_JOB_ID", id);
            set("ARRAY_TASK_ID", index);
            set("ARRAY_TASK_COUNT", indexes.count().into());
            set("ARRAY_TASK_MIN", indexes.at(0).into());
            set("ARRAY_TASK_MAX", indexes.at(u32::MAX).into());
            set("ARRAY_TASK_STEP", (indexes.at(1) - indexes.at(0)).max(1).into());
            id +=
                1 + u64::from(indexes.position_of(index.try_into()?).context("the array lacks this index")?);
        }
        if let attempt @ 2.. = number("GANTRY_ATTEMPT")? {
            set("RESTART_COUNT", attempt - 1);
        }
        for (names, value) in [
            ("JOB_ID JOBID", id),
            ("JOB_NUM_NODES NNODES TASKS_PER_NODE", 1),
            ("NODEID PROCID LOCALID GTIDS", 0),
        ] {
            names
                .split(' ')
                .for_each(|name| _ = all.entry(format!("SLURM_{name}")).or_insert(value.to_string()));
        }
        if all.contains_key("SLURM_ARRAY_TASK_ID") {
            all.entry("SLURM_ARRAY_JOB_ID".to_owned()).or_insert(id.to_string());
        }

        let count = |name: &str| all.get(name).and_then(|count| count.parse::<u32>().ok());
        let (cpus, gpus) =
            (count("SLURM_CPUS_ON_NODE").unwrap_or(1), count("SLURM_GPUS_ON_NODE").unwrap_or(0));
        let tasks =
            count("SLURM_NTASKS").map_or(1, |all| all.div_ceil(count("SLURM_NNODES").unwrap_or(1).max(1)));
        if !self.variables.contains_key(THREADS_VARIABLE) {
            // `torchrun` and Lightning start a process for each GPU.
            set_default_threads(&mut all, cpus, tasks.max(gpus));
        }
        if gpus > 0 {
            // An agent of 0.6 doesn't say which ones they are.
            let from_zero = || Vec::from_iter((0..gpus).map(|number| number.to_string())).join(",");
            all.insert(
                "SLURM_JOB_GPUS".to_owned(),
                task.get("GANTRY_GPUS").cloned().unwrap_or_else(from_zero),
            );
        }

        let host = task.get("HOST").cloned().unwrap_or_default();
        all.extend(
            ["SLURM_JOB_NODELIST", "SLURM_NODELIST", "SLURMD_NODENAME"]
                .map(|name| (name.to_owned(), host.clone())),
        );
        Ok(all)
    }
}

/// Fills in the pattern of an output file.
pub fn file_name(pattern: &str, job: &Variables) -> anyhow::Result<String> {
    let get = |name: &str| job.get(&format!("SLURM_{name}")).map(String::as_str);
    let mut name = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('%') {
        let (digits, after) = after.split_at(after.find(|c: char| !c.is_ascii_digit()).unwrap_or(0));
        let mut letters = after.chars();
        let padded = |number: Option<&str>| {
            format!("{:0>1$}", number.unwrap_or_default(), digits.parse().unwrap_or(0).min(10))
        };
        name += before;
        name += &match letters.next() {
            Some('J') if let Some(step) = get("STEP_ID") => format!("{}.{step}", padded(get("JOB_ID"))),
            Some('s') => padded(get("STEP_ID").or(Some("batch"))),
            Some('j' | 'J') => padded(get("JOB_ID")),
            Some('A') => padded(get("ARRAY_JOB_ID").or(get("JOB_ID"))),
            // Slurm's number for no index.
            Some('a') => padded(get("ARRAY_TASK_ID").or(Some("4294967294"))),
            Some('n') => padded(get("NODEID").or(Some("0"))),
            Some('t') => padded(get("PROCID").or(Some("0"))),
            Some('x') => get("JOB_NAME").unwrap_or_default().to_owned(),
            Some('u') => get("JOB_USER").unwrap_or_default().to_owned(),
            Some('N') => job.get("SLURMD_NODENAME").cloned().unwrap_or_default(),
            Some('%') => "%".to_owned(),
            // Slurm leaves these as they are.
            other => format!("%{digits}{}", String::from_iter(other)),
        };
        rest = letters.as_str();
    }
    Ok(name + rest)
}
