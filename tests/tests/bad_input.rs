//! Tests of invalid input from users and programs: each gets a clear error or a visible reason for waiting,
//! and an app that runs meanwhile is not disturbed.

use gantry_tests::TestImage;
use harness::{DevCluster, DevSetup, RestClient, http, wait_for};
use serde_json::{Value, json};

fn post(cluster: &DevCluster, body: &[u8]) -> anyhow::Result<(u16, Value)> {
    let answer = http::tcp(cluster.http, "POST", "/v2/apps", body)?;
    Ok((answer.status, serde_json::from_str(&answer.body)?))
}

fn last_failure(cluster: &DevCluster, app: &str) -> anyhow::Result<(String, String)> {
    let found = cluster.get(&format!("/v2/apps/{app}"))?;
    let failure = &found["app"]["lastTaskFailure"];
    let text = |field: &str| failure[field].as_str().unwrap_or_default().to_owned();
    Ok((text("state"), text("message")))
}

fn ids(cluster: &DevCluster) -> anyhow::Result<Vec<String>> {
    let tasks = cluster.get("/v2/apps/steady/tasks")?;
    Ok(tasks["tasks"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|t| t["id"].as_str().map(str::to_owned))
        .collect())
}

#[test]
fn bad_documents_change_nothing() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    let cluster = setup.start()?;
    let steady = json!({"id": "/steady", "cmd": "sleep 100000", "cpus": 0.01, "mem": 16, "instances": 2});
    assert_eq!(cluster.call("POST", "/v2/apps", &steady)?.0, 201);
    cluster.wait_until_running("steady", 2)?;
    let before = ids(&cluster)?;

    let (status, answer) = post(&cluster, br#"{"id": "/a", "cmd": "#)?;
    assert_eq!((status, &answer["message"]), (400, &json!("Invalid JSON")), "truncated: {answer}");
    let (status, answer) = post(&cluster, b"")?;
    assert_eq!((status, &answer["message"]), (400, &json!("Please specify data in JSON format")), "{answer}");
    let nested =
        format!("{{\"id\":\"/a\",\"cmd\":\"x x\",\"labels\":{}{}}}", "[".repeat(100), "]".repeat(100));
    let (status, answer) = post(&cluster, nested.as_bytes())?;
    assert_eq!(status, 422, "a hundred nested arrays: {answer}");
    let (status, answer) = post(&cluster, "[".repeat(100_000).as_bytes())?;
    assert_eq!(status, 400, "endless nesting: {answer}");
    let (status, answer) = post(&cluster, br#"{"id": 7, "cmd": [], "cpus": "many", "instances": -1}"#)?;
    assert_eq!((status, &answer["message"]), (422, &json!("Invalid JSON")), "{answer}");
    let paths: Vec<_> =
        answer["details"].as_array().into_iter().flatten().map(|detail| detail["path"].clone()).collect();
    for path in ["/id", "/cmd", "/cpus", "/instances"] {
        assert!(paths.contains(&json!(path)), "{path} is named: {answer}");
    }
    let ports = json!({"id": "/a", "cmd": "x x", "portDefinitions": [{"port": 70000}]});
    let (status, answer) = cluster.call("POST", "/v2/apps", &ports)?;
    assert_eq!(status, 422, "a port out of range: {answer}");

    let apps = cluster.get("/v2/apps")?;
    assert_eq!(apps["apps"].as_array().map(Vec::len), Some(1), "nothing was stored");
    assert_eq!(ids(&cluster)?, before, "the running app was not disturbed");
    cluster.remove_all()
}

#[test]
fn a_huge_body_is_refused_without_being_read() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    let cluster = setup.start()?;
    let huge = vec![b' '; 10 << 20];
    // The server may respond and close the connection before it has read everything. Both outcomes are a
    // refusal.
    match http::tcp(cluster.http, "POST", "/v2/apps", &huge) {
        Ok(answer) => assert_eq!(answer.status, 413, "{}", answer.body),
        Err(error) => assert!(
            matches!(&error, http::RequestError::Broken(cause) if cause.kind() != std::io::ErrorKind::InvalidData),
            "{error:?}"
        ),
    }
    assert_eq!(cluster.get("/v2/apps")?["apps"], json!([]));
    Ok(())
}

#[test]
fn tasks_that_cannot_run_have_a_reason() -> anyhow::Result<()> {
    let image = TestImage::new("probe", "bad-input")?;
    let mut setup = DevSetup::new("auto")?;
    let cluster = setup.start()?;
    let docker = |id: &str, image: &str, args: Value| {
        json!({"id": id, "cpus": 0.01, "mem": 16, "args": args,
            "container": {"type": "DOCKER", "docker": {"image": image}}})
    };
    let steady = docker("/steady", &image.0, json!(["sleep"]));
    assert_eq!(cluster.call("POST", "/v2/apps", &steady)?.0, 201);
    cluster.wait_until_running("steady", 1)?;
    let before = ids(&cluster)?;

    // Docker refuses to pull an image of this name.
    let missing = docker("/missing", "scratch", json!([]));
    assert_eq!(cluster.call("POST", "/v2/apps", &missing)?.0, 201);
    wait_for("the missing image to be named", || {
        let (state, message) = last_failure(&cluster, "missing")?;
        Ok(state == "TASK_FAILED" && message.contains("cannot pull image scratch"))
    })?;

    assert_eq!(cluster.call("POST", "/v2/apps", &docker("/ends", &image.0, json!(["exit", "3"])))?.0, 201);
    wait_for("the exit code to be named", || {
        let (state, message) = last_failure(&cluster, "ends")?;
        Ok(state == "TASK_FAILED" && message.contains('3'))
    })?;
    let output = cluster.clusterctl(&["logs", "/ends"]).output()?;
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("ending with 3"),
        "the log of a task that ended"
    );

    // The second task finds the port taken.
    let port = json!({"id": "/port", "cmd": "sleep 1000", "cpus": 0.01, "mem": 16, "requirePorts": true,
        "instances": 2, "portDefinitions": [{"port": 9999}]});
    assert_eq!(cluster.call("POST", "/v2/apps", &port)?.0, 201);
    let large = json!({"id": "/large", "cmd": "sleep 1000", "cpus": 1000, "mem": 16});
    assert_eq!(cluster.call("POST", "/v2/apps", &large)?.0, 201);
    wait_for("the queue to say why", || {
        let queue = cluster.get("/v2/queue")?;
        let declined = |app: &str, reason: &str| {
            let items = queue["queue"].as_array()?;
            let item = items.iter().find(|item| item["app"]["id"] == app)?;
            let all = item["processedOffersSummary"]["rejectSummaryLastOffers"].as_array()?;
            all.iter().find(|summary| summary["reason"] == reason)?["declined"].as_u64()
        };
        let port = declined("/port", "InsufficientPorts");
        Ok(port == Some(1) && declined("/large", "InsufficientCpus") == Some(1))
    })?;
    assert_eq!(ids(&cluster)?, before, "the running app was not disturbed");
    cluster.remove_all()
}

#[test]
fn containers_wait_with_a_reason_if_no_agent_has_docker() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    let cluster = setup.start()?;
    let app = json!({"id": "/box", "cpus": 0.01, "mem": 16,
        "container": {"type": "DOCKER", "docker": {"image": "scratch-it"}}});
    assert_eq!(cluster.call("POST", "/v2/apps", &app)?.0, 201);
    wait_for("the queue to name Docker", || {
        let queue = cluster.get("/v2/queue?embed=lastUnusedOffers")?;
        let item = &queue["queue"][0];
        Ok(item["app"]["id"] == "/box"
            && item["lastUnusedOffers"][0]["reason"].to_string().contains("UnfulfilledConstraint"))
    })?;
    let agents = cluster.get("/v2/agents")?;
    assert!(
        agents["agents"][0]["runtimes"]["dockerReason"].is_string(),
        "the agent gives the reason: {agents}"
    );
    Ok(())
}
