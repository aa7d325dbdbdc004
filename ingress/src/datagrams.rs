//! Answers a datagram from the address that it was sent to. On a socket for all addresses, the kernel would choose by its routes,
//! and clients ignore an answer from an address that they have not called.

use std::io::{self, IoSlice};
use std::mem::{MaybeUninit, offset_of};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use libc::{c_int, in_pktinfo, in6_pktinfo};
use socket2::{MaybeUninitSlice, MsgHdr, MsgHdrMut, SockAddr, SockRef, Socket};
use tokio::io::Interest;
use tokio::net::UdpSocket;

// SAFETY: both only compute a size.
const HEADER_BYTES: usize = unsafe { libc::CMSG_LEN(0) } as usize;
const CONTROL_BYTES: usize = unsafe { libc::CMSG_SPACE(size_of::<in6_pktinfo>() as u32) } as usize;

/// A client, and the address of this machine that it calls.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct UdpCaller {
    address: SocketAddr,
    /// The control message that names the called address. The kernel takes the same one for the source of an answer.
    control: [u8; CONTROL_BYTES],
    control_length: usize,
}

/// Has the kernel name the called address of each datagram that arrives from now on. One that waits already seems to come from
/// another caller, so a new socket needs this before it is bound.
pub(crate) fn report_called_address(socket: &Socket) -> io::Result<()> {
    let (level, option) = match socket.local_addr()?.is_ipv4() {
        true => (libc::IPPROTO_IP, libc::IP_PKTINFO),
        false => (libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO),
    };
    let on: c_int = 1;
    // SAFETY: the pointer and the length are those of `on`.
    match unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const on).cast(), size_of_val(&on) as _)
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the next datagram, and who sent it.
pub async fn receive<'a>(
    socket: &UdpSocket,
    buffer: &'a mut [MaybeUninit<u8>],
) -> io::Result<(&'a [u8], UdpCaller)> {
    let mut address = SockAddr::from(SocketAddr::from(([0_u16; 8], 0)));
    let mut control = [MaybeUninit::new(0); CONTROL_BYTES];
    let read = || {
        let mut buffers = [MaybeUninitSlice::new(buffer)];
        let mut message =
            MsgHdrMut::new().with_addr(&mut address).with_buffers(&mut buffers).with_control(&mut control);
        Ok((SockRef::from(socket).recvmsg(&mut message, 0)?, message.control_len()))
    };
    let (length, control_length) = socket.async_io(Interest::READABLE, read).await?;
    // SAFETY: the kernel has written `length` bytes of the buffer, and `control` began as zeros.
    let (datagram, mut control) = unsafe {
        (std::slice::from_raw_parts(buffer.as_ptr().cast(), length), control.map(|byte| byte.assume_init()))
    };
    // Without an interface, the answer takes the route to the client, which need not be the way that the datagram came.
    let interface = match address.is_ipv4() {
        true => offset_of!(in_pktinfo, ipi_ifindex),
        false => offset_of!(in6_pktinfo, ipi6_ifindex),
    };
    control[HEADER_BYTES + interface..][..size_of::<c_int>()].fill(0);
    let address = address.as_socket().ok_or(io::ErrorKind::InvalidData)?;
    Ok((datagram, UdpCaller { address, control, control_length }))
}

impl UdpCaller {
    /// Sends a datagram, or drops it if the socket's buffer is full.
    pub fn answer(&self, socket: &UdpSocket, datagram: &[u8]) {
        let (socket, address, buffers) =
            (SockRef::from(socket), self.address.into(), [IoSlice::new(datagram)]);
        let message = MsgHdr::new().with_addr(&address).with_buffers(&buffers);
        // A broadcast or multicast address cannot be a source.
        if socket.sendmsg(&message.with_control(&self.control[..self.control_length]), 0).is_err() {
            let _ = socket.send_to(datagram, &address);
        }
    }
}
