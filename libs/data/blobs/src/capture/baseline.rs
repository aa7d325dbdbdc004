//! What the receiver of a capture has already, so that it is neither staged nor sent.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::listing::Listing;
use crate::block::BlockHash;
use crate::frames::write_frame;
use crate::moves::FileMove;
use crate::pages::{PAGE_BYTES, PageHashes, write_patch};
use crate::scan::{ChangeMark, Scan};
use crate::tree::{Tree, TreeEntry, TreeEntryKind};
use crate::write::block_changes;

/// Less is copied faster than the directory is listed again.
const MOVED_BYTES_MIN: u64 = 1 << 20;

/// A tree that somebody has already, and the files of a directory that are known to equal it.
#[derive(Debug)]
pub struct Baseline {
    /// The tree.
    pub tree: Tree,
    pub(super) marks: HashMap<PathBuf, ChangeMark>,
    /// The pages of the blocks that captures have read. They take a thousandth of the size of the files that change.
    pub(super) pages: HashMap<BlockHash, PageHashes>,
    /// Clones of large files with their content in the tree. They have no names, so they go with the process.
    pub(super) clones: HashMap<PathBuf, Arc<File>>,
    /// The positions in the tree of the files with content, by the inodes that they had.
    pub(super) positions: HashMap<u64, usize>,
}

impl Baseline {
    /// Compares a tree with an exact scan of the directory.
    pub fn new(tree: Tree, scan: &Scan) -> Self {
        let equal = scan.tree.entries().iter().zip(&scan.marks).filter_map(|(entry, mark)| {
            tree.entry(&entry.path).filter(|known| known.kind == entry.kind)?;
            Some((entry.path.clone(), (*mark)?))
        });
        let (marks, positions) = (equal.collect(), positions_in(&tree, scan));
        Self { marks, positions, tree, pages: HashMap::new(), clones: HashMap::new() }
    }

    /// Returns the files of a listing that the tree has under other paths; none if they are too small to matter.
    pub(super) fn find_moves(&self, listing: &Listing) -> io::Result<Vec<FileMove>> {
        let (mut moves, mut bytes, mut seen) = (Vec::new(), 0, HashSet::new());
        for entry in listing.entries()? {
            let entry = entry?;
            let Some(&from) = self.positions.get(&entry.inode) else { continue };
            let old = &self.tree.entries()[from];
            let TreeEntryKind::File { size, .. } = old.kind else { continue };

            // A tree has the content under the first name of a file.
            let is_first_name = seen.insert(from);
            // A new file may get the inode of a deleted one. It is then more like the file that it replaces.
            let has_better_base = size != entry.size && self.file(&entry.path).is_some();
            // A volume that is emptied is set aside as it was.
            let is_in_same_volume = old.path.iter().next() == entry.path.iter().next();
            if is_first_name
                && old.path != entry.path
                && entry.size > 0
                && !has_better_base
                && is_in_same_volume
            {
                bytes += size.min(entry.size);
                moves.push(FileMove { from, to: entry.path });
            }
        }
        Ok(if bytes < MOVED_BYTES_MIN { Vec::new() } else { moves })
    }

    /// Returns what is known after these moves.
    pub(super) fn with_moves(&self, moves: &[FileMove]) -> io::Result<Self> {
        let tree = self.tree.with_moves(moves)?;
        let old_path = |moved: &FileMove| &self.tree.entries()[moved.from].path;
        let targets = HashSet::<&PathBuf>::from_iter(moves.iter().map(|moved| &moved.to));
        let stays = |path: &PathBuf| !targets.contains(path) && tree.entry(path).is_some();

        let (mut marks, mut clones) = (self.marks.clone(), self.clones.clone());
        marks.retain(|path, _| stays(path));
        clones.retain(|path, _| stays(path));
        for moved in moves {
            marks.extend(self.marks.get(old_path(moved)).map(|mark| (moved.to.clone(), *mark)));
            clones.extend(self.clones.get(old_path(moved)).map(|clone| (moved.to.clone(), clone.clone())));
        }
        Ok(Self { tree, marks, clones, pages: self.pages.clone(), positions: HashMap::new() })
    }

    fn pages_of(&self, block: BlockHash) -> Option<&[u64]> {
        self.pages.get(&block).map(Arc::as_ref)
    }

    /// Returns the content of a regular file.
    pub(super) fn file(&self, path: &Path) -> Option<&TreeEntryKind> {
        self.tree
            .entry(path)
            .map(|entry| &entry.kind)
            .filter(|kind| matches!(kind, TreeEntryKind::File { .. }))
    }
}

/// Writes a frame for each block that `old` lacks: a patch, if it has several pages. `staged` comes from the
/// capture of `new`.
pub fn send_changes(old: &Baseline, new: &Baseline, staged: &Scan, mut out: impl Write) -> io::Result<()> {
    block_changes(&new.tree, Some(&old.tree)).into_iter().try_for_each(|change| {
        let data = staged.read_unchecked(change.block)?.ok_or_else(|| change.block.missing())?;
        if data.len() <= PAGE_BYTES {
            return write_frame(&mut out, change.block.hash, &data);
        }
        let before = change.old.and_then(|hash| old.pages_of(hash));
        write_patch(&mut out, change, &data, before.zip(new.pages_of(change.block.hash)))
    })
}

/// Finds the scanned files in `tree`: at their paths, or else by their content among the files whose paths are gone.
fn positions_in(tree: &Tree, scan: &Scan) -> HashMap<u64, usize> {
    let has_content =
        |tree: &Tree, path: &Path| tree.entry(path).is_some_and(|entry| !entry.hashes().is_empty());
    let (mut by_path, mut by_content) = (HashMap::new(), HashMap::<_, Vec<usize>>::new());
    for (position, entry) in tree.entries().iter().enumerate().filter(|(_, entry)| !entry.hashes().is_empty())
    {
        if has_content(&scan.tree, &entry.path) {
            by_path.insert(&entry.path, position);
        } else {
            by_content.entry(entry.hashes()).or_default().push(position);
        }
    }

    let find = |(entry, mark): (&TreeEntry, &Option<ChangeMark>)| {
        let inode = (*mark)?.inode;
        let position =
            by_path.get(&entry.path).copied().or_else(|| by_content.get_mut(entry.hashes())?.pop())?;
        Some((inode, position))
    };
    scan.tree.entries().iter().zip(&scan.marks).filter_map(find).collect()
}
