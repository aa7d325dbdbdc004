//! Blocks in a stream. Each frame is a block's hash, its length and its data. A length of 0 says that the sender lacks the block.

use std::io::{self, ErrorKind, Read, Write};

use crate::block::{BlockHash, BlockRef, BlockSource, invalid};
use crate::limits::BLOCK_BYTES_MAX;

/// Length of an encoded [`BlockRef`], and so of the head of a frame.
pub const BLOCK_REF_BYTES: usize = 36;

/// Encodes a request for blocks.
pub fn encode_refs(blocks: &[BlockRef]) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(blocks.len() * BLOCK_REF_BYTES);
    for block in blocks {
        encoded.extend_from_slice(&block.hash.0);
        encoded.extend_from_slice(&block.bytes.to_be_bytes());
    }
    encoded
}

/// Reads a request for blocks.
pub fn decode_refs(encoded: &[u8]) -> io::Result<Vec<BlockRef>> {
    match encoded.as_chunks() {
        (refs, []) => refs.iter().map(decode_ref).collect(),
        _ => Err(invalid("the list of blocks is cut short")),
    }
}

pub(crate) fn decode_ref(encoded: &[u8; BLOCK_REF_BYTES]) -> io::Result<BlockRef> {
    let [hash @ .., a, b, c, d] = *encoded;
    let bytes = u32::from_be_bytes([a, b, c, d]);
    if bytes as usize > BLOCK_BYTES_MAX {
        return Err(invalid(format!("a block has {bytes} bytes, more than {BLOCK_BYTES_MAX}")));
    }
    Ok(BlockRef { hash: BlockHash(hash), bytes })
}

/// Writes one frame for each block, in order. Returns the number of blocks that `source` lacks.
pub fn send_blocks(
    blocks: &[BlockRef],
    source: &mut impl BlockSource,
    mut out: impl Write,
) -> io::Result<usize> {
    let mut missing = 0;
    for block in blocks {
        let data = source.read_block(*block)?.unwrap_or_default();
        missing += usize::from(data.is_empty());
        write_frame(&mut out, block.hash, &data)?;
    }
    out.flush()?;
    Ok(missing)
}

pub(crate) fn write_frame(mut out: impl Write, hash: BlockHash, data: &[u8]) -> io::Result<()> {
    out.write_all(&encode_refs(&[BlockRef { hash, bytes: data.len() as u32 }]))?;
    out.write_all(data)
}

/// Reads frames. As a [`BlockSource`] it has to be asked for the blocks in the order in which they were sent.
#[derive(Debug)]
pub struct BlockReader<R>(R);

impl<R: Read> BlockReader<R> {
    /// Reads frames from `input`.
    pub fn new(input: R) -> Self {
        Self(input)
    }

    /// Returns the hash and the checked data of the next frame; `None` at the end.
    pub(crate) fn next_frame(&mut self) -> io::Result<Option<(BlockHash, Vec<u8>)>> {
        let head = self.read_up_to(BLOCK_REF_BYTES)?;
        if head.is_empty() {
            return Ok(None);
        }
        let block = decode_ref(head.as_slice().try_into().map_err(|_| cut_short())?)?;
        let data = self.read_up_to(block.bytes as usize)?;
        if data.len() < block.bytes as usize {
            return Err(cut_short());
        }
        if !data.is_empty() && !block.matches(&data) {
            return Err(invalid(format!("block {} does not match its hash", block.hash)));
        }
        Ok(Some((block.hash, data)))
    }

    fn read_up_to(&mut self, bytes: usize) -> io::Result<Vec<u8>> {
        let mut data = Vec::with_capacity(bytes);
        self.0.by_ref().take(bytes as u64).read_to_end(&mut data)?;
        Ok(data)
    }
}

impl<R: Read> BlockSource for BlockReader<R> {
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>> {
        let (hash, data) = self.next_frame()?.ok_or_else(cut_short)?;
        if hash != block.hash {
            return Err(invalid(format!("block {hash} was sent in place of {}", block.hash)));
        }
        Ok((data.len() == block.bytes as usize).then_some(data))
    }
}

pub(crate) fn cut_short() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the transfer was cut short")
}
