//! `ETag` and `If-Match`: a client makes sure that it changes what it has read, or with `If-None-Match: *` that it replaces no
//! app and no group.
//!
//! The tag of an app is the version of its definition, that of a group changes with everything in it, and that of a job with
//! its definition and schedules. That of a plan changes when one of its apps is created, changed or removed. Tasks, deployments and runs do not change it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use axum::http::header;
use axum::response::Response;
use base::ids::{GroupId, JobId};
use base::time::Timestamp;
use spec::job::Job;
use state::{Expect, GroupRefusal, PutApp, RefusalReason, State};
use views::documents::definitions::{entity_tag, job_tag};

use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Adds the tag of an app or a group to the response that shows it.
pub(crate) fn with_etag(response: Response, state: &State, path: &str) -> Response {
    match entity_tag(state, path) {
        Some(tag) => response::with_header(response, header::ETAG, &tag),
        None => response,
    }
}

/// Adds the tag of a job to the response that shows it.
pub(crate) fn with_job_etag(response: Response, job: &Job) -> Response {
    response::with_header(response, header::ETAG, &job_tag(job))
}

/// Returns the version that the app or group must still have when a change is applied; `None` if the request has no
/// `If-Match`. Fails if the header names other versions only.
pub(crate) fn expected_version(
    request: &ApiRequest,
    state: &State,
    path: &str,
) -> ApiResult<Option<(String, Timestamp)>> {
    if !check_if_match(request, path, || {
        entity_tag(state, path).into_iter().chain(tags_before_autoscaling(state, path)).collect()
    })? {
        return Ok(None);
    }
    Ok(state.version_of(path).map(|version| (path.to_owned(), version)))
}

/// Returns the tags of the versions of an app that only the autoscaler has changed since. No document takes its decisions back.
fn tags_before_autoscaling(state: &State, path: &str) -> Vec<String> {
    let Some(entry) = state.app_by_path(path) else { return Vec::new() };
    let mut version = entry.app.version;
    let decisions = entry.scale_decisions.iter().rev();
    let in_a_row = decisions.take_while(|it| std::mem::replace(&mut version, it.replaces) == it.version);
    in_a_row.map(|decision| format!("\"{}\"", decision.replaces)).collect()
}

/// Returns the definition that the job must still have when a change is applied, like [`expected_version`].
pub(crate) fn expected_job(request: &ApiRequest, state: &State, id: &JobId) -> ApiResult<Option<Arc<Job>>> {
    let job = state.job(id).map(|entry| entry.job.clone());
    let is_expected = check_if_match(request, id.as_str(), || Vec::from_iter(job.as_deref().map(job_tag)))?;
    Ok(job.filter(|_| is_expected))
}

/// Returns the tag of the apps that a list replaces or creates, as they are in the state that the list was computed from.
pub(crate) fn list_tag(state: &State, put: &[PutApp]) -> String {
    let mut hasher = DefaultHasher::new();
    for path in put.iter().map(|put| put.app.0.id.as_str()) {
        let set_by_person = tags_before_autoscaling(state, path).pop().or_else(|| entity_tag(state, path));
        (path, set_by_person).hash(&mut hasher);
    }
    format!("\"{:016x}\"", hasher.finish())
}

/// Refuses a list of apps whose `If-Match` is not the tag that its plan has now. If an app changes before the list is applied, the
/// list is computed again, and refused then.
pub(crate) fn check_list(request: &ApiRequest, state: &State, put: &[PutApp]) -> ApiResult<()> {
    check_if_match(request, "", || vec![list_tag(state, put)]).map(drop).map_err(|_| {
        ApiError::modified(
            "One of these apps was created, changed or removed since their plan was made".to_owned(),
        )
    })
}

/// Refuses a change of apps with `If-None-Match: *` if one of them exists. If one appears before the change is applied, the
/// change is computed again, and refused then.
pub(crate) fn check_creates_only(request: &ApiRequest, put: &[PutApp]) -> ApiResult<()> {
    match put.iter().find(|put| put.expect != Expect::Absent) {
        Some(existing) if creates_only(request) => {
            Err(ApiError::modified(RefusalReason::AppExists(existing.app.0.id.clone()).to_string()))
        }
        _ => Ok(()),
    }
}

/// Returns whether a change of a group has `If-None-Match: *`. Fails if the group exists then.
pub(crate) fn creates_only_group(request: &ApiRequest, state: &State, group: &GroupId) -> ApiResult<bool> {
    let creates_only = creates_only(request);
    if creates_only && state.has_group(group.as_str()) {
        return Err(ApiError::modified(format!("Group '{group}' already exists")));
    }
    Ok(creates_only)
}

/// Returns whether a request has `If-None-Match: *`.
pub(crate) fn creates_only(request: &ApiRequest) -> bool {
    request.headers.get_all(header::IF_NONE_MATCH).iter().any(|value| value == "*")
}

/// Returns whether the request has `If-Match`. Fails if the header does not name a current tag of what it changes.
fn check_if_match(
    request: &ApiRequest,
    name: &str,
    current: impl FnOnce() -> Vec<String>,
) -> ApiResult<bool> {
    if !request.headers.contains_key(header::IF_MATCH) {
        return Ok(false);
    }
    let current = current();
    let given = request.headers.get_all(header::IF_MATCH).iter().filter_map(|value| value.to_str().ok());
    let mut given = given.flat_map(|value| value.split(',')).map(str::trim);
    let is_current = given.any(|tag| current.iter().any(|current| tag == "*" || tag == current));
    if is_current { Ok(true) } else { Err(GroupRefusal::Modified(name.to_owned()).into()) }
}
