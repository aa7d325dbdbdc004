//! Tests of documents that are too large for one change, and of larger data that an earlier program has stored.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use base::ids::{AppId, DeploymentId};
use planner::control::{ControlLoop, ControlSettings, NextAction};
use serde_json::{Value, json};
use spec::app::{App, StoredApp};
use spec::limits::{APPS_PER_CHANGE_MAX, ID_SEGMENTS_MAX};
use spec::validation::features::Features;
use state::{Command, Deploy, Expect, Outcome, PutApp, State};
use uuid::Uuid;

use super::TestMaster;
use crate::limits::{DEPLOYMENT_STEPS_MAX, HTTP_HEAD_BYTES_MAX, HTTP_PARAMETERS_MAX, REPEATED_APPS_MAX};

/// Stores apps with one change and without validation. Their deployment never completes, because there is no
/// agent.
async fn store(master: &TestMaster, ids: impl Iterator<Item = String>) {
    let app = spec::app::create(&json!({"id": "/a", "cmd": "true"}), &Features::default()).unwrap();
    let put = ids.map(|id| PutApp {
        app: StoredApp(Arc::new(App {
            id: AppId::parse(&id).unwrap(),
            port_definitions: None,
            ..app.clone()
        })),
        expect: Expect::Absent,
    });
    let deploy = Deploy { put: put.collect(), ..Deploy::new(DeploymentId(Uuid::new_v4())) };
    assert!(matches!(master.propose(Command::Deploy(deploy)).await, Outcome::Deployed { .. }));
}

#[tokio::test]
async fn groups_are_shown_however_deep_the_ids_of_an_older_release_are() {
    let master = TestMaster::new(0).await;
    let ids =
        [ID_SEGMENTS_MAX, ID_SEGMENTS_MAX + 1, 2_000, 100_000].map(|segments| "/s".repeat(segments) + "x");
    store(&master, ids.iter().cloned()).await;
    // Parsers that stop at a depth of 128, such as this one, can read the response.
    let mut group = master.get("/v2/groups").await.expect(200);
    let mut found = Vec::new();
    while !group.is_null() {
        let apps = group["apps"].as_array().unwrap();
        found.extend(apps.iter().map(|app| app["id"].as_str().unwrap().to_owned()));
        group = group["groups"].get_mut(0).map_or(Value::Null, Value::take);
    }
    assert_eq!(found.len(), ids.len());
    assert!(ids.iter().all(|id| found.contains(id)));
    let inside = format!("/v2/groups{}", "/s".repeat(1_990));
    let inside = master.get(&inside).await.expect(200);
    assert_eq!((inside["apps"].as_array().map(Vec::len), &inside["groups"]), (Some(2), &json!([])));
}

#[tokio::test]
async fn the_number_of_apps_in_one_change_is_limited() {
    let master = TestMaster::new(0).await;
    let apps =
        |count| (0..count).map(|n| json!({"id": format!("/a{n}"), "cmd": "true"})).collect::<Vec<Value>>();
    let refused = master.put("/v2/apps", apps(APPS_PER_CHANGE_MAX + 1).into()).await.expect(422);
    assert!(refused["message"].as_str().unwrap().contains(&APPS_PER_CHANGE_MAX.to_string()), "{refused}");
    master.put("/v2/apps", apps(APPS_PER_CHANGE_MAX).into()).await.expect(200);
    assert_eq!(master.cluster.state().apps.len(), APPS_PER_CHANGE_MAX);
}

/// Each element copies the whole definition of the app, so a small request could keep a master busy for minutes.
#[tokio::test]
async fn one_request_does_not_change_the_same_app_very_often() {
    let master = TestMaster::new(0).await;
    let elements = |count| Value::from(vec![json!({"id": "/a", "cmd": "true"}); count]);
    let refused = master.put("/v2/apps", elements(REPEATED_APPS_MAX + 2)).await.expect(422);
    assert!(refused["message"].as_str().unwrap().contains(&REPEATED_APPS_MAX.to_string()), "{refused}");
    master.put("/v2/apps", elements(REPEATED_APPS_MAX + 1)).await.expect(200);
}

/// The query is in memory until the body has arrived, and 64 KiB can be 32,000 parameters.
#[tokio::test]
async fn a_query_of_very_many_parameters_is_refused() {
    let master = TestMaster::new(0).await;
    let path = |count: usize| format!("/v2/apps?{}", vec!["a"; count].join("&"));
    master.get(&path(HTTP_PARAMETERS_MAX)).await.expect(200);
    master.get(&path(HTTP_PARAMETERS_MAX + 1)).await.expect(400);
}

#[tokio::test]
async fn headers_are_refused_at_their_stated_limit() {
    let master = TestMaster::new(0).await;
    for (bytes, status) in [(HTTP_HEAD_BYTES_MAX - 100, 200), (HTTP_HEAD_BYTES_MAX, 431)] {
        let request =
            Request::get("/v2/apps").header("host", "127.0.0.1:8080").header("x-long", "x".repeat(bytes));
        master.send(request.body(Body::empty()).unwrap()).await.expect(status);
    }
}

#[tokio::test]
async fn a_name_that_a_path_cannot_hold_is_refused() {
    let master = TestMaster::new(0).await;
    master.post("/v1/ca", Value::Null).await.expect(200);
    for name in [".", ".."] {
        master.post(&format!("/v1/tokens?role=view&name={name}"), Value::Null).await.expect(422);
    }
    for name in ["shop/", "shop%2F"] {
        master.call("PUT", &format!("/v1/secrets/{name}"), "value").await.expect(422);
    }
    assert!(master.cluster.state().access.secrets.is_empty());
}

#[tokio::test]
async fn a_long_id_is_not_repeated_in_each_error_of_its_document() {
    let master = TestMaster::new(0).await;
    let document = json!({"id": "x".repeat(200_000), "cmd": "true", "ports": vec!["x"; 900]});
    let refused = master.put("/v1/apply?name=a", json!([document])).await.expect(422);
    assert!(refused["details"].as_array().unwrap().len() > 900, "{:.200}", refused.to_string());
    assert!(refused.to_string().len() < 1_000_000, "{}", refused.to_string().len());
}

/// A search for each app among all changes of the deployment would take minutes.
#[tokio::test]
async fn apps_are_listed_while_one_deployment_changes_very_many() {
    let master = TestMaster::new(0).await;
    store(&master, (0..20_000).map(|n| format!("/a{n}"))).await;
    let deployment = master.cluster.state().deployments.keys().next().unwrap().to_string();
    let listed = master.get("/v2/apps").await.expect(200);
    let apps = listed["apps"].as_array().unwrap();
    assert!(apps.len() == 20_000 && apps.iter().all(|app| app["deployments"] == json!([{"id": deployment}])));
    let running = master.get("/v2/deployments").await.expect(200);
    assert_eq!(running[0]["currentActions"].as_array().unwrap().len(), 20_000);
}

/// Changes of existing apps are not limited, so there can be as many deployments as apps.
#[tokio::test]
async fn a_deployment_of_each_of_ten_thousand_apps_is_listed_and_survives_a_snapshot() {
    const APPS: usize = 10_000;
    let master = TestMaster::new(0).await;
    store(&master, (0..APPS).map(|n| format!("/a{n}"))).await;
    for n in 0..APPS {
        let restart = vec![AppId::parse(&format!("/a{n}")).unwrap()];
        let deploy = Deploy { restart, force: true, ..Deploy::new(DeploymentId(Uuid::new_v4())) };
        assert!(matches!(master.propose(Command::Deploy(deploy)).await, Outcome::Deployed { .. }));
    }
    let state = master.cluster.state();
    assert_eq!(state.deployments.len(), APPS);
    let running = master.get("/v2/deployments").await.expect(200);
    assert_eq!(running.as_array().map(Vec::len), Some(APPS));
    let chunks: Vec<_> = state.snapshot().collect();
    assert!(State::restore(&chunks).unwrap() == *state);
    // The control loop examines what has changed, not every deployment.
    let mut control = ControlLoop::new(&state, ControlSettings::default());
    let decided = control.decide(&state, state.now, 1);
    assert!(matches!(decided, NextAction::Wait(_)), "there is no agent: {decided:?}");
}

/// `\w` stands for all letters of Unicode. Compiling it for each app would take minutes.
#[tokio::test]
async fn a_pattern_is_compiled_once_for_all_apps_that_have_it() {
    let master = TestMaster::new(0).await;
    let app =
        |n| json!({"id": format!("/a{n}"), "cmd": "true", "constraints": [["rack", "LIKE", r"\w{1,18}"]]});
    master.put("/v2/apps", (0..3_000).map(app).collect()).await.expect(200);
}

#[tokio::test]
async fn the_patterns_of_one_request_are_limited() {
    let master = TestMaster::new(0).await;
    let app = |n| json!({"id": format!("/a{n}"), "cmd": "true", "constraints": [["rack", "LIKE", format!("a{{{}}}", 9_000 + n)]]});
    let refused = master.put("/v2/apps", (0..3_000).map(app).collect()).await.expect(422);
    assert!(refused["message"].as_str().unwrap().contains("regular expressions"), "{refused}");
    // A single pattern is accepted, and so is a change that does not touch the patterns.
    master.post("/v2/apps", app(0)).await.expect(201);
    master.put("/v2/apps/a0?force=true", json!({"instances": 2})).await.expect(200);
}

/// Each step sends the plan of the whole change to the event streams.
#[tokio::test]
async fn the_number_of_steps_of_a_deployment_is_limited() {
    let master = TestMaster::new(0).await;
    let app = |n| json!({"id": format!("/a{n}"), "cmd": "true", "instances": 0, "dependencies": [format!("/a{}", n + 1)]});
    let chain = |count| (0..count).map(app).collect::<Value>();
    let refused = master.put("/v2/apps", chain(DEPLOYMENT_STEPS_MAX)).await.expect(422);
    assert!(refused["message"].as_str().unwrap().contains(&DEPLOYMENT_STEPS_MAX.to_string()), "{refused}");
    // The first step starts all apps.
    master.put("/v2/apps", chain(DEPLOYMENT_STEPS_MAX - 1)).await.expect(200);
    // Changes of single apps can build a longer chain. The change that removes its dependencies cannot be
    // reverted, because that would take too many steps.
    for n in DEPLOYMENT_STEPS_MAX - 1..DEPLOYMENT_STEPS_MAX + 2 {
        master.post("/v2/apps", app(n)).await.expect(201);
    }
    let free = |n| json!({"id": format!("/a{n}"), "cmd": "true", "instances": 1});
    let freed = (0..DEPLOYMENT_STEPS_MAX + 2).map(free).collect::<Value>();
    let freed = master.put("/v2/apps?partialUpdate=false", freed).await.expect(200);
    let deployment = format!("/v2/deployments/{}", freed["deploymentId"].as_str().unwrap());
    master.delete(&deployment).await.expect(422);
    assert_eq!(master.delete(&format!("{deployment}?force=true")).await.status, 202);
}
