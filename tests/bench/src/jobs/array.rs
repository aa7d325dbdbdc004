//! `cargo xtask bench array`: an array of `true` as real processes on one agent, beside `xargs -P` on the same machine.

use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::RunDetails;
use harness::{Daemon, RestClient, cargo};
use serde_json::{Value, json};

use crate::measured_programs;
use crate::servers::gantry::GantryServers;
use crate::servers::server_group::{ServerGroup, ServerKind};

/// Tasks a second that Slurm's High Throughput Computing Administration Guide reports.
const RATE_WANTED: f64 = 500.0;
/// Time after which the array is stopped, and its rate so far is reported.
const TIME_MAX: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options of `cargo xtask bench array`.
#[derive(clap::Args)]
pub struct ArrayBenchArgs {
    /// Number of indexes.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    tasks: u32,
    /// Tasks at once, for both.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    parallel: u32,
}

/// Runs the benchmark.
pub async fn run(options: &ArrayBenchArgs) -> anyhow::Result<()> {
    let (dir, programs) = (cargo::scratch_dir("bench-array")?, measured_programs());
    let of_xargs = xargs_rate(options)?;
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

    let array = json!({"indexes": format!("1-{}", options.tasks), "maxParallel": options.parallel});
    let job = json!({"id": "sweep", "array": array, "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"}});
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
    let (rate, wanted) =
        (f64::from(array.succeeded) / elapsed.as_secs_f64(), RATE_WANTED.min(of_xargs / 2.0));
    println!("array: {rate:.0} tasks a second, {} of {} in {elapsed:.1?}", array.succeeded, array.total);
    ensure!(array.failed == 0, "{} indexes have failed", array.failed);
    ensure!(rate >= wanted, "the array is slower than {wanted:.0} tasks a second");
    println!("ok: at least {wanted:.0} tasks a second");
    Ok(())
}

fn xargs_rate(options: &ArrayBenchArgs) -> anyhow::Result<f64> {
    let began = Instant::now();
    let mut command = Command::new("xargs");
    command.args(["-n", "1", "-P", &options.parallel.to_string(), "true"]).stdin(Stdio::piped());
    let mut xargs = command.spawn().context("cannot start xargs")?;
    xargs.stdin.take().context("no pipe")?.write_all("x\n".repeat(options.tasks as usize).as_bytes())?;
    ensure!(xargs.wait()?.success(), "xargs has failed");
    Ok(f64::from(options.tasks) / began.elapsed().as_secs_f64())
}
