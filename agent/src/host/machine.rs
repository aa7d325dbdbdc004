//! Measures the capacity of the machine (cores, memory and disk), and the memory and the disk space that are left, and finds out
//! whether it can start processes. Its GPUs are found in [`devices`](crate::host::devices).

use std::io;
use std::path::{Path, PathBuf};

use spec::primitives::resources::Resources;
use system::disk_space::DiskSpace;
use system::memory::MachineMemory;

use crate::host::conditions::CheckedDisk;
use crate::options::CapacityOptions;

const MIB: u64 = 1024 * 1024;

/// The resources that placement may use, without GPUs: `given` values, and the machine's own capacity for the others.
pub fn capacity(given: &CapacityOptions, data_dir: &Path) -> io::Result<Resources> {
    let cpus_milli = match given.cpus {
        Some(cpus) => Resources::from_document(cpus, 0.0, 0.0, 0).cpus_milli,
        None => cores() * 1000,
    };
    let mem_mib = match given.mem_mib {
        Some(mem_mib) => mem_mib,
        None => {
            let memory = MachineMemory::read();
            memory.ok_or_else(|| io::Error::other("/proc/meminfo cannot be read"))?.total_bytes / MIB
        }
    };
    let disk_mib = match given.disk_mib {
        Some(disk_mib) => disk_mib,
        None => DiskSpace::of(data_dir)?.total_bytes / MIB,
    };
    Ok(Resources { cpus_milli, mem_mib, disk_mib, gpus: 0 })
}

/// Number of cores that this process may use.
pub fn cores() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

/// Whether the kernel starts no more processes. It needs the same for a thread, which costs less.
pub(crate) fn lacks_processes() -> bool {
    std::thread::Builder::new().spawn(|| {}).is_err()
}

/// Whether a system call has failed because this machine or process lacks memory, processes, open files or buffers. That is no
/// fault of the task for which it was made.
pub(crate) fn is_exhausted(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::OutOfMemory)
        || matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS))
}

/// The space of the disks that hold these directories, as far as it can be read.
pub fn disks(dirs: &[PathBuf]) -> Vec<CheckedDisk> {
    let check = |dir: &PathBuf| Some(CheckedDisk { dir: dir.clone(), space: DiskSpace::of(dir).ok()? });
    dirs.iter().filter_map(check).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::ffi::CStr;
    use std::fs;
    use std::io::Write;
    use std::thread;
    use std::time::Duration;

    use rustix::io::Errno;
    use rustix::mount::{
        MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_change, mount_remount,
        unmount,
    };
    use rustix::thread::{UnshareFlags, unshare_unsafe};

    use super::*;

    /// A small file system in memory that only the thread of a test sees, and threads that it starts.
    pub(crate) struct SmallDisk(tempfile::TempDir);

    impl SmallDisk {
        /// Mounts it with these options of tmpfs.
        pub(crate) fn mount(options: &CStr) -> Self {
            // SAFETY: only the mount namespace is unshared, not the file descriptors.
            unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.expect("run the tests as root");
            mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
            let dir = tempfile::tempdir().unwrap();
            mount("gantry-test", dir.path(), "tmpfs", MountFlags::empty(), options).unwrap();
            Self(dir)
        }

        pub(crate) fn path(&self) -> &Path {
            self.0.path()
        }

        /// Fills it to the last byte, like a program that writes without end.
        pub(crate) fn fill(&self) {
            let filler = fs::OpenOptions::new().append(true).create(true).open(self.path().join("filler"));
            // If there is no space for the file itself, the disk is full.
            if let Ok(mut filler) = filler {
                while filler.write_all(&[1; 4096]).is_ok() {}
            }
        }

        /// Makes it read-only, as the kernel does after an I/O error. Open files stay as they are.
        pub(crate) fn make_read_only(&self) {
            mount_bind(self.path(), self.path()).unwrap();
            let flags = MountFlags::BIND | MountFlags::RDONLY;
            while let Err(error) = mount_remount(self.path(), flags, "") {
                assert_eq!(error, Errno::BUSY);
                // The agent's regular check has a file open for writing, for a moment.
                thread::sleep(Duration::from_millis(1));
            }
        }

        /// Ends what [`Self::make_read_only`] has begun.
        pub(crate) fn make_writable(&self) {
            unmount(self.path(), UnmountFlags::DETACH).unwrap();
        }

        /// Removes what [`Self::fill`] has written.
        pub(crate) fn empty(&self) {
            fs::remove_file(self.path().join("filler")).unwrap();
        }
    }

    impl Drop for SmallDisk {
        fn drop(&mut self) {
            let _the_thread_ends_anyway = unmount(self.path(), UnmountFlags::DETACH);
        }
    }

    #[test]
    fn the_capacity_of_this_machine_is_measured() {
        let measured = capacity(&CapacityOptions::default(), Path::new("/")).unwrap();
        assert!(measured.cpus_milli >= 1000 && measured.mem_mib > 0 && measured.disk_mib > 0);
    }

    #[test]
    fn capacity_options_replace_measured_values() {
        let given = CapacityOptions { cpus: Some(1.5), mem_mib: Some(7), disk_mib: Some(8), gpus: None };
        let measured = capacity(&given, Path::new("/")).unwrap();
        assert_eq!(measured, Resources { cpus_milli: 1500, mem_mib: 7, disk_mib: 8, gpus: 0 });
    }
}
