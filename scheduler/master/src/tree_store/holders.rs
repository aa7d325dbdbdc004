//! The calls with which agents become holders of a tree.

use std::time::Duration;

use base::ids::{AgentId, TreeKey};
use spec::limits::FETCH_SECONDS_MAX;
use tokio::time::timeout;
use transfer::limits::SMALL_BODY_BYTES_MAX;
use transfer::{AgentCall, StoreCall, TransferBody, TransferResult};

use crate::context::MasterContext;

/// Sends a call about a tree to an agent. Its errors name the agent.
pub(super) async fn call(
    cluster: &MasterContext,
    agent: &AgentId,
    key: &TreeKey,
    call: StoreCall,
    body: TransferBody,
) -> TransferResult {
    cluster.call_naming(agent, &AgentCall::Store(key.clone(), call), body).await
}

/// Has an agent check, complete and sync its copy. Returns the size of the tree's files.
pub(super) async fn hold(
    cluster: &MasterContext,
    agent: &AgentId,
    key: &TreeKey,
    sources: Vec<AgentId>,
) -> TransferResult<u64> {
    let holding = call(cluster, agent, key, StoreCall::Hold { sources }, TransferBody::default());
    // The disk of an agent can hang while its session goes on. What was copied stays, so the next attempt continues.
    let answer = timeout(Duration::from_secs(FETCH_SECONDS_MAX), holding).await;
    Ok(answer.map_err(std::io::Error::from)??.into_json(SMALL_BODY_BYTES_MAX).await?)
}

/// Checks that an agent still has its copy, right before that is recorded. Until then only recent use protects it from collection,
/// and the other copy may have taken long.
pub(super) async fn confirm(cluster: &MasterContext, agent: &AgentId, key: &TreeKey) -> TransferResult<()> {
    call(cluster, agent, key, StoreCall::AddBlocks, TransferBody::default()).await.map(drop)
}
