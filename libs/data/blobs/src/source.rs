//! The directory that a scan or a capture reads. One of its entries may stand for a directory that is somewhere else.

use std::fs::{File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fs_tree::WalkEntry;
use fs_tree::handle::{look_at, look_below, naming, sync_file_system};

/// A directory to read.
#[derive(Clone, Debug)]
pub struct Source {
    pub(crate) path: PathBuf,
    graft: Option<Arc<Graft>>,
}

/// An open directory that is read in place of an entry at the top, as if it was mounted there.
#[derive(Debug)]
struct Graft {
    name: PathBuf,
    directory: File,
}

impl<P: AsRef<Path> + ?Sized> From<&P> for Source {
    fn from(path: &P) -> Self {
        Self { path: path.as_ref().to_owned(), graft: None }
    }
}

impl Source {
    /// Returns the directory at `path`, with `directory` in place of its entry `name`, which must exist.
    pub fn grafted(path: &Path, name: &str, directory: File) -> Self {
        Self { path: path.to_owned(), graft: Some(Arc::new(Graft { name: name.into(), directory })) }
    }

    /// Returns the directory that is read in place of an entry.
    pub fn graft(&self) -> Option<&File> {
        self.graft.as_ref().map(|graft| &graft.directory)
    }

    pub(crate) fn open(&self) -> io::Result<SourceRoot> {
        let handle = look_at(&self.path).map_err(naming(&self.path, Path::new("")))?;
        Ok(SourceRoot { handle: Arc::new(handle), graft: self.graft.clone() })
    }
}

/// An open [`Source`].
#[derive(Clone, Debug)]
pub(crate) struct SourceRoot {
    pub(crate) handle: Arc<File>,
    graft: Option<Arc<Graft>>,
}

impl From<File> for SourceRoot {
    fn from(handle: File) -> Self {
        Self { handle: Arc::new(handle), graft: None }
    }
}

impl SourceRoot {
    pub(crate) fn has_graft(&self) -> bool {
        self.graft.is_some()
    }

    /// Returns a handle of a relative path, without following links.
    pub(crate) fn look_below(&self, path: &Path) -> io::Result<File> {
        if let Some(graft) = &self.graft
            && let Ok(rest) = path.strip_prefix(&graft.name)
        {
            return look_below(&graft.directory, rest);
        }
        look_below(&self.handle, path)
    }

    /// Like [`WalkEntry::look`], for a walk that has begun at this root.
    pub(crate) fn look(&self, entry: &WalkEntry) -> io::Result<Option<(File, Metadata)>> {
        match &self.graft {
            Some(graft) if graft.name == entry.path => {
                Ok(Some((graft.directory.try_clone()?, graft.directory.metadata()?)))
            }
            _ => entry.look(),
        }
    }

    /// Flushes the file system that has the files.
    pub(crate) fn sync(&self) -> io::Result<()> {
        sync_file_system(self.graft.as_ref().map_or(&*self.handle, |graft| &graft.directory))
    }
}
