//! The control socket of the process: one request and one answer for each connection, as JSON.
//!
//! The process outlives upgrades of its caller, so both must keep understanding what a release has sent.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::{HandshakeAges, TunnelConfig};

/// Time for each read and write.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A peer takes about 200 bytes.
const MESSAGE_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) enum TunnelRequest {
    Configure(TunnelConfig),
    Handshakes,
    Stop,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum TunnelAnswer {
    Done,
    Handshakes(HandshakeAges),
    Failed { is_port_taken: bool, message: String },
}

/// Calls `action` with a path of the socket that fits into a socket address, however long the path of its directory is.
pub(crate) fn with_short_path<T>(path: &Path, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let path = std::path::absolute(path)?;
    let (dir, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::InvalidInput)?;
    let dir = File::open(dir)?;
    action(&Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name))
}

pub(crate) fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(&serde_json::to_vec(message)?)?;
    stream.shutdown(Shutdown::Write)
}

pub(crate) fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut json = Vec::new();
    stream.take(MESSAGE_BYTES_MAX).read_to_end(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}

/// Returns the answer of the process, or nothing if none runs.
pub(crate) fn ask(socket: &Path, request: &TunnelRequest) -> io::Result<Option<TunnelAnswer>> {
    use ErrorKind::{AddrInUse, BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    let answer = with_short_path(socket, |path| UnixStream::connect(path)).and_then(|stream| {
        send(&stream, request)?;
        receive(&stream)
    });
    match answer {
        Ok(TunnelAnswer::Failed { is_port_taken, message }) => {
            Err(io::Error::new(if is_port_taken { AddrInUse } else { ErrorKind::Other }, message))
        }
        Ok(answer) => Ok(Some(answer)),
        Err(error) => match error.kind() {
            NotFound | ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof => Ok(None),
            kind => Err(io::Error::new(kind, format!("the WireGuard process does not answer: {error}"))),
        },
    }
}
