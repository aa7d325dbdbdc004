//! Measures the disk space of a directory.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Bytes of a mebibyte.
pub(crate) const MIB: f64 = 1024.0 * 1024.0;
/// Size of the blocks in which the system counts disk space.
const BLOCK_BYTES: u64 = 512;

/// Returns the disk space below a directory in bytes. Files that disappear meanwhile count as 0.
pub(crate) fn disk_usage(path: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(path) else {
        return std::fs::symlink_metadata(path).map_or(0, |file| file.blocks() * BLOCK_BYTES);
    };
    entries.flatten().map(|entry| disk_usage(&entry.path())).sum()
}
