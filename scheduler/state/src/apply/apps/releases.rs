//! Applies what happens to releases ([`crate::model::Release`]): they begin with a deployment, are stopped by
//! the failure of a watched task, and go on when a person or the control loop decides.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, AppId, DeploymentId, InstanceId, TaskId};
use base::time::Timestamp;
use spec::limits::FAILURES_MAX;
use spec::wire::TaskState;

use crate::apply::tasks::reports::truncated;
use crate::apply::{ApplyContext, shared};
use crate::model::{
    ActionKind, AppEntry, AppPhase, Deployment, Event, FailureCause, FailureKind, Outcome, RefusalReason,
    Release, State, Task, TaskFailure, VersionVerdict, canary_count,
};
use crate::past::OldRule;

impl State {
    /// Returns the releases of a deployment whose definitions were just stored: one for each app whose serving or starting tasks are
    /// replaced, if its new tasks are watched or it has canaries. An app without a stable definition has nothing to go back to, so
    /// its change is a first start.
    pub(in crate::apply) fn releases_of(&self, deployment: &Deployment) -> Arc<[Release]> {
        if self.follows(OldRule::UnwatchedReleases) {
            return Arc::default();
        }
        let counts_starting = deployment.reverts.is_none();
        let is_replaced = |entry: &AppEntry| {
            self.has_serving_outdated(entry) || counts_starting && self.has_starting_outdated(entry)
        };
        let restarts = deployment.actions().filter(|action| action.kind == ActionKind::RestartApplication);
        let entries = restarts.filter_map(|action| self.app(&action.app));
        let mut releases: Vec<Release> = entries
            .filter(|entry| {
                entry.stable_version.is_some() && entry.app.schedule.is_none() && is_replaced(entry)
            })
            .map(|entry| Release {
                app: entry.app.id.clone(),
                has_canaries: deployment.reverts.is_none()
                    && canary_count(&entry.app) > 0
                    && entry.differs_from_stable(),
            })
            .filter(|release| self.watches_tasks_of(release))
            .collect();
        releases.sort_unstable_by(|one, other| one.app.cmp(&other.app));
        shared(releases)
    }

    fn has_serving_outdated(&self, entry: &AppEntry) -> bool {
        let is_replaced = |task: &&Arc<Task>| task.is_serving() && task.is_outdated(&entry.app);
        entry.task_summary.settled_outdated > 0 || self.unsettled_tasks(&entry.app.id).iter().any(is_replaced)
    }

    /// Whether an app has outdated tasks that do not serve yet, and either have the stable configuration or were to replace tasks
    /// that have it. Those of a crash loop do not count: the new definition may mend that.
    fn has_starting_outdated(&self, entry: &AppEntry) -> bool {
        let Some(stable) = entry.stable_definition() else { return false };
        let is_stable = |task: &Task| {
            !task.is_outdated(stable)
                && !task.is_unreachable()
                && !task.is_unhealthy()
                && !entry.follows_failure(task)
        };
        self.unsettled_tasks(&entry.app.id).into_iter().any(|task| {
            task.is_wanted_but_outdated(&entry.app) && (task.watched_since.is_some() || is_stable(task))
        })
    }

    /// Whether the new tasks of a release are watched. Canaries are in any case.
    fn watches_tasks_of(&self, release: &Release) -> bool {
        let is_watched = |entry: &Arc<AppEntry>| entry.app.upgrade_strategy.release.watches_tasks();
        release.has_canaries || self.app(&release.app).is_some_and(is_watched)
    }

    /// Whether a new task of the app's current definition is watched.
    pub(in crate::apply) fn watches_new_tasks(&self, app: &AppId) -> bool {
        match self.phase(app) {
            AppPhase::Changing(_, deployment) => {
                deployment.release(app).is_some_and(|release| self.watches_tasks_of(release))
            }
            _ => false,
        }
    }

    /// Whether only the end of old tasks is outstanding in the release of an app: agents were told to end all of them, and as many
    /// new ones as wanted are available. During the kill delay old tasks still run, and a failure of new ones stops the release.
    fn has_only_ending_tasks_left(&self, app: &AppId) -> bool {
        let AppPhase::Changing(_, deployment) = self.phase(app) else { return false };
        let is_promoted = deployment.release(app).is_some_and(|release| !release.has_canaries);
        let Some(entry) = self.app(app).filter(|_| is_promoted) else { return false };
        let is_awaited = |task: &&Arc<Task>| match task.is_outdated(&entry.app) {
            true => task.keeps_running(),
            false => task.is_current(&entry.app) && !task.is_available(),
        };
        entry.task_summary.settled_outdated == 0
            && entry.task_summary.current >= entry.app.instances
            && !self.unsettled_tasks(app).iter().any(is_awaited)
    }
}

impl ApplyContext<'_> {
    /// Corrects whether the current version of an app is stable, before the end of this task is recorded as a failure.
    pub(in crate::apply) fn review_stable(&mut self, task: &Task, ended_at: Timestamp) {
        let verdict = self.state.verdict_after_failure(task, ended_at);
        match (verdict, self.entry_of(&task.id)) {
            (Some(VersionVerdict::Failed), Some(entry)) => entry.withdraw_stable(),
            (Some(VersionVerdict::Working), Some(entry)) if !entry.has_stable_config() => {
                entry.set_stable(entry.app.version);
            }
            _ => {}
        }
    }

    /// Stops the deployment that has started this task, if the task is still watched. The failure was recorded before.
    pub(in crate::apply) fn fail_release(&mut self, task: &Task, failure: &Arc<TaskFailure>) {
        let Some(app) = task.id.app() else { return };
        let AppPhase::Changing(_, deployment) = self.state.phase(app) else { return };
        let is_watched = task.watched_since.is_some() && deployment.release(app).is_some();
        let entry = self.state.app(app).filter(|entry| is_watched && !task.is_outdated(&entry.app));
        // The attempts of a task that runs to completion are not over yet, or its last one stops the deployment in any case.
        if task.app.run_to_completion && failure.exit_code.is_some()
            || entry.is_none_or(|entry| self.state.tolerates_failures(entry))
        {
            return;
        }
        let stopped = Deployment { failure: Some(failure.clone()), ..Deployment::clone(deployment) };
        self.stop_deployment(app, stopped);
    }

    pub(in crate::apply) fn stop_deployment(&mut self, app: &AppId, stopped: Deployment) {
        let deployment = Arc::new(stopped);
        self.state.put_deployment(deployment.clone());
        // The delay was caused by the definition that is not started any more.
        self.clear_delay(app);
        self.emit(Event::DeploymentStopped { deployment });
    }

    /// Stops the deployment that replaces the tasks of an app, if this version is still the current one. The failure is that
    /// of a task which was never placed.
    pub(in crate::apply) fn fail_unstarted_release(
        &mut self,
        app: &AppId,
        version: Timestamp,
        agent: &AgentId,
        message: &str,
    ) -> Outcome {
        let is_current = self.state.app(app).is_some_and(|entry| entry.app.version == version);
        let AppPhase::Changing(ActionKind::RestartApplication, deployment) = self.state.phase(app) else {
            return Outcome::Done;
        };
        if !is_current || deployment.release(app).is_none() {
            return Outcome::Done;
        }
        let deployment = deployment.clone();
        let instance = InstanceId { owner: app.clone().into(), uuid: self.ids.generate() };
        let host = self.state.agents.get(agent).map(|agent| agent.info.hostname.clone());
        let failure = Arc::new(TaskFailure {
            task: TaskId { instance, incarnation: 1 },
            host: host.unwrap_or_default(),
            agent: agent.clone(),
            message: truncated(message),
            state: TaskState::Failed,
            at: self.state.now,
            version,
            cause: FailureCause::Ended,
            exit_code: None,
            reported_fault: None,
            container: None,
        });
        if let Some(entry) = self.entry_mut(app) {
            entry.add_failure(failure.clone(), FAILURES_MAX);
            entry.failure_counts.add(FailureKind::of(&failure, false));
        }
        self.stop_deployment(app, Deployment { failure: Some(failure), ..Deployment::clone(&deployment) });
        Outcome::Done
    }

    pub(in crate::apply) fn end_watch(&mut self, tasks: &[TaskId]) -> Outcome {
        let now = self.state.now;
        for id in tasks {
            let until = self.state.tasks.get(id).and_then(|task| task.watched_until());
            if until.is_none_or(|until| until > now) {
                continue;
            }
            if let Some((before, task)) = self.state.update_task(id, |task| task.watched_since = None) {
                self.emit(Event::TaskHealth { task, before });
            }
        }
        self.end_releases(tasks);
        Outcome::Done
    }

    /// Ends the releases of the apps of these tasks for which only the end of old tasks is outstanding. That may take long, for
    /// example while Docker hangs, and new tasks that fail meanwhile say nothing against the release.
    pub(in crate::apply) fn end_releases(&mut self, tasks: &[TaskId]) {
        let apps: BTreeSet<&AppId> = tasks.iter().filter_map(TaskId::app).collect();
        for app in apps {
            let is_over = self.state.has_only_ending_tasks_left(app);
            let Some(deployment) = self.state.deployment_of(app).filter(|_| is_over) else { continue };
            let releases = deployment.releases.iter().filter(|release| release.app != *app).cloned();
            let deployment = Deployment { releases: shared(releases), ..Deployment::clone(deployment) };
            self.state.put_deployment(Arc::new(deployment));
            if let Some(entry) = self.entry_mut(app) {
                entry.set_stable(entry.app.version);
            }
        }
    }

    pub(in crate::apply) fn retry_deployment(&mut self, id: &DeploymentId) -> Result<Outcome, RefusalReason> {
        let found = self.state.deployments.get(id).ok_or(RefusalReason::NoDeployment(*id))?;
        if !found.is_stopped() {
            return Err(RefusalReason::NotStopped(*id));
        }
        let deployment = Deployment { failure: None, ..Deployment::clone(found) };
        let has_failed = |app: &&AppId| self.state.app(app).is_some_and(|entry| entry.finished().failed > 0);
        let failed: Vec<AppId> =
            deployment.current_actions().iter().map(|it| &it.app).filter(has_failed).cloned().collect();
        for app in &failed {
            self.entry_mut(app).into_iter().for_each(AppEntry::forget_failed_instances);
        }
        self.continue_deployment(deployment);
        Ok(Outcome::Done)
    }

    pub(in crate::apply) fn promote_canaries(&mut self, app: &AppId) -> Result<Outcome, RefusalReason> {
        let entry = self.state.app(app).ok_or_else(|| RefusalReason::NoApp(app.clone()))?;
        let waiting = self.state.deployment_of(app).filter(|deployment| deployment.has_canaries(app));
        let waiting = waiting.ok_or_else(|| RefusalReason::NoCanaries(app.clone()))?;
        if waiting.is_stopped() {
            return Err(RefusalReason::Stopped(waiting.id));
        }
        let (proven, wanted) = (self.state.proven_canaries(entry, self.state.now), canary_count(&entry.app));
        if proven < wanted {
            return Err(RefusalReason::UnprovenCanaries { app: app.clone(), proven, wanted });
        }
        let promoted = waiting.releases.iter().map(|release| Release {
            has_canaries: release.has_canaries && release.app != *app,
            ..release.clone()
        });
        let deployment = Deployment { releases: promoted.collect(), ..Deployment::clone(waiting) };
        self.continue_deployment(deployment);
        Ok(Outcome::Done)
    }

    pub(in crate::apply) fn continue_deployment(&mut self, deployment: Deployment) {
        let deployment = Arc::new(deployment);
        self.state.put_deployment(deployment.clone());
        self.emit(Event::StepStarted { deployment });
    }
}
