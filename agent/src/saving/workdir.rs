//! Finds the results and the checkpoint that a container has written to its working directory, where that is not its sandbox.
//!
//! An agent that may do so opens the directory through a process of the container, and reads it like a sandbox. The handle stays
//! usable after the exit. Otherwise, and where links or mounts are in the way, each look is a copy that Docker makes. Such a copy has
//! times only in whole seconds.

use std::fs;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use fs_tree::ConfinedDir;
use spec::app::{App, ResultsSpec, TaskFiles, Volume};
use spec::job::saved_files::sandbox_path;
use system::disk_space::DiskSpace;
use tar::EntryType;
use transfer::{TransferError, TransferResult};

use super::listing::{FileListing, FileVersion, WORKDIR_INPUTS_FILE, WORKDIR_RESTORED_FILE};
use super::{TaskSaver, WAIT_RETRY_PAUSE};
use crate::host::free_space::SpaceGuard;
use crate::sandbox::SANDBOX;
use crate::sandbox::task_files::mount_links;
use crate::sandbox::workdir::{FoundFiles, WorkdirPlan, outermost, restored_dir};

/// Longest time for which the saver waits for Docker, and with it the report of an exit.
const DOCKER_PATIENCE: Duration = Duration::from_secs(30);

/// Whether a task may begin in another directory than its sandbox. Only its image knows for sure.
pub(crate) fn may_work_elsewhere(app: &App) -> bool {
    app.image().is_some() && !app.files.iter().any(TaskFiles::is_workdir)
}

/// Returns where a container has volumes and host paths outside its sandbox.
pub(crate) fn volume_targets(app: &App) -> Vec<PathBuf> {
    let mut targets: Vec<&str> = app.shared_volumes.iter().map(|volume| volume.target.as_str()).collect();
    if let Some(container) = &app.container {
        targets.extend(container.volumes.iter().map(Volume::container_path));
        let parameters = container.docker.iter().flat_map(|docker| &docker.parameters);
        for parameter in parameters.filter(|it| matches!(it.key.as_str(), "volume" | "v" | "mount")) {
            // The sources among these are the targets of no mount.
            targets.extend(parameter.value.split([':', ',', '=']));
        }
    }
    targets.into_iter().filter(|target| target.starts_with('/')).map(PathBuf::from).collect()
}

/// The working directory of one container.
pub(super) struct Workdir {
    /// In the container.
    path: PathBuf,
    /// The paths that are looked for.
    pub(super) roots: Vec<PathBuf>,
    handle: Option<Arc<ConfinedDir>>,
    /// See [`WorkdirPlan::only_user`].
    pub(super) only_user: Option<u32>,
    /// What earlier attempts of the instance have written.
    pub(super) restored: FileListing,
    /// What comes from the image, a mount or another instance.
    pub(super) inputs: FileListing,
    /// See [`FoundFiles::older_than`].
    inputs_before: Option<i64>,
}

/// The files at some roots of a working directory.
pub(super) struct WorkdirView {
    pub(super) dir: Arc<ConfinedDir>,
    /// Set if `dir` is a copy.
    copy: Option<CopyDir>,
    pub(super) written: FileListing,
    /// The inputs that are as they were.
    pub(super) unchanged: FileListing,
}

impl WorkdirView {
    pub(super) fn is_copy(&self) -> bool {
        self.copy.is_some()
    }
}

/// A directory that is deleted with this.
struct CopyDir(PathBuf);

impl Drop for CopyDir {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // It may be large, and this may be a thread of the async runtime.
        let _deleted_with_the_sandbox = std::thread::Builder::new().spawn(move || fs::remove_dir_all(path));
    }
}

impl TaskSaver {
    /// Returns the working directory, in which these paths are looked for; `None` if it is the sandbox.
    pub(super) async fn workdir(&self, paths: &[String]) -> TransferResult<Option<Workdir>> {
        let Some(files) = self.runtime.container_files() else { return Ok(None) };
        if paths.is_empty() || self.app.files.iter().any(TaskFiles::is_workdir) {
            return Ok(None);
        }
        let began = tokio::time::Instant::now();
        let found = loop {
            match files.workdir(&self.task).await {
                // Containers may outlast a restart of Docker.
                Err(TransferError::Unavailable(_)) if began.elapsed() < DOCKER_PATIENCE => {
                    tokio::time::sleep(WAIT_RETRY_PAUSE).await;
                }
                answer => break answer?,
            }
        };
        let Some(found) = found else { return Ok(None) };
        let paths: Vec<PathBuf> = paths.iter().filter_map(|path| sandbox_path(path)).collect();
        let roots = outermost(&paths, &found.path);
        // A handle loses the mounts below it when the container exits.
        let is_in_the_way = |mount: &PathBuf| {
            let Ok(mount) = mount.strip_prefix(&found.path) else { return false };
            !mount.as_os_str().is_empty()
                && roots.iter().any(|root| root.starts_with(mount) || mount.starts_with(root))
        };
        let pid = if found.mounts.iter().any(is_in_the_way) { None } else { found.pid };

        let opening = self.in_sandbox(move |sandbox| {
            // An agent of 0.7 has started it, and has not noted what is the task's to save.
            let (Some(plan), Some(before)) = (WorkdirPlan::read(sandbox), FoundFiles::read(sandbox)) else {
                return Ok(None);
            };
            // The container has its own copy by now.
            let _deleted_before = fs::remove_dir_all(restored_dir(sandbox));
            let mut inputs = FileListing::default();
            for file in &before.files {
                let version = FileVersion { inode: 0, size: file.size, modified: (file.modified, 0) };
                inputs.insert(file.path.clone().into(), version);
            }
            let of_other_instance = FileListing::read(sandbox, WORKDIR_INPUTS_FILE).unwrap_or_default();
            Ok(Some(Workdir {
                handle: pid.and_then(|pid| open_through(pid, &found.path, sandbox).ok()).map(Arc::new),
                path: found.path,
                roots,
                only_user: plan.only_user,
                restored: FileListing::read(sandbox, WORKDIR_RESTORED_FILE).unwrap_or_default(),
                inputs: of_other_instance.or(&inputs),
                inputs_before: before.older_than,
            }))
        });
        Ok(opening.await?)
    }

    /// Lists some of the roots of the working directory.
    pub(super) async fn view(&self, workdir: &Workdir, roots: &[PathBuf]) -> TransferResult<WorkdirView> {
        if let Some(dir) = &workdir.handle
            && let Some(listed) = list(dir, roots).await?
        {
            let (written, unchanged) = workdir.sort_out(&listed);
            return Ok(WorkdirView { dir: dir.clone(), copy: None, written, unchanged });
        }
        self.copy(workdir, roots).await
    }

    async fn copy(&self, workdir: &Workdir, roots: &[PathBuf]) -> TransferResult<WorkdirView> {
        let making = self.in_sandbox(|sandbox| {
            let copy = CopyDir(mount_links(sandbox).join(format!("copy-{:016x}", fastrand::u64(..))));
            fs::create_dir(&copy.0)?;
            Ok((Arc::new(ConfinedDir::open(&copy.0)?), copy))
        });
        let (dir, copy) = making.await?;
        let files = self.runtime.container_files().ok_or_else(|| io::Error::other("it has no container"))?;
        for root in roots {
            let Some(archive) = files.archive(&self.task, &workdir.path.join(root)).await? else { continue };
            let (dir, root, only_user) = (dir.clone(), root.clone(), workdir.only_user);
            let unpacking = archive.read_by(move |archive| {
                let archive = SpaceGuard::new(archive, || DiskSpace::of(&dir.proc_path()));
                unpack(archive, &dir, &root, only_user)
            });
            unpacking.await?;
        }
        // Each copy has other inodes.
        let mut listed = FileListing::default();
        for (path, version) in list(&dir, roots).await?.unwrap_or_default().iter() {
            listed.insert(path.to_owned(), FileVersion { inode: 0, ..version });
        }
        let (written, unchanged) = workdir.sort_out(&listed);
        Ok(WorkdirView { dir, copy: Some(copy), written, unchanged })
    }

    /// Moves the results that an ended container has in its working directory to its sandbox, which outlasts it.
    pub(super) async fn move_results_to_sandbox(&self, spec: &ResultsSpec) -> TransferResult<()> {
        let Some(workdir) = self.workdir(&spec.paths).await? else { return Ok(()) };
        let inputs = self.in_sandbox(FileListing::inputs).await?;
        let in_sandbox = self.list(&spec.paths).await?;
        let roots = in_sandbox.unwritten(&workdir.roots, &inputs);

        let view = self.copy(&workdir, &roots).await?;
        let moving = self.in_sandbox(move |sandbox| {
            for (path, _) in view.unchanged.iter() {
                view.dir.remove_file(path)?;
            }
            let sandbox = ConfinedDir::open(sandbox)?;
            for root in &roots {
                let has_only_inputs = !view.written.has_below(root) && view.unchanged.has_below(root);
                if !has_only_inputs {
                    move_over(&view.dir, &sandbox, root)?;
                }
            }
            // The closure must not take only some of its fields, or the copy would be deleted early.
            drop(view);
            Ok(())
        });
        moving.await?;

        let whole = [PathBuf::new()];
        let names_whole = spec.paths.iter().any(|path| sandbox_path(path).as_ref() == Some(&whole[0]));
        if names_whole && workdir.path == Path::new("/") && !in_sandbox.unwritten(&whole, &inputs).is_empty()
        {
            let reason =
                "the container works in /, which is not collected as a whole: name its files or directories";
            return Err(TransferError::Refused(reason.to_owned()));
        }
        Ok(())
    }
}

impl Workdir {
    /// Returns the files that attempts of the task have written, and the unchanged inputs.
    fn sort_out(&self, listed: &FileListing) -> (FileListing, FileListing) {
        let (mut written, mut unchanged) = (FileListing::default(), FileListing::default());
        for (path, version) in listed.iter() {
            let same_in = |start: &FileListing| start.get(path).filter(|old| old.is_copied_as(&version));
            if let Some(restored) = same_in(&self.restored) {
                written.insert(path.to_owned(), restored);
            } else if let Some(input) = same_in(&self.inputs) {
                unchanged.insert(path.to_owned(), input);
            } else if self.inputs_before.is_some_and(|start| (1..start).contains(&version.modified.0)) {
                unchanged.insert(path.to_owned(), version);
            } else {
                written.insert(path.to_owned(), version);
            }
        }
        (written, unchanged)
    }
}

/// Opens a directory in the root of a container's process.
fn open_through(pid: i64, path: &Path, sandbox: &Path) -> io::Result<ConfinedDir> {
    let root = ConfinedDir::open(Path::new(&format!("/proc/{pid}/root/.")))?;
    // In another pid namespace, or with a runtime such as gVisor, the number is not that of a process in the container.
    let mounted = root.open_dir(Path::new(SANDBOX.trim_start_matches('/')))?;
    let (inside, outside) = (fs::metadata(mounted.proc_path())?, fs::metadata(sandbox)?);
    if (inside.dev(), inside.ino()) != (outside.dev(), outside.ino()) || !rustix::process::geteuid().is_root()
    {
        return Err(ErrorKind::PermissionDenied.into());
    }
    root.open_dir(path.strip_prefix("/").unwrap_or(path))
}

async fn list(dir: &Arc<ConfinedDir>, roots: &[PathBuf]) -> io::Result<Option<FileListing>> {
    let (dir, roots) = (dir.clone(), roots.to_vec());
    system::tasks::spawn_blocking(move || FileListing::of_workdir(&dir, &roots)).await?
}

/// Unpacks an archive of Docker, so that its top is at `root`.
fn unpack(archive: impl Read, into: &ConfinedDir, root: &Path, only_user: Option<u32>) -> io::Result<()> {
    let place = |name: &Path| -> PathBuf {
        let below_top = name.components().skip(1).filter(|part| matches!(part, Component::Normal(_)));
        root.components().chain(below_top).collect()
    };
    let mut archive = tar::Archive::new(archive);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = place(&entry.path()?);
        let header = entry.header();
        let (kind, mode, modified) = (header.entry_type(), header.mode()? & 0o777, header.mtime()?);
        let owner = header.uid()?;
        if only_user.is_some_and(|user| u64::from(user) != owner) {
            continue;
        }
        into.create_directories(path.parent().unwrap_or(&path))?;
        let link = entry.link_name()?.unwrap_or_default().into_owned();
        match kind {
            // The agent has to be able to read and to remove its copy.
            EntryType::Directory => into.create_directories(&path)?.set_mode(mode | 0o700)?,
            EntryType::Symlink => into.symlink(&link, &path)?,
            EntryType::Link => into.hard_link(&place(&link), &path)?,
            EntryType::Regular => {
                let mut file = into.replace(&path, mode | 0o400)?;
                if io::copy(&mut entry, &mut file)? != entry.size() {
                    return Err(io::Error::other(format!(
                        "Docker has sent only a part of {}",
                        path.display()
                    )));
                }
                file.set_modified(UNIX_EPOCH + Duration::from_secs(modified.min(u32::MAX.into())))?;
            }
            _ => {}
        }
    }
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

/// Moves what is at a path, if anything, in place of what `to` has there. One rename does it, so a crash leaves no part of it.
fn move_over(from: &ConfinedDir, to: &ConfinedDir, path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        for entry in fs::read_dir(from.proc_path())?.collect::<io::Result<Vec<_>>>()? {
            move_over(from, to, Path::new(&entry.file_name()))?;
        }
        return Ok(());
    };
    let source = from.proc_path().join(path);
    if source.symlink_metadata().is_err() || TaskFiles::is_reserved(&path.to_string_lossy()) {
        return Ok(());
    }
    let parent = to.create_directories(parent)?;
    if parent.look_up(name).is_ok() {
        parent.remove_tree(name)?;
    }
    fs::rename(source, parent.proc_path().join(name))
}
