//! Files for future segments: old ones that are reused, and one that is filled with zeros ahead of time in
//! the background. A write to a file whose blocks exist already does not change the file system's own
//! records, which halves the time of a sync.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, TryRecvError};

use super::file_system::{StoreDirectory, StoreFile};
use crate::store::StoreError;

/// Maximum number of old files kept for reuse; a snapshot every 64 MiB frees as many at once.
const SPARE_FILES_MAX: usize = 4;
/// Name of the file that is preallocated.
pub(super) const SPARE_FILE: &str = "raft-spare.log";

/// Files that can become segments. Their contents do not count.
#[derive(Debug)]
pub(super) struct SegmentPool {
    folder: StoreDirectory,
    /// Length of each file.
    bytes: u64,
    files: Vec<StoreFile>,
    preparing: Option<Receiver<Result<StoreFile, StoreError>>>,
    /// Whether preallocation has failed. It is not tried again before the next file is needed.
    failed: bool,
    abandoned: Arc<AtomicBool>,
}

impl SegmentPool {
    pub(super) fn new(folder: StoreDirectory, bytes: u64) -> Self {
        let abandoned = Arc::default();
        Self { folder, bytes, files: Vec::new(), preparing: None, failed: false, abandoned }
    }

    /// Takes a file that is not needed any more. Returns the file if it is not kept: then the caller has to remove it.
    pub(super) fn recycle(&mut self, file: StoreFile, bytes: u64) -> Option<StoreFile> {
        if bytes == self.bytes && self.files.len() < SPARE_FILES_MAX {
            self.files.push(file);
            return None;
        }
        Some(file)
    }

    /// Takes over a preallocated file, or begins to preallocate one if there is none.
    pub(super) fn prepare(&mut self) {
        match self.preparing.as_ref().map(Receiver::try_recv) {
            Some(Ok(prepared)) => self.take_prepared(prepared),
            Some(Err(TryRecvError::Disconnected)) => (self.preparing, self.failed) = (None, true),
            Some(Err(TryRecvError::Empty)) => {}
            None if self.failed || !self.files.is_empty() => {}
            None => self.start_preparing(),
        }
    }

    fn start_preparing(&mut self) {
        let (sender, receiver) = mpsc::sync_channel(1);
        let (folder, bytes, abandoned) = (self.folder.clone(), self.bytes, Arc::clone(&self.abandoned));
        let begun = self.folder.run_in_background(Box::new(move || {
            // The receiver is gone if the log was closed meanwhile.
            let _ =
                sender.send(preallocate(&folder, SPARE_FILE, bytes, || abandoned.load(Ordering::Relaxed)));
        }));
        match begun {
            Ok(()) => self.preparing = Some(receiver),
            Err(error) => self.take_prepared(Err(error)),
        }
    }

    fn take_prepared(&mut self, prepared: Result<StoreFile, StoreError>) {
        self.preparing = None;
        match prepared {
            Ok(file) => self.files.push(file),
            Err(error) => {
                tracing::warn!(%error, "preallocating a segment failed");
                self.failed = true;
            }
        }
    }

    /// Waits for the file that is being preallocated, if there is one.
    fn wait_prepared(&mut self) {
        if let Some(receiver) = self.preparing.take() {
            match receiver.recv() {
                Ok(prepared) => self.take_prepared(prepared),
                Err(_) => self.failed = true,
            }
        }
    }

    /// Returns a file for `name` of at least `bytes`, and its length. The name is not durable yet.
    pub(super) fn take(&mut self, name: &str, bytes: u64) -> Result<(StoreFile, u64), StoreError> {
        self.wait_prepared();
        self.failed = false;
        if bytes <= self.bytes
            && let Some(file) = self.files.pop()
        {
            return Ok((self.folder.rename(file, name)?, self.bytes));
        }
        let bytes = bytes.max(self.bytes);
        Ok((preallocate(&self.folder, name, bytes, || false)?, bytes))
    }

    /// Stops preallocation, so that no thread writes to the directory afterwards. An unfinished file is
    /// removed, now or on the next start.
    pub(super) fn close(&mut self) {
        self.abandoned.store(true, Ordering::Relaxed);
        if self.preparing.is_some() {
            self.wait_prepared();
            let _ = self.folder.remove(SPARE_FILE);
        }
    }
}

/// Creates a file full of zeros. After an error no file is left.
pub(super) fn preallocate(
    folder: &StoreDirectory,
    name: &str,
    bytes: u64,
    abandoned: impl Fn() -> bool,
) -> Result<StoreFile, StoreError> {
    let file = folder.create(name)?;
    if let Err(error) = file.write_zeros(0, bytes, abandoned) {
        // The first error is reported. If the file stays, it is removed on the next start.
        let _ = folder.remove(name);
        return Err(error);
    }
    Ok(file)
}
