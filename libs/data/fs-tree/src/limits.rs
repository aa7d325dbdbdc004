//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

// Tar archives: those of volumes, pushed images, fetched files and `clusterctl cp`.

/// Bytes of the long names and pax records of one entry, which are kept in memory. An extended attribute has up to 64 KiB. The
/// archive is rejected beyond.
pub const ARCHIVE_HEADER_BYTES_MAX: u64 = 1 << 20;

/// Ranges of data in a sparse file of an archive. Each takes 16 bytes of memory. A backup stores further holes as zeros, and a
/// restore is rejected.
pub const SPARSE_RANGES_MAX: usize = 1_000_000;

/// Nested directories in the archive of a volume. Each is open meanwhile, and some systems allow only 1,024 files.
pub(crate) const VOLUME_LEVELS_MAX: usize = 128;

// Files that an agent fetches for a task. The task fails beyond each of these limits.

/// Bytes that an archive unpacks to.
pub(crate) const ARCHIVE_BYTES_MAX: u64 = 16 << 30;

/// Entries of an archive.
pub(crate) const ARCHIVE_ENTRIES_MAX: usize = 1_000_000;

/// Parts of a path in an archive. Agents measure the disk use of sandboxes down to 128 levels. The task fails beyond.
pub const ARCHIVE_LEVELS_MAX: usize = 100;
