//! Reads the blocks in a file of frames in any order.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use crate::block::{BLOCK_BYTES, BlockHash, BlockRef, BlockSource};
use crate::frames::{BLOCK_REF_BYTES, BlockReader, decode_ref};
use crate::pages::{PATCH_HEAD_BYTES_MAX, Patch, patch_head};

/// A file that [`send_blocks`](crate::send_blocks) or [`receive_changes`](crate::receive_changes) has written.
#[derive(Debug)]
pub struct FrameFile {
    file: File,
    offsets: HashMap<BlockHash, u64>,
    /// The offset and the length of each patch: by its hash if it is a whole block, and else by the place of its block.
    wholes: HashMap<BlockHash, (u64, usize)>,
    patches: HashMap<(usize, usize), (u64, usize)>,
}

impl FrameFile {
    /// Reads the heads of all frames.
    pub fn new(file: File) -> io::Result<Self> {
        let length = file.metadata()?.len();
        let (mut offsets, mut wholes, mut patches) = (HashMap::new(), HashMap::new(), HashMap::new());
        let mut offset = 0;
        while offset < length {
            let mut head = [0; BLOCK_REF_BYTES];
            file.read_exact_at(&mut head, offset)?;
            let data_at = offset + BLOCK_REF_BYTES as u64;
            if let Some((hash, bytes)) = patch_head(&head) {
                let mut start = vec![0; bytes.min(PATCH_HEAD_BYTES_MAX)];
                file.read_exact_at(&mut start, data_at)?;
                let patch = Patch::decode(&start)?;
                match patch.is_whole() {
                    true => wholes.insert(hash, (data_at, bytes)),
                    false => patches.insert((patch.entry, patch.number), (data_at, bytes)),
                };
                offset = data_at + bytes as u64;
            } else {
                let block = decode_ref(&head)?;
                offsets.insert(block.hash, offset);
                offset = data_at + u64::from(block.bytes);
            }
        }
        Ok(Self { file, offsets, wholes, patches })
    }

    fn read(&self, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let mut encoded = vec![0; bytes];
        self.file.read_exact_at(&mut encoded, offset).map(|()| encoded)
    }
}

impl BlockSource for FrameFile {
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        if let Some(&(offset, bytes)) = self.wholes.get(&block.hash) {
            return Ok(
                Some(Patch::decode(&self.read(offset, bytes)?)?.unpack()?).filter(|data| block.matches(data))
            );
        }
        let Some(offset) = self.offsets.get(&block.hash) else { return Ok(None) };
        self.file.seek(SeekFrom::Start(*offset))?;
        BlockReader::new(&self.file).read_block(block)
    }

    fn write_pages(&mut self, entry: usize, number: usize, file: &File) -> io::Result<bool> {
        let Some(&(offset, bytes)) = self.patches.get(&(entry, number)) else { return Ok(false) };
        Patch::decode(&self.read(offset, bytes)?)?
            .apply(|start, page| file.write_all_at(page, number as u64 * BLOCK_BYTES + start as u64))?;
        Ok(true)
    }
}
