//! Tasks with several containers. Pure.
//!
//! The whole task starts nothing itself, and is all that the leader knows. Each container is a further task, a part, whose id is
//! [`TaskId::of_container`]. After any change of the whole or a part, [`plan`] says what follows, and this module applies that. It
//! follows from what the checkpoints have, so a restarted agent goes on where the last one has stopped.
//!
//! ```text
//! Accepted -> Pending -> Launching (parts are started) -> Running -> Killing -> Ending -> Ended -> Removing -> Removed
//! Unknown  -> Pending | Launching | Running (after a restart, when the runtimes have listed its containers)
//! ```

mod plan;

use std::sync::Arc;

use base::ids::TaskId;
use base::time::Timestamp;
use spec::job::Notice;
use spec::task::runtime::RuntimeKind;
use spec::task::template::{ContainerRole, TemplateContainer};
use spec::wire::{RunTask, TaskState};

use super::task::{LocalTask, Phase, TaskContext};
use super::{Core, Effect};
use plan::{WholeStep, WholeTask};

impl LocalTask {
    /// Whether the containers of this task may be launched now.
    pub(super) fn launches_parts(&self) -> bool {
        self.phase == Phase::Launching && !self.awaits_rights && !self.is_kill_requested()
    }

    /// Returns the task that runs one container of this one, without a definition, and what it has of the assignment.
    fn new_part(&self, container: TemplateContainer<'_>, now: Timestamp) -> (Self, RunTask) {
        let runtime = if self.is_hollow() { RuntimeKind::Hollow } else { container.runtime() };
        let mut part = Self::new(self.id().of_container(container.number), Some(runtime), now);
        (part.has_disk_limit, part.has_rights) = (true, self.has_rights);
        let assignment = RunTask {
            identity: self.identity.clone(),
            peers: self.peers(),
            devices: self.devices.to_vec(),
            volumes: self.volumes.as_deref().cloned(),
            has_data: self.has_data && container.definition().has_persistent_volumes(),
            image: self.image().filter(|_| container.declared.is_none()),
            ..RunTask::new(part.id().clone(), 0, self.host_ports.to_vec())
        };
        (part, assignment)
    }
}

impl Core {
    /// Returns the containers of a task that were begun, in the order of their numbers.
    pub(super) fn parts(&self, id: &TaskId) -> impl Iterator<Item = &LocalTask> + use<'_> {
        let (whole, range) = (id.clone(), id.of_container(1)..=id.of_container(TaskId::CONTAINER_MAX));
        // Containers of other tasks of the instance are in between.
        self.tasks
            .range(range)
            .filter(move |(part, _)| part.of_container(0) == whole)
            .map(|(_, part)| &**part)
    }

    fn whole(&self, id: &TaskId) -> Option<WholeTask<'_>> {
        let task = self.tasks.get(id).filter(|task| task.has_parts)?;
        Some(WholeTask { task, parts: self.parts(id).collect() })
    }

    /// Passes the kill of a task to its main containers, which alone get notice. The others follow by [`Self::step_whole`].
    pub(super) fn kill_main_containers(&mut self, id: &TaskId, notice: Option<Notice>, now: Timestamp) {
        let Some(whole) = self.whole(id) else { return };
        let main = whole.parts.iter().filter(|part| whole.role(part) == ContainerRole::Main);
        for part in main.map(|part| part.id().clone()).collect::<Vec<_>>() {
            self.stop_part(&part, notice, now);
        }
    }

    fn stop_part(&mut self, id: &TaskId, notice: Option<Notice>, now: Timestamp) {
        let (Some(whole), Some(part)) = (self.whole(&id.of_container(0)), self.tasks.get(id)) else { return };
        let (grace_millis, reason) = (whole.grace_millis(part), whole.task.causes().kill_reason.clone());
        self.update_task(id, now, |part, cx| {
            part.causes_mut().kill_reason = reason;
            part.kill(grace_millis, notice, cx);
        });
    }

    /// Takes the next step of a task with several containers. If that changes anything, it is called again.
    pub(super) fn step_whole(&mut self, id: &TaskId, now: Timestamp) {
        self.adopt_parts(id, now);
        let Some(whole) = self.whole(id) else { return };
        let Some(step) = whole.next_step(&self.listed) else {
            let pending = whole.parts.iter().filter(|part| part.phase == Phase::Pending);
            for part in pending.map(|part| part.id().clone()).collect::<Vec<_>>() {
                self.launch_or_wait(&part, now);
            }
            return self.take_in_reports(id, false, now);
        };
        match step {
            WholeStep::Resume(phase) => self.update_task(id, now, |task, _| task.phase = phase),
            WholeStep::Define(number) | WholeStep::Start(number) => self.define_part(id, number, now),
            WholeStep::Stop(number) => self.stop_part(&id.of_container(number), None, now),
            WholeStep::Run => self.change_state(id, now, |task, cx| {
                (task.phase, task.started_at) = (Phase::Running, task.started_at.or(Some(now)));
                // Nothing is launched any more.
                (task.rights, task.extras) = (None, None);
                task.save_checkpoint(cx);
                task.report_state(TaskState::Running, "", cx);
            }),
            WholeStep::BeginKill => self.change_state(id, now, |task, cx| {
                task.phase = Phase::Killing;
                task.report_state(TaskState::Killing, "", cx);
            }),
            WholeStep::End(end) => {
                let may_run = whole.parts.iter().any(|part| part.may_run);
                let used = whole.parts.iter().filter_map(|part| part.report.used.as_deref().copied());
                let used = used.reduce(spec::wire::TotalUse::plus).map(Box::new);
                let is_cut_short = whole.parts.iter().any(|part| part.report.is_cut_short);
                self.change_state(id, now, |task, cx| {
                    (task.report.used, task.report.is_cut_short) = (used, is_cut_short);
                    (task.report.exit, task.report.fault, task.may_run) = (end.exit, end.fault, may_run);
                    task.end(end.state, &end.message, end.at.unwrap_or(now), cx);
                });
            }
            WholeStep::Remove(number) => {
                self.update_task(&id.of_container(number), now, LocalTask::acknowledged)
            }
            WholeStep::Forget => self.update_task(id, now, |task, cx| {
                task.may_run = false;
                task.finish_removal(cx);
            }),
        }
    }

    /// Gives the checks that containers are about to start the addresses of the holder of their network. A restarted agent may have
    /// found that after them.
    pub(super) fn address_checks(&mut self) {
        for effect in &mut self.effects {
            if let Effect::StartChecks(target) = effect
                && target.task.container() != 0
                && let Some(holder) = self.tasks.get(&target.task.of_container(TaskId::CONTAINER_MAX))
            {
                target.addresses.clone_from(&holder.report.addresses);
            }
        }
    }

    /// Changes the state of a whole task, whose next report then has the latest of its containers.
    fn change_state(
        &mut self,
        id: &TaskId,
        now: Timestamp,
        change: impl FnOnce(&mut LocalTask, &mut TaskContext<'_>),
    ) {
        self.update_task(id, now, change);
        self.take_in_reports(id, true, now);
    }

    /// Creates the whole task of containers whose task has lost its checkpoint. The leader then sends its definition, or kills it.
    fn adopt_parts(&mut self, id: &TaskId, now: Timestamp) {
        let Some(part) = self.parts(id).next().filter(|_| !self.tasks.contains_key(id)) else { return };
        let mut task = LocalTask::new(id.clone(), None, now);
        (task.has_parts, task.has_disk_limit) = (true, true);
        (task.host_ports, task.volumes) = (part.host_ports.clone(), part.volumes.clone());
        self.insert_task(task, now, |_, _| {});
    }

    /// Begins a container, or gives its definition to one that was found without.
    fn define_part(&mut self, id: &TaskId, number: u8, now: Timestamp) {
        let Some(whole) = self.tasks.get(id) else { return };
        let Some(container) = whole.app.as_ref().and_then(|app| app.template().container(number)) else {
            return;
        };
        let app = Arc::new(container.definition().into_owned());
        let (mut part, assignment) = whole.new_part(container, now);
        if self.tasks.contains_key(part.id()) {
            return self.update_task(part.id(), now, |part, cx| {
                part.has_disk_limit = true;
                part.set_definition(app, assignment, cx);
            });
        }
        part.app = Some(app);
        part.set_allocated(assignment);
        self.insert_task(part, now, LocalTask::accept);
    }

    /// Updates the report of a whole task if a container has one, or if that `is_due` anyway. Containers decide as any task does
    /// which results of checks are worth a report.
    fn take_in_reports(&mut self, id: &TaskId, mut is_due: bool, now: Timestamp) {
        for seq in self.parts(id).map(|part| part.report.seq).collect::<Vec<_>>() {
            is_due |= self.part_reports.take(seq);
        }
        let Some(whole) = self.whole(id).filter(|_| is_due) else { return };
        let report = whole.report();
        if report != whole.task.report {
            self.update_task_only(id, now, |task, cx| {
                task.report = report;
                // An end is reported once, and a task without a definition is only named.
                if !task.has_ended() && task.app.is_some() {
                    task.queue_report(cx);
                }
            });
        }
    }
}
