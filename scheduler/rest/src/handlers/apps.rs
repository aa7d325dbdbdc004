//! Handlers of `/v2/apps`: list, read, create, update, delete and restart apps. With `extensions=true` pods count as apps.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::VersionList;
use axum::http::{StatusCode, header};
use axum::response::Response;
use base::ids::{AppId, canonical_path};
use base::time::Timestamp;
use bytes::Bytes;
use diagnosis::problems::{SilentCounts, SilentTasks};
use serde_json::Value;
use spec::app::pattern::PatternSet;
use spec::app::pod::is_pod_document;
use spec::app::{self, App, AppUpdate, StoredApp};
use spec::explain::document_hints::of_other_kind;
use spec::limits::APPS_PER_CHANGE_MAX;
use spec::validation::repeated_fields::repeated_fields;
use spec::validation::violation::{Violation, Violations};
use state::{AppEntry, Command, Expect, PutApp, State};
use system::clock::now;
use views::documents::definitions::definition_by_rollback;
use views::documents::warnings::WARNINGS_MAX;
use views::json::app::created_app;
use views::lookup::{self, StateContext};
use views::request::embed::{AppEmbed, FieldSet};
use views::request::query_params::QueryParams;

use crate::context::ApiContext;
use crate::handlers::apply_set::inside;
use crate::handlers::changes::{self, AppChanges};
use crate::json::event::SseEvent;
use crate::json::group::app_json;
use crate::limits::REPEATED_APPS_MAX;
use crate::requests::etag;
use crate::requests::paging::{self, RequestedPage};
use crate::requests::request::{ApiRequest, JsonDocument};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::json_stream::{self, JsonParts};
use crate::responses::query::LabelSelector;
use crate::responses::response::{self, AcceptedDeployment};

/// The filters of `GET /v2/apps`. An app is listed if it passes all of them.
struct AppFilter {
    cmd: Option<String>,
    id: Option<String>,
    /// The apps that the request names; `None` if it names none.
    ids: Option<BTreeSet<AppId>>,
    labels: LabelSelector,
}

impl AppFilter {
    fn of(query: &QueryParams) -> ApiResult<Self> {
        let text = query.get("label").unwrap_or_default();
        let labels = LabelSelector::parse(text).map_err(|reason| {
            ApiError::unprocessable(format!("Can not parse label selector {text}. Reason: {reason}"))
        })?;
        let lower = |key| query.get(key).map(str::to_lowercase);
        let ids = query.get("ids").map(|ids| ids.split(',').filter_map(|id| AppId::parse(id).ok()).collect());
        Ok(Self { cmd: lower("cmd"), id: lower("id"), ids, labels })
    }

    fn matches(&self, entry: &AppEntry) -> bool {
        let cmd = || entry.app.cmd.as_deref().unwrap_or_default().to_lowercase();
        self.ids.as_ref().is_none_or(|ids| ids.contains(&entry.app.id))
            && self.cmd.as_ref().is_none_or(|part| entry.app.cmd.is_some() && cmd().contains(part))
            && self.id.as_ref().is_none_or(|part| entry.app.id.as_str().to_lowercase().contains(part))
            && self.labels.matches(&entry.app.labels)
    }
}

/// Serializes apps as a JSON array of `AppInfo`.
pub(crate) fn apps_json(
    api: &ApiContext,
    state: &Arc<State>,
    entries: Vec<Arc<AppEntry>>,
    parts: AppEmbed,
) -> JsonParts {
    let (state, silent, now) = (state.clone(), silent_tasks(api, state, parts), now());
    json_stream::array(
        entries
            .into_iter()
            .map(move |entry| app_json(&state, &entry, parts, &silent.of_app(&entry.app.id), now)),
    )
}

/// Whether a response shows the tasks on silent agents. Marathon's clients do not know them.
fn shows_silent_tasks(parts: AppEmbed) -> bool {
    parts.counts && parts.fields.is_extended()
}

/// Returns the tasks on silent agents if the response shows them.
pub(crate) fn silent_tasks(api: &ApiContext, state: &State, parts: AppEmbed) -> SilentTasks {
    match shows_silent_tasks(parts) {
        true => SilentTasks::of(state, &api.cluster.observed_conditions()),
        false => SilentTasks::default(),
    }
}

/// `GET /v2/apps`.
pub(crate) fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let filter = AppFilter::of(&request.query)?;
    let state = api.cluster.state();
    let fields = FieldSet::of(&request.query);
    let matching = lookup::apps(&state)
        .filter(|entry| fields.counts_as_app(&entry.app) && filter.matches(entry))
        .cloned();
    respond_with_apps(api, request, &state, "apps", matching, AppEmbed::LIST)
}

/// Returns the part of a list of apps that a request asks for.
pub(crate) fn page_of(request: &ApiRequest) -> ApiResult<RequestedPage<AppId>> {
    RequestedPage::of(request, |text| AppId::parse(text).ok())
}

/// Responds with an object whose only field is a list of apps.
fn respond_with_apps(
    api: &ApiContext,
    request: &ApiRequest,
    state: &Arc<State>,
    field: &'static str,
    entries: impl Iterator<Item = Arc<AppEntry>>,
    parts: AppEmbed,
) -> ApiResult {
    let (entries, last) = page_of(request)?.select(entries, |entry| entry.app.id.clone());
    let list = json_stream::object(field, apps_json(api, state, entries, parts.with(&request.query)));
    Ok(paging::with_next_page(json_stream::respond(list), request, last))
}

/// `GET /v2/apps/{id}`.
pub(crate) fn get(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let state = api.cluster.state();
    let entry = shown_app(request, &state, path)?;
    let parts = AppEmbed::SINGLE.with(&request.query);
    let silent = match shows_silent_tasks(parts) {
        true => SilentCounts::of(&state, &api.cluster.observed_conditions(), &entry.app.id),
        false => SilentCounts::default(),
    };
    let info = app_json(&state, entry, parts, &silent, now());
    let response = json_stream::respond(json_stream::object("app", info));
    Ok(etag::with_etag(response, &state, entry.app.id.as_str()))
}

/// `GET /v2/apps/{group}/*`.
pub(crate) fn list_below(api: &ApiContext, request: &ApiRequest, group: &str) -> ApiResult {
    let state = api.cluster.state();
    let entries = apps_below(request, &state, group)?;
    respond_with_apps(api, request, &state, "*", entries.into_iter(), AppEmbed::SINGLE)
}

/// Returns what counts as an app below a group, or Marathon's 404.
pub(crate) fn apps_below(request: &ApiRequest, state: &State, group: &str) -> ApiResult<Vec<Arc<AppEntry>>> {
    let (entries, fields) = (lookup::apps_below(state, group), FieldSet::of(&request.query));
    let entries = entries.ok_or_else(|| ApiError::not_found(format!("Group '{group}' does not exist")))?;
    Ok(entries.into_iter().filter(|entry| fields.counts_as_app(&entry.app)).cloned().collect())
}

/// `GET /v2/apps/{id}/versions`, newest first.
pub(crate) fn versions(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let state = api.cluster.state();
    let entry = shown_app(request, &state, path)?;
    let versions: Vec<Timestamp> = entry.versions.timestamps().rev().collect();
    Ok(response::ok(&VersionList { versions }))
}

/// `GET /v2/apps/{id}/versions/{version}`.
pub(crate) fn version(api: &ApiContext, request: &ApiRequest, path: &str, version: &str) -> ApiResult {
    let (version, state) = (parse_version(version)?, api.cluster.state());
    let known = lookup::app(&state, path).and_then(|entry| entry.versions.get(version));
    let fields = FieldSet::of(&request.query);
    let known = known.filter(|app| fields.counts_as_app(app));
    known.map(|app| response::ok(&fields.app(app))).ok_or_else(|| ApiError::no_version(path, version))
}

/// Parses the version in a path.
pub(crate) fn parse_version(text: &str) -> ApiResult<Timestamp> {
    text.parse().map_err(|error: base::time::InvalidTimestamp| ApiError::unprocessable(error.to_string()))
}

/// The body of a change of apps: a definition, an update, or an array of them.
pub(super) struct AppsBody {
    pub json: Value,
    pub is_large: bool,
    /// Fields that are ignored, or do something else than they seem to.
    pub warned: Vec<Violation>,
}

impl AppsBody {
    /// Parses the body. With `strict=true` unknown fields are refused. `path` is the id of the only app; `None` if the
    /// documents have their ids.
    fn parse(api: &ApiContext, request: &ApiRequest, body: &Bytes, path: Option<&str>) -> ApiResult<Self> {
        let is_partial = request.query.flag("partialUpdate", true);
        Self::read(api, request, JsonDocument::parse(request, body)?, path, is_partial)
    }

    pub fn read(
        api: &ApiContext,
        request: &ApiRequest,
        document: JsonDocument,
        path: Option<&str>,
        is_partial: bool,
    ) -> ApiResult<Self> {
        let JsonDocument { json, is_large } = document;
        if json.is_array() {
            check_repeated_apps(app_documents(&json)?)?;
        }
        let unknown = distinct_fields(&json, app::unknown_fields);
        if request.query.flag("strict", false) {
            Violations::check(unknown.clone())?;
        }
        let state = api.cluster.state();
        let misleading = distinct_fields(&json, |document| {
            let found = app::misleading_fields(document, || {
                let id = path.or_else(|| document.get("id").and_then(Value::as_str));
                let current = id.filter(|_| is_partial).and_then(|id| lookup::app(&state, id));
                current.map(|entry| &*entry.app)
            });
            // Of several apps only some may have such a field.
            match json.is_array() {
                true => found.into_iter().map(|field| inside(document, field)).collect(),
                false => found,
            }
        });
        Ok(Self { json, is_large, warned: [unknown, misleading].concat() })
    }

    /// Names these fields in the headers of the response.
    fn with_warnings(&self, response: Response) -> Response {
        response::with_warned_fields(response, &self.warned)
    }
}

/// Returns the fields that `find` names in all apps, each once, and not more than are useful.
fn distinct_fields(json: &Value, find: impl Fn(&Value) -> Vec<Violation>) -> Vec<Violation> {
    let mut found: Vec<Violation> = Vec::new();
    for app in json.as_array().map_or(std::slice::from_ref(json), Vec::as_slice) {
        let new = find(app).into_iter().filter(|field| !found.contains(field));
        found.extend(new.collect::<Vec<_>>());
        if found.len() >= WARNINGS_MAX {
            found.truncate(WARNINGS_MAX);
            break;
        }
    }
    found
}

/// `POST /v2/apps`.
pub(crate) async fn create(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let document = AppsBody::parse(api, request, body, None)?;
    let app = app::create(&document.json, &api.state_context(&api.cluster.state()))?;
    let (accepted, app) = deploy_new(api, request, Arc::new(app)).await?;
    let created =
        response::json(StatusCode::CREATED, &created_app(&app, accepted.id, FieldSet::of(&request.query)));
    let created = document.with_warnings(created);
    Ok(with_app_location(api, request, response::with_deployment_id(created, accepted), app.id.as_str()))
}

/// Creates an app or a pod that must not exist. Returns it with its version.
pub(crate) async fn deploy_new(
    api: &ApiContext,
    request: &ApiRequest,
    app: Arc<App>,
) -> ApiResult<(AcceptedDeployment, Arc<App>)> {
    let (accepted, ()) = changes::deploy(api, request.query.flag("force", false), |state| {
        // `apply` refuses this too, but only after an entry of the log.
        if state.app(&app.id).is_some() {
            return Err(match app.is_pod() {
                true => ApiError::conflict(format!("A pod with id [{}] already exists.", app.id)),
                false => state::RefusalReason::AppExists(app.id.clone()).into(),
            });
        }
        let put = PutApp { app: StoredApp(app.clone()), expect: Expect::Absent };
        Ok((AppChanges { put: vec![put], ..AppChanges::default() }, ()))
    })
    .await?;
    let app = Arc::new(App { version: accepted.version, ..Arc::unwrap_or_clone(app) });
    Ok((accepted, app))
}

/// `PUT /v2/apps/{id}`: merges into the app, replaces it, restores an earlier version, or creates it. With Gantry's own
/// `keepInstances=true` the app keeps its number of instances if the document names none, and a version may be restored with
/// other capacities ([`State::definition_to_restore`]).
pub(crate) async fn put(api: &ApiContext, request: &ApiRequest, body: &Bytes, path: &str) -> ApiResult {
    let document = AppsBody::parse(api, request, body, Some(path))?;
    let is_partial = request.query.flag("partialUpdate", true);
    let is_rollback = is_partial && document.json["version"].is_string() && !is_pod_document(&document.json);
    let compute = |state: &State| {
        check_version(request, state, path)?;
        let context = api.state_context(state).with_query(&request.query);
        let mut put = redefine(BaseDefinition::of(context, path), path, &document.json, is_partial, context)?;
        if is_rollback
            && context.keeps_instances
            && let Some(entry) = lookup::app(state, path)
        {
            put.app.0 = definition_by_rollback(entry, put.app.0, context);
        }
        if is_rollback && !request.overrides_protection() {
            state.keep_passwords(&mut put.app.0);
        }
        etag::check_creates_only(request, std::slice::from_ref(&put))?;
        let computed = (put.app.0.clone(), put.expect == Expect::Absent);
        let changes = AppChanges { put: vec![put], ..AppChanges::default() };
        Ok((if is_rollback { changes.returning() } else { changes }, computed))
    };
    let force = request.query.flag("force", false);
    let (accepted, (app, created)) =
        changes::deploy_validated(api, force, document.is_large, compute).await?;
    announce_if_unchanged(api, &accepted, &app);
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    let response = document.with_warnings(response::deployment(status, accepted));
    Ok(if created { with_app_location(api, request, response, app.id.as_str()) } else { response })
}

/// `PATCH /v2/apps/{id}`: merges into an app that must exist. With Gantry's own `stable=true` the app rolls back from a stopped
/// release, and the change is merged into the definition that serves.
pub(crate) async fn patch(api: &ApiContext, request: &ApiRequest, body: &Bytes, path: &str) -> ApiResult {
    let document = AppsBody::parse(api, request, body, Some(path))?;
    let is_of_stable = request.query.flag("stable", false);
    let compute = |state: &State| {
        let entry = api.state_context(state).entry(path).ok_or_else(|| no_app(path))?;
        check_version(request, state, path)?;
        let definition = if is_of_stable { state.definition_to_scale(entry) } else { entry.app.clone() };
        let current = BaseDefinition::Stored(entry, &definition);
        let mut put = redefine(current, path, &document.json, true, api.state_context(state))?;
        if definition.version != entry.app.version && put.app.0.image() == definition.image() {
            // It rolls back to the image that the stable configuration has pinned.
            Arc::make_mut(&mut put.app.0).version_info = definition.version_info;
        }
        let app = put.app.0.clone();
        Ok((AppChanges { put: vec![put], is_scaling: is_of_stable, ..AppChanges::default() }, app))
    };
    let force = request.query.flag("force", false);
    let (accepted, app) = changes::deploy_validated(api, force, document.is_large, compute).await?;
    announce_if_unchanged(api, &accepted, &app);
    Ok(document.with_warnings(response::deployment(StatusCode::OK, accepted)))
}

/// `PUT /v2/apps`: changes an array of apps with one deployment.
pub(crate) async fn put_many(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let is_partial = request.query.flag("partialUpdate", true);
    change_many(api, request, body, is_partial, false).await
}

/// `PATCH /v2/apps`: merges an array of updates into apps that must all exist.
pub(crate) async fn patch_many(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    change_many(api, request, body, true, true).await
}

/// `DELETE /v2/apps/{id}`: `force` is true by default, as in Marathon's code (its documentation differs).
pub(crate) async fn remove(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let force = request.query.flag("force", true);
    let accepted = deploy_removal(api, request, force, |state| id_to_change(api, state, path)).await?;
    Ok(response::deployment(StatusCode::OK, accepted))
}

/// Removes the app or pod that `find` names.
pub(crate) async fn deploy_removal(
    api: &ApiContext,
    request: &ApiRequest,
    force: bool,
    find: impl Fn(&State) -> ApiResult<AppId>,
) -> ApiResult<AcceptedDeployment> {
    let (accepted, ()) = changes::deploy(api, force, |state| {
        let id = find(state)?;
        let if_match = etag::expected_version(request, state, id.as_str())?;
        Ok((AppChanges { remove: vec![id], if_match, ..AppChanges::default() }, ()))
    })
    .await?;
    Ok(accepted)
}

/// Parses the id in the path of a change. Fails if it is that of a pod, and those do not count as apps.
fn id_to_change(api: &ApiContext, state: &State, path: &str) -> ApiResult<AppId> {
    let is_hidden =
        |id: &AppId| api.cluster.expects_marathon() && state.app(id).is_some_and(|entry| entry.app.is_pod());
    AppId::parse(path).ok().filter(|id| !is_hidden(id)).ok_or_else(|| no_app(path))
}

/// `POST /v2/apps/{id}/restart`. A body is ignored.
pub(crate) async fn restart(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let (accepted, ()) = changes::deploy(api, request.query.flag("force", false), |state| {
        let id = id_to_change(api, state, path)?;
        let if_match = etag::expected_version(request, state, id.as_str())?;
        if request.query.flag("keepImage", false) {
            let groups = Some((base::ids::GroupId::of_app(&id), state::GroupRequest::KeepImages));
            return Ok((AppChanges { restart: vec![id], groups, if_match, ..AppChanges::default() }, ()));
        }
        // A restart takes the image that a tag means now. If that was pushed, it is a part of the definition.
        if let Some(app) = state.app(&id).map(|entry| &entry.app) {
            let pushed_images = app.find_pushed_images(|name| state.pushed_image(id.as_str(), name));
            let docker = app.container.as_ref().and_then(|container| container.docker.as_ref());
            let mut pinned_images = app.pinned_images.clone();
            pinned_images.retain(|_, _| !docker.is_some_and(|docker| docker.force_pull_image));
            if pushed_images != app.pushed_images || pinned_images != app.pinned_images {
                let app = App { pushed_images, pinned_images, version_info: None, ..App::clone(app) };
                let put = vec![PutApp::replacing_current(state, app)];
                return Ok((AppChanges { put, if_match, ..AppChanges::default() }, ()));
            }
        }
        Ok((AppChanges { restart: vec![id], if_match, ..AppChanges::default() }, ()))
    })
    .await?;
    Ok(response::deployment(StatusCode::OK, accepted))
}

/// `POST /v2/apps/{id}/promote`: lets the canaries of an app replace its old tasks.
pub(crate) async fn promote(api: &ApiContext, path: &str) -> ApiResult {
    let app = AppId::parse(path).map_err(|_| no_app(path))?;
    let deployment = api.cluster.state().deployment_of(&app).cloned();
    changes::execute(api, Command::PromoteCanaries { app }).await?;
    let accepted = deployment.map(|one| AcceptedDeployment::new(one.id, one.version));
    accepted.map(|one| response::deployment(StatusCode::OK, one)).ok_or_else(ApiError::internal)
}

async fn change_many(
    api: &ApiContext,
    request: &ApiRequest,
    body: &Bytes,
    is_partial: bool,
    must_exist: bool,
) -> ApiResult {
    let document = AppsBody::parse(api, request, body, None)?;
    let documents = app_documents(&document.json)?;
    let compute = |state: &State| {
        let context = api.state_context(state).with_query(&request.query);
        let changes = redefine_all(context, documents, is_partial, must_exist)?;
        etag::check_creates_only(request, &changes.put)?;
        etag::check_list(request, state, &changes.put)?;
        Ok((changes, ()))
    };
    let force = request.query.flag("force", false);
    let (accepted, ()) = changes::deploy_validated(api, force, document.is_large, compute).await?;
    Ok(document.with_warnings(response::deployment(StatusCode::OK, accepted)))
}

/// Gantry's own `POST /v1/plan`: what `PUT /v2/apps` would do with the same body and parameters. The body may also be a
/// single app.
pub(crate) fn plan(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let mut document = AppsBody::parse(api, request, body, None)?;
    document.warned.extend(repeated_fields(body));
    let documents = match &document.json {
        list @ Value::Array(_) => app_documents(list)?,
        app => std::slice::from_ref(app),
    };
    let is_partial = request.query.flag("partialUpdate", true);
    let mut tag = String::new();
    let change = |state: &State| {
        let keeps_extensions = !FieldSet::of(&request.query).is_extended();
        let context =
            StateContext { keeps_extensions, ..api.state_context(state).with_query(&request.query) };
        redefine_all(context, documents, is_partial, false)
            .inspect(|changes| tag = etag::list_tag(state, &changes.put))
    };
    let force = request.query.flag("force", false);
    let explain = |error: ApiError| match of_other_kind(&document.json) {
        Some(kind) => ApiError::unprocessable(kind),
        None => error.with_hints(&document.json),
    };
    let response =
        changes::plan(api, force, change, |tried, _| response::ok(&tried.plan)).map_err(explain)?;
    Ok(document.with_warnings(response::with_header(response, header::ETAG, &tag)))
}

/// Returns the changes that an array of definitions or updates makes to a state.
pub(super) fn redefine_all(
    context: StateContext<'_>,
    documents: &[Value],
    is_partial: bool,
    must_exist: bool,
) -> ApiResult<AppChanges> {
    let (mut put, mut patterns) = (RedefinedApps::new(), PatternSet::default());
    for (position, document) in documents.iter().enumerate() {
        let path = id_of(document)?;
        let of_app = |refused: ApiError| match documents {
            [_] => refused,
            _ => refused.of_app(&with_leading_slash(path)),
        };
        let earlier = AppId::parse(path).ok().and_then(|id| put.get(&id));
        let current = earlier
            .map_or_else(|| BaseDefinition::of(context, path), |(_, put)| BaseDefinition::Redefined(put));
        if must_exist && matches!(current, BaseDefinition::None) {
            return Err(no_app(&with_leading_slash(path)));
        }
        let next = match current {
            // Marathon reads each element as an update, also if it creates the app.
            BaseDefinition::None if is_partial => {
                let app =
                    app::create_from_update(document, &context).map_err(|found| of_app(found.into()))?;
                PutApp { app: StoredApp(Arc::new(app)), expect: Expect::Absent }
            }
            _ => redefine(current, path, document, is_partial, context).map_err(of_app)?,
        };
        check_patterns(&mut patterns, document, &next)?;
        put.insert(next.app.0.id.clone(), (position, next));
    }
    Ok(AppChanges { put: in_order(put), ..AppChanges::default() })
}

/// Apps redefined by the elements of an array, each with the position of its last element. Several elements
/// may change the same app; each applies to the result of the one before.
type RedefinedApps = BTreeMap<AppId, (usize, PutApp)>;

fn in_order(put: RedefinedApps) -> Vec<PutApp> {
    let mut put: Vec<_> = put.into_values().collect();
    put.sort_by_key(|(position, _)| *position);
    put.into_iter().map(|(_, put)| put).collect()
}

fn id_of(document: &Value) -> ApiResult<&str> {
    let id = document.get("id").and_then(Value::as_str);
    id.ok_or_else(|| ApiError::unprocessable("requirement failed: App Update must have app id set"))
}

/// Limits the size of the regular expressions of one request. Validation compiles those of each element that
/// has constraints.
fn check_patterns(patterns: &mut PatternSet, document: &Value, put: &PutApp) -> ApiResult<()> {
    if document.get("constraints").is_some() || is_pod_document(document) {
        patterns.add(&put.app.0);
    }
    patterns.check_size().map_err(ApiError::unprocessable)
}

/// The definition that a change is applied to.
enum BaseDefinition<'s> {
    None,
    /// A definition that is stored, the current one or the stable one.
    Stored(&'s AppEntry, &'s Arc<App>),
    /// Redefined by an earlier element of the same array.
    Redefined(&'s PutApp),
}

impl<'s> BaseDefinition<'s> {
    fn of(context: StateContext<'s>, path: &str) -> Self {
        context.entry(path).map_or(Self::None, |entry| Self::Stored(entry, &entry.app))
    }
}

fn redefine(
    current: BaseDefinition<'_>,
    path: &str,
    document: &Value,
    is_partial: bool,
    context: StateContext<'_>,
) -> ApiResult<PutApp> {
    let (base, versions, expect) = match &current {
        BaseDefinition::None => (None, None, Expect::Absent),
        BaseDefinition::Stored(entry, definition) => {
            (Some(*definition), Some(&entry.versions), Expect::Version(entry.app.version))
        }
        BaseDefinition::Redefined(put) => (Some(&put.app.0), None, put.expect),
    };
    let app = match base {
        Some(base) if is_partial => match app::update(base, document, &context)? {
            AppUpdate::Define(app) => Arc::new(*app),
            AppUpdate::Rollback(version) => {
                let known = versions.and_then(|versions| versions.get(version));
                known.cloned().ok_or_else(|| {
                    ApiError::not_found_by_change(format!(
                        "App '{}' does not exist in version {version}",
                        base.id
                    ))
                })?
            }
        },
        _ => Arc::new(app::create(&with_id(document, path), &context)?),
    };
    Ok(PutApp { app: StoredApp(app), expect })
}

/// Checks `If-Match`. The definition is computed from the same state, and replaces only the version that it was computed
/// from.
pub(crate) fn check_version(request: &ApiRequest, state: &State, path: &str) -> ApiResult<()> {
    if !request.headers.contains_key(header::IF_MATCH) {
        return Ok(());
    }
    let id = AppId::parse(path);
    id.map_or(Ok(()), |id| etag::expected_version(request, state, id.as_str()).map(drop))
}

/// Sets the id to that of the URL, whatever the body contains. Elements of an array have it already, and are not copied.
fn with_id<'d>(document: &'d Value, path: &str) -> Cow<'d, Value> {
    let has_id = document.get("id").and_then(Value::as_str) == Some(path);
    let mut document = Cow::Borrowed(document);
    if !has_id && document.is_object() {
        document.to_mut()["id"] = path.into();
    }
    document
}

fn app_documents(document: &Value) -> ApiResult<&[Value]> {
    let documents = document.as_array().ok_or_else(|| ApiError::malformed("/", "error.expected.jsarray"))?;
    if documents.len() > APPS_PER_CHANGE_MAX {
        let message =
            format!("at most {APPS_PER_CHANGE_MAX} apps can be changed by one request: split the request");
        return Err(ApiError::unprocessable(message));
    }
    Ok(documents)
}

/// Limits how many elements change an app again. Each copies and checks its whole definition, however short the element is.
fn check_repeated_apps(documents: &[Value]) -> ApiResult<()> {
    let ids = documents.iter().filter_map(|document| canonical_path(document.get("id")?.as_str()?).ok());
    let mut seen = BTreeSet::new();
    let repeated = ids.filter(|id| !seen.insert(id.clone())).count();
    if repeated > REPEATED_APPS_MAX {
        let message = format!(
            "at most {REPEATED_APPS_MAX} elements of one request can change an app that an earlier one has changed: \
             split the request"
        );
        return Err(ApiError::unprocessable(message));
    }
    Ok(())
}

fn with_leading_slash(path: &str) -> String {
    format!("/{}", path.trim_start_matches('/'))
}

fn no_app(path: &str) -> ApiError {
    ApiError::not_found_by_change(format!("App '{path}' does not exist"))
}

pub(crate) fn with_app_location(
    api: &ApiContext,
    request: &ApiRequest,
    response: Response,
    id: &str,
) -> Response {
    changes::with_location(response, request, &api.cluster.options().advertised_http, id)
}

/// Sends the `api_post_event` of a request that has changed nothing. Those of the others follow from their log entries.
pub(crate) fn announce_if_unchanged(api: &ApiContext, accepted: &AcceptedDeployment, app: &App) {
    if accepted.is_logged || !api.events.has_streams() {
        return;
    }
    let state = api.cluster.state();
    if let (Some(by), Some(stored)) = (api.cluster.requester(), state.app(&app.id))
        && let Some(event) = SseEvent::of_request(&by.request, by.address, &stored.app, false, now())
    {
        api.events.announce(Some(&stored.app), || event);
    }
}

/// Returns the app or pod that a path names, or Marathon's 404.
pub(crate) fn app_or_404<'s>(state: &'s State, path: &str) -> ApiResult<&'s Arc<AppEntry>> {
    lookup::app(state, path).ok_or_else(|| ApiError::no_app(path))
}

/// Like [`app_or_404`], but finds a pod only with `extensions=true`.
pub(crate) fn shown_app<'s>(
    request: &ApiRequest,
    state: &'s State,
    path: &str,
) -> ApiResult<&'s Arc<AppEntry>> {
    let fields = FieldSet::of(&request.query);
    lookup::app(state, path)
        .filter(|entry| fields.counts_as_app(&entry.app))
        .ok_or_else(|| ApiError::no_app(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_in_the_url_replaces_that_in_the_document() {
        let document = serde_json::json!({"id": "/other", "cmd": "true"});
        assert_eq!(with_id(&document, "/a")["id"], "/a");
        assert_eq!(*with_id(&serde_json::json!([1]), "/a"), serde_json::json!([1]));
    }
}
