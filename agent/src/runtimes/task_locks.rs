//! Keeps the start and the removal of one task apart. The agent loop makes its calls for a task one after the other, but a
//! start that it drops goes on in the runtime: only the lock of this module is held until that has ended.

use std::collections::HashMap;
use std::sync::Arc;

use base::ids::TaskId;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// Prevents that a task is started and removed at the same time, even if the caller of the start has been
/// dropped.
#[derive(Debug, Default)]
pub(crate) struct TaskLocks {
    locks: Mutex<HashMap<TaskId, Arc<AsyncMutex<()>>>>,
}

impl TaskLocks {
    /// Waits until no other operation holds the task's lock.
    pub async fn hold(&self, task: &TaskId) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(task.clone()).or_default())
        };
        lock.lock_owned().await
    }

    /// Whether an operation holds the task's lock.
    pub fn is_held(&self, task: &TaskId) -> bool {
        let locks = self.locks.lock();
        locks.get(task).is_some_and(|lock| Arc::strong_count(lock) > 1)
    }
}
