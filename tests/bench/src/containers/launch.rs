//! `cargo xtask bench launch`: measures the time from a request until N containers run, in four ways on the
//! same Docker Engine.
//!
//! The ways are `POST /v2/apps` to a one-process cluster, direct calls of the Docker API with the same
//! concurrency, `docker service create`, and a job of Nomad. They take turns, so that a slow phase of the
//! machine affects all of them.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use api::OneApp;
use harness::cargo::{self, run_command};
use harness::docker::{self, DockerEngine};
use harness::{DevCluster, DevOptions, RestClient, http, stop};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::DurationSummary;
use crate::servers::nomad::{self, NomadServers};
use crate::servers::swarm::Swarm;

/// Options of `cargo xtask bench launch`.
#[derive(clap::Args)]
pub struct LaunchArgs {
    /// Number of containers in a run.
    #[arg(long, default_value_t = 50)]
    instances: usize,
    /// Concurrent starts in the direct runs; the default is that of an agent.
    #[arg(long, default_value_t = 32)]
    concurrency: usize,
    /// Number of rounds; each measures all ways.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Do not measure Docker Swarm.
    #[arg(long)]
    no_swarm: bool,
}

/// Nomad would pull an image with the tag `latest`.
pub(super) const IMAGE: &str = "gantry/bench-hello:1";
/// Maximum time of one run.
const TIMEOUT: Duration = Duration::from_secs(180);
/// Pause between two polls of the running containers.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the benchmark.
pub fn run(options: &LaunchArgs) -> anyhow::Result<ExitCode> {
    stop::catch_signals();
    let _engine = DockerEngine::ensure()?;
    let programs = crate::measured_programs();
    docker::create_image(IMAGE, &programs.join("hello"))?;
    let swarm =
        if options.no_swarm { None } else { Some(Swarm::start().context("--no-swarm leaves it out")?) };
    let (mut gantry, mut direct, mut swarm_times) = (Vec::new(), Vec::new(), Vec::new());
    let start_nomad = || NomadServers::start_single(&cargo::scratch_dir("bench-nomad")?);
    let (nomad, mut nomad_times) = (nomad::is_installed().then(start_nomad).transpose()?, Vec::new());
    for round in 0..=options.rounds {
        // The first round warms up the engine and is not counted.
        let counted = round > 0;
        let record = |times: &mut Vec<Duration>, took: Duration| times.extend(counted.then_some(took));
        record(&mut direct, launch_directly(options)?);
        record(&mut gantry, launch_with_gantry(options, &programs)?);
        if swarm.is_some() {
            record(&mut swarm_times, launch_with_swarm(options)?);
        }
        if let Some((_, address)) = &nomad {
            record(&mut nomad_times, launch_with_nomad(options, *address, &format!("bench-{round}"))?);
        }
        if stop::requested() {
            bail!("interrupted");
        }
    }
    drop(swarm);
    docker::remove_image(IMAGE);
    print(
        options,
        [("Docker API", direct), ("Gantry", gantry), ("Swarm", swarm_times), ("Nomad", nomad_times)],
    );
    Ok(ExitCode::SUCCESS)
}

/// Prints the times of each way, and its median as a multiple of that of the first one.
fn print(options: &LaunchArgs, ways: [(&str, Vec<Duration>); 4]) {
    println!("{} containers, {} rounds, seconds: min, median, max", options.instances, options.rounds);
    let mut first = None;
    for (name, times) in ways.into_iter().filter(|(_, times)| !times.is_empty()) {
        let summary = DurationSummary::of(times);
        let ratio = summary.median.div_duration_f64(*first.get_or_insert(summary.median));
        println!("  {name:12} {summary}   {ratio:.2} times the API's");
    }
}

/// Measures the time from the POST of an app until every instance is reported as running. The cluster starts
/// before.
fn launch_with_gantry(options: &LaunchArgs, programs: &Path) -> anyhow::Result<Duration> {
    let scratch = cargo::scratch_dir("bench-launch")?;
    let cluster =
        DevCluster::start(programs, &scratch, &DevOptions { runtime: "docker", ..DevOptions::default() })?;
    start_app(&cluster, options.instances)
}

/// Creates an app of containers, and returns the time until all are reported as running.
pub(super) fn start_app(cluster: &DevCluster, instances: usize) -> anyhow::Result<Duration> {
    let app = json!({
        "id": "/bench", "instances": instances, "cpus": 0.01, "mem": 16,
        "container": {"type": "DOCKER", "docker": {"image": IMAGE, "network": "HOST"}},
        "portDefinitions": [{"port": 0, "protocol": "tcp"}],
    });
    let started = Instant::now();
    cluster.create_app(&app)?;
    wait_until(started, || {
        let OneApp::<Value> { app } = cluster.read("/v2/apps//bench?embed=app.counts")?;
        Ok(app.tasks_running == Some(instances as u64))
    })
    .with_context(|| cluster.daemon.last_lines())
}

/// Measures the time to create and start every container through the Docker API.
fn launch_directly(options: &LaunchArgs) -> anyhow::Result<Duration> {
    let socket = docker::socket();
    let next = Mutex::new(0);
    let containers = Mutex::new(Vec::new());
    let body = |port: usize| {
        json!({"Image": IMAGE, "Env": [format!("PORT={port}")], "Labels": {"gantry-bench": "direct"},
            "HostConfig": {"NetworkMode": "host", "CpuShares": 10, "Memory": 16 << 20,
                "LogConfig": {"Type": "json-file", "Config": {"max-size": "10m", "max-file": "2"}}}})
        .to_string()
    };
    let one = |number: usize| -> anyhow::Result<()> {
        let body = body(30_000 + number);
        let answer = http::unix(&socket, "POST", "/containers/create", "application/json", body.as_bytes())?;
        let id = serde_json::from_str::<Value>(&answer.body)?["Id"].as_str().context("no id")?.to_owned();
        let answer =
            http::unix(&socket, "POST", &format!("/containers/{id}/start"), "application/json", &[])?;
        containers.lock().push(id);
        if answer.status >= 300 {
            bail!("start: {} {}", answer.status, answer.body);
        }
        Ok(())
    };
    let worker = || -> anyhow::Result<()> {
        loop {
            let number = {
                let mut next = next.lock();
                *next += 1;
                *next
            };
            if number > options.instances {
                return Ok(());
            }
            one(number)?;
        }
    };
    let started = Instant::now();
    let done: anyhow::Result<()> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..options.concurrency).map(|_| scope.spawn(worker)).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().unwrap_or_else(|_| bail!("a worker panicked")))
    });
    let took = started.elapsed();
    for id in containers.lock().iter() {
        http::unix(&socket, "DELETE", &format!("/containers/{id}?force=true&v=true"), "text/plain", &[])?;
    }
    done.map(|()| took)
}

/// Measures the time from `docker service create` until every task runs.
fn launch_with_swarm(options: &LaunchArgs) -> anyhow::Result<Duration> {
    let name = "gantry-bench";
    let replicas = options.instances.to_string();
    let started = Instant::now();
    // `{{.Task.Slot}}` gives each task its own port, as Gantry does.
    run_command(Command::new("docker").stdout(Stdio::null()).stderr(Stdio::null()).args([
        "service",
        "create",
        "--detach",
        "--quiet",
        "--no-resolve-image",
        "--name",
        name,
        "--replicas",
        &replicas,
        "--network",
        "host",
        "--limit-memory",
        "16m",
        "--env",
        "PORT=3{{.Task.Slot}}",
        "--restart-condition",
        "none",
        IMAGE,
    ]))?;
    let filters = "%7B%22service%22%3A%5B%22gantry-bench%22%5D%7D";
    let took = wait_until(started, || {
        let answer =
            http::unix(&docker::socket(), "GET", &format!("/tasks?filters={filters}"), "text/plain", &[])?;
        let tasks: Value = serde_json::from_str(&answer.body)?;
        let running = |task: &&Value| task["Status"]["State"] == "running";
        Ok(tasks.as_array().is_some_and(|all| all.iter().filter(running).count() == options.instances))
    });
    run_command(Command::new("docker").args(["service", "rm", name]).stdout(Stdio::null()))?;
    let gone = Instant::now();
    wait_until(gone, || {
        let path = "/containers/json?all=true&filters=%7B%22label%22%3A%5B%22com.docker.swarm.service.name%3Dgantry-bench%22%5D%7D";
        let answer = http::unix(&docker::socket(), "GET", path, "text/plain", &[])?;
        Ok(answer.body.trim() == "[]")
    })?;
    took
}

/// Measures the time from the registration of a job until every allocation is reported as running.
fn launch_with_nomad(options: &LaunchArgs, nomad: SocketAddr, job: &str) -> anyhow::Result<Duration> {
    let took = start_nomad_job(nomad, job, options.instances);
    remove_nomad_job(nomad, job)?;
    took
}

/// Registers a job with the containers of [`start_app`], and returns the time until all are reported as running.
pub(super) fn start_nomad_job(nomad: SocketAddr, job: &str, instances: usize) -> anyhow::Result<Duration> {
    let task = json!({"Name": "hello", "Driver": "docker", "Config": {"image": IMAGE, "network_mode": "host"},
        "Env": {"PORT": "${NOMAD_PORT_http}"}, "Resources": {"CPU": 10, "MemoryMB": 16},
        "LogConfig": {"MaxFiles": 2, "MaxFileSizeMB": 10}});
    let group = json!({"Name": "bench", "Count": instances, "Tasks": [task], "EphemeralDisk": {"SizeMB": 30},
        "Networks": [{"DynamicPorts": [{"Label": "http"}]}]});
    let started = Instant::now();
    nomad.request_ok("PUT", "/v1/jobs", &json!({"Job": {"ID": job, "TaskGroups": [group]}}))?;
    wait_until(started, || Ok(count_allocations(nomad, job, "Running")? == instances))
}

pub(super) fn remove_nomad_job(nomad: SocketAddr, job: &str) -> anyhow::Result<()> {
    nomad.request_ok("DELETE", &format!("/v1/job/{job}"), &Value::Null)?;
    let count = |state| count_allocations(nomad, job, state);
    wait_until(Instant::now(), || Ok(count("Running")? == 0 && count("Starting")? == 0))?;
    // The mounts of allocations would outlast Nomad, and their directories could not be deleted. One collection is not enough,
    // because it skips the allocations that are still stopping.
    let allocations = nomad.get(&format!("/v1/job/{job}/allocations"))?;
    let ids = Vec::from_iter(allocations.as_array().into_iter().flatten().filter_map(|it| it["ID"].as_str()));
    let is_unmounted = || {
        nomad.get("/v1/client/gc")?;
        let mounts = std::fs::read_to_string("/proc/mounts")?;
        Ok(!ids.iter().any(|id| mounts.contains(id)))
    };
    wait_until(Instant::now(), is_unmounted).map(drop)
}

fn count_allocations(nomad: SocketAddr, job: &str, state: &str) -> anyhow::Result<Value> {
    Ok(nomad.get(&format!("/v1/job/{job}/summary"))?["Summary"]["bench"][state].take())
}

fn wait_until(started: Instant, mut done: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<Duration> {
    loop {
        if done()? {
            return Ok(started.elapsed());
        }
        if started.elapsed() > TIMEOUT || stop::requested() {
            bail!("not done after {} s", started.elapsed().as_secs());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
