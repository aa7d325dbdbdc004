//! Compares definitions of an app: whether a change scales it or replaces its tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::time::Timestamp;
use spec::app::App;

use crate::model::{AppEntry, State};
use crate::past::OldRule;

/// Returns the version of the configuration that `app` has in common with outdated tasks, so that a return to it
/// does not restart them. If there are several (a restart changes only the version), it is the one that `app`
/// names, as in a revert, or else the latest.
pub(crate) fn running_config_version(state: &State, entry: &AppEntry, app: &App) -> Option<Timestamp> {
    if entry.task_summary.outdated == 0 || state.follows(OldRule::UnwatchedReleases) {
        return None;
    }
    let outdated = state.tasks_of(&entry.app.id).filter(|task| task.is_wanted_but_outdated(&entry.app));
    let running: BTreeMap<Timestamp, &Arc<App>> =
        outdated.map(|task| (task.app.config_version(), &task.app)).collect();
    let is_same = |other: &App| tasks_can_stay(app, other);
    let named = app.version_info.map(|info| info.last_config_change_at);
    if let Some(named) = named.filter(|named| running.get(named).is_some_and(|other| is_same(other))) {
        return Some(named);
    }
    if is_same(&entry.app) {
        return None;
    }
    running.into_iter().rev().find(|(_, other)| is_same(other)).map(|(config_version, _)| config_version)
}

/// Whether the tasks of `other` can stay when `app` takes its place, because they would be the same.
pub(crate) fn tasks_can_stay(app: &App, other: &App) -> bool {
    // Most differ in one of these, and a copy of a large definition takes longer.
    (&app.cmd, &app.container, &app.env) == (&other.cmd, &other.container, &other.env)
        && compare(&mut app.clone(), other) != ChangeKind::Upgraded
}

/// Compares two definitions without their versions and the fields that tasks do not depend on. These are
/// copied to `app` for the comparison; those that are not versions are restored afterwards.
pub(crate) fn compare(app: &mut App, original: &App) -> ChangeKind {
    let instances = app.instances;
    let extended = (!app.has_extensions_of(original)).then(|| app.clone());
    app.version = original.version;
    app.version_info = original.version_info;
    app.instances = original.instances;
    app.copy_extensions(original);
    let upgraded = *app != *original;
    app.instances = instances;
    extended.iter().for_each(|given| app.copy_extensions(given));
    match (upgraded, instances == original.instances && extended.is_none()) {
        (true, _) => ChangeKind::Upgraded,
        (false, false) => ChangeKind::Scaled,
        (false, true) => ChangeKind::Unchanged,
    }
}

/// How a definition differs from the one that it replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// The app did not exist.
    Created,
    /// More than `instances` differs: running tasks are outdated.
    Upgraded,
    /// Only `instances` differs, or fields that Marathon does not have.
    Scaled,
    /// Nothing differs, and a restart was requested: running tasks are outdated.
    Restarted,
    /// The app returns to a definition that outdated tasks still run. These tasks are up to date again, because the definition
    /// gets the version of their configuration.
    RolledBack(Timestamp),
    /// Nothing differs.
    Unchanged,
}
