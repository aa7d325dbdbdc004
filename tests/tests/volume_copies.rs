//! Tests that no copy of a volume is deleted unless a person names it, on machines that share no files.

mod database;
mod image_volumes;
mod last_copy;
mod protection;
mod released;
mod together;
mod upgraded;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::cargo::run_command;
use harness::{RestClient, wait_for, wait_until};
use serde_json::Value;

use crate::volumes::{APP, WRITER, app, exec, refusal, start, volume};

const IDLE: &str = "exec sleep 1000";

pub(crate) fn copies(cluster: &SeparateMachines) -> anyhow::Result<Vec<Value>> {
    Ok(cluster.get("/v1/volume-copies")?["copies"].as_array().context("no list")?.clone())
}

/// Returns the reasons of the problems of volumes.
pub(crate) fn problems(cluster: &SeparateMachines) -> anyhow::Result<String> {
    let status = cluster.get("/v1/status")?;
    let all = status["problems"].as_array().context("no problems")?;
    Ok(all
        .iter()
        .filter(|problem| problem["kind"] == "volume")
        .filter_map(|problem| problem["reason"].as_str())
        .collect())
}

/// Waits until exactly these copies are listed, each with its host and state, and returns their ids.
fn await_copies<const N: usize>(
    cluster: &SeparateMachines,
    expected: [(&str, &str); N],
) -> anyhow::Result<[String; N]> {
    wait_until(&format!("the copies {expected:?}"), || {
        let mut found = copies(cluster)?;
        found.sort_by_key(|copy| copy["host"].to_string());
        let places: Vec<_> = found
            .iter()
            .map(|copy| (copy["host"].as_str().unwrap(), copy["state"].as_str().unwrap()))
            .collect();
        ensure!(places == expected, "{found:?}\n{}", problems(cluster)?);
        Ok(std::array::from_fn(|at| found[at]["id"].as_str().unwrap().to_owned()))
    })
}

fn rows(cluster: &SeparateMachines) -> anyhow::Result<String> {
    wait_until("the task", || exec(cluster, "cat data/rows"))
}

fn add_row(cluster: &SeparateMachines, row: &str) -> anyhow::Result<()> {
    wait_until("the task", || exec(cluster, &format!("echo {row} >> data/rows"))).map(drop)
}

/// Replaces all masters by one with the state of a backup.
fn restore_cluster(cluster: &mut SeparateMachines, backup: &str) -> anyhow::Result<()> {
    cluster.machines.iter_mut().for_each(|machine| machine.master = None);
    let data = cluster.machines[0].disk.join("master");
    fs::remove_dir_all(&data)?;
    cluster.run(&["masters", "restore", backup, "--name", "m1", "--data-dir", data.to_str().unwrap()])?;
    cluster.start_master(0)
}

#[test]
fn a_cluster_backup_from_the_middle_of_a_move_offers_the_newest_copy() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        // The move fails if its target counts as lost, and on a busy machine its agent is away for longer than the short timeout.
        cluster.master_args.retain(|option| !option.starts_with("--agent-timeout"));
        start(&mut cluster, &app(IDLE))?;
        add_row(&cluster, "first")?;
        cluster.machines[1].agent = None;
        cluster.run(&["volumes", "move", APP, "--to", "m2", "--detach"])?;
        cluster.run(&["masters", "backup", "nightly"])?;
        cluster.start_agent(1)?;
        await_copies(&cluster, [("m1", "replaced")])?;
        assert_eq!(problems(&cluster)?, "");
        add_row(&cluster, "second")?;

        restore_cluster(&mut cluster, "nightly")?;
        let [_, newest] = await_copies(&cluster, [("m1", "kept"), ("m2", "kept")])?;
        let advice = format!("`clusterctl volumes use {newest}` switches to it");
        wait_for("the offer", || Ok(problems(&cluster)?.contains(&advice)))?;
        assert!(cluster.run(&["volumes"])?.contains(&newest));
        for outdated in
            [&["volumes", "backup", APP, "stale.tar"][..], &["volumes", "move", APP, "--to", "m3"]]
        {
            let said = refusal(&cluster, outdated)?;
            assert!(said.contains("volumes use"), "{said}");
        }
        cluster.run(&["volumes", "use", &newest])?;
        assert_eq!(rows(&cluster)?, "first\nsecond\n");

        let [outdated] = await_copies(&cluster, [("m1", "kept")])?;
        cluster.run(&["volumes", "backup", &outdated, "old.tar"])?;
        let saved = Command::new("tar").arg("-xOf").arg(scratch.join("old.tar")).arg("data/rows").output()?;
        assert_eq!(saved.stdout, b"first\n");
        cluster.run(&["volumes", "remove", &outdated])?;
        assert_eq!(
            (problems(&cluster)?, fs::read_dir(cluster.machines[0].disk.join("agent/volumes"))?.count()),
            (String::new(), 0)
        );
        assert!(refusal(&cluster, &["volumes", "use", &outdated])?.contains("No copy"));

        // Marathon's clients don't say `wipe`.
        cluster.request_ok("DELETE", &format!("/v2/apps{APP}"), &Value::Null)?;
        let [left] = await_copies(&cluster, [("m2", "kept")])?;
        assert!(refusal(&cluster, &["volumes", "use", &left])?.contains("deploy its app first"));
        wait_for("the end of the removal", || Ok(cluster.get("/v2/deployments")? == serde_json::json!([])))?;
        fs::write(scratch.join("app.json"), app(IDLE).to_string())?;
        let said = String::from_utf8(cluster.clusterctl(&["deploy", "app.json"])?.output()?.stderr)?;
        assert!(said.contains(&format!("volumes use {left}")), "{said}");
        cluster.run(&["volumes", "use", &left])?;
        assert_eq!(rows(&cluster)?, "first\nsecond\n");
        cluster.run(&["remove", APP, "--wipe"])?;
        let has_rows = |copy: fs::DirEntry| copy.path().join("data/rows").exists();
        wait_for("the deletion", || {
            Ok(!fs::read_dir(cluster.machines[1].disk.join("agent/volumes"))?.flatten().any(has_rows))
        })
    })
}

#[test]
fn the_rows_on_a_machine_that_returns_after_a_restore_elsewhere_are_kept() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        start(&mut cluster, &app(IDLE))?;
        add_row(&cluster, "saved")?;
        cluster.run(&["volumes", "backup", APP, "db.tar"])?;
        add_row(&cluster, "newer")?;
        cluster.machines[0].agent = None;
        wait_for("the loss of the agent", || Ok(volume(&cluster)?["state"] == "lost"))?;
        cluster.run(&["volumes", "restore", APP, "db.tar", "--to", "m2"])?;
        assert_eq!(rows(&cluster)?, "saved\n");

        cluster.start_agent(0)?;
        let [returned] = await_copies(&cluster, [("m1", "kept")])?;
        assert!(problems(&cluster)?.contains(&returned));
        // Its task may still be ending.
        wait_until("the switch", || cluster.run(&["volumes", "use", &returned]))?;
        assert_eq!(rows(&cluster)?, "saved\nnewer\n");
        await_copies(&cluster, [("m2", "kept")])?;

        // The copy that a restore replaces on the same machine.
        cluster.run(&["volumes", "restore", APP, "db.tar"])?;
        await_copies(&cluster, [("m1", "kept"), ("m2", "kept")]).map(drop)
    })
}

/// A file system that takes no writes until this is dropped.
struct FrozenDisk(Command);

impl Drop for FrozenDisk {
    fn drop(&mut self) {
        let _ = self.0.status();
    }
}

#[test]
fn the_task_returns_to_the_source_when_the_disk_of_the_target_hangs() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        start(&mut cluster, &app(WRITER))?;
        let target = &cluster.machines[1];
        let (image, volumes) = (Path::new("/run/disk/image"), Path::new("/run/disk/agent/volumes"));
        let mounting =
            r#"truncate -s 1G "$0" && mkfs.ext4 -q "$0" && mkdir -p "$1" && mount -o loop "$0" "$1""#;
        run_command(target.command("sh").args(["-c", mounting]).args([image, volumes]))?;
        add_row(&cluster, "first")?;

        cluster.run(&["volumes", "move", APP, "--to", "m2", "--detach"])?;
        wait_for("the stop of the task", || Ok(volume(&cluster)?["transfer"]["state"] == "held"))?;
        let mut thaw = target.command("fsfreeze");
        thaw.arg("--unfreeze").arg(volumes);
        let frozen = FrozenDisk(thaw);
        run_command(target.command("fsfreeze").arg("--freeze").arg(volumes))?;
        std::thread::sleep(std::time::Duration::from_secs(master::limits::HELD_STALL_SECONDS));
        wait_for("the failure of the move", || Ok(problems(&cluster)?.contains("no progress")))?;
        assert_eq!((rows(&cluster)?.as_str(), &volume(&cluster)?["host"]), ("first\n", &Value::from("m1")));
        drop(frozen);
        Ok(())
    })
}
