//! Persistent volumes as tar archives in GNU's format, with owners, modes, hard links and holes.
//!
//! A task may change its files while they are packed, so each one is reached through the descriptor of its directory, and no
//! link is followed.

use std::collections::hash_map::{Entry, HashMap};
use std::error::Error;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, OFlags, SeekFrom};
use rustix::io::Errno;
use tar::{Archive, Builder, EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use crate::sandbox::confined_dir::{MEASURED_LEVELS_MAX, proc_path};

/// The unit of tar archives, and of `st_blocks`.
const RECORD_BYTES: u64 = 512;
const READ_BYTES: usize = 256 * 1024;
/// Ranges of a sparse file that fit into its header, and into each further one.
const RANGES_IN_HEADER: usize = 4;
const RANGES_IN_EXTENSION: usize = 21;

/// Writes an archive of everything in `directory`. Sockets, pipes and devices are left out.
pub(super) fn pack(directory: &Path, out: &mut dyn Write) -> io::Result<()> {
    let root = look_at(directory)?;
    let mut packer = VolumePacker { archive: Builder::new(out), linked: HashMap::new() };
    if let Err(error) = packer.add_children(&root, Path::new("")) {
        // A builder that is dropped writes the end of the archive, which would then look complete.
        std::mem::forget(packer.archive);
        return Err(error);
    }
    packer.archive.finish()
}

fn look_at(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?.into())
}

struct VolumePacker<'a> {
    archive: Builder<&'a mut dyn Write>,
    /// The first paths of files with several names, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
}

impl VolumePacker<'_> {
    fn add_children(&mut self, directory: &File, path: &Path) -> io::Result<()> {
        if path.iter().count() > MEASURED_LEVELS_MAX {
            return Err(io::Error::other(format!(
                "there are more than {MEASURED_LEVELS_MAX} nested directories"
            )));
        }
        let listed = fs::read_dir(proc_path(directory)).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = unless_gone(listed).map_err(|error| naming(path, &error))?.unwrap_or_default();
        entries.sort_by_cached_key(fs::DirEntry::file_name);
        for entry in entries {
            let path = path.join(entry.file_name());
            let named = |error: io::Error| naming(&path, &error);
            let Some(handle) = unless_gone(look_at(&entry.path())).map_err(named)? else { continue };
            let found = handle.metadata().map_err(named)?;
            self.add(&handle, &found, &path).map_err(named)?;
            if found.is_dir() {
                self.add_children(&handle, &path)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, handle: &File, found: &Metadata, path: &Path) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_metadata(found);
        header.set_mode(found.mode() & 0o7777);
        header.set_size(0);
        if found.is_dir() {
            return self.archive.append_data(&mut header, path, io::empty());
        }
        if found.is_symlink() {
            let target = rustix::fs::readlinkat(handle, "", Vec::new())?;
            return self.archive.append_link(&mut header, path, OsStr::from_bytes(target.as_bytes()));
        }
        if !found.is_file() {
            return Ok(());
        }
        if found.nlink() > 1 {
            match self.linked.entry((found.dev(), found.ino())) {
                Entry::Occupied(first) => {
                    header.set_entry_type(EntryType::Link);
                    return self.archive.append_link(&mut header, path, first.get());
                }
                Entry::Vacant(first) => drop(first.insert(path.to_owned())),
            }
        }
        let file = File::open(proc_path(handle))?;
        let ranges = data_ranges(&file, found)?;
        let bytes = ranges.iter().map(|range| range.end - range.start).sum();
        header.set_size(bytes);
        let extensions =
            if bytes < found.len() { mark_sparse(&mut header, &ranges, found.len()) } else { Vec::new() };
        let data = RangeReader { file, current: 0..0, rest: ranges.into_iter() };
        let data = extensions.as_slice().chain(BufReader::with_capacity(READ_BYTES, data));
        self.archive.append_data(&mut header, path, data)
    }
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Adds the path and the innermost cause, which errors of `tar` leave out.
fn naming(path: &Path, error: &io::Error) -> io::Error {
    let mut cause: &dyn Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    io::Error::new(error.kind(), format!("{}: {cause}", path.display()))
}

/// Returns the parts of a file that are not holes. If it ends with a hole, the last one is empty and marks its end.
fn data_ranges(file: &File, found: &Metadata) -> io::Result<Vec<Range<u64>>> {
    let (size, mut ranges, mut at) = (found.len(), Vec::new(), 0);
    let has_holes = found.blocks() * RECORD_BYTES < size;
    while at < size {
        let (start, end) = match has_holes.then(|| rustix::fs::seek(file, SeekFrom::Data(at))) {
            None => (0, size),
            Some(Err(Errno::NXIO)) => (size, size),
            Some(start) => {
                let start = start?;
                (start, rustix::fs::seek(file, SeekFrom::Hole(start)).unwrap_or(size))
            }
        };
        at = end.max(start + 1).next_multiple_of(RECORD_BYTES).min(size);
        ranges.push(start.min(size)..at);
    }
    Ok(ranges)
}

/// Describes the ranges in the header, and returns the further headers that precede the data.
fn mark_sparse(header: &mut Header, ranges: &[Range<u64>], size: u64) -> Vec<u8> {
    let describe = |slots: &mut [GnuSparseHeader], ranges: &[Range<u64>]| {
        for (slot, range) in slots.iter_mut().zip(ranges) {
            slot.set_offset(range.start);
            slot.set_length(range.end - range.start);
        }
    };
    let rest = ranges.get(RANGES_IN_HEADER..).unwrap_or_default();
    header.set_entry_type(EntryType::GNUSparse);
    if let Some(header) = header.as_gnu_mut() {
        describe(&mut header.sparse, ranges);
        header.set_real_size(size);
        header.set_is_extended(!rest.is_empty());
    }
    let (mut extensions, mut parts) = (Vec::new(), rest.chunks(RANGES_IN_EXTENSION));
    while let Some(part) = parts.next() {
        let mut extension = GnuExtSparseHeader::new();
        describe(&mut extension.sparse, part);
        extension.set_is_extended(parts.len() > 0);
        extensions.extend_from_slice(extension.as_bytes());
    }
    extensions
}

/// Reads ranges of a file. What a file has lost since its header was written reads as zeros.
struct RangeReader {
    file: File,
    current: Range<u64>,
    rest: std::vec::IntoIter<Range<u64>>,
}

impl Read for RangeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(next) = self.rest.next() else { return Ok(0) };
            self.current = next;
        }
        let wanted = (self.current.end - self.current.start).min(buffer.len() as u64) as usize;
        let mut read = self.file.read_at(&mut buffer[..wanted], self.current.start)?;
        if read == 0 {
            buffer[..wanted].fill(0);
            read = wanted;
        }
        self.current.start += read as u64;
        Ok(read)
    }
}

/// Unpacks an archive into `directory`, which is empty and out of the reach of tasks. The archive must be complete, and have a
/// directory for each of `names` and nothing beside them.
pub(super) fn unpack(input: &mut dyn Read, directory: &Path, names: &[String]) -> io::Result<()> {
    let mut input = EndWatcher { input, has_ended: false };
    let unpacked = unpack_entries(&mut input, directory, names);
    // To `tar`, input that ends between two entries is a complete archive.
    if input.has_ended {
        return Err(invalid("the archive is incomplete, or is not a tar archive".to_owned()));
    }
    unpacked?;
    io::copy(&mut input, &mut io::sink())?;
    // Tasks get these paths mounted, so none may be a link.
    match names.iter().find(|name| !fs::symlink_metadata(directory.join(name)).is_ok_and(|it| it.is_dir())) {
        Some(name) => {
            Err(invalid(format!("the archive has no directory `{name}` for the volume of that name")))
        }
        None => Ok(rustix::fs::syncfs(File::open(directory)?)?),
    }
}

fn unpack_entries(input: &mut dyn Read, directory: &Path, names: &[String]) -> io::Result<()> {
    let mut archive = Archive::new(input);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(rustix::process::geteuid().is_root());
    let mut directories = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry.map_err(|error| match error.kind() {
            // The text of such an error has bytes of the input.
            ErrorKind::Other => {
                invalid("the archive is damaged, compressed, or not a tar archive".to_owned())
            }
            _ => error,
        })?;
        let (kind, path) = (entry.header().entry_type(), entry.path()?.into_owned());
        if matches!(kind, EntryType::XGlobalHeader | EntryType::Fifo | EntryType::Char | EntryType::Block) {
            continue;
        }
        check_path(&path, names)?;
        let mut extensions = entry.pax_extensions()?.into_iter().flatten().flatten();
        if extensions.any(|extension| extension.key_bytes().starts_with(b"GNU.sparse")) {
            return Err(invalid(
                "sparse files are only read in GNU's format: use `tar --format=gnu`".to_owned(),
            ));
        }
        if kind.is_dir() {
            directories.push((path, entry));
        } else {
            entry.unpack_in(directory).map_err(|error| naming(&path, &error))?;
        }
    }
    // A directory may be read-only, so it gets its mode after everything in it.
    directories.sort_by(|one, other| other.0.cmp(&one.0));
    for (path, mut entry) in directories {
        entry.unpack_in(directory).map_err(|error| naming(&path, &error))?;
    }
    Ok(())
}

fn check_path(path: &Path, names: &[String]) -> io::Result<()> {
    let mut parts = path.components().filter(|part| *part != Component::CurDir);
    let is_in_volume =
        parts.next().is_none_or(|top| names.iter().any(|name| top.as_os_str() == name.as_str()));
    if is_in_volume && parts.all(|part| matches!(part, Component::Normal(_))) {
        return Ok(());
    }
    Err(invalid(format!(
        "`{}` in the archive is in none of the volumes: {}",
        path.display(),
        names.join(", ")
    )))
}

fn invalid(text: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}

/// Notices the end of its input.
struct EndWatcher<'a> {
    input: &'a mut dyn Read,
    has_ended: bool,
}

impl Read for EndWatcher<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        self.has_ended |= read == 0 && !buffer.is_empty();
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    const MIB: u64 = 1 << 20;

    fn packed(fill: impl FnOnce(&Path)) -> Vec<u8> {
        let (source, mut archive) = (tempfile::tempdir().unwrap(), Vec::new());
        fill(source.path());
        pack(source.path(), &mut archive).unwrap();
        archive
    }

    fn unpacked(mut archive: &[u8]) -> io::Result<tempfile::TempDir> {
        let target = tempfile::tempdir().unwrap();
        unpack(&mut archive, target.path(), &["data".to_owned()]).map(|()| target)
    }

    #[test]
    fn an_archive_keeps_modes_links_and_holes() {
        let archive = packed(|root| {
            fs::create_dir_all(root.join("data/empty")).unwrap();
            fs::set_permissions(root.join("data"), fs::Permissions::from_mode(0o1700)).unwrap();
            fs::write(root.join("data/a"), "rows").unwrap();
            fs::hard_link(root.join("data/a"), root.join("data/b")).unwrap();
            symlink("/etc", root.join("data/link")).unwrap();
            let sparse = File::create(root.join("data/sparse")).unwrap();
            // More ranges than two headers hold.
            (1..=30).for_each(|number| sparse.write_all_at(&[number], u64::from(number) * MIB).unwrap());
            sparse.set_len(40 * MIB).unwrap();
        });
        assert!((archive.len() as u64) < 10 * MIB, "{}", archive.len());
        let target = unpacked(&archive).unwrap();
        let data = target.path().join("data");
        let found = |name: &str| fs::symlink_metadata(data.join(name)).unwrap();
        assert_eq!((found(".").mode() & 0o7777, found("a").ino()), (0o1700, found("b").ino()));
        assert_eq!(fs::read(data.join("b")).unwrap(), b"rows");
        assert_eq!(fs::read_link(data.join("link")).unwrap(), Path::new("/etc"));
        assert!(found("empty").is_dir() && found("sparse").blocks() * RECORD_BYTES < 10 * MIB);
        let mut expected = vec![0; 40 << 20];
        (1..=30).for_each(|number: u8| expected[usize::from(number) << 20] = number);
        assert!(fs::read(data.join("sparse")).unwrap() == expected);
    }

    #[test]
    fn an_archive_that_is_cut_short_anywhere_is_refused() {
        let archive = packed(|root| {
            fs::create_dir(root.join("data")).unwrap();
            ["a", "b"].iter().for_each(|name| fs::write(root.join("data").join(name), [7; 600]).unwrap());
        });
        for length in (0..=archive.len() - 1024).step_by(256) {
            let error = unpacked(&archive[..length]).unwrap_err();
            assert!(error.to_string().contains("incomplete"), "{length}: {error}");
        }
    }

    #[test]
    fn an_archive_of_other_volumes_is_refused() {
        for (archive, part) in [
            (packed(|root| fs::create_dir(root.join("logs")).unwrap()), "none of the volumes: data"),
            (packed(|root| symlink("/", root.join("data")).unwrap()), "no directory `data`"),
            (packed(|_| {}), "no directory `data`"),
            (vec![b'x'; 4096], "not a tar archive"),
        ] {
            let error = unpacked(&archive).unwrap_err();
            assert!(error.to_string().contains(part), "{error}");
        }
    }
}
