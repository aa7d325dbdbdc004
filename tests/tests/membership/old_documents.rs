//! Test of a log with documents that are refused now: the cluster must start and serve them, and they can be
//! removed over REST.

use std::net::SocketAddr;

use base::ids::AppId;
use gantry_tests::in_process::{TestMasters, request, store_apps};
use scheduler::master::MasterStart;
use serde_json::{Value, json};
use spec::app::App;
use spec::limits::{DEPENDENCIES_MAX, ID_SEGMENTS_MAX};
use spec::validation::features::Features;

/// Returns an app as an older release may have stored it: `id` and `dependencies` are not validated.
fn stored(id: &str, dependencies: Vec<String>) -> App {
    let document = json!({"id": "/a", "cmd": "true", "instances": 0});
    let app = spec::app::create(&document, &Features::default()).unwrap();
    App { id: AppId::parse(id).unwrap(), dependencies, port_definitions: None, ..app }
}

async fn json(address: SocketAddr, method: &'static str, target: &str) -> Value {
    let response = request(address, method, target).await;
    assert_eq!(response.status, 200, "{method} {target}: {:.500}", response.body);
    serde_json::from_str(&response.body).expect("JSON that serde_json can parse")
}

/// Returns the apps of a group and of all groups below it.
fn apps_in(group: &Value) -> Vec<&str> {
    let own = group["apps"].as_array().unwrap().iter().map(|app| app["id"].as_str().unwrap());
    own.chain(group["groups"].as_array().unwrap().iter().flat_map(apps_in)).collect()
}

#[tokio::test]
async fn a_log_with_documents_that_are_refused_now_is_served_and_cleaned_up() {
    let deep = "/s".repeat(2_000);
    let small: Vec<String> = (0..11_000).map(|number| format!("/small/{number}")).collect();
    let dependencies: Vec<String> = (0..50_000).map(|number| format!("/d{number}")).collect();
    assert!(2_000 > ID_SEGMENTS_MAX && dependencies.len() > DEPENDENCIES_MAX);
    let mut apps: Vec<App> = small.iter().map(|id| stored(id, Vec::new())).collect();
    apps.push(stored("/waits", dependencies));

    let mut masters = TestMasters::of(1);
    masters.start(0, tempfile::tempdir().unwrap(), MasterStart::Bootstrap).await;
    masters.leader().await;
    store_apps(masters[0].cluster(), [stored(&deep, Vec::new())]).await;
    store_apps(masters[0].cluster(), apps).await;
    let dir = masters.crash(0);
    masters.start(0, dir, MasterStart::Existing).await;
    masters.leader().await;

    let http = masters[0].cluster().options.http;
    assert_eq!(json(http, "GET", "/v2/apps").await["apps"].as_array().unwrap().len(), 11_002);
    let groups = json(http, "GET", "/v2/groups").await;
    let listed = apps_in(&groups);
    assert!(listed.len() == 11_002 && listed.contains(&&*deep));
    json(http, "DELETE", &format!("/v2/apps{deep}")).await;
    json(http, "DELETE", "/v2/apps/waits").await;
    json(http, "DELETE", "/v2/groups/small").await;
    assert!(masters[0].cluster().state().apps.is_empty());
    masters.stop().await;
}
