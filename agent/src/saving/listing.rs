//! Tells from metadata which files of a sandbox a task has written, or is writing.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use base::limits::TREE_ENTRIES_MAX;
use blobs::{TreeEntry, TreeEntryKind};
use serde::{Deserialize, Serialize};
use spec::job::saved_files::sandbox_path;

use crate::sandbox::task_files::mount_links;

/// The listing from before the task's start. It is beside the links of its mounts, and is deleted with them.
const INPUTS_FILE: &str = "inputs";

/// The files and links at some paths of a sandbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileListing(BTreeMap<OsString, FileVersion>);

/// It has no ctime, since a launch may change the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileVersion {
    inode: u64,
    size: u64,
    modified: (i64, i64),
}

impl FileListing {
    /// Lists what exists, without what links out of the sandbox lead to.
    pub(crate) fn of(sandbox: &Path, paths: &[String]) -> io::Result<Self> {
        let resolve = |path: PathBuf| {
            Some((sandbox.join(&path).canonicalize().ok().filter(|real| real.starts_with(sandbox))?, path))
        };
        let mut pending: Vec<_> = paths.iter().filter_map(|path| resolve(sandbox_path(path)?)).collect();
        let mut files = BTreeMap::new();
        while let Some((real, path)) = pending.pop() {
            let Ok(found) = real.symlink_metadata() else { continue };
            if found.is_dir() {
                match fs::read_dir(real) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    entries => pending
                        .extend(entries?.flatten().map(|entry| (entry.path(), path.join(entry.file_name())))),
                }
            } else if found.is_file() || found.is_symlink() {
                files.insert(
                    path.into(),
                    FileVersion {
                        inode: found.ino(),
                        size: found.len(),
                        modified: (found.mtime(), found.mtime_nsec()),
                    },
                );
            }
            if files.len() + pending.len() > TREE_ENTRIES_MAX {
                return Err(io::Error::other(format!("there are more than {TREE_ENTRIES_MAX} files")));
            }
        }
        Ok(Self(files))
    }

    /// Remembers this as what the task was given.
    pub(crate) fn write_as_inputs(&self, sandbox: &Path) -> io::Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        fs::DirBuilder::new().recursive(true).mode(system::files::PRIVATE).create(mount_links(sandbox))?;
        fs::write(mount_links(sandbox).join(INPUTS_FILE), serde_json::to_vec(&Vec::from_iter(&self.0))?)
    }

    /// Returns what the task was given. If that is not known, all files count as its own.
    pub(super) fn inputs(sandbox: &Path) -> io::Result<Self> {
        let written = fs::read(mount_links(sandbox).join(INPUTS_FILE)).unwrap_or_default();
        Ok(Self(
            serde_json::from_slice::<Vec<(OsString, FileVersion)>>(&written).into_iter().flatten().collect(),
        ))
    }

    pub(super) fn remove_below(&mut self, directory: &str) {
        let directory = sandbox_path(directory).unwrap_or_default();
        self.0.retain(|path, _| !Path::new(path).starts_with(&directory));
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a file is new or has changed.
    pub(super) fn is_newer_than(&self, earlier: &Self) -> bool {
        self.0.iter().any(|(path, version)| earlier.0.get(path) != Some(version))
    }

    /// Fails if a copy lacks one of the files.
    pub(super) fn check_copy(&self, copy: &[TreeEntry]) -> io::Result<()> {
        let copied: BTreeSet<&Path> = copy.iter().map(|entry| entry.path.as_path()).collect();
        let missing = self.0.keys().map(Path::new).find(|path| !copied.contains(path));
        missing.map_or(Ok(()), |path| Err(io::Error::other(format!("{} cannot be read", path.display()))))
    }

    /// Removes from a copy the unchanged `inputs`, and the directories that have nothing else.
    pub(super) fn remove_inputs(&self, inputs: &Self, copy: &mut Vec<TreeEntry>) {
        let unchanged = inputs.0.iter().filter(|(path, version)| self.0.get(*path) == Some(*version));
        let mut stale: BTreeSet<&Path> =
            unchanged.flat_map(|(path, _)| Path::new(path).ancestors()).collect();
        let written: Vec<_> = copy
            .iter()
            .filter(|entry| entry.kind != TreeEntryKind::Directory && !stale.contains(entry.path.as_path()))
            .collect();
        let needed: BTreeSet<PathBuf> =
            written.iter().flat_map(|entry| entry.path.ancestors().skip(1)).map(Path::to_owned).collect();
        stale.retain(|path| !needed.contains(*path));
        copy.retain(|entry| !stale.contains(entry.path.as_path()));
    }

    /// Whether one of these processes, or any process if none is given, has one of the files open for writing.
    pub(super) fn has_writer(&self, pids: &[i32]) -> bool {
        let entries =
            |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let processes: Vec<PathBuf> = match pids {
            [] => entries("/proc".into()).collect(),
            pids => pids.iter().map(|pid| format!("/proc/{pid}").into()).collect(),
        };
        let names: BTreeSet<_> = self.0.keys().filter_map(|path| Path::new(path).file_name()).collect();
        // The name comes first, since a file of another task may be on a server that hangs. The link has the descriptor's access mode.
        processes.into_iter().flat_map(|process| entries(process.join("fd"))).any(|link| {
            link.read_link().is_ok_and(|target| target.file_name().is_some_and(|name| names.contains(name)))
                && link.symlink_metadata().is_ok_and(|link| link.mode() & 0o200 != 0)
                && link
                    .metadata()
                    .is_ok_and(|file| self.0.values().any(|version| version.inode == file.ino()))
        })
    }
}
