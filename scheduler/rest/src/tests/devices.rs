//! Tests that agents, tasks and the cluster show their devices.

use serde_json::json;
use spec::app::devices::{Device, GPU};
use state::{Command, Placement};

use super::TestMaster;

#[tokio::test]
async fn devices_are_shown_with_the_tasks_that_have_them() {
    let master = TestMaster::new(0).await;
    let device = |kind: &str, id: &str, model: &str| Device {
        kind: kind.to_owned(),
        id: id.into(),
        model: model.to_owned(),
    };
    let mut info = super::info(1);
    info.capacity.gpus = 1;
    info.devices = vec![device(GPU, "GPU-1", "NVIDIA T4"), device("fpga", "/dev/fpga0", "")];
    master.propose(Command::RegisterAgent { id: None, info }).await;
    master.app("/a", json!({"portDefinitions": [], "devices": {"fpga": 1}})).await;
    let (app, agent) = (master.cluster.state().apps.values().next().unwrap().app.clone(), master.agent(1));
    let (id, version) = (app.id.clone(), app.version);
    let placement = Placement { app: id, version, agent, host_ports: vec![], devices: vec![1] };
    master.propose(Command::Place(vec![placement])).await;
    let task = master.cluster.state().tasks.keys().next().expect("it is placed").to_string();

    let agent = master.get("/v2/agents").await.expect(200)["agents"][0].clone();
    let gpu = json!({"kind": "gpu", "id": "GPU-1", "model": "NVIDIA T4"});
    assert_eq!(agent["devices"], json!([gpu, {"kind": "fpga", "id": "/dev/fpga0", "task": task}]));
    let path = format!("/v2/agents/{}?embed=tasks", master.agent(1));
    assert_eq!(master.get(&path).await.expect(200)["agent"]["tasks"][0]["devices"], json!(["/dev/fpga0"]));
    assert_eq!(master.get("/v1/status").await.expect(200)["gpus"], json!({"reserved": 0, "capacity": 1}));
    assert_eq!(master.get("/v1/status/a").await.expect(200)["tasks"][0]["devices"], json!(["/dev/fpga0"]));
    for (query, shown) in [("", None), ("?extensions=true", Some(json!(["/dev/fpga0"])))] {
        let tasks = master.get(&format!("/v2/tasks{query}")).await.expect(200);
        assert_eq!(tasks["tasks"][0].get("devices"), shown.as_ref());
        let app = master.get(&format!("/v2/apps/a{query}")).await.expect(200);
        assert_eq!(app["app"].get("devices").is_some(), shown.is_some());
    }
}
