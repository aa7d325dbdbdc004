//! The thread that drives a [`RaftNode`], and the only part of the log with a clock. It takes all waiting
//! inputs, passes them to the node as one batch, lets the node persist them with one fsync, and sends the
//! answers. What arrives during the fsync is the next batch.
//!
//! [`LoopStats`] records for how long the thread was busy at a stretch, because other inputs wait meanwhile.
//! Snapshots are written on another thread, and the figures show that they do not delay this one.

pub(crate) mod bootstrap;
pub(crate) mod handle;

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use handle::{DriverInput, ProposalReply};
use tokio::sync::{oneshot, watch};

use crate::node::requests::{Proposal, RaftAnswer};
use crate::node::snapshots::WrittenSnapshot;
use crate::node::status::{LoopStats, ProposeError, RaftStatus};
use crate::node::{RaftNode, RaftNodeError};
use crate::store::{LogStore, StoreError, TimedStore};
use crate::{MAX_BATCH_BYTES, RaftStateMachine, Transport};

/// Maximum number of inputs handled between two calls of `ready`.
const BATCH_INPUTS_MAX: usize = 1024;

/// Delay before a new commit index is sent in a message of its own. The next proposal usually comes sooner
/// and carries it.
const ANNOUNCE_COMMIT_AFTER: Duration = Duration::from_millis(2);

/// Time after which an iteration of the loop stops applying further entries, because other inputs wait for
/// this thread.
const APPLY_TIME_MAX: Duration = Duration::from_millis(10);

/// A tick that is late by so many ticks means that the process was paused; a slow disk hardly causes that.
const STALL_TICKS: u32 = 5;

/// State of the driver's thread.
pub(crate) struct Driver<M: RaftStateMachine, S: LogStore> {
    pub(crate) node: RaftNode<M, TimedStore<S>>,
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) inputs: Receiver<DriverInput<M::Output>>,
    pub(crate) status: watch::Sender<RaftStatus>,
    /// Dropped with the driver. Tasks that wait only for the end use this channel, so that status changes do
    /// not wake them.
    pub(crate) _ended: watch::Sender<()>,
    pub(crate) stopping: Arc<AtomicBool>,
    pub(crate) tick: Duration,
    pub(crate) replies: HashMap<u64, ProposalReply<M::Output>>,
    /// Requests other than proposals that wait for an answer, by ticket.
    pub(crate) requests: HashMap<u64, oneshot::Sender<Result<(), ProposeError>>>,
    pub(crate) next_ticket: u64,
    pub(crate) snapshot_writer: Option<SnapshotWriter>,
    pub(crate) loop_stats: LoopStats,
    pub(crate) on_idle: fn(),
}

/// The thread that writes a snapshot.
pub(crate) type SnapshotWriter = JoinHandle<Result<Option<WrittenSnapshot>, StoreError>>;

/// Decides when the node's clock ticks.
struct TickTimer {
    tick: Duration,
    next: Instant,
    /// Whether the last tick was late and therefore skipped.
    skipped_tick: bool,
}

impl TickTimer {
    fn new(tick: Duration, now: Instant) -> Self {
        Self { tick, next: now + tick, skipped_tick: false }
    }

    /// Whether the clock ticks now. A late tick is skipped once, so that a process that was paused first
    /// handles the messages that arrived meanwhile: its leader is probably alive. Two in a row are never
    /// skipped, because time must go on even when every write to disk is that slow.
    fn ticks(&mut self, now: Instant) -> bool {
        if now < self.next {
            return false;
        }
        let late = now >= self.next + self.tick * STALL_TICKS;
        self.skipped_tick = late && !self.skipped_tick;
        self.next = if self.skipped_tick { now + self.tick } else { (self.next + self.tick).max(now) };
        !self.skipped_tick
    }
}

/// The waiting inputs: proposals are collected here, all others have been passed to the node.
struct InputBatch {
    proposals: Vec<Proposal>,
    bytes: usize,
    inputs: usize,
    open: bool,
}

impl<M: RaftStateMachine, S: LogStore> Driver<M, S> {
    /// Runs until `stopping` is set, until all handles are dropped, or until the log fails.
    pub fn run(mut self) {
        let result = catch_unwind(AssertUnwindSafe(|| self.run_loop()));
        let failure = match result {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(panic) => Some(format!("panic in the thread of the replicated log: {}", panic_text(&*panic))),
        };
        self.shut_down(failure);
    }

    fn run_loop(&mut self) -> Result<(), RaftNodeError> {
        self.process_ready(&mut || false)?;
        self.node.campaign_if_alone()?;
        self.process_ready(&mut || false)?;
        let mut tick_timer = TickTimer::new(self.tick, Instant::now());
        let mut announce_at = None;
        while !self.stopping.load(Ordering::Acquire) {
            let unannounced = self.node.has_unannounced_commit();
            announce_at =
                unannounced.then(|| announce_at.unwrap_or_else(|| Instant::now() + ANNOUNCE_COMMIT_AFTER));
            let more = self.node.has_ready();
            let idle_until = announce_at.map_or(tick_timer.next, |at| at.min(tick_timer.next));
            let batch = self.collect_inputs(if more { Instant::now() } else { idle_until });
            let (began, writing) = (Instant::now(), self.snapshot_writer.is_some());
            if !batch.proposals.is_empty() {
                let answers = self.node.propose(batch.proposals);
                self.send_answers(answers);
            }
            if announce_at.is_some_and(|at| at <= Instant::now()) {
                self.node.announce_commit();
            }
            if tick_timer.ticks(Instant::now()) {
                self.node.tick();
            }
            self.process_ready(&mut || began.elapsed() >= APPLY_TIME_MAX)?;
            self.loop_stats.record_iteration(writing, began.elapsed());
            if batch.inputs == 0 && !more {
                (self.on_idle)();
            }
            if !batch.open {
                break;
            }
        }
        Ok(())
    }

    /// Waits for an input, at most until `end`, then takes the others that are queued.
    fn collect_inputs(&mut self, end: Instant) -> InputBatch {
        let mut batch = InputBatch { proposals: Vec::new(), bytes: 0, inputs: 0, open: true };
        match self.inputs.recv_timeout(end.saturating_duration_since(Instant::now())) {
            Ok(input) => self.handle_input(input, &mut batch),
            Err(RecvTimeoutError::Timeout) => return batch,
            Err(RecvTimeoutError::Disconnected) => batch.open = false,
        }
        while batch.open && batch.inputs < BATCH_INPUTS_MAX && batch.bytes < MAX_BATCH_BYTES {
            match self.inputs.try_recv() {
                Ok(input) => self.handle_input(input, &mut batch),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => batch.open = false,
            }
        }
        batch
    }

    fn handle_input(&mut self, input: DriverInput<M::Output>, batch: &mut InputBatch) {
        batch.inputs += 1;
        match input {
            DriverInput::Propose { entries, reply, permit } => {
                drop(permit);
                let ticket = self.new_ticket();
                batch.bytes += entries.iter().map(Vec::len).sum::<usize>();
                self.replies.insert(ticket, reply);
                batch.proposals.push(Proposal { ticket, entries });
            }
            DriverInput::Step(message) => self.node.step(*message),
            DriverInput::Report(to, report) => self.node.report(to, report),
            DriverInput::Snapshot(message, staged) => self.node.step_snapshot(*message, staged),
            DriverInput::ReadIndex(reply) => {
                let ticket = self.add_request(reply);
                self.node.read_index(ticket);
            }
            DriverInput::ChangeMembers(change, reply) => {
                let ticket = self.add_request(reply);
                self.node.change_members(ticket, change);
            }
            DriverInput::TransferLeadership(to, reply) => {
                let ticket = self.add_request(reply);
                self.node.transfer_leadership(ticket, to);
            }
            DriverInput::Wake => {}
        }
    }

    fn new_ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }

    fn add_request(&mut self, reply: oneshot::Sender<Result<(), ProposeError>>) -> u64 {
        let ticket = self.new_ticket();
        self.requests.insert(ticket, reply);
        ticket
    }

    /// Lets the node persist, send and apply until nothing is left or `enough` yields true. Then publishes
    /// the status, sends the answers, and begins a snapshot if one is due.
    fn process_ready(&mut self, enough: &mut dyn FnMut() -> bool) -> Result<(), RaftNodeError> {
        let answers = self.node.ready(&*self.transport, enough)?;
        // The status comes first, so that it already includes what an answer reports.
        self.publish_status();
        self.send_answers(answers);
        self.poll_snapshot()
    }

    fn publish_status(&self) {
        let store = self.node.store();
        let status = RaftStatus {
            commit_stats: store.commit_stats(),
            commit_time: store.commit_time(),
            loop_stats: self.loop_stats,
            ..self.node.status()
        };
        self.status.send_if_modified(|published| {
            let changed = *published != status;
            *published = status;
            changed
        });
    }

    /// Takes the result of a snapshot thread that has ended, and starts the next thread if a snapshot is due. At most one such
    /// thread runs.
    fn poll_snapshot(&mut self) -> Result<(), RaftNodeError> {
        if let Some(writer) = self.snapshot_writer.take_if(|writer| writer.is_finished()) {
            let (written, began) = (join_writer(writer)?, Instant::now());
            self.node.snapshot_written(written);
            self.loop_stats.record_snapshot_step(began.elapsed());
        }
        let began = Instant::now();
        if let Some(job) = self.node.snapshot_due()? {
            self.loop_stats.record_snapshot_step(began.elapsed());
            self.loop_stats.snapshots += 1;
            let stopping = Arc::clone(&self.stopping);
            let writer = thread::Builder::new().name("log-snapshot".into());
            self.snapshot_writer =
                Some(writer.spawn(move || job.run(&stopping)).map_err(RaftNodeError::Thread)?);
        }
        Ok(())
    }

    fn send_answers(&mut self, answers: Vec<RaftAnswer<M::Output>>) {
        for RaftAnswer { ticket, outcome } in answers {
            if let Some(reply) = self.replies.remove(&ticket) {
                // The receiver may have been dropped.
                let _ = reply.send(outcome);
            } else if let Some(reply) = self.requests.remove(&ticket) {
                let _ = reply.send(outcome.map(|_| ()));
            }
        }
    }

    /// Answers all pending requests, closes the store and publishes the reason of a failure.
    fn shut_down(mut self, mut failure: Option<String>) {
        self.stopping.store(true, Ordering::Release);
        for (_, reply) in self.replies.drain() {
            let _ = reply.send(Err(ProposeError::OutcomeUnknown));
        }
        for (_, reply) in self.requests.drain() {
            let _ = reply.send(Err(ProposeError::OutcomeUnknown));
        }
        while let Ok(input) = self.inputs.try_recv() {
            match input {
                DriverInput::Propose { reply, .. } => drop(reply.send(Err(ProposeError::Stopped))),
                DriverInput::ReadIndex(reply)
                | DriverInput::ChangeMembers(_, reply)
                | DriverInput::TransferLeadership(_, reply) => {
                    let _ = reply.send(Err(ProposeError::Stopped));
                }
                DriverInput::Step(_)
                | DriverInput::Snapshot(..)
                | DriverInput::Report(..)
                | DriverInput::Wake => {}
            }
        }
        drop(self.inputs);
        if let Some(Err(error)) = self.snapshot_writer.map(join_writer) {
            failure.get_or_insert_with(|| error.to_string());
        }
        let (node, orderly) = (self.node, failure.is_none());
        match catch_unwind(AssertUnwindSafe(|| node.close(orderly))) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => failure = failure.or_else(|| Some(error.to_string())),
            Err(panic) => failure = failure.or_else(|| Some(panic_text(&*panic).to_owned())),
        }
        if let Some(reason) = &failure {
            tracing::error!(%reason, "the replicated log has stopped");
        }
        self.status.send_modify(|status| {
            (status.leading, status.failure) = (false, failure.map(Arc::from));
        });
    }
}

fn join_writer(writer: SnapshotWriter) -> Result<Option<WrittenSnapshot>, RaftNodeError> {
    match writer.join() {
        Ok(written) => Ok(written?),
        Err(panic) => Err(RaftNodeError::Snapshot(panic_text(&*panic).to_owned())),
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let string = panic.downcast_ref::<String>().map(String::as_str);
    string.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("panic")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tick_is_skipped_after_a_pause_and_never_two_in_a_row() {
        let (tick, begin) = (Duration::from_millis(40), Instant::now());
        let mut tick_timer = TickTimer::new(tick, begin);
        // Milliseconds, and whether the clock ticks: in time, a little late, after a pause, then always late.
        for (at, ticks) in [
            (39, false),
            (40, true),
            (130, true),
            (130, true),
            (170, true),
            (900, false),
            (939, false),
            (940, true),
            (1_300, false),
            (1_700, true),
            (2_100, false),
            (2_500, true),
        ] {
            assert_eq!(tick_timer.ticks(begin + Duration::from_millis(at)), ticks, "{at} ms");
        }
    }
}

#[cfg(test)]
mod turns_tests {
    use super::*;

    #[test]
    fn the_longest_iteration_of_each_kind_is_recorded() {
        let (mut loop_stats, millis) = (LoopStats::default(), Duration::from_millis);
        for (writing, took) in [(false, 3), (true, 9), (false, 7), (true, 2)] {
            loop_stats.record_iteration(writing, millis(took));
        }
        loop_stats.record_snapshot_step(millis(4));
        loop_stats.record_snapshot_step(millis(1));
        let expected = LoopStats {
            snapshots: 0,
            longest_snapshot_step: millis(4),
            longest_during_snapshot: millis(9),
            longest: millis(7),
        };
        assert_eq!(loop_stats, expected);
    }
}
