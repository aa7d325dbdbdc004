//! Handlers of Gantry's own `/v1/releases/{group}`, `/v1/protection` and `/v1/expiries`.

use api::{GroupRollback, ReleasePlan};
use axum::http::StatusCode;
use base::ids::{DeploymentId, GroupId};
use state::{AccessCommand, Command, GroupCommand, GroupDeploy, GroupRelease, ReleaseRequest, State};
use system::clock::now;
use uuid::Uuid;
use views::json::releases::release_list;

use crate::context::ApiContext;
use crate::handlers::changes::{self, AppChanges};
use crate::handlers::rights::group_id;
use crate::requests::release::lifetime_of;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `GET /v1/releases/{group}`.
pub(crate) fn list(api: &ApiContext, group: &str) -> ApiResult {
    Ok(response::ok(&release_list(&api.cluster.state(), &group_id(group)?, now())))
}

/// `POST /v1/releases/{group}`.
pub(crate) async fn roll_back(api: &ApiContext, request: &ApiRequest, group: &str) -> ApiResult {
    let compute = |state: &State| rollback(api, request, state, group);
    let (accepted, answer) = changes::deploy(api, request.query.flag("force", false), compute).await?;
    let answer =
        GroupRollback { version: accepted.version, deployment_id: accepted.id.to_string(), ..answer };
    Ok(response::with_deployment_id(response::ok(&answer), accepted))
}

/// `POST /v1/plan/rollback/{group}`.
pub(crate) fn plan_rollback(api: &ApiContext, request: &ApiRequest, group: &str) -> ApiResult {
    let state = api.cluster.state();
    let (changes, answer) = rollback(api, request, &state, group)?;
    let target = find_release(&state, &group_id(group)?, Some(&answer.release.to_string()))?;
    let opened = state.opened_routes(target.definitions().map(|app| &**app), &changes.remove);
    let kept = opened.into_iter().filter(|_| !request.overrides_protection()).map(|(_, address)| address);
    changes::plan(
        api,
        request.query.flag("force", false),
        |_| Ok(changes),
        |tried, _| {
            let mut plan = ReleasePlan { release: Some(answer.release), ..tried.into_release_plan() };
            plan.effects.kept_passwords = kept.collect();
            response::ok(&plan)
        },
    )
}

fn rollback(
    api: &ApiContext,
    request: &ApiRequest,
    state: &State,
    group: &str,
) -> ApiResult<(AppChanges, GroupRollback)> {
    let group = group_id(group)?;
    if request.query.flag("wipe", false) {
        return Err(ApiError::unprocessable("wipe: a rollback deletes no data"));
    }
    let target = find_release(state, &group, request.query.get("to"))?;
    let number = target.number;
    let ReleaseRequest { mut note, lifetime } =
        api.cluster.release().map_err(ApiError::unprocessable)?.unwrap_or_default();
    if note.message.is_empty() {
        note.message = format!("Roll back to release {number}");
    }
    let change =
        state.rollback_to(&group, target, DeploymentId(Uuid::nil()), note, !request.overrides_protection());
    let GroupDeploy { deploy, request, address, release, parts, .. } = change.ok_or_else(|| {
        ApiError::conflict(format!(
            "Release {number} of {group} was too large to keep: roll back its apps one by one"
        ))
    })?;
    let answer = GroupRollback {
        release: number,
        apps: target.definitions().map(|app| app.id.to_string()).collect(),
        removed: deploy.remove.iter().map(ToString::to_string).collect(),
        ..GroupRollback::default()
    };
    let release = release.map(|release| ReleaseRequest { lifetime, ..release });
    let (put, remove, groups) = (deploy.put, deploy.remove, Some((address, request)));
    Ok((AppChanges { put, remove, groups, release, parts, ..AppChanges::default() }, answer))
}

/// `PUT` and `DELETE /v1/protection/{group}`.
pub(crate) async fn set_protection(api: &ApiContext, group: &str, is_protected: bool) -> ApiResult {
    changes::execute(
        api,
        Command::Access(AccessCommand::SetProtection { group: group_id(group)?, is_protected }),
    )
    .await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}

fn find_release<'s>(state: &'s State, group: &GroupId, name: Option<&str>) -> ApiResult<&'s GroupRelease> {
    if let (None, Some(last)) = (name, state.releases_of_group(group).last())
        && state.was_just_rolled_back(group, now())
    {
        return Err(ApiError::conflict(format!(
            "{group} was already rolled back automatically, as release {}. To go back further, name a release from \
             `clusterctl releases list {group}`",
            last.number
        )));
    }
    let found = match name {
        None => state.previous_release(group, now()),
        Some(name) => state
            .releases_of_group(group)
            .iter()
            .find(|release| name.parse() == Ok(release.number) || release.version.to_string() == name),
    };
    found.map(|release| &**release).ok_or_else(|| {
        let which =
            name.unwrap_or("that differs from what it runs, and has neither failed nor been rolled back");
        ApiError::not_found(format!(
            "The group {group} has no release {which}: `clusterctl releases list {group}` lists all"
        ))
    })
}

/// `PUT /v1/expiries/{group}`.
pub(crate) async fn set_lifetime(api: &ApiContext, request: &ApiRequest, group: &str) -> ApiResult {
    let lifetime =
        lifetime_of(request.query.get("expires").unwrap_or_default()).map_err(ApiError::unprocessable)?;
    let command = GroupCommand::SetLifetime {
        group: group_id(group)?,
        lifetime,
        renewal: DeploymentId(Uuid::new_v4()),
    };
    changes::execute(api, Command::Group(command)).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}
