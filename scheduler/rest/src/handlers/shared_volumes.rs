//! Handlers that create a shared volume before its first task, and edit the files in one.

use std::collections::BTreeSet;

use axum::body::Bytes;
use axum::http::StatusCode;
use spec::task::volumes::VolumeKey;
use state::{Agent, Command, RefusalReason, VolumeCommand, VolumeRefusal, VolumeStep};
use transfer::{AgentCall, SyncStep, VolumeAction, VolumeCall};

use super::{changes, volumes};
use crate::context::ApiContext;
use crate::requests::request::{ApiRequest, parse_json_of_any_type};
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// The first version of the protocol with [`SyncStep::Replace`].
const REPLACE_SINCE: u16 = 13;

/// `POST /v1/volumes`.
pub(crate) async fn create(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    let app = spec::app::create(&parse_json_of_any_type(body)?, &api.state_context(&api.cluster.state()))?;
    let id = app.shared_volume_id(request.query.get("name").unwrap_or_default());
    if !app.mounts_volume(&id) {
        return Err(ApiError::unprocessable("`name` must be one of the sharedVolumes of the definition"));
    }
    if !api.cluster.token_group().contains(&id) {
        return Err(ApiError::forbidden(format!("{id} is outside of the token's group")));
    }
    let cluster = api.cluster.unrestricted();
    let conditions = cluster.agent_conditions().borrow().clone();
    let is_usable = |agent: &Agent| {
        conditions.get(&agent.id).is_none_or(|found| found.reason_against(app.runtime()).is_none())
    };
    let on = cluster.state().agent_for_volume(&app, is_usable).map(|agent| agent.id.clone());
    let on = on.map_err(|reasons| {
        let reasons: BTreeSet<String> = reasons.iter().map(|reason| format!("; {}", reason.text())).collect();
        let reasons: String = reasons.into_iter().take(3).collect();
        ApiError::conflict(format!("No agent can run {}{reasons}", app.id))
    })?;
    let volume = VolumeKey::first_of_shared(&id);
    changes::execute(api, Command::Volume(VolumeCommand { volume, id: 0, step: VolumeStep::Create { on } }))
        .await?;
    let claim = api.cluster.state().shared_claim(&id).cloned();
    volumes::describe(api, &*claim.ok_or_else(|| refused(VolumeRefusal::NoVolume))?, StatusCode::OK)
}

/// `POST /v1/volumes/{taskId}/sync`.
pub(crate) async fn sync(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let step = match request.query.get("step") {
        Some("record") => SyncStep::Record,
        Some("compare") => SyncStep::Compare,
        Some("edit") => SyncStep::Edit,
        Some("replace") => {
            let (state, claim) = (api.cluster.state(), volumes::find(api, id)?);
            let writer =
                state.tasks_with_volumes(&claim).first().map_or(&claim.task, |task| &task.id).clone();
            SyncStep::Replace { writer }
        }
        _ => return Err(ApiError::bad_request("`step` must be record, compare, edit or replace")),
    };
    let settled = || {
        let claim = volumes::find(api, id)?;
        match &claim.copies.transfer {
            Some(transfer) => Err(refused(VolumeRefusal::Busy(transfer.kind))),
            None => Ok(claim),
        }
    };
    let claim = settled()?;
    volumes::check_answers(api, &claim.agent)?;
    if let Some(agent) = api.cluster.state().agents.get(&claim.agent) {
        let host = &agent.info.hostname;

        if matches!(step, SyncStep::Replace { .. }) && agent.info.protocol() < REPLACE_SINCE {
            return Err(ApiError::conflict(format!(
                "Agents set replaced files aside since version 0.8: upgrade the one on {host}"
            )));
        }
    }
    let directory = claim.directory(claim.copies.number);
    let call = AgentCall::Volume(VolumeCall { directory, stopped: None, action: VolumeAction::Sync(step) });
    let answer = api.cluster.unrestricted().call_agent(&claim.agent, &call, request.take_upload()).await?;
    if settled()?.current_copy() != claim.current_copy() {
        return Err(ApiError::conflict("The volume was moved or restored meanwhile; try again"));
    }
    Ok(response::download("application/octet-stream", answer))
}

fn refused(refusal: VolumeRefusal) -> ApiError {
    RefusalReason::from(refusal).into()
}
