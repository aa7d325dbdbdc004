//! The budget of an app with `members`: planned stops leave a majority of them serving.

use std::sync::Arc;

use base::ids::{AppId, TaskId};
use mutants::Mutant;
use serde::{Deserialize, Serialize};

use crate::model::{State, Task, VolumeClaim};

/// How many members of an app serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{serving} of {all} members")]
pub struct Majority {
    /// Those that are healthy, on machines that respond.
    pub serving: u32,
    /// The app's `instances`.
    pub all: u32,
}

impl Majority {
    /// Whether more than half of them serve.
    pub fn holds(self) -> bool {
        2 * self.serving > self.all
    }

    /// Returns how many more may stop. One of one or two may, or their machines could never be drained.
    pub fn spare(self) -> u32 {
        self.serving.saturating_sub((self.all / 2 + 1).min(self.all.saturating_sub(1)))
    }
}

impl State {
    /// Counts the members of an app, without those that are `gone`. `None` unless it has `members` and instances.
    pub fn majority_of(&self, app: &AppId, is_gone: impl Fn(&Task) -> bool) -> Option<Majority> {
        let all = self.app(app).filter(|entry| entry.app.members && entry.app.instances > 0)?.app.instances;
        let serving = self.tasks_of(app).filter(|task| self.is_serving_member(task) && !is_gone(task));
        Some(Majority { serving: serving.count() as u32, all })
    }

    /// Returns the majority that cannot spare a task, if there is one. A task that does not count for it may always stop.
    pub fn majority_needing(&self, task: &Task, is_gone: impl Fn(&Task) -> bool) -> Option<Majority> {
        if !task.app.indexed || !self.is_serving_member(task) || is_gone(task) {
            return None;
        }
        self.majority_of(task.id.app()?, is_gone).filter(|majority| majority.spare() == 0)
    }

    /// Returns those of the tasks that can stop together, the earlier ones first.
    pub(crate) fn within_budget(&self, tasks: &[TaskId]) -> Vec<TaskId> {
        let mut stopped = Vec::new();
        for id in tasks {
            let needed = |task: &Arc<Task>| self.majority_needing(task, |other| stopped.contains(&other.id));
            if self.tasks.get(id).and_then(needed).is_none() {
                stopped.push(id.clone());
            }
        }
        stopped
    }

    /// Whether the volumes are those of a member.
    pub fn is_of_member(&self, claim: &VolumeClaim) -> bool {
        claim.job_key.is_none() && self.app_of(&claim.task).is_some_and(|entry| entry.app.members)
    }

    /// Whether a member could start empty, because a majority without it has the data.
    pub fn can_be_rebuilt(&self, claim: &VolumeClaim, is_gone: impl Fn(&Task) -> bool) -> bool {
        let others = |app| self.majority_of(app, |task| task.agent == claim.agent || is_gone(task));
        self.is_of_member(claim) && claim.task.app().and_then(others).is_some_and(Majority::holds)
    }

    fn is_serving_member(&self, task: &Task) -> bool {
        let index = task.identity.as_ref().map(|identity| identity.index);
        let is_wanted = self.app_of(&task.id).is_some_and(|entry| index < Some(entry.app.instances));
        is_wanted
            && self.is_heard(task)
            && (task.is_serving() || mutants::is_enabled(Mutant::CountStoppingMembers))
    }
}
