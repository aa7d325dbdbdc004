//! A run belongs to its submitter, and the variables of a job to whoever has saved it. Operators may do all that these may.
//!
//! Every request that does more than view a task passes [`check_entering`], by the permission of its route. Once a token is
//! revoked, colleagues may end its runs and delete them, but still not enter them.

use base::ids::{JobId, RunId};
use serde_json::json;
use spec::app::HIDDEN_VALUE;
use spec::job::Job;
use state::{JobRefusal, State, Submitter};
use views::request::principal::Principal;

use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};

fn submitter_of(state: &State, run: &RunId) -> Option<Submitter> {
    let active = state.runs.get(run).map(|run| run.info.submitter.clone());
    active.or_else(|| Some(state.past_run(run)?.info.submitter.clone()))
}

fn is_colleagues(state: &State, client: &Principal, owner: &Submitter) -> bool {
    !state.may_change_run(owner, &client.as_submitter(state))
}

fn refusal(run: &RunId, owner: &Submitter, action: &'static str) -> ApiError {
    JobRefusal::ColleaguesRun { run: run.clone(), owner: owner.name.clone(), action }.into()
}

/// Refuses a shell, a port, a signal, or the files, results and volumes of somebody else's run.
pub(crate) fn check_entering(api: &ApiContext, request: &ApiRequest, run: &RunId) -> ApiResult<()> {
    let state = api.cluster.unrestricted().state();
    match (submitter_of(&state, run), &request.principal) {
        (Some(owner), Ok(client)) if !client.acts_for(&owner, &state) => {
            Err(refusal(run, &owner, "enter it or read its files"))
        }
        _ => Ok(()),
    }
}

/// Refuses to end a colleague's run, or to delete what it has saved.
pub(crate) fn check_ending(api: &ApiContext, request: &ApiRequest, run: &RunId) -> ApiResult<()> {
    let state = api.cluster.unrestricted().state();
    match (submitter_of(&state, run), &request.principal) {
        (Some(owner), Ok(client)) if is_colleagues(&state, client, &owner) => {
            Err(refusal(run, &owner, "end it or delete what it has saved"))
        }
        _ => Ok(()),
    }
}

/// Refuses to remove a job if that would end a colleague's run, or delete its results.
pub(crate) fn check_removal(api: &ApiContext, request: &ApiRequest, job: &JobId) -> ApiResult<()> {
    let (state, Ok(client)) = (api.cluster.unrestricted().state(), &request.principal) else { return Ok(()) };
    let active = state.runs_of(job).map(|run| &run.info.id);
    for run in active.chain(state.saved_of_job(job).map(|(.., files)| &files.run)) {
        if let Some(owner) = submitter_of(&state, run).filter(|owner| is_colleagues(&state, client, owner)) {
            return Err(refusal(run, &owner, "remove its job"));
        }
    }
    Ok(())
}

/// Refuses to repeat the failed indexes of a colleague's run, which a client without a run of its own would get.
pub(crate) fn check_repeating(api: &ApiContext, request: &ApiRequest, job: &JobId) -> ApiResult<()> {
    let (state, Ok(client)) = (api.cluster.unrestricted().state(), &request.principal) else { return Ok(()) };
    let ended = state.job(job).map(|entry| entry.ended_runs()).unwrap_or_default();
    let has_own = ended.iter().any(|run| run.info.submitter.is(&client.as_submitter(&state)));
    match ended.first().map(|run| &run.info) {
        Some(last) if !has_own && is_colleagues(&state, client, &last.submitter) => {
            Err(refusal(&last.id, &last.submitter, "repeat its failed indexes"))
        }
        _ => Ok(()),
    }
}

/// Refuses to start a job that has the variables of a colleague's own work, since the client's run would show them. A job that
/// its author doesn't run in person is the group's.
pub(crate) fn check_starting(api: &ApiContext, request: &ApiRequest, job: &JobId) -> ApiResult<()> {
    let (state, Ok(client)) = (api.cluster.unrestricted().state(), &request.principal) else { return Ok(()) };
    let Some(entry) = state.job(job).filter(|entry| is_colleagues(&state, client, &entry.saved_by)) else {
        return Ok(());
    };
    let starts_by_itself = !entry.job.schedules.is_empty() || !entry.job.dependencies.is_empty();
    let is_personal = entry.job.is_temporary() || !starts_by_itself && state.is_run_by_its_author(entry);
    if !is_personal || !entry.job.has_plain_variables() {
        return Ok(());
    }
    Err(ApiError::forbidden(format!(
        "The job {job} has variables of {}, so only they or an operator may start it as it is. Run your own command or file",
        entry.saved_by.name
    )))
}

/// Refuses a definition that a client has read without its values, and would now save with asterisks in their place.
pub(crate) fn check_has_values(api: &ApiContext, request: &ApiRequest, job: &Job) -> ApiResult<()> {
    let (state, Ok(client)) = (api.cluster.unrestricted().state(), &request.principal) else { return Ok(()) };
    let Some(entry) = state.job(&job.id).filter(|entry| !client.acts_for(&entry.saved_by, &state)) else {
        return Ok(());
    };
    let hidden_count = |job: &Job| json!(job).to_string().matches(HIDDEN_VALUE).count();
    if hidden_count(job) <= hidden_count(&entry.job) {
        return Ok(());
    }
    Err(ApiError::unprocessable(format!(
        "The values that {} has saved are hidden from you as {HIDDEN_VALUE}. Fill in your own, or have them or an operator make \
         the change",
        entry.saved_by.name
    )))
}
