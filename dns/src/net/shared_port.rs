//! Several sockets on one port (`SO_REUSEPORT`). The kernel gives every question to one of them, and chooses
//! it by the client's address and port.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::{TcpListener, UdpSocket};

/// Connections that wait to be accepted, as many as tokio allows.
const BACKLOG: i32 = 1024;

/// Lets other sockets of this user open the same port. Call it once the port is open: of two programs that do not know each
/// other, only one gets the port.
pub fn share(udp: &UdpSocket, tcp: &TcpListener) -> io::Result<()> {
    SockRef::from(udp).set_reuse_port(true)?;
    SockRef::from(tcp).set_reuse_port(true)
}

/// Opens a port that another socket shares, for UDP.
pub fn join_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    UdpSocket::from_std(open(address, Type::DGRAM)?.into())
}

/// Opens a port that another socket shares, for TCP.
pub fn join_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = open(address, Type::STREAM)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Returns those of these sockets that listen at an address, for UDP and for TCP, and closes the others. No further
/// sockets can open the port beside them.
pub fn listening_at(address: SocketAddr, sockets: Vec<OwnedFd>) -> io::Result<(UdpSocket, TcpListener)> {
    let (mut udp, mut tcp) = (None, None);
    for socket in sockets.into_iter().map(Socket::from) {
        if socket.local_addr().ok().and_then(|own| own.as_socket()) != Some(address) {
            continue;
        }
        if socket.r#type()? == Type::DGRAM {
            udp = Some(socket);
        } else if socket.is_listener()? {
            tcp = Some(socket);
        }
    }
    let (udp, tcp) = udp.zip(tcp).ok_or(io::ErrorKind::AddrNotAvailable)?;
    udp.set_reuse_port(false)?;
    tcp.set_reuse_port(false)?;
    Ok((UdpSocket::from_std(udp.into())?, TcpListener::from_std(tcp.into())?))
}

fn open(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Opens further sockets beside this one, so that there are `count`, each of which can be served by a thread
/// of its own.
pub fn spread(udp: UdpSocket, count: usize) -> io::Result<Vec<UdpSocket>> {
    let address = udp.local_addr()?;
    SockRef::from(&udp).set_reuse_port(count > 1)?;
    let others = (1..count).map(|_| join_udp(address));
    std::iter::once(Ok(udp)).chain(others).collect()
}
