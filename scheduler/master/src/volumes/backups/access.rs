//! Stores the credentials of a repository, and gets the keys of a lost cluster back with its password.

use std::io;
use std::sync::Arc;

use base::ids::DeploymentId;
use futures_util::{StreamExt, TryStreamExt, stream};
use identity::ClusterKey;
use identity::request::ClusterKeys;
use spec::backups::{BackupSnapshot, BackupTarget};
use state::BackupSettings;
use system::clock;
use transfer::{BackupAction, TransferError, TransferResult};

use super::repository::{BackupSecrets, KEYS_PURPOSE, RemoteRepository, cluster_keys, workers};
use crate::backup::{self, BackupReader};
use crate::context::MasterContext;

const PROBES_AT_ONCE: usize = 32;

/// Opens or creates a repository, checks that every agent can use it, and enters it in the settings.
pub async fn set_target(
    cluster: &Arc<MasterContext>,
    settings: &mut BackupSettings,
    target: BackupTarget,
    password: String,
) -> TransferResult<()> {
    let keys = cluster_keys(cluster)?;
    let agents = workers(cluster)?;
    let mut repository = RemoteRepository {
        cluster: cluster.clone(),
        secrets: BackupSecrets { target, password_key: ClusterKey::generate() },
        reaching: Default::default(),
    };
    let key: String = repository.ask(&agents[0], BackupAction::Unlock, password.clone().into_bytes()).await?;
    repository.secrets.target.key.clone_from(&key);
    let probes: Vec<_> =
        agents.iter().map(|agent| repository.ask(agent, BackupAction::Probe, b"write".to_vec())).collect();
    let found: Vec<(String, bool)> = stream::iter(probes).buffered(PROBES_AT_ONCE).try_collect().await?;
    let derived =
        system::tasks::spawn_blocking(move || ClusterKey::from_password(&password, key.as_bytes())).await;
    repository.secrets.password_key = derived.map_err(|error| TransferError::Refused(error.to_string()))?;
    repository.secrets.store(&keys.cluster_key, settings);
    settings.repository.clone_from(&found[0].0);
    settings.is_same_disk = found.iter().any(|(_, is_same_disk)| *is_same_disk);
    Ok(())
}

/// What a cluster does that starts from the state in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreMode {
    /// It takes all machines for gone, and restores their data.
    LostCluster,
    /// The same, beside the cluster that it is a copy of.
    Rehearsal,
    /// It waits for the agents, which have their data.
    StateOnly,
}

/// Turns the two files of a cluster's snapshot into a backup and keys for [`crate::recovery::restore`]. That cluster restores its
/// data from `target`: the latest, or with `is_pinned` that of the snapshot's time.
pub fn restored_cluster(
    snapshot: &BackupSnapshot,
    [state, sealed_keys]: [Vec<u8>; 2],
    target: BackupTarget,
    password: &str,
    is_pinned: bool,
    mode: RestoreMode,
) -> io::Result<(Vec<u8>, ClusterKeys)> {
    let password_key = ClusterKey::from_password(password, target.key.as_bytes());
    let keys: Option<ClusterKeys> =
        password_key.open(KEYS_PURPOSE, &sealed_keys).and_then(|keys| postcard::from_bytes(&keys).ok());
    let keys = keys.ok_or_else(|| {
        io::Error::other("the keys need the password that the cluster had at the time of this backup")
    })?;
    let reader = BackupReader::open(state.as_slice()).map_err(io::Error::other)?;
    let mut header = reader.header().clone();
    let mut state = reader.into_state().map_err(io::Error::other)?;
    match mode {
        RestoreMode::StateOnly => state.end_saved_round(),
        _ => state.begin_recovery(snapshot.id.clone(), is_pinned.then_some(snapshot.at)),
    }
    if mode == RestoreMode::Rehearsal {
        let refused = |reason| io::Error::other(format!("its apps cannot be suspended: {reason}"));
        state.begin_rehearsal(DeploymentId(uuid::Uuid::from_u128(fastrand::u128(..)))).map_err(refused)?;
    }
    if let Some(backups) = state.backups.as_mut().map(Arc::make_mut) {
        // The repository may have been copied, or have got other credentials.
        BackupSecrets { target, password_key }.store(&keys.cluster_key, &mut backups.settings);
        backups.scheduled_at = clock::now();
    }
    header.index = state.index;
    Ok((backup::write(&header, state.snapshot()).collect::<Vec<_>>().concat(), keys))
}
