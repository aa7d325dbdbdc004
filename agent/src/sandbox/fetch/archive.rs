//! Unpacks fetched archives, as Mesos' fetcher does: `.tar`, also compressed by gzip, bzip2 or xz, `.zip` (in
//! [`zip`](super::zip)), and single files compressed by gzip. Entries that lead out of the directory are refused, also
//! if they do so through links from this or another archive, and so are devices and other special files.

use std::borrow::Cow;
use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use base::limits::{ARCHIVE_BYTES_MAX, ARCHIVE_ENTRIES_MAX, ARCHIVE_HEADER_BYTES_MAX, ARCHIVE_LEVELS_MAX};
use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use lzma_rust2::XzReader;
use tar::{Archive, Entry, EntryType};
use tokio_util::sync::CancellationToken;

use super::zip;
use crate::sandbox::{ConfinedDir, check_not_cancelled};

/// Limits for the content of an archive, so that no archive can fill the disk or the memory.
#[derive(Clone, Copy)]
pub(crate) struct ArchiveLimits {
    /// Bytes of all files together.
    pub(crate) bytes: u64,
    /// Number of files, directories and links, also of directories that only the paths of others name.
    pub(crate) entries: usize,
    /// Bytes of the headers of one entry, including long names; they are held in memory.
    pub(crate) header_bytes: u64,
}

const LIMITS: ArchiveLimits = ArchiveLimits {
    bytes: ARCHIVE_BYTES_MAX,
    entries: ARCHIVE_ENTRIES_MAX,
    header_bytes: ARCHIVE_HEADER_BYTES_MAX,
};

/// An app may unpack one entry for so many bytes of its `disk`. A directory takes more, and an empty file or a link less.
const BYTES_PER_ENTRY: u64 = 1024;

/// Bytes of the headers of an entry that do not count as content of the archive: enough for a long name and some attributes.
const FREE_HEADER_BYTES: u64 = 4096;

/// Largest comment that is read: enough for the longest path.
const COMMENT_BYTES_MAX: u64 = 256 << 10;

/// The directory into which an archive is unpacked, and what is left of its limits.
pub(crate) struct Destination<'a> {
    pub(super) dir: &'a ConfinedDir,
    pub(super) left: ArchiveLimits,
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
    pub(crate) fn new(dir: &'a ConfinedDir, limits: ArchiveLimits, cancelled: CancellationToken) -> Self {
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
    pub(super) fn begin_entry(&mut self, path: &Path) -> io::Result<()> {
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
    pub(super) fn cancellable<R: Read>(&self, reader: R) -> Cancellable<R> {
        Cancellable(reader, self.cancelled.clone())
    }

    /// Counts bytes of the content.
    fn take_bytes(&mut self, bytes: u64) -> io::Result<()> {
        self.left.bytes = self.left.bytes.checked_sub(bytes).ok_or_else(too_large)?;
        Ok(())
    }

    /// Copies everything from a reader into a file, and counts it.
    pub(super) fn copy(&mut self, reader: impl Read, to: &mut File) -> io::Result<()> {
        let left = Cell::new(self.left.bytes);
        let copied = io::copy(&mut LimitedReader { reader: self.cancellable(reader), left: &left }, to)?;
        self.take_bytes(copied)
    }
}

/// See [`Destination::cancellable`].
pub(super) struct Cancellable<R>(R, CancellationToken);

impl<R: Read> Read for Cancellable<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_not_cancelled(&self.1)?;
        self.0.read(buffer)
    }
}

/// Unpacks a file whose name has the extension of an archive. Other files are left unchanged. Returns the number of bytes that
/// count for the unpacked files, which is at most `bytes_max`. An `.xz` file that needs more than `xz_kib_max` KiB of memory is an
/// error of the kind `OutOfMemory`.
pub(super) fn extract(
    name: &Path,
    mut file: File,
    dir: &ConfinedDir,
    bytes_max: u64,
    xz_kib_max: u32,
    cancelled: CancellationToken,
) -> io::Result<u64> {
    let entries_max = usize::try_from(bytes_max / BYTES_PER_ENTRY).unwrap_or(usize::MAX);
    let limits = ArchiveLimits {
        bytes: LIMITS.bytes.min(bytes_max),
        entries: LIMITS.entries.min(entries_max),
        ..LIMITS
    };
    let into = &mut Destination::new(dir, limits, cancelled);
    file.rewind()?;
    let unpacked = match has_ending(name, &[".zip"]) {
        true => zip::unpack(file, into),
        false => unpack_stream(name, file, xz_kib_max, into),
    };
    unpacked.map_err(|error| io::Error::new(error.kind(), format!("unpacking failed: {error}")))?;
    let entries = (limits.entries - into.left.entries) as u64;
    Ok((limits.bytes - into.left.bytes).max(entries * BYTES_PER_ENTRY))
}

fn has_ending(name: &Path, endings: &[&str]) -> bool {
    let lower = name.to_string_lossy().to_lowercase();
    endings.iter().any(|ending| lower.ends_with(ending))
}

/// Unpacks a file of one of the formats that are read from the beginning to the end.
fn unpack_stream(
    name: &Path,
    file: impl Read,
    xz_kib_max: u32,
    into: &mut Destination<'_>,
) -> io::Result<()> {
    let packed = BufReader::new(into.cancellable(file));
    if has_ending(name, &[".tar"]) {
        unpack(packed, into)
    } else if has_ending(name, &[".tar.gz", ".tgz"]) {
        unpack(MultiGzDecoder::new(packed), into)
    } else if has_ending(name, &[".tar.bz2", ".tbz2"]) {
        unpack(MultiBzDecoder::new(packed), into)
    } else if has_ending(name, &[".tar.xz", ".txz"]) {
        unpack(read_xz(packed, xz_kib_max), into)
    } else if has_ending(name, &[".gz"]) {
        let mut unpacked = into.dir.replace(&name.with_extension(""), 0o644)?;
        into.copy(MultiGzDecoder::new(packed), &mut unpacked)
    } else {
        Ok(())
    }
}

/// Returns the content of an `.xz` file. A file that needs more than `kib_max` KiB of memory is an error.
pub(crate) fn read_xz(file: impl Read, kib_max: u32) -> impl Read {
    XzReader::new_mem_limit(FullReads(file), true, kib_max)
}

/// Reads as much as the buffer holds, except at the end. The decoder of `.xz` files takes a shorter read for the end.
struct FullReads<R>(R);

impl<R: Read> Read for FullReads<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut length = 0;
        while length < buffer.len() {
            match self.0.read(&mut buffer[length..]) {
                Ok(0) => break,
                Ok(more) => length += more,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(length)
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
pub(crate) fn unpack(reader: impl Read, into: &mut Destination<'_>) -> io::Result<()> {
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
        && copy.comments.len() < fs_tree::SKIPPED_MAX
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
            file.set_modified(UNIX_EPOCH + Duration::from_secs(modified))
        }
        (EntryType::GNUSparse, _) => Err(other(&path, "is sparse: pack it without --sparse")),
        _ => Err(other(&path, "is a device or another special file")),
    }
}

pub(super) fn other(path: &Path, what: &str) -> io::Error {
    io::Error::other(format!("{} {what}", path.display()))
}

fn too_large() -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, "the archive is too large")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use tar::{Builder, Header};

    use super::*;

    const SMALL: ArchiveLimits = ArchiveLimits { bytes: 1 << 20, entries: 10, header_bytes: 64 << 10 };

    fn header(kind: EntryType, mode: u32, size: u64) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(size);
        header.as_gnu_mut().unwrap().realsize = *b"00000000000\0";
        header
    }

    /// Unpacks an archive that `build` creates; returns the directory and the error, if any.
    fn unpacked(build: impl FnOnce(&mut Builder<GzEncoder<Vec<u8>>>)) -> (tempfile::TempDir, Option<String>) {
        let mut builder = Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
        build(&mut builder);
        let archive = builder.into_inner().unwrap().finish().unwrap();
        assert!(archive.len() < 32 << 10, "small to send: {}", archive.len());
        let into = tempfile::tempdir().unwrap();
        let dir = ConfinedDir::open(into.path()).unwrap();
        let result = unpack(
            MultiGzDecoder::new(&*archive),
            &mut Destination::new(&dir, SMALL, CancellationToken::new()),
        );
        (into, result.err().map(|error| error.to_string()))
    }

    #[test]
    fn unpacking_stops_at_the_limits_of_bytes_and_entries() {
        let zeros = |length: u64| io::repeat(0).take(length);
        let (_, content) = unpacked(|archive| {
            for name in ["a", "b", "c"] {
                let mut header = header(EntryType::Regular, 0o644, 400 << 10);
                archive.append_data(&mut header, name, zeros(400 << 10)).unwrap();
            }
        });
        let (into, count) = unpacked(|archive| {
            for number in 0..100 {
                let mut header = header(EntryType::Regular, 0o644, 0);
                archive.append_data(&mut header, number.to_string(), io::empty()).unwrap();
            }
        });
        assert_eq!(fs::read_dir(into.path()).unwrap().count(), SMALL.entries);
        let (_, name) = unpacked(|archive| {
            let mut long_name = header(EntryType::GNULongName, 0o644, 16 << 20);
            long_name.set_cksum();
            archive.append(&long_name, zeros(16 << 20)).unwrap();
        });
        for error in [content, count, name] {
            assert!(error.as_deref().is_some_and(|error| error.contains("too large")), "{error:?}");
        }
    }

    #[test]
    fn headers_and_directories_that_no_entry_names_count_for_the_limits() {
        let empty_file = |path: String| {
            unpacked(|archive| {
                archive.append_data(&mut header(EntryType::Regular, 0o644, 0), path, io::empty()).unwrap();
            })
        };
        assert_eq!(empty_file("d/".repeat(SMALL.entries - 1) + "file").1, None);
        for (levels, expected) in [(SMALL.entries, "too large"), (12_000, "more than 100 parts")] {
            let (into, error) = empty_file("d/".repeat(levels) + "file");
            assert!(error.as_deref().is_some_and(|error| error.contains(expected)), "{error:?}");
            assert_eq!(fs::read_dir(into.path()).unwrap().count(), 0);
        }
        // The content alone fits.
        let (_, error) = unpacked(|archive| {
            for name in ["a", "b"] {
                archive.append_pax_extensions([("comment", &[b'x'; 60 << 10][..])]).unwrap();
                let mut header = header(EntryType::Regular, 0o644, 500 << 10);
                archive.append_data(&mut header, name, io::repeat(0).take(500 << 10)).unwrap();
            }
        });
        assert!(error.as_deref().is_some_and(|error| error.contains("too large")), "{error:?}");
    }

    /// Millions of empty streams take minutes, and have no output.
    #[test]
    fn a_cancelled_unpacking_reads_no_more_of_its_archive() {
        /// Returns empty streams, and cancels the unpacking at once.
        struct EmptyStreams(io::Cursor<Vec<u8>>, CancellationToken);
        impl Read for EmptyStreams {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                assert!(!self.1.is_cancelled(), "it reads on");
                self.1.cancel();
                self.0.read(buffer)
            }
        }
        let (into, cancelled) = (tempfile::tempdir().unwrap(), CancellationToken::new());
        let dir = ConfinedDir::open(into.path()).unwrap();
        let empty = GzEncoder::new(Vec::new(), Compression::fast()).finish().unwrap();
        let streams = EmptyStreams(io::Cursor::new(empty.repeat(10_000)), cancelled.clone());
        let into = &mut Destination::new(&dir, SMALL, cancelled);
        let error = unpack_stream(Path::new("a.tgz"), streams, 0, into).unwrap_err();
        assert!(error.to_string().contains("no task waits"), "{error}");
    }

    #[test]
    fn setuid_bits_are_dropped_and_special_files_are_refused() {
        let (into, error) = unpacked(|archive| {
            let mut program = header(EntryType::Regular, 0o6755, 1);
            archive.append_data(&mut program, "program", &b"x"[..]).unwrap();
            let mut directory = header(EntryType::Directory, 0o1500, 0);
            archive.append_data(&mut directory, "directory", io::empty()).unwrap();
            archive.append_link(&mut header(EntryType::Link, 0o644, 0), "hard", "program").unwrap();
            archive.append_link(&mut header(EntryType::Symlink, 0o644, 0), "soft", "/etc/passwd").unwrap();
        });
        assert_eq!(error, None);
        let mode = |name: &str| fs::metadata(into.path().join(name)).unwrap().permissions().mode() & 0o7777;
        assert_eq!([mode("program"), mode("hard"), mode("directory")], [0o755, 0o755, 0o700]);
        for kind in [EntryType::Char, EntryType::Block, EntryType::Fifo, EntryType::GNUSparse] {
            let (into, error) = unpacked(|archive| {
                archive.append_data(&mut header(kind, 0o644, 0), "special", io::empty()).unwrap();
            });
            assert!(error.unwrap().contains("special is"), "{kind:?}");
            assert_eq!(fs::read_dir(into.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn hard_links_do_not_lead_out() {
        for target in ["/etc/passwd", "../../../../../../etc/passwd", "way/passwd"] {
            let (into, error) = unpacked(|archive| {
                archive.append_link(&mut header(EntryType::Symlink, 0o644, 0), "way", "/etc").unwrap();
                archive.append_link(&mut header(EntryType::Link, 0o644, 0), "mine", target).unwrap();
            });
            assert!(error.is_some(), "{target}");
            assert!(!into.path().join("mine").exists());
        }
    }
}
