//! Creates private files and directories, and replaces files atomically. They contain secrets (the environments of apps are in
//! logs, backups and task records), so other users of the machine can neither read nor replace them.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// Mode of a directory that only its owner uses.
pub const PRIVATE: u32 = 0o700;
/// Mode of a directory that other users can pass on the way to a known path, but cannot list.
pub const TRAVERSABLE: u32 = 0o711;

/// Name of the directory that each new file system has. A directory with nothing else in it is empty.
pub const LOST_AND_FOUND: &str = "lost+found";

/// Prepares the data directory `dir`. A new one gets mode 0700. An existing one must belong to this user and
/// loses the rights that are not in `mode`; entries whose names begin with one of `own` must belong to this
/// user as well, and lose the rights of other users. Fails when a directory that others can access holds only
/// other files: `/var` is not a data directory.
pub fn prepare_data_dir(dir: &Path, mode: u32, own: &[&str]) -> io::Result<()> {
    make_dir(dir, PRIVATE)?;
    let found = fs::metadata(dir)?;
    expect_owner(dir, &found)?;
    let mut files = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    let name = |file: &Path| file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let is_empty = files.iter().all(|file| name(file) == LOST_AND_FOUND);
    files.retain(|file| own.iter().any(|start| name(file).starts_with(start)));
    if found.mode() & 0o777 & !mode != 0 {
        if files.is_empty() && !is_empty {
            return refuse(format!(
                "{0} is open to other users and holds other files: give a directory of its own, or `chmod 700 {0}`",
                dir.display()
            ));
        }
        fs::set_permissions(dir, Permissions::from_mode(found.mode() & mode))?;
        tracing::warn!(dir = %dir.display(), "data directory was open to other users; their rights are removed");
    }
    files.iter().try_for_each(|file| make_private(file))
}

/// Creates `dir` with `mode`, and the directories above it, unless they exist. Fails if another user could
/// replace it: below a directory that all users can write to, such as `/tmp`, every part of the path has to
/// belong to this user or to root, and the directory itself needs the sticky bit.
pub fn make_dir(dir: &Path, mode: u32) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let mut parts: Vec<&Path> = dir.ancestors().collect();
    parts.reverse();
    for pair in parts.windows(2) {
        let (parent, part) = (pair[0], pair[1]);
        let mode = if part == dir { mode } else { 0o755 };
        match DirBuilder::new().mode(mode).create(part) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => check_not_replaceable(part, parent)?,
        }
    }
    // Symbolic links on the way lead to a path whose parts are checked as well.
    let real = dir.canonicalize()?;
    if real == dir { Ok(()) } else { make_dir(&real, mode) }
}

/// Fails if another user can replace `part` in its directory.
fn check_not_replaceable(part: &Path, parent: &Path) -> io::Result<()> {
    let (found, above) = (fs::symlink_metadata(part)?, fs::metadata(parent)?.mode());
    let (is_open, is_sticky) = (above & 0o002 != 0, above & 0o1000 != 0);
    if !is_open || is_sticky && [0, user()].contains(&found.uid()) {
        return Ok(());
    }
    refuse(format!(
        "another user can replace {}, since all can write to {}: give a directory elsewhere",
        part.display(),
        parent.display()
    ))
}

fn expect_owner(path: &Path, found: &Metadata) -> io::Result<()> {
    if found.uid() == user() {
        return Ok(());
    }
    refuse(format!(
        "{} belongs to user {} and not to user {}, who runs this program: change its owner, or give another directory",
        path.display(),
        found.uid(),
        user()
    ))
}

/// Lets root work on the data directory of another user, such as that of an installed master: during `work` the directory and the
/// entries whose names begin with one of `own` belong to root. Afterwards they belong to that user again, and so do new entries.
/// Fails without a change if one of them belongs to a third user. Only calls `work` if this process does not run as root, or if
/// the directory belongs to root or is missing.
pub fn on_behalf_of_owner<T>(dir: &Path, own: &[&str], work: impl FnOnce() -> T) -> io::Result<T> {
    let owned = fs::metadata(dir).ok().filter(|found| user() == 0 && found.uid() != 0);
    let Some(owned) = owned else { return Ok(work()) };
    let dir = dir.canonicalize()?;
    let give_to = |user: u32, group: u32| move |path: &Path| lchown(path, Some(user), Some(group));
    for_each_owned(&dir, own, owned.uid(), &|_: &Path| Ok(()))?;
    for_each_owned(&dir, own, owned.uid(), &give_to(0, 0))?;
    let done = work();
    for_each_owned(&dir, own, 0, &give_to(owned.uid(), owned.gid()))?;
    Ok(done)
}

/// Calls `change` with a file, or with a directory and then with its entries whose names begin with one of `own`. Fails at the
/// first one that does not belong to `owner`, because it may be a link to a file elsewhere.
fn for_each_owned(
    path: &Path,
    own: &[&str],
    owner: u32,
    change: &impl Fn(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if found.uid() != owner {
        return refuse(format!("{} belongs to user {}: change its owner", path.display(), found.uid()));
    }
    change(path)?;
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if own.iter().any(|start| entry.file_name().to_string_lossy().starts_with(start)) {
                for_each_owned(&entry.path(), own, owner, change)?;
            }
        }
    }
    Ok(())
}

/// Removes other users' rights to a file. A file that no longer exists needs no change.
fn make_private(file: &Path) -> io::Result<()> {
    let found = match fs::symlink_metadata(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    expect_owner(file, &found)?;
    if !found.is_symlink() && found.mode() & 0o077 != 0 {
        fs::set_permissions(file, Permissions::from_mode(found.mode() & 0o700))?;
    }
    Ok(())
}

/// Returns options to open or create a file with mode 0600. A symbolic link in its place is not followed.
pub fn private_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600).custom_flags(rustix::fs::OFlags::NOFOLLOW.bits() as i32);
    options
}

/// Replaces the file `path` by one with these contents and mode 0600. After a crash the old or the new file
/// exists; if `durable`, also after a power failure, and the new one is on disk when this returns.
pub fn write_atomic(path: &Path, contents: &[u8], durable: bool) -> io::Result<()> {
    let mut file = AtomicFile::new(path)?;
    file.write_all(contents)?;
    file.commit(durable)
}

/// A new file with mode 0600 that gets its name when it is complete. It is removed if it is dropped before.
#[derive(Debug)]
pub struct AtomicFile {
    file: NamedTempFile,
    path: PathBuf,
}

/// Suffix of the names of files that are not complete.
pub const UNFINISHED_SUFFIX: &str = ".new";

impl AtomicFile {
    /// Creates the file that will become `path`, in the same directory.
    pub fn new(path: &Path) -> io::Result<Self> {
        let file = tempfile::Builder::new()
            .prefix(".gantry-")
            .suffix(UNFINISHED_SUFFIX)
            .tempfile_in(directory(path))?;
        Ok(Self { file, path: path.to_owned() })
    }

    /// Gives the file its name, and replaces an existing one. If `durable`, contents and name are on disk
    /// afterwards.
    pub fn commit(self, durable: bool) -> io::Result<()> {
        if durable {
            self.file.as_file().sync_all()?;
        }
        self.file.persist(&self.path)?;
        if durable { File::open(directory(&self.path))?.sync_all() } else { Ok(()) }
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Writes to the disk of `dir`, which may not exist yet, and returns when the disk has answered. Leaves no file there.
pub fn check_disk_answers(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let existing = dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(&dir);
    let mut file = tempfile::tempfile_in(existing)?;
    file.write_all(b"check")?;
    file.sync_all()
}

fn directory(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn user() -> u32 {
    rustix::process::geteuid().as_raw()
}

fn refuse(why: String) -> io::Result<()> {
    Err(io::Error::other(why))
}

#[cfg(test)]
mod tests;
