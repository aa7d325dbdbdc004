//! Runs commands in process tasks: connects their standard streams with pipes or a terminal.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::fchown;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rustix::termios::{Winsize, tcsetwinsize};
use spec::wire::exec::TerminalSize;
use spec::wire::{LogFile, OpenExec};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::sleep;

use super::exec::{KillScope, RunningCommand, failed, prepare};
use super::task_dir::{ProcessSpec, StartedProcess};
use super::terminal;
use crate::runtimes::shim;
use crate::task::{EXEC_PART_BYTES, ExecInput, ExecOutput, ExecSession, RuntimeError};

/// Time without further output after which a command that has ended is reported, although a process that it
/// has left in the background keeps its output open.
const OUTPUT_AFTER_EXIT: Duration = Duration::from_millis(300);

/// Starts a command in the environment of the task in `directory`. `scope` is what is killed when the session is dropped before its
/// end.
pub(super) fn open(
    directory: &Path,
    spec: &ProcessSpec,
    started: &StartedProcess,
    request: &OpenExec,
    scope: KillScope,
) -> Result<ExecSession, RuntimeError> {
    let connected = || {
        let mut command = prepare(directory, spec, started, &request.command, request.terminal.is_some())?;
        let (input, outputs) = match request.terminal {
            Some(size) => connect_terminal(&mut command, size, spec)?,
            None => connect_pipes(&mut command, request.has_input, spec)?,
        };
        Ok((command, input, outputs))
    };
    let (command, input, outputs) = connected().map_err(|error: io::Error| failed(&error))?;
    let command = shim::spawn_in_task(started.socket_server, || RunningCommand::spawn(command, scope));
    let command = command.map_err(|error| failed(&error))?;
    let output = CommandOutput { command, outputs, has_exited: false };
    let output = stream::unfold(Some(output), |output| async {
        let mut output = output?;
        let next = output.next().await;
        let is_last = !matches!(next, Ok(ExecOutput::Data(..)));
        Some((next, (!is_last).then_some(output)))
    });
    Ok(ExecSession { output: output.boxed(), input: Box::new(ProcessInput(input)) })
}

/// The agent's ends of a command's standard input, and of its standard output and error.
type StreamEnds = (Option<Arc<StreamEnd>>, [Option<Arc<StreamEnd>>; 2]);

fn connect_pipes(command: &mut Command, has_input: bool, spec: &ProcessSpec) -> io::Result<StreamEnds> {
    // Only the owner of a pipe can open it again, as `/dev/stderr` for example.
    let pipe = || -> io::Result<_> {
        let (reader, writer) = io::pipe()?;
        if let Some(user) = spec.user.as_ref().filter(|user| !user.is_current()) {
            fchown(&reader, Some(user.uid), Some(user.gid))?;
        }
        Ok((reader, writer))
    };
    let ((stdout, its_stdout), (stderr, its_stderr)) = (pipe()?, pipe()?);
    command.stdin(Stdio::null()).stdout(its_stdout).stderr(its_stderr);
    let mut input = None;
    if has_input {
        let (its_stdin, stdin) = pipe()?;
        command.stdin(its_stdin);
        input = Some(StreamEnd::new(stdin)?);
    }
    Ok((input, [Some(StreamEnd::new(stdout)?), Some(StreamEnd::new(stderr)?)]))
}

fn connect_terminal(command: &mut Command, size: TerminalSize, spec: &ProcessSpec) -> io::Result<StreamEnds> {
    let controller = terminal::connect(command, spec)?;
    tcsetwinsize(&controller, winsize(size))?;
    let end = StreamEnd::new(controller)?;
    Ok((Some(end.clone()), [Some(end), None]))
}

fn winsize(size: TerminalSize) -> Winsize {
    Winsize { ws_row: size.height, ws_col: size.width, ws_xpixel: 0, ws_ypixel: 0 }
}

/// The agent's end of a pipe or a terminal.
struct StreamEnd(AsyncFd<OwnedFd>);

impl StreamEnd {
    fn new(end: impl Into<OwnedFd>) -> io::Result<Arc<Self>> {
        let end = end.into();
        rustix::io::ioctl_fionbio(&end, true)?;
        // SAFETY: an `OwnedFd` keeps its descriptor open and unchanged for as long as it exists.
        Ok(Arc::new(Self(unsafe { AsyncFd::register(end) }?)))
    }

    /// Reads what is there; empty at the end.
    async fn read(&self) -> Bytes {
        let mut data = vec![0; EXEC_PART_BYTES];
        let read = |end: &OwnedFd| Ok(rustix::io::retry_on_intr(|| rustix::io::read(end, &mut data[..]))?);
        // Reading a terminal that all processes have closed is an error.
        let length = self.0.async_io(Interest::READABLE, read).await.unwrap_or(0);
        data.truncate(length);
        data.into()
    }

    async fn write_all(&self, mut data: &[u8]) -> io::Result<()> {
        while !data.is_empty() {
            let write = |end: &OwnedFd| Ok(rustix::io::retry_on_intr(|| rustix::io::write(end, data))?);
            let written = self.0.async_io(Interest::WRITABLE, write).await?;
            data = &data[written..];
        }
        Ok(())
    }
}

/// Reads from an output; pending forever if it has ended.
async fn read(output: &Option<Arc<StreamEnd>>) -> Bytes {
    match output {
        Some(output) => output.read().await,
        None => std::future::pending().await,
    }
}

struct CommandOutput {
    command: RunningCommand,
    /// Standard output and error, until they have ended.
    outputs: [Option<Arc<StreamEnd>>; 2],
    has_exited: bool,
}

impl CommandOutput {
    /// Returns the next output, or the exit code after the last one.
    async fn next(&mut self) -> Result<ExecOutput, RuntimeError> {
        let Self { command, outputs, has_exited } = self;
        while outputs.iter().any(Option::is_some) {
            let (number, file, data) = tokio::select! {
                biased;
                data = read(&outputs[0]) => (0, LogFile::Stdout, data),
                data = read(&outputs[1]) => (1, LogFile::Stderr, data),
                exited = command.wait(), if !*has_exited => {
                    exited?;
                    *has_exited = true;
                    continue;
                }
                () = sleep(OUTPUT_AFTER_EXIT), if *has_exited => break,
            };
            if !data.is_empty() {
                return Ok(ExecOutput::Data(file, data));
            }
            outputs[number] = None;
        }
        command.wait().await.map(ExecOutput::Exited)
    }
}

/// The input of a command; `None` if it has none or if it was closed.
struct ProcessInput(Option<Arc<StreamEnd>>);

#[async_trait]
impl ExecInput for ProcessInput {
    async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        match &self.0 {
            Some(end) => end.write_all(data).await,
            None => Ok(()),
        }
    }

    async fn close(&mut self) {
        self.0 = None;
    }

    async fn resize(&mut self, size: TerminalSize) {
        if let Some(end) = &self.0 {
            let _not_a_terminal = tcsetwinsize(end.0.get_ref(), winsize(size));
        }
    }
}
