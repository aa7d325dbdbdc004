//! Sends one question to one server over UDP or TCP, with a random id and port, and accepts only the answer
//! to that question. The caller decides which server is next.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout, timeout_at};
use uuid::Uuid;

use crate::wire::packet::{self, DnsTransport};

/// Time limits for one server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// Time after which a datagram counts as lost and is sent once more.
    pub(crate) resend: Duration,
    /// Time after which the server counts as unreachable.
    pub(crate) total: Duration,
}

/// Returns an unpredictable number, from the cryptographic generator of the UUIDs. Protects against forged
/// answers, and seeds the order of answers.
pub(crate) fn secure_random() -> u64 {
    // The bits that are fixed in all UUIDs have different positions in the two halves.
    let (high, low) = Uuid::new_v4().as_u64_pair();
    high ^ low
}

/// Sends a query, and returns the answer with the query's own id and spelling of the name. With `cluster` the server is a
/// master, and answers SERVFAIL if it is one of another cluster; neither the query nor the answer has an OPT record.
pub(crate) async fn ask(
    server: SocketAddr,
    query: &[u8],
    via: DnsTransport,
    timeouts: Timeouts,
    cluster: Option<Uuid>,
) -> io::Result<Vec<u8>> {
    let mut own =
        packet::forwarded_query(query, secure_random() as u16).ok_or(io::ErrorKind::InvalidInput)?;
    if let Some(cluster) = cluster {
        packet::add_cluster(&mut own, cluster);
    }
    let exchange = async {
        match via {
            DnsTransport::Udp => ask_udp(server, &own, timeouts).await,
            DnsTransport::Tcp => ask_tcp(server, &own).await,
        }
    };
    let mut reply = timeout(timeouts.total, exchange).await.map_err(|_| io::ErrorKind::TimedOut)??;
    packet::rewrite_for(&mut reply, query);
    if cluster.is_some() {
        packet::remove_opt(&mut reply);
    }
    Ok(reply)
}

async fn ask_udp(server: SocketAddr, query: &[u8], timeouts: Timeouts) -> io::Result<Vec<u8>> {
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    // Most answers are short, so this memory is not filled with zeros first.
    let mut reply = Vec::<u8>::with_capacity(usize::from(u16::MAX));
    loop {
        socket.send(query).await?;
        let until = Instant::now() + timeouts.resend;
        // Runs until the timeout of `ask`: datagrams that are not the answer are ignored.
        while let Ok(received) = timeout_at(until, socket.recv_buf(&mut reply)).await {
            received?;
            if packet::is_answer_to(&reply, query) {
                return Ok(reply.to_vec());
            }
            reply.clear();
        }
    }
}

async fn ask_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    stream.set_nodelay(true)?;
    stream.write_all(&frame(query)).await?;
    match read_frame(&mut stream).await? {
        Some(reply) if packet::is_answer_to(&reply, query) => Ok(reply),
        Some(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "the answer is to another question")),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Returns a message with its length in front (RFC 1035, section 4.2.2), as one buffer, so that it is sent in
/// one segment.
pub(crate) fn frame(message: &[u8]) -> Vec<u8> {
    let length = u16::try_from(message.len()).unwrap_or(u16::MAX);
    let mut framed = Vec::with_capacity(2 + usize::from(length));
    framed.extend_from_slice(&length.to_be_bytes());
    framed.extend_from_slice(&message[..usize::from(length)]);
    framed
}

/// Returns the next message of a connection; `None` when the connection ends between two messages.
pub(crate) async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Vec<u8>>> {
    let length = match stream.read_u16().await {
        Ok(length) => length,
        Err(end) if end.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(other) => return Err(other),
    };
    let mut message = vec![0; length.into()];
    stream.read_exact(&mut message).await?;
    Ok(Some(message))
}
