//! Blocks: the pieces of a file, each known by its hash.

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind};

use crate::limits::BLOCK_BYTES_MAX;

pub(crate) use fs_tree::invalid;
use serde::{Deserialize, Serialize};

/// `BLOCK_BYTES_MAX` as a distance in a file.
pub(crate) const BLOCK_BYTES: u64 = BLOCK_BYTES_MAX as u64;

/// The BLAKE3 hash of a block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlockHash(pub [u8; 32]);

impl BlockHash {
    /// Stands for a block of zeros of any length. It is neither sent nor stored.
    pub(crate) const HOLE: Self = Self([0; 32]);
    /// Stands for a block that could not be read or written. It differs from every real one.
    pub(crate) const UNKNOWN: Self = Self([0xff; 32]);

    /// Returns the hash of a block, or `Self::HOLE`.
    pub fn of(data: &[u8]) -> Self {
        if is_zero(data) { Self::HOLE } else { Self(blake3::hash(data).into()) }
    }
}

pub(crate) fn is_zero(data: &[u8]) -> bool {
    // Slices are compared with `memcmp`, which is fast at any level of optimization.
    data.chunks(4096).all(|page| page == &[0; 4096][..page.len()])
}

impl fmt::Display for BlockHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&blake3::Hash::from(self.0).to_hex())
    }
}

impl fmt::Debug for BlockHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A block with its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockRef {
    /// Its hash.
    pub hash: BlockHash,
    /// Its length, at most `BLOCK_BYTES_MAX`.
    pub bytes: u32,
}

impl BlockRef {
    /// Whether `data` is this block.
    pub(crate) fn matches(self, data: &[u8]) -> bool {
        data.len() == self.bytes as usize && BlockHash::of(data) == self.hash
    }

    /// Returns the error for a block that is needed, and that its source does not have.
    pub(crate) fn missing(self) -> io::Error {
        io::Error::new(ErrorKind::NotFound, format!("block {} is missing or damaged", self.hash))
    }
}

/// Something that has blocks.
pub trait BlockSource {
    /// Returns a block, checked against its hash; `None` if it is gone or has changed.
    fn read_block(&mut self, block: BlockRef) -> io::Result<Option<Vec<u8>>>;

    /// Returns a local file that is positioned at a checked copy of the block, from which the kernel can clone it.
    fn locate(&mut self, _block: BlockRef) -> io::Result<Option<File>> {
        Ok(None)
    }

    /// Writes the pages in which a block of `file` differs from its earlier content, and returns whether the source has them. `entry`
    /// is the position of the file in its tree, and `number` that of the block in the file.
    fn write_pages(&mut self, _entry: usize, _number: usize, _file: &File) -> io::Result<bool> {
        Ok(false)
    }
}
