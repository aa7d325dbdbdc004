//! Machines as one thing: their records and their removal, the front door, and memory by real use.

mod bad_day;
mod front_door;
mod installed;
mod memory;
mod outsiders;

use std::process::Command;

use anyhow::ensure;
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::cargo::check_exit;
use harness::{RestClient, wait_until};
use serde_json::json;

const READY: &str = "/.well-known/gantry-ready";

fn shell(command: &mut Command, script: &str) -> anyhow::Result<String> {
    let output = command.args(["-ec", script]).output()?;
    check_exit(output.status, format!("{script}: {output:?}"))?;
    Ok(String::from_utf8(output.stdout)?)
}

fn says(cluster: &SeparateMachines, args: &[&str], part: &str) -> anyhow::Result<String> {
    wait_until(part, || {
        let text = cluster.run(args)?;
        ensure!(text.contains(part), "{text}");
        Ok(text)
    })
}

#[test]
fn a_dead_machine_goes_with_one_command_and_a_drained_one_is_not_ready() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.agent_args.push("--ingress".to_owned());
        cluster.start()?;
        let app = json!({"id": "/db", "cmd": "echo kept >>data/file; cat /proc/self/oom_score_adj >data/score; exec sleep 1000",
            "cpus": 0.1, "mem": 32, "mirror": {"everySeconds": 1}, "constraints": [["hostname", "IS", "m1"]],
            "container": {"type": "MESOS", "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 10}}]}});
        cluster.request_ok("POST", "/v2/apps", &app)?;
        says(&cluster, &["volumes"], " s old")?;
        says(&cluster, &["machines", "forecast", "m1"], "no other one can run it")?;
        cluster.request_ok("PUT", "/v2/apps/db?force=true", &json!({"constraints": []}))?;
        says(&cluster, &["machines", "forecast", "m1"], "is down until you fail over to m")?;
        says(&cluster, &["status"], "1/1 tasks running, 1 app, 0 deployments")?;

        let is_ready = |index: usize, expected: u16| {
            wait_until("the readiness path", || {
                let status = harness::http::tcp((cluster.machines[index].ip, 80), "GET", READY, &[])?.status;
                ensure!(status == expected, "{status}");
                Ok(())
            })
        };
        is_ready(1, 200)?;
        cluster.run(&["agents", "drain", "m2"])?;
        is_ready(1, 503)?;
        is_ready(2, 200)?;
        cluster.run(&["agents", "resume", "m2"])?;
        is_ready(1, 200)?;
        assert_eq!(
            cluster.call("PATCH", "/v1/machines/m1", &json!({"ssh": "ssh://-oProxyCommand=x"}))?.0,
            422
        );

        cluster.destroy(0)?;
        says(&cluster, &["machines"], "m1       down")?;
        let refusal = cluster.run(&["machines", "remove", "m1", "--yes"]).unwrap_err().to_string();
        assert!(refusal.contains("--machine-is-off"), "{refusal}");
        cluster.run(&["machines", "remove", "m1", "--machine-is-off", "--yes"])?;
        assert!(!cluster.run(&["machines"])?.contains("m1"));
        assert!(cluster.run(&["volumes"])?.contains(" s old"));
        let file = says(&cluster, &["exec", "/db", "--", "cat", "data/file", "data/score"], "kept\nkept\n")?;
        assert!(["-800", "100"].contains(&file.lines().last().unwrap_or_default()), "{file}");
        Ok(())
    })
}
