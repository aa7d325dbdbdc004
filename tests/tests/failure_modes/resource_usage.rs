//! Tests of the measured resource usage of tasks, and of what an idle agent uses itself.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use faults::namespace::control_groups;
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

/// Returns the directory of a process's group in the hierarchy of the CPU controller.
fn cpu_group(pid: &str) -> anyhow::Result<PathBuf> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let entries: Vec<_> = text.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/")).collect();
    let v1 = entries.iter().find(|(controllers, _)| controllers.split(',').any(|name| name == "cpu"));
    let (hierarchy, group) = v1.or(entries.last()).context("no control group")?;
    Ok(["/sys/fs/cgroup", hierarchy, group].into_iter().collect())
}

#[test]
fn a_process_and_a_container_are_siblings_with_weights_in_the_ratio_of_their_cpus() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "weights")?;
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("auto")?;
    let pid_file = cluster.path("pid");
    let cmd = format!("echo $$ > {}; exec sleep 1000", pid_file.display());
    cluster.create_app(&json!({"id": "/process", "cmd": cmd, "cpus": 0.25, "mem": 32}))?;
    cluster.create_app(
        &json!({"id": "/container", "args": ["sleep"], "cpus": 0.5, "mem": 32, "taskKillGracePeriodSeconds": 1,
        "container": {"type": "DOCKER", "docker": {"image": image.0}}, "networks": [{"mode": "host"}]}),
    )?;
    cluster.wait_for_tasks(2)?;
    let process = wait_until("the group", || cpu_group(std::fs::read_to_string(&pid_file)?.trim()))?;
    let (_, id, _) = containers(&docker::socket(), &image.0)?.pop_first().context("no container")?;
    let siblings = [id.clone(), format!("docker-{id}.scope")].map(|name| process.with_file_name(name));
    let container = siblings.iter().find(|group| group.is_dir()).context("they are no siblings")?;
    let weight = |group: &PathBuf| -> anyhow::Result<u32> {
        let read = |file| std::fs::read_to_string(group.join(file));
        Ok(read("cpu.weight").or_else(|_| read("cpu.shares"))?.trim().parse()?)
    };
    assert_eq!(weight(container)?, 2 * weight(&process)?);
    cluster.remove_all()
}

#[test]
fn a_file_that_a_task_reads_again_and_again_is_not_memory_that_it_uses() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("process")?;
    // The temporary directory may be a tmpfs, whose files are in use.
    let on_disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let directory = on_disk.path().display();
    let cmd = format!(
        "cd {directory}; head -c 48M /dev/zero > f; sync f; cat f f f > /dev/null; touch read; while :; do :; done"
    );
    cluster.create_app(&json!({"id": "/reader", "cmd": cmd, "cpus": 0.1, "mem": 256}))?;
    wait_for("the file to be read", || Ok(on_disk.path().join("read").exists()))?;
    // The second measurement from now was surely made after that.
    let mut seen = Vec::new();
    wait_for("new measurements", || {
        let agent = cluster.get("/v2/agents?embed=tasks")?["agents"][0].take();
        seen.push((agent["used"].clone(), agent["tasks"][0]["used"]["memBytes"].as_u64()));
        seen.dedup();
        Ok(seen.len() > 2)
    })?;
    let used = seen.pop().and_then(|(_, bytes)| bytes).context("not measured")?;
    assert!(used < 16 << 20, "{used} bytes");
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
    wait_for("no control groups", || Ok(tasks.iter().all(|task| control_groups(task).is_empty())))?;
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

fn children(pid: u32) -> Vec<String> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let texts = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    texts.flat_map(|text| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>()).collect()
}
