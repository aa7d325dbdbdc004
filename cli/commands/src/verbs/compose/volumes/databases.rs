//! Recognizes the files of databases in a local folder. They are data whether or not git ignores them, and are only valid together.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use blobs::edits::{Fingerprint, short_hash};
use compose::translate::KeptFolder;

const SQLITE_MAGIC: &[u8] = b"SQLite format 3\0";
/// The byte of a SQLite file that is 2 in WAL mode.
const WRITE_VERSION_AT: usize = 18;
/// What SQLite appends to the name of a database for the files beside it.
const LOG_ENDINGS: [&str; 3] = ["-wal", "-journal", INDEX_ENDING];
/// The index of the write-ahead log. Readers change it too, and SQLite rebuilds it.
const INDEX_ENDING: &str = "-shm";
const NAME_BYTES_MAX: usize = 255;
/// The files that mark the data directory of PostgreSQL, of MySQL or MariaDB, and of MongoDB.
const DIRECTORY_MARKS: [&str; 3] = ["PG_VERSION", "ibdata1", "WiredTiger"];

/// What a file belongs to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Database {
    Sqlite,
    /// It is in WAL mode and mounted by itself, so the latest writes of a task are in its container.
    SqliteWithHiddenLog,
    /// A database that takes a whole directory.
    Directory,
}

/// Returns the databases among the `edited` paths of a folder, and those whose logs are among them.
pub fn find(folder: &KeptFolder, edited: &[OsString]) -> BTreeMap<OsString, Database> {
    let paths = edited.iter().cloned().chain(edited.iter().filter_map(|path| database_of_log(path)));
    paths.filter_map(|path| Some((path.clone(), kind_of(folder, Path::new(&path))?))).collect()
}

fn kind_of(folder: &KeptFolder, path: &Path) -> Option<Database> {
    let is_marked =
        |outer: &Path| DIRECTORY_MARKS.iter().any(|mark| folder.path.join(outer).join(mark).exists());
    if folder.only.is_none() && path.ancestors().any(is_marked) {
        return Some(Database::Directory);
    }

    let whole = folder.path.join(path);
    if !whole.is_file() {
        return None;
    }
    let mut header = [0; WRITE_VERSION_AT + 1];
    File::open(whole).ok()?.read_exact(&mut header).ok()?;
    if !header.starts_with(SQLITE_MAGIC) {
        None
    } else if folder.only.is_some() && header[WRITE_VERSION_AT] == 2 {
        Some(Database::SqliteWithHiddenLog)
    } else {
        Some(Database::Sqlite)
    }
}

/// Returns the paths that the logs of a SQLite database at `path` would have.
pub(crate) fn logs_of(path: &OsStr) -> Vec<OsString> {
    let name_bytes = Path::new(path).file_name().map_or(0, OsStr::len);
    let endings = LOG_ENDINGS.iter().filter(|ending| name_bytes + ending.len() <= NAME_BYTES_MAX);
    endings.map(|ending| OsString::from_iter([path, OsStr::new(ending)])).collect()
}

/// Returns the path of the database, if `path` is named like one of its logs.
pub(crate) fn database_of_log(path: &OsStr) -> Option<OsString> {
    let database = LOG_ENDINGS.iter().find_map(|ending| path.as_bytes().strip_suffix(ending.as_bytes()))?;
    Some(OsStr::from_bytes(database).to_owned())
}

/// Whether a log with this content may have writes that its database lacks.
pub(crate) fn holds_writes(log: &OsStr, content: Fingerprint) -> bool {
    let is_empty = content == Fingerprint::Absent || content == Fingerprint::File(short_hash(b""));
    !is_empty && !log.as_bytes().ends_with(INDEX_ENDING.as_bytes())
}
