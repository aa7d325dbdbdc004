//! Opens the streams that the leader asks for: a task's log, its usage, or a command in it.

use base::ids::TaskId;
use spec::limits::LOG_STREAMS_MAX;
use spec::task::runtime::RuntimeKind;
use spec::wire::exec::{ExecMessage, ExecResult};
use spec::wire::{INPUT_WINDOW, OpenExec, OpenLog, StreamError};
use tokio::sync::mpsc;

use super::operations::AgentEvent;
use super::task_streams::{TaskStream, TaskStreamSender};
use super::{AgentLoop, exec, logs};
use crate::limits::AGENT_EXEC_SESSIONS_MAX;

impl AgentLoop {
    /// Starts to send a task's log to the leader.
    pub(super) fn open_log(&mut self, request: OpenLog) {
        let (stream, count) =
            (request.stream, self.task_streams.values().filter(|log| !log.is_exec()).count());
        if count >= LOG_STREAMS_MAX {
            let reason = format!("this agent already sends {LOG_STREAMS_MAX} logs: close one and try again");
            let error = StreamError::Unavailable(reason);
            return self.start_task_stream(stream, None, |sender| sender.end(Err(error)));
        }
        let runtime = self.core.runtime_of(&request.task).and_then(|kind| self.registry.get(kind));
        let sandboxes = self.disk.sandboxes().clone();
        self.start_task_stream(stream, None, |sender| logs::send(request, runtime, sandboxes, sender));
    }

    /// Sends the leader what these tasks have used within the last hour.
    pub(super) fn open_usage(&mut self, stream: u64, tasks: Vec<TaskId>) {
        let histories = self.usage_history.of(tasks);
        self.start_task_stream(stream, None, |sender| async move {
            for history in histories {
                if !sender.send(history.encode()).await {
                    return;
                }
            }
            sender.end(Ok(())).await;
        });
    }

    /// Starts a command of a client in a task.
    pub(super) fn open_exec(&mut self, request: OpenExec) {
        let stream = request.stream;
        if self.task_streams.values().filter(|task_stream| task_stream.is_exec()).count()
            >= AGENT_EXEC_SESSIONS_MAX
        {
            let error = format!(
                "{AGENT_EXEC_SESSIONS_MAX} commands run in tasks of this agent: end one and try again"
            );
            let result = ExecMessage::Result(ExecResult::failed(error)).encode();
            return self.start_task_stream(stream, None, |sender| async move {
                sender.send(result).await;
                sender.end(Ok(())).await;
            });
        }
        // A client that attaches may be here before its task.
        let kind = self.core.runtime_of(&request.task).or(request.attaches().then_some(RuntimeKind::Docker));
        let runtime = kind.and_then(|kind| self.registry.get(kind));
        let (input, messages) = mpsc::channel(INPUT_WINDOW as usize);
        if let Some(port) = request.options.as_ref().and_then(|options| options.port) {
            let connecting = super::forward::connect(runtime, request.task, self.options.ip, port);
            return self.start_task_stream(stream, Some(input), |sender| {
                super::forward::run(connecting, messages, sender)
            });
        }
        // A client that attaches starts no command, and may have to wait for its container.
        let volumes = if request.attaches() { Vec::new() } else { self.core.volumes_of(&request.task) };
        let freezer = self.operations.freezer.clone();
        self.start_task_stream(stream, Some(input), |sender| {
            exec::run(request, runtime, freezer, volumes, messages, sender)
        });
    }

    pub(super) fn start_task_stream<F>(
        &mut self,
        stream: u64,
        input: Option<mpsc::Sender<Vec<u8>>>,
        sending: impl FnOnce(TaskStreamSender) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let Some(outgoing) = self.stream_outgoing() else { return };
        let events = self.operations.events();
        let task_stream = TaskStream::start(stream, outgoing, input, |sender| {
            let sending = sending(sender);
            async move {
                sending.await;
                let _ = events.send(AgentEvent::TaskStreamEnded(stream)).await;
            }
        });
        self.task_streams.insert(stream, task_stream);
    }
}
