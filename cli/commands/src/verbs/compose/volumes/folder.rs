//! Reads a local folder, and sends it or its edits to its volume.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::{Context, ensure};
use api::VolumeInfo;
use base::limits::MANIFEST_BYTES_MAX;
use blobs::edits::{self, EditList, FileAccess, FileEdit, Fingerprint, short_hash};
use client::{MasterClient, Method};
use compose::Project;
use compose::translate::definition::SharedMount;
use compose::translate::{KeptFolder, LocalPath, Translation};
use system::shell::quote;
use transfer::TransferBody;

use super::databases;
use super::docker::{self, DockerData};
use super::merge::{Checkout, GitStatus, LocalFile, Merge, Side, SyncRecord};
use crate::args::DataArgs;
use crate::lookups::cluster::path_of;

/// File times are coarse, so a file that has changed this recently may change again without getting another time.
const SETTLE_SECONDS: i64 = 2;
const FILES_SHOWN_MAX: usize = 5;

/// What `up` does about one folder.
pub(crate) struct FolderUpdate {
    name: String,
    folder: KeptFolder,
    volume: Option<VolumeInfo>,
    local: Checkout,
    is_readable: bool,
    /// The files that git tracks and the user may not read, and their directories.
    unreadable_sources: Vec<PathBuf>,
    /// The record as the volume has it.
    stored: Vec<u8>,
    record: SyncRecord,
    merge: Merge,
}

/// Returns the side that the most specific option chooses for a local path.
pub fn choice(args: &DataArgs, path: &Path) -> Option<Side> {
    let sides = [(&args.keep_cluster, Side::Cluster), (&args.keep_local, Side::Local)];
    path.ancestors()
        .find_map(|outer| Some(sides.iter().find(|(paths, _)| paths.iter().any(|given| given == outer))?.1))
}

impl FolderUpdate {
    /// `seed` is the id of the upload from which 0.4 has filled the volume.
    pub async fn plan(
        master: &MasterClient,
        project: &Project,
        name: &str,
        folder: &KeptFolder,
        volume: Option<&VolumeInfo>,
        seed: Option<base::ids::TreeId>,
        args: &DataArgs,
    ) -> anyhow::Result<Self> {
        let stored = match volume {
            Some(volume) => sync(master, volume, "record", TransferBody::default).await?,
            None => Vec::new(),
        };
        let mut update = Self {
            name: name.to_owned(),
            folder: folder.clone(),
            volume: volume.cloned(),
            local: Checkout::default(),
            is_readable: true,
            unreadable_sources: Vec::new(),
            // Without a record nothing is deleted, and each difference is a conflict.
            record: edits::decode(stored.as_slice()).unwrap_or_default(),
            stored,
            merge: Merge::default(),
        };
        if folder.found == LocalPath::Absent {
            return Ok(update);
        }
        update.read(project)?;
        let is_seed =
            |seed| blobs::scan(&folder.path, blobs::ScanMode::Plain).is_ok_and(|scan| scan.tree.id() == seed);
        let Some(volume) = volume.filter(|_| !(update.stored.is_empty() && seed.is_some_and(is_seed))) else {
            update.record = SyncRecord::of_copy(&update.local);
            // Docker reads them for the first copy.
            update.unreadable_sources.clear();
            return Ok(update);
        };
        let chosen = |path: &Path| choice(args, &folder.path.join(path));
        update.unreadable_sources.retain(|path| chosen(path) != Some(Side::Cluster));
        let Self { local, record, .. } = &mut update;
        let edited = record.edited(local, chosen);
        local.databases = databases::find(folder, &edited);
        local.is_for_command = args.is_for_command && volume.shared_by.iter().all(Vec::is_empty);

        let candidates = record.candidates(local, edited, chosen);
        let logs = candidates.iter().flat_map(|path| record.logs_of(local, path));
        let paths: Vec<OsString> = candidates.iter().cloned().chain(logs).collect();
        let question = edits::encode(&paths)?;
        let found: Vec<Fingerprint> =
            edits::decode(&*sync(master, volume, "compare", || question.clone().into()).await?)?;
        let remote = paths.into_iter().zip(found).collect();
        update.merge = record.merge(local, &candidates, &remote, chosen);
        Ok(update)
    }

    fn read(&mut self, project: &Project) -> anyhow::Result<()> {
        // A new clone at the same path is another checkout.
        let home = fs::metadata(&project.directory)?;
        let born = home.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        self.local.id = short_hash(&edits::encode(&(home.ino(), born, project.directory.as_os_str()))?);
        let tracked = git_paths(&self.folder.path, &["--cached", "--recurse-submodules"]);
        let untracked = git_paths(&self.folder.path, &["--others", "--exclude-standard"]);
        self.local.is_in_git = tracked.is_some();
        self.local.committed_at = commit_time(&self.folder.path).unwrap_or(0);
        let mut open = vec![PathBuf::new()];
        while let Some(path) = open.pop() {
            let git = match tracked.as_ref().zip(untracked.as_ref()) {
                Some((tracked, _)) if tracked.contains(&path) => GitStatus::Tracked,
                Some((_, untracked)) if !untracked.contains(&path) => GitStatus::Ignored,
                _ => GitStatus::Untracked,
            };
            if is_sent(&self.folder, &path) && !path.ends_with(".git") {
                match self.read_file(&path, git, &mut open) {
                    Ok(file) if file.content == Fingerprint::Special => {}
                    Ok(file) => {
                        self.local.files.insert(path.into(), file);
                        continue;
                    }
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                        self.is_readable = false;
                        let sources = tracked
                            .iter()
                            .flatten()
                            .filter(|it| it.starts_with(&path) && !is_placeholder(it));
                        let is_file = self.folder.path.join(&path).is_file();
                        self.unreadable_sources.extend(sources.filter(|it| is_file || **it != path).cloned());
                    }
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(error).context(path.display().to_string()),
                }
            }
            self.local.skipped.insert(path);
        }
        let most = blobs::limits::TREE_ENTRIES_MAX;
        ensure!(self.local.files.len() <= most, "it has more than {most} files");
        Ok(())
    }

    /// Adds the entries of a directory to `open`.
    fn read_file(&self, path: &Path, git: GitStatus, open: &mut Vec<PathBuf>) -> io::Result<LocalFile> {
        let whole = self.folder.path.join(path);
        let found = fs::symlink_metadata(&whole)?;
        for entry in found.is_dir().then(|| fs::read_dir(&whole)).transpose()?.into_iter().flatten() {
            open.push(path.join(entry?.file_name()));
        }
        let mark =
            short_hash(&edits::encode(&(found.ino(), found.len(), found.ctime(), found.ctime_nsec()))?);
        let is_settled =
            found.ctime() + SETTLE_SECONDS < UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64;
        let content = match self.record.seen(self.local.id, &OsString::from(path)) {
            Some(seen) if seen.change_mark == Some(mark) => seen.content,
            _ => Fingerprint::of(&self.folder.path, path)?,
        };
        Ok(LocalFile {
            content,
            access: FileAccess::of(&found),
            git,
            change_mark: is_settled.then_some(mark),
        })
    }

    fn is_first_copy(&self) -> bool {
        self.volume.is_none() && self.folder.found != LocalPath::Absent
    }

    /// Returns the paths of files in the folder, as the project writes them.
    fn listed(&self, files: &[impl AsRef<Path>]) -> String {
        let KeptFolder { shown, only, .. } = &self.folder;
        if only.is_some() {
            return shown.clone();
        }
        let first =
            files.iter().take(FILES_SHOWN_MAX).map(|file| Path::new(shown).join(file).display().to_string());
        let more = if files.len() > FILES_SHOWN_MAX { " and more" } else { "" };
        Vec::from_iter(first).join(", ") + more
    }

    /// Returns the options that choose a side for these files. Many are named by the directory that has them all.
    fn options(&self, option: &str, files: &[impl AsRef<Path>]) -> String {
        let mut named: Vec<&Path> = files.iter().map(AsRef::as_ref).collect();
        if named.len() > FILES_SHOWN_MAX {
            let common = named[0].ancestors().find(|outer| named.iter().all(|file| file.starts_with(outer)));
            named = Vec::from_iter(common);
        }
        let here = std::env::current_dir().unwrap_or_default();
        let options = named.into_iter().map(|file| {
            let whole = self.folder.path.join(file);
            let path =
                whole.strip_prefix(&here).map_or_else(|_| whole.clone(), |inner| Path::new(".").join(inner));
            format!("{option} {}", quote(&path.to_string_lossy()))
        });
        Vec::from_iter(options).join(" ")
    }

    /// Returns the decisions that the user has to make before the folder can be sent.
    fn open_choices(&self) -> Vec<String> {
        let Merge { conflicts, undecided, database_parts, .. } = &self.merge;
        let choose = |files: &[PathBuf]| {
            format!(
                "`{}` leaves the cluster's version, and `{}` sends yours and sets aside what tasks have written",
                self.options("--keep-cluster", files),
                self.options("--keep-local", files)
            )
        };
        let mut errors = Vec::new();
        if !conflicts.is_empty() {
            errors.push(format!(
                "you have changed {}, and the cluster's version may have changed too: {}",
                self.listed(conflicts),
                choose(conflicts)
            ));
        }
        if !undecided.is_empty() {
            errors.push(format!(
                "you have changed {}, which git does not track: {}. To decide for good, use `git add` or .gitignore, or mount \
                 sources with `:ro`",
                self.listed(undecided),
                choose(undecided)
            ));
        }
        if !database_parts.is_empty() {
            errors.push(format!(
                "single files cannot replace those of the database in {}: `clusterctl volumes restore {} FILE` replaces all of it \
                 with a tar archive whose top directory is {}",
                self.folder.shown,
                self.volume.as_ref().map_or(&self.name, |volume| &volume.owner),
                self.name
            ));
        }
        if !self.unreadable_sources.is_empty() {
            errors.push(format!(
                "git tracks {}, which you may not read: `{}` leaves the cluster's version",
                self.listed(&self.unreadable_sources),
                self.options("--keep-cluster", &self.unreadable_sources)
            ));
        }
        errors
    }

    /// Returns why the folder cannot be sent.
    pub async fn obstacles(&self, project: &Project, only_plans: bool) -> Vec<String> {
        let choices = self.open_choices();
        if choices.is_empty() {
            Vec::from_iter(self.local_writer(project, only_plans).await)
        } else {
            choices
        }
    }

    /// Returns an error if a local container can write to data that is to be sent.
    async fn local_writer(&self, project: &Project, only_plans: bool) -> Option<String> {
        let KeptFolder { path, shown, only, .. } = &self.folder;
        let edits = &self.merge.edits;
        let sends_data = self.is_first_copy()
            || edits.iter().any(|edit| self.local.file(&edit.path).git != GitStatus::Tracked);
        let real = path
            .join(only.as_deref().unwrap_or(Path::new(".")))
            .canonicalize()
            .ok()
            .filter(|_| sends_data && !only_plans)?;
        let overlaps = |mount: &docker::ContainerMount| {
            let source = mount.source.canonicalize().unwrap_or_else(|_| mount.source.clone());
            // A container that has the whole home directory is a tool, and may be running this program.
            source.starts_with(&real)
                || real.starts_with(&source) && mount.source.starts_with(&project.directory)
        };
        docker::writer_of(shown, overlaps).await
    }

    /// Says which local edits the cluster does not get.
    pub(crate) fn note_unsent(&self, args: &DataArgs) {
        let mut unsent = self.record.unsent(&self.local);
        unsent.retain(|path| {
            choice(args, &self.folder.path.join(path)).is_none() && databases::database_of_log(path).is_none()
        });
        if !unsent.is_empty() && !self.local.is_for_command {
            super::note(&format!(
                "your version of {} stays local, since git does not track it. `{}` sends it, and so does a mount with `:ro`",
                self.listed(&unsent),
                self.options("--keep-local", &unsent)
            ));
        }
    }

    /// Says what is sent, if anything.
    pub fn summary(&self) -> Option<String> {
        let shown = &self.folder.shown;
        match self.merge.edits.len() {
            0 => self.is_first_copy().then(|| shown.clone()),
            1 => Some(format!("1 change in {shown}")),
            count => Some(format!("{count} changes in {shown}")),
        }
    }

    /// Whether the edits replace something that a task has written to the volume of a mount.
    pub(crate) fn replaces_writes_in(&self, mount: &SharedMount) -> bool {
        mount.name == self.name && self.merge.replaces_writes
    }

    /// Whether the edits replace or delete any file of a mount.
    pub(crate) fn replaces_files_in(&self, mount: &SharedMount) -> bool {
        let part = mount.sub_path.as_deref().unwrap_or(Path::new(""));
        let replaces = |edit: &FileEdit| {
            Path::new(&edit.path).starts_with(part) && matches!(edit.content, Some((Fingerprint::File(_), _)))
        };
        mount.name == self.name && self.merge.edits.iter().any(replaces)
    }

    pub(crate) fn revision_of(&self, mount: &SharedMount) -> u64 {
        let part = mount.sub_path.as_deref().unwrap_or(Path::new(""));
        if mount.name == self.name { self.record.revision_of(part) } else { 0 }
    }

    pub async fn send(self, master: &MasterClient, translation: &Translation) -> anyhow::Result<()> {
        let name = &self.name;
        let folder = &self.folder;
        let record = edits::encode(&self.record)?;
        if folder.found == LocalPath::Absent || record == self.stored {
            return Ok(());
        }
        let volume = match self.volume {
            Some(volume) => volume,
            None if self.is_readable => {
                let archive = || {
                    let folder = folder.clone();
                    let top = PathBuf::from(name);
                    TransferBody::written_by(move |out| {
                        blobs::pack_selection(&folder.path, &top, &|path| is_sent(&folder, path), out)
                    })
                };
                super::fill(master, translation, name, archive).await?
            }
            None => {
                let data = DockerData::open(&folder.path.to_string_lossy(), name).await;
                let data =
                    data.with_context(|| format!("neither you nor Docker can read all of {}", folder.shown))?;
                super::fill(master, translation, name, || data.archive()).await?
            }
        };
        let replaces_writes = self.merge.replaces_writes;
        let list = EditList { edits: self.merge.edits, based_on: short_hash(&self.stored), record };
        if self.local.files.is_empty() {
            // Not even the folder itself can be read.
            return Ok(());
        }
        let body = || {
            let list = list.clone();
            let source = folder.path.clone();
            TransferBody::written_by(move |out| list.write(&source, out))
        };
        let step = if replaces_writes { "replace" } else { "edit" };
        let sent = sync(master, &volume, step, body).await;
        sent.with_context(|| format!("cannot send all edits of {}, so nothing was deployed", folder.shown))?;
        if replaces_writes {
            super::note(&format!(
                "what tasks had written to the replaced files of {} is set aside: `clusterctl volumes copies` lists it",
                folder.shown
            ));
        }
        Ok(())
    }
}

fn is_placeholder(path: &Path) -> bool {
    crate::verbs::compose::local::PLACEHOLDERS.iter().any(|name| path.ends_with(name))
}

/// Inner volumes are left out, and so are the placeholders of an empty folder, beside which databases refuse to start.
fn is_sent(folder: &KeptFolder, path: &Path) -> bool {
    path.as_os_str().is_empty()
        || folder.found == LocalPath::Directory
            && folder.only.as_ref().is_none_or(|only| only == path)
            && !folder.inner.iter().any(|inner| inner == path)
}

async fn sync(
    master: &MasterClient,
    volume: &VolumeInfo,
    step: &str,
    body: impl Fn() -> TransferBody,
) -> anyhow::Result<Vec<u8>> {
    let answer =
        master.transfer(Method::POST, &format!("{}/sync?step={step}", path_of(volume)), body).await?;
    Ok(answer.into_bytes(MANIFEST_BYTES_MAX).await?)
}

fn commit_time(folder: &Path) -> Option<u64> {
    let log = Command::new("git")
        .current_dir(folder)
        .args(["log", "-1", "--no-show-signature", "--format=%ct"])
        .output()
        .ok()?;
    String::from_utf8_lossy(&log.stdout).trim().parse().ok()
}

/// Returns the files that git lists, with their directories; `None` outside of a repository.
fn git_paths(folder: &Path, options: &[&str]) -> Option<BTreeSet<PathBuf>> {
    let listed = Command::new("git").current_dir(folder).args(["ls-files", "-z"]).args(options).output();
    let listed = listed.ok().filter(|listed| listed.status.success())?.stdout;
    let files = listed.split(|byte| *byte == 0).map(|path| Path::new(OsStr::from_bytes(path)));
    Some(files.flat_map(Path::ancestors).map(Path::to_owned).collect())
}
