//! Unpacks `.zip` archives under the same rules as `.tar` ones.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

use flate2::read::DeflateDecoder;
use rawzip::{CompressionMethod, RECOMMENDED_BUFFER_SIZE, ZipArchive};

use fs_tree::unpack::{Destination, other};

/// File types in the mode of an entry.
const TYPE_MASK: u32 = 0o170_000;
const REGULAR: u32 = 0o100_000;
/// Longest target of a symbolic link on Linux.
const LINK_BYTES_MAX: u64 = 4096;

/// Unpacks an archive. After an error, entries that were already unpacked stay.
pub(crate) fn unpack(file: File, destination: &mut Destination<'_>) -> io::Result<()> {
    let mut buffer = vec![0; RECOMMENDED_BUFFER_SIZE];
    let archive = ZipArchive::from_file(file, &mut buffer).map_err(io::Error::other)?;
    let (mut entries, into) = (archive.entries(&mut buffer), destination.dir);
    while let Some(entry) = entries.next_entry().map_err(io::Error::other)? {
        let path = PathBuf::from(OsString::from_vec(entry.file_path().as_bytes().to_vec()));
        destination.begin_entry(&path)?;
        if path.components().all(|part| part == Component::CurDir) {
            continue;
        }
        let mode = entry.mode();
        // Some programs store no permissions. Those of Windows would let all users write.
        let permissions = if mode.permissions() == 0 { 0o644 } else { mode.permissions() & 0o755 };
        if entry.is_dir() {
            // The owner always gets full access, so that the agent and the owner can remove the directory.
            into.create_directories(&path)?.set_mode(permissions | 0o700)?;
            continue;
        }
        let data = archive.get_entry(entry.wayfinder()).map_err(io::Error::other)?;
        let packed = destination.cancellable(data.reader());
        let content: Box<dyn Read + '_> = match entry.compression_method() {
            CompressionMethod::STORE => Box::new(data.verifying_reader(packed)),
            CompressionMethod::DEFLATE => Box::new(data.verifying_reader(DeflateDecoder::new(packed))),
            _ => return Err(other(&path, "is compressed by a method other than deflate")),
        };
        if mode.is_symlink() {
            let mut target = Vec::new();
            content.take(LINK_BYTES_MAX).read_to_end(&mut target)?;
            into.symlink(Path::new(&OsString::from_vec(target)), &path)?;
        } else if [0, REGULAR].contains(&(mode.value() & TYPE_MASK)) {
            destination.copy(content, &mut into.replace(&path, permissions)?)?;
        } else {
            return Err(other(&path, "is a device or another special file"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{Seek, Write};
    use std::os::unix::fs::PermissionsExt;

    use flate2::{Compression, Crc};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::sandbox::ConfinedDir;
    use fs_tree::unpack::ArchiveLimits;

    const SMALL: ArchiveLimits = ArchiveLimits { bytes: 1 << 20, entries: 3, header_bytes: 0 };

    /// Returns an archive as `zip` on Linux writes it: each entry has a name, a mode and a content.
    fn archive(entries: &[(&str, u32, &[u8])]) -> Vec<u8> {
        let (mut out, mut directory) = (Vec::new(), Vec::new());
        for (name, mode, content) in entries {
            let mut packed = flate2::write::DeflateEncoder::new(Vec::new(), Compression::best());
            packed.write_all(content).unwrap();
            let packed = packed.finish().unwrap();
            let mut crc = Crc::new();
            crc.update(content);
            // Flags, method, time, date, checksum, sizes, length of the name and of further fields.
            let mut common = vec![0, 0, 8, 0, 0, 0, 0x21, 0x50];
            common.extend(crc.sum().to_le_bytes());
            common.extend((packed.len() as u32).to_le_bytes());
            common.extend((content.len() as u32).to_le_bytes());
            common.extend((name.len() as u16).to_le_bytes());
            common.extend([0, 0]);
            directory.extend(*b"PK\x01\x02\x1e\x03\x14\0");
            directory.extend(&common);
            // Length of the comment, disk, attributes for programs.
            directory.extend([0; 6]);
            directory.extend((mode << 16).to_le_bytes());
            directory.extend((out.len() as u32).to_le_bytes());
            directory.extend(name.as_bytes());
            out.extend(*b"PK\x03\x04\x14\0");
            out.extend(&common);
            out.extend(name.as_bytes());
            out.extend(&packed);
        }
        let (start, count) = (out.len() as u32, (entries.len() as u16).to_le_bytes());
        out.extend(&directory);
        out.extend(*b"PK\x05\x06\0\0\0\0");
        out.extend(count);
        out.extend(count);
        out.extend((directory.len() as u32).to_le_bytes());
        out.extend(start.to_le_bytes());
        out.extend([0, 0]);
        out
    }

    fn unpack_small(file: File, into: &Path) -> io::Result<()> {
        unpack(file, &mut Destination::new(&ConfinedDir::open(into)?, SMALL, CancellationToken::new()))
    }

    /// Unpacks an archive; returns the directory and the error, if any.
    fn unpacked(entries: &[(&str, u32, &[u8])]) -> (tempfile::TempDir, Option<String>) {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&archive(entries)).unwrap();
        file.rewind().unwrap();
        let into = tempfile::tempdir().unwrap();
        let result = unpack_small(file, into.path());
        (into, result.err().map(|error| error.to_string()))
    }

    #[test]
    fn files_directories_and_links_get_their_permissions() {
        let entries: [(&str, u32, &[u8]); 3] = [
            ("bin/", 0o040_500, b""),
            ("bin/run", 0o106_777, b"#!/bin/sh\n"),
            ("run", 0o120_777, b"bin/run"),
        ];
        let (into, error) = unpacked(&entries);
        assert_eq!(error, None);
        let mode = |name: &str| fs::metadata(into.path().join(name)).unwrap().permissions().mode() & 0o7777;
        assert_eq!([mode("bin"), mode("bin/run")], [0o700, 0o755]);
        assert_eq!(fs::read_link(into.path().join("run")).unwrap(), Path::new("bin/run"));
        let (into, _) = unpacked(&[("of-windows", 0, &b"x"[..])]);
        let mode = fs::metadata(into.path().join("of-windows")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o644);
    }

    #[test]
    fn entries_that_lead_out_and_special_files_are_refused() {
        let outside = tempfile::tempdir().unwrap();
        let target = outside.path().to_str().unwrap().as_bytes();
        for entries in [
            vec![("../climbed", 0o100_644, &b"x"[..])],
            vec![("/tmp/gantry-absolute", 0o100_644, &b"x"[..])],
            vec![("way", 0o120_777, target), ("way/x", 0o100_644, &b"x"[..])],
            vec![("device", 0o020_644, &b""[..])],
        ] {
            let (into, error) = unpacked(&entries);
            assert!(error.is_some(), "{entries:?}");
            assert!(!into.path().join("../climbed").exists());
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }

    #[test]
    fn unpacking_stops_at_the_limits_and_finds_damage() {
        let large = vec![0; 600 << 10];
        let (_, error) = unpacked(&[("a", 0o100_644, &large[..]), ("b", 0o100_644, &large[..])]);
        assert!(error.is_some_and(|error| error.contains("too large")));
        let (into, error) = unpacked(&["a", "b", "c", "d"].map(|name| (name, 0o100_644, &b""[..])));
        assert!(error.is_some_and(|error| error.contains("too large")));
        assert_eq!(fs::read_dir(into.path()).unwrap().count(), SMALL.entries);
        let mut damaged = archive(&[("a", 0o100_644, &b"content"[..])]);
        let at = damaged.windows(4).position(|part| part == b"PK\x01\x02").unwrap() + 16;
        damaged[at] ^= 1;
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&damaged).unwrap();
        let into = tempfile::tempdir().unwrap();
        assert!(unpack_small(file, into.path()).is_err(), "a wrong checksum");
    }
}
