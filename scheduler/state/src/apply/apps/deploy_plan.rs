//! Prepares a change of apps against the current state, without changing that: the new definitions, and the steps of their deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AppId, DeploymentId, GroupId};
use base::time::Timestamp;
use spec::app::{App, VersionInfo};

use super::dependencies::{DependencyGraph, TargetApps};
use super::deploy::PreparedDeploy;
use super::deploy_checks::{check_expectations, check_ids, check_kinds};
use super::groups::ResolvedDeploy;
use super::{deployments, groups};
use crate::apply::shared;
use crate::apply::traffic::{route_claims, service_ports};
use crate::apply::volumes::resident::ResidentChange;
use crate::apply::volumes::{external_volumes, resident};
use crate::model::apps::definition_changes::{ChangeKind, compare, running_config_version};
use crate::model::traffic::route_owners::RoutedApp;
use crate::model::{
    ActionKind, AppEntry, Deploy, Deployment, DeploymentAction, DeploymentStep, GroupOriginals, Originals,
    PutApp, RefusalReason, State,
};
use crate::past::OldRule;

/// Prepares a change and checks it in Marathon's order: expectations, ports, versions, rules, steps, locks. A refusal names no
/// other apps than those in `token_group`.
pub(in crate::apply) fn prepare_deploy(
    state: &State,
    change: ResolvedDeploy,
    token_group: &GroupId,
) -> Result<PreparedDeploy, RefusalReason> {
    let ResolvedDeploy { mut deploy, groups, event_group, apply_set, reverts, is_rollback } = change;
    check_expectations(state, &deploy)?;
    check_kinds(state, &deploy)?;
    let version = state.next_version();
    let put = std::mem::take(&mut deploy.put);
    let changed = changed_apps(state, put, &deploy, reverts, version)?;
    let target = TargetApps::new(state, &changed, &deploy.remove);
    // The ids of the other apps were checked when they were created.
    let new = changed.iter().filter(|changed| changed.kind == ChangeKind::Created);
    check_ids(&target, new.map(|changed| &changed.app.id))?;
    let groups = groups::complete(&target, &changed, &deploy.remove, groups, version)?;
    let heights = DependencyGraph::new(&target, &groups).heights()?;
    let steps = deployment_steps(&changed, &deploy.remove, &heights);
    let (is_revert, may_resize) = (reverts.is_some(), !state.follows(OldRule::FixedSizeWithVolumes));
    resident::check(state, &changed, ResidentChange { force: deploy.force, is_revert, may_resize })?;
    external_volumes::check(&target, &changed, token_group)?;
    route_claims::check(state, &changed, &deploy.remove, token_group)?;
    let conflicts = conflicts(state, &steps);
    if !deploy.force {
        let holds = |id: &DeploymentId| state.deployments.get(id).is_none_or(|it| !state.is_autoscaling(it));
        let holders: Vec<DeploymentId> = conflicts.iter().copied().filter(holds).collect();
        if !holders.is_empty() {
            return Err(RefusalReason::Locked(holders));
        }
    }
    let remainders = deployments::remainders(state, &conflicts, &steps);
    let originals = originals(state, &changed, &deploy.remove);
    let pods = pods(state, &changed, &deploy.remove);
    let has_groups = !state.follows(OldRule::ImpliedGroups);
    let group_originals =
        if has_groups { groups::originals(state, &groups) } else { GroupOriginals::default() };
    deploy.kill.retain(|task| state.tasks.contains_key(task));
    let Deploy { id, kill, remove: removed, .. } = deploy;
    let deployment = Deployment {
        down_members: Arc::default(),
        id,
        version,
        steps,
        current_step: 0,
        originals,
        groups: group_originals,
        kill: shared(kill),
        releases: Arc::default(),
        failure: None,
        reverts: None,
        after: Arc::default(),
        pods,
    };
    Ok(PreparedDeploy {
        changed,
        conflicts,
        remainders,
        deployment,
        removed,
        groups,
        event_group,
        apply_set,
        is_rollback,
    })
}

pub(super) fn changed_apps(
    state: &State,
    put: Vec<PutApp>,
    deploy: &Deploy,
    reverts: Option<DeploymentId>,
    version: Timestamp,
) -> Result<Vec<ChangedApp>, RefusalReason> {
    let (first, last) = deploy.service_ports;
    let put = service_ports::assign(state, put, &(first..=last))?;
    // An unchanged app that `restart` has left unfinished is taken along, or those that depend on it would go ahead without it.
    let takes_along = |kind, entry: &AppEntry| {
        let is_free = deploy.force || state.deployment_of(&entry.app.id).is_none();
        kind == ChangeKind::Unchanged && reverts.is_none() && is_free
    };
    let put = put.into_iter().map(|app| {
        let changed = ChangedApp::new(state, app, version);
        match &changed.before {
            Some(entry) if entry.finished().failed > 0 && takes_along(changed.kind, entry) => {
                ChangedApp::restart(entry, version)
            }
            _ => changed,
        }
    });
    let restarted = deploy.restart.iter().filter_map(|id| state.app(id));
    let mut changed: Vec<ChangedApp> =
        put.chain(restarted.map(|entry| ChangedApp::restart(entry, version))).collect();
    let is_counted =
        |changed: &&mut ChangedApp| changed.app.per_agent && changed.kind != ChangeKind::Unchanged;
    for ChangedApp { app, .. } in changed.iter_mut().filter(is_counted) {
        // A stored definition without instances counts as suspended, and nothing would go back to it.
        Arc::make_mut(app).instances = state.find_agents_for(app).len().max(1) as u32;
    }
    // Against the state before the change, so that a host which moves to another app of its group keeps its age.
    let claimed_at = (!state.follows(OldRule::UndatedRouteClaims)).then_some(version);
    for changed in &mut changed {
        changed.routed = state.routing.prepare(&changed.app, claimed_at, state.feature_level());
    }
    if !state.follows(OldRule::UnwatchedReleases) {
        for changed in &mut changed {
            let Some(entry) = &changed.before else { continue };
            let holder = state.deployment_of(&entry.app.id).filter(|holder| Some(holder.id) != reverts);
            changed.has_outdated = has_outdated(state, deploy, entry, holder, changed.kind)
                || entry.awaits_completion() && takes_along(changed.kind, entry);
            changed.stable_version = state.stable_when_replaced(entry);
            changed.is_stable_partial = state.is_partial_when_replaced(entry);
        }
    }
    Ok(changed)
}

/// Whether the new deployment has to replace outdated tasks although the change itself makes none outdated: an earlier
/// deployment was cancelled before it had replaced them. `holder` is the deployment that locks the app, unless the change
/// reverts that one. A change that leaves the definition as it is also leaves the `holder` alone.
fn has_outdated(
    state: &State,
    deploy: &Deploy,
    entry: &AppEntry,
    holder: Option<&Arc<Deployment>>,
    kind: ChangeKind,
) -> bool {
    let is_left = match kind {
        ChangeKind::Unchanged => holder.is_none_or(|holder| deploy.force && holder.is_stopped()),
        _ => true,
    };
    is_left && state.has_old_tasks(entry)
}

/// Returns the running deployments that hold the lock of an app which the steps change, in order of their ids.
pub(super) fn conflicts(state: &State, steps: &[DeploymentStep]) -> Vec<DeploymentId> {
    let touched = steps.iter().flat_map(|step| &step.actions).map(|action| &action.app);
    let holders = touched.filter_map(|app| state.locks.get(app)).map(|lock| lock.deployment);
    let mut holders: Vec<DeploymentId> = holders.collect();
    holders.sort_unstable();
    holders.dedup();
    holders
}

/// Returns the definitions that a revert restores: those of all apps that the change concerns.
pub(super) fn originals(state: &State, changed: &[ChangedApp], removed: &[AppId]) -> Originals {
    let original = |entry: &Arc<AppEntry>| entry.versions.kept_version_of(&entry.app);
    let changed = changed.iter().filter(|changed| action_kind(changed).is_some());
    let changed =
        changed.map(|ChangedApp { app, before, .. }| (app.id.clone(), before.as_ref().map(original)));
    let removed = removed.iter().map(|id| (id.clone(), state.app(id).map(original)));
    shared(changed.chain(removed))
}

/// Returns the pods among the apps that the change concerns, in order of their ids.
fn pods(state: &State, changed: &[ChangedApp], removed: &[AppId]) -> Arc<[AppId]> {
    let changed = changed.iter().filter(|changed| action_kind(changed).is_some()).map(|changed| &changed.app);
    let apps = changed.chain(removed.iter().filter_map(|id| Some(&state.app(id)?.app)));
    shared(apps.filter(|app| app.is_pod()).map(|app| app.id.clone()).collect::<BTreeSet<_>>())
}

/// A definition that is about to be stored.
pub(in crate::apply) struct ChangedApp {
    pub(in crate::apply) app: Arc<App>,
    pub(in crate::apply) kind: ChangeKind,
    /// The app before the change; `None` if it did not exist.
    pub(super) before: Option<Arc<AppEntry>>,
    /// Whether outdated tasks are left that no other deployment replaces, or tasks whose completion no other one awaits.
    has_outdated: bool,
    /// Version of the definition from which missing tasks are started until the deployment reaches the step that changes the
    /// app.
    pub(in crate::apply) stable_version: Option<Timestamp>,
    /// Whether that version never had all its tasks.
    pub(super) is_stable_partial: bool,
    /// The version of the earlier configuration that a rollback brings back.
    pub(super) restores: Option<Timestamp>,
    /// The routes of the definition, if it has any.
    pub(in crate::apply) routed: Option<Arc<RoutedApp>>,
}

impl ChangedApp {
    /// Returns the definition that is replaced; `None` if the app did not exist.
    pub(in crate::apply) fn original(&self) -> Option<&App> {
        self.before.as_ref().map(|before| &*before.app)
    }

    /// Compares a definition with the one that it replaces, and sets its version.
    pub(super) fn new(state: &State, mut app: Arc<App>, version: Timestamp) -> Self {
        let Some(entry) = state.app(&app.id) else {
            return Self::with_version(app, ChangeKind::Created, None, version);
        };
        // All definitions of an app share the text of its id.
        Arc::make_mut(&mut app).id = entry.app.id.clone();
        if app.per_agent {
            Arc::make_mut(&mut app).instances = entry.app.instances;
        }
        // Only a stored definition has the version of its configuration.
        let current = entry.app.config_version();
        let named = app.version_info.map(|info| info.last_config_change_at).filter(|named| *named != current);
        let has_image = |config: &Timestamp| named.is_none_or(|named| entry.keeps_image(named, *config));
        let kind = match running_config_version(state, entry, &app).filter(has_image) {
            Some(config_version) => ChangeKind::RolledBack(config_version),
            None if !has_image(&current) => ChangeKind::Upgraded,
            None => compare(Arc::make_mut(&mut app), &entry.app),
        };
        // A rollback or a revert brings back a definition with the instances of its time.
        if let Some(bounds) = app.autoscale.filter(|_| app.instances > 0 && entry.app.instances > 0)
            && matches!(kind, ChangeKind::Upgraded | ChangeKind::RolledBack(_))
        {
            Arc::make_mut(&mut app).instances = entry.app.instances.min(bounds.max).max(bounds.min);
        }
        let restores = match kind {
            _ if state.follows(OldRule::UnpinnedInputs) => None,
            ChangeKind::RolledBack(config_version) => Some(config_version),
            ChangeKind::Upgraded => named,
            _ => None,
        };
        Self { restores, ..Self::with_version(app, kind, Some(entry.clone()), version) }
    }

    /// Restarts an app with its definition unchanged.
    pub(super) fn restart(entry: &Arc<AppEntry>, version: Timestamp) -> Self {
        Self::with_version(entry.app.clone(), ChangeKind::Restarted, Some(entry.clone()), version)
    }

    fn with_version(
        mut app: Arc<App>,
        kind: ChangeKind,
        before: Option<Arc<AppEntry>>,
        version: Timestamp,
    ) -> Self {
        let original_info = before.as_ref().map(|before| version_info_of(&before.app));
        let stamped = Arc::make_mut(&mut app);
        stamped.version = version;
        let new_info = VersionInfo { last_scaling_at: version, last_config_change_at: version };
        stamped.version_info = Some(match (kind, original_info) {
            (ChangeKind::Scaled, Some(original_info)) => {
                VersionInfo { last_scaling_at: version, ..original_info }
            }
            (ChangeKind::Restarted, Some(original_info)) => {
                VersionInfo { last_config_change_at: version, ..original_info }
            }
            (ChangeKind::RolledBack(config_version), _) => {
                VersionInfo { last_config_change_at: config_version, ..new_info }
            }
            _ => new_info,
        });
        Self {
            app,
            kind,
            before,
            has_outdated: false,
            stable_version: None,
            is_stable_partial: false,
            restores: None,
            routed: None,
        }
    }
}

fn version_info_of(app: &App) -> VersionInfo {
    let version = app.version;
    app.version_info.unwrap_or(VersionInfo { last_scaling_at: version, last_config_change_at: version })
}

/// Returns the steps of a deployment: one that stops the removed apps, one that starts the new ones, then one
/// for each dependency height, lowest first. Steps without actions are left out.
pub(in crate::apply) fn deployment_steps(
    changed: &[ChangedApp],
    removed: &[AppId],
    heights: &BTreeMap<&str, usize>,
) -> Arc<[DeploymentStep]> {
    let action = |kind, app: &AppId| DeploymentAction { kind, app: app.clone() };
    let stop = removed.iter().map(|app| (0, action(ActionKind::StopApplication, app)));
    let created = changed.iter().filter(|changed| changed.kind == ChangeKind::Created);
    let start = created.map(|one| (1, action(ActionKind::StartApplication, &one.app.id)));
    let height = |changed: &ChangedApp| heights.get(changed.app.id.as_str()).copied().unwrap_or_default();
    let change =
        changed.iter().filter_map(|one| Some((2 + height(one), action(action_kind(one)?, &one.app.id))));
    let mut actions: Vec<(usize, DeploymentAction)> = stop.chain(start).chain(change).collect();
    // Stable, so that the apps of one step keep their order.
    actions.sort_by_key(|(step, _)| *step);
    let steps = actions.chunk_by(|one, other| one.0 == other.0);
    let steps = steps.map(|step| step.iter().map(|(_, action)| action.clone()).collect());
    shared(steps.map(|actions| DeploymentStep { actions }))
}

pub(super) fn action_kind(changed: &ChangedApp) -> Option<ActionKind> {
    let has_instances = changed.app.instances > 0;
    match changed.kind {
        ChangeKind::Unchanged if !changed.has_outdated || !has_instances => None,
        ChangeKind::Created => Some(ActionKind::ScaleApplication),
        ChangeKind::Scaled if !changed.has_outdated => Some(ActionKind::ScaleApplication),
        _ if has_instances => Some(ActionKind::RestartApplication),
        _ => Some(ActionKind::ScaleApplication),
    }
}
