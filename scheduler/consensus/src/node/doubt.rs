//! How a member takes part in elections while its log may have lost its last records ([`LogStore::doubt`]).
//!
//! The member cannot tell a torn write, which it never acknowledged, from a damaged one, which it did. In the second case an entry
//! may be committed that only one other disk still has, and a majority without that disk would elect a leader that erases it. So
//! the member votes, and stands itself, only once it knows how long a log has to be. It learns that in one of two ways:
//!
//! * From the leader that sent it its last entries, if that one has no doubt of its own. A leader writes an entry before it commits
//!   it, so it has everything that was committed with this member's help.
//! * From all other voters. If any disk has the entry, the longest log has it. This is how a group returns whose members were all
//!   in the middle of a write, and why a single voter never waits.
//!
//! Asking needs no message of its own, so members of earlier releases answer too: a voter without a leader sends pre-votes, which
//! name the end of its log, and it grants a pre-vote only to a log that is as long as its own. A member in doubt keeps sending
//! pre-votes, marks them, and ignores that they are granted.
//!
//! Members without a doubt elect as usual, if they are a majority. The doubt ends when the member leads, or has caught up with a
//! leader. The approach is that of Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage".

use std::collections::BTreeMap;

use mutants::Mutant;
use raft::eraftpb::{HardState, Message, MessageType};
use raft::{Raft, StateRole, Storage};

use crate::RaftStateMachine;
use crate::store::{LogStore, StoreError, WriteBatch};

/// The context of a pre-vote whose sender may not stand yet.
const ONLY_ASKING: &[u8] = b"doubt";
/// Ticks until the log first says whom the member waits for (1 s), and between two such lines (10 s).
const FIRST_REPORT_TICKS: u64 = 25;
const REPORT_TICKS: u64 = 250;

/// The end of a log, ordered as elections compare logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LastEntry {
    term: u64,
    index: u64,
}

/// What a candidate asks to be elected with.
#[derive(Clone, Copy, Debug, Default)]
struct Candidacy {
    last: LastEntry,
    term: u64,
}

impl Candidacy {
    fn of_request(request: &Message) -> Self {
        Self { last: LastEntry { term: request.log_term, index: request.index }, term: request.term }
    }

    fn own(raft: &Raft<impl Storage>) -> Self {
        let last = LastEntry { term: raft.raft_log.last_term(), index: raft.raft_log.last_index() };
        Self { last, term: raft.term + 1 }
    }
}

/// What a member in doubt has learned since it started.
#[derive(Debug)]
pub(crate) struct Doubt {
    /// The leader that the lost entries came from; 0 if that is not known.
    last_leader: u64,
    /// The end of that leader's log, once it has been heard without a doubt of its own.
    last_leaders_log: Option<LastEntry>,
    /// What each of the other members has last said of itself.
    heard: BTreeMap<u64, Candidacy>,
    has_caught_up: bool,
}

impl Doubt {
    /// Returns the doubt of a log that was just opened, if it has one. A vote that was lost with the records is restored.
    pub(crate) fn of_store(store: &mut impl LogStore) -> Result<Option<Self>, StoreError> {
        let Some(promises) = store.doubt() else { return Ok(None) };
        tracing::warn!(
            "the log has no end mark, so its last write may have been torn or damaged, and is discarded if so. This master \
             compares its log with those of any other masters before it helps to elect a leader"
        );
        let stored = store.log_state().hard_state();
        let restored = HardState { term: promises.term, vote: promises.vote, ..stored.clone() };
        if restored != *stored {
            store.commit(WriteBatch { hard_state: Some(restored), ..WriteBatch::default() })?;
        }
        let last_leader = promises.leader;
        Ok(Some(Self { last_leader, last_leaders_log: None, heard: BTreeMap::new(), has_caught_up: false }))
    }

    /// Learns from a message, and changes it so that raft elects no log that may be too short. Returns whether raft gets it.
    pub(crate) fn screen(&mut self, message: &mut Message, raft: &Raft<impl Storage>) -> bool {
        // Others may have been sent before the lost records were written.
        let is_current = message.term > raft.term;
        match message.get_msg_type() {
            MessageType::MsgRequestPreVote => {
                let is_only_asking = &message.context[..] == ONLY_ASKING;
                if is_current {
                    let candidacy = Candidacy::of_request(message);
                    self.heard.insert(message.from, candidacy);
                    if message.from == self.last_leader && !is_only_asking {
                        self.last_leaders_log = Some(candidacy.last);
                    }
                }
                if !is_only_asking {
                    self.reject_if_short(message, raft);
                }
                true
            }
            MessageType::MsgRequestVote => {
                self.reject_if_short(message, raft);
                true
            }
            MessageType::MsgRequestPreVoteResponse if !message.reject => {
                if is_current {
                    // Its log is no longer than this one, and raft compares every candidate with that.
                    self.heard.insert(message.from, Candidacy::default());
                }
                self.may_elect(Candidacy::own(raft), raft)
            }
            // The leader believes that this log has what it once acknowledged.
            MessageType::MsgTimeoutNow => false,
            _ => true,
        }
    }

    /// Has raft reject a request as one with an empty log. The candidate needs the answer, which tells it the term.
    fn reject_if_short(&self, request: &mut Message, raft: &Raft<impl Storage>) {
        if !self.may_elect(Candidacy::of_request(request), raft) {
            (request.log_term, request.index) = (0, 0);
        }
    }

    fn may_elect(&self, candidate: Candidacy, raft: &Raft<impl Storage>) -> bool {
        if mutants::is_enabled(Mutant::TrustDamagedLog) {
            return true;
        }
        if mutants::is_enabled(Mutant::DoubtForever) {
            return false;
        }
        if self.last_leaders_log.is_some_and(|last| candidate.last >= last) {
            return true;
        }
        // The term counts too, since a vote in an earlier one may be lost together with the promises.
        let is_surpassed = |other: &Candidacy| candidate.last >= other.last && candidate.term >= other.term;
        other_voters(raft).iter().all(|voter| self.heard.get(voter).is_some_and(is_surpassed))
    }

    /// Changes a message of this member before it is sent.
    pub(crate) fn amend(&self, message: &mut Message, raft: &Raft<impl Storage>) {
        match message.get_msg_type() {
            MessageType::MsgRequestPreVote if !self.may_elect(Candidacy::own(raft), raft) => {
                message.context = ONLY_ASKING.to_vec().into();
            }
            // The leader answers this with an append even if it has nothing new (`message_checks::correct_progress`).
            MessageType::MsgHeartbeatResponse => message.commit = 0,
            _ => {}
        }
    }

    /// Takes note of an append that raft has handled. If the log now has its last entry, the leader counts on no later one from
    /// this member. If that entry is the leader's own and not before its commit index, the log has all that is committed.
    pub(crate) fn note_append(&mut self, append: AppendSummary, raft: &Raft<impl Storage>) {
        let is_accepted =
            append.term == raft.term && raft.raft_log.match_term(append.last_index, append.term);
        self.has_caught_up |= is_accepted && append.last_index >= append.commit;
    }

    /// Whether the log is whole, once everything that raft has accepted is on disk.
    pub(crate) fn is_over(&self, raft: &Raft<impl Storage>) -> bool {
        self.has_caught_up || raft.state == StateRole::Leader
    }

    /// Says now and then whom this member waits for. `ticks` count from its start.
    pub(crate) fn report(&self, raft: &Raft<impl Storage>, machine: &impl RaftStateMachine, ticks: u64) {
        let is_due = ticks % REPORT_TICKS == FIRST_REPORT_TICKS && raft.leader_id == raft::INVALID_ID;
        if !is_due || self.last_leaders_log.is_some() {
            return;
        }
        let unheard = other_voters(raft).into_iter().filter(|voter| !self.heard.contains_key(voter));
        let names: Vec<String> = unheard.map(|voter| machine.member_name(voter)).collect();
        if !names.is_empty() {
            tracing::warn!(
                waiting_for = names.join(", "),
                "this master does not vote yet: it has discarded a damaged write that another master may have. Start the \
                 masters that are off. If they are gone for good, `clusterctl masters recover` goes on without them"
            );
        }
    }
}

/// What [`Doubt::note_append`] needs of an append.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendSummary {
    term: u64,
    last_index: u64,
    commit: u64,
}

impl AppendSummary {
    /// Returns the summary of a message, if it is an append.
    pub(crate) fn of(message: &Message) -> Option<Self> {
        if message.get_msg_type() != MessageType::MsgAppend {
            return None;
        }
        let last_index = message.index + message.entries.len() as u64;
        Some(Self { term: message.term, last_index, commit: message.commit })
    }
}

fn other_voters(raft: &Raft<impl Storage>) -> Vec<u64> {
    let mut voters: Vec<u64> = raft.prs().conf().voters().ids().iter().filter(|id| *id != raft.id).collect();
    voters.sort_unstable();
    voters
}
