//! Finds jobs and runs, and saves jobs.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use api::{CallerInfo, JobInfo, JobQueue, QueuedRun, RunDetails, RunSummary, RunTaskInfo, ScheduleInfo};
use base::ids::{JobId, RunId};
use base::time::Timestamp;
use client::{MasterClient, Method, StatusCode};
use serde_json::{Value, json};
use slurm::rows::rows_of;
use slurm::values::SlurmId;
use system::shell::quote;

use crate::args::RunArgs;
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

/// Finds the run with a number, as `squeue` shows it, and for `12_3` or the number of an index also that index. A job with such an
/// id goes first.
pub(crate) async fn run_numbered(
    master: &MasterClient,
    text: &str,
) -> anyhow::Result<Option<(RunId, Option<u32>)>> {
    let Ok(id) = text.parse::<SlurmId>() else { return Ok(None) };
    if run_id(&format!("job/{text}")).is_some() || find_job(master, text).await.is_ok_and(|job| job.is_some())
    {
        return Ok(None);
    }
    let path = format!("/v1/runs?ended=true&since={}&numbers={}", Timestamp::default(), id.number);
    let mut runs: Vec<RunSummary> = master.get_optional(&path).await?.unwrap_or_default();
    runs.iter_mut().for_each(slurm::recorded::unpack);

    let Some(row) = runs.iter().flat_map(rows_of).find(|row| row.has_id(&id)) else { return Ok(None) };
    let run = &row.summary.run;
    let names_index = run.array.is_some() && (id.indexes.is_some() || run.number != Some(id.number));
    Ok(Some((
        format!("{}/{}", run.job_id, run.id).parse()?,
        row.indexes.first().copied().filter(|_| names_index),
    )))
}

/// Finds the run with this number, or with this name, which is its `id` in JSON and lacks the job.
pub(crate) async fn run_named(master: &MasterClient, name: &str) -> anyhow::Result<Option<RunId>> {
    if let Some((run, index)) = run_numbered(master, name).await? {
        ensure!(index.is_none(), "{name} is one index of {run}, and this command takes the whole run");
        return Ok(Some(run));
    }
    if run_id(&format!("job/{name}")).is_none() {
        return Ok(None);
    }
    let jobs: Vec<JobInfo> = master.get("/v1/jobs?embed=activeRuns,history").await?;
    let has_run = |job: &&JobInfo| runs_left(job, false).chain(&ended_runs(job)).any(|run| run.id == name);
    Ok(jobs.iter().find(has_run).and_then(|job| run_id(&format!("{}/{name}", job.id))))
}

/// Returns the line that says what a run is to its submitter, such as `job 12: train`.
pub(crate) fn run_title(number: Option<u64>, description: Option<&str>) -> String {
    let name = format!("{:.100}", description.and_then(|text| text.lines().next()).unwrap_or_default());
    number.map_or(name.clone(), |number| format!("job {number}: {name}"))
}

/// Returns the REST path of a run.
pub(crate) fn run_path(run: &RunId) -> String {
    format!("/v1/jobs/{}/runs/{}", run.job, run.name())
}

/// Returns a job with its active and ended runs. `None` if there is none with this id.
pub(crate) async fn find_job(master: &MasterClient, id: &str) -> anyhow::Result<Option<JobInfo>> {
    if JobId::parse(id).is_err() {
        return Ok(None);
    }
    Ok(master.get_optional(&format!("/v1/jobs/{id}?embed=activeRuns,history")).await?)
}

/// Like [`find_job`], but with only the caller's runs if the job has any and is started by hand. Colleagues may have chosen the same name.
pub(crate) async fn find_own_job(master: &MasterClient, id: &str) -> anyhow::Result<Option<JobInfo>> {
    let Some(mut job) = find_job(master, id).await? else { return Ok(None) };
    let runs = Vec::from_iter(runs_left(&job, false).cloned().chain(ended_runs(&job)));
    let starts_by_itself = !job.schedules.is_empty() || !job.dependencies.is_empty();
    if starts_by_itself || runs.iter().all(|run| run.submitter == runs[0].submitter) {
        return Ok(Some(job));
    }

    let caller: CallerInfo = master.get("/v1/whoami").await?;
    let is_own = |submitter: &Option<String>, user: &Option<String>| {
        submitter.as_ref() == Some(&caller.name) || user.is_some() && *user == caller.unix_user
    };
    if runs.iter().any(|run| is_own(&run.submitter, &run.unix_user)) {
        job.active_runs.iter_mut().for_each(|runs| runs.retain(|run| is_own(&run.submitter, &run.unix_user)));
        let lists = job
            .history
            .iter_mut()
            .flat_map(|all| [&mut all.successful_finished_runs, &mut all.failed_finished_runs]);
        lists.flatten().for_each(|runs| runs.retain(|run| is_own(&run.submitter, &run.unix_user)));
    }
    Ok(Some(job))
}

/// Returns the runs of a job that have no result yet or, with `have_result`, the runs that have a result and are left on a lost
/// agent.
pub(crate) fn runs_left(job: &JobInfo, have_result: bool) -> impl Iterator<Item = &RunDetails> {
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
        submitter: run.submitter,
        unix_user: run.unix_user,
        used: run.used,
        sizes: run.sizes,
        ..RunDetails::default()
    });
    let mut ended: Vec<RunDetails> = finished.chain(runs_left(job, true).cloned()).collect();
    ended.sort_by_key(|run| std::cmp::Reverse(run.completed_at));
    ended
}

/// Returns the id of the active run of a job, or else of the newest. `None` if there is no job with this id. Fails if the job has
/// not run yet.
pub async fn last_run(master: &MasterClient, job: &str) -> anyhow::Result<Option<String>> {
    let Some(answer) = find_own_job(master, job).await? else { return Ok(None) };
    let latest = ended_runs(&answer).into_iter().rev().max_by_key(|run| run.created_at.0);
    let last = || latest.map(|run| format!("{job}/{}", run.id));
    let run = active_run(job, &answer)?.or_else(last);
    ensure!(run.is_some(), not_run_text(&answer, master.now()));
    Ok(run)
}

/// Returns the ended runs of a job that came before this one, the latest first.
pub(crate) async fn runs_before(master: &MasterClient, run: &RunId) -> anyhow::Result<Vec<RunId>> {
    let job = find_job(master, run.job.as_str()).await?;
    let mut ended = job.as_ref().map(ended_runs).unwrap_or_default();
    // Like the masters, when they choose the run that another one continues.
    let is_own = |other: &&RunDetails| other.id == run.name();
    let own = job.iter().flat_map(|job| runs_left(job, false)).chain(&ended).find(is_own);
    let submitter = own.and_then(|own| own.submitter.clone());
    if ended.iter().any(|other| other.id != run.name() && other.submitter == submitter) {
        ended.retain(|other| other.submitter == submitter);
    }
    let later = ended.iter().position(|other| other.id == run.name()).map_or(0, |own| own + 1);
    Ok(ended.iter().skip(later).filter_map(|other| run_id(&format!("{}/{}", run.job, other.id))).collect())
}

pub fn is_enabled(schedule: &ScheduleInfo) -> bool {
    schedule.schedule["enabled"] != false
}

/// Says that a job has not run yet, and when it does.
pub(crate) fn not_run_text(job: &JobInfo, now: Timestamp) -> String {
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
pub(crate) fn complete_job(mut job: Value, file: &str) -> anyhow::Result<Value> {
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
