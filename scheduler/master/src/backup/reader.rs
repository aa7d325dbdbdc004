//! Reads a backup record by record with bounded memory; no contents are used before their checksum was right.

use std::io::Read;

use state::State;

use super::{BackupError, BackupHeader, CHUNK, END, FORMAT, HEAD, MAGIC, RECORD_BYTES_MAX};

/// A backup that is being read.
#[derive(Debug)]
pub struct BackupReader<R> {
    from: R,
    sum: crc32fast::Hasher,
    head: BackupHeader,
    chunk_count: u64,
    ended: bool,
}

impl<R: Read> BackupReader<R> {
    /// Reads the header.
    pub fn open(from: R) -> Result<Self, BackupError> {
        let head = BackupHeader {
            cluster_id: uuid::Uuid::nil(),
            term: 0,
            index: 0,
            at: base::time::Timestamp::default(),
            version: String::new(),
        };
        let mut reader = Self { from, sum: crc32fast::Hasher::new(), head, chunk_count: 0, ended: false };
        reader.read_format()?;
        let (kind, contents) = reader.read_record()?;
        if kind != HEAD {
            return Err(reader.damaged());
        }
        reader.head = postcard::from_bytes(&contents).map_err(|_| reader.damaged())?;
        Ok(reader)
    }

    /// Returns the header.
    pub fn header(&self) -> &BackupHeader {
        &self.head
    }

    /// Returns the next chunk of the state; `None` after the end record, if nothing follows it.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        if self.ended {
            return Ok(None);
        }
        match self.read_record()? {
            (CHUNK, contents) => {
                self.chunk_count += 1;
                Ok(Some(contents))
            }
            (END, contents) if contents == self.chunk_count.to_le_bytes() => {
                self.ended = true;
                if self.read_up_to(1)?.is_empty() { Ok(None) } else { Err(BackupError::Trailing) }
            }
            _ => Err(self.damaged()),
        }
    }

    /// Reads the remaining chunks and returns the state.
    pub fn into_state(mut self) -> Result<State, BackupError> {
        let mut chunks = Vec::new();
        while let Some(chunk) = self.next_chunk()? {
            chunks.push(chunk);
        }
        let state = State::restore(&chunks)?;
        if (state.cluster_id, state.index) != (self.head.cluster_id, self.head.index) {
            return Err(BackupError::HeaderMismatch);
        }
        Ok(state)
    }

    fn read_format(&mut self) -> Result<(), BackupError> {
        let start = self.read_up_to(MAGIC.len() + 2)?;
        let Some((magic, format)) = start.split_first_chunk::<8>() else {
            return Err(BackupError::NotABackup);
        };
        if *magic != MAGIC {
            return Err(BackupError::NotABackup);
        }
        match format.try_into().map(u16::from_le_bytes) {
            Err(_) => Err(self.truncated()),
            Ok(0) => Err(self.damaged()),
            Ok(found) if found > FORMAT => Err(BackupError::Format { found }),
            Ok(_) => {
                self.sum.update(&start);
                Ok(())
            }
        }
    }

    /// Reads the next record and verifies its checksum.
    fn read_record(&mut self) -> Result<(u8, Vec<u8>), BackupError> {
        let [kind, length @ ..] = self.read_array::<5>()?;
        let length = u32::from_le_bytes(length) as usize;
        if length > RECORD_BYTES_MAX {
            return Err(self.damaged());
        }
        let contents = self.read_up_to(length)?;
        if contents.len() < length {
            return Err(self.truncated());
        }
        self.sum.update(&[kind]);
        self.sum.update(&(length as u32).to_le_bytes());
        self.sum.update(&contents);
        if u32::from_le_bytes(self.read_array()?) != self.sum.clone().finalize() {
            return Err(self.damaged());
        }
        Ok((kind, contents))
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        self.read_up_to(N)?.try_into().map_err(|_| self.truncated())
    }

    /// Reads up to `length` bytes, fewer at the end. Allocates no more memory than there are bytes.
    fn read_up_to(&mut self, length: usize) -> Result<Vec<u8>, BackupError> {
        let mut bytes = Vec::new();
        self.from.by_ref().take(length as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn truncated(&self) -> BackupError {
        BackupError::Truncated { chunk_count: self.chunk_count }
    }

    fn damaged(&self) -> BackupError {
        BackupError::Damaged { chunk_count: self.chunk_count }
    }
}
