//! Task streams, which carry logs, exec sessions and the answers to other requests to the leader. Each has its own window, so
//! that a slow client delays only its own stream.

use std::sync::Arc;

use spec::wire::{AgentMessage, STREAM_WINDOW, StreamError};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::task::AbortOnDropHandle;

/// A log or an exec session that is being sent to the leader; dropping it stops the stream.
pub(super) struct TaskStream {
    window: Arc<Semaphore>,
    /// Passes the client's messages to an exec session.
    input: Option<mpsc::Sender<Vec<u8>>>,
    _task: AbortOnDropHandle<()>,
}

impl TaskStream {
    /// Starts the stream with this number. `input` is that of an exec session.
    pub(super) fn start<F>(
        stream: u64,
        outgoing: mpsc::Sender<Box<AgentMessage>>,
        input: Option<mpsc::Sender<Vec<u8>>>,
        sending: impl FnOnce(TaskStreamSender) -> F,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let window = Arc::new(Semaphore::new(STREAM_WINDOW as usize));
        let task =
            system::tasks::spawn(sending(TaskStreamSender { stream, outgoing, window: window.clone() }));
        Self { window, input, _task: AbortOnDropHandle::new(task) }
    }

    /// Allows `parts` more messages, after the reader has taken as many. The window never exceeds
    /// [`STREAM_WINDOW`], whatever the leader requests.
    pub(super) fn extend_window(&self, parts: u32) {
        let missing = (STREAM_WINDOW as usize).saturating_sub(self.window.available_permits());
        self.window.add_permits(missing.min(parts as usize));
    }

    pub(super) fn is_exec(&self) -> bool {
        self.input.is_some()
    }

    /// Passes on a message of the client; returns `false` if the leader has sent more than it may.
    pub(super) fn push_input(&self, message: Vec<u8>) -> bool {
        self.input.as_ref().is_none_or(|input| input.try_send(message).is_ok())
    }
}

/// Sends the data of one task stream.
pub(super) struct TaskStreamSender {
    stream: u64,
    outgoing: mpsc::Sender<Box<AgentMessage>>,
    window: Arc<Semaphore>,
}

impl TaskStreamSender {
    /// Sends one part as soon as the leader allows it. Returns `false` if the connection has ended.
    pub(super) async fn send(&self, data: Vec<u8>) -> bool {
        if let Ok(permit) = self.window.acquire().await {
            permit.forget();
        }
        self.outgoing.send(AgentMessage::StreamData { stream: self.stream, data }.into()).await.is_ok()
    }

    /// Allows the leader to send one more message of the client.
    pub(super) async fn request_input(&self) {
        let _ = self.outgoing.send(AgentMessage::MoreInput { stream: self.stream, parts: 1 }.into()).await;
    }

    /// Ends the stream; an error is the reason why it is incomplete.
    pub(super) async fn end(self, result: Result<(), StreamError>) {
        let stream = self.stream;
        let message = match result {
            Ok(()) => AgentMessage::StreamEnd { stream, error: None },
            Err(error) => AgentMessage::StreamFailed { stream, error },
        };
        let _ = self.outgoing.send(message.into()).await;
    }
}
