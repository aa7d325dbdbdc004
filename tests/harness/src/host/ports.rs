//! Ports that no other test has, not even one in another run of the tests.
//!
//! Finding a port free is not enough: another test may find the same one before the server listens, or while a test has killed its
//! server. So ports are [claimed](Claim) first, in blocks.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;

use anyhow::bail;
use parking_lot::Mutex;
use tokio::net::TcpSocket;

use super::claim::Claim;

/// Ports for the servers of tests, and for the tasks of their clusters. They are below the ranges from which the system and
/// agents assign ports. The examples name ports from 18,001.
const SERVER_PORTS: Range<u16> = 20_000..30_000;
const TASK_PORTS: Range<u16> = 10_000..18_000;
/// Number of ports that one claim covers.
const BLOCK: u16 = 20;

/// Consecutive ports that are the holder's until this is dropped. They are shown as `--ports` takes them.
#[derive(Debug)]
pub struct ClaimedPorts {
    ports: Range<u16>,
    _blocks: Vec<Claim>,
}

impl ClaimedPorts {
    /// Claims ports for the tasks of a cluster.
    pub fn for_tasks(count: u16) -> anyhow::Result<Self> {
        Self::among(TASK_PORTS, count)
    }

    /// Returns the lowest port.
    pub fn first(&self) -> u16 {
        self.ports.start
    }

    /// The search begins at a random block, because the processes of a test that has just ended may still have its ports.
    fn among(all: Range<u16>, count: u16) -> anyhow::Result<Self> {
        let mut starts = Vec::from_iter((all.start..=all.end - count).step_by(BLOCK.into()));
        let skipped = fastrand::usize(..starts.len());
        starts.rotate_left(skipped);
        for start in starts {
            if let Some(claimed) = Self::try_claim(start..start + count)? {
                return Ok(claimed);
            }
        }
        bail!("other tests leave no {count} ports in {all:?}")
    }

    fn try_claim(ports: Range<u16>) -> anyhow::Result<Option<Self>> {
        let mut blocks = Vec::new();
        for block in ports.clone().step_by(BLOCK.into()) {
            let Some(claim) = Claim::try_new(&format!("ports-{block}"))? else { return Ok(None) };
            blocks.push(claim);
        }
        Ok(Some(Self { ports, _blocks: blocks }))
    }
}

impl fmt::Display for ClaimedPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ports.start, self.ports.end - 1)
    }
}

/// The ports for servers that this process has claimed. It keeps them until it ends.
struct ServerPorts {
    blocks: Vec<ClaimedPorts>,
    /// Those of the last block that were not handed out.
    unused: Range<u16>,
}

/// Returns a loopback address that is free for TCP and UDP, a different one at each call. No other test gets it while this
/// process runs, so it is still free when it is used.
pub fn free_address() -> anyhow::Result<SocketAddr> {
    static OWN: Mutex<ServerPorts> = Mutex::new(ServerPorts { blocks: Vec::new(), unused: 0..0 });
    let mut own = OWN.lock();
    loop {
        let Some(port) = own.unused.next() else {
            let block = ClaimedPorts::among(SERVER_PORTS, BLOCK)?;
            own.unused = block.ports.clone();
            own.blocks.push(block);
            continue;
        };
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if is_free(&address) {
            return Ok(address);
        }
    }
}

/// Returns the loopback address with this port if it is free, otherwise one with another port.
pub fn preferred_address(port: u16) -> anyhow::Result<SocketAddr> {
    let wanted = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    if port != 0 && is_free(&wanted) { Ok(wanted) } else { free_address() }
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

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};
    use std::process::Command;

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
    fn claimed_ports_never_overlap_and_run_out() {
        // No other test claims these, but another run of this test does.
        let _turn = Claim::wait_for("test of ports").unwrap();
        let all = 9_000..9_100;
        let mut claimed = vec![ClaimedPorts::among(all.clone(), 40).unwrap()];
        for _ in 0..3 {
            claimed.push(ClaimedPorts::among(all.clone(), 20).unwrap());
        }

        let mut ports = Vec::from_iter(claimed.iter().flat_map(|one| one.ports.clone()));
        ports.sort_unstable();
        assert_eq!(ports, Vec::from_iter(all.clone()));
        assert!(ClaimedPorts::among(all, 20).is_err());
    }
}
