//! Tests that the description of the API names every route and every field of the responses.

use serde_json::{Value, json};
use spec::wire::TaskState;

use super::fake_membership::master;
use super::{TestMaster, alive};
use crate::routes::description::{Topic, document};
use crate::routes::table::all_routes;
use crate::routes::{ApiOperation, RouteMatch};

/// Returns the description of the operation that a request leads to.
fn described<'d>(document: &'d Value, method: &str, path: &str) -> &'d Value {
    let RouteMatch { route, operation, .. } =
        RouteMatch::of(method, path.split('?').next().unwrap_or_default());
    &document["paths"][[route.path, operation.suffix].concat()][method.to_lowercase()]
}

#[test]
fn each_handler_is_described() {
    let (document, mut missing) = (document(), Vec::new());
    for route in all_routes().filter(|route| !matches!(route.topic, Topic::WebUi | Topic::Other)) {
        for ApiOperation { method, suffix, .. } in route.operations {
            if described(&document, method, &[route.path, suffix].concat()).is_null() {
                missing.push(format!("{method} {}", route.path));
            }
        }
    }
    assert_eq!(missing, ["DELETE /v2/apps/{appId}/restart", "PATCH /v2/groups"]);
}

/// Returns the schemas that all apply to a value, the most special one first.
fn parts<'d>(document: &'d Value, schema: &'d Value) -> Vec<&'d Value> {
    if let Some(reference) = schema["$ref"].as_str() {
        let target = document.pointer(reference.trim_start_matches('#'));
        return parts(document, target.unwrap_or_else(|| panic!("there is no {reference}")));
    }
    let others = schema["allOf"].as_array().into_iter().flatten().rev();
    [schema].into_iter().chain(others.flat_map(|schema| parts(document, schema))).collect()
}

fn is_of_type(value: &Value, name: &str) -> bool {
    match name {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        _ => panic!("there is no type {name}"),
    }
}

/// Adds the places where a value differs from its schema.
fn compare(document: &Value, schema: &Value, value: &Value, path: &str, found: &mut Vec<String>) {
    let parts = parts(document, schema);
    for part in &parts {
        let required = part["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let missing = required.filter(|name| value.is_object() && value.get(name).is_none());
        found.extend(missing.map(|name| format!("{path}.{name} is missing")));
        let fits = |form: &Value| {
            let mut differences = Vec::new();
            compare(document, form, value, path, &mut differences);
            differences.is_empty()
        };
        if part["anyOf"].as_array().is_some_and(|forms| !forms.iter().any(fits)) {
            found.push(format!("{path} is {value}"));
        }
        let types: Vec<&str> = match &part["type"] {
            Value::Array(types) => types.iter().filter_map(Value::as_str).collect(),
            one => one.as_str().into_iter().collect(),
        };
        let is_known = part["enum"].as_array().is_none_or(|texts| texts.contains(value));
        if !is_known || !types.is_empty() && !types.iter().any(|name| is_of_type(value, name)) {
            found.push(format!("{path} is {value}"));
        }
    }
    match value {
        Value::Object(fields) if parts.iter().any(|part| part.get("properties").is_some()) => {
            for (name, value) in fields {
                let field = parts.iter().find_map(|part| part["properties"].get(name));
                match field {
                    Some(schema) => compare(document, schema, value, &format!("{path}.{name}"), found),
                    None => found.push(format!("{path}.{name} is not described")),
                }
            }
        }
        Value::Array(items) => {
            if let Some(schema) = parts.iter().find_map(|part| part.get("items")) {
                items.iter().for_each(|item| compare(document, schema, item, &format!("{path}[]"), found));
            }
        }
        _ => {}
    }
}

/// Starts a master with an app in each state, a job, and an active run.
async fn busy_master() -> TestMaster {
    let mut leader = TestMaster::new(2).await;
    *leader.fake.known.lock() = vec![master(1, "m1"), master(2, "m2")];
    let check = json!([{"protocol": "COMMAND", "command": {"value": "true"}}]);
    leader.app("/shop/web", json!({"instances": 3, "healthChecks": check, "env": {"A": "1"}})).await;
    let failed = leader.task("/shop/web", 2, TaskState::Running).await;
    leader.report(&failed, TaskState::Failed).await;
    let running = leader.task("/shop/web", 1, TaskState::Running).await;
    leader.report_health(&running, TaskState::Running, vec![alive(true)]).await;
    leader.post("/v2/apps", json!({"id": "/shop/new", "cmd": "true"})).await.expect(201);
    let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"});
    let schedule = json!({"id": "nightly", "cron": "0 3 * * *"});
    let report = json!({"id": "report", "run": run, "schedules": [schedule]});
    leader.post("/v1/jobs", report).await.expect(201);
    leader.post("/v1/jobs/report/runs", json!({})).await.expect(201);
    let roles = json!([{"name": "worker", "instances": 2}]);
    leader.post("/v1/jobs", json!({"id": "train", "run": run, "roles": roles})).await.expect(201);
    leader.post("/v1/jobs/train/runs", json!({})).await.expect(201);
    leader
        .put("/v2/apps/shop/routed", json!({"cmd": "true", "routes": [{"host": "shop.example.com"}]}))
        .await
        .expect(201);
    super::ingress::add_ingress(&leader, Vec::new());
    super::ingress::certify(&leader, state::CertificateSource::Local, system::clock::now()).await;
    leader.post("/v2/pods", super::pods::pod("/shop/pod")).await.expect(201);
    leader
}

#[tokio::test]
async fn the_schema_of_a_change_accepts_what_the_master_accepts() {
    let (leader, document) = (TestMaster::new(0).await, document());
    let nulls = json!({"cmd": null, "instances": 0, "killSelection": null, "fetch": [{"uri": "/a", "extract": null}]});
    for (method, path, body, is_accepted) in [
        ("PUT", "/v2/apps/a", json!({"cmd": "true", "instances": 0}), true),
        ("PUT", "/v2/apps/a?force=true", nulls, true),
        ("PATCH", "/v2/apps/a?force=true", json!({"mem": 64}), true),
        ("PATCH", "/v2/apps/a?force=true", json!({"mem": "64M"}), false),
        ("PATCH", "/v2/apps?force=true", json!([{"id": "/a", "mem": 32}]), true),
        ("PUT", "/v2/apps?force=true", json!([{"mem": 32}]), false),
        ("POST", "/v1/plan?force=true", json!({"id": "/a", "mem": 16}), true),
        ("POST", "/v2/apps", json!({"cmd": "true"}), false),
        ("PATCH", "/v1/policies/shop", json!({"maxCpus": null, "images": {"add": ["a"]}, "fetch": []}), true),
        ("PATCH", "/v1/policies/shop", json!({"maxCpus": "1"}), false),
        ("PATCH", "/v1/quotas/shop", json!({"maximum": {"cpus": 1.5, "mem": null}}), true),
        ("PATCH", "/v1/quotas/shop", json!({"guarantee": {"mem": "1G"}}), false),
    ] {
        let response = leader.call(method, path, body.to_string()).await;
        assert_eq!(response.status.is_success(), is_accepted, "{method} {path}: {}", response.text);
        let operation = described(&document, method, path);
        let mut found = Vec::new();
        compare(
            &document,
            &operation["requestBody"]["content"]["application/json"]["schema"],
            &body,
            "",
            &mut found,
        );
        assert_eq!(found.is_empty(), is_accepted, "{method} {path} {body}: {found:?}");
    }
}

#[tokio::test]
async fn responses_have_the_fields_that_are_described() {
    let (leader, document) = (busy_master().await, document());
    let version = leader.get("/v2/apps/shop/web/versions").await.expect(200)["versions"][0].clone();
    let agent = leader.agent(1);
    let app_parts = "extensions=true&embed=tasks&embed=readiness&embed=lastTaskFailure&embed=taskStats";
    let app = json!({"id": "/shop/web", "cmd": "false"});
    let job = json!({"id": "report", "run": {"cpus": 2, "mem": 32, "disk": 0, "cmd": "true"}});
    for (method, path, body) in [
        ("GET", format!("/v2/apps?{app_parts}"), Value::Null),
        ("GET", format!("/v2/apps/shop/web?{app_parts}"), Value::Null),
        ("GET", "/v2/apps/shop/*".to_owned(), Value::Null),
        ("GET", "/v2/apps/shop/web/versions".to_owned(), Value::Null),
        ("GET", format!("/v2/apps/shop/web/versions/{}", version.as_str().unwrap()), Value::Null),
        ("GET", "/v2/apps/shop/web/tasks?extensions=true".to_owned(), Value::Null),
        ("GET", "/v2/pods".to_owned(), Value::Null),
        ("GET", "/v2/pods/shop/pod::status".to_owned(), Value::Null),
        ("GET", "/v2/deployments".to_owned(), Value::Null),
        ("GET", "/v2/queue".to_owned(), Value::Null),
        ("GET", "/v2/tasks?extensions=true".to_owned(), Value::Null),
        ("GET", "/v2/deployments?extensions=true".to_owned(), Value::Null),
        ("GET", "/v2/queue?extensions=true&embed=lastUnusedOffers".to_owned(), Value::Null),
        ("GET", "/v2/groups?extensions=true".to_owned(), Value::Null),
        ("GET", "/v2/groups/shop/apps".to_owned(), Value::Null),
        ("GET", "/v2/groups/shop/versions".to_owned(), Value::Null),
        ("GET", "/v1/jobs?extensions=true&embed=activeRuns,history,historySummary".to_owned(), Value::Null),
        ("GET", "/v1/jobs/report/schedules".to_owned(), Value::Null),
        ("GET", "/v1/jobs/report/runs?extensions=true".to_owned(), Value::Null),
        ("GET", "/v1/jobs/train/runs?extensions=true".to_owned(), Value::Null),
        ("GET", "/v1/queue?extensions=true".to_owned(), Value::Null),
        ("GET", "/service/metronome/info".to_owned(), Value::Null),
        ("GET", "/v1/status".to_owned(), Value::Null),
        ("GET", "/v1/status/shop/web".to_owned(), Value::Null),
        ("GET", "/v2/agents?embed=tasks".to_owned(), Value::Null),
        ("GET", format!("/v2/agents/{agent}"), Value::Null),
        ("GET", "/v2/masters".to_owned(), Value::Null),
        ("GET", "/v2/leader".to_owned(), Value::Null),
        ("GET", "/v2/info".to_owned(), Value::Null),
        ("GET", "/v2/openapi.json".to_owned(), Value::Null),
        ("GET", "/config".to_owned(), Value::Null),
        ("GET", "/logging".to_owned(), Value::Null),
        ("GET", "/v2/plugins".to_owned(), Value::Null),
        ("POST", "/v1/plan".to_owned(), json!([app])),
        ("POST", "/v1/plan/apply?name=test".to_owned(), json!([{"id": "/a", "cpus": -1}])),
        ("PUT", "/v2/apps/created".to_owned(), json!({"cmd": "true"})),
        ("POST", "/v1/plan/job".to_owned(), job),
        ("PUT", "/v2/apps/shop/web?force=true".to_owned(), json!({"instances": 1})),
        ("POST", "/v2/apps?extensions=true".to_owned(), json!({"id": "/more", "cmd": "true"})),
        ("POST", "/v2/groups".to_owned(), json!({"id": "/empty"})),
        ("PUT", "/v1/apply?name=test".to_owned(), json!([{"id": "/applied", "cmd": "true"}])),
        ("POST", "/v1/ca".to_owned(), Value::Null),
        ("POST", "/v1/join-tokens?role=agent".to_owned(), Value::Null),
        ("GET", "/v1/images".to_owned(), Value::Null),
        ("GET", "/v1/volumes".to_owned(), Value::Null),
        ("GET", "/v1/volume-copies".to_owned(), Value::Null),
        ("GET", "/v1/routes".to_owned(), Value::Null),
        ("PUT", "/v1/acme".to_owned(), json!({"email": "ops@example.com"})),
        ("PATCH", "/v1/ingress".to_owned(), json!({"publicAddresses": ["192.0.2.1"]})),
        ("DELETE", "/v1/acme".to_owned(), Value::Null),
        ("GET", "/v1/join-tokens".to_owned(), Value::Null),
        ("POST", "/v1/tokens?role=view&seconds=60".to_owned(), Value::Null),
        ("GET", "/v1/tokens".to_owned(), Value::Null),
        ("GET", "/v1/whoami".to_owned(), Value::Null),
        ("GET", "/v1/policies/shop".to_owned(), Value::Null),
        ("GET", "/v1/quotas".to_owned(), Value::Null),
        ("GET", "/v1/releases/shop".to_owned(), Value::Null),
        ("GET", "/v1/secrets".to_owned(), Value::Null),
        ("GET", "/v1/audit".to_owned(), Value::Null),
    ] {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = leader.call(method, &path, body).await;
        assert!(response.status.is_success(), "{method} {path}: {}", response.text);
        let operation = described(&document, method, &path);
        let content = &operation["responses"][response.status.as_str()]["content"]["application/json"];
        assert!(content.is_object(), "{method} {path} answers with {}", response.status);
        let mut found = Vec::new();
        compare(&document, &content["schema"], &response.json(), "", &mut found);
        assert!(found.is_empty(), "{method} {path}: the schema differs: {found:#?}");
    }
}
