//! Converts logs of older formats to the current one. Formats 1 to 3 kept the chunks of snapshots in a table
//! of `raft.redb`; formats 1 and 2 kept entries and hard state there as well. The old format is in force
//! until one transaction at the end, so a conversion that was interrupted by a crash is simply repeated.

use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState};
use redb::{Database, ReadOnlyTable, ReadableDatabase, TableDefinition};

use super::checksum::verify_checksum;
use super::log_state::LogState;
use super::metadata::{self, DamagedRecord, DbError, MetadataDb, key};
use super::snapshot_files::write_snapshot_file;
use super::wal::{SegmentRange, SegmentSizes, StoreDirectory, Wal, is_log_file};
use super::{MemberIdentity, StoreError};

/// The entries, by index.
const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const HARD_STATE: &str = "hard state";
/// The chunks of all snapshots, by the number of the snapshot and of the chunk.
const CHUNKS: TableDefinition<(u64, u32), &[u8]> = TableDefinition::new("snapshot");
/// Format 1 had no record of the snapshot's number, which was the snapshot's index.
const FORMAT_WITHOUT_FILE_NUMBER: u32 = 1;
/// Formats up to this one had no segments.
const FORMAT_WITHOUT_SEGMENTS: u32 = 2;

/// Number of the first segment.
const FIRST_SEGMENT: u64 = 1;
/// Maximum number of bytes of entries in a frame, unless there is only one.
const FRAME_BYTES_MAX: u64 = 1 << 20;

/// A log of an old format whose records have been checked.
#[derive(PartialEq)]
struct OldLog {
    identity: MemberIdentity,
    log_state: LogState,
}

/// Converts a log of an old format to the current one.
pub(super) fn upgrade(
    file: &MetadataDb,
    folder: &StoreDirectory,
    format: u32,
    sizes: SegmentSizes,
) -> Result<(), StoreError> {
    let read = || file.read_checked(|db| read(db, format));
    let old = read()?;
    file.check_pages(&old, read)?;
    let range =
        if format <= FORMAT_WITHOUT_SEGMENTS { Some(copy_entries(file, folder, &old, sizes)?) } else { None };
    let file_number = copy_chunks(file, folder, &old)?;
    file.guarded("write to", |db| finish(db, file_number, range.as_ref()))?;
    tracing::info!(path = %file.path().display(), format, "log converted to the current format");
    Ok(())
}

/// Reads and checks what is in `raft.redb`, except for the chunks of the snapshot.
fn read(db: &Database, format: u32) -> Result<Result<OldLog, DamagedRecord>, DbError> {
    let (identity, mut log_state) = match metadata::read_head(db, format > FORMAT_WITHOUT_FILE_NUMBER)? {
        Ok(found) => found,
        Err(damage) => return Ok(Err(damage)),
    };
    if format > FORMAT_WITHOUT_SEGMENTS {
        return Ok(Ok(OldLog { identity, log_state }));
    }
    let transaction = db.begin_read()?;
    let state = metadata::read_meta(&transaction, HARD_STATE)?;
    let Some(state) = state.and_then(|bytes| HardState::parse_from_bytes(&bytes).ok()) else {
        return Ok(Err("the hard state is damaged".into()));
    };
    log_state.set_hard_state(&state);
    for record in transaction.open_table(LOG)?.range::<u64>(..)? {
        let (index, value) = record?;
        match decode(index.value(), value.value()) {
            Ok(entry) if entry.index == log_state.last_index() + 1 => log_state.push(&entry),
            Ok(entry) => return Ok(Err(format!("entry {} has no predecessor", entry.index))),
            Err(damage) => return Ok(Err(damage)),
        }
    }
    Ok(metadata::check_invariants(&log_state).map(|()| OldLog { identity, log_state }))
}

/// Reads the entries from `low` on: at most `FRAME_BYTES_MAX`, but at least one if there is one.
fn read_entries(db: &Database, low: u64) -> Result<Result<Vec<Entry>, DamagedRecord>, DbError> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for record in db.begin_read()?.open_table(LOG)?.range(low..)? {
        let (index, value) = record?;
        let entry = match decode(index.value(), value.value()) {
            Ok(entry) => entry,
            Err(damage) => return Ok(Err(damage)),
        };
        bytes += u64::from(entry.compute_size());
        if bytes > FRAME_BYTES_MAX && !entries.is_empty() {
            break;
        }
        entries.push(entry);
    }
    Ok(Ok(entries))
}

fn decode(index: u64, record: &[u8]) -> Result<Entry, DamagedRecord> {
    let bytes =
        verify_checksum(&index.to_le_bytes(), record).ok_or_else(|| format!("entry {index} is damaged"))?;
    match Entry::parse_from_bytes(bytes) {
        Ok(entry) if entry.index == index => Ok(entry),
        _ => Err(format!("entry {index} is damaged")),
    }
}

/// Writes the entries into segments. Existing segment files are left from an interrupted conversion.
fn copy_entries(
    file: &MetadataDb,
    folder: &StoreDirectory,
    old: &OldLog,
    sizes: SegmentSizes,
) -> Result<SegmentRange, StoreError> {
    for name in folder.names()?.iter().filter(|name| is_log_file(name)) {
        folder.remove(name)?;
    }
    let state = old.log_state.hard_state();
    let mut wal = Wal::create(folder.clone(), old.identity.raft_group, FIRST_SEGMENT, state.clone(), sizes)?;
    let mut next = old.log_state.first_index();
    while next <= old.log_state.last_index() {
        let entries = file.read_checked(|db| read_entries(db, next))?;
        if !wal.encode(&entries, state) {
            wal.begin_segment(state)?;
        }
        wal.write(&entries)?;
        next += entries.len() as u64;
    }
    wal.close()?;
    Ok(wal.range().clone())
}

/// Writes the chunks of the snapshot into a file of their own, with the same number as before.
fn copy_chunks(file: &MetadataDb, folder: &StoreDirectory, old: &OldLog) -> Result<u64, StoreError> {
    let (number, count) = old.log_state.snapshot_file();
    let table = file.guarded("read", |db| Ok(db.begin_read()?.open_table(CHUNKS)?))?;
    let chunks =
        (0..count).map(|chunk_number| file.read_checked(|_| read_chunk(&table, number, chunk_number)));
    Ok(write_snapshot_file(folder.clone(), old.identity.raft_group, number, chunks)?.0)
}

fn read_chunk(
    table: &ReadOnlyTable<(u64, u32), &'static [u8]>,
    file_number: u64,
    chunk_number: u32,
) -> Result<Result<Vec<u8>, DamagedRecord>, DbError> {
    let key = [&file_number.to_le_bytes()[..], &chunk_number.to_le_bytes()].concat();
    let record = table.get((file_number, chunk_number))?;
    let chunk = record.as_ref().and_then(|record| verify_checksum(&key, record.value()));
    Ok(chunk.map(<[u8]>::to_vec).ok_or_else(|| format!("chunk {chunk_number} of the snapshot is damaged")))
}

/// Removes the old tables and records the current format. `range` lists the segments, if any were written.
fn finish(db: &Database, file_number: u64, range: Option<&SegmentRange>) -> Result<(), DbError> {
    let transaction = db.begin_write()?;
    transaction.delete_table(CHUNKS)?;
    if let Some(range) = range {
        transaction.delete_table(LOG)?;
        transaction.open_table(metadata::META)?.remove(HARD_STATE)?;
        metadata::write_segment_range(&transaction, range)?;
    }
    metadata::write_meta(&transaction, key::SNAPSHOT_FILE, &file_number.to_le_bytes())?;
    metadata::write_meta(&transaction, key::FORMAT, &metadata::FORMAT.to_le_bytes())?;
    Ok(transaction.commit()?)
}
