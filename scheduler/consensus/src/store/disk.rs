//! The log on disk. Entries and hard states are in segments (`wal`), snapshots in files of their own
//! (`snapshot_files`), and what is small and changes rarely in `raft.redb` (`metadata`), such as which of
//! those files count. Every record has a checksum, a write returns when it is synced, and a log that is
//! damaged is refused and never begun anew.
//!
//! Most writes are one frame. A snapshot of the member's own state becomes the current one in a transaction
//! that the snapshot's thread does. The log's thread does not wait for this transaction and takes note of it afterwards; until
//! then everything that the log's thread refers to stays on disk.
//!
//! A snapshot from the leader takes a transaction and a frame, and a crash may come between the two. From the
//! transaction on, earlier frames do not count. The transaction has a hard state of its own: the new one,
//! with a commit index of at most the snapshot's. Without the frame the log ends with the snapshot: term and
//! vote are kept, and the entries were not acknowledged.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use raft::eraftpb::{Entry, HardState, SnapshotMetadata};

use super::log_state::LogState;
use super::metadata::{self, MetadataDb, corrupt};
use super::snapshot_files::{SnapshotFiles, snapshot_file_number};
use super::wal::{SegmentRange, SegmentSizes, StoreDirectory, Wal, segment_number};
use super::{
    CompactedLog, Compaction, InitialSnapshot, InstallableSnapshot, LogStore, MemberIdentity, Promises,
    SinkFactory, SnapshotChunks, StagedSnapshot, StoreError, WriteBatch, data_dir, unless_disk_full,
};

/// A log on disk, locked against other processes. Its files are closed when it is dropped; snapshots that are
/// still being read or staged then fail.
#[derive(Debug)]
pub struct DiskStore {
    pub(super) metadata: Arc<MetadataDb>,
    wal: Wal,
    snapshot_files: Arc<SnapshotFiles>,
    log_state: LogState,
    identity: MemberIdentity,
    /// Whether a write has failed. What is on disk is then unknown until the log is opened again.
    failed: bool,
    _lock: Option<File>,
}

impl Drop for DiskStore {
    /// Closes the files before the lock is released.
    fn drop(&mut self) {
        self.close();
    }
}

impl DiskStore {
    /// Whether a log was ever created in `dir`.
    pub fn exists(dir: &Path) -> bool {
        data_dir::exists(dir)
    }

    /// Whether a file of this name is only what is left of a log that was being created when the process
    /// died. Such a file does not prevent a new log.
    pub(crate) fn is_leftover(name: &str) -> bool {
        data_dir::is_leftover(name)
    }

    /// Creates a log in `dir` that begins with `first`, unless there is one already, and opens it.
    pub fn create(
        dir: &Path,
        identity: &MemberIdentity,
        first: InitialSnapshot<'_>,
    ) -> Result<Self, StoreError> {
        let lock = data_dir::lock(dir)?;
        if !Self::exists(dir) {
            data_dir::build_new_log(dir, identity, first, 1, SegmentSizes::default())?;
            data_dir::put_in_place(dir)?;
        }
        Self::open_locked(dir, &identity.name, lock)
    }

    /// Opens the log in `dir` and checks every record of it. The member id is the one on disk.
    pub fn open(dir: &Path, name: &str) -> Result<Self, StoreError> {
        let lock = data_dir::lock(dir)?;
        Self::open_locked(dir, name, lock)
    }

    /// Replaces this log with a new one, and closes it. The old log is kept whole in the subdirectory
    /// `aside`. A crash leaves either the old log or the new one in place.
    pub fn replace(
        mut self,
        identity: &MemberIdentity,
        first: InitialSnapshot<'_>,
        aside: &str,
    ) -> Result<(), StoreError> {
        let dir = self.metadata.path().parent().unwrap_or(Path::new(".")).to_owned();
        let number = data_dir::unused_number(&dir)?;
        data_dir::build_new_log(&dir, identity, first, number, SegmentSizes::default())?;
        self.close();
        let SegmentRange { first, newest, .. } = *self.wal.range();
        let (file_number, chunk_count) = self.log_state.snapshot_file();
        data_dir::set_aside(&dir, &dir.join(aside), first..=newest, file_number, chunk_count)?;
        data_dir::put_in_place(&dir)?;
        let folder = StoreDirectory::at(&dir);
        for name in folder.names()? {
            let new = [segment_number(&name), snapshot_file_number(&name)].contains(&Some(number));
            if data_dir::is_data_file(&name) && !new {
                folder.remove(&name)?;
            }
        }
        data_dir::record_group(&dir, identity.raft_group)
    }

    fn open_locked(dir: &Path, name: &str, lock: File) -> Result<Self, StoreError> {
        data_dir::check_not_lost(dir)?;
        let file = MetadataDb::open(&data_dir::metadata_path(dir))?;
        let store = Self::with_files(file, StoreDirectory::at(dir), SegmentSizes::default(), Some(lock))?;
        store.check_owner(name)?;
        data_dir::record_group(dir, store.identity.raft_group)?;
        Ok(store)
    }

    /// Reads and checks the whole log.
    pub(super) fn with_files(
        file: MetadataDb,
        folder: StoreDirectory,
        sizes: SegmentSizes,
        lock: Option<File>,
    ) -> Result<Self, StoreError> {
        file.check_format()?;
        let read = || {
            Ok((file.read_checked(metadata::read_head)?, file.read_checked(metadata::read_segment_range)?))
        };
        let found = read()?;
        file.check_pages(&found, read)?;
        let ((identity, mut log_state), range) = found;
        let mut wal = Wal::open(folder.clone(), identity.raft_group, range, sizes, &mut log_state)?;
        metadata::check_invariants(&log_state).map_err(|what| corrupt(file.path(), what))?;
        let (file_number, chunk_count) = log_state.snapshot_file();
        let snapshot_files = SnapshotFiles::new(folder, identity.raft_group, file_number + 1);
        // No file is removed before the current snapshot is known to exist.
        drop(snapshot_files.read(file_number, chunk_count)?);
        snapshot_files.remove_others(file_number)?;
        wal.prepare_for_writing()?;
        Ok(Self {
            metadata: Arc::new(file),
            wal,
            snapshot_files,
            log_state,
            identity,
            failed: false,
            _lock: lock,
        })
    }

    fn check_owner(&self, name: &str) -> Result<(), StoreError> {
        if self.identity.name == name {
            return Ok(());
        }
        let (path, found) = (self.metadata.path().to_owned(), self.identity.name.clone());
        Err(StoreError::WrongMaster { path, found, given: name.to_owned() })
    }

    /// Returns the member that this log belongs to.
    pub fn identity(&self) -> &MemberIdentity {
        &self.identity
    }

    /// Closes the files; later operations fail.
    pub(super) fn close(&mut self) {
        if self.failed {
            self.wal.abandon();
        } else if let Err(error) = self.wal.close() {
            tracing::error!(%error, "closing the log failed");
        }
        self.failed = true;
        self.snapshot_files.close();
        self.metadata.close();
    }

    fn usable(&self) -> Result<(), StoreError> {
        if self.failed {
            let earlier = io::Error::other("an earlier write has failed");
            return Err(StoreError::io("write to", self.metadata.path(), earlier));
        }
        Ok(())
    }

    fn misuse(&self, what: String) -> StoreError {
        StoreError::Misuse { path: self.metadata.path().to_owned(), what }
    }

    fn make_durable(&mut self, write: &WriteBatch) -> Result<(), StoreError> {
        let before = self.log_state.hard_state().clone();
        let after = write.hard_state.as_ref().unwrap_or(&before);
        let begin = match &write.install {
            Some(received) => self.install_snapshot(received, after)?,
            None => before.clone(),
        };
        if !write.entries.is_empty() || *after != begin {
            self.wal.note_promises(write, after);
            self.append(&write.entries, &begin, after)?;
        }
        if write.ends_doubt { self.wal.end_doubt() } else { Ok(()) }
    }

    /// Makes a snapshot from the leader the current one, and empties the log. Returns the hard state that the
    /// log begins with. Earlier segments are released.
    fn install_snapshot(
        &mut self,
        received: &InstallableSnapshot,
        after: &HardState,
    ) -> Result<HardState, StoreError> {
        let index = received.meta.index;
        let begin = HardState { commit: after.commit.min(index), ..after.clone() };
        let range = self.wal.range_after_reset(begin.clone());
        self.update_metadata(|transaction| metadata::install_snapshot(transaction, received, &range))?;
        self.wal.release_segments(range, index);
        Ok(begin)
    }

    /// Writes one frame, in a new segment if the newest one has no room for it.
    fn append(&mut self, entries: &[Entry], before: &HardState, after: &HardState) -> Result<(), StoreError> {
        if !self.wal.encode(entries, after) {
            self.wal.begin_segment(before)?;
            let newest = self.wal.range().newest;
            self.update_metadata(|transaction| metadata::write_newest_segment(transaction, newest))?;
        }
        self.wal.write(entries)
    }

    fn update_metadata(
        &self,
        work: impl FnOnce(&redb::WriteTransaction) -> Result<(), metadata::DbError>,
    ) -> Result<(), StoreError> {
        self.metadata.guarded("write to", |db| {
            let transaction = db.begin_write()?;
            work(&transaction)?;
            Ok(transaction.commit()?)
        })
    }
}

impl LogStore for DiskStore {
    fn log_state(&self) -> &LogState {
        &self.log_state
    }

    fn doubt(&self) -> Option<Promises> {
        self.wal.doubt()
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        self.wal.read(low, high, max_bytes)
    }

    fn snapshot_chunks(&self) -> Result<SnapshotChunks, StoreError> {
        let (file_number, count) = self.log_state.snapshot_file();
        self.snapshot_files.read(file_number, count)
    }

    fn sink_factory(&self) -> SinkFactory {
        let snapshot_files = Arc::clone(&self.snapshot_files);
        Arc::new(move || Box::new(snapshot_files.create()))
    }

    fn prepare_compaction(&self, meta: SnapshotMetadata, compact: u64) -> Result<Compaction, StoreError> {
        self.usable()?;
        self.log_state.check_compaction(&meta, compact).map_err(|what| self.misuse(what))?;
        let base = self.log_state.base_after(compact);
        let first_segment = self.wal.first_needed_segment(base.index);
        let (file, snapshot_files) = (Arc::clone(&self.metadata), Arc::clone(&self.snapshot_files));
        Ok(Box::new(move |staged: StagedSnapshot| {
            if unless_disk_full(snapshot_files.check_room_for_metadata())?.is_none() {
                return Ok(None);
            }
            let (file_number, chunk_count) = staged.file_and_count();
            let compacted = CompactedLog { meta, file_number, chunk_count, base, first_segment };
            match file.guarded("write to", |db| metadata::commit_compaction(db, &compacted, first_segment)) {
                Ok(false) => Ok(None),
                Ok(true) => {
                    staged.keep();
                    Ok(Some(compacted))
                }
                // After an error the snapshot may still be found on disk, so its chunks are kept.
                Err(error) => {
                    staged.keep();
                    Err(error)
                }
            }
        }))
    }

    fn finish_compaction(&mut self, compacted: CompactedLog) {
        if compacted.meta.index <= self.log_state.snapshot().index {
            return self.snapshot_files.remove(compacted.file_number);
        }
        let (old_file, _) = self.log_state.snapshot_file();
        self.log_state.apply_compaction(&compacted);
        let range = SegmentRange { first: compacted.first_segment, ..self.wal.range().clone() };
        self.wal.release_segments(range, compacted.base.index);
        self.snapshot_files.remove(old_file);
    }

    fn commit(&mut self, write: WriteBatch) -> Result<(), StoreError> {
        self.log_state.check(&write).map_err(|what| self.misuse(what))?;
        self.usable()?;
        self.failed = true;
        self.make_durable(&write)?;
        self.failed = false;
        let (old_file, _) = self.log_state.snapshot_file();
        self.log_state.apply(&write);
        if write.install.is_some() {
            self.snapshot_files.remove(old_file);
        }
        Ok(())
    }
}
