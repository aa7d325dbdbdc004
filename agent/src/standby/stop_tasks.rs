//! The standby process ends tasks with `stopAfterSeconds` if no agent comes back, since masters then start other tasks in
//! their place.
//!
//! They get the signals of the agent at the same times (`App::isolated_grace_millis`), counted from its last contact with a
//! leader. Masters wait for longer before they start other tasks: for `App::lease_over_millis` from the last message
//! of the agent. That holds here, too:
//!
//! - The agent writes its last contact to the disk every 5 seconds. So the time there is never later than the true one, and
//!   tasks end up to some seconds earlier than under the agent.
//! - It also writes the contact when it starts such a task. If there is none on the disk all the same, the lease is over.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use base::ids::TaskId;
use futures_util::{StreamExt, stream};
use spec::task::runtime::RuntimeKind;
use system::clock;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::core::{TaskCheckpoint, TaskStage};
use crate::options::ShimCommand;
use crate::runtimes::docker::DockerRuntime;
use crate::runtimes::process::ProcessRuntime;
use crate::storage::data_dir::{self, DiskError};
use crate::task::{Runtime, RuntimeError, Signal};

/// Time until the data directory is looked at after the end of an agent, and again while one uses it. It is shorter than the
/// pause of a service manager, so that tasks also end when each start of the agent fails.
const AGENT_PAUSE: Duration = Duration::from_millis(500);
/// Time between two attempts to end a task.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// Time for a runtime to answer, and for a task to end after SIGKILL.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of tasks that are signalled at the same time.
const AT_ONCE: usize = 32;

/// How far the end of a task has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopProgress {
    /// It has got SIGTERM.
    Terminated,
    /// It has ended.
    Ended,
}

/// The next signal of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PlannedSignal {
    task: TaskId,
    signal: Signal,
    /// Time until it is due.
    wait: Duration,
}

/// Ends the tasks of the agent with this data directory in time. Returns when there are no more that have to end.
pub(super) async fn run(data_dir: &Path, docker_socket: Option<&Path>) {
    let agent_ran_at = clock::since_boot();
    let stopper = |kind| TaskStopper {
        data_dir,
        docker_socket,
        kind,
        agent_ran_at,
        progress: BTreeMap::new(),
        last_error: String::new(),
    };
    tokio::join!(stopper(RuntimeKind::Process).run(), stopper(RuntimeKind::Docker).run());
}

/// Ends the tasks of one runtime, so that a Docker Engine that does not answer delays no process.
struct TaskStopper<'a> {
    data_dir: &'a Path,
    docker_socket: Option<&'a Path>,
    kind: RuntimeKind,
    /// When an agent has last used the data directory, as time since the start of the machine.
    agent_ran_at: Duration,
    progress: BTreeMap<TaskId, StopProgress>,
    /// The last error in the log.
    last_error: String,
}

impl TaskStopper<'_> {
    async fn run(mut self) {
        let mut next = self.agent_ran_at + AGENT_PAUSE;
        loop {
            sleep_until(next).await;
            let now = clock::since_boot();
            let planned = match self.plan(now) {
                Ok(planned) => planned,
                Err(DiskError::InUse(_)) => {
                    self.agent_ran_at = now;
                    next = now + AGENT_PAUSE;
                    continue;
                }
                Err(error) => {
                    self.log(error.to_string());
                    next = now + RETRY_PAUSE;
                    continue;
                }
            };
            let Some(wait) = planned.iter().map(|planned| planned.wait).min() else { return };
            next = now + wait;
            if wait.is_zero()
                && let Err(error) =
                    self.send(planned.into_iter().filter(|planned| planned.wait.is_zero())).await
            {
                self.log(error);
                next = clock::since_boot() + RETRY_PAUSE;
            }
        }
    }

    /// Plans the next signal of each task that has to end. The checkpoint of a task that gets one now says that it is killed,
    /// so that the next agent does not take its end for a failure. Fails if an agent runs.
    fn plan(&self, now: Duration) -> Result<Vec<PlannedSignal>, DiskError> {
        let _lock = data_dir::lock(self.data_dir)?;
        let contact = data_dir::read_leader_contact(self.data_dir).unwrap_or_default();
        // One from before the last start of the machine may be later.
        let silence = now.saturating_sub(contact.min(self.agent_ran_at));
        let silence_millis = u64::try_from(silence.as_millis()).unwrap_or(u64::MAX);
        let mut planned = Vec::new();
        for mut task in data_dir::read_checkpoints(self.data_dir)? {
            let progress = self.progress.get(&task.task).copied();
            let next =
                next_signal(&task, progress, silence_millis).filter(|_| task.runtime == Some(self.kind));
            let Some((signal, wait_millis)) = next else { continue };
            if wait_millis == 0 && task.kill_grace_millis.is_none() {
                task.kill_grace_millis = task.app.as_ref().map(|app| app.lease_grace_millis());
                if let Err(error) = data_dir::write_checkpoint(self.data_dir, &task) {
                    warn!(task = %task.task, %error, "writing a task's checkpoint failed");
                }
            }
            planned.push(PlannedSignal { task: task.task, signal, wait: Duration::from_millis(wait_millis) });
        }
        Ok(planned)
    }

    /// Sends signals. Returns an error if some of them have to be repeated.
    async fn send(&mut self, due: impl Iterator<Item = PlannedSignal>) -> Result<(), String> {
        let opening = timeout(ANSWER_TIMEOUT, self.open_runtime()).await;
        let opened = opening.map_err(|_| format!("{} does not answer", self.kind))?;
        let runtime = opened.map_err(|error| error.to_string())?;
        let sending =
            stream::iter(due).map(|planned| send_signal(&*runtime, planned)).buffer_unordered(AT_ONCE);
        let mut outcome = Ok(());
        for sent in sending.collect::<Vec<_>>().await {
            match sent {
                Ok((task, progress)) => {
                    info!(%task, ?progress, "a task ends: there was no leader for its `stopAfterSeconds`");
                    self.progress.insert(task, progress);
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    async fn open_runtime(&self) -> Result<Box<dyn Runtime>, RuntimeError> {
        if self.kind == RuntimeKind::Docker {
            // The id of the data directory is only needed to list containers.
            let docker = DockerRuntime::connect(self.docker_socket.map(Path::to_owned), "").await?;
            return Ok(Box::new(docker));
        }
        let processes = ProcessRuntime::open(self.data_dir, ShimCommand::of_this_program());
        Ok(Box::new(processes.map_err(|error| RuntimeError::Unavailable(error.to_string()))?))
    }

    /// Writes an error to the log, unless it is the last one again: attempts go on every few seconds.
    fn log(&mut self, error: String) {
        if error != self.last_error {
            warn!(runtime = %self.kind, error, "tasks that have to end may still run; it is tried again");
            self.last_error = error;
        }
    }
}

/// Returns the next signal of a task whose agent has had no leader for this time, and in how many milliseconds it is due.
/// `None` if the task runs on without a leader, or has ended.
fn next_signal(
    task: &TaskCheckpoint,
    progress: Option<StopProgress>,
    silence_millis: u64,
) -> Option<(Signal, u64)> {
    let has_ended = matches!(task.stage, TaskStage::Ended(..)) || progress == Some(StopProgress::Ended);
    let app = task.app.as_ref().filter(|_| !has_ended)?;
    let stop_after_millis = app.stop_after_millis()?;
    Some(match app.isolated_grace_millis(silence_millis) {
        None => (Signal::Term, stop_after_millis.saturating_sub(silence_millis)),
        Some(grace_millis) if grace_millis > 0 && progress.is_none() => (Signal::Term, 0),
        Some(grace_millis) => (Signal::Kill, grace_millis),
    })
}

/// Sends a signal to a task, and waits for its end after SIGKILL. Returns how far its end has got.
async fn send_signal(
    runtime: &dyn Runtime,
    planned: PlannedSignal,
) -> Result<(TaskId, StopProgress), String> {
    let PlannedSignal { task, signal, .. } = planned;
    let sending = async {
        runtime.signal(&task, signal).await?;
        match signal {
            Signal::Kill => runtime.wait(&task).await.map(|_| StopProgress::Ended),
            _ => Ok(StopProgress::Terminated),
        }
    };
    let sent = timeout(ANSWER_TIMEOUT, sending).await;
    match sent {
        Ok(Ok(progress)) => Ok((task, progress)),
        Ok(Err(RuntimeError::NotFound)) => Ok((task, StopProgress::Ended)),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no answer in time, or a task that SIGKILL does not end".to_owned()),
    }
}

/// Waits until this time since the start of the machine. A timer alone stands still while the machine sleeps.
async fn sleep_until(at: Duration) {
    while let Some(rest) = at.checked_sub(clock::since_boot()).filter(|rest| !rest.is_zero()) {
        sleep(rest.min(RETRY_PAUSE)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base::time::Timestamp;
    use serde_json::json;
    use spec::wire::TaskState;

    use super::*;
    use crate::launch::environment::tests::app;
    use crate::storage::data_dir::DataDir;
    use crate::storage::data_dir::tests::record;

    /// A running task that ends after a minute without a leader, and gets SIGKILL 20 s later.
    fn stoppable() -> TaskCheckpoint {
        let strategy = json!({"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0, "stopAfterSeconds": 60});
        let app = app(json!({"unreachableStrategy": strategy, "taskKillGracePeriodSeconds": 20}));
        TaskCheckpoint {
            app: Some(Arc::new(app)),
            runtime: Some(RuntimeKind::Process),
            kill_grace_millis: None,
            stage: TaskStage::Started(Timestamp::from_millis(1)),
            ..record()
        }
    }

    #[test]
    fn a_task_gets_each_signal_when_its_agent_would_send_it() {
        let (terminated, ended) = (Some(StopProgress::Terminated), Some(StopProgress::Ended));
        for (silence_millis, progress, expected) in [
            (0, None, Some((Signal::Term, 60_000))),
            (59_999, None, Some((Signal::Term, 1))),
            (60_000, None, Some((Signal::Term, 0))),
            (60_001, terminated, Some((Signal::Kill, 19_999))),
            (80_000, terminated, Some((Signal::Kill, 0))),
            (80_000, None, Some((Signal::Kill, 0))),
            (80_000, ended, None),
        ] {
            let found = next_signal(&stoppable(), progress, silence_millis);
            assert_eq!(found, expected, "{silence_millis} ms, {progress:?}");
        }
    }

    #[test]
    fn tasks_without_a_stop_time_and_ended_ones_get_no_signal() {
        let ended = TaskStage::Ended(TaskState::Finished, String::new(), Timestamp::from_millis(2));
        for task in [
            TaskCheckpoint { app: Some(Arc::new(app(json!({})))), ..stoppable() },
            TaskCheckpoint { app: None, ..stoppable() },
            TaskCheckpoint { stage: ended, ..stoppable() },
        ] {
            assert_eq!(next_signal(&task, None, u64::MAX), None, "{task:?}");
        }
    }

    #[test]
    fn a_task_that_ends_is_marked_as_killed_unless_an_agent_runs() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, _) = DataDir::open(dir.path(), true).unwrap();
        disk.save_checkpoint(&stoppable()).unwrap();
        disk.save_leader_contact(Some(Duration::from_secs(100))).unwrap();
        let stopper = TaskStopper {
            data_dir: dir.path(),
            docker_socket: None,
            kind: RuntimeKind::Process,
            agent_ran_at: Duration::from_secs(110),
            progress: BTreeMap::new(),
            last_error: String::new(),
        };
        assert!(matches!(stopper.plan(Duration::from_secs(160)), Err(DiskError::InUse(_))));
        drop(disk);
        // Seconds since the start of the machine, until SIGTERM, and the mark.
        for (now, wait, kill_grace_millis) in [(150, 10, None), (160, 0, Some(20_000))] {
            let planned = stopper.plan(Duration::from_secs(now)).unwrap();
            let (task, wait) = (record().task, Duration::from_secs(wait));
            assert_eq!(planned, [PlannedSignal { task, signal: Signal::Term, wait }]);
            let checkpoints = data_dir::read_checkpoints(dir.path()).unwrap();
            assert_eq!(checkpoints[0].kill_grace_millis, kill_grace_millis);
        }
        // Without a time on the disk, the lease may be over for long.
        std::fs::remove_file(dir.path().join("leader-contact.json")).unwrap();
        let planned = stopper.plan(Duration::from_secs(150)).unwrap();
        assert_eq!((planned[0].signal, planned[0].wait), (Signal::Kill, Duration::ZERO));
    }
}
