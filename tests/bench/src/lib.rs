//! Benchmarks. Each prints measurements and ratios of one run on one machine.

mod backup;
mod cell;
mod compare;
mod containers;
mod dns;
mod files;
mod forward;
mod guard;
mod jobs;
mod masters;
mod measurements;
mod million;
mod mirror;
mod network;
mod pack;
pub mod place;
mod proxies;
mod servers;
mod shares;
mod spread;
mod transfer;
mod waits;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Termination};
use std::time::Duration;

use anyhow::Context;
use harness::cargo::{self, Profile};
use harness::stop;
use tokio::task::LocalSet;

use self::containers::{bad_release, idle, launch};
use self::jobs::{preempt, recovery, runs, training};
use self::masters::{failover, groups, protection, writes};

/// Runs a benchmark and prints its results.
#[derive(clap::Parser)]
#[command(name = "cargo xtask bench", bin_name = "cargo xtask bench")]
pub enum BenchCommand {
    /// Time to start one app with N containers, compared with the Docker API, Docker Swarm and Nomad.
    Launch(launch::LaunchArgs),
    /// Time from the death of the leader to the next accepted write, compared with etcd and Nomad.
    Failover(failover::FailoverArgs),
    /// Speed of placement alone on one core, for several cluster sizes and workloads, with criterion.
    Place(place::PlaceArgs),
    /// How well placement packs a recorded or synthetic cluster.
    Pack(pack::PackArgs),
    /// Small changes of apps per second that three masters acknowledge, compared with etcd.
    Writes(writes::WritesArgs),
    /// Changes, placements and events with TLS, access tokens and policies, compared with a cluster without these.
    Protection(protection::ProtectionArgs),
    /// Changes and reads of one group with few and with many other apps.
    Groups(groups::GroupsArgs),
    /// A million tasks on simulated agents: start, steady state, loss of the leader, removal.
    Million(million::MillionArgs),
    /// A cluster with every feature on, at two sizes: releases, the leader's load and memory, and `status`.
    Cell(cell::CellArgs),
    /// Time from a request until one process runs, and until a hundred do.
    Processes(jobs::processes::ProcessesArgs),
    /// The headline benchmarks with this build and the last release in turn; fails on a loss.
    Guard(guard::GuardArgs),
    /// Memory and CPU time of an idle cluster: one process, an agent with tasks, its master.
    Idle(idle::IdleArgs),
    /// Memory of a one-machine cluster, idle and for each running container, compared with Nomad.
    Memory(containers::memory::MemoryArgs),
    /// Searches of the log archive beside `zcat | grep`, and the agent's CPU time with quiet containers.
    Logs(containers::logs::LogsBenchArgs),
    /// How many good tasks stay when a release does not work, compared with Docker Swarm.
    BadRelease(bad_release::BadReleaseArgs),
    /// The time of `compose up` beside Docker Compose.
    Compose(containers::compose::ComposeArgs),
    /// What everyday commands take beyond their watch, and what that time goes to.
    Waits(waits::WaitsArgs),
    /// Simulated tasks that fail at a constant rate: each must be replaced, and neither memory nor disk may
    /// grow.
    Churn(million::churn::ChurnArgs),
    /// Time until all instances of a run with roles have their places, on thousands of simulated agents.
    Gang(million::gang::GangArgs),
    /// DNS: answers per second beside Knot DNS, answers while tasks change, and the delay of new names.
    Dns(dns::DnsArgs),
    /// The load balancer beside HAProxy, Caddy and Traefik: requests per CPU second, memory, and the delay of a change.
    Ingress(proxies::ProxyBenchArgs),
    /// Short runs of a job at a constant rate, and thousands of jobs that are not due: nothing may grow.
    Runs(runs::RunsArgs),
    /// Tasks a second of an array of `true` on one agent, beside `xargs -P`.
    Array(jobs::array::ArrayBenchArgs),
    /// A replayed day: the share of what a service leaves that an elastic job gets, and that jobs of fixed sizes get.
    Elastic,
    /// An array on a slow machine with and without backup tasks, and the time that a service waits for an elastic job.
    Spare,
    /// Time of `squeue`, `status` and `sbatch`, and the size of the master, with more and more finished jobs.
    History(jobs::history::HistoryBenchArgs),
    /// Share of useful time of a training whose processes are killed again and again.
    Training(training::TrainingArgs),
    /// Weights and useful time of a PyTorch training whose members are killed, and whose machines are cut off.
    Recovery(recovery::RecoveryArgs),
    /// Waits, utilisation and shares of a recorded trace on too few machines, and the gain of reclamation.
    Shares(shares::SharesArgs),
    /// Time until an app with a priority runs on agents that are full of processes.
    Preempt(preempt::PreemptArgs),
    /// Time until the victims of a large run with a priority are chosen, on thousands of full simulated agents.
    Urgent(million::urgent::UrgentArgs),
    /// Time in which 50,000 runs of 1,000 groups pass through three masters.
    Backlog(million::backlog::BacklogArgs),
    /// Upload of a directory to two agents, compared with `tar` through TLS, and again after one file has changed.
    Transfer(transfer::TransferBenchArgs),
    /// A dump of PostgreSQL through `clusterctl forward`, compared with `ssh -L`.
    Forward(forward::ForwardBenchArgs),
    /// First backup of a volume to an S3 server, and a restore of small files, compared with restic.
    Backup(backup::BackupBenchArgs),
    /// What mirrors cost: the pause, the bytes, the lost transactions of a PostgreSQL, and processor time.
    Mirror(mirror::MirrorBenchArgs),
    /// Disk space and time of a job array with read-only files, compared with one without them.
    Files(files::FilesBenchArgs),
    /// One upload on many agents, with the leader's share and the latency of writes; a volume's move, compared with `tar` through TLS.
    Spread(spread::SpreadBenchArgs),
    /// Cost of a service address, delay of its changes, throughput of the tunnel, and the feed of a large cluster.
    Network(network::NetworkArgs),
    /// Another benchmark with the programs of two builds in turn.
    Compare(compare::CompareArgs),
    /// Pages of the web UI of a large cluster: time, size, and the first one in a browser.
    Ui(million::ui::UiArgs),
}

/// Always built together, because another selection has other features, and cargo would build libraries again.
const PACKAGES: [&str; 3] = ["clusterctl", "bench", "hello"];

/// Runs a benchmark.
pub fn run(bench: &BenchCommand) -> anyhow::Result<ExitCode> {
    if cfg!(debug_assertions) && std::env::var_os(compare::PROGRAMS).is_some() {
        eprintln!(
            "note: with {} nothing is built, so the benchmark's own clients are not optimized",
            compare::PROGRAMS
        );
    }
    match bench {
        BenchCommand::Place(options) => place::run(options),
        _ if cfg!(debug_assertions) && std::env::var_os(compare::PROGRAMS).is_none() => exec_optimized(),
        BenchCommand::Cell(options) => measure(cell::run(options)),
        BenchCommand::Processes(options) => measure(jobs::processes::run(options)),
        BenchCommand::Guard(options) => guard::run(options).map(Termination::report),
        BenchCommand::Compose(options) => containers::compose::run(options),
        BenchCommand::Waits(options) => waits::run(options),
        BenchCommand::BadRelease(options) => bad_release::run(options),
        BenchCommand::Recovery(options) => recovery::run(options),
        BenchCommand::Launch(options) => launch::run(options),
        BenchCommand::Failover(options) => measure(failover::run(options)),
        BenchCommand::Pack(options) => pack::run(options),
        BenchCommand::Writes(options) => measure(writes::run(options)),
        BenchCommand::Protection(options) => measure(protection::run(options)),
        BenchCommand::Groups(options) => measure(groups::run(options)),
        BenchCommand::Million(options) => measure(million::run(options)),
        BenchCommand::Churn(options) => measure(million::churn::run(options)),
        BenchCommand::Gang(options) => measure(million::gang::run(options)),
        BenchCommand::Logs(options) => measure(containers::logs::run(options)),
        BenchCommand::Idle(options) => idle::run(options),
        BenchCommand::Memory(options) => containers::memory::run(options),
        BenchCommand::Dns(options) => dns::run(options),
        BenchCommand::Ingress(options) => proxies::run(options),
        BenchCommand::Array(options) => measure(jobs::array::run(options)),
        BenchCommand::Elastic => jobs::elastic::run().map(Termination::report),
        BenchCommand::Spare => jobs::spare::run().map(Termination::report),
        BenchCommand::History(options) => measure(jobs::history::run(options)),
        BenchCommand::Runs(options) => measure(runs::run(options)),
        BenchCommand::Training(options) => training::run(options),
        BenchCommand::Shares(options) => shares::run(options).map(Termination::report),
        BenchCommand::Preempt(options) => preempt::run(options).map(Termination::report),
        BenchCommand::Urgent(options) => measure(million::urgent::run(options)),
        BenchCommand::Backlog(options) => measure(million::backlog::run(options)),
        BenchCommand::Spread(options) => measure(spread::run(options)),
        BenchCommand::Files(options) => files::run(options).map(Termination::report),
        BenchCommand::Backup(options) => backup::run(options),
        BenchCommand::Forward(options) => forward::run(options).map(Termination::report),
        BenchCommand::Transfer(options) => measure(transfer::run(options)),
        BenchCommand::Network(options) => network::run(options),
        BenchCommand::Mirror(options) => measure(mirror::run(options)),
        BenchCommand::Compare(options) => compare::run(options),
        BenchCommand::Ui(options) => measure(million::ui::run(options)),
    }
}

/// Builds this program, the servers and a task with optimisation, and replaces this process by the result. A
/// slow client would distort the measurement.
fn exec_optimized() -> anyhow::Result<ExitCode> {
    let programs = cargo::build(&PACKAGES, Profile::Release)?;
    let mut command = Command::new(programs.join("bench"));
    Err(command.args(std::env::args_os().skip(1)).exec()).context("cannot run the optimized benchmark")
}

/// Returns the directory of the programs to measure: those of this build, unless [`compare`] has named others.
fn measured_programs() -> PathBuf {
    std::env::var_os(compare::PROGRAMS).map_or_else(|| cargo::programs_dir(Profile::Release), PathBuf::from)
}

/// Runs a benchmark that Ctrl-C ends.
fn measure<T: Termination>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<ExitCode> {
    stop::catch_signals();
    single_threaded(work).map(T::report)
}

/// Runs the measuring client on one thread, so that it takes little CPU time from the servers.
fn single_threaded<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(LocalSet::new().run_until(work))
}

/// Returns the median, and 0 without values.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Percentiles of durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Percentiles {
    min: Duration,
    p50: Duration,
    p90: Duration,
    p99: Duration,
    max: Duration,
}

impl Percentiles {
    /// Computes the percentiles by nearest rank; all are zero without durations.
    fn of(mut times: Vec<Duration>) -> Self {
        times.sort_unstable();
        let rank = |percent: usize| (times.len() * percent).div_ceil(100).saturating_sub(1);
        let at = |percent| times.get(rank(percent)).copied().unwrap_or_default();
        Self { min: at(0), p50: at(50), p90: at(90), p99: at(99), max: at(100) }
    }
}

/// Minimum, median and maximum of several runs.
struct DurationSummary {
    min: Duration,
    median: Duration,
    max: Duration,
}

impl DurationSummary {
    /// Summarises at least one run.
    fn of(runs: Vec<Duration>) -> Self {
        let Percentiles { min, p50, max, .. } = Percentiles::of(runs);
        Self { min, median: p50, max }
    }
}

impl std::fmt::Display for DurationSummary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = |time: Duration| time.as_secs_f64();
        write!(f, "{:8.3} {:8.3} {:8.3}", seconds(self.min), seconds(self.median), seconds(self.max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_by_nearest_rank() {
        let millis = Duration::from_millis;
        let spread = Percentiles::of((1..=200).rev().map(millis).collect());
        let Percentiles { min, p50, p90, p99, max } = spread;
        assert_eq!([min, p50, p90, p99, max], [1, 100, 180, 198, 200].map(millis));
        let one = Percentiles::of(vec![millis(7)]);
        assert!([one.min, one.p50, one.p99, one.max].iter().all(|time| *time == millis(7)));
        assert_eq!(Percentiles::of(Vec::new()).max, Duration::ZERO);
    }
}
