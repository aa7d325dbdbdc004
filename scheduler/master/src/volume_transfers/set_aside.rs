//! Keeps the list of the copies of volumes that are set aside, and passes the leader's and people's decisions on to their agents.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::AgentId;
use base::limits::TRANSFER_STALL_SECONDS;
use diagnosis::measured::volume_copies::{Inventories, SetAsideCopy, missing_volumes, set_aside_copies};
use spec::wire::volume_copies::ReleaseGround;
use state::State;
use system::clock;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;
use transfer::{AgentCall, CopyAction, CopyCall, TransferBody, TransferError, TransferResult};

use super::copy_plan;
use super::served::{RestoreTarget, ServedTransfer};
use crate::context::MasterContext;

/// Time between two reviews while claims or inventories change, and while they do not.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Reviews the copies for as long as this master leads.
pub(super) async fn run_term(cluster: &Arc<MasterContext>) {
    let mut calls = BTreeMap::<AgentId, AbortOnDropHandle<()>>::new();
    loop {
        let (state, inventories, copies) = review(cluster);
        let conditions = cluster.agent_conditions().borrow().clone();
        let answers =
            |agent: &AgentId| conditions.get(agent).is_none_or(|found| !found.is_silent_or_disconnected());
        let mut due = BTreeMap::<AgentId, Vec<_>>::new();
        for copy in copies.into_iter().filter(|copy| answers(&copy.agent)) {
            if let Some(ground) = copy_plan::due(&state, &inventories, &copy, clock::now(), answers) {
                due.entry(copy.agent.clone()).or_default().push((copy, ground));
            }
        }
        let is_idle = due.is_empty();
        calls.retain(|_, task| !task.is_finished());
        for (agent, releases) in due {
            calls.entry(agent).or_insert_with(|| {
                AbortOnDropHandle::new(tokio::spawn(release_all(cluster.clone(), releases)))
            });
        }
        let volumes = state.volumes.clone();
        drop(state);
        let reviewed_at = Instant::now();
        let is_unchanged = || {
            cluster.state().volumes.ptr_eq(&volumes)
                && Arc::ptr_eq(&inventories, &cluster.volumes.inventories())
        };
        sleep(BUSY_INTERVAL).await;
        while is_idle && reviewed_at.elapsed() < IDLE_INTERVAL && is_unchanged() {
            sleep(BUSY_INTERVAL).await;
        }
    }
}

/// Returns the copies that are set aside, with what they follow from, and publishes those that are measured.
fn review(cluster: &MasterContext) -> (Arc<State>, Arc<Inventories>, Vec<SetAsideCopy>) {
    // The state comes second, so that it names every new copy in the inventories.
    let inventories = cluster.volumes.inventories();
    let state = cluster.state();
    let copies = set_aside_copies(&state, &inventories);
    let measured = copies.iter().filter(|copy| copy.stored.content.is_some());
    cluster.volumes.set_aside.store(Arc::new(measured.cloned().collect()));
    let missing = missing_volumes(&state, &inventories);
    cluster.volumes.missing.send_if_modified(|known| std::mem::replace(known, missing) != *known);
    (state, inventories, copies)
}

/// Brings the published list up to date.
pub fn refresh(cluster: &MasterContext) {
    review(cluster);
}

async fn release_all(cluster: Arc<MasterContext>, releases: Vec<(SetAsideCopy, ReleaseGround)>) {
    for (copy, ground) in releases {
        // An earlier call may have taken long, and the copy in use may be gone by now.
        let is_outdated = ground == ReleaseGround::Redundant
            && !cluster
                .volumes
                .set_aside
                .load()
                .iter()
                .all(|now| now.id() != copy.id() || now.expires_at.is_some());
        if !is_outdated && let Err(error) = call(&cluster, &copy, CopyAction::Release(ground)).await {
            debug!(directory = copy.stored.directory, %error, "releasing a copy failed; it will be tried again");
        }
    }
}

/// Deletes a copy that a person has named.
pub async fn delete(cluster: &MasterContext, copy: &SetAsideCopy) -> TransferResult<()> {
    call(cluster, copy, CopyAction::Release(ReleaseGround::Requested)).await?;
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
    transfer.restore_with(rename).await
}

/// Returns the copies that have to be used together with this one, also those that are not measured yet.
pub fn companions(cluster: &MasterContext, copy: &SetAsideCopy) -> Vec<SetAsideCopy> {
    let (state, _, mut copies) = review(cluster);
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
