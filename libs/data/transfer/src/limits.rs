//! The limits of this crate that users can reach. Each has a row in `docs/limits.md`, which says what happens beyond it.

/// Size up to which the body of a request or a response does not count as large.
pub const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
