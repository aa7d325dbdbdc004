//! The fixture of the process tests: a runtime and sandboxes for each test. Its tasks are killed when it is
//! dropped.

use std::path::{Path, PathBuf};

use base::ids::TaskId;
use gantry_agent::runtime::cgroup::Cgroup;
use gantry_agent::runtime::process::task_dir::{self, STARTED_FILE, StartedProcess};
use gantry_agent::runtime::process::{ProcessRuntime, ShimCommand, cgroup_name};
use gantry_agent::runtime::{LaunchSpec, Runtime};
use gantry_agent::sandbox::{FetchUsers, Sandboxes};
use serde_json::{Value, json};
use spec::wire::LogFile;

use crate::common::{self, SHIM, eventually, launch, log_of, silent, task, text};
use gantry_agent::runtime::RuntimeAccess;

/// The host ports for tasks.
pub const PORTS: (u16, u16) = (21_900, 21_999);

/// The runtime and the sandboxes of one test.
pub struct Fixture {
    pub process: ProcessRuntime,
    sandboxes: Sandboxes,
    pub data: tempfile::TempDir,
    tasks: parking_lot::Mutex<Vec<TaskId>>,
}

impl Fixture {
    pub fn new() -> Self {
        assert!(rustix::process::geteuid().is_root(), "run these tests as root");
        Self::unprivileged()
    }

    /// A fixture that also works without root.
    pub fn unprivileged() -> Self {
        let data = tempfile::tempdir().unwrap();
        Self {
            process: open(data.path()),
            sandboxes: Sandboxes::open(data.path()).unwrap(),
            data,
            tasks: parking_lot::Mutex::default(),
        }
    }

    pub fn prepare(&self, name: &str, fields: Value) -> LaunchSpec {
        let task = task(name);
        self.tasks.lock().push(task.clone());
        let users = FetchUsers::of_process(fields.get("user").and_then(Value::as_str)).unwrap();
        let sandbox = self.sandboxes.new_path(&task, fields.get("user").is_some());
        self.sandboxes.create(&sandbox, users.owner.as_ref()).unwrap();
        LaunchSpec { reserved_ports: vec![PORTS], ..launch(&task, sandbox, fields) }
    }

    pub async fn run(&self, name: &str, fields: Value) -> TaskId {
        let launch = self.prepare(name, fields);
        let observed = self.process.start(&launch, silent()).await.expect("it starts");
        assert!(observed.started_at.is_some() && observed.handle.contains('@'), "{observed:?}");
        launch.task
    }

    pub async fn shell(&self, name: &str, cmd: &str) -> TaskId {
        self.run(name, json!({ "cmd": cmd })).await
    }

    pub async fn output(&self, task: &TaskId) -> String {
        text(self.process.log(&log_of(task, LogFile::Stdout, None, true)).await.unwrap()).await
    }

    /// The directory in which the runtime keeps the files of a task.
    pub fn task_dir(&self, task: &TaskId) -> PathBuf {
        self.data.path().join("process").join(task.to_string())
    }

    pub fn started(&self, task: &TaskId) -> StartedProcess {
        task_dir::read_json(&self.task_dir(task), STARTED_FILE).unwrap().expect("a started task")
    }

    pub fn sandbox(&self, task: &TaskId) -> PathBuf {
        self.sandboxes.path(task)
    }
}

impl Drop for Fixture {
    /// Kills the tasks without the runtime's own `remove`, because the tests are about that.
    fn drop(&mut self) {
        for task in self.tasks.lock().iter() {
            let group = Cgroup::new(cgroup_name(task));
            group.kill_all();
            group.remove();
        }
    }
}

/// The command that starts this program as a shim.
pub fn shim() -> ShimCommand {
    ShimCommand { program: common::this_program(), args: Vec::new(), env: vec![(SHIM.into(), "1".into())] }
}

pub fn open(data: &Path) -> ProcessRuntime {
    ProcessRuntime::open(data, shim()).unwrap()
}

pub fn is_alive(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

/// Waits for a pid that a task writes to a file in its sandbox.
pub async fn pid_in(path: PathBuf) -> i32 {
    eventually("a pid is written", async || std::fs::read_to_string(&path).ok()?.trim().parse().ok()).await
}
