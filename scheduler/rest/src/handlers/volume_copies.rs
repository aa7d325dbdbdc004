//! Handlers of `/v1/volume-copies`: list the copies of volumes that are set aside, and use, download or delete one.

use std::sync::Arc;

use api::VolumeCopyList;
use axum::http::StatusCode;
use diagnosis::measured::volume_copies::SetAsideCopy;
use master::volumes::set_aside;
use state::{Presence, VolumeClaim};
use views::json::volumes::copy_info;

use super::volumes;
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// `GET /v1/volume-copies`.
pub(crate) fn list(api: &ApiContext) -> ApiResult {
    let state = api.cluster.state();
    let copies = current(api).iter().map(|copy| copy_info(&state, copy)).collect();
    Ok(response::ok(&VolumeCopyList { copies }))
}

fn current(api: &ApiContext) -> Arc<Vec<SetAsideCopy>> {
    set_aside::refresh(api.cluster.unrestricted());
    api.cluster.set_aside()
}

/// Returns a copy whose agent can be asked about it.
fn find(api: &ApiContext, id: &str) -> ApiResult<SetAsideCopy> {
    let copy = current(api).iter().find(|copy| copy.id() == id).cloned();
    let copy = copy.ok_or_else(|| {
        ApiError::not_found(format!("No copy '{id}' is set aside: `clusterctl volumes` lists those that are"))
    })?;
    match api.cluster.state().agents.get(&copy.agent).filter(|agent| agent.presence == Presence::Lost) {
        Some(lost) => Err(ApiError::conflict(format!(
            "The copy is on {}, which is lost: start its agent again",
            lost.info.hostname
        ))),
        None => Ok(copy),
    }
}

/// `DELETE /v1/volume-copies/{copyId}`.
pub(crate) async fn remove(api: &ApiContext, id: &str) -> ApiResult {
    let copy = find(api, id)?;
    let owner = copy.owner_name();
    let path =
        if owner.starts_with('/') { owner.to_owned() } else { format!("/{}", owner.replace('.', "/")) };
    api.cluster.guard(&path, state::GuardedLoss::Data)?;
    api.cluster.record_change().await;
    set_aside::delete(api.cluster.unrestricted(), &copy).await?;
    Ok(response::ok(&copy_info(&api.cluster.state(), &copy)))
}

/// `POST /v1/volume-copies/{copyId}/backup`.
pub(crate) async fn backup(api: &ApiContext, id: &str) -> ApiResult {
    let copy = find(api, id)?;
    api.cluster.record_change().await;
    let archive = set_aside::download(api.cluster.unrestricted(), &copy).await?;
    Ok(response::download("application/x-tar", archive))
}

/// `POST /v1/volume-copies/{copyId}/use`.
pub(crate) async fn use_copy(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    // Scripts may name each of the copies that belong together.
    let used =
        set_aside::used_along(api.cluster.unrestricted(), id).filter(|_| request.query.get("for").is_none());
    if let Some(claim) = used.and_then(|volume| api.cluster.state().volumes.get(&volume).cloned()) {
        return volumes::describe(api, &claim, StatusCode::OK);
    }
    let copy = find(api, id)?;
    let (claim, others) = match request.query.get("for") {
        Some(task) => (volumes::find(api, task)?, Vec::new()),
        None => (own_claim(api, &copy)?, set_aside::companions(api.cluster.unrestricted(), &copy)),
    };
    volumes::check_answers(api, &claim.agent)?;
    let volumes = Vec::from_iter(others.iter().filter_map(|other| other.volume.clone()));
    let transfer = volumes::begin_restore(api, &claim, volumes, Some(copy.agent.clone())).await?;
    set_aside::restore_together(transfer, &copy, &others).await?;
    volumes::describe(api, &claim, StatusCode::OK)
}

/// Returns the claim that the copy is of, or else the only one of its owner.
fn own_claim(api: &ApiContext, copy: &SetAsideCopy) -> ApiResult<Arc<VolumeClaim>> {
    let state = api.cluster.state();
    if let Some(claim) = copy.volume.as_ref().and_then(|volume| state.volumes.get(volume)) {
        return Ok(claim.clone());
    }
    let name = copy.owner_name();
    let of_owner =
        state.volumes.iter().filter(|(key, _)| copy.owner().is_some_and(|own| own.owner == key.owner));
    match of_owner.map(|(_, claim)| claim).collect::<Vec<_>>()[..] {
        [claim] => Ok(claim.clone()),
        [] => Err(ApiError::conflict(format!(
            "{name} has no volume that the copy could replace: deploy its app first, or name another volume with `--for`"
        ))),
        _ => Err(ApiError::conflict(format!(
            "{name} has several instances with volumes: name one with `--for`"
        ))),
    }
}
