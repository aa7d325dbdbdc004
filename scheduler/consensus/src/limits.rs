//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// Bytes of one entry of the replicated log. 413 beyond.
pub(crate) const ENTRY_BYTES_MAX: usize = 1 << 20;
