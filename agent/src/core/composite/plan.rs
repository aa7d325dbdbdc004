//! Decides the next step of a task with several containers, how it ends, and what it reports. Pure.
//!
//! The holder of the network starts first, then the init containers one after the other, then the sidecars, then the main containers.
//! So a task that runs launches nothing more, and the leader sends rights only until then. They stop in the opposite order.

use std::collections::BTreeSet;

use base::ids::TaskId;
use base::time::Timestamp;
use spec::app::KILL_GRACE_MILLIS;
use spec::task::fault::TaskFault;
use spec::task::runtime::RuntimeKind;
use spec::task::template::{ContainerRole, Template, TemplateContainer};
use spec::wire::{ContainerReport, HealthReport, TaskExit, TaskReport, TaskState};

use crate::core::task::kill::{ISOLATED_MESSAGE, KILLED_EARLY_MESSAGE};
use crate::core::task::{LocalTask, Phase};

/// A task with those of its containers that were begun.
pub(super) struct WholeTask<'a> {
    pub(super) task: &'a LocalTask,
    pub(super) parts: Vec<&'a LocalTask>,
}

/// One change of a task or of the container with a number. Each removes its own cause.
pub(super) enum WholeStep {
    /// A restored task goes on in this phase.
    Resume(Phase),
    /// A container that was found without a checkpoint gets its definition.
    Define(u8),
    Start(u8),
    /// The task is reported as running.
    Run,
    /// The task is reported as being killed.
    BeginKill,
    Stop(u8),
    End(WholeEnd),
    Remove(u8),
    /// Nothing is left of its containers.
    Forget,
}

/// How a task has ended.
pub(super) struct WholeEnd {
    pub(super) state: TaskState,
    pub(super) message: String,
    pub(super) exit: Option<TaskExit>,
    pub(super) fault: Option<TaskFault>,
    /// When its last container has ended.
    pub(super) at: Option<Timestamp>,
}

impl LocalTask {
    fn number(&self) -> u8 {
        self.id().container()
    }

    fn holds_network(&self) -> bool {
        self.number() == TaskId::CONTAINER_MAX
    }

    fn has_started(&self) -> bool {
        self.started_at.is_some() || self.report.exit.is_some()
    }

    fn has_finished(&self) -> bool {
        self.has_ended() && self.report.state == TaskState::Finished
    }
}

impl<'a> WholeTask<'a> {
    /// Returns what has to change next. `listed` are the runtimes whose containers are known.
    pub(super) fn next_step(&self, listed: &BTreeSet<RuntimeKind>) -> Option<WholeStep> {
        let (task, parts) = (self.task, &self.parts);
        let is_undefined =
            |part: &LocalTask| part.app.is_none() && !part.has_ended() && self.container(part).is_some();
        if let Some(part) = self.find(is_undefined) {
            return Some(WholeStep::Define(part.number()));
        }
        // A runtime that answers late may have a container of a task that has ended.
        let is_ordered = task.is_kill_requested() || task.has_ended();
        match task.phase {
            Phase::Accepted | Phase::Pending => None,
            Phase::Removing if parts.is_empty() => Some(WholeStep::Forget),
            Phase::Removing => {
                let ended = self.find(|part| part.phase == Phase::Ended);
                ended.map(|part| WholeStep::Remove(part.number())).or_else(|| self.next_stop())
            }
            Phase::Unknown if self.is_known(listed) => Some(WholeStep::Resume(match task.report.state {
                TaskState::Running => Phase::Running,
                TaskState::Staging if parts.is_empty() => Phase::Pending,
                _ => Phase::Launching,
            })),
            Phase::Unknown | Phase::Ending | Phase::Ended => self.next_stop().filter(|_| is_ordered),
            _ if !self.is_stopping() => self.next_start().filter(|_| task.phase == Phase::Launching),
            _ if parts.iter().all(|part| part.has_ended()) => Some(WholeStep::End(self.end())),
            // Clients must turn away from an instance that has failed. One that has finished is not being killed.
            Phase::Running if !self.has_finished() => Some(WholeStep::BeginKill),
            Phase::Launching if is_ordered => Some(WholeStep::BeginKill),
            _ => self.next_stop(),
        }
    }

    fn template(&self) -> Option<Template<'a>> {
        self.task.app.as_ref().map(|app| app.template())
    }

    /// Returns all containers that the task is to run. A simulated one has no network to hold.
    fn containers(&self) -> impl Iterator<Item = TemplateContainer<'a>> + use<'a> {
        let holder = self.template().filter(|_| !self.task.is_hollow()).and_then(Template::network_holder);
        holder.into_iter().chain(self.template().into_iter().flat_map(Template::containers))
    }

    fn container(&self, part: &LocalTask) -> Option<TemplateContainer<'a>> {
        self.template()?.container(part.number())
    }

    fn find(&self, is_wanted: impl Fn(&LocalTask) -> bool) -> Option<&'a LocalTask> {
        self.parts.iter().copied().find(|part| is_wanted(part))
    }

    fn part(&self, container: &TemplateContainer<'_>) -> Option<&'a LocalTask> {
        self.find(|part| part.number() == container.number)
    }

    /// Returns the role of a container. Without a definition only the holder of the network can be told from the others.
    pub(super) fn role(&self, part: &LocalTask) -> ContainerRole {
        let unknown = if part.holds_network() { ContainerRole::Sidecar } else { ContainerRole::Main };
        self.container(part).map_or(unknown, |container| container.role)
    }

    /// Whether a restarted agent knows enough of the task to go on with it.
    fn is_known(&self, listed: &BTreeSet<RuntimeKind>) -> bool {
        let is_listed = |template: Template<'_>| template.runtimes().all(|kind| listed.contains(&kind));
        self.template().map_or(self.task.is_kill_requested(), is_listed)
            && self.parts.iter().all(|part| part.phase != Phase::Unknown)
    }

    /// Returns the next container to start, or that the task runs; `None` while it waits for a container or for its rights.
    fn next_start(&self) -> Option<WholeStep> {
        let stage = |it: &TemplateContainer<'_>| match it.role {
            _ if it.holds_network() => (0, 0),
            ContainerRole::Init => (1, it.number),
            ContainerRole::Sidecar => (2, 0),
            ContainerRole::Main => (3, 0),
        };
        let is_done = |it: &TemplateContainer<'_>| match it.role {
            ContainerRole::Init => {
                self.task.started_at.is_some() || self.part(it).is_some_and(LocalTask::has_finished)
            }
            _ => self.part(it).is_some_and(LocalTask::has_started),
        };
        let Some(current) = self.containers().filter(|it| !is_done(it)).map(|it| stage(&it)).min() else {
            return Some(WholeStep::Run);
        };
        let next = self.containers().find(|it| stage(it) == current && self.part(it).is_none())?;
        self.task.launches_parts().then_some(WholeStep::Start(next.number))
    }

    /// Whether the task is on its way to its end. It stays so, also after a restart: a container has been killed by then.
    fn is_stopping(&self) -> bool {
        self.task.is_kill_requested()
            || self.task.causes().limit_exceeded.is_some()
            || self.parts.iter().any(|part| part.is_kill_requested())
            || self.failed().is_some()
            || self.has_finished()
            || self.missing().is_some()
    }

    /// Returns a container that has to be killed now, or sooner than it is.
    fn next_stop(&self) -> Option<WholeStep> {
        let stage = |part: &LocalTask| (part.holds_network(), self.role(part) == ContainerRole::Sidecar);
        let current = self.parts.iter().filter(|part| !part.has_ended()).map(|part| stage(part)).min()?;
        let is_late =
            |part: &LocalTask| part.kill_grace_millis.is_none_or(|grace| grace > self.grace_millis(part));
        let next = self.find(|part| !part.has_ended() && stage(part) == current && is_late(part))?;
        Some(WholeStep::Stop(next.number()))
    }

    /// Returns the time from SIGTERM to SIGKILL of a container. A volume beyond its limit may be filling the disk.
    pub(super) fn grace_millis(&self, part: &LocalTask) -> u64 {
        let ordered = self.task.causes().limit_exceeded.as_ref().map(|_| 0).or(self.task.kill_grace_millis);
        let own = part.app.as_ref().map(|app| app.kill_grace_millis());
        own.into_iter().chain(ordered).min().unwrap_or(KILL_GRACE_MILLIS)
    }

    /// Returns the main container that has finished last, if all have.
    fn last_finished(&self) -> Option<&'a LocalTask> {
        let main = self.containers().filter(|it| it.role == ContainerRole::Main);
        let finished: Option<Vec<_>> =
            main.map(|it| self.part(&it).filter(|part| part.has_finished())).collect();
        finished?.into_iter().max_by_key(|part| part.report.at)
    }

    fn has_finished(&self) -> bool {
        self.last_finished().is_some()
    }

    /// Returns the first container that has failed by itself while the task needed it. Any end of the holder is a failure.
    fn failed(&self) -> Option<&'a LocalTask> {
        let finished_at = self.last_finished().map(|part| part.report.at);
        let has_failed = |part: &&LocalTask| {
            part.has_ended()
                && !part.is_kill_requested()
                && (part.holds_network() || !part.has_finished())
                && finished_at.is_none_or(|at| part.report.at < at)
        };
        self.parts.iter().copied().filter(has_failed).min_by_key(|part| part.report.at)
    }

    /// Returns a container that must have run, and of which there is no trace. It is not started a second time.
    fn missing(&self) -> Option<TemplateContainer<'a>> {
        let mut needed =
            self.containers().filter(|it| self.task.started_at.is_some() && it.role != ContainerRole::Init);
        needed.find(|it| !self.part(it).is_some_and(LocalTask::has_started))
    }

    /// Returns the end of a task whose containers have all ended.
    fn end(&self) -> WholeEnd {
        let at = self.parts.iter().map(|part| part.report.at).max();
        let own = |state, message: &str| WholeEnd {
            state,
            message: message.to_owned(),
            exit: None,
            fault: None,
            at,
        };
        let like = |part: &LocalTask| {
            let TaskReport { state, exit, fault, .. } = part.report;
            WholeEnd { exit, fault, ..own(state, &part.report.message) }
        };
        // The leader orders the kill of any task that it hears is being killed, so the order counts only if it came first.
        let is_ordered = self.task.is_kill_requested();
        let follows_order = |part: &LocalTask| {
            let TaskReport { state, at, .. } = self.task.report;
            is_ordered
                && self.role(part) == ContainerRole::Sidecar
                && state == TaskState::Killing
                && at < part.report.at
        };
        if let Some(part) = self.failed().filter(|part| !follows_order(part)) {
            if part.holds_network() && part.has_started() {
                return own(TaskState::Gone, "The container that holds its network has ended");
            }
            let name = self.container(part).map_or("", |container| container.name);
            return WholeEnd { message: format!("Container {name}: {}", part.report.message), ..like(part) };
        }
        if let Some(part) = self.last_finished() {
            return like(part);
        }
        if self.task.is_isolated || self.parts.iter().any(|part| part.is_isolated) {
            return own(TaskState::Killed, ISOLATED_MESSAGE);
        }
        if let Some(message) = &self.task.causes().limit_exceeded {
            return own(TaskState::Failed, message);
        }
        if let Some(container) = self.missing().filter(|_| !is_ordered) {
            return own(TaskState::Gone, &format!("Container {}: It no longer exists", container.name));
        }
        match self.find(|part| self.role(part) == ContainerRole::Main && part.is_kill_requested()) {
            Some(part) => like(part),
            None if self.task.started_at.is_some() => own(TaskState::Killed, "Killed on request"),
            None => own(self.task.unstarted_state(), KILLED_EARLY_MESSAGE),
        }
    }

    /// Returns the report of the task with what its containers say.
    pub(super) fn report(&self) -> TaskReport {
        let mut report = self.task.report.clone();
        let declared = self.parts.iter().filter(|part| !part.holds_network());
        let of_part = |part: &&LocalTask| {
            let TaskReport { state, at, exit, .. } = part.report;
            ContainerReport { number: part.number(), state, at, exit_code: exit.and_then(|exit| exit.code) }
        };
        report.containers = declared.map(of_part).collect();
        let kills = self.parts.iter().map(|part| part.report.memory_kills).fold(0, u32::saturating_add);
        report.memory_kills = report.memory_kills.max(kills);
        if let Some(holder) = self.find(LocalTask::holds_network) {
            report.addresses.clone_from(&holder.report.addresses);
        }
        let main = self.containers().find(|it| it.is_own_command()).map(|main| self.part(&main));
        if let Some(main) = main {
            report.image = main.and_then(|part| part.report.image.clone());
        }
        if report.state != TaskState::Staging {
            report.health = match main.flatten() {
                Some(main) if main.has_finished() => Vec::new(),
                Some(main) => main.report.health.clone(),
                None => self.parts.iter().filter_map(|part| self.health(part)).collect(),
            };
        } else if self.task.phase == Phase::Launching {
            report.message = self.parts.iter().find_map(|part| self.progress(part)).unwrap_or_default();
        }
        report
    }

    /// Returns the result of a container's health check as one of the task. That of a container that has finished passes.
    fn health(&self, part: &LocalTask) -> Option<HealthReport> {
        let check = u32::try_from(self.container(part)?.health_check()?).ok()?;
        let last = part.report.health.first().cloned();
        if !part.has_finished() {
            return Some(HealthReport { check, ..last? });
        }
        let at = Some(part.report.at);
        Some(HealthReport {
            check,
            alive: true,
            consecutive_failures: 0,
            first_success: last.and_then(|last| last.first_success).or(at),
            last_success: at,
            last_failure: None,
            last_failure_cause: None,
        })
    }

    /// Returns what the task waits for because of a container. Masters read the progress of a pull, so it stays as it is.
    fn progress(&self, part: &LocalTask) -> Option<String> {
        let container = self.container(part)?;
        match part.report.state {
            TaskState::Running if container.role == ContainerRole::Init => {
                Some(format!("init container {} is running", container.name))
            }
            TaskState::Staging if !part.report.message.is_empty() => Some(part.report.message.clone()),
            _ => None,
        }
    }
}
