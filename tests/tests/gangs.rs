//! Runs with roles on a master and two agents as processes. Two runs start at once, again and again, and each needs 60 % of the
//! cluster: one must run, and then the other. And the instances of a job find their persistent volumes again, and end by
//! themselves when they have no master for too long.

use std::time::Instant;

use anyhow::{Context, ensure};
use harness::{Daemon, ProcessCluster, RestClient, find_processes, wait_for, wait_until};
use serde_json::{Value, json};

/// Number of pairs of runs.
const ROUNDS: usize = 100;
/// Instances of each run. Each needs 2 CPUs, and an agent has 5.
const INSTANCES: usize = 3;

/// Starts a master, and two agents with 5 CPUs each.
fn start_programs(cluster: &ProcessCluster) -> anyhow::Result<[Daemon; 3]> {
    let agent = |name: &str| cluster.agent_with(name, "process", &["--no-resolver", "--cpus", "5"]);
    let programs = [cluster.master()?, agent("agent-1")?, agent("agent-2")?];
    cluster.wait_for_agents(2)?;
    Ok(programs)
}

/// Starts a run of a job, and returns its path.
fn start(cluster: &ProcessCluster, job: &str) -> anyhow::Result<String> {
    let runs = format!("/v1/jobs/{job}/runs");
    let started = cluster.request_ok("POST", &runs, &Value::Null)?;
    Ok(format!("{runs}/{}?extensions=true", started["id"].as_str().context("a run has an id")?))
}

/// Waits until a run has ended, and returns it.
fn wait_for_end(cluster: &ProcessCluster, run: &str) -> anyhow::Result<Value> {
    wait_until("the end of a run", || {
        let run = cluster.get(run)?;
        ensure!(run["completedAt"].is_string(), "{run}");
        Ok(run)
    })
}

/// Waits until a run has succeeded. Returns when its first instance has started, and when the first one has ended.
fn wait_for_success(cluster: &ProcessCluster, run: &str) -> anyhow::Result<(String, String)> {
    let ended = wait_for_end(cluster, run)?;
    ensure!(ended["status"] == "SUCCESS" && ended["attempts"] == INSTANCES, "{ended}");
    let first = |key: &str| {
        let tasks = ended["tasks"].as_array().into_iter().flatten();
        let times = tasks.filter_map(|task| task[key].as_str());
        times.min().map(str::to_owned).with_context(|| format!("no {key} in {ended}"))
    };
    Ok((first("startedAt")?, first("completedAt")?))
}

#[test]
fn two_runs_that_do_not_fit_together_never_hold_a_part_of_the_cluster_each() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _programs = start_programs(&cluster)?;
    for id in ["one", "other"] {
        let run = json!({"cpus": 2, "mem": 32, "disk": 0, "cmd": "exec sleep 0.05"});
        let job = json!({"id": id, "run": run, "roles": [{"name": "worker", "instances": INSTANCES}]});
        cluster.request_ok("POST", "/v1/jobs", &job)?;
    }
    for round in 0..ROUNDS {
        let runs = [start(&cluster, "one")?, start(&cluster, "other")?];
        let (one, other) = (wait_for_success(&cluster, &runs[0])?, wait_for_success(&cluster, &runs[1])?);
        let is_in_turn = one.0 >= other.1 || other.0 >= one.1;
        ensure!(is_in_turn, "round {round}: start and end of the first instances: {one:?}, {other:?}");
    }
    Ok(())
}

#[test]
fn each_instance_of_a_job_finds_its_files_in_the_next_run_until_they_are_wiped() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _programs = start_programs(&cluster)?;
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 1}});
    let job = |cmd: &str| {
        let run = json!({"cpus": 2, "mem": 32, "disk": 0, "cmd": cmd, "volumes": [volume]});
        json!({"id": "keep", "run": run, "roles": [{"name": "worker", "instances": INSTANCES}]})
    };
    cluster.request_ok("POST", "/v1/jobs", &job("echo $GANTRY_INDEX > data/index"))?;
    wait_for_success(&cluster, &start(&cluster, "keep")?)?;

    // While the disks with the data are not mounted, no instance starts with empty volumes.
    let rename = |from: &str, to: &str| {
        let mut agents = ["agent-1", "agent-2"].into_iter().map(|name| cluster.path(name));
        agents.try_for_each(|dir| std::fs::rename(dir.join(from), dir.join(to)))
    };
    rename("volumes", "away")?;
    let ended = wait_for_end(&cluster, &start(&cluster, "keep")?)?;
    ensure!(ended["status"] == "FAILED", "it has run without its data: {ended}");
    rename("away", "volumes")?;

    cluster.request_ok("PUT", "/v1/jobs/keep", &job("grep -x $GANTRY_INDEX data/index"))?;
    let mut last = String::new();
    for _ in 0..5 {
        last = start(&cluster, "keep")?;
        wait_for_success(&cluster, &last)?;
    }
    let tasks = cluster.get(&last)?["tasks"].as_array().cloned().unwrap_or_default();
    let ids: Vec<&Value> = tasks.iter().map(|task| &task["id"]).collect();
    cluster.request_ok("POST", "/v2/tasks/delete?wipe=true", &json!({ "ids": ids }))?;
    let ended = wait_for_end(&cluster, &start(&cluster, "keep")?)?;
    ensure!(ended["status"] == "FAILED", "there are still files: {ended}");
    Ok(())
}

/// The machine of such instances may be cut off, and after some time the masters give the indexes to other instances. Here the
/// only master is away.
#[test]
fn instances_without_a_master_end_in_time_and_start_again_when_it_is_back() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let mut master = cluster.master()?;
    let _agent = cluster.agent_with("agent-1", "process", &["--no-resolver", "--cpus", "6"])?;
    cluster.wait_for_agents(1)?;
    let sleep = format!("sleep 100000.{}", std::process::id());
    let restart = json!({"policy": "ON_FAILURE", "attempts": 0, "stopAfterSeconds": 30});
    let run = json!({"cpus": 2, "mem": 32, "disk": 0, "cmd": format!("exec {sleep}"), "restart": restart});
    let job = json!({"id": "sleep", "run": run, "roles": [{"name": "worker", "instances": INSTANCES}]});
    cluster.request_ok("POST", "/v1/jobs", &job)?;
    let run = start(&cluster, "sleep")?;
    let wait_for_instances =
        |count: usize| wait_for(&format!("{count} instances"), || Ok(find_processes(&sleep).len() == count));
    wait_for_instances(INSTANCES)?;
    master.kill()?;
    let killed_at = Instant::now();
    wait_for_instances(0)?;
    // The last message that the master has answered may be some seconds old. Masters wait for 63 s.
    let seconds = killed_at.elapsed().as_secs();
    ensure!((20..60).contains(&seconds), "they have ended after {seconds} s");
    let _master = cluster.master()?;
    wait_for_instances(INSTANCES)?;
    let run = cluster.get(&run)?;
    ensure!(run["status"] == "ACTIVE", "that is no failure: {run}");
    Ok(())
}
