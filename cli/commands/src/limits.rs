//! The limits of this crate that users can reach. Each has a row in `docs/limits.md`, which says what happens beyond it.

/// Size of a definition or settings file. A definition is sent without its spaces and comments, which may be most of it.
pub(crate) const TEXT_FILE_BYTES_MAX: usize = 16 << 20;
