//! Opens files without following links. A task may replace any part of a path at any time, so each step starts at an open
//! directory.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

/// Returns a handle of whatever `path` leads to.
pub(crate) fn look_at(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Returns a handle of an entry of a directory. The entry is not opened yet, so a pipe cannot block and a device is not triggered.
pub(crate) fn look_in(directory: &File, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(directory, name, flags, Mode::empty())?.into())
}

/// Returns a handle of a relative path below a directory.
pub(crate) fn look_below(directory: &File, path: &Path) -> io::Result<File> {
    path.iter().try_fold(directory.try_clone()?, |directory, name| look_in(&directory, name))
}

/// Returns a path that leads to exactly the file of a handle.
pub(crate) fn path_of(handle: &File) -> PathBuf {
    format!("/proc/self/fd/{}", handle.as_raw_fd()).into()
}

/// Whether an error says that a path no longer leads to what it did.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Returns a function that adds the path of an entry to an error.
pub(crate) fn naming(root: &Path, path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        let whole: PathBuf = root.iter().chain(path).collect();
        io::Error::new(error.kind(), format!("{}: {error}", whole.display()))
    }
}
