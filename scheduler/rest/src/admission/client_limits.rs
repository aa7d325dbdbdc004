//! Limits the event streams, task logs, commands in tasks, transfers, large responses and large request bodies that are
//! open at once.
//!
//! Each kind has its own [`Limiter`]. Streams take at most three quarters of all connections, so that other
//! requests find a free one. A request that another master proxies counts for the address of its client.
//!
//! One more limiter counts bytes: what waits in this master until clients read it. These are responses that are made as a whole,
//! such as plans, and what agents have sent of logs and of commands in tasks. Event streams and lists make each part when
//! the client has taken the one before it, so they hold little.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use api::limits::EXEC_SESSIONS_PER_ADDRESS_MAX;
use axum::body::{Body, HttpBody};
use axum::http::header;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use master::context::MasterContext;
use spec::limits::LOG_STREAMS_MAX;
use state::State;
use system::connection_limits::{ConnectionLimits, ConnectionSlot, Limiter, UnreadBytes, WorkGuard};
use transfer::limits::SMALL_BODY_BYTES_MAX;

use crate::limits::{
    EVENT_STREAMS_MAX, EVENT_STREAMS_PER_ADDRESS_MAX, EXEC_SESSIONS_MAX, LARGE_BODIES_MAX,
    LARGE_BODIES_PER_ADDRESS_MAX, LARGE_RESPONSES_MAX, LARGE_RESPONSES_PER_ADDRESS_MAX,
    LOG_STREAMS_PER_ADDRESS_MAX, OUTCOME_WAITS_MAX, OUTCOME_WAITS_PER_ADDRESS_MAX, TRANSFERS_MAX,
    TRANSFERS_PER_ADDRESS_MAX, UNREAD_BYTES_MAX, UNREAD_PER_ADDRESS_BYTES_MAX,
};
use crate::requests::cost::Cost;
use crate::requests::request::{ApiRequest, FORWARDED_FOR, MARATHON_VIA};
use crate::responses::error::{ApiError, ApiResult};
use crate::transport::client_proof::ClientProof;
use crate::transport::server::CLIENT_PATIENCE;

/// Searches of agents for the log of a task that the masters have forgotten. Each asks up to 200 agents for up to 5 seconds.
const LOG_SEARCHES: ConnectionLimits =
    ConnectionLimits { total: 4, per_address: 2, patience: CLIENT_PATIENCE };

/// The limiters, one for each kind.
#[derive(Debug)]
pub(crate) struct ClientLimits {
    events: Arc<Limiter>,
    logs: Arc<Limiter>,
    log_searches: Arc<Limiter>,
    outcomes: Arc<Limiter>,
    execs: Arc<Limiter>,
    transfers: Arc<Limiter>,
    responses: Arc<Limiter>,
    bodies: Arc<Limiter>,
    /// Counts the bytes that wait until clients read them.
    unread: Arc<Limiter>,
}

/// A permit for a stream, a response or a body, which counts until it is dropped.
#[derive(Debug)]
pub(crate) struct ClientPermit {
    _slot: ConnectionSlot,
    /// Held by streams: their connection waits for this master, so it is never closed in favour of a new one.
    _work: Option<WorkGuard>,
}

impl Default for ClientLimits {
    fn default() -> Self {
        let limiter = |total, per_address| {
            Limiter::new(ConnectionLimits { total, per_address, patience: CLIENT_PATIENCE })
        };
        Self {
            events: limiter(EVENT_STREAMS_MAX, EVENT_STREAMS_PER_ADDRESS_MAX),
            logs: limiter(LOG_STREAMS_MAX, LOG_STREAMS_PER_ADDRESS_MAX),
            log_searches: Limiter::new(LOG_SEARCHES),
            outcomes: limiter(OUTCOME_WAITS_MAX, OUTCOME_WAITS_PER_ADDRESS_MAX),
            execs: limiter(EXEC_SESSIONS_MAX, EXEC_SESSIONS_PER_ADDRESS_MAX),
            transfers: limiter(TRANSFERS_MAX, TRANSFERS_PER_ADDRESS_MAX),
            responses: limiter(LARGE_RESPONSES_MAX, LARGE_RESPONSES_PER_ADDRESS_MAX),
            bodies: limiter(LARGE_BODIES_MAX, LARGE_BODIES_PER_ADDRESS_MAX),
            unread: limiter(UNREAD_BYTES_MAX, UNREAD_PER_ADDRESS_BYTES_MAX),
        }
    }
}

impl ClientLimits {
    /// Counts a request for a stream; returns `None` for any other request.
    pub(crate) fn admit_stream(
        &self,
        request: &ApiRequest,
        state: &State,
    ) -> ApiResult<Option<ClientPermit>> {
        let (limiter, what) = match request.cost {
            Cost::EventStream => (&self.events, "event streams"),
            Cost::LogStream => (&self.logs, "logs"),
            Cost::Outcome => (&self.outcomes, "waits for outcomes"),
            Cost::Transfer => (&self.transfers, "uploads and downloads"),
            _ => return Ok(None),
        };
        let permit = admit(limiter, what, request, state, 1)?;
        Ok(Some(ClientPermit { _work: Some(request.client.activity.work()), ..permit }))
    }

    /// Returns what counts the parts of a stream that wait until the client of a request reads them.
    pub(crate) fn unread_bytes(&self, request: &ApiRequest, state: &State) -> UnreadBytes {
        let connection = Arc::clone(&request.client.activity);
        UnreadBytes::new(Arc::clone(&self.unread), client_address(request, state), connection)
    }

    /// Returns what counts further logs in the response to a request.
    pub(crate) fn log_counter(&self, request: &ApiRequest, state: &State) -> LogCounter {
        LogCounter { logs: Arc::clone(&self.logs), address: client_address(request, state) }
    }

    /// Counts a search of the agents for a log.
    pub(crate) fn admit_log_search(&self, request: &ApiRequest, state: &State) -> ApiResult<ClientPermit> {
        admit(&self.log_searches, "searches for logs", request, state, 1)
    }

    /// Counts a command that a client runs in a task. The connection itself is not counted any more.
    pub(crate) fn admit_exec(&self, request: &ApiRequest, state: &State) -> ApiResult<ClientPermit> {
        let permit = admit(&self.execs, "commands in tasks", request, state, 1)?;
        Ok(ClientPermit { _work: Some(request.client.activity.work()), ..permit })
    }

    /// Counts a request with a large body, or one of unknown length; returns `None` for any other request.
    pub(crate) fn admit_body(&self, request: &ApiRequest, state: &State) -> ApiResult<Option<ClientPermit>> {
        let length = request.headers.get(header::CONTENT_LENGTH);
        let length: Option<usize> = length.and_then(|length| length.to_str().ok()?.parse().ok());
        let is_chunked = request.headers.contains_key(header::TRANSFER_ENCODING);
        if length.map_or(!is_chunked, |length| length <= SMALL_BODY_BYTES_MAX) {
            return Ok(None);
        }
        admit(&self.bodies, "requests with a large body", request, state, 1).map(Some)
    }

    /// Counts a large response until it is sent. A stream is counted already. The response to a change is sent also beyond
    /// the limit: an error would say that nothing was changed, and the client would repeat the change. Plans change nothing.
    pub(crate) fn admit_response(
        &self,
        request: &ApiRequest,
        state: &State,
        response: Response,
        stream: Option<ClientPermit>,
    ) -> ApiResult {
        if response.body().size_hint().upper().is_some_and(|size| size <= SMALL_BODY_BYTES_MAX as u64) {
            return Ok(response);
        }
        let permits = match stream {
            Some(stream) => vec![stream],
            None => match self.admit_large(request, state, response.body().size_hint().exact()) {
                Err(_) if !request.changes_nothing() => return Ok(response),
                admitted => admitted?,
            },
        };
        Ok(response.map(|body| Body::new(CountedBody { body, rest: Bytes::new(), _held: permits })))
    }

    /// Counts a large response, and its size if it was made as a whole: only then the size is known.
    fn admit_large(
        &self,
        request: &ApiRequest,
        state: &State,
        size: Option<u64>,
    ) -> ApiResult<Vec<ClientPermit>> {
        let mut permits = vec![admit(&self.responses, "large responses", request, state, 1)?];
        if let Some(size) = size {
            let size = usize::try_from(size).unwrap_or(usize::MAX).min(UNREAD_PER_ADDRESS_BYTES_MAX);
            permits.push(admit(&self.unread, "large responses", request, state, size)?);
        }
        Ok(permits)
    }
}

/// Counts the logs that are in one response.
#[derive(Debug)]
pub(crate) struct LogCounter {
    logs: Arc<Limiter>,
    address: IpAddr,
}

impl LogCounter {
    /// Counts one more log until the result is dropped; `None` if there are too many.
    pub fn admit(&self) -> Option<ConnectionSlot> {
        self.logs.admit_if_free(self.address)
    }
}

fn admit(
    limiter: &Arc<Limiter>,
    what: &str,
    request: &ApiRequest,
    state: &State,
    size: usize,
) -> ApiResult<ClientPermit> {
    let slot = limiter.admit_size(Some(client_address(request, state)), &request.client.activity, size);
    let too_many = || {
        ApiError::try_later(format!(
            "Too many {what} at once, from this address or in total; try again later"
        ))
    };
    Ok(ClientPermit { _slot: slot.ok_or_else(too_many)?, _work: None })
}

/// Exempts the connection of a master that proxies requests from the limit for each address: many clients share it, and
/// each of them counts for its own address at that master.
pub(crate) fn exempt_proxies(request: &ApiRequest, cluster: &MasterContext) {
    if is_proxied(request, &cluster.state()) {
        request.client.exempt_from_address_limit();
    }
}

/// Whether another master has proxied the request. With TLS, the connection proves whether its other side is a master. Without
/// TLS, a program on a master's machine can pretend to be one. The limits on the total still apply.
fn is_proxied(request: &ApiRequest, state: &State) -> bool {
    if !request.headers.contains_key(MARATHON_VIA) {
        return false;
    }
    let peer = request.client.address.ip();
    match request.client.proof {
        proof @ (ClientProof::Master(..) | ClientProof::Encrypted) => proof.is_master(state),
        ClientProof::Plain | ClientProof::Trusted => {
            state.masters.values().any(|master| master.info.rpc.ip() == peer)
        }
    }
}

/// Returns the address of the client, also if another master has proxied the request.
pub(crate) fn client_address(request: &ApiRequest, state: &State) -> IpAddr {
    let peer = request.client.address.ip();
    let client = || {
        // The master has added the last address. Before it the client may have put any bytes.
        let list = request.headers.get_all(FORWARDED_FOR).iter().next_back()?.as_bytes();
        str::from_utf8(list.rsplit(|byte| *byte == b',').next()?).ok()?.trim().parse().ok()
    };
    if is_proxied(request, state) { client().unwrap_or(peer) } else { peer }
}

/// A body that is counted until it is dropped. A connection drops it with its last part, also if the client has read none. So
/// parts that are much longer than others are sent in several.
struct CountedBody {
    body: Body,
    /// The end of a part of `body` that is too long.
    rest: Bytes,
    _held: Vec<ClientPermit>,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            let next = ready!(Pin::new(&mut self.body).poll_frame(context));
            let is_long = |data: &Bytes| data.len() > 2 * SMALL_BODY_BYTES_MAX;
            match next {
                Some(Ok(frame)) if frame.data_ref().is_some_and(is_long) => {
                    self.rest = frame.into_data().unwrap_or_default();
                }
                next => return Poll::Ready(next),
            }
        }
        let length = self.rest.len().min(SMALL_BODY_BYTES_MAX);
        // A copy, because a connection that waits with a slice would keep all of it in memory.
        let part = Bytes::copy_from_slice(&self.rest.split_to(length));
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.rest.is_empty() { self.body.size_hint() } else { SizeHint::default() }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Request;
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn only_changes_are_answered_when_too_many_large_responses_are_sent() {
        let (limits, state) = (ClientLimits::default(), State::default());
        let request = |method: &str, path: &str| {
            let request = Request::builder().method(method).uri(path).body(Body::empty());
            crate::routes::parse(request.unwrap()).0
        };
        let (read, change) = (request("GET", "/v2/apps/a/tasks"), request("DELETE", "/v2/apps/a/tasks"));
        let plans = [request("POST", "/v1/plan"), request("PUT", "/v2/groups/a?dryRun=true")];
        let large = Bytes::from(vec![b' '; SMALL_BODY_BYTES_MAX + 1]);
        let respond =
            |request| limits.admit_response(request, &state, Response::new(Body::from(large.clone())), None);
        // Connections that this master works for are not closed in favour of others.
        let _work = read.client.activity.work();
        let sent: Vec<_> = (0..LARGE_RESPONSES_PER_ADDRESS_MAX).map(|_| respond(&read).unwrap()).collect();
        assert!(respond(&read).is_err() && respond(&change).is_ok());
        assert!(plans.iter().all(|plan| respond(plan).is_err()));
        drop(sent);
        assert!(respond(&read).is_ok());
    }

    #[tokio::test]
    async fn responses_that_are_made_as_a_whole_count_with_their_size_until_they_are_sent() {
        let (limits, state) = (ClientLimits::default(), State::default());
        let (request, _) = ApiRequest::new(Request::new(Body::empty()));
        let _work = request.client.activity.work();
        let whole = Bytes::from(vec![b' '; UNREAD_PER_ADDRESS_BYTES_MAX / 4]);
        let respond = |body: Body| limits.admit_response(&request, &state, Response::new(body), None);
        let mut sent: Vec<_> = (0..4).map(|_| respond(whole.clone().into()).unwrap()).collect();
        assert!(respond(whole.clone().into()).is_err());
        let made_while_it_is_sent = Body::from_stream(Body::from(whole.clone()).into_data_stream());
        assert!(respond(made_while_it_is_sent).is_ok());
        // A connection drops a body that has ended, also if its client has read nothing.
        let first = sent[0].body_mut().frame().await.unwrap().unwrap().into_data().unwrap();
        assert!(first.len() <= SMALL_BODY_BYTES_MAX && !sent[0].body().is_end_stream());
        assert!(!whole.as_ptr_range().contains(&first.as_ptr()), "a part keeps the whole response in memory");
        let last = sent.pop().unwrap().into_body().collect().await.unwrap().to_bytes();
        assert!(last == whole && respond(whole.into()).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn logs_and_whole_responses_that_are_not_read_have_one_limit() {
        let (limits, state) = (ClientLimits::default(), State::default());
        let request = || ApiRequest::new(Request::new(Body::empty())).0;
        let (log, plan) = (request(), request());
        // The connection of a stream is never closed in favour of others for their number alone.
        let _work = log.client.activity.work();
        let _waiting = limits.unread_bytes(&log, &state).admit(UNREAD_PER_ADDRESS_BYTES_MAX).unwrap();
        let respond = || {
            let whole = Body::from(vec![b' '; SMALL_BODY_BYTES_MAX + 1]);
            limits.admit_response(&plan, &state, Response::new(whole), None)
        };
        assert!(respond().is_err(), "the client of the log may still read");
        tokio::time::advance(CLIENT_PATIENCE).await;
        assert!(respond().is_ok());
        tokio::time::timeout(CLIENT_PATIENCE, log.client.activity.closed()).await.unwrap();
    }
}
