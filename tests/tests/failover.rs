//! Tests of mirrors and failover, on machines that share no files. `GANTRY_BANK_MEGABYTES` sets the size of the database.

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use base::time::Timestamp;
use gantry_tests::in_namespace;
use gantry_tests::machines::{MACHINES, SeparateMachines};
use harness::bank::Bank;
use harness::{Daemon, docker, wait_for, wait_until};
use serde_json::{Value, json};
use system::clock::now;

use crate::volume_copies::{copies, problems};
use crate::volumes::{APP, app, exec, refusal, start, volume};

/// Waits until the first volume has a snapshot from after this call, and returns its mirror.
fn fresh_mirror(cluster: &SeparateMachines) -> anyhow::Result<Value> {
    let asked_at = now();
    wait_until("a new snapshot", || {
        let mirror = volume(cluster)?["mirror"].take();
        ensure!(taken_at(&mirror)? > asked_at, "{mirror}");
        Ok(mirror)
    })
}

/// Returns the time of a mirror's snapshot. Before the first one, the error lets a wait go on.
fn taken_at(mirror: &Value) -> anyhow::Result<Timestamp> {
    let taken_at: Option<Timestamp> = serde_json::from_value(mirror["takenAt"].clone())?;
    taken_at.with_context(|| format!("no snapshot yet: {mirror}"))
}

fn kept_copy(cluster: &SeparateMachines, host: &str) -> anyhow::Result<Value> {
    wait_until("the copy that is set aside", || {
        let all = copies(cluster)?;
        all.iter()
            .find(|copy| copy["host"] == host && copy["state"] == "kept")
            .cloned()
            .with_context(|| format!("{all:?}"))
    })
}

#[test]
fn a_manual_failover_says_what_it_loses_and_the_old_machine_keeps_that() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        start(&mut cluster, &app("exec sleep 1000"))?;
        wait_until("the task", || exec(&cluster, "echo mirrored > data/rows"))?;
        for (args, part) in [
            (&["volumes", "failover", APP][..], "no complete mirror"),
            (&["volumes", "mirror", APP, "--every", "0s"], "from 1 to"),
            (&["volumes", "mirror", APP, "--to", "m1"], "another machine"),
        ] {
            let said = refusal(&cluster, args)?;
            assert!(said.contains(part), "{said}");
        }
        cluster.run(&[
            "volumes",
            "mirror",
            "/gantry-faults",
            "--every",
            "1h",
            "--max-pause",
            "60s",
            "--to",
            "m2",
        ])?;
        assert!(cluster.run(&["volumes"])?.contains("mirror on m2"));
        let leader = cluster.machines[cluster.leader()?].addresses().http;
        for (path, part) in [("/ui/volumes", "on m2"), ("/metrics/prometheus", "gantry_mirror_age_seconds{")]
        {
            let text = harness::http::tcp(leader, "GET", path, &[])?.body;
            assert!(text.contains(part), "{text}");
        }
        exec(&cluster, "echo late >> data/rows")?;
        assert!(refusal(&cluster, &["volumes", "failover", APP])?.contains("without a loss"));

        // The task outlives its agent.
        cluster.machines[0].agent = None;
        wait_for("the advice", || Ok(problems(&cluster)?.contains("`clusterctl volumes failover")))?;
        assert!(refusal(&cluster, &["volumes", "failover", APP])?.contains("may still run on m1"));
        let said = cluster.run(&["volumes", "failover", APP, "--machine-is-off", "--detach"])?;
        assert!(said.contains("loses the writes since"), "{said}");
        assert_eq!(wait_until("the task", || exec(&cluster, "cat data/rows"))?, "mirrored\n");
        wait_for("another mirror", || Ok(volume(&cluster)?["mirror"]["host"] == "m3"))?;

        cluster.start_agent(0)?;
        let directory = kept_copy(&cluster, "m1")?["directory"].take();
        let rows = cluster.machines[0]
            .disk
            .join("agent/volumes")
            .join(directory.as_str().unwrap())
            .join("data/rows");
        assert_eq!(fs::read_to_string(rows)?, "mirrored\nlate\n");
        wait_for("its snapshot", || Ok(volume(&cluster)?["mirror"]["takenAt"].is_string()))?;
        assert!(cluster.run(&["volumes", "mirror", APP, "--off"])?.contains("not mirrored"));
        wait_for("the former mirror", || {
            Ok(copies(&cluster)?.iter().any(|copy| copy["host"] == "m3" && copy["state"] == "replaced"))
        })
    })
}

#[test]
fn a_project_is_drained_to_its_mirrors_and_fails_over_with_all_connected_volumes() -> anyhow::Result<()> {
    fail_over_a_project(|cluster, machine| cluster.destroy(machine))
}

#[test]
fn up_names_the_loss_of_a_failover_that_it_sets_off() -> anyhow::Result<()> {
    fail_over_a_project(|cluster, machine| {
        cluster.run(&["compose", "down"])?;
        cluster.destroy(machine)?;
        for is_news in [true, false] {
            let output = cluster.clusterctl(&["compose", "up", "-d"])?.output()?;
            let said = String::from_utf8(output.stderr)?;
            assert!(output.status.success(), "{said}");
            assert_eq!(said.contains("volume /shop/data: it failed over at"), is_news, "{said}");
        }
        Ok(())
    })
}

fn fail_over_a_project(lose: fn(&mut SeparateMachines, usize) -> anyhow::Result<()>) -> anyhow::Result<()> {
    const PROJECT: &str = "name: shop
x-mirror: {everySeconds: 2, maxPauseMillis: 60000}
x-failover: {leaseSeconds: 15}
x-shell: &shell {image: 'gantry-test/shell:latest', entrypoint: [sleep, '1000'], stop_grace_period: 1s}
services:
  db: {<<: *shell, volumes: ['data:/data', 'wal:/wal']}
  dump: {<<: *shell, volumes: ['wal:/wal:ro']}
volumes: {data: {}, wal: {}}
";
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        let programs = ["sh", "sleep", "cat"].map(|name| docker::which(name).context(name));
        docker::create_image_of_programs(
            "gantry-test/shell:latest",
            &programs.into_iter().collect::<anyhow::Result<Vec<_>>>()?,
        )?;
        cluster.run(&["images", "push", "gantry-test/shell:latest"])?;
        fs::write(scratch.join("compose.yaml"), PROJECT)?;
        cluster.run(&["compose", "up", "-d", "--grant"])?;
        let in_app = |cluster: &SeparateMachines, app: &str, script: &str| {
            wait_until("the task", || cluster.run(&["exec", app, "--", "sh", "-c", script]))
        };
        let mirror = fresh_mirror(&cluster)?;
        assert_eq!(mirror["together"], json!(["/shop/wal"]));
        assert!(refusal(&cluster, &["volumes", "mirror", "/shop", "--off"])?.contains("remove it there"));

        in_app(&cluster, "/shop/db", "echo row > /data/rows; echo entry > /wal/log")?;
        let first = volume(&cluster)?["host"].take();
        cluster.run(&["agents", "drain", first.as_str().unwrap(), "--move-volumes"])?;
        in_app(&cluster, "/shop/db", "echo moved >> /data/rows")?;
        let second = MACHINES.iter().position(|host| mirror["host"] == *host).unwrap();
        let promoted =
            cluster.machines[second].disk.join("agent/volumes").join(mirror["directory"].as_str().unwrap());
        assert_eq!(fs::read_to_string(promoted.join("data/rows"))?, "row\nmoved\n");

        let third = fresh_mirror(&cluster)?["host"].take();
        lose(&mut cluster, second)?;
        wait_for("the failover", || Ok(volume(&cluster)?["host"] == third))?;
        assert_eq!(in_app(&cluster, "/shop/db", "cat /data/rows")?, "row\nmoved\n");
        assert_eq!(in_app(&cluster, "/shop/dump", "cat /wal/log")?, "entry\n");
        Ok(())
    })
}

/// Starts a database under load on the first machine, with the default lease and timeouts. Returns a client for the other machines.
fn start_bank(cluster: &mut SeparateMachines, scratch: &Path) -> anyhow::Result<([Bank; 2], Daemon)> {
    let megabytes = std::env::var("GANTRY_BANK_MEGABYTES").map_or(Ok(15), |text| text.parse())?;
    let addresses: Vec<_> = cluster.machines.iter().map(|machine| machine.ip.to_string()).collect();
    let [all, first, others] = [0..3, 0..1, 1..3].map(|machines| Bank {
        hosts: addresses[machines].join(","),
        port: 31_432,
        megabytes,
    });
    let mut app = all.app(APP)?;
    app["portDefinitions"] = json!([{"port": all.port}]);
    app["requirePorts"] = json!(true);
    app["failover"] = json!({});
    // A busy machine must not fail the test.
    app["mirror"] = json!({"everySeconds": 10, "maxPauseMillis": 60_000});
    cluster.master_args.clear();
    start(cluster, &app)?;
    first.fill()?;
    let load = Daemon::start(&mut first.load(scratch)?, &scratch.join("load.log"))?;
    wait_for("transfers", || Ok(first.transfers()? > 0))?;
    Ok(([first, others], load))
}

#[test]
fn postgres_serves_again_after_its_machine_is_destroyed_and_loses_no_more_than_the_age_shown()
-> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        let ([first, others], _load) = start_bank(&mut cluster, scratch)?;
        let mut committed = Vec::new();
        wait_for("a snapshot under load", || {
            committed.push((first.transfers()?, now()));
            Ok(taken_at(&volume(&cluster)?["mirror"])? > committed[0].1)
        })?;
        let destroyed_at = Instant::now();
        cluster.destroy(0)?;
        let shown = wait_until("the age", || taken_at(&volume(&cluster)?["mirror"]))?;
        wait_until("the database", || others.sql("SELECT 1"))?;
        println!("serves again after {:.1?} (goal: 60 s)", destroyed_at.elapsed());
        let (promised, _) = committed.iter().rfind(|(_, at)| *at <= shown).context("no earlier commit")?;
        let found = others.verify()?;
        println!("{found} transfers survive, of {promised} that were counted before the snapshot");
        assert!(found >= *promised);
        wait_for("the notice", || Ok(problems(&cluster)?.contains(&format!("Writes between {shown}"))))
    })
}

#[test]
fn postgres_on_a_machine_that_is_cut_off_ends_before_its_successor_starts() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        let ([first, others], _load) = start_bank(&mut cluster, scratch)?;
        fresh_mirror(&cluster)?;
        cluster.set_cut_off(0, true)?;
        // All machines have one clock.
        let seconds = |bank: &Bank, time: &str| {
            anyhow::Ok(bank.sql(&format!("SELECT extract(epoch FROM {time})"))?.trim().parse::<f64>()?)
        };
        let mut last_answer = seconds(&first, "now()")?;
        let started = wait_until("the successor", || {
            let started = seconds(&others, "pg_postmaster_start_time()");
            last_answer = seconds(&first, "now()").unwrap_or(last_answer);
            started
        })?;
        println!("the successor started {:.1} s after the last answer of the first", started - last_answer);
        assert!(last_answer < started);
        others.verify()?;

        cluster.set_cut_off(0, false)?;
        let written_at: Timestamp = serde_json::from_value(kept_copy(&cluster, "m1")?["writtenAt"].take())?;
        assert!((written_at.millis() as f64) < started * 1000.0 && first.sql("SELECT 1").is_err());
        Ok(())
    })
}
