//! Which versions of an app have worked: from which one missing tasks are started while a release is stopped, and to which one
//! rollbacks and reverted deployments go back.
//!
//! | a version is | when | what follows |
//! |---|---|---|
//! | stable | it was fully deployed, and its tasks did not end at once (`AppEntry::stable_version` is the latest one) | missing tasks start from the latest one while a release is stopped |
//! | partial | the first deployment of the app was replaced before all tasks served, but some did by this version (`AppEntry::partial`) | it is stable only until the next one is |
//! | bad | another configuration has replaced it within a day, shortly after its tasks had failed again and again, or each of several instances once | it does not work, also if it was stable |
//! | recovered | it had failed like a bad one, but all its tasks served again when it was replaced (`AppEntry::recovered`) | it is not bad |
//! | rejected | its failure or its rollback is recorded ([`history`](super::history)) | it never works again |
//! | working | it was stable while the app wanted tasks, is not rejected, and is not bad; or it is bad, and a task still serves by it | rollbacks and reverted deployments go back to the last one |
//!
//! People see the working versions as `stable`, and as `failed` the bad ones and those whose release a failure has stopped
//! ([`VersionVerdict`]). An *app* is proven when as many tasks as it wants have served by its current configuration.
//!
//! Three rules say whether the current version is stable, because not the same is known each time:
//! * When a step of its deployment is complete, its tasks run, but may not have served for long (`is_stable_after_step`).
//! * When a task fails, it is known for how long this task has served (`verdict_after_failure`).
//! * When a change replaces the version, all of its tasks are judged (`stable_when_replaced`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::AppId;
use base::time::Timestamp;
use spec::app::App;

use super::definition_changes::{running_config_version, tasks_can_stay};
use crate::model::{
    AppEntry, AppPhase, Deployment, Goal, KeptVersion, REPEATED_FAILURES_MIN, State, Task, TaskFailure,
};
use crate::past::OldRule;

/// Time without a failure after which an app is not in a crash loop any more, in milliseconds.
const FAILURE_FREE_MILLIS: u64 = 60_000;
/// Time in use after which a configuration has worked, for whatever reason it is replaced, in milliseconds. Faults of a new one are
/// seldom noticed later.
pub(super) const WORKED_AFTER_MILLIS: u64 = 24 * 60 * 60 * 1000;
/// Time before the replacement of a configuration in which failures of its tasks count against it, in milliseconds.
const RECENT_FAILURES_MILLIS: u64 = 10 * 60 * 1000;

/// What is known about a version of an app, if anything is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionVerdict {
    /// It was fully deployed, and has worked.
    Working,
    /// Its tasks have failed, and it does not work.
    Failed,
    /// Somebody has gone back to a version before it.
    RolledBack,
}

/// The versions that have worked, and what an app goes back to.
impl State {
    /// Returns the verdicts on the versions of an app at `now`, whatever became of their releases. The current one is judged as if a change replaced it
    /// now. A version that the next one has only scaled is as bad as that, but has not failed if none of its own tasks has.
    pub fn version_verdicts(&self, entry: &AppEntry, now: Timestamp) -> BTreeMap<Timestamp, VersionVerdict> {
        // A run may fail for reasons of its own, months after its release.
        if entry.app.schedule.is_some() {
            return BTreeMap::new();
        }
        let current = entry.app.version;
        let has_failed = |version: &Timestamp| {
            *version == current || entry.failures.iter().any(|failure| failure.version == *version)
        };
        let bad = entry.bad_versions(now).into_iter().filter(has_failed);
        let failed = bad.chain(self.failed_releases(entry));
        let mut verdicts: BTreeMap<_, _> = failed.map(|version| (version, VersionVerdict::Failed)).collect();
        let is_good = entry.failure_interval(now).is_none() || self.has_recovered(entry, now);
        let current_works = is_good && (entry.was_stable(current) || self.is_fully_deployed(entry, now));
        let earlier = self.working_definitions(entry, now).map(|app| app.version);
        let working = earlier.filter(|version| *version != current).chain(current_works.then_some(current));
        // A bad version works while a task serves by it.
        verdicts.extend(working.map(|version| (version, VersionVerdict::Working)));
        // Earlier definitions take time to read.
        if !entry.rejected.is_empty() {
            for app in entry.versions.iter() {
                match entry.rejection_of(app.config_version()).map(|rejected| &rejected.failure) {
                    Some(Some(_)) => drop(verdicts.insert(app.version, VersionVerdict::Failed)),
                    Some(None) => drop(verdicts.entry(app.version).or_insert(VersionVerdict::RolledBack)),
                    None => {}
                }
            }
        }
        verdicts
    }

    /// Returns the versions that were never stable and of which a task has failed, unless their deployment still goes on. Mostly
    /// one failure ends a release.
    fn failed_releases(&self, entry: &AppEntry) -> impl Iterator<Item = Timestamp> {
        let is_stopped = self.deployment_of(&entry.app.id).is_some_and(|deployment| deployment.is_stopped());
        let failures = entry.failures.iter().filter(|failure| failure.is_own_fault());
        failures.map(|failure| failure.version).filter(move |version| {
            !entry.was_stable(*version) && (is_stopped || *version != entry.app.version)
        })
    }

    /// Returns the definition with which a rollback restores an earlier one; `None` if its tasks would be the same as those of the
    /// current definition.
    ///
    /// Each capacity in its `upgradeStrategy` is the smaller one of both definitions. So old tasks end first if the current
    /// definition asks for that: the next ones may need their ports. Tasks that still run the earlier definition would be replaced
    /// if the strategy was another one, so that it stays as it was then.
    pub fn definition_to_restore(&self, entry: &AppEntry, earlier: &Arc<App>) -> Option<Arc<App>> {
        let strategy = earlier.upgrade_strategy.with_smaller_capacities(entry.app.upgrade_strategy);
        let mut restored = earlier.clone();
        if strategy != earlier.upgrade_strategy && running_config_version(self, entry, earlier).is_none() {
            Arc::make_mut(&mut restored).upgrade_strategy = strategy;
        }
        (!entry.have_same_tasks(&restored, &entry.app)).then_some(restored)
    }

    /// Returns the definition that each app of a deployment gets back when it is reverted; `None` for apps that did not exist.
    pub fn definitions_before<'s>(
        &'s self,
        reverted: &'s Deployment,
    ) -> impl Iterator<Item = (&'s AppId, Option<&'s Arc<App>>)> {
        reverted
            .originals
            .iter()
            .map(move |(app, original)| (app, self.definition_before(reverted, app, original.as_ref())))
    }

    /// Returns the definition of an app that was the stable one before this deployment, or else the original one; `None` if the
    /// app did not exist. The original definition may be that of another release that was not complete.
    fn stable_before<'s>(
        &'s self,
        reverted: &Deployment,
        app: &AppId,
        original: Option<&'s KeptVersion>,
    ) -> Option<&'s Arc<App>> {
        let stable = self.app(app).and_then(|entry| {
            // If the step of the app was complete, its new definition is the stable one now.
            let earlier = entry.earlier_stable.iter();
            let before =
                earlier.chain(&entry.stable_version).rfind(|version| **version < reverted.version)?;
            entry.definition_at(*before)
        });
        stable.or_else(|| original.map(KeptVersion::app))
    }

    /// Returns the last failure of the stable definition from before a deployment that has failed, if its tasks fail as well:
    /// many have, from shortly before the deployment on, and none serves. What keeps the new tasks from working then may have
    /// nothing to do with their definition, so it does not matter for how long the one before had worked.
    pub(crate) fn failure_before<'s>(
        &'s self,
        stopped: &'s Deployment,
        now: Timestamp,
    ) -> Option<&'s Arc<TaskFailure>> {
        let app = stopped.failure.as_ref()?.task.app()?;
        let (_, original) = stopped.originals.iter().find(|(other, _)| other == app)?;
        let before = self.stable_before(stopped, app, original.as_ref())?;
        let last = self.app(app)?.recent_failures(before, stopped.version).last().copied();
        last.filter(|_| !self.has_served(before, now))
    }

    /// Returns the definition that an app gets back when this deployment is reverted; `None` if the app did not exist. That is
    /// the original definition. If the original has failed or was never fully deployed, it is the last definition before that
    /// has worked, if there is any.
    pub(crate) fn definition_before<'s>(
        &'s self,
        reverted: &Deployment,
        app: &AppId,
        original: Option<&'s KeptVersion>,
    ) -> Option<&'s Arc<App>> {
        let judges = !self.follows(OldRule::UnwatchedReleases);
        let unchanged = original.map(KeptVersion::app);
        let Some((entry, replaced)) = self.app(app).zip(unchanged).filter(|_| judges) else {
            return unchanged;
        };
        // No task is started for an app that wants none, and one that is only scaled keeps its tasks.
        let is_scaled = || reverted.release(app).is_none() && tasks_can_stay(replaced, &entry.app);
        if replaced.instances == 0 || is_scaled() {
            return unchanged;
        }
        let mut newest_first = self.working_definitions(entry, self.now).rev();
        let working = newest_first.find(|definition| definition.version < reverted.version);
        let before = working.or_else(|| self.stable_before(reverted, app, original));
        // If the original has only scaled the definition that has worked, the app gets the number of instances of the original.
        // Mostly both are the same definition.
        let is_other = |before: &&Arc<App>| {
            let keeps_image = entry.keeps_image(before.config_version(), replaced.config_version());
            before.version != replaced.version && !(keeps_image && tasks_can_stay(before, replaced))
        };
        before.filter(is_other).or(unchanged)
    }

    /// Returns the definitions of an app that work, the oldest first. The current one is judged as if another one had replaced
    /// it at once.
    pub(super) fn working_definitions<'s>(
        &'s self,
        entry: &'s AppEntry,
        now: Timestamp,
    ) -> impl DoubleEndedIterator<Item = &'s Arc<App>> {
        let bad = entry.bad_versions(entry.app.version);
        entry.versions.iter().filter(move |definition| {
            let version = definition.version;
            // The app was started again since it was suspended, if it ever was.
            definition.instances > 0
                && entry.was_stable(version)
                && entry.rejection_of(definition.config_version()).is_none()
                && (!bad.contains(&version) || self.has_served(definition, now))
        })
    }
}

/// The rules that say which version is stable.
impl State {
    /// Whether the current version is stable when its step of this deployment is complete. It is not if its tasks only fail:
    /// the tasks of a crash loop run for a moment each time, which completes the step. After a release it is stable in any
    /// case, since the tasks were watched, and a stable configuration stays stable with another number of instances.
    pub(crate) fn is_stable_after_step(&self, entry: &AppEntry, deployment: &Deployment) -> bool {
        deployment.release(&entry.app.id).is_some()
            || entry.has_stable_config()
            || entry.app.schedule.is_some()
            || entry.has_succeeded()
            || !entry.has_failed()
            || self.has_served(&entry.app, self.now)
    }

    /// Returns what the failure of a task says about the current version of its app, if anything, before the failure is recorded.
    ///
    /// Without serving tasks to replace, a deployment is complete as soon as the new ones run, and they may end at once. So it
    /// matters for how long tasks have served, compared with the time for which new tasks are watched. The version works if the
    /// task that fails has served for that long. It has failed if this is its first task that fails, and no task has served for
    /// that long.
    pub(crate) fn verdict_after_failure(&self, task: &Task, ended_at: Timestamp) -> Option<VersionVerdict> {
        let entry = self.app_of(&task.id).filter(|_| !self.follows(OldRule::UnwatchedReleases))?;
        if task.is_outdated(&entry.app)
            || task.app.schedule.is_some()
            || !matches!(self.phase(&entry.app.id), AppPhase::Maintained)
        {
            return None;
        }
        if task.has_served(ended_at) {
            return Some(VersionVerdict::Working);
        }
        // Instances of an earlier configuration are started again by this one, too. Those are not restarts of its own tasks if
        // none can have served for long enough since the change.
        let is_early = task.staged_at.millis_since(entry.app.config_version())
            < task.app.upgrade_strategy.release.min_healthy_millis();
        let is_first = !entry.has_failed() && (entry.restarts == 0 || is_early);
        (is_first && !self.has_served(&entry.app, self.now)).then_some(VersionVerdict::Failed)
    }

    /// Returns the stable version of an app that is about to change. If all wanted tasks serve by the current version, it is
    /// that one, also after its deployment was cancelled or replaced.
    ///
    /// An app may have no stable version yet, because its first deployment was not complete, because its tasks have failed
    /// since, or from masters of 0.2. Then it is the latest version of which a task has served for as long as new
    /// tasks are watched: others may never have worked. An app that wants no tasks keeps its current definition, unless it has
    /// failed or is still deployed for the first time.
    pub(crate) fn stable_when_replaced(&self, entry: &AppEntry) -> Option<Timestamp> {
        let app = &entry.app;
        let is_other = entry.stable_version != Some(app.version);
        if is_other && self.is_fully_deployed(entry, self.now) {
            return Some(app.version);
        }
        if entry.stable_version.is_some() {
            return entry.stable_version;
        }
        let is_judged = app.instances > 0 || self.deployment_of(&app.id).is_some() || entry.has_failed();
        if !is_judged {
            return Some(app.version);
        }
        self.tasks_of(&app.id).filter(|task| task.has_served(self.now)).map(|task| task.app.version).max()
    }

    /// Whether a change replaces the first deployment of an app before all its tasks have served. The version that
    /// [`Self::stable_when_replaced`] returns then is a partial one.
    pub(crate) fn is_partial_when_replaced(&self, entry: &AppEntry) -> bool {
        entry.stable_version.is_none()
            && self.deployment_of(&entry.app.id).is_some()
            && !self.is_fully_deployed(entry, self.now)
    }
}

/// How the current version does.
impl State {
    /// Whether the current definition has replaced all others at `now`: as many tasks as wanted have served by it for as long as
    /// new ones are watched, and no other task is wanted.
    pub(crate) fn is_fully_deployed(&self, entry: &AppEntry, now: Timestamp) -> bool {
        let is_wanted = |task: &&Arc<Task>| matches!(task.goal, Goal::Running | Goal::Restarting);
        let is_served = |task: &Arc<Task>| !task.is_outdated(&entry.app) && task.has_served(now);
        entry.app.instances > 0
            && !entry.awaits_completion()
            && entry.task_summary.current.saturating_add(entry.finished().succeeded) >= entry.app.instances
            && self.tasks_of(&entry.app.id).filter(is_wanted).all(is_served)
    }

    /// Whether an app is proven at `now`: as many tasks as it wants have served by its current configuration, each for as long
    /// as new ones are watched. Clients wait for that after a deployment. Unlike in `Self::is_fully_deployed`, lost tasks do
    /// not count once others have taken their places, and an app that wants no tasks is proven. Tasks of a crash loop may each
    /// serve for that long, so after failures it takes longer (`AppEntry::may_fail_again`). An app on every agent needs no task
    /// where none fits, but at least one.
    ///
    /// `now` is the time of the clock. That of the state stands still while nothing is written to the log.
    pub fn is_proven(&self, entry: &AppEntry, now: Timestamp) -> bool {
        let wanted =
            || entry.app.instances.saturating_sub(self.agents_without_room(entry).unwrap_or(0)).max(1);
        let running = || wanted().saturating_sub(self.finished_or_kept(entry).succeeded);
        entry.app.instances == 0
            || entry.app.schedule.is_some()
            || entry.has_succeeded()
            || !entry.awaits_completion()
                && self.have_served(entry, running(), 0, now)
                && !entry.may_fail_again(now)
    }

    /// Returns the finished instances of an app, with those that have completed and kept their containers.
    pub fn finished_or_kept(&self, entry: &AppEntry) -> crate::model::tasks::task_inputs::FinishedCounts {
        let mut counts = entry.finished();
        if entry.app.keep_exited {
            let current = self.tasks_of(&entry.app.id).filter(|task| !task.is_outdated(&entry.app));
            let kept = current.filter(|task| task.restarts().is_some_and(|it| it.has_completed()));
            counts.succeeded += kept.count() as u32;
        }
        counts
    }

    /// Whether the current version of an app works again at `now`, although its tasks have failed again and again: as many as wanted
    /// have served for longer than those that failed.
    pub(crate) fn has_recovered(&self, entry: &AppEntry, now: Timestamp) -> bool {
        let interval = entry.failure_interval(now).filter(|_| entry.app.instances > 0);
        interval.is_some_and(|millis| self.have_served(entry, entry.app.instances, millis, now))
    }

    /// Whether `count` tasks of an app have served by its current configuration, each for at least `millis` and for as long as new
    /// ones are watched.
    fn have_served(&self, entry: &AppEntry, count: u32, millis: u64, now: Timestamp) -> bool {
        let has_served = |task: &&Arc<Task>| {
            !task.is_outdated(&entry.app) && task.has_served(now) && task.served_millis(now) >= Some(millis)
        };
        self.tasks_of(&entry.app.id).filter(has_served).count() >= count as usize
    }

    /// Whether a task has served by the configuration of this definition.
    fn has_served(&self, definition: &App, now: Timestamp) -> bool {
        self.tasks_of(&definition.id).any(|task| !task.is_outdated(definition) && task.has_served(now))
    }
}

/// What is recorded about the versions.
impl AppEntry {
    /// Returns the stable definition, if there is one.
    pub fn stable_definition(&self) -> Option<&Arc<App>> {
        self.definition_at(self.stable_version?)
    }

    /// Makes this version the stable one.
    pub(crate) fn set_stable(&mut self, version: Timestamp) {
        let before = self.stable_version.replace(version);
        if let Some(before) = before.filter(|before| *before != version) {
            self.earlier_stable.push(before);
        }
    }

    /// Takes back that the current configuration is stable. The one that was stable before is the stable one again.
    pub(crate) fn withdraw_stable(&mut self) {
        let current = self.app.config_version();
        if self.has_stable_config() {
            self.earlier_stable.retain(|version| *version < current);
            self.stable_version = self.earlier_stable.pop();
        }
    }

    /// Whether this version is the stable one, or was it and is not a partial one.
    pub fn was_stable(&self, version: Timestamp) -> bool {
        let is_partial = self.partial == Some(version);
        self.stable_version == Some(version) || !is_partial && self.earlier_stable.contains(&version)
    }

    /// Whether the stable version has the current configuration, also with another number of instances. One with a later
    /// configuration counts, too.
    pub fn has_stable_config(&self) -> bool {
        self.stable_version >= Some(self.app.config_version())
    }

    /// Whether there is something to try out: the app does not return to its stable configuration.
    pub(crate) fn differs_from_stable(&self) -> bool {
        self.stable_definition().is_some_and(|stable| stable.config_version() != self.app.config_version())
    }
}

/// What failures say about the versions.
impl AppEntry {
    /// Returns the bad versions. The current one is judged as if it was replaced at `now`.
    pub(crate) fn bad_versions(&self, now: Timestamp) -> BTreeSet<Timestamp> {
        // Earlier definitions take time to read.
        if self.failures.is_empty() || self.app.schedule.is_some() {
            return BTreeSet::new();
        }
        let (mut bad, mut next) = (BTreeSet::new(), None::<&Arc<App>>);
        for app in self.versions.iter().rev() {
            let replaced_at = next.map_or(now, |next| next.version);
            let has_failed =
                !self.recovered.contains(&app.version) && !self.failures_against(app, replaced_at).is_empty();
            // If the next version has the same tasks, this one is as good as that. The two are compared only if it matters.
            let is_bad = match next {
                Some(next)
                    if bad.contains(&next.version) != has_failed && self.have_same_tasks(app, next) =>
                {
                    !has_failed
                }
                _ => has_failed,
            };
            if is_bad {
                bad.insert(app.version);
            }
            next = Some(app);
        }
        bad
    }

    /// Returns the failures that make a configuration a bad one if it is replaced at this time, the oldest first; an empty list if
    /// it is none. Only recent failures of its own tasks count.
    fn failures_against(&self, app: &App, replaced_at: Timestamp) -> Vec<&Arc<TaskFailure>> {
        if replaced_at.millis_since(app.config_version()) >= WORKED_AFTER_MILLIS {
            return Vec::new();
        }
        self.recent_failures(app, replaced_at)
    }

    /// Returns the failures of the tasks of a configuration from shortly before this time on, the oldest first, if they have
    /// failed again and again, or each of several instances once; else an empty list.
    fn recent_failures(&self, app: &App, at: Timestamp) -> Vec<&Arc<TaskFailure>> {
        let is_counted = |failure: &&Arc<TaskFailure>| {
            self.is_fault_of(failure, app) && at.millis_since(failure.at) < RECENT_FAILURES_MILLIS
        };
        let failures: Vec<_> = self.failures.iter().filter(is_counted).collect();
        let instances = failures.iter().map(|failure| &failure.task.instance).collect::<BTreeSet<_>>().len();
        // A single instance may fail once for any reason.
        let are_many = failures.len() >= REPEATED_FAILURES_MIN
            || app.instances > 1 && instances >= app.instances as usize;
        if are_many { failures } else { Vec::new() }
    }

    /// Returns the time between the last two failures of one instance, in milliseconds, or 0 if none has failed twice. `None` if the
    /// current version would not be a bad one if it was replaced at `now`. The next task of a crash loop ends after about this time.
    fn failure_interval(&self, now: Timestamp) -> Option<u64> {
        let failures = self.failures_against(&self.app, now);
        let interval = failures.iter().enumerate().rev().find_map(|(at, last)| {
            let before =
                failures[..at].iter().rfind(|failure| failure.task.instance == last.task.instance)?;
            Some(last.at.millis_since(before.at))
        });
        (!failures.is_empty()).then_some(interval.unwrap_or(0))
    }

    /// Whether the tasks may be those of a crash loop: the current configuration has failed before it had worked for a minute,
    /// and not run since for twice as long as from its change to the last failure, or for a minute. Without a watch
    /// (`minHealthySeconds` of 0) tasks may end at any time.
    fn may_fail_again(&self, now: Timestamp) -> bool {
        let is_watched = self.app.upgrade_strategy.release.watches_tasks();
        let Some(delay) = self.delay.filter(|_| is_watched) else { return false };
        let config_version = self.app.config_version();
        let quiet_millis = (2 * delay.grown_at.millis_since(config_version)).min(FAILURE_FREE_MILLIS);
        delay.begun_at.millis_since(config_version) < FAILURE_FREE_MILLIS
            && now.millis_since(delay.grown_at) < quiet_millis
    }

    /// Whether a task of the current configuration has failed. `failure_counts` has also tasks of earlier ones that have failed
    /// since.
    pub fn has_failed(&self) -> bool {
        self.failures.iter().any(|failure| self.is_of_current_config(failure))
    }

    /// Whether the task that failed was of the current configuration. An app that goes back from a release returns to an earlier
    /// one, so a later version may be of another. A version that is not kept counts by its time.
    pub fn is_of_current_config(&self, failure: &TaskFailure) -> bool {
        let (version, current) = (failure.version, self.app.config_version());
        self.definition_at(version).map_or(version >= current, |app| app.config_version() == current)
    }

    /// Whether a task was started again because one with its configuration had failed.
    pub(crate) fn follows_failure(&self, task: &Task) -> bool {
        self.failures.iter().any(|failure| {
            failure.task.instance == task.id.instance
                && failure.task.incarnation.saturating_add(1) == task.id.incarnation
                && self.is_fault_of(failure, &task.app)
        })
    }

    /// Whether the task that failed was of this configuration, and was neither lost with its machine nor never started.
    fn is_fault_of(&self, failure: &TaskFailure, app: &App) -> bool {
        let config = self.definition_at(failure.version).map(|run| run.config_version());
        config == Some(app.config_version()) && failure.is_own_fault()
    }

    /// Whether a later definition has the same tasks as an earlier one. To compare large ones takes long, and those that only
    /// scale an app have the same configuration.
    fn have_same_tasks(&self, earlier: &App, later: &App) -> bool {
        let (config, later_config) = (earlier.config_version(), later.config_version());
        config == later_config || self.keeps_image(config, later_config) && tasks_can_stay(earlier, later)
    }
}
