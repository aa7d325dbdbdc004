//! Restarts in place and grants, under the strict policy.

use std::fs;

use anyhow::Context;
use gantry_tests::{in_namespace, start_engine};
use harness::{Daemon, ProcessCluster, RestClient, docker, wait_for};
use serde_json::json;

use super::{failing, succeeding};

/// `web` counts its starts in its own file system, and copies the count out. It crashes twice, and whenever it is told to.
const PROJECT: &str = r#"
services:
  web:
    image: gantry-test/shell
    command:
      - sh
      - -c
      - >
        read n < /count; n=$$((n + 1)); echo $$n > /count; echo start $$n; echo $$n > /out/count;
        while [ $$n -gt 2 -a ! -e /out/crash-$$n ]; do sleep 0.1; done; exit 3
    restart: on-failure:4
    network_mode: none
    stop_grace_period: 0s
    security_opt: ['no-new-privileges:true']
    logging: {driver: json-file}
    volumes: ['OUT:/out']
"#;

#[test]
fn a_container_keeps_its_files_through_crashes_and_without_master_agent_or_docker() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        // The second Engine has to outlive the cluster, which removes its containers.
        let mut engines = vec![start_engine(scratch)?];
        let programs = [docker::which("sh").context("sh")?, docker::which("sleep").context("sleep")?];
        docker::create_image_of_programs("gantry-test/shell", &programs)?;
        let cluster = ProcessCluster::new()?;
        let [mut master, mut agent] = cluster.start("docker")?;
        let out = scratch.join("out");
        let shop = scratch.join("shop");
        fs::create_dir(&shop)?;
        fs::write(shop.join("compose.yaml"), PROJECT.replace("OUT", &out.to_string_lossy()))?;
        let command = |line: &str| {
            let mut command = cluster.clusterctl(&Vec::from_iter(line.split(' ')))?;
            command.current_dir(&shop);
            anyhow::Ok(command)
        };
        let await_start =
            |count: &str| wait_for(count, || Ok(fs::read_to_string(out.join("count"))?.trim() == count));
        let task = || anyhow::Ok(cluster.get("/v2/tasks?extensions=true")?["tasks"][0].clone());

        succeeding(&mut command("policies set / --strict --host-path /srv/other")?)?;
        assert!(failing(&mut command("compose up")?)?.contains("--grant"));
        succeeding(&mut command("compose up --grant")?)?;
        assert_eq!(
            cluster.get("/v1/policies/shop")?["policies"]["/shop"],
            json!({"hostPaths": ["/srv/other", out]})
        );
        await_start("3")?;
        wait_for("two crashes", || Ok(task()?["restarts"]["crashes"] == 2))?;

        let logs = Daemon::start(&mut command("logs -f /shop/web")?, &scratch.join("logs"))?;
        wait_for("the log", || Ok(logs.last_lines().contains("start 3")))?;
        let control = format!("/v1/control/{}", task()?["id"].as_str().context("no task")?);
        cluster.request_ok("POST", &control, &json!({"action": "stop"}))?;
        wait_for("the stop", || Ok(task()?["restarts"]["stage"] == "stopped"))?;
        cluster.request_ok("POST", &control, &json!({"action": "start"}))?;
        wait_for("the log to continue", || Ok(logs.last_lines().contains("start 4")))?;
        assert_eq!(logs.last_lines().matches("start 3").count(), 1);

        master.kill()?;
        engines[0].stop()?;
        engines.push(start_engine(scratch)?);
        await_start("5")?;
        fs::write(out.join("crash-5"), "")?;
        await_start("6")?;
        agent.kill()?;
        fs::write(out.join("crash-6"), "")?;
        let _daemons = cluster.start("docker")?;
        await_start("7")?;

        fs::write(out.join("crash-7"), "")?;
        wait_for("the last attempt", || {
            Ok(cluster.get("/v2/apps/shop/web?extensions=true")?["app"]["finished"]["failed"] == 1)
        })
    })
}
