//! What the requests of one client connection share, and the body that a client sends.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::HeaderValue;
use tokio::time::Instant;

use crate::clock::LastSeen;
use crate::limits::{IDLE_TIMEOUT, STREAM_TIMEOUT};

/// The kind of listener on which a connection arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Entrance {
    Http,
    Https,
    /// The port of a single route, as the table names it.
    Port(u16),
}

/// A client's connection. All tasks that use it run on one thread, so its atomics need no order.
pub struct Downstream {
    pub entrance: Entrance,
    pub worker: usize,
    pub ip: IpAddr,
    pub ip_header: HeaderValue,
    pub port_header: HeaderValue,
    /// The number of `Occupation`s.
    busy: AtomicU32,
    served: AtomicBool,
    http2: AtomicBool,
    in_head: AtomicBool,
    closing: AtomicBool,
    /// Whether some of the last request's body has not been read.
    body_unread: AtomicBool,
    switched: AtomicBool,
    /// When the last body data passed, a request began or ended, or the first byte of a head arrived.
    progress: LastSeen,
}

impl Downstream {
    pub fn new(entrance: Entrance, worker: usize, ip: IpAddr, local_port: u16) -> Self {
        let ip = ip.to_canonical();
        Self {
            entrance,
            worker,
            ip,
            ip_header: HeaderValue::try_from(ip.to_string()).expect("an address is ASCII"),
            port_header: local_port.into(),
            busy: AtomicU32::new(0),
            served: AtomicBool::new(false),
            http2: AtomicBool::new(false),
            in_head: AtomicBool::new(false),
            closing: AtomicBool::new(false),
            body_unread: AtomicBool::new(false),
            switched: AtomicBool::new(false),
            progress: LastSeen::now(),
        }
    }

    /// Notes input, which between requests is the beginning of a head. Returns whether it surely begins a request line: it may
    /// also be the rest of a body that nobody wanted.
    pub fn received(&self, bytes: &[u8]) -> bool {
        if bytes.is_empty() || self.busy.load(Relaxed) > 0 || self.is_http2() || self.is_in_head() {
            return false;
        }
        if !self.served.load(Relaxed) && bytes.starts_with(b"PRI ") {
            self.http2.store(true, Relaxed);
        } else {
            self.in_head.store(true, Relaxed);
            self.progress.touch();
        }
        self.is_in_head() && !self.body_unread.load(Relaxed)
    }

    pub(crate) fn set_body_unread(&self, unread: bool) {
        self.body_unread.store(unread, Relaxed);
    }

    /// Notes that the connection turns into a tunnel.
    pub(crate) fn switch_protocols(&self) {
        self.switched.store(true, Relaxed);
    }

    /// Returns whether the connection carries HTTP/1.
    pub(crate) fn is_http1(&self) -> bool {
        !self.is_http2() && !self.switched.load(Relaxed)
    }

    /// Returns whether a request is under way, and has made progress within `time`.
    pub(crate) fn is_active_within(&self, time: Duration) -> bool {
        self.busy.load(Relaxed) > 0 && self.progress.get().elapsed() < time
    }

    pub(crate) fn is_http2(&self) -> bool {
        self.http2.load(Relaxed)
    }

    pub(crate) fn is_in_head(&self) -> bool {
        self.in_head.load(Relaxed)
    }

    /// Makes the next response the last one.
    pub(crate) fn close_after_response(&self) {
        self.closing.store(true, Relaxed);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Relaxed)
    }

    /// Returns when the connection is to be closed, unless something happens before.
    pub fn deadline(&self, head_timeout: Duration) -> Instant {
        let limit = if self.busy.load(Relaxed) > 0 {
            STREAM_TIMEOUT
        } else if self.is_in_head() || !(self.served.load(Relaxed) || self.is_http2()) {
            head_timeout
        } else {
            IDLE_TIMEOUT
        };
        self.progress.get() + limit
    }
}

/// Keeps a connection from being idle, for as long as a request or a body is under way.
pub struct Occupation(pub Arc<Downstream>);

impl Occupation {
    pub fn new(peer: Arc<Downstream>, http2: bool) -> Self {
        peer.busy.fetch_add(1, Relaxed);
        peer.served.store(true, Relaxed);
        peer.http2.store(http2, Relaxed);
        peer.in_head.store(false, Relaxed);
        peer.progress.touch();
        Self(peer)
    }

    pub fn touch(&self) {
        self.0.progress.touch();
    }
}

impl Drop for Occupation {
    fn drop(&mut self) {
        self.0.busy.fetch_sub(1, Relaxed);
        self.touch();
    }
}

/// How far a request's body is, which tells whose fault a failure or a timeout is.
pub struct UploadProgress {
    pub last_frame: LastSeen,
    pub awaits_client: AtomicBool,
    pub broken: AtomicBool,
    /// How many more bytes the route allows; negative once the body is too large.
    pub room: AtomicI64,
}

/// The body of a request on its way to a backend. The default is an empty one.
#[derive(Default)]
pub struct Upload(Option<(Incoming, Arc<UploadProgress>, Occupation)>);

impl Upload {
    pub fn new(body: Incoming, peer: &Arc<Downstream>) -> Self {
        Self((!body.is_end_stream()).then(|| {
            let progress = UploadProgress {
                last_frame: LastSeen::now(),
                awaits_client: false.into(),
                broken: false.into(),
                room: i64::MAX.into(),
            };
            (body, Arc::new(progress), Occupation::new(peer.clone(), peer.is_http2()))
        }))
    }

    /// Takes the body for a backend, which may read `bytes_max` of it.
    pub fn take(&mut self, bytes_max: u64) -> Self {
        if let Some((_, progress, _)) = &self.0 {
            progress.room.store(bytes_max.try_into().unwrap_or(i64::MAX), Relaxed);
        }
        Self(self.0.take())
    }

    pub async fn discard(mut self) {
        while let Some(Ok(_)) = self.frame().await {}
    }

    /// Returns `None` if there is no body.
    pub fn progress(&self) -> Option<Arc<UploadProgress>> {
        self.0.as_ref().map(|(_, progress, _)| progress.clone())
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some((body, progress, occupation)) = &mut self.0 else { return Poll::Ready(None) };
        let polled = Pin::new(&mut *body).poll_frame(cx);
        if matches!(polled, Poll::Ready(None)) || body.is_end_stream() {
            occupation.0.set_body_unread(false);
        }
        progress.awaits_client.store(polled.is_pending(), Relaxed);
        if let Poll::Ready(Some(frame)) = &polled {
            progress.broken.store(frame.is_err(), Relaxed);
            progress.last_frame.touch();
            occupation.touch();
            let bytes = frame.as_ref().ok().and_then(Frame::data_ref).map_or(0, Bytes::len) as i64;
            if progress.room.fetch_sub(bytes, Relaxed) < bytes {
                return Poll::Ready(Some(Err("the body is too large".into())));
            }
        }
        polled.map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|(body, ..)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |(body, ..)| body.size_hint())
    }
}
