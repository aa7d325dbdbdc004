//! Blocks: the pieces of a file, each known by its hash.

use std::fmt;
use std::io::{self, ErrorKind};

use base::limits::BLOCK_BYTES_MAX;
use serde::{Deserialize, Serialize};

/// [`BLOCK_BYTES_MAX`] as a distance in a file.
pub(crate) const BLOCK_BYTES: u64 = BLOCK_BYTES_MAX as u64;

/// The BLAKE3 hash of a block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlockHash(pub [u8; 32]);

impl BlockHash {
    /// Stands for a block of zeros of any length. It is neither sent nor stored.
    pub const HOLE: Self = Self([0; 32]);
    /// Stands for a block that could not be written. It differs from every real one.
    pub(crate) const UNKNOWN: Self = Self([0xff; 32]);

    /// Returns the hash of a block, or [`Self::HOLE`].
    pub fn of(data: &[u8]) -> Self {
        // Slices are compared with `memcmp`, which is fast at any level of optimization.
        let is_zero = data.chunks(4096).all(|page| page == &[0; 4096][..page.len()]);
        if is_zero { Self::HOLE } else { Self(blake3::hash(data).into()) }
    }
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
    /// Its length, at most [`BLOCK_BYTES_MAX`].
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
}

/// Returns the error for data that breaks a format or a limit.
pub(crate) fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason.into())
}
