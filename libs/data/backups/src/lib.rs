//! Repositories in restic's format, in a bucket or a directory.
//!
//! A [`Repository`] saves, lists, checks and prunes snapshots, and an [`OpenSnapshot`] reads one. All of this blocks the thread.
//! Nothing takes a lock, so the caller lets only one of them write at a time. An error of the kind `InvalidData` means damage.

mod backend;
mod bucket;
mod directory;
mod limits;
mod pipeline;
mod read;
mod repository;
mod source;
#[cfg(test)]
mod tests;
mod watch;

pub use read::OpenSnapshot;
pub use repository::{Draft, Repository};
pub use source::{FileContent, NamedFile};
pub use watch::Watch;
