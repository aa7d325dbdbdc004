//! Runs commands of clients in tasks. The command is killed when the client or the leader disconnects, because
//! its task stream is dropped then.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use parking_lot::Mutex;
use spec::task::volumes::VolumeKey;
use spec::wire::OpenExec;
use spec::wire::exec::{ExecMessage, ExecResult};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::task_streams::TaskStreamSender;
use crate::limits::EXEC_IDLE_SECONDS_MAX;
use crate::storage::volumes::freezer::Freezer;
use crate::task::{ExecInput, ExecOutput, ExecSession, Runtime, RuntimeError};

/// What a person types at a terminal to end the input (Ctrl-D).
const END_OF_TRANSMISSION: u8 = 4;

/// Runs a command and passes its input and output between client and task.
pub(super) async fn run(
    request: OpenExec,
    runtime: Option<Arc<dyn Runtime>>,
    freezer: Arc<Freezer>,
    volumes: Vec<VolumeKey>,
    messages: mpsc::Receiver<Vec<u8>>,
    sender: TaskStreamSender,
) {
    let session = match runtime {
        Some(runtime) => freezer.admit_command(&volumes, runtime.open_exec(&request)).await,
        None => Err(RuntimeError::NotFound),
    };
    let result = match session {
        Ok(session) => relay(session, &request, messages, &sender).await,
        Err(RuntimeError::NotFound) => {
            ExecResult::failed(format!("task '{}' does not run on this agent", request.task))
        }
        Err(error) => ExecResult::failed(error),
    };
    if sender.send(ExecMessage::Result(result).encode()).await {
        sender.end(Ok(())).await;
    }
}

async fn relay(
    ExecSession { output, input }: ExecSession,
    request: &OpenExec,
    messages: mpsc::Receiver<Vec<u8>>,
    sender: &TaskStreamSender,
) -> ExecResult {
    let has_terminal = request.terminal.is_some();
    let idle = IdleTimer(Mutex::new(Instant::now()));
    tokio::select! {
        result = send_output(output, sender, &idle) => result,
        () = write_input(messages, has_terminal, input, sender, &idle) => ExecResult::failed("the client has left"),
        () = idle.expired(), if !request.attaches() => ExecResult::failed(format!(
            "the command was killed, because it had neither input nor output for {EXEC_IDLE_SECONDS_MAX} s"
        )),
    }
}

async fn send_output(
    mut output: impl futures_util::Stream<Item = Result<ExecOutput, RuntimeError>> + Unpin,
    sender: &TaskStreamSender,
    idle: &IdleTimer,
) -> ExecResult {
    while let Some(next) = output.next().await {
        idle.restart();
        match next {
            Ok(ExecOutput::Data(file, data)) => {
                if !sender.send(ExecMessage::Output(file, data.into()).encode()).await {
                    break;
                }
            }
            Ok(ExecOutput::Exited(code)) => return ExecResult::exited(code),
            Err(error) => return ExecResult::failed(error),
        }
    }
    ExecResult::failed("the leader has disconnected")
}

async fn write_input(
    mut messages: mpsc::Receiver<Vec<u8>>,
    has_terminal: bool,
    mut input: Box<dyn ExecInput>,
    sender: &TaskStreamSender,
    idle: &IdleTimer,
) {
    while let Some(message) = messages.recv().await {
        idle.restart();
        // Writing fails when the command has closed its input; it may still run.
        match ExecMessage::decode(&message) {
            Some(ExecMessage::Input(data)) => drop(input.write(&data).await),
            Some(ExecMessage::InputEnd) if has_terminal => drop(input.write(&[END_OF_TRANSMISSION]).await),
            Some(ExecMessage::InputEnd) => input.close().await,
            Some(ExecMessage::Resize(size)) => input.resize(size).await,
            Some(ExecMessage::Output(..) | ExecMessage::Result(_)) | None => {}
        }
        sender.request_input().await;
    }
}

/// Expires when a command had neither input nor output for [`EXEC_IDLE_SECONDS_MAX`].
struct IdleTimer(Mutex<Instant>);

impl IdleTimer {
    fn restart(&self) {
        *self.0.lock() = Instant::now();
    }

    async fn expired(&self) {
        loop {
            let since = *self.0.lock();
            let end = since + Duration::from_secs(EXEC_IDLE_SECONDS_MAX);
            if end <= Instant::now() {
                return;
            }
            sleep_until(end).await;
        }
    }
}
