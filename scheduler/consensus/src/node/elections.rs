//! When a node holds elections, and how it hands leadership to another voter.
//!
//! Election timeouts are drawn from a seed. raft draws its own from the thread's random generator; replacing
//! them around every call makes a node's messages a function of its inputs and its seed alone.

use raft::eraftpb::ConfState;
use raft::{ProgressState, Raft, RawNode, StateRole, Storage};

use super::status::ProposeError;

/// Minimum number of ticks without a leader before an election is held; the maximum is twice as many.
pub(crate) const ELECTION_TICKS: u64 = 10;
/// Ticks between two heartbeats of a leader.
pub(crate) const HEARTBEAT_TICKS: usize = 2;

/// Returns the leader of raft's term, if it is known.
pub fn leader(raft: &Raft<impl Storage>) -> Option<u64> {
    Some(raft.leader_id).filter(|leader| *leader != raft::INVALID_ID)
}

/// Whether this node leads and has not been removed.
pub(crate) fn may_propose(raft: &Raft<impl Storage>) -> bool {
    raft.state == StateRole::Leader && raft.promotable()
}

/// The current election timeout, and the random generator that yields the next one.
pub(crate) struct ElectionTimeout {
    source: fastrand::Rng,
    timeout: usize,
    last_state: (u64, StateRole, u64),
    elapsed: usize,
}

impl ElectionTimeout {
    pub fn new(seed: u64) -> Self {
        let mut election_timeout = Self {
            source: fastrand::Rng::with_seed(seed),
            timeout: 0,
            last_state: (0, StateRole::Follower, 0),
            elapsed: 0,
        };
        election_timeout.draw();
        election_timeout
    }

    /// Sets raft's election timeout; to be called before and after every call that may change raft's state. A
    /// new timeout is drawn when the term, the role or the leader changes, and when raft has reset its count
    /// of ticks because the timeout expired or the leader sent a message.
    pub(crate) fn update(&mut self, raft: &mut Raft<impl Storage>) {
        let now = (raft.term, raft.state, raft.leader_id);
        if now != self.last_state || raft.election_elapsed < self.elapsed {
            self.draw();
        }
        self.last_state = now;
        self.elapsed = raft.election_elapsed;
        raft.set_randomized_election_timeout(self.timeout);
    }

    fn draw(&mut self) {
        let shortest = ELECTION_TICKS as usize;
        self.timeout = self.source.usize(shortest..2 * shortest);
    }
}

/// The transfer of leadership to or from this node.
#[derive(Debug, Default)]
pub(crate) struct LeadershipTransfer {
    /// The transfer that this leader has begun.
    pending: Option<PendingTransfer>,
    /// Term in which this node held an election because the leader before it asked for that.
    received_term: Option<u64>,
}

#[derive(Debug)]
struct PendingTransfer {
    ticket: u64,
    since: u64,
}

impl LeadershipTransfer {
    /// Transfers leadership from this node, which leads, to the voter `to`. Returns `None` while the transfer
    /// is in progress.
    pub(crate) fn begin(
        &mut self,
        ticket: u64,
        to: u64,
        raw: &mut RawNode<impl Storage>,
        members: &ConfState,
        ticks: u64,
    ) -> Result<Option<()>, ProposeError> {
        if to == raw.raft.id {
            return Ok(Some(()));
        }
        if !members.voters.contains(&to) {
            return Err(ProposeError::Impossible { reason: "only a voter can lead" });
        }
        let progress = raw.raft.prs().get(to);
        // raft refuses proposals during a transfer, so leadership is not transferred to a member that is far
        // behind.
        let far_behind = progress.is_none_or(|progress| progress.state == ProgressState::Snapshot);
        if far_behind || self.pending.is_some() || raw.raft.lead_transferee.is_some() {
            return Err(ProposeError::Busy);
        }
        raw.transfer_leader(to);
        self.pending = Some(PendingTransfer { ticket, since: ticks });
        Ok(None)
    }

    /// Returns the answer to the transfer in progress when another member leads, or when the transfer has
    /// failed.
    pub(crate) fn take_answer(
        &mut self,
        raft: &Raft<impl Storage>,
        ticks: u64,
    ) -> Option<(u64, Result<(), ProposeError>)> {
        let PendingTransfer { ticket, since } = *self.pending.as_ref()?;
        let leads = raft.state == StateRole::Leader;
        let moved = !leads && leader(raft).is_some();
        let failed = leads && raft.lead_transferee.is_none() || ticks - since >= 2 * ELECTION_TICKS;
        if !moved && !failed {
            return None;
        }
        self.pending = None;
        Some((ticket, if moved { Ok(()) } else { Err(ProposeError::Busy) }))
    }

    /// Records that this node holds an election in `term` because the leader has asked for that.
    pub(crate) fn received(&mut self, term: u64) {
        self.received_term = Some(term);
    }

    /// Whether this node was asked to take over in `term`.
    pub(crate) fn was_received_in(&self, term: u64) -> bool {
        self.received_term == Some(term)
    }
}
