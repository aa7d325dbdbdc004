//! Simulated tasks, without processes or containers. When they start, exit or fail and what they use follows
//! from a random seed, and they do not outlive the agent. One sorted list holds all planned exits of an
//! agent. Init containers finish at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use base::ids::TaskId;
use base::time::Timestamp;
use bytes::Bytes;
use futures_util::stream;
use parking_lot::{Mutex, MutexGuard};
use spec::primitives::resources::Resources;
use spec::task::runtime::RuntimeKind;
use spec::task::template::ContainerRole;
use spec::wire::{LogFile, OpenExec, OpenLog, ResourceUsage};
use system::clock::now;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::options::HollowOptions;
use crate::task::{
    ExecSession, Exit, ExitWatcher, LaunchSpec, LogPart, LogStream, ObservedTask, ProgressFn, RunStatus,
    Runtime, RuntimeError, Signal,
};
use crate::task::{RuntimeAccess, RuntimeImages, RuntimeNetworks, RuntimeUsage};

/// Bytes in a MiB.
const MIB: u64 = 1024 * 1024;

/// The simulated runtime of one agent.
#[derive(Debug)]
pub(crate) struct HollowRuntime {
    options: HollowOptions,
    tasks: Mutex<HollowTasks>,
    /// Notified when a task has exited, or is planned to exit before all others.
    changed: Notify,
}

/// All simulated tasks of one agent.
#[derive(Debug, Default)]
struct HollowTasks {
    tasks: BTreeMap<TaskId, HollowTask>,
    /// The times at which tasks exit by themselves.
    due: BTreeSet<(Instant, TaskId)>,
    /// Watched tasks whose exit has not been reported yet.
    unreported_exits: VecDeque<TaskId>,
}

#[derive(Debug)]
struct HollowTask {
    started_at: Timestamp,
    ends_at: Option<Instant>,
    uses: ResourceUsage,
    /// Exit code and time of the exit.
    ended: Option<(i32, Timestamp)>,
    watched: bool,
}

impl HollowTasks {
    /// Ends a task, unless it has already ended.
    fn end(&mut self, task: &TaskId, code: i32) {
        let Some(simulated) = self.tasks.get_mut(task).filter(|simulated| simulated.ended.is_none()) else {
            return;
        };
        simulated.ended = Some((code, now()));
        if simulated.watched {
            self.unreported_exits.push_back(task.clone());
        }
    }

    /// Ends all tasks whose planned exit time has passed.
    fn end_due_tasks(&mut self, code: i32) {
        let now = Instant::now();
        while self.due.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, task)) = self.due.pop_first()
        {
            self.end(&task, code);
        }
    }

    fn next_unreported_exit(&mut self) -> Option<(TaskId, Exit)> {
        while let Some(task) = self.unreported_exits.pop_front() {
            // Exits of tasks that were removed meanwhile are not reported.
            if let Some(exit) = self.tasks.get(&task).and_then(HollowTask::exit) {
                return Some((task, exit));
            }
        }
        None
    }

    fn remove(&mut self, task: &TaskId) {
        if let Some(at) = self.tasks.remove(task).and_then(|simulated| simulated.ends_at) {
            self.due.remove(&(at, task.clone()));
        }
    }
}

impl HollowRuntime {
    /// Creates a runtime without tasks.
    pub fn new(options: HollowOptions) -> Self {
        Self { options, tasks: Mutex::default(), changed: Notify::new() }
    }

    /// Locks the tasks, after ending those that are due.
    fn current_tasks(&self) -> MutexGuard<'_, HollowTasks> {
        let mut tasks = self.tasks.lock();
        tasks.end_due_tasks(self.options.exit_code);
        tasks
    }

    fn task_rng(&self, task: &TaskId) -> fastrand::Rng {
        let (high, low) = task.instance.uuid.as_u64_pair();
        let seed =
            self.options.seed ^ high.rotate_left(17) ^ low ^ u64::from(task.incarnation).rotate_left(48);
        fastrand::Rng::with_seed(seed)
    }

    fn add_task(&self, launch: &LaunchSpec, rng: &mut fastrand::Rng) -> ObservedTask {
        let Resources { cpus_milli, mem_mib, .. } = launch.app.resources();
        // Exponentially distributed, so that the exit rate does not depend on how long tasks have been
        // running.
        let lifetime = self.options.exit_after.map(|after| after.mul_f64(-(1.0 - rng.f64()).ln()));
        let simulated = HollowTask {
            started_at: now(),
            ends_at: lifetime.map(|lifetime| Instant::now() + lifetime),
            uses: ResourceUsage {
                cpus_milli: share(cpus_milli, rng.f64()),
                mem_bytes: share(mem_mib.saturating_mul(MIB), rng.f64()),
            },
            ended: None,
            watched: false,
        };
        let observed = simulated.found(&launch.task);
        let mut tasks = self.current_tasks();
        if let Some(at) = simulated.ends_at {
            tasks.due.insert((at, launch.task.clone()));
            self.changed.notify_waiters();
        }
        tasks.tasks.insert(launch.task.clone(), simulated);
        if launch.part.as_ref().is_some_and(|part| part.role == ContainerRole::Init) {
            tasks.end(&launch.task, 0);
        }
        observed
    }

    /// Calls `answer` whenever a task has exited or may have, until it returns a value.
    async fn wait_for<T>(&self, mut answer: impl FnMut(&mut HollowTasks) -> Option<T> + Send) -> T {
        loop {
            let mut changed = pin!(self.changed.notified());
            // Notifications are received from here on, so none is missed between the check and the wait.
            changed.as_mut().enable();
            let due = {
                let mut tasks = self.current_tasks();
                if let Some(answer) = answer(&mut tasks) {
                    return answer;
                }
                tasks.due.first().map(|(at, _)| *at)
            };
            match due {
                Some(at) => drop(timeout_at(at, changed).await),
                None => changed.await,
            }
        }
    }
}

impl HollowTask {
    fn found(&self, task: &TaskId) -> ObservedTask {
        let status = self.exit().map_or(RunStatus::Running, RunStatus::Exited);
        ObservedTask {
            image: None,
            task: task.clone(),
            status,
            started_at: Some(self.started_at),
            addresses: Vec::new(),
            handle: String::new(),
        }
    }

    fn exit(&self) -> Option<Exit> {
        let (code, at) = self.ended?;
        Some(Exit { code: Some(code), at: Some(at), ..Exit::default() })
    }
}

/// A random part of `all`, between one half and the whole.
fn share(all: u64, random: f64) -> u64 {
    (all as f64 * (0.5 + random / 2.0)) as u64
}

#[async_trait]
impl Runtime for HollowRuntime {
    fn kind(&self) -> RuntimeKind {
        RuntimeKind::Hollow
    }

    async fn list(&self) -> Result<Vec<ObservedTask>, RuntimeError> {
        Ok(self.current_tasks().tasks.iter().map(|(task, simulated)| simulated.found(task)).collect())
    }

    async fn start(&self, launch: &LaunchSpec, _progress: ProgressFn) -> Result<ObservedTask, RuntimeError> {
        let mut rng = self.task_rng(&launch.task);
        let delay = self.options.start_delay.mul_f64(rng.f64());
        if delay > Duration::ZERO {
            tokio::time::sleep(delay).await;
        }
        if rng.f64() < self.options.failure_rate {
            return Err(RuntimeError::Failed("simulated failure".to_owned()));
        }
        Ok(self.add_task(launch, &mut rng))
    }

    async fn wait(&self, task: &TaskId) -> Result<Exit, RuntimeError> {
        let ended = |tasks: &mut HollowTasks| match tasks.tasks.get(task) {
            Some(simulated) => simulated.exit().map(Ok),
            None => Some(Err(RuntimeError::NotFound)),
        };
        self.wait_for(ended).await
    }

    fn exit_watcher(&self) -> Option<&dyn ExitWatcher> {
        Some(self)
    }

    async fn signal(&self, task: &TaskId, signal: Signal) -> Result<(), RuntimeError> {
        let code = match signal {
            Signal::Notice(_) => return Ok(()),
            Signal::Term => 143,
            Signal::Kill => 137,
        };
        let mut tasks = self.current_tasks();
        if !tasks.tasks.contains_key(task) {
            return Err(RuntimeError::NotFound);
        }
        tasks.end(task, code);
        self.changed.notify_waiters();
        Ok(())
    }

    async fn remove(&self, task: &TaskId) -> Result<(), RuntimeError> {
        self.current_tasks().remove(task);
        self.changed.notify_waiters();
        Ok(())
    }
}

impl RuntimeImages for HollowRuntime {}

impl RuntimeNetworks for HollowRuntime {}

#[async_trait]
impl RuntimeUsage for HollowRuntime {
    async fn usage(&self, tasks: &[TaskId]) -> Vec<(TaskId, ResourceUsage)> {
        tasks.iter().filter_map(|task| Some((task.clone(), self.constant_usage(task)?))).collect()
    }

    fn constant_usage(&self, task: &TaskId) -> Option<ResourceUsage> {
        Some(self.current_tasks().tasks.get(task)?.uses)
    }
}

#[async_trait]
impl RuntimeAccess for HollowRuntime {
    async fn open_exec(&self, _request: &OpenExec) -> Result<ExecSession, RuntimeError> {
        Err(RuntimeError::Unsupported("the task is simulated and runs no commands".to_owned()))
    }

    async fn log(&self, request: &OpenLog) -> Result<LogStream, RuntimeError> {
        let OpenLog { task, file, after, .. } = request;
        if !self.current_tasks().tasks.contains_key(task) {
            return Err(RuntimeError::NotFound);
        }
        let line = (*file == LogFile::Stdout && after.is_none()).then(|| {
            let data = Bytes::from(format!("{task} is simulated\n"));
            Ok(LogPart { position: data.len() as u64, data, follows_gap: false })
        });
        Ok(Box::pin(stream::iter(line)))
    }
}

#[async_trait]
impl ExitWatcher for HollowRuntime {
    fn watch(&self, task: &TaskId) {
        let mut tasks = self.current_tasks();
        let Some(simulated) = tasks.tasks.get_mut(task) else { return };
        if !std::mem::replace(&mut simulated.watched, true) && simulated.ended.is_some() {
            tasks.unreported_exits.push_back(task.clone());
            self.changed.notify_waiters();
        }
    }

    async fn next(&self) -> (TaskId, Exit) {
        self.wait_for(HollowTasks::next_unreported_exit).await
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use base::ids::AgentId;
    use serde_json::json;

    use super::*;
    use crate::core::tests::task;
    use crate::launch::environment::tests::app;
    use crate::task::Resolvers;

    fn launch(n: u32) -> LaunchSpec {
        LaunchSpec {
            task: task(n),
            app: Arc::new(app(json!({}))),
            host_ports: vec![],
            reserved_ports: Vec::new(),
            gate: None,
            env: BTreeMap::new(),
            agent: AgentId::new("a"),
            sandbox: PathBuf::new(),
            volumes: PathBuf::new(),
            login: None,
            resolvers: Resolvers::default(),
            devices: Vec::new(),
            has_raw_sockets: true,
            closed_addresses: Vec::new(),
            has_data: false,
            shared_volumes: Vec::new(),
            image: None,
            no_new_privs: false,
            kept_files: None,
            part: None,
        }
    }

    fn silent() -> ProgressFn {
        Arc::new(|_: &str| {})
    }

    #[tokio::test]
    async fn a_task_runs_until_it_is_signalled() {
        let hollow = HollowRuntime::new(HollowOptions::default());
        assert_eq!(hollow.start(&launch(1), silent()).await.unwrap().status, RunStatus::Running);
        let uses = hollow.usage(&[task(1), task(2)]).await;
        assert!(uses.len() == 1 && (500..=1000).contains(&uses[0].1.cpus_milli), "{uses:?}");
        hollow.signal(&task(1), Signal::Term).await.unwrap();
        hollow.signal(&task(1), Signal::Kill).await.unwrap();
        assert_eq!(hollow.wait(&task(1)).await.unwrap().code, Some(143));
        assert!(matches!(hollow.list().await.unwrap()[0].status, RunStatus::Exited(_)));
        hollow.remove(&task(1)).await.unwrap();
        assert!(matches!(hollow.wait(&task(1)).await, Err(RuntimeError::NotFound)));
    }

    /// Runs on a paused clock.
    #[tokio::test(start_paused = true)]
    async fn the_exit_of_a_watched_task_is_reported_once() {
        let long = Duration::from_secs(3600);
        let exit_after = Some(Duration::from_millis(20));
        let hollow = HollowRuntime::new(HollowOptions { exit_after, ..HollowOptions::default() });
        for n in 1..=4 {
            hollow.start(&launch(n), silent()).await.unwrap();
        }
        hollow.watch(&task(1));
        assert_eq!(hollow.next().await.0, task(1), "by itself");
        tokio::time::sleep(long).await;
        hollow.watch(&task(2));
        hollow.watch(&task(2));
        assert_eq!(hollow.next().await.0, task(2), "had ended when it was watched");
        hollow.watch(&task(3));
        hollow.remove(&task(3)).await.unwrap();
        tokio::time::timeout(long, hollow.next()).await.unwrap_err();
        let lasting = HollowRuntime::new(HollowOptions::default());
        let fifth = task(5);
        lasting.start(&launch(5), silent()).await.unwrap();
        lasting.watch(&fifth);
        let (exited, signalled) = tokio::join!(lasting.next(), lasting.signal(&fifth, Signal::Term));
        assert_eq!((exited.0, exited.1.code, signalled.is_ok()), (fifth, Some(143), true));
    }

    #[tokio::test]
    async fn tasks_end_by_themselves_and_fail_by_seed() {
        let exit_after = Some(Duration::from_millis(20));
        let hollow = HollowRuntime::new(HollowOptions { exit_after, ..HollowOptions::default() });
        hollow.start(&launch(1), silent()).await.unwrap();
        assert_eq!(hollow.wait(&task(1)).await.unwrap().code, Some(0));
        let fails = |seed| async move {
            let hollow =
                HollowRuntime::new(HollowOptions { failure_rate: 0.5, seed, ..HollowOptions::default() });
            let mut failed = Vec::new();
            for n in 0..100 {
                failed.push(hollow.start(&launch(n), silent()).await.is_err());
            }
            failed
        };
        let first = fails(1).await;
        assert_eq!(first, fails(1).await);
        assert_ne!(first, fails(2).await);
        assert!((20..80).contains(&first.iter().filter(|failed| **failed).count()));
    }
}
