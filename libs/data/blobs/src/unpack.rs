//! Unpacks a tar archive exactly. Follows no link, so nothing is written outside of the directory.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use fs_tree::check_levels;
use fs_tree::handle::{look_at, look_below, look_in, naming, sync_file_system};
use fs_tree::metadata::FileMetadata;
use rustix::fs::{AtFlags, Timespec};

use crate::block::{BLOCK_BYTES, invalid, is_zero};
use crate::tar_reader::{TarEntry, TarKind, TarReader};
use crate::write::{PAGE_BYTES, allow_changes, create_file, hard_link, make_directory, unlink};

/// The mode of a directory that only the paths of other entries name.
const IMPLIED_MODE: u32 = 0o755;
/// Smaller files are left to the final sync, which merges their writes.
const EARLY_WRITEBACK_BYTES: u64 = 256 << 10;

/// Unpacks an archive into `directory`, which is out of the reach of tasks, and syncs it. Only root restores owners. The
/// checksum comes last, so nothing may use the files before this has succeeded.
///
/// Pages of zeros become holes, whether or not the archive marks them, so the space that a file needs is not known beforehand.
/// `admit` gets the path of an entry and the bytes about to be written: 0 before the entry is created, and then those of each
/// block that has any. Its error ends the unpacking.
pub fn unpack_tar(
    input: impl Read,
    directory: &Path,
    mut admit: impl FnMut(&Path, u64) -> io::Result<()>,
) -> io::Result<()> {
    let mut reader = TarReader::new(input);
    let mut unpacker = TarUnpacker { root: look_at(directory)?, open: Vec::new() };
    while let Some(entry) = reader.next_entry()? {
        if !entry.path.as_os_str().is_empty() {
            admit(&entry.path, 0)?;
            unpacker.create(&entry, &mut reader, &mut admit).map_err(naming(Path::new(""), &entry.path))?;
        }
    }
    unpacker.enter(Path::new(""))?;
    sync_file_system(&unpacker.root)
}

/// Writes the pages of `data` that are not all zeros to a new file, if `admit` accepts their size.
fn write_sparsely(
    file: &File,
    offset: u64,
    data: &[u8],
    admit: impl FnOnce(u64) -> io::Result<()>,
) -> io::Result<()> {
    let has_data = Vec::from_iter(data.chunks(PAGE_BYTES).map(|page| !is_zero(page)));
    let pages = has_data.iter().filter(|has_data| **has_data).count();
    if pages == 0 {
        return Ok(());
    }
    admit((pages * PAGE_BYTES) as u64)?;

    let mut start = 0;
    for run in has_data.chunk_by(bool::eq) {
        let end = data.len().min(start + run.len() * PAGE_BYTES);
        if run[0] {
            file.write_all_at(&data[start..end], offset + start as u64)?;
        }
        start = end;
    }
    Ok(())
}

struct TarUnpacker {
    root: File,
    /// The directories around the latest entry. Nothing is kept of the others, so an archive can have any number.
    open: Vec<EnteredDirectory>,
}

/// A directory that gets entries, and the mode and time that it gets back afterwards.
struct EnteredDirectory {
    path: PathBuf,
    handle: File,
    before: FileMetadata<'static>,
}

impl TarUnpacker {
    /// Leaves the directories that do not contain `path`, and opens or creates those on the way to it.
    fn enter(&mut self, path: &Path) -> io::Result<&File> {
        check_levels(path)?;
        while let Some(left) = self.open.pop_if(|open| !path.starts_with(&open.path)) {
            left.before.apply(&left.handle)?;
        }
        for name in path.iter().skip(self.open.len()) {
            let (above, parent) = self.innermost();
            let is_missing = look_in(parent, name).is_err();
            let is_new = is_missing && make_directory(parent, name)?;
            let (path, handle) = (above.join(name), look_in(parent, name)?);
            let found = handle.metadata()?;
            if !found.is_dir() {
                return Err(invalid(format!("{} is not a directory", path.display())));
            }
            allow_changes(&handle, true)?;
            let before = FileMetadata {
                mode: Some(if is_new { IMPLIED_MODE } else { found.mode() & 0o7777 }),
                mtime: Some(Timespec { tv_sec: found.mtime(), tv_nsec: found.mtime_nsec() }),
                ..FileMetadata::default()
            };
            self.open.push(EnteredDirectory { path, handle, before });
        }
        Ok(self.innermost().1)
    }

    fn innermost(&self) -> (&Path, &File) {
        self.open.last().map_or((Path::new(""), &self.root), |open| (&open.path, &open.handle))
    }

    fn create(
        &mut self,
        entry: &TarEntry,
        content: &mut TarReader<impl Read>,
        admit: &mut impl FnMut(&Path, u64) -> io::Result<()>,
    ) -> io::Result<()> {
        if entry.has_text_acl {
            return Err(invalid("its ACL would be lost: create the archive with `tar --xattrs`"));
        }
        let name = entry.path.file_name().unwrap_or_default();
        self.enter(entry.path.parent().unwrap_or(Path::new("")))?;
        let directory = self.innermost().1;
        match &entry.kind {
            TarKind::Directory => drop(make_directory(directory, name)?),
            // This is how `tar` stores a file that it was given twice.
            TarKind::HardLink(target) if *target == entry.path => return Ok(()),
            TarKind::HardLink(target) => return hard_link(&look_below(&self.root, target)?, directory, name),
            TarKind::Symlink(target) => {
                unlink(directory, name, AtFlags::empty())?;
                rustix::fs::symlinkat(target, directory, name)?;
            }
            TarKind::Special(special) => {
                unlink(directory, name, AtFlags::empty())?;
                special.create(directory, name)?;
            }
            TarKind::File(size) => {
                let file = create_file(directory, name)?;
                file.set_len(*size)?;
                let mut buffer = vec![0; content.data_bytes().min(BLOCK_BYTES) as usize];
                while let Some(offset) = content.next_data() {
                    let length = content.read(&mut buffer)?;
                    write_sparsely(&file, offset, &buffer[..length], |bytes| admit(&entry.path, bytes))?;
                }
                if *size >= EARLY_WRITEBACK_BYTES {
                    // Linux starts to write the file, so the disk works while the next ones arrive.
                    #[cfg(target_os = "linux")]
                    let _only_a_hint = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
                }
            }
        }
        let metadata = FileMetadata {
            owner: rustix::process::geteuid().is_root().then_some(entry.owner),
            xattrs: Some(&entry.xattrs),
            mode: (!matches!(entry.kind, TarKind::Symlink(_))).then_some(entry.mode),
            mtime: Some(entry.mtime),
        };
        metadata.apply(&look_in(directory, name)?)
    }
}
