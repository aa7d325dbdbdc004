//! Runs the probes of one check and passes the results to the agent loop.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use base::ids::TaskId;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use spec::app::HttpScheme;
use spec::task::port_conflict;
use spec::task::runtime::RuntimeKind;
use system::streams::BoxedStream;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;
use transfer::TransferBody;

use super::{listeners, tls};
use crate::core::checks::probe_spec::{ContainerPort, HttpProbe, ProbeAction, ProbeSpec};
use crate::core::checks::{CheckKey, ProbeResponse, ProbeResult};
use crate::host::machine;
use crate::runtimes::cgroup::Cgroup;
use crate::task::{Runtime, RuntimeError};

/// Maximum number of probes at the same time for the tasks of one runtime (Marathon's limit for its leader).
pub(crate) const PROBES_MAX: usize = 256;
/// Maximum time to wait for the container's own answer after a failed probe of a port that Docker publishes.
const CONTAINER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time to wait for an answer of Docker after a command in a container has taken too long.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time between probes of a task that is still starting (Docker's `start_interval`).
const START_INTERVAL: Duration = Duration::from_secs(5);
/// Shortest such time for a request or a connection, and for a command.
const START_PAUSE_MIN: Duration = Duration::from_millis(20);
const COMMAND_START_PAUSE_MIN: Duration = Duration::from_millis(250);
/// A closed port is tried again after a tenth of the time for which it has been closed, and at least this.
const PORT_PAUSE_MIN: Duration = Duration::from_millis(50);
/// Maximum number of bytes of a response body that are read.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// With which `Host` a check has passed: 0 is the task's address, and the hosts of its routes follow.
type AcceptedHost = Option<usize>;

/// Why a probe has not passed.
#[derive(Debug)]
enum ProbeError {
    /// The task is at fault.
    Failed(String),
    /// The same, since nothing listens at the address.
    Refused(String),
    /// The machine could not run the probe ([`ProbeResult::NotRun`]).
    NotRun(String),
}

/// Probes one check until the future is dropped. A readiness check ends when it has passed. `result` takes
/// each result and returns whether to continue.
///
/// The regular probes follow the check's delay and interval. Until the task first passes, there are further ones between them, so that
/// it serves as soon as it can. `result` does not get their failures, so a task fails its check as often as without them.
pub async fn run<F>(
    mut spec: ProbeSpec,
    task: TaskId,
    runtime: Arc<dyn Runtime>,
    limit: Arc<Semaphore>,
    mut result: impl FnMut(CheckKey, ProbeResult) -> F,
) where
    F: Future<Output = bool>,
{
    let began = Instant::now();
    let mut due = began + spec.initial_delay;
    let mut start_period_end = due.max(began + spec.start_period);
    let mut next = if spec.probes_early { began } else { due };
    let (mut was_run, mut host) = (true, None);
    loop {
        sleep_until(next).await;
        let Ok(permit) = limit.acquire().await else {
            return;
        };
        let outcome = probe_with(&spec, &task, &*runtime, &mut host).await;
        drop(permit);
        if let ProbeResult::NotRun(cause) = &outcome
            && was_run
        {
            warn!(%task, %cause, "the machine cannot run a check of a task, whose last result stays");
        }
        was_run = !matches!(outcome, ProbeResult::NotRun(_));
        let has_passed = matches!(outcome, ProbeResult::Passed(_));
        if has_passed {
            start_period_end = Instant::now();
            spec.shared_port = None;
        }
        if has_passed || next == due {
            let is_done = has_passed && matches!(spec.key, CheckKey::Readiness(_) | CheckKey::Port(_));
            if !result(spec.key.clone(), outcome).await || is_done {
                return;
            }
            let pause = match spec.key {
                CheckKey::Port(_) => (began.elapsed() / 10).clamp(PORT_PAUSE_MIN, spec.interval),
                _ => spec.interval,
            };
            due = Instant::now() + pause;
        }
        let early = Instant::now() + start_pause(&spec.action, began.elapsed());
        next = if early < start_period_end { due.min(early) } else { due };
    }
}

/// Returns the pause after a failed probe of a task that has been starting for this long.
///
/// A request costs little, so the task loses at most a tenth of its time. A command costs a process, and may pass while a database
/// only initialises itself, so its pauses double. After the delay of a Compose service they are the same as Docker's.
fn start_pause(action: &ProbeAction, starting_for: Duration) -> Duration {
    match action {
        ProbeAction::Command(_) => starting_for.clamp(COMMAND_START_PAUSE_MIN, START_INTERVAL),
        _ => (starting_for / 10).clamp(START_PAUSE_MIN, START_INTERVAL),
    }
}

/// Runs one probe within its timeout. After that it may ask the container itself or Docker why the probe has failed.
pub async fn probe(spec: &ProbeSpec, task: &TaskId, runtime: &dyn Runtime) -> ProbeResult {
    probe_with(spec, task, runtime, &mut None).await
}

async fn probe_with(
    spec: &ProbeSpec,
    task: &TaskId,
    runtime: &dyn Runtime,
    host: &mut AcceptedHost,
) -> ProbeResult {
    let mut has_started = false;
    let probing = async {
        match &spec.action {
            ProbeAction::Http(http) => get(http, host).await,
            ProbeAction::Connect(target) => connect(*target).await.map(|_| ProbeResult::Passed(None)),
            ProbeAction::Command(command) => exec(command, task, runtime, &mut has_started).await,
            ProbeAction::Impossible(why) => Err(ProbeError::Failed(why.clone())),
            ProbeAction::AlwaysPasses => Ok(ProbeResult::Passed(None)),
        }
    };
    let outcome = tokio::time::timeout(spec.timeout, probing).await;
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(_) => Err(timeout_error(spec, has_started, runtime).await),
    };
    let outcome = match spec.forwarded_to {
        Some(port) if may_be_of_proxy(&spec.action, &outcome) => {
            container_error(port).await.map_or(outcome, Err)
        }
        _ => outcome,
    };
    if let (Some(port), Ok(ProbeResult::Passed(_))) = (spec.shared_port, &outcome)
        && !is_own_port(task, runtime, port).await
    {
        return failed_result(&spec.action, answered_by_other(port));
    }
    match outcome {
        Ok(result) => result,
        Err(ProbeError::NotRun(cause)) => ProbeResult::NotRun(cause),
        Err(ProbeError::Refused(cause)) => {
            failed_result(&spec.action, spec.if_refused.clone().unwrap_or(cause))
        }
        Err(ProbeError::Failed(cause)) => failed_result(&spec.action, cause),
    }
}

async fn is_own_port(task: &TaskId, runtime: &dyn Runtime, port: u16) -> bool {
    let cgroup = runtime.cgroup(task).await.ok().flatten().map(Cgroup::new);
    let task = task.clone();
    system::tasks::spawn_blocking(move || listeners::listens(&task, cgroup, port)).await.unwrap_or(false)
}

fn answered_by_other(port: u16) -> String {
    format!(
        "another task of the app answers on port {port}, and this one does not listen there: let it listen on $PORT0 and check \
         `portIndex` 0, or set {}",
        port_conflict::strategy_to_end_first("0")
    )
}

/// Whether this may be the result of Docker's proxy and not of the container. The proxy takes connections to loopback, and closes
/// them when nothing in the container listens: a check of TCP alone passes.
fn may_be_of_proxy(probe: &ProbeAction, outcome: &Result<ProbeResult, ProbeError>) -> bool {
    outcome.is_err() || matches!(probe, ProbeAction::Connect(target) if target.ip().is_loopback())
}

/// Connects to the container itself. Returns an error if nothing listens there, or if the machine lacks what a connection needs:
/// the proxy lacks that, too. Without an answer nothing is known, since the machine may not reach the container.
async fn container_error(port: ContainerPort) -> Option<ProbeError> {
    let connected = tokio::time::timeout(CONTAINER_TIMEOUT, connect(port.address)).await;
    match connected.ok()?.err()? {
        ProbeError::Refused(_) => Some(ProbeError::Failed(not_listening(port))),
        ProbeError::Failed(_) => None,
        not_run @ ProbeError::NotRun(_) => Some(not_run),
    }
}

fn not_listening(port: ContainerPort) -> String {
    let number = port.address.port();
    // A person looks for the number in the document, also if a field is misspelt there.
    let origin =
        if port.is_left_open { "the masters chose this number, since the app names none; " } else { "" };
    format!(
        "nothing in the container listens on containerPort {number}, or not yet: {origin}set containerPort to the port of \
         the app (0 if it listens on $PORT), and let the app listen on 0.0.0.0"
    )
}

/// Returns why a probe has taken too long. If that was a command in a container, Docker may not have started it, or may not
/// answer: that says nothing of the task.
async fn timeout_error(spec: &ProbeSpec, has_started: bool, runtime: &dyn Runtime) -> ProbeError {
    let cause = format!("no answer within {} s", spec.timeout.as_secs());
    let needs_docker =
        matches!(spec.action, ProbeAction::Command(_)) && runtime.kind() == RuntimeKind::Docker;
    let answer = tokio::time::timeout(DOCKER_TIMEOUT, runtime.check());
    if !needs_docker || has_started && matches!(answer.await, Ok(Ok(()))) {
        return ProbeError::Failed(cause);
    }
    ProbeError::NotRun(format!("Docker does not run its command: {cause}"))
}

/// A failed probe. A readiness check without a response gets the response that Marathon invents (section
/// 5.6).
fn failed_result(probe: &ProbeAction, cause: String) -> ProbeResult {
    let response = match probe {
        ProbeAction::Http(http) if http.keep_body => Some(ProbeResponse {
            status: StatusCode::GATEWAY_TIMEOUT.as_u16(),
            content_type: "text/plain".to_owned(),
            body: format!("Marathon could not query {}: {cause}", http.url()),
        }),
        _ => None,
    };
    ProbeResult::Failed(cause, response)
}

/// Opens a connection, or says why it failed: `127.0.0.1:80: connection refused`.
async fn connect(target: SocketAddr) -> Result<TcpStream, ProbeError> {
    TcpStream::connect(target).await.map_err(|error| connect_error(target, &error))
}

fn connect_error(target: SocketAddr, error: &io::Error) -> ProbeError {
    let text = error.to_string().to_lowercase();
    let cause = format!("{target}: {}", text.split(" (os error").next().unwrap_or_default());
    match error.kind() {
        io::ErrorKind::AddrNotAvailable if !is_missing_loopback(target.ip()) => {
            ProbeError::NotRun(format!("{cause}: programs of this machine use all local ports towards it"))
        }
        io::ErrorKind::ConnectionRefused => ProbeError::Refused(cause),
        _ if machine::is_exhausted(error) => ProbeError::NotRun(cause),
        _ => ProbeError::Failed(cause),
    }
}

/// Whether the machine lacks this loopback address, since its IPv6 is off. A connection then fails as without local ports.
fn is_missing_loopback(address: IpAddr) -> bool {
    let is_missing = |error: io::Error| error.kind() == io::ErrorKind::AddrNotAvailable;
    address.is_loopback() && UdpSocket::bind((address, 0)).is_err_and(is_missing)
}

/// Runs a command in the task. Notes in `has_started` when the runtime has started it.
async fn exec(
    command: &[String],
    task: &TaskId,
    runtime: &dyn Runtime,
    has_started: &mut bool,
) -> Result<ProbeResult, ProbeError> {
    let running = async {
        let session = runtime.start_check(task, command).await?;
        *has_started = true;
        session.last_line().await
    };
    match running.await {
        Ok((0, _)) => Ok(ProbeResult::Passed(None)),
        Ok((code, last_line)) => {
            let separator = if last_line.is_empty() { "" } else { ": " };
            Err(ProbeError::Failed(format!("Command returned exit code {code}{separator}{last_line}")))
        }
        // The task has ended, and its exit is about to say why.
        Err(RuntimeError::NotFound) => Ok(ProbeResult::Ignored),
        Err(RuntimeError::Unavailable(cause)) => Err(ProbeError::NotRun(cause)),
        Err(error) => Err(ProbeError::Failed(error.to_string())),
    }
}

/// Asks for the task's address, as Marathon does, and then for the hosts of its routes: Django, Rails and virtual hosts answer only
/// for their own names. The first that passes is kept, so that no other one hides a later failure.
async fn get(probe: &HttpProbe, accepted: &mut AcceptedHost) -> Result<ProbeResult, ProbeError> {
    let hosts = std::iter::once(None).chain(probe.route_hosts.iter().map(|host| Some(host.as_str())));
    let (only, mut last) = (*accepted, Ok(ProbeResult::Ignored));
    for (index, host) in hosts.enumerate().filter(|(index, _)| only.is_none_or(|only| only == *index)) {
        let stream = connect(probe.target).await?;
        let answer = match probe.scheme {
            HttpScheme::Http => get_over(Box::new(stream), probe, host).await,
            HttpScheme::Https => match tls::handshake(stream, probe.target, host).await {
                Ok(stream) => get_over(Box::new(stream), probe, host).await,
                Err(cause) => Err(cause),
            },
        };
        last = match answer {
            Ok((_, passed @ ProbeResult::Passed(_))) => {
                *accepted = Some(index);
                return Ok(passed);
            }
            Ok((status, failed)) if status.is_redirection() || status.is_client_error() => Ok(failed),
            Ok((_, result)) => return Ok(result),
            // nginx can close the connection, or reject the handshake, for a name that it does not serve.
            Err(cause) => Err(ProbeError::Failed(cause)),
        };
    }
    last
}

/// Sends the request over an open connection and evaluates the response.
async fn get_over(
    stream: BoxedStream,
    probe: &HttpProbe,
    host: Option<&str>,
) -> Result<(StatusCode, ProbeResult), String> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    // The connection runs in a task of its own and ends with the request.
    let _connection = AbortOnDropHandle::new(system::tasks::spawn(connection));
    let informational = Arc::new(Mutex::new(None));
    let answer = sender.send_request(request(probe, host, informational.clone())?).await;
    let informational = *informational.lock();
    match (answer, informational) {
        (Ok(response), _) => Ok((response.status(), evaluate(probe, host, response).await?)),
        (Err(_), Some(status)) if probe.ignore_1xx => Ok((status, ProbeResult::Ignored)),
        (Err(_), Some(status)) => {
            Err(format!("the server answered only with the informational status {status}"))
        }
        (Err(error), None) if error.is_parse() => Err(error.to_string()),
        // hyper has several texts for this, depending on when it notices.
        (Err(_), None) => {
            Err(format!("{}: the server closed the connection without an answer", probe.target))
        }
    }
}

/// Builds the request. `informational` receives the last 1xx status, which hyper does not return as a
/// response.
fn request(
    probe: &HttpProbe,
    host: Option<&str>,
    informational: Arc<Mutex<Option<StatusCode>>>,
) -> Result<Request<TransferBody>, String> {
    let mut request = Request::get(&probe.path)
        .header(HOST, host.map_or_else(|| probe.target.to_string(), str::to_owned))
        .header(USER_AGENT, concat!("gantry-agent/", env!("CARGO_PKG_VERSION")))
        .header(ACCEPT, "*/*")
        .header(CONNECTION, "close")
        .body(TransferBody::from(Bytes::new()))
        .map_err(|error| format!("'{}': {error}", probe.path))?;
    hyper::ext::on_informational(&mut request, move |response| {
        *informational.lock() = Some(response.status());
    });
    Ok(request)
}

async fn evaluate(
    probe: &HttpProbe,
    host: Option<&str>,
    response: hyper::Response<Incoming>,
) -> Result<ProbeResult, String> {
    let status = response.status();
    let passes = match probe.codes.as_slice() {
        [] => (200..400).contains(&status.as_u16()),
        codes => codes.contains(&status.as_u16()),
    };
    if status.is_informational() && probe.ignore_1xx {
        return Ok(ProbeResult::Ignored);
    }
    let response = if probe.keep_body { Some(read_response(response).await) } else { None };
    Ok(if passes {
        ProbeResult::Passed(response)
    } else {
        ProbeResult::Failed(
            format!("HTTP status {status} from {}{}", probe.url(), host_hint(status, host)),
            response,
        )
    })
}

fn host_hint(status: StatusCode, host: Option<&str>) -> String {
    let may_be_of_host =
        matches!(status, StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN | StatusCode::MISDIRECTED_REQUEST);
    match (host, may_be_of_host) {
        (None, false) => String::new(),
        (None, true) => ": if the app checks the Host header, allow this address, or give the app a route for an allowed host and \
                         restart it".to_owned(),
        (Some(host), false) => format!(" with the Host header {host}"),
        (Some(host), true) => format!(" with the Host header {host}: check the app's allowed hosts"),
    }
}

async fn read_response(response: hyper::Response<Incoming>) -> ProbeResponse {
    let status = response.status().as_u16();
    let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let content_type = content_type.unwrap_or("application/octet-stream").to_owned();
    let body = match Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).into_owned(),
        Err(error) => format!("(body not read: {error})"),
    };
    ProbeResponse { status, content_type, body }
}

#[cfg(test)]
#[path = "prober_tests.rs"]
mod tests;
