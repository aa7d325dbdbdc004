//! Applies the task reports of agents. An agent only decides the condition, addresses and check results of
//! its own tasks: the goal of a task is set elsewhere, and its condition only moves forward, except in a restart in place.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::PrimaryCheck;
use spec::task::agent_text;
use spec::task::fault::TaskFault;
use spec::task::image::ImageHealth;
use spec::wire::{HealthReport, ReadinessReport, TaskReport, TaskState};

use super::task_endings::Ending;
use crate::apply::ApplyContext;
use crate::apply::apps::images::update_image_check;
use crate::model::{
    Condition, Event, FeatureLevel, ForcedStop, Goal, KillReason, MostlyEmpty, Outcome, Presence,
    REPORT_ADDRESSES_MAX, REPORT_TEXT_BYTES_MAX, RefusalReason, Task,
};
use crate::past::OldRule;

impl ApplyContext<'_> {
    pub(in crate::apply) fn report(
        &mut self,
        agent: &AgentId,
        complete: bool,
        reports: &[TaskReport],
    ) -> Result<Outcome, RefusalReason> {
        let known = self.state.agents.get(agent).ok_or_else(|| RefusalReason::NoAgent(agent.clone()))?;
        let presence = known.presence;
        for report in reports {
            if report.is_cut_short {
                self.record_forced_stop(agent, report);
            }
            self.apply_report(agent, presence, report);
        }
        if complete && presence == Presence::NotLost {
            let named = reports.iter().map(|report| &report.task).collect();
            self.end_unreported_tasks(agent, &named);
        }
        Ok(Outcome::Done)
    }

    fn record_forced_stop(&mut self, agent: &AgentId, report: &TaskReport) {
        let (Some(task), Some(machine)) = (self.state.tasks.get(&report.task), self.state.agents.get(agent))
        else {
            return;
        };
        if task.agent != *agent || report.seq <= task.seq || mutants::is_enabled(Mutant::ForgetForcedStop) {
            return;
        }
        let stop = ForcedStop {
            at: self.state.now,
            host: machine.info.hostname.clone(),
            grace_seconds: task.app.task_kill_grace_period_seconds,
        };
        if let Some(entry) = self.entry_of(&report.task) {
            entry.forced_stop = Some(Arc::new(stop));
        }
    }

    fn apply_report(&mut self, agent: &AgentId, presence: Presence, report: &TaskReport) {
        let (now, level) = (self.state.now, self.state.feature_level());
        let image = report.image.as_deref().filter(|image| image.hashes.is_valid());
        let closed_ports = self.state.closed_ports(report);
        let stable_passes = image.is_some() && self.state.stable_passes_image_check(&report.task);
        // Nearly all reports change their task, and searching it twice among a million takes long.
        let task = self.state.tasks.get_mut(&report.task);
        let Some(task) = task.filter(|task| task.agent == *agent && !task.waits_to_start) else {
            return self.report_unknown_task(agent, report);
        };
        // A report with the number of the last one is that report, repeated after a reconnect. It changes
        // nothing, unless the task has become unreachable since.
        if report.seq < task.seq {
            return;
        }
        if report.state.is_terminal() {
            let ending = ending(task, report, now, level);
            if !report.containers.is_empty() {
                Arc::make_mut(task).set_containers(&report.containers);
            }
            let is_evicted = ending.fault == Some(TaskFault::MemoryPressure);
            if is_evicted && task.app.best_effort && task.goal == Goal::Running {
                self.record_pressure_eviction(&report.task);
            }
            if report.restarts.is_some() {
                self.state.update_task(&report.task, |task| task.follow_restarts(report, now));
            }
            self.end_task(&report.task, ending);
        } else if presence == Presence::NotLost {
            let before = task.clone();
            update_reported_task(Arc::make_mut(task), report, now, level, stable_passes, closed_ports);
            let after = task.clone();
            self.state.count_change(&before, &after);
            let after = self.follow_primary_check(&after, report).unwrap_or(after);
            if let Some(image) = image {
                self.record_image(&after, image);
            }
            self.count_memory_kills(&before, after.memory_kills);
            self.emit_task_changes(before.clone(), after.clone(), &report.message);
            self.record_crashes(&before, &after);
            self.end_completed(&after);
        }
    }

    /// Returns the task with its new term, if it has a `primaryCheck`.
    fn follow_primary_check(&mut self, task: &Task, report: &TaskReport) -> Option<Arc<Task>> {
        task.app.primary_check.as_ref()?;
        let passes =
            report.readiness.iter().any(|result| result.name == PrimaryCheck::RESULT && result.ready);
        let mut rare = task.rare.clone().with_primary_term(self.state.primary_term_after(task, passes));
        if !self.state.follows(OldRule::MembersUpdateBlindly) {
            let failed = report.readiness.iter().find(|result| result.name == PrimaryCheck::FAILURE);
            let reason = failed
                .and_then(|result| result.last_response.as_ref())
                .map(|response| truncated(&response.2));
            rare = rare.with_primary_failure(reason);
        }
        Some(self.state.update_task(&task.id, |task| task.rare = rare)?.1)
    }

    /// Handles a report on a task that does not exist or belongs to another agent. Its end is only an event
    /// if no agent has the task. A task that is being killed already gets no second kill, which would cut its
    /// grace period short.
    fn report_unknown_task(&mut self, agent: &AgentId, report: &TaskReport) {
        let task = report.task.clone();
        match report.state {
            TaskState::Killing => {}
            state if !state.is_terminal() => {
                self.emit(Event::TaskUnknown { id: task, agent_id: agent.clone() })
            }
            _ if self.state.tasks.contains_key(&task) => {}
            state => self.emit(Event::TaskUnknownEnded { id: task, state }),
        }
    }

    /// Ends the tasks of a reconnected agent that its complete report does not contain. Unconfirmed tasks
    /// stay, since the leader sends them to the agent again.
    fn end_unreported_tasks(&mut self, agent: &AgentId, reported: &BTreeSet<&TaskId>) {
        let unreported = self.state.tasks_on(agent).filter(|task| !reported.contains(&task.id));
        let unreported = unreported.filter(|task| task.condition != Condition::Provisioned);
        for id in unreported.map(|task| task.id.clone()).collect::<Vec<_>>() {
            let message = "The agent no longer has the task";
            self.end_task(&id, Ending::new(TaskState::Gone, message, self.state.now));
        }
    }

    fn emit_task_changes(&mut self, before: Arc<Task>, after: Arc<Task>, message: &str) {
        if (after.condition, &after.addresses, &after.rare)
            != (before.condition, &before.addresses, &before.rare)
        {
            let message = truncated(message);
            self.emit(Event::TaskChanged { task: after.clone(), message });
        }
        if after.health != before.health
            || after.readiness != before.readiness
            || after.image_check != before.image_check
        {
            self.emit(Event::TaskHealth { task: after.clone(), before: before.clone() });
        }
        if after.started_at != before.started_at {
            self.advance_delay(&after);
            self.use_shared_volumes(&after);
        }
        if after.condition == Condition::Running && before.condition != Condition::Running {
            self.record_run_start(&after);
        } else if let Some(run) =
            after.id.run().filter(|_| before.holds_back_next_role() && after.is_healthy())
        {
            self.start_roles(run);
        }
        if before.is_unreachable() && after.goal == Goal::Decommissioned {
            self.emit(Event::TaskKill { task: after, reason: KillReason::Returned });
        }
    }
}

/// Changes a task by a report, as masters of this feature level do. For `stable_passes` see [`update_image_check`].
fn update_reported_task(
    task: &mut Task,
    report: &TaskReport,
    now: Timestamp,
    level: FeatureLevel,
    stable_passes: bool,
    closed_ports: Vec<ReadinessReport>,
) {
    let was_serving = task.is_serving();
    let awaited_port = task.awaited_port().is_some();
    task.follow_restarts(report, now);
    let was_serving = was_serving && task.condition == Condition::Running;
    let keeps_results = !level.follows(OldRule::ReportsReplaceResults);
    if !keeps_results {
        task.health = MostlyEmpty::default();
        task.readiness = MostlyEmpty::default();
    }
    update_from_report(task, report, now);
    let has_progress = !report.message.is_empty() && !level.follows(OldRule::ReportsReplaceResults);
    let is_starting = has_progress && task.condition < Condition::Running;
    let progress = if is_starting { truncated(&report.message) } else { String::new() };
    task.progress = progress.as_str().into();
    if let Some(image) = &report.image {
        // A pause counts also where the image's own check doesn't.
        let is_pause = |health: &ImageHealth| {
            !level.follows(OldRule::PassedImageChecksAreForgotten)
                && health.failure() == Some(agent_text::PAUSED)
        };
        let health = image.health.as_ref().filter(|health| task.app.heeds_image_check() || is_pause(health));
        update_image_check(task, health, stable_passes, level);
    }
    let has_results = awaited_port || keeps_results && !(task.health.is_empty() && task.readiness.is_empty());
    if !closed_ports.is_empty() {
        task.readiness = task.readiness.iter().cloned().chain(closed_ports).collect();
    }
    if !was_serving && task.is_serving() {
        // A watched task is watched anew.
        task.watched_since = task.watched_since.and(Some(now));
        task.checks_passed_at = has_results.then_some(now);
    }
    task.memory_kills = task.memory_kills.max(report.memory_kills);
}

/// Copies the contents of a report into the task.
fn update_from_report(task: &mut Task, report: &TaskReport, now: Timestamp) {
    let condition = next_condition(task, report.state);
    task.seq = report.seq;
    if task.condition != condition {
        (task.condition, task.condition_since) = (condition, now);
    }
    if task.condition == Condition::Running && task.started_at.is_none() {
        task.started_at = Some(report.at.clamp(task.staged_at, now.max(task.staged_at)));
    }
    task.addresses = report.addresses.iter().take(REPORT_ADDRESSES_MAX).copied().collect();
    task.health = valid_health(task, &report.health);
    task.readiness = valid_readiness(task, &report.readiness);
    let before = task.rare.clone();
    task.set_containers(&report.containers);
    if task.condition < Condition::Running && task.rare != before {
        // The time in which a task must start begins anew after each init container.
        task.condition_since = now;
    }
}

/// Returns the condition after a report. Conditions only move forward, except that an unreachable task gets
/// the reported one, and any task that is to end gets `Killing`.
fn next_condition(task: &Task, reported: TaskState) -> Condition {
    let reported = match reported {
        TaskState::Staging => Condition::Staging,
        TaskState::Starting => Condition::Starting,
        TaskState::Running => Condition::Running,
        _ => Condition::Killing,
    };
    match task.condition {
        _ if task.goal != Goal::Running => Condition::Killing,
        Condition::Unreachable | Condition::UnreachableInactive => reported,
        condition => condition.max(reported),
    }
}

/// Returns the valid health results: at most one for each check that the app has. A check without a new result keeps
/// its last one, because agents of earlier versions have none after a restart until they have checked the task again.
fn valid_health(task: &Task, reports: &[HealthReport]) -> MostlyEmpty<[HealthReport]> {
    let checks = task.app.health_checks.len() as u32;
    let all = reports.iter().chain(task.health.iter());
    let mut known: Vec<&HealthReport> = all.filter(|report| report.check < checks).collect();
    // Sorted by check; of several results for one check the first is used.
    known.sort_by_key(|report| report.check);
    known.dedup_by_key(|report| report.check);
    let bounded = |result: &HealthReport| HealthReport {
        last_failure_cause: result.last_failure_cause.as_deref().map(truncated),
        ..result.clone()
    };
    known.into_iter().map(bounded).collect()
}

/// Returns the valid readiness results, by the same rule.
fn valid_readiness(task: &Task, reports: &[ReadinessReport]) -> MostlyEmpty<[ReadinessReport]> {
    let checks = task.app.readiness_checks.iter();
    let all = || reports.iter().chain(task.readiness.iter());
    checks.filter_map(|check| all().find(|report| report.name == check.name).cloned()).collect()
}

fn ending(task: &Task, report: &TaskReport, now: Timestamp, level: FeatureLevel) -> Ending {
    // The agent's clock may be wrong. No task has ended before it was started, or later than now.
    let started_at = task.started_at.unwrap_or(task.staged_at);
    let at = if !level.follows(OldRule::OnlyLastFailure) { report.at.max(started_at) } else { report.at };
    Ending {
        state: report.state,
        message: truncated(&report.message),
        at: at.min(now),
        unhealthy: report.unhealthy_kill,
        passed: report.passed,
        used: report.used.as_deref().copied(),
        exit: report.exit,
        fault: report.fault,
        // Development builds of agents before 0.3.0 only say whether the task ended by it.
        memory_kills: report.memory_kills.max(report.exit.map_or(0, |exit| u32::from(exit.out_of_memory))),
    }
}

pub(in crate::apply) fn truncated(message: &str) -> String {
    message[..message.floor_char_boundary(REPORT_TEXT_BYTES_MAX)].to_owned()
}
