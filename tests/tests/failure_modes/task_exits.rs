//! Tests of how tasks end: by themselves, out of memory, killed from outside, or in spite of ignoring
//! SIGTERM; and of what is reported.

use std::time::{Duration, Instant};

use gantry_tests::TestImage;
use harness::{ProcessCluster, RestClient, find_processes, programs_dir, wait_for};
use serde_json::{Value, json};

use crate::failure_modes::observation::{kill, unique_seconds};

fn in_docker(id: &str, image: &TestImage, args: &[&str]) -> Value {
    json!({"id": id, "args": args, "cpus": 0.01, "mem": 32, "taskKillGracePeriodSeconds": 1,
        "backoffSeconds": 3600, "maxLaunchDelaySeconds": 3600,
        "container": {"type": "DOCKER", "docker": {"image": image.0}}, "networks": [{"mode": "host"}]})
}

fn as_process(id: &str, cmd: &str) -> Value {
    json!({"id": id, "cmd": cmd, "cpus": 0.01, "mem": 32, "taskKillGracePeriodSeconds": 1,
        "backoffSeconds": 3600, "maxLaunchDelaySeconds": 3600})
}

#[test]
fn failed_tasks_have_a_reason() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "endings")?;
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("auto")?;
    let actor = programs_dir()?.join("actor").display().to_string();
    let child = unique_seconds(21);
    let apps = [
        (as_process("/p/oom", &format!("exec {actor} hog")), "emory"),
        (as_process("/p/oom-child", &format!("{actor} hog; exit 1")), "emory"),
        (as_process("/p/code", "exit 7"), "status 7"),
        (as_process("/p/signal", "kill -SEGV $$"), "signal 11"),
        (as_process("/p/missing", "no-such-program-here"), "status 127"),
        // The shell ends, and its child process must end with it.
        (as_process("/p/forked", &format!("(trap '' HUP; sleep {child}) & exit 5")), "status 5"),
        (in_docker("/d/oom", &image, &["hog"]), "emory"),
        (in_docker("/d/code", &image, &["exit", "7"]), "7"),
    ];
    for (app, _) in &apps {
        cluster.create_app(app)?;
    }
    for (app, text) in &apps {
        let id = app["id"].as_str().unwrap_or_default();
        let failure = cluster.wait_for_failure(id)?;
        let message = failure["message"].as_str().unwrap_or_default();
        assert!(message.contains(text), "{id}: {failure}");
        assert_eq!(failure["state"], "TASK_FAILED", "{id}");
    }
    wait_for("the child process to end", || Ok(find_processes(&format!("sleep {child}")).is_empty()))?;
    cluster.remove_all()
}

#[test]
fn a_task_that_survives_a_kill_for_memory_is_not_said_to_end_by_it() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let _agent = cluster.agent_with("agent-1", "process", &["--no-resolver", "--usage-interval", "300ms"])?;
    cluster.wait_for_agents(1)?;
    let (actor, go) = (programs_dir()?.join("actor").display().to_string(), cluster.path("go"));
    let command = format!("{actor} hog; until [ -e {} ]; do sleep 0.1; done; exit 7", go.display());
    cluster.create_app(&as_process("/survives", &command))?;
    wait_for("the kill to be counted while the task runs", || {
        let status = cluster.get("/v1/status/survives")?;
        let reason = status["tasks"][0]["reason"].as_str().unwrap_or_default();
        Ok(status["memoryKills"] == 1 && reason.contains("ran out of memory"))
    })?;
    // So long after the kill the task has survived it.
    std::thread::sleep(Duration::from_secs(11));
    std::fs::write(&go, "")?;
    assert_eq!(cluster.wait_for_failure("/survives")?["message"], "Command exited with status 7");
    cluster.remove_all()
}

#[test]
fn killed_tasks_and_shims_are_replaced_and_ignored_sigterm_ends_in_sigkill() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "deaf")?;
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("auto")?;
    let (main, grandchild) = (unique_seconds(31), unique_seconds(32));
    let command = format!("(setsid sleep {grandchild} &) ; exec sleep {main}");
    let mut app = as_process("/family", &command);
    (app["backoffSeconds"], app["maxLaunchDelaySeconds"]) = (json!(0), json!(1));
    cluster.create_app(&app)?;
    for victim in ["task", "shim"] {
        let before = cluster.wait_for_tasks(1)?;
        wait_for("the processes of the task", || {
            Ok([&main, &grandchild].iter().all(|name| find_processes(&format!("sleep {name}")).len() == 1))
        })?;
        let old: Vec<i32> = find_processes(&format!("sleep {grandchild}"))
            .into_iter()
            .chain(find_processes(&format!("sleep {main}")))
            .collect();
        match victim {
            "task" => find_processes(&format!("sleep {main}")).into_iter().for_each(kill),
            _ => shims(&cluster)?.into_iter().for_each(kill),
        }
        wait_for("another task", || Ok(cluster.running_tasks()?.iter().any(|task| !before.contains(task))))?;
        wait_for("the processes of the old task to end", || {
            Ok(old.iter().all(|pid| !std::path::Path::new(&format!("/proc/{pid}")).exists()))
        })?;
        wait_for(&format!("the processes of one new task after killing the {victim}"), || {
            Ok([&main, &grandchild].iter().all(|name| find_processes(&format!("sleep {name}")).len() == 1))
        })?;
    }
    cluster.remove_all()?;

    cluster.create_app(&as_process("/deaf", &format!("trap '' TERM; while true; do sleep {main}; done")))?;
    cluster.create_app(&in_docker("/deaf-container", &image, &["ignore-term", "sleep"]))?;
    cluster.wait_for_tasks(2)?;
    let start = Instant::now();
    cluster.remove_all()?;
    let elapsed = start.elapsed();
    assert!(elapsed > Duration::from_millis(900) && elapsed < Duration::from_secs(6), "{elapsed:?}");
    wait_for("the child processes to end", || Ok(find_processes(&format!("sleep {main}")).is_empty()))
}

/// Returns the process ids of the shims of this cluster's tasks.
fn shims(cluster: &ProcessCluster) -> anyhow::Result<Vec<i32>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(cluster.path("agent-1/process"))? {
        let started: Value = serde_json::from_slice(&std::fs::read(entry?.path().join("started.json"))?)?;
        found.extend(started["shim"]["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()));
    }
    Ok(found)
}
