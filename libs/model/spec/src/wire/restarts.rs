//! Restarts in place: what an agent reports of them, and what a person can ask for.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::reports::TaskExit;
use crate::task::fault::TaskFault;

/// The restarts of a task with `restartInPlace`. These are totals, since the masters may miss any number of reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRestarts {
    /// What its container does now.
    pub stage: RestartStage,
    /// Exits that nobody asked for, after which the task went on.
    pub crashes: u32,
    /// Those since the container last ran for long. They decide the backoff.
    pub crashes_in_a_row: u32,
    /// Starts after the first one.
    pub starts: u32,
    /// How the container last exited.
    pub exit: Option<TaskExit>,
    /// Why, if its log says so.
    pub fault: Option<TaskFault>,
    /// The same for people, or why it does not start.
    pub message: String,
}

impl TaskRestarts {
    /// The message of a container that `keepExited` has kept. Clients of 0.5 would not know another stage.
    pub const COMPLETED: &str = "Its command has completed";

    /// Whether the container is stopped because it has exited with 0 by itself.
    pub fn has_completed(&self) -> bool {
        self.stage == RestartStage::Stopped && self.message == Self::COMPLETED
    }
}

/// What a container that restarts in place does. An `unproven` one runs after repeated crashes, and does not serve yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
#[allow(missing_docs)]
pub enum RestartStage {
    #[default]
    Running,
    Unproven,
    Restarting,
    Stopping,
    Stopped,
}

/// What to do with the container of a task. The timeout is the time until SIGKILL, by default that of its app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
#[allow(missing_docs)]
pub enum TaskControl {
    Restart { timeout_seconds: Option<u32> },
    Stop { timeout_seconds: Option<u32> },
    Start,
    Signal { signal: String },
}
