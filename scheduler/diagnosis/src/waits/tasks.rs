//! Says why a task that exists does not serve yet, or has not ended.

use std::sync::Arc;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use spec::app::UnreachableStrategy;
use spec::task::agent_text;
use spec::task::fault::PullStage;
use spec::wire::{HealthReport, RestartStage, TaskState};
use state::agent_condition::ObservedConditions;
use state::{AppPhase, Condition, Goal, ImageCheck, State, Task, TaskFailure};

use super::advice;
use super::drains::drained_reason;
use super::port_obstacles::failure_reason;
use super::releases::outdated_reason;
use super::wait::{TASKS_NAMED_MAX, Wait, WaitCause, machine_problem};
use crate::reasons::{NamedAgent, SuggestedCommand, WaitReason};

/// Time for which a task that was started again, or whose image is pulled again, says why.
const RESTART_SHOWN_MILLIS: u64 = 60 * 60 * 1000;

/// Returns one wait for each cause that tasks of an app have. Canaries that wait for their promotion have none.
pub(super) fn task_waits(state: &State, app: &AppId, is_proven: bool) -> Vec<Wait> {
    let is_expected = |task: &&Arc<Task>| !is_proven || task.watched_since.is_none();
    group_by_cause(state, state.unsettled_tasks(app).into_iter().filter(is_expected))
}

/// Returns one wait for each cause that tasks of an app have.
fn group_by_cause<'s>(state: &State, tasks: impl Iterator<Item = &'s Arc<Task>>) -> Vec<Wait> {
    let mut waits: Vec<Wait> = Vec::new();
    for task in tasks {
        let Some((cause, reason, since)) = awaited_cause(state, task) else { continue };
        let Some(app) = task.id.app() else { continue };
        let until = task.watched_until();
        match waits.iter_mut().find(|wait| wait.cause == cause) {
            Some(wait) => {
                (wait.since, wait.until) = (wait.since.min(since), wait.until.max(until));
                wait.count += 1;
                if wait.tasks.len() < TASKS_NAMED_MAX {
                    wait.tasks.push(task.id.clone());
                }
            }
            None => waits.push(Wait {
                until,
                tasks: vec![task.id.clone()],
                progress: Some(&*task.progress).filter(|progress| !progress.is_empty()).map(Into::into),
                advice: (cause == WaitCause::Data)
                    .then(|| advice::for_lost_data(state, &task.agent, &task.id)),
                pull: agent_text::pull_stage(&task.progress),
                ..Wait::new(app, cause, reason, since)
            }),
        }
    }
    waits
}

/// Returns why an app or its deployment waits for a task. After a correction, tasks of the definition before may go on failing for a
/// while. That says nothing of the current one, so it is a cause of its own, which comes after all that the current one lacks.
fn awaited_cause(state: &State, task: &Task) -> Option<(WaitCause, WaitReason, Timestamp)> {
    let (cause, reason, since) = cause_of(state, task)?;
    let is_of_task = matches!(cause, WaitCause::Start | WaitCause::Health | WaitCause::Readiness);
    // Where the agent is lost, the next task may have to wait for that.
    Some(match is_of_task && !task.is_unreachable() && is_outdated(state, task) {
        true => (WaitCause::OldTask, WaitReason::OfOldTask(reason.into()), since),
        false => (cause, reason, since),
    })
}

fn is_outdated(state: &State, task: &Task) -> bool {
    state.app_of(&task.id).is_some_and(|entry| task.is_outdated(&entry.app))
}

/// Returns why a task does not run as its app wants it, or why it was started again lately; `None` if there is nothing
/// to say.
pub fn task_reason(state: &State, task: &Task) -> Option<WaitReason> {
    if let Some((cause, reason, _)) = cause_of(state, task) {
        return Some(match cause {
            WaitCause::Watch if is_canary(state, task) => WaitReason::Canary,
            WaitCause::End if let Some(seconds) = drain_seconds(state, task) => WaitReason::Draining(seconds),
            WaitCause::End => WaitReason::Ending(state.ending_cause(task)),
            _ => reason,
        });
    }
    if task.is_unreachable() {
        return Some(WaitReason::Lost { replaced_at: None });
    }
    let entry = state.app_of(&task.id)?;
    if task.is_migrating {
        return Some(drained_reason(state, task));
    }
    if task.memory_kills > 0 {
        return Some(WaitReason::MemoryKills { mem: task.app.mem, kills: task.memory_kills });
    }
    if task.is_outdated(&entry.app) {
        return Some(WaitReason::Outdated(outdated_reason(state, entry)));
    }
    if let Some(restarts) = task.restarts().filter(|restarts| restarts.crashes > 0) {
        return Some(WaitReason::RestartedInPlace {
            crashes: restarts.crashes,
            last_exit: restarts.message.clone(),
        });
    }
    // An instance goes on when its app changes, and what an earlier definition did wrong may be corrected.
    let mut failures = entry.failures.iter().rev().filter(|failure| entry.is_of_current_config(failure));
    let last = failures.find(|failure| failure.task.instance == task.id.instance)?;
    let is_recent = state.now.millis_since(last.at) < RESTART_SHOWN_MILLIS;
    is_recent.then(|| WaitReason::Restarted {
        is_own_fault: last.is_own_fault(),
        failure: last.reason().to_owned(),
    })
}

/// Whether the task is a canary that is not promoted yet. It is watched until then, however long it has served.
fn is_canary(state: &State, task: &Task) -> bool {
    state.app_of(&task.id).is_some_and(|entry| {
        let id = &entry.app.id;
        !task.is_outdated(&entry.app)
            && matches!(state.phase(id), AppPhase::Changing(_, deployment) if deployment.has_canaries(id))
    })
}

/// Adds to the [`task_reason`] what the agent reports, if that keeps it from starting or ending the task.
pub fn with_machine_problem(
    reason: WaitReason,
    state: &State,
    task: &Task,
    agents: &ObservedConditions,
) -> WaitReason {
    reason
        .with_agent(cause_of(state, task).and_then(|(cause, ..)| machine_problem(state, task, cause, agents)))
}

/// Returns why a deployment waits for this task, and since when.
fn cause_of(state: &State, task: &Task) -> Option<(WaitCause, WaitReason, Timestamp)> {
    let since = task.condition_since;
    Some(match task.condition {
        Condition::Unreachable if task.goal == Goal::Running && !task.can_move() => {
            (WaitCause::Data, data_reason(state, &task.agent), since)
        }
        Condition::Unreachable | Condition::UnreachableInactive if task.app.indexed => {
            let reason = match task.app.unreachable_strategy {
                UnreachableStrategy::Enabled { .. } => WaitReason::IndexUntilExpunged,
                UnreachableStrategy::Disabled => WaitReason::IndexUntilOff(switch_off(task)),
            };
            (WaitCause::Start, reason, since)
        }
        Condition::UnreachableInactive => return None,
        Condition::Unreachable if !task.is_active() => return None,
        Condition::Unreachable => (WaitCause::Start, unreachable_reason(task), since),
        Condition::Killing => (
            WaitCause::End,
            drain_seconds(state, task).map_or(WaitReason::Ending(None), WaitReason::Draining),
            since,
        ),
        // It is no problem, however long it lasts.
        _ if matches!(task.restart_stage(), RestartStage::Stopping | RestartStage::Stopped) => {
            (WaitCause::Watch, WaitReason::StoppedInPlace, since)
        }
        _ if task.restart_stage() != RestartStage::Running => {
            let restarts = task.restarts()?;
            let reason = WaitReason::RestartsInPlace {
                crashes: restarts.crashes,
                last_exit: restarts.message.clone(),
            };
            (WaitCause::Start, reason, since)
        }
        Condition::Provisioned | Condition::Staging | Condition::Starting => {
            (WaitCause::Start, start_reason(state, task), task.staged_at)
        }
        Condition::Running if !task.is_healthy() => {
            (WaitCause::Health, health_reason(task), unhealthy_since(task, state.now))
        }
        Condition::Running if let Some(complaint) = task.awaited_port() => {
            (WaitCause::Readiness, WaitReason::PortClosed(complaint.to_owned()), since)
        }
        Condition::Running if !task.passes_readiness_checks() => {
            let failed = task.readiness.iter().find(|report| !report.ready);
            let status = failed.and_then(|report| report.last_response.as_ref()).map(|(status, ..)| *status);
            (WaitCause::Readiness, WaitReason::NotReady { status }, since)
        }
        Condition::Running if task.app.run_to_completion && !is_outdated(state, task) => {
            (WaitCause::Watch, WaitReason::RunsToCompletion, since)
        }
        Condition::Running => {
            // Nothing depends on whether an outdated one goes on serving.
            let watched_since = task.watched_since.filter(|_| !is_outdated(state, task))?;
            let seconds = task.app.upgrade_strategy.release.min_healthy_millis() / 1000;
            (WaitCause::Watch, WaitReason::Watched(seconds), watched_since)
        }
    })
}

/// Returns for how long the visitors of a task that is being stopped may keep it, unless it has got its signal.
fn drain_seconds(state: &State, task: &Task) -> Option<u32> {
    let app = &state.app_of(&task.id)?.app;
    (task.kill_delayed && !app.routes.is_empty()).then(|| app.drain_seconds())
}

pub(super) fn data_reason(state: &State, agent: &AgentId) -> WaitReason {
    let host = state.agents.get(agent).map_or(agent.as_str(), |agent| agent.info.hostname.as_str());
    WaitReason::DataLost { host: host.to_owned() }
}

fn switch_off(task: &Task) -> SuggestedCommand {
    SuggestedCommand::Off(NamedAgent::new(&task.agent, task.agent.as_str()))
}

/// Says when another task takes the place of one whose agent is lost. What becomes of runs, [`RunWaits`](super::RunWaits) says.
fn unreachable_reason(task: &Task) -> WaitReason {
    match task.app.unreachable_strategy {
        _ if task.id.app().is_none() || task.goal != Goal::Running => WaitReason::Lost { replaced_at: None },
        UnreachableStrategy::Disabled => WaitReason::LostUntilOff(switch_off(task)),
        UnreachableStrategy::Enabled { stop_after_seconds: Some(_), .. } => WaitReason::LostUntilStopped,
        UnreachableStrategy::Enabled { inactive_after_seconds, expunge_after_seconds, .. } => {
            let at = task.condition_since.plus_seconds(inactive_after_seconds.min(expunge_after_seconds));
            WaitReason::Lost { replaced_at: Some(at) }
        }
    }
}

/// Also says why the last pull for the app has failed, until the next one has a result or progress of its own.
fn start_reason(state: &State, task: &Task) -> WaitReason {
    if task.waits_to_start {
        return WaitReason::AwaitsInstances;
    }
    if let Some((name, _)) = task.init_containers().find(|(_, report)| report.state == TaskState::Running) {
        return WaitReason::InitContainerRuns(name.to_owned());
    }
    let reason =
        WaitReason::NotStarted { progress: (!task.progress.is_empty()).then(|| task.progress.to_string()) };
    let entry =
        state.app_of(&task.id).filter(|_| agent_text::pull_stage(&task.progress) == Some(PullStage::Begun));
    let last = entry.and_then(|entry| entry.failures.last().filter(|last| entry.is_of_current_config(last)));
    let is_recent = |last: &TaskFailure| state.now.millis_since(last.at) < RESTART_SHOWN_MILLIS;
    match last.filter(|last| last.failed_pull().is_some() && is_recent(last)) {
        Some(last) => {
            WaitReason::AfterFailedPull { reason: reason.into(), failure: failure_reason(state, last) }
        }
        None => reason,
    }
}

/// Returns the time since which a running task is not healthy: that of its start, or of the first failure after the last success.
/// Agents report the time of the last failure only, and their clocks may be ahead of `now`.
fn unhealthy_since(task: &Task, now: Timestamp) -> Timestamp {
    let first_failure = |result: &HealthReport| {
        let interval_seconds = task.app.health_checks.get(result.check as usize)?.interval_seconds;
        let seconds = u64::from(interval_seconds) * u64::from(result.consecutive_failures.saturating_sub(1));
        let at = result.last_failure?.millis().saturating_sub(seconds.saturating_mul(1000));
        Some(Timestamp::from_millis(at).max(result.last_success?))
    };
    let failing = task.health.iter().filter(|result| !result.alive);
    let first = failing.map(|result| first_failure(result).unwrap_or_default()).min();
    first.unwrap_or_default().min(now).max(task.condition_since)
}

fn health_reason(task: &Task) -> WaitReason {
    if task.image_check == ImageCheck::Lapsed {
        return match task.image_check_failure() {
            Some(agent_text::PAUSED) => WaitReason::ContainerPaused,
            cause => WaitReason::ImageCheckLapsed { cause: cause.map(str::to_owned) },
        };
    }
    if !task.image_check.is_healthy() {
        let cause = task.image_check_failure();
        return WaitReason::ImageCheck {
            cause: cause.map(str::to_owned),
            fault: cause.and_then(agent_text::check_fault),
        };
    }
    let mut failing = task.health.iter().filter(|result| !result.alive);
    let Some((result, cause)) = failing.find_map(|result| Some((result, result.last_failure_cause.clone()?)))
    else {
        let first = task.app.health_checks.iter().map(|check| check.first_after_seconds()).min();
        return WaitReason::NoHealthResult(first.unwrap_or_default());
    };
    let check = task.app.health_checks.get(result.check as usize);
    let uncounted = check.filter(|_| result.consecutive_failures == 0 && !task.stays_unhealthy());
    WaitReason::Unhealthy {
        fault: agent_text::check_fault(&cause),
        cause,
        names_port: check.is_some_and(|check| check.port.is_some()),
        is_kept: task.stays_unhealthy()
            && check.is_some_and(|it| it.ends_task_after(result.consecutive_failures)),
        grace: uncounted
            .and_then(|check| Some((check.failing_task_ends_after_seconds()?, check.grace_period_seconds))),
    }
}
