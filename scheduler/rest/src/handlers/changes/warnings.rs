//! The consequences of a change that its author may not expect.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AppId, GroupId};
use diagnosis::changes::{data_warnings, removal_warnings};
use diagnosis::image_volumes;
use diagnosis::waits::{blocked_upgrade, may_be_blocked, network_warning};
use spec::app::App;
use state::{Expect, State};
use views::documents::warnings::WARNINGS_MAX;
use views::json::change_plan::TriedChange;
use views::lookup::{dependents, missing_dependencies};

use super::prepared::PreparedChange;
use crate::context::ApiContext;

/// Returns the warnings for a change that has just been accepted.
pub(super) fn of_accepted(api: &ApiContext, change: &PreparedChange) -> Vec<String> {
    let (after, put) = (api.cluster.unrestricted().state(), change.command.put_apps());
    let created = put.iter().filter(|put| put.expect == Expect::Absent).map(|put| put.app.0.id.clone());
    let created = Vec::from_iter(created);
    let changed = Vec::from_iter(put.iter().map(|put| put.app.0.clone()));
    let stopped = stopped_apps(change);

    let mut warnings = shared_names(api, &created);
    warnings.extend(earlier_data(api, &created));
    warnings.extend(warnings_of_data(change));
    warnings.extend(left_image_volumes(&after, change, &stopped));
    warnings.extend(stop_warnings(api, &after, &stopped));
    if !api.cluster.options().is_network_on_demand {
        let of_app = |app: &Arc<App>| Some(format!("{}: {}", app.id, network_warning(&after, app)?));
        warnings.extend(changed.iter().find_map(of_app));
    }
    warnings.extend(change_warnings(&after, &api.cluster.token_group(), &changed));
    warnings
}

/// Returns the warnings for a change that was only tried out.
pub(super) fn of_tried(api: &ApiContext, change: &PreparedChange, tried: &TriedChange) -> Vec<String> {
    let stopped = stopped_apps(change);
    let mut warnings = stop_warnings(api, &tried.after, &stopped);
    warnings.extend(left_image_volumes(&tried.after, change, &stopped));
    warnings.extend(warnings_of_data(change));
    warnings.extend(change_warnings(&tried.after, &api.cluster.token_group(), &tried.changed_definitions()));
    warnings
}

/// Returns a warning for each new app that starts empty beside the data of an earlier one with its id.
fn earlier_data(api: &ApiContext, created: &[AppId]) -> Vec<String> {
    let copies = api.cluster.set_aside();
    let warning = |app: &AppId| {
        let copy = copies.iter().find(|copy| copy.owner().is_some_and(|key| key.owner == app.as_str()))?.id();
        Some(format!(
            "{app} starts with empty volumes, and its earlier data is set aside: `clusterctl volumes use {copy}` goes on with that"
        ))
    };
    created.iter().filter_map(warning).take(WARNINGS_MAX).collect()
}

/// Returns what a change does to the data of apps.
fn warnings_of_data(change: &PreparedChange) -> Vec<String> {
    let state = &change.state;
    if state.volumes.is_empty() && state.backups.is_none() {
        return Vec::new();
    }
    data_warnings::of_change(state, &change.apps.put, change.is_rollback)
        .into_iter()
        .take(WARNINGS_MAX)
        .collect()
}

/// Says which tasks that a change ends have a `VOLUME` of their image. `after` is the state after it.
fn left_image_volumes(after: &State, change: &PreparedChange, stopped: &[AppId]) -> Vec<String> {
    let put = change.command.put_apps().iter().map(|put| &put.app.0.id);
    let apps = BTreeSet::from_iter(put.chain(stopped).chain(&change.apps.restart));
    apps.into_iter().filter_map(|app| image_volumes::left_behind(after, app)).take(WARNINGS_MAX).collect()
}

/// Returns a warning for each DNS name that new apps share with others.
fn shared_names(api: &ApiContext, created: &[AppId]) -> Vec<String> {
    if created.is_empty() {
        return Vec::new();
    }
    let (state, group) = (api.cluster.unrestricted().state(), api.cluster.token_group());
    let domain = &api.cluster.options().zone.domain;
    let mut warnings = diagnosis::app_address::shared_names(&state, created, &group, domain);
    warnings.truncate(WARNINGS_MAX);
    warnings.iter().for_each(|names| tracing::warn!(%names, "two apps share a DNS name"));
    warnings
}

/// Returns the consequences of new definitions that their author may not expect. `state` is the one after the change.
fn change_warnings(state: &State, group: &GroupId, changed: &[Arc<App>]) -> Vec<String> {
    let entries = changed.iter().filter_map(|app| state.app(&app.id));
    let may_be_blocked = entries.filter(|entry| may_be_blocked(entry)).take(WARNINGS_MAX);
    let blocked = may_be_blocked.filter_map(|entry| blocked_upgrade(state, entry));
    dependency_warnings(state, group, changed).into_iter().chain(blocked).collect()
}

/// Returns the apps that a change removes or scales to 0.
fn stopped_apps(change: &PreparedChange) -> Vec<AppId> {
    let (state, deploy) = (&change.state, &change.apps);
    let suspended =
        deploy.put.iter().map(|put| &put.app.0).filter(|app| {
            app.instances == 0 && state.app(&app.id).is_some_and(|entry| entry.app.instances > 0)
        });
    suspended.map(|app| &app.id).chain(&deploy.remove).cloned().collect()
}

/// Returns who still uses the apps that a change has stopped. `state` is the one after the change.
fn stop_warnings(api: &ApiContext, state: &State, stopped: &[AppId]) -> Vec<String> {
    if stopped.is_empty() {
        return Vec::new();
    }
    let (group, domain) = (api.cluster.token_group(), &api.cluster.options().zone.domain);
    let dependents: Vec<_> =
        dependents(state, stopped).filter(|app| group.contains(app.id.as_str())).cloned().collect();
    let users =
        removal_warnings::of_stopped_apps(state, stopped, &group, domain).into_iter().take(WARNINGS_MAX);
    dependency_warnings(state, &group, &dependents).into_iter().chain(users).collect()
}

/// Returns a warning for each dependency of these apps that does not exist.
fn dependency_warnings(state: &State, group: &GroupId, apps: &[Arc<App>]) -> Vec<String> {
    let missing =
        apps.iter().flat_map(|app| missing_dependencies(state, app, group).map(move |path| (app, path)));
    missing
        .take(WARNINGS_MAX)
        .map(|(app, path)| {
            format!("{} depends on {path}, which does not exist, and starts without it", app.id)
        })
        .collect()
}
