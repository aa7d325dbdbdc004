//! Packs a file or a directory as `cp` would copy it: without owners, sockets, pipes and devices.

use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use tar::{EntryType, Header};

use crate::Walk;
use crate::handle::{link_target, open_regular};
use crate::limits::ARCHIVE_LEVELS_MAX;
use crate::tar_format::{END_OF_ARCHIVE, extension, pax_record, plain_header, write_entry};

/// Number of unreadable files that are named.
pub(crate) const SKIPPED_MAX: usize = 100;

/// The header, link target and content of a file that is open, so that only reading it can fail.
type OpenEntry = (Header, PathBuf, Box<dyn Read>);

/// Packs a handle under the name `top`. Files below it that cannot be read, or that `check` refuses, are left out. The sentences
/// that say so are returned, and are in the archive as comments of global pax headers.
pub fn pack_copy(
    source: File,
    top: &Path,
    check: impl Fn(&File, &Metadata) -> io::Result<()>,
    mut out: impl Write,
) -> io::Result<Vec<String>> {
    let open =
        |walk: &mut Walk, handle: File, found: Metadata, path: &Path| -> io::Result<Option<OpenEntry>> {
            check(&handle, &found)?;
            let (kind, size, target, content): (_, _, _, Box<dyn Read>) = if found.is_dir() {
                walk.enter_sorted(handle, path, |_| Ok(()))?;
                (EntryType::Directory, 0, PathBuf::new(), Box::new(io::empty()))
            } else if found.is_symlink() {
                (EntryType::Symlink, 0, link_target(&handle)?, Box::new(io::empty()))
            } else if found.is_file() {
                // A lease on the file would block.
                let file = open_regular(&handle, OFlags::NONBLOCK)?;
                (EntryType::Regular, found.len(), PathBuf::new(), Box::new(file))
            } else {
                return Ok(None);
            };
            let mut header = plain_header(kind, found.mode(), size);
            header.set_mtime(found.mtime().max(0).unsigned_abs());
            Ok(Some((header, target, content)))
        };
    let mut walk = Walk::default();
    let mut skipped = Vec::new();
    let found = source.metadata()?;
    let special = || io::Error::other("it is a socket, a pipe or a device");
    let (header, target, content) = open(&mut walk, source, found, top)?.ok_or_else(special)?;
    write_entry(&mut out, header, top, &target, content)?;
    while let Some(entry) = walk.next_entry()? {
        let path = entry.path.strip_prefix(".").unwrap_or(&entry.path);
        let opened = entry.look().and_then(|found| match found {
            _ if walk.depth() >= ARCHIVE_LEVELS_MAX => Err(io::Error::other("it is nested too deeply")),
            Some((handle, found)) => open(&mut walk, handle, found, path),
            None => Ok(None),
        });
        match opened {
            Ok(Some((header, target, content))) => write_entry(&mut out, header, path, &target, content)?,
            Err(error) if skipped.len() < SKIPPED_MAX => {
                let text = format!("{path:?} was not copied: {error}");
                out.write_all(&extension(
                    EntryType::XGlobalHeader,
                    &pax_record(b"comment", text.as_bytes()),
                ))?;
                skipped.push(text);
            }
            _ => {}
        }
    }
    out.write_all(END_OF_ARCHIVE).map(|()| skipped)
}
