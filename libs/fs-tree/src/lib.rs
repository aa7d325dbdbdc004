//! Walks directories and writes archives, without following links.
//!
//! [`Walk`] is the one traversal, and [`tar_format::write_entry`] the one tar writer. [`pack_tar`] archives a directory exactly, and
//! [`pack_copy`] as `cp` would copy it. Calls that only Linux has are in [`handle`] and [`metadata`], with fallbacks for macOS.

mod copy;
pub mod handle;
pub mod metadata;
mod pack;
mod remove;
pub mod tar_format;
mod walk;

pub use copy::{SKIPPED_MAX, pack_copy};
pub use pack::{check_levels, pack_selection, pack_tar};
pub use remove::{let_owner_change, remove_tree};
pub use walk::{Walk, WalkEntry};

/// Returns the error for data that breaks a format or a limit.
pub fn invalid(reason: impl Into<String>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, reason.into())
}
