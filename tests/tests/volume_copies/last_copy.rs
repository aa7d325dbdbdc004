//! Tests that whoever does what `status` advises gets the last good copy of a volume back. They use only the CLI and the files of volumes.

use std::fs;

use anyhow::Context;
use harness::cargo::output_of;
use harness::{ProcessCluster, RestClient, wait_for, wait_until};
use serde_json::json;

use super::database::Database;
use crate::documentation::import_busybox;

#[test]
fn a_lost_directory_comes_back_from_its_mirror_with_the_last_writes_before_a_stop() -> anyhow::Result<()> {
    let mut db = Database::with_rows("old")?;
    db.mirror("1h")?;
    let rows = "precious\n".repeat(100_000);
    db.write(&rows)?;
    db.lose_directory()?;
    let sent = db.mirror_info()?["sentBytes"].as_u64().context("no snapshot")?;
    assert!((1..rows.len() as u64 / 10).contains(&sent), "{sent} bytes are not compressed");
    assert!(db.follow("its data is missing")?.contains("volumes failover"));
    db.expect_rows(&rows)
}

#[test]
fn a_wipe_after_a_lost_directory_leaves_the_mirror() -> anyhow::Result<()> {
    let mut db = Database::with_rows("precious")?;
    db.mirror("1h")?;
    let first = db.cluster.tasks()?[0]["id"].take();
    db.lose_directory()?;
    db.advice("its data is missing")?;
    wait_for("a later task", || Ok(db.cluster.get("/v1/volumes")?["volumes"][0]["taskId"] != first))?;
    let outdated = db.run(&format!("kill --wipe {}", first.as_str().context("no task")?));
    assert!(outdated.unwrap_err().to_string().contains("nothing was deleted"));
    wait_until("the wipe", || {
        let task = db.cluster.get("/v1/volumes")?["volumes"][0]["taskId"].take();
        db.run(&format!("kill --wipe {}", task.as_str().context("no volume")?))
    })?;
    db.cluster.wait_until_running("/db", 1)?;
    db.follow("no task has its data")?;
    db.expect_rows("precious")
}

#[test]
fn an_emptied_volume_is_set_aside_and_its_neighbour_stays_mirrored() -> anyhow::Result<()> {
    let mut db = Database::with_rows("one")?;
    let job = db.copies("agent-1")[0].join("spool/job");
    fs::write(&job, "a waiting mail")?;
    db.mirror("1s")?;
    fs::remove_file(job)?;
    db.write("two")?;
    db.await_mirrored("data/rows", "two")?;
    let line = db.follow("its volume spool has become empty")?;
    let archive = fs::read(db.cluster.path(line.rsplit(' ').next().context("no file")?))?;
    assert!(String::from_utf8_lossy(&archive).contains("a waiting mail"));

    let rows = "row\n".repeat(300_000);
    db.write(&rows)?;
    db.await_mirrored("data/rows", &rows)?;
    fs::remove_file(db.copies("agent-1")[0].join("data/rows"))?;
    db.follow("its volume data has become empty")?;
    db.expect_rows(&rows)
}

#[test]
fn a_backup_is_offered_for_a_dead_machine_if_it_is_newer_than_the_mirror() -> anyhow::Result<()> {
    let (mut db, target) = (Database::with_rows("mirrored")?, tempfile::tempdir()?);
    db.mirror("1h")?;
    db.write("backed up")?;
    db.back_up(target.path())?;
    db.daemons[1].kill()?;
    db.follow("its machine is not responding")?;
    db.expect_rows("backed up")
}

#[test]
fn advice_keeps_the_shared_volumes_of_a_service_together_and_takes_the_newest_of_each() -> anyhow::Result<()>
{
    let image = import_busybox(&format!("gantry-test/shell-{}:latest", std::process::id()))?;
    let (cluster, target) = (ProcessCluster::new()?, tempfile::tempdir()?);
    let mut db = Database { daemons: cluster.start("docker")?.into(), cluster };
    let volumes = ["cache", "data", "spool"].map(|name| json!({"name": name, "target": format!("/{name}")}));
    db.cluster.create_app(&json!({"id": "/db", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32,
        "portDefinitions": [], "taskKillGracePeriodSeconds": 1, "upgradeStrategy": {"minHealthySeconds": 0},
        "container": {"docker": {"image": image.0}}, "sharedVolumes": volumes, "backupExclude": ["cache"]}))?;
    let shell = |db: &Database, script: &str| {
        wait_until(script, || {
            output_of(&mut db.cluster.clusterctl(&["exec", "/db", "--", "sh", "-c", script])?)
        })
    };
    let mirror = |db: &Database, every: &str| {
        wait_until("the mirror", || db.run(&format!("volumes mirror /data --every {every} --max-pause 60s")))
    };
    shell(&db, "printf old | tee /cache/a /data/a /spool/a")?;
    db.daemons.push(db.cluster.agent("agent-2", "docker")?);
    mirror(&db, "1s")?;
    for _ in 0..15 {
        db.run("exec /db -- touch /data/a").context("a command has met a snapshot")?;
    }
    shell(&db, "rm -f /spool/a")?;
    db.follow("has become empty")?;
    assert_eq!(shell(&db, "cat /spool/a")?, "old");

    mirror(&db, "1h")?;
    shell(&db, "printf new | tee /data/a /spool/a")?;
    db.back_up(target.path())?;
    db.daemons[1].kill()?;
    db.advice("newer than the mirror")?;
    let problems = db.cluster.get("/v1/status")?["problems"].take();
    assert!(problems.as_array().into_iter().flatten().any(|it| it["name"] == "/data"), "{problems}");
    db.follow("newer than the mirror")?;
    assert_eq!(shell(&db, "cat /cache/a /data/a /spool/a")?, "oldnewnew");
    Ok(())
}

#[test]
fn the_good_backup_outlives_a_wipe_and_that_of_another_cluster_is_taken_only_by_its_id() -> anyhow::Result<()>
{
    let rows = "production\n".repeat(10_000);
    let (db, target) = (Database::with_rows(&rows)?, tempfile::tempdir()?);
    db.back_up(target.path())?;
    let staging = Database::with_rows("staging")?;
    let before = system::clock::now();
    staging.back_up(target.path())?;
    let refusal = staging.run(&format!("backups restore /db --at {before}")).unwrap_err().to_string();
    assert!(refusal.split_whitespace().collect::<String>().contains("nameitbyitsid"), "{refusal}");
    let mut enable = staging.cluster.clusterctl(&["backups", "enable", "--detach"])?;
    let said = enable.arg(target.path()).env("RESTIC_PASSWORD", "password").output()?;
    assert!(String::from_utf8_lossy(&said.stderr).contains("another cluster has backups"), "{said:?}");
    drop(staging);

    db.write("")?;
    (0..3).try_for_each(|_| db.run("backups run").map(drop))?;
    db.follow("its backup has shrunk")?;
    db.expect_rows(&rows)?;
    wait_for("the end of the advice", || {
        Ok(!db.cluster.get("/v1/status")?.to_string().contains("has shrunk"))
    })?;

    let list = db.run("backups list /db")?;
    let other = list.lines().find(|line| line.contains("other (")).with_context(|| list.clone())?;
    assert_eq!(db.run(&format!("backups restore {other:.8} --path data/rows --file -"))?, "staging");
    Ok(())
}
