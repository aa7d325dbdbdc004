//! Opens files without following links. A task may replace any part of a path at any time, so each step starts at an open
//! directory.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::Errno;

/// The flags for a handle, and the one that makes it refer to a link itself. macOS lacks `O_PATH`, and opens the file for reading.
pub(crate) const LOOK: [OFlags; 2] = cfg_select! {
    target_os = "linux" => [OFlags::PATH, OFlags::NOFOLLOW],
    _ => [OFlags::NONBLOCK, OFlags::SYMLINK],
};

/// Returns a handle of whatever `path` leads to.
pub fn look_at(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, LOOK[0] | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Returns a handle of an entry of a directory. The entry is not opened yet, so a pipe cannot block and a device is not triggered.
pub fn look_in(directory: &File, name: &OsStr) -> io::Result<File> {
    match rustix::fs::openat(directory, name, LOOK[0] | LOOK[1] | OFlags::CLOEXEC, Mode::empty()) {
        // A socket has no handle on macOS, and is never copied.
        Err(Errno::OPNOTSUPP) if cfg!(not(target_os = "linux")) => Err(ErrorKind::NotFound.into()),
        opened => Ok(opened?.into()),
    }
}

/// Returns a handle of a relative path below a directory.
pub fn look_below(directory: &File, path: &Path) -> io::Result<File> {
    path.iter().try_fold(directory.try_clone()?, |directory, name| look_in(&directory, name))
}

/// Returns a path that leads to the file of a handle: on Linux even after a rename. On macOS it is empty if there is none.
pub fn path_of(handle: &File) -> PathBuf {
    cfg_select! {
        target_os = "linux" => format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(handle)).into(),
        _ => OsStr::from_bytes(rustix::fs::getpath(handle).unwrap_or_default().as_bytes()).into(),
    }
}

/// Opens the file of a handle. Anything but a regular file is refused: a pipe would block, and opening a device can have an effect.
pub fn open_regular(handle: &File, flags: OFlags) -> io::Result<File> {
    let found = handle.metadata()?;
    if !found.is_file() {
        let kind = if found.is_dir() { "a directory, " } else { "" };
        return Err(io::Error::other(format!("{kind}not a regular file")));
    }
    if cfg!(not(target_os = "linux")) && !flags.intersects(OFlags::RWMODE) {
        return handle.try_clone();
    }
    Ok(rustix::fs::open(path_of(handle), flags | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Returns the target of the link that a handle refers to.
pub fn link_target(link: &File) -> io::Result<PathBuf> {
    let path = if cfg!(target_os = "linux") { PathBuf::new() } else { path_of(link) };
    Ok(OsStr::from_bytes(rustix::fs::readlinkat(link, path, Vec::new())?.as_bytes()).into())
}

/// Gives the file of a handle a further name.
pub fn link_to(original: &File, directory: &File, name: &OsStr) -> io::Result<()> {
    // On Linux the path of a handle is a link to exactly its file, which is not followed further.
    let flags = if cfg!(target_os = "linux") { AtFlags::SYMLINK_FOLLOW } else { AtFlags::empty() };
    Ok(rustix::fs::linkat(rustix::fs::CWD, path_of(original), directory, name, flags)?)
}

/// Flushes the file system of a handle, which is far faster than a call for each small file.
pub fn sync_file_system(handle: &File) -> io::Result<()> {
    let file = File::open(path_of(handle))?;
    cfg_select! {
        target_os = "linux" => Ok(rustix::fs::syncfs(file)?),
        _ => {
            rustix::fs::sync();
            file.sync_all()
        }
    }
}

/// Lets `copy` share all extents of `original`. Fails if the system cannot.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn reflink(copy: &File, original: &File) -> io::Result<()> {
    cfg_select! {
        target_os = "linux" => Ok(rustix::fs::ioctl_ficlone(copy, original)?),
        _ => Err(ErrorKind::Unsupported.into()),
    }
}

/// Turns a range of a file into a hole. Returns false if the system cannot.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn punch_hole(file: &File, offset: u64, bytes: u64) -> bool {
    cfg_select! {
        target_os = "linux" => {
            let flags = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
            rustix::fs::fallocate(file, flags, offset, bytes).is_ok()
        }
        _ => false,
    }
}

/// Frees the memory in which the system has cached a file up to this offset.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn drop_cached(file: &File, end: u64) {
    #[cfg(target_os = "linux")]
    if let Ok(end) = end.try_into() {
        let _only_advice = rustix::fs::fadvise(file, 0, Some(end), rustix::fs::Advice::DontNeed);
    }
}

/// Whether a file belongs to Linux's `/proc`.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn is_in_proc(handle: &File) -> io::Result<bool> {
    cfg_select! {
        target_os = "linux" => Ok(rustix::fs::fstatfs(handle)?.f_type == rustix::fs::PROC_SUPER_MAGIC),
        _ => Ok(false),
    }
}

/// Whether an error says that a path no longer leads to what it did.
pub fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Returns a function that adds the path of an entry to an error.
pub fn naming(root: &Path, path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        let whole: PathBuf = root.iter().chain(path).collect();
        io::Error::new(error.kind(), format!("{}: {error}", whole.display()))
    }
}
