//! Has a tree sent to an agent that needs it.

use std::time::Duration;

use base::ids::{AgentId, TreeKey};
use base::limits::MANIFEST_BYTES_MAX;
use bytes::Bytes;
use spec::limits::FETCH_SILENCE_SECONDS_MAX;
use transfer::{AgentCall, StoreCall, TransferBody, TransferError, TransferResult, TreePart};

use crate::context::{MasterContext, Pipe};

/// Sources that are tried for one request. After that the fault is probably the reader's.
const ATTEMPTS_MAX: usize = 4;

/// Answers [`Deliver`](transfer::StoreRequest::Deliver). `only` restricts the sources to one of the `holders`.
pub(super) async fn deliver(
    cluster: &MasterContext,
    key: &TreeKey,
    reader: &AgentId,
    holders: &[AgentId],
    only: Option<&AgentId>,
    wanted: TransferBody,
) -> TransferResult {
    // A block takes a few bytes more in this list than in the manifest.
    let wanted = Bytes::from(wanted.into_bytes(2 * MANIFEST_BYTES_MAX).await?);
    let pool = cluster.tree_sources.of(key, &cluster.state().store);
    let mut tried = Vec::new();
    let mut failure = TransferError::NotFound("no agent that is present has it".to_owned());
    while tried.len() < ATTEMPTS_MAX {
        let is_usable = |source: &AgentId| {
            source != reader
                && only.is_none_or(|only| only == source)
                && !tried.contains(source)
                && cluster.state().agents.get(source).is_some_and(|agent| agent.can_hold_trees())
        };
        let Some(slot) = pool.acquire(holders, is_usable).await else { break };
        let stall_max = Duration::from_secs(FETCH_SILENCE_SECONDS_MAX);
        let pipe = Pipe { cluster, from: &slot.source, to: reader, sent: Default::default(), stall_max };
        match send(pipe, key, wanted.clone()).await {
            Ok(()) => {
                slot.succeeded(reader);
                return Ok(TransferBody::default());
            }
            Err(error @ TransferError::NoSpace(_)) => return Err(error),
            Err(error) => failure = error,
        }
        tried.push(slot.source.clone());
        slot.failed();
    }
    Err(failure)
}

async fn send(pipe: Pipe<'_>, key: &TreeKey, wanted: Bytes) -> TransferResult<()> {
    let call = |call| AgentCall::Store(key.clone(), call);
    let read = |part| call(StoreCall::Read(part));
    let wanted = match wanted.is_empty() {
        true => pipe.run(read(TreePart::Manifest), TransferBody::default(), call(StoreCall::Compare)).await?,
        false => wanted.into(),
    };
    pipe.run(read(TreePart::Blocks), wanted, call(StoreCall::AddBlocks)).await.map(drop)
}
