//! The instances of an app that stay without a task, because theirs has exited and `restart` starts no other one. They are counted
//! for each configuration, so a change or a restart of the app runs them again, and nothing else does.

use serde::{Deserialize, Serialize};
use spec::app::App;

use crate::model::AppEntry;

/// How the tasks of one configuration have exited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedCounts {
    /// Instances whose task has exited with 0.
    pub succeeded: u32,
    /// Instances whose last attempt has failed.
    pub failed: u32,
    /// Failures that were followed by another attempt.
    pub retried: u32,
}

impl FinishedCounts {
    /// Returns the number of instances that get no further task.
    pub fn total(self) -> u32 {
        self.succeeded.saturating_add(self.failed)
    }

    /// Returns the counts with which failed instances run again.
    pub(crate) fn without_failures(self) -> Self {
        Self { succeeded: self.succeeded, ..Self::default() }
    }
}

impl AppEntry {
    /// Returns the counts of the current configuration.
    pub fn finished(&self) -> FinishedCounts {
        self.finished_of(&self.app)
    }

    /// Returns the counts of the configuration of a definition.
    pub(crate) fn finished_of(&self, app: &App) -> FinishedCounts {
        if app.schedule.is_some() {
            return self.finished_between_runs(app);
        }
        let can_finish = app.restart.is_some() || app.restart_in_place;
        let inputs = can_finish.then(|| self.inputs_of(app.config_version())).flatten();
        inputs.map(|inputs| inputs.finished).unwrap_or_default()
    }

    /// Returns how many instances should have a task now.
    pub fn unfinished_instances(&self) -> u32 {
        self.app.instances.saturating_sub(self.finished().total())
    }

    /// Whether all instances have exited with 0.
    pub fn has_succeeded(&self) -> bool {
        self.finished().succeeded >= self.app.instances.max(1)
    }

    /// Whether deployments and dependent apps wait for an exit with 0.
    pub fn awaits_completion(&self) -> bool {
        self.app.run_to_completion && self.finished().succeeded < self.app.instances
    }

    /// Returns how many of `count` further tasks of a definition are left if finished instances get none.
    pub(crate) fn without_finished(&self, definition: &App, count: u32) -> u32 {
        match self.finished_of(definition).total() {
            0 => count,
            finished if definition.config_version() != self.app.config_version() => {
                count.saturating_sub(finished)
            }
            _ => count.min(self.unfinished_instances().saturating_sub(self.task_summary.current)),
        }
    }
}
