//! Restores the uploads and volumes of a lost cluster to new agents, and then forgets the old ones. Uploads also come back
//! this way when only the machines with their copies are lost.

use std::sync::Arc;

use base::ids::TreeKey;
use spec::backups::{BackupSnapshot, BackupSubject};
use state::{
    BackupCommand, BackupRecovery, Backups, Command, Outcome, StoreCommand, VolumeClaim, VolumeTransferKind,
};
use transfer::{BackupAction, TransferResult};

use super::repository::{RemoteRepository, refused};
use crate::context::MasterContext;
use crate::volumes::ServedTransfer;

async fn commit(cluster: &MasterContext, command: Command) -> TransferResult<()> {
    match cluster.propose(command).await.map_err(refused)? {
        Outcome::Refused(refusal) => Err(refused(refusal)),
        _ => Ok(()),
    }
}

/// Makes one attempt at all that is left. The next one repeats what was not recorded.
pub(in crate::volumes) async fn restore_all(cluster: &Arc<MasterContext>) -> TransferResult<()> {
    let backups = &*cluster.state().backups.clone().ok_or_else(|| refused("backups are off"))?;
    let mut recovery = BackupRecovery { failures: Default::default(), ..backups.recovery.clone() };
    let record = |recovery| commit(cluster, Command::Backup(BackupCommand::SetRecovery(Box::new(recovery))));
    if let Some(snapshot) = recovery.uploads.clone() {
        match restore_uploads(cluster, backups, snapshot).await {
            Ok(()) => recovery.uploads = None,
            Err(error) => drop(recovery.failures.insert(BackupSubject::Cluster, error.to_string())),
        }
        let _repeated = record(recovery.clone()).await;
    }
    let snapshots = async { RemoteRepository::of(cluster, &backups.settings)?.snapshots().await }.await;
    // With too few machines for all members, as in a rehearsal, the first ones return.
    let mut keys =
        Vec::from_iter(cluster.state().volumes_with_data().map(|claim| (claim.index, claim.key())));
    keys.sort();
    for (_, key) in keys {
        // A person may have restored it meanwhile.
        let state = cluster.state();
        if let Some(claim) = state.volumes.get(&key).filter(|claim| state.awaits_backup(claim))
            && let Err(error) = restore_volume(cluster, backups, claim, &snapshots).await
        {
            recovery.failures.insert(BackupSubject::Volume(key), error.to_string());
        }
    }
    for id in cluster.state().recovered_agents() {
        let _repeated = commit(cluster, Command::ForgetAgent { id }).await;
    }
    recovery.agents.retain(|agent| cluster.state().is_of_lost_cluster(agent));
    recovery.until_millis.take_if(|_| recovery.agents.is_empty());
    let failure =
        recovery.failures.iter().next().map(|(subject, why)| refused(format!("{}: {why}", subject.name())));
    if recovery != backups.recovery {
        record(recovery).await?;
    }
    failure.map_or(Ok(()), Err)
}

async fn restore_uploads(
    cluster: &Arc<MasterContext>,
    backups: &Backups,
    mut snapshot: String,
) -> TransferResult<()> {
    let repository = RemoteRepository::of(cluster, &backups.settings)?;
    let agent = repository.reaching_worker().await?;
    if snapshot == BackupRecovery::LATEST {
        let mut snapshots = repository.snapshots().await?;
        state::keep_own_backups(&mut snapshots, &repository.origin());
        let latest = snapshots.into_iter().rfind(|snapshot| snapshot.subject == BackupSubject::Cluster);
        let Some(latest) = latest else { return Ok(()) };
        snapshot = latest.id;
    }

    let state = cluster.state();
    let lost: Vec<&TreeKey> = state.unavailable_uploads().map(|(key, _)| key).collect();
    tracing::info!(snapshot, uploads = lost.len(), "restoring uploads that no agent has");
    let body = serde_json::to_vec(&lost).map_err(refused)?;
    let restored: Vec<(TreeKey, u64)> =
        repository.ask(&agent, BackupAction::RestoreUploads { snapshot }, body).await?;
    for (key, bytes) in restored {
        commit(cluster, Command::Store(StoreCommand::Add { key, bytes, holders: vec![agent.clone()] }))
            .await?;
    }
    Ok(())
}

async fn restore_volume(
    cluster: &Arc<MasterContext>,
    backups: &Backups,
    claim: &VolumeClaim,
    snapshots: &TransferResult<Vec<BackupSnapshot>>,
) -> TransferResult<()> {
    let until = backups.recovery.until_millis.unwrap_or(u64::MAX);
    let snapshots = snapshots.as_ref().map_err(Clone::clone)?;
    let Some(latest) = cluster.state().backup_after_loss(claim, snapshots, until) else {
        return Err(refused(format!(
            "it has no backup. Once the other volumes are back, `clusterctl agents remove {} --wipe` starts it empty",
            claim.agent
        )));
    };
    let to = cluster.state().agent_for_restore(claim);
    let to = to.ok_or_else(|| {
        refused("no agent has room for its tasks and meets their constraints: add a machine")
    })?;
    let repository = RemoteRepository::of(cluster, &backups.settings)?;
    repository.reaching_worker().await?;
    let transfer = ServedTransfer::new(cluster, claim.key());
    commit(cluster, transfer.begin(VolumeTransferKind::Restore, Some(to))).await?;
    repository.restore(&transfer, latest.id).await
}
