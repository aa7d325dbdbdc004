//! `cargo xtask bench array`: an array of `true` as real processes on one agent, beside `xargs -P` and HyperQueue.

use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::RunDetails;
use harness::python::{PythonEnv, interpreter_of};
use harness::{Daemon, RestClient, cargo};
use serde_json::{Value, json};

use crate::measured_programs;
use crate::servers::gantry::GantryServers;
use crate::servers::server_group::{ServerGroup, ServerKind};

/// With its path, since a shell would run its own `true` without starting a program.
const PROGRAM: &str = "/bin/true";
const HYPERQUEUE: PythonEnv =
    PythonEnv { name: "hyperqueue", packages: &["hyperqueue==0.27.0"], probe: "import hyperqueue" };
/// Time after which the array is stopped, and its rate so far is reported.
const TIME_MAX: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options of `cargo xtask bench array`.
#[derive(clap::Args)]
pub struct ArrayBenchArgs {
    /// Number of indexes.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    tasks: u32,
    /// Number of tasks for xargs and HyperQueue, if it is to differ.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    baseline_tasks: Option<u32>,
    /// Indexes in a batch; with 1, each has a task of its own.
    #[arg(long, default_value_t = 1_000)]
    batch: u32,
    /// Tasks at once, for all three.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    parallel: u32,
}

/// Runs the benchmark.
pub async fn run(options: &ArrayBenchArgs) -> anyhow::Result<()> {
    let (dir, programs) = (cargo::scratch_dir("bench-array")?, measured_programs());
    let baseline_tasks = options.baseline_tasks.unwrap_or(options.tasks);
    let of_hyperqueue = hyperqueue_rate(&dir, baseline_tasks, options.parallel)?;
    println!("HyperQueue, without a journal or output: {of_hyperqueue:.0} tasks a second");
    let of_xargs = xargs_rate(baseline_tasks, options.parallel)?;
    println!("xargs -P {}: {of_xargs:.0} tasks a second", options.parallel);
    let masters = GantryServers::new(&programs, &dir, 1)?;
    let rpc = masters.rpc();
    let masters = ServerGroup::start(masters, &dir, 1).await?;
    let leader = masters.kind.address(0);
    let mut command = Command::new(programs.join("clusterctl"));
    harness::add_agent_args(&mut command, "process", &dir.join("agent"), Ipv4Addr::LOCALHOST.into(), &rpc);
    let (cpus, mem) = (options.parallel.to_string(), (u64::from(options.parallel) * 32).to_string());
    // Its own process group keeps Ctrl-C away from it; this program stops it.
    command.args(["--no-resolver", "--cpus", &cpus, "--mem", &mem]).process_group(0);
    let _agent = Daemon::start(&mut command, &dir.join("agent.log"))?;
    leader.wait_for_agents(1)?;

    let array = json!({"indexes": format!("1-{}", options.tasks), "maxParallel": options.parallel, "batch": options.batch});
    let job =
        json!({"id": "sweep", "array": array, "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": PROGRAM}});
    leader.request_ok("POST", "/v1/jobs", &job)?;
    let began = Instant::now();
    let started = leader.request_ok("POST", "/v1/jobs/sweep/runs", &Value::Null)?;
    let path = format!("/v1/jobs/sweep/runs/{}", started["id"].as_str().context("a run has an id")?);
    let (run, elapsed) = loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let run: RunDetails = leader.read(&format!("{path}?extensions=true"))?;
        if run.completed_at.is_some() || began.elapsed() > TIME_MAX {
            break (run, began.elapsed());
        }
    };
    if run.completed_at.is_none() {
        leader.request_ok("POST", &format!("{path}/actions/stop"), &Value::Null)?;
    }
    let array = run.array.context("the run is not an array")?;
    let rate = f64::from(array.succeeded) / elapsed.as_secs_f64();
    let wanted = of_xargs / 2.0;
    println!("array: {rate:.0} tasks a second, {} of {} in {elapsed:.1?}", array.succeeded, array.total);
    ensure!(array.failed == 0, "{} indexes have failed", array.failed);
    crate::guard::rate("indexes a second", rate);
    ensure!(rate >= wanted, "the array is slower than {wanted:.0} tasks a second");
    println!("ok: at least {wanted:.0} tasks a second");
    Ok(())
}

/// Returns a Python that has HyperQueue.
pub(crate) fn hyperqueue_python() -> anyhow::Result<std::path::PathBuf> {
    interpreter_of(&HYPERQUEUE)
}

fn hyperqueue_rate(dir: &std::path::Path, tasks: u32, parallel: u32) -> anyhow::Result<f64> {
    let mut command = Command::new(hyperqueue_python()?);
    command.args(["-c", include_str!("hyperqueue.py")]).arg(dir.join("hq")).arg(PROGRAM);
    let output = command.args([tasks.to_string(), parallel.to_string()]).current_dir(dir).output()?;
    ensure!(output.status.success(), "HyperQueue has failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.lines().last().context("HyperQueue has printed no rate")?.parse()?)
}

fn xargs_rate(tasks: u32, parallel: u32) -> anyhow::Result<f64> {
    let began = Instant::now();
    let mut command = Command::new("xargs");
    command.args(["-n", "1", "-P", &parallel.to_string(), PROGRAM]).stdin(Stdio::piped());
    let mut xargs = command.spawn().context("cannot start xargs")?;
    xargs.stdin.take().context("no pipe")?.write_all("x\n".repeat(tasks as usize).as_bytes())?;
    ensure!(xargs.wait()?.success(), "xargs has failed");
    Ok(f64::from(tasks) / began.elapsed().as_secs_f64())
}
