//! A Docker Swarm to compare with.

use std::process::{Command, Stdio};

use anyhow::Context;
use harness::cargo::run_command;
use harness::{docker, http};

/// A Docker Swarm with one node. Dropping it leaves the swarm if this benchmark created it; an existing swarm
/// stays.
pub(crate) struct Swarm {
    made: bool,
}

impl Swarm {
    /// Uses the swarm of the engine, or creates one on loopback.
    pub(crate) fn start() -> anyhow::Result<Self> {
        let info = http::unix(&docker::socket(), "GET", "/info", "text/plain", &[])?.json();
        if info["Swarm"]["LocalNodeState"] == "active" {
            return Ok(Self { made: false });
        }
        let init = ["swarm", "init", "--advertise-addr", "127.0.0.1", "--listen-addr", "127.0.0.1:0"];
        run_command(Command::new("docker").args(init).stdout(Stdio::null()))
            .context("cannot create a Docker Swarm")?;
        Ok(Self { made: true })
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        if self.made {
            let _ =
                run_command(Command::new("docker").args(["swarm", "leave", "--force"]).stdout(Stdio::null()));
        }
    }
}
