//! Follows the files that a task is to save, in its sandbox and in its working directory.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use transfer::TransferResult;

use super::TaskSaver;
use super::history::SaveHistory;
use super::listing::FileListing;
use super::workdir::{Workdir, WorkdirView};

/// Shortest time between two listings, and what each file adds to that.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL_PER_FILE: Duration = Duration::from_micros(100);
/// Copies are this many times their duration apart, so that they take little from the task.
pub(super) const PAUSE_FACTOR: u32 = 10;

/// Lists the files of one task.
pub(super) struct Watcher<'a> {
    pub(super) saver: &'a TaskSaver,
    /// The checkpoint directory, and then the paths of results.
    pub(super) paths: Vec<String>,
    /// What the next attempt gets in its sandbox without a checkpoint.
    pub(super) inputs: FileListing,
    pub(super) workdir: Option<Workdir>,
    /// Locked during a listing, which keeps them in order.
    pub(super) history: Mutex<SaveHistory>,
}

/// The files of a task at one time.
pub(super) struct Sighting {
    /// Each from the place in which the task writes it. The unchanged inputs of the working directory are left out.
    pub(super) files: FileListing,
    /// The paths for which that place is the working directory.
    pub(super) in_workdir: Vec<PathBuf>,
    pub(super) workdir: Option<Arc<WorkdirView>>,
    /// Up to this listing.
    pub(super) history: SaveHistory,
    /// Since 1970.
    pub(super) at: Duration,
    /// The time until the next one.
    pub(super) pause: Duration,
}

impl Sighting {
    pub(super) fn is_in_workdir(&self, path: &Path) -> bool {
        self.in_workdir.iter().any(|root| path.starts_with(root))
    }

    pub(super) fn is_copy(&self) -> bool {
        !self.in_workdir.is_empty() && self.workdir.as_ref().is_some_and(|view| view.is_copy())
    }

    /// Returns the files that the working directory still has as it got them.
    pub(super) fn workdir_inputs(&self) -> FileListing {
        self.workdir.as_ref().map(|view| view.unchanged.clone()).unwrap_or_default()
    }
}

impl Watcher<'_> {
    pub(super) async fn look(&self) -> TransferResult<Sighting> {
        let mut history = self.history.lock().await;
        let began = Instant::now();
        let in_sandbox = self.saver.list(&self.paths).await?;
        let mut seen = Sighting {
            pause: POLL_INTERVAL + POLL_INTERVAL_PER_FILE * in_sandbox.len() as u32,
            files: in_sandbox,
            in_workdir: Vec::new(),
            workdir: None,
            history: SaveHistory::default(),
            at: Duration::ZERO,
        };

        if let Some(workdir) = &self.workdir {
            let roots = seen.files.unwritten(&workdir.roots, &self.inputs);
            if !roots.is_empty() {
                let view = self.saver.view(workdir, &roots).await?;
                seen.in_workdir = roots.into_iter().filter(|root| view.written.has_below(root)).collect();
                seen.files = view.written.or(&seen.files.only(|path| !seen.is_in_workdir(path)));
                seen.pause += POLL_INTERVAL_PER_FILE * (view.written.len() + view.unchanged.len()) as u32;
                if view.is_copy() {
                    seen.pause = seen.pause.max(began.elapsed() * PAUSE_FACTOR);
                }
                seen.workdir = Some(Arc::new(view));
            }
        }

        seen.at = since_1970();
        history.observe(&seen.files.or(&seen.workdir_inputs()).below(&self.paths[0]), seen.at);
        seen.history = history.clone();
        Ok(seen)
    }

    /// Goes on listing during other work, so that the history misses no save.
    pub(super) async fn during<T>(&self, mut pause: Duration, work: impl Future<Output = T>) -> T {
        let watching = async {
            loop {
                sleep(pause).await;
                if let Ok(seen) = self.look().await {
                    pause = seen.pause;
                }
            }
        };
        let watching = pin!(watching);
        tokio::select! {
            done = work => done,
            never = watching => never,
        }
    }
}

pub(super) fn since_1970() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}
