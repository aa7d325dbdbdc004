//! Brings mirrors to a new snapshot, and takes the steps of a transfer that ends with a switch to one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use base::ids::{AgentId, TreeId};
use base::time::Timestamp;
use diagnosis::measured::volume_copies::{SetAsideCopy, set_aside_copies};
use serde::de::DeserializeOwned;
use state::{Command, MirrorSnapshot, MirrorStep, VolumeClaim, VolumeCopy};
use system::clock;
use tokio::time::sleep;
use transfer::{
    AgentCall, MirrorCall, MirrorContent, MirrorRequest, MirrorUpdate, MirroredVolume, SnapshotReceipt,
    TransferBody, TransferError, TransferResult,
};

use super::host_paths::link_host_paths;
use super::mirror_plan::MirrorJob;
use super::pass::copy_volumes;
use super::served::{STALL_MAX, ServedTransfer, refused, target_of};
use crate::context::{MasterContext, Pipe};

const ANSWER_BYTES_MAX: usize = 1024;
/// Attempts that find an agent unavailable before that is reported, with the time between them.
const ATTEMPTS: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Takes one snapshot, and records it or its failure.
pub(super) async fn take(cluster: &MasterContext, job: &MirrorJob) -> TransferResult<()> {
    let mut taken = attempt(cluster, job).await;
    for _ in 1..ATTEMPTS {
        let Err(TransferError::Unavailable(_)) = taken else { break };
        sleep(RETRY_PAUSE).await;
        taken = attempt(cluster, job).await;
    }
    let step = match &taken {
        Ok(snapshot) => MirrorStep::Record(job.sources.keys().cloned().collect(), snapshot.clone()),
        Err(error) => MirrorStep::Fail(error.to_string()),
    };
    if let Some(command) = job.command(&cluster.state(), step) {
        let _made_up_for_by_the_next = cluster.propose(Command::Volume(command)).await;
    }
    taken.map(drop)
}

async fn attempt(cluster: &MasterContext, job: &MirrorJob) -> TransferResult<MirrorSnapshot> {
    let claims = job.claims(&cluster.state()).ok_or_else(|| refused("the volume has moved"))?;
    link_host_paths(cluster, &claims).await?;
    let copy = job.target.clone();
    let pipe =
        Pipe { cluster, from: &claims[0].agent, to: &copy.agent, sent: Arc::default(), stall_max: STALL_MAX };
    offer_earlier_copies(&pipe, &claims, &copy).await;
    let update = tokio::select! {
        update = update_mirror(&pipe, request(&claims, &copy, job.setting.policy.max_pause_millis)) => update?,
        reason = transfer::stalled(&pipe.sent, STALL_MAX) => return Err(refused(reason)),
    };
    let taken_at = Timestamp::from_millis(clock::now().millis().saturating_sub(update.age_millis));
    Ok(MirrorSnapshot { copy, taken_at, sent_bytes: update.sent_bytes, pause_millis: update.pause_millis })
}

/// Lets a new mirror begin with a copy that its machine still has, and that is only waiting to be deleted.
async fn offer_earlier_copies(pipe: &Pipe<'_>, claims: &[VolumeClaim], mirror: &VolumeCopy) {
    let is_new = |claim: &&VolumeClaim| claim.copies.mirror.complete_copy() != Some(mirror);
    let new = Vec::from_iter(claims.iter().filter(is_new));
    if new.is_empty() {
        return;
    }

    let set_aside = set_aside_copies(&pipe.cluster.state(), &pipe.cluster.volumes.inventories());
    for claim in new {
        let is_spare = |copy: &&SetAsideCopy| {
            copy.agent == mirror.agent
                && copy.volume == Some(claim.key())
                && copy.expires_at.is_some()
                && copy.stored.label.emptied.is_none()
        };
        if let Some(earlier) = set_aside.iter().find(is_spare) {
            let call = MirrorCall::Reuse {
                mirror: claim.directory(mirror.number),
                earlier: earlier.stored.directory.clone(),
            };
            let _otherwise_it_is_copied =
                pipe.cluster.call_naming(pipe.to, &AgentCall::Mirror(call), TransferBody::default()).await;
        }
    }
}

/// Creates or updates the mirrors at the end of `pipe`. If it fails or is dropped, they have their last snapshot or the new one.
async fn update_mirror(pipe: &Pipe<'_>, request: MirrorRequest) -> TransferResult<MirrorUpdate> {
    let mut copied = 0;
    for volume in &request.volumes {
        copied += agree_on_baseline(pipe, volume).await?;
    }
    let receive = MirrorCall::Receive(request.volumes.iter().map(|volume| volume.mirror.clone()).collect());
    let called_at = Instant::now();
    let answer = run(pipe, MirrorCall::Send(request), receive).await?;
    let receipt: SnapshotReceipt = answer.into_json(ANSWER_BYTES_MAX).await?;
    let age_millis = (called_at.elapsed().as_millis() as u64 + 1).saturating_sub(receipt.delay_millis);
    Ok(MirrorUpdate { age_millis, pause_millis: receipt.pause_millis, sent_bytes: copied + receipt.bytes })
}

/// Lets the source know what the mirror contains. Usually it does already. Returns the bytes of a first copy.
async fn agree_on_baseline(
    pipe: &Pipe<'_>,
    MirroredVolume { source, mirror }: &MirroredVolume,
) -> TransferResult<u64> {
    let before = pipe.sent.load(Ordering::Relaxed);
    let baseline: Option<TreeId> = ask(pipe, pipe.from, MirrorCall::Baseline(source.clone())).await?;
    match ask(pipe, pipe.to, MirrorCall::Open(mirror.clone())).await? {
        MirrorContent::Snapshot(tree) if Some(tree) == baseline => return Ok(0),
        MirrorContent::Snapshot(_) => {}
        // Otherwise both disks would need room for the whole volume twice.
        MirrorContent::Incomplete => copy_volumes(pipe, source.clone(), mirror.clone(), None, false).await?,
    }
    let copied = pipe.sent.load(Ordering::Relaxed).saturating_sub(before);
    let back = Pipe { from: pipe.to, to: pipe.from, sent: pipe.sent.clone(), ..*pipe };
    run(&back, MirrorCall::Manifest(mirror.clone()), MirrorCall::SetBaseline(source.clone()))
        .await
        .map(|_| copied)
}

async fn ask<T: DeserializeOwned>(pipe: &Pipe<'_>, agent: &AgentId, call: MirrorCall) -> TransferResult<T> {
    let answer = pipe.cluster.call_naming(agent, &AgentCall::Mirror(call), TransferBody::default()).await?;
    Ok(answer.into_json(ANSWER_BYTES_MAX).await?)
}

async fn run(pipe: &Pipe<'_>, read: MirrorCall, write: MirrorCall) -> TransferResult {
    pipe.run(AgentCall::Mirror(read), TransferBody::default(), AgentCall::Mirror(write)).await
}

fn request(claims: &[VolumeClaim], mirror: &VolumeCopy, pause_millis: u32) -> MirrorRequest {
    let volume = |claim: &VolumeClaim| MirroredVolume {
        source: claim.directory(claim.copies.number),
        mirror: claim.directory(mirror.number),
    };
    MirrorRequest {
        volumes: claims.iter().map(volume).collect(),
        pause_millis_max: pause_millis.into(),
        stopped: None,
        is_compact: true,
        takes_moves: true,
    }
}

/// One pass of a move to the mirror. It is a snapshot, so a failover stays possible throughout.
pub(super) async fn pass(transfer: &ServedTransfer, claim: &VolumeClaim) -> TransferResult<()> {
    let target = target_of(claim)?;
    let request = {
        let state = transfer.cluster.state();
        let policy = state.volume(claim).setting().unwrap_or_default().policy;
        let stopped = claim.is_held().then(|| claim.task.instance.clone());
        MirrorRequest { stopped, ..request(&state.in_same_transfer(claim), target, policy.max_pause_millis) }
    };
    match update_mirror(&transfer.pipe(&claim.agent, &target.agent), request).await {
        // The last pass has no task to freeze.
        Err(TransferError::Refused(_)) if !claim.is_held() => Ok(()),
        updated => updated.map(drop),
    }
}

/// Makes the mirrors of a transfer copies that tasks can use. No snapshot changes them afterwards, whichever leader has sent it.
pub(super) async fn promote(transfer: &ServedTransfer, claim: Arc<VolumeClaim>) -> TransferResult<()> {
    let claims = transfer.cluster.state().in_same_transfer(&claim);
    for claim in claims {
        let target = target_of(&claim)?;
        let call = AgentCall::Mirror(MirrorCall::Promote(claim.directory(target.number)));
        transfer.cluster.call_naming(&target.agent, &call, TransferBody::default()).await?;
    }
    Ok(())
}
