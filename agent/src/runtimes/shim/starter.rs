//! The starter: a process that forks the shims of one agent. To load this program anew costs more than the rest of a launch, and each
//! copy would keep its own relocated pages. It holds no state, ends with its agent, and is replaced if it has died.

use std::ffi::OsStr;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Stdio;

use parking_lot::Mutex;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout, stderr, stdin};

use super::{read_spec, refusal, supervise};
use crate::options::ShimCommand;
use crate::runtimes::process::PROCESS_NAME;

/// The starter's last argument has room for a path, so that `ps` shows the task of each shim.
const ARGUMENT_BYTES: usize = 400;
/// Place of `arg_end` in `/proc/PID/stat` after the name of the program (proc(5), field 49).
const ARG_END: usize = 46;

pub(super) fn argument() -> String {
    format!("{:ARGUMENT_BYTES$}", "starter")
}

/// The agent's end.
#[derive(Debug)]
pub(crate) struct ShimStarter {
    command: ShimCommand,
    socket: Mutex<Option<OwnedFd>>,
}

impl ShimStarter {
    pub(crate) fn new(command: ShimCommand) -> Self {
        Self { command, socket: Mutex::default() }
    }

    /// Asks for a shim with this standard output and error. It is started even if the agent dies now.
    pub(crate) fn start(&self, spec: &Path, outputs: [BorrowedFd<'_>; 2]) -> io::Result<()> {
        let send = |socket: &OwnedFd| {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
            let mut files = SendAncillaryBuffer::new(&mut space);
            files.push(SendAncillaryMessage::ScmRights(&outputs));
            sendmsg(
                socket,
                &[IoSlice::new(spec.as_os_str().as_bytes())],
                &mut files,
                SendFlags::DONTWAIT | SendFlags::NOSIGNAL,
            )
        };
        let mut socket = self.socket.lock();
        if socket.as_ref().is_some_and(|socket| send(socket).is_ok()) {
            return Ok(());
        }
        let (ours, theirs) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        send(&ours)?;
        let ShimCommand { program, args, env } = &self.command;
        let mut command = tokio::process::Command::new(program);
        command.arg0(PROCESS_NAME).args(args).args(["--spec", &argument()]).envs(env.iter().cloned());
        // If it cannot begin its work, this launch learns why.
        let mut child = command
            .stdin(theirs)
            .stdout(outputs[0].try_clone_to_owned()?)
            .stderr(Stdio::from(outputs[1].try_clone_to_owned()?))
            .spawn()?;
        system::tasks::spawn(async move { drop(child.wait().await) });
        *socket = Some(ours);
        Ok(())
    }

    /// Lets go of a starter that may hang.
    pub(crate) fn replace(&self) {
        self.socket.lock().take();
    }
}

/// Forks a shim for each request. Returns when the agent has ended, and in a shim when its task has.
pub(super) fn run() {
    supervise::detach();
    supervise::close_output();
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let end = stat
        .rsplit_once(')')
        .and_then(|(_, fields)| fields.split_whitespace().nth(ARG_END)?.parse::<usize>().ok());
    // SAFETY: `SIG_IGN` is a valid disposition. With it the kernel reaps the shims.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
    while let Some((path, [answer, log])) = receive() {
        // SAFETY: with a single thread, the child is a complete copy, and no other thread can hold a lock.
        match unsafe { libc::fork() } {
            -1 => {
                let error = io::Error::last_os_error();
                let _agent_gone = rustix::io::write(
                    answer,
                    refusal(&error, &format!("starting the shim failed: {error}")).as_bytes(),
                );
            }
            0 => {
                // SAFETY: the default disposition is always valid.
                unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
                let _only_for_people = end.map(|end| show(end, &path));
                // The standard error is still `/dev/null`.
                if dup2_stdin(stderr()).and(dup2_stdout(answer)).and(dup2_stderr(log)).is_ok() {
                    match read_spec(Path::new(OsStr::from_bytes(&path))) {
                        Ok((directory, spec)) => supervise::supervise(&directory, &spec),
                        Err(error) => supervise::answer(&error),
                    }
                }
                return;
            }
            _ => {}
        }
    }
}

fn receive() -> Option<(Vec<u8>, [OwnedFd; 2])> {
    let (mut path, mut space) =
        ([0; libc::PATH_MAX as usize], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))]);
    let mut files = RecvAncillaryBuffer::new(&mut space);
    let read = rustix::io::retry_on_intr(|| {
        recvmsg(stdin(), &mut [IoSliceMut::new(&mut path)], &mut files, RecvFlags::empty())
    })
    .ok()?;
    let RecvAncillaryMessage::ScmRights(mut outputs) = files.drain().next()? else { return None };
    Some((path[..read.bytes].to_vec(), [outputs.next()?, outputs.next()?]))
}

/// Replaces the last argument in the command line, which ends at this address.
fn show(end: usize, path: &[u8]) -> io::Result<()> {
    let mut shown = path.to_vec();
    shown.resize(ARGUMENT_BYTES, 0);
    let memory = std::fs::File::options().write(true).open("/proc/self/mem")?;
    std::os::unix::fs::FileExt::write_all_at(&memory, &shown, end.saturating_sub(ARGUMENT_BYTES + 1) as u64)
}
