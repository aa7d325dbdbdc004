//! Rotates the logs in tasks' sandboxes, in a thread of its own.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

use base::ids::TaskId;
use spec::task::runtime::RuntimeKind;
use tracing::debug;

use super::AgentLoop;
use crate::sandbox::log::SeenLogs;

/// Rotates the logs of all process tasks once. It gets what the one before it has seen of the logs.
pub(super) type LogRotation = Box<dyn FnOnce(&mut HashMap<TaskId, SeenLogs>) + Send>;

/// Starts the thread that runs rotations one after the other, until the sender is dropped.
fn start_log_rotator() -> io::Result<SyncSender<LogRotation>> {
    let (sender, rotations) = sync_channel::<LogRotation>(1);
    let run = move || {
        let mut seen = HashMap::new();
        rotations.into_iter().for_each(|rotation| rotation(&mut seen));
    };
    std::thread::Builder::new().name("logs".to_owned()).spawn(run)?;
    Ok(sender)
}

impl AgentLoop {
    /// Calls `rotate` for the sandbox of each process task. Docker bounds the logs of its containers itself.
    pub(super) fn rotate_logs(&mut self, rotate: fn(&Path, &mut SeenLogs) -> io::Result<()>) {
        if self.registry.get(RuntimeKind::Process).is_none() {
            return;
        }
        let processes = self.core.running().filter(|(_, kind)| *kind == RuntimeKind::Process);
        let tasks: Vec<TaskId> = processes.map(|(task, _)| task.clone()).collect();
        // The logs of the last task are looked at once more after its end.
        let had_processes = std::mem::replace(&mut self.had_processes, !tasks.is_empty());
        if tasks.is_empty() && !had_processes {
            return;
        }
        let disk = self.disk.clone();
        let archiver = self.archiver.clone();
        let rotation = move |seen: &mut HashMap<TaskId, SeenLogs>| {
            let mut before = std::mem::take(seen);
            for task in tasks {
                let sandbox = disk.sandboxes().path(&task);
                let mut logs = before.remove(&task).unwrap_or_default();
                let earlier = logs.clone();
                if let Err(error) = rotate(&sandbox, &mut logs) {
                    debug!(sandbox = %sandbox.display(), %error, "log rotation failed");
                }
                archiver.iter().filter(|_| logs != earlier).for_each(|archiver| archiver.on_output(&task));
                seen.insert(task, logs);
            }
            // These tasks have ended, and may have written both logs since the last look.
            for (task, mut logs) in before {
                logs.look(&disk.sandboxes().path(&task));
            }
        };
        if self.log_rotator.is_none() {
            self.log_rotator = start_log_rotator()
                .inspect_err(|error| debug!(%error, "logs are not rotated: no thread can be started"))
                .ok();
        }
        // With a slow disk one rotation runs and one waits. This one is left out then, since the next one comes soon.
        let sent = self.log_rotator.as_ref().map(|rotator| rotator.try_send(Box::new(rotation)));
        if matches!(sent, Some(Err(TrySendError::Disconnected(_)))) {
            // A rotation has panicked. The next one gets another thread.
            self.log_rotator = None;
        }
    }
}
