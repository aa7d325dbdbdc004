//! Changes single files of a directory that tasks are using. Follows no link, and replaces each file in one step.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use base::tagged::{put, take};
use fs_tree::handle::{
    is_gone, link_target, link_to, look_at, look_below, look_in, naming, path_of, sync_file_system,
};
use fs_tree::metadata::FileMetadata;
use fs_tree::pack_selection;
use rustix::fs::{AtFlags, Mode};
use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::block::invalid;
use crate::tree::check_manifest;

/// The kind and the content of what is at a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fingerprint {
    /// Nothing is there.
    #[default]
    Absent,
    /// A directory, whatever is in it.
    Directory,
    /// A regular file, with the hash of its content.
    File(u64),
    /// A symbolic link, with the hash of its target.
    Link(u64),
    /// A socket, a pipe or a device.
    Special,
}

/// The owner and the mode of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileAccess {
    /// The user and the group.
    pub owner: (u32, u32),
    /// The permission bits.
    pub mode: u32,
}

/// A change at one path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEdit {
    /// The path below the directory.
    pub path: OsString,
    /// What has to be there, and what takes its place; `None` leaves the content alone.
    pub content: Option<(Fingerprint, Fingerprint)>,
    /// Without it a replaced file keeps its owner, whom a container may have chosen.
    pub access: Option<FileAccess>,
}

/// What precedes the archive of the new files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EditList {
    /// A directory comes before what is in it.
    pub edits: Vec<FileEdit>,
    /// The [`short_hash`] of the record from which the edits were computed.
    pub based_on: u64,
    /// What the next client has to know. Agents only store it.
    pub record: Vec<u8>,
}

/// Returns a hash that tells the versions of one thing apart.
pub fn short_hash(bytes: &[u8]) -> u64 {
    shortened(blake3::hash(bytes))
}

fn shortened(hash: blake3::Hash) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}

/// Encodes a message, with its length first.
pub fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    put(message, &mut bytes).map_err(|error| invalid(error.to_string()))?;
    check_manifest(bytes.len())?;
    Ok([&(bytes.len() as u32).to_be_bytes(), &bytes[..]].concat())
}

/// Reads one message.
pub fn decode<T: DeserializeOwned>(mut input: impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length);
    check_manifest(length as usize)?;
    let mut bytes = Vec::new();
    input.take(length.into()).read_to_end(&mut bytes)?;
    take(&mut bytes.as_slice()).map_err(|_| invalid("the list of files is malformed"))
}

impl Fingerprint {
    /// Reads what is at `path` below `root`.
    pub fn of(root: &Path, path: &Path) -> io::Result<Self> {
        let Some(handle) = find(&look_at(root)?, path)? else { return Ok(Self::Absent) };
        let found = handle.metadata()?;
        Ok(if found.is_dir() {
            Self::Directory
        } else if found.is_symlink() {
            Self::Link(short_hash(link_target(&handle)?.as_os_str().as_encoded_bytes()))
        } else if found.is_file() {
            let content = File::open(path_of(&handle))?.take(found.len());
            Self::File(shortened(blake3::Hasher::new().update_reader(content)?.finalize()))
        } else {
            Self::Special
        })
    }
}

impl FileAccess {
    /// Returns those of a file.
    pub fn of(found: &Metadata) -> Self {
        Self { owner: (found.uid(), found.gid()), mode: found.mode() & 0o7777 }
    }

    fn apply(self, handle: &File) -> io::Result<()> {
        let owner = rustix::process::geteuid().is_root().then_some(self.owner);
        let mode = (!handle.metadata()?.is_symlink()).then_some(self.mode & 0o7777);
        FileMetadata { owner, mode, ..FileMetadata::default() }.apply(handle)
    }
}

impl EditList {
    fn contents(&self) -> impl DoubleEndedIterator<Item = (&Path, Fingerprint, Fingerprint)> {
        self.edits.iter().filter_map(|edit| edit.content.map(|(old, new)| (Path::new(&edit.path), old, new)))
    }

    /// Writes the list, and an archive of the new files in `source`.
    pub fn write(&self, source: &Path, mut out: impl Write) -> io::Result<()> {
        out.write_all(&encode(self)?)?;
        let written = self.contents().filter(|(.., new)| *new != Fingerprint::Absent);
        let paths: BTreeSet<&Path> = written.flat_map(|(path, ..)| path.ancestors()).collect();
        pack_selection(source, Path::new(""), &|path| paths.contains(path), out)
    }

    /// Gives the files in `directory` that the edits replace or delete a second name below `kept`, and returns their paths. A task that
    /// has one of them open then goes on writing to the kept one.
    pub fn keep_replaced(&self, directory: &Path, kept: &Path) -> io::Result<Vec<&Path>> {
        let root = look_at(directory)?;
        let mut paths = Vec::new();
        for (path, old, _) in self.contents() {
            if !matches!(old, Fingerprint::File(_) | Fingerprint::Link(_)) {
                continue;
            }
            let Some(file) = find(&root, path)? else { continue };
            let Some((parent, name)) = path.parent().zip(path.file_name()) else { continue };
            let parent = make_directories(&look_at(kept)?, parent)?;
            match link_to(&file, &parent, name) {
                // Without root's rights, only the owner of a file may link it.
                Err(_) if file.metadata()?.is_file() => {
                    let mut copy = File::create_new(path_of(&parent).join(name))?;
                    io::copy(&mut File::open(path_of(&file))?, &mut copy)?;
                }
                linked => linked.map_err(naming(Path::new(""), path))?,
            }
            paths.push(path);
        }
        sync_file_system(&root)?;
        Ok(paths)
    }

    /// Opens each regular file in `directory` that the edits replace or delete, and returns the path of the first that `is_wanted`.
    pub fn find_replaced(
        &self,
        directory: &Path,
        is_wanted: impl Fn(&File) -> bool,
    ) -> io::Result<Option<&Path>> {
        let root = look_at(directory)?;
        for (path, ..) in self.contents() {
            if let Some(handle) = find(&root, path)?
                && handle.metadata()?.is_file()
                && is_wanted(&File::open(path_of(&handle))?)
            {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// Edits `directory` with the files in `staged`, where the archive is unpacked. Changes nothing if a file on either side is not
    /// as expected, or if `before_changes` fails.
    pub fn apply(
        &self,
        directory: &Path,
        staged: &Path,
        before_changes: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        for (path, old, new) in self.contents() {
            if Fingerprint::of(staged, path)? != new || Fingerprint::of(directory, path)? != old {
                return Err(io::Error::other(format!("{} has just changed; try again", path.display())));
            }
        }
        before_changes()?;
        let root = look_at(directory)?;
        let staged = look_at(staged)?;
        let top = Path::new("");
        for (path, old, new) in self.contents().rev() {
            if old == Fingerprint::Directory || matches!(new, Fingerprint::Absent | Fingerprint::Directory) {
                remove(&root, path, old).map_err(naming(top, path))?;
            }
        }
        for (path, ..) in self.contents().filter(|(.., new)| *new != Fingerprint::Absent) {
            move_in(&root, &staged, path).map_err(naming(top, path))?;
        }
        for edit in &self.edits {
            if let Some((access, handle)) = edit.access.zip(find(&root, Path::new(&edit.path))?) {
                access.apply(&handle)?;
            }
        }
        sync_file_system(&root)
    }
}

fn find(root: &File, path: &Path) -> io::Result<Option<File>> {
    if !path.components().all(|part| matches!(part, Component::Normal(_))) {
        return Err(invalid(format!("{path:?} is not a path in the volume")));
    }
    match look_below(root, path) {
        Err(error) if is_gone(&error) => Ok(None),
        found => found.map(Some),
    }
}

/// Returns the directory at `path` below `root`, and creates what is missing of it.
fn make_directories(root: &File, path: &Path) -> io::Result<File> {
    path.iter().try_fold(root.try_clone()?, |outer, name| {
        match rustix::fs::mkdirat(&outer, name, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => look_in(&outer, name),
            Err(error) => Err(error.into()),
        }
    })
}

/// A directory stays if tasks have put files into it.
fn remove(root: &File, path: &Path, old: Fingerprint) -> io::Result<()> {
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
    let Some(parent) = find(root, parent)? else { return Ok(()) };
    let flags = if old == Fingerprint::Directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
    match rustix::fs::unlinkat(parent, name, flags) {
        Ok(()) | Err(Errno::NOENT | Errno::NOTDIR | Errno::NOTEMPTY) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Creates the missing directories of a path, and moves the file at its end out of `staged`.
fn move_in(root: &File, staged: &File, path: &Path) -> io::Result<()> {
    let mut above = PathBuf::new();
    for name in path {
        let from = look_below(staged, &above)?;
        let to = look_below(root, &above)?;
        let new = look_in(&from, name)?;
        let found = new.metadata()?;
        let old = find(&to, Path::new(name))?;
        if !found.is_dir() {
            if let Some(old) = old {
                FileAccess { mode: found.mode(), ..FileAccess::of(&old.metadata()?) }.apply(&new)?;
            }
            rustix::fs::renameat(&from, name, &to, name)?;
        } else if old.is_none() {
            rustix::fs::mkdirat(&to, name, Mode::RWXU)?;
            FileAccess::of(&found).apply(&look_in(&to, name)?)?;
        }
        above.push(name);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn list(local: &Path, volume: &Path, paths: &[&str]) -> EditList {
        let edit = |path: &&str| {
            let content = [volume, local].map(|root| Fingerprint::of(root, Path::new(path)).unwrap());
            FileEdit { path: path.into(), content: Some(content.into()), access: None }
        };
        EditList { edits: paths.iter().map(edit).collect(), ..EditList::default() }
    }

    fn send(list: &EditList, local: &Path, volume: &Path) -> io::Result<()> {
        let mut sent = Vec::new();
        list.write(local, &mut sent)?;
        let mut input = sent.as_slice();
        let list: EditList = decode(&mut input)?;
        let staged = tempfile::tempdir()?;
        crate::unpack_tar(input, staged.path(), |_, _| Ok(()))?;
        list.apply(volume, staged.path(), || Ok(()))
    }

    fn with_files(paths: &[&str], text: &str) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for path in paths.iter().map(|path| root.path().join(path)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn edits_swap_files_and_directories_and_leave_what_tasks_have_added() {
        let local = with_files(&["a/x", "b", "new/deep/x"], "new");
        let volume = with_files(&["a", "b/x", "gone/x", "gone/upload"], "old");
        let edits =
            list(local.path(), volume.path(), &["a", "a/x", "b", "b/x", "gone", "gone/x", "new/deep/x"]);
        send(&edits, local.path(), volume.path()).unwrap();
        let read = |path| fs::read_to_string(volume.path().join(path)).unwrap_or_default();
        assert_eq!(
            ["a/x", "b", "new/deep/x", "gone/x", "gone/upload"].map(read),
            ["new", "new", "new", "", "old"]
        );
    }

    #[test]
    fn edits_change_nothing_after_a_late_write_and_nothing_outside() {
        let [local, volume, outside] = [
            with_files(&["a", "b", "d/a"], "new"),
            with_files(&["a", "b"], "old"),
            with_files(&["a"], "old"),
        ];
        let edits = list(local.path(), volume.path(), &["a", "b"]);
        fs::write(volume.path().join("b"), "late").unwrap();
        assert!(send(&edits, local.path(), volume.path()).is_err());
        std::os::unix::fs::symlink(outside.path(), volume.path().join("d")).unwrap();
        assert!(send(&list(local.path(), volume.path(), &["d/a"]), local.path(), volume.path()).is_err());
        assert!(Fingerprint::of(volume.path(), Path::new("../a")).is_err());
        assert_eq!([volume, outside].map(|root| fs::read(root.path().join("a")).unwrap()), [b"old"; 2]);
    }
}
