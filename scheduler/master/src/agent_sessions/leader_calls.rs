//! Passes each call of an agent to the part of the leader that answers it.

use std::sync::Arc;

use base::ids::AgentId;
use transfer::{LeaderCall, TransferBody, TransferResult};

use crate::context::MasterContext;
use crate::tree_store;

/// Answers a call of `agent`, which has a session.
pub(super) async fn answer(
    cluster: Arc<MasterContext>,
    agent: AgentId,
    call: LeaderCall,
    body: TransferBody,
) -> TransferResult {
    match call {
        LeaderCall::Store(request) => tree_store::answer(&cluster, &agent, request, body).await,
    }
}
