//! Fetches files from the tasks of a run. The masters take them from the store, or else from sandboxes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::ensure;
use api::{RunDetails, RunResults, SavedTaskInfo, TaskPhase};
use base::ids::RunId;
use client::{MasterClient, StatusCode};
use fs_tree::ConfinedDir;
use futures_util::{StreamExt, stream};
use indicatif::HumanBytes;
use spec::job::saved_files::sandbox_path;
use system::shell::quote;

use super::copy::unpack;
use super::logs::log_tasks::{LogTask, latest_tasks, split_task_id};
use super::whole_output::{CUT_REASON, has_gap};
use crate::args::{CollectArgs, LogFile};
use crate::lookups::jobs::{run_path, runs_before};
use crate::output::terminal;
use crate::output::transfer_progress::TransferProgress;

/// Number of downloads at once.
pub(crate) const DOWNLOADS_MAX: usize = 4;

/// Fetches each path from the last task of each instance, and says what it has done. Returns whether nothing has failed, and at
/// least one instance has each path: often only the first one writes the result.
pub async fn collect(master: &MasterClient, args: &CollectArgs, run: &RunId, last_tasks: &[LogTask]) -> bool {
    if args.collect.is_empty() || last_tasks.is_empty() {
        return true;
    }
    let root = args.collect_to.as_deref().unwrap_or(Path::new("."));
    // Only the store has what an elastic run had at its earlier sizes.
    if let Ok(files) = RunFiles::of_one(master, run.clone()).await
        && files.was_resized()
        && !files.saved.tasks.is_empty()
    {
        let mut collection = Collection::new(master, root, files.has_several());
        return files.fetch(&mut collection, &files.tasks(), &args.collect).await;
    }
    let mut collection = Collection::new(master, root, last_tasks.len() > 1);
    let mut is_complete = true;
    for path in &args.collect {
        is_complete &= collection.fetch_and_report(last_tasks, path).await > 0;
    }
    is_complete && !collection.has_failed
}

/// Returns a path in a sandbox as users and masters write it.
pub(crate) fn shown_path(path: &Path) -> String {
    if path.as_os_str().is_empty() { ".".to_owned() } else { path.to_string_lossy().into_owned() }
}

/// Downloads from the tasks of a run into one local directory.
pub struct Collection<'a> {
    pub(super) master: &'a MasterClient,
    pub(super) root: &'a Path,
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
    pub(crate) async fn fetch_and_report(&mut self, tasks: &[LogTask], path: &Path) -> usize {
        let found = self.fetch(tasks, path).await;
        if found == 0 {
            self.report_unwritten(path);
        }
        found
    }

    fn report_unwritten(&self, path: &Path) {
        if !self.has_failed {
            terminal::print_error(&format!(
                "{} was not collected: the run has written no such file in its working directory or its sandbox",
                shown_path(path)
            ));
        }
    }

    /// Returns the place of a path of a task, below the root.
    pub(super) fn target(&self, task: &LogTask, path: &Path) -> PathBuf {
        if self.has_several { Path::new(&task.name()).join(path) } else { path.to_owned() }
    }

    /// Like [`Self::target`] for an attempt that was not the last, such as `stdout.attempt-1`.
    pub(super) fn earlier_target(&self, task: &LogTask, path: &Path) -> PathBuf {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".attempt-{}", split_task_id(&task.id).1));
        self.target(task, Path::new(&name))
    }

    /// Returns the words that say how many instances something came from.
    pub(super) fn origin(&self, found: usize, instances: usize) -> String {
        if self.has_several { format!(" from {found} of {instances} instances") } else { String::new() }
    }

    /// Fetches a path of attempts that were not the last, and returns the number of those that have it.
    async fn fetch_earlier(&mut self, tasks: &[LogTask], path: &Path) -> usize {
        let mut found = 0;
        for task in tasks {
            let (source, target) = (task.files_path(&shown_path(path)), self.earlier_target(task, path));
            let progress = TransferProgress::hidden();
            match download(self.master, &source, self.root, target.clone(), &progress).await {
                Ok(None) => {}
                Ok(Some(_)) => {
                    terminal::print_error(&format!("collected {}", target.display()));
                    found += 1;
                }
                Err(error) => {
                    terminal::print_error(&format!("{} was not collected: {error:#}", target.display()));
                    self.has_failed = true;
                }
            }
        }
        found
    }

    /// Fetches a path, and returns the number of tasks that have it.
    pub async fn fetch(&mut self, tasks: &[LogTask], path: &Path) -> usize {
        let Self { master, root, is_checkpoint, .. } = *self;
        let asked = shown_path(path);
        let is_output = LogFile::from_name(&asked).is_some();
        let progress = &TransferProgress::new(&format!("collecting {asked}"), None);
        let downloads = tasks.iter().map(|task| {
            let target = self.target(task, path);
            let source = task.files_path(&asked) + if is_checkpoint { "&checkpoint=true" } else { "" };
            async move {
                let mut skipped = download(master, &source, root, target.clone(), progress).await?;
                if let Some(skipped) = &mut skipped
                    && is_output
                    && has_gap(&root.join(&target))?
                {
                    skipped.push(format!("{} is incomplete: {CUT_REASON}", target.display()));
                }
                anyhow::Ok(skipped)
            }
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
                Err(error) if is_forbidden(&error) => {
                    terminal::print_error(&format!("{asked} was not collected: {error:#}"));
                    self.has_failed = true;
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
            let from = self.origin(found, tasks.len());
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

pub(crate) fn saved_task(saved: &SavedTaskInfo) -> LogTask {
    let mut task = LogTask::new(saved.id.clone(), None);
    task.instance.clone_from(&saved.instance);
    task
}

/// Returns the highest attempt of an instance among the ids of some tasks.
fn last_attempt<'a>(tasks: impl Iterator<Item = &'a str>, instance: &str) -> Option<u32> {
    tasks.map(split_task_id).filter(|(other, _)| *other == instance).map(|(_, attempt)| attempt).max()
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
            let known: BTreeSet<_> = files.tasks().into_iter().map(|task| task.instance).collect();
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

    pub(crate) fn is_rerun(&self) -> bool {
        self.run.array.as_ref().is_some_and(|array| array.skipped > 0)
    }

    pub(crate) async fn of_one(master: &MasterClient, id: RunId) -> anyhow::Result<Self> {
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

    /// Returns the last attempt of each instance. Of one that an elastic run has given up, that is the last in the store.
    pub fn tasks(&self) -> Vec<LogTask> {
        let mut tasks: Vec<LogTask> =
            self.saved.tasks.iter().map(saved_task).chain(latest_tasks(&self.run)).collect();
        tasks.sort_by_key(|task| split_task_id(&task.id).1);
        let latest = tasks.into_iter().map(|task| (task.instance_id().to_owned(), task.with_container(None)));
        latest.collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Whether each instance gets a directory.
    pub(crate) fn has_several(&self) -> bool {
        self.run.array.is_some() || !self.given_up().is_empty() || self.tasks().len() > 1
    }

    /// Returns the ids of the tasks whose results are in the store.
    pub fn saved_ids(&self) -> BTreeSet<&str> {
        self.saved.tasks.iter().map(|task| &*task.id).collect()
    }

    fn was_resized(&self) -> bool {
        self.run.sizes.len() > 1 || !self.given_up().is_empty()
    }

    /// Returns the instances that an elastic run no longer has, also those of a larger run that it has resumed.
    fn given_up(&self) -> BTreeSet<&str> {
        let mut instances: BTreeSet<&str> = self.run.removed_instances.iter().map(String::as_str).collect();
        if self.run.resumed.is_some() && !self.run.sizes.is_empty() {
            let own = self.run.tasks.iter().map(|task| &*task.id).chain(self.saved_ids());
            let own: BTreeSet<&str> = own.map(|id| split_task_id(id).0).collect();
            let inherited = self.saved.checkpoints.iter().map(|task| split_task_id(&task.id).0);
            instances.extend(inherited.filter(|instance| !own.contains(instance)));
        }
        instances
    }

    /// Returns the attempts of an elastic run whose results the next ones have not got, for lack of a checkpoint.
    fn attempts_before_resizes(&self, last_tasks: &[LogTask]) -> Vec<LogTask> {
        if !self.was_resized() {
            return Vec::new();
        }
        let mut earlier: Vec<LogTask> = self.saved.tasks.iter().map(saved_task).collect();
        earlier.retain(|task| {
            let is_last = last_tasks.iter().any(|last| last.id == task.id);
            !is_last && self.checkpoint_of(task.instance_id()).is_none()
        });
        earlier
    }

    fn checkpoint_of(&self, instance: &str) -> Option<LogTask> {
        self.saved.checkpoints.iter().map(saved_task).find(|task| task.instance_id() == instance)
    }

    /// Whether the store lacks the results of the last attempt of an instance that was given up, as after the loss of its machine.
    fn has_left_unsaved(&self, instance: &str) -> bool {
        let failed = self.run.tasks.iter().filter(|task| task.status() == TaskPhase::Failed);
        let ran = failed.map(|task| &*task.id).chain(self.saved.checkpoints.iter().map(|task| &*task.id));
        let last_ran = last_attempt(ran, instance);
        last_attempt(self.saved_ids().into_iter(), instance).is_none_or(|saved| Some(saved) < last_ran)
    }

    /// Fetches a path from the checkpoints of the instances that have left unsaved. Returns the number of those that have none.
    async fn fetch_unsaved(&self, collection: &mut Collection<'_>, path: &Path) -> usize {
        let unsaved = self.given_up().into_iter().filter(|instance| self.has_left_unsaved(instance));
        let checkpoints: Vec<_> = unsaved.map(|instance| self.checkpoint_of(instance)).collect();
        let tasks: Vec<LogTask> = checkpoints.iter().flatten().cloned().collect();
        collection.is_checkpoint = true;
        collection.fetch(&tasks, path).await;
        collection.is_checkpoint = false;
        checkpoints.len() - tasks.len()
    }

    /// Names the tasks that would have a path only in their sandbox, and have none any more. Returns whether there are such.
    async fn report_deleted(&self, master: &MasterClient, tasks: &[LogTask], path: &Path) -> bool {
        let mut kept = self.saved.paths.iter().filter_map(|kept| sandbox_path(kept));
        let is_kept = kept.any(|kept| path.starts_with(kept));
        let (saved, mut is_any_deleted) = (self.saved_ids(), false);
        for task in tasks {
            if is_kept && saved.contains(&*task.id) {
                continue;
            }
            let sandbox = master.download(&task.files_path(".")).await;
            if sandbox.is_err_and(|error| error.has_status(StatusCode::NOT_FOUND)) {
                let (path, name) = (shown_path(path), task.name());
                terminal::print_error(&format!(
                    "{path} of {name} is not in the store, and its sandbox is gone"
                ));
                is_any_deleted = true;
            }
        }
        is_any_deleted
    }

    /// Fetches these paths of some tasks. Returns whether all were found, in an array for each successful index.
    pub async fn fetch(&self, collection: &mut Collection<'_>, tasks: &[LogTask], paths: &[PathBuf]) -> bool {
        let expected = self.run.array.as_ref().map_or(0, |array| array.succeeded) as usize;
        let mut is_complete = true;
        for path in paths {
            let mut found = collection.fetch(tasks, path).await;
            let has_each_a_part = found == tasks.len();
            // An array knows how many to expect. Otherwise a missing file may just not have been written.
            if self.run.array.is_none() && found > 0 && !has_each_a_part {
                is_complete &= !self.report_deleted(collection.master, tasks, path).await;
            }
            found += collection.fetch_earlier(&self.attempts_before_resizes(tasks), path).await;
            let lost = self.fetch_unsaved(collection, path).await;
            if lost > 0 && has_each_a_part {
                terminal::print_error(&format!(
                    "{} is missing of {lost} instances that the run has lost before they saved it",
                    shown_path(path)
                ));
                is_complete = false;
            }
            if found == 0 {
                collection.report_unwritten(path);
            }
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

fn is_forbidden(error: &anyhow::Error) -> bool {
    error.downcast_ref::<client::ClientError>().is_some_and(|error| error.has_status(StatusCode::FORBIDDEN))
}
