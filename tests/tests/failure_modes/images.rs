//! A bad build gets the tag that an app runs: replacements and rollbacks keep the good one, and its `HEALTHCHECK` stops a release.
//! A pushed image is known by its content, and is checked for its architecture.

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
    let (good, broken, newer, tag) = (good?, broken?, newer?, TestImage::named("shop"));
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
    let newer_version = cluster.app("/shop")?["version"].take();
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
    let (is_ok, printed) =
        clusterctl(&cluster, &["rollback", "/shop", newer_version.as_str().unwrap_or_default()])?;
    let missing = format!("the image {:.19} that this version ran", newer_id.as_str().unwrap_or_default());
    ensure!(!is_ok && printed.contains(&missing), "{printed}");
    Ok(())
}

#[test]
fn an_image_that_fails_its_check_stops_a_release_if_the_old_one_passed_and_is_a_warning_otherwise()
-> anyhow::Result<()> {
    let (sick, healthy) =
        (build("sick", "sleep", Some("/actor exit 1"))?, build("healthy", "sleep", Some("/actor exit 0"))?);
    let tag = TestImage::named("checked");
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

#[test]
fn a_rebuild_with_the_same_configuration_and_layers_keeps_the_tasks() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("docker")?;
    let cluster = setup.start()?;
    let mut builds = Vec::new();
    let mut push_new_build = |action: &str| {
        // Each import has another time, and so another id.
        let image = build("rebuilt", action, None)?;
        let (is_ok, printed) = clusterctl(&cluster, &["images", "push", &image.0])?;
        ensure!(is_ok, "{printed}");
        deploy(&setup, &cluster, &image)?;
        builds.push(image);
        Ok((only_task(&cluster, "")?.0, cluster.get("/v1/images")?["images"][0]["imageId"].take()))
    };
    let (first, same) = (push_new_build("sleep")?, push_new_build("sleep")?);
    ensure!(same.0 == first.0 && same.1 != first.1, "{first:?} {same:?}");
    assert_ne!(push_new_build("pause 1 sleep")?.0, first.0);

    let _again = build("rebuilt", "pause 1 sleep", None)?;
    let file = setup.dir.path().join("shop.json").display().to_string();
    let (is_ok, printed) = clusterctl(&cluster, &["deploy", "--push", &file])?;
    ensure!(is_ok && !printed.contains("from Docker"), "{printed}");
    Ok(())
}

/// Loads an image for MIPS whose `/web` no kernel runs. `docker import` of 20.10 ignores the architecture that it is given.
fn load_foreign(image: &TestImage, dir: &std::path::Path) -> anyhow::Result<()> {
    let config = json!({"architecture": "mips64le", "os": "linux", "config": {},
        "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}});
    let manifest = json!([{"Config": "config.json", "RepoTags": [image.0], "Layers": ["layer.tar"]}]);
    let script = r#"echo foreign > web; chmod +x web; tar -cf layer.tar web
        printf "$0" "$(sha256sum layer.tar | cut -c -64)" > config.json; echo "$1" > manifest.json
        tar -c config.json manifest.json layer.tar | docker load"#;
    let mut shell = std::process::Command::new("sh");
    shell.args(["-ec", script, &config.to_string(), &manifest.to_string()]).current_dir(dir);
    ensure!(shell.status()?.success(), "the image was not loaded");
    Ok(())
}

#[test]
fn an_image_for_another_architecture_is_not_pushed_but_built_again_and_its_crash_is_explained()
-> anyhow::Result<()> {
    let mut setup = DevSetup::new("docker")?;
    let cluster = setup.start()?;
    let (image, dir) = (TestImage::named("foreign"), setup.dir.path());
    load_foreign(&image, dir)?;
    let write = |name: &str, document: Value| {
        std::fs::write(dir.join(name), document.to_string()).map(|()| dir.join(name).display().to_string())
    };
    let app = json!({"id": "/web", "args": ["/web"], "cpus": 0.01, "mem": 32, "container": {"docker": {"image": image.0}}});
    let file = write("web.json", app.clone())?;
    wait_until("the agent", || {
        cluster.get("/v2/agents")?["agents"].get(0).cloned().context("there is none")
    })?;
    for args in [["deploy", "--push", &file], ["images", "push", &image.0]] {
        let (is_ok, printed) = clusterctl(&cluster, &args)?;
        ensure!(
            !is_ok && printed.contains("mips64le") && printed.contains("--platform linux/a"),
            "{printed}"
        );
    }
    assert_eq!(cluster.get("/v1/images")?["images"], json!([]));

    let service = json!({"image": image.0, "build": ".", "network_mode": "host"});
    let project = write("compose.yaml", json!({"name": "shop", "services": {"web": service}}))?;
    let (_, printed) = clusterctl(&cluster, &["deploy", "--plan", &project])?;
    ensure!(printed.contains("would be built"), "{printed}");

    cluster.request_ok("PUT", "/v2/apps/web", &app)?;
    wait_until("the cause", || {
        let (_, printed) = clusterctl(&cluster, &["status", "/web"])?;
        let is_explained =
            printed.contains("not built for the architecture") && printed.contains("--platform");
        ensure!(is_explained && !printed.contains("Address already in use"), "{printed}");
        Ok(())
    })
}
