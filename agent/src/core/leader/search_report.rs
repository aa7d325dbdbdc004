//! Decides when an agent that finds no leader says so, and what it says. Pure.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use base::time::Timestamp;

/// Duration of a search after which it is reported. An election takes less.
const FIRST_REPORT_MILLIS: u64 = 2_000;
/// Delay of a report while the first attempts have no result yet.
const RETRY_MILLIS: u64 = 500;
/// Time from the first report of a search to the second, and between later ones. A master that is starting or
/// busy may have failed for another reason at first.
const REPORT_INTERVALS_MILLIS: [u64; 2] = [10_000, 60_000];

/// What the search for a leader has yielded so far.
#[derive(Debug, Default)]
pub(crate) struct SearchReport {
    /// When the next report is due; `None` while there is no search.
    due: Option<Timestamp>,
    is_reported: bool,
    /// The last failure of each master that was tried.
    failures: BTreeMap<SocketAddr, String>,
}

impl SearchReport {
    /// The time of the next report; `None` while the agent has a leader.
    pub fn due(&mut self, has_leader: bool, now: Timestamp) -> Option<Timestamp> {
        if has_leader {
            *self = Self::default();
            return None;
        }
        Some(*self.due.get_or_insert(now.plus_millis(FIRST_REPORT_MILLIS)))
    }

    /// Records why there is no session with a master.
    pub(crate) fn on_failure(&mut self, master: SocketAddr, reason: String) {
        self.failures.insert(master, reason);
    }

    /// Returns each master and its failure if a report is due.
    pub fn take(&mut self, now: Timestamp) -> BTreeMap<SocketAddr, String> {
        if self.due.is_none_or(|due| due > now) {
            return BTreeMap::new();
        }
        let pause = match self.failures.is_empty() {
            true => RETRY_MILLIS,
            false => REPORT_INTERVALS_MILLIS[usize::from(std::mem::replace(&mut self.is_reported, true))],
        };
        self.due = Some(now.plus_millis(pause));
        std::mem::take(&mut self.failures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_is_reported_after_two_seconds_and_then_seldom() {
        let (mut report, at) = (SearchReport::default(), Timestamp::from_millis);
        let master = SocketAddr::from(([192, 0, 2, 1], 5050));
        assert_eq!(report.due(true, at(0)), None);
        assert_eq!(report.due(false, at(1_000)), Some(at(3_000)));
        report.on_failure(master, "refused".to_owned());
        report.on_failure(master, "silent".to_owned());
        assert_eq!(report.take(at(2_999)).len(), 0);
        assert_eq!(report.take(at(3_000)), BTreeMap::from([(master, "silent".to_owned())]));
        report.on_failure(master, "silent".to_owned());
        assert_eq!((report.due(false, at(3_001)), report.take(at(12_999)).len()), (Some(at(13_000)), 0));
        assert_eq!((report.take(at(13_000)).len(), report.due(false, at(13_000))), (1, Some(at(73_000))));
        report.on_failure(master, "silent".to_owned());
        assert_eq!(report.due(true, at(74_000)), None, "found");
        assert_eq!(report.due(false, at(80_000)), Some(at(82_000)));
        assert_eq!(report.take(at(82_000)).len(), 0, "nothing is known of the new search yet");
        assert_eq!(report.due(false, at(82_000)), Some(at(82_500)));
    }
}
