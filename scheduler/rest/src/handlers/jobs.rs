//! Handlers of Metronome's API (metronome.md section 1): `/v1/jobs`, `/v0/scheduled-jobs` and `/v1/queue`, also below
//! `/service/metronome`, where DC/OS has them.
//!
//! Unlike Metronome's, runs are found after their end. With `extensions=true` jobs and runs have fields of ours.

use std::sync::Arc;

use api::{JobPlan, JobQueue, JobsInfo, QueuedRun, RunDetails, RunParameters, StandingInfo};
use axum::http::{StatusCode, header};
use axum::response::Response;
use base::ids::{JobId, Owner, RunId};
use bytes::Bytes;
use diagnosis::reasons::RunWait;
use diagnosis::waits::{RunWaits, job_shortfall};
use serde_json::{Value, json};
use spec::explain::field_change::document_changes;
use spec::job::{self, Job, JobDependency, Schedule};
use spec::limits::DEPENDENCIES_MAX;
use spec::validation::repeated_fields::repeated_fields;
use spec::{Violation, Violations};
use state::feasibility::exceeds_agents;
use state::{
    Command, EndedRuns, JobCommand, JobEntry, JobRefusal, Outcome, RunRequest, SkippedStarts, State,
    StopReason, Submitter,
};
use system::clock::now;
use views::json::job::{active_run, dependent_runs, ended_run, job_info, new_run, schedule_info, schedules};
use views::lookup::agent_hostname;
use views::request::embed::{FieldSet, JobEmbed};

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::handlers::rejections;
use crate::json::info::MARATHON_VERSION;
use crate::limits::JOB_DEPENDENTS_MAX;
use crate::requests::etag;
use crate::requests::paging::{self, RequestedPage};
use crate::requests::request::{self, ApiRequest};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::{json_stream, response};

/// `PUT /v1/jobs/{id}`.
pub(crate) async fn put(api: &ApiContext, request: &ApiRequest, body: &Bytes, id: &str) -> ApiResult {
    let id = job_id(id)?;
    let (job, unknown) = read_update(api, request, body, &id, job::create)?;
    let job = Job { id, ..job };
    // A parameter of ours: in Metronome, schedules are changed by requests of their own.
    let updated = update(api, request, job, !request.query.flag("replaceSchedules", false)).await?;
    Ok(response::with_warned_fields(updated, &unknown))
}

/// `PUT /v0/scheduled-jobs/{id}`.
pub(crate) async fn put_scheduled(
    api: &ApiContext,
    request: &ApiRequest,
    body: &Bytes,
    id: &str,
) -> ApiResult {
    let id = job_id(id)?;
    let (job, unknown) = read_update(api, request, body, &id, job::create_v0)?;
    let updated = update(api, request, Job { id, ..job }, false).await?;
    Ok(response::with_warned_fields(updated, &unknown))
}

/// `GET /v1/jobs/{id}/schedules`.
pub(crate) fn list_schedules(api: &ApiContext, id: &str) -> ApiResult {
    Ok(response::ok(&schedules(&find(&api.cluster.state(), &job_id(id)?)?.job, now())))
}

/// `POST /v1/jobs/{id}/schedules`.
pub(crate) async fn add_schedule(
    api: &ApiContext,
    request: &ApiRequest,
    body: &Bytes,
    id: &str,
) -> ApiResult {
    let (job, schedule) = (job_id(id)?, read(request, body, job::create_schedule)?);
    let response = response::json(StatusCode::CREATED, &schedule_info(&schedule, now()));
    change(api, request, JobCommand::AddSchedule { job: job.clone(), schedule }, &job)
        .await
        .map(|()| response)
}

/// `PUT /v1/jobs/{job}/schedules/{schedule}`.
pub(crate) async fn put_schedule(
    api: &ApiContext,
    request: &ApiRequest,
    body: &Bytes,
    job: &str,
    schedule: &str,
) -> ApiResult {
    let document = read(request, body, job::create_schedule)?;
    let (job, schedule) = (job_id(job)?, Schedule { id: schedule.to_owned(), ..document });
    let response = response::ok(&schedule_info(&schedule, now()));
    change(api, request, JobCommand::SetSchedule { job: job.clone(), schedule }, &job)
        .await
        .map(|()| response)
}

/// `DELETE /v1/jobs/{job}/schedules/{schedule}`.
pub(crate) async fn remove_schedule(
    api: &ApiContext,
    request: &ApiRequest,
    job: &str,
    schedule: &str,
) -> ApiResult {
    let job = job_id(job)?;
    let command = JobCommand::RemoveSchedule { job: job.clone(), schedule: schedule.to_owned() };
    change(api, request, command, &job).await?;
    Ok(response::plain(StatusCode::OK, ""))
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
        // Runs record their triggers only when all masters can store them.
        let state = api.cluster.unrestricted().state();
        run.dependents =
            state.feature_level().since_0_4().then(|| dependent_runs(&state, &visible, id, fields));
    }
    Ok(run)
}

pub(super) fn job_id(text: &str) -> ApiResult<JobId> {
    JobId::parse(text).map_err(|error| ApiError::bad_request(error.to_string()))
}

fn find<'s>(state: &'s State, id: &JobId) -> ApiResult<&'s JobEntry> {
    let entry = state.job(id).map(AsRef::as_ref);
    entry.ok_or_else(|| JobRefusal::NoJob(id.clone()).into())
}

fn parse_json(request: &ApiRequest, body: &Bytes) -> ApiResult<Value> {
    request::parse_json(&request.headers, body).map_err(|error| error.with_text_of_metronome(&request.path))
}

/// Reads and validates the document in a body.
fn read<T>(request: &ApiRequest, body: &Bytes, parse: fn(&Value) -> Result<T, Violations>) -> ApiResult<T> {
    Ok(parse(&parse_json(request, body)?)?)
}

/// Reads a job, and its fields that have no effect or mislead. With `strict=true` unknown fields are refused.
fn read_job(
    api: &ApiContext,
    request: &ApiRequest,
    body: &Bytes,
    parse: fn(&Value) -> Result<Job, Violations>,
) -> ApiResult<(Job, Vec<Violation>)> {
    parse_job(api, request, &parse_json(request, body)?, parse)
}

/// Reads the new definition of a job like [`read_job`]. Without `extensions=true` the client was not shown the fields of ours, so
/// the job keeps those that the document does not name.
fn read_update(
    api: &ApiContext,
    request: &ApiRequest,
    body: &Bytes,
    id: &JobId,
    parse: fn(&Value) -> Result<Job, Violations>,
) -> Result<(Job, Vec<Violation>), ApiError> {
    let mut document = parse_json(request, body)?;
    if !FieldSet::of(&request.query).is_extended()
        && let Some(entry) = api.cluster.state().job(id)
    {
        entry.job.add_extensions(&mut document);
    }
    parse_job(api, request, &document, parse)
}

pub(super) fn parse_job(
    api: &ApiContext,
    request: &ApiRequest,
    document: &Value,
    parse: fn(&Value) -> Result<Job, Violations>,
) -> ApiResult<(Job, Vec<Violation>)> {
    let (job, unknown) = (parse(document)?, job::unknown_fields(document));
    if request.query.flag("strict", false) {
        Violations::check(unknown.clone())?;
    }
    let state = api.cluster.unrestricted().state();
    let mut warned = [unknown, job::misleading_fields(&job)].concat();
    // Whoever starts a run by hand reads why it waits.
    if job.active_schedule().is_some() || !job.dependencies.is_empty() {
        warned.extend(
            job_shortfall(&state, &job).map(|shortfall| Violation::new("/run", shortfall.to_string())),
        );
    }
    Ok((job.with_stop_time(), warned))
}

async fn execute(api: &ApiContext, command: JobCommand) -> ApiResult<()> {
    changes::execute(api, Command::Job(command)).await
}

/// Limits how many jobs depend on one, since all of them may start when a run of it ends. Those that depend on it already may
/// be changed.
pub(crate) fn check_dependents(api: &ApiContext, job: &Job) -> ApiResult<()> {
    let state = api.cluster.unrestricted().state();
    let has_room = |on: &JobDependency| {
        let dependents = state.dependents.get(&on.id);
        dependents.is_none_or(|jobs| jobs.len() < JOB_DEPENDENTS_MAX || jobs.contains(&job.id))
    };
    match job.dependencies.iter().find(|on| !has_room(on)) {
        Some(on) => {
            let message = format!("at most {JOB_DEPENDENTS_MAX} jobs can depend on {}", on.id);
            Err(ApiError::unprocessable(message))
        }
        None => Ok(()),
    }
}

/// Changes a job, which must still have the tag in `If-Match`.
async fn change(api: &ApiContext, request: &ApiRequest, change: JobCommand, job: &JobId) -> ApiResult<()> {
    if request.headers.contains_key(header::IF_MATCH) {
        // A refusal does not pass through the log, so this master must first confirm that it still leads.
        api.read_barrier().await?;
    }
    let command = match etag::expected_job(request, &api.cluster.state(), job)? {
        Some(expected) => Command::ChangeJob { expected, change },
        None => Command::Job(change),
    };
    changes::execute(api, command).await
}

pub(crate) fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let (state, now, embed) =
        (api.cluster.state(), now(), JobEmbed::of(&request.query, false).map_err(ApiError::bad_request)?);
    let page = RequestedPage::of(request, |text| JobId::parse(text).ok())?;
    let (jobs, last) = page.select(state.jobs.values().cloned(), |entry| entry.job.id.clone());
    let jobs = jobs.into_iter().map(move |entry| job_info(&state, &entry, embed, now));
    Ok(paging::with_next_page(json_stream::respond(json_stream::list(jobs)), request, last))
}

pub(crate) fn get(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let (state, embed) =
        (api.cluster.state(), JobEmbed::of(&request.query, true).map_err(ApiError::bad_request)?);
    let entry = find(&state, &job_id(id)?)?;
    Ok(etag::with_job_etag(response::ok(&job_info(&state, entry, embed, now())), &entry.job))
}

/// Responds with a job as it is now.
fn respond(api: &ApiContext, request: &ApiRequest, status: StatusCode, id: &JobId) -> ApiResult {
    let (state, embed) = (api.cluster.state(), JobEmbed::none(FieldSet::of(&request.query)));
    let entry = find(&state, id)?;
    Ok(etag::with_job_etag(response::json(status, &job_info(&state, entry, embed, now())), &entry.job))
}

pub(crate) async fn create(
    api: &ApiContext,
    request: &ApiRequest,
    body: &Bytes,
    parse: fn(&Value) -> Result<Job, Violations>,
) -> ApiResult {
    let (job, unknown) = read_job(api, request, body, parse)?;
    let id = job.id.clone();
    check_dependents(api, &job)?;
    execute(api, JobCommand::Create { job: job.into() }).await?;
    Ok(response::with_warned_fields(respond(api, request, StatusCode::CREATED, &id)?, &unknown))
}

async fn update(api: &ApiContext, request: &ApiRequest, job: Job, keeps_schedules: bool) -> ApiResult {
    let id = job.id.clone();
    check_dependents(api, &job)?;
    change(api, request, JobCommand::Update { job: job.into(), keeps_schedules }, &id).await?;
    let state = api.cluster.state();
    let unused = unused_volumes(&state, &find(&state, &id)?.job);
    Ok(response::with_warned_fields(respond(api, request, StatusCode::OK, &id)?, &unused))
}

/// Maximum number of instances that a response names because of their volumes.
const UNUSED_NAMED_MAX: usize = 10;

/// Names the instances whose persistent volumes a job no longer uses, because it has fewer instances or another name for their
/// role. The volumes stay reserved until a person deletes them: the instances may come back.
fn unused_volumes(state: &State, job: &Job) -> Vec<Violation> {
    let has_volumes = job.has_persistent_volumes();
    let idle = state.job_claims(&job.id).filter(|claim| !state.tasks.contains_key(&claim.task));
    let unused = idle.filter_map(|claim| {
        let instance = claim.job_key.as_ref()?.member.split('.').next()?;
        let host = agent_hostname(state.agents.get(&claim.agent).map(AsRef::as_ref), &claim.agent);
        let message = format!(
            "no longer use the persistent volumes of {instance}, which stay reserved on {host}: `clusterctl kill --wipe {}` \
             deletes them",
            claim.task
        );
        (!has_volumes || !job.has_instance(instance)).then(|| Violation::new("/roles", message))
    });
    unused.take(UNUSED_NAMED_MAX).collect()
}

/// Gantry's own `POST /v1/plan/job`: checks a job, and says what creating it, or changing the job with this id, would
/// change.
pub(crate) fn plan(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let document = parse_json(request, body)?;
    let read = parse_job(api, request, &document, job::create);
    let (job, mut warned) = read.map_err(|error| error.with_hints(&document))?;
    rejections::check_job_alone(api, &job)?;
    warned.extend(repeated_fields(body));
    let state = api.cluster.state();
    if exceeds_all_agents(&state, &job) {
        warned.push(Violation::new("/run", "asks for more than any agent has, so its runs would wait"));
    }
    let before = state.job(&job.id);
    let changes = before.map(|entry| document_changes(&json!(&*entry.job), &json!(&job)));
    let changes = changes.unwrap_or_default();
    let plan = response::ok(&JobPlan { job: job.id.to_string(), created: before.is_none(), changes });
    Ok(response::with_warned_fields(plan, &warned))
}

/// Whether a task of the job needs more than any agent has in all.
fn exceeds_all_agents(state: &State, job: &Job) -> bool {
    let run = RunId::lowest(job.id.clone());
    let agents = || state.agents.values().map(|agent| &*agent.info);
    match job.roles.len() {
        0 => exceeds_agents(&job.definition(&run), agents()),
        roles => (0..roles).any(|role| exceeds_agents(&job.role_definition(&run, role), agents())),
    }
}

pub(crate) async fn remove(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let (id, stops_runs) = (job_id(id)?, request.query.flag("stopCurrentJobRuns", false));
    if let Some(removed) = removed_job(api, request, &id).filter(|_| stops_runs) {
        return Ok(removed);
    }
    let removed = respond(api, request, StatusCode::OK, &id)?;
    change(api, request, JobCommand::Remove { job: id.clone(), stops_runs }, &id).await?;
    Ok(removed)
}

/// Responds with a job that was removed and of which a run has not ended yet. Clients may repeat the request that has
/// removed it, because its answer was lost.
fn removed_job(api: &ApiContext, request: &ApiRequest, id: &JobId) -> Option<Response> {
    let state = api.cluster.state();
    let run = state.runs_of(id).next().filter(|_| state.job(id).is_none())?;
    let removed = JobEntry {
        job: run.job.clone(),
        planned_until: state.now,
        last_start: run.info.created_at,
        successes: EndedRuns::default(),
        failures: EndedRuns::default(),
        skipped: SkippedStarts::default(),
        saved_by: run.info.submitter.clone(),
        changed_at: Default::default(),
    };
    let embed = JobEmbed::none(FieldSet::of(&request.query));
    Some(response::ok(&job_info(&state, &removed, embed, now())))
}

pub(crate) fn get_schedule(api: &ApiContext, job: &str, schedule: &str) -> ApiResult {
    let state = api.cluster.state();
    let found = find(&state, &job_id(job)?)?.job.schedules.iter().find(|other| other.id == schedule);
    let found = found.ok_or_else(|| JobRefusal::NoSchedule(schedule.to_owned()))?;
    Ok(response::ok(&schedule_info(found, now())))
}

pub(crate) fn list_runs(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let (state, id, fields) = (api.cluster.state(), job_id(id)?, FieldSet::of(&request.query));
    find(&state, &id)?;
    let runs = state.runs_of(&id).map(|run| active_run(&state, run, fields));
    Ok(response::ok(&runs.collect::<Vec<_>>()))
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
    let (job, level) = (job_id(id)?, api.cluster.unrestricted().state().feature_level());
    let (parameters, is_attached) =
        (read_parameters(body)?, request.query.flag("attach", false) && level.since_0_4());
    let only_failed = request.query.flag("failed", false);
    let RunParameters { env, resume, definition, after, after_any } = parameters;
    let definition = match definition {
        // Masters of 0.6 always run the job as it is saved.
        Some(document) if level.since_0_7() => {
            Some(Job { id: job.clone(), ..job::create(&document)? }.with_stop_time().into())
        }
        _ => None,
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
    let warning = if runs_saved_job { replacement_warning(api, request, &job) } else { None };

    let continues = only_failed || resumes.is_some();
    let prefers_own_runs = continues && level.reads_0_8();
    let run = RunRequest {
        job,
        is_attached,
        env,
        only_failed,
        resumes,
        resumed_run,
        awaits,
        definition,
        prefers_own_runs,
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
    let Some(other) = state.job_taken_over_by(job, &as_submitter(&state, &client.name)) else {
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
    let caller = as_submitter(&state, &request.principal.as_ref().ok()?.name);
    let colleague = state.job_replaced_by(job, &caller)?;
    Some(format!(
        "{} has changed the job {job} since your last run, and this run has that definition",
        colleague.name
    ))
}

/// Returns what the runs of an access token record of it.
fn as_submitter(state: &State, token: &Arc<str>) -> Submitter {
    let unix_user = state.access.tokens.get(token).and_then(|token| token.unix_user.clone());
    Submitter { name: token.clone(), unix_user }
}

pub(super) fn run_id(job: &JobId, name: &str) -> ApiResult<RunId> {
    RunId::new(job.clone(), name).map_err(|_| ApiError::no_run(job, name))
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

/// Leaves a run to its submitter and to operators if it has a number, which is easily mistyped, or a checkpoint.
pub(super) fn check_submitter(api: &ApiContext, request: &ApiRequest, id: &RunId) -> ApiResult<()> {
    let state = api.cluster.unrestricted().state();
    let (Some(info), Ok(client)) = (state.run_info(id), &request.principal) else { return Ok(()) };
    let owner = &info.submitter;
    let caller = as_submitter(&state, &client.name);
    if client.role >= state::AccessRole::Operate || owner.is(&caller) {
        return Ok(());
    }

    let active = state.runs.get(id);
    let has_number = active.is_some() && info.number.is_some();
    let has_checkpoint = active.is_some_and(|run| run.job.checkpoint.is_some())
        || state.saved_of_run(id).iter().any(|(.., files)| files.is_checkpoint);
    if !(has_number || has_checkpoint && state.is_colleagues(owner, &caller)) {
        return Ok(());
    }
    Err(ApiError::forbidden(format!(
        "The run was submitted by {}. Only they or an operator may end it or delete what it has saved",
        owner.name
    )))
}

/// Stops a run, and responds when it has ended. A run that takes longer is shown as it is.
pub(crate) async fn stop(api: &ApiContext, request: &ApiRequest, job: &str, run: &str) -> ApiResult {
    let id = run_id(&job_id(job)?, run)?;
    check_submitter(api, request, &id)?;
    let stop = execute(api, JobCommand::Stop { run: id.clone(), reason: StopReason::Requested });
    changes::until_done(api, async { stop.await.map(drop) }, |state| !state.runs.contains_key(&id)).await?;
    Ok(response::ok(&run_details(&api.cluster.state(), &id, FieldSet::of(&request.query))?))
}

/// Cancels or requeues a run or some of its indexes, and responds without waiting for their tasks.
pub(crate) async fn interrupt(api: &ApiContext, request: &ApiRequest, job: &str, run: &str) -> ApiResult {
    let id = run_id(&job_id(job)?, run)?;
    check_submitter(api, request, &id)?;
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

/// The release of Metronome that this API is compatible with.
const METRONOME_VERSION: &str = "0.6.61";

pub(crate) fn info() -> JobsInfo {
    JobsInfo {
        version: METRONOME_VERSION.to_owned(),
        lib_version: MARATHON_VERSION.to_owned(),
        ..JobsInfo::default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base::ids::{AgentId, TaskId};
    use base::time::Timestamp;
    use spec::Resources;
    use spec::task::volumes::VolumeKey;
    use state::VolumeClaim;

    use super::*;

    #[test]
    fn volumes_of_instances_that_a_job_has_lost_are_named_with_the_command_that_deletes_them() {
        let train = |role: &str, instances: u32| {
            let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
            let role = json!({"name": role, "instances": instances, "volumes": [volume]});
            let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"});
            job::create(&json!({"id": "train", "run": run, "roles": [role]})).unwrap()
        };
        let task: TaskId = "a.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1".parse().unwrap();
        let mut state = State::default();
        let claim = VolumeClaim {
            agent: AgentId::new("a"),
            reserved: Resources::default(),
            has_data: true,
            used_at: Timestamp::default(),
            is_released: false,
            keeps_data: false,
            index: 0,
            copies: Default::default(),
            job_key: Some(Arc::new(VolumeKey::of_job(&train("worker", 2).id, "worker-1", &task))),
            task: task.clone(),
        };
        state.volumes.insert(claim.key(), Arc::new(claim));
        assert!(unused_volumes(&state, &train("worker", 2)).is_empty());
        for changed in [train("worker", 1), train("server", 2)] {
            let unused = unused_volumes(&state, &changed);
            let (first, command) = (&unused[0].message, format!("`clusterctl kill --wipe {task}`"));
            assert!(first.contains(" of worker-1, ") && first.contains(&command), "{first}");
        }
    }
}
