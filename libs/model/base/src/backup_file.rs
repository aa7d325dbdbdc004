//! The records of a backup of the cluster's state. A client verifies them without knowing the state.
//!
//! ```text
//! "GANTRYBK"  format (u16)  record...
//! record:     kind (1 byte)  length (u32)  contents  checksum (u32)
//! kinds:      H header (once, first)   P chunk of the state   E end: number of chunks (u64)
//! ```
//!
//! Numbers are little endian. A checksum is the CRC32 of everything before it in the file except the other
//! checksums, so a missing, repeated or foreign record is detected like a changed bit. (If it included the
//! other checksums, the CRC would have the same value after every record, and would detect none of that.)

use std::convert::Infallible;
use std::io::Read;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;

/// Highest epoch with which a cluster can be told to begin. The epoch is the high half of the term, and terms are below 2^63.
pub const EPOCH_MAX: u32 = 1 << 30;
/// The first bytes.
pub const MAGIC: [u8; 8] = *b"GANTRYBK";
/// The format that this version writes, and the highest that it reads.
pub const FORMAT: u16 = 1;
/// The kind of the first record.
pub const HEAD: u8 = b'H';
/// The kind of a record with a chunk of the state.
pub const CHUNK: u8 = b'P';
/// The kind of the last record.
pub const END: u8 = b'E';
/// Longest record that is read: four times the longest that is written today.
pub const RECORD_BYTES_MAX: usize = 4 << 20;

/// Why a file is not a usable backup. `S` is the error of a reader that also decodes the state.
#[derive(Debug, thiserror::Error)]
pub enum BackupError<S = Infallible> {
    /// The file has another format altogether.
    #[error("this is no backup of Gantry")]
    NotABackup,
    /// A later version wrote the backup.
    #[error(
        "the backup has format {found}, this version reads up to {FORMAT}: use the clusterctl that wrote it"
    )]
    Format {
        /// The format of the file.
        found: u16,
    },
    /// The file has no end record.
    #[error("the backup is cut short after {chunk_count} chunks: copy it again, or use another one")]
    Truncated {
        /// Number of complete chunks.
        chunk_count: u64,
    },
    /// A checksum is wrong.
    #[error("the backup is damaged after {chunk_count} good chunks: copy it again, or use another one")]
    Damaged {
        /// Number of chunks before the damage.
        chunk_count: u64,
    },
    /// Bytes follow the end record.
    #[error("the backup is followed by bytes that are not part of it")]
    Trailing,
    /// The file is complete, but its contents are not a valid state.
    #[error(transparent)]
    State(S),
    /// The header does not match the state.
    #[error("the header of the backup does not match its state: use another one")]
    HeaderMismatch,
    /// Reading the disk or the connection failed.
    #[error("the backup cannot be read: {0}")]
    Io(#[from] std::io::Error),
}

/// Reads record by record with bounded memory; no contents are used before their checksum was right.
#[derive(Debug)]
pub struct RecordReader<R, S = Infallible> {
    from: R,
    sum: crc32fast::Hasher,
    chunk_count: u64,
    ended: bool,
    error: PhantomData<S>,
}

impl<R: Read, S> RecordReader<R, S> {
    /// Reads the header.
    pub fn open<H: DeserializeOwned>(from: R) -> Result<(Self, H), BackupError<S>> {
        let mut reader =
            Self { from, sum: crc32fast::Hasher::new(), chunk_count: 0, ended: false, error: PhantomData };
        reader.read_format()?;
        let (HEAD, contents) = reader.read_record()? else { return Err(reader.damaged()) };
        let head = postcard::from_bytes(&contents).map_err(|_| reader.damaged())?;
        Ok((reader, head))
    }

    /// Returns the next chunk of the state; `None` after the end record, if nothing follows it.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, BackupError<S>> {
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

    fn read_format(&mut self) -> Result<(), BackupError<S>> {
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
    fn read_record(&mut self) -> Result<(u8, Vec<u8>), BackupError<S>> {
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

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], BackupError<S>> {
        self.read_up_to(N)?.try_into().map_err(|_| self.truncated())
    }

    /// Reads up to `length` bytes, fewer at the end. Allocates no more memory than there are bytes.
    fn read_up_to(&mut self, length: usize) -> Result<Vec<u8>, BackupError<S>> {
        let mut bytes = Vec::new();
        self.from.by_ref().take(length as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn truncated(&self) -> BackupError<S> {
        BackupError::Truncated { chunk_count: self.chunk_count }
    }

    fn damaged(&self) -> BackupError<S> {
        BackupError::Damaged { chunk_count: self.chunk_count }
    }
}
