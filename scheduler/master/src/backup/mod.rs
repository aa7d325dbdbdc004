//! A backup: the whole replicated state in one file, which can be checked without a cluster. Pure: it yields
//! bytes and reads from [`std::io::Read`]. Storage, transfer and recovery are elsewhere, and [`base::backup_file`] has the format.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod initial_state;
mod reader;
#[cfg(test)]
mod tests;

use base::backup_file::{CHUNK, END, FORMAT, HEAD, MAGIC, RECORD_BYTES_MAX};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use state::{CHUNK_BYTES_MAX, SnapshotError, State};
use uuid::Uuid;

pub(crate) use initial_state::recovered_state;
pub use initial_state::{restored_state, without_keys};
pub use reader::BackupReader;

const _: () = assert!(RECORD_BYTES_MAX == 4 * CHUNK_BYTES_MAX);

/// The header of a backup: whose state it holds, and from when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// The id of the cluster.
    pub cluster_id: Uuid,
    /// Term of the leader that wrote the backup; its high half is the epoch.
    pub term: u64,
    /// Log index of the state.
    pub index: u64,
    /// Time of the backup.
    pub at: Timestamp,
    /// Version of the program that wrote the backup.
    pub version: String,
}

impl BackupHeader {
    /// Returns the header of a backup of `state`, made by the leader of `term`.
    pub fn of(state: &State, term: u64, at: Timestamp) -> Self {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Self { cluster_id: state.cluster_id, term, index: state.index, at, version }
    }
}

/// Why a file is not a usable backup.
pub type BackupError = base::backup_file::BackupError<SnapshotError>;

/// Returns the bytes of a backup in order, in parts of about the size of a chunk. `chunks` are those of
/// [`State::snapshot`], which are only made when they are needed.
pub fn write<C: Iterator<Item = Vec<u8>>>(
    head: &BackupHeader,
    chunks: C,
) -> impl Iterator<Item = Vec<u8>> + use<C> {
    let mut start = [&MAGIC[..], &FORMAT.to_le_bytes()].concat();
    let mut sum = crc32fast::Hasher::new();
    sum.update(&start);
    // Encoding into memory cannot fail.
    start.extend(encode_record(&mut sum, HEAD, &postcard::to_stdvec(head).unwrap_or_default()));
    let mut parts = BackupParts { sum, chunks, chunk_count: 0, ended: false };
    std::iter::once(start).chain(std::iter::from_fn(move || parts.next()))
}

/// The records after the header.
struct BackupParts<C> {
    sum: crc32fast::Hasher,
    chunks: C,
    chunk_count: u64,
    ended: bool,
}

impl<C: Iterator<Item = Vec<u8>>> BackupParts<C> {
    fn next(&mut self) -> Option<Vec<u8>> {
        if self.ended {
            return None;
        }
        if let Some(chunk) = self.chunks.next() {
            self.chunk_count += 1;
            return Some(encode_record(&mut self.sum, CHUNK, &chunk));
        }
        self.ended = true;
        Some(encode_record(&mut self.sum, END, &self.chunk_count.to_le_bytes()))
    }
}

fn encode_record(sum: &mut crc32fast::Hasher, kind: u8, contents: &[u8]) -> Vec<u8> {
    let length = contents.len() as u32; // at most RECORD_BYTES_MAX
    let mut record = Vec::with_capacity(contents.len() + 9);
    record.push(kind);
    record.extend(length.to_le_bytes());
    record.extend(contents);
    sum.update(&record);
    record.extend(sum.clone().finalize().to_le_bytes());
    record
}
