//! Unpacks tar archives into a [`ConfinedDir`], within limits and without owners.

use std::borrow::Cow;
use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use tar::{Archive, Entry, EntryType};
use tokio_util::sync::CancellationToken;

use crate::limits::{ARCHIVE_BYTES_MAX, ARCHIVE_ENTRIES_MAX, ARCHIVE_HEADER_BYTES_MAX, ARCHIVE_LEVELS_MAX};
use crate::{ConfinedDir, check_not_cancelled};

/// Limits for the content of an archive, so that no archive can fill the disk or the memory.
#[derive(Clone, Copy)]
pub struct ArchiveLimits {
    /// Bytes of all files together.
    pub bytes: u64,
    /// Number of files, directories and links, also of directories that only the paths of others name.
    pub entries: usize,
    /// Bytes of the headers of one entry, including long names; they are held in memory.
    pub header_bytes: u64,
}

/// The limits of a fetched archive.
pub const LIMITS: ArchiveLimits = ArchiveLimits {
    bytes: ARCHIVE_BYTES_MAX,
    entries: ARCHIVE_ENTRIES_MAX,
    header_bytes: ARCHIVE_HEADER_BYTES_MAX,
};

/// Bytes of the headers of an entry that do not count as content of the archive: enough for a long name and some attributes.
const FREE_HEADER_BYTES: u64 = 4096;

/// Largest comment that is read: enough for the longest path.
const COMMENT_BYTES_MAX: u64 = 256 << 10;

/// The directory into which an archive is unpacked, and what is left of its limits.
pub struct Destination<'a> {
    /// The directory.
    pub dir: &'a ConfinedDir,
    /// What may still be unpacked.
    pub left: ArchiveLimits,
    /// Ends the unpacking. It runs in a thread of its own, which goes on when its task is gone.
    cancelled: CancellationToken,
    /// Set for an archive of `clusterctl cp`.
    copy: Option<CopiedArchive>,
}

/// See [`unpack_copy`].
struct CopiedArchive {
    top: Option<PathBuf>,
    comments: Vec<String>,
}

impl<'a> Destination<'a> {
    /// Starts with nothing counted.
    pub fn new(dir: &'a ConfinedDir, limits: ArchiveLimits, cancelled: CancellationToken) -> Self {
        Self { dir, left: limits, cancelled, copy: None }
    }

    /// Returns where a path of the archive is in the directory.
    fn place(&self, path: &Path) -> PathBuf {
        match self.copy.as_ref().and_then(|copy| copy.top.as_ref()) {
            Some(top) => top.components().chain(path.components().skip(1)).collect(),
            None => path.to_owned(),
        }
    }

    /// Counts an entry, and creates the missing directories above it, which count too.
    pub fn begin_entry(&mut self, path: &Path) -> io::Result<()> {
        check_not_cancelled(&self.cancelled)?;
        if path.components().count() > ARCHIVE_LEVELS_MAX {
            return Err(io::Error::other(format!("a path has more than {ARCHIVE_LEVELS_MAX} parts")));
        }
        let parents = path.ancestors().skip(1);
        let is_missing = |parent: &&Path| {
            self.dir.open_dir(parent).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        let count = 1 + parents.take_while(is_missing).count();
        self.left.entries = self.left.entries.checked_sub(count).ok_or_else(too_large)?;
        self.dir.create_directories(path.parent().unwrap_or(Path::new(""))).map(drop)
    }

    /// Returns a reader that fails once the unpacking is cancelled. A decoder needs one on each side: it can read for minutes
    /// without any output, and have much output for a few bytes.
    pub fn cancellable<R: Read>(&self, reader: R) -> Cancellable<R> {
        Cancellable(reader, self.cancelled.clone())
    }

    /// Counts bytes of the content.
    fn take_bytes(&mut self, bytes: u64) -> io::Result<()> {
        self.left.bytes = self.left.bytes.checked_sub(bytes).ok_or_else(too_large)?;
        Ok(())
    }

    /// Copies everything from a reader into a file, and counts it.
    pub fn copy(&mut self, reader: impl Read, to: &mut File) -> io::Result<()> {
        let left = Cell::new(self.left.bytes);
        let copied = io::copy(&mut LimitedReader { reader: self.cancellable(reader), left: &left }, to)?;
        self.take_bytes(copied)
    }
}

/// See [`Destination::cancellable`].
pub struct Cancellable<R>(R, CancellationToken);

impl<R: Read> Read for Cancellable<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_not_cancelled(&self.1)?;
        self.0.read(buffer)
    }
}

/// Unpacks an archive of `clusterctl cp`, of any size. With `top`, that takes the place of the first component of each path, so
/// that nothing else in `dir` can be changed. Special files are left out, and existing directories keep their modes. Returns the
/// comments in the archive, which name the files that its sender has left out.
pub fn unpack_copy(mut reader: impl Read, dir: &ConfinedDir, top: Option<&Path>) -> io::Result<Vec<String>> {
    let limits = ArchiveLimits { bytes: u64::MAX, entries: usize::MAX, ..LIMITS };
    let mut into = Destination::new(dir, limits, CancellationToken::new());
    into.copy = Some(CopiedArchive { top: top.map(Path::to_owned), comments: Vec::new() });
    unpack(&mut reader, &mut into)?;
    // A sender that fails ends its archive properly, and only then reports the error.
    io::copy(&mut reader, &mut io::sink())?;
    Ok(into.copy.map(|copy| copy.comments).unwrap_or_default())
}

/// Unpacks a `.tar` archive. After an error, entries that were already unpacked stay.
pub fn unpack(reader: impl Read, into: &mut Destination<'_>) -> io::Result<()> {
    let header_bytes = into.left.header_bytes;
    let left = Cell::new(header_bytes);
    let mut archive = Archive::new(LimitedReader { reader: into.cancellable(reader), left: &left });
    for entry in archive.entries()? {
        let mut entry = entry?;
        into.take_bytes((header_bytes - left.get()).saturating_sub(FREE_HEADER_BYTES))?;
        into.take_bytes(entry.size())?;
        left.set(entry.size());
        create_entry(&mut entry, into).map_err(|error| match (&into.copy, entry.path()) {
            (Some(_), Ok(path)) => {
                io::Error::new(error.kind(), format!("{}: {error}", into.place(&path).display()))
            }
            _ => error,
        })?;
        io::copy(&mut entry, &mut io::sink())?;
        left.set(header_bytes);
    }
    Ok(())
}

/// A reader that fails after `left` bytes.
struct LimitedReader<'a, R> {
    reader: R,
    left: &'a Cell<u64>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.reader.read(buffer)?;
        self.left.set(self.left.get().checked_sub(length as u64).ok_or_else(too_large)?);
        Ok(length)
    }
}

/// Creates the file of an entry with its permissions, but without setuid, setgid and sticky bits and without
/// its owner.
fn create_entry(entry: &mut Entry<'_, impl Read>, destination: &mut Destination<'_>) -> io::Result<()> {
    let path = destination.place(&entry.path()?);
    let is_old_directory = entry.header().as_ustar().is_none() && entry.path_bytes().ends_with(b"/");
    let kind = if is_old_directory { EntryType::Directory } else { entry.header().entry_type() };
    if let Some(copy) = &mut destination.copy
        && kind.is_pax_global_extensions()
        && entry.size() <= COMMENT_BYTES_MAX
        && copy.comments.len() < crate::SKIPPED_MAX
    {
        let mut records = entry.pax_extensions()?.into_iter().flatten().flatten();
        let comment = records.find(|record| record.key_bytes() == b"comment");
        copy.comments
            .extend(comment.map(|record| String::from_utf8_lossy(record.value_bytes()).into_owned()));
    }
    if kind.is_pax_global_extensions() || path.components().all(|part| part == Component::CurDir) {
        return destination.begin_entry(Path::new(""));
    }
    let mode = entry.header().mode()? & 0o777;
    let target = entry.link_name()?.map(Cow::into_owned);
    destination.begin_entry(&path)?;
    let (into, is_copy) = (destination.dir, destination.copy.is_some());
    match (kind, target) {
        (EntryType::Directory, _) if is_copy && into.open_dir(&path).is_ok() => Ok(()),
        (EntryType::Fifo | EntryType::Char | EntryType::Block, _) if is_copy => Ok(()),
        // The owner always gets full access, so that the agent and the owner can remove the directory.
        (EntryType::Directory, _) => into.create_directories(&path)?.set_mode(mode | 0o700),
        (EntryType::Symlink, Some(target)) => into.symlink(&target, &path),
        (EntryType::Link, Some(target)) => into.hard_link(&destination.place(&target), &path),
        (EntryType::Regular | EntryType::Continuous, _) => {
            let mut file = into.replace(&path, mode)?;
            io::copy(entry, &mut file)?;
            let modified = entry.header().mtime()?.min(u32::MAX.into());
            // The store keeps no times, and `make` or a purge of old files would take 1970 for a real one.
            if is_copy && modified == 0 {
                return Ok(());
            }
            file.set_modified(UNIX_EPOCH + Duration::from_secs(modified))
        }
        (EntryType::GNUSparse, _) => Err(other(&path, "is sparse: pack it without --sparse")),
        _ => Err(other(&path, "is a device or another special file")),
    }
}

/// Returns the error for an entry that cannot be unpacked.
pub fn other(path: &Path, what: &str) -> io::Error {
    io::Error::other(format!("{} {what}", path.display()))
}

fn too_large() -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, "the archive is too large")
}
