//! Unpacked copies of trees, which tasks mount. A copy takes the place of its blocks, so the data is on the disk once.
//!
//! Each user has a symbolic link to the copy, and the copy has one back. It is not collected while any user's link exists.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::ids::TreeKey;

use super::{BlockStore, GroupBlocks, LocalTree, lock_for_use};
use crate::block::BlockHash;
use crate::block_files::{COPIES, COPY_ROOT, extents_of_copy, list, unless_lost};
use crate::scan::{ScanMode, scan};
use crate::tree::Tree;
use crate::write::{FileOwner, WriteOptions, write_tree};

const USERS: &str = "users";

impl BlockStore {
    /// Points `link` to a copy that is known to be intact, without reading anything. Returns false if there is none.
    pub fn link_copy(&self, key: &TreeKey, variant: &str, link: &Path) -> io::Result<bool> {
        let _adding = self.adding();
        let copy = self.copy_path(key, variant);
        if !self.blocks(&key.group).lock().intact_copies.contains(&copy) || !copy.join(COPY_ROOT).exists() {
            return Ok(false);
        }
        lock_for_use(&self.manifest_path(key))?;
        add_user(&copy, link).map(|()| true)
    }

    /// Writes a copy of a tree, or checks and repairs it, and points `link` to it. `shown` is the tree with the modes that the copy
    /// gets; `variant`, a word, stands for these and the owner. Calls for one tree must not overlap.
    pub fn unpack(
        &self,
        mut local: &LocalTree,
        variant: &str,
        shown: &Tree,
        owner: Option<FileOwner>,
        link: &Path,
    ) -> io::Result<()> {
        let copy = self.copy_path(&local.key, variant);
        let adding = self.adding();
        add_user(&copy, link)?;
        drop(adding);
        let root = copy.join(COPY_ROOT);
        let found = root.try_exists()?.then(|| scan(&root, ScanMode::Plain)).transpose()?;
        let previous = found.as_ref().map(|found| &found.tree);
        write_tree(&root, shown, WriteOptions { previous, owner, ..WriteOptions::default() }, &mut local)?;
        local.blocks.lock().intact_copies.insert(copy);
        Ok(())
    }

    /// Removes the blocks that can be read from a copy instead, once that is on disk. Tasks need not wait for this.
    pub fn remove_unpacked_blocks(&self, local: &LocalTree, variant: &str) -> io::Result<()> {
        let copy = self.copy_path(&local.key, variant);
        self.sync()?;
        let mut unpacked = HashSet::new();
        for (block, extent) in extents_of_copy(&copy)? {
            unpacked.extend(extent.read(block)?.map(|_| block.hash));
        }
        // A collection may have removed the copy meanwhile.
        let _adding = self.adding();
        let mut files = local.blocks.lock();
        if files.intact_copies.contains(&copy) {
            files.retain(|hash| !unpacked.contains(hash))
        } else {
            Ok(())
        }
    }

    /// Removes a copy, after storing the `needed` blocks that only it has.
    pub(super) fn remove_copy(
        &self,
        blocks: &GroupBlocks,
        copy: &Path,
        needed: &HashSet<BlockHash>,
    ) -> io::Result<()> {
        let extents = extents_of_copy(copy)?.into_iter().filter(|(block, _)| needed.contains(&block.hash));
        let unique = extents.map(|(block, extent)| {
            let is_elsewhere = blocks.lock().read(block, Some(copy))?.is_some();
            let found = if is_elsewhere { None } else { extent.read(block)? };
            Ok((block.hash, found.map(|(data, _)| data).unwrap_or_default()))
        });
        self.add(blocks, unique)?;
        self.sync()?;
        remove_directory(blocks, copy)
    }

    fn copy_path(&self, key: &TreeKey, variant: &str) -> PathBuf {
        self.group_dir(&key.group).join(COPIES).join(format!("{}.{variant}", key.tree))
    }
}

fn add_user(copy: &Path, link: &Path) -> io::Result<()> {
    fs::create_dir_all(copy.join(USERS))?;
    let user = copy.join(USERS).join(BlockHash::of(link.as_os_str().as_encoded_bytes()).to_string());
    for (target, name) in [(link, user.as_path()), (&copy.join(COPY_ROOT), link)] {
        unless_lost(fs::remove_file(name))?;
        symlink(std::path::absolute(target)?, name)?;
    }
    Ok(())
}

/// Forgets the users of a copy that are gone, and returns whether any is left.
pub(super) fn has_users(copy: &Path) -> io::Result<bool> {
    let mut is_used = false;
    for user in list(&copy.join(USERS))? {
        match unless_lost(fs::read_link(&user).and_then(fs::symlink_metadata))? {
            Some(_) => is_used = true,
            None => fs::remove_file(user)?,
        }
    }
    Ok(is_used)
}

/// Removes a copy or a whole group. The directories of a copy may be read-only.
pub(super) fn remove_directory(blocks: &GroupBlocks, path: &Path) -> io::Result<()> {
    let mut files = blocks.lock();
    files.invalidate();
    files.intact_copies.retain(|copy| !copy.starts_with(path));
    let parent = File::open(path.parent().unwrap_or(path))?;
    fs_tree::remove_tree(&parent, path.file_name().unwrap_or_default(), Duration::MAX).map(drop)
}
