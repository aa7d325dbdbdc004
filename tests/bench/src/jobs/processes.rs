//! `cargo xtask bench processes`: the time from a request until one process runs, and until a hundred do, with a durable master and
//! a real agent. Each process announces itself through a pipe.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context;
use harness::{ProcessCluster, RestClient, cargo, wait_for};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use crate::{DurationSummary, guard, measured_programs};

const START_MAX: Duration = Duration::from_secs(60);
/// The kernel frees namespaces and control groups a while after their processes.
const REST: Duration = Duration::from_millis(500);

/// Options of `cargo xtask bench processes`.
#[derive(clap::Args)]
pub struct ProcessesArgs {
    /// Numbers of processes; each is measured.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 100])]
    instances: Vec<usize>,
    /// Number of rounds.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

/// Runs the benchmark.
pub async fn run(options: &ProcessesArgs) -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.program = Some(measured_programs().join("clusterctl"));
    cluster.agent_args.extend(["--gc-disk-headroom=0", "--cpus=64", "--mem=16384"].map(str::to_owned));
    let (_programs, path) = (cluster.start("process")?, cluster.path("started"));
    cargo::output_of(Command::new("mkfifo").arg("--mode=666").arg(&path))?;
    let mut started = pipe::OpenOptions::new().read_write(true).open_receiver(&path)?;
    println!("seconds: min, median, max");
    for &instances in &options.instances {
        let app = json!({"id": "/bench", "instances": instances, "cpus": 0.1, "mem": 16, "taskKillDelaySeconds": 0, "portDefinitions": [],
            "cmd": format!("echo > {}; exec sleep 600", path.display())});
        let mut times = Vec::new();
        for _ in 0..options.rounds {
            tokio::time::sleep(REST).await;
            let began = Instant::now();
            cluster.create_app(&app)?;
            tokio::time::timeout(START_MAX, started.read_exact(&mut vec![0; instances]))
                .await
                .context("not all have started")??;
            times.push(began.elapsed());
            cluster.request_ok("DELETE", "/v2/apps/bench?force=true", &Value::Null)?;
            wait_for("the removal", || Ok(cluster.get("/v2/deployments")? == json!([])))?;
        }
        let summary = DurationSummary::of(times);
        println!("{instances:4} processes {summary}");
        guard::cost(&format!("start of {instances}, ms"), summary.median.as_secs_f64() * 1e3);
    }
    Ok(())
}
