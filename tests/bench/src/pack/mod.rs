//! `cargo xtask bench pack`: measures how well placement packs a recorded or synthetic cluster.
//!
//! It shows how much of each resource is reserved when the first task does not fit, and how many machines can
//! be removed. The score functions of other schedulers serve as baselines.

mod baselines;
mod compact;
mod fill;
mod method;
mod synthetic;
pub(crate) mod trace;

use std::path::PathBuf;
use std::process::ExitCode;

use planner::placement::PlacementPolicy;

use baselines::Baseline;
use method::PackMethod;
use synthetic::TaskMix;
use trace::{GpuMode, MachineRow, TaskRow};

/// Options of `cargo xtask bench pack`.
#[derive(clap::Args)]
pub struct PackArgs {
    /// CSV file of machines with the columns cpu_milli, memory_mib, gpu, model.
    #[arg(long, required_unless_present = "machines")]
    nodes: Option<PathBuf>,
    /// CSV file of tasks with the columns cpu_milli, memory_mib, num_gpu, gpu_milli, gpu_spec.
    #[arg(long, required_unless_present = "mix")]
    tasks: Option<PathBuf>,
    /// Number of synthetic machines of several kinds, instead of a file.
    #[arg(long, value_name = "COUNT", conflicts_with = "nodes")]
    machines: Option<usize>,
    /// Kinds of synthetic tasks with their shares, instead of a file: `cpu-heavy=2,memory-heavy=1`; the other
    /// kinds are even and large.
    #[arg(long, value_name = "KIND=SHARE,..", conflicts_with = "tasks")]
    mix: Option<TaskMix>,
    /// Total demand of synthetic tasks, in percent of the capacity.
    #[arg(long, default_value_t = 110, value_name = "PERCENT")]
    load: u64,
    /// Seed of synthetic machines and tasks.
    #[arg(long, default_value_t = 1, value_name = "SEED")]
    mix_seed: u64,
    /// How GPUs are counted.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "whole,pooled,ignored")]
    gpus: Vec<GpuMode>,
    /// Baselines to compare with; all by default.
    #[arg(long, value_enum, value_delimiter = ',')]
    against: Vec<Baseline>,
    /// Number of random orders of the tasks and of removed machines.
    #[arg(long, default_value_t = 11)]
    seeds: u64,
    /// Skip the removal of machines, which takes most of the time.
    #[arg(long)]
    no_compaction: bool,
}

/// Number of tasks in a thousand that may stay unplaced, so that a few demanding tasks do not decide the
/// result.
const UNPLACED_PER_1000_MAX: usize = 2;

const OURS: [PlacementPolicy; 3] = [PlacementPolicy::Pack, PlacementPolicy::Spread, PlacementPolicy::First];

/// Runs the benchmark.
pub fn run(options: &PackArgs) -> anyhow::Result<ExitCode> {
    let (nodes, tasks) = load_tables(options)?;
    let against =
        if options.against.is_empty() { clap::ValueEnum::value_variants() } else { &options.against[..] };
    let others = against.iter().copied().map(PackMethod::Baseline);
    let methods: Vec<_> = OURS.into_iter().map(PackMethod::Gantry).chain(others).collect();
    for gpus in &options.gpus {
        let work = fill::PackWorkload::of(&nodes, &tasks, *gpus)?;
        println!(
            "\nGPUs {gpus:?}: {} machines, {} tasks; demand in percent of the capacity: {}",
            nodes.len(),
            tasks.len(),
            work.asked()
        );
        println!("{}", fill::HEADING);
        for method in &methods {
            println!("{}", fill::run(&work, *method, options.seeds));
        }
        if !options.no_compaction {
            compact::run(&work, &methods, options.seeds);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn load_tables(options: &PackArgs) -> anyhow::Result<(Vec<MachineRow>, Vec<TaskRow>)> {
    let nodes = match &options.nodes {
        Some(path) => trace::read(path)?,
        None => synthetic::machines(options.machines.unwrap_or_default(), options.mix_seed),
    };
    let tasks = match (&options.tasks, &options.mix) {
        (Some(path), _) => trace::read(path)?,
        (None, Some(mix)) => mix.tasks(&nodes, options.load, options.mix_seed),
        (None, None) => Vec::new(),
    };
    Ok((nodes, tasks))
}

/// Returns the result of each seed in order. Each seed runs on its own thread.
fn for_each_seed<T: Send>(seeds: u64, what: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let what = &what;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (1..=seeds).map(|seed| scope.spawn(move || what(seed))).collect();
        let joined = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
        joined.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}
