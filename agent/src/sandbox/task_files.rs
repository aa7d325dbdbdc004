//! Writes a task's copies of `files` into its sandbox, and the first content of a shared volume. Decides which `files` are
//! mounted from the machine's copy instead.

use std::path::{Path, PathBuf};
use std::{fs, io};

use blobs::{BlockSource, FileOwner, Tree, TreeEntry, TreeEntryKind, WriteOptions};
use parking_lot::Mutex;
use spec::app::{TaskFiles, Volume};
use spec::wire::LogFile;

use super::log::written_names;
use crate::task::{FilesUser, LaunchSpec, SharedDirectory};

/// A file beside a shared volume while its first content is incomplete. No volume can have this name.
const SEEDING: &str = ".seeding";
/// The variant of a tree that every user can read, so that all share one copy.
pub(crate) const PUBLIC_VARIANT: &str = "public";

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
    let _held = ONE_AT_A_TIME.lock();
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
    let options = WriteOptions { owner: owner_of(user), ..WriteOptions::default() };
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
        entries.push(TreeEntry { path: moved(&entry.path), kind, mode: entry.mode, stamp: None });
    }
    with_modes(entries, files.read_only, user)
}

fn with_modes(mut entries: Vec<TreeEntry>, read_only: bool, user: FilesUser) -> io::Result<Tree> {
    for entry in entries.iter_mut().filter(|entry| !matches!(entry.kind, TreeEntryKind::Symlink { .. })) {
        if read_only && entry.kind != TreeEntryKind::Directory {
            entry.mode &= !0o222;
        }
        entry.mode = mode_for(user, entry.mode);
    }
    Tree::new(entries)
}

/// If the user of a task is not known, everybody gets the rights of the owner.
pub(crate) fn mode_for(user: FilesUser, mode: u32) -> u32 {
    let of_owner = if user == FilesUser::Anyone { mode & 0o700 } else { 0 };
    mode | (of_owner >> 3) | (of_owner >> 6)
}

/// Returns a tree with the modes of a read-only copy.
pub(crate) fn read_only_tree(tree: &Tree, user: FilesUser) -> io::Result<Tree> {
    with_modes(tree.entries().to_vec(), true, user)
}

pub(crate) fn owner_of(user: FilesUser) -> Option<FileOwner> {
    if let FilesUser::Owner(owner) = user { Some(owner) } else { None }
}

/// Returns the variant of a tree with private files.
pub(crate) fn variant_of(user: FilesUser) -> String {
    match user {
        FilesUser::Agent => "agent".to_owned(),
        FilesUser::Anyone => "anyone".to_owned(),
        FilesUser::Owner(FileOwner { uid, gid }) => format!("{uid}-{gid}"),
    }
}

/// Returns which copy of a tree a user mounts, and for whom that is written.
pub(crate) fn variant_for(tree: &Tree, user: FilesUser) -> (String, FilesUser) {
    let is_public = |entry: &TreeEntry| (entry.mode >> 6) & !(entry.mode & (entry.mode >> 3)) & 0o5 == 0;
    match tree.entries().iter().all(is_public) {
        true => (PUBLIC_VARIANT.to_owned(), FilesUser::Agent),
        false => (variant_of(user), user),
    }
}

/// Returns the directory with a sandbox's links to the copies that its task mounts. The task cannot reach it.
pub(crate) fn mount_links(sandbox: &Path) -> PathBuf {
    let data_dir = sandbox.ancestors().nth(2).unwrap_or(sandbox);
    data_dir.join("mounted-files").join(sandbox.file_name().unwrap_or_default())
}

/// Returns the source of the mount for an entry of `files`; `None` if the task has a copy of its own.
pub(crate) fn mount_source(launch: &LaunchSpec, position: usize) -> Option<PathBuf> {
    Some(mount_links(&launch.sandbox).join(position.to_string())).filter(|link| link.is_symlink())
}

/// Whether an entry of `files` can be mounted: it is read-only, and nothing else in the sandbox is merged with it or refers to it.
pub(crate) fn is_mountable(launch: &LaunchSpec, position: usize) -> bool {
    let files = &launch.app.files[position];
    let place = launch.sandbox.join(files.place(position));
    let volumes = launch.app.container.iter().flat_map(|container| &container.volumes);
    let paths = volumes.flat_map(|volume| match volume {
        Volume::Host { host_path, .. } if !host_path.starts_with('/') => {
            vec![volume.container_path(), host_path]
        }
        _ => vec![volume.container_path()],
    });
    let paths = paths.chain(launch.ephemeral_mounts().map(|(_, mount)| mount.mount_path.as_str()));
    let inner = launch.app.files.iter().filter(|other| launch.sandbox.join(other.path()).starts_with(&place));
    let is_entangled = inner.count() > 1
        || paths
            .map(|path| launch.sandbox.join(path))
            .any(|path| path.starts_with(&place) || place.starts_with(path));
    let is_free = mount_source(launch, position).is_some() || place.symlink_metadata().is_err();
    files.read_only && is_free && !is_entangled
}

/// Creates an empty file or directory at a relative target, on which `source` can be mounted.
pub(crate) fn write_mount_point(
    sandbox: &Path,
    files: &TaskFiles,
    source: &Path,
    user: FilesUser,
) -> io::Result<()> {
    if files.path().is_absolute() {
        return Ok(());
    }
    let kind = if source.is_dir() {
        TreeEntryKind::Directory
    } else {
        TreeEntryKind::File { size: 0, blocks: Vec::new() }
    };
    let empty = Tree::new(vec![TreeEntry { path: PathBuf::new(), kind, mode: 0o755, stamp: None }])?;
    write_files(sandbox, files, 0, &empty, user, &mut blobs::BlockReader::new(io::empty()))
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
