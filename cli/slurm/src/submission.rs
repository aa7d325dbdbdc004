//! Turns the options of a submission into a temporary job with numbered runs.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, ensure};
use base::ids::{GroupId, JobId};
use spec::app::EnvValue;
use spec::job::{
    Job, JobConstraint, JobOperator, NUMBERED_LABEL, Notice, NoticeSignal, PART_OF_LABEL, RECORDED_LABEL,
    RoleSpec, TEMPORARY_LABEL,
};
use spec::limits::{NOTICE_SECONDS_MAX, PATTERN_TEXT_BYTES_MAX};

use crate::Variables;
use crate::launch::{
    ALLOCATION_FILE, GRACE_SECONDS, JOB_DIRECTORY, LAUNCH_VARIABLE, OutputFiles, REQUEUE_CODE, ScriptLaunch,
    THREADS_VARIABLE, has_default_threads, is_of_job,
};
use crate::options::{ArrayElement, SubmitOptions};
use crate::shape::{Shape, allowed};
use crate::site::{DEFAULT_PARTITION, Site};
use crate::values::gpu_item;

/// The machines of a job meet at one of these ports, which are above those that Linux gives to connections. All reserve it, so no
/// two of them are the same agent.
const MEETING_PORTS: std::ops::Range<u64> = 61_000..65_536;
/// Linux passes no variable of 128 KiB to a program.
const LAUNCH_BYTES_MAX: usize = 127 << 10;
/// Tells a token from a name that begins like one.
const TOKEN_BYTES_MIN: usize = 40;
/// The label and variable that a job has if it must not start again.
pub const NO_REQUEUE: &str = "SLURM_NO_REQUEUE";

/// Who submits a job, and where.
#[derive(Clone, Debug, Default)]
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

/// Returns the job of a script, or without one that of `srun`, for a cluster of which nothing is known.
pub fn job_of(options: &SubmitOptions, script: Option<String>, origin: &SubmitOrigin) -> anyhow::Result<Job> {
    job_at(&Site::default(), options, script, origin, "", &mut Vec::new())
}

/// Returns the id of a job and its partitions. A partition that is the name of a group puts the job there.
fn id_and_partitions(
    site: &Site,
    options: &SubmitOptions,
    origin: &SubmitOrigin,
    notes: &mut Vec<String>,
) -> anyhow::Result<(JobId, Vec<String>)> {
    let own = origin.group.trim_matches('/').replace('/', ".");
    let group = GroupId::parse_pattern(&origin.group)?;
    let id_in = |name: &str| {
        let id = JobId::parse(format!("{name}.slurm-{:016x}", origin.nonce).trim_start_matches('.'));
        id.ok().filter(|id| group.contains(&id.path()))
    };
    let asked = options.partition.as_deref().filter(|name| *name != DEFAULT_PARTITION);
    let defined = Vec::from_iter(site.partitions().into_iter().map(|(name, _)| name));
    let is_subgroup = |name: &str| !group.is_root() && id_in(name).is_some();
    for name in asked
        .iter()
        .flat_map(|list| list.split(','))
        .filter(|name| !defined.contains(name) && !is_subgroup(name))
    {
        ensure!(defined.is_empty(), "invalid partition {name}: this cluster has {}", defined.join(", "));
        notes.push(format!("no partitions are defined, so {name} stands for all machines"));
    }
    let id =
        asked.filter(|name| defined.is_empty() || is_subgroup(name)).and_then(id_in).or_else(|| id_in(&own));
    let id = id.with_context(|| format!("--partition must name a group within {group}"))?;
    let usual = site.default_partition().unwrap_or(if own.is_empty() { DEFAULT_PARTITION } else { &own });
    Ok((id, asked.unwrap_or(usual).split(',').map(str::to_owned).collect()))
}

/// Like [`job_of`], for the machines of a site. Those of the job know each other by `secret`. Adds to `notes` what has no effect.
pub fn job_at(
    site: &Site,
    options: &SubmitOptions,
    script: Option<String>,
    origin: &SubmitOrigin,
    secret: &str,
    notes: &mut Vec<String>,
) -> anyhow::Result<Job> {
    let (id, partitions) = id_and_partitions(site, options, origin, notes)?;
    let mut among = Vec::from_iter(partitions.iter().flat_map(|name| site.machines_of(name)));
    among.sort_by_key(|agent| &agent.id);
    among.dedup_by_key(|agent| &agent.id);
    let mut machines = site.agents.as_ref().map(|all| allowed(options, all, among)).transpose()?;
    let shape = Shape::of(options, machines.as_mut())?;
    let Shape { nodes, cpus, mem, gpus, .. } = shape;
    ensure!(
        nodes == 1 || options.array.is_none(),
        "an array with several machines is submitted index by index"
    );
    ensure!(
        nodes <= spec::limits::GANG_HOSTS_MAX,
        "a job has at most {} machines",
        spec::limits::GANG_HOSTS_MAX
    );
    let hosts = machines.iter().flatten().map(|agent| agent.hostname.as_str()).collect::<BTreeSet<_>>();
    let is_used =
        |name: &&String| site.machines_of(name).iter().any(|agent| hosts.contains(&*agent.hostname));
    let partition = partitions.iter().find(is_used).unwrap_or(&partitions[0]);

    let qos = options.qos.as_deref().unwrap_or("normal");
    let priority = site.priority_of(qos)?;
    let mut ignored = options.given.tuning();
    ignored.extend(priority.is_none().then(|| format!("--qos={qos}")));
    ignored.extend(
        options
            .exclusive
            .iter()
            .filter(|scope| !scope.is_empty())
            .map(|scope| format!("--exclusive={scope}")),
    );
    let other_gres = options
        .given
        .get("gres")
        .into_iter()
        .flat_map(|list| list.split(','))
        .filter(|item| gpu_item(item).is_none());
    for item in other_gres {
        ensure!(
            !item.starts_with("mps") && !item.starts_with("shard"),
            "--gres={item}: a job takes whole GPUs"
        );
        ignored.push(format!("--gres={item}"));
    }
    notes.extend((!ignored.is_empty()).then(|| format!("without effect here: {}", ignored.join(", "))));

    let requeues = script.is_some() && !options.no_requeue;
    let file = options.command.first().and_then(|path| path.rsplit('/').next());
    let name = options.job_name.as_deref().or(file).unwrap_or(if options.wrap.is_some() {
        "wrap"
    } else {
        "sbatch"
    });
    let command =
        options.command.first().map(|path| Path::new(&origin.directory).join(path).display().to_string());
    let mut launch = launch_of(options, script, origin)?;
    launch.limit_seconds = site.time_limit(options.time)?;
    let array = options.array.as_ref().or(options.element.as_ref().map(|element| &element.array));
    let per_node = options.given.get("gpus_per_node").map(|gpus| format!("gres:gpu:{gpus}"));
    let per_node = options.given.get("gres").map(|gres| format!("gres:{gres}")).or(per_node);
    let throttle = array.and_then(|array| Some(array.max_parallel?.to_string()));
    let limit = crate::values::duration(launch.limit_seconds.map(u64::from), false);
    let export = options.export.as_deref().filter(|export| launch.script.is_some() && *export != "ALL");
    let facts = [
        ("JOB_NAME", Some(name)),
        ("JOB_USER", Some(&origin.user)),
        ("JOB_PARTITION", Some(partition)),
        ("JOB_QOS", Some(qos)),
        ("JOB_ACCOUNT", options.given.get("account")),
        ("JOB_CONSTRAINTS", options.constraint.as_deref()),
        ("JOB_DEPENDENCY", options.dependency.as_deref()),
        ("GPUS", options.given.get("gpus")),
        ("GPUS_PER_NODE", options.given.get("gpus_per_node")),
        ("GPUS_PER_TASK", options.given.get("gpus_per_task")),
        ("CLUSTER_NAME", options.given.get("clusters").or(Some("gantry"))),
        ("SUBMIT_DIR", Some(&origin.directory)),
        ("SUBMIT_HOST", origin.variables.get("SLURM_SUBMIT_HOST").map(String::as_str)),
        ("EXPORT_ENV", export),
        ("GET_USER_ENV", (launch.needs_login || export.is_some()).then_some("1")),
        // Slurm has none of the following.
        ("COMMENT", options.given.get("comment")),
        ("TRES_PER_NODE", per_node.as_deref()),
        ("REQ_NODES", options.nodelist.as_deref()),
        ("COMMAND", command.as_deref()),
        ("WORK_DIR", Some(&launch.directory)),
        ("STDOUT", launch.files.output.as_deref()),
        ("STDERR", launch.files.error.as_deref()),
        ("TIME_LIMIT", Some(&limit)),
        ("THROTTLE", throttle.as_deref()),
        ("NO_REQUEUE", (!requeues).then_some("1")),
    ];
    let facts =
        facts.map(|(name, value)| (name, value.map(str::to_owned))).into_iter().chain(shape.facts(options));
    let facts = facts.chain(options.element.iter().flat_map(facts_of_element));
    let facts: Variables =
        facts.filter_map(|(name, value)| Some((format!("SLURM_{name}"), value?))).collect();
    launch.variables.extend(facts.clone());
    secret.clone_into(&mut launch.secret);
    let encoded = serde_json::to_string(&launch)?;
    ensure!(
        encoded.len() <= LAUNCH_BYTES_MAX,
        "the script and its variables exceed {} KiB: move a part into a file that it calls",
        LAUNCH_BYTES_MAX >> 10
    );

    let mut job: Job = serde_json::from_value(
        serde_json::json!({"id": id, "run": {"cpus": cpus, "mem": mem.max(32), "disk": 0}}),
    )?;
    job.description = Some(name.to_owned());
    job.labels = facts;
    job.labels.insert(RECORDED_LABEL.to_owned(), crate::recorded::packed(&job.labels));
    if let Some(first) = options.element.as_ref().and_then(|element| element.first_number) {
        job.labels.insert(PART_OF_LABEL.to_owned(), first.to_string());
    }
    job.labels.extend([TEMPORARY_LABEL, NUMBERED_LABEL].map(|label| (label.to_owned(), "true".to_owned())));
    job.array.clone_from(&options.array);
    let priority = priority.unwrap_or_default();
    (job.priority, job.queue_priority) = (priority.priority, priority.queue_priority);
    if nodes > 1 {
        job.roles = roles_of(nodes, origin.nonce)?;
    }
    // A supervisor of 0.5 would run one task, and has to fail instead.
    let since = if nodes > 1 || shape.tasks > Some(1) || launch.input.is_some() { " --steps" } else { "" };
    let run = &mut job.run;
    let program = system::shell::quote(&origin.program);
    run.cmd = Some(format!("p={program}; [ -x \"$p\" ] || p=clusterctl; exec \"$p\" slurm supervise{since}"));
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
    let others = site
        .agents
        .iter()
        .flatten()
        .map(|agent| agent.hostname.as_str())
        .filter(|host| !hosts.contains(host));
    let excluded = crate::hosts::expand(options.exclude.as_deref().unwrap_or_default())?;
    let others = Vec::from_iter(others.chain(excluded.iter().map(String::as_str)).collect::<BTreeSet<_>>());
    let named = crate::hosts::expand(options.nodelist.as_deref().unwrap_or_default())?;
    let hosts =
        if machines.is_some() { Vec::from_iter(hosts) } else { named.iter().map(String::as_str).collect() };
    run.placement.constraints =
        constraints(if others.len() > excluded.len() || !named.is_empty() { &hosts } else { &[] }, &others);
    Ok(job)
}

/// Returns Slurm's variables for one index of an array, without `SLURM_`.
fn facts_of_element(element: &ArrayElement) -> [(&'static str, Option<String>); 6] {
    let indexes = element.array.all_indexes();
    let numbers = [
        ("ARRAY_JOB_ID", element.first_number),
        ("ARRAY_TASK_ID", Some(indexes.at(element.position).into())),
        ("ARRAY_TASK_COUNT", Some(indexes.count().into())),
        ("ARRAY_TASK_MIN", Some(indexes.at(0).into())),
        ("ARRAY_TASK_MAX", Some(indexes.at(u32::MAX).into())),
        ("ARRAY_TASK_STEP", Some((indexes.at(1) - indexes.at(0)).max(1).into())),
    ];
    numbers.map(|(name, number)| (name, number.map(|number| number.to_string())))
}

/// Returns the role of a job's machines. Its health check ends nothing: it lets the masters say why machines have not met.
fn roles_of(nodes: u32, nonce: u64) -> anyhow::Result<Vec<RoleSpec>> {
    let port = MEETING_PORTS.start + nonce % (MEETING_PORTS.end - MEETING_PORTS.start);
    let have_met = format!(
        r#"[ -e "$MESOS_SANDBOX/{JOB_DIRECTORY}/{ALLOCATION_FILE}" ] ||
            {{ echo "the machines of the job have not met at $GANTRY_MAIN_HOST:{port}: does a firewall block that port?"; exit 1; }}"#
    );
    let check = serde_json::json!({
        "protocol": "COMMAND", "command": {"value": have_met},
        "gracePeriodSeconds": 0, "intervalSeconds": 15, "timeoutSeconds": 10, "maxConsecutiveFailures": 0,
    });
    let role = serde_json::json!({"name": "node", "instances": nodes, "portDefinitions": [{"port": port}], "healthChecks": [check]});
    let job = serde_json::json!({"id": "a", "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"}, "roles": [role]});
    Ok(spec::job::create(&job)?.roles)
}

/// Keeps a job on the `only` machines, or else away from the `others`.
fn constraints(only: &[&str], others: &[&str]) -> Vec<JobConstraint> {
    let pattern = |hosts: &[&str]| hosts.join("|").replace('.', "\\.");
    let constraint = |operator, hosts| JobConstraint {
        attribute: "hostname".to_owned(),
        operator,
        value: Some(pattern(hosts)),
    };
    if (1..=PATTERN_TEXT_BYTES_MAX).contains(&pattern(only).len()) {
        return vec![constraint(JobOperator::Like, only)];
    }
    let longest = others.iter().map(|host| pattern(&[host]).len() + 1).max().unwrap_or(1);
    others
        .chunks((PATTERN_TEXT_BYTES_MAX / longest).max(1))
        .map(|hosts| constraint(JobOperator::Unlike, hosts))
        .collect()
}

fn launch_of(
    options: &SubmitOptions,
    script: Option<String>,
    origin: &SubmitOrigin,
) -> anyhow::Result<ScriptLaunch> {
    let mut files = OutputFiles::from(options);
    if script.is_some() {
        files.output.get_or_insert_with(|| {
            if options.array.is_some() || options.element.is_some() {
                "slurm-%A_%a.out"
            } else {
                "slurm-%j.out"
            }
            .to_owned()
        });
    }
    let mut own = origin.variables.clone();
    if has_default_threads(&own) {
        own.remove(THREADS_VARIABLE);
    }
    // A definition is stored, and is in backups. Tokens and shared contexts are known by their form, whatever their variable is called.
    let is_credential = |name: &str, value: &str| {
        let forms = ["gantry-context:", "gantry-access-", "gantry-master-", "gantry-agent-"];
        name == "CLUSTERCTL_TOKEN"
            || forms.iter().any(|form| value.starts_with(form) && value.len() > TOKEN_BYTES_MIN)
    };
    own.retain(|name, value| !is_of_job(name) && !is_credential(name, value));
    let chdir =
        options.chdir.as_ref().map(|path| Path::new(&origin.directory).join(path).display().to_string());
    let mut arguments = Vec::new();
    if script.is_none() {
        // The job consists of one step.
        let names = ["output", "error", "open_mode", "input", "kill_on_bad_exit", "linger"].into_iter();
        let values = names
            .filter_map(|name| Some(format!("--{}={}", name.replace('_', "-"), options.given.get(name)?)));
        let flags = [
            (options.label, "--label"),
            (options.multi_prog, "--multi-prog"),
            (options.unbuffered, "-u"),
            (true, "--"),
        ];
        arguments.push("srun".to_owned());
        arguments.extend(
            values.chain(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| (*flag).to_owned())),
        );
        files = OutputFiles::default();
    }
    arguments.extend(options.command.iter().skip(usize::from(script.is_some())).cloned());
    Ok(ScriptLaunch {
        arguments,
        input: options.input.clone().filter(|name| script.is_some() && name != "none"),
        secret: String::new(),
        needs_login: script.is_some() && options.needs_login(),
        script,
        directory: chdir.unwrap_or_else(|| origin.directory.clone()),
        variables: options.exported(&own),
        files,
        indexes: options.array.as_ref().and_then(|array| array.indexes.clone()),
        limit_seconds: options.time.filter(|seconds| *seconds > 0),
        warning: options.signal,
    })
}
