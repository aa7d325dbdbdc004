//! Releases: the part of a deployment that replaces the serving tasks of an app by new ones.
//!
//! Each new task is watched: it is available only after it has run, healthy and ready, for
//! `minHealthySeconds`. If the task ends before, the deployment is stopped, and replaces no more tasks until a person or
//! `autoRevert` decides. It goes on if new tasks fail on one agent only, and others are available elsewhere. A release may begin
//! with canaries, new tasks beside the old ones, and then waits for their promotion. It is over when all new tasks are available
//! and agents were told to end every old one, the deployment when these have ended.
//!
//! While no tasks of an app may be replaced, missing ones are started from the stable definition, the latest one that was fully
//! deployed. That is so while the deployment is stopped, waits for a promotion or for a new member, or changes other apps first.

use std::sync::Arc;

use base::ids::{AppId, DeploymentId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::{App, DeclaredPort, HostPort, UpgradeStrategy};
use spec::limits::FAILURES_MAX;

use crate::model::{
    ActionKind, AppEntry, Deployment, State, Task, TaskFailure, TaskSummary, healthy_tasks_left_by_strategy,
    max_capacity,
};
use crate::past::OldRule;

/// The replacement of the serving tasks of one app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The app.
    pub app: AppId,
    /// Whether the release has canaries that are not promoted yet. Until then no old task is replaced.
    pub has_canaries: bool,
}

/// The deployment that another one reverts.
#[derive(Clone, Debug, PartialEq)]
pub struct Reverted {
    /// Id of the reverted deployment.
    pub id: DeploymentId,
    /// The failure that had stopped it, if any.
    pub failure: Option<Arc<TaskFailure>>,
}

/// What determines the number of an app's tasks, and the definition that new ones are started from.
#[derive(Clone, Copy, Debug)]
pub enum AppPhase<'s> {
    /// No deployment holds the lock: the app gets `instances` tasks.
    Maintained,
    /// The running step of a deployment has an action for the app.
    Changing(ActionKind, &'s Arc<Deployment>),
    /// The deployment that holds the lock replaces no task of the app now, and the app keeps as many tasks as it had. One of
    /// these is the reason:
    /// - The running step of the deployment has no action for the app.
    /// - A failure has stopped the deployment.
    /// - The deployment waits for another one.
    /// - The `dependencyConditions` of the app do not hold yet.
    Paused(&'s Arc<Deployment>),
}

/// How many tasks of an app may be started now, and from which definition.
#[derive(Clone, Debug, PartialEq)]
pub struct AllowedPlacements {
    /// The definition.
    pub definition: Arc<App>,
    /// The most tasks that may be started.
    pub count: u32,
}

/// Returns the number of canaries that a release of this definition begins with.
pub fn canary_count(app: &App) -> u32 {
    app.upgrade_strategy.release.canary.unwrap_or(0).min(app.instances)
}

impl Deployment {
    /// Returns the release of an app, if this deployment replaces its serving tasks.
    pub fn release(&self, app: &AppId) -> Option<&Release> {
        let at = self.releases.binary_search_by(|release| release.app.cmp(app)).ok()?;
        self.releases.get(at)
    }

    /// Whether the app has canaries that are not promoted yet.
    pub fn has_canaries(&self, app: &AppId) -> bool {
        self.release(app).is_some_and(|release| release.has_canaries)
    }

    /// Whether a failure has stopped the deployment.
    pub fn is_stopped(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns a deployment that has to end before this one goes on; `None` if there is none.
    pub fn awaited(&self) -> Option<DeploymentId> {
        self.after.first().copied()
    }

    /// Whether the deployment replaces no task now, because a failure has stopped it or because it waits for another one.
    pub fn is_paused(&self) -> bool {
        self.is_stopped() || self.awaited().is_some()
    }

    /// Whether a task of the app has stopped the deployment, and the app asks for a revert then. A deployment that already goes
    /// back is not reverted. Whether the revert is possible, [`State::revert_refusal`] says: the old definitions may not be
    /// accepted any more, or fail as well.
    pub fn wants_revert(&self, app: &App) -> bool {
        let has_failed = self.failure.as_ref().is_some_and(|failure| failure.task.app() == Some(&app.id));
        has_failed && app.upgrade_strategy.release.auto_revert == Some(true) && self.reverts.is_none()
    }
}

impl State {
    /// Whether wanted tasks of an app run an older definition than its current one, and no deployment replaces them. The next
    /// task starts from the current definition, which has failed or was never tried. That is so after a person has cancelled a
    /// deployment without going back.
    pub fn keeps_old_definition(&self, entry: &AppEntry) -> bool {
        self.has_old_tasks(entry) && self.deployment_of(&entry.app.id).is_none()
    }

    /// Whether wanted tasks of an app run an older definition than its current one.
    pub(crate) fn has_old_tasks(&self, entry: &AppEntry) -> bool {
        let summary = entry.task_summary;
        let is_old = |task: &&Arc<Task>| task.is_wanted_but_outdated(&entry.app);
        // These are on agents that could not take the new one yet. They are replaced without a deployment.
        let are_stragglers = entry.app.per_agent && entry.has_stable_config();
        summary.outdated > 0
            && !are_stragglers
            && entry.app.schedule.is_none()
            && (summary.settled_outdated > 0 || self.unsettled_tasks(&entry.app.id).iter().any(is_old))
    }

    /// Returns the deployment that holds the lock of an app.
    pub fn deployment_of(&self, app: &AppId) -> Option<&Arc<Deployment>> {
        self.deployments.get(&self.locks.get(app)?.deployment)
    }

    /// Returns what determines the number of the app's tasks.
    pub fn phase(&self, app: &AppId) -> AppPhase<'_> {
        let lock = self.locks.get(app);
        let Some((lock, deployment)) =
            lock.and_then(|lock| Some((lock, self.deployments.get(&lock.deployment)?)))
        else {
            return AppPhase::Maintained;
        };
        match lock.action {
            Some(ActionKind::RestartApplication) if self.pauses(deployment, app) => {
                AppPhase::Paused(deployment)
            }
            Some(_) if self.app(app).is_some_and(|entry| self.unmet_dependency(entry).is_some()) => {
                AppPhase::Paused(deployment)
            }
            Some(kind) => AppPhase::Changing(kind, deployment),
            None => AppPhase::Paused(deployment),
        }
    }

    /// Returns the stable definition while missing tasks are started from it.
    fn stable_in_use(&self, entry: &AppEntry) -> Option<Arc<App>> {
        let is_in_use = match self.phase(&entry.app.id) {
            AppPhase::Maintained => false,
            AppPhase::Changing(_, deployment) => {
                deployment.has_canaries(&entry.app.id) || self.awaits_new_member(entry, deployment)
            }
            AppPhase::Paused(_) => true,
        };
        if is_in_use { entry.stable_definition().cloned() } else { None }
    }

    /// Returns the definition whose `instances` and `upgradeStrategy` decide how many tasks an app keeps and how many may
    /// be replaced at once: its current one, or the stable one while missing tasks are started from that. In the latter case
    /// the app keeps no more tasks than either definition wants.
    pub fn effective_definition(&self, entry: &AppEntry) -> Arc<App> {
        let Some(mut stable) = self.stable_in_use(entry) else { return entry.app.clone() };
        if stable.instances > entry.app.instances {
            Arc::make_mut(&mut stable).instances = entry.app.instances;
        }
        stable
    }

    /// Returns the definition whose number of instances changes when a person scales what serves: the stable one while a
    /// failure has stopped the release of the current one, and else the current one.
    pub fn definition_to_scale(&self, entry: &AppEntry) -> Arc<App> {
        let is_stopped = self.deployment_of(&entry.app.id).is_some_and(|deployment| deployment.is_stopped());
        // Another app of the deployment may have failed, after this one was replaced.
        let is_replaced = is_stopped && self.is_fully_deployed(entry, self.now);
        let stable = if is_stopped && !is_replaced { self.stable_in_use(entry) } else { None };
        stable.unwrap_or_else(|| entry.app.clone())
    }

    /// Returns how many tasks an app keeps at first while its release is watched. That is `instances`, unless the release asks for
    /// fewer tasks than there were. Then the app keeps as many as before, so that they are there if the release fails, but no
    /// more than `upgradeStrategy` allows beside a new one.
    ///
    /// There is no such surplus in three cases:
    /// - The tasks of the app have an index or persistent volumes.
    /// - A person has named tasks to end.
    /// - The app goes back to its stable configuration.
    pub fn kept_instances(&self, entry: &AppEntry) -> u32 {
        let app = &entry.app;
        if entry.task_summary.outdated == 0 {
            // Each placement asks for this, and most need no search for a deployment.
            return app.instances;
        }
        let is_release = |deployment: &&Arc<Deployment>| {
            deployment.release(&app.id).is_some() && deployment.kill.is_empty()
        };
        let Some(deployment) = self.deployment_of(&app.id).filter(is_release) else { return app.instances };
        let can_keep = !app.has_persistent_volumes() && entry.differs_from_stable();
        let Some(stable) = entry.stable_definition().filter(|_| can_keep) else { return app.instances };
        let most = max_capacity(app);
        let with_room = if deployment.has_canaries(&app.id) {
            most.saturating_sub(canary_count(app))
        } else {
            most.min(most.max(max_capacity(stable)).saturating_sub(1))
        };
        stable.instances.min(with_room).max(app.instances)
    }

    /// Returns the fewest healthy tasks that a deployment leaves while it replaces tasks of this app: as many as
    /// [`healthy_tasks_left_by_strategy`] says, with one exception. While the app goes back, tasks of the definition that it leaves
    /// may have a port that the app asks for by number, and that new tasks find nowhere else. Then the smaller capacities of both
    /// definitions count, because only the definition that the app leaves may allow that old tasks end first.
    ///
    /// Drains need no exception: a task that moves gets its port on another agent.
    pub fn healthy_tasks_left_by_rollout(&self, app: &App) -> u32 {
        let fixed_port = |port: DeclaredPort<'_>| match port.host {
            HostPort::Fixed(port) => Some(port),
            _ => None,
        };
        let fixed_ports: Vec<u16> = app.ports().into_iter().filter_map(fixed_port).collect();
        if fixed_ports.is_empty() {
            return healthy_tasks_left_by_strategy(app);
        }
        let reverts = self.deployment_of(&app.id).is_some_and(|deployment| deployment.reverts.is_some());
        // An app that returns to a configuration which tasks still run gets the version of that back, so the definition that it
        // leaves is newer.
        let is_left = |task: &&Arc<Task>| {
            task.is_outdated(app)
                && (reverts || task.app.config_version() > app.config_version())
                && task.host_ports.iter().any(|port| fixed_ports.contains(port))
        };
        let strategies = self.tasks_of(&app.id).filter(is_left).map(|task| task.app.upgrade_strategy);
        let upgrade_strategy =
            strategies.fold(app.upgrade_strategy, UpgradeStrategy::with_smaller_capacities);
        healthy_tasks_left_by_strategy(&App { upgrade_strategy, ..app.clone() })
    }

    /// Returns how many tasks of an app may be started now. `apply` drops placements beyond that.
    pub fn allowed_placements(&self, entry: &AppEntry) -> AllowedPlacements {
        let mut allowed = self.allowed_without_claims(entry);
        if allowed.count > 0 && self.claims_volumes(&allowed.definition) {
            let idle = u32::try_from(self.idle_claims(&entry.app.id).len()).unwrap_or(u32::MAX);
            allowed.count = allowed.count.min(self.new_claims_max(entry).saturating_add(idle));
        }
        if allowed.definition.per_agent {
            allowed.count = allowed.count.min(self.vacant_agents(&allowed.definition).count() as u32);
        }
        allowed
    }

    /// Like [`Self::allowed_placements`], without the limits that claims of volumes and vacant agents set: to find them, all of
    /// these are read.
    pub(crate) fn allowed_without_claims(&self, entry: &AppEntry) -> AllowedPlacements {
        let mut allowed = self.allowed_by_count(entry);
        allowed.count = entry.without_finished(&allowed.definition, allowed.count);
        if allowed.definition.indexed {
            let summary = self.counted_tasks(entry);
            // Also a task that is ending or unreachable still has its index. Surplus ones have indexes that are not wanted.
            let surplus = if entry.app.indexed { summary.surplus } else { 0 };
            let free = entry.app.instances.saturating_sub(summary.indexed - surplus);
            allowed.count = allowed.count.min(free);
        }
        allowed
    }

    /// Returns the counts that limit the placements of an app.
    pub(crate) fn counted_tasks(&self, entry: &AppEntry) -> TaskSummary {
        let starts_beside = !self.follows(OldRule::UnwatchedReleases);
        let surplus = if starts_beside { entry.task_summary.surplus } else { 0 };
        TaskSummary { surplus, ..entry.task_summary }
    }

    /// Returns how many tasks of an app may be started now if each can start anywhere.
    fn allowed_by_count(&self, entry: &AppEntry) -> AllowedPlacements {
        let (summary, app) = (self.counted_tasks(entry), &entry.app);
        let current = |count| AllowedPlacements { definition: app.clone(), count };
        let stable = self.stable_in_use(entry);
        if stable.as_ref().unwrap_or(app).per_agent
            && let Some(definition) = entry.per_agent_definition(self.phase(&app.id))
        {
            return AllowedPlacements { definition: definition.clone(), count: self.agents.len() as u32 };
        }
        let Some(definition) = stable else {
            return current(summary.max_placements(app).max(self.placements_beside_kept(entry)));
        };
        let has_canaries = self.deployment_of(&app.id).is_some_and(|one| one.has_canaries(&app.id));
        let effective = self.effective_definition(entry);
        let wanted = effective.instances;
        let is_current = definition.config_version() == app.config_version();
        let count = if has_canaries && is_current && !self.follows(OldRule::UncountedCanaries) {
            // These tasks never become outdated ones, so they have to count by themselves.
            wanted.saturating_sub(summary.outdated).min(summary.max_placements(app))
        } else if has_canaries {
            // Canaries run beside the old tasks, and take the place of none.
            wanted.saturating_sub(summary.outdated)
        } else if summary.migrating > 0 || summary.ending > 0 {
            let room = max_capacity(&effective).saturating_sub(summary.total);
            wanted.saturating_sub(summary.total - summary.migrating - summary.ending).min(room)
        } else {
            wanted.saturating_sub(summary.total)
        };
        let count = if count == 0 { self.placements_beside_superseded(entry, &effective) } else { count };
        if count > 0 || matches!(self.phase(&app.id), AppPhase::Paused(_)) {
            return AllowedPlacements { definition, count };
        }
        let canaries = canary_count(app).saturating_sub(summary.current).min(summary.max_placements(app));
        if canaries > 0 || summary.migrating == 0 {
            return current(canaries);
        }
        // Canaries may wait for their promotion for days, and old tasks move meanwhile.
        let room = max_capacity(&effective).max(max_capacity(app)).saturating_sub(summary.total);
        let staying = summary.outdated - summary.migrating_outdated;
        AllowedPlacements { definition, count: wanted.saturating_sub(staying).min(room) }
    }

    /// Whether a task is a canary of a release that another one has replaced before its promotion. It stays watched, which marks it,
    /// and makes it the first healthy task that a rolling update replaces.
    pub fn is_superseded_canary(&self, entry: &AppEntry, task: &Task) -> bool {
        task.watched_since.is_some()
            && canary_count(&task.app) > 0
            && task.is_outdated(&entry.app)
            && entry.stable_definition().is_some_and(|stable| task.is_outdated(stable))
            && self.deployment_of(&entry.app.id).is_some()
    }

    /// Returns how many tasks of the `stable` definition may be started for instances that only a superseded canary fills. Such a
    /// canary serves until they do.
    fn placements_beside_superseded(&self, entry: &AppEntry, stable: &App) -> u32 {
        let summary = entry.task_summary;
        if summary.outdated == 0 || self.follows(OldRule::SupersededCanariesFillInstances) {
            return 0;
        }
        let is_stand_in = |task: &&Arc<Task>| task.fills_instance() && self.is_superseded_canary(entry, task);
        let stand_ins = self.unsettled_tasks(&entry.app.id).into_iter().filter(is_stand_in).count() as u32;
        if stand_ins == 0 {
            return 0;
        }

        let has_canaries =
            self.deployment_of(&entry.app.id).is_some_and(|one| one.has_canaries(&entry.app.id));
        let filled = if has_canaries { summary.outdated } else { summary.total };
        let missing = stable.instances.saturating_sub(filled.saturating_sub(stand_ins));
        let room = max_capacity(stable).max(max_capacity(&entry.app)).saturating_sub(summary.total);
        missing.min(room)
    }

    /// Returns how many new tasks may be started beside the old ones that a release keeps: one, if these are as many as
    /// `upgradeStrategy` allows.
    fn placements_beside_kept(&self, entry: &AppEntry) -> u32 {
        let (summary, instances, kept) =
            (entry.task_summary, entry.app.instances, self.kept_instances(entry));
        let room = if kept > instances { kept.saturating_add(1).saturating_sub(summary.total) } else { 0 };
        instances.saturating_sub(summary.current).min(room)
    }

    /// Whether a release goes on although new tasks of the app have failed: they have failed on one agent only, and another one
    /// is available elsewhere, so the definition is probably not to blame. False in two cases, in which the release would never
    /// end:
    /// - The tasks have persistent volumes or run on every agent, so they cannot start elsewhere.
    /// - There are as many failures as an app keeps, so no other agent seems to take the task.
    pub fn tolerates_failures(&self, entry: &AppEntry) -> bool {
        let app = &entry.app;
        let is_counted =
            |failure: &&Arc<TaskFailure>| failure.is_own_fault() && entry.is_of_current_config(failure);
        let failures: Vec<_> = entry.failures.iter().filter(is_counted).collect();
        let Some(last) = failures.last().filter(|_| !app.has_persistent_volumes() && !app.per_agent) else {
            return false;
        };
        let serves_elsewhere =
            |task: &Arc<Task>| task.agent != last.agent && !task.is_outdated(app) && task.is_available();
        failures.len() < FAILURES_MAX
            && failures.iter().all(|failure| failure.agent == last.agent)
            && self.tasks_of(&app.id).any(serves_elsewhere)
    }

    /// Returns how many new tasks of an app have served for long enough to be promoted as canaries.
    pub fn proven_canaries(&self, entry: &AppEntry, now: Timestamp) -> u32 {
        let watched = self.unsettled_tasks(&entry.app.id).into_iter().filter(|task| {
            !task.is_outdated(&entry.app) && task.watched_until().is_some_and(|until| until <= now)
        });
        let settled = entry.task_summary.settled - entry.task_summary.settled_outdated;
        settled + u32::try_from(watched.count()).unwrap_or(u32::MAX)
    }

    /// Returns the number of deployments that count towards their limit: those that are not paused.
    pub fn running_deployments(&self) -> usize {
        self.deployments.values().filter(|deployment| !deployment.is_paused()).count()
    }

    /// Whether new tasks of the app are started from the configuration of `task`.
    pub(crate) fn starts_tasks_like(&self, entry: &AppEntry, task: &Task) -> bool {
        let is_current = !task.is_outdated(&entry.app);
        let Some(stable) = self.stable_in_use(entry) else { return is_current };
        let has_canaries = matches!(self.phase(&entry.app.id), AppPhase::Changing(..));
        (is_current && has_canaries) || !task.is_outdated(&stable)
    }
}
