//! The limits of this crate that users can reach. Each has a row in `docs/limits.md`, which says what happens beyond it.

/// Bytes of the fields that a change would change, in the answer that says so (`POST /v1/plan`, `dryRun=true`). A short
/// request can name thousands of apps with large definitions. 422 beyond.
pub const PLAN_BYTES_MAX: usize = 32 << 20;
