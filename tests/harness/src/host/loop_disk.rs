//! [`LoopDisk`] is a real file system in a sparse file.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cargo::{output_of, run_command};
use crate::packages;

/// A mounted file system, which is unmounted when dropped. Only root can mount it.
pub struct LoopDisk {
    /// The directory where it is mounted.
    pub dir: PathBuf,
}

impl LoopDisk {
    /// Formats the new file `image` with `ext4`, `xfs` or `btrfs`, and mounts it on `dir`, which is created if it is missing.
    pub fn mount(image: &Path, dir: PathBuf, file_system: &str, mebibytes: u64) -> anyhow::Result<Self> {
        let (program, package) = match file_system {
            "xfs" => ("mkfs.xfs", "xfsprogs"),
            "btrfs" => ("mkfs.btrfs", "btrfs-progs"),
            _ => ("mkfs.ext4", "e2fsprogs"),
        };
        packages::ensure_programs(&[(program, package)])?;
        fs::File::create(image)?.set_len(mebibytes << 20)?;
        run_command(Command::new(program).arg("-q").arg(image))?;
        fs::DirBuilder::new().recursive(true).mode(0o711).create(&dir)?;
        // Without direct I/O, each flush would also write what the outer file system has cached.
        let device =
            output_of(Command::new("losetup").args(["--find", "--show", "--direct-io=on"]).arg(image))?;
        let mounted = run_command(Command::new("mount").arg(device.trim()).arg(&dir)).map(|()| Self { dir });
        // The kernel detaches it once it is unmounted.
        run_command(Command::new("losetup").args(["--detach", device.trim()]))?;
        mounted
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.dir).status();
    }
}
