//! Follows the restarts that an agent carries out by itself (`restartInPlace`).

use base::ids::AppId;
use base::time::Timestamp;
use spec::wire::{TaskReport, TaskRestarts, TaskState};

use super::Ending;
use crate::apply::ApplyContext;
use crate::apply::tasks::reports::truncated;
use crate::model::{Condition, Goal, KillReason, MostlyEmpty, State, Task};
use crate::past::OldRule;

/// Time from its placement in which a task may crash because another app of its deployment is still starting.
const PEERS_START_MILLIS: u64 = 60_000;
/// The same if old tasks of those apps serve meanwhile.
const PEERS_UPDATE_MILLIS: u64 = 8_000;

impl Task {
    /// Takes the restarts of a report. What the task has shown before its container exited counts no longer.
    pub(in crate::apply) fn follow_restarts(&mut self, report: &TaskReport, now: Timestamp) {
        let Some(restarts) = report.restarts.as_deref().filter(|_| self.app.restart_in_place) else { return };
        let has_started = restarts.starts != self.restarts().map_or(0, |known| known.starts);
        if has_started || self.started_at.is_none() {
            self.started_at = Some(now);
            self.checks_passed_at = None;
        }
        if has_started || report.state == TaskState::Starting {
            self.health = MostlyEmpty::default();
            self.readiness = MostlyEmpty::default();
            if self.condition == Condition::Running {
                self.condition = Condition::Starting;
                self.condition_since = now;
            }
        }
        let restarts = TaskRestarts { message: truncated(&restarts.message), ..restarts.clone() };
        self.rare = self.rare.clone().with_restarts(Some(restarts));
    }

    pub(super) fn crashes(&self) -> u32 {
        self.restarts().map_or(0, |restarts| restarts.crashes)
    }
}

impl State {
    /// Whether a task of the current definition has exited with 0 by itself, and kept its container.
    pub(super) fn has_completed_in_place(&self, task: &Task) -> bool {
        task.restarts().is_some_and(TaskRestarts::has_completed)
            && self.app(&task.app.id).is_some_and(|entry| !task.is_outdated(&entry.app))
    }

    /// Whether a crash says nothing against the release of a task yet.
    fn excuses_crash(&self, task: &Task) -> bool {
        let change = self.deployment_of(&task.app.id);
        let actions = change.into_iter().flat_map(|change| change.actions());
        let patience =
            |peer: &AppId| match self.app(peer).filter(|_| !self.follows(OldRule::CrashesWaitForEveryPeer)) {
                Some(entry)
                    if entry.app.run_to_completion
                        && task.app.dependencies.iter().any(|id| id == peer.as_str()) =>
                {
                    0
                }
                Some(entry) if entry.app.schedule.is_some() => 0,
                Some(entry)
                    if entry.app.upgrade_strategy.minimum_health_capacity >= 1.0
                        && change
                            .is_some_and(|change| change.created_apps().all(|created| created != peer)) =>
                {
                    PEERS_UPDATE_MILLIS
                }
                _ => PEERS_START_MILLIS,
            };
        let patience =
            actions.filter(|action| action.app != task.app.id).map(|action| patience(&action.app)).max();
        task.app.run_to_completion || self.now.millis_since(task.staged_at) < patience.unwrap_or(0)
    }
}

impl ApplyContext<'_> {
    /// Ends a task that has completed and kept its container, so that its deployment can count it.
    pub(in crate::apply) fn end_completed(&mut self, task: &Task) {
        let is_awaited = || self.state.deployment_of(&task.app.id).is_some();
        if task.goal == Goal::Running && self.state.has_completed_in_place(task) && is_awaited() {
            self.set_goal(&task.id, Goal::Restarting, KillReason::Surplus);
        }
    }

    /// Records the crashes that a report has added as a failure. A task that fails its release ends, so that the stable
    /// definition can take its place.
    pub(in crate::apply) fn record_crashes(&mut self, before: &Task, after: &Task) {
        let count = after.crashes().saturating_sub(before.crashes());
        let Some(restarts) = after.restarts().filter(|_| count > 0 && after.goal == Goal::Running) else {
            return;
        };
        let now = self.state.now;
        let Some(entry) = self.entry_of(&after.id) else { return };
        entry.restarts = entry.restarts.saturating_add(count);
        let is_current = !after.is_outdated(&entry.app);
        let is_watched =
            is_current && (after.watched_since.is_some() || self.state.watches_new_tasks(&after.app.id));
        let fails_release = is_watched && !self.state.excuses_crash(after);
        let is_clean = restarts.exit.is_some_and(|exit| exit.code == Some(0));
        let state = if is_clean { TaskState::Finished } else { TaskState::Failed };
        let ending = Ending {
            exit: restarts.exit,
            fault: restarts.fault,
            ..Ending::new(state, &restarts.message, now)
        };
        let started_at = before.started_at.or(Some(now));
        let crashed = Task { watched_since: fails_release.then_some(now), started_at, ..before.clone() };
        self.record_service(&crashed, now);
        self.record_ending(&crashed, &ending);
        if fails_release {
            self.set_goal(&after.id, Goal::Restarting, KillReason::Crashed);
        } else if is_watched {
            self.state.update_task(&after.id, |task| task.watched_since = Some(now));
        }
    }
}
