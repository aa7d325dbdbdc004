//! Runs every app of `tests/conformance/documents.jsonl` through `create`, with the start-up options that it
//! requires: accepted or refused as in Marathon, with Marathon's message and path.

use gantry_spec::app::fields::json_schema;
use gantry_spec::app::{EnvValue, JsonApp, StoredApp, create, unknown_fields};
use gantry_spec::features::Features;
use gantry_spec::{App, Violations};
use serde_json::{Value, json};

/// Number of app cases; fewer would mean that the file has lost some.
const CASES: usize = 124;

/// Returns each case of an app, and its document.
pub(crate) fn cases() -> Vec<(Value, Value)> {
    let lines = include_str!("../../../../tests/conformance/documents.jsonl").lines();
    let cases = lines.map(|line| serde_json::from_str::<Value>(line).unwrap());
    cases.filter(|case| case["kind"] == "app").map(|case| (case.clone(), case["document"].clone())).collect()
}

fn features(case: &Value) -> Features {
    let requires = &case["requires"];
    let text = |name: &str| requires[name].as_str().map(str::to_owned);
    let enabled = requires["enable_features"].as_array().into_iter().flatten();
    let defaults = Features::default();
    Features {
        enabled: enabled.map(|name| name.as_str().unwrap().to_owned()).collect(),
        default_role: text("mesos_role").unwrap_or(defaults.default_role.clone()),
        resident_needs_role: text("mesos_role").is_some(),
        default_network_name: text("default_network_name"),
        ..defaults
    }
}

/// Returns how the outcome of a case differs from the expected one.
fn judge(case: &Value, outcome: &Result<App, Violations>) -> Option<String> {
    match (case["expect"].as_str(), outcome) {
        (Some("valid"), Ok(app)) => {
            let wanted = case["result_id"].as_str().filter(|id| *id != app.id.as_str())?;
            Some(format!("the id is {}, wanted {wanted}", app.id))
        }
        (Some("valid"), Err(violations)) => Some(format!("refused: {violations}")),
        (_, Ok(_)) => Some("accepted".to_owned()),
        (_, Err(violations)) => refusal(case, violations),
    }
}

fn refusal(case: &Value, violations: &Violations) -> Option<String> {
    let class = case["error_class"].as_str()?;
    if class != violations.headline() {
        return Some(format!("wanted {class}: {violations}"));
    }
    let (path, message) = (case["expect_path"].as_str(), case["expect_message"].as_str());
    let fits = violations.list.iter().any(|violation| {
        path.is_none_or(|path| violation.path == path)
            && message.is_none_or(|message| violation.message.contains(message))
    });
    (!fits).then(|| format!("wanted {message:?} at {path:?}: {violations}"))
}

#[test]
fn every_case_ends_as_in_marathon() {
    let cases = cases();
    assert!(cases.len() >= CASES, "{} cases", cases.len());
    let wrong: Vec<String> = cases
        .iter()
        .filter_map(|(case, document)| {
            let outcome = create(document, &features(case));
            judge(case, &outcome).map(|wrong| format!("{}: {wrong}", case["why"]))
        })
        .collect();
    assert!(wrong.is_empty(), "{} cases differ:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn a_shown_app_can_be_posted_again_unchanged() {
    for (case, document) in cases() {
        let features = features(&case);
        // An operator may give a default network a name that no document may use.
        let named = features.default_network_name.is_some();
        let Some(app) = create(&document, &features).ok().filter(|_| !named) else {
            continue;
        };
        let shown = serde_json::to_value(&app).unwrap();
        assert_eq!(unknown_fields(&shown), [], "{}", case["why"]);
        let again = create(&shown, &features).unwrap_or_else(|error| panic!("{}: {error}", case["why"]));
        assert_eq!(app, again, "{}", case["why"]);
        let read: App = serde_json::from_value(shown).unwrap();
        assert_eq!(app, read, "{}", case["why"]);
        let (document, stored) = (JsonApp(app.clone().into()), StoredApp(app.into()));
        let bytes = postcard::to_stdvec(&stored).unwrap();
        assert_eq!(stored, postcard::from_bytes(&bytes).unwrap(), "{}", case["why"]);
        let bytes = postcard::to_stdvec(&document).unwrap();
        assert_eq!(stored, postcard::from_bytes(&bytes).unwrap(), "{}", case["why"]);
        assert_eq!(document, postcard::from_bytes(&bytes).unwrap(), "{}", case["why"]);
    }
}

/// Returns the JSON pointers of all texts in a value at `path`.
fn texts(path: &str, value: &Value) -> Vec<String> {
    let below = |name: &str| format!("{path}/{}", name.replace('~', "~0").replace('/', "~1"));
    match value {
        Value::String(_) => vec![path.to_owned()],
        Value::Array(items) => {
            items.iter().enumerate().flat_map(|(n, item)| texts(&below(&n.to_string()), item)).collect()
        }
        Value::Object(fields) => fields.iter().flat_map(|(name, field)| texts(&below(name), field)).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn each_text_counts_for_the_size_of_an_app() {
    const LONG: usize = 10_000;
    for (case, document) in cases() {
        let Ok(app) = create(&document, &features(&case)) else {
            continue;
        };
        let shown = serde_json::to_value(&app).unwrap();
        for path in texts("", &shown) {
            let mut longer = shown.clone();
            *longer.pointer_mut(&path).unwrap() = "x".repeat(LONG).into();
            // Of times, choices and the like no text is kept.
            let longer = serde_json::from_value::<App>(longer).ok();
            let longer = longer.filter(|app| serde_json::to_string(app).unwrap().len() > LONG);
            assert!(longer.is_none_or(|app| app.memory_bytes() >= LONG), "{}: {path}", case["why"]);
        }
    }
}

#[test]
fn each_element_without_text_counts_for_the_size_of_an_app() {
    const COUNT: usize = 1000;
    let document = json!({"id": "/a", "cmd": "true", "portDefinitions": [{"port": 0}]});
    let app = create(&document, &Features::default()).unwrap();
    let names = || (0..COUNT).map(|n| n.to_string());
    let ports = app.port_definitions.iter().flatten().cycle().take(COUNT).cloned();
    for larger in [
        App { args: vec![String::new(); COUNT], ..app.clone() },
        App { env: names().map(|name| (name, EnvValue::Plain(String::new()))).collect(), ..app.clone() },
        App { labels: names().map(|name| (name, String::new())).collect(), ..app.clone() },
        App { port_definitions: Some(ports.collect()), ..app.clone() },
    ] {
        assert!(larger.memory_bytes() >= COUNT * size_of::<String>(), "{larger:?}");
    }
}

#[test]
fn nothing_shown_is_null_or_deprecated() {
    for (case, document) in cases() {
        let Ok(app) = create(&document, &features(&case)) else {
            continue;
        };
        let shown = serde_json::to_value(&app).unwrap();
        assert_no_null(&shown, &case["why"]);
        for field in ["ports", "uris", "ipAddress", "storeUrls"] {
            assert!(shown.get(field).is_none(), "{}: {field}", case["why"]);
        }
        let docker = &shown["container"]["docker"];
        for field in ["network", "portMappings", "credential"] {
            assert!(docker.get(field).is_none(), "{}: docker.{field}", case["why"]);
        }
    }
}

fn assert_no_null(value: &Value, case: &Value) {
    match value {
        Value::Null => panic!("{case}: null"),
        Value::Array(items) => items.iter().for_each(|item| assert_no_null(item, case)),
        Value::Object(fields) => fields.values().for_each(|field| assert_no_null(field, case)),
        _ => {}
    }
}

#[test]
fn a_docker_app_in_the_old_form_is_shown_as_marathon_shows_it() {
    let volumes = json!([{"containerPath": "/scans", "hostPath": "/srv/scans", "mode": "RO"}]);
    let docker = json!({"image": "museum/restorer", "network": "HOST", "forcePullImage": true});
    let document = json!({
        "id": "restorer", "cmd": null, "mem": 640, "instances": 3, "env": {"PALETTE": "baroque"},
        "container": {"type": "DOCKER", "docker": docker, "volumes": volumes},
        "portDefinitions": [{"port": 10070, "labels": {}}]
    });
    let wanted = json!({
        "id": "/restorer",
        "backoffFactor": 1.15,
        "backoffSeconds": 1,
        "container": {
            "type": "DOCKER",
            "docker": {"forcePullImage": true, "image": "museum/restorer", "parameters": [], "privileged": false},
            "volumes": volumes
        },
        "cpus": 1,
        "disk": 0,
        "env": {"PALETTE": "baroque"},
        "executor": "",
        "gpus": 0,
        "instances": 3,
        "killSelection": "YOUNGEST_FIRST",
        "labels": {},
        "maxLaunchDelaySeconds": 300,
        "mem": 640,
        "networks": [{"mode": "host"}],
        "portDefinitions": [{"port": 10070, "protocol": "tcp"}],
        "requirePorts": false,
        "role": "*",
        "unreachableStrategy": {"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0},
        "upgradeStrategy": {"maximumOverCapacity": 1, "minimumHealthCapacity": 1},
        "version": "1970-01-01T00:00:00.000Z"
    });
    assert_eq!(serde_json::to_value(create(&document, &Features::default()).unwrap()).unwrap(), wanted);
}

/// Adds the paths of all fields that a schema should describe and does not. An object whose fields the schema does not
/// list at all, such as a deprecated one, needs no description.
fn undescribed(value: &Value, schema: &Value, path: &str, found: &mut Vec<String>) {
    match value {
        Value::Array(items) => {
            items.iter().for_each(|item| undescribed(item, &schema["items"], path, found));
        }
        Value::Object(fields) if schema.get("properties").is_some() => {
            for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
                let path = format!("{path}/{name}");
                match schema["properties"].get(name) {
                    Some(schema) => undescribed(value, schema, &path, found),
                    None => found.push(path),
                }
            }
        }
        _ => {}
    }
}

#[test]
fn each_field_that_the_parser_knows_is_described() {
    let schema = json_schema();
    for (case, document) in cases().into_iter().filter(|(case, _)| case["expect"] == "valid") {
        let mut found = Vec::new();
        undescribed(&document, &schema, "", &mut found);
        found.retain(|path| !unknown_fields(&document).iter().any(|unknown| unknown.path == *path));
        assert!(found.is_empty(), "{}: `libs/model/spec/src/app/fields.rs` lacks {found:?}", case["why"]);
    }
}
