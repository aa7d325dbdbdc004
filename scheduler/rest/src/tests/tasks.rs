//! Tests of killing and listing tasks.

use base::ids::TaskId;
use serde_json::{Value, json};
use spec::limits::ID_BYTES_MAX;
use spec::wire::{AgentInfo, TaskState};
use state::{Command, Goal, Placement};

use super::TestMaster;

async fn two_running_tasks() -> (TestMaster, TaskId, TaskId) {
    let mut master = TestMaster::new(2).await;
    master.app("/a", json!({"instances": 2})).await;
    let first = master.task("/a", 1, TaskState::Running).await;
    let second = master.task("/a", 2, TaskState::Running).await;
    (master, first, second)
}

fn task_ids(body: &Value) -> Vec<String> {
    let tasks = body["tasks"].as_array().unwrap().iter();
    tasks.map(|task| task["id"].as_str().unwrap().to_owned()).collect()
}

async fn states(master: &TestMaster) -> Vec<String> {
    let tasks = master.get("/v2/tasks").await.expect(200);
    let tasks = tasks["tasks"].as_array().unwrap().iter();
    tasks.map(|task| task["state"].as_str().unwrap().to_owned()).collect()
}

async fn instances(master: &TestMaster) -> Value {
    master.get("/v2/apps/a").await.expect(200)["app"]["instances"].clone()
}

#[tokio::test]
async fn deleting_a_task_kills_it_and_keeps_the_instance() {
    let (master, first, _) = two_running_tasks().await;
    let body = master.delete(&format!("/v2/apps/a/tasks/{first}")).await.expect(200);
    assert_eq!(body["task"]["id"], first.to_string());
    assert_eq!(master.cluster.state().tasks[&first].condition, state::Condition::Killing);
    assert_eq!(instances(&master).await, 2);
    assert_eq!(master.get("/v2/deployments").await.expect(200), json!([]));
}

#[tokio::test]
async fn deleting_a_task_with_scale_lowers_instances() {
    let (master, first, second) = two_running_tasks().await;
    let answer = master.delete(&format!("/v2/apps/a/tasks/{first}?scale=true")).await;
    assert_eq!(answer.expect(200)["deploymentId"], answer.header("marathon-deployment-id"));
    assert_eq!(instances(&master).await, 1);
    let state = master.cluster.state();
    assert_eq!(state.deployments.values().next().unwrap().kill[..], [first]);
    assert!(state.tasks.contains_key(&second));
}

#[tokio::test]
async fn a_task_of_another_app_is_not_found() {
    let (master, first, _) = two_running_tasks().await;
    master.app("/b", json!({})).await;
    master.delete(&format!("/v2/apps/b/tasks/{first}")).await.expect(404);
    master.delete(&format!("/v2/apps/none/tasks/{first}")).await.expect(404);
}

#[tokio::test]
async fn the_tasks_of_an_app_are_deleted_by_host() {
    let (master, first, second) = two_running_tasks().await;
    let body = master.delete("/v2/apps/a/tasks?host=node-2").await.expect(200);
    assert_eq!(task_ids(&body), [second.to_string()]);
    let body = master.delete("/v2/apps/a/tasks?host=nowhere").await.expect(200);
    assert_eq!(body, json!({"tasks": []}));
    let mut all = [first.to_string(), second.to_string()];
    all.sort();
    let body = master.delete("/v2/apps/a/tasks?host=*").await.expect(200);
    assert_eq!(task_ids(&body), all);
    let body = master.delete("/v2/apps/a/tasks").await.expect(200);
    assert_eq!(task_ids(&body), all);
}

/// The ids of these tasks fill about five entries of the log.
#[tokio::test]
async fn all_tasks_of_an_app_are_deleted_however_many_there_are() {
    const TASKS: usize = 10_000;
    let master = TestMaster::new(1).await;
    let path = format!("/{}", "x".repeat(ID_BYTES_MAX - 1));
    master.app(&path, json!({"instances": TASKS, "cpus": 0, "mem": 0, "portDefinitions": []})).await;
    let (app, agent) = (path.parse().unwrap(), master.agent(1));
    let version = master.cluster.state().app(&app).unwrap().app.version;
    let placement = Placement { app, version, agent, host_ports: Vec::new(), devices: Vec::new() };
    master.propose(Command::Place(vec![placement; TASKS])).await;
    let killed = master.delete(&format!("/v2/apps{path}/tasks")).await.expect(200);
    assert_eq!(killed["tasks"].as_array().map(Vec::len), Some(TASKS));
    assert!(master.cluster.state().tasks.values().all(|task| task.goal != Goal::Running));
}

#[tokio::test]
async fn tasks_of_several_apps_are_deleted_by_id() {
    let (mut master, first, second) = two_running_tasks().await;
    master.app("/b", json!({"instances": 3})).await;
    let other = master.task("/b", 1, TaskState::Running).await;
    let unknown = "b.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1";
    let ids = json!({"ids": [first.to_string(), unknown]});
    let body = master.post("/v2/tasks/delete", ids).await.expect(200);
    assert_eq!(task_ids(&body), [first.to_string()]);
    // With `scale` there is one deployment, and a task that is named twice or already being killed is not counted again.
    let ids = json!({"ids": [second.to_string(), other.to_string(), other.to_string()]});
    master.post("/v2/tasks/delete?scale=true", ids).await.expect(200);
    assert_eq!(instances(&master).await, 1);
    assert_eq!(master.get("/v2/apps/b").await.expect(200)["app"]["instances"], 2);
    let unknown = "none.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1";
    let body = master.post("/v2/tasks/delete?scale=true", json!({"ids": [unknown]})).await.expect(404);
    assert_eq!(body["message"], "Path '/none' does not exist");
}

#[tokio::test]
async fn an_app_without_instances_is_not_scaled_down() {
    let master = TestMaster::new(1).await;
    master.app("/a", json!({"instances": 0})).await;
    let ids = json!({"ids": ["a.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1"]});
    assert_eq!(master.post("/v2/tasks/delete", ids.clone()).await.expect(200), json!({"tasks": []}));
    for refused in [
        master.post("/v2/tasks/delete?scale=true", ids).await,
        master.delete("/v2/apps/a/tasks?scale=true").await,
    ] {
        assert_eq!(refused.expect(404)["message"], "Path '/a' does not exist");
    }
    assert!(master.cluster.state().deployments.is_empty());
}

#[tokio::test]
async fn deleting_a_task_with_wipe_decommissions_the_instance() {
    let (master, first, _) = two_running_tasks().await;
    master.delete(&format!("/v2/apps/a/tasks/{first}?wipe=true")).await.expect(200);
    assert_eq!(master.cluster.state().tasks[&first].goal, state::Goal::Decommissioned);
}

#[tokio::test]
async fn volumes_are_shown_with_their_task_and_deleted_with_wipe() {
    let mut master = TestMaster::new(1).await;
    let agent = master.agent(1);
    let mut info = AgentInfo::clone(&master.cluster.state().agents[&agent].info);
    info.capacity.disk_mib = 100;
    master.propose(Command::RegisterAgent { id: Some(agent), info }).await;
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let container = json!({"type": "MESOS", "volumes": [volume]});
    master.app("/g/db", json!({"role": "g", "container": container})).await;
    let task = master.task("/g/db", 1, TaskState::Running).await;
    let shown = master.get("/v2/apps/g/db/tasks").await.expect(200);
    let uuid = task.instance.uuid.to_string();
    let id = format!("g_db#data#{uuid}");
    let volume = json!({"runSpecId": "/g/db", "containerPath": "data", "uuid": uuid, "persistenceId": id});
    assert_eq!(shown["tasks"][0]["localVolumes"], json!([volume]));
    master.delete("/v2/apps/g/db/tasks").await.expect(200);
    master.report(&task, TaskState::Killed).await;
    let status = master.get("/v1/status/g/db").await.expect(200);
    let volumes = ["state", "host", "containerPaths", "size"].map(|field| &status["volumes"][0][field]);
    assert_eq!(volumes, [&json!("idle"), &json!("node-1"), &json!(["data"]), &json!(10)]);
    let ids = json!({"ids": [task.to_string()]});
    master.post("/v2/tasks/delete", ids.clone()).await.expect(200);
    assert_eq!(master.cluster.state().volumes.len(), 1);
    master.post("/v2/tasks/delete?wipe=true", ids).await.expect(200);
    assert!(master.cluster.state().volumes.is_empty());
}

#[tokio::test]
async fn tasks_are_listed_by_status() {
    let (mut master, first, _) = two_running_tasks().await;
    master.app("/b", json!({})).await;
    let staging = master.task("/b", 1, TaskState::Staging).await;
    assert_eq!(states(&master).await, ["TASK_RUNNING", "TASK_RUNNING", "TASK_STAGING"]);
    let list = |query: &'static str| {
        let master = &master;
        async move { task_ids(&master.get(&format!("/v2/tasks{query}")).await.expect(200)) }
    };
    assert_eq!(list("?status=staging").await, [staging.to_string()]);
    assert_eq!(list("?status[]=Running&status=nonsense").await.len(), 2);
    assert_eq!(list("?status=nonsense").await.len(), 3);
    let of_app = master.get("/v2/apps/a/tasks").await.expect(200);
    assert!(task_ids(&of_app).contains(&first.to_string()));
    assert_eq!(of_app["tasks"][0]["servicePorts"], json!([]));
}

#[tokio::test]
async fn a_short_id_stands_for_a_task_also_after_it_has_failed() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({})).await;
    let task = master.task("/a", 1, TaskState::Running).await;
    let short = task.instance.uuid.to_string()[..8].to_owned();
    let path = format!("/v1/tasks/{short}");
    assert_eq!(master.get(&path).await.expect(200), json!({"tasks": [task]}));
    master.report(&task, TaskState::Failed).await;
    assert_eq!(master.get(&path).await.expect(200), json!({"tasks": [task]}));
    assert_eq!(master.get("/v1/tasks/zz").await.expect(200), json!({"tasks": []}));
}
