//! What the leader asks of an agent about persistent volumes.

use base::ids::{InstanceId, TaskId};
use serde::{Deserialize, Serialize};
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::ReleaseGround;

/// A call about one copy of the volumes of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCall {
    /// The copy.
    pub directory: VolumeKey,
    /// An instance whose tasks must have ended on the agent, and those that use the copy too. Until then the answer is
    /// [`Unavailable`](crate::TransferError::Unavailable). The masters may have given up a task that still runs.
    pub stopped: Option<InstanceId>,
    /// What to do.
    pub action: VolumeAction,
}

/// What a [`VolumeCall`] does. In one pass of a move, the answer to each of the first four is the body of the next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeAction {
    /// The source answers with the manifest of its files.
    Scan,
    /// The target answers with the list of the blocks that it lacks.
    Compare {
        /// A random number, so that calls of different passes are not mixed up.
        pass: u64,
        /// What the volumes take on the source's disk, if that was measured.
        #[serde(default)]
        source_bytes: Option<u64>,
    },

    /// Answers with a tar archive that has a directory for each volume.
    Pack,
    /// Creates the copy from such an archive, and syncs it.
    Unpack {
        /// The names of the volumes. The archive must have exactly these.
        names: Vec<String>,
    },
    /// Works on a shared volume while tasks use it.
    Sync(SyncStep),
    /// The source answers with these blocks, as one zstd frame.
    ReadCompressed,
    /// The target writes and syncs them.
    WriteCompressed {
        /// As in `Compare`.
        pass: u64,
        /// Whether the copy has to be exact afterwards. In earlier passes, blocks may have changed since the scan.
        is_last: bool,
    },
}

/// The steps in which a client brings its edits into a shared volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncStep {
    /// Answers with what the client of the last edit has recorded.
    Record,
    /// Answers with the fingerprints of the paths in the body.
    Compare,
    /// Applies the edits in the body, and stores their record.
    Edit,
    /// Like `Edit`, and sets the files aside that it overwrites or deletes.
    Replace {
        /// The task whose writes the copy is listed as.
        writer: TaskId,
    },
}

/// A call about a copy that no task is to use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCall {
    /// The name of its directory, from the agent's inventory.
    pub directory: String,
    /// What to do.
    pub action: CopyAction,
}

/// What a [`CopyCall`] does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyAction {
    /// Deletes the copy or sets it aside.
    Release(ReleaseGround),
    /// Answers with a tar archive, as [`VolumeAction::Pack`] does.
    Pack,
    /// Renames the copy to the target of a restore. So no key is ever in use twice.
    Rename {
        /// The key of the target.
        to: VolumeKey,
        /// The names of the volumes, which the copy must have.
        names: Vec<String>,
    },
}
