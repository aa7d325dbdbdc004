//! Files in reserve, with which the agent writes its own state when the disk is full.
//!
//! To free some space and then to write would not be enough: other programs write as well, and may take the
//! space first. So the new contents are written over a file of the reserve, which needs no more space, and this file takes the
//! name of the old one. The old file joins the reserve, so that the reserve does not shrink, however long the disk stays full.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use system::files;
use uuid::Uuid;

/// Number of files in a complete reserve: one for the identity, the others for checkpoints of tasks.
const FILES: usize = 32;
/// Size of each. A checkpoint contains the definition of an app.
const FILE_BYTES: usize = 16 * 1024;

/// Creates a file of blanks, over which [`write_over`] can write JSON of up to this size.
pub(crate) fn create_spare(path: &Path, bytes: usize) -> io::Result<()> {
    files::write_atomic(path, &vec![b' '; bytes], false)
}

/// Writes JSON over the file `spare` and gives it the name `path`, without using further space on the disk.
/// Returns whether there was a file of that name, which is now called `spare`.
pub(crate) fn write_over(spare: &Path, path: &Path, json: &[u8], durable: bool) -> io::Result<bool> {
    let mut file = files::private_options().write(true).open(spare)?;
    let rest = usize::try_from(file.metadata()?.len()).unwrap_or(0).saturating_sub(json.len());
    file.write_all(json)?;
    file.write_all(&vec![b' '; rest])?;
    if durable {
        file.sync_all()?;
    }
    let was_there = renameat_with(CWD, spare, CWD, path, RenameFlags::EXCHANGE).is_ok();
    if !was_there {
        fs::rename(spare, path)?;
    }
    if durable {
        File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()?;
    }
    Ok(was_there)
}

/// The reserve of one agent. All files that are written with it have to be JSON, because what remains of a
/// file of the reserve is filled with blanks.
#[derive(Debug)]
pub(crate) struct ReserveFiles {
    dir: PathBuf,
    /// Size and path of each file.
    files: Mutex<BTreeSet<(usize, PathBuf)>>,
}

impl ReserveFiles {
    /// Opens the reserve in a data directory. It writes nothing, since the disk may be full.
    pub(crate) fn open(root: &Path) -> Self {
        let dir = root.join("reserve");
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        let files = entries.filter_map(|entry| Some((size(&entry.path())?, entry.path())));
        Self { files: Mutex::new(files.collect()), dir }
    }

    fn files(&self) -> MutexGuard<'_, BTreeSet<(usize, PathBuf)>> {
        self.files.lock()
    }

    fn new_path(&self) -> PathBuf {
        self.dir.join(Uuid::new_v4().to_string())
    }

    /// Completes the reserve as far as the disk has space.
    pub(crate) fn refill(&self) -> io::Result<()> {
        let mut files = self.files();
        // Small files are what a write has replaced.
        files.retain(|(bytes, path)| *bytes >= FILE_BYTES || fs::remove_file(path).is_err());
        if files.len() < FILES {
            files::make_dir(&self.dir, files::PRIVATE)?;
        }
        while files.len() < FILES {
            let path = self.new_path();
            create_spare(&path, FILE_BYTES)?;
            files.insert((FILE_BYTES, path));
        }
        Ok(())
    }

    /// Replaces a file as [`files::write_atomic`] does, also when the disk is full.
    pub(crate) fn write(&self, path: &Path, json: &[u8], durable: bool) -> io::Result<()> {
        match files::write_atomic(path, json, durable) {
            Err(error) if is_full(&error) => {
                let Some(spare) = self.take(json.len()) else { return Err(error) };
                let written = write_over(&spare, path, json, durable);
                match written {
                    Ok(true) => self.files().extend(size(&spare).map(|bytes| (bytes, spare))),
                    Ok(false) => {}
                    // Writing over it takes space after all. It is replaced as soon as there is some.
                    Err(_) => drop(fs::remove_file(spare)),
                }
                written.map(drop)
            }
            written => written,
        }
    }

    /// Takes the smallest file of at least this size out of the reserve.
    fn take(&self, bytes: usize) -> Option<PathBuf> {
        let mut files = self.files();
        let spare = files.range((bytes, PathBuf::new())..).next().cloned()?;
        files.remove(&spare);
        Some(spare.1)
    }

    /// Removes a file, if it exists. If it came from the reserve and the reserve lacks files, it returns there.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        let mut files = self.files();
        if files.len() < FILES
            && let Some(bytes) = size(path).filter(|bytes| *bytes >= FILE_BYTES)
        {
            let spare = self.new_path();
            if fs::rename(path, &spare).is_ok() {
                files.insert((bytes, spare));
                return Ok(());
            }
        }
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn size(path: &Path) -> Option<usize> {
    usize::try_from(fs::metadata(path).ok()?.len()).ok()
}

/// Whether an access has failed because the disk, or a quota on it, has no space left.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::machine::tests::SmallDisk;

    /// Reads a file without the blanks at its end.
    fn read(path: &Path) -> String {
        fs::read_to_string(path).unwrap().trim_end().to_owned()
    }

    #[test]
    fn a_full_disk_is_written_again_and_again() {
        let disk = SmallDisk::mount(c"size=1m,nr_inodes=200");
        let path = |name: &str| disk.path().join(name);
        let reserve = ReserveFiles::open(disk.path());
        reserve.write(&path("identity"), b"{}", true).unwrap();
        reserve.refill().unwrap();
        disk.fill();
        for number in 0..1000 {
            let json = format!("[{number}]");
            reserve.write(&path("identity"), json.as_bytes(), true).unwrap();
            assert_eq!(read(&path("identity")), json);
            // Whatever the agent frees, others take.
            disk.fill();
        }
        for task in 0..200 {
            let name = path(&format!("task{}", task % 5));
            reserve.write(&name, &[b'1'; 5000], false).unwrap();
            assert_eq!(read(&name).len(), 5000);
            reserve.write(&name, b"2", false).unwrap();
            assert_eq!(read(&name), "2");
            reserve.remove(&name).unwrap();
            reserve.remove(&name).unwrap();
            disk.fill();
        }
        let again = ReserveFiles::open(disk.path());
        again.write(&path("identity"), b"9", true).unwrap();
        assert_eq!(read(&path("identity")), "9");
        let too_long = again.write(&path("long"), &[b'1'; 1 << 20], false).unwrap_err();
        assert_eq!(too_long.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn without_files_in_reserve_a_full_disk_is_an_error_and_the_file_stays() {
        let disk = SmallDisk::mount(c"size=64k");
        let (reserve, path) = (ReserveFiles::open(disk.path()), disk.path().join("identity"));
        reserve.write(&path, b"1", true).unwrap();
        disk.fill();
        assert_eq!(reserve.write(&path, b"2", true).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(reserve.refill().is_err());
        assert_eq!(read(&path), "1");
        // The reserve is completed as soon as there is space.
        disk.empty();
        assert!(reserve.refill().is_err(), "there is space for a part of it");
        disk.fill();
        reserve.write(&path, b"3", true).unwrap();
        assert_eq!(read(&path), "3");
    }
}
