//! Tests of a machine whose clock was ahead, and has been corrected.

use anyhow::ensure;
use base::time::Timestamp;
use gantry_tests::in_process::{start_master, store_apps};
use harness::cargo::output_of;
use harness::{ProcessCluster, RestClient, wait_until};
use master::context::options::MasterOptions;
use serde_json::json;
use spec::validation::features::Features;
use system::clock;

const DAY_SECONDS: u64 = 24 * 60 * 60;
const DELAY_SECONDS: u64 = 30;

/// Runs a first master with a wrong clock, which stores the app `/kept`. Returns its time.
fn write_log_ahead(cluster: &ProcessCluster, seconds: u64) -> anyhow::Result<Timestamp> {
    // It runs in this process, whose clock is ahead from now on.
    let ahead = clock::not_before(clock::now().plus_seconds(seconds));
    tokio::runtime::Runtime::new()?.block_on(async {
        let master = start_master(&cluster.path("master"), MasterOptions::on_free_ports("m1")).await;
        let document = json!({"id": "/kept", "cmd": "true", "instances": 0});
        let app = spec::app::create(&document, &Features::default()).expect("a valid document");
        store_apps(master.cluster(), [app]).await;
        master.stop().await;
    });
    Ok(ahead)
}

/// A delay of one second that began while the clock was a day ahead must not last a day once the clock is right.
#[test]
fn a_clock_that_is_set_back_lengthens_no_launch_delay() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let tomorrow = write_log_ahead(&cluster, DAY_SECONDS)?;
    // The next master continues with its log, and with the clock of the machine.
    let _master = cluster.master()?;
    let kept = cluster.app("/kept")?;
    assert!(kept["version"].as_str() >= Some(tomorrow.to_string().as_str()), "{kept}");
    let _agent = cluster.agent("agent-1", "process")?;
    cluster.wait_for_agents(1)?;
    cluster.create_app(&json!({"id": "/fails", "cmd": "exit 7", "cpus": 0.01, "mem": 16,
        "backoffSeconds": DELAY_SECONDS, "backoffFactor": 1, "maxLaunchDelaySeconds": DELAY_SECONDS}))?;
    wait_until("the delay in the queue", || {
        let queue = cluster.get("/v2/queue")?;
        let left = queue["queue"][0]["delay"]["timeLeftSeconds"].as_u64().unwrap_or_default();
        ensure!((1..=DELAY_SECONDS).contains(&left), "{queue}");
        Ok(())
    })?;
    cluster.remove_all()
}

#[test]
fn a_time_that_is_far_ahead_is_named_and_repaired_for_good() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    write_log_ahead(&cluster, 400 * DAY_SECONDS)?;
    let mut master = cluster.master()?;
    let _agent = cluster.agent("agent-1", "process")?;
    cluster.wait_for_agents(1)?;
    cluster.create_app(&json!({"id": "/web", "cmd": "exec sleep 600", "cpus": 0.01, "mem": 16}))?;
    let task = wait_until("the task", || {
        let app = cluster.app("/web")?;
        ensure!(app["tasksRunning"] == 1, "{app}");
        Ok(app["tasks"][0]["id"].clone())
    })?;
    let problems = || anyhow::Ok(cluster.get("/v1/status")?["problems"].to_string());
    ensure!(problems()?.contains("400 days ahead"), "{}", problems()?);
    let said = output_of(&mut cluster.clusterctl(&["masters", "repair-time"])?)?;
    ensure!(said.contains("set back by 400 days"), "{said}");
    ensure!(cluster.get("/v1/audit")?.to_string().contains("/v1/time/repair"));
    for id in ["/before-restart", "/after-restart"] {
        cluster.create_app(&json!({"id": id, "cmd": "true", "instances": 0}))?;
        let soon = clock::wall().plus_seconds(60).to_string();
        for app in [cluster.app(id)?, cluster.app("/kept")?, cluster.app("/web")?] {
            ensure!(app["version"].as_str() < Some(soon.as_str()), "{app}");
        }
        ensure!(!problems()?.contains("ahead"), "{}", problems()?);
        master.stop()?;
        master = cluster.master()?;
    }
    assert_eq!(cluster.app("/web")?["tasks"][0]["id"], task);
    cluster.remove_all()
}
