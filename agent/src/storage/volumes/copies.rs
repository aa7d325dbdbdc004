//! Labels the copies of volumes on an agent, lists them, sets them aside and deletes them. Every deletion passes
//! [`Volumes::release`], which asks [`fate`].

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use base::time::Timestamp;
use spec::limits::VOLUME_COPIES_LISTED_MAX;
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::{CopyContent, CopyLabel, ReleaseGround, StoredCopy, VolumeInventory};
use system::disk_space::{DiskPressure, DiskSpace};
use system::files;
use tracing::{info, warn};

use super::archive;
use super::transfer_calls::CopyProgress;
use super::{Volumes, locked, runtime_record};
use crate::core::volume_deletion::{CopyFate, fate};
use crate::runtimes::docker::remove_if_denied;
use crate::sandbox::ConfinedDir;

impl Volumes {
    /// Lists the copies. The share `headroom` of their disk is to stay free.
    pub(crate) fn inventory(&self, headroom: f64) -> io::Result<VolumeInventory> {
        let entries = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(VolumeInventory::default()),
            entries => entries?,
        };
        let mut copies = Vec::new();
        for entry in entries {
            let Ok(directory) = entry?.file_name().into_string() else { continue };
            if VolumeKey::is_directory_name(&directory) {
                let path = self.root.join(&directory);
                let content = locked(&self.contents).get(&path).copied();
                let label = read_label(&path);
                if label.writes.as_ref().is_none_or(|writes| !writes.paths.is_empty()) {
                    let lacks_volumes = fs::read_dir(&path).is_ok_and(|mut volumes| volumes.next().is_none());
                    let strains = locked(&self.strains).get(&path).cloned().unwrap_or_default();
                    copies.push(StoredCopy { directory, label, content, lacks_volumes, strains });
                }
            }
        }
        copies.sort_by(|one, other| one.directory.cmp(&other.directory));
        copies.truncate(VOLUME_COPIES_LISTED_MAX);
        let is_disk_short = DiskSpace::of(&self.root)?.pressure(headroom, false) != DiskPressure::None;
        Ok(VolumeInventory { copies, is_disk_short })
    }

    /// Whether any copy may have something in it.
    pub(crate) fn has_data(&self) -> io::Result<bool> {
        Ok(self.inventory(0.0)?.copies.iter().any(|copy| !is_empty(&self.root.join(&copy.directory))))
    }

    /// Returns the directory of a copy in the inventory.
    pub(crate) fn listed(&self, name: &str) -> io::Result<PathBuf> {
        let directory = self.root.join(name);
        if VolumeKey::is_directory_name(name) && directory.try_exists()? {
            return Ok(directory);
        }
        self.changed.notify_one();
        Err(io::Error::new(ErrorKind::NotFound, "the copy no longer exists"))
    }

    /// Labels the copies with which a task is about to start. A full disk must not keep it from starting, and a copy without a label
    /// is kept all the same.
    pub(crate) fn label_for_task(&self, keys: &[VolumeKey]) {
        for key in keys {
            let directory = self.path(key);
            locked(&self.contents).remove(&directory);
            if directory.exists() && read_label(&directory).key.is_none() {
                let label = CopyLabel { key: Some(key.clone()), ..read_label(&directory) };
                if let Err(error) = self.write_label(&directory, &label) {
                    warn!(volumes = %key, %error, "labelling volumes failed");
                }
            }
        }
    }

    /// Notes that a task may have started with these copies.
    pub(crate) fn note_use(&self, keys: &[VolumeKey]) {
        keys.iter().for_each(|key| drop(locked(&self.unused).take(&self.path(key))));
    }

    /// Creates the target of a transfer, unless it exists.
    pub(crate) fn begin_copy(&self, key: &VolumeKey) -> io::Result<()> {
        if self.path(key).try_exists()? { Ok(()) } else { self.create_target(key, false) }
    }

    pub(super) fn create_target(&self, key: &VolumeKey, is_mirror: bool) -> io::Result<()> {
        let directory = self.path(key);
        files::make_dir(&self.root, files::PRIVATE)?;
        let label =
            CopyLabel { key: Some(key.clone()), is_incomplete: true, is_mirror, ..CopyLabel::default() };
        self.write_label(&directory, &label)?;
        files::make_dir(&directory, files::PRIVATE)?;
        self.changed.notify_one();
        Ok(())
    }

    /// Records that a copy is complete, before the leader may switch to it.
    pub(crate) fn finish_copy(&self, key: &VolumeKey) -> io::Result<()> {
        self.write_label(&self.path(key), &CopyLabel { key: Some(key.clone()), ..CopyLabel::default() })
    }

    /// Writes a tar archive of a copy, which is not deleted meanwhile.
    pub(crate) fn pack_copy(&self, directory: &Path, out: &mut dyn Write) -> io::Result<()> {
        self.exclusively(directory, || {
            self.replay(directory, &mut CopyProgress::default())?;
            archive::pack_source(directory, &self.source_at(directory)?, out)
        })
    }

    /// Makes a copy the one with the key `to`. It must be complete, and have the volumes `names`.
    pub(crate) fn rename_copy(&self, directory: &Path, to: &VolumeKey, names: &[String]) -> io::Result<()> {
        if read_label(directory).is_incomplete {
            return Err(io::Error::other("the copy is incomplete: download it to save single files"));
        }
        super::image_volumes::rename_for(directory, names)?;
        let is_there =
            |name: &&String| fs::symlink_metadata(directory.join(name)).is_ok_and(|found| found.is_dir());
        if let Some(name) = names.iter().find(|name| !is_there(name)) {
            return Err(io::Error::other(format!("the copy has no volume named `{name}`")));
        }
        self.rename_as(directory, to, &CopyLabel { key: Some(to.clone()), ..CopyLabel::default() })
    }

    /// Gives a copy another key and another label.
    pub(super) fn rename_as(&self, directory: &Path, to: &VolumeKey, label: &CopyLabel) -> io::Result<()> {
        self.exclusively(directory, || {
            self.replay(directory, &mut CopyProgress::default())?;
            let target = self.path(to);
            self.write_label(&target, label)?;
            if let Ok(runtime) = fs::read_link(runtime_record(directory)) {
                std::os::unix::fs::symlink(runtime, runtime_record(&target))?;
            }
            fs::rename(directory, &target)?;
            fs::File::open(&self.root)?.sync_all()?;
            self.forget(directory)
        })
    }

    /// Deletes volumes that a person has named. Returns those that are gone; none while others are being deleted. The Engine
    /// at `docker_socket` deletes what the agent may not.
    pub fn remove(&self, keys: Vec<VolumeKey>, docker_socket: Option<&Path>) -> Vec<VolumeKey> {
        let Some(_one_at_a_time) = self.removing.try_lock() else { return Vec::new() };
        let is_gone = |key: &VolumeKey| {
            let released = self.release(&self.path(key), ReleaseGround::Requested, docker_socket);
            released
                .inspect_err(
                    |error| warn!(volumes = %key, %error, "deleting volumes failed; it will be tried again"),
                )
                .is_ok()
        };
        keys.into_iter().filter(is_gone).collect()
    }

    /// Deletes a copy that no task uses, or sets it aside.
    pub(crate) fn release(
        &self,
        directory: &Path,
        ground: ReleaseGround,
        docker_socket: Option<&Path>,
    ) -> io::Result<()> {
        self.exclusively(directory, || {
            let label = read_label(directory);
            let may_have_writes = !locked(&self.unused).contains(directory) && !is_empty(directory);
            match fate(ground, &label, may_have_writes) {
                CopyFate::Deleted if !directory.try_exists()? => return self.forget(directory),
                CopyFate::Deleted => {
                    info!(directory = %directory.display(), ?ground, "deleting volumes");
                    return self.delete(directory, label, docker_socket);
                }
                CopyFate::Superseded => {
                    self.write_label(directory, &CopyLabel { is_superseded: true, ..label })?
                }
                CopyFate::SetAside => {}
            }
            // A copy that cannot be read is listed too.
            let usage = self.usage_of(directory).unwrap_or_default();
            let written_at =
                Timestamp::default().plus_seconds(usage.modified_seconds).min(system::clock::now());
            locked(&self.contents)
                .insert(directory.to_owned(), CopyContent { bytes: usage.bytes, written_at });
            self.changed.notify_one();
            Ok(())
        })
    }

    fn delete(&self, directory: &Path, label: CopyLabel, docker_socket: Option<&Path>) -> io::Result<()> {
        // What an interrupted deletion leaves must not pass for a copy. A full disk is a reason to go on.
        let _if_there_is_room = self.write_label(directory, &CopyLabel { is_incomplete: true, ..label });
        let removed = ConfinedDir::open(&self.root)?.remove_tree(directory.file_name().unwrap_or_default());
        removed.or_else(|error| remove_if_denied(docker_socket, directory, error))?;
        self.forget(directory)
    }

    /// Removes what is known of a directory that is gone.
    fn forget(&self, directory: &Path) -> io::Result<()> {
        self.discard_journal(directory)?;
        locked(&self.unused).remove(directory);
        locked(&self.contents).remove(directory);
        locked(&self.strains).remove(directory);
        self.changed.notify_one();
        [runtime_record(directory), label_path(directory)].iter().try_for_each(
            |record| match fs::remove_file(record) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed,
            },
        )
    }

    /// Does `work`, unless a transfer reads or writes the copy.
    fn exclusively(&self, directory: &Path, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let progress = self.progress_at(directory);
        let mut progress =
            progress.try_lock().ok_or_else(|| io::Error::other("a transfer still uses the copy"))?;
        *progress = CopyProgress::default();
        work()
    }

    pub(super) fn write_label(&self, directory: &Path, label: &CopyLabel) -> io::Result<()> {
        files::write_atomic(&label_path(directory), &serde_json::to_vec(label)?, true)?;
        self.changed.notify_one();
        Ok(())
    }
}

/// Returns the latest other copy on this machine of the volume that `target` is a new copy of.
pub(crate) fn earlier_copy(target: &Path) -> Option<PathBuf> {
    let key = read_label(target).key?;
    let volume = key.member.rsplit_once('.')?.0;
    let is_usable = |path: &PathBuf| {
        let CopyLabel { key: Some(own), is_incomplete: false, emptied: None, .. } = read_label(path) else {
            return false;
        };
        own.owner == key.owner && own.member.starts_with(volume) && own != key
    };
    let entries = fs::read_dir(target.parent()?).ok()?.flatten();
    let copies = entries.filter(|entry| entry.file_name().to_str().is_some_and(VolumeKey::is_directory_name));
    let labelled_at = |path: &PathBuf| fs::metadata(label_path(path)).and_then(|found| found.modified()).ok();
    copies.map(|entry| entry.path()).filter(is_usable).max_by_key(labelled_at)
}

/// Refuses a mirror, and a copy that tasks have left. Only a state that is older than the disk names one.
pub(crate) fn check_not_superseded(directory: &Path) -> io::Result<()> {
    let label = read_label(directory);
    if label.is_mirror {
        return Err(io::Error::other("its volumes are a mirror that has not been promoted"));
    }
    if !label.is_superseded {
        return Ok(());
    }
    Err(io::Error::other(
        "a move or a restore has replaced its volumes since the cluster's backup was taken: `clusterctl volumes` lists the copies, \
         and `clusterctl volumes use COPY` goes on with one",
    ))
}

pub(super) fn label_path(directory: &Path) -> PathBuf {
    directory.with_added_extension("json")
}

pub(super) fn read_label(directory: &Path) -> CopyLabel {
    let stored = fs::read(label_path(directory)).ok();
    stored.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

/// Whether it is certain that no volume of a copy has anything in it.
fn is_empty(directory: &Path) -> bool {
    let is_empty_volume = |volume: io::Result<fs::DirEntry>| {
        volume
            .and_then(|volume| fs::read_dir(volume.path()))
            .is_ok_and(|mut entries| entries.next().is_none())
    };
    fs::read_dir(directory).is_ok_and(|mut volumes| volumes.all(is_empty_volume))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{key, with_volume};
    use super::*;

    /// Creates a copy with one file, as a launch does.
    fn create(volumes: &Volumes, member: &str) -> PathBuf {
        let directory = volumes.path(&key("/db", member));
        volumes.create(&directory, &with_volume("data"), None).unwrap();
        fs::write(directory.join("data/rows"), "rows").unwrap();
        directory
    }

    #[test]
    fn an_unclaimed_copy_is_deleted_only_if_no_task_can_have_written_to_it() {
        let data = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(data.path());
        let [seeded, used, emptied, unknown] = ["1", "2", "3", "4"].map(|member| create(&volumes, member));
        volumes.note_use(&[key("/db", "2"), key("/db", "3")]);
        fs::remove_file(emptied.join("data/rows")).unwrap();
        for directory in [&seeded, &used, &emptied] {
            volumes.release(directory, ReleaseGround::Unclaimed, None).unwrap();
        }
        let restarted = Volumes::new(data.path());
        restarted.release(&unknown, ReleaseGround::Unclaimed, None).unwrap();
        assert_eq!([seeded, used, emptied, unknown].map(|path| path.exists()), [false, true, false, true]);
        let content = volumes.inventory(0.0).unwrap().copies[0].content.unwrap();
        assert!(content.bytes > 0 && system::clock::now().millis_since(content.written_at) < 600_000);
    }

    #[test]
    fn a_superseded_copy_gets_a_task_only_under_a_new_key() {
        let data = tempfile::tempdir().unwrap();
        let (volumes, app) = (Volumes::new(data.path()), with_volume("data"));
        let directory = create(&volumes, "1");
        volumes.release(&directory, ReleaseGround::Superseded, None).unwrap();
        let restarted = Volumes::new(data.path());
        assert!(restarted.create(&directory, &app, None).unwrap_err().to_string().contains("volumes use"));

        let new = key("/db", "1.7");
        assert!(restarted.rename_copy(&directory, &new, &["logs".to_owned()]).is_err());
        restarted.rename_copy(&directory, &new, &["data".to_owned()]).unwrap();
        restarted.create(&restarted.path(&new), &app, None).unwrap();
        assert_eq!(fs::read(restarted.path(&new).join("data/rows")).unwrap(), b"rows");
        assert_eq!(fs::read_dir(&restarted.root).unwrap().count(), 2, "the copy and its label");
    }

    #[test]
    fn the_target_of_a_transfer_is_redundant_only_until_it_is_complete() {
        let data = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(data.path());
        for is_complete in [false, true] {
            let target = key("/db", "1.7");
            volumes.begin_copy(&target).unwrap();
            fs::write(volumes.path(&target).join("rows"), "rows").unwrap();
            if is_complete {
                volumes.finish_copy(&target).unwrap();
                volumes.begin_copy(&target).unwrap();
            }
            volumes.release(&volumes.path(&target), ReleaseGround::Redundant, None).unwrap();
            assert_eq!(volumes.path(&target).exists(), is_complete);
        }
    }

    #[test]
    fn only_directories_of_copies_are_listed_and_reached() {
        let data = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(data.path());
        let name = key("/db", "1").directory_name();
        create(&volumes, "1");
        fs::create_dir(volumes.root.join("lost+found")).unwrap();
        assert_eq!(volumes.inventory(0.0).unwrap().copies.len(), 1);
        assert!(volumes.listed(&name).is_ok());
        for other in ["lost+found", "..", "", &format!("../volumes/{name}")] {
            assert!(volumes.listed(other).is_err(), "{other}");
        }
    }
}
