//! Turns a trace into the tasks, the agents and the guarantees of a replay.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::Deserialize;
use spec::primitives::resources::Resources;
use spec::wire::AgentInfo;

use super::statistics::{dominant, fractions};
use crate::pack::trace::{self, GpuMode, MachineRow};

/// The least memory that a job may ask for.
const MEM_MIB_MIN: u64 = 32;

/// A row of the tasks file. Times are in seconds.
#[derive(Deserialize)]
struct TimedTaskRow {
    cpu_milli: u64,
    memory_mib: u64,
    num_gpu: u64,
    qos: String,
    creation_time: u64,
    deletion_time: u64,
}

/// As what a task is submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskClass {
    Run,
    BestEffort,
    Service,
}

/// A task of a replay. Times are in milliseconds.
#[derive(Clone, Debug)]
pub(super) struct ReplayTask {
    pub(super) group: String,
    pub(super) class: TaskClass,
    pub(super) arrives: u64,
    /// For how long it has to run. An evicted task begins again.
    pub(super) millis: u64,
    pub(super) needs: Resources,
}

impl ReplayTask {
    pub(super) fn is_large(&self) -> bool {
        self.needs.gpus > 1
    }
}

/// Reads the machines, and the tasks in the order of their arrival. A task runs for as long as it existed in the trace, and
/// gets whole GPUs.
pub(super) fn read(dir: &Path) -> anyhow::Result<(Vec<AgentInfo>, Vec<ReplayTask>)> {
    let machines: Vec<MachineRow> = trace::read(&find_file(dir, "openb_node", ".csv")?)?;
    let rows: Vec<TimedTaskRow> = trace::read(&find_file(dir, "openb_pod", "default.csv")?)?;
    let task = |row: TimedTaskRow| ReplayTask {
        group: row.qos.to_lowercase(),
        class: TaskClass::Run,
        arrives: row.creation_time * 1000,
        millis: row.deletion_time.saturating_sub(row.creation_time) * 1000,
        needs: Resources {
            cpus_milli: row.cpu_milli,
            mem_mib: row.memory_mib.max(MEM_MIB_MIN),
            disk_mib: 0,
            gpus: row.num_gpu,
        },
    };
    let mut tasks: Vec<_> = rows.into_iter().map(task).collect();
    tasks.sort_by_key(|task| task.arrives);
    let agents = machines.iter().enumerate().map(|(number, machine)| machine.agent(number, GpuMode::Whole));
    Ok((agents.collect(), tasks))
}

fn find_file(dir: &Path, start: &str, end: &str) -> anyhow::Result<PathBuf> {
    let entries = std::fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let name = names.filter(|name| name.starts_with(start) && name.ends_with(end)).min();
    Ok(dir.join(name.with_context(|| format!("{} has no file {start}*{end}", dir.display()))?))
}

/// Chooses a machine on which every task fits, and then those that bring CPUs and GPUs evenly closest to `peak / overload`.
pub(super) fn choose_agents(
    mut machines: Vec<AgentInfo>,
    tasks: &[ReplayTask],
    peak: &Resources,
    overload: f64,
) -> anyhow::Result<Vec<AgentInfo>> {
    let largest = tasks.iter().fold(Resources::default(), |most, task| most.zip(&task.needs, u64::max));
    let first = machines.iter().position(|machine| largest.fits(&machine.capacity));
    let mut chosen = vec![machines.remove(first.context("no machine can take every task")?)];
    let mut capacity = chosen[0].capacity;
    let distance = |capacity: Resources| {
        let [cpus, _, gpus] = fractions(&capacity, peak).map(|share| share * overload);
        (1.0 - cpus).abs() + (1.0 - gpus).abs() + (cpus - gpus).abs()
    };
    loop {
        let with = machines.iter().map(|machine| distance(capacity.plus(&machine.capacity))).enumerate();
        let best = with.min_by(|one, other| one.1.total_cmp(&other.1));
        let Some((number, _)) = best.filter(|(_, with)| *with < distance(capacity)) else {
            return Ok(chosen);
        };
        capacity = capacity.plus(&machines[number].capacity);
        chosen.push(machines.remove(number));
    }
}

/// Divides the capacity among the groups in proportion to their work: the dominant share of each task times its duration.
pub(super) fn guarantees(tasks: &[ReplayTask], capacity: &Resources) -> BTreeMap<String, Resources> {
    let mut work = BTreeMap::<String, f64>::new();
    for task in tasks {
        *work.entry(task.group.clone()).or_default() +=
            dominant(fractions(&task.needs, capacity)) * task.millis as f64;
    }
    let all: f64 = work.values().sum();
    let part = |work: f64| capacity.zip(capacity, |amount, _| (amount as f64 * work / all).round() as u64);
    work.into_iter().map(|(group, work)| (group, part(work))).collect()
}
