//! Finds jobs and runs, and saves jobs.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use api::{JobInfo, JobQueue, QueuedRun, RunDetails, RunTaskInfo, ScheduleInfo};
use base::cold::ColdSort;
use base::ids::{JobId, RunId};
use base::time::Timestamp;
use client::{MasterClient, Method, StatusCode};
use serde_json::{Value, json};

use crate::args::RunArgs;
use crate::host::shell::quote;
use crate::output::table::time_until;

/// Returns the runs that wait for a reason, by their ids.
pub async fn waiting_runs(master: &MasterClient) -> anyhow::Result<BTreeMap<String, QueuedRun>> {
    let queue: Vec<JobQueue> = master.get("/v1/queue").await?;
    let runs = queue.into_iter().flat_map(|JobQueue { job_id, runs }| {
        runs.into_iter().map(move |run| (format!("{job_id}/{}", run.run_id), run))
    });
    Ok(runs.filter(|(_, run)| run.reason.is_some()).collect())
}

/// Number of digits at the beginning of a run's name: the time to the second.
const TIME_DIGITS: usize = 14;

/// Returns the id of a run, if this is one. The id of an app may look similar, but has no time in the place where the id of a run
/// has one.
pub fn run_id(text: &str) -> Option<RunId> {
    let run: RunId = text.parse().ok()?;
    let time = run.name().get(..TIME_DIGITS)?;
    time.bytes().all(|byte| byte.is_ascii_digit()).then_some(run)
}

/// Finds the run with this name, which is its `id` in JSON and lacks the job.
pub async fn run_named(master: &MasterClient, name: &str) -> anyhow::Result<Option<RunId>> {
    if run_id(&format!("job/{name}")).is_none() {
        return Ok(None);
    }
    let jobs: Vec<JobInfo> = master.get("/v1/jobs?embed=activeRuns,history").await?;
    let has_run = |job: &&JobInfo| runs_left(job, false).chain(&ended_runs(job)).any(|run| run.id == name);
    Ok(jobs.iter().find(has_run).and_then(|job| run_id(&format!("{}/{name}", job.id))))
}

/// Returns the REST path of a run.
pub fn run_path(run: &RunId) -> String {
    format!("/v1/jobs/{}/runs/{}", run.job, run.name())
}

/// Returns a job with its active and ended runs. `None` if there is none with this id.
pub async fn find_job(master: &MasterClient, id: &str) -> anyhow::Result<Option<JobInfo>> {
    if JobId::parse(id).is_err() {
        return Ok(None);
    }
    Ok(master.get_optional(&format!("/v1/jobs/{id}?embed=activeRuns,history")).await?)
}

/// Returns the runs of a job that have no result yet or, with `have_result`, the runs that have a result and are left on a lost
/// agent.
pub fn runs_left(job: &JobInfo, have_result: bool) -> impl Iterator<Item = &RunDetails> {
    job.active_runs.iter().flatten().filter(move |run| run.completed_at.is_some() == have_result)
}

/// Returns the id of the active run of a job, if there is one. Fails if there are several.
pub fn active_run(job: &str, answer: &JobInfo) -> anyhow::Result<Option<String>> {
    let active = runs_left(answer, false);
    let mut active: Vec<String> = active.map(|run| format!("{job}/{}", run.id)).collect();
    ensure!(active.len() < 2, "job {job} has several active runs, name one of them: {}", active.join(", "));
    Ok(active.pop())
}

/// Returns the ended runs of a job, the latest first.
pub fn ended_runs(job: &JobInfo) -> Vec<RunDetails> {
    let lists = job.history.iter().flat_map(|all| [&all.successful_finished_runs, &all.failed_finished_runs]);
    let finished = lists.flatten().flatten().cloned().map(|run| RunDetails {
        id: run.id,
        status: run.status.unwrap_or("-".into()),
        created_at: run.created_at,
        completed_at: Some(run.finished_at),
        tasks: run.tasks.into_iter().map(|id| RunTaskInfo { id, ..RunTaskInfo::default() }).collect(),
        reason: run.reason,
        ..RunDetails::default()
    });
    let mut ended: Vec<RunDetails> = finished.chain(runs_left(job, true).cloned()).collect();
    ended.cold_sort_by_key(|run| std::cmp::Reverse(run.completed_at));
    ended
}

/// Returns the id of the active run of a job, or else of the newest. `None` if there is no job with this id. Fails if the job has
/// not run yet.
pub async fn last_run(master: &MasterClient, job: &str) -> anyhow::Result<Option<String>> {
    let Some(answer) = find_job(master, job).await? else { return Ok(None) };
    let latest = ended_runs(&answer).into_iter().rev().max_by_key(|run| run.created_at.0);
    let last = || latest.map(|run| format!("{job}/{}", run.id));
    let run = active_run(job, &answer)?.or_else(last);
    ensure!(run.is_some(), not_run_text(&answer, master.now()));
    Ok(run)
}

/// Returns the ended runs of a job that came before this one, the latest first.
pub async fn runs_before(master: &MasterClient, run: &RunId) -> anyhow::Result<Vec<RunId>> {
    let job = find_job(master, run.job.as_str()).await?;
    let ended = job.as_ref().map(ended_runs).unwrap_or_default();
    let later = ended.iter().position(|other| other.id == run.name()).map_or(0, |own| own + 1);
    Ok(ended.iter().skip(later).filter_map(|other| run_id(&format!("{}/{}", run.job, other.id))).collect())
}

pub fn is_enabled(schedule: &ScheduleInfo) -> bool {
    schedule.schedule["enabled"] != false
}

/// Says that a job has not run yet, and when it does.
pub fn not_run_text(job: &JobInfo, now: Timestamp) -> String {
    let next =
        match job.schedules.first().filter(|first| is_enabled(first)).and_then(|first| first.next_run_at) {
            Some(next) => format!("; its next run begins {}", time_until(Some(next.0), now)),
            None => String::new(),
        };
    format!("the job has not run yet{next}. To start it now: clusterctl jobs start {}", job.id)
}

/// Whether a document is a job.
pub fn is_job(document: &Value) -> bool {
    document["run"].is_object()
}

/// Adds the resources that a job does not name. The masters require them, as Metronome does. Refuses what has no `run`, such
/// as an app.
pub fn complete_job(mut job: Value, file: &str) -> anyhow::Result<Value> {
    let run = job.get_mut("run").and_then(Value::as_object_mut).with_context(|| {
        let (name, file) = (crate::host::text_file::shown_name(file), quote(file));
        format!("{name} is not a job, which has an object `run`. For an app: clusterctl deploy {file}")
    })?;
    let defaults =
        [("cpus", json!(RunArgs::CPUS_DEFAULT)), ("mem", json!(RunArgs::MEM_DEFAULT)), ("disk", json!(0))];
    for (field, default) in defaults {
        run.entry(field).or_insert(default);
    }
    Ok(job)
}

pub fn job_id(job: &Value) -> anyhow::Result<&str> {
    job["id"].as_str().context("the job needs an `id`, a text such as \"report\"")
}

/// Creates a job, or changes one that exists. A job that exists keeps its schedules unless `replaces_schedules` is set.
pub async fn put_job(master: &MasterClient, job: &Value, replaces_schedules: bool) -> anyhow::Result<Value> {
    let path = format!("/v1/jobs/{}?replaceSchedules={replaces_schedules}", job_id(job)?);
    match master.call(Method::POST, "/v1/jobs", Some(job)).await {
        Err(error) if error.has_status(StatusCode::CONFLICT) => {
            Ok(master.call(Method::PUT, &path, Some(job)).await?)
        }
        created => Ok(created?),
    }
}
