//! Implements raft's read-only `Storage` on a log store, with recent entries cached in memory. All writes go
//! through [`RaftStorage::commit`], so that the cache and the store never differ.

use std::cell::Cell;
use std::collections::VecDeque;

use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, Snapshot};
use raft::{GetEntriesContext, RaftState, StorageError};

use crate::store::{CompactedLog, LogStore, StoreError, WriteBatch};

/// Recent entries kept in memory for slightly slower peers, in bytes.
const CACHE_BYTES_MAX: u64 = 8 << 20;

/// A log store with a cache of recent entries.
pub(crate) struct RaftStorage<S> {
    store: S,
    /// The last entries of the log, without gaps.
    cache: VecDeque<Entry>,
    cache_bytes: u64,
    /// A member that needs a snapshot and is not listed in the current one.
    awaiting_snapshot: Cell<Option<u64>>,
}

impl<S: LogStore> RaftStorage<S> {
    pub fn new(store: S) -> Self {
        Self { store, cache: VecDeque::new(), cache_bytes: 0, awaiting_snapshot: Cell::new(None) }
    }

    pub(crate) fn store(&self) -> &S {
        &self.store
    }

    /// Returns the member that waits for a snapshot that lists it, if there is one.
    pub(crate) fn awaiting_snapshot(&self) -> Option<u64> {
        self.awaiting_snapshot.get()
    }

    /// Makes `write` durable.
    pub(crate) fn commit(&mut self, write: WriteBatch) -> Result<(), StoreError> {
        let entries = write.entries.clone();
        let replaced = write.install.is_some();
        self.store.commit(write)?;
        if replaced {
            self.evict_from(0);
        }
        if let Some(first) = entries.first() {
            self.evict_from(first.index);
        }
        entries.into_iter().for_each(|entry| self.cache_entry(entry));
        self.evict_compacted();
        Ok(())
    }

    /// Records that a snapshot of this member's own state has become the current one on disk.
    pub(crate) fn finish_compaction(&mut self, compacted: CompactedLog) {
        self.store.finish_compaction(compacted);
        self.evict_compacted();
    }

    fn evict_compacted(&mut self) {
        while self.cache.front().is_some_and(|entry| entry.index < self.store.log_state().first_index()) {
            self.evict_oldest();
        }
    }

    fn cache_entry(&mut self, entry: Entry) {
        self.cache_bytes += u64::from(entry.compute_size());
        self.cache.push_back(entry);
        while self.cache_bytes > CACHE_BYTES_MAX {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        if let Some(entry) = self.cache.pop_front() {
            self.cache_bytes -= u64::from(entry.compute_size());
        }
    }

    fn evict_from(&mut self, index: u64) {
        while let Some(entry) = self.cache.pop_back_if(|entry| entry.index >= index) {
            self.cache_bytes -= u64::from(entry.compute_size());
        }
    }

    /// Returns the entries `[low, high)` from memory if the first one is cached.
    fn cached_entries(&self, low: u64, high: u64, max_bytes: u64) -> Option<Vec<Entry>> {
        let at = usize::try_from(low.checked_sub(self.cache.front()?.index)?).ok()?;
        let count = usize::try_from(high.saturating_sub(low)).ok()?;
        let mut bytes = 0;
        let fits = |(at, entry): &(usize, &Entry)| {
            bytes += u64::from(entry.compute_size());
            *at == 0 || bytes <= max_bytes
        };
        let found = self.cache.iter().skip(at).take(count).enumerate().take_while(fits);
        Some(found.map(|(_, entry)| entry.clone()).collect())
    }
}

impl<S: LogStore> raft::Storage for RaftStorage<S> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let log_state = self.store.log_state();
        let conf_state: ConfState = log_state.snapshot().get_conf_state().clone();
        Ok(RaftState::new(log_state.hard_state().clone(), conf_state))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.store.log_state().first_index() {
            return Err(StorageError::Compacted.into());
        }
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        if let Some(entries) = self.cached_entries(low, high, max_bytes) {
            return Ok(entries);
        }
        self.store.entries(low, high, max_bytes).map_err(|error| StorageError::Other(error.into()).into())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let log_state = self.store.log_state();
        let missing =
            if index < log_state.base().index { StorageError::Compacted } else { StorageError::Unavailable };
        log_state.term(index).ok_or_else(|| missing.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.store.log_state().first_index())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.store.log_state().last_index())
    }

    /// Returns the current snapshot without its contents, which are streamed from the store when it is sent.
    /// A member that was added after the snapshot was taken cannot use it, because the snapshot does not list
    /// that member.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let meta = self.store.log_state().snapshot();
        let lists_member = is_member(meta.get_conf_state(), to);
        if meta.index < request_index || !lists_member {
            self.awaiting_snapshot.set(Some(to).filter(|_| !lists_member));
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(meta.clone());
        Ok(snapshot)
    }
}

/// Whether `id` is a member in any role.
pub(crate) fn is_member(members: &ConfState, id: u64) -> bool {
    [&members.voters, &members.voters_outgoing, &members.learners, &members.learners_next]
        .into_iter()
        .any(|ids| ids.contains(&id))
}
