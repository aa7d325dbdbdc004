//! Writes what a restarted agent has to know: its identity, and the checkpoints of its tasks. The agent loop goes on meanwhile,
//! since a disk may hang for minutes. There is one write of each kind at a time; the next write contains all that has changed
//! until then. When a write is on disk, the session and the core go on with what has waited for it.
//!
//! A write of the identity that fails is repeated until it succeeds, since assignments wait for it. Leaders know meanwhile that
//! the agent can take none ([`ConditionMonitor`](crate::host::conditions::ConditionMonitor)).

use std::time::Duration;

use tracing::error;

use super::operations::{AgentEvent, DISK_WAIT};
use super::{AgentError, AgentLoop};

/// Delay before the identity is written again after a failure.
const DISK_PAUSE: Duration = Duration::from_secs(1);

impl AgentLoop {
    /// Begins to write what has changed.
    pub(super) fn write(&mut self) -> Result<(), AgentError> {
        self.write_checkpoints();
        let Some(identity) = self.leader.unsaved_identity().filter(|_| !self.is_saving).cloned() else {
            return Ok(());
        };
        if self.disk.saves_in_memory() {
            self.disk.save_identity(&identity)?;
            let now = self.now();
            let effects = self.leader.on_saved(identity, &mut self.core, now);
            return self.perform(effects);
        }
        self.is_saving = true;
        // The delay is no wait for the disk, so that only much longer waits are noted.
        let (delay, wait_min) = match self.conditions.has_unsaved_identity() {
            true => (DISK_PAUSE, DISK_WAIT),
            false => (Duration::ZERO, Duration::ZERO),
        };
        let (disk, events) = (self.disk.clone(), self.operations.events());
        self.operations.write(wait_min, move || {
            std::thread::sleep(delay);
            let saved = disk.save_identity(&identity).map(|()| Box::new(identity));
            let _ = events.blocking_send(AgentEvent::IdentitySaved(saved));
        });
        Ok(())
    }

    fn write_checkpoints(&mut self) {
        if self.is_writing || self.unsaved.is_empty() {
            return;
        }
        self.is_writing = true;
        let (disk, events) = (self.disk.clone(), self.operations.events());
        let checkpoints = std::mem::take(&mut self.unsaved);
        // Tasks that start together cause many short waits on a busy machine.
        self.operations.write(DISK_WAIT, move || {
            for (task, checkpoint) in &checkpoints {
                let written = match checkpoint {
                    Some(checkpoint) => disk.save_checkpoint(checkpoint),
                    None => disk.remove_checkpoint(task),
                };
                if let Err(error) = written {
                    error!(%task, %error, "changing a task's checkpoint failed");
                }
            }
            let _ = events.blocking_send(AgentEvent::CheckpointsSaved(checkpoints.into_keys().collect()));
        });
    }
}
