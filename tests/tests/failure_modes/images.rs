//! A bad build gets the tag that an app runs: replacements and rollbacks keep the good one, and its `HEALTHCHECK` stops a release.

use anyhow::{Context, ensure};
use gantry_tests::{TestImage, docker_request};
use harness::{DevCluster, DevSetup, RestClient, docker, wait_until};
use serde_json::{Value, json};

/// Builds an image of the actor, which does `action`.
fn build(name: &str, action: &str, check: Option<&str>) -> anyhow::Result<TestImage> {
    let words = |words: &str| json!(words.split(' ').collect::<Vec<_>>());
    let check = check.map(|check| format!("HEALTHCHECK --interval=1s --retries=2 CMD {}", words(check)));
    let instructions = [format!("CMD {}", words(action))].into_iter().chain(check);
    TestImage::with("actor", name, &instructions.collect::<Vec<_>>())
}

/// Gives `build` the name of `tag`, and returns its id.
fn push(build: &TestImage, tag: &TestImage) -> anyhow::Result<Value> {
    let repository = tag.0.trim_end_matches(":latest");
    docker_request(&docker::socket(), "POST", &format!("/images/{}/tag?repo={repository}", build.0))?;
    Ok(docker_request(&docker::socket(), "GET", &format!("/images/{}/json", build.0))?["Id"].take())
}

/// Runs `clusterctl`, and returns whether it has succeeded and all that it has printed.
fn clusterctl(cluster: &DevCluster, args: &[&str]) -> anyhow::Result<(bool, String)> {
    let output = cluster.clusterctl(args).output()?;
    Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

/// Deploys `/shop` with the image `tag`, and waits until it has served. Returns all that was printed.
fn deploy(setup: &DevSetup, cluster: &DevCluster, tag: &TestImage) -> anyhow::Result<String> {
    let app = json!({"id": "/shop", "cpus": 0.01, "mem": 32, "taskKillGracePeriodSeconds": 0, "taskKillDelaySeconds": 0,
        "container": {"type": "DOCKER", "docker": {"image": tag.0}}, "upgradeStrategy": {"autoRevert": true}});
    let file = setup.dir.path().join("shop.json");
    std::fs::write(&file, app.to_string())?;
    let (is_ok, printed) = clusterctl(cluster, &["deploy", file.to_str().context("the path is text")?])?;
    ensure!(is_ok, "{printed}");
    Ok(printed)
}

/// Waits until the app has one task, other than `not`, and no deployment. Returns the task and the id of its image.
fn only_task(cluster: &DevCluster, not: &str) -> anyhow::Result<(String, Value)> {
    wait_until("one new task", || {
        let app = cluster.app("shop")?;
        let [task] = app["tasks"].as_array().context("no tasks")?.as_slice() else { anyhow::bail!("{app}") };
        ensure!(
            task["state"] == "TASK_RUNNING" && task["id"] != not && app["deployments"] == json!([]),
            "{app}"
        );
        let all = docker_request(&docker::socket(), "GET", "/containers/json")?;
        let own = all.as_array().into_iter().flatten().find(|one| one["Labels"]["gantry.task"] == task["id"]);
        Ok((
            task["id"].as_str().context("no id")?.to_owned(),
            own.context("no container")?["ImageID"].clone(),
        ))
    })
}

#[test]
fn replacements_and_rollbacks_run_the_image_that_their_version_ran() -> anyhow::Result<()> {
    let [good, broken, newer] = [("good", "sleep"), ("broken", "exit 1"), ("newer", "pause 1 sleep")];
    let [good, broken, newer] = [good, broken, newer].map(|(name, action)| build(name, action, None));
    let (good, broken, newer, tag) =
        (good?, broken?, newer?, TestImage(format!("gantry-test/shop-{}:latest", std::process::id())));
    let good_id = push(&good, &tag)?;
    let mut setup = DevSetup::new("docker")?;
    let cluster = setup.start()?;
    deploy(&setup, &cluster, &tag)?;

    push(&broken, &tag)?;
    let (is_ok, printed) = clusterctl(&cluster, &["restart", "/shop"])?;
    ensure!(!is_ok && printed.contains("restored"), "{printed}");
    let (first, _) = only_task(&cluster, "")?;
    cluster.request_ok("DELETE", "/v2/apps/shop/tasks", &Value::Null)?;
    let (second, image) = only_task(&cluster, &first)?;
    assert_eq!(image, good_id);

    let newer_id = push(&newer, &tag)?;
    let (is_ok, printed) = clusterctl(&cluster, &["restart", "/shop"])?;
    ensure!(is_ok, "{printed}");
    let (third, image) = only_task(&cluster, &second)?;
    assert_eq!(image, newer_id);
    let (is_ok, printed) = clusterctl(&cluster, &["rollback", "/shop"])?;
    ensure!(
        is_ok && printed.contains(&format!("-> {:.19}", good_id.as_str().unwrap_or_default())),
        "{printed}"
    );
    assert_eq!(only_task(&cluster, &third)?.1, good_id);

    // The next rollback needs the newer image, which is gone by then.
    push(&broken, &tag)?;
    wait_until("the image to be unused", || {
        docker_request(&docker::socket(), "DELETE", &format!("/images/{}", newer.0))
    })?;
    let (is_ok, printed) = clusterctl(&cluster, &["rollback", "/shop"])?;
    let missing = format!("the image {:.19} that this version ran", newer_id.as_str().unwrap_or_default());
    ensure!(!is_ok && printed.contains(&missing), "{printed}");
    Ok(())
}

#[test]
fn a_volume_of_the_image_that_the_app_does_not_keep_is_a_warning() -> anyhow::Result<()> {
    let image =
        TestImage::with("actor", "volume", &["CMD [\"sleep\"]".to_owned(), "VOLUME /data".to_owned()])?;
    let mut setup = DevSetup::new("docker")?;
    let cluster = setup.start()?;
    let printed = deploy(&setup, &cluster, &image)?;
    ensure!(printed.contains("VOLUME /data, whose data is deleted"), "{printed}");
    Ok(())
}

#[test]
fn an_image_that_fails_its_check_stops_a_release_if_the_old_one_passed_and_is_a_warning_otherwise()
-> anyhow::Result<()> {
    let (sick, healthy) =
        (build("sick", "sleep", Some("/actor exit 1"))?, build("healthy", "sleep", Some("/actor exit 0"))?);
    let tag = TestImage(format!("gantry-test/checked-{}:latest", std::process::id()));
    push(&sick, &tag)?;
    let mut setup = DevSetup::new("docker")?;
    let cluster = setup.start()?;
    deploy(&setup, &cluster, &tag)?;
    let (first, _) = only_task(&cluster, "")?;
    wait_until("a warning", || {
        let (_, printed) = clusterctl(&cluster, &["status", "/shop"])?;
        ensure!(printed.contains("warning: the HEALTHCHECK of its image fails (exit status 1)"), "{printed}");
        Ok(())
    })?;
    assert_eq!(only_task(&cluster, "")?.0, first, "the task is not killed for it");

    push(&healthy, &tag)?;
    let (is_ok, printed) = clusterctl(&cluster, &["restart", "/shop"])?;
    ensure!(is_ok && !printed.contains("HEALTHCHECK"), "{printed}");
    let (second, _) = only_task(&cluster, &first)?;

    push(&sick, &tag)?;
    let (is_ok, printed) = clusterctl(&cluster, &["restart", "/shop"])?;
    ensure!(!is_ok && printed.contains("The HEALTHCHECK of its image fails"), "{printed}");
    assert_eq!(only_task(&cluster, "")?.0, second, "the healthy task stays");
    Ok(())
}
