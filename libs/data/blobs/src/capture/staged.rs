//! The copy of one changing file: a clone, or else a sparse file with the blocks that the baseline lacks.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use fiemap::{Fiemap, FiemapExtentFlags};
use fs_tree::handle::{drop_cached, reflink};

use super::{Admit, Baseline, check_deadline};
use crate::block::{BLOCK_BYTES, BlockHash, is_zero};
use crate::pages::{PAGE_BYTES, PageHashes, page_hashes};
use crate::scan::{ChangeMark, find_data};
use crate::tree::{TreeEntry, TreeEntryKind};

const CLONE_STEP_BYTES: u64 = 16 << 20;

#[derive(Debug)]
pub(super) struct StagedFile {
    /// Where the copy is.
    pub(super) path: PathBuf,
    /// The copy is current as long as the file has this mark.
    pub(super) mark: Option<ChangeMark>,
    /// The baseline, and the path in it whose blocks are not copied.
    base: Option<(Arc<Baseline>, PathBuf)>,
    length: u64,
    /// Empty for a clone.
    blocks: Vec<StagedBlock>,
}

#[derive(Debug)]
pub(super) struct StagedBlock {
    /// Set while the block is a hole, or equals that of the baseline. The copy has a hole in its place.
    pub(super) known: Option<BlockHash>,
    pub(super) pages: Option<PageHashes>,
}

impl StagedFile {
    pub(super) fn new(path: PathBuf, base: Option<(Arc<Baseline>, PathBuf)>) -> Self {
        Self { path, mark: None, base, length: 0, blocks: Vec::new() }
    }

    pub(super) fn base_path(&self) -> Option<&PathBuf> {
        self.base.as_ref().map(|(_, path)| path)
    }

    /// Returns the file that the baseline has in its place.
    fn old(&self) -> Option<(&Baseline, &TreeEntry)> {
        let (baseline, path) = self.base.as_ref()?;
        Some((baseline, baseline.tree.entry(path)?))
    }

    fn old_block(&self, number: usize) -> StagedBlock {
        let known =
            self.old().and_then(|(_, old)| old.hashes().get(number).copied()).unwrap_or(BlockHash::HOLE);
        StagedBlock {
            known: Some(known),
            pages: self.old().and_then(|(baseline, _)| baseline.pages.get(&known).cloned()),
        }
    }

    fn old_clone(&self) -> Option<&File> {
        self.base.as_ref().and_then(|(baseline, path)| baseline.clones.get(path)).map(Arc::as_ref)
    }

    pub(super) fn is_clone(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(super) fn open(&self) -> io::Result<File> {
        File::options().read(true).write(true).create(true).truncate(false).open(&self.path)
    }

    /// Prepares the clone of a whole file. That blocks its writers for each extent that is not shared yet, and a database has many.
    pub(super) fn clone_in_steps(&self, file: &File, admit: Admit<'_>) -> io::Result<()> {
        if self.is_clone() && self.old_clone().is_none() {
            let mut copy = self.open()?;
            for _ in 0..file.metadata()?.len() / CLONE_STEP_BYTES {
                // Between files this is `copy_file_range`, which copies what it cannot clone.
                admit(0)?;
                io::copy(&mut file.take(CLONE_STEP_BYTES), &mut copy)?;
            }
        }
        Ok(())
    }

    /// Makes the copy a clone of `file`. Returns whether that has worked.
    pub(super) fn try_clone(&mut self, file: &File) -> io::Result<bool> {
        let (copy, length) = (self.open()?, file.metadata()?.len());
        // A clone does not shorten its target.
        let is_cloned = self.is_clone() && copy.set_len(length).and_then(|()| reflink(&copy, file)).is_ok();
        if is_cloned {
            self.length = length;
        }
        Ok(is_cloned)
    }

    /// Brings the copy up to date, and returns the bytes that this adds to the disk. It reads only `file`, and writes only pages
    /// whose hashes differ, so a second call hardly waits for the disk.
    pub(super) fn copy(
        &mut self,
        file: &File,
        deadline: Option<Instant>,
        admit: Admit<'_>,
    ) -> io::Result<u64> {
        let (copy, length) = (self.open()?, file.metadata()?.len());
        // ext4 writes a file to the disk when it is closed after a cut to 0 bytes, even if it was empty, and each cut waits for
        // the journal. Either would lengthen the pause.
        if self.blocks.is_empty() && copy.metadata()?.len() > 0 {
            copy.set_len(0)?;
        }
        if copy.metadata()?.len() != length {
            copy.set_len(length)?;
        }
        let count = length.div_ceil(BLOCK_BYTES) as usize;
        self.blocks.truncate(count);
        if let Some(cut) = self.blocks.last_mut().filter(|last| length < self.length && last.known.is_none())
        {
            cut.pages = Some(PageHashes::default());
        }
        self.length = length;
        while self.blocks.len() < count {
            self.blocks.push(self.old_block(self.blocks.len()));
        }
        let (mut reader, mut added) = (SparseReader::new(file, length), 0);
        for (number, block) in self.blocks.iter_mut().enumerate() {
            check_deadline(deadline)?;
            if block.known == Some(BlockHash::HOLE) && reader.is_hole(number) {
                continue;
            }
            let data = reader.read(number)?;
            let pages = page_hashes(data);
            let is_same = match (&block.pages, block.known) {
                (_, Some(BlockHash::HOLE)) => is_zero(data),
                (Some(old), _) => *old == pages,
                (None, known) => known == Some(BlockHash::of(data)),
            };
            if !is_same {
                let differs =
                    Vec::from_iter(data.chunks(PAGE_BYTES).enumerate().map(
                        |(at, page)| match &block.pages {
                            Some(copied) if block.known.is_none() => copied.get(at) != Some(&pages[at]),
                            _ => !is_zero(page),
                        },
                    ));
                if block.known.take().is_some() {
                    let bytes = (differs.iter().filter(|differs| **differs).count() * PAGE_BYTES)
                        .min(data.len()) as u64;
                    admit(bytes)?;
                    added += bytes;
                }
                write_pages(&copy, number as u64 * BLOCK_BYTES, data, &differs)?;
            }
            block.pages = (block.known != Some(BlockHash::HOLE)).then_some(pages);
        }
        Ok(added)
    }

    /// Returns the file with the hashes of its blocks, and tells `found` the number, the hash and what else is known of each block.
    /// Only blocks that may differ from the baseline are read.
    pub(super) fn hash(
        &self,
        mut found: impl FnMut(usize, BlockHash, StagedBlock),
    ) -> io::Result<TreeEntryKind> {
        let copy = self.open()?;
        let shared =
            self.old_clone().filter(|_| self.is_clone()).and_then(|old| shared_blocks(old, &copy).ok());
        let (mut reader, mut blocks) = (SparseReader::new(&copy, self.length), Vec::new());
        for number in 0..self.length.div_ceil(BLOCK_BYTES) as usize {
            let old = self.old_block(number);
            let block = match self.blocks.get(number) {
                Some(StagedBlock { known: Some(known), pages }) => {
                    StagedBlock { known: Some(*known), pages: pages.clone() }
                }
                None if shared.as_ref().is_some_and(|shared| shared.get(number) == Some(&true)) => old,
                _ if reader.is_hole(number) => StagedBlock { known: Some(BlockHash::HOLE), pages: None },
                _ => {
                    let data = reader.read(number)?;
                    if self.is_clone() {
                        // A clone has a cache of its own, which would displace that of the task's files.
                        drop_cached(&copy, number as u64 * BLOCK_BYTES);
                    }
                    let pages = Some(page_hashes(data));
                    let hash =
                        old.known.filter(|_| old.pages == pages).unwrap_or_else(|| BlockHash::of(data));
                    found(number, hash, StagedBlock { known: None, pages });
                    blocks.push(hash);
                    continue;
                }
            };
            let hash = block.known.unwrap_or(BlockHash::HOLE);
            found(number, hash, block);
            blocks.push(hash);
        }
        Ok(TreeEntryKind::File { size: self.length, blocks })
    }
}

/// Writes the pages of a block that differ, and neighbours in one call.
fn write_pages(copy: &File, offset: u64, block: &[u8], differs: &[bool]) -> io::Result<()> {
    let mut start = 0;
    for pages in differs.chunk_by(bool::eq) {
        let end = block.len().min(start + pages.len() * PAGE_BYTES);
        if pages[0] {
            copy.write_all_at(&block[start..end], offset + start as u64)?;
        }
        start = end;
    }
    Ok(())
}

/// Reads the blocks of a file in their order.
struct SparseReader<'a> {
    file: &'a File,
    length: u64,
    next_data: u64,
    buffer: Vec<u8>,
}

impl<'a> SparseReader<'a> {
    fn new(file: &'a File, length: u64) -> Self {
        Self { file, length, next_data: 0, buffer: vec![0; length.min(BLOCK_BYTES) as usize] }
    }

    fn is_hole(&mut self, number: usize) -> bool {
        let offset = number as u64 * BLOCK_BYTES;
        if self.length > BLOCK_BYTES && self.next_data <= offset {
            self.next_data = find_data(self.file, offset);
        }
        self.next_data >= self.length.min(offset + BLOCK_BYTES)
    }

    fn read(&mut self, number: usize) -> io::Result<&[u8]> {
        let offset = number as u64 * BLOCK_BYTES;
        let block = &mut self.buffer[..(self.length - offset).min(BLOCK_BYTES) as usize];
        self.file.read_exact_at(block, offset).map(|()| &*block)
    }
}

/// Returns for each whole block of both clones whether they have it at the same place of the disk. While both exist, a write to
/// either gets a new place.
fn shared_blocks(old: &File, new: &File) -> io::Result<Vec<bool>> {
    Ok(places_of(old)?
        .into_iter()
        .zip(places_of(new)?)
        .map(|(old, new)| old.is_some() && old == new)
        .collect())
}

/// The offset in the file, the offset on the disk, and the length.
type Extent = [u64; 3];

/// Returns the extents of each whole block; `None` if their places don't tell the content, as for compressed or inline data.
fn places_of(file: &File) -> io::Result<Vec<Option<Vec<Extent>>>> {
    let plain = FiemapExtentFlags::LAST | FiemapExtentFlags::SHARED | FiemapExtentFlags::MERGED;
    let mut blocks = vec![Some(Vec::<Extent>::new()); (file.metadata()?.len() / BLOCK_BYTES) as usize];
    for extent in Fiemap::new(file) {
        let extent = extent?;
        let (mut start, end) = (extent.fe_logical, extent.fe_logical + extent.fe_length);
        while let Some(block) = blocks.get_mut((start / BLOCK_BYTES) as usize).filter(|_| start < end) {
            let length = end.min((start + 1).next_multiple_of(BLOCK_BYTES)) - start;
            let place = extent.fe_physical + (start - extent.fe_logical);
            block.take_if(|_| !plain.contains(extent.fe_flags));
            if let Some(extents) = block {
                let joined =
                    extents.pop_if(|[at, before, bytes]| *at + *bytes == start && *before + *bytes == place);
                extents.push(
                    joined.map_or([start, place, length], |[at, before, bytes]| [at, before, bytes + length]),
                );
            }
            start += length;
        }
    }
    Ok(blocks)
}
