//! Walks directories and writes and unpacks archives, without following links.
//!
//! [`Walk`] is the one traversal, and [`tar_format::write_entry`] the one tar writer. [`pack_tar`] archives a directory exactly, and
//! [`pack_copy`] as `cp` would copy it. Calls that only Linux has are in [`handle`] and [`metadata`], with fallbacks for macOS.

pub mod confined_dir;
mod copy;
pub mod handle;
pub mod limits;
pub mod metadata;
mod pack;
mod pack_source;
mod remove;
pub mod tar_format;
pub mod unpack;
mod walk;

pub use confined_dir::ConfinedDir;
pub(crate) use copy::SKIPPED_MAX;
pub use copy::pack_copy;
pub use pack::{check_levels, pack_selection, pack_tar};
pub use pack_source::{PackSource, pack};
pub use remove::{let_owner_change, remove_tree};
pub use unpack::unpack_copy;
pub use walk::{Walk, WalkEntry};

/// Returns the error for data that breaks a format or a limit.
pub fn invalid(reason: impl Into<String>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, reason.into())
}

/// Fails once the task for which a thread works on files has ended.
fn check_not_cancelled(cancelled: &tokio_util::sync::CancellationToken) -> std::io::Result<()> {
    if cancelled.is_cancelled() {
        Err(std::io::Error::other("no task waits for it any more"))
    } else {
        Ok(())
    }
}
