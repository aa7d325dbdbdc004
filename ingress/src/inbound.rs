//! Serves the connection of an HTTP client: TLS, the limits on slow clients, and an orderly end.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring::Ticketer;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use crate::backend::liveness::keep_alive;
use crate::backend::tls::crypto_provider;
use crate::escaping::TargetEscaper;
use crate::limits::{
    BUFFER_BYTES, HALF_CLOSE_TIMEOUT, HALF_CLOSE_WINDOW, LINGER, SEND_TIMEOUT, STREAM_WINDOW_BYTES,
    STREAMS_MAX,
};
use crate::peer::{Downstream, Entrance, Occupation};
use crate::proxy;
use crate::proxy_protocol::ConnectionEnds;
use crate::routing::Dataplane;

const SLOW_HEAD: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
/// How often a connection that its client has half closed looks whether the response is over.
const HALF_CLOSE_CHECK: Duration = Duration::from_millis(25);

/// How long an ingress that yields waits for one more request on an HTTP/1.1 connection.
const LAST_REQUEST_WAIT: Duration = Duration::from_secs(2);

/// Picks the certificate for each handshake from the table in effect.
struct TableCertificates(Arc<Dataplane>);

impl std::fmt::Debug for TableCertificates {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("TableCertificates")
    }
}

impl ResolvesServerCert for TableCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.routing.load().certificates.get(hello.server_name().unwrap_or_default()).cloned()
    }
}

/// The server's side of HTTP and TLS.
pub(crate) struct HttpFrontend {
    pub dataplane: Arc<Dataplane>,
    tls: TlsAcceptor,
    http: auto::Builder<TokioExecutor>,
}

impl HttpFrontend {
    pub fn new(dataplane: Arc<Dataplane>) -> io::Result<Self> {
        let mut tls = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(TableCertificates(dataplane.clone())));
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        tls.ticketer = Ticketer::new().map_err(io::Error::other)?;
        let mut http = auto::Builder::new(TokioExecutor::new());
        // `Downstream::deadline` replaces hyper's timeout, which costs a timer for each request and sends no 408.
        http.http1().max_buf_size(BUFFER_BYTES).writev(false).header_read_timeout(None);
        http.http2()
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(BUFFER_BYTES as u32)
            .max_send_buf_size(BUFFER_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(4 * STREAM_WINDOW_BYTES);
        Ok(Self { dataplane, tls: Arc::new(tls).into(), http })
    }

    /// Serves a connection to its end, which includes a tunnel that it turns into.
    pub async fn serve(
        &self,
        stream: TcpStream,
        ends: ConnectionEnds,
        entrance: Entrance,
        worker: usize,
    ) -> io::Result<()> {
        keep_alive(&stream)?;
        SockRef::from(&stream).set_tcp_user_timeout(Some(SEND_TIMEOUT))?;
        let peer = Arc::new(Downstream::new(entrance, worker, ends.client.ip(), ends.server.port()));
        let stream: BoxedTransport = if entrance == Entrance::Https {
            Box::new(timeout(self.dataplane.options.head_timeout, Box::pin(self.tls.accept(stream))).await??)
        } else {
            Box::new(stream)
        };
        let (owner, returned) = oneshot::channel();
        let lent = LentStream {
            loan: Some((stream, owner)),
            peer: peer.clone(),
            escaper: TargetEscaper::default(),
            is_unflushed: false,
            held_end: None,
        };
        let too_slow = self.converse(lent, &peer).await;
        let mut stream = returned.await.map_err(io::Error::other)?;
        let close = async {
            if too_slow {
                stream.write_all(SLOW_HEAD).await?;
            }
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        timeout(LINGER, close).await?.map(drop)
    }

    /// Answers requests, and returns whether it gave up waiting for the rest of a head.
    async fn converse(&self, stream: LentStream, peer: &Arc<Downstream>) -> bool {
        let (dataplane, client) = (self.dataplane.clone(), peer.clone());
        let service = service_fn(move |request: Request<Incoming>| {
            let occupation = Occupation::new(client.clone(), request.version() == Version::HTTP_2);
            proxy::answer(dataplane.clone(), occupation, request)
        });
        let mut connection = pin!(self.http.serve_connection_with_upgrades(TokioIo::new(stream), service));
        let head_timeout = self.dataplane.options.head_timeout;
        let mut check = pin!(sleep(head_timeout));
        // A child token has a lock of its own, so workers do not contend each time they poll it.
        let mut signal = pin!(self.dataplane.standing.end_of_visit().cancelled_owned());
        let mut ending = false;
        loop {
            tokio::select! {
                biased;
                _ = &mut connection => return false,
                () = &mut signal, if !ending => {
                    // Closing an idle HTTP/1.1 connection could cross a request, so it gets one more response.
                    peer.close_after_response();
                    ending = peer.is_http2() || self.dataplane.stopping.is_cancelled();
                    signal.set(self.dataplane.stopping.child_token().cancelled_owned());
                    if ending {
                        connection.as_mut().graceful_shutdown();
                    } else {
                        check.as_mut().reset(Instant::now() + LAST_REQUEST_WAIT);
                    }
                }
                () = &mut check => {
                    let (now, deadline) = (Instant::now(), peer.deadline(head_timeout));
                    // A connection may turn out to be HTTP/2 only after the process has begun to retire.
                    let is_over = peer.is_http2() && (now >= deadline || peer.is_closing());
                    // The next request on an idle connection might get a table that is long outdated.
                    let is_sent_away = peer.is_closing() && self.dataplane.standing.yields();
                    if !ending && (is_over || is_sent_away) {
                        ending = true;
                        connection.as_mut().graceful_shutdown();
                        check.as_mut().reset(now + LINGER);
                    } else if now < deadline {
                        check.as_mut().reset(deadline.min(now + head_timeout));
                    } else {
                        return peer.is_in_head();
                    }
                }
            }
        }
    }
}

/// A client's connection, with or without TLS.
trait ClientTransport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ClientTransport for T {}

type BoxedTransport = Box<dyn ClientTransport>;

/// A connection in hyper's hands, which reports input to its `Downstream`, and goes back to its owner when it is dropped.
struct LentStream {
    loan: Option<(BoxedTransport, oneshot::Sender<BoxedTransport>)>,
    peer: Arc<Downstream>,
    escaper: TargetEscaper,
    /// Whether output waits for the client to read.
    is_unflushed: bool,
    /// The next check, once the end of the input is held back.
    held_end: Option<Pin<Box<Sleep>>>,
}

impl LentStream {
    /// Holds back the end of the input while the client may be waiting for a response. hyper takes that end either always for
    /// the client's leaving, or never, and then a backend would not learn that nobody waits for its long poll.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let patience = if self.held_end.is_some() { HALF_CLOSE_TIMEOUT } else { HALF_CLOSE_WINDOW };
            if !self.peer.is_http1() || !(self.is_unflushed || self.peer.is_active_within(patience)) {
                return Poll::Ready(());
            }
            let check = self.held_end.get_or_insert_with(|| Box::pin(sleep(HALF_CLOSE_CHECK)));
            ready!(check.as_mut().poll(cx));
            check.as_mut().reset(Instant::now() + HALF_CLOSE_CHECK);
        }
    }

    fn stream(&mut self) -> Pin<&mut dyn ClientTransport> {
        Pin::new(&mut *self.loan.as_mut().expect("only drop ends the loan").0)
    }
}

impl Drop for LentStream {
    fn drop(&mut self) {
        if let Some((stream, owner)) = self.loan.take() {
            let _ = owner.send(stream);
        }
    }
}

impl AsyncRead for LentStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.escaper.take_overflow(buffer) {
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        ready!(self.stream().poll_read(cx, buffer))?;
        if buffer.filled().len() == before {
            return self.poll_end(cx).map(Ok);
        }
        if self.peer.received(&buffer.filled()[before..]) {
            self.escaper.begin_line();
        }
        self.escaper.escape(buffer, before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LentStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.is_unflushed = true;
        self.stream().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.is_unflushed = true;
        self.stream().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = self.stream().poll_flush(cx);
        self.is_unflushed = flushed.is_pending();
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}
