//! `cargo xtask crash-loops`: apps whose tasks fail again and again, and write to a small disk each time, run beside good
//! apps on one agent. The tasks of the good apps must not notice, and further apps can be deployed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::cargo::{Profile, run_command};
use harness::{Daemon, stop, wait_until};
use serde_json::{Value, json};

use crate::cluster::netns_cluster::{DNS, Role};
use crate::cluster::{prepare_cluster, rest, start_processes, verify};
use crate::load::http_load::HttpLoad;
use crate::machines::namespace::{self, APP_GROUP};

/// What each task of a crash loop writes to its sandbox.
const WRITTEN_BYTES: u32 = 2_000_000;
/// Number of clients that use one of the good apps.
const CLIENTS: usize = 4;
/// Longest time by which the run may be longer than asked for, until each of the bad apps has failed.
const FAILURES_LATE_MAX: Duration = Duration::from_secs(300);
/// Time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// Options of `cargo xtask crash-loops`.
#[derive(Clone, Debug, clap::Args)]
pub struct CrashLoopsArgs {
    /// Duration in minutes.
    #[arg(long, default_value_t = 10.0)]
    pub minutes: f64,
    /// Number of apps that fail, and of good ones.
    #[arg(long, default_value_t = 100)]
    pub apps: u32,
    /// Size of the agent's disk in MiB.
    #[arg(long, default_value_t = 300)]
    pub disk: u32,
}

/// Runs the command. Fails if a good app has noticed anything.
pub fn run(options: &CrashLoopsArgs) -> anyhow::Result<ExitCode> {
    namespace::run_command(&["clusterctl", "hello"], Profile::Dev, |programs, scratch| {
        let server = format!("exec {}", programs.join("hello").display());
        run_crash_loops(options, programs, scratch, &server)
    })
}

/// Runs the apps on a new cluster inside the fault namespace. `server` is a shell command that serves HTTP on `$PORT`.
pub fn run_crash_loops(
    options: &CrashLoopsArgs,
    programs: &Path,
    scratch: &Path,
    server: &str,
) -> anyhow::Result<()> {
    let mut cluster = prepare_cluster(programs, scratch, 1, 1)?;
    let agent = *cluster.nodes(Role::Agent).first().context("an agent")?;
    mount_disk(&cluster.process(agent).dir.clone(), options.disk)?;
    start_processes(&mut cluster)?;
    let master = *cluster.http_addresses().first().context("a master")?;
    let dns = SocketAddr::new(master.ip(), DNS);

    let good = |number| {
        json!({"id": format!("/{APP_GROUP}/good/app-{number}"), "cmd": server, "cpus": 0.01, "mem": 16,
            "portDefinitions": [{"port": 0}],
            "healthChecks": [{"protocol": "HTTP", "path": "/health", "intervalSeconds": 5}]})
    };
    let failing = |number| {
        let command = format!(
            "head -c {WRITTEN_BYTES} /dev/zero > $MESOS_SANDBOX/data; echo cannot reach db >&2; exit 1"
        );
        json!({"id": format!("/{APP_GROUP}/bad/app-{number}"), "cmd": command, "cpus": 0.01, "mem": 16})
    };
    put(master, (0..options.apps).map(good).collect())?;
    let good_tasks = || verify::steady_tasks(master, &format!("/{APP_GROUP}/good/*"));
    let before = wait_until("the good apps", || {
        verify::check_all_running(master)?;
        let tasks = good_tasks()?;
        ensure!(tasks.len() == options.apps as usize, "{} tasks run", tasks.len());
        Ok(tasks)
    })?;
    let unhealthy_before = failed_checks(master)?;
    println!("{} good apps run; {} others begin to fail", before.len(), options.apps);

    let load = HttpLoad::start(&[dns], &format!("_app-0-good-{APP_GROUP}._tcp.marathon.mesos"), CLIENTS);
    let failures = FailureLog::start(&cluster.program, master, scratch)?;
    put(master, (0..options.apps).map(failing).collect())?;
    let (began, mut next_progress) = (Instant::now(), PROGRESS_INTERVAL);
    let duration = Duration::from_secs_f64(options.minutes * 60.0);
    // On a busy machine it takes longer until each has failed.
    while began.elapsed() < duration || failures.count()? < options.apps as usize {
        cluster.check()?;
        ensure!(!stop::requested(), "interrupted");
        ensure!(
            began.elapsed() < duration + FAILURES_LATE_MAX,
            "only {} tasks have failed",
            failures.count()?
        );
        if began.elapsed() > next_progress {
            println!("{:6.1} s: {} tasks have failed", began.elapsed().as_secs_f64(), failures.count()?);
            next_progress += PROGRESS_INTERVAL;
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    let (failed, deployed) = (failures.count()?, Instant::now());
    put(master, vec![json!({"id": format!("/{APP_GROUP}/later"), "cmd": server, "cpus": 0.01, "mem": 16})])?;
    wait_until("an app that is deployed later", || {
        let tasks = verify::steady_tasks(master, &format!("/{APP_GROUP}/later"))?;
        ensure!(tasks.len() == 1, "it does not run yet");
        Ok(())
    })?;
    let took = deployed.elapsed().as_secs_f64();
    cluster.check()?;
    let (load, after) = (load.stop(), good_tasks()?);
    println!(
        "{failed} tasks have failed; another app ran after {took:.1} s; {} requests to a good app, {} failed, the \
         longest took {:.2} s",
        load.succeeded + load.failed,
        load.failed,
        load.longest.as_secs_f64()
    );
    ensure!(after == before, "good tasks were restarted: before {before:?}, now {after:?}");
    ensure!(load.failed == 0, "requests to a good app failed:\n{}", load.failures.join("\n"));
    let unhealthy = failed_checks(master)?;
    ensure!(unhealthy == unhealthy_before, "health checks of good apps failed: {unhealthy:?}");
    Ok(())
}

/// Returns the time of the last failed health check of each good task that had one. Some may fail while all apps start.
fn failed_checks(master: SocketAddr) -> anyhow::Result<BTreeMap<String, String>> {
    let listed = rest::get(master, "/v2/tasks")?;
    let good = format!("/{APP_GROUP}/good/");
    let is_good = |task: &&Value| task["appId"].as_str().is_some_and(|app| app.starts_with(&good));
    let failed = |task: &Value| {
        let at = task["healthCheckResults"][0]["lastFailure"].as_str()?;
        Some((task["id"].as_str()?.to_owned(), at.to_owned()))
    };
    Ok(rest::list(&listed, "tasks")?.iter().filter(is_good).filter_map(failed).collect())
}

/// Mounts a small file system in memory, which exists only in the fault namespace.
fn mount_disk(dir: &Path, mebibytes: u32) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)?;
    let options = format!("size={mebibytes}m,mode=755");
    run_command(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "gantry-crash-loops"]).arg(dir))
}

/// Creates apps in one change.
fn put(master: SocketAddr, apps: Vec<Value>) -> anyhow::Result<()> {
    rest::change(master, "PUT", "/v2/apps?partialUpdate=false", &Value::Array(apps))
}

/// Records the status events of tasks, to count those that have failed.
struct FailureLog {
    path: PathBuf,
    _events: Daemon,
}

impl FailureLog {
    fn start(clusterctl: &Path, master: SocketAddr, scratch: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new(clusterctl);
        command.args(["--master", &format!("http://{master}"), "--output", "json", "events"]);
        command.args(["--type", "status_update_event"]).process_group(0);
        let path = scratch.join("events.log");
        Ok(Self { _events: Daemon::start(&mut command, &path)?, path })
    }

    fn count(&self) -> anyhow::Result<usize> {
        Ok(std::fs::read_to_string(&self.path)?.matches("\"TASK_FAILED\"").count())
    }
}
