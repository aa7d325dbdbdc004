//! Fences decide which leader an agent obeys. The agent and the leader apply the same rule.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

/// Number of bits of a term below the epoch.
const EPOCH_SHIFT: u32 = 32;

/// The term and log index of a leader, which order the messages of all leaders: an agent keeps the highest
/// fence on disk and refuses lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fence {
    /// Raft term of the leader.
    pub term: u64,
    /// Log index of the state that the message is based on.
    pub index: u64,
}

impl Fence {
    /// Returns the epoch of the leader: the high 32 bits of its term. Restoring a backup and recovering a
    /// surviving master begin a later epoch, so that all later fences are higher than all earlier ones.
    pub fn epoch(self) -> u64 {
        self.term >> EPOCH_SHIFT
    }

    /// Compares the fence of a leader with the highest one that an agent has obeyed.
    pub fn check(self, obeyed: Self) -> FenceCheck {
        match self.epoch().cmp(&obeyed.epoch()) {
            Ordering::Less => FenceCheck::StaleEpoch,
            Ordering::Greater => FenceCheck::Current,
            Ordering::Equal if self.term < obeyed.term => FenceCheck::StaleTerm,
            Ordering::Equal if self.index < obeyed.index => FenceCheck::LogRolledBack,
            Ordering::Equal => FenceCheck::Current,
        }
    }
}

/// The result of comparing a leader's fence with the one that an agent has obeyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceCheck {
    /// The agent obeys this leader.
    Current,
    /// The term is older: there is a newer leader, and the agent looks for another master.
    StaleTerm,
    /// The leader's log is shorter than one that the agent has obeyed in the same term: the log was set back,
    /// for example by an old copy of a data directory. Nothing that this leader sends can be trusted.
    LogRolledBack,
    /// The epoch is older: the cluster was restored or recovered since and continues without this master.
    StaleEpoch,
}

/// Returns the first term of the epoch after that of `term`. The last epoch has no successor and stays the
/// last.
pub fn next_epoch_term(term: u64) -> u64 {
    ((term >> EPOCH_SHIFT) + 1).min(u64::MAX >> EPOCH_SHIFT) << EPOCH_SHIFT
}

/// Returns the first term of an epoch.
pub fn epoch_first_term(epoch: u32) -> u64 {
    u64::from(epoch) << EPOCH_SHIFT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_is_above_all_terms_of_the_one_before() {
        for (term, epoch, next) in [
            (0, 0, 1 << 32),
            (1, 0, 1 << 32),
            (u64::from(u32::MAX), 0, 1 << 32),
            (1 << 32, 1, 2 << 32),
            ((7 << 32) + 5, 7, 8 << 32),
            (u64::MAX, u64::from(u32::MAX), u64::from(u32::MAX) << 32),
        ] {
            assert_eq!(Fence { term, index: 9 }.epoch(), epoch, "{term}");
            assert_eq!(next_epoch_term(term), next, "{term}");
            assert!(next > u64::MAX / 2 || epoch_first_term((next >> 32) as u32) == next, "{term}");
        }
    }

    #[test]
    fn a_fence_is_compared_by_epoch_then_term_and_index() {
        const EPOCH: u64 = 1 << 32;
        let obeyed = Fence { term: EPOCH + 3, index: 100 };
        for (term, index, standing) in [
            (EPOCH + 3, 100, FenceCheck::Current),
            (EPOCH + 3, 101, FenceCheck::Current),
            (EPOCH + 9, 100, FenceCheck::Current),
            (EPOCH + 3, 99, FenceCheck::LogRolledBack),
            (EPOCH + 9, 99, FenceCheck::LogRolledBack),
            (EPOCH + 2, 99, FenceCheck::StaleTerm),
            (EPOCH + 2, 900, FenceCheck::StaleTerm),
            (EPOCH - 1, 900, FenceCheck::StaleEpoch),
            (0, 0, FenceCheck::StaleEpoch),
            (2 * EPOCH, 0, FenceCheck::Current),
        ] {
            assert_eq!(Fence { term, index }.check(obeyed), standing, "{term}/{index}");
        }
        assert_eq!(obeyed.check(Fence::default()), FenceCheck::Current);
    }
}
