//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// Size of a definition or settings file. A definition is sent without its spaces and comments, which may be most of it.
pub(crate) const TEXT_FILE_BYTES_MAX: usize = 16 << 20;
