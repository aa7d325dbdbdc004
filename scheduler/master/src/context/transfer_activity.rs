//! What only the leader knows of transfers between agents: their bytes, and which agents do not reach each other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use base::ids::AgentId;
use diagnosis::measured::blocked_transfer::BlockedTransfer;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use transfer::{BandwidthLimit, TransferBody};

/// Time for which a pair of agents is relayed without another attempt, each of which may wait for a timeout.
const REDIAL_AFTER: Duration = Duration::from_secs(60);
/// Time for which a failed attempt is reported.
const REPORTED_FOR: Duration = Duration::from_secs(3600);

/// The last failed attempt of each source and target.
type FailedDials = BTreeMap<(AgentId, AgentId), (SocketAddr, Instant)>;

/// The transfers between agents that this master has led.
#[derive(Debug)]
pub struct TransferActivity {
    /// The bytes that agents have sent each other.
    pub direct_bytes: AtomicU64,
    /// The bytes that this master has passed from one agent to another.
    pub relayed_bytes: Arc<AtomicU64>,
    relay_limit: BandwidthLimit,
    failed: Mutex<FailedDials>,
    pub(super) idle_tunnels: Arc<super::agent_calls::IdleTunnels>,
}

impl TransferActivity {
    pub(super) fn new(relay_limit: u32) -> Self {
        Self {
            direct_bytes: AtomicU64::new(0),
            relayed_bytes: Arc::default(),
            relay_limit: BandwidthLimit::new(relay_limit),
            failed: Mutex::default(),
            idle_tunnels: Arc::default(),
        }
    }

    /// Returns the sources that were not reached lately, each with one of its targets.
    pub fn blocked(&self) -> Vec<BlockedTransfer> {
        let mut failed = self.failed();
        failed.retain(|_, (_, at)| at.elapsed() < REPORTED_FOR);
        let mut blocked: Vec<BlockedTransfer> = Vec::new();
        for ((source, target), (address, _)) in failed.iter() {
            if blocked.last().is_none_or(|last| last.source != *source) {
                blocked.push(BlockedTransfer {
                    source: source.clone(),
                    target: target.clone(),
                    address: *address,
                });
            }
        }
        blocked
    }

    pub(super) fn relayed(&self, body: TransferBody) -> TransferBody {
        self.relay_limit.pace(body).counted_in(self.relayed_bytes.clone())
    }

    pub(super) fn is_worth_dialing(&self, source: &AgentId, target: &AgentId) -> bool {
        self.failed()
            .get(&(source.clone(), target.clone()))
            .is_none_or(|(_, at)| at.elapsed() >= REDIAL_AFTER)
    }

    pub(super) fn record_blocked(&self, source: &AgentId, target: &AgentId, address: SocketAddr) {
        self.failed().insert((source.clone(), target.clone()), (address, Instant::now()));
    }

    pub(super) fn record_reached(&self, source: &AgentId, target: &AgentId) {
        self.failed().remove(&(source.clone(), target.clone()));
    }

    fn failed(&self) -> MutexGuard<'_, FailedDials> {
        self.failed.lock()
    }
}
