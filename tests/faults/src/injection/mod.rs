//! `cargo xtask faults`: runs masters and agents as processes, each in its own network namespace, injects
//! faults, and checks that nothing acknowledged is lost.
//!
//! `script` decides from a seed what fails and when, `nemesis` carries it out, and `workload` uses the
//! cluster meanwhile and records every operation. In the end `history` checks the record, and `verify`
//! compares the state of the masters with the processes of the machine. `upgrade` is a command of its own that replaces
//! the program of a running cluster.

mod nemesis;
mod script;
pub mod upgrade;
mod workload;
mod write_gaps;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use harness::cargo::{self, Profile};
use harness::{stop, wait_until};
use serde_json::{Value, json};

use self::nemesis::Nemesis;
use self::script::{Fault, FaultStep, script};
use self::workload::Workload;
use crate::cluster::netns_cluster::NetnsCluster;
use crate::cluster::{copy_logs, rest, start_cluster, verify};
use crate::history::{self, Call, CallOutcome, Operation};
use crate::machines::namespace::{self, APP_GROUP};
use crate::machines::task_processes;

/// Time between two lines of statistics.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Number of instances of the app whose agent gets no faults.
const STEADY_INSTANCES: u64 = 3;

/// Options of `cargo xtask faults`.
#[derive(Clone, Debug, clap::Args)]
pub struct FaultsArgs {
    /// Duration of the faults in minutes.
    #[arg(long, default_value_t = 10.0)]
    pub minutes: f64,
    /// Number of masters.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub masters: u8,
    /// Number of agents; the first one gets no faults.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=32))]
    pub agents: u8,
    /// Seed of the script of faults; random by default.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Build profile of `clusterctl`.
    #[arg(long, value_enum, default_value_t = Profile::Dev)]
    pub profile: Profile,
}

/// Runs the command.
pub fn run(faults: &FaultsArgs) -> anyhow::Result<ExitCode> {
    namespace::run_command(&["clusterctl"], faults.profile, |programs, scratch| {
        let seed = faults.seed.unwrap_or_else(|| fastrand::u64(0..1_000_000));
        run_faults(&FaultsArgs { seed: Some(seed), ..faults.clone() }, programs, scratch)
    })
}

/// Performs the whole run inside the fault namespace: starts a cluster, injects faults, and checks the
/// result. The history and the logs are kept.
pub fn run_faults(faults: &FaultsArgs, programs: &Path, scratch: &Path) -> anyhow::Result<()> {
    let seed = faults.seed.unwrap_or_default();
    let mut history = Vec::new();
    let result = FaultsRun::start(faults, programs, scratch).and_then(|mut run| {
        run.inject_faults(seed, &mut history)?;
        run.remove_everything()
    });
    let kept = save_logs(scratch, seed, &history);
    if let Ok(kept) = &kept {
        println!("history and logs are in {}", kept.display());
    }
    result.map_err(|error| match kept {
        Ok(_) => error.context(format!("seed {seed}")),
        Err(failed) => error.context(format!("seed {seed}; cannot save history and logs: {failed:#}")),
    })
}

struct FaultsRun {
    cluster: NetnsCluster,
    script: Vec<FaultStep>,
    since: Instant,
    steady: verify::SteadyTasks,
}

impl FaultsRun {
    /// Starts a cluster and its steady app.
    fn start(faults: &FaultsArgs, programs: &Path, scratch: &Path) -> anyhow::Result<Self> {
        let length = Duration::from_secs_f64(faults.minutes * 60.0);
        let seed = faults.seed.unwrap_or_default();
        let script = script(seed, length, faults.masters, faults.agents);
        let cluster = start_cluster(programs, scratch, faults.masters, faults.agents)?;
        println!(
            "{} masters and {} agents run; {} faults in {:.0} s with seed {seed}; slow links: {}",
            faults.masters,
            faults.agents,
            script.len(),
            length.as_secs_f64(),
            cluster.network.delay_description()
        );
        let mut run = Self { cluster, script, since: Instant::now(), steady: verify::SteadyTasks::new() };
        run.steady = run.start_steady()?;
        Ok(run)
    }

    fn start_steady(&self) -> anyhow::Result<verify::SteadyTasks> {
        let id = format!("/{APP_GROUP}/steady");
        let app = json!({
            "id": id, "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16, "instances": STEADY_INSTANCES,
            "labels": {"v": "0"}, "env": {"W": "0"}, "constraints": [["hostname", "CLUSTER", "a1"]],
        });
        let address = self.address()?;
        rest::change(address, "POST", "/v2/apps", &app)?;
        wait_until("the steady app", || verify::check_all_running(address))?;
        verify::steady_tasks(address, &id)
    }

    fn address(&self) -> anyhow::Result<std::net::SocketAddr> {
        self.cluster.http_addresses().first().copied().context("there are no masters")
    }

    /// Injects the faults under load, waits for the cluster to recover, and checks the history.
    fn inject_faults(&mut self, seed: u64, history: &mut Vec<Operation>) -> anyhow::Result<()> {
        self.since = Instant::now();
        println!("{:6.1} s: the faults begin, at {} UTC", 0.0, time_of_day());
        let clients = Workload::start(&self.cluster.http_addresses(), seed, self.since);
        let shared = clients.shared.clone();
        let script_result = self.run_script(&shared.stats);
        history.extend(clients.stop()?);
        script_result?;
        println!("{:6.1} s: all faults have ended", self.since.elapsed().as_secs_f64());
        let faults_ended = Instant::now();
        self.wait_until_recovered()?;
        let recovery_time = faults_ended.elapsed();
        self.read_every_app(history, &shared.stats)?;
        let violations = history::check(history);
        self.print_stats(history, &shared.stats, recovery_time);
        ensure!(
            violations.is_empty(),
            "the history is not linearizable:\n{}",
            violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
        );
        let unexpected = shared.stats.unexpected_answers();
        ensure!(unexpected.is_empty(), "unexpected responses:\n{}", unexpected.join("\n"));
        Ok(())
    }

    /// Starts and ends every fault at its time.
    fn run_script(&mut self, stats: &workload::WorkloadStats) -> anyhow::Result<()> {
        let mut nemesis = Nemesis::default();
        let mut events: Vec<(Duration, usize, bool)> = Vec::new();
        for (number, step) in self.script.iter().enumerate() {
            events.extend([(step.at, number, true), (step.at + step.lasts, number, false)]);
        }
        events.sort_unstable();
        let mut next_progress = PROGRESS_INTERVAL;
        for (at, number, starts) in events {
            while self.since.elapsed() < at {
                self.cluster.check()?;
                ensure!(!stop::requested(), "interrupted");
                if self.since.elapsed() > next_progress {
                    progress(self.since, stats);
                    next_progress += PROGRESS_INTERVAL;
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            let fault = self.script[number].fault;
            if starts {
                let words = nemesis.begin(&mut self.cluster, number, fault)?;
                let lasts = self.script[number].lasts.as_secs_f64();
                println!("{:6.1} s: {words}, {lasts:.1} s", self.since.elapsed().as_secs_f64());
            } else {
                nemesis.end(&mut self.cluster, number, fault)?;
            }
        }
        self.cluster.check()
    }

    fn wait_until_recovered(&mut self) -> anyhow::Result<()> {
        let address = self.address()?;
        let (since, cluster) = (self.since, &mut self.cluster);
        let mut last_reported = "";
        let steady = wait_until("the cluster to recover", || {
            cluster.check()?;
            let cluster = &*cluster;
            let checks: [(&str, &dyn Fn() -> anyhow::Result<()>); 4] = [
                ("healthy", &|| verify::check_healthy(cluster)),
                ("settled", &|| verify::check_all_running(address)),
                ("consistent with its processes", &|| verify::check_processes(address)),
                ("equal on all masters", &|| verify::check_equal_states(cluster)),
            ];
            for (what, check) in checks {
                check().inspect_err(|error| {
                    if last_reported != what {
                        println!("{:6.1} s: not {what} yet: {error:#}", since.elapsed().as_secs_f64());
                        last_reported = what;
                    }
                })?;
            }
            verify::steady_tasks(address, &format!("/{APP_GROUP}/steady"))
        })?;
        ensure!(
            steady == self.steady,
            "tasks of an agent without faults have changed: before {:?}, now {steady:?}",
            self.steady
        );
        Ok(())
    }

    /// Reads every app of the history once more, through every master.
    fn read_every_app(
        &self,
        history: &mut Vec<Operation>,
        stats: &workload::WorkloadStats,
    ) -> anyhow::Result<()> {
        let keys: std::collections::BTreeSet<String> = history.iter().map(|one| one.key.clone()).collect();
        for address in self.cluster.http_addresses() {
            for key in &keys {
                let read = workload::operate(address, 0, rest::TIMEOUT, key, Call::Read, self.since, stats);
                let known = matches!(read.outcome, CallOutcome::Found(_) | CallOutcome::Absent);
                ensure!(known, "{address} does not answer a read after the recovery: {read}");
                history.push(read);
            }
        }
        Ok(())
    }

    fn print_stats(&self, history: &[Operation], stats: &workload::WorkloadStats, recovery_time: Duration) {
        let count = |is: fn(Fault) -> bool| self.script.iter().filter(|step| is(step.fault)).count();
        let load = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        println!(
            "{} operations: {} answered ({} writes), {} surely not taken, {} unknown",
            history.len(),
            load(&stats.ok),
            load(&stats.writes),
            load(&stats.failed),
            load(&stats.unknown)
        );
        println!(
            "{} faults: {} kills, {} partitions; longest time without an accepted write {:.2} s; recovered \
             {:.1} s after the last fault",
            self.script.len(),
            count(Fault::is_kill),
            count(Fault::is_partition),
            stats.longest_gap().as_secs_f64(),
            recovery_time.as_secs_f64()
        );
        for gap in write_gaps::long_gaps(history, &self.script) {
            println!("{gap}");
        }
    }

    /// Removes all apps, checks that no task is left, and stops every process.
    fn remove_everything(&mut self) -> anyhow::Result<()> {
        let address = self.address()?;
        rest::change(address, "DELETE", "/v2/groups?force=true", &Value::Null)?;
        wait_until("all apps to be removed", || verify::check_empty(address))?;
        for member in self.cluster.processes.iter_mut().rev() {
            member.stop()?;
        }
        let left = task_processes::other_processes(std::process::id());
        ensure!(left.is_empty(), "processes outlive the cluster:\n{}", left.join("\n"));
        println!("passed: no change was lost, and no process is left");
        Ok(())
    }
}

/// Returns the time of day in UTC, in the format of the processes' logs.
fn time_of_day() -> String {
    let seconds =
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |time| time.as_secs_f64()) % 86_400.0;
    let (minutes, seconds) = (seconds as u64 / 60, seconds % 60.0);
    format!("{:02}:{:02}:{seconds:06.3}", minutes / 60, minutes % 60)
}

fn progress(since: Instant, stats: &workload::WorkloadStats) {
    let load = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
    println!(
        "{:6.1} s: {} answered, {} not taken, {} unknown; longest without a write {:.2} s",
        since.elapsed().as_secs_f64(),
        load(&stats.ok),
        load(&stats.failed),
        load(&stats.unknown),
        stats.longest_gap().as_secs_f64()
    );
}

/// Saves the history and the log of every process.
fn save_logs(scratch: &Path, seed: u64, history: &[Operation]) -> anyhow::Result<PathBuf> {
    let dir = cargo::scratch_dir(&format!("faults-{seed}"))?;
    history::write(std::io::BufWriter::new(std::fs::File::create(dir.join("history.jsonl"))?), history)?;
    copy_logs(scratch, &dir)?;
    Ok(dir)
}
