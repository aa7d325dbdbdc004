//! Moves volumes: copies them while the task runs, stops it, copies the rest, and switches to the new copy.

use std::sync::Arc;
use std::time::{Duration, Instant};

use planner::control::PrePullRequest;
use state::{VolumeClaim, VolumeStep, VolumeTransferKind};
use tokio::time::sleep;
use transfer::TransferResult;

use super::mirrors;
use super::pass::copy_volumes;
use super::served::{HELD_STALL_MAX, STALL_MAX, ServedTransfer, target_of};
use crate::leader::control_driver::pre_pull;

/// A pass that takes less is no longer worth another one before the task stops.
const SHORT_PASS: Duration = Duration::from_secs(1);
/// Time between two looks at another instance that has to be back first.
const TURN_PAUSE: Duration = Duration::from_millis(250);

/// Carries out a move, a revert or a failover, from the step at which it is.
pub(super) async fn run(transfer: ServedTransfer) {
    let moved = move_and_switch(&transfer).await;
    let _kept_in_the_claim = transfer.conclude(moved).await;
}

async fn move_and_switch(transfer: &ServedTransfer) -> TransferResult<()> {
    let claim = transfer.claim()?;
    let copies = claim.copies.transfer.as_ref().is_some_and(|it| it.kind == VolumeTransferKind::Move);
    let mut last_pass = Duration::ZERO;
    if copies && !claim.is_held() {
        transfer.unless_stalled(STALL_MAX, transfer.patiently(|claim| pull_images(transfer, claim))).await?;
        last_pass = copy_while_running(transfer).await?;
    }
    transfer.hold().await?;
    if copies {
        let limit = HELD_STALL_MAX + 2 * last_pass;
        transfer.unless_stalled(limit, transfer.patiently(|claim| pass(transfer, claim))).await?;
    }
    if claim.switches_to_mirror() {
        // A failover has no task to go back to, and the agent may have to finish a large snapshot.
        let limit = if copies { HELD_STALL_MAX } else { STALL_MAX };
        transfer.unless_stalled(limit, transfer.patiently(|claim| mirrors::promote(transfer, claim))).await?;
    }
    let parts = transfer.cluster.state().in_same_transfer(&claim);
    transfer.step(VolumeStep::Switch).await?;
    if claim.copies.transfer.as_ref().is_some_and(|it| it.kind == VolumeTransferKind::Failover) {
        for part in parts {
            let subject = part.shared_id().map_or_else(|| part.task.instance.owner.path(), str::to_owned);
            let period = part.copies.mirror.latest.map(|latest| [latest.taken_at, system::clock::now()]);
            transfer.cluster.notifier.announce_failover(subject, period);
        }
    }
    Ok(())
}

/// Has the target pull the images, so that the task is not stopped for that, nor for an image that cannot be had there.
async fn pull_images(transfer: &ServedTransfer, claim: Arc<VolumeClaim>) -> TransferResult<()> {
    let apps: Vec<_> = {
        let state = transfer.cluster.state();
        let own = state.app_of(&claim.task).filter(|_| claim.shared_id().is_none());
        let sharing = state.in_same_transfer(&claim).into_iter().flat_map(|claim| state.apps_sharing(&claim));
        own.into_iter().chain(sharing).map(|entry| entry.app.clone()).collect()
    };
    for app in apps {
        if app.images().next().is_some() {
            let agent = target_of(&claim)?.agent.clone();
            let (request, pulled) = pre_pull(transfer.cluster.clone(), PrePullRequest { agent, app }).await;
            pulled.map_err(|error| transfer.cluster.on_agent(&request.agent, error.into()))?;
        }
    }
    Ok(())
}

/// Returns the time of the last pass.
async fn copy_while_running(transfer: &ServedTransfer) -> TransferResult<Duration> {
    let mut before = None;
    loop {
        let began = Instant::now();
        transfer.unless_stalled(STALL_MAX, transfer.patiently(|claim| pass(transfer, claim))).await?;
        let took = began.elapsed();
        let mut is_ready = !is_worth_repeating(took, before);
        before = Some(took);
        while transfer.cluster.state().awaits_other_instance(&*transfer.claim()?) {
            is_ready = false;
            sleep(TURN_PAUSE).await;
        }
        if is_ready {
            return Ok(took);
        }
    }
}

/// Whether another pass is likely to shorten the last one, for which the task is stopped. Each has to halve the time, so there are
/// only a few.
fn is_worth_repeating(last: Duration, before: Option<Duration>) -> bool {
    last >= SHORT_PASS && before.is_none_or(|before| last <= before / 2)
}

/// Makes the target equal to the source: exactly if the volumes are held, and otherwise as far as the task allows.
async fn pass(transfer: &ServedTransfer, claim: Arc<VolumeClaim>) -> TransferResult<()> {
    if claim.switches_to_mirror() {
        return mirrors::pass(transfer, &claim).await;
    }
    let claims = transfer.cluster.state().in_same_transfer(&claim);
    for claim in claims {
        copy(transfer, claim).await?;
    }
    Ok(())
}

async fn copy(transfer: &ServedTransfer, claim: VolumeClaim) -> TransferResult<()> {
    let source = claim.current_copy();
    let target = target_of(&claim)?;
    let pipe = transfer.pipe(&source.agent, &target.agent);
    let stopped = claim.is_held().then(|| claim.task.instance.clone());
    copy_volumes(
        &pipe,
        claim.directory(source.number),
        claim.directory(target.number),
        stopped,
        claim.is_held(),
    )
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_are_repeated_only_while_they_are_long_and_get_much_shorter() {
        for (last, before, is_repeated) in [
            (60, None, true),
            (0, None, false),
            (10, Some(60), true),
            (8, Some(10), false),
            (0, Some(10), false),
        ] {
            let before = before.map(Duration::from_secs);
            assert_eq!(
                is_worth_repeating(Duration::from_secs(last), before),
                is_repeated,
                "{last} {before:?}"
            );
        }
    }
}
