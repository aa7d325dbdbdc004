//! An app with data, which tests reach only through the CLI and the files of its volumes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use harness::cargo::output_of;
use harness::{Daemon, ProcessCluster, RestClient, wait_for, wait_until};
use serde_json::json;

/// The app `/db` on `agent-1`, with the volumes `data` and `spool`.
pub(super) struct Database {
    pub(super) daemons: Vec<Daemon>,
    pub(super) cluster: ProcessCluster,
}

impl Database {
    pub(super) fn with_rows(rows: &str) -> anyhow::Result<Self> {
        Self::on(ProcessCluster::new()?, rows)
    }

    pub(super) fn on(cluster: ProcessCluster, rows: &str) -> anyhow::Result<Self> {
        let db = Self { daemons: cluster.start("process")?.into(), cluster };
        let volumes = ["data", "spool"]
            .map(|name| json!({"containerPath": name, "mode": "RW", "persistent": {"size": 10}}));
        db.cluster.create_app(
            &json!({"id": "/db", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32, "portDefinitions": [],
            "maxLaunchDelaySeconds": 2, "container": {"type": "MESOS", "volumes": volumes}}),
        )?;
        db.cluster.wait_until_running("/db", 1)?;
        db.write(rows)?;
        Ok(db)
    }

    pub(super) fn mirror(&mut self, every: &str) -> anyhow::Result<()> {
        self.daemons.push(self.cluster.agent("agent-2", "process")?);
        wait_until("the mirror", || self.run(&format!("volumes mirror /db --every {every} --max-pause 60s")))
            .map(drop)
    }

    pub(super) fn back_up(&self, target: &Path) -> anyhow::Result<()> {
        self.run("ca init")?;
        wait_until("the backups", || self.run(&format!("backups enable {}", target.display()))).map(drop)
    }

    pub(super) fn run(&self, line: &str) -> anyhow::Result<String> {
        let mut command = self.cluster.clusterctl(&Vec::from_iter(line.split_whitespace()))?;
        output_of(command.env("RESTIC_PASSWORD", "password").current_dir(self.cluster.dir.path()))
    }

    /// Returns the directories of the copies on an agent.
    pub(super) fn copies(&self, agent: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.cluster.path(agent).join("volumes")).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).filter(|path| path.join("spool").is_dir()).collect()
    }

    pub(super) fn write(&self, rows: &str) -> anyhow::Result<()> {
        Ok(fs::write(self.copies("agent-1")[0].join("data/rows"), rows)?)
    }

    pub(super) fn await_mirrored(&self, file: &str, text: &str) -> anyhow::Result<()> {
        let has_text = |copy: &PathBuf| fs::read_to_string(copy.join(file)).is_ok_and(|found| found == text);
        wait_for(text, || Ok(self.copies("agent-2").iter().any(has_text)))
    }

    pub(super) fn mirror_info(&self) -> anyhow::Result<serde_json::Value> {
        Ok(self.cluster.get("/v1/volumes")?["volumes"][0]["mirror"].take())
    }

    pub(super) fn lose_directory(&self) -> anyhow::Result<()> {
        let stopped_at = system::clock::now().to_string();
        self.run("scale /db 0")?;
        wait_for("the snapshot after the stop", || {
            Ok(self.mirror_info()?["takenAt"].as_str() > Some(&stopped_at))
        })?;
        fs::remove_dir_all(&self.copies("agent-1")[0])?;
        self.run("scale /db 1 --detach").map(drop)
    }

    /// Waits for a problem with these words, and returns its first command line.
    pub(super) fn advice(&self, words: &str) -> anyhow::Result<String> {
        wait_until(words, || {
            let problems = self.cluster.get("/v1/status")?["problems"].take();
            let mut reasons =
                problems.as_array().into_iter().flatten().filter_map(|problem| problem["reason"].as_str());
            let line =
                reasons.find(|reason| reason.contains(words)).and_then(|reason| reason.split('`').nth(1));
            line.map(str::to_owned).with_context(|| problems.to_string())
        })
    }

    /// Runs that line as it is printed, and returns it.
    pub(super) fn follow(&self, words: &str) -> anyhow::Result<String> {
        let line = self.advice(words)?;
        for command in line.split(" && ") {
            self.run(command.strip_prefix("clusterctl ").context("no command")?)
                .with_context(|| line.clone())?;
        }
        Ok(line)
    }

    pub(super) fn expect_rows(&self, rows: &str) -> anyhow::Result<()> {
        let found = wait_until("the task", || self.run("exec /db -- cat data/rows"))?;
        ensure!(found == rows, "the task has {found:.100}");
        Ok(())
    }
}
