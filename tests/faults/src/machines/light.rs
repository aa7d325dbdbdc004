//! Machines that are only namespaces, and run the host's programs. They start at once, and a test controls each of their processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::bail;
use harness::{Daemon, stop};

use super::network::{BridgeNetwork, NetworkNode};
use super::task_processes::processes_in_namespace;

/// Makes the mounts of a machine, and keeps its namespace. The arguments are its disk, where that appears, and what is hidden.
const MOUNTS: &str = r#"mount -t tmpfs -o mode=755 machine /run && mkdir "$1" && mount --bind "$0" "$1" &&
    mount -t tmpfs machine "$2" && mount --make-rshared / && touch "$1/is-mounted" && exec sleep infinity"#;

/// A node of a [`BridgeNetwork`], which sees the host's files until it gets a disk.
pub struct LightMachine {
    network: PathBuf,
    /// Keeps its mounts.
    holder: Option<Daemon>,
}

impl LightMachine {
    /// Where a machine has its disk.
    pub const DISK: &str = "/run/disk";

    /// Returns the machine on a node.
    pub fn new(network: &BridgeNetwork, node: NetworkNode) -> Self {
        Self { network: Path::new("/run/netns").join(network.name(node)), holder: None }
    }

    /// Gives it a `/run` of its own and the directory `disk`, and hides the directory with the disks of the others.
    pub fn with_disk(mut self, disk: &Path, hidden: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(disk)?;
        let mut command = self.command("unshare");
        command
            .args(["--mount", "--propagation", "private", "sh", "-c", MOUNTS])
            .arg(disk)
            .arg(Self::DISK)
            .arg(hidden);
        let holder = self.holder.insert(Daemon::start(&mut command, &disk.with_extension("log"))?);
        holder.wait_until("the mounts of a machine", || Ok(fs::metadata(disk.join("is-mounted"))?))?;
        Ok(self)
    }

    /// Returns a command that runs a program on it.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new("nsenter");
        match &self.holder {
            Some(holder) => command
                .args(["--target", &holder.pid().to_string(), "--net", "--mount"])
                .env_remove("DOCKER_HOST"),
            None => command.arg(format!("--net={}", self.network.display())),
        };
        command.arg("--").arg(program.as_ref());
        command
    }

    /// Returns its root directory, as the test sees it.
    pub fn root(&self) -> PathBuf {
        self.holder.as_ref().map_or("/".into(), |holder| format!("/proc/{}/root", holder.pid()).into())
    }

    /// Kills all its processes. They may start others meanwhile, so that is repeated.
    pub fn power_off(&self) -> anyhow::Result<()> {
        // Not `wait_until`, which gives up after Ctrl-C.
        let began = std::time::Instant::now();
        while began.elapsed() < harness::WAIT_TIMEOUT {
            let left = processes_in_namespace(&self.network)?;
            if left.is_empty() {
                return Ok(());
            }
            left.into_iter().for_each(|pid| stop::send_signal(pid, libc::SIGKILL));
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        bail!("{}: some processes survive SIGKILL", self.network.display())
    }
}
