//! Conformance test with documents for Marathon's rules of apps and groups, with apps of the kinds that users have, and with
//! sequences of requests for groups, sent over REST to a master without agents. Each document gets the status, the path
//! and the message that Marathon returns, and an accepted app can be read back. Documents that need a start-up option
//! get a master with that option: some have the same text and are valid only with a feature.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use devtools::suites::DOCUMENTS_FOLDER;
use gantry_tests::in_process::start_master;
use harness::http::{self, HttpResponse};
use master::context::options::MasterOptions;
use serde_json::Value;
use spec::validation::features::Features;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("conformance")
}

/// Returns the test cases of a file, grouped by the options that they require. A case has its `document`, or names a `file` in
/// the same folder.
fn cases(file: &Path) -> anyhow::Result<BTreeMap<String, Vec<Value>>> {
    let lines = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
    let mut by_options: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for line in lines.lines() {
        let mut case: Value = serde_json::from_str(line)?;
        if let Some(document) = case["file"].as_str() {
            case["file"] = file.with_file_name(document).to_str().into();
        }
        by_options.entry(case["requires"].to_string()).or_default().push(case);
    }
    Ok(by_options)
}

fn features(options: &Value) -> Features {
    let text = |field: &str| options[field].as_str().map(str::to_owned);
    let enabled = options["enable_features"].as_array().into_iter().flatten();
    Features {
        enabled: enabled.filter_map(|name| name.as_str().map(str::to_owned)).collect(),
        default_role: text("mesos_role").unwrap_or_else(|| "*".to_owned()),
        resident_needs_role: text("mesos_role").is_some(),
        default_network_name: text("default_network_name"),
        ..Features::default()
    }
}

/// Sends one document and returns what is wrong with the response, if anything.
fn judge_document(address: SocketAddr, case: &Value) -> anyhow::Result<Option<String>> {
    http::tcp(address, "DELETE", "/v2/groups?force=true", &[])?;
    let body =
        case["file"].as_str().map_or_else(|| Ok(case["document"].to_string().into()), std::fs::read)?;
    let default_path = match case["kind"].as_str() {
        Some("group") => "/v2/groups",
        Some("pod") => "/v2/pods",
        _ => "/v2/apps",
    };
    let (method, path) = (case["method"].as_str(), case["path"].as_str());
    let response = http::tcp(address, method.unwrap_or("POST"), path.unwrap_or(default_path), &body)?;
    let wrong =
        |what: String| Ok(Some(format!("{what}; the response was {} {}", response.status, response.body)));
    if case["expect"] == "valid" {
        if response.status != 201 {
            return wrong("expected 201".to_owned());
        }
        let Some(id) = case["result_id"].as_str() else { return Ok(None) };
        let found = http::tcp(address, "GET", &format!("/v2/apps{id}"), &[])?;
        return if found.status == 200 {
            Ok(None)
        } else {
            wrong(format!("GET {id} returns {}", found.status))
        };
    }
    let status = case["http_status"].as_u64().unwrap_or(422);
    if u64::from(response.status) != status {
        return wrong(format!("expected {status}"));
    }
    if let Some(message) = case["expect_message"].as_str().filter(|message| !said(&response.body, message)) {
        return wrong(format!("no message {message:?}"));
    }
    let details: Value = serde_json::from_str(&response.body)?;
    if case.get("error_class").is_some_and(|class| class.is_string() && *class != details["message"]) {
        return wrong(format!("expected {}", case["error_class"]));
    }
    let paths: Vec<&Value> =
        details["details"].as_array().into_iter().flatten().map(|detail| &detail["path"]).collect();
    match &case["expect_path"] {
        Value::Null => Ok(None),
        path if paths.contains(&path) => Ok(None),
        path => wrong(format!("no error at {path}")),
    }
}

fn said(body: &str, message: &str) -> bool {
    let details: Value = serde_json::from_str(body).unwrap_or(Value::Null);
    let errors = details["details"].as_array().into_iter().flatten();
    errors
        .flat_map(|detail| detail["errors"].as_array().into_iter().flatten())
        .any(|error| error.as_str().is_some_and(|error| error.contains(message)))
        || body.contains(message)
}

/// Sends the requests of one case and returns what is wrong with the answers, if anything.
fn judge_sequence(address: SocketAddr, case: &Value) -> anyhow::Result<Option<String>> {
    let send = |request: &Value| -> anyhow::Result<HttpResponse> {
        let body = request.get("body").map(Value::to_string).unwrap_or_default();
        let method = request["method"].as_str().unwrap_or("GET");
        Ok(http::tcp(address, method, request["path"].as_str().context("a path")?, body.as_bytes())?)
    };
    http::tcp(address, "DELETE", "/v2/groups?force=true", &[])?;
    for request in case["setup"].as_array().into_iter().flatten() {
        let response = send(request)?;
        ensure!(response.status < 300, "{request} returns {} {}", response.status, response.body);
    }
    for request in std::iter::once(case).chain(case["then"].as_array().into_iter().flatten()) {
        let response = send(request)?;
        if let Some(difference) = difference(request, &response) {
            let path = &request["path"];
            return Ok(Some(format!(
                "{path}: {difference}; it returns {} {}",
                response.status, response.body
            )));
        }
    }
    Ok(None)
}

/// Returns how a response differs from the expected one.
fn difference(expected: &Value, response: &HttpResponse) -> Option<String> {
    let status = expected["status"].as_u64().unwrap_or(200);
    if u64::from(response.status) != status {
        return Some(format!("expected {status}"));
    }
    let answer: Value = serde_json::from_str(&response.body).unwrap_or(Value::Null);
    if let Some(message) = expected["message"].as_str()
        && !answer["message"].as_str().is_some_and(|found| found.contains(message))
    {
        return Some(format!("no message {message:?}"));
    }
    for error in expected["errors"].as_array().into_iter().flatten() {
        let details = answer["details"].as_array().into_iter().flatten();
        let at_path = details.filter(|detail| error["path"].is_null() || detail["path"] == error["path"]);
        let mut found = at_path.flat_map(|detail| detail["errors"].as_array().into_iter().flatten());
        let begin = error["message"].as_str().unwrap_or_default();
        if !found.any(|text| text.as_str().is_some_and(|text| text.starts_with(begin))) {
            return Some(format!("no error {error}"));
        }
    }
    let lists = [("ids", ids(&answer)), ("group_ids", group_ids(&answer))];
    let wrong = lists.into_iter().find(|(name, found)| {
        expected[*name]
            .as_array()
            .is_some_and(|ids| ids.iter().filter_map(Value::as_str).ne(found.iter().copied()))
    });
    if let Some((name, found)) = wrong {
        return Some(format!("expected the {name} {}, found {found:?}", expected[name]));
    }
    let part = expected.get("answer_contains")?;
    (!contains(&answer, part)).then(|| format!("expected {part}"))
}

/// Returns the ids of a list, in order.
fn ids(list: &Value) -> BTreeSet<&str> {
    list.as_array().into_iter().flatten().filter_map(|item| item["id"].as_str()).collect()
}

/// Returns the ids of a group and of all groups in it, in order.
fn group_ids(group: &Value) -> BTreeSet<&str> {
    let nested = group["groups"].as_array().into_iter().flatten().flat_map(group_ids);
    group["id"].as_str().into_iter().chain(nested).collect()
}

/// Whether `found` has all fields of `part`. The order of a list of texts does not matter.
fn contains(found: &Value, part: &Value) -> bool {
    let sorted = |list: &[Value]| {
        let mut texts: Vec<String> = list.iter().map(Value::to_string).collect();
        texts.sort_unstable();
        texts
    };
    match (found, part) {
        (Value::Object(found), Value::Object(part)) => {
            part.iter().all(|(name, part)| found.get(name).is_some_and(|found| contains(found, part)))
        }
        (Value::Array(found), Value::Array(part)) if part.iter().all(Value::is_string) => {
            sorted(found) == sorted(part)
        }
        (Value::Array(found), Value::Array(part)) => {
            found.len() == part.len() && found.iter().zip(part).all(|(found, part)| contains(found, part))
        }
        _ => found == part,
    }
}

/// Runs each case on a master with the options that it requires, and fails if any answer is wrong.
async fn check(
    cases: BTreeMap<String, Vec<Value>>,
    count_min: usize,
    judge: fn(SocketAddr, &Value) -> anyhow::Result<Option<String>>,
) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    let mut passed = 0;
    for (options, cases) in cases {
        let dir = tempfile::tempdir()?;
        let features = features(&serde_json::from_str(&options)?);
        let master =
            start_master(dir.path(), MasterOptions { features, ..MasterOptions::on_free_ports("m1") }).await;
        let address = master.cluster().options.http;
        let checking = tokio::task::spawn_blocking(move || -> anyhow::Result<_> {
            let mut wrong = Vec::new();
            for case in &cases {
                if let Some(problem) = judge(address, case)? {
                    let names = ["file", "why", "name"].map(|field| case[field].as_str().unwrap_or_default());
                    wrong.push(format!("{}: {problem}", names.join(" ").trim()));
                }
            }
            Ok((cases.len(), wrong))
        });
        let (ran, wrong) = checking.await??;
        passed += ran - wrong.len();
        failures.extend(wrong);
        master.stop().await;
    }
    println!("{passed} cases passed, {} failed", failures.len());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(passed >= count_min, "{passed} cases are fewer than {count_min}");
    Ok(())
}

/// `cargo xtask test conformance --from DIR` runs the cases of `DIR/index.jsonl` in place of ours.
#[tokio::test(flavor = "multi_thread")]
async fn documents_for_each_rule_get_marathon_answers() -> anyhow::Result<()> {
    match std::env::var_os(DOCUMENTS_FOLDER) {
        Some(outside) => check(cases(&Path::new(&outside).join("index.jsonl"))?, 1, judge_document).await,
        None => check(cases(&folder().join("documents.jsonl"))?, 139, judge_document).await,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn documents_of_each_kind_get_marathon_answers() -> anyhow::Result<()> {
    check(cases(&folder().join("apps/index.jsonl"))?, 16, judge_document).await
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_for_groups_get_marathon_answers() -> anyhow::Result<()> {
    check(cases(&folder().join("group-sequences.jsonl"))?, 20, judge_sequence).await
}
