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
//! A task that restarts in place has three more ([`restart`]).
//!
//! A task with several containers has fewer phases, and follows them ([`super::composite`]).
//!
//! It never talks to a runtime: it yields effects.

mod checks;
mod end;
pub(super) mod exit;
pub(super) mod kill;
mod launch;
mod restart;

use std::sync::Arc;

use base::backoff::Backoff;
use base::ids::TaskId;
use base::time::Timestamp;
use spec::app::App;
use spec::app::KILL_GRACE_MILLIS;
use spec::app::devices::DeviceId;
use spec::job::InstanceIdentity;
use spec::task::fault::TaskFault;
use spec::task::image::ImagePin;
use spec::task::runtime::RuntimeKind;
use spec::task::volumes::{SharedCopy, VolumeKey};
use spec::wire::{GangPeers, RunTask, TaskReport, TaskRights, TaskState};

use self::exit::truncate_message;
use super::checkpoint::{TaskCheckpoint, TaskStage};
use super::effect::Effect;
use super::report_sequence::ReportSequence;
use crate::mutants::{self, Mutant};

/// First delay before an operation is repeated that the runtime could not carry out.
const RETRY_MILLIS_MIN: u64 = 1_000;
const RETRIES: Backoff = Backoff::from_millis(RETRY_MILLIS_MIN, 30_000);
/// Interval at which SIGKILL is repeated until the task has ended.
const KILL_REPEAT_MILLIS: u64 = 10_000;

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
    /// Its container has got SIGTERM on request, and is kept.
    Stopping,
    /// Its container has exited, and waits for the backoff or for a request.
    Down,
    /// Its container is being started again.
    Restarting,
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
    pub(super) has_data: bool,
    /// Behind one pointer, since few tasks have any and the size of this struct counts.
    pub(super) extras: Option<Box<LaunchExtras>>,
    /// See [`RunTask::staged_at`]; `None` while the masters have not said it.
    pub(super) staged_at: Option<Timestamp>,
    /// Whether the masters have given its id to a new task, see [`Self::lose_id`].
    has_lost_id: bool,
    /// `None` if nothing was ever started.
    pub(super) runtime: Option<RuntimeKind>,
    pub(super) phase: Phase,
    /// Whether it starts nothing itself, since its containers are tasks of their own. It has no runtime unless it is simulated.
    pub(super) has_parts: bool,
    /// Whether its containers wait for the leader, which sends the rights again to a restarted agent.
    pub(super) awaits_rights: bool,
    /// Which instance of a job with roles, or of an indexed app, the task is.
    pub(super) identity: Option<Arc<InstanceIdentity>>,
    /// Time from SIGTERM to SIGKILL; `None` until the kill of the task is requested.
    pub(super) kill_grace_millis: Option<u64>,
    /// Why it ends, if anybody has said so. The pointer is thin, since the size of this struct counts.
    end_causes: Option<Box<EndCauses>>,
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
    retries: u16,
    /// When the runtime was first asked to start the task, or could first not fetch for it.
    launched_at: Option<Timestamp>,
    /// Whether the runtime may have started the task without an answer. It is surely over once it is removed.
    pub(super) may_run: bool,
    has_reported_progress: bool,
    /// Whether the agent itself has killed the task because it has no leader.
    pub(super) is_isolated: bool,
    /// Whether the agent itself has killed the task because memory was short.
    pub(super) is_evicted: bool,
    /// Time at which the last report was queued.
    pub(super) reported_at: Timestamp,
    pub(super) report: TaskReport,
}

/// What the leader sends only with some tasks that are about to be launched.
#[derive(Debug)]
pub(super) struct LaunchExtras {
    image: Option<Box<ImagePin>>,
    peers: Option<Arc<GangPeers>>,
    shared_volumes: Vec<SharedCopy>,
}

/// What has ended a task, or is ending it.
#[derive(Debug, Default)]
pub(super) struct EndCauses {
    /// See [`KillTask::reason`](spec::wire::KillTask::reason).
    pub(super) kill_reason: String,
    /// See [`KillTask::cause`](spec::wire::KillTask::cause).
    pub(super) stop_cause: String,
    /// Why the agent itself has killed the task.
    pub(super) limit_exceeded: Option<String>,
    /// Whether it was found ended after a restart of the machine, and that restart is what has ended it.
    pub(super) is_machine_restart: bool,
}

impl LocalTask {
    pub(super) fn causes(&self) -> &EndCauses {
        static NONE: EndCauses = EndCauses {
            kill_reason: String::new(),
            stop_cause: String::new(),
            limit_exceeded: None,
            is_machine_restart: false,
        };
        self.end_causes.as_deref().unwrap_or(&NONE)
    }

    pub(super) fn causes_mut(&mut self) -> &mut EndCauses {
        self.end_causes.get_or_insert_default()
    }

    pub(super) fn new(task: TaskId, runtime: Option<RuntimeKind>, now: Timestamp) -> Self {
        Self {
            app: None,
            host_ports: Box::default(),
            devices: Box::default(),
            volumes: None,
            has_data: false,
            extras: None,
            staged_at: None,
            has_lost_id: false,
            runtime,
            phase: Phase::Unknown,
            has_parts: false,
            awaits_rights: false,
            identity: None,
            kill_grace_millis: None,
            end_causes: None,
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
            has_reported_progress: false,
            is_isolated: false,
            is_evicted: false,
            reported_at: now,
            report: TaskReport::new(task, 0, TaskState::Staging, now),
        }
    }

    pub(super) fn id(&self) -> &TaskId {
        &self.report.task
    }

    /// Sets the definition of a new or restored task.
    pub(super) fn set_app(&mut self, app: Option<Arc<App>>) {
        self.has_parts = app.as_ref().is_some_and(|app| app.template().is_composite());
        self.app = app;
    }

    /// Whether this is one container of a task. The leader knows nothing of it.
    pub(super) fn is_part(&self) -> bool {
        self.id().container() != 0
    }

    /// The runtime that has a container or process of this very task.
    pub(super) fn own_runtime(&self) -> Option<RuntimeKind> {
        self.runtime.filter(|_| !self.has_parts)
    }

    /// Records what the leader has chosen for the task.
    pub(super) fn set_allocated(&mut self, assignment: RunTask) {
        (self.host_ports, self.identity) = (assignment.host_ports.into(), assignment.identity);
        (self.devices, self.volumes) = (assignment.devices.into(), assignment.volumes.map(Box::new));
        (self.staged_at, self.has_data) = (assignment.staged_at, assignment.has_data);
        self.set_extras(assignment.image, assignment.peers, assignment.shared_volumes);
    }

    pub(super) fn set_extras(
        &mut self,
        image: Option<Box<ImagePin>>,
        peers: Option<Arc<GangPeers>>,
        shared_volumes: Vec<SharedCopy>,
    ) {
        let has_any = image.is_some() || peers.is_some() || !shared_volumes.is_empty();
        self.extras = has_any.then(|| Box::new(LaunchExtras { image, peers, shared_volumes }));
    }

    /// See [`RunTask::shared_volumes`].
    pub(super) fn shared_volumes(&self) -> &[SharedCopy] {
        self.extras.as_ref().map_or(&[], |extras| &extras.shared_volumes)
    }

    /// The keys of all volumes that the task may have.
    pub(super) fn volume_keys(&self) -> impl Iterator<Item = VolumeKey> {
        self.shared_volumes().iter().map(|copy| copy.key.clone()).chain([self.volume_key()])
    }

    /// See [`RunTask::image`].
    pub(super) fn image(&self) -> Option<Box<ImagePin>> {
        self.extras.as_ref()?.image.clone()
    }

    /// See [`RunTask::peers`].
    pub(super) fn peers(&self) -> Option<Arc<GangPeers>> {
        self.extras.as_ref()?.peers.clone()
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
    pub(super) fn may_have_processes(&self) -> bool {
        matches!(self.phase, Phase::Unknown | Phase::Running | Phase::Stopping | Phase::Killing)
    }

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
                if mutants::is_enabled(Mutant::ForgetEnding) && !self.is_part() {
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
            _ if self.is_part() => None,
            Phase::Accepted | Phase::Removing => None,
            // The end of the task is not on disk. A report with the number 0 only names the task, so that it does not count as
            // lost.
            Phase::Ending => Some(TaskReport::new(self.id().clone(), 0, TaskState::Staging, self.report.at)),
            _ => Some(self.report.clone()),
        }
    }

    /// The kernel has killed so many processes of the running task until now because it used up its memory.
    pub(super) fn memory_kills(&mut self, count: u32, cx: &mut TaskContext<'_>) {
        if self.phase == Phase::Running && count > self.report.memory_kills {
            self.report.memory_kills = count;
            self.queue_report(cx);
        }
    }

    fn next_backoff_millis(&mut self) -> u64 {
        self.retries = self.retries.saturating_add(1);
        RETRIES.after(u32::from(self.retries - 1)).as_millis() as u64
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
            Phase::Down => self.restart(cx),
            Phase::Killing | Phase::Stopping => {
                self.force_end(cx);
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
        if self.has_parts {
            // Its checkpoint was lost, so any container that is missing may have run.
            self.started_at = Some(cx.now);
        }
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
            fault: self.report.fault.or(self.is_evicted.then_some(TaskFault::MemoryPressure)),
            has_disk_limit: self.has_disk_limit,
            has_rights: self.has_rights,
            identity: self.identity.clone(),
            peers: self.peers(),
            term_at: self.term_at,
            devices: self.devices.to_vec(),
            volumes: self.volumes.as_deref().cloned(),
            shared_volumes: self.shared_volumes().to_vec(),
            staged_at: self.staged_at,
            kill_reason: self.causes().kill_reason.clone().into(),
            health: self.report.health.clone(),
            readiness: self.report.readiness.clone(),
            restarts: self.report.restarts.clone(),
            image: self.image(),
        })));
    }
}
