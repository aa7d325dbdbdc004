//! Mirrors and ingresses when several things happen at once.

use std::fs;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::{RestClient, wait_until};
use serde_json::json;

use super::{READY, says, shell};

/// Starts a cluster with `/db` on m1, whose volume has a file of 4 MiB. Returns it, and the machine of the mirror.
fn start_with_mirror(scratch: &std::path::Path) -> anyhow::Result<(SeparateMachines, usize)> {
    let mut cluster = SeparateMachines::new(scratch)?;
    cluster.start()?;
    let cmd = "[ -e data/rows ] || { mkdir data/uploads; head -c 4M /dev/urandom >data/uploads/1; echo kept >data/rows; }; exec sleep 1000";
    let app = json!({"id": "/db", "cmd": cmd, "cpus": 0.1, "mem": 32, "mirror": {"everySeconds": 1},
        "constraints": [["hostname", "IS", "m1"]],
        "container": {"type": "MESOS", "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 10}}]}});
    cluster.request_ok("POST", "/v2/apps", &app)?;
    says(&cluster, &["status"], "1/1 tasks running, 1 app, 0 deployments")?;
    cluster.request_ok("PUT", "/v2/apps/db?force=true", &json!({"constraints": []}))?;
    says(&cluster, &["status"], "1/1 tasks running, 1 app, 0 deployments")?;

    let mirror = mirror_with(&cluster, "rows", None)?;
    Ok((cluster, mirror))
}

/// Returns the inodes of the copies of a file on a machine.
fn copies_of(cluster: &SeparateMachines, machine: usize, file: &str) -> Vec<u64> {
    let copies =
        fs::read_dir(cluster.machines[machine].disk.join("agent/volumes")).into_iter().flatten().flatten();
    let found = copies.filter_map(|copy| copy.path().join("data").join(file).metadata().ok());
    found.map(|found| std::os::unix::fs::MetadataExt::ino(&found)).collect()
}

/// Waits for a complete mirror with this file, on another machine than `not_on`.
fn mirror_with(cluster: &SeparateMachines, file: &str, not_on: Option<usize>) -> anyhow::Result<usize> {
    wait_until("a mirror", || {
        let mirror = cluster.get("/v1/volumes")?["volumes"][0]["mirror"].clone();
        let machine = cluster.machines.iter().position(|machine| mirror["host"] == machine.name);
        let machine = machine.context("there is none")?;
        ensure!(Some(machine) != not_on && !copies_of(cluster, machine, file).is_empty(), "{mirror}");
        ensure!(mirror["ageSeconds"].as_u64().is_some_and(|age| age < 3), "{mirror}");
        Ok(machine)
    })
}

#[test]
fn a_mirror_stores_a_file_once_despite_a_rename_and_two_drains() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (cluster, first) = start_with_mirror(scratch)?;
        let stored = copies_of(&cluster, first, "uploads/1");
        cluster.run(&["exec", "/db", "--", "sh", "-c", "mv data/uploads data/media"])?;
        mirror_with(&cluster, "media/1", None)?;
        assert_eq!(copies_of(&cluster, first, "media/1"), stored);

        let mut machine = first;
        for _ in 0..2 {
            let name = &cluster.machines[machine].name;
            cluster.run(&["agents", "drain", name])?;
            machine = mirror_with(&cluster, "media/1", Some(machine))?;
            cluster.run(&["agents", "resume", name])?;
            says(&cluster, &["volumes", "copies"], name)?;
        }
        assert_eq!((machine, copies_of(&cluster, first, "media/1")), (first, stored));
        Ok(())
    })
}

#[test]
fn after_a_recovery_the_surviving_mirror_is_the_first_remedy() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let (mut cluster, survivor) = start_with_mirror(scratch)?;
        let dead = Vec::from_iter((0..3).filter(|machine| *machine != survivor));
        dead.iter().try_for_each(|machine| cluster.destroy(*machine))?;

        cluster.machines[survivor].master = None;
        let (machine, program) = (&cluster.machines[survivor], harness::programs_dir()?.join("clusterctl"));
        let recover =
            format!("{program:?} masters recover --name {} --data-dir /run/disk/master --yes", machine.name);
        shell(&mut machine.command("sh"), &recover)?;
        cluster.start_master(survivor)?;
        for machine in dead {
            cluster.run(&["agents", "off", &cluster.machines[machine].name])?;
        }

        let status = cluster.get("/v1/status")?;
        let step = status["recovery"][0].as_str().context("there is no step")?;
        let command =
            step.split('`').nth(1).and_then(|command| command.strip_prefix("clusterctl volumes failover "));
        cluster.run(&Vec::from_iter(
            ["volumes", "failover"].into_iter().chain(command.context(step.to_owned())?.split(' ')),
        ))?;
        says(&cluster, &["exec", "/db", "--", "cat", "data/rows"], "kept\n").map(drop)
    })
}

#[test]
fn an_ingress_that_is_cut_off_from_the_private_network_is_not_ready() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        // The public network shares the wire, but a cut concerns only the private addresses.
        for (number, machine) in (1..).zip(&cluster.machines) {
            let link = "$(ip -o -4 address show scope global | grep -v docker | cut -d ' ' -f 2)";
            shell(&mut machine.command("sh"), &format!("ip address add 198.51.100.{number}/24 dev {link}"))?;
        }
        cluster.agent_args.push("--ingress".to_owned());
        cluster.start()?;

        let answers = |machine: usize, expected: u16| {
            wait_until("the readiness path", || {
                let status =
                    harness::http::tcp((cluster.machines[machine].ip, 80), "GET", READY, &[])?.status;
                ensure!(status == expected, "{status}");
                Ok(())
            })
        };
        let cut = |verb: &str| {
            let rules = cluster.machines[..2]
                .iter()
                .map(|other| format!("iptables {verb} INPUT -s {} -j DROP;", other.ip));
            shell(&mut cluster.machines[2].command("sh"), &String::from_iter(rules))
        };
        (0..3).try_for_each(|machine| answers(machine, 200))?;
        cut("-I")?;
        answers(2, 503)?;
        answers(0, 200)?;
        cut("-D")?;
        answers(2, 200)
    })
}
