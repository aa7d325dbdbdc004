//! Tests of `/v2/pods`, and of pods in the other routes.

use base::ids::TaskId;
use base::time::Timestamp;
use serde_json::{Value, json};
use spec::wire::{AgentInfo, ContainerReport, TaskReport, TaskState};
use state::{Command, Goal};

use super::access::{send, token};
use super::events::stream;
use super::{EPOCH, TestMaster, alive, assert_no_nulls, info, soon};

/// Returns a pod with a web server that has a health check, and a second container.
pub(super) fn pod(id: &str) -> Value {
    let container = |name: &str| json!({"name": name, "resources": {"cpus": 0.1, "mem": 16}, "exec": {"command": {"shell": "sleep 1000"}}});
    let mut web = container("web");
    web["endpoints"] = json!([{"name": "http", "hostPort": 0}, {"name": "admin", "hostPort": 0}]);
    web["healthCheck"] = json!({"tcp": {"endpoint": "http"}});
    let networks = json!([{"mode": "host"}]);
    json!({"id": id, "containers": [web, container("tail")], "networks": networks})
}

/// Starts a master with an agent that can run pods, and the pod `/shop/p` with a running instance.
async fn master_with_pod() -> (TestMaster, TaskId) {
    let mut master = TestMaster::new(0).await;
    let mut info = AgentInfo { version: env!("CARGO_PKG_VERSION").to_owned(), ..info(1) };
    info.capacity.disk_mib = 100;
    master.propose(Command::RegisterAgent { id: None, info }).await;
    master.post("/v2/pods", pod("/shop/p")).await.expect(201);
    master.settle().await;
    let task = master.task("/shop/p", 1, TaskState::Running).await;
    (master, task)
}

/// Reports that `web` is healthy, and that `tail` has finished.
async fn finish_tail(master: &TestMaster, task: &TaskId) {
    let at = Timestamp::from_millis(EPOCH);
    let containers = [
        ContainerReport { number: 1, state: TaskState::Running, at, exit_code: None },
        ContainerReport { number: 2, state: TaskState::Finished, at, exit_code: Some(0) },
    ];
    let report = TaskReport::new(task.clone(), 100, TaskState::Running, at);
    let reports = vec![TaskReport { health: vec![alive(true)], containers: containers.into(), ..report }];
    master.propose(Command::Report { agent: master.agent(1), complete: false, reports }).await;
}

#[tokio::test]
async fn a_pod_is_created_replaced_and_removed() {
    let master = TestMaster::new(0).await;
    let created = master.post("/v2/pods", pod("/shop/p")).await;
    let first = created.expect(201);
    assert_eq!(created.header("location"), "http://127.0.0.1:8080/shop/p");
    assert_eq!(master.get("/v2/pods").await.expect(200), json!([first]));
    assert_eq!(
        master.post("/v2/pods", pod("/shop/p")).await.expect(409)["message"],
        "A pod with id [/shop/p] already exists."
    );

    let mut scaled = first.clone();
    scaled["scaling"]["instances"] = 3.into();
    let locked = master.put("/v2/pods/shop/p", scaled.clone()).await.expect(409);
    assert_eq!(locked["deployments"][0]["id"], created.header("marathon-deployment-id"));
    let second = master.put("/v2/pods/shop/p?force=true", scaled).await.expect(200);
    assert_eq!(master.get("/v2/pods/shop/p").await.expect(200), second);
    assert_eq!(
        master.get("/v2/pods/shop/p/::versions/").await.expect(200),
        json!([second["version"], first["version"]])
    );
    let earlier = format!("/v2/pods/shop/p::versions/{}", first["version"].as_str().unwrap());
    assert_eq!(master.get(&earlier).await.expect(200), first);

    master.delete("/v2/pods/shop/p").await.expect(409);
    let removed = master.delete("/v2/pods/shop/p?force=true").await;
    assert_eq!((removed.status.as_u16(), &*removed.text), (202, ""));
    assert_eq!(
        removed.header("location"),
        format!("http://127.0.0.1:8080/{}", removed.header("marathon-deployment-id"))
    );
    for path in ["/v2/pods/shop/p::status", "/v2/pods/shop/p::versions", &earlier] {
        assert_eq!(master.get(path).await.expect(404)["message"], "Pod '/shop/p' does not exist");
    }
    master.get("/v2/pods/shop/p").await.expect(404);
    master.delete("/v2/pods/shop/p").await.expect(404);
}

#[tokio::test]
async fn put_creates_a_pod_with_the_id_of_its_address_only() {
    let master = TestMaster::new(0).await;
    let refused = master.put("/v2/pods/a", pod("/b")).await.expect(400);
    assert_eq!(refused["message"], "'/a' does not match definition's id ('/b')");
    master.put("/v2/pods/a", json!({"id": "/b", "containers": []})).await.expect(422);
    assert!(master.cluster.state().apps.is_empty());
    assert_eq!(master.put("/v2/pods/a/", pod("/a")).await.expect(200)["id"], "/a");
}

#[tokio::test]
async fn a_pod_that_is_read_and_sent_back_keeps_its_init_containers() {
    let (master, mut document) = (TestMaster::new(0).await, pod("/p"));
    document["initContainers"] =
        json!([{"name": "setup", "resources": {}, "exec": {"command": {"shell": "true"}}}]);
    let mut read = master.post("/v2/pods", document).await.expect(201);
    read["scaling"]["instances"] = 2.into();
    let mut without = pod("/p");
    without["initContainers"] = json!([]);
    for (document, name) in [(read, json!("setup")), (pod("/p"), json!("setup")), (without, Value::Null)] {
        master.put("/v2/pods/p?force=true", document).await.expect(200);
        assert_eq!(
            master.get("/v2/pods/p?extensions=true").await.expect(200)["initContainers"][0]["name"],
            name
        );
    }
}

#[tokio::test]
async fn the_status_follows_the_containers_and_their_health() {
    let (master, task) = master_with_pod().await;
    let status = master.get("/v2/pods/shop/p::status").await.expect(200);
    let instance = &status["instances"][0];
    assert_eq!([&status["status"], &instance["status"]], ["DEGRADED"; 2]);
    assert_eq!(instance["containers"][0]["conditions"][0]["reason"], "health-unreported-by-mesos");
    assert_eq!(instance["resources"], json!({"cpus": 0.3, "mem": 64, "disk": 10, "gpus": 0}));

    finish_tail(&master, &task).await;
    let status = &master.get("/v2/pods/::status").await.expect(200)[0];
    assert_no_nulls(status);
    let instance = &status["instances"][0];
    assert_eq!([&status["status"], &instance["status"]], ["STABLE"; 2]);
    assert_eq!(
        (&instance["id"], &instance["resources"]["cpus"]),
        (&json!(task.instance.to_string()), &json!(0.2))
    );
    let (web, tail) = (&instance["containers"][0], &instance["containers"][1]);
    let checked = json!({"name": "http", "allocatedHostPort": 31_000, "healthy": true});
    assert_eq!(web["endpoints"], json!([{"name": "admin", "allocatedHostPort": 31_001}, checked]));
    assert_eq!((&tail["status"], &tail["termination"]), (&json!("TASK_FINISHED"), &json!({"exitCode": 0})));
    assert_eq!(master.get(instance["specReference"].as_str().unwrap()).await.expect(200), status["spec"]);
    let listed = master.get("/v2/tasks?extensions=true").await.expect(200);
    assert_eq!(
        listed["tasks"][0]["containers"][1],
        json!({"name": "tail", "state": "TASK_FINISHED", "exitCode": 0})
    );

    master.delete("/v2/pods/shop/p").await;
    assert_eq!(master.get("/v2/pods/shop/p::status").await.expect(200)["status"], "TERMINAL");
}

#[tokio::test]
async fn instances_are_killed_by_their_ids() {
    let (master, task) = master_with_pod().await;
    let (own, other) = (task.instance.to_string(), "shop_p.instance-0f4a3c5e-0000-4000-8000-000000000001");
    let path = "/v2/pods/shop/p::instances";
    for (body, status) in [("", 400), ("[", 400), ("{}", 422), (r#"["x"]"#, 422)] {
        master.call("DELETE", path, body).await.expect(status);
    }
    master.delete(&format!("{path}/x")).await.expect(422);
    assert_eq!(
        master.delete(&format!("{path}/{other}")).await.expect(404)["message"],
        format!("Task '{other}' does not exist")
    );
    let unknown = master.delete(&format!("/v2/pods/q::instances/{own}")).await.expect(404);
    assert_eq!(unknown["message"], "Path '/q' does not exist");
    assert_eq!(master.cluster.state().tasks[&task].goal, Goal::Running);

    let killed = master.call("DELETE", path, json!([other, own]).to_string()).await.expect(200);
    assert_eq!((&killed[0]["instanceId"], &killed[1]), (&json!(own), &Value::Null));
    assert_eq!(master.cluster.state().tasks[&task].goal, Goal::Restarting);
}

#[tokio::test]
async fn the_routes_of_apps_see_a_pod_only_with_extensions() {
    let (master, task) = master_with_pod().await;
    for (path, key) in [
        ("/v2/apps", "apps"),
        ("/v2/apps/shop/*", "*"),
        ("/v2/tasks", "tasks"),
        ("/v2/apps/*/tasks", "tasks"),
    ] {
        assert_eq!(master.get(path).await.expect(200)[key], json!([]), "{path}");
        assert!(
            master.get(&format!("{path}?extensions=true")).await.expect(200)[key][0].is_object(),
            "{path}"
        );
    }
    let (app, ids) = (json!({"id": "/shop/p", "cmd": "true"}), json!({"ids": [task]}));
    for (method, path, body, status) in [
        ("GET", "/v2/apps/shop/p", &app, 404),
        ("GET", "/v2/apps/shop/p/versions", &app, 404),
        ("PATCH", "/v2/apps/shop/p", &app, 404),
        ("DELETE", "/v2/apps/shop/p", &app, 404),
        ("DELETE", "/v2/apps/shop/p/tasks", &app, 404),
        ("POST", "/v2/apps/shop/p/restart", &app, 404),
        ("POST", "/v2/apps", &app, 422),
        ("PUT", "/v2/apps/shop/p", &app, 422),
        ("PUT", "/v2/apps/shop/p?extensions=true&partialUpdate=false", &app, 422),
        ("POST", "/v2/tasks/delete", &ids, 200),
    ] {
        let before = master.cluster.state().index;
        assert_eq!(master.call(method, path, body.to_string()).await.status, status, "{method} {path}");
        assert_eq!(master.cluster.state().index, before, "{method} {path}");
    }
    master.put("/v2/apps/shop/p?extensions=true", json!({"instances": 2})).await.expect(200);
    assert_eq!(master.get("/v2/pods/shop/p").await.expect(200)["scaling"]["instances"], 2);
    master.put("/v1/apply?name=set", json!([pod("/applied")])).await.expect(200);
    master.delete("/v2/apps/applied?extensions=true").await.expect(200);

    master.app("/a", json!({})).await;
    master.put("/v2/pods/a", pod("/a")).await.expect(422);
    master.delete("/v2/pods/a").await.expect(404);
}

#[tokio::test]
async fn groups_deployments_and_the_queue_have_keys_for_pods() {
    let master = TestMaster::new(0).await;
    let created = master.post("/v2/pods", pod("/shop/p")).await.expect(201);
    let group = master.get("/v2/groups/shop").await.expect(200);
    assert_eq!((&group["apps"], &group["pods"][0]["spec"]), (&json!([]), &created));
    assert_eq!(master.get("/v2/groups/shop?embed=group.apps").await.expect(200)["pods"], json!([]));

    let deployment = &master.get("/v2/deployments").await.expect(200)[0];
    assert_eq!((&deployment["affectedApps"], &deployment["affectedPods"]), (&json!([]), &json!(["/shop/p"])));
    assert_eq!(deployment["steps"][0]["actions"], json!([{"action": "StartPod", "pod": "/shop/p"}]));
    assert_eq!(
        master.get("/v2/deployments?extensions=true").await.expect(200)[0]["affectedApps"],
        json!(["/shop/p"])
    );
    let item = &master.get("/v2/queue").await.expect(200)["queue"][0];
    assert_eq!((item.get("app"), &item["pod"]), (None, &created));

    master.settle().await;
    for change in [json!({"apps": [{"id": "a", "cmd": "true"}]}), json!({"scaleBy": 2})] {
        master.put("/v2/groups/shop?force=true", change).await.expect(200);
        assert_eq!(master.get("/v2/pods/shop/p").await.expect(200), created);
    }
}

#[tokio::test]
async fn events_name_each_container_and_each_change_of_a_pod() {
    let (mut master, task) = master_with_pod().await;
    let types = [
        "pod_created_event",
        "pod_updated_event",
        "pod_deleted_event",
        "status_update_event",
        "api_post_event",
    ];
    let mut events = stream(&master, &format!("/v2/events?event_type={}", types.join("&event_type="))).await;
    master.report(&task, TaskState::Failed).await;
    for (name, ports) in [("web", json!([31_001, 31_000])), ("tail", json!([]))] {
        let (_, update) = events.next().await;
        assert_eq!((&update["taskId"], &update["ports"]), (&json!(task.with_container_name(name)), &ports));
        assert_eq!([&update["appId"], &update["taskStatus"]], ["/shop/p", "TASK_FAILED"]);
    }
    for (method, expected) in ["PUT", "PUT", "DELETE"].into_iter().zip(types) {
        master.call(method, "/v2/pods/q?force=true", pod("/q").to_string()).await;
        let (kind, event) = events.next().await;
        assert_eq!((&*kind, &event["uri"]), (expected, &json!("/v2/pods/q")));
    }
}

#[tokio::test]
async fn logs_are_those_of_the_named_container_or_of_the_first() {
    let (mut master, task) = master_with_pod().await;
    for (text, number) in
        [(task.to_string(), 1), (format!("{task}?container=tail"), 2), (task.with_container_name("tail"), 2)]
    {
        let request =
            axum::http::Request::get(format!("/v1/logs/{text}")).body(axum::body::Body::empty()).unwrap();
        let response = tokio::spawn(tower::ServiceExt::oneshot(master.routes.clone(), request));
        assert_eq!(master.next_log().await.1.task, task.of_container(number), "{text}");
        assert_eq!(soon(response).await.unwrap().unwrap().status(), 200);
    }
    for route in ["logs", "exec"] {
        let refused = master.get(&format!("/v1/{route}/{task}?container=db")).await.expect(422);
        assert_eq!(refused["message"], "/shop/p has no container 'db'; it has: web, tail");
    }
}

#[tokio::test]
async fn a_viewer_sees_neither_the_values_of_containers_nor_other_groups() {
    let master = TestMaster::new(0).await;
    for id in ["/shop/p", "/concealed"] {
        let mut document = pod(id);
        document["containers"][1]["environment"] = json!({"KEY": "canary"});
        document["containers"][1]["artifacts"] = json!([{"uri": "http://files.example/a?sig=canary"}]);
        master.post("/v2/pods", document).await.expect(201);
    }
    let viewer = token(&master, "role=view&group=/shop").await;
    for path in [
        "/v2/pods",
        "/v2/pods/::status",
        "/v2/pods/shop/p",
        "/v2/groups",
        "/v2/queue",
        "/v2/apps?extensions=true",
    ] {
        let text = send(&master, &viewer, ("GET", path), &Value::Null).await.text;
        assert!(
            text.contains("KEY") && !text.contains("canary") && !text.contains("concealed"),
            "{path}: {text}"
        );
    }
    let deployer = token(&master, "role=deploy&group=/shop").await;
    send(&master, &deployer, ("POST", "/v2/pods"), &pod("/other")).await.expect(403);
}
