//! Deploys `compose.yaml`, a web application with PostgreSQL, and is its client from outside the machine.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use harness::VirtualMachine;
use harness::cargo::output_of;

use super::copy_fixture;

pub(super) const HTTPS_PORT: u16 = 443;
const WRITE_INTERVAL: Duration = Duration::from_millis(250);

/// Writes notes over HTTPS, and remembers those that were committed.
pub(super) struct NotesClient {
    ingress: SocketAddr,
    ca: PathBuf,
    sent: usize,
    committed: Vec<String>,
}

impl NotesClient {
    /// Starts the application, and stores a first note.
    pub(super) fn deploy(machine: &VirtualMachine, scratch: &Path) -> anyhow::Result<Self> {
        copy_fixture(machine, "compose.yaml")?;
        copy_fixture(machine, "notes.sh")?;
        machine.run(
            "chmod 755 notes.sh
             docker import -c 'ENV PATH=/usr/lib/postgresql/15/bin:/bin PGDATA=/data' -c 'USER postgres' image.tar notes
             clusterctl compose up",
        )?;
        let ca = scratch.join("ca.pem");
        fs::write(
            &ca,
            VirtualMachine::wait_until("the CA", || machine.run("clusterctl routes --local-ca"))?,
        )?;
        let mut client = Self { ingress: machine.address(HTTPS_PORT)?, ca, sent: 0, committed: Vec::new() };
        client.check()?;
        Ok(client)
    }

    /// Waits until a note can be stored, and checks that no committed one is lost.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        VirtualMachine::wait_until("the route and the database", || self.write())?;
        let stored = self.get("/")?;
        let is_lost = |note: &&String| !stored.lines().any(|line| line == *note);
        let lost: Vec<_> = self.committed.iter().filter(is_lost).collect();
        ensure!(lost.is_empty(), "of {} notes, these are lost: {lost:?}", self.committed.len());
        Ok(())
    }

    /// Keeps writing notes while `work` runs. Returns the errors of the requests that failed.
    pub(super) fn write_during(
        &mut self,
        work: impl FnOnce() -> anyhow::Result<()> + Send,
    ) -> anyhow::Result<Vec<String>> {
        std::thread::scope(|scope| {
            let worker = scope.spawn(work);
            let mut failures = Vec::new();
            while !worker.is_finished() {
                failures.extend(self.write().err().map(|error| error.to_string()));
                std::thread::sleep(WRITE_INTERVAL);
            }
            worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map(|()| failures)
        })
    }

    fn write(&mut self) -> anyhow::Result<()> {
        self.sent += 1;
        let note = format!("note-{}", self.sent);
        let answer = self.get(&format!("/?{note}"))?;
        ensure!(answer.trim() == note, "the answer to {note} is {answer}");
        self.committed.push(note);
        Ok(())
    }

    fn get(&self, path: &str) -> anyhow::Result<String> {
        let mut curl = Command::new("curl");
        curl.args(["--fail-with-body", "-sS", "--noproxy", "*", "--max-time", "120", "--cacert"])
            .arg(&self.ca);
        curl.arg("--connect-to").arg(format!("::{}", self.ingress));
        output_of(curl.arg(format!("https://notes.internal{path}")))
    }
}
