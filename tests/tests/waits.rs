//! Nobody waits without a reason: clients are told of changes, and old tasks wait only for names that somebody has cached.

use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use faults::netns_cluster::{DNS, Role};
use faults::{namespace, prepare_cluster, rest, start_processes};
use gantry_tests::in_namespace;
use harness::{ProcessCluster, RestClient, dns_query, programs_dir, wait_for, wait_until};
use serde_json::{Value, json};

/// Returns how many reads the master has answered.
fn reads(cluster: &ProcessCluster) -> anyhow::Result<u64> {
    let metrics = cluster.exchange("GET", "/metrics/prometheus", b"")?.body;
    let count =
        metrics.lines().find_map(|line| line.strip_prefix("gantry_http_requests_total{method=\"get\"} "));
    Ok(count.with_context(|| metrics.clone())?.parse()?)
}

#[test]
fn a_waiting_client_asks_nothing_and_is_told_of_the_reason_the_start_and_the_end() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("process")?;
    let succeed = |args: &[&str]| harness::cargo::output_of(&mut cluster.clusterctl(args)?);
    succeed(&["agents", "cordon", "agent-1"])?;

    let (said, go) = (cluster.path("said"), cluster.path("go"));
    let command = format!("echo begun >&2; until [ -e {} ]; do sleep 0.1; done; exit 3", go.display());
    let mut run = cluster.clusterctl(&["run", "--name", "told", "--cpus", "0.1", "--", &command])?;
    let mut run = run.stdout(Stdio::null()).stderr(fs::File::create(&said)?).spawn()?;
    let stays_silent_after = |text: &str| {
        wait_for(text, || Ok(fs::read_to_string(&said)?.contains(text)))?;
        let before = reads(&cluster)?;
        std::thread::sleep(Duration::from_secs(3));
        let after = reads(&cluster)?;
        // One of them is the first of these two.
        ensure!(after <= before + 2, "{} requests after {text:?}", after - before);
        Ok(())
    };

    stays_silent_after("waiting: ")?;
    let id = cluster.get("/v1/jobs/told/runs")?[0]["id"].clone();
    let outcome = format!("/v1/jobs/told/runs/{}/outcome", id.as_str().context("no run")?);
    let waiting = cluster.get(&format!("{outcome}?wait=1"))?;
    assert!(waiting["waiting"]["reason"].as_str().is_some_and(|it| it.contains("cordoned")), "{waiting}");

    succeed(&["agents", "resume", "agent-1"])?;
    stays_silent_after("begun")?;
    fs::write(&go, "")?;
    let ended = cluster.get(&format!("{outcome}?wait=600"))?;
    assert_eq!(
        (&ended["run"]["status"], &ended["run"]["exitCode"]),
        (&json!("FAILED"), &json!(3)),
        "{ended}"
    );
    assert_eq!(run.wait()?.code(), Some(3));

    for (path, status) in [(format!("{outcome}?wait=soon"), 422), (outcome.replace("/told/", "/other/"), 404)]
    {
        assert_eq!(cluster.call("GET", &path, &Value::Null)?.0, status, "{path}");
    }
    Ok(())
}

#[test]
fn an_old_task_waits_for_the_ttl_only_if_some_master_has_answered_for_its_name() -> anyhow::Result<()> {
    const TTL_SECONDS: u64 = 25;
    in_namespace(|scratch| {
        let mut cluster = prepare_cluster(&programs_dir()?, scratch, 3, 1)?;
        cluster.master_args = vec![format!("--dns-ttl={TTL_SECONDS}")];
        start_processes(&mut cluster)?;
        let leader = rest::leader(&cluster).context("no leader")?;
        let follower =
            cluster.nodes(Role::Master).into_iter().find(|node| *node != leader).context("no follower")?;
        let at = cluster.processes[usize::from(leader.0)].http();
        let path = |name: &str| format!("/v2/apps/{}/{name}", namespace::APP_GROUP);
        let scale = |name: &str, instances: u32| {
            let app = json!({"cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16, "instances": instances});
            wait_until("an accepted app", || {
                rest::change(at, "PUT", &format!("{}?force=true", path(name)), &app)
            })
        };
        let tasks = |name: &str| {
            anyhow::Ok(at.get(&format!("{}/tasks", path(name)))?["tasks"].as_array().map(Vec::len))
        };

        scale("asked", 2)?;
        scale("quiet", 2)?;
        wait_for("the deployments", || Ok(at.get("/v2/deployments")? == json!([])))?;
        // A master cannot know what was answered before its start.
        std::thread::sleep(Duration::from_secs(TTL_SECONDS));

        let name = format!("asked-{}.marathon.mesos", namespace::APP_GROUP);
        wait_until("the name", || dns_query::address(SocketAddr::new(follower.ip(), DNS), &name))?;
        scale("asked", 1)?;
        scale("quiet", 1)?;
        wait_for("the end of the task that nobody has asked for", || Ok(tasks("quiet")? == Some(1)))?;
        std::thread::sleep(Duration::from_secs(2));
        assert_eq!(tasks("asked")?, Some(2));
        wait_for("the end of the other one", || Ok(tasks("asked")? == Some(1)))
    })
}
