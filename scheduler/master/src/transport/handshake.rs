//! The slot that a connection holds until its client has said who it is.

use std::io;
use std::sync::Arc;

use system::connection_limits::{Activity, ConnectionSlot};

/// Why a connection was closed before its first message.
pub(crate) const SILENT: &str = "it sent nothing, and another connection needed its slot";

/// The slot of a connection to `--rpc` whose client has not identified itself yet.
#[derive(Debug)]
pub struct HandshakePermit {
    pub(crate) activity: Arc<Activity>,
    pub(crate) _slot: ConnectionSlot,
}

impl HandshakePermit {
    /// Reads the client's first message, then frees the slot. Fails when the connection is closed in favour
    /// of another one.
    pub async fn read<T, E: From<io::Error>>(
        self,
        message: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        tokio::select! {
            biased;
            read = message => read,
            () = self.activity.closed() => Err(io::Error::new(io::ErrorKind::TimedOut, SILENT).into()),
        }
    }
}
