//! Reads tar archives in the formats of GNU, ustar and pax with bounded memory, and checks the checksum of those that have one.
//!
//! The reader of the `tar` crate keeps records of any size in memory, and breaks pax values at line feeds, which ACLs contain.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use fs_tree::limits::{ARCHIVE_HEADER_BYTES_MAX, SPARSE_RANGES_MAX};
use fs_tree::metadata::{SpecialFile, Xattrs};
use fs_tree::tar_format::{
    CHECKSUM_NOTICE, Hashed, RECORD_BYTES, checksum_trailer, padding, parse_pax, parse_time, xattr_name,
};
use rustix::fs::Timespec;
use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use crate::block::invalid;

/// Enough for the deepest directories of a volume with the longest names. Paths appear in errors.
const PATH_BYTES_MAX: usize = 33 << 10;

type PaxRecords = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TarKind {
    Directory,
    /// With its length, holes included.
    File(u64),
    Symlink(PathBuf),
    HardLink(PathBuf),
    Special(SpecialFile),
}

#[derive(Debug)]
pub(crate) struct TarEntry {
    /// Consists of names only, as does the target of a hard link. Empty for the root.
    pub(crate) path: PathBuf,
    pub(crate) kind: TarKind,
    pub(crate) mode: u32,
    pub(crate) owner: (u32, u32),
    pub(crate) mtime: Timespec,
    pub(crate) xattrs: Xattrs,
    /// Whether it has an ACL only as text, whose names of users mean nothing on another machine.
    pub(crate) has_text_acl: bool,
}

/// [`Read`] returns the content of the latest entry, with zeros for holes.
pub(crate) struct TarReader<R> {
    input: Hashed<R>,
    expects_checksum: bool,
    /// The position of the next header in the archive.
    next_header: u64,
    /// The position in the latest file, its ranges of data from there on, and its length.
    at: u64,
    ranges: VecDeque<Range<u64>>,
    size: u64,
}

impl<R: Read> TarReader<R> {
    pub(crate) fn new(input: R) -> Self {
        let input = Hashed::new(input);
        Self { input, expects_checksum: false, next_header: 0, at: 0, ranges: VecDeque::new(), size: 0 }
    }

    /// Returns `None` once the whole input has been read and found complete.
    pub(crate) fn next_entry(&mut self) -> io::Result<Option<TarEntry>> {
        let (mut records, mut header_bytes) = (PaxRecords::new(), 0_u64);
        loop {
            let unread = self.next_header.saturating_sub(self.input.position);
            io::copy(&mut (&mut self.input).take(unread), &mut io::sink())?;
            let mut header = Header::new_old();
            self.fill(header.as_mut_bytes())?;
            if header.as_bytes() == &[0; RECORD_BYTES] {
                return if records.is_empty() { self.finish().map(|()| None) } else { Err(damaged()) };
            }
            let mut summed = header.clone();
            summed.set_cksum();
            if header.cksum().ok() != summed.cksum().ok() {
                return Err(damaged());
            }
            let (kind, size) = (header.entry_type().as_byte(), header.entry_size().map_err(|_| damaged())?);
            if !matches!(kind, b'L' | b'K' | b'x' | b'g') {
                return self.begin_entry(&header, size, &records).map(Some);
            }
            header_bytes = header_bytes.saturating_add(size);
            if header_bytes > ARCHIVE_HEADER_BYTES_MAX {
                let limit = ARCHIVE_HEADER_BYTES_MAX >> 20;
                return Err(invalid(format!(
                    "the name and attributes of an entry of the archive exceed {limit} MiB"
                )));
            }
            self.expect_data(size)?;
            let mut data = vec![0; size as usize];
            self.fill(&mut data)?;
            match kind {
                b'g' => self.expects_checksum |= data == CHECKSUM_NOTICE,
                b'x' => records.extend(parse_pax(&data).ok_or_else(damaged)?),
                _ => {
                    data.truncate(data.iter().position(|byte| *byte == 0).unwrap_or(data.len()));
                    records.insert(if kind == b'L' { "path" } else { "linkpath" }.into(), data);
                }
            }
        }
    }

    /// Returns the bytes that the latest entry has outside of holes, before it is read.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.end - range.start).sum()
    }

    /// Skips the hole at the current position of a file, and returns the position of the data that follows.
    pub(crate) fn next_data(&mut self) -> Option<u64> {
        self.at = self.at.max(self.ranges.front()?.start);
        Some(self.at)
    }

    fn begin_entry(&mut self, header: &Header, size: u64, records: &PaxRecords) -> io::Result<TarEntry> {
        let record = |key: &str| records.get(key.as_bytes()).map(Vec::as_slice);
        let (short_name, short_target) = (header.path_bytes(), header.link_name_bytes().unwrap_or_default());
        let name = record("GNU.sparse.name").or(record("path")).unwrap_or(&short_name);
        let target = record("linkpath").unwrap_or(&short_target);
        if name.len().max(target.len()) > PATH_BYTES_MAX {
            return Err(invalid("a path in the archive is too long"));
        }
        self.begin_content(header, record("size").map_or(Ok(size), number)?, records)?;
        let device = || header.device_major().ok()?.zip(header.device_minor().ok()?);
        let special = |kind: fn(u32, u32) -> SpecialFile| {
            device().map(|(major, minor)| TarKind::Special(kind(major, minor))).ok_or_else(damaged)
        };
        let kind = match header.entry_type().as_byte() {
            b'1' => TarKind::HardLink(relative(target)?),
            b'2' => TarKind::Symlink(OsStr::from_bytes(target).into()),
            b'3' => special(SpecialFile::Character)?,
            b'4' => special(SpecialFile::Block)?,
            b'5' | b'D' => TarKind::Directory,
            b'6' => TarKind::Special(SpecialFile::Pipe),
            _ if name.ends_with(b"/") => TarKind::Directory,
            _ => TarKind::File(self.size),
        };
        let id = |key: &str, field: io::Result<u64>| {
            record(key).map_or_else(|| field.unwrap_or(0).try_into().map_err(|_| damaged()), number::<u32>)
        };
        let mtime = match record("mtime") {
            Some(text) => parse_time(text).ok_or_else(damaged)?,
            None => Timespec { tv_sec: header.mtime().unwrap_or(0) as i64, tv_nsec: 0 },
        };
        // An ACL without a mask only repeats the mode.
        let access = record("SCHILY.acl.access").filter(|text| text.windows(5).any(|word| word == b"mask:"));
        let default = record("SCHILY.acl.default").filter(|text| !text.is_empty());
        let has_text_acl = (access.is_some() && record("SCHILY.xattr.system.posix_acl_access").is_none())
            || (default.is_some() && record("SCHILY.xattr.system.posix_acl_default").is_none());
        Ok(TarEntry {
            path: relative(name)?,
            kind,
            mode: header.mode().map_err(|_| damaged())? & 0o7777,
            owner: (id("uid", header.uid())?, id("gid", header.gid())?),
            mtime,
            xattrs: records
                .iter()
                .filter_map(|(key, value)| Some((xattr_name(key)?, value.clone())))
                .collect(),
            has_text_acl,
        })
    }

    /// Finds out where the `stored` bytes of an entry belong in its file.
    fn begin_content(&mut self, header: &Header, stored: u64, records: &PaxRecords) -> io::Result<()> {
        (self.at, self.size, self.ranges) = (0, stored, VecDeque::new());
        let mut data_bytes = stored;
        if let Some(gnu) = header.as_gnu().filter(|_| header.entry_type().is_gnu_sparse()) {
            self.size = gnu.real_size().map_err(|_| damaged())?;
            self.add_gnu_ranges(&gnu.sparse)?;
            let mut is_extended = gnu.is_extended();
            while is_extended {
                let mut extension = GnuExtSparseHeader::new();
                self.fill(extension.as_mut_bytes())?;
                self.add_gnu_ranges(&extension.sparse)?;
                is_extended = extension.is_extended();
            }
        } else if let Some(size) = records.get(b"GNU.sparse.realsize".as_slice()) {
            // Version 1.0 of sparse files in pax has its map before the data: a count, then offsets and lengths.
            self.size = number(size)?;
            let start = self.input.position;
            for _ in 0..self.read_line()? {
                let offset = self.read_line()?;
                let length = self.read_line()?;
                self.add_range(offset, length)?;
            }
            self.fill(&mut vec![0; padding(self.input.position).len()])?;
            data_bytes = stored.checked_sub(self.input.position - start).ok_or_else(damaged)?;
        } else if records.keys().any(|key| key.starts_with(b"GNU.sparse")) {
            return Err(invalid("this format of sparse files is not supported: use `tar --format=gnu`"));
        } else {
            self.add_range(0, stored)?;
        }
        if self.data_bytes() != data_bytes {
            return Err(damaged());
        }
        self.expect_data(data_bytes)
    }

    fn add_gnu_ranges(&mut self, slots: &[GnuSparseHeader]) -> io::Result<()> {
        for slot in slots.iter().filter(|slot| !slot.is_empty()) {
            let (offset, length) = slot.offset().ok().zip(slot.length().ok()).ok_or_else(damaged)?;
            self.add_range(offset, length)?;
        }
        Ok(())
    }

    fn add_range(&mut self, offset: u64, length: u64) -> io::Result<()> {
        let end = offset.checked_add(length).filter(|end| *end <= self.size).ok_or_else(damaged)?;
        if self.ranges.back().is_some_and(|last| last.end > offset) {
            return Err(damaged());
        }
        self.ranges.extend((length > 0).then_some(offset..end));
        match self.ranges.len() {
            ..=SPARSE_RANGES_MAX => Ok(()),
            _ => {
                Err(invalid(format!("a sparse file of the archive has more than {SPARSE_RANGES_MAX} parts")))
            }
        }
    }

    /// Reads a decimal number and its line feed.
    fn read_line(&mut self) -> io::Result<u64> {
        let mut line = [0; 21];
        for length in 0..line.len() {
            self.fill(&mut line[length..=length])?;
            if line[length] == b'\n' {
                return number(&line[..length]);
            }
        }
        Err(damaged())
    }

    fn expect_data(&mut self, bytes: u64) -> io::Result<()> {
        let end = self.input.position.checked_add(bytes);
        self.next_header =
            end.and_then(|end| end.checked_next_multiple_of(RECORD_BYTES as u64)).ok_or_else(damaged)?;
        Ok(())
    }

    fn fill(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.input.read_exact(buffer).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => incomplete(),
            _ => error,
        })
    }

    /// Reads what follows the first record of zeros. The notice and the checksum each suffice to have the archive checked, so
    /// that damage to one of them is noticed too.
    fn finish(&mut self) -> io::Result<()> {
        io::copy(&mut (&mut self.input).take(RECORD_BYTES as u64), &mut io::sink())?;
        let (expected, mut found) = (checksum_trailer(self.input.hash()), Vec::new());
        (&mut self.input).take(expected.len() as u64).read_to_end(&mut found)?;
        if (self.expects_checksum || found.starts_with(&expected[..RECORD_BYTES])) && found != expected {
            return Err(match found.len() < expected.len() {
                true => incomplete(),
                false => invalid(
                    "the archive is damaged, or was changed after the backup: its checksum does not match",
                ),
            });
        }
        // The writer may report an error only after the padding, or fail if nobody reads that.
        io::copy(&mut self.input, &mut io::sink()).map(drop)
    }
}

impl<R: Read> Read for TarReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let data = self.ranges.front().cloned().unwrap_or(self.size..self.size);
        let is_hole = self.at < data.start;
        let left = if is_hole { data.start } else { data.end } - self.at;
        let length = left.min(buffer.len() as u64) as usize;
        match is_hole {
            true => buffer[..length].fill(0),
            false => self.fill(&mut buffer[..length])?,
        }
        self.at += length as u64;
        if self.at == data.end {
            self.ranges.pop_front();
        }
        Ok(length)
    }
}

fn number<T: FromStr>(text: &[u8]) -> io::Result<T> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or_else(damaged)
}

fn relative(path: &[u8]) -> io::Result<PathBuf> {
    let path = Path::new(OsStr::from_bytes(path));
    let names = path.components().filter(|part| *part != Component::CurDir).map(|part| match part {
        Component::Normal(name) => Ok(name),
        _ => Err(invalid(format!("{path:?} leads out of the archive"))),
    });
    names.collect()
}

/// Stands for the errors of the `tar` crate too, whose texts have bytes of the input.
fn damaged() -> io::Error {
    invalid("the archive is damaged, compressed, or not a tar archive")
}

fn incomplete() -> io::Error {
    invalid("the archive is incomplete, or is not a tar archive")
}
