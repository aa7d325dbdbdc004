//! Tells from metadata which files of a sandbox a task has written.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use blobs::limits::TREE_ENTRIES_MAX;
use blobs::{TreeEntry, TreeEntryKind};
use fs_tree::ConfinedDir;
use serde::{Deserialize, Serialize};
use spec::app::TaskFiles;
use spec::job::saved_files::sandbox_path;

use crate::sandbox::task_files::mount_links;

/// The listings from before the task's start: of what no attempt of its instance has written, and of all. They are beside the links of
/// its mounts, and are deleted with them.
pub(super) const INPUTS_FILE: &str = "inputs";
pub(super) const RESTORED_FILE: &str = "restored";
/// What a container gets in its working directory: from another instance, and from earlier attempts of its own.
pub(super) const WORKDIR_INPUTS_FILE: &str = "workdir-inputs";
pub(super) const WORKDIR_RESTORED_FILE: &str = "workdir-restored";
/// The checkpoint directory at the last snapshot.
pub(super) const CAPTURED_FILE: &str = "captured";
/// Files that are this many times smaller than the rest are taken for logs.
const LOG_FACTOR: u64 = 100;

/// The files and links at some paths of a sandbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileListing(BTreeMap<OsString, FileVersion>);

/// It has no ctime, since a launch may change the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileVersion {
    pub(super) inode: u64,
    pub(super) size: u64,
    pub(super) modified: (i64, i64),
}

impl FileVersion {
    /// Returns the time since 1970.
    pub(super) fn modified_at(&self) -> Duration {
        let (seconds, nanos) = self.modified;
        Duration::new(seconds.try_into().unwrap_or_default(), nanos.try_into().unwrap_or_default())
    }

    /// Whether both have the same size and time.
    pub(super) fn has_content_of(&self, other: &Self) -> bool {
        self.size == other.size && self.modified == other.modified
    }

    /// Like [`Self::has_content_of`], where one of them may have its time only in whole seconds.
    pub(super) fn is_copied_as(&self, copy: &Self) -> bool {
        let ((seconds, nanos), (copy_seconds, copy_nanos)) = (self.modified, copy.modified);
        self.size == copy.size
            && seconds == copy_seconds
            && (nanos == copy_nanos || nanos == 0 || copy_nanos == 0)
    }
}

impl FileListing {
    /// Lists what exists, without what links out of the sandbox lead to.
    pub(crate) fn of(sandbox: &Path, paths: &[String]) -> io::Result<Self> {
        let resolve = |path: PathBuf| {
            Some((sandbox.join(&path).canonicalize().ok().filter(|real| real.starts_with(sandbox))?, path))
        };
        Self::walk(paths.iter().filter_map(|path| resolve(sandbox_path(path)?)).collect(), true)
    }

    /// Lists a container's working directory, or a copy of it; `None` if a path leads through a link, which only the container can
    /// follow. Links have no times, since copies lose them.
    pub(super) fn of_workdir(dir: &ConfinedDir, paths: &[PathBuf]) -> io::Result<Option<Self>> {
        let top = dir.proc_path().join(".");
        if paths.iter().flat_map(|path| path.ancestors()).any(|path| top.join(path).is_symlink()) {
            return Ok(None);
        }
        Self::walk(paths.iter().map(|path| (top.join(path), path.clone())).collect(), false).map(Some)
    }

    /// Lists places of the machine, each under a name.
    fn walk(mut pending: Vec<(PathBuf, PathBuf)>, links_have_times: bool) -> io::Result<Self> {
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
                let version = if found.is_file() || links_have_times {
                    FileVersion {
                        inode: found.ino(),
                        size: found.len(),
                        modified: (found.mtime(), found.mtime_nsec()),
                    }
                } else {
                    FileVersion { inode: 0, size: found.len(), modified: (0, 0) }
                };
                files.insert(path.into(), version);
            }
            if files.len() + pending.len() > TREE_ENTRIES_MAX {
                return Err(io::Error::other(format!("there are more than {TREE_ENTRIES_MAX} files")));
            }
        }
        Ok(Self(files))
    }

    pub(super) fn write(&self, sandbox: &Path, name: &str) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(system::files::PRIVATE).create(mount_links(sandbox))?;
        fs::write(mount_links(sandbox).join(name), serde_json::to_vec(&Vec::from_iter(&self.0))?)
    }

    pub(super) fn read(sandbox: &Path, name: &str) -> Option<Self> {
        let written = fs::read(mount_links(sandbox).join(name)).ok()?;
        Some(Self(
            serde_json::from_slice::<Vec<(OsString, FileVersion)>>(&written).ok()?.into_iter().collect(),
        ))
    }

    /// Returns what the task was given. If that is not known, all files count as its own.
    pub(super) fn inputs(sandbox: &Path) -> io::Result<Self> {
        Ok(Self::read(sandbox, INPUTS_FILE).unwrap_or_default())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Path, FileVersion)> {
        self.0.iter().map(|(path, version)| (Path::new(path), *version))
    }

    pub(super) fn get(&self, path: &Path) -> Option<FileVersion> {
        self.0.get(path.as_os_str()).copied()
    }

    pub(super) fn insert(&mut self, path: PathBuf, version: FileVersion) {
        self.0.insert(path.into(), version);
    }

    /// Returns these files, and those of `other` with further paths.
    pub(super) fn or(&self, other: &Self) -> Self {
        let mut both = other.clone();
        both.0.extend(self.0.clone());
        both
    }

    pub(super) fn has_below(&self, directory: &Path) -> bool {
        self.iter().any(|(path, _)| path.starts_with(directory))
    }

    /// Returns those of the `roots` at which a sandbox has nothing but its `inputs` and the agent's own files.
    pub(super) fn unwritten(&self, roots: &[PathBuf], inputs: &Self) -> Vec<PathBuf> {
        let is_agents = |path: &Path| {
            path.iter().next().is_some_and(|top| TaskFiles::is_reserved(&top.to_string_lossy()))
        };
        let is_written = |root: &Path| {
            self.iter().any(|(path, version)| {
                path.starts_with(root) && inputs.get(path) != Some(version) && !is_agents(path)
            })
        };
        roots.iter().filter(|root| !is_written(root)).cloned().collect()
    }

    pub(super) fn only(&self, is_kept: impl Fn(&Path) -> bool) -> Self {
        let kept = self.0.iter().filter(|(path, _)| is_kept(Path::new(path)));
        Self(kept.map(|(path, version)| (path.clone(), *version)).collect())
    }

    pub(super) fn below(&self, directory: &str) -> Self {
        let directory = sandbox_path(directory).unwrap_or_default();
        self.only(|path| path.starts_with(&directory))
    }

    /// Returns the files that are the same in both.
    pub(super) fn shared_with(&self, other: &Self) -> Self {
        self.only(|path| self.0.get(path.as_os_str()) == other.0.get(path.as_os_str()))
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        self.0.contains_key(path.as_os_str())
    }

    /// Whether more than a log has changed.
    pub(super) fn has_advanced(&self, earlier: &Self) -> bool {
        let bytes =
            |listing: &Self| listing.0.values().fold(0_u64, |sum, file| sum.saturating_add(file.size));
        let same = bytes(&self.shared_with(earlier));
        self != earlier && (bytes(self).max(bytes(earlier)) - same).saturating_mul(LOG_FACTOR) >= same
    }

    /// Whether the only changes are files that have grown.
    pub(super) fn has_only_grown(&self, earlier: &Self) -> bool {
        let mut pairs = self.0.values().zip(earlier.0.values());
        self.0.keys().eq(earlier.0.keys())
            && pairs.all(|(new, old)| new == old || new.inode == old.inode && new.size > old.size)
    }

    /// Says why a marker does not vouch for the files beside and below it.
    pub(super) fn check_marker(&self, marker: &str) -> Result<(), String> {
        let path = sandbox_path(marker).unwrap_or_default();
        let written =
            self.0.get(path.as_os_str()).ok_or_else(|| format!("its marker {marker} is missing"))?.modified;
        let directory = path.parent().unwrap_or(&path);
        match self
            .0
            .iter()
            .find(|(other, file)| file.modified > written && Path::new(other).starts_with(directory))
        {
            Some((other, _)) => Err(format!("{} is newer than the marker {marker}", other.display())),
            None => Ok(()),
        }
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
}
