//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// Bytes of a block, the unit in which files are compared, sent and stored. Tree ids depend on it.
pub(crate) const BLOCK_BYTES_MAX: usize = 1 << 20;

/// Files, directories and links of a tree. Both ends of a transfer keep their list in memory.
pub const TREE_ENTRIES_MAX: usize = 1_000_000;

/// Bytes of the files of an uploaded tree, enough for images with machine learning frameworks. 422 beyond.
pub(crate) const TREE_BYTES_MAX: u64 = 64 << 30;
