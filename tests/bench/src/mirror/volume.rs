//! One app with a volume, on a cluster of two agents that have a loop device each.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use base::time::Timestamp;
use harness::{DevCluster, DevOptions, LoopDisk, RestClient, stop};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::Trial;
use crate::servers::server_group::cpu_time;

/// An interval that no run reaches.
const NEVER: Duration = Duration::from_secs(7200);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The app `/db`. Its mirror gets a snapshot only when a method asks for one.
pub(super) struct MirroredVolume {
    cluster: DevCluster,
    disks: [LoopDisk; 2],
    dirs: [TempDir; 2],
}

pub(super) struct Snapshot {
    taken_at: Timestamp,
    pub(super) pause_millis: f64,
    pub(super) sent_bytes: f64,
    /// Of the master and both agents; only [`MirroredVolume::snapshot`] measures it.
    pub(super) cpu: Duration,
}

impl MirroredVolume {
    pub(super) fn start(trial: &Trial<'_>, mebibytes: u64, app: &Value) -> anyhow::Result<Self> {
        let new_dir = |parent: &Path| tempfile::Builder::new().prefix("gantry-bench-").tempdir_in(parent);
        let dirs = [new_dir("/var/tmp".as_ref())?, new_dir(&trial.options.mirror_dir)?];
        // The task's user has to reach it.
        fs::set_permissions(&dirs[0], fs::Permissions::from_mode(0o755))?;
        let data = dirs[0].path().join("data");
        let mount = |agent, dir: &TempDir| {
            LoopDisk::mount(
                &dir.path().join(agent),
                data.join(agent).join("volumes"),
                trial.file_system,
                mebibytes,
            )
        };
        let disks = [mount("agent-1", &dirs[0])?, mount("agent-2", &dirs[1])?];
        let dev = DevOptions {
            runtime: "process",
            data_dir: Some(data),
            is_protected: true,
            log_filter: Some("warn"),
            more: ["--agents", "2"].map(str::to_owned).to_vec(),
            ..DevOptions::default()
        };
        let volume = Self { cluster: DevCluster::start(trial.programs, dirs[0].path(), &dev)?, disks, dirs };
        volume.cluster.wait_for_agents(2)?;
        let mut app = app.clone();
        app["constraints"] = json!([["hostname", "IS", "127.0.0.1"]]);
        volume.cluster.create_app(&app)?;
        volume.cluster.wait_until_running("/db", 1).map(|()| volume)
    }

    /// Returns a directory for scripts and logs.
    pub(super) fn dir(&self) -> &Path {
        self.dirs[0].path()
    }

    /// Returns the directory that the task has as `data`.
    pub(super) fn data(&self) -> anyhow::Result<PathBuf> {
        let copies = fs::read_dir(&self.disks[0].dir)?.flatten();
        copies
            .map(|copy| copy.path().join("data"))
            .find(|path| path.is_dir())
            .context("the volume is missing")
    }

    fn info(&self) -> anyhow::Result<Value> {
        Ok(self.cluster.get("/v1/volumes")?["volumes"][0].take())
    }

    fn mirror_every(&self, interval: Duration) -> anyhow::Result<()> {
        let task = self.info()?["taskId"].take();
        let (task, seconds) = (task.as_str().context("no volume")?, interval.as_secs());
        let path = format!("/v1/volumes/{task}/mirror?everySeconds={seconds}&maxPauseMillis=60000");
        self.cluster.request_ok("PUT", &path, &Value::Null).map(drop)
    }

    /// Waits a moment, and returns the last snapshot if it is from after this time.
    fn poll(&self, after: Timestamp) -> anyhow::Result<Option<Snapshot>> {
        std::thread::sleep(POLL_INTERVAL);
        let mirror = self.info()?["mirror"].take();
        ensure!(mirror["failure"].is_null() && !stop::requested(), "{mirror}");
        let taken_at = serde_json::from_value::<Option<Timestamp>>(mirror["takenAt"].clone())?;
        let [pause_millis, sent_bytes] =
            ["pauseMillis", "sentBytes"].map(|key| mirror[key].as_f64().unwrap_or_default());
        Ok(taken_at.filter(|at| *at > after).map(|taken_at| Snapshot {
            taken_at,
            pause_millis,
            sent_bytes,
            cpu: Duration::ZERO,
        }))
    }

    /// Has exactly one snapshot taken.
    pub(super) fn snapshot(&self) -> anyhow::Result<Snapshot> {
        // Files count as resting a few seconds after their last change.
        std::thread::sleep(Duration::from_secs(4));
        let (asked_at, before) = (system::clock::now(), cpu_time(self.cluster.daemon.pid()));
        let last = self
            .poll(Timestamp::default())?
            .map_or(NEVER.as_secs(), |last| asked_at.millis_since(last.taken_at) / 1000);
        self.mirror_every(Duration::from_secs(last.max(1)))?;
        loop {
            if let Some(snapshot) = self.poll(asked_at)? {
                let cpu = cpu_time(self.cluster.daemon.pid()) - before;
                return self.mirror_every(NEVER).map(|()| Snapshot { cpu, ..snapshot });
            }
        }
    }

    /// Brings the mirror up to date after large changes.
    pub(super) fn catch_up(&self) -> anyhow::Result<()> {
        self.snapshot().map(drop)
    }

    /// Returns the snapshots of this time, with one in each interval or none.
    pub(super) fn watch(&self, every: Option<Duration>, time: Duration) -> anyhow::Result<Vec<Snapshot>> {
        self.mirror_every(every.unwrap_or(NEVER))?;
        let (began_at, mut after, mut snapshots) = (Instant::now(), system::clock::now(), Vec::new());
        while began_at.elapsed() < time {
            snapshots.extend(self.poll(after)?.inspect(|snapshot| after = snapshot.taken_at));
        }
        Ok(snapshots)
    }
}

impl Drop for MirroredVolume {
    fn drop(&mut self) {
        if let Err(error) = self.cluster.remove_all() {
            eprintln!("cannot remove the app, its task may still run: {error:#}");
        }
    }
}
