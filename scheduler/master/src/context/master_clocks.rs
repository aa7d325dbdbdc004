//! What the clocks of the masters' machines show.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwap;
use base::ids::MasterId;
use base::time::Timestamp;
use system::clock;
use tokio::sync::watch;

/// The last readings.
#[derive(Debug, Default)]
pub(crate) struct MasterClocks {
    /// What each clock has shown, and when.
    readings: ArcSwap<BTreeMap<MasterId, (Timestamp, Instant)>>,
    /// Whether this master has yet to compare its clock with the others. It may have started with a wrong time.
    pub(crate) is_unchecked: watch::Sender<bool>,
}

impl MasterClocks {
    /// Replaces the readings.
    pub(crate) fn set(&self, readings: BTreeMap<MasterId, (Timestamp, Instant)>) {
        self.readings.store(Arc::new(readings));
    }

    /// Returns what the clock of a master shows now.
    pub(crate) fn time_of(&self, master: MasterId) -> Option<Timestamp> {
        let (time, read_at) = *self.readings.load().get(&master)?;
        Some(time.plus_millis(u64::try_from(read_at.elapsed().as_millis()).ok()?))
    }

    /// Returns by how many milliseconds the clock of a master is ahead of the cluster's time.
    pub(crate) fn offset_of(&self, master: MasterId) -> Option<i64> {
        self.time_of(master)?.millis().checked_signed_diff(clock::now().millis())
    }

    /// Waits until a leader may use its time.
    pub(crate) async fn checked(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_unchecked.subscribe().wait_for(|is_unchecked| !is_unchecked).await;
    }
}
