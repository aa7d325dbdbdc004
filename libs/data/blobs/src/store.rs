//! Trees on an agent's disk. Each group has a directory, with a file for each manifest, named by its hash, and with its blocks.
//!
//! No file is trusted: a block is hashed before its use, and a damaged one counts as missing. So nothing records what is complete, and a
//! crash needs no recovery. A manifest's modification time is its last use.

mod copies;

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use base::ids::{GroupId, TreeKey};
use disk_space::{DiskPressure, DiskSpace};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

use crate::block::{BlockHash, BlockRef, BlockSource, invalid};
use crate::block_files::{BLOCKS, BlockFiles, COPIES, MANIFESTS, list, manifest_of, read_tree, unless_lost};
use crate::frames::{BlockReader, write_frame};
use crate::tree::Tree;

/// Shorter blocks go into packs. A file for a longer one wastes at most 6 % on a disk with blocks of 4 KiB.
const SMALL_BLOCK_BYTES: usize = 64 << 10;
/// A pack is assembled in memory, and rewritten when it loses a block.
const PACK_BYTES: usize = 4 << 20;

/// The trees on one machine.
#[derive(Debug)]
pub struct BlockStore {
    root: PathBuf,
    /// The share of the disk that is to stay free.
    headroom: f64,

    /// Keeps trees from being added or opened while blocks are removed.
    collecting: RwLock<()>,
    /// By their directories.
    groups: Mutex<HashMap<PathBuf, GroupBlocks>>,
}

/// The blocks of one group.
#[derive(Clone, Debug)]
pub struct GroupBlocks(Arc<Mutex<BlockFiles>>);

/// A tree whose manifest is in the store. It is not collected while this exists.
#[derive(Debug)]
pub struct LocalTree {
    /// The tree.
    pub tree: Tree,
    key: TreeKey,
    blocks: GroupBlocks,
    /// The manifest's file, with a shared lock.
    _lock: File,
}

impl BlockStore {
    /// Returns the store in a directory, which is created when it is first needed.
    pub fn new(root: PathBuf, headroom: f64) -> Self {
        Self { root, headroom, collecting: RwLock::default(), groups: Mutex::default() }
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
        let is_repair = path.exists() && self.manifest(key)?.is_none();
        self.put(&path, manifest)?;
        if is_repair {
            self.blocks(&key.group).lock().invalidate();
        }
        Ok(LocalTree { tree, key: key.clone(), blocks: self.blocks(&key.group), _lock: lock_for_use(&path)? })
    }

    /// Adds the manifest of a tree, and those of its blocks that other groups have, as hard links where they are files. These never
    /// change in place, so each group can still lose or collect its own.
    pub fn borrow_blocks(&self, key: &TreeKey, manifest: &[u8], lenders: &[GroupId]) -> io::Result<()> {
        let local = self.add_manifest(key, manifest)?;
        let lenders: Vec<GroupBlocks> = lenders.iter().map(|group| self.blocks(group)).collect();
        let borrowed = local.missing_blocks()?.into_iter().map(|(_, block)| {
            let link = local.blocks.lock().own_file(block.hash);
            let lent = lenders.iter().map(GroupBlocks::lock).find_map(|mut lender| {
                match fs::hard_link(lender.own_file(block.hash), &link) {
                    Ok(()) => Some(Vec::new()),
                    Err(_) => lender.read(block, None).ok()?,
                }
            });
            Ok((block.hash, lent.unwrap_or_default()))
        });
        self.add(&local.blocks, borrowed)
    }

    /// Returns a manifest; `None` if it is missing or damaged.
    pub fn manifest(&self, key: &TreeKey) -> io::Result<Option<Vec<u8>>> {
        Ok(unless_lost(fs::read(self.manifest_path(key)))?
            .filter(|manifest| Tree::id_of(manifest) == key.tree))
    }

    /// Opens a tree; `None` if its manifest is missing or damaged.
    pub fn open(&self, key: &TreeKey) -> io::Result<Option<LocalTree>> {
        let _adding = self.adding();
        let Some(manifest) = self.manifest(key)? else { return Ok(None) };
        let (tree, blocks) = (Tree::decode(&manifest)?, self.blocks(&key.group));
        Ok(Some(LocalTree { tree, key: key.clone(), blocks, _lock: lock_for_use(&self.manifest_path(key))? }))
    }

    /// Returns the blocks of a group.
    pub fn blocks(&self, group: &GroupId) -> GroupBlocks {
        self.blocks_in(&self.group_dir(group))
    }

    fn blocks_in(&self, group: &Path) -> GroupBlocks {
        let mut groups = self.groups.lock();
        let new = || GroupBlocks(Arc::new(BlockFiles::new(group.to_owned()).into()));
        groups.entry(group.to_owned()).or_insert_with(new).clone()
    }

    /// Adds the blocks in a stream of frames. Fails with [`ErrorKind::NotFound`] if the manifest of their tree was not added.
    pub fn add_blocks(&self, key: &TreeKey, frames: impl Read) -> io::Result<()> {
        let _lock = {
            let _adding = self.adding();
            lock_for_use(&self.manifest_path(key))?
        };
        let mut frames = BlockReader::new(frames);
        self.add(&self.blocks(&key.group), std::iter::from_fn(|| frames.next_frame().transpose()))
    }

    /// Stores the blocks that have data. Those before an error stay, so that a transfer can resume.
    fn add(
        &self,
        group: &GroupBlocks,
        mut blocks: impl Iterator<Item = io::Result<(BlockHash, Vec<u8>)>>,
    ) -> io::Result<()> {
        let flush = |pack: Vec<u8>| match pack.len() {
            0 => Ok(()),
            bytes => self.check_room(bytes as u64).and_then(|()| group.lock().add_pack(&pack).map(drop)),
        };
        let mut pack = Vec::new();
        let added = blocks.try_for_each(|block| {
            let (hash, data) = block?;
            if data.len() >= SMALL_BLOCK_BYTES {
                // The lock keeps a collection from removing the unfinished file.
                let files = group.lock();
                self.put(&files.own_file(hash), &data)?;
            } else if !data.is_empty() {
                write_frame(&mut pack, hash, &data)?;
            }
            if pack.len() < PACK_BYTES { Ok(()) } else { flush(std::mem::take(&mut pack)) }
        });
        added.and(flush(pack))
    }

    /// Makes a tree count as unused for a long time.
    pub fn expire(&self, key: &TreeKey) -> io::Result<()> {
        File::open(self.manifest_path(key))?.set_modified(SystemTime::UNIX_EPOCH)
    }

    /// Adds a tree from this machine. Each block that the store lacks has to be in one of the scans.
    pub fn add_tree(
        &self,
        key: &TreeKey,
        tree: &Tree,
        scans: &[&crate::scan::Scan],
    ) -> io::Result<LocalTree> {
        let local = self.add_manifest(key, &tree.encode())?;
        let blocks = local.missing_blocks()?.into_iter().map(|(_, block)| {
            let found = scans.iter().copied().find_map(|mut scan| scan.read_block(block).transpose());
            Ok((block.hash, found.ok_or_else(|| block.missing())??))
        });
        self.add(&local.blocks, blocks).map(|()| local)
    }

    /// Returns when all that was added is on disk.
    pub fn sync(&self) -> io::Result<()> {
        fs_tree::handle::sync_file_system(&File::open(&self.root)?)
    }

    /// Removes the trees that are not `held`, not open and not used since `unused_since`, and the blocks that only they need. Being
    /// held or mounted counts as a use. Copies that nobody mounts turn back into blocks. Returns the number of removed trees.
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
        let _collecting = self.collecting.write();
        let blocks = self.blocks_in(group);
        blocks.lock().invalidate();
        let mut mounted = HashSet::new();
        let mut idle = Vec::new();
        for copy in list(&group.join(COPIES))? {
            if copies::has_users(&copy)? {
                mounted.insert(manifest_of(&copy));
            } else {
                idle.push(copy);
            }
        }
        let (mut kept, mut unused) = (Vec::new(), Vec::new());
        for path in list(&group.join(MANIFESTS))? {
            let file = File::open(&path)?;
            if held.contains(&path) || mounted.contains(&path) {
                file.set_modified(SystemTime::now())?;
                kept.push(path);
            } else if file.metadata()?.modified()? < unused_since && file.try_lock().is_ok() {
                unused.push(path);
            } else if path.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b".")) {
                kept.push(path);
            }
        }
        if kept.is_empty() {
            return copies::remove_directory(&blocks, group).map(|()| unused.len());
        }
        if unused.is_empty() && idle.is_empty() {
            return Ok(0);
        }
        let mut needed = HashSet::new();
        for path in &kept {
            // Until a damaged manifest is repaired or expires, any block may be one of its tree.
            let Some(tree) = read_tree(path)? else { return Ok(0) };
            needed.extend(tree.distinct_blocks().iter().map(|block| block.hash));
        }
        // On a full disk one step may fail for lack of the space that a later one frees.
        let retained = blocks.lock().retain(|hash| needed.contains(hash));
        idle.iter().map(|copy| self.remove_copy(&blocks, copy, &needed)).fold(retained, Result::and)?;
        // The manifests go last, so that a collection that is interrupted is repeated.
        unused.iter().try_for_each(fs::remove_file)?;
        Ok(unused.len())
    }

    /// Writes a file. An intact one is never replaced: it may be on disk already, and the new one is not.
    fn put(&self, path: &Path, data: &[u8]) -> io::Result<()> {
        let exists = path.exists();
        if exists && unless_lost(fs::read(path))?.is_some_and(|found| found == data) {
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
        self.collecting.read()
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
    /// Whether all blocks are here. It hashes only those that have changed since they were last read.
    pub fn is_complete(&self) -> bool {
        self.tree
            .distinct_blocks()
            .into_iter()
            .all(|block| matches!(self.blocks.lock().locate(block), Ok(Some(_))))
    }

    /// Reads all blocks. Returns those that are missing or damaged, each with its position in [`Tree::distinct_blocks`].
    pub fn missing_blocks(&self) -> io::Result<Vec<(u32, BlockRef)>> {
        let mut missing = Vec::new();
        for (position, block) in (0..).zip(self.tree.distinct_blocks()) {
            if self.blocks.lock().read(block, None)?.is_none() {
                missing.push((position, block));
            }
        }
        Ok(missing)
    }
}

impl GroupBlocks {
    fn lock(&self) -> MutexGuard<'_, BlockFiles> {
        self.0.lock()
    }
}

impl BlockSource for GroupBlocks {
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        self.lock().read(block, None)
    }
}

impl BlockSource for &LocalTree {
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        self.blocks.lock().read(block, None)
    }

    fn locate(&mut self, block: BlockRef) -> io::Result<Option<File>> {
        self.blocks.lock().locate(block)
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
