//! One task's address: whether it answers, and the pooled connections to it.

pub mod liveness;
pub mod tls;

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::{Mutex, MutexGuard};
use routes::{BackendProtocol, BackendTask, PortTransport};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;

use crate::clock::LastSeen;
use crate::limits::{
    BUFFER_BYTES, CONNECT_TIMEOUT, EJECTION_INTERVAL, LAST_RESORT_CONNECT_TIMEOUT, POOL_IDLE_TIMEOUT,
    RESPONSE_HEADERS_MAX, SILENCE_MAX, STREAM_WINDOW_BYTES,
};
use crate::metrics::AnswerCounters;
use crate::peer::Upload;
use liveness::WatchedStream;
use tls::{TlsClient, TlsPeer};

/// A backend, shared by all routes and tables that name it. Only tables and traffic in flight hold strong references.
pub struct Backend {
    pub address: SocketAddr,
    /// The value of sticky cookies, which is the same on every ingress.
    pub token: u64,
    pub answers: AnswerCounters,
    /// The address as text, and the task that has it, for the records of requests.
    pub name: String,
    pub task: ArcSwap<BackendTask>,
    transport: PortTransport,
    tls: Option<TlsClient>,
    ejected: AtomicBool,
    /// When its machine last acknowledged something, on any connection.
    heard: LastSeen,
    silent: AtomicBool,
    /// Whether the masters no longer expect the task to run.
    given_up: watch::Sender<bool>,
    /// One for each worker, so only the sweep ever contends for a lock.
    pools: Box<[Mutex<BackendPool>]>,
}

#[derive(Default)]
struct BackendPool {
    /// Idle connections, the most recently used last.
    http1: Vec<(Instant, http1::SendRequest<Upload>)>,
    http2: Option<http2::SendRequest<Upload>>,
}

/// An HTTP connection to a backend.
pub enum BackendLink {
    Http1(http1::SendRequest<Upload>),
    Http2(http2::SendRequest<Upload>),
}

impl BackendLink {
    /// Sends a request. The error contains it if nothing of it was sent.
    pub fn send(
        &mut self,
        request: Request<Upload>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<Upload>>>> {
        // An `async fn` would copy the request into its future and out again.
        match self {
            Self::Http1(sender) => Either::Left(sender.try_send_request(request)),
            Self::Http2(sender) => Either::Right(sender.try_send_request(request)),
        }
    }
}

impl Backend {
    pub fn new(address: SocketAddr, transport: PortTransport, workers: usize) -> Self {
        // FNV-1a, because the hash of the standard library may change between releases.
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        let name = address.to_string();
        let token = name.bytes().fold(0xcbf2_9ce4_8422_2325, mix);
        let pools = (0..workers).map(|_| Mutex::default()).collect();
        Self {
            address,
            token,
            answers: AnswerCounters::default(),
            name,
            task: ArcSwap::default(),
            transport,
            tls: None,
            ejected: false.into(),
            heard: LastSeen::now(),
            silent: false.into(),
            given_up: watch::Sender::new(false),
            pools,
        }
    }

    pub fn set_task(&self, task: Option<BackendTask>) {
        if let Some(task) = task
            && task != **self.task.load()
        {
            self.task.store(task.into());
        }
    }

    pub fn with_tls(self, peer: Option<&TlsPeer>) -> Self {
        Self { tls: peer.map(|peer| TlsClient::new(peer, self.address.ip())), ..self }
    }

    /// Notes that the backend's machine acknowledged something `ago`.
    pub fn heard(&self, ago: Duration) {
        self.heard.advance(ago);
        if ago < SILENCE_MAX {
            self.silent.store(false, Relaxed);
        }
    }

    /// Notes that a connection gets no answers. While others do, it has only lost some packets.
    pub fn unanswered(self: &Arc<Self>) {
        // The connections' clocks tick in steps of up to 10 ms, so this one's last answer may seem a little younger.
        if self.heard.get().elapsed() + Duration::from_millis(20) >= SILENCE_MAX {
            self.silent.store(true, Relaxed);
            self.eject(&"its machine does not answer");
        }
    }

    pub fn is_silent(&self) -> bool {
        self.silent.load(Relaxed)
    }

    pub(crate) fn set_given_up(&self, given_up: bool) {
        self.given_up.send_if_modified(|known| std::mem::replace(known, given_up) != given_up);
    }

    pub fn is_given_up(&self) -> bool {
        *self.given_up.borrow()
    }

    /// Completes when the task is given up, and does not hold the backend.
    pub(crate) fn until_given_up(&self) -> impl Future<Output = ()> + use<> {
        let mut given_up = self.given_up.subscribe();
        async move { drop(given_up.wait_for(|given_up| *given_up).await) }
    }

    /// Returns whether a failure to connect may pass by itself: a full queue and an outage both answer nothing.
    pub(crate) fn may_be_busy(&self, error: &io::Error) -> bool {
        error.kind() == io::ErrorKind::TimedOut && !self.is_given_up()
    }

    pub(crate) fn is_ejected(&self) -> bool {
        self.ejected.load(Relaxed)
    }

    /// Keeps traffic away until the backend accepts a connection again. UDP has no such test, and returns after a pause.
    pub(crate) fn eject(self: &Arc<Self>, reason: &dyn std::fmt::Display) {
        if self.ejected.swap(true, Relaxed) {
            return;
        }
        let (backend, address, transport) = (Arc::downgrade(self), self.address, self.transport);
        tracing::warn!("backend {address} is ejected: {reason}");
        tokio::spawn(async move {
            sleep(EJECTION_INTERVAL).await;
            while backend.strong_count() > 0
                && transport == PortTransport::Tcp
                && connect_within(address, CONNECT_TIMEOUT).await.is_err()
            {
                sleep(EJECTION_INTERVAL).await;
            }
            if let Some(backend) = backend.upgrade() {
                tracing::info!("backend {address} gets traffic again");
                backend.heard(Duration::ZERO);
                backend.ejected.store(false, Relaxed);
            }
        });
    }

    /// Opens a TCP connection, and ejects the backend if that fails.
    pub async fn connect(self: &Arc<Self>) -> io::Result<TcpStream> {
        let mut limit = CONNECT_TIMEOUT;
        if self.is_ejected() {
            let fraction = RandomState::new().hash_one(()) as f64 / u64::MAX as f64;
            limit += (LAST_RESORT_CONNECT_TIMEOUT - CONNECT_TIMEOUT).mul_f64(fraction);
        }
        let connected = connect_within(self.address, limit).await;
        connected.inspect(|_| self.heard(Duration::ZERO)).inspect_err(|error| {
            // A lack of descriptors here is no fault of the backend.
            if !matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) {
                self.eject(error);
            }
        })
    }

    /// Opens an HTTP connection, which runs on the caller's thread.
    pub async fn open(self: &Arc<Self>, worker: usize, protocol: BackendProtocol) -> io::Result<BackendLink> {
        let stream = WatchedStream::new(self.connect().await?, self)?;
        match &self.tls {
            None => self.handshake(stream, worker, protocol).await,
            Some(tls) => {
                Box::pin(async {
                    self.handshake(tls.connect(stream, protocol).await?, worker, protocol).await
                })
                .await
            }
        }
    }

    async fn handshake(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        worker: usize,
        protocol: BackendProtocol,
    ) -> io::Result<BackendLink> {
        let stream = TokioIo::new(stream);
        if protocol == BackendProtocol::Http1 {
            let mut builder = http1::Builder::new();
            // One copy of a small message costs less than a vectored write.
            builder.max_buf_size(BUFFER_BYTES).writev(false).max_headers(RESPONSE_HEADERS_MAX);
            // Browsers accept both, and RFC 9112 has a proxy repair them (sections 5.1 and 5.2).
            builder.allow_spaces_after_header_name_in_responses(true);
            builder.allow_obsolete_multiline_headers_in_responses(true);
            let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
            tokio::spawn(connection.with_upgrades());
            return Ok(BackendLink::Http1(sender));
        }
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(STREAM_WINDOW_BYTES).max_send_buf_size(BUFFER_BYTES);
        // Clients share the connection, and those that stop reading must not use up its window.
        builder.initial_connection_window_size(1 << 30).max_header_list_size(BUFFER_BYTES as u32);
        let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        self.pool(worker).http2 = Some(sender.clone());
        Ok(BackendLink::Http2(sender))
    }

    fn pool(&self, worker: usize) -> MutexGuard<'_, BackendPool> {
        self.pools[worker].lock()
    }

    /// Takes a pooled connection.
    pub fn reuse(&self, worker: usize, protocol: BackendProtocol) -> Option<BackendLink> {
        let mut pool = self.pool(worker);
        if protocol == BackendProtocol::H2c {
            return pool.http2.clone().filter(|sender| !sender.is_closed()).map(BackendLink::Http2);
        }
        std::iter::from_fn(|| pool.http1.pop())
            .find(|(since, sender)| sender.is_ready() && since.elapsed() < POOL_IDLE_TIMEOUT)
            .map(|(_, sender)| BackendLink::Http1(sender))
    }

    /// Returns a connection to the pool, if it can take another request.
    pub fn release(&self, worker: usize, link: BackendLink) {
        if let BackendLink::Http1(sender) = link
            && sender.is_ready()
        {
            self.pool(worker).http1.push((Instant::now(), sender));
        }
    }

    /// Closes the connections that have been idle for too long.
    pub fn sweep(&self) {
        for worker in 0..self.pools.len() {
            self.pool(worker).http1.retain(|(since, _)| since.elapsed() < POOL_IDLE_TIMEOUT);
        }
    }
}

/// Begins a second connection after half of the time, so that one lost packet ejects no backend.
async fn connect_within(address: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    let second = async {
        sleep(limit / 2).await;
        timeout(limit / 2, TcpStream::connect(address)).await?
    };
    tokio::select! {
        biased;
        connected = TcpStream::connect(address) => connected,
        connected = second => connected,
    }
}
