//! Unpacks fetched archives, as Mesos' fetcher does: `.tar`, also compressed by gzip, bzip2 or xz, `.zip` (in
//! [`zip`](super::zip)), and single files compressed by gzip. Entries that lead out of the directory are refused, also
//! if they do so through links from this or another archive, and so are devices and other special files.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::Path;

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use fs_tree::ConfinedDir;
use fs_tree::unpack::{ArchiveLimits, Destination, LIMITS, unpack};
use lzma_rust2::XzReader;
use tokio_util::sync::CancellationToken;

use super::zip;

/// An app may unpack one entry for so many bytes of its `disk`. A directory takes more, and an empty file or a link less.
const BYTES_PER_ENTRY: u64 = 1024;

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

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use tar::{Builder, EntryType, Header};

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
