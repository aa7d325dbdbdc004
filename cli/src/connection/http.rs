//! Sends requests to the masters and turns their errors into text.
//!
//! Every master can be asked. The one that was asked last comes first. A request goes only to a master that has answered a
//! ping, and `retry` decides what follows a failure.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use reqwest::{Method, Response, StatusCode, Upgraded, header};
use serde_json::Value;
use spec::document_hints::explain;
use spec::limits::BODY_BYTES_MAX;
use spec::time::Timestamp;
use spec::violation::Violations;
use system::clock;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::address::MasterAddress;
use super::connection_problem::ConnectionProblem;
use super::failover_error::{FailoverErrors, outcome_unknown};
use super::retry::{self, FailedAttempt, RequestFailure, RetryDecision};
use crate::args::{ClientArgs, YELLOW};
use crate::output::table::{paint, text};
use crate::output::terminal::{self, INDENT};

/// Maximum time for a response that is not a stream.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for a read while there are other masters to try, because this one may hang.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time until a stream begins. Masters ask an agent before they send a log.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which the other masters are pinged too, because the first one may hang.
const HEAD_START: Duration = Duration::from_secs(1);
/// Maximum number of known masters, far above the number of voters in any cluster.
const MASTERS_MAX: usize = 32;

/// A client of the masters' REST API that fails over between them.
pub struct MasterClient {
    addresses: RefCell<Vec<MasterAddress>>,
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
    /// Whether the message about waiting for a leader was printed.
    waiting_reported: Cell<bool>,
    /// The warnings that were printed. A change returns the warnings of its dry run again.
    warnings: RefCell<BTreeSet<String>>,
    /// The time of the latest response, by the clock of the cluster.
    answered_at: Cell<Option<Timestamp>>,
}

/// An error response of a master.
#[derive(Debug, thiserror::Error)]
#[error("{}", .message.replace('\n', "; "))]
pub struct ErrorResponse {
    /// HTTP status.
    pub status: StatusCode,
    /// What is wrong. Each error of a document has a line.
    pub message: String,
    /// Whether the agent of a task is missing, and not a leader.
    pub lacks_agent: bool,
    /// Whether the master could not do the request for another reason that has nothing to do with a leader.
    pub has_leader: bool,
    /// The deployments that lock apps of a change.
    pub locks: Vec<LockingDeployment>,
}

/// A deployment that locks apps of a change.
#[derive(Debug)]
pub struct LockingDeployment {
    /// Its id.
    pub id: String,
    /// Whether the change may replace the deployment. Masters of earlier versions do not say so, and then a person has to decide.
    pub is_replaceable: bool,
    /// The other apps that it changes.
    pub other_apps: Vec<String>,
}

/// A request that can be sent to any master.
struct ClientRequest<'a> {
    method: Method,
    path: &'a str,
    accept: &'a str,
    headers: &'a [(&'static str, String)],
    /// Content type and bytes of the body.
    body: Option<(&'static str, Vec<u8>)>,
    kind: ExpectedResponse,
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
}

impl ClientRequest<'_> {
    /// Returns whether the request only reads, so that it can be repeated safely. WebSockets run commands.
    fn is_read_only(&self) -> bool {
        self.method == Method::GET && self.kind != ExpectedResponse::WebSocket
    }

    /// Returns the maximum time for the response. It is shorter when there are other masters to try.
    fn timeout(&self, others: bool) -> Duration {
        match self.kind {
            ExpectedResponse::Stream | ExpectedResponse::WebSocket => STREAM_TIMEOUT,
            ExpectedResponse::Complete if self.is_read_only() && others => READ_TIMEOUT,
            ExpectedResponse::Complete => ANSWER_TIMEOUT,
        }
    }
}

/// A failed attempt. Without `failure` the error is final, and no other master is tried.
struct FailedRequest {
    failure: Option<RequestFailure>,
    error: anyhow::Error,
}

impl MasterClient {
    /// Creates a client of the masters that the command line names. The first one is tried first.
    pub fn new(args: &ClientArgs) -> anyhow::Result<Self> {
        Ok(Self {
            addresses: RefCell::new(MasterAddress::all(args)?),
            current: Cell::default(),
            responsive: Cell::default(),
            any_answered: Cell::default(),
            retry_timeout: Cell::new(retry::RETRY_TIMEOUT),
            reads_copies: Cell::default(),
            waiting_reported: Cell::default(),
            warnings: RefCell::default(),
            answered_at: Cell::default(),
        })
    }

    /// Sends a GET request and returns the JSON response.
    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, path, None).await
    }

    /// Sends a GET request; `None` when the object does not exist (404).
    pub async fn get_optional(&self, path: &str) -> anyhow::Result<Option<Value>> {
        match self.get(path).await {
            Ok(value) => Ok(Some(value)),
            Err(error) => match error.downcast_ref::<ErrorResponse>() {
                Some(refused) if refused.status == StatusCode::NOT_FOUND => Ok(None),
                _ => Err(error),
            },
        }
    }

    /// Sends a request with an optional JSON body and returns the JSON response.
    pub async fn call(&self, method: Method, path: &str, body: Option<&Value>) -> anyhow::Result<Value> {
        let body = body.map(encode).transpose()?;
        self.call_with(method, path, body.map(|bytes| ("application/json", bytes))).await
    }

    /// Sends a request with a body of any bytes.
    pub async fn put_bytes(&self, path: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        self.call_with(Method::PUT, path, Some(("application/octet-stream", bytes))).await.map(drop)
    }

    async fn call_with(
        &self,
        method: Method,
        path: &str,
        body: Option<(&'static str, Vec<u8>)>,
    ) -> anyhow::Result<Value> {
        let request = ClientRequest {
            method,
            path,
            accept: "application/json",
            headers: &[],
            body,
            kind: ExpectedResponse::Complete,
        };
        let text = self.send(&request, Response::text).await?;
        if text.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_str(&text).map_err(|_| anyhow!(foreign_answer(&self.base_url(), StatusCode::OK)))
    }

    /// Returns the time of the latest response, by the clock of the cluster. The times in a response are
    /// compared with it, since the clock of this machine may be wrong.
    pub fn now(&self) -> Timestamp {
        self.answered_at.get().unwrap_or_else(clock::now)
    }

    /// Asks the current master once for a text that is shown beside other things. Returns `None` if the master does not have
    /// it now or takes longer than [`READ_TIMEOUT`], so that nothing waits for it.
    pub async fn text_now(&self, path: &str) -> Option<String> {
        let (accept, kind) = ("text/plain", ExpectedResponse::Complete);
        let request = ClientRequest { method: Method::GET, path, accept, headers: &[], body: None, kind };
        self.attempt(self.current.get(), &request, true, &Response::text).await.ok()
    }

    /// Opens a stream that may not end.
    pub async fn stream(&self, path: &str, accept: &str) -> anyhow::Result<Response> {
        self.stream_with(path, accept, &[]).await
    }

    /// Opens a stream with additional request headers.
    pub async fn stream_with(
        &self,
        path: &str,
        accept: &str,
        headers: &[(&'static str, String)],
    ) -> anyhow::Result<Response> {
        let request = ClientRequest {
            method: Method::GET,
            path,
            accept,
            headers,
            body: None,
            kind: ExpectedResponse::Stream,
        };
        self.send(&request, async |answer| Ok(answer)).await
    }

    /// Opens a WebSocket that runs a command. Like a change, this is not repeated once a master may have run it.
    pub async fn open_socket(&self, path: &str) -> anyhow::Result<WebSocketStream<Upgraded>> {
        let headers = [
            ("Connection", "Upgrade".to_owned()),
            ("Upgrade", "websocket".to_owned()),
            ("Sec-WebSocket-Version", "13".to_owned()),
            ("Sec-WebSocket-Key", generate_key()),
        ];
        let (accept, kind) = ("*/*", ExpectedResponse::WebSocket);
        let request =
            ClientRequest { method: Method::GET, path, accept, headers: &headers, body: None, kind };
        let connection = self.send(&request, Response::upgrade).await?;
        Ok(WebSocketStream::from_raw_socket(connection, Role::Client, None).await)
    }

    /// Returns whether another master of the cluster answers at `host:port`, or why it does not.
    pub async fn ping_other(&self, host_and_port: &str) -> Result<(), String> {
        let ping = self.address().ping(host_and_port).map_err(|error| error.to_string())?;
        let reason =
            |error: reqwest::Error| ConnectionProblem::reason(ConnectionProblem::of(&error)).to_owned();
        ping.timeout(READ_TIMEOUT).send().await.map(drop).map_err(reason)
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
        let request = current.request(Method::GET, "/v2/masters?stale=true").timeout(READ_TIMEOUT);
        let Ok(answer) = request.send().await else { return };
        let Ok(masters) = answer.json::<Value>().await else { return };
        let mut addresses = self.addresses.borrow_mut();
        for master in masters["masters"].as_array().into_iter().flatten() {
            let http = master["http"].as_str().filter(|http| !http.is_empty());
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
        read: impl AsyncFn(Response) -> reqwest::Result<T>,
    ) -> anyhow::Result<T> {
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
            let (master, ping) = match tokio::time::timeout(HEAD_START, pings.next()).await {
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
                        self.print_waiting(&errors);
                    }
                    pings.push(self.ping(master, pause));
                    if is_silent {
                        silent.insert(master);
                    }
                }
                RetryDecision::GiveUp => return Err(outcome_unknown(&failed.error, request.path)),
            }
        }
    }

    /// Pings a master after a pause, unless it is the one that answered last. Returns its index and whether it can be asked.
    async fn ping(&self, master: usize, pause: Duration) -> (usize, Result<(), FailedRequest>) {
        tokio::time::sleep(pause).await;
        if self.responsive.get() == Some(master) {
            return (master, Ok(()));
        }
        let (accept, kind) = ("*/*", ExpectedResponse::Complete);
        let ping =
            ClientRequest { method: Method::GET, path: "/ping", accept, headers: &[], body: None, kind };
        let answer = match self.attempt(master, &ping, true, &async |_: Response| Ok(())).await {
            // An error response also shows that the master is alive.
            Err(failed) if failed.error.is::<ErrorResponse>() => Ok(()),
            answer => answer,
        };
        (master, answer)
    }

    async fn attempt<T>(
        &self,
        master: usize,
        request: &ClientRequest<'_>,
        others: bool,
        read: &impl AsyncFn(Response) -> reqwest::Result<T>,
    ) -> Result<T, FailedRequest> {
        let address = self.addresses.borrow()[master].clone();
        // Masters show fields that Marathon does not have only to clients that ask for them.
        let separator = if request.path.contains('?') { '&' } else { '?' };
        let stale = if self.reads_copies.get() && request.is_read_only() { "stale=true&" } else { "" };
        let path = format!("{}{separator}{stale}extensions=true", request.path);
        let builder = address.request(request.method.clone(), &path);
        let mut builder = builder.header(header::ACCEPT, request.accept);
        for (name, value) in request.headers {
            builder = builder.header(*name, value);
        }
        if let Some((kind, body)) = &request.body {
            builder = builder.header(header::CONTENT_TYPE, *kind).body(body.clone());
        }
        let base = address.name;
        let no_answer =
            || FailedRequest { failure: Some(RequestFailure::NoResponse), error: no_response(&base) };
        let deadline = tokio::time::Instant::now() + request.timeout(others);
        let sent = tokio::time::timeout_at(deadline, builder.send()).await.map_err(|_| no_answer())?;
        let answer = sent.map_err(|error| connection_error(&base, &error))?;
        self.any_answered.set(true);
        self.responsive.set(Some(master));
        let date = answer.headers().get(header::DATE).and_then(|date| date.to_str().ok());
        self.answered_at.set(date.and_then(Timestamp::from_http_date));
        let is_expected = match request.kind {
            ExpectedResponse::WebSocket => answer.status() == StatusCode::SWITCHING_PROTOCOLS,
            _ => answer.status().is_success(),
        };
        if !is_expected {
            return Err(error_response(answer, request, &base).await);
        }
        let warnings = answer.headers().get_all(header::WARNING).iter();
        for text in warnings.filter_map(|warning| warning_text(warning.to_str().ok()?)) {
            self.warn(text);
        }
        let read = tokio::time::timeout_at(deadline, read(answer)).await.map_err(|_| no_answer())?;
        read.map_err(|error| connection_error(&base, &error))
    }

    /// Prints a warning, unless it was printed before.
    fn warn(&self, text: String) {
        if !self.warnings.borrow().contains(&text) {
            terminal::print_error(&format!("{}: {text}", paint(YELLOW, "warning")));
            self.warnings.borrow_mut().insert(text);
        }
    }

    /// Prints once per run that the program waits, and why.
    fn print_waiting(&self, errors: &FailoverErrors) {
        if !self.waiting_reported.replace(true) {
            let (most, reason) = (self.retry_timeout.get().as_secs(), errors.summary());
            terminal::print_error(&format!("{}, up to {most} s: {reason}", errors.waiting()));
        }
    }
}

fn connection_error(base: &str, error: &reqwest::Error) -> FailedRequest {
    let failure =
        ConnectionProblem::of(error).map_or(RequestFailure::NoResponse, RequestFailure::NoConnection);
    FailedRequest { failure: Some(failure), error: no_response(base) }
}

fn no_response(base: &str) -> anyhow::Error {
    anyhow!("the master at {base} accepted the request and did not answer")
}

async fn error_response(answer: Response, request: &ClientRequest<'_>, base: &str) -> FailedRequest {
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
    let text = tokio::time::timeout(READ_TIMEOUT, answer.text()).await;
    let body = text.ok().and_then(Result::ok).and_then(|text| serde_json::from_str::<Value>(&text).ok());
    // Masters leave `Retry-After` out of a 502 when a read must not be repeated, and out of a 503 when the agent of the task
    // is lost. Other proxies do not write JSON.
    let is_final = request.is_read_only()
        && (status == StatusCode::BAD_GATEWAY || lacks_agent)
        && not_now.is_none()
        && body.is_some();
    let failure = (unavailable && !is_final).then(|| not_now.unwrap_or(RequestFailure::OutcomeUnknown));
    let message = match &body {
        Some(body) => {
            let document = request.body.as_ref().filter(|(kind, _)| *kind == "application/json");
            let document = document.and_then(|(_, bytes)| serde_json::from_slice::<Value>(bytes).ok());
            error_text(status, body, &document.unwrap_or_default(), &request.method, request.path)
        }
        None => foreign_answer(base, status),
    };
    let locks = locking_deployments(&body.unwrap_or_default());
    FailedRequest { failure, error: ErrorResponse { status, message, lacks_agent, has_leader, locks }.into() }
}

/// Header of an error response because the agent of a task cannot be asked now.
const AGENT_MISSING: &str = "x-gantry-agent-missing";
/// Header of a 503 whose reason is not that a leader is missing.
const TRY_LATER: &str = "x-gantry-try-later";

/// Describes an answer without JSON, which no master sends: another program often has port 8080.
fn foreign_answer(base: &str, status: StatusCode) -> String {
    format!(
        "{base} answered {status}, but not as a master does: is another program there, or a proxy? --master or \
         CLUSTERCTL_MASTER name another address"
    )
}

/// Paths of objects, and the commands that list them.
const LISTS: [(&str, &str); 10] = [
    ("/v2/apps/", "clusterctl apps"),
    ("/v2/groups/", "clusterctl apps"),
    ("/v1/status/", "clusterctl apps"),
    ("/v1/exec/", "clusterctl tasks"),
    ("/v2/queue/", "clusterctl queue"),
    ("/v2/deployments/", "clusterctl deployments"),
    ("/v1/jobs/", "clusterctl jobs"),
    ("/v2/masters/", "clusterctl masters"),
    ("/v1/policies/", "clusterctl policy show"),
    ("/v1/secrets/", "clusterctl secret list"),
];

/// Formats the message and the details of an error response to a request with this document, if it had one. The masters write for
/// clients of REST, so what to do next is added in commands.
fn error_text(status: StatusCode, body: &Value, document: &Value, method: &Method, path: &str) -> String {
    let mut line = body["message"].as_str().map_or_else(|| status.to_string(), str::to_owned);
    if let Value::String(detail) = &body["details"] {
        line = format!("{line}: {detail}");
    } else if matches!(status, StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY) {
        let errors = explain(document, body).into_iter().map(|error| error.replace('\n', " "));
        let message = Some(line.clone()).filter(|line| !Violations::is_headline(line));
        let lines: Vec<String> = message.into_iter().chain(errors).collect();
        line = if lines.is_empty() { line } else { lines.join("\n") };
    }
    let locked = locking_deployments(body);
    if let Some(LockingDeployment { id: first, .. }) = locked.first() {
        // Verbs that have `--force` send the parameter in any case.
        let way_out = match path.contains("force=") {
            true => "--force cancels it and makes this change instead".to_owned(),
            false => format!("`clusterctl deployments --cancel {first}` cancels it"),
        };
        let locked = deployment_ids(&locked);
        return format!(
            "the app is locked by deployment {locked}, which ends by itself unless a failure has stopped it: `clusterctl \
             deployments --watch` shows when to try again; {way_out}"
        );
    }
    let list = LISTS.iter().find(|(object, _)| status == StatusCode::NOT_FOUND && path.starts_with(object));
    let told = line.trim_end_matches('.');
    match list {
        _ if told == "URI not found" => "the master that was asked, or the leader, is of an earlier release that does not \
                                         have this command: upgrade the masters. `clusterctl masters` shows their releases"
            .to_owned(),
        // `PUT` creates a missing app, so the app exists and lacks the version that `rollback` has named.
        Some(_) if method == Method::PUT && path.starts_with("/v2/apps/") => {
            let app = path.trim_start_matches("/v2/apps").split('?').next().unwrap_or_default();
            format!("{told}; `clusterctl versions {app}` lists what there is")
        }
        Some((_, command)) if !told.contains(command) => format!("{told}; `{command}` lists what there is"),
        // It is not stopped, or has no canaries to promote.
        None if status == StatusCode::CONFLICT
            && (path.starts_with("/v2/deployments/") || path.ends_with("/promote")) =>
        {
            format!("{told}; `clusterctl deployments` says what each one waits for")
        }
        None if status == StatusCode::INTERNAL_SERVER_ERROR => {
            format!("{told}; the log of the master may say why")
        }
        _ => line,
    }
}

/// Breaks the text of an error, whose causes are `joined` on one line, between the errors of a refused document.
pub fn error_lines(error: &anyhow::Error, joined: String) -> Vec<String> {
    let Some(refused) = error.downcast_ref::<ErrorResponse>() else { return vec![joined] };
    let Some(context) = joined.strip_suffix(&refused.to_string()) else { return vec![joined] };
    let lines = refused.message.split('\n').enumerate();
    lines
        .map(|(n, line)| if n == 0 { format!("{context}{line}") } else { format!("{INDENT}{line}") })
        .collect()
}

/// Returns the deployments that an error response names because they lock an app.
fn locking_deployments(body: &Value) -> Vec<LockingDeployment> {
    let held = body["deployments"].as_array().into_iter().flatten();
    let to_deployment = |held: &Value| {
        Some(LockingDeployment {
            id: held["id"].as_str()?.to_owned(),
            is_replaceable: held["replaceable"].as_bool() == Some(true),
            other_apps: held["otherApps"].as_array().into_iter().flatten().map(text).collect(),
        })
    };
    held.filter_map(to_deployment).collect()
}

/// Lists the ids of deployments.
pub fn deployment_ids(deployments: &[LockingDeployment]) -> String {
    deployments.iter().map(|deployment| deployment.id.as_str()).collect::<Vec<_>>().join(", ")
}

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
fn encode(document: &Value) -> anyhow::Result<Vec<u8>> {
    let bytes = serde_json::to_vec(document)?;
    let (size, size_max) = (bytes.len().div_ceil(1024), BODY_BYTES_MAX / 1024);
    ensure!(
        bytes.len() <= BODY_BYTES_MAX,
        "the documents have {size} KiB without spaces, and one request may have {size_max} KiB: send them in parts, \
         shorter lists or one folder after the other"
    );
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;
    use crate::args::Cli;

    #[tokio::test]
    async fn other_masters_are_pinged_also_behind_a_socket() {
        for master in ["unix:/run/x.sock", "127.0.0.1:1"] {
            let cli = Cli::parse_from(["clusterctl", "--master", master, "masters"]);
            let client = MasterClient::new(&cli.client).unwrap();
            assert_eq!(
                client.ping_other("127.0.0.1:1").await,
                Err("connection refused".to_owned()),
                "{master}"
            );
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

    #[test]
    fn each_error_of_a_document_has_a_line() {
        let details = json!([
            {"path": "/id", "errors": ["must not be root"]},
            {"path": "/args", "errors": ["error.expected.jsarray"]},
        ]);
        let body = json!({"message": "Object is not valid", "details": details});
        let (status, document) = (StatusCode::UNPROCESSABLE_ENTITY, json!({"command": "x"}));
        let message = error_text(status, &body, &document, &Method::PUT, "/v2/apps/");
        let lines = [
            "in place of `command` write `cmd`",
            "/id: must not be root",
            "/args: has to be a list, such as `[\"serve\"]`",
        ];
        assert_eq!(message, lines.join("\n"));
        let refused =
            ErrorResponse { status, message, lacks_agent: false, has_leader: false, locks: Vec::new() };
        let error = anyhow::Error::new(refused).context("web.json");
        let joined = format!("{error:#}");
        assert_eq!(joined, format!("web.json: {}", lines.join("; ")));
        let expected =
            [format!("web.json: {}", lines[0]), format!("  {}", lines[1]), format!("  {}", lines[2])];
        assert_eq!(error_lines(&error, joined), expected);
    }

    #[test]
    fn an_error_response_names_the_next_command() {
        let locked = json!({"message": "Override with '?force=true'.", "deployments": [{"id": "d1"}]});
        let told = |path| error_text(StatusCode::CONFLICT, &locked, &Value::Null, &Method::POST, path);
        let expected = "the app is locked by deployment d1, which ends by itself unless a failure has stopped it: `clusterctl \
                        deployments --watch` shows when to try again; ";
        assert_eq!(
            told("/v2/apps/a?force=false"),
            format!("{expected}--force cancels it and makes this change instead")
        );
        assert_eq!(
            told("/v2/tasks/delete?scale=true"),
            format!("{expected}`clusterctl deployments --cancel d1` cancels it")
        );
        let missing = |message: &str, method: Method, path| {
            error_text(StatusCode::NOT_FOUND, &json!({"message": message}), &Value::Null, &method, path)
        };
        assert_eq!(
            missing("App '/a' does not exist", Method::GET, "/v1/status/a"),
            "App '/a' does not exist; `clusterctl apps` lists what there is"
        );
        let version =
            missing("App '/a' does not exist in version 2020", Method::PUT, "/v2/apps/a?force=false");
        assert!(version.ends_with("; `clusterctl versions /a` lists what there is"), "{version}");
        for (path, list) in [("/v1/exec/t.1?command=sh", "tasks"), ("/v2/queue/a/delay", "queue")] {
            let missing = missing("It does not exist.", Method::GET, path);
            assert_eq!(missing, format!("It does not exist; `clusterctl {list}` lists what there is"));
        }
        let unknown = missing("URI not found", Method::GET, "/v1/status/a");
        assert!(unknown.contains("is of an earlier release"), "{unknown}");
        let secret = "There is no secret 'a': `clusterctl secret list` shows all";
        assert_eq!(missing(secret, Method::DELETE, "/v1/secrets/a"), secret);
        let running = json!({"message": "Deployment d1 is not stopped"});
        let path = "/v2/deployments/d1/retry";
        let running = error_text(StatusCode::CONFLICT, &running, &Value::Null, &Method::POST, path);
        assert!(running.ends_with("; `clusterctl deployments` says what each one waits for"), "{running}");
    }
}
