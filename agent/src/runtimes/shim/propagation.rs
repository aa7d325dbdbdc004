//! `propagateMounts` for commands: host volumes that stay peers of the machine's mounts, in a namespace that otherwise only receives.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use crate::runtimes::process::task_dir::{BindMount, ProcessSpec};

/// Whether the machine sees what the task mounts in this volume.
pub(crate) fn is_propagated(spec: &ProcessSpec, mount: &BindMount) -> bool {
    spec.propagates_mounts
        && !mount.read_only
        && !mount.is_untrusted
        && !mount.source.starts_with(&spec.sandbox)
}

/// Returns a detached peer of a directory. The caller must still be in the machine's mount namespace.
pub(super) fn peer_of(source: &Path) -> io::Result<OwnedFd> {
    let id = format!("{} ", statx(CWD, source, AtFlags::empty(), StatxFlags::MNT_ID)?.stx_mnt_id);
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    if mounts.lines().any(|line| line.starts_with(&id) && !line.contains(" shared:")) {
        return Err(io::Error::other(
            "propagateMounts needs a shared mount: run `mount --make-rshared /` on this machine",
        ));
    }
    Ok(open_tree(
        CWD,
        source,
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE,
    )?)
}

/// Mounts a peer in the namespace of the caller.
pub(super) fn attach(peer: &OwnedFd, target: &Path) -> io::Result<()> {
    Ok(move_mount(
        peer,
        "",
        CWD,
        target,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS,
    )?)
}
