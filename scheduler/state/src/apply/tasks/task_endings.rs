//! Ends tasks. A task that is to end gets a goal and the condition `Killing`, and its agent is told at once or
//! after the kill delay. It stays in the state until its agent reports its end, or until it has been
//! unreachable for too long. Then its resources are released, its instance waits for its next task if it is
//! still wanted, and a failure is recorded in the app. What follows for the task of a run is decided in `runs`.

mod in_place;
mod restart_policy;

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AppId, JobId, TaskId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::limits::FAILURES_MAX;
use spec::task::fault::TaskFault;
use spec::task::volumes::VolumeKey;
use spec::wire::{TaskExit, TaskState};

use self::restart_policy::InstanceFate;
use crate::apply::ApplyContext;
use crate::apply::volumes::Disposal;
use crate::model::{
    Condition, Event, FailureCause, FailureKind, Goal, ImageCheck, KillReason, Outcome, PendingRestart,
    RefusalReason, Run, Task, TaskFailure,
};
use crate::past::OldRule;

/// Message of a task whose lease is over.
const LEASE_OVER: &str = "Its agent did not respond for longer than its `stopAfterSeconds`";

impl ApplyContext<'_> {
    /// Kills tasks on request (marathon.md section 5.3). Tasks that have ended meanwhile are ignored; only if all
    /// have ended is the command refused. With `wipe` their volumes are released, also those of tasks that have
    /// ended.
    pub(in crate::apply) fn kill_tasks(
        &mut self,
        tasks: &[TaskId],
        wipe: bool,
        reason: KillReason,
    ) -> Result<Outcome, RefusalReason> {
        let claims = if wipe { self.state.claimed_by(tasks) } else { Vec::new() };
        let claimed: Vec<VolumeKey> = claims.into_iter().map(|claim| claim.key()).collect();
        let is_known = !claimed.is_empty() || tasks.iter().any(|id| self.state.tasks.contains_key(id));
        if let Some(first) = tasks.first().filter(|_| !is_known) {
            return Err(RefusalReason::NoTask(first.clone()));
        }
        let goal = if wipe { Goal::Decommissioned } else { Goal::Restarting };
        for id in tasks {
            match reason {
                KillReason::Unconfirmed => self.end_unconfirmed(id),
                KillReason::Drained if !wipe && self.move_instance(id) => {}
                _ => self.set_goal(id, goal, reason),
            }
        }
        if wipe {
            claimed.iter().for_each(|key| self.release_volumes(key, Disposal::Wipe));
            // Runs may have waited for the agents that had them.
            let jobs: BTreeSet<&JobId> = tasks.iter().filter_map(|task| Some(&task.run()?.job)).collect();
            for job in jobs {
                let runs: Vec<Arc<Run>> = self.state.runs_of(job).cloned().collect();
                runs.into_iter().for_each(|run| self.emit(Event::RunChanged { run }));
            }
        }
        Ok(Outcome::Done)
    }

    /// Ends a task that its agent has not confirmed, without a report of the agent. One that was confirmed meanwhile stays.
    /// The agent may have received the task, so it is told to kill it.
    fn end_unconfirmed(&mut self, id: &TaskId) {
        let Some(task) = self.state.tasks.get(id).filter(|task| task.is_unconfirmed()).cloned() else {
            return;
        };
        self.emit(Event::TaskKill { task, reason: KillReason::Unconfirmed });
        let message = "The agent has not confirmed the task";
        self.end_task(id, Ending::new(TaskState::Killed, message, self.state.now));
    }

    pub(in crate::apply) fn decommission(&mut self, tasks: &[TaskId], reason: KillReason) -> Outcome {
        tasks.iter().for_each(|id| self.set_goal(id, Goal::Decommissioned, reason));
        self.end_releases(tasks);
        Outcome::Done
    }

    /// Begins to end running tasks without telling their agents yet.
    pub(in crate::apply) fn delay_kill(&mut self, tasks: &[TaskId]) -> Outcome {
        for id in tasks {
            let is_wanted =
                |task: &Arc<Task>| task.goal == Goal::Running && task.condition == Condition::Running;
            if self.state.tasks.get(id).is_some_and(is_wanted) {
                self.state
                    .update_task(id, |task| (task.goal, task.kill_delayed) = (Goal::Decommissioned, true));
                self.set_condition(id, Condition::Killing, "The task has left DNS and is ended soon");
            }
        }
        Outcome::Done
    }

    /// Sets the goal of a task and has its agent end it. A task never leaves `Decommissioned`; a task that is
    /// ending already causes another event only if its goal changes, or if its kill was delayed.
    pub(in crate::apply) fn set_goal(&mut self, id: &TaskId, goal: Goal, reason: KillReason) {
        let now = self.state.now;
        let Some(task) = self.state.tasks.get(id) else {
            return;
        };
        if task.waits_to_start {
            return self.end_task(id, Ending::unstarted(now));
        }
        if task.kill_delayed {
            if let Some((_, task)) = self.state.update_task(id, |task| task.kill_delayed = false) {
                self.restart_peers_of_killed(&task, reason);
                self.emit(Event::TaskKill { task, reason });
            }
            return;
        }
        let was = task.goal;
        // The end of an unreachable task is unknown, so its instance does not wait for it.
        let goal = if task.is_unreachable() { Goal::Decommissioned } else { goal };
        if was == goal || was == Goal::Decommissioned {
            return;
        }
        let notice = self.state.notice_of(task).filter(|_| reason.is_announced());
        let changed = self.state.update_task(id, |task| {
            if was == Goal::Running {
                task.notice = notice;
            }
            task.goal = goal;
            if !task.is_unreachable() && task.condition != Condition::Killing {
                (task.condition, task.condition_since) = (Condition::Killing, now);
            }
        });
        let Some((_, task)) = changed else {
            return;
        };
        if was == Goal::Running {
            self.record_kill(&task, reason);
            self.restart_peers_of_killed(&task, reason);
        }
        self.emit(Event::TaskKill { task, reason });
    }

    pub(in crate::apply) fn mark_inactive(&mut self, tasks: &[TaskId]) -> Outcome {
        for id in tasks {
            let unreachable = self.state.tasks.get(id).map(|task| task.condition);
            if unreachable == Some(Condition::Unreachable) {
                self.set_condition(
                    id,
                    Condition::UnreachableInactive,
                    "The task was unreachable for too long and is being replaced",
                );
                if let Some(task) =
                    self.state.tasks.get(id).filter(|task| task.goal == Goal::Running).cloned()
                {
                    self.restart_peers(&task);
                }
            }
        }
        Outcome::Done
    }

    /// Changes the condition of a task and emits an event.
    pub(in crate::apply) fn set_condition(&mut self, id: &TaskId, condition: Condition, message: &str) {
        let now = self.state.now;
        let changed =
            self.state.update_task(id, |task| (task.condition, task.condition_since) = (condition, now));
        if let Some((_, task)) = changed {
            self.emit(Event::TaskChanged { task, message: message.to_owned() });
        }
    }
}

/// How a task ended.
pub(in crate::apply) struct Ending {
    pub(in crate::apply) state: TaskState,
    pub(in crate::apply) message: String,
    pub(in crate::apply) at: Timestamp,
    /// Whether the agent killed the task because of a failed health check. Agents of this version never say
    /// so, because the leader decides on such kills.
    pub(in crate::apply) unhealthy: bool,
    /// See [`TaskReport::passed`](spec::wire::TaskReport::passed).
    pub(in crate::apply) passed: Option<u16>,
    /// How the task exited, if it was started and its agent knows.
    pub(in crate::apply) exit: Option<TaskExit>,
    /// Why it has failed, if its agent knows.
    pub(in crate::apply) fault: Option<TaskFault>,
    /// How often a process of the task was killed for its memory, from its start to its end.
    pub(in crate::apply) memory_kills: u32,
    /// What it has used, if it belongs to a run and was measured.
    pub(in crate::apply) used: Option<spec::wire::TotalUse>,
}

impl Ending {
    /// Returns an end that the masters have concluded, without a report of the agent.
    pub(in crate::apply) fn new(state: TaskState, message: &str, at: Timestamp) -> Self {
        Self {
            state,
            message: message.to_owned(),
            at,
            unhealthy: false,
            passed: None,
            exit: None,
            fault: None,
            memory_kills: 0,
            used: None,
        }
    }

    /// Returns the end of a task that has waited for its start. Its agent does not know it.
    pub(in crate::apply) fn unstarted(at: Timestamp) -> Self {
        Self::new(TaskState::Killed, "The task was not started", at)
    }
}

impl ApplyContext<'_> {
    /// Removes a task that has ended.
    pub(in crate::apply) fn end_task(&mut self, id: &TaskId, ending: Ending) {
        if mutants::is_enabled(Mutant::KeepEnded) {
            return;
        }
        let Some(task) = self.state.remove_task(id) else {
            return;
        };
        self.state.keep_addresses_of(&task);
        self.state.charge(&task);
        let fate = self.count_exit(&task, &ending);
        if fate == InstanceFate::GoesOn {
            self.queue_restart(&task);
        }
        self.record_service(&task, ending.at);
        self.count_memory_kills(&task, ending.memory_kills);
        self.leave_volumes(&task, &ending);
        if task.goal == Goal::Running && fate != InstanceFate::Succeeded {
            self.record_ending(&task, &ending);
        }
        if fate != InstanceFate::GoesOn {
            self.finish_instance(&task, fate);
        }
        let (state, message, at) = (ending.state, ending.message.clone(), ending.at);
        self.emit(Event::TaskEnded { task: task.clone(), state, message, at });
        if task.goal == Goal::Running && (task.started_at.is_some() || ending.exit.is_some()) {
            self.restart_peers(&task);
        }
        match task.id.app() {
            Some(app) => self.drop_removed_app(app),
            None => self.end_attempt(&task, &ending),
        }
    }

    /// Removes tasks whose leases are over, as if their agents were lost. All of them become unreachable first, so that the end
    /// of one keeps no place for the next task of another.
    pub(in crate::apply) fn expire_leases(&mut self, tasks: &[TaskId]) -> Outcome {
        for id in tasks {
            if self.state.tasks.get(id).is_some_and(|task| !task.is_unreachable()) {
                self.state.update_task(id, |task| {
                    if task.goal == Goal::Restarting {
                        task.goal = Goal::Decommissioned;
                    }
                });
                self.set_condition(id, Condition::Unreachable, LEASE_OVER);
            }
        }
        self.remove_unreachable(tasks, LEASE_OVER)
    }

    pub(in crate::apply) fn expunge(&mut self, tasks: &[TaskId]) -> Outcome {
        self.remove_unreachable(tasks, "The agent is lost")
    }

    fn remove_unreachable(&mut self, tasks: &[TaskId], message: &str) -> Outcome {
        for id in tasks {
            if self.state.tasks.get(id).is_none_or(|task| !task.is_unreachable()) {
                continue;
            }
            let Some(task) = self.state.remove_task(id) else {
                continue;
            };
            self.state.keep_addresses_of(&task);
            let gone = Ending::new(TaskState::Gone, message, self.state.now);
            if task.app.schedule.is_none() || self.end_scheduled(&task, &gone) == InstanceFate::GoesOn {
                self.queue_restart(&task);
            }
            self.record_service(&task, self.state.now);
            self.state.charge(&task);
            self.note_stray_writer(&task);
            self.leave_volumes(&task, &gone);
            self.emit(Event::TaskExpunged { task: task.clone() });
            if task.goal == Goal::Running && task.condition == Condition::Unreachable {
                self.restart_peers(&task);
            }
            match id.app() {
                Some(app) => self.drop_removed_app(app),
                None => self.end_attempt(&task, &gone),
            }
        }
        Outcome::Done
    }

    /// Keeps the instance of a task for its next one, if it filled one of the wanted instances. An instance with
    /// volumes is kept by its claim.
    fn queue_restart(&mut self, task: &Task) {
        if self.state.claim_of(task).is_some() {
            return;
        }
        let Some(incarnation) = task.id.incarnation.checked_add(1).filter(|_| task.fills_instance()) else {
            return;
        };
        let Some(entry) = self.entry_of(&task.id).filter(|entry| !entry.is_removed) else {
            return;
        };
        if entry.pending_restarts.len() < entry.app.instances as usize {
            entry.pending_restarts.push_back(PendingRestart { uuid: task.id.instance.uuid, incarnation });
        }
    }

    /// Records until when a task had served that is gone now, if that was after earlier failures of its app.
    fn record_service(&mut self, task: &Task, end: Timestamp) {
        if !self.state.follows(OldRule::UnwatchedReleases)
            && let Some(entry) = self.entry_of(&task.id)
            && let Some(delay) = entry.delay
            && let Some(served_until) = task.served_until(delay.begun_at.max(entry.served_until), end)
        {
            entry.served_until = served_until;
        }
    }

    /// Records an end that was not requested, and delays the next launch (marathon.md section 5.5).
    fn record_ending(&mut self, task: &Task, ending: &Ending) {
        if ending.unhealthy {
            let message = unhealthy_message(task, &ending.message);
            let failure = self.failure_of(task, FailureCause::Unhealthy, message);
            return self.record_unhealthy(task, TaskFailure { at: ending.at, ..failure });
        }
        if ending.state == TaskState::Killed {
            return;
        }
        let was_memory = ending.exit.is_some_and(|exit| exit.out_of_memory);
        let cause = if was_memory { FailureCause::Memory } else { FailureCause::Ended };
        let failure = Arc::new(TaskFailure {
            state: ending.state,
            at: ending.at,
            exit_code: ending.exit.and_then(|exit| exit.code),
            reported_fault: ending.fault,
            ..self.failure_of(task, cause, ending.message.clone())
        });
        // Other ends say nothing of the new definition.
        let is_own_fault = failure.is_own_fault();
        if is_own_fault {
            self.review_stable(task, ending.at);
        }
        self.record_failure(task, &failure);
        self.grow_delay(task);
        if is_own_fault {
            self.fail_release(task, &failure);
        }
    }

    fn record_unhealthy(&mut self, task: &Task, failure: TaskFailure) {
        let failure = Arc::new(failure);
        self.record_failure(task, &failure);
        self.grow_delay_of_unhealthy(task);
        self.fail_release(task, &failure);
    }

    /// Records a kill that the masters decided on because the task does not do well. It is shown as soon as
    /// the task is to end.
    fn record_kill(&mut self, task: &Task, reason: KillReason) {
        match reason {
            KillReason::Unhealthy => {
                let message = unhealthy_message(task, "");
                self.record_unhealthy(task, self.failure_of(task, FailureCause::Unhealthy, message));
            }
            KillReason::Overdue => {
                let progress = &*task.progress;
                let last = if progress.is_empty() { String::new() } else { format!(": {progress}") };
                let message = format!("Task was killed since it did not start in time{last}");
                let failure = Arc::new(self.failure_of(task, FailureCause::Overdue, message));
                self.record_failure(task, &failure);
                self.fail_release(task, &failure);
            }
            _ => {}
        }
    }

    /// Adds a failure to its app.
    fn record_failure(&mut self, task: &Task, failure: &Arc<TaskFailure>) {
        self.unpin_failed_image(task);
        let keeps_list = !self.state.follows(OldRule::OnlyLastFailure);
        if !keeps_list && !failure.is_shown_by_marathon() {
            return;
        }
        if let Some(entry) = self.entry_of(&failure.task) {
            entry.add_failure(failure.clone(), if keeps_list { FAILURES_MAX } else { 1 });
            if keeps_list {
                entry.failure_counts.add(FailureKind::of(failure, task.started_at.is_some()));
            } else {
                entry.memory_kills += u32::from(failure.cause == FailureCause::Memory);
            }
        }
    }

    /// Counts the processes of a task that were killed for its memory since its last report.
    pub(in crate::apply) fn count_memory_kills(&mut self, task: &Task, kills: u32) {
        let more = kills.saturating_sub(task.memory_kills);
        if more > 0
            && !self.state.follows(OldRule::OnlyLastFailure)
            && let Some(entry) = self.entry_of(&task.id)
        {
            entry.memory_kills = entry.memory_kills.saturating_add(more);
        }
    }

    /// Describes a task that is killed now.
    fn failure_of(&self, task: &Task, cause: FailureCause, message: String) -> TaskFailure {
        let host = self.state.agents.get(&task.agent).map(|agent| agent.info.hostname.clone());
        TaskFailure {
            task: task.id.clone(),
            host: host.unwrap_or_default(),
            agent: task.agent.clone(),
            message,
            state: TaskState::Killed,
            at: self.state.now,
            version: task.app.version,
            cause,
            exit_code: None,
            reported_fault: None,
            container: task.failed_container().map(str::to_owned),
        }
    }

    /// Drops the entry of a removed app that has no tasks left.
    pub(in crate::apply) fn drop_removed_app(&mut self, app: &AppId) {
        // The summary saves searching the tasks after each end, but does not count all of them.
        let retired =
            self.state.apps.get(app).is_some_and(|entry| entry.is_removed && entry.task_summary.total == 0);
        if retired && self.state.tasks_of(app).next().is_none() {
            self.state.apps.remove(app);
            self.emit(Event::AppGone { id: app.clone() });
        }
    }
}

/// Returns Marathon's text; the cause is the agent's message, or else the last failure of a health check.
fn unhealthy_message(task: &Task, message: &str) -> String {
    if task.image_check == ImageCheck::Failed {
        let is_required = task.app.upgrade_strategy.release.image_health_check == Some(true);
        let why = if is_required { "which the app requires" } else { "which the tasks before it passed" };
        return format!("The HEALTHCHECK of its image fails, {why}: {}", &*task.progress);
    }
    let failing = task.health.iter().filter(|health| !health.alive);
    let cause = failing.filter_map(|health| health.last_failure_cause.as_deref()).next();
    let reason = if message.is_empty() { cause.unwrap_or("unknown") } else { message };
    format!("Task was killed since health check failed. Reason: {reason}")
}
