//! Decides whether an instance whose task has exited gets another one: by the fields `restart` and `schedule`, or because a person has stopped it.

use base::ids::AppId;
use base::time::Timestamp;
use spec::wire::{RestartStage, TaskState};

use super::Ending;
use crate::apply::ApplyContext;
use crate::model::{AppPhase, Deployment, Event, Goal, Outcome, Task, TaskInputs};
use crate::past::OldRule;

/// What the end of a task means for its instance.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InstanceFate {
    GoesOn,
    Succeeded,
    Failed,
}

impl ApplyContext<'_> {
    /// Counts the exit of a task. Ends that its program has not chosen, such as kills and failed launches, never finish an instance.
    pub(super) fn count_exit(&mut self, task: &Task, ending: &Ending) -> InstanceFate {
        if task.app.schedule.is_some() {
            return self.end_scheduled(task, ending);
        }
        let has_exited = task.goal == Goal::Running
            && task.fills_instance()
            // No client would attach to the next task.
            && (ending.exit.is_some() || task.app.start_on_attach)
            && !ending.unhealthy
            && matches!(ending.state, TaskState::Finished | TaskState::Failed);
        let restarts_max = match task.app.restart {
            _ if self.stays_stopped(task) => None,
            _ if task.goal == Goal::Restarting && self.state.has_completed_in_place(task) => None,
            Some(restart) if has_exited => Some(restart.restarts_max()),
            _ => return InstanceFate::GoesOn,
        };
        let (config, now) = (task.app.config_version(), self.state.now);
        let Some(entry) = self.entry_of(&task.id).filter(|entry| !entry.is_removed) else {
            return InstanceFate::GoesOn;
        };
        let mut inputs = entry.inputs_of(config).cloned().unwrap_or_else(|| TaskInputs::new(config, now));
        let counts = &mut inputs.finished;
        let (count, fate) = match restarts_max.filter(|_| ending.state != TaskState::Finished) {
            None => (&mut counts.succeeded, InstanceFate::Succeeded),
            Some(max) if task.crashes() >= max => (&mut counts.failed, InstanceFate::Failed),
            Some(max) if counts.retried < max.saturating_mul(task.app.instances) => {
                (&mut counts.retried, InstanceFate::GoesOn)
            }
            _ => (&mut counts.failed, InstanceFate::Failed),
        };
        *count = count.saturating_add(1);
        entry.put_inputs(inputs);
        fate
    }

    /// Has an app run that was waiting for its time.
    pub(in crate::apply) fn start_scheduled(&mut self, app: &AppId, planned_until: Timestamp) -> Outcome {
        let now = self.state.now;
        if let Some(runs) = self.entry_mut(app).and_then(|entry| entry.scheduled_runs.as_mut())
            && (runs.planned_until < planned_until || mutants::is_enabled(mutants::Mutant::RepeatScheduled))
        {
            runs.planned_until = planned_until;
            runs.start(now);
            self.emit(Event::DelayChanged { id: app.clone() });
        }
        Outcome::Done
    }

    /// Ends the run of a task, unless it never started or gets another attempt.
    pub(super) fn end_scheduled(&mut self, task: &Task, ending: &Ending) -> InstanceFate {
        let (has_started, now) = (task.started_at.is_some() || ending.exit.is_some(), self.state.now);
        let runs = self.entry_of(&task.id).and_then(|entry| entry.scheduled_runs.as_mut());
        let Some(runs) = runs.filter(|runs| has_started && runs.due_since.is_some()) else {
            return InstanceFate::GoesOn;
        };
        let has_failed = ending.state != TaskState::Finished;
        let retries = task.app.restart.map_or(0, |restart| restart.restarts_max());
        if has_failed && task.goal == Goal::Running && runs.retried < retries {
            runs.retried += 1;
            return InstanceFate::GoesOn;
        }
        runs.end(now, has_failed);
        if has_failed { InstanceFate::Failed } else { InstanceFate::Succeeded }
    }

    /// Whether a transfer has ended a task that a person had stopped. Its container cannot stay, since it has the former copy mounted.
    fn stays_stopped(&self, task: &Task) -> bool {
        task.goal == Goal::Restarting
            && task.restart_stage() == RestartStage::Stopped
            && !self.state.follows(OldRule::TransfersStartStoppedTasks)
            && self.state.shared_claims(&task.app).any(|claim| claim.is_held())
    }

    /// Follows the end of an instance, after its failure was recorded. A deployment that waits for a failed one is stopped.
    pub(super) fn finish_instance(&mut self, task: &Task, fate: InstanceFate) {
        let Some(entry) = self.state.app_of(&task.id).filter(|entry| !task.is_outdated(&entry.app)).cloned()
        else {
            return;
        };
        let id = &entry.app.id;
        match (fate, self.state.phase(id)) {
            _ if task.app.schedule.is_some() => self.clear_delay(id),
            (InstanceFate::Failed, AppPhase::Changing(_, deployment)) if !deployment.is_stopped() => {
                let stopped =
                    Deployment { failure: entry.failures.last().cloned(), ..Deployment::clone(deployment) };
                self.stop_deployment(id, stopped);
            }
            (InstanceFate::Succeeded, _) if entry.has_succeeded() => self.clear_delay(id),
            _ => {}
        }
    }
}
