//! Remembers tasks that ended recently, so that assignments sent before the end do not start them again.
//! Pure.
//!
//! The leader sends assignments in log order and acknowledges an end only after everything that it had to
//! send before. A new leader knows of every acknowledged end. So after the acknowledgement, only assignments
//! with the current fence or a lower one can still contain the task, and lower fences are refused. The list
//! is therefore cleared when assignments with a higher fence arrive; it rarely holds more than the tasks that
//! ended in between.

use std::collections::BTreeSet;

use base::ids::TaskId;
use uuid::Uuid;

/// An instance's uuid is unique, whatever its app, and smaller than the whole task id.
type IncarnationKey = (Uuid, u32);

/// The tasks that ended under the current fence.
#[derive(Debug, Default)]
pub(super) struct RecentlyEnded(BTreeSet<IncarnationKey>);

impl RecentlyEnded {
    /// Whether the task ended under the current fence.
    pub(super) fn contains(&self, task: &TaskId) -> bool {
        self.0.contains(&incarnation_key(task))
    }

    /// Remembers an ended task, up to `most` tasks. Only a leader that sends everything under one fence
    /// reaches this bound.
    pub(super) fn remember(&mut self, task: &TaskId, most: usize) {
        if self.0.len() < most {
            self.0.insert(incarnation_key(task));
        }
    }

    /// Clears the list, because assignments with a higher fence were applied.
    pub(super) fn forget(&mut self) {
        self.0.clear();
    }
}

fn incarnation_key(task: &TaskId) -> IncarnationKey {
    (task.instance.uuid, task.incarnation)
}
