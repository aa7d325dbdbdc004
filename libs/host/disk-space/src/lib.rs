//! Measures how much space a disk has left, and judges whether that is too little.

use std::fmt;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

const MIB: u64 = 1024 * 1024;

/// The share of a disk that has to stay free, unless an option says otherwise.
pub const DISK_HEADROOM: f64 = 0.1;
/// A disk, however large, is not critically short of space while this many bytes are free, nor of files while this many can still
/// be created.
const AMPLE_BYTES: u64 = 1 << 30;
const AMPLE_FILES: u64 = 100_000;

/// The space of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// Its size.
    pub total_bytes: u64,
    /// What all users can still write. Some file systems keep a part for root.
    pub free_bytes: u64,
    /// Number of files that it can hold; 0 without such a limit.
    pub total_files: u64,
    /// Number of files that all users can still create.
    pub free_files: u64,
}

/// How short a disk is of space; Kubernetes has a condition of this name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskPressure {
    /// There is enough space.
    None,
    /// Less than the headroom is free.
    Low,
    /// Less than half of the headroom is free, and less than 1 GiB or 100,000 files. It lasts until twice as much is
    /// free.
    Critical,
}

impl DiskSpace {
    /// Measures the file system that contains `path`.
    pub fn of(path: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(path)?;
        Ok(Self {
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            total_files: disk.f_files,
            free_files: disk.f_favail,
        })
    }

    /// How short the disk is of space, if the share `headroom` of it (0 to 1) has to stay free. `was_critical`:
    /// the last measurement was [`DiskPressure::Critical`].
    pub fn pressure(&self, headroom: f64, was_critical: bool) -> DiskPressure {
        let has_less = |share: f64| {
            let is_less = |free: u64, total: u64| (free as f64) < total as f64 * share;
            (is_less(self.free_bytes, self.total_bytes), is_less(self.free_files, self.total_files))
        };
        let (critical_share, factor) = if was_critical { (headroom, 2) } else { (headroom / 2.0, 1) };
        let (is_short, (bytes, files)) = (has_less(headroom), has_less(critical_share));
        let is_critical = bytes && self.free_bytes < factor * AMPLE_BYTES
            || files && self.free_files < factor * AMPLE_FILES;
        match is_short {
            (false, false) => DiskPressure::None,
            _ if is_critical => DiskPressure::Critical,
            _ => DiskPressure::Low,
        }
    }
}

/// The available space: `49 of 1000 MiB`, and the number of files if few more can be created.
impl fmt::Display for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { total_bytes, free_bytes, total_files, free_files } = *self;
        write!(f, "{} of {} MiB", free_bytes / MIB, total_bytes / MIB)?;
        if free_files < total_files / 10 {
            write!(f, " and {free_files} of {total_files} files")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_with_less_than_the_headroom_free_is_under_pressure() {
        let of = |free_bytes, total_bytes, free_files| {
            DiskSpace { total_bytes, free_bytes, total_files: 1000, free_files }.pressure(0.1, false)
        };
        assert_eq!(of(10 * MIB, 100 * MIB, 100), DiskPressure::None);
        assert_eq!(of(10 * MIB - 1, 100 * MIB, 100), DiskPressure::Low);
        assert_eq!(of(5 * MIB - 1, 100 * MIB, 100), DiskPressure::Critical);
        assert_eq!(of(2048 * MIB, 1 << 40, 100), DiskPressure::Low, "a large disk still has room for logs");
        assert_eq!(of(1023 * MIB, 1 << 40, 100), DiskPressure::Critical);
        assert_eq!((of(MIB, MIB, 99), of(MIB, MIB, 49)), (DiskPressure::Low, DiskPressure::Critical));
        let many_files =
            DiskSpace { total_bytes: 1, free_bytes: 1, total_files: 1 << 26, free_files: 1 << 20 };
        assert_eq!(many_files.pressure(0.1, false), DiskPressure::Low, "a million more files");
        let none = DiskSpace::default();
        assert_eq!(none.pressure(1.0, false), DiskPressure::None, "a file system without a size");
        assert_eq!(DiskSpace { total_bytes: 9, ..none }.pressure(0.0, true), DiskPressure::None);
    }

    #[test]
    fn critical_disk_pressure_lasts_until_twice_as_much_is_free() {
        let of = |free_bytes, total_bytes| {
            DiskSpace { total_bytes, free_bytes, ..DiskSpace::default() }.pressure(0.1, true)
        };
        assert_eq!(of(10 * MIB - 1, 100 * MIB), DiskPressure::Critical);
        assert_eq!(of(10 * MIB, 100 * MIB), DiskPressure::None);
        assert_eq!(of(2047 * MIB, 1 << 40), DiskPressure::Critical);
        assert_eq!(of(2048 * MIB, 1 << 40), DiskPressure::Low);
    }
}
