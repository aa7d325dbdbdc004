//! The transitions of a task from its end until nothing is left of it.

use base::time::Timestamp;
use spec::task::fault::TaskFault;
use spec::wire::{TaskExit, TaskState, TotalUse};

use super::exit::{exit_outcome, truncate_message};
use super::kill::{EVICTED_MESSAGE, ID_TAKEN_MESSAGE, ISOLATED_MESSAGE, KILLED_EARLY_MESSAGE};
use super::{LocalTask, Phase, TaskContext};
use crate::core::effect::Effect;
use crate::core::launch_gate::LaunchStep;
use crate::task::Exit;

impl LocalTask {
    /// The task has exited, by itself or after a signal.
    pub(in crate::core) fn exited(&mut self, exit: &Exit, cx: &mut TaskContext<'_>) {
        if self.keep_exited(exit, cx) {
            return;
        }
        let has_own_cause =
            self.is_kill_requested() || self.causes().limit_exceeded.is_some() || exit.out_of_memory;
        if self.causes().is_machine_restart && !has_own_cause {
            return self.lost("It ended when the machine was restarted", true, cx);
        }
        if exit.engine_stopped && !has_own_cause {
            return self.lost("It ended when the Docker Engine was stopped", true, cx);
        }
        if matches!(self.phase, Phase::Running | Phase::Stopping | Phase::Killing | Phase::Unknown) {
            let (state, mut message) =
                match self.end_causes.as_mut().and_then(|causes| causes.limit_exceeded.take()) {
                    _ if self.is_isolated => (TaskState::Killed, ISOLATED_MESSAGE.to_owned()),
                    Some(message) if !self.is_kill_requested() => (TaskState::Failed, message),
                    _ => exit_outcome(exit, self.is_kill_requested().then_some(&self.causes().kill_reason)),
                };
            let mut used = exit.used;
            // The status of an app has advice of its own.
            if exit.out_of_memory
                && self.report.task.run().is_some()
                && let Some(mib) = self.app.as_ref().and_then(|app| app.memory_limit())
            {
                message += &format!(" ({mib} MiB): raise --mem, or `mem` in the definition");
                // It has had that much, whatever was measured.
                let at_limit = TotalUse { peak_bytes: (mib * 1024.0 * 1024.0) as u64, cpu_millis: 0 };
                used = Some(used.map_or(at_limit, |measured| measured.at_least(at_limit)));
            }
            self.report.fault = exit.fault.filter(|_| state == TaskState::Failed);
            self.report.passed = exit.passed;
            self.report.used = used.map(Box::new);
            self.report.exit = Some(TaskExit { code: exit.code, out_of_memory: exit.out_of_memory });
            self.end(state, &message, exit.at.unwrap_or(cx.now), cx);
        }
    }

    /// The task no longer exists in its runtime, and its exit status is unknown.
    pub(in crate::core) fn vanished(&mut self, cx: &mut TaskContext<'_>) {
        self.lost("Its container or process no longer exists", self.started_at.is_some(), cx);
    }

    /// The task has ended without a fault of its own.
    pub(in crate::core) fn lost(&mut self, message: &str, has_run: bool, cx: &mut TaskContext<'_>) {
        if !matches!(self.phase, Phase::Running | Phase::Stopping | Phase::Killing | Phase::Unknown) {
            return;
        }
        // The leader may not have heard of the start, and would take the task's new volumes for empty.
        self.report.exit = has_run.then_some(TaskExit { code: None, out_of_memory: false });
        let kill_requested = self.is_kill_requested();
        let state = if kill_requested { TaskState::Killed } else { TaskState::Gone };
        self.end(state, message, cx.now, cx);
    }

    /// Records the end of the task. Once it is on disk, it is reported until the leader acknowledges it.
    pub(in crate::core) fn end(
        &mut self,
        state: TaskState,
        message: &str,
        at: Timestamp,
        cx: &mut TaskContext<'_>,
    ) {
        if matches!(self.phase, Phase::Running | Phase::Killing) && !self.has_parts {
            cx.effects.push(Effect::StopChecks(self.id().clone()));
        }
        // A victim may have finished before the signal came.
        let is_evicted = std::mem::take(&mut self.is_evicted) && state != TaskState::Finished;
        let (state, message) = if self.has_lost_id {
            (self.report.exit, self.report.fault) = (None, None);
            (self.unstarted_state(), ID_TAKEN_MESSAGE)
        } else if is_evicted && !self.is_kill_requested() {
            self.report.fault = Some(TaskFault::MemoryPressure);
            (TaskState::Killed, EVICTED_MESSAGE)
        } else {
            (state, message)
        };
        // A report that was not sent yet would tell of the end before that is on disk.
        cx.reports.forget(self.report.seq);
        self.phase = Phase::Ending;
        self.timer = None;
        self.report.state = state;
        self.report.message = truncate_message(message);
        self.report.at = at;
        self.save_checkpoint(cx);
    }

    /// The leader has acknowledged the end: removes the container or process files of the task.
    pub(in crate::core) fn acknowledged(&mut self, cx: &mut TaskContext<'_>) {
        if self.phase != Phase::Ended {
            return;
        }
        cx.reports.forget(self.report.seq);
        self.phase = Phase::Removing;
        self.retries = 0;
        match self.runtime {
            // It is removed after its containers.
            _ if self.has_parts => {}
            Some(_) => self.remove(cx),
            None => self.finish_removal(cx),
        }
    }

    pub(super) fn remove(&self, cx: &mut TaskContext<'_>) {
        if let Some(runtime) = self.runtime {
            cx.effects.push(Effect::Remove { task: self.id().clone(), runtime });
        }
    }

    pub(in crate::core) fn finish_removal(&mut self, cx: &mut TaskContext<'_>) {
        self.phase = Phase::Removed;
        self.timer = None;
        cx.effects.push(Effect::DeleteCheckpoint(self.id().clone()));
    }

    /// The removal has completed.
    pub(in crate::core) fn removed(&mut self, cx: &mut TaskContext<'_>) {
        self.may_run = false;
        match self.phase {
            Phase::Removing => self.finish_removal(cx),
            Phase::CleaningUp if self.is_kill_requested() && self.launch_step() == LaunchStep::Fetch => {
                self.end_unstarted(cx);
            }
            Phase::CleaningUp if self.is_kill_requested() => {
                self.end(TaskState::Killed, KILLED_EARLY_MESSAGE, cx.now, cx);
            }
            Phase::CleaningUp => self.set_pending(),
            _ => {}
        }
    }

    /// The removal failed: it is tried again after a delay.
    pub(in crate::core) fn remove_failed(&mut self, cx: &mut TaskContext<'_>) {
        if matches!(self.phase, Phase::Removing | Phase::CleaningUp) {
            self.timer = Some(cx.now.plus_millis(self.next_backoff_millis()));
        }
    }
}
