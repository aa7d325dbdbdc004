//! Tests of creating, updating, filtering and reading apps.

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};
use spec::wire::TaskState;

use super::TestMaster;
use crate::transport::client_proof::ClientProof;
use crate::transport::server::ClientConnection;

fn ids(list: &Value) -> Vec<&str> {
    list["apps"].as_array().unwrap().iter().map(|app| app["id"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn post_responds_with_the_accepted_app() {
    let master = TestMaster::new(0).await;
    let answer = master.post("/v2/apps", json!({"id": "shop/web", "cmd": "true"})).await;
    let body = answer.expect(201);
    assert_eq!(answer.header("location"), "http://127.0.0.1:8080/shop/web");
    assert_eq!(body["deployments"], json!([{"id": answer.header("marathon-deployment-id")}]));
    for key in ["tasksStaged", "tasksRunning", "tasksHealthy", "tasksUnhealthy"] {
        assert_eq!(body[key], 0, "{key}");
    }
    assert!(body.get("tasks").is_none() && body.get("versionInfo").is_none());
    // The response was built before the service ports were assigned; a read shows them at once.
    assert_eq!(body["portDefinitions"][0]["port"], 0);
    let stored = &master.get("/v2/apps/shop/web").await.expect(200)["app"];
    assert_eq!(stored["portDefinitions"][0]["port"], 10_000);
    assert_eq!(stored["version"], body["version"]);
    assert!(stored["versionInfo"].is_object());
}

#[tokio::test]
async fn the_location_has_the_scheme_that_the_client_used() {
    let master = TestMaster::new(0).await;
    let mut client = ClientConnection::local();
    client.proof = ClientProof::Encrypted;
    let app = r#"{"id": "/web", "cmd": "true"}"#;
    for (path, document, id) in [("/v2/apps", app, "/web"), ("/v2/groups", r#"{"id": "/shop"}"#, "/shop")] {
        let request = Request::builder().method("POST").uri(path).header("host", "127.0.0.1:8080");
        let request = request.header("content-type", "application/json").extension(client.clone());
        let created = master.send(request.body(Body::from(document)).unwrap()).await;
        created.expect(201);
        assert_eq!(created.header("location"), format!("https://127.0.0.1:8080{id}"));
    }
}

/// An app with as many fields as possible without optional features.
fn rich() -> Value {
    json!({
        "id": "/rich", "args": ["a", "b"], "instances": 2, "cpus": 0.5, "mem": 64.5, "disk": 1, "user": "nobody",
        "env": {"A": "b"}, "labels": {"l": "m"}, "constraints": [["hostname", "UNIQUE"]], "executor": "//cmd",
        "acceptedResourceRoles": ["*"], "backoffSeconds": 3, "backoffFactor": 1.5, "maxLaunchDelaySeconds": 9,
        "container": {
            "type": "DOCKER", "docker": {"image": "i", "parameters": [{"key": "k", "value": "v"}]},
            "volumes": [{"containerPath": "/c", "hostPath": "/h", "mode": "RO"}],
            "portMappings": [{"containerPort": 80, "hostPort": 0, "name": "http", "labels": {"x": "y"}}],
        },
        "networks": [{"mode": "container/bridge"}], "dependencies": ["/other"],
        "fetch": [{"uri": "http://x/y.tgz", "destPath": "z"}], "taskKillGracePeriodSeconds": 4, "tty": true,
        "healthChecks": [{"protocol": "HTTP", "path": "/h", "portIndex": 0}],
        "readinessChecks": [{"portName": "http", "intervalSeconds": 30}],
        "resourceLimits": {"cpus": 2, "mem": "unlimited"}, "killSelection": "OLDEST_FIRST",
        "unreachableStrategy": {"inactiveAfterSeconds": 1, "expungeAfterSeconds": 2},
        "upgradeStrategy": {"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0},
    })
}

#[tokio::test]
async fn post_and_get_show_the_same_app() {
    for document in [json!({"id": "/plain", "cmd": "true"}), rich()] {
        let master = TestMaster::new(0).await;
        let mut posted = master.post("/v2/apps", document.clone()).await.expect(201);
        let id = document["id"].as_str().unwrap();
        let mut shown = master.get(&format!("/v2/apps{id}")).await.expect(200)["app"].clone();
        // An app has these fields and service ports only once it is stored.
        let later = shown.as_object_mut().unwrap();
        assert!(later.remove("tasks").is_some() && later.remove("versionInfo").is_some());
        for app in [&mut posted, &mut shown] {
            for port in ["/portDefinitions/0/port", "/container/portMappings/0/servicePort"] {
                app.pointer_mut(port).into_iter().for_each(|port| *port = json!(0));
            }
        }
        assert_eq!(posted, shown);
        for (field, value) in document.as_object().unwrap() {
            assert!(contains(&shown[field], value), "{field}: {}", shown[field]);
        }
    }
}

/// Returns whether `shown` contains everything in `given`.
pub(super) fn contains(shown: &Value, given: &Value) -> bool {
    match (shown, given) {
        (Value::Object(shown), Value::Object(given)) => {
            given.iter().all(|(key, value)| shown.get(key).is_some_and(|shown| contains(shown, value)))
        }
        (Value::Array(shown), Value::Array(given)) => {
            shown.len() == given.len() && shown.iter().zip(given).all(|(shown, given)| contains(shown, given))
        }
        _ => shown == given,
    }
}

#[tokio::test]
async fn every_answer_has_the_common_headers() {
    let master = TestMaster::new(0).await;
    for path in ["/v2/apps", "/v2/apps/none", "/nowhere"] {
        let answer = master.get(path).await;
        assert_eq!(answer.header("cache-control"), "no-cache, no-store, must-revalidate");
        assert_eq!((answer.header("pragma"), answer.header("expires")), ("no-cache", "0"));
        assert_eq!(answer.header("x-marathon-leader"), "http://127.0.0.1:8080");
        assert_eq!(answer.header("x-frame-options"), "DENY");
        assert_eq!(answer.header("x-xss-protection"), "1; mode=block");
    }
}

#[tokio::test]
async fn put_creates_merges_replaces_and_rolls_back() {
    let master = TestMaster::new(0).await;
    let created = master.put("/v2/apps/a", json!({"id": "/other", "cmd": "true", "cpus": 2})).await;
    created.expect(201);
    assert_eq!(created.header("location"), "http://127.0.0.1:8080/a");
    master.settle().await;
    let first = master.get("/v2/apps/a").await.expect(200)["app"]["version"].clone();

    master.put("/v2/apps/a", json!({"mem": 64})).await.expect(200);
    master.settle().await;
    let merged = master.get("/v2/apps/a").await.expect(200);
    assert_eq!((&merged["app"]["cpus"], &merged["app"]["mem"]), (&json!(2), &json!(64)));

    master.put("/v2/apps/a?partialUpdate=false", json!({"cmd": "false"})).await.expect(200);
    master.settle().await;
    let replaced = master.get("/v2/apps/a").await.expect(200);
    assert_eq!((&replaced["app"]["cpus"], &replaced["app"]["cmd"]), (&json!(1), &json!("false")));

    master.put("/v2/apps/a", json!({"version": first})).await.expect(200);
    master.settle().await;
    let back = master.get("/v2/apps/a").await.expect(200);
    assert_eq!((&back["app"]["cpus"], &back["app"]["cmd"]), (&json!(2), &json!("true")));
    assert_ne!(back["app"]["version"], first);

    let versions = master.get("/v2/apps/a/versions").await.expect(200);
    let versions = versions["versions"].as_array().unwrap();
    assert_eq!(versions.len(), 4);
    assert_eq!((&versions[0], &versions[3]), (&back["app"]["version"], &first));
    let path = format!("/v2/apps/a/versions/{}", first.as_str().unwrap());
    let old = master.get(&path).await.expect(200);
    assert_eq!((&old["version"], &old["mem"]), (&first, &json!(128)));
    assert!(old.get("tasksRunning").is_none());
}

#[tokio::test]
async fn an_array_is_one_deployment_for_all() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({"cpus": 2})).await;
    let array = json!([{"id": "/a", "mem": 64}, {"id": "b", "cmd": "true"}, {"id": "/a", "disk": 1}]);
    master.put("/v2/apps", array).await.expect(200);
    let deployments = master.get("/v2/deployments").await.expect(200);
    assert_eq!(deployments.as_array().unwrap().len(), 1);
    assert_eq!(deployments[0]["affectedApps"], json!(["/a", "/b"]));
    master.settle().await;
    let app = &master.get("/v2/apps/a").await.expect(200)["app"];
    assert_eq!((&app["cpus"], &app["mem"], &app["disk"]), (&json!(2), &json!(64), &json!(1)));
    // One app is unknown, so nothing changes.
    master.call("PATCH", "/v2/apps", r#"[{"id": "/a", "mem": 1}, {"id": "/c"}]"#).await.expect(404);
    assert_eq!(master.get("/v2/apps/a").await.expect(200)["app"]["mem"], 64);
}

#[tokio::test]
async fn an_update_without_a_difference_is_200() {
    let master = TestMaster::new(0).await;
    master.app("/a", json!({})).await;
    let before = master.get("/v2/apps/a").await.expect(200)["app"]["version"].clone();
    master.put("/v2/apps/a", json!({})).await.expect(200);
    assert_eq!(master.get("/v2/apps/a").await.expect(200)["app"]["version"], before);
    // The response to GET may be sent back; read-only fields are ignored.
    let shown = master.get("/v2/apps/a").await.expect(200)["app"].clone();
    master.put("/v2/apps/a?partialUpdate=false", shown.clone()).await.expect(200);
    assert_eq!(master.get("/v2/apps/a").await.expect(200)["app"], shown);
    // Merged into an app, `version` restores that version and changes nothing else.
    let mixed = master.put("/v2/apps/a", shown).await.expect(422);
    assert_eq!(
        mixed["details"][0]["errors"][0],
        "The 'version' field may only be combined with the 'id' field."
    );
    assert_eq!(master.get("/v2/deployments").await.expect(200), json!([]));
}

#[tokio::test]
async fn lists_are_filtered_by_command_id_and_labels() {
    let master = TestMaster::new(0).await;
    master.app("/shop/web", json!({"labels": {"tier": "web", "env": "prod"}})).await;
    master.app("/shop/db", json!({"labels": {"tier": "db"}, "cmd": "Postgres -x"})).await;
    master.app("/plain", json!({})).await;
    for (query, expected) in [
        ("", vec!["/plain", "/shop/db", "/shop/web"]),
        ("?id=SHOP", vec!["/shop/db", "/shop/web"]),
        ("?ids=/shop/db,/plain,/none", vec!["/plain", "/shop/db"]),
        ("?ids=", vec![]),
        ("?cmd=postgres", vec!["/shop/db"]),
        ("?id=shop&cmd=sleep", vec!["/shop/web"]),
        ("?label=tier", vec!["/shop/db", "/shop/web"]),
        ("?label=tier==web,env==prod", vec!["/shop/web"]),
        ("?label=tier!=web", vec!["/shop/db"]),
        ("?label=tier%20in%20(db,web)", vec!["/shop/db", "/shop/web"]),
        ("?label=", vec!["/plain", "/shop/db", "/shop/web"]),
    ] {
        let list = master.get(&format!("/v2/apps{query}")).await.expect(200);
        assert_eq!(ids(&list), expected, "{query}");
    }
}

#[tokio::test]
async fn a_star_is_everything_below_a_group() {
    let mut master = TestMaster::new(1).await;
    master.app("/shop/web", json!({})).await;
    master.app("/shop/deep/db", json!({})).await;
    master.app("/shopping", json!({})).await;
    let task = master.task("/shop/web", 1, TaskState::Running).await;
    let below = master.get("/v2/apps/shop/*").await.expect(200);
    let below = below["*"].as_array().unwrap();
    assert_eq!(below.len(), 2);
    assert_eq!((&below[0]["id"], &below[1]["id"]), (&json!("/shop/deep/db"), &json!("/shop/web")));
    assert_eq!(below[1]["tasks"][0]["id"], task.to_string());
    assert_eq!(master.get("/v2/apps/*").await.expect(200)["*"].as_array().unwrap().len(), 3);
    let tasks = master.get("/v2/apps/shop/*/tasks").await.expect(200);
    assert_eq!(tasks["tasks"][0]["appId"], "/shop/web");
}

#[tokio::test]
async fn counts_follow_the_tasks() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({"instances": 4})).await;
    master.task("/a", 1, TaskState::Staging).await;
    master.task("/a", 1, TaskState::Running).await;
    master.task("/a", 1, TaskState::Starting).await;
    let app = &master.get("/v2/apps/a").await.expect(200)["app"];
    assert_eq!((&app["tasksStaged"], &app["tasksRunning"]), (&json!(1), &json!(1)));
    assert_eq!((&app["tasksHealthy"], &app["tasksUnhealthy"]), (&json!(0), &json!(0)));
}

#[tokio::test]
async fn a_removed_app_is_not_seen_while_its_tasks_end() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({})).await;
    master.task("/a", 1, TaskState::Running).await;
    master.delete("/v2/apps/a").await.expect(200);
    master.get("/v2/apps/a").await.expect(404);
    assert_eq!(ids(&master.get("/v2/apps").await.expect(200)), Vec::<&str>::new());
    master.delete("/v2/apps/a").await.expect(404);
}

#[tokio::test]
async fn documents_in_old_and_new_forms_are_accepted_as_they_stand() {
    let master = TestMaster::new(0).await;
    for document in [
        include_str!("../../../../tests/conformance/apps/host-network.json"),
        include_str!("../../../../tests/conformance/apps/bridge-network.json"),
        include_str!("../../../../tests/conformance/apps/old-uris-and-ports.json"),
    ] {
        master.call("POST", "/v2/apps", document).await.expect(201);
    }
}

#[tokio::test]
async fn unknown_fields_are_named_in_a_header_and_refused_if_strict() {
    let master = TestMaster::new(0).await;
    let typo = json!({"id": "/a", "cmd": "true", "instance": 3, "gr\u{f6}\u{df}e": 1});
    let instance = r#"299 - "\"instance\" is not a field of an app; did you mean \"instances\"?""#;
    let warnings = |answer: &super::TestResponse| -> Vec<String> {
        let values = answer.headers.get_all("warning").iter();
        values.map(|value| value.to_str().unwrap().to_owned()).collect()
    };
    let refused = master.post("/v2/apps?strict=true", typo.clone()).await.expect(422);
    assert_eq!(refused["details"][1]["path"], "/instance");
    let refused = master.put("/v1/apply?name=a&strict=true", json!([typo])).await.expect(422);
    assert_eq!(refused["details"][1]["path"], "/a/instance");
    let created = master.post("/v2/apps", typo.clone()).await;
    assert_eq!(created.expect(201)["instances"], 1);
    let size = r#"299 - "\"gr\\u{f6}\\u{df}e\" is not a field of an app""#;
    assert_eq!(warnings(&created), [instance, size]);
    for (method, path, body) in [
        ("PUT", "/v2/apps/a", json!({"instance": 3})),
        ("PATCH", "/v2/apps/a", json!({"instance": 3})),
        ("PUT", "/v2/apps", json!([{"id": "/a", "instance": 3}, {"id": "/b", "cmd": "true", "instance": 3}])),
    ] {
        let answer = master.call(method, &format!("{path}?force=true"), body.to_string()).await;
        answer.expect(200);
        assert_eq!(warnings(&answer), [instance], "{method} {path}");
    }
    // Clients send back what they have read.
    let shown = master.get("/v2/apps/a?embed=app.taskStats").await.expect(200)["app"].clone();
    let answer = master.put("/v2/apps/a?force=true&partialUpdate=false&strict=true", shown).await;
    answer.expect(200);
    assert_eq!(warnings(&answer), [""; 0]);
}

#[tokio::test]
async fn fields_with_another_effect_than_they_seem_to_have_are_accepted_with_a_warning() {
    let master = TestMaster::new(0).await;
    let volume = json!({"hostPath": "dbdata", "containerPath": "/data", "mode": "RW"});
    let container = json!({
        "type": "DOCKER", "docker": {"image": "db"}, "volumes": [volume], "portMappings": [{"containerPort": 80}],
    });
    let document = json!({"id": "/db", "container": container});
    let check = |answer: &super::TestResponse, expected: &[&str]| {
        let found: Vec<&str> =
            answer.headers.get_all("warning").iter().map(|value| value.to_str().unwrap()).collect();
        assert_eq!(found.len(), expected.len(), "{found:?}");
        assert!(found.iter().zip(expected).all(|(text, part)| text.contains(part)), "{found:?}");
    };
    let both = ["persistent", "container/bridge"];
    for path in ["/v1/plan", "/v2/apps?extensions=true"] {
        let refused = master.post(path, document.clone()).await;
        refused.expect(409);
        assert!(refused.text.contains("its data is gone after each update"), "{}", refused.text);
    }
    let group = json!({"id": "/g", "apps": [{"id": "db", "container": container}]});
    check(&master.post("/v2/groups", group).await, &both);
    // Strict requests refuse unknown fields, and these are known.
    check(&master.put("/v2/apps/db?force=true&strict=true", document.clone()).await, &both);
    let networks = json!({"networks": [{"mode": "container/bridge"}], "container": container});
    check(&master.put("/v2/apps/db?force=true", networks).await, &both[..1]);
    // An update keeps the network.
    check(&master.put("/v2/apps/db?force=true", json!({"container": container})).await, &both[..1]);
    let plain = json!({"id": "/plain", "container": {"docker": {"image": "x"}}});
    check(&master.post("/v1/plan", plain.clone()).await, &["$PORT0"]);
    let other = json!({"id": "/other", "cmd": "true"});
    check(&master.post("/v1/plan", json!([other, plain])).await, &["plain/container"]);
    check(&master.put("/v1/apply?name=b", json!([plain])).await, &["plain/container"]);
    check(&master.put("/v2/apps/plain?force=true", json!({"instances": 2})).await, &[]);
}

#[tokio::test]
async fn an_app_whose_dns_name_another_app_has_is_created_with_a_warning() {
    let master = TestMaster::new(0).await;
    for (id, warning) in [("/shop/api", ""), ("/api-shop", "api-shop.marathon.mesos with /shop/api")] {
        let created = master.post("/v2/apps", json!({"id": id, "cmd": "true"})).await;
        created.expect(201);
        let found = created.header("warning");
        assert!(found.contains(warning) && found.is_empty() == warning.is_empty(), "{found}");
    }
}

#[tokio::test]
async fn an_app_whose_own_port_prevents_its_next_change_is_created_with_a_warning() {
    for (agents, minimum, is_warned) in [(1, 1, true), (2, 1, false), (1, 0, false)] {
        let master = TestMaster::new(agents).await;
        let strategy = json!({"minimumHealthCapacity": minimum, "maximumOverCapacity": 1});
        let ports = json!([{"port": 31_000}]);
        let mut door = json!({"id": "/door", "cmd": "sleep 1", "requirePorts": true, "portDefinitions": ports,
            "upgradeStrategy": strategy});
        let created = master.post("/v2/apps", door.clone()).await;
        created.expect(201);
        let warning = created.header("warning");
        assert_eq!(warning.contains("/door asks for port 31000 by number"), is_warned, "{warning}");
        door["cmd"] = "sleep 2".into();
        let changed = master.put("/v2/apps/door?force=true", door).await;
        changed.expect(200);
        assert_eq!(changed.header("warning"), "", "the first version had the port, too");
    }
}

#[tokio::test]
async fn the_removal_of_an_app_names_those_that_depend_on_it() {
    let master = TestMaster::new(0).await;
    for (id, on) in [("/db", json!([])), ("/web", json!(["/db"]))] {
        master.post("/v2/apps", json!({"id": id, "cmd": "true", "dependencies": on})).await.expect(201);
    }
    let removed = master.delete("/v2/apps/db").await;
    removed.expect(200);
    assert!(removed.header("warning").contains("/web depends on /db, which does not exist"));
    assert_eq!(master.delete("/v2/apps/web").await.header("warning"), "");
}

#[tokio::test]
async fn an_app_that_depends_on_one_that_does_not_exist_is_created_with_a_warning() {
    let master = TestMaster::new(0).await;
    let app = |id: &str, on: &[&str]| json!({"id": id, "cmd": "true", "dependencies": on});
    let created = master.post("/v2/apps", app("/shop/web", &["/shop/db", "/cache"])).await;
    created.expect(201);
    let warnings = created.headers.get_all("warning").iter();
    let mut warnings: Vec<&str> = warnings.map(|text| text.to_str().unwrap()).collect();
    warnings.sort_unstable();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[1].contains("/shop/web depends on /shop/db, which does not exist"), "{warnings:?}");
    // The same change creates one of these, and the other one is a group.
    let changed =
        master.put("/v2/apps", json!([app("/top", &["/cache", "/shop"]), app("/cache", &[])])).await;
    changed.expect(200);
    assert_eq!(changed.header("warning"), "");
}

/// `kubectl rollout undo` keeps the number, too. Marathon restores that of the version.
#[tokio::test]
async fn an_app_that_goes_back_can_keep_its_number_of_instances() {
    let master = TestMaster::new(0).await;
    let change = async |query: &str, document: Value| {
        master.put(&format!("/v2/apps/a{query}"), document).await.expect(200);
        master.settle().await;
        let app = master.get("/v2/apps/a").await.expect(200)["app"].clone();
        (app["cmd"].as_str().unwrap().to_owned(), app["instances"].as_u64().unwrap())
    };
    master.app("/a", json!({"cmd": "first"})).await;
    change("", json!({"cmd": "second"})).await;
    change("", json!({"instances": 4})).await;
    let single = json!({"cmd": "single", "instances": 1, "labels": {"MARATHON_SINGLE_INSTANCE_APP": "true"},
        "upgradeStrategy": {"minimumHealthCapacity": 0, "maximumOverCapacity": 0}});
    change("", single).await;
    change("", json!({"cmd": "second", "instances": 4, "labels": {}})).await;
    let versions = master.get("/v2/apps/a/versions").await.expect(200)["versions"].clone();
    for (query, version, expected) in [
        ("?keepInstances=true", 4, ("first", 4)),
        ("?keepInstances=true", 3, ("second", 4)),
        // The number is all that differs.
        ("?keepInstances=true", 3, ("second", 1)),
        ("", 2, ("second", 4)),
        // This version may not have more than one.
        ("?keepInstances=true", 1, ("single", 1)),
        ("", 2, ("second", 4)),
        ("", 4, ("first", 1)),
    ] {
        let found = change(query, json!({"version": versions[version]})).await;
        assert_eq!((found.0.as_str(), found.1), expected, "{version}{query}");
    }
}

/// `clusterctl deploy` asks for that: a person may have scaled an app whose file names no number.
#[tokio::test]
async fn a_definition_that_names_no_instances_can_keep_those_of_the_app() {
    let master = TestMaster::new(0).await;
    let instances = async || {
        master.settle().await;
        master.get("/v2/apps/g/a").await.expect(200)["app"]["instances"].clone()
    };
    let app = |id: &str| json!({"id": id, "cmd": "sleep 1000"});
    master.app("/g/a", json!({})).await;
    for (path, document) in [
        ("/v2/apps/g/a?partialUpdate=false", app("/g/a")),
        ("/v2/apps?partialUpdate=false", json!([app("/g/a")])),
        ("/v2/groups/g?force=false", json!({"id": "/g", "apps": [app("a")]})),
        ("/v1/apply?name=test", json!([app("/g/a")])),
    ] {
        master.put("/v2/apps/g/a", json!({"instances": 3})).await.expect(200);
        assert_eq!(instances().await, 3);
        master.put(&format!("{path}&keepInstances=true"), document.clone()).await.expect(200);
        assert_eq!(instances().await, 3, "{path}");
        master.put(path, document).await.expect(200);
        assert_eq!(instances().await, 1, "Marathon's clients get its default: {path}");
    }
    let named = json!({"cmd": "sleep 2000", "instances": 2});
    master.put("/v2/apps/g/a?partialUpdate=false&keepInstances=true", named).await.expect(200);
    assert_eq!(instances().await, 2);
}

/// People add such a strategy to the second version of an app with a port by number, since they are told to.
#[tokio::test]
async fn an_app_that_goes_back_can_keep_smaller_capacities() {
    let master = TestMaster::new(0).await;
    let strategy = |share: u32| json!({"minimumHealthCapacity": share, "maximumOverCapacity": share});
    master.app("/a", json!({"cmd": "first"})).await;
    let first = master.get("/v2/apps/a").await.expect(200)["app"]["version"].clone();
    // Marathon restores the version as it was, and so does a second request: the strategy is all that differs then.
    for (query, shares) in [("", &[1][..]), ("?keepInstances=true", &[0, 1][..])] {
        let second = json!({"cmd": "second", "upgradeStrategy": strategy(0)});
        master.put("/v2/apps/a", second).await.expect(200);
        master.settle().await;
        for share in shares {
            master.put(&format!("/v2/apps/a{query}"), json!({ "version": first })).await.expect(200);
            master.settle().await;
            let app = master.get("/v2/apps/a").await.expect(200)["app"].clone();
            assert_eq!(
                (&app["cmd"], &app["upgradeStrategy"]),
                (&json!("first"), &strategy(*share)),
                "{query}"
            );
        }
    }
}

/// A release with another number had failed, and the old tasks went on.
#[tokio::test]
async fn an_app_that_goes_back_from_a_stopped_release_keeps_the_number_that_serves() {
    let mut master = TestMaster::new(1).await;
    master.app("/a", json!({"instances": 2})).await;
    let first = master.get("/v2/apps/a").await.expect(200)["app"]["version"].clone();
    master.put("/v2/apps/a", json!({"instances": 3})).await.expect(200);
    master.settle().await;
    master.task("/a", 1, TaskState::Running).await;
    master.put("/v2/apps/a", json!({"cmd": "broken", "instances": 2})).await.expect(200);
    master.task("/a", 1, TaskState::Failed).await;
    assert!(master.cluster.state().deployments.values().all(|deployment| deployment.is_stopped()));
    let path = "/v2/apps/a?force=true&keepInstances=true";
    master.put(path, json!({"version": first})).await.expect(200);
    let app = &master.get("/v2/apps/a").await.expect(200)["app"];
    assert_eq!((&app["cmd"], &app["instances"]), (&json!("sleep 1000"), &json!(3)));
}

/// `--force` of `clusterctl scale` started the broken definition again.
#[tokio::test]
async fn while_a_release_is_stopped_what_serves_can_be_scaled() {
    for (query, command, outdated) in
        [("force=true", "broken", 1), ("force=true&stable=true", "sleep 1000", 0)]
    {
        let mut master = TestMaster::new(1).await;
        master.app("/a", json!({})).await;
        master.task("/a", 1, TaskState::Running).await;
        master.put("/v2/apps/a", json!({"cmd": "broken"})).await.expect(200);
        master.task("/a", 1, TaskState::Failed).await;
        assert!(master.cluster.state().deployments.values().all(|deployment| deployment.is_stopped()));
        let change = json!({"instances": 3}).to_string();
        master.call("PATCH", "/v2/apps/a?stable=true", change.clone()).await.expect(409);
        master.call("PATCH", &format!("/v2/apps/a?{query}"), change).await.expect(200);
        let state = master.cluster.state();
        let entry = state.app(&"/a".parse().unwrap()).unwrap();
        assert_eq!((entry.app.cmd.as_deref(), entry.app.instances), (Some(command), 3), "{query}");
        assert_eq!(entry.task_summary.outdated, outdated, "{query}");
        let versions = master.get("/v2/apps/a/versions").await.expect(200);
        let earlier = json!({"version": versions["versions"][1]}).to_string();
        master.call("PATCH", "/v2/apps/a?stable=true&force=true", earlier).await.expect(200);
    }
}
