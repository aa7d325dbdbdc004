//! Test of a machine whose clock was set back by a day.

use anyhow::ensure;
use gantry_tests::in_process::{start_master, store_apps};
use harness::{ProcessCluster, RestClient, wait_until};
use scheduler::master_options::MasterOptions;
use serde_json::json;
use spec::features::Features;
use system::clock;

const DAY_SECONDS: u64 = 24 * 60 * 60;
const DELAY_SECONDS: u64 = 30;

/// A delay of one second that began while the clock was a day ahead must not last a day once the clock is right.
#[test]
fn a_clock_that_is_set_back_lengthens_no_launch_delay() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    // The first master runs in this process, whose clock is a day ahead from now on.
    let tomorrow = clock::not_before(clock::now().plus_seconds(DAY_SECONDS));
    tokio::runtime::Runtime::new()?.block_on(async {
        let master = start_master(&cluster.path("master"), MasterOptions::on_free_ports("m1")).await;
        let document = json!({"id": "/kept", "cmd": "true", "instances": 0});
        let app = spec::app::create(&document, &Features::default()).expect("a valid document");
        store_apps(master.cluster(), [app]).await;
        master.stop().await;
    });
    // The next one continues with its log, and with the clock of the machine.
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
