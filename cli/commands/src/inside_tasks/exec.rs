//! `clusterctl exec`: runs a command in a task and connects it with the standard input and output of this
//! program.

use std::io::{self, IsTerminal, Read, Write};
use std::process::ExitCode;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use api::{RunDetails, TaskList, TaskPhase};
use base::ids::TaskId;
use client::{MasterClient, RestSocket, app_path};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, Stream, StreamExt};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use spec::wire::LogFile;
use spec::wire::exec::{ExecMessage, ExecOptions, ExecResult, TerminalSize};
use system::tasks::spawn_blocking;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{interval, timeout};
use tokio_tungstenite::tungstenite::Message;

use super::containers::{self, state_of};
use crate::args::ExecArgs;
use crate::lookups::apps::get_of_app;
use crate::lookups::ids::{find_logged, url_segment};
use crate::lookups::jobs::{run_id, run_path};
use crate::output::terminal;

/// Maximum number of bytes of the input in one message; masters accept twice as much.
const INPUT_BYTES: usize = 16 * 1024;
/// Number of messages that wait for standard output or for the connection.
const WAITING_MAX: usize = 4;
/// Interval at which the master is told that this program is still there, also while this program does not read, because nothing
/// reads its own output.
pub const PING_INTERVAL: Duration = Duration::from_secs(20);
/// Time without any message of the master after which the connection counts as broken. Masters ping as well.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// What an error says if the connection has ended before the command.
const KILLED: &str = "the command is killed. Check what it has done before you repeat it";

/// Runs the command and returns its exit code.
pub async fn run(master: &MasterClient, args: ExecArgs) -> anyhow::Result<ExitCode> {
    let container = args.container.as_deref();
    let task = find_task(master, &find_logged(master, &args.id).await?, container).await?;
    if container.is_none() {
        containers::print_choice(&containers::of_owner(master, &task).await, None);
    }
    let is_terminal = io::stdin().is_terminal();
    let has_terminal = args.tty || !args.no_tty && is_terminal && io::stdout().is_terminal();
    // Without a terminal of its own, the command would take key strokes away from other programs, such as a
    // pager for its output.
    let has_input = has_terminal || !is_terminal || args.interactive;
    let size = has_terminal.then(terminal_size);
    let mut path = path(&task, &args.command, size, has_input);
    path.extend(container.map(|name| format!("&container={}", url_segment(name))));
    let socket = master.open_socket(&path).await?;
    Session { socket, streams: Streams { has_input, has_terminal }, outlives_client: false }.run().await
}

/// What a command gets of this program.
#[derive(Clone, Copy, Default)]
pub struct Streams {
    pub has_input: bool,
    pub has_terminal: bool,
}

/// A connection to a command in a task.
pub struct Session {
    socket: RestSocket,
    streams: Streams,
    outlives_client: bool,
}

impl Session {
    /// Starts a command. With `attach`, this returns when the container is about to start.
    pub async fn open(
        master: &MasterClient,
        task: &str,
        command: &[String],
        streams: Streams,
        options: &ExecOptions,
    ) -> anyhow::Result<Self> {
        let ExecOptions { user, workdir, env, detach, attach, processes, port: _ } = options;

        let path = path(task, command, streams.has_terminal.then(terminal_size), streams.has_input);
        let mut path = format!("{path}&detach={detach}&attach={attach}&processes={processes}");
        for (key, values) in [("user", user.as_slice()), ("workdir", workdir.as_slice()), ("env", env)] {
            form_urlencoded::Serializer::new(&mut path).extend_pairs(values.iter().map(|value| (key, value)));
        }
        let mut socket = master.open_socket(&path).await?;
        if *attach && let ExecMessage::Result(result) = next_message(&mut socket).await? {
            bail!(result.error.unwrap_or_default());
        }
        Ok(Self { socket, streams, outlives_client: *attach || *detach })
    }

    /// Gives the command these bytes as its input. Fails unless it succeeds, with what it has written.
    pub async fn feed(mut self, input: &[u8]) -> anyhow::Result<()> {
        let (mut sink, mut source) = (&mut self.socket).split();
        let sending = async {
            let pieces = input.chunks(INPUT_BYTES).map(|piece| ExecMessage::Input(piece.to_vec()));
            // A connection that has broken shows when it is read.
            for message in pieces.chain([ExecMessage::InputEnd]) {
                _ = sink.send(Message::Binary(message.encode().into())).await;
            }
            loop {
                tokio::time::sleep(PING_INTERVAL).await;
                _ = sink.send(Message::Ping(Vec::new().into())).await;
            }
        };
        let mut written = Vec::new();
        let receiving = async {
            loop {
                match next_message(&mut source).await? {
                    ExecMessage::Output(_, data) => written.extend(data),
                    ExecMessage::Result(result) => return anyhow::Ok(result),
                    _ => {}
                }
            }
        };
        let result = tokio::select! {
            result = receiving => result?,
            never = sending => never,
        };
        drop((sink, source));
        let _closed_already = self.socket.close(None).await;
        if result.exit_code != Some(0) {
            bail!(result.error.unwrap_or_else(|| String::from_utf8_lossy(&written).trim().to_owned()));
        }
        Ok(())
    }

    /// Connects the command with the standard streams, and returns its exit code.
    pub async fn run(mut self) -> anyhow::Result<ExitCode> {
        let Streams { has_input, has_terminal } = self.streams;
        let raw_mode =
            (has_terminal && has_input && io::stdin().is_terminal()).then(RawMode::enter).transpose()?;
        let result = connect(&mut self.socket, has_input, has_terminal).await;
        drop(raw_mode);
        // The master waits for this, so that no output is lost.
        let _closed_already = self.socket.close(None).await;
        match result {
            Ok(ExecResult { exit_code: Some(code), .. }) => Ok(ExitCode::from(code.to_le_bytes()[0])),
            Ok(ExecResult { error, .. }) => {
                Err(anyhow!(error.unwrap_or_else(|| "the command has no result".to_owned())))
            }
            Err(error) if error.is::<Disconnected>() && !self.outlives_client => bail!("{error}; {KILLED}"),
            Err(error) => Err(error),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Disconnected(&'static str);

pub async fn next_message<E>(
    source: &mut (impl Stream<Item = Result<Message, E>> + Unpin),
) -> Result<ExecMessage, Disconnected> {
    loop {
        match timeout(SILENCE_MAX, source.next()).await {
            Ok(Some(Ok(Message::Binary(message)))) => {
                if let Some(message) = ExecMessage::decode(&message) {
                    return Ok(message);
                }
            }
            Ok(Some(Ok(Message::Close(_)))) => return Err(Disconnected("the master closed the connection")),
            Ok(Some(Ok(_))) => {}
            _ => return Err(Disconnected("the connection to the master broke off")),
        }
    }
}

/// Returns the first of [`running_tasks`], and says so if there are several.
pub async fn find_task(master: &MasterClient, id: &str, container: Option<&str>) -> anyhow::Result<String> {
    let running = running_tasks(master, id, container).await?;
    if running.len() > 1 {
        terminal::print_error(&format!("{} is one of {} tasks of {id}", running[0], running.len()));
    }
    Ok(running[0].clone())
}

/// Returns the task with this id, or the running tasks of the app or run with this id: at least one, the primary and healthy ones first.
/// The masters go on showing the tasks of an agent that does not answer as running, so those come last. If a `container` is named,
/// that has to run.
pub async fn running_tasks(
    master: &MasterClient,
    id: &str,
    container: Option<&str>,
) -> anyhow::Result<Vec<String>> {
    if id.parse::<TaskId>().is_ok() {
        return Ok(vec![id.to_owned()]);
    }
    let (running, kind, listing): (Vec<String>, _, _) = match run_id(id) {
        Some(run) => {
            let RunDetails { tasks, .. } = master.get(&run_path(&run)).await?;
            let running = tasks
                .into_iter()
                .filter(|task| state_of(task.status(), &task.containers, container) == TaskPhase::Running);
            (running.map(|task| task.id).collect(), "run", format!("`clusterctl runs {id}`"))
        }
        None => {
            let TaskList { mut tasks } = get_of_app(master, id, &format!("{}/tasks", app_path(id))).await?;
            tasks.sort_by_key(|task| {
                let passed = task.health_check_results.iter().filter(|result| result.alive).count();
                (task.agent_silent_seconds.is_some(), task.primary != Some(true), std::cmp::Reverse(passed))
            });
            let running = tasks
                .into_iter()
                .filter(|task| state_of(task.state(), &task.containers, container) == TaskPhase::Running);
            (running.map(|task| task.id).collect(), "app", format!("`clusterctl tasks {id}`"))
        }
    };
    if running.is_empty() {
        let what = container.map_or_else(|| "task".to_owned(), |name| format!("container {name}"));
        bail!("{kind} {id} has no running {what}; {listing} lists its tasks");
    }
    Ok(running)
}

fn path(task: &str, command: &[String], terminal: Option<TerminalSize>, has_input: bool) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(command.iter().map(|word| ("command", word)));
    query.append_pair("stdin", &has_input.to_string());
    if let Some(TerminalSize { width, height }) = terminal {
        query.append_pair("tty", "true");
        query.append_pair("width", &width.to_string()).append_pair("height", &height.to_string());
    }
    format!("/v1/exec/{task}?{}", query.finish())
}

/// Returns the size of this program's terminal, or the size of a small terminal if there is none.
fn terminal_size() -> TerminalSize {
    let size = tcgetwinsize(rustix::stdio::stdout()).or_else(|_| tcgetwinsize(rustix::stdio::stdin()));
    size.map_or(TerminalSize { width: 80, height: 24 }, |size| TerminalSize {
        width: size.ws_col,
        height: size.ws_row,
    })
}

/// Connects the command with the standard streams until it has ended.
async fn connect(socket: &mut RestSocket, has_input: bool, has_terminal: bool) -> anyhow::Result<ExecResult> {
    let (mut sink, mut source) = socket.split();
    tokio::select! {
        result = receive_output(&mut source) => result,
        result = send_input(&mut sink, has_input, has_terminal) => result,
    }
}

/// Prints the output of the command and returns its result.
async fn receive_output(source: &mut SplitStream<&mut RestSocket>) -> anyhow::Result<ExecResult> {
    let mut printer = Printer::start();
    let result = loop {
        match next_message(source).await? {
            ExecMessage::Output(file, data) => {
                if let Err(error) = printer.print(file, data).await {
                    // The thread has ended, and knows why.
                    return printer.finish().await.and(Err(error));
                }
            }
            ExecMessage::Result(result) => break result,
            _ => {}
        }
    };
    printer.finish().await?;
    Ok(result)
}

/// Sends the input, the size of the terminal when it changes, and pings. Returns only if the input cannot be read.
async fn send_input(
    sink: &mut SplitSink<&mut RestSocket, Message>,
    has_input: bool,
    has_terminal: bool,
) -> anyhow::Result<ExecResult> {
    let mut input = has_input.then(read_input);
    let mut resized = signal(SignalKind::window_change())?;
    let mut pings = interval(PING_INTERVAL);
    loop {
        let message = tokio::select! {
            data = next_input(&mut input) => Some(match data {
                Some(data) => ExecMessage::Input(data.context("standard input cannot be read")?),
                None => {
                    input = None;
                    ExecMessage::InputEnd
                }
            }),
            _ = resized.recv(), if has_terminal => Some(ExecMessage::Resize(terminal_size())),
            _ = pings.tick() => None,
        };
        let message = match message {
            Some(message) => Message::Binary(message.encode().into()),
            None => Message::Ping(Vec::new().into()),
        };
        if sink.send(message).await.is_err() {
            // The command has ended, or the connection broke. That is known after the rest of the output, for which the
            // user may take time.
            return std::future::pending().await;
        }
    }
}

async fn next_input(input: &mut Option<mpsc::Receiver<io::Result<Vec<u8>>>>) -> Option<io::Result<Vec<u8>>> {
    match input {
        Some(input) => input.recv().await,
        None => std::future::pending().await,
    }
}

/// Reads standard input in a thread, because such a read cannot be cancelled. The thread ends with the program. Errors are passed
/// on, since the command must not take the beginning of its input for the whole.
fn read_input() -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    std::thread::spawn(move || {
        let mut buffer = vec![0; INPUT_BYTES];
        loop {
            let data = match io::stdin().lock().read(&mut buffer) {
                Ok(0) => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read.map(|length| buffer[..length].to_vec()),
            };
            if sender.blocking_send(data).is_err() {
                return;
            }
        }
    });
    receiver
}

/// Writes output in a thread, so that the connection stays alive while the output is not read.
struct Printer {
    output: mpsc::Sender<(LogFile, Vec<u8>)>,
    thread: JoinHandle<io::Result<()>>,
}

impl Printer {
    fn start() -> Self {
        let (output, mut waiting) = mpsc::channel::<(LogFile, Vec<u8>)>(WAITING_MAX);
        let thread = std::thread::spawn(move || {
            while let Some((file, data)) = waiting.blocking_recv() {
                match file {
                    LogFile::Stdout => write(io::stdout().lock(), &data)?,
                    LogFile::Stderr => write(io::stderr().lock(), &data)?,
                }
            }
            Ok(())
        });
        Self { output, thread }
    }

    async fn print(&mut self, file: LogFile, data: Vec<u8>) -> anyhow::Result<()> {
        self.output.send((file, data)).await.map_err(|_| anyhow!("the output cannot be written"))
    }

    /// Waits until everything is written. A signal ends this program also while the reader of its output pauses.
    async fn finish(self) -> anyhow::Result<()> {
        let Self { output, thread } = self;
        drop(output);
        let written = spawn_blocking(|| thread.join()).await?;
        let written = written.map_err(|_| anyhow!("the output could not be written"))?;
        written.context("the output could not be written")
    }
}

fn write(mut file: impl Write, data: &[u8]) -> io::Result<()> {
    file.write_all(data)?;
    file.flush()
}

/// Passes all key strokes to the command, until this is dropped.
struct RawMode(Termios);

impl RawMode {
    fn enter() -> anyhow::Result<Self> {
        let before =
            tcgetattr(rustix::stdio::stdin()).context("reading the settings of the terminal failed")?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(rustix::stdio::stdin(), OptionalActions::Now, &raw)
            .context("changing the settings of the terminal failed")?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _terminal_gone = tcsetattr(rustix::stdio::stdin(), OptionalActions::Now, &self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_sent_word_for_word() {
        let command = ["sh", "-c", "echo a&b=c +1% ä"].map(str::to_owned);
        assert_eq!(
            path("t.1", &command, None, true),
            "/v1/exec/t.1?command=sh&command=-c&command=echo+a%26b%3Dc+%2B1%25+%C3%A4&stdin=true"
        );
        let size = Some(TerminalSize { width: 80, height: 24 });
        assert_eq!(
            path("t.1", &command[..1], size, true),
            "/v1/exec/t.1?command=sh&stdin=true&tty=true&width=80&height=24"
        );
    }
}
