//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// Size up to which the body of a request or a response does not count as large.
pub const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
