//! Refuses the changes that `apply` would take, but that lose data or protection unasked, or are too large.

use std::sync::Arc;

use diagnosis::changes::data_warnings;
use state::{Command, Deploy, GroupCommand, GroupRequest, State};

use super::prepared::PreparedChange;
use crate::context::ApiContext;
use crate::limits::DEPLOYMENT_STEPS_MAX;
use crate::responses::error::{ApiError, ApiResult};

pub(super) fn check(api: &ApiContext, change: &PreparedChange) -> ApiResult<()> {
    let PreparedChange { state, command, apps, is_rollback, .. } = change;
    check_step_count(state, command)?;
    check_fewer_members(state, apps)?;

    if api.cluster.requester().is_some_and(|by| !by.overrides_protection) {
        if !is_rollback {
            check_data_stays(state, apps)?;
        }
        check_routes_stay_closed(state, apps)?;
        if !api.cluster.expects_marathon() && !is_rollback {
            check_volumes_last(state, command)?;
        }
    }
    if api.cluster.expects_marathon() {
        state.check_without_resizing(apps)?;
    }
    Ok(())
}

/// Refuses new definitions that leave the data of an app behind, or its protection.
fn check_data_stays(state: &State, deploy: &Deploy) -> ApiResult<()> {
    if state.volumes.is_empty() {
        return Ok(());
    }
    match data_warnings::refusal(state, &deploy.put) {
        None => Ok(()),
        Some(reason) => Err(ApiError::conflict(format!(
            "{reason}. Nothing was changed. To do it anyway, add --override-protection, or the header {}: true",
            api::OVERRIDE_PROTECTION
        ))),
    }
}

/// Refuses new definitions that take a password or an `allow` list from a route, as a stale file does.
fn check_routes_stay_closed(state: &State, deploy: &Deploy) -> ApiResult<()> {
    let put = Vec::from_iter(deploy.put.iter().map(|put| &*put.app.0));
    match state.lost_protection(&put, &deploy.remove) {
        None => Ok(()),
        Some(loss) => Err(ApiError::conflict(format!(
            "{loss}. Nothing was changed. If that is meant, add --override-protection, or the header {}: true",
            api::OVERRIDE_PROTECTION
        ))),
    }
}

/// Refuses to give an app a volume that goes with each task. Marathon's clients may, since Marathon documents that form.
fn check_volumes_last(state: &State, command: &Command) -> ApiResult<()> {
    for app in command.put_apps().iter().map(|put| &put.app.0) {
        let Some(volume) = spec::app::volumes_in_sandbox(app).into_iter().next() else { continue };
        if state.app(&app.id).is_none_or(|entry| spec::app::volumes_in_sandbox(&entry.app).is_empty()) {
            return Err(ApiError::conflict(format!(
                "The relative hostPath of {} {}. Nothing was changed. If it has only scratch data, add --override-protection, or the \
                 header {}: true",
                app.id,
                volume.message,
                api::OVERRIDE_PROTECTION
            )));
        }
    }
    Ok(())
}

/// Refuses a number of members that would stop the majority of the present ones, which may alone have the last writes,
/// and new members before a client can see that earlier ones have left data.
fn check_fewer_members(state: &State, deploy: &Deploy) -> ApiResult<()> {
    if state.volumes.is_empty() {
        return Ok(());
    }
    for app in deploy.put.iter().map(|put| &put.app.0) {
        let is_leaving = |claim: &Arc<state::VolumeClaim>| claim.is_released && claim.keeps_data;
        if app.members && state.app(&app.id).is_none() && state.volume_claims(&app.id).any(is_leaving) {
            return Err(ApiError::conflict(format!(
                "The earlier members of {} are still stopping, and new ones would start without their data. Try again when \
                 `clusterctl volumes` lists that as set aside",
                app.id
            )));
        }
        let leaves = |task: &state::Task| task.identity.as_ref().is_some_and(|it| it.index >= app.instances);
        if let Some((before, left)) =
            state.majority_of(&app.id, |_| false).zip(state.majority_of(&app.id, leaves))
            && app.instances > 0
            && before.serving - left.serving > before.spare()
        {
            return Err(ApiError::unprocessable(format!(
                "{} would be left with {left}, which is no majority. Lower their number by one at a time while all are healthy, \
                 and first remove that member from the database's own configuration",
                app.id
            )));
        }
    }
    Ok(())
}

/// Refuses a deployment with too many steps. A change of few apps cannot have that many, so the steps are
/// only counted for others. Other errors are found when the command is applied.
pub(crate) fn check_step_count(state: &State, command: &Command) -> ApiResult<()> {
    let is_small = match command.change() {
        Command::Group(GroupCommand::Deploy(change)) => match change.request {
            // These change apps that the command does not contain.
            GroupRequest::Scale { .. } | GroupRequest::RollBack { .. } => false,
            _ => change.deploy.put.len() < DEPLOYMENT_STEPS_MAX,
        },
        _ => false,
    };
    if is_small || state.count_steps(command).unwrap_or_default() <= DEPLOYMENT_STEPS_MAX {
        return Ok(());
    }
    let message = "the dependencies between the apps of this change lead to more than";
    Err(ApiError::unprocessable(format!(
        "{message} {DEPLOYMENT_STEPS_MAX} steps: split the change into several requests"
    )))
}
