//! Splits a stream of records into chunks, and joins them again. A chunk consists of a magic number, the
//! format, its own number, its part of the stream, and a CRC-32 of all that; integers are little-endian. In
//! the stream each record follows its length. The content of the records is not interpreted here. The formats
//! are the [`FeatureLevel`]s.

use super::SnapshotError;
use crate::model::FeatureLevel;

/// The maximum length of a chunk in bytes.
pub const CHUNK_BYTES_MAX: usize = 1024 * 1024;

const MAGIC: [u8; 4] = *b"GSNP";
const HEADER_BYTES: usize = 10;
const CRC_BYTES: usize = 4;
const PAYLOAD_BYTES_MAX: usize = CHUNK_BYTES_MAX - HEADER_BYTES - CRC_BYTES;

/// Yields the chunks of a snapshot in order.
pub struct ChunkEncoder {
    records: Box<dyn Iterator<Item = Vec<u8>> + Send>,
    /// Bytes that were read from `records` and are not in a chunk yet.
    pending: Vec<u8>,
    number: u32,
    format: FeatureLevel,
}

impl ChunkEncoder {
    /// Creates it from records that are encoded in `format`.
    pub(super) fn new(records: impl Iterator<Item = Vec<u8>> + Send + 'static, format: FeatureLevel) -> Self {
        Self { records: Box::new(records), pending: Vec::new(), number: 0, format }
    }
}

impl Iterator for ChunkEncoder {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        while self.pending.len() < PAYLOAD_BYTES_MAX {
            match self.records.next() {
                Some(record) => {
                    let length = u32::try_from(record.len()).expect("a record is far below 4 GiB");
                    self.pending.extend(length.to_le_bytes());
                    self.pending.extend(record);
                }
                None => break,
            }
        }
        if self.pending.is_empty() {
            return None;
        }
        let rest = self.pending.split_off(self.pending.len().min(PAYLOAD_BYTES_MAX));
        let payload = std::mem::replace(&mut self.pending, rest);
        self.number += 1;
        Some(encode_chunk(self.format, self.number - 1, &payload))
    }
}

fn encode_chunk(format: FeatureLevel, number: u32, payload: &[u8]) -> Vec<u8> {
    let mut chunk = Vec::with_capacity(HEADER_BYTES + payload.len() + CRC_BYTES);
    chunk.extend(MAGIC);
    chunk.extend(u16::from(format.number()).to_le_bytes());
    chunk.extend(number.to_le_bytes());
    chunk.extend(payload);
    let crc = crc32fast::hash(&chunk);
    chunk.extend(crc.to_le_bytes());
    chunk
}

/// Checks a chunk; returns its format and its part of the stream.
fn decode_chunk(number: usize, chunk: &[u8]) -> Result<(FeatureLevel, &[u8]), SnapshotError> {
    let rest = chunk.strip_prefix(&MAGIC).ok_or(SnapshotError::Foreign)?;
    let (format, _) = rest.split_first_chunk().ok_or(SnapshotError::Damaged(number))?;
    let format = u16::from_le_bytes(*format);
    let format = FeatureLevel::from_number(format).ok_or(SnapshotError::Format(format))?.released()?;
    let (checked, crc) = chunk.split_last_chunk().ok_or(SnapshotError::Damaged(number))?;
    let payload = checked.get(HEADER_BYTES..).ok_or(SnapshotError::Damaged(number))?;
    let is_number_right = checked[HEADER_BYTES - 4..HEADER_BYTES] == (number as u32).to_le_bytes();
    let is_crc_right = crc32fast::hash(checked) == u32::from_le_bytes(*crc);
    if is_number_right && is_crc_right { Ok((format, payload)) } else { Err(SnapshotError::Damaged(number)) }
}

/// Encodes any stream of records as valid chunks.
pub fn records_to_chunks(records: &[u8]) -> Vec<Vec<u8>> {
    let payloads = (0..).zip(records.chunks(PAYLOAD_BYTES_MAX));
    payloads.map(|(number, payload)| encode_chunk(FeatureLevel::NEWEST, number, payload)).collect()
}

/// Returns the stream of records that the chunks contain.
pub fn chunks_to_records(chunks: &[Vec<u8>]) -> Result<Vec<u8>, SnapshotError> {
    let payloads = chunks
        .iter()
        .enumerate()
        .map(|(number, chunk)| decode_chunk(number, chunk).map(|(_, payload)| payload));
    Ok(payloads.collect::<Result<Vec<_>, _>>()?.concat())
}

/// Joins chunks to a stream, and splits it into records.
#[derive(Debug, Default)]
pub(super) struct RecordReader {
    /// Number of chunks that were read.
    chunk_count: usize,
    /// The format of the first chunk, in which all records are encoded.
    format: Option<FeatureLevel>,
    /// The beginning of a record whose end is in a later chunk.
    pending: Vec<u8>,
}

impl RecordReader {
    /// Checks the next chunk, and passes each record that ends in it to `read`, with its format. After an error the
    /// reader must not be used any more.
    pub(super) fn add_chunk(
        &mut self,
        chunk: &[u8],
        mut read: impl FnMut(&[u8], FeatureLevel) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        let (format, payload) = decode_chunk(self.chunk_count, chunk)?;
        self.chunk_count += 1;
        let format = *self.format.get_or_insert(format);
        self.pending.extend_from_slice(payload);
        let mut rest = &self.pending[..];
        while let Some((record, after)) = split_record(rest) {
            read(record, format)?;
            rest = after;
        }
        let read_bytes = self.pending.len() - rest.len();
        self.pending.drain(..read_bytes);
        Ok(())
    }

    /// Returns the format of the snapshot, if its last record is complete.
    pub(super) fn finish(self) -> Result<FeatureLevel, SnapshotError> {
        let format = self.format.unwrap_or(FeatureLevel::NEWEST);
        if self.pending.is_empty() { Ok(format) } else { Err(SnapshotError::Truncated) }
    }
}

/// Returns the first record of the stream and what follows it, if the record is complete.
fn split_record(stream: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = stream.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}
