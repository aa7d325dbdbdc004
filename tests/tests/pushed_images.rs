//! Tests of pushed images and of `files` in containers, on machines that have a Docker Engine each and no registry.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::Context;
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::{RestClient, docker};
use serde_json::json;

const IMAGE: &str = "gantry-test/pushed:latest";

/// Builds the image in the client's Engine. `mark` is a program that tells this build from others.
fn build(mark: &str) -> anyhow::Result<()> {
    let programs =
        ["sh", "sleep", "cat", "ls", mark].map(|name| docker::which(name).context(name.to_owned()));
    docker::create_image_of_programs(IMAGE, &programs.into_iter().collect::<anyhow::Result<Vec<_>>>()?)
}

#[test]
fn a_pushed_image_belongs_to_its_group_and_its_version_and_outlives_a_machine() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        fs::write(scratch.join("app.conf"), "setting")?;
        fs::set_permissions(scratch.join("app.conf"), PermissionsExt::from_mode(0o600))?;
        for group in ["shop", "blog"] {
            let docker = json!({"image": IMAGE, "parameters": [{"key": "user", "value": "1234"}]});
            let app = json!({"id": format!("/{group}/web"), "args": ["sleep", "1000"], "cpus": 0.1, "mem": 32,
                "taskKillGracePeriodSeconds": 1, "upgradeStrategy": {"minHealthySeconds": 0}, "container": {"docker": docker},
                "files": [{"source": "app.conf", "target": "/etc/app.conf", "readOnly": true}]});
            fs::write(scratch.join(format!("{group}.json")), app.to_string())?;
        }
        let has = |cluster: &SeparateMachines, app: &str, mark: &str| -> anyhow::Result<bool> {
            Ok(cluster.run(&["exec", app, "--", "ls", "/bin"])?.lines().any(|name| name == mark))
        };

        build("head")?;
        assert!(cluster.run(&["deploy", "--plan", "shop.json"])?.contains("add --push"));
        cluster.run(&["deploy", "--push", "shop.json"])?;
        assert_eq!(cluster.run(&["exec", "/shop/web", "--", "cat", "/etc/app.conf"])?, "setting");

        build("tail")?;
        cluster.run(&["deploy", "--push", "blog.json"])?;
        cluster.run(&["restart", "/shop/web"])?;
        assert!(has(&cluster, "/shop/web", "head")? && has(&cluster, "/blog/web", "tail")?);

        cluster.run(&["images", "push", IMAGE, "--group", "/shop"])?;
        cluster.run(&["restart", "/shop/web"])?;
        assert!(has(&cluster, "/shop/web", "tail")?);
        cluster.run(&["images", "remove", IMAGE, "--group", "/shop"])?;
        cluster.run(&["rollback", "/shop/web"])?;
        assert!(has(&cluster, "/shop/web", "head")?);

        fs::create_dir(scratch.join("code"))?;
        fs::write(scratch.join("code/train.sh"), "echo trained > result && cat result")?;
        let args =
            ["run", "--cpus", "0.1", "--image", IMAGE, "--push", "--workdir", "code", "--", "sh", "train.sh"];
        assert!(cluster.run(&args)?.starts_with("trained\n"));

        docker::remove_image(IMAGE);
        cluster.destroy(0)?;
        cluster.leader()?;
        cluster.request_ok("PATCH", "/v2/apps/shop/web?force=true", &json!({"instances": 4}))?;
        cluster.wait_until_running("/shop/web", 4)
    })
}
