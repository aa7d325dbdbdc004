//! Answers what agents ask about the store.

use base::ids::{AgentId, TreeKey};
use base::time::Timestamp;
use state::{Command, SaveFailure, State, StoreCommand};
use transfer::{StoreRequest, TransferBody, TransferError, TransferResult, TreeSources};

use super::delivery::deliver;
use super::saved_files;
use crate::context::{CommandError, MasterContext};

/// The reason of a failure stays in the replicated state.
const REASON_CHARS_MAX: usize = 500;

/// Answers a request of `agent`.
pub(crate) async fn answer(
    cluster: &MasterContext,
    agent: &AgentId,
    request: StoreRequest,
    body: TransferBody,
) -> TransferResult {
    let unavailable = |error: CommandError| TransferError::Unavailable(error.to_string());
    match request {
        StoreRequest::Find { path, tree } => {
            let state = cluster.state();
            let unknown = || TransferError::NotFound("the cluster does not have it".to_owned());
            let (key, _) = state.store.tree_for(&path, tree).ok_or_else(unknown)?;
            if state.backups.as_ref().is_some_and(|backups| backups.recovery.uploads.is_some())
                && sources(&state, key, agent).is_empty()
            {
                return Err(TransferError::Unavailable("it is being restored from a backup".to_owned()));
            }
            Ok(TransferBody::json(&TreeSources { key: key.clone(), sources: sources(&state, key, agent) }))
        }
        StoreRequest::Deliver { key, .. } if !cluster.state().store.trees.contains_key(&key) => {
            Err(TransferError::NotFound("the cluster does not have it".to_owned()))
        }
        StoreRequest::Deliver { key, source } => {
            let holders =
                source.clone().map_or_else(|| sources(&cluster.state(), &key, agent), |only| vec![only]);
            deliver(cluster, &key, agent, &holders, source.as_ref(), body).await
        }
        StoreRequest::Doubt { key, source } => {
            let record = cluster.state().store.trees.get(&key).cloned();
            if record.is_some_and(|it| it.holders.contains(&source) && it.checked_at != Timestamp::default())
            {
                cluster.propose(Command::Store(StoreCommand::Doubt { key })).await.map_err(unavailable)?;
            }
            Ok(TransferBody::default())
        }
        StoreRequest::Save(request) => saved_files::save(cluster, agent, request).await,
        StoreRequest::SaveFailed { task, .. } if !cluster.state().tasks.contains_key(&task) => {
            Ok(TransferBody::default())
        }
        StoreRequest::SaveFailed { task, is_checkpoint, reason } => {
            let failure =
                SaveFailure { task, is_checkpoint, reason: reason.chars().take(REASON_CHARS_MAX).collect() };
            saved_files::commit(cluster, StoreCommand::SaveFailed(failure.into())).await
        }
        StoreRequest::FindCheckpoint { task } => {
            cluster.read_barrier().await.map_err(unavailable)?;
            Ok(TransferBody::json(&cluster.state().checkpoint_for(&task)))
        }
        StoreRequest::FindOwnCheckpoint { task } => {
            cluster.read_barrier().await.map_err(unavailable)?;
            Ok(TransferBody::json(&cluster.state().own_checkpoint_for(&task)))
        }
        StoreRequest::Held => {
            // The agent deletes what is not in the answer, so a deposed leader must not give one.
            cluster.read_barrier().await.map_err(unavailable)?;
            let state = cluster.state();
            let held = state.store.trees.iter().filter(|(_, record)| record.keepers().any(|id| id == agent));
            Ok(TransferBody::json(&held.map(|(key, _)| key).collect::<Vec<_>>()))
        }
    }
}

/// Returns the agents from which `reader` may get a tree.
pub(super) fn sources(state: &State, key: &TreeKey, reader: &AgentId) -> Vec<AgentId> {
    let keepers = state.store.trees.get(key).into_iter().flat_map(|record| record.keepers());
    let is_present = |id: &AgentId| state.agents.get(id).is_some_and(|agent| agent.can_hold_trees());
    keepers.filter(|id| *id != reader && is_present(id)).cloned().collect()
}
