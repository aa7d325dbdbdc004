//! Gantry's own `PUT /v1/release`: changes apps, jobs, secrets and the names of images with one entry of the log.

use std::sync::Arc;

use api::ReleaseDocument;
use axum::http::StatusCode;
use base::ids::AppId;
use bytes::Bytes;
use diagnosis::changes::container_starts::{ContainerStarts, has_ended};
use serde_json::Value;
use spec::app::App;
use spec::limits::APPS_PER_CHANGE_MAX;
use state::{PushedImage, ReleaseParts, SECRETS_LABEL, State};

use crate::context::ApiContext;
use crate::handlers::apply_set::ApplySet;
use crate::handlers::apps::{AppsBody, redefine_all};
use crate::handlers::{changes, images, jobs, secret_values};
use crate::requests::request::{ApiRequest, JsonDocument};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// With `name` the apps are a set, as for `PUT /v1/apply`.
pub(crate) async fn put(api: &Arc<ApiContext>, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let JsonDocument { json, is_large } = JsonDocument::parse(request, body)?;
    let document = read(json)?;
    let set = request.query.get("name").map(|_| ApplySet::of(request)).transpose()?;
    let mut warned = match set {
        Some(set) => set.check_fields(&document.apps)?,
        None => {
            let json = document.apps.clone().into();
            AppsBody::read(api, request, JsonDocument { json, is_large }, None, false)?.warned
        }
    };
    let mut parts = ReleaseParts::default();
    for job in &document.jobs {
        let (job, of_job) = jobs::parse_job(api, request, job, spec::job::create)?;
        jobs::check_dependents(api, &job)?;
        parts.jobs.push(Arc::new(job));
        warned.extend(of_job);
    }
    for image in &document.images {
        let (tag, image) = images::checked(api, image.clone())?;
        let known =
            image.content_id.as_ref().and_then(|id| api.cluster.state().store.tree_with_content(&tag, id));
        parts.images.push((tag, PushedImage { tree: known.unwrap_or(image.tree), ..image }));
    }
    let remove = document.remove.iter().map(|id| AppId::parse(id).map_err(|_| ApiError::no_app(id)));
    let remove = remove.collect::<ApiResult<Vec<_>>>()?;
    let start = document.start.iter().map(|id| AppId::parse(id).map_err(|_| ApiError::no_app(id)));
    let start = start.collect::<ApiResult<Vec<_>>>()?;
    let given = document.secrets.as_deref().unwrap_or_default();
    let _changing = if given.is_empty() { None } else { Some(api.access_changes.lock().await) };
    let secrets = secret_values::of_release(api, given)?;
    parts.secrets = secrets.changed;

    let change = |state: &State| {
        let state = &with_parts(state, &parts);
        let context = api.state_context(state).with_query(&request.query);
        let mut changes = match set {
            Some(set) => set.of_documents(context, &document.apps)?,
            None => redefine_all(context, &document.apps, false, false)?,
        };
        for put in changes.put.iter_mut().filter(|_| document.secrets.is_some()) {
            label_with_secrets(state, Arc::make_mut(&mut put.app.0));
        }
        changes.remove.extend(remove.iter().filter(|id| state.app(id).is_some()).cloned());
        changes.parts = parts.clone();
        super::migrations::repeat(state, &mut changes, &start);
        Ok(changes)
    };
    let force = request.query.flag("force", false);
    let response = if request.query.flag("dryRun", false) {
        changes::plan(api, force, change, |tried, _| {
            let mut plan = tried.into_release_plan();
            plan.effects.outdated_secrets = secrets.outdated;
            response::ok(&plan)
        })?
    } else if let Some(name) = secrets.outdated.first() {
        return Err(ApiError::conflict(format!(
            "The secret {name} has a newer value, so nothing was changed"
        )));
    } else {
        let starts = ContainerStarts::of(&api.cluster.state(), &start);
        let compute = |state: &State| Ok((with_restarts(state, change(state)?, &start), ()));
        let (accepted, ()) = changes::deploy_validated(api, force, is_large, compute).await?;
        super::release_starts::begin(api, starts);
        response::deployment(StatusCode::OK, accepted)
    };
    Ok(response::with_warnings(response::with_warned_fields(response, &warned), &secrets.warnings))
}

/// Restarts those of the apps to `start` that have ended without leaving containers, unless the release gives them new tasks anyway.
fn with_restarts(state: &State, mut changes: changes::AppChanges, start: &[AppId]) -> changes::AppChanges {
    for entry in start.iter().filter_map(|id| state.app(id)).filter(|entry| has_ended(state, entry)) {
        let id = &entry.app.id;
        let put = changes.put.iter().position(|put| put.app.0.id == *id);
        if put.is_some_and(|at| !entry.has_same_definition(&changes.put[at].app.0))
            || changes.restart.contains(id)
        {
            continue;
        }
        changes.put.retain(|put| put.app.0.id != *id);
        changes.restart.push(id.clone());
    }
    changes
}

fn read(json: Value) -> ApiResult<ReleaseDocument> {
    const KEYS: [&str; 6] = ["apps", "jobs", "remove", "secrets", "images", "start"];
    if !json.as_object().is_some_and(|keys| keys.keys().all(|key| KEYS.contains(&key.as_str()))) {
        return Err(ApiError::unprocessable(format!(
            "A release is an object with the keys {}",
            KEYS.join(", ")
        )));
    }
    // The parser's message could quote a secret.
    let document: ReleaseDocument = serde_json::from_value(json).map_err(|_| {
        ApiError::unprocessable("A key of the release has the wrong type: /v2/openapi.json has them all")
    })?;
    let ReleaseDocument { apps, jobs, remove, secrets, images, start } = &document;
    let secrets = secrets.as_deref().unwrap_or_default();
    if [apps.len(), jobs.len(), remove.len(), secrets.len(), images.len(), start.len()]
        .iter()
        .any(|it| *it > APPS_PER_CHANGE_MAX)
    {
        return Err(ApiError::unprocessable(format!(
            "Each list of a release has at most {APPS_PER_CHANGE_MAX} entries"
        )));
    }
    Ok(document)
}

/// Returns the state as the definitions of the release have to see it.
fn with_parts(state: &State, parts: &ReleaseParts) -> State {
    let mut state = state.clone();
    state.access.secrets.extend(parts.secrets.iter().map(|(name, it)| (name.clone(), Arc::new(it.clone()))));
    state.store.images.extend(parts.images.iter().map(|(tag, it)| (tag.clone(), Arc::new(it.clone()))));
    state
}

fn label_with_secrets(state: &State, app: &mut App) {
    let used = app.secrets.values().filter_map(|secret| state.secret_for(app.id.as_str(), &secret.source));
    if let Some(time) = used.map(|secret| secret.changed_at).max() {
        app.labels.insert(SECRETS_LABEL.to_owned(), time.to_string());
    }
}
