//! Job arrays in `clusterctl run`: their definition, a progress bar, their results and a summary.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{bail, ensure};
use api::limits::BODY_BYTES_MAX;
use api::{ArrayInfo, RunDetails, RunTaskInfo, TaskPhase};
use base::ids::RunId;
use client::MasterClient;
use futures_util::{StreamExt, stream};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::{Value, json};
use spec::job::{JobArray, index_name};
use system::shell::quote;

use super::run_output::FollowedRun;
use super::run_watch::RunWatch;
use crate::args::{ArrayArgs, CollectArgs, Output, RunArgs};
use crate::host::text_file;
use crate::inside_tasks::collect::{DOWNLOADS_MAX, download, shown_path};
use crate::inside_tasks::logs::log_tasks::LogTask;
use crate::lookups::jobs::{job_id, last_run, run_id, run_path};
use crate::output::table::{print_json, text};
use crate::output::terminal;
use crate::output::transfer_progress::TransferProgress;

/// Number of ranges of failed indexes that a summary names.
const RANGES_SHOWN: usize = 20;
/// Number of indexes that are named when they have not delivered a result.
const MISSING_SHOWN: usize = 5;
const BAR: &str = "[{bar:24}] {pos}/{len}, {msg}, {elapsed}";

/// Makes the job of a command an array, if the options ask for one.
pub(crate) fn add_array(job: &mut Value, args: &ArrayArgs) -> anyhow::Result<()> {
    if !args.is_array() {
        return Ok(());
    }
    let (indexes, max_parallel) = args.array.clone().map_or((None, None), |it| (it.indexes, it.max_parallel));
    let mut lines = Vec::new();
    if let Some(file) = &args.each_line {
        let content = text_file::read(file)?;
        lines.extend(content.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned));
        ensure!(!lines.is_empty(), "{} has no lines", text_file::shown_name(file));
    }
    ensure!(indexes.is_some() || !lines.is_empty(), "--array needs indexes, as in 0-299%8, or --each-line");
    job["array"] =
        json!(JobArray { indexes, lines, max_parallel, batch: args.batch, backup_tasks: args.backup_tasks });
    if let Some(file) = &args.each_line {
        ensure!(
            job.to_string().len() <= BODY_BYTES_MAX,
            "{} is too large: --each-line takes at most {} MiB, with three bytes more for each line. Split the file, or send it with \
             --workdir and let each index of --array read its own line",
            text_file::shown_name(file),
            BODY_BYTES_MAX >> 20
        );
    }
    Ok(())
}

/// Fails unless the indexes of `job` stand for the same lines as those of the saved job, since `--failed` goes by index.
pub(crate) async fn check_same_lines(master: &MasterClient, job: &Value) -> anyhow::Result<()> {
    let id = job_id(job)?;
    let Some(saved) = master.get_optional::<Value>(&format!("/v1/jobs/{id}")).await? else { return Ok(()) };
    let [saved, new] = [&saved, job].map(|job| job["array"]["lines"].as_array().cloned().unwrap_or_default());
    if saved == new {
        return Ok(());
    }
    let Some(last) = last_run(master, id).await?.as_deref().and_then(run_id) else { return Ok(()) };
    let last: RunDetails = master.get(&run_path(&last)).await?;
    if let Some(index) = changed_index(&saved, &new, &last.array.unwrap_or_default().failed_indexes) {
        bail!(
            "the line of index {index} differs from that in the saved job {id}. With --failed, only the lines of failed \
             indexes may change: restore the others and their order, or leave out --failed to run all lines"
        );
    }
    Ok(())
}

/// Returns the first index whose line was added or removed, or has changed although the index has not failed.
fn changed_index(saved: &[Value], new: &[Value], failed: &[u32]) -> Option<usize> {
    (0..saved.len().max(new.len())).find(|&index| {
        let lines = saved.get(index).zip(new.get(index));
        lines.is_none_or(|(saved, new)| saved != new && !failed.contains(&(index as u32)))
    })
}

/// Shows the progress of an array until it has ended, collects results on the way, and prints a summary.
pub(super) async fn follow(
    master: &MasterClient,
    output: Output,
    args: Option<&RunArgs>,
    mut watch: RunWatch<'_>,
) -> anyhow::Result<FollowedRun> {
    let id = watch.id;
    let style = ProgressStyle::with_template(BAR)?.progress_chars("=> ");
    let bar = ProgressBar::new(0).with_style(style).with_finish(ProgressFinish::AndClear);
    let nothing = CollectArgs::default();
    let mut results = IndexResults::new(args.map_or(&nothing, |args| &args.results));
    loop {
        let run = watch.run.clone();
        let array = run.array.clone().unwrap_or_default();
        bar.set_length(array.total.into());
        bar.set_position((array.succeeded + array.failed).into());
        bar.set_message(format!("{} running, {} failed", array.running, array.failed));
        for problem in results.collect_new(master, &run, &array).await {
            bar.suspend(|| terminal::print_error(&problem));
        }
        if run.completed_at.is_none() {
            watch.advance().await?;
            continue;
        }
        bar.finish_and_clear();
        match output {
            Output::Json => print_json(&watch.json)?,
            Output::Table => terminal::print(&format!("{id}: {}", summary(&array))),
        }
        let is_complete = results.report(&array);
        let index = array.failed_indexes.first().map_or_else(|| "INDEX".to_owned(), u32::to_string);
        terminal::print_error(&format!("the output of an index: clusterctl logs {id} --index {index}"));
        if array.succeeded < array.total {
            terminal::print_error(&format!("to run what has not succeeded: {}", rerun_command(args, id)));
        }
        return Ok(FollowedRun { ended: run, is_complete, last_tasks: Vec::new() });
    }
}

/// Returns the command that repeats the failed indexes, with the options that the job does not keep.
fn rerun_command(args: Option<&RunArgs>, id: &RunId) -> String {
    let mut command = format!("clusterctl run --job {} --failed", id.job);
    let Some(args) = args else { return command };
    let parameters = args.env.iter().filter(|_| args.command.is_empty());
    let parameters = parameters.map(|(name, value)| ("-e", format!("{name}={value}")));
    let paths = args.results.collect.iter().map(|path| ("--collect", shown_path(path)));
    let target = args.results.collect_to.iter().map(|path| ("--collect-to", shown_path(path)));
    for (option, value) in parameters.chain(paths).chain(target) {
        command += &format!(" {option} {}", quote(&value));
    }
    command
}

/// Says how far the indexes of a run are: `297 of 300 indexes succeeded, 3 failed (7,40-41)`.
pub fn summary(array: &ArrayInfo) -> String {
    let mut line = format!("{} of {} indexes succeeded", array.succeeded, array.total);
    if array.skipped > 0 {
        line += &format!(" ({} earlier)", array.skipped);
    }
    if array.failed > 0 {
        let ranges = || array.failed_indexes.chunk_by(|one, next| one + 1 == *next).take(RANGES_SHOWN);
        let range = |range: &[u32]| match range {
            [first, .., last] => format!("{first}-{last}"),
            _ => text(range.first()),
        };
        let more = if ranges().flatten().count() < array.failed as usize { ",..." } else { "" };
        line += &format!(
            ", {} failed ({}{more})",
            array.failed,
            ranges().map(range).collect::<Vec<_>>().join(",")
        );
    }
    for (count, state) in [(array.running, "running"), (array.pending, "left")] {
        if count > 0 {
            line += &format!(", {count} {state}");
        }
    }
    if let Some(started) = array.backup_tasks {
        line +=
            &format!("; backup tasks: {started} started, {} finished first", array.backup_wins.unwrap_or(0));
    }
    line
}

/// The results of `--collect`. They are fetched as indexes end, since agents keep only their latest sandboxes.
struct IndexResults<'a> {
    args: &'a CollectArgs,
    /// Names of the indexes whose results were fetched.
    done: BTreeSet<String>,
    /// For each path, the number of successful indexes that have delivered it.
    found: Vec<u32>,
    /// For each path, the names of the successful indexes that do not have it.
    missing: Vec<Vec<String>>,
    has_failed: bool,
}

impl<'a> IndexResults<'a> {
    fn new(args: &'a CollectArgs) -> Self {
        let paths = args.collect.len();
        Self {
            args,
            done: BTreeSet::new(),
            found: vec![0; paths],
            missing: vec![Vec::new(); paths],
            has_failed: false,
        }
    }

    /// Fetches the results of the indexes that have ended for good since the last call. Returns what went wrong.
    async fn collect_new(
        &mut self,
        master: &MasterClient,
        run: &RunDetails,
        array: &ArrayInfo,
    ) -> Vec<String> {
        let (args, mut problems) = (self.args, Vec::new());
        if args.collect.is_empty() {
            return problems;
        }
        let failed: BTreeSet<String> = array.failed_indexes.iter().copied().map(index_name).collect();
        let is_success = |task: &RunTaskInfo| task.status() == TaskPhase::Finished;
        // The latest attempt of an index is listed last.
        let named = run.tasks.iter().rev().filter_map(|task| Some((task.instance.as_ref()?, task)));
        let ended = named.filter(|(name, task)| is_success(task) || failed.contains(*name));
        let new: Vec<_> = ended.filter(|(name, _)| self.done.insert((*name).clone())).collect();
        let root = args.collect_to.as_deref().unwrap_or(Path::new("."));
        let progress = &TransferProgress::hidden();
        for ((path, found), missing) in args.collect.iter().zip(&mut self.found).zip(&mut self.missing) {
            let asked = &shown_path(path);
            let downloads = new.iter().rev().map(|&(name, task)| async move {
                let source = LogTask::new(task.id.clone(), task.agent_id.clone());
                (
                    name,
                    task,
                    download(master, &source.files_path(asked), root, Path::new(name).join(path), progress)
                        .await,
                )
            });
            let results: Vec<_> = stream::iter(downloads).buffer_unordered(DOWNLOADS_MAX).collect().await;
            for (name, task, result) in results {
                match result {
                    Ok(None) if is_success(task) => missing.push(name.clone()),
                    Ok(None) => {}
                    Ok(Some(skipped)) => {
                        *found += u32::from(is_success(task));
                        problems.extend(skipped);
                    }
                    Err(error) => problems.push(format!("{asked} of {name} was not collected: {error:#}")),
                }
            }
        }
        self.has_failed |= !problems.is_empty();
        problems
    }

    /// Says what was collected. Returns whether every successful index has delivered every path.
    fn report(&self, array: &ArrayInfo) -> bool {
        let expected = array.succeeded - array.skipped;
        for ((path, found), missing) in self.args.collect.iter().zip(&self.found).zip(&self.missing) {
            let rest =
                if *found < expected { "; the others left none, or their sandboxes are deleted" } else { "" };
            let more = if missing.len() > MISSING_SHOWN { ", ..." } else { "" };
            let names = missing[..missing.len().min(MISSING_SHOWN)].join(", ");
            let names = if names.is_empty() { names } else { format!(" ({names}{more})") };
            let path = shown_path(path);
            terminal::print_error(&format!(
                "collected {path} from {found} of {expected} successful indexes{rest}{names}"
            ));
        }
        !self.has_failed && self.found.iter().all(|found| *found >= expected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rerun_may_change_only_the_lines_of_failed_indexes() {
        let lines = |letters: &str| letters.chars().map(|letter| json!(letter)).collect::<Vec<_>>();
        let changed =
            ["abc", "axc", "bac", "ab", "abcd"].map(|new| changed_index(&lines("abc"), &lines(new), &[1]));
        assert_eq!(changed, [None, None, Some(0), Some(2), Some(3)]);
    }

    #[test]
    fn a_summary_names_the_failed_indexes_as_ranges() {
        let array = ArrayInfo { total: 300, succeeded: 295, failed: 3, pending: 2, ..ArrayInfo::default() };
        let array = ArrayInfo { failed_indexes: vec![7, 40, 41], ..array };
        assert_eq!(summary(&array), "295 of 300 indexes succeeded, 3 failed (7,40-41), 2 left");
    }
}
