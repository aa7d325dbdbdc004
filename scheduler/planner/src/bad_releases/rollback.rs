//! Takes back a change that has turned out bad after its deployment, where `autoRevert` asks for that.

use std::sync::Arc;

use base::ids::{DeploymentId, GroupId};
use base::time::Timestamp;
use state::{
    AppEntry, Command, CommandEntry, Deploy, GroupCommand, GroupDeploy, GroupRelease, GroupRequest, Outcome,
    PutApp, ReleaseFailure, ReleaseParts, ReleaseRequest, State,
};

use super::TRIAL_MILLIS;

/// Returns the command that rolls back the change with this failure: the whole release if that is still the last one of its group,
/// and otherwise the app. `None` if nobody has asked for that, or if the masters would refuse it.
pub fn rollback(
    state: &State,
    failure: &ReleaseFailure,
    now: Timestamp,
    id: DeploymentId,
) -> Option<Command> {
    if now.millis_since(failure.at) >= TRIAL_MILLIS {
        return None;
    }
    let last =
        state.releases_around(&failure.app).iter().rfind(|it| it.replaces_tasks() || it.returns_to.is_some());
    let change = match last {
        Some(release) if release.version == failure.version => of_release(state, release, failure, now, id),
        _ => of_app(state, failure, now, id),
    };

    let command = Command::Group(GroupCommand::Deploy(Box::new(change?)));
    let trial = CommandEntry { at: now, seed: 0, commands: vec![command.clone()] };
    let (outcomes, _) = state.clone().apply(state.index + 1, trial);
    matches!(outcomes[..], [Outcome::Deployed { .. }]).then_some(command)
}

/// Whether the app has its tasks from this change, and had other ones before. A restart is nothing that a rollback would undo.
pub(super) fn is_changed_by(state: &State, entry: &AppEntry, version: Timestamp) -> bool {
    let before = entry.versions.iter().rfind(|app| app.config_version() < version);
    entry.app.config_version() == version
        && before.is_some_and(|before| state.definition_to_restore(entry, before).is_some())
}

/// A rollback is never rolled back by itself.
fn is_return(entry: &AppEntry) -> bool {
    entry.inputs_of(entry.app.config_version()).is_some_and(|inputs| inputs.is_restored)
}

fn asks_for_rollback(entry: &AppEntry) -> bool {
    entry.app.upgrade_strategy.release.auto_revert == Some(true)
}

fn of_release(
    state: &State,
    release: &GroupRelease,
    failure: &ReleaseFailure,
    now: Timestamp,
    id: DeploymentId,
) -> Option<GroupDeploy> {
    let group = GroupId::of_app(&failure.app);
    let changed =
        state.apps_below(group.as_str()).filter(|entry| entry.app.config_version() == release.version);
    let changed = Vec::from_iter(changed);
    let is_rollback = release.returns_to.is_some() || changed.iter().any(|entry| is_return(entry));
    if is_rollback || !changed.iter().any(|entry| asks_for_rollback(entry)) {
        return None;
    }

    let target = state.rollback_releases(&group, now).find(|earlier| earlier.version < release.version)?;
    let note = state.note_of_rollback(Some(target.number), &failure.app, &failure.cause);
    state.rollback_to(&group, target, id, note, true)
}

fn of_app(state: &State, failure: &ReleaseFailure, now: Timestamp, id: DeploymentId) -> Option<GroupDeploy> {
    let entry = state.app(&failure.app)?;
    if !asks_for_rollback(entry) || is_return(entry) || !is_changed_by(state, entry, failure.version) {
        return None;
    }

    let target = entry.versions.get(state.rollback_target(entry, now)?)?;
    let mut earlier = state.definition_to_restore(entry, target)?;
    Arc::make_mut(&mut earlier).instances = entry.app.instances;
    state.keep_passwords(&mut earlier);

    let note = state.note_of_rollback(None, &failure.app, &failure.cause);
    Some(GroupDeploy {
        deploy: Deploy {
            force: true,
            put: vec![PutApp::replacing_current(state, earlier)],
            ..Deploy::new(id)
        },
        request: GroupRequest::ReturnApps,
        address: GroupId::root(),
        if_match: None,
        release: Some(ReleaseRequest { note, lifetime: None }),
        parts: ReleaseParts { takes_back: state.feature_level().reads_newest(), ..ReleaseParts::default() },
    })
}
