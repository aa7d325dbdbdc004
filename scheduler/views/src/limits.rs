//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// Bytes of the fields that a change would change, in the answer that says so (`POST /v1/plan`, `dryRun=true`). A short
/// request can name thousands of apps with large definitions. 422 beyond.
pub const PLAN_BYTES_MAX: usize = 32 << 20;
