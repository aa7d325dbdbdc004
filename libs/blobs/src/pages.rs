//! Sends only the pages in which a block differs from the one that it replaces.
//!
//! Such a patch is a frame whose length has the highest bit set. Its data is the place of the block, a bit for each page, and the
//! pages whose bits are set. To apply it twice does no harm, so a journal of patches can be replayed after a crash.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use base::limits::BLOCK_BYTES_MAX;
use base::tagged::{put, take};
use fs_tree::handle::{look_at, look_below, open_regular};
use rustix::fs::OFlags;
use twox_hash::XxHash3_64;

use crate::block::{BLOCK_BYTES, BlockRef, BlockSource, invalid};
use crate::frames::{BLOCK_REF_BYTES, BlockReader, cut_short, encode_refs, write_frame};
use crate::tree::Tree;
use crate::write::{BlockChange, block_changes};

/// The size of PostgreSQL's pages. A block has 128 of them.
pub(crate) const PAGE_BYTES: usize = BLOCK_BYTES_MAX / u128::BITS as usize;
/// What precedes the pages of a patch takes no more.
pub(crate) const PATCH_HEAD_BYTES_MAX: usize = 64;
const PATCH_BIT: u32 = 1 << 31;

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

    /// Returns the pages with their offsets in the block.
    pub(crate) fn pages(&self) -> impl Iterator<Item = (usize, &'a [u8])> {
        let numbers = (0..u128::BITS as usize).filter(|page| self.changed & (1 << page) != 0);
        numbers.map(|page| page * PAGE_BYTES).zip(self.data.chunks(PAGE_BYTES))
    }
}

/// Returns the length of a patch; `None` if the frame with this head has a whole block.
pub(crate) fn patch_bytes(head: &[u8; BLOCK_REF_BYTES]) -> Option<usize> {
    let [.., a, b, c, d] = *head;
    let bytes = u32::from_be_bytes([a, b, c, d]).checked_sub(PATCH_BIT)? as usize;
    (bytes <= BLOCK_BYTES_MAX + PATCH_HEAD_BYTES_MAX).then_some(bytes)
}

/// Writes the frame of a block: a patch if the hashes of its old and its new `pages` are known, and most are the same.
pub(crate) fn write_change(
    mut out: impl Write,
    change: BlockChange,
    data: &[u8],
    pages: Option<(&[u64], &[u64])>,
) -> io::Result<()> {
    let Some(patch) = pages.and_then(|(old, new)| encode_patch(change, data, old, new)) else {
        return write_frame(&mut out, change.block.hash, data);
    };
    out.write_all(&encode_refs(&[BlockRef { bytes: PATCH_BIT | patch.len() as u32, ..change.block }]))?;
    out.write_all(&patch)
}

/// Returns `None` if most pages have changed. The receiver then need not read the old block.
fn encode_patch(change: BlockChange, data: &[u8], old: &[u64], new: &[u64]) -> Option<Vec<u8>> {
    let pages = Vec::from_iter((0..new.len()).filter(|page| old.get(*page) != Some(&new[*page])));
    if pages.len() * 4 > new.len() * 3 {
        return None;
    }
    let mut patch = Vec::new();
    put(&(change.entry, change.number, pages.iter().map(|page| 1_u128 << page).sum::<u128>()), &mut patch)
        .ok()?;
    for page in pages {
        patch.extend_from_slice(data.chunks(PAGE_BYTES).nth(page)?);
    }
    Some(patch)
}

/// Checks the frames that turn `directory`, which contains `old`, into `new`, and copies them to `out`. Returns `false` if a patch
/// shows that the directory does not contain `old`.
pub fn receive_changes(
    directory: &Path,
    old: &Tree,
    new: &Tree,
    mut input: impl Read,
    mut out: impl Write,
) -> io::Result<bool> {
    let root = look_at(directory)?;
    for change in block_changes(new, Some(old)) {
        let mut head = [0; BLOCK_REF_BYTES];
        input
            .read_exact(&mut head)
            .map_err(|error| if error.kind() == cut_short().kind() { cut_short() } else { error })?;
        let Some(bytes) = patch_bytes(&head) else {
            let data = BlockReader::new(head.chain(&mut input)).read_block(change.block)?;
            write_frame(&mut out, change.block.hash, &data.ok_or_else(|| change.block.missing())?)?;
            continue;
        };
        let mut encoded = vec![0; bytes];
        input.read_exact(&mut encoded)?;
        let patch = Patch::decode(&encoded)?;
        if (patch.entry, patch.number) != (change.entry, change.number) || change.old.is_none() {
            return Err(malformed());
        }
        let Ok(mut block) = read_old(&root, &new.entries()[change.entry].path, change) else {
            return Ok(false);
        };
        for (start, page) in patch.pages() {
            block.get_mut(start..start + page.len()).ok_or_else(malformed)?.copy_from_slice(page);
        }
        if !change.block.matches(&block) {
            return Ok(false);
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
