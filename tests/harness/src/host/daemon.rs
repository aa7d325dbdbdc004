//! Child processes with a log, and the command lines of masters and agents.

use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::{WAIT_TIMEOUT, free_address, stop, wait_until};

/// Lines at the end of a log that explain a failure.
const LAST_LINES: usize = 20;

/// A program that was started. It is killed when dropped.
#[derive(Debug)]
pub struct Daemon {
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts a program whose output is appended to the file `log`.
    pub fn start(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        let file = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let child = command.spawn().with_context(|| format!("cannot run {:?}", command.get_program()))?;
        Ok(Self { child, log: log.to_owned() })
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status if the program has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Fails with the end of the log if the program has ended.
    pub fn check(&mut self) -> anyhow::Result<()> {
        match self.ended() {
            None => Ok(()),
            Some(status) => bail!("the program ended ({status}):\n{}", self.last_lines()),
        }
    }

    /// Calls `attempt` until it succeeds and returns its result. Fails at once if the program ends.
    pub fn wait_until<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let found = wait_until(what, || match self.check() {
            Ok(()) => attempt().map(Ok),
            Err(ended) => Ok(Err(ended)),
        });
        found.with_context(|| self.last_lines())?
    }

    /// Sends a signal to the program, unless it has ended.
    pub fn signal(&mut self, signal: libc::c_int) {
        if self.ended().is_none() {
            stop::send_signal(self.pid(), signal);
        }
    }

    /// Sends SIGTERM and waits until the program has ended.
    pub fn stop(&mut self) -> anyhow::Result<ExitStatus> {
        self.signal(libc::SIGTERM);
        self.wait()
    }

    /// Waits until the program has ended.
    pub fn wait(&mut self) -> anyhow::Result<ExitStatus> {
        // Not `wait_until`, which gives up after Ctrl-C: that is when programs are stopped and waited for.
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.ended().is_none() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(50));
        }
        self.ended().with_context(|| format!("the program does not end:\n{}", self.last_lines()))
    }

    /// Kills the program, also if it is stopped (SIGSTOP).
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Returns the last lines of the log.
    pub fn last_lines(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// The addresses on which a master listens.
#[derive(Clone, Copy, Debug)]
pub struct MasterAddresses {
    /// Address of the REST API.
    pub http: SocketAddr,
    /// Address for agents and other masters.
    pub rpc: SocketAddr,
    /// Address of the DNS server.
    pub dns: SocketAddr,
}

impl MasterAddresses {
    /// Returns free addresses.
    pub fn free() -> anyhow::Result<Self> {
        Ok(Self { http: free_address()?, rpc: free_address()?, dns: free_address()? })
    }
}

/// Adds the arguments of a master to `program`, which is `clusterctl` or a program that runs it. If the data
/// directory is empty, the caller also adds `--bootstrap` or `--join`.
pub fn add_master_args<'c>(
    program: &'c mut Command,
    name: &str,
    dir: &Path,
    at: &MasterAddresses,
) -> &'c mut Command {
    program.args(["master", "--name", name, "--data-dir"]).arg(dir);
    for (option, address) in [("--http", at.http), ("--rpc", at.rpc), ("--dns", at.dns)] {
        program.args([option, &address.to_string()]);
    }
    program
}

/// Adds the arguments of an agent at `ip` to `program`, which is `clusterctl` or a program that runs it.
/// `masters` are the `--rpc` addresses of the masters.
pub fn add_agent_args<'c>(
    program: &'c mut Command,
    runtime: &str,
    dir: &Path,
    ip: IpAddr,
    masters: &[SocketAddr],
) -> &'c mut Command {
    program.args([
        "agent",
        "--runtime",
        runtime,
        "--ip",
        &ip.to_string(),
        "--masters",
        &join_addresses(masters),
    ]);
    program.arg("--data-dir").arg(dir)
}

/// Returns addresses as a comma-separated list for an option.
pub fn join_addresses(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}
