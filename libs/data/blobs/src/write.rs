//! Makes a directory or a file equal to a tree. Follows no link, so nothing is written outside of it.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::mem::discriminant;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use fs_tree::handle::{link_to, look_at, look_below, look_in, naming, path_of, punch_hole, sync_file_system};
use fs_tree::metadata::FileMetadata;
use rustix::fs::{AtFlags, Mode, OFlags, Timespec};
use rustix::io::Errno;

use crate::block::{BLOCK_BYTES, BlockHash, BlockRef, BlockSource};
use crate::tree::{Tree, TreeEntry, TreeEntryKind};

/// The smallest hole that file systems have.
pub(crate) const PAGE_BYTES: usize = 4096;

/// A user and a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileOwner {
    /// The user.
    pub uid: u32,
    /// The group.
    pub gid: u32,
}

/// How [`write_tree`] writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteOptions<'a> {
    /// What the destination contains now. Only the differences are written, in place, and what the new tree lacks is removed.
    /// Without it the tree is added: it replaces files of the same names, and existing directories stay as they are.
    pub previous: Option<&'a Tree>,
    /// The owner of entries that name none.
    pub owner: Option<FileOwner>,
    /// Whether everything is on disk afterwards.
    pub durable: bool,
    /// Whether blocks that the source lacks are left out, as for the copy of a directory that is in use.
    pub allow_missing: bool,
}

/// The result of [`write_tree`].
#[derive(Clone, Debug)]
pub struct WrittenTree {
    /// What was written: the `previous` of the next call.
    pub tree: Tree,
    /// The number of blocks that were left out.
    pub missing: usize,
}

/// Returns the blocks that [`write_tree`] asks its source for, in that order.
pub fn needed_blocks(tree: &Tree, previous: Option<&Tree>) -> Vec<BlockRef> {
    block_changes(tree, previous).map(|change| change.block).collect()
}

/// A block that has to be written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockChange {
    /// The position of its file in the tree, and its own in the file.
    pub(crate) entry: usize,
    pub(crate) number: usize,
    pub(crate) block: BlockRef,
    /// The block that is there so far.
    pub(crate) old: Option<BlockHash>,
}

/// Like [`needed_blocks`], with their places.
pub(crate) fn block_changes(tree: &Tree, previous: Option<&Tree>) -> impl Iterator<Item = BlockChange> {
    tree.entries().iter().enumerate().flat_map(move |(at, entry)| {
        let old = same_kind(previous, tree, entry);
        let changed =
            changed_blocks(entry, old).into_iter().filter(|(_, block)| block.hash != BlockHash::HOLE);
        changed.map(move |(number, block)| BlockChange {
            entry: at,
            number,
            block,
            old: old.and_then(|old| old.hashes().get(number).copied()),
        })
    })
}

/// Returns the entry of `other` that has the path and the kind of an entry of `tree`.
fn same_kind<'a>(other: Option<&'a Tree>, tree: &Tree, entry: &TreeEntry) -> Option<&'a TreeEntry> {
    let kind = |tree: &Tree, entry: &TreeEntry| (discriminant(&entry.kind), tree.extras_of(entry).special);
    let other = other?;
    other.entry(&entry.path).filter(|found| kind(other, found) == kind(tree, entry))
}

/// Returns the blocks in which a file differs from what it was, with their numbers. Beyond its old end it had holes.
fn changed_blocks(entry: &TreeEntry, old: Option<&TreeEntry>) -> Vec<(usize, BlockRef)> {
    let mut old = old.into_iter().flat_map(TreeEntry::blocks).map(|block| block.hash);
    let blocks = entry.blocks().enumerate();
    blocks.filter(|(_, block)| block.hash != old.next().unwrap_or(BlockHash::HOLE)).collect()
}

/// Writes a tree to `dest`, whose parent must exist and be out of the reach of tasks. After an error `dest` is in an unknown state,
/// which a scan can find out.
pub fn write_tree(
    dest: &Path,
    tree: &Tree,
    options: WriteOptions,
    source: &mut impl BlockSource,
) -> io::Result<WrittenTree> {
    let dest = &std::path::absolute(dest)?;
    let (Some(parent), Some(name)) = (dest.parent(), dest.file_name()) else {
        return Err(io::Error::new(ErrorKind::InvalidInput, format!("{} has no name", dest.display())));
    };
    let parent = look_at(parent).map_err(naming(parent, Path::new("")))?;
    let mut writer = TreeWriter { parent, name, open: Vec::new(), tree, options, missing: 0 };
    if let Some(previous) = options.previous {
        for old in
            previous.entries().iter().rev().filter(|old| same_kind(Some(tree), previous, old).is_none())
        {
            writer.remove(old).map_err(naming(dest, &old.path))?;
        }
    }
    let (mut written, mut directories) = (tree.entries().to_vec(), Vec::new());
    for (at, (entry, written)) in tree.entries().iter().zip(&mut written).enumerate() {
        let is_new_directory = writer.write(at, written, source).map_err(naming(dest, &entry.path))?;
        let is_ours = is_new_directory || entry.stamp.is_some() || options.previous.is_some();
        directories.extend((entry.kind == TreeEntryKind::Directory && is_ours).then_some(entry));
    }
    // These come last, since they may be read-only, and each new entry changes their time.
    for entry in directories.into_iter().rev() {
        writer.finish(entry).map_err(naming(dest, &entry.path))?;
    }
    if options.durable {
        sync_file_system(&look_in(&writer.parent, name)?)?;
    }
    Ok(WrittenTree { tree: tree.with_entries(written)?, missing: writer.missing })
}

struct TreeWriter<'a> {
    /// The directory that contains the root, and the root's name in it.
    parent: File,
    name: &'a OsStr,
    /// The directories from the root to the latest entry, with their paths.
    open: Vec<(PathBuf, File)>,
    tree: &'a Tree,
    options: WriteOptions<'a>,
    missing: usize,
}

impl<'a> TreeWriter<'a> {
    /// Returns the directory that contains an entry, and the entry's name.
    fn locate<'p>(&mut self, path: &'p Path) -> io::Result<(&File, &'p OsStr)>
    where
        'a: 'p,
    {
        let (Some(wanted), Some(name)) = (path.parent(), path.file_name()) else {
            self.open.clear();
            return Ok((&self.parent, self.name));
        };
        while self.open.pop_if(|(open, _)| !wanted.starts_with(open)).is_some() {}
        for next in std::iter::once(self.name).chain(wanted).skip(self.open.len()) {
            let (path, handle) = match self.open.last() {
                Some((path, directory)) => (path.join(next), look_in(directory, next)?),
                None => (PathBuf::new(), look_in(&self.parent, next)?),
            };
            allow_changes(&handle, true)?;
            self.open.push((path, handle));
        }
        Ok((&self.open[self.open.len() - 1].1, name))
    }

    fn remove(&mut self, old: &TreeEntry) -> io::Result<()> {
        let flags = if old.kind == TreeEntryKind::Directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        let (directory, name) = self.locate(&old.path)?;
        unlink(directory, name, flags)
    }

    /// Writes an entry, and marks the blocks in it that were left out. Returns whether it has created a directory.
    fn write(&mut self, at: usize, entry: &mut TreeEntry, source: &mut impl BlockSource) -> io::Result<bool> {
        let (options, old) = (self.options, same_kind(self.options.previous, self.tree, entry));
        let extras = self.tree.extras_of(entry);
        let had_extras = options.previous.is_some_and(|previous| previous.extras_of(entry) == extras);
        let original = match &entry.kind {
            TreeEntryKind::HardLink { target } => {
                Some(look_below(&look_in(&self.parent, self.name)?, target)?)
            }
            _ if old == Some(&*entry) && had_extras => return Ok(false),
            _ => None,
        };
        let (directory, name) = self.locate(&entry.path)?;
        if entry.kind == TreeEntryKind::Directory {
            return make_directory(directory, name);
        }
        if let Some(original) = original {
            return hard_link(&original, directory, name).map(|()| false);
        }
        if let TreeEntryKind::Symlink { target } = &entry.kind {
            unlink(directory, name, AtFlags::empty())?;
            rustix::fs::symlinkat(target, directory, name)?;
            return self.finish(entry).map(|()| false);
        }
        if let Some(special) = extras.special {
            unlink(directory, name, AtFlags::empty())?;
            special.create(directory, name)?;
            return self.finish(entry).map(|()| false);
        }
        let file = if old.is_some() { reopen_file(directory, name)? } else { create_file(directory, name)? };
        let changed = changed_blocks(entry, old);
        if let TreeEntryKind::File { size, blocks } = &mut entry.kind {
            file.set_len(*size)?;
            for (number, block) in changed {
                if source.write_pages(at, number, &file)?
                    || write_block(&file, number as u64 * BLOCK_BYTES, block, source)?
                {
                    continue;
                }
                if !options.allow_missing {
                    return Err(block.missing());
                }
                blocks[number] = BlockHash::UNKNOWN;
                self.missing += 1;
            }
        }
        self.metadata_of(entry).apply(&file).map(|()| false)
    }

    /// Sets the metadata of a directory, a link or a special file.
    fn finish(&mut self, entry: &TreeEntry) -> io::Result<()> {
        let (directory, name) = self.locate(&entry.path)?;
        let handle = look_in(directory, name)?;
        match entry.kind {
            TreeEntryKind::Directory => allow_changes(&handle, true)?,
            TreeEntryKind::Symlink { .. } if !handle.metadata()?.is_symlink() => return Err(replaced()),
            _ => {}
        }
        self.metadata_of(entry).apply(&handle)
    }

    fn metadata_of(&self, entry: &TreeEntry) -> FileMetadata<'a> {
        let default_owner = self.options.owner.map(|owner| (owner.uid, owner.gid));
        let bits = if entry.stamp.is_some() { 0o7777 } else { 0o777 };
        FileMetadata {
            owner: entry.stamp.map(|stamp| (stamp.uid, stamp.gid)).or(default_owner),
            xattrs: entry.stamp.map(|_| &self.tree.extras_of(entry).xattrs),
            mode: (!matches!(entry.kind, TreeEntryKind::Symlink { .. })).then_some(entry.mode & bits),
            mtime: entry
                .stamp
                .map(|stamp| Timespec { tv_sec: stamp.mtime, tv_nsec: stamp.mtime_nanos.into() }),
        }
    }
}

fn replaced() -> io::Error {
    io::Error::other("it was replaced while it was written")
}

/// Checks what a handle refers to, and lets its owner change it: an agent need not be root.
pub(crate) fn allow_changes(handle: &File, is_directory: bool) -> io::Result<()> {
    let found = handle.metadata()?;
    let is_expected = if is_directory { found.is_dir() } else { found.is_file() };
    if is_expected { fs_tree::let_owner_change(handle) } else { Err(replaced()) }
}

pub(crate) fn unlink(directory: &File, name: &OsStr, flags: AtFlags) -> io::Result<()> {
    match rustix::fs::unlinkat(directory, name, flags) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn hard_link(original: &File, directory: &File, name: &OsStr) -> io::Result<()> {
    unlink(directory, name, AtFlags::empty())?;
    link_to(original, directory, name)
}

/// Returns whether the directory is new.
pub(crate) fn make_directory(directory: &File, name: &OsStr) -> io::Result<bool> {
    if look_in(directory, name).and_then(|handle| handle.metadata()).is_ok_and(|found| found.is_dir()) {
        return Ok(false);
    }
    unlink(directory, name, AtFlags::empty())?;
    rustix::fs::mkdirat(directory, name, Mode::RWXU)?;
    Ok(true)
}

pub(crate) fn create_file(directory: &File, name: &OsStr) -> io::Result<File> {
    unlink(directory, name, AtFlags::empty())?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(directory, name, flags, Mode::RUSR | Mode::WUSR)?.into())
}

fn reopen_file(directory: &File, name: &OsStr) -> io::Result<File> {
    let handle = look_in(directory, name)?;
    allow_changes(&handle, false)?;
    File::options().write(true).open(path_of(&handle))
}

/// Returns whether the source has the block. Unless it is cloned, its pages of zeros become holes where possible.
fn write_block(file: &File, offset: u64, block: BlockRef, source: &mut impl BlockSource) -> io::Result<bool> {
    let punch = || punch_hole(file, offset, block.bytes.into());
    if block.hash == BlockHash::HOLE {
        return if punch() {
            Ok(true)
        } else {
            file.write_all_at(&vec![0; block.bytes as usize], offset).map(|()| true)
        };
    }
    if let Some(original) = source.locate(block)? {
        let mut file = file;
        file.seek(SeekFrom::Start(offset))?;
        // On Linux this is `copy_file_range`, which shares extents on XFS and Btrfs.
        return Ok(io::copy(&mut original.take(block.bytes.into()), &mut file)? == u64::from(block.bytes));
    }
    let Some(data) = source.read_block(block)? else { return Ok(false) };
    let mut is_hole: Vec<bool> = data.chunks(PAGE_BYTES).map(|page| page == [0; PAGE_BYTES]).collect();
    if is_hole.contains(&true) && !punch() {
        is_hole.fill(false);
    }
    let mut start = 0;
    for pages in is_hole.chunk_by(bool::eq) {
        let end = data.len().min(start + pages.len() * PAGE_BYTES);
        if !pages[0] {
            file.write_all_at(&data[start..end], offset + start as u64)?;
        }
        start = end;
    }
    Ok(true)
}
