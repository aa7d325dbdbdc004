//! The three steps of an upload: the manifest, the missing blocks, and the commit. The client carries the holders from the first step
//! to the others, and begins again if one of them fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base::ids::{AgentId, GroupId, TreeKey};
use base::limits::MANIFEST_BYTES_MAX;
use bytes::Bytes;
use futures_util::future::{join_all, try_join, try_join_all};
use futures_util::stream;
use spec::limits::FETCH_SILENCE_SECONDS_MAX;
use state::StoreCommand;
use tokio::sync::mpsc;
use transfer::{StoreCall, TransferBody, TransferError, TransferResult};

use super::holders;
use super::lenders::related_trees;
use crate::context::MasterContext;

/// Parts of the body by which one holder may be ahead of the other.
const PARTS_AHEAD_MAX: usize = 8;

/// The agents that have accepted a manifest, and what they need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OfferedTree {
    /// The agents.
    pub holders: Vec<AgentId>,
    /// The positions of the blocks that one of them lacks.
    pub missing: BTreeSet<u32>,
}

/// Offers a manifest to agents until enough of them have room for its tree.
pub async fn offer(cluster: &MasterContext, key: &TreeKey, manifest: Bytes) -> TransferResult<OfferedTree> {
    offer_within(cluster, key, manifest, &key.group).await
}

/// Like [`offer`], for a client with a token for `token_group`. It need not send the blocks that related groups in there have.
pub async fn offer_within(
    cluster: &MasterContext,
    key: &TreeKey,
    manifest: Bytes,
    token_group: &GroupId,
) -> TransferResult<OfferedTree> {
    cluster.wait_for_agents().await;
    let (wanted, candidates, lenders) = {
        let (state, conditions) = (cluster.state(), cluster.observed_conditions());

        let related = related_trees(&state.store, key, token_group);
        let lenders: Vec<GroupId> =
            related.iter().map(|other| other.group.clone()).filter(|group| *group != key.group).collect();
        // The blocks are where the closest relative is.
        let near = if lenders.is_empty() { key } else { related[0] };
        (state.wanted_copies().all, state.holder_candidates(near, conditions.of_agents()), lenders)
    };
    if wanted == 0 {
        let reason = "No agent can store files: start one that runs real tasks";
        return Err(TransferError::Conflict(reason.to_owned()));
    }
    let (mut offered, mut errors, mut untried) = (OfferedTree::default(), Vec::new(), candidates.as_slice());
    while offered.holders.len() < wanted {
        let Some((next, rest)) = untried.split_at_checked(wanted - offered.holders.len()) else {
            return Err(too_few_holders(wanted, errors));
        };
        untried = rest;
        let mut answers = Vec::new();
        for agent in next {
            answers.push(offer_to(cluster, agent, key, manifest.clone(), &lenders));
        }
        for (agent, answer) in next.iter().zip(join_all(answers).await) {
            match answer {
                Ok(missing) => {
                    offered.holders.push(agent.clone());
                    offered.missing.extend(missing);
                }
                Err(error) => errors.push(error),
            }
        }
    }
    Ok(offered)
}

async fn offer_to(
    cluster: &MasterContext,
    agent: &AgentId,
    key: &TreeKey,
    manifest: Bytes,
    lenders: &[GroupId],
) -> TransferResult<Vec<u32>> {
    if !lenders.is_empty() {
        let borrow = StoreCall::Borrow { lenders: lenders.to_vec() };
        // An agent that could not borrow asks for all blocks.
        let _is_optional = holders::call(cluster, agent, key, borrow, manifest.clone().into()).await;
    }
    let answer = holders::call(cluster, agent, key, StoreCall::Offer, manifest.into()).await?;
    Ok(answer.into_json(MANIFEST_BYTES_MAX).await?)
}

/// Returns the error of an offer. It is temporary if an agent that is away may make up the number.
fn too_few_holders(wanted: usize, errors: Vec<TransferError>) -> TransferError {
    let reasons: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let agents = if wanted == 1 { "an agent".to_owned() } else { format!("{wanted} agents") };
    let text = format!("The files cannot be stored on {agents}: {}", reasons.join("; "));
    if errors.iter().any(|error| matches!(error, TransferError::Unavailable(_))) {
        TransferError::Unavailable(text)
    } else if errors.iter().any(|error| matches!(error, TransferError::NoSpace(_))) {
        TransferError::NoSpace(text)
    } else {
        TransferError::Refused(text)
    }
}

/// An upload after its offer. [`TransferError::Conflict`] from one of its steps says that it has to begin again.
#[derive(Debug)]
pub struct TreeUpload<'a> {
    cluster: &'a MasterContext,
    key: TreeKey,
    holders: Vec<AgentId>,
}

impl<'a> TreeUpload<'a> {
    /// Continues an upload, if its holders are still enough.
    pub fn new(cluster: &'a MasterContext, key: TreeKey, holders: BTreeSet<AgentId>) -> TransferResult<Self> {
        let state = cluster.state();
        let is_able = |id: &AgentId| state.agents.get(id).is_some_and(|agent| agent.can_hold_trees());
        if holders.len() != state.wanted_copies().all.max(1) || !holders.iter().all(is_able) {
            return Err(TransferError::Conflict(
                "The agents have changed: send the manifest again".to_owned(),
            ));
        }
        Ok(Self { cluster, key, holders: holders.into_iter().collect() })
    }

    /// Passes a stream of blocks on to all holders at once.
    pub async fn add_blocks(&self, blocks: TransferBody) -> TransferResult<()> {
        let sent = Arc::default();
        let mut blocks = blocks.counted_in(Arc::clone(&sent));
        let (mut senders, mut calls) = (Vec::new(), Vec::new());
        for agent in &self.holders {
            let (sender, mut parts) = mpsc::channel(PARTS_AHEAD_MAX);
            let body = TransferBody::from_stream(stream::poll_fn(move |context| parts.poll_recv(context)));
            senders.push(sender);
            calls.push(holders::call(self.cluster, agent, &self.key, StoreCall::AddBlocks, body));
        }
        let copying = async move {
            while let Some(part) = blocks.next_part().await {
                let part = part?;
                for sender in &senders {
                    let _its_call_fails = sender.send(Ok(part.clone())).await;
                }
            }
            Ok::<(), TransferError>(())
        };
        let stalled = transfer::stalled(&sent, Duration::from_secs(FETCH_SILENCE_SECONDS_MAX));
        tokio::select! {
            added = try_join(try_join_all(calls), copying) => added.map(drop).map_err(interrupted),
            reason = stalled => Err(interrupted(TransferError::Unavailable(reason))),
        }
    }

    /// Waits until all holders have the whole tree on disk. Returns the command that records it, and the size of its files.
    pub async fn seal(&self) -> TransferResult<(StoreCommand, u64)> {
        let (mut holding, mut confirming) = (Vec::new(), Vec::new());
        for agent in &self.holders {
            holding.push(holders::hold(self.cluster, agent, &self.key, Vec::new()));
            confirming.push(holders::confirm(self.cluster, agent, &self.key));
        }
        let bytes = try_join_all(holding).await.map_err(interrupted)?.pop().unwrap_or_default();
        try_join_all(confirming).await.map_err(interrupted)?;
        Ok((StoreCommand::Add { key: self.key.clone(), bytes, holders: self.holders.clone() }, bytes))
    }
}

/// A new offer finds out what has arrived, and replaces a holder that is gone or full.
fn interrupted(error: TransferError) -> TransferError {
    match error {
        TransferError::Refused(_) => error,
        _ => TransferError::Conflict(format!("The upload was interrupted, and can be resumed: {error}")),
    }
}
