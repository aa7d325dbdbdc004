//! Handlers that turn the mirror of a volume on and off, and fail over to it.

use std::ops::RangeInclusive;

use axum::http::StatusCode;
use base::ids::AgentId;
use master::volumes::ServedTransfer;
use spec::app::MirrorPolicy;
use state::{
    Command, FailoverGround, MirrorRefusal, MirrorSetting, MirrorStep, Presence, VolumeClaim, VolumeCommand,
    VolumeStep, VolumeTransferKind,
};

use super::volumes::{describe, find, named_target};
use crate::context::ApiContext;
use crate::handlers::changes;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};

/// `PUT /v1/volumes/{taskId}/mirror`. Options that are left out keep their values.
pub(crate) async fn enable(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let claim = find(api, id)?;
    let state = api.cluster.unrestricted().state();
    let volume = state.volume(&claim);
    let before = volume.setting().unwrap_or_default();
    let policy = MirrorPolicy {
        every_seconds: number(request, "everySeconds", MirrorPolicy::SECONDS)?
            .unwrap_or(before.policy.every_seconds),
        max_pause_millis: number(request, "maxPauseMillis", MirrorPolicy::PAUSE_MILLIS)?
            .unwrap_or(before.policy.max_pause_millis),
    };
    let to = named_target(api, request)?;
    if !state
        .agents
        .values()
        .any(|agent| to.as_ref().is_none_or(|to| *to == agent.id) && volume.can_be_on(agent))
    {
        return Err(ApiError::conflict(format!(
            "A mirror needs an agent other than {} that is not lost, drained or reserved for another role",
            state.host_of(&claim.agent)
        )));
    }
    let setting = MirrorSetting { policy, to: to.or(before.to) };
    set(api, request, &claim, Some(setting)).await
}

/// Turns the mirror of a volume on or off, and with `for` also that of later volumes at or below that path.
async fn set(
    api: &ApiContext,
    request: &ApiRequest,
    claim: &VolumeClaim,
    setting: Option<MirrorSetting>,
) -> ApiResult {
    let path = request.query.get("for").map(|path| path.trim_end_matches('/'));
    if let Some(path) = path {
        if !format!("{}/", claim.path()).starts_with(&format!("{path}/")) {
            return Err(ApiError::unprocessable(format!(
                "`for` must be {}, or a group that contains it",
                claim.path()
            )));
        }
        let group = api.cluster.token_group();
        if !group.is_root() && !group.contains(path) {
            return Err(ApiError::forbidden(format!("{path}/ is outside of the token's group")));
        }
    }
    let answer = take_step(
        api,
        claim,
        setting.clone().map_or(MirrorStep::Disable, MirrorStep::Enable),
        StatusCode::OK,
    )
    .await?;
    match path {
        Some(path) => {
            take_step(api, claim, MirrorStep::SetDefault(path.to_owned(), setting), StatusCode::OK).await
        }
        None => Ok(answer),
    }
}

fn number(request: &ApiRequest, name: &str, range: RangeInclusive<u32>) -> ApiResult<Option<u32>> {
    let Some(text) = request.query.get(name) else { return Ok(None) };
    let refusal =
        || ApiError::unprocessable(format!("{name} must be from {} to {}", range.start(), range.end()));
    text.parse().ok().filter(|number| range.contains(number)).map(Some).ok_or_else(refusal)
}

/// `DELETE /v1/volumes/{taskId}/mirror`.
pub(crate) async fn disable(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    set(api, request, &*find(api, id)?, None).await
}

/// `POST /v1/volumes/{taskId}/failover`.
pub(crate) async fn fail_over(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let (is_machine_off, is_forced) =
        (request.query.flag("machineIsOff", false), request.query.flag("force", false));
    let agent = find(api, id)?.agent.clone();
    if is_machine_off && !is_forced && !api.cluster.observed_conditions().is_disk_dead(&agent) {
        super::agents::await_silence(api, &agent).await?;
    }
    switch(api, id, is_machine_off, is_forced).await
}

/// Begins a failover.
pub(super) async fn switch(api: &ApiContext, id: &str, is_machine_off: bool, is_forced: bool) -> ApiResult {
    let claim = find(api, id)?;
    let state = api.cluster.unrestricted().state();
    let set = state.volume(&claim);
    let conflict = |refusal: MirrorRefusal| ApiError::conflict(refusal.to_string());
    let is_away = |agent: &AgentId| {
        api.cluster.observed_conditions().silent_seconds(agent).is_some()
            || state.agents.get(agent).is_none_or(|agent| agent.presence == Presence::Lost)
    };
    let mirror = &set.snapshot().map_err(conflict)?.copy.agent;
    if is_away(mirror) {
        return Err(ApiError::conflict(format!(
            "Agent {}, which has the mirror, is not responding",
            state.host_of(mirror)
        )));
    }
    let is_disk_dead = api.cluster.observed_conditions().is_disk_dead(&claim.agent);
    let ground = match (is_machine_off, is_away(&claim.agent)) {
        // A machine that was switched off a moment ago still seems to respond.
        (true, is_away) if is_away || is_disk_dead => {
            FailoverGround::MachineOff(set.tasks().map(|task| task.id.clone()).collect())
        }
        (false, true) => set.check_leases().map(|()| FailoverGround::Request).map_err(conflict)?,
        // Also what a repeated request meets, which would otherwise fail over again.
        (_, false) if !is_forced && !is_disk_dead => {
            return Err(ApiError::conflict(format!(
                "Agent {} responds, so `clusterctl volumes move VOLUME` can go to the mirror without a loss. If the data there is damaged, \
                 add `--force`",
                state.host_of(&claim.agent)
            )));
        }
        // It reports the ends of its tasks itself.
        (true, _) => FailoverGround::MachineOff(Vec::new()),
        (false, false) => FailoverGround::Request,
    };
    // A failover that waits for tasks is begun anew without them.
    if let Some(waiting) = claim.copies.transfer.as_ref().filter(|it| it.kind == VolumeTransferKind::Failover)
        && matches!(&ground, FailoverGround::MachineOff(tasks) if !tasks.is_empty())
    {
        let end =
            VolumeCommand { volume: claim.key(), id: waiting.id, step: VolumeStep::End { failure: None } };
        changes::execute(api, Command::Volume(end)).await?;
    }
    take_step(api, &claim, MirrorStep::FailOver(ground), StatusCode::ACCEPTED).await
}

async fn take_step(api: &ApiContext, claim: &VolumeClaim, step: MirrorStep, status: StatusCode) -> ApiResult {
    let transfer = ServedTransfer::new(api.cluster.unrestricted(), claim.key());
    changes::execute(api, transfer.command(VolumeStep::Mirror(step))).await?;
    describe(api, claim, status)
}
