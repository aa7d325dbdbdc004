//! The history of a project, whoever changes it, and the outcome of a version that the masters don't know.

use serde_json::{Value, json};

use super::TestMaster;

fn service(cmd: &str) -> Value {
    let labels = json!({"com.docker.compose.project": "shop", "com.docker.compose.service": "web"});
    json!({"id": "/shop/web", "cmd": cmd, "instances": 0, "labels": labels})
}

async fn patch(master: &TestMaster, path: &str, fields: Value) {
    master.call("PATCH", &format!("/v2/apps{path}?force=true"), fields.to_string()).await.expect(200);
}

async fn numbers(master: &TestMaster, group: &str) -> Vec<u64> {
    let list = master.get(&format!("/v1/releases{group}")).await.expect(200);
    list["releases"].as_array().unwrap().iter().map(|release| release["number"].as_u64().unwrap()).collect()
}

#[tokio::test]
async fn every_change_of_a_project_is_a_release_and_scalings_replace_each_other() {
    let master = TestMaster::new(1).await;
    master.put("/v1/release?release=first", json!({"apps": [service("one")]})).await.expect(200);
    patch(&master, "/shop/web", json!({"cmd": "one"})).await;
    assert_eq!(numbers(&master, "/shop").await, [1], "it has changed nothing");

    patch(&master, "/shop/web", json!({"cmd": "two"})).await;
    let latest = &master.get("/v1/releases/shop").await.json()["releases"][0];
    assert_eq!([&latest["current"], &latest["implicit"]], [true, true]);

    for instances in 1..30 {
        patch(&master, "/shop/web", json!({"instances": instances})).await;
    }
    assert_eq!(numbers(&master, "/shop").await, [31, 2, 1]);

    master.app("/team/web", json!({"instances": 0})).await;
    patch(&master, "/team/web", json!({"cmd": "two"})).await;
    assert!(numbers(&master, "/team").await.is_empty(), "it is no project");
}

#[tokio::test]
async fn a_cancelled_deployment_is_a_rollback_even_if_another_release_has_followed() {
    let master = TestMaster::new(1).await;
    let mut worker = service("work");
    worker["id"] = "/shop/worker".into();
    master.put("/v1/release?release=first", json!({"apps": [service("one"), worker]})).await.expect(200);
    let waiting = json!({"cmd": "two", "instances": 1, "cpus": 512});
    let made = master.call("PATCH", "/v2/apps/shop/web", waiting.to_string()).await.expect(200);
    patch(&master, "/shop/worker", json!({"cmd": "work more"})).await;

    let cancel = format!("/v2/deployments/{}", made["deploymentId"].as_str().unwrap());
    master.call("DELETE", &cancel, String::new()).await.expect(200);
    let list = master.get("/v1/releases/shop").await.expect(200);
    let [cancelled, _, waited, _] = &list["releases"].as_array().unwrap()[..] else { panic!("{list}") };
    assert_eq!((&cancelled["current"], &cancelled["changed"]), (&json!(true), &json!(["/shop/web"])));
    assert_eq!(waited["rolledBack"], true);
}

#[tokio::test]
async fn a_version_that_the_masters_do_not_know_has_not_succeeded() {
    let master = TestMaster::new(1).await;
    let made = master.put("/v2/apps/shop/web", service("one")).await.expect(201);
    let result = async |version: &str| {
        master.get(&format!("/v1/outcome/shop/web?version={version}")).await.expect(200)["result"].clone()
    };
    assert_eq!(result(made["version"].as_str().unwrap()).await, "complete");
    assert_eq!(result("2099-01-01T00:00:00.000Z").await, "unknown");
}
