//! The data directory of a log: which group and which process use it, how a new log is put in place and an
//! old one set aside. The formats of the files are the business of other modules.

use std::fs::{self, File, TryLockError};
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use redb::Database;
use system::files;
use uuid::Uuid;

use super::metadata::{self, guarded};
use super::snapshot_files::{snapshot_file_name, snapshot_file_number, write_snapshot_file};
use super::wal::{SegmentSizes, StoreDirectory, Wal, is_log_file, segment_name, segment_number};
use super::{InitialSnapshot, InstallableSnapshot, MemberIdentity, StoreError};

const METADATA_FILE: &str = "raft.redb";
/// Metadata of a log that is being created. The file is renamed to `METADATA_FILE` when the log is complete,
/// so that a crash leaves all or nothing.
const UNFINISHED_FILE: &str = "raft.redb.new";
/// Locked by the process that uses the directory. Contains the group's id, so that a lost log is noticed.
const LOCK_FILE: &str = "raft.lock";
/// How the names begin of everything that masters keep in their data directories.
pub const OWN_NAME_PREFIXES: [&str; 6] =
    ["raft", "join-ticket", "before-recover", "former-masters", "keys.pem", "rest.sock"];

pub(super) fn metadata_path(dir: &Path) -> PathBuf {
    dir.join(METADATA_FILE)
}

/// Whether a log was ever created in `dir`.
pub(super) fn exists(dir: &Path) -> bool {
    dir.join(METADATA_FILE).exists() || recorded_group(dir).is_some()
}

/// Whether a file of this name may be what is left of a log that was being created when the process died.
pub(super) fn is_leftover(name: &str) -> bool {
    [LOCK_FILE, UNFINISHED_FILE].contains(&name) || is_data_file(name)
}

/// Whether this is the name of a segment or snapshot file.
pub(super) fn is_data_file(name: &str) -> bool {
    is_log_file(name) || snapshot_file_number(name).is_some()
}

/// Fails if the directory held a log whose metadata file is missing now.
pub(super) fn check_not_lost(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join(METADATA_FILE);
    match recorded_group(dir) {
        Some(raft_group) if !path.exists() => Err(StoreError::Missing { path, raft_group }),
        _ => Ok(()),
    }
}

/// Returns a number that no segment or snapshot file in `dir` has.
pub(super) fn unused_number(dir: &Path) -> Result<u64, StoreError> {
    let names = StoreDirectory::at(dir).names()?;
    Ok(names
        .iter()
        .filter_map(|name| segment_number(name).or_else(|| snapshot_file_number(name)))
        .max()
        .unwrap_or(0)
        + 1)
}

/// Writes a complete log beside the place where it is to be, and closes it. Its first segment and its first
/// snapshot file have this `number`.
pub(super) fn build_new_log(
    dir: &Path,
    identity: &MemberIdentity,
    first: InitialSnapshot<'_>,
    number: u64,
    sizes: SegmentSizes,
) -> Result<(), StoreError> {
    let path = dir.join(UNFINISHED_FILE);
    if path.exists() {
        fs::remove_file(&path).map_err(|error| StoreError::io("replace", &path, error))?;
    }
    let state = metadata::initial_hard_state(&first.meta);
    let first = write_initial_snapshot(StoreDirectory::at(dir), identity, first, number)?;
    let wal = Wal::create(StoreDirectory::at(dir), identity.raft_group, number, state, sizes)?;
    guarded(&path, "create", || {
        let db = Database::builder()
            .create_file(files::private_options().read(true).write(true).create_new(true).open(&path)?)?;
        metadata::write_initial(&db, identity, &first, wal.range())
    })
}

/// Writes the snapshot that a log begins with.
pub(super) fn write_initial_snapshot(
    folder: StoreDirectory,
    identity: &MemberIdentity,
    first: InitialSnapshot<'_>,
    number: u64,
) -> Result<InstallableSnapshot, StoreError> {
    let chunks = first.chunks.map(|chunk| chunk.map_err(StoreError::Source));
    let (file_number, chunk_count) = write_snapshot_file(folder, identity.raft_group, number, chunks)?;
    Ok(InstallableSnapshot { meta: first.meta, file_number, chunk_count })
}

/// Puts the log written by [`build_new_log`] into use, by renaming its metadata file.
pub(super) fn put_in_place(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join(METADATA_FILE);
    fs::rename(dir.join(UNFINISHED_FILE), &path).map_err(|error| StoreError::io("create", &path, error))?;
    sync_dir(dir)
}

/// Links the files of a closed log into the directory `aside`, whose earlier contents are removed. `file_number` is that of
/// the snapshot's file, which has `chunk_count` chunks.
pub(super) fn set_aside(
    dir: &Path,
    aside: &Path,
    segments: RangeInclusive<u64>,
    file_number: u64,
    chunk_count: u32,
) -> Result<(), StoreError> {
    match fs::remove_dir_all(aside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(StoreError::io("replace", aside, error));
        }
        _ => {}
    }
    files::make_dir(aside, files::PRIVATE).map_err(|error| StoreError::io("create", aside, error))?;
    let snapshot = (chunk_count > 0).then(|| snapshot_file_name(file_number));
    for name in segments.map(segment_name).chain(snapshot).chain([METADATA_FILE.to_owned()]) {
        let path = aside.join(&name);
        fs::hard_link(dir.join(&name), &path).map_err(|error| StoreError::io("create", &path, error))?;
    }
    sync_dir(aside)?;
    sync_dir(dir)
}

/// Locks the directory for this process, and creates it if necessary. The system releases the lock when the
/// file is closed, also when the process dies. Other users have no rights in the directory afterwards.
pub(super) fn lock(dir: &Path) -> Result<File, StoreError> {
    files::prepare_data_dir(dir, files::PRIVATE, &OWN_NAME_PREFIXES)
        .map_err(|error| StoreError::io("use", dir, error))?;
    let path = dir.join(LOCK_FILE);
    let open = files::private_options().read(true).write(true).create(true).truncate(false).open(&path);
    let file = open.map_err(|error| StoreError::io("use", &path, error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StoreError::InUse { path: dir.to_owned() }),
        Err(TryLockError::Error(error)) => Err(StoreError::io("lock", &path, error)),
    }
}

/// Returns the id of the group whose log the directory held last.
fn recorded_group(dir: &Path) -> Option<String> {
    let text = fs::read_to_string(dir.join(LOCK_FILE)).ok()?;
    (!text.trim().is_empty()).then(|| text.trim().to_owned())
}

pub(super) fn record_group(dir: &Path, raft_group: Uuid) -> Result<(), StoreError> {
    let (text, lock) = (raft_group.to_string(), dir.join(LOCK_FILE));
    if recorded_group(dir).as_deref() == Some(&text) {
        return Ok(());
    }
    fs::write(&lock, text).map_err(|error| StoreError::io("write to", &lock, error))
}

fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| StoreError::io("sync", dir, error))
}
