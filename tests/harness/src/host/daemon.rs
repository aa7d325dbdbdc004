//! Child processes with a log, and the command lines and ports of masters and agents.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tokio::net::TcpSocket;

use crate::{WAIT_TIMEOUT, stop, wait_until};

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

/// Ports for the servers of tests, and for the tasks of their clusters. They are below the ranges from which the system and
/// agents assign ports.
const SERVER_PORTS: Range<u16> = 20_000..30_000;
pub(crate) const CLUSTER_PORTS: Range<u16> = 10_000..20_000;
/// Number of ports of each kind that a test has for itself, while up to 20 run at a time.
const PORTS_OF_TEST: u16 = 500;

/// Returns a loopback address that is free for TCP and UDP, a different one at each call. No test that runs at the
/// same time gets it, so it is still free when it is used.
pub fn free_address() -> anyhow::Result<SocketAddr> {
    static NEXT: LazyLock<AtomicU16> = LazyLock::new(|| AtomicU16::new(fastrand::u16(..)));
    let ports = own_ports(SERVER_PORTS);
    let count = ports.len() as u16;
    let addresses = (0..count).map(|_| ports.start + NEXT.fetch_add(1, Ordering::Relaxed) % count);
    let addresses = addresses.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    addresses.into_iter().find(is_free).with_context(|| format!("no free port in {ports:?}"))
}

/// Returns those of `all` ports that no other test has while this one runs.
pub(crate) fn own_ports(all: Range<u16>) -> Range<u16> {
    ports_of_slot(all, std::env::var("NEXTEST_TEST_GLOBAL_SLOT").ok().and_then(|slot| slot.parse().ok()))
}

/// Returns the ports of a test with this slot: cargo-nextest gives each test that runs a number of its own, from 0.
fn ports_of_slot(all: Range<u16>, slot: Option<u16>) -> Range<u16> {
    let Some(slot) = slot else { return all };
    let start = all.start + slot % (all.len() as u16 / PORTS_OF_TEST) * PORTS_OF_TEST;
    start..start + PORTS_OF_TEST
}

/// Returns whether an IPv4 address is free for TCP and UDP.
///
/// No socket of this check may keep a server from the port: a child that another thread starts at that moment has a copy of
/// the socket until it runs its program. So the TCP socket does not listen, and UDP is looked up in the kernel's list.
pub(crate) fn is_free(address: &SocketAddr) -> bool {
    let bind_tcp = || {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(*address)
    };
    bind_tcp().is_ok() && !has_udp_socket(address.port())
}

/// Returns whether a UDP socket has this port, at any address.
fn has_udp_socket(port: u16) -> bool {
    let end = format!(":{port:04X}");
    ["udp", "udp6"].iter().any(|file| {
        let list = std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
        list.lines().filter_map(|line| line.split_whitespace().nth(1)).any(|local| local.ends_with(&end))
    })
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

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn a_port_with_a_server_is_not_free() {
        let [tcp, udp] = [free_address().unwrap(), free_address().unwrap()];
        let _servers = (TcpListener::bind(tcp).unwrap(), UdpSocket::bind(udp).unwrap());
        assert!(!is_free(&tcp) && !is_free(&udp));
    }

    #[test]
    fn a_port_stays_free_while_another_thread_starts_programs() {
        let address = free_address().unwrap();
        let starting = std::thread::spawn(|| {
            for _ in 0..200 {
                Command::new("true").status().unwrap();
            }
        });
        while !starting.is_finished() {
            assert!(is_free(&address));
        }
    }

    #[test]
    fn tests_that_run_at_the_same_time_get_different_ports() {
        for all in [SERVER_PORTS, CLUSTER_PORTS] {
            let ranges: Vec<_> = (0..20).map(|slot| ports_of_slot(all.clone(), Some(slot))).collect();
            assert!(ranges.windows(2).all(|pair| pair[0].end == pair[1].start), "{ranges:?}");
            assert_eq!((ranges[0].start, ranges[19].end), (all.start, all.end));
        }
    }
}
