//! One connection between masters: connected, framed, with a time limit on every operation.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::BytesMut;
use identity::NodeStream;
use identity::stream::{ReadHalf, WriteHalf};
use rustix::net::sockopt;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use super::wire::{self, PeerHello, PeerReply};
use crate::context::MasterContext;
use crate::context::connections::Remote;
use crate::transport::frames::{self, FrameBudget};

/// Longest time to connect. Within one network it takes a fraction of that, or fails.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Longest time for the TLS handshake as well.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time for the reply to a hello that needs no other master.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time for a hello to arrive after the magic bytes.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time for the other side to accept written data. If it takes longer, the connection is broken.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without an acknowledgement or a keepalive response after which the kernel closes the connection.
/// Without it, the kernel would retransmit ever more rarely, also long after the network has recovered.
const DEAD_AFTER: Duration = Duration::from_secs(2);

/// Size of the read buffer of an idle connection.
const BUFFER_BYTES: usize = 8 * 1024;

/// A framed connection.
pub(super) struct PeerConnection {
    /// What the other side has proved.
    pub(super) remote: Remote,
    pub(super) reader: FrameReader,
    pub(super) writer: FrameWriter,
}

/// The reading half.
pub(super) struct FrameReader(frames::LimitedFrameReader<ReadHalf>);
/// The writing half.
pub(super) struct FrameWriter(WriteHalf);

impl PeerConnection {
    /// Connects, sends `hello`, and reads the first reply, for which the other side has `time_limit`.
    pub(super) async fn open(
        cluster: &MasterContext,
        address: SocketAddr,
        hello: &PeerHello,
        time_limit: Duration,
    ) -> io::Result<(Self, PeerReply)> {
        let own = hello.info().rpc.ip();
        let connecting = cluster.connect_rpc(|| connect(address, own, CONNECT_TIMEOUT));
        let connected = timeout(HANDSHAKE_TIMEOUT, connecting).await;
        let (stream, remote) = connected.map_err(|_| timeout_error("the TLS handshake took too long"))??;
        // On connections that this master has opened it reads replies only, so they need no common budget.
        let mut connection = Self::new(stream, remote, address.ip(), FrameBudget::new())?;
        connection.writer.write(&wire::encode_hello(hello)?).await?;
        let reply = connection.reader.reply(time_limit).await?;
        Ok((connection, reply))
    }

    /// Wraps a socket to the master at `address`. Frames must be small at first, so that an unidentified
    /// client cannot make this master allocate memory.
    pub(super) fn new(
        stream: NodeStream,
        remote: Remote,
        address: IpAddr,
        budget: FrameBudget,
    ) -> io::Result<Self> {
        stream.tcp().set_nodelay(true)?;
        enable_keepalive(stream.tcp())?;
        let (reader, writer) = stream.into_split();
        let frames =
            frames::LimitedFrameReader::new(reader, address, budget, BUFFER_BYTES, wire::HELLO_BYTES_MAX);
        Ok(Self { remote, reader: FrameReader(frames), writer: FrameWriter(writer) })
    }
}

impl FrameReader {
    /// Returns the next frame; `None` when the other side has closed the connection.
    pub(super) async fn next(&mut self) -> io::Result<Option<BytesMut>> {
        self.0.next().await
    }

    /// Returns the next frame, or an error after the given time.
    pub(super) async fn next_within(&mut self, time_limit: Duration) -> io::Result<BytesMut> {
        let frame = timeout(time_limit, self.next())
            .await
            .map_err(|_| timeout_error("the other master sent nothing in time"))??;
        frame.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Returns the next frame as a reply.
    pub(super) async fn reply(&mut self, time_limit: Duration) -> io::Result<PeerReply> {
        wire::decode_reply(&self.next_within(time_limit).await?)
    }

    /// Allows large frames of a master that was admitted from now on, also if other masters have its address.
    pub(super) fn allow_large(&mut self) {
        self.0.exempt_from_address_limit();
        self.0.set_frame_bytes_max(wire::FRAME_BYTES_MAX);
    }
}

impl FrameWriter {
    /// Returns the writing half of the socket.
    pub(super) fn into_half(self) -> WriteHalf {
        self.0
    }

    /// Writes complete frames.
    pub(super) async fn write(&mut self, frames: &[u8]) -> io::Result<()> {
        timeout(WRITE_TIMEOUT, self.0.write_all(frames))
            .await
            .map_err(|_| timeout_error("the other master does not read"))?
    }

    /// Writes a reply in the negotiated version.
    pub(super) async fn reply(&mut self, reply: &PeerReply, version: u16) -> io::Result<()> {
        self.write(&wire::encode_reply(reply, version)?).await
    }
}

/// Connects from the address `own` if this machine has it: other masters hear this one only from the address
/// that it advertises, and the kernel might choose another one.
pub(super) async fn connect(address: SocketAddr, own: IpAddr, time_limit: Duration) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Nothing outside of this machine can be reached from a loopback address.
    if (!own.is_loopback() || address.ip().is_loopback())
        && let Err(error) = socket.bind(SocketAddr::new(own, 0))
    {
        tracing::debug!(%own, %error, "connecting from another address than the advertised one");
    }
    let connected = timeout(time_limit, socket.connect(address)).await;
    connected.map_err(|_| timeout_error("connecting took too long"))?
}

/// Makes the kernel detect a dead connection, even an idle one.
fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    let millis = DEAD_AFTER.as_millis() as u32;
    sockopt::set_tcp_user_timeout(stream, millis)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(1))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(1))?;
    sockopt::set_socket_keepalive(stream, true)?;
    Ok(())
}

pub(super) fn timeout_error(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, why)
}
