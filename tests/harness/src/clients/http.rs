//! A minimal HTTP/1.1 client for masters, tasks and the Docker Engine: one request per connection, bounded
//! responses.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::Value;

/// Maximum size of a response body.
const BODY_BYTES_MAX: u64 = 64 * 1024 * 1024;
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
        ensure!(self.status < 300, "{} {}", self.status, self.body);
        Ok(self.json())
    }
}

/// Why a request got no response.
#[derive(Debug)]
pub enum RequestError {
    /// The connection failed, so nothing was sent.
    NotConnected(std::io::Error),
    /// The connection failed later: the request may have been sent in part or in full.
    Broken(anyhow::Error),
}

impl From<RequestError> for anyhow::Error {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NotConnected(cause) => anyhow::Error::new(cause).context("cannot connect"),
            RequestError::Broken(cause) => cause,
        }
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
    let stream = TcpStream::connect_timeout(&address, timeout).map_err(RequestError::NotConnected)?;
    stream.set_read_timeout(Some(timeout)).map_err(RequestError::NotConnected)?;
    stream.set_write_timeout(Some(timeout)).map_err(RequestError::NotConnected)?;
    exchange(stream, method, path, "application/json", body).map_err(RequestError::Broken)
}

/// Sends one request over a Unix socket.
pub fn unix(
    socket: &Path,
    method: &str,
    path: &str,
    kind: &str,
    body: &[u8],
) -> anyhow::Result<HttpResponse> {
    let stream =
        UnixStream::connect(socket).with_context(|| format!("cannot connect to {}", socket.display()))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    exchange(stream, method, path, kind, body)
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

fn exchange<S: Read + Write>(
    mut stream: S,
    method: &str,
    path: &str,
    kind: &str,
    body: &[u8],
) -> anyhow::Result<HttpResponse> {
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAccept: application/json\r\n\
         Content-Type: {kind}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes())?;
    stream.write_all(body)?;
    stream.flush()?;
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let status = line.split(' ').nth(1).and_then(|code| code.parse().ok());
    let Some(status) = status else { bail!("not an HTTP response: {line:?}") };
    let (chunked, retry_after) = headers(&mut reader)?;
    let mut body = Vec::new();
    if chunked {
        read_chunks(&mut reader, &mut body)?;
    } else {
        reader.take(BODY_BYTES_MAX).read_to_end(&mut body)?;
    }
    Ok(HttpResponse { status, body: String::from_utf8_lossy(&body).into_owned(), retry_after })
}

/// Reads the headers. Returns whether the body is chunked, and whether there is a `Retry-After`.
fn headers(reader: &mut impl BufRead) -> anyhow::Result<(bool, bool)> {
    let (mut chunked, mut retry_after) = (false, false);
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 || line == "\r\n" {
            return Ok((chunked, retry_after));
        }
        let line = line.to_ascii_lowercase();
        chunked |= line.starts_with("transfer-encoding: chunked");
        retry_after |= line.starts_with("retry-after:");
    }
}

fn read_chunks(reader: &mut impl BufRead, body: &mut Vec<u8>) -> anyhow::Result<()> {
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let size = u64::from_str_radix(line.trim(), 16).context("invalid chunk size")?;
        if size == 0 {
            return Ok(());
        }
        if body.len() as u64 + size > BODY_BYTES_MAX {
            bail!("the response is larger than {BODY_BYTES_MAX} bytes");
        }
        reader.take(size).read_to_end(body)?;
        reader.read_line(&mut String::new())?;
    }
}
