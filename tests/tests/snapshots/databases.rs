//! Recovers PostgreSQL, SQLite and mapped files from the snapshots that reach a mirror under load.
//!
//! `SNAPSHOT_COUNT` and `SNAPSHOT_MEGABYTES` set the number of snapshots and the size of PostgreSQL's tables.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use base::time::Timestamp;
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::bank::{self, Bank};
use harness::cargo::output_of;
use harness::{Daemon, packages, wait_until};
use rustix::process::Signal;
use serde_json::json;

use crate::volumes::{APP, exec, start, volume};

const WRITERS: &str = include_str!("writers.py");
const PYTHON: &str = "/usr/bin/python3";
/// Prints what PostgreSQL has committed, in the form of the other writers.
const WATCH: &str = "SELECT ceil(extract(epoch FROM clock_timestamp()) * 1000) || ' ' || sum(transfers) FROM clients \\watch 0.01";

fn variable(name: &str, default: u32) -> anyhow::Result<u32> {
    Ok(std::env::var(name).map_or(Ok(default), |text| text.parse())?)
}

/// Copies a mirror that is newer than `after`, while its agent is stopped between two updates. Returns the time that the cluster shows.
fn copy_mirror(cluster: &mut SeparateMachines, after: Timestamp, to: &Path) -> anyhow::Result<Timestamp> {
    wait_until("the next snapshot", || {
        let mirror = volume(cluster)?["mirror"].clone();
        ensure!(mirror["takenAt"].is_string(), "{mirror}");
        let taken_at: Timestamp = serde_json::from_value(mirror["takenAt"].clone())?;
        ensure!(taken_at > after, "{mirror}");
        let volumes = cluster.machines[1].disk.join("agent/volumes");
        let name = Path::new(mirror["directory"].as_str().context("no directory")?)
            .file_name()
            .context("no name")?;
        let agent = cluster.machines[1].agent.as_mut().context("no agent")?;
        super::suspend(agent)?;
        let script = "! ls -d *.journal && cp -aT \"$0\"/data \"$1\"";
        let copied =
            output_of(Command::new("sh").args(["-c", script]).arg(name).arg(to).current_dir(volumes));
        agent.signal(Signal::CONT.as_raw());
        copied.map(|_| taken_at)
    })
}

/// Recovers a writer's data, checks it, and returns the number of its commits.
fn recover(writer: &str, data: &Path) -> anyhow::Result<u64> {
    if writer != "postgres" {
        return Ok(output_of(Command::new(PYTHON).args(["-c", WRITERS, "check", writer]).arg(data))?
            .trim()
            .parse()?);
    }
    let script = "rm pg/postmaster.pid && echo \"$0\" | setpriv --reuid=nobody \"$1\"/postgres --single -F -D pg postgres 2>&1";
    let said = output_of(
        Command::new("sh").args(["-c", script, bank::AUDIT]).arg(bank::programs()?).current_dir(data),
    )?;
    let result = said.split_once("audit = \"").and_then(|(_, rest)| rest.split('"').next());
    bank::check_audit(result.with_context(|| said.clone())?)
}

#[test]
fn every_snapshot_under_load_recovers_with_all_commits_before_its_time() -> anyhow::Result<()> {
    let programs = bank::programs()?;
    if !Path::new(PYTHON).exists() {
        packages::install(&["python3"])?;
    }
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.master_args.clear();
        let hosts = cluster.machines[0].ip.to_string();
        let bank = Bank { hosts, port: 5432, megabytes: variable("SNAPSHOT_MEGABYTES", 30)? };
        let mut app = bank.app(APP)?;
        app["env"] = json!({"WRITERS": WRITERS, "WATCH": WATCH});
        app["cmd"] = json!(format!(
            "for writer in sqlite mmap; do {PYTHON} -c \"$WRITERS\" write $writer data > $writer.log & done; \
             while sleep 1; do printenv WATCH | {}/psql -XAt -h {} -U postgres >> postgres.log; done & {}",
            programs.display(),
            bank.hosts,
            app["cmd"].as_str().context("no command")?
        ));
        start(&mut cluster, &app)?;
        bank.fill()?;
        // Many snapshots then fall into a checkpoint, and recoveries are short.
        bank.sql("ALTER SYSTEM SET max_wal_size = '64MB'")?;
        bank.sql("SELECT pg_reload_conf()")?;
        let mut load = Daemon::start(bank.load(scratch)?.arg("--rate=500"), &scratch.join("load.log"))?;
        wait_until("commits", || {
            exec(&cluster, "grep -q ' [1-9]' postgres.log && test -s sqlite.log -a -s mmap.log")
        })?;
        let task = volume(&cluster)?["taskId"].clone();
        cluster.run(&["volumes", "mirror", APP, "--to", "m2", "--every", "1s", "--max-pause", "30s"])?;

        let mut taken_at = Timestamp::default();
        let mut history = Vec::new();
        for number in 0..variable("SNAPSHOT_COUNT", 100)? {
            let copy = tempfile::tempdir_in("/tmp")?;
            fs::set_permissions(copy.path(), fs::Permissions::from_mode(0o755))?;
            let data = copy.path().join("data");
            taken_at = copy_mirror(&mut cluster, taken_at, &data)?;
            let millis = taken_at.millis_since(Timestamp::default());
            let mut commits = Vec::new();
            for writer in ["postgres", "sqlite", "mmap"] {
                let last = format!(
                    "awk 'NF == 2 && $1 <= {millis} {{ last = $2 }} END {{ print last }}' {writer}.log"
                );
                let acknowledged: u64 = exec(&cluster, &last)?.trim().parse()?;
                let recovered =
                    recover(writer, &data).with_context(|| format!("{writer} in snapshot {number}"))?;
                assert!(
                    recovered >= acknowledged,
                    "{writer} has {recovered} of {acknowledged} commits in snapshot {number}"
                );
                commits.push(acknowledged);
            }
            history.push(commits);
        }
        let [first, .., last] = &history[..] else { anyhow::bail!("it takes two snapshots") };
        println!("{} snapshots, from {first:?} to {last:?} commits", history.len());
        assert!(first.iter().zip(last).all(|(first, last)| first < last), "a writer has stopped");
        assert_eq!(volume(&cluster)?["taskId"], task);
        load.check()
    })
}
