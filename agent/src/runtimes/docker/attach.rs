//! Connects the reader of a container's output between its creation and its start, so that no output is lost.
//!
//! A container with `startOnAttach` waits there for a client. One client lets one container start, so neither a repeated launch nor
//! a replacement of the task runs the program again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use base::ids::TaskId;
use bollard::models::ContainerCreateBody;
use parking_lot::Mutex;
use spec::wire::OpenExec;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::log::OutputRelay;
use super::{DockerRuntime, exec};
use crate::task::{ExecSession, LaunchSpec, RuntimeError};

/// Time for which a container waits for its client. It is shorter than the limit of a launch.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
const CLIENT_PAUSE: Duration = Duration::from_millis(20);

/// A container that starts once its client has answered.
#[derive(Debug)]
struct HeldContainer {
    id: String,
    has_terminal: bool,
    start: oneshot::Sender<()>,
}

/// The clients that wait for the containers of their tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct AttachingClients(Arc<Mutex<HashMap<TaskId, oneshot::Sender<HeldContainer>>>>);

impl AttachingClients {
    fn add(&self, task: &TaskId) -> oneshot::Receiver<HeldContainer> {
        let (sender, receiver) = oneshot::channel();
        let mut clients = self.0.lock();
        clients.retain(|_, client| !client.is_closed());
        clients.entry(task.clone()).or_insert(sender);
        receiver
    }

    /// Returns when a client has attached to the container.
    async fn offer(&self, task: &TaskId, id: &str, has_terminal: bool) -> Result<(), RuntimeError> {
        let deadline = Instant::now() + CLIENT_TIMEOUT;
        while Instant::now() < deadline {
            let client = self.0.lock().remove(task);
            let (start, may_start) = oneshot::channel();
            let held = HeldContainer { id: id.to_owned(), has_terminal, start };
            if client.is_some_and(|client| client.send(held).is_ok()) && may_start.await.is_ok() {
                return Ok(());
            }
            sleep(CLIENT_PAUSE).await;
        }
        Err(RuntimeError::Failed("it was not started, because no client has attached to it".to_owned()))
    }
}

/// Who reads the output of a container from its first byte.
pub(super) enum FirstReader {
    Spool(OutputRelay),
    Client { clients: AttachingClients, task: TaskId, has_terminal: bool },
}

impl FirstReader {
    pub(super) async fn attach(self, id: &str) -> Result<(), RuntimeError> {
        match self {
            Self::Spool(relay) => relay.attach(id).await,
            Self::Client { clients, task, has_terminal } => clients.offer(&task, id, has_terminal).await,
        }
    }
}

impl DockerRuntime {
    /// Returns the reader that a launch waits for. The program's input ends with that of a client.
    pub(super) fn first_reader(
        &self,
        launch: &LaunchSpec,
        body: &mut ContainerCreateBody,
    ) -> Option<FirstReader> {
        if !launch.app.start_on_attach {
            return self.logs.relay(launch, body, &self.exec_transport.version).map(FirstReader::Spool);
        }
        body.stdin_once = body.open_stdin;
        let has_terminal = body.tty == Some(true);
        Some(FirstReader::Client { clients: self.attaching.clone(), task: launch.task.clone(), has_terminal })
    }

    /// Waits until the container of a task is created, attaches to it, and lets it start.
    pub(super) async fn attach(&self, request: &OpenExec) -> Result<ExecSession, RuntimeError> {
        let held = self.attaching.add(&request.task).await;
        let held = held.map_err(|_| RuntimeError::Failed("another client attaches to it".to_owned()))?;
        let session =
            exec::attach(&self.api, &self.exec_transport, held.id, held.has_terminal, request).await?;
        held.start.send(()).map_err(|()| RuntimeError::NotFound)?;
        Ok(session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_client_lets_one_container_start() {
        let task: TaskId = "a.instance-00000000-0000-0000-0000-000000000001._app.1".parse().unwrap();
        let clients = AttachingClients::default();
        drop(clients.add(&task));
        assert!(clients.offer(&task, "first", false).await.is_err(), "its client has left");
        let client = clients.add(&task);
        tokio::spawn(async { client.await.unwrap().start.send(()) });
        assert!(clients.offer(&task, "second", false).await.is_ok());
        assert!(clients.offer(&task, "third", false).await.is_err());
    }
}
