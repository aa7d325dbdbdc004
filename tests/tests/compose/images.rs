//! Which image a service runs, and what becomes of its `VOLUME`s and its changed files.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::machines::SeparateMachines;
use gantry_tests::{in_namespace, start_engine};
use harness::{DevCluster, DevOptions, RestClient, docker, programs_dir, wait_until};
use serde_json::json;

use super::{failing, replaced_by, succeeding};

const QUICK: &str =
    "network_mode: none, command: sleep 1000, stop_grace_period: 0s, deploy: {update_config: {monitor: 0s}}";

fn create_shell() -> anyhow::Result<()> {
    let programs = ["sh", "cat", "sleep"].map(|name| docker::which(name).context(name));
    docker::create_image_of_programs("shell", &programs.into_iter().collect::<anyhow::Result<Vec<_>>>()?)
}

fn write_sources(scratch: &Path, release: u32) -> anyhow::Result<()> {
    fs::create_dir_all(scratch.join("app"))?;
    Ok(fs::write(
        scratch.join("app/Dockerfile"),
        format!("FROM shell\nVOLUME /db/data\nENV RELEASE={release}\n"),
    )?)
}

fn build(scratch: &Path, release: u32) -> anyhow::Result<String> {
    write_sources(scratch, release)?;
    succeeding(Command::new("docker").args(["build", "--tag=app"]).arg(scratch.join("app")))
}

#[test]
fn the_volume_of_an_image_is_carried_over_kept_for_each_replica_and_fresh_after_down() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        create_shell()?;
        build(scratch, 1)?;
        let options = DevOptions { runtime: "docker", ..DevOptions::default() };
        let cluster = DevCluster::start(&programs_dir()?, scratch, &options)?;
        // The client has no Docker.
        let run =
            |args: &[&str]| succeeding(cluster.clusterctl(args).current_dir(scratch).env("PATH", "/none"));
        let in_all = |script: &str| -> anyhow::Result<String> {
            let tasks = cluster.running_tasks()?.into_iter();
            let mut texts = tasks
                .map(|task| run(&["exec", &task, "--", "sh", "-c", script]))
                .collect::<anyhow::Result<Vec<_>>>()?;
            texts.sort();
            Ok(texts.concat())
        };

        // As 0.4 has deployed it. Like Redis, it saves its data when it stops.
        let app = json!({"id": "/shop/db", "args": ["sh", "-c", "trap 'echo saved >/db/data/f; exit' TERM; sleep 1000 & wait"],
            "cpus": 0.1, "container": {"docker": {"image": "app"}}, "sharedVolumes": [{"name": "db", "target": "/db"}],
            "labels": {"com.docker.compose.project": "shop", "com.docker.compose.service": "db"}});
        cluster.request_ok("POST", "/v2/apps", &app)?;
        cluster.wait_until_running("/shop/db", 1)?;
        let text = format!(
            "name: shop\nservices: {{db: {{image: app, volumes: ['db:/db'], {QUICK}}}}}\nvolumes: {{db: }}"
        );
        fs::write(scratch.join("compose.yaml"), text)?;
        run(&["compose", "up"])?;
        assert_eq!(in_all("cat /db/data/f")?, "saved\n");
        assert!(replaced_by(&cluster, || run(&["compose", "up"]))?.is_empty());

        run(&["compose", "up", "--scale", "db=2"])?;
        let refused = cluster.request_ok("POST", "/v1/image-lookups/shop/db?image=a/../b", &json!(null));
        assert!(refused.is_err_and(|error| format!("{error:#}").contains("image must be a name")));
        in_all("test -e /db/data/f || echo second >/db/data/f")?;
        build(scratch, 2)?;
        run(&["compose", "up", "--scale", "db=2"])?;
        assert_eq!(in_all("echo $RELEASE $(cat /db/data/f)")?, "2 saved\n2 second\n");
        run(&["compose", "up"])?;
        assert_eq!(in_all("cat /db/data/f")?, "saved\n");

        run(&["compose", "down"])?;
        assert!(run(&["compose", "up"])?.contains("stays in /shop/anonymous.db.db--data"));
        in_all("test ! -e /db/data/f")?;
        assert!(run(&["compose", "down", "-v"])?.contains("anonymous.db.db--data.2 is deleted"));
        run(&["volumes", "backup", "/shop/anonymous.db.db--data", "old.tar"])?;
        assert_eq!(
            succeeding(Command::new("tar").arg("-xOf").arg(scratch.join("old.tar")))?,
            "saved\nsecond\n"
        );
        Ok(())
    })
}

#[test]
fn an_older_build_needs_asking_for_and_a_changed_file_outlives_its_task() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        create_shell()?;
        let text = format!(
            "name: shop\nservices: {{web: {{image: app, build: app, volumes: ['./a.log:/a.log'], {QUICK}}}}}"
        );
        fs::write(scratch.join("compose.yaml"), text)?;
        fs::write(scratch.join("a.log"), "first\n")?;
        let in_task = |script: &str| cluster.run(&["exec", "/shop/web", "--", "sh", "-c", script]);
        build(scratch, 1)?;
        write_sources(scratch, 2)?;
        cluster.run(&["compose", "build"])?;
        cluster.run(&["compose", "up"])?;

        in_task("echo order >>/a.log; echo row >/db/data/f")?;
        wait_until("the warning", || {
            let status = cluster.run(&["status", "/shop/web"])?;
            ensure!(status.contains("changed its own copy of /a.log"), "{status}");
            Ok(())
        })?;
        let copies = cluster.get("/v1/volume-copies")?;
        let copy = copies["copies"][0]["id"].as_str().context("no copy")?;
        let status = cluster.run(&["status", "/shop/web"])?;
        assert!(status.contains(&format!("volumes backup {copy} {copy}.tar`")), "{status}");
        assert!(failing(&mut cluster.clusterctl(&["volumes", "remove", copy])?)?.contains("still uses"));

        build(scratch, 1)?;
        assert!(cluster.run(&["compose", "up", "--no-build"])?.contains("the cluster keeps its app"));
        assert_eq!(in_task("echo $RELEASE")?, "2\n");
        cluster.run(&["compose", "up", "--build", "--keep-local", "a.log"])?;
        assert_eq!(in_task("echo $RELEASE; cat /a.log /db/data/f")?, "1\nfirst\nrow\n");

        cluster.run(&["compose", "down", "--rmi", "all"])?;
        assert_eq!(cluster.get("/v1/images")?["images"], json!([]));
        cluster.run(&["volumes", "backup", copy, "changed.tar"])?;
        assert_eq!(
            succeeding(Command::new("tar").arg("-xOf").arg(scratch.join("changed.tar")))?,
            "first\norder\n"
        );
        Ok(())
    })
}
