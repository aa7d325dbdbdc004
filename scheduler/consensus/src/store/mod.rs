//! The durable log of one member: its entries, its hard state and its current snapshot. [`LogStore`] is the
//! trait, [`DiskStore`] keeps the log on disk, and [`MemoryStore`] in memory, for tests. Nothing here knows
//! what an entry means or which member leads.
//!
//! The members in force (conf state) have no record of their own: they are those of the snapshot, changed by
//! the entries after it. Therefore the commit index must be on disk before a membership change is applied;
//! `RaftNode` ensures that.

mod checksum;
mod data_dir;
mod disk;
mod log_state;
mod memory;
mod metadata;
mod promises;
mod snapshot_files;
mod snapshot_sink;
mod timed;
pub mod wal;

#[cfg(test)]
mod corruption_tests;
#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod doubt_tests;
#[cfg(test)]
mod recording_disk;
#[cfg(test)]
mod snapshot_tests;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use raft::eraftpb::{Entry, HardState, SnapshotMetadata};
use uuid::Uuid;

pub use data_dir::OWN_NAME_PREFIXES;
pub use disk::DiskStore;
pub use log_state::{EntryId, LogState};
pub use memory::{DiskFault, MemoryDisk, MemoryStore};
pub use promises::Promises;
pub use snapshot_sink::{SinkFactory, SnapshotSink, StagedSnapshot};
pub(crate) use timed::TimedStore;
pub use timed::{CommitLatency, CommitStats, DiskOperations};

/// The chunks of a snapshot, read from the store on demand. Reading blocks: do not read on a runtime thread.
/// The chunks stay as they are while they are read, even if a newer snapshot replaces this one meanwhile.
pub type SnapshotChunks = Box<dyn Iterator<Item = Result<Vec<u8>, StoreError>> + Send>;

/// The member that a log belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberIdentity {
    /// Name of the master, as given on the command line.
    pub name: String,
    /// Id of the master in the group; never 0.
    pub id: u64,
    /// Id of the group, drawn when the group was founded.
    pub raft_group: Uuid,
}

/// The durable log of one member. Terms, indexes and states are answered from memory.
pub trait LogStore: Send + 'static {
    /// Returns what is known of the log without reading it.
    fn log_state(&self) -> &LogState;

    /// Returns what this member has promised, if the log may have lost its last records. That lasts, across restarts, until a
    /// write has [`WriteBatch::ends_doubt`].
    fn doubt(&self) -> Option<Promises>;

    /// Returns the entries `[low, high)`, which must exist: at most `max_bytes` together, but at least one.
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError>;

    /// Returns the chunks of the current snapshot in order, as a view that later writes do not change.
    fn snapshot_chunks(&self) -> Result<SnapshotChunks, StoreError>;

    /// Returns a factory of sinks, which take the chunks of a snapshot before it becomes the current one.
    fn sink_factory(&self) -> SinkFactory;

    /// Prepares to make a snapshot of this member's own state the current one, with which the log begins
    /// after `compact`. What the snapshot covers must be committed on disk. The returned function does the
    /// work, on any thread and beside other commits. A crash leaves all or nothing of it.
    fn prepare_compaction(&self, meta: SnapshotMetadata, compact: u64) -> Result<Compaction, StoreError>;

    /// Takes note of a finished compaction, without waiting for a disk. Until then the store answers as
    /// before.
    fn finish_compaction(&mut self, compacted: CompactedLog);

    /// Makes `write` durable. A crash leaves all or nothing of a write without a snapshot. A write with a snapshot has two parts
    /// (see [`DiskStore`]), and a crash may leave only the first part ([`DiskFault::FailHalfway`]). After an error the store must
    /// not be used again.
    fn commit(&mut self, write: WriteBatch) -> Result<(), StoreError>;
}

/// Changes that are made durable together.
#[derive(Clone, Debug, Default)]
pub struct WriteBatch {
    /// A snapshot from the leader, which replaces the log.
    pub install: Option<InstallableSnapshot>,
    /// Entries to append, in order. They replace all existing ones from the first one's index on.
    pub entries: Vec<Entry>,
    /// A new term, vote or commit index.
    pub hard_state: Option<HardState>,
    /// The leader that the entries come from, if it is known.
    pub leader: Option<u64>,
    /// Whether the log is known to be whole again (see [`LogStore::doubt`]).
    pub ends_doubt: bool,
}

/// A snapshot whose chunks are on disk, ready to become the current one: from the leader, or the first of a new
/// log.
#[derive(Clone, Debug)]
#[allow(missing_docs)] // index, term and members; number of the file, and how many chunks it has
pub struct InstallableSnapshot {
    pub meta: SnapshotMetadata,
    pub file_number: u64,
    pub chunk_count: u32,
}

/// Makes a staged snapshot the current one, durably; can run on any thread. Returns `None`, and removes the
/// chunks, if a snapshot that is as new has come from the leader meanwhile, or if the disk is full. After an
/// error the store must not be used again.
pub type Compaction = Box<dyn FnOnce(StagedSnapshot) -> Result<Option<CompactedLog>, StoreError> + Send>;

/// A compaction that is done on disk, and of which the store has not taken note yet.
#[derive(Debug)]
pub struct CompactedLog {
    meta: SnapshotMetadata,
    file_number: u64,
    chunk_count: u32,
    base: EntryId,
    first_segment: u64,
}

/// The snapshot that a new log begins with.
pub struct InitialSnapshot<'a> {
    /// Index, term and members. Index 0 without members means that the log is empty until a leader sends the
    /// state.
    pub meta: SnapshotMetadata,
    /// The state at that index, in chunks.
    pub chunks: Box<dyn Iterator<Item = io::Result<Vec<u8>>> + 'a>,
}

impl<'a> InitialSnapshot<'a> {
    /// Returns the empty beginning of a new member's log.
    pub fn empty() -> Self {
        Self { meta: SnapshotMetadata::default(), chunks: Box::new(std::iter::empty()) }
    }

    /// Returns the beginning of a new group's log.
    pub fn new(meta: SnapshotMetadata, chunks: impl IntoIterator<Item = Vec<u8>, IntoIter: 'a>) -> Self {
        Self { meta, chunks: Box::new(chunks.into_iter().map(Ok)) }
    }
}

/// What to do when the log of a master is lost. With an old copy, a majority can elect a leader that lacks acknowledged changes.
const LOST_LOG_ADVICE: &str = "start the other masters that are off. Once most of them are up, move the directory away and \
                               join again as a new master; restore a backup only if most disks are lost. Never use an old \
                               copy of the directory: it lacks acknowledged changes, which could be lost on all masters";

/// Errors of a store. The text names the path and the way out.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // each text says what its fields are
pub enum StoreError {
    /// The bytes on disk differ from those that were written.
    #[error(
        "{}: {what}; the log is damaged and is not used: {}",
        path.display(),
        LOST_LOG_ADVICE
    )]
    Corrupt { path: PathBuf, what: String },
    /// The log was written by another version of this program.
    #[error(
        "{} has format {found}, this program knows format {known}: start it with the version that wrote it",
        path.display()
    )]
    Format { path: PathBuf, found: u32, known: u32 },
    /// The directory belongs to another master.
    #[error(
        "{} belongs to master `{found}`, not to `{given}`: give this master a data directory of its own, or \
         its own name",
        path.display()
    )]
    WrongMaster { path: PathBuf, found: String, given: String },
    /// Another process uses the directory.
    #[error(
        "{} is in use by another process: end that one first, or give another data directory",
        path.display()
    )]
    InUse { path: PathBuf },
    /// The directory was used before, but its log is missing.
    #[error(
        "{} is missing, though this directory held the log of cluster {raft_group}: {}",
        path.display(),
        LOST_LOG_ADVICE
    )]
    Missing { path: PathBuf, raft_group: String },
    /// Access to the disk failed, or is not permitted.
    #[error("cannot {action} {}: {source}; {}", path.display(), advice(source))]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// The state that a new log is to begin with cannot be read.
    #[error("cannot read the state to begin with: {0}")]
    Source(io::Error),
    /// The caller broke a rule of the log.
    #[error("{}: {what}", path.display())]
    Misuse { path: PathBuf, what: String },
}

impl StoreError {
    fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        StoreError::Io { action, path: path.to_owned(), source }
    }
}

/// Returns `None`, and logs it, if a step of writing a snapshot has found no room on the disk.
pub(crate) fn unless_disk_full<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(StoreError::Io { path, source, .. }) if is_disk_full(&source) => {
            let path = path.display();
            tracing::warn!(%path, error = %source, "no room for a snapshot: the log grows until there is");
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Whether an I/O error means that there is no room for the file.
fn is_disk_full(error: &io::Error) -> bool {
    let kind = error.kind();
    matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge)
}

/// Returns what an operator can do about an I/O error.
fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        _ if is_disk_full(error) => "make room and start again: nothing that was acknowledged is lost",
        io::ErrorKind::PermissionDenied => "the data directory must be writable by this user",
        io::ErrorKind::ReadOnlyFilesystem => {
            "the file system is read-only, perhaps after an error of its disk (`dmesg`): make it writable and start again"
        }
        _ => "check the disk and the path of the data directory, then start again",
    }
}
