//! Tests the tunnels to other machines, and the way to their containers, with ICMP echo requests, which common firewalls let in.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType, ipproto};
use spec::wire::network::{Ipv4Net, NetworkTable, Reachability, SUBNET_PREFIX};
use transfer::{TransferBody, TransferResult};

use super::{links, on_own_thread, saved_table};

/// WireGuard repeats a handshake after 5 s, and begins a new one when a peer has not answered for 15 s.
const PATIENCE: Duration = Duration::from_secs(7);
const RESEND_AFTER: Duration = Duration::from_millis(500);
/// The IPv4 header without options, and that of an echo.
const HEADERS_BYTES: usize = 20 + 8;
/// Containers of a machine that are asked. One answer is enough, since a container may end, or have a firewall of its own.
const CONTAINERS_ASKED: usize = 3;

/// Answers [`AgentCall::ProbeNetwork`](transfer::AgentCall::ProbeNetwork).
pub(crate) async fn probe(machines: Vec<Ipv4Addr>, data_dir: PathBuf) -> TransferResult {
    let results = on_own_thread(move || reachability(&machines, || saved_table(&data_dir))).await?;
    Ok(TransferBody::json(&results))
}

/// Tests the machines with these addresses. `table` returns the latest one, in which containers come and go meanwhile.
pub(super) fn reachability(
    machines: &[Ipv4Addr],
    table: impl Fn() -> Option<NetworkTable>,
) -> io::Result<Vec<Reachability>> {
    let (mut socket, sizes) = (EchoSocket::open()?, [HEADERS_BYTES, links::bridge_mtu()?]);
    let mut open: BTreeSet<_> =
        machines.iter().flat_map(|machine| sizes.map(|size| (*machine, size))).collect();
    let before = table();
    let asked = |machine: &Ipv4Addr| containers_beside(*machine, before.as_ref()).take(CONTAINERS_ASKED);
    open.extend(machines.iter().flat_map(asked).map(|container| (container, HEADERS_BYTES)));
    let begun = Instant::now();
    while !open.is_empty() && begun.elapsed() < PATIENCE {
        open.iter().for_each(|(machine, size)| socket.ask(*machine, *size));
        let sent = Instant::now();
        while !open.is_empty() && sent.elapsed() < RESEND_AFTER {
            if let Some((sender, size)) = socket.next_reply()
                && open.remove(&(sender, size))
                && !machines.contains(&sender)
            {
                asked(&sender).for_each(|container| _ = open.remove(&(container, size)));
            }
        }
    }
    let after = table();
    let has_silent_container = |machine| {
        containers_beside(machine, after.as_ref()).any(|container| open.contains(&(container, HEADERS_BYTES)))
    };
    let of_machine = |machine: &Ipv4Addr| match sizes.map(|size| open.contains(&(*machine, size))) {
        [_, false] if has_silent_container(*machine) => Reachability::NoContainer,
        [_, false] => Reachability::Reached,
        [false, true] => Reachability::OnlySmallPackets,
        [true, true] => Reachability::Unreached,
    };
    Ok(machines.iter().map(of_machine).collect())
}

/// Asks each machine once, and returns those that have not answered in time.
pub(super) fn unanswered(
    mut machines: BTreeSet<Ipv4Addr>,
    patience: Duration,
) -> io::Result<BTreeSet<Ipv4Addr>> {
    let mut socket = EchoSocket::open()?;
    machines.iter().for_each(|machine| socket.ask(*machine, HEADERS_BYTES));
    let sent = Instant::now();
    while !machines.is_empty() && sent.elapsed() < patience {
        if let Some((sender, _)) = socket.next_reply() {
            machines.remove(&sender);
        }
    }
    Ok(machines)
}

struct EchoSocket {
    /// A raw one. Its methods are those of any socket for datagrams.
    socket: UdpSocket,
    id: u16,
    buffer: Vec<u8>,
}

impl EchoSocket {
    fn open() -> io::Result<Self> {
        let socket = net::socket_with(
            AddressFamily::INET,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(ipproto::ICMP),
        )?;
        // The default has no room for the replies of hundreds of machines.
        let _needs_privileges = net::sockopt::set_socket_recv_buffer_size_force(&socket, 1 << 20);
        let socket = UdpSocket::from(socket);
        socket.set_read_timeout(Some(RESEND_AFTER / 10))?;
        Ok(Self { socket, id: fastrand::u16(..), buffer: vec![0; 1 << 16] })
    }

    fn ask(&self, address: Ipv4Addr, size: usize) {
        let _counts_as_lost = self.socket.send_to(&echo_request(self.id, size - HEADERS_BYTES), (address, 0));
    }

    /// Returns the sender and the size of the next packet, if it is a reply: that has the type 0, and the id of its request.
    fn next_reply(&mut self) -> Option<(Ipv4Addr, usize)> {
        let (size, packet) = (self.socket.recv(&mut self.buffer).ok()?, &self.buffer);
        let is_reply = size >= HEADERS_BYTES && (packet[20], &packet[24..26]) == (0, &self.id.to_be_bytes());
        is_reply.then(|| (Ipv4Addr::new(packet[12], packet[13], packet[14], packet[15]), size))
    }
}

/// Returns the containers in the subnet of an address.
fn containers_beside(address: Ipv4Addr, table: Option<&NetworkTable>) -> impl Iterator<Item = Ipv4Addr> {
    let subnet = Ipv4Net::new_assert(address, SUBNET_PREFIX);
    let containers = table
        .into_iter()
        .flat_map(move |table| table.containers.range(subnet.network()..=subnet.broadcast()));
    containers.map(|(address, _)| *address)
}

/// The data are zeros, so only the type and the id count for the checksum (RFC 792).
fn echo_request(id: u16, data_bytes: usize) -> Vec<u8> {
    let (sum, carry) = id.overflowing_add(8 << 8);
    let checksum = !(sum + u16::from(carry));
    [&[8, 0][..], &checksum.to_be_bytes(), &id.to_be_bytes(), &[0, 0], &vec![0; data_bytes]].concat()
}
