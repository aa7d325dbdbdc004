//! Terminals of process tasks, and of commands that clients run in them.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::fchown;
use std::process::Command;

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

use super::task_dir::ProcessSpec;

/// `TERM` of tasks and commands that set none, as in Docker.
const TERM: &str = "xterm";
const FLAGS: OpenptFlags = OpenptFlags::RDWR.union(OpenptFlags::NOCTTY).union(OpenptFlags::CLOEXEC);

/// Returns the variables of a task, or of a command in it.
pub(crate) fn environment(spec: &ProcessSpec, has_terminal: bool) -> BTreeMap<String, String> {
    let mut env = spec.env.clone();
    if has_terminal {
        env.entry("TERM".to_owned()).or_insert_with(|| TERM.to_owned());
    }
    env
}

/// Connects the standard streams of a command with a new terminal; returns the end that controls it. The command still
/// has to make it the terminal of its session.
pub(crate) fn connect(command: &mut Command, spec: &ProcessSpec) -> io::Result<OwnedFd> {
    let controller = openpt(FLAGS)?;
    unlockpt(&controller)?;
    let terminal = ioctl_tiocgptpeer(&controller, FLAGS)?;
    if let Some(user) = &spec.user {
        fchown(&terminal, Some(user.uid), Some(user.gid))?;
    }
    command.stdin(terminal.try_clone()?).stdout(terminal.try_clone()?).stderr(terminal);
    Ok(controller)
}
