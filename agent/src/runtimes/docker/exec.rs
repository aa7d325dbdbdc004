//! Runs commands inside running containers, for COMMAND health checks and for clients.

use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use base::backoff::Backoff;
use bollard::exec::{ResizeExecOptions, StartExecOptions};
use bollard::models::ExecConfig;
use bollard::query_parameters::ResizeContainerTTYOptions;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use spec::wire::exec::TerminalSize;
use spec::wire::{LogFile, OpenExec};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::errors;
use super::transport::{ApiVersion, ExecTransport};
use crate::runtimes::output_watch::{self, OutputWatch, Writer};
use crate::runtimes::process::proc;
use crate::sandbox::spool::DISCARDED;
use crate::task::{EXEC_PART_BYTES, ExecInput, ExecOutput, ExecSession, RuntimeError};

/// Starts a command.
pub(super) async fn open(
    api: &bollard::Docker,
    transport: &ExecTransport,
    container: &str,
    request: &OpenExec,
) -> Result<ExecSession, RuntimeError> {
    let options = *request.options.clone().unwrap_or_default();
    if options.processes {
        let top = api.top_processes(container, None).await.map_err(errors::container_error)?;
        let rows = top.titles.into_iter().chain(top.processes.unwrap_or_default());
        return Ok(finished(&rows.map(|row| row.join("\t") + "\n").collect::<String>()));
    }
    let config = ExecConfig {
        attach_stdin: Some(request.has_input && !options.detach),
        attach_stdout: Some(!options.detach),
        attach_stderr: Some(!options.detach),
        user: options.user,
        working_dir: options.workdir,
        env: Some(options.env),
        tty: Some(request.terminal.is_some()),
        cmd: Some(request.command.clone()),
        ..ExecConfig::default()
    };
    if options.detach {
        let exec = api.create_exec(container, config).await.map_err(errors::container_error)?.id;
        let options = StartExecOptions { detach: true, ..StartExecOptions::default() };
        api.start_exec(&exec, Some(options)).await.map_err(errors::container_error)?;
        return Ok(finished(""));
    }
    let (output, mut input) = start(api, transport, container, config).await?;
    if let Some(size) = request.terminal {
        input.resize(size).await;
    }
    Ok(session(output, input))
}

/// Attaches to the program of a container that is about to start. Empty output tells the client so.
pub(super) async fn attach(
    api: &bollard::Docker,
    transport: &ExecTransport,
    container: String,
    has_terminal: bool,
    request: &OpenExec,
) -> Result<ExecSession, RuntimeError> {
    let ExecSession { output, input } = if request.options.as_ref().is_some_and(|options| options.detach) {
        finished("")
    } else {
        let connection = transport.attach(&container, request.has_input).await;
        let (reader, writer) = tokio::io::split(connection.map_err(errors::container_error)?);
        let program = AttachedProgram::Main(container, transport.version.clone());
        if let Some(size) = request.terminal {
            system::tasks::spawn(program.clone().resize(api.clone(), size));
        }
        let guard = KillOnDrop { api: api.clone(), exec: None };
        let frame = (LogFile::Stdout, 0);
        let output = ContainerOutput { reader, has_terminal, frame, guard, program: program.clone() };
        session(output, ContainerInput { api: api.clone(), program, writer })
    };
    let first = stream::iter([Ok(ExecOutput::Data(LogFile::Stdout, Bytes::new()))]);
    Ok(ExecSession { output: first.chain(output).boxed(), input })
}

/// Returns a session that has only this output.
fn finished(text: &str) -> ExecSession {
    let parts = text.as_bytes().chunks(EXEC_PART_BYTES).map(Bytes::copy_from_slice);
    let parts = parts.map(|part| ExecOutput::Data(LogFile::Stdout, part)).chain([ExecOutput::Exited(0)]);
    ExecSession {
        output: stream::iter(Vec::from_iter(parts)).map(Ok).boxed(),
        input: Box::new(DetachedInput),
    }
}

struct DetachedInput;

#[async_trait]
impl ExecInput for DetachedInput {
    async fn write(&mut self, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::BrokenPipe.into())
    }

    async fn close(&mut self) {}

    async fn resize(&mut self, _: TerminalSize) {}
}

/// The other end of a session, with the Engine's id of the command or the container.
#[derive(Clone)]
enum AttachedProgram {
    Command(String),
    Main(String, ApiVersion),
}

impl AttachedProgram {
    /// Whether the Engine confirms that it runs. Newer ones do not answer while they wait for its last output to be read.
    async fn is_running(&self, api: &bollard::Docker) -> bool {
        let running = async {
            match self {
                Self::Command(id) => api.inspect_exec(id).await.ok()?.running,
                Self::Main(id, engine) => engine.inspect(id).await.ok()?.state?.running,
            }
        };
        timeout(EXIT_CHECK_INTERVAL, running).await == Ok(Some(true))
    }

    /// Finds the process of a command.
    async fn identify(self, api: bollard::Docker, writer: Arc<OnceLock<Writer>>) -> Option<()> {
        let Self::Command(id) = self else { return None };
        loop {
            let state = api.inspect_exec(&id).await.ok()?;
            // Output may come before the Engine has noted the pid.
            if state.pid != Some(0) || state.running != Some(true) {
                return writer
                    .set(Writer { container: state.container_id?, command: Some((id, state.pid?)) })
                    .ok();
            }
            tokio::time::sleep(output_watch::INTERVAL).await;
        }
    }

    async fn resize(self, api: bollard::Docker, TerminalSize { width, height }: TerminalSize) {
        for _ in 0..RESIZES_MAX {
            let resized = match &self {
                Self::Command(id) => api.resize_exec(id, ResizeExecOptions { width, height }).await,
                Self::Main(id, _) => {
                    let size = ResizeContainerTTYOptions { w: width.into(), h: height.into() };
                    api.resize_container_tty(id, size).await
                }
            };
            if resized.is_ok() {
                return;
            }
            tokio::time::sleep(RESIZE_PAUSE).await;
        }
    }
}

fn session(output: ContainerOutput, input: ContainerInput) -> ExecSession {
    let (sender, parts) = mpsc::unbounded_channel();
    let reading = AbortOnDropHandle::new(system::tasks::spawn(output.forward(sender)));
    let output = stream::unfold((parts, reading), |(mut parts, reading)| async move {
        Some((parts.recv().await?.0, (parts, reading)))
    });
    ExecSession { output: output.boxed(), input: Box::new(input) }
}

async fn start(
    api: &bollard::Docker,
    transport: &ExecTransport,
    container: &str,
    config: ExecConfig,
) -> Result<(ContainerOutput, ContainerInput), RuntimeError> {
    let has_terminal = config.tty == Some(true);
    let exec = api.create_exec(container, config).await.map_err(errors::container_error)?.id;
    let guard = KillOnDrop { api: api.clone(), exec: Some(exec.clone()) };
    let connection = transport.start_exec(&exec, has_terminal).await.map_err(errors::container_error)?;
    let (reader, writer) = tokio::io::split(connection);
    let program = AttachedProgram::Command(exec);
    let output = ContainerOutput {
        reader,
        has_terminal,
        frame: (LogFile::Stdout, 0),
        guard,
        program: program.clone(),
    };
    Ok((output, ContainerInput { api: api.clone(), program, writer }))
}

/// Shortest and longest delay before the Engine is asked again whether a command has exited.
const EXIT_PAUSES: Backoff = Backoff::from_millis(10, 1_000);

/// Bytes of output that wait for a slow client while the command runs.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Interval at which the Engine is asked whether a command that is kept waiting has exited, and its time to answer.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Bytes that may wait once the command has exited. The Engine and the pipes before it hold less than 2 MiB.
const WAITING_AFTER_EXIT_MAX: usize = 8 << 20;

/// Output that waits for the client, with the share of the limit that it takes.
type WaitingOutput = (Result<ExecOutput, RuntimeError>, Option<OwnedSemaphorePermit>);

/// The output of a command in a container.
struct ContainerOutput {
    reader: ReadHalf<TokioIo<Upgraded>>,
    /// With a terminal, the Engine sends the output as it is, otherwise in frames of standard output and
    /// error.
    has_terminal: bool,
    /// The current frame, and how much of it is left.
    frame: (LogFile, usize),
    guard: KillOnDrop,
    program: AttachedProgram,
}

impl ContainerOutput {
    /// Passes the output on as fast as the client reads. The Engine discards what it still holds two seconds after the command has
    /// exited, so from then on the rest is read without waiting.
    async fn forward(mut self, parts: mpsc::UnboundedSender<WaitingOutput>) {
        let room = Arc::new(Semaphore::new(WAITING_AFTER_EXIT_MAX));
        let (mut has_exited, mut checked_at) = (false, Instant::now());
        let mut watch = OutputWatch::new(match &self.program {
            AttachedProgram::Main(container, _) => Some(container.clone()),
            AttachedProgram::Command(_) => None,
        });
        let mut lookup = Some(self.program.clone().identify(self.guard.api.clone(), watch.writer.clone()));
        loop {
            if let Some(lookup) = lookup.take_if(|_| watch.is_large()) {
                system::tasks::spawn(lookup);
            }
            while WAITING_AFTER_EXIT_MAX - room.available_permits() >= WAITING_BYTES_MAX {
                watch.note(0);
                if checked_at.elapsed() >= EXIT_CHECK_INTERVAL {
                    has_exited = !self.program.is_running(&self.guard.api).await;
                    checked_at = Instant::now();
                }
                if has_exited {
                    break;
                }
                let reserve = (WAITING_AFTER_EXIT_MAX - WAITING_BYTES_MAX + 1) as u32;
                let _checked_again = timeout(EXIT_CHECK_INTERVAL, room.acquire_many(reserve)).await;
            }
            let next = self.next(&mut watch).await;
            let Ok(ExecOutput::Data(_, data)) = &next else { return drop(parts.send((next, None))) };
            let permit = room.clone().acquire_many_owned(data.len() as u32).await.ok();
            if parts.send((next, permit)).is_err() {
                return;
            }
        }
    }

    /// Returns the next output, or the exit code after the last one.
    async fn next(&mut self, watch: &mut OutputWatch) -> Result<ExecOutput, RuntimeError> {
        let read = {
            let mut reading = pin!(self.read());
            loop {
                match timeout(output_watch::INTERVAL, &mut reading).await {
                    Ok(read) => break read,
                    Err(_) => watch.note(0),
                }
            }
        };
        // With a terminal, the stream also ends with the input.
        let is_piped_main = !self.has_terminal && matches!(self.program, AttachedProgram::Main(..));
        let (file, data) = match read {
            Ok(Some(output)) => output,
            Ok(None) if watch.is_cut() => return Err(RuntimeError::Failed(DISCARDED.to_owned())),
            Ok(None) if self.frame.1 > 0 || is_piped_main && watch.is_running() => {
                return Err(RuntimeError::Unavailable("the connection to Docker broke".to_owned()));
            }
            // The exit of a container is in the report of its task.
            Ok(None) if matches!(self.program, AttachedProgram::Main(..)) => {
                return Ok(ExecOutput::Exited(0));
            }
            Ok(None) => return self.exit_code().await.map(ExecOutput::Exited),
            Err(error) => {
                return Err(RuntimeError::Unavailable(format!("the connection to Docker broke: {error}")));
            }
        };
        watch.note(data.len());
        if !data.starts_with(errors::EXEC_FAILED.as_bytes()) || !self.guard.has_failed_to_start().await? {
            return Ok(ExecOutput::Data(file, data));
        }
        // The Engine writes why it has not started the command into its standard output, which may be a file with a copy of
        // data. What is left of a long reason follows this part.
        self.frame.0 = LogFile::Stderr;
        Ok(ExecOutput::Data(LogFile::Stderr, errors::missing_program(&data).map_or(data, Bytes::from)))
    }

    /// Reads output; `None` at its end.
    async fn read(&mut self) -> io::Result<Option<(LogFile, Bytes)>> {
        while !self.has_terminal && self.frame.1 == 0 {
            let mut header = [0; 8];
            match self.reader.read_exact(&mut header).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
                result => result?,
            };
            let [kind, _, _, _, length @ ..] = header;
            let file = if kind == 2 { LogFile::Stderr } else { LogFile::Stdout };
            self.frame = (file, u32::from_be_bytes(length) as usize);
        }
        let mut data =
            vec![0; if self.has_terminal { EXEC_PART_BYTES } else { self.frame.1.min(EXEC_PART_BYTES) }];
        let length = self.reader.read(&mut data).await?;
        data.truncate(length);
        data.shrink_to_fit();
        self.frame.1 = self.frame.1.saturating_sub(length);
        Ok((length > 0).then(|| (self.frame.0, data.into())))
    }

    /// The exit code, once the output has ended. The Engine notes the exit a moment later than the end of the output, and
    /// a command may close its output long before it exits.
    async fn exit_code(&mut self) -> Result<i32, RuntimeError> {
        let Some(exec) = self.guard.exec.clone() else {
            return Err(RuntimeError::Failed("the command has ended".to_owned()));
        };
        let mut backoff = EXIT_PAUSES;
        let end = loop {
            let state = self.guard.api.inspect_exec(&exec).await.map_err(errors::container_error)?;
            if state.running != Some(true) {
                break state;
            }
            tokio::time::sleep(backoff.next_pause()).await;
        };
        self.guard.exec = None;
        let code = end
            .exit_code
            .ok_or_else(|| RuntimeError::Failed("the exit status of the command is unknown".to_owned()))?;
        i32::try_from(code).map_err(|_| {
            RuntimeError::Failed(format!("the exit status of the command is out of range: {code}"))
        })
    }
}

struct ContainerInput {
    api: bollard::Docker,
    program: AttachedProgram,
    writer: WriteHalf<TokioIo<Upgraded>>,
}

/// Number of attempts to set the size of a terminal, which fails until the Engine has started the command.
const RESIZES_MAX: u32 = 10;
const RESIZE_PAUSE: Duration = Duration::from_millis(20);

#[async_trait]
impl ExecInput for ContainerInput {
    async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.writer.write_all(data).await?;
        self.writer.flush().await
    }

    async fn close(&mut self) {
        let _ended_already = self.writer.shutdown().await;
    }

    async fn resize(&mut self, size: TerminalSize) {
        self.program.clone().resize(self.api.clone(), size).await;
    }
}

/// Kills a command when dropped, because the Engine would let it run forever. `exec` is `None` once the command
/// has ended.
struct KillOnDrop {
    api: bollard::Docker,
    exec: Option<String>,
}

impl KillOnDrop {
    /// Whether the Engine could not start the command. It notes that before it writes the reason, while a command may write the
    /// same words, from a log for example.
    async fn has_failed_to_start(&self) -> Result<bool, RuntimeError> {
        let Some(exec) = &self.exec else { return Ok(false) };
        let state = self.api.inspect_exec(exec).await.map_err(errors::container_error)?;
        Ok(state.running != Some(true) && matches!(state.exit_code, Some(126 | 127)))
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let (Some(exec), Ok(runtime)) = (self.exec.take(), tokio::runtime::Handle::try_current()) else {
            return;
        };
        let api = self.api.clone();
        runtime.spawn(async move { kill_abandoned(&api, &exec).await });
    }
}

/// Number of attempts to kill an abandoned command. If the Engine was still starting it, it only runs later.
const KILL_ATTEMPTS_MAX: u32 = 50;
/// Delay between two attempts.
const KILL_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Kills a command whose caller has stopped waiting, as soon as it runs.
async fn kill_abandoned(api: &bollard::Docker, exec: &str) {
    for _ in 0..KILL_ATTEMPTS_MAX {
        let Ok(state) = api.inspect_exec(exec).await else { return };
        let pid = state.pid.unwrap_or_default();
        let is_ended = match state.running {
            Some(true) => {
                let container = state.container_id.unwrap_or_default();
                // This reads all processes of the machine.
                system::tasks::spawn_blocking(move || kill(pid, &container)).await.unwrap_or(false)
            }
            _ => pid != 0,
        };
        if is_ended {
            return;
        }
        tokio::time::sleep(KILL_RETRY_PAUSE).await;
    }
}

/// Kills a command of a container with its children; returns whether there was any. The Engine gives each
/// command a session. `pid` belongs to the Engine's pid namespace. If the agent has another one (it may run in
/// a container), the pid can be another process here, so only processes in the container's cgroup are killed.
fn kill(pid: i64, container_id: &str) -> bool {
    let is_member = |pid: i32| {
        let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        !container_id.is_empty() && cgroups.contains(container_id)
    };
    i32::try_from(pid).is_ok_and(|pid| pid > 0 && proc::kill_session(pid, is_member))
}
