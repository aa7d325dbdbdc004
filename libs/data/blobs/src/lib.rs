//! Directories, files and images as trees of hashed blocks.
//!
//! [`scan()`] and [`scan_tar`] turn data into a [`Tree`], and [`write_tree`] and [`write_tar`] turn it back. In between, blocks travel
//! as frames ([`send_blocks`], [`BlockReader`]) and rest in a [`BlockStore`]. Every [`BlockSource`] checks what it returns against
//! its hash. [`pack_tar`] and [`unpack_tar`] copy a directory exactly through an archive, without a tree. All of this blocks the thread.

mod archive;
#[cfg(test)]
mod archive_tests;
mod block;
mod block_files;
mod capture;
pub mod edits;
mod frame_file;
mod frames;
pub mod limits;
pub mod moves;
mod pages;
mod project;
mod scan;
mod source;
mod store;
mod tar_reader;
#[cfg(test)]
mod tests;
mod tree;
mod unpack;
mod write;

pub use archive::{scan_tar, write_tar};
pub use block::{BlockHash, BlockRef, BlockSource};
pub use capture::{Baseline, Capture, CapturedEntry, CapturedFiles, CapturedKind, send_changes};
pub use frame_file::FrameFile;
pub use frames::{BLOCK_REF_BYTES, BlockReader, decode_refs, encode_refs, send_blocks};
pub use fs_tree::{pack_selection, pack_tar};
pub use pages::{receive_changes, receive_changes_after_moves};
pub use project::IgnoredFiles;
pub use scan::{Scan, ScanMode, scan, scan_copy, scan_source};
pub use source::Source;
pub use store::{BlockStore, GroupBlocks, LocalTree};
pub use tree::{FileStamp, Tree, TreeEntry, TreeEntryKind};
pub use unpack::unpack_tar;
pub use write::{FileOwner, WriteOptions, WrittenTree, needed_blocks, write_tree};
