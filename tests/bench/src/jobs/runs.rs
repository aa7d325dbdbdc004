//! `cargo xtask bench runs`: starts 1,000 runs a minute of a job that ends at once, as processes on one agent. Neither memory
//! nor disk may grow, and the last run must start as fast as the first. Then it creates thousands of jobs whose schedules
//! are not due, and measures what they cost.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::{FinishedRun, JobInfo, JobTime};
use client::{Method, RestConnection, StatusCode};
use harness::process_memory::ProcessMemory;
use harness::{Daemon, RestClient, cargo, stop};
use serde_json::json;

use crate::measurements::disk_usage::{MIB, disk_usage};
use crate::measurements::growth::{Series, SeriesKind};
use crate::servers::gantry::{GantryServers, get};
use crate::servers::server_group::{ServerGroup, ServerKind, cpu_time};
use crate::{Percentiles, measured_programs};

/// Runs between two requests for the latest ended ones, fewer than a job keeps.
const RUNS_LISTED: u32 = 10;
/// Samples of memory and disk in each minute.
const SAMPLES: u32 = 6;
/// Time until the last run has ended, and for pending work to finish before the CPU time is measured.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// Time for which the CPU time of the master is measured.
const IDLE_TIME: Duration = Duration::from_secs(20);
/// How much longer than the first runs the last ones may take.
const SLOWER_MAX: Duration = Duration::from_millis(50);
/// How much more of a core the master may take at rest for jobs that are not due, in percent.
const IDLE_SHARE_MORE_MAX: f64 = 1.0;

/// Options of `cargo xtask bench runs`.
#[derive(clap::Args)]
pub struct RunsArgs {
    /// Runs per minute.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=60_000))]
    rate: u32,
    /// Duration in minutes.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: u32,
    /// Number of jobs with a schedule that is not due.
    #[arg(long, default_value_t = 10_000)]
    jobs: u32,
}

/// Runs the benchmark.
pub async fn run(options: &RunsArgs) -> anyhow::Result<()> {
    let (dir, programs) = (cargo::scratch_dir("bench-runs")?, measured_programs());
    let masters = GantryServers::new(&programs, &dir, 1)?;
    let (rpc, data) = (masters.rpc(), masters.data(0));
    let masters = ServerGroup::start(masters, &dir, 1).await?;
    let (leader, agent_dir) = (masters.kind.address(0), dir.join("agent"));
    let mut command = Command::new(programs.join("clusterctl"));
    harness::add_agent_args(&mut command, "process", &agent_dir, Ipv4Addr::LOCALHOST.into(), &rpc);
    // Its own process group keeps Ctrl-C away from it; this program stops it.
    let agent = Daemon::start(command.arg("--no-resolver").process_group(0), &dir.join("agent.log"))?;
    leader.wait_for_agents(1)?;
    let master = masters.processes().next().context("no master")?.1;
    let mut watch = GrowthWatch::begin([
        ("memory of the master", SeriesKind::Level, Probe::Memory(master)),
        ("memory of the agent", SeriesKind::Level, Probe::Memory(agent.pid())),
        ("disk of the master", SeriesKind::Sawtooth, Probe::Disk(data)),
        ("disk of the agent", SeriesKind::Level, Probe::Disk(agent_dir)),
    ]);
    let mut rest = RestConnection::open(leader).await?;
    let times = start_runs(&mut rest, options, &mut watch).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let job: JobInfo = get(leader, "/v1/jobs/quick?embed=historySummary").await?;
    let (started, summary) = (options.rate * options.minutes, job.history_summary.context("no summary")?);
    println!("{started} runs were started: {}", json!(summary));
    let idle_share_more = measure_schedules(leader, options.jobs, master).await?;
    watch.check()?;
    ensure!(summary.success_count == u64::from(started), "not all runs have succeeded");
    ensure!(idle_share_more <= IDLE_SHARE_MORE_MAX, "jobs that are not due take CPU time");
    let (first, last) = (times.first().context("no runs")?, times.last().context("no runs")?);
    ensure!(last.p50 <= first.p50 + SLOWER_MAX, "the last runs took longer than the first ones");
    println!(
        "ok: nothing grows, the last runs are as fast as the first ones, and jobs that are not due cost nothing"
    );
    Ok(())
}

async fn create(rest: &mut RestConnection, path: &str, body: String) -> anyhow::Result<()> {
    let (status, answer) = rest.send(Method::POST, path, body).await?;
    ensure!(status == StatusCode::CREATED, "POST {path}: {status} {}", String::from_utf8_lossy(&answer));
    Ok(())
}

/// Starts the runs at a constant rate. Returns, for each minute, the times from the creation of a run to its end.
async fn start_runs(
    rest: &mut RestConnection,
    options: &RunsArgs,
    watch: &mut GrowthWatch,
) -> anyhow::Result<Vec<Percentiles>> {
    let job = json!({"id": "quick", "run": {"cpus": 0.01, "mem": 32, "disk": 0, "cmd": "true"}});
    create(rest, "/v1/jobs", job.to_string()).await?;
    let (began, interval) = (Instant::now(), Duration::from_secs(60) / options.rate);
    let mut minutes = Vec::new();
    println!("minute  runs seen  p50 ms  p99 ms  max ms   MiB");
    for minute in 0..options.minutes {
        let mut times = BTreeMap::new();
        for number in 0..options.rate {
            let due = began + interval * (minute * options.rate + number);
            tokio::time::sleep(due.saturating_duration_since(Instant::now())).await;
            ensure!(!stop::requested(), "interrupted");
            create(rest, "/v1/jobs/quick/runs", String::new()).await?;
            if number % RUNS_LISTED == 0 {
                times.extend(latest_times(rest).await?);
            }
            if number % options.rate.div_ceil(SAMPLES) == 0 {
                watch.sample()?;
            }
        }
        let (seen, times) = (times.len(), Percentiles::of(times.into_values().collect()));
        let [p50, p99, max] = [times.p50, times.p99, times.max].map(|time| time.as_millis());
        println!("{:6}  {seen:9}  {p50:6}  {p99:6}  {max:6}   {}", minute + 1, watch.latest());
        minutes.push(times);
    }
    Ok(minutes)
}

/// Returns the times of the latest successful runs, by their ids.
async fn latest_times(rest: &mut RestConnection) -> anyhow::Result<Vec<(String, Duration)>> {
    let job: JobInfo = rest.get("/v1/jobs/quick?embed=history").await?;
    let runs = job.history.and_then(|history| history.successful_finished_runs).context("no history")?;
    Ok(runs.into_iter().filter_map(run_time).collect())
}

/// Returns the id of an ended run, and the time from its creation to its end.
fn run_time(run: FinishedRun) -> Option<(String, Duration)> {
    let time = Duration::from_millis(run.finished_at.0.millis_since(run.created_at.0));
    (run.finished_at != JobTime::default()).then_some((run.id, time))
}

/// Measures the CPU time of the master without and with jobs that are due once a year. Returns the difference, in percent of
/// a core.
async fn measure_schedules(leader: SocketAddr, jobs: u32, master: u32) -> anyhow::Result<f64> {
    let before = idle_share(master).await;
    // Masters close connections that are idle for as long as this has taken.
    let mut rest = RestConnection::open(leader).await?;
    for number in 0..jobs {
        ensure!(!stop::requested(), "interrupted");
        let job = json!({"id": format!("planned-{number}"), "schedules": [{"id": "yearly", "cron": "0 0 1 1 *"}],
            "run": {"cpus": 0.01, "mem": 32, "disk": 0, "cmd": "true"}});
        create(&mut rest, "/v0/scheduled-jobs", job.to_string()).await?;
    }
    tokio::time::sleep(SETTLE_TIME).await;
    let after = idle_share(master).await;
    println!("master at rest: {before:.2} % of a core; with {jobs} jobs that are not due: {after:.2} %");
    Ok(after - before)
}

/// Returns the share of a core that a process takes, in percent.
async fn idle_share(process: u32) -> f64 {
    let (before, began) = (cpu_time(process), Instant::now());
    tokio::time::sleep(IDLE_TIME).await;
    cpu_time(process).saturating_sub(before).as_secs_f64() / began.elapsed().as_secs_f64() * 100.0
}

/// What is measured again and again.
enum Probe {
    /// The resident memory of a process.
    Memory(u32),
    /// The disk space of a directory.
    Disk(PathBuf),
}

impl Probe {
    fn mib(&self) -> anyhow::Result<f64> {
        match self {
            Self::Memory(process) => Ok(ProcessMemory::of(*process)?.resident as f64 / 1024.0),
            Self::Disk(dir) => Ok(disk_usage(dir) as f64 / MIB),
        }
    }
}

/// The series that must not grow.
struct GrowthWatch {
    began: Instant,
    all: Vec<(Series, Probe, f64)>,
}

impl GrowthWatch {
    fn begin(probes: [(&str, SeriesKind, Probe); 4]) -> Self {
        let all = probes.map(|(name, kind, probe)| (Series::of(name.to_owned(), kind), probe, 0.0));
        Self { began: Instant::now(), all: all.into() }
    }

    fn sample(&mut self) -> anyhow::Result<()> {
        for (series, probe, latest) in &mut self.all {
            *latest = probe.mib()?;
            series.push(self.began.elapsed(), *latest);
        }
        Ok(())
    }

    /// Describes the latest sample.
    fn latest(&self) -> String {
        let one = |(series, _, mib): &(Series, Probe, f64)| format!("{} {mib:.0}", series.name);
        self.all.iter().map(one).collect::<Vec<_>>().join(", ")
    }

    /// Prints how each series has developed. Fails if one grows.
    fn check(&self) -> anyhow::Result<()> {
        let mut growing = Vec::new();
        for (series, ..) in &self.all {
            let Some(growth) = series.growth() else { continue };
            println!("{}, MiB: {growth}", series.name);
            growing.extend((!growth.is_ok).then_some(series.name.as_str()));
        }
        ensure!(growing.is_empty(), "these grow: {}", growing.join(", "));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_run_is_from_its_creation_to_its_end() {
        let run = json!({"id": "20200101120000ab1c2", "createdAt": "2020-01-01T12:00:00.100+0000",
            "finishedAt": "2020-01-01T12:00:00.350+0000"});
        let run_time = |run| run_time(serde_json::from_value(run).unwrap());
        assert_eq!(run_time(run), Some(("20200101120000ab1c2".to_owned(), Duration::from_millis(250))));
        assert_eq!(run_time(json!({"id": "x"})), None);
    }
}
