//! Isolates a command whose policy forbids root from the containers of its machine.
//!
//! A command sees the files of the machine without the right to use them. Root in a container has that right and does not see them.
//! If the command could pass a file descriptor to a container, or use a device node in one, the two would be root together. These
//! ways lead from a command to a container:
//!
//! * Signals, `ptrace` and `/proc/PID/root`, because a container can have the user of the command. The command gets a PID namespace.
//!   It also gets a user namespace in which all ids stay the same, since the machine may have further mounts of `/proc`: the kernel
//!   lets it inspect no process outside of that namespace.
//! * Abstract Unix sockets, whose names all processes of a network namespace share. The command needs the network of the machine,
//!   but a socket belongs to the namespace in which it was created. So a seccomp [`filter`] passes its calls for Unix sockets to a
//!   [`socket_server`], which creates them in an empty network namespace. Sockets with a path work across namespaces.
//! * A persistent volume that a command and a container use one after the other. The agent refuses that (`Volumes::record_runtime`).

mod filter;
mod socket_server;

use std::fs::{self, File};
use std::io::{self, IoSlice, Read};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use super::confine::is_proc_masked;
use crate::host::user::UnixUser;
use crate::runtimes::process::proc::ProcessRef;
use crate::runtimes::process::task_dir::SOCKET_SERVER_FILE;
use crate::sandbox::ConfinedDir;

const OWN_PID_NAMESPACE: &str = "/proc/thread-self/ns/pid";

/// Starts the socket server of the task in `directory`, which has the namespaces of the task. It ends with the shim, and the task
/// with it. `procs_files` are those of the task's control group. Returns `None` if this machine cannot isolate tasks.
///
/// The calling process must have one thread.
pub(super) fn start(
    directory: &Path,
    user: &UnixUser,
    procs_files: &[PathBuf],
) -> io::Result<Option<ProcessRef>> {
    if !has_namespaces() || is_proc_masked() {
        return Ok(None);
    }
    let listeners = at_socket(directory, |path| UnixDatagram::bind(path))?;
    let (mut result, its_result) = io::pipe()?;
    // SAFETY: only the PID namespace is unshared, not the file descriptors.
    match unsafe { unshare_unsafe(UnshareFlags::NEWPID) } {
        Err(Errno::PERM | Errno::ACCESS) => return Ok(None),
        unshared => unshared?,
    }
    // SAFETY: with a single thread, the child is a complete copy, and no other thread can hold a lock.
    let pid = match unsafe { libc::fork() } {
        -1 => return Err(io::Error::last_os_error()),
        0 => {
            drop(result);
            socket_server::run(&listeners, user, its_result)
        }
        pid => pid,
    };
    drop(its_result);
    start_children_in(&File::open(OWN_PID_NAMESPACE)?)?;
    let mut number = [0; 4];
    result.read_exact(&mut number)?;
    match i32::from_ne_bytes(number) {
        0 => {}
        // An old kernel, or an agent in a container.
        libc::EINVAL | libc::ENOSYS | libc::EPERM | libc::EACCES | libc::EBUSY => return Ok(None),
        number => return Err(io::Error::from_raw_os_error(number)),
    }
    for map in ["uid_map", "gid_map"] {
        let own = fs::read_to_string(format!("/proc/self/{map}"))?;
        fs::write(format!("/proc/{pid}/{map}"), identity_map(&own))?;
    }
    // The kernel charges a socket to the group of the process that creates it.
    procs_files.iter().try_for_each(|file| fs::write(file, pid.to_string()))?;
    // The task is to be killed if it lacks memory. The end of the server would hide that reason.
    let _not_in_every_container = fs::write(format!("/proc/{pid}/oom_score_adj"), "-1000");
    ProcessRef::of(pid).map(Some).ok_or_else(has_ended)
}

/// Whether the kernel has these kinds of namespaces, and the administrator has not turned them off.
fn has_namespaces() -> bool {
    ["pid", "user", "net"].into_iter().all(|kind| {
        fs::read_to_string(format!("/proc/sys/user/max_{kind}_namespaces")).is_ok_and(|max| max.trim() != "0")
    })
}

/// Returns the map of a user namespace in which each id of the map `own` stays the same (`user_namespaces(7)`).
fn identity_map(own: &str) -> String {
    let range = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [first, _outside, count] => Some(format!("{first} {first} {count}\n")),
        _ => None,
    };
    own.lines().filter_map(range).collect()
}

/// Calls `open` with a path of the server's socket. Its real path may be longer than the address of a socket.
fn at_socket<T>(directory: &Path, open: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let directory = ConfinedDir::open(directory)?;
    open(&directory.proc_path().join(SOCKET_SERVER_FILE))
}

fn has_ended() -> io::Error {
    io::Error::other("the socket server of the task has ended")
}

/// Opens a namespace of a socket server by its name in `/proc`.
fn open_namespace(server: ProcessRef, name: &str) -> io::Result<File> {
    let namespace = File::open(format!("/proc/{}/ns/{name}", server.pid));
    if server.is_alive() { namespace } else { Err(has_ended()) }
}

/// Sets the PID namespace of the processes that the calling thread starts. It can start no thread while that is not its own.
fn start_children_in(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::ProcessID))?)
}

/// Calls `spawn`. The process that it starts is in the PID namespace of the task with this socket server, if there is one: no
/// process can enter such a namespace later.
pub(crate) fn spawn_in_task<T>(
    server: Option<ProcessRef>,
    spawn: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let Some(server) = server else { return spawn() };
    let own = File::open(OWN_PID_NAMESPACE)?;
    start_children_in(&open_namespace(server, "pid")?)?;
    let spawned = spawn();
    start_children_in(&own).and(spawned)
}

/// What a process needs to enter the isolation of a task. It is opened before the fork.
pub(crate) struct Isolation {
    user_namespace: File,
    /// Connected to the socket server.
    server: UnixDatagram,
}

impl Isolation {
    /// Opens the isolation of the task in `directory`. Fails if its socket server has ended.
    pub(crate) fn open(directory: &Path, server: ProcessRef) -> io::Result<Self> {
        let user_namespace = open_namespace(server, "user")?;
        let server = UnixDatagram::unbound()?;
        at_socket(directory, |path| server.connect(path))?;
        Ok(Self { user_namespace, server })
    }

    /// Isolates the calling process, which [`spawn_in_task`] has started as root. Afterwards it can still change its user, and has
    /// no other capabilities on the machine. Safe between fork and exec, because it only makes system calls.
    pub(crate) fn enter(&self) -> io::Result<()> {
        move_into_link_name_space(self.user_namespace.as_fd(), Some(LinkNameSpaceType::User))?;
        let listener = filter::install()?;
        let listeners = [listener.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut rights = SendAncillaryBuffer::new(&mut space);
        rights.push(SendAncillaryMessage::ScmRights(&listeners));
        // A task can keep its server busy, and the agent must not wait for that.
        sendmsg(&self.server, &[IoSlice::new(&[0])], &mut rights, SendFlags::DONTWAIT)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_ids_stay_the_same_also_for_an_agent_in_a_user_namespace() {
        assert_eq!(identity_map("         0          0 4294967295\n"), "0 0 4294967295\n");
        assert_eq!(identity_map("0 1000 1\n1 100000 65536\n"), "0 0 1\n1 1 65536\n");
    }
}
