//! Makes private parsers of untrusted bytes available to the fuzz targets in `tests/fuzz`.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use rustix::fs::MemfdFlags;
use spec::wire::MasterMessage;
use tokio_util::sync::CancellationToken;

use crate::agent_loop::master_connection;
use crate::connection::definition_cache::DefinitionCache;
use crate::sandbox::ConfinedDir;
use crate::sandbox::fetch::archive;
use crate::sandbox::fetch::zip;
use fs_tree::unpack::{ArchiveLimits, Destination};

/// Small limits, so that each input is unpacked quickly.
const ARCHIVE_LIMITS: ArchiveLimits =
    ArchiveLimits { bytes: 1 << 20, entries: 1_000, header_bytes: 64 << 10 };

/// Memory for unpacking an `.xz` file, in KiB: less than a fuzz target may use.
const XZ_KIB_MAX: u32 = 16 << 10;

/// Decodes a message of a master, with the app definitions in it.
pub fn master_message(frame: &[u8]) -> Option<MasterMessage> {
    master_connection::decode(frame, &DefinitionCache::default()).ok()
}

/// Unpacks a fetched archive into a directory: a `.zip`, or a `.tar` that may be compressed. The first bytes say which.
pub fn unpack(archive: &[u8], into: &Path) -> io::Result<()> {
    let dir = ConfinedDir::open(into)?;
    let into = || Destination::new(&dir, ARCHIVE_LIMITS, CancellationToken::new());
    if archive.starts_with(b"PK") {
        let mut file = File::from(rustix::fs::memfd_create("archive", MemfdFlags::CLOEXEC)?);
        file.write_all(archive)?;
        return zip::unpack(file, &mut into());
    }
    if archive.starts_with(b"BZh") {
        return fs_tree::unpack::unpack(MultiBzDecoder::new(archive), &mut into());
    }
    if archive.starts_with(b"\xfd7zXZ") {
        return fs_tree::unpack::unpack(archive::read_xz(archive, XZ_KIB_MAX), &mut into());
    }
    fs_tree::unpack::unpack(archive, &mut into())
        .or_else(|_| fs_tree::unpack::unpack(MultiGzDecoder::new(archive), &mut into()))
}
