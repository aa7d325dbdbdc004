//! Tests of `sharedVolumes`, `restart`, `autoscale`, published ports and the smaller fields that Compose files need.

use gantry_spec::app::{self, AppUpdate, PackedApp, UnreachableStrategy};
use gantry_spec::features::Features;
use gantry_spec::{App, Violations, pod};
use serde_json::{Value, json};

fn create(fields: &Value) -> Result<App, Violations> {
    let mut document = json!({"id": "/shop/db", "container": {"docker": {"image": "db"}}});
    document.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    app::create(&document, &Features::default())
}

fn mount(fields: Value) -> Value {
    let mut mount = json!({"name": "db_Data.1", "target": "/data"});
    mount.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    json!([mount])
}

fn autoscale() -> Value {
    json!({"min": 2, "max": 10, "cpuPercent": 70})
}

#[test]
fn each_field_is_stored_read_back_and_hidden_from_marathons_clients() {
    for fields in [
        json!({"sharedVolumes": mount(json!({"readOnly": true, "subPath": "a/b", "noCopy": true}))}),
        json!({"restart": {"policy": "ON_FAILURE", "attempts": 3}, "runToCompletion": true}),
        json!({"autoscale": autoscale()}),
        json!({"sharedVolumes": mount(json!({})), "mirror": {"everySeconds": 5}, "failover": {}}),
        json!({"sharedVolumes": mount(json!({})), "backupDump": "pg_dumpall", "backupExclude": ["db_Data.1"]}),
        json!({"keepUnhealthy": true, "plainEnv": true}),
        json!({"keepChangedFiles": true, "pinnedImages": {"web": format!("@sha256:{:064}", 0)}}),
        json!({"sharedVolumes": mount(json!({"perInstance": true})), "indexed": true, "restart": {"policy": "NEVER"}}),
        json!({"restartInPlace": true, "dependencyConditions": {}}),
        json!({"dependencies": ["/db"], "dependencyConditions": {"/db": "READY"}}),
        json!({"routes": [{"tcpPort": 5432, "publish": "loopback"}]}),
        json!({"healthChecks": [{"protocol": "COMMAND", "command": {"argv": ["check", "it's"]}}]}),
    ] {
        let app = create(&fields).unwrap();
        assert_eq!(*PackedApp::of(&app).unpack(), app);
        assert!(app::unknown_fields(&json!(app)).is_empty(), "{fields}");
        assert_eq!(create(&json!(app)).unwrap(), app);
        assert!(app.has_extensions() && !app.without_extensions().has_extensions(), "{fields}");
    }
}

#[test]
fn a_setting_that_cannot_work_is_rejected_at_its_field() {
    let never = json!({"policy": "NEVER"});
    let twice = json!([{"name": "a", "target": "/data"}, {"name": "b", "target": "/data/"}]);
    for (fields, path) in [
        (json!({"sharedVolumes": mount(json!({"name": "../x"}))}), "/sharedVolumes(0)/name"),
        (json!({"sharedVolumes": mount(json!({"target": "data"}))}), "/sharedVolumes(0)/target"),
        (json!({"sharedVolumes": mount(json!({"target": "/"}))}), "/sharedVolumes(0)/target"),
        (json!({"sharedVolumes": mount(json!({"subPath": "a/../.."}))}), "/sharedVolumes(0)/subPath"),
        (json!({"sharedVolumes": mount(json!({"source": "./data"}))}), "/sharedVolumes(0)/source"),
        (json!({"sharedVolumes": mount(json!({"perInstance": true}))}), "/sharedVolumes(0)/perInstance"),
        (json!({"pinnedImages": {"web": "busybox"}}), "/pinnedImages/web"),
        (json!({"sharedVolumes": mount(json!({})), "backupExclude": ["other"]}), "/backupExclude"),
        (json!({"sharedVolumes": twice}), "/sharedVolumes(1)/target"),
        (json!({"sharedVolumes": mount(json!({})), "perAgent": true}), "/sharedVolumes"),
        (json!({"sharedVolumes": mount(json!({})), "container": null, "cmd": "true"}), "/sharedVolumes"),
        (json!({"sharedVolumes": mount(json!({})), "autoscale": autoscale()}), "/autoscale"),
        (json!({"autoscale": {"min": 0, "max": 2, "cpuPercent": 70}}), "/autoscale/min"),
        (json!({"autoscale": {"min": 3, "max": 2, "cpuPercent": 70}}), "/autoscale/max"),
        (json!({"autoscale": {"min": 1, "max": 2}}), "/autoscale"),
        (json!({"autoscale": autoscale(), "cpus": 0}), "/autoscale/cpuPercent"),
        (json!({"autoscale": autoscale(), "perAgent": true}), "/autoscale"),
        (json!({"mirror": {}}), "/mirror"),
        (json!({"propagateMounts": true}), "/propagateMounts"),
        (
            json!({"sharedVolumes": mount(json!({})), "failover": {"leaseSeconds": 1}}),
            "/failover/leaseSeconds",
        ),
        (
            json!({"sharedVolumes": mount(json!({})), "failover": {"maxAgeSeconds": 60}}),
            "/failover/maxAgeSeconds",
        ),
        (json!({"runToCompletion": true}), "/runToCompletion"),
        (json!({"restartInPlace": true, "restartTogether": true}), "/restartInPlace"),
        (json!({"dependencyConditions": {"/db": "READY"}}), "/dependencyConditions"),
        (json!({"startOnAttach": true}), "/startOnAttach"),
        (json!({"restart": {"policy": "NEVER", "attempts": 1}}), "/restart/attempts"),
        (json!({"restart": never, "perAgent": true}), "/restart"),
        (json!({"routes": [{"host": "a.example.com", "publish": "all"}]}), "/routes(0)/publish"),
        (json!({"files": [{"content": "a", "target": "a"}]}), "/files(0)/content"),
    ] {
        let found = create(&fields).unwrap_err().list;
        assert_eq!(found.iter().map(|it| it.path.as_str()).collect::<Vec<_>>(), [path], "{fields}");
    }
}

#[test]
fn an_app_that_writes_to_a_shared_volume_never_has_two_tasks_by_default() {
    let fields = json!({"sharedVolumes": mount(json!({}))});
    let plain = create(&json!({})).unwrap();
    let reader = create(&json!({"sharedVolumes": mount(json!({"readOnly": true}))})).unwrap();
    let updated = |app: &App| match app::update(app, &fields, &Features::default()) {
        Ok(AppUpdate::Define(updated)) => *updated,
        _ => panic!("refused"),
    };
    for app in [create(&fields).unwrap(), updated(&plain), updated(&reader)] {
        assert_eq!(
            json!(app.upgrade_strategy),
            json!({"maximumOverCapacity": 0, "minimumHealthCapacity": 0})
        );
        assert_eq!(app.unreachable_strategy, UnreachableStrategy::Disabled);
        assert_eq!(Vec::from_iter(app.shared_volume_ids()), ["/shop/db_Data.1"]);
    }
    assert_eq!(reader.upgrade_strategy, plain.upgrade_strategy);
}

#[test]
fn a_pod_has_autoscale_which_replaces_no_task() {
    let container =
        json!({"name": "a", "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"shell": "true"}}});
    let document = json!({"id": "/a", "containers": [container], "autoscale": autoscale()});
    let pod = pod::create(&document, &Features::default()).unwrap();
    assert_eq!(pod::document(&pod)["autoscale"], autoscale());
    assert!(!pod.has_run_extensions());
}
