//! Runs simulated clusters from the command line; `cargo xtask sim` builds and calls it.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use parking_lot::Mutex;
use simulation::{InvariantFailure, RunReport, SimStats};

/// Simulated masters allocate as much as real ones.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs simulated clusters, each in one thread and on a virtual clock.
#[derive(Parser)]
struct SimOptions {
    /// Number of seeds to run [default: 200; with --mutants the maximum of each].
    #[arg(long)]
    seeds: Option<u64>,
    /// First seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Run only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Print every event of the run; with --seed.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Run every mutant, or those whose name contains NAME, and print which invariant caught it.
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = "")]
    mutants: Option<String>,
    /// Run only the cluster with damaged logs and a cloned machine, which takes a fraction of the time.
    #[arg(long, conflicts_with_all = ["seed", "mutants"])]
    mishaps: bool,
    /// Number of threads.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

/// Number of seeds that a run without `--seeds` has.
const SEEDS_DEFAULT: u64 = 200;

/// State that the worker threads share.
struct SharedProgress {
    next: AtomicU64,
    stop: AtomicBool,
    sums: Mutex<(u64, SimStats)>,
    failure: Mutex<Option<(u64, InvariantFailure)>>,
}

fn main() -> ExitCode {
    let options = SimOptions::parse();
    if let Some(name) = &options.mutants {
        return mutants(name, options.seeds);
    }
    match options.seed {
        Some(seed) => run_one(seed, options.trace),
        None => run_many(&options),
    }
}

fn run_one(seed: u64, trace: bool) -> ExitCode {
    let report = simulation::run(seed, trace);
    report.lines.iter().for_each(|line| println!("{line}"));
    println!("{}", report.stats);
    println!("seed {seed}: hash {:016x}", report.hash);
    match report.failure {
        None => ExitCode::SUCCESS,
        Some(failure) => {
            print_failure(seed, &failure);
            ExitCode::FAILURE
        }
    }
}

/// Prints a table of the mutants with the invariant that caught each. A mutant that needs more seeds than its maximum counts
/// as missed; `seeds` says how many are tried.
fn mutants(name: &str, seeds: Option<u64>) -> ExitCode {
    // Some mutants make the product panic. The table reports that as a failure, so the panic message is not
    // printed.
    std::panic::set_hook(Box::new(|_| {}));
    let mut missed = false;
    println!("{:<34} {:<10} {:>6} {:>6}  failure", "mutant", "caught by", "seeds", "max");
    let of_name = |mutant: &simulation::mutants::SimMutant| format!("{mutant:?}").contains(name);
    for (mutant, seeds_max) in simulation::mutants::ALL.iter().copied().filter(|(mutant, _)| of_name(mutant))
    {
        match simulation::mutants::catch_mutant(mutant, seeds.unwrap_or(seeds_max)) {
            Some(caught) => {
                missed |= caught.seeds > seeds_max;
                let InvariantFailure { invariant, text, .. } =
                    caught.report.failure.unwrap_or_else(no_failure);
                let text: String = text.chars().take(90).collect();
                println!(
                    "{:<34} {invariant:<10} {:>6} {seeds_max:>6}  {text}",
                    format!("{mutant:?}"),
                    caught.seeds
                );
            }
            None => {
                missed = true;
                println!("{:<34} {:<10} {:>6} {seeds_max:>6}", format!("{mutant:?}"), "NOT CAUGHT", "-");
            }
        }
    }
    if missed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn no_failure() -> InvariantFailure {
    InvariantFailure { at: 0, invariant: "none", text: String::new() }
}

fn print_failure(seed: u64, failure: &InvariantFailure) {
    let InvariantFailure { at, invariant, text } = failure;
    eprintln!("seed {seed} violates {invariant} at {:.3} s: {text}", *at as f64 / 1000.0);
    eprintln!("repeat it with a full trace: cargo xtask sim --seed {seed} --trace");
}

fn run_many(options: &SimOptions) -> ExitCode {
    let begin = Instant::now();
    let shared = SharedProgress {
        next: AtomicU64::new(options.from),
        stop: AtomicBool::new(false),
        sums: Mutex::default(),
        failure: Mutex::default(),
    };
    let seeds = options.seeds.unwrap_or(SEEDS_DEFAULT);
    let end = options.from + seeds;
    let run: fn(u64) -> RunReport =
        if options.mishaps { simulation::run_mishaps } else { |seed| simulation::run(seed, false) };
    std::thread::scope(|scope| {
        for _ in 0..options.jobs.max(1) {
            scope.spawn(|| run_worker(&shared, end, run));
        }
        progress(&shared, seeds);
    });
    let (seeds, stats) = shared.sums.into_inner();
    let seconds = begin.elapsed().as_secs_f64();
    println!("{stats}");
    println!(
        "{seeds} seeds in {seconds:.1} s: {:.1} ms each on {} threads, {:.0} virtual seconds per second",
        seconds * 1000.0 * options.jobs as f64 / seeds.max(1) as f64,
        options.jobs,
        stats.virtual_millis as f64 / 1000.0 / seconds
    );
    match shared.failure.into_inner() {
        None => ExitCode::SUCCESS,
        Some((seed, failure)) => {
            print_failure(seed, &failure);
            ExitCode::FAILURE
        }
    }
}

fn run_worker(shared: &SharedProgress, end: u64, run: fn(u64) -> RunReport) {
    while !shared.stop.load(Ordering::Relaxed) {
        let seed = shared.next.fetch_add(1, Ordering::Relaxed);
        if seed >= end {
            break;
        }
        let report = run(seed);
        if let Some(failure) = report.failure {
            shared.stop.store(true, Ordering::Relaxed);
            shared.failure.lock().get_or_insert((seed, failure));
        }
        let mut sums = shared.sums.lock();
        sums.0 += 1;
        sums.1 += &report.stats;
    }
}

/// Prints the progress every 5 s until all seeds are done or one has failed.
fn progress(shared: &SharedProgress, seeds: u64) {
    let mut last_print = Instant::now();
    loop {
        let done = shared.sums.lock().0;
        if done >= seeds || shared.stop.load(Ordering::Relaxed) {
            return;
        }
        if last_print.elapsed() > Duration::from_secs(5) {
            eprintln!("{done} of {seeds} seeds done");
            last_print = Instant::now();
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}
