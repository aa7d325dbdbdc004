//! Access to the files of the log: the few operations on a directory and on files that it needs, behind
//! traits so that a test can record every write and every sync. Nothing here knows what is in a file.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, thread};

use system::files;

use crate::store::StoreError;

/// Operations on the log's directory.
pub(in crate::store) trait FileSystem: Send + Sync {
    fn names(&self) -> io::Result<Vec<String>>;
    /// Creates a file. An existing one of this name is removed instead of overwritten, because it may have
    /// other names.
    fn create(&self, name: &str) -> io::Result<Arc<dyn FileHandle>>;
    fn open(&self, name: &str) -> io::Result<Arc<dyn FileHandle>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes the names durable.
    fn sync(&self) -> io::Result<()>;
    /// Runs `work` without delaying the caller, where that is possible.
    fn run_in_background(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()>;
}

/// Operations on an open file.
pub(in crate::store) trait FileHandle: Send + Sync {
    fn length(&self) -> io::Result<u64>;
    fn read(&self, at: u64, out: &mut [u8]) -> io::Result<()>;
    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes contents and length durable.
    fn sync(&self) -> io::Result<()>;
}

/// A directory of the file system.
#[derive(Debug)]
pub(in crate::store) struct OsDirectory(pub PathBuf);

impl FileSystem for OsDirectory {
    fn names(&self) -> io::Result<Vec<String>> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        fs::read_dir(&self.0)?.map(name).collect()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn FileHandle>> {
        match self.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let open = files::private_options().read(true).write(true).create_new(true).open(self.0.join(name));
        Ok(Arc::new(open?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn FileHandle>> {
        Ok(Arc::new(files::private_options().read(true).write(true).open(self.0.join(name))?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.0.join(from), self.0.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.0)?.sync_all()
    }

    fn run_in_background(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        thread::Builder::new().name("log-segment".into()).spawn(work).map(drop)
    }
}

impl FileHandle for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read(&self, at: u64, out: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(out, at)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// A [`FileSystem`] whose errors name the path.
#[derive(Clone)]
pub(in crate::store) struct StoreDirectory {
    file_system: Arc<dyn FileSystem>,
    dir: PathBuf,
}

impl std::fmt::Debug for StoreDirectory {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.dir.fmt(formatter)
    }
}

impl StoreDirectory {
    pub(in crate::store) fn new(file_system: Arc<dyn FileSystem>, dir: PathBuf) -> Self {
        Self { file_system, dir }
    }

    pub(in crate::store) fn at(dir: &Path) -> Self {
        Self::new(Arc::new(OsDirectory(dir.to_owned())), dir.to_owned())
    }

    pub(in crate::store) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub(in crate::store) fn names(&self) -> Result<Vec<String>, StoreError> {
        self.file_system.names().map_err(|error| StoreError::io("read", &self.dir, error))
    }

    pub(in crate::store) fn create(&self, name: &str) -> Result<StoreFile, StoreError> {
        let path = self.path(name);
        let handle = self.file_system.create(name).map_err(|error| StoreError::io("create", &path, error))?;
        Ok(StoreFile { name: name.to_owned(), path, handle })
    }

    /// Opens a file; `None` if it does not exist.
    pub(in crate::store) fn open(&self, name: &str) -> Result<Option<StoreFile>, StoreError> {
        let path = self.path(name);
        match self.file_system.open(name) {
            Ok(handle) => Ok(Some(StoreFile { name: name.to_owned(), path, handle })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StoreError::io("open", &path, error)),
        }
    }

    pub(in crate::store) fn rename(&self, file: StoreFile, to: &str) -> Result<StoreFile, StoreError> {
        let path = self.path(to);
        let renamed = self.file_system.rename(&file.name, to);
        renamed.map_err(|error| StoreError::io("create", &path, error))?;
        Ok(StoreFile { name: to.to_owned(), path, handle: file.handle })
    }

    /// Removes a file. It is no error if the file does not exist.
    pub(in crate::store) fn remove(&self, name: &str) -> Result<(), StoreError> {
        match self.file_system.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(StoreError::io("remove", &self.path(name), error))
            }
            _ => Ok(()),
        }
    }

    pub(in crate::store) fn sync(&self) -> Result<(), StoreError> {
        self.file_system.sync().map_err(|error| StoreError::io("sync", &self.dir, error))
    }

    pub(in crate::store) fn run_in_background(
        &self,
        work: Box<dyn FnOnce() + Send>,
    ) -> Result<(), StoreError> {
        self.file_system
            .run_in_background(work)
            .map_err(|error| StoreError::io("start a thread for", &self.dir, error))
    }
}

/// An open file whose errors name the path.
pub(in crate::store) struct StoreFile {
    pub name: String,
    pub path: PathBuf,
    handle: Arc<dyn FileHandle>,
}

impl std::fmt::Debug for StoreFile {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.name.fmt(formatter)
    }
}

impl StoreFile {
    pub(in crate::store) fn length(&self) -> Result<u64, StoreError> {
        self.handle.length().map_err(|error| StoreError::io("read", &self.path, error))
    }

    pub(in crate::store) fn read(&self, at: u64, length: usize) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; length];
        self.handle.read(at, &mut bytes).map_err(|error| StoreError::io("read", &self.path, error))?;
        Ok(bytes)
    }

    pub(in crate::store) fn write(&self, at: u64, bytes: &[u8]) -> Result<(), StoreError> {
        self.handle.write(at, bytes).map_err(|error| StoreError::io("write to", &self.path, error))
    }

    pub(in crate::store) fn sync(&self) -> Result<(), StoreError> {
        self.handle.sync().map_err(|error| StoreError::io("sync", &self.path, error))
    }

    /// Writes zeros over `length` bytes from `at` on, and syncs them. Stops early once `abandoned` yields
    /// true.
    pub(in crate::store) fn write_zeros(
        &self,
        at: u64,
        length: u64,
        abandoned: impl Fn() -> bool,
    ) -> Result<(), StoreError> {
        let zeros = vec![0; ZEROS_BYTES.min(usize::try_from(length).unwrap_or(ZEROS_BYTES))];
        let mut done = 0;
        while done < length && !abandoned() {
            let part = &zeros[..zeros.len().min(usize::try_from(length - done).unwrap_or(usize::MAX))];
            self.write(at + done, part)?;
            done += part.len() as u64;
        }
        self.sync()
    }
}

/// Maximum number of zeros in one write.
const ZEROS_BYTES: usize = 1 << 20;
