//! The record of a task that was killed while it may have been saving its data.

use base::time::Timestamp;
use serde::{Deserialize, Serialize};

/// A task with a writable volume has got SIGKILL, because it had not stopped within its grace period. It is a fixed structure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedStop {
    /// When the masters learned of it.
    pub at: Timestamp,
    /// The task's machine.
    pub host: String,
    /// The `taskKillGracePeriodSeconds` of the task's definition.
    pub grace_seconds: Option<u32>,
}
