//! The runs of a job, and their queue.

use api::{JobQueue, QueuedRun, RunDetails, RunParameters, StandingInfo};
use axum::http::StatusCode;
use axum::response::Response;
use base::ids::{JobId, Owner, RunId};
use bytes::Bytes;
use diagnosis::reasons::RunWait;
use diagnosis::waits::RunWaits;
use serde_json::json;
use spec::job;
use spec::job::Job;
use spec::limits::DEPENDENCIES_MAX;
use state::{Command, JobCommand, JobRefusal, Outcome, RunRequest, State, StopReason};
use views::json::job::{active_run, dependent_runs, ended_run, new_run};
use views::request::embed::FieldSet;

use super::jobs::{execute, find, job_id};
use super::{changes, run_owners};
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

pub(crate) fn list_runs(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let (state, id, fields) = (api.cluster.state(), job_id(id)?, FieldSet::of(&request.query));
    find(&state, &id)?;
    let runs = state.runs_of(&id).map(|run| active_run(&state, run, fields));
    Ok(response::ok(&runs.collect::<Vec<_>>()))
}

/// `GET /v1/jobs/{job}/runs/{run}`.
pub(crate) fn get_run(api: &ApiContext, request: &ApiRequest, job: &str, run: &str) -> ApiResult {
    let id = run_id(&job_id(job)?, run)?;
    let with_dependents = request.query.flag("dependents", false);
    Ok(response::ok(&shown_run(api, &id, FieldSet::of(&request.query), with_dependents)?))
}

pub(super) fn shown_run(
    api: &ApiContext,
    id: &RunId,
    fields: FieldSet,
    with_dependents: bool,
) -> ApiResult<RunDetails> {
    let visible = api.cluster.state();
    let mut run = run_details(&visible, id, fields)?;
    if with_dependents {
        let state = api.cluster.unrestricted().state();
        run.dependents = Some(dependent_runs(&state, &visible, id, fields));
    }
    Ok(run)
}

/// Returns a run, active or ended. The job of an active run may have been removed.
pub(crate) fn run_details(state: &State, id: &RunId, fields: FieldSet) -> ApiResult<RunDetails> {
    if let Some(run) = state.runs.get(id) {
        return Ok(active_run(state, run, fields));
    }
    // To Metronome's clients, a run is gone once its job has forgotten it.
    let is_known = fields.is_extended() || state.run_info(id).is_some();
    if is_known && let Some(run) = state.past_run(id) {
        return Ok(ended_run(&run, fields));
    }
    find(state, &id.job)?;
    Err(ApiError::no_run(&id.job, id.name()))
}

pub(super) fn run_id(job: &JobId, name: &str) -> ApiResult<RunId> {
    RunId::new(job.clone(), name).map_err(|_| ApiError::no_run(job, name))
}

/// Reads the parameters of a run. Metronome ignores the body, so its clients may send anything else than an object.
fn read_parameters(body: &Bytes) -> ApiResult<RunParameters> {
    if !body.trim_ascii_start().starts_with(b"{") {
        return Ok(RunParameters::default());
    }
    let parameters: RunParameters = serde_json::from_slice(body).map_err(|error| {
        ApiError::bad_request(format!("the parameters of the run are not valid: {error}"))
    })?;
    job::check_parameters(&parameters.env)?;
    Ok(parameters)
}

pub(crate) async fn start(api: &ApiContext, request: &ApiRequest, body: &Bytes, id: &str) -> ApiResult {
    let job = job_id(id)?;
    let (parameters, is_attached) = (read_parameters(body)?, request.query.flag("attach", false));
    let only_failed = request.query.flag("failed", false);
    let RunParameters { env, resume, definition, after, after_any } = parameters;
    let definition = match definition {
        Some(document) => Some(Job { id: job.clone(), ..job::create(&document)? }.with_stop_time().into()),
        None => None,
    };
    let (resumes, resumed_run) = match (serde_json::from_value(json!(resume)), resume) {
        (Err(_), Some(run)) => {
            let name = run.strip_prefix(&format!("{job}/")).unwrap_or(&run);
            (Some(state::CheckpointChoice::Latest), Some(run_id(&job, name)?))
        }
        (choice, _) => (choice.unwrap_or_default(), None),
    };
    if after.len() > DEPENDENCIES_MAX {
        return Err(ApiError::unprocessable(format!(
            "after: a run can wait for at most {DEPENDENCIES_MAX} others"
        )));
    }
    let runs = after.iter().map(|it| {
        let milestone = serde_json::from_value(json!(it.until)).ok()?;
        Some((it.run.parse().ok()?, state::RunCondition { milestone, index: it.index }))
    });
    let runs = runs.collect::<Option<_>>().ok_or_else(|| {
        ApiError::unprocessable(
            "after: each needs a `run` as JOB/RUN, and `until` as START, END, SUCCESS or FAILURE",
        )
    })?;
    let awaits = state::AwaitedRuns { runs, needs_one: after_any && !after.is_empty() };
    let runs_saved_job = definition.is_none() && resumes.is_none();
    if runs_saved_job && request.query.flag("own", false) {
        check_not_taken_over(api, request, &job, only_failed)?;
    }
    if runs_saved_job {
        run_owners::check_starting(api, request, &job)?;
    }
    if only_failed && resumes.is_none() {
        run_owners::check_repeating(api, request, &job)?;
    }
    let warning = if runs_saved_job { replacement_warning(api, request, &job) } else { None };

    let belongs_to_client = api.cluster.unrestricted().state().feature_level().reads_newest();
    let run = RunRequest {
        job,
        is_attached,
        env,
        only_failed,
        resumes,
        resumed_run,
        awaits,
        definition,
        belongs_to_client,
    };
    let command = Command::Job(run.into());
    let run = match changes::propose(api, command).await? {
        Outcome::RunStarted { id } => id,
        Outcome::Refused(refusal) => return Err(refusal.into()),
        _ => return Err(ApiError::internal()),
    };
    let state = api.cluster.state();
    let info = state.run_info(&run).ok_or_else(ApiError::internal)?;
    let created = response::json(StatusCode::CREATED, &new_run(info, FieldSet::of(&request.query)));
    Ok(response::with_warnings(created, warning.as_slice()))
}

/// Refuses a client that means its own job if the name now stands for somebody else's work.
fn check_not_taken_over(
    api: &ApiContext,
    request: &ApiRequest,
    job: &JobId,
    only_failed: bool,
) -> ApiResult<()> {
    let state = api.cluster.unrestricted().state();
    let Ok(client) = &request.principal else { return Ok(()) };
    // The message names a submitter, so the client has to see the job.
    find(&api.cluster.state(), job)?;
    let Some(other) = state.job_taken_over_by(job, &client.as_submitter(&state)) else {
        return Ok(());
    };
    if only_failed {
        return Err(ApiError::conflict(JobRefusal::Replaced { by: other.name.clone() }.to_string()));
    }
    Err(ApiError::conflict(format!(
        "The job was changed by {} after your last run, so this run would have that definition. Repeat your own command or file. To \
         run the job as it is now: clusterctl jobs start {job}",
        other.name
    )))
}

/// Returns a warning if the saved job is no longer the one that the client has last run, because a colleague has changed it.
fn replacement_warning(api: &ApiContext, request: &ApiRequest, job: &JobId) -> Option<String> {
    let state = api.cluster.unrestricted().state();
    let caller = request.principal.as_ref().ok()?.as_submitter(&state);
    let colleague = state.job_replaced_by(job, &caller)?;
    Some(format!(
        "{} has changed the job {job} since your last run, and this run has that definition",
        colleague.name
    ))
}

/// Stops a run, and responds when it has ended. A run that takes longer is shown as it is.
pub(crate) async fn stop(api: &ApiContext, request: &ApiRequest, job: &str, run: &str) -> ApiResult {
    let id = run_id(&job_id(job)?, run)?;
    run_owners::check_ending(api, request, &id)?;
    let stop = execute(api, JobCommand::Stop { run: id.clone(), reason: StopReason::Requested });
    changes::until_done(api, async { stop.await.map(drop) }, |state| !state.runs.contains_key(&id)).await?;
    Ok(response::ok(&run_details(&api.cluster.state(), &id, FieldSet::of(&request.query))?))
}

/// Cancels or requeues a run or some of its indexes, and responds without waiting for their tasks.
pub(crate) async fn interrupt(api: &ApiContext, request: &ApiRequest, job: &str, run: &str) -> ApiResult {
    let id = run_id(&job_id(job)?, run)?;
    run_owners::check_ending(api, request, &id)?;
    let indexes = request.query.get("indexes").map(str::parse).transpose();
    let indexes = indexes.map_err(|error| ApiError::bad_request(format!("indexes: {error}")))?;
    let requeues = request.query.flag("requeue", false);
    execute(api, JobCommand::Interrupt { run: id.clone(), indexes, requeues }).await?;
    Ok(response::ok(&run_details(&api.cluster.state(), &id, FieldSet::of(&request.query))?))
}

/// Returns the runs that wait for an agent, by job. With our own fields these are also runs that have started and wait for
/// one that is lost or does not answer.
pub(crate) fn queue(api: &ApiContext, request: &ApiRequest) -> Response {
    let mut jobs: Vec<JobQueue> = Vec::new();
    for (id, shown) in queued_runs(api, FieldSet::of(&request.query)) {
        match jobs.last_mut().filter(|job| job.job_id == id.job.as_str()) {
            Some(job) => job.runs.push(shown),
            None => jobs.push(JobQueue { job_id: id.job.to_string(), runs: vec![shown] }),
        }
    }
    response::ok(&jobs)
}

/// Returns the runs that wait, in the order of their ids.
pub(super) fn queued_runs(api: &ApiContext, fields: FieldSet) -> Vec<(RunId, QueuedRun)> {
    let (state, waiting_runs) = (api.cluster.state(), api.cluster.waiting_runs());
    let agents = api.cluster.observed_conditions();
    let waits = RunWaits::of(&state, &waiting_runs, &agents);
    let standings = fields.extension(|| api.cluster.standings(|owner| matches!(owner, Owner::Run(_))));
    let standings = standings.unwrap_or_default();

    let mut queued = Vec::new();
    for (id, run) in &state.runs {
        let reason = fields.extension(|| waits.reason_or_wish(run)).flatten();
        if reason.is_none() && waits.has_started(run) {
            continue;
        }
        let number = fields.extension(|| run.info.number).flatten();
        let description = number.and_then(|_| run.job.description.clone());
        queued.push((
            id.clone(),
            QueuedRun { number, description, ..queued_run(id, reason, standings.of_run(id)) },
        ));
    }
    queued
}

pub(super) fn queued_run(id: &RunId, reason: Option<RunWait>, standing: Option<&StandingInfo>) -> QueuedRun {
    QueuedRun {
        run_id: id.name().to_owned(),
        lacks_resources: reason.as_ref().map(RunWait::lacks_cpus_or_memory),
        cause: reason.as_ref().map(|reason| reason.cause().into()),
        reason: reason.map(|reason| reason.to_string()),
        standing: standing.cloned(),
        ..QueuedRun::default()
    }
}
