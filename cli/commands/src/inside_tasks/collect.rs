//! Fetches files from the tasks of a run. The masters take them from the store, or else from sandboxes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::ensure;
use api::{RunDetails, RunResults, SavedTaskInfo};
use base::cold::{ColdCollect, ColdSort};
use base::ids::RunId;
use client::{MasterClient, StatusCode};
use fs_tree::ConfinedDir;
use futures_util::{StreamExt, stream};
use indicatif::HumanBytes;

use super::copy::unpack;
use super::logs::log_tasks::{LogTask, latest_tasks, split_task_id};
use crate::args::{CollectArgs, LogFile};
use crate::host::shell::quote;
use crate::lookups::jobs::{run_path, runs_before};
use crate::output::terminal;
use crate::output::transfer_progress::TransferProgress;

/// Number of downloads at once.
pub const DOWNLOADS_MAX: usize = 4;

/// Fetches each path from the last task of each instance, and says what it has done. Returns whether nothing has failed, and at
/// least one instance has each path: often only the first one writes the result.
pub async fn collect(master: &MasterClient, args: &CollectArgs, last_tasks: &[LogTask]) -> bool {
    if args.collect.is_empty() || last_tasks.is_empty() {
        return true;
    }
    let root = args.collect_to.as_deref().unwrap_or(Path::new("."));
    let mut collection = Collection::new(master, root, last_tasks.len() > 1);
    let mut is_complete = true;
    for path in &args.collect {
        is_complete &= collection.fetch_and_report(last_tasks, path).await > 0;
    }
    is_complete && !collection.has_failed
}

/// Returns a path in a sandbox as users and masters write it.
pub fn shown_path(path: &Path) -> String {
    if path.as_os_str().is_empty() { ".".to_owned() } else { path.to_string_lossy().into_owned() }
}

/// Downloads from the tasks of a run into one local directory.
pub struct Collection<'a> {
    master: &'a MasterClient,
    root: &'a Path,
    /// Whether each instance gets a directory.
    has_several: bool,
    /// Whether the files come from the checkpoints of the tasks.
    pub is_checkpoint: bool,
    /// The reason was printed.
    pub has_failed: bool,
}

impl<'a> Collection<'a> {
    pub fn new(master: &'a MasterClient, root: &'a Path, has_several: bool) -> Self {
        Self { master, root, has_several, is_checkpoint: false, has_failed: false }
    }

    /// Like [`Self::fetch`], for a path that some task should have.
    pub async fn fetch_and_report(&mut self, tasks: &[LogTask], path: &Path) -> usize {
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
    pub async fn fetch_earlier(&mut self, tasks: &[LogTask], file: LogFile) {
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
    pub async fn fetch(&mut self, tasks: &[LogTask], path: &Path) -> usize {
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
pub async fn download(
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

/// What the masters know of a run. Results may outlast the record of their run, and that lists only some tasks of a large one.
pub struct RunFiles {
    pub id: RunId,
    pub run: RunDetails,
    pub saved: RunResults,
}

pub fn saved_task(saved: &SavedTaskInfo) -> LogTask {
    let mut task = LogTask::new(saved.id.clone(), None);
    task.instance.clone_from(&saved.instance);
    task
}

impl RunFiles {
    /// After `--failed`, each index comes from the latest run that has it.
    pub async fn of(master: &MasterClient, id: RunId) -> anyhow::Result<Self> {
        let mut files = Self::of_one(master, id).await?;
        let before = if files.is_rerun() { runs_before(master, &files.id).await? } else { Vec::new() };
        for id in before {
            let earlier = Self::of_one(master, id).await?;
            let is_first = !earlier.is_rerun();
            let Self { run, saved, .. } = earlier;
            let known: BTreeSet<_> = files.tasks().into_iter().map(|task| task.instance).cold_collect();
            files.run.tasks.extend(run.tasks.into_iter().filter(|task| !known.contains(&task.instance)));
            files.saved.tasks.extend(saved.tasks.into_iter().filter(|task| !known.contains(&task.instance)));
            files.saved.failure = files.saved.failure.take().or(saved.failure);
            files.saved.expires_at = files.saved.expires_at.map(|at| at.min(saved.expires_at.unwrap_or(at)));
            if files.saved.paths.is_empty() {
                files.saved.paths = saved.paths;
            }
            if is_first {
                break;
            }
        }
        Ok(files)
    }

    pub fn is_rerun(&self) -> bool {
        self.run.array.as_ref().is_some_and(|array| array.skipped > 0)
    }

    pub async fn of_one(master: &MasterClient, id: RunId) -> anyhow::Result<Self> {
        let run: Option<RunDetails> = master.get_optional(&run_path(&id)).await?;
        let saved: RunResults =
            master.get_optional(&format!("{}/results", run_path(&id))).await?.unwrap_or_default();
        ensure!(
            run.is_some() || saved.bytes > 0,
            "there is no run {id}; `clusterctl runs {}` lists them",
            id.job
        );
        Ok(Self { id, run: run.unwrap_or_default(), saved })
    }

    /// Returns the last attempt of each instance.
    pub fn tasks(&self) -> Vec<LogTask> {
        let mut tasks: Vec<LogTask> =
            self.saved.tasks.iter().map(saved_task).chain(latest_tasks(&self.run)).collect();
        tasks.cold_sort_by_key(|task| split_task_id(&task.id).1);
        let latest = tasks.into_iter().map(|task| (task.instance_id().to_owned(), task.with_container(None)));
        latest.cold_collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Whether each instance gets a directory.
    pub fn has_several(&self) -> bool {
        self.run.array.is_some() || self.tasks().len() > 1
    }

    /// Fetches these paths of some tasks. Returns whether all were found, in an array for each successful index.
    pub async fn fetch(&self, collection: &mut Collection<'_>, tasks: &[LogTask], paths: &[PathBuf]) -> bool {
        let expected = self.run.array.as_ref().map_or(0, |array| array.succeeded) as usize;
        let mut is_complete = true;
        for path in paths {
            let found = collection.fetch_and_report(tasks, path).await;
            if found < expected {
                terminal::print_error(&format!(
                    "{expected} indexes of {} have succeeded, but only {found} delivered it",
                    self.id
                ));
            }
            is_complete &= found >= expected.max(1);
        }
        is_complete && !collection.has_failed
    }
}
