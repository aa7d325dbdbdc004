//! Upgrades the last release while it mirrors one volume and moves another, goes back, and upgrades again. Its client keeps working.

use std::fs;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, ensure};
use harness::{ProcessCluster, RestClient, last_release, wait_for, wait_until};
use serde_json::json;

use super::database::Database;

const TABLE_BYTES: usize = 4_000_000;

#[test]
fn an_upgrade_from_the_last_release_and_its_rollback_keep_mirrors_moves_and_backups() -> anyhow::Result<()> {
    let (old, target, mut cluster) = (last_release()?, tempfile::tempdir()?, ProcessCluster::new()?);
    cluster.program = Some(old.clone());
    let mut db = Database::on(cluster, "saved")?;
    let mut table = vec![0; TABLE_BYTES];
    fastrand::fill(&mut table);
    let source = db.copies("agent-1")[0].join("data/table");
    fs::write(&source, &table)?;
    let volume = json!({"containerPath": "files", "mode": "RW", "persistent": {"size": 10}});
    db.cluster
        .create_app(&json!({"id": "/moving", "cmd": "exec sleep 1000", "cpus": 0.1, "portDefinitions": [],
        "container": {"type": "MESOS", "volumes": [volume]}}))?;
    db.cluster.wait_until_running("/moving", 1)?;
    db.back_up(target.path())?;
    db.run("exec /moving -- dd if=/dev/urandom of=files/large bs=1M count=100")?;
    let sum = db.run("exec /moving -- cksum files/large")?;
    db.mirror("1s")?;
    db.await_mirrored("data/rows", "saved")?;
    wait_for("the snapshot", || Ok(db.mirror_info()?["takenAt"].is_string()))?;
    let mirrored = db.copies("agent-2")[0].join("data/table");
    let inode = mirrored.metadata()?.ino();
    let moving = |db: &Database| anyhow::Ok(db.cluster.get("/v1/volumes")?["volumes"][1].take());

    // The limits keep the move under way.
    let (slow, held) = (["--relay-limit=1", "--transfer-limit=1"], "--hold-level=19");
    for (step, (is_old, is_held)) in
        [(true, false), (false, true), (true, false), (false, true), (false, false)].into_iter().enumerate()
    {
        let args = |limit: &str| {
            [(step < 4).then_some(limit), is_held.then_some(held)]
                .into_iter()
                .flatten()
                .map(str::to_owned)
                .collect()
        };
        (db.cluster.master_args, db.cluster.agent_args) = (args(slow[0]), args(slow[1]));
        db.cluster.program = is_old.then(|| old.clone());
        db.daemons.clear();
        db.daemons = vec![
            db.cluster.master()?,
            db.cluster.agent("agent-1", "process")?,
            db.cluster.agent("agent-2", "process")?,
        ];
        db.cluster.wait_for_agents(2)?;
        if step == 0 {
            db.run("volumes move /moving --to agent-2 --detach")?;
        }
        let rows = format!("step {step}");
        db.write(&rows)?;
        db.await_mirrored("data/rows", &rows)?;
        ensure!(step == 4 || moving(&db)?["transfer"].is_object(), "the move has ended in step {step}");
        let (sent, now) =
            (db.mirror_info()?["sentBytes"].as_u64().context("no snapshot")?, mirrored.metadata()?.ino());
        ensure!(sent < TABLE_BYTES as u64 / 10 && now == inode, "step {step} has sent the mirror anew");
    }

    wait_for("the move", || Ok(moving(&db)?["host"] == "agent-2"))?;
    assert_eq!(wait_until("the task", || db.run("exec /moving -- cksum files/large"))?, sum);
    assert!(fs::read(&mirrored)? == table);
    db.run("volumes failover /db --force")?;
    db.expect_rows("step 4")?;
    db.run("backups restore /db")?;
    db.expect_rows("saved")
}

#[test]
fn after_an_upgrade_from_the_last_release_its_client_reads_every_list() -> anyhow::Result<()> {
    let (old, target) = (last_release()?, tempfile::tempdir()?);
    let mut db = Database::on(ProcessCluster::new()?, "saved")?;
    db.back_up(target.path())?;
    db.mirror("1s")?;
    db.run("run --name edge --cpus 0.1 --checkpoint state --checkpoint-marker state/done -- true")?;
    assert!(db.run("ingress set --hook-job edge")?.contains("edge"));

    db.cluster.program = Some(old);
    assert!(db.run("ingress set --trusted-proxies 127.0.0.0/8")?.contains("127.0.0.0/8"));
    let lists = "acme show,agents,apps,audit,backups list,compose ls,deployments,images list,ingress show,jobs,\
        log-shipping show,logs /db,masters,network status,notify list,policy show,queue,quota list,routes,runs,\
        secret list,show /db,tasks,token list,usage,versions /db,volumes,volumes copies";
    for list in lists.split(',') {
        db.run(list)?;
    }
    db.cluster.program = None;
    assert!(db.run("ingress show")?.contains("edge"));
    Ok(())
}
