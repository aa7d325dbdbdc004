//! The limits of an ingress, each with the reason for its value.

use std::time::Duration;

/// The target and headers of a request, beyond which it gets 431. Backends rarely accept more.
pub(crate) const HEAD_BYTES_MAX: usize = 32 * 1024;
/// The headers of a request, beyond which it gets 431. Browsers send about twenty, and hyper parses this many on the stack.
pub(crate) const HEADERS_MAX: usize = 100;
/// The default time for a TLS handshake, and for a request's head from its first byte, after which it gets 408. It leaves
/// room for three retransmissions.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The default time that a request may make no progress before its response begins. It then gets 408 if its body has
/// stalled, and otherwise 504. marathon-lb has the same.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client's connection stays open without a request. Cloud load balancers reuse theirs for 60 s, and must be
/// the ones to close.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// How long a connection with unfinished responses may carry no body data. Event streams are often quiet for minutes.
pub const STREAM_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long an HTTP client may leave data unread or unacknowledged, while it occupies a backend.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long input is discarded before a connection or an HTTP/2 stream is closed. Unread input causes a reset, which can
/// destroy the response that says what was wrong.
pub(crate) const LINGER: Duration = Duration::from_secs(2);
/// A client that closes its side of a connection this soon after a request may be waiting for the response. Later, it has left.
pub(crate) const HALF_CLOSE_WINDOW: Duration = Duration::from_millis(500);
/// How long the response to such a client may make no progress. If it has left after all, its backend works this long in vain.
pub(crate) const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The headers of a response, beyond which the client gets 502. Browsers keep 180 cookies for a site, and each takes one.
pub(crate) const RESPONSE_HEADERS_MAX: usize = 256;
/// What is buffered for each direction of an HTTP/1.1 connection or an HTTP/2 stream. A response's head must fit.
pub const BUFFER_BYTES: usize = 64 * 1024;
/// Concurrent requests on one HTTP/2 connection. RFC 9113 recommends at least 100.
pub(crate) const STREAMS_MAX: u32 = 128;
/// The unread data of one HTTP/2 stream, which allows 10 MB/s at a round trip of 50 ms.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 512 * 1024;
/// Client connections; further ones wait in the kernel. At about 30 kB each, they fit a small machine. The limit is a third
/// of the process's limit of open files if that is less.
pub(crate) const CONNECTIONS_MAX: u32 = 50_000;

/// The attempts to connect and send for one request. A retry prefers another machine, so this outlasts three broken ones. An
/// attempt to connect that gets no answer does not count: the backend may be busy, and is tried until the request's timeout.
pub const ATTEMPTS_MAX: usize = 4;
/// How long a backend may take to accept a connection before it is ejected. That is far more than a round trip in a cluster,
/// and less than the second after which TCP would try again.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The most for an ejected backend that is tried for want of another. Each attempt takes a random time up to this, so that
/// requests that came together do not overflow the backend's queue together again.
pub(crate) const LAST_RESORT_CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a backend's machine may acknowledge nothing before the backend is ejected. Linux answers keepalive probes only
/// once in 500 ms, so this is the least that survives a lost answer, and it keeps requests away within 2 s of a cut.
pub const SILENCE_MAX: Duration = Duration::from_millis(1750);
/// How long a quiet connection survives without an answer from the other machine. The masters give up on one after about 85 s.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(120);
/// How often an ejected backend is tried, with a connection that carries no request.
pub(crate) const EJECTION_INTERVAL: Duration = Duration::from_secs(1);
/// How long an idle HTTP/1.1 connection to a backend is reused. Gunicorn closes one after 2 s, and a request that crosses
/// the close could not be repeated.
pub(crate) const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long another ingress may take to say whether it is ready. A lost SYN is repeated after a second.
pub(crate) const READINESS_TIMEOUT: Duration = Duration::from_millis(1500);

/// The clients of one UDP port, each of which takes a socket. A further one displaces the longest idle.
pub(crate) const UDP_FLOWS_MAX: usize = 4096;
/// How many it displaces. Finding them reads all flows, which each new client must not cause.
pub(crate) const UDP_FLOWS_EVICTED: usize = 128;
/// How long a UDP client keeps its backend without a datagram. Linux's connection tracking has the same.
pub(crate) const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a process that was replaced serves its remaining connections, so that old programs do not pile up.
pub(crate) const RETIREMENT_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a process that is stopped waits for its requests. That is well within what service managers allow.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// One message on the control socket, which is enough for 10,000 routes with a certificate each.
pub const MESSAGE_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// One exchange on the control socket, which may include writing the table to a busy disk.
pub(crate) const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);
/// The size at which the access log is rotated. One older file is kept, so together they hold over 500,000 requests.
pub(crate) const ACCESS_LOG_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// How long the record of a request waits for others, before they are written together.
pub const RECORD_DELAY: Duration = Duration::from_millis(50);
/// The records of one worker that wait for the disk, and as many of errors and slow requests. That is some 15,000 of each. Further
/// ones become a gap, so that the disk cannot delay requests.
pub(crate) const RECORD_BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The records that wait for an agent which is away: about 250,000. Further ones become a gap.
pub(crate) const SPOOL_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Beyond this, only errors and slow requests are added to them.
pub(crate) const SPOOL_ORDINARY_BYTES_MAX: u64 = 48 * 1024 * 1024;
/// What is recorded of a request's path, and of its host and method. Real ones are far shorter.
pub(crate) const RECORDED_TEXT_BYTES_MAX: usize = 512;

/// The clients that one rate limit tells apart, in about 4 MB. Further ones share a single allowance.
pub(crate) const RATE_CLIENTS_MAX: usize = 65_536;
/// How long a request may wait for its password to be hashed, or for an authentication service.
pub(crate) const AUTH_TIMEOUT: Duration = Duration::from_secs(10);
