//! Keeps the disks of the masters from filling up unnoticed: a master ends when its disk is full. While the cluster could not go
//! on without the masters whose disks are nearly full, nothing is added to the state, and clients make no large changes, since
//! the log grows with each. What is there can be scaled and removed. This file holds the last measurements.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use base::ids::MasterId;
use system::disk_space::DiskSpace;

/// The last measurements.
#[derive(Debug, Default)]
pub struct DiskGuard {
    pub(crate) spaces: ArcSwap<BTreeMap<MasterId, DiskSpace>>,
    commit_times: ArcSwap<BTreeMap<MasterId, Duration>>,
    /// For how long the disk of this master has not answered, if it hangs.
    hung_for: ArcSwapOption<Duration>,
    /// The masters because of which nothing is added.
    scarce: ArcSwapOption<String>,
}

impl DiskGuard {
    /// Returns how much space the disk of each master has left.
    pub(crate) fn spaces(&self) -> Arc<BTreeMap<MasterId, DiskSpace>> {
        self.spaces.load_full()
    }

    /// Returns how long the disks of the masters take for a commit. Those that have not said it lately are left out.
    pub(crate) fn commit_times(&self) -> Arc<BTreeMap<MasterId, Duration>> {
        self.commit_times.load_full()
    }

    /// Replaces the result of [`Self::commit_times`]. The time of this master must not be newer than those of the others:
    /// when all disks become slow at once, these would still look fast.
    pub(crate) fn set_commit_times(&self, times: BTreeMap<MasterId, Duration>) {
        self.commit_times.store(Arc::new(times));
    }

    /// Returns for how long the disk of this master has not answered, if it hangs.
    pub(crate) fn hung_for(&self) -> Option<Duration> {
        self.hung_for.load().as_deref().copied()
    }

    /// Replaces the result of [`Self::hung_for`].
    pub(crate) fn set_hung_for(&self, time: Option<Duration>) {
        self.hung_for.store(time.map(Arc::new));
    }

    /// Returns the names of the masters whose disks are nearly full, if the cluster could not go on without them.
    pub fn scarce(&self) -> Option<String> {
        self.scarce.load().as_deref().cloned()
    }

    /// Replaces the result of [`Self::scarce`].
    pub fn set_scarce(&self, masters: Option<String>) {
        if let Some(masters) = masters.as_ref().filter(|_| self.scarce.load().is_none()) {
            tracing::warn!(masters, "disks of masters are nearly full: nothing is added to the cluster");
        }
        self.scarce.store(masters.map(Arc::new));
    }
}
