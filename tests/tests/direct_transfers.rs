//! Tests of the way that data takes between agents: directly, or through the leader.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::cargo::run_command;
use harness::{DevSetup, RestClient, wait_until};
use serde_json::json;

use crate::volumes::{APP, app, exec, start};

const MIB: u64 = 1 << 20;

/// Returns the MiB that have been sent directly, and those that were relayed.
fn transferred(leader: &impl RestClient) -> anyhow::Result<[u64; 2]> {
    Ok(leader.transferred_bytes()?.map(|bytes| bytes / MIB))
}

/// Writes an app with 2 MiB of files, which runs once on each of `instances` agents. Returns the path of its definition.
fn app_with_files(dir: &Path, instances: u32) -> anyhow::Result<String> {
    fs::create_dir_all(dir.join("site"))?;
    let mut content = vec![0; 2 * MIB as usize];
    fastrand::Rng::with_seed(1).fill(&mut content);
    fs::write(dir.join("site/data"), content)?;
    let app = json!({"id": "/gantry-faults/site", "cmd": "test -s site/data && sleep 600", "cpus": 0.1, "mem": 32,
        "instances": instances, "constraints": [["hostname", "UNIQUE"]], "files": [{"source": "site", "target": "site"}]});
    fs::write(dir.join("site.json"), app.to_string())?;
    Ok(dir.join("site.json").to_str().context("not UTF-8")?.to_owned())
}

#[test]
fn agents_with_certificates_send_each_other_files_past_the_leader() -> anyhow::Result<()> {
    let mut setup = DevSetup::new("process")?;
    setup.options.is_protected = true;
    setup.options.more.extend(["--agents=8", "--gc-disk-headroom=0"].map(str::to_owned));
    let cluster = setup.start()?;
    cluster.wait_for_agents(8)?;
    run_command(&mut cluster.clusterctl_as_owner(&[
        "deploy",
        "--detach",
        &app_with_files(setup.dir.path(), 8)?,
    ]))?;
    cluster.wait_for_tasks(8)?;
    assert_eq!(transferred(&cluster)?, [6 * 2, 0]);
    Ok(())
}

#[test]
fn the_leader_relays_where_a_firewall_drops_packets_and_status_names_the_port() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.agent_args.push("--transfer-limit=20".to_owned());
        start(&mut cluster, &app("exec sleep 600"))?;
        let hash = exec(&cluster, "head -c 3145728 /dev/urandom > data/table; sha256sum data/table")?;
        let leader = cluster.machines[cluster.leader()?].addresses().http;
        cluster.run(&["volumes", "move", APP, "--to", "m2"])?;
        assert_eq!(transferred(&leader)?, [3, 0]);
        assert!(!cluster.run(&["status"])?.contains("5052"));

        let firewall = "table inet firewall { chain input { type filter hook input priority 0; tcp dport 5052 drop; }; }";
        cluster.machines.iter().try_for_each(|machine| run_command(machine.command("nft").arg(firewall)))?;
        cluster.run(&["volumes", "move", APP, "--to", "m3"])?;
        assert_eq!(transferred(&leader)?, [3, 3]);
        assert_eq!(wait_until("the moved task", || exec(&cluster, "sha256sum data/table"))?, hash);
        let status = cluster.run(&["status"])?;
        ensure!(status.contains(&format!("open TCP port 5052 of {}", cluster.machines[1].ip)), "{status}");

        cluster.run(&["deploy", "--detach", &app_with_files(scratch, 3)?])?;
        cluster.wait_for_tasks(4)?;
        assert_eq!(transferred(&leader)?, [3, 5]);
        Ok(())
    })
}
