//! `cargo xtask bench waits`: what everyday commands take beyond the time for which they watch new tasks, and what that goes to. Each is
//! compared with another program in the same run. It needs root, for a Docker Engine and a network of its own.

mod apps;
mod jobs;
mod shop;

use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Instant;

use anyhow::Context;
use faults::machines::start_engine;
use faults::namespace;
use harness::cargo::output_of;
use harness::{DevCluster, DevOptions, docker, packages};

use crate::{measured_programs, median};

const IMAGE: &str = "gantry/bench-waits";
/// The default of `minHealthySeconds`.
const WATCH_SECONDS: f64 = 5.0;

/// Options of `cargo xtask bench waits`.
#[derive(clap::Args)]
pub struct WaitsArgs {
    /// How often each command is timed.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Measure only these parts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// `run`, `deploy` and `scale`, beside `docker run`.
    Commands,
    /// A one-line change of `examples/shop`, beside Docker Compose.
    Shop,
    /// Single jobs through the API, beside HyperQueue.
    Jobs,
    /// The master's processor time while it is idle, and while a thousand clients wait.
    Clients,
}

impl WaitsArgs {
    fn has(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }
}

/// One timed command: its seconds beyond the watch, and those of its steps.
struct Timing {
    seconds: f64,
    steps: Vec<(&'static str, f64)>,
}

/// Runs the benchmark.
pub fn run(options: &WaitsArgs) -> anyhow::Result<ExitCode> {
    // The namespace reaches no package server.
    packages::ensure_programs(&[("busybox", "busybox"), ("openssl", "openssl")])?;
    let shop = options.has(Part::Shop).then(shop::Tools::fetch).transpose()?;
    let python = options.has(Part::Jobs).then(crate::jobs::array::hyperqueue_python).transpose()?;
    let Some(scratch) = namespace::current_scratch() else {
        let status = namespace::run_inside(&Vec::from_iter(std::env::args_os().skip(1)))?;
        return Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    };
    namespace::initialize()?;
    let _engine = start_engine(&scratch)?;

    if options.has(Part::Commands) {
        docker::create_image_of_programs(IMAGE, &[docker::which("busybox").context("no busybox")?])?;
        apps::measure(&start_cluster(&scratch, "commands", "auto")?, &scratch, options.rounds)?;
    }
    if let Some(tools) = shop {
        shop::measure(&tools, &scratch, options.rounds)?;
    }
    if let Some(python) = python {
        jobs::one_after_another(&start_cluster(&scratch, "jobs", "process")?, &python, &scratch)?;
    }
    if options.has(Part::Clients) {
        jobs::waiting_clients(&start_cluster(&scratch, "clients", "process")?)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn start_cluster(scratch: &Path, name: &str, runtime: &'static str) -> anyhow::Result<DevCluster> {
    let dir = scratch.join(name);
    std::fs::create_dir(&dir)?;
    DevCluster::start(&measured_programs(), &dir, &DevOptions { runtime, ..DevOptions::default() })
}

fn seconds_of(command: &mut Command) -> anyhow::Result<f64> {
    let began = Instant::now();
    output_of(command)?;
    Ok(began.elapsed().as_secs_f64())
}

/// Prints the medians of some timings as a row of a table, with the ratio to the seconds of another program.
fn print_row(name: &str, timings: &[Timing], other: f64) {
    let seconds = median(timings.iter().map(|timing| timing.seconds).collect());
    let names = timings.iter().take(1).flat_map(|timing| &timing.steps).enumerate();
    let steps = names.map(|(at, (step, _))| {
        format!("{step} {:.3}", median(timings.iter().map(|timing| timing.steps[at].1).collect()))
    });
    println!("| {name} | {seconds:.3} | {:.2} | {} |", seconds / other, Vec::from_iter(steps).join(", "));
}

fn print_heading(other: &str, seconds: f64) {
    println!(
        "\n{other} takes {seconds:.3} s.\n| | seconds beyond the watch | times that | of which |\n|---|---|---|---|"
    );
}
