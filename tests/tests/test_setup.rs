//! Tests that the helpers of tests leave nothing behind.

use std::collections::BTreeSet;

use anyhow::Context;
use gantry_tests::{TestImage, containers, docker_request};
use harness::{DevSetup, RestClient, docker, wait_for};
use serde_json::json;

#[test]
fn dropping_the_setup_removes_containers_of_a_killed_cluster() -> anyhow::Result<()> {
    let image = TestImage::new("probe", "left")?;
    let mut setup = DevSetup::new("docker")?;
    let cluster = setup.start()?;
    let docker = json!({"type": "DOCKER", "docker": {"image": image.0}});
    cluster.create_app(&json!({"id": "/left", "cpus": 0.01, "mem": 16, "instances": 2, "args": ["sleep"], "container": docker}))?;
    cluster.wait_until_running("/left", 2)?;
    cluster.kill();
    // One container is killed and not removed; the other one still runs.
    let socket = docker::socket();
    let left = containers(&socket, &image.0)?;
    let (_, id, _) = left.first().context("no containers")?;
    docker_request(&socket, "POST", &format!("/containers/{id}/kill"))?;
    wait_for("the killed container to end", || {
        let now = containers(&socket, &image.0)?;
        Ok(now.len() == 2 && now.iter().filter(|(.., state)| state == "running").count() == 1)
    })?;
    drop(setup);
    assert_eq!(containers(&socket, &image.0)?, BTreeSet::new());
    Ok(())
}
