//! Which masters do not reach the REST API of the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use base::ids::MasterId;

use crate::context::Leadership;

/// The last results.
#[derive(Debug, Default)]
pub struct LeaderProbes {
    /// The leadership in which this master does not reach the leader.
    pub(crate) failed_in: ArcSwapOption<Leadership>,
    /// The other masters that have said that they do not reach the leader.
    failed_masters: ArcSwap<BTreeSet<MasterId>>,
}

impl LeaderProbes {
    /// Whether this master does not reach the REST API of this leader.
    pub fn has_failed(&self, leadership: &Leadership) -> bool {
        self.failed_in.load().as_deref() == Some(leadership)
    }

    /// Whether another master has said that it does not reach the REST API of the leader.
    pub(crate) fn has_failed_on(&self, master: MasterId) -> bool {
        self.failed_masters.load().contains(&master)
    }

    /// Replaces the masters of [`Self::has_failed_on`].
    pub(crate) fn set_failed_masters(&self, masters: BTreeSet<MasterId>) {
        self.failed_masters.store(Arc::new(masters));
    }
}
