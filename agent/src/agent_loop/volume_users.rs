//! Tells snapshots which tasks they have to freeze.

use std::io;
use std::sync::Arc;

use base::ids::TaskId;
use spec::task::runtime::RuntimeKind;
use spec::task::volumes::VolumeKey;
use tokio::sync::{mpsc, oneshot};

use super::AgentLoop;
use super::operations::AgentEvent;
use crate::core::Effect;
use crate::runtimes::cgroup::Cgroup;
use crate::storage::volumes::freezer::TaskGroups;
use crate::storage::volumes::snapshots::{Snapshots, try_again};
use crate::task::{Runtime, RuntimeError};

/// A task with its runtime, or with the reason why that is unavailable.
type VolumeUser = (TaskId, Result<Arc<dyn Runtime>, String>);

/// A question for the agent loop, which alone knows the tasks.
pub(super) struct UsersQuery {
    volumes: Vec<VolumeKey>,
    answer: oneshot::Sender<Vec<VolumeUser>>,
}

impl AgentLoop {
    pub(super) fn snapshots(&self) -> Snapshots {
        let events = self.operations.events();
        Snapshots {
            disk: self.disk.clone(),
            freezer: self.operations.freezer.clone(),
            docker: self.registry.get(RuntimeKind::Docker),
            shim: self.options.shim.clone(),
            find_users: Arc::new(move |volumes| Box::pin(find_users(events.clone(), volumes))),
        }
    }

    pub(super) fn on_users_query(&self, query: UsersQuery) -> Vec<Effect> {
        let users = self.core.users_of(&query.volumes).into_iter();
        let _caller_gone =
            query.answer.send(users.map(|(task, kind)| (task, self.registry.find(kind))).collect());
        Vec::new()
    }
}

async fn find_users(events: mpsc::Sender<AgentEvent>, volumes: Vec<VolumeKey>) -> io::Result<TaskGroups> {
    let (answer, users) = oneshot::channel();
    let _ = events.send(AgentEvent::UsersAsked(UsersQuery { volumes, answer })).await;
    let mut groups = TaskGroups::new();
    for (task, runtime) in users.await.map_err(|_| try_again("the agent is stopping"))? {
        match runtime.map_err(|reason| try_again(&reason))?.cgroup(&task).await {
            Ok(name) => groups.extend(name.map(|name| (task, Cgroup::new(name)))),
            Err(RuntimeError::NotFound) => {}
            Err(RuntimeError::Unavailable(reason)) => return Err(try_again(&reason)),
            Err(error) => return Err(io::Error::other(format!("its tasks cannot be frozen: {error}"))),
        }
    }
    Ok(groups)
}
