//! Tests of a Docker Engine that stops answering while its containers run, answers slowly or creates no containers,
//! behind a relay of its socket.

use anyhow::ensure;
use gantry_tests::TestImage;
use harness::{Daemon, EngineRelay, ProcessCluster, RelayMode, RestClient, docker, wait_for, wait_until};
use serde_json::{Value, json};

fn app(id: &str, image: &TestImage, more: &Value) -> Value {
    let mut app = json!({"id": id, "args": ["serve"], "cpus": 0.01, "mem": 16, "portDefinitions": [],
        "taskKillGracePeriodSeconds": 1, "networks": [{"mode": "host"}],
        "container": {"type": "DOCKER", "docker": {"image": image.0}}});
    let fields = more.as_object().into_iter().flatten();
    fields.for_each(|(name, value)| app[name] = value.clone());
    app
}

/// Waits until the first agent has this many conditions, and returns them.
fn conditions(cluster: &ProcessCluster, count: usize) -> anyhow::Result<Value> {
    wait_until(&format!("{count} conditions of agent-1"), || {
        let agents = cluster.get("/v2/agents")?;
        let mut agents = agents["agents"].as_array().into_iter().flatten();
        let agent = agents.find(|agent| agent["hostname"] == "agent-1").cloned().unwrap_or_default();
        ensure!(agent["conditions"].as_array().is_some_and(|all| all.len() == count), "{agent}");
        Ok(agent["conditions"].clone())
    })
}

/// Starts two agents, of which only the first one uses Docker through a relay.
fn start_agents(cluster: &mut ProcessCluster) -> anyhow::Result<(EngineRelay, [Daemon; 2])> {
    cluster.agent_args = vec!["--usage-interval".to_owned(), "200ms".to_owned()];
    let relay = EngineRelay::start(cluster.path("relay"), docker::socket())?;
    cluster.engine = Some(relay.socket.clone());
    let first = cluster.agent("agent-1", "docker")?;
    cluster.engine = None;
    let second = cluster.agent("agent-2", "docker")?;
    cluster.wait_for_agents(2)?;
    Ok((relay, [first, second]))
}

#[test]
fn a_slow_docker_gets_containers_and_one_that_creates_none_loses_them() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "slow")?;
    let mut cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let (relay, _agents) = start_agents(&mut cluster)?;
    relay.set(RelayMode::Slow);
    cluster.create_app(&app("/slow", &image, &json!({"constraints": [["hostname", "IS", "agent-1"]]})))?;
    let slow = cluster.wait_for_tasks(1)?;
    conditions(&cluster, 0)?;

    // Some of these are placed on the first agent, which finds out after 20 s.
    relay.set(RelayMode::NoCreate);
    cluster.create_app(&app("/any", &image, &json!({"instances": 4})))?;
    let found = conditions(&cluster, 1)?;
    assert!(found.to_string().contains("Docker takes long to start containers"), "{found}");
    assert!(cluster.wait_for_tasks(5)?.is_superset(&slow), "running containers are left alone");
    let moved = cluster.tasks()?.into_iter().filter(|task| task["appId"] == "/any");
    let hosts: Vec<Value> = moved.map(|task| task["host"].clone()).collect();
    assert_eq!(hosts, vec![json!("agent-2"); 4]);
    relay.set(RelayMode::Pass);
    cluster.remove_all()
}

#[test]
fn containers_go_where_docker_answers_and_the_queue_says_why() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "relay")?;
    let mut cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let (relay, _agents) = start_agents(&mut cluster)?;
    for mode in [RelayMode::Closed, RelayMode::Silent] {
        relay.set(mode);
        let found = conditions(&cluster, 1)?;
        assert_eq!(found[0]["type"], "docker", "{mode:?}: {found}");
        cluster.create_app(&app("/any", &image, &json!({"instances": 4})))?;
        cluster.wait_for_tasks(4)?;
        let hosts: Vec<_> = cluster.tasks()?.iter().map(|task| task["host"].clone()).collect();
        assert_eq!(hosts, vec![json!("agent-2"); 4], "{mode:?}");
        let bound = json!({"constraints": [["hostname", "IS", "agent-1"]]});
        cluster.create_app(&app("/bound", &image, &bound))?;
        wait_for("the reason to be in the queue", || {
            let queue = cluster.get("/v2/queue?embed=lastUnusedOffers&embed=lastUnusedOffers.detail")?;
            Ok(queue.to_string().contains("Docker does not answer"))
        })?;
        relay.set(RelayMode::Pass);
        conditions(&cluster, 0)?;
        cluster.wait_for_tasks(5)?;
        cluster.remove_all()?;
    }
    Ok(())
}
