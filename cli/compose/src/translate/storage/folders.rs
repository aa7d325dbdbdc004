//! Decides whether a local path is copied for each task or kept in a volume.
//!
//! Each writable folder has a volume of its own, unless an existing volume contains it. A mount of a folder also mounts the volumes
//! within it. So no change of a project moves a file from one volume to another.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::{LocalStorage, MountSource, ServiceMount, StoragePlan};
use crate::project::Project;
use crate::translate::LocalPath;
use crate::translate::definition::{Files, SharedMount};
use crate::translate::draft::AppDraft;
use crate::translate::names::of_path;
use crate::translate::setting::Setting;

/// The beginning of the names of volumes of folders.
const WRITTEN: &str = "dir.";
/// The same for a folder that tasks only read, but that is missing or has volumes within it.
const READ: &str = "view.";

/// The same for a single file that tasks write to.
pub(super) const FILE: &str = "file.";

/// A local folder whose content is in a shared volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptFolder {
    /// Where it is.
    pub path: PathBuf,
    /// What is there.
    pub found: LocalPath,
    /// Its path from the project's directory, such as `./data`.
    pub shown: String,
    /// The relative paths in it that belong to other volumes.
    pub inner: Vec<PathBuf>,
    /// Set if the volume has only this file of the folder. `shown` is then the file.
    pub only: Option<PathBuf>,
}

/// Returns the name that a part of a folder's volume has as a volume of its own.
pub fn nested_volume(volume: &str, part: &str) -> String {
    format!("{volume}{}{}", if volume == WRITTEN { "" } else { "--" }, of_path(part))
}

/// Reads `x-persistent` of a service or a project: a flag for all mounts, or a list of folders to keep.
pub(super) fn persistence(project: &Project, setting: &Setting<'_>, source: &MountSource) -> Option<bool> {
    let is_listed = |path: &String| *source == MountSource::Local(project.directory.join(path));
    match setting.value.is_array() {
        true => setting.texts().iter().any(is_listed).then_some(true),
        false => setting.parsed("true, false or a list of paths"),
    }
}

impl StoragePlan<'_> {
    /// Returns the folders that have or get a volume which tasks write to.
    pub(super) fn kept_folders(&self, drafts: &[AppDraft<'_>]) -> BTreeSet<PathBuf> {
        let names = self.surroundings.volumes.iter().filter_map(|name| name.strip_prefix(WRITTEN));
        let existing: BTreeSet<PathBuf> =
            names.map(|name| self.path_named(name)).filter(|path| self.is_folder(path)).collect();
        let new = self.local_mounts().filter(|(mount, path)| {
            (!mount.is_read_only || mount.is_persistent == Some(true))
                && !self.is_copied(&drafts[mount.user], mount, path)
                && !path.ancestors().any(|outer| existing.contains(outer))
        });
        new.map(|(_, path)| path.to_owned()).chain(existing.iter().cloned()).collect()
    }

    fn local_mounts(&self) -> impl Iterator<Item = (&ServiceMount<'_>, &Path)> {
        self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Local(path) => Some((mount, path.as_path())),
            _ => None,
        })
    }

    fn is_folder(&self, path: &Path) -> bool {
        !matches!((self.surroundings.local_path)(path), LocalPath::File(_) | LocalPath::Special)
    }

    /// Whether a mount gets a copy, whoever writes to its path.
    fn is_copied(&self, draft: &AppDraft<'_>, mount: &ServiceMount<'_>, path: &Path) -> bool {
        let has_volume = |outer: &Path| {
            self.surroundings.volumes.contains(&format!("{WRITTEN}{}", of_path(&self.relative(outer))))
        };
        let is_spread = needs_several_machines(draft)
            && (self.surroundings.local_path)(path) == LocalPath::Directory
            && (mount.is_read_only || !path.ancestors().any(has_volume));
        !self.is_folder(path) || mount.is_persistent.map_or(is_spread, |is_kept| !is_kept)
    }

    /// Returns the path from the project's directory, which is the same in each checkout.
    fn relative(&self, path: &Path) -> String {
        let mut around = self.project.directory.ancestors().enumerate();
        let (up, inner) =
            around.find_map(|(up, base)| Some((up, path.strip_prefix(base).ok()?))).unwrap_or((0, path));
        "../".repeat(up) + &inner.to_string_lossy()
    }

    fn shown(&self, path: &Path) -> String {
        let relative = self.relative(path);
        if relative.starts_with("../") { relative } else { format!("./{relative}") }
    }

    /// Returns the folder of a volume. A name can stand for several paths, so those that the project mounts come first.
    fn path_named(&self, name: &str) -> PathBuf {
        let mut known = self.local_mounts().flat_map(|(_, path)| path.ancestors());
        if let Some(path) = known.find(|path| of_path(&self.relative(path)) == name) {
            return path.to_owned();
        }
        name.split("--").fold(self.project.directory.clone(), |path, part| match part {
            ".." => path.parent().unwrap_or(&path).to_owned(),
            _ => path.join(part),
        })
    }

    fn kept_within<'p>(&'p self, path: &'p Path) -> impl Iterator<Item = &'p Path> {
        self.kept
            .iter()
            .filter(move |kept| *kept != path)
            .filter_map(move |kept| kept.strip_prefix(path).ok())
    }

    pub(super) fn add_local(
        &self,
        draft: &mut AppDraft<'_>,
        mount: &ServiceMount<'_>,
        path: &Path,
        storage: &mut LocalStorage,
    ) {
        let setting = &mount.setting;
        let found = (self.surroundings.local_path)(path);
        let shown = self.shown(path);
        // The agent makes the directory, so it needs no label and has no mounts below it.
        ["bind", "volume.nocopy"].iter().for_each(|key| setting.at(key).accept());
        if found == LocalPath::Special {
            return setting
                .refuse(&format!("{shown} is a socket, a pipe or a device, which cannot be shipped"));
        }
        if found == LocalPath::Absent && setting.at("bind.create_host_path").value == false {
            return setting.reject(format!("mounts {shown}, which does not exist"));
        }
        let outer = path.ancestors().find(|outer| self.kept.contains(*outer));
        if self.is_kept_file(path) && !needs_several_machines(draft) {
            return match outer.filter(|_| !self.surroundings.volumes.contains(&self.file_volume(path))) {
                Some(outer) => self.add_folder(draft, mount, outer, path, storage),
                None => self.add_file(draft, mount, path, storage),
            };
        }
        let is_written = outer.is_some() || self.kept_within(path).next().is_some();
        if found == LocalPath::Absent && (!is_written || path.extension().is_some()) {
            setting.warn(format!("mounts a directory, since {shown} does not exist"));
        }
        if self.is_copied(draft, mount, path) || !is_written && found != LocalPath::Absent {
            if found == LocalPath::Directory
                && mount.is_persistent.is_none()
                && (is_written || !mount.is_read_only)
            {
                return setting.refuse(&format!(
                    "the service needs several machines, so its tasks cannot share what is written to {shown}. Add `:ro` to all \
                     mounts of it, or `x-persistent: false` for a copy in each task"
                ));
            }
            if matches!(found, LocalPath::File(_)) && !mount.is_read_only && mount.is_persistent.is_none() {
                setting.warn(format!("gives each new task a fresh copy of {shown}. Add `x-persistent: true` if the service writes to it, or else `:ro`"));
                storage.copied_files.insert((draft.name.clone(), mount.target.clone()), path.to_owned());
            }
            return match found {
                LocalPath::Absent => draft.parameter("volume", &mount.target),
                _ => draft.app.files.push(Files {
                    source: Some(path.to_owned()),
                    target: mount.target.clone(),
                    read_only: mount.is_read_only,
                    ..Files::default()
                }),
            };
        }
        if needs_several_machines(draft) && (found == LocalPath::Directory || !draft.is_global()) {
            return setting.refuse(&format!(
                "{shown} would be kept on one machine, and the service needs several. Add `:ro`, or `x-persistent: false` for a \
                 copy that ends with each task"
            ));
        }
        self.add_folder(draft, mount, outer.unwrap_or(path), path, storage);
        for inner in self.kept_within(path) {
            let target = Path::new(&mount.target).join(inner);
            let is_hidden = self.mounts.iter().filter(|other| other.user == mount.user).any(|other| {
                target.starts_with(&other.target) && !Path::new(&mount.target).starts_with(&other.target)
            });
            if !is_hidden {
                let mount = ServiceMount { target: target.display().to_string(), ..mount.clone() };
                self.add_folder(draft, &mount, &path.join(inner), &path.join(inner), storage);
            }
        }
    }

    /// Whether a single file has or gets a volume. Most that are mounted without `:ro` are settings, which should tie no service to
    /// a machine. But an empty one can only be meant for writing, and so can a database.
    fn is_kept_file(&self, path: &Path) -> bool {
        let mut mounts = self.local_mounts().filter(|(_, own)| *own == path).map(|(mount, _)| mount);
        let exists = self.surroundings.volumes.contains(&self.file_volume(path));
        let has_data = |bytes| {
            let is_database =
                path.extension().is_some_and(|it| ["db", "sqlite", "sqlite3"].iter().any(|end| it == *end));
            bytes == 0 || is_database || path.ends_with("acme.json")
        };
        match (self.surroundings.local_path)(path) {
            LocalPath::File(bytes) => mounts
                .any(|mount| mount.is_persistent.unwrap_or(exists || !mount.is_read_only && has_data(bytes))),
            LocalPath::Absent => exists,
            _ => false,
        }
    }

    fn file_volume(&self, path: &Path) -> String {
        format!("{FILE}{}", of_path(&self.relative(path)))
    }

    fn add_file(
        &self,
        draft: &mut AppDraft<'_>,
        mount: &ServiceMount<'_>,
        path: &Path,
        storage: &mut LocalStorage,
    ) {
        let (name, only) = (self.file_volume(path), path.file_name().map(PathBuf::from));
        let is_absent = (self.surroundings.local_path)(path) == LocalPath::Absent;
        let kept = KeptFolder {
            path: path.parent().unwrap_or(path).to_owned(),
            found: if is_absent { LocalPath::Absent } else { LocalPath::Directory },
            shown: self.shown(path),
            inner: Vec::new(),
            only: only.clone(),
        };
        storage.folders.insert(name.clone(), kept);
        let volume = SharedMount { name, sub_path: only, no_copy: true, ..SharedMount::default() };
        self.add_volume(draft, mount, volume, |other| other.source == mount.source);
    }

    /// Mounts `path`, which is in the volume of `folder`.
    fn add_folder(
        &self,
        draft: &mut AppDraft<'_>,
        mount: &ServiceMount<'_>,
        folder: &Path,
        path: &Path,
        storage: &mut LocalStorage,
    ) {
        let prefix = if self.kept.contains(folder) { WRITTEN } else { READ };
        let name = format!("{prefix}{}", of_path(&self.relative(folder)));
        let kept = KeptFolder {
            path: folder.to_owned(),
            found: (self.surroundings.local_path)(folder),
            shown: self.shown(folder),
            inner: self.kept_within(folder).map(Path::to_owned).collect(),
            only: None,
        };
        if let Some(other) = storage.folders.insert(name.clone(), kept).filter(|other| other.path != folder) {
            mount.setting.reject(format!("would be the same volume as {}: rename one of them", other.shown));
        }
        let sub_path = path.strip_prefix(folder).ok().filter(|_| path != folder).map(Path::to_owned);
        let volume = SharedMount { name, sub_path, no_copy: true, ..SharedMount::default() };
        let is_sharer = |other: &ServiceMount<'_>| matches!(&other.source, MountSource::Local(theirs) if theirs.starts_with(folder));
        self.add_volume(draft, mount, volume, is_sharer);
    }
}

fn needs_several_machines(draft: &AppDraft<'_>) -> bool {
    let is_spread =
        |[_, operator, most]: &[String; 3]| operator == "MAX_PER" && most.parse().ok() < draft.app.instances;
    draft.is_global()
        || draft.app.members
        || draft.app.autoscale.is_some()
        || draft.app.constraints.iter().any(is_spread)
}
