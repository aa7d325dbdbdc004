//! Sends only the pages in which a block differs from the one that it replaces.
//!
//! Such a patch is a frame whose length has the highest bit set. Its data is the place of the block, a bit for each page, and the
//! pages whose bits are set, compressed. With all bits set it is the whole block. To apply it twice does no harm, so a journal can
//! store patches as they arrive, and be replayed after a crash.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use base::tagged::{put, take};
use fs_tree::handle::{look_at, look_below, open_regular};
use rustix::fs::OFlags;
use twox_hash::XxHash3_64;

use crate::block::{BLOCK_BYTES, BlockHash, BlockRef, BlockSource, invalid};
use crate::frames::{BLOCK_REF_BYTES, BlockReader, cut_short, encode_refs, write_frame};
use crate::limits::BLOCK_BYTES_MAX;
use crate::moves::FileMove;
use crate::tree::Tree;
use crate::write::{BlockChange, block_changes};

/// The size of PostgreSQL's pages. A block has 128 of them.
pub(crate) const PAGE_BYTES: usize = BLOCK_BYTES_MAX / u128::BITS as usize;
/// What precedes the pages of a patch takes no more.
pub(crate) const PATCH_HEAD_BYTES_MAX: usize = 64;
const PATCH_BIT: u32 = 1 << 31;
const ALL_PAGES: u128 = u128::MAX;
const COMPRESSION_LEVEL: i32 = 1;

/// A hash of each page of a block. They only select what is copied: the receiver checks the result against the block's own hash.
pub(crate) type PageHashes = Arc<[u64]>;

pub(crate) fn page_hashes(block: &[u8]) -> PageHashes {
    block.chunks(PAGE_BYTES).map(XxHash3_64::oneshot).collect()
}

/// The changed pages of one block.
pub(crate) struct Patch<'a> {
    /// The position of its file in the new tree, and its own in the file.
    pub(crate) entry: usize,
    pub(crate) number: usize,
    changed: u128,
    data: &'a [u8],
}

impl<'a> Patch<'a> {
    pub(crate) fn decode(mut encoded: &'a [u8]) -> io::Result<Self> {
        let (entry, number, changed) = take(&mut encoded).map_err(|_| malformed())?;
        Ok(Self { entry, number, changed, data: encoded })
    }

    /// Whether it needs nothing of the old block.
    pub(crate) fn is_whole(&self) -> bool {
        self.changed == ALL_PAGES
    }

    /// Returns the pages, one after the other.
    pub(crate) fn unpack(&self) -> io::Result<Vec<u8>> {
        zstd::bulk::decompress(self.data, BLOCK_BYTES_MAX).map_err(|_| malformed())
    }

    /// Calls `write` with each page and its offset in the block.
    pub(crate) fn apply(&self, mut write: impl FnMut(usize, &[u8]) -> io::Result<()>) -> io::Result<()> {
        let numbers = (0..u128::BITS as usize).filter(|page| self.changed & (1 << page) != 0);
        numbers.zip(self.unpack()?.chunks(PAGE_BYTES)).try_for_each(|(at, page)| write(at * PAGE_BYTES, page))
    }
}

/// Returns the hash of the block and the length of the patch; `None` if this is the head of a plain frame.
pub(crate) fn patch_head(head: &[u8; BLOCK_REF_BYTES]) -> Option<(BlockHash, usize)> {
    let [hash @ .., a, b, c, d] = *head;
    let bytes = u32::from_be_bytes([a, b, c, d]).checked_sub(PATCH_BIT)? as usize;
    let bytes_max = zstd::zstd_safe::compress_bound(BLOCK_BYTES_MAX) + PATCH_HEAD_BYTES_MAX;
    (bytes <= bytes_max).then_some((BlockHash(hash), bytes))
}

/// Writes a block as a patch. That has all pages unless the hashes of its old and its new `pages` are known, and many are the same.
pub(crate) fn write_patch(
    mut out: impl Write,
    change: BlockChange,
    data: &[u8],
    pages: Option<(&[u64], &[u64])>,
) -> io::Result<()> {
    // If most have changed, it is better that the receiver need not read the old block.
    let changed = pages.and_then(|(old, new)| {
        let changed = Vec::from_iter((0..new.len()).filter(|page| old.get(*page) != Some(&new[*page])));
        (changed.len() * 4 <= new.len() * 3).then_some(changed)
    });
    let (bits, content) = match changed {
        Some(changed) => {
            let pages = changed.iter().filter_map(|page| data.chunks(PAGE_BYTES).nth(*page));
            (changed.iter().map(|page| 1_u128 << page).sum(), Cow::Owned(Vec::from_iter(pages).concat()))
        }
        None => (ALL_PAGES, Cow::Borrowed(data)),
    };
    let mut patch = Vec::new();
    put(&(change.entry, change.number, bits), &mut patch).map_err(|_| malformed())?;
    patch.extend(zstd::bulk::compress(&content, COMPRESSION_LEVEL)?);
    out.write_all(&encode_refs(&[BlockRef { bytes: PATCH_BIT | patch.len() as u32, ..change.block }]))?;
    out.write_all(&patch)
}

/// Checks the frames that turn `directory`, which contains `old`, into `new`, and copies them to `out`. Returns `false` if a patch
/// shows that the directory does not contain `old`.
pub fn receive_changes(
    directory: &Path,
    old: &Tree,
    new: &Tree,
    input: impl Read,
    out: impl Write,
) -> io::Result<bool> {
    receive_changes_after_moves(directory, old, &[], new, input, out)
}

/// Like [`receive_changes`], for frames that count on some files being moved first.
pub fn receive_changes_after_moves(
    directory: &Path,
    old: &Tree,
    moves: &[FileMove],
    new: &Tree,
    mut input: impl Read,
    mut out: impl Write,
) -> io::Result<bool> {
    let root = look_at(directory)?;
    let base = if moves.is_empty() { Cow::Borrowed(old) } else { Cow::Owned(old.with_moves(moves)?) };
    let old_paths =
        HashMap::<_, _>::from_iter(moves.iter().map(|moved| (&moved.to, &old.entries()[moved.from].path)));

    for change in block_changes(new, Some(&base)) {
        let mut head = [0; BLOCK_REF_BYTES];
        input
            .read_exact(&mut head)
            .map_err(|error| if error.kind() == cut_short().kind() { cut_short() } else { error })?;
        let Some((hash, bytes)) = patch_head(&head) else {
            let data = BlockReader::new(head.chain(&mut input)).read_block(change.block)?;
            write_frame(&mut out, change.block.hash, &data.ok_or_else(|| change.block.missing())?)?;
            continue;
        };
        let mut encoded = vec![0; bytes];
        input.read_exact(&mut encoded)?;
        let patch = Patch::decode(&encoded)?;
        if (hash, patch.entry, patch.number) != (change.block.hash, change.entry, change.number) {
            return Err(malformed());
        }
        if patch.is_whole() {
            change.block.matches(&patch.unpack()?).then_some(()).ok_or_else(malformed)?;
        } else {
            change.old.ok_or_else(malformed)?;
            let path = &new.entries()[change.entry].path;
            let Ok(mut block) = read_old(&root, old_paths.get(path).unwrap_or(&path), change) else {
                return Ok(false);
            };
            patch.apply(|start, page| {
                block.get_mut(start..start + page.len()).ok_or_else(malformed)?.copy_from_slice(page);
                Ok(())
            })?;
            if !change.block.matches(&block) {
                return Ok(false);
            }
        }
        out.write_all(&head)?;
        out.write_all(&encoded)?;
    }
    out.flush().map(|()| true)
}

/// Returns what is at the place of a block, cut or filled with zeros to the new length.
fn read_old(root: &File, path: &Path, change: BlockChange) -> io::Result<Vec<u8>> {
    let file = open_regular(&look_below(root, path)?, OFlags::RDONLY)?;
    let (offset, mut block) = (change.number as u64 * BLOCK_BYTES, vec![0; change.block.bytes as usize]);
    let present = file.metadata()?.len().saturating_sub(offset).min(block.len() as u64);
    file.read_exact_at(&mut block[..present as usize], offset).map(|()| block)
}

fn malformed() -> io::Error {
    invalid("the changed pages of a block are malformed")
}
