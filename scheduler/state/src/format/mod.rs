//! How log entries and snapshots are written and read.

pub(crate) mod encoding;
pub(crate) mod snapshot;
