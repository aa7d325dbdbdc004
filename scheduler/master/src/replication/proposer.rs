//! Groups waiting commands into log entries and proposes them. Each entry gets the time and a random seed,
//! since `apply` has neither.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use consensus::{ProposeError, RaftHandle};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use state::{Command, Outcome, State};
use system::clock;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::context::{CommandError, MasterContext, PendingCommand};
use crate::replication::batching::{self, BATCH_COMMANDS_MAX, COMMIT_TIMEOUT, CommandBatch, IN_FLIGHT_MAX};
use crate::replication::state_machine::StateMachine;

/// Maximum number of yields to the runtime while commands for one entry are gathered.
const GATHER_YIELDS_MAX: usize = 16;
/// Maximum time to wait for the in-flight entry before sending the next one (group commit). An entry that
/// takes longer is delayed by the network or a disk, and then entries are sent without waiting.
const GROUP_COMMIT_WAIT: Duration = Duration::from_millis(5);
/// Entries in flight while commits are quick: one is written while the next one is gathered from the clients whose commands were
/// in the entry before.
const QUICK_IN_FLIGHT_MAX: usize = 2;

type OutcomeSender = oneshot::Sender<Result<Outcome, CommandError>>;

/// Commands that are in no entry yet, and the entries in flight, each of which yields its number of commands
/// when it ends. A command that did not fit the last entry comes first in the next one.
struct ProposalQueue<F> {
    commands: mpsc::Receiver<PendingCommand>,
    waiting: VecDeque<PendingCommand>,
    in_flight: FuturesUnordered<F>,
    /// Number of commands in `in_flight`.
    commands_in_flight: usize,
}

/// Proposes commands until the channel or `shutdown` closes. While commits are quick, the next entry is
/// gathered until it holds as many commands as the one in flight: each entry costs every master a write, two
/// messages and an fsync, so fewer and fuller entries are cheaper.
pub async fn run(
    commands: mpsc::Receiver<PendingCommand>,
    cluster: Arc<MasterContext>,
    log: RaftHandle<StateMachine>,
    shutdown: CancellationToken,
) {
    let mut queue = ProposalQueue {
        commands,
        waiting: VecDeque::new(),
        in_flight: FuturesUnordered::new(),
        commands_in_flight: 0,
    };
    let proposing = async {
        while let Some(first) = queue.next_command().await {
            queue.wait_for_slot().await;
            gather_commands(&queue.commands).await;
            if cluster.current_leadership().leading {
                cluster.clocks.checked().await;
            }
            let batch = queue.fill(first, &cluster.state());
            if !batch.accepted.is_empty() {
                queue.commands_in_flight += batch.accepted.len();
                let sets_time = |pending: &PendingCommand| {
                    matches!(pending.command.change(), Command::SetTimeBack { .. })
                };
                let is_barrier = batch.accepted.iter().any(sets_time);
                queue.in_flight.push(propose(&log, batch));
                // An entry with the time from before would undo the change.
                while is_barrier && let Some(count) = queue.in_flight.next().await {
                    queue.commands_in_flight -= count;
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = shutdown.cancelled() => {}
        () = proposing => {}
    }
}

impl<F: Future<Output = usize>> ProposalQueue<F> {
    /// Returns the next command; `None` when no more will come.
    async fn next_command(&mut self) -> Option<PendingCommand> {
        loop {
            if let Some(first) = self.waiting.pop_front() {
                return Some(first);
            }
            tokio::select! {
                pending = self.commands.recv() => return pending,
                Some(count) = self.in_flight.next(), if !self.in_flight.is_empty() => self.commands_in_flight -= count,
            }
        }
    }

    /// Waits until the next entry may be sent.
    async fn wait_for_slot(&mut self) {
        let mut timer = pin!(sleep(GROUP_COMMIT_WAIT));
        while !self.has_slot() {
            tokio::select! {
                biased;
                Some(count) = self.in_flight.next() => {
                    self.commands_in_flight -= count;
                    timer.as_mut().reset(Instant::now() + GROUP_COMMIT_WAIT);
                }
                Some(pending) = self.commands.recv(), if self.waiting.len() < BATCH_COMMANDS_MAX => {
                    self.waiting.push_back(pending);
                }
                () = &mut timer => {
                    if self.in_flight.len() < IN_FLIGHT_MAX {
                        return;
                    }
                    timer.as_mut().reset(Instant::now() + GROUP_COMMIT_WAIT);
                }
            }
        }
    }

    /// Whether no entry is in flight, or only one that holds no more commands than the next one would.
    fn has_slot(&self) -> bool {
        // The first command of the next entry has already left the queue.
        let as_many = 1 + self.waiting.len() >= self.commands_in_flight.min(BATCH_COMMANDS_MAX);
        self.in_flight.is_empty() || as_many && self.in_flight.len() < QUICK_IN_FLIGHT_MAX
    }

    /// Fills an entry, and refuses at once the commands that no entry can hold.
    fn fill(&mut self, mut first: PendingCommand, state: &State) -> CommandBatch<PendingCommand> {
        for command in state.raise_old_masters() {
            let unawaited = PendingCommand { command, outcome_sender: oneshot::channel().0 };
            self.waiting.push_front(std::mem::replace(&mut first, unawaited));
        }
        let level = state.feature_level().written();
        let more = || self.waiting.pop_front().or_else(|| self.commands.try_recv().ok());
        let mut held = None;
        let mut batch = batching::fill_entry(first, more, &mut held, level, |pending| &pending.command);
        if let Some(held) = held {
            self.waiting.push_front(held);
        }
        for (pending, error) in batch.refused.drain(..) {
            let _ = pending.outcome_sender.send(Err(error));
        }
        batch
    }
}

/// Lets ready tasks of the runtime run first, for as long as that brings more commands. There is no timer, so
/// a single client does not wait.
async fn gather_commands(commands: &mpsc::Receiver<PendingCommand>) {
    for _ in 0..GATHER_YIELDS_MAX {
        let waiting = commands.len();
        tokio::task::yield_now().await;
        if commands.len() == waiting || commands.len() >= BATCH_COMMANDS_MAX {
            return;
        }
    }
}

/// Proposes a batch and answers every sender; returns the number of commands.
async fn propose(log: &RaftHandle<StateMachine>, batch: CommandBatch<PendingCommand>) -> usize {
    let entry = batch.encoded.to_log_entry(clock::now(), fastrand::u64(..));
    let senders: Vec<_> = batch.accepted.into_iter().map(|pending| pending.outcome_sender).collect();
    let count = senders.len();
    let outcomes = timeout(COMMIT_TIMEOUT, log.propose(entry)).await;
    match outcomes {
        Ok(Ok(outcomes)) => {
            for (sender, outcome) in senders.into_iter().zip(outcomes) {
                let _ = sender.send(Ok(outcome));
            }
        }
        Ok(Err(error)) => refuse(senders, &command_error(&error)),
        Err(_) => refuse(senders, &CommandError::OutcomeUnknown),
    }
    count
}

fn command_error(error: &ProposeError) -> CommandError {
    let command_error = batching::command_error(error);
    if command_error == CommandError::OutcomeUnknown {
        warn!(%error, "outcome of a command batch unknown");
    }
    command_error
}

fn refuse(senders: Vec<OutcomeSender>, error: &CommandError) {
    for sender in senders {
        let _ = sender.send(Err(error.clone()));
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use base::ids::AgentId;
    use futures_util::future::Either;

    use super::*;

    /// Number of commands in each entry.
    const HELD: usize = 10;

    /// Returns a queue with entries in flight, some of which never end, and waiting commands.
    fn queue(entries: usize, stuck: usize, waiting: usize) -> ProposalQueue<impl Future<Output = usize>> {
        let (sender, commands) = mpsc::channel(BATCH_COMMANDS_MAX);
        for _ in 0..waiting {
            let (outcome_sender, _) = oneshot::channel();
            let command = Command::ForgetAgent { id: AgentId::new("a") };
            sender.try_send(PendingCommand { command, outcome_sender }).unwrap();
        }
        let slow = |number| if number < stuck { Either::Right(pending()) } else { Either::Left(ready(HELD)) };
        let entries: FuturesUnordered<_> = (0..entries).map(slow).collect();
        let under_way = entries.len() * HELD;
        ProposalQueue {
            commands,
            waiting: VecDeque::new(),
            in_flight: entries,
            commands_in_flight: under_way,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_entry_waits_briefly_for_entries_in_flight() {
        // Entries in flight, how many of them are slow, how many commands wait beside the first of the next
        // entry; how long that entry waits, and how many entries are left.
        for (entries, stuck, waiting, millis, left) in [
            (0, 0, 0, 0, 0),
            (1, 0, 0, 0, 0),
            (3, 0, 0, 0, 0),
            (1, 1, 0, 5, 1),
            (1, 1, HELD - 2, 5, 1),
            // The next entry is as full as the one in flight.
            (1, 1, HELD - 1, 0, 1),
            (2, 2, 5 * HELD, 5, 2),
            (5, 2, 0, 5, 2),
            (15, 15, 0, 5, 15),
        ] {
            let mut queue = queue(entries, stuck, waiting);
            let begin = Instant::now();
            queue.wait_for_slot().await;
            let seen = (begin.elapsed().as_millis(), queue.in_flight.len(), queue.commands_in_flight);
            assert_eq!(seen, (millis, left, left * HELD), "{entries}, {stuck} slow, {waiting} waiting");
        }
        let mut full = queue(IN_FLIGHT_MAX, IN_FLIGHT_MAX, 0);
        assert!(timeout(GROUP_COMMIT_WAIT * 100, full.wait_for_slot()).await.is_err(), "the queue is full");
    }
}
