//! Handlers of `/v2/pods`. A pod is stored and deployed like an app, so these
//! only differ from the handlers of apps in their documents, answers and errors.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::KilledInstance;
use axum::http::StatusCode;
use axum::response::Response;
use base::ids::{AppId, IdError, InstanceId};
use base::time::Timestamp;
use bytes::Bytes;
use serde_json::Value;
use spec::app::App;
use spec::app::pod;
use spec::validation::violation::{Violation, Violations};
use state::{AppEntry, PutApp, State};
use system::clock::now;
use views::documents::warnings::WARNINGS_MAX;
use views::json::pod::{killed_instance, stopped_instances};
use views::lookup;
use views::request::embed::FieldSet;

use crate::context::ApiContext;
use crate::handlers::changes::{self, AppChanges};
use crate::handlers::{apps, tasks};
use crate::json::group::pod_json;
use crate::requests::request::{self, ApiRequest, JsonDocument};
use crate::requests::{etag, paging};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::json_stream;
use crate::responses::response::{self, AcceptedDeployment};

fn find<'s>(state: &'s State, path: &str) -> Option<&'s Arc<AppEntry>> {
    lookup::app(state, path).filter(|entry| entry.app.is_pod())
}

fn missing(path: &str) -> String {
    format!("Pod '{path}' does not exist")
}

/// Whether an entry is a pod that has a status: it exists, or a deployment is still ending its instances.
fn has_status(state: &State, entry: &AppEntry) -> bool {
    let is_ending = || entry.task_summary.total > 0 && state.locks.contains_key(&entry.app.id);
    entry.app.is_pod() && (!entry.is_removed || is_ending())
}

/// `GET /v2/pods`. Clients send `HEAD` to learn that there are pods.
pub(crate) fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let (state, fields) = (api.cluster.state(), FieldSet::of(&request.query));
    let pods = lookup::apps(&state).filter(|entry| entry.app.is_pod()).map(|entry| entry.app.clone());
    let (pods, last) = apps::page_of(request)?.select(pods, |pod| pod.id.clone());
    let list = json_stream::list(pods.into_iter().map(move |pod| fields.pod(&pod)));
    Ok(paging::with_next_page(json_stream::respond(list), request, last))
}

/// `GET /v2/pods/::status`.
pub(crate) fn statuses(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let (state, fields, now) = (api.cluster.state(), FieldSet::of(&request.query), now());
    let pods = state.apps.values().filter(|entry| has_status(&state, entry)).cloned();
    let (pods, last) = apps::page_of(request)?.select(pods, |entry| entry.app.id.clone());
    let list = json_stream::array(pods.into_iter().map(move |entry| pod_json(&state, &entry, fields, now)));
    Ok(paging::with_next_page(json_stream::respond(list), request, last))
}

/// `GET /v2/pods/{id}`.
pub(crate) fn get(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let state = api.cluster.state();
    // Marathon encodes this message twice.
    let missing = || ApiError::not_found(format!("{{\"message\": \"pod with {path} does not exist\"}}"));
    let pod = &find(&state, path).ok_or_else(missing)?.app;
    Ok(etag::with_etag(response::ok(&FieldSet::of(&request.query).pod(pod)), &state, pod.id.as_str()))
}

/// `GET /v2/pods/{id}::status`.
pub(crate) fn status(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let state = api.cluster.state();
    let entry = AppId::parse(path).ok().and_then(|id| state.apps.get(&id));
    let entry =
        entry.filter(|entry| has_status(&state, entry)).ok_or_else(|| ApiError::not_found(missing(path)))?;
    Ok(json_stream::respond(pod_json(&state, entry, FieldSet::of(&request.query), now())))
}

/// `GET /v2/pods/{id}::versions`, newest first.
pub(crate) fn versions(api: &ApiContext, path: &str) -> ApiResult {
    let state = api.cluster.state();
    let entry = find(&state, path).ok_or_else(|| ApiError::not_found(missing(path)))?;
    Ok(response::ok(&entry.versions.timestamps().rev().collect::<Vec<Timestamp>>()))
}

/// `GET /v2/pods/{id}::versions/{version}`.
pub(crate) fn version(api: &ApiContext, request: &ApiRequest, path: &str, version: &str) -> ApiResult {
    let (version, state) = (apps::parse_version(version)?, api.cluster.state());
    let pod = find(&state, path).and_then(|entry| entry.versions.get(version)).filter(|app| app.is_pod());
    let pod = pod.ok_or_else(|| ApiError::not_found(missing(path)))?;
    Ok(response::ok(&FieldSet::of(&request.query).pod(pod)))
}

/// Returns the fields of a document that are ignored. With `strict=true` they are refused.
fn ignored_fields(request: &ApiRequest, document: &Value) -> ApiResult<Vec<Violation>> {
    let mut unknown = pod::unknown_fields(document);
    unknown.truncate(WARNINGS_MAX);
    if request.query.flag("strict", false) {
        Violations::check(unknown.clone())?;
    }
    Ok(unknown)
}

/// Answers a change with the pod that it has deployed.
fn deployed(request: &ApiRequest, status: StatusCode, pod: &App, accepted: AcceptedDeployment) -> Response {
    let pod = App { version: accepted.version, ..pod.clone() };
    response::with_deployment_id(response::json(status, &FieldSet::of(&request.query).pod(&pod)), accepted)
}

/// `POST /v2/pods`.
pub(crate) async fn create(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let JsonDocument { json, .. } = JsonDocument::parse(request, body)?;
    let ignored = ignored_fields(request, &json)?;
    let pod = pod::create(&json, &api.state_context(&api.cluster.state()))?;
    let (accepted, pod) = apps::deploy_new(api, request, Arc::new(pod)).await?;
    let created =
        response::with_warned_fields(deployed(request, StatusCode::CREATED, &pod, accepted), &ignored);
    Ok(apps::with_app_location(api, request, created, pod.id.as_str()))
}

/// `PUT /v2/pods/{id}`: replaces the pod, or creates it.
pub(crate) async fn put(api: &ApiContext, request: &ApiRequest, body: &Bytes, path: &str) -> ApiResult {
    let JsonDocument { json, is_large } = JsonDocument::parse(request, body)?;
    let ignored = ignored_fields(request, &json)?;
    let compute = |state: &State| {
        let pod = Arc::new(pod::create(&json, &api.state_context(state).with_query(&request.query))?);
        if AppId::parse(path).ok().as_ref() != Some(&pod.id) {
            return Err(ApiError::bad_request(format!(
                "'{path}' does not match definition's id ('{}')",
                pod.id
            )));
        }
        apps::check_version(request, state, path)?;
        let put = vec![PutApp::replacing_current(state, pod.clone())];
        etag::check_creates_only(request, &put)?;
        Ok((AppChanges { put, ..AppChanges::default() }, pod))
    };
    let force = request.query.flag("force", false);
    let (accepted, pod) = changes::deploy_validated(api, force, is_large, compute).await?;
    apps::announce_if_unchanged(api, &accepted, &pod);
    Ok(response::with_warned_fields(deployed(request, StatusCode::OK, &pod, accepted), &ignored))
}

/// `DELETE /v2/pods/{id}`. `Location` has the id of the deployment.
pub(crate) async fn remove(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let id = |state: &State| {
        find(state, path)
            .map(|entry| entry.app.id.clone())
            .ok_or_else(|| ApiError::not_found_by_change(missing(path)))
    };
    let accepted = apps::deploy_removal(api, request, request.query.flag("force", false), id).await?;
    let empty = response::plain(StatusCode::ACCEPTED, "");
    let located = apps::with_app_location(api, request, empty, &format!("/{}", accepted.id));
    Ok(response::with_deployment_id(located, accepted))
}

/// `DELETE /v2/pods/{id}::instances/{instanceId}`.
pub(crate) async fn kill_one(
    api: &ApiContext,
    request: &ApiRequest,
    path: &str,
    instance: &str,
) -> ApiResult {
    let killed = kill(api, request, path, [parse_instance(instance)?].into()).await?;
    killed.first().map(response::ok).ok_or_else(|| ApiError::no_task(instance))
}

/// `DELETE /v2/pods/{id}::instances` with an array of ids. Those that the pod does not have are left out of the answer.
pub(crate) async fn kill_many(api: &ApiContext, request: &ApiRequest, body: &Bytes, path: &str) -> ApiResult {
    let document = request::parse_json(&request.headers, body)?;
    let ids = document.as_array().ok_or_else(|| ApiError::malformed("/", "error.expected.jsarray"))?;
    let read = |(index, id): (usize, &Value)| {
        parse_instance(
            id.as_str()
                .ok_or_else(|| ApiError::malformed(&format!("({index})"), "error.expected.jsstring"))?,
        )
    };
    let ids = ids.iter().enumerate().map(read).collect::<ApiResult<_>>()?;
    Ok(response::ok(&kill(api, request, path, ids).await?))
}

fn parse_instance(text: &str) -> ApiResult<InstanceId> {
    text.parse()
        .map_err(|error: IdError| Violations::invalid(vec![Violation::new("/", error.to_string())]).into())
}

/// Kills instances, which are then replaced. With `wipe` their persistent volumes are deleted, and it waits until they have ended.
async fn kill(
    api: &ApiContext,
    request: &ApiRequest,
    path: &str,
    ids: BTreeSet<InstanceId>,
) -> ApiResult<Vec<KilledInstance>> {
    let (state, wipe) = (api.cluster.state(), request.query.flag("wipe", false));
    let entry = find(&state, path)
        .ok_or_else(|| ApiError::not_found_by_change(format!("Path '{path}' does not exist")))?;
    let mut stopped = stopped_instances(&state, &entry.app);
    stopped.retain(|task| ids.contains(&task.id.instance));
    let present: Vec<_> =
        state.tasks_of(&entry.app.id).filter(|task| ids.contains(&task.id.instance)).cloned().collect();
    let killed =
        tasks::kill(api, &present, wipe.then(|| stopped.iter().map(|task| task.id.clone()).collect()));
    let is_done = |now: &State| !wipe || present.iter().all(|task| !now.tasks.contains_key(&task.id));
    changes::until_done(api, killed, is_done).await?;
    Ok(present.iter().chain(&stopped).map(|task| killed_instance(&state, task)).collect())
}
