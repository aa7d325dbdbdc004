//! Finds tasks that have to be replaced although the app has not changed.
//!
//! - Unhealthy tasks (marathon.md section 5.4): the agent runs every check and counts consecutive failures
//!   outside of the grace period; [`ends_task_after`](spec::app::HealthCheck::ends_task_after) says how many are too many.
//! - Overdue tasks, which take too long to start (marathon.md section 5.7). The time to pull the image counts.
//! - Unconfirmed tasks of agents that do not answer any more, or whose disks do not.
//! - Tasks of lost agents (marathon.md section 5.7), which are first replaced and later forgotten. A task that returns after it
//!   was replaced is ended as surplus or as unknown. A task that its agent ends by itself (`stopAfterSeconds`) is not replaced
//!   before it has surely ended. The failure detector removes those of runs at that time, also if their agent is not lost yet.

use base::time::Timestamp;
use mutants::Mutant;
use spec::app::{App, Operator, UnreachableStrategy};
use spec::wire::{LEADER_OVERLAP_MILLIS, RestartStage, TaskState};
use state::{Condition, Goal, ImageCheck, KillReason, Presence, Task};

use crate::control::RECHECK_MILLIS;
use crate::control::actions::AppActions;
use crate::control::apps::app_view::AppView;

/// Replaces running tasks that fail their health checks. Unreachable tasks are left out, since their health
/// is unknown.
pub(in crate::control) fn replace_unhealthy(view: &AppView<'_>, actions: &mut AppActions) {
    let running = view
        .unsettled
        .iter()
        .filter(|task| task.goal == Goal::Running && task.condition == Condition::Running);
    let failing = running.filter(|task| is_failing(task));
    actions.restart.extend(failing.map(|task| (task.id.clone(), KillReason::Unhealthy)));
}

/// Whether a health check has failed too often.
fn is_failing(task: &Task) -> bool {
    task.image_check == ImageCheck::Failed || task.failed_check().is_some()
}

/// Replaces overdue tasks, and sets the time at which the next one will be overdue. A task whose agent does not answer may have
/// started, and an agent whose disk does not answer can neither start nor end the task. Such tasks get the full time again, and
/// so do tasks whose agent was lost and is back. An init container may run for any time, and the full time begins again after it.
pub(in crate::control) fn replace_overdue(view: &AppView<'_>, actions: &mut AppActions) {
    let timeout = view.settings.launch_timeout_millis;
    for task in view.unsettled.iter().filter(|task| is_starting(task)) {
        // Nearly always, so the agent need not be looked up.
        let earliest = view.on_current_clock(task.staged_at).plus_millis(timeout);
        if earliest > view.now {
            actions.set_due(earliest);
            continue;
        }
        let last_init = task.init_containers().last().map(|(_, report)| report.state);
        if last_init == Some(TaskState::Running) {
            continue;
        }
        let began = if last_init.is_some() { task.condition_since } else { task.staged_at };
        let since = view.state.agents.get(&task.agent).map_or(began, |agent| agent.presence_since.max(began));
        let due = view.on_current_clock(since).plus_millis(timeout);
        let cannot_start = view.conditions.get(&task.agent).is_some_and(|condition| {
            condition.is_silent_or_disconnected() || condition.machine.is_disk_silent
        });
        if due <= view.now && cannot_start {
            actions.set_due(view.now.plus_millis(timeout));
        } else if due <= view.now {
            actions.restart.push((task.id.clone(), KillReason::Overdue));
        } else {
            actions.set_due(due);
        }
    }
}

/// Replaces tasks that cannot restart in place because Docker stays down, unless they have nowhere else to go.
pub(in crate::control) fn replace_stranded(view: &AppView<'_>, actions: &mut AppActions) {
    /// Long enough for an upgrade of Docker.
    const PATIENCE_MILLIS: u64 = 60_000;
    let may_leave = |task: &Task| task.can_move() && !task.app.per_agent && view.state.agents.len() > 1;
    let restarting = view.unsettled.iter().filter(|task| task.restart_stage() == RestartStage::Restarting);
    for task in restarting.filter(|task| task.condition == Condition::Starting && may_leave(task)) {
        let due = view.on_current_clock(task.condition_since).plus_millis(PATIENCE_MILLIS);
        let lacks_docker =
            view.conditions.get(&task.agent).is_some_and(|agent| agent.machine.docker.is_some());
        if due <= view.now && lacks_docker {
            actions.restart.push((task.id.clone(), KillReason::Overdue));
        } else {
            actions.set_due(due.max(view.now.plus_millis(RECHECK_MILLIS)));
        }
    }
}

fn is_starting(task: &Task) -> bool {
    let starting = [Condition::Provisioned, Condition::Staging, Condition::Starting];
    task.goal == Goal::Running && starting.contains(&task.condition) && task.restarts().is_none()
}

/// Replaces tasks that an unresponsive agent has not confirmed, so that they start on another one long before the agent is
/// declared lost. The agent may have received them, and ends them when it connects again. Until then an instance may have two
/// tasks. So tasks stay if they have an index, persistent volumes, `unreachableStrategy: disabled` or `stopAfterSeconds`.
///
/// An agent whose disk does not answer has received the tasks, and starts none before the disk answers. Then it may start the
/// replaced tasks for a moment, until it handles the order to end them. At that time the agent gets new tasks again, so tasks
/// of which a machine may have only a certain number stay as well.
pub(in crate::control) fn replace_unconfirmed(view: &AppView<'_>, actions: &mut AppActions) {
    let may_be_twice = |strategy: UnreachableStrategy| {
        strategy != UnreachableStrategy::Disabled && strategy.stop_after_seconds().is_none()
    };
    let can_start_elsewhere = |task: &Task| {
        task.can_move()
            && !task.app.indexed
            && !task.app.per_agent
            && may_be_twice(task.app.unreachable_strategy)
    };
    let is_lost = |task: &Task| {
        view.conditions.get(&task.agent).is_some_and(|condition| {
            condition.loses_unconfirmed() && (condition.is_unresponsive || !is_limited_per_machine(&task.app))
        })
    };
    let unconfirmed = view
        .unsettled
        .iter()
        .filter(|task| task.is_unconfirmed() && is_lost(task) && can_start_elsewhere(task));
    let unconfirmed: Vec<_> = unconfirmed.map(|task| (task.id.clone(), KillReason::Unconfirmed)).collect();
    actions.restart.extend(unconfirmed);
}

fn is_limited_per_machine(app: &App) -> bool {
    app.constraints.iter().any(|rule| matches!(rule.operator, Operator::Unique | Operator::MaxPer))
}

/// What happens next to an unreachable task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnreachableStage {
    /// The task becomes inactive and is replaced.
    Inactive,
    /// The task is removed from the state.
    Expunged,
}

/// Marks unreachable tasks inactive or removes them when their time has come, and sets the time of the next
/// one.
pub(in crate::control) fn handle_unreachable(view: &AppView<'_>, actions: &mut AppActions) {
    for task in view.unsettled.iter().filter(|task| task.is_unreachable()) {
        let stopped_at = stopped_at(view, task);
        for (at, stage) in next_stages(view, task) {
            let at = stopped_at.map_or(at, |stopped_at| stopped_at.max(at));
            match stage {
                _ if at > view.now => actions.set_due(at),
                UnreachableStage::Inactive => actions.inactive.push(task.id.clone()),
                UnreachableStage::Expunged if mutants::is_enabled(Mutant::NeverExpunge) => {}
                UnreachableStage::Expunged => actions.expunge.push(task.id.clone()),
            }
        }
    }
}

/// Returns the time at which the agent of an unreachable task has surely ended it, if it does so by itself
/// (`stopAfterSeconds`). The time counts from the last moment at which the agent may have had a leader.
fn stopped_at(view: &AppView<'_>, task: &Task) -> Option<Timestamp> {
    let lease_over = task.app.lease_over_millis()?;
    let lost = view.state.agents.get(&task.agent).filter(|agent| agent.presence == Presence::Lost);
    let stopped_after = lease_over + LEADER_OVERLAP_MILLIS;
    Some(match lost {
        // The agent is back, and says next whether the task runs.
        None => view.now.plus_millis(RECHECK_MILLIS),
        // An earlier leader has declared the agent lost, by its own clock and with its own timeout.
        Some(agent) if agent.presence_since < view.term_began => {
            view.on_current_clock(view.term_began).plus_millis(stopped_after)
        }
        Some(agent) => {
            let silent_before = view.settings.agent_timeout_millis;
            view.on_current_clock(agent.presence_since)
                .plus_millis(stopped_after.saturating_sub(silent_before))
        }
    })
}

/// Returns the next stages of a task that is unreachable or inactive. The time for which an inactive task was unreachable
/// before is subtracted.
fn next_stages(view: &AppView<'_>, task: &Task) -> Vec<(Timestamp, UnreachableStage)> {
    let (strategy, since) = (task.app.unreachable_strategy, view.on_current_clock(task.condition_since));
    let is_disabled = strategy == UnreachableStrategy::Disabled;
    // No other agent takes its place. If it was expunged, its own would get a second task when it is back.
    if task.app.per_agent && !task.is_migrating && view.app.is_some_and(|app| app.per_agent) {
        let is_counted = task.condition == Condition::Unreachable;
        return is_counted.then_some((since, UnreachableStage::Inactive)).into_iter().collect();
    }
    // The machine of the task may only be cut off. Then the task runs on, and the next one must not have its index.
    if is_disabled && task.app.indexed && task.can_move() && !view.is_ending() {
        return Vec::new();
    }
    // A task that is no longer wanted is removed at once: with `disabled` it would stay for ever, and with `stopAfterSeconds`
    // it has surely ended then (`stopped_at`). A run that was stopped would wait for the task, and the next run of the job
    // would wait for that run. The agent ends the task when it is back.
    let is_removed = is_disabled || strategy.stop_after_seconds().is_some() || task.id.run().is_some();
    // With `failover` its instance still waits for the volumes, which can go on with their mirror once they have no task.
    if task.goal == Goal::Decommissioned && is_removed || task.app.failover.is_some() {
        return vec![(since, UnreachableStage::Expunged)];
    }
    match strategy {
        UnreachableStrategy::Disabled => Vec::new(),
        UnreachableStrategy::Enabled { inactive_after_seconds, expunge_after_seconds, .. } => {
            let inactive = since.plus_seconds(inactive_after_seconds);
            if task.condition == Condition::UnreachableInactive {
                let left = expunge_after_seconds.saturating_sub(inactive_after_seconds);
                return vec![(since.plus_seconds(left), UnreachableStage::Expunged)];
            }
            let expunged = since.plus_seconds(expunge_after_seconds);
            let is_replaced = task.goal == Goal::Running && inactive < expunged;
            let replaced = is_replaced.then_some((inactive, UnreachableStage::Inactive));
            replaced.into_iter().chain([(expunged, UnreachableStage::Expunged)]).collect()
        }
    }
}
