//! [`MasterClient`] sends requests to whichever master can do them.
//!
//! Every master can be asked. The one that was asked last comes first. A request goes only to a master that has answered a
//! ping, and `retry` decides what follows a failure.

mod failures;
mod retry;
mod transfers;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::limits::BODY_BYTES_MAX;
use base::releases;
use base::time::Timestamp;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper::{Method, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::Value;
use system::clock;
use tokio::time::{timeout, timeout_at};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::Role;
use transfer::TransferBody;

use self::failures::{FailoverErrors, outcome_unknown};
use self::retry::{FailedAttempt, RequestFailure, RetryDecision};
use crate::errors::{ClientError, ErrorResponse, error_text, foreign_answer, locking_deployments};
use crate::transport::address::MasterAddress;
use crate::transport::connection::{BodyStream, JSON, RequestError, RestConnection, RestRequest};
use crate::transport::problem::ConnectionProblem;
use crate::transport::ssh::LOGIN_TIMEOUT;

/// Maximum time to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for a response that is not a stream.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for a read while there are other masters to try, because this one may hang.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time until a stream begins. Masters ask an agent before they send a log.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than any transfer takes. Pings show whether its master is still there.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);
/// Time after which the other masters are pinged too, because the first one may hang.
const HEAD_START: Duration = Duration::from_secs(1);
/// Maximum number of known masters, far above the number of voters in any cluster.
const MASTERS_MAX: usize = 32;
/// Maximum number of redirects. A follower sends readers of events to the leader.
const REDIRECTS_MAX: usize = 10;

/// A WebSocket to a master.
pub type RestSocket = WebSocketStream<TokioIo<Upgraded>>;

/// What a user should know while a request goes on.
#[derive(Clone, Debug)]
pub enum ClientNotice {
    /// A warning of a master, or about one. Each is reported once.
    Warning(String),
    /// No master can do the request yet. This is reported once.
    Waiting(String),
}

/// A client of the masters' REST API that fails over between them.
pub struct MasterClient {
    addresses: RefCell<Vec<MasterAddress>>,
    /// Connections without a request, each with the name of its master.
    idle: RefCell<Vec<(String, RestConnection)>>,
    notify: fn(ClientNotice),
    /// Index of the master that gets the next request.
    current: Cell<usize>,
    /// Index of the master that answered last, which needs no ping. `None` after a request without an answer.
    responsive: Cell<Option<usize>>,
    /// Whether any master has answered.
    any_answered: Cell<bool>,
    /// Maximum time spent on one request while masters refuse it or do not answer.
    retry_timeout: Cell<Duration>,
    /// Whether reads are answered by any master, see [`Self::read_copies`].
    reads_copies: Cell<bool>,
    /// Whether its changes may touch what is protected.
    overrides_protection: Cell<bool>,
    /// Whether the message about waiting for a leader was reported.
    waiting_reported: Cell<bool>,
    /// The warnings that were reported. A change returns the warnings of its dry run again.
    warnings: RefCell<BTreeSet<String>>,
    /// The time of the latest response, by the clock of the cluster.
    answered_at: Cell<Option<Timestamp>>,
}

/// The kind of response that a request expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedResponse {
    /// A complete response.
    Complete,
    /// A stream that may not end.
    Stream,
    /// A WebSocket.
    WebSocket,
    /// The response to an upload, or a download. Either may take any time.
    Transfer,
}

/// A request and the kind of its response.
struct ClientRequest<'a> {
    http: RestRequest<'a>,
    kind: ExpectedResponse,
    /// Makes the body of a transfer.
    upload: Option<&'a dyn Fn() -> TransferBody>,
}

impl<'a> ClientRequest<'a> {
    fn get(path: &'a str, accept: &'a str) -> Self {
        Self { http: RestRequest::get(path, accept), kind: ExpectedResponse::Complete, upload: None }
    }

    /// Returns whether the request only reads, so that it can be repeated safely. WebSockets run commands.
    fn is_read_only(&self) -> bool {
        self.http.method == Method::GET && self.kind != ExpectedResponse::WebSocket
    }

    /// Returns the maximum time for the response. It is shorter when there are other masters to try.
    fn timeout(&self, others: bool) -> Duration {
        match self.kind {
            ExpectedResponse::Stream | ExpectedResponse::WebSocket => STREAM_TIMEOUT,
            ExpectedResponse::Complete if self.is_read_only() && others => READ_TIMEOUT,
            ExpectedResponse::Complete => ANSWER_TIMEOUT,
            ExpectedResponse::Transfer => TRANSFER_TIMEOUT,
        }
    }
}

/// A failed attempt. Without `failure` the error is final, and no other master is tried.
struct FailedRequest {
    failure: Option<RequestFailure>,
    error: ClientError,
}

impl MasterClient {
    /// Creates a client of these masters, of which there must be at least one. The first one is tried first.
    pub fn new(addresses: Vec<MasterAddress>, notify: fn(ClientNotice)) -> Self {
        Self {
            addresses: RefCell::new(addresses),
            idle: RefCell::default(),
            notify,
            current: Cell::default(),
            responsive: Cell::default(),
            any_answered: Cell::default(),
            retry_timeout: Cell::new(retry::RETRY_TIMEOUT),
            reads_copies: Cell::default(),
            overrides_protection: Cell::default(),
            waiting_reported: Cell::default(),
            warnings: RefCell::default(),
            answered_at: Cell::default(),
        }
    }

    /// Sends a GET request and decodes the JSON response.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.call(Method::GET, path, None).await
    }

    /// Sends a GET request; `None` when the object does not exist (404).
    pub async fn get_optional<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ClientError> {
        match self.get(path).await {
            Err(error) if error.has_status(StatusCode::NOT_FOUND) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Sends a request with an optional JSON body and decodes the JSON response. An empty response is `null`.
    pub async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<T, ClientError> {
        let body = body.map(encode).transpose()?;
        self.decode(&self.exchange(method, path, body.map(|bytes| (JSON, bytes))).await?)
    }

    /// Lets all further requests touch the data, passwords and mirrors of protected groups.
    pub fn override_protection(&self) {
        self.overrides_protection.set(true);
    }

    /// Whether [`Self::override_protection`] was called.
    pub fn overrides_protection(&self) -> bool {
        self.overrides_protection.get()
    }

    /// Sends a request whose response says nothing but that it has succeeded.
    pub async fn execute(&self, method: Method, path: &str, body: Option<&Value>) -> Result<(), ClientError> {
        self.call::<Value>(method, path, body).await.map(drop)
    }

    /// Sends a request with a body of any bytes.
    pub async fn put_bytes(&self, path: &str, bytes: Vec<u8>) -> Result<(), ClientError> {
        self.call_with_bytes::<Value>(Method::PUT, path, bytes).await.map(drop)
    }

    /// Like [`Self::call`], for a body that is no JSON.
    pub async fn call_with_bytes<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        bytes: Vec<u8>,
    ) -> Result<T, ClientError> {
        self.decode(&self.exchange(method, path, Some(("application/octet-stream", bytes.into()))).await?)
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Option<(&str, Bytes)>,
    ) -> Result<Bytes, ClientError> {
        let http = RestRequest { method, body, ..RestRequest::get(path, JSON) };
        self.send(&ClientRequest { http, kind: ExpectedResponse::Complete, upload: None }, whole_body).await
    }

    fn decode<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, ClientError> {
        crate::from_json(if body.is_empty() { "null".as_bytes() } else { body }).map_err(|error| match error
            .is_data()
        {
            true => ClientError::UnexpectedAnswer(error),
            false => ClientError::NotJson(self.base_url()),
        })
    }

    /// Returns the time of the latest response, by the clock of the cluster. The times in a response are
    /// compared with it, since the clock of this machine may be wrong.
    pub fn now(&self) -> Timestamp {
        self.answered_at.get().unwrap_or_else(clock::now)
    }

    /// Asks the current master once for a text that is shown beside other things. Returns `None` if the master does not have
    /// it now or takes longer than a few seconds, so that nothing waits for it.
    pub async fn text_now(&self, path: &str) -> Option<String> {
        let request = ClientRequest::get(path, "text/plain");
        let body = self.attempt(self.current.get(), &request, true, &whole_body).await.ok()?;
        Some(String::from_utf8_lossy(&body).into_owned())
    }

    /// Opens a stream that may not end.
    pub async fn stream(&self, path: &str, accept: &str) -> Result<BodyStream, ClientError> {
        self.stream_with(path, accept, &[]).await
    }

    /// Opens a stream with additional request headers.
    pub async fn stream_with(
        &self,
        path: &str,
        accept: &str,
        headers: &[(&'static str, String)],
    ) -> Result<BodyStream, ClientError> {
        let http = RestRequest { headers, ..RestRequest::get(path, accept) };
        let request = ClientRequest { http, kind: ExpectedResponse::Stream, upload: None };
        self.send(&request, async |answer| Ok(answer.into_body().into_data_stream())).await
    }

    /// Opens a WebSocket that runs a command. Like a change, this is not repeated once a master may have run it.
    pub async fn open_socket(&self, path: &str) -> Result<RestSocket, ClientError> {
        let headers = [
            ("Connection", "Upgrade".to_owned()),
            ("Upgrade", "websocket".to_owned()),
            ("Sec-WebSocket-Version", "13".to_owned()),
            ("Sec-WebSocket-Key", generate_key()),
        ];
        let http = RestRequest { headers: &headers, ..RestRequest::get(path, "*/*") };
        let request = ClientRequest { http, kind: ExpectedResponse::WebSocket, upload: None };
        let connection = self.send(&request, async |answer| hyper::upgrade::on(answer).await).await?;
        Ok(WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Client, None).await)
    }

    /// Opens a connection to a master that answers, for requests that need no failover.
    pub async fn connect(&self) -> Result<RestConnection, ClientError> {
        self.send(&ClientRequest::get("/ping", "*/*"), whole_body).await?;
        let opened = RestConnection::open_within(&self.address(), Some(CONNECT_TIMEOUT)).await;
        opened.map_err(|error| ClientError::Unavailable(format!("{}: {error}", self.base_url())))
    }

    /// Returns whether another master of the cluster answers at `host:port`, or why it does not.
    pub async fn ping_other(&self, host_and_port: &str) -> Result<(), &'static str> {
        let ping = async {
            let other =
                self.address().anonymous(host_and_port).ok_or(Some(ConnectionProblem::UnknownName))?;
            match self.request(&other, &RestRequest::get("/ping", "*/*"), None).await {
                Ok(_) => Ok(()),
                Err(RequestError::NotConnected(problem, _)) => Err(Some(problem)),
                Err(_) => Err(None),
            }
        };
        timeout(READ_TIMEOUT, ping).await.unwrap_or(Err(None)).map_err(ConnectionProblem::reason)
    }

    /// Has all further requests wait for a leader for a short time only.
    pub fn wait_briefly(&self) {
        self.retry_timeout.set(retry::SHORT_RETRY_TIMEOUT);
    }

    /// Lets `read` see what any master knows, without a leader and without waiting for one. What the master knows may be behind.
    pub async fn read_copies<T>(&self, read: &impl AsyncFn() -> T) -> T {
        let retry_timeout = self.retry_timeout.replace(Duration::ZERO);
        self.reads_copies.set(true);
        let found = read().await;
        self.reads_copies.set(false);
        self.retry_timeout.set(retry_timeout);
        found
    }

    /// Returns whether reads are answered from what any master knows, see [`Self::read_copies`].
    pub fn is_reading_copies(&self) -> bool {
        self.reads_copies.get()
    }

    /// Adds the masters that the current one knows, so that long operations can fail over to them. The
    /// masters given by the user are still tried first.
    pub async fn discover_masters(&self) {
        let current = self.address();
        let ask = async {
            let target = current.target("/v2/masters?stale=true");
            let (answer, _) = self.request(&current, &RestRequest::get(&target, JSON), None).await.ok()?;
            crate::from_json::<api::MasterList>(&whole_body(answer).await.ok()?).ok()
        };
        let Ok(Some(masters)) = timeout(READ_TIMEOUT, ask).await else { return };
        let mut addresses = self.addresses.borrow_mut();
        for master in masters.masters {
            let http = master.http.as_deref().filter(|http| !http.is_empty());
            let Some(other) = http.and_then(|http| current.other(http)) else { continue };
            let is_known = addresses.iter().any(|known| known.name == other.name);
            if !is_known && addresses.len() < MASTERS_MAX {
                addresses.push(other);
            }
        }
    }

    /// Lets the next request begin with another master, after a long operation with the current one has failed.
    pub fn fail_over(&self) {
        self.current.set((self.current.get() + 1) % self.addresses.borrow().len());
    }

    /// Sends this access token from now on.
    pub fn set_token(&self, token: &str) {
        self.idle.take();
        self.addresses.borrow_mut().iter_mut().for_each(|address| address.token = Some(token.to_owned()));
    }

    /// Returns the masters that are reached over the network, as users write them.
    pub fn remote_masters(&self) -> Vec<String> {
        let addresses = self.addresses.borrow();
        addresses.iter().filter(|address| !address.is_socket()).map(|address| address.name.clone()).collect()
    }

    /// Returns the address of the master that gets the next request, as users write it.
    pub fn base_url(&self) -> String {
        self.address().name
    }

    fn address(&self) -> MasterAddress {
        self.addresses.borrow()[self.current.get()].clone()
    }

    /// Sends a request to masters that answer until one of them can do it or `retry` gives up. Masters that hang are waited for
    /// at the same time, and only while no other master can do the request.
    async fn send<T>(
        &self,
        request: &ClientRequest<'_>,
        read: impl AsyncFn(Response<Incoming>) -> hyper::Result<T>,
    ) -> Result<T, ClientError> {
        let started = Instant::now();
        let (first, count) = (self.current.get(), self.addresses.borrow().len());
        let (mut untried, mut at_once) = (0..count, 1);
        let mut pings = FuturesUnordered::new();
        // Those of `pings` that have given no answer in time.
        let mut silent = BTreeSet::new();
        let mut errors = FailoverErrors::default();
        loop {
            let next = untried.by_ref().take(at_once).map(|offset| (first + offset) % count);
            pings.extend(next.map(|master| self.ping(master, Duration::ZERO)));
            let (master, ping) = match timeout(HEAD_START, pings.next()).await {
                Ok(Some(answer)) => answer,
                Ok(None) => return Err(errors.to_error()),
                Err(_) => {
                    at_once = count;
                    continue;
                }
            };
            silent.remove(&master);
            // A ping can be repeated, whatever the request is.
            let read_only = request.is_read_only() || ping.is_err();
            let answer = match ping {
                Ok(()) => {
                    self.current.set(master);
                    // If the others are silent, this one may be slow: the request can take long at every master.
                    let others = !untried.is_empty() || pings.len() > silent.len();
                    self.attempt(master, request, others, &read).await
                }
                Err(failed) => Err(failed),
            };
            let failed = match answer {
                Ok(answer) => {
                    for base in errors.untrusted() {
                        self.warn(format!(
                            "{base} is not a master of a cluster that you trust, and was left out. If it should be one, \
                             `clusterctl masters` says what to do"
                        ));
                    }
                    return Ok(answer);
                }
                Err(failed) => failed,
            };
            let Some(failure) = failed.failure else { return Err(failed.error) };
            let is_silent = matches!(failure, RequestFailure::NoConnection(_) | RequestFailure::NoResponse);
            if is_silent {
                self.responsive.set(None);
            }
            errors.record(self.addresses.borrow()[master].name.clone(), failure, &failed.error);
            let left = self.retry_timeout.get().saturating_sub(started.elapsed());
            let answered = self.any_answered.get();
            match retry::decide(FailedAttempt { failure, read_only, answered, left }) {
                RetryDecision::OtherMasters => {}
                RetryDecision::After(pause) => {
                    if untried.is_empty() {
                        self.report_waiting(&errors);
                    }
                    pings.push(self.ping(master, pause));
                    if is_silent {
                        silent.insert(master);
                    }
                }
                RetryDecision::GiveUp => return Err(outcome_unknown(&failed.error, request.http.path)),
            }
        }
    }

    /// Pings a master after a pause, unless it is the one that answered last. Returns its index and whether it can be asked.
    async fn ping(&self, master: usize, pause: Duration) -> (usize, Result<(), FailedRequest>) {
        tokio::time::sleep(pause).await;
        if self.responsive.get() == Some(master) {
            return (master, Ok(()));
        }
        let ping = ClientRequest::get("/ping", "*/*");
        let is_current =
            async |answer: Response<Incoming>| Ok(answer.headers().contains_key(releases::LEVEL_HEADER));
        let answer = match self.attempt(master, &ping, true, &is_current).await {
            // An error response also shows that the master is alive.
            Ok(true) | Err(FailedRequest { error: ClientError::Refused(_), .. }) => Ok(()),
            Ok(false) => self.check_release(master).await,
            Err(failed) => Err(failed),
        };
        (master, answer)
    }

    /// Turns a cluster away whose leader is too old for this client: it would ignore what it doesn't know of a request. Without
    /// a leader, the newest master counts.
    async fn check_release(&self, master: usize) -> Result<(), FailedRequest> {
        let request = ClientRequest::get("/v2/masters?stale=true", JSON);
        let body = self.attempt(master, &request, true, &whole_body).await.unwrap_or_default();
        // The request that follows says why there is no list.
        let Ok(api::MasterList { masters, .. }) = crate::from_json(&body) else { return Ok(()) };
        let level = |version: &String| releases::level_in(version).unwrap_or(0);
        let has_leader = masters.iter().any(|master| master.leader);
        let deciding = masters.iter().filter(|master| master.leader || !has_leader);
        match deciding.filter_map(|master| master.version.as_ref()).map(level).max() {
            Some(level) if level < releases::OLDEST_LEVEL => {
                Err(FailedRequest { failure: None, error: ClientError::TooOld })
            }
            _ => Ok(()),
        }
    }

    async fn attempt<T>(
        &self,
        master: usize,
        request: &ClientRequest<'_>,
        others: bool,
        read: &impl AsyncFn(Response<Incoming>) -> hyper::Result<T>,
    ) -> Result<T, FailedRequest> {
        let address = self.addresses.borrow()[master].clone();
        // Masters show fields that Marathon does not have only to clients that ask for them.
        let separator = if request.http.path.contains('?') { '&' } else { '?' };
        let stale = if self.reads_copies.get() && request.is_read_only() { "stale=true&" } else { "" };
        let target = address.target(&format!("{}{separator}{stale}extensions=true", request.http.path));
        let no_answer = |failure| {
            let message = format!("the master at {} accepted the request and did not answer", address.name);
            FailedRequest { failure: Some(failure), error: ClientError::Unavailable(message) }
        };
        let mut deadline = tokio::time::Instant::now() + request.timeout(others);
        if address.ssh.is_some() && self.responsive.get() != Some(master) {
            deadline += LOGIN_TIMEOUT;
        }
        let sent = tokio::select! {
            sent = timeout_at(deadline, self.follow_redirects(address.clone(), target, request)) => sent,
            _ = transfers::gone(address.clone()), if request.kind == ExpectedResponse::Transfer => {
                return Err(no_answer(RequestFailure::NoResponse));
            }
        };
        let (answer, connection) = match sent {
            Ok(Ok(answer)) => answer,
            Ok(Err(RequestError::NotConnected(problem, cause))) => {
                if problem == ConnectionProblem::Ssh && !self.any_answered.get() {
                    self.warn(format!("{}: {cause}", address.name));
                }
                return Err(no_answer(RequestFailure::NoConnection(problem)));
            }
            Ok(Err(error @ RequestError::Invalid(_))) => {
                return Err(FailedRequest { failure: None, error: ClientError::Invalid(error) });
            }
            _ => return Err(no_answer(RequestFailure::NoResponse)),
        };
        self.any_answered.set(true);
        self.responsive.set(Some(master));
        let date = answer.headers().get(header::DATE).and_then(|date| date.to_str().ok());
        self.answered_at.set(date.and_then(Timestamp::from_http_date));
        let is_expected = match request.kind {
            ExpectedResponse::WebSocket => answer.status() == StatusCode::SWITCHING_PROTOCOLS,
            _ => answer.status().is_success(),
        };
        if !is_expected {
            return Err(error_response(answer, request, &address.name).await);
        }
        let warnings = answer.headers().get_all(header::WARNING).iter();
        for text in warnings.filter_map(|warning| warning_text(warning.to_str().ok()?)) {
            self.warn(text);
        }
        let Ok(Ok(read)) = timeout_at(deadline, read(answer)).await else {
            return Err(no_answer(RequestFailure::NoResponse));
        };
        if request.kind == ExpectedResponse::Complete {
            self.idle.borrow_mut().push(connection);
        }
        Ok(read)
    }

    /// Returns the response, and its connection with the name of the server.
    async fn follow_redirects(
        &self,
        mut address: MasterAddress,
        mut target: String,
        request: &ClientRequest<'_>,
    ) -> Result<(Response<Incoming>, (String, RestConnection)), RequestError> {
        let mut redirects = 0..REDIRECTS_MAX;
        let mut headers = request.http.headers.to_vec();
        headers
            .extend(self.overrides_protection.get().then(|| (api::OVERRIDE_PROTECTION, "true".to_owned())));
        loop {
            let http = RestRequest { path: &target, headers: &headers, ..request.http.clone() };
            let (answer, connection) = self.request(&address, &http, request.upload).await?;
            let is_redirect = match answer.status() {
                StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => true,
                status => status.is_redirection() && request.is_read_only(),
            };
            let location = answer.headers().get(header::LOCATION).filter(|_| is_redirect);
            match location.and_then(|location| address.redirected(location.to_str().ok()?)) {
                Some(next) if redirects.next().is_some() => (address, target) = next,
                _ => return Ok((answer, (address.name, connection))),
            }
        }
    }

    /// Sends a request once, on an idle connection if one is still open.
    async fn request(
        &self,
        address: &MasterAddress,
        request: &RestRequest<'_>,
        upload: Option<&dyn Fn() -> TransferBody>,
    ) -> Result<(Response<Incoming>, RestConnection), RequestError> {
        loop {
            // A transfer gets a new connection: not every body can be made twice.
            let is_usable =
                |(name, _): &mut (String, RestConnection)| upload.is_none() && *name == address.name;
            let idle = self.idle.borrow_mut().extract_if(.., is_usable).next();
            let is_reused = idle.is_some();
            let mut connection = match idle {
                Some((_, connection)) => connection,
                None => RestConnection::open_within(address, Some(CONNECT_TIMEOUT)).await?,
            };
            match connection.request_with(request, upload.map(|make| make())).await {
                Err(RequestError::Closed) if is_reused => {}
                answer => return Ok((answer?, connection)),
            }
        }
    }

    /// Reports a warning, unless it was reported before.
    fn warn(&self, text: String) {
        if !self.warnings.borrow().contains(&text) {
            (self.notify)(ClientNotice::Warning(text.clone()));
            self.warnings.borrow_mut().insert(text);
        }
    }

    /// Reports once that the client waits, and why.
    fn report_waiting(&self, errors: &FailoverErrors) {
        if !self.waiting_reported.replace(true) {
            let (most, reason) = (self.retry_timeout.get().as_secs(), errors.summary());
            (self.notify)(ClientNotice::Waiting(format!("{}, up to {most} s: {reason}", errors.waiting())));
        }
    }
}

async fn whole_body(answer: Response<Incoming>) -> hyper::Result<Bytes> {
    Ok(answer.into_body().collect().await?.to_bytes())
}

async fn error_response(
    answer: Response<Incoming>,
    request: &ClientRequest<'_>,
    base: &str,
) -> FailedRequest {
    let status = answer.status();
    let later = answer.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    let unavailable = matches!(
        status,
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
    );
    let lacks_agent = answer.headers().contains_key(AGENT_MISSING);
    let has_leader = answer.headers().contains_key(TRY_LATER);
    // Masters send `Retry-After` only when they did nothing.
    let not_now = later.map(|seconds| RequestFailure::RetryAfter(Duration::from_secs(seconds)));
    let text = timeout(READ_TIMEOUT, whole_body(answer)).await;
    let body = text.ok().and_then(Result::ok).and_then(|text| serde_json::from_slice::<Value>(&text).ok());
    // Masters leave `Retry-After` out of a 502 when a read must not be repeated, and out of a 503 when the agent of the task
    // is lost. Other proxies do not write JSON.
    let is_final = request.is_read_only()
        && (status == StatusCode::BAD_GATEWAY || lacks_agent)
        && not_now.is_none()
        && body.is_some();
    let failure = (unavailable && !is_final).then(|| not_now.unwrap_or(RequestFailure::OutcomeUnknown));
    let message = match &body {
        Some(body) => {
            let document = request.http.body.as_ref().filter(|(kind, _)| *kind == JSON);
            let document = document.and_then(|(_, bytes)| serde_json::from_slice::<Value>(bytes).ok());
            error_text(status, body, &document.unwrap_or_default(), &request.http.method, request.http.path)
        }
        None => foreign_answer(base, status),
    };
    let body = body.unwrap_or_default();
    let locks = locking_deployments(&body);
    let grants = <api::ErrorBody as serde::Deserialize>::deserialize(&body).unwrap_or_default().grants;
    FailedRequest {
        failure,
        error: ClientError::Refused(ErrorResponse {
            status,
            message,
            lacks_agent,
            has_leader,
            locks,
            grants,
        }),
    }
}

/// Header of an error response because the agent of a task cannot be asked now.
const AGENT_MISSING: &str = "x-gantry-agent-missing";
/// Header of a 503 whose reason is not that a leader is missing.
const TRY_LATER: &str = "x-gantry-try-later";

/// Returns the text of a `Warning` header: `299 - "text"`, with quotes and backslashes escaped.
fn warning_text(value: &str) -> Option<String> {
    let quoted = value.strip_prefix("299 ")?.split_once('"')?.1.strip_suffix('"')?;
    let (mut text, mut chars) = (String::new(), quoted.chars());
    while let Some(c) = chars.next() {
        text.extend(if c == '\\' { chars.next() } else { Some(c) });
    }
    Some(text)
}

/// Returns the REST path of an app, with or without the leading slash of its id.
pub fn app_path(id: &str) -> String {
    format!("/v2/apps/{}", id.trim_matches('/'))
}

/// Encodes the document of a request, and refuses one that masters do not take.
fn encode(document: &Value) -> Result<Bytes, ClientError> {
    let text = document.to_string();
    if text.len() > BODY_BYTES_MAX { Err(ClientError::TooLarge(text.len())) } else { Ok(text.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn other_masters_are_pinged_also_behind_a_socket() {
        for master in ["unix:/run/x.sock", "127.0.0.1:1"] {
            let client = MasterClient::new(vec![MasterAddress::parse(master).unwrap()], drop);
            assert_eq!(client.ping_other("127.0.0.1:1").await, Err("connection refused"), "{master}");
        }
    }

    #[test]
    fn warnings_are_unquoted() {
        let value = r#"299 - "\"a\\b\" is not a field; did you mean \"ab\"?""#;
        assert_eq!(warning_text(value).unwrap(), r#""a\b" is not a field; did you mean "ab"?"#);
        assert_eq!((warning_text("110 - \"stale\""), warning_text("299 -")), (None, None));
    }

    #[test]
    fn a_document_that_is_too_large_for_a_request_is_not_sent() {
        assert!(encode(&Value::from("x".repeat(BODY_BYTES_MAX - 2))).is_ok());
        let error = encode(&Value::from("x".repeat(BODY_BYTES_MAX))).unwrap_err().to_string();
        assert!(error.contains("have 1025 KiB") && error.contains("in parts"), "{error}");
    }
}
