//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// How long one request to a bucket is retried, as in restic. It is well below `BACKUP_STALL_SECONDS`.
pub(crate) const BUCKET_RETRY_SECONDS: u64 = 900;
