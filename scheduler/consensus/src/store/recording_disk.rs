//! A disk for tests that records every write and sync of each file and of the directory. From the record it
//! can produce each state that a crash could leave; that can be opened again, and crash once more.
//! `crash_tests` says what must be found.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use redb::StorageBackend;

use super::wal::{FileHandle, FileSystem};

/// A disk writes this many bytes at once or not at all.
const SECTOR_BYTES: usize = 512;

/// An operation on the disk. A file is identified by its index in `RecordedImage::files`.
#[derive(Clone, Debug)]
enum DiskOperation {
    Write(usize, usize, Vec<u8>),
    Resize(usize, usize),
    Sync(usize),
    /// A file gets this name.
    Name(usize, String),
    RemoveName(String),
    SyncNames,
}

/// The contents of a disk.
#[derive(Clone, Debug, Default)]
struct RecordedImage {
    files: Vec<Vec<u8>>,
    names: BTreeMap<String, usize>,
}

impl RecordedImage {
    fn file(&mut self, number: usize) -> &mut Vec<u8> {
        self.files.resize(self.files.len().max(number + 1), Vec::new());
        &mut self.files[number]
    }

    fn apply(&mut self, op: &DiskOperation) {
        match op {
            DiskOperation::Write(file, at, bytes) => {
                let file = self.file(*file);
                file.resize(file.len().max(at + bytes.len()), 0);
                file[*at..at + bytes.len()].copy_from_slice(bytes);
            }
            DiskOperation::Resize(file, length) => self.file(*file).resize(*length, 0),
            DiskOperation::Name(file, name) => {
                self.names.retain(|_, named| named != file);
                self.names.insert(name.clone(), *file);
            }
            DiskOperation::RemoveName(name) => drop(self.names.remove(name)),
            DiskOperation::Sync(_) | DiskOperation::SyncNames => {}
        }
    }

    /// Applies some of the sectors of a write.
    fn apply_torn(&mut self, op: &DiskOperation, source: &mut fastrand::Rng) {
        let DiskOperation::Write(file, at, bytes) = op else {
            return self.apply(op);
        };
        for (number, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
            if source.bool() {
                self.apply(&DiskOperation::Write(*file, at + number * SECTOR_BYTES, sector.to_vec()));
            }
        }
    }
}

#[derive(Debug, Default)]
struct RecordingState {
    /// The contents when the disk was created.
    begin: RecordedImage,
    ops: Vec<DiskOperation>,
    now: RecordedImage,
    /// Whether writes to files fail, because there is no room.
    is_full: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct RecordingDisk(Arc<Mutex<RecordingState>>);

impl RecordingDisk {
    fn with(begin: RecordedImage, ops: &[DiskOperation]) -> Self {
        let mut now = begin.clone();
        ops.iter().for_each(|op| now.apply(op));
        Self(Arc::new(Mutex::new(RecordingState { begin, ops: ops.to_vec(), now, is_full: false })))
    }

    fn lock(&self) -> MutexGuard<'_, RecordingState> {
        self.0.lock()
    }

    /// Returns the file `raft.redb`: it is the first one and keeps its name.
    pub(super) fn database(&self) -> RecordedFile {
        RecordedFile(self.clone(), 0)
    }

    fn record(&self, op: DiskOperation) {
        let mut state = self.lock();
        state.now.apply(&op);
        state.ops.push(op);
    }

    pub(super) fn set_full(&self, is_full: bool) {
        self.lock().is_full = is_full;
    }

    pub(super) fn count(&self) -> usize {
        self.lock().ops.len()
    }

    /// Returns the disk as it is when the process dies after this many operations: nothing is lost, and
    /// nothing more is synced.
    pub(super) fn after_kill(&self, after: usize) -> Self {
        let state = self.lock();
        Self::with(state.begin.clone(), &state.ops[..after])
    }

    /// Returns the disk as it may be when the power fails after this many operations: what was synced is
    /// kept, and any part of the rest.
    pub(super) fn after_power_cut(&self, after: usize, source: &mut fastrand::Rng) -> Self {
        let state = self.lock();
        let ops = &state.ops[..after];
        let mut image = state.begin.clone();
        for (at, op) in ops.iter().enumerate() {
            let synced = ops[at..].iter().any(|later| match (op, later) {
                (
                    DiskOperation::Write(file, ..) | DiskOperation::Resize(file, _),
                    DiskOperation::Sync(synced),
                ) => file == synced,
                (DiskOperation::Name(..) | DiskOperation::RemoveName(_), DiskOperation::SyncNames) => true,
                _ => false,
            });
            match source.u8(..4) {
                _ if synced => image.apply(op),
                0 => image.apply_torn(op, source),
                1 => {}
                _ => image.apply(op),
            }
        }
        Self::with(image, &[])
    }
}

/// A file on a recording disk.
#[derive(Debug)]
pub(super) struct RecordedFile(RecordingDisk, usize);

impl FileHandle for RecordedFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.0.lock().now.file(self.1).len() as u64)
    }

    fn read(&self, at: u64, out: &mut [u8]) -> io::Result<()> {
        let mut state = self.0.lock();
        let found = state.now.file(self.1).get(at as usize..at as usize + out.len());
        out.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        if self.0.lock().is_full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.record(DiskOperation::Write(self.1, at as usize, bytes.to_vec()));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.record(DiskOperation::Sync(self.1));
        Ok(())
    }
}

impl StorageBackend for RecordedFile {
    fn len(&self) -> io::Result<u64> {
        self.length()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        FileHandle::read(self, offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.record(DiskOperation::Resize(self.1, len as usize));
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        FileHandle::write(self, offset, data)
    }
}

impl FileSystem for RecordingDisk {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.lock().now.names.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn FileHandle>> {
        // The first file is the database's.
        let number = self.lock().now.files.len().max(1);
        self.record(DiskOperation::Resize(number, 0));
        self.record(DiskOperation::Name(number, name.to_owned()));
        Ok(Arc::new(RecordedFile(self.clone(), number)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn FileHandle>> {
        let number = *self.lock().now.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(RecordedFile(self.clone(), number)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let number = *self.lock().now.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        self.record(DiskOperation::Name(number, to.to_owned()));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.record(DiskOperation::RemoveName(name.to_owned()));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.record(DiskOperation::SyncNames);
        Ok(())
    }

    /// Runs the work at once, so that a run can be repeated.
    fn run_in_background(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        work();
        Ok(())
    }
}
