//! What only the leader knows of persistent volumes: the transfers that it works on, the disk space that volumes take, and the
//! copies that agents have.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use arc_swap::ArcSwap;
use base::ids::AgentId;
use diagnosis::measured::volume_copies::{Inventories, SetAsideCopy, VolumeFindings};
use parking_lot::{Mutex, MutexGuard};
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::VolumeInventory;
use tokio::sync::Notify;

/// The transfers and measurements of volumes on this master.
#[derive(Debug, Default)]
pub struct VolumeActivity {
    /// The bytes that each transfer has sent, by its id.
    served: Mutex<BTreeMap<u64, Arc<AtomicU64>>>,
    measured: Mutex<BTreeMap<AgentId, MeasuredVolumes>>,
    /// Has the leader look at the transfers at once.
    pub changed: Notify,
    /// The bytes that the current step of the scheduled backups has read.
    pub backup_bytes: AtomicU64,
    inventories: Mutex<Arc<Inventories>>,
    /// The copies that are set aside, as of the leader's last review.
    pub set_aside: ArcSwap<Vec<SetAsideCopy>>,
    /// What else the reconciler has found.
    pub findings: ArcSwap<VolumeFindings>,
    /// The copies that were last used together with another one, by their ids, and the claims that have them now.
    pub(crate) used_along: ArcSwap<BTreeMap<String, VolumeKey>>,
}

/// What one agent was last asked to measure.
#[derive(Debug)]
pub(crate) struct MeasuredVolumes {
    /// `None` until it has answered.
    pub(crate) answered_at: Option<Instant>,
    pub(crate) bytes: BTreeMap<VolumeKey, Option<u64>>,
}

impl VolumeActivity {
    /// Returns the inventories. It is another `Arc` after each change.
    pub(crate) fn inventories(&self) -> Arc<Inventories> {
        self.inventories.lock().clone()
    }

    pub(crate) fn change_inventories(&self, change: impl FnOnce(&mut Inventories)) {
        change(Arc::make_mut(&mut self.inventories.lock()));
    }

    pub(crate) fn record_inventory(&self, agent: &AgentId, inventory: VolumeInventory) {
        self.change_inventories(|all| drop(all.insert(agent.clone(), Arc::new(inventory))));
    }

    pub(crate) fn served(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<AtomicU64>>> {
        self.served.lock()
    }

    pub(crate) fn measured(&self) -> MutexGuard<'_, BTreeMap<AgentId, MeasuredVolumes>> {
        self.measured.lock()
    }

    /// Returns the bytes that a transfer has sent; `None` if this master does not work on it.
    pub fn sent_bytes(&self, transfer: u64) -> Option<u64> {
        self.served().get(&transfer).map(|bytes| bytes.load(Ordering::Relaxed))
    }

    /// Returns the disk space that a copy of volumes took when it was last measured.
    pub fn used_bytes(&self, agent: &AgentId, directory: &VolumeKey) -> Option<u64> {
        *self.measured().get(agent)?.bytes.get(directory)?
    }
}
