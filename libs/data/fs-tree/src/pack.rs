//! Packs a directory exactly, as a tar archive in GNU's format with pax records for fractions of seconds and extended attributes.
//!
//! A task may change its files while they are packed, so each one is reached through the descriptor of its directory, and no
//! link is followed.

use std::collections::hash_map::{Entry, HashMap};
use std::fs::{File, Metadata};
use std::io::{self, BufReader, Read, Write};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, SeekFrom, Timespec};
use rustix::io::Errno;
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use crate::handle::{link_target, look_at, naming, open_regular};
use crate::limits::{SPARSE_RANGES_MAX, VOLUME_LEVELS_MAX};
use crate::metadata::{SpecialFile, read_xattrs};
use crate::tar_format::{
    CHECKSUM_NOTICE, END_OF_ARCHIVE, Hashed, RECORD_BYTES, checksum_trailer, extension, format_time, padding,
    pax_record, write_headers, xattr_key,
};
use crate::{Walk, invalid};

const READ_BYTES: usize = 256 * 1024;
/// Ranges of a sparse file that fit into its header, and into each further one.
const RANGES_IN_HEADER: usize = 4;
const RANGES_IN_EXTENSION: usize = 21;

/// Writes an archive of everything in `directory` except sockets, with a checksum that `blobs::unpack_tar` verifies.
pub fn pack_tar(directory: &Path, out: impl Write) -> io::Result<()> {
    pack_selection(directory, Path::new(""), &|_| true, out)
}

/// Like [`pack_tar`], with the directory itself as `top`, and only the paths below it that `selects` accepts with all their parents.
pub fn pack_selection(
    directory: &Path,
    top: &Path,
    selects: &dyn Fn(&Path) -> bool,
    out: impl Write,
) -> io::Result<()> {
    let mut packer = TarPacker { out: Hashed::new(out), linked: HashMap::new() };
    packer.out.write_all(&extension(EntryType::XGlobalHeader, CHECKSUM_NOTICE))?;
    let root = look_at(directory)?;
    if !top.as_os_str().is_empty() {
        packer.add(&root, &root.metadata()?, top)?;
    }
    let mut walk = Walk::default();
    walk.enter_sorted(root, top, |_| Ok(())).map_err(naming(Path::new(""), top))?;
    while let Some(entry) = walk.next_entry()? {
        let path = &entry.path;
        if !selects(path.strip_prefix(top).unwrap_or(path)) {
            continue;
        }
        let named = naming(Path::new(""), path);
        let Some((handle, found)) = entry.look().map_err(&named)? else { continue };
        if !found.file_type().is_socket() {
            packer.add(&handle, &found, path).map_err(&named)?;
        }
        if found.is_dir() {
            check_levels(path)?;
            walk.enter_sorted(handle, path, |_| Ok(())).map_err(&named)?;
        }
    }
    packer.out.write_all(END_OF_ARCHIVE)?;
    packer.out.write_all(&checksum_trailer(packer.out.hash()))
}

/// Fails for a directory that is nested too deeply for a volume.
pub fn check_levels(directory: &Path) -> io::Result<()> {
    match directory.iter().count() {
        ..=VOLUME_LEVELS_MAX => Ok(()),
        _ => Err(invalid(format!("there are more than {VOLUME_LEVELS_MAX} nested directories"))),
    }
}

struct TarPacker<W> {
    out: Hashed<W>,
    /// The first paths of files with several names, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
}

impl<W: Write> TarPacker<W> {
    fn add(&mut self, handle: &File, found: &Metadata, path: &Path) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_metadata(found);
        header.set_mode(found.mode() & 0o7777);
        header.set_mtime(found.mtime().max(0) as u64);
        header.set_size(0);
        let mut records = Vec::new();
        if found.mtime_nsec() != 0 || found.mtime() < 0 {
            let mtime = format_time(Timespec { tv_sec: found.mtime(), tv_nsec: found.mtime_nsec() });
            records = pax_record(b"mtime", mtime.as_bytes());
        }
        if !found.is_dir() && found.nlink() > 1 {
            match self.linked.entry((found.dev(), found.ino())) {
                Entry::Occupied(first) => {
                    header.set_entry_type(EntryType::Link);
                    let target = first.get().as_os_str().as_bytes();
                    return write_headers(&mut self.out, header, &records, path, target);
                }
                Entry::Vacant(first) => drop(first.insert(path.to_owned())),
            }
        }
        for (name, value) in read_xattrs(handle)? {
            records.extend(pax_record(&xattr_key(&name), &value));
        }
        if found.is_symlink() {
            let target = link_target(handle)?.into_os_string();
            return write_headers(&mut self.out, header, &records, path, target.as_bytes());
        }
        if let Some(SpecialFile::Character(major, minor) | SpecialFile::Block(major, minor)) =
            SpecialFile::of(found)
        {
            header.set_device_major(major)?;
            header.set_device_minor(minor)?;
        }
        if !found.is_file() {
            return write_headers(&mut self.out, header, &records, path, b"");
        }
        let file = open_regular(handle, OFlags::RDONLY)?;
        let ranges = data_ranges(&file, found)?;
        let bytes = ranges.iter().map(|range| range.end - range.start).sum();
        header.set_size(bytes);
        let sparse_map =
            if bytes < found.len() { mark_sparse(&mut header, &ranges, found.len()) } else { Vec::new() };
        write_headers(&mut self.out, header, &records, path, b"")?;
        self.out.write_all(&sparse_map)?;
        let data = RangeReader { file, current: 0..0, rest: ranges.into_iter() };
        io::copy(&mut BufReader::with_capacity(READ_BYTES, data), &mut self.out)?;
        self.out.write_all(padding(bytes))
    }
}

/// Returns the parts of a file that are not holes. If it ends with a hole, the last one is empty and marks its end.
fn data_ranges(file: &File, found: &Metadata) -> io::Result<Vec<Range<u64>>> {
    let (size, mut ranges, mut at) = (found.len(), Vec::new(), 0);
    let has_holes = found.blocks() * (RECORD_BYTES as u64) < size;
    while at < size {
        let may_skip = has_holes && ranges.len() + 1 < SPARSE_RANGES_MAX;
        let (start, end) = match may_skip.then(|| rustix::fs::seek(file, SeekFrom::Data(at))) {
            None => (at, size),
            Some(Err(Errno::NXIO)) => (size, size),
            Some(start) => {
                let start = start?;
                (start, rustix::fs::seek(file, SeekFrom::Hole(start)).unwrap_or(size))
            }
        };
        at = end.max(start + 1).next_multiple_of(RECORD_BYTES as u64).min(size);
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
