//! Tests that backups and mirrors go on when a disk is nearly full or damaged, and when their app is replaced.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

use harness::cargo::output_of;
use harness::{LoopDisk, ProcessCluster, RestClient, wait_for, wait_until};
use serde_json::{Value, json};
use system::disk_space::DiskSpace;

use super::database::Database;
use crate::documentation::import_busybox;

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

#[test]
fn a_sector_of_the_mirror_that_cannot_be_read_is_written_again() -> anyhow::Result<()> {
    let rows = "a row of orders\n".repeat(4096);
    let mut db = Database::with_rows(&rows)?;
    let image = db.cluster.path("image");
    // btrfs answers a wrong checksum with the error of a bad sector.
    let disk = LoopDisk::mount(&image, db.cluster.path("agent-2/volumes"), "btrfs", 256)?;
    db.mirror("1s")?;
    db.daemons.pop().unwrap().stop()?;

    let (file, mut sector) = (fs::File::options().read(true).write(true).open(&image)?, [0; 4096]);
    for offset in (0..file.metadata()?.len()).step_by(sector.len()) {
        file.read_exact_at(&mut sector, offset)?;
        if rows.as_bytes().starts_with(&sector) {
            file.write_all_at(b"rot", offset)?;
        }
    }
    file.sync_all()?;
    let copy = db.copies("agent-2")[0].join("data/rows");
    output_of(Command::new("dd").args(["iflag=nocache", "count=0"]).stdin(fs::File::open(&copy)?))?;
    assert_eq!(fs::read(&copy).unwrap_err().raw_os_error(), Some(rustix::io::Errno::IO.raw_os_error()));

    db.daemons.push(db.cluster.agent("agent-2", "process")?);
    db.await_mirrored("data/rows", &rows)?;
    drop(disk);
    Ok(())
}

#[test]
fn status_warns_if_the_machine_of_a_mirror_cannot_get_the_image() -> anyhow::Result<()> {
    let image = import_busybox(&format!("gantry-test/mirrored-{}:latest", std::process::id()))?;
    let cluster = ProcessCluster::new()?;
    let _daemons = cluster.start("docker")?;
    cluster.create_app(&json!({"id": "/shop/db", "args": ["sleep", "999"], "cpus": 0.1, "mem": 32, "taskKillGracePeriodSeconds": 1,
        "container": {"docker": {"image": image.0}}, "sharedVolumes": [{"name": "data", "target": "/data"}], "mirror": {}}))?;
    cluster.wait_until_running("/shop/db", 1)?;
    let _without_docker = cluster.agent("agent-2", "process")?;
    wait_until("the warning", || {
        let problems = cluster.get("/v1/status")?["problems"].to_string();
        anyhow::ensure!(problems.contains("cannot pull an image that a failover needs"), "{problems}");
        Ok(())
    })?;
    cluster.remove_all()
}
