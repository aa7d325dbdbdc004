//! Keeps the list of the copies of volumes that are set aside, and passes the leader's and people's decisions on to their agents.

use std::sync::Arc;
use std::time::Duration;

use diagnosis::measured::volume_copies::{SetAsideCopy, set_aside_copies};
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::ReleaseGround;
use state::State;
use tokio::time::{sleep, timeout};
use transfer::{AgentCall, CopyAction, CopyCall, TransferBody, TransferError, TransferResult};

use super::served::{RestoreTarget, ServedTransfer};
use crate::context::MasterContext;
use crate::limits::TRANSFER_STALL_SECONDS;

/// Time for an agent to send its inventory after it has deleted a copy, and the pause between two looks at it.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(3);
const INVENTORY_PAUSE: Duration = Duration::from_millis(20);

/// Shows clients those of these copies that are measured.
pub(super) fn publish(cluster: &MasterContext, copies: &[SetAsideCopy]) {
    let measured = copies.iter().filter(|copy| copy.stored.content.is_some());
    cluster.volumes.set_aside.store(Arc::new(measured.cloned().collect()));
}

/// Publishes the copies that are set aside now, and returns them with the state that they follow from.
fn review(cluster: &MasterContext) -> (Arc<State>, Vec<SetAsideCopy>) {
    // The state comes second, so that it names every new copy in the inventories.
    let inventories = cluster.volumes.inventories();
    let state = cluster.state();
    let copies = set_aside_copies(&state, &inventories);
    publish(cluster, &copies);
    (state, copies)
}

/// Brings the published list up to date.
pub fn refresh(cluster: &MasterContext) {
    review(cluster);
}

/// Like [`refresh`], but first gives agents a moment to measure the copies that have just been set aside. A client that looks for
/// earlier data would otherwise find none.
pub async fn settle(cluster: &MasterContext) {
    let is_awaited = |copy: &SetAsideCopy| {
        copy.stored.content.is_none() && cluster.observed_conditions().silent_seconds(&copy.agent).is_none()
    };
    let measured = async {
        while review(cluster).1.iter().any(is_awaited) {
            sleep(5 * INVENTORY_PAUSE).await;
        }
    };
    let _measured_or_late = timeout(INVENTORY_TIMEOUT, measured).await;
}

/// Tries all releases, and returns the last failure.
pub(super) async fn release_all(
    cluster: &MasterContext,
    releases: &[(SetAsideCopy, ReleaseGround)],
) -> TransferResult<()> {
    let mut result = Ok(());
    for (copy, ground) in releases {
        // An earlier call may have taken long, and the copy in use may be gone by now.
        let is_kept_now = |now: &SetAsideCopy| now.id() == copy.id() && now.expires_at.is_none();
        if *ground != ReleaseGround::Redundant || !cluster.volumes.set_aside.load().iter().any(is_kept_now) {
            result = call(cluster, copy, CopyAction::Release(*ground)).await.and(result);
        }
    }
    result
}

/// Deletes a copy that a person has named.
pub async fn delete(cluster: &MasterContext, copy: &SetAsideCopy) -> TransferResult<()> {
    call(cluster, copy, CopyAction::Release(ReleaseGround::Requested)).await?;

    // An inventory from the middle of the deletion may still be on its way, and would list the copy again.
    let is_listed = || {
        let inventories = cluster.volumes.inventories();
        let mut copies = inventories.get(&copy.agent).into_iter().flat_map(|inventory| &inventory.copies);
        copies.any(|stored| stored.directory == copy.stored.directory)
    };
    let confirmed = async {
        while is_listed() {
            sleep(INVENTORY_PAUSE).await;
        }
    };
    let _confirmed_or_late = timeout(INVENTORY_TIMEOUT, confirmed).await;
    unlist(cluster, copy);
    Ok(())
}

/// Returns a tar archive of a copy.
pub async fn download(cluster: &MasterContext, copy: &SetAsideCopy) -> TransferResult {
    call(cluster, copy, CopyAction::Pack).await
}

/// Carries out a restore to the agent of a copy, with that copy in place of an archive.
pub async fn restore(transfer: ServedTransfer, copy: &SetAsideCopy) -> TransferResult<()> {
    restore_together(transfer, copy, &[]).await
}

/// Like [`restore`], for a transfer that also has the volumes of `others`.
pub async fn restore_together(
    transfer: ServedTransfer,
    copy: &SetAsideCopy,
    others: &[SetAsideCopy],
) -> TransferResult<()> {
    let cluster = &transfer.cluster;
    let rename = |RestoreTarget { volume, directory, names, .. }| async move {
        let copy = others.iter().find(|other| other.volume.as_ref() == Some(&volume)).unwrap_or(copy);
        call(cluster, copy, CopyAction::Rename { to: directory, names }).await?;
        unlist(cluster, copy);
        Ok(())
    };
    transfer.restore_with(rename).await?;
    let used = others.iter().filter_map(|other| Some((other.id(), other.volume.clone()?)));
    cluster.volumes.used_along.store(Arc::new(used.collect()));
    Ok(())
}

/// Returns the claim that has got the copy with this id along with the copy that was used last.
pub fn used_along(cluster: &MasterContext, id: &str) -> Option<VolumeKey> {
    cluster.volumes.used_along.load().get(id).cloned()
}

/// Returns the copies that have to be used together with this one, also those that are not measured yet.
pub fn companions(cluster: &MasterContext, copy: &SetAsideCopy) -> Vec<SetAsideCopy> {
    let (state, mut copies) = review(cluster);
    copies.retain(|other| copy.belongs_with(&state, other));
    copies
}

async fn call(cluster: &MasterContext, copy: &SetAsideCopy, action: CopyAction) -> TransferResult {
    let call = AgentCall::Copy(CopyCall { directory: copy.stored.directory.clone(), action });
    let answer = cluster.call_agent(&copy.agent, &call, TransferBody::default());
    let answer = timeout(Duration::from_secs(TRANSFER_STALL_SECONDS), answer).await;
    answer
        .unwrap_or_else(|_| Err(TransferError::Conflict("the disk of the agent does not answer".to_owned())))
}

/// Takes a copy off the list before its agent says that it is gone, so that the client's next request does not show it.
fn unlist(cluster: &MasterContext, copy: &SetAsideCopy) {
    cluster.volumes.change_inventories(|all| {
        if let Some(inventory) = all.get_mut(&copy.agent) {
            Arc::make_mut(inventory).copies.retain(|stored| stored.directory != copy.stored.directory);
        }
    });
    refresh(cluster);
}
