//! Tests of an app with a persistent volume: who may resize it, and what people read when its machine dies.

use std::time::Duration;

use base::ids::TaskId;
use serde_json::json;
use spec::wire::{AgentInfo, TaskState};
use state::Command;
use state::agent_condition::AgentCondition;

use super::TestMaster;

impl TestMaster {
    /// Starts a leader with two agents, of which the first runs `/g/db` with a persistent volume.
    pub(super) async fn with_database() -> (Self, TaskId) {
        let mut master = Self::new(2).await;
        let agent = master.agent(1);
        let mut info = AgentInfo::clone(&master.cluster.state().agents[&agent].info);
        info.capacity.disk_mib = 100;
        master.propose(Command::RegisterAgent { id: Some(agent), info }).await;
        let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
        master.app("/g/db", json!({"role": "g", "container": {"type": "MESOS", "volumes": [volume]}})).await;
        let task = master.task("/g/db", 1, TaskState::Running).await;
        (master, task)
    }
}

#[tokio::test]
async fn only_clients_with_extensions_resize_a_database() {
    let (master, _) = TestMaster::with_database().await;
    let mut document = master.get("/v2/apps/g/db").await.expect(200)["app"].take();
    document = json!({"id": "/g/db", "cmd": "sleep 1000", "role": "g", "mem": 256, "container": document["container"]});
    for (path, body) in
        [("/v2/apps/g/db", json!({"mem": 256})), ("/v2/groups/g", json!({"apps": [document]}))]
    {
        let refused = master.put(path, body).await;
        refused.expect(422);
        assert!(refused.text.contains("may not change resource requirements"), "{}", refused.text);
    }
    master.post("/v1/plan", document).await.expect(200);
    let refused = master.put("/v2/apps/g/db?extensions=true", json!({"mem": 9000})).await;
    refused.expect(422);
    assert!(refused.text.contains("needs another 8872 MiB of memory on agent node-1"), "{}", refused.text);
    master.put("/v2/apps/g/db?extensions=true", json!({"mem": 256})).await.expect(200);
    assert_eq!(master.cluster.state().agents[&master.agent(1)].reserved.mem_mib, 256);
    master.settle().await;
    master.put("/v2/apps/g/db", json!({"instances": 0})).await.expect(200);
}

#[tokio::test]
async fn a_dead_machine_comes_before_the_failed_pull_that_stopped_a_release() {
    let (master, _) = TestMaster::with_database().await;
    master.put("/v2/apps/g/db", json!({"cmd": "sleep 2000"})).await.expect(200);
    let (app, agent) = ("/g/db".parse().unwrap(), master.agent(1));
    let version = master.cluster.state().app(&app).unwrap().app.version;
    let message = "cannot pull image db:2".to_owned();
    master.propose(Command::FailRelease { app, version, agent: agent.clone(), message }).await;
    let assert_first = async |expected: &str| {
        let status = master.get("/v1/status/g/db").await.expect(200);
        assert!(status["waits"][0]["reason"].as_str().unwrap().contains(expected), "{status}");
        let list = master.get("/ui/apps?group=/g").await.text;
        assert!(list.contains(expected), "{list}");
    };
    let first_problem = async || {
        let status = master.get("/v1/status").await.expect(200);
        let mut problems = status["problems"].as_array().unwrap().iter();
        problems.find(|problem| problem["name"] == "/g/db").unwrap()["reason"].as_str().unwrap().to_owned()
    };
    assert_first("cannot pull image").await;
    let silent = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    master.cluster.set_agent_conditions([(agent.clone(), silent.into())].into());
    assert_first("node-1, which is not responding").await;
    assert!(first_problem().await.contains("node-1 is not responding"), "{}", first_problem().await);
    master.propose(Command::MarkAgentLost { id: agent }).await;
    assert_first("node-1 is lost").await;
    assert!(first_problem().await.contains("node-1 is lost"), "{}", first_problem().await);
    let queue = master.get("/v2/queue?extensions=true").await.expect(200);
    assert!(queue["queue"][0]["reason"].as_str().unwrap().contains("node-1 is lost"), "{queue}");
}
