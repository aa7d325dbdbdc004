//! The files of snapshots. Each snapshot has a file of its own, such as `raft-00000007.snapshot`, so that
//! writes of snapshots and of the log do not wait for each other. `raft.redb` says which file holds the
//! current snapshot and how many chunks it has; other files do not count.
//!
//! A chunk is stored as its length (4 bytes), a checksum over group, file number, chunk number and contents
//! (4 bytes), and its contents.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use uuid::Uuid;

use super::checksum::{CHECKSUM_BYTES, checksum};
use super::metadata::corrupt;
use super::snapshot_sink::StagedFiles;
use super::wal::{StoreDirectory, StoreFile};
use super::{SnapshotChunks, SnapshotSink, StagedSnapshot, StoreError};

const LENGTH_BYTES: usize = 4;
const CHUNK_HEAD_BYTES: usize = LENGTH_BYTES + CHECKSUM_BYTES;

/// More than a change of `raft.redb` writes: about ten pages of 4 KiB.
const METADATA_CHANGE_BYTES: u64 = 64 << 10;

/// Returns the name of a snapshot file.
pub(super) fn snapshot_file_name(file_number: u64) -> String {
    format!("raft-{file_number:08}.snapshot")
}

/// Returns the number in the name of a snapshot file.
pub(super) fn snapshot_file_number(name: &str) -> Option<u64> {
    name.strip_prefix("raft-")?.strip_suffix(".snapshot")?.parse().ok()
}

/// Writes a whole snapshot file for a log that is not in use yet. Returns the file's number, and how many
/// chunks it has. After an error, the next attempt overwrites what is left.
pub(super) fn write_snapshot_file(
    folder: StoreDirectory,
    raft_group: Uuid,
    number: u64,
    chunks: impl IntoIterator<Item = Result<Vec<u8>, StoreError>>,
) -> Result<(u64, u32), StoreError> {
    let mut writer = Box::new(SnapshotFiles::new(folder, raft_group, number).create());
    let written = chunks.into_iter().try_for_each(|chunk| writer.put(&chunk?));
    let numbers = writer.finish().keep();
    written.map(|()| numbers)
}

/// The snapshot files in a directory.
#[derive(Debug)]
pub(super) struct SnapshotFiles {
    folder: StoreDirectory,
    raft_group: Uuid,
    /// Number of the next file.
    next: AtomicU64,
    /// Once this is false, nothing is written or removed any more.
    open: RwLock<bool>,
}

impl SnapshotFiles {
    /// `next` is the number of the first file to be written.
    pub(super) fn new(folder: StoreDirectory, raft_group: Uuid, next: u64) -> Arc<Self> {
        Arc::new(Self { folder, raft_group, next: AtomicU64::new(next), open: RwLock::new(true) })
    }

    /// Begins a new snapshot. Its file is created with the first chunk.
    pub(super) fn create(self: &Arc<Self>) -> SnapshotFileWriter {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let staged = StagedSnapshot::new(number, Arc::clone(self));
        SnapshotFileWriter { shelf: Arc::clone(self), file: None, length: 0, staged }
    }

    /// Returns the chunks of a snapshot file in order. The file may be removed while they are read.
    pub(super) fn read(&self, file_number: u64, count: u32) -> Result<SnapshotChunks, StoreError> {
        if count == 0 {
            return Ok(Box::new(std::iter::empty()));
        }
        let name = snapshot_file_name(file_number);
        let missing =
            || StoreError::Missing { path: self.folder.path(&name), raft_group: self.raft_group.to_string() };
        let file = self.folder.open(&name)?.ok_or_else(missing)?;
        let length = file.length()?;
        Ok(Box::new(SnapshotFileReader {
            raft_group: self.raft_group,
            file,
            length,
            at: 0,
            file_number,
            next_chunk: 0,
            chunk_count: count,
        }))
    }

    /// Removes a snapshot file in the background, because it may be large. If that fails, the file is removed
    /// when the log is opened again.
    pub(super) fn remove(self: &Arc<Self>, file_number: u64) {
        let files = Arc::clone(self);
        let removing = move || files.while_open(|| files.folder.remove(&snapshot_file_name(file_number)));
        let begun = self.folder.run_in_background(Box::new(move || {
            if let Err(error) = removing() {
                tracing::debug!(%error, "unneeded snapshot file not removed yet");
            }
        }));
        if let Err(error) = begun {
            tracing::debug!(%error, "unneeded snapshot file not removed yet");
        }
    }

    /// Fails if the disk has no room for a change of `raft.redb`, because redb takes no other one after a change
    /// that has failed. Writes a file to find out, and removes it.
    pub(super) fn check_room_for_metadata(&self) -> Result<(), StoreError> {
        // Snapshots have higher numbers. If a crash leaves the file, the next start removes it.
        let name = snapshot_file_name(0);
        self.while_open(|| {
            let file = self.folder.create(&name);
            let written = file.and_then(|file| file.write_zeros(0, METADATA_CHANGE_BYTES, || false));
            self.folder.remove(&name)?;
            written
        })
    }

    /// Removes all snapshot files but one.
    pub(super) fn remove_others(&self, current: u64) -> Result<(), StoreError> {
        for name in self.folder.names()? {
            if snapshot_file_number(&name).is_some_and(|file_number| file_number != current) {
                self.folder.remove(&name)?;
            }
        }
        Ok(())
    }

    /// Waits for writes and removals in progress; later ones fail.
    pub(super) fn close(&self) {
        *self.open.write() = false;
    }

    fn while_open<T>(&self, work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        let open = self.open.read();
        if *open {
            return work();
        }
        Err(StoreError::io("write to", &self.folder.path(""), io::Error::other("the log was closed")))
    }
}

impl StagedFiles for Arc<SnapshotFiles> {
    fn read(&self, file_number: u64, chunk_count: u32) -> Result<SnapshotChunks, StoreError> {
        SnapshotFiles::read(self, file_number, chunk_count)
    }

    fn remove(&self, file_number: u64) {
        SnapshotFiles::remove(self, file_number);
    }
}

/// Writes one snapshot file. Every chunk is synced before the next one is written, so that a sync of the log
/// never has to wait for much.
pub(super) struct SnapshotFileWriter {
    shelf: Arc<SnapshotFiles>,
    file: Option<StoreFile>,
    length: u64,
    staged: StagedSnapshot,
}

impl SnapshotFileWriter {
    /// Returns the file, after its name has been made durable.
    fn file(&mut self) -> Result<&StoreFile, StoreError> {
        let (file_number, _) = self.staged.file_and_count();
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                let file = self.shelf.folder.create(&snapshot_file_name(file_number))?;
                self.shelf.folder.sync()?;
                file
            }
        };
        Ok(self.file.insert(file))
    }

    fn write(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        let (file_number, chunk_number) = self.staged.file_and_count();
        let sum = checksum(&checksum_key(self.shelf.raft_group, file_number, chunk_number), chunk);
        let at = self.length;
        let file = self.file()?;
        let too_long = |_| StoreError::Misuse { path: file.path.clone(), what: "a chunk is too long".into() };
        let length = u32::try_from(chunk.len()).map_err(too_long)?;
        file.write(at, &[length.to_le_bytes(), sum.to_le_bytes()].concat())?;
        file.write(at + CHUNK_HEAD_BYTES as u64, chunk)?;
        file.sync()?;
        self.length += (CHUNK_HEAD_BYTES + chunk.len()) as u64;
        Ok(())
    }
}

impl SnapshotSink for SnapshotFileWriter {
    fn put(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        let files = Arc::clone(&self.shelf);
        files.while_open(|| self.write(chunk))?;
        self.staged.count_chunk();
        Ok(())
    }

    fn finish(self: Box<Self>) -> StagedSnapshot {
        self.staged
    }
}

struct SnapshotFileReader {
    raft_group: Uuid,
    file: StoreFile,
    length: u64,
    at: u64,
    file_number: u64,
    next_chunk: u32,
    chunk_count: u32,
}

impl SnapshotFileReader {
    fn read_chunk(&mut self) -> Result<Vec<u8>, StoreError> {
        let damaged =
            || corrupt(&self.file.path, format!("chunk {} of the snapshot is damaged", self.next_chunk));
        let left = self.length.saturating_sub(self.at);
        if left < CHUNK_HEAD_BYTES as u64 {
            return Err(damaged());
        }
        let head = self.file.read(self.at, CHUNK_HEAD_BYTES)?;
        let (length, expected) = head.split_at(LENGTH_BYTES);
        let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
        let (length, expected) = (number(length), number(expected));
        if u64::from(length) > left - CHUNK_HEAD_BYTES as u64 {
            return Err(damaged());
        }
        let chunk = self.file.read(self.at + CHUNK_HEAD_BYTES as u64, length as usize)?;
        if checksum(&checksum_key(self.raft_group, self.file_number, self.next_chunk), &chunk) != expected {
            return Err(damaged());
        }
        self.at += CHUNK_HEAD_BYTES as u64 + u64::from(length);
        Ok(chunk)
    }
}

impl Iterator for SnapshotFileReader {
    type Item = Result<Vec<u8>, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.next_chunk == self.chunk_count {
            return None;
        }
        let chunk = self.read_chunk();
        // The position of the chunk after a damaged one is unknown.
        self.next_chunk = if chunk.is_ok() { self.next_chunk + 1 } else { self.chunk_count };
        Some(chunk)
    }
}

fn checksum_key(raft_group: Uuid, file_number: u64, chunk_number: u32) -> [u8; 28] {
    let mut key = [0; 28];
    key[..16].copy_from_slice(raft_group.as_bytes());
    key[16..24].copy_from_slice(&file_number.to_le_bytes());
    key[24..].copy_from_slice(&chunk_number.to_le_bytes());
    key
}
