//! Turns the changes of a request into the one command that carries them, for an app and a group alike.

use std::sync::Arc;

use base::ids::{AppId, DeploymentId, GroupId, TaskId};
use base::time::Timestamp;
use spec::app::App;
use state::{
    Command, Deploy, GroupCommand, GroupDeploy, GroupRequest, PROJECT_LABEL, PutApp, ReleaseNote,
    ReleaseRequest, State,
};
use uuid::Uuid;

use super::checks;
use crate::context::ApiContext;
use crate::handlers::migrations;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response::RemovedByChange;

/// The changes of one request, which become one command.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AppChanges {
    pub put: Vec<PutApp>,
    pub remove: Vec<AppId>,
    pub restart: Vec<AppId>,
    pub kill: Vec<TaskId>,
    /// What is to happen to groups, and the group to which the request was sent.
    pub groups: Option<(GroupId, GroupRequest)>,
    /// The app or group that must still have this version (`If-Match`).
    pub if_match: Option<(String, Timestamp)>,
    /// Whether the client only changes the number of tasks. While a failure has stopped a release, such a change also replaces
    /// the new definition by the earlier one, whose tasks serve.
    pub is_scaling: bool,
    /// The release that the change is, if not the one that the query asks for.
    pub release: Option<ReleaseRequest>,
    pub parts: state::ReleaseParts,
}

impl AppChanges {
    /// Marks changes of apps as a return to earlier definitions, which leaves the mirrors of their volumes on.
    pub(crate) fn returning(self) -> Self {
        Self { groups: Some((GroupId::root(), GroupRequest::ReturnApps)), ..self }
    }

    /// Returns the command that makes these changes.
    pub(crate) fn into_command(self, force: bool) -> Command {
        command_of(self.into_change(force))
    }

    fn into_change(self, force: bool) -> GroupDeploy {
        let Self { put, remove, restart, kill, groups, if_match, release, parts, is_scaling: _ } = self;
        let deploy =
            Deploy { force, put, remove, restart, kill, ..Deploy::new(DeploymentId(Uuid::new_v4())) };
        let (address, request) = groups.unwrap_or_else(|| (GroupId::root(), GroupRequest::Apps));
        GroupDeploy { deploy, request, address, if_match, release, parts }
    }
}

fn command_of(change: GroupDeploy) -> Command {
    Command::Group(GroupCommand::Deploy(Box::new(change)))
}

/// A change that has passed the checks of the API, and can be proposed or tried out.
pub(super) struct PreparedChange {
    pub command: Command,
    /// What it does to single apps, also where that follows from a change of groups. Nothing if `apply` is going to refuse that.
    pub apps: Deploy,
    pub is_rollback: bool,
    /// See [`AppChanges::is_scaling`].
    pub is_scaling: bool,
    /// Whether it is about a group or a release, so that the client may not know what it removes.
    pub is_of_group: bool,
    /// The state that it was computed from.
    pub state: Arc<State>,
}

impl PreparedChange {
    /// Computes and checks a change. `compute` gets what the client sees of the state; the checks also look at the rest.
    pub fn new<T>(
        api: &ApiContext,
        force: bool,
        compute: impl FnOnce(&State) -> ApiResult<(AppChanges, T)>,
    ) -> ApiResult<(Self, T)> {
        let (visible, state) = (api.cluster.state(), api.cluster.unrestricted().state());
        let (mut changes, value) = compute(&visible)?;
        changes.release = changes.release.or(api.cluster.release().map_err(ApiError::unprocessable)?);
        migrations::repeat(&visible, &mut changes, &[]);
        let (is_scaling, is_of_group) =
            (changes.is_scaling, changes.groups.is_some() || changes.release.is_some());

        let mut change = changes.into_change(force);
        let apps = state.resolved_apps(&change, &api.cluster.token_group());
        let apps = apps.unwrap_or_else(|_| Deploy::new(change.deploy.id));
        let is_rollback = matches!(change.request, GroupRequest::ReturnApps | GroupRequest::RollBack { .. });
        if state.feature_level().reads_newest() {
            change.parts.takes_back = is_rollback;
            if change.release.is_none() && changes_project(&state, &apps) {
                let note = ReleaseNote { is_implicit: true, ..ReleaseNote::default() };
                change.release = Some(ReleaseRequest { note, lifetime: None });
            }
        }

        let command = api.cluster.requested(command_of(change));
        let prepared = Self { command, apps, is_rollback, is_scaling, is_of_group, state };
        checks::check(api, &prepared)?;
        Ok((prepared, value))
    }

    /// Counts what it removes.
    pub fn removal(&self) -> RemovedByChange {
        RemovedByChange::of(&self.state, &self.apps)
    }
}

/// Whether a change defines or removes a service of a Compose project. One-off commands are none.
fn changes_project(state: &State, apps: &Deploy) -> bool {
    let is_service = |app: &App| app.labels.contains_key(PROJECT_LABEL) && !app.start_on_attach;
    let was_service = |id: &AppId| state.app(id).is_some_and(|entry| is_service(&entry.app));
    apps.put.iter().any(|put| is_service(&put.app.0) || was_service(&put.app.0.id))
        || apps.remove.iter().any(was_service)
}
