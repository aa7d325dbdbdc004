//! The examples of `examples/front-door` while the machine with the leader and the floating address drops all packets.

use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::{Daemon, RestClient, cargo, debian, packages, wait_for, wait_until};
use serde_json::{Value, json};

use super::{READY, says, shell};

const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWYw";
const FLOATING: [u8; 4] = [10, 99, 0, 200];
const KNOT: &str = "10.99.0.1";

fn example(file: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(&std::fs::read(cargo::root().join("examples/front-door").join(file))?)?)
}

/// Waits, and prints the time from `since`.
fn time_until(since: Instant, what: &str, is_done: impl Fn() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    wait_for(what, is_done)?;
    println!("{what} after {:.1} s", since.elapsed().as_secs_f64());
    Ok(())
}

#[test]
fn visitors_leave_a_silent_machine_and_stay_through_a_restart_of_its_agent() -> anyhow::Result<()> {
    packages::ensure_programs(&[("knotd", "knot"), ("knsupdate", "knot-dnsutils")])?;
    let system = debian::system_of("bookworm", "keepalived,curl,iputils-arping")?;
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.agent_args.push("--ingress".to_owned());
        cluster.start()?;
        let sh = |script: &str| shell(Command::new("sh").current_dir(scratch), script);
        let dir = scratch.display();
        let config = format!(
            "server:\n  listen: {KNOT}@53\n  rundir: {dir}\ndatabase:\n  storage: {dir}\nkey:\n  - id: edge\n    algorithm: hmac-sha256\n    \
             secret: {KEY}\nacl:\n  - id: edge\n    key: edge\n    action: update\nzone:\n  - domain: example.com\n    file: {dir}/zone\n    acl: edge\n"
        );
        std::fs::write(scratch.join("knot.conf"), config)?;
        std::fs::write(
            scratch.join("zone"),
            "@ 30 SOA ns ops 1 60 60 600 30\n@ 30 NS ns\nns 30 A 127.0.0.1\n",
        )?;
        let _knot = Daemon::start(
            Command::new("knotd").arg("-c").arg(scratch.join("knot.conf")),
            &scratch.join("knot.log"),
        )?;
        let records = || {
            Ok::<_, anyhow::Error>(
                sh(&format!("kdig +short @{KNOT} A edge.example.com | sort | xargs"))?.trim().to_owned(),
            )
        };
        let ips = Vec::from_iter(cluster.machines.iter().map(|machine| machine.ip.to_string()));

        assert_eq!(cluster.call("PATCH", "/v1/ingress", &json!({"hookJob": "edge.dns"}))?.0, 422);
        let mut job = example("rfc2136.json")?;
        job["run"]["env"]["PRIMARY"] = json!(KNOT);
        // Without TLS, the masters share no key for secrets.
        job["run"]["env"]["TSIG"] = json!(format!("hmac-sha256:wrong {KEY}"));
        job["run"]["secrets"] = json!({});
        cluster.request_ok("POST", "/v1/jobs", &job)?;
        cluster.run(&["ingress", "set", "--hook-job", "edge.dns"])?;
        says(&cluster, &["status"], "its last run has failed")?;
        job["run"]["env"]["TSIG"] = json!(format!("hmac-sha256:edge {KEY}"));
        cluster.request_ok("PUT", "/v1/jobs/edge.dns", &job)?;
        wait_for("all records", || Ok(records()? == ips.join(" ")))?;

        let folder = cargo::root().join("examples/front-door");
        sh(&format!(
            "docker import {} base && docker build --network none --build-arg BASE=base -t keepalived:1 {}",
            system.display(),
            folder.display()
        ))?;
        let mut app = example("keepalived.json")?;
        (app["env"]["ADDRESS"], app["env"]["PEERS"]) = (json!("10.99.0.200/24"), json!(ips.join(" ")));
        std::fs::write(scratch.join("keepalived.json"), app.to_string())?;
        cluster.run(&["deploy", "--push", "keepalived.json"])?;
        let holder = wait_until("one holder", || {
            let holds = |index: &usize| {
                shell(&mut cluster.machines[*index].command("sh"), "ip address | grep 10.99.0.200").is_ok()
            };
            let holders = Vec::from_iter((0..3).filter(holds));
            ensure!(holders.len() == 1, "{holders:?}: {}", cluster.run(&["logs", "/edge/keepalived"])?);
            Ok(holders[0])
        })?;

        let serial = || sh(&format!("kdig +short @{KNOT} SOA example.com"));
        let before = serial()?;
        cluster.machines[holder].agent = None;
        says(&cluster, &["machines"], "down")?;
        cluster.start_agent(holder)?;
        cluster.wait_for_agents(3)?;
        assert_eq!(serial()?, before, "a record has changed");

        // Without its agent for longer, the ingress is behind.
        let other = (holder + 1) % 3;
        cluster.machines[other].agent = None;
        wait_for("its record to go", || Ok(!records()?.split(' ').any(|ip| ip == ips[other])))?;
        cluster.start_agent(other)?;
        wait_for("its record to return", || Ok(records()? == ips.join(" ")))?;

        cluster.run(&["masters", "transfer", &cluster.machines[holder].name])?;
        says(&cluster, &["status"], "3/3 agents connected")?;
        let is_served = || {
            let is_open =
                TcpStream::connect_timeout(&(FLOATING, 80).into(), Duration::from_millis(200)).is_ok();
            Ok(is_open && harness::http::tcp((FLOATING, 80), "GET", READY, &[])?.status == 200)
        };
        wait_for("the floating address", is_served)?;
        shell(&mut cluster.machines[holder].command("sh"), "ip link set eth0 down")?;
        let cut_at = Instant::now();
        time_until(cut_at, "the floating address is served", is_served)?;
        let others = Vec::from_iter(ips.iter().filter(|ip| **ip != ips[holder]).cloned()).join(" ");
        time_until(cut_at, "the record is gone", || Ok(records()? == others))
    })
}
