//! Proxies a request to the leader, as Marathon's standbys do (marathon.md section 5.10): method, target and
//! body stay the same, headers of a single connection are left out, and the response is streamed back
//! unchanged.
//!
//! Errors are classified by whether the leader can have received the request: if it surely has not, the
//! request may be sent to the next leader.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{
    CaptureConnection, Connected, Connection, HttpConnector, capture_connection,
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use identity::NodeStream;
use master::context::{Leadership, MasterContext};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tower::{Service, ServiceExt};
use views::request::embed::FieldSet;

use crate::leader::leader_watch::LeaderWatch;
use crate::limits::{FORWARDED_MAX, HTTP_HEADER_SECONDS_MAX};
use crate::requests::cost::Cost;
use crate::requests::request::{ApiRequest, FORWARDED_FOR, LOCAL_CLIENT, MARATHON_VIA};
use crate::responses::error::{ApiError, ApiResult, NOT_LEADING};
use crate::transport::client_proof::ClientProof;

/// Time to connect to the leader, as Marathon's `--leader_proxy_connection_timeout`.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the head of the response, and then for each part of its body, as Marathon's
/// `--leader_proxy_read_timeout`. It is longer than `changes::PROPOSE_TIMEOUT`, so that the leader gives up
/// first and reports whether the outcome of a change is unknown.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the head if the leader itself waits for others, such as the receiver of a test message.
const WAITING_TIMEOUT: Duration = Duration::from_secs(28);
/// Time for a leader that was replaced to respond to a change that it had received.
pub(crate) const OLD_LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of idle connections to a leader, as Marathon's `--leader_proxy_max_open_connections`.
const IDLE_CONNECTIONS_MAX: usize = 64;
/// Time after which an idle connection is closed. The leader closes it after [`HTTP_HEADER_SECONDS_MAX`], and
/// a request must not be sent at that moment.
const IDLE_TIMEOUT: Duration = Duration::from_secs(HTTP_HEADER_SECONDS_MAX - 5);

/// Headers that concern a single connection (RFC 9110, section 7.6.1), in addition to those that `Connection`
/// names.
const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];
/// Headers that are replaced or left out: this master frames the body anew and has answered `Expect` itself,
/// and this master has already compared `Origin` with the `Host` that the client used.
const REPLACED_HEADERS: [&str; 4] = ["host", "content-length", "expect", "origin"];

/// Why an attempt to answer a request has failed.
#[derive(Debug)]
pub(crate) enum AttemptFailure {
    /// The request had no effect; another master may lead in a moment.
    NotApplied(ApiError),
    /// The leader received this read and closed the connection or did not respond. The read may be what
    /// crashed it.
    ReadFailed(ApiError),
    /// The request is not repeated, for example because the leader may have made the change.
    Final(ApiError),
}

/// A leader to which requests can be sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownLeader<'a> {
    /// `host:port` of its REST.
    pub http: &'a str,
    /// The leadership in which it has this address.
    pub leadership: &'a Leadership,
}

/// Sends requests to the leader and limits how many are in progress.
#[derive(Debug)]
pub(crate) struct LeaderProxy {
    client: Client<MasterConnector, Body>,
    slots: Arc<Semaphore>,
    via: HeaderValue,
    cluster: Arc<MasterContext>,
}

impl LeaderProxy {
    /// Creates the proxy of a master.
    pub fn new(cluster: &Arc<MasterContext>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_nodelay(true);
        let connector = MasterConnector { tcp, cluster: cluster.clone() };
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT);
        // An address that is not valid in a header cannot be reached either, so no request can come back to
        // it.
        let via = HeaderValue::try_from(via_value(&cluster.options.advertised_http))
            .unwrap_or(HeaderValue::from_static("1.1 gantry"));
        let slots = Arc::new(Semaphore::new(FORWARDED_MAX));
        Self { client: builder.build(connector), slots, via, cluster: cluster.clone() }
    }

    /// Sends the request to a leader. When another master becomes the leader, a read or a change that was not sent yet
    /// fails at once, and a change that may be in progress fails after [`OLD_LEADER_TIMEOUT`].
    pub async fn send(
        &self,
        watch: &LeaderWatch,
        request: &ApiRequest,
        body: Bytes,
        KnownLeader { http, leadership }: KnownLeader<'_>,
    ) -> Result<Response, AttemptFailure> {
        // Marathon's clients get Marathon's text, after an attempt.
        if self.cluster.leader_probes.has_failed(leadership) && FieldSet::of(&request.query).is_extended() {
            return Err(AttemptFailure::NotApplied(ApiError::try_later(format!(
                "this master cannot reach the REST API of the leader at {http}: open that port to all masters, or ask the \
                 leader itself"
            ))));
        }
        let slot = Arc::clone(&self.slots).try_acquire_owned();
        let slot = slot.map_err(|_| {
            AttemptFailure::NotApplied(ApiError::try_later(
                "this master proxies too many requests to the leader; try again",
            ))
        })?;
        let proxied = self.proxied(request, body, http).map_err(AttemptFailure::NotApplied)?;
        let mut response = self.response_head(watch, proxied, request, leadership).await?;
        if response.headers().contains_key(NOT_LEADING) {
            return Err(AttemptFailure::NotApplied(ApiError::no_leader()));
        }
        remove_hop_headers(response.headers_mut());
        self.add_via(response.headers_mut());
        let (head, incoming) = response.into_parts();
        let timeout = match request.cost {
            Cost::EventStream | Cost::LogStream | Cost::Outcome | Cost::Transfer => {
                BodyTimeout::LeaderChange(watch.watch_leadership(), leadership.clone())
            }
            _ => BodyTimeout::Idle(READ_TIMEOUT),
        };
        Ok(Response::from_parts(head, ProxiedBody { incoming, timeout, _slot: slot }.body()))
    }

    fn proxied(&self, request: &ApiRequest, body: Bytes, to: &str) -> ApiResult<Request<Body>> {
        let uri: Result<Uri, _> = format!("http://{to}{}", request.target).parse();
        let uri = uri.map_err(|_| ApiError::leader_refused())?;
        let mut headers = request.headers.clone();
        remove_hop_headers(&mut headers);
        for name in REPLACED_HEADERS {
            headers.remove(name);
        }
        if request.cost == Cost::Session {
            headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
            headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        }
        self.add_via(&mut headers);
        headers.remove(LOCAL_CLIENT);
        if request.client.proof == ClientProof::Trusted {
            headers.insert(LOCAL_CLIENT, HeaderValue::from_static("true"));
        }
        let mut forwarded_for: Vec<&[u8]> =
            headers.get_all(&FORWARDED_FOR).iter().map(HeaderValue::as_bytes).collect();
        let client = request.client.address.ip().to_string();
        forwarded_for.push(client.as_bytes());
        if let Ok(forwarded_for) = HeaderValue::from_bytes(&forwarded_for.join(&b","[..])) {
            headers.insert(FORWARDED_FOR, forwarded_for);
        }
        let body = if request.is_upload() { Body::new(request.take_upload()) } else { Body::from(body) };
        let mut proxied = Request::new(body);
        *proxied.method_mut() = request.method.clone();
        *proxied.uri_mut() = uri;
        *proxied.headers_mut() = headers;
        Ok(proxied)
    }

    fn add_via(&self, headers: &mut HeaderMap) {
        headers.append(HeaderName::from_static(MARATHON_VIA), self.via.clone());
        headers.append(header::VIA, self.via.clone());
    }

    /// Waits for the status and the headers of the response.
    async fn response_head(
        &self,
        watch: &LeaderWatch,
        mut request: Request<Body>,
        original: &ApiRequest,
        leadership: &Leadership,
    ) -> Result<hyper::Response<Incoming>, AttemptFailure> {
        let reads = original.is_read();
        let limit = match original.cost {
            Cost::Transfer => Duration::MAX,
            Cost::Waiting if !reads => WAITING_TIMEOUT,
            _ => READ_TIMEOUT,
        };
        let (mut connection, mut leadership_changes) =
            (capture_connection(&mut request), watch.watch_leadership());
        let was_sent = |connection: &mut CaptureConnection| connection.connection_metadata().is_some();
        let fail = |failure: ApiError, was_sent: bool| match (was_sent, reads) {
            (true, true) => AttemptFailure::ReadFailed(failure.retryable()),
            (true, false) => AttemptFailure::Final(failure.outcome_unknown()),
            (false, _) => AttemptFailure::NotApplied(failure.retryable()),
        };
        let mut response = std::pin::pin!(self.client.request(request));
        let result = tokio::select! {
            biased;
            result = tokio::time::timeout(limit, response.as_mut()) => result,
            () = leader_changed(&mut leadership_changes, leadership) => {
                if reads || !was_sent(&mut connection) {
                    return Err(fail(ApiError::leader_disconnected(), was_sent(&mut connection)));
                }
                tokio::time::timeout(OLD_LEADER_TIMEOUT, response).await
            }
        };
        match result {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if error.is_connect() => Err(fail(ApiError::leader_refused(), false)),
            Ok(Err(_)) => Err(fail(ApiError::leader_disconnected(), was_sent(&mut connection))),
            Err(_) => Err(fail(ApiError::gateway_timeout(), was_sent(&mut connection))),
        }
    }
}

/// Connects to other masters, with TLS if this one uses it.
#[derive(Clone, Debug)]
struct MasterConnector {
    tcp: HttpConnector,
    cluster: Arc<MasterContext>,
}

impl Service<Uri> for MasterConnector {
    type Response = TokioIo<MasterStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, master: Uri) -> Self::Future {
        let Self { tcp, cluster } = self.clone();
        let dial = move || {
            let connecting = tcp.clone().oneshot(master.clone());
            async move { connecting.await.map(TokioIo::into_inner).map_err(io::Error::other) }
        };
        Box::pin(async move {
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, cluster.connect_tls(dial)).await;
            Ok::<_, io::Error>(TokioIo::new(MasterStream(connected??.0)))
        })
    }
}

/// A connection to another master, as the HTTP client needs it.
struct MasterStream(NodeStream);

impl Connection for MasterStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for MasterStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for MasterStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Resolves when a master other than that of `leadership` leads, or the same one in another term.
pub(crate) async fn leader_changed(
    leadership_changes: &mut watch::Receiver<Leadership>,
    leadership: &Leadership,
) {
    let other = |now: &Leadership| now != leadership && (now.leading || now.leader_http.is_some());
    if leadership_changes.wait_for(other).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Removes the headers that concern a single connection.
fn remove_hop_headers(headers: &mut HeaderMap) {
    let named: Vec<String> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(',').map(|name| name.trim().to_ascii_lowercase()))
        .collect();
    for name in HOP_BY_HOP.into_iter().chain(named.iter().map(String::as_str)) {
        headers.remove(name);
    }
}

/// When to abort a response that the leader has stopped sending.
enum BodyTimeout {
    /// After this time without data.
    Idle(Duration),
    /// When another master leads. A task log that is followed may have no new lines for days; once there is a
    /// new leader, the agents connect to it.
    LeaderChange(watch::Receiver<Leadership>, Leadership),
}

/// The body of a proxied response. It reads from the leader only as fast as the client reads.
struct ProxiedBody {
    incoming: Incoming,
    timeout: BodyTimeout,
    _slot: OwnedSemaphorePermit,
}

impl ProxiedBody {
    fn body(self) -> Body {
        if hyper::body::Body::is_end_stream(&self.incoming) {
            return Body::new(self.incoming);
        }
        Body::from_stream(stream::try_unfold(self, |mut parts| async {
            Ok::<_, io::Error>(parts.next().await?.map(|data| (data, parts)))
        }))
    }

    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            let next = self.incoming.frame();
            let frame = match &mut self.timeout {
                BodyTimeout::Idle(limit) => {
                    tokio::time::timeout(*limit, next).await.map_err(io::Error::other)?
                }
                BodyTimeout::LeaderChange(changes, leadership) => tokio::select! {
                    biased;
                    frame = next => frame,
                    () = leader_changed(changes, leadership) => {
                        return Err(io::Error::other("another master leads"));
                    }
                },
            };
            match frame.transpose().map_err(io::Error::other)?.map(hyper::body::Frame::into_data) {
                None => return Ok(None),
                Some(Ok(data)) => return Ok(Some(data)),
                // Trailers are ignored; masters do not send any.
                Some(Err(_)) => {}
            }
        }
    }
}

/// Returns the value that this master adds to the `Via` headers of requests that it proxies.
pub(crate) fn via_value(advertised_http: &str) -> String {
    format!("1.1 {advertised_http}")
}
