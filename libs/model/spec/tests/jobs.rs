//! Jobs: the cases that were collected from Metronome, the rules of ours, and what a run starts.

use gantry_spec::app::{Constraint, ContainerType, NetworkMode, Operator};
use gantry_spec::job::cron::{Cron, time_zone};
use gantry_spec::job::{create, create_schedule, create_v0, unknown_fields};
use gantry_spec::{Job, Timestamp, Violations};
use serde_json::{Value, json};

const CASES: &str = include_str!("../../../../tests/conformance/metronome-cases.json");

/// Metronome starts these at the first value of the range only.
const WRAPPED_RANGES: [&str; 3] = ["0 22-2 * * *", "0 0 28-3 * *", "50-10 * * * *"];
/// Metronome skips or repeats these times when the clock of their zone changes.
const IN_CHANGED_HOURS: [(&str, &str); 3] =
    [("30 2 * * *", "Europe/Berlin"), ("30 1 * * *", "America/New_York"), ("0 0 * * *", "America/Sao_Paulo")];

fn cases(kind: &str) -> Vec<Value> {
    let cases: Value = serde_json::from_str(CASES).unwrap();
    cases[kind].as_array().unwrap().clone()
}

/// Whether `actual` has all of `expected`: objects may have more fields.
fn contains(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => expected
            .iter()
            .all(|(name, value)| actual.get(name).is_some_and(|actual| contains(actual, value))),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len() && actual.iter().zip(expected).all(|(a, b)| contains(a, b))
        }
        _ => actual == expected,
    }
}

fn shown<T: serde::Serialize>(document: Result<T, Violations>) -> Result<Value, Violations> {
    document.map(|document| serde_json::to_value(document).unwrap())
}

#[test]
fn documents_are_accepted_and_refused_as_by_metronome() {
    let mut checked = 0;
    for case in cases("documents") {
        let (path, body, name) = (case["path"].as_str().unwrap(), &case["body"], &case["name"]);
        let outcome = match path {
            "/v1/jobs" => shown(create(body)),
            "/v0/scheduled-jobs" => shown(create_v0(body)),
            _ if path.contains("/schedules") => shown(create_schedule(body)),
            _ => continue,
        };
        match (case["status"].as_u64().unwrap(), outcome) {
            (422, Err(violations)) => {
                let found = violations.list.iter();
                let found: Vec<_> =
                    found.map(|one| json!({"path": one.path, "message": one.message})).collect();
                assert_eq!(&json!(found), &case["errors"], "{name}");
            }
            (422, Ok(accepted)) => panic!("{name} was accepted: {accepted}"),
            (_, Err(violations)) => panic!("{name}: {violations}"),
            (_, Ok(accepted)) => {
                let expected = case.get("answer_contains").cloned().unwrap_or_else(|| json!({}));
                assert!(contains(&accepted, &expected), "{name}: {accepted}");
            }
        }
        checked += 1;
    }
    assert!(checked > 30, "only {checked} cases");
}

#[test]
fn schedules_are_due_when_metronome_runs_them() {
    for case in cases("cron") {
        let cron = case["cron"].as_str().unwrap().parse::<Cron>();
        let Ok(cron) = cron else {
            assert_eq!(case["valid"], false, "{case}");
            continue;
        };
        assert_eq!(cron.to_string(), case["shown_as"].as_str().unwrap_or("refused"), "{case}");
        let (shown, zone) = (cron.to_string(), case["timezone"].as_str().unwrap());
        if WRAPPED_RANGES.contains(&shown.as_str()) || IN_CHANGED_HOURS.contains(&(&shown, zone)) {
            continue;
        }
        let zone = time_zone(zone).unwrap();
        let mut after: Timestamp = case["after"].as_str().unwrap().parse().unwrap();
        for next in case["next"].as_array().unwrap() {
            let next: Timestamp = next.as_str().unwrap().parse().unwrap();
            assert_eq!(cron.next_run(after, &zone), Some(next), "{case}");
            after = next;
        }
        if case.get("then").is_some() {
            assert_eq!(cron.next_run(after, &zone), None, "{case}");
        }
    }
}

/// Returns a job whose `run` has these fields too.
fn document(run: Value) -> Value {
    let mut document = json!({"id": "prod.report", "run": {"cpus": 1, "mem": 128, "disk": 0, "cmd": "true"}});
    for (name, value) in run.as_object().unwrap() {
        document["run"][name] = value.clone();
    }
    document
}

fn job(run: Value) -> Job {
    create(&document(run)).unwrap()
}

#[test]
fn limits_and_patterns_are_checked_beyond_metronome() {
    let refused = |document: &Value| create(document).unwrap_err().list.remove(0);
    let mut long = document(json!({}));
    long["id"] = json!("a".repeat(600));
    assert_eq!(refused(&long).path, "/id");
    long["id"] = json!(vec!["a"; 32].join("."));
    assert_eq!(refused(&long).path, "/id");
    let constraint = json!({"attribute": "rack", "operator": "LIKE", "value": "("});
    let pattern = refused(&document(json!({"placement": {"constraints": [constraint]}})));
    assert_eq!(pattern.path, "/run/placement/constraints(0)/value");
    let volume = json!({"containerPath": "/a", "hostPath": "/b", "mode": "RW"});
    assert_eq!(refused(&document(json!({"volumes": vec![volume; 65]}))).path, "/run/volumes");
    let wrong = refused(&document(json!({"volumes": [{"containerPath": "/a", "hostPath": "/b"}]})));
    let message =
        r#"expected HostVolume or SecretVolume object but got {"containerPath":"/a","hostPath":"/b"}"#;
    assert_eq!((&*wrong.path, &*wrong.message), ("/run/volumes(0)", message));
}

#[test]
fn jobs_whose_tasks_could_not_start_are_refused() {
    let nul = "must not contain the character NUL";
    let label = "the label gantry.owner is reserved: agents set it to find their containers";
    let volume = json!({"containerPath": "/a", "hostPath": "/b\0", "mode": "RW"});
    let docker = json!({"image": "i", "parameters": [{"key": "label", "value": "gantry.owner"}]});
    for (run, path, message) in [
        (json!({"cmd": "sleep \0 1"}), "/run/cmd", nul),
        (json!({"args": ["a\0"]}), "/run/args/0", nul),
        (json!({"env": {"A": "b\0"}}), "/run/env/A", nul),
        (json!({"env": {"A": {"secret": "b\0"}}}), "/run/env/A", nul),
        (json!({"env": {"A\0": "b"}}), "/run/env/A\0", nul),
        (json!({"volumes": [volume]}), "/run/volumes/0", nul),
        (json!({"env": {"A=B": "c"}}), "/run/env/A=B", "the name of a variable must not contain '='"),
        (json!({"env": {"": "a"}}), "/run/env/", "must not be empty"),
        (json!({"docker": docker}), "/run/docker/parameters(0)/value", label),
    ] {
        let refused = create(&document(run)).unwrap_err();
        let found: Vec<_> = refused.list.iter().map(|one| (&*one.path, &*one.message)).collect();
        assert_eq!(found, [(path, message)]);
    }
}

#[test]
fn fields_of_ours_are_hidden_from_clients_of_metronome() {
    let plain = job(json!({"restart": {"policy": "ON_FAILURE"}}));
    let restart = json!({"policy": "ON_FAILURE", "attempts": 3, "scope": "JOB", "stopAfterSeconds": 60});
    let extended = job(json!({"restart": restart, "maxRunSeconds": 60}));
    assert_eq!(*extended.without_extensions(), plain);
    assert_eq!(*plain.without_extensions(), plain);
    let restarts = |job: &Job| job.run.restart.restarts_max();
    assert_eq!((restarts(&plain), restarts(&extended), restarts(&job(json!({})))), (10, 3, 0));
}

#[test]
fn a_stored_job_is_read_back_and_unknown_fields_are_refused() {
    let mut schedule = document(json!({"maxRunSeconds": 5, "env": {"A": "b"}}));
    schedule["schedules"] = json!([{"id": "nightly", "cron": "0 3 * * MON-FRI", "nextRunAt": "ignored"}]);
    let stored = create(&schedule).unwrap();
    let bytes = postcard::to_allocvec(&stored).unwrap();
    assert_eq!(postcard::from_bytes(&bytes), Ok(stored));
    let unknown =
        postcard::to_allocvec(&serde_json::to_vec(&document(json!({"later": 1}))).unwrap()).unwrap();
    assert!(postcard::from_bytes::<Job>(&unknown).is_err());
}

#[test]
fn fields_that_are_ignored_are_named() {
    let volume = json!({"containerPath": "/a", "hostPath": "/b", "mode": "RO"});
    let mut given = document(json!({"volumes": [volume], "env": {"A": "b"}}));
    given["labels"] = json!({"any": "name"});
    assert_eq!(paths(&given), [""; 0]);
    let schedule = json!({"id": "nightly", "cron": "0 3 * * *", "enable": false, "nextRunAt": "2030-01-01"});
    given["schedules"] = json!([schedule]);
    assert_eq!(paths(&given), ["/schedules/0/enable"]);
    let many = (0..100).map(|n| (format!("field{n}"), json!(1)));
    given["schedules"][0].as_object_mut().unwrap().extend(many);
    assert_eq!(paths(&given).len(), 16);
}

/// Returns the paths of the fields of a valid job that have no effect.
fn paths(document: &Value) -> Vec<String> {
    create(document).unwrap();
    unknown_fields(document).into_iter().map(|field| field.path).collect()
}

#[test]
fn the_definition_of_a_run_is_that_of_metronome() {
    let run = "prod.report/20200101120000abcde".parse().unwrap();
    let plain = job(json!({"args": ["unused"]})).definition(&run);
    assert_eq!(plain.id.as_str(), "/prod/report/20200101120000abcde");
    assert_eq!((plain.args.len(), plain.container.is_some(), plain.ports().len()), (0, false, 0));
    assert!(plain.is_host_mode() && plain.port_definitions == Some(Vec::new()));

    let constraints = json!([
        {"attribute": "rack", "operator": "EQ", "value": "a"},
        {"attribute": "rack", "operator": "LIKE"}
    ]);
    let image = job(json!({
        "docker": {"image": "alpine"},
        "networks": [{"mode": "container/bridge"}],
        "placement": {"constraints": constraints}
    }));
    let image = image.definition(&run);
    let rack = Constraint { field: "rack".to_owned(), operator: Operator::Is, value: Some("a".to_owned()) };
    assert_eq!(image.constraints, [rack], "a constraint without a value has no effect");
    let container = image.container.as_ref().unwrap();
    assert_eq!((container.kind, image.networks[0].mode), (ContainerType::Docker, NetworkMode::Bridge));
    assert_eq!((container.port_mappings.as_deref(), image.ports().len()), (Some(&[][..]), 0));
}

#[test]
fn results_and_checkpoints_must_be_in_the_sandbox() {
    let is_valid = |field: &str, value: Value| {
        create(&json!({"id": "a", field: value, "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"}}))
            .is_ok()
    };
    for (path, as_result, as_checkpoint) in [
        ("./a/b/", true, true),
        (".", true, false),
        ("stdout", true, false),
        ("/a", false, false),
        ("a/../..", false, false),
    ] {
        assert_eq!(is_valid("results", json!({"paths": [path]})), as_result, "{path}");
        assert_eq!(is_valid("checkpoint", json!({"path": path})), as_checkpoint, "{path}");
    }
    assert!(!is_valid("results", json!({"keepSeconds": 400 * 86_400})));
}
