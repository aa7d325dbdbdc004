//! Follows who leads. A request may wait for an election, but not longer than an election takes.

use std::sync::Arc;
use std::time::Duration;

use master::context::{Leadership, MasterContext};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// Time that a request waits for a leader, counted from the moment when the last leader was lost. A cluster
/// that has had no majority for longer than this therefore fails requests at once. An election with the
/// default timing ends within it, so clients see a slow response and no error.
const ELECTION_WAIT: Duration = Duration::from_secs(1);

/// Follows who leads, and since when there has been no leader.
#[derive(Debug)]
pub(crate) struct LeaderWatch {
    leadership: watch::Receiver<Leadership>,
    leaderless_since: Mutex<Option<Instant>>,
}

impl LeaderWatch {
    /// Starts to follow the leadership, until the returned value is dropped.
    pub fn watching(cluster: &MasterContext) -> Arc<Self> {
        let leadership = cluster.watch_leadership();
        let watch = Arc::new(Self { leadership, leaderless_since: Mutex::new(None) });
        let (weak, mut leadership) = (Arc::downgrade(&watch), cluster.watch_leadership());
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                loop {
                    let has_leader = has_leader(&leadership.borrow_and_update());
                    let Some(watch) = weak.upgrade() else { return };
                    watch.record(has_leader, Instant::now());
                    drop(watch);
                    if leadership.changed().await.is_err() {
                        return;
                    }
                }
            });
        }
        watch
    }

    fn record(&self, has_leader: bool, now: Instant) {
        let mut leaderless = self.leaderless_since.lock();
        *leaderless = if has_leader { None } else { leaderless.or(Some(now)) };
    }

    /// Returns who leads, as far as this master knows.
    pub fn current_leadership(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    /// Returns a receiver that is notified when the leadership changes.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Returns until when a request may wait if no leader can answer it now.
    pub(crate) fn wait_deadline(&self) -> Instant {
        let leaderless = *self.leaderless_since.lock();
        leaderless.unwrap_or_else(Instant::now) + ELECTION_WAIT
    }

    /// Waits for a leader other than that of `tried`, or for another term. Returns `false` if there is none
    /// by `deadline`.
    pub(crate) async fn wait_for_other(&self, tried: &Leadership, deadline: Instant) -> bool {
        let mut leadership = self.watch_leadership();
        let other = leadership.wait_for(|now| has_leader(now) && now != tried);
        matches!(tokio::time::timeout_at(deadline, other).await, Ok(Ok(_)))
    }
}

/// Returns whether a leader is known. It may have been elected without having applied the first entry of its
/// term: then it cannot answer yet, and `pipeline::choose` lets the request wait instead of sending it there.
fn has_leader(leadership: &Leadership) -> bool {
    leadership.leading || leadership.leader_http.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64, name: Option<&str>) -> Leadership {
        Leadership { term, leader_http: name.map(str::to_owned), ..Leadership::default() }
    }

    async fn settled(election: &LeaderWatch, leaderless: bool) {
        while election.leaderless_since.lock().is_some() != leaderless {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_election_is_waited_for_and_a_lasting_lack_of_leaders_is_not() {
        let (cluster, _receivers) = MasterContext::new(crate::tests::options());
        let election = LeaderWatch::watching(&cluster);
        let (first, none, second) = (leader(1, Some("a:1")), leader(2, None), leader(2, Some("b:1")));
        cluster.set_leadership(first.clone());
        settled(&election, false).await;
        // The leader is known but does not answer: the wait begins now.
        assert_eq!(election.wait_deadline(), Instant::now() + ELECTION_WAIT);
        assert!(!election.wait_for_other(&first, Instant::now() + ELECTION_WAIT).await);

        cluster.set_leadership(none.clone());
        settled(&election, true).await;
        let lost = Instant::now();
        tokio::time::advance(Duration::from_millis(400)).await;
        assert_eq!(election.wait_deadline(), lost + ELECTION_WAIT);
        let waiting = election.wait_for_other(&none, election.wait_deadline());
        cluster.set_leadership(second);
        assert!(waiting.await);

        cluster.set_leadership(none.clone());
        settled(&election, true).await;
        tokio::time::advance(Duration::from_secs(60)).await;
        let began = Instant::now();
        assert!(!election.wait_for_other(&none, election.wait_deadline()).await);
        assert_eq!(began.elapsed(), Duration::ZERO, "there has been no leader for a minute");
    }
}
