//! Fetches files from the tasks of a run. The masters take them from the store, or else from sandboxes.

use std::path::{Path, PathBuf};

use client::{MasterClient, StatusCode};
use fs_tree::ConfinedDir;
use futures_util::{StreamExt, stream};
use indicatif::HumanBytes;

use super::run_output::FollowedRun;
use crate::args::{CollectArgs, LogFile};
use crate::host::shell::quote;
use crate::output::terminal;
use crate::output::transfer_progress::TransferProgress;
use crate::verbs::logs::log_tasks::LogTask;
use crate::verbs::tasks::copy::unpack;

/// Number of downloads at once.
pub(super) const DOWNLOADS_MAX: usize = 4;

/// Fetches each path from the last task of each instance, and says what it has done. Returns whether nothing has failed, and at
/// least one instance has each path: often only the first one writes the result.
pub async fn collect(master: &MasterClient, args: &CollectArgs, run: &FollowedRun) -> bool {
    if args.collect.is_empty() || run.last_tasks.is_empty() {
        return true;
    }
    let root = args.collect_to.as_deref().unwrap_or(Path::new("."));
    let mut collection = Collection::new(master, root, run.last_tasks.len() > 1);
    let mut is_complete = true;
    for path in &args.collect {
        is_complete &= collection.fetch_and_report(&run.last_tasks, path).await > 0;
    }
    is_complete && !collection.has_failed
}

/// Returns a path in a sandbox as users and masters write it.
pub(super) fn shown_path(path: &Path) -> String {
    if path.as_os_str().is_empty() { ".".to_owned() } else { path.to_string_lossy().into_owned() }
}

/// Downloads from the tasks of a run into one local directory.
pub struct Collection<'a> {
    master: &'a MasterClient,
    root: &'a Path,
    /// Whether each instance gets a directory.
    has_several: bool,
    /// Whether the files come from the checkpoints of the tasks.
    pub(super) is_checkpoint: bool,
    /// The reason was printed.
    pub(super) has_failed: bool,
}

impl<'a> Collection<'a> {
    pub fn new(master: &'a MasterClient, root: &'a Path, has_several: bool) -> Self {
        Self { master, root, has_several, is_checkpoint: false, has_failed: false }
    }

    /// Like [`Self::fetch`], for a path that some task should have.
    pub(super) async fn fetch_and_report(&mut self, tasks: &[LogTask], path: &Path) -> usize {
        let found = self.fetch(tasks, path).await;
        if found == 0 && !self.has_failed {
            terminal::print_error(&format!(
                "{} was not collected: the run has written no such file in its sandbox ($MESOS_SANDBOX)",
                shown_path(path)
            ));
        }
        found
    }

    /// Fetches the output of attempts that were not the last, to names such as `stdout.attempt-1`.
    pub(super) async fn fetch_earlier(&mut self, tasks: &[LogTask], file: LogFile) {
        for task in tasks {
            let own = if self.has_several { task.name() } else { String::new() };
            let target = Path::new(&own).join(format!(
                "{}.attempt-{}",
                file.name(),
                task.id.rsplit('.').next().unwrap_or_default()
            ));
            let source = task.files_path(file.name());
            if let Err(error) =
                download(self.master, &source, self.root, target.clone(), &TransferProgress::hidden()).await
            {
                terminal::print_error(&format!("{} was not collected: {error:#}", target.display()));
                self.has_failed = true;
            }
        }
    }

    /// Fetches a path, and returns the number of tasks that have it.
    pub(super) async fn fetch(&mut self, tasks: &[LogTask], path: &Path) -> usize {
        let Self { master, root, has_several, is_checkpoint, .. } = *self;
        let asked = shown_path(path);
        let progress = &TransferProgress::new(&format!("collecting {asked}"), None);
        let downloads = tasks.iter().map(|task| {
            let own = if has_several { task.name() } else { String::new() };
            let source = task.files_path(&asked) + if is_checkpoint { "&checkpoint=true" } else { "" };
            async move { download(master, &source, root, Path::new(&own).join(path), progress).await }
        });
        let results: Vec<_> = stream::iter(downloads).buffered(DOWNLOADS_MAX).collect().await;
        let bytes = progress.finish();
        let mut found = 0;
        for (task, result) in tasks.iter().zip(results) {
            match result {
                Ok(None) => {}
                Ok(Some(skipped)) => {
                    skipped.iter().for_each(|line| terminal::print_error(line));
                    self.has_failed |= !skipped.is_empty();
                    found += 1;
                }
                Err(error) => {
                    terminal::print_error(&format!(
                        "{asked} was not collected: {error:#}. To try again: clusterctl cp {} .",
                        quote(&format!("{}:{asked}", task.id))
                    ));
                    self.has_failed = true;
                }
            }
        }
        if found > 0 {
            let from = if has_several {
                format!(" from {found} of {} instances", tasks.len())
            } else {
                String::new()
            };
            terminal::print_error(&format!("collected {asked}{from} ({})", HumanBytes(bytes)));
        }
        found
    }
}

/// Copies the files at a REST path to `target` below `root`. Returns what the agent has left out; `None` if there is no such file.
pub(super) async fn download(
    master: &MasterClient,
    source: &str,
    root: &Path,
    target: PathBuf,
    progress: &TransferProgress,
) -> anyhow::Result<Option<Vec<String>>> {
    let archive = match master.download(source).await {
        Err(error) if error.has_status(StatusCode::NOT_FOUND) => return Ok(None),
        archive => archive?,
    };
    let root = root.to_owned();
    let open = move || {
        std::fs::create_dir_all(&root)?;
        ConfinedDir::open(&root.canonicalize()?)
    };
    // The directories of `target` are made below `root` without following links, which an earlier path may have brought.
    Ok(Some(unpack(progress.counting(archive), open, target).await?))
}
