//! Linearizable reads that wait (ReadIndex). A read waits for the next round in which a majority confirms the
//! leader, and then until the confirmed index is applied. Reads that wait together share a round.

use std::collections::VecDeque;

/// Maximum number of reads that wait at once.
const READS_MAX: usize = 16384;

/// The waiting reads of one term.
#[derive(Debug, Default)]
pub(crate) struct PendingReads {
    term: u64,
    rounds: u64,
    /// Reads that arrived after the current round had begun, whose confirmation does not cover them.
    queued: Vec<u64>,
    in_round: Option<Vec<u64>>,
    /// Confirmed reads, with the index that must be applied before they are answered.
    confirmed: VecDeque<(u64, Vec<u64>)>,
    waiting: usize,
}

impl PendingReads {
    /// Adds a read that was requested in `term`. Earlier terms must have been abandoned. Returns `false` if too
    /// many reads are waiting.
    pub fn add(&mut self, term: u64, ticket: u64) -> bool {
        let accepted = self.waiting < READS_MAX;
        if accepted {
            self.term = term;
            self.waiting += 1;
            self.queued.push(ticket);
        }
        accepted
    }

    /// Begins the next round if reads are queued and none is in progress. Returns the context of the round.
    pub(crate) fn start_round(&mut self) -> Option<Vec<u8>> {
        if self.in_round.is_some() || self.queued.is_empty() {
            return None;
        }
        self.rounds += 1;
        self.in_round = Some(std::mem::take(&mut self.queued));
        Some(self.context())
    }

    fn context(&self) -> Vec<u8> {
        [self.term.to_le_bytes(), self.rounds.to_le_bytes()].concat()
    }

    /// Records that a majority has confirmed the round with this context: its reads wait until `index` is
    /// applied.
    pub(crate) fn confirmed(&mut self, context: &[u8], index: u64) {
        if context == self.context()
            && let Some(tickets) = self.in_round.take()
        {
            self.confirmed.push_back((index, tickets));
        }
    }

    /// Returns the reads that can be answered when everything up to `index` is applied.
    pub(crate) fn applied(&mut self, index: u64) -> Vec<u64> {
        let mut done = Vec::new();
        while let Some((_, tickets)) = self.confirmed.pop_front_if(|(needed, _)| *needed <= index) {
            done.extend(tickets);
        }
        self.waiting -= done.len();
        done
    }

    /// Removes and returns all reads of other terms than `term`, in which this node leads (`None`: it does not
    /// lead).
    pub(crate) fn abandon_other_terms(&mut self, term: Option<u64>) -> Vec<u64> {
        if self.waiting == 0 || term == Some(self.term) {
            return Vec::new();
        }
        self.waiting = 0;
        let confirmed = self.confirmed.drain(..).flat_map(|(_, tickets)| tickets);
        confirmed.chain(self.in_round.take().unwrap_or_default()).chain(self.queued.drain(..)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_that_arrive_during_a_round_share_the_next_one() {
        let mut reads = PendingReads::default();
        assert!(reads.add(3, 1));
        let first = reads.start_round().unwrap();
        assert!(reads.add(3, 2) && reads.add(3, 3));
        assert_eq!(reads.start_round(), None, "one round at a time");
        reads.confirmed(b"another", 7);
        assert!(reads.applied(9).is_empty());
        reads.confirmed(&first, 7);
        let second = reads.start_round().unwrap();
        assert_ne!(first, second);
        assert!(reads.applied(6).is_empty());
        assert_eq!(reads.applied(7), [1]);
        reads.confirmed(&first, 8);
        reads.confirmed(&second, 8);
        assert_eq!(reads.applied(8), [2, 3]);
        assert_eq!(reads.waiting, 0);
    }

    #[test]
    fn pending_reads_are_bounded_and_end_with_their_term() {
        let mut reads = PendingReads::default();
        assert!((0..READS_MAX as u64).all(|ticket| reads.add(1, ticket)));
        assert!(!reads.add(1, 0));
        reads.start_round();
        assert!(reads.abandon_other_terms(Some(1)).is_empty());
        assert_eq!(reads.abandon_other_terms(None).len(), READS_MAX);
        assert!(reads.add(2, 5));
        assert_eq!(reads.abandon_other_terms(Some(3)), [5]);
        assert_eq!(reads.waiting, 0);
    }
}
