//! The main function of a shim: starts the task, reports that to the agent, waits, kills remaining processes
//! and records the exit status.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::fchown;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, setsid, test_kill_process_group,
    wait,
};
use rustix::stdio::{dup2_stderr, dup2_stdout};
use spec::wire::{LogFile, TotalUse};
use system::clock::now;

use super::output::{OutputCopy, OutputSource};
use super::{READY, READY_WITHOUT_ISOLATION, confine, isolation, own_files, refusal};
use crate::core::exit_message;
use crate::runtimes::cgroup::Cgroup;
use crate::runtimes::memory_kills::SeenKills;
use crate::runtimes::process::proc::{self, ProcessRef};
use crate::runtimes::process::task_dir::{self, MEMORY_KILLS_FILE, ProcessSpec};
use crate::runtimes::process::{leave_service, terminal};
use crate::sandbox::{ConfinedDir, log};
use crate::task::Exit;

/// Longest time for remaining processes of the task to end after SIGKILL.
const LEFTOVERS_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Runs the task; returns when it has ended or could not be started.
pub(super) fn supervise(directory: &Path, spec: &ProcessSpec) {
    detach();
    let prepared = task_dir::prepare_exit(directory).map_err(StartError::from);
    let started = prepared.and_then(|()| {
        let socket_server = start_socket_server(directory, spec)?;
        Ok((start(directory, spec, socket_server)?, socket_server.is_some()))
    });
    match started {
        Ok(((task, output), is_isolated)) => {
            answer(if is_isolated || spec.isolated_user().is_none() {
                READY
            } else {
                READY_WITHOUT_ISOLATION
            });
            close_output();
            let _task_may_have_ended = own_files::keep(directory, spec);
            let status = wait_for_task(task).map(|status| wait_for_programs(directory, task, status));
            let cgroup = spec.cgroup.as_deref().map(Cgroup::new);
            let exit = exit(status, is_out_of_memory(directory, cgroup.as_ref()));
            let exit = with_process_limit(exit, cgroup.as_ref().and_then(Cgroup::exceeded_processes));
            end_leftovers(cgroup.as_ref());
            let exit = Exit { used: spec.task.run().map(|_| total_use(cgroup.as_ref())), ..exit };
            output.finish();
            // If the directory is gone, the task has been removed and its exit status is not needed.
            let _directory_gone = match got_sigterm() {
                true => task_dir::record_exit_after_sigterm(directory, exit),
                false => task_dir::record_exit(directory, exit),
            };
        }
        Err(StartError::Confine(message)) => answer(&message),
        Err(StartError::Io(error)) => {
            let program = spec.command.first().map_or("nothing", String::as_str);
            answer(&refusal(&error, &format!("running {program} failed: {error}")));
        }
    }
}

/// Tells the agent how the start has ended. If the agent was killed meanwhile, the task runs on without it.
pub(super) fn answer(text: &str) {
    let _agent_gone = writeln!(io::stdout(), "{text}");
}

/// Why a task could not be started.
#[derive(Debug, thiserror::Error)]
enum StartError {
    /// The task could not be confined; its [`refusal`].
    #[error("{0}")]
    Confine(String),
    /// Anything else, such as a program that does not exist.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Detaches the shim from the agent's session, directory, signals and control group. It becomes the subreaper
/// of all its descendants, so that none can escape.
pub(super) fn detach() {
    close_inherited();
    let _already_leading = setsid();
    let _best_effort = std::env::set_current_dir("/");
    let _since_linux_3_4 = set_child_subreaper(Some(getpid()));
    for signal in confine::IGNORED_SIGNALS {
        // SAFETY: `SIG_IGN` is a valid disposition.
        unsafe {
            libc::signal(signal, libc::SIG_IGN);
        }
    }
    // The children of the starter are there already.
    static LEFT: std::sync::Once = std::sync::Once::new();
    LEFT.call_once(leave_service);
}

/// Closes inherited files. The agent's own files are closed on exec, but files that the agent itself
/// inherited are not, and neither shim nor task may use them.
fn close_inherited() {
    // SAFETY: this process has opened no files yet except the three standard streams. Kernels before 5.9 do
    // not have the system call and return an error.
    unsafe {
        libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0);
    }
}

/// Starts the socket server, if the task is to be isolated and the machine can do that.
fn start_socket_server(directory: &Path, spec: &ProcessSpec) -> Result<Option<ProcessRef>, StartError> {
    let Some(user) = spec.isolated_user() else { return Ok(None) };
    isolation::start(directory, user, &confine::procs_files(spec)).map_err(|error| {
        StartError::Confine(refusal(&error, &format!("{}: {error}", confine::ISOLATION_FAILED)))
    })
}

/// Starts the task. Its logs are its standard streams, unless it has a terminal or a spool.
fn start(
    directory: &Path,
    spec: &ProcessSpec,
    socket_server: Option<ProcessRef>,
) -> Result<(Pid, OutputCopy), StartError> {
    let Some((program, arguments)) = spec.command.split_first() else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "no program").into());
    };
    let procs_files = confine::procs_files(spec);
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .envs(terminal::environment(spec, spec.has_terminal))
        .current_dir(&spec.sandbox);
    let (stdout, stderr) = (output(spec, LogFile::Stdout)?, output(spec, LogFile::Stderr)?);
    let spool = super::output::writers(spec)?;
    let sources = if spec.has_terminal {
        vec![OutputSource { file: LogFile::Stdout, end: terminal::connect(&mut command, spec)?, log: stdout }]
    } else if spool.is_some() {
        let (stdout, its_stdout) = pipe(spec, LogFile::Stdout, stdout)?;
        let (stderr, its_stderr) = pipe(spec, LogFile::Stderr, stderr)?;
        command.stdin(super::withheld_input::of_process(&spec.env)?).stdout(its_stdout).stderr(its_stderr);
        vec![stdout, stderr]
    } else {
        command.stdin(super::withheld_input::of_process(&spec.env)?).stdout(stdout).stderr(stderr);
        Vec::new()
    };
    let (directory, spec) = (directory.to_owned(), spec.clone());
    // The standard library only passes the error number from the child. The message does not go by a file, since the disk
    // may be full.
    let (message, mut its_message) = io::pipe()?;
    // SAFETY: this process has one thread, so its child may allocate memory and use files.
    unsafe {
        command.pre_exec(move || {
            confine::confine(&directory, &spec, &procs_files, socket_server).inspect_err(|error| {
                let _only_the_number_remains =
                    its_message.write_all(refusal(error, &error.to_string()).as_bytes());
            })
        });
    }
    let spawned = isolation::spawn_in_task(socket_server, || command.spawn());
    // It holds the end of the pipe that the child had.
    drop(command);
    let child = match spawned {
        Ok(child) => child,
        Err(error) => {
            return Err(match io::read_to_string(message) {
                Ok(message) if !message.is_empty() => StartError::Confine(message),
                _ => error.into(),
            });
        }
    };
    // After the fork and before the first thread: the task must not inherit the mask, and the threads must.
    block_sigterm();
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("no process id"))?;
    Ok((pid, OutputCopy::start(sources, spool)?))
}

/// Keeps SIGTERM pending for [`got_sigterm`]. Linux does that with a blocked signal even if it is ignored.
fn block_sigterm() {
    // SAFETY: a zeroed set is valid, and outlives the calls.
    unsafe {
        let mut signals = std::mem::zeroed();
        libc::sigaddset(&raw mut signals, libc::SIGTERM);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const signals, std::ptr::null_mut());
    }
}

fn got_sigterm() -> bool {
    // SAFETY: a zeroed set is valid, and outlives the calls.
    unsafe {
        let mut pending = std::mem::zeroed();
        libc::sigpending(&raw mut pending) == 0 && libc::sigismember(&raw const pending, libc::SIGTERM) == 1
    }
}

/// Creates the pipe for an output of the task. Only its owner can open it again, as `/dev/stderr` for example.
fn pipe(spec: &ProcessSpec, file: LogFile, log: File) -> io::Result<(OutputSource, io::PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    if let Some(user) = spec.user.as_ref().filter(|user| !user.is_current()) {
        fchown(&reader, Some(user.uid), Some(user.gid))?;
    }
    Ok((OutputSource { file, end: reader.into(), log }, writer))
}

/// Creates a log in the sandbox, replacing a file of an earlier launch or an artifact. The file is in append
/// mode, so that the agent can truncate it when it is too large (`sandbox::log`).
fn output(spec: &ProcessSpec, log: LogFile) -> io::Result<File> {
    let name = log::file_name(log);
    let file = ConfinedDir::open(&spec.sandbox)?.replace(name, log::LOG_MODE).map_err(|error| {
        io::Error::new(error.kind(), format!("its log `{}` cannot be created: {error}", name.display()))
    })?;
    rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::APPEND)?;
    if let Some(user) = spec.user.as_ref().filter(|user| !user.is_current()) {
        fchown(&file, Some(user.uid), Some(user.gid))?;
    }
    Ok(file)
}

/// Closes the standard output, which the agent reads to its end while it waits for the start, and the standard error, whose
/// lock says that the start goes on (`SHIM_LOG_FILE`).
pub(super) fn close_output() {
    let _reader_gone = io::stdout().flush();
    if let Ok(null) = OpenOptions::new().write(true).open("/dev/null") {
        let _best_effort = dup2_stderr(null.as_fd());
        // This comes last, because the agent waits for it.
        let _best_effort = dup2_stdout(null.as_fd());
    }
}

/// Waits for the task, and reaps orphaned processes that end before it.
fn wait_for_task(task: Pid) -> Option<ExitStatus> {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == task => {
                return Some(ExitStatus::from_raw(status.as_raw()));
            }
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(_) => return None,
        }
    }
}

/// SIGTERM ends a shell at once. The programs that it has started still get their grace period, and the last one decides the status,
/// unless the task's PID namespace hides that.
fn wait_for_programs(directory: &Path, task: Pid, mut status: ExitStatus) -> ExitStatus {
    let is_terminated = status.signal() == Some(libc::SIGTERM);
    while is_terminated
        && directory.join(task_dir::GRACE_FILE).exists()
        && test_kill_process_group(task).is_ok()
    {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((_, ended))) => status = ExitStatus::from_raw(ended.as_raw()),
            _ => sleep(POLL_INTERVAL * 10),
        }
    }
    status
}

/// Kills the processes that the task left running: those in its control group, then all descendants of the
/// shim.
fn end_leftovers(cgroup: Option<&Cgroup>) {
    if let Some(cgroup) = cgroup {
        cgroup.kill_all();
    }
    let deadline = Instant::now() + LEFTOVERS_MAX;
    while Instant::now() < deadline {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => {
                kill_descendants();
                sleep(POLL_INTERVAL);
            }
            Err(_) => return,
        }
    }
}

fn kill_descendants() {
    for pid in proc::descendants(&proc::all_processes(), getpid().as_raw_pid()) {
        if let Some(pid) = Pid::from_raw(pid) {
            let _gone_already = kill_process(pid, Signal::KILL);
        }
    }
}

/// Whether the task has ended because the kernel killed one of its processes for its memory. The exit status does not
/// show that, and the task may have survived earlier kills.
fn is_out_of_memory(directory: &Path, cgroup: Option<&Cgroup>) -> bool {
    let kills = cgroup.map_or(0, Cgroup::oom_kills);
    let seen: Option<SeenKills> = task_dir::read_json(directory, MEMORY_KILLS_FILE).ok().flatten();
    kills > 0 && !seen.is_some_and(|seen| seen.were_survived(kills, now()))
}

/// Returns what the task has used, once all its processes have ended. The kernel knows the exact peak only of the largest process,
/// so the agent also samples the sum (`agent_loop::total_use`).
#[allow(unsafe_code, reason = "rustix has no getrusage")]
fn total_use(cgroup: Option<&Cgroup>) -> TotalUse {
    // SAFETY: a zeroed `rusage` is valid, and outlives the call.
    let children = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage);
        usage
    };
    let millis = |time: libc::timeval| time.tv_sec as u64 * 1000 + time.tv_usec as u64 / 1000;
    let of_children = millis(children.ru_utime) + millis(children.ru_stime);

    // The control group also has the processes that nobody has waited for, and those of `exec`.
    let of_cgroup = cgroup.and_then(Cgroup::total_use);

    // The peak of a process includes shared programs, and the copy of this shim that it began as. Neither counts for its limit.
    let charged = cgroup.and_then(Cgroup::peak_bytes).unwrap_or(u64::MAX);
    let peak_bytes = charged.min(children.ru_maxrss as u64 * 1024);
    of_cgroup.into_iter().fold(TotalUse { peak_bytes, cpu_millis: of_children }, TotalUse::at_least)
}

fn exit(status: Option<ExitStatus>, out_of_memory: bool) -> Exit {
    let code = status.and_then(|status| status.code().or_else(|| Some(128 + status.signal()?)));
    Exit { code, out_of_memory, at: Some(now()), ..Exit::default() }
}

/// Adds to a failure that the task was refused further processes, if it may only have `exceeded`: most programs fail then.
fn with_process_limit(exit: Exit, exceeded: Option<u64>) -> Exit {
    let Some(count) = exceeded.filter(|_| exit.code != Some(0)) else { return exit };
    let reason = exit_message(&exit);
    Exit { message: format!("{reason}; it was refused more than {count} processes and threads"), ..exit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_status_becomes_an_exit() {
        let of = |raw: i32, oom| {
            let exit = exit(Some(ExitStatus::from_raw(raw)), oom);
            (exit.code, exit.out_of_memory)
        };
        assert_eq!(of(3 << 8, false), (Some(3), false));
        assert_eq!(of(9, false), (Some(137), false));
        assert_eq!(of(0, true), (Some(0), true));
        assert_eq!(exit(None, false).code, None);
    }
}
