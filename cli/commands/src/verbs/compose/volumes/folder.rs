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
use blobs::edits::{self, EditList, FileAccess, Fingerprint, short_hash};
use client::{MasterClient, Method};
use compose::Project;
use compose::translate::definition::SharedMount;
use compose::translate::{KeptFolder, LocalPath, Translation};
use transfer::TransferBody;

use super::docker::{self, DockerData};
use super::merge::{Checkout, GitStatus, LocalFile, Merge, Side, SyncRecord};
use crate::args::DataArgs;
use crate::lookups::cluster::path_of;

/// File times are coarse, so a file that has changed this recently may change again without getting another time.
const SETTLE_SECONDS: i64 = 2;
const CONFLICTS_SHOWN_MAX: usize = 10;

/// What `up` does about one folder.
pub struct FolderUpdate {
    name: String,
    folder: KeptFolder,
    volume: Option<VolumeInfo>,
    local: Checkout,
    is_readable: bool,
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
        seed: Option<&str>,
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
            // Without a record nothing is deleted, and each difference is a conflict.
            record: edits::decode(stored.as_slice()).unwrap_or_default(),
            stored,
            merge: Merge::default(),
        };
        if folder.found == LocalPath::Absent {
            return Ok(update);
        }
        update.read(project)?;
        let is_seed = |seed| {
            blobs::scan(&folder.path, blobs::ScanMode::Plain)
                .is_ok_and(|scan| scan.tree.id().to_string() == seed)
        };
        let Some(volume) = volume.filter(|_| !(update.stored.is_empty() && seed.is_some_and(is_seed))) else {
            update.record = SyncRecord::of_copy(&update.local);
            return Ok(update);
        };
        let chosen = |path: &Path| choice(args, &folder.path.join(path));
        let paths = update.record.edited(&update.local, chosen);
        let question = edits::encode(&paths)?;
        let found: Vec<Fingerprint> =
            edits::decode(&*sync(master, volume, "compare", || question.clone().into()).await?)?;
        let remote = paths.into_iter().zip(found).collect();
        update.merge = update.record.merge(&update.local, remote, chosen);
        Ok(update)
    }

    fn read(&mut self, project: &Project) -> anyhow::Result<()> {
        // A new clone at the same path is another checkout.
        let home = fs::metadata(&project.directory)?;
        let born = home.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        self.local.id = short_hash(&edits::encode(&(home.ino(), born, project.directory.as_os_str()))?);
        let tracked = git_paths(&self.folder.path, "--cached");
        let untracked = git_paths(&self.folder.path, "--others");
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
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => self.is_readable = false,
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

    /// Returns why the folder cannot be sent.
    pub async fn obstacles(&self, project: &Project, only_plans: bool) -> Option<String> {
        let KeptFolder { path, shown, only, .. } = &self.folder;
        let Merge { edits, conflicts } = &self.merge;
        if !conflicts.is_empty() {
            let files = conflicts.iter().take(CONFLICTS_SHOWN_MAX).map(|file| {
                only.as_ref()
                    .map_or_else(|| Path::new(shown).join(file).display().to_string(), |_| shown.clone())
            });
            let more = if conflicts.len() > CONFLICTS_SHOWN_MAX { " and more" } else { "" };
            return Some(format!(
                "both this folder and the cluster have changed {}{more}. Choose with --keep-local PATH or --keep-cluster PATH, for a \
                 file or a folder; for an outdated copy of a database, `--keep-cluster {}`",
                Vec::from_iter(files).join(", "),
                crate::host::shell::quote(&shown.to_string())
            ));
        }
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

    /// Says if edits may be left out.
    pub fn note_unreadable(&self) {
        if !self.is_readable && !self.is_first_copy() {
            super::note(&format!(
                "edits of the files in {} that you may not read are not sent",
                self.folder.shown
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

    pub fn revision_of(&self, mount: &SharedMount) -> u64 {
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
        let sent = sync(master, &volume, "edit", body).await;
        sent.map(drop)
            .with_context(|| format!("cannot send the edits of {}, so nothing was deployed", folder.shown))
    }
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
fn git_paths(folder: &Path, kind: &str) -> Option<BTreeSet<PathBuf>> {
    let listed =
        Command::new("git").current_dir(folder).args(["ls-files", "-z", "--exclude-standard", kind]).output();
    let listed = listed.ok().filter(|listed| listed.status.success())?.stdout;
    let files = listed.split(|byte| *byte == 0).map(|path| Path::new(OsStr::from_bytes(path)));
    Some(files.flat_map(Path::ancestors).map(Path::to_owned).collect())
}
