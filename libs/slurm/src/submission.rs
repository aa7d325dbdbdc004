//! Turns the options of a submission into a temporary job with numbered runs.

use std::path::Path;

use anyhow::{Context, ensure};
use api::AgentDetails;
use base::ids::{GroupId, JobId};
use base::limits::NOTICE_SECONDS_MAX;
use spec::app::EnvValue;
use spec::job::{Job, JobConstraint, JobOperator, NUMBERED_LABEL, Notice, NoticeSignal, TEMPORARY_LABEL};

use crate::Variables;
use crate::launch::{
    GRACE_SECONDS, LAUNCH_VARIABLE, OutputFiles, REQUEUE_CODE, ScriptLaunch, file_name, is_of_job,
};
use crate::options::SubmitOptions;

/// The partition of the root group.
pub(crate) const ROOT_PARTITION: &str = "default";
/// Linux passes no variable of 128 KiB to a program.
const LAUNCH_BYTES_MAX: usize = 127 << 10;
/// The label and variable that a job has if it must not start again.
pub const NO_REQUEUE: &str = "SLURM_NO_REQUEUE";

/// Who submits a job, and where.
#[derive(Debug, Default)]
pub struct SubmitOrigin {
    /// The name that lists show. It grants nothing.
    pub user: String,
    /// The group of the token.
    pub group: String,
    /// The working directory.
    pub directory: String,
    /// The path of this program.
    pub program: String,
    /// The environment.
    pub variables: Variables,
    /// Makes the id of the job unique.
    pub nonce: u64,
}

/// Returns the job of a script, or without one that of `srun`.
pub fn job_of(options: &SubmitOptions, script: Option<String>, origin: &SubmitOrigin) -> anyhow::Result<Job> {
    let own = origin.group.trim_matches('/').replace('/', ".");
    let partition = options.partition.as_deref().filter(|name| *name != ROOT_PARTITION).unwrap_or(&own);
    let id = JobId::parse(format!("{partition}.slurm-{:016x}", origin.nonce).trim_start_matches('.')).ok();
    let group = GroupId::parse_pattern(&origin.group)?;
    let id = id.filter(|id| group.contains(&id.path()));
    let id = id.with_context(|| {
        format!("invalid partition {partition}: partitions are groups, and yours is {group}")
    })?;

    let cpus = options.cpus_per_task.map_or(1, u32::from);
    let mem = options.mem.unwrap_or(options.mem_per_cpu.unwrap_or(1024).saturating_mul(cpus)).max(32);
    let gpus = options.gpus.or(options.gres).unwrap_or(0);
    let requeues = script.is_some() && !options.no_requeue;
    let file = options.command.first().and_then(|path| path.rsplit('/').next());
    let name = options.job_name.as_deref().or(file).unwrap_or(if options.wrap.is_some() {
        "wrap"
    } else {
        "sbatch"
    });
    let facts = [
        ("SLURM_JOB_NAME", Some(name.to_owned())),
        ("SLURM_JOB_USER", Some(origin.user.clone())),
        (
            "SLURM_JOB_PARTITION",
            Some(if partition.is_empty() { ROOT_PARTITION } else { partition }.to_owned()),
        ),
        ("SLURM_SUBMIT_DIR", Some(origin.directory.clone())),
        ("SLURM_CPUS_ON_NODE", Some(cpus.to_string())),
        ("SLURM_JOB_CPUS_PER_NODE", Some(cpus.to_string())),
        ("SLURM_CPUS_PER_TASK", options.cpus_per_task.map(|cpus| cpus.to_string())),
        ("SLURM_MEM_PER_NODE", Some(mem.to_string())),
        ("SLURM_GPUS_ON_NODE", (gpus > 0).then(|| gpus.to_string())),
        ("SLURM_THROTTLE", options.array.as_ref().and_then(|array| Some(array.max_parallel?.to_string()))),
        (NO_REQUEUE, (!requeues).then(|| "1".to_owned())),
    ];
    let facts: Variables =
        facts.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    let mut launch = launch_of(options, script, origin)?;
    launch.variables.extend(facts.clone());
    let encoded = serde_json::to_string(&launch)?;
    ensure!(
        encoded.len() <= LAUNCH_BYTES_MAX,
        "the script and its variables exceed {} KiB: move a part into a file that it calls",
        LAUNCH_BYTES_MAX >> 10
    );

    let mut job: Job =
        serde_json::from_value(serde_json::json!({"id": id, "run": {"cpus": cpus, "mem": mem, "disk": 0}}))?;
    job.description = Some(name.to_owned());
    job.labels = facts;
    job.labels.extend([TEMPORARY_LABEL, NUMBERED_LABEL].map(|label| (label.to_owned(), "true".to_owned())));
    job.array.clone_from(&options.array);
    let run = &mut job.run;
    let program = shell_words::quote(&origin.program);
    run.cmd = Some(format!("p={program}; [ -x \"$p\" ] || p=clusterctl; exec \"$p\" slurm supervise"));
    run.env.insert(LAUNCH_VARIABLE.to_owned(), EnvValue::Plain(encoded));
    run.gpus = gpus;
    run.max_run_seconds = launch.limit_seconds;
    // The supervisor outlives the script, to report its exit code.
    run.task_kill_grace_period_seconds = Some(GRACE_SECONDS + 5);
    run.notice = options.signal.map(|warning| Notice {
        signal: NoticeSignal::Sigusr1,
        seconds: warning.seconds.clamp(1, NOTICE_SECONDS_MAX),
    });
    run.restart.requeue_exit_code = requeues.then_some(REQUEUE_CODE.into());
    run.restart.requeue_interrupted = Some(requeues);
    let excluded =
        options.exclude.iter().flat_map(|hosts| hosts.split(',')).map(|host| (JobOperator::Unlike, host));
    for (operator, host) in excluded.chain(options.nodelist.as_deref().map(|host| (JobOperator::Like, host)))
    {
        ensure!(
            host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)),
            "{host} is not the name of one machine"
        );
        let value = Some(host.replace('.', "\\."));
        run.placement.constraints.push(JobConstraint { attribute: "hostname".to_owned(), operator, value });
    }
    Ok(job)
}

/// Fails if the options name an unknown machine, or if the job would wait even in an idle cluster.
pub fn check_machines(options: &SubmitOptions, job: &Job, agents: &[AgentDetails]) -> anyhow::Result<()> {
    let excluded: Vec<&str> = options.exclude.iter().flat_map(|hosts| hosts.split(',')).collect();
    for host in excluded.iter().copied().chain(options.nodelist.as_deref()) {
        ensure!(
            agents.iter().any(|agent| agent.hostname == host),
            "there is no machine {host}: `clusterctl agents` lists their names"
        );
    }
    let run = &job.run;
    let fits = |AgentDetails { hostname, capacity, .. }: &AgentDetails| {
        !excluded.contains(&hostname.as_str())
            && options.nodelist.as_ref().is_none_or(|host| host == hostname)
            && capacity.cpus >= run.cpus
            && capacity.mem as f64 >= run.mem
            && capacity.gpus >= u64::from(run.gpus)
    };
    ensure!(
        agents.iter().any(fits),
        "no machine that the job may use has {} CPUs, {} MiB and {} GPUs: `clusterctl agents` lists their sizes",
        run.cpus,
        run.mem,
        run.gpus
    );
    Ok(())
}

fn launch_of(
    options: &SubmitOptions,
    script: Option<String>,
    origin: &SubmitOrigin,
) -> anyhow::Result<ScriptLaunch> {
    let mut files = OutputFiles::from(options);
    if script.is_some() {
        files.output.get_or_insert_with(|| {
            if options.array.is_some() { "slurm-%A_%a.out" } else { "slurm-%j.out" }.to_owned()
        });
    }
    for pattern in files.output.iter().chain(&files.error) {
        file_name(pattern, &Variables::new())?;
    }
    let mut own = origin.variables.clone();
    // Colleagues can read a job's variables.
    own.retain(|name, _| !is_of_job(name) && name != "CLUSTERCTL_TOKEN");
    let chdir =
        options.chdir.as_ref().map(|path| Path::new(&origin.directory).join(path).display().to_string());
    Ok(ScriptLaunch {
        arguments: options.command.iter().skip(usize::from(script.is_some())).cloned().collect(),
        script,
        directory: chdir.unwrap_or_else(|| origin.directory.clone()),
        variables: options.exported(&own),
        files,
        indexes: options.array.as_ref().and_then(|array| array.indexes.clone()),
        limit_seconds: options.time.filter(|seconds| *seconds > 0),
        warning: options.signal,
    })
}
