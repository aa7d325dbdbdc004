//! The rules that `tests/conformance/documents.jsonl` does not cover: one line of `tests/conformance/app-rules.jsonl` for
//! each, and the results of normalisation (marathon.md sections 2.1 to 2.12 and 3).

use gantry_spec::Violations;
use gantry_spec::app::{App, create, unknown_fields, update};
use gantry_spec::features::{FEATURE_NAMES, Features};
use gantry_spec::limits::*;
use serde_json::{Value, json};

/// Returns a small valid app with `fields` merged into it.
fn app(fields: Value) -> Value {
    let mut document = json!({"id": "/foo", "cmd": "sleep 1000"});
    for (name, field) in fields.as_object().expect("tables give objects") {
        document[name] = field.clone();
    }
    document
}

fn all_features() -> Features {
    Features { enabled: FEATURE_NAMES.iter().map(|name| (*name).to_owned()).collect(), ..Features::default() }
}

fn refused(document: &Value) -> Violations {
    match create(document, &all_features()) {
        Ok(_) => panic!("accepted: {document}"),
        Err(violations) => violations,
    }
}

/// Each line contains the fields that violate a rule, and the path and the whole message of the response.
#[test]
fn every_rule_answers_with_its_path_and_text() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/conformance/app-rules.jsonl");
    let text = std::fs::read_to_string(path).unwrap();
    let rules: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(rules.len() >= 81, "{} rules", rules.len());
    for rule in rules {
        let violations = refused(&app(rule["fields"].clone()));
        assert_eq!(violations.malformed, rule["malformed"] == true, "{rule}: {violations}");
        let mut list = violations.list.iter();
        let reported =
            list.any(|violation| rule["path"] == violation.path && rule["message"] == violation.message);
        assert!(reported, "{rule}: {violations}");
    }
}

#[test]
fn texts_that_are_too_long_are_refused() {
    for fields in
        [json!({"fetch": [{"uri": "x".repeat(1025)}]}), json!({"networks": [{"name": "a".repeat(64)}]})]
    {
        assert_eq!(refused(&app(fields)).list[0].message, "error.maxLength");
    }
    assert!(refused(&json!([])).malformed);
}

#[test]
fn features_that_are_off_are_named() {
    assert!(create(&app(json!({"gpus": 1})), &Features::default()).is_ok(), "GPUs need no feature");
    let secret = app(json!({"env": {"A": {"secret": "s"}}, "secrets": {"s": {"source": "x"}}}));
    let off = create(&secret, &Features::default()).unwrap_err();
    assert!(off.list.iter().any(|violation| violation.path == "/env"), "{off}");
    let message = "Feature secrets is not enabled. Enable with --enable_features secrets)";
    assert!(off.list.iter().any(|violation| violation.message == message), "{off}");
}

#[test]
fn all_wrong_fields_are_told_at_once() {
    let violations = refused(&json!({"cpus": "1", "mem": [], "ports": [true, "x"], "instances": 0.5}));
    let paths: Vec<&str> = violations.list.iter().map(|violation| violation.path.as_str()).collect();
    assert_eq!(paths, ["/id", "/cpus", "/instances", "/mem", "/ports(0)", "/ports(1)"]);
    let answer = refused(&app(json!({"cmd": "x", "constraints": [["a"], ["", "LIKE"]], "role": "b"})));
    assert_eq!(answer.to_json()["details"].as_array().unwrap().len(), 4, "{answer}");
}

#[test]
fn at_most_1000_violations_are_reported() {
    let ports: Vec<Value> = (0..100_000).map(|_| json!("x")).collect();
    assert_eq!(refused(&app(json!({"ports": ports}))).list.len(), 1000);
    let mappings: Vec<Value> = (0..PORTS_MAX).map(|_| json!({"networkNames": ["nope", "neither"]})).collect();
    let container = json!({"type": "MESOS", "portMappings": mappings});
    let violations = refused(&app(json!({"networks": [{"name": "a"}], "container": container})));
    assert_eq!(violations.list.len(), 1000);
}

/// A document at a limit is accepted; one above it is refused with a message that names the limit.
#[test]
fn a_document_above_a_limit_is_refused_with_the_limit() {
    let numbered = |count: usize, item: fn(usize) -> Value| (0..count).map(item).collect::<Vec<Value>>();
    let ids = |over: usize| {
        let id = "/s".repeat(ID_SEGMENTS_MAX - 1 + over);
        [json!({"id": format!("{id}/x")}), json!({"dependencies": [format!("{id}/x")]})]
    };
    let long = |over: usize| json!({"id": format!("/{}", "x".repeat(ID_BYTES_MAX - 1 + over))});
    let dependencies =
        |over| json!({"dependencies": numbered(DEPENDENCIES_MAX + over, |n| json!(format!("/a{n}")))});
    // All of them are `/a`, but that is only found out of as many as are allowed.
    let equal =
        |over| json!({"dependencies": numbered(DEPENDENCIES_MAX + over, |n| json!("/".repeat(n) + "a"))});
    let ports = |over| json!({"portDefinitions": numbered(PORTS_MAX + over, |n| json!({"port": n}))});
    let checks = |over| json!({"healthChecks": numbered(HEALTH_CHECKS_MAX + over, |n| json!({"path": format!("/{n}")}))});
    let pattern =
        |over| json!({"constraints": [["rack", "LIKE", "x".repeat(PATTERN_TEXT_BYTES_MAX + over)]]});
    let options = |over: usize| {
        let deep = (1..VOLUME_OPTIONS_DEPTH_MAX + over).fold(json!("x"), |inner, _| json!([inner]));
        let options =
            json!({"pluginName": "nfs", "x": deep, "capability": {"accessMode": "A", "accessType": "mount"}});
        let external = json!({"name": "n", "provider": "csi", "options": options});
        let volume = json!({"containerPath": "/p", "mode": "RW", "external": external});
        json!({"container": {"type": "MESOS", "volumes": [volume]}})
    };
    let [id, dependency] = ids(0);
    let [deep_id, deep_dependency] = ids(1);
    for (good, bad, limit) in [
        (id, deep_id, ID_SEGMENTS_MAX),
        (dependency, deep_dependency, ID_SEGMENTS_MAX),
        (long(0), long(1), ID_BYTES_MAX),
        (dependencies(0), dependencies(1), DEPENDENCIES_MAX),
        (equal(0), equal(1), DEPENDENCIES_MAX),
        (ports(0), ports(1), PORTS_MAX),
        (checks(0), checks(1), HEALTH_CHECKS_MAX),
        (pattern(0), pattern(1), PATTERN_TEXT_BYTES_MAX),
        (options(0), options(1), VOLUME_OPTIONS_DEPTH_MAX),
    ] {
        create(&app(good), &all_features()).unwrap_or_else(|violations| panic!("{limit}: {violations}"));
        let violations = refused(&app(bad));
        assert!(
            violations.list.iter().any(|violation| violation.message.contains(&limit.to_string())),
            "{violations}"
        );
    }
}

/// Each of these patterns is small enough by itself. Patterns that the app already has are not checked again.
#[test]
fn the_patterns_of_an_app_are_limited_in_memory() {
    let patterns = |count: usize| {
        (0..count).map(|n| json!([format!("f{n}"), "LIKE", format!(r"\w+{n}")])).collect::<Vec<_>>()
    };
    let small = create(&app(json!({"constraints": patterns(16)})), &all_features()).unwrap();
    let violations = refused(&app(json!({"constraints": patterns(17)})));
    assert!(violations.list[0].message.contains(&PATTERNS_BYTES_MAX.to_string()), "{violations}");
    let stored = App { constraints: [&small.constraints[..], &small.constraints].concat(), ..small };
    assert!(update(&stored, &json!({"instances": 2}), &all_features()).is_ok());
}

#[test]
fn deprecated_fields_become_what_replaced_them() {
    let shown = |fields: Value| serde_json::to_value(create(&app(fields), &all_features()).unwrap()).unwrap();
    let app = shown(json!({"ports": [8080, 0], "uris": ["http://h/a.tgz", "http://h/b"]}));
    assert_eq!(
        app["portDefinitions"],
        json!([
            {"port": 8080, "protocol": "tcp"}, {"port": 0, "protocol": "tcp"}
        ])
    );
    assert_eq!(app["fetch"][0]["extract"], true);
    assert_eq!(app["fetch"][1]["extract"], false);
    let app = shown(json!({"container": {"docker": {"image": "i", "network": "bridge",
        "portMappings": [{"containerPort": 80}]}}}));
    assert_eq!(app["networks"], json!([{"mode": "container/bridge"}]));
    assert_eq!(
        app["container"]["portMappings"],
        json!([
            {"containerPort": 80, "hostPort": 0, "labels": {}, "protocol": "tcp", "servicePort": 0}
        ])
    );
    let app = shown(json!({"ipAddress": {"networkName": "net", "labels": {"a": "b"},
        "discovery": {"ports": [{"number": 80, "name": "http", "protocol": "UDP"}]}}}));
    assert_eq!(app["networks"], json!([{"mode": "container", "name": "net", "labels": {"a": "b"}}]));
    assert_eq!(
        app["container"],
        json!({"type": "MESOS", "volumes": [], "portMappings": [
            {"containerPort": 80, "labels": {}, "name": "http", "protocol": "udp", "servicePort": 0}
        ]})
    );
    let app = shown(json!({"ipAddress": {"networkName": "mesos-bridge"}}));
    assert_eq!(app["networks"], json!([{"mode": "container/bridge"}]));
    let app = shown(json!({"ipAddress": {"networkName": "someUserNetwork.2"}}));
    assert_eq!(app["networks"], json!([{"mode": "container", "name": "someUserNetwork.2"}]));
}

#[test]
fn defaults_follow_the_network_mode_and_the_volumes() {
    let shown = |fields: Value| serde_json::to_value(create(&app(fields), &all_features()).unwrap()).unwrap();
    let host = shown(json!({"healthChecks": [{}, {"protocol": "COMMAND", "command": {"value": "true"}}]}));
    assert_eq!(host["portDefinitions"], json!([{"name": "default", "port": 0, "protocol": "tcp"}]));
    assert_eq!(host["healthChecks"][0]["portIndex"], 0);
    assert_eq!(host["healthChecks"][0]["ignoreHttp1xx"], false);
    assert!(host["healthChecks"][1].get("portIndex").is_none());
    assert!(host.get("container").is_none());
    let bridge = shown(json!({"networks": [{"mode": "container/bridge"}], "requirePorts": true}));
    assert_eq!(bridge["requirePorts"], false);
    assert!(bridge.get("portDefinitions").is_none());
    assert_eq!(
        bridge["container"]["portMappings"],
        json!([
            {"containerPort": 0, "hostPort": 0, "labels": {}, "name": "default", "protocol": "tcp",
                "servicePort": 0}
        ])
    );
    let padded = shown(json!({"networks": [{"name": "n"}], "ports": [1, 2], "container": {"type": "MESOS"}}));
    assert_eq!(padded["container"]["portMappings"].as_array().unwrap().len(), 2);
    let none = shown(json!({"ports": []}));
    assert_eq!(none["portDefinitions"], json!([]));
    let volume = json!({"containerPath": "p", "mode": "RW", "persistent": {"size": 1}});
    let resident = json!({"role": "dev", "id": "/dev/a",
        "container": {"type": "MESOS", "volumes": [volume]}});
    let resident = shown(resident);
    assert_eq!(resident["unreachableStrategy"], "disabled");
    assert_eq!(resident["upgradeStrategy"], json!({"maximumOverCapacity": 0, "minimumHealthCapacity": 0.5}));
    assert_eq!(resident["residency"]["taskLostBehavior"], "WAIT_FOREVER");
    assert_eq!(resident["container"]["volumes"][0]["persistent"]["type"], "root");
}

#[test]
fn an_app_with_persistent_volumes_needs_a_role_only_where_an_operator_has_set_the_default_one() {
    let volume = json!({"containerPath": "p", "mode": "RW", "persistent": {"size": 1}});
    let database = app(json!({"cmd": "x1", "container": {"type": "MESOS", "volumes": [volume]}}));
    assert_eq!(create(&database, &Features::default()).unwrap().role, "*");
    let set = Features { resident_needs_role: true, ..Features::default() };
    let refused = create(&database, &set).unwrap_err();
    assert_eq!(refused.list[0].message, "Resident apps cannot have the role *");
}

#[test]
fn numbers_nulls_and_names_are_taken_as_clients_send_them() {
    let document = r#"{"id": "foo/bar/", "cmd": "sleep 1", "instances": 3.000000, "cpus": 0, "mem": 32.5,
        "ports": null, "dependencies": ["../db", "/x", "x"], "container": null, "unknown": [1],
        "killSelection": "oldest_first", "constraints": [["hostname", "unique"], ["hostname", "UNIQUE"]],
        "version": "2020-01-01T00:00:00Z", "versionInfo": 7, "tasksRunning": 1}"#;
    let document: Value = serde_json::from_str(document).unwrap();
    let app = create(&document, &all_features()).unwrap();
    let shown = serde_json::to_string(&app).unwrap();
    assert!(shown.contains(r#""instances":3,"#) && shown.contains(r#""cpus":0,"#), "{shown}");
    assert!(shown.contains(r#""mem":32.5,"#) && shown.contains(r#""constraints":[["hostname","UNIQUE"]]"#));
    assert_eq!(app.id.as_str(), "/foo/bar");
    assert_eq!(app.dependencies, ["/db", "/x"]);
    assert_eq!(app.version.millis(), 0);
}

/// The options of a CSI volume are nested; nulls in them are not shown.
#[test]
fn csi_volumes_keep_their_options() {
    let csi = |options: Value| {
        let external = json!({"name": "n", "provider": "csi", "options": options});
        let volume = json!({"containerPath": "/p", "mode": "RW", "external": external});
        app(json!({"container": {"type": "MESOS", "volumes": [volume]}}))
    };
    let options = json!({"pluginName": "nfs", "volumeContext": null,
        "capability": {"accessMode": "SINGLE_NODE_WRITER", "accessType": "mount", "fsType": null}});
    let shown = serde_json::to_value(create(&csi(options), &all_features()).unwrap()).unwrap();
    assert_eq!(
        shown["container"]["volumes"][0]["external"]["options"],
        json!({"pluginName": "nfs",
        "capability": {"accessMode": "SINGLE_NODE_WRITER", "accessType": "mount"}})
    );
    let violations = refused(&csi(json!({"pluginName": "nfs"})));
    let path = "/container/volumes(0)/external/options/capability";
    assert!(violations.list.iter().any(|violation| violation.path == path), "{violations}");
}

/// Parts of large documents must not be compared in pairs: with quadratic work these documents of a megabyte
/// would take minutes.
#[test]
fn large_documents_are_answered() {
    let many = |item: fn(usize) -> Value| (0..50_000).map(item).collect::<Vec<Value>>();
    let documents = [
        json!({"acceptedResourceRoles": many(|n| json!(format!("r{n}")))}),
        json!({"dependencies": many(|n| json!(format!("a{n}")))}),
        json!({"constraints": many(|n| json!([format!("f{n}"), "LIKE", "((a{50}){50}){50}"]))}),
        json!({"healthChecks": many(|n| json!({"path": format!("/{n}")}))}),
        json!({"readinessChecks": many(|_| json!({"portName": "zz"})),
            "portDefinitions": many(|n| json!({"name": format!("p{n}")}))}),
        json!({"networks": many(|n| json!({"name": format!("n{n}")})),
            "container": {"type": "MESOS", "portMappings": many(|_| json!({"networkNames": ["zz"]}))}}),
        json!({"container": {"type": "MESOS", "volumes": many(|_| json!({}))}}),
    ];
    for document in documents {
        if let Err(violations) = create(&app(document), &all_features()) {
            assert!(violations.list.len() <= 1000);
        }
    }
    let patterns: Vec<Value> =
        (0..32).map(|n| json!([format!("f{n}"), "LIKE", r"\w{40}(a{30}){30}"])).collect();
    refused(&app(json!({"constraints": patterns})));
}

/// Otherwise `clusterctl` refuses `persistent`, and does not say what the volume lacks.
#[test]
fn a_volume_without_its_mode_has_no_unknown_field() {
    for volume in [
        json!({"containerPath": "data", "persistent": {"size": 1}}),
        json!({"containerPath": "data", "external": {"name": "db"}}),
    ] {
        let document = json!({"id": "/db", "container": {"volumes": [volume]}});
        assert_eq!(unknown_fields(&document), [], "{document}");
    }
}

#[test]
fn unknown_fields_are_named_with_the_likely_right_one() {
    let document = json!({
        "id": "/typo", "cmd": "sleep 100", "instance": 3, "memory": 64, "cpu": 0.1, "colour": "red",
        "tasksRunning": 1, "versionInfo": {}, "nothing": null,
        "labels": {"any": "name"}, "env": {"Any": "name"},
        "container": {"docker": {"image": "web", "forcePullimage": true},
            "volumes": [{"containerPath": "/a", "mode": "RW", "persistent": {"size": 1, "typ": "root"}}]},
        "healthChecks": [{"protocol": "TCP", "intervalSecond": 5}],
        "upgradeStrategy": {"maximumOverCapacity": 1, "minimumHealthCapacity": 1, "canary": 1,
            "autoRevert": true, "minHealthySeconds": 5, "maximumOvercapacity": 0},
    });
    let unknown: Vec<(String, String)> =
        unknown_fields(&document).into_iter().map(|field| (field.path, field.message)).collect();
    let expected = [
        ("/container/docker/forcePullimage", Some("forcePullImage")),
        ("/container/volumes(0)/persistent/typ", Some("type")),
        ("/healthChecks(0)/intervalSecond", Some("intervalSeconds")),
        ("/upgradeStrategy/maximumOvercapacity", Some("maximumOverCapacity")),
        ("/instance", Some("instances")),
        ("/memory", Some("mem")),
        ("/cpu", Some("cpus")),
        ("/colour", None),
    ];
    let expected = expected.map(|(path, meant)| {
        let hint = meant.map_or_else(String::new, |meant| format!("; did you mean \"{meant}\"?"));
        (path.to_owned(), format!("is not a field of an app{hint}"))
    });
    assert_eq!(unknown, expected);
    let misplaced = json!({"id": "/a", "portMappings": [], "hostPort": 80, "container": {"env": {}}});
    let messages = unknown_fields(&misplaced).into_iter().map(|field| field.message);
    let places = [
        r#""env" directly in the app"#,
        r#""container": {"portMappings": ...}"#,
        r#""container": {"portMappings": [{"hostPort": ...}]}"#,
    ];
    let places = places.map(|place| format!("is not a field of an app; did you mean {place}?"));
    assert_eq!(messages.collect::<Vec<_>>(), places);
    let foreign = json!({"id": "/a", "replicas": 2, "resources": {}, "command": "true"});
    let messages = unknown_fields(&foreign).into_iter().map(|field| field.message);
    let fields = [r#""instances""#, r#""cpus" and "mem""#, r#""cmd""#];
    let fields = fields.map(|fields| format!("is not a field of an app; did you mean {fields}?"));
    assert_eq!(messages.collect::<Vec<_>>(), fields);
    let port = json!({"id": "/a", "portDefinitions": [{"hostPort": 80}]});
    let meant = r#"; did you mean "port" in "portDefinitions", with "requirePorts"?"#;
    assert_eq!(unknown_fields(&port)[0].message, format!("is not a field of an app{meant}"));
    let check = json!({"id": "/a", "healthChecks": [{"protocol": "COMMAND", "cmd": "true"}]});
    assert_eq!(unknown_fields(&check)[0].message, "is not a field of an app");
    // The path of an inner field is not the name of one.
    let flat = json!({"id": "/a", "instances": 1, "labels": {"any": "name"}, "container.type": "DOCKER"});
    assert_eq!(unknown_fields(&flat)[0].path, "/container.type");
    let many: serde_json::Map<_, _> = (0..100_000).map(|n| (format!("x{n}"), json!(1))).collect();
    assert_eq!(unknown_fields(&many.into()).len(), 16);
    let long = json!({"id": "/a", "env": {("x".repeat(100_000)): {"secret": "s", "kind": "file"}}});
    assert_eq!(unknown_fields(&long)[0].path.len(), 256, "each becomes a header");
}
