//! Sets aside what a task has written to a `VOLUME` of its image, and deletes the copies of ended tasks when they expire.
//!
//! The agent takes Docker's directory over if it can, which needs neither time nor space. Otherwise it unpacks Docker's archive of
//! the volume. If that has something that the agent won't create, such as a device, the archive itself is the copy. The container
//! is removed only after one of these has succeeded.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use base::ids::TaskId;
use base::time::Timestamp;
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::{CopyLabel, EndedWriter, ReleaseGround};
use system::disk_space::{DiskPressure, DiskSpace};
use system::files;

use super::copies::read_label;
use super::task_writes::key_of;
use super::{Volumes, archive};
use crate::core::volume_deletion::expired;
use crate::host::free_space::{SpaceNeed, check_space};
use crate::sandbox::ConfinedDir;
use crate::task::WrittenVolume;

/// An archive is stored in pieces of this size, each only if the disk has room for it.
const PIECE_BYTES: u64 = 16 << 20;

impl Volumes {
    /// Moves Docker's directory of a volume into a copy. Returns false if that is impossible, as from another file system. Returns
    /// true if an earlier attempt has completed the copy.
    pub(crate) fn take_image_volume(&self, task: &TaskId, volume: &WrittenVolume) -> io::Result<bool> {
        let directory = self.path(&key_of(task, &part_of(volume)));
        let is_listed = read_label(&directory).ended.is_some();
        if is_listed && fs::read_dir(&directory).is_ok_and(|mut entries| entries.next().is_some()) {
            return Ok(true);
        }
        let Some(source) = &volume.directory else { return Ok(false) };
        self.empty_copy(task, volume)?;
        // The label comes first: after the move, a second attempt would find nothing to set aside.
        self.list_copy(task, volume, true)?;
        if fs::rename(source, directory.join(name_of(volume))).is_err() {
            self.empty_copy(task, volume)?;
            return Ok(false);
        }
        File::open(&directory)?.sync_all()?;
        let _docker_removes_the_volume_without_it_too = fs::create_dir(source);
        // The leader may have had it measured while it was empty.
        self.list_copy(task, volume, true)?;
        Ok(true)
    }

    /// Makes a copy of the files in Docker's archive of a volume.
    pub(crate) fn unpack_image_volume(
        &self,
        task: &TaskId,
        volume: &WrittenVolume,
        input: &mut dyn Read,
    ) -> io::Result<()> {
        let directory = self.empty_copy(task, volume)?;
        archive::unpack(input, &directory, &[name_of(volume).to_owned()])?;
        self.list_copy(task, volume, true)
    }

    /// Makes a copy that has Docker's archive of a volume as its only file.
    pub(crate) fn store_image_volume(
        &self,
        task: &TaskId,
        volume: &WrittenVolume,
        input: &mut dyn Read,
    ) -> io::Result<()> {
        let directory = self.empty_copy(task, volume)?;
        let mut file = File::create(directory.join(format!("{}.tar", name_of(volume))))?;
        let mut store = || -> io::Result<()> {
            loop {
                check_space(DiskSpace::of(&directory)?, SpaceNeed { bytes: PIECE_BYTES, files: 1 })?;
                if io::copy(&mut Read::take(&mut *input, PIECE_BYTES), &mut file)? == 0 {
                    return file.sync_all();
                }
            }
        };
        match store() {
            Ok(()) => self.list_copy(task, volume, false),
            Err(error) => self.empty_copy(task, volume).and(Err(error)),
        }
    }

    /// Creates the copy, empty and not listed. An earlier attempt may have left a part, of which the container still has all.
    fn empty_copy(&self, task: &TaskId, volume: &WrittenVolume) -> io::Result<PathBuf> {
        files::make_dir(&self.root, files::PRIVATE)?;
        let directory = self.label_writes(task, &part_of(volume), Vec::new(), None)?;
        ConfinedDir::open(&self.root)?.remove_tree(directory.file_name().unwrap_or_default())?;
        files::make_dir(&directory, files::PRIVATE)?;
        Ok(directory)
    }

    fn list_copy(&self, task: &TaskId, volume: &WrittenVolume, is_volume: bool) -> io::Result<()> {
        let ended = EndedWriter { started_at: volume.started_at, ended_at: volume.ended_at, is_volume };
        self.label_writes(task, &part_of(volume), vec![volume.path.clone()], Some(ended)).map(drop)
    }

    /// Deletes the copies of ended tasks whose time is over. The share `headroom` of their disk is to stay free.
    pub(crate) fn delete_expired(
        &self,
        now: Timestamp,
        headroom: f64,
        docker_socket: Option<&Path>,
    ) -> io::Result<()> {
        let entries = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        // The names follow from `key_of`, which saves reading the labels of all volumes.
        let is_of_task = |name: &str| name.starts_with("files_") && VolumeKey::is_directory_name(name);
        let own = entries.flatten().filter(|entry| entry.file_name().to_str().is_some_and(is_of_task));
        let directories: Vec<PathBuf> = own.map(|entry| entry.path()).collect();
        let labels: Vec<CopyLabel> = directories.iter().map(|directory| read_label(directory)).collect();
        let is_disk_short = DiskSpace::of(&self.root)?.pressure(headroom, false) != DiskPressure::None;
        let mut result = Ok(());
        for position in expired(&labels, now, is_disk_short) {
            result = self.release(&directories[position], ReleaseGround::Expired, docker_socket).and(result);
        }
        result
    }
}

/// Gives the directory in the copy of a `VOLUME` the name of the volume that it is to become.
pub(super) fn rename_for(directory: &Path, names: &[String]) -> io::Result<()> {
    let is_volume = read_label(directory).ended.is_some_and(|ended| ended.is_volume);
    if is_volume
        && let [name] = names
        && let Some(entry) = fs::read_dir(directory)?.next()
    {
        fs::rename(entry?.path(), directory.join(name))?;
    }
    Ok(())
}

/// Distinguishes the copy from the others of its task.
fn part_of(volume: &WrittenVolume) -> String {
    format!(":{}", volume.path)
}

/// Returns the name of the top directory in Docker's archive of a volume.
fn name_of(volume: &WrittenVolume) -> &str {
    volume.path.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use spec::wire::volume_copies::APP_COPY_DAYS;

    use super::*;

    fn task() -> TaskId {
        "db.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1".parse().unwrap()
    }

    fn volume(directory: PathBuf) -> WrittenVolume {
        let at = Timestamp::from_millis(1_000);
        WrittenVolume {
            path: "/var/data".to_owned(),
            directory: Some(directory),
            started_at: at,
            ended_at: at,
        }
    }

    #[test]
    fn a_directory_that_is_taken_over_survives_a_second_attempt_and_stays_until_it_expires() {
        let data = tempfile::tempdir().unwrap();
        let (volumes, source) = (Volumes::new(data.path()), data.path().join("_data"));
        fs::create_dir(&source).unwrap();
        fs::write(source.join("rows"), "rows").unwrap();
        let volume = volume(source);
        for _ in 0..2 {
            assert!(volumes.take_image_volume(&task(), &volume).unwrap());
        }
        let rows = volumes.root.join(&volumes.inventory(0.0).unwrap().copies[0].directory).join("data/rows");
        for (days, is_kept) in [(APP_COPY_DAYS - 1, true), (APP_COPY_DAYS, false)] {
            volumes.delete_expired(volume.ended_at.plus_seconds(days * 86_400), 0.0, None).unwrap();
            assert_eq!(rows.exists(), is_kept, "{days}");
        }
    }

    #[test]
    fn a_volume_out_of_reach_is_listed_only_once_its_archive_is_stored() {
        let data = tempfile::tempdir().unwrap();
        let (volumes, volume) = (Volumes::new(data.path()), volume(data.path().join("elsewhere")));
        assert!(!volumes.take_image_volume(&task(), &volume).unwrap());
        assert!(volumes.unpack_image_volume(&task(), &volume, &mut b"odd".as_slice()).is_err());
        assert!(volumes.inventory(0.0).unwrap().copies.is_empty());
        volumes.store_image_volume(&task(), &volume, &mut b"odd".as_slice()).unwrap();
        let copy = volumes.root.join(&volumes.inventory(0.0).unwrap().copies[0].directory);
        assert_eq!(fs::read(copy.join("data.tar")).unwrap(), b"odd");
    }
}
