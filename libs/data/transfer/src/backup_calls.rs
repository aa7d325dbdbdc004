//! What the leader asks of an agent about the repository of backups.

use base::ids::{AppId, TaskId, TreeKey};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::backups::{BackupTarget, Retention};
use spec::task::volumes::VolumeKey;

use crate::error::TransferResult;

/// A call about a repository. Except for a download, its answer is a line of [`BackupProgress`] each second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupCall {
    /// The repository.
    pub target: BackupTarget,
    /// The [origin](spec::backups::BackupSnapshot::origin) of the snapshots that it saves or prunes.
    pub origin: String,
    /// The time of a new snapshot. It is the leader's, so that all are in order.
    pub at: Timestamp,
    /// What to do.
    pub action: BackupAction,
}

/// What a [`BackupCall`] does. Those that save result in a list with the size of each snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum BackupAction {
    /// Opens or creates the repository with the password in the body. Results in its master key.
    Unlock,
    /// Results in the repository's id, and whether it is on the file system of the agent's volumes. With any body, the agent
    /// first writes a test file and reads it back.
    Probe,
    /// Results in all snapshots.
    List,
    /// Saves volumes as of one instant, each by the key of its claim and that of its directory.
    SaveVolumes { volumes: Vec<(VolumeKey, VolumeKey)>, pause_millis_max: u64 },
    /// Saves the output of the shell command in the body.
    SaveDump { app: AppId, task: TaskId },
    /// Saves the cluster. The body is a line of [`ClusterParts`], and then the state.
    SaveCluster,
    /// Verifies all or some data. Results in an empty list, as does the next one.
    Check { reads_all: bool },
    /// Applies the retention rule.
    Prune(Retention),
    /// Creates a copy with volumes of these names, as [`VolumeAction::Unpack`](crate::VolumeAction::Unpack) does.
    RestoreVolumes { snapshot: String, directory: VolumeKey, names: Vec<String> },
    /// Adds the trees in the body to the agent's store. Results in the keys and sizes of those that the snapshot has.
    RestoreUploads { snapshot: String },
    /// Answers with a file, or with a tar archive of a directory.
    Download { snapshot: String, path: String },
    /// Stores the corrected dates of the snapshots in the body. Results in an empty list.
    Redate,
}

/// What is saved with the state of a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterParts {
    /// Its keys, encrypted with the repository's password.
    pub sealed_keys: Vec<u8>,
    /// Its images and files.
    pub uploads: Vec<TreeKey>,
}

/// A line of the answer to a [`BackupCall`], as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub enum BackupProgress<T> {
    /// The bytes that were read so far.
    Read(u64),
    /// The last line. [`Conflict`](crate::TransferError::Conflict) means that the repository is damaged.
    Done(TransferResult<T>),
}
