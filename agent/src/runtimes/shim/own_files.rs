//! Keeps the files that a task has in the place of the machine's: `/etc/resolv.conf` and its account.
//!
//! Each is a mount on the machine's file. The kernel removes that mount when a program of the machine replaces the file, as
//! `useradd` and DHCP clients do. A thread of the shim then mounts it again.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags, openat};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use super::confine::bind;
use crate::runtimes::process::open_mounts;
use crate::runtimes::process::task_dir::{self, ACCOUNT_FILES, BindMount, ProcessSpec, STARTED_FILE};

/// Returns the mounts of the task's account; none if it has no account of its own. `directory` is the task's.
pub(super) fn account_mounts(directory: &Path, spec: &ProcessSpec) -> impl Iterator<Item = BindMount> {
    ACCOUNT_FILES.into_iter().filter(|_| spec.has_own_account).map(|name| BindMount {
        source: directory.join(name),
        target: Path::new("/etc").join(name),
        read_only: true,
        is_untrusted: false,
    })
}

/// Starts the thread, if the task in `directory` has such files. Must come after the fork of the task, which requires a process with
/// one thread.
pub(super) fn keep(directory: &Path, spec: &ProcessSpec) -> io::Result<()> {
    let own = spec.mounts.iter().filter(|mount| mount.source.starts_with(directory)).cloned();
    let files: Vec<BindMount> = own.chain(account_mounts(directory, spec)).collect();
    if files.is_empty() {
        return Ok(());
    }
    let Some(started) = task_dir::read_json(directory, STARTED_FILE)? else { return Ok(()) };
    let Some(namespace) = open_mounts(&started)? else { return Ok(()) };
    let sandbox = spec.sandbox.clone();
    std::thread::Builder::new().spawn(move || watch(&namespace, &sandbox, &files)).map(drop)
}

fn watch(namespace: &File, sandbox: &Path, files: &[BindMount]) -> io::Result<()> {
    // The task's `/proc` does not show this thread.
    let thread = File::open("/proc/thread-self")?;
    // SAFETY: only the root and the working directory are unshared, not the file descriptors.
    unsafe { unshare_unsafe(UnshareFlags::FS) }?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
    let mounts = openat(thread, "mountinfo", OFlags::CLOEXEC, Mode::empty())?;
    let id = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    loop {
        for file in files.iter().filter(|file| id(&file.source) != id(&file.target)) {
            let _machine_has_no_such_file = bind(sandbox, file);
        }
        // This waits until the mounts of the namespace change (`proc_pid_mounts(5)`).
        let mut changes = libc::pollfd { fd: mounts.as_raw_fd(), events: libc::POLLPRI, revents: 0 };
        // SAFETY: the list has this length.
        if unsafe { libc::poll(&raw mut changes, 1, -1) } < 0 {
            return Err(io::Error::last_os_error());
        }
    }
}
