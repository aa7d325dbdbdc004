//! A step, which is one `srun` within a job: on which of the job's machines its tasks run, and with which commands and variables.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use spec::job::ArrayIndexes;

use crate::Variables;
use crate::hosts::{self, compress, counts, divide};
use crate::launch::{GPUS_VARIABLE, has_default_threads, is_of_job, set_default_threads};
use crate::options::SubmitOptions;
use crate::values::TASKS_MAX;

/// A machine of a job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct JobNode {
    /// Its name in Slurm's lists.
    pub name: String,
    /// Where it takes tasks, if the job has several machines.
    pub address: Option<SocketAddr>,
    /// The job's CPUs there.
    pub cpus: u32,
    /// The ids of the job's GPUs there.
    pub gpus: Vec<String>,
}

/// What a step has of one machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepShare {
    /// The position of the machine in the job.
    pub node: usize,
    tasks: u32,
    cpus: u32,
    /// Without them, its tasks see all of the job's.
    gpus: Option<Vec<String>>,
}

/// A process of a step.
#[derive(Debug, Serialize, Deserialize)]
pub struct StepTask {
    /// The position of its machine in the job.
    pub node: usize,
    /// The program and its arguments.
    pub words: Vec<String>,
    /// Its whole environment.
    pub variables: Variables,
}

fn number(job: &Variables, name: &str) -> Option<u32> {
    job.get(&format!("SLURM_{name}"))?
        .rsplit(':')
        .next()?
        .parse()
        .ok()
        .filter(|number| (1..=TASKS_MAX).contains(number))
}

/// Returns the shares of a step; `None` while other steps have `taken` what it needs.
pub fn lay_out(
    options: &SubmitOptions,
    job: &Variables,
    nodes: &[JobNode],
    taken: &[StepShare],
) -> anyhow::Result<Option<Vec<StepShare>>> {
    let [named, excluded] =
        [&options.nodelist, &options.exclude].map(|list| hosts::expand(list.as_deref().unwrap_or_default()));
    let (named, excluded) = (named?, excluded?);
    for host in &named {
        ensure!(nodes.iter().any(|node| node.name == *host), "{host} is not a machine of this job");
    }
    let is_usable = |at: &usize| {
        (named.is_empty() || named.contains(&nodes[*at].name)) && !excluded.contains(&nodes[*at].name)
    };
    let mut usable = Vec::from_iter((options.relative.unwrap_or(0)..nodes.len()).filter(is_usable));
    let asked = options.nodes.map(|(min, max)| (usable.len() as u32).clamp(min, max));
    let needed = options.ntasks.zip(options.ntasks_per_node).map(|(all, each)| all.div_ceil(each));
    let count = asked.or(needed).unwrap_or(usable.len() as u32);
    ensure!(
        (1..=usable.len()).contains(&(count as usize)),
        "the step needs {} machines, and the job has {} for it",
        count.max(1),
        usable.len()
    );
    let of_job = number(job, "NTASKS").map(|all| (all * count).div_ceil(nodes.len() as u32));
    let tasks =
        options.ntasks.or(options.ntasks_per_node.map(|each| each * count)).or(of_job).unwrap_or(count);
    ensure!(tasks <= TASKS_MAX, "a step has at most {TASKS_MAX} tasks");
    let count = count.min(tasks);
    // In a job of one task, scripts start a server and its client side by side.
    let takes_turns = nodes.len() > 1
        || of_job > Some(1)
        || options.exclusive.is_some()
        || options.given.get("exact").is_some();
    let overlaps = options.overlap
        || !takes_turns
        || job.contains_key("SLURM_OVERLAP")
        || job.contains_key("SLURM_STEP_ID");
    let mut shares = Vec::new();
    for tasks in divide(tasks, count) {
        let all = &nodes[0];
        let cpus = match options.cpus_per_task {
            _ if options.overcommit || job.contains_key("SLURM_OVERCOMMIT") => 0,
            Some(each) => tasks.saturating_mul(each.get()),
            None => (tasks * number(job, "CPUS_PER_TASK").unwrap_or(1)).min(all.cpus).max(tasks),
        };
        let inherited = number(job, "GPUS_PER_TASK").map(|each| each * tasks);
        let gpus = options.gpus_on_each(count, tasks).or(inherited).map(|gpus| gpus as usize);
        ensure!(
            cpus <= all.cpus && gpus <= Some(all.gpus.len()),
            "the step needs {cpus} CPUs and {} GPUs on one machine, where the job has {} and {}",
            gpus.unwrap_or(0),
            all.cpus,
            all.gpus.len()
        );
        let share = usable.iter().find_map(|&node| {
            let others = || taken.iter().filter(|other| other.node == node && !overlaps);
            let free = nodes[node]
                .gpus
                .iter()
                .filter(|id| !others().any(|other| other.gpus.iter().flatten().any(|its| its == *id)));
            let own = gpus.map(|count| Vec::from_iter(free.take(count).cloned()));
            let has_room = others().map(|other| other.cpus).sum::<u32>() + cpus <= all.cpus
                && own.as_ref().map(Vec::len) == gpus;
            has_room.then_some(StepShare {
                node,
                tasks,
                cpus: if options.overlap { 0 } else { cpus },
                gpus: own,
            })
        });
        let Some(share) = share else { return Ok(None) };
        usable.retain(|node| *node != share.node);
        shares.push(share);
    }
    Ok(Some(shares))
}

/// Returns the tasks of the step with this `id`. `programs` is the file of `--multi-prog`.
pub fn tasks_of(
    options: &SubmitOptions,
    job: &Variables,
    nodes: &[JobNode],
    id: u64,
    shares: &[StepShare],
    programs: Option<&str>,
) -> anyhow::Result<Vec<StepTask>> {
    let set = |variables: &mut Variables, names: &str, value: &dyn ToString| {
        variables.extend(names.split(' ').map(|name| (format!("SLURM_{name}"), value.to_string())));
    };
    let mut common = options.exported(job);
    common.extend(job.clone().into_iter().filter(|(name, _)| is_of_job(name)));
    let sizes = Vec::from_iter(shares.iter().map(|share| share.tasks));
    set(&mut common, "STEP_ID STEPID", &id);
    set(&mut common, "NTASKS NPROCS STEP_NUM_TASKS", &sizes.iter().sum::<u32>());
    set(&mut common, "NNODES STEP_NUM_NODES", &shares.len());
    set(&mut common, "TASKS_PER_NODE STEP_TASKS_PER_NODE", &counts(&sizes));
    set(&mut common, "STEP_NODELIST", &compress(shares.iter().map(|share| &*nodes[share.node].name)));
    set(
        &mut common,
        "LAUNCH_NODE_IPADDR SRUN_COMM_HOST",
        &nodes[0].address.map_or([127, 0, 0, 1].into(), |address| address.ip()),
    );
    options.cpus_per_task.inspect(|cpus| set(&mut common, "CPUS_PER_TASK", cpus));
    let gpus_each = options
        .gpus_per_task
        .or(number(job, "GPUS_PER_TASK").filter(|_| options.gpus_on_each(1, 1).is_none()));
    let gpus_each =
        gpus_each.filter(|_| options.given.get("gpu-bind") != Some("none")).map(|each| each as usize);
    let mut tasks = Vec::new();
    for (position, share) in shares.iter().enumerate() {
        let (node, ranks) = (&nodes[share.node], tasks.len()..tasks.len() + share.tasks as usize);
        common.insert("SLURMD_NODENAME".to_owned(), node.name.clone());
        set(&mut common, "NODEID", &position);
        set(&mut common, "GTIDS", &Vec::from_iter(ranks.clone().map(|rank| rank.to_string())).join(","));
        for (local, rank) in ranks.enumerate() {
            let mut variables = common.clone();
            set(&mut variables, "PROCID", &rank);
            set(&mut variables, "LOCALID", &local);
            if has_default_threads(&variables) {
                let of_job = || number(job, "NTASKS").map_or(node.cpus / share.tasks, |_| 1);
                let cpus = options
                    .cpus_per_task
                    .map(u32::from)
                    .or(number(job, "CPUS_PER_TASK"))
                    .unwrap_or_else(of_job);
                let gpus = share.gpus.as_ref().unwrap_or(&node.gpus).len() as u32;
                set_default_threads(&mut variables, cpus, gpus / share.tasks);
            }
            // Unless the step asks for GPUs, a script may have chosen among those of its own machine.
            if !node.gpus.is_empty() && (share.gpus.is_some() || share.node > 0) {
                let gpus = share.gpus.as_ref().unwrap_or(&node.gpus);
                let own = gpus_each.and_then(|each| gpus.get(local * each..(local + 1) * each));
                variables.insert(GPUS_VARIABLE.to_owned(), own.unwrap_or(gpus).join(","));
            }
            let mut words = options.command.clone();
            if let Some(programs) = programs {
                words.splice(..1, program_of(programs, rank as u32)?);
            }
            tasks.push(StepTask { node: share.node, words, variables });
        }
    }
    Ok(tasks)
}

/// Finds the line of a task. `%t` is its number, and `%o` its position among those of the line.
fn program_of(programs: &str, rank: u32) -> anyhow::Result<Vec<String>> {
    for line in programs.lines() {
        let invalid = || format!("--multi-prog: write TASKS PROGRAM [ARGUMENTS], not: {line}");
        let words = shlex::split(line).with_context(invalid)?;
        let Some((ranks, command)) = words.split_first() else { continue };
        ensure!(!command.is_empty(), invalid());
        let offset = if ranks == "*" {
            Some(rank)
        } else {
            ranks.parse::<ArrayIndexes>().with_context(invalid)?.position_of(rank)
        };
        if let Some(offset) = offset {
            return Ok(command
                .iter()
                .map(|word| word.replace("%t", &rank.to_string()).replace("%o", &offset.to_string()))
                .collect());
        }
    }
    anyhow::bail!("--multi-prog: the file has no line for task {rank}")
}
