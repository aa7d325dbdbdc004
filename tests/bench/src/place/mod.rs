//! `cargo xtask bench place`: measures placement alone on one core, for several cluster sizes and workloads.
//! This module defines clusters and workloads; `benches/place.rs` measures them with criterion.

pub mod bench_cluster;
pub mod plan_runner;
pub mod shapes;

use std::process::ExitCode;

use harness::cargo::{cargo, run_command};
use planner::placement::PlacementPolicy;

use shapes::WorkloadShape;

/// Options of `cargo xtask bench place`.
#[derive(clap::Args)]
pub struct PlaceArgs {
    /// Numbers of agents; each is measured.
    #[arg(long, value_delimiter = ',', default_value = "1000,5000,10000,50000")]
    pub agents: Vec<usize>,
    /// Measure only these workloads.
    #[arg(long, value_delimiter = ',', value_name = "SHAPE")]
    pub only: Vec<WorkloadShape>,
    /// Number of tasks that every agent already has in the second measurement; 0 skips it.
    #[arg(long, default_value_t = 20)]
    pub held: usize,
    /// Maximum number of tasks in one plan; the control loop uses 1,000.
    #[arg(long, default_value_t = 1_000)]
    pub batch: usize,
    /// Placement policy: spread, pack or first.
    #[arg(long, default_value = "spread")]
    pub policy: PlacementPolicy,
    /// Measure applying the placements to the state instead of placing.
    #[arg(long)]
    pub apply: bool,
    /// Duration of the measurement of each workload in seconds.
    #[arg(long, default_value_t = 2.0)]
    pub seconds: f64,
    /// Save the results under this name.
    #[arg(long, value_name = "NAME", conflicts_with = "against")]
    pub save: Option<String>,
    /// Compare with the results saved under this name instead of the last run.
    #[arg(long, value_name = "NAME")]
    pub against: Option<String>,
}

/// Builds the benchmark and passes the options on to it.
pub fn run(_: &PlaceArgs) -> anyhow::Result<ExitCode> {
    // The options are valid; the benchmark parses them again.
    let args = std::env::args_os().skip_while(|arg| arg != "place").skip(1);
    // The same packages as for other benchmarks, so that their libraries are not built twice.
    let packages = ["--package", "clusterctl", "--package", "bench", "--profile", "release"];
    run_command(cargo().arg("bench").args(packages).args(["--bench", "place", "--"]).args(args))?;
    Ok(ExitCode::SUCCESS)
}
