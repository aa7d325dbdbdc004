//! The agent core: decides what to launch, kill, remove and report. Pure.
//!
//! Inputs of [`Core`] are the leader's assignments, events of runtimes and checks, and the time. Outputs are
//! [`Effect`]s, to be carried out in order, and reports, fetched with `Core::reports_after`. The core reads
//! no clock and does no I/O. Guarantees:
//!
//! - Assignments with a fence below the highest one obeyed are ignored, also after a restart.
//! - A task is launched once. A launch is repeated only after the runtime was unavailable. If the runtime may have started the
//!   task all the same, the launch is repeated for a task of an app, and not for a task of a run.
//! - The end of a task is reported until the leader acknowledges it; only then are its container and files
//!   removed.
//! - A task is launched when its checkpoint is on disk, and its end is reported when the end is on disk. All else goes on
//!   while the disk hangs.
//! - Tasks that are missing from a complete set of assignments (orphans) are killed and removed.
//! - A task with `stopAfterSeconds` ends after that time without a leader. The masters wait for longer before they start
//!   another task in its place.
//! - A launch waits while a task that is being killed still holds a port, a device, volumes or resources that it needs.
//! - When memory is short, only best-effort tasks are evicted.
//! - A task with several containers is reported as one, and ends when all of them have ended.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod checkpoint;
pub mod checks;
mod composite;
mod effect;
mod identity;
mod launch_gate;
pub mod leader;
mod location;
mod memory_pressure;
mod recently_ended;
mod report_sequence;
pub mod runtime_selection;
mod task;
pub mod volume_deletion;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{InstanceId, TaskId};
use base::time::Timestamp;
use spec::app::App;
use spec::explain::text_mask::mask_message;
use spec::primitives::resources::Resources;
use spec::task::image::ImageHealth;
use spec::task::runtime::RuntimeKind;
use spec::task::runtime::Runtimes;
use spec::task::volumes::VolumeKey;
use spec::wire::{Assignments, Fence, KillTask, RunTask, TaskControl, TaskReport, TaskState};
use uuid::Uuid;

use crate::limits::AGENT_TASKS_HELD_MAX;

pub use checkpoint::{AgentCheckpoint, TaskCheckpoint, TaskStage};
pub use effect::{CheckTarget, Effect, LaunchRequest};
pub use identity::AgentIdentity;
pub use location::Location;
pub use memory_pressure::MeasuredMemory;
pub(crate) use memory_pressure::machine_shortage;
pub(crate) use runtime_selection::LaunchRejection;
pub(crate) use runtime_selection::select_runtime;
pub(crate) use task::exit::exit_message;

use crate::core::checks::{CheckKey, ProbeResult};
use crate::mutants::{self, Mutant};
use crate::task::{Exit, ObservedTask, RuntimeError};
use launch_gate::{LaunchGate, LaunchStep};
use recently_ended::RecentlyEnded;
use report_sequence::ReportSequence;
use runtime_selection::select_for_task;
use task::{LocalTask, Phase, TaskContext};

/// The state of the agent core: tasks, timers, unacknowledged reports and pending effects.
#[derive(Debug)]
pub struct Core {
    runtimes: Runtimes,
    fence: Fence,
    /// Boxed, because the nodes of a map have memory for more values than they contain: usually for half as many again.
    tasks: BTreeMap<TaskId, Box<LocalTask>>,
    timers: BTreeSet<(Timestamp, TaskId)>,
    /// See [`Self::set_isolated_since`].
    isolated_since: Option<Timestamp>,
    launch_gate: LaunchGate,
    reports: ReportSequence,
    /// The reports of containers. They are never sent: their tasks take them in.
    part_reports: ReportSequence,
    /// Tasks with several containers that have changed, or whose containers have, since their last step.
    changed_wholes: BTreeSet<TaskId>,
    /// The runtimes that have listed their tasks since the agent started.
    listed: BTreeSet<RuntimeKind>,
    recently_ended: RecentlyEnded,
    effects: Vec<Effect>,
    /// Whether the machine was started anew since the restored tasks ran.
    has_machine_restarted: bool,
}

impl Core {
    /// Creates a core without tasks that continues from a checkpoint, on a machine of this `capacity`.
    pub fn new(checkpoint: AgentCheckpoint, runtimes: Runtimes, capacity: Resources) -> Self {
        Self {
            runtimes,
            fence: checkpoint.fence,
            tasks: BTreeMap::new(),
            timers: BTreeSet::new(),
            isolated_since: None,
            launch_gate: LaunchGate::new(capacity),
            reports: ReportSequence::resume_after(checkpoint.seq_ceiling),
            part_reports: ReportSequence::default(),
            changed_wholes: BTreeSet::new(),
            listed: BTreeSet::new(),
            recently_ended: RecentlyEnded::default(),
            effects: Vec::new(),
            has_machine_restarted: false,
        }
    }

    /// Records that the machine was started anew since the agent last ran. Must be called before
    /// [`Self::reconcile_tasks`].
    pub fn on_machine_restart(&mut self) {
        self.has_machine_restarted = true;
    }

    /// Replaces the set of available runtimes.
    pub(crate) fn set_runtimes(&mut self, runtimes: Runtimes) {
        self.runtimes = runtimes;
    }

    /// The highest fence obeyed so far.
    pub fn fence(&self) -> Fence {
        self.fence
    }

    /// The checkpoint from which the next run of the agent continues.
    pub fn checkpoint(&self) -> AgentCheckpoint {
        AgentCheckpoint { fence: self.fence, seq_ceiling: self.reports.ceiling() }
    }

    /// Applies assignments; returns `None` if their fence is lower than the highest one obeyed (a former
    /// leader).
    pub(crate) fn apply_assignments(
        &mut self,
        assignments: Assignments,
        now: Timestamp,
    ) -> Option<Vec<Effect>> {
        if assignments.fence < self.fence && !mutants::is_enabled(Mutant::OldFences) {
            return None;
        }
        if assignments.fence > self.fence {
            self.recently_ended.forget();
        }
        self.fence = assignments.fence;
        if assignments.complete {
            self.kill_orphans(&assignments, now);
        }
        for kill in assignments.to_kill.iter().filter(|kill| kill.task.container() == 0) {
            self.kill(kill, now);
        }
        let apps: Vec<Arc<App>> = assignments.apps.into_iter().map(|document| document.0).collect();
        for assignment in assignments.to_run.into_iter().filter(|it| it.task.container() == 0) {
            let app = usize::try_from(assignment.app_index).ok().and_then(|index| apps.get(index)).cloned();
            self.assign_task(assignment, app, now);
        }
        Some(self.take_effects(now))
    }

    /// Applies only the first order to kill each task that the agent has.
    fn apply_kills(&mut self, assignments: &Assignments, now: Timestamp) -> Vec<Effect> {
        for kill in assignments.to_kill.iter().filter(|kill| kill.task.container() == 0) {
            let is_new =
                self.tasks.get(&kill.task).is_some_and(|task| !task.has_ended() && !task.is_kill_requested());
            if is_new && assignments.fence >= self.fence {
                self.kill(kill, now);
            }
        }
        self.take_effects(now)
    }

    /// Kills tasks that are missing from a complete set of assignments. If such a task has already ended, the
    /// leader has recorded its end, so this also acknowledges its report.
    fn kill_orphans(&mut self, assignments: &Assignments, now: Timestamp) {
        let to_run = assignments.to_run.iter().map(|assignment| &assignment.task);
        let to_kill = assignments.to_kill.iter().map(|kill| &kill.task);
        let assigned: BTreeSet<&TaskId> = to_run.chain(to_kill).collect();
        let orphans: Vec<TaskId> = self
            .tasks
            .keys()
            .filter(|task| task.container() == 0 && !assigned.contains(task))
            .cloned()
            .collect();
        for orphan in orphans {
            self.update_task(&orphan, now, |task, cx| {
                task.acknowledged(cx);
                task.kill_unknown(cx);
            });
            self.kill_main_containers(&orphan, None, now);
        }
    }

    fn kill(&mut self, kill: &KillTask, now: Timestamp) {
        if mutants::is_enabled(Mutant::IgnoreKill) {
            return;
        }
        let KillTask { task: id, grace_millis, notice, reason, cause } = kill;
        if self.tasks.contains_key(id) {
            self.update_task(id, now, |task, cx| {
                // A new leader repeats the order, and does not know the reason.
                let causes = task.causes_mut();
                if causes.kill_reason.is_empty() {
                    causes.kill_reason = reason.to_string();
                }
                if causes.stop_cause.is_empty() {
                    causes.stop_cause = cause.to_string();
                }
                task.kill(task.ordered_grace_millis(*grace_millis), *notice, cx);
            });
            self.kill_main_containers(id, *notice, now);
        } else if !self.recently_ended.contains(id) {
            self.insert_task(LocalTask::new(id.clone(), None, now), now, |task, cx| {
                task.end(TaskState::Dropped, "The agent never received an assignment for it", cx.now, cx);
            });
        }
    }

    fn assign_task(&mut self, mut assignment: RunTask, app: Option<Arc<App>>, now: Timestamp) {
        if self.recently_ended.contains(&assignment.task) {
            return;
        }
        if let Some(task) =
            self.tasks.get_mut(&assignment.task).filter(|_| !mutants::is_enabled(Mutant::LaunchTwice))
        {
            let id = assignment.task.clone();
            if !task.is_meant_by(&assignment) {
                return self.update_task(&id, now, LocalTask::lose_id);
            }
            if assignment.rights.is_some() {
                task.rights = assignment.rights.take();
            }
            if std::mem::take(&mut task.awaits_rights) {
                task.has_data = assignment.has_data;
                self.changed_wholes.insert(id.clone());
            }
            let Some(app) = app else { return };
            return self.update_task(&id, now, |task, cx| task.set_definition(app, assignment, cx));
        }
        let chosen = match &app {
            None => Err(LaunchRejection {
                state: TaskState::Error,
                message: "the leader sent no definition with the task".to_owned(),
            }),
            Some(_) if self.tasks.len() >= AGENT_TASKS_HELD_MAX => Err(LaunchRejection {
                state: TaskState::Failed,
                message: format!("this agent already holds {AGENT_TASKS_HELD_MAX} tasks"),
            }),
            Some(app) => select_for_task(app, &self.runtimes),
        };
        if let Some(app) = app.as_ref().filter(|app| assignment.task.app() == Some(&app.id)) {
            // All tasks of an app share one allocation of the app id.
            assignment.task.instance.owner = app.id.clone().into();
        }
        let mut task = LocalTask::new(assignment.task.clone(), chosen.as_ref().ok().copied().flatten(), now);
        task.set_app(app);
        task.has_disk_limit = true;
        (task.has_rights, task.rights) = (assignment.rights.is_some(), assignment.rights.take());
        task.set_allocated(assignment);
        self.insert_task(task, now, |task, cx| match chosen {
            Err(refusal) => task.end(refusal.state, &refusal.message, cx.now, cx),
            Ok(_) => task.accept(cx),
        });
    }

    /// Tasks whose definition is unknown, because their checkpoint was lost.
    pub(crate) fn missing_definitions(&self) -> Vec<TaskId> {
        let unknown =
            self.tasks.values().filter(|task| task.app.is_none() && !task.has_ended() && !task.is_part());
        unknown.map(|task| task.id().clone()).collect()
    }

    /// Handles the event that the last checkpoint of a task is on disk.
    pub fn saved(&mut self, id: &TaskId, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, LocalTask::saved)
    }

    /// Handles the event that a task is running.
    pub fn started(&mut self, found: ObservedTask, now: Timestamp) -> Vec<Effect> {
        let id = found.task.clone();
        if self.tasks.get(&id).is_some_and(|task| task.phase == Phase::Restarting) {
            self.restart_namespace_users(&id, now);
        }
        self.handle(&id, now, |task, cx| task.started(found, cx))
    }

    /// A container that starts again has a new network namespace, which others enter only at their own start.
    fn restart_namespace_users(&mut self, owner: &TaskId, now: Timestamp) {
        let users = self.tasks.values().filter(|task| {
            let used = task.app.as_ref().and_then(|app| app.namespace_owner());
            used.is_some_and(|app| owner.app() == Some(&app))
                && task.phase == Phase::Running
                && task.stays_in_place()
        });
        for id in Vec::from_iter(users.map(|task| task.id().clone())) {
            self.update_task(&id, now, |task, cx| {
                task.control(&TaskControl::Restart { timeout_seconds: None }, cx)
            });
        }
    }

    /// Handles a progress message of a launch.
    pub fn progress(&mut self, id: &TaskId, message: &str, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.progress(message, cx))
    }

    /// Handles the event that the artifacts and the image of a task are on this machine.
    pub fn fetched(&mut self, id: &TaskId, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, LocalTask::fetched)
    }

    /// Handles a failed launch.
    pub fn launch_failed(&mut self, id: &TaskId, error: &RuntimeError, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.launch_failed(error, cx))
    }

    /// Handles the end of a launch that [`Effect::CancelLaunch`] cancelled.
    pub fn launch_cancelled(&mut self, id: &TaskId, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.launch_cancelled(cx))
    }

    /// Handles a request to stop or start the container of a task; `None` if it has none that would be kept.
    pub fn control(&mut self, id: &TaskId, control: &TaskControl, now: Timestamp) -> Option<Vec<Effect>> {
        self.tasks.get(id).filter(|task| task.stays_in_place() && task.phase != Phase::Unknown)?;
        Some(self.handle(id, now, |task, cx| task.control(control, cx)))
    }

    /// Handles the exit of a task.
    pub fn exited(&mut self, id: &TaskId, exit: &Exit, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.exited(exit, cx))
    }

    /// Handles the event that a task no longer exists in its runtime and that its exit status is unknown.
    pub fn vanished(&mut self, id: &TaskId, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.vanished(cx))
    }

    /// Handles the completed removal of a task's container or process files.
    pub fn removed(&mut self, id: &TaskId, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.removed(cx))
    }

    /// Handles a failed removal; it is tried again later.
    pub fn remove_failed(&mut self, id: &TaskId, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.remove_failed(cx))
    }

    /// Handles the result of a health or readiness check.
    pub fn probed(
        &mut self,
        id: &TaskId,
        key: &CheckKey,
        result: &ProbeResult,
        now: Timestamp,
    ) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.probed(key, result, cx))
    }

    /// Handles the state of the `HEALTHCHECK` of a task's image.
    pub(crate) fn image_checked(&mut self, id: &TaskId, health: ImageHealth, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.image_checked(health, cx))
    }

    /// Handles a container that Docker has paused, or lets run again.
    pub(crate) fn set_paused(&mut self, id: &TaskId, is_paused: bool, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.set_paused(is_paused, cx))
    }

    /// Handles a sandbox that breaks the `disk` of its app, for this reason: the task is killed.
    pub(crate) fn disk_limit_exceeded(&mut self, id: &TaskId, reason: &str, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.disk_limit_exceeded(reason, cx))
    }

    /// Handles the number of processes of a running task that the kernel has killed until now because the task used up
    /// its memory.
    pub fn memory_kills(&mut self, id: &TaskId, count: u32, now: Timestamp) -> Vec<Effect> {
        self.handle(id, now, |task, cx| task.memory_kills(count, cx))
    }

    /// Handles the leader's acknowledgement of all reports up to `seq`; ended tasks among them are removed.
    pub fn acknowledged(&mut self, seq: u64, now: Timestamp) -> Vec<Effect> {
        for id in self.reports.acknowledge(seq) {
            self.update_task(&id, now, |task, cx| task.acknowledged(cx));
        }
        self.take_effects(now)
    }

    /// Sets the time since which the agent has had no leader, as the present clock shows it; `None` while it has one.
    pub fn set_isolated_since(&mut self, since: Option<Timestamp>) {
        self.isolated_since = since;
    }

    /// Returns for how long the agent has had no leader; 0 while it has one.
    fn silence_millis(&self, now: Timestamp) -> u64 {
        self.isolated_since.map_or(0, |since| now.millis_since(since))
    }

    /// Whether the agent ends some of its tasks if it has no leader for long, or is ending them because of that.
    pub(crate) fn has_tasks_to_stop(&self) -> bool {
        self.tasks.values().any(|task| task.stop_after_millis().is_some())
    }

    /// Returns the tasks that the agent will end if it gets no leader, each with the time. There are none while it has one.
    fn isolated_tasks(&self) -> impl Iterator<Item = (Timestamp, &TaskId)> {
        self.isolated_since.into_iter().flat_map(move |since| {
            let tasks = self.tasks.values().filter(|task| !task.is_isolated);
            tasks.filter_map(move |task| Some((since.plus_millis(task.stop_after_millis()?), task.id())))
        })
    }

    /// Handles all timers that are due.
    pub fn tick(&mut self, now: Timestamp) -> Vec<Effect> {
        let isolated = self.isolated_tasks().filter(|(at, _)| *at <= now);
        let isolated: Vec<TaskId> = isolated.map(|(_, task)| task.clone()).collect();
        let silence_millis = self.silence_millis(now);
        for id in isolated {
            self.update_task(&id, now, |task, cx| task.end_isolated(silence_millis, cx));
        }
        while let Some((at, id)) = self.timers.first().cloned() {
            if at > now {
                break;
            }
            self.update_task(&id, now, |task, cx| task.on_timer(cx));
            self.timers.remove(&(at, id));
        }
        self.take_effects(now)
    }

    /// Moves everything that waits for a time, because the clock has jumped forward by these milliseconds
    /// while no time has passed.
    pub fn on_clock_jump(&mut self, millis: u64) {
        self.tasks.values_mut().for_each(|task| task.postpone(millis));
        let timers = self.tasks.values().filter_map(|task| Some((task.timer?, task.id().clone())));
        self.timers = timers.collect();
    }

    /// The time at which [`Self::tick`] has to be called next.
    pub fn next_due(&self) -> Option<Timestamp> {
        let timer = self.timers.first().map(|(at, _)| *at);
        self.isolated_tasks().map(|(at, _)| at).chain(timer).min()
    }

    /// Up to `limit` unacknowledged reports with numbers above `seq`, in order.
    pub(crate) fn reports_after(&self, seq: u64, limit: usize) -> Vec<&TaskReport> {
        let tasks = self.reports.unacknowledged_after(seq).take(limit);
        tasks.filter_map(|id| self.tasks.get(id)).map(|task| &task.report).collect()
    }

    /// Whether there are unacknowledged reports with numbers above `seq`.
    pub fn has_reports_after(&self, seq: u64) -> bool {
        self.reports.unacknowledged_after(seq).next().is_some()
    }

    /// Whether one of these reports is urgent: it says more than that a task was accepted or is being killed. Such a task often
    /// changes its state shortly after, so a short delay saves a report.
    pub(crate) fn has_urgent_reports_after(&self, seq: u64) -> bool {
        self.reports.is_urgent_after(seq)
    }

    /// The reports of all tasks, sent when a session opens, and the highest report number that they cover.
    pub(crate) fn all_reports(&self) -> (Vec<TaskReport>, u64) {
        let reports = self.tasks.values().filter_map(|task| task.opening_report());
        (reports.map(|report| self.without_passwords(report)).collect(), self.reports.last())
    }

    /// Masks the texts of a report, since clients read them who may not see the task's variables.
    pub(crate) fn without_passwords(&self, mut report: TaskReport) -> TaskReport {
        let Some(app) = self.whole_definition(&report.task) else { return report };
        let mut texts = vec![&mut report.message];
        texts.extend(report.restarts.as_mut().map(|restarts| &mut restarts.message));
        texts.extend(report.health.iter_mut().flat_map(|check| &mut check.last_failure_cause));
        if let Some(ImageHealth::Starting(Some(failure)) | ImageHealth::Unhealthy(failure)) =
            report.image.as_mut().and_then(|image| image.health.as_mut())
        {
            texts.push(failure);
        }
        texts.into_iter().for_each(|text| mask_message(text, app));
        report
    }

    /// The keys under which the tasks of this agent may have persistent volumes.
    pub fn volumes_in_use(&self) -> BTreeSet<VolumeKey> {
        self.tasks.values().flat_map(|task| task.volume_keys()).collect()
    }

    /// The tasks and containers that may have processes with one of these volumes, with their runtimes.
    pub(crate) fn users_of(&self, volumes: &[VolumeKey]) -> Vec<(TaskId, RuntimeKind)> {
        let present = self.tasks.values().filter(|task| !task.has_ended() || task.may_run);
        // Nobody knows what a task mounts whose checkpoint was lost.
        let users =
            present.filter(|task| task.app.is_none() || task.volume_keys().any(|key| volumes.contains(&key)));
        users.filter_map(|task| Some((task.id().clone(), task.own_runtime()?))).collect()
    }

    /// The keys under which a task may have persistent volumes.
    pub(crate) fn volumes_of(&self, id: &TaskId) -> Vec<VolumeKey> {
        self.tasks.get(id).into_iter().flat_map(|task| task.volume_keys()).collect()
    }

    /// Whether a task of this instance, or with these volumes, may still run.
    pub fn may_write_to(&self, volumes: &VolumeKey, instance: &base::ids::InstanceId) -> bool {
        let mut running = self.tasks.values().filter(|task| !task.has_ended() || task.may_run);
        running.any(|task| task.id().instance == *instance || task.volume_keys().any(|key| key == *volumes))
    }

    /// The tasks that may have files on this machine, and the keys under which they may have persistent volumes.
    pub(crate) fn disk_users(&self) -> impl Iterator<Item = (&TaskId, VolumeKey)> {
        self.tasks.values().map(|task| (task.id(), task.volume_key()))
    }

    /// The host ports of all tasks that have not ended, or may still run.
    pub(crate) fn ports_in_use(&self) -> impl Iterator<Item = u16> {
        let present = self.tasks.values().filter(|task| !task.has_ended() || task.may_run);
        present.flat_map(|task| task.host_ports.iter().copied())
    }

    /// The tasks that are running or being killed, with their runtimes. Of a task with several containers it has these.
    pub fn running(&self) -> impl Iterator<Item = (&TaskId, RuntimeKind)> {
        let up = self.tasks.iter().filter(|(_, task)| matches!(task.phase, Phase::Running | Phase::Killing));
        up.filter_map(|(id, task)| Some((id, task.own_runtime()?)))
    }

    /// The tasks that are running or being killed, as the leader knows them, in order.
    pub(crate) fn running_wholes(&self) -> impl Iterator<Item = &TaskId> {
        let up = self.tasks.values().filter(|task| matches!(task.phase, Phase::Running | Phase::Killing));
        up.filter(|task| !task.is_part()).map(|task| task.id())
    }

    /// The containers of a task that have not ended.
    pub(crate) fn containers_of(&self, id: &TaskId) -> impl Iterator<Item = &TaskId> {
        self.parts(id).filter(|part| !part.has_ended()).map(LocalTask::id)
    }

    /// The running tasks whose sandboxes have a limit, and the limit in MiB.
    pub(crate) fn disk_limits_mib(&self) -> impl Iterator<Item = (&TaskId, u64)> {
        self.tasks.values().filter_map(|task| Some((task.id(), task.disk_limit_mib()?)))
    }

    /// Returns the [`KillTask::cause`] of a task that is being killed, also for one of its containers.
    pub(crate) fn stop_cause(&self, id: &TaskId) -> Option<&str> {
        let cause = &self.tasks.get(&id.of_container(0))?.causes().stop_cause;
        (!cause.is_empty()).then_some(cause)
    }

    /// The definition of the whole task, also for one of its containers.
    pub(crate) fn whole_definition(&self, id: &TaskId) -> Option<&spec::app::App> {
        self.tasks.get(&id.of_container(0))?.app.as_deref()
    }

    /// The host ports of the whole task, also for one of its containers.
    pub(crate) fn whole_host_ports(&self, id: &TaskId) -> &[u16] {
        self.tasks.get(&id.of_container(0)).map_or(&[], |task| &task.host_ports)
    }

    /// The addresses that a running task, or one of its containers, has of its own.
    pub(crate) fn addresses_of(&self, id: &TaskId) -> &[std::net::IpAddr] {
        let running = self.tasks.get(id).filter(|task| task.may_have_processes());
        running.map_or(&[], |task| &task.report.addresses)
    }

    /// The tasks that run, or whose runtime has not said yet whether they do. Of a task with several containers it has these.
    pub(crate) fn may_have_processes(&self) -> impl Iterator<Item = &TaskId> {
        let tasks =
            self.tasks.values().filter(|task| task.may_have_processes() && task.own_runtime().is_some());
        tasks.map(|task| task.id())
    }

    /// The runtime of a task; `None` if nothing was started or the task is unknown.
    pub(crate) fn runtime_of(&self, id: &TaskId) -> Option<RuntimeKind> {
        self.tasks.get(id).and_then(|task| task.own_runtime())
    }

    /// Whether all that the task fetches is on this machine, so that only its runtime has to start it.
    pub(crate) fn is_fetched(&self, id: &TaskId) -> bool {
        self.tasks.get(id).is_some_and(|task| task.launch_step() == LaunchStep::Start)
    }

    fn handle(
        &mut self,
        id: &TaskId,
        now: Timestamp,
        change: impl FnOnce(&mut LocalTask, &mut TaskContext<'_>),
    ) -> Vec<Effect> {
        self.update_task(id, now, change);
        self.take_effects(now)
    }

    fn insert_task(
        &mut self,
        task: LocalTask,
        now: Timestamp,
        change: impl FnOnce(&mut LocalTask, &mut TaskContext<'_>),
    ) {
        let id = task.id().clone();
        self.launch_gate.reserve(&task.held_resources());
        self.tasks.insert(id.clone(), Box::new(task));
        self.update_task(&id, now, change);
    }

    /// Changes one task, then launches every pending task that the launch gate now permits.
    fn update_task(
        &mut self,
        id: &TaskId,
        now: Timestamp,
        change: impl FnOnce(&mut LocalTask, &mut TaskContext<'_>),
    ) {
        let mut changed = None;
        self.update_task_only(id, now, |task, cx| {
            let before = task.held_resources();
            change(task, cx);
            changed = Some((task.phase, before, task.held_resources()));
        });
        if let Some((phase, before, after)) = changed {
            self.launch_permitted_tasks(id, phase, &before, &after, now);
        }
    }

    /// Changes one task without updating the launch gate. For changes that leave the task's held resources as
    /// they are; otherwise use [`Self::update_task`].
    fn update_task_only(
        &mut self,
        id: &TaskId,
        now: Timestamp,
        change: impl FnOnce(&mut LocalTask, &mut TaskContext<'_>),
    ) {
        let Some(task) = self.tasks.get_mut(id) else {
            return;
        };
        let before = task.timer;
        if task.has_parts || task.is_part() {
            self.changed_wholes.insert(id.of_container(0));
        }
        let reports = if task.is_part() { &mut self.part_reports } else { &mut self.reports };
        change(task, &mut TaskContext { now, reports, effects: &mut self.effects });
        let (after, phase) = (task.timer, task.phase);
        if before != after {
            self.timers.extend(after.map(|at| (at, id.clone())));
            before.map(|at| self.timers.remove(&(at, id.clone())));
        }
        if phase == Phase::Removed {
            self.remove_task(id);
        }
    }

    fn remove_task(&mut self, id: &TaskId) {
        let Some(task) = self.tasks.remove(id) else {
            return;
        };
        if (task.runtime.is_some() || task.has_parts) && !task.is_hollow() {
            let whole = self.tasks.get(&id.of_container(0)).unwrap_or(&task);
            let app_has_left = whole.is_kill_requested() && !self.has_tasks_of(id);
            let has_failed = task.report.state == TaskState::Failed;
            let (task, ended_at) = (id.clone(), task.report.at);
            self.effects.push(Effect::KeepSandbox { task, ended_at, app_has_left, has_failed });
        }
        if !task.is_part() {
            self.recently_ended.remember(id, AGENT_TASKS_HELD_MAX);
        }
    }

    /// Whether there are other tasks of the same owner as `id`. Task ids are sorted by owner.
    fn has_tasks_of(&self, id: &TaskId) -> bool {
        let owner = &id.instance.owner;
        let first = InstanceId { owner: owner.clone(), uuid: Uuid::nil() };
        let following = self.tasks.range(TaskId { instance: first, incarnation: 0 }..);
        let mut of_owner = following.take_while(|(next, _)| next.instance.owner == *owner);
        of_owner.any(|(next, _)| next.of_container(0) != id.of_container(0))
    }

    /// Lets tasks with several containers follow what has changed, and returns all effects.
    fn take_effects(&mut self, now: Timestamp) -> Vec<Effect> {
        while let Some(id) = self.changed_wholes.pop_first() {
            self.step_whole(&id, now);
        }
        self.address_checks();
        std::mem::take(&mut self.effects)
    }
}

#[cfg(test)]
pub(crate) mod tests;
