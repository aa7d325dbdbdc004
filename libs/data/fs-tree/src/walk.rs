//! Depth-first traversal of a directory that others may change meanwhile.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use cap_std::fs::Dir;

use crate::handle::{is_gone, look_in};

/// Yields the entries of the directories that the caller enters, those of the innermost one first.
#[derive(Default)]
pub struct Walk(Vec<Box<dyn Iterator<Item = io::Result<WalkEntry>>>>);

/// A name in an open directory.
#[derive(Debug)]
pub struct WalkEntry {
    /// The directory.
    pub parent: Rc<File>,
    /// The path with which the directory was entered, and the name.
    pub path: PathBuf,
}

impl Walk {
    /// Descends into a directory, in the order of the file system and in constant memory.
    pub fn enter(&mut self, directory: File, path: &Path) -> io::Result<()> {
        let names = names(&Dir::from_std_file(directory.try_clone()?))?;
        let parent = Rc::new(directory);
        let path = path.to_owned();
        self.0.push(Box::new(
            names.map(move |name| Ok(WalkEntry { parent: parent.clone(), path: path.join(name?) })),
        ));
        Ok(())
    }

    /// Descends into a directory, in the order of its names. `check_count` bounds their number.
    pub fn enter_sorted(
        &mut self,
        directory: File,
        path: &Path,
        check_count: fn(usize) -> io::Result<()>,
    ) -> io::Result<()> {
        self.enter(directory, path)?;
        let listed = self.0.pop().into_iter().flatten().zip(1..);
        let mut entries =
            listed.map(|(entry, count)| check_count(count).and(entry)).collect::<io::Result<Vec<_>>>()?;
        entries.sort_unstable_by(|a, b| a.path.as_os_str().cmp(b.path.as_os_str()));
        // A file that is renamed meanwhile can be listed twice.
        entries.dedup_by(|a, b| a.path == b.path);
        self.0.push(Box::new(entries.into_iter().map(Ok)));
        Ok(())
    }

    /// Returns the next entry; `None` at the end.
    pub fn next_entry(&mut self) -> io::Result<Option<WalkEntry>> {
        while let Some(level) = self.0.last_mut() {
            match level.next() {
                Some(entry) => return entry.map(Some),
                None => drop(self.0.pop()),
            }
        }
        Ok(None)
    }

    /// Returns the number of open directories.
    pub fn depth(&self) -> usize {
        self.0.len()
    }
}

impl WalkEntry {
    /// Returns the name.
    pub fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    /// Returns a handle and its metadata; `None` if the entry was removed after it was listed.
    pub fn look(&self) -> io::Result<Option<(File, Metadata)>> {
        match look_in(&self.parent, self.name()) {
            Ok(handle) => handle.metadata().map(|found| Some((handle, found))),
            Err(error) if is_gone(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Lists a directory; it is empty if it was removed.
pub(crate) fn names(directory: &Dir) -> io::Result<impl Iterator<Item = io::Result<OsString>> + use<>> {
    let entries = directory.entries()?.take_while(|entry| !entry.as_ref().is_err_and(is_gone));
    Ok(entries.map(|entry| Ok(entry?.file_name())))
}
