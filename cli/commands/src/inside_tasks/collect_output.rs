//! Collects `stdout` and `stderr` of all attempts of a run, and says what is missing of them.

use std::collections::BTreeSet;
use std::path::Path;

use api::TaskPhase;
use futures_util::{StreamExt, stream};
use indicatif::HumanBytes;

use super::collect::{Collection, DOWNLOADS_MAX, RunFiles, saved_task};
use super::logs::log_tasks::{LogTask, split_task_id, tasks_of_run, unended_tasks};
use super::whole_output::{CUT_REASON, FetchedOutput};
use crate::args::LogFile;
use crate::output::table::text;
use crate::output::terminal;

/// An attempt that has ended, and may have written output.
struct Attempt {
    task: LogTask,
    is_saved: bool,
    /// The output of earlier ones gets names such as `stdout.attempt-1`.
    is_last: bool,
}

/// What was collected of one attempt.
struct Collected {
    /// For each [`LogFile`].
    bytes: [u64; 2],
    is_cut: bool,
}

/// Fetches the output. `last_tasks` has the last attempt of each instance. Returns false if some of it is gone for good; what may
/// succeed another time sets [`Collection::has_failed`].
pub async fn collect(files: &RunFiles, collection: &mut Collection<'_>, last_tasks: &[LogTask]) -> bool {
    let last: BTreeSet<&str> = last_tasks.iter().map(|task| &*task.id).collect();
    let mut is_whole = report_lost(files, &last);
    let attempts = attempts(files, &last);
    let target = &*collection;
    let copies = stream::iter(&attempts).map(|attempt| copy(target, attempt));
    let results: Vec<_> = copies.buffered(DOWNLOADS_MAX).collect().await;

    let mut of_last = Vec::new();
    for (attempt, result) in attempts.iter().zip(results) {
        let name = attempt_name(attempt.task.instance.as_deref(), &attempt.task.id);
        match result {
            Ok(collected) => {
                if collected.is_cut {
                    terminal::print_error(&format!("the output of {name} is incomplete: {CUT_REASON}"));
                    is_whole = false;
                }
                if attempt.is_last {
                    of_last.push(collected);
                }
            }
            Err(error) => {
                terminal::print_error(&format!("the output of {name} was not collected: {error:#}"));
                is_whole = false;
                collection.has_failed |= attempt.is_saved;
            }
        }
    }
    for file in LogFile::ALL {
        let sizes = of_last.iter().map(|collected| collected.bytes[file as usize]);
        let found = sizes.clone().filter(|bytes| *bytes > 0).count();
        if found > 0 {
            let from = collection.origin(found, last_tasks.len());
            terminal::print_error(&format!("collected {}{from} ({})", file.name(), HumanBytes(sizes.sum())));
        }
    }
    is_whole
}

fn attempt_name(instance: Option<&str>, task: &str) -> String {
    format!("{} (attempt {})", instance.unwrap_or("the command"), split_task_id(task).1)
}

/// Returns the attempts in the store. A task without output is not there, so others are only asked for if saving has failed.
fn attempts(files: &RunFiles, last: &BTreeSet<&str>) -> Vec<Attempt> {
    let unended = unended_tasks(&files.run);
    let attempt = |task: LogTask, is_saved| Attempt { is_last: last.contains(&*task.id), is_saved, task };
    let saved = files.saved.tasks.iter().filter(|task| !unended.contains(&task.id));
    let mut attempts: Vec<_> = saved.map(|task| attempt(saved_task(task), true)).collect();
    if files.saved.failure.is_some() {
        let saved = files.saved_ids();
        let exited = files.run.tasks.iter().filter(|task| task.exit_code.flatten().is_some());
        let exited: BTreeSet<&str> = exited.map(|task| &*task.id).collect();
        for task in tasks_of_run(&files.run) {
            if exited.contains(&*task.id) && !saved.contains(&*task.id) {
                attempts.push(attempt(task.with_container(None), false));
            }
        }
    }
    attempts
}

/// Names the attempts whose output cannot be asked for. Returns whether later attempts have taken the place of all of them.
fn report_lost(files: &RunFiles, last: &BTreeSet<&str>) -> bool {
    let RunFiles { run, saved, .. } = files;
    let mut known = files.saved_ids();
    let mut are_replaced = true;
    for task in &run.tasks {
        let is_unsaved = known.insert(&task.id);
        if is_unsaved && task.status() == TaskPhase::Failed && task.exit_code.flatten().is_none() {
            let name = attempt_name(task.instance.as_deref(), &task.id);
            terminal::print_error(&format!("{name} has saved no output: {}", text(task.message.as_ref())));
            are_replaced &= !last.contains(&*task.id);
        }
    }
    // The masters list only the latest tasks of a large array.
    let unknown = (run.attempts.unwrap_or(0) as usize).saturating_sub(known.len());
    if run.array.is_some() && saved.failure.is_some() && unknown > 0 {
        terminal::print_error(&format!("the store has no output of {unknown} further tasks"));
        return false;
    }
    are_replaced
}

async fn copy(collection: &Collection<'_>, attempt: &Attempt) -> anyhow::Result<Collected> {
    let Attempt { task, is_saved, is_last } = attempt;
    let fetched = FetchedOutput::fetch(collection.master, task, *is_saved, collection.root).await?;
    let mut collected = Collected { bytes: [0; 2], is_cut: fetched.is_cut };
    for file in LogFile::ALL {
        let Some(path) = fetched.path(file) else { continue };
        let name = Path::new(file.name());
        let target =
            if *is_last { collection.target(task, name) } else { collection.earlier_target(task, name) };
        let target = collection.root.join(target);
        collected.bytes[file as usize] = path.metadata()?.len();
        std::fs::create_dir_all(target.parent().unwrap_or(collection.root))?;
        std::fs::rename(path, target)?;
    }
    Ok(collected)
}
