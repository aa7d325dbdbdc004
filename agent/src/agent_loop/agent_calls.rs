//! Opens the tunnels that the leader asks for, and passes each call to the part of the agent that answers it.

use std::path::PathBuf;
use std::sync::Arc;

use base::time::Timestamp;
use spec::task::runtime::RuntimeKind;
use spec::wire::{StreamError, TaskControl};
use tokio::sync::oneshot;
use tracing::debug;
use transfer::{
    AgentCall, HostPathAction, HostPathCall, TransferBody, TransferError, TransferResult, tunnel,
};

use super::AgentLoop;
use super::operations::AgentEvent;
use super::pre_pulls::PrePullLaunch;
use crate::connection::leader_client::SessionAddress;
use crate::core::Effect;
use crate::log_archiver::LogArchiver;
use crate::sandbox::task_view::TaskView;
use crate::storage::data_dir::DataDir;
use crate::storage::volumes::snapshots::Snapshots;
use crate::storage::volumes::{backup_calls, copy_calls, host_paths, mirror_calls, transfer_calls};
use crate::task::{Runtime, not_running};
use crate::trees::TreeCache;

/// What the answer to one call needs of the agent.
pub(super) struct CallContext {
    disk: Arc<DataDir>,
    snapshots: Snapshots,
    trees: TreeCache,
    archiver: TransferResult<Arc<LogArchiver>>,
    /// The runtime of the task that the call is about, unless the task has been removed from it.
    runtime: Option<Arc<dyn Runtime>>,
    /// The volumes of the task that makes a dump.
    task_volumes: Vec<spec::task::volumes::VolumeKey>,
    /// Whether a task may still run that has to have ended before volumes are copied.
    is_volume_in_use: bool,
    /// How long ago the resolver gave out the addresses that the call is about.
    answer_age: std::time::Duration,
    docker_socket: Option<PathBuf>,
    /// The pull of the image that the call is about.
    pull: Result<PrePullLaunch, crate::task::RuntimeError>,
}

/// A call that waits for the agent loop, which alone knows the tasks.
pub(super) struct ArrivedCall {
    call: AgentCall,
    context: oneshot::Sender<(CallContext, AgentCall)>,
}

impl AgentLoop {
    /// Tells the client of the leader about a session that has begun, and reports the copies of volumes in it.
    pub(super) fn connect_leader_client(&self) {
        if self.leader.is_open()
            && !self.leader_client.has_session()
            && let Some(agent) = self.leader.identity().agent_id.clone()
        {
            self.leader_client.set_session(Some(SessionAddress { leader: self.leader.master(), agent }));
            if let Some(leader) = self.outgoing().filter(|_| self.registry.get(RuntimeKind::Hollow).is_none())
            {
                let report =
                    copy_calls::report(self.disk.clone(), self.options.gc_disk_headroom, leader.clone());
                system::tasks::spawn(async move {
                    tokio::select! {
                        () = report => {}
                        () = leader.closed() => {}
                    }
                });
            }
        }
    }

    /// Opens a tunnel and answers the calls on it.
    pub(super) fn open_tunnel(&mut self, stream: u64) {
        self.connect_leader_client();
        let (leader, events) = (self.leader_client.clone(), self.operations.events());
        let on_call = move |call: AgentCall, body: TransferBody| async move {
            let (context, prepared) = oneshot::channel();
            let _ = events.send(AgentEvent::Called(Box::new(ArrivedCall { call, context }))).await;
            match prepared.await {
                Ok((context, call)) => answer(context, call, body).await,
                Err(_) => Err(TransferError::Unavailable("the agent is stopping".to_owned())),
            }
        };
        let peers = self.peers.clone();
        let on_call = move |call: AgentCall, body: TransferBody| {
            Some(peers.clone().answer(call, body, on_call.clone()))
        };
        self.start_task_stream(stream, None, move |sender| async move {
            match leader.open_tunnel(Some(stream)).await {
                // The stream gets no end, since that could overtake the answer.
                Ok(connection) => {
                    if let Err(error) = tunnel::serve_each(connection, on_call).await {
                        debug!(%error, "tunnel closed");
                    }
                }
                Err(error) => sender.end(Err(StreamError::Unavailable(error.to_string()))).await,
            }
        });
    }

    pub(super) fn on_call(
        &mut self,
        ArrivedCall { call, context }: ArrivedCall,
        now: Timestamp,
    ) -> Vec<Effect> {
        let mut prepared = self.call_context(&call);
        let mut effects = None;
        if let AgentCall::Control(task, control) = &call {
            effects = self.core.control(task, control, now);
            prepared.runtime = self.registry.get(RuntimeKind::Docker).filter(|_| effects.is_some());
        }
        if matches!(call, AgentCall::TryLogin(..)) {
            prepared.runtime = self.registry.get(RuntimeKind::Docker);
        }
        let _caller_gone = context.send((prepared, call));
        effects.unwrap_or_default()
    }

    fn call_context(&self, call: &AgentCall) -> CallContext {
        let pull = match call {
            AgentCall::Image(call) => {
                let rights = spec::wire::TaskRights { logins: call.logins.clone(), ..Default::default() };
                self.pre_pull_launch(call.app.clone(), Some(Box::new(rights)))
            }
            _ => Err(crate::task::RuntimeError::NotFound),
        };
        let runtime = match call {
            AgentCall::Backup(call) => {
                backup_calls::task_of(call).and_then(|task| self.core.runtime_of(task))
            }
            AgentCall::KeepVolume(at, _) => self.core.runtime_of(&at.task),
            AgentCall::ReadFiles(at) | AgentCall::WriteFiles(at) => self.core.runtime_of(&at.task),
            _ => None,
        };
        let is_volume_in_use = match call {
            AgentCall::Mirror(transfer::MirrorCall::Send(request)) => {
                request.stopped.as_ref().is_some_and(|instance| {
                    request.volumes.iter().any(|volume| self.core.may_write_to(&volume.source, instance))
                })
            }
            AgentCall::Volume(call) => call
                .stopped
                .as_ref()
                .is_some_and(|instance| self.core.may_write_to(&call.directory, instance)),
            AgentCall::HostPath(HostPathCall {
                action: HostPathAction::PutInPlace { replaced: Some(replaced), stopped },
                ..
            }) => self.core.may_write_to(replaced, stopped),
            AgentCall::Copy(call) => {
                // The changed files of a task may be listed and read while it runs.
                let is_read = matches!(
                    call.action,
                    transfer::CopyAction::Pack
                        | transfer::CopyAction::Release(spec::wire::volume_copies::ReleaseGround::Unclaimed)
                );
                let mut files = self.core.disk_users().map(|(task, _)| self.disk.volumes().files_of(task));
                self.core.volumes_in_use().iter().any(|key| key.directory_name() == call.directory)
                    || !is_read && files.any(|directory| directory.ends_with(&call.directory))
            }
            _ => false,
        };
        let dumping = if let AgentCall::Backup(call) = call { backup_calls::task_of(call) } else { None };
        let answer_age = match (call, &self.network) {
            (AgentCall::AnswerAge(addresses), Some(network)) => network.answer_age(addresses),
            _ => std::time::Duration::from_millis(u64::MAX),
        };
        CallContext {
            answer_age,
            task_volumes: dumping.map(|task| self.core.volumes_of(task)).unwrap_or_default(),
            is_volume_in_use,
            pull,
            docker_socket: self.options.docker_socket.clone(),
            disk: self.disk.clone(),
            snapshots: self.snapshots(),
            trees: self.trees.clone(),
            archiver: self
                .archiver
                .clone()
                .ok_or_else(|| TransferError::Refused("simulated tasks have no logs".to_owned())),
            runtime: runtime.and_then(|kind| self.registry.get(kind)),
        }
    }
}

async fn answer(context: CallContext, call: AgentCall, body: TransferBody) -> TransferResult {
    match call {
        AgentCall::ReadFiles(at) => {
            if let Some(runtime) = &context.runtime
                && let Some(archive) = runtime.read_files(&at).await?
            {
                return Ok(archive);
            }
            TaskView::of_ended(context.disk.sandboxes().clone(), at.task).await?.read(at.path).await
        }
        AgentCall::Volume(call) => {
            copy_calls::answer_transfer(context.disk, call, context.is_volume_in_use, body).await
        }
        AgentCall::Copy(call) => {
            copy_calls::answer(context.disk, call, context.is_volume_in_use, context.docker_socket).await
        }
        AgentCall::Mirror(call) => {
            mirror_calls::answer(context.snapshots, call, context.is_volume_in_use, body).await
        }
        AgentCall::HostPath(call) => host_paths::answer(context.disk, call, context.is_volume_in_use).await,
        AgentCall::PackSnapshot(key, pause_millis_max) => context.snapshots.pack(key, pause_millis_max).await,
        AgentCall::KeepVolume(at, name) => {
            super::task_writes::keep_volume(context.runtime, &context.disk, at, name).await
        }
        AgentCall::Image(call) => {
            let described = async { context.pull?.describe(&call).await }.await;
            described.map_err(|error| TransferError::Refused(error.to_string()))
        }
        AgentCall::TryLogin(registry, login) => {
            let docker =
                context.runtime.ok_or_else(|| TransferError::Unavailable("Docker is away".to_owned()))?;
            Ok(TransferBody::json(&docker.try_login(&registry, *login).await))
        }
        AgentCall::Peer(_) => Err(TransferError::Refused("transfers cannot be nested".to_owned())),
        AgentCall::Backup(call) => {
            let CallContext { disk, trees, runtime, snapshots, task_volumes, .. } = context;
            backup_calls::BackupWorker { disk, trees, runtime, snapshots, task_volumes }
                .answer(*call, body)
                .await
        }
        AgentCall::HasData(path) => {
            let has_data = match tokio::fs::read_dir(&path).await {
                Ok(mut entries) => entries.next_entry().await?.is_some(),
                Err(_) => tokio::fs::metadata(&path).await.is_ok(),
            };
            Ok(has_data.to_string().into_bytes().into())
        }
        AgentCall::Control(task, control) => {
            let refusal = || TransferError::Conflict(format!("task '{task}' has not started, or is ending"));
            let runtime = context.runtime.ok_or_else(refusal)?;
            if let TaskControl::Signal { signal } = control {
                runtime
                    .send_signal(&task, &signal)
                    .await
                    .map_err(|error| TransferError::Refused(error.to_string()))?;
            }
            Ok(TransferBody::default())
        }
        AgentCall::SearchLogs => context.archiver?.search(body).await,
        AgentCall::SearchRequests => context.archiver?.search_requests(body).await,
        AgentCall::CountRequests => context.archiver?.count_requests(body).await,
        AgentCall::ShipLogs(is_on) => context.archiver?.ship(is_on, body).await,
        AgentCall::MeasureVolumes => transfer_calls::measure(context.disk, body).await,
        AgentCall::ProbeNetwork(machines) => {
            crate::network::probe(machines, context.disk.root().to_owned()).await
        }
        AgentCall::AnswerAge(_) => Ok(TransferBody::json(&context.answer_age.as_millis())),
        AgentCall::Store(key, call) => context.trees.answer(key, call, body).await,
        AgentCall::WriteFiles(at) => {
            let runtime = context.runtime.ok_or_else(|| not_running(&at.task))?;
            runtime.write_files(&at, body).await.map(|()| TransferBody::default())
        }
    }
}
