//! What runs in a cell. Every amount is in proportion to the number of agents.

use std::time::{Duration, Instant};

use anyhow::ensure;
use api::{NetworkStatus, VolumeList};
use client::{MasterClient, Method};
use serde_json::{Value, json};

use super::cluster::CellCluster;

pub(super) const APPS_PER_AGENT: usize = 10;
/// The first app of each project has a mirrored volume and a certificate.
pub(super) const APPS_PER_PROJECT: usize = 5;
pub(super) const MIRROR_SECONDS: u64 = 60;
const RUNS_PER_JOB: usize = 100;
const WAIT_MAX: Duration = Duration::from_secs(600);
const SLOW_POLL: Duration = Duration::from_secs(1);

fn app(project: usize, number: usize) -> Value {
    let name = format!("app-{project}-{number}");
    let volumes = Vec::from_iter((number == 0).then(|| json!({"name": "data", "target": "/data"})));
    json!({"id": format!("/project-{project}/app-{number}"), "cpus": 0.1, "mem": 32, "sharedVolumes": volumes,
        "container": {"docker": {"image": "app"}}, "routes": [{"host": format!("{name}.test"), "httpOnly": number > 0}],
        "portDefinitions": [{"port": 0, "labels": {"VIP_0": format!("/{name}:80")}}],
        // Fixed waits would hide the time that the masters take.
        "taskKillDelaySeconds": 0, "upgradeStrategy": {"minHealthySeconds": 0}})
}

async fn wait_for(
    what: &str,
    pause: Duration,
    is_done: impl AsyncFn() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let began = Instant::now();
    while !is_done().await? {
        ensure!(began.elapsed() < WAIT_MAX && !harness::stop::requested(), "waited in vain for {what}");
        tokio::time::sleep(pause).await;
    }
    Ok(())
}

async fn wait_for_deployments(client: &MasterClient, pause: Duration) -> anyhow::Result<()> {
    wait_for("a deployment", pause, async || Ok(client.get::<Value>("/v2/deployments").await? == json!([])))
        .await
}

pub(super) async fn fill(cluster: &CellCluster, client: &MasterClient, agents: usize) -> anyhow::Result<()> {
    let network = async || client.get::<NetworkStatus>("/v1/network").await;
    wait_for("the subnets", SLOW_POLL, async || {
        Ok(network().await?.machines.iter().filter(|machine| machine.subnet.is_some()).count() == agents)
    })
    .await?;
    let apps =
        Vec::from_iter((0..agents * APPS_PER_AGENT).map(|n| app(n / APPS_PER_PROJECT, n % APPS_PER_PROJECT)));
    for some in apps.chunks(250) {
        client.execute(Method::PUT, "/v2/apps", Some(&json!(some))).await?;
        wait_for_deployments(client, SLOW_POLL / 4).await?;
    }
    wait_for("the service addresses", SLOW_POLL, async || {
        Ok(network().await?.addresses.iter().filter(|address| address.backend_count == 1).count()
            == apps.len())
    })
    .await?;
    for volume in client.get::<VolumeList>("/v1/volumes").await?.volumes {
        crate::mirror::idle::write_data(&cluster.dir.join("agents/volumes").join(&volume.host), &volume)?;
        let path = format!("/v1/volumes/{}/mirror?everySeconds={MIRROR_SECONDS}", volume.task_id);
        client.execute(Method::PUT, &path, None).await?;
    }
    // An agent has room for one run, so half of them wait.
    for number in 0..2 * agents {
        let id = format!("lab-{}.train", number / RUNS_PER_JOB);
        if number % RUNS_PER_JOB == 0 {
            let job = json!({"id": id, "run": {"cpus": 4.5, "mem": 1024, "disk": 0, "cmd": "train"}});
            client.execute(Method::POST, "/v1/jobs", Some(&job)).await?;
        }
        client.execute(Method::POST, &format!("/v1/jobs/{id}/runs"), None).await?;
    }
    wait_for("the mirrors", SLOW_POLL, async || {
        Ok(fresh_mirrors(client).await? == apps.len() / APPS_PER_PROJECT)
    })
    .await
}

pub(super) async fn fresh_mirrors(client: &MasterClient) -> anyhow::Result<usize> {
    Ok(crate::mirror::idle::fresh_mirrors(&client.get("/v1/volumes").await?, MIRROR_SECONDS))
}

/// Replaces the task of one app, and returns the time until the ingresses have let go of the old one and it has ended.
pub(super) async fn release(client: &MasterClient, project: usize) -> anyhow::Result<Duration> {
    let (mut app, began) = (app(project, 1), Instant::now());
    app["env"] = json!({"RELEASE": fastrand::u64(..).to_string()});
    client.execute(Method::PUT, &format!("/v2/apps/project-{project}/app-1"), Some(&app)).await?;
    wait_for_deployments(client, Duration::from_millis(2)).await?;
    Ok(began.elapsed())
}

/// Stops the oldest run of the first job, whose place the queue then fills, and submits another.
pub(super) async fn turn_queue(client: &MasterClient) -> anyhow::Result<()> {
    let path = "/v1/jobs/lab-0.train/runs";
    for run in client.get::<Vec<api::RunDetails>>(path).await?.iter().take(1) {
        client.execute(Method::POST, &format!("{path}/{}/actions/stop", run.id), None).await?;
    }
    Ok(client.execute(Method::POST, path, None).await?)
}
