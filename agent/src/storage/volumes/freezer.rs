//! Freezes tasks, and keeps their starts, signals and checks in step with that.
//!
//! Control groups are frozen directly: `docker pause` takes longer, marks the container as unhealthy, and needs Docker for the thaw.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use base::ids::TaskId;
use parking_lot::{Mutex, MutexGuard};
use spec::task::volumes::VolumeKey;
use system::files;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock, watch};

use super::locked;
use crate::options::ShimCommand;
use crate::runtimes::cgroup::Cgroup;
use crate::runtimes::process::PROCESS_NAME;
use crate::runtimes::shim::READY;
use crate::runtimes::shim::watchdog::{FreezeRecord, RECORD_FILE};

/// How long after the end of the budget the watchdog steps in.
const WATCHDOG_DELAY: Duration = Duration::from_millis(100);
/// Docker answers before it has started a command, and does not say when it has.
const COMMAND_START_TIME: Duration = Duration::from_secs(1);

/// Tasks with their control groups.
pub(crate) type TaskGroups = BTreeMap<TaskId, Cgroup>;

/// What an agent has frozen.
#[derive(Debug, Default)]
pub(crate) struct Freezer {
    /// For each volume: shared by the tasks that start with it, and exclusive for a snapshot.
    gates: Mutex<BTreeMap<VolumeKey, Weak<RwLock<()>>>>,
    /// There is one freeze at a time, since two may concern the same task.
    turn: Mutex<()>,
    frozen: watch::Sender<TaskGroups>,
    thawed_at: Mutex<BTreeMap<TaskId, Instant>>,
}

impl Freezer {
    /// Returns the gates in the one order in which they are locked.
    fn gates(&self, volumes: &[VolumeKey]) -> Vec<Arc<RwLock<()>>> {
        let mut gates = locked(&self.gates);
        gates.retain(|_, gate| gate.strong_count() > 0);
        let gate = |key: &VolumeKey| {
            let gate = gates.get(key).and_then(Weak::upgrade).unwrap_or_default();
            gates.insert(key.clone(), Arc::downgrade(&gate));
            gate
        };
        BTreeSet::from_iter(volumes).into_iter().map(gate).collect()
    }

    /// Waits until a task may start with these volumes. They are not frozen while the result lives.
    pub(crate) async fn admit_start(&self, volumes: &[VolumeKey]) -> Vec<OwnedRwLockReadGuard<()>> {
        let mut guards = Vec::new();
        for gate in self.gates(volumes) {
            guards.push(gate.read_owned().await);
        }
        guards
    }

    /// Runs `opening`, which starts a command in a task with these volumes, between two freezes. runc refuses a frozen container.
    pub(crate) async fn admit_command<T>(
        &self,
        volumes: &[VolumeKey],
        opening: impl Future<Output = T>,
    ) -> T {
        let no_snapshot = self.admit_start(volumes).await;
        let opened = opening.await;
        if !no_snapshot.is_empty() {
            system::tasks::spawn(async move {
                tokio::time::sleep(COMMAND_START_TIME).await;
                drop(no_snapshot);
            });
        }
        opened
    }

    /// Waits for the tasks that are starting with these volumes. No other starts while the result lives.
    pub(super) async fn block_starts(&self, volumes: &[VolumeKey]) -> Vec<OwnedRwLockWriteGuard<()>> {
        let mut guards = Vec::new();
        for gate in self.gates(volumes) {
            guards.push(gate.write_owned().await);
        }
        guards
    }

    /// Gives up the freeze that a task is in. It could not handle SIGTERM, and in cgroup v1 it would survive SIGKILL.
    pub(crate) fn interrupt(&self, task: &TaskId) {
        let frozen = self.frozen.borrow();
        if frozen.contains_key(task) {
            frozen.values().for_each(Cgroup::thaw);
        }
    }

    /// Runs the check of a task, except while that is frozen.
    pub(crate) async fn suspending(self: Arc<Self>, task: TaskId, check: impl Future<Output = ()>) {
        let mut check = std::pin::pin!(check);
        let mut frozen = self.frozen.subscribe();
        loop {
            let is_frozen = frozen.borrow_and_update().contains_key(&task);
            tokio::select! {
                biased;
                _ = frozen.changed() => {}
                () = &mut check, if !is_frozen => return,
            }
        }
    }

    /// Whether a task has been frozen within this time.
    pub(crate) fn was_frozen(&self, task: &TaskId, within: Duration) -> bool {
        locked(&self.thawed_at).get(task).is_some_and(|at| at.elapsed() <= within)
    }

    pub(crate) fn forget(&self, task: &TaskId) {
        locked(&self.thawed_at).remove(task);
    }

    /// Asks the kernel to freeze tasks, once a watchdog is ready to thaw them after `budget`. Blocks.
    pub(super) fn freeze(
        &self,
        tasks: &TaskGroups,
        budget: Duration,
        data_dir: &Path,
        shim: &ShimCommand,
    ) -> io::Result<Freeze<'_>> {
        let turn = locked(&self.turn);
        let mut running = tasks.clone();
        // A container that a person has paused stays so.
        running.retain(|_, cgroup| !cgroup.is_set_frozen());
        let cgroups = running.values().map(|cgroup| cgroup.name().to_owned()).collect();
        let record = data_dir.join(RECORD_FILE);
        let content = FreezeRecord { cgroups, thaw_after: budget + WATCHDOG_DELAY };
        files::write_atomic(&record, &serde_json::to_vec(&content)?, false)?;
        let watchdog = start_watchdog(shim, &record)?;
        let freeze = Freeze { freezer: self, record, watchdog, began_at: Instant::now(), _turn: turn };
        let mut requested = Ok(());
        self.frozen.send_modify(|frozen| {
            requested = running.values().try_for_each(|cgroup| cgroup.set_frozen(true));
            *frozen = running;
        });
        requested.map(|()| freeze).map_err(|error| match error.kind() {
            ErrorKind::NotFound => super::snapshots::try_again("the control group of a task was not found"),
            _ => io::Error::other(format!("freezing its tasks failed ({error}): run the agent as root")),
        })
    }
}

/// Thaws the tasks when it is dropped.
pub(super) struct Freeze<'a> {
    freezer: &'a Freezer,
    record: PathBuf,
    watchdog: ChildStdin,
    pub(super) began_at: Instant,
    _turn: MutexGuard<'a, ()>,
}

impl Drop for Freeze<'_> {
    fn drop(&mut self) {
        self.freezer.frozen.send_modify(|frozen| {
            for (task, cgroup) in std::mem::take(frozen) {
                cgroup.thaw();
                locked(&self.freezer.thawed_at).insert(task, Instant::now());
            }
        });
        let _killed = self.watchdog.write_all(b"\n");
        let _thawed_again_otherwise = std::fs::remove_file(&self.record);
    }
}

fn start_watchdog(shim: &ShimCommand, record: &Path) -> io::Result<ChildStdin> {
    let mut command = Command::new(&shim.program);
    command.arg0(PROCESS_NAME).args(&shim.args).arg("--spec").arg(record).envs(shim.env.iter().cloned());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let input = child.stdin.take();
    // The shim forks, and the first of its two processes exits at once.
    child.wait()?;
    let answer = child.stdout.and_then(|output| BufReader::new(output).lines().next()).transpose()?;
    let input = input.filter(|_| answer.as_deref() == Some(READY));
    input.ok_or_else(|| super::snapshots::try_again("the watchdog of the freeze has not started"))
}

#[cfg(test)]
mod tests;
