//! The limits of this crate that users can reach. Each has a row in `docs/limits.md`, which says what happens beyond it.

/// Bytes of one entry of the replicated log. 413 beyond.
pub(crate) const ENTRY_BYTES_MAX: usize = 1 << 20;
