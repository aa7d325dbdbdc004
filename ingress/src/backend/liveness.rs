//! Notices that the machine at the other end of a connection is gone.
//!
//! A slow app must not be taken for a dead machine, so only acknowledgements count, which the kernel sends whatever the app
//! does. `TCP_USER_TIMEOUT` cannot do this: it also ends an upload to an app that is merely not reading.
//!
//! Silence may be a short outage, which TCP survives. So it only keeps new traffic away, and ends a connection only once the
//! masters have given up its task too.

use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::Backend;
use crate::limits::{OUTAGE_MAX, SILENCE_MAX};

/// The silence after which the kernel sends a keepalive probe. It accepts nothing shorter.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// The same for a connection that may be quiet for long.
const QUIET_PROBE_AFTER: Duration = Duration::from_secs(30);
/// The time between checks of a connection whose probe is unanswered.
const RECHECK: Duration = Duration::from_millis(150);
/// So many probes, one for each check, span the 500 ms in which Linux answers only one (`tcp_invalid_ratelimit`).
const PROBES_MIN: u8 = 5;

fn probe(stream: &TcpStream, after: Duration, interval: Duration) -> io::Result<()> {
    let count = (OUTAGE_MAX - after).as_secs() / interval.as_secs();
    let probes = TcpKeepalive::new().with_time(after).with_interval(interval).with_retries(count as u32);
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&probes)
}

/// Sets up a connection that may be quiet for long. A dead peer is found after [`OUTAGE_MAX`].
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    probe(stream, QUIET_PROBE_AFTER, QUIET_PROBE_AFTER / 3)
}

/// A connection to a backend. It tells the backend whether its machine answers, and its reads fail once that is silent and the
/// task is given up.
pub struct WatchedStream {
    stream: TcpStream,
    /// Weak, since an idle connection does not keep a backend from counting as drained.
    backend: Weak<Backend>,
    check: Pin<Box<Sleep>>,
    /// No checks are made until this completes.
    pause: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    is_tunnel: bool,
    /// The kernel reports a reset only once, so if a write got it, the input would seem to end in order.
    was_reset: bool,
}

impl WatchedStream {
    /// Watches a connection for HTTP.
    pub fn new(stream: TcpStream, backend: &Arc<Backend>) -> io::Result<Self> {
        probe(&stream, PROBE_AFTER, PROBE_AFTER)?;
        let check = Box::pin(sleep(PROBE_AFTER + RECHECK));
        Ok(Self {
            stream,
            backend: Arc::downgrade(backend),
            check,
            pause: None,
            is_tunnel: false,
            was_reset: false,
        })
    }

    /// Watches the connection only once its task is given up. A probe each second is too much for thousands of quiet WebSockets.
    pub(crate) fn into_tunnel(self, backend: &Backend) -> io::Result<Self> {
        keep_alive(&self.stream)?;
        Ok(Self { pause: Some(Box::pin(backend.until_given_up())), is_tunnel: true, ..self })
    }

    /// Returns the time to the next check, or an error if the connection is to end.
    fn examine(&self) -> io::Result<Duration> {
        let Some(backend) = self.backend.upgrade() else { return Ok(PROBE_AFTER) };
        let info = tcp_info(&self.stream)?;
        let silence = Duration::from_millis(info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv).into());
        backend.heard(silence);
        if silence <= PROBE_AFTER {
            return Ok(PROBE_AFTER + RECHECK - silence);
        }
        // Silence alone proves nothing: a peer with a full window is probed at ever longer intervals.
        let is_unanswered = info.tcpi_probes >= PROBES_MIN || info.tcpi_retransmits >= 2;
        if silence >= SILENCE_MAX && is_unanswered {
            backend.unanswered();
        }
        if backend.is_silent() && backend.is_given_up() {
            return Err(ErrorKind::TimedOut.into());
        }
        if info.tcpi_probes >= PROBES_MIN {
            return Ok(if silence < SILENCE_MAX { SILENCE_MAX - silence } else { PROBE_AFTER });
        }
        // Setting an idle time that has already passed sends another probe at once.
        probe(&self.stream, PROBE_AFTER, PROBE_AFTER)?;
        Ok(RECHECK)
    }
}

/// Returns whether an error means that the other end has closed the connection, rather than vanished.
pub(crate) fn is_closed_by_peer(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::NotConnected)
}

fn tcp_info(stream: &TcpStream) -> io::Result<libc::tcp_info> {
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the struct holds only integers, so zero is a valid value, and the kernel writes at most `length` bytes.
    unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let target = (&raw mut info).cast();
        match libc::getsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, target, &mut length) {
            0 => Ok(info),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        if Pin::new(&mut self.stream).poll_read(cx, buffer)?.is_ready() {
            let is_cut = self.was_reset && buffer.filled().len() == before;
            return Poll::Ready(if is_cut { Err(ErrorKind::ConnectionReset.into()) } else { Ok(()) });
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        loop {
            ready!(self.check.as_mut().poll(cx));
            let next = Instant::now() + self.examine()?;
            self.check.as_mut().reset(next);
        }
    }
}

impl AsyncWrite for WatchedStream {
    /// Discards a request that the backend no longer reads. It may have sent a response first, such as 413, which hyper would
    /// not read after a failed write.
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(match ready!(Pin::new(&mut self.stream).poll_write(cx, bytes)) {
            Err(error) if !self.is_tunnel && is_closed_by_peer(&error) => {
                self.was_reset |= error.kind() == ErrorKind::ConnectionReset;
                Ok(bytes.len())
            }
            written => written,
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
