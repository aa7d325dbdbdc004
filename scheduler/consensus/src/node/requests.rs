//! Requests to a node and their answers, and the proposals that wait. A proposal is answered once all its
//! entries are applied, or when leadership was lost and its outcome cannot be known. The answers to other
//! requests have an empty list of outputs.

use std::collections::VecDeque;

use super::status::ProposeError;
use crate::{MAX_BATCH_BYTES, MAX_ENTRY_BYTES};

/// Entries that are proposed together. They keep their order, with no others between them.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// Number that the answer carries as well.
    pub ticket: u64,
    /// At least one entry; none of them is empty.
    pub entries: Vec<Vec<u8>>,
}

impl Proposal {
    /// Checks the sizes of entries before they are queued.
    pub(crate) fn check_entries(entries: &[Vec<u8>]) -> Result<(), ProposeError> {
        let total: usize = entries.iter().map(Vec::len).sum();
        let longest = entries.iter().map(Vec::len).max().unwrap_or(0);
        if longest > MAX_ENTRY_BYTES {
            return Err(ProposeError::TooLarge { bytes: longest, limit: MAX_ENTRY_BYTES });
        }
        if total > MAX_BATCH_BYTES {
            return Err(ProposeError::TooLarge { bytes: total, limit: MAX_BATCH_BYTES });
        }
        // Only raft's own entries are empty.
        if entries.iter().any(Vec::is_empty) { Err(ProposeError::Empty) } else { Ok(()) }
    }
}

/// The answer to a proposal or another request.
#[derive(Clone, Debug)]
pub struct RaftAnswer<O> {
    /// Ticket of the request.
    pub ticket: u64,
    /// What the state machine returned for each entry.
    pub outcome: Result<Vec<O>, ProposeError>,
}

/// Proposals appended in one term and not yet applied, in the order of the log.
pub(crate) struct PendingProposals<O> {
    term: u64,
    queue: VecDeque<PendingProposal<O>>,
}

struct PendingProposal<O> {
    ticket: u64,
    first: u64,
    count: usize,
    outputs: Vec<O>,
}

impl<O> PendingProposals<O> {
    pub fn new() -> Self {
        Self { term: 0, queue: VecDeque::new() }
    }

    /// Records that a proposal's entries were appended from index `first` on. Earlier terms must have been
    /// abandoned.
    pub(crate) fn appended(&mut self, term: u64, first: u64, ticket: u64, count: usize) {
        self.term = term;
        self.queue.push_back(PendingProposal { ticket, first, count, outputs: Vec::with_capacity(count) });
    }

    /// Records the output of an applied entry. Returns the answer if that completes a proposal.
    pub(crate) fn applied(&mut self, index: u64, output: O) -> Option<RaftAnswer<O>> {
        let front = self.queue.front_mut().filter(|pending| pending.first <= index)?;
        debug_assert_eq!(index, front.first + front.outputs.len() as u64);
        front.outputs.push(output);
        if front.outputs.len() < front.count {
            return None;
        }
        let done = self.queue.pop_front()?;
        Some(RaftAnswer { ticket: done.ticket, outcome: Ok(done.outputs) })
    }

    /// Answers all proposals of other terms than `term`, in which this node leads (`None`: it does not lead).
    /// Another leader may or may not commit them, so their outcome is unknown.
    pub(crate) fn abandon_other_terms(&mut self, term: Option<u64>) -> Vec<RaftAnswer<O>> {
        if term == Some(self.term) {
            return Vec::new();
        }
        let abandon = |pending: PendingProposal<O>| RaftAnswer {
            ticket: pending.ticket,
            outcome: Err(ProposeError::OutcomeUnknown),
        };
        self.queue.drain(..).map(abandon).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_answered_once_and_in_order() {
        let mut waiting = PendingProposals::new();
        waiting.appended(3, 10, 1, 2);
        waiting.appended(3, 12, 2, 1);
        assert!(waiting.applied(9, "other").is_none());
        assert!(waiting.applied(10, "a").is_none());
        let first = waiting.applied(11, "b").unwrap();
        assert_eq!((first.ticket, first.outcome), (1, Ok(vec!["a", "b"])));
        assert_eq!(waiting.applied(12, "c").unwrap().ticket, 2);
    }

    #[test]
    fn proposals_of_a_lost_term_have_an_unknown_outcome() {
        let mut waiting: PendingProposals<()> = PendingProposals::new();
        waiting.appended(3, 10, 1, 1);
        assert!(waiting.abandon_other_terms(Some(3)).is_empty());
        let dropped = waiting.abandon_other_terms(None);
        assert_eq!(dropped.len(), 1);
        assert_eq!(dropped[0].outcome, Err(ProposeError::OutcomeUnknown));
        assert!(waiting.abandon_other_terms(Some(4)).is_empty());
    }
}
