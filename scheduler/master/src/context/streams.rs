//! Opens a stream from the agent of a task.

use std::time::Duration;

use base::ids::{AgentId, TaskId};
use identity::NodeStream;
use spec::wire::{OpenExec, OpenLog, PrePull, StreamError};
use system::connection_limits::UnreadBytes;
use tokio::sync::{mpsc, oneshot};

use super::MasterContext;

/// Parts of a task's stream that are on their way to its reader. The session of the agent holds back the rest, and counts it.
const STREAM_PARTS_MAX: usize = 1;
/// Time for a request to reach the agent's session.
const STREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// A request for a stream of a task, which the session of the task's agent serves.
#[derive(Debug)]
pub struct TaskStreamRequest {
    /// The agent of the task.
    pub agent: AgentId,
    /// What the agent has to send.
    pub source: StreamSource,
    /// Receives the parts; dropping the receiver ends the stream. An `Err` is the last part.
    pub parts: mpsc::Sender<StreamPart>,
    /// Counts the parts that wait, if a client reads them.
    pub unread: Option<UnreadBytes>,
    /// Receives whether the agent has been asked.
    pub answer: oneshot::Sender<Result<(), StreamError>>,
}

/// A part of a task's log, or a message of an exec session.
pub type StreamPart = Result<Vec<u8>, StreamError>;

/// What an agent sends. The session sets the number of the stream.
#[derive(Debug)]
pub enum StreamSource {
    /// The log of a task.
    Log(OpenLog),
    /// The output of a command in a task, which gets these messages of its client.
    Exec(OpenExec, mpsc::Receiver<Vec<u8>>),
    /// What these tasks have used within the last hour: a [`TaskUsageHistory`](spec::streams::usage_history::TaskUsageHistory)
    /// for each.
    Usage(Vec<TaskId>),
    /// Nothing: the stream ends when the agent has pulled the image of an app.
    PrePull(PrePull),
    /// Nothing: the agent opens a tunnel, which is sent here.
    Tunnel(oneshot::Sender<NodeStream>),
}

impl MasterContext {
    /// Requests a stream of a task from the task's agent. Dropping the receiver ends the stream. If a client reads it, `unread`
    /// counts the parts that wait for the client, and the stream ends with an error if these are too many.
    pub async fn open_task_stream(
        &self,
        agent: AgentId,
        source: StreamSource,
        unread: Option<UnreadBytes>,
    ) -> Result<mpsc::Receiver<StreamPart>, StreamError> {
        let (parts, receiver) = mpsc::channel(STREAM_PARTS_MAX);
        let (answer, answered) = oneshot::channel();
        let asking = async {
            let request = TaskStreamRequest { agent, source, parts, unread, answer };
            self.streams.send(request).await.ok()?;
            answered.await.ok()
        };
        let unavailable = |reason: &str| StreamError::Unavailable(reason.to_owned());
        let asked = tokio::time::timeout(STREAM_TIMEOUT, asking).await;
        asked
            .map_err(|_| unavailable("this master is too busy to ask the task's agent; try again"))?
            .unwrap_or_else(|| Err(unavailable("this master is shutting down")))?;
        Ok(receiver)
    }
}
