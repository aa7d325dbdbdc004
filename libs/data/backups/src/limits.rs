//! The limits of this crate that users can reach. Each has a row in `docs/limits.md`, which says what happens beyond it.

/// How long one request to a bucket is retried, as in restic. It is well below `BACKUP_STALL_SECONDS`.
pub(crate) const BUCKET_RETRY_SECONDS: u64 = 900;
