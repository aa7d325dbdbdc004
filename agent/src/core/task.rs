//! The state machine of one task on this agent: how each event changes its phase and its report. Pure.
//!
//! ```text
//! Unknown    -> Accepted | Ending (a new task)
//!               | Running | Killing | CleaningUp | Ending (after a restart of the agent)
//! Accepted   -> Pending (its checkpoint is on disk) | Ending (killed)
//! Pending    -> Launching (the launch gate permits it) | Ending (killed)
//! Launching  -> Running | Pending (fetched, or the image is missing) | BackingOff (runtime unavailable)
//!               | Cancelling (killed) | Ending (the launch failed)
//! BackingOff -> Pending | Ending (killed)
//! Cancelling -> CleaningUp | Killing (it was started before it could be cancelled)
//! CleaningUp -> Pending | Ending (killed)
//! Running    -> Killing | Ending
//! Killing    -> Ending
//! Ending     -> Ended (its end is on disk) -> Removing (acknowledged) -> Removed
//! Removing   -> Ending (its id was given to a new task, whose end is reported)
//! ```
//!
//! A task without a checkpoint, such as a simulated one, passes through Accepted and Ending at once.
//!
//! It also turns an exit status into the final state and message. It never talks to a runtime: it yields effects.

use std::borrow::Cow;
use std::sync::Arc;

use spec::app::App;
use spec::devices::DeviceId;
use spec::ids::TaskId;
use spec::image::ImagePin;
use spec::job::Notice;
use spec::protocol::{
    InstanceIdentity, KILL_GRACE_MILLIS, RunTask, TaskExit, TaskReport, TaskRights, TaskState,
};
use spec::runtime::RuntimeKind;
use spec::time::Timestamp;
use spec::volumes::VolumeKey;

use super::checkpoint::{TaskCheckpoint, TaskStage};
use super::effect::{Effect, LaunchRequest};
use super::launch_gate::{LaunchStep, fetches_always};
use super::report_sequence::ReportSequence;
use crate::mutants::{self, Mutant};
use crate::runtime::{Exit, ObservedTask, RuntimeError, Signal};

/// First delay before an operation is repeated that the runtime could not carry out; doubles each time.
const RETRY_MILLIS_MIN: u64 = 1_000;
/// Longest such delay.
const RETRY_MILLIS_MAX: u64 = 30_000;
/// Time for which a launch is repeated here while the runtime is unavailable: long enough for a restart of
/// Docker. After that the task fails, so that the leader can start it on another machine.
const UNAVAILABLE_MILLIS_MAX: u64 = 15_000;
/// Interval at which SIGKILL is repeated until the task has ended.
const KILL_REPEAT_MILLIS: u64 = 10_000;
/// Message of a task that was killed before it ran.
const KILLED_EARLY_MESSAGE: &str = "Killed before it was started";
/// Message of a task that was not started because the agent still had another one with its id.
const ID_TAKEN_MESSAGE: &str =
    "The agent had another task with this id: the masters were restored from a backup that does not have it";
/// Message of a task that the agent has ended because it had no leader.
const ISOLATED_MESSAGE: &str = "Its agent had no leader for longer than its `stopAfterSeconds`";
/// Shortest interval between two progress reports of a launch.
const PROGRESS_MILLIS_MIN: u64 = 1_000;

/// The phase of a task on this agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Initial phase. A task restored from a checkpoint stays in it until its runtime has reported whether it
    /// exists.
    Unknown,
    /// New. It is launched and reported when its checkpoint is on disk, so that a restarted agent knows it.
    Accepted,
    /// The remains of an interrupted launch are being removed; then the task is launched, or ended if it was
    /// killed.
    CleaningUp,
    /// Waits for its launch: for a free launch slot, or for ports and resources of tasks that are being
    /// killed.
    Pending,
    /// Waits before the next launch attempt, because the runtime was unavailable.
    BackingOff,
    /// Its artifacts and image are being fetched, or the runtime is starting it.
    Launching,
    /// Its launch is being cancelled.
    Cancelling,
    /// The task is running.
    Running,
    /// The end was announced, and SIGTERM follows; or SIGTERM has been sent, and SIGKILL follows after the grace
    /// period.
    Killing,
    /// Ended. The end is reported when it is on disk, so that a restarted agent does not launch the task again.
    Ending,
    /// Ended; the leader has not acknowledged the end yet.
    Ended,
    /// The leader has acknowledged the end; the container or process files are being removed.
    Removing,
    /// Nothing is left of the task except its sandbox.
    Removed,
}

/// The parts of the core that a transition of a task may use.
pub(super) struct TaskContext<'a> {
    pub(super) now: Timestamp,
    pub(super) reports: &'a mut ReportSequence,
    pub(super) effects: &'a mut Vec<Effect>,
}

/// One task that this agent holds.
#[derive(Debug)]
pub(super) struct LocalTask {
    pub(super) app: Option<Arc<App>>,
    pub(super) host_ports: Box<[u16]>,
    /// The devices that the task has for itself.
    pub(super) devices: Box<[DeviceId]>,
    /// The persistent volumes of a job's instance. Those of an app's follow from the id of the task.
    pub(super) volumes: Option<Box<VolumeKey>>,
    /// See [`RunTask::has_data`].
    has_data: bool,
    /// See [`RunTask::image`].
    pub(super) image: Option<Box<ImagePin>>,
    /// See [`RunTask::staged_at`]; `None` while the masters have not said it.
    pub(super) staged_at: Option<Timestamp>,
    /// Whether the masters have given its id to a new task, see [`Self::lose_id`].
    has_lost_id: bool,
    /// `None` if nothing was ever started.
    pub(super) runtime: Option<RuntimeKind>,
    pub(super) phase: Phase,
    /// Which instance of a job with roles, or of an indexed app, the task is.
    pub(super) identity: Option<Arc<InstanceIdentity>>,
    /// Time from SIGTERM to SIGKILL; `None` until the kill of the task is requested.
    pub(super) kill_grace_millis: Option<u64>,
    /// See [`KillTask::reason`](spec::protocol::KillTask::reason).
    pub(super) kill_reason: Cow<'static, str>,
    /// Time at which SIGTERM follows, while the task is killed and has only got notice.
    pub(super) term_at: Option<Timestamp>,
    pub(super) started_at: Option<Timestamp>,
    pub(super) timer: Option<Timestamp>,
    /// See [`TaskCheckpoint::has_disk_limit`].
    pub(super) has_disk_limit: bool,
    /// What the task may do, and its secrets. They are not on disk, so a restarted agent does not know them.
    pub(super) rights: Option<Box<TaskRights>>,
    /// See [`TaskCheckpoint::has_rights`].
    pub(super) has_rights: bool,
    /// Its artifacts and its image are on this machine.
    is_fetched: bool,
    misses_image: bool,
    retries: u32,
    /// When the runtime was first asked to start the task, or could first not fetch for it.
    launched_at: Option<Timestamp>,
    /// Whether the runtime may have started the task without an answer. It is surely over once it is removed.
    pub(super) may_run: bool,
    progress_at: Option<Timestamp>,
    /// Why the agent itself has killed the task.
    limit_exceeded: Option<Box<str>>,
    /// Whether the agent itself has killed the task because it has no leader.
    pub(super) is_isolated: bool,
    /// Time at which the last report was queued.
    pub(super) reported_at: Timestamp,
    pub(super) report: TaskReport,
}

impl LocalTask {
    pub(super) fn new(task: TaskId, runtime: Option<RuntimeKind>, now: Timestamp) -> Self {
        Self {
            app: None,
            host_ports: Box::default(),
            devices: Box::default(),
            volumes: None,
            has_data: false,
            image: None,
            staged_at: None,
            has_lost_id: false,
            runtime,
            phase: Phase::Unknown,
            identity: None,
            kill_grace_millis: None,
            kill_reason: Cow::Borrowed(""),
            term_at: None,
            started_at: None,
            timer: None,
            has_disk_limit: false,
            rights: None,
            has_rights: false,
            is_fetched: false,
            misses_image: false,
            retries: 0,
            launched_at: None,
            may_run: false,
            progress_at: None,
            limit_exceeded: None,
            is_isolated: false,
            reported_at: now,
            report: TaskReport::new(task, 0, TaskState::Staging, now),
        }
    }

    pub(super) fn id(&self) -> &TaskId {
        &self.report.task
    }

    /// Records what the leader has chosen for the task.
    pub(super) fn set_allocated(&mut self, assignment: RunTask) {
        (self.host_ports, self.identity) = (assignment.host_ports.into(), assignment.identity);
        (self.devices, self.volumes) = (assignment.devices.into(), assignment.volumes.map(Box::new));
        (self.staged_at, self.has_data) = (assignment.staged_at, assignment.has_data);
        self.image = assignment.image;
    }

    /// Whether an assignment means this task, and not a new task that has got its id.
    pub(super) fn is_meant_by(&self, assignment: &RunTask) -> bool {
        self.staged_at.zip(assignment.staged_at).is_none_or(|(own, assigned)| own == assigned)
    }

    /// The key under which the task may have persistent volumes.
    pub(super) fn volume_key(&self) -> VolumeKey {
        VolumeKey::of_task(self.id(), self.volumes.as_deref())
    }

    /// Whether the task has to end before it does by itself: the leader wants that, or the agent has had no leader for too long.
    pub(super) fn is_kill_requested(&self) -> bool {
        self.kill_grace_millis.is_some()
    }

    /// Whether the task has ended, from this agent's point of view.
    pub(super) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ending | Phase::Ended | Phase::Removing | Phase::Removed)
    }

    /// Accepts a new task.
    pub(super) fn accept(&mut self, cx: &mut TaskContext<'_>) {
        self.phase = Phase::Accepted;
        self.save_checkpoint(cx);
    }

    /// The last checkpoint of the task is on disk: goes on with what has waited for it.
    pub(super) fn saved(&mut self, cx: &mut TaskContext<'_>) {
        match self.phase {
            Phase::Accepted => {
                self.report_state(TaskState::Staging, "", cx);
                // `launch_permitted_tasks` launches it, at once if nothing blocks it.
                self.set_pending();
            }
            Phase::Ending => {
                self.phase = Phase::Ended;
                if mutants::is_enabled(Mutant::ForgetEnding) {
                    return self.acknowledged(cx);
                }
                self.queue_report(cx);
            }
            _ => {}
        }
    }

    /// What a leader may know of the task when a session opens; `None` if nothing.
    pub(super) fn opening_report(&self) -> Option<TaskReport> {
        match self.phase {
            Phase::Accepted | Phase::Removing => None,
            // The end of the task is not on disk. A report with the number 0 only names the task, so that it does not count as
            // lost.
            Phase::Ending => Some(TaskReport::new(self.id().clone(), 0, TaskState::Staging, self.report.at)),
            _ => Some(self.report.clone()),
        }
    }

    /// Marks the task, of which nothing exists yet, to be launched as soon as the launch gate permits.
    pub(super) fn set_pending(&mut self) {
        self.phase = Phase::Pending;
        self.timer = None;
    }

    /// The current or next step of the launch.
    pub(super) fn launch_step(&self) -> LaunchStep {
        let fetches = self.misses_image || self.app.as_ref().is_some_and(|app| fetches_always(app));
        if fetches && !self.is_fetched && !self.is_hollow() { LaunchStep::Fetch } else { LaunchStep::Start }
    }

    /// Begins the next step of the launch. Nothing of the task may exist yet.
    pub(super) fn launch(&mut self, cx: &mut TaskContext<'_>) {
        let (Some(app), Some(runtime)) = (self.app.clone(), self.runtime) else {
            return self.end(TaskState::Gone, "Its definition was lost", cx.now, cx);
        };
        if self.has_rights && self.rights.is_none() {
            let message = "The agent restarted before it was started";
            return self.end(TaskState::Dropped, message, cx.now, cx);
        }
        self.phase = Phase::Launching;
        let request = LaunchRequest {
            task: self.id().clone(),
            runtime,
            app,
            host_ports: self.host_ports.to_vec(),
            identity: self.identity.clone(),
            rights: self.rights.clone(),
            devices: self.devices.to_vec(),
            volumes: self.volumes.as_deref().cloned(),
            has_data: self.has_data,
            image: self.image.clone(),
        };
        cx.effects.push(match self.launch_step() {
            LaunchStep::Fetch => Effect::Fetch(request),
            LaunchStep::Start => {
                self.launched_at.get_or_insert(cx.now);
                Effect::Start(request)
            }
        });
    }

    /// Artifacts and image are on this machine: the task can be started as soon as the launch gate permits.
    pub(super) fn fetched(&mut self, cx: &mut TaskContext<'_>) {
        match self.phase {
            Phase::Launching => {
                self.is_fetched = true;
                self.launched_at = None;
                self.set_pending();
            }
            Phase::Cancelling => self.clean_up(cx),
            _ => {}
        }
    }

    /// Reports a progress message of the launch, at most one per [`PROGRESS_MILLIS_MIN`].
    pub(super) fn progress(&mut self, message: &str, cx: &mut TaskContext<'_>) {
        let recent = self.progress_at.is_some_and(|at| cx.now.millis_since(at) < PROGRESS_MILLIS_MIN);
        if self.phase == Phase::Launching && !recent {
            self.progress_at = Some(cx.now);
            self.report_state(TaskState::Staging, message, cx);
        }
    }

    /// The runtime has started the task.
    pub(super) fn started(&mut self, found: ObservedTask, cx: &mut TaskContext<'_>) {
        if matches!(self.phase, Phase::Launching | Phase::Cancelling) {
            // The clock of the runtime may differ from that of the agent, by which checks are judged.
            self.on_running(ObservedTask { started_at: Some(cx.now), ..found }, cx);
        }
    }

    /// Awaits the exit of a running task and checks its health, or kills it if a kill was requested meanwhile.
    pub(super) fn on_running(&mut self, found: ObservedTask, cx: &mut TaskContext<'_>) {
        self.phase = Phase::Running;
        self.timer = None;
        (self.retries, self.may_run) = (0, false);
        // It is not launched again.
        (self.rights, self.image) = (None, None);
        let changed = self.report.addresses != found.addresses || self.report.image != found.image;
        (self.report.addresses, self.report.image) = (found.addresses, found.image);
        // A recovered task has started in the future if the clock was set back since.
        self.started_at = Some(found.started_at.or(self.started_at).unwrap_or(cx.now).min(cx.now));
        if let Some(runtime) = self.runtime {
            cx.effects.push(Effect::AwaitExit { task: self.id().clone(), runtime });
        }
        self.save_checkpoint(cx);
        let term_at = self.term_at.filter(|at| *at > cx.now);
        match self.kill_grace_millis {
            // It got notice before the agent was restarted.
            Some(_) if term_at.is_some() => {
                (self.phase, self.timer) = (Phase::Killing, term_at);
                self.report_state(TaskState::Killing, "", cx);
            }
            Some(grace_millis) => self.begin_kill(grace_millis, None, cx),
            None => {
                self.start_checks(cx);
                if !self.report_state(TaskState::Running, "", cx) && changed {
                    self.queue_report(cx);
                }
            }
        }
    }

    /// The launch failed: it is repeated for a while if the runtime was unavailable, otherwise the task ends.
    pub(super) fn launch_failed(&mut self, error: &RuntimeError, cx: &mut TaskContext<'_>) {
        let unavailable_millis = cx.now.millis_since(*self.launched_at.get_or_insert(cx.now));
        self.may_run |= matches!(error, RuntimeError::Unconfirmed(_));
        match (self.phase, error) {
            (Phase::Cancelling, _) => self.clean_up(cx),
            // Its job decides whether it may run a second time.
            (Phase::Launching, RuntimeError::Unconfirmed(reason)) if self.id().run().is_some() => {
                self.end(TaskState::Gone, &format!("It may have run: {reason}"), cx.now, cx);
            }
            (Phase::Launching, RuntimeError::Unavailable(reason) | RuntimeError::Unconfirmed(reason))
                if unavailable_millis < UNAVAILABLE_MILLIS_MAX =>
            {
                self.phase = Phase::BackingOff;
                self.timer = Some(cx.now.plus_millis(self.next_backoff_millis()));
                self.report_state(TaskState::Staging, &format!("{reason}; trying again"), cx);
            }
            // Not a fault of the task: it may start on another machine, and a release goes on.
            (Phase::Launching, RuntimeError::Unavailable(reason) | RuntimeError::Unconfirmed(reason)) => {
                self.end(TaskState::Dropped, reason, cx.now, cx);
            }
            // Not a fault of the task either: every task has these files.
            (Phase::Launching, error) if error.is_fault_of_disk(self.launch_step() == LaunchStep::Start) => {
                self.end(TaskState::Dropped, &error.to_string(), cx.now, cx);
            }
            (Phase::Launching, RuntimeError::NotFetched) if !self.is_fetched => {
                self.misses_image = true;
                // The pull may take long, and is no time without a runtime.
                self.launched_at = None;
                self.set_pending();
            }
            (Phase::Launching, RuntimeError::Unsupported(reason)) => {
                self.end(TaskState::Error, reason, cx.now, cx);
            }
            (Phase::Launching, error) => self.end(TaskState::Failed, &error.to_string(), cx.now, cx),
            _ => {}
        }
    }

    /// The launch was cancelled before the task was running.
    pub(super) fn launch_cancelled(&mut self, cx: &mut TaskContext<'_>) {
        if self.phase == Phase::Cancelling {
            self.clean_up(cx);
        }
    }

    /// Removes what a launch may have left behind; the task is launched or ended afterwards.
    pub(super) fn clean_up(&mut self, cx: &mut TaskContext<'_>) {
        self.phase = Phase::CleaningUp;
        self.timer = None;
        self.remove(cx);
    }

    fn remove(&self, cx: &mut TaskContext<'_>) {
        if let Some(runtime) = self.runtime {
            cx.effects.push(Effect::Remove { task: self.id().clone(), runtime });
        }
    }

    /// Kills the task, unless it has ended: with notice if its end is planned, then with SIGTERM, and with SIGKILL after
    /// the grace period. A second kill can only shorten the grace period; without notice it is carried out at once.
    pub(super) fn kill(&mut self, grace_millis: u64, notice: Option<Notice>, cx: &mut TaskContext<'_>) {
        if self.has_ended() {
            return;
        }
        let already_requested = self.is_kill_requested();
        self.kill_grace_millis = Some(self.kill_grace_millis.unwrap_or(u64::MAX).min(grace_millis));
        match self.phase {
            Phase::Running => self.begin_kill(grace_millis, notice, cx),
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
    pub(super) fn stop_after_millis(&self) -> Option<u64> {
        self.app.as_ref().filter(|_| !self.has_ended())?.stop_after_millis()
    }

    /// Returns the time from SIGTERM to SIGKILL after this time without a leader; `None` if the task runs on.
    pub(super) fn isolated_grace_millis(&self, silence_millis: u64) -> Option<u64> {
        self.app.as_ref()?.isolated_grace_millis(silence_millis)
    }

    /// Ends the task if the agent has had no leader for [`Self::stop_after_millis`].
    pub(super) fn end_isolated(&mut self, silence_millis: u64, cx: &mut TaskContext<'_>) {
        if let Some(grace_millis) = self.isolated_grace_millis(silence_millis) {
            self.is_isolated = true;
            self.kill(grace_millis, None, cx);
        }
    }

    /// Ends a killed task that was surely not started: its image was still being pulled, for example.
    fn end_unstarted(&mut self, cx: &mut TaskContext<'_>) {
        self.end(self.unstarted_state(), KILLED_EARLY_MESSAGE, cx.now, cx);
    }

    /// The final state of a task that was surely not started. A run may need another task then, whatever its restart policy
    /// is.
    fn unstarted_state(&self) -> TaskState {
        if self.id().run().is_some() { TaskState::Dropped } else { TaskState::Killed }
    }

    /// Ends this task: the masters do not know it, and have given its id to a new task. The end is reported as that of the new
    /// task, which was not started, and the masters start a further task under the next id. If this task has ended already,
    /// its end is reported again, because the masters may have received it before they placed the new task.
    pub(super) fn lose_id(&mut self, cx: &mut TaskContext<'_>) {
        self.has_lost_id = true;
        if self.has_ended() {
            self.end_unstarted(cx);
        } else {
            self.kill_unknown(cx);
        }
    }

    /// Kills the task, of which the masters know nothing.
    pub(super) fn kill_unknown(&mut self, cx: &mut TaskContext<'_>) {
        let grace_millis = self.app.as_ref().map_or(KILL_GRACE_MILLIS, |app| app.kill_grace_millis());
        self.kill(grace_millis, None, cx);
    }

    fn begin_kill(&mut self, grace_millis: u64, notice: Option<Notice>, cx: &mut TaskContext<'_>) {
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
    fn terminate(&mut self, grace_millis: u64, cx: &mut TaskContext<'_>) {
        self.term_at = None;
        self.signal(Signal::Term, cx);
        self.timer = Some(cx.now.plus_millis(grace_millis));
    }

    fn signal(&self, signal: Signal, cx: &mut TaskContext<'_>) {
        if let Some(runtime) = self.runtime {
            cx.effects.push(Effect::Signal { task: self.id().clone(), runtime, signal });
        }
    }

    /// The task has exited, by itself or after a signal.
    pub(super) fn exited(&mut self, exit: &Exit, cx: &mut TaskContext<'_>) {
        let has_own_cause = self.is_kill_requested() || self.limit_exceeded.is_some() || exit.out_of_memory;
        if exit.engine_stopped && !has_own_cause {
            return self.lost("It ended when the Docker Engine was stopped", cx);
        }
        if matches!(self.phase, Phase::Running | Phase::Killing | Phase::Unknown) {
            let (state, message) = match self.limit_exceeded.take() {
                _ if self.is_isolated => (TaskState::Killed, ISOLATED_MESSAGE.to_owned()),
                Some(message) if !self.is_kill_requested() => (TaskState::Failed, message.into()),
                _ => exit_outcome(exit, self.is_kill_requested().then_some(&*self.kill_reason)),
            };
            self.report.exit = Some(TaskExit { code: exit.code, out_of_memory: exit.out_of_memory });
            self.end(state, &message, exit.at.unwrap_or(cx.now), cx);
        }
    }

    /// The kernel has killed so many processes of the running task until now because it used up its memory.
    pub(super) fn memory_kills(&mut self, count: u32, cx: &mut TaskContext<'_>) {
        if self.phase == Phase::Running && count > self.report.memory_kills {
            self.report.memory_kills = count;
            self.queue_report(cx);
        }
    }

    /// The most that the sandbox may take, in MiB. As with Marathon, a `disk` of 0 is no limit.
    pub(super) fn disk_limit_mib(&self) -> Option<u64> {
        let limit = self.app.as_ref()?.resources().disk_mib;
        (limit > 0 && self.has_disk_limit && !self.is_hollow()).then_some(limit)
    }

    /// The sandbox breaks its limit: kills the task at once, because it may be filling the disk.
    pub(super) fn disk_limit_exceeded(&mut self, reason: &str, cx: &mut TaskContext<'_>) {
        if self.phase == Phase::Running && self.disk_limit_mib().is_some() {
            self.limit_exceeded = Some(format!("Disk limit exceeded: {reason}").into());
            self.signal(Signal::Kill, cx);
        }
    }

    /// The task no longer exists in its runtime, and its exit status is unknown.
    pub(super) fn vanished(&mut self, cx: &mut TaskContext<'_>) {
        self.lost("Its container or process no longer exists", cx);
    }

    /// The task has ended without a fault of its own.
    pub(super) fn lost(&mut self, message: &str, cx: &mut TaskContext<'_>) {
        if !matches!(self.phase, Phase::Running | Phase::Killing | Phase::Unknown) {
            return;
        }
        let kill_requested = self.is_kill_requested();
        let state = if kill_requested { TaskState::Killed } else { TaskState::Gone };
        self.end(state, message, cx.now, cx);
    }

    /// Records the end of the task. Once it is on disk, it is reported until the leader acknowledges it.
    pub(super) fn end(&mut self, state: TaskState, message: &str, at: Timestamp, cx: &mut TaskContext<'_>) {
        if matches!(self.phase, Phase::Running | Phase::Killing) {
            cx.effects.push(Effect::StopChecks(self.id().clone()));
        }
        let (state, message) = if self.has_lost_id {
            self.report.exit = None;
            (self.unstarted_state(), ID_TAKEN_MESSAGE)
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
    pub(super) fn acknowledged(&mut self, cx: &mut TaskContext<'_>) {
        if self.phase != Phase::Ended {
            return;
        }
        cx.reports.forget(self.report.seq);
        self.phase = Phase::Removing;
        self.retries = 0;
        if self.runtime.is_some() { self.remove(cx) } else { self.finish_removal(cx) }
    }

    fn finish_removal(&mut self, cx: &mut TaskContext<'_>) {
        self.phase = Phase::Removed;
        self.timer = None;
        cx.effects.push(Effect::DeleteCheckpoint(self.id().clone()));
    }

    /// The removal has completed.
    pub(super) fn removed(&mut self, cx: &mut TaskContext<'_>) {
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
    pub(super) fn remove_failed(&mut self, cx: &mut TaskContext<'_>) {
        if matches!(self.phase, Phase::Removing | Phase::CleaningUp) {
            self.timer = Some(cx.now.plus_millis(self.next_backoff_millis()));
        }
    }

    fn next_backoff_millis(&mut self) -> u64 {
        self.retries = self.retries.saturating_add(1);
        (RETRY_MILLIS_MIN << (self.retries - 1).min(10)).min(RETRY_MILLIS_MAX)
    }

    /// Moves the timer, the start from which the grace period of health checks is measured, and that from which a launch
    /// is repeated.
    pub(super) fn postpone(&mut self, millis: u64) {
        let times = [&mut self.timer, &mut self.term_at, &mut self.started_at, &mut self.launched_at];
        for at in times.into_iter().flatten() {
            *at = at.plus_millis(millis);
        }
    }

    /// Handles the expired timer of the current phase.
    pub(super) fn on_timer(&mut self, cx: &mut TaskContext<'_>) {
        self.timer = None;
        match self.phase {
            Phase::BackingOff => self.set_pending(),
            Phase::Running => self.report_results(cx),
            Phase::CleaningUp | Phase::Removing => self.remove(cx),
            Phase::Killing if self.term_at.is_some() => {
                self.terminate(self.kill_grace_millis.unwrap_or(KILL_GRACE_MILLIS), cx);
            }
            Phase::Killing => {
                self.signal(Signal::Kill, cx);
                self.timer = Some(cx.now.plus_millis(KILL_REPEAT_MILLIS));
            }
            _ => {}
        }
    }

    /// Adds the definition to a task that was found running without one.
    pub(super) fn set_definition(&mut self, app: Arc<App>, assignment: RunTask, cx: &mut TaskContext<'_>) {
        if self.app.is_some() || self.has_ended() {
            return;
        }
        self.app = Some(app);
        self.set_allocated(assignment);
        self.save_checkpoint(cx);
        if self.phase == Phase::Running {
            self.start_checks(cx);
        }
    }

    /// Queues a report if state or message differ from the last report; returns whether they did.
    pub(super) fn report_state(&mut self, state: TaskState, message: &str, cx: &mut TaskContext<'_>) -> bool {
        let message = truncate_message(message);
        if self.report.seq != 0 && self.report.state == state && self.report.message == message {
            return false;
        }
        if self.report.state != state {
            self.report.at = cx.now;
        }
        self.report.state = state;
        self.report.message = message;
        self.queue_report(cx);
        true
    }

    pub(super) fn queue_report(&mut self, cx: &mut TaskContext<'_>) {
        self.reported_at = cx.now;
        cx.reports.assign_number(&mut self.report);
    }

    /// Writes what a restarted agent needs to recover the task; [`Self::saved`] follows. Simulated tasks do not outlive the
    /// agent.
    pub(super) fn save_checkpoint(&mut self, cx: &mut TaskContext<'_>) {
        if self.runtime == Some(RuntimeKind::Hollow) || (self.app.is_none() && self.runtime.is_none()) {
            return self.saved(cx);
        }
        let stage = match (self.phase, self.started_at) {
            (Phase::Ending, _) => {
                TaskStage::Ended(self.report.state, self.report.message.clone(), self.report.at)
            }
            (_, Some(at)) => TaskStage::Started(at),
            (_, None) => TaskStage::Accepted,
        };
        cx.effects.push(Effect::SaveCheckpoint(Box::new(TaskCheckpoint {
            task: self.id().clone(),
            app: self.app.clone(),
            host_ports: self.host_ports.to_vec(),
            runtime: self.runtime,
            kill_grace_millis: self.kill_grace_millis,
            stage,
            exit: self.report.exit,
            has_disk_limit: self.has_disk_limit,
            has_rights: self.has_rights,
            identity: self.identity.clone(),
            term_at: self.term_at,
            devices: self.devices.to_vec(),
            volumes: self.volumes.as_deref().cloned(),
            staged_at: self.staged_at,
            kill_reason: self.kill_reason.clone(),
            health: self.report.health.clone(),
            readiness: self.report.readiness.clone(),
            image: self.image.clone(),
        })));
    }
}

/// Longest message that is kept, in characters: it is part of every report of the task.
const MESSAGE_CHARS_MAX: usize = 1024;
/// By shell convention, exit codes above this are 128 plus a signal number.
const SIGNAL_BASE: i32 = 128;
/// Largest signal number on Linux.
const SIGNAL_MAX: i32 = 64;

/// The final state and message of a task that exited. `kill_reason`: why the leader had asked for its end, if it had; empty if it
/// has not said why.
pub fn exit_outcome(exit: &Exit, kill_reason: Option<&str>) -> (TaskState, String) {
    if let Some(reason) = kill_reason {
        let reason = if reason.is_empty() { "on request" } else { reason };
        return (TaskState::Killed, truncate_message(&format!("Killed {reason}: {}", exit_message(exit))));
    }
    let finished = exit.code == Some(0) && !exit.out_of_memory;
    (if finished { TaskState::Finished } else { TaskState::Failed }, truncate_message(&exit_message(exit)))
}

/// Describes how a task ended: with the runtime's message if it has one, else with words that are the same for
/// all runtimes.
pub fn exit_message(exit: &Exit) -> String {
    match exit.code {
        _ if exit.out_of_memory => "Memory limit exceeded".to_owned(),
        _ if !exit.message.trim().is_empty() => exit.message.trim().to_owned(),
        None => "Ended with an unknown exit status".to_owned(),
        Some(code) if (SIGNAL_BASE + 1..=SIGNAL_BASE + SIGNAL_MAX).contains(&code) => {
            format!("Command exited with status {code} (signal {})", code - SIGNAL_BASE)
        }
        Some(code) => format!("Command exited with status {code}"),
    }
}

/// The message, truncated to the length that reports keep.
pub fn truncate_message(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_and_kill_request_decide_on_the_final_state() {
        let exit = |code, out_of_memory, message: &str| Exit {
            code,
            out_of_memory,
            message: message.into(),
            ..Exit::default()
        };
        let (finished, failed, killed) = (TaskState::Finished, TaskState::Failed, TaskState::Killed);
        for (exit, kill_reason, state, message) in [
            (exit(Some(0), false, ""), None, finished, "Command exited with status 0"),
            (exit(Some(1), false, ""), None, failed, "Command exited with status 1"),
            (exit(Some(137), false, ""), None, failed, "Command exited with status 137 (signal 9)"),
            (exit(Some(255), false, ""), None, failed, "Command exited with status 255"),
            (exit(Some(127), false, "no such file"), None, failed, "no such file"),
            (exit(Some(0), true, ""), None, failed, "Memory limit exceeded"),
            (exit(None, false, ""), None, failed, "Ended with an unknown exit status"),
            (exit(Some(0), false, ""), Some(""), killed, "Killed on request: Command exited with status 0"),
            (
                exit(Some(137), false, ""),
                Some("since its agent is drained"),
                killed,
                "Killed since its agent is drained: Command exited with status 137 (signal 9)",
            ),
        ] {
            assert_eq!(exit_outcome(&exit, kill_reason), (state, message.to_owned()));
        }
        assert_eq!(exit_outcome(&exit(Some(1), false, &"x".repeat(9999)), None).1.len(), MESSAGE_CHARS_MAX);
    }
}
