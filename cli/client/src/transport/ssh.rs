//! Reaches a master through `ssh -W`. TLS and the token are used inside as on any connection, so the account needs no rights on
//! its machine, and that needs no program of ours.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use identity::ClientConfig;
use tokio::io::{AsyncReadExt, BufReader, DuplexStream, copy_buf, duplex, split};
use tokio::net::UnixStream;
use tokio::process::{ChildStderr, Command};
use tokio::sync::Mutex;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::address::{ByteStream, not_connected};
use super::connection::RequestError;
use super::problem::ConnectionProblem;

/// Time for a login, which may pass a jump host or ask for a password.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for an `ssh` that has closed the connection to say why, and the most that is read of it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
const REASON_BYTES_MAX: u64 = 4096;
const BUFFER_BYTES: usize = 128 << 10;

/// Connects to `target`, a host and a port, from the machine that `args` name.
pub(super) async fn connect(
    args: &[OsString],
    target: &str,
    tls: Arc<ClientConfig>,
) -> Result<Box<dyn ByteStream>, RequestError> {
    /// Several masters are tried at once, but a person answers one question at a time.
    static TERMINAL: Mutex<()> = Mutex::const_new(());
    let mut silent = Command::new("ssh");
    // Its own process group lets the connection outlive Ctrl-C, after which `run` still stops its run. It can ask nothing there,
    // and only the variables tell that to the `ssh` of a jump host.
    silent.process_group(0).envs([("SSH_ASKPASS_REQUIRE", "force"), ("SSH_ASKPASS", "false")]);
    let needs_answer = |reason: String| reason.contains("Permission denied") || reason.contains("Host key");
    match handshake(silent.args(["-oBatchMode=yes", "-W", target]).args(args), tls.clone()).await {
        Err(RequestError::NotConnected(ConnectionProblem::Ssh, reason))
            if io::stderr().is_terminal() && needs_answer(reason.to_string()) =>
        {
            let _turn = TERMINAL.lock().await;
            handshake(Command::new("ssh").args(["-W", target]).args(args), tls).await
        }
        connected => connected,
    }
}

async fn handshake(
    command: &mut Command,
    tls: Arc<ClientConfig>,
) -> Result<Box<dyn ByteStream>, RequestError> {
    let failed =
        |reason: String| RequestError::NotConnected(ConnectionProblem::Ssh, io::Error::other(reason));
    let (stream, errors) = spawn(command).map_err(|error| failed(format!("cannot run `ssh`: {error}")))?;
    // Certificates are not checked for names.
    let name = ServerName::from(std::net::Ipv4Addr::LOCALHOST);
    match TlsConnector::from(tls).connect(name, stream).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(not_connected(error)),
        Err(error) => {
            let mut reason = Vec::new();
            if let Some(errors) = errors {
                let _ = tokio::time::timeout(
                    EXIT_TIMEOUT,
                    errors.take(REASON_BYTES_MAX).read_to_end(&mut reason),
                )
                .await;
            }
            let reason = Vec::from_iter(String::from_utf8_lossy(&reason).split_whitespace()).join(" ");
            Err(failed(if reason.is_empty() { error.to_string() } else { reason }))
        }
    }
}

/// Starts `ssh`, which ends when the stream is dropped.
fn spawn(command: &mut Command) -> io::Result<(DuplexStream, Option<ChildStderr>)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let mut socket = UnixStream::from_std(ours)?;
    command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs));
    let mut child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    // The command's own copies of the socket would hide the end of the child.
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let errors = child.stderr.take();
    // TLS would use vectored writes on the socket, and those raise SIGPIPE once `ssh` has gone.
    let (stream, inner) = duplex(BUFFER_BYTES);
    tokio::spawn(async move {
        let (from_ssh, mut to_ssh) = socket.split();
        let (from_client, mut to_client) = split(inner);
        let mut from_ssh = BufReader::with_capacity(BUFFER_BYTES, from_ssh);
        let mut from_client = BufReader::with_capacity(BUFFER_BYTES, from_client);
        tokio::select! {
            Ok(_) = copy_buf(&mut from_client, &mut to_ssh) => {}
            _ = copy_buf(&mut from_ssh, &mut to_client) => drop(tokio::time::timeout(EXIT_TIMEOUT, child.wait()).await),
        }
    });
    Ok((stream, errors))
}
