//! Partial updates: fields that are absent stay, nested objects are replaced as a whole
//! (marathon.md section 1.1).

use gantry_spec::app::{App, AppUpdate, EnvValue, create, create_from_update, update};
use gantry_spec::features::Features;
use gantry_spec::{Timestamp, Violations};
use serde_json::{Value, json};

fn existing() -> App {
    let document = json!({
        "id": "/shop/web", "cmd": "sleep 1000", "cpus": 0.5, "instances": 2, "role": "shop",
        "env": {"A": "1", "B": "2"}, "labels": {"tier": "web"}, "user": "web",
        "resourceLimits": {"cpus": "unlimited"},
        "executorResources": {"cpus": 1},
        "constraints": [["rack", "CLUSTER", "1"]]
    });
    let app = create(&document, &Features::default()).unwrap();
    App { version: Timestamp::from_millis(5), ..app }
}

/// Returns the definition that a valid update makes of an app.
fn define(app: &App, document: Value) -> App {
    match update(app, &document, &Features::default()) {
        Ok(AppUpdate::Define(app)) => *app,
        other => panic!("{other:?}"),
    }
}

fn updated(document: Value) -> Result<App, Violations> {
    match update(&existing(), &document, &Features::default())? {
        AppUpdate::Define(app) => Ok(*app),
        AppUpdate::Rollback(version) => panic!("a rollback to {version}"),
    }
}

fn violations(document: Value) -> Vec<(String, String)> {
    let violations = updated(document).unwrap_err();
    violations.list.into_iter().map(|violation| (violation.path, violation.message)).collect()
}

#[test]
fn the_missing_number_of_a_strategy_has_the_default_of_the_app() {
    let numbers =
        |app: App| (app.upgrade_strategy.minimum_health_capacity, app.upgrade_strategy.maximum_over_capacity);
    let created = |indexed: bool, strategy: Value| {
        let document = json!({"id": "/a", "cmd": "true", "indexed": indexed, "upgradeStrategy": strategy});
        create(&document, &Features::default()).map(numbers)
    };
    assert_eq!(created(false, json!({"minimumHealthCapacity": 0})).unwrap(), (0.0, 1.0));
    assert_eq!(created(false, json!({"maximumOverCapacity": 0.5, "canary": 0})).unwrap(), (1.0, 0.5));
    assert_eq!(created(true, json!({"minimumHealthCapacity": 0})).unwrap(), (0.0, 0.0));
    assert!(created(true, json!({"maximumOverCapacity": 1})).is_err());
    assert!(created(false, json!({"minimumHealthCapacity": 2})).is_err());

    let before = updated(json!({"upgradeStrategy": {"maximumOverCapacity": 0.5}})).unwrap();
    assert_eq!(
        numbers(define(&before, json!({"upgradeStrategy": {"minimumHealthCapacity": 0}}))),
        (0.0, 1.0)
    );
}

#[test]
fn fields_missing_in_an_update_keep_their_value() {
    let app = updated(json!({"instances": 5, "env": {"C": "3"}, "cmd": null, "id": "/other"})).unwrap();
    let before = existing();
    assert_eq!(app.instances, 5);
    assert_eq!(serde_json::to_value(&app.env).unwrap(), json!({"C": "3"}), "replaced whole");
    assert_eq!((app.id, app.cmd, app.user), (before.id, before.cmd, before.user));
    assert_eq!((app.labels, app.role), (before.labels, before.role));
    assert_eq!((app.constraints, app.version), (before.constraints, before.version));
}

/// An update replaces all variables, so null would remove the others as well.
#[test]
fn an_update_with_a_variable_that_is_null_is_refused() {
    let expected = [("/env/B".to_owned(), "error.expected.jsobject".to_owned())];
    assert_eq!(violations(json!({"env": {"B": null}})), expected);
    assert!(updated(json!({"env": null})).is_ok(), "a field that is null is absent");
}

/// Earlier releases accepted such names.
#[test]
fn an_app_keeps_a_variable_whose_name_new_ones_must_not_have() {
    let mut current = existing();
    current.env.insert("A=B".to_owned(), EnvValue::Plain("c".to_owned()));
    for document in [json!({"instances": 3}), json!({"env": {"A=B": "d"}})] {
        assert!(update(&current, &document, &Features::default()).is_ok(), "{document}");
    }
    assert!(update(&current, &json!({"env": {"C=D": "e"}}), &Features::default()).is_err());
}

/// Earlier releases accepted such labels.
#[test]
fn an_app_keeps_a_docker_label_that_new_ones_must_not_have() {
    let with_labels = |labels: &[&str]| {
        let parameters: Vec<Value> =
            labels.iter().map(|label| json!({"key": "label", "value": label})).collect();
        json!({"container": {"type": "DOCKER", "docker": {"image": "web", "parameters": parameters}}})
    };
    let mut current = updated(with_labels(&["a=b"])).unwrap();
    let docker = current.container.as_mut().and_then(|container| container.docker.as_mut()).unwrap();
    docker.parameters[0].value = "MESOS_TASK_ID=a".into();
    for document in [json!({"instances": 3}), with_labels(&["MESOS_TASK_ID=a"]), with_labels(&["a=b"])] {
        assert!(update(&current, &document, &Features::default()).is_ok(), "{document}");
    }
    let refused =
        update(&current, &with_labels(&["a=b", "MESOS_TASK_ID"]), &Features::default()).unwrap_err();
    assert_eq!(refused.list[0].path, "/container/docker/parameters(1)/value");
}

/// Marathon drops these two, and so restarts every task of an app that is scaled.
#[test]
fn limits_and_executor_resources_missing_in_an_update_are_kept() {
    let (app, before) = (updated(json!({"instances": 3})).unwrap(), existing());
    assert_eq!(
        (&app.resource_limits, app.executor_resources),
        (&before.resource_limits, before.executor_resources)
    );
    assert!(app.resource_limits.is_some() && app.executor_resources.is_some());
    let app = updated(json!({"resourceLimits": {"mem": 512}})).unwrap();
    assert_eq!(serde_json::to_value(app.resource_limits).unwrap(), json!({"mem": 512}));
}

/// Clients of Marathon send back the `upgradeStrategy` that they were shown, without our fields.
#[test]
fn an_update_keeps_extensions_that_it_does_not_name() {
    let shown = |app: &App| serde_json::to_value(app).unwrap()["upgradeStrategy"].clone();
    let app = define(&existing(), json!({"taskKillDelaySeconds": 0, "upgradeStrategy": {"canary": 1}}));
    let both = json!({"maximumOverCapacity": 1, "minimumHealthCapacity": 1, "canary": 1});
    assert_eq!((shown(&app), app.task_kill_delay_seconds), (both, Some(0)), "Marathon's numbers stay");
    let app =
        define(&app, json!({"upgradeStrategy": {"maximumOverCapacity": 0, "minimumHealthCapacity": 0.5}}));
    let both = json!({"maximumOverCapacity": 0, "minimumHealthCapacity": 0.5, "canary": 1});
    assert_eq!((shown(&app), app.task_kill_delay_seconds), (both, Some(0)), "ours stay");
    let app = define(
        &app,
        json!({"upgradeStrategy": {"autoRevert": true, "canary": 0, "minHealthySeconds": null}}),
    );
    assert_eq!(app.upgrade_strategy.release.canary, Some(0));
    assert_eq!(app.upgrade_strategy.release.auto_revert, Some(true));
    assert_eq!(app.upgrade_strategy.release.min_healthy_millis(), 5_000, "the default");
    let seen = json!({"maximumOverCapacity": 0, "minimumHealthCapacity": 0.5});
    assert_eq!(shown(&app.without_extensions()), seen);
}

#[test]
fn an_update_keeps_the_checksums_that_marathons_clients_do_not_see() {
    let (digest, uri) = ("0a".repeat(32), "https://h/a.tgz");
    let app = define(&existing(), json!({"fetch": [{"uri": uri, "sha256": digest.to_uppercase()}]}));
    assert_eq!(app.fetch[0].sha256.as_ref(), Some(&digest));
    let seen = serde_json::to_value(&*app.without_extensions()).unwrap()["fetch"].clone();
    assert_eq!(seen, json!([{"uri": uri, "extract": true, "executable": false, "cache": false}]));
    assert_eq!(define(&app, json!({ "fetch": seen })), app);
    assert_eq!(define(&app, json!({"uris": ["https://h/b.tgz"]})).fetch[0].sha256, None, "another file");
    let violations = violations(json!({"fetch": [{"uri": uri, "sha256": "md5"}]}));
    assert_eq!(violations[0].0, "/fetch(0)/sha256");
}

#[test]
fn an_update_keeps_the_devices_that_marathons_clients_do_not_see() {
    let app = updated(json!({"devices": {"fpga": 2}})).unwrap();
    assert_eq!(app.devices_by_kind().collect::<Vec<_>>(), [("fpga", 2)]);
    let seen = serde_json::to_value(&*app.without_extensions()).unwrap();
    assert!(seen.get("devices").is_none() && app.has_run_extensions());
    let Ok(AppUpdate::Define(again)) = update(&app, &json!({"cmd": "sleep 2"}), &Features::default()) else {
        panic!("it is a definition")
    };
    assert_eq!(again.devices, app.devices);
    for (wrong, message) in
        [(json!({"gpu": 1}), "`\"gpus\": 1`"), (json!({"FPGA": 1}), "lower-case"), (json!({"fpga": 0}), "")]
    {
        let violations = violations(json!({ "devices": wrong }));
        assert!(
            violations[0].0.starts_with("/devices") && violations[0].1.contains(message),
            "{violations:?}"
        );
    }
}

#[test]
fn instances_with_numbers_are_never_more_than_wanted() {
    let create = |fields: Value| {
        let mut document = json!({"id": "/web", "cmd": "sleep 1", "indexed": true});
        document.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        create(&document, &Features::default())
    };
    let app = create(json!({})).unwrap();
    let strategy = app.upgrade_strategy;
    assert_eq!((strategy.maximum_over_capacity, strategy.minimum_health_capacity), (0.0, 0.5));
    assert!(app.has_run_extensions() && !app.without_extensions().indexed);
    for (field, value) in [("maximumOverCapacity", 1), ("canary", 1)] {
        let mut strategy = json!({"maximumOverCapacity": 0, "minimumHealthCapacity": 1});
        strategy[field] = json!(value);
        let violations = create(json!({ "upgradeStrategy": strategy })).unwrap_err();
        assert_eq!(violations.list[0].path, format!("/upgradeStrategy/{field}"));
    }
}

#[test]
fn an_update_to_args_that_keeps_cmd_is_refused() {
    let violations = violations(json!({"args": ["sleep", "1"]}));
    assert!(
        violations.iter().any(|(path, message)| path == "/" && message.contains("one of 'cmd' or 'args'"))
    );
}

#[test]
fn the_network_can_be_changed() {
    let app = updated(json!({"networks": [{"mode": "container/bridge"}], "container": {"type": "MESOS"}}));
    let app = app.unwrap();
    assert!(!app.is_host_mode() && app.port_definitions.is_none());
    let bridge = json!({"docker": {
        "image": "i", "network": "BRIDGE", "portMappings": [{"containerPort": 80}]
    }});
    let app = updated(json!({"container": bridge})).unwrap();
    assert!(!app.is_host_mode());
    assert_eq!(app.ports().len(), 1);
    let app = updated(json!({"ports": [8080]})).unwrap();
    assert_eq!(app.ports()[0].service_port, 8080);
}

#[test]
fn a_version_alone_is_a_rollback() {
    let time: Timestamp = "2020-01-01T00:00:00Z".parse().unwrap();
    let rollback = |document| update(&existing(), &document, &Features::default());
    let version = "2020-01-01T01:00:00.000+01:00";
    assert_eq!(rollback(json!({"version": version})), Ok(AppUpdate::Rollback(time)));
    assert_eq!(rollback(json!({"version": version, "id": "/shop/web"})), Ok(AppUpdate::Rollback(time)));
    let violations = violations(json!({"version": version, "cpus": 1}));
    let message = "The 'version' field may only be combined with the 'id' field.";
    assert_eq!(violations, [("/".to_owned(), message.to_owned())]);
}

#[test]
fn an_app_that_is_created_from_an_update_meets_the_rules_of_both() {
    let created = |document: &Value| create_from_update(document, &Features::default());
    let whole = json!({"id": "b", "cmd": "true", "dependencies": ["a", "/a", "c"]});
    assert_eq!(created(&whole), create(&whole, &Features::default()));
    assert_eq!(created(&whole).unwrap().dependencies, ["/a", "/c"]);
    let version = "2020-01-01T00:00:00Z";
    for (document, message) in [
        (
            json!({"id": "/b", "cmd": "true", "version": version}),
            "The 'version' field may only be combined with the 'id' field.",
        ),
        (
            json!({"id": "/b", "version": version}),
            "AppDefinition must either contain one of 'cmd' or 'args', and/or a 'container'.",
        ),
    ] {
        assert_eq!(created(&document).unwrap_err().list[0].message, message);
    }
}

#[test]
fn an_update_with_contradictory_fields_is_refused() {
    let both = json!({"networks": [{"mode": "host"}],
        "container": {"docker": {"image": "i"}, "portMappings": [{}]}});
    assert_eq!(violations(both)[0].1, "portMappings are not allowed with host-networking");
    let both = json!({"networks": [{"mode": "container/bridge"}], "portDefinitions": [{}]});
    assert_eq!(violations(both)[0].1, "portDefinitions are only allowed with host-networking");
    assert_eq!(violations(json!({"cpus": "x"}))[0].1, "error.expected.jsnumber");
}

/// A role that the app already has stays allowed, whatever the rules for new apps are (marathon.md
/// section 2c).
#[test]
fn the_role_of_the_app_stays_allowed() {
    let odd = App { role: "legacy".to_owned(), ..existing() };
    let outcome = update(&odd, &json!({"instances": 3}), &Features::default());
    assert!(matches!(outcome, Ok(AppUpdate::Define(app)) if app.role == "legacy"));
    assert_eq!(violations(json!({"role": "legacy"}))[0].1, "got legacy, expected one of: [*, shop]");
}

#[test]
fn an_update_keeps_the_time_after_which_agents_end_tasks_without_a_leader() {
    let define = |app: &App, strategy: Value| define(app, json!({ "unreachableStrategy": strategy }));
    let shown = |app: &App| serde_json::to_value(app).unwrap()["unreachableStrategy"].clone();
    let marathons = json!({"inactiveAfterSeconds": 10, "expungeAfterSeconds": 20});
    let plain = define(&existing(), marathons.clone());
    assert_eq!(plain.stop_after_millis(), None);
    let app = define(&plain, json!({"stopAfterSeconds": 60}));
    let both = json!({"inactiveAfterSeconds": 10, "expungeAfterSeconds": 20, "stopAfterSeconds": 60});
    assert_eq!(shown(&app), both, "Marathon's numbers stay");
    assert_eq!(app.stop_after_millis(), Some(60_000));
    assert_eq!((plain.lease_over_millis(), app.lease_over_millis()), (None, Some(67_600)));
    let grace_after = [59_999, 60_000, 62_000, 90_000].map(|silence| app.isolated_grace_millis(silence));
    assert_eq!(grace_after, [None, Some(3_000), Some(1_000), Some(0)]);
    assert_eq!(plain.isolated_grace_millis(u64::MAX), None);
    assert_eq!(shown(&app.without_extensions()), marathons);
    assert!(app.has_run_extensions() && !app.without_extensions().has_extensions());
    assert_eq!(define(&app, marathons), app, "ours stays");
    assert_eq!(define(&app, json!({"stopAfterSeconds": 0})), plain, "0 turns it off");
    assert_eq!(shown(&define(&app, json!("disabled"))), "disabled");
}

#[test]
fn the_time_after_which_agents_end_tasks_without_a_leader_has_bounds() {
    let strategy = |seconds: Value| json!({"unreachableStrategy": {"stopAfterSeconds": seconds}});
    for seconds in [10, 86_400] {
        assert_eq!(updated(strategy(json!(seconds))).unwrap().stop_after_millis(), Some(seconds * 1000));
    }
    for wrong in [json!(9), json!(86_401), json!(-1), json!("60")] {
        let violations = violations(strategy(wrong));
        assert_eq!(violations[0].0, "/unreachableStrategy/stopAfterSeconds");
    }
    let disabled = updated(json!({"unreachableStrategy": "disabled"})).unwrap();
    let refused = update(&disabled, &strategy(json!(60)), &Features::default()).unwrap_err();
    assert!(refused.to_string().contains("disabled"), "{refused}");
}

#[test]
fn tasks_with_numbers_are_replaced_on_lost_machines_only_if_the_app_says_when_they_end_there() {
    let shown = |app: &App| serde_json::to_value(app).unwrap()["unreachableStrategy"].clone();
    let replaced = json!({"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0});
    let stopped = json!({"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0, "stopAfterSeconds": 60});
    let document = json!({"id": "/web", "cmd": "sleep 1", "indexed": true});
    let app = create(&document, &Features::default()).unwrap();
    assert_eq!((shown(&app), &define(&app, document)), (json!("disabled"), &app));
    for (seconds, expected) in [(60, &stopped), (0, &replaced)] {
        let changed = define(&app, json!({"unreachableStrategy": {"stopAfterSeconds": seconds}}));
        assert_eq!(shown(&changed), *expected);
        assert_eq!(
            define(&changed, json!({"instances": 3, "indexed": true})).unreachable_strategy,
            changed.unreachable_strategy
        );
    }
    let plain = define(&app, json!({"indexed": false}));
    assert_eq!((shown(&plain), &define(&plain, json!({"indexed": true}))), (replaced, &app));
    let named = define(&app, json!({"unreachableStrategy": {"expungeAfterSeconds": 9}}));
    assert_eq!(define(&named, json!({"indexed": false})).unreachable_strategy, named.unreachable_strategy);
}
