//! The processor time of a leader whose apps and mirrored volumes don't change.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use base::ids::TaskId;
use harness::{ProcessCluster, RestClient, wait_for, wait_until};
use serde_json::{Value, json};
use spec::task::volumes::VolumeKey;

use super::Measured;
use crate::servers::server_group::cpu_time;

const APPS: usize = 5000;
const VOLUMES: usize = 1000;
const AGENTS: usize = 50;

/// Measures for one interval of the mirrors, in which each gets a snapshot that finds nothing to send.
pub(super) fn measure(programs: &Path, every_seconds: u64) -> Measured {
    let mut cluster = ProcessCluster::new()?;
    cluster.program = Some(programs.join("clusterctl"));
    let (master, mut command) = (cluster.master()?, cluster.clusterctl(&[])?);
    harness::add_agent_args(
        &mut command,
        "hollow",
        &cluster.path("agents"),
        Ipv4Addr::LOCALHOST.into(),
        &[cluster.at.rpc],
    );
    command.args([
        "--hollow",
        &AGENTS.to_string(),
        "--cpus=64",
        "--mem=65536",
        "--disk=65536",
        "--ports=1025-65535",
    ]);
    let _agents = harness::Daemon::start(&mut command, &cluster.path("agents.log"))?;
    cluster.wait_for_agents(AGENTS)?;

    let app = |number: usize| {
        let volumes = Vec::from_iter((number < VOLUMES).then(|| json!({"name": "data", "target": "/data"})));
        json!({"id": format!("/project-{}/app-{number}", number % VOLUMES), "cpus": 0.1, "mem": 32, "sharedVolumes": volumes,
            "container": {"docker": {"image": "app"}}, "portDefinitions": [{"port": 0}], "routes": [{"host": format!("app-{number}.test")}]})
    };
    for apps in Vec::from_iter((0..APPS).map(app)).chunks(500) {
        cluster.request_ok("PUT", "/v2/apps", &Value::from(apps))?;
    }
    wait_for("the apps", || Ok(cluster.get("/v2/deployments")? == json!([])))?;
    for volume in cluster.read::<api::VolumeList>("/v1/volumes")?.volumes {
        write_data(&cluster.path("agents"), &volume)?;
        let path = format!("/v1/volumes/{}/mirror?everySeconds={every_seconds}", volume.task_id);
        cluster.request_ok("PUT", &path, &Value::Null)?;
    }
    let mirrored = || anyhow::Ok(fresh_mirrors(&cluster.get("/v1/volumes")?, every_seconds));
    let settled = wait_until("the mirrors", || {
        std::thread::sleep(Duration::from_secs(2));
        let count = mirrored()?;
        ensure!(count == VOLUMES, "{count} volumes are mirrored");
        Ok(())
    });
    let before = cpu_time(master.pid());
    std::thread::sleep(Duration::from_secs(every_seconds));
    let percent = (cpu_time(master.pid()) - before).as_secs_f64() * 100.0 / every_seconds as f64;
    let count = mirrored()?;
    // A leader that leaves its work undone has missed the goal.
    let figure = if settled.is_ok() && count == VOLUMES { percent } else { f64::INFINITY };
    Ok(([figure, 0.0], format!("{percent:.1} % of a core, with {count} of {VOLUMES} mirrors up to date")))
}

/// Gives a shared volume of simulated agents a file, since their tasks write nothing.
pub(crate) fn write_data(agents: &Path, volume: &api::VolumeInfo) -> anyhow::Result<()> {
    let member = volume.task_id.parse::<TaskId>()?.instance.uuid.to_string();
    let directory = VolumeKey { member, ..VolumeKey::first_of_shared(&volume.owner) }.directory_name();
    let data = agents.join("volumes").join(directory).join("data");
    Ok(fs::create_dir_all(&data).and_then(|()| fs::write(data.join("rows"), "rows"))?)
}

/// Counts the mirrors in an answer of `/v1/volumes` that have missed no snapshot.
pub(crate) fn fresh_mirrors(answer: &Value, every_seconds: u64) -> usize {
    let ages = answer["volumes"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|volume| volume["mirror"]["ageSeconds"].as_u64());
    ages.filter(|age| *age < 2 * every_seconds).count()
}
