//! Handlers of Metronome's API (metronome.md section 1): `/v1/jobs`, `/v0/scheduled-jobs` and `/v1/queue`, also below
//! `/service/metronome`, where DC/OS has them.
//!
//! Unlike Metronome's, runs are found after their end. With `extensions=true` jobs and runs have fields of ours.

use api::{JobInfo, JobPlan, JobsInfo};
use axum::http::{StatusCode, header};
use axum::response::Response;
use base::ids::{JobId, RunId};
use bytes::Bytes;
use diagnosis::waits::job_shortfall;
use serde_json::{Value, json};
use spec::explain::field_change::document_changes;
use spec::job::{self, Job, JobDependency};
use spec::validation::repeated_fields::repeated_fields;
use spec::{Violation, Violations};
use state::feasibility::exceeds_agents;
use state::{Command, EndedRuns, JobCommand, JobEntry, JobRefusal, SkippedStarts, State};
use system::clock::now;
use views::json::job::job_info;
use views::lookup::agent_hostname;
use views::request::embed::{FieldSet, JobEmbed};

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::handlers::rejections;
use crate::handlers::run_owners;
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

pub(super) fn job_id(text: &str) -> ApiResult<JobId> {
    JobId::parse(text).map_err(|error| ApiError::bad_request(error.to_string()))
}

pub(super) fn find<'s>(state: &'s State, id: &JobId) -> ApiResult<&'s JobEntry> {
    let entry = state.job(id).map(AsRef::as_ref);
    entry.ok_or_else(|| JobRefusal::NoJob(id.clone()).into())
}

fn parse_json(request: &ApiRequest, body: &Bytes) -> ApiResult<Value> {
    request::parse_json(&request.headers, body).map_err(|error| error.with_text_of_metronome(&request.path))
}

/// Reads and validates the document in a body.
pub(super) fn read<T>(
    request: &ApiRequest,
    body: &Bytes,
    parse: fn(&Value) -> Result<T, Violations>,
) -> ApiResult<T> {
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

pub(super) async fn execute(api: &ApiContext, command: JobCommand) -> ApiResult<()> {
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
pub(super) async fn change(
    api: &ApiContext,
    request: &ApiRequest,
    change: JobCommand,
    job: &JobId,
) -> ApiResult<()> {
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

/// Returns a function that describes jobs as the client may see them: a colleague's without the values of its variables.
fn describer(
    api: &ApiContext,
    request: &ApiRequest,
    embed: JobEmbed,
) -> impl Fn(&JobEntry) -> JobInfo + use<> {
    let (state, whole, now) = (api.cluster.state(), api.cluster.unrestricted().state(), now());
    let client = request.principal.clone().ok();
    move |entry| {
        let is_own = client.as_ref().is_some_and(|client| client.acts_for(&entry.saved_by, &whole));
        let fields = if is_own { embed.fields } else { embed.fields.without_values() };
        job_info(&state, entry, JobEmbed { fields, ..embed }, now)
    }
}

pub(crate) fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let (state, embed) =
        (api.cluster.state(), JobEmbed::of(&request.query, false).map_err(ApiError::bad_request)?);
    let page = RequestedPage::of(request, |text| JobId::parse(text).ok())?;
    let (jobs, last) = page.select(state.jobs.values().cloned(), |entry| entry.job.id.clone());
    let describe = describer(api, request, embed);
    let jobs = jobs.into_iter().map(move |entry| describe(&entry));
    Ok(paging::with_next_page(json_stream::respond(json_stream::list(jobs)), request, last))
}

pub(crate) fn get(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let (state, embed) =
        (api.cluster.state(), JobEmbed::of(&request.query, true).map_err(ApiError::bad_request)?);
    let entry = find(&state, &job_id(id)?)?;
    Ok(etag::with_job_etag(response::ok(&describer(api, request, embed)(entry)), &entry.job))
}

/// Responds with a job as it is now.
fn respond(api: &ApiContext, request: &ApiRequest, status: StatusCode, id: &JobId) -> ApiResult {
    let (state, embed) = (api.cluster.state(), JobEmbed::none(FieldSet::of(&request.query)));
    let entry = find(&state, id)?;
    Ok(etag::with_job_etag(response::json(status, &describer(api, request, embed)(entry)), &entry.job))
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
    run_owners::check_has_values(api, request, &job)?;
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
    let whole = api.cluster.unrestricted().state();
    let shown =
        before.zip(request.principal.as_ref().ok()).map(|(entry, client)| client.visible_job(entry, &whole));
    let changes = shown.map(|shown| document_changes(&shown, &json!(&job)));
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
    run_owners::check_removal(api, request, &id)?;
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
    Some(response::ok(&describer(api, request, embed)(&removed)))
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
