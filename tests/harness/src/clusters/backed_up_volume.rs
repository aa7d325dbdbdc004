//! A cluster with one volume, whose backups and restores are compared with restic's.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context;
use serde_json::json;

use super::s3_proxy::{self, Treatment};
use crate::cargo::{check_exit, run_command};
use crate::process_memory::ProcessMemory;
use crate::{Daemon, DevCluster, DevOptions, RestClient, S3Server};

/// The app `/db` with its cluster and an S3 server. The app is removed when this is dropped.
pub struct BackedUpVolume {
    /// It has the repository `gantry`.
    pub server: S3Server,
    cluster: DevCluster,
    dir: PathBuf,
}

/// What one restore or backup has taken.
#[derive(Debug)]
pub struct RestoreCost {
    /// Of the whole command. Only Gantry's syncs the files.
    pub seconds: f64,
    /// The highest resident memory. Gantry's includes the master and the agent.
    pub peak_kib: u64,
}

impl BackedUpVolume {
    /// Starts the `clusterctl` in `programs`, with all data in `dir`, and turns on backups.
    pub fn start(programs: &Path, dir: &Path, megabytes: usize) -> anyhow::Result<Self> {
        let dev = DevOptions {
            runtime: "process",
            data_dir: Some(dir.join("data")),
            is_protected: true,
            log_filter: Some("warn"),
            ..DevOptions::default()
        };
        let server = S3Server::start(dir)?;
        let this = Self { server, cluster: DevCluster::start(programs, dir, &dev)?, dir: dir.to_owned() };
        this.backups(&["enable", &this.server.target("gantry"), "--max-pause", "60s"])?;
        let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": megabytes}});
        let container = json!({"type": "MESOS", "volumes": [volume]});
        this.cluster.create_app(
            &json!({"id": "/db", "cmd": "exec sleep 3600", "cpus": 0.1, "container": container}),
        )?;
        this.cluster.wait_until_running("/db", 1)?;
        Ok(this)
    }

    /// Runs `clusterctl backups`.
    pub fn backups(&self, args: &[&str]) -> anyhow::Result<()> {
        let output =
            self.cluster.clusterctl_as_owner(&["backups"]).args(args).envs(S3Server::VARIABLES).output()?;
        check_exit(output.status, format!("{output:?}"))?;
        Ok(())
    }

    /// Returns a directory in the copy of the volume that has it. The volume itself is `data`.
    pub fn find(&self, path: &str) -> anyhow::Result<PathBuf> {
        let agents = fs::read_dir(self.dir.join("data"))?.flatten();
        let copies = agents.flat_map(|agent| fs::read_dir(agent.path().join("volumes"))).flatten().flatten();
        copies.map(|copy| copy.path().join(path)).find(|path| path.is_dir()).context("the volume is missing")
    }

    /// Syncs the disk, so that no command pays for the writes of the one before.
    pub fn sync(&self) -> anyhow::Result<()> {
        run_command(Command::new("sync").arg("-f").arg(&self.dir))
    }

    /// Backs up random files of 400 kB, and moves them out of the volume. Returns the target, which is 100 ms away from then on.
    pub fn save_uploads(&self, files: usize) -> anyhow::Result<String> {
        let uploads = self.find("data")?.join("uploads");
        for number in 0..files {
            let folder = uploads.join((number / 100).to_string());
            fs::create_dir_all(&folder)?;
            io::copy(
                &mut File::open("/dev/urandom")?.take(400_000),
                &mut File::create(folder.join(number.to_string()))?,
            )?;
        }
        self.backups(&["run", "/db"])?;
        fs::rename(uploads, self.dir.join("original"))?;
        let distant = |_: &str| Treatment::Delay(Duration::from_millis(100));
        let target = s3_proxy::start("127.0.0.1", self.server.address, distant)? + "/gantry";
        self.backups(&["enable", &target])?;
        Ok(target)
    }

    /// Restores the saved uploads with restic, and verifies them.
    pub fn restore_with_restic(&self, target: &str) -> anyhow::Result<RestoreCost> {
        let mut command = S3Server::restic_command(target)?;
        command
            .args(["restore", "latest", "--no-lock", "--path", "/db", "--target"])
            .arg(self.dir.join("restic"));
        self.sync()?;
        let (began, mut peak_kib) = (Instant::now(), 0);
        let mut restic = Daemon::start(&mut command, &self.dir.join("restic.log"))?;
        while restic.ended().is_none() {
            peak_kib = ProcessMemory::of(restic.pid())?.peak.max(peak_kib);
            std::thread::sleep(Duration::from_millis(20));
        }
        let cost = RestoreCost { seconds: began.elapsed().as_secs_f64(), peak_kib };
        self.verify_and_remove(&self.dir.join("restic/data/uploads")).with_context(|| restic.last_lines())?;
        Ok(cost)
    }

    /// Runs `clusterctl backups`, and returns what that has taken.
    pub fn cost_of(&self, args: &[&str]) -> anyhow::Result<RestoreCost> {
        let process = self.cluster.daemon.pid();
        self.sync()?;
        // Resets the peak.
        fs::write(format!("/proc/{process}/clear_refs"), "5")?;
        let began = Instant::now();
        self.backups(args)?;
        Ok(RestoreCost { seconds: began.elapsed().as_secs_f64(), peak_kib: ProcessMemory::of(process)?.peak })
    }

    /// Restores the saved uploads into the volume, and verifies them.
    pub fn restore_with_gantry(&self) -> anyhow::Result<RestoreCost> {
        let cost = self.cost_of(&["restore", "/db", "--detach"])?;
        self.cluster.wait_until_running("/db", 1)?;
        self.verify_and_remove(&self.find("data/uploads")?)?;
        Ok(cost)
    }

    fn verify_and_remove(&self, restored: &Path) -> anyhow::Result<()> {
        run_command(Command::new("diff").arg("-rq").arg(self.dir.join("original")).arg(restored))?;
        Ok(fs::remove_dir_all(restored)?)
    }
}

impl Drop for BackedUpVolume {
    fn drop(&mut self) {
        if let Err(error) = self.cluster.remove_all() {
            eprintln!("cannot remove the app, its task may still run: {error:#}");
        }
    }
}
