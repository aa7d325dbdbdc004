//! `clusterctl cp`: copies files from and to tasks, as tar archives.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, bail, ensure};
use api::RunDetails;
use base::ids::TaskId;
use client::{ClientError, MasterClient, Method, StatusCode};
use fs_tree::{ConfinedDir, PackSource, pack, unpack_copy};
use indicatif::HumanBytes;
use spec::job::saved_files::sandbox_path;
use transfer::TransferBody;

use super::collect::{Collection, RunFiles};
use super::containers;
use super::exec;
use super::logs::log_tasks::{LogTask, latest_tasks, locate};
use crate::args::{CopyEnd, CpArgs};
use crate::lookups::ids::find_logged;
use crate::lookups::jobs::{run_id, run_path};
use crate::output::terminal;
use crate::output::transfer_progress::TransferProgress;

/// Copies, and returns 1 if some files were left out.
pub async fn run(master: &MasterClient, args: CpArgs) -> anyhow::Result<ExitCode> {
    let container = args.container.as_deref();
    let progress = TransferProgress::new("copying", None);
    let skipped = match (&args.source, &args.destination) {
        (CopyEnd::InTask { id, path }, CopyEnd::Local(destination)) => {
            if let Some(run) = run_id(&find_logged(master, id).await?)
                && let Some(path) = sandbox_path(path)
                && let files = RunFiles::of(master, run).await?
                && files.has_several()
            {
                drop(progress);
                let tasks: Vec<_> =
                    files.tasks().into_iter().map(|task| task.with_container(container)).collect();
                let is_complete = files
                    .fetch(&mut Collection::new(master, Path::new(destination), true), &tasks, &[path])
                    .await;
                return Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE });
            }
            let task = find_task(master, id, container).await?;
            let (dir, top) = local_target(path, destination)?;
            let archive = master.download(&task.files_path(path)).await;
            let archive = archive.with_context(|| format!("cannot copy from {id}"))?;
            let open = move || ConfinedDir::open(&dir.canonicalize()?);
            let unpacked = unpack(progress.counting(archive), open, top).await;
            unpacked.with_context(|| format!("the copy in {destination} is incomplete"))?
        }
        (CopyEnd::Local(source), CopyEnd::InTask { id, path }) => {
            upload(master, source, &find_task(master, id, container).await?, path, &progress).await?
        }
        (CopyEnd::Local(_), CopyEnd::Local(_)) => {
            bail!("write the path in the task as ID:PATH, such as /shop/web:/tmp/dump")
        }
        (CopyEnd::InTask { .. }, CopyEnd::InTask { .. }) => {
            bail!(
                "either the source or the destination must be local; begin a local path that has a colon with ./"
            )
        }
    };
    let bytes = progress.finish();
    skipped.iter().for_each(|line| terminal::print_error(line));
    terminal::print_error(&format!("transferred {}", HumanBytes(bytes)));
    Ok(if skipped.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the task with this id, a running one of an app, or the last one of a run with one instance.
async fn find_task(master: &MasterClient, id: &str, container: Option<&str>) -> anyhow::Result<LogTask> {
    let id = find_logged(master, id).await?;
    let task = if let Ok(task) = id.parse::<TaskId>() {
        locate(master, &task, container).await?
    } else if let Some(run) = run_id(&id) {
        let mut tasks = latest_tasks(&master.get::<RunDetails>(&run_path(&run)).await?);
        ensure!(
            tasks.len() < 2,
            "run {id} has several instances: name one of the tasks in `clusterctl runs {id}`"
        );
        tasks.pop().with_context(|| format!("run {id} has no task yet"))?
    } else {
        LogTask::new(exec::find_task(master, &id, container).await?, None)
    };
    if container.is_none() {
        containers::print_choice(&containers::of_owner(master, &task.id).await, None);
    }
    Ok(task.with_container(container))
}

/// Returns the name that a copy gets in a directory; `None` if only the content of the source is copied.
fn name_of(source: &str) -> Option<&OsStr> {
    Path::new(source).file_name().filter(|_| !source.trim_end_matches('/').ends_with("/."))
}

/// Returns the directory and the name of a destination that is no directory.
fn parent_and_name(destination: &str) -> anyhow::Result<(PathBuf, PathBuf)> {
    let path = Path::new(destination);
    let name = path.file_name().filter(|_| !destination.ends_with('/'));
    let name = name.with_context(|| format!("{destination} is not a directory"))?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    Ok((parent.unwrap_or(Path::new(".")).to_owned(), name.into()))
}

/// Returns the directory that a download goes to, and its name there. Only the command line decides that, never the task.
fn local_target(source: &str, destination: &str) -> anyhow::Result<(PathBuf, PathBuf)> {
    if Path::new(destination).is_dir() {
        return Ok((destination.into(), name_of(source).unwrap_or_default().into()));
    }
    let (parent, name) = parent_and_name(destination)?;
    ensure!(parent.is_dir(), "there is no directory {}", parent.display());
    Ok((parent, name))
}

/// Unpacks a download as `top` in the directory that `open` returns, and nowhere else. Returns what the agent has left out.
pub async fn unpack(
    archive: TransferBody,
    open: impl FnOnce() -> io::Result<ConfinedDir> + Send + 'static,
    top: PathBuf,
) -> io::Result<Vec<String>> {
    archive.read_by(move |archive| unpack_copy(archive, &open()?, Some(&top))).await
}

/// Copies a local file or directory to a task. Returns what was left out.
async fn upload(
    master: &MasterClient,
    source: &str,
    task: &LogTask,
    destination: &str,
    progress: &TransferProgress,
) -> anyhow::Result<Vec<String>> {
    let resolved = Path::new(source).canonicalize().with_context(|| format!("cannot read {source}"))?;
    ensure!(resolved.parent().is_some(), "name a directory below /");
    let top = Path::new(name_of(source).unwrap_or(OsStr::new(".")));
    match send(master, &resolved, top, &task.files_path(destination), progress).await {
        Err(error) if error.has_status(StatusCode::NOT_FOUND) => {
            let (parent, name) = parent_and_name(destination).map_err(|_| error)?;
            Ok(send(master, &resolved, &name, &task.files_path(&parent.to_string_lossy()), progress).await?)
        }
        sent => Ok(sent?),
    }
}

/// Sends what is at a path without links as `top`. Returns what was left out.
async fn send(
    master: &MasterClient,
    source: &Path,
    top: &Path,
    url: &str,
    progress: &TransferProgress,
) -> Result<Vec<String>, ClientError> {
    let skipped = Arc::new(OnceLock::<Vec<String>>::new());
    let archive = || {
        let (source, top, skipped) = (source.to_owned(), top.to_owned(), skipped.clone());
        progress.restart();
        progress.counting(TransferBody::written_by(move |out| {
            let name = source.file_name().unwrap_or_default();
            let packed = ConfinedDir::open(source.parent().unwrap_or(&source))
                .and_then(|dir| pack(PackSource { dir: &dir, name, top: &top, owner: None }, out));
            let unreadable =
                |error: io::Error| io::Error::other(format!("cannot read {}: {error}", source.display()));
            let _same_in_each_attempt = skipped.set(packed.map_err(unreadable)?);
            Ok(())
        }))
    };
    master.transfer(Method::PUT, url, archive).await?;
    Ok(skipped.get().cloned().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_goes_into_a_directory_or_gets_a_new_name() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().to_str().unwrap();
        let target = |source: &str, below: &str| local_target(source, &format!("{dir}{below}")).ok();
        let named = |name: &str| Some((root.path().to_owned(), PathBuf::from(name)));
        assert_eq!(target("/var/log/", ""), named("log"));
        assert_eq!(target("out/.", ""), named(""));
        assert_eq!(target(".", ""), named(""));
        assert_eq!(target("out", "/new"), named("new"));
        assert_eq!((target("out", "/new/"), target("out", "/missing/new")), (None, None));
    }
}
