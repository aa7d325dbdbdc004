//! Measures placement with criterion, in CPU time of the thread that places. Other work on the machine
//! therefore only matters through the caches. `bench::place` defines the workloads and runs the plans.
//!
//! Each workload is placed into an empty cluster and into one whose agents already have tasks, because
//! existing tasks must not slow placement down.

use std::process::ExitCode;
use std::time::Duration;

use bench::place::PlaceArgs;
use bench::place::bench_cluster::{BenchCluster, app_document};
use bench::place::plan_runner::PlanRunner;
use bench::place::shapes::WorkloadShape;
use clap::{Parser, ValueEnum};
use criterion::measurement::{Measurement, ValueFormatter, WallTime};
use criterion::{Criterion, SamplingMode, Throughput};
use serde_json::json;

/// The argument that cargo passes to benchmarks, and not to tests.
const BENCH_FLAG: &str = "--bench";
const SAMPLES: usize = 20;
const WARM_UP: Duration = Duration::from_millis(300);

#[derive(Parser)]
struct BenchOptions {
    #[command(flatten)]
    place: PlaceArgs,
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    if !std::env::args().any(|arg| arg == BENCH_FLAG) {
        return ExitCode::SUCCESS;
    }
    match measure(&BenchOptions::parse().place) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn measure(options: &PlaceArgs) -> anyhow::Result<()> {
    let mut criterion = Criterion::default()
        .with_measurement(ThreadTime)
        .sample_size(SAMPLES)
        .warm_up_time(WARM_UP)
        .measurement_time(Duration::from_secs_f64(options.seconds));
    if let Some(name) = &options.save {
        criterion = criterion.save_baseline(name.clone());
    }
    if let Some(name) = &options.against {
        criterion = criterion.retain_baseline(name.clone(), false);
    }
    let shapes = if options.only.is_empty() { WorkloadShape::value_variants() } else { &options.only[..] };
    for agents in &options.agents {
        let empty_cluster = BenchCluster::of(*agents);
        let mut filled_cluster = empty_cluster.clone();
        let tasks_per_agent = u16::try_from(options.held)?;
        filled_cluster.fill(
            app_document("/held", options.held * agents, json!({})),
            tasks_per_agent,
            |_| true,
        )?;
        for shape in shapes {
            if shape.is_prepared() {
                bench_shape(&mut criterion, "", *shape, shape.prepared(empty_cluster.clone())?, options)?;
                continue;
            }
            bench_shape(&mut criterion, "/empty", *shape, empty_cluster.clone(), options)?;
            if options.held > 0 {
                bench_shape(&mut criterion, "/held", *shape, filled_cluster.clone(), options)?;
            }
        }
    }
    Ok(())
}

fn bench_shape(
    criterion: &mut Criterion<ThreadTime>,
    kind: &str,
    shape: WorkloadShape,
    cluster: BenchCluster,
    options: &PlaceArgs,
) -> anyhow::Result<()> {
    let agents = cluster.state.agents.len();
    let mut runner = PlanRunner::of(shape, cluster, options)?;
    let name = if options.apply { "apply" } else { "place" };
    let mut group = criterion.benchmark_group(format!("{name}/{agents}"));
    group.throughput(Throughput::Elements(runner.tasks_per_plan())).sampling_mode(SamplingMode::Flat);
    group.bench_function(format!("{}{kind}", shape.name()), |bencher| {
        bencher.iter_custom(|plans| {
            let took = (0..plans).map(|_| runner.run_next(timed));
            took.map(|took| if options.apply { took.applying } else { took.placing }).sum()
        });
    });
    group.finish();
    Ok(())
}

/// Returns the CPU time that this thread spends on `work`.
fn timed(work: &mut dyn FnMut()) -> Duration {
    let start = thread_time();
    work();
    thread_time().saturating_sub(start)
}

fn thread_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `time`.
    let failed = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    assert_eq!(failed, 0, "Linux always has this clock");
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Criterion measurement of this thread's CPU time, formatted like wall-clock time.
struct ThreadTime;

impl Measurement for ThreadTime {
    type Intermediate = Duration;
    type Value = Duration;

    fn start(&self) -> Duration {
        thread_time()
    }

    fn end(&self, start: Duration) -> Duration {
        thread_time().saturating_sub(start)
    }

    fn add(&self, one: &Duration, other: &Duration) -> Duration {
        *one + *other
    }

    fn zero(&self) -> Duration {
        Duration::ZERO
    }

    fn to_f64(&self, value: &Duration) -> f64 {
        WallTime.to_f64(value)
    }

    fn formatter(&self) -> &dyn ValueFormatter {
        WallTime.formatter()
    }
}
