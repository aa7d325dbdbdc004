//! Reads the blocks in a file of frames in any order.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use crate::block::{BlockHash, BlockRef, BlockSource};
use crate::frames::{BLOCK_REF_BYTES, BlockReader, decode_refs};

/// A file that [`send_blocks`](crate::send_blocks) has written.
#[derive(Debug)]
pub struct FrameFile {
    file: File,
    offsets: HashMap<BlockHash, u64>,
}

impl FrameFile {
    /// Reads the heads of all frames.
    pub fn new(file: File) -> io::Result<Self> {
        let length = file.metadata()?.len();
        let mut offsets = HashMap::new();
        let mut offset = 0;
        while offset < length {
            let mut head = [0; BLOCK_REF_BYTES];
            file.read_exact_at(&mut head, offset)?;
            let block = decode_refs(&head)?[0];
            offsets.insert(block.hash, offset);
            offset += BLOCK_REF_BYTES as u64 + u64::from(block.bytes);
        }
        Ok(Self { file, offsets })
    }
}

impl BlockSource for FrameFile {
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        let Some(offset) = self.offsets.get(&block.hash) else { return Ok(None) };
        self.file.seek(SeekFrom::Start(*offset))?;
        BlockReader::new(&self.file).read_block(block)
    }
}
