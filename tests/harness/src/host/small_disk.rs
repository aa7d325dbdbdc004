//! [`SmallDisk`] is a disk that a test can fill.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;

use crate::wait_until;

/// A small file system in memory, which is unmounted when dropped. Only root can mount it.
pub struct SmallDisk {
    /// The directory where it is mounted.
    pub dir: PathBuf,
}

impl SmallDisk {
    /// Mounts a file system of this size, such as `2m`, on the directory `dir`, which is created if it is missing.
    pub fn mount(dir: &Path, size: &str) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let options = format!("size={size},mode=755");
        let status =
            Command::new("mount").args(["-t", "tmpfs", "-o", &options, "gantry-test"]).arg(dir).status()?;
        ensure!(status.success(), "cannot mount a file system: run the test as root");
        Ok(Self { dir: dir.to_owned() })
    }

    /// Mounts the disk again with an option: `ro` or `rw`. Waits for programs that still write to the disk, since the system
    /// refuses `ro` until they have ended.
    pub fn remount(&self, option: &str) -> anyhow::Result<()> {
        let options = format!("remount,{option}");
        wait_until(&format!("the file system to be mounted with `{option}`"), || {
            let status = Command::new("mount").args(["-o", &options]).arg(&self.dir).status()?;
            ensure!(status.success(), "mount: {status}");
            Ok(())
        })
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.dir).status();
    }
}
