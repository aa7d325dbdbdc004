//! The real state as raft's state machine, with an observer through which the simulation sees every applied
//! entry.

use std::sync::Arc;

use consensus::{ChunkReader, RaftLeadership, RaftStateMachine, SnapshotChunks, SnapshotSource, Transport};
use parking_lot::{Mutex, MutexGuard};
use raft::eraftpb::Message;
use state::{AppliedEntry, CommandEntry, DecodedEntries, FeatureLevel, Outcome, State};

use crate::event_bus::Envelope;

/// An applied log entry.
#[derive(Clone, Debug)]
pub struct ObservedEntry {
    /// The encoded entry.
    pub bytes: Vec<u8>,
    /// The decoded entry.
    pub batch: CommandEntry,
    /// The outcome of each command.
    pub outcomes: Vec<Outcome>,
    /// The events that the entry caused.
    pub applied: AppliedEntry,
    /// The state after the entry.
    pub after: State,
}

/// What a state machine has done since the last look.
#[derive(Debug, Default)]
pub struct ObservedChanges {
    /// The current state.
    pub state: State,
    /// Applied entries, in order.
    pub entries: Vec<ObservedEntry>,
    /// Whether the state was replaced by a snapshot.
    pub restored: bool,
    /// Changes of leadership.
    pub leadership: Vec<RaftLeadership>,
    /// The feature level of the master's version.
    pub feature_level: Option<FeatureLevel>,
    /// Entries that were checked when they arrived.
    decoded: DecodedEntries,
}

impl ObservedChanges {
    /// Refuses an entry or snapshot of a higher feature level than the master's version reads.
    fn check_format(&self, format: u8) -> Result<(), String> {
        match self.feature_level {
            Some(reads) if format > reads.number() => {
                Err(format!("format {format} is newer than {reads}, the newest that this version reads"))
            }
            _ => Ok(()),
        }
    }
}

/// Shared access to what a state machine has done.
#[derive(Clone, Debug, Default)]
pub struct StateObserver(Arc<Mutex<ObservedChanges>>);

impl StateObserver {
    /// Locks the record of changes.
    pub fn lock(&self) -> MutexGuard<'_, ObservedChanges> {
        self.0.lock()
    }

    /// Returns the current state. The clone is cheap.
    pub fn state(&self) -> State {
        self.lock().state.clone()
    }
}

/// The state machine of a simulated master.
#[derive(Debug, Default)]
pub struct SimStateMachine(pub StateObserver);

impl SimStateMachine {
    /// Returns a state machine with this state.
    pub fn new(state: State) -> Self {
        let machine = Self::default();
        machine.0.lock().state = state;
        machine
    }
}

impl RaftStateMachine for SimStateMachine {
    type Output = Vec<Outcome>;

    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Vec<Outcome>, String> {
        let mut changes = self.0.lock();
        let batch = changes.decoded.take(index, entry).map_err(|error| error.to_string())?;
        changes.check_format(entry[0])?;
        let (outcomes, applied) = changes.state.apply(index, batch.clone());
        let (bytes, after) = (entry.to_vec(), changes.state.clone());
        changes.entries.push(ObservedEntry { bytes, batch, outcomes: outcomes.clone(), applied, after });
        Ok(outcomes)
    }

    fn check_entry(&mut self, index: u64, entry: &[u8]) -> Result<(), String> {
        self.0.lock().decoded.check(index, entry).map_err(|error| error.to_string())
    }

    fn after_apply(&mut self) {}

    fn freeze(&self) -> Box<dyn SnapshotSource> {
        Box::new(StateSnapshot(self.0.state()))
    }

    fn restore(&mut self, _index: u64, chunks: ChunkReader<'_>) -> Result<(), String> {
        let mut changes = self.0.lock();
        let mut chunks = chunks.peekable();
        // The format follows a prefix of four bytes that marks a snapshot.
        chunks.peek().map_or(Ok(()), |chunk| changes.check_format(chunk[4]))?;
        changes.state = State::restore(chunks).map_err(|error| error.to_string())?;
        changes.restored = true;
        Ok(())
    }

    fn leadership_changed(&mut self, leadership: RaftLeadership) {
        self.0.lock().leadership.push(leadership);
    }
}

struct StateSnapshot(State);

impl SnapshotSource for StateSnapshot {
    fn chunks(self: Box<Self>) -> Box<dyn Iterator<Item = Vec<u8>>> {
        Box::new(self.0.snapshot())
    }
}

/// Messages that a raft node has to send.
#[derive(Clone, Default)]
pub struct MessageQueue(pub Arc<Mutex<Vec<Envelope>>>);

impl MessageQueue {
    /// Takes all queued messages.
    pub fn take(&self) -> Vec<Envelope> {
        std::mem::take(&mut *self.open())
    }

    fn open(&self) -> MutexGuard<'_, Vec<Envelope>> {
        self.0.lock()
    }
}

impl Transport for MessageQueue {
    fn send(&self, _to: u64, message: Message) {
        self.open().push(Envelope { message, chunks: Vec::new() });
    }

    fn send_snapshot(&self, _to: u64, message: Message, chunks: SnapshotChunks) {
        // Read errors of disks are not simulated.
        let chunks = chunks.filter_map(Result::ok).collect();
        self.open().push(Envelope { message, chunks });
    }
}
