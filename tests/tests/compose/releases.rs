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
        cluster.run(&["policies", "set", "/", "--strict"])?;
        let token = cluster.run(&["tokens", "create", "deploy", "--name", "ci", "--group", "/shop-pr-*"])?;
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
fn a_rollback_restores_images_and_files_but_undoes_neither_writes_nor_a_rotation() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let ci = Pipeline::start(scratch)?;
        let git = "git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm a && git rev-parse HEAD";
        let commit = succeeding(Command::new("sh").args(["-c", git]).current_dir(&ci.checkout))?;
        ci.run("compose -p shop-pr-1 up")?;
        assert!(replaced_by(&ci.cluster, || ci.run("compose -p shop-pr-1 up -m <again>"))?.is_empty());

        ci.cluster.exchange("PUT", "/v1/secrets/shop-pr-1/key", b"fresh")?;
        let larger = format!("{SHOP}  worker: {{<<: *web, x-routes: []}}");
        ci.write(&[("code", "code2 "), ("conf", "conf2 "), ("key", "leaked"), ("compose.yaml", &larger)])?;
        ci.write(&[("compose.yaml", &format!("{larger}\n  other: {{image: missing.invalid/none}}"))])?;
        let said = failing(&mut ci.command("compose -p shop-pr-1 up --build --keep-cluster shop-pr-1/key")?)?;
        assert!(said.contains("its image is not available") && !said.contains("building"), "{said}");
        ci.write(&[("compose.yaml", &larger)])?;
        ci.run("compose -p shop-pr-1 up --build --keep-cluster shop-pr-1/key")?;
        ci.run("exec /shop-pr-1/web -- cp /code /data/row")?;
        let contents = "exec /shop-pr-1/web -- cat /code /conf /data/row /run/secrets/key";
        assert_eq!(ci.run(contents)?, "code2 conf2 code2 fresh");

        ci.refuse("rollback /shop-pr-1 9", "has no release 9")?;
        let plan = ci.run("compose -p shop-pr-1 rollback --plan")?;
        assert!(
            plan.contains("to release 2") && plan.contains("shop-pr-1-web:latest would be replaced"),
            "{plan}"
        );
        assert!(ci.run("compose -p shop-pr-1 rollback")?.contains("Service worker  Removed"));
        ci.refuse("compose -p shop-pr-1 rollback", "nor been rolled back")?;
        assert_eq!(ci.run(contents)?, "code1 conf1 code2 fresh");
        let list: Value = serde_json::from_str(&ci.run("releases list /shop-pr-1 -o json")?)?;
        let column = |key: &str| Value::from_iter((0..4).map(|row| list["releases"][row][key].clone()));
        assert_eq!(column("message"), json!(["Roll back to release 2", null, "<again>", null]));
        assert_eq!(column("dirty"), json!([false, true, false, false]));
        assert_eq!(column("removed"), json!([["/shop-pr-1/worker"], [], [], []]));
        assert_eq!(json!([column("by")[3], column("commit")[3]]), json!(["ci", commit.trim()]));
        assert!(ci.run("releases list /shop-pr-1/web")?.contains(&format!("from {commit:.10}-dirty")));
        let page = ci.cluster.exchange("GET", "/ui/apps?group=/shop-pr-1", b"")?;
        assert!(page.body.contains("&lt;again&gt;"));

        ci.write(&[("key", "newest")])?;
        assert!(ci.run("compose -p shop-pr-1 up --plan")?.contains("shop-pr-1/key would be changed"));
        assert!(ci.run("compose -p shop-pr-1 up")?.contains("shop-pr-1/key is changed"));
        assert_eq!(ci.run(contents)?, "code2 conf2 code2 newest");
        ci.run("compose -p shop-pr-1 rollback")?;
        assert_eq!(ci.run(contents)?, "code1 conf1 code2 fresh");

        let git = "git add . && git -c user.name=a -c user.email=a@b commit -qm b";
        ci.run("compose -p shop-pr-1 up --no-wait")?;
        ci.write(&[("code", "code3 ")])?;
        succeeding(Command::new("sh").args(["-c", git]).current_dir(&ci.checkout))?;
        assert!(
            ci.run("compose -p shop-pr-1 up -m unbuilt")?
                .contains(&format!("still the build of {commit:.10}"))
        );
        Ok(())
    })
}

const TEAM: &str = r#"
volumes: {data: {}}
secrets: {key: {file: ./key}}
x-app: &app
  {build: ., command: sleep 1000, restart: always, stop_grace_period: 0s, secrets: [key], deploy: {update_config: {monitor: 1s}}}
services:
  db: {<<: *app, secrets: [], env_file: db.env, environment: {SITE: '${SITE:?}'}, volumes: ['data:/data']}
  migrate: {<<: *app, restart: 'no', command: sh -c 'exit $FAILS'}
  web: {<<: *app, depends_on: {migrate: {condition: service_completed_successfully}}}
  worker: *app
"#;

#[test]
fn production_gets_neither_the_variables_nor_the_failed_secrets_of_a_laptop() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let ci = Pipeline::start(scratch)?;
        let compose = |line: &str| ci.run(&format!("compose -p shop-pr-1 {line}"));
        let live =
            [("key", "live"), (".env", "\u{feff}SITE='pro$d'\r\nFAILS=0\r\n"), ("db.env", "USER=shop")];
        ci.write(&[&[("compose.yaml", TEAM)], &live[..]].concat())?;
        compose("env import .env")?;
        compose("env import db.env")?;
        assert_eq!(compose("env list --values")?, "FAILS=\"0\"\nSITE=\"pro\\$d\"\ndb.env:USER=\"shop\"\n");
        ci.refuse("compose -p shop env list", "/shop-pr-*")?;
        compose("up")?;
        let hosts = std::collections::BTreeSet::from_iter(
            ci.cluster.tasks()?.iter().map(|task| task["host"].to_string()),
        );
        assert_eq!(hosts.len(), 1, "a project stays on one machine");

        ci.write(&[(".env", "SITE=development\nDEBUG=1"), ("db.env", "USER=me")])?;
        let mut said = String::new();
        assert!(replaced_by(&ci.cluster, || compose("up").inspect(|text| said.clone_from(text)))?.is_empty());
        assert!(
            said.contains("win over your values of SITE, USER") && said.contains("no value for DEBUG"),
            "{said}"
        );
        live.iter().try_for_each(|(name, _)| fs::remove_file(ci.checkout.join(name)))?;
        assert!(replaced_by(&ci.cluster, || compose("up"))?.is_empty(), "a clean checkout deploys the same");
        let audit = ci.cluster.run(&["audit"])?;
        assert!(
            audit.contains("shop-pr-1 (db.env:USER)") && audit.contains("GET /v1/variables/shop-pr-1"),
            "{audit}"
        );

        ci.write(&[("key", "development")])?;
        compose("env set FAILS=1")?;
        ci.refuse("compose -p shop-pr-1 up", "differs from the secret shop-pr-1/key")?;
        let said = failing(&mut ci.command("compose -p shop-pr-1 up --keep-local key")?)?;
        assert!(said.contains("`clusterctl rollback /shop-pr-1`"), "{said}");
        let key = || ci.run("exec /shop-pr-1/web -- cat /run/secrets/key");
        let before = ci.cluster.running_tasks()?;
        let web = before.iter().find(|id| id.contains("_web.")).context("no task of web")?;
        ci.run(&format!("kill {web}"))?;
        wait_until("the next task of the old release", || {
            ensure!(ci.cluster.running_tasks()?.iter().any(|id| id.contains("_web.") && id != web));
            assert_eq!(key()?, "live");
            Ok(())
        })?;
        ci.write(&[("key", "live")])?;
        compose("env set FAILS=0")?;
        compose("up --keep-local key")?;
        assert_eq!(ci.run("exec /shop-pr-1/worker -- cat /run/secrets/key")?, "live");

        compose("protect")?;
        compose("env set SITE=other")?;
        for line in ["up", "restart db", "stop", "down -v"] {
            ci.refuse(&format!("compose -p shop-pr-1 {line}"), "is protected")?;
            compose("start")?;
        }
        for line in ["volumes backup /shop-pr-1/data data.tar", "secrets remove shop-pr-1/key"] {
            ci.refuse(line, "is protected")?;
        }
        assert_eq!(ci.cluster.exchange("DELETE", "/v2/apps/shop-pr-1/db", b"")?.status, 409);
        assert!(compose("up --plan")?.contains("/shop-pr-1/db changes"));
        assert_eq!(replaced_by(&ci.cluster, || compose("up --override-protection"))?, ["/shop-pr-1/db"]);
        for line in ["rollback --plan", "up --build --plan"] {
            let said = compose(line)?;
            assert!(said.contains("is protected") && said.contains("/shop-pr-1/db changes"), "{said}");
        }
        let labelled = TEAM.replace("env_file:", "labels: [gantry.protect=data], env_file:");
        ci.write(&[("compose.yaml", &labelled)])?;
        ci.refuse("compose -p shop-pr-1 up", "is protected")?;
        compose("up --override-protection")?;
        compose("env set SITE=third")?;
        ci.refuse("compose -p shop-pr-1 up --scale db=0", "is protected")?;
        assert_eq!(replaced_by(&ci.cluster, || compose("up"))?, ["/shop-pr-1/db"]);
        ci.write(&[("compose.yaml", &labelled.replace("data:/data", "data:/elsewhere"))])?;
        ci.refuse("compose -p shop-pr-1 up", "is protected")?;
        compose("down --override-protection")?;
        ci.refuse("volumes remove /shop-pr-1/data", "delete data of /shop-pr-1/data")
    })
}

const NIGHTLY: &str = r#"
volumes: {data: {}}
x-app: &app {build: ., restart: always, stop_grace_period: 0s, volumes: ['data:/data'], deploy: {update_config: {monitor: 0s}}}
services:
  web: {<<: *app, command: sleep 1000}
  report:
    <<: *app
    command: sh -c 'cat /code; sleep 4; cat /code >>/data/runs; test ! -e /data/broken'
    x-schedule: {cron: '${CRON:-0 3 29 2 *}', timezone: Asia/Kolkata}
"#;

#[test]
fn a_scheduled_service_runs_at_its_times_with_the_release_and_its_failure_is_a_problem() -> anyhow::Result<()>
{
    in_namespace(|scratch| {
        let ci = Pipeline::start(scratch)?;
        let compose = |line: &str| ci.run(&format!("compose -p shop-pr-1 {line}"));
        let shows = |line: &str, text: &str| {
            wait_until(text, || {
                let shown = super::outcome(&mut ci.command(line)?)?.1;
                ensure!(shown.contains(text), "{shown}");
                Ok(())
            })
        };
        let (runs, ps) = ("exec /shop-pr-1/web -- cat /data/runs", "compose -p shop-pr-1 ps");
        ci.write(&[("compose.yaml", NIGHTLY)])?;
        assert!(compose("up")?.contains("Service report  Scheduled"));
        shows(ps, "next run in")?;
        compose("stop")?;
        assert!(!ci.run(ps)?.contains("next run in"));
        compose("start")?;
        shows(ps, "next run in")?;

        // A release lets the present run finish.
        ci.write(&[("code", "code2 ")])?;
        compose("build")?;
        ci.run("restart /shop-pr-1/report")?;
        shows("compose -p shop-pr-1 logs report", "code1")?;
        compose("up")?;
        shows(ps, "last run succeeded")?;
        assert_eq!(ci.run(runs)?, "code1 ");

        ci.run("exec /shop-pr-1/web -- cp /code /data/broken")?;
        ci.run("restart /shop-pr-1/report")?;
        shows("status", "its last run has failed")?;
        assert!(ci.cluster.exchange("GET", "/ui/project/shop-pr-1", b"")?.body.contains("next run"));
        compose("rollback")?;
        ci.run("restart /shop-pr-1/report")?;
        shows(runs, "code1 code2 code1 ")?;

        ci.write(&[(".env", "CRON=* * * * *")])?;
        assert!(ci.run("compose -p shop-pr-2 up --expires 1h")?.contains("a preview does not run report"));
        compose("up")?;
        shows(runs, "code1 code2 code1 code2")?;
        ci.refuse("exec /shop-pr-2/web -- cat /data/runs", "No such file")
    })
}

#[test]
fn a_preview_needs_no_administrator_and_expires_with_all_that_it_has() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let ci = Pipeline::start(scratch)?;
        ci.write(&[("compose.override.yaml", "services: {web: {privileged: true}}")])?;
        ci.refuse("compose -p shop-pr-1 up", "--privileged")?;
        ci.cluster.run(&["policies", "set", "/shop-pr-*", "--privileged", "yes"])?;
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
