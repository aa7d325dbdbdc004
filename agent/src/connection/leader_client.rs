//! Opens tunnels to the leader, and calls it through them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::ids::AgentId;
use identity::NodeStream;
use tokio::sync::watch;
use tokio::time::timeout;
use transfer::tunnel::{self, TunnelHello};
use transfer::{LeaderCall, TransferBody, TransferError, TransferResult};

use super::certificates::MasterDialer;

/// Longest time that a call waits for a session. An election takes less than a second.
const SESSION_WAIT: Duration = Duration::from_secs(10);
/// Time to connect to the leader.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Where an agent has its session, and under which id.
#[derive(Clone, Debug)]
pub(crate) struct SessionAddress {
    pub(crate) leader: SocketAddr,
    pub(crate) agent: AgentId,
}

/// Calls whichever master the agent has its session with. Clones share what they know of it.
#[derive(Clone, Debug)]
pub(crate) struct LeaderClient {
    dialer: Arc<MasterDialer>,
    session: watch::Sender<Option<SessionAddress>>,
}

impl LeaderClient {
    /// Creates a client without a session.
    pub(crate) fn new(dialer: Arc<MasterDialer>) -> Self {
        Self { dialer, session: watch::Sender::new(None) }
    }

    /// Records that a session has begun or ended. Calls in the one before fail.
    pub(crate) fn set_session(&self, session: Option<SessionAddress>) {
        self.session.send_replace(session);
    }

    /// Whether the agent has a session.
    pub(crate) fn has_session(&self) -> bool {
        self.session.borrow().is_some()
    }

    /// Sends a call once, and returns the body of its answer.
    pub(crate) async fn call(&self, call: &LeaderCall, body: TransferBody) -> TransferResult {
        let mut sessions = self.session.subscribe();
        let _fails_below = timeout(SESSION_WAIT, sessions.wait_for(Option::is_some)).await.is_ok();
        let connection = self.open_tunnel(None).await?;
        tunnel::call(connection, call, body, async move { drop(sessions.changed().await) }).await
    }

    /// Opens a tunnel. `stream` is the number with which the leader has asked for it.
    pub(crate) async fn open_tunnel(&self, stream: Option<u64>) -> TransferResult<NodeStream> {
        let session = self.session.borrow().clone();
        let SessionAddress { leader, agent } =
            session.ok_or_else(|| TransferError::Unavailable("the agent has no leader".to_owned()))?;
        let opening = async move {
            let mut connection = self.dialer.connect(leader).await?;
            connection.tcp().set_nodelay(true)?;
            TunnelHello { agent, stream }.send(&mut connection).await?;
            Ok::<_, io::Error>(connection)
        };
        // Boxed, since each caller would otherwise have room for a TLS handshake.
        let opened = timeout(CONNECT_TIMEOUT, Box::pin(opening)).await.map_err(io::Error::from).flatten();
        opened.map_err(|error| {
            TransferError::Unavailable(format!("the agent cannot connect to the leader at {leader}: {error}"))
        })
    }
}
