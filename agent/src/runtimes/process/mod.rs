//! Runs tasks as processes of this machine, without Docker, as Mesos' own containerizer ran Marathon's `cmd`
//! apps.
//!
//! Each task has a directory `<data dir>/process/<task>/` with its specification, its process and its exit
//! status. Its parent is a [`shim`](crate::runtimes::shim), which outlives the agent, and a control group enforces its
//! limits and contains all its processes. All state in the agent's memory can be read again from disk.

mod exec;
mod exec_program;
mod exec_session;
mod launch;
pub mod proc;
pub mod task_dir;
pub(crate) mod terminal;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use async_trait::async_trait;
use base::ids::TaskId;
use parking_lot::Mutex;
use spec::job::NoticeSignal;
use spec::task::runtime::RuntimeKind;
use spec::wire::{OpenExec, OpenLog, ResourceUsage};
use transfer::{TaskPath, TransferBody, TransferError, TransferResult};

use self::exec::KillScope;
pub(crate) use self::exec::open_mounts;
pub(crate) use self::launch::PROCESS_NAME;
use self::task_dir::{SHIM_START_MAX, TaskDir};
use super::cgroup::{Cgroup, CgroupLimits, UsageReading, task_group_name};
use super::task_locks::TaskLocks;
use super::task_meter::TaskMeter;
use crate::options::ShimCommand;
use crate::sandbox::log::{self, read_blocking};
use crate::sandbox::task_view::TaskView;
use crate::task::task_key::task_key;
use crate::task::{
    ExecSession, Exit, LaunchSpec, LogStream, ObservedTask, ProgressFn, RunStatus, Runtime, RuntimeError,
    Signal, check_request, not_running,
};
use crate::task::{RuntimeAccess, RuntimeImages, RuntimeNetworks, RuntimeUsage};

/// The control group of the shims and of the standby process. It is separate from the agent's service, so
/// that stopping the service does not end them.
const SHIMS_CGROUP: &str = "gantry/shims";

/// Moves this process to [`SHIMS_CGROUP`], if it may.
pub(crate) fn leave_service() {
    let cgroup = Cgroup::new(SHIMS_CGROUP);
    if cgroup.exists() || cgroup.create(&CgroupLimits::NONE).is_ok() {
        for file in cgroup.procs_files() {
            let _fails_without_permission = std::fs::write(file, "0");
        }
    }
}

/// The name of a task's control group.
pub fn cgroup_name(task: &TaskId) -> String {
    task_group_name(&task_key(task))
}

fn unix_signal(signal: NoticeSignal) -> rustix::process::Signal {
    use rustix::process::Signal;
    match signal {
        NoticeSignal::Sighup => Signal::HUP,
        NoticeSignal::Sigint => Signal::INT,
        NoticeSignal::Sigquit => Signal::QUIT,
        NoticeSignal::Sigusr1 => Signal::USR1,
        NoticeSignal::Sigusr2 => Signal::USR2,
        NoticeSignal::Sigterm => Signal::TERM,
    }
}

/// The process runtime of one agent.
#[derive(Debug)]
pub struct ProcessRuntime {
    directory: PathBuf,
    shim: Arc<super::shim::ShimStarter>,
    boot_id: String,
    /// Whether the agent is able to create control groups.
    has_cgroups: bool,
    warned_no_cgroups: AtomicBool,
    locks: TaskLocks,
    meter: TaskMeter,
    /// Locked while processes that were killed for memory are recorded.
    recording: Arc<Mutex<()>>,
}

impl ProcessRuntime {
    /// Opens the runtime of the agent with this data directory.
    pub fn open(data_dir: &Path, shim: ShimCommand) -> io::Result<Self> {
        let directory = data_dir.join("process");
        system::files::make_dir(&directory, system::files::PRIVATE)?;
        Ok(Self {
            directory,
            shim: Arc::new(super::shim::ShimStarter::new(shim)),
            boot_id: proc::boot_id()?,
            has_cgroups: can_create_cgroups(),
            warned_no_cgroups: AtomicBool::new(false),
            locks: TaskLocks::default(),
            meter: TaskMeter::default(),
            recording: Arc::default(),
        })
    }

    /// The directory of a task, which may not exist.
    fn task_dir(&self, task: &TaskId) -> TaskDir {
        TaskDir::new(self.directory.join(task_key(task)), &self.boot_id)
    }

    /// Starts a command beside a running task. `scope` is what is killed when the session is dropped before its end.
    async fn run_command(&self, request: &OpenExec, scope: KillScope) -> Result<ExecSession, RuntimeError> {
        let (task_dir, request) = (self.task_dir(&request.task), request.clone());
        blocking(move || match task_dir.running()? {
            (spec, Some(started)) => exec_session::open(task_dir.path(), &spec, &started, &request, scope),
            _ => Err(RuntimeError::Failed("the task is not running".to_owned())),
        })
        .await
    }

    /// Opens the files that a task sees; `None` if it does not run.
    async fn view(&self, task: &TaskId) -> TransferResult<Option<TaskView>> {
        let task_dir = self.task_dir(task);
        let opening = blocking(move || {
            let (spec, Some(started)) = task_dir.running()? else { return Ok(None) };
            let pid = spec.has_own_mounts().then(|| i64::from(started.process.pid));
            let view = TaskView::of_running(pid, &spec.sandbox, spec.user);
            // Otherwise another process may have had the pid.
            let view = started.process.is_alive().then_some(view).transpose();
            view.map_err(|error| failed("opening the task's files failed", &error))
        });
        match opening.await {
            Err(RuntimeError::NotFound) => Ok(None),
            view => view.map_err(|error| TransferError::Refused(error.to_string())),
        }
    }

    /// Warns once that tasks run without limits.
    fn warn_no_cgroups(&self, progress: &ProgressFn) {
        if !self.has_cgroups && !self.warned_no_cgroups.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "control groups cannot be created: tasks run without CPU and memory limits, and can listen on host ports of others"
            );
            progress("running without CPU and memory limits: the agent cannot create control groups");
        }
    }

    /// Reads the counters of those `tasks` that are running.
    fn readings(&self, tasks: &[TaskId]) -> Vec<(TaskId, UsageReading)> {
        let all = if self.has_cgroups { None } else { Some(proc::all_processes()) };
        let reading = |task: &TaskId| -> Option<UsageReading> {
            match &all {
                None => Cgroup::new(cgroup_name(task)).reading(),
                Some(all) => {
                    let started = self.task_dir(task).started().ok()??;
                    proc::reading_of_session(all, started.process.pid)
                }
            }
        };
        tasks.iter().filter_map(|task| Some((task.clone(), reading(task)?))).collect()
    }
}

/// Reads the state of a task from its directory; `None` if there is no such task.
fn observe_task(task_dir: &TaskDir) -> Result<Option<ObservedTask>, RuntimeError> {
    let Some(spec) = task_dir.spec()? else {
        return Ok(None);
    };
    let (started, status) = task_dir.status(&spec)?;
    let handle = started.as_ref().map(|started| format!("{}@{}", started.process.pid, started.process.start));
    Ok(Some(ObservedTask {
        image: None,
        task: spec.task,
        status,
        started_at: started.map(|started| started.at),
        addresses: Vec::new(),
        handle: handle.unwrap_or_default(),
    }))
}

fn observe_all(directory: &Path, boot_id: &str) -> Result<Vec<ObservedTask>, RuntimeError> {
    let entries = std::fs::read_dir(directory).map_err(|error| failed("listing tasks failed", &error))?;
    let (mut observed, deadline) = (Vec::new(), Instant::now() + SHIM_START_MAX);
    for entry in entries.flatten() {
        let task_dir = TaskDir::new(entry.path(), boot_id);
        // If the start goes on for longer, the task is listed as created, so that the agent removes it and launches it again.
        let _is_settled = task_dir.wait_for_start(deadline);
        match observe_task(&task_dir) {
            Ok(task) => observed.extend(task),
            // One unreadable task must not hide the others.
            Err(error) => {
                tracing::warn!(path = %entry.path().display(), %error, "reading a task failed")
            }
        }
    }
    Ok(observed)
}

/// Tests whether control groups can be created. That depends on permissions, namespaces and read-only mounts,
/// so it is tried.
fn can_create_cgroups() -> bool {
    let probe = Cgroup::new(format!("gantry/probe-{}", std::process::id()));
    let result = probe.create(&CgroupLimits::NONE);
    probe.remove();
    result.inspect_err(|error| tracing::debug!(%error, "control groups cannot be created")).is_ok()
}

/// Runs a blocking function (file access, waiting for killed processes) outside of the async threads.
async fn blocking<T: Send + 'static>(
    function: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    system::tasks::spawn_blocking(function).await.map_err(|error| RuntimeError::Failed(error.to_string()))?
}

fn failed(what: &str, error: &io::Error) -> RuntimeError {
    RuntimeError::of_io(error, format!("{what}: {error}"))
}

#[async_trait]
impl Runtime for ProcessRuntime {
    fn kind(&self) -> RuntimeKind {
        RuntimeKind::Process
    }

    async fn list(&self) -> Result<Vec<ObservedTask>, RuntimeError> {
        let (directory, boot_id) = (self.directory.clone(), self.boot_id.clone());
        blocking(move || observe_all(&directory, &boot_id)).await
    }

    async fn start(&self, launch: &LaunchSpec, progress: ProgressFn) -> Result<ObservedTask, RuntimeError> {
        self.warn_no_cgroups(&progress);
        let task_dir = self.task_dir(&launch.task);
        let guard = self.locks.hold(&launch.task).await;
        let plan = launch::plan(launch, self.has_cgroups, task_dir.path())?;
        let shim = self.shim.clone();
        // This runs in a task of its own: if the caller drops the future, the launch is completed, and
        // `remove` waits for it.
        let step = system::tasks::spawn(async move {
            let _held_until_done = guard;
            launch::execute(task_dir, plan, shim).await
        });
        let task_dir = step.await.map_err(|error| RuntimeError::Failed(error.to_string()))??;
        blocking(move || observe_task(&task_dir)).await?.ok_or(RuntimeError::NotFound)
    }

    async fn wait(&self, task: &TaskId) -> Result<Exit, RuntimeError> {
        let task_dir = self.task_dir(task);
        loop {
            let checked = task_dir.clone();
            let observed =
                blocking(move || checked.spec()?.map(|spec| checked.status(&spec)).transpose()).await?;
            match observed.ok_or(RuntimeError::NotFound)? {
                (_, RunStatus::Exited(exit)) => return Ok(exit),
                (Some(started), _) => proc::wait_for_exit(started.shim).await,
                (None, _) => {
                    let message = "Command was never started".to_owned();
                    return Ok(Exit { message, ..Exit::default() });
                }
            }
        }
    }

    /// Signals a task. `Term` goes to its process group, as in Mesos' executor; `Kill` to all its processes; a notice to
    /// those that handle it.
    async fn signal(&self, task: &TaskId, signal: Signal) -> Result<(), RuntimeError> {
        let task_dir = self.task_dir(task);
        blocking(move || {
            if let (spec, Some(started)) = task_dir.running()? {
                match signal {
                    Signal::Notice(signal) => {
                        proc::notify_session(started.process.pid, unix_signal(signal));
                    }
                    Signal::Term => {
                        let _no_grace_otherwise = spec
                            .task
                            .run()
                            .map(|_| std::fs::File::create(task_dir.path().join(task_dir::GRACE_FILE)));
                        task_dir::terminate(&started);
                    }
                    Signal::Kill => {
                        task_dir::kill(&spec, &started);
                        let _may_not_exist = std::fs::remove_file(task_dir.path().join(task_dir::GRACE_FILE));
                    }
                }
            }
            Ok(())
        })
        .await
    }

    async fn remove(&self, task: &TaskId) -> Result<(), RuntimeError> {
        let guard = self.locks.hold(task).await;
        let task_dir = self.task_dir(task);
        let task = task.clone();
        blocking(move || {
            let _blocks_launch = guard;
            task_dir.remove(&task)
        })
        .await
    }
}

impl RuntimeImages for ProcessRuntime {}

#[async_trait]
impl RuntimeNetworks for ProcessRuntime {
    async fn own_network(&self, task: &TaskId) -> Result<Option<(i64, Vec<std::net::IpAddr>)>, RuntimeError> {
        let task_dir = self.task_dir(task);
        blocking(move || task_dir.running()?.1.map(|_| None).ok_or(RuntimeError::NotFound)).await
    }
}

#[async_trait]
impl RuntimeUsage for ProcessRuntime {
    fn has_limits(&self) -> bool {
        self.has_cgroups
    }

    async fn usage(&self, tasks: &[TaskId]) -> Vec<(TaskId, ResourceUsage)> {
        self.meter.measure(self.readings(tasks))
    }

    async fn use_so_far(&self, task: &TaskId) -> Option<spec::wire::TotalUse> {
        self.readings(std::slice::from_ref(task)).pop().map(|(_, reading)| reading.as_total())
    }

    async fn memory_bytes(&self, tasks: &[TaskId]) -> Vec<(TaskId, u64)> {
        self.readings(tasks).into_iter().map(|(task, reading)| (task, reading.mem_bytes)).collect()
    }

    async fn memory_kills(&self, tasks: &[TaskId]) -> Vec<(TaskId, u32)> {
        let count = |task: &TaskId| Cgroup::new(cgroup_name(task)).oom_kills();
        let counts = tasks.iter().filter(|_| self.has_cgroups).map(|task| (task.clone(), count(task)));
        let killed: Vec<_> = counts.filter(|(_, count)| *count > 0).collect();
        if killed.is_empty() {
            return killed;
        }
        let records: Vec<_> = killed.iter().map(|(task, count)| (self.task_dir(task), *count)).collect();
        let recording = self.recording.clone();
        // If the disk hangs, only one thread waits for it, and the measurement does not.
        system::tasks::spawn_blocking(move || {
            let Some(_one_at_a_time) = recording.try_lock() else { return };
            for (task_dir, count) in records {
                if let Err(error) = task_dir.record_memory_kills(count) {
                    let path = task_dir.path().display();
                    tracing::debug!(%path, %error, "recording processes that were killed for memory failed");
                }
            }
        });
        killed
    }

    async fn cgroup(&self, task: &TaskId) -> Result<Option<String>, RuntimeError> {
        if !self.has_cgroups {
            return Err(RuntimeError::Unsupported(
                "the agent has no control groups: run it as root".to_owned(),
            ));
        }
        Ok(Some(cgroup_name(task)).filter(|name| !Cgroup::new(name).pids().is_empty()))
    }

    fn known_cgroup(&self, task: &TaskId) -> Option<String> {
        Some(cgroup_name(task)).filter(|name| self.has_cgroups || Cgroup::new(name).exists())
    }

    fn process_count(&self, task: &TaskId) -> u64 {
        Cgroup::new(cgroup_name(task)).process_count()
    }
}

#[async_trait]
impl RuntimeAccess for ProcessRuntime {
    /// Many checks may run out of time at once, so only their process groups are killed.
    async fn start_check(&self, task: &TaskId, command: &[String]) -> Result<ExecSession, RuntimeError> {
        self.run_command(&check_request(task, command), KillScope::ProcessGroup).await
    }

    async fn open_exec(&self, request: &OpenExec) -> Result<ExecSession, RuntimeError> {
        if request.options.is_some() {
            let reason = "user, workdir, env, detach, attach and processes are only for containers";
            return Err(RuntimeError::Unsupported(reason.to_owned()));
        }
        self.run_command(request, KillScope::Session).await
    }

    async fn read_files(&self, at: &TaskPath) -> TransferResult<Option<TransferBody>> {
        let Some(view) = self.view(&at.task).await? else { return Ok(None) };
        view.read(at.path.clone()).await.map(Some)
    }

    async fn write_files(&self, at: &TaskPath, archive: TransferBody) -> TransferResult<()> {
        let view = self.view(&at.task).await?.ok_or_else(|| not_running(&at.task))?;
        view.write(at.path.clone(), archive).await
    }

    async fn log(&self, request: &OpenLog) -> Result<LogStream, RuntimeError> {
        let task_dir = self.task_dir(&request.task);
        let unreadable = |error: io::Error| failed("opening the log failed", &error);
        let known = read_blocking(move || task_dir.spec().map(|spec| (spec, task_dir)));
        let (Some(spec), task_dir) = known.await.map_err(unreadable)?? else {
            return Err(RuntimeError::NotFound);
        };
        let sandbox = spec.sandbox.clone();
        let has_ended = move || !matches!(task_dir.status(&spec), Ok((_, RunStatus::Running)));
        let follow = request.follow.then_some(Box::new(has_ended) as log::HasEnded);
        log::read(&sandbox, request, follow).await.map_err(unreadable)
    }
}
