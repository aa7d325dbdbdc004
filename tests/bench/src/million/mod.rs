//! `cargo xtask bench million`: runs a million tasks on simulated agents, with three masters with durable
//! logs and one process for all agents.
//!
//! Clients create apps over REST until everything runs. Then the steady state is measured, the leader is
//! killed, and everything is removed. Every size is an option.

mod app_clients;
mod app_shape;
pub mod backlog;
pub mod churn;
pub mod gang;
mod inventory;
mod latency;
mod processes;
mod snapshot_pauses;
pub mod ui;
pub mod urgent;
mod watch;

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use harness::{cargo, stop};
use serde_json::Value;

use crate::measured_programs;
use crate::servers::gantry::GantryServers;
use crate::servers::server_group::ServerKind;
use app_clients::{AppClients, probe_write};
use app_shape::{AppShape, ValueRange};
use inventory::TaskInventory;
use processes::ClusterProcesses;
use watch::{ClusterCounts, ProgressWatch};

/// Options of `cargo xtask bench million`.
#[derive(Clone, clap::Args)]
pub struct MillionArgs {
    /// Number of simulated agents, all in one process.
    #[arg(long, default_value_t = 5000)]
    agents: u32,
    /// Number of apps.
    #[arg(long, default_value_t = 1000)]
    apps: usize,
    /// Number of tasks of each app. A range (1..2000) gives each app a number drawn by the seed; the same
    /// holds for the ranges below.
    #[arg(long, value_name = "N[..M]", default_value = "1000")]
    instances: ValueRange<usize>,
    /// Number of clients that create and remove apps, each with one request at a time.
    #[arg(long, default_value_t = 50)]
    clients: usize,
    /// Number of masters.
    #[arg(long, default_value_t = 3)]
    masters: usize,
    /// CPU cores of a task.
    #[arg(long, value_name = "N[..M]", default_value = "0.1")]
    cpus: ValueRange<f64>,
    /// Memory of a task in MiB.
    #[arg(long, value_name = "N[..M]", default_value = "32")]
    mem: ValueRange<f64>,
    /// Number of host ports of a task.
    #[arg(long, value_name = "N[..M]", default_value = "0")]
    ports: ValueRange<usize>,
    /// Seed for values drawn from ranges.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// CPU cores of an agent; by default enough for all tasks and 10 % more.
    #[arg(long)]
    agent_cpus: Option<f64>,
    /// Memory of an agent in MiB; by default enough for all tasks and 10 % more.
    #[arg(long)]
    agent_mem: Option<u64>,
    /// Constraint of every app in Marathon's notation: hostname:UNIQUE, rack:GROUP_BY. If it is given several
    /// times, the apps alternate between them.
    #[arg(long, value_name = "FIELD:OPERATOR[:VALUE]")]
    constraint: Vec<String>,
    /// Number of racks of the agents.
    #[arg(long, default_value_t = 40)]
    racks: u32,
    /// Maximum start time of a simulated task.
    #[arg(long, default_value = "0s")]
    start_delay: String,
    /// Time between two usage measurements of an agent.
    #[arg(long, default_value = "5s")]
    usage_interval: String,
    /// Duration of the steady state in seconds.
    #[arg(long, default_value_t = 10)]
    steady: u64,
    /// Maximum duration of each phase in seconds.
    #[arg(long, default_value_t = 900)]
    patience: u64,
    /// Stop when everything runs, and skip the steady state, the kill and the removal.
    #[arg(long)]
    only_start: bool,
    /// Average run time after which a task exits; without it tasks run for ever.
    #[arg(skip)]
    lifetime: Option<Duration>,
    /// Exit code of these tasks.
    #[arg(skip)]
    exit_code: u8,
    /// Additional fields of every app.
    #[arg(skip)]
    fields: Value,
}

impl MillionArgs {
    fn tasks(&self) -> usize {
        AppShape::all(self).map(|shape| shape.instances).sum()
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(self.patience)
    }
}

/// Runs the benchmark.
pub async fn run(options: &MillionArgs) -> anyhow::Result<()> {
    let dir = cargo::scratch_dir("bench-million")?;
    let programs = measured_programs();
    println!(
        "{} tasks of {} apps, {} agents, {} masters, {} clients",
        options.tasks(),
        options.apps,
        options.agents,
        options.masters,
        options.clients
    );
    let masters = GantryServers::new(&programs, &dir, options.masters)?;
    let mut processes = ClusterProcesses::start(masters, &programs, &dir, options).await?;
    let leader = processes.leader().await?;
    let took = watch::wait_for_agents(leader, options.agents, options.patience()).await?;
    println!("agents: all have a session after {:.1} s", took.as_secs_f64());
    processes.print_memory("with agents")?;
    start(options, &processes, leader).await?;
    if options.only_start {
        return Ok(());
    }
    steady(options, &processes, leader).await?;
    let before = TaskInventory::fetch(leader, options).await?;
    kill(options, &mut processes, &before).await?;
    remove(options, &processes).await
}

/// Creates the apps and waits until every task runs.
async fn start(
    options: &MillionArgs,
    processes: &ClusterProcesses,
    leader: std::net::SocketAddr,
) -> anyhow::Result<()> {
    let cpu = processes.cpu();
    let began = Instant::now();
    let creating = tokio::task::spawn_local(AppClients::of(options, leader).create());
    let wanted = options.tasks();
    let mut watch = ProgressWatch::new(leader, began);
    watch.wait_until(options.patience(), |counts: &ClusterCounts| counts.running >= wanted).await?;
    let took = watch.elapsed();
    let created = creating.await??;
    println!(
        "start: all {wanted} running after {:.2} s, {:.0} a second ({} requests refused as too many deployments, {} repeated)",
        took.as_secs_f64(),
        wanted as f64 / took.as_secs_f64(),
        created.refused,
        created.repeated
    );
    let (first, last) = (watch.rate(0, wanted / 10), watch.rate(wanted - wanted / 10, wanted));
    println!("start: the first tenth {first:.0} a second, the last {last:.0}, ratio {:.2}", last / first);
    crate::guard::cost("start, s", took.as_secs_f64());
    let peaks = processes.memory()?.into_iter().take(options.masters).map(|(_, memory)| memory.peak);
    crate::guard::cost("peak of a master, MiB", peaks.max().unwrap_or(0) as f64 / 1024.0);
    processes.print_cpu("start", &cpu, wanted);
    snapshot_pauses::print("start", processes.addresses()).await?;
    processes.print_memory_a_task(wanted)?;
    processes.print_memory("all running")
}

/// Measures the load of the steady state and the latency of requests.
async fn steady(
    options: &MillionArgs,
    processes: &ClusterProcesses,
    leader: std::net::SocketAddr,
) -> anyhow::Result<()> {
    // Pending work finishes first.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let (cpu, began) = (processes.cpu(), Instant::now());
    tokio::time::sleep(Duration::from_secs(options.steady)).await;
    processes.print_load("steady", &cpu, began.elapsed());
    let resolver = processes.masters.kind.dns(processes.leader_number().await?);
    latency::print(leader, resolver, options).await
}

/// Kills the leader and waits until the cluster has recovered.
async fn kill(
    options: &MillionArgs,
    processes: &mut ClusterProcesses,
    before: &TaskInventory,
) -> anyhow::Result<()> {
    let leader = processes.leader_number().await?;
    let others: Vec<_> =
        (0..options.masters).filter(|n| *n != leader).map(|n| processes.masters.kind.address(n)).collect();
    if others.is_empty() {
        println!("kill: skipped, there is no other master");
        return Ok(());
    }
    let (sent, _) = processes.masters.kill(leader)?;
    probe_write(&others, options.patience())
        .await
        .context("no write was accepted after the leader was killed")?;
    println!("kill: the first write accepted after {:.2} s", sent.elapsed().as_secs_f64());
    let new_leader = processes.leader().await?;
    watch::wait_for_agents(new_leader, options.agents, options.patience()).await?;
    println!("kill: all agents have a session again after {:.2} s", sent.elapsed().as_secs_f64());
    processes.print_memory("after the kill")?;
    let after = TaskInventory::fetch(new_leader, options).await?;
    println!("kill: {}", before.compare(&after));
    processes.masters.spawn(leader)?;
    processes.masters.wait_until_healthy().await?;
    println!("kill: the restarted master is healthy after {:.2} s", sent.elapsed().as_secs_f64());
    Ok(())
}

/// Removes all apps.
async fn remove(options: &MillionArgs, processes: &ClusterProcesses) -> anyhow::Result<()> {
    let leader = processes.leader().await?;
    let (cpu, began) = (processes.cpu(), Instant::now());
    let removing = tokio::task::spawn_local(AppClients::of(options, leader).remove());
    let mut watch = ProgressWatch::new(leader, began);
    watch.wait_until(options.patience(), |counts: &ClusterCounts| counts.all == 0).await?;
    removing.await??;
    println!("removal: no task left after {:.2} s", began.elapsed().as_secs_f64());
    crate::guard::cost("removal, s", began.elapsed().as_secs_f64());
    processes.print_cpu("removal", &cpu, options.tasks());
    snapshot_pauses::print("removal", processes.addresses()).await?;
    processes.print_memory("all removed")?;
    tokio::time::sleep(Duration::from_secs(options.steady)).await;
    processes.print_memory("a while later")
}

fn check_interrupted() -> anyhow::Result<()> {
    if stop::requested() {
        bail!("interrupted");
    }
    Ok(())
}
