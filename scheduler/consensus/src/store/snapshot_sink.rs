//! Snapshots whose chunks are on disk and that are not the current one yet. Each has a file number of its
//! own, so that several can be written at once, even at the same index, without touching each other or the
//! current snapshot.

use std::fmt;
use std::sync::Arc;

use super::{SnapshotChunks, StoreError};

/// Opens a sink for a new snapshot, without access to the store itself.
pub type SinkFactory = Arc<dyn Fn() -> Box<dyn SnapshotSink> + Send + Sync>;

/// Takes the chunks of a snapshot, on any thread. If it is dropped before `finish`, the chunks are removed.
pub trait SnapshotSink: Send {
    /// Makes the next chunk durable. Blocks.
    fn put(&mut self, chunk: &[u8]) -> Result<(), StoreError>;

    /// Ends the snapshot once all chunks are written.
    fn finish(self: Box<Self>) -> StagedSnapshot;
}

/// The files that staged snapshots are in.
pub(super) trait StagedFiles: Send {
    /// Returns the chunks of a file in order.
    fn read(&self, file_number: u64, chunk_count: u32) -> Result<SnapshotChunks, StoreError>;

    /// Removes a file.
    fn remove(&self, file_number: u64);
}

/// A snapshot that is waiting to become the current one. Its chunks are removed when this is dropped or, if
/// the process dies before that, when the log is opened again.
pub struct StagedSnapshot {
    file_number: u64,
    chunk_count: u32,
    /// `None` once the file is to be kept.
    files: Option<Box<dyn StagedFiles>>,
}

impl StagedSnapshot {
    pub(super) fn new(file_number: u64, files: impl StagedFiles + 'static) -> Self {
        Self { file_number, chunk_count: 0, files: Some(Box::new(files)) }
    }

    /// Returns the chunks in order. Reading blocks.
    pub fn chunks(&self) -> Result<SnapshotChunks, StoreError> {
        match &self.files {
            Some(files) => files.read(self.file_number, self.chunk_count),
            None => Ok(Box::new(std::iter::empty())),
        }
    }

    pub(super) fn count_chunk(&mut self) {
        self.chunk_count += 1;
    }

    /// Number of the snapshot's file, and how many chunks it has.
    pub(super) fn file_and_count(&self) -> (u64, u32) {
        (self.file_number, self.chunk_count)
    }

    /// Returns the same numbers, and keeps the chunks when this is dropped: they are, or will be, the current
    /// snapshot. This is also needed when the write that makes them current fails, because it may still be
    /// found on disk.
    pub fn keep(mut self) -> (u64, u32) {
        self.files = None;
        (self.file_number, self.chunk_count)
    }
}

impl Drop for StagedSnapshot {
    fn drop(&mut self) {
        if let Some(files) = self.files.take() {
            files.remove(self.file_number);
        }
    }
}

impl fmt::Debug for StagedSnapshot {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "snapshot file {} with {} chunks", self.file_number, self.chunk_count)
    }
}
