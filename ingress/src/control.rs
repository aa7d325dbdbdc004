//! The protocol of the control socket, which is a line of JSON each way, and the agent's end of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use routes::{AppTraffic, IngressProblem, ListenAddress, RoutingTable};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use crate::limits::{CONTROL_TIMEOUT, MESSAGE_BYTES_MAX};
use crate::options::IngressOptions;

/// The time between two looks at a process that is finishing its connections.
pub const DRAIN_POLL: Duration = Duration::from_millis(20);

/// A request on the control socket. Processes of different releases talk to each other, so variants are only ever added.
#[derive(Serialize, Deserialize)]
pub enum IngressRequest<T> {
    /// Puts a table into effect. The answer is an [`IngressStatus`].
    Apply(T),
    /// Asks for the [`IngressStatus`].
    Status,
    /// Asks for the [`AppTraffic`] of each app.
    Traffic,
    /// Ends the process. The answer is an [`IngressStatus`].
    Stop,
    /// Begins a handover.
    HandOver,
    /// Says that the table was that of the leader so long ago. The answer is an [`IngressStatus`].
    Confirm(Duration),
}

/// The state of an ingress process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressStatus {
    /// The id of the process.
    pub pid: u32,
    /// What it was started with.
    pub options: IngressOptions,
    /// The sockets on which it listens.
    pub listeners: Vec<ListenAddress>,
    /// What it cannot do.
    pub problems: Vec<IngressProblem>,
    /// Backends that have left the table and still carry traffic, also that of the processes which this one replaced.
    pub draining: BTreeSet<SocketAddr>,
    /// Backends that get no traffic because they cannot be reached.
    pub ejected: BTreeSet<SocketAddr>,
    /// The errors of all backends.
    pub backend_errors: u64,
}

/// Returns a path of the control socket in the open directory `dir`. A socket's path is limited to 107 bytes, which the
/// directory's own may exceed.
pub fn socket_path(dir: &File) -> PathBuf {
    format!("/proc/self/fd/{}/control.sock", dir.as_raw_fd()).into()
}

/// A connection on the control socket.
pub struct ControlChannel(BufReader<UnixStream>);

impl ControlChannel {
    pub fn new(stream: UnixStream) -> Self {
        Self(BufReader::new(stream))
    }

    pub async fn connect(dir: &Path) -> io::Result<Self> {
        let dir = File::open(dir)?;
        UnixStream::connect(socket_path(&dir)).await.map(Self::new)
    }

    pub fn stream(&self) -> &UnixStream {
        self.0.get_ref()
    }

    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.0.write_all(&line).await
    }

    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = Vec::new();
        (&mut self.0).take(MESSAGE_BYTES_MAX).read_until(b'\n', &mut line).await?;
        Ok(serde_json::from_slice(&line)?)
    }

    pub async fn call<T: DeserializeOwned>(
        &mut self,
        request: &IngressRequest<&RoutingTable>,
    ) -> io::Result<T> {
        self.send(request).await?;
        self.receive().await
    }
}

/// Runs `attempt` until it reaches a process that is not on its way out. Such a process hangs up without an answer.
pub(crate) async fn with_current_process<T, F: Future<Output = io::Result<T>>>(
    attempt: impl Fn() -> F,
) -> io::Result<T> {
    let hung_up = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset, ErrorKind::BrokenPipe];
    for _ in 0..4 {
        match timeout(CONTROL_TIMEOUT, attempt()).await? {
            Err(error) if hung_up.contains(&error.kind()) => sleep(DRAIN_POLL).await,
            result => return result,
        }
    }
    Err(io::Error::other("the ingress keeps closing its control connection"))
}

/// Controls the ingress process that runs in a directory, whichever that is at the time of a call. If there is none, calls
/// fail with `NotFound` or `ConnectionRefused`.
#[derive(Clone, Debug)]
pub struct IngressClient {
    dir: PathBuf,
}

impl IngressClient {
    /// `dir` is that of [`IngressOptions`].
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into() }
    }

    async fn call<T: DeserializeOwned>(&self, request: IngressRequest<&RoutingTable>) -> io::Result<T> {
        with_current_process(|| async { ControlChannel::connect(&self.dir).await?.call(&request).await })
            .await
    }

    /// Replaces the table, and returns when the new one is in effect and written, or the status says why it is not written.
    pub async fn apply(&self, table: &RoutingTable) -> io::Result<IngressStatus> {
        self.call(IngressRequest::Apply(table)).await
    }

    /// Says that the applied table was that of the leader so long ago.
    pub async fn confirm(&self, age: Duration) -> io::Result<()> {
        self.call::<IngressStatus>(IngressRequest::Confirm(age)).await.map(drop)
    }

    /// Returns the state of the process.
    pub async fn status(&self) -> io::Result<IngressStatus> {
        self.call(IngressRequest::Status).await
    }

    /// Returns the counters by app. Requests without a route are counted under the empty id.
    pub async fn traffic(&self) -> io::Result<BTreeMap<String, AppTraffic>> {
        self.call(IngressRequest::Traffic).await
    }

    /// Waits until `backends`, which an applied table no longer has, carry no traffic.
    #[cfg(test)]
    pub(crate) async fn drained(&self, backends: &[SocketAddr]) -> io::Result<()> {
        while self.status().await?.draining.iter().any(|address| backends.contains(address)) {
            sleep(DRAIN_POLL).await;
        }
        Ok(())
    }

    /// Tells the process, and those that it replaced, to finish their requests and end.
    pub async fn stop(&self) -> io::Result<()> {
        self.call::<IngressStatus>(IngressRequest::Stop).await.map(drop)
    }
}
