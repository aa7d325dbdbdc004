//! The agent's part of persistent volumes: directories that outlive the tasks that use them.
//!
//! `copies` lists them, sets them aside and deletes them. `snapshots` captures them while the `freezer` pauses their tasks, and
//! `mirrors` applies such snapshots. `host_paths` keeps the files of some at paths of the machine. The `*_calls` modules answer the
//! leader, which decides what is copied where.

mod archive;
pub(crate) mod backup_calls;
mod copies;
pub(crate) mod copy_calls;
mod emptied;
pub(crate) mod freezer;
pub(crate) mod host_paths;
mod image_volumes;
pub(crate) mod mirror_calls;
mod mirrors;
mod open_files;
pub(crate) mod snapshots;
mod staging;
mod sync;
mod task_writes;
pub(crate) mod transfer_calls;

use copies::{check_not_superseded, earlier_copy};
use mirrors::check_takes_passes;
use staging::ScratchDir;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use spec::app::{App, SharedVolume};
use spec::task::host_paths::ANCHOR_PREFIX;
use spec::task::runtime::RuntimeKind;
use spec::task::volumes::{SharedCopy, VolumeKey};
use spec::wire::volume_copies::{CopyContent, SnapshotStrain};
use system::files;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::transfer_calls::CopyProgress;
use crate::host::user::NUMBERS;
use crate::host::user::UnixUser;
use crate::sandbox::ConfinedDir;
use crate::task::SharedDirectory;

/// The directory of all volumes, in the agent's data directory.
pub(crate) const DIR: &str = "volumes";
/// Mode of a volume. Containers may run as any user, and only tasks that have the volume get to it.
const MODE: u32 = 0o777;

/// The persistent volumes of one agent: a directory for each key, with one for each volume in it.
#[derive(Debug)]
pub struct Volumes {
    /// Only the agent's user can enter it.
    root: PathBuf,
    /// Locked while volumes are deleted, which can take longer than the leader waits before it asks again.
    removing: Mutex<()>,
    /// Locked while a runtime is recorded, which the containers of one task do at the same time.
    recording: Mutex<()>,
    /// The copies that transfers have read or written lately.
    transferred: Mutex<BTreeMap<PathBuf, Weak<Mutex<CopyProgress>>>>,
    /// The copies that this process has created for a task, and with which none has started. After a restart any may have writes.
    unused: Mutex<BTreeSet<PathBuf>>,
    /// What is in the copies that are set aside.
    contents: Mutex<BTreeMap<PathBuf, CopyContent>>,
    /// The limits that the last snapshots of each copy have come close to.
    strains: Mutex<BTreeMap<PathBuf, Vec<SnapshotStrain>>>,
    /// Notified when the inventory has changed.
    pub(crate) changed: Notify,
}

impl Volumes {
    /// The volumes below a data directory. Nothing is created before there is one.
    pub fn new(data_dir: &Path) -> Self {
        Self {
            root: data_dir.join(DIR),
            removing: Mutex::default(),
            recording: Mutex::default(),
            transferred: Mutex::default(),
            unused: Mutex::default(),
            contents: Mutex::default(),
            strains: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Returns what earlier calls of a transfer have found out about these volumes, as long as somebody keeps it.
    fn progress_of(&self, key: &VolumeKey) -> Arc<Mutex<CopyProgress>> {
        self.progress_at(&self.path(key))
    }

    fn progress_at(&self, directory: &Path) -> Arc<Mutex<CopyProgress>> {
        let mut transferred = locked(&self.transferred);
        transferred.retain(|_, progress| progress.strong_count() > 0);
        let progress = transferred.get(directory).and_then(Weak::upgrade).unwrap_or_default();
        transferred.insert(directory.to_owned(), Arc::downgrade(&progress));
        progress
    }

    /// The directory of all volumes with this key.
    pub fn path(&self, key: &VolumeKey) -> PathBuf {
        self.root.join(key.directory_name())
    }

    /// Creates the missing volumes of an app in `directory`, which [`Self::path`] has returned. Existing ones stay as
    /// they are. `owner` is the user of new ones, `None` the agent's own.
    pub fn create(&self, directory: &Path, app: &App, owner: Option<&UnixUser>) -> io::Result<()> {
        for (path, _) in app.persistent_volumes() {
            if !matches!(Path::new(path).components().collect::<Vec<_>>()[..], [Component::Normal(_)]) {
                return Err(io::Error::other(format!("volume `{path}`: its path must be a single name")));
            }
            self.create_one(directory, path, owner)?;
        }
        Ok(())
    }

    fn create_one(&self, directory: &Path, name: &str, owner: Option<&UnixUser>) -> io::Result<()> {
        files::make_dir(&self.root, files::PRIVATE)?;
        check_not_superseded(directory)?;
        if !directory.try_exists()? {
            locked(&self.unused).insert(directory.to_owned());
        }
        files::make_dir(directory, files::PRIVATE)?;
        let volume = directory.join(name);
        let created = fs::create_dir(&volume);
        self.changed.notify_one();
        match created {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
            created => created?,
        }
        fs::set_permissions(&volume, fs::Permissions::from_mode(MODE))?;
        owner.map_or(Ok(()), |owner| owner.chown(&volume))
    }

    /// Returns where these shared volumes are.
    pub(crate) fn shared_directories(&self, copies: &[SharedCopy]) -> Vec<SharedDirectory> {
        let places = copies.iter().filter_map(|SharedCopy { key, has_data }| {
            let name = key.shared_name().filter(|name| SharedVolume::is_name(name))?.to_owned();
            Some(SharedDirectory {
                id: key.owner_id().to_owned(),
                is_confined: true,
                name,
                parent: self.path(key),
                has_data: *has_data,
                instance: 0,
            })
        });
        places.collect()
    }

    /// Creates the new shared volumes of an app at these places. Fails if one that should have data is not there.
    pub(crate) fn create_shared(
        &self,
        app: &App,
        places: &[SharedDirectory],
        owner: Option<&UnixUser>,
    ) -> io::Result<()> {
        for SharedVolume { name, .. } in &app.shared_volumes {
            let place = places.iter().find(|place| place.id == app.shared_volume_id(name));
            let place =
                place.ok_or_else(|| io::Error::other(format!("its shared volume {name} was deleted")))?;
            if place.name.starts_with(ANCHOR_PREFIX) {
                self.settle_host_path(&place.id, &place.parent)?;
            }
            if place.has_data && !place.path().try_exists()? {
                self.changed.notify_one();
                return Err(io::Error::other(format!(
                    "its shared volume {name} is missing: mount its disk or put back {}. Or go on with a mirror or another copy, which \
                     `clusterctl status` offers, or with a backup. If there is none, remove its apps and then the volume",
                    place.path().display()
                )));
            }
            self.create_one(&place.parent, &place.name, owner)?;
        }
        Ok(())
    }

    /// Makes `user` the owner of all files in each volume whose directory has another owner. The user of a command changes with its
    /// policy or its definition.
    ///
    /// `None` stands for root, for which no file is changed: a command that runs as root may have chosen their owner itself. Only a
    /// directory whose owner is in `NUMBERS` goes to root, so that the next task of that user finds another owner again.
    ///
    /// Fails once `cancelled` is. The directory belongs to root until all files are done, so that the next task begins again,
    /// also one of the earlier user.
    pub fn hand_over(
        &self,
        directory: &Path,
        app: &App,
        user: Option<&UnixUser>,
        cancelled: &CancellationToken,
    ) -> io::Result<()> {
        for volume in app.persistent_volumes().map(|(path, _)| directory.join(path)) {
            let owner = fs::symlink_metadata(&volume)?.uid();
            match user {
                Some(user) if user.uid != owner => {
                    let failed = |error: io::Error| {
                        io::Error::new(
                            error.kind(),
                            format!("giving {} to user {} failed: {error}", volume.display(), user.uid),
                        )
                    };
                    lchown(&volume, Some(0), Some(0)).map_err(failed)?;
                    ConfinedDir::open(&volume)?.chown_tree(user.uid, user.gid, cancelled).map_err(failed)?;
                }
                None if NUMBERS.contains(&owner) => lchown(&volume, Some(0), Some(0))?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Records which runtime uses the existing volumes in `directory`, and returns `None`. If another runtime is recorded and
    /// `may_change` is false, it changes nothing and returns the name of that runtime.
    ///
    /// A task can pass a descriptor of its volume to a process that outlives it. A command and a container could then exchange
    /// descriptors through a socket in the volume, which gives root's rights on the machine.
    pub(crate) fn record_runtime(
        &self,
        directory: &Path,
        runtime: RuntimeKind,
        may_change: bool,
    ) -> io::Result<Option<String>> {
        let _one_at_a_time = self.recording.lock();
        let (record, runtime) = (runtime_record(directory), runtime.to_string());
        match fs::read_link(&record) {
            Ok(last) if last == Path::new(&runtime) => return Ok(None),
            Ok(last) if !may_change => return Ok(Some(last.display().to_string())),
            Ok(_) => fs::remove_file(&record)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        symlink(runtime, record).map(|()| None)
    }
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// Returns the path of the symbolic link whose target is the name of the recorded runtime. It is beside `directory`, because a volume
/// in there can have any name. Unlike a file, a link is created with its content in one step.
fn runtime_record(directory: &Path) -> PathBuf {
    directory.with_added_extension("runtime")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::launch::environment::tests::app;

    pub(super) fn key(owner: &str, member: &str) -> VolumeKey {
        VolumeKey { owner: owner.to_owned(), member: member.to_owned() }
    }

    pub(super) fn with_volume(path: &str) -> App {
        let volume = json!({"containerPath": path, "mode": "RW", "persistent": {"size": 10}});
        app(json!({"container": {"type": "MESOS", "volumes": [volume]}}))
    }

    #[test]
    fn volumes_keep_their_files_until_they_are_removed() {
        let data = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(data.path());
        let (one, other) = (key("/shop/db", "1"), key("/shop/db", "2"));
        assert_eq!(volumes.remove(vec![one.clone()], None), std::slice::from_ref(&one), "there is none");
        for key in [&one, &other] {
            volumes.create(&volumes.path(key), &with_volume("data"), None).unwrap();
        }
        let file = volumes.path(&one).join("data/file");
        fs::write(&file, "x").unwrap();
        volumes.create(&volumes.path(&one), &with_volume("data"), None).unwrap();
        assert!(file.exists());
        assert_eq!(volumes.remove(vec![one.clone()], None), std::slice::from_ref(&one));
        assert!(!volumes.path(&one).exists() && volumes.path(&other).exists());
    }

    #[test]
    fn volumes_go_from_a_command_to_a_container_and_back_only_if_allowed() {
        use RuntimeKind::{Docker, Process};
        let data = tempfile::tempdir().unwrap();
        let (volumes, key) = (Volumes::new(data.path()), key("/shop/db", "1"));
        let directory = volumes.path(&key);
        volumes.create(&directory, &with_volume("data"), None).unwrap();
        for (runtime, may_change, last) in [
            (Process, false, None),
            (Process, false, None),
            (Docker, false, Some("process")),
            (Docker, true, None),
            (Docker, false, None),
            (Process, false, Some("docker")),
        ] {
            assert_eq!(
                volumes.record_runtime(&directory, runtime, may_change).unwrap().as_deref(),
                last,
                "{runtime}"
            );
        }
        volumes.remove(vec![key], None);
        assert_eq!(fs::read_dir(data.path().join(DIR)).unwrap().count(), 0);
    }

    #[test]
    fn the_files_of_a_volume_go_to_the_next_user_and_those_behind_links_do_not() {
        let data = tempfile::tempdir().unwrap();
        let (volumes, app) = (Volumes::new(data.path()), with_volume("data"));
        let (directory, outside) = (volumes.path(&key("/shop/db", "1")), data.path().join("outside"));
        volumes.create(&directory, &app, None).unwrap();
        fs::create_dir_all(outside.join("file")).unwrap();
        fs::create_dir(directory.join("data/d")).unwrap();
        symlink(&outside, directory.join("data/d/link")).unwrap();
        let user = UnixUser { uid: NUMBERS.start, gid: NUMBERS.start, groups: Vec::new() };
        let owner = |path: PathBuf| fs::symlink_metadata(path).unwrap().uid();
        for file in ["data/d/first", "data/d/second"] {
            volumes.hand_over(&directory, &app, None, &CancellationToken::new()).unwrap();
            fs::write(directory.join(file), "written by root").unwrap();
            volumes
                .hand_over(&directory, &app, Some(&user), &CancellationToken::new())
                .expect("run the tests as root");
            assert_eq!(["data", "data/d", file].map(|path| owner(directory.join(path))), [user.uid; 3]);
        }
        assert_eq!([outside.join("file"), outside].map(owner), [0; 2]);
    }

    #[test]
    fn a_change_of_the_owner_ends_with_its_task_and_the_next_task_begins_again() {
        let data = tempfile::tempdir().unwrap();
        let (volumes, app) = (Volumes::new(data.path()), with_volume("data"));
        let directory = volumes.path(&key("/shop/db", "1"));
        let [earlier, later] =
            [NUMBERS.start, NUMBERS.start + 1].map(|id| UnixUser { uid: id, gid: id, groups: Vec::new() });
        volumes.create(&directory, &app, Some(&earlier)).expect("run the tests as root");
        // The later user has got this file already.
        let file = directory.join("data/file");
        fs::write(&file, "").unwrap();
        later.chown(&file).unwrap();
        let cancelled = CancellationToken::new();
        cancelled.cancel();
        assert!(volumes.hand_over(&directory, &app, Some(&later), &cancelled).is_err());

        volumes.hand_over(&directory, &app, Some(&earlier), &CancellationToken::new()).unwrap();
        assert_eq!(fs::metadata(file).unwrap().uid(), earlier.uid);
    }

    #[test]
    fn a_volume_outside_of_its_directory_is_refused() {
        let data = tempfile::tempdir().unwrap();
        let volumes = Volumes::new(data.path());
        for path in ["../x", "/x", "a/b", ".", ""] {
            let directory = volumes.path(&key("/a", "1"));
            assert!(volumes.create(&directory, &with_volume(path), None).is_err(), "{path}");
        }
    }

    #[test]
    fn directory_names_are_short_and_unique() {
        let long = "/a".repeat(200);
        let names = [key(&long, "1"), key(&long, "2"), key("/a/b", "1"), key("/a", "b/1"), key("/a_b", "1")]
            .map(|key| key.directory_name());
        let distinct: std::collections::BTreeSet<_> = names.iter().collect();
        assert_eq!(distinct.len(), names.len());
        assert!(names.iter().all(|name| name.len() < 128 && !name.contains('/')), "{names:?}");
        assert!(names[2].starts_with("a_b_1."), "{}", names[2]);
    }
}
