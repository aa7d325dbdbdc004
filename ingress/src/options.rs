//! The settings of an ingress process.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use routes::ListenerKind;
use serde::{Deserialize, Serialize};

use crate::limits::HEAD_TIMEOUT;

/// What does not change while a process runs. To change it, start another one with the same directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressOptions {
    /// The directory for the control socket, the last table and the records of requests. It is created for its owner alone.
    pub dir: PathBuf,
    /// Where all routes are served in plain HTTP.
    pub http: Option<SocketAddr>,
    /// Where all routes are served over TLS.
    pub https: Option<SocketAddr>,
    /// Which of these two listen on any free port if theirs is taken.
    pub movable: Vec<ListenerKind>,
    /// The address for the ports that the table names.
    pub port_ip: IpAddr,
    /// The number of worker threads. The default is one for each processor, up to four.
    pub threads: Option<usize>,
    /// Also writes the record of each request as JSON to `access.log`.
    pub access_log: bool,
    /// See `HEAD_TIMEOUT`.
    pub head_timeout: Duration,
    /// Names the program's build. It is only reported, so that an agent can tell whether to replace the process.
    pub build: String,
}

impl Default for IngressOptions {
    fn default() -> Self {
        Self {
            dir: PathBuf::new(),
            http: None,
            https: None,
            movable: Vec::new(),
            port_ip: Ipv4Addr::UNSPECIFIED.into(),
            threads: None,
            access_log: false,
            head_timeout: HEAD_TIMEOUT,
            build: String::new(),
        }
    }
}

impl IngressOptions {
    pub(crate) fn workers(&self) -> usize {
        let processors = || std::thread::available_parallelism().map_or(1, usize::from).min(4);
        self.threads.unwrap_or_else(processors).max(1)
    }
}
