//! `cargo xtask bench cell`: a cluster with every feature on, at a tenth of its size and at its full size. A cost that grows faster
//! than the cluster shows in their ratios.

mod cluster;
mod workload;

use std::time::{Duration, Instant};

use anyhow::ensure;
use harness::cargo;
use harness::process_memory::ProcessMemory;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::time::{MissedTickBehavior, interval};

use self::cluster::CellCluster;
use self::workload::{APPS_PER_AGENT, APPS_PER_PROJECT};
use crate::median;
use crate::servers::server_group::cpu_time;

/// The figures of a cell, each with its highest ratio between the two sizes.
const GOALS: [(&str, f64); 4] = [
    ("release of one app, ms", 2.0),
    ("leader, % of a core", 12.0),
    ("leader, MiB", 12.0),
    ("status, ms", 12.0),
];
/// Each app is released once in this time: one a second at the full size.
const RELEASE_CYCLE: Duration = Duration::from_secs(10_000);
const STATUS_ROUNDS: usize = 9;

/// Options of `cargo xtask bench cell`.
#[derive(clap::Args)]
pub struct CellArgs {
    /// Simulated agents at the full size. For each there are ten apps, two mirrored volumes and two runs.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(20..=1500))]
    agents: u16,
    /// Duration of each measurement. By default it has one snapshot of every mirror.
    #[arg(long, default_value_t = workload::MIRROR_SECONDS, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
}

/// Runs the benchmark, and fails if a goal is missed.
pub async fn run(options: &CellArgs) -> anyhow::Result<()> {
    let (agents, time) = (usize::from(options.agents), Duration::from_secs(options.seconds));
    let webhook = start_webhook().await?;
    let (tenth, few) = measure(agents / 10, time, &webhook).await?;
    let (full, more) = measure(agents, time, &webhook).await?;
    println!("{:24} {:>9} {:>9} {:>6}", "", "a tenth", "full size", "ratio");
    let mut is_met = few + more == 0;
    for ((name, goal), (tenth, full)) in GOALS.into_iter().zip(tenth.into_iter().zip(full)) {
        let ratio = full / tenth;
        is_met &= ratio <= goal;
        println!(
            "{name:24} {tenth:9.1} {full:9.1} {ratio:6.1}   goal of {goal}: {}",
            if ratio <= goal { "met" } else { "missed" }
        );
    }
    println!("{:24} {few:9} {more:9}", "elections");
    ensure!(is_met, "a goal was missed");
    Ok(())
}

/// Returns the URL of a server that accepts alerts.
async fn start_webhook() -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let accept = service_fn(|request: hyper::Request<hyper::body::Incoming>| async {
                http_body_util::BodyExt::collect(request).await.map(|_| hyper::Response::new(String::new()))
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), accept));
        }
    });
    Ok(url)
}

/// Returns the figures of [`GOALS`], and the number of elections since the first agent came.
async fn measure(agents: usize, time: Duration, webhook: &str) -> anyhow::Result<([f64; 4], u64)> {
    let (cluster, webhook) =
        (CellCluster::start(&cargo::scratch_dir("bench-cell")?, agents)?, webhook.to_owned());
    let subscribe = move || cluster.run(&["alerts", "add", "--releases", &webhook]).map(|_| cluster);
    let cluster = tokio::task::spawn_blocking(subscribe).await??;
    let (client, (_, first_term), began) = (cluster.client(&["admin"])?, cluster.leader()?, Instant::now());
    workload::fill(&cluster, &client, agents).await?;
    let (apps, (leader, _)) = (agents * APPS_PER_AGENT, cluster.leader()?);
    println!(
        "{agents} agents have {apps} apps after {:.0?}; the leader is process {leader}",
        began.elapsed()
    );

    let (mut releases, mut ticks) = (Vec::new(), interval((RELEASE_CYCLE / apps as u32).min(time)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (before, began) = (cpu_time(leader), ticks.tick().await);
    while began.elapsed() < time {
        let project = releases.len() * 37 % (apps / APPS_PER_PROJECT);
        releases.push(workload::release(&client, project).await?.as_secs_f64() * 1e3);
        workload::turn_queue(&client).await?;
        ticks.tick().await;
    }
    let load = (cpu_time(leader) - before).div_duration_f64(began.elapsed()) * 100.0;
    let memory = ProcessMemory::of(leader)?.resident as f64 / 1024.0;

    let mut statuses = Vec::new();
    for _ in 0..STATUS_ROUNDS {
        // So that no earlier answer is reused.
        workload::turn_queue(&client).await?;
        tokio::time::sleep(Duration::from_millis(300)).await;
        let began = Instant::now();
        client.get::<serde_json::Value>("/v1/status").await?;
        statuses.push(began.elapsed().as_secs_f64() * 1e3);
    }
    let fresh = workload::fresh_mirrors(&client).await?;
    ensure!(fresh == apps / APPS_PER_PROJECT, "only {fresh} mirrors are up to date");
    Ok(([median(releases), load, memory, median(statuses)], cluster.leader()?.1 - first_term))
}
