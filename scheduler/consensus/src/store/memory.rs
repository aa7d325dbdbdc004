//! A log store in memory, for tests and simulated clusters. It crashes on request, in the ways that the log
//! on disk can: a commit is lost, a commit is found although it was never acknowledged, or only the first
//! part is found of a commit with a snapshot from the leader. `crash_tests` compares both stores. To prove
//! that a test would notice, the disk can also lose what it has acknowledged as synced. Its last commits can be
//! damaged, which the store notices as the one on disk does.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState, SnapshotMetadata};

use super::log_state::LogState;
use super::snapshot_sink::StagedFiles;
use super::{
    CompactedLog, Compaction, InitialSnapshot, InstallableSnapshot, LogStore, Promises, SinkFactory,
    SnapshotChunks, SnapshotSink, StagedSnapshot, StoreError, WriteBatch,
};

/// Number of commits that can be damaged: those in the last sector of a log.
const DAMAGED_COMMITS_MAX: usize = 8;

/// What goes wrong with the next commit. After it the store fails until it is opened again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The commit fails, and nothing of it is kept.
    Fail,
    /// The commit fails, but is found complete after the crash.
    FailAfterSync,
    /// The next commit that has two parts on disk (see [`super::DiskStore`]) fails, and its first part is
    /// found after the crash. Commits with one part succeed meanwhile.
    FailHalfway,
}

/// A disk in memory. It outlives the stores that use it.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk(Arc<Mutex<MemoryDiskState>>);

#[derive(Debug, Default)]
struct MemoryDiskState {
    now: MemoryDiskImage,
    /// The image that a crash restores while syncs are lost; `None` if every commit is synced.
    synced: Option<MemoryDiskImage>,
    fault: Option<DiskFault>,
    broken: bool,
    commits: u64,
    last_file_number: u64,
}

#[derive(Clone, Debug, Default)]
struct MemoryDiskImage {
    log_state: LogState,
    log: BTreeMap<u64, Entry>,
    chunks: BTreeMap<(u64, u32), Vec<u8>>,
    promises: Promises,
    is_in_doubt: bool,
    /// The last commits, the latest last.
    recent: VecDeque<UndoRecord>,
}

/// What a commit has replaced.
#[derive(Clone, Debug)]
struct UndoRecord {
    hard_state: HardState,
    /// The index from which it has changed the log, and the entries that were there.
    from: u64,
    replaced: BTreeMap<u64, Entry>,
}

impl MemoryDisk {
    /// Creates a disk with a log that begins with `first`.
    pub fn create(first: InitialSnapshot<'_>) -> Result<Self, StoreError> {
        let state = HardState { term: first.meta.term, commit: first.meta.index, ..HardState::default() };
        let disk = Self::default();
        let mut store = disk.open();
        let mut sink = store.sink_factory()();
        for chunk in first.chunks {
            sink.put(&chunk.map_err(StoreError::Source)?)?;
        }
        let (file_number, chunk_count) = sink.finish().keep();
        let received = Some(InstallableSnapshot { meta: first.meta, file_number, chunk_count });
        store.commit(WriteBatch { install: received, hard_state: Some(state), ..WriteBatch::default() })?;
        Ok(disk)
    }

    /// Opens a store on this disk, as after a start of the process.
    pub fn open(&self) -> MemoryStore {
        let mut disk = self.lock();
        disk.broken = false;
        disk.now.remove_unused();
        disk.now.promises = disk.now.promises.corrected_by(&disk.now.log_state);
        let doubt = disk.now.doubt();
        MemoryStore { log_state: disk.now.log_state.clone(), doubt, disk: self.clone() }
    }

    /// Makes the next commit fail in this way.
    pub fn inject(&self, fault: DiskFault) {
        self.lock().fault = Some(fault);
    }

    /// While this is set, commits are acknowledged but lost by the next crash.
    pub fn lose_syncs(&self, lying: bool) {
        let mut disk = self.lock();
        disk.synced = lying.then(|| disk.now.clone());
    }

    /// Crashes the process or the machine: what was not synced is lost, open stores fail, and a fault that
    /// has not taken effect is cleared.
    pub fn crash(&self) {
        let mut disk = self.lock();
        if let Some(image) = disk.synced.clone() {
            disk.now = image;
        }
        disk.fault = None;
        disk.broken = true;
    }

    /// Returns a copy of the disk, to which a machine can be set back later.
    pub fn image(&self) -> Self {
        let disk = self.lock();
        let (now, last_file_number) = (disk.now.clone(), disk.last_file_number);
        Self(Arc::new(Mutex::new(MemoryDiskState { now, last_file_number, ..MemoryDiskState::default() })))
    }

    /// Removes the chunks of the current snapshot from this one on, so that reading it fails. Without the first one, its file is
    /// missing.
    #[cfg(test)]
    pub(crate) fn damage_snapshot(&self, from_chunk: u32) {
        let mut disk = self.lock();
        let (current, _) = disk.now.log_state.snapshot_file();
        disk.now.chunks.retain(|(file_number, chunk), _| *file_number != current || *chunk < from_chunk);
    }

    /// Leaves the beginning of a commit after the last whole one, as a power cut may. No store may be open.
    pub fn tear(&self) {
        self.lock().now.is_in_doubt = true;
    }

    /// Damages up to `count` of the last commits, which are then lost. Those that a snapshot needs are spared, since a store on disk
    /// would refuse to open. No store may be open.
    pub fn damage_last_commits(&self, count: usize) {
        let image = &mut self.lock().now;
        let snapshot = image.log_state.snapshot().index;
        for _ in 0..count {
            let Some(undo) = image.recent.pop_back_if(|undo| undo.hard_state.commit >= snapshot) else {
                return;
            };
            image.log.split_off(&undo.from);
            image.log_state.truncate(undo.from);
            undo.replaced.values().for_each(|entry| image.log_state.push(entry));
            image.log.extend(undo.replaced);
            image.log_state.set_hard_state(&undo.hard_state);
            image.is_in_doubt = true;
        }
    }

    /// Whether the log may have lost its last commits ([`LogStore::doubt`]).
    pub fn is_in_doubt(&self) -> bool {
        self.lock().now.is_in_doubt
    }

    /// Clears a fault that has not taken effect.
    pub fn clear_fault(&self) {
        self.lock().fault = None;
    }

    /// Number of commits so far. Compactions do not count, because the log's thread does not do them.
    pub fn commits(&self) -> u64 {
        self.lock().commits
    }

    fn lock(&self) -> MutexGuard<'_, MemoryDiskState> {
        self.0.lock()
    }
}

impl MemoryDiskImage {
    fn doubt(&self) -> Option<Promises> {
        self.is_in_doubt.then_some(self.promises)
    }

    fn apply(&mut self, write: &WriteBatch) {
        if write.install.is_some() {
            self.log.clear();
            let (old, _) = self.log_state.snapshot_file();
            self.remove_snapshot_file(old);
        }
        let from = write.entries.first().map_or(u64::MAX, |first| first.index);
        let replaced = self.log.split_off(&from);
        if write.install.is_some() {
            self.recent.clear();
        } else if !write.entries.is_empty() || write.hard_state.is_some() {
            if self.recent.len() == DAMAGED_COMMITS_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back(UndoRecord {
                hard_state: self.log_state.hard_state().clone(),
                from,
                replaced,
            });
        }
        self.log.extend(write.entries.iter().map(|entry| (entry.index, entry.clone())));
        self.log_state.apply(write);
        self.promises = self.promises.after(write, self.log_state.hard_state());
        self.is_in_doubt &= !write.ends_doubt;
    }

    /// Makes a snapshot of the member's own state the current one, unless there is one that is as new. What
    /// is not needed any more stays until the store has taken note.
    fn apply_compaction(&mut self, compacted: &CompactedLog) -> bool {
        let newer = compacted.meta.index > self.log_state.snapshot().index;
        if newer {
            self.log_state.apply_compaction(compacted);
        }
        newer
    }

    fn remove_snapshot_file(&mut self, number: u64) {
        self.chunks.retain(|(file_number, _), _| *file_number != number);
    }

    /// Removes everything that the log does not refer to.
    fn remove_unused(&mut self) {
        let (current, _) = self.log_state.snapshot_file();
        self.chunks.retain(|(file_number, _), _| *file_number == current);
        self.log = self.log.split_off(&self.log_state.first_index());
    }
}

/// A log store on a [`MemoryDisk`].
#[derive(Debug)]
pub struct MemoryStore {
    disk: MemoryDisk,
    log_state: LogState,
    doubt: Option<Promises>,
}

impl LogStore for MemoryStore {
    fn log_state(&self) -> &LogState {
        &self.log_state
    }

    fn doubt(&self) -> Option<Promises> {
        self.doubt
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        let disk = self.disk.lock();
        let mut bytes = 0;
        let fits = |(at, entry): &(usize, &Entry)| {
            bytes += u64::from(entry.compute_size());
            *at == 0 || bytes <= max_bytes
        };
        let found = disk.now.log.range(low..high).map(|(_, entry)| entry).enumerate().take_while(fits);
        Ok(found.map(|(_, entry)| entry.clone()).collect())
    }

    fn snapshot_chunks(&self) -> Result<SnapshotChunks, StoreError> {
        let (file_number, chunk_count) = self.log_state.snapshot_file();
        self.disk.read(file_number, chunk_count)
    }

    fn sink_factory(&self) -> SinkFactory {
        let disk = self.disk.clone();
        Arc::new(move || {
            let mut state = disk.lock();
            state.last_file_number += 1;
            let snapshot = StagedSnapshot::new(state.last_file_number, disk.clone());
            Box::new(MemorySink { disk: disk.clone(), snapshot })
        })
    }

    fn prepare_compaction(&self, meta: SnapshotMetadata, compact: u64) -> Result<Compaction, StoreError> {
        self.disk.lock().usable()?;
        self.log_state
            .check_compaction(&meta, compact)
            .map_err(|what| StoreError::Misuse { path: path(), what })?;
        let (disk, base) = (self.disk.clone(), self.log_state.base_after(compact));
        Ok(Box::new(move |staged: StagedSnapshot| {
            let (file_number, chunk_count) = staged.file_and_count();
            let compacted = CompactedLog { meta, file_number, chunk_count, base, first_segment: 0 };
            let done = disk.lock().commit_compaction(&compacted);
            if !matches!(done, Ok(false)) {
                staged.keep();
            }
            Ok(done?.then_some(compacted))
        }))
    }

    fn finish_compaction(&mut self, compacted: CompactedLog) {
        let (current, _) = self.log_state.snapshot_file();
        let mut disk = self.disk.lock();
        if compacted.meta.index <= self.log_state.snapshot().index {
            return disk.now.remove_snapshot_file(compacted.file_number);
        }
        self.log_state.apply_compaction(&compacted);
        disk.now.remove_snapshot_file(current);
        disk.now.log = disk.now.log.split_off(&self.log_state.first_index());
    }

    fn commit(&mut self, write: WriteBatch) -> Result<(), StoreError> {
        self.log_state.check(&write).map_err(|what| StoreError::Misuse { path: path(), what })?;
        let mut disk = self.disk.lock();
        disk.usable()?;
        let first = first_part(&self.log_state, &write);
        let fault = disk.fault.take_if(|fault| *fault != DiskFault::FailHalfway || first.is_some());
        let found = match fault {
            Some(DiskFault::Fail) => None,
            Some(DiskFault::FailHalfway) => first.as_ref(),
            Some(DiskFault::FailAfterSync) | None => Some(&write),
        };
        if let Some(found) = found {
            disk.now.apply(found);
            disk.commits += 1;
        }
        disk.broken = fault.is_some();
        disk.usable()?;
        self.doubt = disk.now.doubt();
        drop(disk);
        self.log_state.apply(&write);
        Ok(())
    }
}

/// Returns the part of a write that a crash between its two parts leaves, or `None` if the write has one
/// part.
fn first_part(log_state: &LogState, write: &WriteBatch) -> Option<WriteBatch> {
    let received = write.install.clone()?;
    let after = write.hard_state.as_ref().unwrap_or(log_state.hard_state());
    let begin = HardState { commit: after.commit.min(received.meta.index), ..after.clone() };
    let whole = write.entries.is_empty() && *after == begin;
    let first = WriteBatch { install: Some(received), hard_state: Some(begin), ..WriteBatch::default() };
    (!whole).then_some(first)
}

impl MemoryDiskState {
    /// Commits a compaction, which has one part.
    fn commit_compaction(&mut self, compacted: &CompactedLog) -> Result<bool, StoreError> {
        self.usable()?;
        let fault = self.fault.take_if(|fault| *fault != DiskFault::FailHalfway);
        let done = fault != Some(DiskFault::Fail) && self.now.apply_compaction(compacted);
        self.broken = fault.is_some();
        self.usable()?;
        Ok(done)
    }

    fn usable(&self) -> Result<(), StoreError> {
        let dead = || StoreError::io("write to", &path(), std::io::Error::other("the disk has failed"));
        if self.broken { Err(dead()) } else { Ok(()) }
    }
}

struct MemorySink {
    disk: MemoryDisk,
    snapshot: StagedSnapshot,
}

impl SnapshotSink for MemorySink {
    fn put(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        let mut disk = self.disk.lock();
        disk.usable()?;
        disk.now.chunks.insert(self.snapshot.file_and_count(), chunk.to_vec());
        self.snapshot.count_chunk();
        Ok(())
    }

    fn finish(self: Box<Self>) -> StagedSnapshot {
        self.snapshot
    }
}

impl StagedFiles for MemoryDisk {
    fn read(&self, file_number: u64, chunk_count: u32) -> Result<SnapshotChunks, StoreError> {
        let disk = self.lock();
        let chunk = |number: u32| disk.now.chunks.get(&(file_number, number)).cloned();
        let damaged = || StoreError::Corrupt { path: path(), what: "a chunk is missing".into() };
        if chunk_count > 0 && chunk(0).is_none() {
            return Err(damaged());
        }
        let chunks: Vec<_> = (0..chunk_count).map(|number| chunk(number).ok_or_else(damaged)).collect();
        Ok(Box::new(chunks.into_iter()))
    }

    fn remove(&self, file_number: u64) {
        let mut disk = self.lock();
        if disk.usable().is_ok() {
            disk.now.remove_snapshot_file(file_number);
        }
    }
}

fn path() -> PathBuf {
    PathBuf::from("(memory)")
}
