//! Handlers of `/v2/groups`: show, create, change and remove groups with everything in them (marathon.md section 1.4).

use axum::http::{StatusCode, header};
use base::ids::GroupId;
use base::time::Timestamp;
use bytes::Bytes;
use diagnosis::problems::SilentTasks;
use serde_json::{Value, json};
use spec::app;
use spec::app::group::{self, GroupDefinition, GroupDocument, GroupTree, GroupUpdate, Unnamed};
use spec::validation::violation::{Violation, Violations};
use state::{Command, GroupCommand, GroupRefusal, GroupRequest, PutApp, State, scaled_instances};
use system::clock::now;
use views::documents::warnings::WARNINGS_MAX;
use views::lookup::StateContext;
use views::request::embed::{AppEmbed, FieldSet, GroupEmbed};

use crate::context::ApiContext;
use crate::handlers::apps;
use crate::handlers::changes::{self, AppChanges};
use crate::json::group::group_json;
use crate::requests::request::{ApiRequest, JsonDocument, parse_json_of_any_type};
use crate::requests::{etag, paging};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::{json_stream, response};

fn no_group(path: &str) -> ApiError {
    ApiError::not_found(format!("Group '{path}' does not exist"))
}

/// Returns the group that a path names, if it exists.
fn existing(state: &State, path: &str) -> ApiResult<GroupId> {
    let id = GroupId::parse(path).ok().filter(|id| state.has_group(id.as_str()));
    id.ok_or_else(|| no_group(path))
}

/// Returns the group to which a change was sent.
fn address_of(path: &str) -> ApiResult<GroupId> {
    let invalid =
        |error: base::ids::IdError| Violations::invalid(vec![Violation::new("/", error.to_string())]);
    Ok(GroupId::parse(path).map_err(invalid)?)
}

/// `GET /v2/groups` and `/v2/groups/{id}`. The root always exists.
pub(crate) fn get(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let state = api.cluster.state();
    let id = existing(&state, path)?;
    let parts = GroupEmbed::of(&request.query);
    let silent = apps::silent_tasks(api, &state, parts.app_embed);
    let group = group_json(&state, id.clone(), parts, silent, now());
    Ok(etag::with_etag(json_stream::respond(group), &state, id.as_str()))
}

/// `GET /v2/groups/{id}/apps`: a bare array, empty for an unknown group.
pub(crate) fn apps(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let state = api.cluster.state();
    let below = apps::apps_below(request, &state, path).unwrap_or_default().into_iter();
    let (below, last) = apps::page_of(request)?.select(below, |entry| entry.app.id.clone());
    let listed =
        json_stream::respond(apps::apps_json(api, &state, below, AppEmbed::NONE.with(&request.query)));
    Ok(paging::with_next_page(listed, request, last))
}

/// `GET /v2/groups/{id}/versions`, the newest first.
pub(crate) fn versions(api: &ApiContext, path: &str) -> ApiResult {
    let state = api.cluster.state();
    let id = existing(&state, path)?;
    Ok(response::ok(&state.group_versions(&id)))
}

/// `GET /v2/groups/{id}/versions/{version}`.
pub(crate) fn version(api: &ApiContext, request: &ApiRequest, path: &str, version: &str) -> ApiResult {
    let version: Timestamp = version
        .parse()
        .map_err(|error: base::time::InvalidTimestamp| ApiError::unprocessable(error.to_string()))?;
    let missing = || ApiError::not_found(format!("Group '{path}' does not exist in version {version}"));
    let former = api.cluster.state().at_version(version).ok_or_else(missing)?;
    let id = existing(&former, path).map_err(|_| missing())?;
    let (parts, silent) = (GroupEmbed::of(&request.query), SilentTasks::default());
    Ok(json_stream::respond(group_json(&former.into(), id, parts, silent, now())))
}

/// The document of a group, and the group that it is about.
struct GroupBody {
    document: GroupDocument,
    is_large: bool,
    /// Fields that are ignored, or do something else than they seem to.
    warned: Vec<Violation>,
    address: GroupId,
    target: GroupId,
}

impl GroupBody {
    /// Parses the body, whatever its content type. With `strict=true` unknown fields are refused.
    fn parse(request: &ApiRequest, body: &Bytes, path: &str) -> ApiResult<Self> {
        let address = address_of(path)?;
        let JsonDocument { json, is_large } = JsonDocument::parse_of_any_type(body)?;
        let (unknown, mut misleading) = (group::unknown_fields(&json), group::misleading_fields(&json));
        if request.query.flag("strict", false) {
            Violations::check(unknown.clone())?;
        }
        let document = GroupDocument::parse(&json)?;
        let target = document.target(&address)?;
        // A short document may change all apps of the cluster.
        let is_large = is_large || json.get("scaleBy").is_some() || json.get("version").is_some();
        misleading.truncate(WARNINGS_MAX);
        for field in &mut misleading {
            field.path.insert_str(0, target.as_str().trim_end_matches('/'));
        }
        Ok(Self { document, is_large, warned: [unknown, misleading].concat(), address, target })
    }

    /// Parses the body of a `PUT`, which has to be about the group that it is sent to, or about one in it.
    fn parse_put(request: &ApiRequest, body: &Bytes, path: &str) -> ApiResult<Self> {
        let group = Self::parse(request, body, path)?;
        let (address, target) = (&group.address, &group.target);
        if address != target && !target.is_below(address.as_str()) {
            // Marathon changes that group, and removes what it has there.
            let right = format!("/v2/groups{}", target.as_str().trim_end_matches('/'));
            let message =
                format!("The group '{target}' of this document is not in '{address}': send it to {right}");
            return Err(ApiError::unprocessable(message));
        }
        Ok(group)
    }

    /// Returns the changes that the document makes to a state.
    fn changes(&self, context: StateContext<'_>, creates: bool) -> ApiResult<AppChanges> {
        let (state, group) = (context.state, self.target.clone());
        let mut put = Vec::new();
        let request = match self.document.resolve(&group, Unnamed::Replaced, &context)? {
            GroupUpdate::Define(GroupTree { groups, apps }) => {
                put.extend(apps.into_iter().map(|app| PutApp::replacing_current(state, app)));
                if creates { GroupRequest::Create(groups) } else { GroupRequest::Put(groups) }
            }
            _ if creates && state.has_group(group.as_str()) => {
                return Err(GroupRefusal::GroupExists(group).into());
            }
            GroupUpdate::Scale(factor) => {
                check_scaled(context, &group, factor)?;
                GroupRequest::Scale { group, factor }
            }
            GroupUpdate::RollBack(version) => GroupRequest::RollBack { group, version },
        };
        Ok(AppChanges { put, groups: Some((self.address.clone(), request)), ..AppChanges::default() })
    }
}

/// Checks the apps of a group that is scaled by the rules for the number of instances. Only apps with a label or an
/// external volume have such rules.
fn check_scaled(context: StateContext<'_>, group: &GroupId, factor: f64) -> ApiResult<()> {
    let mut found = Vec::new();
    // Neither pods nor apps with an instance on every agent are scaled.
    let apps = context.state.apps_below(group.as_str());
    for entry in apps.filter(|entry| !entry.app.is_pod() && !entry.app.per_agent) {
        let (app, instances) = (&entry.app, scaled_instances(entry.app.instances, factor));
        let has_volumes = app.container.as_ref().is_some_and(|container| !container.volumes.is_empty());
        if instances <= app.instances || app.labels.is_empty() && !has_volumes {
            continue;
        }
        if let Err(violations) = app::update(app, &json!({"instances": instances}), &context) {
            let at = |path: &str| format!("/apps/{}{}", app.id, path.trim_end_matches('/'));
            found.extend(violations.list.into_iter().map(|one| Violation::new(at(&one.path), one.message)));
        }
    }
    Ok(Violations::check(found)?)
}

/// `POST /v2/groups` and `/v2/groups/{id}`: creates a group that must not exist. `If-Match` is about the group that the
/// request was sent to.
pub(crate) async fn create(api: &ApiContext, request: &ApiRequest, body: &Bytes, path: &str) -> ApiResult {
    let group = GroupBody::parse(request, body, path)?;
    let compute = |state: &State| {
        let if_match = etag::expected_version(request, state, group.address.as_str())?;
        Ok((AppChanges { if_match, ..group.changes(api.state_context(state), true)? }, ()))
    };
    let force = request.query.flag("force", false);
    let (accepted, ()) = changes::deploy_validated(api, force, group.is_large, compute).await?;
    let created = response::deployment(StatusCode::CREATED, accepted);
    let own_address = &api.cluster.options().advertised_http;
    let created = changes::with_location(created, request, own_address, group.target.as_str());
    Ok(response::with_warned_fields(created, &group.warned))
}

/// `PUT /v2/groups` and `/v2/groups/{id}`: creates or changes a group, scales it or returns it to an earlier version.
pub(crate) async fn put(api: &ApiContext, request: &ApiRequest, body: &Bytes, path: &str) -> ApiResult {
    if request.query.flag("dryRun", false) {
        let explain = |refused: ApiError| match parse_json_of_any_type(body) {
            // Marathon's clients get only Marathon's words.
            Ok(document) if FieldSet::of(&request.query).is_extended() => refused.with_hints(&document),
            _ => refused,
        };
        return dry_run(api, request, body, path).map_err(explain);
    }
    let group = GroupBody::parse_put(request, body, path)?;
    let target = &group.target;
    let compute = |state: &State| {
        let if_match = etag::expected_version(request, state, target.as_str())?;
        // A group that appears before the change is applied is not replaced either.
        let creates = etag::creates_only_group(request, state, target)?;
        let context = api.state_context(state).with_query(&request.query);
        Ok((AppChanges { if_match, ..group.changes(context, creates)? }, ()))
    };
    let force = request.query.flag("force", false);
    let (accepted, ()) = changes::deploy_validated(api, force, group.is_large, compute).await?;
    let changed = response::deployment(StatusCode::OK, accepted);
    Ok(response::with_warned_fields(changed, &group.warned))
}

/// Says what [`put`] would do. The response has the tag of the group as it is now: a client that sends it with the change makes
/// what was planned, or nothing.
fn dry_run(api: &ApiContext, request: &ApiRequest, body: &Bytes, path: &str) -> ApiResult {
    let group = GroupBody::parse_put(request, body, path)?;
    // This is read before the plan is made, since the group may change meanwhile.
    let before = api.cluster.state();
    // A dry run needs no lock.
    let changes = |state: &State| group.changes(api.state_context(state).with_query(&request.query), false);
    let respond = |tried, removal| response::dry_run(tried, removal, FieldSet::of(&request.query));
    let planned = changes::plan(api, true, changes, respond)?;
    let planned = etag::with_etag(planned, &before, group.target.as_str());
    Ok(response::with_warned_fields(planned, &group.warned))
}

/// `PATCH /v2/groups/{id}`: sets whether the apps of a top-level group must have its name as their role.
pub(crate) async fn patch(api: &ApiContext, request: &ApiRequest, body: &Bytes, path: &str) -> ApiResult {
    let (group, JsonDocument { json, .. }) = (address_of(path)?, JsonDocument::parse_of_any_type(body)?);
    let enforce_role = match json.get("enforceRole") {
        _ if !json.is_object() => return Err(ApiError::malformed("/", "error.expected.jsobject")),
        None | Some(Value::Null) => false,
        Some(Value::Bool(enforce_role)) => *enforce_role,
        Some(_) => return Err(ApiError::malformed("/enforceRole", "error.expected.jsboolean")),
    };
    if request.headers.contains_key(header::IF_MATCH) {
        enforce_role_of_version(api, request, &group, enforce_role).await?;
    } else {
        changes::execute(api, Command::Group(GroupCommand::EnforceRole { group, enforce_role })).await?;
    }
    Ok(response::plain(StatusCode::OK, ""))
}

/// Sets the enforced role of a group that must still have the version in `If-Match` when the change is applied. The
/// command for the role alone compares no versions, so this is a change as by `PUT`, and adds a version.
async fn enforce_role_of_version(
    api: &ApiContext,
    request: &ApiRequest,
    group: &GroupId,
    enforce_role: bool,
) -> ApiResult<()> {
    let compute = |state: &State| {
        let if_match = etag::expected_version(request, state, group.as_str())?;
        if !group.is_top_level() {
            return Err(GroupRefusal::NotTopLevel(group.clone()).into());
        }
        // A value that the group has already is not set: a request without `If-Match` may change it meanwhile, and that
        // adds no version.
        let is_set = state.groups.get(group).is_some_and(|group| group.enforce_role == enforce_role);
        let enforce_role = (!is_set).then_some(enforce_role);
        let definition = GroupDefinition { enforce_role, ..GroupDefinition::of(group.clone()) };
        let groups = Some((group.clone(), GroupRequest::Put(vec![definition])));
        Ok((AppChanges { groups, if_match, ..AppChanges::default() }, ()))
    };
    changes::deploy(api, false, compute).await.map(drop)
}

/// `DELETE /v2/groups` and `/v2/groups/{id}`: removes the group with everything in it.
pub(crate) async fn remove(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let missing = || ApiError::not_found_by_change(format!("Group '{path}' does not exist"));
    let group = GroupId::parse(path).map_err(|_| missing())?;
    let compute = |state: &State| {
        if !state.has_group(group.as_str()) {
            return Err(missing());
        }
        let if_match = etag::expected_version(request, state, group.as_str())?;
        let groups = Some((group.clone(), GroupRequest::Remove { group: group.clone() }));
        Ok((AppChanges { groups, if_match, ..AppChanges::default() }, ()))
    };
    let (accepted, ()) = changes::deploy(api, request.query.flag("force", false), compute).await?;
    Ok(response::deployment(StatusCode::OK, accepted))
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;

    use super::*;

    #[test]
    fn a_short_document_that_changes_all_apps_takes_long_to_validate() {
        let (request, _) = ApiRequest::new(Request::new(Body::empty()));
        for (document, is_large) in
            [(r#"{"scaleBy": 2}"#, true), (r#"{"version": "2020-01-01T00:00:00.000Z"}"#, true), ("{}", false)]
        {
            let body = GroupBody::parse(&request, &Bytes::from(document), "/").unwrap();
            assert_eq!(body.is_large, is_large, "{document}");
        }
    }
}
