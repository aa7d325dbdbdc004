//! The transitions of a task with `restartInPlace`, whose container starts again after it has exited.
//!
//! ```text
//! Running    -> Down (it has exited) | Stopping (on request)
//! Stopping   -> Down | Killing
//! Down       -> Restarting (after the backoff, or on request) | Ending (killed)
//! Restarting -> Running | Stopping | Killing | Down (the start has failed) | Ending (it keeps failing)
//! ```
//!
//! The [`RestartStage`] in its report says where it is headed, and outlasts the agent in the checkpoint.

use base::time::Timestamp;
use spec::app::App;
use spec::task::runtime::RuntimeKind;
use spec::wire::{RestartStage, TaskControl, TaskExit, TaskRestarts, TaskState};

use super::exit::{exit_message, truncate_message};
use super::{LocalTask, Phase, RETRY_MILLIS_MIN, TaskContext};
use crate::core::effect::Effect;
use crate::mutants::{self, Mutant};
use crate::task::{Exit, RuntimeError};

/// Run time after which the backoff starts over, as in Docker.
const RECOVERED_MILLIS: u64 = 10_000;
/// Run time after which a container in a crash loop serves.
const PROVEN_MILLIS: u64 = 5_000;
/// Starts that Docker may refuse before the task is replaced. After a boot, its network may not be there yet.
const REFUSALS_MAX: u16 = 10;

/// Returns the pause after this many crashes in a row, within Docker's bounds.
fn backoff_millis(app: &App, crashes: u32) -> u64 {
    let seconds = f64::from(app.backoff_seconds) * app.backoff_factor.powf(f64::from(crashes - 1));
    let seconds_max = app.max_launch_delay_seconds.min(app.backoff_seconds.max(60));
    ((seconds.min(f64::from(seconds_max)) * 1000.0) as u64).max(100)
}

impl LocalTask {
    /// Whether it has a container that is kept when it exits.
    pub(in crate::core) fn stays_in_place(&self) -> bool {
        let is_ending =
            self.has_ended() || self.is_kill_requested() || self.causes().limit_exceeded.is_some();
        self.app.as_ref().is_some_and(|app| app.restart_in_place)
            && self.own_runtime() == Some(RuntimeKind::Docker)
            && (self.started_at.is_some() || self.phase == Phase::Unknown)
            && !is_ending
    }

    fn stage(&self) -> RestartStage {
        self.report.restarts.as_ref().map_or(RestartStage::Running, |restarts| restarts.stage)
    }

    fn restarts(&mut self) -> &mut TaskRestarts {
        self.report.restarts.get_or_insert_default()
    }

    /// Counts a start whose answer the last agent did not live to record, so that the exit after it is judged.
    pub(in crate::core) fn note_unseen_start(&mut self, started_at: Option<Timestamp>) {
        if self.stage() == RestartStage::Restarting && started_at > self.started_at {
            self.started_at = started_at;
            let restarts = self.restarts();
            restarts.stage = RestartStage::Running;
            restarts.starts = restarts.starts.wrapping_add(1);
        }
    }

    /// Keeps a container that has exited. Returns false if the task has to end.
    pub(in crate::core) fn keep_exited(&mut self, exit: &Exit, cx: &mut TaskContext<'_>) -> bool {
        let has_run = matches!(self.phase, Phase::Running | Phase::Stopping | Phase::Unknown);
        let Some(app) = self.app.clone().filter(|_| has_run && self.stays_in_place()) else { return false };
        let run_millis = exit.at.unwrap_or(cx.now).millis_since(*self.started_at.get_or_insert(cx.now));
        let mut restarts = self.report.restarts.clone().unwrap_or_default();
        let completes = matches!(restarts.stage, RestartStage::Running | RestartStage::Unproven)
            && (exit.code == Some(0) && !exit.engine_stopped)
            && (app.keep_exited && app.restart.is_some() && !app.run_to_completion);
        let pause_millis = match restarts.stage {
            RestartStage::Stopping | RestartStage::Stopped => None,
            RestartStage::Restarting => Some(0),
            _ if exit.engine_stopped => Some(RETRY_MILLIS_MIN),
            _ if completes => None,
            RestartStage::Running | RestartStage::Unproven => {
                let is_final = |restart: spec::app::AppRestart| {
                    exit.code == Some(0) || restarts.crashes >= restart.restarts_max()
                };
                if app.restart.is_some_and(is_final) {
                    return false;
                }
                let earlier = if run_millis < RECOVERED_MILLIS { restarts.crashes_in_a_row } else { 0 };
                restarts.crashes = restarts.crashes.saturating_add(1);
                restarts.crashes_in_a_row = earlier.saturating_add(1);
                Some(backoff_millis(&app, restarts.crashes_in_a_row))
            }
        };
        restarts.stage = pause_millis.map_or(RestartStage::Stopped, |_| RestartStage::Restarting);
        restarts.exit = Some(TaskExit { code: exit.code, out_of_memory: exit.out_of_memory });
        restarts.fault = exit.fault;
        restarts.message = if completes {
            TaskRestarts::COMPLETED.to_owned()
        } else {
            truncate_message(&exit_message(exit))
        };
        self.report.restarts = Some(restarts);
        self.report.memory_kills = self.report.memory_kills.saturating_add(exit.out_of_memory.into());
        self.phase = Phase::Down;
        self.timer = pause_millis.map(|millis| cx.now.plus_millis(millis));
        self.report_down(cx);
        true
    }

    fn report_down(&mut self, cx: &mut TaskContext<'_>) {
        cx.effects.push(Effect::StopChecks(self.id().clone()));
        self.report.health.clear();
        self.report.readiness.clear();
        if !self.report_state(TaskState::Starting, "", cx) {
            self.queue_report(cx);
        }
        self.save_checkpoint(cx);
    }

    /// The backoff is over.
    pub(super) fn restart(&mut self, cx: &mut TaskContext<'_>) {
        self.phase = Phase::Restarting;
        cx.effects.push(Effect::Restart { task: self.id().clone(), host_ports: self.host_ports.to_vec() });
    }

    /// The container runs, perhaps again. A stop that came meanwhile, or that an earlier agent began, is carried out.
    pub(super) fn follow_start(&mut self, cx: &mut TaskContext<'_>) {
        self.report.is_cut_short = false;
        let Some(restarts) = &mut self.report.restarts else { return };
        match restarts.stage {
            RestartStage::Stopping => return self.control(&TaskControl::Stop { timeout_seconds: None }, cx),
            RestartStage::Running | RestartStage::Unproven => {}
            RestartStage::Restarting | RestartStage::Stopped => {
                restarts.starts = restarts.starts.wrapping_add(1);
                let is_loop = restarts.crashes_in_a_row > 1 && !mutants::is_enabled(Mutant::ServeCrashLoop);
                restarts.stage = if is_loop { RestartStage::Unproven } else { RestartStage::Running };
            }
        }
        self.report_results(cx);
    }

    /// Lets an unproven container serve if it has run for long enough; otherwise returns when it will have.
    pub(super) fn prove(&mut self, now: Timestamp) -> Option<Timestamp> {
        let due =
            self.started_at.filter(|_| self.stage() == RestartStage::Unproven)?.plus_millis(PROVEN_MILLIS);
        if due > now {
            return Some(due);
        }
        self.restarts().stage = RestartStage::Running;
        None
    }

    /// The container has not started. It waits for Docker for any time: only the masters know whether it can run elsewhere.
    pub(super) fn restart_failed(&mut self, error: &RuntimeError, cx: &mut TaskContext<'_>) {
        self.retries = match error {
            RuntimeError::Unavailable(_) | RuntimeError::Unconfirmed(_) => 0,
            RuntimeError::NotFound | RuntimeError::Unsupported(_) => REFUSALS_MAX,
            _ => self.retries + 1,
        };
        let message = truncate_message(&format!("Its container did not start again: {error}"));
        if self.is_kill_requested() || self.retries >= REFUSALS_MAX {
            let state = if self.is_kill_requested() { TaskState::Killed } else { TaskState::Gone };
            return self.end(state, &message, cx.now, cx);
        }
        self.phase = Phase::Down;
        self.timer = Some(cx.now.plus_millis(RETRY_MILLIS_MIN));
        if self.restarts().message != message {
            self.restarts().message = message;
            self.queue_report(cx);
        }
    }

    /// Stops, starts or restarts the container on request.
    pub(in crate::core) fn control(&mut self, control: &TaskControl, cx: &mut TaskContext<'_>) {
        let (stage, timeout_seconds) = match *control {
            TaskControl::Stop { .. } if self.phase == Phase::Down && !self.may_run => {
                (RestartStage::Stopped, None)
            }
            TaskControl::Stop { timeout_seconds } => (RestartStage::Stopping, timeout_seconds),
            TaskControl::Restart { timeout_seconds } => (RestartStage::Restarting, timeout_seconds),
            TaskControl::Start if self.phase != Phase::Running => (RestartStage::Restarting, None),
            TaskControl::Start | TaskControl::Signal { .. } => return,
        };
        self.restarts().stage = stage;
        self.restarts().crashes_in_a_row = 0;
        let grace_millis =
            timeout_seconds.map_or(self.usual_grace_millis(), |seconds| u64::from(seconds) * 1000);
        match self.phase {
            Phase::Running | Phase::Stopping if grace_millis == 0 => self.timer = Some(cx.now),
            Phase::Running => self.terminate(grace_millis, cx),
            Phase::Down => self.timer = (stage != RestartStage::Stopped).then_some(cx.now),
            _ => {}
        }
        if self.phase == Phase::Running {
            self.phase = Phase::Stopping;
        }
        self.report_down(cx);
    }
}
