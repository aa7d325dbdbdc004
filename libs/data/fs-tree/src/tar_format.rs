//! The parts of a tar archive that the `tar` crate lacks: pax records with any bytes, and the checksum of a volume's archive.
//!
//! Such an archive begins with a comment that announces the checksum. The checksum covers all bytes up to the end-of-archive
//! marker and follows that, where other programs do not look.

use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::Timespec;
use tar::{EntryType, Header};

use crate::invalid;
use crate::limits::ARCHIVE_HEADER_BYTES_MAX;

/// The unit of tar archives, and of `st_blocks`.
pub const RECORD_BYTES: usize = 512;
/// What follows the last entry.
pub const END_OF_ARCHIVE: &[u8] = &[0; 2 * RECORD_BYTES];
/// The content of the first header of an archive with a checksum.
pub const CHECKSUM_NOTICE: &[u8] = b"51 comment=Gantry volume, checksum at the very end\n";
const XATTR_PREFIX: &[u8] = b"SCHILY.xattr.";
const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// Counts and hashes the bytes that are read or written.
pub struct Hashed<T> {
    inner: T,
    hasher: blake3::Hasher,
    /// The bytes so far.
    pub position: u64,
}

impl<T> Hashed<T> {
    /// Wraps a reader or a writer.
    pub fn new(inner: T) -> Self {
        Self { inner, hasher: blake3::Hasher::new(), position: 0 }
    }

    /// Returns the hash of the bytes so far.
    pub fn hash(&self) -> blake3::Hash {
        self.hasher.finalize()
    }

    fn add(&mut self, bytes: &[u8]) -> usize {
        self.hasher.update(bytes);
        self.position += bytes.len() as u64;
        bytes.len()
    }
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).map(|length| self.add(&buffer[..length]))
    }
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).map(|length| self.add(&bytes[..length]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Returns a header without an owner and a time.
pub fn plain_header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = if kind.is_pax_global_extensions() || kind.is_pax_local_extensions() {
        Header::new_ustar()
    } else {
        Header::new_gnu()
    };
    header.set_entry_type(kind);
    header.set_mode(mode & 0o777);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(size);
    header
}

/// Writes an entry. `target` is empty unless it is a link. A file may change meanwhile, so `content` is cut or padded to its size.
pub fn write_entry(
    out: &mut impl Write,
    header: Header,
    path: &Path,
    target: &Path,
    content: impl Read,
) -> io::Result<()> {
    let size = header.entry_size()?;
    write_headers(out, header, &[], path, target.as_os_str().as_bytes())?;
    io::copy(&mut content.chain(io::repeat(0)).take(size), out)?;
    out.write_all(padding(size))
}

/// Writes the header of an entry, after its pax records and long names. The setters of `Header` would turn `a//b` into `a/b`.
pub fn write_headers(
    out: &mut impl Write,
    mut header: Header,
    records: &[u8],
    path: &Path,
    target: &[u8],
) -> io::Result<()> {
    let mut extensions = if records.is_empty() { Vec::new() } else { extension(EntryType::XHeader, records) };
    let fields = header.as_old_mut();
    for (field, kind, name) in [
        (&mut fields.linkname, EntryType::GNULongLink, target),
        (&mut fields.name, EntryType::GNULongName, path.as_os_str().as_bytes()),
    ] {
        let length = name.len().min(field.len());
        field[..length].copy_from_slice(&name[..length]);
        if length < name.len() {
            extensions.extend(extension(kind, &[name, b"\0"].concat()));
        }
    }
    if extensions.len() as u64 > ARCHIVE_HEADER_BYTES_MAX {
        return Err(invalid(format!(
            "its extended attributes exceed {} MiB",
            ARCHIVE_HEADER_BYTES_MAX >> 20
        )));
    }
    header.set_cksum();
    out.write_all(&extensions)?;
    out.write_all(header.as_bytes())
}

/// Returns the zeros that fill the last record of so many bytes.
pub fn padding(bytes: u64) -> &'static [u8] {
    &[0; RECORD_BYTES][..bytes.wrapping_neg() as usize % RECORD_BYTES]
}

/// Returns a header that is no file, with its content: a long name, or pax records.
pub fn extension(kind: EntryType, content: &[u8]) -> Vec<u8> {
    let is_name = kind.is_gnu_longname() || kind.is_gnu_longlink();
    let name = if is_name { b"././@LongLink" } else { b"././PaxHeader" };
    let mut header = plain_header(kind, 0o644, content.len() as u64);
    header.as_old_mut().name[..name.len()].copy_from_slice(name);
    header.set_cksum();
    [header.as_bytes(), content, padding(content.len() as u64)].concat()
}

/// Returns the last bytes of an archive. They are a comment to `tar --ignore-zeros`.
pub fn checksum_trailer(hash: blake3::Hash) -> Vec<u8> {
    extension(EntryType::XGlobalHeader, &pax_record(b"comment", format!("BLAKE3 {hash}").as_bytes()))
}

/// Returns `LENGTH KEY=VALUE\n`. The length counts its own digits.
pub fn pax_record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let rest = [b" ", key, b"=", value, b"\n"].concat();
    let digits = |length: usize| length.to_string().len();
    let length = rest.len() + digits(rest.len() + digits(rest.len()));
    [length.to_string().into_bytes(), rest].concat()
}

/// Returns the keys and values of pax records; `None` if they are malformed.
pub fn parse_pax(mut data: &[u8]) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut records = Vec::new();
    while data.first().is_some_and(|byte| *byte != 0) {
        let space = data.iter().position(|byte| *byte == b' ')?;
        let (record, rest) = data.split_at_checked(str::from_utf8(&data[..space]).ok()?.parse().ok()?)?;
        let pair = record.get(space + 1..)?.strip_suffix(b"\n")?;
        let equals = pair.iter().position(|byte| *byte == b'=')?;
        records.push((pair[..equals].to_vec(), pair[equals + 1..].to_vec()));
        data = rest;
    }
    Some(records)
}

/// Returns the key of an extended attribute, escaped as by GNU tar.
pub fn xattr_key(name: &[u8]) -> Vec<u8> {
    let mut key = XATTR_PREFIX.to_vec();
    for byte in name {
        match byte {
            b'%' => key.extend(b"%25"),
            b'=' => key.extend(b"%3D"),
            _ => key.push(*byte),
        }
    }
    key
}

/// The reverse of [`xattr_key`]; `None` for other keys.
pub fn xattr_name(key: &[u8]) -> Option<Vec<u8>> {
    let (mut rest, mut name) = (key.strip_prefix(XATTR_PREFIX)?, Vec::new());
    loop {
        let (byte, after) = match rest {
            [] => return Some(name),
            [b'%', b'2', b'5', after @ ..] => (b'%', after),
            [b'%', b'3', b'D', after @ ..] => (b'=', after),
            [byte, after @ ..] => (*byte, after),
        };
        name.push(byte);
        rest = after;
    }
}

/// Returns the seconds since 1970 as a decimal fraction.
pub fn format_time(time: Timespec) -> String {
    let nanos = i128::from(time.tv_sec) * NANOS_PER_SECOND + i128::from(time.tv_nsec);
    let sign = if nanos < 0 { "-" } else { "" };
    format!("{sign}{}.{:09}", nanos.abs() / NANOS_PER_SECOND, nanos.abs() % NANOS_PER_SECOND)
}

/// The reverse of [`format_time`], for any number of decimals.
pub fn parse_time(text: &[u8]) -> Option<Timespec> {
    let text = str::from_utf8(text).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let nanos: i128 = format!("{seconds}{fraction:0<9.9}").parse().ok()?;
    let tv_sec = nanos.div_euclid(NANOS_PER_SECOND).try_into().ok()?;
    Some(Timespec { tv_sec, tv_nsec: nanos.rem_euclid(NANOS_PER_SECOND) as i64 })
}
