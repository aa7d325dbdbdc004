//! Synthetic machines and tasks, drawn by a seed in the format of the CSV files. They keep placement from
//! being tuned to one recorded cluster.

use std::ops::RangeInclusive;
use std::str::FromStr;

use anyhow::{Context, bail};

use super::trace::{MachineRow, TaskRow};

/// Kinds of machines: percentage, thousandths of a core, MiB of memory.
const MACHINES: [(u64, u64, u64); 4] =
    [(50, 32_000, 131_072), (20, 64_000, 131_072), (20, 32_000, 262_144), (10, 96_000, 393_216)];

/// A kind of tasks, with ranges for thousandths of a core and for MiB per core. Values are drawn on a
/// logarithmic scale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum TaskKind {
    /// Much CPU, little memory.
    CpuHeavy,
    /// Little CPU, much memory.
    MemoryHeavy,
    /// The ratio of the machines.
    Even,
    /// About half a machine.
    Large,
}

/// Kinds of tasks with their shares: `cpu-heavy=2,memory-heavy=1`; the default share is 1.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TaskMix(Vec<(TaskKind, u64)>);

impl TaskKind {
    fn cpu_milli(self) -> RangeInclusive<u64> {
        match self {
            Self::CpuHeavy => 500..=12_000,
            Self::MemoryHeavy => 100..=4_000,
            Self::Even => 100..=8_000,
            Self::Large => 12_000..=32_000,
        }
    }

    fn mib_per_core(self) -> RangeInclusive<u64> {
        match self {
            Self::CpuHeavy => 256..=2_048,
            Self::MemoryHeavy => 8_192..=32_768,
            Self::Even => 2_048..=8_192,
            Self::Large => 1_024..=4_096,
        }
    }

    fn task(self, rng: &mut fastrand::Rng) -> TaskRow {
        let cpu_milli = between(self.cpu_milli(), rng);
        let memory_mib = (cpu_milli * between(self.mib_per_core(), rng) / 1_000).max(1);
        TaskRow { cpu_milli, memory_mib, num_gpu: 0, gpu_milli: None, gpu_spec: String::new() }
    }
}

impl TaskMix {
    /// Returns tasks until their CPU or memory demand reaches this percentage of the machines.
    pub(super) fn tasks(&self, nodes: &[MachineRow], load_percent: u64, seed: u64) -> Vec<TaskRow> {
        let capacity =
            nodes.iter().fold((0, 0), |(cpus, mem), node| (cpus + node.cpu_milli, mem + node.memory_mib));
        let full = (capacity.0 * load_percent / 100, capacity.1 * load_percent / 100);
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut asked = (0, 0);
        let mut tasks = Vec::new();
        while asked.0 < full.0 && asked.1 < full.1 {
            let task = self.draw(&mut rng).task(&mut rng);
            asked = (asked.0 + task.cpu_milli, asked.1 + task.memory_mib);
            tasks.push(task);
        }
        tasks
    }

    fn draw(&self, rng: &mut fastrand::Rng) -> TaskKind {
        let all: u64 = self.0.iter().map(|(_, share)| share).sum();
        let mut left = rng.u64(..all);
        let drawn = self.0.iter().find(|(_, share)| {
            let is_it = left < *share;
            left = left.saturating_sub(*share);
            is_it
        });
        drawn.map_or(TaskKind::Even, |(kind, _)| *kind)
    }
}

impl FromStr for TaskMix {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let part = |part: &str| -> anyhow::Result<(TaskKind, u64)> {
            let (name, share) = part.split_once('=').unwrap_or((part, "1"));
            let kind = <TaskKind as clap::ValueEnum>::from_str(name, false);
            let kind = kind.map_err(|_| {
                anyhow::anyhow!(
                    "unknown kind of tasks {name:?}: choose from cpu-heavy, memory-heavy, even and large"
                )
            })?;
            Ok((kind, share.parse().with_context(|| format!("{share:?} is not a number"))?))
        };
        let mix: Vec<_> = text.split(',').map(part).collect::<Result<_, _>>()?;
        if !(1..=1_000_000).contains(&mix.iter().fold(0, |sum: u64, (_, share)| sum.saturating_add(*share))) {
            bail!("the sum of all shares must be between 1 and 1,000,000");
        }
        Ok(Self(mix))
    }
}

/// Returns machines of all kinds in random order.
pub(super) fn machines(count: usize, seed: u64) -> Vec<MachineRow> {
    let of = |n: usize| -> (u64, u64) {
        let mut percent = n as u64 * 100 / count.max(1) as u64;
        let kind = MACHINES.iter().find(|(share, ..)| {
            let is_it = percent < *share;
            percent = percent.saturating_sub(*share);
            is_it
        });
        kind.map_or((32_000, 131_072), |(_, cpus, mem)| (*cpus, *mem))
    };
    let node = |(cpu_milli, memory_mib)| MachineRow { cpu_milli, memory_mib, gpu: 0, model: String::new() };
    let mut nodes: Vec<_> = (0..count).map(of).map(node).collect();
    fastrand::Rng::with_seed(seed).shuffle(&mut nodes);
    nodes
}

/// Draws a number from a range on a logarithmic scale.
fn between(range: RangeInclusive<u64>, rng: &mut fastrand::Rng) -> u64 {
    let (least, most) = (*range.start() as f64, *range.end() as f64);
    (least * (most / least).powf(rng.f64())) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_have_the_shape_of_their_mix_and_fill_the_machines() {
        let nodes = machines(200, 1);
        let cores = |tasks: &[TaskRow]| tasks.iter().map(|task| task.cpu_milli).sum::<u64>();
        let mem = |tasks: &[TaskRow]| tasks.iter().map(|task| task.memory_mib).sum::<u64>();
        let (all_cores, all_mem) =
            nodes.iter().fold((0, 0), |(cpus, mem), node| (cpus + node.cpu_milli, mem + node.memory_mib));
        for (mix, mib_per_core) in [
            ("cpu-heavy", 256..=2_048),
            ("memory-heavy", 8_192..=32_768),
            ("large", 1_024..=4_096),
            ("even=3", 2_048..=8_192),
        ] {
            let tasks = mix.parse::<TaskMix>().unwrap().tasks(&nodes, 120, 5);
            let is_right =
                |task: &TaskRow| mib_per_core.contains(&(task.memory_mib * 1_000 / task.cpu_milli + 10));
            let right = tasks.iter().filter(|task| is_right(task)).count();
            assert!(right * 100 >= tasks.len() * 97, "{mix}: {right} of {}", tasks.len());
            let percent = u64::max(cores(&tasks) * 100 / all_cores, mem(&tasks) * 100 / all_mem);
            assert!((119..=122).contains(&percent), "{mix}: {percent}");
        }
        let both = "cpu-heavy=1,memory-heavy=3".parse::<TaskMix>().unwrap();
        let tasks = both.tasks(&nodes, 100, 5);
        assert_eq!(tasks, both.tasks(&nodes, 100, 5));
        assert_ne!(tasks, both.tasks(&nodes, 100, 6));
        let lean = tasks.iter().filter(|task| task.memory_mib < task.cpu_milli * 3).count();
        assert!((20..30).contains(&(lean * 100 / tasks.len())), "{lean} of {}", tasks.len());
        assert_eq!(nodes.iter().filter(|node| node.cpu_milli == 64_000).count(), 40);
    }

    #[test]
    fn an_invalid_task_mix_is_refused() {
        for text in
            ["", "round", "even=", "even=0", "even=1;large=1", "even=99999999999999999999", "large=2000000"]
        {
            assert!(text.parse::<TaskMix>().is_err(), "{text:?}");
        }
        let mix: TaskMix = "large,even=2".parse().unwrap();
        assert_eq!(mix, TaskMix(vec![(TaskKind::Large, 1), (TaskKind::Even, 2)]));
    }
}
