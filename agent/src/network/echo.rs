//! Tests the tunnels to other machines with ICMP echo requests, which common firewalls let in.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType, ipproto};
use spec::network::Reachability;
use transfer::{TransferBody, TransferResult};

use super::links;

/// WireGuard repeats a handshake after 5 s, and begins a new one when a peer has not answered for 15 s.
const PATIENCE: Duration = Duration::from_secs(7);
const RESEND_AFTER: Duration = Duration::from_millis(500);
/// The IPv4 header without options, and that of an echo.
const HEADERS_BYTES: usize = 20 + 8;

/// Answers [`AgentCall::ProbeNetwork`](transfer::AgentCall::ProbeNetwork).
pub(crate) async fn probe(machines: Vec<Ipv4Addr>) -> TransferResult {
    let probing = tokio::task::spawn_blocking(move || reachability(&machines));
    Ok(TransferBody::json(&probing.await.map_err(io::Error::other)??))
}

fn reachability(machines: &[Ipv4Addr]) -> io::Result<Vec<Reachability>> {
    let socket =
        net::socket_with(AddressFamily::INET, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::ICMP))?;
    // Its methods are those of any socket for datagrams.
    let socket = UdpSocket::from(socket);
    socket.set_read_timeout(Some(RESEND_AFTER / 10))?;
    let (id, sizes) = (fastrand::u16(..), [HEADERS_BYTES, links::bridge_mtu()?]);
    let mut open: BTreeSet<_> =
        machines.iter().flat_map(|machine| sizes.map(|size| (*machine, size))).collect();
    let (begun, mut buffer) = (Instant::now(), vec![0; 1 << 16]);
    while !open.is_empty() && begun.elapsed() < PATIENCE {
        for (machine, size) in &open {
            let _counts_as_lost = socket.send_to(&echo_request(id, size - HEADERS_BYTES), (*machine, 0));
        }
        let sent = Instant::now();
        while !open.is_empty() && sent.elapsed() < RESEND_AFTER {
            // A reply has the type 0 and the id of its request.
            if let Ok(size @ HEADERS_BYTES..) = socket.recv(&mut buffer)
                && (buffer[20], &buffer[24..26]) == (0, &id.to_be_bytes())
            {
                open.remove(&(Ipv4Addr::new(buffer[12], buffer[13], buffer[14], buffer[15]), size));
            }
        }
    }
    let of_machine = |machine: &Ipv4Addr| match sizes.map(|size| open.contains(&(*machine, size))) {
        [_, false] => Reachability::Reached,
        [false, true] => Reachability::OnlySmallPackets,
        [true, true] => Reachability::Unreached,
    };
    Ok(machines.iter().map(of_machine).collect())
}

/// The data are zeros, so only the type and the id count for the checksum (RFC 792).
fn echo_request(id: u16, data_bytes: usize) -> Vec<u8> {
    let (sum, carry) = id.overflowing_add(8 << 8);
    let checksum = !(sum + u16::from(carry));
    [&[8, 0][..], &checksum.to_be_bytes(), &id.to_be_bytes(), &[0, 0], &vec![0; data_bytes]].concat()
}
