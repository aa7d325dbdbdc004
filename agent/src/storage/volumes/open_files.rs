//! Finds the files that tasks have open or mapped. Writes to those may go unreported by inotify.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags};

use super::freezer::TaskGroups;

/// Returns the inodes of the regular files of these tasks, on whichever file system; `None` if the kernel does not show them all.
/// The list is exact while the tasks are frozen.
pub(super) fn open_files(tasks: &TaskGroups) -> Option<Vec<u64>> {
    let mut inodes = Vec::new();
    for cgroup in tasks.values() {
        // An agent in a container may see no process of the machine.
        for pid in Some(cgroup.pids()).filter(|pids| !pids.is_empty())? {
            match add_files_of(pid, &mut inodes) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                added => added.ok()?,
            }
        }
    }
    Some(inodes)
}

/// Whether any process has this file open for writing. The kernel then refuses a lease on it. One that it grants ends with `file`.
#[allow(unsafe_code, reason = "no library takes leases")]
pub(super) fn is_open_for_writing(file: &fs::File) -> bool {
    /// The C library has no constant for this on every target.
    const F_SETSIG: libc::c_int = 10;
    // SAFETY: both calls take a number and an open descriptor. A writer that comes meanwhile sends this signal, which is ignored.
    let leased = unsafe {
        libc::fcntl(file.as_raw_fd(), F_SETSIG, libc::SIGURG);
        libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_RDLCK)
    };
    leased < 0 && io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock
}

fn add_files_of(pid: i32, inodes: &mut Vec<u64>) -> io::Result<()> {
    let maps = fs::read(format!("/proc/{pid}/maps"))?;
    // Its first thread has ended, and the files of the others are not shown here.
    if maps.is_empty() {
        return Err(io::ErrorKind::Unsupported.into());
    }
    inodes.extend(String::from_utf8_lossy(&maps).lines().filter_map(shared_inode));
    for descriptor in fs::read_dir(format!("/proc/{pid}/fd"))? {
        // It must not ask a FUSE server, which may be frozen too.
        match rustix::fs::statx(
            CWD,
            descriptor?.path(),
            AtFlags::STATX_DONT_SYNC,
            StatxFlags::INO | StatxFlags::TYPE,
        ) {
            Ok(found) if FileType::from_raw_mode(found.stx_mode.into()).is_file() => {
                inodes.push(found.stx_ino)
            }
            Ok(_) | Err(rustix::io::Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns the inode in a line of `maps`, if the mapping is shared.
fn shared_inode(line: &str) -> Option<u64> {
    let mut fields = line.split_ascii_whitespace();
    fields.nth(1).filter(|rights| rights.ends_with('s'))?;
    fields.nth(2)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn open_and_mapped_files_are_found_and_closed_ones_are_not() {
        let files = [(); 3].map(|()| tempfile::NamedTempFile::new().unwrap());
        let inodes = files.each_ref().map(|file| file.as_file().metadata().unwrap().ino());
        let [_open, mapped, closed] = files;
        // SAFETY: it is a new mapping, which is never read.
        unsafe {
            libc::mmap(std::ptr::null_mut(), 1, libc::PROT_WRITE, libc::MAP_SHARED, mapped.as_raw_fd(), 0)
        };
        let _paths = [mapped, closed].map(tempfile::NamedTempFile::into_temp_path);
        let mut found = Vec::new();
        add_files_of(std::process::id() as i32, &mut found).unwrap();
        assert_eq!(inodes.map(|inode| found.contains(&inode)), [true, true, false]);
    }
}
