//! Keeps the data of [anchors](spec::task::host_paths) at their paths on the machine.
//!
//! The files of the copy that tasks use are at the path, and its own directory is empty. All other copies have their files in their
//! directories, like those of any volume. A *link* beside a copy names the path, and says where its files are. Whatever reads a
//! copy goes through [`Volumes::source`], and so finds them. Whatever deletes a copy knows nothing of links, and so never touches
//! the path.
//!
//! Before tasks go on with another copy, the two change places. The leader asks for that, but may die before its switch, so each
//! launch also puts its own copy in place. Files arrive in a copy and leave it by one rename, so after a crash a link that says
//! [`Whereabouts::Moving`] is read by whether the copy is empty.

mod directory;
#[cfg(test)]
mod tests;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blobs::Source;
use fs_tree::confined_dir::DiskUsage;
use fs_tree::handle::path_of;
use serde::{Deserialize, Serialize};
use spec::task::host_paths::{HostPathObstacle, HostPlace};
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::{CopyLabel, ReleaseGround};
use system::files;
use tracing::info;
use transfer::{HostPathAction, HostPathCall, TransferBody, TransferError, TransferResult};

use self::directory::{HostDirectory, is_empty};
use super::copies::read_label;
use super::copy_calls::on_disk;
use super::transfer_calls::check_exists;
use super::{Volumes, check_not_superseded, locked};
use crate::sandbox::ConfinedDir;
use crate::storage::data_dir::DataDir;

const EXTENSION: &str = "link";

/// What is recorded beside a copy of an anchor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HostLink {
    place: HostPlace,
    files: Whereabouts,
}

/// Where the files of a copy are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Whereabouts {
    AtPath,
    InCopy,
    /// In the copy unless that is empty, and otherwise at the path.
    Moving,
}

/// One copy of an anchor on the disk.
struct AnchorCopy {
    directory: PathBuf,
    /// The name of the volume in it.
    name: String,
}

impl AnchorCopy {
    fn volume(&self) -> PathBuf {
        self.directory.join(&self.name)
    }

    fn link(&self) -> io::Result<Option<HostLink>> {
        read_link(&self.directory)
    }

    fn set_link(&self, place: &HostPlace, files: Whereabouts) -> io::Result<()> {
        let link = HostLink { place: place.clone(), files };
        files::write_atomic(&link_path(&self.directory), &serde_json::to_vec(&link)?, true)
    }

    /// Whether its files wait in its own directory to be put in place.
    fn is_waiting(&self) -> io::Result<bool> {
        Ok(match self.link()?.map(|link| link.files) {
            None | Some(Whereabouts::AtPath) => false,
            Some(Whereabouts::InCopy) => true,
            Some(Whereabouts::Moving) => !is_empty(&self.volume())?,
        })
    }
}

/// Answers a call. `is_in_use`: a task that has to have ended for it may still run.
pub(crate) async fn answer(disk: Arc<DataDir>, call: HostPathCall, is_in_use: bool) -> TransferResult {
    if is_in_use {
        return Err(TransferError::Unavailable("the task of the volume has not stopped".to_owned()));
    }
    let obstacle = on_disk(&disk, move |disk| disk.volumes().carry_out(call)).await?;
    Ok(TransferBody::json(&obstacle))
}

impl Volumes {
    fn carry_out(&self, call: HostPathCall) -> io::Result<Option<HostPathObstacle>> {
        let copy = self.anchor_copy(&call.copy)?;
        let lock = self.link_lock(&call.copy.owner);
        let _one_at_a_time = locked(&lock);
        match call.action {
            HostPathAction::Link { place, parts, has_existed } => {
                return self.link(&copy, &place, &parts, has_existed);
            }
            HostPathAction::Unlink => unlink(&copy)?,
            HostPathAction::Prepare { place, may_be_empty } => self.prepare(&copy, &place, may_be_empty)?,
            HostPathAction::PutInPlace { replaced, .. } => {
                let replaced = replaced.map(|key| self.anchor_copy(&key)).transpose()?;
                self.put_in_place(&call.copy.owner, &copy, replaced.as_ref())?;
            }
        }
        Ok(None)
    }

    /// Returns what to read of a copy: its directory, with the path of the machine in place of an anchor.
    pub(super) fn source(&self, key: &VolumeKey) -> io::Result<Source> {
        let Some(link) = self.host_link(key)? else { return Ok(Source::from(&self.path(key))) };
        let copy = self.anchor_copy(key)?;
        if copy.is_waiting()? {
            return Ok(Source::from(&copy.directory));
        }
        check_exists(&copy.volume())?;
        let handle = self.host_directory(&link.place)?.open()?;
        Ok(Source::grafted(&copy.directory, &copy.name, handle))
    }

    /// Like [`Self::source`], for a copy that is set aside. The files of one that tasks have left for another machine are still at
    /// the path.
    pub(super) fn source_at(&self, directory: &Path) -> io::Result<Source> {
        match read_label(directory).key {
            Some(key) if self.path(&key) == directory => self.source(&key),
            _ => Ok(Source::from(directory)),
        }
    }

    /// Measures the files of a copy, wherever they are.
    pub(super) fn usage_of(&self, directory: &Path) -> io::Result<DiskUsage> {
        let source = self.source_at(directory)?;
        let files = source.graft().map_or_else(|| directory.to_owned(), |graft| path_of(graft).join("."));
        ConfinedDir::open(&files)?.disk_usage(u64::MAX)
    }

    /// Gives a copy that has been renamed its link under the new key too.
    pub(super) fn pass_link_on(&self, directory: &Path, to: &VolumeKey) -> io::Result<()> {
        match read_link(directory)? {
            Some(link) => self.anchor_copy(to)?.set_link(&link.place, link.files),
            None => Ok(()),
        }
    }

    /// Returns the link of a copy. While that stays the same, so does the place of its files.
    pub(super) fn host_link(&self, key: &VolumeKey) -> io::Result<Option<HostLink>> {
        read_link(&self.path(key))
    }

    /// Puts the files of a copy in place before a task starts with it, if it is of an anchor and they are not there.
    pub(super) fn settle_host_path(&self, id: &str, directory: &Path) -> io::Result<()> {
        check_not_superseded(directory)?;
        let key = VolumeKey::first_of_shared(id);
        let copy = AnchorCopy { directory: directory.to_owned(), ..self.anchor_copy(&key)? };
        let lock = self.link_lock(&key.owner);
        let _one_at_a_time = locked(&lock);
        self.put_in_place(&key.owner, &copy, None)
    }

    fn anchor_copy(&self, key: &VolumeKey) -> io::Result<AnchorCopy> {
        let name =
            key.shared_name().ok_or_else(|| io::Error::other("only a shared volume has a host path"))?;
        Ok(AnchorCopy { directory: self.path(key), name: name.to_owned() })
    }

    /// Returns the lock of the links of all copies of a volume.
    fn link_lock(&self, owner: &str) -> Arc<parking_lot::Mutex<super::CopyProgress>> {
        self.progress_at(&link_path(&self.path(&VolumeKey::first_of(owner))))
    }

    /// Finds a directory that has no obstacle. It may be missing.
    fn host_directory(&self, place: &HostPlace) -> io::Result<HostDirectory> {
        HostDirectory::find(place, &self.root)?.map_err(|obstacle| {
            io::Error::other(format!("{} is left alone, since {obstacle}", place.path.display()))
        })
    }

    fn link(
        &self,
        copy: &AnchorCopy,
        place: &HostPlace,
        parts: &[PathBuf],
        has_existed: bool,
    ) -> io::Result<Option<HostPathObstacle>> {
        let obstacle = match HostDirectory::find(place, &self.root)? {
            Err(obstacle) => Some(obstacle),
            Ok(directory) if !has_existed && !directory.exists() => Some(HostPathObstacle::Missing),
            Ok(directory) if parts.iter().any(|part| directory.is_left_by(part)) => {
                Some(HostPathObstacle::LeadsOut)
            }
            Ok(_) => None,
        };
        if obstacle.is_some() {
            return unlink(copy).map(|()| obstacle);
        }

        match copy.link()? {
            Some(link) if link.place == *place => {}
            Some(link) => copy.set_link(place, link.files)?,
            None => {
                self.remove_stray_links()?;
                files::make_dir(&self.root, files::PRIVATE)?;
                copy.set_link(place, Whereabouts::AtPath)?;
            }
        }
        Ok(None)
    }

    /// Removes the links of copies that are gone.
    fn remove_stray_links(&self) -> io::Result<()> {
        for link in self.entries_with(EXTENSION)? {
            if !link.with_extension("").try_exists()? {
                let _removed_by_another_call = fs::remove_file(link);
            }
        }
        Ok(())
    }

    fn prepare(&self, copy: &AnchorCopy, place: &HostPlace, may_be_empty: bool) -> io::Result<()> {
        self.host_directory(place)?;
        if is_empty(&copy.volume())? {
            if copy.link()?.is_some() {
                // This is a repetition, and the files may be in place by now.
                return Ok(());
            }
            check_exists(&copy.volume())?;
            if !may_be_empty {
                return Err(io::Error::other(format!(
                    "this copy has no file of {}, which is left as it is. Archives and backups from before version 0.8 lack host paths",
                    place.path.display()
                )));
            }
        }
        self.remove_stray_links()?;
        copy.set_link(place, Whereabouts::InCopy)
    }

    fn put_in_place(&self, owner: &str, copy: &AnchorCopy, replaced: Option<&AnchorCopy>) -> io::Result<()> {
        let Some(HostLink { place, files }) = copy.link()? else { return Ok(()) };
        if files == Whereabouts::AtPath {
            return Ok(());
        }

        if copy.is_waiting()? {
            check_exists(&copy.volume())?;
            let directory = self.host_directory(&place)?;
            match replaced {
                Some(old) if old.directory.try_exists()? && !old.is_waiting()? => {
                    self.move_to_copy(owner, &directory, old, &place)?;
                }
                _ if directory.is_empty()? => {}
                _ => self.set_aside_with(owner, &copy.name, |volume| directory.move_to(volume, self))?,
            }
            self.remove_hollow_copies(owner, copy, &place)?;
            info!(path = %place.path.display(), copy = %copy.directory.display(), "a copy takes the place of a host path");
            copy.set_link(&place, Whereabouts::Moving)?;
            directory.take_from(&copy.volume(), self)?;
        }

        self.create_one(&copy.directory, &copy.name, None)?;
        copy.set_link(&place, Whereabouts::AtPath)
    }

    /// Removes the other copies of a volume whose files were at the path. Those are set aside by now, and the empty rest would
    /// pass for whatever comes there next.
    fn remove_hollow_copies(&self, owner: &str, arriving: &AnchorCopy, place: &HostPlace) -> io::Result<()> {
        for link in self.entries_with(EXTENSION)? {
            let other = AnchorCopy { directory: link.with_extension(""), name: arriving.name.clone() };
            let is_of_volume = read_label(&other.directory).key.is_some_and(|key| key.owner == owner);
            if is_of_volume
                && other.link()?.is_some_and(|link| link.place.path == place.path)
                && !other.is_waiting()?
                && is_empty(&other.volume())?
            {
                self.release(&other.directory, ReleaseGround::Requested, None)?;
            }
        }
        Ok(())
    }

    /// Gives the files at the path to the copy whose they are.
    fn move_to_copy(
        &self,
        owner: &str,
        directory: &HostDirectory,
        copy: &AnchorCopy,
        place: &HostPlace,
    ) -> io::Result<()> {
        // A task has written to the anchor itself.
        if !is_empty(&copy.volume())? {
            self.set_aside_with(owner, &copy.name, |volume| fs::rename(copy.volume(), volume))?;
            self.create_one(&copy.directory, &copy.name, None)?;
        }
        locked(&self.unused).remove(&copy.directory);
        copy.set_link(place, Whereabouts::Moving)?;
        directory.move_to(&copy.volume(), self)?;
        copy.set_link(place, Whereabouts::InCopy)
    }

    /// Makes a copy that no claim names, so that it stays until a person deletes it. `fill` gets the path of its volume.
    fn set_aside_with(
        &self,
        owner: &str,
        name: &str,
        fill: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let key = VolumeKey { owner: owner.to_owned(), member: format!("replaced.{:x}", fastrand::u64(..)) };
        let (directory, progress) = (self.path(&key), self.progress_of(&key));
        let _no_release_meanwhile = locked(&progress);
        self.write_label(&directory, &CopyLabel { key: Some(key.clone()), ..CopyLabel::default() })?;
        files::make_dir(&directory, files::PRIVATE)?;
        fs::File::open(&self.root)?.sync_all()?;
        let filled = fill(&directory.join(name));
        self.changed.notify_one();
        filled
    }
}

/// A link stays while it says where files are that belong at the path.
fn unlink(copy: &AnchorCopy) -> io::Result<()> {
    if copy.link()?.is_some() && !copy.is_waiting()? {
        fs::remove_file(link_path(&copy.directory))?;
    }
    Ok(())
}

fn link_path(directory: &Path) -> PathBuf {
    directory.with_added_extension(EXTENSION)
}

fn read_link(directory: &Path) -> io::Result<Option<HostLink>> {
    match fs::read(link_path(directory)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        json => Ok(Some(serde_json::from_slice(&json?)?)),
    }
}
