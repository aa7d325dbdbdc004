//! The files of a job's tasks that go to the cluster's store: results, and checkpoints.

use serde::{Deserialize, Serialize};

/// What is kept of each task that has ended, besides its output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ResultsSpec {
    /// Files and directories in the working directory or the sandbox.
    pub paths: Vec<String>,
    /// Counted from the end of the run.
    pub keep_seconds: u32,
}

impl Default for ResultsSpec {
    fn default() -> Self {
        Self { paths: Vec::new(), keep_seconds: 7 * 86_400 }
    }
}

/// The directory that passes from one attempt to the next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct CheckpointSpec {
    /// Its place in the working directory or the sandbox.
    pub path: String,
    /// Shortest time between two saves while the task runs.
    pub interval_seconds: u32,
    /// A file in it that the program writes last. Nothing is saved while a file beside or below it is newer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub marker: Option<String>,
}

impl Default for CheckpointSpec {
    fn default() -> Self {
        Self { path: String::new(), interval_seconds: 300, marker: None }
    }
}
