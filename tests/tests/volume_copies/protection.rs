//! Tests that backups and mirrors go on when a disk is nearly full, and when their app is replaced.

use std::fs;

use harness::{LoopDisk, ProcessCluster, RestClient, wait_for};
use serde_json::Value;
use system::disk_space::DiskSpace;

use super::database::Database;

#[test]
fn resting_files_that_fill_most_of_an_ext4_disk_are_backed_up_and_a_growing_one_causes_a_warning()
-> anyhow::Result<()> {
    let (cluster, target) = (ProcessCluster::new()?, tempfile::tempdir()?);
    let (image, dir) = (cluster.path("image"), cluster.path("agent-1/volumes"));
    let disk = LoopDisk::mount(&image, dir, "ext4", 64)?;
    let db = Database::on(cluster, "rows")?;
    // It is unmounted before the cluster's directory is deleted.
    let (disk, data) = (disk, db.copies("agent-1")[0].join("data"));
    let space = DiskSpace::of(&disk.dir)?;
    for number in 0..80 {
        fs::write(data.join(number.to_string()), vec![number + 1; space.free_bytes as usize / 100])?;
    }
    wait_for("the files to rest", || Ok(data.metadata()?.modified()?.elapsed()?.as_secs() >= 4))?;
    db.back_up(target.path())?;
    db.run("backups restore /db --file saved.tar")?;
    assert!(db.cluster.path("saved.tar").metadata()?.len() > space.free_bytes * 3 / 4);

    // Its copy takes more than half of what is left.
    let busy = fs::File::create(data.join("busy"))?;
    std::io::Write::write_all(&mut &busy, &vec![1; space.free_bytes as usize / 16])?;
    wait_for("the warning", || {
        busy.set_modified(std::time::SystemTime::now())?;
        db.run("backups run /db")?;
        Ok(db.cluster.get("/v1/status")?["problems"].to_string().contains("MiB that its disk has free"))
    })
}

#[test]
fn the_mirror_of_a_name_outlasts_its_volume_until_it_is_turned_off() -> anyhow::Result<()> {
    let mut db = Database::with_rows("first")?;
    db.mirror("1s")?;
    let renew = |db: &Database| {
        let old = db.cluster.tasks()?[0]["id"].take();
        db.run(&format!("kill --wipe {}", old.as_str().unwrap()))?;
        wait_for("another task", || Ok(db.cluster.running_tasks()?.iter().any(|task| *task != old)))
    };
    renew(&db)?;
    wait_for("the new mirror", || Ok(db.mirror_info()?["takenAt"].is_string()))?;
    let task = db.cluster.tasks()?[0]["id"].take();
    let path = format!("/v1/volumes/{}/mirror?for=/other", task.as_str().unwrap());
    assert_eq!(db.cluster.call("PUT", &path, &Value::Null)?.0, 422);

    db.run("volumes mirror /db --off")?;
    renew(&db)?;
    assert_eq!(db.mirror_info()?, Value::Null);
    Ok(())
}
