//! Accepts and serves HTTP connections, with limits on their number and on the time that a client may take.

use std::io::Write;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::rt::{Sleep, Timer};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use identity::NodeStream;
use master::context::MasterContext;
use parking_lot::Mutex;
use rustix::net::sockopt;
use socket2::SockRef;
use system::connection_limits::{Activity, ConnectionLimits, ConnectionSlot, Limiter, TrackedStream};
use system::streams::{BoxedStream, ByteStream};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::limits::{
    HTTP_CONNECTIONS_MAX, HTTP_CONNECTIONS_PER_ADDRESS_MAX, HTTP_HEAD_BYTES_MAX, HTTP_HEADER_SECONDS_MAX,
    HTTP_WRITE_SECONDS_MAX,
};
use crate::responses::error::TRY_LATER;
use crate::transport::client_proof::ClientProof;
use crate::transport::request_handler::RequestHandler;

/// Time for requests in progress to finish after a shutdown has begun.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// Pause after `accept` has failed, for example because the process has no file descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A connection may be closed in favour of a stream, a large response or a large body of another one only after it has waited for
/// its client for this long.
pub(crate) const CLIENT_PATIENCE: Duration = Duration::from_secs(1);

/// Bytes of a response that the kernel may buffer before it sends them. The default is up to 4 MB for each
/// connection.
const UNSENT_BYTES: u32 = 128 * 1024;

/// Time without data after which the kernel asks the machine of a client for a sign of life, interval at which it repeats
/// that, and number of questions without an answer after which the connection is closed: two minutes in all.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 6;

/// Limits on the number of connections, in total and per client address. A new connection always gets the slot of the one that
/// has waited for its client for longest, also if that was not long. Otherwise clients that send nothing, and connect again as
/// soon as they are closed, would take each slot that gets free from clients that send their request at once.
pub(crate) const CONNECTION_LIMITS: ConnectionLimits = ConnectionLimits {
    total: HTTP_CONNECTIONS_MAX,
    per_address: HTTP_CONNECTIONS_PER_ADDRESS_MAX,
    patience: Duration::ZERO,
};
/// The response to a connection beyond the limits. Its request is not read.
const TOO_MANY_CONNECTIONS: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nX-Gantry-Try-Later: true\r\nConnection: close\r\n\
    Content-Type: application/json\r\nContent-Length: 34\r\n\r\n{\"message\":\"Too many connections\"}";

/// The client's end of a connection; the server adds it to the extensions of every request.
#[derive(Clone, Debug)]
pub(crate) struct ClientConnection {
    /// Address of the client.
    pub address: SocketAddr,
    /// Shows whether the connection waits for its client or for this master.
    pub activity: Arc<Activity>,
    /// The connection's slot within the limits, until it is closed.
    slot: Weak<ConnectionSlot>,
    /// What the connection proves.
    pub proof: ClientProof,
    /// Whether the cluster is one person's, and another user of this machine has connected.
    pub is_other_user: bool,
}

impl ClientConnection {
    /// Returns a connection of this machine. It also stands for that of a request that has none (tests,
    /// embedding).
    pub fn local() -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        Self {
            address,
            activity: Arc::default(),
            slot: Weak::new(),
            proof: ClientProof::Trusted,
            is_other_user: false,
        }
    }

    /// Exempts the connection from the limit for each address from now on.
    pub fn exempt_from_address_limit(&self) {
        if let Some(slot) = self.slot.upgrade() {
            slot.exempt_from_address_limit();
        }
    }
}

/// Accepts connections until `shutdown`, then waits up to [`SHUTDOWN_GRACE`] and a second for the open ones.
pub(crate) async fn serve(
    listener: TcpListener,
    handler: RequestHandler,
    cluster: Arc<MasterContext>,
    limits: ConnectionLimits,
    shutdown: CancellationToken,
) -> std::io::Result<()> {
    let (limiter, connections) = (Limiter::new(limits), TaskTracker::new());
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "http accept failed");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let activity = Arc::default();
        let Some(slot) = limiter.admit(address.ip(), &activity).map(Arc::new) else {
            refuse(stream);
            continue;
        };
        let proof = ClientProof::Plain;
        let is_other_user = cluster.options.is_personal && system::local_peer::is_of_other_user(&stream);
        let client =
            ClientConnection { address, activity, slot: Arc::downgrade(&slot), proof, is_other_user };
        if let Err(error) = set_options(&stream) {
            tracing::debug!(%error, "http connection without its options");
        }
        let served = serve_client(stream, client, handler.clone(), cluster.clone(), shutdown.clone());
        connections.spawn(async move {
            served.await;
            drop(slot);
        });
    }
    connections.close();
    let _ = tokio::time::timeout(SHUTDOWN_GRACE + Duration::from_secs(1), connections.wait()).await;
    Ok(())
}

/// Sets the options of the socket of a client.
pub(crate) fn set_options(stream: &TcpStream) -> std::io::Result<()> {
    // Without Nagle's algorithm small responses are sent at once. The limit on unsent bytes keeps large ones from filling
    // the kernel's memory.
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES)?;
    // A log without new lines sends nothing, and would otherwise be followed for ever by a client whose machine is gone.
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    sockopt::set_socket_keepalive(stream, true)?;
    Ok(())
}

/// Serves clients of this machine until `shutdown`, like [`serve`]. Only the user of this process and root can use the
/// socket, so their number is not limited.
pub(crate) async fn serve_local(
    listener: UnixListener,
    handler: RequestHandler,
    shutdown: CancellationToken,
) {
    let connections = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let client = ClientConnection::local();
                connections.spawn(serve_connection(stream, client, handler.clone(), shutdown.clone()));
            }
            Err(error) => {
                tracing::warn!(%error, "accepting a connection of this machine failed");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    connections.close();
    let _ = tokio::time::timeout(SHUTDOWN_GRACE + Duration::from_secs(1), connections.wait()).await;
}

/// Does the TLS handshake if the client begins one, and serves its requests.
async fn serve_client(
    stream: TcpStream,
    mut client: ClientConnection,
    handler: RequestHandler,
    cluster: Arc<MasterContext>,
    shutdown: CancellationToken,
) {
    if cluster.tls.identity().is_none() {
        return serve_connection(stream, client, handler, shutdown).await;
    }
    // Boxed, since the task of the connection would keep the memory of the handshake.
    let opening = Box::pin(async {
        if !NodeStream::begins_with_tls(&stream).await? {
            return Ok(Err(stream));
        }
        cluster.accept_tls(stream).await.map(Ok)
    });
    let opened = tokio::select! {
        () = shutdown.cancelled() => return,
        () = client.activity.closed() => return,
        opened = tokio::time::timeout(Duration::from_secs(HTTP_HEADER_SECONDS_MAX), opening) => opened,
    };
    match opened.map_err(std::io::Error::from).flatten() {
        Ok(Ok((stream, remote))) => {
            client.proof = match remote.master() {
                Some((id, certified)) => ClientProof::Master(id, certified),
                None => ClientProof::Encrypted,
            };
            serve_connection(stream, client, handler, shutdown).await;
        }
        Ok(Err(stream)) => serve_connection(stream, client, handler, shutdown).await,
        Err(error) => tracing::debug!(%error, "http connection closed before its first request"),
    }
}

/// Sends [`TOO_MANY_CONNECTIONS`] without waiting for the socket, and closes the connection.
fn refuse(stream: TcpStream) {
    if let Ok(mut stream) = stream.into_std() {
        let _ = stream.write(TOO_MANY_CONNECTIONS);
    }
}

/// Limits the time for the headers of each request of a connection. hyper begins a time for each request and drops it a moment
/// later, so all of them share one timer of the runtime, which is only set again when it has expired.
#[derive(Clone)]
struct HeaderTimer(Arc<Mutex<Pin<Box<tokio::time::Sleep>>>>);

impl HeaderTimer {
    fn new(limit: Duration) -> Self {
        Self(Arc::new(Mutex::new(Box::pin(tokio::time::sleep(limit)))))
    }
}

impl Timer for HeaderTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(HeaderDeadline { timer: self.clone(), deadline: deadline.into() })
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into()
    }
}

/// Resolves at a time that is later than those before it.
struct HeaderDeadline {
    timer: HeaderTimer,
    deadline: tokio::time::Instant,
}

impl Future for HeaderDeadline {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut timer = self.timer.0.lock();
        loop {
            ready!(timer.as_mut().poll(context));
            if timer.deadline() >= self.deadline {
                return Poll::Ready(());
            }
            timer.as_mut().reset(self.deadline);
        }
    }
}

impl Sleep for HeaderDeadline {}

/// Why this master ends a connection.
enum ConnectionEnd {
    /// The limits on connections have closed it in favour of another one.
    Closed,
    /// The client does not read.
    Unread,
    /// The master shuts down.
    Shutdown,
}

/// Ends the connection with a response that says that there is too much to do. A client that opens a new connection for each
/// refused request would otherwise soon have as many as its address may have, and lock out others there. Another master that
/// proxies requests keeps its connection.
fn close_if_refused(mut response: Response, slot: &Weak<ConnectionSlot>) -> Response {
    let is_client = || slot.upgrade().is_some_and(|slot| slot.counts_for_address());
    if response.headers().contains_key(TRY_LATER) && is_client() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Serves the requests of one connection until it ends.
pub(crate) fn serve_connection(
    stream: impl ByteStream + 'static,
    peer: ClientConnection,
    handler: RequestHandler,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> {
    serve_boxed(Box::new(stream), peer, handler, shutdown)
}

async fn serve_boxed(
    stream: BoxedStream,
    peer: ClientConnection,
    handler: RequestHandler,
    shutdown: CancellationToken,
) {
    let activity = peer.activity.clone();
    let stream = TrackedStream::new(stream, activity.clone());
    let service = hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        let slot = peer.slot.clone();
        let answering = handler.answer(request.map(Body::new));
        answering.map_ok(move |response| close_if_refused(response, &slot))
    });
    let mut builder = http1::Builder::new();
    let header_time = Duration::from_secs(HTTP_HEADER_SECONDS_MAX);
    builder.timer(HeaderTimer::new(header_time)).header_read_timeout(header_time);
    // The limit also bounds how much of a response hyper buffers.
    builder.max_buf_size(HTTP_HEAD_BYTES_MAX);
    // A connection that is upgraded to a WebSocket ends here, and `exec` takes it over.
    let connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
    let mut connection = std::pin::pin!(connection);
    // The set polls this only after it was woken for it, and not several times with each request.
    let mut ending = FuturesUnordered::from_iter([async {
        tokio::select! {
            () = activity.closed() => ConnectionEnd::Closed,
            () = activity.stuck(Duration::from_secs(HTTP_WRITE_SECONDS_MAX)) => ConnectionEnd::Unread,
            () = shutdown.cancelled() => ConnectionEnd::Shutdown,
        }
    }]);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        Some(end) = ending.next() => match end {
            ConnectionEnd::Closed => return,
            ConnectionEnd::Unread => {
                return tracing::debug!("http connection closed: the client does not read");
            }
            ConnectionEnd::Shutdown => {
                connection.as_mut().graceful_shutdown();
                match tokio::time::timeout(SHUTDOWN_GRACE, connection).await {
                    Ok(ended) => ended,
                    Err(_) => return,
                }
            }
        },
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "http connection failed");
    }
}
