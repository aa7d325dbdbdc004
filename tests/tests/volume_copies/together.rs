//! Tests that a database never starts on its tables of one time and its log of another.

use std::fs;

use anyhow::Context;
use harness::cargo::output_of;
use harness::{ProcessCluster, RestClient, wait_for, wait_until};

use crate::documentation::import_busybox;

/// A start on different contents leaves the file `mixed` in a volume that nothing restores.
const PROJECT: &str = r#"
name: shop
services:
  db:
    image: IMAGE
    command: [sh, -c, '[ "$$(cat /data/v)" = "$$(cat /wal/v)" ] || touch /seen/mixed; exec sleep 999']
    init: true
    restart: always
    network_mode: none
    deploy: {update_config: {monitor: 0s}}
    volumes: ["data:/data", "wal:/wal", "seen:/seen"]
volumes: {data: {}, wal: {}, seen: {x-backup: false}}
"#;

#[test]
fn the_volumes_of_a_project_switch_together_and_a_stopped_service_stays_stopped() -> anyhow::Result<()> {
    let image = import_busybox(&format!("gantry-test/together-{}:latest", std::process::id()))?;
    let (cluster, target) = (ProcessCluster::new()?, tempfile::tempdir()?);
    let _daemons = cluster.start("docker")?;
    fs::write(cluster.path("compose.yaml"), PROJECT.replace("IMAGE", &image.0))?;
    let command = |args: &[&str]| {
        output_of(
            cluster.clusterctl(args)?.env("RESTIC_PASSWORD", "password").current_dir(cluster.dir.path()),
        )
    };
    let run = |line: &str| command(&Vec::from_iter(line.split_whitespace()));
    let shell =
        |script: &str| wait_until(script, || command(&["exec", "/shop/db", "--", "sh", "-c", script]));
    let content = || shell("cat /data/v /wal/v; ls /seen");
    run("compose up")?;
    shell("printf old | tee /data/v /wal/v")?;
    run("ca init")?;
    wait_until("the backups", || run(&format!("backups enable {}", target.path().display())))?;

    shell("printf new | tee /data/v /wal/v")?;
    let refusal = run("backups restore /shop --at 1d").unwrap_err().to_string();
    assert!(refusal.contains("has a backup from"), "{refusal}");
    run("backups restore /shop")?;
    assert_eq!(content()?, "oldold");

    let copies = wait_until("both copies", || {
        let listed = cluster.get("/v1/volume-copies")?;
        [0, 1]
            .map(|at| listed["copies"][at]["id"].as_str().map(str::to_owned))
            .into_iter()
            .collect::<Option<Vec<_>>>()
            .context("too few")
    })?;
    run(&format!("volumes use {}", copies[0]))?;
    assert_eq!(content()?, "newnew");
    run(&format!("volumes use {}", copies[1]))?;
    assert_eq!(content()?, "newnew");

    run("compose stop")?;
    for volume in ["data", "wal"] {
        run(&format!("backups restore /shop/{volume}"))?;
    }
    assert!(run("compose ps -a")?.contains("1 completed"));
    assert!(cluster.tasks()?.is_empty());
    run("compose up")?;
    assert_eq!(content()?, "oldold");

    let copies = || anyhow::Ok(cluster.get("/v1/volume-copies")?["copies"].as_array().map_or(0, Vec::len));
    wait_for("all copies", || Ok(copies()? == 4))?;
    assert!(run("volumes remove /sho --copies").is_err());
    run("volumes remove /shop --copies")?;
    // An inventory that the agent took between two deletions may list a copy again, until the next one arrives.
    wait_for("the empty list", || Ok(copies()? == 0))?;
    assert_eq!(content()?, "oldold");

    fs::write(cluster.path("compose.yaml"), PROJECT.replace("IMAGE", &image.0).replace("seen:", "renamed:"))?;
    let planned =
        cluster.clusterctl(&["compose", "up", "--plan"])?.current_dir(cluster.dir.path()).output()?;
    let said = String::from_utf8_lossy(&planned.stderr);
    assert!(said.contains("lacks the volume /shop/seen that has its data"), "{planned:?}");
    fs::write(cluster.path("compose.yaml"), PROJECT.replace("IMAGE", &image.0))?;
    let down = cluster.clusterctl(&[])?;
    let mut at_terminal = std::process::Command::new("sh");
    at_terminal
        .args(["-c", r#"echo n | script -qc "'$0' compose down -v" /dev/null"#])
        .arg(down.get_program());
    at_terminal.envs(down.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let said = String::from_utf8(at_terminal.current_dir(cluster.dir.path()).output()?.stdout)?;
    assert!(said.contains("Delete /shop/data, /shop/seen, /shop/wal from the cluster at http"), "{said}");
    assert_eq!(content()?, "oldold");
    run("compose down -v")?;

    assert!(run("backups list /shop")?.contains("/shop/wal"));
    run("backups restore /shop")?;
    run("compose up")?;
    assert_eq!(content()?, "oldold");
    run("compose down -v")?;

    let said =
        String::from_utf8(cluster.clusterctl(&["backups", "restore", "/shop/data"])?.output()?.stderr)?;
    run(said.split('`').find_map(|part| part.strip_prefix("clusterctl ")).context(said.clone())?)?;
    run("compose up")?;
    assert_eq!(content()?, "oldold");
    assert!(run("backups list /shop/db")?.contains("/shop/wal"));
    run("compose down -v")?;

    // The service has never run, so only one of its volumes exists.
    run("backups restore /shop/data")?;
    run("compose up --scale db=0")?;
    assert!(!run("volumes")?.contains("/shop/wal"));
    run("backups restore /shop")?;
    run("compose up --scale db=1")?;
    assert_eq!(content()?, "oldold");

    // Another project gets the data, by the advice.
    run("compose -p staging up")?;
    assert!(
        run("backups restore /shop --into /staging").unwrap_err().to_string().contains("one of /shop/data")
    );
    let mut restore = cluster.clusterctl(&["backups", "restore", "/shop/data", "--into", "/staging/data"])?;
    let said = String::from_utf8(restore.output()?.stderr)?;
    run(said.split('`').find_map(|part| part.strip_prefix("clusterctl ")).context(said.clone())?)?;
    assert_eq!(wait_until("the task", || run("exec /staging/db -- cat /data/v /wal/v"))?, "oldold");
    run("compose -p staging down -v")?;

    // A volume that is left over does not pass for the whole project.
    run("compose down")?;
    wait_until("the deletion", || run("volumes remove /shop/wal"))?;
    run("backups restore /shop")?;
    run("compose up")?;
    assert_eq!(content()?, "oldold");
    Ok(())
}
