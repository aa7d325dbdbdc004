//! The file `raft.redb`: small records that change rarely, such as the format, the owner of the log, the
//! current snapshot and the range of segments. Entries and the contents of snapshots are in other files.
//! redb's errors, and its panics on damaged pages, are turned into [`StoreError`].
//!
//! Functions that read records return a result within a result: the outer error is redb's, the inner one
//! names the record that is damaged.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::RwLock;
use protobuf::Message as _;
use raft::eraftpb::{HardState, SnapshotMetadata};
use redb::{Database, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use uuid::Uuid;

use super::checksum::{add_checksum, verify_checksum};
use super::log_state::{EntryId, LogState};
use super::wal::SegmentRange;
use super::{CompactedLog, InstallableSnapshot, MemberIdentity, StoreError};
use crate::TERM_OR_INDEX_MAX;

/// The file holds only a few small records.
const PAGE_CACHE_BYTES: usize = 1 << 20;

/// The open file, which the driver shares with the threads that write snapshots.
#[derive(Debug)]
pub(super) struct MetadataDb {
    /// `None` when closed.
    db: RwLock<Option<Database>>,
    path: PathBuf,
}

impl MetadataDb {
    pub(super) fn new(db: Database, path: PathBuf) -> Self {
        Self { db: RwLock::new(Some(db)), path }
    }

    pub(super) fn open(path: &Path) -> Result<Self, StoreError> {
        let db =
            guarded(path, "open", || Ok(Database::builder().set_cache_size(PAGE_CACHE_BYTES).open(path)?))?;
        Ok(Self::new(db, path.to_owned()))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn with_db<T>(&self, work: impl FnOnce(&Database) -> Result<T, DbError>) -> Result<T, DbError> {
        let db = self.db.read();
        work(db.as_ref().ok_or(redb::Error::DatabaseClosed)?)
    }

    pub(super) fn guarded<T>(
        &self,
        action: &'static str,
        work: impl FnOnce(&Database) -> Result<T, DbError>,
    ) -> Result<T, StoreError> {
        guarded(&self.path, action, || self.with_db(work))
    }

    /// Reads records that may be damaged.
    pub(super) fn read_checked<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<Result<T, DamagedRecord>, DbError>,
    ) -> Result<T, StoreError> {
        self.guarded("read", work)?.map_err(|what| corrupt(&self.path, what))
    }

    /// Fails if this program cannot read the format of the file.
    pub(super) fn check_format(&self) -> Result<(), StoreError> {
        let found = self.guarded("read", read_format)?;
        let found = found.ok_or_else(|| corrupt(&self.path, "the format version is damaged"))?;
        if found == FORMAT {
            return Ok(());
        }
        Err(StoreError::Format { path: self.path.clone(), found, known: FORMAT })
    }

    /// Has redb check its pages, among them the list of free ones, which no record's checksum covers. If the
    /// repair goes back to an earlier commit, `read` yields something else than before. Then the file is
    /// renamed, so that the next start does not take it for undamaged.
    pub(super) fn check_pages<T: PartialEq>(
        &self,
        before: &T,
        read: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<(), StoreError> {
        let check = || match self.db.write().as_mut() {
            Some(db) => Ok(db.check_integrity()?),
            None => Ok(true),
        };
        if guarded(&self.path, "check", check)? {
            return Ok(());
        }
        tracing::warn!(path = %self.path.display(), "list of free pages was damaged and has been rebuilt");
        if read()? == *before {
            return Ok(());
        }
        let aside = self.path.with_extension("damaged");
        fs::rename(&self.path, &aside).map_err(|error| StoreError::io("set aside", &aside, error))?;
        Err(corrupt(&aside, "its last commit is damaged"))
    }

    pub(super) fn close(&self) {
        let db = self.db.write().take();
        // redb may panic when it closes a file with damaged pages. Everything that matters is on disk
        // already.
        if catch_unwind(AssertUnwindSafe(move || drop(db))).is_err() {
            tracing::error!(path = %self.path.display(), "closing the file failed");
        }
    }
}

/// Runs `work`, and turns redb's errors and its panics on damaged pages into [`StoreError`].
pub(super) fn guarded<T>(
    path: &Path,
    action: &'static str,
    work: impl FnOnce() -> Result<T, DbError>,
) -> Result<T, StoreError> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|DbError(error)| store_error(path, action, *error)),
        Err(_) => Err(corrupt(path, format!("cannot {action} the file, its pages are inconsistent"))),
    }
}

fn store_error(path: &Path, action: &'static str, error: redb::Error) -> StoreError {
    match error {
        redb::Error::Io(source) if source.kind() == io::ErrorKind::InvalidData => {
            corrupt(path, format!("not a log ({source})"))
        }
        redb::Error::Io(source) => StoreError::io(action, path, source),
        redb::Error::DatabaseAlreadyOpen => StoreError::InUse { path: path.to_owned() },
        redb::Error::UpgradeRequired(_) | redb::Error::PreviousIo | redb::Error::DatabaseClosed => {
            StoreError::io(action, path, io::Error::other(error))
        }
        other => corrupt(path, other.to_string()),
    }
}

pub(super) fn corrupt(path: &Path, what: impl Into<String>) -> StoreError {
    StoreError::Corrupt { path: path.to_owned(), what: what.into() }
}

/// Version of the format, the same since 0.2.0. It grows whenever an older program could misread the file.
const FORMAT: u32 = 4;

pub(super) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");

/// Any of redb's errors, boxed because it is large and rare.
#[derive(Debug)]
pub(super) struct DbError(pub(super) Box<redb::Error>);

impl<E: Into<redb::Error>> From<E> for DbError {
    fn from(error: E) -> Self {
        DbError(Box::new(error.into()))
    }
}

/// Says which record is damaged.
pub(super) type DamagedRecord = String;

/// Keys of the `meta` table.
pub(super) mod key {
    pub const FORMAT: &str = "format";
    pub const NAME: &str = "name";
    pub const ID: &str = "id";
    pub const GROUP: &str = "group";
    pub const BASE: &str = "base";
    pub(crate) const SNAPSHOT: &str = "snapshot";
    pub(crate) const SNAPSHOT_FILE: &str = "stage";
    pub const SEGMENTS: &str = "segments";
}

/// Reads the format version, before any other record is trusted. `None`: it is absent or damaged.
pub(super) fn read_format(db: &Database) -> Result<Option<u32>, DbError> {
    let transaction = db.begin_read()?;
    let Some(bytes) = read_meta(&transaction, key::FORMAT)? else {
        return Ok(None);
    };
    Ok(bytes.as_slice().try_into().ok().map(u32::from_le_bytes))
}

/// Reads the owner of the log, and what is known of the log without its entries.
pub(super) fn read_head(db: &Database) -> Result<Result<(MemberIdentity, LogState), DamagedRecord>, DbError> {
    let transaction = db.begin_read()?;
    let meta = |name: &'static str| {
        let found = read_meta(&transaction, name)?;
        Ok::<_, DbError>(found.ok_or_else(|| format!("record `{name}` is damaged")))
    };
    let identity = decode_identity(meta(key::NAME)?, meta(key::ID)?, meta(key::GROUP)?);
    let log_state = decode_log_state(meta(key::BASE)?, meta(key::SNAPSHOT)?, meta(key::SNAPSHOT_FILE)?);
    Ok(identity.and_then(|identity| Ok((identity, log_state?))))
}

/// Reads which segments hold the entries.
pub(super) fn read_segment_range(db: &Database) -> Result<Result<SegmentRange, DamagedRecord>, DbError> {
    let bytes = read_meta(&db.begin_read()?, key::SEGMENTS)?;
    let range = bytes.as_deref().and_then(decode_segment_range);
    Ok(range.ok_or_else(|| format!("record `{}` is damaged", key::SEGMENTS)))
}

fn decode_segment_range(bytes: &[u8]) -> Option<SegmentRange> {
    let (numbers, state) = bytes.split_first_chunk::<24>()?;
    let number = |at: usize| Some(u64::from_le_bytes(*numbers.get(at..)?.first_chunk()?));
    let (first, newest, first_sequence) = (number(0)?, number(8)?, number(16)?);
    let state = HardState::parse_from_bytes(state).ok()?;
    (first <= newest).then_some(SegmentRange { first, newest, first_sequence, hard_state: state })
}

/// Records which segments hold the entries.
pub(super) fn write_segment_range(
    transaction: &WriteTransaction,
    range: &SegmentRange,
) -> Result<(), DbError> {
    let mut bytes = Vec::new();
    for number in [range.first, range.newest, range.first_sequence] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    bytes.extend_from_slice(&encode(&range.hard_state));
    write_meta(transaction, key::SEGMENTS, &bytes)
}

fn decode_identity(
    name: Result<Vec<u8>, DamagedRecord>,
    id: Result<Vec<u8>, DamagedRecord>,
    raft_group: Result<Vec<u8>, DamagedRecord>,
) -> Result<MemberIdentity, DamagedRecord> {
    let name = String::from_utf8(name?).map_err(|_| "the master's name is damaged")?;
    let id = id?.try_into().map(u64::from_le_bytes).map_err(|_| "the master's id is damaged")?;
    let raft_group = Uuid::from_slice(&raft_group?).map_err(|_| "the cluster's id is damaged")?;
    Ok(MemberIdentity { name, id, raft_group })
}

fn decode_log_state(
    base: Result<Vec<u8>, DamagedRecord>,
    snapshot: Result<Vec<u8>, DamagedRecord>,
    file_number: Result<Vec<u8>, DamagedRecord>,
) -> Result<LogState, DamagedRecord> {
    let base: [u8; 16] = base?.try_into().map_err(|_| "the begin of the log is damaged")?;
    let (index, term) = base.split_at(8);
    let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let base = EntryId { index: number(index), term: number(term) };
    let (chunk_count, meta) = decode_snapshot(&snapshot?)?;
    let file_number = file_number?.try_into().map(u64::from_le_bytes);
    let file_number = file_number.map_err(|_| "the snapshot's record is damaged")?;
    Ok(LogState::new(base, HardState::default(), meta, file_number, chunk_count))
}

/// Decodes how many chunks the snapshot has, and its metadata.
fn decode_snapshot(record: &[u8]) -> Result<(u32, SnapshotMetadata), DamagedRecord> {
    let (chunk_count, meta) = record.split_first_chunk().ok_or("the snapshot's record is damaged")?;
    let meta = SnapshotMetadata::parse_from_bytes(meta).map_err(|_| "the snapshot's record is damaged")?;
    Ok((u32::from_le_bytes(*chunk_count), meta))
}

/// Checks what is true of every log that this program has written.
pub(super) fn check_invariants(log_state: &LogState) -> Result<(), DamagedRecord> {
    let (snapshot, commit) = (log_state.snapshot().index, log_state.hard_state().commit);
    let (base, last) = (log_state.base().index, log_state.last_index());
    let term = log_state.hard_state().term;
    if term >= TERM_OR_INDEX_MAX {
        return Err(format!("term {term} is impossible"));
    }
    if base <= snapshot && snapshot <= commit && commit <= last {
        return Ok(());
    }
    Err(format!("begin {base}, snapshot {snapshot}, commit {commit} and end {last} are out of order"))
}

/// Makes a snapshot from the leader the current one; the log begins after it.
pub(super) fn install_snapshot(
    transaction: &WriteTransaction,
    received: &InstallableSnapshot,
    range: &SegmentRange,
) -> Result<(), DbError> {
    let InstallableSnapshot { meta, file_number, chunk_count } = received;
    write_snapshot(transaction, meta, *file_number, *chunk_count)?;
    write_meta(transaction, key::BASE, &base_bytes(EntryId { index: meta.index, term: meta.term }))?;
    write_segment_range(transaction, range)
}

/// Makes a snapshot of this member's own state the current one; the log begins with the segment `first`.
/// Returns `false` if there already is a snapshot that is as new.
pub(super) fn commit_compaction(
    db: &Database,
    compacted: &CompactedLog,
    first: u64,
) -> Result<bool, DbError> {
    let transaction = db.begin_write()?;
    if snapshot_index(&transaction)? >= compacted.meta.index {
        return Ok(false);
    }
    write_snapshot(&transaction, &compacted.meta, compacted.file_number, compacted.chunk_count)?;
    write_meta(&transaction, key::BASE, &base_bytes(compacted.base))?;
    let range = segment_range_for_update(&transaction)?;
    write_segment_range(&transaction, &SegmentRange { first, ..range })?;
    transaction.commit()?;
    Ok(true)
}

/// Records which segment is the newest. The oldest one is read again, because another thread may have changed
/// it.
pub(super) fn write_newest_segment(transaction: &WriteTransaction, newest: u64) -> Result<(), DbError> {
    let range = segment_range_for_update(transaction)?;
    write_segment_range(transaction, &SegmentRange { newest, ..range })
}

fn segment_range_for_update(transaction: &WriteTransaction) -> Result<SegmentRange, DbError> {
    let bytes = read_meta_for_update(transaction, key::SEGMENTS)?;
    bytes.as_deref().and_then(decode_segment_range).ok_or_else(|| damaged_now(key::SEGMENTS))
}

fn snapshot_index(transaction: &WriteTransaction) -> Result<u64, DbError> {
    let bytes = read_meta_for_update(transaction, key::SNAPSHOT)?;
    let found = bytes.and_then(|bytes| decode_snapshot(&bytes).ok());
    Ok(found.ok_or_else(|| damaged_now(key::SNAPSHOT))?.1.index)
}

/// The error for a damaged record that was whole when the log was opened.
fn damaged_now(name: &str) -> DbError {
    DbError(Box::new(redb::Error::Corrupted(format!("record `{name}` is damaged"))))
}

/// Returns the hard state that a new log begins with.
pub(super) fn initial_hard_state(meta: &SnapshotMetadata) -> HardState {
    HardState { term: meta.term, commit: meta.index, ..HardState::default() }
}

/// Writes all records of a new log that begins with `first`, and whose only segment is empty.
pub(super) fn write_initial(
    db: &Database,
    identity: &MemberIdentity,
    first: &InstallableSnapshot,
    range: &SegmentRange,
) -> Result<(), DbError> {
    let transaction = db.begin_write()?;
    write_meta(&transaction, key::FORMAT, &FORMAT.to_le_bytes())?;
    write_meta(&transaction, key::NAME, identity.name.as_bytes())?;
    write_meta(&transaction, key::ID, &identity.id.to_le_bytes())?;
    write_meta(&transaction, key::GROUP, identity.raft_group.as_bytes())?;
    install_snapshot(&transaction, first, range)?;
    Ok(transaction.commit()?)
}

fn write_snapshot(
    transaction: &WriteTransaction,
    meta: &SnapshotMetadata,
    file_number: u64,
    chunk_count: u32,
) -> Result<(), DbError> {
    let mut record = chunk_count.to_le_bytes().to_vec();
    record.extend_from_slice(&encode(meta));
    write_meta(transaction, key::SNAPSHOT, &record)?;
    write_meta(transaction, key::SNAPSHOT_FILE, &file_number.to_le_bytes())
}

pub(super) fn read_meta(transaction: &ReadTransaction, name: &str) -> Result<Option<Vec<u8>>, DbError> {
    meta_in(&transaction.open_table(META)?, name)
}

/// Reads a record in the transaction that is going to change it.
fn read_meta_for_update(transaction: &WriteTransaction, name: &str) -> Result<Option<Vec<u8>>, DbError> {
    meta_in(&transaction.open_table(META)?, name)
}

fn meta_in(
    table: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
) -> Result<Option<Vec<u8>>, DbError> {
    let record = table.get(name)?;
    Ok(record.and_then(|record| verify_checksum(name.as_bytes(), record.value()).map(<[u8]>::to_vec)))
}

pub(super) fn write_meta(transaction: &WriteTransaction, name: &str, bytes: &[u8]) -> Result<(), DbError> {
    let mut table = transaction.open_table(META)?;
    table.insert(name, add_checksum(name.as_bytes(), bytes).as_slice())?;
    Ok(())
}

fn encode(message: &impl protobuf::Message) -> Vec<u8> {
    message.write_to_bytes().expect("raft's messages have no required fields, so encoding cannot fail")
}

fn base_bytes(base: EntryId) -> [u8; 16] {
    (u128::from(base.term) << 64 | u128::from(base.index)).to_le_bytes()
}
