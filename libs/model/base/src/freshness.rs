//! The rule for everything that directs traffic: a master's zone, an agent's resolver, an ingress and the network's table.
//!
//! Each is *current* for as long as a leader confirms it, and *behind* after [`BEHIND_AFTER`] without that. **One that is behind
//! yields to one that is current. If all are behind, as without a leader, they keep serving.**
//!
//! | Part | Confirmed by | How it yields |
//! |---|---|---|
//! | A master's zone | Catching up with the leader, each second | It answers `SERVFAIL`, so that resolvers ask another master |
//! | An agent's resolver | The answer of a current master | It has no knowledge of its own while one answers. If a firewall keeps it from all of them, its agent reports that |
//! | An ingress | Its agent, which passes on its last contact with the leader | It tells balancers that it isn't ready, and ends its visitors' connections |
//! | The network's table | The agent's session | The machine's tasks leave all routes and names, so that traffic goes to those of other machines |
//!
//! Two things keep a part that is behind from doing harm. A replaced task stays for as long as a zone may still name it
//! (`planner::control::traffic::kill_delay`). And the address of a task that has ended goes to no other app while some table may
//! still have it (`state::model::traffic::former_backends`).

use std::time::Duration;

/// Time without a confirmation after which a part is behind. An election takes much less.
pub const BEHIND_AFTER: Duration = Duration::from_secs(5);
/// Others yield only to a part that was confirmed this recently. Confirmations come at least every two seconds, so when the last
/// master dies, no part is this fresh any more by the time that the first one is behind.
pub const FRESH_WITHIN: Duration = Duration::from_secs(3);

/// What one part knows of its own age, and of the others. Times are those of any clock that cannot be set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freshness {
    confirmed_at: Option<Duration>,
    other_fresh_at: Option<Duration>,
}

impl Freshness {
    /// Records that this part had all that the leader knew at a time.
    pub fn confirm(&mut self, at: Duration) {
        self.confirmed_at = self.confirmed_at.max(Some(at));
    }

    /// Records that another part has just said that it [is fresh](Self::is_fresh).
    pub fn note_fresh_other(&mut self, now: Duration) {
        self.other_fresh_at = Some(now);
    }

    /// Whether others may yield to this part.
    pub fn is_fresh(&self, now: Duration) -> bool {
        self.confirmed_at.is_some_and(|at| now < at + FRESH_WITHIN)
    }

    /// Whether this part is behind. One that was never confirmed is.
    pub fn is_behind(&self, now: Duration) -> bool {
        self.confirmed_at.is_none_or(|at| now >= at + BEHIND_AFTER)
    }

    /// Whether this part is behind, and another one is not.
    pub fn yields(&self, now: Duration) -> bool {
        self.is_behind(now) && self.other_fresh_at.is_some_and(|at| now < at + FRESH_WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_yields_only_while_it_is_behind_and_another_is_fresh() {
        let at = Duration::from_secs;
        let mut part = Freshness::default();
        assert!(part.is_behind(at(0)) && !part.yields(at(0)));
        part.confirm(at(10));
        part.confirm(at(8));
        part.note_fresh_other(at(14));
        let seen = [12, 14, 15, 17].map(|now| (part.is_fresh(at(now)), part.yields(at(now))));
        assert_eq!(seen, [(true, false), (false, false), (false, true), (false, false)]);
    }
}
