//! The parts of a tar archive that the `tar` crate lacks: pax records with any bytes, and the checksum of a volume's archive.
//!
//! Such an archive begins with a comment that announces the checksum. The checksum covers all bytes up to the end-of-archive
//! marker and follows that, where other programs do not look.

use std::io::{self, Read, Write};

use rustix::fs::Timespec;
use tar::{EntryType, Header};

/// The unit of tar archives, and of `st_blocks`.
pub(crate) const RECORD_BYTES: usize = 512;
/// The content of the first header of an archive with a checksum.
pub(crate) const CHECKSUM_NOTICE: &[u8] = b"51 comment=Gantry volume, checksum at the very end\n";
const XATTR_PREFIX: &[u8] = b"SCHILY.xattr.";
const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// Counts and hashes the bytes that are read or written.
pub(crate) struct Hashed<T> {
    inner: T,
    hasher: blake3::Hasher,
    pub(crate) position: u64,
}

impl<T> Hashed<T> {
    pub(crate) fn new(inner: T) -> Self {
        Self { inner, hasher: blake3::Hasher::new(), position: 0 }
    }

    pub(crate) fn hash(&self) -> blake3::Hash {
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

/// Returns the zeros that fill the last record of so many bytes.
pub(crate) fn padding(bytes: u64) -> &'static [u8] {
    &[0; RECORD_BYTES][..bytes.wrapping_neg() as usize % RECORD_BYTES]
}

/// Returns a header that is no file, with its content: a long name, or pax records.
pub(crate) fn extension(kind: EntryType, content: &[u8]) -> Vec<u8> {
    let is_name = kind.is_gnu_longname() || kind.is_gnu_longlink();
    let (mut header, name) =
        if is_name { (Header::new_gnu(), b"././@LongLink") } else { (Header::new_ustar(), b"././PaxHeader") };
    header.as_old_mut().name[..name.len()].copy_from_slice(name);
    header.set_entry_type(kind);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(content.len() as u64);
    header.set_cksum();
    [header.as_bytes(), content, padding(content.len() as u64)].concat()
}

/// Returns the last bytes of an archive. They are a comment to `tar --ignore-zeros`.
pub(crate) fn checksum_trailer(hash: blake3::Hash) -> Vec<u8> {
    extension(EntryType::XGlobalHeader, &pax_record(b"comment", format!("BLAKE3 {hash}").as_bytes()))
}

/// Returns `LENGTH KEY=VALUE\n`. The length counts its own digits.
pub(crate) fn pax_record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let rest = [b" ", key, b"=", value, b"\n"].concat();
    let digits = |length: usize| length.to_string().len();
    let length = rest.len() + digits(rest.len() + digits(rest.len()));
    [length.to_string().into_bytes(), rest].concat()
}

/// Returns the keys and values of pax records; `None` if they are malformed.
pub(crate) fn parse_pax(mut data: &[u8]) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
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
pub(crate) fn xattr_key(name: &[u8]) -> Vec<u8> {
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
pub(crate) fn xattr_name(key: &[u8]) -> Option<Vec<u8>> {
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
pub(crate) fn format_time(time: Timespec) -> String {
    let nanos = i128::from(time.tv_sec) * NANOS_PER_SECOND + i128::from(time.tv_nsec);
    let sign = if nanos < 0 { "-" } else { "" };
    format!("{sign}{}.{:09}", nanos.abs() / NANOS_PER_SECOND, nanos.abs() % NANOS_PER_SECOND)
}

/// The reverse of [`format_time`], for any number of decimals.
pub(crate) fn parse_time(text: &[u8]) -> Option<Timespec> {
    let text = str::from_utf8(text).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let nanos: i128 = format!("{seconds}{fraction:0<9.9}").parse().ok()?;
    let tv_sec = nanos.div_euclid(NANOS_PER_SECOND).try_into().ok()?;
    Some(Timespec { tv_sec, tv_nsec: nanos.rem_euclid(NANOS_PER_SECOND) as i64 })
}
