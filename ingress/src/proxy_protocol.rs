//! The PROXY protocol, versions 1 and 2: a header before a connection's data, which names its original ends.

use std::io;
use std::net::{IpAddr, SocketAddr};

use ppp::{v1, v2};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// The longest header of version 1.
const LINE_BYTES_MAX: usize = 107;

/// The ends of a connection as its client sees them.
#[derive(Clone, Copy)]
pub struct ConnectionEnds {
    pub client: SocketAddr,
    pub server: SocketAddr,
}

impl ConnectionEnds {
    fn new(client: impl Into<SocketAddr>, server: impl Into<SocketAddr>) -> Self {
        let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        Self { client: canonical(client.into()), server: canonical(server.into()) }
    }

    pub fn of(stream: &TcpStream) -> io::Result<Self> {
        Ok(Self::new(stream.peer_addr()?, stream.local_addr()?))
    }

    /// Reads a header, and not a byte more. One without addresses, as of a health check, stands for the proxy itself.
    pub async fn read(stream: &mut TcpStream) -> io::Result<Self> {
        let mut header = vec![0; v2::PROTOCOL_PREFIX.len()];
        stream.read_exact(&mut header).await?;
        let addresses = if header == v2::PROTOCOL_PREFIX {
            // The command, the family, and the length of the rest.
            let fields = stream.read_u32().await?;
            header.extend(fields.to_be_bytes());
            stream.take((fields & 0xffff).into()).read_to_end(&mut header).await?;
            let header = v2::Header::try_from(&header[..]).map_err(io::Error::other)?;
            match (header.command, header.addresses) {
                (v2::Command::Proxy, v2::Addresses::IPv4(ends)) => v1::Addresses::Tcp4(ends),
                (v2::Command::Proxy, v2::Addresses::IPv6(ends)) => v1::Addresses::Tcp6(ends),
                _ => v1::Addresses::Unknown,
            }
        } else {
            while header.starts_with(b"PROXY ") && !header.ends_with(b"\n") && header.len() < LINE_BYTES_MAX {
                let mut ahead = vec![0; LINE_BYTES_MAX - header.len()];
                let count = stream.peek(&mut ahead).await?.max(1);
                ahead.truncate(ahead.iter().position(|byte| *byte == b'\n').map_or(count, |end| end + 1));
                stream.read_exact(&mut ahead).await?;
                header.extend(ahead);
            }
            v1::Header::try_from(&header[..]).map_err(io::Error::other)?.addresses
        };
        Ok(match addresses {
            v1::Addresses::Tcp4(ends) => Self::new(
                (ends.source_address, ends.source_port),
                (ends.destination_address, ends.destination_port),
            ),
            v1::Addresses::Tcp6(ends) => Self::new(
                (ends.source_address, ends.source_port),
                (ends.destination_address, ends.destination_port),
            ),
            v1::Addresses::Unknown => Self::of(stream)?,
        })
    }

    /// Returns the header of version 2 for a backend. It has one family for both ends.
    pub fn header(self) -> io::Result<Vec<u8>> {
        let matched = |address: SocketAddr, other: SocketAddr| match address.ip() {
            IpAddr::V4(ip) if other.is_ipv6() => (ip.to_ipv6_mapped(), address.port()).into(),
            _ => address,
        };
        let ends = (matched(self.client, self.server), matched(self.server, self.client));
        v2::Builder::with_addresses(v2::Version::Two | v2::Command::Proxy, v2::Protocol::Stream, ends).build()
    }
}
