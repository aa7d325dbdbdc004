//! The progress and the first failure of some work on a repository.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use rustic_core::{RusticError, RusticResult};

/// Clones share it. After a failure nothing more is written: rustic would skip a file that it cannot read, and save the snapshot.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    bytes: Arc<AtomicU64>,
    failure: Arc<OnceLock<(ErrorKind, String)>>,
    is_new_target: Arc<AtomicBool>,
}

impl Watch {
    /// Returns the bytes that were read, from files and from the repository.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Counts bytes as read.
    pub fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Ends the work at its next read or write.
    pub fn cancel(&self) {
        self.fail(&io::Error::other("it was cancelled"));
    }

    /// Notes that somebody has just typed the target, and waits to hear whether it works.
    pub(crate) fn set_new_target(&self) {
        self.is_new_target.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_new_target(&self) -> bool {
        self.is_new_target.load(Ordering::Relaxed)
    }

    pub(crate) fn fail(&self, error: &io::Error) {
        let kind =
            if error.kind() == ErrorKind::StorageFull { ErrorKind::StorageFull } else { ErrorKind::Other };
        self.failure.get_or_init(|| (kind, error.to_string()));
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |(kind, text)| Err(io::Error::new(*kind, text.clone())))
    }

    /// Does some I/O unless the work has failed, and fails the work with it.
    pub(crate) fn guard<T>(&self, io: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.check().and_then(|()| io()).inspect_err(|error| self.fail(error))
    }

    /// Replaces an error of rustic by its cause. If all I/O has worked, that is in the repository's content.
    pub(crate) fn explain<T>(&self, result: RusticResult<T>) -> io::Result<T> {
        self.check()?;
        result.map_err(|error| match error.is_incorrect_password() {
            true => io::Error::other("the password is not that of the repository"),
            false => damaged(error.display_log().trim_start_matches("Error: ")),
        })
    }
}

pub(crate) fn damaged(detail: &str) -> io::Error {
    let detail: Vec<&str> = detail.split_whitespace().take(24).collect();
    io::Error::new(
        ErrorKind::InvalidData,
        format!(
            "the repository is damaged (see /docs/backup#check-and-repair-the-repository): {}",
            detail.join(" ")
        ),
    )
}

pub(crate) fn for_rustic(error: io::Error) -> Box<RusticError> {
    RusticError::new(rustic_core::ErrorKind::Backend, error.to_string())
}
