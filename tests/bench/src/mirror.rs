//! `cargo xtask bench mirror`: what a mirror costs a busy PostgreSQL, on ext4 and on XFS.
//!
//! Each agent has a loop device. Transactions are counted for whole intervals with snapshots, and without any before and after
//! that. The mirror's agent shares the processors with the database, and without `--mirror-dir` also the disk.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::bank::Bank;
use harness::cargo::{output_of, run_command};
use harness::{
    Daemon, DevCluster, DevOptions, RestClient, free_address, packages, remove_dev_cluster, stop, wait_until,
};
use serde_json::{Value, json};

use crate::measured_programs;

/// Lowest rate of transactions, as a share of that without snapshots.
const RATIO_MIN: f64 = 0.9;
/// An interval that no run reaches.
const NEVER_SECONDS: u64 = 3600;

/// Options of `cargo xtask bench mirror`.
#[derive(clap::Args)]
pub struct MirrorBenchArgs {
    /// Size of the tables, in MB.
    #[arg(long, default_value_t = 1000)]
    megabytes: u32,
    /// Seconds between two snapshots.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..1000))]
    every: u64,
    /// Number of intervals with snapshots.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The file systems.
    #[arg(long, value_parser = ["ext4", "xfs"], default_values = ["ext4", "xfs"])]
    file_system: Vec<String>,
    /// Where the mirror's loop device is stored. The database's is in /var/tmp.
    #[arg(long, default_value = "/var/tmp")]
    mirror_dir: PathBuf,
}

/// Runs the benchmark.
pub async fn run(options: &MirrorBenchArgs) -> anyhow::Result<()> {
    packages::ensure_programs(&[("mkfs.ext4", "e2fsprogs"), ("mkfs.xfs", "xfsprogs")])?;
    let mut meets_goals = true;
    for file_system in &options.file_system {
        // The database's user has to reach it.
        let dir = tempfile::Builder::new().prefix("gantry-bench-").tempdir_in("/var/tmp")?;
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755))?;
        let data = dir.path().join("data");
        let mirror_dir = tempfile::tempdir_in(&options.mirror_dir)?;
        let mount = |agent, dir: &Path| {
            LoopDisk::mount(
                &dir.join(agent),
                data.join(agent).join("volumes"),
                file_system,
                options.megabytes,
            )
        };
        let disks = [mount("agent-1", dir.path())?, mount("agent-2", mirror_dir.path())?];
        let measured = measure(options, file_system, dir.path());
        drop(disks);
        remove_dev_cluster(&measured_programs(), &data)?;
        meets_goals &= measured?;
    }
    ensure!(meets_goals, "a goal was missed");
    Ok(())
}

/// Returns whether the goals are met.
fn measure(options: &MirrorBenchArgs, file_system: &str, dir: &Path) -> anyhow::Result<bool> {
    let dev = DevOptions {
        runtime: "process",
        data_dir: Some(dir.join("data")),
        is_protected: true,
        log_filter: Some("warn"),
        more: ["--agents", "2"].map(str::to_owned).to_vec(),
        ..DevOptions::default()
    };
    let cluster = DevCluster::start(&measured_programs(), dir, &dev)?;
    cluster.wait_for_agents(2)?;
    let address = free_address()?;
    let bank = Bank { hosts: address.ip().to_string(), port: address.port(), megabytes: options.megabytes };
    let mut app = bank.app("/bank")?;
    app["constraints"] = json!([["hostname", "IS", "127.0.0.1"]]);
    cluster.create_app(&app)?;
    bank.fill()?;
    let volume = || anyhow::Ok(cluster.get("/v1/volumes")?["volumes"][0].take());
    let path = format!("/v1/volumes/{}/mirror", volume()?["taskId"].as_str().context("no volume")?);
    let mirror_every = |seconds| {
        cluster.request_ok(
            "PUT",
            &format!("{path}?everySeconds={seconds}&maxPauseMillis=60000"),
            &Value::Null,
        )
    };
    mirror_every(1)?;
    wait_until("an idle snapshot without data or a pause", || {
        let mirror = &volume()?["mirror"];
        ensure!(
            mirror["takenAt"].is_string() && mirror["sentBytes"] == 0 && mirror["pauseMillis"] == 0,
            "{mirror}"
        );
        Ok(())
    })?;
    mirror_every(NEVER_SECONDS)?;

    let _load = Daemon::start(&mut bank.load(dir)?, &dir.join("load.log"))?;
    let mut snapshots = Vec::new();
    let mut rate = |time: Duration| {
        let first = bank.transfers()?;
        let began_at = Instant::now();
        while began_at.elapsed() < time {
            std::thread::sleep(Duration::from_millis(250));
            let mirror = volume()?["mirror"].take();
            ensure!(mirror["failure"].is_null() && !stop::requested(), "{mirror}");
            snapshots.push(mirror);
        }
        Ok((bank.transfers()? - first) as f64 / began_at.elapsed().as_secs_f64())
    };
    let interval = Duration::from_secs(options.every);
    let _warm_up = rate(interval / 6)?;
    let before = rate(interval / 3)?;
    mirror_every(options.every)?;
    let with = rate(interval * options.rounds)?;
    mirror_every(NEVER_SECONDS)?;
    let after = rate(interval / 3)?;
    bank.verify()?;

    snapshots.dedup_by_key(|mirror| mirror["takenAt"].clone());
    let most = |key| {
        snapshots[1..]
            .iter()
            .filter_map(|mirror| mirror[key].as_u64())
            .max()
            .context("no snapshot under load")
    };
    let pause = most("pauseMillis")?;
    let pause_max = if file_system == "xfs" { 200 } else { 2000 };
    let ratio = with / before.midpoint(after);
    println!(
        "{file_system}: {} snapshots of up to {} MB; nothing while idle",
        snapshots.len() - 1,
        most("sentBytes")? / 1_000_000
    );
    println!("  longest pause  {pause} ms (goal: {pause_max})");
    println!(
        "  transactions/s {with:.0} with snapshots, {before:.0} before, {after:.0} after: {ratio:.2} (goal: {RATIO_MIN})"
    );
    Ok(pause <= pause_max && ratio >= RATIO_MIN)
}

/// A file system in a sparse file, which is unmounted when dropped.
struct LoopDisk(PathBuf);

impl LoopDisk {
    fn mount(image: &Path, dir: PathBuf, file_system: &str, megabytes: u32) -> anyhow::Result<Self> {
        fs::File::create(image)?.set_len((u64::from(megabytes) * 6 + 4000) << 20)?;
        run_command(Command::new(format!("mkfs.{file_system}")).arg("-q").arg(image))?;
        fs::DirBuilder::new().recursive(true).mode(0o711).create(&dir)?;
        // Without direct I/O, each flush would also write what the outer file system has cached.
        let device =
            output_of(Command::new("losetup").args(["--find", "--show", "--direct-io=on"]).arg(image))?;
        let mounted = run_command(Command::new("mount").arg(device.trim()).arg(&dir)).map(|()| Self(dir));
        // The kernel detaches it once it is unmounted.
        run_command(Command::new("losetup").args(["--detach", device.trim()]))?;
        mounted
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
