//! Reads the state in a backup.

use std::io::Read;

use base::backup_file::RecordReader;
use state::{SnapshotError, State};

use super::{BackupError, BackupHeader};

/// A backup that is being read.
#[derive(Debug)]
pub struct BackupReader<R> {
    records: RecordReader<R, SnapshotError>,
    head: BackupHeader,
}

impl<R: Read> BackupReader<R> {
    /// Reads the header.
    pub fn open(from: R) -> Result<Self, BackupError> {
        RecordReader::open(from).map(|(records, head)| Self { records, head })
    }

    /// Returns the header.
    pub fn header(&self) -> &BackupHeader {
        &self.head
    }

    /// Returns the next chunk of the state; `None` after the end record, if nothing follows it.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        self.records.next_chunk()
    }

    /// Reads the remaining chunks and returns the state.
    pub fn into_state(mut self) -> Result<State, BackupError> {
        let mut chunks = Vec::new();
        while let Some(chunk) = self.next_chunk()? {
            chunks.push(chunk);
        }
        let state = State::restore(&chunks).map_err(BackupError::State)?;
        if (state.cluster_id, state.index) != (self.head.cluster_id, self.head.index) {
            return Err(BackupError::HeaderMismatch);
        }
        Ok(state)
    }
}
