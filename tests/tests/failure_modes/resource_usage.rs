//! Tests of the measured resource usage of tasks, and of what an idle agent uses itself.

use std::time::Duration;

use anyhow::ensure;
use gantry_tests::{TestImage, containers};
use harness::{ProcessCluster, RestClient, docker, programs_dir, wait_for, wait_until};
use serde_json::{Value, json};

use crate::failure_modes::observation::unique_seconds;

#[test]
fn the_usage_of_busy_tasks_is_measured() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "busy")?;
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("auto")?;
    let actor = programs_dir()?.join("actor").display().to_string();
    cluster.create_app(
        &json!({"id": "/process", "cmd": format!("exec {actor} burn"), "cpus": 0.1, "mem": 64}),
    )?;
    cluster.create_app(
        &json!({"id": "/container", "args": ["burn"], "cpus": 0.1, "mem": 64, "taskKillGracePeriodSeconds": 1,
        "container": {"type": "DOCKER", "docker": {"image": image.0}}, "networks": [{"mode": "host"}]}),
    )?;
    cluster.wait_for_tasks(2)?;
    wait_for("plausible measurements", || {
        let agents = cluster.get("/v2/agents?embed=tasks")?;
        let tasks = agents["agents"][0]["tasks"].as_array().cloned().unwrap_or_default();
        for task in &tasks {
            let (cpus, mem) = (task["used"]["cpus"].as_f64(), task["used"]["memBytes"].as_u64());
            let plausible = cpus.is_some_and(|cpus| cpus > 0.05 && cpus < 1.2)
                && mem.is_some_and(|bytes| bytes > 0 && bytes < 64 * 1024 * 1024);
            anyhow::ensure!(plausible, "{task}");
        }
        Ok(tasks.len() == 2)
    })?;
    cluster.remove_all()
}

fn cpu_millis(pid: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let (_, rest) = stat.rsplit_once(") ").unwrap_or_default();
    let ticks = rest.split(' ').skip(11).take(2).filter_map(|field| field.parse::<u64>().ok());
    ticks.sum::<u64>() * 10
}

/// Maximum CPU usage of an agent with twenty idle tasks, in thousandths of a core. Even an unoptimized build
/// uses only a tenth of it.
const IDLE_MAX: u64 = 30;

#[test]
fn an_agent_with_idle_tasks_uses_little_and_leaves_nothing() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "quiet")?;
    let cluster = ProcessCluster::new()?;
    let [_master, agent] = cluster.start("auto")?;
    let sleep = unique_seconds(61);
    cluster.create_app(&json!({"id": "/process", "cmd": format!("exec sleep {sleep}"), "cpus": 0.01, "mem": 16, "instances": 10}))?;
    cluster.create_app(
        &json!({"id": "/container", "args": ["sleep"], "cpus": 0.01, "mem": 16, "instances": 10,
        "taskKillGracePeriodSeconds": 1,
        "container": {"type": "DOCKER", "docker": {"image": image.0}}, "networks": [{"mode": "host"}]}),
    )?;
    let tasks = cluster.wait_for_tasks(20)?;
    std::thread::sleep(Duration::from_secs(2));
    let before = cpu_millis(agent.pid());
    std::thread::sleep(Duration::from_secs(10));
    let used = (cpu_millis(agent.pid()) - before) / 10;
    assert!(used <= IDLE_MAX, "{used} thousandths of a core");
    cluster.remove_all()?;
    wait_for("no containers", || Ok(containers(&docker::socket(), &image.0)?.is_empty()))?;
    wait_for("no checkpoints", || Ok(std::fs::read_dir(cluster.path("agent-1/tasks"))?.count() == 0))?;
    wait_for("no control groups", || Ok(groups(&tasks).is_empty()))?;
    wait_until("the agent to have no child process but the standby process, not even zombies", || {
        let record: Value = serde_json::from_slice(&std::fs::read(cluster.path("agent-1/resolver.json"))?)?;
        let (standby, children) = (record["process"]["pid"].to_string(), children(agent.pid()));
        ensure!(children == [standby.as_str()], "{children:?}, and {standby} is the standby process");
        Ok(())
    })?;
    let mounts = std::fs::read_to_string("/proc/mounts")?;
    assert!(!mounts.contains(&cluster.dir.path().display().to_string()), "{mounts}");
    Ok(())
}

fn groups(tasks: &std::collections::BTreeSet<String>) -> Vec<String> {
    let roots = [
        "/sys/fs/cgroup/memory/gantry",
        "/sys/fs/cgroup/cpu/gantry",
        "/sys/fs/cgroup/freezer/gantry",
        "/sys/fs/cgroup/gantry",
    ];
    let entries = roots.iter().filter_map(|root| std::fs::read_dir(root).ok()).flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| tasks.contains(name)).collect()
}

fn children(pid: u32) -> Vec<String> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let texts = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    texts.flat_map(|text| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>()).collect()
}
