//! A PostgreSQL database whose transfers keep a constant total, so that a torn copy shows.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::cargo::output_of;
use crate::{packages, wait_until};

/// Gives the sum of all accounts, which must be 0, and the number of transfers.
pub const AUDIT: &str = "SELECT (SELECT sum(abalance) FROM pgbench_accounts) || ' ' || (SELECT sum(transfers) FROM clients) AS audit";
/// A script of pgbench. Accounts are locked in ascending order, which rules out deadlocks.
const TRANSFER: &str = "\\set from random(1, 50000 * :scale)
\\set to random(50000 * :scale + 1, 100000 * :scale)
\\set amount random(-1000, 1000)
BEGIN;
UPDATE pgbench_accounts SET abalance = abalance - :amount WHERE aid = :from;
UPDATE pgbench_accounts SET abalance = abalance + :amount WHERE aid = :to;
UPDATE clients SET transfers = transfers + 1 WHERE id = :client_id;
END;
";
/// What one unit of pgbench's scale takes.
const SCALE_MEGABYTES: u32 = 15;

/// Returns the directory with the programs of Debian's PostgreSQL, which is installed if it is missing.
pub fn programs() -> anyhow::Result<PathBuf> {
    let find = || {
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        versions.map(|version| version.path().join("bin")).find(|programs| programs.join("initdb").exists())
    };
    if find().is_none() {
        packages::install(&["postgresql"])?;
    }
    find().context("PostgreSQL is not installed")
}

/// Returns the number of transfers in the result of [`AUDIT`], if the total is right.
pub fn check_audit(result: &str) -> anyhow::Result<u64> {
    let (total, transfers) = result.trim().split_once(' ').with_context(|| format!("no audit: {result}"))?;
    ensure!(total == "0", "the accounts sum to {total}");
    Ok(transfers.parse()?)
}

/// The client of such a database.
pub struct Bank {
    /// The addresses, separated by commas, of which one has the database.
    pub hosts: String,
    /// Its port.
    pub port: u16,
    /// The size of its tables.
    pub megabytes: u32,
}

impl Bank {
    /// Returns an app that runs the database in `data/pg`, as the user `nobody`.
    pub fn app(&self, id: &str) -> anyhow::Result<Value> {
        // SIGINT is PostgreSQL's fast shutdown. The machines of a test share their process ids, so an old lock may look alive.
        let cmd = format!(
            "PATH={}:$PATH; [ -d data/pg ] || {{ initdb -D data/pg -U postgres -A trust --no-locale --no-sync && \
             echo 'host all all all trust' >> data/pg/pg_hba.conf; }}; rm -f data/pg/postmaster.pid; \
             postgres -D data/pg -h '{}' -p {} -k '' & trap 'kill -INT $!' TERM; wait; wait",
            programs()?.display(),
            self.hosts,
            self.port
        );
        let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
        Ok(
            json!({"id": id, "cmd": cmd, "cpus": 2, "mem": 4096, "user": "nobody", "container": {"type": "MESOS", "volumes": [volume]}}),
        )
    }

    fn client(&self, program: &str) -> anyhow::Result<Command> {
        let mut command = Command::new(programs()?.join(program));
        command.env("PGHOST", &self.hosts).env("PGPORT", self.port.to_string());
        command.env("PGUSER", "postgres").env("PGCONNECT_TIMEOUT", "5");
        Ok(command)
    }

    fn pgbench(&self) -> anyhow::Result<Command> {
        let mut command = self.client("pgbench")?;
        command.arg(format!("--scale={}", self.megabytes.div_ceil(SCALE_MEGABYTES)));
        Ok(command)
    }

    /// Runs a statement, and returns its rows.
    pub fn sql(&self, statement: &str) -> anyhow::Result<String> {
        output_of(self.client("psql")?.args(["-XAtc", statement]))
    }

    /// Waits for the database, and creates the accounts.
    pub fn fill(&self) -> anyhow::Result<()> {
        wait_until("the database", || self.sql("SELECT 1"))?;
        output_of(self.pgbench()?.args(["--initialize", "--quiet"]))?;
        self.sql("CREATE TABLE clients AS SELECT id, 0 AS transfers FROM generate_series(0, 1) id")?;
        self.sql("CHECKPOINT").map(drop)
    }

    /// Returns a command with two clients that make transfers until it is ended. Its script is written to `scratch`.
    pub fn load(&self, scratch: &Path) -> anyhow::Result<Command> {
        let script = scratch.join("transfer.sql");
        std::fs::write(&script, TRANSFER)?;
        let mut command = self.pgbench()?;
        command.args(["--no-vacuum", "--client=2", "--time=7200", "--file"]).arg(script);
        Ok(command)
    }

    /// Returns the number of committed transfers.
    pub fn transfers(&self) -> anyhow::Result<u64> {
        Ok(self.sql("SELECT sum(transfers) FROM clients")?.trim().parse()?)
    }

    /// The same, if the total is right.
    pub fn verify(&self) -> anyhow::Result<u64> {
        check_audit(&self.sql(AUDIT)?)
    }
}
