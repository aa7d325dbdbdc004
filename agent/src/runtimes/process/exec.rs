//! Runs commands in the environment of a process task, for COMMAND health checks and for clients: with its
//! directory, environment variables, user, control group, mounts and isolation, and never with more rights than the task.

use std::ffi::{CStr, CString};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, ioctl_tiocsctty, kill_process_group};
use rustix::thread::set_no_new_privs;
use system::open_files;
use tokio::process::Child;

use super::exec_program::ExecProgram;
use super::task_dir::{ProcessSpec, StartedProcess};
use super::{proc, terminal};
use crate::host::user::UnixUser;
use crate::runtimes::cgroup::Cgroup;
use crate::runtimes::shim::{self, Isolation};
use crate::task::RuntimeError;

/// What a process writes to `cgroup.procs` to enter a control group.
const MYSELF: &CStr = c"0";

pub(super) fn failed(error: &io::Error) -> RuntimeError {
    RuntimeError::of_io(error, format!("running the command failed: {error}"))
}

/// Returns a command that enters the environment of the task before it is executed. `has_terminal`: its
/// standard input is a terminal, which becomes that of its session. `directory` is the task's.
pub(super) fn prepare(
    directory: &Path,
    spec: &ProcessSpec,
    started: &StartedProcess,
    command: &[String],
    has_terminal: bool,
) -> io::Result<Command> {
    let program = ExecProgram::new(command, &terminal::environment(spec, has_terminal))?;
    let setup = ExecSetup::open(directory, spec, started, has_terminal)?;
    let mut command = Command::new(&command[0]);
    command.current_dir(&spec.sandbox);
    // SAFETY: these functions only make system calls, with what was prepared before the fork.
    unsafe {
        command.pre_exec(move || {
            setup.enter()?;
            program.execute(&setup.procs_files, || setup.give_up_rights())
        });
    }
    Ok(command)
}

/// Everything that allocates memory or looks up names, prepared before the fork.
struct ExecSetup {
    procs_files: Vec<File>,
    mounts: Option<File>,
    ipc: Option<File>,
    isolation: Option<Isolation>,
    sandbox: CString,
    user: Option<UnixUser>,
    open_files_max: Option<u64>,
    oom_score: String,
    no_new_privs: bool,
    has_terminal: bool,
}

impl ExecSetup {
    fn open(
        directory: &Path,
        spec: &ProcessSpec,
        started: &StartedProcess,
        has_terminal: bool,
    ) -> io::Result<Self> {
        let paths = spec.cgroup.as_ref().map(|name| Cgroup::new(name).procs_files()).unwrap_or_default();
        let procs_files = paths.iter().map(|path| OpenOptions::new().write(true).open(path));
        let mut procs_files: Vec<File> = procs_files.collect::<io::Result<_>>()?;
        procs_files.sort_by_key(AsRawFd::as_raw_fd);
        let mounts = if spec.has_own_mounts() { open_mounts(started)? } else { None };
        let ipc = if spec.shared_memory.is_some() { open_namespace(started, "ipc")? } else { None };
        Ok(Self {
            procs_files,
            mounts,
            ipc,
            isolation: started.socket_server.map(|server| Isolation::open(directory, server)).transpose()?,
            sandbox: CString::new(spec.sandbox.as_os_str().as_bytes())?,
            user: spec.user.clone().filter(|user| !user.is_current()),
            open_files_max: spec.open_files_max,
            oom_score: spec.oom_score.unwrap_or(0).max(0).to_string(),
            no_new_privs: spec.no_new_privs,
            has_terminal,
        })
    }

    /// Enters the namespaces of the task. Runs between fork and exec.
    fn enter(&self) -> io::Result<()> {
        shim::restore_signals();
        rustix::process::setsid()?;
        let _is_higher_already = crate::host::oom_scores::set_own(self.oom_score.as_bytes());
        if self.has_terminal {
            ioctl_tiocsctty(rustix::stdio::stdin())?;
        }
        if let Some(ipc) = &self.ipc {
            enter_namespace(ipc, libc::CLONE_NEWIPC)?;
        }
        if let Some(mounts) = &self.mounts {
            enter_namespace(mounts, libc::CLONE_NEWNS)?;
            // Entering the mount namespace changes the working directory to the root.
            rustix::process::chdir(self.sandbox.as_c_str())?;
        }
        self.open_files_max.map_or(Ok(()), open_files::set_limit)?;
        self.isolation.as_ref().map_or(Ok(()), Isolation::enter)
    }

    /// Changes to the control group and the user of the task. Runs between fork and exec.
    fn give_up_rights(&self) -> io::Result<()> {
        for file in &self.procs_files {
            rustix::io::write(file, MYSELF.to_bytes())?;
        }
        self.user.as_ref().map_or(Ok(()), UnixUser::become_user)?;
        if self.no_new_privs {
            set_no_new_privs(true)?;
        }
        Ok(())
    }
}

/// Enters a namespace of this kind. Safe between fork and exec, because it only makes a system call.
fn enter_namespace(namespace: &File, kind: libc::c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open.
    match unsafe { libc::setns(namespace.as_raw_fd(), kind) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Opens a namespace of a task by its name in `/proc`; `None` if that is the agent's, or if the kernel has none of this kind.
fn open_namespace(started: &StartedProcess, name: &str) -> io::Result<Option<File>> {
    let Ok(own) = std::fs::metadata(format!("/proc/self/ns/{name}")) else { return Ok(None) };
    let namespace = File::open(format!("/proc/{}/ns/{name}", started.process.pid))?;
    if !started.process.is_alive() {
        return Err(io::Error::other("the task has ended"));
    }
    let is_own = namespace.metadata()?.ino() == own.ino();
    Ok((!is_own).then_some(namespace))
}

/// Opens the mount namespace of a task; `None` if that is the agent's. A task can move to a namespace that it has created
/// within a user namespace of its own, with any `/etc/passwd` in it. There a command, which is outside of that user
/// namespace, could become root through `su`, so such a namespace is refused.
pub(crate) fn open_mounts(started: &StartedProcess) -> io::Result<Option<File>> {
    let Some(mounts) = open_namespace(started, "mnt")? else { return Ok(None) };
    // SAFETY: the call returns a new descriptor or -1.
    let owner = unsafe { libc::ioctl(mounts.as_raw_fd(), libc::NS_GET_USERNS) };
    if owner < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just created, and nothing else uses it.
    let owner = unsafe { File::from_raw_fd(owner) }.metadata()?;
    let own = std::fs::metadata("/proc/self/ns/user")?;
    if (owner.dev(), owner.ino()) != (own.dev(), own.ino()) {
        return Err(io::Error::other("the task has moved to a mount namespace of its own"));
    }
    Ok(Some(mounts))
}

/// Which processes are killed with a command that is dropped before it has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KillScope {
    /// Its process group.
    ProcessGroup,
    /// Its session: a shell with a terminal gives each of its jobs a process group. This reads all processes
    /// of the machine.
    Session,
}

/// A command that runs beside a task. When this is dropped before the command has ended, the command is
/// killed.
pub(super) struct RunningCommand {
    child: Child,
    scope: KillScope,
}

impl RunningCommand {
    pub(super) fn spawn(command: Command, scope: KillScope) -> io::Result<Self> {
        Ok(Self { child: tokio::process::Command::from(command).spawn()?, scope })
    }

    /// Waits for the exit code; can be called again after it has returned.
    pub(super) async fn wait(&mut self) -> Result<i32, RuntimeError> {
        let status = self.child.wait().await.map_err(|error| failed(&error))?;
        Ok(status.code().or_else(|| Some(128 + status.signal()?)).unwrap_or(-1))
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        // There is no id once `wait` has returned.
        let Some(pid) = self.child.id().and_then(|id| i32::try_from(id).ok()) else { return };
        if let Some(group) = Pid::from_raw(pid) {
            let _gone_already = kill_process_group(group, Signal::KILL);
        }
        if self.scope == KillScope::Session {
            proc::kill_session(pid, |_| true);
        }
    }
}
