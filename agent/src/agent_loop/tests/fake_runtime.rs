//! A fake runtime whose tasks outlive the agent, as containers do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use base::ids::TaskId;
use base::time::Timestamp;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use spec::task::runtime::RuntimeKind;
use spec::wire::exec::TerminalSize;
use spec::wire::{LogFile, OpenExec, OpenLog, ResourceUsage};
use tokio::sync::{mpsc, watch};

use crate::task::{
    ExecInput, ExecOutput, ExecSession, Exit, LaunchSpec, LogStream, ObservedTask, ProgressFn, RunStatus,
    Runtime, RuntimeError, Signal,
};
use crate::task::{RuntimeAccess, RuntimeImages, RuntimeNetworks, RuntimeUsage};

#[derive(Debug, Default)]
pub(super) struct FakeRuntime {
    tasks: Mutex<BTreeMap<TaskId, watch::Sender<Option<Exit>>>>,
    launches: AtomicUsize,
    /// The last launch.
    last: Mutex<Option<LaunchSpec>>,
    hangs: bool,
    is_docker: bool,
    /// Whether no check of the runtime itself ends.
    is_silent: bool,
    /// Number of the first listings that never end, and of all so far.
    unfinished_lists: usize,
    lists: AtomicUsize,
    signals: AtomicUsize,
    /// Shared with the output of each command that was not dropped yet.
    commands: Arc<()>,
}

/// The input of a command that writes it to its output.
struct Echo(mpsc::Sender<ExecOutput>);

#[async_trait]
impl ExecInput for Echo {
    async fn write(&mut self, data: &[u8]) -> std::io::Result<()> {
        let output = ExecOutput::Data(LogFile::Stdout, data.to_vec().into());
        self.0.send(output).await.map_err(std::io::Error::other)
    }

    async fn close(&mut self) {
        let _ = self.0.send(ExecOutput::Exited(0)).await;
    }

    async fn resize(&mut self, size: TerminalSize) {
        let text = format!("{}x{}", size.width, size.height);
        let _ = self.0.send(ExecOutput::Data(LogFile::Stderr, text.into())).await;
    }
}

impl FakeRuntime {
    pub(super) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// A runtime whose launches never finish.
    pub(super) fn hanging() -> Arc<Self> {
        Arc::new(Self { hangs: true, ..Self::default() })
    }

    /// A Docker Engine that answers nothing.
    pub(super) fn hung_docker() -> Arc<Self> {
        Arc::new(Self { hangs: true, is_docker: true, ..Self::default() })
    }

    /// A Docker Engine that has started commands and does not answer any more.
    pub(super) fn silent_docker() -> Arc<Self> {
        Arc::new(Self { is_silent: true, is_docker: true, ..Self::default() })
    }

    /// A Docker Engine that does not finish its answers to so many listings.
    pub(super) fn docker_with_unfinished_lists(unfinished_lists: usize) -> Arc<Self> {
        Arc::new(Self { unfinished_lists, is_docker: true, ..Self::default() })
    }

    /// Adds a task that runs.
    pub(super) fn add(&self, task: &TaskId) {
        self.tasks.lock().insert(task.clone(), watch::Sender::new(None));
    }

    pub(super) fn end(&self, task: &TaskId, exit: Exit) {
        self.tasks.lock()[task].send_replace(Some(exit));
    }

    pub(super) fn has(&self, task: &TaskId) -> bool {
        self.tasks.lock().contains_key(task)
    }

    pub(super) fn launches(&self) -> usize {
        self.launches.load(Ordering::SeqCst)
    }

    /// Number of signals that it was asked to send.
    pub(super) fn signals(&self) -> usize {
        self.signals.load(Ordering::SeqCst)
    }

    /// The last launch.
    pub(super) fn last(&self) -> Option<LaunchSpec> {
        self.last.lock().clone()
    }

    /// Number of commands that run.
    pub(super) fn commands(&self) -> usize {
        Arc::strong_count(&self.commands) - 1
    }

    pub(super) async fn until_empty(&self) {
        self.until(|fake| fake.tasks.lock().is_empty()).await;
    }

    pub(super) async fn until_only(&self, task: &TaskId) {
        self.until(|fake| fake.tasks.lock().keys().eq([task])).await;
    }

    pub(super) async fn until(&self, reached: impl Fn(&Self) -> bool) {
        for _ in 0..2000 {
            if reached(self) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("timed out: {self:?}");
    }

    fn found(task: &TaskId, exit: Option<Exit>) -> ObservedTask {
        ObservedTask {
            image: None,
            task: task.clone(),
            status: exit.map_or(RunStatus::Running, RunStatus::Exited),
            started_at: Some(Timestamp::from_millis(1)),
            addresses: Vec::new(),
            handle: String::new(),
        }
    }
}

#[async_trait]
impl Runtime for FakeRuntime {
    fn kind(&self) -> RuntimeKind {
        if self.is_docker { RuntimeKind::Docker } else { RuntimeKind::Process }
    }

    async fn check(&self) -> Result<(), RuntimeError> {
        if self.is_silent {
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    async fn list(&self) -> Result<Vec<ObservedTask>, RuntimeError> {
        if self.lists.fetch_add(1, Ordering::SeqCst) < self.unfinished_lists {
            std::future::pending::<()>().await;
        }
        let tasks = self.tasks.lock();
        Ok(tasks.iter().map(|(task, exit)| Self::found(task, exit.borrow().clone())).collect())
    }

    async fn start(&self, launch: &LaunchSpec, _: ProgressFn) -> Result<ObservedTask, RuntimeError> {
        assert!(launch.sandbox.is_dir() && launch.env.contains_key("MESOS_TASK_ID"));
        self.launches.fetch_add(1, Ordering::SeqCst);
        *self.last.lock() = Some(launch.clone());
        if self.hangs {
            std::future::pending::<()>().await;
        }
        self.add(&launch.task);
        Ok(Self::found(&launch.task, None))
    }

    async fn wait(&self, task: &TaskId) -> Result<Exit, RuntimeError> {
        let mut exits = {
            let tasks = self.tasks.lock();
            tasks.get(task).ok_or(RuntimeError::NotFound)?.subscribe()
        };
        let exit = exits.wait_for(Option::is_some).await.map_err(|_| RuntimeError::NotFound)?;
        Ok(exit.clone().unwrap())
    }

    async fn signal(&self, task: &TaskId, signal: Signal) -> Result<(), RuntimeError> {
        self.signals.fetch_add(1, Ordering::SeqCst);
        if self.hangs {
            std::future::pending::<()>().await;
        }
        let code = match signal {
            Signal::Notice(_) => return Ok(()),
            Signal::Term => 143,
            Signal::Kill => 137,
        };
        let tasks = self.tasks.lock();
        let exit = tasks.get(task).ok_or(RuntimeError::NotFound)?;
        exit.send_replace(Some(Exit { code: Some(code), ..Exit::default() }));
        Ok(())
    }

    async fn remove(&self, task: &TaskId) -> Result<(), RuntimeError> {
        self.tasks.lock().remove(task);
        Ok(())
    }
}

#[async_trait]
impl RuntimeImages for FakeRuntime {
    /// Fails like a registry that wants a login if the file is missing that the label `login` names.
    async fn fetch(&self, launch: &LaunchSpec, _: &ProgressFn) -> Result<(), RuntimeError> {
        match launch.app.labels.get("login") {
            Some(login) if !launch.sandbox.join(login).exists() => {
                Err(RuntimeError::Failed("authentication required".to_owned()))
            }
            _ => Ok(()),
        }
    }
}

impl RuntimeNetworks for FakeRuntime {}

#[async_trait]
impl RuntimeUsage for FakeRuntime {
    async fn usage(&self, tasks: &[TaskId]) -> Vec<(TaskId, ResourceUsage)> {
        let used = ResourceUsage { cpus_milli: 250, mem_bytes: 1 << 20 };
        tasks.iter().map(|task| (task.clone(), used)).collect()
    }
}

#[async_trait]
impl RuntimeAccess for FakeRuntime {
    async fn open_exec(&self, request: &OpenExec) -> Result<ExecSession, RuntimeError> {
        if self.hangs {
            std::future::pending::<()>().await;
        }
        if !self.has(&request.task) {
            return Err(RuntimeError::NotFound);
        }
        let (input, output) = mpsc::channel(1);
        let output = stream::unfold((output, self.commands.clone()), async |(mut output, running)| {
            Some((Ok(output.recv().await?), (output, running)))
        });
        Ok(ExecSession { output: output.boxed(), input: Box::new(Echo(input)) })
    }

    async fn log(&self, _: &OpenLog) -> Result<LogStream, RuntimeError> {
        if self.hangs { Ok(stream::pending().boxed()) } else { Err(RuntimeError::NotFound) }
    }
}
