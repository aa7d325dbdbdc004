//! Runs that outlive their client: the options that keep their files, `clusterctl collect` and `clusterctl attach`.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use api::{ResultsBudget, RunDetails, RunPhase, RunResults, TaskPhase};
use base::ids::RunId;
use client::{MasterClient, Method, StatusCode};
use serde_json::{Value, json};
use spec::app::{CheckpointSpec, ResultsSpec};
use spec::job::saved_files::sandbox_path;
use system::shell::quote;

use super::run_watch::RunWatch;
use super::waiting::wait_for_start;
use super::{array, require_own_group, run_output};
use crate::args::results::CollectRunArgs;
use crate::args::{CollectArgs, Output, RunArgs};
use crate::inside_tasks::collect::{Collection, RunFiles, saved_task, shown_path};
use crate::inside_tasks::collect_output;
use crate::inside_tasks::logs::log_tasks::unended_tasks;
use crate::lookups::jobs::{job_id, last_run, run_id, run_named, run_path, runs_before};
use crate::output::table::{in_one_unit, text};
use crate::output::terminal;

/// Time between two questions whether a run has its first checkpoint.
const CHECKPOINT_POLL: std::time::Duration = std::time::Duration::from_secs(5);

/// Adds to a job what the options keep.
pub(super) async fn add_options(
    master: &MasterClient,
    args: &RunArgs,
    job: &mut Value,
) -> anyhow::Result<()> {
    let CollectArgs { collect, keep, checkpoint, checkpoint_interval, checkpoint_marker, .. } = &args.results;
    let needs_store = keep.is_some() || checkpoint.is_some() || args.detach && !collect.is_empty();
    let keeps_results = keep.is_some() || !collect.is_empty() || args.detach && args.file.is_none();
    if !needs_store && !keeps_results {
        return Ok(());
    }

    let budget = match master.get::<ResultsBudget>(&format!("/v1/jobs/{}/results", job_id(job)?)).await {
        // Saving the job reports an id that is invalid, or not the caller's.
        Err(error)
            if !needs_store
                && [StatusCode::NOT_FOUND, StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN]
                    .into_iter()
                    .any(|status| error.has_status(status)) =>
        {
            return Ok(());
        }

        budget => budget?,
    };
    if let Some(refusal) = budget.refusal.filter(|_| needs_store) {
        bail!(refusal);
    }
    if keeps_results {
        let mut results = serde_json::from_value::<Option<ResultsSpec>>(job["results"].take())
            .context("results")?
            .unwrap_or_default();
        let paths: BTreeSet<String> =
            results.paths.into_iter().chain(collect.iter().map(|path| shown_path(path))).collect();
        results.paths = paths.into_iter().collect();
        results.keep_seconds = keep.unwrap_or(results.keep_seconds);
        job["results"] = json!(results);
    }
    if let Some(path) = checkpoint {
        let interval_seconds = checkpoint_interval.unwrap_or(CheckpointSpec::default().interval_seconds);
        job["checkpoint"] = json!(CheckpointSpec {
            path: shown_path(path),
            interval_seconds,
            marker: checkpoint_marker.as_deref().map(shown_path)
        });
    }
    // Nobody is there to repeat what a drain or a lost machine has ended.
    if args.file.is_none()
        && args.retries.is_none()
        && job["roles"].is_null()
        && (checkpoint.is_some() || args.detach && args.array.is_array())
    {
        let restart = &mut job["run"]["restart"];
        restart["policy"] = restart["policy"].as_str().unwrap_or("NEVER").into();
        restart["requeueInterrupted"] = true.into();
    }
    Ok(())
}

async fn find_run(master: &MasterClient, text: &str) -> anyhow::Result<RunId> {
    let found = match run_id(text).or(run_named(master, text).await?) {
        None => {
            require_own_group(master, text).await?;
            let last = last_run(master, text).await?.as_deref().and_then(run_id);
            // A colleague may use the same name.
            last.inspect(|id| terminal::print_error(&format!("the latest run is {id}")))
        }
        found => found,
    };
    found.with_context(|| format!("there is no job or run {text}; `clusterctl jobs` lists them"))
}

/// Returns why results or a checkpoint of a run are not in the store. It is only a note, so it fails no command.
pub(super) async fn save_failure(master: &MasterClient, id: &RunId) -> Option<String> {
    let saved = master.get::<RunResults>(&format!("{}/results", run_path(id))).await.ok()?;
    saved.failure.or(saved.empty_checkpoint.as_deref().map(empty_checkpoint_note))
}

fn empty_checkpoint_note(path: &str) -> String {
    format!(
        "the run has no checkpoint: nothing was saved from {path}, since the program has written no files there"
    )
}

/// Waits for `following` a run, and says meanwhile if its checkpoint directory stays empty.
pub(super) async fn with_checkpoint_watch<T>(
    master: &MasterClient,
    id: &RunId,
    job: &Value,
    following: impl Future<Output = T>,
) -> T {
    let watching = async {
        while job["checkpoint"].is_object() {
            tokio::time::sleep(CHECKPOINT_POLL).await;
            let Ok(saved) = master.get::<RunResults>(&format!("{}/results", run_path(id))).await else {
                continue;
            };
            if let Some(path) = &saved.empty_checkpoint {
                let note = format!("{path} has no files so far, so a retry would start from the beginning");
                // Not waited for: the reader of the output may pause.
                system::tasks::spawn_blocking(move || terminal::print_error(&note));
                break;
            }
            if saved.checkpoint_path.as_deref() == job["checkpoint"]["path"].as_str() {
                break;
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        followed = Box::pin(following) => followed,
        never = watching => never,
    }
}

/// Returns the options of a run that are not a part of its job, each after a space.
pub(super) fn unsaved_options(args: &RunArgs) -> String {
    let paths = args.results.collect.iter().map(|path| ("collect", shown_path(path)));
    let target = args.results.collect_to.iter().map(|path| ("collect-to", shown_path(path)));
    Vec::from_iter(paths.chain(target).map(|(name, value)| format!(" --{name}={}", quote(&value)))).concat()
}

/// Says what a run that has ended could not save, and what can be done with its checkpoint. Returns whether it has saved none,
/// and the masters know no reason.
pub(super) async fn report_saved(
    master: &MasterClient,
    id: &RunId,
    ended: &RunDetails,
    options: &str,
) -> bool {
    let Ok(saved) = master.get::<RunResults>(&format!("{}/results", run_path(id))).await else {
        return false;
    };
    saved.failure.iter().for_each(|failure| terminal::print_error(failure));
    // It may have snapshots all the same, which have only results.
    if let Some(path) = &saved.empty_checkpoint {
        terminal::print_error(&empty_checkpoint_note(path));
        return false;
    }
    if !saved.checkpoints.is_empty() {
        // A resumed run keeps the results of its definition, also without --collect.
        if ended.status() == RunPhase::Success && !saved.paths.is_empty() && options.is_empty() {
            terminal::print_error(&format!("to fetch its results: clusterctl collect {id}"));
        }
        let failed = if ended.array.is_some() { " --failed" } else { "" };
        terminal::print_error(&match ended.status() == RunPhase::Success {
            true if saved.paths.is_empty() => {
                format!("to fetch its last checkpoint: clusterctl collect {id}")
            }
            true => format!("to fetch its last checkpoint: clusterctl collect {id} --checkpoint"),
            false => {
                format!(
                    "to continue from its checkpoint: clusterctl run --job {} --resume={}{failed}{options}",
                    id.job,
                    id.name()
                )
            }
        });
        if ended.reason.as_deref().is_some_and(|reason| reason.contains("maxRunSeconds")) {
            terminal::print_error(
                "that has the same time limit; for another, repeat your own command with --resume and a new --time",
            );
        }
        if ended.status() != RunPhase::Success
            && ended.tasks.iter().filter(|task| task.status() == TaskPhase::Failed).count() > 1
        {
            terminal::print_error(
                "if the program cannot read that checkpoint, --resume=previous takes the one before it",
            );
        }
    }
    saved.checkpoints.is_empty() && saved.failure.is_none()
}

/// Returns a note for a run that starts from nothing, if its submitter's run before it has left unfinished work.
pub(super) async fn unresumed_note(
    master: &MasterClient,
    id: &RunId,
    submitter: Option<&str>,
) -> Option<String> {
    let before = runs_before(master, id).await.ok()?.into_iter().next()?;
    let RunFiles { id, run, saved } = RunFiles::of_one(master, before).await.ok()?;
    let is_own = run.submitter.as_deref() == submitter;
    let has_checkpoint = !saved.checkpoints.is_empty() && saved.empty_checkpoint.is_none();
    (is_own && run.status() != RunPhase::Success && has_checkpoint).then(|| {
        format!(
            "note: this run starts from the beginning. --resume={} would continue the one before it",
            id.name()
        )
    })
}

/// Returns a note for a run that continues another one than its submitter's last.
pub(super) async fn skipped_note(master: &MasterClient, id: &RunId, resumed: &str) -> Option<String> {
    let last = runs_before(master, id).await.ok()?.into_iter().next()?;
    (last.to_string() != resumed)
        .then(|| format!("note: this continues {resumed}, and not your later run {}", last.name()))
}

/// Whether a job keeps results or checkpoints.
pub(super) fn saves_files(job: &Value) -> bool {
    job["checkpoint"].is_object() || job["results"].is_object()
}

/// `clusterctl collect`.
pub async fn collect(master: &MasterClient, args: &CollectRunArgs) -> anyhow::Result<ExitCode> {
    ensure!(args.to.is_dir() || !args.to.exists(), "--to: {} is not a directory", args.to.display());
    let files = RunFiles::of(master, find_run(master, &args.run).await?).await?;
    let RunFiles { id, run, saved } = &files;
    let is_active = !run.id.is_empty() && run.completed_at.is_none();
    ensure!(!args.delete || !is_active, "{id} has not ended, so its results cannot be deleted yet");
    saved.failure.iter().for_each(|failure| terminal::print_error(failure));
    let is_unfinished = matches!(run.status(), RunPhase::Failed | RunPhase::Stopped) && !args.checkpoint;
    if is_unfinished {
        terminal::print_error(&format!(
            "{id} has not succeeded, so this is only what it had written by then"
        ));
    }
    let mut collection = Collection::new(master, &args.to, files.has_several());
    let is_only_result = saved.paths.is_empty() && args.paths.is_empty() && !is_active;
    let checkpoint = saved
        .checkpoint_path
        .as_deref()
        .and_then(sandbox_path)
        .filter(|_| args.checkpoint || args.delete || is_only_result);
    ensure!(checkpoint.is_some() || !args.checkpoint, "{id} has no checkpoint");
    let mut is_complete = true;
    if !args.checkpoint && (checkpoint.is_none() || !saved.tasks.is_empty()) {
        ensure!(
            !saved.tasks.is_empty() || !args.paths.is_empty(),
            "the store has no results of {id}{}. To fetch a path from its sandboxes: clusterctl collect {id} PATH",
            if is_active { " yet" } else { "" }
        );
        let unended = unended_tasks(run);
        let mut tasks = files.tasks();
        tasks.retain(|task| !unended.contains(&task.id));
        let mut paths = args.paths.clone();
        if paths.is_empty() {
            paths.extend(saved.paths.iter().filter_map(|path| sandbox_path(path)));
            is_complete = collect_output::collect(&files, &mut collection, &tasks).await;
        }
        is_complete &= files.fetch(&mut collection, &tasks, &paths).await;
        // An attempt that has failed without saving may have begun with the previous checkpoint, which has fewer results.
        let has_failed =
            |id: &String| run.tasks.iter().any(|task| task.id == *id && task.status() == TaskPhase::Failed);
        let mut ahead = Vec::from_iter(saved.checkpoints.iter().map(saved_task));
        ahead.retain(|it| {
            tasks.iter().any(|last| {
                last.instance_id() == it.instance_id() && last.id != it.id && has_failed(&last.id)
            })
        });
        collection.is_checkpoint = true;
        for path in &paths {
            collection.fetch(&ahead, path).await;
        }
    }
    if !is_complete && checkpoint.is_none() && !saved.checkpoints.is_empty() {
        terminal::print_error(&format!(
            "for the results up to its last checkpoint: clusterctl collect {id} --checkpoint"
        ));
    }
    if let Some(path) = checkpoint {
        collection.is_checkpoint = true;
        let tasks: Vec<_> = saved.checkpoints.iter().map(saved_task).collect();
        collection.has_failed |= collection.fetch_and_report(&tasks, &path).await == 0;
        // The results of a task that has ended are later than those in its checkpoint.
        for path in saved
            .paths
            .iter()
            .filter(|_| args.checkpoint || saved.tasks.is_empty())
            .filter_map(|path| sandbox_path(path))
        {
            collection.fetch(&tasks, &path).await;
        }
    }
    if args.delete && !collection.has_failed {
        master.execute(Method::DELETE, &format!("{}/results", run_path(id)), None).await?;
        let rest = if files.is_rerun() { ", except what earlier runs have saved" } else { "" };
        terminal::print_error(&format!("deleted from the store{rest}"));
    } else if let Some(at) = saved.expires_at {
        terminal::print_error(&format!(
            "the store keeps what was saved for another {}",
            in_one_unit(at.millis_since(master.now()))
        ));
    } else if is_active && !args.checkpoint {
        bail!("{id} has not ended, so there may be more: `clusterctl attach {id}` waits for it");
    }
    Ok(if is_complete && !collection.has_failed && !is_unfinished {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// `clusterctl attach`.
pub async fn attach(master: &MasterClient, output: Output, run: &str) -> anyhow::Result<ExitCode> {
    let files = RunFiles::of_one(master, find_run(master, run).await?).await?;
    let id = &files.id;
    ensure!(
        !files.run.id.is_empty(),
        "only the results of {id} are left: `clusterctl collect {id}` fetches them"
    );
    master.discover_masters().await;
    let mut watch = RunWatch::open(master, id).await?;
    wait_for_start(master, false, &mut watch).await?;
    let followed = if files.run.array.is_some() {
        array::follow(master, output, None, watch).await?
    } else {
        run_output::attach(master, output, &files, watch).await?
    };
    let ended = followed.ended;
    report_saved(master, id, &ended, "").await;
    if ended.status() == RunPhase::Success {
        ensure!(followed.is_complete, "{id} has succeeded, but not all of its output is left");
        return Ok(ExitCode::SUCCESS);
    }
    terminal::print_error(&format!("{id} has failed: {}", text(ended.reason.as_ref())));
    Ok(super::run::failure_code(&ended))
}
