//! Tests of whole members and groups, and the state machine that they use, which records how it was called.

mod damaged_logs;
mod driver;
mod group;
mod invalid_messages;
mod membership;
mod random_faults;
mod recovery;
mod replication;
mod single_voter;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::{ChunkReader, RaftLeadership, RaftStateMachine, SnapshotSource};

/// The calls that the state machine has received.
#[derive(Clone, Debug, Default)]
pub(crate) struct MachineCalls {
    pub entries: Vec<(u64, Vec<u8>)>,
    pub restored: Vec<u64>,
    /// Changes of the leadership, each with the number of entries applied by then.
    pub leadership: Vec<(RaftLeadership, usize)>,
}

/// A state machine that records its calls. Its clones share the record.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordingMachine(Arc<Mutex<MachineCalls>>);

impl RecordingMachine {
    pub(crate) fn calls(&self) -> MutexGuard<'_, MachineCalls> {
        self.0.lock()
    }

    pub(crate) fn texts(&self) -> Vec<String> {
        self.calls().entries.iter().map(|(_, entry)| String::from_utf8(entry.clone()).unwrap()).collect()
    }
}

impl RaftStateMachine for RecordingMachine {
    type Output = (u64, usize);

    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Self::Output, String> {
        self.check_entry(index, entry)?;
        assert_ne!(entry, b"panic", "asked to");
        let mut calls = self.calls();
        assert!(calls.entries.last().is_none_or(|(last, _)| *last < index), "applied twice");
        calls.entries.push((index, entry.to_vec()));
        Ok((index, calls.entries.len()))
    }

    fn check_entry(&mut self, _index: u64, entry: &[u8]) -> Result<(), String> {
        if entry == b"unreadable" { Err("written by another version".to_owned()) } else { Ok(()) }
    }

    fn after_apply(&mut self) {}

    fn freeze(&self) -> Box<dyn SnapshotSource> {
        Box::new(RecordedEntries(self.calls().entries.clone()))
    }

    fn check_snapshot(chunks: ChunkReader<'_>) -> Result<(), String> {
        RecordedEntries::read(chunks).map(drop)
    }

    fn restore(&mut self, index: u64, chunks: ChunkReader<'_>) -> Result<(), String> {
        let mut calls = self.calls();
        calls.entries = RecordedEntries::read(chunks)?.0;
        calls.restored.push(index);
        Ok(())
    }

    fn leadership_changed(&mut self, leadership: RaftLeadership) {
        let mut calls = self.calls();
        let applied = calls.entries.len();
        calls.leadership.push((leadership, applied));
    }
}

struct RecordedEntries(Vec<(u64, Vec<u8>)>);

impl RecordedEntries {
    fn read(chunks: ChunkReader<'_>) -> Result<Self, String> {
        let chunks: Result<Vec<Vec<_>>, _> = chunks.map(|chunk| postcard::from_bytes(&chunk)).collect();
        chunks.map(|chunks| Self(chunks.concat())).map_err(|error| error.to_string())
    }
}

impl SnapshotSource for RecordedEntries {
    fn chunks(self: Box<Self>) -> Box<dyn Iterator<Item = Vec<u8>>> {
        let encode = |part: &[(u64, Vec<u8>)]| postcard::to_stdvec(part).unwrap();
        Box::new(self.0.chunks(7).map(encode).collect::<Vec<_>>().into_iter())
    }
}
