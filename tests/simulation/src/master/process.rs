//! The process of a simulated master: it batches commands into log entries, and passes outcomes and applied
//! entries on.

use std::sync::atomic::AtomicBool;

use base::time::Timestamp;
use consensus::store::{LogStore, MemoryStore};
use consensus::{Proposal, RaftAnswer, RaftLeadership, RaftMembers, RaftNode, RaftNodeError};
use master::context::CommandError;
use master::dns_zone;
use master::replication::batching::{self, COMMIT_TIMEOUT, IN_FLIGHT_MAX};
use state::{Command, Outcome, State};

use super::format::CommandsText;
use super::{
    CommandSource, MasterEvent, MasterProcess, PendingCommand, ProposedEntry, QUEUE_MAX, SimStateMachine,
    SnapshotInProgress,
};
use crate::event_bus::{Envelope, EventBus, SimEvent, StartNumber};
use crate::queue::{Millis, millis};

pub(super) type RaftAnswers = Vec<RaftAnswer<Vec<Outcome>>>;

impl MasterProcess {
    pub(super) fn wake(&mut self, bus: &mut EventBus) {
        let at = bus.now.max(self.busy_until);
        if self.inputs_due_at.is_none_or(|planned| planned > at) {
            self.inputs_due_at = Some(at);
            bus.queue.push(at, self.event(MasterEvent::HandleInputs));
        }
    }

    /// Returns the event that something happens in this process.
    pub(super) fn event(&self, event: MasterEvent) -> SimEvent {
        SimEvent::Master { master: self.id, start: self.start_number, event }
    }

    pub(super) fn name(&self) -> String {
        format!("m{}", self.id)
    }

    /// Suspends the process for this time.
    pub fn pause(&mut self, millis: Millis, bus: &mut EventBus) {
        self.busy_until = self.busy_until.max(bus.now + millis);
        self.inputs_due_at = None;
        self.wake(bus);
    }

    /// Returns the member id.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the start number of this process.
    pub fn start_number(&self) -> StartNumber {
        self.start_number
    }

    /// Returns this master's copy of the replicated state.
    pub fn state(&self) -> State {
        self.observer.state()
    }

    /// Returns the leadership as this master knows it.
    pub fn leadership(&self) -> RaftLeadership {
        self.leadership
    }

    /// Returns the raft node.
    pub fn node(&mut self) -> &mut RaftNode<SimStateMachine, MemoryStore> {
        &mut self.node
    }

    /// Returns the members of the group as this master knows them.
    pub fn members(&self) -> RaftMembers {
        self.node.status().members
    }

    /// Returns whether no command, message or request is pending.
    pub fn is_idle(&self) -> bool {
        self.commands.is_empty()
            && self.held_command.is_none()
            && self.in_flight.is_empty()
            && self.inbox.is_empty()
            && self.raft_requests.is_empty()
    }

    pub(crate) fn time(&mut self, bus: &EventBus) -> Timestamp {
        self.clock.read(bus.instant(), bus.wall(self.offset))
    }

    pub(super) fn run_raft(&mut self, bus: &mut EventBus) -> Result<RaftAnswers, RaftNodeError> {
        for Envelope { message, chunks } in std::mem::take(&mut self.inbox) {
            if chunks.is_empty() {
                self.node.step(message);
                continue;
            }
            let mut sink = self.node.sink_factory()();
            if chunks.iter().try_for_each(|chunk| sink.put(chunk)).is_ok() {
                self.node.step_snapshot(message, sink.finish());
            }
        }
        for (to, report) in std::mem::take(&mut self.reports) {
            self.node.report(to, report);
        }
        let proposals = self.batch_commands(bus);
        let mut answers = if proposals.is_empty() { Vec::new() } else { self.node.propose(proposals) };
        if std::mem::take(&mut self.ticked) {
            self.node.tick();
        }
        answers.extend(self.node.ready(&self.outbox, &mut || true)?);
        if self.node.has_ready() {
            self.wake(bus);
        }
        if let Some(job) = self.node.snapshot_due()? {
            // A snapshot is written in parallel to everything else. It may become current before or after the
            // next entries; the node learns of it later in either case.
            self.snapshot = Some(match bus.stats.snapshots_taken % 2 {
                0 => SnapshotInProgress::Written(job.run(&AtomicBool::new(false))?),
                _ => SnapshotInProgress::Waiting(job),
            });
            bus.stats.snapshots_taken += 1;
            let millis = bus.between(1, 300);
            bus.after(millis, self.event(MasterEvent::SnapshotWritten));
        }
        Ok(answers)
    }

    /// Reports a written snapshot to the node. If the disk has failed, the next write fails as well and handles the failure.
    pub fn snapshot_written(&mut self, bus: &mut EventBus) {
        let written = match self.snapshot.take() {
            None => return,
            Some(SnapshotInProgress::Written(written)) => Ok(written),
            Some(SnapshotInProgress::Waiting(job)) => job.run(&AtomicBool::new(false)),
        };
        if let Ok(written) = written {
            self.node.snapshot_written(written);
        }
        self.wake(bus);
    }

    fn may_propose(&self) -> bool {
        self.in_flight.len() < IN_FLIGHT_MAX && !self.in_flight.values().any(|entry| entry.is_barrier)
    }

    /// Batches queued commands into log entries, and refuses those that no entry can hold, as the proposer does.
    fn batch_commands(&mut self, bus: &mut EventBus) -> Vec<Proposal> {
        if self.commands.is_empty() && self.held_command.is_none() {
            return Vec::new();
        }
        let (mut proposals, mut refused) = (Vec::new(), Vec::new());
        let level = self.state().feature_level();
        while self.may_propose()
            && let Some(first) = self.held_command.take().or_else(|| self.commands.pop_front())
        {
            // The checks compare the states right before and after a repair of the time.
            let sets_time = |pending: &PendingCommand| matches!(pending.command, Command::SetTimeBack { .. });
            let (commands, is_alone) = (&mut self.commands, sets_time(&first));
            let batch = batching::fill_entry(
                first,
                || commands.pop_front_if(|next| !is_alone && !sets_time(next)),
                &mut self.held_command,
                level,
                |pending| &pending.command,
            );
            refused.extend(batch.refused.into_iter().map(|(pending, error)| (pending.asker, Err(error))));
            if batch.accepted.is_empty() {
                continue;
            }
            let entry = batch.encoded.to_log_entry(self.time(bus), bus.rng.u64(..));
            let askers = batch.accepted.into_iter().map(|pending| pending.asker).collect();
            let ticket = self.next_ticket;
            self.next_ticket += 1;
            self.in_flight.insert(
                ticket,
                ProposedEntry { askers, until: bus.now + millis(COMMIT_TIMEOUT), is_barrier: is_alone },
            );
            proposals.push(Proposal { ticket, entries: vec![entry] });
        }
        if !refused.is_empty() {
            bus.after(0, self.event(MasterEvent::CommandOutcomes(refused)));
        }
        proposals
    }

    /// Sets the cluster's time back to the true one.
    pub(crate) fn repair_time(&mut self, bus: &mut EventBus) {
        self.propose(CommandSource::NoReply, Command::SetTimeBack { to: bus.wall(0) }, bus);
    }

    /// Queues a command.
    pub(super) fn propose(&mut self, asker: CommandSource, command: Command, bus: &mut EventBus) {
        self.commands.push_back(PendingCommand { asker, command });
        bus.checks.check_bound(bus.now, "commands waiting for a master", self.commands.len(), QUEUE_MAX);
        self.wake(bus);
    }

    pub(super) fn after_inputs(&mut self, answers: RaftAnswers, delay: Millis, bus: &mut EventBus) {
        self.take_applied(bus);
        for envelope in self.outbox.take() {
            // A snapshot takes a while to stream.
            let streamed = if envelope.chunks.is_empty() { 0 } else { bus.between(5, 500) };
            bus.send_raft(envelope, delay + streamed);
        }
        let settled: Vec<_> = answers.into_iter().flat_map(|answer| self.outcomes(answer)).collect();
        if !settled.is_empty() {
            bus.after(delay, self.event(MasterEvent::CommandOutcomes(settled)));
        }
        if (!self.commands.is_empty() || self.held_command.is_some()) && self.may_propose() {
            self.wake(bus);
        }
    }

    /// Returns the outcome of each command that an answer of the log concerns.
    fn outcomes(
        &mut self,
        answer: RaftAnswer<Vec<Outcome>>,
    ) -> Vec<(CommandSource, Result<Outcome, CommandError>)> {
        if let Some(asker) = self.raft_requests.remove(&answer.ticket) {
            let outcome = answer.outcome.map(|_| Outcome::Done);
            return vec![(asker, outcome.map_err(|error| batching::command_error(&error)))];
        }
        let Some(entry) = self.in_flight.remove(&answer.ticket) else { return Vec::new() };
        match answer.outcome {
            Ok(outcomes) => {
                let outcomes = outcomes.into_iter().flatten();
                entry.askers.into_iter().zip(outcomes.map(Ok)).collect()
            }
            Err(error) => {
                let error = batching::command_error(&error);
                entry.askers.into_iter().map(|asker| (asker, Err(error.clone()))).collect()
            }
        }
    }

    /// Returns a ticket for a request to raft that is not a proposal.
    pub(super) fn new_raft_request(&mut self, asker: CommandSource) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.raft_requests.insert(ticket, asker);
        ticket
    }

    /// Gives up proposals that have timed out.
    pub fn expire_proposals(&mut self, bus: &mut EventBus) {
        let expired: Vec<u64> = self
            .in_flight
            .iter()
            .filter(|(_, entry)| entry.until <= bus.now)
            .map(|(ticket, _)| *ticket)
            .collect();
        let expired = expired.into_iter().filter_map(|ticket| self.in_flight.remove(&ticket));
        let answers: Vec<_> = expired
            .flat_map(|entry| entry.askers)
            .map(|asker| (asker, Err(CommandError::OutcomeUnknown)))
            .collect();
        bus.after(1_000, self.event(MasterEvent::ExpireProposals));
        self.deliver_outcomes(answers, bus);
    }

    /// Passes each outcome to the source of its command.
    pub fn deliver_outcomes(
        &mut self,
        answers: Vec<(CommandSource, Result<Outcome, CommandError>)>,
        bus: &mut EventBus,
    ) {
        for (asker, outcome) in answers {
            match asker {
                CommandSource::Control(term) => self.on_control_outcome(term, outcome.is_ok(), bus),
                CommandSource::Session(conn) => self.on_session_outcome(conn, outcome, bus),
                CommandSource::Client(request) => self.on_client_outcome(*request, outcome, bus),
                CommandSource::Read(request) => self.on_read_confirmed(&request, outcome.is_ok(), bus),
                CommandSource::Membership(term) => self.on_action_done(term, outcome.is_ok(), bus),
                CommandSource::StepDown => self.on_stepped_down(outcome.is_ok(), bus),
                _ if matches!(outcome, Err(_) | Ok(Outcome::Refused(_))) => {}
                CommandSource::Join(request) => self.join(request, bus),
                CommandSource::Leave(id) => self.remove_master(id, bus),
                CommandSource::NoReply => {}
            }
        }
    }

    /// Takes what the state machine has done since the last call, checks it and passes it on.
    fn take_applied(&mut self, bus: &mut EventBus) {
        let (entries, restored, leadership) = {
            let mut changes = self.observer.lock();
            let entries = std::mem::take(&mut changes.entries);
            (entries, std::mem::take(&mut changes.restored), std::mem::take(&mut changes.leadership))
        };
        if restored {
            let state = self.state();
            self.zone = dns_zone::records::build_zone(&self.empty_zone, &state);
            if entries.is_empty() {
                bus.checks.restored(bus.now, self.id, &state, &mut bus.stats);
            }
        }
        let fresh = entries.len();
        for entry in entries {
            if !restored {
                dns_zone::records::update_zone(&mut self.zone, &entry.after, &entry.applied);
                bus.checks.check_zone(bus.now, self.id, &self.zone, &entry.after);
            }
            // The text of a command can be long, and is the same on all masters.
            let is_first = entry.applied.index > bus.checks.last_index();
            let commands = CommandsText(if is_first { &entry.batch.commands } else { &[] });
            bus.trace.record(
                bus.now,
                format_args!("m{}", self.id),
                format_args!("applies {} {commands:?}", entry.applied.index),
            );
            if entry.applied.events.contains(&state::Event::TimeSetBack) {
                self.clock = system::clock::Clock::new(bus.instant(), entry.after.now);
            }
            self.on_applied(&entry, bus);
            bus.checks.applied(bus.now, self.id, entry, &mut bus.stats);
        }
        for change in leadership {
            self.on_leadership(change, bus);
        }
        if fresh > 0 {
            self.run_control_loop(bus);
        }
    }

    /// Checks the bounds of the log and of the number of sessions.
    pub fn check_bounds(&self, bus: &mut EventBus) {
        let log = self.node.store().log_state();
        let kept = log.last_index().saturating_sub(log.snapshot().index);
        bus.checks.check_bound(bus.now, "entries of the log after the snapshot", kept as usize, 4_000);
        bus.checks.check_bound(bus.now, "sessions", self.connections.len(), 64);
    }
}
