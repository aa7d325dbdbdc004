//! Who leads, as this master knows it.

use base::ids::MasterId;
use parking_lot::MutexGuard;
use state::{MasterInfo, State};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::MasterContext;

/// The current term and its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: u64,
    /// Whether this master leads and has applied all entries of earlier terms.
    pub leading: bool,
    /// The leader, if known.
    pub leader: Option<MasterId>,
    /// `host:port` of the leader's REST, if known. A new address of the same leader is a change of the leadership, so that
    /// requests which wait for the leader are sent there.
    pub leader_http: Option<String>,
}

impl Leadership {
    /// Returns name and addresses of the leader, if known. `own` are those of this master: when it begins to lead, its record in
    /// the state may be missing or outdated.
    pub(crate) fn leader_info<'a>(&self, state: &'a State, own: &'a MasterInfo) -> Option<&'a MasterInfo> {
        if self.leading {
            return Some(own);
        }
        self.leader.and_then(|leader| state.masters.get(&leader)).map(|master| &master.info)
    }
}

/// The leadership as the log has reported it last.
#[derive(Debug, Default)]
pub(super) struct ReportedLeadership {
    leadership: Leadership,
    /// Whether it may be out of date, so that this master must not lead.
    is_suspended: bool,
}

impl ReportedLeadership {
    /// Returns the leadership that counts for all parts of this master.
    fn effective(&self) -> Leadership {
        match self.is_suspended && self.leadership.leading {
            true => Leadership { term: self.leadership.term, ..Leadership::default() },
            false => self.leadership.clone(),
        }
    }
}

impl MasterContext {
    /// Watches the current term and its leader.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// Does some work in each term in which this master leads, until `shutdown`. The end of the term cancels it.
    pub(crate) async fn in_each_led_term<F: Future<Output = ()>>(
        &self,
        shutdown: &CancellationToken,
        work: impl Fn(u64) -> F,
    ) {
        let mut leadership = self.watch_leadership();
        let terms = async {
            while let Ok(term) = leadership.wait_for(|now| now.leading).await.map(|now| now.term) {
                tokio::select! {
                    () = async { self.clocks.checked().await; work(term).await } => {}
                    lost = leadership.wait_for(|now| !now.leading || now.term != term) => if lost.is_err() { return },
                }
            }
        };
        shutdown.run_until_cancelled(terms).await;
    }

    /// Returns the current term and its leader.
    pub fn current_leadership(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    /// Publishes the current leadership. Only the state machine calls this.
    pub fn set_leadership(&self, leadership: Leadership) {
        self.change_leadership(|reported| reported.leadership = leadership);
    }

    /// Sets whether this master must not lead although the log says that it does. Only `membership` calls this, for a disk that
    /// hangs.
    pub(crate) fn suspend_leadership(&self, is_suspended: bool) {
        self.change_leadership(|reported| reported.is_suspended = is_suspended);
    }

    /// Returns whether this master must not lead although the log says that it does.
    pub(crate) fn is_leadership_suspended(&self) -> bool {
        self.reported_leadership().is_suspended
    }

    fn reported_leadership(&self) -> MutexGuard<'_, ReportedLeadership> {
        self.reported_leadership.lock()
    }

    fn change_leadership(&self, change: impl FnOnce(&mut ReportedLeadership)) {
        // The lock is held until the result is published, so that an older one cannot come later.
        let mut reported = self.reported_leadership();
        change(&mut reported);
        let leadership = reported.effective();
        self.leadership.send_if_modified(|current| {
            let changed = *current != leadership;
            *current = leadership;
            changed
        });
    }
}
