//! Removes directories of any depth. Deeper ones are moved up first, so neither the stack nor the number of open files grows.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::{Duration, Instant};

use cap_fs_ext::DirExt;
use cap_std::fs::Dir;

use crate::handle::path_of;
use crate::walk::names;

/// Removes a file or a directory with its content, for about `time`. Returns whether it is gone; if not, the next call goes on.
pub fn remove_tree(parent: &File, name: &OsStr, time: Duration) -> io::Result<bool> {
    let parent = Dir::from_std_file(parent.try_clone()?);
    match discard(&parent, name) {
        Ok(false) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        result => return result,
    }
    let begin = Instant::now();
    let top = open_to_empty(&parent, name)?;
    let mut has_more = true;
    while std::mem::take(&mut has_more) {
        for name in names(&top)? {
            let name = name?;
            if !discard(&top, &name)? {
                has_more = true;
                if lift(&open_to_empty(&top, &name)?, &top, || begin.elapsed() >= time)? {
                    top.remove_dir(&name)?;
                }
            }
            if begin.elapsed() >= time {
                return Ok(false);
            }
        }
    }
    parent.remove_dir(name).map(|()| true)
}

/// Empties a directory, moving the non-empty ones in it to `top`. Returns false if the time `is_over` first.
fn lift(directory: &Dir, top: &Dir, is_over: impl Fn() -> bool) -> io::Result<bool> {
    for name in names(directory)? {
        let name = name?;
        if !discard(directory, &name)? {
            // Moving a directory needs the right to change it.
            open_to_empty(directory, &name)?;
            directory.rename(&name, top, fastrand::u128(..).to_string())?;
        }
        if is_over() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Removes a file or an empty directory; returns false for a directory that is not empty.
fn discard(parent: &Dir, name: &OsStr) -> io::Result<bool> {
    match parent.remove_dir(name) {
        Err(error) if error.kind() == ErrorKind::NotADirectory => parent.remove_file(name).map(|()| true),
        Err(error) if matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists) => {
            Ok(false)
        }
        removed => removed.map(|()| true),
    }
}

fn open_to_empty(parent: &Dir, name: &OsStr) -> io::Result<Dir> {
    let directory = parent.open_dir_nofollow(name)?.into_std_file();
    let _the_next_access_fails = let_owner_change(&directory);
    Ok(Dir::from_std_file(directory))
}

/// Gives its owner the rights to read and change a file or a directory, which only root does not need.
pub fn let_owner_change(handle: &File) -> io::Result<()> {
    let found = handle.metadata()?;
    let mode = found.mode() | if found.is_dir() { 0o700 } else { 0o600 };
    if mode == found.mode() {
        Ok(())
    } else {
        fs::set_permissions(path_of(handle), Permissions::from_mode(mode))
    }
}
