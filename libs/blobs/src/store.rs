//! Trees on an agent's disk. Each group has a directory, with a file for each manifest and each block, named by its hash.
//!
//! No file is trusted: each read checks the hash, and a damaged file counts as missing. So nothing records what is complete, and a
//! crash needs no recovery. A manifest's modification time is its last use.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};
use std::time::SystemTime;

use base::ids::{GroupId, TreeKey};
use disk_space::{DiskPressure, DiskSpace};
use rustix::io::Errno;

use crate::block::{BlockRef, BlockSource, invalid};
use crate::frames::BlockReader;
use crate::tree::Tree;

const MANIFESTS: &str = "trees";
const BLOCKS: &str = "blocks";

/// The trees on one machine.
#[derive(Debug)]
pub struct BlockStore {
    root: PathBuf,
    /// The share of the disk that is to stay free.
    headroom: f64,
    /// Keeps trees from being added or opened while blocks are removed.
    collecting: RwLock<()>,
}

/// The blocks of one group.
#[derive(Clone, Debug)]
pub struct GroupBlocks(PathBuf);

/// A tree whose manifest is in the store. It is not collected while this exists.
#[derive(Debug)]
pub struct LocalTree {
    /// The tree.
    pub tree: Tree,
    blocks: GroupBlocks,
    /// The manifest's file, with a shared lock.
    _lock: File,
}

impl BlockStore {
    /// Returns the store in a directory, which is created when it is first needed.
    pub fn new(root: PathBuf, headroom: f64) -> Self {
        Self { root, headroom, collecting: RwLock::default() }
    }

    /// Whether it has no trees.
    pub fn is_empty(&self) -> bool {
        !fs::read_dir(&self.root).is_ok_and(|mut groups| groups.next().is_some())
    }

    /// Whether less than the headroom of the disk is free.
    pub fn is_short_of_space(&self) -> bool {
        DiskSpace::of(&self.root).is_ok_and(|disk| disk.pressure(self.headroom, false) != DiskPressure::None)
    }

    /// Fails with [`ErrorKind::StorageFull`] if so many more bytes would bring the disk close to the point at which the agent takes
    /// no tasks.
    pub fn check_room(&self, bytes: u64) -> io::Result<()> {
        let disk = DiskSpace::of(&self.root)?;
        let after = disk.free_bytes.checked_sub(bytes).map(|free_bytes| DiskSpace { free_bytes, ..disk });
        if bytes == 0
            || after.is_some_and(|after| after.pressure(self.headroom, true) != DiskPressure::Critical)
        {
            return Ok(());
        }
        let reason =
            format!("the disk has no room for {} MiB more: {disk} are free", bytes.div_ceil(1 << 20));
        Err(io::Error::new(ErrorKind::StorageFull, reason))
    }

    /// Adds the manifest of a tree, and opens the tree.
    pub fn add_manifest(&self, key: &TreeKey, manifest: &[u8]) -> io::Result<LocalTree> {
        if Tree::id_of(manifest) != key.tree {
            return Err(invalid(format!("the manifest is not that of tree {}", key.tree)));
        }
        let tree = Tree::decode(manifest)?;
        tree.check_storable()?;
        let _adding = self.adding();
        for part in [MANIFESTS, BLOCKS] {
            DirBuilder::new().recursive(true).mode(0o700).create(self.group_dir(&key.group).join(part))?;
        }
        let path = self.manifest_path(key);
        self.put(&path, manifest)?;
        Ok(LocalTree { tree, blocks: self.blocks(&key.group), _lock: lock_for_use(&path)? })
    }

    /// Adds the manifest of a tree, and hard links to those of its blocks that other groups have. No block is changed in place,
    /// so each group can still lose or collect its own.
    pub fn borrow_blocks(&self, key: &TreeKey, manifest: &[u8], lenders: &[GroupId]) -> io::Result<()> {
        let local = self.add_manifest(key, manifest)?;
        let lenders: Vec<GroupBlocks> = lenders.iter().map(|group| self.blocks(group)).collect();
        for name in local.tree.distinct_blocks().iter().map(|block| block.hash.to_string()) {
            let link = local.blocks.0.join(&name);
            let _else_it_is_uploaded = link.exists()
                || lenders.iter().any(|lender| fs::hard_link(lender.0.join(&name), &link).is_ok());
        }
        Ok(())
    }

    /// Returns a manifest; `None` if it is missing or damaged.
    pub fn manifest(&self, key: &TreeKey) -> io::Result<Option<Vec<u8>>> {
        Ok(read(&self.manifest_path(key))?.filter(|manifest| Tree::id_of(manifest) == key.tree))
    }

    /// Opens a tree; `None` if its manifest is missing or damaged.
    pub fn open(&self, key: &TreeKey) -> io::Result<Option<LocalTree>> {
        let _adding = self.adding();
        let Some(manifest) = self.manifest(key)? else { return Ok(None) };
        let (tree, blocks) = (Tree::decode(&manifest)?, self.blocks(&key.group));
        Ok(Some(LocalTree { tree, blocks, _lock: lock_for_use(&self.manifest_path(key))? }))
    }

    /// Returns the blocks of a group.
    pub fn blocks(&self, group: &GroupId) -> GroupBlocks {
        GroupBlocks(self.group_dir(group).join(BLOCKS))
    }

    /// Adds the blocks in a stream of frames. Fails with [`ErrorKind::NotFound`] if the manifest of their tree was not added.
    pub fn add_blocks(&self, key: &TreeKey, frames: impl Read) -> io::Result<()> {
        let _lock = {
            let _adding = self.adding();
            lock_for_use(&self.manifest_path(key))?
        };
        let (blocks, mut frames) = (self.blocks(&key.group), BlockReader::new(frames));
        while let Some((hash, data)) = frames.next_frame()? {
            if !data.is_empty() {
                let _adding = self.adding();
                self.put(&blocks.0.join(hash.to_string()), &data)?;
            }
        }
        Ok(())
    }

    /// Returns when all that was added is on disk. One call for the file system is far faster than one for each small block.
    pub fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(&self.root)?)?)
    }

    /// Removes the trees that are not `held`, not open and not used since `unused_since`, and the blocks that only they need. Being
    /// held counts as a use. Returns the number of removed trees.
    pub fn collect(&self, held: &[TreeKey], unused_since: SystemTime) -> io::Result<usize> {
        let held: HashSet<PathBuf> = held.iter().map(|key| self.manifest_path(key)).collect();
        // One group with an unreadable file must not keep the others from being collected.
        let results: Vec<_> =
            list(&self.root)?.iter().map(|group| self.collect_group(group, &held, unused_since)).collect();
        results.into_iter().sum()
    }

    fn collect_group(
        &self,
        group: &Path,
        held: &HashSet<PathBuf>,
        unused_since: SystemTime,
    ) -> io::Result<usize> {
        let _collecting = self.collecting.write().unwrap_or_else(PoisonError::into_inner);
        let (mut kept, mut unused) = (Vec::new(), Vec::new());
        for path in list(&group.join(MANIFESTS))? {
            let file = File::open(&path)?;
            if held.contains(&path) {
                file.set_modified(SystemTime::now())?;
                kept.push(path);
            } else if file.metadata()?.modified()? < unused_since && file.try_lock().is_ok() {
                unused.push(path);
            } else if path.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b".")) {
                kept.push(path);
            }
        }
        if kept.is_empty() {
            return fs::remove_dir_all(group).map(|()| unused.len());
        }
        if unused.is_empty() {
            return Ok(0);
        }
        let mut needed: HashSet<OsString> = HashSet::new();
        for path in &kept {
            let is_intact = |manifest: &Vec<u8>| path.ends_with(Tree::id_of(manifest).to_string());
            // Until a damaged manifest is repaired or expires, any block may be one of its tree.
            let Some(manifest) = read(path)?.filter(is_intact) else { return Ok(0) };
            let blocks = Tree::decode(&manifest)?.distinct_blocks();
            needed.extend(blocks.iter().map(|block| OsString::from(block.hash.to_string())));
        }
        for block in fs::read_dir(group.join(BLOCKS))? {
            let block = block?;
            if !needed.contains(&block.file_name()) {
                fs::remove_file(block.path())?;
            }
        }
        // The manifests go last, so that a collection that is interrupted is repeated.
        unused.iter().try_for_each(fs::remove_file)?;
        Ok(unused.len())
    }

    /// Writes a file. An intact one is never replaced: it may be on disk already, and the new one is not.
    fn put(&self, path: &Path, data: &[u8]) -> io::Result<()> {
        let exists = path.exists();
        if exists && read(path)?.is_some_and(|found| found == data) {
            return Ok(());
        }
        self.check_room(data.len() as u64)?;
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(&self.root))?;
        file.as_file_mut().write_all(data)?;
        if exists {
            // It is damaged, but another transfer may have repaired it meanwhile.
            file.as_file().sync_data()?;
        }
        match if exists { file.persist(path) } else { file.persist_noclobber(path) } {
            Err(failed) if failed.error.kind() != ErrorKind::AlreadyExists => Err(failed.error),
            _ => Ok(()),
        }
    }

    fn adding(&self) -> RwLockReadGuard<'_, ()> {
        self.collecting.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The id of a group can be longer than a file name, so its hash is used.
    fn group_dir(&self, group: &GroupId) -> PathBuf {
        self.root.join(blake3::hash(group.as_str().as_bytes()).to_hex().as_str())
    }

    fn manifest_path(&self, key: &TreeKey) -> PathBuf {
        self.group_dir(&key.group).join(MANIFESTS).join(key.tree.to_string())
    }
}

impl LocalTree {
    /// Reads all blocks. Returns those that are missing or damaged, each with its position in [`Tree::distinct_blocks`].
    pub fn missing_blocks(&self) -> io::Result<Vec<(u32, BlockRef)>> {
        let mut missing = Vec::new();
        for (position, block) in (0..).zip(self.tree.distinct_blocks()) {
            if self.blocks.read(block)?.is_none() {
                missing.push((position, block));
            }
        }
        Ok(missing)
    }
}

impl GroupBlocks {
    fn read(&self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        Ok(read(&self.0.join(block.hash.to_string()))?.filter(|data| block.matches(data)))
    }
}

impl BlockSource for GroupBlocks {
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        self.read(block)
    }
}

impl BlockSource for &LocalTree {
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        self.blocks.read(block)
    }
}

/// Records the use of a tree, and keeps it from being collected while the result is open.
fn lock_for_use(manifest: &Path) -> io::Result<File> {
    let file = File::open(manifest)?;
    file.lock_shared()?;
    // A disk that has become read-only can still be read.
    let _ = file.set_modified(SystemTime::now());
    Ok(file)
}

/// Reads a file; `None` if it does not exist, or if the disk has lost it.
fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(data) => Ok(Some(data)),
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::IO)) => Ok(None),
        Err(error) => Err(error),
    }
}

fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}
