//! The stream between two nodes: TCP, with or without TLS.
//!
//! Its halves can be used like those of a [`TcpStream`]: by two tasks, and without waiting. So the code that frames
//! messages does not know whether there is TLS. `tokio-rustls` does the handshake; afterwards both halves share the state
//! of the connection.

use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::{Mutex, MutexGuard};
use rustix::net::{Shutdown, shutdown};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{self, ClientConfig, Connection, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// First byte of a connection that begins with a TLS handshake. No other protocol of masters begins with it.
const HANDSHAKE: u8 = 0x16;
/// Maximum size of the pieces in which rustls copies what it encrypts. glibc before 2.40 copies more than 2,112 bytes with
/// `rep movsb`. On AMD's Zen 3 and Zen 4 that takes twenty times as long if the target begins 1 to 31 bytes later in its page
/// than the source (glibc bug 30994). That is the case here: large buffers begin with a page, and a TLS record has a header
/// before the data.
const PIECE_BYTES_MAX: usize = 2048;
/// Maximum number of pieces in a write: more than the 64 KiB that rustls takes at once.
const PIECES_MAX: usize = 64;

/// What a master says about the certificate of a node as soon as the connection is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateStatus {
    /// The node may join with a token, and nothing else.
    Unknown,
    /// The node is a member.
    Valid,
    /// The node is a member. Its certificate has expired, or an earlier CA has issued it: the node may renew it, and do nothing
    /// else.
    Outdated,
}

impl CertificateStatus {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Unknown, Self::Valid, Self::Outdated].into_iter().find(|status| *status as u8 == byte)
    }
}

/// A connection between two nodes, or between a client and a master.
pub struct NodeStream(MaybeTlsStream);

impl std::fmt::Debug for NodeStream {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("NodeStream").field(&self.0.tcp).finish()
    }
}

/// A TCP connection with or without TLS.
struct MaybeTlsStream {
    tcp: TcpStream,
    /// Boxed, since it is large and masters have thousands of connections without TLS.
    tls: Option<Box<Mutex<TlsState>>>,
}

struct TlsState {
    connection: Connection,
    /// Bytes that were encrypted, and that the socket has not taken completely. They are reported as written when the socket has
    /// taken all.
    unreported: usize,
}

/// The certificates that the other side has presented, its own one first. There are none without TLS.
pub type PresentedChain = Vec<CertificateDer<'static>>;

impl NodeStream {
    /// Returns a connection without TLS.
    pub fn plain(tcp: TcpStream) -> Self {
        Self(MaybeTlsStream { tcp, tls: None })
    }

    fn encrypted(tcp: TcpStream, connection: Connection) -> (Self, PresentedChain) {
        let chain = connection.peer_certificates().map(<[_]>::to_vec).unwrap_or_default();
        let tls = TlsState { connection, unreported: 0 };
        (Self(MaybeTlsStream { tcp, tls: Some(Box::new(Mutex::new(tls))) }), chain)
    }

    /// Returns whether the client begins with a TLS handshake. Reads nothing, and waits for the first byte.
    pub async fn begins_with_tls(tcp: &TcpStream) -> io::Result<bool> {
        let mut first = [0];
        let count = tcp.peek(&mut first).await?;
        Ok(count == 1 && first[0] == HANDSHAKE)
    }

    /// Does the handshake of a server.
    pub async fn accept(tcp: TcpStream, config: Arc<ServerConfig>) -> io::Result<(Self, PresentedChain)> {
        let (tcp, connection) = TlsAcceptor::from(config).accept(tcp).await?.into_inner();
        Ok(Self::encrypted(tcp, Connection::Server(connection)))
    }

    /// Does the handshake of a client.
    pub async fn connect(tcp: TcpStream, config: Arc<ClientConfig>) -> io::Result<(Self, PresentedChain)> {
        // Certificates are not checked for names, see `tls`.
        let server = ServerName::from(tcp.peer_addr()?.ip());
        let (tcp, connection) = TlsConnector::from(config).connect(server, tcp).await?.into_inner();
        Ok(Self::encrypted(tcp, Connection::Client(connection)))
    }

    /// Connects with TLS. If the server does not speak TLS and `is_optional` is set, connects again without TLS. `dial` opens a
    /// TCP connection.
    pub async fn dial<F: Future<Output = io::Result<TcpStream>>>(
        dial: impl Fn() -> F,
        config: Arc<ClientConfig>,
        is_optional: bool,
    ) -> io::Result<(Self, PresentedChain)> {
        match Self::connect(dial().await?, config).await {
            Err(error) if is_optional && is_without_tls(&error) => {
                Ok((Self::plain(dial().await?), Vec::new()))
            }
            connected => connected,
        }
    }

    /// Tells a client that has just connected the status of its certificate.
    pub async fn send_status(&mut self, status: CertificateStatus) -> io::Result<()> {
        self.write_all(&[status as u8]).await?;
        self.flush().await
    }

    /// Reads the status of this node's certificate. Without TLS there is none, and the node is treated like a member.
    pub async fn receive_status(&mut self) -> io::Result<CertificateStatus> {
        if self.0.tls.is_none() {
            return Ok(CertificateStatus::Valid);
        }
        let status = CertificateStatus::from_byte(self.read_u8().await?);
        status.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the server is no master"))
    }

    /// Returns the TCP connection, for its options.
    pub fn tcp(&self) -> &TcpStream {
        &self.0.tcp
    }

    /// Returns the address of the other side.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.0.tcp.peer_addr()
    }

    /// Detaches the connection from this runtime, so that another one can continue with it.
    pub fn detach(self) -> io::Result<DetachedStream> {
        Ok(DetachedStream { tcp: self.0.tcp.into_std()?, tls: self.0.tls })
    }

    /// Splits the connection into its halves.
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        let shared = Arc::new(self.0);
        (ReadHalf(shared.clone()), WriteHalf(shared))
    }
}

/// Returns whether a handshake failed because the server does not speak TLS.
pub fn is_without_tls(error: &io::Error) -> bool {
    match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(cause) => matches!(cause, rustls::Error::InvalidMessage(_)),
        None => {
            matches!(
                error.kind(),
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
            )
        }
    }
}

/// A connection that belongs to no runtime.
pub struct DetachedStream {
    tcp: std::net::TcpStream,
    tls: Option<Box<Mutex<TlsState>>>,
}

impl DetachedStream {
    /// Attaches the connection to the current runtime.
    pub fn attach(self) -> io::Result<NodeStream> {
        Ok(NodeStream(MaybeTlsStream { tcp: TcpStream::from_std(self.tcp)?, tls: self.tls }))
    }
}

/// The reading half of a [`NodeStream`].
pub struct ReadHalf(Arc<MaybeTlsStream>);

/// The writing half of a [`NodeStream`]. Dropping it tells the other side that nothing follows.
pub struct WriteHalf(Arc<MaybeTlsStream>);

impl WriteHalf {
    /// Writes as much as the connection takes without waiting. After [`ErrorKind::WouldBlock`], the next call must begin
    /// with the same bytes: some may be encrypted already.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(&[IoSlice::new(bytes)])
    }

    /// Waits until the connection may take more bytes.
    pub async fn writable(&self) -> io::Result<()> {
        self.0.tcp.writable().await
    }
}

impl Drop for WriteHalf {
    fn drop(&mut self) {
        self.0.try_close();
    }
}

impl MaybeTlsStream {
    fn try_write(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return self.tcp.try_write_vectored(parts) };
        let mut tls = lock(tls);
        if tls.unreported == 0 {
            let pieces = parts.iter().flat_map(|part| part.chunks(PIECE_BYTES_MAX)).map(IoSlice::new);
            let pieces: Vec<IoSlice<'_>> = pieces.take(PIECES_MAX).collect();
            tls.unreported = tls.connection.writer().write_vectored(&pieces)?;
        }
        tls.flush(&self.tcp)?;
        Ok(std::mem::take(&mut tls.unreported))
    }

    /// Tells the other side that nothing follows, unless the socket is full.
    fn try_close(&self) {
        if let Some(tls) = &self.tls {
            let mut tls = lock(tls);
            tls.connection.send_close_notify();
            let _ = tls.flush(&self.tcp);
        }
        let _ = shutdown(&self.tcp, Shutdown::Write);
    }

    fn poll_read(&self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            if let Some(tls) = &self.tls
                && lock(tls).take_decrypted(buffer)?
            {
                return Poll::Ready(Ok(()));
            }
            ready!(self.tcp.poll_read_ready(context))?;
            let read = match &self.tls {
                Some(tls) => lock(tls).receive(&self.tcp).map(|()| false),
                None => read_once(&self.tcp, buffer).map(|()| true),
            };
            match read {
                Ok(false) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(drop)),
            }
        }
    }

    fn poll_write(&self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.tcp.poll_write_ready(context))?;
            match self.try_write(parts) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }
}

/// Reads into the buffer what the socket has. A read that does not fill the buffer has emptied the socket, so the next read waits
/// for more bytes without a system call that would only say that there are none.
fn read_once(tcp: &TcpStream, buffer: &mut ReadBuf<'_>) -> io::Result<()> {
    let (space, mut read) = (buffer.remaining(), None);
    let ended = tcp.try_io(Interest::READABLE, || {
        // SAFETY: nothing but the system writes to the memory, and it writes initialised bytes.
        let (received, _) = rustix::io::read(tcp, unsafe { buffer.unfilled_mut() })?;
        let count = received.len();
        read = Some(count);
        // Tells tokio that the socket is empty.
        if 0 < count && count < space { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
    });
    let Some(count) = read else { return ended };
    // SAFETY: the system has written this many bytes.
    unsafe { buffer.assume_init(count) };
    buffer.advance(count);
    Ok(())
}

fn lock(tls: &Mutex<TlsState>) -> MutexGuard<'_, TlsState> {
    tls.lock()
}

impl TlsState {
    /// Sends what is encrypted. Fails with [`ErrorKind::WouldBlock`] if the socket does not take all of it.
    fn flush(&mut self, tcp: &TcpStream) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut NonBlockingSocket(tcp))?;
        }
        Ok(())
    }

    /// Moves decrypted bytes to the buffer. Returns whether there were any, or the connection has ended. The buffer is not
    /// filled with zeros first: it is larger than most messages, and most reads find none.
    fn take_decrypted(&mut self, buffer: &mut ReadBuf<'_>) -> io::Result<bool> {
        let (before, mut decrypted) = (buffer.filled().len(), self.connection.reader());
        while buffer.remaining() > 0 {
            let record = match decrypted.fill_buf() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Ok(buffer.filled().len() > before);
                }
                // The other process has ended without closing the connection. Frames have a length, so a part is noticed.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
                record => record?,
            };
            // The other side has closed the connection.
            if record.is_empty() {
                break;
            }
            let count = record.len().min(buffer.remaining());
            buffer.put_slice(&record[..count]);
            decrypted.consume(count);
        }
        Ok(true)
    }

    /// Reads from the socket what is there, and decrypts it.
    fn receive(&mut self, tcp: &TcpStream) -> io::Result<()> {
        self.connection.read_tls(&mut NonBlockingSocket(tcp))?;
        let processed = self.connection.process_new_packets();
        // An answer to a message of TLS itself, such as an alert. What the socket does not take now is sent later.
        let _ = self.flush(tcp);
        processed.map(drop).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
    }
}

/// A socket that does not wait.
struct NonBlockingSocket<'a>(&'a TcpStream);

impl Read for NonBlockingSocket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        read_once(self.0, &mut buffer)?;
        Ok(buffer.filled().len())
    }
}

impl Write for NonBlockingSocket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Implements `AsyncRead` for types that have a `MaybeTlsStream` in their first field.
macro_rules! impl_async_read {
    ($($stream:ty),+) => {$(
        impl AsyncRead for $stream {
            fn poll_read(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                self.0.poll_read(context, buffer)
            }
        }
    )+};
}

/// Implements `AsyncWrite` for types that have a `MaybeTlsStream` in their first field.
macro_rules! impl_async_write {
    ($($stream:ty),+) => {$(
        impl AsyncWrite for $stream {
            fn poll_write(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                self.0.poll_write(context, &[IoSlice::new(bytes)])
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                parts: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                self.0.poll_write(context, parts)
            }

            /// HTTP would otherwise copy all parts of an answer into one buffer first.
            fn is_write_vectored(&self) -> bool {
                true
            }

            /// Bytes count as written only when the socket has taken them, so there is nothing to flush.
            fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
                Poll::Ready(Ok(()))
            }

            fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.0.try_close();
                Poll::Ready(Ok(()))
            }
        }
    )+};
}

impl_async_read!(ReadHalf, NodeStream);
impl_async_write!(WriteHalf, NodeStream);

#[cfg(test)]
mod tests {
    use base::time::Timestamp;
    use tokio::net::TcpListener;

    use super::*;
    use crate::tls::{Credentials, TrustedMasters};
    use keys::authority::{CertificateAuthority, NodeName};
    use keys::cluster_key::ClusterKey;
    use keys::node_key::NodeKey;

    /// Returns the credentials of a master, and the settings of an agent that trusts it.
    fn configs() -> (Arc<ServerConfig>, Arc<ClientConfig>) {
        let authority = CertificateAuthority::generate(&ClusterKey::generate()).unwrap();
        let [server, client] = [NodeName::Master(1), NodeName::Agent].map(|name| {
            let key = NodeKey::generate();
            let now = Timestamp::from_millis(1_800_000_000_000);
            Credentials::new(&key, &authority.issue(&key.public_key(), name, &[], now).unwrap())
        });
        let masters = TrustedMasters::certified_by(authority.record().certificate.clone());
        (server.server_config().unwrap(), client.client_config(masters).unwrap())
    }

    async fn connected() -> (NodeStream, NodeStream) {
        let ((server, client), listener) = (configs(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let address = listener.local_addr().unwrap();
        let accepting = async {
            let tcp = listener.accept().await.unwrap().0;
            assert!(NodeStream::begins_with_tls(&tcp).await.unwrap());
            NodeStream::accept(tcp, server).await.unwrap()
        };
        let connecting = NodeStream::dial(|| TcpStream::connect(address), client, false);
        let ((accepted, of_client), connected) = tokio::join!(accepting, connecting);
        let (connected, of_server) = connected.unwrap();
        assert_eq!((of_client.len(), of_server.len()), (1, 2), "the server sends its CA along");
        (accepted, connected)
    }

    #[tokio::test]
    async fn both_halves_carry_large_data_at_the_same_time() {
        let (server, client) = connected().await;
        let data: Vec<u8> = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
        let exchange = async |stream: NodeStream| {
            let (mut reader, mut writer) = stream.into_split();
            let (mut received, sent) = (Vec::new(), data.clone());
            let writing = async move {
                writer.write_all(&sent).await.unwrap();
                drop(writer);
            };
            let (read, ()) = tokio::join!(reader.read_to_end(&mut received), writing);
            assert_eq!(read.unwrap(), data.len());
            received
        };
        let (one, other) = tokio::join!(exchange(server), exchange(client));
        assert!(one == data && other == data);
    }

    #[tokio::test]
    async fn a_full_socket_takes_each_byte_once() {
        let (server, client) = connected().await;
        let ((mut reader, _), (_held, writer)) = (server.into_split(), client.into_split());
        let data: Vec<u8> = (0..20_000_000_u32).map(|number| (number % 253) as u8).collect();
        let mut sent = 0;
        while let Ok(count) = writer.try_write(&data[sent..]) {
            sent += count;
        }
        assert!(sent > 0 && sent < data.len(), "{sent}");
        let mut received = vec![0; data.len()];
        let writing = async {
            while sent < data.len() {
                match writer.try_write(&data[sent..]) {
                    Ok(count) => sent += count,
                    Err(_) => writer.writable().await.unwrap(),
                }
            }
        };
        tokio::join!(
            async { assert_eq!(reader.read_exact(&mut received).await.unwrap(), data.len()) },
            writing
        );
        assert!(received == data);
    }

    #[tokio::test]
    async fn parts_that_are_written_together_arrive_once_and_in_order() {
        let (server, client) = connected().await;
        let ((mut reader, _), (_held, mut writer)) = (server.into_split(), client.into_split());
        let data: Vec<u8> = (0..5_000_000_u32).map(|number| (number % 253) as u8).collect();
        let mut received = vec![0; data.len()];
        let writing = async {
            let mut left = &data[..];
            while !left.is_empty() {
                // More than the socket takes, so that writes end within a part.
                let parts: Vec<IoSlice<'_>> = left.chunks(7_000).take(64).map(IoSlice::new).collect();
                let count = writer.write_vectored(&parts).await.unwrap();
                left = &left[count..];
            }
        };
        let (read, ()) = tokio::join!(reader.read_exact(&mut received), writing);
        assert_eq!(read.unwrap(), data.len());
        assert!(received == data);
    }

    #[tokio::test]
    async fn a_socket_that_a_read_has_emptied_is_not_read_again() {
        let (mut server, mut client) = connected().await;
        server.write_all(b"hello").await.unwrap();
        let mut received = [0; 5];
        client.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"hello");
        let again = client.tcp().try_io(Interest::READABLE, || Ok(()));
        assert_eq!(again.unwrap_err().kind(), ErrorKind::WouldBlock);
    }

    #[tokio::test]
    async fn small_reads_get_all_records_and_then_the_end() {
        let (mut server, mut client) = connected().await;
        for word in ["one ", "two ", "three"] {
            server.write_all(word.as_bytes()).await.unwrap();
        }
        server.shutdown().await.unwrap();
        let (mut received, mut part) = (Vec::new(), [0; 3]);
        loop {
            let count = client.read(&mut part).await.unwrap();
            if count == 0 {
                break;
            }
            received.extend_from_slice(&part[..count]);
        }
        assert_eq!(received, b"one two three");
    }

    #[tokio::test]
    async fn a_server_without_tls_is_reached_if_tls_is_optional() {
        let (_, client) = configs();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        for is_optional in [true, false] {
            let accepting = async {
                // An older master reads the first bytes and closes the connection.
                let mut first = listener.accept().await.unwrap().0;
                first.read_exact(&mut [0; 4]).await.unwrap();
                drop(first);
                if is_optional {
                    let mut second = listener.accept().await.unwrap().0;
                    second.write_all(b"hello").await.unwrap();
                }
            };
            let connecting = NodeStream::dial(|| TcpStream::connect(address), client.clone(), is_optional);
            let (connected, ()) = tokio::join!(connecting, accepting);
            match connected {
                Ok((mut stream, _)) => {
                    assert_eq!(stream.receive_status().await.unwrap(), CertificateStatus::Valid);
                    let mut text = String::new();
                    stream.read_to_string(&mut text).await.unwrap();
                    assert_eq!((text.as_str(), is_optional), ("hello", true));
                }
                Err(_) => assert!(!is_optional),
            }
        }
    }

    #[tokio::test]
    async fn the_status_of_a_certificate_is_sent_first() {
        for status in [CertificateStatus::Unknown, CertificateStatus::Valid, CertificateStatus::Outdated] {
            let (mut server, mut client) = connected().await;
            server.send_status(status).await.unwrap();
            assert_eq!(client.receive_status().await.unwrap(), status);
        }
    }
}
