//! Handlers of `/v1/volume-copies`: list the copies of volumes that are set aside, and use, download or delete one.

use std::sync::Arc;
use std::time::Duration;

use api::VolumeCopyList;
use axum::http::StatusCode;
use diagnosis::image_volumes::{self, Landing};
use diagnosis::measured::volume_copies::SetAsideCopy;
use master::volumes::set_aside;
use serde_json::json;
use spec::app::{App, AppUpdate, SharedVolume};
use spec::task::volumes::VolumeKey;
use state::{Command, Presence, PutApp, State, VolumeClaim, VolumeCommand, VolumeStep};
use tokio::time::{Instant, sleep};
use views::json::volumes::copy_info;

use super::changes::{self, AppChanges};
use super::volumes;
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// How long a request waits for an app to serve with its new volume, and the pause between two looks.
const RESTART_PATIENCE: Duration = Duration::from_secs(45);
const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// `GET /v1/volume-copies`.
pub(crate) async fn list(api: &ApiContext) -> ApiResult {
    set_aside::settle(api.cluster.unrestricted()).await;
    let state = api.cluster.state();
    let copies = api.cluster.set_aside().iter().map(|copy| copy_info(&state, copy)).collect();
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
        None if copy.stored.label.ended.is_some() => {
            match image_volumes::landing(&api.cluster.state(), &copy) {
                Some(Landing::Mounted(claim)) => (claim, Vec::new()),
                Some(Landing::New(app, mount)) => return use_as_new_volume(api, &copy, &app, &mount).await,
                None => return Err(no_landing(&copy)),
            }
        }
        None => (own_claim(api, &copy)?, set_aside::companions(api.cluster.unrestricted(), &copy)),
    };
    volumes::check_answers(api, &claim.agent)?;
    let volumes = Vec::from_iter(others.iter().filter_map(|other| other.volume.clone()));
    let transfer = volumes::begin_restore(api, &claim, volumes, Some(copy.agent.clone())).await?;
    set_aside::restore_together(transfer, &copy, &others).await?;
    volumes::describe(api, &claim, StatusCode::OK)
}

/// Makes the copy of an image's `VOLUME` a shared volume on its machine, and then has the app mount it.
async fn use_as_new_volume(
    api: &ApiContext,
    copy: &SetAsideCopy,
    app: &App,
    mount: &SharedVolume,
) -> ApiResult {
    let add_mount = |state: &State| -> ApiResult<(AppChanges, ())> {
        let current = &state.app(&app.id).ok_or_else(|| no_landing(copy))?.app;
        let mounts: Vec<&SharedVolume> = current.shared_volumes.iter().chain([mount]).collect();
        // As by default with a writable volume, the old task stops first.
        let mut strategy = json!(current.upgrade_strategy);
        strategy["minimumHealthCapacity"] = json!(0);
        strategy["maximumOverCapacity"] = json!(0);
        let document = json!({"sharedVolumes": mounts, "upgradeStrategy": strategy});
        let AppUpdate::Define(next) = spec::app::update(current, &document, &api.state_context(state))?
        else {
            return Err(ApiError::internal());
        };
        Ok((AppChanges { put: vec![PutApp::replacing_current(state, *next)], ..AppChanges::default() }, ()))
    };
    // What would be refused must leave the copy as it is.
    changes::check(api, true, add_mount)?;

    let id = app.shared_volume_id(&mount.name);
    let step = VolumeStep::Create { on: copy.agent.clone() };
    changes::execute(
        api,
        Command::Volume(VolumeCommand { volume: VolumeKey::first_of_shared(&id), id: 0, step }),
    )
    .await?;
    let claim = api.cluster.state().shared_claim(&id).cloned().ok_or_else(ApiError::internal)?;
    let transfer = volumes::begin_restore(api, &claim, Vec::new(), Some(copy.agent.clone())).await?;
    set_aside::restore(transfer, copy).await?;
    // The deployment that has left the data behind may still be in progress.
    changes::deploy(api, true, add_mount).await?;

    // The client's next command expects the data.
    let serves = || api.cluster.state().tasks_with_volumes(&claim).iter().any(|task| task.is_serving());
    let deadline = Instant::now() + RESTART_PATIENCE;
    while app.instances > 0 && !serves() && Instant::now() < deadline {
        sleep(RESTART_PAUSE).await;
    }
    volumes::describe(api, &claim, StatusCode::OK)
}

fn no_landing(copy: &SetAsideCopy) -> ApiError {
    let (id, name) = (copy.id(), copy.owner_name());
    let mut message = format!(
        "{name} has no volume that the copy could become. `clusterctl volumes backup {id} {id}.tar` fetches its files"
    );
    if copy.stored.label.ended.is_some_and(|ended| ended.is_volume) {
        message += ". Or deploy an app with a volume at that path, and name the volume with `--for`";
    }
    ApiError::conflict(message)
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
