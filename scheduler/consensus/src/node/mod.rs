//! One member of the Raft group without threads or clock: raft-rs, the state machine and the log store,
//! driven by ticks, messages and requests. It is single-threaded; the driver's thread or the simulator calls
//! it. After any other call, call [`RaftNode::ready`].
//!
//! Only this file implements the node, and reads and changes its fields. Parts that can be told apart are objects and functions
//! of their own, which get what they need as arguments: proposals (`requests`), `reads`, `elections`, `doubt`, `group_membership`,
//! `snapshots`, and `message_checks`.
//!
//! What raft has ready after an input is handled in the order that Raft's guarantees require: entries become
//! durable, messages are sent, committed entries are applied. The other members learn the commit index from
//! the next append, because a message of its own for each commit would cost as much as the append. If no
//! append follows soon, [`RaftNode::announce_commit`] sends the commit index.

pub(crate) mod conf_change;
pub(crate) mod doubt;
pub(crate) mod elections;
pub(crate) mod group_membership;
pub(crate) mod logger;
pub(crate) mod message_checks;
pub(crate) mod planted_bugs;
pub(crate) mod raft_storage;
pub(crate) mod reads;
pub(crate) mod requests;
pub(crate) mod snapshots;
pub(crate) mod status;
pub(crate) mod transport;

use conf_change::MemberChange;
use doubt::{AppendSummary, Doubt};
use elections::{ELECTION_TICKS, ElectionTimeout, HEARTBEAT_TICKS, LeadershipTransfer};
use group_membership::GroupMembership;
use message_checks::MessageFilter;
use mutants::Mutant;
use planted_bugs::{commit_without_majority, swap_entries};
use raft::eraftpb::{Entry, EntryType, HardState, Message, MessageType, SnapshotMetadata};
use raft::{Config, ProgressState, RawNode, ReadOnlyOption, Ready, SnapshotStatus, StateRole};
use raft_storage::{RaftStorage, is_member};
use reads::PendingReads;
use requests::{PendingProposals, Proposal, RaftAnswer};
use snapshots::{
    ReceivedSnapshots, SnapshotJob, SnapshotPolicy, SnapshotSchedule, SnapshotTransfers, WrittenSnapshot,
    restore_machine,
};
use status::{LoopStats, ProposeError, RaftStatus};
use transport::{DeliveryReport, Transport};

use crate::store::{CommitStats, LogStore, SinkFactory, StagedSnapshot, StoreError, WriteBatch};
use crate::{RaftLeadership, RaftStateMachine};

/// Bounds of raft's memory and messages, which are unlimited by default.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
const INFLIGHT_MESSAGES_MAX: usize = 256;
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

/// Maximum number of committed entries that wait to be applied while other inputs are handled.
const UNAPPLIED_ENTRIES_MAX: u64 = 256;
/// Bytes of entries that are applied between two checks for other inputs, but at least one entry. Each may
/// change about a thousand tasks.
const APPLIED_BYTES_MAX: u64 = 64 << 10;
/// Bytes of entries that are read and applied at once while other inputs are not checked for, as after a start. More
/// than usual, because entries are read from disk by whole frames.
const APPLIED_LAGGING_BYTES_MAX: u64 = 4 << 20;

/// Ticks without a new entry after which the commit index is written by itself, a second in all.
const QUIET_TICKS: u64 = 25;

/// Settings of a node.
#[derive(Clone, Copy, Debug)]
pub struct RaftNodeConfig {
    /// Id in the group; never 0.
    pub id: u64,
    /// Source of election timeouts.
    pub seed: u64,
    /// When to take snapshots.
    pub snapshots: SnapshotPolicy,
}

/// Errors after which a node cannot go on. It must not acknowledge anything afterwards.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // each text says what its fields are
pub enum RaftNodeError {
    /// The log cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The state machine cannot restore the snapshot.
    #[error("the snapshot at index {index} cannot be restored: {reason}")]
    Restore { index: u64, reason: String },
    /// The state machine cannot apply an entry.
    #[error("the log entry at index {index} cannot be applied: {reason}")]
    Apply { index: u64, reason: String },
    /// Writing a snapshot of the state machine panicked.
    #[error("a snapshot cannot be taken: {0}")]
    Snapshot(String),
    /// The thread that writes a snapshot cannot be started.
    #[error("cannot start the thread that writes a snapshot: {0}")]
    Thread(std::io::Error),
    /// raft returned an error that ends the log.
    #[error("the replicated log cannot go on: {0}")]
    Raft(#[from] raft::Error),
}

/// One member of the group.
pub struct RaftNode<M: RaftStateMachine, S: LogStore> {
    id: u64,
    raw: RawNode<RaftStorage<S>>,
    machine: M,
    /// Index and term of the last applied entry.
    applied: u64,
    applied_term: u64,
    membership: GroupMembership,
    proposals: PendingProposals<M::Output>,
    reads: PendingReads,
    transfer: LeadershipTransfer,
    /// Answers to other requests than proposals that `ready` has yet to return.
    answers: Vec<(u64, Result<(), ProposeError>)>,
    election_timeout: ElectionTimeout,
    /// Set while the log may lack entries that this member has acknowledged.
    doubt: Option<Doubt>,
    message_filter: MessageFilter,
    snapshots: SnapshotSchedule,
    snapshot_transfers: SnapshotTransfers,
    received_snapshots: ReceivedSnapshots,
    /// Ticks since the start.
    ticks: u64,
    /// The tick of the last write of entries or of a snapshot.
    written_at: u64,
    /// The leadership as last reported to the state machine.
    reported_leadership: RaftLeadership,
    /// The latest commit index that was sent to all other members.
    announced_commit: u64,
}

impl<M: RaftStateMachine, S: LogStore> RaftNode<M, S> {
    /// Opens a node and restores the machine from the store's snapshot, if there is one. `ready` applies the
    /// entries after it.
    pub fn open(config: RaftNodeConfig, mut store: S, mut machine: M) -> Result<Self, RaftNodeError> {
        let doubt = Doubt::of_store(&mut store)?;
        let meta = store.log_state().snapshot().clone();
        let mut snapshots = SnapshotSchedule::new(config.snapshots);
        if meta.index > 0 {
            snapshots.set_current_bytes(restore_machine(&mut machine, &store)?);
        }
        let mut raw =
            RawNode::new(&raft_config(&config, meta.index), RaftStorage::new(store), &logger::logger())?;
        let mut election_timeout = ElectionTimeout::new(config.seed ^ config.id.rotate_left(32));
        election_timeout.update(&mut raw.raft);
        Ok(Self {
            id: config.id,
            raw,
            machine,
            applied: meta.index,
            applied_term: meta.term,
            membership: GroupMembership::new(meta.get_conf_state().clone()),
            proposals: PendingProposals::new(),
            reads: PendingReads::default(),
            transfer: LeadershipTransfer::default(),
            answers: Vec::new(),
            election_timeout,
            doubt,
            message_filter: MessageFilter::new(),
            snapshots,
            snapshot_transfers: SnapshotTransfers::default(),
            received_snapshots: ReceivedSnapshots::default(),
            ticks: 0,
            written_at: 0,
            reported_leadership: RaftLeadership::default(),
            announced_commit: 0,
        })
    }

    /// Advances the node's clock by one tick.
    pub fn tick(&mut self) {
        self.ticks += 1;
        self.message_filter.tick();
        if let Some(doubt) = &self.doubt {
            doubt.report(&self.raw.raft, &self.machine, self.ticks);
        }
        self.announce_commit();
        self.election_timeout.update(&mut self.raw.raft);
        self.raw.tick();
        if self.raw.raft.state == StateRole::Leader {
            self.message_filter.note_leader(self.ticks);
        }
        let prs = self.raw.raft.prs();
        let awaited = |to| prs.get(to).is_some_and(|progress| progress.state == ProgressState::Snapshot);
        for to in self.snapshot_transfers.tick(awaited) {
            tracing::warn!(to = self.machine.member_name(to), "snapshot transfer timed out");
            self.raw.report_snapshot(to, SnapshotStatus::Failure);
        }
        self.membership.update_progress(&self.raw.raft, self.ticks);
        self.answers.extend(self.membership.abandon_removal(&self.raw.raft, self.ticks));
        self.election_timeout.update(&mut self.raw.raft);
    }

    /// Handles a message from another member, except for snapshots, which `step_snapshot` takes. Drops
    /// messages that break raft's rules or that raft has no use for.
    pub fn step(&mut self, message: Message) {
        if message.get_msg_type() != MessageType::MsgSnapshot {
            self.handle_message(message);
        }
    }

    /// Returns a factory of sinks for the chunks of a snapshot for `step_snapshot`.
    pub fn sink_factory(&self) -> SinkFactory {
        self.store().sink_factory()
    }

    /// Handles a snapshot from the leader whose chunks have been staged here (see [`Self::sink_factory`]). If
    /// raft has no use for it, the chunks are removed.
    pub fn step_snapshot(&mut self, message: Message, staged: StagedSnapshot) {
        if message.get_msg_type() != MessageType::MsgSnapshot {
            return;
        }
        self.received_snapshots.add(message.get_snapshot().get_metadata().clone(), staged);
        self.handle_message(message);
        self.received_snapshots.retain(self.raw.snap().map(|snapshot| snapshot.get_metadata()));
    }

    fn handle_message(&mut self, mut message: Message) {
        let members = self.membership.conf_state();
        let (raft, machine) = (&self.raw.raft, &mut self.machine);
        if !self.message_filter.accepts(&message, raft, members, machine, self.ticks) {
            return;
        }
        if let Some(doubt) = &mut self.doubt
            && !doubt.screen(&mut message, &self.raw.raft)
        {
            return;
        }
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;
        if is_heartbeat && !message_checks::has_entry_of_leader(&self.raw.raft.raft_log, &message) {
            message.commit = 0;
        }
        if self.raw.raft.prs().get(message.from).is_some() {
            self.answers.extend(self.membership.note_heard(message.from, self.ticks, &mut self.raw));
        }
        message_checks::correct_progress(&mut self.raw.raft, &message);
        if group_membership::note_progress_if_removed(&mut self.raw.raft, &message) {
            return;
        }
        self.election_timeout.update(&mut self.raw.raft);
        let asked_to_campaign = message.get_msg_type() == MessageType::MsgTimeoutNow;
        let (from, term) = (message.from, self.raw.raft.term);
        let append = AppendSummary::of(&message);
        if let Err(error) = self.raw.step(message) {
            tracing::debug!(%error, "raft refused a message");
        }
        if let (Some(doubt), Some(append)) = (&mut self.doubt, append) {
            doubt.note_append(append, &self.raw.raft);
        }
        if term > 0 {
            self.message_filter.note_term_raised(self.raw.raft.term - term);
        }
        if self.leader() == Some(from) && self.membership.contains(from) {
            self.message_filter.note_leader(self.ticks);
        }
        if asked_to_campaign && self.raw.raft.state != StateRole::Follower {
            self.transfer.received(self.raw.raft.term);
        }
        self.election_timeout.update(&mut self.raw.raft);
    }

    /// Passes the transport's report about messages to the member `to` on to raft, which sends a member
    /// nothing more while it believes that a snapshot is on its way.
    pub fn report(&mut self, to: u64, report: DeliveryReport) {
        if report != DeliveryReport::Unreachable {
            self.snapshot_transfers.ended(to);
        }
        match report {
            DeliveryReport::Unreachable => self.raw.report_unreachable(to),
            DeliveryReport::SnapshotArrived => self.raw.report_snapshot(to, SnapshotStatus::Finish),
            DeliveryReport::SnapshotLost => self.raw.report_snapshot(to, SnapshotStatus::Failure),
        }
        self.election_timeout.update(&mut self.raw.raft);
    }

    /// Holds an election at once if this node is the only voter, instead of waiting for a timeout.
    pub(crate) fn campaign_if_alone(&mut self) -> Result<(), RaftNodeError> {
        if self.membership.is_only_voter(self.id) && self.raw.raft.state == StateRole::Follower {
            self.raw.campaign()?;
            self.election_timeout.update(&mut self.raw.raft);
        }
        Ok(())
    }

    /// Appends proposals, all in one step. Returns answers only for those that are refused at once.
    pub fn propose(&mut self, proposals: Vec<Proposal>) -> Vec<RaftAnswer<M::Output>> {
        let mut answers = self.abandon_stale_proposals();
        if !elections::may_propose(&self.raw.raft) {
            let leader = self.leader();
            answers.extend(refuse(&proposals, || ProposeError::NotLeader { leader }));
            return answers;
        }
        let counts: Vec<_> = proposals.iter().map(|proposal| proposal.entries.len()).collect();
        let tickets: Vec<_> = proposals.iter().map(|proposal| proposal.ticket).collect();
        let mut message = Message { from: self.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        let entry = |data: Vec<u8>| Entry { data: data.into(), ..Entry::default() };
        message.entries = proposals.into_iter().flat_map(|proposal| proposal.entries).map(entry).collect();
        let mut first = self.raw.raft.raft_log.last_index() + 1;
        if message.entries.is_empty() || self.raw.step(message).is_err() {
            let busy = |ticket| RaftAnswer { ticket, outcome: Err(ProposeError::Busy) };
            answers.extend(tickets.into_iter().map(busy));
            return answers;
        }
        self.mark_commit_announced();
        for (ticket, count) in tickets.into_iter().zip(counts) {
            self.proposals.appended(self.raw.raft.term, first, ticket, count);
            first += count as u64;
        }
        answers
    }

    /// Requests a linearizable read. It is answered when everything acknowledged before is applied here.
    pub fn read_index(&mut self, ticket: u64) {
        if let Err(error) = self.expect_leader() {
            self.answers.push((ticket, Err(error)));
        } else if mutants::is_enabled(Mutant::StaleReads) {
            self.answers.push((ticket, Ok(())));
        } else {
            self.abandon_reads();
            if !self.reads.add(self.raw.raft.term, ticket) {
                self.answers.push((ticket, Err(ProposeError::Busy)));
            }
        }
    }

    /// Answers all waiting reads with an error if their term has passed or this node no longer leads.
    fn abandon_reads(&mut self) {
        let abandoned = self.reads.abandon_other_terms(self.leading_term()).into_iter();
        self.answers.extend(abandoned.map(|ticket| (ticket, Err(ProposeError::OutcomeUnknown))));
    }

    /// Asks raft to confirm the waiting reads. A leader that has not yet committed an entry of its own term
    /// does not ask, because raft would drop the request.
    fn confirm_reads(&mut self) {
        self.abandon_reads();
        if self.is_leading()
            && let Some(context) = self.reads.start_round()
        {
            self.raw.read_index(context);
        }
    }

    /// Proposes a change of the members. It is answered when the change is in force.
    pub fn change_members(&mut self, ticket: u64, change: MemberChange) {
        let begun = self.expect_leader();
        let begun =
            begun.and_then(|()| self.membership.begin_change(ticket, change, &mut self.raw, self.ticks));
        self.answers.extend(begun.transpose().map(|answer| (ticket, answer)));
    }

    /// Transfers leadership to the voter `to`. Answered when another member leads, or when the transfer has
    /// failed.
    pub fn transfer_leadership(&mut self, ticket: u64, to: u64) {
        let members = self.membership.conf_state();
        let begun = self.expect_leader();
        let begun = begun.and_then(|()| self.transfer.begin(ticket, to, &mut self.raw, members, self.ticks));
        match begun.transpose() {
            Some(answer) => self.answers.push((ticket, answer)),
            None => self.election_timeout.update(&mut self.raw.raft),
        }
    }

    fn expect_leader(&self) -> Result<(), ProposeError> {
        let leader = self.leader();
        if elections::may_propose(&self.raw.raft) { Ok(()) } else { Err(ProposeError::NotLeader { leader }) }
    }

    /// Handles everything that raft has ready: makes it durable, sends messages and applies committed
    /// entries. Returns the answers to requests. `enough` is called now and then; once it yields true, the
    /// rest is left for the next call ([`Self::has_ready`]).
    pub fn ready(
        &mut self,
        transport: &dyn Transport,
        enough: &mut dyn FnMut() -> bool,
    ) -> Result<Vec<RaftAnswer<M::Output>>, RaftNodeError> {
        let mut answers = self.abandon_stale_proposals();
        loop {
            self.confirm_reads();
            if self.membership.step_down_if_removed(&mut self.raw.raft, self.applied, self.ticks) {
                self.election_timeout.update(&mut self.raw.raft);
            }
            if mutants::is_enabled(Mutant::CommitAlone) && self.is_leading() {
                commit_without_majority(&mut self.raw.raft.raft_log);
            }
            if !self.raw.has_ready() {
                break;
            }
            let bytes = if self.lags() { APPLIED_LAGGING_BYTES_MAX } else { APPLIED_BYTES_MAX };
            self.raw.raft.set_max_committed_size_per_ready(bytes);
            let ready = self.raw.ready();
            self.handle_ready(ready, transport, &mut answers)?;
            self.election_timeout.update(&mut self.raw.raft);
            if self.has_ready() && !self.lags() && enough() {
                break;
            }
        }
        self.persist_quiet_commit()?;
        self.report_leadership();
        answers.extend(self.take_answers());
        Ok(answers)
    }

    /// Whether `ready` has work to do without a new input.
    pub fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    /// Whether so many committed entries are not applied yet that applying them takes precedence over other
    /// inputs.
    fn lags(&self) -> bool {
        self.raw.raft.raft_log.committed.saturating_sub(self.applied) > UNAPPLIED_ENTRIES_MAX
    }

    fn handle_ready(
        &mut self,
        mut ready: Ready,
        transport: &dyn Transport,
        answers: &mut Vec<RaftAnswer<M::Output>>,
    ) -> Result<(), RaftNodeError> {
        for read in ready.take_read_states() {
            self.reads.confirmed(&read.request_ctx, read.index);
        }
        // A leader's messages may leave before its own fsync (thesis, section 10.2.1). All others are
        // promises, and leave after it.
        let mut unsent = self.send(transport, ready.take_messages());
        if mutants::is_enabled(Mutant::PromiseBeforeSync) {
            unsent.extend(self.send(transport, ready.take_persisted_messages()));
        }
        self.persist(&mut ready)?;
        self.end_doubt_if_over()?;
        let committed = ready.take_committed_entries();
        unsent.extend(self.send(transport, ready.take_persisted_messages()));
        // This comes before entries are applied: raft needs the leader's own progress here, and a leader that
        // applies its own removal has none.
        let mut light = self.raw.advance_append(ready);
        unsent.extend(self.send(transport, light.take_messages()));
        self.apply_entries(committed, answers)?;
        self.apply_entries(light.take_committed_entries(), answers)?;
        self.raw.advance_apply();
        for to in unsent {
            self.raw.report_snapshot(to, SnapshotStatus::Failure);
        }
        Ok(())
    }

    /// Commits a snapshot, entries and hard state in one atomic step. A new commit index alone is not worth
    /// an fsync: it is written with the next commit, or by [`Self::persist_quiet_commit`].
    fn persist(&mut self, ready: &mut Ready) -> Result<(), RaftNodeError> {
        if !ready.must_sync() {
            return Ok(());
        }
        self.written_at = self.ticks;
        let mut install = None;
        if !ready.snapshot().is_empty() {
            install = Some(self.received_snapshots.install(ready.snapshot().get_metadata().clone())?);
        }
        let installed = install.as_ref().map(|install| install.meta.clone());
        let hard_state = Some(self.raw.raft.hard_state());
        let entries = ready.take_entries();
        let leader = self.leader();
        self.raw.mut_store().commit(WriteBatch {
            install,
            entries,
            hard_state,
            leader,
            ends_doubt: false,
        })?;
        installed.map_or(Ok(()), |meta| self.restore_installed(meta))
    }

    /// Records that the log is whole again. Everything that raft has accepted must be on disk.
    fn end_doubt_if_over(&mut self) -> Result<(), RaftNodeError> {
        if self.doubt.take_if(|doubt| doubt.is_over(&self.raw.raft)).is_some() {
            self.raw.mut_store().commit(WriteBatch { ends_doubt: true, ..WriteBatch::default() })?;
            tracing::info!("the log is as long as those of the other masters: this master votes as usual");
        }
        Ok(())
    }

    fn restore_installed(&mut self, meta: SnapshotMetadata) -> Result<(), RaftNodeError> {
        let bytes = restore_machine(&mut self.machine, self.raw.store().store())?;
        self.snapshots.set_current_bytes(bytes);
        (self.applied, self.applied_term) = (meta.index, meta.term);
        self.membership.set_conf_state(meta.get_conf_state().clone());
        self.machine.after_apply();
        Ok(())
    }

    /// Sends messages, and streams the snapshots among them. Returns the members to which a snapshot could
    /// not be sent because a newer one has replaced it.
    fn send(&mut self, transport: &dyn Transport, messages: Vec<Message>) -> Vec<u64> {
        let mut unsent = Vec::new();
        for mut message in messages {
            if let Some(doubt) = &self.doubt {
                doubt.amend(&mut message, &self.raw.raft);
            }
            let to = message.to;
            if message.get_msg_type() != MessageType::MsgSnapshot {
                transport.send(to, message);
            } else if message.get_snapshot().get_metadata() == self.store().log_state().snapshot() {
                // If the file is missing, the transfer fails as if it were damaged, and the next snapshot replaces it.
                let chunks = self.store().snapshot_chunks();
                let chunks = chunks.unwrap_or_else(|error| Box::new(std::iter::once(Err(error))));
                transport.send_snapshot(to, message, self.snapshot_transfers.begin(to, chunks));
            } else {
                unsent.push(to);
            }
        }
        unsent
    }

    fn apply_entries(
        &mut self,
        mut entries: Vec<Entry>,
        answers: &mut Vec<RaftAnswer<M::Output>>,
    ) -> Result<(), RaftNodeError> {
        if entries.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal) {
            // After a crash, the members in force are derived from the commit index on disk (see `store`).
            self.persist_commit(entries.last().map_or(self.applied, |last| last.index))?;
        }
        let some = !entries.is_empty();
        if mutants::is_enabled(Mutant::SwapEntries) {
            swap_entries(&mut entries);
        }
        for entry in entries {
            (self.applied, self.applied_term) = (entry.index, entry.term);
            self.snapshots.applied(entry.data.len());
            match entry.get_entry_type() {
                // A new leader's first entry is empty and raft's own.
                EntryType::EntryNormal if entry.data.is_empty() => {}
                EntryType::EntryNormal => {
                    let index = entry.index;
                    let output = self.machine.apply(index, &entry.data);
                    let output = output.map_err(|reason| RaftNodeError::Apply { index, reason })?;
                    answers.extend(self.proposals.applied(entry.index, output));
                }
                kind => self.apply_conf_change(entry.index, kind, &entry.data)?,
            }
        }
        if some {
            self.machine.after_apply();
            if self.machine.take_snapshot_request() {
                self.snapshots.request();
            }
        }
        Ok(())
    }

    /// Puts a membership change in force. An impossible change has no effect: every member finds it in the same place of the log,
    /// with the same members before it.
    fn apply_conf_change(&mut self, index: u64, kind: EntryType, data: &[u8]) -> Result<(), RaftNodeError> {
        match self.raw.apply_conf_change(&conf_change::decode(kind, data)?) {
            Ok(members) => self.membership.set_conf_state(members),
            Err(error) => tracing::warn!(index, %error, "membership change ignored: it is not possible"),
        }
        Ok(())
    }

    /// Writes the commit index when no entry has come for a while. If all members crash and only this one is back,
    /// it then has everything that was committed, such as the names that DNS answers without a leader.
    fn persist_quiet_commit(&mut self) -> Result<(), RaftNodeError> {
        let is_quiet = self.ticks >= self.written_at + QUIET_TICKS;
        let is_known = self.store().log_state().hard_state().commit >= self.applied;
        if is_quiet && !is_known { self.persist_commit(self.applied) } else { Ok(()) }
    }

    fn persist_commit(&mut self, commit: u64) -> Result<(), RaftNodeError> {
        let hard_state = Some(self.hard_state_with_commit(commit));
        if hard_state.as_ref() == Some(self.store().log_state().hard_state()) {
            return Ok(());
        }
        Ok(self.raw.mut_store().commit(WriteBatch { hard_state, ..WriteBatch::default() })?)
    }

    /// Returns the hard state on disk with a commit index of at least `commit`. raft's own hard state cannot
    /// be used: between a message and `ready` it may refer to entries that are not on disk yet.
    fn hard_state_with_commit(&self, commit: u64) -> HardState {
        let stored = self.store().log_state().hard_state();
        HardState { commit: stored.commit.max(commit), ..stored.clone() }
    }

    /// Whether this node leads and the other members do not know the latest commit index. The next proposal
    /// or tick sends it, or [`Self::announce_commit`] before that.
    pub(crate) fn has_unannounced_commit(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state == StateRole::Leader
            && raft.raft_log.committed > self.announced_commit
            && raft.prs().iter().any(|(id, _)| *id != self.id)
    }

    /// Sends the commit index to the other members if they do not know it.
    pub(crate) fn announce_commit(&mut self) {
        if self.has_unannounced_commit() {
            self.mark_commit_announced();
            self.raw.raft.bcast_append();
        }
    }

    /// Records that messages to all other members carry the latest commit index.
    fn mark_commit_announced(&mut self) {
        self.announced_commit = self.raw.raft.raft_log.committed;
    }

    /// Returns the answers to other requests than proposals that are known by now.
    fn take_answers(&mut self) -> Vec<RaftAnswer<M::Output>> {
        self.abandon_reads();
        let done = self.reads.applied(self.applied).into_iter().map(|ticket| (ticket, Ok(())));
        let change = self.membership.take_answer(&self.raw.raft, self.applied);
        let transfer = self.transfer.take_answer(&self.raw.raft, self.ticks);
        let answer = |(ticket, outcome): (u64, Result<(), _>)| RaftAnswer {
            ticket,
            outcome: outcome.map(|()| Vec::new()),
        };
        self.answers.drain(..).chain(done).chain(change).chain(transfer).map(answer).collect()
    }

    /// Returns the job of writing a snapshot if one is due. None is due again before `snapshot_written` is
    /// called. The commit index is on disk before the job begins; the job does everything else, and also
    /// makes the snapshot the current one.
    pub fn snapshot_due(&mut self) -> Result<Option<SnapshotJob>, RaftNodeError> {
        let current = self.store().log_state().snapshot();
        let lacks = |id: &u64| self.membership.contains(*id) && !is_member(current.get_conf_state(), *id);
        let wanted = self.raw.store().awaiting_snapshot().filter(lacks).is_some()
            || self.snapshot_transfers.is_unreadable();
        if !self.snapshots.due(wanted, self.ticks) || self.applied <= current.index {
            return Ok(None);
        }
        self.persist_commit(self.applied)?;
        self.snapshots.begun(self.applied);
        let mut meta =
            SnapshotMetadata { index: self.applied, term: self.applied_term, ..SnapshotMetadata::default() };
        meta.set_conf_state(self.membership.conf_state().clone());
        let (policy, log_state) = (self.snapshots.policy(), self.store().log_state());
        let compact = log_state.compaction_index(meta.index, policy.keep_entries, policy.keep_bytes);
        let compaction = self.store().prepare_compaction(meta, compact)?;
        Ok(Some(SnapshotJob { source: self.machine.freeze(), sink: self.sink_factory()(), compaction }))
    }

    /// Takes the result of a snapshot job (`None`: no snapshot was made), and drops log entries that are not
    /// needed.
    pub fn snapshot_written(&mut self, written: Option<WrittenSnapshot>) {
        if let Some(WrittenSnapshot { compacted, bytes }) = written {
            self.snapshots.set_current_bytes(bytes);
            self.snapshot_transfers.replaced();
            self.raw.mut_store().finish_compaction(compacted);
        }
        let current = self.store().log_state().snapshot().index;
        self.snapshots.ended(current, self.ticks);
    }

    /// Closes the node. After an orderly stop the commit index is on disk, and known at once on the next
    /// start.
    pub fn close(mut self, orderly: bool) -> Result<(), RaftNodeError> {
        if self.reported_leadership.leading {
            let term = self.reported_leadership.term;
            self.machine.leadership_changed(RaftLeadership { term, leader: None, leading: false });
        }
        if orderly { self.persist_commit(self.applied) } else { Ok(()) }
    }

    fn abandon_stale_proposals(&mut self) -> Vec<RaftAnswer<M::Output>> {
        self.proposals.abandon_other_terms(self.leading_term())
    }

    /// Returns the term in which this node leads, even if it has been removed.
    fn leading_term(&self) -> Option<u64> {
        let raft = &self.raw.raft;
        (raft.state == StateRole::Leader).then_some(raft.term)
    }

    /// Whether this node leads and has applied everything of earlier terms.
    fn is_leading(&self) -> bool {
        elections::may_propose(&self.raw.raft) && self.applied_term == self.raw.raft.term
    }

    fn report_leadership(&mut self) {
        let now =
            RaftLeadership { term: self.raw.raft.term, leader: self.leader(), leading: self.is_leading() };
        if now != self.reported_leadership {
            self.reported_leadership = now;
            if now.leading {
                // Otherwise all other members would count as away until the next tick.
                self.membership.update_progress(&self.raw.raft, self.ticks);
            }
            self.machine.leadership_changed(now);
        }
    }

    fn leader(&self) -> Option<u64> {
        elections::leader(&self.raw.raft)
    }

    /// Returns the current status.
    pub fn status(&self) -> RaftStatus {
        let log_state = self.store().log_state();
        let RaftLeadership { term, leader, leading } = self.reported_leadership;
        RaftStatus {
            term,
            leader,
            leading,
            by_transfer: leading && self.transfer.was_received_in(term),
            commit: self.raw.raft.raft_log.committed,
            applied: self.applied,
            last_index: log_state.last_index(),
            log_bytes: log_state.bytes(),
            snapshot_index: log_state.snapshot().index,
            members: self.membership.members(),
            progress: self.membership.progress().to_vec(),
            commit_stats: CommitStats::default(),
            commit_time: None,
            loop_stats: LoopStats::default(),
            failure: None,
        }
    }

    /// Returns the replicated state machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the log store.
    pub fn store(&self) -> &S {
        self.raw.store().store()
    }

    /// Proposes a membership change without a check whether it is possible.
    #[cfg(test)]
    pub(crate) fn propose_unchecked_change(&mut self, change: raft::eraftpb::ConfChangeV2) {
        self.raw.propose_conf_change(Vec::new(), change).unwrap();
    }
}

fn refuse<O>(proposals: &[Proposal], error: impl Fn() -> ProposeError) -> Vec<RaftAnswer<O>> {
    proposals.iter().map(|proposal| RaftAnswer { ticket: proposal.ticket, outcome: Err(error()) }).collect()
}

/// Sets every bound, because raft's defaults are one entry per message and no limits. `batch_append` stays
/// off: when messages are reordered, it acknowledges entries that a follower does not hold.
/// `skip_bcast_commit` is on: a message of its own for each commit index would cost as much as the entry's,
/// so the next entry carries it, or `announce_commit`.
fn raft_config(config: &RaftNodeConfig, applied: u64) -> Config {
    Config {
        id: config.id,
        election_tick: ELECTION_TICKS as usize,
        heartbeat_tick: HEARTBEAT_TICKS,
        applied,
        max_size_per_msg: MESSAGE_BYTES_MAX,
        max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
        check_quorum: true,
        pre_vote: true,
        read_only_option: ReadOnlyOption::Safe,
        batch_append: mutants::is_enabled(Mutant::BatchAppend),
        skip_bcast_commit: true,
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
        ..Config::default()
    }
}
