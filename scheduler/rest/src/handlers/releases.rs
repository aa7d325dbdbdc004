//! Handlers of Gantry's own `/v1/releases` and `/v1/expiries`.

use api::GroupRollback;
use axum::http::StatusCode;
use base::ids::{DeploymentId, GroupId};
use state::{Command, GroupCommand, GroupRelease, State};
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
    let group = group_id(group)?;
    if request.query.flag("wipe", false) {
        return Err(ApiError::unprocessable("wipe: a rollback deletes no data"));
    }
    let compute = |state: &State| {
        let target = find_release(state, &group, request.query.get("to"))?;
        let number = target.number;
        let (put, remove) = state.return_to(&group, target).ok_or_else(|| {
            ApiError::conflict(format!(
                "Release {number} of {group} was too large to keep: roll back its apps one by one"
            ))
        })?;
        let mut release = api.cluster.release().map_err(ApiError::unprocessable)?.unwrap_or_default();
        release.note.commit.clone_from(&target.note.commit);
        release.note.is_dirty = target.note.is_dirty;
        if release.note.message.is_empty() {
            release.note.message = format!("Roll back to release {number}");
        }
        let answer = GroupRollback {
            release: number,
            apps: target.definitions().map(|app| app.id.to_string()).collect(),
            removed: remove.iter().map(ToString::to_string).collect(),
            ..GroupRollback::default()
        };
        Ok((
            AppChanges { put, remove, release: Some(release), ..AppChanges::default() }.returning(state),
            answer,
        ))
    };
    let (accepted, answer) = changes::deploy(api, request.query.flag("force", false), compute).await?;
    let answer =
        GroupRollback { version: accepted.version, deployment_id: accepted.id.to_string(), ..answer };
    Ok(response::with_deployment_id(response::ok(&answer), accepted))
}

fn find_release<'s>(state: &'s State, group: &GroupId, name: Option<&str>) -> ApiResult<&'s GroupRelease> {
    let found = match name {
        None => state.previous_release(group, now()),
        Some(name) => state
            .releases_of_group(group)
            .iter()
            .find(|release| name.parse() == Ok(release.number) || release.version.to_string() == name),
    };
    found.map(|release| &**release).ok_or_else(|| {
        let which = name.unwrap_or("that differs from what it runs and has not failed");
        ApiError::not_found(format!(
            "The group {group} has no release {which}: `clusterctl versions {group}` lists all"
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
