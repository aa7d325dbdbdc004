//! Writes a task's copies of `files` into its sandbox, and the first content of a shared volume.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use blobs::{BlockSource, Tree, TreeEntry, TreeEntryKind, WriteOptions};
use spec::app::TaskFiles;
use spec::wire::LogFile;

use super::log::written_names;
use crate::task::{FilesUser, SharedDirectory};

/// A file beside a shared volume while its first content is incomplete. No volume can have this name.
const SEEDING: &str = ".seeding";

/// Whether a shared volume is empty, or has only a part of its first content.
pub(crate) fn needs_seed(place: &SharedDirectory) -> io::Result<bool> {
    // In this order, since the marker is there before the first file and until after the last.
    Ok(fs::read_dir(place.path())?.next().is_none() || place.parent.join(SEEDING).try_exists()?)
}

/// Writes the first content of a shared volume, unless another task has done so meanwhile.
pub(crate) fn write_seed(
    place: &SharedDirectory,
    tree: &Tree,
    user: FilesUser,
    source: &mut impl BlockSource,
) -> io::Result<()> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _held = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    if tree.is_file() {
        return Err(io::Error::other("its source has to be a directory"));
    }
    if !needs_seed(place)? {
        return Ok(());
    }
    fs::write(place.parent.join(SEEDING), "")?;
    let files = TaskFiles { target: place.name.clone(), tree: tree.id(), read_only: false };
    write_files(&place.parent, &files, 0, tree, user, source)?;
    fs::remove_file(place.parent.join(SEEDING))
}

/// Adds the copy of the entry at this position of `files` to a sandbox. It replaces files of the same names.
pub(crate) fn write_files(
    sandbox: &Path,
    files: &TaskFiles,
    position: usize,
    tree: &Tree,
    user: FilesUser,
    source: &mut impl BlockSource,
) -> io::Result<()> {
    let owner = if let FilesUser::Owner(owner) = user { Some(owner) } else { None };
    let options = WriteOptions { owner, ..WriteOptions::default() };
    blobs::write_tree(sandbox, &in_sandbox(files, position, tree, user)?, options, source).map(drop)
}

/// Returns a tree whose root is the sandbox, with the copy at its place. The writer then follows no link on the way there either.
fn in_sandbox(files: &TaskFiles, position: usize, tree: &Tree, user: FilesUser) -> io::Result<Tree> {
    if files.is_workdir() && tree.is_file() {
        return Err(io::Error::other("the target of a single file has to include its name"));
    }
    let place = files.place(position);
    let moved = |path: &Path| -> PathBuf { place.iter().chain(path).collect() };
    let directory = |path: &Path| TreeEntry {
        path: path.to_owned(),
        kind: TreeEntryKind::Directory,
        mode: 0o755,
        stamp: None,
    };
    let mut entries: Vec<TreeEntry> = place.ancestors().skip(1).map(directory).collect();
    entries.reverse();
    let logs = [LogFile::Stdout, LogFile::Stderr].map(written_names).concat();
    let is_of_agent = |path: &Path| {
        path.starts_with(TaskFiles::MOUNTED_DIR) || logs.iter().any(|log| path.starts_with(log))
    };
    for entry in tree.entries().iter().filter(|entry| !(files.is_workdir() && is_of_agent(&entry.path))) {
        let kind = match &entry.kind {
            TreeEntryKind::HardLink { target } => TreeEntryKind::HardLink { target: moved(target) },
            kind => kind.clone(),
        };
        let is_protected = files.read_only && kind != TreeEntryKind::Directory;
        let mode = if is_protected { entry.mode & !0o222 } else { entry.mode };
        entries.push(TreeEntry { path: moved(&entry.path), kind, mode, stamp: None });
    }
    for entry in entries.iter_mut().filter(|_| user == FilesUser::Anyone) {
        let of_owner = entry.mode & 0o700;
        entry.mode |= (of_owner >> 3) | (of_owner >> 6);
    }
    Tree::new(entries)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use blobs::ScanMode;

    use super::*;

    fn copy(source: &Path, sandbox: &Path, target: &str, read_only: bool, user: FilesUser) -> io::Result<()> {
        let scan = blobs::scan(source, ScanMode::Plain)?;
        let files = TaskFiles { target: target.to_owned(), tree: scan.tree.id(), read_only };
        write_files(sandbox, &files, 3, &scan.tree, user, &mut &scan)
    }

    fn mode(path: PathBuf) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn a_work_directory_is_added_to_the_sandbox_without_the_names_of_logs() {
        let [source, sandbox] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (source, sandbox) = (source.path(), sandbox.path());
        for name in ["run.sh", "stdout", "stdout.txt"] {
            fs::write(source.join(name), name).unwrap();
        }
        fs::set_permissions(source.join("run.sh"), PermissionsExt::from_mode(0o750)).unwrap();
        fs::write(sandbox.join("fetched"), "").unwrap();
        copy(source, sandbox, "./", false, FilesUser::Agent).unwrap();
        assert_eq!(mode(sandbox.join("run.sh")), 0o750);
        assert_eq!(
            ["fetched", "stdout.txt", "stdout"].map(|name| sandbox.join(name).exists()),
            [true, true, false]
        );
    }

    #[test]
    fn one_file_is_written_at_its_target_and_never_through_a_link() {
        let [source, sandbox] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (file, sandbox) = (source.path().join("local.conf"), sandbox.path());
        fs::write(&file, "a").unwrap();
        fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
        symlink(source.path(), sandbox.join("conf")).unwrap();
        copy(&file, sandbox, "conf/app.conf", false, FilesUser::Anyone).unwrap();
        assert_eq!(mode(sandbox.join("conf/app.conf")), 0o666);
        assert!(!source.path().join("app.conf").exists());

        copy(&file, sandbox, "/etc/app.conf", true, FilesUser::Anyone).unwrap();
        assert_eq!(fs::read_to_string(sandbox.join(".files/3")).unwrap(), "a");
        assert_eq!(mode(sandbox.join(".files/3")), 0o444);
        assert!(copy(&file, sandbox, ".", false, FilesUser::Agent).is_err());
    }
}
