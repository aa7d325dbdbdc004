//! Applies a change of apps (marathon.md section 5.1).
//!
//! The change is first prepared in full against the current state: what it expects is compared with the state,
//! service ports and versions are assigned, the rules that concern more than one app are checked, and the
//! steps of its deployment are determined. Storing the result cannot fail, so a change is accepted as a whole
//! or changes nothing. Rules that concern one definition alone were checked before the change was proposed.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::cold::ColdCollect;
use base::ids::{AppId, DeploymentId, GroupId, TaskId};
use base::time::Timestamp;
use spec::app::{App, VersionInfo};
use spec::{Violation, Violations};

use super::dependencies::{DependencyGraph, TargetApps};
use super::groups::{self, GroupEdits, ResolvedDeploy};
use crate::apply::volumes::AppFate;
use crate::apply::volumes::resident::{self, ResidentChange};
use crate::apply::{
    ApplyContext, apps::deployments, shared, traffic::route_claims, traffic::service_ports,
    volumes::external_volumes,
};
use crate::limits::{DEPLOYMENTS_MAX, VERSIONS_BYTES_MAX, VERSIONS_MAX};
use crate::model::apps::definition_changes::{ChangeKind, compare, running_config_version};
use crate::model::traffic::route_owners::RoutedApp;
use crate::model::{
    ActionKind, AppEntry, Command, Deploy, Deployment, DeploymentAction, DeploymentStep, Event, Expect,
    FailureCounts, Goal, GroupCommand, GroupDeploy, GroupOriginals, GroupRequest, KillReason, Originals,
    Outcome, PutApp, RefusalReason, ShareRefusal, SharedLimit, State,
};

/// Marathon's refusal of an app with the id of a group.
const SAME_IDENTIFIER: &str = "Groups and Applications may not have the same identifier.";
/// The same for a pod.
const SAME_IDENTIFIER_OF_POD: &str = "Groups and Pods may not have the same identifier.";
/// Marathon's refusal of an app and a pod with one id.
const SAME_AS_POD: &str = "Applications and Pods may not share the same id";

/// A change that has passed all checks and can be stored.
pub(in crate::apply) struct PreparedDeploy {
    pub(in crate::apply) changed: Vec<ChangedApp>,
    /// The deployments that the change cancels, in order of their ids.
    pub(in crate::apply) conflicts: Vec<DeploymentId>,
    /// Their remainders, which go on after the change, by their ids.
    pub(in crate::apply) remainders: BTreeMap<DeploymentId, Deployment>,
    pub(in crate::apply) deployment: Deployment,
    pub(in crate::apply) removed: Vec<AppId>,
    pub(in crate::apply) groups: GroupEdits,
    event_group: GroupId,
    apply_set: Option<(Arc<str>, Vec<Arc<str>>)>,
    pub(in crate::apply) is_rollback: bool,
}

impl PreparedDeploy {
    /// Whether the change creates an app while too many deployments are running. Other changes are always
    /// accepted, so that deployments that never end cannot block them: each deployment holds the lock of an app, so there are
    /// never more deployments than apps.
    fn exceeds_limit(&self, state: &State) -> bool {
        let counts = |deployment: &Deployment| !deployment.is_paused() && !self.cancels(deployment);
        self.creates_apps()
            && state.deployments.values().filter(|deployment| counts(deployment)).count() >= DEPLOYMENTS_MAX
    }

    /// Checks that `group` leaves a share of the deployments to others when it creates an app. Only deployments that create apps
    /// count, also while they are stopped. Other deployments have no limit: if they counted, a group could take the shares of all
    /// others with them.
    fn check_share(&self, state: &State, group: &GroupId) -> Result<(), ShareRefusal> {
        if !self.creates_apps() {
            return Ok(());
        }
        let was_judged = |deployment: &Deployment| {
            deployment.reverts.is_none() && deployment.originals.iter().any(|(_, before)| before.is_none())
        };
        let is_own =
            |deployment: &Deployment| deployment.actions().all(|action| group.contains(action.app.as_str()));
        let (mut own, mut all) = (0, 0);
        for deployment in state.deployments.values() {
            if was_judged(deployment) && !self.cancels(deployment) {
                all += 1;
                own += usize::from(is_own(deployment));
            }
        }
        SharedLimit::Deployments.check_share(group, own, all)
    }

    fn creates_apps(&self) -> bool {
        self.changed.iter().any(|changed| changed.kind == ChangeKind::Created)
    }

    fn cancels(&self, deployment: &Deployment) -> bool {
        self.conflicts.binary_search(&deployment.id).is_ok()
    }
}

impl ApplyContext<'_> {
    /// Accepts or refuses the change that `resolve` returns for the current state.
    pub(in crate::apply) fn deploy(
        &mut self,
        id: DeploymentId,
        resolve: impl FnOnce(&State) -> Result<ResolvedDeploy, RefusalReason>,
    ) -> Result<Outcome, RefusalReason> {
        if let Some(same) = self.state.deployments.get(&id) {
            // The change was proposed twice.
            return Ok(Outcome::Deployed { id: same.id, version: same.version });
        }
        // Masters of 0.2 also refuse changes that create no app, and count deployments that a failure has stopped.
        let limits_all = !self.state.feature_level().since_0_3();
        if limits_all && self.state.deployments.len() >= DEPLOYMENTS_MAX {
            return Err(RefusalReason::TooManyDeployments(DEPLOYMENTS_MAX));
        }
        let prepared = prepare_deploy(self.state, resolve(self.state)?, &self.token_group())?;
        if let Some(group) = self.sharing_group() {
            prepared.check_share(self.state, &group)?;
        } else if !limits_all && prepared.exceeds_limit(self.state) {
            return Err(RefusalReason::TooManyDeployments(DEPLOYMENTS_MAX));
        }
        self.check_deploy(&prepared)?;
        let mut trees = Vec::new();
        for changed in &prepared.changed {
            trees.extend(self.find_trees(changed.app.id.as_str(), changed.app.trees())?);
        }
        trees.iter().for_each(|key| self.use_tree(key));
        Ok(self.accept(prepared))
    }

    pub(in crate::apply) fn accept(&mut self, prepared: PreparedDeploy) -> Outcome {
        self.state.lift_abandoned_expiries(&prepared);
        let PreparedDeploy {
            changed,
            conflicts,
            mut remainders,
            mut deployment,
            removed,
            groups,
            event_group,
            apply_set,
            is_rollback,
        } = prepared;
        let (id, version) = (deployment.id, deployment.version);
        let replaced = changed.iter().filter(|changed| action_kind(changed).is_some());
        let replaced = replaced.filter_map(|changed| changed.before.as_ref());
        let replaced = replaced.chain(removed.iter().filter_map(|app| self.state.app(app)));
        let replaced_bytes = replaced.map(|entry| entry.definition_bytes as u64).sum();
        for conflict in &conflicts {
            self.cancel(conflict, Some(id), remainders.remove(conflict));
        }
        changed
            .iter()
            .for_each(|changed| self.keep_protection(&changed.app.id, AppFate::Changed, is_rollback));
        removed.iter().for_each(|app| self.keep_protection(app, AppFate::Removed, is_rollback));
        let put = changed.iter().map(|changed| (&changed.app.id, Some(&*changed.app)));
        let behind_traefik = self.state.behind_traefik(put.chain(removed.iter().map(|app| (app, None))));
        for changed in changed.iter().filter(|changed| changed.kind != ChangeKind::Unchanged) {
            self.put_app(changed);
        }
        for app in &removed {
            self.remove_app(app);
        }
        for (app, is_behind) in behind_traefik {
            if let Some(entry) = self.entry_mut(&app) {
                entry.was_behind_traefik = is_behind;
            }
        }
        self.put_groups(groups);
        for (name, member) in apply_set.iter().flat_map(|(name, all)| all.iter().map(move |one| (name, one)))
        {
            self.state.apply_sets.insert(member.clone(), name.clone());
        }
        let (apps, groups) = (deployment.originals.clone(), deployment.groups.clone());
        self.state.push_root_change(apps, groups, replaced_bytes);
        self.state.root_version = version;
        self.emit(Event::GroupChanged { id: event_group, version });
        deployment.releases = self.state.releases_of(&deployment);
        deployment.down_members = self.state.down_members_of(&deployment);
        self.start_deployment(deployment);
        Outcome::Deployed { id, version }
    }

    fn put_app(&mut self, changed: &ChangedApp) {
        let app = &changed.app;
        self.state.index_app(changed.original(), Some(app));
        self.state.routing.set(&app.id, changed.routed.clone());
        let mut entry = match &changed.before {
            Some(before) => AppEntry::clone(before),
            None => self.new_entry(app),
        };
        if app.instances < entry.app.instances {
            entry.pending_restarts.clear();
        }
        let level = self.state.feature_level();
        if let Some(stable) = changed.stable_version {
            entry.set_stable(stable);
        }
        if changed.is_stable_partial {
            entry.partial = changed.stable_version;
        }
        if level.since_0_3() && self.state.has_recovered(&entry, self.state.now) {
            entry.recovered.push(entry.app.version);
        }
        let delayed = changed.kind != ChangeKind::Scaled && entry.delay.take().is_some();
        if changed.kind != ChangeKind::Scaled {
            (entry.memory_kills, entry.restarts) = (0, 0);
            entry.failure_counts = FailureCounts::default();
        }
        // A new entry has the size of its definition.
        if changed.kind == ChangeKind::Created {
            entry.versions.push(app.clone());
        } else {
            entry.definition_bytes = entry.versions.push_measured(app.clone());
        }
        entry.follow_schedule(app, changed.kind == ChangeKind::Restarted, self.state.now);
        entry.app = app.clone();
        if let Some(earlier) = changed.restores {
            entry.restore_inputs(earlier);
        }
        self.prune_versions(&mut entry, changed.kind);
        if changed.before.as_ref().is_none_or(|before| before.has_tasks()) {
            (entry.task_summary, entry.unsettled, entry.task_counts) = self.state.count_app_tasks(app);
        } else {
            entry.task_counts = self.state.task_counts_of(app);
        }
        let (created, definition) =
            (changed.kind == ChangeKind::Created, entry.versions.kept_version_of(app));
        self.state.apps.insert(app.id.clone(), Arc::new(entry));
        self.state.index_agents_of(app);
        if level.since_0_4() && resident::is_resized(changed) {
            self.resize_claims(app);
        }
        self.emit(Event::AppPut { id: app.id.clone(), definition, created, bytes: app.memory_bytes() });
        if delayed {
            self.emit(Event::DelayChanged { id: app.id.clone() });
        }
    }

    /// Returns the entry of a new app. If one with its id was removed and still has tasks, these are ended, and their
    /// definitions are kept.
    fn new_entry(&mut self, app: &Arc<App>) -> AppEntry {
        let entry = AppEntry::new(app.clone());
        let Some(removed) = self.state.apps.get(&app.id) else { return entry };
        let versions = removed.versions.clone();
        self.decommission_old_tasks(&app.id);
        AppEntry { versions, ..entry }
    }

    /// Ends the tasks of a removed app that is created again before they have ended: they do not belong to
    /// the new app.
    fn decommission_old_tasks(&mut self, app: &AppId) {
        let tasks = self.state.tasks_of(app).filter(|task| task.goal != Goal::Decommissioned);
        let tasks: Vec<TaskId> = tasks.map(|task| task.id.clone()).collect();
        self.decommission(&tasks, KillReason::Removed);
    }

    /// Drops old versions, except the stable one and those that tasks still run. Of an app that is created anew only versions
    /// that tasks still run are kept (marathon.md section 5.9: deleting an app deletes its versions).
    fn prune_versions(&self, entry: &mut AppEntry, kind: ChangeKind) {
        let keep = if kind == ChangeKind::Created { 1 } else { self.versions_kept(entry) };
        if entry.versions.len() <= keep {
            return;
        }
        let oldest_count = entry.versions.len() - keep;
        // Tasks of a removed app may still run when it is created anew. Its new entry does not count them yet.
        let may_have_tasks = kind == ChangeKind::Created || entry.has_tasks();
        let tasks = may_have_tasks.then(|| self.state.tasks_of(&entry.app.id)).into_iter().flatten();
        let in_use: BTreeSet<Timestamp> = tasks.map(|task| task.app.version).cold_collect();
        let AppEntry { stable_version, earlier_stable, versions, .. } = entry;
        versions.drop_oldest(oldest_count, |version| {
            let is_needed = *stable_version == Some(version) || in_use.contains(&version);
            if !is_needed && let Ok(at) = earlier_stable.binary_search(&version) {
                earlier_stable.remove(at);
            }
            is_needed
        });
        entry.recovered.retain(|version| entry.versions.timestamps().any(|kept| kept == *version));
    }

    /// Returns how many versions of an app are kept with its new definition.
    fn versions_kept(&self, entry: &AppEntry) -> usize {
        if !self.state.feature_level().since_0_3() {
            return VERSIONS_MAX;
        }
        (VERSIONS_BYTES_MAX / entry.definition_bytes.max(1)).clamp(1, VERSIONS_MAX)
    }

    /// Removes an app for readers at once; its entry is dropped with its last task.
    fn remove_app(&mut self, id: &AppId) {
        let Some(entry) = self.entry_mut(id) else {
            return;
        };
        entry.is_removed = true;
        entry.pending_restarts.clear();
        let delayed = entry.delay.take().is_some();
        let stored = entry.stored_definition().clone();
        let app = std::mem::replace(&mut entry.app, stored);
        if app.per_agent {
            self.state.per_agent.remove(id);
        }
        self.state.apply_sets.remove(id.as_str());
        self.state.index_app(Some(&app), None);
        self.state.routing.set(id, None);
        self.release_volumes_of(id);
        self.emit(Event::AppRemoved { app });
        if delayed {
            self.emit(Event::DelayChanged { id: id.clone() });
        }
        self.drop_removed_app(id);
    }
}

impl State {
    /// Returns the apps that a command would remove, and how many tasks of others would end because these get fewer
    /// instances, as far as it is accepted.
    pub fn removed_by(&self, command: &Command) -> (Vec<AppId>, u64) {
        let Some(deploy) = self.resolved_deploy(command) else { return (Vec::new(), 0) };
        let surplus = deploy.put.iter().filter_map(|PutApp { app, .. }| {
            let entry = self
                .app(&app.0.id)
                .filter(|entry| !app.0.per_agent && app.0.instances < entry.app.instances)?;
            Some(u64::from(entry.task_summary.total.saturating_sub(app.0.instances)))
        });
        (deploy.remove.clone(), surplus.sum())
    }

    /// Returns the change of apps that a command makes, also of those that follow from a change of groups. `None` if it changes no
    /// apps, or if the change of groups would be refused.
    pub fn resolved_deploy<'c>(&self, command: &'c Command) -> Option<Cow<'c, Deploy>> {
        match command.change() {
            Command::Group(GroupCommand::Deploy(change)) => {
                self.resolve_for(command, change).map(|change| Cow::Owned(change.deploy)).ok()
            }
            Command::Deploy(deploy) => Some(Cow::Borrowed(deploy)),
            _ => None,
        }
    }

    /// Whether the change of a `clusterctl apply` would be accepted and leave everything as it is, apart from the versions of
    /// groups. It is not proposed then: a large folder that is applied again and again would fill the log, and the list of the
    /// versions that groups can return to.
    pub fn is_unchanged_by(&self, command: &Command) -> bool {
        let Command::Group(GroupCommand::Deploy(change)) = command.change() else { return false };
        let sets_lifetime = change.release.as_ref().is_some_and(|release| release.lifetime.is_some());
        if sets_lifetime
            || !self.has_parts(&change.parts)
            || !matches!(change.request, GroupRequest::Apply { .. })
        {
            return false;
        }
        let resolved = self.resolve_for(command, change);
        let prepared = resolved.and_then(|change| prepare_deploy(self, change, &GroupId::root()));
        let Ok(prepared) = prepared else { return false };
        let PreparedDeploy { deployment, apply_set, .. } = prepared;
        let mut members =
            apply_set.iter().flat_map(|(name, members)| members.iter().map(move |member| (member, name)));
        deployment.steps.is_empty()
            && deployment.groups.is_empty()
            && members.all(|(member, name)| self.apply_sets.get(member) == Some(name))
    }

    /// Returns the number of steps of the deployment that a command would start; `None` if the command would be refused
    /// or starts none.
    pub fn count_steps(&self, command: &Command) -> Option<usize> {
        let change = match command.change() {
            Command::Deploy(deploy) => deploy.clone().into(),
            Command::Group(GroupCommand::Deploy(change)) => self.resolve_for(command, change).ok()?,
            Command::RevertDeployment { id, deployment } => {
                deployments::reversal(self, self.deployments.get(id)?, *deployment)
            }
            _ => return None,
        };
        prepare_deploy(self, change, &GroupId::root()).ok().map(|prepared| prepared.deployment.steps.len())
    }

    /// Judges a command as Marathon does, which does not resize apps with persistent volumes. Whatever else is wrong with the
    /// command is left to `apply`.
    pub fn check_without_resizing(&self, command: &Command) -> Result<(), RefusalReason> {
        let is_affected = |deploy: &Cow<'_, Deploy>| {
            self.feature_level().since_0_4()
                && deploy.put.iter().any(|put| put.app.0.has_persistent_volumes())
                && check_expectations(self, deploy).is_ok()
        };
        let Some(deploy) = self.resolved_deploy(command).filter(is_affected) else { return Ok(()) };
        let Ok(changed) = changed_apps(self, deploy.put.clone(), &deploy, None, self.next_version()) else {
            return Ok(());
        };
        resident::check(
            self,
            &changed,
            ResidentChange { force: deploy.force, is_revert: false, may_resize: false },
        )
    }

    /// Returns why the apps of a deployment that a failure has stopped do not go back by themselves at `now`; `None` if they can.
    pub fn revert_refusal(&self, stopped: &Deployment, now: Timestamp) -> Option<RefusalReason> {
        if let Some(failure) = self.failure_before(stopped, now) {
            return Some(invalid(format!("tasks of the definition before fail, too: {}", failure.reason())));
        }
        let change = deployments::reversal(self, stopped, stopped.id);
        let prepared = prepare_deploy(self, change, &GroupId::root());
        prepared.and_then(|prepared| self.check_revert(&prepared, stopped, None)).err()
    }

    /// Resolves the change of groups that `command` makes, in the name of the client that has asked for it.
    fn resolve_for(&self, command: &Command, change: &GroupDeploy) -> Result<ResolvedDeploy, RefusalReason> {
        groups::resolve(
            self,
            change.clone(),
            &command.requester().map_or_else(GroupId::root, |by| by.group.clone()),
        )
    }
}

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
    let (is_revert, may_resize) = (reverts.is_some(), state.feature_level().since_0_4());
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
    let has_groups = state.feature_level().since_0_3();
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

fn changed_apps(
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
    let claimed_at = state.feature_level().since_0_4().then_some(version);
    for changed in &mut changed {
        changed.routed = state.routing.prepare(&changed.app, claimed_at, state.feature_level());
    }
    if state.feature_level().since_0_3() {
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
fn conflicts(state: &State, steps: &[DeploymentStep]) -> Vec<DeploymentId> {
    let touched = steps.iter().flat_map(|step| &step.actions).map(|action| &action.app);
    let holders = touched.filter_map(|app| state.locks.get(app)).map(|lock| lock.deployment);
    let mut holders: Vec<DeploymentId> = holders.collect();
    holders.sort_unstable();
    holders.dedup();
    holders
}

/// Returns the definitions that a revert restores: those of all apps that the change concerns.
fn originals(state: &State, changed: &[ChangedApp], removed: &[AppId]) -> Originals {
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
    shared(apps.filter(|app| app.is_pod()).map(|app| app.id.clone()).cold_collect::<BTreeSet<_>>())
}

/// A definition that is about to be stored.
pub(in crate::apply) struct ChangedApp {
    pub(in crate::apply) app: Arc<App>,
    pub(in crate::apply) kind: ChangeKind,
    /// The app before the change; `None` if it did not exist.
    before: Option<Arc<AppEntry>>,
    /// Whether outdated tasks are left that no other deployment replaces, or tasks whose completion no other one awaits.
    has_outdated: bool,
    /// Version of the definition from which missing tasks are started until the deployment reaches the step that changes the
    /// app.
    pub(in crate::apply) stable_version: Option<Timestamp>,
    /// Whether that version never had all its tasks.
    is_stable_partial: bool,
    /// The version of the earlier configuration that a rollback brings back.
    restores: Option<Timestamp>,
    /// The routes of the definition, if it has any.
    pub(in crate::apply) routed: Option<Arc<RoutedApp>>,
}

impl ChangedApp {
    /// Returns the definition that is replaced; `None` if the app did not exist.
    pub(in crate::apply) fn original(&self) -> Option<&App> {
        self.before.as_ref().map(|before| &*before.app)
    }

    /// Compares a definition with the one that it replaces, and sets its version.
    fn new(state: &State, mut app: Arc<App>, version: Timestamp) -> Self {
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
            _ if !state.feature_level().since_0_4() => None,
            ChangeKind::RolledBack(config_version) => Some(config_version),
            ChangeKind::Upgraded => named,
            _ => None,
        };
        Self { restores, ..Self::with_version(app, kind, Some(entry.clone()), version) }
    }

    /// Restarts an app with its definition unchanged.
    fn restart(entry: &Arc<AppEntry>, version: Timestamp) -> Self {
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

/// Checks that the state is still the one that the change was computed from.
pub(in crate::apply) fn check_expectations(state: &State, deploy: &Deploy) -> Result<(), RefusalReason> {
    deploy.put.iter().try_for_each(|put| check_put(state, put))?;
    let mut others = deploy.remove.iter().chain(&deploy.restart);
    others.try_for_each(|id| check_exists(state, id))?;
    check_no_duplicates(deploy)
}

fn check_put(state: &State, put: &PutApp) -> Result<(), RefusalReason> {
    let id = &put.app.0.id;
    match (put.expect, state.app(id)) {
        (Expect::Absent, Some(_)) => Err(RefusalReason::AppExists(id.clone())),
        // An app that was removed meanwhile may have to be created instead: that is decided when it is computed again.
        (Expect::Version(version), entry) if entry.is_none_or(|entry| entry.app.version != version) => {
            Err(RefusalReason::Changed(id.clone()))
        }
        _ => Ok(()),
    }
}

/// Checks that no app becomes a pod or the other way round, and that what runs on every agent is not scaled down.
fn check_kinds(state: &State, deploy: &Deploy) -> Result<(), RefusalReason> {
    for app in deploy.put.iter().map(|put| &put.app.0) {
        if let Some(entry) = state.app(&app.id).filter(|entry| entry.app.is_pod() != app.is_pod()) {
            let kind = if entry.app.is_pod() { "a pod" } else { "an app" };
            return Err(invalid_with_hint(SAME_AS_POD, &format!("`{}` is {kind}: remove it first", app.id)));
        }
    }
    match deploy.kill.iter().filter_map(|task| state.app_of(task)).find(|entry| entry.app.per_agent) {
        Some(entry) => Err(invalid(format!("{} runs on every agent, so it cannot be scaled", entry.app.id))),
        None => Ok(()),
    }
}

fn check_exists(state: &State, id: &AppId) -> Result<(), RefusalReason> {
    state.app(id).map(|_| ()).ok_or_else(|| RefusalReason::NoApp(id.clone()))
}

/// Checks that no app is changed more than once.
fn check_no_duplicates(deploy: &Deploy) -> Result<(), RefusalReason> {
    if deploy.put.len() + deploy.remove.len() + deploy.restart.len() == 1 {
        return Ok(());
    }
    let put = deploy.put.iter().map(|put| &put.app.0.id);
    let mut seen = BTreeSet::new();
    match put.chain(&deploy.remove).chain(&deploy.restart).find(|id| !seen.insert(*id)) {
        Some(id) => Err(invalid(format!("App '{id}' is changed more than once"))),
        None => Ok(()),
    }
}

/// Checks that no app has the id of a group, that is, of the path to another app (marathon.md section 2c).
pub(in crate::apply) fn check_ids<'a>(
    target: &TargetApps<'_>,
    put: impl Iterator<Item = &'a AppId>,
) -> Result<(), RefusalReason> {
    for id in put {
        let above = id.groups().find(|group| target.app(group).is_some());
        let (app, other) = match (above, target.apps_below(id.as_str()).next()) {
            (Some(above), _) => (above, id),
            (None, Some(below)) => (id.as_str(), &below.id),
            (None, None) => continue,
        };
        let (message, kind) = match target.app(app).is_some_and(App::is_pod) {
            true => (SAME_IDENTIFIER_OF_POD, "a pod"),
            false => (SAME_IDENTIFIER, "an app"),
        };
        return Err(invalid_with_hint(
            message,
            &format!("`{app}` is {kind}, so `{other}` cannot be below it"),
        ));
    }
    Ok(())
}

/// Refuses a group with the id of this app.
pub(in crate::apply) fn same_identifier(app: Option<&App>) -> RefusalReason {
    invalid(if app.is_some_and(App::is_pod) { SAME_IDENTIFIER_OF_POD } else { SAME_IDENTIFIER })
}

fn invalid_with_hint(message: &str, hint: &str) -> RefusalReason {
    RefusalReason::Invalid(Violations::invalid([message, hint].map(|text| Violation::new("/", text)).into()))
}

pub(in crate::apply) fn invalid(message: impl Into<String>) -> RefusalReason {
    RefusalReason::Invalid(Violations::invalid(vec![Violation::new("/", message)]))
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

fn action_kind(changed: &ChangedApp) -> Option<ActionKind> {
    let has_instances = changed.app.instances > 0;
    match changed.kind {
        ChangeKind::Unchanged if !changed.has_outdated || !has_instances => None,
        ChangeKind::Created => Some(ActionKind::ScaleApplication),
        ChangeKind::Scaled if !changed.has_outdated => Some(ActionKind::ScaleApplication),
        _ if has_instances => Some(ActionKind::RestartApplication),
        _ => Some(ActionKind::ScaleApplication),
    }
}
