//! The UDP socket of a tunnel.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery};
use socket2::{Domain, Socket, Type};

/// Room for the packets that arrive while the process waits for a processor. The default holds a millisecond's worth.
const BUFFER_BYTES: usize = 4 << 20;

/// Binds a port on all addresses, of IPv6 too where there is IPv6. Linux lets such a socket send to plain IPv4 addresses.
pub(crate) fn bind(port: u16) -> io::Result<UdpSocket> {
    let (socket, address) = match Socket::new(Domain::IPV6, Type::DGRAM, None) {
        Ok(socket) => {
            socket.set_only_v6(false)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
        }
        Err(_) => (Socket::new(Domain::IPV4, Type::DGRAM, None)?, (Ipv4Addr::UNSPECIFIED, port).into()),
    };
    socket.bind(&address.into()).map_err(|error| {
        io::Error::new(error.kind(), format!("WireGuard cannot listen on UDP port {port}: {error}"))
    })?;
    // Like the kernel's module, let routers fragment: their ICMP would not reach the sender of the inner packet.
    sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::DONT)?;
    // In a user namespace the system's limit cannot be exceeded.
    sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)
        .or_else(|_| sockopt::set_socket_recv_buffer_size(&socket, BUFFER_BYTES))?;
    sockopt::set_socket_send_buffer_size_force(&socket, BUFFER_BYTES)
        .or_else(|_| sockopt::set_socket_send_buffer_size(&socket, BUFFER_BYTES))?;
    Ok(socket.into())
}
