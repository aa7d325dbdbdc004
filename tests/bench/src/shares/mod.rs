//! `cargo xtask bench shares`: replays a recorded trace in virtual time, on so few of its machines that work has to wait.
//!
//! The first table compares groups with guarantees with two orders of arrival. The second one compares a backlog of batch work
//! beside the trace's services, with and without reclamation.

mod replay;
mod statistics;
mod workload;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use spec::primitives::resources::Resources;

use crate::Percentiles;
use replay::{ReplayPlan, ReplayResult, SERVICE_USE_PERCENT};
use statistics::{dominant, fractions};
use workload::{ReplayTask, TaskClass};

const HOUR_MILLIS: u64 = 3_600_000;
/// The class of service in the trace that is batch work. The others are services.
const BATCH_GROUP: &str = "be";
/// Runs that are kept waiting beside the services.
const BACKLOG: usize = 50;
/// By how much of its guarantee the share of a group may be below it.
const SHORTFALL_MAX: f64 = 0.05;
/// How much more batch work reclamation has to complete.
const GAIN_MIN: f64 = 0.2;

/// Options of `cargo xtask bench shares`.
#[derive(clap::Args)]
pub struct SharesArgs {
    /// Directory with the machines (openb_node*.csv) and the tasks (openb_pod*default.csv) of cluster-trace-gpu-v2023.
    trace: PathBuf,
    /// Factor by which the peak demand exceeds the chosen machines.
    #[arg(long, default_value_t = 1.5)]
    overload: f64,
    /// Replay only this many of the first tasks.
    #[arg(long)]
    tasks: Option<usize>,
    /// Virtual hours for which reclamation is measured.
    #[arg(long, default_value_t = 24)]
    hours: u64,
    /// Maximum real duration of each replay in seconds.
    #[arg(long, default_value_t = 100)]
    patience: u64,
}

/// A goal, and whether it is reached.
type SharesGoal = (&'static str, bool);

/// Runs the benchmark.
pub fn run(options: &SharesArgs) -> anyhow::Result<()> {
    let (machines, mut tasks) = workload::read(&options.trace)?;
    tasks.truncate(options.tasks.unwrap_or(usize::MAX).max(1));
    let peak = statistics::peak(&tasks);
    let agents = workload::choose_agents(machines, &tasks, &peak, options.overload)?;
    let capacity = agents.iter().fold(Resources::default(), |sum, agent| sum.plus(&agent.capacity));
    let [cpus, mem, gpus] = fractions(&peak, &capacity);
    println!("{} tasks; peak demand: {} CPUs, {} GPUs", tasks.len(), peak.cpus_milli / 1000, peak.gpus);
    println!("{} machines: {} CPUs, {} GPUs", agents.len(), capacity.cpus_milli / 1000, capacity.gpus);
    println!("peak demand by capacity: CPUs {cpus:.2}, memory {mem:.2}, GPUs {gpus:.2}");
    let plan = ReplayPlan {
        name: "one group",
        agents,
        tasks,
        guarantees: BTreeMap::new(),
        waiting_max: usize::MAX,
        until: None,
        patience: Duration::from_secs(options.patience),
    };
    // Neither part should cost the results of the other.
    let (reclaimed, shared) = (compare_reclamation(&plan, options.hours), compare_queues(&plan, &capacity));
    let goals = [reclaimed?, shared?].concat();
    goals.iter().for_each(|(goal, is_ok)| println!("{}: {goal}", if *is_ok { "ok" } else { "MISSED" }));
    ensure!(goals.iter().all(|(_, is_ok)| *is_ok), "a goal was missed");
    Ok(())
}

/// Runs each replay on a thread of its own.
fn replay_all(plans: &[ReplayPlan]) -> anyhow::Result<Vec<ReplayResult>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = plans.iter().map(|plan| scope.spawn(move || replay::run(plan))).collect();
        let joined = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
        joined.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

/// Replays all tasks as runs: in groups with guarantees, in one group, and strictly one after the other.
fn compare_queues(one_group: &ReplayPlan, capacity: &Resources) -> anyhow::Result<[SharesGoal; 2]> {
    let tasks = &one_group.tasks;
    let guarantees = workload::guarantees(tasks, capacity);
    let plans = [
        ReplayPlan { name: "guarantees", guarantees, ..one_group.clone() },
        one_group.clone(),
        ReplayPlan { name: "strict FIFO", waiting_max: 1, ..one_group.clone() },
    ];
    let results = replay_all(&plans)?;
    // The trace begins with months in which hardly anything arrives.
    let period = tasks[tasks.len() / 100].arrives..tasks[tasks.len() - 1].arrives;
    let large = tasks.iter().filter(|task| task.is_large()).count();
    println!(
        "\nSeconds in the queue; {large} requests are large (several GPUs). Utilisation is without evicted attempts."
    );
    println!("              small p50  small p99  large p50  large p99  CPUs %  GPUs %  evictions");
    let mut used = Vec::new();
    for (plan, result) in plans.iter().zip(&results) {
        let [small, large] = [false, true].map(|is_large| {
            let of_size = tasks.iter().zip(&result.stays).filter(|(task, _)| task.is_large() == is_large);
            Percentiles::of(of_size.map(|(task, stays)| statistics::wait(task, stays)).collect())
        });
        let waits = [small.p50, small.p99, large.p50, large.p99].map(|wait| format!("{:11}", wait.as_secs()));
        let utilisation = statistics::utilisation(tasks, &result.stays, capacity, &period);
        let [cpus, _, gpus] = utilisation.map(|share| share * 100.0);
        println!("{:12}{} {cpus:7.1} {gpus:7.1} {:10}", plan.name, waits.concat(), result.evicted_runs);
        used.push(dominant(utilisation));
    }
    let are_kept = print_shares(&plans[0], &results, capacity, &period);
    Ok([
        ("utilisation is no lower than in either order of arrival", used[0] >= used[1].max(used[2])),
        ("no group that waits is more than 5 % below its guarantee", are_kept),
    ])
}

/// Prints the share of each group in each replay. Returns whether the first one has kept the guarantees.
fn print_shares(
    plan: &ReplayPlan,
    results: &[ReplayResult],
    capacity: &Resources,
    period: &Range<u64>,
) -> bool {
    println!(
        "\nMean dominant share in percent (and hours) while the group has waiting work. At other times it has all"
    );
    println!("that it asks for, and its share says nothing. More than the guarantee is borrowed.");
    println!("group       guarantee       guarantees        one group      strict FIFO");
    let mut are_kept = true;
    for (group, guarantee) in &plan.guarantees {
        let guarantee = dominant(fractions(guarantee, capacity));
        print!("{group:12}{:9.1}", guarantee * 100.0);
        for (number, result) in results.iter().enumerate() {
            let (share, millis) = statistics::share(group, &plan.tasks, &result.stays, capacity, period);
            print!("{:9.1} ({:5})", share * 100.0, millis / HOUR_MILLIS);
            are_kept &= number > 0 || millis < HOUR_MILLIS || share >= guarantee * (1.0 - SHORTFALL_MAX);
        }
        println!();
    }
    are_kept
}

/// Replays the services of some hours in the middle of the trace, beside a backlog of all its batch work. GPUs are left out,
/// since they are not reclaimed.
fn compare_reclamation(whole: &ReplayPlan, hours: u64) -> anyhow::Result<[SharesGoal; 2]> {
    let begin = whole.tasks[whole.tasks.len() / 2].arrives;
    let end = begin + hours * HOUR_MILLIS;
    let plan = |name, batch| {
        let convert = |task: &ReplayTask| {
            let task = ReplayTask { needs: Resources { gpus: 0, ..task.needs }, ..task.clone() };
            if task.group == BATCH_GROUP {
                return Some(ReplayTask { class: batch, arrives: begin, ..task });
            }
            let arrives = task.arrives.max(begin);
            let millis = (task.arrives + task.millis).checked_sub(arrives)?;
            Some(ReplayTask { class: TaskClass::Service, arrives, millis, ..task })
        };
        let mut tasks: Vec<_> = whole.tasks.iter().filter_map(convert).collect();
        tasks.sort_by_key(|task| task.arrives);
        ReplayPlan { name, tasks, waiting_max: BACKLOG, until: Some(end), ..whole.clone() }
    };
    let plans = [plan("reserved", TaskClass::Run), plan("best-effort", TaskClass::BestEffort)];
    let results = replay_all(&plans)?;
    println!(
        "\n{hours} hours; services use {SERVICE_USE_PERCENT} % of their reservation, and batch work all that it asks for."
    );
    println!("batch work    runs completed  CPU hours completed  service tasks killed  fullest memory %");
    let mut work = Vec::new();
    for (plan, result) in plans.iter().zip(&results) {
        let completed = result.completed.iter().map(|number| &plan.tasks[*number]);
        let runs: Vec<_> = completed.filter(|task| task.class != TaskClass::Service).collect();
        let cpu_hours =
            runs.iter().map(|task| task.needs.cpus_milli * task.millis).sum::<u64>() / 1000 / HOUR_MILLIS;
        let (killed, memory) = (result.killed_services, result.fullest_memory * 100.0);
        println!("{:12}{:16}{cpu_hours:21}{killed:22}{memory:18.0}", plan.name, runs.len());
        work.push(cpu_hours as f64);
    }
    let (gain, reclaimed) = (work[1] / work[0] - 1.0, &results[1]);
    println!("reclamation completes {:.0} % more\n", gain * 100.0);
    let is_safe = reclaimed.killed_services == 0 && reclaimed.fullest_memory <= 1.0;
    Ok([
        ("reclamation completes at least 20 % more batch work", gain >= GAIN_MIN),
        ("no service task is killed, and no machine runs out of memory", is_safe),
    ])
}
