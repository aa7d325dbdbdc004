//! What a member has to know even if the end of its log is lost. The store keeps it apart from the log's records. This module
//! does no I/O.

use raft::eraftpb::HardState;

use super::{LogState, WriteBatch};

/// The member's latest vote, and the leader whose entries it may have acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promises {
    /// The latest term.
    pub term: u64,
    /// The vote in that term; 0 for none.
    pub vote: u64,
    /// The leader that the last entries came from; 0 if it is not known.
    pub leader: u64,
    /// The term in which it led.
    pub leader_term: u64,
}

impl Promises {
    /// Returns the promises of a log that has only this hard state.
    pub(super) fn of(state: &HardState) -> Self {
        Self { term: state.term, vote: state.vote, leader: 0, leader_term: 0 }
    }

    /// Returns the promises after a write, which leaves the hard state `state`.
    pub(super) fn after(self, write: &WriteBatch, state: &HardState) -> Self {
        let voted = Self { term: state.term, vote: state.vote, ..self };
        if write.entries.is_empty() {
            return voted;
        }
        Self { leader: write.leader.unwrap_or(0), leader_term: state.term, ..voted }
    }

    /// Corrects promises that were read from disk by the log. They may be older than it, after a power cut or after a release
    /// that does not write them.
    pub(super) fn corrected_by(self, log: &LogState) -> Self {
        let state = log.hard_state();
        if (self.term, self.vote) < (state.term, state.vote) {
            return Self::of(state);
        }
        let last_term = log.term(log.last_index()).unwrap_or(0);
        if self.leader_term < last_term { Self { leader: 0, leader_term: 0, ..self } } else { self }
    }
}
