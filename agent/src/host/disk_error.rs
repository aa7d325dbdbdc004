//! The errors of the files that an agent keeps.

use std::io;
use std::path::{Path, PathBuf};

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// Another agent is using the directory.
    #[error("another agent uses {0}: stop it, or give this one a --data-dir of its own")]
    InUse(PathBuf),
    /// A file is damaged. The agent does not start with a new identity by itself.
    #[error("{path} is damaged ({why}): restore it from a copy, or remove {dir} to join as a new agent")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        why: String,
        /// The agent's data directory.
        dir: PathBuf,
    },
    /// Reading or writing failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

pub(crate) fn io_error(path: &Path) -> impl FnOnce(io::Error) -> DiskError + '_ {
    |source| DiskError::Io { path: path.to_owned(), source }
}
