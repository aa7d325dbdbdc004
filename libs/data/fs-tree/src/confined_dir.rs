//! Accesses files in a directory in which a task can write.
//!
//! At any time, the task may replace any part of a path by a link, a pipe or a device. Therefore every access
//! starts at an open directory and descends one component at a time without following links. New files are
//! created with `O_EXCL`, and existing ones are opened only after their type is known. A path is never
//! checked first and then looked up again.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use crate::Walk;
use crate::handle::{self, look_in, path_of};
use crate::metadata::FileMetadata;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, openat, statat, unlinkat};
use rustix::io::Errno;
use system::files::UNFINISHED_SUFFIX;
use tokio_util::sync::CancellationToken;

use crate::check_not_cancelled;

/// With `O_PATH` the file itself is not opened yet, so that a pipe cannot block and a device is not
/// triggered.
const LOOK: OFlags = handle::LOOK[0].union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// Most nested directories that a measurement enters: each is open meanwhile, and some systems allow only 1,024 files.
pub const MEASURED_LEVELS_MAX: usize = 128;
/// What a file takes at least, for its inode and its name. So empty files cannot make a measurement endless.
const FILE_BYTES_MIN: u64 = 256;
/// Unit of `st_blocks`.
const BLOCK_BYTES: i64 = 512;
const CREATE: OFlags = OFlags::RDWR.union(OFlags::CREATE).union(OFlags::EXCL).union(OFlags::CLOEXEC);

/// The disk space that a directory takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// What was measured, in bytes.
    pub bytes: u64,
    /// Whether there are more than [`MEASURED_LEVELS_MAX`] nested directories, so that a part was not measured.
    pub is_too_deep: bool,
    /// The latest modification time of what was measured, in seconds since 1970.
    pub modified_seconds: u64,
}

/// An open directory, outside of which no access can lead.
#[derive(Debug)]
pub struct ConfinedDir(File);

impl ConfinedDir {
    /// Opens a directory whose parent directories tasks cannot change.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(rustix::fs::open(path, LOOK | OFlags::DIRECTORY, Mode::empty())?.into()))
    }

    /// Opens a directory below this one.
    pub fn open_dir(&self, path: &Path) -> io::Result<Self> {
        names(path)?.into_iter().try_fold(self.try_clone()?, |directory, name| directory.open_child(name))
    }

    /// Opens a directory below this one, creating missing components.
    pub fn create_directories(&self, path: &Path) -> io::Result<Self> {
        names(path)?.into_iter().try_fold(self.try_clone()?, |directory, name| {
            match rustix::fs::mkdirat(&directory.0, name, Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(Errno::EXIST) => directory.open_child(name),
                Err(error) => Err(error.into()),
            }
        })
    }

    /// Creates a file with exactly this mode, for reading and writing; an error if the name exists.
    pub fn create(&self, path: &Path, mode: u32) -> io::Result<File> {
        let (parent, name) = self.parent(path)?;
        let file = File::from(openat(&parent.0, name, CREATE, Mode::RUSR | Mode::WUSR)?);
        file.set_permissions(Permissions::from_mode(mode))?;
        Ok(file)
    }

    /// Creates a file, replacing an existing file or link; an error if the name is a directory.
    pub fn replace(&self, path: &Path, mode: u32) -> io::Result<File> {
        self.remove_file(path)?;
        self.create(path, mode)
    }

    /// Replaces a file or link by a file with these contents and exactly this mode. Readers see the old file or the
    /// complete new one. Returns the new one, open at its end.
    pub fn write_atomic(&self, path: &Path, mode: u32, contents: &[u8]) -> io::Result<File> {
        let unfinished = unfinished_name(path);
        let mut file = self.replace(&unfinished, mode)?;
        file.write_all(contents)?;
        self.rename(&unfinished, path)?;
        Ok(file)
    }

    /// Opens an existing regular file. Files with several hard links are refused, because such a link can
    /// refer to any file of the file system.
    pub fn open_file(&self, path: &Path, access: OFlags) -> io::Result<File> {
        let (parent, name) = self.parent(path)?;
        let handle = parent.look_up(name)?;
        let metadata = handle.metadata()?;
        if metadata.is_file() && metadata.nlink() != 1 {
            return Err(io::Error::other(format!("{} has more than one name", path.display())));
        }
        open_regular(&handle, access)
    }

    /// Renames a file, replacing an existing file or link; an error if the new name is a directory.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let ((old_parent, from), (parent, to)) = (self.parent(from)?, self.parent(to)?);
        Ok(rustix::fs::renameat(&old_parent.0, from, &parent.0, to)?)
    }

    /// Creates a symbolic link, replacing an existing file or link. It may point anywhere, because this
    /// module follows none.
    pub fn symlink(&self, target: &Path, path: &Path) -> io::Result<()> {
        self.remove_file(path)?;
        let (parent, name) = self.parent(path)?;
        Ok(rustix::fs::symlinkat(target, &parent.0, name)?)
    }

    /// Creates a hard link to a file below this directory.
    pub fn hard_link(&self, existing: &Path, path: &Path) -> io::Result<()> {
        self.remove_file(path)?;
        let ((from, existing), (parent, name)) = (self.parent(existing)?, self.parent(path)?);
        Ok(rustix::fs::linkat(&from.0, existing, &parent.0, name, AtFlags::empty())?)
    }

    /// Removes a file or a link, if it exists.
    pub fn remove_file(&self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.parent(path)?;
        match unlinkat(&parent.0, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes a file or a directory with all its content. The tree may have any depth.
    pub fn remove_tree(&self, name: &OsStr) -> io::Result<()> {
        self.remove_tree_within(name, Duration::MAX).map(drop)
    }

    /// Like [`Self::remove_tree`], but ends after about this time. Returns whether everything is removed; if not, the next
    /// call goes on.
    pub fn remove_tree_within(&self, name: &OsStr, time: Duration) -> io::Result<bool> {
        crate::remove_tree(&self.0, name, time)
    }

    /// Measures the disk space that everything below takes, as `du` does. Stops counting when it is more than
    /// `enough` bytes.
    pub fn disk_usage(&self, enough: u64) -> io::Result<DiskUsage> {
        let device = rustix::fs::fstat(&self.0)?.st_dev;
        let mut walk = self.walk()?;
        let mut usage = DiskUsage::default();
        while usage.bytes <= enough
            && let Some(entry) = walk.next_entry()?
        {
            let Ok(found) = statat(&entry.parent, entry.name(), AtFlags::SYMLINK_NOFOLLOW) else {
                // The task has removed the file since it was listed. It may go on to make and remove others.
                usage.bytes += FILE_BYTES_MIN;
                continue;
            };
            let is_directory = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
            // A file with several names counts in equal parts for each. A directory has one name; its other links are `.` and
            // `..`.
            #[allow(clippy::cast_lossless, reason = "its type differs between systems")]
            let names_of_it = if is_directory { 1 } else { found.st_nlink.max(1) as i64 };
            let bytes = u64::try_from(found.st_blocks * BLOCK_BYTES / names_of_it).unwrap_or(0);
            usage.bytes += bytes.max(FILE_BYTES_MIN);
            usage.modified_seconds = usage.modified_seconds.max(found.st_mtime.try_into().unwrap_or(0));
            if !is_directory || found.st_dev != device {
                continue;
            }
            if walk.depth() > MEASURED_LEVELS_MAX {
                usage.is_too_deep = true;
            } else if let Ok(Some((child, _))) = entry.look() {
                let _unless_it_is_unreadable = walk.enter(child, Path::new(""));
            }
        }
        Ok(usage)
    }

    /// Gives everything below to this user and group, and then the directory itself. Follows no link, and leaves out other file
    /// systems. Fails beyond [`MEASURED_LEVELS_MAX`] nested directories, and once `cancelled` is: a process can add files
    /// without end.
    pub fn chown_tree(&self, uid: u32, gid: u32, cancelled: &CancellationToken) -> io::Result<()> {
        let owner = FileMetadata { owner: Some((uid, gid)), ..FileMetadata::default() };
        let device = self.0.metadata()?.dev();
        let mut walk = self.walk()?;
        let mut entered = vec![self.0.try_clone()?];
        loop {
            let entry = walk.next_entry()?;
            entered.drain(walk.depth()..).rev().try_for_each(|left| owner.apply(&left))?;
            let Some(entry) = entry else { return Ok(()) };
            check_not_cancelled(cancelled)?;
            let Some((handle, found)) = entry.look()? else { continue };
            if !found.is_dir() {
                owner.apply(&handle)?;
            } else if found.dev() == device {
                if walk.depth() == MEASURED_LEVELS_MAX {
                    return Err(io::Error::other("too many nested directories"));
                }
                entered.push(handle.try_clone()?);
                walk.enter(handle, Path::new(""))?;
            }
        }
    }

    fn walk(&self) -> io::Result<Walk> {
        let mut walk = Walk::default();
        walk.enter(self.0.try_clone()?, Path::new("")).map(|()| walk)
    }

    /// Returns a handle of a directory or a regular file below this directory.
    pub fn mount_point(&self, path: &Path) -> io::Result<File> {
        let directory = self.open_dir(path).map(|directory| directory.0);
        directory.or_else(|error| self.open_file(path, handle::LOOK[0]).map_err(|_| error))
    }

    /// Finds a name in this directory, without opening the file or following a link.
    pub fn look_up(&self, name: &OsStr) -> io::Result<File> {
        look_in(&self.0, name)
    }

    /// Returns an error if any component of the path is a symbolic link. The path need not exist.
    pub fn check_no_link(&self, path: &Path) -> io::Result<()> {
        let mut directory = self.try_clone()?;
        for name in names(path)? {
            let entry = match directory.look_up(name) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                entry => entry?,
            };
            if FileType::from_raw_mode(rustix::fs::fstat(&entry)?.st_mode) == FileType::Symlink {
                return Err(not_a_directory(name));
            }
            directory = Self(entry);
        }
        Ok(())
    }

    /// Sets the mode of the directory itself.
    pub fn set_mode(&self, mode: u32) -> io::Result<()> {
        std::fs::set_permissions(self.proc_path(), Permissions::from_mode(mode))
    }

    /// Gives its owner all rights to the directory, which a task may have taken away. Only an agent that is not root needs
    /// them, and it cannot change directories of others.
    pub fn let_owner_change(&self) {
        let _the_next_access_fails = crate::let_owner_change(&self.0);
    }

    /// A path that refers to this directory while it is open, even if it is renamed.
    pub fn proc_path(&self) -> PathBuf {
        path_of(&self.0)
    }

    fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone().map(Self)
    }

    fn open_child(&self, name: &OsStr) -> io::Result<Self> {
        match openat(&self.0, name, LOOK | OFlags::DIRECTORY, Mode::empty()) {
            Ok(directory) => Ok(Self(directory.into())),
            Err(Errno::NOTDIR | Errno::LOOP) => Err(not_a_directory(name)),
            Err(error) => Err(error.into()),
        }
    }

    fn parent<'a>(&self, path: &'a Path) -> io::Result<(Self, &'a OsStr)> {
        let name = path.file_name().ok_or_else(|| outside(path))?;
        Ok((self.open_dir(path.parent().unwrap_or(Path::new("")))?, name))
    }
}

/// Opens the regular file of a handle, without waiting for a lease on it.
pub fn open_regular(handle: &File, access: OFlags) -> io::Result<File> {
    handle::open_regular(handle, access | OFlags::NONBLOCK)
}

/// Returns the name that [`ConfinedDir::write_atomic`] gives a file until it is complete.
pub fn unfinished_name(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(UNFINISHED_SUFFIX);
    name.into()
}

/// The components of a relative path; an error if it contains `..` or is absolute.
fn names(path: &Path) -> io::Result<Vec<&OsStr>> {
    let components = path.components().filter(|component| *component != Component::CurDir);
    let name = |component| match component {
        Component::Normal(name) => Ok(name),
        _ => Err(outside(path)),
    };
    components.map(name).collect()
}

fn outside(path: &Path) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, format!("{} leads out of the sandbox", path.display()))
}

fn not_a_directory(name: &OsStr) -> io::Error {
    let text = format!("{} is a link or a file where a directory is needed", name.display());
    io::Error::new(ErrorKind::NotADirectory, text)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use rustix::fs::{CWD, mknodat};

    use super::*;

    /// A sandbox, and a directory outside of it that must not change.
    struct LinkFixture {
        sandbox: tempfile::TempDir,
        outside: tempfile::TempDir,
        directory: ConfinedDir,
    }

    impl LinkFixture {
        fn new() -> Self {
            let (sandbox, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            fs::write(outside.path().join("secret"), "secret").unwrap();
            let directory = ConfinedDir::open(sandbox.path()).unwrap();
            Self { sandbox, outside, directory }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.sandbox.path().join(name)
        }

        fn assert_outside_is_untouched(&self) {
            assert_eq!(fs::read_dir(self.outside.path()).unwrap().count(), 1);
            assert_eq!(fs::read_to_string(self.outside.path().join("secret")).unwrap(), "secret");
        }
    }

    #[test]
    fn no_link_is_followed() {
        let fixture = LinkFixture::new();
        symlink(fixture.outside.path().join("new"), fixture.path("dangling")).unwrap();
        symlink(fixture.outside.path().join("secret"), fixture.path("file")).unwrap();
        symlink(fixture.outside.path(), fixture.path("way")).unwrap();
        let directory = &fixture.directory;
        for name in ["dangling", "file"] {
            let name = Path::new(name);
            assert_eq!(directory.create(name, 0o600).unwrap_err().kind(), ErrorKind::AlreadyExists);
            assert!(directory.open_file(name, OFlags::RDWR).is_err());
            assert!(directory.check_no_link(name).is_err());
            assert!(directory.replace(name, 0o600).unwrap().metadata().unwrap().is_file());
        }
        let through = Path::new("way/x");
        for result in [
            directory.create(through, 0o600).map(drop),
            directory.replace(through, 0o600).map(drop),
            directory.write_atomic(through, 0o600, b"").map(drop),
            directory.open_file(Path::new("way/secret"), OFlags::RDONLY).map(drop),
            directory.create_directories(through).map(drop),
            directory.remove_file(Path::new("way/secret")),
            directory.symlink(Path::new("x"), through),
            directory.hard_link(Path::new("way/secret"), Path::new("mine")),
            directory.check_no_link(through),
        ] {
            let error = result.unwrap_err().to_string();
            assert!(error.contains("way is a link"), "{error}");
        }
        fixture.assert_outside_is_untouched();
    }

    #[test]
    fn a_file_that_is_written_atomically_replaces_a_link() {
        let (fixture, name) = (LinkFixture::new(), Path::new("file"));
        let secret = fixture.outside.path().join("secret");
        symlink(&secret, fixture.path("file")).unwrap();
        symlink(&secret, fixture.path("file.new")).unwrap();
        for contents in ["first", "second"] {
            let mut file = fixture.directory.write_atomic(name, 0o640, contents.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(fixture.path("file")).unwrap(), contents);
            assert_eq!(file.metadata().unwrap().mode() & 0o7777, 0o640);
            file.write_all(b" and more").unwrap();
            assert_eq!(fs::read_to_string(fixture.path("file")).unwrap(), format!("{contents} and more"));
        }
        assert!(!fixture.path("file.new").exists());
        fixture.assert_outside_is_untouched();
    }

    #[test]
    fn paths_that_leave_the_directory_are_refused() {
        let fixture = LinkFixture::new();
        for path in ["../x", "/tmp/x", "a/../../x", "..", "/"] {
            assert!(fixture.directory.create(Path::new(path), 0o600).is_err(), "{path}");
            assert!(fixture.directory.create_directories(Path::new(path)).is_err(), "{path}");
        }
        let inside = fixture.directory.create_directories(Path::new("./a/b")).unwrap();
        inside.create(Path::new("./c"), 0o640).unwrap();
        assert_eq!(fs::metadata(fixture.path("a/b/c")).unwrap().mode() & 0o7777, 0o640);
        fixture.directory.check_no_link(Path::new("a/b/c")).unwrap();
        fixture.directory.check_no_link(Path::new("a/none/x")).unwrap();
    }

    #[test]
    fn only_regular_files_are_opened() {
        let fixture = LinkFixture::new();
        mknodat(CWD, fixture.path("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        fs::create_dir(fixture.path("directory")).unwrap();
        for name in ["pipe", "directory"] {
            let error = fixture.directory.open_file(Path::new(name), OFlags::RDONLY).unwrap_err().to_string();
            assert!(error.contains("not a regular file") || error.contains("more than one name"), "{error}");
        }
        fs::hard_link(fixture.outside.path().join("secret"), fixture.path("hard")).unwrap();
        let error = fixture.directory.open_file(Path::new("hard"), OFlags::RDWR).unwrap_err().to_string();
        assert!(error.contains("more than one name"), "{error}");
    }

    #[test]
    fn disk_usage_counts_files_once_and_follows_no_link() {
        let fixture = LinkFixture::new();
        fs::write(fixture.outside.path().join("large"), vec![1; 1 << 20]).unwrap();
        symlink(fixture.outside.path(), fixture.path("way")).unwrap();
        fixture.directory.create_directories(Path::new("a/b/c")).unwrap();
        let used = || fixture.directory.disk_usage(u64::MAX).unwrap().bytes;
        let before = used();
        assert!(before < 100_000, "{before}");
        fs::write(fixture.path("a/b/c/file"), vec![1; 300_000]).unwrap();
        fs::hard_link(fixture.path("a/b/c/file"), fixture.path("again")).unwrap();
        let after = used();
        assert!((before + 300_000..before + 350_000).contains(&after), "{before}, then {after}");
        let sparse = fs::File::create(fixture.path("sparse")).unwrap();
        sparse.set_len(1 << 40).unwrap();
        assert!(used() < after + 10_000, "a hole takes no space");
        for name in ["b", "c", "d"] {
            fs::write(fixture.path(name), vec![1; 300_000]).unwrap();
        }
        let partial = fixture.directory.disk_usage(1000).unwrap().bytes;
        assert!(1000 < partial && partial < 1_000_000, "{partial}: it stops early");
    }

    #[test]
    fn deep_directories_are_measured_or_reported_as_too_deep() {
        let fixture = LinkFixture::new();
        let used = || fixture.directory.disk_usage(u64::MAX).unwrap();
        let mut deepest = fixture.directory.create_directories(Path::new("d")).unwrap();
        for _ in 1..MEASURED_LEVELS_MAX {
            deepest = deepest.create_directories(Path::new("d")).unwrap();
        }
        let before = used();
        deepest.create(Path::new("file"), 0o600).unwrap().write_all(&[1; 300_000]).unwrap();
        assert!(used().bytes >= before.bytes + 300_000 && !used().is_too_deep);
        deepest.create_directories(Path::new("d")).unwrap();
        assert!(used().is_too_deep);
    }

    #[test]
    fn a_measurement_ends_however_many_empty_files_there_are() {
        let fixture = LinkFixture::new();
        for number in 0..100 {
            fs::write(fixture.path(&number.to_string()), "").unwrap();
        }
        let usage = |enough| fixture.directory.disk_usage(enough).unwrap().bytes;
        assert_eq!((usage(u64::MAX), usage(1000)), (100 * FILE_BYTES_MIN, 4 * FILE_BYTES_MIN));
    }

    #[test]
    fn a_tree_is_removed_in_several_turns() {
        let fixture = LinkFixture::new();
        for path in ["tree/a/b/c", "tree/a/d", "tree/e"] {
            fixture.directory.create_directories(Path::new(path)).unwrap();
        }
        fs::write(fixture.path("tree/a/b/file"), "x").unwrap();
        symlink(fixture.outside.path(), fixture.path("tree/a/b/way")).unwrap();
        let remove =
            |_: &usize| fixture.directory.remove_tree_within(OsStr::new("tree"), Duration::ZERO).unwrap();
        let turns = (1..100).find(remove).expect("each turn removes something");
        assert!(turns > 4, "{turns}");
        assert!(!fixture.path("tree").exists());
        fixture.assert_outside_is_untouched();
    }

    /// The tree is deeper than recursion on a thread's stack could handle. It is in memory, because a disk
    /// takes a minute.
    #[test]
    fn a_tree_of_any_depth_is_removed() {
        let (memory, fixture) = (tempfile::tempdir_in("/dev/shm").unwrap(), LinkFixture::new());
        let directory = ConfinedDir::open(memory.path()).unwrap();
        let mut deepest = directory.create_directories(Path::new("tree")).unwrap();
        for number in 0..20_000 {
            if number % 1000 == 0 {
                deepest.create(Path::new("file"), 0o600).unwrap();
                deepest.symlink(fixture.outside.path(), Path::new("link")).unwrap();
            }
            deepest = deepest.create_directories(Path::new("d")).unwrap();
        }
        directory.remove_tree(OsStr::new("tree")).unwrap();
        directory.remove_tree(OsStr::new("tree")).unwrap();
        assert_eq!(fs::read_dir(memory.path()).unwrap().count(), 0);
        fixture.assert_outside_is_untouched();
    }
}
