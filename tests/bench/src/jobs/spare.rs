//! `cargo xtask bench spare`: backup tasks and elastic runs with real processes, on four agents of 4 cores.
//!
//! An index sleeps for about two seconds, and on the slow agent for ten times as long. So the figures do not depend on the processors
//! of the machine that runs all four.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::cargo::output_of;
use harness::{ProcessCluster, RestClient, wait_for};
use serde_json::json;

use crate::measured_programs;

const INDEXES: usize = 200;
/// The times of the indexes range from 1.6 to 2.4 s.
const WORK: &str = r#"case $PWD in */agent-4/*) factor=$SLOWDOWN;; *) factor=1;; esac
sleep $(( (16 + GANTRY_INDEX * 7 % 9) * factor ))e-1 && echo $GANTRY_INDEX > out"#;
const SLOWDOWN_MAX: f64 = 1.15;
const EXTRA_WORK_MAX: f64 = 0.05;
/// The grace period of a run without a checkpoint.
const GRACE: Duration = Duration::from_secs(3);
const DELAY_MAX: Duration = Duration::from_secs(2);

/// Runs the benchmark.
pub fn run() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.program = Some(measured_programs().join("clusterctl"));
    cluster.agent_args.extend(["--gc-disk-headroom=0", "--cpus=4"].map(str::to_owned));
    let mut programs = vec![cluster.master()?];
    for number in 1..=4 {
        cluster.use_other_ports()?;
        programs.push(cluster.agent(&format!("agent-{number}"), "process")?);
    }
    cluster.wait_for_agents(4)?;

    let (alone, _) = sweep(&cluster, "three-good", "--constraint hostname!=agent-4")?;
    sweep(&cluster, "one-slow", "-e SLOWDOWN=10")?;
    let (backed_up, _) = sweep(&cluster, "one-slow-backed-up", "-e SLOWDOWN=10 --backup-tasks")?;
    let (_, copies) = sweep(&cluster, "four-good-backed-up", "-e SLOWDOWN=1 --backup-tasks")?;
    let (ratio, extra) = (backed_up.as_secs_f64() / alone.as_secs_f64(), copies as f64 / INDEXES as f64);
    println!("with the slow machine and backup tasks: {ratio:.2} times as long as without that machine");
    println!("with equal machines: {:.1} % more tasks", extra * 100.0);

    let delay = delay_of_service(&cluster)?;
    println!(
        "a service that evicts from an elastic run, which ignores SIGTERM: running {delay:.2?} after the grace period"
    );
    ensure!(
        ratio <= SLOWDOWN_MAX && extra < EXTRA_WORK_MAX && delay <= DELAY_MAX,
        "a figure is over its limit"
    );
    Ok(())
}

/// Runs the array, and checks that each index has one result. Returns its time and the number of its backup tasks.
fn sweep(cluster: &ProcessCluster, name: &str, options: &str) -> anyhow::Result<(Duration, u64)> {
    let run = |line: &str, last: &[&str]| {
        let words = Vec::from_iter(line.split(' ').chain(last.iter().copied()));
        output_of(cluster.clusterctl(&words)?.current_dir(cluster.dir.path()))
    };
    let began = Instant::now();
    run(
        &format!("run --detach --name {name} --array 1-{INDEXES} --mem 32 --collect out {options} --"),
        &[WORK],
    )?;
    let ended: serde_json::Value = serde_json::from_str(&run(&format!("attach {name} --output json"), &[])?)?;
    let (time, copies) = (began.elapsed(), ended["array"]["backupTasks"].as_u64().unwrap_or(0));

    run(&format!("collect {name} --to {name}"), &[])?;
    ensure!(fs::read_dir(cluster.path(name))?.count() == INDEXES, "{name} has not one result for each index");
    for index in 1..=INDEXES {
        ensure!(
            fs::read_to_string(cluster.path(&format!("{name}/index-{index}/out")))?.trim()
                == index.to_string()
        );
    }
    println!("{name}: {time:.1?}, {copies} backup tasks");
    Ok((time, copies))
}

/// Returns how much later than the grace period of its victims all tasks of a new service run.
fn delay_of_service(cluster: &ProcessCluster) -> anyhow::Result<Duration> {
    let script = "trap '' TERM; while :; do sleep 1; done";
    output_of(&mut cluster.clusterctl(&[
        "run",
        "--detach",
        "--name",
        "train",
        "--instances",
        "2:16",
        "--",
        script,
    ])?)?;
    wait_for("the training", || {
        Ok(cluster.get("/v1/jobs/train/runs?extensions=true")?[0]["instances"]["running"] == 16)
    })?;
    std::thread::sleep(Duration::from_secs(1));

    let began = Instant::now();
    let web =
        json!({"id": "web", "cmd": "exec sleep 600", "cpus": 1, "mem": 32, "instances": 8, "priority": 10});
    cluster.request_ok("POST", "/v2/apps", &web)?;
    while cluster.get("/v2/apps/web")?["app"]["tasksRunning"] != 8 {
        ensure!(began.elapsed() < Duration::from_secs(60), "the service does not start");
        std::thread::sleep(Duration::from_millis(20));
    }
    began.elapsed().checked_sub(GRACE).context("the victims have not had their grace period")
}
