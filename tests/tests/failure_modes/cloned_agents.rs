//! Agents whose data directory was copied or moved.

use std::process::Command;

use anyhow::{Context, ensure};
use harness::cargo::run_command;
use harness::{Daemon, ProcessCluster, RestClient, wait_for, wait_until};
use serde_json::json;

use crate::failure_modes::observation::unique_seconds;

const ORIGINAL: &str = "agent-1";
const COPY: &str = "agent-2";

fn output(cluster: &ProcessCluster, args: &[&str]) -> anyhow::Result<String> {
    Ok(String::from_utf8(cluster.clusterctl(args)?.output()?.stdout)?)
}

/// Returns the ids of all agents by their host names.
fn agent_ids(cluster: &ProcessCluster) -> anyhow::Result<Vec<(String, String)>> {
    let list = cluster.get("/v2/agents")?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let agents = list["agents"].as_array().context("no agents")?;
    let mut ids: Vec<_> = agents.iter().map(|agent| (text(&agent["hostname"]), text(&agent["id"]))).collect();
    ids.sort();
    Ok(ids)
}

fn copy_directory(cluster: &ProcessCluster) -> anyhow::Result<()> {
    run_command(Command::new("cp").arg("-a").args([cluster.path(ORIGINAL), cluster.path(COPY)]))
}

/// Starts the agent of the copy, which has to end by itself.
fn start_copy_in_vain(cluster: &ProcessCluster) -> anyhow::Result<()> {
    let mut copy = cluster.agent(COPY, "process")?;
    wait_for("the copy to end", || Ok(copy.ended().is_some()))?;
    ensure!(cluster.log(COPY).contains("is a copy of that of the agent"), "{}", cluster.log(COPY));
    Ok(())
}

/// Returns the command with this ending that `status` advises.
fn advice(cluster: &ProcessCluster, ending: &str) -> anyhow::Result<String> {
    wait_until("the advice", || {
        let status = output(cluster, &["status"])?.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(status.contains("agent-2 (127.0.0.1) has a copy"), "{status}");
        status.split('`').find(|part| part.ends_with(ending)).map(str::to_owned).context(status)
    })
}

fn paste(command: &str) -> anyhow::Result<()> {
    run_command(Command::new("sh").args(["-c", command]))
}

fn restart_original(cluster: &ProcessCluster, more: &[&str]) -> anyhow::Result<Daemon> {
    let registrations = || cluster.log(ORIGINAL).matches("registered with the leader").count();
    let before = registrations();
    let agent = cluster.agent_with(ORIGINAL, "process", &[&["--no-resolver"], more].concat())?;
    wait_for("the original to register", || Ok(registrations() > before))?;
    Ok(agent)
}

#[test]
fn a_copy_never_takes_the_place_of_its_original_and_joins_as_a_new_agent_when_told() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    let [mut master, mut original] = cluster.start("process")?;
    let sleep = format!("sleep {}", unique_seconds(1));
    cluster.create_app(&json!({"id": "/db", "cmd": format!("exec {sleep}"), "cpus": 0.01, "mem": 16,
        "taskKillDelaySeconds": 0, "upgradeStrategy": {"minHealthySeconds": 0}}))?;
    cluster.wait_until_running("/db", 1)?;
    let (ids, processes) = (agent_ids(&cluster)?, harness::find_processes(&sleep));

    // The copy comes first, to a leader that has heard of neither.
    original.stop()?;
    copy_directory(&cluster)?;
    master.kill()?;
    let _master = cluster.master()?;
    start_copy_in_vain(&cluster)?;
    let command = advice(&cluster, "identity.new")?;

    // On a real clone the path is the same, so the command may be pasted on the original.
    paste(&command.replace(COPY, ORIGINAL))?;
    let _original = restart_original(&cluster, &[])?;
    assert_eq!(agent_ids(&cluster)?, ids);

    paste(&command)?;
    cluster.use_other_ports()?;
    let _copy = cluster.agent(COPY, "process")?;
    cluster.wait_for_agents(2)?;
    assert_eq!(agent_ids(&cluster)?[0], ids[0]);
    wait_for("the problem to end", || Ok(!output(&cluster, &["status"])?.contains("has a copy")))?;
    assert_eq!(harness::find_processes(&sleep), processes);
    cluster.remove_all()
}

#[test]
fn an_agent_keeps_its_id_with_a_new_name_and_when_told_that_its_directory_was_moved() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let [_master, mut original] = cluster.start("process")?;
    let (_, id) = agent_ids(&cluster)?.remove(0);
    let identity = cluster.path(ORIGINAL).join("identity.json");
    wait_for("the id on disk", || Ok(std::fs::read_to_string(&identity)?.contains(&id)))?;
    original.stop()?;
    let mut renamed = restart_original(&cluster, &["--hostname", "renamed"])?;
    assert_eq!(agent_ids(&cluster)?, [("renamed".to_owned(), id.clone())]);
    renamed.stop()?;

    copy_directory(&cluster)?;
    start_copy_in_vain(&cluster)?;
    paste(&advice(&cluster, "identity.keep")?)?;
    let _moved = cluster.agent(COPY, "process")?;
    wait_for("the moved agent", || Ok(agent_ids(&cluster)? == [(COPY.to_owned(), id.clone())]))?;
    wait_for("the problem to end", || Ok(!output(&cluster, &["status"])?.contains("has a copy")))
}
