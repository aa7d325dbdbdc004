//! Handlers of `/v1/volumes`: list persistent volumes, back them up, restore them and move them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use base::ids::{AgentId, TaskId};
use master::volumes::{self, ServedTransfer};
use spec::task::volumes::VolumeKey;
use state::{
    Agent, Command, Presence, RefusalReason, VolumeClaim, VolumeCommand, VolumeStep, VolumeTransferKind,
};
use views::json::volumes::{VolumeMeasurement, volume_info, volume_list};

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// How long a list waits for agents to measure.
const MEASURE_PATIENCE: Duration = Duration::from_secs(3);
/// How long a move waits for an agent to look at host paths.
const LINK_PATIENCE: Duration = Duration::from_secs(10);

/// `GET /v1/volumes`.
pub(crate) async fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    if request.query.flag("measure", false) {
        volumes::measure(api.cluster.unrestricted(), MEASURE_PATIENCE).await;
    }
    let (whole, group) = (api.cluster.unrestricted().state(), api.cluster.token_group());
    let policy = whole.access.policy_in(&group);
    let shared =
        whole.volumes.values().filter(|claim| !claim.is_released).filter_map(|claim| claim.shared_id());
    let granted =
        shared.filter(|id| !group.contains(id) && policy.grants_volume(id)).map(str::to_owned).collect();
    Ok(response::ok(&api::VolumeList { granted, ..volume_list(&api.cluster.state(), &measurements(api)) }))
}

/// Returns what the leader knows of the volumes that the client sees, by their keys.
pub(crate) fn measurements(api: &ApiContext) -> BTreeMap<String, VolumeMeasurement> {
    let state = api.cluster.state();
    state.volumes.iter().map(|(key, claim)| (key.to_string(), measurement(api, claim))).collect()
}

fn measurement(api: &ApiContext, claim: &VolumeClaim) -> VolumeMeasurement {
    let activity = &api.cluster.unrestricted().volumes;
    VolumeMeasurement {
        at: system::clock::now(),
        used_bytes: activity.used_bytes(&claim.agent, &claim.directory(claim.copies.number)),
        sent_bytes: claim.copies.transfer.as_ref().and_then(|transfer| activity.sent_bytes(transfer.id)),
    }
}

/// `GET /v1/volumes/{taskId}`.
pub(crate) fn get(api: &ApiContext, id: &str) -> ApiResult {
    describe(api, &*find(api, id)?, StatusCode::OK)
}

/// Answers with the volumes of a claim as they are now.
pub(super) fn describe(api: &ApiContext, claim: &VolumeClaim, status: StatusCode) -> ApiResult {
    let state = api.cluster.state();
    let claim = state.volumes.get(&claim.key()).map_or(claim, |latest| &**latest);
    Ok(response::json(status, &volume_info(&state, claim, measurement(api, claim))))
}

pub(super) fn find(api: &ApiContext, id: &str) -> ApiResult<Arc<VolumeClaim>> {
    let state = api.cluster.state();
    let claim = id.parse::<TaskId>().ok().and_then(|task| match task.run() {
        Some(run) => state.job_claims(&run.job).find(|claim| claim.task.instance == task.instance).cloned(),
        None => {
            let shared = || state.volumes.values().find(|claim| claim.task == task);
            state.volumes.get(&VolumeKey::of_instance(&task.instance)).or_else(shared).cloned()
        }
    });
    claim.ok_or_else(|| ApiError::not_found(format!("Task '{id}' has no persistent volumes")))
}

/// Begins a transfer in the name of the client.
pub(super) async fn begin(
    api: &ApiContext,
    claim: &VolumeClaim,
    kind: VolumeTransferKind,
    to: Option<AgentId>,
) -> ApiResult<ServedTransfer> {
    let transfer = ServedTransfer::new(api.cluster.unrestricted(), claim.key());
    changes::execute(api, transfer.begin(kind, to)).await?;
    Ok(transfer)
}

/// Begins one restore of a volume and of `others`, or of none of them.
pub(super) async fn begin_restore(
    api: &ApiContext,
    claim: &VolumeClaim,
    others: Vec<VolumeKey>,
    to: Option<AgentId>,
) -> ApiResult<ServedTransfer> {
    let transfer = begin(api, claim, VolumeTransferKind::Restore, to.clone()).await?;
    for volume in others {
        if let Err(refusal) = changes::execute(api, transfer.extend(volume, to.clone())).await {
            let _ended_by_the_leader =
                changes::execute(api, transfer.command(VolumeStep::End { failure: None })).await;
            return Err(refusal);
        }
    }
    Ok(transfer)
}

/// `POST /v1/volumes/{taskId}/backup`.
pub(crate) async fn backup(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let claim = find(api, id)?;
    check_answers(api, &claim.agent)?;
    let budget = request.query.flag("snapshot", false).then(|| snapshot_budget(request)).transpose()?;
    let stops = budget.is_none() && !request.query.flag("live", false);
    let state = api.cluster.unrestricted().state();
    for task in state.tasks_with_volumes(&claim).iter().filter(|task| stops && task.app.serves_data()) {
        api.cluster.guard(task.app.id.as_str(), state::GuardedLoss::Backup)?;
    }
    let transfer = begin(api, &claim, VolumeTransferKind::Backup, None).await?;
    let archive = match budget {
        Some(millis) => volumes::backup_snapshot(transfer, millis.into()).await?,
        None => volumes::backup(transfer, stops).await?,
    };
    Ok(response::download("application/x-tar", archive))
}

/// Returns for how many milliseconds a snapshot may freeze the tasks.
fn snapshot_budget(request: &ApiRequest) -> ApiResult<u32> {
    let Some(millis) = request.query.get("maxPauseMillis") else {
        return Ok(spec::app::MirrorPolicy::default().max_pause_millis);
    };
    let max = spec::limits::MIRROR_PAUSE_MILLIS_MAX;
    let millis = millis.parse().ok().filter(|millis| (1..=max).contains(millis));
    millis.ok_or_else(|| {
        ApiError::unprocessable(format!("The longest pause must be from 1 to {max} milliseconds"))
    })
}

/// `POST /v1/volumes/{taskId}/restore`.
pub(crate) async fn restore(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let (claim, to) = (find(api, id)?, named_target(api, request)?);
    let state = api.cluster.unrestricted().state();
    match state.agents.get(&claim.agent).filter(|agent| agent.presence == Presence::Lost) {
        Some(lost) if to.is_none() => {
            let other =
                state.target_for_claim(&claim, |_| true).map_or("HOST", |agent| agent.info.hostname.as_str());
            return Err(ApiError::conflict(format!(
                "Agent {} is lost. Make sure that its machine is off, and restore to another one with `--to {other}`",
                lost.info.hostname
            )));
        }
        Some(_) => {}
        None => check_answers(api, &claim.agent)?,
    }
    let transfer = begin(api, &claim, VolumeTransferKind::Restore, to).await?;
    volumes::restore(transfer, request.take_upload()).await?;
    describe(api, &claim, StatusCode::OK)
}

/// Refuses a transfer that would wait for an agent that is silent.
pub(super) fn check_answers(api: &ApiContext, agent: &AgentId) -> ApiResult<()> {
    let state = api.cluster.state();
    let is_silent = api.cluster.observed_conditions().silent_seconds(agent).is_some();
    match state.agents.get(agent).filter(|agent| is_silent && agent.presence == Presence::NotLost) {
        None => Ok(()),
        Some(agent) => Err(ApiError::conflict(format!(
            "Agent {0} is not responding. If its machine is gone, say so with `clusterctl agents off {0}`, and restore a \
             backup to another one with `--to HOST`",
            agent.info.hostname
        ))),
    }
}

pub(super) fn named_target(api: &ApiContext, request: &ApiRequest) -> ApiResult<Option<AgentId>> {
    match request.query.get("to").map(AgentId::new) {
        Some(agent) if !api.cluster.state().agents.contains_key(&agent) => {
            Err(RefusalReason::NoAgent(agent).into())
        }
        to => Ok(to),
    }
}

/// `POST /v1/volumes/{taskId}/move`.
pub(crate) async fn move_to(api: &ApiContext, request: &ApiRequest, id: &str) -> ApiResult {
    let claim = find(api, id)?;
    begin_move(api, &claim, named_target(api, request)?).await?;
    describe(api, &claim, StatusCode::ACCEPTED)
}

pub(super) async fn begin_move(api: &ApiContext, claim: &VolumeClaim, to: Option<AgentId>) -> ApiResult<()> {
    link_connected(api, claim).await;
    let to = to.or_else(|| chosen_target(api, claim)).ok_or_else(|| ApiError::conflict(NO_TARGET))?;
    begin(api, claim, VolumeTransferKind::Move, Some(to)).await.map(drop)
}

/// Finds out whether host paths can go along, which decides where the apps may run. The move itself reports a failure.
async fn link_connected(api: &ApiContext, claim: &VolumeClaim) {
    let cluster = api.cluster.unrestricted();
    let connected = Vec::from_iter(cluster.state().connected_volumes(claim).into_iter().cloned());
    let linking = volumes::link_host_paths(cluster, &connected);
    let _tried_again_by_the_move = tokio::time::timeout(LINK_PATIENCE, linking).await;
}

const NO_TARGET: &str = "No other agent can take the task with its volumes. `clusterctl volumes move APP --to HOST` says why one cannot";

fn chosen_target(api: &ApiContext, claim: &VolumeClaim) -> Option<AgentId> {
    let cluster = api.cluster.unrestricted();
    let (state, conditions) = (cluster.state(), cluster.agent_conditions().borrow().clone());
    let runtime = state
        .definition_of_claim(claim)
        .map_or(spec::task::runtime::RuntimeKind::Process, |app| app.runtime());
    let is_open =
        |agent: &Agent| conditions.get(&agent.id).is_none_or(|it| it.reason_against(runtime).is_none());
    state.target_for_claim(claim, is_open).map(|agent| agent.id.clone())
}

/// Begins to move all volumes of an agent. Returns a warning for each one that stays.
pub(crate) async fn move_all_from(api: &ApiContext, agent: &AgentId) -> ApiResult<Vec<String>> {
    let state = api.cluster.state();
    let is_moving =
        |claim: &VolumeClaim| claim.transfer_target().is_some_and(|target| target.agent != *agent);
    let claims = state.volumes.values().filter(|claim| claim.agent == *agent && !claim.is_released);
    let claims: Vec<Arc<VolumeClaim>> = claims.cloned().collect();
    let mut warnings = Vec::new();
    for claim in claims {
        // The move of a connected volume may have taken it along.
        if api
            .cluster
            .state()
            .volumes
            .get(&claim.key())
            .is_none_or(|now| now.agent != *agent || is_moving(now))
        {
            continue;
        }
        link_connected(api, &claim).await;
        let why = match chosen_target(api, &claim) {
            None => NO_TARGET.to_owned(),
            to => {
                let transfer = ServedTransfer::new(api.cluster.unrestricted(), claim.key());
                match changes::propose(api, transfer.begin(VolumeTransferKind::Move, to)).await? {
                    state::Outcome::Refused(refusal) => refusal.to_string(),
                    _ => continue,
                }
            }
        };
        warnings.push(match claim.shared_id() {
            Some(id) => format!("the volume {id} stays: {why}"),
            None => format!("the volumes of {} stay: {why}", claim.task.instance.owner.path()),
        });
    }
    Ok(warnings)
}

/// `DELETE /v1/volumes/{taskId}`.
pub(crate) async fn remove(api: &ApiContext, id: &str) -> ApiResult {
    let claim = find(api, id)?;
    super::backups::check_not_queued(&api.cluster.state(), &claim)?;
    let command = VolumeCommand { volume: claim.key(), id: 0, step: VolumeStep::Delete };
    changes::execute(api, Command::Volume(command)).await?;
    describe(api, &VolumeClaim { is_released: true, ..VolumeClaim::clone(&claim) }, StatusCode::OK)
}

/// `POST /v1/volumes/{taskId}/revert`.
pub(crate) async fn revert(api: &ApiContext, id: &str) -> ApiResult {
    let claim = find(api, id)?;
    begin(api, &claim, VolumeTransferKind::Revert, None).await?;
    describe(api, &claim, StatusCode::ACCEPTED)
}

/// `POST /v1/volumes/{taskId}/cancel`. Without a transfer it dismisses the failure of the last one.
pub(crate) async fn cancel(api: &ApiContext, id: &str) -> ApiResult {
    let claim = find(api, id)?;
    let command = |id, step| Command::Volume(VolumeCommand { volume: claim.key(), id, step });

    match &claim.copies.transfer {
        Some(transfer) => {
            let step = VolumeStep::End { failure: Some("it was cancelled".to_owned()) };
            changes::execute(api, command(transfer.id, step)).await?;
            api.cluster.unrestricted().volumes.changed.notify_one();
        }
        None if claim.copies.failure.is_some() && !claim.copies.is_failure_dismissed => {}
        None => return Err(ApiError::conflict("No backup, restore or move of the volume is in progress")),
    }
    changes::execute(api, command(0, VolumeStep::DismissFailure)).await?;
    describe(api, &claim, StatusCode::OK)
}
