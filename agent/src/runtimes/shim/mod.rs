//! The shim: the parent process of one process task. It starts the task, waits for it and records its exit
//! status.
//!
//! It is a hidden subcommand of the program (`clusterctl shim --spec FILE`), with one process for each task, which the `starter` forks.
//! It outlives the agent, and it is the only process that must stay alive for the exit status to be known.
//! Therefore it keeps few files open and makes no decisions. Beside its main thread, some copy the output of a task with a
//! terminal or a spool, and one keeps the task's own files mounted. For an isolated task it has a second child, the socket
//! server. A container has a shim only if its output is spooled (`relay`).

mod confine;
mod isolation;
mod output;
mod own_files;
mod propagation;
mod relay;
mod starter;
mod supervise;
pub(crate) mod watchdog;
pub(crate) mod withheld_input;

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

pub(crate) use confine::{can_mount, restore_signals};
pub(crate) use isolation::{Isolation, spawn_in_task};
pub(crate) use propagation::is_propagated;
pub(crate) use relay::RelaySpec;
pub(crate) use starter::ShimStarter;

use crate::host::{machine, reserve_files};
use crate::runtimes::process::task_dir::{self, ProcessSpec, SPEC_FILE};
use crate::task::RuntimeError;

/// What the shim prints when the task is running, and when it is running without the isolation that it should have. Any other
/// output is the reason why it could not be started.
pub const READY: &str = "ready";
pub(crate) const READY_WITHOUT_ISOLATION: &str = "ready without isolation";
/// How that reason begins if a disk is full, if the kernel starts no process for lack of anything else, and if something else has
/// happened. Behind it apps may have written a part.
const FULL: &str = "full: ";
const EXHAUSTED: &str = "the machine lacks processes, memory or open files: ";
const FAILED: &str = "failed: ";
/// Maximum length of the output.
pub(crate) const ANSWER_BYTES_MAX: usize = 4096;

/// Returns what the shim prints if `error` keeps it from starting the task; `reason` is for users.
pub(crate) fn refusal(error: &io::Error, reason: &str) -> String {
    let begin = if reserve_files::is_full(error) {
        FULL
    } else if machine::is_exhausted(error) {
        EXHAUSTED
    } else {
        FAILED
    };
    let end = reason.floor_char_boundary(ANSWER_BYTES_MAX - begin.len());
    format!("{begin}{}", &reason[..end])
}

/// Returns the error for the output of a shim that could not start its task.
pub(crate) fn refused(answer: &str) -> RuntimeError {
    match answer.strip_prefix(FULL) {
        Some(reason) => RuntimeError::NoSpace { reason: reason.to_owned(), bytes: None },
        None if answer.starts_with(EXHAUSTED) => RuntimeError::Unavailable(answer.to_owned()),
        None => RuntimeError::Failed(answer.strip_prefix(FAILED).unwrap_or(answer).to_owned()),
    }
}

/// Runs one task in a process that is detached from the caller. Has to be called before the program starts
/// any thread. `args` are the arguments after the subcommand: `--spec FILE`.
pub fn run(args: impl Iterator<Item = OsString>) -> ExitCode {
    let started = spec_path(args).and_then(|path| {
        if path.extension().is_some_and(|extension| extension == relay::EXTENSION) {
            return fork(|| relay::run(&path));
        }
        if path.ends_with(watchdog::RECORD_FILE) {
            return fork(|| watchdog::run(&path));
        }
        if path.as_os_str() == starter::argument().as_str() {
            return fork(starter::run);
        }
        let (directory, spec) = read_spec(&path)?;
        fork(|| supervise::supervise(&directory, &spec))
    });
    match started {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn spec_path(mut args: impl Iterator<Item = OsString>) -> Result<PathBuf, String> {
    match (args.next(), args.next(), args.next()) {
        (Some(option), Some(path), None) if option == "--spec" => Ok(path.into()),
        _ => Err("usage: shim --spec FILE (started by the agent, for one task)".to_owned()),
    }
}

fn read_spec(path: &Path) -> Result<(PathBuf, ProcessSpec), String> {
    let directory = path.parent().filter(|_| path.ends_with(SPEC_FILE));
    let directory = directory.ok_or_else(|| format!("expected --spec DIRECTORY/{SPEC_FILE}"))?;
    match task_dir::read_json(directory, SPEC_FILE) {
        Ok(Some(spec)) => Ok((directory.to_owned(), spec)),
        Ok(None) => Err(format!("{} does not exist", path.display())),
        Err(error) => Err(error.to_string()),
    }
}

/// Forks, so that the shim is a child of init from the start and the agent does not have to reap it.
fn fork(child: impl FnOnce()) -> Result<(), String> {
    let threads = fs::read_dir("/proc/self/task").map_err(|error| error.to_string())?.count();
    if threads != 1 {
        return Err(format!("the shim needs a process with one thread, but there are {threads}"));
    }
    // SAFETY: with a single thread, the child is a complete copy, and no other thread can hold a lock.
    match unsafe { libc::fork() } {
        -1 => {
            let error = io::Error::last_os_error();
            Err(refusal(&error, &format!("starting the shim failed: {error}")))
        }
        0 => {
            child();
            Ok(())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_number_of_an_error_says_that_a_disk_is_full() {
        let full = io::Error::from(io::ErrorKind::StorageFull);
        let absent = io::Error::from(io::ErrorKind::NotFound);
        for (error, reason, is_full) in [
            (&full, "recording the start failed", true),
            (&absent, "running /no space left on device failed", false),
            (&absent, "full: running it failed", false),
        ] {
            let found = refused(&refusal(error, reason));
            assert_eq!((found.is_lack_of_space(), found.to_string().as_str()), (is_full, reason));
        }
        assert!(refusal(&full, &"\u{e4}".repeat(ANSWER_BYTES_MAX)).len() <= ANSWER_BYTES_MAX);
    }

    #[test]
    fn a_machine_that_can_start_no_process_is_no_fault_of_the_task() {
        for (number, is_of_machine) in
            [(libc::EAGAIN, true), (libc::ENOMEM, true), (libc::EMFILE, true), (libc::ENOENT, false)]
        {
            let error = io::Error::from_raw_os_error(number);
            let found = refused(&refusal(&error, "starting the shim failed"));
            assert_eq!(matches!(found, RuntimeError::Unavailable(_)), is_of_machine, "{found}");
        }
    }
}
