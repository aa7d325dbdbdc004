//! Checks messages of other members before raft handles them, because raft panics on some that break its
//! rules, for example on a commit index beyond the log. What can be decided from the message and the log is
//! decided here. An entry that this member cannot apply is not taken into the log, where it would stop this
//! member on every start: it is forged, or its leader is of a newer version.
//!
//! This includes members whose disk was rolled back to an older image. raft assumes that a member keeps what
//! it has acknowledged: a leader remembers the highest index, lets heartbeats commit up to it, and never
//! sends those entries again. After a rollback the member lacks these entries, or has other entries in their place, which an
//! earlier leader never committed.
//!
//! Therefore a member does not commit what only the leader remembers, and a leader corrects its record of a
//! member by the member's answers. `docs/testing.md`, "An old disk", has the argument and the guarantees.

use std::borrow::Cow;

use base::fence::Fence;
use mutants::Mutant;
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType, Snapshot};
use raft::{ProgressState, Raft, RaftLog, StateRole, Storage};

use super::raft_storage::is_member;
use super::{conf_change, elections};
use crate::{MAX_BATCH_BYTES, MAX_ENTRY_BYTES, RaftStateMachine, TERM_OR_INDEX_MAX};

/// How far messages may raise a member's term at once. With an election every 0.4 s, a member must be away
/// for 77 days to fall behind by as much. The allowance grows back by one per tick, which is faster than
/// elections use it up. Messages with forged terms would need years to use up the terms of an epoch, so they
/// cannot drive running members apart.
const TERM_AHEAD_MAX: u64 = 1 << 24;
/// How far messages may raise a member's term at once when that takes it to the next epoch.
const NEXT_EPOCH_LEAD_MAX: u64 = 1 << 10;
/// Maximum number of bytes of all entries in a message. raft fills a message up to its limit, or sends one
/// entry of any size.
const ENTRIES_BYTES_MAX: usize = MAX_BATCH_BYTES + MAX_ENTRY_BYTES;
/// Maximum length of a message's context: the number of a round of reads, or the mark of a leadership
/// transfer.
const CONTEXT_BYTES_MAX: usize = 64;

/// Ticks between two log lines about dropped messages (1 s).
const LOG_DROPPED_TICKS: u64 = 25;
/// Ticks without a leader among the known members after which messages of unknown members are accepted, too
/// (4 s). Such members may have been added while this one was away. The known members elect a leader sooner
/// than that if they can.
const LEADERLESS_TICKS: u64 = 100;

/// Decides which messages of other members raft receives, and counts the others.
#[derive(Debug)]
pub(crate) struct MessageFilter {
    /// The last tick at which a known member led.
    led_at: u64,
    /// How far a message may raise the term at present.
    term_lead: u64,
    /// Messages dropped since the start.
    dropped: u64,
    /// Tick from which the next dropped message is logged.
    log_dropped_at: u64,
}

impl MessageFilter {
    pub fn new() -> Self {
        Self { led_at: 0, term_lead: TERM_AHEAD_MAX, dropped: 0, log_dropped_at: 0 }
    }

    /// Lets messages raise the term a little more with each tick.
    pub(crate) fn tick(&mut self) {
        self.term_lead = TERM_AHEAD_MAX.min(self.term_lead + 1);
    }

    /// Records that a known member leads at this tick.
    pub(crate) fn note_leader(&mut self, ticks: u64) {
        self.led_at = ticks;
    }

    /// Records that a message has raised the term by so much.
    pub(crate) fn note_term_raised(&mut self, by: u64) {
        self.term_lead = self.term_lead.saturating_sub(by);
    }

    /// Whether raft may handle a message. Logs why not.
    pub(crate) fn accepts<M: RaftStateMachine>(
        &mut self,
        message: &Message,
        raft: &Raft<impl Storage>,
        members: &ConfState,
        machine: &mut M,
        ticks: u64,
    ) -> bool {
        let reason = if self.accepts_sender(message.from, elections::leader(raft), members, ticks) {
            let own = LocalState {
                id: raft.id,
                term: raft.term,
                term_lead: self.term_lead,
                leader: raft.leader_id,
                last_index: raft.raft_log.last_index(),
            };
            let reason = drop_reason(message, &own).map(Cow::Borrowed);
            reason.or_else(|| unusable_entry(message, machine).map(Cow::Owned))
        } else {
            Some(Cow::Borrowed("the sender is not a member"))
        };
        if let Some(reason) = &reason {
            self.log_dropped(message, reason, machine, ticks);
        }
        reason.is_none()
    }

    /// Whether messages of `from` are accepted: those of members, and those of the leader until it steps
    /// down, even if it has been removed. A joining master knows no members yet, and accepts the first leader
    /// that sends it a message.
    fn accepts_sender(&self, from: u64, leader: Option<u64>, members: &ConfState, ticks: u64) -> bool {
        let joins = members.voters.is_empty() && leader.is_none();
        let leaderless = ticks - self.led_at > LEADERLESS_TICKS;
        is_member(members, from) || leader == Some(from) || joins || leaderless
    }

    /// Logs a dropped message, at most one a second, because the senders determine how many there are.
    fn log_dropped<M: RaftStateMachine>(&mut self, message: &Message, reason: &str, machine: &M, ticks: u64) {
        self.dropped += 1;
        if ticks >= self.log_dropped_at {
            let (from, kind) = (machine.member_name(message.from), message.get_msg_type());
            tracing::warn!(
                from,
                ?kind,
                term = message.term,
                reason,
                dropped = self.dropped,
                "message dropped"
            );
            self.log_dropped_at = ticks + LOG_DROPPED_TICKS;
        }
    }
}

/// The part of this member's state that a message is checked against.
#[derive(Clone, Copy, Debug)]
struct LocalState {
    id: u64,
    term: u64,
    /// How far a message may raise the term at present.
    term_lead: u64,
    leader: u64,
    last_index: u64,
}

/// Returns the reason to drop a message, if there is one.
fn drop_reason(message: &Message, own: &LocalState) -> Option<&'static str> {
    let numbers = [message.term, message.index, message.log_term, message.commit, message.commit_term];
    if message.to != own.id || message.from == own.id || message.from == raft::INVALID_ID {
        return Some("its sender or receiver is wrong");
    }
    if message.term == 0 || numbers.iter().any(|number| *number >= TERM_OR_INDEX_MAX) {
        return Some("a term or an index is impossible");
    }
    if message.context.len() > CONTEXT_BYTES_MAX {
        return Some("its context is too long");
    }
    if let Some(reason) = check_term(message, own) {
        return Some(reason);
    }
    match message.get_msg_type() {
        MessageType::MsgAppend => check_append(message),
        MessageType::MsgAppendResponse => check_append_response(message, own),
        MessageType::MsgSnapshot => check_snapshot(message.get_snapshot(), message.term),
        MessageType::MsgTimeoutNow => {
            let of_leader = message.from == own.leader && message.term == own.term;
            (!of_leader).then_some("only the leader may ask for an election")
        }
        MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse => None,
        // Proposals and reads are refused by the member that receives them instead of being forwarded; the
        // other types are never sent.
        _ => Some("members do not send messages of this type"),
    }
}

/// Checks that a term can be one of this group. Members of a group share an epoch, which is the high half of
/// the term ([`Fence::epoch`]), and a new epoch begins only when a cluster is restored. There is one
/// exception: members that were pushed to the last terms of an epoch before this check existed continue in
/// the next one, to hold elections. A master that joins has no term yet and adopts its leader's.
fn check_term(message: &Message, own: &LocalState) -> Option<&'static str> {
    use MessageType::{MsgAppend, MsgHeartbeat, MsgSnapshot};
    let epoch = |term| Fence { term, index: 0 }.epoch();
    if own.term == 0 {
        let is_leader = matches!(message.get_msg_type(), MsgAppend | MsgHeartbeat | MsgSnapshot);
        return (!is_leader).then_some("this master has just joined and accepts messages of its leader only");
    }
    if epoch(message.term) < epoch(own.term) {
        return Some(
            "its term is of an earlier epoch: if the others have a leader without this master, empty its \
             data directory and start it with --join",
        );
    }
    let is_next = epoch(message.term) > epoch(own.term);
    let lead = if is_next { own.term_lead.min(NEXT_EPOCH_LEAD_MAX) } else { own.term_lead };
    (message.term > own.term.saturating_add(lead)).then_some(
        "its term is impossibly far above this master's: if the others have a leader without this master, \
         empty its data directory and start it with --join",
    )
}

/// Checks that entries are consecutive and that none has a later term than the leader. No entry has term 0, which raft uses for
/// entries that it does not have.
fn check_append(message: &Message) -> Option<&'static str> {
    if (message.index == 0) != (message.log_term == 0) {
        return Some("the entry before its entries is impossible");
    }
    if mutants::is_enabled(Mutant::BatchAppend) {
        return None;
    }
    let (mut index, mut term, mut bytes) = (message.index, message.log_term, 0);
    for entry in &message.entries {
        index += 1;
        if entry.index != index || entry.term < term.max(1) || entry.term > message.term {
            return Some("its entries are not in order");
        }
        term = entry.term;
        bytes += entry.data.len() + entry.context.len();
    }
    (bytes > ENTRIES_BYTES_MAX).then_some("its entries are too large")
}

/// Returns why this member cannot apply the entries of an append; `None` if it can.
fn unusable_entry(message: &Message, machine: &mut impl RaftStateMachine) -> Option<String> {
    if message.get_msg_type() != MessageType::MsgAppend {
        return None;
    }
    let error = |entry: &Entry| Some((entry.index, check_entry(entry, machine).err()?));
    message.entries.iter().find_map(error).map(|(index, error)| format!("entry {index} is refused: {error}"))
}

fn check_entry(entry: &Entry, machine: &mut impl RaftStateMachine) -> Result<(), String> {
    match entry.get_entry_type() {
        // An entry of this size could not be sent to other members.
        _ if entry.data.len() > MAX_ENTRY_BYTES => Err(format!("it has {} bytes", entry.data.len())),
        // A new leader's first entry is empty and raft's own.
        EntryType::EntryNormal if entry.data.is_empty() => Ok(()),
        EntryType::EntryNormal => machine.check_entry(entry.index, &entry.data),
        kind => conf_change::check(kind, &entry.data),
    }
}

/// Checks that an answer to this leader does not refer to entries beyond the leader's own log.
fn check_append_response(message: &Message, own: &LocalState) -> Option<&'static str> {
    let beyond = message.index > own.last_index || message.reject_hint > own.last_index;
    if own.leader == own.id && message.term == own.term && beyond {
        return Some("it refers to entries that do not exist");
    }
    let hint = message.reject_hint >= TERM_OR_INDEX_MAX || message.request_snapshot != 0;
    hint.then_some("it asks for what is never asked for")
}

fn check_snapshot(snapshot: &Snapshot, term: u64) -> Option<&'static str> {
    let meta = snapshot.get_metadata();
    let possible = (1..TERM_OR_INDEX_MAX).contains(&meta.index) && (1..=term).contains(&meta.term);
    if !possible || !snapshot.data.is_empty() {
        return Some("the snapshot is impossible");
    }
    (!is_valid_conf_state(meta.get_conf_state())).then_some("the snapshot's members are impossible")
}

/// Whether raft can restore these members: there are voters, no id is twice in a role, and no learner votes.
fn is_valid_conf_state(members: &ConfState) -> bool {
    let distinct = |ids: &[u64]| {
        let set: std::collections::BTreeSet<_> = ids.iter().collect();
        set.len() == ids.len() && !ids.contains(&raft::INVALID_ID)
    };
    let ConfState { voters, voters_outgoing, learners, learners_next, auto_leave, .. } = members;
    let votes = |id: &u64| voters.contains(id) || voters_outgoing.contains(id);
    !voters.is_empty()
        && [voters, voters_outgoing, learners, learners_next].into_iter().all(|ids| distinct(ids))
        && !learners.iter().any(votes)
        && learners_next.iter().all(|id| voters_outgoing.contains(id) && !voters.contains(id))
        && (!*auto_leave || !voters_outgoing.is_empty())
}

/// Whether this log has the entry up to which a heartbeat commits, written in the term of the leader. If so,
/// the leader has written it, and everything before it is the same in both logs.
///
/// An entry of an earlier term may differ from the leader's. Ignoring the commit index then delays no commit:
/// the first entry that a leader commits is of its own term, and what was committed before comes with the
/// appends that bring this entry.
pub(crate) fn has_entry_of_leader(log: &RaftLog<impl Storage>, heartbeat: &Message) -> bool {
    let term = log.term(heartbeat.commit).unwrap_or(0);
    let unchecked = mutants::is_enabled(Mutant::CommitUnseen) || mutants::is_enabled(Mutant::BatchAppend);
    term == heartbeat.term || (term > 0 && unchecked)
}

/// Compares a member's answer with this leader's record of the member, and corrects the record.
pub(crate) fn correct_progress(raft: &mut Raft<impl Storage>, answer: &Message) {
    let (committed, last_index) = (raft.raft_log.committed, raft.raft_log.last_index());
    if raft.state != StateRole::Leader || answer.term != raft.term {
        return;
    }
    let Some(progress) = raft.mut_prs().get_mut(answer.from) else { return };
    let is_whole = progress.matched == last_index;
    let is_known = answer.index <= progress.matched && progress.state != ProgressState::Snapshot;
    match answer.get_msg_type() {
        // raft has nothing to send, yet the member has not committed everything. An append without entries
        // carries the commit index, and is rejected if the end of the member's log is missing.
        MessageType::MsgHeartbeatResponse if is_whole && answer.commit < committed => {
            raft.send_append(answer.from);
        }
        // The member rejects an entry that it once acknowledged. Assuming less progress is always safe; if the
        // rejection is older than the acknowledgement, it costs a round trip.
        MessageType::MsgAppendResponse if answer.reject && is_known => {
            progress.matched = progress.matched.min(answer.commit);
            progress.committed_index = answer.commit;
            progress.become_probe();
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Entry, SnapshotMetadata};

    use super::*;

    const OWN: LocalState =
        LocalState { id: 1, term: 5, term_lead: TERM_AHEAD_MAX, leader: 2, last_index: 10 };

    fn message(kind: MessageType) -> Message {
        let mut message = Message { from: 2, to: 1, term: 5, ..Message::default() };
        message.set_msg_type(kind);
        message
    }

    fn with(kind: MessageType, change: impl Fn(&mut Message)) -> Message {
        let mut message = message(kind);
        change(&mut message);
        message
    }

    fn append(entries: &[(u64, u64)]) -> Message {
        with(MessageType::MsgAppend, |message| {
            (message.index, message.log_term) = (10, 4);
            let entry = |(index, term): &(u64, u64)| Entry { index: *index, term: *term, ..Entry::default() };
            message.entries = entries.iter().map(entry).collect();
        })
    }

    fn of_members(voters: &[u64], learners: &[u64], outgoing: &[u64]) -> Message {
        with(MessageType::MsgSnapshot, |message| {
            let mut meta = SnapshotMetadata { index: 20, term: 5, ..SnapshotMetadata::default() };
            let (voters, learners) = (voters.to_vec(), learners.to_vec());
            let voters_outgoing = outgoing.to_vec();
            meta.set_conf_state(ConfState { voters, learners, voters_outgoing, ..ConfState::default() });
            message.mut_snapshot().set_metadata(meta);
        })
    }

    #[test]
    fn only_members_and_their_leader_are_accepted_until_no_member_has_led_for_4_s() {
        let members = ConfState { voters: vec![1, 2], learners: vec![3], ..ConfState::default() };
        let mut filter = MessageFilter::new();
        filter.note_leader(10);
        // Sender, leader, tick, and whether the sender is accepted.
        for (from, leader, ticks, accepted) in [
            (2, None, 10, true),
            (3, None, 10, true),
            (9, None, 10, false),
            (9, Some(9), 10, true),
            (9, Some(2), 10 + LEADERLESS_TICKS, false),
            (9, Some(2), 11 + LEADERLESS_TICKS, true),
        ] {
            assert_eq!(filter.accepts_sender(from, leader, &members, ticks), accepted, "{from} at {ticks}");
        }
        let joining = ConfState::default();
        assert!(filter.accepts_sender(9, None, &joining, 10));
        assert!(!filter.accepts_sender(9, Some(2), &joining, 10));
    }

    #[test]
    fn valid_raft_messages_are_accepted() {
        use MessageType::*;
        for kind in [MsgHeartbeat, MsgHeartbeatResponse, MsgRequestVote, MsgRequestPreVote, MsgTimeoutNow] {
            assert_eq!(drop_reason(&message(kind), &OWN), None, "{kind:?}");
        }
        assert_eq!(drop_reason(&append(&[(11, 4), (12, 5)]), &OWN), None);
        assert_eq!(drop_reason(&of_members(&[1, 2], &[3], &[2, 4]), &OWN), None);
    }

    #[test]
    fn terms_of_other_epochs_and_far_higher_terms_are_refused() {
        use MessageType::{
            MsgAppendResponse, MsgHeartbeat, MsgRequestPreVote, MsgRequestVote, MsgTimeoutNow,
        };
        const EPOCH: u64 = 1 << 32;
        const LAST: u64 = (1 << 62) - 1;
        // The member's own term, that of the message, and whether the message is accepted.
        for (own, term, accepted) in [
            (EPOCH + 5, EPOCH + 5, true),
            (EPOCH + 5, EPOCH, true),
            (EPOCH + 5, EPOCH + 5 + TERM_AHEAD_MAX, true),
            (EPOCH + 5, EPOCH + 6 + TERM_AHEAD_MAX, false),
            (EPOCH + 5, EPOCH - 1, false),
            (EPOCH + 5, 2 * EPOCH, false),
            (2 * EPOCH - TERM_AHEAD_MAX, 2 * EPOCH - 1, true),
            (2 * EPOCH - TERM_AHEAD_MAX, 2 * EPOCH, false),
            (5, LAST, false),
            // Members that were pushed to the end of an epoch hold their next election in the one after it.
            (LAST, LAST + 1, true),
            (LAST + 1, LAST, false),
        ] {
            for kind in [MsgHeartbeat, MsgAppendResponse, MsgRequestVote, MsgRequestPreVote] {
                let reason =
                    drop_reason(&with(kind, |message| message.term = term), &LocalState { term: own, ..OWN });
                assert_eq!(reason.is_none(), accepted, "{kind:?} of term {term} at {own}: {reason:?}");
            }
        }
        // A joining master has no term, and adopts its leader's.
        let joining = LocalState { term: 0, leader: 0, last_index: 0, ..OWN };
        for (kind, accepted) in [(MsgHeartbeat, true), (MsgRequestVote, false), (MsgTimeoutNow, false)] {
            let message = with(kind, |message| message.term = LAST);
            assert_eq!(drop_reason(&message, &joining).is_none(), accepted, "{kind:?}");
        }
    }

    #[test]
    fn messages_that_break_the_rules_of_raft_are_dropped() {
        use MessageType::*;
        let leading = LocalState { leader: 1, ..OWN };
        for (case, message) in [
            with(MsgHeartbeat, |message| message.to = 3),
            with(MsgHeartbeat, |message| message.from = 1),
            with(MsgHeartbeat, |message| message.from = 0),
            with(MsgHeartbeat, |message| message.term = 0),
            with(MsgHeartbeat, |message| message.term = u64::MAX),
            with(MsgHeartbeat, |message| message.context = vec![0; 65].into()),
            with(MsgTimeoutNow, |message| message.from = 3),
            message(MsgPropose),
            message(MsgReadIndex),
            message(MsgHup),
            with(MsgAppend, |message| message.index = 30),
            append(&[(12, 5)]),
            append(&[(11, 5), (12, 4)]),
            append(&[(11, 6)]),
            append(&[(11, 3)]),
            with(MsgAppendResponse, |message| message.request_snapshot = 3),
            with(MsgAppendResponse, |message| message.index = 11),
            with(MsgAppendResponse, |message| message.reject_hint = 11),
            with(MsgSnapshot, |_| {}),
            of_members(&[], &[1], &[]),
            of_members(&[1, 1], &[], &[]),
            of_members(&[1, 0], &[], &[]),
            of_members(&[1], &[1], &[]),
            of_members(&[1], &[2], &[2]),
        ]
        .into_iter()
        .enumerate()
        {
            assert!(drop_reason(&message, &leading).is_some(), "case {case}: {message:?}");
        }
    }
}
