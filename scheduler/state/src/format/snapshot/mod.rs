//! Writes the whole state as a snapshot, and restores it. A snapshot is a stream of records, cut into chunks
//! that each carry a format number and a checksum. A snapshot that is damaged, incomplete or of a newer
//! format is refused as a whole. Derived indexes are not written; restoring rebuilds them.

mod access;
mod alerts;
mod certificates;
mod chunks;
mod definition;
mod records;
mod restore;
mod store;

pub use chunks::{CHUNK_BYTES_MAX, ChunkEncoder};
pub use chunks::{chunks_to_records, records_to_chunks};

use crate::model::State;
use crate::past::UnreleasedLevel;

/// The reason why a snapshot cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The data is not a snapshot.
    #[error("not a snapshot of Gantry's state")]
    Foreign,
    /// The snapshot was written by a newer version.
    #[error("snapshot has format {0}, which this version does not know: upgrade this master")]
    Format(u16),
    /// The snapshot was written by a development build.
    #[error(transparent)]
    Unreleased(#[from] UnreleasedLevel),
    /// A chunk has a wrong checksum or a wrong number.
    #[error("chunk {0} of the snapshot is damaged")]
    Damaged(usize),
    /// The snapshot ends before its last record.
    #[error("the snapshot is cut short")]
    Truncated,
    /// All checksums are right, but the records contradict each other.
    #[error("the snapshot is inconsistent: {0}")]
    Inconsistent(String),
}

impl State {
    /// Returns the state as chunks of at most [`CHUNK_BYTES_MAX`] in a format that all masters read. Chunks
    /// are encoded on demand from a clone of the state, which is cheap, so that `apply` can go on meanwhile.
    pub fn snapshot(&self) -> ChunkEncoder {
        ChunkEncoder::new(
            records::snapshot_records(self).map(|record| record.encode()),
            self.feature_level().written(),
        )
    }

    /// Restores a state that [`State::snapshot`] of this or an earlier version wrote. Each chunk is checked and read
    /// before the next one is taken.
    pub fn restore(chunks: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Result<Self, SnapshotError> {
        let (mut reader, mut restorer) = (chunks::RecordReader::default(), restore::StateRestorer::default());
        for chunk in chunks {
            reader.add_chunk(chunk.as_ref(), |record, format| restorer.add_record(record, format))?;
        }
        restorer.finish(reader.finish()?)
    }
}
