//! Kills the whole cluster (`kill -9`) again and again while apps are being created. Everything that was
//! acknowledged must still exist afterwards, in the same containers.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use gantry_tests::{TestImage, containers};
use harness::{DevSetup, RestClient, docker, http, wait_for};
use serde_json::{Value, json};

/// Number of times that the cluster is killed.
const KILLS: u32 = 50;
/// Maximum number of apps per round. They wait for resources, so their deployments never end; with 100 open
/// deployments the cluster would refuse every change, even the removal of these apps.
const LOAD_MAX: usize = 80;
/// Pause between two apps, so short that most kills hit a busy cluster.
const PAUSE: Duration = Duration::from_millis(1);

fn app(id: &str, image: &str, instances: u32) -> Value {
    json!({
        "id": id, "cpus": 0.01, "mem": 16, "instances": instances, "args": ["sleep"],
        "container": {"type": "DOCKER", "docker": {"image": image}},
        "networks": [{"mode": "host"}], "portDefinitions": [{"port": 0}],
    })
}

/// Returns an app that requests more CPUs than there are, so that it is stored and waits.
fn waiting_app(id: &str) -> Value {
    json!({"id": id, "cmd": "sleep 1000", "cpus": 1000, "mem": 16})
}

/// Creates apps one after another until `stop` is set. Returns the ids that were acknowledged.
fn load(address: SocketAddr, prefix: String, stop: Arc<AtomicBool>) -> JoinHandle<Vec<String>> {
    std::thread::spawn(move || {
        let mut acknowledged = Vec::new();
        for number in 0.. {
            if stop.load(Ordering::Relaxed) || acknowledged.len() == LOAD_MAX {
                break;
            }
            let id = format!("/{prefix}/a{number}");
            let body = waiting_app(&id).to_string();
            let response = http::tcp(address, "POST", "/v2/apps?force=true", body.as_bytes());
            if response.is_ok_and(|response| response.status == 201) {
                acknowledged.push(id);
            }
            std::thread::sleep(PAUSE);
        }
        acknowledged
    })
}

#[test]
fn fifty_kills_lose_nothing_and_restart_nothing() -> anyhow::Result<()> {
    let image = TestImage::new("probe", "kill")?;
    let mut setup = DevSetup::new("docker")?;
    let mut cluster = setup.start()?;
    let (status, answer) = cluster.call("POST", "/v2/apps", &app("/steady", &image.0, 5))?;
    assert_eq!(status, 201, "{answer}");
    cluster.wait_until_running("/steady", 5)?;
    let before = containers(&docker::socket(), &image.0)?;
    assert_eq!(before.len(), 5, "{before:?}");

    for round in 0..KILLS {
        let stop = Arc::new(AtomicBool::new(false));
        let loader = load(cluster.http, format!("r{round}"), stop.clone());
        // The delay is different each time, so that kills hit the start-up, a batch of changes and idle
        // moments.
        std::thread::sleep(Duration::from_millis(u64::from(round * 7 % 150)));
        cluster.kill();
        stop.store(true, Ordering::Relaxed);
        let acknowledged = loader.join().expect("the loader does not panic");
        cluster = setup.start()?;
        let apps = cluster.get("/v2/apps")?;
        let known: BTreeSet<&str> =
            apps["apps"].as_array().into_iter().flatten().filter_map(|app| app["id"].as_str()).collect();
        for id in &acknowledged {
            assert!(known.contains(id.as_str()), "round {round}: acknowledged {id} is lost");
        }
        assert!(known.contains("/steady"), "round {round}");
        cluster.wait_until_running("/steady", 5)?;
        assert_eq!(
            containers(&docker::socket(), &image.0)?,
            before,
            "round {round}: containers were touched"
        );
        // Remove the apps, to stay below the limit of deployments in the next round.
        let path = format!("/v2/groups/r{round}?force=true");
        let (status, answer) = cluster.call("DELETE", &path, &Value::Null)?;
        // If no app was acknowledged, the group may not exist.
        assert!(status == 200 || acknowledged.is_empty(), "round {round}: {status} {answer}");
    }
    cluster.remove_all()?;
    wait_for("the containers to be removed", || Ok(containers(&docker::socket(), &image.0)?.is_empty()))
}
