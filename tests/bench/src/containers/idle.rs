//! `cargo xtask bench idle`: measures memory and CPU time of an idle cluster.
//!
//! It measures a one-process cluster without tasks, and then an agent with idle tasks together with its
//! master, once with processes and once with containers. CPU time is shown as a share of one core.

use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::Context;
use harness::docker::{self, DockerEngine};
use harness::process_memory::ProcessMemory;
use harness::{Daemon, DevCluster, DevOptions, RestClient, cargo, http, stop};
use serde_json::{Value, json};

use crate::servers::gantry::GantryServers;
use crate::servers::server_group::{ServerGroup, ServerKind, cpu_time};
use crate::{measured_programs, single_threaded};

/// Time for pending work to finish before the measurement.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Name of the image of the containers.
const IMAGE: &str = "gantry/bench-idle:latest";

/// Options of `cargo xtask bench idle`.
#[derive(clap::Args)]
pub struct IdleArgs {
    /// Number of idle tasks on the agent.
    #[arg(long, default_value_t = 50)]
    tasks: usize,
    /// Duration of each measurement in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Kind of tasks. By default both are measured, containers only if a Docker Engine answers.
    #[arg(long)]
    runtime: Option<IdleRuntime>,
}

/// The kind of tasks on the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum IdleRuntime {
    /// Processes that sleep.
    Process,
    /// Containers with a server that gets no requests.
    Docker,
}

impl IdleRuntime {
    fn name(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::Docker => "docker",
        }
    }

    fn tasks(self) -> &'static str {
        match self {
            Self::Process => "processes",
            Self::Docker => "containers",
        }
    }

    /// Returns the definition of an app with this number of idle tasks.
    fn app(self, instances: usize) -> Value {
        let mut app = match self {
            Self::Process => json!({"cmd": "exec sleep 1000000", "mem": 1}),
            Self::Docker => json!({"mem": 16, "portDefinitions": [{"port": 0, "protocol": "tcp"}],
                "container": {"type": "DOCKER", "docker": {"image": IMAGE, "network": "HOST"}}}),
        };
        for (field, value) in [
            ("id", json!("/idle")),
            ("cpus", json!(0.001)),
            ("disk", json!(0)),
            ("instances", json!(instances)),
        ] {
            app[field] = value;
        }
        app
    }
}

/// Runs the benchmark.
pub fn run(options: &IdleArgs) -> anyhow::Result<ExitCode> {
    stop::catch_signals();
    let (dir, programs) = (cargo::scratch_dir("bench-idle")?, measured_programs());
    measure_dev_cluster(options, &dir, &programs)?;
    if options.runtime != Some(IdleRuntime::Docker) {
        single_threaded(measure_agent(IdleRuntime::Process, options, &dir, &programs))?;
    }
    match (options.runtime, docker::ping()) {
        (Some(IdleRuntime::Process), _) => {}
        (None, Err(reason)) => println!("containers are not measured: no Docker Engine answers ({reason})"),
        (Some(IdleRuntime::Docker), _) | (None, Ok(())) => {
            single_threaded(measure_containers(options.tasks, options.seconds, &dir))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Measures an agent with idle containers, and its master.
pub(super) async fn measure_containers(tasks: usize, seconds: u64, dir: &Path) -> anyhow::Result<()> {
    let programs = measured_programs();
    let _engine = DockerEngine::ensure()?;
    let _image = IdleImage::make(&programs)?;
    measure_agent(IdleRuntime::Docker, &IdleArgs { tasks, seconds, runtime: None }, dir, &programs).await
}

fn measure_dev_cluster(options: &IdleArgs, dir: &Path, programs: &Path) -> anyhow::Result<()> {
    let dev = DevOptions { runtime: "process", data_dir: Some(dir.join("dev")), ..DevOptions::default() };
    let cluster = DevCluster::start(programs, dir, &dev)?;
    std::thread::sleep(SETTLE_TIME);
    let (before, began) = (cpu_time(cluster.daemon.pid()), Instant::now());
    std::thread::sleep(Duration::from_secs(options.seconds));
    print_usage("one-process cluster, no tasks", cluster.daemon.pid(), before, began)
}

/// Measures an agent with idle tasks, and its master.
async fn measure_agent(
    runtime: IdleRuntime,
    options: &IdleArgs,
    dir: &Path,
    programs: &Path,
) -> anyhow::Result<()> {
    let dir = dir.join(runtime.name());
    std::fs::create_dir(&dir)?;
    let masters = GantryServers::new(programs, &dir, 1)?;
    let rpc = masters.rpc();
    let masters = ServerGroup::start(masters, &dir, 1).await?;
    let leader = masters.kind.address(0);
    let mut command = Command::new(programs.join("clusterctl"));
    harness::add_agent_args(
        &mut command,
        runtime.name(),
        &dir.join("agent"),
        Ipv4Addr::LOCALHOST.into(),
        &rpc,
    );
    // Its own process group keeps Ctrl-C away from it; this program stops it.
    let mut agent = Daemon::start(command.process_group(0), &dir.join("agent.log"))?;
    leader.create_app(&runtime.app(options.tasks))?;
    leader.wait_until_running("/idle", options.tasks as u64)?;
    tokio::time::sleep(SETTLE_TIME).await;
    let master = masters.processes().next().context("no master")?.1;
    let (before, began) = ([agent.pid(), master].map(cpu_time), Instant::now());
    tokio::time::sleep(Duration::from_secs(options.seconds)).await;
    let with = format!("with {} {}", options.tasks, runtime.tasks());
    print_usage(&format!("agent {with}"), agent.pid(), before[0], began)?;
    print_usage("its master", master, before[1], began)?;
    leader.remove_all()?;
    // In order, so that it leaves no resolver behind.
    agent.stop().map(drop)
}

fn print_usage(name: &str, process: u32, before: Duration, began: Instant) -> anyhow::Result<()> {
    let used = cpu_time(process).saturating_sub(before).as_secs_f64() / began.elapsed().as_secs_f64();
    println!("{name}: {}, {:.2} % of a core", ProcessMemory::of(process)?, used * 100.0);
    Ok(())
}

/// The image of the containers. Dropping it removes the image and its remaining containers, because the agent
/// stops together with the master and may not have removed them all.
struct IdleImage;

impl IdleImage {
    fn make(programs: &Path) -> anyhow::Result<Self> {
        docker::create_image(IMAGE, &programs.join("hello"))?;
        Ok(Self)
    }

    /// Returns the ids of the containers of this image.
    fn containers() -> anyhow::Result<Vec<String>> {
        let filters = format!("%7B%22ancestor%22%3A%5B%22{IMAGE}%22%5D%7D");
        let path = format!("/containers/json?all=true&filters={filters}");
        let answer = http::unix(&docker::socket(), "GET", &path, "text/plain", &[])?;
        let found: Vec<Value> = serde_json::from_str(&answer.body)?;
        Ok(found.iter().filter_map(|one| one["Id"].as_str().map(str::to_owned)).collect())
    }
}

impl Drop for IdleImage {
    fn drop(&mut self) {
        for id in Self::containers().unwrap_or_default() {
            let path = format!("/containers/{id}?force=true&v=true");
            let _ = http::unix(&docker::socket(), "DELETE", &path, "text/plain", &[]);
        }
        docker::remove_image(IMAGE);
    }
}
