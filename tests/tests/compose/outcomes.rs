//! One verdict on a release: `curl`, the CLI, the web UI and the alerts agree, and visitors keep being served.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use gantry_tests::{in_namespace, start_engine};
use harness::{ProcessCluster, RestClient, packages, wait_until};
use serde_json::{Value, json};

use super::{outcome, succeeding};
use crate::documentation::import_busybox;
use crate::notifications::stand_in::StandIn;

/// `web` answers with the status in `$STATUS`, and crashes after `$LIFE` seconds.
const PROJECT: &str = r#"
x-box: &box {image: gantry-test/box, pull_policy: never, stop_grace_period: 0s}
services:
  db: {<<: *box, command: sleep 1000, restart: always}
  migrate: {<<: *box, command: [sh, -c, '${MIGRATE:-true}']}
  web:
    <<: *box
    command:
      - sh
      - -c
      - >
        ${FIRST:-true}; mkdir -p /www/cgi-bin; printf '#!/bin/sh\necho Status: ${STATUS:-200} x; echo\n' >/www/cgi-bin/index.cgi;
        chmod +x /www/cgi-bin/index.cgi; httpd -p 8000 -h /www; sleep ${LIFE:-1000}; exit 3
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck: {test: '${CHECK:-true}', interval: 1s, retries: 2, start_period: 0s, disable: '${UNCHECKED:-false}'}
    deploy: {update_config: {monitor: 2s, failure_action: '${ON_FAILURE:-pause}'}}
    x-routes: [{host: '${COMPOSE_PROJECT_NAME}.internal', port: '${PORT:-8000}', httpOnly: true}]
"#;

struct Site<'c> {
    cluster: &'c ProcessCluster,
    checkout: PathBuf,
    alerts: StandIn,
}

/// The second release of a project, and what everybody has to say of it.
struct Case {
    project: &'static str,
    variables: &'static [(&'static str, &'static str)],
    /// The service to blame, and a part of the cause.
    failure: Option<(&'static str, &'static str)>,
    last_line: Option<&'static str>,
}

const CASES: &[Case] = &[
    Case {
        project: "late",
        variables: &[("FIRST", "sleep 8"), ("UNCHECKED", "true")],
        failure: None,
        last_line: None,
    },
    Case {
        project: "crash",
        variables: &[("FIRST", "echo no config >&2; exit 7"), ("ON_FAILURE", "rollback")],
        failure: Some(("web", "status 7")),
        last_line: Some("stderr: no config"),
    },
    Case {
        project: "check",
        variables: &[("CHECK", "exit 1")],
        failure: Some(("web", "health")),
        last_line: None,
    },
    Case {
        project: "port",
        variables: &[("PORT", "8080")],
        failure: Some(("web", "nothing listens on port 8080")),
        last_line: None,
    },
    Case {
        project: "migration",
        variables: &[("MIGRATE", "echo no such table; exit 9")],
        failure: Some(("migrate", "status 9")),
        last_line: Some("stdout: no such table"),
    },
    Case {
        project: "errors",
        variables: &[("STATUS", "500"), ("ON_FAILURE", "rollback")],
        failure: Some(("web", "of the requests to /errors/web got an error")),
        last_line: None,
    },
    Case {
        project: "later",
        variables: &[("LIFE", "7"), ("ON_FAILURE", "rollback")],
        failure: Some(("web", "status 3")),
        last_line: None,
    },
];

fn visit(project: &str) -> anyhow::Result<u16> {
    let mut stream = TcpStream::connect("127.0.0.1:80")?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    write!(stream, "GET / HTTP/1.1\r\nHost: {project}.internal\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.split(' ').nth(1).context("no status")?.parse()?)
}

impl Site<'_> {
    fn run(&self, line: &str, variables: &[(&str, &str)]) -> anyhow::Result<Command> {
        let mut command = self.cluster.clusterctl(&Vec::from_iter(line.split(' ')))?;
        command.current_dir(&self.checkout).envs(variables.iter().copied());
        Ok(command)
    }

    fn curl(&self, path: &str) -> anyhow::Result<Value> {
        let url = format!("http://{}/v1/outcome{path}", self.cluster.at.http);
        Ok(serde_json::from_str(&succeeding(Command::new("curl").args(["-fsS", &url]))?)?)
    }

    fn wait_for_service(&self, project: &str) -> anyhow::Result<()> {
        wait_until("the site", || {
            ensure!(visit(project)? == 200, "it does not serve");
            Ok(())
        })
    }

    fn play(&self, case: &Case) -> anyhow::Result<()> {
        succeeding(&mut self.run(&format!("compose -p {} up", case.project), &[])?)?;
        self.wait_for_service(case.project)?;
        self.release(case)?;
        let Some((service, cause)) = case.failure else { return Ok(()) };
        self.wait_for_alert(&format!("/{}/{service}", case.project), cause)
    }

    /// Makes the release of a case while visitors come, and compares what everybody says of it.
    fn release(&self, case: &Case) -> anyhow::Result<()> {
        let Case { project, variables, failure, last_line } = *case;
        let sets = |name| variables.iter().any(|(key, _)| *key == name);
        let is_over = AtomicBool::new(false);
        let visitor = || {
            let mut failed = 0;
            while !is_over.load(Ordering::Relaxed) {
                failed += usize::from(visit(project).ok() != Some(200));
                std::thread::sleep(Duration::from_millis(if sets("STATUS") { 50 } else { 200 }));
            }
            failed
        };
        // A crash after the watch comes too late for a plain `up`.
        let watch = if sets("LIFE") { " --watch-visitors 3m" } else { "" };
        let up = format!("compose -p {project} up -o json{watch}");
        let (output, failed_visits) = std::thread::scope(|scope| {
            let visitor = scope.spawn(visitor);
            let output = self.run(&up, variables).and_then(|mut it| Ok(it.output()?));
            is_over.store(true, Ordering::Relaxed);
            (output, visitor.join().unwrap())
        });
        ensure!(
            failed_visits == 0 || sets("STATUS") || sets("LIFE"),
            "{failed_visits} visitors got an error"
        );

        let output = output?;
        let (told, printed): (Value, _) =
            (serde_json::from_slice(&output.stdout)?, String::from_utf8(output.stderr)?);
        ensure!(output.status.success() == failure.is_none(), "{printed}");
        if let Some((service, _)) = failure {
            let is_marked = |line: &str| line.contains('✘') && line.contains(service);
            ensure!(printed.lines().any(is_marked) && printed.matches('✘').count() == 1, "{printed}");
        }
        ensure!(last_line.is_none_or(|line| printed.contains(line)), "{printed}");

        let failure = failure.map(|(service, cause)| (format!("/{project}/{service}"), cause));
        self.compare(&format!("/{project}"), &told, &format!("/ui/project/{project}"), failure, last_line)
    }

    /// Compares what the CLI has `told` with `curl` and the web UI. A success has no alert.
    fn compare(
        &self,
        path: &str,
        told: &Value,
        page: &str,
        failure: Option<(String, &str)>,
        last_line: Option<&str>,
    ) -> anyhow::Result<()> {
        let answered = self
            .curl(&format!("{path}?wait=60&version={}", told["version"].as_str().context("no version")?))?;
        let page = self.cluster.exchange("GET", page, b"")?.body;
        ensure!(answered["result"] == told["result"], "{answered}\n{told}");

        let Some((app, cause)) = failure else {
            ensure!(answered["phase"] == "succeeded" && !page.contains("data-result"), "{answered}\n{page}");
            let alerts = self.alerts.at("/");
            // The path of one project may be the beginning of another's.
            let mentions = [format!("\"{path}\""), format!("\"{path}/")];
            let is_about_it = |body: &str| mentions.iter().any(|subject| body.contains(subject));
            ensure!(!alerts.iter().any(|alert| is_about_it(&alert.body)), "{alerts:?}");
            return Ok(());
        };
        for verdict in [&answered, told] {
            let has_cause = verdict["failure"]["cause"].as_str().is_some_and(|it| it.contains(cause));
            let lines = verdict["failure"]["lastLines"].to_string();
            ensure!(
                verdict["failure"]["app"] == app && has_cause && verdict["next"].is_string(),
                "{verdict}"
            );
            ensure!(last_line.is_none_or(|line| lines.contains(line)), "{verdict}");
        }

        let shown = page.split_once(&format!("data-result={}", told["result"])).context(page.clone())?.1;
        let shown = shown.split_once("</section>").unwrap_or_default().0;
        ensure!(shown.contains(&app) && shown.contains(cause), "{shown}");
        Ok(())
    }

    fn wait_for_alert(&self, app: &str, cause: &str) -> anyhow::Result<()> {
        wait_until("the alert", || {
            let alerts = self.alerts.at("/");
            let names_both = |body: &str| body.contains(app) && body.contains(cause);
            ensure!(alerts.iter().any(|alert| names_both(&alert.body)), "{alerts:?}");
            Ok(())
        })
    }

    /// Two bad releases in a row, a rollback by hand, and a bad change by `PATCH` with its rollback. Each goes back to the first release.
    /// The alert of the first failure keeps firing through the others.
    fn play_history(&self) -> anyhow::Result<()> {
        let bad = |variables, cause| Case {
            project: "history",
            variables,
            failure: Some(("web", cause)),
            last_line: None,
        };
        self.play(&bad(&[("FIRST", "exit 7")], "status 7"))?;
        self.release(&bad(&[("STATUS", "500")], "got an error"))?;
        let printed = outcome(&mut self.run("compose -p history rollback", &[])?)?.1;
        ensure!(printed.contains("rolls back to release 1"), "{printed}");
        self.wait_for_service("history")?;
        let first = self.cluster.app("/history/web")?["args"].take();

        let patch = json!({"args": ["sh", "-c", "exit 8"]}).to_string();
        let accepted = self.cluster.exchange("PATCH", "/v2/apps/history/web", patch.as_bytes())?.body;
        let version = serde_json::from_str::<Value>(&accepted)?["version"].take();
        let told =
            self.curl(&format!("/history/web?wait=60&version={}", version.as_str().context(accepted)?))?;
        self.compare(
            "/history",
            &told,
            "/ui/project/history",
            Some(("/history/web".to_owned(), "status 8")),
            None,
        )?;
        succeeding(&mut self.run("rollback /history/web", &[])?)?;
        ensure!(self.cluster.app("/history/web")?["args"] == first, "the app has gone back to a bad version");

        let releases = self.cluster.get("/v1/projects/history")?["releases"].take();
        let failed = releases.as_array().context("no releases")?.iter().rev().map(|it| it["failed"] == true);
        ensure!(Vec::from_iter(failed) == [false, true, true, false, true, false], "{releases:#}");
        Ok(())
    }

    /// `up` refuses a missing image before any release, so this is a plain app.
    fn miss_image(&self) -> anyhow::Result<()> {
        let deploy = |image: &str| {
            let app = json!({"id": "/image", "args": ["sleep", "1000"], "cpus": 0.1, "mem": 32, "taskKillGracePeriodSeconds": 0,
                "container": {"type": "DOCKER", "docker": {"image": image}}});
            fs::write(self.checkout.join("image.json"), app.to_string())?;
            anyhow::Ok(self.run("deploy image.json -o json", &[])?.output()?)
        };
        ensure!(deploy("gantry-test/box")?.status.success(), "the first release has failed");

        let output = deploy(&format!("{}/missing:1", self.cluster.at.http))?;
        ensure!(!output.status.success(), "{output:?}");
        let failure = Some(("/image".to_owned(), "cannot pull image"));
        self.compare("/image", &serde_json::from_slice(&output.stdout)?, "/ui/app/image", failure, None)?;
        self.wait_for_alert("/image", "cannot pull image")
    }
}

#[test]
fn curl_the_cli_the_ui_and_the_alerts_agree_on_each_release() -> anyhow::Result<()> {
    packages::ensure_programs(&[("curl", "curl"), ("busybox", "busybox-static")])?;
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let _image = import_busybox("gantry-test/box:latest")?;
        let mut cluster = ProcessCluster::new()?;
        cluster.agent_args.push("--ingress".to_owned());
        let _daemons = cluster.start("docker")?;
        let site = Site { cluster: &cluster, checkout: scratch.join("checkout"), alerts: StandIn::start()? };
        fs::create_dir(&site.checkout)?;
        fs::write(site.checkout.join("compose.yaml"), PROJECT)?;
        for line in
            ["ca init", "network enable", &format!("alerts add http://{}/ --after 10s", site.alerts.address)]
        {
            wait_until(line, || succeeding(&mut site.run(line, &[])?))?;
        }

        let site = &site;
        let failures = std::thread::scope(|scope| {
            let cases = CASES.iter().map(|case| scope.spawn(move || site.play(case).context(case.project)));
            let all = Vec::from_iter(cases.chain([
                scope.spawn(|| site.miss_image()),
                scope.spawn(|| site.play_history().context("history")),
            ]));
            Vec::from_iter(
                all.into_iter()
                    .filter_map(|case| case.join().unwrap().err())
                    .map(|error| format!("{error:#}")),
            )
        });
        ensure!(failures.is_empty(), "{}", failures.join("\n\n"));

        // The rollback stays in `status`, and the list of releases says the same as the verdict.
        let status = outcome(&mut site.run("status", &[])?)?.1;
        assert!(status.contains("release 2 was rolled back") || status.contains("release 2 by"), "{status}");
        let project = site.cluster.get("/v1/projects/crash")?;
        let states = ["failed", "rolledBack"].map(|key| project["releases"][1][key].clone());
        assert_eq!((states, &project["services"][2]["name"]), ([json!(true), json!(true)], &json!("web")));
        Ok(())
    })
}
