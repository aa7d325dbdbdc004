//! Receives and sends datagrams, several with one system call (recvmmsg, sendmmsg), since system calls are
//! most of what a DNS answer costs.
//!
//! Threads wait for datagrams with `poll` and not in a runtime. The epoll file of tokio is told of every
//! datagram that has left, which costs time for each answer and wakes the thread for nothing after each batch.
//!
//! An answer leaves from the address that the client has asked. On a socket that listens on all addresses of
//! the machine (0.0.0.0), the kernel would take the address that is nearest to the client, and the client would ignore the
//! answer. So the kernel says for each datagram which address it was sent to (`IP_PKTINFO`), and the answer gives it back.

use std::io::{self, PipeReader};
use std::mem;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::{AsRawFd, RawFd};
use std::time::{Duration, Instant};

use libc::{c_int, cmsghdr, in_pktinfo, in6_pktinfo, iovec, mmsghdr, pollfd, sockaddr_storage};
use socket2::SockRef;

/// Maximum number of datagrams of one system call.
const BATCH: usize = 32;
/// If this many datagrams have come within twice the pause, which takes 20,000 a second, the thread pauses for a fuller batch.
const BUSY_BATCH: usize = 4;
const GATHER_PAUSE: Duration = Duration::from_micros(100);
/// A busy thread polls only before one of so many batches, to learn of its end.
const BATCHES_PER_POLL: u8 = 16;

/// Longest datagram that is received whole. Queries are much shorter, and of a longer one the rest is no
/// valid message.
const QUERY_BYTES_MAX: usize = 4096;

/// Bytes of datagrams that the kernel keeps for a socket, in each direction, while its thread does not run. The
/// system may allow less (`net.core.rmem_max`), but grants more than its default to sockets that ask.
const SOCKET_BYTES: usize = 1 << 20;

/// Size of a control message that names an address of this machine.
// SAFETY: the function only computes a size.
const CONTROL_BYTES: usize = unsafe { libc::CMSG_SPACE(size_of::<in6_pktinfo>() as u32) } as usize;

/// The client that has sent a datagram, and the address of this machine that it has asked.
#[derive(Clone, Copy)]
pub(crate) struct Peer {
    client: sockaddr_storage,
    client_bytes: u32,
    /// Empty on a socket that listens on a single address.
    asked: ControlMessage,
    asked_bytes: usize,
}

#[derive(Clone, Copy)]
#[repr(C, align(8))]
struct ControlMessage([u8; CONTROL_BYTES]);

impl Peer {
    fn empty() -> Self {
        // SAFETY: zeros are a valid address, of no family.
        let client = unsafe { mem::zeroed() };
        Self { client, client_bytes: 0, asked: ControlMessage([0; CONTROL_BYTES]), asked_bytes: 0 }
    }

    /// Returns the address of the client.
    pub(crate) fn ip(&self) -> IpAddr {
        let client = &raw const self.client;
        // SAFETY: the kernel has written an address of this family, and the storage is large enough for both.
        unsafe {
            match c_int::from(self.client.ss_family) {
                libc::AF_INET6 => (*client.cast::<libc::sockaddr_in6>()).sin6_addr.s6_addr.into(),
                _ => (*client.cast::<libc::sockaddr_in>()).sin_addr.s_addr.to_ne_bytes().into(),
            }
        }
    }

    /// Leaves the choice of the network interface to the routes, as for any other datagram.
    fn forget_interface(&mut self) {
        if self.asked_bytes == 0 {
            return;
        }
        let header = (&raw mut self.asked).cast::<cmsghdr>();
        // SAFETY: the kernel has written one message, of the type that `observe_asked_addresses` has asked
        // for.
        unsafe {
            let data = libc::CMSG_DATA(header);
            match (*header).cmsg_level {
                libc::IPPROTO_IP => (*data.cast::<in_pktinfo>()).ipi_ifindex = 0,
                _ => (*data.cast::<in6_pktinfo>()).ipi6_ifindex = 0,
            }
        }
    }
}

/// Prepares a socket for [`ReceivedDatagrams`].
pub(crate) fn prepare(socket: &UdpSocket) -> io::Result<()> {
    let options = SockRef::from(socket);
    options.set_recv_buffer_size(SOCKET_BYTES)?;
    options.set_send_buffer_size(SOCKET_BYTES)?;
    observe_asked_addresses(socket)
}

/// Makes the kernel say which address a datagram was sent to, if the socket listens on all.
fn observe_asked_addresses(socket: &UdpSocket) -> io::Result<()> {
    let address = socket.local_addr()?;
    if !address.ip().is_unspecified() {
        return Ok(());
    }
    let (level, option) = match address.is_ipv4() {
        true => (libc::IPPROTO_IP, libc::IP_PKTINFO),
        false => (libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO),
    };
    let is_on: c_int = 1;
    // SAFETY: the value is a number of this size.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            level,
            option,
            (&raw const is_on).cast(),
            size_of::<c_int>() as u32,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Waits for a datagram if the thread `is_idle`. Returns false once the other end of the pipe `end` is closed. After a signal there
/// may be no datagram.
pub(crate) fn wait(socket: &UdpSocket, end: &PipeReader, is_idle: bool) -> bool {
    let entry = |file: RawFd, events| pollfd { fd: file, events, revents: 0 };
    let mut files = [entry(socket.as_raw_fd(), libc::POLLIN), entry(end.as_raw_fd(), 0)];
    // SAFETY: the array has this many elements, and both files are open.
    unsafe { libc::poll(files.as_mut_ptr(), files.len() as libc::nfds_t, if is_idle { -1 } else { 0 }) };
    files[1].revents == 0
}

/// The datagrams that one system call has received.
pub(crate) struct ReceivedDatagrams {
    bytes: Vec<u8>,
    peers: Vec<Peer>,
    /// The size of each datagram.
    sizes: Vec<usize>,
    /// When the thread was last ready for datagrams.
    ready_at: Instant,
    unpolled: u8,
}

impl ReceivedDatagrams {
    pub(crate) fn new() -> Self {
        Self {
            bytes: vec![0; BATCH * QUERY_BYTES_MAX],
            peers: vec![Peer::empty(); BATCH],
            sizes: Vec::with_capacity(BATCH),
            ready_at: Instant::now(),
            unpolled: 0,
        }
    }

    /// Receives all datagrams that are there, up to [`BATCH`]. An error if there are none.
    pub(crate) fn receive(&mut self, socket: &UdpSocket) -> io::Result<()> {
        self.sizes.clear();
        let (bytes, peers) = (self.bytes.as_mut_ptr(), self.peers.as_mut_ptr());
        // SAFETY: zeros are valid for both types, and stand for "nothing".
        let (mut parts, mut headers): ([iovec; BATCH], [mmsghdr; BATCH]) = unsafe { mem::zeroed() };
        for (n, (part, message)) in parts.iter_mut().zip(&mut headers).enumerate() {
            // SAFETY: `bytes` has `BATCH` buffers, and `peers` as many elements.
            let (buffer, peer) = unsafe { (bytes.add(n * QUERY_BYTES_MAX), peers.add(n)) };
            *part = iovec { iov_base: buffer.cast(), iov_len: QUERY_BYTES_MAX };
            let header = &mut message.msg_hdr;
            header.msg_iov = part;
            header.msg_iovlen = 1;
            // SAFETY: the pointer is valid, see above.
            unsafe {
                header.msg_name = (&raw mut (*peer).client).cast();
                header.msg_control = (&raw mut (*peer).asked).cast();
            }
            header.msg_namelen = size_of::<sockaddr_storage>() as u32;
            header.msg_controllen = CONTROL_BYTES;
        }
        // SAFETY: each header has buffers of the given sizes, which outlive the call.
        let count = unsafe {
            let (file, none) = (socket.as_raw_fd(), std::ptr::null_mut());
            libc::recvmmsg(file, headers.as_mut_ptr(), BATCH as u32, libc::MSG_DONTWAIT, none)
        };
        let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
        for (message, peer) in headers[..count].iter().zip(&mut self.peers) {
            self.sizes.push(message.msg_len as usize);
            peer.client_bytes = message.msg_hdr.msg_namelen;
            peer.asked_bytes = message.msg_hdr.msg_controllen;
            peer.forget_interface();
        }
        Ok(())
    }

    /// Pauses under a high load, as a network card does with its interrupts: to wake for each query costs half as much as its answer.
    pub(crate) fn let_gather(&mut self) {
        if (BUSY_BATCH..BATCH).contains(&self.sizes.len()) && self.ready_at.elapsed() < 2 * GATHER_PAUSE {
            std::thread::sleep(GATHER_PAUSE);
        }
        self.ready_at = Instant::now();
    }

    /// Whether the next batch is received without a [`wait`].
    pub(crate) fn skips_wait(&mut self) -> bool {
        self.unpolled = (self.unpolled + 1) % BATCHES_PER_POLL;
        self.unpolled > 0 && self.sizes.len() >= BUSY_BATCH
    }

    /// Whether further datagrams may wait, since the last call has received as many as it could.
    pub(crate) fn is_full(&self) -> bool {
        self.sizes.len() == BATCH
    }

    /// Returns the datagrams with their clients.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &Peer)> {
        let packets =
            self.bytes.chunks(QUERY_BYTES_MAX).zip(&self.sizes).map(|(bytes, size)| &bytes[..*size]);
        packets.zip(&self.peers)
    }
}

/// Datagrams that are sent together.
#[derive(Default)]
pub(crate) struct OutgoingDatagrams {
    bytes: Vec<u8>,
    /// The clients, each with the end of its datagram in `bytes`.
    ends: Vec<(Peer, usize)>,
}

impl OutgoingDatagrams {
    /// Returns the buffer to which the next datagram is appended.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Addresses what was appended since the last call, and returns it.
    pub(crate) fn address_to(&mut self, peer: &Peer) -> &[u8] {
        let start = self.ends.last().map_or(0, |(_, end)| *end);
        self.ends.push((*peer, self.bytes.len()));
        &self.bytes[start..]
    }

    /// Sends all datagrams, without waiting. Those that the kernel does not take are lost, as on a busy network.
    pub(crate) fn send(&mut self, socket: &UdpSocket) {
        let (file, mut sent) = (socket.as_raw_fd(), 0);
        while sent < self.ends.len() {
            match self.try_send(file, sent) {
                Ok(count) => sent += count.max(1),
                Err(error) => {
                    tracing::debug!(%error, client = %self.ends[sent].0.ip(), "sending a DNS answer failed");
                    sent += 1;
                }
            }
        }
        self.ends.clear();
        self.bytes.clear();
    }

    /// Sends datagrams from the `first` on, and returns their number. An error is that of the first one.
    fn try_send(&self, file: RawFd, first: usize) -> io::Result<usize> {
        let mut start = first.checked_sub(1).map_or(0, |before| self.ends[before].1);
        // SAFETY: zeros are valid for both types, and stand for "nothing".
        let (mut parts, mut headers): ([iovec; BATCH], [mmsghdr; BATCH]) = unsafe { mem::zeroed() };
        let waiting = &self.ends[first..];
        for ((part, message), (peer, end)) in parts.iter_mut().zip(&mut headers).zip(waiting) {
            let datagram = &self.bytes[start..*end];
            start = *end;
            // The kernel reads through these pointers and writes nothing.
            *part = iovec { iov_base: datagram.as_ptr().cast_mut().cast(), iov_len: datagram.len() };
            let header = &mut message.msg_hdr;
            header.msg_iov = part;
            header.msg_iovlen = 1;
            header.msg_name = (&raw const peer.client).cast_mut().cast();
            header.msg_namelen = peer.client_bytes;
            header.msg_control = (&raw const peer.asked).cast_mut().cast();
            header.msg_controllen = peer.asked_bytes;
        }
        let count = waiting.len().min(BATCH) as u32;
        // SAFETY: each header has buffers of the given sizes, which outlive the call.
        let sent = unsafe { libc::sendmmsg(file, headers.as_mut_ptr(), count, libc::MSG_DONTWAIT) };
        usize::try_from(sent).map_err(|_| io::Error::last_os_error())
    }
}

/// Sends one datagram.
pub(crate) fn send(socket: &UdpSocket, reply: &[u8], peer: &Peer) {
    let mut outgoing = OutgoingDatagrams::default();
    outgoing.buffer().extend_from_slice(reply);
    outgoing.address_to(peer);
    outgoing.send(socket);
}
