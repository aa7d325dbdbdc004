//! Blocking requests to masters, tasks and the Docker Engine: each is sent once, on a connection of its own.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
pub use client::RequestError;
use client::{MasterAddress, Method, RestRequest, blocking};
use serde_json::Value;

/// Default timeout for connecting, writing and each read.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which [`repeat_while_not_applied`] repeats a request: several elections on a busy machine.
const REPEAT_TIME_MAX: Duration = Duration::from_secs(10);

/// A response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// Status code.
    pub status: u16,
    /// The whole body.
    pub body: String,
    /// Whether there is a `Retry-After` header. With this header a master says that the request changed nothing.
    pub retry_after: bool,
}

/// A response that is no success.
#[derive(Debug, thiserror::Error)]
#[error("{status} {body}")]
pub struct UnexpectedStatus {
    /// Status code.
    pub status: u16,
    body: String,
}

impl HttpResponse {
    /// Returns the body as JSON, or null if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or(Value::Null)
    }

    /// Returns whether this is a server error after which the request may be sent again, since it changed nothing.
    pub fn is_not_applied(&self) -> bool {
        self.status >= 500 && self.retry_after
    }

    /// Returns the body as JSON. Fails unless the status is below 300.
    pub fn success(&self) -> anyhow::Result<Value> {
        if self.status >= 300 {
            return Err(UnexpectedStatus { status: self.status, body: self.body.clone() }.into());
        }
        Ok(self.json())
    }
}

/// Sends one request over TCP.
pub fn tcp(
    address: impl Into<SocketAddr>,
    method: &str,
    path: &str,
    body: &[u8],
) -> Result<HttpResponse, RequestError> {
    tcp_within(address.into(), TIMEOUT, method, path, body)
}

/// Sends one request to a server that may hang: connecting, writing and each read take at most `timeout`.
pub fn tcp_within(
    address: SocketAddr,
    timeout: Duration,
    method: &str,
    path: &str,
    body: &[u8],
) -> Result<HttpResponse, RequestError> {
    exchange(&address.into(), timeout, method, path, "application/json", body)
}

/// Sends one request over a Unix socket.
pub fn unix(
    socket: &Path,
    method: &str,
    path: &str,
    kind: &str,
    body: &[u8],
) -> anyhow::Result<HttpResponse> {
    let response = exchange(&MasterAddress::socket(socket), TIMEOUT, method, path, kind, body);
    response.with_context(|| socket.display().to_string())
}

/// Calls `send` again while the master answers that it has changed nothing, as it does during an election. Returns the last
/// response after 10 s.
pub fn repeat_while_not_applied(
    mut send: impl FnMut() -> anyhow::Result<HttpResponse>,
) -> anyhow::Result<HttpResponse> {
    let deadline = Instant::now() + REPEAT_TIME_MAX;
    loop {
        let response = send()?;
        if !response.is_not_applied() || Instant::now() > deadline {
            return Ok(response);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn exchange(
    address: &MasterAddress,
    timeout: Duration,
    method: &str,
    path: &str,
    kind: &str,
    body: &[u8],
) -> Result<HttpResponse, RequestError> {
    let method = method.parse::<Method>().map_err(|error| RequestError::Invalid(error.into()))?;
    let headers = &[("Host", "localhost".to_owned()), ("Connection", "close".to_owned())];
    let body = Some((kind, body.to_vec().into()));
    let request = RestRequest { method, path, accept: "application/json", headers, body };
    let response = blocking::send(address, &request, timeout)?;
    let (status, retry_after) = (response.status().as_u16(), response.headers().contains_key("retry-after"));
    Ok(HttpResponse { status, body: String::from_utf8_lossy(response.body()).into_owned(), retry_after })
}

/// Returns the body of a request: the JSON, or nothing for null.
pub fn json_body(body: &Value) -> Vec<u8> {
    if body.is_null() { Vec::new() } else { body.to_string().into_bytes() }
}
