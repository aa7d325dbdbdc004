//! Sessions of agents with the leader. Other masters redirect agents to the leader.
//!
//! `AgentServer::serve_connection` takes a connection that `rpc` has accepted. `session` is the protocol of
//! one session, without I/O, and `connection` drives it over TCP; `wire` frames the messages. `admission`
//! checks whether the agent belongs to this cluster, `reports` converts its task reports to commands,
//! `assignments` computes what should run on it, `rights` what its tasks may do, and `master_addresses` what it learns
//! about the masters.
//!
//! `copies` remembers machines with a copy of an agent's data directory.
//! `registry` holds all sessions, `log_shares` proposes their commands, and `dispatch` notifies them of applied entries and of
//! the time.
//! `failure_detector` proposes to declare agents lost that have had no session for too long, and `leases` to replace
//! tasks that their agents have ended meanwhile. `task_streams`
//! passes logs and exec sessions of tasks between agents and clients. `feed_driver` gives agents the routing and network tables.
//! `tunnels` accepts the further connections that agents open for
//! bulk data, and `leader_calls` answers what they ask on them.

pub mod admission;
pub mod assignments;
mod bursts;
mod connection;
mod copies;
mod dispatch;
pub mod failure_detector;
mod feed_driver;
mod gang_peers;
mod leader_calls;
mod leases;
mod log_shares;
pub mod master_addresses;
mod registry;
pub mod reports;
pub mod rights;
pub mod session;
mod task_streams;
mod tunnels;
pub mod wire;

use std::net::SocketAddr;
use std::sync::Arc;

use identity::NodeStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::context::caller::CertifiedKey;
use crate::context::{MasterContext, TaskStreamRequest};
use crate::transport::frames::FrameBudget;
use crate::transport::handshake::HandshakePermit;
use feed_driver::FeedReports;
use log_shares::LogShares;
use registry::SessionRegistry;

/// Serves the connections of agents to one master.
pub struct AgentServer {
    cluster: Arc<MasterContext>,
    registry: SessionRegistry,
    log_shares: LogShares,
    frame_budget: FrameBudget,
    feed_reports: FeedReports,
    shutdown: CancellationToken,
}

impl AgentServer {
    /// Creates a server without sessions. Sessions end when `shutdown` is cancelled.
    pub fn new(cluster: Arc<MasterContext>, shutdown: CancellationToken) -> Arc<Self> {
        let registry = SessionRegistry::new(cluster.clone());
        let (log_shares, frame_budget) = (LogShares::default(), FrameBudget::new());
        Arc::new(Self {
            cluster,
            registry,
            log_shares,
            frame_budget,
            feed_reports: FeedReports::default(),
            shutdown,
        })
    }

    /// Runs the dispatcher, the failure detector, the streams of tasks and the feed of tables until `shutdown`.
    pub async fn run(&self, streams: mpsc::Receiver<TaskStreamRequest>) {
        tokio::join!(
            dispatch::run(self),
            failure_detector::run(self),
            task_streams::run(self, streams),
            feed_driver::run(self)
        );
    }

    /// Serves one connection, whose magic bytes have been read, until it ends. `key` is the one that the agent
    /// has proved to have. `permit` is held until the agent has identified itself.
    pub async fn serve_connection(
        &self,
        stream: NodeStream,
        peer: SocketAddr,
        key: Option<CertifiedKey>,
        permit: HandshakePermit,
    ) {
        connection::run(self, stream, peer, key, permit).await;
    }

    /// Like [`Self::serve_connection`], for a tunnel.
    pub(crate) async fn serve_tunnel(
        &self,
        stream: NodeStream,
        peer: SocketAddr,
        key: Option<CertifiedKey>,
        permit: HandshakePermit,
    ) {
        let accepting = tunnels::accept(self, stream, key.map(|certified| certified.key), permit);
        if let Some(Err(error)) = self.shutdown.run_until_cancelled(accepting).await {
            tracing::debug!(%peer, %error, "tunnel closed");
        }
    }
}
