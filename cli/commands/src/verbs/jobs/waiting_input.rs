//! Looks at this program's standard input without taking anything from it.
//!
//! The command of `clusterctl run` gets no input, and must not take that for an empty one. So input that is meant for `run` alone is
//! refused. Input that the caller reads as well, as a `while read` loop does, is left to the caller, and a command that tries to
//! read it gets an error. So does one whose input is a pipe that has delivered nothing yet, and may be idle or only slow.

use std::io::{IsTerminal, stdin};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use rustix::fs::{FileType, fstat};

/// Time for the program before `run` in a pipeline to begin writing. Input that comes later fails the run at its end.
pub(super) const WRITER_START: Duration = Duration::from_millis(100);
/// Programs that pass their input to one command, and read nothing of it.
const WRAPPERS: [&str; 4] = ["timeout", "time", "sudo", "strace"];

/// Data on standard input that nobody has read yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitingInput {
    /// There is none, or it is a terminal.
    None,
    /// It is meant for this program.
    Own,
    /// The caller may go on reading it.
    Shared,
    /// A pipe is open, and has no data yet.
    Silent,
}

impl WaitingInput {
    /// Looks at the input. A pipe that only this program reads has so much time to deliver something.
    pub(super) fn find(patience: Duration) -> Self {
        let Ok(input) = fstat(stdin()) else { return Self::None };
        match FileType::from_raw_mode(input.st_mode) {
            FileType::RegularFile => match rustix::fs::tell(stdin()) {
                Ok(position) if position >= input.st_size as u64 => Self::None,
                Ok(0) => Self::Own,
                _ => Self::Shared,
            },
            FileType::Fifo | FileType::Socket => {
                let is_shared = is_shared_with_caller().unwrap_or(true);
                if !is_shared {
                    wait_for_input(Some(patience));
                }
                match rustix::io::ioctl_fionread(stdin()) {
                    Ok(0) if !is_at_end() => Self::Silent,
                    Ok(0) | Err(_) => Self::None,
                    Ok(_) if is_shared => Self::Shared,
                    Ok(_) => Self::Own,
                }
            }
            _ => Self::None,
        }
    }
}

/// Whether a read of standard input would find its end at once.
pub(super) fn is_at_end() -> bool {
    let Ok(input) = fstat(stdin()) else { return true };
    match FileType::from_raw_mode(input.st_mode) {
        FileType::RegularFile => false,
        FileType::Fifo | FileType::Socket => {
            wait_for_input(Some(Duration::ZERO)) && rustix::io::ioctl_fionread(stdin()) == Ok(0)
        }
        _ if stdin().is_terminal() => false,
        _ => rustix::fs::stat("/dev/null").is_ok_and(|null| null.st_rdev == input.st_rdev),
    }
}

/// Waits until a read of standard input would not block, or this time has passed. Returns whether it would not.
#[allow(unsafe_code, reason = "the standard library cannot wait for input without reading it")]
pub(super) fn wait_for_input(limit: Option<Duration>) -> bool {
    let mut input = libc::pollfd { fd: stdin().as_raw_fd(), events: libc::POLLIN, revents: 0 };
    let millis = limit.map_or(-1, |limit| limit.as_millis() as libc::c_int);
    // SAFETY: the one entry outlives the call.
    unsafe { libc::poll(&raw mut input, 1, millis) > 0 }
}

/// Whether a process that has started this one has the same input, and may read it. `None` if the system does not tell.
fn is_shared_with_caller() -> Option<bool> {
    let input_of = |process: &str| {
        let input = std::fs::metadata(format!("/proc/{process}/fd/0")).ok()?;
        Some((input.dev(), input.ino()))
    };
    let field = |process: &str, file: &str, name: &str| {
        let text = std::fs::read_to_string(format!("/proc/{process}/{file}")).ok()?;
        Some(text.lines().find_map(|line| line.strip_prefix(name))?.trim().to_owned())
    };
    let own = input_of("self")?;
    let mut caller = field("self", "status", "PPid:")?;
    while input_of(&caller)? == own {
        // The subshell of a function in a pipeline has read nothing, and that of a loop has.
        let has_read = field(&caller, "io", "rchar:")? != "0";
        if has_read && !WRAPPERS.contains(&&*field(&caller, "status", "Name:")?) {
            return Some(true);
        }
        caller = field(&caller, "status", "PPid:")?;
    }
    Some(false)
}
