//! Tells the task of a run why it is stopped, through a file in its sandbox. A signal can't carry that.

use std::path::Path;
use std::time::Duration;

use base::ids::TaskId;
use spec::wire::KillTask;

use crate::sandbox::{ConfinedDir, Sandboxes};

/// A disk that hangs must not hold back the signal.
const WRITE_MAX: Duration = Duration::from_secs(1);

/// See [`KillTask::cause`].
pub(super) struct StopCause {
    pub(super) word: String,
    pub(super) sandboxes: Sandboxes,
}

impl StopCause {
    pub(super) async fn write(self, task: &TaskId) {
        let owner = task.clone();
        let writing = system::tasks::spawn_blocking(move || {
            let sandbox = ConfinedDir::open(&self.sandboxes.path(&owner))?;
            let line = format!("{}\n", self.word);
            sandbox.write_atomic(Path::new(KillTask::CAUSE_FILE), 0o644, line.as_bytes()).map(drop)
        });
        if let Ok(Ok(Err(error))) = tokio::time::timeout(WRITE_MAX, writing).await {
            tracing::debug!(%task, %error, "the task was not told why it is stopped");
        }
    }
}
