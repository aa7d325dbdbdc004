//! The transitions that kill a task: on request, without a leader, or because its id is taken.

use spec::app::{App, KILL_GRACE_MILLIS, VOLUME_GRACE_MILLIS};
use spec::job::Notice;
use spec::wire::TaskState;

use super::{LocalTask, Phase, TaskContext};
use crate::core::effect::Effect;
use crate::task::Signal;

/// Message of a task that was killed before it ran.
pub(in crate::core) const KILLED_EARLY_MESSAGE: &str = "Killed before it was started";
/// Message of a task that was not started because the agent still had another one with its id.
pub(super) const ID_TAKEN_MESSAGE: &str =
    "The agent had another task with this id: the masters were restored from a backup that does not have it";
/// Message of a task that the agent has ended because it had no leader.
pub(in crate::core) const ISOLATED_MESSAGE: &str =
    "Its agent had no leader for longer than its `stopAfterSeconds`";
/// Message of a best-effort task that the agent has evicted.
pub(super) const EVICTED_MESSAGE: &str = "Evicted, since its agent was short of memory";

impl LocalTask {
    /// Kills the task, unless it has ended: with notice if its end is planned, then with SIGTERM, and with SIGKILL after
    /// the grace period. A second kill can only shorten the grace period; without notice it is carried out at once.
    pub(in crate::core) fn kill(
        &mut self,
        grace_millis: u64,
        notice: Option<Notice>,
        cx: &mut TaskContext<'_>,
    ) {
        if self.has_ended() {
            return;
        }
        let already_requested = self.is_kill_requested();
        self.kill_grace_millis = Some(self.kill_grace_millis.unwrap_or(u64::MAX).min(grace_millis));
        match self.phase {
            // Its containers get the signals.
            Phase::Launching | Phase::Running | Phase::Killing if self.has_parts => {}
            Phase::Down => self.end(TaskState::Killed, "Killed while its container was down", cx.now, cx),
            Phase::Running | Phase::Stopping => self.begin_kill(grace_millis, notice, cx),
            Phase::Killing if self.term_at.is_some() && notice.is_none() => {
                self.terminate(self.kill_grace_millis.unwrap_or(grace_millis), cx);
            }
            Phase::Killing if self.term_at.is_some() => {}
            Phase::Killing => self.timer = self.timer.min(Some(cx.now.plus_millis(grace_millis))),
            Phase::Accepted | Phase::BackingOff | Phase::Pending => self.end_unstarted(cx),
            Phase::Launching => {
                self.phase = Phase::Cancelling;
                cx.effects.push(Effect::CancelLaunch(self.id().clone()));
                self.report_state(TaskState::Killing, "", cx);
            }
            // A hook may never end.
            Phase::Restarting if self.app.as_ref().is_some_and(|app| app.has_start_hooks()) => {
                cx.effects.push(Effect::CancelLaunch(self.id().clone()));
                self.report_state(TaskState::Killing, "", cx);
            }
            _ => {
                self.report_state(TaskState::Killing, "", cx);
            }
        }
        if !already_requested && !self.has_ended() {
            self.save_checkpoint(cx);
        }
    }

    /// Returns the time without a leader after which the agent ends the task (`stopAfterSeconds`); `None` if it runs on, or
    /// has ended.
    pub(in crate::core) fn stop_after_millis(&self) -> Option<u64> {
        self.app.as_ref().filter(|_| !self.has_ended())?.stop_after_millis()
    }

    /// Returns the time from SIGTERM to SIGKILL after this time without a leader; `None` if the task runs on.
    pub(in crate::core) fn isolated_grace_millis(&self, silence_millis: u64) -> Option<u64> {
        self.app.as_ref()?.isolated_grace_millis(silence_millis)
    }

    /// Ends the task if the agent has had no leader for [`Self::stop_after_millis`].
    pub(in crate::core) fn end_isolated(&mut self, silence_millis: u64, cx: &mut TaskContext<'_>) {
        if let Some(grace_millis) = self.isolated_grace_millis(silence_millis) {
            self.is_isolated = true;
            self.kill(grace_millis, None, cx);
        }
    }

    /// Ends a killed task that was surely not started: its image was still being pulled, for example.
    pub(super) fn end_unstarted(&mut self, cx: &mut TaskContext<'_>) {
        self.end(self.unstarted_state(), KILLED_EARLY_MESSAGE, cx.now, cx);
    }

    /// The final state of a task that was surely not started. A run may need another task then, whatever its restart policy
    /// is.
    pub(in crate::core) fn unstarted_state(&self) -> TaskState {
        if self.id().run().is_some() { TaskState::Dropped } else { TaskState::Killed }
    }

    /// Ends this task: the masters do not know it, and have given its id to a new task. The end is reported as that of the new
    /// task, which was not started, and the masters start a further task under the next id. If this task has ended already,
    /// its end is reported again, because the masters may have received it before they placed the new task.
    pub(in crate::core) fn lose_id(&mut self, cx: &mut TaskContext<'_>) {
        self.has_lost_id = true;
        if self.has_ended() {
            self.end_unstarted(cx);
        } else {
            self.kill_unknown(cx);
        }
    }

    /// Kills the task, of which the masters know nothing.
    pub(in crate::core) fn kill_unknown(&mut self, cx: &mut TaskContext<'_>) {
        self.kill(self.usual_grace_millis(), None, cx);
    }

    /// Whether the task can write to a volume of its definition, or to a `VOLUME` of its image.
    fn has_writable_volume(&self) -> bool {
        self.app.as_deref().is_some_and(App::has_writable_volume)
            || self.report.image.as_ref().is_some_and(|image| image.anonymous_volume.is_some())
    }

    /// Returns the time from SIGTERM to SIGKILL by the task's definition and its image.
    pub(in crate::core) fn usual_grace_millis(&self) -> u64 {
        match self.app.as_ref().and_then(|app| app.task_kill_grace_period_seconds) {
            Some(seconds) => u64::from(seconds) * 1000,
            None if self.has_writable_volume() => VOLUME_GRACE_MILLIS,
            None => KILL_GRACE_MILLIS,
        }
    }

    /// Returns the same for a kill that the leader has ordered with this time. The leader doesn't know the volumes of the image.
    pub(in crate::core) fn ordered_grace_millis(&self, ordered_millis: u64) -> u64 {
        if self.has_writable_volume() {
            ordered_millis.max(self.usual_grace_millis())
        } else {
            ordered_millis
        }
    }

    /// The grace period is over: sends SIGKILL, and notes if that may have cut the task's writes short.
    pub(super) fn force_end(&mut self, cx: &mut TaskContext<'_>) {
        let has_had_time = self.kill_grace_millis != Some(0) && self.usual_grace_millis() > 0;
        self.report.is_cut_short = has_had_time && self.has_writable_volume();
        self.signal(Signal::Kill, cx);
    }

    pub(super) fn begin_kill(&mut self, grace_millis: u64, notice: Option<Notice>, cx: &mut TaskContext<'_>) {
        self.phase = Phase::Killing;
        cx.effects.push(Effect::StopChecks(self.id().clone()));
        match notice {
            Some(notice) => {
                self.signal(Signal::Notice(notice.signal), cx);
                self.term_at = Some(cx.now.plus_millis(notice.millis()));
                self.timer = self.term_at;
            }
            None => self.terminate(grace_millis, cx),
        }
        self.report_state(TaskState::Killing, "", cx);
    }

    /// Sends SIGTERM. SIGKILL follows after the grace period.
    pub(super) fn terminate(&mut self, grace_millis: u64, cx: &mut TaskContext<'_>) {
        self.term_at = None;
        self.signal(Signal::Term, cx);
        self.timer = Some(cx.now.plus_millis(grace_millis));
    }

    pub(in crate::core) fn signal(&self, signal: Signal, cx: &mut TaskContext<'_>) {
        if let Some(runtime) = self.own_runtime() {
            cx.effects.push(Effect::Signal { task: self.id().clone(), runtime, signal });
        }
    }

    /// The most that the sandbox may take, in MiB. As with Marathon, a `disk` of 0 is no limit. The sandbox of a task with
    /// several containers has their ephemeral volumes, which the default `disk` of Marathon's executor alone must not limit.
    pub(in crate::core) fn disk_limit_mib(&self) -> Option<u64> {
        let template = self.app.as_ref()?.template();
        let is_running = self.phase == Phase::Running || (self.has_parts && self.phase == Phase::Launching);
        let is_limited = is_running && self.has_disk_limit && !self.is_hollow();
        let limit = template.resources().disk_mib;
        (is_limited && limit > 0 && template.containers().any(|it| it.resources().disk > 0.0))
            .then_some(limit)
    }

    /// The sandbox breaks its limit: kills the task at once, because it may be filling the disk.
    pub(in crate::core) fn disk_limit_exceeded(&mut self, reason: &str, cx: &mut TaskContext<'_>) {
        if self.disk_limit_mib().is_some() {
            self.causes_mut().limit_exceeded = Some(format!("Disk limit exceeded: {reason}"));
            self.signal(Signal::Kill, cx);
        }
    }
}
