//! Releases, secrets and previews on three machines, with the strict policy and a token for a pattern.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::{RestClient, docker, wait_until};
use serde_json::{Value, json};

use super::{failing, replaced_by, succeeding};

const SHOP: &str = r#"
volumes: {data: {}}
secrets: {key: {file: ./key}}
services:
  web: &web
    build: .
    command: sleep 1000
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 0s}}
    volumes: ['data:/data', './conf:/conf:ro']
    secrets: [key]
    x-routes: [{host: '${COMPOSE_PROJECT_NAME}.localhost', port: 80}]
"#;

/// A checkout, and a cluster to which it may deploy `shop-pr-*`.
struct Pipeline {
    cluster: SeparateMachines,
    checkout: PathBuf,
    token: String,
}

impl Pipeline {
    fn start(scratch: &Path) -> anyhow::Result<Self> {
        let mut cluster = SeparateMachines::new(scratch)?;
        let programs = ["sh", "cat", "cp", "sleep"].into_iter().map(|name| docker::which(name).context(name));
        docker::create_image_of_programs(
            "gantry-test/shell",
            &programs.collect::<anyhow::Result<Vec<_>>>()?,
        )?;
        cluster.agent_args.push("--ingress".to_owned());
        cluster.start()?;
        cluster.run(&["network", "enable"])?;
        cluster.run(&["ca", "init"])?;
        cluster.run(&["policy", "set", "/", "--strict"])?;
        let token = cluster.run(&["token", "create", "deploy", "--name", "ci", "--group", "/shop-pr-*"])?;
        let token = token.lines().next().context("no token")?.to_owned();
        let pipeline = Self { cluster, checkout: scratch.join("shop"), token };
        fs::create_dir(&pipeline.checkout)?;
        pipeline
            .write(&[("compose.yaml", SHOP), ("Dockerfile", "FROM gantry-test/shell\nCOPY code /code")])?;
        pipeline.write(&[("code", "code1 "), ("conf", "conf1 "), ("key", "leaked")])?;
        Ok(pipeline)
    }

    fn write(&self, files: &[(&str, &str)]) -> anyhow::Result<()> {
        Ok(files.iter().try_for_each(|(name, text)| fs::write(self.checkout.join(name), text))?)
    }

    fn command(&self, line: &str) -> anyhow::Result<Command> {
        let mut command = self.cluster.clusterctl(&Vec::from_iter(line.split(' ')))?;
        command.current_dir(&self.checkout).env("CLUSTERCTL_TOKEN", &self.token);
        Ok(command)
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        succeeding(&mut self.command(line)?)
    }

    fn refuse(&self, line: &str, reason: &str) -> anyhow::Result<()> {
        let said = failing(&mut self.command(line)?)?;
        ensure!(said.contains(reason), "{line}: {said}");
        Ok(())
    }
}

#[test]
fn a_rollback_restores_images_and_files_but_neither_data_nor_secrets() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let ci = Pipeline::start(scratch)?;
        let git = "git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm a && git rev-parse HEAD";
        let commit = succeeding(Command::new("sh").args(["-c", git]).current_dir(&ci.checkout))?;
        ci.run("compose -p shop-pr-1 up")?;
        assert!(replaced_by(&ci.cluster, || ci.run("compose -p shop-pr-1 up -m <again>"))?.is_empty());

        let tag = |from, to| succeeding(Command::new("docker").args(["tag", from, to]));
        tag("shop-pr-1-web", "first")?;
        ci.cluster.exchange("PUT", "/v1/secrets/shop-pr-1/key", b"fresh")?;
        let larger = format!("{SHOP}  worker: {{<<: *web, x-routes: []}}");
        ci.write(&[("compose.yaml", &SHOP.replace("port: 80}", "port: 80, basicAuth: {secret: key}}"))])?;
        ci.refuse("compose -p shop-pr-1 up", "your passwords in shop-pr-1/key may be outdated")?;
        ci.write(&[("code", "code2 "), ("conf", "conf2 "), ("key", "leaked"), ("compose.yaml", &larger)])?;
        let said = ci.run("compose -p shop-pr-1 up --build")?;
        assert!(said.contains("shop-pr-1/key keeps its value"), "{said}");
        ci.run("exec /shop-pr-1/web -- cp /code /data/row")?;
        let contents = "exec /shop-pr-1/web -- cat /code /conf /data/row /run/secrets/key";
        assert_eq!(ci.run(contents)?, "code2 conf2 code2 fresh");

        ci.refuse("rollback /shop-pr-1 9", "has no release 9")?;
        ci.run("compose -p shop-pr-1 rollback")?;
        assert_eq!(ci.run(contents)?, "code1 conf1 code2 fresh");
        let list: Value = serde_json::from_str(&ci.run("versions /shop-pr-1 -o json")?)?;
        let column = |key: &str| Value::from_iter((0..4).map(|row| list["releases"][row][key].clone()));
        assert_eq!(column("message"), json!(["Roll back to release 2", null, "<again>", null]));
        assert_eq!(column("dirty"), json!([false, true, false, false]));
        assert_eq!(column("removed"), json!([["/shop-pr-1/worker"], [], [], []]));
        assert_eq!(json!([column("by")[3], column("commit")[3]]), json!(["ci", commit.trim()]));
        assert!(ci.run("versions /shop-pr-1/web")?.contains(&format!("from {commit:.10}-dirty")));
        let page = ci.cluster.exchange("GET", "/ui/apps?group=/shop-pr-1", b"")?;
        assert!(page.body.contains("&lt;again&gt;"));

        tag("shop-pr-1-web", "second")?;
        tag("first", "shop-pr-1-web")?;
        ci.refuse("compose -p shop-pr-1 up --no-build", "was rolled back")?;
        tag("second", "shop-pr-1-web")?;

        ci.write(&[("key", "newest")])?;
        assert!(ci.run("compose -p shop-pr-1 up --plan")?.contains("shop-pr-1/key would be changed"));
        assert!(ci.run("compose -p shop-pr-1 up")?.contains("shop-pr-1/key is changed"));
        assert_eq!(ci.run(contents)?, "code2 conf2 code2 newest");
        Ok(())
    })
}

#[test]
fn a_preview_needs_no_administrator_and_expires_with_all_that_it_has() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let ci = Pipeline::start(scratch)?;
        ci.write(&[("compose.override.yaml", "services: {web: {privileged: true}}")])?;
        ci.refuse("compose -p shop-pr-1 up", "--privileged")?;
        ci.cluster.run(&["policy", "set", "/shop-pr-*", "--privileged", "yes"])?;
        ci.run("compose -p shop-pr-1 up --plan")?;
        ci.write(&[("compose.override.yaml", "services: {}")])?;
        ci.refuse("compose -p shop up", "/shop-pr-*")?;
        let sends_layers = |said: &str| said.contains("MiB of");
        let said = ci.run("compose -p shop-pr-1 up")?;
        assert!(sends_layers(&said), "{said}");
        ci.refuse("compose -p shop-pr-1 up --expires 1s", "not created to expire")?;

        ci.write(&[("code", "branch ")])?;
        let said = ci.run("compose -p shop-pr-7 up --expires 3d -o json")?;
        assert!(!sends_layers(&said), "{said}");
        let result: Value =
            serde_json::Deserializer::from_str(&said).into_iter().next().context("no JSON")??;
        assert!(
            result["urls"][0].as_str().is_some_and(|url| url.contains("://shop-pr-7.localhost")),
            "{said}"
        );
        assert!(
            ci.run("compose -p shop-pr-7 ps")?.contains(result["expiresAt"].as_str().context("no expiry")?)
        );
        ci.run("exec /shop-pr-7/web -- cp /code /data/row")?;

        ci.run("compose -p shop-pr-7 up --expires 3s --no-wait")?;
        for path in ["/v2/apps", "/v2/tasks", "/v1/volumes", "/v1/images", "/v1/secrets", "/v1/routes"] {
            wait_until("the end of the preview", || {
                let listed = ci.cluster.get(path)?.to_string();
                ensure!(listed.contains("shop-pr-1") && !listed.contains("shop-pr-7"), "{listed}");
                Ok(())
            })?;
        }
        wait_until("the deletion of its data", || {
            let disks = ci.cluster.machines.iter().map(|machine| machine.disk.join("agent"));
            let found = succeeding(Command::new("find").args(disks).args(["-name", "row"]))?;
            ensure!(found.is_empty(), "{found}");
            Ok(())
        })
    })
}
