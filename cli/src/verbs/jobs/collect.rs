//! `clusterctl run --collect`: fetches results from the sandboxes of a run that has ended.

use std::path::{Path, PathBuf};

use client::{MasterClient, StatusCode};
use fs_tree::ConfinedDir;
use futures_util::{StreamExt, stream};
use indicatif::HumanBytes;

use super::run_output::FollowedRun;
use crate::args::CollectArgs;
use crate::output::shell::quote;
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
    let instances = run.last_tasks.len();
    let (root, mut is_complete) = (args.collect_to.as_deref().unwrap_or(Path::new(".")), true);
    for path in &args.collect {
        let asked = if path.as_os_str().is_empty() { ".".into() } else { path.to_string_lossy() };
        let progress = TransferProgress::new(&format!("collecting {asked}"), None);
        let downloads = run.last_tasks.iter().map(|task| {
            let own = if instances > 1 { task.name() } else { String::new() };
            download(master, task, &asked, root, Path::new(&own).join(path), &progress)
        });
        let results: Vec<_> = stream::iter(downloads).buffered(DOWNLOADS_MAX).collect().await;
        let (bytes, mut found, mut has_failed) = (progress.finish(), 0, false);
        for (task, result) in run.last_tasks.iter().zip(results) {
            match result {
                Ok(None) => {}
                Ok(Some(skipped)) => {
                    skipped.iter().for_each(|line| terminal::print_error(line));
                    has_failed |= !skipped.is_empty();
                    found += 1;
                }
                Err(error) => {
                    terminal::print_error(&format!(
                        "{asked} was not collected: {error:#}. To try again: clusterctl cp {} .",
                        quote(&format!("{}:{asked}", task.id))
                    ));
                    has_failed = true;
                }
            }
        }
        if found > 0 {
            let from =
                if instances > 1 { format!(" from {found} of {instances} instances") } else { String::new() };
            terminal::print_error(&format!("collected {asked}{from} ({})", HumanBytes(bytes)));
        } else if !has_failed {
            terminal::print_error(&format!(
                "{asked} was not collected: the run has left no such file in its sandbox ($MESOS_SANDBOX)"
            ));
        }
        is_complete &= found > 0 && !has_failed;
    }
    is_complete
}

/// Copies `path` of a task to `target` below `root`. Returns what the agent has left out; `None` if the task has no such file.
pub(super) async fn download(
    master: &MasterClient,
    task: &LogTask,
    path: &str,
    root: &Path,
    target: PathBuf,
    progress: &TransferProgress,
) -> anyhow::Result<Option<Vec<String>>> {
    let archive = match master.download(&task.files_path(path)).await {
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
