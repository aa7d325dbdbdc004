//! Saves the results and checkpoints of jobs in the cluster's store. The core learns of an exit only afterwards, so the next attempt,
//! and a client that sees the end of a run, find them there.
//!
//! Their paths are relative to the task's working directory. For a process, and for a container with uploaded code, that is the
//! sandbox. Any other container has two places, its working directory and `$MESOS_SANDBOX`, and each path is taken from the sandbox if
//! the task has written it there:
//!
//! 1. Before the start, [`restore`] writes each part of a checkpoint to the place that it came from. The part for the working directory
//!    waits on the machine until the container exists. The Docker runtime then notes what the image has at the paths, and copies it in.
//! 2. While the task runs, a [`watcher`] lists both places, and [`checkpoint`] decides when to take a [`snapshot`].
//! 3. After the exit, [`workdir`] moves the results to the sandbox, from which [`results`] saves them.
//!
//! Results and checkpoints are trees whose record names a run. A checkpoint is captured between two saves (`history`). It is
//! recorded only while its task is in the state, and `model/jobs/checkpoints.rs` decides which two are kept and which one an
//! attempt gets. Small results of a run share a tree.

mod checkpoint;
mod history;
mod listing;
pub(crate) mod restore;
mod results;
mod snapshot;
mod watcher;
pub(crate) mod workdir;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base::ids::{RunId, TaskId};
use spec::app::App;
use spec::job::saved_files::sandbox_path;
use system::disk_space::DiskSpace;
use tracing::warn;
use transfer::{StoreRequest, TransferError, TransferResult};

use self::listing::FileListing;
use self::results::ResultBundle;
use crate::host::free_space::SpaceGuard;
use crate::sandbox::task_view::TaskView;
use crate::storage::data_dir::DataDir;
use crate::storage::volumes::snapshots::Snapshots;
use crate::task::{Exit, Runtime, RuntimeError};
use crate::trees::TreeCache;
use crate::trees::saved::{StagedFiles, moved, top_of};

/// Number of runs beyond which the bundles of those without tasks are closed.
const OPEN_BUNDLES_MAX: usize = 256;
const WAIT_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The times of files come from a clock that advances only with the kernel's ticks.
const FILE_CLOCK_LAG: Duration = Duration::from_millis(10);

/// What the savers of one agent's tasks share with it, and with each other.
#[derive(Default)]
pub(crate) struct TaskSavers {
    signals: HashMap<TaskId, Arc<OnceLock<Duration>>>,
    bundles: HashMap<RunId, Arc<ResultBundle>>,
}

/// Saves the files of one task.
pub(crate) struct TaskSaver {
    task: TaskId,
    app: App,
    runtime: Arc<dyn Runtime>,
    disk: Arc<DataDir>,
    trees: TreeCache,
    bundle: Arc<ResultBundle>,
    snapshots: Snapshots,
    /// The time since 1970 just before the task got its first signal.
    signalled_at: Arc<OnceLock<Duration>>,
}

impl TaskSavers {
    /// Returns the saver of a task that [`saves_files`].
    pub(crate) fn add(
        &mut self,
        task: &TaskId,
        whole: &App,
        runtime: &Arc<dyn Runtime>,
        snapshots: Snapshots,
        trees: &TreeCache,
    ) -> Option<Box<TaskSaver>> {
        let run = task.run()?;
        if self.bundles.len() > OPEN_BUNDLES_MAX {
            self.bundles.retain(|_, bundle| Arc::strong_count(bundle) > 1);
        }
        Some(Box::new(TaskSaver {
            task: task.clone(),
            app: whole.clone(),
            runtime: runtime.clone(),
            disk: snapshots.disk.clone(),
            snapshots,
            trees: trees.clone(),
            bundle: self.bundles.entry(run.clone()).or_default().clone(),
            signalled_at: self.signals.entry(task.clone()).or_default().clone(),
        }))
    }

    /// Notes that a task is about to get a signal, or is gone.
    pub(crate) fn end(&mut self, task: &TaskId) {
        if let Some(signalled_at) = self.signals.remove(task) {
            signalled_at.get_or_init(|| watcher::since_1970().saturating_sub(FILE_CLOCK_LAG));
        }
    }
}

/// Whether a task, or one of its containers, has results or a checkpoint. Sidecars and init containers have none.
pub(crate) fn saves_files(task: &TaskId, whole: &App) -> bool {
    (whole.results.is_some() || whole.checkpoint.is_some())
        && whole.template().container(task.container()).is_none_or(|container| container.is_own_command())
}

impl TaskSaver {
    /// Like [`Runtime::wait`], but returns only when the files are saved, or the masters know why they are not.
    pub(crate) async fn wait(&self) -> Result<Exit, RuntimeError> {
        let exit = match &self.app.checkpoint {
            Some(spec) => self.save_checkpoints(spec).await,
            None => self.exit().await,
        };
        if let Some(spec) = &self.app.results {
            let moved = self.move_results_to_sandbox(spec).await;
            // The output is saved in any case.
            if let Err(error) = self.save_results(spec).await.and(moved) {
                self.report_failure(false, &error).await;
            }
        }
        exit.ok_or(RuntimeError::NotFound)
    }

    /// Waits for the exit; `None` if the task has vanished.
    async fn exit(&self) -> Option<Exit> {
        loop {
            match self.runtime.wait(&self.task).await {
                Ok(exit) => return Some(exit),
                Err(RuntimeError::NotFound) => return None,
                Err(_) => tokio::time::sleep(WAIT_RETRY_PAUSE).await,
            }
        }
    }

    async fn report_failure(&self, is_checkpoint: bool, error: &TransferError) {
        warn!(task = %self.task, is_checkpoint, %error, "files of a task were not saved");
        let request = StoreRequest::SaveFailed {
            task: self.task.of_container(0),
            is_checkpoint,
            reason: error.to_string(),
        };
        let _logged_above = self.trees.ask_patiently(request).await;
    }

    async fn in_sandbox<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let disk = self.disk.clone();
        let task = self.task.clone();
        system::tasks::spawn_blocking(move || work(&disk.sandboxes().path(&task))).await?
    }

    async fn list(&self, paths: &[String]) -> io::Result<FileListing> {
        let paths = paths.to_vec();
        self.in_sandbox(move |sandbox| FileListing::of(sandbox, &paths)).await
    }

    /// Copies what is at these paths to files without a name. Fails if that lacks one of the `listed` files.
    async fn stage(&self, paths: &[String], listed: &FileListing) -> TransferResult<StagedFiles> {
        let mut staged = StagedFiles { task: self.task.clone(), entries: Vec::new(), scans: Vec::new() };
        for path in paths {
            let view = TaskView::of_ended(self.disk.sandboxes().clone(), self.task.clone()).await?;
            let archive = match view.read(path.clone()).await {
                Err(TransferError::NotFound(_)) => continue,
                archive => archive?,
            };
            let root = self.disk.root().to_owned();
            let scanning = archive.read_by(move |archive| {
                let mut archive = SpaceGuard::new(archive, || DiskSpace::of(&root));
                let scan = blobs::scan_tar(&mut archive, tempfile::tempfile_in(&root)?)?;
                // A sender that fails ends its archive properly, and only then reports the error.
                io::copy(&mut archive, &mut io::sink()).map(|_| scan)
            });
            let scan = scanning.await?;
            staged.entries.extend(moved(
                scan.tree.entries(),
                top_of(&scan.tree),
                &sandbox_path(path).unwrap_or_default(),
            ));
            staged.scans.push(scan);
        }
        listed.check_copy(&staged.entries)?;
        Ok(staged)
    }
}

#[cfg(test)]
mod tests;
