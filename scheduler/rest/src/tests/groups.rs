//! Tests of `/v2/groups` and `/v1/apply`, and of what lists and single resources have in common: pages and versions.

use axum::body::Body;
use axum::http::{Method, Request};
use proptest::prelude::*;
use serde_json::{Value, json};
use spec::wire::TaskState;

use super::{TestMaster, TestResponse, keys};

fn sleeper(id: &str) -> Value {
    json!({"id": id, "cmd": "sleep 1000", "instances": 0})
}

async fn ids(master: &TestMaster, path: &str) -> Vec<String> {
    let apps = master.get(path).await.expect(200);
    apps.as_array().unwrap().iter().map(|app| app["id"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn a_group_is_created_with_what_is_in_it() {
    let master = TestMaster::new(0).await;
    let document =
        json!({"id": "shop", "dependencies": ["/db"], "groups": [{"id": "eu", "apps": [sleeper("web")]}]});
    let created = master.post("/v2/groups", document.clone()).await;
    assert_eq!(keys(&created.expect(201)), ["deploymentId", "version"]);
    assert_eq!(created.header("location"), "http://127.0.0.1:8080/shop");
    assert_eq!(created.header("x-gantry-stops"), "apps=0, tasks=0");
    let shown = master.get("/v2/groups/shop").await.expect(200);
    assert_eq!((&shown["id"], &shown["dependencies"]), (&json!("/shop"), &json!(["/db"])));
    assert_eq!(shown["groups"][0]["apps"][0]["id"], "/shop/eu/web");
    assert_eq!(shown.get("enforceRole"), None);
    let taken = master.post("/v2/groups", document).await.expect(409);
    assert_eq!(taken["message"], "Group /shop is already created. Use PUT to change this group.");
    // Marathon does not declare a content type for groups, and its clients send others.
    let request =
        Request::builder().method(Method::POST).uri("/v2/groups").header("content-type", "text/plain");
    master.send(request.body(Body::from(r#"{"id": "/other"}"#)).unwrap()).await.expect(201);
}

#[tokio::test]
async fn a_group_outside_of_the_address_is_not_changed() {
    let master = TestMaster::new(0).await;
    master.post("/v2/groups", json!({"id": "/b", "apps": [sleeper("x")]})).await.expect(201);
    for (id, right) in [("/", "/v2/groups"), ("../b", "/v2/groups/b")] {
        let refused = master.put("/v2/groups/a", json!({"id": id, "apps": []})).await.expect(422);
        let message = refused["message"].as_str().unwrap();
        assert!(message.ends_with(&format!("send it to {right}")), "{message}");
    }
    assert_eq!(ids(&master, "/v2/groups/apps").await, ["/b/x"]);
    master.put("/v2/groups/a", json!({"id": "a"})).await.expect(200);
    master.get("/v2/groups/a/a").await.expect(200);
}

/// `GET` of the same address lists the apps of the group around it.
#[tokio::test]
async fn a_group_may_be_called_apps() {
    let master = TestMaster::new(0).await;
    for group in ["/apps", "/shop/apps"] {
        let path = format!("/v2/groups{group}");
        master.post("/v2/groups", json!({"id": group, "apps": [sleeper("x")]})).await.expect(201);
        master.put(&path, json!({"apps": [sleeper("y")]})).await.expect(200);
        assert_eq!(ids(&master, &path).await, [format!("{group}/y")]);
        master.delete(&path).await.expect(200);
        assert!(ids(&master, &path).await.is_empty());
    }
}

#[tokio::test]
async fn a_change_says_what_it_stops() {
    let mut master = TestMaster::new(1).await;
    master.app("/g/x", json!({"instances": 2})).await;
    master.app("/g/y", json!({"instances": 0})).await;
    master.task("/g/x", 1, TaskState::Running).await;
    master.task("/g/x", 1, TaskState::Running).await;
    let fewer = json!({"apps": [sleeper("z")]});
    for (path, body, stopped) in [
        ("/v2/groups/g?dryRun=true", json!({"scaleBy": 0.5}), "apps=0, tasks=1"),
        ("/v2/groups/g?dryRun=true", fewer.clone(), "apps=2, tasks=2"),
        ("/v2/groups/g", fewer, "apps=2, tasks=2"),
    ] {
        let changed = master.put(path, body).await;
        changed.expect(200);
        assert_eq!(changed.header("x-gantry-stops"), stopped, "{path}");
    }
    assert_eq!(master.delete("/v2/groups/g?force=true").await.header("x-gantry-stops"), "apps=1, tasks=0");
}

/// The place in a long document says little.
#[tokio::test]
async fn a_warning_about_an_app_in_a_group_has_the_id_of_the_app() {
    let master = TestMaster::new(0).await;
    for id in ["image", "/shop/bad/image"] {
        let image = json!({"id": id, "container": {"docker": {"image": "x"}}});
        let document = json!({"id": "/shop", "groups": [{"id": "bad", "apps": [image]}]});
        let planned = master.put("/v2/groups/shop?dryRun=true", document).await;
        planned.expect(200);
        let warning = planned.header("warning");
        assert!(warning.contains(r#""shop/bad/image/container\" uses the network"#), "{warning}");
    }
}

#[tokio::test]
async fn a_dry_run_shows_the_steps_and_changes_nothing() {
    let master = TestMaster::new(0).await;
    let document = json!({"id": "/test", "apps": [{"id": "/test/app", "cmd": "sleep 1"}]});
    let steps = json!([
        {"actions": [{"action": "StartApplication", "app": "/test/app"}]},
        {"actions": [{"action": "ScaleApplication", "app": "/test/app"}]},
    ]);
    let planned = master.put("/v2/groups/test?dryRun=true", document.clone()).await.expect(200);
    assert_eq!(planned, json!({ "steps": steps }));
    let extended = master.put("/v2/groups/test?dryRun=true&extensions=true", document).await.expect(200);
    assert_eq!(keys(&extended), ["apps", "groups", "removed", "steps"]);
    assert_eq!(extended["groups"], json!([]), "a group that comes with its app is not named");
    master.get("/v2/groups/test").await.expect(404);
}

#[tokio::test]
async fn a_change_that_has_no_dry_run_is_refused_with_dry_run() {
    let master = TestMaster::new(0).await;
    master.app("/g/x", json!({"instances": 0})).await;
    let before = master.cluster.state().index;
    for (method, path, body) in [
        ("DELETE", "/v2/groups/g", Value::Null),
        ("POST", "/v2/groups", json!({"id": "/new"})),
        ("POST", "/v2/apps", sleeper("/new")),
        ("PUT", "/v2/apps", json!([sleeper("/new")])),
        ("PUT", "/v2/apps/g/x", json!({"cmd": "sleep 5"})),
        ("PATCH", "/v2/apps/g/x", json!({"cmd": "sleep 5"})),
        ("DELETE", "/v2/apps/g/x", Value::Null),
        ("POST", "/v1/jobs", json!({"id": "new", "run": {"cmd": "true", "cpus": 0.1, "mem": 32, "disk": 0}})),
    ] {
        for value in ["true", "True"] {
            let answer = master.call(method, &format!("{path}?dryRun={value}"), body.to_string()).await;
            let refused = answer.expect(422);
            let message = refused["message"].as_str().unwrap();
            assert!(message.contains("PUT /v1/apply take dryRun=true"), "{method} {path}: {message}");
        }
    }
    assert_eq!(master.cluster.state().index, before);
    master.get("/v2/apps/g/x?dryRun=true").await.expect(200);
    master.call("DELETE", "/v2/apps/g/x?dryRun=false", "").await.expect(200);
}

#[tokio::test]
async fn a_dry_run_names_the_groups_that_change() {
    let master = TestMaster::new(0).await;
    master.post("/v2/groups", json!({"id": "/a", "groups": [{"id": "old"}]})).await.expect(201);
    let document = json!({"id": "/a", "dependencies": ["/db"], "groups": [{"id": "new"}]});
    let planned = master.put("/v2/groups?dryRun=true&extensions=true", document).await.expect(200);
    let changes = json!([{"field": "dependencies", "before": [], "after": ["/db"]}]);
    let expected = json!([
        {"group": "/a", "created": false, "removed": false, "changes": changes},
        {"group": "/a/new", "created": true, "removed": false, "changes": []},
        {"group": "/a/old", "created": false, "removed": true, "changes": []},
    ]);
    assert_eq!(planned["groups"], expected);
}

/// The editor of the web UI shows these words, and deploys with the tag what the plan has shown.
#[tokio::test]
async fn a_dry_run_has_the_tag_of_the_group_and_says_in_words_what_is_wrong() {
    let master = TestMaster::new(0).await;
    let path = "/v2/groups/g?dryRun=true&extensions=true";
    let plan = async |app: Value| master.put(path, json!({"id": "/g", "apps": [app]})).await;
    assert_eq!(plan(sleeper("x")).await.header("etag"), "", "there is no such group");
    master.post("/v2/apps", sleeper("/g/x")).await.expect(201);
    let tag = master.get("/v2/groups/g").await.header("etag").to_owned();
    assert_eq!(plan(sleeper("x")).await.header("etag"), tag);
    let refused = plan(json!({"id": "x", "cmd": "true", "cpus": "many"})).await.expect(422);
    let mut hints = refused["hints"].as_array().unwrap().iter().filter_map(Value::as_str);
    assert!(hints.any(|hint| hint.starts_with("/apps(0)/cpus: has to be a number")), "{refused}");
}

#[tokio::test]
async fn a_scaled_group_keeps_the_rules_of_its_apps() {
    let master = TestMaster::new(0).await;
    let single = json!({"id": "a", "cmd": "sleep 1", "labels": {"MARATHON_SINGLE_INSTANCE_APP": "true"},
        "upgradeStrategy": {"maximumOverCapacity": 0, "minimumHealthCapacity": 0}});
    master.post("/v2/groups", json!({"id": "/s", "apps": [single]})).await.expect(201);
    master.settle().await;
    let refused = master.put("/v2/groups/s", json!({"scaleBy": 2})).await.expect(422);
    let error = json!({"path": "/apps//s/a", "errors": ["Single instance app may only have one instance"]});
    assert_eq!(refused["details"], json!([error]));
    master.put("/v2/groups/s", json!({"scaleBy": 0})).await.expect(200);
    assert_eq!(master.get("/v2/apps/s/a").await.expect(200)["app"]["instances"], 0);
}

#[tokio::test]
async fn a_group_is_shown_and_restored_as_it_was() {
    let master = TestMaster::new(0).await;
    let first = master.post("/v2/groups", json!({"id": "/g", "apps": [sleeper("x")]})).await.expect(201);
    master.put("/v2/groups/g", json!({"apps": [sleeper("y")]})).await.expect(200);
    let versions = master.get("/v2/groups/g/versions").await.expect(200);
    assert_eq!((versions.as_array().map(Vec::len), &versions[1]), (Some(2), &first["version"]));
    let version = first["version"].as_str().unwrap();
    let former = master.get(&format!("/v2/groups/g/versions/{version}")).await.expect(200);
    assert_eq!((&former["apps"][0]["id"], &former["version"]), (&json!("/g/x"), &first["version"]));
    master.get("/v2/groups/h/versions").await.expect(404);
    master.get("/v2/groups/g/versions/2001-01-01T00:00:00.000Z").await.expect(404);
    master.get("/v2/groups/g/versions/yesterday").await.expect(422);
    master.put("/v2/groups/g", json!({"version": version})).await.expect(200);
    assert_eq!(ids(&master, "/v2/groups/g/apps").await, ["/g/x"]);
    let unknown =
        master.put("/v2/groups/g", json!({"version": "2008-01-01T12:00:00.000Z"})).await.expect(422);
    assert_eq!(unknown, json!({"message": "Group /g not available in version 2008-01-01T12:00:00.000Z"}));
}

#[tokio::test]
async fn a_top_level_group_enforces_its_role() {
    let master = TestMaster::new(0).await;
    master.post("/v2/groups", json!({"id": "/dev/inner"})).await.expect(201);
    let patched = master.call("PATCH", "/v2/groups/dev", r#"{"enforceRole": true}"#).await;
    assert_eq!((patched.status.as_u16(), patched.text.as_str()), (200, ""));
    assert_eq!(master.get("/v2/groups/dev").await.expect(200)["enforceRole"], true);
    // New apps get the role, however they are created.
    master.post("/v2/apps", sleeper("/dev/inner/a")).await.expect(201);
    assert_eq!(master.get("/v2/apps/dev/inner/a").await.expect(200)["app"]["role"], "dev");
    let other = json!({"id": "/dev/b", "cmd": "sleep 1", "role": "*"});
    master.post("/v2/apps", other).await.expect(422);
    for (path, body, status) in [
        ("/v2/groups/dev/inner", r#"{"enforceRole": true}"#, 422),
        ("/v2/groups/none", "{}", 404),
        ("/v2/groups/dev", r#"{"enforceRole": "yes"}"#, 422),
    ] {
        master.call("PATCH", path, body).await.expect(status);
    }
    master.call("PATCH", "/v2/groups/dev", "{}").await;
    assert_eq!(master.get("/v2/groups/dev").await.expect(200).get("enforceRole"), None);
}

async fn if_match(master: &TestMaster, method: &str, path: &str, tag: &str) -> TestResponse {
    let request = Request::builder().method(method).uri(path).header("if-match", tag);
    master.send(request.body(Body::from("{}")).unwrap()).await
}

#[tokio::test]
async fn a_change_of_another_version_than_the_one_that_was_read_is_412() {
    let master = TestMaster::new(0).await;
    for path in ["/v2/apps/g/x", "/v2/groups/g"] {
        master.post("/v2/apps", sleeper("/g/x")).await.expect(201);
        let read = master.get(path).await.header("etag").to_owned();
        assert!(read.starts_with('"') && read.ends_with('"'), "{read}");
        master.put("/v2/apps/g/x", json!({"cmd": "sleep 2"})).await.expect(200);
        for method in ["PUT", "DELETE"] {
            if_match(&master, method, path, &read).await.expect(412);
        }
        let current = master.get(path).await.header("etag").to_owned();
        if_match(&master, "PUT", path, &format!("{read}, {current}")).await.expect(200);
        if_match(&master, "DELETE", path, "*").await.expect(200);
        assert!(if_match(&master, "DELETE", path, "*").await.status.is_client_error(), "{path}");
    }
}

async fn create_only(master: &TestMaster, method: &str, path: &str, body: Value) -> TestResponse {
    let request = Request::builder().method(method).uri(path).header("if-none-match", "*");
    master.send(request.body(Body::from(body.to_string())).unwrap()).await
}

#[tokio::test]
async fn a_put_of_apps_with_if_none_match_replaces_none() {
    let master = TestMaster::new(0).await;
    master.post("/v2/apps", sleeper("/old")).await.expect(201);
    let put = async |path: &str, body: Value| create_only(&master, "PUT", path, body).await;
    for (path, body) in
        [("/v2/apps/old", sleeper("/old")), ("/v2/apps", json!([sleeper("/new"), sleeper("/old")]))]
    {
        let refused = put(path, body).await.expect(412);
        assert_eq!(refused["message"], "An app with id [/old] already exists.", "{path}");
    }
    put("/v2/apps", json!([sleeper("/new")])).await.expect(200);
    put("/v2/apps/newer", sleeper("/newer")).await.expect(201);
}

#[tokio::test]
async fn a_put_of_a_group_with_if_none_match_replaces_none() {
    let master = TestMaster::new(0).await;
    master.post("/v2/groups", json!({"id": "/g", "apps": [sleeper("x")]})).await.expect(201);
    let put = async |path: &str, body: Value| create_only(&master, "PUT", path, body).await;
    for (path, body) in [
        ("/v2/groups/g", json!({"apps": []})),
        ("/v2/groups", json!({"id": "/g"})),
        ("/v2/groups", json!({})),
    ] {
        let refused = put(path, body).await.expect(412);
        assert!(refused["message"].as_str().unwrap().ends_with("already exists"), "{path}: {refused}");
    }
    assert_eq!(ids(&master, "/v2/groups/g/apps").await, ["/g/x"]);
    put("/v2/groups/h", json!({"apps": [sleeper("y")]})).await.expect(200);
    assert_eq!(ids(&master, "/v2/groups/h/apps").await, ["/h/y"]);
}

#[tokio::test]
async fn a_request_that_can_change_what_exists_is_422_with_if_none_match() {
    let master = TestMaster::new(0).await;
    master.post("/v2/apps", sleeper("/g/x")).await.expect(201);
    for (method, path) in [
        ("PATCH", "/v2/apps/g/x"),
        ("DELETE", "/v2/apps/g/x"),
        ("PATCH", "/v2/groups/g"),
        ("DELETE", "/v2/groups/g"),
        ("PUT", "/v1/apply?name=one"),
        ("PUT", "/v1/jobs/report"),
    ] {
        let refused = create_only(&master, method, path, json!({})).await.expect(422);
        assert!(refused["message"].as_str().unwrap().contains("If-None-Match"), "{method} {path}: {refused}");
    }
    assert_eq!(ids(&master, "/v2/groups/g/apps").await, ["/g/x"]);
}

#[tokio::test]
async fn a_group_is_created_in_the_version_of_the_root_that_was_read() {
    let master = TestMaster::new(0).await;
    let create = async |id: &str, tag: &str| {
        let request = Request::builder().method("POST").uri("/v2/groups").header("if-match", tag);
        let body = json!({"id": id}).to_string();
        master.send(request.body(Body::from(body)).unwrap()).await.status.as_u16()
    };
    let read = master.get("/v2/groups").await.header("etag").to_owned();
    assert_eq!(create("/a", &read).await, 201);
    assert_eq!(create("/b", &read).await, 412);
    assert_eq!(create("/b", "*").await, 201);
}

#[tokio::test]
async fn a_request_that_compares_no_versions_is_422_with_if_match() {
    let mut master = TestMaster::new(1).await;
    master.app("/g/x", json!({"instances": 1})).await;
    let task = master.task("/g/x", 1, TaskState::Running).await;
    let (task, before) = (format!("/v2/apps/g/x/tasks/{task}?scale=true"), master.cluster.state().index);
    for (method, path) in [
        ("PATCH", "/v2/apps"),
        ("POST", "/v2/apps"),
        ("PUT", "/v1/apply?name=one"),
        ("DELETE", "/v2/apps/g/x/tasks?scale=true"),
        ("DELETE", task.as_str()),
        ("POST", "/v2/tasks/delete?scale=true"),
        ("POST", "/v1/jobs"),
    ] {
        let refused = if_match(&master, method, path, "*").await.expect(422);
        assert!(refused["message"].as_str().unwrap().contains("If-Match"), "{method} {path}: {refused}");
    }
    assert_eq!(master.cluster.state().index, before);
}

/// Both requests name the same version, and both are planned before one of them is applied.
#[tokio::test]
async fn of_two_changes_of_the_enforced_role_of_one_version_one_is_412() {
    let master = TestMaster::new(0).await;
    master.post("/v2/groups", json!({"id": "/dev/inner"})).await.expect(201);
    let patch = async |path: &str, tag: &str, enforce_role: bool| {
        let request = Request::builder().method(Method::PATCH).uri(path).header("if-match", tag);
        let body = json!({"enforceRole": enforce_role}).to_string();
        master.send(request.body(Body::from(body)).unwrap()).await.status.as_u16()
    };
    let path = "/v2/groups/dev";
    let read = master.get(path).await.header("etag").to_owned();
    let (one, other) = tokio::join!(patch(path, &read, true), patch(path, &read, true));
    assert_eq!((one.min(other), one.max(other)), (200, 412));
    assert_eq!(master.get(path).await.expect(200)["enforceRole"], true);
    assert_eq!(patch(path, &read, false).await, 412);
    assert_eq!(patch(path, "*", false).await, 200);
    assert_eq!(master.get(path).await.expect(200).get("enforceRole"), None);
    assert_eq!(patch("/v2/groups/dev/inner", "*", true).await, 422);
    assert_eq!(patch("/v2/groups/none", "*", true).await, 412);
}

#[tokio::test]
async fn a_list_is_read_page_by_page() {
    let mut master = TestMaster::new(2).await;
    for (n, instances) in [1, 1, 3, 1, 1].into_iter().enumerate() {
        let app = format!("/g/a{n}");
        master.app(&app, json!({"instances": instances})).await;
        for _ in 0..instances {
            master.task(&app, 1, TaskState::Running).await;
        }
        let run = json!({"cpus": 0.1, "mem": 32, "disk": 0, "cmd": "true"});
        master.post("/v1/jobs", json!({"id": format!("job{n}"), "run": run})).await.expect(201);
    }
    for (path, field, count) in [
        ("/v2/apps", "/apps", 5),
        ("/v2/apps/g/*", "/*", 5),
        ("/v2/groups/g/apps", "", 5),
        ("/v2/tasks", "/tasks", 7),
        ("/v2/apps/g/a2/tasks", "/tasks", 3),
        ("/v2/apps/g/*/tasks", "/tasks", 7),
        ("/v1/jobs", "", 5),
        ("/v2/agents", "/agents", 2),
        ("/v2/deployments", "", 0),
        ("/v2/queue", "/queue", 0),
    ] {
        let whole = master.get(path).await.expect(200).pointer(field).unwrap().as_array().unwrap().clone();
        assert_eq!(whole.len(), count, "{path}");
        let (mut read, mut next) = (Vec::new(), Some(format!("{path}?limit=2&extensions=false")));
        while let Some(page) = next {
            let answer = master.get(&page).await;
            let items = answer.expect(200).pointer(field).unwrap().as_array().unwrap().clone();
            assert!(items.len() <= 2, "{page}");
            read.extend(items);
            let link =
                answer.header("link").strip_prefix('<').and_then(|link| link.strip_suffix(">; rel=\"next\""));
            next = link.map(str::to_owned);
        }
        assert_eq!(read, whole, "{path}");
        for wrong in ["limit=0", "limit=all"] {
            master.get(&format!("{path}?{wrong}")).await.expect(400);
        }
    }
}

#[tokio::test]
async fn an_apply_removes_only_what_it_has_made() {
    let master = TestMaster::new(0).await;
    master.post("/v2/apps", sleeper("/g/mine")).await.expect(201);
    let group = json!({"id": "/g", "apps": [sleeper("x"), sleeper("y")]});
    master.put("/v1/apply?name=one", json!([group, sleeper("/h/z")])).await.expect(200);
    let fewer = json!([sleeper("/h/z")]);
    let planned = master.put("/v1/apply?name=one&prune=true&dryRun=true", fewer.clone()).await.expect(200);
    let removed = json!([{"app": "/g/x", "tasks": 0}, {"app": "/g/y", "tasks": 0}]);
    assert_eq!((&planned["removed"], &planned["apps"][0]["changes"]), (&removed, &json!([])));
    master.put("/v1/apply?name=one", fewer.clone()).await.expect(200);
    assert_eq!(ids(&master, "/v2/groups/apps").await, ["/g/mine", "/g/x", "/g/y", "/h/z"]);
    let pruned = master.put("/v1/apply?name=one&prune=true", fewer).await;
    assert_eq!(pruned.header("x-gantry-stops"), "apps=2, tasks=0");
    assert_eq!(ids(&master, "/v2/groups/apps").await, ["/g/mine", "/h/z"]);
}

#[tokio::test]
async fn an_apply_that_changes_nothing_adds_no_version() {
    let master = TestMaster::new(0).await;
    let folder = json!([{"id": "/g", "dependencies": ["/db"]}, sleeper("/g/x")]);
    let index = async |path: &str, folder: &Value| {
        let answer = master.put(path, folder.clone()).await;
        assert_eq!(keys(&answer.expect(200)), ["deploymentId", "version"]);
        master.cluster.state().index
    };
    let first = index("/v1/apply?name=one", &folder).await;
    assert_eq!(index("/v1/apply?name=one", &folder).await, first);
    assert_eq!(index("/v1/apply?name=one&prune=true", &folder).await, first);
    // The app belongs to another name from now on.
    let other = index("/v1/apply?name=two", &folder).await;
    assert!(other > first);
    assert!(index("/v1/apply?name=two&prune=true", &json!([])).await > other);
    assert!(ids(&master, "/v2/groups/apps").await.is_empty());
}

/// A folder has a file for the properties of a group, and others for its apps.
#[tokio::test]
async fn an_apply_joins_what_several_documents_say_of_a_group() {
    let master = TestMaster::new(0).await;
    let (role, order) =
        (json!({"id": "/dev", "enforceRole": true}), json!({"id": "/dev", "dependencies": ["/db"]}));
    let more = json!({"id": "/dev", "apps": [sleeper("b")]});
    let folder = json!([sleeper("/dev/a"), role, order, more]);
    for _ in 0..2 {
        master.put("/v1/apply?name=one", folder.clone()).await.expect(200);
        let group = master.get("/v2/groups/dev").await.expect(200);
        assert_eq!((&group["dependencies"], &group["enforceRole"]), (&json!(["/db"]), &json!(true)));
        let roles = group["apps"].as_array().unwrap().iter().map(|app| app["role"].as_str().unwrap());
        assert_eq!(roles.collect::<Vec<_>>(), ["dev", "dev"]);
        // Otherwise each second run would replace all tasks.
        let again = master.put("/v1/apply?name=one&dryRun=true", folder.clone()).await.expect(200);
        assert_eq!(again["steps"], json!([]));
    }
    let other = json!([order, {"id": "/", "groups": [{"id": "dev", "dependencies": ["/cache"]}]}]);
    let refused = master.put("/v1/apply?name=one", other).await.expect(422);
    assert_eq!(refused["details"][0]["path"], "/dev/dependencies");
}

#[tokio::test]
async fn an_error_of_an_apply_names_the_app() {
    let master = TestMaster::new(0).await;
    let wrong = json!([sleeper("/g/x"), {"id": "/g/y", "cmd": "sleep 1", "cpus": -1}]);
    let refused = master.put("/v1/apply?name=one", wrong).await.expect(422);
    assert_eq!(refused["details"], json!([{"path": "/g/y/cpus", "errors": ["error.min"]}]));
    master.put("/v1/apply", json!([])).await.expect(422);
    master.put("/v1/apply?name=one", json!({})).await.expect(422);
    master.put("/v1/apply?name=one", json!([{"id": "/g", "scaleBy": 2}])).await.expect(422);
}

/// Returns documents of groups, up to three deep.
fn documents() -> impl Strategy<Value = Value> {
    let content = || {
        let dependencies = prop::sample::subsequence(vec!["/none", "/none/such"], 0..=2);
        let apps = prop::sample::subsequence(vec!["x", "y", "z"], 0..=3);
        (dependencies, apps).prop_map(|(dependencies, apps)| {
            let apps: Vec<Value> = apps.into_iter().map(sleeper).collect();
            json!({"dependencies": dependencies, "apps": apps, "groups": []})
        })
    };
    content().prop_recursive(3, 12, 3, move |inner| {
        (content(), prop::collection::vec(inner, 0..3)).prop_map(|(mut group, groups)| {
            let named = ["a", "b", "c"].into_iter().zip(groups).map(|(id, mut group)| {
                group["id"] = id.into();
                group
            });
            group["groups"] = named.collect();
            group
        })
    })
}

/// Returns each group of a document with its dependencies and the ids of its apps.
fn outline(group: &Value, parent: &str) -> Vec<(String, Value, Vec<String>)> {
    let absolute = |id: &Value, parent: &str| match id.as_str() {
        None => parent.to_owned(),
        Some(id) if id.starts_with('/') => id.to_owned(),
        Some(id) => format!("{}/{id}", parent.trim_end_matches('/')),
    };
    let id = absolute(&group["id"], parent);
    let apps = group["apps"].as_array().unwrap().iter().map(|app| absolute(&app["id"], &id)).collect();
    let nested = group["groups"].as_array().unwrap().iter().flat_map(|group| outline(group, &id));
    std::iter::once((id.clone(), group["dependencies"].clone(), apps)).chain(nested).collect()
}

fn without_versions(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.remove("version");
            fields.remove("versionInfo");
            fields.values_mut().for_each(without_versions);
        }
        Value::Array(items) => items.iter_mut().for_each(without_versions),
        _ => {}
    }
}

/// Makes the groups of a new master those of a document, and returns what the master shows, without versions.
async fn written(document: &Value) -> Value {
    let master = TestMaster::new(0).await;
    master.put("/v2/groups", document.clone()).await.expect(200);
    let mut shown = master.get("/v2/groups").await.expect(200);
    without_versions(&mut shown);
    shown
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn groups_are_read_back_as_they_were_written(document in documents()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let shown = runtime.block_on(written(&document));
        prop_assert_eq!(outline(&shown, "/"), outline(&document, "/"));
        prop_assert_eq!(runtime.block_on(written(&shown)), shown);
    }
}
