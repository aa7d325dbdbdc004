//! `cargo xtask bench history`: what finished jobs cost. It times `squeue`, `status` and `sbatch` and reads the master's size, first after
//! some jobs, then after ten times as many, and then beyond the bound of the history.
//!
//! The jobs are copies of one that `sbatch` has submitted, and are cancelled before they start.

use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::cargo::output_of;
use harness::process_memory::ProcessMemory;
use harness::{Daemon, RestClient, cargo};
use serde_json::{Value, json};

use crate::measured_programs;
use crate::servers::gantry::GantryServers;
use crate::servers::server_group::{ServerGroup, ServerKind};

const COMMANDS: [&str; 3] = ["squeue", "clusterctl status", "sbatch --parsable --wrap true -o /dev/null"];
const REPEATS: usize = 21;
const SUBMITTERS: u32 = 32;
/// A command may take this many times as long after ten times as many jobs.
const SLOWDOWN_MAX: f64 = 2.0;

/// Options of `cargo xtask bench history`.
#[derive(clap::Args)]
pub struct HistoryBenchArgs {
    /// Number of finished jobs at the first measurement. The others follow after 10 and 15 times as many.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

/// Runs the benchmark.
pub async fn run(options: &HistoryBenchArgs) -> anyhow::Result<()> {
    let (dir, programs) = (cargo::scratch_dir("bench-history")?, measured_programs());
    let masters = GantryServers::new(&programs, &dir, 1)?;
    let rpc = masters.rpc();
    let masters = ServerGroup::start(masters, &dir, 1).await?;
    let leader = masters.kind.address(0);
    let (_, master) = masters.processes().next().context("the master has ended")?;
    let mut command = Command::new(programs.join("clusterctl"));
    harness::add_agent_args(&mut command, "process", &dir.join("agent"), Ipv4Addr::LOCALHOST.into(), &rpc);
    let _agent = Daemon::start(command.arg("--no-resolver").process_group(0), &dir.join("agent.log"))?;
    leader.wait_for_agents(1)?;

    let path = format!("{}:{}:/usr/bin:/bin", dir.join("bin").display(), programs.display());
    let shell = |line: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(&dir).env("PATH", &path);
        output_of(command.env("CLUSTERCTL_MASTER", format!("http://{leader}")))
    };
    shell("clusterctl slurm link bin && sbatch --wait --wrap true -o /dev/null")?;
    let mut job: Value = leader.read::<Value>("/v1/jobs?extensions=true")?[0].take();
    job["run"]["placement"] =
        json!({"constraints": [{"attribute": "hostname", "operator": "IS", "value": "none"}]});

    println!("finished jobs  squeue ms  status ms  sbatch ms  master MiB  snapshot MiB");
    let (mut finished, mut rows) = (0, Vec::new());
    for count in [1, 10, 15].map(|times| times * options.runs) {
        finish_jobs(&leader, &job, finished..count)?;
        finished = count;
        let times = COMMANDS.iter().map(|line| median(|| shell(line))).collect::<anyhow::Result<Vec<_>>>()?;
        let [squeue, status, sbatch] = [0, 1, 2].map(|column| times[column].as_secs_f64() * 1000.0);

        let backup = dir.join(format!("backup-{count}"));
        shell(&format!("clusterctl masters backup {}", backup.display()))?;
        let (memory, snapshot) = (ProcessMemory::of(master)?.resident as f64 / 1024.0, size_mib(&backup)?);
        println!("{count:13}  {squeue:9.1}  {status:9.1}  {sbatch:9.1}  {memory:10.0}  {snapshot:12.1}");
        rows.push(times);
    }

    for (line, (few, many)) in COMMANDS.iter().zip(rows[0].iter().zip(&rows[1])) {
        let ratio = many.as_secs_f64() / few.as_secs_f64();
        println!("{line}: {ratio:.2} times as long with ten times as many");
        ensure!(ratio <= SLOWDOWN_MAX, "that is more than {SLOWDOWN_MAX} times");
    }
    Ok(())
}

/// Submits and cancels the jobs with these numbers.
fn finish_jobs(
    leader: &(impl RestClient + Sync),
    job: &Value,
    numbers: std::ops::Range<u32>,
) -> anyhow::Result<()> {
    let finish = |number: u32| {
        let (mut job, id) = (job.clone(), format!("finished-{number}"));
        job["id"] = json!(id);
        leader.request_ok("POST", "/v1/jobs", &job)?;
        let run = leader.request_ok("POST", &format!("/v1/jobs/{id}/runs"), &Value::Null)?;
        let name = run["id"].as_str().context("a run has an id")?;
        leader
            .request_ok("POST", &format!("/v1/jobs/{id}/runs/{name}/actions/interrupt"), &Value::Null)
            .map(drop)
    };
    std::thread::scope(|scope| {
        let submitter = |own: usize| {
            let mut numbers = numbers.clone().skip(own).step_by(SUBMITTERS as usize);
            scope.spawn(move || numbers.try_for_each(finish))
        };
        let submitters = Vec::from_iter((0..SUBMITTERS as usize).map(submitter));
        submitters
            .into_iter()
            .try_for_each(|thread| thread.join().ok().context("a submitter has panicked")?)
    })
}

fn median(command: impl Fn() -> anyhow::Result<String>) -> anyhow::Result<Duration> {
    let timed = |_| {
        let began = Instant::now();
        command().map(|_| began.elapsed())
    };
    let mut times = (0..REPEATS).map(timed).collect::<anyhow::Result<Vec<_>>>()?;
    times.sort();
    Ok(times[REPEATS / 2])
}

fn size_mib(file: &Path) -> anyhow::Result<f64> {
    Ok(file.metadata()?.len() as f64 / f64::from(1 << 20))
}
