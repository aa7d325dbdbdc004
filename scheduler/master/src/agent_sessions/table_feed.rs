//! Paces the rounds in which the leader gives agents a table, and collects who has reported in between.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::ids::AgentId;
use tokio::sync::Notify;
use tokio::time::sleep;

/// Shortest time between two rounds. Entries and reports that come meanwhile are handled together.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// The pause is also this many times as long as the round, so that large tables take at most a fifth of a processor.
const PAUSE_FACTOR: u32 = 4;
/// Longest time between two rounds, in which sessions that have ended are noticed.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The agents that have reported since the last round.
#[derive(Debug, Default)]
pub(super) struct TableFeed {
    reported: Mutex<BTreeSet<AgentId>>,
    pub(super) wake: Notify,
}

impl TableFeed {
    pub(super) fn on_report(&self, agent: &AgentId) {
        self.reported.lock().unwrap_or_else(PoisonError::into_inner).insert(agent.clone());
        self.wake.notify_one();
    }

    pub(super) fn take_reported(&self) -> BTreeSet<AgentId> {
        std::mem::take(&mut self.reported.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits for the round after the one that has `begun`.
    pub(super) async fn pause(&self, begun: Instant, next_entry: impl Future) {
        sleep((begun.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        tokio::select! {
            _ = next_entry => {}
            () = self.wake.notified() => {}
            () = sleep(PAUSE_MAX) => {}
        }
    }
}
