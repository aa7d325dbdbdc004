//! Kills the agent (`kill -9`) in every phase of a task. No task may be lost, started twice or left over, and
//! each end is reported once. If the agent does not come back, tasks with `stopAfterSeconds` end all the same.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use gantry_tests::TestImage;
use harness::{Daemon, ProcessCluster, RestClient, docker, wait_for};
use serde_json::{Value, json};

use crate::failure_modes::observation::{events, record_events, task_of, unique_seconds};

/// Time from a change to the kill, so that it hits the creation, start, run or end of tasks.
const DELAYS_MILLIS: [u64; 9] = [0, 4, 8, 15, 30, 60, 100, 160, 250];
const TASKS_PER_STEP: usize = 3;

/// A kind of task: its app definition, and a function that finds the processes or containers that really run.
struct TaskSetup<'a> {
    runtime: &'static str,
    /// Without a kill delay, so that the agent is killed while tasks end.
    app: Value,
    /// Returns each as (task id, process id or container id).
    find: &'a dyn Fn() -> anyhow::Result<BTreeSet<(String, String)>>,
}

#[test]
fn processes_survive_kills_of_their_agent() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let sleep = unique_seconds(1);
    // The task takes a while to end, so that the agent can be killed in that phase.
    let cmd = format!("trap 'sleep 0.1; exit 0' TERM; while true; do sleep {sleep} & wait $!; done");
    let kind = TaskSetup {
        runtime: "process",
        app: json!({"id": "/steady", "cmd": cmd, "cpus": 0.01, "mem": 16, "taskKillDelaySeconds": 0}),
        find: &|| {
            let pids = harness::find_processes(&format!("sleep {sleep}"));
            Ok(pids.into_iter().map(|pid| (task_of(pid), pid.to_string())).collect())
        },
    };
    run(&cluster, &kind)?;
    let remaining: Vec<_> = std::fs::read_dir(cluster.path("agent-1/process"))?.collect();
    assert!(remaining.is_empty(), "{remaining:?}");
    Ok(())
}

#[test]
fn containers_survive_kills_of_their_agent() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "killed")?;
    let cluster = ProcessCluster::new()?;
    let kind = TaskSetup {
        runtime: "docker",
        app: json!({"id": "/steady", "args": ["serve"], "cpus": 0.01, "mem": 16, "taskKillGracePeriodSeconds": 1,
            "taskKillDelaySeconds": 0, "networks": [{"mode": "host"}],
            "container": {"type": "DOCKER", "docker": {"image": image.0}}}),
        find: &|| {
            let containers = gantry_tests::containers(&docker::socket(), &image.0)?.into_iter();
            let running = containers.filter(|(_, _, state)| state == "running");
            Ok(running.map(|(task, id, _)| (task, id)).collect())
        },
    };
    run(&cluster, &kind)?;
    assert_eq!(gantry_tests::containers(&docker::socket(), &image.0)?, BTreeSet::new());
    Ok(())
}

/// Other instances get the indexes when the master takes these instances for ended, 37 s after its last contact with the agent.
#[test]
fn instances_end_in_time_after_a_kill_of_their_agent_that_nothing_starts_again() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "alone")?;
    let cluster = ProcessCluster::new()?;
    let [_master, agent] = cluster.start("auto")?;
    let sleep = format!("sleep {}", unique_seconds(2));
    let restart = json!({"policy": "ON_FAILURE", "attempts": 0, "stopAfterSeconds": 30});
    let run = json!({"cpus": 0.01, "mem": 32, "disk": 0, "cmd": format!("exec {sleep}"), "restart": restart});
    let container = json!({"name": "container", "args": ["sleep"], "docker": {"image": image.0}});
    let job = json!({"id": "alone", "run": run, "roles": [{"name": "command"}, container]});
    cluster.request_ok("POST", "/v1/jobs", &job)?;
    let run = cluster.request_ok("POST", "/v1/jobs/alone/runs", &Value::Null)?;
    let run = format!("/v1/jobs/alone/runs/{}", run["id"].as_str().context("a run has an id")?);
    let wait_for_instances = |commands: usize, containers: usize| {
        wait_for(&format!("{commands} commands and {containers} containers"), || {
            let found = gantry_tests::containers(&docker::socket(), &image.0)?;
            let running = found.iter().filter(|(_, _, state)| state == "running").count();
            Ok((harness::find_processes(&sleep).len(), running) == (commands, containers))
        })
    };
    wait_for_instances(1, 1)?;
    // This kills it.
    drop(agent);
    let killed_at = Instant::now();
    wait_for_instances(0, 0)?;
    let seconds = killed_at.elapsed().as_secs();
    ensure!((20..50).contains(&seconds), "they have ended after {seconds} s");
    let _agent = cluster.agent("agent-1", "auto")?;
    wait_for_instances(1, 1)?;
    let run = cluster.get(&run)?;
    ensure!(run["status"] == "ACTIVE", "that is no failure: {run}");
    Ok(())
}

fn run(cluster: &ProcessCluster, kind: &TaskSetup<'_>) -> anyhow::Result<()> {
    let _master = cluster.master()?;
    let _events = record_events(cluster)?;
    let mut agent = cluster.agent("agent-1", kind.runtime)?;
    cluster.wait_for_agents(1)?;
    let mut app = kind.app.clone();
    app["instances"] = json!(TASKS_PER_STEP);
    cluster.create_app(&app)?;
    let mut tasks = cluster.wait_for_tasks(TASKS_PER_STEP)?;
    for delay in DELAYS_MILLIS {
        scale(cluster, 2 * TASKS_PER_STEP)?;
        agent = restart(cluster, kind, agent, delay)?;
        let more = cluster.wait_for_tasks(2 * TASKS_PER_STEP)?;
        assert!(more.is_superset(&tasks), "killed after {delay} ms: a task was lost");
        wait_for_real_tasks(cluster, kind, &mut agent, 2 * TASKS_PER_STEP)?;
        scale(cluster, TASKS_PER_STEP)?;
        agent = restart(cluster, kind, agent, delay)?;
        tasks = cluster.wait_for_tasks(TASKS_PER_STEP)?;
        assert!(tasks.is_subset(&more), "killed after {delay} ms: a task was restarted without need");
        wait_for_real_tasks(cluster, kind, &mut agent, TASKS_PER_STEP)?;
    }
    let mut agent = endings(cluster, kind, agent)?;
    cluster.remove_all()?;
    wait_for_real_tasks(cluster, kind, &mut agent, 0)?;
    check_reported_once(cluster)?;
    wait_for("the checkpoints to be removed", || {
        Ok(std::fs::read_dir(cluster.path("agent-1/tasks"))?.count() == 0)
    })
}

/// Waits until the master lists `wanted` running tasks, each of which really runs once, and no others do.
fn wait_for_real_tasks(
    cluster: &ProcessCluster,
    kind: &TaskSetup<'_>,
    agent: &mut Daemon,
    wanted: usize,
) -> anyhow::Result<()> {
    agent.wait_until(&format!("{wanted} real tasks"), || {
        let (listed, real) = (cluster.running_tasks()?, (kind.find)()?);
        let count = |task: &str| real.iter().filter(|(of, _)| of == task).count();
        let missing: Vec<_> = listed.iter().filter(|task| count(task) == 0).collect();
        let surplus: Vec<_> =
            real.iter().filter(|(task, _)| !listed.contains(task) || count(task) > 1).collect();
        ensure!(
            listed.len() == wanted && missing.is_empty() && surplus.is_empty(),
            "the master lists {listed:?}; of these do not run: {missing:?}; \
             run more than once or are not listed: {surplus:?}"
        );
        Ok(())
    })
}

/// Runs tasks that end while no agent runs, or just before the agent is killed.
fn endings(cluster: &ProcessCluster, kind: &TaskSetup<'_>, mut agent: Daemon) -> anyhow::Result<Daemon> {
    let mut app = kind.app.clone();
    app["id"] = json!("/brief");
    app["instances"] = json!(TASKS_PER_STEP);
    app["backoffSeconds"] = json!(1);
    app["maxLaunchDelaySeconds"] = json!(1);
    match kind.runtime {
        "process" => app["cmd"] = json!("sleep 0.3; exit 7"),
        _ => app["args"] = json!(["exit", "7"]),
    }
    cluster.create_app(&app)?;
    for delay in DELAYS_MILLIS {
        agent = restart(cluster, kind, agent, 3 * delay)?;
        std::thread::sleep(Duration::from_millis(600));
    }
    wait_for("some failed tasks", || {
        let has_failed =
            |(task, state): &&(String, String)| task.starts_with("brief") && state == "TASK_FAILED";
        Ok(events(cluster).iter().filter(has_failed).count() > 5)
    })?;
    for (task, state) in events(cluster).iter().filter(|(task, _)| task.starts_with("brief")) {
        assert!(!["TASK_GONE", "TASK_LOST", "TASK_DROPPED"].contains(&state.as_str()), "{task} {state}");
    }
    cluster.request_ok("DELETE", "/v2/apps/brief?force=true", &Value::Null)?;
    Ok(agent)
}

const END_STATES: [&str; 7] =
    ["TASK_FINISHED", "TASK_FAILED", "TASK_KILLED", "TASK_GONE", "TASK_LOST", "TASK_DROPPED", "TASK_ERROR"];

/// Checks that the last event of every task is its end, and that it has no other end. The stream may be a little behind the
/// list of tasks.
fn check_reported_once(cluster: &ProcessCluster) -> anyhow::Result<()> {
    let by_task = || {
        let mut by_task: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (task, state) in events(cluster) {
            by_task.entry(task).or_default().push(state);
        }
        by_task
    };
    let is_end = |state: &String| END_STATES.contains(&state.as_str());
    wait_for("the event of each end", || {
        Ok(by_task().values().all(|states| states.last().is_some_and(is_end)))
    })?;
    for (task, states) in by_task() {
        assert_eq!(states.iter().filter(|state| is_end(state)).count(), 1, "{task}: {states:?}");
    }
    Ok(())
}

fn scale(cluster: &ProcessCluster, instances: usize) -> anyhow::Result<()> {
    cluster.request_ok("PUT", "/v2/apps/steady?force=true", &json!({"instances": instances})).map(drop)
}

fn restart(
    cluster: &ProcessCluster,
    kind: &TaskSetup<'_>,
    agent: Daemon,
    delay: u64,
) -> anyhow::Result<Daemon> {
    std::thread::sleep(Duration::from_millis(delay));
    drop(agent);
    cluster.agent("agent-1", kind.runtime)
}
