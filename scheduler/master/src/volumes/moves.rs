//! Carries out a move, a revert or a failover, one [`MoveStep`] after the other.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::AgentId;
use planner::control::PrePullRequest;
use spec::app::App;
use state::{VolumeClaim, VolumeStep, VolumeTransferKind};
use tokio::time::sleep;
use transfer::TransferResult;

use super::host_paths::link_host_paths;
use super::pass::copy_volumes;
use super::reconciler::{MoveProgress, MoveStep};
use super::served::{CopyOrigin, HELD_STALL_MAX, STALL_MAX, ServedTransfer, target_of};
use super::snapshots;
use crate::context::MasterContext;
use crate::leader::control_driver::pre_pull;

/// Time between two looks at what a move waits for.
const WAIT_PAUSE: Duration = Duration::from_millis(25);

/// Carries out the transfer from the step at which it is. The claim records a failure.
pub(super) async fn run(transfer: ServedTransfer) -> TransferResult<()> {
    let moved = take_steps(&transfer).await;
    transfer.conclude(moved).await
}

async fn take_steps(transfer: &ServedTransfer) -> TransferResult<()> {
    let mut progress = MoveProgress::default();
    loop {
        let (claim, began_at) = (transfer.claim()?, Instant::now());
        let kind = claim.copies.transfer.as_ref().map(|transfer| transfer.kind);
        let step = progress.next(&transfer.cluster.state(), &claim);
        // A failover has no task to go back to, and the agent may have to finish a large snapshot.
        let is_urgent = claim.is_held() && kind == Some(VolumeTransferKind::Move);
        let limit = if is_urgent { HELD_STALL_MAX + 2 * progress.last_pass() } else { STALL_MAX };
        let on_agents = |claim| async move {
            match step {
                MoveStep::PullImages => prepare_target(transfer, claim).await,
                MoveStep::Promote => snapshots::promote(transfer, claim).await,
                _ => pass(transfer, claim).await,
            }
        };
        match step {
            MoveStep::Wait => sleep(WAIT_PAUSE).await,
            MoveStep::Hold => transfer.step(VolumeStep::Hold).await?,
            MoveStep::Switch => return transfer.switch(CopyOrigin::Directory).await,
            _ => transfer.unless_stalled(limit, transfer.patiently(on_agents)).await?,
        }
        progress.done(step, began_at.elapsed());
    }
}

/// Has the target pull the images, so that the task is not stopped for that, nor for an image that cannot be had there.
async fn prepare_target(transfer: &ServedTransfer, claim: Arc<VolumeClaim>) -> TransferResult<()> {
    let apps = Vec::from_iter(transfer.cluster.state().volume(&claim).apps().cloned());
    let agent = &target_of(&claim)?.agent;
    pull_images(&transfer.cluster, agent, &apps)
        .await
        .map_err(|error| transfer.cluster.on_agent(agent, error))
}

/// Has an agent pull the images of these apps.
pub(super) async fn pull_images(
    cluster: &Arc<MasterContext>,
    agent: &AgentId,
    apps: &[Arc<App>],
) -> TransferResult<()> {
    for app in apps.iter().filter(|app| app.images().next().is_some()) {
        let (_, pulled) =
            pre_pull(cluster.clone(), PrePullRequest { agent: agent.clone(), app: app.clone() }).await;
        pulled?;
    }
    Ok(())
}

/// Makes the target equal to the source: exactly if the volumes are held, and otherwise as far as the task allows.
async fn pass(transfer: &ServedTransfer, claim: Arc<VolumeClaim>) -> TransferResult<()> {
    let claims = transfer.cluster.state().in_same_transfer(&claim);
    link_host_paths(&transfer.cluster, &claims).await?;
    if claim.switches_to_mirror() {
        return snapshots::pass(transfer, &claim).await;
    }
    for claim in claims {
        let target = target_of(&claim)?;
        let stopped = claim.is_held().then(|| claim.task.instance.clone());
        let [source, directory] = [claim.copies.number, target.number].map(|number| claim.directory(number));
        copy_volumes(
            &transfer.pipe(&claim.agent, &target.agent),
            source,
            directory,
            stopped,
            claim.is_held(),
        )
        .await?;
    }
    Ok(())
}
