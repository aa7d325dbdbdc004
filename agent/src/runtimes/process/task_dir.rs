//! The directory of a process task, `<data dir>/process/<task>/`. The agent and the shim write it, and a
//! restarted agent reads it. Together with the processes of the machine it determines the status of the task.

use std::collections::BTreeMap;
use std::fs::TryLockError;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{fs, io};

use base::ids::TaskId;
use base::time::Timestamp;
use rustix::process::{Signal as Unix, kill_process, kill_process_group};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use system::clock::now;

use super::proc::{self, ProcessRef};
use super::{cgroup_name, failed};
use crate::host::reserve_files;
use crate::host::user::UnixUser;
use crate::runtimes::cgroup::Cgroup;
use crate::runtimes::memory_kills::SeenKills;
use crate::task::{Exit, RunStatus, RuntimeError};

/// What to run ([`ProcessSpec`]).
pub const SPEC_FILE: &str = "spec.json";
/// The started process ([`StartedProcess`]).
pub const STARTED_FILE: &str = "started.json";
/// The exit status (`ExitRecord`).
pub const EXIT_FILE: &str = "exit.json";
/// The processes that were killed for memory while the task was running ([`SeenKills`]).
pub(crate) const MEMORY_KILLS_FILE: &str = "memory-kills.json";
/// The resolv.conf of the task.
pub(crate) const RESOLV_CONF_FILE: &str = "resolv.conf";
/// The files of `/etc` with an account for the task's user, if the machine has none.
pub(crate) const ACCOUNT_FILES: [&str; 2] = ["passwd", "group"];
/// The Unix socket to which the processes of an isolated task send their seccomp listeners. Its socket server reads it.
pub(crate) const SOCKET_SERVER_FILE: &str = "socket-server";
/// Unexpected output of the shim, which keeps the file locked while it starts the task.
pub const SHIM_LOG_FILE: &str = "shim.log";

/// The specification of a process task, with everything that the shim needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProcessSpec {
    /// The task.
    pub task: TaskId,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The complete environment.
    pub env: BTreeMap<String, String>,
    /// The working directory, in which `stdout` and `stderr` are written.
    pub sandbox: PathBuf,
    /// The user that the task runs as; `None` for the agent's own.
    #[serde(rename = "identity")]
    pub user: Option<UnixUser>,
    /// The task's control group; `None` if it has none.
    #[serde(rename = "group")]
    pub cgroup: Option<String>,
    /// The task's own mounts.
    pub mounts: Vec<BindMount>,
    /// Whether its standard streams are a terminal.
    #[serde(default)]
    pub has_terminal: bool,
    /// The task's own shared memory; `None` if it uses that of the machine, as tasks of earlier versions do.
    #[serde(default)]
    pub shared_memory: Option<SharedMemory>,
    /// Maximum number of its open files. `None` if it inherits that of its shim, as tasks of earlier versions do.
    #[serde(default)]
    pub open_files_max: Option<u64>,
    /// Whether the programs that it starts give it no rights that its user lacks.
    #[serde(default)]
    pub no_new_privs: bool,
    /// Whether it sees the `ACCOUNT_FILES` of its directory instead of those of the machine.
    #[serde(default)]
    pub has_own_account: bool,
    /// Whether its output is spooled for `clusterctl run`.
    #[serde(default)]
    pub has_spool: bool,
    /// Whether all its output is recorded, to be saved with its results.
    #[serde(default)]
    pub has_recording: bool,
    /// Whether it gets CPU time last, and is the first that the kernel kills for memory.
    #[serde(default)]
    pub is_best_effort: bool,
    /// Its `oom_score_adj`. Agents before 0.6 wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oom_score: Option<i64>,
    /// Whether what it mounts in writable directories of the machine also appears there.
    #[serde(default)]
    pub propagates_mounts: bool,
}

impl ProcessSpec {
    /// Whether the task has a mount namespace of its own, if the agent has the right to create one.
    pub(crate) fn has_own_mounts(&self) -> bool {
        !self.mounts.is_empty() || self.hides_processes() || self.shared_memory.is_some()
    }

    /// Whether the task sees no processes of other users. That needs an agent with the right to mount.
    pub(crate) fn hides_processes(&self) -> bool {
        self.user.as_ref().is_some_and(|user| !user.is_current())
    }

    /// The user of a task that has to be isolated from containers: its policy forbids root, and its agent is root.
    pub(crate) fn isolated_user(&self) -> Option<&UnixUser> {
        self.user.as_ref().filter(|user| self.no_new_privs && !user.is_current())
    }
}

/// Shared memory of one task: `/dev/shm`, System V segments and message queues. The kernel frees it with the last process of
/// the task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedMemory {
    /// Size of `/dev/shm` in bytes; `None` is the kernel's default, half of the machine's memory.
    pub size_bytes: Option<u64>,
}

/// A bind mount in the task's own mount namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindMount {
    /// The path on the machine.
    pub source: PathBuf,
    /// The path in the task's namespace.
    pub target: PathBuf,
    /// Whether the task can only read it.
    pub read_only: bool,
    /// Whether programs and device nodes in it give no rights. In a persistent volume, root in a container may have made
    /// them.
    #[serde(default)]
    pub is_untrusted: bool,
}

/// The processes of a task that was started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartedProcess {
    /// The shim, which is the parent of the task.
    pub shim: ProcessRef,
    /// The task's first process; its pid is also the id of the session and of the process group.
    pub process: ProcessRef,
    /// The process that has the namespaces of an isolated task, and creates its Unix sockets. `None` if the task is not isolated.
    #[serde(default)]
    pub socket_server: Option<ProcessRef>,
    /// The machine's boot id at that time.
    pub boot_id: String,
    /// The start time.
    pub at: Timestamp,
}

impl StartedProcess {
    /// Whether the shim is still running.
    pub(crate) fn has_live_shim(&self, boot_id: &str) -> bool {
        self.boot_id == boot_id && self.shim.is_alive()
    }
}

/// The format of an [`Exit`] on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExitRecord {
    code: Option<i32>,
    out_of_memory: bool,
    message: String,
    at: Option<Timestamp>,
    /// Whether the shim had got SIGTERM, as all processes do when the machine shuts down.
    #[serde(default)]
    shim_got_sigterm: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    used: Option<spec::wire::TotalUse>,
}

impl From<Exit> for ExitRecord {
    fn from(exit: Exit) -> Self {
        let Exit { code, out_of_memory, message, at, used, .. } = exit;
        Self { code, out_of_memory, message, at, shim_got_sigterm: false, used }
    }
}

impl From<ExitRecord> for Exit {
    fn from(record: ExitRecord) -> Self {
        Self {
            code: record.code,
            out_of_memory: record.out_of_memory,
            message: record.message,
            at: record.at,
            used: record.used,
            ..Self::default()
        }
    }
}

/// Reads a JSON file; `None` if it does not exist.
pub fn read_json<T: DeserializeOwned>(directory: &Path, name: &str) -> io::Result<Option<T>> {
    let path = directory.join(name);
    match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes a JSON file atomically. Only the agent can read it, because it may contain secrets. The directory
/// is never created: if it is gone, the task has been removed.
pub fn write_json<T: Serialize>(directory: &Path, name: &str, value: &T) -> io::Result<()> {
    let bytes = serde_json::to_vec(value).map_err(io::Error::other)?;
    system::files::write_atomic(&directory.join(name), &bytes, true)
}

/// A file of blanks that becomes [`EXIT_FILE`].
const EXIT_SPARE: &str = "exit.spare";
/// Its size, which is more than an [`ExitRecord`] has.
const EXIT_BYTES: usize = 4096;

/// Reserves space for the exit status of a task before the task starts, because the disk may be full when it
/// ends.
pub(crate) fn prepare_exit(directory: &Path) -> io::Result<()> {
    reserve_files::create_spare(&directory.join(EXIT_SPARE), EXIT_BYTES)
}

/// Records the exit status of a task in the space that was reserved for it.
pub(crate) fn record_exit(directory: &Path, exit: Exit) -> io::Result<()> {
    write_exit(directory, &exit.into())
}

/// Like [`record_exit`], for a shim that has got SIGTERM.
pub(crate) fn record_exit_after_sigterm(directory: &Path, exit: Exit) -> io::Result<()> {
    write_exit(directory, &ExitRecord { shim_got_sigterm: true, ..exit.into() })
}

fn write_exit(directory: &Path, record: &ExitRecord) -> io::Result<()> {
    let json = serde_json::to_vec(record)?;
    reserve_files::write_over(&directory.join(EXIT_SPARE), &directory.join(EXIT_FILE), &json, true).map(drop)
}

/// Longest time for a shim to record the exit of a killed task. The shim itself kills remaining processes for
/// five seconds.
const SHIM_END_MAX: Duration = Duration::from_secs(8);
/// Longest time to wait for a shim that is starting a task while its agent was killed. On a busy machine a start takes
/// seconds.
pub(super) const SHIM_START_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

const ENDED_BY_REBOOT: &str = "Command ended when the machine was restarted";

/// The variable with the id of the task, which all its processes inherit.
const TASK_VARIABLE: &str = "MESOS_TASK_ID";

/// The directory of one task.
#[derive(Clone, Debug)]
pub(super) struct TaskDir {
    directory: PathBuf,
    boot_id: String,
}

impl TaskDir {
    pub(super) fn new(directory: PathBuf, boot_id: &str) -> Self {
        Self { directory, boot_id: boot_id.to_owned() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.directory
    }

    /// Waits while a shim is starting the task. An agent that was killed leaves such shims, and only afterwards
    /// [`Self::started`] says whether the task was started. Returns `false` if the start goes on after `deadline`.
    pub(super) fn wait_for_start(&self, deadline: Instant) -> bool {
        let log = system::files::private_options().write(true).open(self.directory.join(SHIM_LOG_FILE));
        let log = match log {
            Ok(log) => log,
            Err(error) => return error.kind() == io::ErrorKind::NotFound,
        };
        while matches!(log.try_lock(), Err(TryLockError::WouldBlock)) {
            if Instant::now() > deadline {
                return false;
            }
            sleep(POLL_INTERVAL);
        }
        true
    }

    /// The specification; `None` if there is no such task.
    pub(super) fn spec(&self) -> Result<Option<ProcessSpec>, RuntimeError> {
        read_json(&self.directory, SPEC_FILE).map_err(|error| failed("reading the task failed", &error))
    }

    /// The started process, if there is one.
    pub(super) fn started(&self) -> Result<Option<StartedProcess>, RuntimeError> {
        read_json(&self.directory, STARTED_FILE).map_err(|error| failed("reading the task failed", &error))
    }

    /// Records how many processes of the running task were killed for its memory. The shim reads that when the task
    /// ends.
    pub(super) fn record_memory_kills(&self, count: u32) -> io::Result<()> {
        let seen: Option<SeenKills> = read_json(&self.directory, MEMORY_KILLS_FILE)?;
        match seen {
            Some(seen) if seen.count >= count => Ok(()),
            _ => write_json(&self.directory, MEMORY_KILLS_FILE, &SeenKills { count, at: now() }),
        }
    }

    /// The status of the task. The shim is checked before its exit file, because a shim that has ended has
    /// written the file.
    pub(super) fn status(
        &self,
        spec: &ProcessSpec,
    ) -> Result<(Option<StartedProcess>, RunStatus), RuntimeError> {
        let started = self.started()?;
        let has_shim = started.as_ref().is_some_and(|started| started.has_live_shim(&self.boot_id));
        let exit: Option<ExitRecord> = read_json(&self.directory, EXIT_FILE)
            .map_err(|error| failed("reading the task failed", &error))?;
        let status = match (&started, exit) {
            // The shutdown has ended it, so the status 0 doesn't mean that its work is done.
            (Some(started), Some(exit)) if exit.shim_got_sigterm && started.boot_id != self.boot_id => {
                RunStatus::Exited(Exit {
                    message: ENDED_BY_REBOOT.to_owned(),
                    at: exit.at,
                    ..Exit::default()
                })
            }
            (_, Some(exit)) => RunStatus::Exited(exit.into()),
            (None, None) => RunStatus::Created,
            (Some(_), None) if has_shim => RunStatus::Running,
            (Some(started), None) => RunStatus::Exited(self.record_lost_exit(spec, started)),
        };
        Ok((started, status))
    }

    /// The specification of the task, and its process if it is running. Fails if there is no such task.
    pub(super) fn running(&self) -> Result<(ProcessSpec, Option<StartedProcess>), RuntimeError> {
        let spec = self.spec()?.ok_or(RuntimeError::NotFound)?;
        let (started, status) = self.status(&spec)?;
        Ok((spec, started.filter(|_| status == RunStatus::Running)))
    }

    /// Handles a shim that ended without recording an exit: kills what is left of the task and records what
    /// is known, so that later calls return the same result.
    fn record_lost_exit(&self, spec: &ProcessSpec, started: &StartedProcess) -> Exit {
        let message = if started.boot_id == self.boot_id {
            kill(spec, started);
            if spec.cgroup.is_none() {
                // The shim would have killed those that have left the process group.
                proc::kill_with_variable(&format!("{TASK_VARIABLE}={}", spec.task));
            }
            "Command ended with an unknown status, because its shim was killed"
        } else {
            ENDED_BY_REBOOT
        };
        let exit = Exit { message: message.to_owned(), at: Some(now()), ..Exit::default() };
        if let Err(error) = write_json(&self.directory, EXIT_FILE, &ExitRecord::from(exit.clone())) {
            tracing::warn!(task = %spec.task, %error, "recording the exit of a task failed");
        }
        exit
    }

    /// Kills the task if it is running, then removes its control group and its directory. Fails while a shim is starting the
    /// task: the shim would start it beside the next launch, whose directory has the same name.
    pub(super) fn remove(&self, task: &TaskId) -> Result<(), RuntimeError> {
        let cgroup = Cgroup::new(cgroup_name(task));
        if !self.wait_for_start(Instant::now() + SHIM_START_MAX) {
            // The start may hang in the process that is to become the task.
            cgroup.kill_all();
            return Err(RuntimeError::Unconfirmed(format!("a shim is still starting {task}")));
        }
        if let Some(started) = self.started()?.filter(|started| started.boot_id == self.boot_id) {
            cgroup.kill_all();
            kill_process_group_of(&started);
            end_shim(&started);
        }
        if !cgroup.kill_all() {
            let reason = format!("processes of {task} are still running after SIGKILL");
            return Err(RuntimeError::Unconfirmed(reason));
        }
        cgroup.remove();
        match fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(failed("removing the task failed", &error))
            }
            _ => Ok(()),
        }
    }
}

/// Waits for the shim of a task that was just killed, and kills the shim if it hangs.
fn end_shim(started: &StartedProcess) {
    let deadline = Instant::now() + SHIM_END_MAX;
    while started.shim.is_alive() {
        if Instant::now() > deadline
            && let Some(pid) = started.shim.raw()
        {
            let _gone_already = kill_process(pid, Unix::KILL);
        }
        sleep(POLL_INTERVAL);
        if Instant::now() > deadline + POLL_INTERVAL * 100 {
            return;
        }
    }
}

/// Exists from SIGTERM to SIGKILL, for the task of a run.
pub(crate) const GRACE_FILE: &str = "grace";

/// Sends SIGTERM to the task's process group.
pub(super) fn terminate(started: &StartedProcess) {
    signal_process_group(started, Unix::TERM);
}

/// Kills all processes of the task.
pub(super) fn kill(spec: &ProcessSpec, started: &StartedProcess) {
    match &spec.cgroup {
        Some(cgroup) => drop(Cgroup::new(cgroup).kill_all()),
        None => kill_process_group_of(started),
    }
}

/// Kills the process group of a task without a control group. Processes that left the group are killed by the
/// shim, which is their subreaper.
fn kill_process_group_of(started: &StartedProcess) {
    signal_process_group(started, Unix::KILL);
}

/// Signals the task's process group, if its first process still exists; afterwards the id could belong to
/// another group.
fn signal_process_group(started: &StartedProcess, signal: Unix) {
    if let (true, Some(pid)) = (started.process.is_alive(), started.process.raw()) {
        let _gone_already = kill_process_group(pid, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_task_file_is_an_error_and_a_missing_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read_json::<ExitRecord>(directory.path(), EXIT_FILE).unwrap(), None);
        let exit = Exit { code: Some(3), message: "m".to_owned(), ..Exit::default() };
        prepare_exit(directory.path()).unwrap();
        assert_eq!(read_json::<ExitRecord>(directory.path(), EXIT_FILE).unwrap(), None);
        record_exit(directory.path(), exit.clone()).unwrap();
        assert_eq!(read_json::<ExitRecord>(directory.path(), EXIT_FILE).unwrap().map(Exit::from), Some(exit));
        fs::write(directory.path().join(EXIT_FILE), "{").unwrap();
        assert!(read_json::<ExitRecord>(directory.path(), EXIT_FILE).is_err());
        let gone = directory.path().join("gone");
        assert!(write_json(&gone, EXIT_FILE, &ExitRecord::default()).is_err());
        assert!(!gone.exists());
    }

    #[test]
    fn a_task_of_an_earlier_release_keeps_its_user_and_its_control_group() {
        let written = r#"{"task": "a.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1", "command": ["x"],
            "env": {}, "sandbox": "/s", "identity": {"uid": 1, "gid": 2, "groups": [2]}, "group": "g",
            "mounts": []}"#;
        let spec: ProcessSpec = serde_json::from_str(written).unwrap();
        assert_eq!((spec.user.map(|user| user.uid), spec.cgroup.as_deref()), (Some(1), Some("g")));
    }
}
