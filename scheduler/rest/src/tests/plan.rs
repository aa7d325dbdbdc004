//! Tests of `/v1/plan`: what a change would do, without doing it.

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};
use spec::wire::{AgentInfo, TaskState};
use state::{Command, MasterInfo, SchedulingChange};
use views::limits::PLAN_BYTES_MAX;

use super::{TestMaster, keys};

/// Returns a leader whose only agent has two tasks of `/a`, which leave 8 of its 10 cores.
async fn with_tasks() -> TestMaster {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({"instances": 2, "env": {"A": "1"}})).await;
    master.task("/a", 1, TaskState::Running).await;
    master.task("/a", 1, TaskState::Running).await;
    master
}

async fn planned(master: &TestMaster, app: Value) -> Value {
    master.post("/v1/plan", app).await.expect(200)["apps"][0].clone()
}

#[tokio::test]
async fn a_plan_names_the_changed_fields_and_the_tasks_that_are_replaced() {
    let master = with_tasks().await;
    let before = master.get("/v2/apps/a").await.expect(200);
    let plan = planned(&master, json!({"id": "/a", "env": {"A": "2"}, "cpus": 4})).await;
    let changes = json!([
        {"field": "cpus", "before": 1, "after": 4},
        {"field": "env.A", "before": "1", "after": "2"},
    ]);
    assert_eq!(plan["changes"], changes);
    assert_eq!((&plan["replaced"], &plan["started"], plan.get("noRoom")), (&json!(2), &json!(2), None));
    assert_eq!(plan["replacedTasks"].as_array().map(Vec::len), Some(2));
    assert_eq!(master.get("/v2/apps/a").await.expect(200), before, "nothing has changed");
    assert_eq!(master.get("/v2/deployments").await.expect(200), json!([]));
}

#[tokio::test]
async fn a_plan_says_whether_the_new_tasks_fit() {
    let master = with_tasks().await;
    let plan = planned(&master, json!({"id": "/a", "cpus": 9})).await;
    let beside = "not enough cpus on the only agent (node-1: needs 9.0 cpus, 8.0 free)";
    assert_eq!(plan["noRoom"], beside, "the first new task runs beside the old ones");
    let strategy = json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0});
    let plan = planned(&master, json!({"id": "/a", "cpus": 5, "upgradeStrategy": strategy})).await;
    assert_eq!(plan.get("noRoom"), None, "the old tasks may end first");
    let scaled = planned(&master, json!({"id": "/a", "instances": 3})).await;
    assert_eq!((&scaled["replaced"], &scaled["started"]), (&json!(0), &json!(1)));
}

/// One of them gets the port, and takes the place of an old task.
#[tokio::test]
async fn a_plan_counts_the_new_tasks_that_find_no_room() {
    let master = with_tasks().await;
    let ports = json!([{"port": 31_500}]);
    let plan = planned(&master, json!({"id": "/a", "requirePorts": true, "portDefinitions": ports})).await;
    assert_eq!((&plan["started"], &plan["withoutRoom"]), (&json!(2), &json!(1)));
    assert!(plan["noRoom"].as_str().unwrap().contains("port 31500 goes to another new task"), "{plan}");
    let plan = planned(&master, json!({"id": "/b", "cmd": "true", "cpus": 99, "instances": 3})).await;
    assert_eq!((&plan["started"], &plan["withoutRoom"]), (&json!(3), &json!(3)));
}

/// In a cluster of one machine people ask for 8080.
#[tokio::test]
async fn a_plan_knows_the_port_of_a_master_on_the_machine() {
    let master = TestMaster::new(1).await;
    let (http, rpc) = ("m2.example:31500".to_owned(), "10.0.0.1:5050".parse().unwrap());
    let version = MasterInfo::own_version();
    let info = MasterInfo { http, rpc, version, ..state::testing::master_fixture::info("m2") };
    master.propose(Command::AddMaster { info, ticket: uuid::Uuid::from_u128(1) }).await;
    for (port, is_taken) in [(31_500, true), (31_501, false)] {
        let ports = json!([{"port": port}]);
        let app = json!({"id": "/b", "cmd": "true", "requirePorts": true, "portDefinitions": ports});
        let plan = planned(&master, app).await;
        assert_eq!((&plan["started"], &plan["withoutRoom"]), (&json!(1), &json!(u32::from(is_taken))));
        let reason = plan["noRoom"].as_str().unwrap_or_default();
        assert_eq!(
            reason.starts_with("31500 is the port of Gantry's REST API on node-1"),
            is_taken,
            "{plan}"
        );
    }
}

#[tokio::test]
async fn a_plan_counts_the_instances_that_cannot_start_where_their_data_is() {
    let mut master = TestMaster::new(2).await;
    for n in [1, 2] {
        let agent = master.agent(n);
        let mut info = AgentInfo::clone(&master.cluster.state().agents[&agent].info);
        info.capacity.disk_mib = 100;
        master.propose(Command::RegisterAgent { id: Some(agent), info }).await;
    }
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let container = json!({"type": "MESOS", "volumes": [volume]});
    master.app("/g/db", json!({"role": "g", "instances": 2, "container": container})).await;
    for n in [1, 2] {
        master.task("/g/db", n, TaskState::Running).await;
    }
    let (agent, change) = (master.agent(2), SchedulingChange::Cordon);
    master.propose(Command::SetScheduling { agent, change }).await;
    let plan = planned(&master, json!({"id": "/g/db", "cmd": "sleep 2000"})).await;
    assert_eq!((&plan["started"], &plan["withoutRoom"]), (&json!(2), &json!(1)));
}

#[tokio::test]
async fn a_plan_says_how_old_tasks_make_room_if_only_they_are_in_the_way() {
    let mut master = TestMaster::new(1).await;
    master.app("/door", json!({"requirePorts": true, "portDefinitions": [{"port": 31_000}]})).await;
    master.task("/door", 1, TaskState::Running).await;
    master.app("/big", json!({"cpus": 6})).await;
    master.task("/big", 1, TaskState::Running).await;
    for (id, lacking) in [
        ("/door", "ports not available on the only agent (node-1: port 31000 is taken by a task of /door)"),
        ("/big", "not enough cpus on the only agent (node-1: needs 6.0 cpus, 3.0 free)"),
    ] {
        let plan = planned(&master, json!({"id": id, "cmd": "sleep 2000"})).await;
        let less = if id == "/big" { "request fewer resources, or " } else { "" };
        let step = "deploy the app with `\"upgradeStrategy\": {\"minimumHealthCapacity\": 0, \
                    \"maximumOverCapacity\": 0}`, which stops an old task first";
        assert_eq!(plan["noRoom"], format!("{lacking}; to do: {less}{step}"));
    }
}

/// So people see them before they deploy.
#[tokio::test]
async fn a_plan_has_the_warnings_of_the_change() {
    let mut master = TestMaster::new(1).await;
    master.app("/door", json!({})).await;
    master.task("/door", 1, TaskState::Running).await;
    let ports = json!([{"port": 31_001}]);
    for (document, expected) in [
        (json!({"id": "/web", "cmd": "true", "dependencies": ["/nope"]}), "/web depends on /nope"),
        (
            json!({"id": "/door", "requirePorts": true, "portDefinitions": ports}),
            "This change fails if an old task listens there already",
        ),
    ] {
        let planned = master.post("/v1/plan", document.clone()).await;
        let changed = master.put("/v2/apps", json!([document])).await;
        changed.expect(200);
        assert!(planned.header("warning").contains(expected), "{}", planned.text);
        assert_eq!(changed.header("warning"), planned.header("warning"));
    }
    // The new task runs beside the old one, and no further one is to be started.
    master.task("/door", 1, TaskState::Staging).await;
    let plan =
        master.post("/v1/plan?force=true", json!({"id": "/door"})).await.expect(200)["apps"][0].clone();
    assert_eq!((&plan["started"], &plan["replaced"], plan.get("noRoom")), (&json!(0), &json!(1), None));
}

/// The editor of the web UI shows them.
#[tokio::test]
async fn a_refused_plan_says_in_words_what_is_wrong_and_what_to_write_instead() {
    let master = TestMaster::new(0).await;
    for (path, document, expected) in [
        ("/v1/plan", json!({"id": "/a", "image": "nginx"}), "in place of `image` write `\"container\""),
        ("/v1/plan", json!({"id": "/a", "env": ["A=b"]}), "/env: variables are an object: write `\"env\""),
        ("/v1/plan", json!({"cmd": "true"}), "each app needs an id"),
        (
            "/v1/plan/job",
            json!({"id": "a", "run": {"image": "nginx"}}),
            "in place of `image` write `\"docker\"",
        ),
        (
            "/v1/plan/job",
            json!({"id": "a", "cmd": "date"}),
            "`cmd` is not a field of a job; write it into `run`",
        ),
    ] {
        let refused = master.post(path, document).await.expect(422);
        let mut hints = refused["hints"].as_array().unwrap().iter().filter_map(Value::as_str);
        assert!(hints.any(|hint| hint.starts_with(expected)), "{refused}");
    }
    let refused = master.post("/v2/apps", json!({"id": "/a", "image": "nginx"})).await.expect(422);
    assert_eq!(refused.get("hints"), None, "Marathon's answers stay as they are");
}

#[tokio::test]
async fn a_group_or_a_job_that_is_planned_as_an_app_is_named() {
    let master = TestMaster::new(0).await;
    for (document, expected) in [
        (json!({"id": "/shop", "groups": [{"id": "db", "apps": []}]}), "This is a group"),
        (json!({"id": "report", "run": {"cmd": "date"}}), "This is a job"),
    ] {
        let refused = master.post("/v1/plan", document).await.expect(422);
        assert!(refused["message"].as_str().unwrap().starts_with(expected), "{refused}");
    }
}

#[tokio::test]
async fn a_plan_warns_of_a_field_that_is_written_twice() {
    let master = TestMaster::new(0).await;
    let text = r#"{"id": "/a", "cmd": "true", "instances": 1, "instances": 3}"#;
    let plan = master.call("POST", "/v1/plan", text).await;
    assert!(plan.header("warning").contains("is written more than once"), "{}", plan.text);
}

#[tokio::test]
async fn plans_have_several_apps_and_refuse_what_a_change_would_refuse() {
    let master = with_tasks().await;
    let apps = json!([{"id": "/b", "cmd": "sleep 1", "cpus": 99}, {"id": "/a", "instances": 2}]);
    let plan = master.post("/v1/plan", apps).await.expect(200);
    assert_eq!(keys(&plan), ["apps", "steps"]);
    let (new, same) = (&plan["apps"][0], &plan["apps"][1]);
    assert_eq!((&new["created"], &new["changes"]), (&json!(true), &json!([])));
    assert!(new["noRoom"].as_str().unwrap().starts_with("not enough cpus"), "{new}");
    assert_eq!(
        (&same["created"], &same["changes"], &same["started"]),
        (&json!(false), &json!([]), &json!(0))
    );
    master.post("/v1/plan", json!({"id": "/a", "instances": -1})).await.expect(422);
    master.get("/v1/plan").await.expect(405);
}

/// A short request can name many apps with large definitions.
#[tokio::test]
async fn a_plan_that_would_take_much_memory_is_refused() {
    const LABEL_BYTES: usize = 900_000;
    let (master, count) = (TestMaster::new(0).await, PLAN_BYTES_MAX / LABEL_BYTES + 1);
    let large = json!({"instances": 0, "labels": {"x": "y".repeat(LABEL_BYTES)}});
    for n in 0..count {
        master.app(&format!("/a{n}"), large.clone()).await;
    }
    let change = |count| (0..count).map(|n| json!({"id": format!("/a{n}"), "labels": {}})).collect::<Value>();
    master.post("/v1/plan", change(1)).await.expect(200);
    let refused = master.post("/v1/plan", change(count)).await.expect(422);
    assert!(refused["message"].as_str().unwrap().contains("more than 32 MiB"), "{refused}");
}

#[tokio::test]
async fn the_plan_of_a_set_finds_each_rejected_definition_and_changes_nothing() {
    let master = TestMaster::new(0).await;
    let policy = json!({"allowPrivileged": false, "maxCpus": 3});
    assert!(master.call("PATCH", "/v1/policies/shop", policy.to_string()).await.status.is_success());
    let privileged = json!({"image": "x", "privileged": true});
    let job =
        |id: &str, cpus: u32| json!({"id": id, "run": {"cmd": "date", "cpus": cpus, "mem": 32, "disk": 0}});
    let (mut forbidden, mut dependent) = (job("shop.root", 1), job("second", 1));
    forbidden["run"]["docker"] = privileged.clone();
    dependent["dependencies"] = json!([{"id": "first"}]);
    let set = json!([
        {"id": "/shop/web", "cmd": "serve", "cpus": 2},
        {"id": "/shop/bad", "cmd": "serve", "instances": -1},
        {"id": "/shop/in", "apps": [{"id": "root", "container": {"docker": privileged}}]},
        forbidden,
        // Within the limit on its own, and not beside the app.
        job("shop.large", 2),
        job("first", 1),
        dependent,
    ]);
    let found = master.post("/v1/plan/apply?name=a", set).await.expect(200);
    let expected =
        [(1, "/shop/bad/instances: "), (2, "/shop/in/root/container/"), (3, "privileged"), (4, "would have")];
    assert_eq!(found["rejections"].as_array().unwrap().len(), expected.len(), "{found}");
    for (rejection, (index, error)) in found["rejections"].as_array().unwrap().iter().zip(expected) {
        assert!(
            rejection["index"] == index && rejection["errors"][0].as_str().unwrap().contains(error),
            "{found}"
        );
    }
    master.get("/v2/apps/shop/web").await.expect(404);
    master.get("/v1/jobs/first").await.expect(404);
    master.post("/v1/plan/job", forbidden).await.expect(422);
    master.post("/v1/plan/job", dependent).await.expect(200);
}

#[tokio::test]
async fn the_editor_reads_yaml_and_the_rest_api_does_not() {
    let (master, text) = (TestMaster::new(0).await, "id: /a\nmem: 1G\n");
    let read = master.post("/ui/definition", json!({"text": text})).await.expect(200);
    assert_eq!(read, json!({"definition": r#"{"id":"/a","mem":1024}"#}));
    let wrong = master.post("/ui/definition", json!({"text": "id: /a\nmem: lots\n"})).await.expect(422);
    assert_eq!(wrong["line"], 2);
    for body in [text, r#"{"id": "/a", "cmd": "true",}"#] {
        master.call("POST", "/v2/apps", body).await.expect(400);
    }
}

#[tokio::test]
async fn a_list_of_apps_is_refused_if_one_was_changed_created_or_removed_since_its_plan() {
    let master = TestMaster::new(0).await;
    master.app("/one", json!({})).await;
    let list = json!([{"id": "/one", "cmd": "sleep 3000"}, {"id": "/two", "cmd": "sleep 3000"}]);
    let planned = async || {
        let plan = master.post("/v1/plan?partialUpdate=false&force=true", list.clone()).await;
        let request = Request::builder().method("PUT").uri("/v2/apps?partialUpdate=false&force=true");
        request.header("if-match", &plan.headers["etag"]).body(Body::from(list.to_string())).unwrap()
    };

    let request = planned().await;
    master.put("/v2/apps/one?force=true", json!({"mem": 77})).await.expect(200);
    master.send(request).await.expect(412);

    let request = planned().await;
    master.app("/two", json!({})).await;
    master.send(request).await.expect(412);

    let request = planned().await;
    master.delete("/v2/apps/one").await.expect(200);
    master.send(request).await.expect(412);

    let request = planned().await;
    master.app("/other", json!({})).await;
    master.send(request).await.expect(200);
}
