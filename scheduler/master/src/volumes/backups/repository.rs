//! Reaches the repository through agents.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::ids::AgentId;
use base::limits::MANIFEST_BYTES_MAX;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use identity::ClusterKey;
use identity::request::ClusterKeys;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spec::backups::{BackupSnapshot, BackupTarget};
use spec::limits::BACKUP_STALL_SECONDS;
use spec::task::volumes::VolumeKey;
use spec::wire::Fence;
use state::{BackupCommand, BackupSettings, Command};
use system::clock;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;
use transfer::{
    AgentCall, BackupAction, BackupCall, BackupProgress, TransferError, TransferResult, VolumeAction,
    VolumeCall,
};

use crate::context::MasterContext;
use crate::volumes::host_paths;
use crate::volumes::reconciler::backup_workers;
use crate::volumes::served::{CopyOrigin, RestoreTarget, ServedTransfer};

pub(super) const KEYS_PURPOSE: &str = "keys in a backup";
const SECRETS_PURPOSE: &str = "target of backups";
const STALL_MAX: Duration = Duration::from_secs(BACKUP_STALL_SECONDS);
/// How long an agent tries to reach the repository before the next one tries too, and how many do.
const HEAD_START: Duration = Duration::from_secs(1);
const TRIED_AGENTS_MAX: usize = 32;

/// What the state keeps encrypted. The password itself is kept nowhere.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BackupSecrets {
    pub(super) target: BackupTarget,
    /// Derived from the password. Agents never get it.
    pub(super) password_key: ClusterKey,
}

impl BackupSecrets {
    pub(super) fn store(&self, key: &ClusterKey, settings: &mut BackupSettings) {
        settings.sealed = key.seal(SECRETS_PURPOSE, serde_json::json!(self).to_string().as_bytes());
        settings.location.clone_from(&self.target.location);
    }
}

pub(super) fn refused(reason: impl ToString) -> TransferError {
    TransferError::Refused(reason.to_string())
}

pub(super) fn cluster_keys(cluster: &MasterContext) -> TransferResult<ClusterKeys> {
    let keys = cluster.tls.identity().map(|identity| identity.cluster_keys().clone());
    keys.ok_or_else(|| {
        refused("the leader has no cluster key to encrypt credentials with: `clusterctl ca init` creates one")
    })
}

/// Returns the agents that can work with a repository, at least one.
pub(super) fn workers(cluster: &MasterContext) -> TransferResult<Vec<AgentId>> {
    let agents = Some(backup_workers(&cluster.state(), &cluster.observed_conditions()));
    agents.filter(|agents| !agents.is_empty()).ok_or_else(|| refused("backups need a connected agent"))
}

/// The repository of a cluster, as its leader uses it.
#[derive(Debug)]
pub struct RemoteRepository {
    pub(super) cluster: Arc<MasterContext>,
    pub(super) secrets: BackupSecrets,
    /// The agent that has reached it.
    pub(super) reaching: OnceCell<AgentId>,
}

impl RemoteRepository {
    /// Returns the repository in these settings.
    pub fn of(cluster: &Arc<MasterContext>, settings: &BackupSettings) -> TransferResult<Self> {
        let secrets = cluster_keys(cluster)?.cluster_key.open(SECRETS_PURPOSE, &settings.sealed);
        let secrets = secrets.and_then(|secrets| serde_json::from_slice(&secrets).ok());
        let secrets = secrets.ok_or_else(|| {
            refused("the cluster has a new key: run `clusterctl backups enable TARGET` again")
        })?;
        Ok(Self { cluster: cluster.clone(), secrets, reaching: OnceCell::new() })
    }

    /// Returns an agent for work that any one can do.
    pub fn worker(&self) -> TransferResult<AgentId> {
        self.reaching.get().cloned().map_or_else(|| Ok(workers(&self.cluster)?.swap_remove(0)), Ok)
    }

    /// Like [`Self::worker`], but passes over agents that cannot open the repository.
    pub(super) async fn reaching_worker(&self) -> TransferResult<AgentId> {
        self.reaching.get_or_try_init(|| self.race_workers()).await.cloned()
    }

    async fn probe(&self, agent: AgentId) -> TransferResult<AgentId> {
        self.ask::<(String, bool)>(&agent, BackupAction::Probe, Vec::new()).await?;
        Ok(agent)
    }

    /// Only probes overlap, so the repository still has one writer.
    async fn race_workers(&self) -> TransferResult<AgentId> {
        let agents = workers(&self.cluster)?;
        if let [only] = &agents[..] {
            return Ok(only.clone());
        }
        let mut waiting = agents.into_iter().take(TRIED_AGENTS_MAX);
        let mut probes = FuturesUnordered::new();
        loop {
            probes.extend(waiting.next().map(|agent| self.probe(agent)));
            if let Ok(Some(result)) = timeout(HEAD_START, probes.next()).await
                && (result.is_ok() || probes.len() + waiting.len() == 0)
            {
                return result;
            }
        }
    }

    /// Lists all snapshots, the oldest first. None is dated in the future.
    pub async fn snapshots(&self) -> TransferResult<Vec<BackupSnapshot>> {
        let mut snapshots = self.snapshots_as_dated().await?;
        self.correct_dates(&mut snapshots);
        Ok(snapshots)
    }

    async fn snapshots_as_dated(&self) -> TransferResult<Vec<BackupSnapshot>> {
        self.ask(&self.reaching_worker().await?, BackupAction::List, Vec::new()).await
    }

    fn correct_dates(&self, snapshots: &mut [BackupSnapshot]) -> Vec<BackupSnapshot> {
        let repaired_at = self.cluster.state().backups.as_ref().and_then(|backups| backups.time_repaired_at);
        state::correct_dates(snapshots, clock::now(), repaired_at)
    }

    /// Stores the right dates of this cluster's snapshots that lie in the future, and has `status` report them.
    pub(super) async fn store_corrected_dates(&self) -> TransferResult<()> {
        let mut corrected = self.correct_dates(&mut self.snapshots_as_dated().await?);
        let origin = self.origin();
        corrected.retain(|snapshot| snapshot.origin == origin);
        let Some(latest) = corrected.iter().filter_map(|snapshot| snapshot.misdated).max() else {
            return Ok(());
        };

        let agent = self.reaching_worker().await?;

        let ahead_millis = latest.millis_since(clock::now());
        self.cluster
            .propose(Command::Backup(BackupCommand::NoteMisdated { ahead_millis }))
            .await
            .map_err(refused)?;
        let body = serde_json::to_vec(&corrected).map_err(refused)?;
        self.ask::<Vec<u64>>(&agent, BackupAction::Redate, body).await.map(drop)
    }

    /// Returns a file of a snapshot, or a tar archive of a directory.
    pub async fn download(&self, snapshot: String, path: String) -> TransferResult {
        self.call(&self.reaching_worker().await?, BackupAction::Download { snapshot, path }, Vec::new()).await
    }

    /// Returns the [origin](BackupSnapshot::origin) of the snapshots that this cluster makes.
    pub fn origin(&self) -> String {
        let epoch = Fence { term: self.cluster.current_leadership().term, index: 0 }.epoch();
        format!("{}.{epoch}", self.cluster.state().cluster_id)
    }

    /// Carries out a restore that has begun. Tasks keep running until all data is on the disk.
    pub async fn restore(&self, transfer: &ServedTransfer, snapshot: String) -> TransferResult<()> {
        self.restore_each(transfer, |_| Some(snapshot.clone())).await
    }

    /// Like [`Self::restore`], with a snapshot for each volume of the transfer.
    pub async fn restore_each(
        &self,
        transfer: &ServedTransfer,
        snapshot_of: impl Fn(&VolumeKey) -> Option<String>,
    ) -> TransferResult<()> {
        let snapshot_of = &snapshot_of;
        let fill = |RestoreTarget { volume, agent, directory, names, written_bytes: read }| async move {
            let snapshot = snapshot_of(&volume).ok_or_else(|| refused(format!("{volume} has no backup")))?;
            if self.reaching_worker().await? != agent && self.probe(agent.clone()).await.is_err() {
                // The data takes the way of an uploaded archive, through the leader.
                let archive = self.download(snapshot, String::new()).await?.counted_in(read);
                let call = AgentCall::Volume(VolumeCall {
                    directory,
                    stopped: None,
                    action: VolumeAction::Unpack { names },
                });
                let unpacked = self.cluster.call_agent(&agent, &call, archive).await;
                return unpacked.map(drop).map_err(|error| self.cluster.on_agent(&agent, error));
            }
            self.follow(
                &agent,
                BackupAction::RestoreVolumes { snapshot, directory, names },
                Vec::new(),
                &read,
            )
            .await
        };
        // An agent of 0.7 also lists the backups that it has made of empty anchors.
        let lister =
            self.reaching.get().filter(|agent| host_paths::are_known_to(&self.cluster.state(), agent));
        let origin = if lister.is_some() { CopyOrigin::Directory } else { CopyOrigin::Unknown };
        transfer.restore_from(origin, fill).await
    }

    async fn call(&self, agent: &AgentId, action: BackupAction, body: Vec<u8>) -> TransferResult {
        let state = self.cluster.state();
        if !state.agents.get(agent).is_some_and(|agent| agent.can_hold_trees()) {
            return Err(refused("the agent is lost"));
        }
        let origin = self.origin();
        let call = BackupCall { target: self.secrets.target.clone(), origin, at: clock::now(), action };
        self.cluster.call_agent(agent, &AgentCall::Backup(Box::new(call)), body.into()).await
    }

    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        agent: &AgentId,
        action: BackupAction,
        body: Vec<u8>,
    ) -> TransferResult<T> {
        self.follow(agent, action, body, &AtomicU64::new(0)).await
    }

    /// Returns the result of a call, and keeps `read` up to date meanwhile.
    pub(super) async fn follow<T: DeserializeOwned>(
        &self,
        agent: &AgentId,
        action: BackupAction,
        body: Vec<u8>,
        read: &AtomicU64,
    ) -> TransferResult<T> {
        let result = async {
            let answer = StreamReader::new(self.call(agent, action, body).await?.into_stream());
            let mut lines = FramedRead::new(answer, LinesCodec::new_with_max_length(MANIFEST_BYTES_MAX));
            let mut deadline = Instant::now() + STALL_MAX;
            while let Ok(line) = timeout_at(deadline, lines.next()).await {
                let line = line
                    .and_then(Result::ok)
                    .ok_or_else(|| refused("the agent has stopped or disconnected"))?;
                match serde_json::from_str(&line).map_err(io::Error::from)? {
                    BackupProgress::Done(result) => return result,
                    BackupProgress::Read(bytes) if read.swap(bytes, Ordering::Relaxed) == bytes => {}
                    BackupProgress::Read(_) => deadline = Instant::now() + STALL_MAX,
                }
            }
            Err(refused(format!("it has made no progress for {BACKUP_STALL_SECONDS} s")))
        };
        result.await.map_err(|error| self.cluster.on_agent(agent, error))
    }
}
