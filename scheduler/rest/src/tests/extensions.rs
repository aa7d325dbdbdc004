//! Tests that fields which Marathon does not have are shown only with `extensions=true`.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use spec::wire::TaskState;
use state::agent_condition::AgentCondition;

use super::TestMaster;
use super::events::stream;

fn document(id: &str) -> Value {
    json!({"id": id, "cmd": "sleep 1000", "instances": 2, "taskKillDelaySeconds": 3,
        "unreachableStrategy": {"stopAfterSeconds": 60}, "upgradeStrategy": {"canary": 1, "minHealthySeconds": 7}})
}

#[tokio::test]
async fn definitions_have_extensions_only_if_the_request_asks() {
    let mut master = TestMaster::new(1).await;
    let posted = master.post("/v2/apps", document("/a")).await.expect(201);
    assert_eq!(posted["upgradeStrategy"], json!({"maximumOverCapacity": 1, "minimumHealthCapacity": 1}));
    master.settle().await;
    master.task("/a", 1, TaskState::Running).await;
    let version = posted["version"].as_str().unwrap();
    for path in [
        "/v2/apps",
        "/v2/apps/a",
        "/v2/apps/*",
        &format!("/v2/apps/a/versions/{version}"),
        "/v2/groups",
        "/v2/groups//apps",
        "/v2/queue",
    ] {
        for (query, shown) in [("", false), ("?extensions=false", false), ("?extensions=true", true)] {
            let answer = master.get(&format!("{path}{query}")).await;
            answer.expect(200);
            for field in ["taskKillDelaySeconds", "canary", "minHealthySeconds", "stopAfterSeconds"] {
                assert_eq!(answer.text.contains(field), shown, "{path}{query}: {}", answer.text);
            }
        }
    }
    let posted = master.post("/v2/apps?extensions=true", document("/b")).await.expect(201);
    assert_eq!(
        (&posted["taskKillDelaySeconds"], &posted["upgradeStrategy"]["canary"]),
        (&json!(3), &json!(1))
    );
}

/// Returns an app with extensions at the top and inside of Marathon's fields.
fn database() -> Value {
    json!({"id": "/shop/db", "instances": 0, "mem": 64, "container": {"docker": {"image": "redis"}}, "portDefinitions": [{"port": 0}],
        "sharedVolumes": [{"name": "data", "target": "/data"}], "routes": [{"host": "db.example.com"}], "priority": 3,
        "upgradeStrategy": {"minHealthySeconds": 7}, "backupExclude": ["data"],
        "fetch": [{"uri": "https://example.com/a", "sha256": "ab".repeat(32)}],
        "healthChecks": [{"protocol": "COMMAND", "command": {"argv": ["redis-cli", "ping"]}}]})
}

/// Returns the current definition of [`database`], without what differs between versions.
async fn definition(master: &TestMaster, query: &str) -> Value {
    let version = master.get("/v2/apps/shop/db").await.expect(200)["app"]["version"].clone();
    let path = format!("/v2/apps/shop/db/versions/{}{query}", version.as_str().unwrap());
    let mut app = master.get(&path).await.expect(200);
    app.as_object_mut().unwrap().retain(|name, _| !name.starts_with("version"));
    app
}

#[tokio::test]
async fn a_definition_that_is_read_and_written_back_keeps_the_extensions() {
    let master = TestMaster::new(0).await;
    master.post("/v2/apps", database()).await.expect(201);
    let mut expected = definition(&master, "?extensions=true").await;

    type Edit = fn(Value) -> Value;
    let writes: [(&str, Edit); 5] = [
        ("/v2/groups/shop?force=true", |app| json!({"apps": [app]})),
        ("/v2/groups?force=true", |app| json!({"groups": [{"id": "/shop", "apps": [app]}]})),
        ("/v2/apps/shop/db?force=true&partialUpdate=false", |app| app),
        ("/v2/apps/shop/db?force=true", |app| app),
        ("/v2/apps?force=true&partialUpdate=false", |app| json!([app])),
    ];
    for (mem, (path, body)) in (100..).zip(writes) {
        let mut read = definition(&master, "").await;
        assert_eq!(read.get("sharedVolumes"), None);
        (read["mem"], expected["mem"]) = (json!(mem), json!(mem));
        master.put(path, body(read)).await.expect(200);
        assert_eq!(definition(&master, "?extensions=true").await, expected, "{path}");
    }
}

#[tokio::test]
async fn extensions_go_if_the_document_empties_them_or_its_writer_was_shown_them() {
    let master = TestMaster::new(0).await;
    master.post("/v2/apps", database()).await.expect(201);
    let (mut read, path) = (definition(&master, "").await, "/v2/apps/shop/db?force=true&partialUpdate=false");

    read["routes"] = json!([]);
    master.put(path, read.clone()).await.expect(200);
    let app = definition(&master, "?extensions=true").await;
    assert_eq!((app.get("routes"), &app["priority"]), (None, &json!(3)));

    master.put(&format!("{path}&extensions=true"), read).await.expect(200);
    assert_eq!(definition(&master, "?extensions=true").await.get("priority"), None);
}

#[tokio::test]
async fn tasks_have_extensions_only_if_the_request_asks() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({"instances": 2})).await;
    master.task("/a", 1, TaskState::Running).await;
    for path in ["/v2/tasks", "/v2/apps/a/tasks", "/v2/apps/*/tasks"] {
        assert_eq!(master.get(path).await.expect(200)["tasks"][0].get("outdated"), None, "{path}");
        let all = master.get(&format!("{path}?extensions=true")).await.expect(200);
        assert_eq!(all["tasks"][0]["outdated"], false, "{path}");
    }
    let condition = AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
    master.cluster.set_agent_conditions([(master.agent(1), condition.into())].into());
    for path in ["/v2/tasks", "/v2/apps/a/tasks", "/v2/apps/*/tasks"] {
        assert_eq!(master.get(path).await.expect(200)["tasks"][0].get("agentSilentSeconds"), None, "{path}");
        let all = master.get(&format!("{path}?extensions=true")).await.expect(200);
        assert!(all["tasks"][0]["agentSilentSeconds"].is_u64(), "{path}: {all}");
    }
    master.put("/v2/apps/a", json!({"cmd": "sleep 2000"})).await.expect(200);
    let all = master.get("/v2/apps/a?extensions=true").await.expect(200);
    assert_eq!(all["app"]["tasks"][0]["outdated"], true);
}

#[tokio::test]
async fn events_have_extensions_only_if_the_request_asks() {
    let master = TestMaster::new(0).await;
    for (query, shown) in [("", false), ("&extensions=true", true)] {
        let kinds = "event_type=api_post_event&event_type=deployment_info";
        let mut events = stream(&master, &format!("/v2/events?{kinds}{query}")).await;
        master.put("/v2/apps/a?force=true", document("/a")).await;
        let mut seen = BTreeSet::new();
        while seen.len() < 2 {
            let (kind, data) = events.next().await;
            assert_eq!(data.to_string().contains("minHealthySeconds"), shown, "{kind}: {data}");
            seen.insert(kind);
        }
        master.delete("/v2/apps/a").await.expect(200);
    }
}

/// Marathon's clients decide by themselves, and may fail on other keys.
#[tokio::test]
async fn a_lock_says_whether_the_change_may_replace_the_deployment_only_if_the_request_asks() {
    let mut master = TestMaster::new(1).await;
    for id in ["/g/a", "/g/b"] {
        master.app(id, json!({})).await;
        master.task(id, 1, TaskState::Running).await;
    }
    let both = |cmd: &str| json!([{"id": "/g/a", "cmd": cmd}, {"id": "/g/b", "cmd": cmd}]);
    let begun = master.put("/v2/apps", both("new")).await.expect(200);
    let locked = master.put("/v2/apps/g/a", json!({"cmd": "newer"})).await.expect(409);
    assert_eq!(locked["deployments"], json!([{"id": begun["deploymentId"]}]));
    let one = || json!({"id": "/g/a", "cmd": "newer"});
    for (method, path, body, others, is_replaceable) in [
        ("PUT", "/v2/apps/g/a?", one(), json!(["/g/b"]), false),
        ("POST", "/v1/plan?", one(), json!(["/g/b"]), false),
        ("PUT", "/v2/apps?", both("newer"), json!([]), false),
        ("DELETE", "/v2/groups/g?force=false&", json!({}), json!([]), true),
    ] {
        let answer = master.call(method, &format!("{path}extensions=true"), body.to_string()).await;
        let expected =
            json!([{"id": begun["deploymentId"], "replaceable": is_replaceable, "otherApps": others}]);
        assert_eq!(answer.expect(409)["deployments"], expected, "{method} {path}");
    }
}

#[tokio::test]
async fn a_number_of_tasks_may_replace_a_deployment_that_only_starts_them_and_a_restart_none() {
    let master = TestMaster::new(0).await;
    master.post("/v2/apps", json!({"id": "/a", "cmd": "true"})).await.expect(201);
    for (method, path, is_replaceable) in
        [("PATCH", "/v2/apps/a?stable=true", true), ("POST", "/v2/apps/a/restart?force=false", false)]
    {
        let body = json!({"instances": 2}).to_string();
        let answer = master.call(method, &format!("{path}&extensions=true"), body).await.expect(409);
        assert_eq!(answer["deployments"][0]["replaceable"], is_replaceable, "{method} {path}");
    }
}
