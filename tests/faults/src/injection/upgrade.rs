//! `cargo xtask upgrade`: replaces each process of a running cluster by another version of the program, the masters
//! first, while a client writes without a pause. No acknowledged write may be lost, and the same tasks run afterwards.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::cargo::{self, Profile, run_command};
use harness::wait_until;
use serde_json::{Value, json};

use super::workload::{self, WorkloadStats};
use crate::cluster::netns_cluster::{NetnsCluster, Role};
use crate::cluster::{rest, start_processes, verify};
use crate::history::{self, Call, CallOutcome, Operation, RegisterField};
use crate::machines::namespace::{self, APP_GROUP};
use crate::machines::network::NetworkNode;

/// Number of apps without tasks that are written to in turn, and number of writes to one app before the next one. Short histories
/// are checked faster.
const REGISTERS: u64 = 50;
const WRITES_IN_TURN: u64 = 500;

/// Options of `cargo xtask upgrade`.
#[derive(Clone, Debug, clap::Args)]
pub struct UpgradeArgs {
    /// The old `clusterctl`, with which the cluster begins. By default, that of the last release.
    #[arg(value_name = "OLD-PROGRAM")]
    pub old_program: Option<PathBuf>,
    /// Begin with the data of an earlier run. Each run leaves its data in target/xtask/upgrade: a directory for each
    /// master (m1, m2, m3) and agent (a1, a2).
    #[arg(long, value_name = "DIR")]
    pub from_dir: Option<PathBuf>,
    /// Stop all masters and agents first, as a cluster before the last release must.
    #[arg(long)]
    pub stop_all: bool,
    /// Number of tasks.
    #[arg(long, default_value_t = 12)]
    pub tasks: u64,
    /// Longest allowed time without an accepted write, in seconds.
    #[arg(long, default_value_t = 5.0, value_name = "SECONDS")]
    pub gap_max: f64,
    /// Build profile of the new `clusterctl`.
    #[arg(long, value_enum, default_value_t = Profile::Dev)]
    pub profile: Profile,
}

impl UpgradeArgs {
    fn old_program(&self) -> anyhow::Result<PathBuf> {
        self.old_program.clone().map_or_else(harness::last_release, Ok)
    }
}

/// Runs the command. Fails if a promise was broken.
pub fn run(options: &UpgradeArgs) -> anyhow::Result<ExitCode> {
    // It cannot be built inside the namespace.
    options.old_program()?;
    namespace::run_command(&["clusterctl"], options.profile, |programs, scratch| {
        upgrade_cluster(options, &programs.join("clusterctl"), scratch)
    })
}

/// Starts a cluster of the old program inside the fault namespace, and replaces its processes by the new one.
pub fn upgrade_cluster(options: &UpgradeArgs, new_program: &Path, scratch: &Path) -> anyhow::Result<()> {
    // The copies keep a later build from replacing the programs during the run.
    let [old, new] = ["clusterctl-old", "clusterctl-new"].map(|name| scratch.join(name));
    for (from, to) in [(&*options.old_program()?, &old), (new_program, &new)] {
        std::fs::copy(from, to).with_context(|| format!("cannot copy {}", from.display()))?;
    }
    let mut cluster = NetnsCluster::new(old, scratch, 3, 2)?;
    if let Some(from) = &options.from_dir {
        for process in &cluster.processes {
            copy_directory(&from.join(&process.name), scratch)?;
        }
    }
    start_processes(&mut cluster)?;
    let masters = cluster.http_addresses();
    let steady = create_apps(masters[0], options.tasks)?;
    println!("the old cluster runs {} tasks: {}", steady.len(), versions(masters[0])?);

    cluster.program = new;
    let (stats, since, stopped) = (WorkloadStats::default(), Instant::now(), AtomicBool::new(false));
    let (replaced, history) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_without_pause(&masters, since, &stats, &stopped));
        let replaced =
            if options.stop_all { replace_all(&mut cluster) } else { replace_processes(&mut cluster, since) };
        stopped.store(true, Ordering::Relaxed);
        (replaced, writer.join())
    });
    replaced?;
    let mut history = history.map_err(|_| anyhow::anyhow!("the writer panicked"))?;
    println!("all processes are replaced: {}", versions(masters[0])?);
    check_tasks(masters[0], &steady)?;
    // What the new program finds on disk, which the old one has written in part.
    for node in cluster.nodes(Role::Master) {
        cluster.process(node).kill()?;
    }
    for node in cluster.nodes(Role::Master) {
        cluster.start(node, false)?;
    }
    check_tasks(masters[0], &steady)?;
    check_writes(&masters, &mut history, since, &stats)?;
    print_stats(&stats);
    for process in cluster.processes.iter_mut().rev() {
        process.stop()?;
    }
    keep_data(&cluster)?;
    let gap = stats.longest_gap().as_secs_f64();
    ensure!(
        options.stop_all || gap <= options.gap_max,
        "no write was accepted for {gap:.2} s, longer than {} s",
        options.gap_max
    );
    Ok(())
}

/// Creates an app with tasks, and the apps that the writer changes. Returns the tasks.
fn create_apps(master: SocketAddr, tasks: u64) -> anyhow::Result<verify::SteadyTasks> {
    // Only fields that every release knows.
    let put = |id: &str, instances: u64| -> anyhow::Result<()> {
        let app = json!({"id": id, "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16, "instances": instances,
            "labels": {"v": "0"}, "env": {"W": "0"}});
        rest::change(master, "PUT", &format!("/v2/apps{id}"), &app)
    };
    let steady = format!("/{APP_GROUP}/steady");
    put(&steady, tasks)?;
    (0..REGISTERS).try_for_each(|number| put(&register(number), 0))?;
    wait_until("the tasks", || {
        verify::check_all_running(master)?;
        verify::steady_tasks(master, &steady)
    })
}

fn register(number: u64) -> String {
    format!("/{APP_GROUP}/register-{number}")
}

/// Changes one app after another, through one master until that master refuses a change or does not answer.
fn write_without_pause(
    masters: &[SocketAddr],
    since: Instant,
    stats: &WorkloadStats,
    stopped: &AtomicBool,
) -> Vec<Operation> {
    // The apps exist already.
    let created = |number| Operation {
        client: 0,
        key: register(number),
        call: Call::Create([0, 0, 0]),
        outcome: CallOutcome::Done,
        invoked: 0,
        returned: 0,
    };
    let mut history: Vec<Operation> = (0..REGISTERS).map(created).collect();
    let mut master = 0;
    for value in 1.. {
        if stopped.load(Ordering::Relaxed) {
            break;
        }
        let (key, call) =
            (register(value / WRITES_IN_TURN % REGISTERS), Call::Set(RegisterField::Label, value));
        let operation = workload::operate(masters[master], 0, rest::TIMEOUT, &key, call, since, stats);
        if operation.outcome != CallOutcome::Done {
            master = (master + 1) % masters.len();
        }
        history.push(operation);
    }
    history
}

/// Stops all processes, and then starts the new program in their places, the masters first.
fn replace_all(cluster: &mut NetnsCluster) -> anyhow::Result<()> {
    for process in cluster.processes.iter_mut().rev() {
        process.stop()?;
    }
    for node in [cluster.nodes(Role::Master), cluster.nodes(Role::Agent)].concat() {
        cluster.start(node, false)?;
    }
    wait_until("a healthy cluster", || {
        cluster.check()?;
        verify::check_healthy(cluster)
    })
}

/// Stops each process in order and starts the new program in its place: the masters, the leader last, then the agents.
fn replace_processes(cluster: &mut NetnsCluster, since: Instant) -> anyhow::Result<()> {
    let mut left = cluster.nodes(Role::Master);
    while !left.is_empty() {
        let leader = rest::leader(cluster);
        let next = left.iter().position(|node| Some(*node) != leader).unwrap_or(0);
        replace_process(cluster, left.remove(next), since)?;
    }
    cluster.nodes(Role::Agent).into_iter().try_for_each(|node| replace_process(cluster, node, since))
}

fn replace_process(cluster: &mut NetnsCluster, node: NetworkNode, since: Instant) -> anyhow::Result<()> {
    cluster.process(node).stop()?;
    cluster.start(node, false)?;
    // The leader notices within a second that an agent has no session.
    std::thread::sleep(Duration::from_secs(1));
    wait_until("a healthy cluster", || {
        cluster.check()?;
        verify::check_healthy(cluster)?;
        let listed = rest::get(cluster.http_addresses()[0], "/v2/agents")?;
        let is_silent = rest::list(&listed, "agents")?.iter().any(|agent| !agent["silentSeconds"].is_null());
        ensure!(!is_silent, "an agent has no session: {listed}");
        Ok(())
    })?;
    println!("{:6.1} s: {} is replaced", since.elapsed().as_secs_f64(), cluster.network.name(node));
    Ok(())
}

/// Returns the version of each master.
fn versions(master: SocketAddr) -> anyhow::Result<String> {
    let listed = rest::get(master, "/v2/masters")?;
    let text = |value: &Value| value.as_str().unwrap_or("?").to_owned();
    let versions = rest::list(&listed, "masters")?.iter();
    Ok(versions
        .map(|one| format!("{} {}", text(&one["name"]), text(&one["version"])))
        .collect::<Vec<_>>()
        .join(", "))
}

/// Checks that the tasks are those of before, with the same processes.
fn check_tasks(master: SocketAddr, before: &verify::SteadyTasks) -> anyhow::Result<()> {
    let now = wait_until("the tasks", || {
        verify::check_all_running(master)?;
        verify::steady_tasks(master, &format!("/{APP_GROUP}/steady"))
    })?;
    ensure!(now == *before, "tasks were restarted: before {before:?}, now {now:?}");
    Ok(())
}

/// Reads all changed apps through each master, and checks that no acknowledged write is lost.
fn check_writes(
    masters: &[SocketAddr],
    history: &mut Vec<Operation>,
    since: Instant,
    stats: &WorkloadStats,
) -> anyhow::Result<()> {
    for master in masters {
        for number in 0..REGISTERS {
            let key = register(number);
            history.push(workload::operate(*master, 0, rest::TIMEOUT, &key, Call::Read, since, stats));
        }
    }
    let violations: Vec<String> = history::check(history).iter().map(ToString::to_string).collect();
    ensure!(violations.is_empty(), "writes are lost or out of order:\n{}", violations.join("\n"));
    let unexpected = stats.unexpected_answers();
    ensure!(unexpected.is_empty(), "unexpected responses:\n{}", unexpected.join("\n"));
    Ok(())
}

fn print_stats(stats: &WorkloadStats) {
    let [accepted, refused, unknown] =
        [&stats.writes, &stats.failed, &stats.unknown].map(|counter| counter.load(Ordering::Relaxed));
    let gap = stats.longest_gap().as_secs_f64();
    println!(
        "{accepted} writes accepted, {refused} refused, {unknown} with an unknown outcome; longest time without an \
         accepted write {gap:.2} s; the same tasks run, and no acknowledged write is lost"
    );
}

/// Keeps the data directories, for the next upgrade.
fn keep_data(cluster: &NetnsCluster) -> anyhow::Result<()> {
    let kept = cargo::scratch_dir("upgrade")?;
    cluster.processes.iter().try_for_each(|process| copy_directory(&process.dir, &kept))?;
    println!("the data is in {}", kept.display());
    Ok(())
}

/// Copies a directory into another one, with its owner and rights.
fn copy_directory(from: &Path, into: &Path) -> anyhow::Result<()> {
    run_command(Command::new("cp").arg("-a").args([from, into]))
}
