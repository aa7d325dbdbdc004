//! Applies a change of apps (marathon.md section 5.1).
//!
//! The change is first prepared in full against the current state: what it expects is compared with the state,
//! service ports and versions are assigned, the rules that concern more than one app are checked, and the
//! steps of its deployment are determined. Storing the result cannot fail, so a change is accepted as a whole
//! or changes nothing. Rules that concern one definition alone were checked before the change was proposed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AppId, DeploymentId, GroupId, TaskId};
use base::time::Timestamp;
use spec::app::App;

use super::deploy_plan::ChangedApp;
use super::deploy_plan::action_kind;
use super::deploy_plan::prepare_deploy;
use super::groups::{GroupEdits, ResolvedDeploy};
use crate::apply::ApplyContext;
use crate::apply::volumes::AppFate;
use crate::apply::volumes::resident::{self};
use crate::limits::{DEPLOYMENTS_MAX, VERSIONS_BYTES_MAX, VERSIONS_MAX};
use crate::model::apps::definition_changes::ChangeKind;
use crate::model::{
    AppEntry, Deployment, Event, FailureCounts, Goal, KillReason, Outcome, RefusalReason, ShareRefusal,
    SharedLimit, State,
};
use crate::past::OldRule;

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
    pub(super) event_group: GroupId,
    pub(super) apply_set: Option<(Arc<str>, Vec<Arc<str>>)>,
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
        let limits_all = self.state.follows(OldRule::EveryDeploymentCounts);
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
        if !level.follows(OldRule::UnwatchedReleases) && self.state.has_recovered(&entry, self.state.now) {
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
        // Tasks that still run a configuration which was rolled back make it current again.
        entry
            .rejected
            .retain(|rejected| rejected.failure.is_some() || rejected.config != app.config_version());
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
        if !level.follows(OldRule::FixedSizeWithVolumes) && resident::is_resized(changed) {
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
        let in_use: BTreeSet<Timestamp> = tasks.map(|task| task.app.version).collect();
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
        if self.state.follows(OldRule::VersionsOfAnySize) {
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
