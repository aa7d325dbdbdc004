//! Tests of agents that are killed, stopped or frozen. Nothing new is placed on them, their tasks run on and leave the
//! name that they share, and all of it continues when they return, also under another name.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::{
    Daemon, ProcessCluster, RestClient, add_agent_args, dns_query, find_processes, programs_dir, wait_for,
    wait_until,
};
use serde_json::json;

use crate::failure_modes::observation::unique_seconds;
use crate::failure_modes::ports::agent_without_ports;

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;
const SIGCONT: i32 = 18;
const SIGSTOP: i32 = 19;

/// Waits until the leader has noticed that an agent does not answer, or that it does again.
fn wait_until_silent(cluster: &ProcessCluster, host: &str, is_silent: bool) -> anyhow::Result<()> {
    wait_until(&format!("{host} to be silent: {is_silent}"), || {
        let agents = cluster.get("/v2/agents")?;
        let mut listed = agents["agents"].as_array().into_iter().flatten();
        let agent = listed.find(|agent| agent["hostname"] == host).context("it is not listed")?;
        ensure!(agent["presence"] == "connected" && agent["silentSeconds"].is_null() != is_silent, "{agent}");
        Ok(())
    })
}

/// Returns the host names of all tasks.
fn hosts(cluster: &ProcessCluster) -> anyhow::Result<BTreeSet<String>> {
    let tasks = cluster.tasks()?;
    Ok(tasks.iter().filter_map(|task| task["host"].as_str()).map(str::to_owned).collect())
}

#[test]
fn nothing_new_is_placed_on_an_agent_that_is_away() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let _second = cluster.agent("agent-2", "process")?;
    wait_until_silent(&cluster, "agent-2", false)?;
    for signal in [SIGKILL, SIGTERM, SIGSTOP] {
        let mut first = cluster.agent("agent-1", "process")?;
        wait_until_silent(&cluster, "agent-1", false)?;
        first.signal(signal);
        wait_until_silent(&cluster, "agent-1", true)?;
        // A new app, which is then scaled and upgraded. The agent that is away is the emptiest.
        for (instances, command) in
            [(4, "exec sleep 100001"), (6, "exec sleep 100001"), (6, "exec sleep 100002")]
        {
            let app = json!({"id": "/new", "cmd": command, "cpus": 0.01, "mem": 16, "instances": instances,
                "taskKillDelaySeconds": 0, "upgradeStrategy": {"minHealthySeconds": 0}});
            cluster.request_ok("PUT", "/v2/apps/new", &app)?;
            wait_for("the deployment", || {
                Ok(cluster.get("/v2/deployments")?.as_array().is_some_and(Vec::is_empty))
            })?;
            assert_eq!(
                hosts(&cluster)?,
                ["agent-2".to_owned()].into(),
                "signal {signal}, {instances} {command}"
            );
        }
        cluster.remove_all()?;
    }
    Ok(())
}

/// The leader notices only after some seconds that an agent was stopped, and places tasks on it meanwhile.
#[test]
fn tasks_that_a_stopped_agent_has_not_received_start_on_another_one() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let mut stopped = cluster.agent("agent-1", "process")?;
    let _other = cluster.agent("agent-2", "process")?;
    cluster.wait_for_agents(2)?;
    let seconds = unique_seconds(62);
    stopped.signal(SIGSTOP);
    let began = Instant::now();
    cluster.create_app(
        &json!({"id": "/new", "cmd": format!("exec sleep {seconds}"), "cpus": 0.01, "mem": 16, "instances": 4}),
    )?;
    cluster.wait_for_tasks(4)?;
    let took = began.elapsed();
    assert!(took < Duration::from_secs(30), "{took:?}, and it is lost only after 85 s");
    assert_eq!(hosts(&cluster)?, ["agent-2".to_owned()].into());
    stopped.signal(SIGCONT);
    wait_until_silent(&cluster, "agent-1", false)?;
    wait_for("the returned agent to run none of them", || {
        Ok(find_processes(&format!("sleep {seconds}")).len() == 4)
    })?;
    assert_eq!(hosts(&cluster)?, ["agent-2".to_owned()].into());
    cluster.remove_all()
}

#[test]
fn tasks_wait_while_every_agent_is_away_and_start_when_one_returns() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let agent = cluster.agent("agent-1", "process")?;
    wait_until_silent(&cluster, "agent-1", false)?;
    drop(agent);
    wait_until_silent(&cluster, "agent-1", true)?;
    cluster.create_app(&json!({"id": "/new", "cmd": "exec sleep 100001", "cpus": 0.01, "mem": 16}))?;
    wait_for("the reason to be in the queue", || {
        let queue = cluster.get("/v2/queue?extensions=true")?;
        Ok(queue.to_string().contains("the agent does not answer"))
    })?;
    let _agent = cluster.agent("agent-1", "process")?;
    cluster.wait_for_tasks(1)?;
    cluster.remove_all()
}

/// A frozen agent is what the leader sees of a machine that has lost its network or hangs.
#[test]
fn tasks_of_a_silent_machine_leave_the_name_that_they_share_until_it_is_back() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let mut silent = agent_without_ports(&cluster, "agent-1")?;
    let _other = agent_without_ports(&cluster, "agent-2")?;
    cluster.wait_for_agents(2)?;
    let actor = programs_dir()?.join("actor").display().to_string();
    cluster.create_app(
        &json!({"id": "/web", "cmd": format!("exec {actor} serve"), "cpus": 0.01, "mem": 16, "instances": 2,
        "portDefinitions": [{"port": 0}], "constraints": [["hostname", "UNIQUE"]]}),
    )?;
    let tasks = cluster.wait_for_tasks(2)?;
    let expect_names = |count: usize| {
        wait_until(&format!("{count} tasks in the name"), || {
            let answer = dns_query::service(cluster.at.dns, "_web._tcp.marathon.mesos")?;
            ensure!(answer.addresses.len() == count, "{answer:?}");
            Ok(answer.addresses)
        })
    };
    expect_names(2)?;
    silent.signal(SIGSTOP);
    wait_until_silent(&cluster, "agent-1", true)?;
    for (verb, text) in [("agents", "silent "), ("tasks", "agent silent ")] {
        let output = cluster.clusterctl(&[verb])?.output()?;
        let output = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.contains(text), "{verb}: {output}");
    }
    let left = expect_names(1)?;
    let on_other = cluster.tasks()?.into_iter().find(|task| task["host"] == "agent-2").context("a task")?;
    assert_eq!(on_other["ports"][0], left[0].port());
    assert_eq!(cluster.running_tasks()?, tasks, "no task is replaced yet");
    silent.signal(SIGCONT);
    expect_names(2)?;
    assert_eq!(cluster.wait_for_tasks(2)?, tasks);
    cluster.remove_all()
}

#[test]
fn an_agent_may_return_with_another_name_address_ports_and_attributes() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let start = |host: &str, ip: IpAddr, first: u16, rack: &str| {
        let mut command = cluster.clusterctl(&[])?;
        add_agent_args(&mut command, "process", &cluster.path("agent-1"), ip, &[cluster.at.rpc]);
        let (ports, attributes) = (format!("{first}-{}", first + 9), format!("rack:{rack}"));
        command.args(["--hostname", host, "--ports", &ports, "--attributes", &attributes, "--no-resolver"]);
        Daemon::start(&mut command, &cluster.path("agent-1.log"))
    };
    let web = |id: &str, rack: &str| {
        json!({"id": id, "cmd": "exec sleep 100001", "cpus": 0.01, "mem": 16, "portDefinitions": [{"port": 0}],
            "constraints": [["rack", "IS", rack]]})
    };
    let (before, after) = (cluster.first_port, cluster.first_port + 10);
    let agent = start("before", Ipv4Addr::new(127, 0, 0, 1).into(), before, "r1")?;
    cluster.wait_for_agents(1)?;
    cluster.create_app(&web("/old", "r1"))?;
    let tasks = cluster.wait_for_tasks(1)?;
    let port = cluster.tasks()?[0]["ports"][0].clone();
    drop(agent);
    let address = Ipv4Addr::new(127, 0, 0, 7);
    let _agent = start("after", address.into(), after, "r2")?;
    wait_until("the task to have the new host and address", || {
        let listed = cluster.tasks()?;
        ensure!(listed[0]["host"] == "after", "{listed:?}");
        let found = dns_query::address(cluster.at.dns, "old.marathon.mesos")?;
        ensure!(found == address, "{found}");
        Ok(())
    })?;
    assert_eq!(
        cluster.get("/v2/agents")?["agents"].as_array().map(Vec::len),
        Some(1),
        "it is the same agent"
    );
    cluster.create_app(&web("/new", "r2"))?;
    assert!(cluster.wait_for_tasks(2)?.is_superset(&tasks), "the old task runs on");
    for task in cluster.tasks()? {
        let found = task["ports"][0].as_u64().unwrap_or_default();
        let is_new = task["appId"] == "/new" && (u64::from(after)..u64::from(after) + 10).contains(&found);
        assert!(is_new || task["ports"][0] == port, "{task}");
    }
    cluster.remove_all()
}
