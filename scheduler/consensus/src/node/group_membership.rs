//! The members of the group as one node knows them: those in force, the change in progress, and what a leader
//! knows of each member. Also the end of a leader that was removed from the group.

use std::collections::BTreeMap;

use raft::eraftpb::{ConfChangeType, ConfChangeV2, ConfState, Message, MessageType};
use raft::{Raft, RawNode, StateRole, Storage};

use super::conf_change::{ConfChangePlan, MemberChange, MemberProgress, RaftMembers, plan_conf_change};
use super::elections::{self, ELECTION_TICKS};
use super::raft_storage::is_member;
use super::status::ProposeError;

/// Ticks between two updates of the members' progress.
const PROGRESS_TICKS: u64 = 5;

/// The members of the group.
#[derive(Debug)]
pub(crate) struct GroupMembership {
    /// Members as of the last applied entry.
    conf_state: ConfState,
    removal: Option<UnconfirmedRemoval>,
    change: Option<PendingChange>,
    /// Tick of the last message from each member.
    last_heard: BTreeMap<u64, u64>,
    progress: Vec<MemberProgress>,
    /// Applied index and tick at which this leader found itself removed from the group.
    removed_at: Option<(u64, u64)>,
}

/// A change that removes a voter. It is proposed only after a majority of the voters that are left has answered since the
/// request: if one of them had just died, the group would have no majority any more, and could not take the change back.
#[derive(Debug)]
struct UnconfirmedRemoval {
    ticket: u64,
    change: ConfChangeV2,
    /// The voters that are left, and whether each has answered.
    left: BTreeMap<u64, bool>,
    /// Tick of the request.
    since: u64,
}

#[derive(Debug)]
struct PendingChange {
    ticket: u64,
    term: u64,
    index: u64,
}

impl GroupMembership {
    pub fn new(conf_state: ConfState) -> Self {
        Self {
            conf_state,
            removal: None,
            change: None,
            last_heard: BTreeMap::new(),
            progress: Vec::new(),
            removed_at: None,
        }
    }

    /// Returns the members as of the last applied entry.
    pub(crate) fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    /// Puts these members in force.
    pub(crate) fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    pub(crate) fn members(&self) -> RaftMembers {
        RaftMembers {
            voters: self.conf_state.voters.clone(),
            outgoing: self.conf_state.voters_outgoing.clone(),
            learners: self.conf_state.learners.clone(),
        }
    }

    /// Returns the progress of each member as of the last update. Only a leader knows it.
    pub(crate) fn progress(&self) -> &[MemberProgress] {
        &self.progress
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        is_member(&self.conf_state, id)
    }

    pub(crate) fn is_only_voter(&self, id: u64) -> bool {
        self.conf_state.voters == [id] && self.conf_state.voters_outgoing.is_empty()
    }

    /// Begins a change on a node that leads. Returns `None` while the change is in progress.
    pub(crate) fn begin_change(
        &mut self,
        ticket: u64,
        change: MemberChange,
        raw: &mut RawNode<impl Storage>,
        ticks: u64,
    ) -> Result<Option<()>, ProposeError> {
        let joint = !self.conf_state.voters_outgoing.is_empty();
        if joint || self.removal.is_some() || self.change.is_some() || raw.raft.has_pending_conf() {
            return Err(ProposeError::Busy);
        }
        let change = match plan_conf_change(change, &self.conf_state) {
            ConfChangePlan::NoChange => return Ok(Some(())),
            ConfChangePlan::Impossible(reason) => return Err(ProposeError::Impossible { reason }),
            ConfChangePlan::Propose(change) => change,
        };
        let voters = voters_after(&change, &self.conf_state);
        if self.conf_state.voters.iter().all(|id| voters.contains(id)) {
            self.propose_change(ticket, change, raw)?;
        } else {
            let left = voters.into_iter().map(|id| (id, id == raw.raft.id)).collect();
            self.removal = Some(UnconfirmedRemoval { ticket, change, left, since: ticks });
            raw.ping();
            self.propose_confirmed_removal(raw)?;
        }
        Ok(None)
    }

    fn propose_change(
        &mut self,
        ticket: u64,
        change: ConfChangeV2,
        raw: &mut RawNode<impl Storage>,
    ) -> Result<(), ProposeError> {
        let index = raw.raft.raft_log.last_index() + 1;
        raw.propose_conf_change(Vec::new(), change).map_err(|_| ProposeError::Busy)?;
        self.change = Some(PendingChange { ticket, term: raw.raft.term, index });
        Ok(())
    }

    /// Proposes the removal that waits, once enough of the voters that are left have answered.
    fn propose_confirmed_removal(&mut self, raw: &mut RawNode<impl Storage>) -> Result<(), ProposeError> {
        // A follower would pass the proposal on to the leader.
        let leads = elections::may_propose(&raw.raft);
        let is_confirmed = |removal: &mut UnconfirmedRemoval| {
            let answered = removal.left.values().filter(|answered| **answered).count();
            leads && 2 * answered > removal.left.len()
        };
        match self.removal.take_if(is_confirmed) {
            Some(UnconfirmedRemoval { ticket, change, .. }) => self.propose_change(ticket, change, raw),
            None => Ok(()),
        }
    }

    /// Returns the answer to the change in progress when it is in force, or when its outcome cannot be known.
    pub(crate) fn take_answer(
        &mut self,
        raft: &Raft<impl Storage>,
        applied: u64,
    ) -> Option<(u64, Result<(), ProposeError>)> {
        let PendingChange { ticket, term, index } = *self.change.as_ref()?;
        // Another leader may have put another entry at the same index.
        let is_applied = applied >= index && raft.raft_log.term(index).is_ok_and(|found| found == term);
        let outcome = if is_applied && self.conf_state.voters_outgoing.is_empty() {
            Ok(())
        } else if raft.state == StateRole::Leader && raft.term == term {
            return None;
        } else {
            Err(ProposeError::OutcomeUnknown)
        };
        self.change = None;
        Some((ticket, outcome))
    }

    /// Records that a message from the member `from` has arrived. Returns the answer to a removal that has waited for it, if the
    /// removal failed.
    pub(crate) fn note_heard(
        &mut self,
        from: u64,
        ticks: u64,
        raw: &mut RawNode<impl Storage>,
    ) -> Option<(u64, Result<(), ProposeError>)> {
        self.last_heard.insert(from, ticks);
        let removal = self.removal.as_mut()?;
        let ticket = removal.ticket;
        *removal.left.get_mut(&from)? = true;
        self.propose_confirmed_removal(raw).err().map(|error| (ticket, Err(error)))
    }

    /// Gives up a removal if this node no longer leads, or if too few of the voters that are left have answered. By then, those
    /// that have not answered have counted as away for some time ([`MemberProgress::active`]). Returns the answer to the removal.
    pub(crate) fn abandon_removal(
        &mut self,
        raft: &Raft<impl Storage>,
        ticks: u64,
    ) -> Option<(u64, Result<(), ProposeError>)> {
        let leads = elections::may_propose(raft);
        let removal = self.removal.take_if(|removal| !leads || ticks - removal.since > 2 * ELECTION_TICKS)?;
        let error = if leads {
            ProposeError::Impossible { reason: "Too few of the masters that would be left answer" }
        } else {
            ProposeError::NotLeader { leader: elections::leader(raft) }
        };
        Some((removal.ticket, Err(error)))
    }

    /// Updates the progress of the members every few ticks. Only a leader knows it.
    pub(crate) fn update_progress(&mut self, raft: &Raft<impl Storage>, ticks: u64) {
        if !elections::may_propose(raft) {
            self.progress.clear();
            return;
        }
        if !ticks.is_multiple_of(PROGRESS_TICKS) && !self.progress.is_empty() {
            return;
        }
        let prs = raft.prs();
        self.last_heard.retain(|id, _| prs.get(*id).is_some());
        let is_heard = |id: &u64| self.last_heard.get(id).is_some_and(|at| ticks - at <= ELECTION_TICKS);
        let member = |(id, progress): (&u64, &raft::Progress)| MemberProgress {
            id: *id,
            matched: progress.matched,
            active: *id == raft.id || is_heard(id),
        };
        let mut members: Vec<_> = prs.iter().map(member).collect();
        members.sort_unstable_by_key(|member| member.id);
        self.progress = members;
    }

    /// Makes a leader that was removed step down once a majority of the other voters knows of the removal, or
    /// after an election timeout. Until a majority knows, the others might need its vote. Before the leader steps down, it asks
    /// the most up-to-date of them to hold an election. Returns whether this node has stepped down.
    pub(crate) fn step_down_if_removed(
        &mut self,
        raft: &mut Raft<impl Storage>,
        applied: u64,
        ticks: u64,
    ) -> bool {
        if raft.state != StateRole::Leader || raft.promotable() {
            self.removed_at = None;
            return false;
        }
        let (index, since) = *self.removed_at.get_or_insert((applied, ticks));
        let voters = &self.conf_state.voters;
        let others = voters.iter().filter_map(|id| Some((*id, raft.prs().get(*id)?)));
        let informed: Vec<_> = others.filter(|(_, progress)| progress.committed_index >= index).collect();
        if informed.len() <= voters.len() / 2 && ticks - since < ELECTION_TICKS {
            return false;
        }
        let successor =
            informed.iter().max_by_key(|(id, progress)| (progress.matched, *id)).map(|(id, _)| *id);
        if let Some(successor) = successor {
            raft.send_timeout_now(successor);
        }
        let term = raft.term;
        raft.become_follower(term, raft::INVALID_ID);
        true
    }
}

/// Returns the voters of the group after this change.
fn voters_after(change: &ConfChangeV2, now: &ConfState) -> Vec<u64> {
    let mut voters = now.voters.clone();
    for step in change.get_changes() {
        voters.retain(|id| *id != step.node_id);
        if step.get_change_type() == ConfChangeType::AddNode {
            voters.push(step.node_id);
        }
    }
    voters
}

/// Only records a member's progress if this leader has been removed. Such a leader must not commit anything
/// more, and raft would fail when it tries. Returns whether the message is handled with that.
pub(crate) fn note_progress_if_removed(raft: &mut Raft<impl Storage>, message: &Message) -> bool {
    let removed = raft.state == StateRole::Leader && !raft.promotable() && message.term == raft.term;
    if !removed || message.get_msg_type() != MessageType::MsgAppendResponse {
        return false;
    }
    if let Some(progress) = raft.mut_prs().get_mut(message.from).filter(|_| !message.reject) {
        progress.maybe_update(message.index);
        progress.update_committed(message.commit);
    }
    true
}
