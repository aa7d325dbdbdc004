//! Brings mirrors to a new snapshot.

use std::time::Instant;

use base::ids::{AgentId, TreeId};
use serde::de::DeserializeOwned;
use state::feasibility::speaks;
use transfer::{
    AgentCall, MirrorCall, MirrorContent, MirrorRequest, MirrorUpdate, MirroredVolume, SnapshotReceipt,
    TransferBody, TransferResult,
};

use super::pass::copy_volumes;
use crate::context::Pipe;

const ANSWER_BYTES_MAX: usize = 1024;
/// The first version of the protocol in which mirrors take compressed snapshots.
const COMPRESSION_SINCE: u16 = 11;

/// Creates or updates the mirrors at the end of `pipe`. If it fails or is dropped, they have their last snapshot or the new one.
pub(crate) async fn update_mirror(
    pipe: &Pipe<'_>,
    mut request: MirrorRequest,
) -> TransferResult<MirrorUpdate> {
    request.may_compress = pipe
        .cluster
        .state()
        .agents
        .get(pipe.to)
        .is_some_and(|agent| speaks(&agent.info.version, COMPRESSION_SINCE));
    for volume in &request.volumes {
        agree_on_baseline(pipe, volume).await?;
    }
    let receive = MirrorCall::Receive(request.volumes.iter().map(|volume| volume.mirror.clone()).collect());
    let called_at = Instant::now();
    let answer = run(pipe, MirrorCall::Send(request), receive).await?;
    let receipt: SnapshotReceipt = answer.into_json(ANSWER_BYTES_MAX).await?;
    let age_millis = (called_at.elapsed().as_millis() as u64 + 1).saturating_sub(receipt.delay_millis);
    Ok(MirrorUpdate { age_millis, pause_millis: receipt.pause_millis, sent_bytes: receipt.bytes })
}

/// Lets the source know what the mirror contains. Usually it does already.
async fn agree_on_baseline(
    pipe: &Pipe<'_>,
    MirroredVolume { source, mirror }: &MirroredVolume,
) -> TransferResult<()> {
    let baseline: Option<TreeId> = ask(pipe, pipe.from, MirrorCall::Baseline(source.clone())).await?;
    match ask(pipe, pipe.to, MirrorCall::Open(mirror.clone())).await? {
        MirrorContent::Snapshot(tree) if Some(tree) == baseline => return Ok(()),
        MirrorContent::Snapshot(_) => {}
        // Otherwise both disks would need room for the whole volume twice.
        MirrorContent::Incomplete => copy_volumes(pipe, source.clone(), mirror.clone(), None, false).await?,
    }
    let back = Pipe { from: pipe.to, to: pipe.from, sent: pipe.sent.clone(), ..*pipe };
    run(&back, MirrorCall::Manifest(mirror.clone()), MirrorCall::SetBaseline(source.clone())).await.map(drop)
}

async fn ask<T: DeserializeOwned>(pipe: &Pipe<'_>, agent: &AgentId, call: MirrorCall) -> TransferResult<T> {
    let answer = pipe.cluster.call_naming(agent, &AgentCall::Mirror(call), TransferBody::default()).await?;
    Ok(answer.into_json(ANSWER_BYTES_MAX).await?)
}

async fn run(pipe: &Pipe<'_>, read: MirrorCall, write: MirrorCall) -> TransferResult {
    pipe.run(AgentCall::Mirror(read), TransferBody::default(), AgentCall::Mirror(write)).await
}
