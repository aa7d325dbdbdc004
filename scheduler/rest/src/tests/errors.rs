//! One test for each row of marathon.md section 3 that applies, and tests of invalid requests.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use bytes::Bytes;
use master::context::MasterContext;
use serde_json::json;
use state::Command;

use super::{TestMaster, keys, options};
use crate::transport::request_handler::RequestHandler;

#[tokio::test]
async fn a_broken_rule_is_422_with_details() {
    let master = TestMaster::new(0).await;
    let body = master.post("/v2/apps", json!({"id": "/a", "cmd": "x y", "args": ["z"]})).await.expect(422);
    assert_eq!(body["message"], "Object is not valid");
    assert_eq!(body["details"][0]["path"], "/");
}

#[tokio::test]
async fn a_wrong_type_is_422_invalid_json() {
    let master = TestMaster::new(0).await;
    let body = master.post("/v2/apps", json!({"id": 3, "cmd": "true"})).await.expect(422);
    assert_eq!(body["message"], "Invalid JSON");
    assert_eq!(body["details"][0], json!({"path": "/id", "errors": ["error.expected.jsstring"]}));
    for body in [json!([]), json!("text"), json!(null)] {
        master.post("/v2/apps", body).await.expect(422);
    }
    master.put("/v2/apps", json!({"id": "/a"})).await.expect(422);
    master.post("/v2/tasks/delete", json!({})).await.expect(422);
    master.post("/v2/tasks/delete", json!({"ids": [1]})).await.expect(422);
}

/// Marathon's paths are those in the app.
#[tokio::test]
async fn the_errors_of_an_app_in_an_array_name_it_if_there_are_others() {
    let master = TestMaster::new(0).await;
    let (good, bad) = (json!({"id": "/web", "cmd": "true"}), json!({"id": "db", "cmd": "true", "cpus": -1}));
    let name = json!({"path": "/db", "errors": ["has the other errors of this list"]});
    for query in ["", "?partialUpdate=false"] {
        let refused = master.put(&format!("/v2/apps{query}"), json!([good, bad])).await.expect(422);
        assert_eq!((&refused["details"][0]["path"], &refused["details"][1]), (&json!("/cpus"), &name));
        let alone = master.put(&format!("/v2/apps{query}"), json!([bad])).await.expect(422);
        assert_eq!(alone["details"].as_array().unwrap().len(), 1, "{alone}");
    }
}

#[tokio::test]
async fn no_json_is_400_with_a_text() {
    let master = TestMaster::new(0).await;
    for text in [r#"{"id": "/a", "cmd"#, "nonsense", "{\"id\": \"/a\"} trailing"] {
        let body = master.call("POST", "/v2/apps", text).await.expect(400);
        assert_eq!(body["message"], "Invalid JSON", "{text}");
        assert!(body["details"].is_string(), "{text}");
    }
    // Editors on Windows begin a file with a byte order mark, which is no part of the document.
    master.call("POST", "/v2/apps", "\u{feff}{}").await.expect(422);
    let not_utf8 = Body::from(Bytes::from_static(b"{\"id\": \"/\xff\"}"));
    master.call("POST", "/v2/apps", not_utf8).await.expect(400);
}

#[tokio::test]
async fn a_list_of_tasks_as_plain_text_is_406() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({})).await;
    for (accept, status) in [
        ("text/plain", 406),
        ("text/html, text/plain;q=0.5", 406),
        ("text/plain, */*;q=0.1", 200),
        ("Application/JSON; charset=utf-8", 200),
        ("", 200),
    ] {
        for path in ["/v2/tasks", "/v2/apps/a/tasks", "/v2/apps/*/tasks"] {
            let request = Request::builder().uri(path).header("accept", accept);
            let answer = master.send(request.body(Body::empty()).unwrap()).await;
            assert_eq!(answer.status, status, "{path} {accept}");
            assert!(
                status == 200 || answer.json() == json!({"message": "Not Acceptable"}),
                "{}",
                answer.text
            );
        }
    }
}

#[tokio::test]
async fn no_body_is_400() {
    let master = TestMaster::new(0).await;
    for (method, path) in [("POST", "/v2/apps"), ("PUT", "/v2/apps/a"), ("PATCH", "/v2/apps")] {
        let body = master.call(method, path, "").await.expect(400);
        assert_eq!(body["message"], "Please specify data in JSON format", "{method} {path}");
    }
}

#[tokio::test]
async fn deep_nesting_is_400() {
    let master = TestMaster::new(0).await;
    let deep = format!("{{\"id\": {}{}}}", "[".repeat(200), "]".repeat(200));
    master.call("POST", "/v2/apps", deep).await.expect(400);
    // A hundred levels are parsed, and then refused by validation.
    let deep = format!("{{\"id\": \"/a\", \"cmd\": {}{}}}", "[".repeat(100), "]".repeat(100));
    master.call("POST", "/v2/apps", deep).await.expect(422);
}

#[tokio::test]
async fn a_bad_request_is_400() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({})).await;
    let both = master.delete("/v2/apps/a/tasks?scale=true&wipe=true").await.expect(400);
    assert_eq!(both["message"], "You cannot use scale and wipe at the same time.");
    let id = master.post("/v2/tasks/delete", json!({"ids": ["what"]})).await.expect(400);
    assert!(id["message"].as_str().unwrap().starts_with("Invalid task id 'what'."));
}

#[tokio::test]
async fn an_illegal_argument_is_422_without_details() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({})).await;
    let time = master.get("/v2/apps/a/versions/yesterday").await.expect(422);
    let message = "Invalid timestamp provided 'yesterday'. Expecting ISO-8601 datetime string.";
    assert_eq!(time, json!({"message": message}));
    let selector = master.get("/v2/apps?label===").await.expect(422);
    assert!(selector["message"].as_str().unwrap().starts_with("Can not parse label selector ==. Reason: "));
    let nameless = master.put("/v2/apps", json!([{"cmd": "true"}])).await.expect(422);
    assert_eq!(nameless, json!({"message": "requirement failed: App Update must have app id set"}));
}

#[tokio::test]
async fn not_found_by_a_resource_has_empty_details() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({})).await;
    let task = "a.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1";
    let unknown = "67e55044-10b1-11ea-9a9f-362b9e155667";
    for (method, path, message) in [
        ("GET", "/v2/apps/x".to_owned(), "App '/x' does not exist".to_owned()),
        ("GET", "/v2/apps/X_Y".to_owned(), "App '/X_Y' does not exist".to_owned()),
        ("GET", "/v2/apps/x/tasks".to_owned(), "App '/x' does not exist".to_owned()),
        ("GET", "/v2/apps/x/versions".to_owned(), "App '/x' does not exist".to_owned()),
        (
            "GET",
            "/v2/apps/a/versions/2001-01-01T00:00:00.000Z".to_owned(),
            "App '/a' does not exist in version 2001-01-01T00:00:00.000Z".to_owned(),
        ),
        ("GET", "/v2/groups/x".to_owned(), "Group '/x' does not exist".to_owned()),
        ("GET", "/v2/apps/x/*".to_owned(), "Group '/x' does not exist".to_owned()),
        ("DELETE", format!("/v2/apps/a/tasks/{task}"), format!("Task '{task}' does not exist")),
        ("DELETE", "/v2/apps/a/tasks/what".to_owned(), "Task 'what' does not exist".to_owned()),
        ("DELETE", format!("/v2/deployments/{unknown}"), format!("DeploymentPlan {unknown} does not exist")),
        ("DELETE", "/v2/deployments/what".to_owned(), "DeploymentPlan what does not exist".to_owned()),
        ("DELETE", "/v2/queue/x/delay".to_owned(), "Application /x not found in tasks queue.".to_owned()),
    ] {
        let body = master.call(method, &path, "").await.expect(404);
        assert_eq!(body, json!({"message": message, "details": []}), "{method} {path}");
    }
}

#[tokio::test]
async fn not_found_by_a_change_has_no_details() {
    let master = TestMaster::new(0).await;
    for (method, path, body) in [
        ("POST", "/v2/apps/x/restart", ""),
        ("DELETE", "/v2/apps/x", ""),
        ("PATCH", "/v2/apps/x", "{}"),
        ("PATCH", "/v2/apps", r#"[{"id": "x"}]"#),
    ] {
        let body = master.call(method, path, body).await.expect(404);
        assert_eq!(body, json!({"message": "App '/x' does not exist"}), "{method} {path}");
    }
    let group = master.delete("/v2/groups/x").await.expect(404);
    assert_eq!(group, json!({"message": "Group '/x' does not exist"}));
    master.app("/a", json!({})).await;
    let version = json!({"version": "2001-01-01T00:00:00.000Z"});
    let body = master.put("/v2/apps/a", version).await.expect(404);
    let message = "App '/a' does not exist in version 2001-01-01T00:00:00.000Z";
    assert_eq!(body, json!({"message": message}));
}

#[tokio::test]
async fn a_lock_is_409_and_force_overrides_it() {
    let master = TestMaster::new(0).await;
    master.post("/v2/apps", json!({"id": "/a", "cmd": "true"})).await.expect(201);
    let locked = master.post("/v2/apps/a/restart", json!({})).await.expect(409);
    let message = "App is locked by one or more deployments. Override with the option '?force=true'. View \
                   details at '/v2/deployments/<DEPLOYMENT_ID>'.";
    assert_eq!(locked["message"], message);
    let running = master.get("/v2/deployments").await.expect(200);
    assert_eq!(locked["deployments"], json!([{"id": running[0]["id"]}]));
    master.post("/v2/apps/a/restart?force=true", json!({})).await.expect(200);
    // `force` is true by default for DELETE.
    master.delete("/v2/apps/a?force=false").await.expect(409);
    master.delete("/v2/apps/a").await.expect(200);
}

#[tokio::test]
async fn too_many_deployments_are_403() {
    let master = TestMaster::new(0).await;
    for n in 0..100 {
        master.post("/v2/apps", json!({"id": format!("/a{n}"), "cmd": "true"})).await.expect(201);
    }
    let app = json!({"id": "/more", "cmd": "true"});
    let body = master.post("/v2/apps?force=true", app).await.expect(403);
    let message = body["message"].as_str().unwrap();
    assert!(
        message.starts_with("Max number (100) of running deployments is achieved. Wait for"),
        "{message}"
    );
    assert!(message.contains("cancel oneusing force=true"), "{message}");
    assert!(message.contains("`clusterctl deployments cancel ID`"), "{message}");
    // Apps that exist can be changed, with the usual locks.
    let changed = json!({"cmd": "false"});
    let dismissed = master.get("/metrics").await.text;
    assert!(dismissed.contains("marathon_deployments_dismissed_counter 1\n"), "{dismissed}");
    master.put("/v2/apps/a0", changed.clone()).await.expect(409);
    master.put("/v2/apps/a0?force=true", changed).await.expect(200);
    assert_eq!(master.cluster.state().deployments.len(), 100);
    master.delete("/v2/apps/a1?force=false").await.expect(409);
    master.delete("/v2/apps/a1").await.expect(200);
    master.post("/v2/apps", json!({"id": "/more", "cmd": "true"})).await.expect(201);
}

#[tokio::test]
async fn nothing_is_added_while_disks_are_scarce() {
    let master = TestMaster::new(0).await;
    let large = |letter: &str| json!({"cmd": letter.repeat(20_000), "instances": 0});
    master.app("/a", large("x")).await;
    let app = json!({"id": "/b", "cmd": "true", "instances": 0});
    master.cluster.disks.set_scarce(Some("m1, m3".to_owned()));
    let refused = master.post("/v2/apps", app.clone()).await.expect(403);
    let message = refused["message"].as_str().unwrap();
    assert!(message.contains("nearly full") && message.contains("m1, m3"), "{message}");
    // The log grows also if the definition does not.
    master.put("/v2/apps/a?force=true", large("y")).await.expect(403);
    master.put("/v2/apps/a?force=true", json!({"instances": 1_000})).await.expect(200);
    master.delete("/v2/apps/a?force=true").await.expect(200);
    master.cluster.disks.set_scarce(None);
    master.post("/v2/apps", app).await.expect(201);
}

#[tokio::test]
async fn nothing_is_added_while_memory_is_scarce() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({"instances": 0})).await;
    let (app, job) = (
        json!({"id": "/b", "cmd": "true", "instances": 0}),
        json!({"id": "b", "run": {"cpus": 0.1, "mem": 32, "disk": 0, "cmd": "true"}}),
    );
    master.cluster.memory.set(Some(7));
    let refused = master.post("/v2/apps", app.clone()).await.expect(403);
    let message = refused["message"].as_str().unwrap();
    assert!(message.contains("only 7 MiB of memory"), "{message}");
    master.post("/v1/jobs", job.clone()).await.expect(403);
    master.put("/v2/apps/a?force=true", json!({"labels": {"l": "x".repeat(1_000)}})).await.expect(403);
    master.put("/v2/apps/a?force=true", json!({"instances": 1_000})).await.expect(200);
    master.delete("/v2/apps/a?force=true").await.expect(200);
    master.cluster.memory.set(None);
    master.post("/v2/apps", app).await.expect(201);
    master.post("/v1/jobs", job).await.expect(201);
}

#[tokio::test]
async fn a_wrong_method_is_405() {
    let master = TestMaster::new(0).await;
    for (method, path) in [
        ("DELETE", "/v2/apps"),
        ("POST", "/v2/info"),
        ("PUT", "/v2/queue"),
        ("POST", "/logging"),
        ("GET", "/v2/apps/a/restart"),
    ] {
        let body = master.call(method, path, "").await.expect(405);
        assert_eq!(body, json!({"message": "Method Not Allowed"}), "{method} {path}");
    }
}

/// A method that is not in `Allow` gets a 405, and no other does.
#[tokio::test]
async fn a_405_names_the_methods_that_the_resource_has() {
    let master = TestMaster::new(1).await;
    for path in [
        "/",
        "/ui/apps",
        "/docs/apps",
        "/ping",
        "/metrics",
        "/help",
        "/config",
        "/logging",
        "/capabilities",
        "/v1/plan",
        "/v1/apply",
        "/v1/ca",
        "/v1/ca/rotate",
        "/v1/join-tokens",
        "/v1/join-tokens/t",
        "/v1/status",
        "/v1/status/a",
        "/v2/apps",
        "/v2/apps/a",
        "/v2/apps/a/promote",
        "/v2/apps/*",
        "/v2/apps/a/restart",
        "/v2/apps/a/tasks",
        "/v2/apps/a/tasks/t",
        "/v2/apps/a/versions",
        "/v2/apps/a/versions/v",
        "/v2/groups",
        "/v2/groups/a",
        "/v2/groups/a/apps",
        "/v2/groups/a/versions",
        "/v2/groups/a/versions/v",
        "/v2/tasks",
        "/v2/tasks/delete",
        "/v2/deployments",
        "/v2/deployments/d",
        "/v2/deployments/d/retry",
        "/v2/queue",
        "/v2/queue/a/delay",
        "/v2/info",
        "/v2/plugins",
        "/v2/agents",
        "/v2/agents/a",
        "/v2/agents/a/drain",
        "/v2/agents/a/off",
        "/v2/agents/a/revoke",
        "/v2/masters",
        "/v2/masters/m",
        "/v2/backup",
        "/v2/openapi.json",
    ] {
        let allowed = master.call("OPTIONS", path, "").await;
        assert_eq!(allowed.status, 405, "{path}");
        let allowed: Vec<&str> = allowed.header("allow").split(", ").collect();
        for method in ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"] {
            let status = master.call(method, path, "").await.status;
            assert_eq!(status != 405, allowed.contains(&method), "{method} {path}: {status}, {allowed:?}");
        }
    }
    assert_eq!(master.get("/v2/events").await.header("allow"), "GET, HEAD");
}

#[tokio::test]
async fn a_wrong_content_type_is_415() {
    let master = TestMaster::new(0).await;
    let post = |kind: Option<&str>, id: &str| {
        let mut request = Request::builder().method("POST").uri("/v2/apps");
        if let Some(kind) = kind {
            request = request.header("content-type", kind);
        }
        let body = json!({"id": id, "cmd": "true"}).to_string();
        master.send(request.body(Body::from(body)).unwrap())
    };
    let body = post(Some("application/x-www-form-urlencoded"), "/a").await.expect(415);
    assert_eq!(body, json!({"message": "Unsupported Media Type"}));
    post(Some("application/json; charset=utf-8"), "/b").await.expect(201);
    // Clients of Metronome may send this one.
    post(Some("text/json"), "/c").await.expect(201);
    post(None, "/d").await.expect(201);
}

#[tokio::test]
async fn an_unknown_route_is_404() {
    let master = TestMaster::new(0).await;
    for path in ["/v2/schemas", "/v3/apps", "/v2", "/v2/plugins/x/y"] {
        assert_eq!(master.get(path).await.expect(404), json!({"message": "URI not found"}), "{path}");
    }
}

/// Clients ask for these and take an error of the server for its death.
#[tokio::test]
async fn resources_that_describe_marathon_itself_exist() {
    let master = TestMaster::new(0).await;
    assert_eq!(master.get("/v2/plugins").await.expect(200), json!({"plugins": []}));
    assert!(master.get("/config").await.expect(200)["mesos_role"].is_string());
    assert!(master.get("/logging").await.expect(200)["ROOT"].is_string());
    assert!(master.get("/help").await.text.contains("/v2/apps"));
}

#[tokio::test]
async fn everything_is_also_at_the_address_that_dcos_gives_it() {
    let master = TestMaster::new(0).await;
    master.post("/service/marathon/v2/apps", json!({"id": "/a", "cmd": "true"})).await.expect(201);
    assert_eq!(master.get("/service/marathon/v2/apps//a").await.expect(200)["app"]["id"], "/a");
    assert_eq!(master.get("/service/marathon/ping").await.text, "pong");
    let capabilities = master.get("/capabilities").await;
    let kind = "application/vnd.dcos.capabilities+json;charset=utf-8;version=v1";
    assert_eq!(capabilities.header("content-type"), kind);
    assert_eq!(capabilities.expect(200), json!({"capabilities": [{"name": "METRONOME"}]}));
}

#[tokio::test]
async fn a_large_body_is_413_and_never_held() {
    let master = TestMaster::new(0).await;
    let declared = Request::builder().method("POST").uri("/v2/apps").header("content-length", 10 << 20);
    let body = Body::from(vec![b' '; 10 << 20]);
    let body = master.send(declared.body(body).unwrap()).await.expect(413);
    assert!(body["message"].is_string());
    // A chunked body without a declared length is refused as soon as it is too large.
    let parts = (0..160).map(|_| Ok::<_, std::io::Error>(Bytes::from(vec![b' '; 1 << 16])));
    let chunked = Body::from_stream(futures_util::stream::iter(parts));
    master.call("POST", "/v2/apps", chunked).await.expect(413);
    // The largest body that is accepted.
    let mut app = json!({"id": "/a", "cmd": "true", "labels": {"x": ""}});
    app["labels"]["x"] = "y".repeat(api::limits::BODY_BYTES_MAX - 100).into();
    master.post("/v2/apps", app).await.expect(201);
}

#[tokio::test(start_paused = true)]
async fn a_change_with_unknown_outcome_is_503_without_retry_after() {
    // The commands are not processed.
    let (cluster, receivers) = MasterContext::new(options());
    cluster.set_leadership(super::leads(1, "127.0.0.1:8080"));
    let mut master = TestMaster::new(0).await;
    master.routes = crate::router(cluster.clone());
    let began = tokio::time::Instant::now();
    let answer = master.post("/v2/apps", json!({"id": "/a", "cmd": "true"})).await;
    let body = answer.expect(503);
    assert_eq!(keys(&body), ["message"]);
    assert!(body["message"].as_str().unwrap().ends_with("it may or may not have taken effect"), "{body}");
    assert_eq!(answer.header("retry-after"), "", "trying again may do it twice");
    assert!(began.elapsed() <= Duration::from_secs(10));
    drop(receivers);
    let answer = master.post("/v2/apps", json!({"id": "/a", "cmd": "true"})).await;
    let message = "this master is shutting down. The change may or may not have taken effect.";
    assert_eq!(answer.expect(503)["message"], message);
    assert_eq!(answer.header("retry-after"), "");
}

#[tokio::test(start_paused = true)]
async fn a_read_without_a_confirmed_leader_is_503_with_retry_after() {
    // The read barrier gets no response.
    let (cluster, _receivers) = MasterContext::new(options());
    cluster.set_leadership(super::leads(1, "127.0.0.1:8080"));
    let mut master = TestMaster::new(0).await;
    master.routes = crate::router(cluster);
    let began = tokio::time::Instant::now();
    // A refusal that does not pass through the log needs a read barrier as well.
    for (method, path) in [("GET", "/v2/apps"), ("DELETE", "/v2/apps/a/tasks")] {
        let answer = master.call(method, path, "").await;
        let message = "This master could not make sure in time that it still leads";
        assert_eq!(answer.expect(503)["message"], message, "{method} {path}");
        assert_eq!(answer.header("retry-after"), "1");
    }
    let refused = master.call("PATCH", "/v2/apps/none", "{}").await;
    refused.expect(503);
    assert!(began.elapsed() <= Duration::from_secs(20));
}

#[tokio::test]
async fn a_panic_is_500_without_a_word_about_it() {
    // No known request makes a handler panic, so one is made that does.
    async fn explode(_: Request<Body>) -> Response {
        panic!("secret")
    }
    let mut master = TestMaster::new(0).await;
    master.routes = RequestHandler::new(explode);
    let body = master.get("/").await.expect(500);
    assert_eq!(body, json!({"message": "Internal Server Error"}));
}

#[tokio::test]
async fn writes_of_other_sites_are_403() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({})).await;
    let delete = |origin: &str| {
        let request = Request::builder().method("DELETE").uri("/v2/apps/a").header("host", "127.0.0.1:8080");
        master.send(request.header("origin", origin).body(Body::empty()).unwrap())
    };
    delete("http://evil.example").await.expect(403);
    master.get("/v2/apps/a").await.expect(200);
    delete("http://127.0.0.1:8080").await.expect(200);
}

#[tokio::test]
async fn requests_to_names_of_other_sites_are_421() {
    let master = TestMaster::new(0).await;
    // After DNS rebinding, a page of evil.example has the same origin as the API.
    let ask = |method: &str, target: &str, host: &str| {
        let request = Request::builder().method(method).uri(target).header("host", host);
        master.send(request.header("origin", format!("http://{host}")).body(Body::empty()).unwrap())
    };
    for method in ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"] {
        let refused = ask(method, "/v2/apps", "evil.example:8080").await;
        let message = refused.expect(421)["message"].as_str().unwrap().to_owned();
        assert!(message.contains("--allowed-host evil.example"), "{message}");
    }
    assert_eq!(ask("HEAD", "/v2/apps", "evil.example").await.status, 421);
    ask("GET", "http://evil.example/v2/apps", "localhost").await.expect(421);
    assert_eq!(ask("GET", "/ping", "evil.example").await.status, 200);
    // Metrics name the apps. A page reads them without `Origin`, since it has the same origin after rebinding.
    for (target, language, status) in [
        ("/metrics", None, 200_u16),
        ("/metrics/prometheus", None, 200),
        ("/metrics", Some("en"), 421),
        ("/service/metronome/v1/metrics", Some(""), 421),
    ] {
        let request = Request::builder().uri(target).header("host", "evil.example");
        let request = language
            .into_iter()
            .fold(request, |request, language| request.header("accept-language", language));
        assert_eq!(
            master.send(request.body(Body::empty()).unwrap()).await.status,
            status,
            "{target} {language:?}"
        );
    }
    ask("GET", "/v2/apps", "localhost:8080").await.expect(200);
    // Old health checks use HTTP/1.0 and send no `Host`.
    let request = Request::builder().uri("/v2/apps").body(Body::empty()).unwrap();
    master.send(request).await.expect(200);
}

#[tokio::test]
async fn an_update_is_computed_again_if_the_app_has_changed() {
    let master = Arc::new(TestMaster::new(0).await);
    master.app("/a", json!({"instances": 0})).await;
    let updates = (0..20).map(|n| {
        let master = master.clone();
        tokio::spawn(async move {
            let labels = json!({"labels": {format!("l{n}"): "x"}});
            master.put("/v2/apps/a?force=true", labels).await.status.as_u16()
        })
    });
    for update in updates.collect::<Vec<_>>() {
        let status = update.await.unwrap();
        assert!(status == 200 || status == 503, "{status}");
    }
    assert_eq!(
        master.propose(Command::ResetDelay { app: "/a".parse().unwrap() }).await,
        state::Outcome::Done
    );
}
