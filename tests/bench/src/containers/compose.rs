//! `cargo xtask bench compose`: `up` of four small services beside `docker compose up -d --wait`, on one Engine. It needs root.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use faults::machines::start_engine;
use faults::namespace;
use harness::cargo::output_of;
use harness::{DevCluster, DevOptions, docker, http, packages};

/// Options of `cargo xtask bench compose`.
#[derive(clap::Args)]
pub struct ComposeArgs {
    /// Rounds in which the two programs alternate.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

const PROJECT: &str = r#"
x-box: &box {image: gantry/bench-compose, init: true, restart: always, command: busybox sleep 9999}
services:
  db: {<<: *box, healthcheck: {test: [CMD, busybox, "true"], interval: 5s}}
  web:
    <<: *box
    command: busybox ${PROGRAM:-httpd} -f -h /bin
    environment: {RELEASE: $RELEASE}
    ports: ["$PORT:80"]
    deploy: {update_config: {monitor: $RELEASE}}
  worker: {<<: *box, environment: {PROGRAM: "${PROGRAM:-}"}}
  cache: *box
"#;
/// Each step with its release, and the most that it may take of Compose's time. A release is called after the time for which its new
/// container is watched, by default 5 s.
const STEPS: [(&str, &str, Option<f64>); 4] = [
    ("first up", "5000ms", Some(1.2)),
    ("one service changed", "5s", Some(2.0)),
    ("the same with `monitor: 1s`", "1s", None),
    ("unchanged", "1s", None),
];
const CRASH_SECONDS_MAX: f64 = 15.0;

/// Returns the seconds that a command takes, and how many requests to `port` fail meanwhile.
fn timed(command: &mut Command, port: u16) -> anyhow::Result<(f64, usize)> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let visitor = scope.spawn(|| {
            let mut failed = 0;
            while !is_over.load(Relaxed) {
                let address = SocketAddr::from(([127, 0, 0, 1], port));
                failed += usize::from(
                    http::tcp_within(address, Duration::from_secs(1), "GET", "/none", b"").is_err(),
                );
                std::thread::sleep(Duration::from_millis(50));
            }
            failed
        });
        let begin = Instant::now();
        let done = output_of(command).map(|_| begin.elapsed().as_secs_f64());
        is_over.store(true, Relaxed);
        Ok((done?, visitor.join().ok().context("the visitor has failed")?))
    })
}

/// Runs the benchmark, and fails if a goal is missed.
pub fn run(options: &ComposeArgs) -> anyhow::Result<ExitCode> {
    packages::ensure_programs(&[("busybox", "busybox")])?;
    let reference = packages::from_conda("docker-compose")?;
    let Some(scratch) = namespace::current_scratch() else {
        let status = namespace::run_inside(&Vec::from_iter(std::env::args_os().skip(1)))?;
        return Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    };
    namespace::initialize()?;
    measure(options, &reference, &scratch)
}

fn measure(options: &ComposeArgs, reference: &Path, scratch: &Path) -> anyhow::Result<ExitCode> {
    let _engine = start_engine(scratch)?;
    docker::create_image_of_programs(
        "gantry/bench-compose",
        &[docker::which("busybox").context("no busybox")?],
    )?;
    let dev = DevOptions { runtime: "docker", http: 8080, ..DevOptions::default() };
    let cluster = DevCluster::start(&crate::measured_programs(), scratch, &dev)?;
    std::fs::write(scratch.join("compose.yaml"), PROJECT)?;
    let compose = |side: usize, release: &str, args: &[&str]| {
        let mut command = if side == 0 { Command::new(reference) } else { cluster.clusterctl(&["compose"]) };
        command.args(["-p", ["reference", "bench"][side]]).args(args).current_dir(scratch);
        command.env("RELEASE", release).env("PORT", (8000 + side).to_string());
        command
    };
    let (mut seconds, mut failed, mut crashes) =
        (STEPS.map(|_| [Vec::new(), Vec::new()]), [0; 2], Vec::new());
    for side in (0..2 * options.rounds).map(|turn| turn % 2) {
        for (step, (_, release, _)) in STEPS.iter().enumerate() {
            let (time, errors) =
                timed(&mut compose(side, release, &["up", "-d", "--wait"]), 8000 + side as u16)?;
            seconds[step][side].push(time);
            failed[side] += if step == 0 { 0 } else { errors };
        }
        if side == 1 {
            let begin = Instant::now();
            let crashed = compose(side, "5s", &["up"]).env("PROGRAM", "false").output()?;
            ensure!(!crashed.status.success(), "a release that crashes has passed");
            crashes.push(begin.elapsed().as_secs_f64());
        }
        output_of(&mut compose(side, "1s", &["down"]))?;
    }
    let crash = crate::median(crashes);
    let mut is_met = failed[1] == 0 && crash <= CRASH_SECONDS_MAX;
    println!("| seconds | Compose | Gantry | ratio | goal |\n|---|---|---|---|---|");
    for ((name, _, goal), times) in STEPS.into_iter().zip(seconds) {
        let [theirs, ours] = times.map(crate::median);
        is_met &= goal.is_none_or(|goal| ours <= goal * theirs);
        let goal = goal.map(|goal| goal.to_string()).unwrap_or_default();
        println!("| {name} | {theirs:.1} | {ours:.1} | {:.2} | {goal} |", ours / theirs);
    }
    println!("Failed requests during changes: {} with Compose, {} with Gantry.", failed[0], failed[1]);
    println!("A release of two services, of which one crashes at once, is reported after {crash:.1} s.");
    Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
