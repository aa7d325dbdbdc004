//! Sends data from one agent to another: directly if they reach each other, and otherwise through the leader.
//!
//! A `Pipe` makes the answer to one call the body of another. The source keeps its answer under a one-time ticket for the
//! target's key, and the target connects and takes it (`connection/peers.rs`). The grant lasts while the leader reads the
//! source's progress reports.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::ids::AgentId;
use identity::cluster_key::random_bytes;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;
use tokio_util::io::{ReaderStream, StreamReader};
use transfer::{AgentCall, PeerCall, TransferBody, TransferError, TransferResult};

use crate::context::MasterContext;

/// Time for the source's last report, after the target has answered.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The way from one agent to another.
#[derive(Debug)]
pub struct Pipe<'a> {
    /// The leader.
    pub cluster: &'a MasterContext,
    /// The source.
    pub from: &'a AgentId,
    /// The target.
    pub to: &'a AgentId,
    /// Grows by the bytes that flow.
    pub sent: Arc<AtomicU64>,
    /// The longest time in which none may flow.
    pub stall_max: Duration,
}

impl Pipe<'_> {
    /// Calls `read` with `body` on the source, and `write` with its answer on the target. Returns the target's answer. Errors name
    /// their agent. Both calls end if the future is dropped.
    pub async fn run(&self, read: AgentCall, body: TransferBody, write: AgentCall) -> TransferResult {
        tokio::select! {
            answer = Box::pin(self.send(read, body, write)) => answer,
            reason = transfer::stalled(&self.sent, self.stall_max) => Err(TransferError::Unavailable(reason)),
        }
    }

    async fn send(&self, read: AgentCall, body: TransferBody, write: AgentCall) -> TransferResult {
        let Self { cluster, from, to, .. } = *self;
        let agent = |id| cluster.state().agents.get(id).cloned();
        let ends = agent(from).zip(agent(to));
        // While a cluster turns on TLS, only some agents have keys.
        let ends = ends.filter(|(source, target)| source.info.key.is_some() == target.info.key.is_some());
        let Some((source, target)) = ends.filter(|_| cluster.transfers.is_worth_dialing(from, to)) else {
            return self.relay(cluster.read_to_relay(from, read, body).await?, write).await;
        };
        let ticket = random_bytes();
        let grant = AgentCall::Peer(PeerCall::Grant { ticket, target: target.info.key, call: read.into() });
        let mut reports = StreamReader::new(cluster.call_naming(from, &grant, body).await?.into_stream());
        let address = SocketAddr::new(source.info.ip, reports.read_u64().await? as u16);
        let pull = PeerCall::Pull { ticket, address, source: source.info.key, call: write.clone().into() };
        if let Some(answer) = self.pull(pull, &mut reports).await? {
            cluster.transfers.record_reached(from, to);
            return Ok(answer);
        }
        let reclaim = AgentCall::Peer(PeerCall::Reclaim(ticket));
        let data = cluster.call_naming(from, &reclaim, TransferBody::default()).await?;
        // Only now is it known that the source is up.
        cluster.transfers.record_blocked(from, to, address);
        self.relay(cluster.transfers.relayed(data), write).await
    }

    /// Returns `None` if the target cannot reach the source.
    async fn pull(
        &self,
        pull: PeerCall,
        reports: &mut (impl AsyncRead + Unpin + Send),
    ) -> TransferResult<Option<TransferBody>> {
        let pull = AgentCall::Peer(pull);
        let mut counting = std::pin::pin!(futures_util::future::maybe_done(self.count(reports)));
        let source_failure = async {
            counting.as_mut().await;
            counting.as_mut().output_mut()?.clone().err()
        };
        let answer = tokio::select! {
            answer = self.cluster.call_naming(self.to, &pull, TransferBody::default()) => answer?,
            Some(error) = source_failure => return Err(self.cluster.on_agent(self.from, error)),
        };
        let mut answer = StreamReader::new(answer.into_stream());
        if next_number(&mut answer).await?.is_none() {
            return Ok(None);
        }
        let _only_for_metrics = timeout(LAST_REPORT_TIMEOUT, counting).await;
        Ok(Some(TransferBody::from_stream(ReaderStream::new(answer))))
    }

    async fn count(&self, reports: &mut (impl AsyncRead + Unpin + Send)) -> TransferResult<()> {
        while let Some(bytes) = next_number(reports).await? {
            self.sent.fetch_add(bytes, Ordering::Relaxed);
            self.cluster.transfers.direct_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn relay(&self, data: TransferBody, write: AgentCall) -> TransferResult {
        self.cluster.call_naming(self.to, &write, data.counted_in(self.sent.clone())).await
    }
}

impl MasterContext {
    /// Returns an agent's answer for another agent, within the bandwidth limits of the agent and of the leader.
    async fn read_to_relay(&self, from: &AgentId, read: AgentCall, body: TransferBody) -> TransferResult {
        let read = AgentCall::Peer(PeerCall::Relay(read.into()));
        Ok(self.transfers.relayed(self.call_naming(from, &read, body).await?))
    }
}

async fn next_number(reader: &mut (impl AsyncRead + Unpin + Send)) -> io::Result<Option<u64>> {
    match reader.read_u64().await {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
        number => number.map(Some),
    }
}
